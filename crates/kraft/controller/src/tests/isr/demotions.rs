//! Tests of what a demoted log directory means for leaders and ISRs.

use super::*;
use crate::{DiskReport, LogDirReport};
use metadata::{Demotion, DemotionReason};
use protocol::messages::config_record::ConfigRecord;
use std::time::Duration;

use DemotionReason::{FullDisk, SlowDisk};

const ALL_BROKERS: [(i32, i64); 3] = [(1, 1), (2, 2), (3, 3)];

fn directory(node: i32) -> Uuid {
    registration_request(node).log_dirs[0]
}

fn with_min_isr(min_isr: &'static str) -> ControllerFixture {
    let mut rig = fixture();
    let record = ConfigRecord {
        resource_type: 2,
        resource_name: "t".into(),
        name: "min.insync.replicas".into(),
        value: Some(min_isr.into()),
        ..ConfigRecord::default()
    };

    rig.apply(vec![(record.into(), 0)]);
    rig
}

/// Sends a report without a measurement, which does not end a demotion. Returns the number of records.
fn report(rig: &mut ControllerFixture, node: i32, reason: DemotionReason) -> usize {
    let report = DiskReport {
        slow_threshold: Duration::from_millis(500),
        dirs: vec![LogDirReport {
            directory: directory(node),
            is_full: reason == FullDisk,
            sync_latency: None,
        }],
    };
    let epoch = rig.controller.image().broker(NodeId(node)).unwrap().epoch();

    let records_before = rig.log.len();
    rig.send_request(&report.build_request(NodeId(node), epoch));
    rig.log.len() - records_before
}

fn set_demotions(rig: &mut ControllerFixture, node: i32, demotions: &[Demotion]) {
    let broker = rig.controller.image().broker(NodeId(node)).unwrap();
    let record = broker.demotion_record(&demotions.iter().copied().collect());

    rig.apply(vec![(record.into(), 0)]);
}

fn demote(rig: &mut ControllerFixture, node: i32, reason: DemotionReason) {
    let directory = directory(node);
    set_demotions(rig, node, &[Demotion { directory, reason }]);
    report(rig, node, reason);
}

fn leader_and_isr(rig: &ControllerFixture) -> (i32, Vec<i32>) {
    let partition = partition(rig);
    (partition.leader.0, ids(&partition.isr))
}

#[test]
fn slow_leader_hands_over_and_leaves_the_isr() {
    let mut rig = with_min_isr("2");

    demote(&mut rig, 1, SlowDisk);

    assert_eq!(leader_and_isr(&rig), (2, vec![2, 3]));
    assert_eq!(report(&mut rig, 1, SlowDisk), 0);
}

#[test]
fn slow_replica_stays_in_an_isr_that_cannot_spare_it() {
    for mut rig in [with_min_isr("3"), fixture()] {
        demote(&mut rig, 1, SlowDisk);
        assert_eq!(leader_and_isr(&rig), (2, vec![1, 2, 3]));
    }

    let mut rig = with_min_isr("1");
    rig.fence_broker(3);
    demote(&mut rig, 1, SlowDisk);
    assert_eq!(leader_and_isr(&rig), (2, vec![1, 2]));

    let mut rig = with_min_isr("1");
    demote(&mut rig, 2, FullDisk);
    demote(&mut rig, 3, SlowDisk);
    assert_eq!(leader_and_isr(&rig), (1, vec![1, 2, 3]));
}

#[test]
fn slow_replica_rejoins_only_while_it_is_needed_or_after_it_has_recovered() {
    let mut rig = with_min_isr("2");
    demote(&mut rig, 3, SlowDisk);
    let (error_code, _) = alter_isr(&mut rig, &ALL_BROKERS, |_| {});
    assert_eq!(error_code, ErrorCode::IneligibleReplica.code());

    rig.fence_broker(2);
    assert_eq!(
        alter_isr(&mut rig, &[(1, 1), (3, 3)], |_| {}),
        (0, vec![1, 3])
    );
    assert_eq!(report(&mut rig, 3, SlowDisk), 0);

    rig.unfence_broker(2);
    assert_eq!(alter_isr(&mut rig, &ALL_BROKERS, |_| {}), (0, vec![1, 2]));

    set_demotions(&mut rig, 3, &[]);
    assert_eq!(
        alter_isr(&mut rig, &ALL_BROKERS, |_| {}),
        (0, vec![1, 2, 3])
    );
}

#[test]
fn demotion_of_another_directory_does_not_affect_a_replica() {
    let mut rig = with_min_isr("2");
    let demotion = Demotion {
        directory: Uuid(9_999),
        reason: SlowDisk,
    };

    set_demotions(&mut rig, 1, &[demotion]);

    let image = rig.controller.image();
    assert_eq!(image.replica_demotion(&partition(&rig), NodeId(1)), None);
}

#[test]
fn full_leader_hands_over_and_is_not_elected_again_until_it_has_space() {
    let mut rig = fixture();
    report(&mut rig, 1, FullDisk);
    report(&mut rig, 1, FullDisk);
    assert_eq!(leader_and_isr(&rig), (2, vec![1, 2, 3]));
    assert!(rig.controller.rebalance_leaders().is_empty());

    set_demotions(&mut rig, 1, &[]);
    assert_eq!(partition(&rig).leader, NodeId(2));

    let records = rig.controller.rebalance_leaders();
    rig.apply(records);
    assert_eq!(partition(&rig).leader, NodeId(1));
}

#[test]
fn failover_prefers_a_slow_replica_to_a_full_one_and_a_full_one_to_none() {
    let mut rig = fixture();
    demote(&mut rig, 2, FullDisk);
    demote(&mut rig, 3, SlowDisk);

    rig.fence_broker(1);
    assert_eq!(partition(&rig).leader, NodeId(3));

    rig.fence_broker(3);
    assert_eq!(partition(&rig).leader, NodeId(2));
}

#[test]
fn leader_stays_if_all_replicas_are_full() {
    let mut rig = fixture();

    for node in [3, 2, 1] {
        demote(&mut rig, node, FullDisk);
    }

    assert_eq!(partition(&rig).partition_epoch, 0);
}

#[test]
fn reassignment_is_not_blocked_by_the_exclusion_of_a_new_replica() {
    let mut rig = with_min_isr("2");
    demote(&mut rig, 3, SlowDisk);
    let image = rig.controller.image();
    let topic = image.topics().by_name("t").unwrap();

    let mut partition = partition(&rig);
    assert!(image.is_excluded_from_isr(topic, &partition, &partition.isr, NodeId(3)));

    partition.adding = vec![NodeId(3)];
    assert!(!image.is_excluded_from_isr(topic, &partition, &partition.isr, NodeId(3)));
}

#[test]
fn kafka_controller_ends_and_prevents_demotions() {
    let mut rig = fixture();
    demote(&mut rig, 3, FullDisk);
    let kafka = RegisterControllerRecord {
        controller_id: 9,
        incarnation_id: Uuid(4 << 76),
        ..RegisterControllerRecord::default()
    };

    rig.apply(vec![(kafka.into(), 0)]);

    assert_eq!(report(&mut rig, 3, FullDisk), 0);
    let broker = rig.controller.image().broker(NodeId(3)).unwrap();
    assert_eq!(broker.demotions().count(), 0);
}
