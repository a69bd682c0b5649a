//! A bounded run of the simulator: its own determinism, a few hundred seeds, and a negative control for each safety
//! measure.

use thalweg_simulator::{
    BRANCHES, Branch, CLUSTER_CONTROLS, CONTROLS, Control, Options, STREAMS_CONTROLS, Seen, TIER_CONTROLS, caught_by,
    run,
};

const STEPS: u64 = Options::STEPS;
/// Situations that come about in one of tens of runs with several nodes.
const RARE: [Branch; 2] = [Branch::BegunAnew, Branch::LeaderRemoved];
/// Runs with several nodes, which have more steps to take.
const CLUSTER_SEEDS: u64 = 24;
const CLUSTER_STEPS: u64 = Options::CLUSTER_STEPS;
/// Seeds within which a node without one of its safety measures must be found out. Most take one; one takes ten.
const CONTROL_SEEDS: u64 = 60;

/// Runs with tiered storage, each of which has a day after it.
const TIERED_SEEDS: u64 = 6;
/// Runs with a streams application.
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
fn everything_that_must_hold_holds_in_the_first_hundred_seeds() {
    let seen = check(0..100);
    // A simulator in which nothing happens finds nothing either.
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
fn everything_that_must_hold_holds_in_the_second_hundred_seeds() {
    check(100..200);
}

#[test]
fn everything_that_must_hold_holds_among_three_nodes() {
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
fn everything_that_must_hold_holds_among_four_and_five_nodes() {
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
        // A single run may have so many faults that nothing is confirmed in it.
        assert!(seen.confirmed > 0, "{nodes} nodes: {seen:?}");
    }
}

#[test]
fn everything_that_must_hold_holds_among_nodes_with_different_roles() {
    let mut seen = Seen::default();
    for seed in 0..10 {
        let outcome = run(&Options::with_roles(seed, CLUSTER_STEPS));
        assert_eq!(outcome.breach, None, "{}\nreplay: cargo xtask sim --roles --seed {seed}", outcome.trace);
        seen.add(&outcome.seen);
    }
    assert!(seen.confirmed > 100 && seen.controllers > 20 && seen.leaders > 100, "{seen:?}");
}

/// In the first run a log dir failed while a partition was made in it, and the node made a second folder in another
/// one. In the second, retention went on while the end of the run read a partition.
#[test]
fn what_was_found_among_three_nodes_stays_found() {
    for seed in [4_085, 8_526] {
        let outcome = run(&Options::cluster(seed, STEPS, 3));
        assert_eq!(outcome.breach, None, "{}\nseed {seed}", outcome.trace);
    }
}

/// Steps of the runs that found something.
const FOUND_STEPS: u64 = 2_000;
/// The clients of the runs below, which are older than transactions.
const FOUND_CLIENTS: u32 = 0x1ff;
/// Runs that found a fault, in the product or in the model, and whether their disks fail where the seed says nothing of
/// it. The faults were log dirs that fail while partitions are made, at a clean stop, and at a start, and a retry of a
/// batch that retention has dropped. None of the runs was without a log dir.
const FOUND: [(u64, bool); 5] = [(61_103, false), (61_402, false), (70_029, false), (2_554, true), (110_618, false)];

#[test]
fn what_was_found_stays_found() {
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
fn a_node_without_any_one_of_its_safety_measures_is_found_out() {
    for control in CONTROLS {
        let caught = caught_by(control, 0..CONTROL_SEEDS, STEPS);
        assert!(caught.is_some(), "{control:?} was not caught within {CONTROL_SEEDS} seeds");
    }
}

/// Controls of a cluster that take tens or hundreds of seeds, which any change of the product moves.
/// `cargo xtask sim --nodes 3 --controls --seeds 3000` runs them too.
const SLOW_CONTROLS: [Control; 3] = [Control::JoinedTooEarly, Control::VoteForgotten, Control::WipedReplicaLeads];

#[test]
fn a_cluster_without_one_of_its_safety_measures_is_found_out() {
    for control in CLUSTER_CONTROLS.into_iter().filter(|control| !SLOW_CONTROLS.contains(control)) {
        let caught = caught_by(control, 0..CONTROL_SEEDS, CLUSTER_STEPS);
        assert!(caught.is_some(), "{control:?} was not caught within {CONTROL_SEEDS} seeds");
    }
}

/// The store refuses, dawdles and forgets its answers. A day later it has what is needed and nothing else.
#[test]
fn everything_that_must_hold_holds_with_tiered_storage() {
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
fn a_store_that_forgets_what_it_has_confirmed_is_found_out() {
    for control in TIER_CONTROLS {
        let caught = caught_by(control, 0..CONTROL_SEEDS, STEPS);
        assert!(caught.is_some(), "{control:?} was not caught within {CONTROL_SEEDS} seeds");
    }
}

#[test]
fn a_streams_application_counts_each_record_once_whatever_is_killed() {
    let mut seen = Seen::default();
    for seed in 0..STREAMS_SEEDS {
        let outcome = run(&Options::streams(seed, STREAMS_STEPS, if seed % 4 == 3 { 3 } else { 1 }));
        assert_eq!(outcome.breach, None, "seed {seed}\n{}", outcome.trace);
        seen.add(&outcome.seen);
    }
    assert!(seen.counted > 200 && seen.instance_ends > 50 && seen.power_cuts > 5, "{seen:?}");
}

/// A consumer that accepts responses from both the old and the new leader counts twice in about one of 75 runs.
/// `cargo xtask sim --streams --nodes 3 --steps 20000 --seeds 300` looks further.
#[test]
fn late_responses_of_a_former_leader_are_not_counted_twice() {
    for seed in [38, 146] {
        let outcome = run(&Options::streams(seed, STREAMS_STEPS, 3));
        assert_eq!(outcome.breach, None, "seed {seed}\n{}", outcome.trace);
        assert!(outcome.seen.late_responses > 0, "seed {seed}: {:?}", outcome.seen);
    }
}

#[test]
fn the_same_seed_gives_the_same_run_of_a_streams_application() {
    for seed in 0..2 {
        let [first, second] = [seed; 2].map(|seed| run(&Options::streams(seed, STREAMS_STEPS, 1)));
        assert_eq!((first.hash, first.steps), (second.hash, second.steps), "seed {seed}");
    }
}

#[test]
fn an_application_without_transactions_is_found_out() {
    for control in STREAMS_CONTROLS {
        let (seed, outcome) = caught_by(control, 0..CONTROL_SEEDS, STREAMS_STEPS).expect("it is caught");
        assert!(outcome.breach.as_ref().is_some_and(|why| why.contains("counts")), "{seed}: {:?}", outcome.breach);
    }
}
