//! `quorate produce` and `quorate consume`: one message per line of standard input or output.

pub mod consume;
mod group;
mod input;
pub mod produce;
mod reader;
mod sender;
mod target;
