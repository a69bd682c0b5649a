//! The subsystems that the tasks of the replication threads share.

use crate::manager::ReplicaFetcherManager;
use crate::throttle::ReplicationRole;
use node_context::NodeContext;
use partition::ReplicaManager;
use partition::partition::Partition;
use remote_log_runtime::RemoteLogManager;
use std::sync::Arc;
use std::time::Duration;

/// The maximum time that a throttled partition is paused before the throttle is checked again. The limit lets fetching
/// resume promptly if the throttle is removed.
const MAX_THROTTLE_DELAY: Duration = Duration::from_secs(1);

/// The subsystems that the tasks of the replication threads share.
pub(crate) struct ReplicationContext {
    pub(crate) context: Arc<NodeContext>,
    pub(crate) replica_manager: Arc<ReplicaManager>,
    pub(crate) replicas: Arc<ReplicaFetcherManager>,
    pub(crate) remote_logs: Option<Arc<RemoteLogManager>>,
}

impl ReplicationContext {
    /// Returns how long a throttled follower must pause, at most [`MAX_THROTTLE_DELAY`], or `None` if it is not
    /// throttled.
    pub(crate) fn throttle_delay(&self, partition: &Partition) -> Option<Duration> {
        let throttle = &self.replicas.throttle;
        if !throttle.is_enabled() {
            return None;
        }

        let context = &self.context;
        let image = context.quorum.borrow_image();
        let now = context.clock.monotonic();

        let wait = throttle.required_delay(
            ReplicationRole::Follower,
            &image,
            &partition.tp,
            context.node_id,
            now,
        )?;
        Some(wait.min(MAX_THROTTLE_DELAY))
    }
}
