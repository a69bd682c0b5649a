//! Simulation scenarios: random faults over many seeds, scripted sequences that reproduce known Raft bugs, and runs
//! with an injected bug that the simulation must detect.

use super::{FaultProbabilities, HEAVY_FAULTS, InjectedBug, NO_FAULTS, Simulation, members};
use crate::message::VoterChangeOutcome;
use std::panic::{AssertUnwindSafe, catch_unwind};
use types::NodeId;

/// Runs with random faults and returns the number of snapshots fetched.
fn run_random_faults(seed: u64, bug: Option<InjectedBug>) -> usize {
    let voters = [3, 3, 5, 4, 2][(seed % 5) as usize];
    let mut simulation = Simulation::new(seed, voters, (seed % 2) as i32, bug);
    simulation.fault_probabilities = HEAVY_FAULTS;
    simulation.run(1_200);
    simulation.heal_and_verify();
    simulation.history.snapshots_fetched
}

/// Adds and removes voters and replaces disks under random faults. Returns the number of acknowledged changes.
fn run_random_voter_changes(seed: u64, bug: Option<InjectedBug>) -> usize {
    let (voters, others) = [(3, 2), (1, 4), (4, 1), (3, 3), (5, 0)][(seed % 5) as usize];
    let mut simulation =
        Simulation::with_voters(seed, members::dynamic_voters(voters), others, bug);
    simulation.fault_probabilities = FaultProbabilities {
        crash_per_mille: 2,
        network_partition: 3,
        ..HEAVY_FAULTS
    };
    simulation.run(2_500);
    simulation.heal_and_verify();
    simulation
        .history
        .voter_change_outcomes
        .iter()
        .filter(|outcome| **outcome == VoterChangeOutcome::Done)
        .count()
}

/// Runs overlapping elections: message latency is close to the election timeout, and one voter keeps restarting.
fn run_contested_elections(seed: u64, bug: Option<InjectedBug>) {
    let mut simulation = Simulation::new(seed, 3, 0, bug);
    simulation.fault_probabilities = FaultProbabilities {
        duplication_per_mille: 300,
        max_delay_ns: 900_000_000,
        ..NO_FAULTS
    };
    for _ in 0..400 {
        if simulation.chance_per_mille(100) {
            simulation.crash_node(3);
            simulation.start_node(3);
        }
        simulation.run_next_event();
    }
}

/// Crashes leaders soon after their election, while their logs replicate one batch at a time.
fn run_crashing_leaders(seed: u64, bug: Option<InjectedBug>) {
    let mut simulation = Simulation::new(seed, 3, 0, bug);
    simulation.fault_probabilities = FaultProbabilities {
        crash_per_mille: 40,
        max_delay_ns: 300_000_000,
        batches_max: 1,
        ..NO_FAULTS
    };
    simulation.run(800);
}

/// Partitions a node from the others, lets it sync its log, and crashes it.
fn isolate_and_crash(simulation: &mut Simulation, id: i32) {
    simulation
        .network_partition
        .extend((1..=3).flat_map(|other| [(id, other), (other, id)]));
    simulation.run_for(100);
    simulation.crash_node(id);
}

/// Runs the scenario in Figure 8 of the Raft paper:
/// 1. A leader appends a batch in its epoch and crashes before any follower has it.
/// 2. A second leader is elected, appends its own batches and also crashes.
/// 3. The first leader is reelected, replicates its old batch to a majority, and crashes.
/// 4. The second leader is reelected and overwrites that batch, so the batch must not have been committed in step 3.
fn run_raft_figure_8(seed: u64, bug: Option<InjectedBug>) {
    let mut simulation = Simulation::new(seed, 3, 0, bug);
    simulation.fault_probabilities = FaultProbabilities {
        batches_max: 1,
        ..NO_FAULTS
    };
    simulation.run_for(10_000);
    let first = simulation.leader().unwrap();
    simulation.append_if_leader(first);
    let length = simulation.nodes[&first].log.len();
    isolate_and_crash(&mut simulation, first);
    while simulation.leader().is_none() {
        simulation.run_next_event();
    }
    let second = simulation.leader().unwrap();
    let third = 6 - first - second;
    isolate_and_crash(&mut simulation, second);
    simulation.network_partition.clear();
    simulation.start_node(first);
    // Run until the third node has both the batch from the leader's earlier epoch and a later batch. Stop early if the
    // leader commits the earlier batch, which is the bug that this scenario looks for.
    loop {
        let counted = simulation.nodes[&first]
            .quorum
            .as_ref()
            .unwrap()
            .high_watermark();
        let old = simulation.nodes[&first].log[length - 1].end;
        if counted >= old || simulation.nodes[&third].log.len() > length {
            break;
        }
        simulation.run_next_event();
    }
    simulation.crash_node(first);
    simulation.queue.clear();
    simulation.start_node(second);
    simulation.run_for(10_000);
    simulation.heal_and_verify();
}

/// Runs `run` with `bug` injected, trying different seeds until a run panics. Returns the panic message, or `None` if
/// no run panics.
fn find_violation<T>(
    bug: InjectedBug,
    run: impl Fn(u64, Option<InjectedBug>) -> T,
) -> Option<String> {
    (0..1_000).find_map(|seed| {
        let failure = catch_unwind(AssertUnwindSafe(|| run(seed, Some(bug)))).err()?;
        Some(
            failure
                .downcast_ref::<String>()
                .cloned()
                .unwrap_or_else(|| "no panic message".into()),
        )
    })
}

/// Asserts that the simulation detects the injected bug, and that its panic message names one of the invariants in
/// `expected`.
fn assert_detected<T>(
    bug: InjectedBug,
    run: impl Fn(u64, Option<InjectedBug>) -> T,
    expected: &[&str],
) {
    let text = find_violation(bug, run).unwrap_or_else(|| panic!("{bug:?} was not detected"));
    assert!(
        expected.iter().any(|expected| text.contains(expected)),
        "{bug:?} was detected by an unexpected check: {text}"
    );
}

#[test]
fn quorum_stays_safe_under_random_faults_and_recovers_when_they_stop() {
    let loaded: usize = (0..150).map(|seed| run_random_faults(seed, None)).sum();
    assert!(
        loaded > 10,
        "expected more than 10 snapshot fetches, got {loaded}"
    );
}

#[test]
fn safety_invariants_hold_during_voter_changes() {
    let changes: usize = (0..150)
        .map(|seed| run_random_voter_changes(seed, None))
        .sum();
    assert!(
        changes > 300,
        "expected more than 300 voter changes, got {changes}"
    );
}

#[test]
fn safety_holds_in_contested_elections_and_leader_crashes() {
    for seed in 0..100 {
        run_contested_elections(seed, None);
        run_crashing_leaders(seed, None);
    }
}

#[test]
fn old_epoch_batch_is_not_committed_in_raft_paper_figure_8_scenario() {
    for seed in 0..20 {
        run_raft_figure_8(seed, None);
    }
}

/// Partitions one follower from the leader, while both can reach the third node. Without pre-votes, the follower would
/// depose the leader.
fn run_partial_network_partition(seed: u64, bug: Option<InjectedBug>) {
    let mut simulation = Simulation::new(seed, 3, 0, bug);
    simulation.fault_probabilities = NO_FAULTS;
    simulation.run_for(10_000);
    let leader = simulation.leader().unwrap();
    let epoch = simulation.nodes[&leader].epoch;
    let isolated = (1..=3).find(|id| *id != leader).unwrap();
    simulation
        .network_partition
        .extend([(leader, isolated), (isolated, leader)]);
    simulation.run_for(30_000);
    let now = simulation.nodes[&leader].epoch;
    assert_eq!(
        (simulation.leader(), now),
        (Some(leader), epoch),
        "seed {seed}: a leader with a majority was deposed"
    );
}

#[test]
fn pre_vote_prevents_partitioned_follower_from_deposing_leader() {
    for seed in 0..20 {
        run_partial_network_partition(seed, None);
    }
}

#[test]
fn leader_without_majority_resigns_and_is_replaced() {
    for seed in 0..20 {
        let mut simulation = Simulation::new(seed, 3, 0, None);
        simulation.run_for(10_000);
        let leader = simulation.leader().unwrap();
        for other in (1..=3).filter(|id| *id != leader) {
            simulation
                .network_partition
                .extend([(leader, other), (other, leader)]);
        }
        simulation.run_for(10_000);
        assert!(
            !simulation.nodes[&leader]
                .quorum
                .as_ref()
                .unwrap()
                .is_leader(),
            "seed {seed}"
        );
        assert!(simulation.leader().is_some(), "seed {seed}");
        simulation.heal_and_verify();
    }
}

#[test]
fn simulation_detects_vote_that_is_not_persisted() {
    assert_detected(
        InjectedBug::VoteNotPersisted,
        run_contested_elections,
        &["two leaders in epoch", "epoch went back", "log matching"],
    );
}

#[test]
fn simulation_detects_premature_commit_of_old_epoch_records() {
    assert_detected(
        InjectedBug::CommitsEarlierEpochs,
        run_raft_figure_8,
        &[
            "leader completeness",
            "a committed batch changed",
            "truncation of committed records",
        ],
    );
}

#[test]
fn simulation_detects_high_watermark_that_counts_unsynced_records() {
    assert_detected(
        InjectedBug::CountsUnsyncedRecords,
        run_random_faults,
        &["have it on disk"],
    );
}

#[test]
fn simulation_detects_pre_vote_granted_while_leader_is_alive() {
    assert_detected(
        InjectedBug::GrantsPreVoteWithLiveLeader,
        run_partial_network_partition,
        &["was deposed"],
    );
}

#[test]
fn simulation_detects_leader_that_ignores_log_divergence() {
    assert_detected(
        InjectedBug::DivergenceIgnored,
        run_random_faults,
        &[
            "log matching",
            "state machine safety",
            "leader completeness",
            "liveness",
            "follows epoch",
        ],
    );
}

#[test]
fn simulation_detects_overlapping_voter_changes() {
    let expected = [
        "leader completeness",
        "a committed batch changed",
        "truncation of committed records",
        "two leaders in epoch",
    ];
    assert_detected(
        InjectedBug::OverlappingVoterChanges,
        run_random_voter_changes,
        &expected,
    );
}

#[test]
fn simulation_detects_vote_from_node_whose_disk_was_replaced() {
    let expected = [
        "leader completeness",
        "a committed batch changed",
        "truncation of committed records",
        "two leaders in epoch",
    ];
    assert_detected(
        InjectedBug::VotesAfterDiskReplaced,
        run_random_voter_changes,
        &expected,
    );
}

/// Reproduces the bug in Raft's original algorithm for single-voter changes:
/// 1. The leader of four voters adds a fifth, and crashes before any other node has the record.
/// 2. The second leader removes the first leader. Two of the three remaining voters have that record, so it is
///    committed.
/// 3. The first leader is reelected by the fifth voter and the voter that saw neither change.
///
/// To prevent this, the second leader must not start a change until a record of its own epoch is committed, which
/// requires all three remaining voters.
fn run_lost_voter_change(seed: u64, bug: Option<InjectedBug>) {
    let mut simulation = Simulation::with_voters(seed, members::dynamic_voters(4), 1, bug);
    simulation.run_for(10_000);
    let first = simulation.leader().unwrap();
    simulation
        .network_partition
        .extend((1..=5).flat_map(|other| [(first, other), (other, first)]));
    simulation.request_voter_change(first, 5);
    simulation.run_for(100);
    simulation.crash_node(first);
    while simulation.leader().is_none() {
        simulation.run_next_event();
    }
    let second = simulation.leader().unwrap();
    let others: Vec<i32> = (1..=4).filter(|id| ![first, second].contains(id)).collect();
    let unaware = others[1];
    for node in [unaware, 5] {
        simulation
            .network_partition
            .extend((1..=4).flat_map(|other| [(node, other), (other, node)]));
    }
    for _ in 0..100 {
        if simulation
            .stored_voters(second)
            .latest()
            .voters
            .contains_key(&NodeId(first))
        {
            simulation.request_voter_change(second, first);
        }
        simulation.run_for(10);
    }
    simulation.crash_node(second);
    simulation.crash_node(others[0]);
    simulation.network_partition.clear();
    simulation.start_node(first);
    simulation.run_for(10_000);
    simulation.heal_and_verify();
}

#[test]
fn leader_does_not_change_voters_before_committing_a_record_in_its_epoch() {
    (0..20).for_each(|seed| run_lost_voter_change(seed, None));
    let expected = [
        "leader completeness",
        "a committed batch changed",
        "truncation of committed records",
    ];
    assert_detected(
        InjectedBug::VoterChangeBeforeEpochCommit,
        run_lost_voter_change,
        &expected,
    );
}

/// Restarts a leader that has appended the record of its own removal, before any other node has that record. The node
/// must become leader again and lead until the record is committed, even though it no longer knows the high watermark.
/// Returns false if another node was elected first.
fn run_removed_leader_restart(seed: u64) -> bool {
    let mut simulation = Simulation::with_voters(seed, members::dynamic_voters(1), 1, None);
    simulation.run_for(5_000);
    simulation.request_voter_change(1, 2);
    let is_voter = |simulation: &Simulation| {
        simulation
            .stored_voters(2)
            .latest()
            .voters
            .contains_key(&NodeId(2))
    };
    simulation.run_until("node 2 is a voter", is_voter);
    simulation.run_for(1_000);
    let mut out = Vec::new();
    simulation
        .nodes
        .get_mut(&1)
        .unwrap()
        .quorum
        .as_mut()
        .unwrap()
        .resign(&mut out);
    simulation.execute_outputs(1, out);
    simulation.run_for(5_000);
    if simulation.leader() != Some(2) {
        return false;
    }
    simulation.network_partition.extend([(1, 2), (2, 1)]);
    simulation.request_voter_change(2, 2);
    simulation.run_for(100);
    simulation.crash_node(2);
    simulation.start_node(2);
    assert!(
        simulation
            .stored_voters(2)
            .latest()
            .voters
            .keys()
            .eq([&NodeId(1)]),
        "seed {seed}: the removal record should be in the log"
    );
    simulation.heal_and_verify();
    true
}

#[test]
fn removed_leader_completes_its_removal_after_restart() {
    assert!(
        (0..40)
            .filter(|seed| run_removed_leader_restart(*seed))
            .count()
            > 5
    );
}

/// Sets up a state in which only an observer can become leader:
/// 1. The leader of three voters adds the observer as a voter, and is partitioned before any other node has that
///    record.
/// 2. A second leader starts an epoch, replicates its first record only to the observer, and then loses its disk.
/// 3. The first leader needs the observer's vote, but cannot get it because it lacks the second leader's record. The
///    remaining voter's log is behind those of both the first leader and the observer.
///
/// Returns false if the observer did not discover the second leader in time.
fn run_observer_with_newest_log(seed: u64) -> bool {
    let mut simulation = Simulation::with_voters(seed, members::dynamic_voters(3), 1, None);
    simulation.run_for(10_000);
    let first = simulation.leader().unwrap();
    simulation
        .network_partition
        .extend((1..=4).flat_map(|other| [(first, other), (other, first)]));
    simulation.request_voter_change(first, 4);
    let epoch = simulation.nodes[&first].epoch;
    let leads_later = |simulation: &Simulation| {
        simulation
            .leader()
            .filter(|id| simulation.nodes[id].epoch > epoch)
    };
    simulation.run_until("another node is leader", |simulation| {
        leads_later(simulation).is_some()
    });
    let second = leads_later(&simulation).unwrap();
    let last = 6 - first - second;
    // Block messages in one direction only. The follower's fetches must still reach the leader, which would resign if a
    // majority stopped fetching, but the leader's responses are dropped.
    simulation.network_partition.insert((second, last));
    let length = simulation.nodes[&4].log.len();
    simulation.run_for(3_000);
    if simulation.nodes[&4].log.len() == length {
        return false;
    }
    simulation.replace_disk(second);
    simulation.heal_and_verify();
    true
}

#[test]
fn observer_becomes_leader_if_no_voter_can_win_the_election() {
    assert!(
        (0..40)
            .filter(|seed| run_observer_with_newest_log(*seed))
            .count()
            > 5
    );
}

/// Regression test: both followers received their last response from the leader at the same time, so they became
/// candidates simultaneously. Each then waited a full election timeout for the unresponsive leader's vote.
#[test]
fn unresponsive_leader_is_replaced_soon_after_fetch_timeout() {
    for seed in 0..60 {
        let mut simulation = Simulation::new(seed, 3, 0, None);
        simulation.run_for(10_000);
        let unresponsive = simulation.leader().unwrap();
        let others = || (1..=3).filter(move |id| *id != unresponsive);
        // In half of the runs, one follower lacks the last record.
        let behind = others().nth((seed % 4) as usize).filter(|_| seed % 4 < 2);
        simulation
            .network_partition
            .extend(behind.map(|behind| (unresponsive, behind)));
        simulation.append_if_leader(unresponsive);
        simulation.run_for(20);
        simulation
            .network_partition
            .extend(others().flat_map(|other| [(unresponsive, other), (other, unresponsive)]));
        simulation.run_for(2_300);
        let quorums = others().filter_map(|id| simulation.nodes[&id].quorum.as_ref());
        let leaders: Vec<_> = quorums.filter(|quorum| quorum.is_leader()).collect();
        assert_eq!(leaders.len(), 1, "seed {seed}");
        assert_eq!(
            leaders[0].last_leader().map(|(node, _)| node),
            Some(NodeId(unresponsive)),
            "seed {seed}"
        );
    }
}
