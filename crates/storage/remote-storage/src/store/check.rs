//! The store check: tries every kind of request that tiered storage relies on, using one small object.

use super::read_back::ensure_same;
use super::{RemoteSegmentStore, RemoteStorageError, parse_object_path, with_timeout};
use bytes::Bytes;
use object_store::{ObjectStoreExt, PutPayload};
use std::fmt;
use types::SeededRng;

/// The start of the name of each directory that a check uses. The directories are under the store's key prefix.
pub const CHECK_DIR_PREFIX: &str = "thalweg-store-check-";
/// The read-only broker config that holds a broker's latest problem with its store, or an empty string if there is
/// none. DescribeConfigs returns it only if it is requested by name.
pub const STORE_STATUS_CONFIG: &str = "thalweg.remote.log.store.error";

/// The size of the check's object. It is uploaded as a single part, because S3 requires 5 MiB for all but the last.
const CHECK_OBJECT_BYTES: usize = 4_096;

/// A step of the store check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckStep {
    /// Writes the object with a multipart upload.
    Upload,
    /// Reads a byte range from the middle of the object.
    Read,
    /// Finds the object in a listing by prefix.
    List,
    /// Deletes the object twice, and confirms that it is gone.
    Delete,
}

impl fmt::Display for CheckStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            CheckStep::Upload => "multipart upload",
            CheckStep::Read => "ranged read",
            CheckStep::List => "list by prefix",
            CheckStep::Delete => "repeated delete",
        })
    }
}

/// The first step of a store check that failed.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{step} failed, so {}: {cause}", self.consequence())]
pub struct StoreCheckError {
    /// The step.
    pub step: CheckStep,
    /// The cause.
    pub cause: RemoteStorageError,
}

impl StoreCheckError {
    fn consequence(&self) -> &'static str {
        match self.step {
            CheckStep::Upload => "segments cannot be uploaded and local disks will fill up",
            CheckStep::Read => "local segments are kept and local disks will fill up",
            CheckStep::List => "orphaned objects are not cleaned up",
            CheckStep::Delete => "expired segments remain in the store",
        }
    }
}

impl RemoteSegmentStore {
    /// Checks that the store supports a multipart upload, a ranged read, listing by prefix and a repeated deletion.
    ///
    /// `owner` names the directory of the check's object, so concurrent checks need different owners, and a later check
    /// by the same owner replaces an object that could not be deleted. `seed` determines the object's contents; vary it
    /// so that such an object cannot pass for a new one.
    ///
    /// # Errors
    ///
    /// Returns the first step that failed.
    pub async fn check(&self, owner: &str, seed: u64) -> Result<(), StoreCheckError> {
        let dir = format!(
            "{}{CHECK_DIR_PREFIX}{owner}/",
            self.settings.prefix.trim_start_matches('/')
        );
        let key = format!("{dir}probe");
        let mut rng = SeededRng::new(seed);
        let contents: Bytes = (0..CHECK_OBJECT_BYTES / 8)
            .flat_map(|_| rng.next_u64().to_be_bytes())
            .collect();
        let failed = |step| move |cause| StoreCheckError { step, cause };
        with_timeout(self.check_upload(&key, contents.clone()))
            .await
            .map_err(failed(CheckStep::Upload))?;
        // Run the remaining steps even if one fails, so that the object is deleted.
        let read = self
            .check_read(&key, &contents)
            .await
            .map_err(failed(CheckStep::Read));
        let listed = with_timeout(self.check_list(&dir, &key))
            .await
            .map_err(failed(CheckStep::List));
        let deleted = with_timeout(self.check_delete(&key))
            .await
            .map_err(failed(CheckStep::Delete));
        // A failed deletion matters more than a failed listing.
        read.and(deleted).and(listed)
    }

    async fn check_upload(&self, key: &str, contents: Bytes) -> Result<(), RemoteStorageError> {
        let mut upload = self
            .backend
            .objects
            .put_multipart(&parse_object_path(key)?)
            .await?;
        let mut done = upload.put_part(PutPayload::from(contents)).await;
        if done.is_ok() {
            done = upload.complete().await.map(drop);
        }
        match done {
            Ok(()) => Ok(()),
            Err(error) => Err(self.warn_if_abort_failed(upload.abort().await, error.into())),
        }
    }

    async fn check_read(&self, key: &str, contents: &[u8]) -> Result<(), RemoteStorageError> {
        let (start, end) = (contents.len() / 4, contents.len() / 2);
        let read = self.fetch_range(key, start as u64..end as u64).await?;
        ensure_same(key, *read == contents[start..end])
    }

    async fn check_list(&self, dir: &str, key: &str) -> Result<(), RemoteStorageError> {
        if self
            .list_prefix(dir)
            .await?
            .iter()
            .any(|(listed, _)| listed == key)
        {
            return Ok(());
        }
        Err(RemoteStorageError::Unavailable(format!(
            "{key} exists but is missing from the listing"
        )))
    }

    /// Deletes twice, as happens when a deletion is retried or a segment's upload was incomplete.
    async fn check_delete(&self, key: &str) -> Result<(), RemoteStorageError> {
        for _ in 0..2 {
            self.delete_objects([key.to_owned()]).await?;
        }
        // Accept any error, because S3 reports a missing object as 403 unless the whole bucket may be listed.
        if self.fetch_range(key, 0..1).await.is_ok() {
            return Err(RemoteStorageError::Unavailable(format!(
                "{key} is still readable after its deletion"
            )));
        }
        Ok(())
    }
}
