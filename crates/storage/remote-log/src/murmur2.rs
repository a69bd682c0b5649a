//! `MurmurHash2` (Austin Appleby, 2008) with Kafka's seed, for four-byte inputs. It is used to choose which partition
//! of `__remote_log_metadata` stores the metadata of a given topic partition.

const SEED: u32 = 0x9747_b28c;
const MULTIPLIER: u32 = 0x5bd1_e995;

/// Hashes the big-endian bytes of `number`.
pub(crate) fn murmur2(number: u32) -> u32 {
    // The algorithm reads words in little-endian order.
    let k = number.swap_bytes().wrapping_mul(MULTIPLIER);
    let k = (k ^ (k >> 24)).wrapping_mul(MULTIPLIER);
    let hash = (SEED ^ 4).wrapping_mul(MULTIPLIER) ^ k;
    let hash = (hash ^ (hash >> 13)).wrapping_mul(MULTIPLIER);
    hash ^ (hash >> 15)
}
