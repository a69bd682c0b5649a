//! Chooses the partition of a record, as Kafka's Java producer does.

use super::new_record::ProducerRecord;
use std::fmt::Debug;
use types::SeededRng;

/// A custom rule for the partition of records that do not name one.
///
/// # Examples
///
/// ```
/// use thalweg_client::{Partitioner, ProducerRecord, partition_for_key};
///
/// /// Keeps the records of a tenant together. Keys have the form `tenant/name`.
/// #[derive(Debug)]
/// struct ByTenant;
///
/// impl Partitioner for ByTenant {
///     fn partition(&self, _topic: &str, record: &ProducerRecord<'_>, partition_count: usize) -> Option<i32> {
///         let tenant = record.key?.split(|byte| *byte == b'/').next()?;
///         Some(partition_for_key(tenant, partition_count))
///     }
/// }
/// ```
pub trait Partitioner: Debug + Send + Sync {
    /// Returns a partition below `partition_count`, or `None` to apply the default rule. Called once for each send.
    fn partition(
        &self,
        topic: &str,
        record: &ProducerRecord<'_>,
        partition_count: usize,
    ) -> Option<i32>;
}

/// Chooses a partition for the next batch of records without a key (KIP-794).
///
/// `backlogs` has the number of pending batches of each partition, or `None` if it has no leader. The shorter its
/// backlog, the more likely a partition is chosen, so a slow broker gets fewer records.
///
/// # Panics
///
/// Panics if `backlogs` is empty.
pub(super) fn choose_sticky_partition(backlogs: &[Option<usize>], rng: &mut SeededRng) -> usize {
    let Some(longest) = backlogs.iter().flatten().max() else {
        return rng.below(backlogs.len() as u64) as usize;
    };

    let weight = |backlog: &Option<usize>| match backlog {
        Some(backlog) => (longest + 1 - backlog) as u64,
        None => 0,
    };
    let mut draw = rng.below(backlogs.iter().map(weight).sum());

    for (partition, backlog) in backlogs.iter().enumerate() {
        if draw < weight(backlog) {
            return partition;
        }
        draw -= weight(backlog);
    }

    unreachable!("the draw is below the sum of the weights")
}

/// Returns the partition for a key. As in Kafka's Java client, this is the key's murmur2 hash with the sign bit
/// cleared, modulo the partition count. All clients must map keys in the same way, or they cannot look up or join each
/// other's records by key.
#[must_use]
pub fn partition_for_key(key: &[u8], partitions: usize) -> i32 {
    let partitions = u32::try_from(partitions.max(1)).unwrap_or(u32::MAX);
    i32::try_from((murmur2(key) & 0x7fff_ffff) % partitions).unwrap_or(0)
}

/// Computes `MurmurHash2` (Austin Appleby, 2008) with Kafka's seed.
fn murmur2(data: &[u8]) -> u32 {
    const SEED: u32 = 0x9747_b28c;
    const MULTIPLIER: u32 = 0x5bd1_e995;

    let mut hash = SEED ^ data.len() as u32;

    let (words, tail) = data.as_chunks::<4>();
    for word in words {
        let mut k = u32::from_le_bytes(*word).wrapping_mul(MULTIPLIER);
        k = (k ^ (k >> 24)).wrapping_mul(MULTIPLIER);
        hash = hash.wrapping_mul(MULTIPLIER) ^ k;
    }

    for (i, byte) in tail.iter().enumerate() {
        hash ^= u32::from(*byte) << (8 * i);
    }
    if !tail.is_empty() {
        hash = hash.wrapping_mul(MULTIPLIER);
    }

    hash = (hash ^ (hash >> 13)).wrapping_mul(MULTIPLIER);
    hash ^ (hash >> 15)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sticky_partitions_have_a_leader_and_favor_short_backlogs() {
        let mut rng = SeededRng::new(1);
        let mut counts = [0; 3];

        for _ in 0..1_000 {
            counts[choose_sticky_partition(&[Some(3), None, Some(0)], &mut rng)] += 1;
        }

        assert_eq!(counts[1], 0);
        assert!((150..250).contains(&counts[0]), "{counts:?}");
    }

    /// The expected values come from Kafka's `UtilsTest.testMurmur2`.
    #[test]
    fn murmur2_matches_kafka() {
        let cases: [(&[u8], i32); 7] = [
            (b"21", -973_932_308),
            (b"foobar", -790_332_482),
            (b"a-little-bit-long-string", -985_981_536),
            (b"a-little-bit-longer-string", -1_486_304_829),
            (
                b"lkjh234lh9fiuh90y23oiuhsafujhadof229phr9h19h89h8",
                -58_897_971,
            ),
            (b"abc", 479_470_107),
            (b"", 275_646_681),
        ];
        for (key, hash) in cases {
            assert_eq!(murmur2(key) as i32, hash, "{key:?}");
        }
    }
}
