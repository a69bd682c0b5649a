//! The leader of a mirrored partition, which appends another cluster's batches as a follower would.
//!
//! The batches keep the source's leader epochs, and the log has no entry for the local epoch until the cutover. An
//! epoch and an offset still identify one record, so the followers detect divergence as usual (KIP-101).

use super::append::{Acknowledgement, end_batch, validate_internal_batch};
use super::follower::append_batches;
use super::read::log_and_map_read_error;
use super::{CommitQueueStatus, LockedPartitionState, Partition, offline_error, wake_all};
use coordinator_core::{TransactionEnd, TransactionOutcome};
use log_dirs::DiskWriter;
use partition_log::{AppendError, LeaderEpochs, WriteMode};
use protocol::messages::sync_mirror_replicas_response::TransactionFragment;
use std::sync::Arc;
use types::{ApiError, ErrorCode, LeaderEpoch, Offset, Timestamp};

/// A snapshot of the log of a mirrored partition's leader.
#[derive(Clone, Debug)]
pub struct MirroredLog {
    /// The first offset that can be read.
    pub log_start: Offset,
    /// The first offset that is on local disk.
    pub local_start: Offset,
    /// The lowest offset to which the log can be truncated without making records in tiered storage unreadable. `None`
    /// while the remote segments are unknown.
    pub truncation_limit: Option<Offset>,
    /// The log end offset.
    pub log_end: Offset,
    /// The end of the committed records, not counting the markers that a cutover has appended.
    pub mirrored_end: Offset,
    /// The offset below which compaction may have removed records.
    pub cleaner_offset: Offset,
    /// The leader epochs of the batches.
    pub epochs: LeaderEpochs,
    /// Whether any producer that the log tracks has written a transaction.
    pub has_transactions: bool,
    /// Whether all records are committed, and no replica that can be elected has a different log.
    pub is_fully_replicated: bool,
}

impl LockedPartitionState {
    /// Returns the largest epoch that is at most `epoch`, and its end offset. The local epochs of a mirrored partition
    /// have no records, so they end at the log end offset.
    pub(super) fn epoch_end(&self, epoch: LeaderEpoch) -> Option<(LeaderEpoch, Offset)> {
        let epochs = self.log.epochs();
        let log_end = self.log.log_end();
        if let Some(epoch_end) = epochs.end_offset_for(epoch, log_end) {
            return Some(epoch_end);
        }

        let is_local =
            self.is_mirrored && (LeaderEpoch(0)..=self.replica.leader_epoch()).contains(&epoch);
        if !is_local {
            return None;
        }
        Some((epochs.latest().unwrap_or(epoch), log_end))
    }

    /// Works like [`Self::epoch_end`], but confirms a local epoch of a mirrored partition. A consumer learns such an
    /// epoch from the metadata, whereas a follower has it only from cutover markers that this log lacks.
    pub(super) fn epoch_end_for_consumer(
        &self,
        epoch: LeaderEpoch,
    ) -> Option<(LeaderEpoch, Offset)> {
        let (found, end) = self.epoch_end(epoch)?;

        let current = self.replica.leader_epoch();
        let is_local = self.is_mirrored && !current.is_past_cluster_gap(epoch);
        Some((if is_local { epoch } else { found }, end))
    }

    /// Returns the leader epoch that ListOffsets reports with the end offset `end`.
    ///
    /// The next batch of a mirrored partition has an epoch of the source, far below the local one. Clients order
    /// positions by epoch first, so with the local epoch, every later position would appear to be older than this one.
    pub(super) fn epoch_of_end_offset(&self, end: Offset) -> Option<LeaderEpoch> {
        if self.is_mirrored {
            return self.log.epochs().epoch_for_offset(end);
        }

        let current = self.replica.leader_epoch();
        Some(current)
    }

    /// Makes the log's epoch history match the replica's role. Only a leader that writes its own records starts an
    /// epoch; the others learn the epochs from the batches.
    pub(super) fn update_log_epoch(&mut self) {
        // Reopening the log calls this again.
        if self.status == super::LogStatus::Suspended {
            return;
        }

        if self.replica.is_leader() && !self.is_mirrored {
            self.log.start_epoch(self.replica.leader_epoch());
        } else {
            self.log.remove_empty_epoch();
            if !self.is_mirrored {
                self.log
                    .forget_producers_of_previous_cluster(self.replica.leader_epoch());
            }
        }
    }

    /// Returns the offset from which a failover may truncate the log. Later records must not replace earlier ones in
    /// compaction, or move to tiered storage.
    pub(super) fn rollback_offset(&self) -> Option<Offset> {
        if !self.is_mirrored {
            return None;
        }

        let reported = self.rare.as_ref().and_then(|rare| rare.rollback_offset);
        let (offset, had_transactions) = reported.unwrap_or((Offset::ZERO, true));
        let is_transactional = had_transactions || self.log.producers().has_transactions();
        is_transactional.then_some(offset)
    }

    pub(super) fn check_is_mirror_leader(&self, epoch: LeaderEpoch) -> Result<(), ApiError> {
        self.check_can_serve(epoch)?;
        if !self.is_mirrored {
            return Err(ApiError::new(
                ErrorCode::NotLeaderOrFollower,
                "the partition is no longer mirrored",
            ));
        }
        Ok(())
    }
}

impl Partition {
    /// Fails with POLICY_VIOLATION, which clients do not retry, if a mirror keeps the partition read-only.
    pub(super) fn check_writable(&self, state: &LockedPartitionState) -> Result<(), ApiError> {
        if !state.is_mirrored {
            return Ok(());
        }

        let topic = &self.tp.topic;
        let mirror = self.config.load().mirror.clone().unwrap_or_default();
        let reason =
            format!("topic {topic} is read-only until mirror {mirror} is promoted or fails over");
        Err(ApiError::new(ErrorCode::PolicyViolation, reason))
    }

    /// Rejects a consumer while the topic is being restored, or while its mirror cannot protect it.
    pub(super) fn check_open_to_consumers(&self) -> Result<(), ApiError> {
        let config = self.config.load();

        if config.is_closed {
            let reason = "the mirror's source enforces ACLs on this topic, but this broker has no authorizer";
            return Err(ApiError::new(ErrorCode::TopicAuthorizationFailed, reason));
        }
        if config.is_restoring {
            return self.check_not_restoring();
        }
        Ok(())
    }

    /// Returns the state of the log.
    ///
    /// # Errors
    /// Fails unless this node leads the mirrored partition in `epoch`.
    pub fn mirrored_log(&self, epoch: LeaderEpoch) -> Result<MirroredLog, ApiError> {
        let state = self.lock();
        state.check_is_mirror_leader(epoch)?;

        // The markers of a cutover are the first records with an epoch of this cluster.
        let high_watermark = state.replica.high_watermark();
        let epochs = state.log.epochs().entries();
        let first_local = epochs
            .iter()
            .find(|entry| !epoch.is_past_cluster_gap(entry.epoch));
        let mirrored_end = match first_local {
            Some(entry) => entry.start.min(high_watermark),
            None => high_watermark,
        };

        Ok(MirroredLog {
            log_start: state.log.log_start(),
            local_start: state.log.local_start(),
            truncation_limit: state.truncation_limit(),
            log_end: state.log.log_end(),
            mirrored_end,
            cleaner_offset: state.log.cleaner_offset(),
            epochs: state.log.epochs().clone(),
            has_transactions: state.log.producers().has_transactions(),
            is_fully_replicated: state.replica.is_fully_replicated(),
        })
    }

    /// Returns the size in bytes of the local batches, from the one that contains `from`.
    pub(crate) fn suffix_bytes(&self, from: Offset) -> Result<u64, ApiError> {
        let mut state = self.lock();
        state.check_online()?;

        let end = state.log.log_end();
        let first = state
            .log
            .read(from, end, usize::MAX, true)
            .map_err(|error| log_and_map_read_error(self, error))?;
        Ok(first.len as u64 + state.log.size_bytes_from(first.segment_base.plus(1)))
    }

    /// Appends batches from the source unchanged, and requests that they be synced to disk. Each batch's leader epoch
    /// must be at least [`LeaderEpoch::CLUSTER_GAP`] below `epoch`.
    ///
    /// # Errors
    /// Returns the errors of a produce with acks=all. Returns CORRUPT_MESSAGE if a batch is invalid; the batches before
    /// it are appended.
    pub fn append_mirrored(
        self: &Arc<Self>,
        epoch: LeaderEpoch,
        bytes: &[u8],
        now: Timestamp,
    ) -> Result<(), ApiError> {
        self.claim_space(DiskWriter::Producer, bytes.len())?;

        let mut state = self.lock();
        state.check_is_mirror_leader(epoch)?;
        state.replica.check_min_isr()?;
        self.request_isr_check(&mut state);

        let before = state.log.log_end();
        let appended = append_batches(&mut state.log, now, bytes, WriteMode::Immediate);
        if let Err(AppendError::Offline(error)) = &appended {
            drop(state);
            self.report_disk_failure(error);
            return Err(offline_error(error));
        }

        let end = state.log.log_end();
        self.apply_flush_policy(&mut state, end.0 - before.0);

        let mut woken = state.record_append(end);
        woken.extend(state.take_follower_waiters());
        state.report_append_to_consumers();
        let enqueue = state.raise_commit_urgency(CommitQueueStatus::Immediate);
        drop(state);

        self.enqueue_commit(enqueue);
        wake_all(woken);

        appended.map_err(|error| {
            ApiError::new(
                ErrorCode::CorruptMessage,
                format!("the source sent an invalid batch at offset {end}: {error}"),
            )
        })
    }

    /// Deletes the committed records below the source's log start offset, with the next checkpoint.
    pub fn follow_source_log_start(&self, epoch: LeaderEpoch, start: Offset) {
        let mut state = self.lock();
        let start = start.min(state.replica.high_watermark());
        if state.check_is_mirror_leader(epoch).is_ok() && start > state.log.log_start() {
            state.requested_log_start = state.requested_log_start.max(start);
            drop(state);
            self.request_log_start_checkpoint();
        }
    }

    /// Records that no failover will remove or abort a record below `offset`, and whether the partition has ever had a
    /// transaction.
    pub fn set_rollback_offset(&self, offset: Offset, had_transactions: bool) {
        self.lock().rare_mut().rollback_offset = Some((offset, had_transactions));
    }

    /// Returns the cleaner offset if the records before `end` predate a failback, and zero otherwise. A cutover and a
    /// failback each add a [`LeaderEpoch::CLUSTER_GAP`] between those records and the leader epoch `epoch`.
    pub(crate) fn cleaner_offset_before_failback(&self, epoch: LeaderEpoch, end: Offset) -> Offset {
        let state = self.lock();
        if !state.log.config().is_compacted {
            return Offset::ZERO;
        }
        let Some(last_retained_epoch) = state.log.epochs().epoch_for_offset(end.plus(-1)) else {
            return Offset::ZERO;
        };

        let before_failback = LeaderEpoch(epoch.0 - LeaderEpoch::CLUSTER_GAP);
        if before_failback.is_past_cluster_gap(last_retained_epoch) {
            state.log.cleaner_offset()
        } else {
            Offset::ZERO
        }
    }

    /// Returns the transactions that have no marker in this log.
    pub fn open_transactions(&self) -> Vec<TransactionFragment> {
        let state = self.lock();

        let mut transactions = Vec::new();
        for (id, producer) in state.log.producers().iter() {
            let Some(first_offset) = producer.txn_first_offset else {
                continue;
            };
            let last_offset = producer
                .batches
                .back()
                .map_or(first_offset, |batch| batch.last_offset);

            transactions.push(TransactionFragment {
                producer_id: id.0,
                producer_epoch: producer.epoch.0,
                first_offset: first_offset.0,
                last_offset: last_offset.0,
                ..Default::default()
            });
        }

        transactions
    }

    /// Ends all open transactions for a cutover. Those whose first offset is in `commits` commit, and the others abort.
    ///
    /// # Errors
    /// Returns the errors of a produce with acks=all.
    pub fn end_mirrored_transactions(
        self: &Arc<Self>,
        epoch: LeaderEpoch,
        commits: &[i64],
        now: Timestamp,
    ) -> Result<(), ApiError> {
        let state = self.lock();
        let mut markers = Vec::new();
        for (id, producer) in state.log.producers().iter() {
            let Some(first_offset) = producer.txn_first_offset else {
                continue;
            };

            let outcome = if commits.contains(&first_offset.0) {
                TransactionOutcome::Commit
            } else {
                TransactionOutcome::Abort
            };
            let end = TransactionEnd {
                transaction: (id, producer.epoch),
                // The coordinator epoch is -1 until the producer's first marker.
                coordinator_epoch: producer.coordinator_epoch.max(0),
                outcome,
            };
            markers.push(end_batch(end, now));
        }
        drop(state);

        for marker in &markers {
            self.append_in_cutover(epoch, marker, now)?;
        }
        Ok(())
    }

    /// Appends a small batch of this cluster to a partition that is about to become writable.
    ///
    /// # Errors
    /// Returns the errors of a produce with acks=all.
    pub fn append_in_cutover(
        self: &Arc<Self>,
        epoch: LeaderEpoch,
        batch: &[u8],
        now: Timestamp,
    ) -> Result<(), ApiError> {
        self.claim_internal_space(DiskWriter::TransactionMarker, batch.len())?;

        let batch = validate_internal_batch(batch)?;
        let check = |state: &LockedPartitionState| state.check_is_mirror_leader(epoch);
        let mut group = super::CommitGroup::default();
        self.append_if(
            &batch,
            Acknowledgement::Committed(None),
            check,
            now,
            &mut group,
        )?;
        Ok(())
    }
}
