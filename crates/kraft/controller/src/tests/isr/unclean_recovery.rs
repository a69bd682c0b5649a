//! Tests of unclean recovery and of damage reports, with three replicas and `min.insync.replicas=2`.

use super::*;
use crate::LogCondition::{self, Corrupt, Incomplete, Intact, NeedsRebuild, Unreadable};
use crate::{LogReport, RecoveryBlocker, RecoveryEvent, new_incarnation_id};
use types::BrokerEpoch;

pub(super) const TIMEOUT_MS: i64 = 15_000;

/// A log's condition, its leader epochs with their start offsets, and its end offset.
pub(super) type TestLog = (LogCondition, &'static [(i32, i64)], i64);

pub(super) const fn intact(end: i64) -> TestLog {
    (Intact, &[(0, 0)], end)
}

impl ControllerFixture {
    /// Registers a new incarnation of a Thalweg broker after an unclean shutdown, or a clean one if `is_clean` is set.
    pub(super) fn register_thalweg(&mut self, node: i32, is_clean: bool) {
        let epoch = self
            .controller
            .image()
            .broker(NodeId(node))
            .unwrap()
            .epoch()
            .0;
        let request = BrokerRegistrationRequest {
            incarnation_id: new_incarnation_id(&mut SeededRng::new(self.log.len() as u64)),
            previous_broker_epoch: if is_clean { epoch } else { -1 },
            ..registration_request(node)
        };
        let decision = self
            .controller
            .register_broker(MonotonicTime(0), &request, Offset(epoch + 100))
            .unwrap();
        self.commit(decision);
    }

    fn report_with(
        &mut self,
        node: i32,
        (condition, epochs, end): TestLog,
        change: impl FnOnce(&mut LogReport),
    ) {
        let image = self.controller.image();
        let mut report = LogReport {
            partition: (image.topics().by_name("t").unwrap().id(), 0),
            leader_epoch: partition(self).leader_epoch,
            condition,
            log_start: Offset::ZERO,
            log_end: Offset(end),
            high_watermark: Offset::ZERO,
            epochs: epochs
                .iter()
                .map(|(epoch, start)| (LeaderEpoch(*epoch), Offset(*start)))
                .collect(),
        };
        change(&mut report);
        let epoch = image.broker(NodeId(node)).unwrap().epoch();
        self.send_request(&LogReport::build_request(NodeId(node), epoch, &[report]));
    }

    /// Reports a broker's log and unfences the broker.
    pub(super) fn serve(&mut self, node: i32, log: TestLog) {
        self.report_with(node, log, |_| {});
        self.unfence_broker(node);
    }

    /// Runs the periodic recovery task. Returns the leader afterward and the blocker that the task reported, if any.
    pub(super) fn recover(&mut self, now_ms: i64) -> (i32, Option<RecoveryBlocker>) {
        let result = self
            .controller
            .recover_partitions(MonotonicTime(0).plus_millis(now_ms));
        let blocker = self
            .commit(result)
            .into_iter()
            .find_map(|(_, event)| match event {
                RecoveryEvent::Blocked(blocker) => Some(blocker),
                RecoveryEvent::Elected { .. } | RecoveryEvent::ElectedWithoutReport(_) => None,
            });
        (partition(self).leader.0, blocker)
    }
}

/// Returns a partition whose brokers have stopped in the order 3, 2, 1. Brokers 1 and 2 have all committed records.
pub(super) fn stopped() -> ControllerFixture {
    let mut rig = elr_fixture();
    [3, 2, 1]
        .into_iter()
        .for_each(|node| rig.fence_broker(node));
    rig
}

/// Returns a partition whose brokers have all registered again after a crash. Broker 1 is the last known leader.
fn crashed() -> ControllerFixture {
    let mut rig = stopped();
    (1..=3).for_each(|node| rig.register_thalweg(node, false));
    rig
}

#[test]
fn most_complete_log_is_elected_after_all_replicas_crash() {
    let cases: [(&str, [TestLog; 3], i32); 8] = [
        ("equal logs", [intact(40); 3], 1),
        (
            "unnoticed loss of the tail",
            [intact(10), intact(40), intact(30)],
            2,
        ),
        (
            "unnoticed loss of the directory",
            [(Intact, &[], 0), intact(40), intact(40)],
            2,
        ),
        (
            "unopenable log",
            [(Unreadable, &[], 0), intact(40), intact(30)],
            2,
        ),
        (
            "both witnesses damaged",
            [intact(10), (Incomplete, &[(0, 0)], 20), intact(40)],
            3,
        ),
        (
            "a hole is patched after the election",
            [(Corrupt, &[(0, 0)], 40), intact(39), intact(39)],
            1,
        ),
        (
            "equal logs, one with a hole",
            [(Corrupt, &[(0, 0)], 40), intact(40), intact(40)],
            2,
        ),
        (
            "uncommitted records of a later epoch",
            [intact(40), intact(40), (Intact, &[(0, 0), (1, 39)], 45)],
            1,
        ),
    ];
    for (name, logs, leader) in cases {
        let mut rig = crashed();
        (1..=3)
            .zip(logs)
            .for_each(|(node, log)| rig.serve(node, log));
        assert_eq!(partition(&rig).leader, NodeId::NONE, "{name}");
        assert_eq!(rig.recover(0), (leader, None), "{name}");
        assert_eq!(ids(&partition(&rig).isr), [leader], "{name}");
    }
}

#[test]
fn two_witnesses_do_not_wait_for_the_third_replica() {
    let mut rig = crashed();
    rig.serve(1, intact(10));
    assert_eq!(
        rig.recover(0),
        (-1, None),
        "one witness may be damaged without knowing"
    );
    rig.serve(2, intact(40));
    assert_eq!(rig.recover(1), (2, None));
}

#[test]
fn single_witness_is_elected_after_the_timeout() {
    let mut rig = crashed();
    rig.serve(1, intact(40));
    assert_eq!(
        [0, TIMEOUT_MS - 3_000, TIMEOUT_MS].map(|now| rig.recover(now).0),
        [-1, -1, 1]
    );
}

#[test]
fn long_dead_replicas_are_not_waited_for() {
    let mut rig = crashed();
    rig.controller
        .start_sessions(MonotonicTime(0), NodeId::NONE, None);
    rig.serve(1, intact(40));
    assert_eq!(rig.recover(TIMEOUT_MS), (1, None));
}

#[test]
fn replica_that_lost_records_after_clean_shutdown_is_not_elected() {
    let mut rig = stopped();
    rig.register_thalweg(1, true);
    rig.serve(1, (Incomplete, &[], 0));
    let now = partition(&rig);
    assert_eq!(
        (now.leader, ids(&now.elr), ids(&now.last_known_elr)),
        (NodeId::NONE, vec![2], vec![])
    );
    rig.register_thalweg(2, true);
    rig.serve(2, intact(40));
    assert_eq!(rig.recover(0).0, 2);
}

#[test]
fn new_controller_remembers_the_loss_and_waits_for_all_reports() {
    let mut rig = crashed();
    rig.serve(1, (Incomplete, &[], 0));
    rig.serve(3, intact(30));
    rig.controller
        .start_sessions(MonotonicTime(0), NodeId::NONE, None);
    rig.serve(1, (Intact, &[], 0));
    rig.serve(3, intact(30));
    assert_eq!(
        rig.recover(0),
        (
            -1,
            Some(RecoveryBlocker::UnreportedReplicas(vec![NodeId(2)]))
        )
    );
    assert_eq!(rig.recover(100 * TIMEOUT_MS), (-1, None));
    rig.serve(2, intact(40));
    assert_eq!(rig.recover(100 * TIMEOUT_MS), (2, None));
}

#[test]
fn report_from_before_a_restart_is_ignored() {
    let mut rig = crashed();
    rig.serve(1, intact(40));
    rig.fence_broker(1);
    rig.register_thalweg(1, false);
    rig.unfence_broker(1);
    rig.serve(2, intact(39));
    rig.serve(3, intact(39));
    assert_eq!(rig.recover(0).0, -1);
    rig.serve(1, intact(5));
    assert_eq!(rig.recover(1).0, 2);
}

#[test]
fn operator_decides_if_only_an_unreadable_log_has_committed_records() {
    let mut rig = crashed();
    let unclean = ElectLeadersRequest {
        election_type: 1,
        topic_partitions: None,
        ..Default::default()
    };
    rig.report_with(1, (Unreadable, &[], 0), |report| {
        report.high_watermark = Offset(40)
    });
    rig.serve(2, (Incomplete, &[(0, 0)], 20));
    rig.unfence_broker(3);
    let response = rig.send_request(&unclean);
    let code = response.replica_election_results[0].partition_result[0].error_code;
    assert_eq!(
        code,
        ErrorCode::EligibleLeadersNotAvailable.code(),
        "broker 3 has not reported"
    );
    rig.serve(3, intact(30));
    assert_eq!(
        rig.recover(0),
        (
            -1,
            Some(RecoveryBlocker::MissingRecords(NodeId(1), Offset(40)))
        )
    );
    rig.send_request(&unclean);
    assert_eq!(partition(&rig).leader, NodeId(3));
}

#[test]
fn unclean_leader_election_picks_the_most_complete_log() {
    let mut rig = stopped();
    rig.controller
        .settings
        .node_configs
        .insert("unclean.leader.election.enable".into(), "true".into());
    [2, 3]
        .into_iter()
        .for_each(|node| rig.register_thalweg(node, false));
    rig.serve(2, (Incomplete, &[(0, 0)], 10));
    assert_eq!(rig.recover(0).0, -1, "broker 3 is starting");
    rig.serve(3, intact(30));
    assert_eq!(rig.recover(1).0, 3);
}

#[test]
fn kafka_broker_is_elected_if_it_is_the_only_witness() {
    let mut rig = stopped();
    rig.register_thalweg(1, false);
    restart(&mut rig, 2, -1);
    rig.serve(1, (Incomplete, &[], 0));
    assert_eq!(rig.recover(0).0, 2);
}

/// Regression test: the event claimed that the leader had the most complete log.
#[test]
fn election_of_an_unknown_log_is_reported_as_such() {
    let mut rig = stopped();
    rig.register_thalweg(1, false);
    restart(&mut rig, 2, -1);
    rig.serve(1, (Incomplete, &[], 0));

    let events = rig.controller.recover_partitions(MonotonicTime(0)).response;
    assert_eq!(events[0].1, RecoveryEvent::ElectedWithoutReport(NodeId(2)));
}

/// Regression test: the minimum of any topic, including a new one, cleared the witnesses of all partitions.
#[test]
fn witnesses_are_forgotten_only_if_their_own_minimum_changes() {
    let mut rig = crashed();
    let key = (
        rig.controller.image().topics().by_name("t").unwrap().id(),
        0,
    );
    assert!(rig.controller.recovery.is_witness(key, NodeId(2)));

    rig.serve(3, intact(0));
    assert_eq!(
        rig.create(crate::tests::creatable_topic("other", 1, 1)).0,
        ErrorCode::None
    );
    assert_eq!(super::alter_min_isr(&mut rig, 2, "other", "3"), 0);
    assert!(rig.controller.recovery.is_witness(key, NodeId(2)));

    assert_eq!(super::alter_min_isr(&mut rig, 2, "t", "1"), 0);
    assert!(!rig.controller.recovery.is_witness(key, NodeId(2)));
}

#[test]
fn report_of_a_kafka_broker_is_not_waited_for() {
    let cases: [(TestLog, _); 2] = [
        ((Incomplete, &[], 0), (3, None)),
        (
            (Incomplete, &[(0, 0)], 10),
            (-1, Some(RecoveryBlocker::KafkaReplicas(vec![NodeId(3)]))),
        ),
    ];
    for (log, expected) in cases {
        let mut rig = stopped();
        [1, 2]
            .into_iter()
            .for_each(|node| rig.register_thalweg(node, false));
        [1, 2].into_iter().for_each(|node| rig.serve(node, log));
        restart(&mut rig, 3, -1);
        assert_eq!(rig.recover(0), expected);
    }
}

#[test]
fn corrupt_replica_leaves_the_isr_unless_it_is_the_only_copy() {
    let mut rig = elr_fixture();
    let state = |rig: &ControllerFixture| {
        let now = partition(rig);
        (
            now.leader.0,
            now.leader_epoch.0,
            ids(&now.isr),
            ids(&now.elr),
        )
    };
    rig.report_with(3, (NeedsRebuild, &[], 0), |_| {});
    assert_eq!(
        state(&rig),
        (1, 1, vec![1, 2], vec![]),
        "a new epoch should discard the follower's progress"
    );
    rig.report_with(1, (NeedsRebuild, &[], 0), |report| {
        report.leader_epoch = LeaderEpoch(0)
    });
    assert_eq!(
        state(&rig),
        (1, 1, vec![1, 2], vec![]),
        "a stale request should be ignored"
    );
    rig.report_with(1, (NeedsRebuild, &[], 0), |_| {});
    assert_eq!(state(&rig), (2, 2, vec![2], vec![]));
    rig.report_with(2, (NeedsRebuild, &[], 0), |_| {});
    assert_eq!(state(&rig), (2, 2, vec![2], vec![]));
}

#[test]
fn malformed_log_reports_are_rejected() {
    let mut rig = fixture();
    let mut request = LogReport::build_request(NodeId(1), BrokerEpoch(1), &[]);
    let tag = protocol::custom_tagged_fields::LOG_REPORTS_TAG;
    request.unknown_tags = protocol::wire::UnknownTags::single(tag, vec![0xff; 60]);
    assert_eq!(
        rig.controller
            .assign_directories(&request)
            .unwrap_err()
            .code,
        ErrorCode::InvalidRequest
    );
}
