//! The requests to the bucket, counted.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Result;
use bytes::Bytes;
use tokio::sync::OnceCell;

use super::settings::TierSettings;
use crate::bucket::{Access, Bucket, Location, Object};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Request {
    Get,
    Put,
    List,
    Delete,
}

impl Request {
    pub const ALL: [(Self, &str); 4] =
        [(Self::Get, "get"), (Self::Put, "put"), (Self::List, "list"), (Self::Delete, "delete")];
}

pub struct Objects {
    pub(super) location: Location,
    access: Access,
    bucket: OnceCell<Bucket>,
    requests: [AtomicU64; Request::ALL.len()],
    fetched_bytes: AtomicU64,
    uploaded_bytes: AtomicU64,
    #[cfg(test)]
    pub(super) faults: super::tests::faults::Faults,
}

impl Objects {
    pub(super) fn new(TierSettings { location, access, .. }: TierSettings) -> Self {
        let (bucket, requests, fetched_bytes, uploaded_bytes) = Default::default();
        Self {
            location,
            access,
            bucket,
            requests,
            fetched_bytes,
            uploaded_bytes,
            #[cfg(test)]
            faults: Default::default(),
        }
    }

    pub fn requests(&self, kind: Request) -> u64 {
        self.requests[kind as usize].load(Ordering::Relaxed)
    }

    pub fn fetched_bytes(&self) -> u64 {
        self.fetched_bytes.load(Ordering::Relaxed)
    }

    pub fn uploaded_bytes(&self) -> u64 {
        self.uploaded_bytes.load(Ordering::Relaxed)
    }

    /// Returns an object or a part of it, or `None` if it is missing.
    pub(super) async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Option<Bytes>> {
        let bytes = match range {
            Some(range) => self.request(Request::Get, self.bucket().await?.get_range(key, range)).await?,
            None => self.request(Request::Get, self.bucket().await?.get(key)).await?,
        };
        self.fetched_bytes.fetch_add(bytes.as_ref().map_or(0, Bytes::len) as u64, Ordering::Relaxed);
        Ok(bytes)
    }

    pub(super) async fn put(&self, key: &str, bytes: Bytes) -> Result<()> {
        let len = bytes.len() as u64;
        self.request(Request::Put, self.bucket().await?.put(key, bytes)).await?;
        self.uploaded_bytes.fetch_add(len, Ordering::Relaxed);
        Ok(())
    }

    pub(super) async fn list(&self, folder: &str) -> Result<Vec<Object>> {
        self.request(Request::List, self.bucket().await?.list(folder)).await
    }

    pub(super) async fn delete(&self, keys: &[String]) -> Result<()> {
        if keys.is_empty() {
            return Ok(());
        }
        self.request(Request::Delete, self.bucket().await?.delete(keys)).await
    }

    /// In a directory, creates a group's folder for its owner alone.
    pub(super) async fn create_private(&self, folder: &str) -> Result<()> {
        let top = folder.split('/').next().unwrap_or(folder);
        self.bucket().await?.folder(top)?.create_private().await
    }

    async fn request<T>(&self, kind: Request, request: impl Future<Output = Result<T>>) -> Result<T> {
        self.requests[kind as usize].fetch_add(1, Ordering::Relaxed);
        #[cfg(test)]
        let request = self.faults.inject(request);
        request.await
    }

    async fn bucket(&self) -> Result<&Bucket> {
        self.bucket.get_or_try_init(|| Bucket::open(&self.location, &self.access)).await
    }
}
