//! Unit tests for parts of the simulator's model, which tracks the expected cluster state. The modules under test are
//! compiled into this test binary, because unit tests inside the library would compile the whole library a second time.

#[path = "../src/model/clock_jumps.rs"]
mod clock_jumps;
#[path = "../src/model/committed.rs"]
mod committed;
#[path = "../src/model/groups.rs"]
mod groups;
#[path = "../src/model/history.rs"]
mod history;
#[path = "../src/model/log.rs"]
#[expect(dead_code, reason = "the rest is only used by simulator runs")]
mod log;

use clock_jumps::ClockJumps;
use committed::CommittedRecords;
use groups::ConsumerGroupsModel;
use history::{HistoryRecorder, RecordSource};
use log::LogModel;
use raft_runtime::{QuorumRole, QuorumStatus, ReplicaStatus};
use types::{LeaderEpoch, NodeId, Offset, PartitionId, Timestamp, TopicIdPartition, Uuid};

const KEY: TopicIdPartition = TopicIdPartition {
    topic_id: Uuid(1),
    partition: PartitionId(0),
};
const SNAPSHOT_END: Offset = Offset(20);

#[test]
fn max_forward_jump_is_remembered_after_clock_is_set_back() {
    let mut jumps = ClockJumps::default();
    [-20, 30, 0, -40]
        .into_iter()
        .for_each(|skew| jumps.record(skew..=skew));
    let gained: Vec<i64> = (0..=jumps.count())
        .map(|count| jumps.max_forward_jump_ms(count))
        .collect();
    assert_eq!(gained, [50, 50, 0, 0, 0]);
}

#[test]
fn max_forward_jump_includes_clock_skew_between_nodes() {
    let mut jumps = ClockJumps::default();
    [-20..=0, 0..=30, 0..=0]
        .into_iter()
        .for_each(|skews| jumps.record(skews));
    let gained: Vec<i64> = (0..=jumps.count())
        .map(|count| jumps.max_forward_jump_ms(count))
        .collect();
    assert_eq!(gained, [50, 50, 30, 0]);
}

#[test]
fn history_check_detects_lost_duplicated_and_reordered_records() {
    let check = |records: &[(i64, u64)]| {
        let mut transcript = HistoryRecorder::default();
        [7, 8, 9]
            .into_iter()
            .for_each(|value| transcript.on_record_sent(value, RecordSource::Producer(0, 1)));
        transcript.on_record_sent(6, RecordSource::Record(6));
        transcript.record_ack(0, 7);
        transcript.on_records_read(transcript.now(), 1, &[(0, 7)]);
        transcript.check_history(0, records)
    };
    assert_eq!(check(&[(0, 7), (1, 6), (2, 8)]), Ok(1));
    assert!(check(&[]).unwrap_err().contains("Lost"));
    assert!(check(&[(0, 7), (1, 7)]).unwrap_err().contains("Duplicate"));
    assert!(check(&[(0, 7), (1, 9)]).unwrap_err().contains("Skipped"));
    assert!(
        check(&[(0, 7), (1, 9), (2, 8)])
            .unwrap_err()
            .contains("Reordered")
    );
}

#[test]
fn duplicate_record_is_allowed_only_after_replica_discards_its_whole_log() {
    for (full_truncation_offset, is_excused) in [(0, false), (23, false), (24, true)] {
        let mut log = LogModel::new(false, true);
        log.on_record_sent(7, (1, 0), 0, true);
        assert_eq!(log.on_acked_all(23, &[7]), Ok(()));
        log.full_truncation_offset = full_truncation_offset;
        assert_eq!(
            (
                log.on_acked_all(71, &[7]).is_ok(),
                log.has_reappended_deleted_record
            ),
            (is_excused, is_excused)
        );
    }
}

/// After a restart, a broker may reject the retry of a batch that it has already written. The model then expects the
/// batch in the log, but retention may have deleted it.
#[test]
fn record_rejected_as_out_of_order_may_be_missing_only_after_records_were_deleted() {
    const VALUE: u64 = 7;

    let mut log = LogModel::new(false, false);
    log.on_record_sent(VALUE, (1, 0), 0, true);
    log.assume_written(&[VALUE]);

    let still_in_log = log.check_full_read(0, &[(0, VALUE)]);
    assert_eq!(still_in_log, Ok(()));

    let deleted_by_retention = log.check_full_read(1, &[]);
    assert_eq!(deleted_by_retention, Ok(()));

    let never_written = log.check_full_read(0, &[]);
    assert!(never_written.unwrap_err().contains("is not in the log"));
}

#[test]
fn committed_records_with_conflicting_leader_epochs_are_detected() {
    let mut committed = CommittedRecords::default();
    let observations = [(6, 0), (20, 1), (20, 0), (23, 0), (10, 2), (16, 0)];
    let found = observations
        .map(|(end, epoch)| committed.check_replica(KEY, Offset(end), LeaderEpoch(epoch)));
    assert_eq!(
        found.map(|found| found.is_ok()),
        [true, true, false, false, false, true]
    );
}

/// Returns the status of a three-voter quorum. `epoch` is also used as the leader's node ID.
fn quorum_status(epoch: i32, high_watermark: i64, log_end: i64) -> QuorumStatus {
    let voter = |node| ReplicaStatus {
        node: NodeId(node),
        directory_id: Uuid::ZERO,
        log_end_offset: Offset::ZERO,
        last_fetch_at: Timestamp::NONE,
        last_caught_up_at: Timestamp::NONE,
        address: None,
    };
    QuorumStatus {
        leader: NodeId(epoch),
        leader_address: None,
        epoch: LeaderEpoch(epoch),
        role: QuorumRole::Follower,
        voted_for: None,
        kraft_version: 0,
        high_watermark: Offset(high_watermark),
        log_start: Offset::ZERO,
        log_end: Offset(log_end),
        voters: (1..=3).map(voter).collect(),
        observers: Vec::new(),
    }
}

#[test]
fn quorum_check_detects_each_kind_of_safety_violation() {
    for (node, next, violation) in [
        (1, quorum_status(0, 5, 9), "regressed"),
        (1, quorum_status(1, 4, 9), "regressed"),
        (1, quorum_status(1, 6, 9), "committed 6"),
        (3, quorum_status(3, 0, 4), "ends at 4"),
        (
            2,
            QuorumStatus {
                log_start: Offset(21),
                ..quorum_status(1, 21, 21)
            },
            "snapshots end at 20",
        ),
        (
            1,
            QuorumStatus {
                log_start: Offset(20),
                ..quorum_status(1, 20, 20)
            },
            "has loaded a snapshot",
        ),
    ] {
        let mut committed = CommittedRecords::default();
        assert_eq!(
            committed.check_quorum(NodeId(2), quorum_status(1, 0, 5), SNAPSHOT_END),
            Ok(false)
        );
        assert_eq!(
            committed.check_quorum(NodeId(1), quorum_status(1, 5, 9), SNAPSHOT_END),
            Ok(false)
        );
        let found = committed.check_quorum(NodeId(node), next, SNAPSHOT_END);
        assert!(
            found
                .as_ref()
                .is_err_and(|message| message.contains(violation)),
            "{found:?}"
        );
    }
}

#[test]
fn quorum_check_accepts_truncation_and_lower_high_watermark_after_restart() {
    let mut committed = CommittedRecords::default();
    assert_eq!(
        committed.check_quorum(NodeId(3), quorum_status(1, 5, 9), SNAPSHOT_END),
        Ok(false)
    );
    assert_eq!(
        committed.check_quorum(NodeId(3), quorum_status(2, 5, 7), SNAPSHOT_END),
        Ok(true)
    );
    committed.on_node_exit(NodeId(3));
    assert_eq!(
        committed.check_quorum(NodeId(3), quorum_status(2, 0, 6), SNAPSHOT_END),
        Ok(false)
    );
}

#[test]
fn group_model_detects_invalid_committed_offsets_and_double_assignment() {
    let mut groups = ConsumerGroupsModel::default();
    let (accepted, tag) = groups.on_commit_sent("crew", "alpha", 0, 7, 1);
    let (rejected, rejected_tag) = groups.on_commit_sent("crew", "alpha", 0, 9, 2);
    groups.on_commit_acked(&accepted, 3);
    groups.on_commit_rejected(&rejected);
    assert_eq!(
        [6, 7].map(|log_end| groups.check_against_log_end("alpha", 0, log_end).is_ok()),
        [false, true]
    );
    let reads = [(7, &*tag), (9, &*rejected_tag), (-1, "")];
    assert_eq!(
        reads.map(|found| groups
            .check_fetched_offset("crew", "alpha", 0, found, 4)
            .is_ok()),
        [true, false, false]
    );
    assert_eq!(
        ["a", "a", "b"].map(|member| groups.record_assignment("crew", 1, 0, member).is_ok()),
        [true, true, false]
    );
}

/// Regression test: a group without offsets was deleted, and its successor's generation 1 counted as the same one.
#[test]
fn group_model_compares_generations_only_in_a_group_that_cannot_be_deleted() {
    let mut groups = ConsumerGroupsModel::default();
    let (commit, _) = groups.on_commit_sent("crew", "alpha", 0, 0, 1);
    assert!(groups.record_assignment("crew", 1, 0, "a").is_err());

    groups.on_commit_acked(&commit, 2);
    assert!(groups.record_assignment("crew", 1, 0, "a").is_ok());
    assert!(!groups.has_offset("solo"));
}
