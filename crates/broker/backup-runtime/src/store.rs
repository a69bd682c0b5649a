//! Reads and writes the backup objects under one key prefix.

use crate::error::BackupError;
use backup::{
    Access, Backup, BackupName, CLUSTERS_DIR, FORMAT_VERSION, Heartbeat, InstanceId, Ownership,
    OwnershipStatus, RETAINED_BACKUPS, UnreadPredecessors, access_key, access_offset, cluster_dir,
    records_dir,
};
use remote_storage::{DataKey, Document, RemoteSegmentStore, RemoteStorageError};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use types::Uuid;

const HEARTBEAT: &str = "heartbeat";
const OWNERSHIP: &str = "ownership";
/// How often to look for the access object of a running cluster that keeps replacing it.
const MAX_ACCESS_READS: usize = 5;

/// The backups under the key prefix of an object store. Keys in this interface do not include the prefix.
pub struct BackupStore {
    pub(crate) objects: Arc<RemoteSegmentStore>,
    /// Whether reading an unencrypted backup or record chunk fails.
    requires_encryption: bool,
}

impl BackupStore {
    /// Wraps a store without sending any request. If the store encrypts what it writes, unencrypted backups are
    /// refused.
    #[must_use]
    pub fn new(objects: Arc<RemoteSegmentStore>) -> BackupStore {
        let keys = objects.settings().encryption.as_ref();
        let requires_encryption = keys.is_some_and(|keys| keys.active.is_some());

        BackupStore {
            objects,
            requires_encryption,
        }
    }

    /// Returns a view of the same store that also reads unencrypted backups.
    pub(crate) fn allowing_unencrypted(&self) -> BackupStore {
        BackupStore {
            objects: Arc::clone(&self.objects),
            requires_encryption: false,
        }
    }

    /// Lists the backups of one cluster or of all, sorted by cluster and then from oldest to newest.
    ///
    /// # Errors
    /// Fails on an object store error.
    pub async fn list_backups(
        &self,
        instance: Option<InstanceId>,
    ) -> Result<Vec<BackupName>, BackupError> {
        let dir = match instance {
            Some(instance) => cluster_dir(instance),
            None => CLUSTERS_DIR.to_owned(),
        };

        let keys = self.list(&dir).await?;
        Ok(keys
            .iter()
            .filter_map(|key| BackupName::parse(key))
            .collect())
    }

    /// Reads the last of `names` that is intact, and adds a message to `skipped` for each one after it.
    ///
    /// # Errors
    /// Fails on an object store error, or if a backup needs another key pair or a later release, or if it is not
    /// encrypted although it should be.
    pub async fn read_latest(
        &self,
        names: &[BackupName],
        skipped: &mut Vec<String>,
    ) -> Result<Option<(BackupName, Backup)>, BackupError> {
        for name in names.iter().rev() {
            match self.read_backup(*name).await {
                Ok(backup) => return Ok(Some((*name, backup))),
                Err(error) if error.is_damage() => {
                    skipped.push(format!("skipped backup {}: {error}", name.id))
                }
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Deletes the backups before a cluster's newest [`RETAINED_BACKUPS`], and the chunks that only they use. Keeps
    /// the backups with the IDs in `pinned`, and the `unread` ones.
    ///
    /// A backup that cannot be read may use any earlier chunk, and may pin any earlier backup. It is therefore kept with
    /// everything before it, whatever the reason: a key pair can return, and an object can be repaired.
    ///
    /// # Errors
    /// Fails on an object store error. Also fails, after deleting what it can, if a backup cannot be read.
    pub async fn delete_old_backups(
        &self,
        instance: InstanceId,
        pinned: &[Uuid],
        unread: Option<UnreadPredecessors>,
    ) -> Result<(), BackupError> {
        let names = self.list_backups(Some(instance)).await?;
        let Some(&oldest) = names.get(names.len().saturating_sub(RETAINED_BACKUPS)) else {
            return Ok(());
        };

        // A backup from before encryption was enabled keeps its chunks too.
        let store = self.allowing_unencrypted();
        let mut expired = Vec::new();
        let mut used_chunks = BTreeSet::new();
        let mut last_kept_sequence = 0;
        let mut result = Ok(());

        for &name in names.iter().rev() {
            if unread.is_some_and(|unread| name.sequence <= unread.last_sequence) {
                last_kept_sequence = name.sequence;
                break;
            }

            match store.read_backup(name).await {
                Ok(_) if name < oldest && !pinned.contains(&name.id) => expired.push(name),
                Ok(backup) => used_chunks.extend(backup.chunks().map(|chunk| chunk.key.clone())),
                Err(error) => {
                    last_kept_sequence = name.sequence;
                    result = Err(BackupError::Rejected(format!(
                        "keeping {} and all earlier backups until it can be read or you delete it: {error}",
                        self.full_key(&name.key())
                    )));
                    break;
                }
            }
        }

        // The backups go before their chunks, so that a failure in between leaves no backup that lacks records.
        let expired_keys = expired.iter().rev().map(|name| self.full_key(&name.key()));
        self.objects.delete_objects(expired_keys).await?;

        let stored_chunks = self.list(&records_dir(instance)).await?;
        let unused_chunks =
            backup::unused_chunks(&stored_chunks, last_kept_sequence, oldest, &used_chunks);
        let unused_keys = unused_chunks.iter().map(|key| self.full_key(key));
        self.objects.delete_objects(unused_keys).await?;
        result
    }

    /// Stores a cluster's users and ACLs, and then deletes its earlier ones.
    ///
    /// # Errors
    /// Fails on an object store error.
    pub async fn write_access(
        &self,
        instance: InstanceId,
        access: &Access,
        bytes_per_second: u64,
    ) -> Result<(), BackupError> {
        // Offsets can go back in a recovery of the metadata, so whatever is listed first counts as earlier.
        let mut earlier = self.list_access(instance).await?;
        earlier.remove(&access.metadata_offset);

        let key = access_key(instance, access.metadata_offset);
        self.write(&key, &to_json(access), bytes_per_second).await?;

        let earlier_keys = earlier
            .iter()
            .map(|offset| self.full_key(&access_key(instance, *offset)));
        self.objects.delete_objects(earlier_keys).await?;
        Ok(())
    }

    /// Reads a cluster's latest users and ACLs, if they are later than `metadata_offset`.
    pub(crate) async fn read_access_after(
        &self,
        instance: InstanceId,
        metadata_offset: i64,
    ) -> Result<Option<Access>, BackupError> {
        let mut reads = 0;

        loop {
            let latest = self.list_access(instance).await?.pop_last();
            let Some(offset) = latest.filter(|offset| *offset > metadata_offset) else {
                return Ok(None);
            };

            let key = access_key(instance, offset);
            reads += 1;
            match self.read(&key).await {
                Ok(json) => return from_json(&key, &json).map(Some),
                Err(BackupError::Store(RemoteStorageError::NotFound(_)))
                    if reads < MAX_ACCESS_READS => {}
                Err(error) if error.is_unreadable_backup() => {
                    return Err(BackupError::Rejected(format!(
                        "cannot read the latest users and ACLs: {error}; to restore those of the backup, even if they \
                         were deleted since, delete {}",
                        self.full_key(&key)
                    )));
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns the metadata offsets of a cluster's access objects.
    async fn list_access(&self, instance: InstanceId) -> Result<BTreeSet<i64>, BackupError> {
        let keys = self.list(&cluster_dir(instance)).await?;
        let offsets = keys.iter().filter_map(|key| access_offset(instance, key));
        Ok(offsets.collect())
    }

    /// Returns whether a cluster has a backup, a heartbeat or an ownership object.
    ///
    /// # Errors
    /// Fails on an object store error.
    pub async fn has_objects(&self, instance: InstanceId) -> Result<bool, BackupError> {
        Ok(!self.list(&cluster_dir(instance)).await?.is_empty())
    }

    /// Replaces a cluster's heartbeat.
    ///
    /// # Errors
    /// Fails on an object store error.
    pub async fn write_heartbeat(
        &self,
        instance: InstanceId,
        heartbeat: Heartbeat,
    ) -> Result<(), BackupError> {
        self.write_unencrypted(instance, HEARTBEAT, &heartbeat)
            .await
    }

    /// Determines a cluster's rights to the objects under the prefix. `now_ms` is the time since the Unix epoch.
    ///
    /// # Errors
    /// Fails on an object store error, or if an ownership or heartbeat object is corrupt.
    pub async fn ownership_status(
        &self,
        instance: InstanceId,
        now_ms: i64,
    ) -> Result<OwnershipStatus, BackupError> {
        let Some(ownership) = self.read_ownership(instance).await? else {
            return Ok(OwnershipStatus::Exclusive);
        };
        if ownership.owner != instance {
            return Ok(OwnershipStatus::Superseded);
        }

        let mut status = OwnershipStatus::Exclusive;
        for former in ownership.former.keys().copied() {
            let copy = self.read_ownership(former).await?;
            let heartbeat = self.read_heartbeat(former).await?;
            status = status.max(ownership.status(former, copy.as_ref(), heartbeat, now_ms));
        }
        Ok(status)
    }

    pub(crate) async fn read_heartbeat(
        &self,
        instance: InstanceId,
    ) -> Result<Option<Heartbeat>, BackupError> {
        self.read_optional(instance, HEARTBEAT).await
    }

    pub(crate) async fn read_ownership(
        &self,
        instance: InstanceId,
    ) -> Result<Option<Ownership>, BackupError> {
        self.read_optional(instance, OWNERSHIP).await
    }

    /// Writes the copies of the former owners and then that of the owner, whose presence thus implies the others.
    pub(crate) async fn write_ownership(&self, ownership: &Ownership) -> Result<(), BackupError> {
        for instance in ownership.former.keys().chain([&ownership.owner]) {
            self.write_unencrypted(*instance, OWNERSHIP, ownership)
                .await?;
        }
        Ok(())
    }

    pub(crate) async fn read_backup(&self, name: BackupName) -> Result<Backup, BackupError> {
        #[derive(Deserialize)]
        struct Versioned {
            version: u32,
        }

        let key = name.key();
        let json = self.read(&key).await?;

        match from_json::<Versioned>(&key, &json)?.version {
            FORMAT_VERSION => from_json(&key, &json),
            other => Err(BackupError::Rejected(format!(
                "{key} has format version {other}; use a later release"
            ))),
        }
    }

    /// Reads a backup object or a record chunk.
    pub(crate) async fn read(&self, key: &str) -> Result<Vec<u8>, BackupError> {
        let document = self.read_document(key).await?;

        if self.requires_encryption && !document.is_encrypted {
            return Err(BackupError::Unencrypted(self.full_key(key)));
        }
        Ok(document.contents)
    }

    async fn read_document(&self, key: &str) -> Result<Document, BackupError> {
        let error = match self.objects.get_document(&self.full_key(key)).await {
            Ok(document) => return Ok(document),
            Err(error) => error,
        };

        // S3 reports a missing object as 403 unless the whole bucket may be listed.
        if let RemoteStorageError::Unavailable(_) = error {
            let is_listed = self.list(key).await?.contains(key);
            if !is_listed {
                return Err(RemoteStorageError::NotFound(self.full_key(key)).into());
            }
        }
        Err(error.into())
    }

    /// Writes an object with the store's encryption and upload rate limit, and reads it back.
    pub(crate) async fn write(
        &self,
        key: &str,
        contents: &[u8],
        bytes_per_second: u64,
    ) -> Result<(), BackupError> {
        let data_key = self.objects.generate_data_key()?;
        let stored_bytes = self
            .objects
            .put_document(&self.full_key(key), contents, &data_key)
            .await?;

        let rate_limit = bytes_per_second.min(self.objects.settings().upload_bytes_per_second);
        self.objects.throttle(stored_bytes, rate_limit).await;

        let read_back = self.read(key).await?;
        if read_back != contents {
            let reason = format!("the object store returned other data for {key}");
            return Err(BackupError::Rejected(reason));
        }
        Ok(())
    }

    pub(crate) async fn list(&self, dir: &str) -> Result<BTreeSet<String>, BackupError> {
        let listed = self.objects.list_prefix(&self.full_key(dir)).await?;
        Ok(listed
            .iter()
            .filter_map(|(key, _)| key.strip_prefix(self.prefix()))
            .map(str::to_owned)
            .collect())
    }

    /// Returns the key prefix as it appears in listings.
    pub(crate) fn prefix(&self) -> &str {
        self.objects.settings().prefix.trim_start_matches('/')
    }

    fn full_key(&self, key: &str) -> String {
        format!("{}{key}", self.prefix())
    }

    async fn read_optional<T: DeserializeOwned>(
        &self,
        instance: InstanceId,
        file: &str,
    ) -> Result<Option<T>, BackupError> {
        let key = cluster_dir(instance) + file;
        match self.read_document(&key).await {
            Ok(document) => from_json(&key, &document.contents).map(Some),
            Err(BackupError::Store(RemoteStorageError::NotFound(_))) => Ok(None),
            Err(error) => Err(error),
        }
    }

    async fn write_unencrypted(
        &self,
        instance: InstanceId,
        file: &str,
        value: &impl Serialize,
    ) -> Result<(), BackupError> {
        let key = self.full_key(&(cluster_dir(instance) + file));
        self.objects
            .put_document(&key, &to_json(value), &DataKey::UNENCRYPTED)
            .await?;
        Ok(())
    }
}

pub(crate) fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("all maps in backup objects should have string keys")
}

fn from_json<T: DeserializeOwned>(key: &str, json: &[u8]) -> Result<T, BackupError> {
    serde_json::from_slice(json)
        .map_err(|error| BackupError::Rejected(format!("failed to parse {key}: {error}")))
}

#[cfg(test)]
mod tests {
    use super::{Arc, BackupStore, InstanceId, Ownership, OwnershipStatus, RemoteSegmentStore};
    use remote_storage::{FaultyMemStore, StoreFaults, StoreSettings};
    use std::path::Path;
    use types::Uuid;

    #[tokio::test]
    async fn rejected_read_counts_as_a_missing_object_only_if_the_listing_agrees() {
        let (objects, settings) = (
            FaultyMemStore::new(1),
            StoreSettings::for_dir(Path::new("/unused")),
        );
        let segments =
            RemoteSegmentStore::with_object_store(Arc::new(objects.clone()), settings).unwrap();
        let store = BackupStore::new(Arc::new(segments));
        let [former, owner, unrelated] = [1, 2, 3].map(|id| InstanceId(Uuid(id)));
        store
            .write_ownership(&Ownership {
                owner,
                former: [(former, None)].into(),
            })
            .await
            .unwrap();
        objects.set_faults(StoreFaults {
            reject_percent: 100,
            ..StoreFaults::default()
        });
        assert_eq!(
            store.ownership_status(unrelated, 0).await.unwrap(),
            OwnershipStatus::Exclusive
        );
        assert!(store.ownership_status(former, 0).await.is_err());
    }
}
