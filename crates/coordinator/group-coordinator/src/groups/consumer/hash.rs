//! The metadata hash of a group's subscribed topics (KIP-1101). A change in the hash means that the assignment may need
//! to be recomputed.
//!
//! The hash is computed exactly as in Kafka, so that it stays the same when a group moves between Kafka and Thalweg
//! coordinators. The algorithm is XXH3. Numbers are encoded as little-endian, and each string as its UTF-16 code units
//! followed by the number of code units.

use metadata::MetadataImage;
use std::collections::{BTreeMap, BTreeSet};
use twox_hash::XxHash3_64;

const HASH_MAGIC_BYTE: u8 = 0;
/// Maximum number of cached topic hashes.
const MAX_CACHED_HASHES: usize = 100_000;

/// A cache of per-topic metadata hashes, so that a change to a group does not require rescanning all partitions of the
/// group's topics. A hash depends on the topic's ID, its partitions and the racks of their replicas.
#[derive(Debug, Default)]
pub(crate) struct TopicHashCache(BTreeMap<Box<str>, u64>);

impl TopicHashCache {
    /// Invalidates the hash of a topic that was created, deleted, or got other partitions or replicas.
    pub(crate) fn invalidate(&mut self, topic: &str) {
        self.0.remove(topic);
    }

    fn topic_hash(&mut self, image: &MetadataImage, name: &str) -> Option<u64> {
        if let Some(cached) = self.0.get(name) {
            return Some(*cached);
        }

        let hash = topic_hash(image, name)?;
        if self.0.len() == MAX_CACHED_HASHES {
            self.0.clear();
        }
        self.0.insert(name.into(), hash);
        Some(hash)
    }

    /// Returns the combined hash of those `topics` that exist, or 0 if none does.
    pub(crate) fn combined_hash(&mut self, image: &MetadataImage, topics: &BTreeSet<&str>) -> i64 {
        // The topics must be hashed in Java's string order, which compares UTF-16 code units. Rust's order is the same
        // here, because topic names are ASCII.
        let mut hashes: Vec<u8> = Vec::new();
        for name in topics {
            if let Some(hash) = self.topic_hash(image, name) {
                hashes.extend(hash.to_le_bytes());
            }
        }

        if hashes.is_empty() {
            0
        } else {
            XxHash3_64::oneshot(&hashes).cast_signed()
        }
    }
}

/// Hashes a topic's ID, name, partitions and replica racks. Returns `None` if the topic does not exist.
fn topic_hash(image: &MetadataImage, name: &str) -> Option<u64> {
    let topic = image.topics().by_name(name)?;
    let mut bytes = vec![HASH_MAGIC_BYTE];

    let id = topic.id().to_bytes();
    let (high, low) = id.split_at(8);
    // Encode the topic ID as two little-endian longs, with the most significant long first.
    bytes.extend(high.iter().rev());
    bytes.extend(low.iter().rev());
    put_string(&mut bytes, topic.name());
    put_length(&mut bytes, topic.partition_count());

    for (index, partition) in topic.partitions_from(0) {
        put_i32(&mut bytes, index);

        let racks = partition
            .replicas
            .iter()
            .filter_map(|node| image.broker(*node)?.record.rack.as_deref());
        let mut racks: Vec<&str> = racks.collect();
        // The hash must equal Kafka's, so sort in Java's string order, which compares UTF-16 code units.
        racks.sort_unstable_by(|a, b| a.encode_utf16().cmp(b.encode_utf16()));
        for rack in racks {
            // Kafka prefixes each rack with its length, in addition to the length that follows every string.
            put_length(&mut bytes, rack.encode_utf16().count());
            put_string(&mut bytes, rack);
        }
    }

    Some(XxHash3_64::oneshot(&bytes))
}

fn put_i32(bytes: &mut Vec<u8>, number: i32) {
    bytes.extend(number.to_le_bytes());
}

fn put_length(bytes: &mut Vec<u8>, length: usize) {
    put_i32(bytes, i32::try_from(length).unwrap_or(i32::MAX));
}

fn put_string(bytes: &mut Vec<u8>, text: &str) {
    bytes.extend(text.encode_utf16().flat_map(u16::to_le_bytes));
    put_length(bytes, text.encode_utf16().count());
}

#[cfg(test)]
mod tests;
