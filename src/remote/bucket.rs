//! Objects in an S3-compatible bucket or in a directory.

use std::fmt;
use std::io::Write as _;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use memmap2::MmapMut;
use object_store::aws::AmazonS3Builder;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{
    ClientOptions, GetOptions, GetResult, GetResultPayload, ObjectStore, ObjectStoreExt, RetryConfig,
};
use quorate_base::env::{Disk, spawn_blocking};
use quorate_config::BrokerConfig;

/// Callers repeat a failed operation as a whole, so the client retries only briefly.
const RETRIES_MAX: usize = 3;
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);
/// Objects of at least this many bytes are not read into the heap.
const MAPPED_MIN: usize = 64 << 10;

/// Where objects are kept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Location {
    Directory(PathBuf),
    S3 { bucket: String, prefix: String },
}

impl FromStr for Location {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once("://") {
            None if text.is_empty() => Err("expected a directory or s3://BUCKET/PREFIX".into()),
            None => Ok(Self::Directory(text.into())),
            Some(("file", path)) if path.starts_with('/') => Ok(Self::Directory(path.into())),
            Some(("s3", rest)) => {
                let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
                let is_valid = |c: char| c.is_ascii_alphanumeric() || ".-_".contains(c);
                if bucket.is_empty() || !bucket.chars().all(is_valid) {
                    return Err("expected s3://BUCKET/PREFIX, without credentials or a port".into());
                }
                let prefix = Path::parse(prefix).map_err(|error| format!("invalid prefix: {error}"))?;
                Ok(Self::S3 { bucket: bucket.into(), prefix: prefix.into() })
            }
            Some(_) => {
                Err("expected a directory or s3://BUCKET/PREFIX; the endpoint is a setting of its own".into())
            }
        }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => path.display().fmt(f),
            Self::S3 { bucket, prefix } if prefix.is_empty() => write!(f, "s3://{bucket}"),
            Self::S3 { bucket, prefix } => write!(f, "s3://{bucket}/{prefix}"),
        }
    }
}

/// How to reach an S3-compatible service. An empty text is not set.
#[derive(Clone, Default)]
pub struct Access {
    endpoint: String,
    region: String,
    access_key: String,
    secret_key: String,
    session_token: String,
    /// Allows requests to the cloud's metadata and token services when there are no keys.
    uses_instance_credentials: bool,
}

impl Access {
    /// Takes what the configuration does not set from the variables of the AWS tools.
    pub fn of(config: &BrokerConfig) -> Self {
        let access = Self {
            endpoint: config.object_store_endpoint.clone(),
            region: config.object_store_region.clone(),
            access_key: config.object_store_access_key.clone(),
            secret_key: config.object_store_secret_key.clone(),
            session_token: String::new(),
            uses_instance_credentials: config.object_store_use_instance_role,
        };
        access.or_environment()
    }

    fn or_environment(mut self) -> Self {
        let variable = |name| std::env::var(name).unwrap_or_default();
        if self.access_key.is_empty() && self.secret_key.is_empty() {
            [self.access_key, self.secret_key, self.session_token] =
                ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"].map(variable);
        }
        for (value, name) in [(&mut self.endpoint, "AWS_ENDPOINT_URL"), (&mut self.region, "AWS_REGION")] {
            if value.is_empty() {
                *value = variable(name);
            }
        }
        self
    }

    /// Checks the settings that `location` needs, without a request.
    pub(crate) fn check(&self, location: &Location) -> Result<()> {
        match location {
            Location::Directory(_) => Ok(()),
            Location::S3 { bucket, .. } => self.client(bucket).map(drop),
        }
    }

    fn client(&self, bucket: &str) -> Result<Arc<dyn ObjectStore>> {
        let mut builder = match (self.access_key.is_empty(), self.secret_key.is_empty()) {
            (false, false) => AmazonS3Builder::new()
                .with_access_key_id(&self.access_key)
                .with_secret_access_key(&self.secret_key),
            (true, true) if self.uses_instance_credentials => AmazonS3Builder::from_env(),
            _ => bail!(
                "s3://{bucket} needs credentials; set objectStoreAccessKey and objectStoreSecretKey, or \
                 AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or objectStoreUseInstanceRole=true"
            ),
        };
        if !self.session_token.is_empty() {
            builder = builder.with_token(&self.session_token);
        }
        if !self.region.is_empty() {
            builder = builder.with_region(&self.region);
        }
        if !self.endpoint.is_empty() {
            // The client panics on a URL that it cannot parse, and would log credentials in one.
            let is_valid =
                |url: reqwest::Url| ["http", "https"].contains(&url.scheme()) && url.username().is_empty();
            if !reqwest::Url::parse(&self.endpoint).is_ok_and(is_valid) {
                bail!("the S3 endpoint is invalid; expected https://HOST[:PORT] or http://HOST[:PORT]");
            }
            builder = builder.with_endpoint(&self.endpoint);
        }
        if self.endpoint.starts_with("http://") {
            let options = ClientOptions::new().with_allow_http(true).with_no_system_certificates(true);
            builder = builder.with_client_options(options);
        }
        // An error means that a provider is installed already.
        #[expect(
            deprecated,
            reason = "ring has no post-quantum key exchange, but it needs no CMake to build"
        )]
        let _ = rustls::crypto::ring::default_provider().install_default();
        let retry =
            RetryConfig { max_retries: RETRIES_MAX, retry_timeout: RETRY_TIMEOUT, ..RetryConfig::default() };
        // Every object carries its own CRCs, and hashing it again would cost more CPU than the upload.
        let client = builder.with_bucket_name(bucket).with_retry(retry).with_unsigned_payload(true).build();
        Ok(Arc::new(client.map_err(|error| anyhow!("cannot use s3://{bucket}: {error}"))?))
    }
}

/// An entry of a listing.
#[derive(Debug, Clone)]
pub(crate) struct Object {
    pub(crate) name: String,
    pub(crate) bytes: u64,
    /// By the bucket's clock.
    pub(crate) modified_ms: i64,
}

/// The objects below a prefix. A write is atomic and durable.
#[derive(Clone)]
pub struct Bucket {
    store: Arc<dyn ObjectStore>,
    prefix: Path,
    location: Location,
}

impl Bucket {
    /// A directory must exist, so that a volume that is not mounted is an error.
    pub async fn open(location: &Location, access: &Access) -> Result<Self> {
        let (location, access) = (location.clone(), access.clone());
        let open = move || {
            let (store, prefix): (Arc<dyn ObjectStore>, _) = match &location {
                Location::Directory(path) => {
                    let path = path.canonicalize().with_context(|| format!("cannot open {location}"))?;
                    (Arc::new(LocalFileSystem::new_with_prefix(path)?.with_fsync(true)), Path::default())
                }
                Location::S3 { bucket, prefix } => (access.client(bucket)?, Path::parse(prefix)?),
            };
            Ok(Self { store, prefix, location })
        };
        spawn_blocking(open).await?
    }

    /// Returns the objects below `name/`.
    pub(crate) fn folder(&self, name: &str) -> Result<Self> {
        let prefix = self.path(name)?;
        let location = match &self.location {
            Location::Directory(path) => Location::Directory(path.join(name)),
            Location::S3 { bucket, .. } => {
                Location::S3 { bucket: bucket.clone(), prefix: prefix.to_string() }
            }
        };
        Ok(Self { store: Arc::clone(&self.store), prefix, location })
    }

    /// In a directory, creates this folder for its owner alone, unless it exists. Its parent must exist.
    pub(crate) async fn create_private(&self) -> Result<()> {
        let Location::Directory(path) = self.location.clone() else { return Ok(()) };
        let created = spawn_blocking(move || Disk::real().make_private_folder(&path)).await?;
        created.with_context(|| format!("cannot create {self}"))
    }

    /// Returns `None` if the object or the bucket does not exist.
    pub(crate) async fn get(&self, key: &str) -> Result<Option<Bytes>> {
        self.get_with(key, GetOptions::new()).await
    }

    /// Like [`Bucket::get`], for a part of an object. The result is shorter if the object is.
    pub(crate) async fn get_range(&self, key: &str, range: Range<u64>) -> Result<Option<Bytes>> {
        self.get_with(key, GetOptions::new().with_range(Some(range))).await
    }

    async fn get_with(&self, key: &str, options: GetOptions) -> Result<Option<Bytes>> {
        match self.store.get_opts(&self.path(key)?, options).await {
            Ok(object) => {
                content(object).await.map(Some).with_context(|| format!("cannot read {self}/{key}"))
            }
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => bail!("cannot read {self}/{key}: {error}"),
        }
    }

    pub(crate) async fn put(&self, key: &str, bytes: Bytes) -> Result<()> {
        let written = self.store.put(&self.path(key)?, bytes.into()).await;
        written.map(drop).map_err(|error| anyhow!("cannot write {self}/{key}: {error}"))
    }

    /// Lists the objects in a folder, in no particular order.
    pub(crate) async fn list(&self, folder: &str) -> Result<Vec<Object>> {
        let objects = self.store.list(Some(&self.path(folder)?)).map_ok(|meta| Object {
            name: meta.location.filename().unwrap_or_default().to_owned(),
            bytes: meta.size,
            modified_ms: meta.last_modified.timestamp_millis(),
        });
        objects.try_collect().await.map_err(|error| anyhow!("cannot list {self}/{folder}: {error}"))
    }

    /// Returns the names of the folders, sorted.
    pub(crate) async fn folders(&self) -> Result<Vec<String>> {
        let listing = self.store.list_with_delimiter(Some(&self.prefix)).await;
        let prefixes = listing.map_err(|error| anyhow!("cannot list {self}: {error}"))?.common_prefixes;
        let mut names: Vec<String> = prefixes.iter().filter_map(Path::filename).map(str::to_owned).collect();
        names.sort();
        Ok(names)
    }

    /// Deletes the objects that exist.
    pub(crate) async fn delete(&self, keys: &[String]) -> Result<()> {
        let paths: Vec<Path> = keys.iter().map(|key| self.path(key)).collect::<Result<_>>()?;
        let mut results = self.store.delete_stream(stream::iter(paths).map(Ok).boxed());
        while let Some(result) = results.next().await {
            match result {
                Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => bail!("cannot delete from {self}: {error}"),
            }
        }
        Ok(())
    }

    fn path(&self, key: &str) -> Result<Path> {
        Ok(Path::parse(format!("{}/{key}", self.prefix))?)
    }
}

/// Reads an object into a mapping of its own. The allocator would keep several freed buffers of this size for each thread.
async fn content(object: GetResult) -> Result<Bytes> {
    let (start, len) = (object.range.start, usize::try_from(object.range.end - object.range.start)?);
    if len < MAPPED_MIN {
        return Ok(object.bytes().await?);
    }
    let mut buffer = MmapMut::map_anon(len)?;
    match object.payload {
        GetResultPayload::File(file, _) => {
            buffer =
                spawn_blocking(move || file.read_exact_at(&mut buffer, start).map(|()| buffer)).await??;
        }
        GetResultPayload::Stream(mut parts) => {
            let mut rest = &mut buffer[..];
            while let Some(part) = parts.try_next().await? {
                rest.write_all(&part).context("the response is longer than announced")?;
            }
            ensure!(rest.is_empty(), "the response is shorter than announced");
        }
    }
    Ok(Bytes::from_owner(buffer))
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.location.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_location_is_a_directory_or_a_bucket_with_a_prefix() {
        for (text, shown) in [
            ("backup", "backup"),
            ("file:///a/b", "/a/b"),
            ("s3://b", "s3://b"),
            ("s3://b/p/q/", "s3://b/p/q"),
        ] {
            assert_eq!(text.parse::<Location>().unwrap().to_string(), shown);
        }
        for text in ["", "s3://", "s3://key:secret@b/p", "s3://b/../p", "https://host/b", "file://relative"] {
            assert!(text.parse::<Location>().is_err_and(|error| !error.contains("secret")), "{text}");
        }
    }

    #[test]
    fn a_bucket_needs_both_keys_and_a_valid_endpoint() {
        let location: Location = "s3://b".parse().unwrap();
        let access = |endpoint: &str, access_key: &str, secret_key: &str| {
            let [endpoint, access_key, secret_key] = [endpoint, access_key, secret_key].map(str::to_owned);
            Access { endpoint, access_key, secret_key, ..Access::default() }
                .check(&location)
                .map_err(|error| error.to_string())
        };
        access("http://127.0.0.1:1", "a", "s").unwrap();
        assert!(access("http://127.0.0.1:1", "", "").unwrap_err().contains("needs credentials"));
        assert!(access("http://127.0.0.1:1", "a", "").unwrap_err().contains("needs credentials"));
        for endpoint in ["127.0.0.1:1", "http://a b", "http://user:password@127.0.0.1:1"] {
            assert!(access(endpoint, "a", "s").unwrap_err().contains("endpoint is invalid"), "{endpoint}");
        }
    }
}
