//! A *mark* is an object by which a location proves that it is the one that holds a group's data.
//!
//! Nothing is written to a tier, an archive or a backup without a check of its mark. See docs/design/locations.md.

use anyhow::{Result, ensure};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::bucket::{Bucket, Location};

const OWNER: &str = "owner";

/// The object `FOLDER/owner-ID`. Only its existence matters, so no late request can change it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    pub folder: String,
    /// Random, so that two directories never get the same one. It is empty for `FOLDER/owner`.
    pub id: String,
}

impl Mark {
    /// Returns the mark that every written folder has.
    pub fn of_folder(folder: &str) -> Self {
        Self { folder: folder.to_owned(), id: String::new() }
    }

    pub fn key(&self) -> String {
        let separator = if self.id.is_empty() { "" } else { "-" };
        format!("{}/{OWNER}{separator}{}", self.folder, self.id)
    }

    pub async fn exists(&self, root: &Bucket) -> Result<bool> {
        Ok(root.get(&self.key()).await?.is_some())
    }

    /// Fails if the location lacks the mark, as an empty mount point or another bucket does.
    pub async fn check(&self, root: &Bucket) -> Result<()> {
        self.require(self.exists(root).await?, root.location())
    }

    /// Completes a write. If a volume was unmounted meanwhile, and its mount point has the folder too, the objects are there.
    pub async fn check_after_write(&self, root: &Bucket) -> Result<()> {
        if root.location().is_directory() { self.check(root).await } else { Ok(()) }
    }

    pub(crate) fn require(&self, exists: bool, location: &Location) -> Result<()> {
        ensure!(
            exists,
            "{location}/{} is missing, so this location has none of the group's objects; mount it or correct its \
             setting, or create that object empty if the data is lost",
            self.key()
        );
        Ok(())
    }

    /// Creates the mark, unless it exists. Only a group that has no data in the folder may do this.
    pub async fn create(&self, root: &Bucket) -> Result<()> {
        if self.exists(root).await? {
            return Ok(());
        }
        root.check_mounted().await?;
        // The log contains passwords.
        root.create_private(&self.folder).await?;
        let content = Bytes::from(format!("{}\n", self.folder));
        if !self.id.is_empty() {
            root.put(&Self::of_folder(&self.folder).key(), content.clone()).await?;
        }
        root.put(&self.key(), content).await
    }
}
