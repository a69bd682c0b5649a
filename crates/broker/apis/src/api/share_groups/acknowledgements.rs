//! Processes the acknowledgements of acquired records in a ShareAcknowledge or ShareFetch.

use super::{NO_WAKEUP, check_partition, share_partition_key};
use crate::request::caller::Caller;
use coordinator_runtime::Coordinators;
use coordinator_runtime::share_partitions::{HostedSharePartition, persist};
use metadata::MetadataImage;
use share_coordinator::partition::{Acknowledgement, StateWrite};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::oneshot;
use types::{ApiError, ErrorCode, TopicIdPartition};

/// The code of the Reject acknowledge type. It is the highest valid code in versions that do not support lock renewal.
const ACK_TYPE_REJECT: i8 = 3;
const ACK_TYPE_RENEW: i8 = 4;
/// The first version that supports lock renewal.
const RENEW_MIN_VERSION: i16 = 2;

/// The outcome of the acknowledgements for each partition.
pub(super) type AcknowledgeResults = BTreeMap<TopicIdPartition, Result<(), ApiError>>;

/// Receives the result of the write that persists a partition's acknowledgements.
type PendingWrite = oneshot::Receiver<Result<(), ApiError>>;

/// The results of a request's share acknowledgements, together with the writes that are still persisting some of them.
pub(super) struct PendingShareAcks {
    results: AcknowledgeResults,
    pending_writes: Vec<(TopicIdPartition, PendingWrite)>,
}

/// The acknowledging member and its request context.
pub(super) struct AcknowledgingMember<'a> {
    pub(super) coordinators: &'a Arc<Coordinators>,
    pub(super) caller: &'a Caller,
    pub(super) image: &'a MetadataImage,
    pub(super) group: &'a Arc<str>,
    pub(super) member: &'a Arc<str>,
    /// Whether the request is flagged as a lock renewal.
    pub(super) is_renewal: bool,
}

impl AcknowledgingMember<'_> {
    /// Applies the acknowledgements. They are persisted whether or not the client waits for the response.
    pub(super) fn acknowledge(
        &self,
        acks: impl Iterator<Item = (TopicIdPartition, Vec<Acknowledgement>)>,
    ) -> PendingShareAcks {
        let mut results = AcknowledgeResults::new();
        let mut pending_writes = Vec::new();
        let mut empty_partitions = Vec::new();
        let mut has_acks = false;

        for (tp, batches) in acks {
            let outcome = self.acknowledge_partition(tp, &batches);
            has_acks |= match &outcome {
                Ok(_) => !batches.is_empty(),
                // Only a partition with acknowledgements gets as far as checking the state of its records.
                Err(error) => error.code == ErrorCode::InvalidRecordState,
            };

            match outcome {
                Ok(Some(write)) => pending_writes.push((tp, write)),
                Ok(None) if batches.is_empty() => empty_partitions.push(tp),
                Ok(None) => {
                    results.insert(tp, Ok(()));
                }
                Err(error) => {
                    results.insert(tp, Err(error));
                }
            }
        }

        // As in Kafka, a partition without acknowledgements appears in the results only if some other partition in the
        // request has acknowledgements.
        if has_acks {
            results.extend(empty_partitions.into_iter().map(|tp| (tp, Ok(()))));
        }

        PendingShareAcks {
            results,
            pending_writes,
        }
    }

    /// Validates and applies one partition's acknowledgements. Starts to persist them, if they have changed the state.
    fn acknowledge_partition(
        &self,
        tp: TopicIdPartition,
        batches: &[Acknowledgement],
    ) -> Result<Option<PendingWrite>, ApiError> {
        // An unknown topic is reported as such, even if its batches are invalid.
        if self.image.topics().by_id(tp.topic_id).is_some() {
            self.validate_batches(batches)?;
        }
        check_partition(self.caller, self.image, tp)?;
        if batches.is_empty() {
            return Ok(None);
        }

        let key = share_partition_key(self.group, tp);
        let Some(share_partition) = self.coordinators.share_partitions.get_cached(&key) else {
            return Err(ApiError::new(ErrorCode::UnknownTopicOrPartition, ""));
        };

        let update = self.apply_batches(&share_partition, batches)?;
        self.count_acknowledged(batches);

        Ok(update.map(|update| self.start_write(share_partition, update)))
    }

    /// Applies acknowledgements to a share partition. Returns the write that persists them, if they change its state.
    fn apply_batches(
        &self,
        share_partition: &HostedSharePartition,
        batches: &[Acknowledgement],
    ) -> Result<Option<StateWrite>, ApiError> {
        let coordinators = self.coordinators;
        let limits = coordinators
            .share_partitions
            .settings(self.image, self.group)
            .limits;
        let now = coordinators.context.clock.monotonic();

        let outcome = share_partition.with_state(coordinators, |share| {
            let outcome = share.acknowledge(now, &limits, self.member, batches);
            (outcome, NO_WAKEUP)
        })?;
        tracing::debug!(
            share = %share_partition.key, member = %self.member, ?batches, ?outcome,
            "applied acknowledgements"
        );

        let Some(outcome) = outcome else {
            // The share partition is still loading, so this leader cannot have delivered the acknowledged records.
            let reason = "these records were never delivered";
            return Err(ApiError::new(ErrorCode::InvalidRecordState, reason));
        };
        outcome
    }

    fn count_acknowledged(&self, batches: &[Acknowledgement]) {
        let record_counts = batches
            .iter()
            .map(|batch| batch.last_offset.abs_diff(batch.first_offset) + 1);

        let metrics = &self.coordinators.context.metrics.share_groups;
        metrics.acknowledgements.add(record_counts.sum());
    }

    /// Persists the update in a separate task, so that the write outlives the client's connection.
    fn start_write(
        &self,
        share_partition: Arc<HostedSharePartition>,
        update: StateWrite,
    ) -> PendingWrite {
        let (sender, receiver) = oneshot::channel();
        let coordinators = Arc::clone(self.coordinators);

        tokio::task::spawn_local(async move {
            let result = persist(&coordinators, &share_partition, update).await;
            // The client may have disconnected in the meantime.
            let _ignored = sender.send(result);
        });

        receiver
    }

    /// Checks that the batches are in offset order, and that each has valid acknowledge types.
    fn validate_batches(&self, batches: &[Acknowledgement]) -> Result<(), ApiError> {
        // This bounds the offsets, so that their differences cannot overflow.
        let offsets = batches
            .iter()
            .flat_map(|batch| [batch.first_offset, batch.last_offset]);
        share_coordinator::check_offsets(offsets)?;

        let mut previous_last_offset = -1;
        for batch in batches {
            let is_in_order = previous_last_offset <= batch.first_offset
                && batch.first_offset <= batch.last_offset;
            if !is_in_order || !self.has_valid_ack_types(batch) {
                return Err(ApiError::new(ErrorCode::InvalidRequest, ""));
            }

            previous_last_offset = batch.last_offset;
        }

        Ok(())
    }

    /// Returns whether the batch has one acknowledge type for all of its records or one for each, and whether this
    /// request may use those types.
    fn has_valid_ack_types(&self, batch: &Acknowledgement) -> bool {
        let record_count = batch.last_offset - batch.first_offset + 1;
        let type_count = i64::try_from(batch.ack_types.len()).unwrap_or(i64::MAX);
        if type_count != 1 && type_count != record_count {
            return false;
        }

        let may_renew = self.is_renewal && self.caller.version() >= RENEW_MIN_VERSION;
        let highest_type = if may_renew {
            ACK_TYPE_RENEW
        } else {
            ACK_TYPE_REJECT
        };

        batch
            .ack_types
            .iter()
            .all(|ack_type| (0..=highest_type).contains(ack_type))
    }
}

impl PendingShareAcks {
    /// Waits until all acknowledgements are persisted.
    pub(super) async fn await_persisted(self) -> AcknowledgeResults {
        let mut results = self.results;

        for (tp, write) in self.pending_writes {
            let result = match write.await {
                Ok(result) => result,
                Err(_) => Err(ApiError::new(
                    ErrorCode::UnknownServerError,
                    "the node is shutting down",
                )),
            };
            results.insert(tp, result);
        }

        results
    }
}
