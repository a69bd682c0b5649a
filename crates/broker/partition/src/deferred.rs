//! Creates and removes many partition directories in steps, so that a failover never waits for more than one step.
//!
//! A metadata update creates or renames at most one step's worth of directories before it is published. A topic that
//! does not fit is deferred as a whole, so a small topic is ready at once, even while a large one is being created.
//!
//! A deferred replica has never had a record, so it is in the same state as one whose creation a crash interrupted.
//! Requests for it fail with `NOT_LEADER_OR_FOLLOWER`, as in Kafka. It is created from the latest metadata, so it is
//! skipped if its topic has been deleted or the replica reassigned in the meantime.
//!
//! Nothing is deferred during startup. The controller must know which logs have lost records before it unfences the
//! broker, and a directory that no partition has opened by then counts as a stray.

use crate::PartitionRegistry;
use crate::keys::partition_key;
use crate::placement::UnopenedPartition;
use crate::unsynced_renames::UnsyncedRenames;
use config::NodeConfig;
use metadata::{MetadataChanges, MetadataImage};
use std::collections::{BTreeSet, VecDeque};
use types::{TopicIdPartition, Uuid};

/// The replicas that wait to be created, by topic ID and index. Each is listed once.
#[derive(Default)]
pub(crate) struct DeferredReplicas {
    /// The order of creation. It is the same on all brokers, so followers are ready at about the same time as leaders.
    queue: VecDeque<TopicIdPartition>,
    /// The replicas in `queue`, and those that the current step is creating.
    keys: BTreeSet<TopicIdPartition>,
}

impl DeferredReplicas {
    /// Removes up to `count` replicas from the queue. They count as deferred until [`Self::finish_batch`] is called.
    fn start_batch(&mut self, count: usize) -> Vec<TopicIdPartition> {
        let count = self.queue.len().min(count);
        self.queue.drain(..count).collect()
    }

    fn finish_batch(&mut self, batch: &[TopicIdPartition]) {
        for key in batch {
            self.keys.remove(key);
        }

        if self.queue.is_empty() {
            // Release the memory of the queue.
            *self = Self::default();
        }
    }
}

impl PartitionRegistry {
    /// Returns the partitions of one topic that must be opened now, and subtracts their number from `allowance`. If
    /// they exceed it, defers them all.
    pub(crate) fn admit_or_defer<'i>(
        &self,
        mut missing: Vec<UnopenedPartition<'i>>,
        allowance: &mut usize,
        dirs_per_step: usize,
    ) -> Vec<UnopenedPartition<'i>> {
        let mut deferred = self.deferred.lock();
        missing.retain(|partition| !deferred.keys.contains(&partition.key()));

        if missing.len() <= *allowance {
            *allowance -= missing.len();
            return missing;
        }

        let keys = missing.iter().map(UnopenedPartition::key);
        deferred.keys.extend(keys.clone());

        // A topic that takes only one step does not wait for the large ones.
        if missing.len() <= dirs_per_step {
            for key in keys.rev() {
                deferred.queue.push_front(key);
            }
        } else {
            deferred.queue.extend(keys);
        }

        Vec::new()
    }

    /// Returns whether a replica waits to be created. It stops waiting only after it is online, or has failed.
    pub(crate) fn is_deferred(&self, id: Uuid, index: i32) -> bool {
        self.deferred
            .lock()
            .keys
            .contains(&partition_key(id, index))
    }

    /// Returns whether [`PartitionRegistry::run_deferred_step`] has work to do.
    pub fn has_deferred_work(&self) -> bool {
        let has_replicas = !self.deferred.lock().queue.is_empty();
        has_replicas || self.has_deleted_dirs()
    }

    /// Renames up to `dirs_per_step` directories of deleted topics. If there are none, creates up to that many replicas
    /// instead. `image` must be the metadata that was last applied.
    ///
    /// Returns the partitions that may have come online, which replica fetchers and coordinators must check.
    pub fn run_deferred_step(
        &self,
        config: &NodeConfig,
        image: &MetadataImage,
        dirs_per_step: usize,
    ) -> MetadataChanges {
        let _applying = self.strays.metadata_lock.lock();
        let mut changes = MetadataChanges::default();
        let mut renamed = UnsyncedRenames::default();

        // Finish the renames first, because a deferred replica may need the name of a deleted one.
        if self.has_deleted_dirs() {
            self.rename_next_deleted_dirs(dirs_per_step, &mut renamed);
            self.finish_removals(&renamed);
            return changes;
        }

        let batch = self.deferred.lock().start_batch(dirs_per_step);
        for key in &batch {
            changes.mark_partition(key.topic_id, key.partition.0);
        }

        let mut missing = Vec::new();
        for id in &changes.topics {
            if let Some(topic) = image.topics().by_id(*id) {
                missing.extend(self.apply_leadership(config, image, topic, &changes, &mut renamed));
            }
        }
        self.finish_removals(&renamed);
        self.open_all(missing);

        self.deferred.lock().finish_batch(&batch);
        changes
    }
}
