//! The S3 server that holds the archive and the tier.

use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};

use super::bucket_ports::BucketPorts;
use super::hosts::Hosts;
use super::http::curl;
use super::layout::Layout;
use super::process::Server;
use crate::host::net::{self, Net};

/// Where a run with bucket faults archives its log.
pub(crate) const ARCHIVE_URL: &str = "s3://quorate/archive";
const BUCKET: &str = "quorate";
/// The prefix of the tier's objects in the bucket.
pub(crate) const TIER_PREFIX: &str = "tier";
/// The access key and the secret key of the S3 server.
const BUCKET_KEYS: (&str, &str) = ("test", "test-secret");
/// Installs and runs the S3 server.
const SEAWEEDFS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/seaweedfs");

pub(crate) struct Bucket {
    /// Dropped before its ports are released.
    server: Server,
    ports: BucketPorts,
    directory: PathBuf,
    hosts: Hosts,
    net: Arc<Net>,
}

impl Bucket {
    pub(super) fn install() -> Result<()> {
        ensure!(Command::new(SEAWEEDFS).arg("install").status()?.success(), "cannot install SeaweedFS");
        Ok(())
    }

    pub(super) fn new(layout: &Layout, net: Arc<Net>) -> Result<Self> {
        let server = Server::new(&layout.folder, "b0".to_owned());
        let directory = layout.folder.join(&server.name);
        Ok(Self { server, ports: BucketPorts::claim()?, directory, hosts: layout.hosts(), net })
    }

    pub(crate) async fn start(&self) -> Result<()> {
        let host = self.hosts.bucket();
        let mut command = self.net.command(host, SEAWEEDFS);
        command.arg(&self.directory).args([net::address(host).to_string(), self.ports.first.to_string()]);
        self.server.start(&mut command).await
    }

    fn endpoint(&self) -> String {
        format!("http://{}:{}", net::address(self.hosts.bucket()), self.ports.first)
    }

    pub(super) fn variables(&self) -> [(&'static str, String); 3] {
        [
            ("AWS_ENDPOINT_URL", self.endpoint()),
            ("AWS_ACCESS_KEY_ID", BUCKET_KEYS.0.to_owned()),
            ("AWS_SECRET_ACCESS_KEY", BUCKET_KEYS.1.to_owned()),
        ]
    }

    pub(super) fn tier_settings(&self) -> [String; 7] {
        [
            "tieredStorageLevel=NOT_IN_DISK".to_owned(),
            format!("objectStoreBucket={BUCKET}/{TIER_PREFIX}"),
            format!("objectStoreEndpoint={}", self.endpoint()),
            format!("objectStoreAccessKey={}", BUCKET_KEYS.0),
            format!("objectStoreSecretKey={}", BUCKET_KEYS.1),
            // So that every read reaches the bucket.
            "tieredStoreCacheBytes=1".to_owned(),
            "fileReservedTime=0".to_owned(),
        ]
    }

    /// Sends a request to the bucket. `target` is a key or a query.
    pub(crate) async fn request(&self, method: &str, target: &str, body: Option<&[u8]>) -> Result<Vec<u8>> {
        let url = format!("{}/{BUCKET}/{target}", self.endpoint());
        let user = format!("{}:{}", BUCKET_KEYS.0, BUCKET_KEYS.1);
        let signature = ["--aws-sigv4", "aws:amz:us-east-1:s3", "--user", &user];
        let request = ["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD", "--request", method, &url];
        let response =
            curl(&self.net, self.hosts.observer(), &[&signature[..], &request].concat(), body).await;
        response.with_context(|| format!("{method} {url}"))
    }
}
