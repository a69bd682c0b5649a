//! Describes a topic that a restore leaves in the bucket.

use backup::StoredTopic;
use types::Uuid;

/// A topic that has records in the bucket, and is not restored. Its objects are never deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnrestoredTopic {
    /// The name that the topic had.
    pub name: String,
    /// The ID that the topic had.
    pub id: Uuid,
    /// The size of its records in the bucket.
    pub bytes: u64,
    /// The latest backup that has the topic. `None` if only its segments are left.
    pub backup_id: Option<Uuid>,
}

impl From<&StoredTopic> for UnrestoredTopic {
    fn from(topic: &StoredTopic) -> UnrestoredTopic {
        UnrestoredTopic {
            name: topic.name.clone(),
            id: topic.id,
            bytes: topic.bytes,
            backup_id: None,
        }
    }
}
