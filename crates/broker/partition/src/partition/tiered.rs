//! Tiered storage support for a partition. Determines which segments the leader may upload or delete, and tracks which
//! offsets are in remote storage.

use super::{FoundOffset, LockedPartitionState, Partition, wake_all};
use log_dirs::DiskWriter;
use partition_log::{DiskError, ReadError, SegmentFiles};
use remote_log::{LeaderEpochHistory, LocalLog, LocalSegment, RemoteLog, TieringPolicy};
use std::sync::Arc;
use types::{ApiError, LeaderEpoch, Offset, Timestamp, Uuid};

impl LockedPartitionState {
    /// Returns the offset at or before which a remote segment must end for this replica to rely on it.
    fn remote_coverage_limit(&self) -> Offset {
        // No matching segment reaches past the start of a leader's own epoch. A mirror's leader has no such epoch.
        let has_own_epoch = self.replica.is_leader() && !self.is_mirrored;
        if has_own_epoch {
            Offset(i64::MAX)
        } else {
            self.replicated_end_offset()
        }
    }

    /// Returns whether writes are blocked because it is not yet known which records are in tiered storage. The block
    /// also ends as soon as the log receives a record from another leader.
    pub(super) fn is_awaiting_remote_state(&self) -> bool {
        self.awaits_remote_state && self.log.log_end() == Offset::ZERO
    }

    fn replicated_end_offset(&self) -> Offset {
        let high_watermark = self.replica.high_watermark();
        high_watermark.min(self.replica.committable_end_offset())
    }

    fn epoch_history(&self) -> LeaderEpochHistory {
        LeaderEpochHistory::new(
            self.log
                .epochs()
                .entries()
                .iter()
                .map(|entry| (entry.epoch, entry.start))
                .collect(),
        )
    }

    /// Returns the epoch history by which the leader chooses its uploads. A mirror's leader starts no epoch, so after a
    /// truncation, a remote segment with the removed records would still match, and prevent its own replacement.
    fn upload_epoch_history(&self) -> LeaderEpochHistory {
        let mut entries = self.epoch_history().entries().to_vec();
        let current = self.replica.leader_epoch();
        let log_end = self.log.log_end();

        let is_open_ended = entries
            .last()
            .is_some_and(|(epoch, start)| *epoch < current && *start < log_end);
        if self.is_mirrored && is_open_ended {
            entries.push((current, log_end));
        }
        LeaderEpochHistory::new(entries)
    }

    /// Returns the lowest offset to which the log can be truncated and stay tiered without a gap, or `None` if that is
    /// not known yet. A remote segment must be uploaded again once the log differs from any part of it, and it can
    /// begin before the local log if another replica uploaded it.
    pub(super) fn truncation_limit(&self) -> Option<Offset> {
        let local_start = self.log.local_start();
        if self.log.log_start() >= local_start {
            return Some(local_start);
        }
        if !self.are_remote_segments_known {
            return None;
        }

        let ends = self.rare.iter().flat_map(|rare| &rare.remote_segment_ends);
        let last_needed = ends.copied().find(|end| *end >= local_start);
        Some(last_needed.unwrap_or(local_start))
    }
}

impl Partition {
    /// Returns the offset after the last record in remote storage.
    pub fn remote_end_offset(&self) -> Offset {
        self.latest_tiered_offset(types::LeaderEpoch::NONE)
            .map_or(Offset::ZERO, |found| Offset(found.offset + 1))
    }

    /// Returns the offset below which the records are committed, and as durable on this replica as the topic requires.
    pub fn replicated_end_offset(&self) -> Offset {
        self.lock().replicated_end_offset()
    }

    /// Returns whether the topic is tiered.
    pub fn is_tiered(&self) -> bool {
        self.config.load().remote_log.is_some()
    }

    /// If this topic was created to restore a deleted topic, returns the deleted topic. The value is read from the
    /// partition's own config, because the partition can be online before its topic appears in the published metadata.
    pub fn restore_source(&self) -> Option<Uuid> {
        self.config.load().remote_log?.restore_source
    }

    /// Returns whether the topic's remote segments should be deleted. This is the case if the user disabled tiered
    /// storage for the topic and requested their deletion.
    pub fn should_delete_remote(&self) -> bool {
        self.config.load().remote_delete_on_disable
    }

    /// Returns the local log and the topic's tiering policy, if this node leads the partition.
    ///
    /// # Errors
    /// Fails on disk errors or corruption.
    pub fn tiering_snapshot(&self) -> Result<Option<(LocalLog, TieringPolicy)>, ReadError> {
        let config = self.config.load();
        let Some(remote_log_config) = config.remote_log else {
            return Ok(None);
        };

        let mut state = self.lock();
        if !state.replica.is_leader() || !state.is_online() {
            return Ok(None);
        }

        // An upload cannot be undone, so upload only records that can no longer change: they must not be part of an
        // open transaction, and they must be on disk.
        let bound = self.cleanable_end_offset(&state);
        let closed_segments = state.log.closed_segments(bound)?;
        let segments = closed_segments.into_iter().map(|segment| LocalSegment {
            first_offset: segment.base_offset,
            last_offset: segment.last_offset,
            bytes: segment.bytes,
            max_timestamp: segment.max_timestamp,
        });

        let local = LocalLog {
            segments: segments.collect(),
            log_start: state.log.log_start(),
            local_start: state.log.local_start(),
            bytes: state.log.size_bytes(),
            epoch_history: state.upload_epoch_history(),
        };

        let policy = TieringPolicy {
            delete_enabled: config.delete,
            retention_ms: config.retention_ms,
            retention_bytes: config.retention_bytes,
            copy_enabled: remote_log_config.copy_enabled,
            copy_lag_ms: remote_log_config.copy_lag_ms,
            copy_lag_bytes: remote_log_config.copy_lag_bytes,
        };

        Ok(Some((local, policy)))
    }

    /// Returns the files of a closed segment, or `None` if it no longer exists.
    pub fn segment_files(&self, first: Offset) -> Result<Option<SegmentFiles>, DiskError> {
        let mut state = self.lock();
        if !state.is_open() {
            Ok(None)
        } else {
            state.log.segment_files(first)
        }
    }

    /// Tells the log which offsets are stored in remote segments. Local retention may delete only records that are
    /// stored there, and only if `may_delete_local`.
    ///
    /// The log start offset advances past every remote segment that the metadata records as deleted, even if a former
    /// leader deleted it. It does not advance past records whose remote metadata is merely missing. Reading such
    /// records fails until the metadata is restored or the records are deleted.
    ///
    /// A follower or mirror ignores the remote segments that it has not replicated in full. If there are any, returns
    /// the offset that [`Partition::replicated_end_offset`] must reach before another call is useful.
    #[must_use]
    pub fn on_remote_log_update(
        &self,
        remote: &RemoteLog,
        deleted_end: Offset,
        may_delete_local: bool,
    ) -> Option<Offset> {
        let mut state = self.lock();
        let old_start = state.log.log_start();
        let local_start = state.log.local_start();
        let epochs = state.epoch_history();

        let readable_start = remote.readable_start_offset(old_start, local_start, &epochs);
        let remote_start = readable_start.min(deleted_end).max(old_start);
        self.report_remote_gap(&mut state, remote_start, readable_start);

        let coverage = remote.coverage_below(local_start, state.remote_coverage_limit(), &epochs);
        state.log.set_tiered(remote_start, coverage.end);
        state.log.keep_uploaded_segments(!may_delete_local);
        state.are_remote_segments_known = true;

        // Start one offset early: `truncation_limit` also needs a segment that ends where the local log starts.
        let overlapping = remote.covering_segments(local_start.plus(-1).max(old_start), &epochs);
        state.rare_mut().remote_segment_ends = overlapping
            .iter()
            .map(|segment| segment.end_offset())
            .collect();

        let new_start = state.log.log_start();
        let woken = if new_start > old_start {
            state.replica.on_log_start_advanced(new_start);
            state.take_fetch_waiters()
        } else {
            super::Wakeups::new()
        };
        drop(state);
        wake_all(woken);

        coverage.next_end
    }

    /// Records whether the offsets from `from` to `to` lack remote log metadata, and logs an error when that starts.
    fn report_remote_gap(&self, state: &mut LockedPartitionState, from: Offset, to: Offset) {
        // Report missing remote metadata only on the leader. On a follower, the apparent gap may just mean that it has
        // not learned the leader's log start offset yet.
        let has_gap = from < to && state.replica.is_leader();

        if has_gap && !state.has_remote_gap {
            tracing::error!(
                partition = %self.tp, %from, %to,
                "remote log metadata is missing for this offset range, so it cannot be read. Restore {}. Deleting \
                 the range with DeleteRecords instead destroys its records and all earlier ones",
                remote_log::METADATA_TOPIC
            );
        }
        state.has_remote_gap = has_gap;
    }

    /// Requests that the log start offset advance to `start`, because retention of the combined local and remote log
    /// requires it. The new offset takes effect once its checkpoint is written.
    pub fn request_log_start(&self, start: Offset) {
        let mut state = self.lock();
        let high_watermark = state.replica.high_watermark();
        state.requested_log_start = state.requested_log_start.max(start.min(high_watermark));
    }

    /// Returns the leader epoch history and the local log start offset.
    pub fn epoch_history(&self) -> (LeaderEpochHistory, Offset) {
        let state = self.lock();
        (state.epoch_history(), state.log.local_start())
    }

    /// Returns the first offset on the leader's disk (KIP-405).
    pub fn earliest_local_offset(&self, epoch: LeaderEpoch) -> Result<FoundOffset, ApiError> {
        let state = self.lock();
        state.check_can_serve(epoch)?;
        Ok(found_offset_at(&state, state.log.local_start()))
    }

    /// Returns the last offset in tiered storage (KIP-1005), or -1 if there is none.
    pub fn latest_tiered_offset(&self, epoch: LeaderEpoch) -> Result<FoundOffset, ApiError> {
        let state = self.lock();
        state.check_can_serve(epoch)?;

        let remote_end = state.log.remote_end_offset();
        if remote_end <= state.log.log_start() {
            return Ok(OFFSET_NOT_FOUND);
        }
        Ok(found_offset_at(&state, Offset(remote_end.0 - 1)))
    }

    /// Returns the first offset not yet in tiered storage (KIP-1023), or -1 if the topic is not tiered or the remote
    /// state is not known yet.
    pub fn earliest_pending_upload(&self, epoch: LeaderEpoch) -> Result<FoundOffset, ApiError> {
        let state = self.lock();
        state.check_can_serve(epoch)?;
        if !state.are_remote_segments_known || !self.is_tiered() {
            return Ok(OFFSET_NOT_FOUND);
        }
        Ok(found_offset_at(
            &state,
            state.log.remote_end_offset().max(state.log.log_start()),
        ))
    }

    /// Returns whether the leader lacks the remote log metadata of some offsets that are not in its local log.
    pub fn has_remote_gap(&self) -> bool {
        self.lock().has_remote_gap
    }

    /// Returns whether some records exist only in tiered storage. If so, a lookup by timestamp must search there first.
    pub fn has_remote_only_records(&self) -> bool {
        let state = self.lock();
        state.log.log_start() < state.log.local_start()
    }

    /// Deletes all local records and restarts the log at `offset`, which follows the records that are in tiered
    /// storage.
    pub fn truncate_to_remote_log_end(
        &self,
        epoch: LeaderEpoch,
        (offset, log_start): (Offset, Offset),
        epochs: &[u8],
        producers: &[u8],
    ) -> Result<(), ApiError> {
        let mut state = self.lock();
        state.check_is_follower(epoch)?;
        state.check_prepared_for_truncation(Offset::ZERO)?;

        // State that is smaller than the deleted records needs no additional space.
        let state_bytes = epochs.len() + producers.len();
        if state_bytes as u64 > state.log.size_bytes() {
            self.claim_space(DiskWriter::TieredState, state_bytes)?;
        }

        let done = state
            .log
            .reset_from_remote(offset, log_start, epochs, producers);
        self.finish_truncation(state, done, replication::Replica::on_truncated_fully)
    }
}

impl Partition {
    /// Blocks writes until it is known whether tiered storage has records for this partition. Otherwise new records
    /// could reuse the offsets of remote records.
    /// This is needed when the log is empty although the partition has had a leader before. Either the disk was
    /// replaced or nothing was ever written, and only the remote metadata can tell which.
    pub(crate) fn block_until_remote_known(&self) {
        self.lock().awaits_remote_state = true;
    }

    /// Returns whether the leader is waiting to learn the contents of tiered storage.
    pub fn is_awaiting_remote_state(&self) -> bool {
        self.lock().is_awaiting_remote_state()
    }

    /// Unblocks writes because tiered storage has no records for this partition.
    pub fn on_remote_log_empty(&self) {
        self.lock().awaits_remote_state = false;
    }

    /// On a leader whose disk was replaced, restarts the empty log at the offset that follows the records in tiered
    /// storage. Works like [`Partition::truncate_to_remote_log_end`].
    ///
    /// Aborts the transactions that are open at `offset`. Their markers are lost, so they would otherwise stay open, or
    /// end with their producers' next transactions. A mirrored partition fetches the markers again instead.
    pub fn restore_from_remote(
        self: &Arc<Self>,
        offset: Offset,
        log_start: Offset,
        epochs: &[u8],
        producers: &[u8],
        now: Timestamp,
    ) -> Result<(), ApiError> {
        let mut state = self.lock();
        state.check_exists()?;
        if !state.replica.is_leader() || !state.is_awaiting_remote_state() {
            return Ok(());
        }

        // An abort marker is less than twice the size of its producer's entry in the snapshot.
        self.claim_space(DiskWriter::TieredState, epochs.len() + 3 * producers.len())?;

        state.awaits_remote_state = false;
        let done = state
            .log
            .reset_from_remote(offset, log_start, epochs, producers);

        state.update_log_epoch();

        let markers = state.abort_markers(state.replica.leader_epoch(), now);
        if done.is_err() || markers.is_empty() || state.is_mirrored {
            return self.finish_truncation(state, done, replication::Replica::on_truncated_fully);
        }

        state.replica.on_truncated_fully(offset);
        self.append_with_offsets(state, &markers, now)
    }
}

/// The result for "no such offset".
const OFFSET_NOT_FOUND: FoundOffset = FoundOffset {
    timestamp: Timestamp::NONE,
    offset: -1,
    epoch: Some(LeaderEpoch::NONE),
};

fn found_offset_at(state: &LockedPartitionState, offset: Offset) -> FoundOffset {
    FoundOffset {
        timestamp: Timestamp::NONE,
        offset: offset.0,
        epoch: state.log.epochs().epoch_for_offset(offset),
    }
}
