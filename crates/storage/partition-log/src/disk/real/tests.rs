use super::{PROBE_BYTES, RealDisk};
use crate::{Disk, OpenMode};
use rustix::fs::Advice;
use std::os::fd::AsFd;
use test_util::Scratch;

#[test]
fn what_the_page_cache_let_go_is_noticed_and_brought_back() {
    let folder = Scratch::new("cold");
    assert!(RealDisk::new().open(&folder.join("f"), OpenMode::Existing).is_err(), "nothing is made");
    let file = RealDisk::new().open(&folder.join("f"), OpenMode::Write).unwrap();
    let bytes = vec![7; 5 * PROBE_BYTES + 77];
    file.write_all_at(&[&bytes], 0).unwrap();
    assert!(file.is_in_memory(0, bytes.len()), "just written");
    file.sync_data().unwrap();
    let fd = file.fd().unwrap();
    rustix::fs::fadvise(fd.as_fd(), 0, None, Advice::DontNeed).unwrap();
    // A file system in memory lets nothing go, and one that cannot tell says yes; then only the second half says
    // something.
    let was_cold = !file.is_in_memory(0, bytes.len());
    file.read_ahead(0, bytes.len()).unwrap();
    assert!(file.is_in_memory(0, bytes.len()));
    file.drop_behind(0, bytes.len());
    assert_eq!(was_cold, !file.is_in_memory(0, bytes.len()), "dropped behind");
    eprintln!("the system told what was cold: {was_cold}");
}

#[test]
fn ranges_that_end_within_a_folio_leave_nothing_behind_in_memory() {
    const RANGE_BYTES: usize = 1_000_000;
    let folder = Scratch::new("folios");
    let file = RealDisk::new().open(&folder.join("f"), OpenMode::Write).unwrap();
    file.write_all_at(&[&vec![7; 8 * RANGE_BYTES]], 0).unwrap();
    file.sync_data().unwrap();
    file.drop_behind(0, 8 * RANGE_BYTES);
    // A file system in memory lets nothing go.
    let stays = file.is_in_memory(0, 8 * RANGE_BYTES);
    let starts = || (0..8).map(|range| (range * RANGE_BYTES) as u64);
    starts().for_each(|start| file.read_ahead(start, RANGE_BYTES).unwrap());
    assert!(file.is_in_memory(0, 8 * RANGE_BYTES));
    starts().for_each(|start| file.drop_behind(start, RANGE_BYTES));
    let left: Vec<bool> = starts().map(|start| file.is_in_memory(start, 1)).collect();
    assert_eq!(left, [stays; 8]);
}

#[test]
fn a_watched_file_system_is_synced_by_the_descriptor_from_before() {
    let scratch = Scratch::new("watched");
    let (disk, folder, moved) = (RealDisk::new(), scratch.join("dir"), scratch.join("moved"));
    disk.create_dir(&folder).unwrap();
    disk.watch_filesystem(&folder).unwrap();
    // Only who has kept a descriptor finds the folder now.
    disk.rename(&folder, &moved).unwrap();
    disk.sync_filesystem(&folder).unwrap();
    RealDisk::new().sync_filesystem(&folder).unwrap_err();
}

#[test]
fn a_file_says_when_it_was_written_to() {
    let folder = Scratch::new("modified");
    let (disk, path) = (RealDisk::new(), folder.join("f"));
    let file = std::fs::File::create(&path).unwrap();
    let time = std::time::UNIX_EPOCH + std::time::Duration::from_millis(1_234_567);
    file.set_modified(time).unwrap();
    assert_eq!(disk.modified(&path).unwrap(), types::Timestamp(1_234_567));
    disk.open(&path, OpenMode::Write).unwrap().write_all_at(&[b"more"], 0).unwrap();
    assert!(disk.modified(&path).unwrap() > types::Timestamp(1_234_567));
    disk.modified(&folder.join("none")).unwrap_err();
}

#[test]
fn large_writes_are_cut_at_multiples_of_a_slice_and_never_into_short_pieces() {
    let cuts = |kib: u64, len_kib: usize| {
        let (mut done, mut lens) = (0, Vec::new());
        while done < len_kib << 10 {
            let len = super::slice_len((kib << 10) + done as u64, (len_kib << 10) - done);
            lens.push(len >> 10);
            done += len;
        }
        lens
    };
    assert_eq!(cuts(250, 64), [64]);
    assert_eq!(cuts(100, 320), [320]);
    assert_eq!(cuts(0, 1_024), [256; 4]);
    assert_eq!(cuts(100, 1_024), [156, 256, 256, 356]);
    assert_eq!(cuts(200, 1_024), [312, 256, 256, 200]);
}
