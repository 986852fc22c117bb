//! The ports of a run's S3 server.
//!
//! SeaweedFS also listens on Unix sockets in `/tmp` that it names after its ports. Two servers with the same ports therefore
//! mix up their data, even in separate network namespaces.

use std::fs::File;

use anyhow::{Context as _, Result, bail};

/// Eight consecutive ports that no other run uses until this is dropped.
pub(crate) struct BucketPorts {
    pub(crate) first: u16,
    _lock: File,
}

impl BucketPorts {
    pub(crate) fn claim() -> Result<Self> {
        for first in (8400..9400).step_by(8) {
            let path = format!("/tmp/mq-jepsen-bucket-{first}.lock");
            // It may belong to another user.
            let file = File::create_new(&path).or_else(|_| File::open(&path));
            let file = file.with_context(|| format!("cannot open {path}"))?;
            if file.try_lock().is_ok() {
                return Ok(Self { first, _lock: file });
            }
        }
        bail!("other runs hold all ports for the S3 server")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_runs_share_no_port() {
        let (one, other) = (BucketPorts::claim().unwrap(), BucketPorts::claim().unwrap());
        assert!(one.first.abs_diff(other.first) >= 8);
    }
}
