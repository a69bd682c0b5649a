//! Checks that periodic flushes and checkpoints do work in proportion to what has changed.

use super::{SteppedNodeFixture, format_storage, node_config};
use partition_log::checkpoint_name::{
    HIGH_WATERMARK, HIGH_WATERMARK_DELTA, RECOVERY_POINT_CHECKPOINT_FILE,
};
use partition_log::{Disk, FaultyMemDisk, OffsetCheckpoint, OpenMode};
use std::path::Path;
use std::sync::Arc;
use types::{Offset, TopicPartition};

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
            .filter(|view| view.synced_offset.0 == 1)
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

#[tokio::test]
async fn damage_to_a_partition_that_has_grown_a_little_is_reported_after_a_crash() {
    let disk = FaultyMemDisk::new(1);
    let mut fixture = start_with_topic(&disk, 1);
    for _ in 0..2 {
        assert_eq!(fixture.produce("t", 1, -1), [0]);
        fixture.advance_millis(1_000);
    }

    let path = Path::new("/d1").join(RECOVERY_POINT_CHECKPOINT_FILE);
    let mut checkpoint = OffsetCheckpoint::load(&disk, &path).expect("the checkpoint should load");
    let synced_offsets = checkpoint.take_synced_offsets();
    let tp = TopicPartition::new("t", 0);
    assert_eq!(checkpoint.0[&tp], Offset(1));
    assert_eq!(synced_offsets.0[&tp], Offset(2));

    // Wait until the write-ahead log no longer has the second batch, and then damage it.
    for _ in 0..10 {
        fixture.advance_millis(1_000);
    }
    let crashed = disk.crash();
    let segment = Path::new("/d1/t-0/00000000000000000000.log");
    let read_segment = || crashed.read(segment).expect("the read should succeed");
    let mut bytes = read_segment().expect("the segment should exist");
    *bytes.last_mut().expect("the segment has batches") ^= 1;
    crashed.overwrite(segment, &bytes);

    let config = node_config(&["/d1"], &[]);
    let restarted = SteppedNodeFixture::start_with(Arc::new(crashed.clone()), config, 6);

    assert_eq!(restarted.node.damaged_replicas().len(), 1);
    assert_eq!(read_segment(), Some(bytes));
}
