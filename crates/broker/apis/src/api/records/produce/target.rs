//! The state of one batch of a Produce request between the steps that it goes through.

use coordinator_core::ProducerIdAndEpoch;
use partition::partition::Partition;
use partition_log::TxnVerificationGuard;
use protocol::messages::produce_request::{PartitionProduceData, ProduceRequest};
use protocol::messages::produce_response::{
    BatchIndexAndErrorMessage, LeaderIdAndEpoch, PartitionProduceResponse,
};
use std::borrow::Cow;
use std::sync::Arc;
use types::{ApiError, LeaderEpoch, NodeId, Offset};

/// The partition that one batch is appended to, and the results of the transaction and schema checks that run before
/// the append.
pub(super) struct ProduceTarget {
    pub(super) partition: Arc<Partition>,
    /// Set if the batch is the first of its transaction in this partition.
    pub(super) new_transaction: Option<TxnVerificationGuard>,
    /// The batch's transaction, if the coordinator has not yet confirmed that the transaction includes this partition.
    pub(super) unverified_txn: Option<ProducerIdAndEpoch>,
    /// Set if a record names a schema that is not registered for the topic.
    pub(super) schema_error: Option<Box<record::BatchRejection>>,
}

/// The partition to append a batch to, or the reason why the batch cannot be appended. A slice of these results has one
/// entry per batch, in request order.
pub(super) type ProduceTargetResult = Result<ProduceTarget, ProduceError>;

pub(super) fn iter_partition_data<'r, 'b>(
    request: &'r ProduceRequest<'b>,
) -> impl Iterator<Item = &'r PartitionProduceData<'b>> {
    request
        .topic_data
        .iter()
        .flat_map(|topic| &topic.partition_data)
}

/// The reason one partition's batch was not appended.
pub(super) struct ProduceError {
    pub(super) error: ApiError,
    pub(super) record_errors: Vec<(u32, String)>,
    pub(super) log_start_offset: Offset,
    pub(super) leader: Option<(NodeId, LeaderEpoch)>,
}

impl From<ApiError> for ProduceError {
    fn from(error: ApiError) -> Self {
        Self {
            error,
            record_errors: Vec::new(),
            log_start_offset: Offset::NONE,
            leader: None,
        }
    }
}

impl From<record::BatchRejection> for ProduceError {
    fn from(rejection: record::BatchRejection) -> Self {
        let error = ApiError::new(rejection.code, rejection.message);
        Self {
            record_errors: rejection.record_errors,
            ..Self::from(error)
        }
    }
}

impl ProduceError {
    /// Converts the error to the entry of partition `index` in a response of this `version`.
    pub(super) fn into_response(
        self,
        index: i32,
        version: i16,
    ) -> PartitionProduceResponse<'static> {
        let record_errors =
            self.record_errors
                .into_iter()
                .map(|(index, message)| BatchIndexAndErrorMessage {
                    batch_index: i32::try_from(index).unwrap_or(i32::MAX),
                    batch_index_error_message: Some(Cow::Owned(message)),
                    ..BatchIndexAndErrorMessage::default()
                });

        let current_leader = match self.leader {
            Some((leader, epoch)) if version >= CURRENT_LEADER_MIN_VERSION => LeaderIdAndEpoch {
                leader_id: leader.0,
                leader_epoch: epoch.0,
                ..LeaderIdAndEpoch::default()
            },
            _ => LeaderIdAndEpoch {
                leader_id: -1,
                leader_epoch: -1,
                ..LeaderIdAndEpoch::default()
            },
        };

        PartitionProduceResponse {
            index,
            error_code: self.error.code.code(),
            base_offset: -1,
            log_start_offset: self.log_start_offset.0,
            record_errors: record_errors.collect(),
            error_message: Some(self.error.message),
            current_leader,
            ..PartitionProduceResponse::default()
        }
    }
}

/// The first version whose response includes leaders and their endpoints.
pub(super) const CURRENT_LEADER_MIN_VERSION: i16 = 10;
