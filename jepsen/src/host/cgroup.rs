//! Limits of processes, by control groups of either version: a controller is in the second one, as on Debian, unless the first one has
//! it. Keys and counters: the kernel's `admin-guide/cgroup-v1` and `cgroup-v2`.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};

const ROOT: &str = "/sys/fs/cgroup";

/// What a process may have.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Limit<'a> {
    /// So many percent of a core, at least 2.
    Cpu(u32),
    /// So many bytes more than it has.
    Memory(u64),
    /// So many bytes a second written to a device, `major:minor`.
    Writes(&'a str, u64),
}

/// A group with a limit. Removed when dropped; the processes in it go back.
#[derive(Debug)]
pub(crate) struct Cgroup {
    path: PathBuf,
    /// Where its processes go back to.
    above: PathBuf,
    /// The counter that shows whether the limit was felt: a file, and what stands in front of the number.
    felt: (&'static str, &'static str),
}

impl Cgroup {
    pub(crate) fn make(limit: Limit<'_>, name: &str) -> Result<Self> {
        let (old, new) = match limit {
            Limit::Cpu(_) => ("cpu", "cpu"),
            Limit::Memory(_) => ("memory", "memory"),
            Limit::Writes(..) => ("blkio", "io"),
        };
        let is_old = Path::new(ROOT).join(old).join("cgroup.procs").exists();
        let above = if is_old { Path::new(ROOT).join(old) } else { PathBuf::from(ROOT) };
        if !is_old {
            let all = fs::read_to_string(above.join("cgroup.controllers")).unwrap_or_default();
            ensure!(
                all.split_whitespace().any(|known| known == new),
                "{ROOT} has neither the cgroup v1 controller {old} nor the v2 controller {new}"
            );
            // Writes are counted for who made them only where memory is, too.
            let wanted = if new == "io" { "+memory +io" } else { &*format!("+{new}") };
            write(&above.join("cgroup.subtree_control"), wanted)?;
        }
        let path = above.join(name);
        fs::create_dir_all(&path).with_context(|| format!("cannot create {}", path.display()))?;
        let (settings, felt): (Vec<(&str, String)>, _) = match (limit, is_old) {
            (Limit::Cpu(percent), true) => {
                let settings = vec![
                    ("cpu.cfs_period_us", "50000".into()),
                    ("cpu.cfs_quota_us", (percent * 500).to_string()),
                ];
                (settings, ("cpu.stat", "nr_throttled "))
            }
            (Limit::Cpu(percent), false) => {
                (vec![("cpu.max", format!("{} 50000", percent * 500))], ("cpu.stat", "nr_throttled "))
            }
            (Limit::Memory(more), true) => {
                (vec![("memory.limit_in_bytes", more.to_string())], ("memory.failcnt", ""))
            }
            (Limit::Memory(more), false) => {
                (vec![("memory.max", more.to_string())], ("memory.events", "max "))
            }
            (Limit::Writes(device, bytes), true) => (
                vec![("blkio.throttle.write_bps_device", format!("{device} {bytes}"))],
                ("blkio.throttle.io_service_bytes", "Write "),
            ),
            (Limit::Writes(device, bytes), false) => {
                (vec![("io.max", format!("{device} wbps={bytes}"))], ("io.stat", "wbytes="))
            }
        };
        let group = Self { path, above, felt };
        for (key, value) in settings {
            write(&group.path.join(key), &value)?;
        }
        Ok(group)
    }

    /// Puts a process into it.
    pub(crate) fn take(&self, pid: u32) -> Result<()> {
        write(&self.path.join("cgroup.procs"), &pid.to_string())
    }

    /// Returns how much the limit was felt: periods, refusals, or bytes written under it.
    pub(crate) fn felt(&self) -> Result<u64> {
        let (file, before) = self.felt;
        Ok(sum_behind(&fs::read_to_string(self.path.join(file))?, before))
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        if let Ok(pids) = fs::read_to_string(self.path.join("cgroup.procs")) {
            for pid in pids.lines() {
                let _ = fs::write(self.above.join("cgroup.procs"), pid);
            }
        }
        let _ = fs::remove_dir(&self.path);
    }
}

fn write(path: &Path, value: &str) -> Result<()> {
    fs::write(path, value).with_context(|| format!("cannot write {value:?} to {}", path.display()))
}

/// Adds up the numbers that stand behind a word, of each line.
fn sum_behind(text: &str, before: &str) -> u64 {
    let numbers = text.lines().filter_map(|line| {
        let at = match line.find(before) {
            // Not the end of a longer word.
            Some(at) if at == 0 || line[..at].ends_with(' ') => at + before.len(),
            _ => return None,
        };
        line[at..].split(' ').next()?.trim().parse::<u64>().ok()
    });
    numbers.sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_of_both_versions_are_read() {
        for (text, before, sum) in [
            ("nr_periods 9\nnr_throttled 7\nthrottled_time 5\n", "nr_throttled ", 7),
            ("12\n", "", 12),
            ("low 0\nhigh 3\nmax 41\noom 0\n", "max ", 41),
            ("7:0 Read 5\n7:0 Write 10\n7:1 Write 20\nTotal 35\n", "Write ", 30),
            ("7:0 rbytes=5 wbytes=10 rios=1 wios=2 dbytes=0\n7:1 rbytes=0 wbytes=20 wios=1\n", "wbytes=", 30),
        ] {
            assert_eq!(sum_behind(text, before), sum, "{text}");
        }
    }
}
