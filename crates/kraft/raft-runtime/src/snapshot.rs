//! Metadata log snapshots (KIP-630), which avoid replaying the whole log at startup, and retention of old snapshots and
//! segments.

use super::{LockedQuorumState, MetadataQuorum};
use crate::snapshot_file::list_snapshot_ids;
use crate::snapshot_file::{PartialSnapshotFile, read_chunk, snapshot_chunks};
use config::{NodeConfig, keys};
use log_dirs::{DiskWriter, OperationTracker};
use metadata::{MetadataImage, MetadataProvenance};
use partition_log::{DiskError, LogError, OpenMode};
use raft::{SnapshotId, SnapshotReader, SnapshotWriter};
use record::control::Voters;
use types::{Offset, Timestamp};

/// When snapshots are created, and how long snapshots and log segments are retained.
#[derive(Clone, Copy, Debug)]
pub struct SnapshotConfig {
    /// `metadata.log.max.record.bytes.between.snapshots`.
    interval_bytes: u64,
    /// `metadata.log.max.snapshot.interval.ms`; 0 disables time-based snapshots.
    interval_ms: i64,
    /// `metadata.max.retention.bytes`, for the log and snapshots combined; negative means unlimited.
    retention_bytes: i64,
    /// `metadata.max.retention.ms`; negative means unlimited.
    retention_ms: i64,
}

impl SnapshotConfig {
    /// Reads the policy from the node configuration.
    pub fn from_config(config: &NodeConfig) -> SnapshotConfig {
        let bytes_between = config.get(keys::METADATA_LOG_MAX_RECORD_BYTES_BETWEEN_SNAPSHOTS);
        SnapshotConfig {
            interval_bytes: u64::try_from(bytes_between).unwrap_or(u64::MAX),
            interval_ms: config.get(keys::METADATA_LOG_MAX_SNAPSHOT_INTERVAL_MS),
            retention_bytes: config.get(keys::METADATA_MAX_RETENTION_BYTES),
            retention_ms: config.get(keys::METADATA_MAX_RETENTION_MS),
        }
    }

    fn exceeds_retention_bytes(&self, total_bytes: u64) -> bool {
        u64::try_from(self.retention_bytes).is_ok_and(|limit| total_bytes > limit)
    }

    fn is_due(&self, inner: &LockedQuorumState, now: Timestamp) -> bool {
        let is_old =
            self.interval_ms > 0 && now.millis_since(inner.last_snapshot_at) >= self.interval_ms;
        let is_large = inner.bytes_since_snapshot >= self.interval_bytes;
        (is_old || is_large) && inner.bytes_since_snapshot > 0
    }
}

/// Returns the snapshot ID for an image, or `None` in the middle of a metadata transaction (KIP-868). Such a snapshot
/// would lack the transaction's earlier records, and a reader would treat the later ones as standalone changes.
fn snapshot_id_for(image: &MetadataImage) -> Option<SnapshotId> {
    let MetadataProvenance { offset, epoch, .. } = image.provenance();
    if offset == Offset::NONE || image.in_transaction() {
        return None;
    }

    Some(SnapshotId {
        end_offset: offset.plus(1),
        epoch,
    })
}

/// A snapshot file and its size.
struct RetainedSnapshot {
    id: SnapshotId,
    bytes: u64,
}

impl MetadataQuorum {
    /// Writes a snapshot if enough bytes or time have accumulated since the last one, or if it replaces a damaged part
    /// of the log. Then applies retention as of `expiry_time`.
    ///
    /// Works on a cheap clone of the published image, so the quorum keeps running during the write. Only one thread
    /// calls this. Each step that can wait for the disk is a separate operation in `operations`, so that a large
    /// snapshot does not look like a stalled disk.
    pub fn snapshot_if_due(
        &self,
        now: Timestamp,
        expiry_time: Timestamp,
        policy: &SnapshotConfig,
        operations: &OperationTracker,
    ) -> Result<(), LogError> {
        self.verify_served_snapshot(operations);

        let image = self.image();
        let Some(id) = snapshot_id_for(&image) else {
            return Ok(());
        };
        let repairs_damage = self.damage.is_covered_by(id);

        let inner = operations.track(|| self.inner.lock());
        if !repairs_damage && !policy.is_due(&inner, now) {
            return Ok(());
        }
        let covered_bytes = inner.bytes_since_snapshot;
        let voter_history = inner.quorum.voter_history();
        // The latest voters may come from a record that the image does not cover yet.
        let voters = voter_history.voters_at(id.end_offset).to_voters_record();
        drop(inner);

        let is_written = self.write_snapshot(&image, id, voters.as_ref(), now, operations)?;
        if !is_written {
            // Without disk space, the snapshot stays due. The log directory logs the pause.
            return Ok(());
        }

        let mut inner = operations.track(|| self.inner.lock());
        // Subtract rather than reset, so that records appended while the snapshot was being written count toward the
        // next one.
        inner.bytes_since_snapshot -= covered_bytes;
        inner.last_snapshot_at = now;
        inner.quorum.on_snapshot_created(id, None);
        drop(inner);

        if repairs_damage {
            operations.track(|| self.delete_damaged_log(now, id))?;
        }

        operations.track(|| self.apply_retention(now, expiry_time, policy))
    }

    /// Writes a snapshot of `image`. Returns false, and leaves no file, if there is not enough disk space.
    fn write_snapshot(
        &self,
        image: &MetadataImage,
        id: SnapshotId,
        voters: Option<&Voters>,
        now: Timestamp,
        operations: &OperationTracker,
    ) -> Result<bool, DiskError> {
        let space_budget = &self.deps.log_dir.space_budget;
        if !space_budget.has_space(DiskWriter::MetadataSnapshot, 0) {
            return Ok(false);
        }

        let mut file =
            operations.track(|| PartialSnapshotFile::create(&self.disk, &self.dir, id))?;
        let writer = SnapshotWriter::new(id, image.provenance().timestamp, now, voters);
        for chunk in snapshot_chunks(image, writer) {
            let has_space =
                space_budget.try_claim(DiskWriter::MetadataSnapshot, chunk.len() as u64);
            if !has_space {
                return Ok(false);
            }
            operations.track(|| file.append(&chunk))?;
        }

        operations.track(|| file.commit())?;
        Ok(true)
    }

    /// Deletes the damaged part of the log, which the snapshot `id` now covers. The damage counts as repaired even if
    /// the deletion fails.
    fn delete_damaged_log(&self, now: Timestamp, id: SnapshotId) -> Result<(), LogError> {
        let deleted = self.delete_log_before_snapshot(now, id);

        self.damage.on_replaced_by(id);
        tracing::info!(
            snapshot = id.file_name(),
            "replaced the damaged part of the metadata log with a snapshot"
        );
        deleted
    }

    /// Applies retention. As long as the size or time limit is exceeded, deletes the oldest snapshot, along with the
    /// log segments that lie entirely before the next snapshot. The latest snapshot and the log after it are always
    /// kept, so the node can restart after a crash at any point.
    fn apply_retention(
        &self,
        now: Timestamp,
        expiry_time: Timestamp,
        policy: &SnapshotConfig,
    ) -> Result<(), LogError> {
        let snapshots = self.snapshots()?;
        let mut retained = snapshots.as_slice();

        while let [oldest, next, ..] = retained {
            let snapshot_bytes: u64 = retained.iter().map(|snapshot| snapshot.bytes).sum();
            let log_bytes = self.inner.lock().log.size_bytes();
            let is_too_large = policy.exceeds_retention_bytes(log_bytes + snapshot_bytes);
            if !is_too_large && !self.is_snapshot_expired(oldest.id, expiry_time, policy)? {
                break;
            }

            self.delete_log_before_snapshot(now, next.id)?;
            let path = self.dir.join(oldest.id.file_name());
            self.disk
                .remove_file(&path)
                .map_err(DiskError::context("remove", &path))?;
            retained = &retained[1..];
        }
        Ok(())
    }

    /// Lists the snapshots and their sizes, oldest first.
    fn snapshots(&self) -> Result<Vec<RetainedSnapshot>, DiskError> {
        let mut snapshots = Vec::new();
        for id in list_snapshot_ids(self.disk.as_ref(), &self.dir)? {
            let path = self.dir.join(id.file_name());
            let bytes = self
                .disk
                .file_len(&path)
                .map_err(DiskError::context("measure", &path))?;
            snapshots.push(RetainedSnapshot { id, bytes });
        }
        Ok(snapshots)
    }

    /// Returns whether a snapshot's last record is past the retention time, which the snapshot's header shows. An
    /// unreadable snapshot counts as expired.
    fn is_snapshot_expired(
        &self,
        id: SnapshotId,
        now: Timestamp,
        policy: &SnapshotConfig,
    ) -> Result<bool, DiskError> {
        if policy.retention_ms < 0 {
            return Ok(false);
        }

        let path = self.dir.join(id.file_name());
        let file = self
            .disk
            .open(&path, OpenMode::Read)
            .map_err(DiskError::context("read", &path))?;
        let first_chunk = read_chunk(file.as_ref(), &path, 0)?;

        let mut reader = SnapshotReader::default();
        match reader.read_chunk(&first_chunk) {
            Ok(()) => Ok(now.millis_since(reader.last_contained_timestamp) > policy.retention_ms),
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "failed to read an old metadata snapshot; deleting it");
                Ok(true)
            }
        }
    }

    /// Deletes the log segments that `snapshot` covers completely. A node that was fetching from those segments retries
    /// and receives the snapshot instead.
    fn delete_log_before_snapshot(
        &self,
        now: Timestamp,
        snapshot: SnapshotId,
    ) -> Result<(), LogError> {
        let mut inner = self.inner.lock();
        let high_watermark = inner.quorum.high_watermark();

        inner
            .log
            .delete_records(snapshot.end_offset, high_watermark)
            .expect("a snapshot should cover only committed records");
        inner.quorum.on_snapshot_created(snapshot, Some(snapshot));
        let deletion = inner
            .log
            .apply_retention(now, high_watermark)
            .map_err(|error| LogError::malformed(&self.dir, error))?;
        drop(inner);

        if let Some(deletion) = deletion {
            deletion.remove(self.disk.as_ref())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::snapshot_id_for;
    use metadata::{MetadataChanges, MetadataImage, MetadataProvenance};
    use protocol::messages::begin_transaction_record::BeginTransactionRecord;
    use protocol::messages::end_transaction_record::EndTransactionRecord;
    use protocol::metadata_record::MetadataRecord;
    use types::{LeaderEpoch, Offset, Timestamp};

    #[test]
    fn snapshot_is_not_taken_inside_a_metadata_transaction() {
        let mut image = MetadataImage::default();
        assert_eq!(snapshot_id_for(&image), None);
        let mut apply = |offset: i64, record: MetadataRecord<'static>| {
            image.apply(&record, &mut MetadataChanges::default());
            let (offset, epoch, timestamp) = (Offset(offset), LeaderEpoch(1), Timestamp(0));
            image.set_provenance(MetadataProvenance {
                offset,
                epoch,
                timestamp,
            });
            snapshot_id_for(&image).map(|id| id.end_offset)
        };
        assert_eq!(apply(6, BeginTransactionRecord::default().into()), None);
        assert_eq!(
            apply(7, EndTransactionRecord::default().into()),
            Some(Offset(8))
        );
    }
}
