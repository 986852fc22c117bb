//! Adds the remedy to the errors of a path that this process may not use.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::io::Errno;
use rustix::process::{getegid, geteuid};

/// Explains `EACCES` and `EROFS`, and returns other errors unchanged. The kind of the error stays.
pub fn explain_access(path: &Path, error: io::Error) -> io::Error {
    let remedy = match Errno::from_io_error(&error) {
        Some(Errno::ACCESS) => {
            let (user, group) = (geteuid().as_raw(), getegid().as_raw());
            let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
            let owner = path.ancestors().find_map(|path| {
                let found = path.metadata().ok()?;
                Some(format!(
                    ", and {} has owner {} and mode {:o}",
                    path.display(),
                    found.uid(),
                    found.mode() & 0o777
                ))
            });
            // The command names no path: the nearest one may be /var/lib, and a container's path is not the host's.
            format!(
                "this process runs as uid {user}{}; give it its directory with `chown -R {user}:{group} DIRECTORY`",
                owner.unwrap_or_default()
            )
        }
        Some(Errno::ROFS) => {
            "under systemd, add the directory to the unit's ReadWritePaths with `systemctl edit`; \
                              otherwise mount a writable volume there"
                .to_owned()
        }
        _ => return error,
    };
    io::Error::new(error.kind(), format!("{error}; {remedy}"))
}
