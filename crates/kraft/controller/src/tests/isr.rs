//! Tests of ISR changes, elections and reassignments with three brokers.

mod batches;
mod demotions;
mod power_cuts;
mod unclean_recovery;

use super::*;
use crate::{ControllerRequest, ControllerRequestContext};
use metadata::{ELIGIBLE_REPLICAS, PartitionRegistration};
use protocol::messages::alter_partition_reassignments_request::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use protocol::messages::alter_partition_request::{
    AlterPartitionRequest, BrokerState, PartitionData, TopicData,
};
use protocol::messages::elect_leaders_request::ElectLeadersRequest;
use protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use protocol::messages::list_partition_reassignments_request::ListPartitionReassignmentsRequest;
use protocol::messages::partition_change_record::PartitionChangeRecord;
use protocol::messages::unregister_broker_request::UnregisterBrokerRequest;
use std::collections::BTreeMap;
use types::Timestamp;

/// Creates three brokers and a partition led by broker 1.
fn fixture() -> ControllerFixture {
    let mut rig = ControllerFixture::new(3);
    let assignments = vec![CreatableReplicaAssignment {
        partition_index: 0,
        broker_ids: vec![1, 2, 3],
        ..Default::default()
    }];
    assert_eq!(
        rig.create(CreatableTopic {
            assignments,
            ..creatable_topic("t", -1, -1)
        })
        .0,
        ErrorCode::None
    );
    rig
}

fn partition(rig: &ControllerFixture) -> PartitionRegistration {
    rig.controller
        .image()
        .topics()
        .by_name("t")
        .unwrap()
        .partition(0)
        .unwrap()
        .clone()
}

fn ids(nodes: &[NodeId]) -> Vec<i32> {
    nodes.iter().map(|node| node.0).collect()
}

impl ControllerFixture {
    fn send_request<R: ControllerRequest>(&mut self, request: &R) -> R::Response<'static> {
        let ctx = ControllerRequestContext {
            version: 3,
            now: MonotonicTime(0),
            wall_time: Timestamp(0),
            log_end: LOG_END,
            kraft_version: 1,
            host: None,
            principal: "",
            charge_quota: crate::UNLIMITED_QUOTA,
        };
        let mut partial = None;
        loop {
            let decision = request.handle(&mut self.controller, &ctx, partial).unwrap();
            assert!(
                decision.records.len() <= self.controller.settings.partition_changes_per_batch + 2
            );
            let progress = self.commit(decision);
            if progress.is_complete {
                return progress.response;
            }
            partial = Some(progress.response);
        }
    }

    fn fence_broker(&mut self, node: i32) {
        let records = self.controller.fence_broker(NodeId(node));
        self.commit(ControllerResult {
            records,
            response: (),
        });
    }

    fn unfence_broker(&mut self, node: i32) {
        let epoch = self
            .controller
            .image()
            .broker(NodeId(node))
            .unwrap()
            .epoch()
            .0;
        self.send_request(&heartbeat_request(node, epoch, &[]));
    }
}

/// Sends AlterPartition from broker 1 with the given ISR, as (broker ID, broker epoch) pairs.
fn alter_isr(
    rig: &mut ControllerFixture,
    isr: &[(i32, i64)],
    change: impl FnOnce(&mut PartitionData),
) -> (i16, Vec<i32>) {
    let now = partition(rig);
    let state = |(id, epoch): &(i32, i64)| BrokerState {
        broker_id: *id,
        broker_epoch: *epoch,
        ..Default::default()
    };
    let mut data = PartitionData {
        partition_index: 0,
        leader_epoch: now.leader_epoch.0,
        partition_epoch: now.partition_epoch,
        new_isr_with_epochs: isr.iter().map(state).collect(),
        ..PartitionData::default()
    };
    change(&mut data);
    let topic_id = rig.controller.image().topics().by_name("t").unwrap().id();
    let topics = vec![TopicData {
        topic_id,
        partitions: vec![data],
        ..TopicData::default()
    }];
    let reply = rig.send_request(&AlterPartitionRequest {
        broker_id: 1,
        broker_epoch: 1,
        topics,
        ..Default::default()
    });
    let result = &reply.topics[0].partitions[0];
    (result.error_code, result.isr.clone())
}

#[test]
fn alter_partition_applies_requested_isr() {
    let mut rig = fixture();
    assert_eq!(
        alter_isr(&mut rig, &[(1, 1), (3, 3)], |_| {}),
        (0, vec![1, 3])
    );
    let now = partition(&rig);
    assert_eq!(
        (ids(&now.isr), now.leader_epoch, now.partition_epoch),
        (vec![1, 3], LeaderEpoch(0), 1)
    );
    assert_eq!(
        alter_isr(&mut rig, &[(1, 1), (3, 3)], |_| {}),
        (0, vec![1, 3]),
        "an unchanged ISR should be accepted"
    );
    assert_eq!(partition(&rig).partition_epoch, 1);
}

/// The expected error codes are those that Apache Kafka returned for the same requests.
#[test]
fn invalid_isr_changes_are_rejected() {
    let mut rig = fixture();
    let all = [(1, 1), (2, 2), (3, 3)];
    let code = |rig: &mut ControllerFixture, isr: &[(i32, i64)], change: fn(&mut PartitionData)| {
        ErrorCode::from_code(alter_isr(rig, isr, change).0).unwrap()
    };
    assert_eq!(
        code(&mut rig, &all, |data| data.leader_epoch -= 1),
        ErrorCode::FencedLeaderEpoch
    );
    assert_eq!(
        code(&mut rig, &all, |data| data.leader_epoch += 1),
        ErrorCode::NotController
    );
    assert_eq!(
        code(&mut rig, &all, |data| data.partition_epoch += 1),
        ErrorCode::NotController
    );
    assert_eq!(
        code(&mut rig, &all, |data| data.partition_epoch -= 1),
        ErrorCode::InvalidUpdateVersion
    );
    assert_eq!(
        code(&mut rig, &[(2, 2)], |_| {}),
        ErrorCode::InvalidRequest,
        "an ISR without the leader should be rejected"
    );
    assert_eq!(
        code(&mut rig, &[(1, 1), (9, 9)], |_| {}),
        ErrorCode::InvalidRequest,
        "an ISR with a non-replica should be rejected"
    );
    assert_eq!(
        code(&mut rig, &[(1, 1), (2, 1)], |_| {}),
        ErrorCode::IneligibleReplica,
        "a replica with a stale broker epoch should be rejected"
    );
    rig.fence_broker(2);
    assert_eq!(
        code(&mut rig, &all, |_| {}),
        ErrorCode::IneligibleReplica,
        "a fenced replica should be rejected"
    );
    let stale = AlterPartitionRequest {
        broker_id: 1,
        broker_epoch: 0,
        ..Default::default()
    };
    let rejected = rig.controller.alter_partition(&stale, Default::default());
    assert_eq!(rejected.unwrap_err().code, ErrorCode::StaleBrokerEpoch);
}

#[test]
fn controlled_shutdown_completes_only_after_leadership_has_moved() {
    let mut rig = fixture();
    let stop = BrokerHeartbeatRequest {
        want_shut_down: true,
        ..heartbeat_request(1, 1, &[])
    };
    let slow = BrokerHeartbeatRequest {
        current_metadata_offset: 100,
        ..heartbeat_request(3, 3, &[])
    };
    rig.send_request(&slow);
    let reply = rig.send_request(&stop);
    assert!(!reply.should_shut_down && !reply.is_fenced);
    let now = partition(&rig);
    assert_eq!((now.leader, ids(&now.isr)), (NodeId(2), vec![2, 3]));
    let records = rig.log.len();
    assert!(
        !rig.send_request(&stop).should_shut_down,
        "shutdown should wait until broker 3 knows the new leader"
    );
    assert_eq!(rig.log.len(), records);
    rig.send_request(&BrokerHeartbeatRequest {
        current_metadata_offset: 101,
        ..slow
    });
    let reply = rig.send_request(&stop);
    assert!(reply.should_shut_down && reply.is_fenced);
}

/// Creates the fixture with `eligible.leader.replicas.version` 1 (KIP-966) and `min.insync.replicas=2`.
fn elr_fixture() -> ControllerFixture {
    let mut rig = fixture();
    let key = FeatureUpdateKey {
        feature: ELIGIBLE_REPLICAS.into(),
        max_version_level: 1,
        upgrade_type: 1,
        ..Default::default()
    };
    let raise = UpdateFeaturesRequest {
        feature_updates: vec![key],
        ..UpdateFeaturesRequest::default()
    };
    let decision = rig.controller.update_features(&raise, 2, 1);
    assert_eq!(rig.commit(decision).error_code, 0);
    assert_eq!(alter_min_isr(&mut rig, 4, "", "2"), 0);
    rig
}

fn alter_min_isr(
    rig: &mut ControllerFixture,
    resource_type: i8,
    name: &'static str,
    value: &'static str,
) -> i16 {
    let config = AlterableConfig {
        name: "min.insync.replicas".into(),
        value: Some(value.into()),
        ..Default::default()
    };
    let resource = AlterConfigsResource {
        resource_type,
        resource_name: name.into(),
        configs: vec![config],
        ..Default::default()
    };
    let request = IncrementalAlterConfigsRequest {
        resources: vec![resource],
        ..Default::default()
    };
    rig.send_request(&request).responses[0].error_code
}

#[test]
fn eligible_leader_replicas_can_lead_again() {
    let mut rig = elr_fixture();
    assert_eq!(
        alter_min_isr(&mut rig, 4, "1", "1"),
        ErrorCode::InvalidConfig.code(),
        "min.insync.replicas should not be settable per broker"
    );
    [3, 2, 1]
        .into_iter()
        .for_each(|node| rig.fence_broker(node));
    let now = partition(&rig);
    assert_eq!(
        (now.leader, ids(&now.isr), ids(&now.elr)),
        (NodeId::NONE, vec![], vec![1, 2])
    );
    rig.unfence_broker(3);
    assert_eq!(
        partition(&rig).leader,
        NodeId::NONE,
        "a replica that lacks committed records should not lead"
    );
    rig.unfence_broker(2);
    let now = partition(&rig);
    assert_eq!(
        (now.leader, ids(&now.isr), now.leader_recovery_state),
        (NodeId(2), vec![2], 0)
    );

    // Changing `min.insync.replicas` clears the eligible leader replicas, because it is then no longer known which
    // replicas have all committed records.
    assert_eq!(ids(&now.elr), [1]);
    assert_eq!(alter_min_isr(&mut rig, 2, "t", "1"), 0);
    assert!(partition(&rig).elr.is_empty());
    assert_eq!(
        partition(&rig).partition_epoch,
        now.partition_epoch + 1,
        "the partition epoch should be bumped, as in Kafka"
    );
    assert_eq!(alter_min_isr(&mut rig, 2, "t", "2"), 0);
    assert_eq!(
        partition(&rig).partition_epoch,
        now.partition_epoch + 1,
        "the epoch should not change when there is nothing to clear"
    );
}

#[test]
fn new_broker_reusing_an_unregistered_id_is_not_an_eligible_leader_replica() {
    let mut rig = elr_fixture();
    [3, 2].into_iter().for_each(|node| rig.fence_broker(node));
    rig.send_request(&UnregisterBrokerRequest {
        broker_id: 2,
        ..Default::default()
    });
    rig.fence_broker(1);
    restart(&mut rig, 2, -1);
    let now = partition(&rig);
    assert_eq!((now.leader, ids(&now.elr)), (NodeId::NONE, vec![1]));
}

/// Regression test: a partition assigned only to a broker that was shutting down was created without a leader, and
/// without any replica that could become the leader.
#[test]
fn partition_cannot_be_created_if_its_only_replica_is_shutting_down() {
    let mut rig = fixture();
    rig.send_request(&BrokerHeartbeatRequest {
        want_shut_down: true,
        ..heartbeat_request(1, 1, &[])
    });
    let assignments = vec![CreatableReplicaAssignment {
        broker_ids: vec![1],
        ..Default::default()
    }];
    assert_eq!(
        rig.create(CreatableTopic {
            assignments,
            ..creatable_topic("u", -1, -1)
        })
        .0,
        ErrorCode::InvalidReplicaAssignment
    );
}

/// Dropping a replica must bump the leader epoch. The dropped replica's broker deletes its log. If the replica were
/// later added back within the same leader epoch, the leader could wrongly assume that it still has those records.
#[test]
fn dropping_a_replica_bumps_the_leader_epoch() {
    let mut rig = fixture();
    assert_eq!(reassign(&mut rig, Some(vec![1])), ErrorCode::None);
    assert_eq!(reassign(&mut rig, Some(vec![2, 3])), ErrorCode::None);
    let before = partition(&rig).leader_epoch;
    assert_eq!(reassign(&mut rig, None), ErrorCode::None);
    assert_eq!(partition(&rig).leader_epoch, LeaderEpoch(before.0 + 1));
}

/// Regression test: a reassignment was rejected if all of its target brokers were stopped. Kafka accepts it.
#[test]
fn reassignment_to_a_fenced_broker_waits_until_the_broker_has_caught_up() {
    for target_was_replica in [false, true] {
        let mut rig = fixture();
        if !target_was_replica {
            assert_eq!(reassign(&mut rig, Some(vec![1])), ErrorCode::None);
        }
        rig.fence_broker(3);
        assert_eq!(
            reassign(&mut rig, Some(vec![9])),
            ErrorCode::InvalidReplicaAssignment
        );
        assert_eq!(reassign(&mut rig, Some(vec![3])), ErrorCode::None);
        let waiting = partition(&rig);
        assert!(
            waiting.leader == NodeId(1) && waiting.removing.contains(&NodeId(1)),
            "{waiting:?}"
        );
        rig.unfence_broker(3);
        alter_isr(&mut rig, &[(1, 1), (3, 3)], |_| {});
        let moved = partition(&rig);
        assert_eq!((ids(&moved.replicas), moved.leader), (vec![3], NodeId(3)));
    }
}

#[test]
fn replication_factor_check_ignores_replicas_being_removed() {
    let mut rig = fixture();
    assert_eq!(reassign(&mut rig, Some(vec![1])), ErrorCode::None);
    assert_eq!(reassign(&mut rig, Some(vec![2, 3])), ErrorCode::None);
    for (replicas, code) in [
        (vec![2], ErrorCode::InvalidReplicationFactor),
        (vec![1, 3], ErrorCode::None),
    ] {
        let partitions = vec![ReassignablePartition {
            replicas: Some(replicas),
            ..Default::default()
        }];
        let topics = vec![ReassignableTopic {
            name: Cow::Borrowed("t"),
            partitions,
            ..Default::default()
        }];
        let request = AlterPartitionReassignmentsRequest {
            topics,
            allow_replication_factor_change: false,
            ..Default::default()
        };
        assert_eq!(
            rig.send_request(&request).responses[0].partitions[0].error_code,
            code.code()
        );
    }
}

/// Restarts a broker and unfences it. The registration reports `previous_broker_epoch` as the epoch of the broker's
/// last clean shutdown, so -1 simulates an unclean shutdown.
fn restart(rig: &mut ControllerFixture, node: i32, previous_broker_epoch: i64) {
    let again = BrokerRegistrationRequest {
        incarnation_id: Uuid(5),
        previous_broker_epoch,
        ..registration_request(node)
    };
    let decision = rig
        .controller
        .register_broker(MonotonicTime(0), &again, Offset(200))
        .unwrap();
    let epoch = rig.commit(decision).broker_epoch;
    rig.send_request(&heartbeat_request(node, epoch, &[]));
}

/// The expected states were observed with Apache Kafka 4.4.0 in December 2026, using three replicas,
/// `min.insync.replicas=2` and unclean leader election disabled.
#[test]
fn last_known_leader_is_elected_after_all_replicas_crash() {
    let mut rig = elr_fixture();
    let state = |rig: &ControllerFixture| {
        let now = partition(rig);
        (
            now.leader.0,
            ids(&now.isr),
            ids(&now.elr),
            ids(&now.last_known_elr),
        )
    };
    rig.fence_broker(3);
    assert_eq!(state(&rig), (1, vec![1, 2], vec![], vec![]));
    rig.fence_broker(2);
    assert_eq!(state(&rig), (1, vec![1], vec![2], vec![]));
    rig.fence_broker(1);
    assert_eq!(state(&rig), (-1, vec![], vec![1, 2], vec![1]));
    restart(&mut rig, 2, -1);
    assert_eq!(state(&rig), (-1, vec![], vec![1], vec![1]));
    restart(&mut rig, 1, -1);
    assert_eq!(state(&rig), (1, vec![1], vec![], vec![]));
}

#[test]
fn unclean_shutdown_removes_leader_eligibility() {
    for (previous_broker_epoch, leader) in [(2, NodeId(2)), (-1, NodeId::NONE)] {
        let mut rig = elr_fixture();
        [3, 2, 1]
            .into_iter()
            .for_each(|node| rig.fence_broker(node));
        restart(&mut rig, 2, previous_broker_epoch);
        assert_eq!(partition(&rig).leader, leader);
    }
}

#[test]
fn leadership_returns_to_the_preferred_replica() {
    let mut rig = fixture();
    rig.fence_broker(1);
    assert_eq!(partition(&rig).leader, NodeId(2));
    let preferred = ElectLeadersRequest {
        election_type: 0,
        topic_partitions: None,
        ..Default::default()
    };
    let code = |reply: &protocol::messages::elect_leaders_response::ElectLeadersResponse<'_>| {
        ErrorCode::from_code(reply.replica_election_results[0].partition_result[0].error_code)
            .unwrap()
    };
    let reply = rig.send_request(&preferred);
    assert_eq!(code(&reply), ErrorCode::PreferredLeaderNotAvailable);
    rig.unfence_broker(1);
    assert!(
        rig.controller.rebalance_leaders().is_empty(),
        "an out-of-sync preferred leader should not be elected"
    );
    let epoch = partition(&rig).partition_epoch;
    let isr = |data: &mut PartitionData| data.partition_epoch = epoch;
    // Broker 2 is now the leader, so broker 1's request is rejected.
    assert_eq!(
        alter_isr(&mut rig, &[(1, 1), (2, 2), (3, 3)], isr).0,
        ErrorCode::InvalidRequest.code()
    );
    let topic_id = rig.controller.image().topics().by_name("t").unwrap().id();
    let isr = Some(vec![1, 2, 3]);
    let record = PartitionChangeRecord {
        topic_id,
        partition_id: 0,
        isr,
        ..PartitionChangeRecord::default()
    };
    rig.commit(ControllerResult {
        records: vec![(record.into(), 2)],
        response: (),
    });
    let records = rig.controller.rebalance_leaders();
    rig.commit(ControllerResult {
        records,
        response: (),
    });
    assert_eq!(partition(&rig).leader, NodeId(1));
    assert!(
        rig.send_request(&preferred)
            .replica_election_results
            .is_empty(),
        "no election should be needed"
    );
}

fn reassign(rig: &mut ControllerFixture, replicas: Option<Vec<i32>>) -> ErrorCode {
    let partitions = vec![ReassignablePartition {
        partition_index: 0,
        replicas,
        ..Default::default()
    }];
    let topics = vec![ReassignableTopic {
        name: Cow::Borrowed("t"),
        partitions,
        ..Default::default()
    }];
    let reply = rig.send_request(&AlterPartitionReassignmentsRequest {
        topics,
        ..Default::default()
    });
    ErrorCode::from_code(reply.responses[0].partitions[0].error_code).unwrap()
}

/// Regression test: when a second reassignment replaced an unfinished one, the controller dropped all replicas that the
/// first had added, even those that were eligible to lead. The brokers of those replicas then deleted the data.
#[test]
fn replacing_a_reassignment_keeps_replicas_that_are_eligible_to_lead() {
    for (mut rig, fenced) in [
        (fixture(), &[1][..]),
        (elr_fixture(), &[1]),
        (elr_fixture(), &[1, 2]),
    ] {
        assert_eq!(reassign(&mut rig, Some(vec![1])), ErrorCode::None);
        assert_eq!(reassign(&mut rig, Some(vec![2, 3])), ErrorCode::None);
        assert_eq!(alter_isr(&mut rig, &[(1, 1), (2, 2)], |_| {}).0, 0);
        fenced.iter().for_each(|node| rig.fence_broker(*node));
        assert_eq!(reassign(&mut rig, Some(vec![1, 3])), ErrorCode::None);
        let now = partition(&rig);
        assert_eq!(
            (ids(&now.replicas), ids(&now.removing)),
            (vec![1, 3, 2], vec![2])
        );
    }
}

/// Regression test: a reassignment that lowered the replication factor to two completed immediately, leaving only one
/// of the two replicas in sync. The expected behavior matches Kafka.
#[test]
fn lowering_replication_factor_waits_until_target_replicas_are_in_sync() {
    let mut rig = fixture();
    assert_eq!(alter_isr(&mut rig, &[(1, 1), (2, 2)], |_| {}).0, 0);
    assert_eq!(reassign(&mut rig, Some(vec![1, 3])), ErrorCode::None);
    assert_eq!(ids(&partition(&rig).isr), [1, 2]);
    assert_eq!(
        alter_isr(&mut rig, &[(1, 1), (2, 2), (3, 3)], |_| {}),
        (0, vec![1, 3])
    );
    assert_eq!(ids(&partition(&rig).replicas), [1, 3]);
}

/// Regression test: after a single late heartbeat, the controller mistook the long gap for the broker's regular
/// heartbeat interval, and lengthened the broker's next session to as much as 8 s.
#[test]
fn one_late_heartbeat_does_not_lengthen_the_session_timeout() {
    for (heartbeats_ms, session_ms) in [([0, 500, 2_500], 3_000), ([0, 2_000, 4_000], 8_000)] {
        let mut rig = fixture();
        rig.controller.settings.session_timeout_ms = 3_000;
        for at in heartbeats_ms {
            rig.controller
                .heartbeat(
                    MonotonicTime(0).plus_millis(at),
                    &heartbeat_request(2, 2, &[]),
                )
                .unwrap();
        }
        assert_eq!(
            rig.controller.sessions[&NodeId(2)],
            MonotonicTime(0).plus_millis(heartbeats_ms[2] + session_ms)
        );
    }
}

#[test]
fn reassignment_can_complete_or_be_canceled() {
    let mut rig = fixture();
    let decision = rig
        .controller
        .register_broker(MonotonicTime(0), &registration_request(4), Offset(4))
        .unwrap();
    rig.commit(decision);
    rig.unfence_broker(4);
    assert_eq!(
        reassign(&mut rig, None),
        ErrorCode::NoReassignmentInProgress
    );
    assert_eq!(
        reassign(&mut rig, Some(vec![9, 1, 3])),
        ErrorCode::InvalidReplicaAssignment
    );
    assert_eq!(reassign(&mut rig, Some(vec![4, 1, 3])), ErrorCode::None);
    let moving = rig.send_request(&ListPartitionReassignmentsRequest {
        topics: None,
        ..Default::default()
    });
    let ongoing = &moving.topics[0].partitions[0];
    assert_eq!(
        (&ongoing.adding_replicas, &ongoing.removing_replicas),
        (&vec![4], &vec![2])
    );
    assert_eq!(reassign(&mut rig, None), ErrorCode::None);
    assert_eq!(ids(&partition(&rig).replicas), [1, 3, 2]);
    assert_eq!(reassign(&mut rig, Some(vec![4, 1, 3])), ErrorCode::None);
    assert_eq!(
        alter_isr(&mut rig, &[(1, 1), (2, 2), (3, 3), (4, 4)], |_| {}),
        (0, vec![1, 3, 4])
    );
    let now = partition(&rig);
    assert_eq!(
        (ids(&now.replicas), now.leader, now.leader_epoch),
        (vec![4, 1, 3], NodeId(1), LeaderEpoch(2))
    );
    assert!(
        rig.send_request(&ListPartitionReassignmentsRequest {
            topics: None,
            ..Default::default()
        })
        .topics
        .is_empty()
    );
}

#[test]
fn unregistered_broker_is_removed() {
    let mut rig = fixture();
    rig.send_request(&UnregisterBrokerRequest {
        broker_id: 3,
        ..Default::default()
    });
    assert!(rig.controller.image().broker(NodeId(3)).is_none());
    assert_eq!(ids(&partition(&rig).isr), [1, 2]);
    let again = UnregisterBrokerRequest {
        broker_id: 3,
        ..Default::default()
    };
    assert_eq!(
        rig.controller.unregister_broker(&again).unwrap_err().code,
        ErrorCode::BrokerIdNotRegistered
    );
}

#[test]
fn new_controller_waits_a_full_session_timeout_before_fencing_brokers() {
    let mut rig = fixture();
    let now = MonotonicTime(0).plus_millis(50_000);
    rig.controller.start_sessions(now, NodeId(1), None);
    rig.heartbeat_at(50_000, 1);
    assert!(
        rig.controller
            .fence_expired_brokers(now.plus_millis(8_999), NodeId(1), &BTreeMap::new())
            .is_empty()
    );
    let records =
        rig.controller
            .fence_expired_brokers(now.plus_millis(9_000), NodeId(1), &BTreeMap::new());
    rig.commit(ControllerResult {
        records,
        response: (),
    });
    let now = partition(&rig);
    assert_eq!(
        (now.leader, ids(&now.isr)),
        (NodeId(1), vec![1]),
        "the controller's local broker should not be fenced"
    );
}

#[test]
fn broker_on_failed_controller_node_times_out_counting_from_last_contact() {
    let mut rig = fixture();
    let at = |ms| MonotonicTime(0).plus_millis(ms);
    rig.controller
        .start_sessions(at(50_000), NodeId(1), Some((NodeId(2), at(48_000))));
    rig.heartbeat_at(56_000, 3);
    assert!(
        rig.controller
            .fence_expired_brokers(at(56_999), NodeId(1), &BTreeMap::new())
            .is_empty()
    );
    let records = rig
        .controller
        .fence_expired_brokers(at(57_000), NodeId(1), &BTreeMap::new());
    rig.commit(ControllerResult {
        records,
        response: (),
    });
    assert_eq!(ids(&partition(&rig).isr), [1, 3]);
}

/// Regression test for a problem observed with Apache Kafka brokers, which send a heartbeat only every 2 s: a single
/// late heartbeat caused such a broker to be fenced and lose leadership of its partitions.
#[test]
fn slow_heartbeat_interval_extends_the_session() {
    let mut rig = fixture();
    rig.controller.settings.session_timeout_ms = 4_000;
    let at = |ms| MonotonicTime(0).plus_millis(ms);
    for ms in [50_000, 52_000] {
        for broker in 1..=3 {
            let epoch = rig
                .controller
                .image()
                .broker(NodeId(broker))
                .unwrap()
                .epoch()
                .0;
            let decision = rig
                .controller
                .heartbeat(at(ms), &heartbeat_request(broker, epoch, &[]))
                .unwrap();
            rig.commit(decision);
        }
    }
    assert!(
        rig.controller
            .fence_expired_brokers(at(59_999), NodeId::NONE, &BTreeMap::new())
            .is_empty()
    );
    assert!(
        !rig.controller
            .fence_expired_brokers(at(60_000), NodeId::NONE, &BTreeMap::new())
            .is_empty()
    );
}

/// With `unclean.leader.election.enable=true`, any available replica can become the leader. Otherwise, the partition
/// has no leader until an in-sync replica returns.
#[test]
fn unclean_election_happens_only_if_enabled() {
    for (value, leader, isr) in [
        ("false", NodeId::NONE, vec![1]),
        ("true", NodeId(2), vec![2]),
    ] {
        let mut rig =
            ControllerFixture::with_static_configs(3, &[("unclean.leader.election.enable", value)]);
        let assignments = vec![CreatableReplicaAssignment {
            partition_index: 0,
            broker_ids: vec![1, 2, 3],
            ..Default::default()
        }];
        assert_eq!(
            rig.create(CreatableTopic {
                assignments,
                ..creatable_topic("t", -1, -1)
            })
            .0,
            ErrorCode::None
        );
        assert_eq!(alter_isr(&mut rig, &[(1, 1)], |_| {}).1, [1]);
        rig.fence_broker(1);
        let now = partition(&rig);
        assert_eq!((now.leader, ids(&now.isr)), (leader, isr), "{value}");
    }
}
