use super::{OffsetEntry, PAGE_ENTRIES, SparseIndex};
use crate::{Disk, FaultyMemDisk};
use std::path::{Path, PathBuf};

const ENTRY_COUNT: i32 = 5 * PAGE_ENTRIES as i32 + 77;

fn populated_index(disk: &FaultyMemDisk, path: &Path) -> SparseIndex<OffsetEntry> {
    disk.create_dir(path.parent().unwrap()).unwrap();
    let mut index = SparseIndex::empty();
    for at in 1..=ENTRY_COUNT {
        let entry = OffsetEntry {
            relative_offset: at * 10,
            position: at * 100,
        };
        index.append(disk, || path.to_owned(), entry).unwrap();
    }
    index
}

#[test]
fn floor_lookup_returns_correct_entry_regardless_of_lookup_order() {
    let (disk, path) = (FaultyMemDisk::new(1), PathBuf::from("/d/i"));
    let mut index = populated_index(&disk, &path);
    let up = 0..=ENTRY_COUNT;
    let zigzag = up
        .clone()
        .map(|at| if at % 2 == 0 { at } else { ENTRY_COUNT - at });
    for at in up.clone().chain(up.rev()).chain(zigzag) {
        for (offset, expected) in [(at * 10, at), (at * 10 + 9, at), (at * 10 - 1, at - 1)] {
            let found = index
                .floor(&disk, || path.to_owned(), i64::from(offset))
                .unwrap();
            assert_eq!(
                found.map_or(0, |entry| entry.position),
                expected.max(0) * 100,
                "offset {offset}"
            );
        }
    }
}

#[test]
fn sequential_lookups_open_index_file_once_per_page() {
    let (disk, path) = (FaultyMemDisk::new(1), PathBuf::from("/d/i"));
    let mut index = populated_index(&disk, &path);
    let mut opened = 0;
    for at in 1..=ENTRY_COUNT {
        let named = || {
            opened += 1;
            path.to_owned()
        };
        index.floor(&disk, named, i64::from(at * 10 + 1)).unwrap();
    }
    assert!(opened <= 7, "opened the file {opened} times for 6 pages");
}

#[test]
fn truncated_entries_are_not_served_from_cached_page() {
    let (disk, path) = (FaultyMemDisk::new(1), PathBuf::from("/d/i"));
    let mut index = populated_index(&disk, &path);
    assert!(
        index
            .floor(&disk, || path.to_owned(), 3_000)
            .unwrap()
            .is_some_and(|entry| entry.position == 30_000)
    );
    index
        .truncate(&disk, &path, |entry| entry.position >= 20_000)
        .unwrap();
    assert_eq!(
        index
            .floor(&disk, || path.to_owned(), 3_000)
            .unwrap()
            .map(|entry| entry.position),
        Some(19_900)
    );
    for at in 200..=ENTRY_COUNT {
        let entry = OffsetEntry {
            relative_offset: at * 10 + 1,
            position: at * 100 + 1,
        };
        index.append(&disk, || path.to_owned(), entry).unwrap();
    }
    assert_eq!(
        index
            .floor(&disk, || path.to_owned(), 3_002)
            .unwrap()
            .map(|entry| entry.position),
        Some(30_001)
    );
}
