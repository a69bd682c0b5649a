//! Replication between nodes: a node fetches the partitions that other nodes lead and, as a leader, proposes ISR
//! changes to the controller.
//!
//! All of this runs on dedicated threads, since none of it responds to clients and most of it waits for a leader's
//! records or for the disk.

mod alter_partition;
mod disk_sync;
mod fetcher;
mod mailbox;
mod repair;
mod status;
mod threads;
mod throttle;

use alter_partition::AlterPartitionQueue;
use config::NodeConfig;
use mailbox::LeaderMailboxes;
use metadata::{MetadataChanges, MetadataImage};
use network::PeerTransport;
use node_context::{DynamicConfig, NodeContext};
use parking_lot::Mutex;
use partition::ReplicaManager;
use partition::keys::{partition_key, topic_range};
use partition::partition::Partition;
use remote_log_runtime::RemoteLogManager;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use threads::FetcherThreads;
use tokio::sync::{Notify, watch};
use types::{NodeId, TopicIdPartition, Uuid};

pub use disk_sync::FollowerSyncMode;
pub use status::replica_statuses;
pub use throttle::{ReplicationRole, ReplicationThrottle, THROTTLED_FETCH_BYTES_MAX};

/// The upper limit of `num.replica.fetchers`.
const MAX_FETCHERS_PER_LEADER: usize = 256;

/// The subsystems that the tasks of the replication threads share.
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
    leader_by_partition: Mutex<BTreeMap<TopicIdPartition, NodeId>>,
    /// The partition changes for each leader's fetchers.
    mailboxes: Mutex<BTreeMap<NodeId, Arc<LeaderMailboxes>>>,
    /// `num.replica.fetchers`.
    fetchers_per_leader: watch::Sender<usize>,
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
        Arc::new(Self {
            node: NodeId(config.node_id),
            leader_by_partition: Mutex::default(),
            mailboxes: Mutex::default(),
            fetchers_per_leader: watch::Sender::new(1),
            has_new: Notify::new(),
            alter_partition_queue: AlterPartitionQueue::default(),
            peers,
            throttle: ReplicationThrottle::new(config),
        })
    }

    /// Applies the current broker configs.
    pub fn reconfigure(&self, config: &NodeConfig, image: &MetadataImage) {
        self.throttle.reconfigure(config, image);
        let configured = DynamicConfig::new(config, image).replica_fetchers();
        if configured > MAX_FETCHERS_PER_LEADER {
            tracing::warn!(
                configured,
                "num.replica.fetchers exceeds its limit; using {MAX_FETCHERS_PER_LEADER}"
            );
        }
        self.fetchers_per_leader
            .send_replace(configured.clamp(1, MAX_FETCHERS_PER_LEADER));
    }

    /// Returns the number of fetchers that replicate from each leader.
    pub fn fetchers_per_leader(&self) -> usize {
        *self.fetchers_per_leader.borrow()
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

            for (index, registration) in changes.partitions_of(topic) {
                let leader = self.leader_to_follow(registration);
                self.assign_to_fetcher(partition_key(*id, index), leader, || find(*id, index));
            }
        }
    }

    /// Returns the leader from which this node must fetch a partition, if it is one of the partition's followers.
    fn leader_to_follow(&self, registration: &metadata::PartitionRegistration) -> Option<NodeId> {
        let has_other_leader =
            registration.leader != self.node && registration.leader != NodeId::NONE;
        let is_follower = has_other_leader && registration.replicas.contains(&self.node);
        is_follower.then_some(registration.leader)
    }

    /// Assigns a partition to the fetcher for `leader`, or stops fetching it if `None`.
    fn assign_to_fetcher(
        &self,
        key: TopicIdPartition,
        leader: Option<NodeId>,
        find_partition: impl FnOnce() -> Option<Arc<Partition>>,
    ) {
        let mut leader_by_partition = self.leader_by_partition.lock();

        // Fast path: the partition is not being fetched and does not need to be. This is the common case, because most
        // partitions have only one replica.
        if leader.is_none() && !leader_by_partition.contains_key(&key) {
            return;
        }

        let old_leader = leader_by_partition.remove(&key);
        if let Some(old_leader) = old_leader
            && leader != Some(old_leader)
        {
            self.mailbox_for_leader(old_leader).remove(key);
        }

        if let Some(leader) = leader
            && let Some(partition) = find_partition()
        {
            leader_by_partition.insert(key, leader);
            self.mailbox_for_leader(leader).add(key, partition);
        }
    }

    fn remove_topic(&self, id: Uuid) {
        let removed: Vec<(TopicIdPartition, NodeId)> = self
            .leader_by_partition
            .lock()
            .extract_if(topic_range(id), |_, _| true)
            .collect();

        for (key, leader) in removed {
            self.mailbox_for_leader(leader).remove(key);
        }
    }

    fn mailbox_for_leader(&self, leader: NodeId) -> Arc<LeaderMailboxes> {
        let mut by_leader = self.mailboxes.lock();
        let mailboxes = by_leader.entry(leader).or_insert_with(|| {
            self.has_new.notify_one();
            Arc::new(LeaderMailboxes::new(self.fetchers_per_leader()))
        });
        Arc::clone(mailboxes)
    }

    /// Runs the replica fetchers and the AlterPartition sender until the future is dropped. The caller must provide a
    /// context in which thread-local tasks can be spawned.
    ///
    /// `cores` is the number of the machine's cores, from which the number of threads follows. With `None`, everything
    /// runs on the calling thread. Other threads stop when the caller's tasks are dropped.
    pub async fn run(
        self: Arc<Self>,
        replica_manager: Arc<ReplicaManager>,
        remote_logs: Option<Arc<RemoteLogManager>>,
        syncs: FollowerSyncMode,
        cores: Option<usize>,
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

        let threads = Rc::new(FetcherThreads::new(Arc::clone(&deps), syncs, cores));
        let mut followed_leaders = BTreeSet::new();
        loop {
            let leaders = deps.replicas.mailboxes.lock().clone();
            for (leader, mailboxes) in leaders {
                let is_new = followed_leaders.insert(leader);
                if is_new {
                    tokio::task::spawn_local(Rc::clone(&threads).run_fetchers(leader, mailboxes));
                }
            }

            deps.replicas.has_new.notified().await;
        }
    }
}
