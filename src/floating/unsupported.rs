//! Systems without netlink cannot assign floating addresses.

use std::ffi::OsString;
use std::io;
use std::os::unix::net::UnixStream;
use std::process::{Command, ExitCode};

use crate::control::{CHILD_OPTION, Scope};

/// Fails if these are the arguments of the child.
pub fn run_if_child(args: &[OsString]) -> Option<ExitCode> {
    (args.get(1)? == CHILD_OPTION).then_some(ExitCode::FAILURE)
}

/// Always fails.
pub fn separate_privileges(_: &[Scope], _: Command) -> io::Result<UnixStream> {
    Err(io::Error::other("floating addresses need Linux; remove the key"))
}
