//! The cleaner's map from key to latest offset, using 16 bytes per key: 88 bits of a keyed hash and 40 bits of offset.
//!
//! Two keys collide only if all of those hash bits match and they are near each other in the table, which happens less
//! than once in 10^13 compactions of ten million keys. Collisions cannot be crafted without the secret hash key, which
//! is new for every compaction. (Kafka stores 16 bytes of MD5 and 8 bytes of offset, without a secret.)

use siphasher::sip128::{Hasher128, SipHasher13};
use std::hash::Hasher;
use types::Offset;

/// Size of a slot in bytes.
const SLOT_BYTES: usize = 16;
/// Initial number of slots.
const INITIAL_SLOTS: usize = 1 << 10;
/// Number of keys that are inserted into the map, or looked up in it, together.
const KEYS_PER_BATCH: usize = 64;
/// Number of bits in which a slot stores an offset, relative to the map's base offset.
const OFFSET_BITS: u32 = 40;
const OFFSET_MASK: u64 = (1 << OFFSET_BITS) - 1;
/// Maximum distance between an offset in the key map and the map's base offset.
const OFFSETS_MAX: i64 = (1 << OFFSET_BITS) - 2;

/// A hash table slot. It stores 88 bits of the key's hash (64 in `high` and 24 in `low`) and the record's relative
/// offset plus one. Adding one lets an all-zero slot mean "empty".
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Slot {
    high: u64,
    /// 24 bits of the hash, followed by 40 bits of offset.
    low: u64,
}

impl Slot {
    fn is_free(self) -> bool {
        self.low & OFFSET_MASK == 0
    }

    fn has_same_hash(self, other: Slot) -> bool {
        self.high == other.high && self.low >> OFFSET_BITS == other.low >> OFFSET_BITS
    }

    /// Returns the offset in an occupied slot, relative to the map's base offset.
    fn relative_offset(self) -> u64 {
        (self.low & OFFSET_MASK) - 1
    }
}

/// Hash table from each key to the offset of its latest record.
pub(super) struct KeyMap {
    slots: Vec<Slot>,
    keys: usize,
    max_slots: usize,
    /// Buffered keys that have not been inserted yet.
    pending: Vec<Slot>,
    base_offset: Offset,
    hash_seed: (u64, u64),
}

/// A hashed key to look up, with the offset of its record.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyLookup(Slot, Offset);

/// Bitmap of the offsets that hold the latest record of their key. Lets records in the dirty range be checked without
/// hashing their keys again.
pub(super) struct LatestOffsetBitmap {
    base_offset: Offset,
    bits: Vec<u64>,
}

impl LatestOffsetBitmap {
    /// Returns whether the record at `offset` is the latest of its key, or `None` outside the bitmap's range.
    pub(super) fn is_latest(&self, offset: Offset) -> Option<bool> {
        let distance = usize::try_from(offset.0 - self.base_offset.0).ok()?;
        let word = self.bits.get(distance / 64)?;

        Some((word >> (distance % 64)) & 1 == 1)
    }
}

impl KeyMap {
    /// Creates an empty map of at most `bytes_max` bytes, for offsets starting at `base_offset`.
    pub(super) fn new(base_offset: Offset, bytes_max: usize, hash_seed: (u64, u64)) -> KeyMap {
        let max_slots = (bytes_max / SLOT_BYTES).max(2);
        let slots = vec![Slot::default(); INITIAL_SLOTS.min(max_slots)];
        KeyMap {
            slots,
            keys: 0,
            max_slots,
            pending: Vec::with_capacity(KEYS_PER_BATCH),
            base_offset,
            hash_seed,
        }
    }

    /// Buffers a key and its offset, which take effect once [`KeyMap::insert_pending`] is called. Returns false if the
    /// map is full or the offset is out of range.
    pub(super) fn buffer_key(&mut self, key: &[u8], offset: Offset) -> bool {
        let distance = offset.0 - self.base_offset.0;
        if !(0..=OFFSETS_MAX).contains(&distance) {
            return false;
        }

        let slot = self.slot_for(key, distance as u64 + 1);
        self.pending.push(slot);
        if self.pending.len() < KEYS_PER_BATCH {
            return true;
        }
        self.insert_pending()
    }

    /// Inserts the buffered keys. Returns false if they did not all fit.
    pub(super) fn insert_pending(&mut self) -> bool {
        prefetch_slots(&self.slots, self.pending.iter());

        let mut pending = std::mem::take(&mut self.pending);
        let mut has_capacity = true;
        for slot in pending.drain(..) {
            has_capacity = self.try_reserve_slot();
            if !has_capacity {
                break;
            }

            let is_new_key = insert_slot(&mut self.slots, slot);
            if is_new_key {
                self.keys += 1;
            }
        }

        self.pending = pending;
        has_capacity
    }

    /// Hashes a record's key for a later lookup.
    pub(super) fn prepare_lookup(&self, key: &[u8], offset: Offset) -> KeyLookup {
        KeyLookup(self.slot_for(key, 0), offset)
    }

    /// Yields, for each record in `lookups`, whether it is the latest record of its key. A record counts as the latest
    /// if the map has no higher offset for its key.
    pub(super) fn are_latest<'a>(
        &'a self,
        lookups: &'a [KeyLookup],
    ) -> impl Iterator<Item = bool> + 'a {
        lookups.chunks(KEYS_PER_BATCH).flat_map(|chunk| {
            prefetch_slots(&self.slots, chunk.iter().map(|KeyLookup(slot, _)| slot));
            chunk.iter().map(|lookup| self.is_latest(*lookup))
        })
    }

    fn is_latest(&self, KeyLookup(slot, offset): KeyLookup) -> bool {
        self.find_latest_offset(slot)
            .is_none_or(|latest| offset >= latest)
    }

    /// Builds the bitmap of latest offsets before `end`. Returns `None` if it does not fit in the memory limit
    /// alongside the table.
    pub(super) fn latest_offsets_before(&self, end: Offset) -> Option<LatestOffsetBitmap> {
        let offset_count = usize::try_from((end.0 - self.base_offset.0).max(0)).ok()?;
        let words = offset_count.div_ceil(64);

        let free_bytes = (self.max_slots - self.slots.len()) * SLOT_BYTES;
        if words * size_of::<u64>() > free_bytes {
            return None;
        }

        let mut bits = vec![0_u64; words];
        for slot in self.slots.iter().filter(|slot| !slot.is_free()) {
            let distance = slot.relative_offset() as usize;
            if let Some(word) = bits.get_mut(distance / 64) {
                *word |= 1 << (distance % 64);
            }
        }

        Some(LatestOffsetBitmap {
            base_offset: self.base_offset,
            bits,
        })
    }

    /// Returns the latest offset of a key, or `None` if the key is not in the map.
    fn find_latest_offset(&self, target: Slot) -> Option<Offset> {
        let len = self.slots.len();
        let mut index = first_probe_index(target, len);
        let mut distance = 0;

        loop {
            // An insertion of `target` would have displaced any slot that is closer to its first probe index.
            let resident = self.slots[index];
            if resident.is_free() || probe_distance(resident, index, len) < distance {
                return None;
            }
            if resident.has_same_hash(target) {
                return Some(Offset(
                    self.base_offset.0 + resident.relative_offset() as i64,
                ));
            }

            index = next_probe_index(index, len);
            distance += 1;
        }
    }

    /// Makes room for one more key, and returns false if the table is full. The table doubles when it is 3/4 full,
    /// because lookups slow down as it fills. Once it has reached its maximum size, it accepts keys until it is 16/17
    /// full.
    fn try_reserve_slot(&mut self) -> bool {
        let needed = self.keys + 1;
        if needed * 4 <= self.slots.len() * 3 {
            return true;
        }

        if self.slots.len() < self.max_slots {
            self.grow();
        }
        needed * 17 <= self.slots.len() * 16
    }

    /// Doubles the table, up to its maximum size.
    fn grow(&mut self) {
        let len = (self.slots.len() * 2).min(self.max_slots);
        let old = std::mem::replace(&mut self.slots, vec![Slot::default(); len]);

        for slot in old.into_iter().filter(|slot| !slot.is_free()) {
            insert_slot(&mut self.slots, slot);
        }
    }

    fn slot_for(&self, key: &[u8], offset: u64) -> Slot {
        let (key0, key1) = self.hash_seed;
        let mut hasher = SipHasher13::new_with_keys(key0, key1);
        hasher.write(key);
        let hash = hasher.finish128();

        Slot {
            high: hash.h1,
            low: (hash.h2 & !OFFSET_MASK) | offset,
        }
    }

    #[cfg(test)]
    fn size_bytes(&self) -> usize {
        self.slots.len() * SLOT_BYTES
    }
}

/// Prefetches into the CPU cache the first slot that a lookup of each key will read. The memory loads are independent
/// of each other, so all of them together take little longer than one cache miss.
fn prefetch_slots<'a>(slots: &[Slot], target: impl Iterator<Item = &'a Slot>) {
    let read = target.fold(0, |read, slot| {
        read ^ slots[first_probe_index(*slot, slots.len())].low
    });
    std::hint::black_box(read);
}

/// Returns the index at which probing for `slot` starts, in a table of `len` slots.
fn first_probe_index(slot: Slot, len: usize) -> usize {
    ((u128::from(slot.high) * len as u128) >> 64) as usize
}

fn next_probe_index(index: usize, len: usize) -> usize {
    if index + 1 == len { 0 } else { index + 1 }
}

/// Returns how far `slot`, which is stored at `index`, is from the index at which probing for it starts.
fn probe_distance(slot: Slot, index: usize, len: usize) -> usize {
    let ideal = first_probe_index(slot, len);
    if index >= ideal {
        index - ideal
    } else {
        index + len - ideal
    }
}

/// Inserts a slot, or keeps the later offset if the key exists. Returns true if the key is new. Uses Robin Hood
/// hashing, so that probes stay short in a nearly full table.
fn insert_slot(slots: &mut [Slot], mut slot: Slot) -> bool {
    let len = slots.len();
    let mut index = first_probe_index(slot, len);
    let mut distance = 0;
    let mut has_displaced = false;

    loop {
        let resident = &mut slots[index];
        if resident.is_free() {
            *resident = slot;
            return true;
        }
        // A displaced slot came from the table, so it has no duplicate there.
        if !has_displaced && resident.has_same_hash(slot) {
            resident.low = resident.low.max(slot.low);
            return false;
        }

        // Take the place of a slot that is closer to its first probe index, and continue with that slot.
        let resident_distance = probe_distance(*resident, index, len);
        if resident_distance < distance {
            std::mem::swap(resident, &mut slot);
            distance = resident_distance;
            has_displaced = true;
        }

        index = next_probe_index(index, len);
        distance += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::{KeyMap, Slot, insert_slot};
    use std::collections::BTreeMap;
    use types::{Offset, SeededRng};

    fn put(map: &mut KeyMap, key: &[u8], offset: Offset) -> bool {
        map.buffer_key(key, offset) && map.insert_pending()
    }

    fn get(map: &KeyMap, key: &[u8]) -> Option<Offset> {
        map.find_latest_offset(map.slot_for(key, 0))
    }

    #[test]
    fn latest_offset_bitmap_agrees_with_key_map_lookups() {
        let (first, mut rng) = (Offset(1_000), SeededRng::new(5));
        let mut map = KeyMap::new(first, 1 << 20, (3, 4));
        let keys: Vec<[u8; 1]> = (0..3_000).map(|_| [rng.below(200) as u8]).collect();
        for (key, at) in keys.iter().zip(first.0..) {
            assert!(put(&mut map, key, Offset(at)));
        }
        let end = Offset(first.0 + 3_000);
        let newest = map
            .latest_offsets_before(end)
            .expect("the bitmap should fit in the memory limit");
        let lookups: Vec<_> = keys
            .iter()
            .zip(first.0..)
            .map(|(key, at)| map.prepare_lookup(key, Offset(at)))
            .collect();
        for (is_newest, at) in map.are_latest(&lookups).zip(first.0..) {
            assert_eq!(newest.is_latest(Offset(at)), Some(is_newest), "offset {at}");
        }
        assert_eq!(
            (
                newest.is_latest(Offset(999)),
                newest.is_latest(Offset(end.0 + 64))
            ),
            (None, None)
        );
        // If the bitmap of latest offsets does not fit in the memory limit, `None` is returned and callers use the key
        // map instead.
        assert!(map.latest_offsets_before(Offset(1 << 39)).is_none());
    }

    #[test]
    fn each_key_maps_to_its_latest_offset() {
        let mut rng = SeededRng::new(1);
        for bytes_max in [16 * 300, 1 << 20] {
            let mut map = KeyMap::new(Offset(1_000), bytes_max, (rng.next_u64(), rng.next_u64()));
            let mut model: BTreeMap<Vec<u8>, Offset> = BTreeMap::new();
            for offset in (1_000..30_000).map(Offset) {
                let key = rng.below(5_000).to_string().into_bytes();
                if put(&mut map, &key, offset) {
                    model.insert(key, offset);
                }
            }
            assert!(
                model.len() >= (bytes_max / 17).min(4_900),
                "{} keys",
                model.len()
            );
            for key in (0..6_000_u32).map(|key| key.to_string().into_bytes()) {
                assert_eq!(get(&map, &key), model.get(&key).copied());
            }
        }
    }

    #[test]
    fn full_map_uses_at_most_17_bytes_per_key() {
        let mut map = KeyMap::new(Offset(0), 1 << 20, (1, 2));
        let keys = (0..)
            .take_while(|key: &i64| put(&mut map, &key.to_be_bytes(), Offset(*key)))
            .count();
        assert!(
            map.size_bytes() <= 1 << 20 && keys * 17 >= (1 << 20) - 17 * 17,
            "{keys} keys in {} bytes",
            map.size_bytes()
        );
        assert!(!put(&mut map, b"one more", Offset(1)));
        assert!(!put(
            &mut KeyMap::new(Offset(0), 1 << 20, (1, 2)),
            b"far away",
            Offset(1 << 41)
        ));
    }

    /// Forces two kinds of collision: keys whose probes start at the same index, and keys whose hashes differ only in
    /// the last bits.
    #[test]
    fn colliding_keys_are_distinguished() {
        let mut slots = vec![Slot::default(); 64];
        let slot = |high: u64, check: u64, offset: u64| Slot {
            high,
            low: check << 40 | offset,
        };
        let all: Vec<Slot> = (0..60)
            .map(|n| slot(u64::MAX - n % 3, n / 3, n + 1))
            .collect();
        assert!(
            all.iter().all(|one| insert_slot(&mut slots, *one)),
            "each key should be new"
        );
        assert!(
            all.iter().all(|one| !insert_slot(
                &mut slots,
                Slot {
                    low: one.low + 100,
                    ..*one
                }
            )),
            "each key should already be present"
        );
        for one in all {
            let found: Vec<u64> = slots
                .iter()
                .filter(|found| found.has_same_hash(one))
                .map(|found| found.low)
                .collect();
            assert_eq!(found, [one.low + 100]);
        }
    }
}
