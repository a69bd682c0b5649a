//! Tests of log directories going offline (KIP-858) and the effect on their partitions.

use super::*;
use metadata::PartitionRegistration;
use protocol::messages::alter_partition_request::{
    AlterPartitionRequest, PartitionData, TopicData,
};
use protocol::messages::partition_change_record::PartitionChangeRecord;

/// Creates two brokers with two log directories each. Broker 1's directories have the IDs 1000 and 1001, and broker 2's
/// have 2000 and 2001.
fn fixture() -> ControllerFixture {
    let mut rig = ControllerFixture::new(0);
    for id in 1..=2 {
        register(
            &mut rig,
            id,
            &[Uuid(id as u128 * 1_000), Uuid(id as u128 * 1_000 + 1)],
            i64::from(id),
        );
    }
    rig
}

/// Registers and unfences a new incarnation of a broker, after its previous session has expired.
fn register(rig: &mut ControllerFixture, id: i32, log_dirs: &[Uuid], log_end: i64) {
    let incarnation_id = Uuid(log_end as u128);
    let request = BrokerRegistrationRequest {
        log_dirs: log_dirs.to_vec(),
        incarnation_id,
        ..registration_request(id)
    };
    let later = MonotonicTime(0).plus_millis(9_000);
    let decision = rig
        .controller
        .register_broker(later, &request, Offset(log_end))
        .unwrap();
    let epoch = rig.commit(decision).broker_epoch;
    send_heartbeat(rig, id, epoch, &[]);
}

/// Sends a heartbeat and returns the number of records that it produced.
fn send_heartbeat(rig: &mut ControllerFixture, id: i32, epoch: i64, offline: &[Uuid]) -> usize {
    let before = rig.log.len();
    let decision = rig
        .controller
        .heartbeat(MonotonicTime(0), &heartbeat_request(id, epoch, offline))
        .unwrap();
    rig.commit(decision);
    rig.log.len() - before
}

/// Creates a topic with one partition per entry of `directories`. Every partition has the given replicas, and each
/// entry lists the log directories of those replicas.
fn create_topic(
    rig: &mut ControllerFixture,
    name: &'static str,
    replicas: &[i32],
    directories: &[&[Uuid]],
) {
    let assignments =
        (0..)
            .zip(directories)
            .map(|(partition_index, _)| CreatableReplicaAssignment {
                partition_index,
                broker_ids: replicas.to_vec(),
                ..CreatableReplicaAssignment::default()
            });
    let topic = CreatableTopic {
        assignments: assignments.collect(),
        ..creatable_topic(name, -1, -1)
    };
    assert_eq!(rig.create(topic).0, ErrorCode::None);
    let topic_id = rig.controller.image().topics().by_name(name).unwrap().id();
    for (partition_id, directories) in (0..).zip(directories) {
        let directories = Some(directories.to_vec());
        let record = PartitionChangeRecord {
            topic_id,
            partition_id,
            directories,
            ..PartitionChangeRecord::default()
        };
        rig.commit(ControllerResult {
            records: vec![(record.into(), 2)],
            response: (),
        });
    }
}

fn partition<'r>(rig: &'r ControllerFixture, name: &str, index: i32) -> &'r PartitionRegistration {
    rig.controller
        .image()
        .topics()
        .by_name(name)
        .unwrap()
        .partition(index)
        .unwrap()
}

/// Returns the leader, ISR and offline replicas.
fn leader_isr_and_offline(
    rig: &ControllerFixture,
    name: &str,
    index: i32,
) -> (i32, Vec<i32>, Vec<i32>) {
    let partition = partition(rig, name, index);
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect::<Vec<_>>();
    let offline = rig.controller.image().offline_replicas(partition);
    (partition.leader.0, ids(&partition.isr), ids(&offline))
}

#[test]
fn assign_replica_dirs_changes_only_replicas_of_the_given_broker() {
    let mut rig = fixture();
    let request = CreateTopicsRequest {
        topics: vec![creatable_topic("t", 2, 2)],
        ..CreateTopicsRequest::default()
    };
    let mut decision = rig
        .controller
        .create_topics(&request, crate::UNLIMITED_QUOTA);
    let mut dirs = vec![Uuid(1_000), Uuid(1_001)];
    crate::assign_replica_dirs(&mut decision.records, NodeId(1), || dirs.pop());
    rig.commit(decision);
    let dir_of = |node, index| partition(&rig, "t", index).directory_of(NodeId(node));
    assert_eq!([dir_of(1, 0), dir_of(1, 1)], [Uuid(1_001), Uuid(1_000)]);
    assert_eq!(
        [dir_of(2, 0), dir_of(2, 1)],
        [Uuid::UNASSIGNED_DIR; 2],
        "a broker with several log directories should choose one itself"
    );
    let mut decision = rig.controller.create_topics(
        &CreateTopicsRequest {
            topics: vec![creatable_topic("u", 1, 2)],
            ..CreateTopicsRequest::default()
        },
        crate::UNLIMITED_QUOTA,
    );
    crate::assign_replica_dirs(&mut decision.records, NodeId(1), || None);
    rig.commit(decision);
    assert_eq!(
        partition(&rig, "u", 0).directory_of(NodeId(1)),
        Uuid::UNASSIGNED_DIR,
        "the replica should stay unassigned if no directory is chosen"
    );
}

#[test]
fn offline_log_dir_affects_only_its_own_partitions() {
    let mut rig = fixture();
    create_topic(
        &mut rig,
        "t",
        &[1],
        &[&[Uuid(1_000)], &[Uuid(1_001)], &[Uuid::UNASSIGNED_DIR]],
    );
    let epoch = partition(&rig, "t", 1).leader_epoch;
    // The heartbeat writes two records: one that updates the broker's log directories, and one for the affected
    // partition.
    assert_eq!(send_heartbeat(&mut rig, 1, 1, &[Uuid(1_001)]), 2);
    assert_eq!(
        rig.controller
            .image()
            .broker(NodeId(1))
            .unwrap()
            .record
            .log_dirs,
        [Uuid(1_000)]
    );
    assert_eq!(leader_isr_and_offline(&rig, "t", 0), (1, vec![1], vec![]));
    // The last replica in the ISR stays in the ISR although it is offline, because no other replica has all committed
    // records.
    assert_eq!(leader_isr_and_offline(&rig, "t", 1), (-1, vec![1], vec![1]));
    assert_eq!(leader_isr_and_offline(&rig, "t", 2), (1, vec![1], vec![]));
    assert_eq!(
        partition(&rig, "t", 1).leader_epoch,
        LeaderEpoch(epoch.0 + 1)
    );
    assert_eq!(
        send_heartbeat(&mut rig, 1, 1, &[Uuid(1_001)]),
        0,
        "an already reported directory should write no records"
    );
    // Create a replica that is assigned to a log directory that is already offline. The next heartbeat must take the
    // replica offline too.
    create_topic(&mut rig, "late", &[1], &[&[Uuid(1_001)]]);
    assert_eq!(send_heartbeat(&mut rig, 1, 1, &[Uuid(1_001)]), 1);
    assert_eq!(
        leader_isr_and_offline(&rig, "late", 0),
        (-1, vec![1], vec![1])
    );
}

#[test]
fn broker_whose_last_log_dir_fails_loses_its_partitions() {
    let mut rig = fixture();
    create_topic(&mut rig, "t", &[1, 2], &[&[Uuid(1_000), Uuid(2_000)]]);
    assert_eq!(
        send_heartbeat(&mut rig, 1, 1, &[Uuid(1_000), Uuid(1_001)]),
        1
    );
    assert_eq!(
        (partition(&rig, "t", 0).leader, &partition(&rig, "t", 0).isr),
        (NodeId(2), &vec![NodeId(2)])
    );
}

#[test]
fn leader_is_reelected_only_when_its_log_dir_is_online() {
    let mut rig = fixture();
    create_topic(&mut rig, "t", &[1], &[&[Uuid(1_000)], &[Uuid(1_001)]]);
    // Simulate a restart after a crash, with one log directory missing. The broker was never fenced, so it still leads
    // a partition that it cannot open.
    register(&mut rig, 1, &[Uuid(1_000)], 50);
    assert_eq!(leader_isr_and_offline(&rig, "t", 0), (1, vec![1], vec![]));
    assert_eq!(leader_isr_and_offline(&rig, "t", 1), (-1, vec![1], vec![1]));
    // Simulate a restart after a clean shutdown, in which the broker is fenced before it registers again.
    let records = rig.controller.fence_broker(NodeId(1));
    rig.commit(ControllerResult {
        records,
        response: (),
    });
    register(&mut rig, 1, &[Uuid(1_000)], 60);
    assert_eq!(leader_isr_and_offline(&rig, "t", 0), (1, vec![1], vec![]));
    assert_eq!(leader_isr_and_offline(&rig, "t", 1), (-1, vec![1], vec![1]));
    register(&mut rig, 1, &[Uuid(1_000), Uuid(1_001)], 70);
    assert_eq!(leader_isr_and_offline(&rig, "t", 1), (1, vec![1], vec![]));
}

#[test]
fn follower_with_offline_log_dir_cannot_become_leader() {
    let mut rig = fixture();
    create_topic(
        &mut rig,
        "t",
        &[1, 2],
        &[&[Uuid(1_000), Uuid(2_000)], &[Uuid(1_000), Uuid(2_001)]],
    );
    send_heartbeat(&mut rig, 2, 2, &[Uuid(2_001)]);
    assert_eq!(leader_isr_and_offline(&rig, "t", 1), (1, vec![1], vec![2]));
    send_heartbeat(&mut rig, 1, 1, &[Uuid(1_000)]);
    assert_eq!(leader_isr_and_offline(&rig, "t", 0), (2, vec![2], vec![1]));
    assert_eq!(
        leader_isr_and_offline(&rig, "t", 1),
        (-1, vec![1], vec![1, 2])
    );
}

/// The expected behavior was observed with Apache Kafka 4.4.0 in December 2026.
#[test]
fn broker_with_only_cordoned_log_dir_keeps_leading_but_gets_no_new_partitions() {
    let mut rig = ControllerFixture::new(1);
    assert_eq!(rig.create(creatable_topic("t", 1, 1)).0, ErrorCode::None);
    let cordon = BrokerHeartbeatRequest {
        cordoned_log_dirs: Some(vec![Uuid(5_001)]),
        ..heartbeat_request(1, 1, &[])
    };
    let decision = rig.controller.heartbeat(MonotonicTime(0), &cordon).unwrap();
    rig.commit(decision);
    assert_eq!(
        rig.create(creatable_topic("u", 1, 1)).0,
        ErrorCode::InvalidReplicationFactor
    );
    let more = CreatePartitionsTopic {
        name: "t".into(),
        count: 2,
        assignments: None,
        ..Default::default()
    };
    let request = CreatePartitionsRequest {
        topics: vec![more],
        ..CreatePartitionsRequest::default()
    };
    let rejected = rig
        .controller
        .create_partitions(&request, crate::UNLIMITED_QUOTA)
        .response
        .results[0]
        .error_code;
    assert_eq!(rejected, ErrorCode::InvalidReplicationFactor.code());
    assert_eq!(partition(&rig, "t", 0).leader, NodeId(1));
}

#[test]
fn replica_on_new_disk_joins_isr_after_dir_assignment() {
    let mut rig = fixture();
    create_topic(&mut rig, "t", &[1, 2], &[&[Uuid(1_000), Uuid(2_000)]]);
    register(&mut rig, 2, &[Uuid(2_002)], 50);
    let topic_id = rig.controller.image().topics().by_name("t").unwrap().id();
    let join = |rig: &ControllerFixture| {
        let PartitionRegistration {
            leader_epoch,
            partition_epoch,
            ..
        } = *partition(rig, "t", 0);
        let requested = PartitionData {
            leader_epoch: leader_epoch.0,
            partition_epoch,
            new_isr: vec![1, 2],
            ..Default::default()
        };
        let topics = vec![TopicData {
            topic_id,
            partitions: vec![requested],
            ..Default::default()
        }];
        let request = AlterPartitionRequest {
            broker_id: 1,
            broker_epoch: 1,
            topics,
            ..Default::default()
        };
        let progress = rig
            .controller
            .alter_partition(&request, Default::default())
            .unwrap()
            .response;
        progress.response.topics[0].partitions[0].error_code
    };
    assert_eq!(join(&rig), ErrorCode::IneligibleReplica.code());
    let directories = Some(vec![Uuid(1_000), Uuid(2_002)]);
    let record = PartitionChangeRecord {
        topic_id,
        partition_id: 0,
        directories,
        ..PartitionChangeRecord::default()
    };
    rig.commit(ControllerResult {
        records: vec![(record.into(), 2)],
        response: (),
    });
    assert_eq!(join(&rig), ErrorCode::None.code());
}
