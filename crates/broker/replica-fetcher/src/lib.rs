//! Replication between nodes: a node copies the partitions that others lead, and as a leader it asks the controller for
//! changes of who is in sync.
//!
//! All of it runs on one thread of its own, since nothing of it is answered to a client, and most of it waits: for a
//! leader's records, and for the disk.

mod durable;
mod fetcher;
mod in_sync;
mod throttle;

use config::NodeConfig;
use durable::Commits;
use fetcher::{Fetcher, Line};
use in_sync::InSync;
use metadata::{Changes, MetadataImage};
use network::Peers;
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

pub use durable::Syncs;
pub use throttle::{Side, Throttle};

/// A partition by its topic's id and its index.
type Key = (Uuid, i32);

/// The subsystems that the tasks of the replication thread share.
struct Dependencies {
    context: Arc<NodeContext>,
    manager: Arc<ReplicaManager>,
    replicas: Arc<Replicas>,
    tiers: Option<Arc<RemoteLogManager>>,
}

/// The replicas that this node copies, and those that it leads.
pub struct Replicas {
    node: NodeId,
    /// The node that each partition is copied from.
    copied: Mutex<BTreeMap<Key, NodeId>>,
    /// The partitions that are copied from each node, as its copier knows them.
    lines: Mutex<BTreeMap<NodeId, Arc<Line>>>,
    /// A leader was added.
    has_new: Notify,
    /// The ISR changes to propose to the controller.
    pub in_sync: InSync,
    /// The connections to leaders.
    pub peers: Arc<dyn Peers>,
    /// The replication quotas (KIP-73).
    pub throttle: Throttle,
}

impl Replicas {
    /// Creates the state of a node that follows no leader yet.
    pub fn new(config: &NodeConfig, peers: Arc<dyn Peers>) -> Arc<Self> {
        let (copied, lines, has_new, in_sync) = Default::default();
        let (node, throttle) = (NodeId(config.node_id), Throttle::new(config));
        Arc::new(Self { node, copied, lines, has_new, in_sync, peers, throttle })
    }

    /// Follows a change of the metadata, after the partitions have.
    pub fn publish(
        &self,
        image: &MetadataImage,
        changes: &Changes,
        find: impl Fn(Uuid, i32) -> Option<Arc<Partition>>,
    ) {
        for id in &changes.topics {
            let Some(topic) = image.topics().by_id(*id) else {
                self.forget_topic(*id);
                continue;
            };
            for (index, registration) in topic.partitions_from(0) {
                let follows = registration.replicas.contains(&self.node) && registration.leader != self.node;
                let leader = Some(registration.leader).filter(|leader| follows && *leader != NodeId::NONE);
                self.assign((*id, index), leader, || find(*id, index));
            }
        }
    }

    /// Copies a partition from `leader` from now on, or from nobody.
    fn assign(&self, key: Key, leader: Option<NodeId>, partition: impl FnOnce() -> Option<Arc<Partition>>) {
        let mut copied = self.copied.lock();
        // Most partitions of most nodes have one replica.
        if leader.is_none() && !copied.contains_key(&key) {
            return;
        }
        let before = copied.remove(&key);
        if let Some(line) = before.filter(|before| Some(*before) != leader).map(|before| self.line(before)) {
            line.remove(key);
        }
        if let Some((leader, partition)) = leader.zip(partition()) {
            copied.insert(key, leader);
            self.line(leader).add(key, partition);
        }
    }

    fn forget_topic(&self, id: Uuid) {
        let gone: Vec<(Key, NodeId)> = self.copied.lock().extract_if((id, 0)..=(id, i32::MAX), |_, _| true).collect();
        gone.into_iter().for_each(|(key, leader)| self.line(leader).remove(key));
    }

    fn line(&self, leader: NodeId) -> Arc<Line> {
        let mut lines = self.lines.lock();
        let line = lines.entry(leader).or_insert_with(|| {
            self.has_new.notify_one();
            Arc::default()
        });
        Arc::clone(line)
    }

    /// Copies and asks, until it is dropped. Has to run where local tasks can be spawned.
    pub async fn run(
        self: Arc<Self>,
        manager: Arc<ReplicaManager>,
        tiers: Option<Arc<RemoteLogManager>>,
        syncs: Syncs,
    ) {
        let deps = Arc::new(Dependencies { context: Arc::clone(&manager.context), manager, replicas: self, tiers });
        let _vital = deps.context.halt.on_panic("replication");
        deps.replicas.peers.run_on_this_loop();
        tokio::task::spawn_local(in_sync::run(Arc::clone(&deps)));
        let (mut known, commits) = (BTreeSet::new(), Rc::new(Commits::new(syncs)));
        loop {
            let lines = deps.replicas.lines.lock().clone();
            for (leader, line) in lines {
                if known.insert(leader) {
                    tokio::task::spawn_local(Fetcher::new(Arc::clone(&deps), leader, line, Rc::clone(&commits)).run());
                }
            }
            deps.replicas.has_new.notified().await;
        }
    }
}
