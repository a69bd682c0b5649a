//! A partition whose older records are in tiered storage: what its leader may upload and delete, and which part of the
//! log is remote.

use super::{FoundOffset, Partition, State};
use config::Origin;
use partition_log::{DiskError, LogError, ReadError, SegmentFiles, TxnEntry};
use remote_log::{LeaderEpochHistory, LocalLog, LocalSegment, RemoteLog, TieringPolicy};
use types::{LeaderEpoch, Offset, Refusal, Timestamp};

impl State {
    /// Returns whether writes are blocked until the contents of tiered storage are known. The first record from another
    /// leader ends the wait.
    pub(super) fn awaits_tiers(&self) -> bool {
        self.awaits_tiers && self.log.log_end() == Offset::ZERO
    }

    fn lineage(&self) -> LeaderEpochHistory {
        LeaderEpochHistory::new(self.log.epochs().entries().iter().map(|entry| (entry.epoch, entry.start)).collect())
    }
}

impl Partition {
    /// Returns the offset after the last record in remote storage.
    pub fn tiered_to(&self) -> Offset {
        self.latest_tiered(types::LeaderEpoch::NONE).map_or(Offset::ZERO, |found| Offset(found.offset + 1))
    }

    /// Returns whether the topic is tiered.
    pub fn is_tiered(&self) -> bool {
        self.config.load().tiers.is_some()
    }

    /// Returns the deleted topic that this one restores. The published metadata cannot be used for this, because a
    /// partition is served before the metadata lists its topic.
    pub fn origin(&self) -> Option<Origin> {
        self.config.load().tiers?.origin
    }

    /// Returns whether tiering was disabled for the topic with deletion of its remote segments requested.
    pub fn gives_tiers_up(&self) -> bool {
        self.config.load().deletes_tiers
    }

    /// Returns the local log and the topic's tiering policy, if this node leads the partition.
    ///
    /// # Errors
    /// Fails on disk errors or corruption.
    pub fn for_tiers(&self) -> Result<Option<(LocalLog, TieringPolicy)>, ReadError> {
        let config = self.config.load();
        let Some(tiers) = config.tiers else { return Ok(None) };
        let mut state = self.lock();
        if !state.replica.leads() || state.deleted || state.log.offline().is_some() {
            return Ok(None);
        }
        // An uploaded segment is permanent, so its contents must be too: no open transaction, and nothing that a crash
        // could lose.
        let bound = self.cleaning_bound(&state);
        let segments = state.log.closed_segments(bound)?.into_iter().map(|one| LocalSegment {
            first: one.first,
            last: one.last,
            bytes: one.bytes,
            max_timestamp: one.newest,
        });
        let local = LocalLog {
            segments: segments.collect(),
            log_start: state.log.log_start(),
            local_start: state.log.local_start(),
            bytes: state.log.size_bytes(),
            lineage: state.lineage(),
        };
        let policy = TieringPolicy {
            deletes: config.delete,
            retention_ms: config.retention_ms,
            retention_bytes: config.retention_bytes,
            copies: tiers.copies,
            copy_lag_ms: tiers.copy_lag_ms,
            copy_lag_bytes: tiers.copy_lag_bytes,
        };
        Ok(Some((local, policy)))
    }

    /// Returns the files of a closed segment, or `None` if it no longer exists.
    pub fn segment_files(&self, first: Offset) -> Result<Option<SegmentFiles>, DiskError> {
        let mut state = self.lock();
        if state.deleted { Ok(None) } else { state.log.segment_files(first) }
    }

    /// Updates the log with the remote segments that exist. Local retention deletes only what they cover.
    ///
    /// The log start offset follows recorded deletions, which a former leader may have made. It never skips records
    /// whose metadata is only missing: reads of those fail until the metadata is restored or the records are deleted.
    pub fn on_tiers(&self, remote: &RemoteLog, deleted_end: Offset) {
        let mut state = self.lock();
        let (start, local, lineage) = (state.log.log_start(), state.log.local_start(), state.lineage());
        let readable = remote.covered_from(start, local, &lineage);
        let from = readable.min(deleted_end).max(start);
        // A follower may not have learned the leader's log start offset yet.
        let has_gap = from < readable && state.replica.leads();
        if !std::mem::replace(&mut state.has_tier_gap, has_gap) && has_gap {
            tracing::error!(
                partition = %self.tp, %from, to = %readable,
                "remote log metadata is missing for this offset range, so it cannot be read. Restore {}, or delete \
                 the range with DeleteRecords",
                remote_log::METADATA_TOPIC
            );
        }
        let to = remote.covered_to(local, &lineage);
        state.log.set_tiered(from, to);
        state.knows_tiers = true;
    }

    /// Requests that the log start offset advance as required by total (local and remote) retention. It advances once
    /// its checkpoint is written.
    pub fn want_start(&self, start: Offset) {
        let mut state = self.lock();
        let high_watermark = state.replica.high_watermark();
        state.wanted_start = state.wanted_start.max(start.min(high_watermark));
    }

    /// Returns the leader epoch history and the local log start offset.
    pub fn lineage(&self) -> (LeaderEpochHistory, Offset) {
        let state = self.lock();
        (state.lineage(), state.log.local_start())
    }

    /// Returns the aborted transactions whose markers are in the local log and that overlap the given remote offsets.
    pub fn local_aborted(&self, from: Offset, upper: Offset) -> Result<Vec<TxnEntry>, DiskError> {
        self.lock().log.aborted(from, upper)
    }

    /// Returns the first offset on the leader's disk (KIP-405).
    pub fn earliest_local(&self, epoch: LeaderEpoch) -> Result<FoundOffset, Refusal> {
        let state = self.lock();
        state.check(epoch)?;
        Ok(at(&state, state.log.local_start()))
    }

    /// Returns the last offset in tiered storage (KIP-1005), or -1 if there is none.
    pub fn latest_tiered(&self, epoch: LeaderEpoch) -> Result<FoundOffset, Refusal> {
        let state = self.lock();
        state.check(epoch)?;
        let has_some = state.log.tiered_to() > state.log.log_start();
        Ok(if has_some { at(&state, Offset(state.log.tiered_to().0 - 1)) } else { NOWHERE })
    }

    /// Returns the first offset not yet in tiered storage (KIP-1023), or -1 if the topic is not tiered or the remote
    /// state is not known yet.
    pub fn earliest_pending(&self, epoch: LeaderEpoch) -> Result<FoundOffset, Refusal> {
        let state = self.lock();
        state.check(epoch)?;
        if !state.knows_tiers || !self.is_tiered() {
            return Ok(NOWHERE);
        }
        Ok(at(&state, state.log.tiered_to().max(state.log.log_start())))
    }

    /// Returns whether there are remote records before `local_start`, which a lookup by timestamp must search first.
    pub fn begins_in_tiers(&self) -> bool {
        let state = self.lock();
        state.log.log_start() < state.log.local_start()
    }

    /// Truncates the log fully and restarts it at `offset`, after the records in tiered storage.
    pub fn begin_tiered(
        &self,
        epoch: LeaderEpoch,
        (offset, log_start): (Offset, Offset),
        epochs: &[u8],
        producers: &[u8],
    ) -> Result<(), Refusal> {
        let mut state = self.lock();
        state.check_follows(epoch)?;
        let done: Result<(), LogError> = state.log.begin_tiered(offset, log_start, epochs, producers);
        self.settle_cut(state, done, replication::Replica::begin_at)
    }
}

impl Partition {
    /// Blocks writes until it is known whether tiered storage has records; otherwise new records could reuse their
    /// offsets. This applies to an empty log of a partition that has had a leader before: either its disk was replaced
    /// or nothing was ever written.
    pub(crate) fn await_tiers(&self) {
        self.lock().awaits_tiers = true;
    }

    /// Returns whether the leader is waiting to learn the contents of tiered storage.
    pub fn awaits_tiers(&self) -> bool {
        self.lock().awaits_tiers()
    }

    /// Unblocks writes because tiered storage has no records for this partition.
    pub fn begin_without_tiers(&self) {
        self.lock().awaits_tiers = false;
    }

    /// Restarts the log like [`Partition::begin_tiered`], on a leader whose disk was replaced.
    pub fn restore(&self, offset: Offset, log_start: Offset, epochs: &[u8], producers: &[u8]) -> Result<(), Refusal> {
        let mut state = self.lock();
        if !state.replica.leads() || !state.awaits_tiers() {
            return Ok(());
        }
        state.awaits_tiers = false;
        let epoch = state.replica.leader().1;
        let done = state.log.begin_tiered(offset, log_start, epochs, producers);
        state.log.begin_epoch(epoch);
        self.settle_cut(state, done, replication::Replica::begin_at)
    }
}

/// The result for "no such offset".
const NOWHERE: FoundOffset = FoundOffset { timestamp: Timestamp::NONE, offset: -1, epoch: Some(LeaderEpoch::NONE) };

fn at(state: &State, offset: Offset) -> FoundOffset {
    FoundOffset { timestamp: Timestamp::NONE, offset: offset.0, epoch: state.log.epochs().epoch_of(offset) }
}
