//! Records that were compacted away or deleted must leave all files of an idle node.

use super::{SteppedNodeFixture, format_storage};
use partition_log::{Disk, FaultyMemDisk, WRITE_AHEAD_FILE};
use record::{BatchBuilder, BatchOptions, NewRecord};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use types::Clock;

const SECRET: &[u8] = b"ann@mail.example";
/// A commit of this many partitions uses the write-ahead file.
const PARTITIONS: i32 = 3;

/// Starts a node with a topic `t` that has [`SECRET`] in each partition, and in the write-ahead file.
fn start_with_secret(configs: &[(&str, &str)]) -> (FaultyMemDisk, SteppedNodeFixture) {
    let disk = FaultyMemDisk::new(1);
    format_storage(&disk, &["/d1"]);
    let mut fixture = SteppedNodeFixture::start(Arc::new(disk.clone()), &["/d1"]);
    fixture.create_topic_with("t", PARTITIONS, configs);

    produce_value(&mut fixture, Some(SECRET));
    let root = Path::new("/d1");
    assert!(files_with_secret(&disk, root).contains(&root.join(WRITE_AHEAD_FILE)));

    (disk, fixture)
}

fn produce_value(fixture: &mut SteppedNodeFixture, value: Option<&[u8]>) {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.append(&NewRecord {
        timestamp: fixture.clock.wall_time(),
        key: Some(b"ann"),
        value,
        ..NewRecord::default()
    });

    let codes = fixture.produce_batch("t", 0..PARTITIONS, -1, &builder.build());
    assert_eq!(codes, [0; PARTITIONS as usize]);
}

fn files_with_secret(disk: &FaultyMemDisk, dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();

    for (name, is_dir) in disk.list_names(dir).expect("the directory should exist") {
        let path = dir.join(name);
        if is_dir {
            files.extend(files_with_secret(disk, &path));
        } else if let Some(bytes) = disk.read(&path).expect("the read should succeed")
            && bytes.windows(SECRET.len()).any(|window| window == SECRET)
        {
            files.push(path);
        }
    }

    files
}

/// Runs the node's background work for two minutes, without any request.
fn stay_idle(fixture: &mut SteppedNodeFixture) {
    for _ in 0..120 {
        fixture.advance_millis(1_000);
        while fixture.node.compact_one_log(0) {}
    }
}

#[tokio::test]
async fn records_of_a_deleted_topic_leave_the_write_ahead_file() {
    let (disk, mut fixture) = start_with_secret(&[]);

    fixture.delete_topic("t");
    stay_idle(&mut fixture);

    assert_eq!(
        files_with_secret(&disk, Path::new("/d1")),
        Vec::<PathBuf>::new()
    );
}

#[tokio::test]
async fn tombstone_erases_its_value_from_an_idle_partition_after_the_maximum_compaction_lag() {
    let (disk, mut fixture) = start_with_secret(&[
        ("cleanup.policy", "compact"),
        ("max.compaction.lag.ms", "10000"),
    ]);

    produce_value(&mut fixture, None);
    stay_idle(&mut fixture);

    assert_eq!(
        files_with_secret(&disk, Path::new("/d1")),
        Vec::<PathBuf>::new()
    );
    assert_eq!(fixture.offset_ranges("t"), [(0, 2); PARTITIONS as usize]);
}
