//! The command that `quorate up -- COMMAND` runs against its cluster.

use std::ffi::OsString;
use std::io;
use std::os::unix::process::ExitStatusExt;
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::process::Signal;
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::child::send_signal;
use super::gateway::Gateway;
use super::plan::Plan;

/// Spring Boot allows as much for a graceful shutdown.
const STOP_WITHIN: Duration = Duration::from_secs(30);

/// It shares the terminal and the process group of `quorate up`. Dropping it kills its process.
pub(super) struct Application(Child);

impl Application {
    pub(super) fn start(
        program: &OsString,
        args: &[OsString],
        plan: &Plan,
        gateway: &Gateway,
        console: &str,
    ) -> io::Result<Self> {
        let [remoting, grpc] = gateway.addresses();
        let child = Command::new(program)
            .args(args)
            .env("NAMESRV_ADDR", &remoting)
            // Spring Boot reads this as rocketmq.name-server, in place of the cluster that the application's files name.
            .env("ROCKETMQ_NAME_SERVER", remoting)
            .env("QUORATE_GRPC_ENDPOINT", grpc)
            .env("QUORATE_CONSOLE_URL", console)
            .envs(plan.security.iter().flat_map(|security| security.variables()))
            .kill_on_drop(true)
            .spawn()?;
        Ok(Self(child))
    }

    /// Returns the exit code as a shell reports it.
    pub(super) async fn exit_code(&mut self) -> Result<u8> {
        let status = self.0.wait().await.context("wait for the command")?;
        Ok(u8::try_from(status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0)))?)
    }

    /// Terminates the process unless it has exited, and returns its exit code.
    pub(super) async fn stop(mut self) -> Result<u8> {
        send_signal(&self.0, Signal::TERM);
        if timeout(STOP_WITHIN, self.0.wait()).await.is_err() {
            send_signal(&self.0, Signal::KILL);
        }
        self.exit_code().await
    }
}
