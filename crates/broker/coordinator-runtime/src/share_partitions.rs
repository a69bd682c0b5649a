//! Share groups (KIP-932) on this node: the share partitions that it leads and the members that fetch from it.
//!
//! A share partition is loaded from the share coordinator when the first member of a group fetches it. It is evicted
//! when the group has no more members on this node or the node loses leadership. Acquisition locks expire on the
//! coordinator thread. Lock order: sessions, partitions, one share partition's state, then the underlying partition.

mod connection;
mod dead_letters;
mod hosted_partition;
pub mod persister;
mod settings;

pub use connection::ConnectionShareSessions;
pub use hosted_partition::{HostedSharePartition, persist};
pub use settings::{ShareGroupDefaults, ShareGroupSettings};

use crate::Coordinators;
use config::NodeConfig;
use dead_letters::DeadLetterWriteQueue;
use metadata::{MetadataChanges, MetadataImage};
use parking_lot::{Mutex, MutexGuard};
use share_coordinator::{Sessions, SharePartitionKey};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use types::{ApiError, ErrorCode, MonotonicTime, NodeId};

/// The share partitions and share sessions on this node.
pub struct SharePartitionManager {
    sessions: Mutex<Sessions>,
    partitions: Mutex<BTreeMap<SharePartitionKey, Arc<HostedSharePartition>>>,
    pub(crate) defaults: ShareGroupDefaults,
    dead_letter_queue: DeadLetterWriteQueue,
    config: Arc<NodeConfig>,
    connections: AtomicU64,
}

impl SharePartitionManager {
    /// Creates a manager with no share partitions.
    pub fn new(config: &Arc<NodeConfig>) -> Arc<Self> {
        let sessions_max =
            usize::try_from(config.get_i64("group.share.max.share.sessions")).unwrap_or(usize::MAX);
        Arc::new(Self {
            sessions: Mutex::new(Sessions::new(sessions_max)),
            partitions: Mutex::default(),
            defaults: ShareGroupDefaults::new(config),
            dead_letter_queue: DeadLetterWriteQueue::default(),
            config: Arc::clone(config),
            connections: AtomicU64::new(0),
        })
    }

    /// Locks the share sessions.
    pub fn sessions(&self) -> MutexGuard<'_, Sessions> {
        self.sessions.lock()
    }

    /// Returns a group's effective settings.
    pub fn settings(&self, image: &MetadataImage, group: &str) -> ShareGroupSettings {
        self.defaults.for_group(image, group)
    }

    /// Returns the share partition for `key`, if it is cached.
    pub fn get_cached(&self, key: &SharePartitionKey) -> Option<Arc<HostedSharePartition>> {
        self.partitions.lock().get(key).cloned()
    }

    /// Returns the share partition for `key`. The first call starts loading its state from the share coordinator. Must
    /// be called on an event loop.
    ///
    /// # Errors
    /// Fails if this node does not lead the partition.
    pub fn get_or_load(
        &self,
        coordinators: &Arc<Coordinators>,
        key: &SharePartitionKey,
    ) -> Result<Arc<HostedSharePartition>, ApiError> {
        let partition = coordinators
            .replica_manager
            .partition_by_id(key.topic, key.partition)?;
        let (leader, epoch) = partition.leader_and_epoch();
        if leader != coordinators.context.node_id {
            return Err(not_leader_error(leader));
        }
        let mut partitions = self.partitions.lock();
        if let Some(known) = partitions
            .get(key)
            .filter(|known| known.matches_partition(&partition, epoch))
        {
            return Ok(Arc::clone(known));
        }
        let share_partition = Arc::new(HostedSharePartition::new(key.clone(), partition, epoch));
        if let Some(before) = partitions.insert(key.clone(), Arc::clone(&share_partition)) {
            before.close(&not_leader_error(NodeId::NONE));
        }
        drop(partitions);
        tokio::task::spawn_local(hosted_partition::load_share_partition(
            Arc::clone(coordinators),
            Arc::clone(&share_partition),
        ));
        Ok(share_partition)
    }

    /// Evicts a share partition, so that it is reloaded on next use.
    pub fn evict(&self, share_partition: &Arc<HostedSharePartition>, reason: &ApiError) {
        let mut partitions = self.partitions.lock();
        if partitions
            .get(&share_partition.key)
            .is_some_and(|known| Arc::ptr_eq(known, share_partition))
        {
            partitions.remove(&share_partition.key);
        }
        drop(partitions);
        share_partition.close(reason);
    }

    /// Ends a member's share session and releases the records that the member had acquired. Pass `connection` when a
    /// connection has closed, to end the session only if it belongs to that connection.
    pub fn end_member_session(
        &self,
        coordinators: &Arc<Coordinators>,
        group: &Arc<str>,
        member: &str,
        connection: Option<u64>,
    ) {
        let mut sessions = self.sessions.lock();
        let ended = match connection {
            Some(connection) => sessions.close_if_on_connection(group, member, connection),
            None => sessions.end(group, member),
        };
        let is_last = !sessions.has_group(group);
        drop(sessions);
        if ended.is_none() {
            return;
        }
        let of_group: Vec<Arc<HostedSharePartition>> = {
            let partitions = self.partitions.lock();
            let from = SharePartitionKey {
                group: Arc::clone(group),
                topic: types::Uuid::ZERO,
                partition: i32::MIN,
            };
            partitions
                .range(from..)
                .take_while(|(key, _)| key.group == *group)
                .map(|(_, share_partition)| share_partition.clone())
                .collect()
        };
        for share_partition in of_group {
            share_partition.release_member(coordinators, member);
            if is_last {
                self.evict_if_unused(coordinators, &share_partition);
            }
        }
    }

    /// Evicts a share partition if its group has no members on this node. The cached state could otherwise become
    /// stale, because an administrator can alter the start offset while the group is not consuming.
    /// A share partition with pending dead-letter records is kept until they are written.
    fn evict_if_unused(
        &self,
        coordinators: &Coordinators,
        share_partition: &Arc<HostedSharePartition>,
    ) {
        let limits = self
            .settings(&coordinators.context.image(), &share_partition.key.group)
            .limits;
        let is_dying = share_partition.with_state(coordinators, |share| {
            (!share.pending_dead_letters(&limits).is_empty(), false)
        });
        if !matches!(is_dying, Ok(Some(true)))
            && !self.sessions().has_group(&share_partition.key.group)
        {
            self.evict(
                share_partition,
                &ApiError::new(
                    ErrorCode::UnknownTopicOrPartition,
                    "the group has no members on this broker",
                ),
            );
        }
    }

    /// Applies a metadata change, evicting the share partitions that this node no longer leads. Call this after the
    /// change has been applied to this node's topic partitions.
    pub fn on_metadata_update(&self, image: &MetadataImage, changes: &MetadataChanges) {
        for (_, group) in changes
            .configs
            .iter()
            .filter(|(kind, _)| *kind == settings::GROUP_CONFIGS)
        {
            if let Some(target) = self.settings(image, group).dead_letter_target
                && let Some(reason) =
                    dead_letters::topic_rejection_reason(&self.config, image, &target.topic)
            {
                tracing::warn!(%group, topic = %target.topic, "the group's dead-letter records will be lost: {reason}");
            }
        }
        let is_off = changes.features && image.feature_level(metadata::SHARE_VERSION) == 0;
        if changes.topics.is_empty() && !is_off {
            return;
        }
        let is_affected =
            |key: &SharePartitionKey| is_off || changes.has_partition(key.topic, key.partition);
        let affected: Vec<Arc<HostedSharePartition>> = self
            .partitions
            .lock()
            .values()
            .filter(|one| is_affected(&one.key))
            .cloned()
            .collect();
        for share_partition in affected {
            if is_off || !share_partition.is_still_leader() {
                self.evict(&share_partition, &not_leader_error(NodeId::NONE));
            }
        }
    }

    /// Releases expired acquisition locks. Returns the time at which the coordinator thread should call this again.
    pub fn run_once(&self, coordinators: &Arc<Coordinators>) -> Option<MonotonicTime> {
        let now = coordinators.context.clock.monotonic();
        let due: Vec<Arc<HostedSharePartition>> = {
            let partitions = self.partitions.lock();
            partitions
                .values()
                .filter(|share_partition| {
                    share_partition
                        .next_lock_expiry()
                        .is_some_and(|at| at <= now)
                })
                .cloned()
                .collect()
        };
        due.iter()
            .for_each(|share_partition| share_partition.release_expired_locks(coordinators, now));
        let dead_letters_due = self.dead_letter_queue.write_due(coordinators);
        self.partitions
            .lock()
            .values()
            .filter_map(|share_partition| share_partition.next_lock_expiry())
            .chain(dead_letters_due)
            .min()
    }

    /// Allocates an ID for a connection on which a share session starts.
    fn next_connection(&self) -> u64 {
        self.connections.fetch_add(1, Ordering::Relaxed)
    }
}

fn not_leader_error(leader: NodeId) -> ApiError {
    let reason = match leader {
        NodeId::NONE => "this node is no longer the partition leader".to_owned(),
        leader => format!("node {leader} is the partition leader"),
    };
    ApiError::new(ErrorCode::NotLeaderOrFollower, reason)
}
