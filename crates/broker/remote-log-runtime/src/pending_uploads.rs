//! The uploads that this node has recorded as started but has not finished.
//!
//! A failed upload is retried under its original remote segment ID. Kafka uses a new ID for each attempt, which adds
//! three records to `__remote_log_metadata`, a topic that is retained forever. Reusing the ID is safe because the
//! attempts write interchangeable objects, and because no object is deleted between them.

use remote_log::layout::Indexes;
use remote_log::{RemoteSegment, RemoteTopicPartition};
use remote_storage::DataKey;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;
use std::sync::Arc;
use types::{TopicIdPartition, Uuid};

/// Everything that determines the objects of an upload, apart from the records, which no longer change.
pub(super) struct PendingUpload {
    pub(super) tp: Arc<RemoteTopicPartition>,
    pub(super) segment: RemoteSegment,
    pub(super) data_key: DataKey,
    indexes_hash: u64,
}

impl PendingUpload {
    pub(super) fn new(
        tp: Arc<RemoteTopicPartition>,
        segment: RemoteSegment,
        indexes: &Indexes,
        data_key: DataKey,
    ) -> Self {
        PendingUpload {
            tp,
            segment,
            data_key,
            indexes_hash: hash_indexes(indexes),
        }
    }

    /// Returns whether uploading `segment` with `indexes` would write the same data as this upload.
    pub(super) fn matches(&self, segment: &RemoteSegment, indexes: &Indexes) -> bool {
        let RemoteSegment { id, updated_at, .. } = self.segment;
        let with_same_id = RemoteSegment {
            id,
            updated_at,
            ..segment.clone()
        };

        self.segment == with_same_id && self.indexes_hash == hash_indexes(indexes)
    }
}

fn hash_indexes(
    Indexes {
        offsets,
        timestamp_index,
        producers,
        epochs,
        aborted,
    }: &Indexes,
) -> u64 {
    let mut hasher = DefaultHasher::new();
    (offsets, timestamp_index, producers, epochs, aborted).hash(&mut hasher);
    hasher.finish()
}

/// The pending upload of each partition. An upload is in progress while its task holds a reference to it.
#[derive(Default)]
pub(super) struct PendingUploads(BTreeMap<TopicIdPartition, Rc<PendingUpload>>);

impl PendingUploads {
    pub(super) fn get(&self, key: TopicIdPartition) -> Option<Rc<PendingUpload>> {
        self.0.get(&key).cloned()
    }

    pub(super) fn insert(&mut self, key: TopicIdPartition, upload: Rc<PendingUpload>) {
        self.0.insert(key, upload);
    }

    pub(super) fn remove(&mut self, key: TopicIdPartition) {
        self.0.remove(&key);
    }

    /// Returns whether a task is uploading the segment `id` right now.
    pub(super) fn is_in_progress(&self, key: TopicIdPartition, id: Uuid) -> bool {
        self.0
            .get(&key)
            .is_some_and(|upload| upload.segment.id == id && Rc::strong_count(upload) > 1)
    }

    /// Removes and returns the failed uploads of the partitions that this node no longer uploads for.
    pub(super) fn take_abandoned(
        &mut self,
        will_retry: impl Fn(TopicIdPartition) -> bool,
    ) -> Vec<Rc<PendingUpload>> {
        let abandoned = self.0.extract_if(.., |key, upload| {
            let is_in_progress = Rc::strong_count(upload) > 1;
            !is_in_progress && !will_retry(*key)
        });
        abandoned.map(|(_, upload)| upload).collect()
    }
}
