//! The operator's tools: `mqadmin`, the web console, and `quorate init`, `up`, `demo` and `bench`.
//!
//! The programs call the typed operations in `ops`, which reach the cluster through `client`.

mod chaos;
mod cli;
pub mod client;
pub mod console;
pub mod demo;
pub mod init;
pub mod lines;
pub mod ops;
pub mod program;
pub mod up;

pub use cli::{command, main};
pub use program::Format;
