//! Assigns the partitions that this node follows to the fetchers of their leaders.

use crate::alter_partition_queue::AlterPartitionQueue;
use crate::mailbox::LeaderMailboxes;
use crate::throttle::ReplicationThrottle;
use config::NodeConfig;
use metadata::{MetadataChanges, MetadataImage};
use network::PeerTransport;
use node_context::DynamicConfig;
use parking_lot::Mutex;
use partition::keys::{partition_key, topic_range};
use partition::partition::Partition;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::{Notify, watch};
use types::{NodeId, TopicIdPartition, Uuid};

/// The upper limit of `num.replica.fetchers`.
pub(crate) const MAX_FETCHERS_PER_LEADER: usize = 256;

/// The replication state of the partitions that this node follows and leads.
pub struct ReplicaFetcherManager {
    node: NodeId,
    /// The leader that each partition is fetched from.
    leader_by_partition: Mutex<BTreeMap<TopicIdPartition, NodeId>>,
    /// The partition changes for each leader's fetchers.
    pub(crate) mailboxes: Mutex<BTreeMap<NodeId, Arc<LeaderMailboxes>>>,
    /// `num.replica.fetchers`.
    pub(crate) fetchers_per_leader: watch::Sender<usize>,
    /// Notified when this node starts following a leader that has no fetcher yet.
    pub(crate) has_new: Notify,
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
}
