//! Tests of the work that the controller divides into batches, with three brokers and eleven partitions.

use super::*;
use protocol::messages::elect_leaders_request::TopicPartitions;
use protocol::metadata_record::MetadataRecord;

const BATCH: usize = 2;

/// Adds the topics `a` and `b` to `rig`, which has `t`. Broker 1 leads their odd partitions, and broker 2 the others.
fn with_many_partitions(mut rig: ControllerFixture) -> ControllerFixture {
    rig.controller.settings.partition_changes_per_batch = BATCH;
    let assign = |partition_index: i32| CreatableReplicaAssignment {
        partition_index,
        broker_ids: if partition_index % 2 == 1 {
            vec![1, 2, 3]
        } else {
            vec![2, 3, 1]
        },
        ..Default::default()
    };
    for name in ["a", "b"] {
        let topic = CreatableTopic {
            assignments: (0..5).map(assign).collect(),
            ..creatable_topic(name, -1, -1)
        };
        let request = CreateTopicsRequest {
            topics: vec![topic],
            ..Default::default()
        };
        let decision = rig
            .controller
            .create_topics(&request, crate::UNLIMITED_QUOTA);
        rig.commit(decision);
    }
    rig
}

fn count(rig: &ControllerFixture, condition: impl Fn(&PartitionRegistration) -> bool) -> usize {
    let partitions = rig
        .controller
        .image()
        .topics()
        .iter()
        .flat_map(|topic| topic.partitions_from(0));
    partitions
        .filter(|(_, partition)| condition(partition))
        .count()
}

/// Applies the next batch of the sweep. Returns for each change whether it elects a leader.
fn sweep_once(rig: &mut ControllerFixture) -> Vec<bool> {
    let records = rig.controller.continue_sweep(LOG_END);
    let is_election = |record: &MetadataRecord<'_>| match record {
        MetadataRecord::PartitionChange(change) => change.leader >= 0,
        other => panic!("the sweep should write only partition changes: {other:?}"),
    };
    let elections = records
        .iter()
        .map(|(record, _)| is_election(record))
        .collect();
    rig.apply(records);
    elections
}

#[test]
fn failover_elects_all_leaders_before_it_shrinks_other_isrs() {
    let mut rig = with_many_partitions(fixture());
    rig.apply(rig.controller.fence_broker(NodeId(1)));
    assert!(rig.controller.is_sweep_due(4 * BATCH - 1) && !rig.controller.is_sweep_due(4 * BATCH));
    let mut elections = Vec::new();
    while rig.controller.is_sweep_due(0) {
        let batch = sweep_once(&mut rig);
        assert!(batch.len() <= BATCH);
        elections.extend(batch);
    }
    assert_eq!(
        elections,
        [[true; 5].as_slice(), [false; 6].as_slice()].concat()
    );
    assert_eq!(
        count(&rig, |partition| partition.leader == NodeId(2)
            && ids(&partition.isr) == [2, 3]),
        11
    );
}

/// Regression test for a bug found by the simulator: the fenced broker became the partition's only replica.
#[test]
fn reassignment_does_not_count_a_fenced_replica_that_is_still_in_the_isr() {
    for mut rig in [fixture(), elr_fixture()] {
        rig.apply(rig.controller.fence_broker(NodeId(3)));
        assert_eq!(
            ids(&partition(&rig).isr),
            [1, 2, 3],
            "the sweep should not have run yet"
        );
        assert_eq!(reassign(&mut rig, Some(vec![3])), ErrorCode::None);
        let waiting = partition(&rig);
        assert_eq!(
            (waiting.leader, ids(&waiting.isr), ids(&waiting.removing)),
            (NodeId(1), vec![1, 2], vec![1, 2])
        );
    }
}

#[test]
fn reassignment_is_not_canceled_in_favor_of_a_fenced_replica_that_is_still_in_the_isr() {
    let mut rig = fixture();
    assert_eq!(reassign(&mut rig, Some(vec![1])), ErrorCode::None);
    assert_eq!(reassign(&mut rig, Some(vec![2, 3])), ErrorCode::None);
    alter_isr(&mut rig, &[(1, 1), (2, 2)], |_| {});
    rig.apply(rig.controller.fence_broker(NodeId(1)));
    assert_eq!(
        ids(&partition(&rig).isr),
        [1, 2],
        "the sweep should not have run yet"
    );
    assert_eq!(
        reassign(&mut rig, None),
        ErrorCode::InvalidReplicaAssignment
    );
}

#[test]
fn new_controller_completes_the_failover_of_its_predecessor() {
    for batches in 0..6 {
        let mut rig = with_many_partitions(fixture());
        rig.apply(rig.controller.fence_broker(NodeId(1)));
        (0..batches).for_each(|_| drop(sweep_once(&mut rig)));
        let image = rig.controller.image().clone();
        rig.controller = Controller::new(rig.controller.settings.clone(), SeededRng::new(2));
        rig.controller.load(image);
        rig.controller
            .start_sessions(MonotonicTime(0), NodeId(2), None);
        rig.commit(ControllerResult::response_only(()));
        let is_moved = |partition: &PartitionRegistration| {
            partition.leader == NodeId(2) && partition.isr.len() == 2
        };
        assert_eq!(count(&rig, is_moved), 11, "after {batches} batches");
    }
}

#[test]
fn sweep_is_not_divided_while_a_kafka_controller_is_registered() {
    let mut rig = with_many_partitions(fixture());
    rig.controller.apply(
        &RegisterControllerRecord {
            controller_id: 9,
            ..Default::default()
        }
        .into(),
    );
    rig.apply(rig.controller.fence_broker(NodeId(1)));
    assert_eq!(sweep_once(&mut rig).len(), 11);
}

#[test]
fn controlled_shutdown_waits_for_the_last_batch() {
    let mut rig = with_many_partitions(fixture());
    let stop = BrokerHeartbeatRequest {
        want_shut_down: true,
        ..heartbeat_request(1, 1, &[])
    };
    let mut batches = 0;
    loop {
        let decision = rig.controller.heartbeat(MonotonicTime(0), &stop).unwrap();
        if decision.response.should_shut_down {
            break;
        }
        rig.apply(decision.records);
        sweep_once(&mut rig);
        batches += 1;
    }
    assert_eq!(
        (
            batches,
            count(&rig, |partition| partition.isr.contains(&NodeId(1)))
        ),
        (6, 0)
    );
}

#[test]
fn broker_that_crashed_is_registered_only_after_it_has_left_every_isr_and_elr() {
    let mut rig = with_many_partitions(elr_fixture());
    rig.fence_broker(3);
    // The first batch of this failover makes broker 1 an eligible leader replica of two partitions.
    rig.apply(rig.controller.fence_broker(NodeId(1)));
    sweep_once(&mut rig);
    let is_candidate =
        |one: &PartitionRegistration| one.isr.contains(&NodeId(1)) || one.elr.contains(&NodeId(1));
    let request = BrokerRegistrationRequest {
        incarnation_id: Uuid(5),
        ..registration_request(1)
    };
    let mut candidates = Vec::new();
    while rig
        .controller
        .image()
        .broker(NodeId(1))
        .unwrap()
        .record
        .incarnation_id
        != Uuid(5)
    {
        candidates.push(count(&rig, is_candidate));
        let decision = rig
            .controller
            .register_broker(MonotonicTime(0), &request, LOG_END)
            .unwrap();
        rig.apply(decision.records);
    }
    assert_eq!(
        (candidates, count(&rig, is_candidate)),
        (vec![11, 9, 7, 5, 3, 1], 0)
    );
}

/// Lets broker 1 fail and return. Broker 2, which then leads all partitions, adds it to their ISRs with one request.
fn fail_and_rejoin(rig: &mut ControllerFixture) -> Vec<Vec<(i32, i16)>> {
    rig.fence_broker(1);
    rig.unfence_broker(1);
    let topics = rig.controller.image().topics().iter().map(|topic| {
        let partitions = topic
            .partitions_from(0)
            .map(|(partition_index, partition)| PartitionData {
                partition_index,
                leader_epoch: partition.leader_epoch.0,
                partition_epoch: partition.partition_epoch,
                new_isr: vec![1, 2, 3],
                ..Default::default()
            });
        TopicData {
            topic_id: topic.id(),
            partitions: partitions.collect(),
            ..Default::default()
        }
    });
    let request = AlterPartitionRequest {
        broker_id: 2,
        broker_epoch: 2,
        topics: topics.collect(),
        ..Default::default()
    };
    let topics = rig.send_request(&request).topics.into_iter();
    topics
        .map(|topic| {
            topic
                .partitions
                .iter()
                .map(|one| (one.partition_index, one.error_code))
                .collect()
        })
        .collect()
}

#[test]
fn large_alter_partition_request_is_handled_in_parts() {
    let mut rig = with_many_partitions(fixture());
    let five: Vec<(i32, i16)> = (0..5).map(|index| (index, 0)).collect();
    assert_eq!(
        fail_and_rejoin(&mut rig),
        [five.clone(), five, vec![(0, 0)]]
    );
    assert_eq!(count(&rig, |partition| partition.isr.len() == 3), 11);
}

#[test]
fn large_elect_leaders_request_is_handled_in_parts() {
    let expected = [("a", vec![1, 3]), ("b", vec![1, 3]), ("t", vec![0])];
    let listed = expected.clone().map(|(name, partitions)| TopicPartitions {
        topic: name.into(),
        partitions,
        ..Default::default()
    });
    for topic_partitions in [None, Some(listed.to_vec())] {
        let mut rig = with_many_partitions(fixture());
        fail_and_rejoin(&mut rig);
        rig.controller.settings.partition_changes_per_batch = 1;
        let response = rig.send_request(&ElectLeadersRequest {
            election_type: 0,
            topic_partitions,
            ..Default::default()
        });
        let results: Vec<(&str, Vec<i32>)> = response
            .replica_election_results
            .iter()
            .map(|topic| {
                (
                    &*topic.topic,
                    topic
                        .partition_result
                        .iter()
                        .map(|one| one.partition_id)
                        .collect(),
                )
            })
            .collect();
        assert_eq!(results, expected);
        assert_eq!(count(&rig, |partition| partition.leader == NodeId(1)), 5);
    }
}
