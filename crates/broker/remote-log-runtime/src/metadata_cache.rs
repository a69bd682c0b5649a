//! The remote log metadata that this node has read.

use crate::partitions::metadata_partition_of;
use remote_log::{RemoteLog, RemoteSegment, RemoteTopicPartition};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::{Offset, TopicIdPartition, Uuid};

/// The remote log metadata read so far.
#[derive(Default)]
pub(crate) struct RemoteMetadataCache {
    pub(crate) logs: BTreeMap<TopicIdPartition, (Arc<RemoteTopicPartition>, RemoteLog)>,
    /// The offset up to which each partition's remote segments have been deleted ([`RemoteLog::deleted_end`]). It is
    /// kept even after the partition's entry in `logs` has been removed.
    pub(crate) deleted_end_offsets: BTreeMap<TopicIdPartition, Offset>,
    /// The topic definitions (partition count, replication factor and configs) read from the metadata records, as JSON.
    /// They are used to restore deleted topics.
    pub(crate) topic_definitions: BTreeMap<TopicIdPartition, Box<str>>,
    /// The followers that have yet to replicate a remote segment, each with the end offset of that segment.
    pub(crate) lagging_followers: BTreeMap<TopicIdPartition, Offset>,
    /// The metadata partitions that are fully loaded, meaning that they have been read up to the end offset they had
    /// when reading started.
    pub(crate) complete: BTreeSet<i32>,
    /// The partition count of the metadata topic; 0 until it is known.
    pub(crate) partitions: i32,
}

impl RemoteMetadataCache {
    /// Returns whether the partition's remote log metadata is fully loaded, that is, up to the end offset at the time
    /// this node started reading it.
    pub(crate) fn is_complete(&self, key: TopicIdPartition) -> bool {
        self.partitions > 0 && self.complete.contains(&self.metadata_partition(key))
    }

    /// Returns the partition of the metadata topic that has the events of `key`.
    pub(crate) fn metadata_partition(&self, key: TopicIdPartition) -> i32 {
        metadata_partition_of(key, self.partitions)
    }

    /// Returns a partition's remote log, or `None` if it has no remote segments.
    pub(crate) fn log(&self, key: TopicIdPartition) -> Option<&RemoteLog> {
        self.logs.get(&key).map(|(_, log)| log)
    }

    /// Returns a partition with its topic name, or `None` if it has no remote segments.
    pub(crate) fn topic_partition(
        &self,
        key: TopicIdPartition,
    ) -> Option<Arc<RemoteTopicPartition>> {
        self.logs.get(&key).map(|(tp, _)| Arc::clone(tp))
    }

    pub(crate) fn segment(&self, key: TopicIdPartition, id: Uuid) -> Option<&RemoteSegment> {
        self.log(key)?.get(id)
    }

    pub(crate) fn deleted_end(&self, key: TopicIdPartition) -> Offset {
        self.deleted_end_offsets
            .get(&key)
            .copied()
            .unwrap_or_default()
    }
}
