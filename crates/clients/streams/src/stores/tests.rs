//! Tests on-disk and in-memory stores by comparing their behavior with that of a plain map.

use super::{StoreManager, TaskId};
use crate::memory::MemoryBudget;
use std::collections::BTreeMap;
use std::ops::Bound;
use streams_dsl::{StateStore, StoreChanges};
use test_util::TempDir;
use types::{Offset, Uuid};

const TASK: TaskId = TaskId {
    subtopology: 1,
    partition: 4,
};
const CHANGELOG_END_OFFSET: Offset = Offset(1_000_000);

fn scan_rows(store: &dyn StateStore, from: Bound<&[u8]>) -> Vec<(Vec<u8>, Vec<u8>)> {
    store
        .scan(from)
        .map(|(key, value)| (key.into_owned(), value.into_owned()))
        .collect()
}

/// Applies random changes to a store and a map, and checks that they agree.
fn assert_matches_reference(stores: &StoreManager) {
    let mut store = stores
        .open(TASK, "rows", Uuid::ONE, CHANGELOG_END_OFFSET)
        .expect("the store should open");
    let (mut map, mut seed) = (BTreeMap::<Vec<u8>, Vec<u8>>::new(), 1_u32);
    let mut next = move || {
        seed = seed.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        seed >> 8
    };
    for commit in 1..300_u32 {
        let mut changes = StoreChanges {
            deleted_below: vec![(commit / 10) as u8],
            ..StoreChanges::default()
        };
        for _ in 0..next() % 20 {
            let key = vec![(next() % 256) as u8, (next() % 4) as u8];
            let value = (next() % 4 > 0).then(|| next().to_be_bytes().to_vec());
            changes.rows.insert(&key, value.as_deref());
            match value {
                Some(value) => map.insert(key, value),
                None => map.remove(&key),
            };
        }
        map = map.split_off(&changes.deleted_below);
        store.apply(changes, Offset(i64::from(commit)));
        let from = vec![(next() % 256) as u8];
        let expected = map.range::<[u8], _>((Bound::Excluded(&from[..]), Bound::Unbounded));
        let expected: Vec<_> = expected
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect();
        assert_eq!(
            scan_rows(&*store, Bound::Excluded(&from)),
            expected,
            "after commit {commit}"
        );
        let key = vec![from[0], 1];
        assert_eq!(
            store.get(&key).as_deref(),
            map.get(&key).map(|value| &value[..])
        );
    }
    assert_eq!(
        (
            store.changelog(),
            scan_rows(&*store, Bound::Unbounded).len()
        ),
        (Offset(299), map.len())
    );
    stores
        .check_disk_error()
        .expect("there should be no disk error");
}

fn commit_row(store: &mut dyn StateStore, key: &[u8], changelog: i64) {
    let mut changes = StoreChanges::default();
    changes.rows.insert(key, Some(b"value"));
    store.apply(changes, Offset(changelog));
}

#[test]
fn stores_behave_like_a_map() {
    let scratch = TempDir::new("stores-are-maps");
    assert_matches_reference(
        &StoreManager::on_disk(&scratch, MemoryBudget::default())
            .expect("the state directory should open"),
    );
    assert_matches_reference(&StoreManager::in_memory());
}

/// The memory limit is so small that changes are flushed every few commits.
#[test]
fn frequently_flushed_store_behaves_like_a_map() {
    let scratch = TempDir::new("written-out-often");
    assert_matches_reference(
        &StoreManager::on_disk(
            &scratch,
            MemoryBudget {
                bytes_max: 4 * 1024,
                threads: 1,
            },
        )
        .expect("the state directory should open"),
    );
}

#[test]
fn disk_store_survives_reopen() {
    let scratch = TempDir::new("store-again");
    let stores = StoreManager::on_disk(&scratch, MemoryBudget::default())
        .expect("the state directory should open");
    commit_row(
        &mut *stores
            .open(TASK, "rows", Uuid::ONE, CHANGELOG_END_OFFSET)
            .expect("the store should open"),
        b"a",
        7,
    );
    drop(stores);
    let stores = StoreManager::on_disk(&scratch, MemoryBudget::default())
        .expect("the state directory should reopen");
    assert_eq!(
        stores
            .task_offset_sums()
            .expect("the stored offsets should be readable"),
        [(TASK, 7)].into()
    );
    let store = stores
        .open(TASK, "rows", Uuid::ONE, CHANGELOG_END_OFFSET)
        .expect("the store should open");
    assert_eq!(
        (store.get(b"a").as_deref(), store.changelog()),
        (Some(&b"value"[..]), Offset(7))
    );
}

#[test]
fn store_is_wiped_if_changelog_was_recreated_or_truncated() {
    let scratch = TempDir::new("store-of-another");
    for stores in [
        StoreManager::on_disk(&scratch, MemoryBudget::default())
            .expect("the state directory should open"),
        StoreManager::in_memory(),
    ] {
        commit_row(
            &mut *stores
                .open(TASK, "rows", Uuid::ONE, CHANGELOG_END_OFFSET)
                .expect("the store should open"),
            b"a",
            7,
        );
        // The topic was deleted and re-created.
        let store = stores
            .open(TASK, "rows", Uuid(99), CHANGELOG_END_OFFSET)
            .expect("the store should open");
        assert_eq!((store.get(b"a"), store.changelog()), (None, Offset(0)));
        drop(store);
        commit_row(
            &mut *stores
                .open(TASK, "rows", Uuid(99), CHANGELOG_END_OFFSET)
                .expect("the store should open"),
            b"b",
            7,
        );
        // The changelog's end offset is now lower than the store's offset, as if the broker had lost the last records.
        let store = stores
            .open(TASK, "rows", Uuid(99), Offset(6))
            .expect("the store should open");
        assert_eq!((store.get(b"b"), store.changelog()), (None, Offset(0)));
    }
}

#[test]
fn latest_value_in_disk_store_survives_repeated_restarts() {
    let scratch = TempDir::new("many-starts");
    for start in 1..=6_u8 {
        let stores = StoreManager::on_disk(&scratch, MemoryBudget::default())
            .expect("the state directory should open");
        let mut store = stores
            .open(TASK, "rows", Uuid::ONE, CHANGELOG_END_OFFSET)
            .expect("the store should open");
        let before = (start > 1).then_some([start - 1]);
        assert_eq!(
            store.get(b"a").as_deref(),
            before.as_ref().map(|value| &value[..])
        );
        let mut changes = StoreChanges::default();
        changes.rows.insert(b"a", Some(&[start]));
        store.apply(changes, Offset(start.into()));
    }
}

/// Kafka allows both empty and very large keys.
#[test]
fn disk_store_accepts_empty_key_but_not_oversized_key() {
    let scratch = TempDir::new("odd-keys");
    let stores = StoreManager::on_disk(&scratch, MemoryBudget::default())
        .expect("the state directory should open");
    commit_row(
        &mut *stores
            .open(TASK, "rows", Uuid::ONE, CHANGELOG_END_OFFSET)
            .expect("the store should open"),
        b"",
        1,
    );
    let mut store = stores
        .open(TASK, "rows", Uuid::ONE, CHANGELOG_END_OFFSET)
        .expect("the store should open");
    assert_eq!(
        scan_rows(&*store, Bound::Unbounded),
        [(vec![], b"value".to_vec())]
    );
    assert_eq!(
        (
            store.get(&vec![7; 70_000]),
            stores.check_disk_error().is_ok()
        ),
        (None, true)
    );
    commit_row(&mut *store, &vec![7; 70_000], 2);
    drop(store);
    let error = stores
        .check_disk_error()
        .expect_err("the oversized key should fail to be written")
        .to_string();
    assert!(error.contains("a key has 70000 bytes"), "{error}");
}

/// Tests that buffered changes reach the disk only after a flush. The test checks this with
/// `StoreManager::task_offset_sums`, which reads only from disk and therefore sees what a restarted process would see.
#[test]
fn flush_writes_buffered_changes_to_disk() {
    let scratch = TempDir::new("write-out");
    let stores = StoreManager::on_disk(&scratch, MemoryBudget::default())
        .expect("the state directory should open");
    let mut store = stores
        .open(TASK, "rows", Uuid::ONE, CHANGELOG_END_OFFSET)
        .expect("the store should open");
    commit_row(&mut *store, b"a", 7);
    assert_eq!(
        stores
            .task_offset_sums()
            .expect("the stored offsets should be readable"),
        [].into()
    );
    stores.flush();
    assert_eq!(
        stores
            .task_offset_sums()
            .expect("the stored offsets should be readable"),
        [(TASK, 7)].into()
    );
}

#[test]
fn global_store_tracks_offset_per_partition() {
    let scratch = TempDir::new("global-store");
    let stores = StoreManager::on_disk(&scratch, MemoryBudget::default())
        .expect("the state directory should open");
    let table = stores
        .open_global("rows", Uuid::ONE, &[CHANGELOG_END_OFFSET; 2])
        .expect("the store should open");
    commit_row(&mut *table.for_partition(0), b"a", 7);
    commit_row(&mut *table.for_partition(1), b"b", 3);
    drop(table);
    // The topic has gained a partition.
    let table = stores
        .open_global("rows", Uuid::ONE, &[CHANGELOG_END_OFFSET; 3])
        .expect("the store should open");
    assert_eq!(
        [0, 1, 2].map(|partition| table.resume_offset(partition).0),
        [7, 3, 0]
    );
    assert_eq!(
        scan_rows(&*table.for_partition(2), Bound::Unbounded).len(),
        2
    );
    drop(table);
    let table = stores
        .open_global("rows", Uuid::ONE, &[CHANGELOG_END_OFFSET, Offset(2)])
        .expect("the store should open");
    assert_eq!(
        (table.resume_offset(0), table.rows().get(b"a")),
        (Offset(0), None)
    );
}
