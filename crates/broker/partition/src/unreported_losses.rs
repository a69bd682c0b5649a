//! Stores the losses of records that the controller may not know of, so that a replica does not pass for complete
//! after the next restart (docs/rfcs/0003-damaged-replicas.md).
//!
//! Each loss is an entry in the high watermark checkpoint, with the offset up to which the replica had records. It is
//! separate from the partition's own entry, because the records that the replica fetches in their place may not be
//! committed. Kafka ignores it.

use types::TopicPartition;

/// The prefix of the topic name in such an entry. No valid topic name has it.
const PREFIX: &str = "#lost:";

/// Returns the key of the checkpoint entry for a loss in `tp`.
pub(crate) fn checkpoint_key(tp: &TopicPartition) -> TopicPartition {
    TopicPartition::new(format!("{PREFIX}{}", tp.topic), tp.partition.0)
}

/// Returns the partition whose loss a checkpoint entry records, or `None` for any other entry.
#[must_use]
pub fn partition_of(key: &TopicPartition) -> Option<TopicPartition> {
    let topic = key.topic.strip_prefix(PREFIX)?;
    Some(TopicPartition::new(topic, key.partition.0))
}
