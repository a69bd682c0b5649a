//! The directories of a large topic are created and renamed in steps, between which newer metadata is applied.

use super::*;
use std::num::NonZeroUsize;

/// `NOT_LEADER_OR_FOLLOWER`.
const NOT_LEADER: i16 = 6;

/// Starts a node that creates or renames two directories per step.
fn start(disk: &FaultyMemDisk, seed: u64) -> SteppedNodeFixture {
    SteppedNodeFixture::try_start(
        Arc::new(disk.clone()),
        node_config(&["/d1"], &[]),
        |environment| {
            environment.seed = seed;
            environment.partition_dirs_per_step = NonZeroUsize::new(2).expect("2 is not zero");
        },
    )
    .expect("the node should start")
}

fn start_formatted() -> (FaultyMemDisk, SteppedNodeFixture) {
    let disk = FaultyMemDisk::new(1);
    format_storage(&disk, &["/d1"]);
    let fixture = start(&disk, 5);
    (disk, fixture)
}

fn commit_and_step(fixture: &mut SteppedNodeFixture) {
    while fixture.node.begin_commit(0) {
        fixture.node.sync_commit(0);
        fixture.node.finish_commit(0);
    }
    fixture.node.step_publisher();
}

/// Creates a topic. This runs one step of deferred work.
fn create(fixture: &mut SteppedNodeFixture, topic: &str, partitions: i32) {
    let request = create_topic_request(topic, partitions);
    assert_eq!(
        fixture.send_with(7, &request, commit_and_step, |response| response.topics[0]
            .error_code),
        0
    );
}

/// Deletes a topic. This runs one step of deferred work.
fn delete(fixture: &mut SteppedNodeFixture, topic: &str) {
    let topics = vec![DeleteTopicState {
        name: Some(topic.to_owned().into()),
        ..DeleteTopicState::default()
    }];
    let request = DeleteTopicsRequest {
        topics,
        timeout_ms: 60_000,
        ..DeleteTopicsRequest::default()
    };
    assert_eq!(
        fixture.send_with(6, &request, commit_and_step, |response| response.responses
            [0]
        .error_code),
        0
    );
}

/// Counts the directories of topic `t` whose names end with `suffix`.
fn count_dirs(disk: &FaultyMemDisk, suffix: &str) -> usize {
    let names = disk
        .list_names(Path::new("/d1"))
        .expect("the directory should be listed");
    names
        .iter()
        .filter(|(name, _)| name.starts_with("t-") && name.ends_with(suffix))
        .count()
}

#[tokio::test]
async fn newer_metadata_overtakes_the_creation_of_a_large_topic() {
    let (_, mut fixture) = start_formatted();
    create(&mut fixture, "t", 9);
    assert_eq!(fixture.offset_ranges("t").len(), 2);
    assert_eq!(fixture.produce_to("t", 8..9, -1), [NOT_LEADER]);
    create(&mut fixture, "small", 2);
    assert_eq!(
        (
            fixture.offset_ranges("small").len(),
            fixture.offset_ranges("t").len()
        ),
        (2, 4)
    );
    assert!(fixture.node.publish_metadata());
    assert_eq!(fixture.produce("t", 9, -1), [0; 9]);
    assert!(!fixture.node.step_publisher());
}

#[tokio::test]
async fn deferred_small_topic_does_not_wait_for_a_large_one() {
    let (_, mut fixture) = start_formatted();
    create(&mut fixture, "t", 9);
    // One of these topics uses up the metadata update's two directories, so the other is deferred.
    let mut request = create_topic_request("a", 2);
    request.topics.extend(create_topic_request("b", 2).topics);
    assert!(fixture.send_with(7, &request, commit_and_step, |response| {
        response.topics.iter().all(|topic| topic.error_code == 0)
    }));
    assert_eq!(
        ["a", "b", "t"].map(|topic| fixture.offset_ranges(topic).len()),
        [2, 2, 2]
    );
}

#[tokio::test]
async fn large_create_topics_request_waits_for_the_local_logs() {
    let (_, mut fixture) = start_formatted();
    let Reply::Deferred(mut pending) = fixture.start_create_topic("t", 256) else {
        panic!("no deferred response")
    };
    let mut cx = Context::from_waker(Waker::noop());
    commit_and_step(&mut fixture);
    assert!(fixture.node.metadata().topics().by_name("t").is_some());
    assert!(pending.as_mut().poll(&mut cx).is_pending());
    fixture.node.publish_metadata();
    assert!(pending.as_mut().poll(&mut cx).is_ready());
    assert_eq!(fixture.offset_ranges("t").len(), 256);
}

#[tokio::test]
async fn topic_that_is_deleted_during_its_creation_gets_no_more_directories() {
    let (disk, mut fixture) = start_formatted();
    create(&mut fixture, "t", 9);
    delete(&mut fixture, "t");
    fixture.node.publish_metadata();
    assert_eq!(
        (
            fixture.offset_ranges("t").len(),
            count_dirs(&disk, ""),
            count_dirs(&disk, "-delete")
        ),
        (0, 2, 2)
    );
}

#[tokio::test]
async fn topic_is_recreated_empty_while_the_old_directories_are_being_renamed() {
    for partitions in [2, 9] {
        let (disk, mut fixture) = start_formatted();
        fixture.create_topic("t", 9);
        assert_eq!(fixture.produce("t", 9, -1), [0; 9]);
        // Delete a topic whose directories are renamed first, because its name sorts before `t`.
        fixture.create_topic("a", 9);
        delete(&mut fixture, "a");
        delete(&mut fixture, "t");
        assert_eq!(
            (
                fixture.offset_ranges("t").len(),
                count_dirs(&disk, "-delete")
            ),
            (0, 0)
        );
        create(&mut fixture, "t", partitions);
        fixture.node.publish_metadata();
        assert_eq!(
            fixture.offset_ranges("t"),
            vec![(0, 0); partitions as usize]
        );
        assert_eq!(
            (count_dirs(&disk, "-delete"), count_dirs(&disk, "-stray")),
            (9, 0)
        );
    }
}

/// The checkpoint files have no topic IDs. After a crash, an entry without a directory would make a new topic with the
/// same name seem to have lost records, and its replica could not be elected.
#[tokio::test]
async fn no_checkpoint_lists_a_deleted_topic_whose_directories_are_renamed() {
    use partition_log::checkpoint_name::{HIGH_WATERMARK, RECOVERY_POINT_CHECKPOINT_FILE};

    let listed_partitions = |disk: &FaultyMemDisk, file: &str| {
        let checkpoint = partition_log::OffsetCheckpoint::load(disk, &Path::new("/d1").join(file))
            .expect("the checkpoint should load");
        checkpoint.0.keys().filter(|tp| &*tp.topic == "t").count()
    };

    // The renames of the larger topic are deferred.
    for partitions in [2, 9] {
        let (disk, mut fixture) = start_formatted();
        fixture.create_topic("t", partitions);
        fixture.produce("t", partitions, -1);
        fixture.advance_millis(60_000);
        for file in [HIGH_WATERMARK, RECOVERY_POINT_CHECKPOINT_FILE] {
            assert_eq!(
                listed_partitions(&disk, file),
                partitions as usize,
                "{file}"
            );
        }

        delete(&mut fixture, "t");
        drop(fixture);
        let disk = disk.crash();

        assert_eq!(count_dirs(&disk, "-delete"), 2);
        for file in [HIGH_WATERMARK, RECOVERY_POINT_CHECKPOINT_FILE] {
            assert_eq!(listed_partitions(&disk, file), 0, "{file}");
        }
    }
}

#[tokio::test]
async fn startup_completes_the_steps_that_a_crash_interrupted() {
    for steps in 0..8 {
        let (disk, mut fixture) = start_formatted();
        fixture.create_topic("t", 9);
        assert_eq!(fixture.produce("t", 9, -1), [0; 9]);
        fixture.advance_millis(6_000);
        delete(&mut fixture, "t");
        create(&mut fixture, "t", 9);
        for _ in 0..steps {
            fixture.node.step_publisher();
        }
        drop(fixture);
        let mut fixture = start(&disk.crash(), 6);
        assert_eq!(
            fixture.offset_ranges("t"),
            [(0, 0); 9],
            "after {steps} steps"
        );
        assert_eq!(fixture.produce("t", 9, -1), [0; 9], "after {steps} steps");
    }
}
