//! Retention of the metadata log and its snapshots.

use super::{SteppedNodeFixture, format_storage, node_config, test_environment};
use partition_log::{Disk, FaultyMemDisk, parse_file_name};
use protocol::metadata_record::MetadataRecord;
use raft::SnapshotId;
use record::Batches;
use std::path::Path;
use std::sync::Arc;
use thalweg_server::{NodeEnvironment, SteppedNode};

const METADATA_LOG_DIR: &str = "/d1/__cluster_metadata-0";
/// Number of topics to create, a few seconds apart.
const TOPIC_COUNT: usize = 40;
const CREATE_INTERVAL_MS: u64 = 3_000;
/// Configs for frequent snapshots and segment rolls.
const FREQUENT_SNAPSHOTS: [(&str, &str); 2] = [
    ("metadata.log.max.record.bytes.between.snapshots", "1500"),
    ("metadata.log.segment.ms", "5000"),
];

fn try_start_node(
    disk: &FaultyMemDisk,
    retention: &[(&str, &str)],
) -> Result<SteppedNodeFixture, String> {
    let more = [&FREQUENT_SNAPSHOTS[..], retention].concat();
    SteppedNodeFixture::try_start(Arc::new(disk.clone()), node_config(&["/d1"], &more), |_| {})
        .map_err(|error| error.to_string())
}

/// Returns a disk on which a node created all topics in sequence and then lost power.
fn disk_with_all_topics(retention: &[(&str, &str)]) -> FaultyMemDisk {
    let disk = FaultyMemDisk::new(1);
    format_storage(&disk, &["/d1"]);
    let mut fixture = try_start_node(&disk, retention).expect("the node should start");
    for topic in 0..TOPIC_COUNT {
        fixture.create_topic(&format!("t{topic}"), 1);
        fixture.advance_millis(CREATE_INTERVAL_MS);
    }
    drop(fixture);
    disk.crash()
}

/// Returns the segment base offsets, the snapshot end offsets, and their total size in bytes.
fn retained_offsets_and_size(disk: &FaultyMemDisk) -> (Vec<i64>, Vec<i64>, u64) {
    let (mut segments, mut snapshots, mut bytes) = (Vec::new(), Vec::new(), 0);
    for (name, _) in disk
        .list_names(Path::new(METADATA_LOG_DIR))
        .expect("the directory should be listed")
    {
        let snapshot = SnapshotId::parse(&name).filter(|id| *id != SnapshotId::BOOTSTRAP);
        if let Some((base, "log")) = parse_file_name(&name) {
            segments.push(base.0);
        } else if let Some(id) = snapshot {
            snapshots.push(id.end_offset.0);
        } else {
            continue;
        }
        bytes += disk
            .file_len(&Path::new(METADATA_LOG_DIR).join(name))
            .expect("the file length should be readable");
    }
    segments.sort_unstable();
    snapshots.sort_unstable();
    (segments, snapshots, bytes)
}

fn assert_all_topics_recovered(disk: &FaultyMemDisk, retention: &[(&str, &str)]) {
    let fixture = try_start_node(disk, retention).expect("the node should start");
    (0..TOPIC_COUNT).for_each(|topic| {
        assert_eq!(
            fixture.offset_ranges(&format!("t{topic}")),
            [(0, 0)],
            "t{topic}"
        )
    });
}

#[tokio::test]
async fn unlimited_retention_keeps_the_whole_metadata_log() {
    let unlimited = [
        ("metadata.max.retention.ms", "-1"),
        ("metadata.max.retention.bytes", "-1"),
    ];
    let disk = disk_with_all_topics(&unlimited);
    let (segments, snapshots, _) = retained_offsets_and_size(&disk);
    assert!(segments.len() > 10 && segments[0] == 0, "{segments:?}");
    assert!(snapshots.len() > 5, "{snapshots:?}");
    assert_all_topics_recovered(&disk, &unlimited);
}

#[tokio::test]
async fn time_retention_deletes_data_covered_by_newer_snapshots() {
    let ten_seconds = [
        ("metadata.max.retention.ms", "10000"),
        ("metadata.max.retention.bytes", "-1"),
    ];
    let disk = disk_with_all_topics(&ten_seconds);
    let (segments, snapshots, _) = retained_offsets_and_size(&disk);
    assert!(segments[0] > 0 && segments.len() < 10, "{segments:?}");
    assert!(
        snapshots.len() < 8 && segments[0] <= snapshots[0],
        "{snapshots:?} of {segments:?}"
    );
    assert_all_topics_recovered(&disk, &ten_seconds);
}

#[tokio::test]
async fn size_retention_deletes_data_covered_by_newer_snapshots() {
    let few_bytes = [
        ("metadata.max.retention.ms", "-1"),
        ("metadata.max.retention.bytes", "20000"),
    ];
    let disk = disk_with_all_topics(&few_bytes);
    let (segments, snapshots, bytes) = retained_offsets_and_size(&disk);
    assert!(
        segments[0] > 0 && segments[0] <= snapshots[0],
        "{snapshots:?} of {segments:?}"
    );
    // Allow more than the 20,000-byte limit, because size retention does not count records written after the last
    // snapshot until the next snapshot is taken.
    assert!(
        bytes < 25_000,
        "{bytes} bytes: {segments:?} and {snapshots:?}"
    );
    assert_all_topics_recovered(&disk, &few_bytes);
}

#[tokio::test]
async fn missing_snapshot_for_trimmed_log_prevents_startup() {
    let ten_seconds = [
        ("metadata.max.retention.ms", "10000"),
        ("metadata.max.retention.bytes", "-1"),
    ];
    let disk = disk_with_all_topics(&ten_seconds);
    for (name, _) in disk
        .list_names(Path::new(METADATA_LOG_DIR))
        .expect("the directory should be listed")
    {
        if SnapshotId::parse(&name).is_some_and(|id| id != SnapshotId::BOOTSTRAP) {
            disk.remove_file(&Path::new(METADATA_LOG_DIR).join(name))
                .expect("the file should be removed");
        }
    }
    let reason = try_start_node(&disk, &ten_seconds)
        .err()
        .expect("the node should refuse to start without the snapshots");
    assert!(
        reason.contains("earlier records are missing")
            && reason.contains("restore the .checkpoint files"),
        "{reason}"
    );
}

/// Each start registers the controller's endpoints, as in Kafka (KIP-919).
#[tokio::test]
async fn each_start_registers_the_controller() {
    let disk = FaultyMemDisk::new(1);
    format_storage(&disk, &["/d1"]);
    let mut incarnations = Vec::new();
    for start_count in 1..=2 {
        let environment = NodeEnvironment {
            seed: start_count as u64,
            ..test_environment(Arc::new(disk.clone()), &Arc::default())
        };
        drop(
            SteppedNode::start(node_config(&["/d1"], &[]), &environment)
                .expect("the node should start"),
        );
        let log = disk
            .read(&Path::new(METADATA_LOG_DIR).join("00000000000000000000.log"))
            .expect("the read should succeed")
            .expect("the segment should exist");
        let mut scratch = Vec::new();
        incarnations.clear();
        for batch in Batches::new(&log)
            .map(|batch| batch.expect("the batch should decode"))
            .filter(|batch| !batch.header.is_control())
        {
            for record in batch.records(&mut scratch, 1 << 20).expect("records") {
                let frame = record
                    .expect("the record should decode")
                    .value
                    .expect("the record should have a value");
                if let Ok((MetadataRecord::RegisterController(registration), 0)) =
                    MetadataRecord::decode_frame(frame)
                {
                    assert_eq!(
                        (
                            registration.controller_id,
                            registration.end_points[0].name.as_ref()
                        ),
                        (1, "CONTROLLER")
                    );
                    assert_eq!(
                        registration.features.len(),
                        metadata::SUPPORTED_FEATURES.len()
                    );
                    incarnations.push(registration.incarnation_id);
                }
            }
        }
        assert_eq!(incarnations.len(), start_count);
    }
    assert_ne!(incarnations[0], incarnations[1]);
}
