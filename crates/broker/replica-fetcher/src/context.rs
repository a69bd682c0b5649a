//! The subsystems that the tasks of the replication threads share.

use crate::manager::ReplicaFetcherManager;
use node_context::NodeContext;
use partition::ReplicaManager;
use remote_log_runtime::RemoteLogManager;
use std::sync::Arc;

/// The subsystems that the tasks of the replication threads share.
pub(crate) struct ReplicationContext {
    pub(crate) context: Arc<NodeContext>,
    pub(crate) replica_manager: Arc<ReplicaManager>,
    pub(crate) replicas: Arc<ReplicaFetcherManager>,
    pub(crate) remote_logs: Option<Arc<RemoteLogManager>>,
}
