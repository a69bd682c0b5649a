//! Fuzz targets for the small files of a log directory: indexes, producer snapshots, checkpoints, leader epochs and
//! `meta.properties`.

use crate::heap::with_heap_limit;
use crate::input::FuzzInput;
use partition_log::{
    Disk, FaultyMemDisk, LeaderEpochs, MetaProperties, OffsetCheckpoint, OffsetEntry, OpenMode,
    ProducerStates, TimeEntry, TxnEntry, parse_file_name, parse_partition_dir,
};
use raft::{ElectionState, QuorumStateVersion, SnapshotId};
use std::path::Path;
use std::sync::Arc;
use types::Offset;

/// Fuzzes index entries and producer snapshots.
pub fn fuzz_indexes(data: &[u8]) {
    with_heap_limit(data.len(), 0, || {
        let offsets = OffsetEntry::parse_all(data);
        assert!(
            offsets.is_sorted_by(|a, b| a.relative_offset < b.relative_offset),
            "offsets should be ascending"
        );
        let times = TimeEntry::parse_all(data);
        assert!(
            times.is_sorted_by(|a, b| a.timestamp < b.timestamp),
            "timestamps should be ascending"
        );
        assert_eq!(
            TxnEntry::parse_all(data).count(),
            data.len() / TxnEntry::SIZE
        );
    });
    // Allow extra heap, because each 46-byte producer entry in a snapshot expands to a larger map entry that holds the
    // producer's last batches.
    with_heap_limit(data.len(), 16 * data.len(), || {
        if let Some(states) = ProducerStates::from_snapshot(data) {
            let written = states.to_snapshot();
            let again = ProducerStates::from_snapshot(&written)
                .expect("a written snapshot should be readable");
            assert_eq!(again.to_snapshot(), written);
        }
    });
}

/// Fuzzes text files and file names. The first byte selects the kind.
pub fn fuzz_checkpoints(data: &[u8]) {
    let mut take = FuzzInput(data);
    let kind = take.read_u8();
    let text = String::from_utf8_lossy(take.0);
    let (disk, dir) = (FaultyMemDisk::new(1), Path::new("/d"));
    write_file(&disk, &dir.join("leader-epoch-checkpoint"), take.0);
    write_file(&disk, &dir.join("checkpoint"), take.0);
    write_file(&disk, &dir.join("meta.properties"), take.0);
    // The allowance covers the text, its lines and their fields, each a small heap allocation.
    with_heap_limit(data.len(), 32 * data.len(), || match kind % 6 {
        0 => {
            let Ok(read) = OffsetCheckpoint::load(&disk, &dir.join("checkpoint")) else {
                return;
            };
            read.store(&disk, &dir.join("checkpoint"))
                .expect("the in-memory disk should not fail");
            let again = OffsetCheckpoint::load(&disk, &dir.join("checkpoint"));
            assert_eq!(
                again.expect("a written checkpoint should be readable").0,
                read.0
            );
        }
        1 => {
            let Ok(mut read) = LeaderEpochs::load(&disk, dir) else {
                return;
            };
            read.store(&disk, dir)
                .expect("the in-memory disk should not fail");
            assert_eq!(
                LeaderEpochs::load(&disk, dir).expect("a written checkpoint should be readable"),
                read
            );
            for entry in read.entries().to_vec() {
                assert!(
                    read.epoch_for_offset(entry.start).is_some(),
                    "an epoch's start offset should map to an epoch"
                );
                let (_, end) = read
                    .end_offset_for(entry.epoch, Offset(i64::MAX))
                    .expect("a known epoch should have an end offset");
                assert!(end >= entry.start, "{end} before {}", entry.start);
            }
            read.truncate_from_end(Offset(10));
            read.truncate_from_start(Offset(5));
        }
        2 => {
            if let Ok(read) = MetaProperties::parse(&text) {
                let again = MetaProperties::parse(&read.to_text())
                    .expect("a written checkpoint should be readable");
                assert_eq!(again.to_text(), read.to_text());
            }
            drop(MetaProperties::load(&disk, dir));
        }
        3 => {
            let Ok(read) = ElectionState::from_json(&text) else {
                return;
            };
            for version in [QuorumStateVersion::Static, QuorumStateVersion::Dynamic] {
                let written = read.to_json(version);
                let again = ElectionState::from_json(&written)
                    .expect("a written checkpoint should be readable");
                assert_eq!(again.to_json(version), written);
            }
        }
        4 => {
            drop(parse_partition_dir(&text));
            let _known = parse_file_name(&text);
        }
        _ => {
            if let Some(id) = SnapshotId::parse(&text) {
                assert_eq!(id.file_name(), text);
            }
        }
    });
}

/// Writes a file to an in-memory disk.
pub(crate) fn write_file(disk: &FaultyMemDisk, path: &Path, bytes: &[u8]) {
    if let Some(dir) = path.parent() {
        disk.create_dir(dir)
            .expect("the in-memory disk should not fail");
    }
    let file = disk
        .open(path, OpenMode::Truncate)
        .expect("the in-memory disk should not fail");
    file.write_all_at(&[bytes], 0)
        .expect("the in-memory disk should not fail");
    file.sync_data()
        .expect("the in-memory disk should not fail");
}

/// Returns the disk as a trait object.
pub(crate) fn as_dyn_disk(disk: &FaultyMemDisk) -> Arc<dyn Disk> {
    Arc::new(disk.clone())
}
