//! Replication between nodes: a node fetches the partitions that other nodes lead and, as a leader, proposes ISR
//! changes to the controller.
//!
//! All of this runs on one dedicated thread, since none of it responds to clients and most of it waits for a leader's
//! records or for the disk.

mod alter_partition;
mod disk_sync;
mod fetcher;
mod repair;
mod response_limit;
mod status;
mod throttle;

use alter_partition::AlterPartitionQueue;
use config::NodeConfig;
use disk_sync::FetcherCommitState;
use fetcher::{Fetcher, FetcherMailbox};
use metadata::{MetadataChanges, MetadataImage};
use network::PeerTransport;
use node_context::NodeContext;
use parking_lot::Mutex;
use partition::ReplicaManager;
use partition::partition::Partition;
use remote_log_runtime::RemoteLogManager;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use tokio::sync::Notify;
use types::{NodeId, Uuid};

pub use disk_sync::FollowerSyncMode;
pub use status::replica_statuses;
pub use throttle::{ReplicationRole, ReplicationThrottle};

/// A partition, identified by topic ID and index.
type PartitionKey = (Uuid, i32);

/// The subsystems that the tasks of the replication thread share.
struct ReplicationContext {
    context: Arc<NodeContext>,
    replica_manager: Arc<ReplicaManager>,
    replicas: Arc<ReplicaFetcherManager>,
    remote_logs: Option<Arc<RemoteLogManager>>,
}

/// The replication state of the partitions that this node follows and leads.
pub struct ReplicaFetcherManager {
    node: NodeId,
    /// The leader that each partition is fetched from.
    leader_by_partition: Mutex<BTreeMap<PartitionKey, NodeId>>,
    /// The partition changes for each leader's fetcher.
    mailboxes: Mutex<BTreeMap<NodeId, Arc<FetcherMailbox>>>,
    /// Notified when this node starts following a leader that has no fetcher yet.
    has_new: Notify,
    /// The ISR changes to propose to the controller.
    pub alter_partition_queue: AlterPartitionQueue,
    /// The connections to leaders.
    pub peers: Arc<dyn PeerTransport>,
    /// The replication quotas (KIP-73).
    pub throttle: ReplicationThrottle,
}

impl ReplicaFetcherManager {
    /// Creates the state of a node that follows no leader yet.
    pub fn new(config: &NodeConfig, peers: Arc<dyn PeerTransport>) -> Arc<Self> {
        let (leader_by_partition, mailboxes, has_new, alter_partition_queue) = Default::default();
        let (node, throttle) = (NodeId(config.node_id), ReplicationThrottle::new(config));
        Arc::new(Self { node, leader_by_partition, mailboxes, has_new, alter_partition_queue, peers, throttle })
    }

    /// Updates replication after a metadata change. Call this after the node's partitions have applied the change.
    pub fn on_metadata_change(
        &self,
        image: &MetadataImage,
        changes: &MetadataChanges,
        find: impl Fn(Uuid, i32) -> Option<Arc<Partition>>,
    ) {
        for id in &changes.topics {
            let Some(topic) = image.topics().by_id(*id) else {
                self.remove_topic(*id);
                continue;
            };
            for (index, registration) in topic.partitions_from(0) {
                let follows = registration.replicas.contains(&self.node) && registration.leader != self.node;
                let leader = Some(registration.leader).filter(|leader| follows && *leader != NodeId::NONE);
                self.assign_to_fetcher((*id, index), leader, || find(*id, index));
            }
        }
    }

    /// Assigns a partition to the fetcher for `leader`, or stops fetching it if `None`.
    fn assign_to_fetcher(
        &self,
        key: PartitionKey,
        leader: Option<NodeId>,
        partition: impl FnOnce() -> Option<Arc<Partition>>,
    ) {
        let mut copied = self.leader_by_partition.lock();
        // Fast path: the partition is not being fetched and does not need to be. This is the common case, because most
        // partitions have only one replica.
        if leader.is_none() && !copied.contains_key(&key) {
            return;
        }
        let before = copied.remove(&key);
        if let Some(line) =
            before.filter(|before| Some(*before) != leader).map(|before| self.mailbox_for_leader(before))
        {
            line.remove(key);
        }
        if let Some((leader, partition)) = leader.zip(partition()) {
            copied.insert(key, leader);
            self.mailbox_for_leader(leader).add(key, partition);
        }
    }

    fn remove_topic(&self, id: Uuid) {
        let removed: Vec<(PartitionKey, NodeId)> =
            self.leader_by_partition.lock().extract_if((id, 0)..=(id, i32::MAX), |_, _| true).collect();
        removed.into_iter().for_each(|(key, leader)| self.mailbox_for_leader(leader).remove(key));
    }

    fn mailbox_for_leader(&self, leader: NodeId) -> Arc<FetcherMailbox> {
        let mut lines = self.mailboxes.lock();
        let line = lines.entry(leader).or_insert_with(|| {
            self.has_new.notify_one();
            Arc::default()
        });
        Arc::clone(line)
    }

    /// Runs the replica fetchers and the AlterPartition sender until the future is dropped. The caller must provide a
    /// context in which thread-local tasks can be spawned.
    pub async fn run(
        self: Arc<Self>,
        replica_manager: Arc<ReplicaManager>,
        remote_logs: Option<Arc<RemoteLogManager>>,
        syncs: FollowerSyncMode,
    ) {
        let deps = Arc::new(ReplicationContext {
            context: Arc::clone(&replica_manager.context),
            replica_manager,
            replicas: self,
            remote_logs,
        });
        let _panic_guard = deps.context.halt.panic_guard("replication");
        deps.replicas.peers.use_current_runtime();
        tokio::task::spawn_local(alter_partition::run(Arc::clone(&deps)));
        tokio::task::spawn_local(repair::run(Arc::clone(&deps)));
        let (mut known, commits) = (BTreeSet::new(), Rc::new(FetcherCommitState::new(syncs)));
        loop {
            let lines = deps.replicas.mailboxes.lock().clone();
            for (leader, line) in lines {
                if known.insert(leader) {
                    tokio::task::spawn_local(Fetcher::new(Arc::clone(&deps), leader, line, Rc::clone(&commits)).run());
                }
            }
            deps.replicas.has_new.notified().await;
        }
    }
}
