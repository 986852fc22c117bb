//! Whether the disk that all replicas share answers: while it does not, nobody can acknowledge anything, and nobody is to blame.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::model::history::Histories;
use crate::model::window::Stalls;

const PACE: Duration = Duration::from_millis(200);
/// A sync that takes longer counts.
const NOTED: Duration = Duration::from_secs(1);

/// Syncs a few bytes all the time.
pub(crate) struct Watch {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<io::Result<Stalls>>,
}

impl Watch {
    /// Starts in `folder`, which must be on the disk in question.
    pub(crate) fn start(folder: &Path, histories: Arc<Histories>) -> Self {
        let (path, stop) = (folder.join("sync.probe"), Arc::new(AtomicBool::new(false)));
        let stopping = Arc::clone(&stop);
        let thread = std::thread::spawn(move || {
            let file = File::create(&path)?;
            let mut stalls = Vec::new();
            while !stopping.load(Ordering::Relaxed) {
                let began = histories.now();
                file.write_all_at(&began.as_nanos().to_be_bytes(), 0)?;
                file.sync_data()?;
                let ended = histories.now();
                if ended - began > NOTED {
                    stalls.push((began.as_secs_f64(), ended.as_secs_f64()));
                }
                std::thread::sleep(PACE);
            }
            fs::remove_file(path)?;
            Ok(stalls)
        });
        Self { stop, thread }
    }

    /// Ends it. Blocks until the disk answers.
    pub(crate) fn stop(self) -> io::Result<Stalls> {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().unwrap_or_else(|_| Err(io::Error::other("the disk probe thread panicked")))
    }
}
