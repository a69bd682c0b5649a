//! Checks that periodic flushes and checkpoints do work in proportion to what has changed.

use super::{SteppedNodeFixture, format_storage, node_config};
use partition_log::checkpoint_name::{
    HIGH_WATERMARK, HIGH_WATERMARK_DELTA, RECOVERY_POINT_CHECKPOINT_FILE,
};
use partition_log::{Disk, FaultyMemDisk, OffsetCheckpoint, OpenMode};
use std::path::Path;
use std::sync::Arc;

fn start_with_topic(disk: &FaultyMemDisk, partitions: i32) -> SteppedNodeFixture {
    format_storage(disk, &["/d1"]);
    let config = node_config(&["/d1"], &[("broker.session.timeout.ms", "600000")]);
    let mut fixture = SteppedNodeFixture::start_with(Arc::new(disk.clone()), config, 5);
    fixture.create_topic("t", partitions);
    fixture
}

/// Returns the sum of the offsets of topic `t` in a checkpoint file. A missing file counts as empty.
fn checkpointed_records(disk: &FaultyMemDisk, name: &str) -> i64 {
    let checkpoint = OffsetCheckpoint::load(disk, &Path::new("/d1").join(name))
        .expect("the checkpoint should load");
    checkpoint
        .0
        .iter()
        .filter(|(tp, _)| &*tp.topic == "t")
        .map(|(_, offset)| offset.0)
        .sum()
}

#[tokio::test]
async fn high_watermark_checkpoint_writes_only_the_partitions_that_changed() {
    let disk = FaultyMemDisk::new(1);
    let mut fixture = start_with_topic(&disk, 1_000);
    let in_files =
        || [HIGH_WATERMARK, HIGH_WATERMARK_DELTA].map(|name| checkpointed_records(&disk, name));
    fixture.advance_millis(5_000);
    for records in 1..=2 {
        assert_eq!(fixture.produce_to("t", 0..1, -1), [0]);
        fixture.advance_millis(5_000);
        assert_eq!(in_files(), [0, records]);
    }
    disk.remove_file(&Path::new("/d1").join(HIGH_WATERMARK_DELTA))
        .expect("the file should exist");
    fixture.advance_millis(5_000);
    assert_eq!(in_files(), [0, 0], "an idle node should write neither file");
    assert_eq!(fixture.produce_to("t", 1..2, -1), [0]);
    fixture.advance_millis(5_000);
    assert_eq!(in_files(), [0, 3]);
    let SteppedNodeFixture {
        node, connection, ..
    } = fixture;
    drop(connection);
    node.stop().expect("the node should stop cleanly");
    assert_eq!(
        in_files(),
        [3, 0],
        "Kafka's file should be current after a shutdown"
    );
}

#[tokio::test]
async fn periodic_flush_is_spread_over_time_and_does_not_sync_the_file_system() {
    let (disk, neighbor) = (FaultyMemDisk::new(1), Path::new("/neighbor"));
    let mut fixture = start_with_topic(&disk, 200);
    let file = disk
        .open(neighbor, OpenMode::Write)
        .expect("the file should be created");
    file.write_all_at(&[b"unsynced"], 0)
        .expect("the write should succeed");
    assert!(fixture.produce("t", 130, -1).iter().all(|code| *code == 0));
    // The checkpoint interval is one second, so the three batches are a sixth of a second apart.
    for (millis, flushed, checkpointed) in [(1_000, 64, 0), (200, 128, 0), (200, 130, 130)] {
        fixture.advance_millis(millis);
        let found = fixture
            .node
            .partitions()
            .iter()
            .filter(|view| view.recovery_point.0 == 1)
            .count();
        assert_eq!(
            (
                found,
                checkpointed_records(&disk, RECOVERY_POINT_CHECKPOINT_FILE)
            ),
            (flushed, checkpointed)
        );
    }
    let after_power_loss = || {
        disk.crash()
            .read(neighbor)
            .expect("the read should succeed")
    };
    assert!((0..20).any(|_| after_power_loss().is_none_or(|bytes| bytes != b"unsynced")));
}
