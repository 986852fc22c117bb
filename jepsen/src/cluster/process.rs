//! One server process and its log.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};
use tokio::time::{Instant, sleep};

/// How long a server may take to start.
const BOOT_LIMIT: Duration = Duration::from_secs(40);
/// How long a server may take to exit after SIGTERM.
const STOP_LIMIT: Duration = Duration::from_secs(40);

/// A server that may be running. Dropping it kills the process.
pub(crate) struct Server {
    pub(crate) name: String,
    pub(crate) log: PathBuf,
    process: Mutex<Option<Child>>,
}

impl Server {
    pub(super) fn new(folder: &Path, name: String) -> Self {
        Self { log: folder.join("logs").join(format!("{name}.log")), name, process: Mutex::new(None) }
    }

    fn lock(&self) -> MutexGuard<'_, Option<Child>> {
        self.process.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts the process, and waits until it logs a successful startup.
    pub(super) async fn start(&self, command: &mut Command) -> Result<()> {
        ensure!(self.lock().is_none(), "{} is already running", self.name);
        let log = fs::OpenOptions::new().create(true).append(true).open(&self.log)?;
        let from = log.metadata()?.len();
        let child = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?;
        *self.lock() = Some(child);
        let deadline = Instant::now() + BOOT_LIMIT;
        loop {
            let printed = printed_since(&self.log, from);
            if printed.contains("boot success") {
                return Ok(());
            }
            if let Some(status) = self.take_exit() {
                bail!("{} exited during startup ({status}):\n{printed}", self.name);
            }
            ensure!(self.lock().is_some(), "{} was killed during startup", self.name);
            ensure!(
                Instant::now() < deadline,
                "{} did not start within {BOOT_LIMIT:?}:\n{printed}",
                self.name
            );
            sleep(Duration::from_millis(20)).await;
        }
    }

    pub(super) fn kill(&self) {
        if let Some(mut child) = self.lock().take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    pub(super) fn signal(&self, signal: Signal) -> Result<()> {
        let process = self.lock();
        let child = process.as_ref().with_context(|| format!("{} is not running", self.name))?;
        let pid = i32::try_from(child.id()).ok().and_then(Pid::from_raw).context("invalid process id")?;
        Ok(kill_process(pid, signal)?)
    }

    pub(super) async fn terminate(&self) -> Result<ExitStatus> {
        self.signal(Signal::TERM)?;
        let deadline = Instant::now() + STOP_LIMIT;
        loop {
            if let Some(status) = self.take_exit() {
                return Ok(status);
            }
            ensure!(self.lock().is_some(), "{} was killed during shutdown", self.name);
            if Instant::now() >= deadline {
                self.kill();
                bail!("{} did not exit within {STOP_LIMIT:?} of SIGTERM", self.name);
            }
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Returns the exit status, once, if the process has exited without `kill`.
    pub(super) fn take_exit(&self) -> Option<ExitStatus> {
        let mut process = self.lock();
        let status = process.as_mut()?.try_wait().ok()??;
        *process = None;
        Some(status)
    }

    pub(crate) fn pid(&self) -> Option<u32> {
        self.lock().as_ref().map(Child::id)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Returns a log from a byte offset on.
pub(crate) fn printed_since(log: &Path, from: u64) -> String {
    let bytes = fs::read(log).unwrap_or_default();
    let from = usize::try_from(from).unwrap_or(usize::MAX).min(bytes.len());
    String::from_utf8_lossy(&bytes[from..]).into_owned()
}
