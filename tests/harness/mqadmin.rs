//! The way to run `mqadmin`.

use std::ffi::OsStr;
use std::path::Path;
use std::process::Command as Process;

use futures_util::future::BoxFuture;
use serde_json::Value;
use tokio::runtime::{Handle, RuntimeFlavor};

use super::net::Net;
use super::{MQADMIN, Ran, spawn_blocking};

/// An `mqadmin` command. Await it, so that servers and clients in the test's process keep running, or block in [`Self::run`].
#[must_use = "a command does nothing until it is awaited or run"]
pub(crate) struct Mqadmin(Process);

impl Mqadmin {
    /// One space separates the arguments in `line`, so an argument can be empty.
    pub(crate) fn new(line: &str) -> Self {
        Self::with_args(line.split(' '))
    }

    pub(crate) fn with_args(args: impl IntoIterator<Item: AsRef<OsStr>>) -> Self {
        let mut process = Process::new(MQADMIN);
        process.env_remove("NAMESRV_ADDR");
        Self(process).args(args)
    }

    /// Like [`Self::new`], on a host of a net.
    pub(crate) fn on(net: &Net, node: usize, line: &str) -> Self {
        Self(net.process(node, MQADMIN)).args(line.split(' '))
    }

    pub(crate) fn args(mut self, args: impl IntoIterator<Item: AsRef<OsStr>>) -> Self {
        self.0.args(args);
        self
    }

    /// Adds an option whose value can contain spaces.
    pub(crate) fn option(self, name: &str, value: impl AsRef<OsStr>) -> Self {
        self.args([name.as_ref(), value.as_ref()])
    }

    /// Selects JSON output, for [`Ran::json`].
    pub(crate) fn in_json(self) -> Self {
        self.option("--output", "json")
    }

    pub(crate) fn env(mut self, name: &str, value: impl AsRef<OsStr>) -> Self {
        self.0.env(name, value);
        self
    }

    pub(crate) fn in_directory(mut self, directory: &Path) -> Self {
        self.0.current_dir(directory);
        self
    }

    pub(crate) fn at(self, namesrv: impl ToString) -> Self {
        self.option("-n", namesrv.to_string())
    }

    pub(crate) fn signed_by(self, name: &str, password: &str) -> Self {
        self.env("ROCKETMQ_ACCESS_KEY", name).env("ROCKETMQ_SECRET_KEY", password)
    }

    /// For a test that interrupts the command, or reads its output while it runs.
    pub(crate) fn into_process(self) -> Process {
        self.0
    }

    /// Runs it, and blocks the calling thread. On a single-threaded runtime, all other tasks wait meanwhile.
    pub(crate) fn run(mut self) -> Ran {
        match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
            Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(|| Ran::of(&mut self.0)),
            _ => Ran::of(&mut self.0),
        }
    }

    /// Runs it, and asserts [`Ran::exited`].
    #[track_caller]
    pub(crate) fn exits(self, code: i32, text: &str) -> Ran {
        self.run().exited(code, text)
    }

    /// Runs it with JSON output, asserts that it succeeds, and returns the document.
    #[track_caller]
    pub(crate) fn json(self) -> Value {
        self.in_json().run().succeeded().json()
    }
}

impl IntoFuture for Mqadmin {
    type Output = Ran;
    type IntoFuture = BoxFuture<'static, Ran>;

    fn into_future(mut self) -> Self::IntoFuture {
        Box::pin(async { spawn_blocking(move || Ran::of(&mut self.0)).await.expect("mqadmin runs") })
    }
}
