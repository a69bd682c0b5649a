//! The quorum controller. It reads the latest metadata, including uncommitted changes, and handles each request by
//! producing records and a response.
//!
//! Request handlers only read the metadata, which changes only when records are applied. The runtime appends the
//! records that a handler produced, applies them immediately, and sends the response once the quorum has committed
//! them. This crate does no I/O and uses no clocks.
//!
//! Work that grows with the cluster is divided into batches: see [`Controller::continue_sweep`] and
//! [`ControllerRequest::handle`].

mod acls;
mod alter_partition;
mod auto_balancer;
mod brokers;
mod client_quotas;
mod configs;
mod controllers;
mod dead_letters;
mod default_replication;
mod demotions;
mod directories;
mod disk_health;
mod disk_report;
mod dynamic_configs;
mod elections;
mod features;
mod internal_topics;
mod joint_failures;
mod load_report;
mod log_report;
mod metadata_recovery;
mod mirrors;
mod partition_change;
mod placement;
mod reassignments;
mod recovery_choice;
mod recovery_state;
mod request_context;
mod requests;
mod resource_types;
mod restore;
mod scram;
mod settings;
mod sweep;
mod sweep_position;
mod tokens;
mod topic_policy;
mod topics;
mod unclean_recovery;

pub use auto_balancer::{
    AutoBalancer, BalancerChange, BalancerEvent, BalancerOutput, BalancerSettings, PauseReason,
};
pub use brokers::no_op_heartbeat_response;
pub use dead_letters::{DLQ_TOPIC_CONFIG, DeadLetterAuthor};
pub use directories::assign_replica_dirs;
pub use disk_report::{DiskReport, LogDirReport};
pub use elections::MAX_ELECTIONS_PER_PASS;
pub use internal_topics::is_internal_topic;
pub use load_report::{LoadReport, ReplicaLoad};
pub use log_report::{LogCondition, LogReport, MAX_REPORTED_EPOCHS, MAX_REPORTS_PER_REQUEST};
pub use metadata::{is_thalweg_incarnation, new_incarnation_id};
pub use metadata_recovery::{MAX_METADATA_RECOVERIES, metadata_recovery_records};
pub use mirrors::merged_mirror_settings;
pub use recovery_choice::RecoveryBlocker;
pub use recovery_state::RecoveryEvent;
pub use request_context::ChargeMutationQuota;
pub use request_context::ControllerRequestContext;
pub use requests::{ControllerRequest, UNLIMITED_QUOTA};
pub use scram::scram_record;
pub use settings::{DelegationTokenConfig, Settings};
pub use sweep::PARTITION_CHANGES_PER_BATCH;
pub use topic_policy::ActiveTopicPolicy;

use disk_health::DiskHealth;
use metadata::{ELIGIBLE_REPLICAS, METADATA_VERSION, MetadataImage, MetadataVersion};
use protocol::messages::abort_transaction_record::AbortTransactionRecord;
use protocol::messages::allocate_producer_ids_request::AllocateProducerIdsRequest;
use protocol::messages::allocate_producer_ids_response::AllocateProducerIdsResponse;
use protocol::messages::begin_transaction_record::BeginTransactionRecord;
use protocol::messages::end_transaction_record::EndTransactionRecord;
use protocol::messages::no_op_record::NoOpRecord;
use protocol::messages::producer_ids_record::ProducerIdsRecord;
use protocol::messages::register_controller_record::RegisterControllerRecord;
use protocol::metadata_record::MetadataRecord;
use recovery_state::RecoveryState;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use sweep_position::PartitionSweep;
use types::{ApiError, BrokerEpoch, MonotonicTime, NodeId, Offset, SeededRng, Uuid};

/// Number of producer IDs allocated to a broker at a time.
pub const PRODUCER_ID_BLOCK: i32 = 1_000;

/// A metadata record and the version in which to encode it.
pub type VersionedRecord = (MetadataRecord<'static>, i16);

/// The result of handling a request: records to append, and the response to send once they are committed. The records
/// are appended atomically, except that a new record batch may start at any partition change.
#[derive(Clone, Debug, PartialEq)]
pub struct ControllerResult<R> {
    /// The records.
    pub records: Vec<VersionedRecord>,
    /// The response.
    pub response: R,
}

impl<R> ControllerResult<R> {
    /// Creates a result that has a response but no records to append.
    #[must_use]
    pub fn response_only(response: R) -> Self {
        Self {
            records: Vec::new(),
            response,
        }
    }
}

/// The response to a request that the controller handles in parts.
#[derive(Clone, Debug, PartialEq)]
pub struct ResponseProgress<R> {
    /// The response for the parts that have been handled.
    pub response: R,
    /// Whether the last part has been handled.
    pub is_complete: bool,
}

/// Recovery mechanisms that a test can disable, to prove that it detects the failures that they prevent.
#[derive(Clone, Copy, Debug, Default)]
pub struct DisabledSafetyChecks {
    /// Fences brokers one at a time, and treats every crash as a loss of records, as Kafka does.
    pub skip_eligibility_after_crash: types::NegativeControl,
    /// Refuses to restart a partition that has lost all its logs.
    pub skip_restart_without_log: types::NegativeControl,
}

/// The quorum controller's state: the replayed metadata log and the brokers' heartbeat sessions.
#[derive(Debug)]
pub struct Controller {
    settings: Settings,
    disabled_checks: DisabledSafetyChecks,
    image: MetadataImage,
    /// The registrations that the quorum's controllers have sent to the active controller.
    controllers: BTreeMap<NodeId, RegisterControllerRecord<'static>>,
    /// When each broker's session expires.
    sessions: BTreeMap<NodeId, MonotonicTime>,
    /// The arrival times of each broker's last two heartbeats.
    heartbeat_times: BTreeMap<NodeId, [MonotonicTime; 2]>,
    /// The metadata offset that each broker reported in its last heartbeat.
    metadata_offsets: BTreeMap<NodeId, i64>,
    /// For each broker in controlled shutdown, the offset of the last metadata record that moves leadership of its
    /// partitions to other brokers.
    shutdown_offsets: BTreeMap<NodeId, Offset>,
    /// The brokers whose last log directory has failed. No record can express that, because an empty list of
    /// directories means no change.
    brokers_without_dirs: BTreeSet<NodeId>,
    sweep: Option<PartitionSweep>,
    recovery: RecoveryState,
    /// The latest load report of each broker, until the balancer takes it.
    load_reports: BTreeMap<NodeId, LoadReport>,
    disk_health: DiskHealth,
    rng: SeededRng,
}

impl Controller {
    /// Creates a controller with empty metadata.
    #[must_use]
    pub fn new(settings: Settings, rng: SeededRng) -> Self {
        Self {
            settings,
            disabled_checks: DisabledSafetyChecks::default(),
            image: MetadataImage::default(),
            controllers: BTreeMap::new(),
            sessions: BTreeMap::new(),
            heartbeat_times: BTreeMap::new(),
            metadata_offsets: BTreeMap::new(),
            shutdown_offsets: BTreeMap::new(),
            brokers_without_dirs: BTreeSet::new(),
            sweep: None,
            recovery: RecoveryState::new(MonotonicTime(0)),
            load_reports: BTreeMap::new(),
            disk_health: DiskHealth::default(),
            rng,
        }
    }

    /// Disables recovery mechanisms. Has no effect without the Cargo feature `negative-controls`.
    #[must_use]
    pub fn with_disabled_checks(self, disabled_checks: DisabledSafetyChecks) -> Self {
        Self {
            disabled_checks,
            ..self
        }
    }

    /// Returns the latest image, including uncommitted records.
    #[must_use]
    pub fn image(&self) -> &MetadataImage {
        &self.image
    }

    /// Returns whether `record`, which must not have been applied yet, elects a leader that may lack committed records.
    #[must_use]
    pub fn is_unclean_election(&self, record: &MetadataRecord<'_>) -> bool {
        let MetadataRecord::PartitionChange(change) = record else {
            return false;
        };

        self.find_partition((change.topic_id, change.partition_id))
            .is_some_and(|(_, before)| partition_change::is_unclean_election(before, change))
    }

    /// Applies a record of the log.
    pub fn apply(&mut self, record: &MetadataRecord<'_>) {
        self.apply_and_track(record);

        match record {
            MetadataRecord::BrokerRegistrationChange(_) => self.start_sweep(),
            MetadataRecord::UnregisterBroker(broker) => {
                self.disk_health.forget(NodeId(broker.broker_id));
                self.start_sweep();
            }
            MetadataRecord::RegisterBroker(broker) => {
                self.brokers_without_dirs.remove(&NodeId(broker.broker_id));
                self.disk_health.forget(NodeId(broker.broker_id));
            }
            _ => {}
        }
    }

    /// Replaces the controller's state with the image from a snapshot. Controller registrations that this node received
    /// when it was last the active controller are discarded, so that they cannot overwrite newer registrations.
    pub fn load(&mut self, image: MetadataImage) {
        self.controllers.clear();
        self.image = image;
    }

    fn metadata_version(&self) -> MetadataVersion {
        self.image
            .metadata_version()
            .unwrap_or(MetadataVersion::LATEST)
    }

    /// Returns the records that a newly active controller writes first: an abort for a metadata transaction that its
    /// predecessor left open, and the bootstrap records if the log is empty.
    #[must_use]
    pub fn activation_records(&self, bootstrap: &[VersionedRecord]) -> Vec<VersionedRecord> {
        let mut records: Vec<VersionedRecord> = Vec::new();

        if self.image.in_transaction() {
            let abort = AbortTransactionRecord {
                reason: Some(Cow::Borrowed("Controller failover")),
                ..AbortTransactionRecord::default()
            };
            records.push((abort.into(), 0));
        }

        if self.image.metadata_version().is_none() {
            records.extend(self.bootstrap_records(bootstrap));
        }

        records
    }

    /// Returns the first records of an empty log, in one metadata transaction if their `metadata.version` allows it.
    fn bootstrap_records(&self, bootstrap: &[VersionedRecord]) -> Vec<VersionedRecord> {
        let mut records = bootstrap.to_vec();

        let elr_level = find_feature_level(bootstrap, ELIGIBLE_REPLICAS).unwrap_or(0);
        if elr_level > 0 {
            records.extend(self.cluster_min_isr_records());
        }

        let version =
            find_feature_level(bootstrap, METADATA_VERSION).and_then(MetadataVersion::from_level);
        if version.is_none_or(MetadataVersion::has_transactions) {
            let begin = BeginTransactionRecord {
                name: Some(Cow::Borrowed("Bootstrap records")),
                ..BeginTransactionRecord::default()
            };
            records.insert(0, (begin.into(), 0));
            records.push((EndTransactionRecord::default().into(), 0));
        }

        records
    }

    /// Returns a no-op record, which shows that the controller is alive.
    #[must_use]
    pub fn no_op_record(&self) -> VersionedRecord {
        (NoOpRecord::default().into(), 0)
    }

    /// Handles AllocateProducerIds, which gives a broker its next block of producer IDs (KIP-730).
    ///
    /// # Errors
    ///
    /// Fails if the broker is not registered, its epoch is stale, or producer IDs are exhausted.
    pub fn allocate_producer_ids(
        &self,
        request: &AllocateProducerIdsRequest,
    ) -> Result<ControllerResult<AllocateProducerIdsResponse>, ApiError> {
        self.check_broker(NodeId(request.broker_id), BrokerEpoch(request.broker_epoch))?;

        let block_start = self.image.next_producer_id();
        let Some(next_producer_id) = block_start.checked_add(i64::from(PRODUCER_ID_BLOCK)) else {
            let reason = "producer IDs are exhausted";
            return Err(ApiError::new(types::ErrorCode::UnknownServerError, reason));
        };

        let record = ProducerIdsRecord {
            broker_id: request.broker_id,
            broker_epoch: request.broker_epoch,
            next_producer_id,
            ..ProducerIdsRecord::default()
        };
        let response = AllocateProducerIdsResponse {
            producer_id_start: block_start,
            producer_id_len: PRODUCER_ID_BLOCK,
            ..AllocateProducerIdsResponse::default()
        };

        Ok(ControllerResult {
            records: vec![(record.into(), 0)],
            response,
        })
    }

    fn random_uuid(&mut self) -> Uuid {
        Uuid::random(&mut self.rng)
    }
}

/// Returns the first level that `records` set for `feature`.
fn find_feature_level(records: &[VersionedRecord], feature: &str) -> Option<i16> {
    records.iter().find_map(|(record, _)| match record {
        MetadataRecord::FeatureLevel(level) if level.name == feature => Some(level.feature_level),
        _ => None,
    })
}

/// Returns the error code and the error message with which a response reports `outcome`.
fn error_fields(outcome: Result<(), ApiError>) -> (i16, Option<Cow<'static, str>>) {
    match outcome {
        Ok(()) => (types::ErrorCode::None.code(), None),
        Err(error) => (error.code.code(), Some(error.message)),
    }
}

#[cfg(test)]
mod tests;
