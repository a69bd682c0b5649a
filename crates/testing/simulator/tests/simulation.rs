//! The simulator runs of every commit: determinism checks, enough fixed seeds to reach each kind of fault, and runs
//! that disable each safety measure to check that the simulator notices. `cargo xtask nightly` tries new seeds.

use thalweg_simulator::{
    ALL_SCENARIOS, CLUSTER_INJECTED_BUGS, Degradation, EventCounts, Factor, Factors, InjectedBug,
    Options, PairCoverage, RiskyScenario, SINGLE_NODE_INJECTED_BUGS, STREAMS_INJECTED_BUGS,
    SWARM_INJECTED_BUGS, TIERED_STORAGE_INJECTED_BUGS, find_detecting_seed, run,
};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const STEPS: u64 = Options::DEFAULT_STEPS;
/// Risky situations that occur only once in tens of cluster runs. The test that checks which situations were exercised
/// does not require them.
const RARE_SCENARIOS: [RiskyScenario; 2] = [
    RiskyScenario::FollowerFullyTruncated,
    RiskyScenario::ActiveControllerRemoved,
];
/// The number of cluster runs. Each takes more steps than a single-node run.
const CLUSTER_SEED_COUNT: u64 = 24;
const CLUSTER_STEPS: u64 = Options::DEFAULT_CLUSTER_STEPS;
/// The number of seeds within which each negative control (injected bug) must be detected. Most controls are detected
/// with the first seed; the hardest needs about 25 seeds.
const MAX_SEEDS_TO_DETECT_BUG: u64 = 60;

/// The number and the length of the runs for each fault that lasts for an episode.
const DEGRADED_SEED_COUNT: u64 = 8;
const DEGRADED_STEPS: u64 = 8_000;

/// The number of runs with tiered storage. Each is followed by a simulated day.
const TIERED_STORAGE_SEED_COUNT: u64 = 6;
/// The number of runs with a streams application.
const STREAMS_SEED_COUNT: u64 = 8;
const STREAMS_STEPS: u64 = 20_000;
/// The seeds and the length of the runs with a mirror. In seed 33, both clusters use the same producer IDs, and the
/// failback has records to remove.
const MIRROR_SEEDS: [u64; 6] = [0, 1, 2, 4, 5, 33];
const MIRROR_STEPS: u64 = 80_000;
/// The number of runs with the real clients. Together they use every group protocol.
const REAL_CLIENTS_SEED_COUNT: u64 = 4;
const REAL_CLIENTS_STEPS: u64 = Options::DEFAULT_REAL_CLIENTS_STEPS;
/// The length of a swarm run, without its warm-up and its episodes.
const SWARM_STEPS: u64 = 6_000;

fn assert_seeds_pass(seeds: std::ops::Range<u64>) -> EventCounts {
    let mut seen = EventCounts::default();
    for seed in seeds {
        let outcome = run(&Options::new(seed, STEPS));
        if let Some(violation) = outcome.violation {
            panic!(
                "{}\nseed {seed}: {violation}\nreplay: cargo xtask sim --seed {seed}",
                outcome.trace
            );
        }
        seen.add(&outcome.counts);
    }
    seen
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    for seed in 0..4 {
        let (first, second) = (
            run(&Options::new(seed, STEPS)),
            run(&Options::new(seed, STEPS)),
        );
        assert_eq!(
            (first.hash, first.executed_steps, &first.trace),
            (second.hash, second.executed_steps, &second.trace),
            "seed {seed}"
        );
        assert_ne!(first.hash, run(&Options::new(seed + 1_000, STEPS)).hash);
    }
}

#[test]
fn invariants_hold_for_first_hundred_seeds() {
    let seen = assert_seeds_pass(0..100);
    // Check coverage: a simulation in which nothing happens finds no bugs.
    assert!(
        seen.acked_batches > 5_000 && seen.deduplicated_batches > 1_000 && seen.read > 20_000,
        "{seen:?}"
    );
    assert!(
        seen.offset_commits > 500
            && seen.assignments > 100
            && seen.metadata_changes > 150
            && seen.deletions > 50,
        "{seen:?}"
    );
    assert!(
        seen.power_losses > 300 && seen.recovery_power_losses > 100 && seen.kills > 100,
        "{seen:?}"
    );
    assert!(
        seen.clean_stops > 50 && seen.disk_faults > 5 && seen.offline > 0,
        "{seen:?}"
    );
    assert!(
        seen.transactions > 150 && seen.read_committed > 500 && seen.compactions > 60,
        "{seen:?}"
    );
    assert!(
        seen.share_acquired > 2_000 && seen.accepted > 500,
        "{seen:?}"
    );
}

#[test]
fn invariants_hold_with_three_nodes() {
    let mut seen = EventCounts::default();
    for seed in 0..CLUSTER_SEED_COUNT {
        let outcome = run(&Options::for_cluster(seed, CLUSTER_STEPS, 3));
        if let Some(violation) = outcome.violation {
            panic!(
                "{}\nseed {seed}: {violation}\nreplay: cargo xtask sim --nodes 3 --seed {seed}",
                outcome.trace
            );
        }
        seen.add(&outcome.counts);
    }
    assert!(
        seen.acked_batches > 800 && seen.deduplicated_batches > 30 && seen.read > 3_000,
        "{seen:?}"
    );
    assert!(
        seen.controllers > 100 && seen.leaders > 500 && seen.network_partitions > 50,
        "{seen:?}"
    );
    assert!(
        seen.power_losses > 150 && seen.kills > 30 && seen.clean_stops > 20,
        "{seen:?}"
    );
    assert!(
        seen.transactions > 5 && seen.offset_commits > 60 && seen.compactions > 15,
        "{seen:?}"
    );
    assert!(
        seen.read_committed > 0 && seen.checked_records > 1_000,
        "{seen:?}"
    );
    assert!(
        seen.false_exit_notifications > 5 && seen.clock_skews > 0,
        "{seen:?}"
    );
    assert!(
        seen.reassignments > 20 && seen.metadata_changes > 25 && seen.deletions > 5,
        "{seen:?}"
    );
    let never = ALL_SCENARIOS.into_iter().filter(|branch| {
        !RARE_SCENARIOS.contains(branch) && seen.scenario_counts.count(*branch) == 0
    });
    assert_eq!(
        never.collect::<Vec<_>>(),
        [],
        "these scenarios, which have caused data loss in other systems, never occurred"
    );
}

/// Runs short three-node simulations in which every episode has the fault `kind`.
fn assert_degraded_seeds_pass(kind: Degradation) -> EventCounts {
    let mut seen = EventCounts::default();
    for seed in 0..DEGRADED_SEED_COUNT {
        let outcome = run(&Options::for_cluster(seed, DEGRADED_STEPS, 3).with_degradations([kind]));
        let replay = format!(
            "cargo xtask sim --nodes 3 {} --steps {DEGRADED_STEPS} --seed {seed}",
            kind.switch()
        );
        assert_eq!(
            outcome.violation, None,
            "{}\nreplay: {replay}",
            outcome.trace
        );
        seen.add(&outcome.counts);
    }
    assert!(seen.checked_recoveries > 0, "{seen:?}");
    seen
}

#[test]
fn followers_make_progress_behind_slow_links() {
    let seen = assert_degraded_seeds_pass(Degradation::SlowLinks);
    assert!(seen.slow_fetches_stored > 0, "{seen:?}");
}

#[test]
fn cluster_keeps_serving_while_a_disk_is_slow_or_hangs() {
    let seen = assert_degraded_seeds_pass(Degradation::SlowDisks);
    assert!(
        seen.slow_syncs > 0 && seen.hung_disk_failovers > 0 && seen.acked_during_hangs > 0,
        "{seen:?}"
    );
}

#[test]
fn nodes_survive_full_disks() {
    let seen = assert_degraded_seeds_pass(Degradation::FullDisks);
    assert!(seen.full_disk_rejections > 0, "{seen:?}");
}

#[test]
fn damaged_replicas_are_repaired() {
    let seen = assert_degraded_seeds_pass(Degradation::CorruptReplicas);
    assert!(
        seen.corrupted_leaders > 0 && seen.corruptions_in_outages > 0,
        "{seen:?}"
    );
    assert_eq!(seen.repaired_replicas, seen.corrupted_replicas);
}

#[test]
fn deleted_keys_stay_deleted_after_a_long_absence() {
    let seen = assert_degraded_seeds_pass(Degradation::LongAbsences);
    assert!(seen.compactions_during_absences > 0, "{seen:?}");
}

#[test]
fn invariants_hold_with_four_and_five_nodes() {
    for (nodes, seeds) in [(4, [0, 2]), (5, [1, 5])] {
        let mut seen = EventCounts::default();
        for seed in seeds {
            let outcome = run(&Options::for_cluster(seed, CLUSTER_STEPS, nodes));
            assert_eq!(
                outcome.violation, None,
                "{}\nreplay: cargo xtask sim --nodes {nodes} --seed {seed}",
                outcome.trace
            );
            seen.add(&outcome.counts);
        }
        // A single run may have so many faults that nothing is acknowledged.
        assert!(seen.acked_batches > 0, "{nodes} nodes: {seen:?}");
    }
}

#[test]
fn invariants_hold_with_separate_process_roles() {
    let mut seen = EventCounts::default();
    for seed in 0..4 {
        let outcome = run(&Options::with_split_roles(seed, CLUSTER_STEPS));
        assert_eq!(
            outcome.violation, None,
            "{}\nreplay: cargo xtask sim --roles --seed {seed}",
            outcome.trace
        );
        seen.add(&outcome.counts);
    }
    assert!(
        seen.acked_batches > 40 && seen.controllers > 8 && seen.leaders > 40,
        "{seen:?}"
    );
}

/// The seeds with which [`InjectedBug::IndexNotRebuilt`] must be detected. Only about one seed in 40 detects it, so 60
/// seeds would miss it after about every fifth change to the broker. One of the first few in this range detects it.
const STALE_INDEX_SEEDS: std::ops::Range<u64> = 400..700;
/// Likewise for [`InjectedBug::EndTxnEpochIgnored`].
const LATE_END_TXN_SEEDS: std::ops::Range<u64> = 70..370;
/// Likewise for [`InjectedBug::AbortedCompactedAsCommitted`].
const COMPACTED_ABORT_SEEDS: std::ops::Range<u64> = 88..388;

#[test]
fn simulator_detects_each_injected_single_node_bug() {
    for control in SINGLE_NODE_INJECTED_BUGS {
        let seeds = match control {
            InjectedBug::IndexNotRebuilt => STALE_INDEX_SEEDS,
            InjectedBug::EndTxnEpochIgnored => LATE_END_TXN_SEEDS,
            InjectedBug::AbortedCompactedAsCommitted => COMPACTED_ABORT_SEEDS,
            _ => 0..MAX_SEEDS_TO_DETECT_BUG,
        };

        let caught = find_detecting_seed(control, seeds.clone(), STEPS);
        assert!(
            caught.is_some(),
            "{control:?} was not caught with seeds {seeds:?}"
        );
    }
}

/// Injected bugs that the cluster test leaves out. Detecting them takes from tens to thousands of seeds, and the number
/// varies with any change to the broker. `cargo xtask nightly negative-controls` runs the first.
const SLOW_TO_DETECT_BUGS: [InjectedBug; 3] = [
    InjectedBug::IsrJoinedTooEarly,
    InjectedBug::VoteNotPersisted,
    InjectedBug::WipedReplicaLeads,
];

#[test]
fn simulator_detects_each_injected_cluster_bug() {
    for control in CLUSTER_INJECTED_BUGS
        .into_iter()
        .filter(|control| !SLOW_TO_DETECT_BUGS.contains(control))
    {
        let caught = find_detecting_seed(control, 0..MAX_SEEDS_TO_DETECT_BUG, CLUSTER_STEPS);
        assert!(
            caught.is_some(),
            "{control:?} was not caught within {MAX_SEEDS_TO_DETECT_BUG} seeds"
        );
    }
}

/// Regression test: the replication invariants covered only the topics of the plain producers.
#[test]
fn replication_invariants_cover_compacted_and_internal_topics() {
    let transactional_clients = 0b111 << 9;

    let is_detected = |seed| {
        let outcome = run(&Options {
            control: Some(InjectedBug::FollowerAcksBeforeSync),
            clients: transactional_clients,
            ..Options::for_cluster(seed, CLUSTER_STEPS, 3)
        });
        outcome.violation.is_some_and(|one| one.starts_with("I10"))
    };

    assert!((0..MAX_SEEDS_TO_DETECT_BUG).any(is_detected));
}

/// Runs with an object store that rejects requests, delays requests and drops responses. After one more simulated day,
/// the store must contain exactly the objects that are still needed.
#[test]
fn invariants_hold_with_tiered_storage() {
    let mut seen = EventCounts::default();
    for seed in 0..TIERED_STORAGE_SEED_COUNT {
        let outcome = run(&Options::for_tiered_storage(seed, STEPS, 1));
        if let Some(violation) = outcome.violation {
            panic!(
                "{}\nseed {seed}: {violation}\nreplay: cargo xtask sim --tiered-storage --seed {seed}",
                outcome.trace
            );
        }
        seen.add(&outcome.counts);
    }
    assert!(
        seen.remote_segments > 10 && seen.store_faults > 10 && seen.read > 500,
        "{seen:?}"
    );
}

#[test]
fn object_store_that_loses_acknowledged_objects_is_detected() {
    for control in TIERED_STORAGE_INJECTED_BUGS {
        let caught = find_detecting_seed(control, 0..MAX_SEEDS_TO_DETECT_BUG, STEPS);
        assert!(
            caught.is_some(),
            "{control:?} was not caught within {MAX_SEEDS_TO_DETECT_BUG} seeds"
        );
    }
}

#[test]
fn streams_word_count_stays_exactly_once_when_instances_are_killed() {
    let mut seen = EventCounts::default();
    for seed in 0..STREAMS_SEED_COUNT {
        let outcome = run(&Options::for_streams_app(
            seed,
            STREAMS_STEPS,
            if seed % 4 == 3 { 3 } else { 1 },
        ));
        assert_eq!(outcome.violation, None, "seed {seed}\n{}", outcome.trace);
        seen.add(&outcome.counts);
    }
    assert!(seen.late_responses > 0, "{seen:?}");
    assert!(
        seen.counted > 200 && seen.streams_instance_exits > 50 && seen.power_losses > 5,
        "{seen:?}"
    );
}

#[test]
fn streams_application_run_is_deterministic() {
    for seed in 0..2 {
        let [first, second] =
            [seed; 2].map(|seed| run(&Options::for_streams_app(seed, STREAMS_STEPS, 1)));
        assert_eq!(
            (first.hash, first.executed_steps),
            (second.hash, second.executed_steps),
            "seed {seed}"
        );
    }
}

#[test]
fn simulator_detects_wrong_counts_from_non_transactional_streams_app() {
    for control in STREAMS_INJECTED_BUGS {
        let (seed, outcome) =
            find_detecting_seed(control, 0..MAX_SEEDS_TO_DETECT_BUG, STREAMS_STEPS)
                .expect("the control should be detected");
        assert!(
            outcome
                .violation
                .as_ref()
                .is_some_and(|reason| reason.contains("counts")),
            "{seed}: {:?}",
            outcome.violation
        );
    }
}

#[test]
fn mirror_is_promoted_and_fails_over_and_back_under_faults() {
    let mut seen = EventCounts::default();
    for seed in MIRROR_SEEDS {
        let options = Options::for_mirror(seed, MIRROR_STEPS);
        let outcome = run(&options);
        assert_eq!(
            outcome.violation, None,
            "replay: cargo xtask sim --mirror --steps {MIRROR_STEPS} --seed {seed}"
        );
        if outcome.counts.failovers > 0 && outcome.counts.failbacks > 0 {
            assert_eq!(
                outcome.hash,
                run(&options).hash,
                "seed {seed} is not deterministic"
            );
        }
        seen.add(&outcome.counts);
    }
    assert_eq!(
        (seen.promotions, seen.failovers, seen.failbacks),
        (4, 4, 2),
        "{seen:?}"
    );
    assert!(
        seen.mirrored_commits > 100 && seen.rejected_writes > 0 && seen.producer_id_collisions > 0,
        "{seen:?}"
    );
    assert!(
        seen.rollbacks > 0 && seen.cutover_aborts > 0 && seen.failback_truncations > 0,
        "{seen:?}"
    );
    assert!(
        seen.power_losses > 0 && seen.isolated_brokers > 0,
        "{seen:?}"
    );
}

#[test]
fn simulator_detects_partial_transaction_after_failover_that_keeps_all_records() {
    let detect = |seed| {
        find_detecting_seed(InjectedBug::FailoverKeepsAll, seed..seed + 1, MIRROR_STEPS)?
            .1
            .violation
    };
    // Seed 0 ends in a promotion.
    assert!(
        (1..MAX_SEEDS_TO_DETECT_BUG)
            .filter_map(detect)
            .any(|violation| violation.contains("visible in part"))
    );
}

#[test]
fn real_clients_continue_on_a_topic_that_keeps_changing() {
    let mut seen = EventCounts::default();

    for seed in 0..REAL_CLIENTS_SEED_COUNT {
        let options = Options::for_real_clients(seed, REAL_CLIENTS_STEPS);
        let outcome = run(&options);
        assert_eq!(
            outcome.violation, None,
            "replay: cargo xtask sim --real-clients --seed {seed}"
        );

        if seed == 0 {
            assert_eq!(
                outcome.hash,
                run(&options).hash,
                "the run is not deterministic"
            );
        }
        seen.add(&outcome.counts);
    }

    assert!(
        seen.acked_records > 2_000 && seen.failed_records > 0 && seen.checked_outages > 0,
        "{seen:?}"
    );
    assert!(
        seen.reported_truncations > 0 && seen.reported_recreations > 0 && seen.power_losses > 0,
        "{seen:?}"
    );
}

#[test]
fn simulator_detects_each_injected_bug_of_the_real_clients() {
    for (control, first_seed, symptom) in [
        (InjectedBug::ProducerNotIdempotent, 0, "is duplicated"),
        // In seed 2, the stale metadata first breaks the rule for records without a key.
        (
            InjectedBug::PartitionCountKept,
            3,
            "do not reach their partitions",
        ),
        (InjectedBug::OfflinePartitionChosen, 0, "without a key"),
        (InjectedBug::DivergenceIgnored, 0, "has not read record"),
    ] {
        let seeds = first_seed..MAX_SEEDS_TO_DETECT_BUG;
        let caught = find_detecting_seed(control, seeds, REAL_CLIENTS_STEPS);
        let violation = caught.and_then(|(_, outcome)| outcome.violation);

        assert!(
            violation.as_ref().is_some_and(|one| one.contains(symptom)),
            "{control:?}: {violation:?}"
        );
    }
}

/// Runs a swarm seed with the `required` factors, which must all take effect, and the `optional` ones.
fn assert_swarm_run_passes(seed: u64, required: &[Factor], optional: &[Factor]) -> EventCounts {
    let factors: Factors = required.iter().chain(optional).copied().collect();
    let outcome = run(&Options::for_factors(seed, SWARM_STEPS, factors));

    let names: Vec<String> = factors.iter().map(|factor| format!("{factor:?}")).collect();
    let replay = format!(
        "cargo xtask sim --swarm --steps {SWARM_STEPS} --seed {seed} --factors {}",
        names.join(",")
    );
    assert_eq!(outcome.violation, None, "replay: {replay}");

    for factor in required {
        assert!(
            outcome.observed.contains(*factor),
            "{factor:?} had no effect; replay: {replay}"
        );
    }
    outcome.counts
}

#[test]
fn swarm_run_with_backups_survives_full_and_replaced_disks() {
    assert_swarm_run_passes(
        3,
        &[Factor::TieredStorage, Factor::Backups, Factor::FullDisks],
        &[Factor::ReplacedDisks, Factor::Balancing],
    );
}

#[test]
fn run_with_tiered_storage_is_deterministic() {
    let factors: Factors = [Factor::TieredStorage].into_iter().collect();
    let options = Options::for_factors(1507, SWARM_STEPS, factors);

    assert_eq!(run(&options).hash, run(&options).hash);
}

#[test]
fn swarm_run_with_transactions_and_share_groups_survives_crashes() {
    assert_swarm_run_passes(
        1,
        &[
            Factor::Compaction,
            Factor::Transactions,
            Factor::ShareGroups,
            Factor::SeveralDisks,
        ],
        &[Factor::PowerLosses, Factor::Kills],
    );
}

#[test]
fn swarm_run_with_deployments_gives_every_partition_one_owner() {
    assert_swarm_run_passes(1, &[Factor::Deployments], &[Factor::Kills]);
}

#[test]
fn swarm_run_recovers_from_a_panic_and_from_each_loss() {
    assert_swarm_run_passes(
        3,
        &[Factor::DeadNodes, Factor::AllDisksLost],
        &[Factor::Panics, Factor::RemovedSegments],
    );
}

#[test]
fn swarm_run_repairs_a_cut_segment() {
    assert_swarm_run_passes(0, &[Factor::CutSegments], &[]);
}

#[test]
fn health_check_reports_a_lasting_outage() {
    let has_outage = |seed| {
        let counts = assert_swarm_run_passes(seed, &[Factor::LastingFaults], &[]);
        counts.checked_outages > 0
    };
    assert!((0..MAX_SEEDS_TO_DETECT_BUG).any(has_outage));
}

#[test]
fn swarm_run_recovers_from_restored_metadata() {
    assert_swarm_run_passes(0, &[Factor::RestoredSnapshots], &[]);
}

#[test]
fn simulator_detects_each_disabled_recovery_mechanism() {
    for (control, factor) in SWARM_INJECTED_BUGS {
        let caught = find_detecting_seed(control, 0..MAX_SEEDS_TO_DETECT_BUG, SWARM_STEPS);
        let (seed, _) = caught.unwrap_or_else(|| panic!("{control:?} was not caught"));

        // The same seed passes with the mechanism, so the violation has no other cause.
        assert_swarm_run_passes(seed, &[factor], &[]);
    }
}

#[test]
fn swarm_seeds_draw_all_supported_pairs_and_no_others() {
    let mut drawn = PairCoverage::default();
    for seed in 0..1_000 {
        let factors = Options::for_swarm(seed, SWARM_STEPS).swarm.unwrap();
        for (first, second) in factors.pairs() {
            assert!(first.is_supported_with(second), "seed {seed}: {factors:?}");
        }
        drawn.add_run(factors);
    }

    assert!(
        drawn.to_string().contains("\n0 pairs have never met\n"),
        "{drawn}"
    );
}
