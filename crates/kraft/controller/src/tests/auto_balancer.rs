//! Tests of automatic balancing against a real controller. One step is one interval.

use super::{ControllerFixture, creatable_topic, heartbeat_request};
use crate::partition_change::PartitionChangeSpec;
use crate::reassignments::ReplicationFactorChange;
use crate::{
    AutoBalancer, BalancerChange, BalancerEvent, BalancerOutput, BalancerSettings,
    ControllerResult, LoadReport, PauseReason, ReplicaLoad,
};
use balancer::{DiskUsage, OnlineLogDir, PlannedReassignment, Reason, ReplicaAssignment};
use metadata::{MetadataImage, PartitionRegistration};
use protocol::messages::alter_partition_reassignments_request::ReassignablePartition;
use protocol::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};
use protocol::messages::partition_change_record::PartitionChangeRecord;
use protocol::messages::unregister_broker_request::UnregisterBrokerRequest;
use protocol::metadata_record::MetadataRecord;
use types::{ErrorCode, MonotonicTime, NodeId};

/// The number of steps after which an offline broker is dead.
const DEAD_STEPS: usize = 30;

struct Rig {
    fixture: ControllerFixture,
    balancer: AutoBalancer,
    settings: BalancerSettings,
    now: MonotonicTime,
    /// Whether added replicas on online brokers join the ISR before each step.
    is_replicating: bool,
    /// The used share of each broker's disk in percent, starting with broker 1. Brokers beyond the end send no reports.
    disk_percent: Vec<u64>,
}

impl Rig {
    /// Creates brokers 1 to `brokers`, and topic `t` with these replicas.
    fn new(brokers: u8, partitions: &[Vec<i32>]) -> Rig {
        let mut fixture = ControllerFixture::new(i32::from(brokers));
        let assignments =
            (0..)
                .zip(partitions)
                .map(|(partition_index, replicas)| CreatableReplicaAssignment {
                    partition_index,
                    broker_ids: replicas.clone(),
                    ..Default::default()
                });
        let topic = CreatableTopic {
            assignments: assignments.collect(),
            ..creatable_topic("t", -1, -1)
        };
        assert_eq!(fixture.create(topic).0, ErrorCode::None);
        let settings = BalancerSettings {
            is_enabled: true,
            interval_ms: 1_000,
            max_concurrent_moves: 10,
            dead_broker_timeout_ms: 30_000,
            default_segment_bytes: 1 << 20,
            file_delete_delay_ms: 60_000,
        };
        let (balancer, disk_percent) = (AutoBalancer::default(), vec![10; usize::from(brokers)]);
        Rig {
            fixture,
            balancer,
            settings,
            now: MonotonicTime(0),
            is_replicating: true,
            disk_percent,
        }
    }

    /// Creates a rig in which a move from broker 1 to broker 2 is in progress and does not advance.
    fn with_move_in_progress() -> Rig {
        let mut rig = Rig::new(2, &[vec![1], vec![1]]);
        rig.is_replicating = false;
        assert_eq!(started(&rig.run(5)), [Reason::TopicReplicas]);
        assert_eq!(rig.replicas(), [vec![2, 1], vec![1]]);
        rig
    }

    fn image(&self) -> MetadataImage {
        self.fixture.controller.image().clone()
    }

    fn partitions(&self) -> Vec<PartitionRegistration> {
        let topic = self
            .fixture
            .controller
            .image()
            .topics()
            .by_name("t")
            .unwrap();
        topic
            .partitions_from(0)
            .map(|(_, partition)| partition.clone())
            .collect()
    }

    fn replicas(&self) -> Vec<Vec<i32>> {
        self.partitions()
            .iter()
            .map(|partition| partition.replicas.iter().map(|node| node.0).collect())
            .collect()
    }

    fn fence(&mut self, node: i32) {
        let records = self.fixture.controller.fence_broker(NodeId(node));
        self.fixture.commit(ControllerResult {
            records,
            response: (),
        });
    }

    fn unfence(&mut self, node: i32) {
        let request = heartbeat_request(
            node,
            self.image().broker(NodeId(node)).unwrap().epoch().0,
            &[],
        );
        let decision = self
            .fixture
            .controller
            .heartbeat(self.now, &request)
            .unwrap();
        self.fixture.commit(decision);
    }

    fn set_isr(&mut self, partition_id: i32, isr: Vec<NodeId>) {
        let image = self.image();
        let topic = image.topics().by_name("t").unwrap();
        let spec = PartitionChangeSpec {
            isr: Some(isr),
            ..PartitionChangeSpec::default()
        };
        let partition = topic.partition(partition_id).unwrap();
        let change =
            self.fixture
                .controller
                .build_partition_change(topic, partition, spec, |node| image.is_alive(node));
        if let Some((_, record)) = change {
            let record = PartitionChangeRecord {
                partition_id,
                topic_id: topic.id(),
                ..record
            };
            self.fixture.controller.apply(&record.into());
        }
    }

    /// Starts or cancels a reassignment of partition 0, as an operator would.
    fn reassign(&mut self, replicas: Option<Vec<i32>>) {
        let (image, mut records) = (self.image(), Vec::new());
        let requested = ReassignablePartition {
            partition_index: 0,
            replicas,
            ..Default::default()
        };
        self.fixture
            .controller
            .reassign_partition(
                image.topics().by_name("t"),
                &requested,
                ReplicationFactorChange::Allowed,
                &mut records,
            )
            .unwrap();
        self.fixture.commit(ControllerResult {
            records,
            response: (),
        });
    }

    fn replicate_and_report(&mut self) {
        let image = self.image();
        for (index, partition) in (0..).zip(self.partitions()) {
            if self.is_replicating && !partition.adding.is_empty() {
                let joins =
                    |node: &NodeId| partition.adding.contains(node) && image.is_alive(*node);
                let isr = partition
                    .replicas
                    .iter()
                    .copied()
                    .filter(|node| partition.isr.contains(node) || joins(node));
                self.set_isr(index, isr.collect());
            }
        }
        for (broker, percent) in image.brokers().zip(self.disk_percent.clone()) {
            let disk = DiskUsage {
                total_bytes: 100 << 30,
                used_bytes: percent << 30,
            };
            let sizes = image.topics().iter().flat_map(|topic| {
                let hosted = topic
                    .partitions_from(0)
                    .filter(move |(_, one)| one.replicas.contains(&broker.node()));
                hosted.map(move |(partition, _)| ReplicaLoad {
                    topic: topic.id(),
                    partition,
                    dir: 0,
                    size_bytes: 1 << 30,
                })
            });
            let report = LoadReport::new(
                &[OnlineLogDir {
                    disk: Some(disk),
                    is_cordoned: false,
                }],
                sizes.collect(),
            );
            if !broker.is_fenced() {
                let request = report.build_request(broker.node(), broker.epoch());
                assert!(
                    self.fixture
                        .controller
                        .assign_directories(&request)
                        .unwrap()
                        .records
                        .is_empty()
                );
            }
        }
    }

    /// Runs some steps, and returns all their output.
    fn run(&mut self, steps: usize) -> BalancerOutput {
        let mut all = BalancerOutput::default();
        for _ in 0..steps {
            self.now = self.now.plus_millis(self.settings.interval_ms);
            self.replicate_and_report();
            let (image, reports) = (self.image(), self.fixture.controller.take_load_reports());
            let out = self
                .balancer
                .step(self.now, &image, &self.settings, reports);
            let decision = self.fixture.controller.apply_balancer_changes(&out.changes);
            let results = self.fixture.commit(decision);
            assert!(results.iter().all(Result::is_ok), "{results:?}");
            all.changes.extend(out.changes);
            all.events.extend(out.events);
        }
        all
    }
}

fn started(out: &BalancerOutput) -> Vec<Reason> {
    let starts = out
        .changes
        .iter()
        .filter(|change| matches!(change, BalancerChange::Start(_)));
    starts.map(|change| change.planned().reason).collect()
}

#[test]
fn cluster_grows_from_three_to_six_brokers_in_batches_and_then_rests() {
    let ring: Vec<Vec<i32>> = (0..48)
        .map(|first| (first..first + 3).map(|at| at % 3 + 1).collect())
        .collect();
    let mut rig = Rig::new(6, &ring);
    let log_len = rig.fixture.log.len();
    assert!(
        rig.run(4).changes.is_empty(),
        "the balancer should first wait for four intervals"
    );
    for _ in 0..30 {
        rig.run(1);
        assert!(
            rig.partitions()
                .iter()
                .filter(|partition| !partition.adding.is_empty())
                .count()
                <= 10
        );
    }
    let partitions = rig.partitions();
    for node in (1..=6).map(NodeId) {
        assert_eq!(
            partitions
                .iter()
                .filter(|partition| partition.replicas.contains(&node))
                .count(),
            24,
            "{node}"
        );
        assert_eq!(
            partitions
                .iter()
                .filter(|partition| partition.leader == node)
                .count(),
            8,
            "{node}"
        );
    }
    let written = &rig.fixture.log[log_len..];
    assert!(
        written
            .iter()
            .all(|(record, _)| matches!(record, MetadataRecord::PartitionChange(_)))
    );
    assert!(
        rig.run(20).events.is_empty(),
        "nothing should be planned while nothing changes"
    );
    rig.disk_percent[0] = 20;
    assert_eq!(rig.run(20).events, [BalancerEvent::Planned(0)]);
}

#[test]
fn restart_pauses_the_balancer_until_the_broker_has_been_back_for_a_while() {
    let mut rig = Rig::new(3, &[vec![1], vec![1]]);
    rig.fence(3);
    let out = rig.run(DEAD_STEPS - 1);
    assert_eq!(
        out.events,
        [BalancerEvent::Paused(PauseReason::BrokerOffline(NodeId(3)))]
    );
    rig.unfence(3);
    assert_eq!(rig.run(4).events, [BalancerEvent::Resumed]);
    assert_eq!(started(&rig.run(1)), [Reason::TopicReplicas]);
}

#[test]
fn operator_reassignment_pauses_the_balancer() {
    let mut rig = Rig::new(3, &[vec![1], vec![1], vec![1]]);
    rig.is_replicating = false;
    rig.reassign(Some(vec![2]));
    assert_eq!(
        rig.run(100).events,
        [BalancerEvent::Paused(PauseReason::OtherReassignment)]
    );
    rig.is_replicating = true;
    rig.run(10);
    assert_eq!(rig.replicas(), [[2], [3], [1]]);
}

#[test]
fn missing_load_report_pauses_the_balancer() {
    let mut rig = Rig::new(2, &[vec![1], vec![1]]);
    rig.disk_percent.pop();
    assert_eq!(
        rig.run(20).events,
        [BalancerEvent::Paused(PauseReason::MissingReport(NodeId(2)))]
    );
}

#[test]
fn dead_broker_is_replaced_where_possible() {
    let mut rig = Rig::new(3, &[vec![1, 3], vec![3], vec![1, 2, 3]]);
    rig.fence(3);
    assert!(rig.run(DEAD_STEPS).changes.is_empty());
    let out = rig.run(20);
    assert_eq!(started(&out).first(), Some(&Reason::DeadBroker));
    assert!(
        out.events.contains(&BalancerEvent::Irreplaceable(2)),
        "{out:?}"
    );
    assert!(rig.replicas()[0].contains(&2));
    assert_eq!(rig.replicas()[1..], [vec![3], vec![1, 2, 3]]);
}

#[test]
fn move_survives_a_restart_of_its_target_but_is_canceled_if_the_target_stays_dead() {
    let mut rig = Rig::with_move_in_progress();
    rig.fence(2);
    assert!(rig.run(DEAD_STEPS).changes.is_empty());
    assert!(matches!(
        rig.run(20).changes[..],
        [BalancerChange::Cancel(_)]
    ));
    assert_eq!(rig.replicas(), [[1], [1]]);
    assert_eq!(
        (rig.balancer.pending_moves(), rig.balancer.pause_reason()),
        (0, None)
    );
}

#[test]
fn unregistering_a_broker_cancels_a_balancing_move_between_other_brokers() {
    let mut rig = Rig::new(3, &[vec![1], vec![1], vec![3]]);
    rig.is_replicating = false;
    assert_eq!(started(&rig.run(5)), [Reason::TopicReplicas]);
    let request = UnregisterBrokerRequest {
        broker_id: 3,
        ..Default::default()
    };
    let records = rig
        .fixture
        .controller
        .unregister_broker(&request)
        .unwrap()
        .records;
    rig.fixture.commit(ControllerResult {
        records,
        response: (),
    });
    assert!(matches!(
        rig.run(1).changes[..],
        [BalancerChange::Cancel(_)]
    ));
    assert_eq!(rig.replicas(), [[1], [1], [3]]);
}

#[test]
fn new_controller_redirects_an_inherited_move_whose_target_is_dead() {
    let mut rig = Rig::with_move_in_progress();
    rig.fence(2);
    rig.balancer = AutoBalancer::default();
    assert_eq!(started(&rig.run(DEAD_STEPS + 20)), [Reason::DeadBroker]);
    assert_eq!(rig.replicas(), [[1], [1]]);
}

#[test]
fn disabling_the_balancer_cancels_its_moves() {
    let mut rig = Rig::with_move_in_progress();
    rig.settings.is_enabled = false;
    assert!(matches!(
        rig.run(20).changes[..],
        [BalancerChange::Cancel(_)]
    ));
    assert_eq!(rig.replicas(), [[1], [1]]);
}

#[test]
fn moves_that_keep_being_canceled_are_retried_less_and_less_often() {
    let mut rig = Rig::with_move_in_progress();
    let mut waits = Vec::new();
    for _ in 0..6 {
        rig.reassign(None);
        waits.push(
            (0..100)
                .position(|_| !rig.run(1).changes.is_empty())
                .unwrap(),
        );
    }
    assert_eq!(waits, [4, 4, 4, 8, 16, 16]);
}

#[test]
fn disk_usage_that_varies_around_the_limit_causes_no_move_back() {
    let mut rig = Rig::new(2, &[vec![1], vec![2]]);
    rig.disk_percent[0] = 81;
    assert_eq!(started(&rig.run(10)), [Reason::DiskSpace]);
    for percent in [80, 78, 81, 77] {
        rig.disk_percent[0] = percent;
        assert!(rig.run(130).changes.is_empty(), "{percent}");
    }
    rig.disk_percent[0] = 70;
    assert_eq!(started(&rig.run(10)), [Reason::TopicReplicas]);
}

#[test]
fn partitions_at_risk_are_not_moved() {
    let mut rig = Rig::new(4, &[vec![1, 2], vec![1, 2]]);
    rig.set_isr(0, vec![NodeId(1)]);
    rig.run(20);
    assert_eq!(
        rig.replicas()[0],
        [1, 2],
        "an under-replicated partition should not move"
    );
    assert_ne!(rig.replicas()[1], [1, 2]);
}

#[test]
fn full_broker_is_relieved_of_under_replicated_partitions() {
    let mut rig = Rig::new(3, &[vec![1, 2]]);
    rig.disk_percent[1] = 100;
    rig.set_isr(0, vec![NodeId(1)]);

    assert_eq!(started(&rig.run(10)), [Reason::DiskSpace]);
    assert_eq!(rig.replicas(), [[1, 3]]);
}

#[test]
fn full_broker_is_relieved_while_another_is_offline_or_does_not_report() {
    let disturbances: [fn(&mut Rig); 2] = [|rig| rig.fence(4), |rig| rig.disk_percent.truncate(3)];
    for disturb in disturbances {
        let mut rig = Rig::new(4, &[vec![1, 4], vec![3], vec![3]]);
        rig.disk_percent[0] = 90;
        disturb(&mut rig);

        assert_eq!(started(&rig.run(DEAD_STEPS - 1)), [Reason::DiskSpace]);
        assert_eq!(rig.replicas(), [vec![2, 4], vec![3], vec![3]]);
    }
}

#[test]
fn dead_broker_is_replaced_while_another_keeps_restarting() {
    let mut rig = Rig::new(4, &[vec![1, 3]]);
    rig.fence(3);
    for _ in 0..DEAD_STEPS {
        rig.fence(4);
        rig.run(1);
        rig.unfence(4);
        rig.run(1);
    }

    assert_eq!(rig.replicas(), [[1, 2]]);
}

#[test]
fn full_broker_is_relieved_during_the_replacement_of_a_dead_one() {
    let mut rig = Rig::new(4, &[vec![1, 4], vec![1, 4], vec![1], vec![2], vec![3]]);
    rig.settings.max_concurrent_moves = 1;
    rig.is_replicating = false;
    rig.fence(4);
    assert_eq!(started(&rig.run(DEAD_STEPS + 5)), [Reason::DeadBroker]);

    rig.disk_percent[0] = 100;
    let out = rig.run(10);
    assert_eq!(started(&out), [Reason::DiskSpace]);
    assert_eq!(out.changes.len(), 1, "the replacement should continue");
}

#[test]
fn reassignment_to_a_full_broker_does_not_prevent_its_relief() {
    let mut rig = Rig::new(3, &[vec![1], vec![2]]);
    rig.is_replicating = false;
    rig.disk_percent[1] = 100;
    rig.reassign(Some(vec![2]));

    assert_eq!(started(&rig.run(10)), [Reason::DiskSpace]);
    assert_eq!(
        rig.replicas()[0],
        [2, 1],
        "the operator's move should continue"
    );
}

#[test]
fn move_is_canceled_when_its_target_fills_up() {
    let mut rig = Rig::with_move_in_progress();
    rig.disk_percent[1] = 100;

    assert!(matches!(
        rig.run(20).changes[..],
        [BalancerChange::Cancel(_)]
    ));
    assert_eq!(rig.replicas(), [[1], [1]]);
}

#[test]
fn controller_rejects_stale_starts_and_unsafe_cancellations() {
    let mut rig = Rig::new(4, &[vec![1, 2]]);
    let current = ReplicaAssignment {
        topic: "t".to_owned(),
        partition: 0,
        replicas: vec![1, 2],
        size_bytes: 0,
    };
    let planned = PlannedReassignment {
        current,
        target_replicas: vec![3, 4],
        reason: Reason::Bytes,
    };
    let is_accepted = |rig: &Rig, change: fn(PlannedReassignment) -> BalancerChange| {
        !rig.fixture
            .controller
            .apply_balancer_changes(&[change(planned.clone())])
            .records
            .is_empty()
    };
    assert!(is_accepted(&rig, BalancerChange::Start));
    rig.reassign(Some(vec![3, 4]));
    assert!(!is_accepted(&rig, BalancerChange::Start));
    rig.set_isr(0, [1, 2, 3].map(NodeId).to_vec());
    assert!(is_accepted(&rig, BalancerChange::Cancel));
    rig.set_isr(0, [1, 3].map(NodeId).to_vec());
    assert!(
        !is_accepted(&rig, BalancerChange::Cancel),
        "the partition would be left with one in-sync replica"
    );
}
