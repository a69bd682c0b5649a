//! Finds the partitions of this node, and reports on its log directories.

use crate::ReplicaManager;
use crate::partition::{Partition, WakeupSignal};
use metadata::MetadataVersion;
use network::TimerPool;
use node_context::broker_config;
use protocol::messages::broker_heartbeat_request::BrokerHeartbeatRequest;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use types::{ApiError, ErrorCode, MonotonicTime, Uuid};

impl ReplicaManager {
    /// Looks up a partition that this node should host, by topic name.
    pub fn partition_by_name(&self, topic: &str, index: i32) -> Result<Arc<Partition>, ApiError> {
        let image = self.context.quorum.borrow_image();
        if let Some(topic) = image.topics().by_name(topic)
            && topic.partition(index).is_some()
        {
            return self.hosted_partition(topic.id(), index);
        }

        let display_name = telemetry::truncate_and_escape(topic);
        let reason = format!("partition {display_name}-{index} does not exist");
        Err(ApiError::new(ErrorCode::UnknownTopicOrPartition, reason))
    }

    /// Looks up a partition that this node should host, by topic ID.
    pub fn partition_by_id(&self, id: Uuid, index: i32) -> Result<Arc<Partition>, ApiError> {
        if let Some(partition) = self.partitions.get(id, index) {
            return Ok(partition);
        }

        match self.context.quorum.borrow_image().topics().by_id(id) {
            None => Err(ApiError::new(
                ErrorCode::UnknownTopicId,
                format!("topic id {id} does not exist"),
            )),
            Some(topic) if topic.partition(index).is_none() => {
                let reason = format!("partition {}-{index} does not exist", topic.name());
                Err(ApiError::new(ErrorCode::UnknownTopicOrPartition, reason))
            }
            Some(_) => self.hosted_partition(id, index),
        }
    }

    /// Returns this node's replica of an existing partition, or the reason why it has none that is online.
    fn hosted_partition(&self, id: Uuid, index: i32) -> Result<Arc<Partition>, ApiError> {
        if let Some(partition) = self.partitions.get(id, index) {
            return Ok(partition);
        }

        let image = self.context.quorum.borrow_image();
        let registration = image
            .topics()
            .by_id(id)
            .and_then(|topic| topic.partition(index));
        if let Some(registration) = registration
            && !registration.replicas.contains(&self.context.node_id)
        {
            let reason = format!(
                "node {} has no replica of this partition",
                self.context.node_id
            );
            return Err(ApiError::new(ErrorCode::NotLeaderOrFollower, reason));
        }

        if self.partitions.is_deferred(id, index) {
            return Err(ApiError::new(
                ErrorCode::NotLeaderOrFollower,
                "the partition's log is still being created",
            ));
        }

        // The replica may have been created since the first lookup.
        let reason = "failed to open the partition's log; see the node's log";
        self.partitions
            .get(id, index)
            .ok_or_else(|| ApiError::new(ErrorCode::KafkaStorageError, reason))
    }

    /// Waits for `signal` until `deadline`. Returns false on timeout.
    pub async fn wait_for_signal(
        &self,
        timers: &TimerPool,
        signal: &WakeupSignal,
        deadline: MonotonicTime,
    ) -> bool {
        let left = deadline.since(self.context.clock.monotonic());
        if left.is_zero() {
            return false;
        }
        timers.timeout(left, signal.notified()).await.is_some()
    }

    /// Builds the periodic heartbeat that this broker sends to the controller.
    pub fn build_heartbeat_request(&self, offline: &[Uuid]) -> BrokerHeartbeatRequest {
        BrokerHeartbeatRequest {
            broker_id: self.context.node_id.0,
            broker_epoch: self.context.epoch.load(Ordering::Acquire),
            current_metadata_offset: self.context.quorum.borrow_image().provenance().offset.0,
            want_fence: self.context.wants_fencing(),
            offline_log_dirs: offline.to_vec(),
            cordoned_log_dirs: Some(self.cordoned_dirs()),
            ..BrokerHeartbeatRequest::default()
        }
    }

    /// Returns the IDs of the log directories listed in `cordoned.log.dirs`, in order. They get no new replicas.
    /// Returns none if the `metadata.version` is too old for cordoning (KIP-1066), because the controller ignores them.
    pub fn cordoned_dirs(&self) -> Vec<Uuid> {
        let image = self.context.quorum.borrow_image();
        let is_supported = image
            .metadata_version()
            .is_some_and(MetadataVersion::supports_cordoned_dirs);
        if !is_supported {
            return Vec::new();
        }

        let setting =
            broker_config(&self.context.config, &image, "cordoned.log.dirs").unwrap_or_default();
        let listed: Vec<usize> = config::list_items(&setting)
            .filter_map(|path| self.partitions.dir_index_by_path(path))
            .collect();

        // A separate metadata log directory cannot be listed, but the controller considers a broker cordoned only if
        // all of its registered directories are.
        let has_wildcard = config::list_items(&setting).any(|path| path == "*");
        let has_unlisted_dir = (0..self.log_dirs.len())
            .any(|dir| self.partitions.is_usable(dir) && !listed.contains(&dir));
        let cordons_all = has_wildcard || (!listed.is_empty() && !has_unlisted_dir);

        let mut cordoned = Vec::new();
        for (dir, handle) in self.log_dirs.iter().enumerate() {
            if cordons_all || listed.contains(&dir) {
                cordoned.extend(handle.dir.meta().directory_id);
            }
        }

        cordoned
    }

    /// Returns the IDs of the offline log directories, where known.
    pub fn offline_dirs(&self) -> Vec<Uuid> {
        let offline = self.log_dirs.iter().filter(|dir| dir.is_offline());
        offline
            .filter_map(|dir| dir.dir.meta().directory_id)
            .collect()
    }

    /// Returns the reason the node is unhealthy, if it is.
    pub fn unhealthy_reason(&self) -> Option<String> {
        if let Some(name) = self.context.halt.dead_thread() {
            return Some(format!(
                "thread {name} has died; see the panic in the log, and restart the node"
            ));
        }

        let offline: Vec<_> = self
            .log_dirs
            .iter()
            .filter(|dir| dir.is_offline())
            .map(|dir| dir.dir.path().display().to_string())
            .collect();
        if offline.is_empty() {
            return None;
        }

        Some(format!("offline log dirs: {}", offline.join(", ")))
    }
}
