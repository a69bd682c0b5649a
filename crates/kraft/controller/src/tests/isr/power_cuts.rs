//! Tests of brokers that fail together, of replicas that stay eligible after a crash, and of partitions that have lost
//! all their disks. The partition has three replicas and `min.insync.replicas=2`.

use super::unclean_recovery::{TIMEOUT_MS, intact, stopped};
use super::*;
use crate::LogCondition::{Absent, Incomplete, Recovered};
use crate::new_incarnation_id;
use protocol::custom_tagged_fields::{
    FSYNC_DURABILITY_TAG, RETRIED_REGISTRATION_TAG, UNCLEAN_DRY_RUN_ELECTION,
};
use protocol::messages::elect_leaders_request::{ElectLeadersRequest, TopicPartitions};
use protocol::messages::elect_leaders_response::PartitionResult;

const SESSION_MS: i64 = 9_000;
const UNCLEAN_ELECTION: i8 = 1;

fn at(ms: i64) -> MonotonicTime {
    MonotonicTime(0).plus_millis(ms)
}

impl ControllerFixture {
    /// Returns the registration of a Thalweg broker with `log.durability=fsync` that has crashed.
    fn registration_after_crash(&self, node: i32) -> BrokerRegistrationRequest<'static> {
        let mut request = BrokerRegistrationRequest {
            incarnation_id: new_incarnation_id(&mut SeededRng::new(self.log.len() as u64)),
            previous_broker_epoch: -1,
            ..registration_request(node)
        };
        request.unknown_tags.push(FSYNC_DURABILITY_TAG, vec![1]);
        request
            .unknown_tags
            .push(RETRIED_REGISTRATION_TAG, Vec::new());
        request
    }

    fn register_at(
        &mut self,
        now_ms: i64,
        request: &BrokerRegistrationRequest<'_>,
    ) -> Result<(), ErrorCode> {
        let log_end = Offset(1_000 + self.log.len() as i64);
        let registered = self
            .controller
            .register_broker(at(now_ms), request, log_end);
        self.commit(registered.map_err(|error| error.code)?);
        Ok(())
    }

    fn crash(&mut self, node: i32) {
        self.register_at(0, &self.registration_after_crash(node))
            .unwrap();
    }

    fn fence_expired_at(&mut self, now_ms: i64, local_node: i32) {
        let records =
            self.controller
                .fence_expired_brokers(at(now_ms), NodeId(local_node), &BTreeMap::new());
        self.commit(ControllerResult {
            records,
            response: (),
        });
    }

    pub(super) fn heartbeat_at(&mut self, now_ms: i64, node: i32) {
        let request = BrokerHeartbeatRequest {
            broker_id: node,
            broker_epoch: self
                .controller
                .image()
                .broker(NodeId(node))
                .unwrap()
                .epoch()
                .0,
            ..BrokerHeartbeatRequest::default()
        };
        self.controller.extend_session(at(now_ms), &request);
    }

    fn elect(&mut self, election_type: i8, names_partition: bool) -> PartitionResult<'static> {
        let named = TopicPartitions {
            topic: "t".into(),
            partitions: vec![0],
            ..TopicPartitions::default()
        };
        let request = ElectLeadersRequest {
            election_type,
            topic_partitions: names_partition.then(|| vec![named]),
            ..ElectLeadersRequest::default()
        };
        let result = self.controller.elect_leaders(&request, Default::default());
        let mut response = self.commit(result).response;
        response.replica_election_results[0]
            .partition_result
            .remove(0)
    }
}

/// Returns a leaderless partition whose eligible leader replicas, 1 and 2, are Thalweg brokers.
fn stopped_on_thalweg() -> ControllerFixture {
    let mut rig = stopped();
    (1..=3).for_each(|node| rig.register_thalweg(node, true));
    rig
}

fn eligible(rig: &ControllerFixture) -> Vec<i32> {
    partition(rig).elr.iter().map(|node| node.0).collect()
}

#[test]
fn brokers_that_go_silent_together_all_stay_eligible() {
    let mut rig = elr_fixture();
    rig.controller
        .start_sessions(at(0), NodeId::NONE, Some((NodeId::NONE, at(0))));
    for (node, last_heartbeat_ms) in [(1, 0), (2, 200), (3, 400)] {
        rig.heartbeat_at(last_heartbeat_ms, node);
    }

    rig.fence_expired_at(SESSION_MS + 300, -1);
    assert_eq!(partition(&rig).isr.len(), 3);

    rig.fence_expired_at(SESSION_MS + 400, -1);
    assert_eq!(eligible(&rig), [1, 2, 3]);
}

#[test]
fn broker_that_fails_alone_is_fenced_without_delay() {
    let mut rig = elr_fixture();
    rig.controller.start_sessions(at(0), NodeId::NONE, None);
    rig.heartbeat_at(SESSION_MS - 500, 2);
    rig.heartbeat_at(SESSION_MS - 500, 3);

    rig.fence_expired_at(SESSION_MS, -1);
    assert_eq!(partition(&rig).isr, [NodeId(2), NodeId(3)]);
}

#[test]
fn first_broker_to_restart_after_a_power_cut_does_not_leave_the_isr_alone() {
    let mut rig = elr_fixture();
    rig.controller.start_sessions(at(0), NodeId(1), None);
    let request = rig.registration_after_crash(1);

    for now_ms in [0, SESSION_MS] {
        assert_eq!(
            rig.register_at(now_ms, &request),
            Err(ErrorCode::DuplicateBrokerRegistration)
        );
    }

    rig.fence_expired_at(SESSION_MS, 1);
    assert_eq!(eligible(&rig), [1, 2, 3]);
    assert_eq!(rig.register_at(SESSION_MS, &request), Ok(()));
}

#[test]
fn crashed_replica_serves_after_the_timeout_although_an_eligible_replica_never_returns() {
    let mut rig = stopped_on_thalweg();
    rig.crash(2);
    assert_eq!(eligible(&rig), [1, 2]);

    // A new controller needs nothing that its predecessor knew.
    rig.controller.start_sessions(at(0), NodeId::NONE, None);
    rig.serve(2, (Recovered, &[(0, 0)], 40));

    assert_eq!(rig.recover(0).0, -1);
    assert_eq!(rig.recover(TIMEOUT_MS).0, 2);
    assert_eq!(partition(&rig).leader_recovery_state, 0);
}

#[test]
fn crashed_replicas_are_compared_before_one_leads() {
    let mut rig = stopped_on_thalweg();
    rig.crash(1);
    rig.crash(2);

    rig.serve(1, (Recovered, &[(0, 0)], 10));
    assert_eq!(rig.recover(0).0, -1);

    rig.serve(2, (Recovered, &[(0, 0)], 40));
    assert_eq!(rig.recover(1).0, 2);
}

#[test]
fn replica_that_stopped_cleanly_leads_without_a_comparison() {
    let mut rig = stopped_on_thalweg();
    rig.serve(2, intact(40));
    assert_eq!(rig.recover(0).0, 2);
}

#[test]
fn crashed_replica_is_not_eligible_without_fsync_its_disks_or_its_records() {
    let mut without_fsync = stopped_on_thalweg();
    without_fsync.register_thalweg(2, false);

    let mut new_disk = stopped_on_thalweg();
    let request = BrokerRegistrationRequest {
        log_dirs: vec![Uuid(999)],
        ..new_disk.registration_after_crash(2)
    };
    new_disk.register_at(0, &request).unwrap();

    let mut after_kafka = stopped();
    after_kafka.crash(2);

    let mut damaged = stopped_on_thalweg();
    damaged.crash(2);
    damaged.serve(2, (Incomplete, &[(0, 0)], 10));

    for rig in [without_fsync, new_disk, after_kafka, damaged] {
        assert_eq!(eligible(&rig), [1]);
    }
}

#[test]
fn partition_without_any_log_restarts_empty_only_if_the_operator_names_it() {
    let mut rig = stopped_on_thalweg();
    let key = (
        rig.controller.image().topics().by_name("t").unwrap().id(),
        0,
    );
    let in_old_disk = PartitionChangeRecord {
        directories: Some(vec![Uuid(701), Uuid(702), Uuid(703)]),
        ..PartitionChangeRecord::default()
    };
    let records = vec![rig.controller.partition_record(key, in_old_disk)];
    rig.commit(ControllerResult {
        records,
        response: (),
    });
    let request = BrokerRegistrationRequest {
        log_dirs: vec![Uuid(999)],
        ..rig.registration_after_crash(2)
    };
    rig.register_at(0, &request).unwrap();
    rig.serve(2, (Absent, &[], 0));

    let unavailable = ErrorCode::EligibleLeadersNotAvailable.code();
    assert_eq!(rig.elect(UNCLEAN_ELECTION, false).error_code, unavailable);
    let plan = rig
        .elect(UNCLEAN_DRY_RUN_ELECTION, true)
        .error_message
        .unwrap();
    assert!(
        plan.contains("empty log") && plan.contains("If broker 1 returns"),
        "{plan}"
    );
    assert_eq!(rig.recover(TIMEOUT_MS).0, -1);

    assert_eq!(rig.elect(UNCLEAN_ELECTION, true).error_code, 0);
    let restarted = partition(&rig);
    assert_eq!((restarted.leader, restarted.elr.len()), (NodeId(2), 0));
    assert_eq!(restarted.directory_of(NodeId(2)), Uuid::UNASSIGNED_DIR);
}

/// Regression test: the election waited for the report of broker 2, which had reported that it has no log.
#[test]
fn unclean_election_skips_a_replica_without_a_log_whose_directory_is_not_marked_as_lost() {
    let mut rig = stopped_on_thalweg();
    rig.crash(2);
    rig.serve(2, (Absent, &[], 0));
    rig.serve(3, intact(10));

    assert_eq!(rig.elect(UNCLEAN_ELECTION, true).error_code, 0);
    assert_eq!(partition(&rig).leader, NodeId(3));
}
