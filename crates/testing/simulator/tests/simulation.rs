//! A bounded set of simulator runs: determinism checks, a few hundred seeds, and a negative control for each safety
//! measure.

use thalweg_simulator::{
    BRANCHES, CLUSTER_CONTROLS, CONTROLS, Control, Options, RiskyScenario, STREAMS_CONTROLS, Seen, TIER_CONTROLS,
    caught_by, run,
};

const STEPS: u64 = Options::STEPS;
/// Scenarios that occur only once in tens of cluster runs.
const RARE: [RiskyScenario; 2] = [RiskyScenario::BegunAnew, RiskyScenario::LeaderRemoved];
/// The number of cluster runs, which need more steps each.
const CLUSTER_SEEDS: u64 = 24;
const CLUSTER_STEPS: u64 = Options::CLUSTER_STEPS;
/// The number of seeds within which a negative control must be detected. Most need one seed; one needs ten.
const CONTROL_SEEDS: u64 = 60;

/// The number of runs with tiered storage. Each is followed by a simulated day.
const TIERED_SEEDS: u64 = 6;
/// The number of runs with a streams application.
const STREAMS_SEEDS: u64 = 8;
const STREAMS_STEPS: u64 = 20_000;

fn check(seeds: std::ops::Range<u64>) -> Seen {
    let mut seen = Seen::default();
    for seed in seeds {
        let outcome = run(&Options::new(seed, STEPS));
        if let Some(breach) = outcome.breach {
            panic!("{}\nseed {seed}: {breach}\nreplay: cargo xtask sim --seed {seed}", outcome.trace);
        }
        seen.add(&outcome.seen);
    }
    seen
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    for seed in 0..12 {
        let (first, second) = (run(&Options::new(seed, STEPS)), run(&Options::new(seed, STEPS)));
        assert_eq!((first.hash, first.steps, &first.trace), (second.hash, second.steps, &second.trace), "seed {seed}");
        assert_ne!(first.hash, run(&Options::new(seed + 1_000, STEPS)).hash);
    }
}

#[test]
fn invariants_hold_for_first_hundred_seeds() {
    let seen = check(0..100);
    // Check coverage: a simulation in which nothing happens finds no bugs.
    assert!(seen.confirmed > 5_000 && seen.duplicates > 1_000 && seen.read > 20_000, "{seen:?}");
    assert!(
        seen.commits > 500 && seen.assignments > 100 && seen.metadata_changes > 150 && seen.deletions > 50,
        "{seen:?}"
    );
    assert!(seen.power_cuts > 300 && seen.cuts_in_recovery > 100 && seen.kills > 100, "{seen:?}");
    assert!(seen.clean_stops > 50 && seen.disk_faults > 5 && seen.offline > 0, "{seen:?}");
    assert!(seen.transactions > 150 && seen.read_committed > 500 && seen.cleanings > 60, "{seen:?}");
    assert!(seen.shared > 2_000 && seen.accepted > 500, "{seen:?}");
}

#[test]
fn invariants_hold_for_second_hundred_seeds() {
    check(100..200);
}

#[test]
fn invariants_hold_with_three_nodes() {
    let mut seen = Seen::default();
    for seed in 0..CLUSTER_SEEDS {
        let outcome = run(&Options::cluster(seed, CLUSTER_STEPS, 3));
        if let Some(breach) = outcome.breach {
            panic!("{}\nseed {seed}: {breach}\nreplay: cargo xtask sim --nodes 3 --seed {seed}", outcome.trace);
        }
        seen.add(&outcome.seen);
    }
    assert!(seen.confirmed > 800 && seen.duplicates > 30 && seen.read > 3_000, "{seen:?}");
    assert!(seen.controllers > 100 && seen.leaders > 500 && seen.cuts > 50, "{seen:?}");
    assert!(seen.power_cuts > 150 && seen.kills > 30 && seen.clean_stops > 20, "{seen:?}");
    assert!(seen.transactions > 5 && seen.commits > 60 && seen.cleanings > 15, "{seen:?}");
    assert!(seen.read_committed > 0 && seen.judged > 1_000, "{seen:?}");
    assert!(seen.false_alarms > 5 && seen.clocks_apart > 0, "{seen:?}");
    assert!(seen.moves > 20 && seen.metadata_changes > 25 && seen.deletions > 5, "{seen:?}");
    let never = BRANCHES.into_iter().filter(|branch| !RARE.contains(branch) && seen.reached.count(*branch) == 0);
    assert_eq!(never.collect::<Vec<_>>(), [], "a situation in which others have lost records does not come about");
}

#[test]
fn invariants_hold_with_four_and_five_nodes() {
    for (nodes, seeds) in [(4, [0, 2]), (5, [1, 5])] {
        let mut seen = Seen::default();
        for seed in seeds {
            let outcome = run(&Options::cluster(seed, CLUSTER_STEPS, nodes));
            assert_eq!(
                outcome.breach, None,
                "{}\nreplay: cargo xtask sim --nodes {nodes} --seed {seed}",
                outcome.trace
            );
            seen.add(&outcome.seen);
        }
        // A single run may have so many faults that nothing is acknowledged.
        assert!(seen.confirmed > 0, "{nodes} nodes: {seen:?}");
    }
}

#[test]
fn invariants_hold_with_separate_process_roles() {
    let mut seen = Seen::default();
    for seed in 0..10 {
        let outcome = run(&Options::with_roles(seed, CLUSTER_STEPS));
        assert_eq!(outcome.breach, None, "{}\nreplay: cargo xtask sim --roles --seed {seed}", outcome.trace);
        seen.add(&outcome.seen);
    }
    assert!(seen.confirmed > 100 && seen.controllers > 20 && seen.leaders > 100, "{seen:?}");
}

/// With the first seed, a log directory failed while a partition was being created in it, and the node created a second
/// partition directory in another one. With the second, retention advanced while the final phase read a partition.
#[test]
fn three_node_regression_seeds_pass() {
    for seed in [4_085, 8_526] {
        let outcome = run(&Options::cluster(seed, STEPS, 3));
        assert_eq!(outcome.breach, None, "{}\nseed {seed}", outcome.trace);
    }
}

/// The number of steps for the regression seeds.
const FOUND_STEPS: u64 = 2_000;
/// The clients of the regression seeds, which predate transactions.
const FOUND_CLIENTS: u32 = 0x1ff;
/// Seeds that found a bug in the product or the model, each with whether to force disk errors. The bugs involved log
/// directories failing during partition creation, clean shutdown and startup, and a retry of a batch that retention had
/// deleted. None of these runs started without a log directory.
const FOUND: [(u64, bool); 5] = [(61_103, false), (61_402, false), (70_029, false), (2_554, true), (110_618, false)];

#[test]
fn single_node_regression_seeds_pass() {
    for (seed, fails) in FOUND {
        let mut options = Options::new(seed, FOUND_STEPS);
        options.faults.disk_errors |= fails;
        options.faults.absences = false;
        options.clients = FOUND_CLIENTS;
        let outcome = run(&options);
        assert_eq!(outcome.breach, None, "{}\n{options:?}", outcome.trace);
    }
}

#[test]
fn single_node_negative_controls_are_detected() {
    for control in CONTROLS {
        let caught = caught_by(control, 0..CONTROL_SEEDS, STEPS);
        assert!(caught.is_some(), "{control:?} was not caught within {CONTROL_SEEDS} seeds");
    }
}

/// Cluster controls that need tens or hundreds of seeds, a number that shifts with any product change.
/// `cargo xtask sim --nodes 3 --controls --seeds 3000` also runs these.
const SLOW_CONTROLS: [Control; 3] = [Control::JoinedTooEarly, Control::VoteForgotten, Control::WipedReplicaLeads];

#[test]
fn cluster_negative_controls_are_detected() {
    for control in CLUSTER_CONTROLS.into_iter().filter(|control| !SLOW_CONTROLS.contains(control)) {
        let caught = caught_by(control, 0..CONTROL_SEEDS, CLUSTER_STEPS);
        assert!(caught.is_some(), "{control:?} was not caught within {CONTROL_SEEDS} seeds");
    }
}

/// The object store rejects and delays requests and drops responses. A day later, it contains exactly the needed
/// objects.
#[test]
fn invariants_hold_with_tiered_storage() {
    let mut seen = Seen::default();
    for seed in 0..TIERED_SEEDS {
        let outcome = run(&Options::tiered(seed, STEPS, 1));
        if let Some(breach) = outcome.breach {
            panic!("{}\nseed {seed}: {breach}\nreplay: cargo xtask sim --tiers --seed {seed}", outcome.trace);
        }
        seen.add(&outcome.seen);
    }
    assert!(seen.copies > 10 && seen.store_faults > 10 && seen.read > 500, "{seen:?}");
}

#[test]
fn object_store_that_loses_acknowledged_objects_is_detected() {
    for control in TIER_CONTROLS {
        let caught = caught_by(control, 0..CONTROL_SEEDS, STEPS);
        assert!(caught.is_some(), "{control:?} was not caught within {CONTROL_SEEDS} seeds");
    }
}

#[test]
fn streams_application_counts_exactly_once_despite_kills() {
    let mut seen = Seen::default();
    for seed in 0..STREAMS_SEEDS {
        let outcome = run(&Options::streams(seed, STREAMS_STEPS, if seed % 4 == 3 { 3 } else { 1 }));
        assert_eq!(outcome.breach, None, "seed {seed}\n{}", outcome.trace);
        seen.add(&outcome.seen);
    }
    assert!(seen.counted > 200 && seen.instance_ends > 50 && seen.power_cuts > 5, "{seen:?}");
}

/// A consumer that accepts responses from both the old and the new leader double-counts in about one of 75 runs. `cargo
/// xtask sim --streams --nodes 3 --steps 20000 --seeds 300` covers more seeds.
#[test]
fn late_responses_of_a_former_leader_are_not_counted_twice() {
    for seed in [38, 146] {
        let outcome = run(&Options::streams(seed, STREAMS_STEPS, 3));
        assert_eq!(outcome.breach, None, "seed {seed}\n{}", outcome.trace);
        assert!(outcome.seen.late_responses > 0, "seed {seed}: {:?}", outcome.seen);
    }
}

#[test]
fn streams_application_run_is_deterministic() {
    for seed in 0..2 {
        let [first, second] = [seed; 2].map(|seed| run(&Options::streams(seed, STREAMS_STEPS, 1)));
        assert_eq!((first.hash, first.steps), (second.hash, second.steps), "seed {seed}");
    }
}

#[test]
fn streams_application_without_transactions_is_detected() {
    for control in STREAMS_CONTROLS {
        let (seed, outcome) = caught_by(control, 0..CONTROL_SEEDS, STREAMS_STEPS).expect("it is caught");
        assert!(outcome.breach.as_ref().is_some_and(|why| why.contains("counts")), "{seed}: {:?}", outcome.breach);
    }
}
