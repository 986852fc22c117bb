//! A development dependency of every crate, without code.
//!
//! Cargo enables the features that the selected packages need. `cargo test -p NAME` would therefore compile tokio, serde
//! and all that depends on them again for each crate. This crate depends on every library, so all selections are equal.
