//! Generates inputs without libFuzzer: a target's seeds first, then mutated seeds. The same number always gives the
//! same input, so results are reproducible for a given source tree. There is no coverage guidance; use
//! `fuzz/fuzz_targets` for that.

use types::SeededRng;

/// The maximum input size in bytes. Longer inputs exercise nothing new.
const MAX_INPUT_BYTES: usize = 16 * 1024;
/// The number of different mutation counts. Each count is double the previous one, so a seed gets 1, 2, 4, 8 or 16
/// mutations.
const MUTATION_LEVELS: u64 = 5;
/// Boundary values for lengths, counts and offsets.
const BOUNDARY_VALUES: [i64; 9] = [
    0,
    1,
    -1,
    127,
    128,
    32_767,
    i32::MAX as i64,
    i64::MAX,
    i64::MIN,
];

/// Returns input `number` for a target with the given seeds.
///
/// # Panics
///
/// Panics if `seeds` is empty.
#[must_use]
pub fn generate_input(seeds: &[Vec<u8>], number: usize) -> Vec<u8> {
    if let Some(seed) = seeds.get(number) {
        return seed.clone();
    }
    let mut rng = SeededRng::new(number as u64);
    let mut bytes = seeds[random_below(&mut rng, seeds.len())].clone();
    for _ in 0..1 << rng.below(MUTATION_LEVELS) {
        let other = &seeds[random_below(&mut rng, seeds.len())];
        apply_random_mutation(&mut bytes, other, &mut rng);
    }
    bytes.truncate(MAX_INPUT_BYTES);
    bytes
}

fn apply_random_mutation(bytes: &mut Vec<u8>, other: &[u8], rng: &mut SeededRng) {
    let at = random_below(rng, bytes.len() + 1);
    match rng.below(10) {
        0 | 1 => bytes
            .iter_mut()
            .skip(at)
            .take(1)
            .for_each(|byte| *byte ^= 1 << rng.below(8)),
        2 => bytes
            .iter_mut()
            .skip(at)
            .take(1)
            .for_each(|byte| *byte = rng.next_u64() as u8),
        3 => {
            let left = (bytes.len() - at) as i64;
            let value = match random_below(rng, BOUNDARY_VALUES.len() + 1) {
                chosen if chosen < BOUNDARY_VALUES.len() => BOUNDARY_VALUES[chosen],
                _ => left - rng.below(16) as i64,
            };
            mutate_integer(bytes, at, rng, |_| value);
        }
        4 => {
            let more = rng.below(33) as i64 - 16;
            mutate_integer(bytes, at, rng, |old| old.wrapping_add(more));
        }
        5 => drop(bytes.drain(random_range(bytes.len(), rng))),
        6 => {
            let (byte, count) = (rng.next_u64() as u8, 1 << rng.below(8));
            drop(bytes.splice(at..at, std::iter::repeat_n(byte, count)));
        }
        7 => {
            let copied = bytes[random_range(bytes.len(), rng)].to_vec();
            drop(bytes.splice(at..at, copied));
        }
        8 => bytes
            .iter_mut()
            .skip(at)
            .zip(&other[random_range(other.len(), rng)])
            .for_each(|(byte, new)| *byte = *new),
        _ => {
            // Splice the start of one input with the end of another.
            bytes.truncate(at);
            bytes.extend(&other[at.min(other.len())..]);
        }
    }
}

/// Mutates the big-endian integer of 1, 2, 4 or 8 bytes at `at`.
fn mutate_integer(
    bytes: &mut [u8],
    at: usize,
    rng: &mut SeededRng,
    change: impl FnOnce(i64) -> i64,
) {
    let width = 1 << rng.below(4);
    let Some(field) = bytes.get_mut(at..at + width) else {
        return;
    };
    let old = field
        .iter()
        .fold(0_i64, |value, byte| value << 8 | i64::from(*byte));
    field.copy_from_slice(&change(old).to_be_bytes()[8 - width..]);
}

/// Returns a random range within `len` bytes, biased toward short ones.
fn random_range(len: usize, rng: &mut SeededRng) -> std::ops::Range<usize> {
    let from = random_below(rng, len + 1);
    let doublings = rng.below(10);
    from..len.min(from + 1 + random_below(rng, 1 << doublings))
}

fn random_below(rng: &mut SeededRng, bound: usize) -> usize {
    rng.below(bound as u64) as usize
}
