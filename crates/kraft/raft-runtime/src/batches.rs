//! Appends the controller's records in batches that every node can fetch.

use crate::activity::QuorumActivity;
use crate::batch_encoding::{BATCH_RECORDS_MAX, batch_lengths, encode_records};
use crate::publisher::MetadataLogEntry;
use crate::{LockedQuorumState, MetadataQuorum};
use controller::VersionedRecord;
use metadata::MetadataProvenance;
use types::Offset;

impl LockedQuorumState {
    /// Returns whether this node is the active controller and should write the next batch of a partition sweep.
    pub(crate) fn is_sweep_due(&self) -> bool {
        let uncommitted =
            usize::try_from(self.quorum.log_end().0 - self.quorum.high_watermark().0).unwrap_or(0);
        self.quorum.is_leader() && self.controller.is_sweep_due(uncommitted)
    }

    /// Applies the next batch of the partition sweep, and adds it to the records that are about to be appended.
    fn add_sweep_batch(
        &mut self,
        records: &mut Vec<VersionedRecord>,
        frames: &mut Vec<Vec<u8>>,
        activity: &QuorumActivity,
    ) {
        let first_offset = self.quorum.log_end().plus(records.len() as i64);
        let changes = self.controller.continue_sweep(first_offset);
        let change_frames = encode_records(&changes)
            .expect("a change of a leader or an ISR should encode in its version");

        self.apply_new_records(&changes, activity);

        records.extend(changes);
        frames.extend(change_frames);
    }

    /// Applies records that the controller has just generated, and counts the unclean elections among them.
    fn apply_new_records(&mut self, records: &[VersionedRecord], activity: &QuorumActivity) {
        for (record, _) in records {
            if self.controller.is_unclean_election(record) {
                activity.unclean_elections.add(1);
            }
            self.controller.apply(record);
        }
    }
}

impl MetadataQuorum {
    /// Applies `records` to the controller and passes their encoded form, `frames`, to the Raft state machine. They are
    /// written to the log file later.
    ///
    /// If a partition sweep is due, its next batch follows. In a small cluster, the record that fences a broker and the
    /// resulting partition changes are therefore committed together.
    pub(crate) fn append(
        &self,
        inner: &mut LockedQuorumState,
        mut records: Vec<VersionedRecord>,
        mut frames: Vec<Vec<u8>>,
    ) {
        inner.apply_new_records(&records, &self.activity);

        if inner.is_sweep_due() {
            inner.add_sweep_batch(&mut records, &mut frames, &self.activity);
        }
        self.append_applied(inner, records, &frames);
    }

    /// Appends all that remains of the partition sweep, without waiting for commits in between.
    pub(crate) fn finish_sweep(&self, inner: &mut LockedQuorumState) {
        while inner.quorum.is_leader() && inner.controller.is_sweep_due(0) {
            let mut records = Vec::new();
            let mut frames = Vec::new();
            inner.add_sweep_batch(&mut records, &mut frames, &self.activity);
            self.append_applied(inner, records, &frames);
        }
    }

    /// Passes records that the controller has already applied to the Raft state machine, and queues them until they are
    /// committed. `frames` holds their encoded form.
    fn append_applied(
        &self,
        inner: &mut LockedQuorumState,
        records: Vec<VersionedRecord>,
        mut frames: &[Vec<u8>],
    ) {
        if records.is_empty() {
            return;
        }

        let now = self.deps.clock.wall_time();
        let epoch = inner.quorum.epoch();
        let first_offset = inner.quorum.log_end();

        // Apache Kafka would not complete a failover of which only the first batch was committed.
        let records_max = if inner.controller.may_have_kafka_controller() {
            usize::MAX
        } else {
            BATCH_RECORDS_MAX
        };
        for length in batch_lengths(&records, frames, records_max) {
            let (batch, rest) = frames.split_at(length);
            inner.quorum.append(now, batch, &mut inner.deferred_outputs);
            frames = rest;
        }
        inner.has_unsynced_records = true;

        for ((record, _), offset) in records.into_iter().zip(first_offset.0..) {
            let provenance = MetadataProvenance {
                offset: Offset(offset),
                epoch,
                timestamp: now,
            };
            inner
                .pending
                .push_back(MetadataLogEntry { provenance, record });
        }
    }
}
