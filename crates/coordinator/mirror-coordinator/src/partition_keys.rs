//! Stores maps and sets whose keys contain a [`TopicPartition`], which is written as `["topic", index]`.

use serde::Serialize;
use serde::de::DeserializeOwned;
use types::TopicPartition;

/// A key that is stored as nested tuples.
pub(crate) trait PartitionKey: Ord {
    type Stored: Serialize + DeserializeOwned;

    fn to_stored(&self) -> Self::Stored;
    fn from_stored(stored: Self::Stored) -> Self;
}

impl PartitionKey for TopicPartition {
    type Stored = (String, i32);

    fn to_stored(&self) -> Self::Stored {
        (self.topic.to_string(), self.partition.0)
    }

    fn from_stored((topic, index): Self::Stored) -> Self {
        TopicPartition::new(topic, index)
    }
}

/// A group ID and a partition.
impl PartitionKey for (String, TopicPartition) {
    type Stored = (String, (String, i32));

    fn to_stored(&self) -> Self::Stored {
        let (group, partition) = self;
        (group.clone(), partition.to_stored())
    }

    fn from_stored((group, partition): Self::Stored) -> Self {
        (group, TopicPartition::from_stored(partition))
    }
}

/// Stores a map as a list of pairs, because JSON allows only strings as keys.
pub(crate) mod map {
    use super::PartitionKey;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};
    use std::collections::BTreeMap;

    pub(crate) fn serialize<K: PartitionKey, V: Serialize, S: Serializer>(
        map: &BTreeMap<K, V>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        to.collect_seq(map.iter().map(|(key, value)| (key.to_stored(), value)))
    }

    pub(crate) fn deserialize<'de, K, V, D>(from: D) -> Result<BTreeMap<K, V>, D::Error>
    where
        K: PartitionKey,
        V: Deserialize<'de>,
        D: Deserializer<'de>,
    {
        let pairs = Vec::<(K::Stored, V)>::deserialize(from)?.into_iter();
        Ok(pairs
            .map(|(key, value)| (K::from_stored(key), value))
            .collect())
    }
}

/// Stores a set as a list.
pub(crate) mod set {
    use super::PartitionKey;
    use serde::{Deserialize, Deserializer, Serializer};
    use std::collections::BTreeSet;

    pub(crate) fn serialize<K: PartitionKey, S: Serializer>(
        set: &BTreeSet<K>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        to.collect_seq(set.iter().map(K::to_stored))
    }

    pub(crate) fn deserialize<'de, K: PartitionKey, D: Deserializer<'de>>(
        from: D,
    ) -> Result<BTreeSet<K>, D::Error> {
        let keys = Vec::<K::Stored>::deserialize(from)?;
        Ok(keys.into_iter().map(K::from_stored).collect())
    }
}
