use super::{DiskFault, FaultyMemDisk};
use crate::{Disk, DiskFile, OpenMode};
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

const FILE_A: &str = "/d/a";

fn new_disk(seed: u64) -> FaultyMemDisk {
    let disk = FaultyMemDisk::new(seed);
    disk.create_dir(Path::new("/d")).unwrap();
    disk
}

fn create_file(disk: &FaultyMemDisk, path: &str, bytes: &[u8]) -> Arc<dyn DiskFile> {
    let file = disk.open(Path::new(path), OpenMode::Write).unwrap();
    file.write_all_at(&[bytes], 0).unwrap();
    file
}

fn synced_file(disk: &FaultyMemDisk, path: &str, bytes: &[u8]) -> Arc<dyn DiskFile> {
    let file = create_file(disk, path, bytes);
    file.sync_data().unwrap();
    disk.sync_dir(Path::new(path).parent().unwrap()).unwrap();
    file
}

fn read_file(disk: &FaultyMemDisk, path: &str) -> Option<Vec<u8>> {
    disk.read(Path::new(path)).unwrap()
}

/// Returns the set of states in which a power loss can leave one file.
fn power_loss_outcomes(setup: impl Fn(&FaultyMemDisk)) -> BTreeSet<Option<Vec<u8>>> {
    let after = |seed| {
        let disk = new_disk(seed);
        setup(&disk);
        read_file(&disk.crash(), FILE_A)
    };
    (0..400).map(after).collect()
}

#[test]
fn power_loss_keeps_synced_data_and_arbitrary_subset_of_unsynced_data() {
    assert_eq!(
        power_loss_outcomes(|disk| drop(synced_file(disk, FILE_A, b"sync"))),
        BTreeSet::from([Some(b"sync".to_vec())])
    );
    let left = power_loss_outcomes(|disk| {
        let file = synced_file(disk, FILE_A, &[1; 1_024]);
        file.write_all_at(&[&[2; 1_024]], 512).unwrap();
    });
    let old = [1; 1_024].to_vec();
    let reordered = [vec![1; 1_024], vec![2; 512]].concat();
    let zeros = [vec![1; 1_024], vec![0; 512]].concat();
    let complete = [vec![1; 512], vec![2; 1_024]].concat();
    for one in [&old, &reordered, &zeros, &complete] {
        assert!(
            left.contains(&Some(one.clone())),
            "{:?} of {} is missing",
            one.len(),
            left.len()
        );
    }
    assert!(
        left.iter().flatten().all(|bytes| bytes[..512] == [1; 512]),
        "an unwritten sector changed"
    );
}

#[test]
fn file_entry_is_durable_only_after_directory_sync() {
    let unsynced = power_loss_outcomes(|disk| create_file(disk, FILE_A, b"x").sync_data().unwrap());
    assert_eq!(unsynced, BTreeSet::from([None, Some(b"x".to_vec())]));
    let renamed = power_loss_outcomes(|disk| {
        synced_file(disk, FILE_A, b"old");
        synced_file(disk, "/d/b", b"new");
        disk.rename(Path::new("/d/b"), Path::new(FILE_A)).unwrap();
    });
    assert_eq!(
        renamed,
        BTreeSet::from([Some(b"old".to_vec()), Some(b"new".to_vec())])
    );
    let removed = power_loss_outcomes(|disk| {
        synced_file(disk, FILE_A, b"old");
        disk.remove_file(Path::new(FILE_A)).unwrap();
    });
    assert_eq!(removed, BTreeSet::from([None, Some(b"old".to_vec())]));
}

#[test]
fn directory_is_durable_only_after_parent_sync() {
    let survives = |seed, sync: bool| {
        let disk = new_disk(seed);
        disk.create_dir(Path::new("/d/t-0")).unwrap();
        synced_file(&disk, "/d/t-0/f", b"x");
        if sync {
            disk.sync_dir(Path::new("/d")).unwrap();
        }
        read_file(&disk.crash(), "/d/t-0/f").is_some()
    };
    assert!((0..50).all(|seed| survives(seed, true)));
    assert!(
        (0..50).any(|seed| survives(seed, false)) && (0..50).any(|seed| !survives(seed, false))
    );
}

#[test]
fn sync_after_failed_sync_succeeds_without_persisting_lost_data() {
    let left = power_loss_outcomes(|disk| {
        let file = synced_file(disk, FILE_A, b"");
        file.write_all_at(&[b"lost"], 0).unwrap();
        disk.inject_fault(DiskFault::Sync, 0);
        assert!(file.sync_data().is_err());
        file.sync_data().unwrap();
        assert_eq!(
            read_file(disk, FILE_A).unwrap(),
            b"lost",
            "the data should still be in the page cache"
        );
    });
    assert!(
        left.contains(&Some(Vec::new())),
        "a later sync must not recover what a failed sync lost"
    );
}

#[test]
fn injected_faults_make_reads_and_writes_fail() {
    let disk = new_disk(1);
    let file = synced_file(&disk, FILE_A, b"0123");
    disk.inject_fault(DiskFault::Write, 1);
    file.write_all_at(&[b"4"], 4).unwrap();
    assert!(file.write_all_at(&[b"5"], 5).is_err());
    assert_eq!(read_file(&disk, FILE_A).unwrap(), b"01234");
    disk.inject_fault(DiskFault::Read, 0);
    assert!(disk.read(Path::new(FILE_A)).is_err());
    assert_eq!(disk.faults_triggered(), 2);
    disk.limit_free_space(Some(2));
    let no_space = file.write_all_at(&[b"abc"], 5).unwrap_err();
    assert_eq!(no_space.kind(), std::io::ErrorKind::StorageFull);
    assert_eq!(
        read_file(&disk, FILE_A).unwrap(),
        b"01234ab",
        "the bytes that fit should be written"
    );
    file.write_all_at(&[b"x"], 0).unwrap();
}

#[test]
fn power_loss_can_occur_between_any_two_operations() {
    let disk = new_disk(1);
    let file = synced_file(&disk, FILE_A, b"old");
    disk.schedule_power_loss(1);
    file.write_all_at(&[b"new"], 0).unwrap();
    assert!(disk.take_crashed_disk().is_none());
    file.sync_data().unwrap();
    let crashed = disk
        .take_crashed_disk()
        .expect("the power loss should have occurred");
    assert!(
        [&b"old"[..], b"new", b"nld", b"ned"].contains(&&*read_file(&crashed, FILE_A).unwrap())
    );
    assert_eq!(
        read_file(&disk, FILE_A).unwrap(),
        b"new",
        "the running disk should be unaffected"
    );
}
