use super::{EpochEntry, LeaderEpochs};
use crate::{Disk, FaultyMemDisk};
use std::path::Path;
use types::{LeaderEpoch, Offset};

fn epochs_from_pairs(pairs: &[(i32, i64)]) -> LeaderEpochs {
    let mut epochs = LeaderEpochs::default();
    for &(epoch, start) in pairs {
        assert!(epochs.assign(LeaderEpoch(epoch), Offset(start)));
    }
    epochs
}

#[test]
fn end_offset_for_unknown_epoch_uses_closest_earlier_epoch() {
    let epochs = epochs_from_pairs(&[(1, 0), (3, 10), (6, 20)]);
    let end = |epoch| {
        epochs
            .end_offset_for(LeaderEpoch(epoch), Offset(30))
            .map(|(e, o)| (e.0, o.0))
    };
    assert_eq!(end(6), Some((6, 30)));
    assert_eq!(end(5), Some((3, 20)));
    assert_eq!(end(1), Some((1, 10)));
    assert_eq!(end(0), Some((0, 0)));
    assert_eq!(end(7), None);
    assert_eq!(
        LeaderEpochs::default().end_offset_for(LeaderEpoch(0), Offset(0)),
        None
    );
}

#[test]
fn assigning_epoch_drops_conflicting_entries() {
    let mut epochs = epochs_from_pairs(&[(1, 0), (3, 10)]);
    assert!(!epochs.assign(LeaderEpoch(3), Offset(15)));
    assert!(epochs.assign(LeaderEpoch(4), Offset(10)));
    assert_eq!(
        epochs.entries(),
        [
            EpochEntry {
                epoch: LeaderEpoch(1),
                start: Offset(0)
            },
            EpochEntry {
                epoch: LeaderEpoch(4),
                start: Offset(10)
            }
        ]
    );
}

#[test]
fn truncate_from_start_keeps_epoch_that_contains_new_start_offset() {
    let mut epochs = epochs_from_pairs(&[(1, 0), (3, 10), (6, 20)]);
    assert!(epochs.truncate_from_start(Offset(15)));
    assert_eq!(
        epochs.entries()[0],
        EpochEntry {
            epoch: LeaderEpoch(3),
            start: Offset(15)
        }
    );
    assert!(epochs.truncate_from_end(Offset(20)));
    assert_eq!(epochs.latest(), Some(LeaderEpoch(3)));
}

#[test]
fn checkpoint_file_matches_kafka_format() {
    let disk = FaultyMemDisk::new(1);
    let dir = Path::new("/t-0");
    disk.create_dir(dir).unwrap();
    let written = epochs_from_pairs(&[(1, 0), (3, 10)]);
    written.store(&disk, dir).unwrap();
    let text = disk
        .read(&dir.join(super::CHECKPOINT_FILE_NAME))
        .unwrap()
        .unwrap();
    assert_eq!(String::from_utf8(text).unwrap(), "0\n2\n1 0\n3 10\n");
    assert_eq!(LeaderEpochs::load(&disk, dir).unwrap(), written);
}
