//! The damage that is known in a partition's log, and the operations that find and repair it.

use super::suspension::ReopenBackoff;
use super::{LockedPartitionState, LogStatus, Partition};
use crate::lifecycle::KnownEnd;
use controller::{LogCondition, LogReport, MAX_REPORTED_EPOCHS};
use parking_lot::Mutex;
use partition_log::{
    Corruption, DiskError, LogError, PatchOutcome, ReadError, SegmentScan, SegmentStart,
};
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use types::{ApiError, ErrorCode, LeaderEpoch, Offset, Uuid};

/// The maximum number of corrupt segments that a partition remembers. A later scrub finds the others again.
const MAX_CORRUPTIONS: usize = 64;
/// The maximum number of pending verification requests per log directory.
const MAX_VERIFICATION_REQUESTS: usize = 256;

/// The kind of damage that a replica has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaDamage {
    /// A batch is corrupt, and no other replica has provided an intact copy yet. The rest of the log is served.
    Corrupt {
        /// The first offset that may be affected.
        offset: Offset,
        /// A description of the corruption.
        reason: String,
    },
    /// The log failed to open, for the given reason. It is replaced once another replica is the leader.
    Unreadable(String),
    /// The replica lost records or was replaced, for the given reason, and has not rejoined the ISR yet.
    Rebuilding(String),
}

impl std::fmt::Display for ReplicaDamage {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Corrupt { offset, reason } => {
                write!(out, "the log is corrupt at offset {offset}: {reason}")
            }
            Self::Unreadable(reason) => write!(out, "the log failed to open: {reason}"),
            Self::Rebuilding(reason) => write!(
                out,
                "the replica is being rebuilt from the leader: {reason}"
            ),
        }
    }
}

/// The damage state of an open log.
#[derive(Default)]
pub(super) struct DamageState {
    /// The first corrupt batch of each corrupt segment, in offset order.
    corruptions: Vec<Corruption>,
    /// Whether this replica has asked the controller to remove it from the ISR, so that it can be rebuilt.
    needs_rebuild: bool,
    /// The reason why the replica is being rebuilt.
    rebuilding: Option<String>,
    pub(super) reopen_backoff: ReopenBackoff,
}

/// How much of a log to verify.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum VerificationExtent {
    /// The batches that one fetch from this offset returns.
    Near(Offset),
    /// Everything from this offset to the log end offset.
    From(Offset),
}

impl VerificationExtent {
    /// The number of bytes that [`VerificationExtent::Near`] covers. It exceeds the default size of a fetch.
    pub(crate) const NEAR_BYTES: u64 = 4 << 20;

    /// Returns the smallest extent that covers a read of `bytes` from `offset`.
    pub(super) fn covering(offset: Offset, bytes: usize) -> VerificationExtent {
        if bytes as u64 <= VerificationExtent::NEAR_BYTES {
            VerificationExtent::Near(offset)
        } else {
            VerificationExtent::From(offset)
        }
    }
}

/// The parts of a log directory's logs that are suspected of being corrupt, and that the scrubber verifies first.
#[derive(Default)]
pub struct VerificationRequests(Mutex<Vec<(Weak<Partition>, VerificationExtent)>>);

impl VerificationRequests {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// Removes and returns the oldest request for which `is_wanted` returns true.
    pub(crate) fn take(
        &self,
        is_wanted: impl Fn(VerificationExtent) -> bool,
    ) -> Option<(Weak<Partition>, VerificationExtent)> {
        let mut requests = self.0.lock();
        let position = requests.iter().position(|(_, extent)| is_wanted(*extent))?;
        Some(requests.remove(position))
    }
}

impl LockedPartitionState {
    fn damage(&self) -> Option<&DamageState> {
        self.rare.as_ref()?.damage.as_deref()
    }

    pub(super) fn damage_mut(&mut self) -> &mut DamageState {
        self.rare_mut().damage.get_or_insert_default()
    }

    /// Returns the corrupt batches that are still part of the log.
    fn corruptions(&mut self) -> &[Corruption] {
        let is_closed = self.status == LogStatus::Closed;
        let Some(damage) = self.rare.as_mut().and_then(|rare| rare.damage.as_mut()) else {
            return &[];
        };

        damage
            .corruptions
            .retain(|corruption| !is_closed && self.log.has_corruption(corruption));
        if damage.corruptions.is_empty() {
            damage.needs_rebuild = false;
        }
        &damage.corruptions
    }

    /// Returns whether a read from `offset`, which covers `positions` of its segment, may have a known corrupt batch.
    pub(super) fn has_corruption_within(&mut self, offset: Offset, positions: &Range<u64>) -> bool {
        self.corruptions()
            .iter()
            .any(|batch| batch.offset >= offset && positions.contains(&batch.position))
    }

    /// Fails if a transaction index is known to lack an entry that a read from `offset` may need. The transaction can
    /// have started in any earlier segment.
    pub(super) fn check_txn_indexes(&mut self, offset: Offset) -> Result<(), ReadError> {
        let mut corruptions = self.corruptions().iter();
        let Some(last) = corruptions.rfind(|corruption| corruption.is_in_txn_index()) else {
            return Ok(());
        };
        let marker = last.offset;

        // The scan stopped at the marker, so the later entries of that segment are in doubt too.
        if offset < self.log.end_of_segment_with(marker) {
            return Err(ReadError::TxnIndexMismatch(marker));
        }
        Ok(())
    }
}

impl Partition {
    /// Returns what is wrong with this replica, if anything is known to be.
    pub fn damage(&self) -> Option<ReplicaDamage> {
        let mut state = self.lock();
        if state.status == LogStatus::Suspended {
            let reason = "it is being reopened after a panic or the loss of a file";
            return Some(ReplicaDamage::Unreadable(reason.to_owned()));
        }

        if let Some(Corruption { offset, reason, .. }) = state.corruptions().first() {
            return Some(ReplicaDamage::Corrupt {
                offset: *offset,
                reason: reason.clone(),
            });
        }
        state
            .damage()?
            .rebuilding
            .clone()
            .map(ReplicaDamage::Rebuilding)
    }

    /// Returns the first corrupt batch of each corrupt segment.
    pub fn corruptions(&self) -> Vec<Corruption> {
        self.lock().corruptions().to_vec()
    }

    /// Asks the scrubber to verify a part of the log. The request is dropped if too many are pending, because whatever
    /// caused it will cause it again.
    pub(crate) fn request_verification(self: &Arc<Self>, extent: VerificationExtent) {
        let dir_context = self.dir_context.load();
        let partition = Arc::downgrade(self);

        let mut requests = dir_context.verification_requests.0.lock();
        let is_pending = requests
            .iter()
            .any(|(other, pending)| other.ptr_eq(&partition) && *pending == extent);
        if !is_pending && requests.len() < MAX_VERIFICATION_REQUESTS {
            requests.push((partition, extent));
        }
    }

    /// Asks the scrubber to verify the batches at `offset`, which a reader has found to be invalid.
    pub fn report_invalid_batch(self: &Arc<Self>, offset: Offset) {
        self.request_verification(VerificationExtent::Near(offset));
    }

    /// Starts verifying the segment that contains `from`. Returns `None` at the end of the log.
    pub(crate) fn start_verification(
        &self,
        from: Offset,
    ) -> Result<Option<SegmentScan>, DiskError> {
        let mut state = self.lock();
        if !state.is_open() {
            Ok(None)
        } else {
            state.log.start_verification(from)
        }
    }

    /// Reads and verifies the whole segment with base offset `base`. Holds no lock meanwhile.
    ///
    /// Returns the CRC-32C of the verified bytes, or `None` if the log is closed or has no segment from `base` on.
    ///
    /// # Errors
    /// Fails on a disk error or a corrupt batch. The scrubber then starts the repair.
    pub fn verify_segment(self: &Arc<Self>, base: Offset) -> Result<Option<u32>, ApiError> {
        let started = self.start_verification(base);
        if let Err(error) = &started
            && error.is_not_found()
        {
            self.on_file_missing(error);
        }
        let Some(mut scan) = started.map_err(|error| super::offline_error(&error))? else {
            return Ok(None);
        };

        loop {
            match scan.verify_next(VerificationExtent::NEAR_BYTES) {
                Ok(0) => return Ok(Some(scan.verified_crc())),
                Ok(_) => {}
                Err(Corruption { offset, reason, .. }) => {
                    self.request_verification(VerificationExtent::From(base));

                    let damage = ReplicaDamage::Corrupt { offset, reason };
                    return Err(ApiError::new(ErrorCode::CorruptMessage, damage.to_string()));
                }
            }
        }
    }

    /// Records a corrupt batch. Returns false if it was already known or is no longer part of the log.
    pub(crate) fn record_corruption(&self, corruption: &Corruption) -> bool {
        let mut state = self.lock();
        let recorded = state.corruptions();
        let Err(position) =
            recorded.binary_search_by_key(&corruption.segment, |other| other.segment)
        else {
            return false;
        };
        if recorded.len() >= MAX_CORRUPTIONS {
            return false;
        }
        if !state.is_open() || !state.log.has_corruption(corruption) {
            return false;
        }

        state
            .damage_mut()
            .corruptions
            .insert(position, corruption.clone());
        true
    }

    /// Overwrites corrupt batches with the copies in `fetched`. See [`partition_log::Log::patch`].
    ///
    /// # Errors
    /// Fails on a disk error, which takes the log directory offline.
    pub fn patch(
        self: &Arc<Self>,
        corruption: &Corruption,
        fetched: &[u8],
    ) -> Result<PatchOutcome, DiskError> {
        let mut state = self.lock();
        if !state.is_open() {
            return Ok(PatchOutcome::Mismatch);
        }

        let outcome = state.log.patch(corruption, fetched);
        if let Ok(PatchOutcome::Patched(_)) = &outcome {
            state
                .damage_mut()
                .corruptions
                .retain(|recorded| recorded != corruption);
        }
        drop(state);

        match &outcome {
            // The scan stopped at this batch, so the rest of the segment has not been verified.
            Ok(PatchOutcome::Patched(1..)) => {
                self.request_verification(VerificationExtent::From(corruption.offset))
            }
            Ok(PatchOutcome::Patched(0) | PatchOutcome::Mismatch | PatchOutcome::SourceCorrupt) => {
            }
            Err(error) => self.report_disk_failure(error),
        }

        outcome
    }

    /// Lets the cleaner try this log again. Returns whether the log was marked as uncleanable.
    pub(crate) fn clear_uncleanable(&self) -> bool {
        self.is_uncleanable.swap(false, Ordering::Relaxed)
    }

    /// Marks the replica to be rebuilt once the controller has removed it from the ISR. Returns false if it was already
    /// marked.
    pub(crate) fn set_needs_rebuild(&self) -> bool {
        !std::mem::replace(&mut self.lock().damage_mut().needs_rebuild, true)
    }

    /// Returns the first damage of a replica that is waiting to be rebuilt and has not yet fetched in leader epoch
    /// `epoch`. Returns `None` for any other replica.
    pub(crate) fn damage_to_rebuild_before(&self, epoch: LeaderEpoch) -> Option<LogError> {
        let mut state = self.lock();
        let first = state.corruptions().first()?.clone();

        let is_requested = state.damage().is_some_and(|damage| damage.needs_rebuild);
        let is_new_epoch = state.replica.leader_epoch() < epoch;
        (is_requested && is_new_epoch).then(|| state.log.corruption_to_error(&first))
    }

    /// Describes the segments whose files were missing when the log was opened.
    pub(crate) fn missing_segment_damage(&self) -> Vec<Corruption> {
        self.lock().log.missing_segment_damage()
    }

    /// Returns the total size in bytes of the segments whose base offset is at least `base`.
    pub(crate) fn size_bytes_from(&self, base: Offset) -> u64 {
        self.lock().log.size_bytes_from(base)
    }

    /// Returns the start of each segment that a rebuild would discard.
    pub fn segments_to_rebuild(&self) -> Vec<SegmentStart> {
        let mut state = self.lock();
        let Some(first) = state.corruptions().first().map(|first| first.segment) else {
            return Vec::new();
        };

        state.log.segment_starts_from(first)
    }

    /// Returns where the committed records of this log end.
    pub(crate) fn known_end(&self) -> KnownEnd {
        let state = self.lock();
        let offset = state.replica.high_watermark();
        let epoch = state.log.epochs().epoch_for_offset(offset.plus(-1));

        KnownEnd::Committed {
            epoch: epoch.unwrap_or(LeaderEpoch::NONE),
            offset,
        }
    }

    /// Returns whether a disk error has taken the log offline.
    pub(crate) fn is_log_offline(&self) -> bool {
        self.lock().log.offline_error().is_some()
    }

    /// Records that the log was recovered after a crash. It may have lost records without any sign of it.
    pub(crate) fn mark_unconfirmed(&self) {
        self.lock().is_unconfirmed = true;
    }

    /// Returns whether the next startup must treat this log as crashed: it is suspended, or the controller may have to
    /// compare it with other logs because of a crash.
    pub(crate) fn prevents_clean_shutdown(&self) -> bool {
        let state = self.lock();
        let awaits_comparison = state.is_unconfirmed && !state.replica.is_only_replica();

        state.status == LogStatus::Suspended || awaits_comparison
    }

    /// Records that a leader has compared the log with its own, or will before this replica can be elected.
    pub(crate) fn mark_confirmed(&self) {
        self.lock().is_unconfirmed = false;
    }

    /// Returns whether records are committed only once they are on disk.
    pub(crate) fn requires_fsync(&self) -> bool {
        self.lock().replica.requires_fsync()
    }

    /// Sets the reason why the replica is being rebuilt, or clears it.
    pub(crate) fn set_rebuilding(&self, reason: Option<String>) {
        self.lock().damage_mut().rebuilding = reason;
    }

    /// Returns whether the log has, or had before retention deleted it, the record of `epoch` just below offset `end`.
    pub(crate) fn has_records_up_to(&self, (epoch, end): (LeaderEpoch, Offset)) -> bool {
        let log = &self.lock().log;
        if log.log_start() >= end {
            return true;
        }

        log.log_end() >= end && log.epochs().epoch_for_offset(end.plus(-1)) == Some(epoch)
    }

    /// Describes the log for the controller.
    pub(crate) fn log_report(&self, topic_id: Uuid) -> LogReport {
        let mut state = self.lock();
        let condition = if !state.corruptions().is_empty() {
            LogCondition::Corrupt
        } else if state.is_unconfirmed {
            LogCondition::Recovered
        } else {
            LogCondition::Intact
        };

        // Only the latest epochs that have records are reported.
        let log_end = state.log.log_end();
        let entries = state.log.epochs().entries();
        let end = entries.partition_point(|entry| entry.start < log_end);
        let start = end.saturating_sub(MAX_REPORTED_EPOCHS.into());
        let latest = &entries[start..end];

        LogReport {
            partition: (topic_id, self.tp.partition.0),
            leader_epoch: state.replica.leader_epoch(),
            condition,
            log_start: state.log.log_start(),
            log_end,
            high_watermark: state.replica.high_watermark(),
            epochs: latest
                .iter()
                .map(|entry| (entry.epoch, entry.start))
                .collect(),
        }
    }
}
