//! Broker registration, sessions and fencing. The partition sweep (`sweep.rs`) makes the resulting partition changes.
//!
//! Broker state transitions:
//!
//! - Unregistered to fenced: BrokerRegistration. A new incarnation also replaces and fences the previous one.
//! - Fenced to unfenced: a heartbeat shows that the broker has replayed its own registration record.
//! - Unfenced to fenced: the session expires, the process exits, or a heartbeat requests fencing.
//! - Unfenced to controlled shutdown: a heartbeat requests shutdown. The broker's partitions get new leaders.
//! - Controlled shutdown to fenced: all other unfenced brokers have replayed the leader changes, the session expires,
//!   or the process exits.
//! - Any state to unregistered: UnregisterBroker.
//!
//! Invariants:
//!
//! - A broker's epoch is the offset of its registration record. A heartbeat with any other epoch is rejected.
//! - An incarnation that was fenced in controlled shutdown is never unfenced.
//! - A new incarnation cannot register while the previous one is unfenced and has a live session.
//! - A registration record follows all changes that remove the previous incarnation's replicas from the ISRs and, after
//!   an unclean shutdown that may have lost committed records, from the eligible leader replicas.

use crate::disk_health::DiskHealth;
use crate::partition_change::PartitionChangeSpec;
use crate::recovery_state::RecoveryState;
use crate::resource_types::BROKER_RESOURCE_TYPE;
use crate::{Controller, ControllerResult, VersionedRecord};
use config::topic_keys;
use metadata::{
    BrokerRegistration, MetadataImage, MetadataVersion, PartitionCondition, PartitionRegistration,
    TopicImage, is_online_dir, is_thalweg_incarnation,
};
use protocol::custom_tagged_fields::{FSYNC_DURABILITY_TAG, RETRIED_REGISTRATION_TAG};
use protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use protocol::messages::broker_heartbeat_response::BrokerHeartbeatResponse;
use protocol::messages::broker_registration_change_record::BrokerRegistrationChangeRecord;
use protocol::messages::broker_registration_request::BrokerRegistrationRequest;
use protocol::messages::broker_registration_response::BrokerRegistrationResponse;
use protocol::messages::partition_change_record::PartitionChangeRecord;
use protocol::messages::register_broker_record::{
    BrokerEndpoint, BrokerFeature, RegisterBrokerRecord,
};
use protocol::messages::unregister_broker_record::UnregisterBrokerRecord;
use protocol::messages::unregister_broker_request::UnregisterBrokerRequest;
use protocol::messages::unregister_broker_response::UnregisterBrokerResponse;
use std::borrow::Cow;
use types::{ApiError, BrokerEpoch, ErrorCode, MonotonicTime, NodeId, Offset, Uuid};

/// A broker's session always lasts long enough for the broker to miss this many consecutive heartbeats. Apache Kafka
/// brokers need this allowance, because they send a heartbeat only every 2 s and Thalweg's session timeout is shorter
/// than Kafka's.
const MAX_MISSED_HEARTBEATS: i64 = 4;
/// The controller estimates each broker's heartbeat interval from the gaps between its heartbeats. The estimate is
/// capped at this value, which is Kafka's default interval.
const HEARTBEAT_INTERVAL_MAX_MS: i64 = 2_000;

// The values of `fenced` and `in_controlled_shutdown` in a `BrokerRegistrationChangeRecord`.
const FENCE: i8 = 1;
const UNFENCE: i8 = -1;
const ENTER_CONTROLLED_SHUTDOWN: i8 = 1;

/// The value of [`FSYNC_DURABILITY_TAG`] from a broker whose topics use `fsync` durability by default.
const FSYNC_BY_DEFAULT: [u8; 1] = [1];

/// Returns the response to a routine heartbeat: one from an unfenced broker that has nothing to report, so that no
/// metadata changes. Returns `None` for any other heartbeat, which must be handled by [`Controller::heartbeat`].
#[must_use]
pub fn no_op_heartbeat_response(
    image: &MetadataImage,
    request: &BrokerHeartbeatRequest,
) -> Option<BrokerHeartbeatResponse> {
    let broker = image.broker(NodeId(request.broker_id))?;
    if broker.epoch().0 != request.broker_epoch || broker.is_fenced() {
        return None;
    }

    // A broker's epoch is the offset of its registration record.
    let is_caught_up = request.current_metadata_offset >= request.broker_epoch;
    let wants_inactive = request.want_fence || request.want_shut_down;
    if !is_caught_up || wants_inactive {
        return None;
    }

    let supports_cordons = image
        .metadata_version()
        .is_some_and(MetadataVersion::supports_cordoned_dirs);
    let changes_cordons = supports_cordons && reports_new_cordons(broker, request);
    if changes_cordons || !request.offline_log_dirs.is_empty() {
        return None;
    }

    Some(BrokerHeartbeatResponse {
        is_caught_up: true,
        is_fenced: false,
        ..Default::default()
    })
}

/// Returns whether a heartbeat lists other cordoned log directories than the broker's registration does.
fn reports_new_cordons(broker: &BrokerRegistration, request: &BrokerHeartbeatRequest) -> bool {
    let Some(reported) = request.cordoned_log_dirs.as_deref() else {
        return false;
    };

    let registered = broker.record.cordoned_log_dirs.as_deref();
    reported != registered.unwrap_or_default()
}

impl Controller {
    /// Registers a broker. The broker epoch is the offset of the registration record, so the caller passes the log end
    /// offset.
    ///
    /// If the previous incarnation's partitions need more than one batch of changes, the result has only the next
    /// batch, and the broker epoch in the response is -1. Apply the records and call this method again.
    ///
    /// # Errors
    ///
    /// Fails if the cluster ID differs, another incarnation has a live session, or the broker does not support the
    /// finalized feature levels.
    pub fn register_broker(
        &self,
        now: MonotonicTime,
        request: &BrokerRegistrationRequest<'_>,
        log_end: Offset,
    ) -> Result<ControllerResult<BrokerRegistrationResponse>, ApiError> {
        self.check_cluster_id(request)?;

        let node = NodeId(request.broker_id);
        if let Some(registered) = self.image.broker(node)
            && registered.record.incarnation_id == request.incarnation_id
            && registered.record.log_dirs == request.log_dirs
        {
            // The same broker incarnation is registering again because the response to its earlier request was lost.
            // Return its existing epoch.
            let response = registration_response(registered.epoch().0);
            return Ok(ControllerResult::response_only(response));
        }

        self.check_no_live_session(node, now)?;
        self.check_features(request)?;
        self.check_registration_delay(request, now)?;

        let mut records = self.fence_old_incarnation(request);
        if records.len() >= self.settings.partition_changes_per_batch {
            return Ok(ControllerResult {
                records,
                response: BrokerRegistrationResponse::default(),
            });
        }

        let version = self.metadata_version();
        // The registration record comes last, so its offset is after those of the fencing records.
        let broker_epoch = log_end.0 + records.len() as i64;
        let record = registration_record(request, broker_epoch, version);
        records.push((record.into(), version.register_broker_version()));

        let response = registration_response(broker_epoch);
        Ok(ControllerResult { records, response })
    }

    fn check_cluster_id(&self, request: &BrokerRegistrationRequest<'_>) -> Result<(), ApiError> {
        if request.cluster_id != self.settings.cluster_id {
            let reason = format!(
                "cluster ID mismatch: expected {}, but the broker has {}",
                self.settings.cluster_id, request.cluster_id
            );
            return Err(ApiError::new(ErrorCode::InconsistentClusterId, reason));
        }

        Ok(())
    }

    /// Rejects a registration while the previous incarnation is unfenced and has a live session. A fenced broker has
    /// shut down or is known to be gone.
    fn check_no_live_session(&self, node: NodeId, now: MonotonicTime) -> Result<(), ApiError> {
        let has_live_session = self.sessions.get(&node).is_some_and(|until| *until > now);
        if self.image.is_alive(node) && has_live_session {
            let reason =
                format!("broker {node} is already registered, and its session has not expired");
            return Err(ApiError::new(
                ErrorCode::DuplicateBrokerRegistration,
                reason,
            ));
        }

        Ok(())
    }

    /// Rejects a registration that the broker will retry, if its previous incarnation may have failed together with
    /// other brokers.
    fn check_registration_delay(
        &self,
        request: &BrokerRegistrationRequest<'_>,
        now: MonotonicTime,
    ) -> Result<(), ApiError> {
        let node = NodeId(request.broker_id);
        let is_retried = request.unknown_tags.get(RETRIED_REGISTRATION_TAG).is_some();
        if is_retried && self.must_delay_registration(node, now) {
            let reason = format!(
                "broker {node} can register once the sessions of the other silent brokers have ended"
            );
            return Err(ApiError::new(
                ErrorCode::DuplicateBrokerRegistration,
                reason,
            ));
        }

        Ok(())
    }

    /// Returns whether no other broker is registered.
    fn is_only_broker(&self, node: NodeId) -> bool {
        self.image.brokers().all(|broker| broker.node() == node)
    }

    /// Returns the records that remove leadership from a broker's previous incarnation, with at most one batch of
    /// partition changes.
    ///
    /// After an unclean shutdown, the broker may have lost the tail of its logs, so it is also removed from the
    /// eligible leader replicas (KIP-966), unless it acknowledged only records that were on disk. If the broker is the
    /// only one in the cluster, no records are returned, because no other broker could take over its partitions.
    fn fence_old_incarnation(
        &self,
        request: &BrokerRegistrationRequest<'_>,
    ) -> Vec<VersionedRecord> {
        let node = NodeId(request.broker_id);
        if self.is_only_broker(node) {
            return Vec::new();
        }

        // If this broker ID has no previous registration, assume an unclean shutdown. The ID may still be listed as an
        // eligible leader replica, but the new broker's disk might not hold that replica's data.
        let is_unclean = match self.image.broker(node) {
            Some(previous) => previous.epoch().0 != request.previous_broker_epoch,
            None => true,
        };
        let mut records = self.fence_broker(node);

        // Usually the broker was fenced long ago and has left all ISRs, so that no partition needs to be visited.
        let topics = self.image.topics();
        let mut unstable = topics.partitions_in(PartitionCondition::Unstable);
        let may_be_eligible = is_unclean && unstable.next().is_some();
        if !may_be_eligible && !self.has_in_sync_replicas(node) {
            return records;
        }

        let nodes = [node];
        let changes = topics
            .partitions_on(&nodes)
            .filter_map(|(topic, index, partition)| {
                let may_have_lost_records =
                    is_unclean && !self.survives_crash(request, topic, partition);
                let record =
                    self.remove_old_replica(topic, partition, node, may_have_lost_records)?;
                Some(self.partition_record((topic.id(), index), record))
            });
        records.extend(changes.take(self.settings.partition_changes_per_batch));
        records
    }

    /// Returns the change that removes the replica on `node` from the ISR, and also from the eligible leader replicas
    /// if it may have lost records. Returns `None` if nothing changes.
    fn remove_old_replica(
        &self,
        topic: &TopicImage,
        partition: &PartitionRegistration,
        node: NodeId,
        may_have_lost_records: bool,
    ) -> Option<PartitionChangeRecord> {
        let must_leave_elr = may_have_lost_records && partition.elr.contains(&node);
        if !partition.isr.contains(&node) && !must_leave_elr {
            return None;
        }

        let mut spec = PartitionChangeSpec {
            offline: vec![node],
            elect: self.election_type_for(topic),
            ..PartitionChangeSpec::default()
        };
        if may_have_lost_records {
            spec.unclean_shutdown_replicas.push(node);
        }

        let can_lead = |other: NodeId| other != node && self.can_lead(partition, other);
        let (_, record) = self.build_partition_change(topic, partition, spec, can_lead)?;
        Some(record)
    }

    /// Returns whether the replica of a crashed broker still has all records that it acknowledged, unless it is
    /// damaged. The broker reports damage before it is unfenced, and unclean recovery compares the logs.
    fn survives_crash(
        &self,
        request: &BrokerRegistrationRequest<'_>,
        topic: &TopicImage,
        partition: &PartitionRegistration,
    ) -> bool {
        let negative_control = self.disabled_checks.skip_eligibility_after_crash;
        if negative_control.is_active() {
            return false;
        }

        let Some(previous) = self.image.broker(NodeId(request.broker_id)) else {
            return false;
        };
        // Only Thalweg brokers send this tag. Apache Kafka acknowledges records that are only in the page cache,
        // so neither incarnation may be a Kafka broker.
        let Some(default_durability) = request.unknown_tags.get(FSYNC_DURABILITY_TAG) else {
            return false;
        };
        if partition.replicas.len() == 1 || !is_thalweg_incarnation(previous.record.incarnation_id)
        {
            return false;
        }

        // A replaced or missing disk may have held this replica.
        let old_dirs = &previous.record.log_dirs;
        let has_same_disks = !old_dirs.is_empty()
            && old_dirs.iter().all(|dir| request.log_dirs.contains(dir))
            && is_online_dir(partition.directory_of(previous.node()), &request.log_dirs);

        has_same_disks && self.uses_fsync(topic, default_durability)
    }

    /// Returns whether a broker that has registered with `default_durability` syncs the records of `topic` before it
    /// acknowledges them.
    fn uses_fsync(&self, topic: &TopicImage, default_durability: &[u8]) -> bool {
        if metadata::is_internal_topic(topic.name()) {
            // Brokers always use `fsync` for internal topics, whatever their configs say.
            return true;
        }

        let configs = self.image.topic_configs(topic.name());
        match configs.get(topic_keys::DURABILITY) {
            Some(durability) => durability == "fsync",
            None => default_durability == FSYNC_BY_DEFAULT,
        }
    }

    /// Rejects a broker that does not support the cluster's finalized feature levels. The error lists all unsupported
    /// features.
    fn check_features(&self, request: &BrokerRegistrationRequest<'_>) -> Result<(), ApiError> {
        let mut unsupported = Vec::new();
        let mut downgrade_flags = String::new();
        for (name, level) in self.image.finalized_features() {
            let (min, max) = match request.features.iter().find(|feature| feature.name == name) {
                Some(feature) => (feature.min_supported_version, feature.max_supported_version),
                // A broker that does not list a feature supports only level 0, at which the feature is disabled.
                None => (0, 0),
            };

            if !(min..=max).contains(&level) {
                unsupported.push(format!("{name} {level}"));
                downgrade_flags.push_str(&format!(" --feature {name}={max}"));
            }
        }

        if unsupported.is_empty() {
            return Ok(());
        }

        let reason = format!(
            "broker {} does not support the cluster's finalized feature levels: {}. Downgrade them using a broker \
             that supports them: kafka-features.sh --bootstrap-server HOST:PORT downgrade{downgrade_flags}",
            request.broker_id,
            unsupported.join(", ")
        );
        Err(ApiError::new(ErrorCode::UnsupportedVersion, reason))
    }

    /// Checks that a broker is registered with `epoch`.
    pub(crate) fn check_broker(&self, node: NodeId, epoch: BrokerEpoch) -> Result<(), ApiError> {
        match self.image.broker(node) {
            Some(broker) if broker.epoch() == epoch => Ok(()),
            Some(broker) => {
                let reason = format!(
                    "broker epoch mismatch: the current epoch of broker {node} is {}, but the request has epoch {epoch}",
                    broker.epoch()
                );
                Err(ApiError::new(ErrorCode::StaleBrokerEpoch, reason))
            }
            None => Err(ApiError::new(
                ErrorCode::BrokerIdNotRegistered,
                format!("broker {node} is not registered"),
            )),
        }
    }

    /// Handles BrokerHeartbeat and renews the broker's session. In addition:
    ///
    /// - A fenced broker is unfenced once it has replayed its own registration record. Until then, it hosts none of its
    ///   partitions.
    /// - A broker that requests fencing loses leadership of all its partitions.
    /// - Replicas in log directories that the broker reports as offline (KIP-858) cannot lead until the broker
    ///   registers with those directories again.
    /// - A broker that requests shutdown first hands over its partitions, and keeps serving until all other brokers
    ///   know the new leaders.
    ///
    /// # Errors
    ///
    /// Fails if the broker is not registered or its epoch is stale.
    pub fn heartbeat(
        &mut self,
        now: MonotonicTime,
        request: &BrokerHeartbeatRequest,
    ) -> Result<ControllerResult<BrokerHeartbeatResponse>, ApiError> {
        let node = NodeId(request.broker_id);
        let epoch = BrokerEpoch(request.broker_epoch);
        self.check_broker(node, epoch)?;

        self.renew_session(node, now);
        self.metadata_offsets
            .insert(node, request.current_metadata_offset);

        // A broker's epoch is the offset of its registration record, so this checks whether the broker has replayed its
        // own registration.
        let is_caught_up = request.current_metadata_offset >= epoch.0;
        let target = self.heartbeat_target(request, is_caught_up);

        let records = match target {
            BrokerTarget::HandingOver => self.start_controlled_shutdown(node, epoch),
            BrokerTarget::Fenced => self.fence_broker(node),
            BrokerTarget::Active => self.unfence_and_update_dirs(request),
        };

        // A replica may have been assigned to a log directory that was already offline.
        if target != BrokerTarget::Fenced {
            self.start_sweep_if_needed();
        }

        let response = BrokerHeartbeatResponse {
            is_caught_up,
            is_fenced: target == BrokerTarget::Fenced,
            should_shut_down: request.want_shut_down && target == BrokerTarget::Fenced,
            ..BrokerHeartbeatResponse::default()
        };
        Ok(ControllerResult { records, response })
    }

    /// Returns the state that a heartbeat puts its broker in.
    fn heartbeat_target(
        &self,
        request: &BrokerHeartbeatRequest,
        is_caught_up: bool,
    ) -> BrokerTarget {
        let node = NodeId(request.broker_id);
        let is_fenced = !self.image.is_alive(node);
        if request.want_shut_down && !is_fenced && !self.is_shutdown_complete(node) {
            return BrokerTarget::HandingOver;
        }

        let is_starting = is_fenced && !is_caught_up;
        // A heartbeat from before the shutdown can arrive late, on another connection.
        let has_shut_down = is_fenced && self.is_shutting_down(node);
        if request.want_fence || request.want_shut_down || is_starting || has_shut_down {
            BrokerTarget::Fenced
        } else {
            BrokerTarget::Active
        }
    }

    /// Extends a broker's session for a heartbeat that arrived at time `received`. Does not change any metadata.
    pub fn extend_session(&mut self, received: MonotonicTime, request: &BrokerHeartbeatRequest) {
        let node = NodeId(request.broker_id);
        let epoch = BrokerEpoch(request.broker_epoch);
        if self.check_broker(node, epoch).is_err() {
            return;
        }

        let previous_deadline = self.sessions.get(&node).copied().unwrap_or(received);
        self.renew_session(node, received);

        // Keep the later of the two deadlines. A heartbeat that arrived before this controller became active must
        // not shorten the session.
        if let Some(deadline) = self.sessions.get_mut(&node) {
            *deadline = previous_deadline.max(*deadline);
        }

        self.metadata_offsets
            .insert(node, request.current_metadata_offset);
    }

    /// Renews a broker's session. The session length depends on the broker's heartbeat interval, which is estimated as
    /// the shorter of the last two gaps between heartbeats. One late heartbeat therefore does not lengthen the session.
    fn renew_session(&mut self, node: NodeId, now: MonotonicTime) {
        let [earlier, last] = self.heartbeat_times.get(&node).copied().unwrap_or([now; 2]);
        self.heartbeat_times.insert(node, [last, now]);

        let interval = now.since(last).min(last.since(earlier));
        let interval_ms = i64::try_from(interval.as_millis()).unwrap_or(i64::MAX);
        let min_session_ms = MAX_MISSED_HEARTBEATS * interval_ms.min(HEARTBEAT_INTERVAL_MAX_MS);

        let session_ms = self.settings.session_timeout_ms.max(min_session_ms);
        self.sessions.insert(node, now.plus_millis(session_ms));
    }

    /// Returns whether a broker's controlled shutdown is complete: all other unfenced brokers know the new leaders of
    /// its partitions, or there are no others.
    fn is_shutdown_complete(&self, node: NodeId) -> bool {
        let mut others = self
            .image
            .brokers()
            .filter(|other| other.node() != node && !other.is_fenced())
            .peekable();
        if others.peek().is_none() {
            return true;
        }

        if !self.is_shutting_down(node) || self.has_in_sync_replicas(node) {
            return false;
        }

        // There is no offset if the broker had no partitions, or if a previous controller has moved all of them.
        let shutdown_offset = self.shutdown_offsets.get(&node).unwrap_or(&Offset::ZERO);
        others.all(|other| match self.metadata_offsets.get(&other.node()) {
            Some(replayed_offset) => *replayed_offset >= shutdown_offset.0,
            None => false,
        })
    }

    /// Returns whether a broker is registered and in controlled shutdown.
    pub(crate) fn is_shutting_down(&self, node: NodeId) -> bool {
        self.image
            .broker(node)
            .is_some_and(BrokerRegistration::is_shutting_down)
    }

    /// Returns the record that starts a broker's controlled shutdown, unless it has already started.
    fn start_controlled_shutdown(&self, node: NodeId, epoch: BrokerEpoch) -> Vec<VersionedRecord> {
        let broker = self.image.broker(node);
        if broker.is_none_or(BrokerRegistration::is_shutting_down) {
            return Vec::new();
        }

        let record = BrokerRegistrationChangeRecord {
            in_controlled_shutdown: ENTER_CONTROLLED_SHUTDOWN,
            ..empty_registration_change(node, epoch)
        };
        vec![self.registration_change_record(record)]
    }

    /// Returns the records that unfence a broker and update its offline and cordoned log directories.
    fn unfence_and_update_dirs(
        &mut self,
        request: &BrokerHeartbeatRequest,
    ) -> Vec<VersionedRecord> {
        let node = NodeId(request.broker_id);
        let Some(broker) = self.image.broker(node) else {
            return Vec::new();
        };
        let epoch = broker.epoch();
        let version = self.metadata_version();

        let mut records = Vec::new();
        if broker.is_fenced() {
            records.push(self.fencing_record(node, epoch, UNFENCE));
        }

        let mut online_dirs = broker.record.log_dirs.clone();
        online_dirs.retain(|id| !request.offline_log_dirs.contains(id));
        let has_lost_dirs = online_dirs.len() < broker.record.log_dirs.len();
        if has_lost_dirs && online_dirs.is_empty() {
            // No record can express this, because an empty list of directories means no change.
            self.brokers_without_dirs.insert(node);
        } else if has_lost_dirs && version.has_directories() {
            let record = BrokerRegistrationChangeRecord {
                log_dirs: online_dirs,
                ..empty_registration_change(node, epoch)
            };
            records.push(self.registration_change_record(record));
        }

        // KIP-1066: no new replica is placed in a cordoned log directory.
        if reports_new_cordons(broker, request) && version.supports_cordoned_dirs() {
            let record = BrokerRegistrationChangeRecord {
                cordoned_log_dirs: request.cordoned_log_dirs.clone(),
                ..empty_registration_change(node, epoch)
            };
            records.push(self.registration_change_record(record));
        }

        records
    }

    /// Returns the record that fences a broker, unless it is fenced already.
    #[must_use]
    pub fn fence_broker(&self, node: NodeId) -> Vec<VersionedRecord> {
        match self.image.broker(node) {
            Some(broker) if !broker.is_fenced() => {
                vec![self.fencing_record(node, broker.epoch(), FENCE)]
            }
            _ => Vec::new(),
        }
    }

    /// Starts the broker sessions when this controller becomes active. No heartbeats have arrived yet, so each broker
    /// gets a full session timeout. The broker in this process, `local_node`, gets no session, because its previous
    /// incarnation must have ended. Also starts a partition sweep, in case the previous controller left one unfinished.
    ///
    /// `predecessor` holds the node ID of the previous active controller and the time when the quorum last heard from
    /// it. If that node also runs a broker, the broker's session is counted from that time. Without this, fencing the
    /// broker of an unresponsive node would take a controller election plus a full session timeout.
    pub fn start_sessions(
        &mut self,
        now: MonotonicTime,
        local_node: NodeId,
        predecessor: Option<(NodeId, MonotonicTime)>,
    ) {
        self.sessions.clear();
        for broker in self.image.brokers() {
            let node = broker.node();
            if broker.is_fenced() || node == local_node {
                continue;
            }

            let started_at = match predecessor {
                Some((predecessor_node, last_contact)) if predecessor_node == node => last_contact,
                _ => now,
            };
            let deadline = started_at.plus_millis(self.settings.session_timeout_ms);
            self.sessions.insert(node, deadline);
        }

        self.heartbeat_times.clear();
        self.metadata_offsets.clear();
        self.shutdown_offsets.clear();
        self.brokers_without_dirs.clear();
        self.disk_health = DiskHealth::default();

        self.start_sweep();
        self.recovery = RecoveryState::new(now);
        // Without a predecessor, the whole cluster may have lost power. Each broker then counts as silent until
        // its first heartbeat.
        self.recovery.is_cold_start = predecessor.is_none();
    }

    /// Returns when this controller received the last heartbeat of a broker, or `None` if it has received none since it
    /// became active.
    #[must_use]
    pub fn last_heartbeat(&self, node: NodeId) -> Option<MonotonicTime> {
        self.heartbeat_times.get(&node).map(|[_, last]| *last)
    }

    /// Handles UnregisterBroker, which permanently removes a broker.
    ///
    /// # Errors
    ///
    /// Returns BROKER_ID_NOT_REGISTERED if the broker is unknown.
    pub fn unregister_broker(
        &self,
        request: &UnregisterBrokerRequest,
    ) -> Result<ControllerResult<UnregisterBrokerResponse<'static>>, ApiError> {
        let node = NodeId(request.broker_id);
        let Some(broker) = self.image.broker(node) else {
            let reason = format!("Broker ID {node} is not currently registered");
            return Err(ApiError::new(ErrorCode::BrokerIdNotRegistered, reason));
        };

        let record = UnregisterBrokerRecord {
            broker_id: node.0,
            broker_epoch: broker.epoch().0,
            ..UnregisterBrokerRecord::default()
        };

        // A new broker that reuses the ID must not inherit the cordon with which this one was drained.
        let name = node.to_string();
        let mut configs = self.current_configs(BROKER_RESOURCE_TYPE, &name);
        configs.remove(metadata::CORDON_CONFIG);

        let mut records = vec![(record.into(), 0)];
        records.extend(self.config_records(BROKER_RESOURCE_TYPE, &name, &configs));
        Ok(ControllerResult {
            records,
            response: UnregisterBrokerResponse::default(),
        })
    }

    fn fencing_record(&self, node: NodeId, epoch: BrokerEpoch, fenced: i8) -> VersionedRecord {
        self.registration_change_record(BrokerRegistrationChangeRecord {
            fenced,
            ..empty_registration_change(node, epoch)
        })
    }

    /// Pairs a change with the record version that the `metadata.version` requires.
    fn registration_change_record(
        &self,
        change: BrokerRegistrationChangeRecord,
    ) -> VersionedRecord {
        let version = self.metadata_version().registration_change_version();
        (change.into(), version)
    }

    /// Returns whether a replica could lead its partition if it is in sync: its broker is active and its log directory
    /// is online.
    pub(crate) fn can_lead(&self, partition: &PartitionRegistration, node: NodeId) -> bool {
        self.can_lead_from(node, partition.directory_of(node))
    }

    /// Returns whether a broker is active and its log directory `directory` is online.
    pub(crate) fn can_lead_from(&self, node: NodeId, directory: Uuid) -> bool {
        let Some(broker) = self.image.broker(node) else {
            return false;
        };

        let is_serving = !broker.is_fenced()
            && !broker.is_shutting_down()
            && !self.brokers_without_dirs.contains(&node);
        is_serving && is_online_dir(directory, &broker.record.log_dirs)
    }
}

/// Returns a registration change that names a broker and changes nothing.
fn empty_registration_change(node: NodeId, epoch: BrokerEpoch) -> BrokerRegistrationChangeRecord {
    BrokerRegistrationChangeRecord {
        broker_id: node.0,
        broker_epoch: epoch.0,
        ..BrokerRegistrationChangeRecord::default()
    }
}

fn registration_response(broker_epoch: i64) -> BrokerRegistrationResponse {
    BrokerRegistrationResponse {
        broker_epoch,
        ..Default::default()
    }
}

/// The state that a heartbeat puts its broker in.
#[derive(Clone, Copy, PartialEq, Eq)]
enum BrokerTarget {
    Active,
    /// The broker is shutting down, and keeps serving until the others know the new leaders of its partitions.
    HandingOver,
    Fenced,
}

/// Builds the record that registers a broker, which starts out fenced.
fn registration_record(
    request: &BrokerRegistrationRequest<'_>,
    broker_epoch: i64,
    version: MetadataVersion,
) -> RegisterBrokerRecord<'static> {
    let end_points = request.listeners.iter().map(|listener| BrokerEndpoint {
        name: Cow::Owned(listener.name.to_string()),
        host: Cow::Owned(listener.host.to_string()),
        port: listener.port,
        security_protocol: listener.security_protocol,
        ..BrokerEndpoint::default()
    });
    let features = request.features.iter().map(|feature| BrokerFeature {
        name: Cow::Owned(feature.name.to_string()),
        min_supported_version: feature.min_supported_version,
        max_supported_version: feature.max_supported_version,
        ..BrokerFeature::default()
    });

    let rack = request.rack.as_deref().map(str::to_owned);
    let log_dirs = if version.has_directories() {
        request.log_dirs.clone()
    } else {
        Vec::new()
    };

    RegisterBrokerRecord {
        broker_id: request.broker_id,
        incarnation_id: request.incarnation_id,
        broker_epoch,
        end_points: end_points.collect(),
        features: features.collect(),
        rack: rack.map(Cow::Owned),
        fenced: true,
        log_dirs,
        ..RegisterBrokerRecord::default()
    }
}
