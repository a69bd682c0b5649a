use super::partitions::ClusterFacts;
use super::{HealthFinding, HealthProblem, HealthSeverity, stale_broker_problem};
use client::{PartitionMetadata, QuorumDescription, QuorumReplica};
use protocol::messages::describe_mirrors_response::{
    DescribedMirror, MirrorProgress, MirroredPartition, MirroredTopic,
};
use protocol::replica_status::{ReplicaCondition, ReplicaProgress, ReplicaStatus};
use std::collections::{BTreeMap, BTreeSet};

fn partition(index: i32, leader: i32, isr: &[i32]) -> PartitionMetadata {
    let (replicas, isr) = (vec![1, 2, 3], isr.to_vec());
    PartitionMetadata {
        partition: index,
        leader,
        leader_epoch: 1,
        replicas,
        isr,
        offline: vec![],
    }
}

/// Returns a cluster in which brokers 1 to 3 are online, and broker 3 reports `status` for partitions 0 and 1 of `t`.
fn facts_with(status: Option<&ReplicaStatus>) -> ClusterFacts {
    let replicas = BTreeMap::from([(
        "t".to_owned(),
        BTreeMap::from([(0, status.cloned()), (1, status.cloned())]),
    )]);
    ClusterFacts {
        serving: [1, 2, 3].into(),
        statuses: [(3, replicas)].into(),
        ..ClusterFacts::default()
    }
}

#[test]
fn health_reports_an_outage_before_any_number_of_lesser_problems() {
    let facts = ClusterFacts {
        serving: [1, 2].into(),
        min_isr: [("strict".into(), 3)].into(),
        ..Default::default()
    };
    assert_eq!(facts.diagnose("t", &partition(0, 1, &[1, 2, 3])), None);
    let lesser = (0..10_000).filter_map(|index| {
        facts.diagnose(&format!("a{}", index / 5), &partition(index, 1, &[1, 2]))
    });
    let mut problems: Vec<HealthProblem> = lesser.collect();
    problems.extend(facts.diagnose("strict", &partition(0, 1, &[1, 2])));
    problems.extend(facts.diagnose("payments", &partition(2, -1, &[3])));
    let findings = HealthFinding::group(&problems);
    let lines: Vec<String> = findings
        .iter()
        .map(|one| format!("{} {}", one.subject, one.reason))
        .collect();
    let expected = [
        "payments-2 has no leader: broker 3 is offline",
        "strict-0 is below min.insync.replicas, so acks=all writes fail: broker 3 is offline",
        "10000 partitions are under-replicated: broker 3 is offline",
    ];
    assert_eq!(lines, expected);
    assert!(
        findings[2].details[0].ends_with("5 of a1003, and 9960 of other topics"),
        "{findings:?}"
    );
}

#[test]
fn health_tells_the_causes_of_an_out_of_sync_replica_apart() {
    let diagnose = |facts: ClusterFacts, partition: PartitionMetadata| {
        facts.diagnose("t", &partition).unwrap()
    };
    let mut reasons = BTreeSet::new();
    for state in ReplicaCondition::ALL
        .into_iter()
        .filter(|state| *state != ReplicaCondition::CaughtUp)
    {
        let problem = diagnose(
            facts_with(Some(&ReplicaStatus {
                state,
                ..ReplicaStatus::caught_up()
            })),
            partition(0, 1, &[1, 2]),
        );
        assert_eq!(
            problem.severity == HealthSeverity::Degraded,
            !state.is_progressing()
        );
        assert!(reasons.insert(problem.reason));
    }
    let offline_dir = PartitionMetadata {
        offline: vec![3],
        ..partition(0, 1, &[1, 2])
    };
    assert!(
        diagnose(facts_with(None), offline_dir)
            .reason
            .ends_with("the log dir on broker 3 is offline")
    );
    assert!(
        diagnose(facts_with(None), partition(7, 1, &[1, 2]))
            .reason
            .ends_with("has not opened its log")
    );
    // An Apache Kafka broker returns no status.
    assert!(
        diagnose(facts_with(None), partition(0, 1, &[1, 2]))
            .reason
            .ends_with("reports no cause")
    );
    // With eligible leader replicas (KIP-966), the ISR of an offline partition is empty.
    let leaderless = diagnose(facts_with(None), partition(0, -1, &[]));
    assert!(
        leaderless.reason.ends_with("known to have all records")
            && leaderless.fix.contains("--unclean")
    );
}

#[test]
fn health_estimates_the_remaining_time_of_a_group_of_replicas() {
    let progress = ReplicaProgress {
        lag_records: 6_000,
        bytes_per_second: 1_200_000,
        lag_decrease_per_minute: 2_000,
        idle_ms: 0,
    };
    let facts = facts_with(Some(&ReplicaStatus {
        state: ReplicaCondition::CatchingUp,
        progress,
        detail: String::new(),
    }));
    let problems: Vec<_> = (0..2)
        .filter_map(|index| facts.diagnose("t", &partition(index, 1, &[1, 2])))
        .collect();
    assert_eq!(
        HealthFinding::group(&problems)[0].details,
        [
            "partitions: t-0, t-1",
            "progress: 12000 records behind, fetching 2.4 MB/s, about 3 min left"
        ]
    );
}

#[test]
fn health_reports_a_damaged_replica_even_if_it_leads() {
    let reason = |state, partition: PartitionMetadata| {
        let facts = facts_with(Some(&ReplicaStatus {
            state,
            ..ReplicaStatus::caught_up()
        }));
        facts
            .diagnose("t", &partition)
            .map(|problem| problem.reason)
    };
    assert_eq!(
        reason(ReplicaCondition::FetchFailed, partition(0, 1, &[1, 2, 3])),
        None
    );
    assert_eq!(
        reason(ReplicaCondition::CorruptLog, partition(0, 3, &[1, 2, 3])).unwrap(),
        "has a damaged replica: broker 3 has a corrupt batch in its log"
    );
    let offline = PartitionMetadata {
        offline: vec![3],
        ..partition(0, -1, &[3])
    };
    assert_eq!(
        reason(ReplicaCondition::UnreadableLog, offline).unwrap(),
        "has no leader: broker 3 cannot open its log"
    );
}

#[test]
fn replica_status_round_trips_and_tolerates_other_versions() {
    let progress = ReplicaProgress {
        lag_records: 1,
        bytes_per_second: 2,
        lag_decrease_per_minute: -3,
        idle_ms: 4,
    };
    for state in ReplicaCondition::ALL {
        let status = ReplicaStatus {
            state,
            progress,
            detail: "réason".to_owned(),
        };
        let mut bytes = status.encode();
        assert!((0..bytes.len()).all(|len| ReplicaStatus::decode(&bytes[..len]).is_none()));
        bytes.push(7);
        assert_eq!(ReplicaStatus::decode(&bytes), Some(status));
        bytes[0] = 100;
        assert_eq!(ReplicaStatus::decode(&bytes), None);
    }
}

#[test]
fn mirror_is_reported_for_problems_and_failures_until_its_cutover() {
    let report = |state: &'static str, progress| {
        let mirror = DescribedMirror {
            name: "dr".into(),
            state: state.into(),
            progress,
            ..Default::default()
        };
        HealthFinding::group(&super::mirrors::diagnose(&mirror))
            .iter()
            .map(HealthFinding::text)
            .collect::<Vec<_>>()
    };
    let partitions = (0..)
        .zip(["waiting", "failed", "failed"])
        .map(|(partition_index, state)| MirroredPartition {
            partition_index,
            state: state.into(),
            reason: "corrupt".into(),
            ..Default::default()
        });
    let topics = vec![MirroredTopic {
        name: "t".into(),
        partitions: partitions.collect(),
        ..Default::default()
    }];
    let broken = MirrorProgress {
        problems: vec!["no source".into()],
        topics,
        ..Default::default()
    };
    assert_eq!(
        report("mirroring", Some(broken.clone())),
        [
            "has 1 problem (cause: no source)",
            "has 2 failed partitions (cause: t-1: corrupt)"
        ]
    );
    assert!(report("paused", None)[0].ends_with("the mirror coordinator is unavailable"));
    for (state, progress) in [
        ("mirroring", Some(MirrorProgress::default())),
        ("failed-over", Some(broken)),
        ("promoted", None),
    ] {
        assert!(report(state, progress).is_empty(), "{state}");
    }
}

#[test]
fn mirror_partition_that_keeps_waiting_is_reported_and_makes_the_lag_a_lower_bound() {
    let report = |state: &'static str, time_lag_ms| {
        let partition = MirroredPartition {
            state: state.into(),
            reason: "no leader".into(),
            time_lag_ms,
            ..Default::default()
        };
        let topic = MirroredTopic {
            name: "t".into(),
            partitions: vec![partition],
            ..Default::default()
        };
        let progress = MirrorProgress {
            topics: vec![topic],
            ..Default::default()
        };
        let count = crate::MirrorTotals::of_mirror(&progress).count();

        let mirror = DescribedMirror {
            state: "mirroring".into(),
            progress: Some(progress),
            ..Default::default()
        };
        let findings = HealthFinding::group(&super::mirrors::diagnose(&mirror));
        (count, findings.first().map(HealthFinding::text))
    };

    let stuck = "has 1 waiting partition (cause: t-0: no leader)".to_owned();
    assert_eq!(
        report("waiting", 80_000),
        (crate::Count::AtLeast(0), Some(stuck))
    );
    assert_eq!(report("waiting", 500), (crate::Count::AtLeast(0), None));
    assert_eq!(report("mirroring", 80_000), (crate::Count::Exact(0), None));
}

#[test]
fn replicas_being_added_do_not_put_a_partition_below_its_minimum_isr() {
    let mut facts = facts_with(None);
    facts.min_isr.insert("t".to_owned(), 3);
    let severity = |facts: &ClusterFacts, isr: &[i32]| {
        facts.diagnose("t", &partition(0, 1, isr)).unwrap().severity
    };
    assert_eq!(severity(&facts, &[1, 2]), HealthSeverity::UnderMinIsr);

    facts.uncounted_replicas.insert(("t".to_owned(), 0), 1);
    assert_ne!(severity(&facts, &[1, 2]), HealthSeverity::UnderMinIsr);
    assert_eq!(severity(&facts, &[1]), HealthSeverity::UnderMinIsr);
}

#[test]
fn unclean_election_is_suggested_only_if_no_running_replica_is_complete() {
    let fix_with = |eligible: &[i32]| {
        let facts = ClusterFacts {
            serving: [1].into(),
            eligible_replicas: [(("t".to_owned(), 0), eligible.to_vec())].into(),
            ..ClusterFacts::default()
        };
        facts.diagnose("t", &partition(0, -1, &[])).unwrap().fix
    };

    assert!(fix_with(&[2]).contains("--unclean"));

    let fix = fix_with(&[2, 1]);
    assert!(fix.contains("wait: broker 1 was in sync"), "{fix}");
    assert!(!fix.contains("--unclean"), "{fix}");
}

/// Regression test, found by the simulator: the broker's fetches arrived, but none of their responses did.
#[test]
fn broker_that_receives_no_metadata_is_reported() {
    let replica = |node_id, last_fetch_ms, last_caught_up_ms| QuorumReplica {
        node_id,
        directory_id: types::Uuid(0),
        log_end_offset: 0,
        last_fetch_ms,
        last_caught_up_ms,
    };
    let quorum = QuorumDescription {
        leader_id: 9,
        leader_epoch: 1,
        high_watermark: 0,
        voters: vec![replica(9, 10_000, 10_000)],
        observers: vec![
            replica(1, 9_900, 9_000),
            replica(2, 9_900, 5_000),
            replica(3, 5_000, 5_000),
        ],
        controllers: BTreeMap::new(),
        default_replication_factor: None,
    };
    let severity = |broker| stale_broker_problem(&quorum, broker).map(|problem| problem.severity);

    assert_eq!(severity(1), None);
    assert_eq!(severity(2), Some(HealthSeverity::Recovering));
    assert_eq!(severity(3), Some(HealthSeverity::Degraded));

    // Broker 4 has not learned of the election, so the leader does not list it.
    assert_eq!(severity(4), Some(HealthSeverity::Degraded));
}
