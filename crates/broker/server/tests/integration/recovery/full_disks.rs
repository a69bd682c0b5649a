//! Each writer pauses on a nearly full disk and resumes by itself, and the node survives a completely full disk.

use super::deletions::produce_record;
use super::log_dir_moves::{partition_dirs, request_move, step_move};
use super::*;
use protocol::messages::create_topics_request::CreatableTopicConfig;
use protocol::messages::find_coordinator_request::FindCoordinatorRequest;
use protocol::messages::offset_commit_request::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};

const RESERVE_BYTES: u64 = 1 << 20;

fn start(disk: &FaultyMemDisk, dirs: &[&str]) -> SteppedNodeFixture {
    let reserve = RESERVE_BYTES.to_string();
    let configs = [
        ("thalweg.disk.reserve.bytes", reserve.as_str()),
        ("offsets.topic.replication.factor", "1"),
        ("offsets.topic.num.partitions", "1"),
        ("metadata.log.max.record.bytes.between.snapshots", "1"),
    ];
    SteppedNodeFixture::start_with(Arc::new(disk.clone()), node_config(dirs, &configs), 5)
}

fn start_formatted(dirs: &[&str]) -> (FaultyMemDisk, SteppedNodeFixture) {
    let disk = FaultyMemDisk::new(1);
    format_storage(&disk, dirs);
    let fixture = start(&disk, dirs);
    (disk, fixture)
}

/// Leaves `bytes` free on the disk, and lets the node notice.
fn fill(fixture: &mut SteppedNodeFixture, disk: &FaultyMemDisk, bytes: u64) {
    disk.fill(bytes);
    fixture.advance_millis(100);
}

fn free_bytes(disk: &FaultyMemDisk) -> u64 {
    disk.disk_space(Path::new("/d1"))
        .expect("the free space should be known")
        .usable_bytes
}

fn count_files(disk: &FaultyMemDisk, dir: &str, suffix: &str) -> usize {
    let names = disk
        .list_names(Path::new(dir))
        .expect("the directory should be listed");
    names
        .iter()
        .filter(|(name, _)| name.ends_with(suffix))
        .count()
}

/// Creates a compacted topic with about 2.4 MB of records, whose keys repeat after `key_count` records.
pub(super) fn create_compacted_topic(
    fixture: &mut SteppedNodeFixture,
    name: &'static str,
    key_count: u8,
) {
    let mut request = create_topic_request(name, 1);
    request.topics[0].configs = [("segment.bytes", "1048576"), ("cleanup.policy", "compact")]
        .map(|(name, value)| CreatableTopicConfig {
            name: name.into(),
            value: Some(value.into()),
            ..Default::default()
        })
        .to_vec();
    assert_eq!(
        fixture.send(7, &request, |response| response.topics[0].error_code),
        0
    );
    for record in 0..120_u8 {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        let (key, value) = ([record % key_count], vec![7; 20_000]);
        builder.append(&NewRecord {
            key: Some(&key),
            value: Some(&value),
            ..NewRecord::default()
        });
        let data = PartitionProduceData {
            records: Records::Bytes(builder.build().into()),
            ..Default::default()
        };
        let topic = TopicProduceData {
            name: name.into(),
            partition_data: vec![data],
            ..Default::default()
        };
        let request = ProduceRequest {
            acks: -1,
            timeout_ms: 30_000,
            topic_data: vec![topic],
            ..Default::default()
        };
        assert_eq!(
            fixture.send(11, &request, |response| response.responses[0]
                .partition_responses[0]
                .error_code),
            0
        );
    }
}

#[tokio::test]
async fn compaction_on_a_full_disk_shrinks_the_logs_whose_output_fits_and_resumes_the_others_later()
{
    let (disk, mut fixture) = start_formatted(&["/d1"]);
    create_compacted_topic(&mut fixture, "unique", 120);
    create_compacted_topic(&mut fixture, "repeated", 2);
    let compact = |fixture: &mut SteppedNodeFixture| {
        assert!(
            (0..5).any(|_| !fixture.node.compact_one_log(0)),
            "the cleaner should not retry a paused log"
        );
        fixture.advance_millis(100);
        let text = disk
            .read(Path::new("/d1/cleaner-offset-checkpoint"))
            .expect("the read should succeed");
        let text = String::from_utf8_lossy(&text.unwrap_or_default()).into_owned();
        ["unique", "repeated"].map(|topic| text.contains(topic))
    };
    fill(&mut fixture, &disk, RESERVE_BYTES / 4);
    assert_eq!(compact(&mut fixture), [false, false]);
    // The free space is now less than one input segment, but enough for a segment with two records.
    fill(&mut fixture, &disk, RESERVE_BYTES * 3 / 4);
    assert!(compact(&mut fixture)[1]);
    assert!(
        free_bytes(&disk) > RESERVE_BYTES,
        "compaction should have freed space"
    );
    disk.set_capacity(None);
    fixture.advance_millis(100);
    assert_eq!(compact(&mut fixture), [true, true]);
    assert_eq!(
        (disk.faults_triggered(), fixture.node.failure_reason()),
        (0, None)
    );
}

#[tokio::test]
async fn move_between_log_dirs_waits_until_the_whole_log_fits() {
    let (disk, mut fixture) = start_formatted(&["/d1", "/d2"]);
    fixture.create_topic("t", 1);
    (0..100).for_each(|_| assert_eq!(produce_record(&mut fixture, -1, -1, 1_790_000_000_000).0, 0));
    let before = partition_dirs(&disk);
    let to = if before == ["/d1/t-0"] { "/d2" } else { "/d1" };
    fill(&mut fixture, &disk, RESERVE_BYTES * 3 / 2);
    assert_eq!(request_move(&mut fixture, to), 0);
    (0..50).for_each(|_| step_move(&mut fixture));
    assert_eq!(partition_dirs(&disk), before);
    assert_eq!(
        fixture.produce("t", 1, -1),
        [0],
        "the waiting move should leave the space to producers"
    );
    disk.set_capacity(None);
    (0..100).for_each(|_| step_move(&mut fixture));
    assert!(partition_dirs(&disk).contains(&format!("{to}/t-0")));
}

#[tokio::test]
async fn write_ahead_file_does_not_grow_into_the_reserve() {
    let (disk, mut fixture) = start_formatted(&["/d1"]);
    fixture.create_topic("t", 6);
    fill(&mut fixture, &disk, RESERVE_BYTES + 100_000);
    assert_eq!(fixture.produce("t", 6, -1), [0; 6]);
    assert!(free_bytes(&disk) >= RESERVE_BYTES);
    drop(fixture);
    assert_eq!(
        start(&disk.crash(), &["/d1"]).offset_ranges("t"),
        [(0, 1); 6]
    );
}

#[tokio::test]
async fn offset_commits_use_part_of_the_reserve_and_then_pause() {
    let (disk, mut fixture) = start_formatted(&["/d1"]);
    fixture.create_topic("t", 1);
    let step = |fixture: &mut SteppedNodeFixture| {
        fixture.node.step_coordinators();
        fixture.advance_millis(100);
    };
    fixture.send_with(
        3,
        &FindCoordinatorRequest {
            key: "g".into(),
            ..Default::default()
        },
        step,
        |_| (),
    );
    let partitions = vec![OffsetCommitRequestPartition::default()];
    let topics = vec![OffsetCommitRequestTopic {
        name: "t".into(),
        partitions,
        ..Default::default()
    }];
    let request = OffsetCommitRequest {
        group_id: "g".into(),
        topics,
        ..Default::default()
    };
    for (free_bytes, expected) in [
        (RESERVE_BYTES / 2, 0),
        (RESERVE_BYTES / 5, 15),
        (RESERVE_BYTES / 2, 0),
    ] {
        fill(&mut fixture, &disk, free_bytes);
        (0..3).for_each(|_| step(&mut fixture));
        assert_eq!(fixture.produce("t", 1, -1), [STORAGE_ERROR]);
        let code = fixture.send_with(8, &request, step, |response| {
            response.topics[0].partitions[0].error_code
        });
        assert_eq!(code, expected, "{free_bytes} bytes free");
    }
}

#[tokio::test]
async fn new_partitions_and_metadata_snapshots_wait_for_disk_space() {
    let (disk, mut fixture) = start_formatted(&["/d1"]);
    let snapshots = || count_files(&disk, "/d1/__cluster_metadata-0", ".checkpoint");
    let before = snapshots();
    fill(&mut fixture, &disk, RESERVE_BYTES / 10);
    fixture.create_topic("t", 2);
    fixture.advance_millis(2_000);
    assert_eq!(
        (fixture.produce("t", 2, -1), fixture.offset_ranges("t")),
        (vec![STORAGE_ERROR; 2], vec![])
    );
    assert_eq!(snapshots(), before);
    disk.set_capacity(None);
    fixture.advance_millis(2_000);
    fixture.node.publish_metadata();
    assert_eq!(
        (fixture.produce("t", 2, -1), snapshots()),
        (vec![0; 2], before + 1)
    );
}

#[tokio::test]
async fn node_restarts_on_a_completely_full_disk_and_deleting_a_topic_frees_space() {
    let (mut disk, mut fixture) = start_formatted(&["/d1"]);
    fixture.create_topic("t", 1);
    (0..100).for_each(|_| assert_eq!(produce_record(&mut fixture, -1, -1, 1_790_000_000_000).0, 0));
    for _ in 0..3 {
        fill(&mut fixture, &disk, 0);
        fixture.advance_millis(60_000);
        assert_eq!(fixture.node.failure_reason(), None);
        drop(fixture);
        disk = disk.crash();
        disk.fill(0);
        fixture = start(&disk, &["/d1"]);
        // Recovery has removed the write-ahead file. Take that space away too.
        fill(&mut fixture, &disk, 0);
        assert_eq!(fixture.produce("t", 1, -1), [STORAGE_ERROR]);
        assert_eq!(fixture.offset_ranges("t"), [(0, 100)]);
    }
    fixture.delete_topic("t");
    fixture.advance_millis(100);
    fixture.create_topic("u", 1);
    assert_eq!(fixture.produce("u", 1, -1), [0]);
}
