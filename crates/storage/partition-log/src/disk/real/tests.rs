use super::RealDisk;
use crate::{Disk, OpenMode};
use rustix::fs::Advice;
use std::os::fd::AsFd;
use test_util::TempDir;

#[test]
fn read_ahead_reloads_range_evicted_from_page_cache() {
    let dir = TempDir::new("cold");
    assert!(
        RealDisk::new()
            .open(&dir.join("f"), OpenMode::Existing)
            .is_err(),
        "a missing file should not be created"
    );
    let file = RealDisk::new()
        .open(&dir.join("f"), OpenMode::Write)
        .unwrap();
    let bytes = vec![7; (160 << 10) + 77];
    file.write_all_at(&[&bytes], 0).unwrap();
    assert!(
        file.is_in_page_cache(0, bytes.len()),
        "data that was just written should be cached"
    );
    file.sync_data().unwrap();
    let fd = file.fd().unwrap();
    rustix::fs::fadvise(fd.as_fd(), 0, None, Advice::DontNeed).unwrap();
    // Eviction cannot be observed everywhere: an in-memory file system evicts nothing, and a file system that does not
    // support cache probes always reports data as cached. On those file systems, only the second half of this test is
    // meaningful.
    let was_cold = !file.is_in_page_cache(0, bytes.len());
    file.read_ahead(0, bytes.len()).unwrap();
    assert!(file.is_in_page_cache(0, bytes.len()));
    file.evict_from_cache(0, bytes.len());
    assert_eq!(
        was_cold,
        !file.is_in_page_cache(0, bytes.len()),
        "the range should be evicted again"
    );
    eprintln!("uncached data was detected: {was_cold}");
}

#[test]
fn evicting_consecutive_ranges_also_drops_folios_that_span_two_ranges() {
    const RANGE_BYTES: usize = 1_000_000;
    let dir = TempDir::new("folios");
    let file = RealDisk::new()
        .open(&dir.join("f"), OpenMode::Write)
        .unwrap();
    file.write_all_at(&[&vec![7; 8 * RANGE_BYTES]], 0).unwrap();
    file.sync_data().unwrap();
    file.evict_from_cache(0, 8 * RANGE_BYTES);
    // Check whether the data is still cached after the eviction. An in-memory file system never evicts pages, so on
    // such a file system the final assertion must expect the data to stay cached.
    let stays = file.is_in_page_cache(0, 8 * RANGE_BYTES);
    let starts = || (0..8).map(|range| (range * RANGE_BYTES) as u64);
    starts().for_each(|start| file.read_ahead(start, RANGE_BYTES).unwrap());
    assert!(file.is_in_page_cache(0, 8 * RANGE_BYTES));
    starts().for_each(|start| file.evict_from_cache(start, RANGE_BYTES));
    let left: Vec<bool> = starts()
        .map(|start| file.is_in_page_cache(start, 1))
        .collect();
    assert_eq!(left, [stays; 8]);
}

#[test]
fn sync_filesystem_uses_descriptor_opened_by_track_write_errors() {
    let scratch = TempDir::new("watched");
    let (disk, dir, moved) = (RealDisk::new(), scratch.join("dir"), scratch.join("moved"));
    disk.create_dir(&dir).unwrap();
    disk.track_write_errors(&dir).unwrap();
    // After the rename, the old path no longer exists, so the sync can succeed only by using the descriptor that
    // `track_write_errors` opened.
    disk.rename(&dir, &moved).unwrap();
    disk.sync_filesystem(&dir).unwrap();
    RealDisk::new().sync_filesystem(&dir).unwrap_err();
}

#[test]
fn modified_time_returns_time_of_last_write() {
    let dir = TempDir::new("modified");
    let (disk, path) = (RealDisk::new(), dir.join("f"));
    let file = std::fs::File::create(&path).unwrap();
    let time = std::time::UNIX_EPOCH + std::time::Duration::from_millis(1_234_567);
    file.set_modified(time).unwrap();
    assert_eq!(
        disk.modified_time(&path).unwrap(),
        types::Timestamp(1_234_567)
    );
    disk.open(&path, OpenMode::Write)
        .unwrap()
        .write_all_at(&[b"more"], 0)
        .unwrap();
    assert!(disk.modified_time(&path).unwrap() > types::Timestamp(1_234_567));
    disk.modified_time(&dir.join("none")).unwrap_err();
}

#[test]
fn large_writes_are_split_into_aligned_chunks() {
    let split = |kib: u64, len_kib: usize| {
        let (mut done, mut lens) = (0, Vec::new());
        while done < len_kib << 10 {
            let len = super::next_write_len((kib << 10) + done as u64, (len_kib << 10) - done);
            lens.push(len >> 10);
            done += len;
        }
        lens
    };
    assert_eq!(split(250, 64), [64]);
    assert_eq!(split(100, 320), [320]);
    assert_eq!(split(0, 1_024), [256; 4]);
    assert_eq!(split(100, 1_024), [156, 256, 256, 356]);
    assert_eq!(split(200, 1_024), [312, 256, 256, 200]);
}

#[test]
#[cfg(target_os = "linux")]
fn lock_is_of_the_kind_that_apache_kafka_takes() {
    use std::os::unix::fs::MetadataExt;

    let dir = TempDir::new("lock");
    let path = dir.join(".lock");

    let _lock = RealDisk::new().lock(&path).unwrap().unwrap();

    // The list of all locks can skip an entry while it changes, so read it for the lock's own descriptor.
    let inode = format!(":{} ", path.metadata().unwrap().ino());
    let descriptors = std::fs::read_dir("/proc/self/fdinfo").unwrap().flatten();
    let locks: String = descriptors
        .filter_map(|fd| std::fs::read_to_string(fd.path()).ok())
        .collect();
    assert!(
        locks
            .lines()
            .any(|line| line.contains("POSIX") && line.contains(&inode))
    );
}
