//! The store check: tries every kind of request that tiered storage relies on, using one small object.

use super::read_back::ensure_same;
use super::{
    RemoteSegmentStore, RemoteStorageError, abort_upload, parse_object_path, with_timeout,
};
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

impl CheckStep {
    /// Attributes the error in `result`, if any, to this step.
    fn attribute(self, result: Result<(), RemoteStorageError>) -> Result<(), StoreCheckError> {
        result.map_err(|cause| StoreCheckError { step: self, cause })
    }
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
        let prefix = self.settings.prefix.trim_start_matches('/');
        let dir = format!("{prefix}{CHECK_DIR_PREFIX}{owner}/");
        let key = format!("{dir}probe");

        let mut rng = SeededRng::new(seed);
        let contents: Bytes = (0..CHECK_OBJECT_BYTES / 8)
            .flat_map(|_| rng.next_u64().to_be_bytes())
            .collect();

        let uploaded = with_timeout(self.check_upload(&key, contents.clone())).await;
        CheckStep::Upload.attribute(uploaded)?;

        // Run the remaining steps even if one fails, so that the object is deleted.
        let read = self.check_read(&key, &contents).await;
        let listed = with_timeout(self.check_list(&dir, &key)).await;
        let deleted = with_timeout(self.check_delete(&key)).await;

        // A failed deletion matters more than a failed listing.
        CheckStep::Read.attribute(read)?;
        CheckStep::Delete.attribute(deleted)?;
        CheckStep::List.attribute(listed)
    }

    async fn check_upload(&self, key: &str, contents: Bytes) -> Result<(), RemoteStorageError> {
        let path = parse_object_path(key)?;
        let mut upload = self.backend.objects.put_multipart(&path).await?;

        let mut result = upload.put_part(PutPayload::from(contents)).await;
        if result.is_ok() {
            result = upload.complete().await.map(drop);
        }

        if result.is_err() {
            abort_upload(upload.as_mut()).await;
        }
        Ok(result?)
    }

    async fn check_read(&self, key: &str, contents: &[u8]) -> Result<(), RemoteStorageError> {
        let start = contents.len() / 4;
        let end = contents.len() / 2;

        let read = self.fetch_range(key, start as u64..end as u64).await?;
        ensure_same(key, *read == contents[start..end])
    }

    async fn check_list(&self, dir: &str, key: &str) -> Result<(), RemoteStorageError> {
        let objects = self.list_prefix(dir).await?;
        if objects.iter().any(|(listed_key, _)| listed_key == key) {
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
