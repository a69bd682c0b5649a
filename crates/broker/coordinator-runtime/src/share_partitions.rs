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
use config::{NodeConfig, keys};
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
            usize::try_from(config.get(keys::GROUP_SHARE_MAX_SHARE_SESSIONS)).unwrap_or(usize::MAX);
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
        let manager = &coordinators.replica_manager;
        let partition = manager.partition_by_id(key.topic, key.partition)?;
        let (leader, epoch) = partition.leader_and_epoch();
        if leader != coordinators.context.node_id {
            return Err(not_leader_error(leader));
        }

        let mut partitions = self.partitions.lock();
        // State from an earlier leader epoch is outdated, because another leader may have changed it since.
        if let Some(cached) = partitions.get(key)
            && cached.matches_partition(&partition, epoch)
        {
            return Ok(Arc::clone(cached));
        }

        let share_partition = Arc::new(HostedSharePartition::new(key.clone(), partition, epoch));
        if let Some(outdated) = partitions.insert(key.clone(), Arc::clone(&share_partition)) {
            outdated.close(&not_leader_error(NodeId::NONE));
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
        if let Some(cached) = partitions.get(&share_partition.key)
            && Arc::ptr_eq(cached, share_partition)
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
        let was_last_member = !sessions.has_group(group);
        drop(sessions);

        if ended.is_none() {
            return;
        }

        for share_partition in self.partitions_of_group(group) {
            share_partition.release_member(coordinators, member);
            if was_last_member {
                // An administrator may now alter the start offset, which would make the cached state stale.
                self.evict_if_unused(coordinators, &share_partition);
            }
        }
    }

    /// Returns the cached share partitions of a group.
    fn partitions_of_group(&self, group: &Arc<str>) -> Vec<Arc<HostedSharePartition>> {
        let first_key = SharePartitionKey {
            group: Arc::clone(group),
            topic: types::Uuid::ZERO,
            partition: i32::MIN,
        };

        let partitions = self.partitions.lock();
        partitions
            .range(first_key..)
            .take_while(|(key, _)| key.group == *group)
            .map(|(_, share_partition)| Arc::clone(share_partition))
            .collect()
    }

    /// Returns the cached share partitions that match `predicate`, so that the caller can use them without the lock.
    fn partitions_matching(
        &self,
        predicate: impl Fn(&HostedSharePartition) -> bool,
    ) -> Vec<Arc<HostedSharePartition>> {
        let partitions = self.partitions.lock();
        partitions
            .values()
            .filter(|share_partition| predicate(share_partition))
            .cloned()
            .collect()
    }

    /// Evicts a share partition if its group has no members on this node. The cached state could otherwise become
    /// stale, because an administrator can alter the start offset while the group is not consuming.
    /// A share partition with pending dead-letter records is kept until they are written.
    fn evict_if_unused(
        &self,
        coordinators: &Coordinators,
        share_partition: &Arc<HostedSharePartition>,
    ) {
        let limits = share_partition.settings(coordinators).limits;
        let has_dead_letters = share_partition.with_state(coordinators, |share| {
            let has_dead_letters = !share.pending_dead_letters(&limits).is_empty();
            let wakes_waiters = false;
            (has_dead_letters, wakes_waiters)
        });
        if matches!(has_dead_letters, Ok(Some(true))) {
            return;
        }

        let has_members = self.sessions().has_group(&share_partition.key.group);
        if !has_members {
            let reason = "the group has no members on this broker";
            let error = ApiError::new(ErrorCode::UnknownTopicOrPartition, reason);
            self.evict(share_partition, &error);
        }
    }

    /// Applies a metadata change, evicting the share partitions that this node no longer leads. Call this after the
    /// change has been applied to this node's topic partitions.
    pub fn on_metadata_update(&self, image: &MetadataImage, changes: &MetadataChanges) {
        for (kind, group) in &changes.configs {
            if *kind == settings::GROUP_CONFIGS {
                self.warn_of_unusable_dead_letter_topic(image, group);
            }
        }

        let is_disabled = changes.features && image.feature_level(metadata::SHARE_VERSION) == 0;
        if changes.topics.is_empty() && !is_disabled {
            return;
        }

        let affected = self.partitions_matching(|share_partition| {
            let key = &share_partition.key;
            is_disabled || changes.has_partition(key.topic, key.partition)
        });
        for share_partition in affected {
            if is_disabled || !share_partition.is_still_leader() {
                self.evict(&share_partition, &not_leader_error(NodeId::NONE));
            }
        }
    }

    fn warn_of_unusable_dead_letter_topic(&self, image: &MetadataImage, group: &str) {
        let Some(target) = self.settings(image, group).dead_letter_target else {
            return;
        };

        if let Some(reason) =
            dead_letters::topic_rejection_reason(&self.config, image, &target.topic)
        {
            tracing::warn!(%group, topic = %target.topic, "the group cannot write dead letters: {reason}");
        }
    }

    /// Releases expired acquisition locks. Returns the time at which the coordinator thread should call this again.
    pub fn run_once(&self, coordinators: &Arc<Coordinators>) -> Option<MonotonicTime> {
        let now = coordinators.context.clock.monotonic();
        let due =
            self.partitions_matching(|share_partition| share_partition.may_have_expired_locks(now));
        for share_partition in &due {
            share_partition.release_expired_locks(coordinators, now);
        }

        let next_dead_letter_write = self.dead_letter_queue.write_due(coordinators);

        let partitions = self.partitions.lock();
        let lock_expiries = partitions
            .values()
            .filter_map(|share_partition| share_partition.next_lock_expiry());
        lock_expiries.chain(next_dead_letter_write).min()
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
