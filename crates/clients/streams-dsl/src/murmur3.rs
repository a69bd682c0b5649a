//! MurmurHash3 x64 128 (Appleby) with the Kafka Streams seed. Foreign-key joins use it to detect that a row has
//! changed.

const SEED: u64 = 104_729;
const C1: u64 = 0x87c3_7b91_1142_53d5;
const C2: u64 = 0x4cf5_ad43_2745_937f;

/// Returns the hash of `data`. The steps and constants are those of the reference `MurmurHash3_x64_128`.
pub(crate) fn hash128(data: &[u8]) -> [u8; 16] {
    let mut h1 = SEED;
    let mut h2 = SEED;

    let (blocks, tail) = data.as_chunks::<16>();
    for block in blocks {
        let (k1, k2) = split_block(block);
        h1 = (h1 ^ mix_k1(k1))
            .rotate_left(27)
            .wrapping_add(h2)
            .wrapping_mul(5)
            .wrapping_add(0x52dc_e729);
        h2 = (h2 ^ mix_k2(k2))
            .rotate_left(31)
            .wrapping_add(h1)
            .wrapping_mul(5)
            .wrapping_add(0x3849_5ab5);
    }

    // Zero padding does not affect the hash, because both mix functions map 0 to 0.
    let mut padded_tail = [0; 16];
    padded_tail[..tail.len()].copy_from_slice(tail);
    let (k1, k2) = split_block(&padded_tail);
    h1 ^= mix_k1(k1);
    h2 ^= mix_k2(k2);

    let length = data.len() as u64;
    h1 ^= length;
    h2 ^= length;
    h1 = h1.wrapping_add(h2);
    h2 = h2.wrapping_add(h1);

    h1 = fmix64(h1);
    h2 = fmix64(h2);
    h1 = h1.wrapping_add(h2);
    h2 = h2.wrapping_add(h1);

    let mut hash = [0; 16];
    hash[..8].copy_from_slice(&h1.to_be_bytes());
    hash[8..].copy_from_slice(&h2.to_be_bytes());
    hash
}

fn split_block(block: &[u8]) -> (u64, u64) {
    (
        read_little_endian(&block[..8]),
        read_little_endian(&block[8..]),
    )
}

fn read_little_endian(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .rev()
        .fold(0, |word, byte| word << 8 | u64::from(*byte))
}

fn mix_k1(k: u64) -> u64 {
    k.wrapping_mul(C1).rotate_left(31).wrapping_mul(C2)
}

fn mix_k2(k: u64) -> u64 {
    k.wrapping_mul(C2).rotate_left(33).wrapping_mul(C1)
}

fn fmix64(mut k: u64) -> u64 {
    k = (k ^ k >> 33).wrapping_mul(0xff51_afd7_ed55_8ccd);
    k = (k ^ k >> 33).wrapping_mul(0xc4ce_b9fe_1a85_ec53);
    k ^ k >> 33
}

#[cfg(test)]
mod tests {
    use super::hash128;

    /// The expected values were taken from topics written by Kafka Streams 4.4.0.
    #[test]
    fn murmur3_hashes_match_kafka_streams() {
        let hash = |text: &str| format!("{:032x}", u128::from_be_bytes(hash128(text.as_bytes())));
        assert_eq!(hash("x,p"), "984ce0610f1fa11961a098b7e1e49a22");
        assert_eq!(hash("y,p"), "369a5ce58c3041fa67bf43fd05a869dd");
    }
}
