//! Repairs damage that a running node finds when it serves its metadata log or a snapshot (RFC 0007).
//!
//! The node has already applied the damaged records, so its image is an intact copy. It resigns, so that another voter
//! serves the log meanwhile, and replaces the damaged part with a snapshot of that image.

use crate::snapshot_file::read_chunk;
use crate::{LockedQuorumState, MetadataQuorum};
use log_dirs::OperationTracker;
use partition_log::{DiskError, LogError, OpenMode, ReadError};
use raft::{LogEpochs, SnapshotId, SnapshotReader};
use record::Batches;
use types::Offset;

/// Maximum number of log bytes in one response, however many the replica requests.
const FETCH_BYTES_MAX: usize = 1 << 20;

impl MetadataQuorum {
    /// Returns whether [`MetadataQuorum::snapshot_if_due`] should be called now, to look for damage or to repair it.
    pub fn is_repair_due(&self) -> bool {
        self.damage.needs_attention()
    }

    /// Reads intact batches, starting with the one that has `offset`. If that batch is damaged, reports the damage and
    /// returns `None`.
    pub(crate) fn read_batches(
        &self,
        inner: &mut LockedQuorumState,
        offset: Offset,
    ) -> Result<Option<Vec<u8>>, DiskError> {
        // The Raft state machine is ahead of the log while some of its appends have not been executed yet.
        let end = inner.quorum.log_end().min(inner.log.log_end());
        if offset >= end {
            return Ok(Some(Vec::new()));
        }

        let reason = match read_intact_batches(inner, offset, end) {
            Ok(bytes) if !bytes.is_empty() => return Ok(Some(bytes)),
            Ok(_) => "a batch is corrupt or missing".to_owned(),
            Err(error) => error.to_string(),
        };

        // Only a closed segment can be deleted once the snapshot covers it.
        let is_first_damage = !self.damage.is_known();
        if is_first_damage {
            inner.log.roll()?;
        }
        self.report_damage(offset, &reason);
        Ok(None)
    }

    /// Verifies the newest snapshot if a replica has requested one. A replica cannot report that it is corrupt.
    pub(crate) fn verify_served_snapshot(&self, operations: &OperationTracker) {
        let is_check_due = self.damage.take_snapshot_check();
        if !is_check_due {
            return;
        }
        let Some(newest) = operations.track(|| self.inner.lock().quorum.newest_snapshot()) else {
            return;
        };

        if let Err(error) = self.verify_snapshot(newest, operations) {
            self.report_damage(Offset(newest.end_offset.0 - 1), &error.to_string());
        }
    }

    /// Reads the whole snapshot `id`, and fails if it is corrupt or incomplete.
    fn verify_snapshot(
        &self,
        id: SnapshotId,
        operations: &OperationTracker,
    ) -> Result<(), LogError> {
        let path = self.dir.join(id.file_name());
        let file = operations
            .track(|| self.disk.open(&path, OpenMode::Read))
            .map_err(DiskError::context("read", &path))?;

        let mut reader = SnapshotReader::default();
        let mut position = 0;
        loop {
            let chunk = operations.track(|| read_chunk(file.as_ref(), &path, position))?;
            if chunk.is_empty() {
                return reader
                    .check_complete()
                    .map_err(|error| LogError::malformed(&path, error));
            }

            reader
                .read_chunk(&chunk)
                .map_err(|error| LogError::malformed(&path, error))?;
            // Only the checks matter. Dropping the records keeps a large snapshot from filling the memory.
            reader.frames.clear();
            position += chunk.len() as u64;
        }
    }

    fn report_damage(&self, offset: Offset, reason: &str) {
        let is_new = self.damage.record(offset);
        if is_new {
            tracing::error!(dir = %self.dir.display(), %offset, reason, "the metadata log is damaged; replacing the damaged part with a snapshot");
        }

        self.request_resignation();
    }
}

/// Reads the batches from `offset` to at most `end`, up to the first that is damaged.
fn read_intact_batches(
    inner: &mut LockedQuorumState,
    offset: Offset,
    end: Offset,
) -> Result<Vec<u8>, ReadError> {
    // The replica could otherwise never get past a batch that exceeds the limit.
    let at_least_one_batch = true;
    let slice = inner
        .log
        .read(offset, end, FETCH_BYTES_MAX, at_least_one_batch)?;
    let mut bytes = inner.log.read_slice(&slice).map_err(ReadError::Disk)?;

    bytes.truncate(intact_bytes(&bytes, offset, inner.quorum.log_epochs()));
    Ok(bytes)
}

/// Returns the length of the intact, consecutive batches at the start of `bytes`. The first must have `offset`.
fn intact_bytes(bytes: &[u8], offset: Offset, epochs: &LogEpochs) -> usize {
    let mut length = 0;
    let mut expected = offset;

    for batch in Batches::new(bytes).map_while(Result::ok) {
        // The checksum covers neither the base offset nor the leader epoch.
        let header = &batch.header;
        let is_consecutive = if length == 0 {
            (header.base_offset..header.next_offset()).contains(&offset)
        } else {
            header.base_offset == expected
        };
        let has_known_epoch = epochs
            .epoch_ending_at(header.next_offset())
            .is_some_and(|position| position.epoch == header.leader_epoch);
        if !is_consecutive || !has_known_epoch || batch.verify_crc().is_err() {
            break;
        }

        length += batch.bytes().len();
        expected = header.next_offset();
    }

    length
}
