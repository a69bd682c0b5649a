//! The newest offset of each key, in 16 bytes a key: 88 bits of a keyed hash, and 40 bits of offset.
//!
//! Two keys are taken for one only if all of those bits are the same, and they lie near each other in the table: less
//! often than once in 10^13 cleanings of ten million keys. Such keys cannot be made without the secret that the hash is
//! keyed with, which every cleaning has anew. (Kafka keeps 16 bytes of MD5 and 8 of offset, without a secret.)

use siphasher::sip128::{Hasher128, SipHasher13};
use std::hash::Hasher;
use types::Offset;

/// Bytes of a place in the table.
const SLOT: usize = 16;
/// Places of a new table.
const FIRST_SLOTS: usize = 1 << 10;
/// Keys that are looked up at once.
const AT_ONCE: usize = 64;
/// Offsets are kept relative to the first; none lies further away.
const OFFSETS_MAX: i64 = (1 << 40) - 2;

/// One place of the table: the hash's 64 high bits, 24 more of it, and the offset plus one. All zero for none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Slot {
    high: u64,
    /// 24 bits of the hash, then 40 of the offset.
    low: u64,
}

impl Slot {
    fn is_free(self) -> bool {
        self.low & OFFSET_BITS == 0
    }

    fn is_of(self, other: Slot) -> bool {
        self.high == other.high && self.low >> 40 == other.low >> 40
    }
}

const OFFSET_BITS: u64 = (1 << 40) - 1;

/// Keys with the offset of their newest record.
pub(super) struct KeyMap {
    slots: Vec<Slot>,
    keys: usize,
    slots_max: usize,
    /// Keys that are noted and not in the table yet.
    noted: Vec<Slot>,
    first: Offset,
    secret: (u64, u64),
}

/// A key that is looked up, and the offset of its record.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sought(Slot, Offset);

/// The offsets at which some key has its newest record, a bit each: a record whose key was noted is looked up without
/// hashing the key again.
pub(super) struct NewestOffsets {
    first: Offset,
    bits: Vec<u64>,
}

impl NewestOffsets {
    /// Whether the record at `offset` is the newest of its key; `None` where keys were not noted.
    pub(super) fn has(&self, offset: Offset) -> Option<bool> {
        let distance = usize::try_from(offset.0 - self.first.0).ok()?;
        self.bits.get(distance / 64).map(|word| word >> (distance % 64) & 1 == 1)
    }
}

impl KeyMap {
    /// An empty map for records from `first` on, of at most `bytes_max` bytes.
    pub(super) fn new(first: Offset, bytes_max: usize, secret: (u64, u64)) -> KeyMap {
        let slots_max = (bytes_max / SLOT).max(2);
        let slots = vec![Slot::default(); FIRST_SLOTS.min(slots_max)];
        KeyMap { slots, keys: 0, slots_max, noted: Vec::with_capacity(AT_ONCE), first, secret }
    }

    /// Notes a key's record; false when there is no room for another key, or for so large an offset. It counts once
    /// [`KeyMap::settle`] is called.
    pub(super) fn note(&mut self, key: &[u8], offset: Offset) -> bool {
        let distance = offset.0 - self.first.0;
        if !(0..=OFFSETS_MAX).contains(&distance) {
            return false;
        }
        let slot = self.slot_of(key, distance as u64 + 1);
        self.noted.push(slot);
        self.noted.len() < AT_ONCE || self.settle()
    }

    /// Puts the noted keys into the table; false when there was no room for all of them.
    pub(super) fn settle(&mut self) -> bool {
        touch(&self.slots, self.noted.iter());
        let mut noted = std::mem::take(&mut self.noted);
        let has_room = noted.drain(..).all(|slot| {
            let has_room = self.has_room();
            self.keys += usize::from(has_room && insert(&mut self.slots, slot));
            has_room
        });
        self.noted = noted;
        has_room
    }

    /// A record that is asked about.
    pub(super) fn seek(&self, key: &[u8], offset: Offset) -> Sought {
        Sought(self.slot_of(key, 0), offset)
    }

    /// Whether each of these records is the newest of its key, as far as that was noted.
    pub(super) fn are_newest<'a>(&'a self, sought: &'a [Sought]) -> impl Iterator<Item = bool> + 'a {
        sought.chunks(AT_ONCE).flat_map(|some| {
            touch(&self.slots, some.iter().map(|Sought(slot, _)| slot));
            some.iter().map(|Sought(slot, offset)| self.find(*slot).is_none_or(|newest| *offset >= newest))
        })
    }

    /// The newest offsets of all keys, as far as they lie before `end` and there is room for them beside the table.
    pub(super) fn newest_before(&self, end: Offset) -> Option<NewestOffsets> {
        let words = usize::try_from((end.0 - self.first.0).max(0)).ok()?.div_ceil(64);
        let free = (self.slots_max - self.slots.len()) * SLOT;
        if words * 8 > free {
            return None;
        }
        let mut bits = vec![0_u64; words];
        for slot in self.slots.iter().filter(|slot| !slot.is_free()) {
            let distance = (slot.low & OFFSET_BITS) as usize - 1;
            if let Some(word) = bits.get_mut(distance / 64) {
                *word |= 1 << (distance % 64);
            }
        }
        Some(NewestOffsets { first: self.first, bits })
    }

    /// The newest offset of a key; `None` when it was not noted.
    fn find(&self, wanted: Slot) -> Option<Offset> {
        let (len, mut at, mut distance) = (self.slots.len(), home(wanted, self.slots.len()), 0);
        loop {
            let found = self.slots[at];
            if found.is_free() || distance_of(found, at, len) < distance {
                return None;
            }
            if found.is_of(wanted) {
                return Some(Offset(self.first.0 + (found.low & OFFSET_BITS) as i64 - 1));
            }
            (at, distance) = (next(at, len), distance + 1);
        }
    }

    /// Room for one more key. The table grows as long as it may when three quarters are used, for look-ups in a full
    /// one are slow; after that 16 of 17 places are.
    fn has_room(&mut self) -> bool {
        let is_largest = self.slots.len() == self.slots_max;
        if (self.keys + 1) * 4 <= self.slots.len() * 3 {
            return true;
        }
        if is_largest {
            return (self.keys + 1) * 17 <= self.slots.len() * 16;
        }
        let len = (self.slots.len() * 2).min(self.slots_max);
        let old = std::mem::replace(&mut self.slots, vec![Slot::default(); len]);
        for slot in old.into_iter().filter(|slot| !slot.is_free()) {
            insert(&mut self.slots, slot);
        }
        (self.keys + 1) * 17 <= len * 16
    }

    fn slot_of(&self, key: &[u8], offset: u64) -> Slot {
        let mut hasher = SipHasher13::new_with_keys(self.secret.0, self.secret.1);
        hasher.write(key);
        let hash = hasher.finish128();
        Slot { high: hash.h1, low: hash.h2 & !OFFSET_BITS | offset }
    }

    #[cfg(test)]
    fn bytes(&self) -> usize {
        self.slots.len() * SLOT
    }
}

/// Reads the places where these may stand. None of the reads waits for another, so that they take hardly longer than
/// one from a memory that is far away; the look-ups after it find all of them near.
fn touch<'a>(slots: &[Slot], wanted: impl Iterator<Item = &'a Slot>) {
    let read = wanted.fold(0, |read, slot| read ^ slots[home(*slot, slots.len())].low);
    std::hint::black_box(read);
}

/// Where a slot would stand if nothing else were there.
fn home(slot: Slot, len: usize) -> usize {
    ((u128::from(slot.high) * len as u128) >> 64) as usize
}

fn next(at: usize, len: usize) -> usize {
    if at + 1 == len { 0 } else { at + 1 }
}

/// How far a slot that stands at `at` is from its home.
fn distance_of(slot: Slot, at: usize, len: usize) -> usize {
    let home = home(slot, len);
    if at >= home { at - home } else { at + len - home }
}

/// Puts a slot in, or the later of two offsets into the one that is there; true when the key is new. Slots far from
/// home take precedence, so that no look-up is long in a table that is nearly full.
fn insert(slots: &mut [Slot], mut slot: Slot) -> bool {
    let len = slots.len();
    let (mut at, mut distance, mut is_moved) = (home(slot, len), 0, false);
    loop {
        let found = &mut slots[at];
        if found.is_free() {
            *found = slot;
            return true;
        }
        if !is_moved && found.is_of(slot) {
            found.low = found.low.max(slot.low);
            return false;
        }
        let its = distance_of(*found, at, len);
        if its < distance {
            std::mem::swap(found, &mut slot);
            (distance, is_moved) = (its, true);
        }
        (at, distance) = (next(at, len), distance + 1);
    }
}

#[cfg(test)]
mod tests {
    use super::{KeyMap, Slot, insert};
    use std::collections::BTreeMap;
    use types::{Offset, SeededRng};

    fn put(map: &mut KeyMap, key: &[u8], offset: Offset) -> bool {
        map.note(key, offset) && map.settle()
    }

    fn get(map: &KeyMap, key: &[u8]) -> Option<Offset> {
        map.find(map.slot_of(key, 0))
    }

    #[test]
    fn the_newest_offsets_say_what_the_map_says() {
        let (first, mut rng) = (Offset(1_000), SeededRng::new(5));
        let mut map = KeyMap::new(first, 1 << 20, (3, 4));
        let keys: Vec<[u8; 1]> = (0..3_000).map(|_| [rng.below(200) as u8]).collect();
        for (key, at) in keys.iter().zip(first.0..) {
            assert!(put(&mut map, key, Offset(at)));
        }
        let end = Offset(first.0 + 3_000);
        let newest = map.newest_before(end).expect("there is room");
        let sought: Vec<_> = keys.iter().zip(first.0..).map(|(key, at)| map.seek(key, Offset(at))).collect();
        for (is_newest, at) in map.are_newest(&sought).zip(first.0..) {
            assert_eq!(newest.has(Offset(at)), Some(is_newest), "offset {at}");
        }
        assert_eq!((newest.has(Offset(999)), newest.has(Offset(end.0 + 64))), (None, None));
        // Without room beside the table the map is asked.
        assert!(map.newest_before(Offset(1 << 39)).is_none());
    }

    #[test]
    fn i15_each_key_has_its_newest_offset() {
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
            assert!(model.len() >= (bytes_max / 17).min(4_900), "{} keys", model.len());
            for key in (0..6_000_u32).map(|key| key.to_string().into_bytes()) {
                assert_eq!(get(&map, &key), model.get(&key).copied());
            }
        }
    }

    #[test]
    fn a_full_map_takes_at_most_17_bytes_a_key() {
        let mut map = KeyMap::new(Offset(0), 1 << 20, (1, 2));
        let keys = (0..).take_while(|key: &i64| put(&mut map, &key.to_be_bytes(), Offset(*key))).count();
        assert!(map.bytes() <= 1 << 20 && keys * 17 >= (1 << 20) - 17 * 17, "{keys} keys in {} bytes", map.bytes());
        assert!(!put(&mut map, b"one more", Offset(1)));
        assert!(!put(&mut KeyMap::new(Offset(0), 1 << 20, (1, 2)), b"far away", Offset(1 << 41)));
    }

    /// Forced collisions: keys that want the same place, and such that differ in the last bits of their hash only.
    #[test]
    fn keys_that_want_the_same_place_are_told_apart() {
        let mut slots = vec![Slot::default(); 64];
        let slot = |high: u64, check: u64, offset: u64| Slot { high, low: check << 40 | offset };
        let all: Vec<Slot> = (0..60).map(|n| slot(u64::MAX - n % 3, n / 3, n + 1)).collect();
        assert!(all.iter().all(|one| insert(&mut slots, *one)), "each is a key of its own");
        assert!(all.iter().all(|one| !insert(&mut slots, Slot { low: one.low + 100, ..*one })), "and known");
        for one in all {
            let found: Vec<u64> = slots.iter().filter(|found| found.is_of(one)).map(|found| found.low).collect();
            assert_eq!(found, [one.low + 100]);
        }
    }
}
