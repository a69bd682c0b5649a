//! Processes the acknowledgements of acquired records in a ShareAcknowledge or ShareFetch.

use super::check_partition;
use crate::request::caller::Caller;
use coordinator_runtime::Coordinators;
use coordinator_runtime::share_partitions::{HostedSharePartition, persist};
use metadata::MetadataImage;
use share_coordinator::SharePartitionKey;
use share_coordinator::partition::Acknowledgement;
use share_coordinator::sessions::TopicIdPartition;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::oneshot;
use types::{ApiError, ErrorCode};

/// The code of the Reject acknowledge type. It is the highest valid code in versions that do not support lock renewal.
const ACK_TYPE_REJECT: i8 = 3;
const ACK_TYPE_RENEW: i8 = 4;
/// The first version that supports lock renewal.
const RENEW_MIN_VERSION: i16 = 2;

/// The outcome of the acknowledgements for each partition.
pub(super) type AcknowledgeResults = BTreeMap<TopicIdPartition, Result<(), ApiError>>;

/// The results of a request's share acknowledgements, together with the writes that are still persisting some of them.
pub(super) struct PendingShareAcks {
    results: AcknowledgeResults,
    pending_writes: Vec<(TopicIdPartition, oneshot::Receiver<Result<(), ApiError>>)>,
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
        let mut settling = PendingShareAcks {
            results: AcknowledgeResults::new(),
            pending_writes: Vec::new(),
        };
        let (mut empty_partitions, mut has_no_acks) = (Vec::new(), true);
        for (tp, batches) in acks {
            match self.acknowledge_partition(tp, &batches) {
                Ok(Some(write)) => {
                    settling.pending_writes.push((tp, write));
                    has_no_acks = false;
                }
                Ok(None) if batches.is_empty() => empty_partitions.push(tp),
                Ok(None) => {
                    settling.results.insert(tp, Ok(()));
                    has_no_acks = false;
                }
                Err(error) => {
                    has_no_acks &= error.code != ErrorCode::InvalidRecordState;
                    settling.results.insert(tp, Err(error));
                }
            }
        }
        // As in Kafka, a partition without acknowledgements appears in the results only if some other partition in the
        // request has acknowledgements.
        settling.results.extend(
            empty_partitions
                .into_iter()
                .filter(|_| !has_no_acks)
                .map(|tp| (tp, Ok(()))),
        );
        settling
    }

    fn acknowledge_partition(
        &self,
        tp: TopicIdPartition,
        batches: &[Acknowledgement],
    ) -> Result<Option<oneshot::Receiver<Result<(), ApiError>>>, ApiError> {
        let coordinators = self.coordinators;
        if self.image.topics().by_id(tp.0).is_some() {
            self.validate_batches(batches)?;
        }
        check_partition(self.caller, self.image, tp)?;
        if batches.is_empty() {
            return Ok(None);
        }
        let key = SharePartitionKey {
            group: Arc::clone(self.group),
            topic: tp.0,
            partition: tp.1,
        };
        let unknown_partition = || ApiError::new(ErrorCode::UnknownTopicOrPartition, "");
        let share_partition: Arc<HostedSharePartition> = coordinators
            .share_partitions
            .get_cached(&key)
            .ok_or_else(unknown_partition)?;
        let limits = coordinators
            .share_partitions
            .settings(self.image, self.group)
            .limits;
        let now = coordinators.context.clock.monotonic();
        let outcome = share_partition.with_state(coordinators, |share| {
            (share.acknowledge(now, &limits, self.member, batches), false)
        })?;
        tracing::debug!(share = %key, member = %self.member, ?batches, ?outcome, "applied acknowledgements");
        // The share partition is still loading, so this leader cannot have delivered the records being acknowledged.
        let never_delivered = || {
            ApiError::new(
                ErrorCode::InvalidRecordState,
                "these records were never delivered",
            )
        };
        let write = outcome.ok_or_else(never_delivered)??;
        let records = batches
            .iter()
            .map(|batch| batch.last_offset.abs_diff(batch.first_offset) + 1);
        coordinators
            .context
            .metrics
            .share_groups
            .acknowledgements
            .add(records.sum());
        Ok(write.map(|write| {
            let (tx, rx) = oneshot::channel();
            let coordinators = Arc::clone(coordinators);
            tokio::task::spawn_local(async move {
                // The client may have disconnected in the meantime.
                let _ignored = tx.send(persist(&coordinators, &share_partition, write).await);
            });
            rx
        }))
    }

    fn validate_batches(&self, batches: &[Acknowledgement]) -> Result<(), ApiError> {
        let highest = if self.caller.version() >= RENEW_MIN_VERSION {
            ACK_TYPE_RENEW
        } else {
            ACK_TYPE_REJECT
        };
        share_coordinator::check_offsets(
            batches
                .iter()
                .flat_map(|batch| [batch.first_offset, batch.last_offset]),
        )?;
        let mut before = -1;
        let is_valid = batches.iter().all(|batch| {
            let count = i64::try_from(batch.ack_types.len()).unwrap_or(i64::MAX);
            let is_after = batch.first_offset >= before && batch.first_offset <= batch.last_offset;
            before = batch.last_offset;
            is_after
                && (count == 1
                    || (count > 1 && batch.last_offset - batch.first_offset == count - 1))
                && batch.ack_types.iter().all(|ack_type| {
                    (0..=highest).contains(ack_type)
                        && (*ack_type != ACK_TYPE_RENEW || self.is_renewal)
                })
        });
        if is_valid {
            Ok(())
        } else {
            Err(ApiError::new(ErrorCode::InvalidRequest, ""))
        }
    }
}

impl PendingShareAcks {
    /// Waits until all acknowledgements are persisted.
    pub(super) async fn await_persisted(self) -> AcknowledgeResults {
        let mut results = self.results;
        for (tp, write) in self.pending_writes {
            let shutting_down = || {
                Err(ApiError::new(
                    ErrorCode::UnknownServerError,
                    "the node is shutting down",
                ))
            };
            results.insert(tp, write.await.unwrap_or_else(|_| shutting_down()));
        }
        results
    }
}
