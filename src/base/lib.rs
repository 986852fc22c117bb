//! What every other crate uses: value types, stored records, filters, metrics, and access to the outside world.

#[cfg(not(target_os = "linux"))]
compile_error!("Quorate supports only Linux; on other systems, build and run it in a Linux container or VM");

pub mod env;
pub mod fields;
pub mod filter;
pub mod log;
pub mod message;
pub mod metrics;
pub mod model;
