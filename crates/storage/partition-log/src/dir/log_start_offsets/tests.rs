use super::COPY_FILE;
use crate::topic_id::partition_metadata_text;
use crate::{Disk, FaultyMemDisk, LogDir, MetaProperties, OffsetCheckpoint, checkpoint_name};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use types::{Offset, TopicPartition, Uuid};

fn file(name: &str) -> PathBuf {
    Path::new("/d").join(name)
}

fn starting_at(offset: i64) -> OffsetCheckpoint {
    OffsetCheckpoint([(TopicPartition::new("t", 0), Offset(offset))].into())
}

fn set_topic_id(disk: &FaultyMemDisk, id: Uuid) {
    let text = partition_metadata_text(id);

    disk.replace_atomically(&file("t-0/partition.metadata"), text.as_bytes())
        .unwrap();
}

/// Returns a log directory whose only partition was trimmed to offset 3, and then to offset 5.
fn trimmed_disk() -> FaultyMemDisk {
    let disk = FaultyMemDisk::new(1);
    disk.create_dir(&file("t-0")).unwrap();
    set_topic_id(&disk, Uuid(1 << 90));
    let meta = MetaProperties {
        cluster_id: "c".into(),
        node_id: 1,
        directory_id: None,
    };
    meta.store(&disk, Path::new("/d")).unwrap();

    let (dir, _) = LogDir::open(Arc::new(disk.clone()), Path::new("/d")).unwrap();
    for offset in [3, 5] {
        dir.store_checkpoint(checkpoint_name::LOG_START, &starting_at(offset))
            .unwrap();
    }
    disk
}

fn start_offsets(disk: &FaultyMemDisk) -> OffsetCheckpoint {
    let (_, state) = LogDir::open(Arc::new(disk.clone()), Path::new("/d")).unwrap();

    state.log_start_offsets
}

/// Regression test: the deleted records came back.
#[test]
fn either_file_restores_the_other() {
    for contents in [None, Some(&b""[..]), Some(&b"0\n1\n"[..])] {
        let disk = trimmed_disk();

        for name in [checkpoint_name::LOG_START, COPY_FILE].repeat(2) {
            match contents {
                Some(bytes) => disk.overwrite(&file(name), bytes),
                None => disk.remove_file(&file(name)).unwrap(),
            }
            assert_eq!(start_offsets(&disk), starting_at(5), "{name} {contents:?}");
        }
    }
}

#[test]
fn checkpoint_of_another_program_replaces_the_copy() {
    for written in [starting_at(2), OffsetCheckpoint::default()] {
        let disk = trimmed_disk();
        let checkpoint = file(checkpoint_name::LOG_START);
        written.store(&disk, &checkpoint).unwrap();
        assert_eq!(start_offsets(&disk), written);

        disk.remove_file(&checkpoint).unwrap();
        assert_eq!(start_offsets(&disk), written);
    }
}

#[test]
fn copy_does_not_trim_a_topic_that_another_program_has_created_again() {
    let disk = trimmed_disk();
    set_topic_id(&disk, Uuid(2 << 90));
    disk.remove_file(&file(checkpoint_name::LOG_START)).unwrap();

    assert_eq!(start_offsets(&disk), OffsetCheckpoint::default());
}
