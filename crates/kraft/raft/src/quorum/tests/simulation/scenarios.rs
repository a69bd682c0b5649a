//! Simulation runs: random faults over many seeds, scripted known histories, and negative controls in which an injected
//! bug must be detected.

use super::{CALM, FaultProbabilities, STORM, Simulation, TestFault, members};
use crate::message::VoterOutcome;
use std::panic::{AssertUnwindSafe, catch_unwind};
use types::NodeId;

/// Runs with random faults and returns the number of snapshots fetched.
fn storm(seed: u64, fault: Option<TestFault>) -> usize {
    let voters = [3, 3, 5, 4, 2][(seed % 5) as usize];
    let mut simulation = Simulation::new(seed, voters, (seed % 2) as i32, fault);
    simulation.chaos = STORM;
    simulation.run(1_200);
    simulation.heal();
    simulation.seen.loaded
}

/// Adds and removes voters and replaces disks under random faults. Returns the number of acknowledged changes.
fn comings_and_goings(seed: u64, fault: Option<TestFault>) -> usize {
    let (voters, others) = [(3, 2), (1, 4), (4, 1), (3, 3), (5, 0)][(seed % 5) as usize];
    let mut simulation = Simulation::with(seed, members::dynamic(voters), others, fault);
    simulation.chaos = FaultProbabilities { crash: 2, cut: 3, ..STORM };
    simulation.run(2_500);
    simulation.heal();
    simulation.seen.changes.iter().filter(|outcome| **outcome == VoterOutcome::Done).count()
}

/// Runs overlapping elections: message latency is close to the election timeout, and one voter keeps restarting.
fn contested_elections(seed: u64, fault: Option<TestFault>) {
    let mut simulation = Simulation::new(seed, 3, 0, fault);
    simulation.chaos = FaultProbabilities { repeated: 300, delay_ns_max: 900_000_000, ..CALM };
    for _ in 0..400 {
        if simulation.chance(100) {
            simulation.crash(3);
            simulation.start(3);
        }
        simulation.advance();
    }
}

/// Crashes leaders soon after their election, while their logs replicate one batch at a time.
fn falling_leaders(seed: u64, fault: Option<TestFault>) {
    let mut simulation = Simulation::new(seed, 3, 0, fault);
    simulation.chaos = FaultProbabilities { crash: 40, delay_ns_max: 300_000_000, batches_max: 1, ..CALM };
    simulation.run(800);
}

/// Partitions a node from the others, lets it sync its log, and crashes it.
fn isolate(simulation: &mut Simulation, id: i32) {
    simulation.cut.extend((1..=3).flat_map(|other| [(id, other), (other, id)]));
    simulation.run_for(100);
    simulation.crash(id);
}

/// Runs the scenario in Figure 8 of the Raft paper:
/// 1. A leader appends a batch in its epoch and crashes before any follower has it.
/// 2. A second leader is elected, appends its own batches and also crashes.
/// 3. The first leader is reelected, replicates its old batch to a majority, and crashes.
/// 4. The second leader is reelected and overwrites that batch, so the batch must not have been committed in step 3.
fn figure_8(seed: u64, fault: Option<TestFault>) {
    let mut simulation = Simulation::new(seed, 3, 0, fault);
    simulation.chaos = FaultProbabilities { batches_max: 1, ..CALM };
    simulation.run_for(10_000);
    let first = simulation.leader().unwrap();
    simulation.append(first);
    let length = simulation.nodes[&first].log.len();
    isolate(&mut simulation, first);
    while simulation.leader().is_none() {
        simulation.advance();
    }
    let second = simulation.leader().unwrap();
    let third = 6 - first - second;
    isolate(&mut simulation, second);
    simulation.cut.clear();
    simulation.start(first);
    // Run until the old batch is committed (the bug), or the third node has it along with a later batch.
    loop {
        let counted = simulation.nodes[&first].quorum.as_ref().unwrap().high_watermark();
        let old = simulation.nodes[&first].log[length - 1].end;
        if counted >= old || simulation.nodes[&third].log.len() > length {
            break;
        }
        simulation.advance();
    }
    simulation.crash(first);
    simulation.queue.clear();
    simulation.start(second);
    simulation.run_for(10_000);
    simulation.heal();
}

/// Injects a fault and tries seeds until a run panics. Returns the panic message.
fn found<T>(fault: TestFault, run: impl Fn(u64, Option<TestFault>) -> T) -> Option<String> {
    (0..1_000).find_map(|seed| {
        let failure = catch_unwind(AssertUnwindSafe(|| run(seed, Some(fault)))).err()?;
        Some(failure.downcast_ref::<String>().cloned().unwrap_or_else(|| "no text".into()))
    })
}

/// Asserts that the fault is detected and that the panic names one of the invariants in `said`.
fn finds<T>(fault: TestFault, run: impl Fn(u64, Option<TestFault>) -> T, said: &[&str]) {
    let text = found(fault, run).unwrap_or_else(|| panic!("{fault:?} was not found"));
    assert!(said.iter().any(|said| text.contains(said)), "{fault:?} was found by something else: {text}");
}

#[test]
fn safety_holds_under_random_faults_and_healed_quorum_recovers() {
    let loaded: usize = (0..150).map(|seed| storm(seed, None)).sum();
    assert!(loaded > 10, "followers were to load snapshots, and only {loaded} were loaded");
}

#[test]
fn kip_853_safety_holds_during_voter_changes() {
    let changes: usize = (0..150).map(|seed| comings_and_goings(seed, None)).sum();
    assert!(changes > 300, "voters were to change, and did so only {changes} times");
}

#[test]
fn safety_holds_in_contested_elections_and_leader_crashes() {
    for seed in 0..100 {
        contested_elections(seed, None);
        falling_leaders(seed, None);
    }
}

#[test]
fn r19_figure_8_of_the_raft_paper() {
    for seed in 0..20 {
        figure_8(seed, None);
    }
}

/// Partitions one follower from the leader, while both can reach the third node. Without pre-votes, the follower would
/// depose the leader.
fn half_cut_follower(seed: u64, fault: Option<TestFault>) {
    let mut simulation = Simulation::new(seed, 3, 0, fault);
    simulation.chaos = CALM;
    simulation.run_for(10_000);
    let leader = simulation.leader().unwrap();
    let epoch = simulation.nodes[&leader].epoch;
    let cut = (1..=3).find(|id| *id != leader).unwrap();
    simulation.cut.extend([(leader, cut), (cut, leader)]);
    simulation.run_for(30_000);
    let now = simulation.nodes[&leader].epoch;
    assert_eq!((simulation.leader(), now), (Some(leader), epoch), "seed {seed}: a leader with a majority was deposed");
}

#[test]
fn kip_996_leader_with_a_majority_is_not_deposed() {
    for seed in 0..20 {
        half_cut_follower(seed, None);
    }
}

#[test]
fn leader_without_majority_resigns_and_is_replaced() {
    for seed in 0..20 {
        let mut simulation = Simulation::new(seed, 3, 0, None);
        simulation.run_for(10_000);
        let leader = simulation.leader().unwrap();
        for other in (1..=3).filter(|id| *id != leader) {
            simulation.cut.extend([(leader, other), (other, leader)]);
        }
        simulation.run_for(10_000);
        assert!(!simulation.nodes[&leader].quorum.as_ref().unwrap().is_leader(), "seed {seed}");
        assert!(simulation.leader().is_some(), "seed {seed}");
        simulation.heal();
    }
}

#[test]
fn r15_unpersisted_vote_is_detected() {
    finds(
        TestFault::VoteNotPersisted,
        contested_elections,
        &["two leaders in epoch", "epoch went back", "log matching"],
    );
}

#[test]
fn r19_committing_earlier_epochs_by_counting_is_detected() {
    finds(
        TestFault::CommitOfEarlierEpochs,
        figure_8,
        &["leader completeness", "a committed batch changed", "committed records cut"],
    );
}

#[test]
fn counting_unsynced_records_is_detected() {
    finds(TestFault::UnsyncedCounts, storm, &["have it on disk"]);
}

#[test]
fn granting_pre_votes_with_a_live_leader_is_detected() {
    finds(TestFault::PreVoteDespiteLeader, half_cut_follower, &["was deposed"]);
}

#[test]
fn ignored_log_divergence_is_detected() {
    finds(
        TestFault::DivergenceIgnored,
        storm,
        &["log matching", "state machine safety", "leader completeness", "liveness", "after epoch"],
    );
}

#[test]
fn kip_853_overlapping_voter_changes_are_detected() {
    let said = ["leader completeness", "a committed batch changed", "committed records cut", "two leaders in epoch"];
    finds(TestFault::ChangesOverlap, comings_and_goings, &said);
}

#[test]
fn kip_853_voting_after_disk_replacement_is_detected() {
    let said = ["leader completeness", "a committed batch changed", "committed records cut", "two leaders in epoch"];
    finds(TestFault::NewDiskVotes, comings_and_goings, &said);
}

/// Reproduces the bug in the original description of single-voter changes:
/// 1. The leader of four voters adds a fifth, and crashes before any other node has the record.
/// 2. The next leader removes the first leader. Two of the three remaining voters have that record, so it is committed.
/// 3. The first leader is reelected by the fifth voter and the voter that saw neither change. So the second leader must
///    not start a change until a record of its own epoch is committed, which requires all three.
fn forgotten_change(seed: u64, fault: Option<TestFault>) {
    let mut simulation = Simulation::with(seed, members::dynamic(4), 1, fault);
    simulation.run_for(10_000);
    let first = simulation.leader().unwrap();
    simulation.cut.extend((1..=5).flat_map(|other| [(first, other), (other, first)]));
    simulation.ask_for_change(first, 5);
    simulation.run_for(100);
    simulation.crash(first);
    while simulation.leader().is_none() {
        simulation.advance();
    }
    let second = simulation.leader().unwrap();
    let others: Vec<i32> = (1..=4).filter(|id| ![first, second].contains(id)).collect();
    let unaware = others[1];
    for node in [unaware, 5] {
        simulation.cut.extend((1..=4).flat_map(|other| [(node, other), (other, node)]));
    }
    for _ in 0..100 {
        if simulation.voters_of(second).latest().voters.contains_key(&NodeId(first)) {
            simulation.ask_for_change(second, first);
        }
        simulation.run_for(10);
    }
    simulation.crash(second);
    simulation.crash(others[0]);
    simulation.cut.clear();
    simulation.start(first);
    simulation.run_for(10_000);
    simulation.heal();
}

#[test]
fn kip_853_no_voter_change_before_leader_epoch_is_committed() {
    (0..20).for_each(|seed| forgotten_change(seed, None));
    let said = ["leader completeness", "a committed batch changed", "committed records cut"];
    finds(TestFault::EarlyChange, forgotten_change, &said);
}

/// The only node that has its own removal record must lead until the record is committed, even if a restart made it
/// forget the high watermark. Returns false if another node was elected first.
fn removed_leader_restarts(seed: u64) -> bool {
    let mut simulation = Simulation::with(seed, members::dynamic(1), 1, None);
    simulation.run_for(5_000);
    simulation.ask_for_change(1, 2);
    let is_voter = |simulation: &Simulation| simulation.voters_of(2).latest().voters.contains_key(&NodeId(2));
    simulation.run_until("node 2 is a voter", is_voter);
    simulation.run_for(1_000);
    let mut out = Vec::new();
    simulation.nodes.get_mut(&1).unwrap().quorum.as_mut().unwrap().resign(&mut out);
    simulation.carry_out(1, out);
    simulation.run_for(5_000);
    if simulation.leader() != Some(2) {
        return false;
    }
    simulation.cut.extend([(1, 2), (2, 1)]);
    simulation.ask_for_change(2, 2);
    simulation.run_for(100);
    simulation.crash(2);
    simulation.start(2);
    assert!(simulation.voters_of(2).latest().voters.keys().eq([&NodeId(1)]), "seed {seed}: the record is there");
    simulation.heal();
    true
}

#[test]
fn kip_853_removed_leader_completes_its_removal_after_restart() {
    assert!((0..40).filter(|seed| removed_leader_restarts(*seed)).count() > 5);
}

/// Sets up a state in which only an observer can become leader:
/// 1. The leader of three voters adds the observer, and is partitioned before any other node has the record.
/// 2. The next leader starts an epoch and loses its disk while only the observer has its first record.
/// 3. The first leader needs the observer's vote but lacks that record. The remaining voter's log is behind both.
///
/// Returns false if the observer did not discover the second leader in time.
fn newest_log_of_an_observer(seed: u64) -> bool {
    let mut simulation = Simulation::with(seed, members::dynamic(3), 1, None);
    simulation.run_for(10_000);
    let first = simulation.leader().unwrap();
    simulation.cut.extend((1..=4).flat_map(|other| [(first, other), (other, first)]));
    simulation.ask_for_change(first, 4);
    let epoch = simulation.nodes[&first].epoch;
    let leads_later = |simulation: &Simulation| simulation.leader().filter(|id| simulation.nodes[id].epoch > epoch);
    simulation.run_until("another one leads", |simulation| leads_later(simulation).is_some());
    let second = leads_later(&simulation).unwrap();
    let last = 6 - first - second;
    // Drop only the leader's responses, because it would resign if a majority stopped fetching.
    simulation.cut.insert((second, last));
    let length = simulation.nodes[&4].log.len();
    simulation.run_for(3_000);
    if simulation.nodes[&4].log.len() == length {
        return false;
    }
    simulation.replace_disk(second);
    simulation.heal();
    true
}

#[test]
fn kip_853_observer_becomes_leader_if_no_voter_can() {
    assert!((0..40).filter(|seed| newest_log_of_an_observer(*seed)).count() > 5);
}

/// Both followers received their last response at the same time. They used to become candidates together, and each then
/// waited a full election timeout for the unresponsive leader's vote.
#[test]
fn unresponsive_leader_is_replaced_soon_after_fetch_timeout() {
    for seed in 0..60 {
        let mut simulation = Simulation::new(seed, 3, 0, None);
        simulation.run_for(10_000);
        let silent = simulation.leader().unwrap();
        let others = || (1..=3).filter(move |id| *id != silent);
        // In every other run one follower lacks the last record.
        let behind = others().nth((seed % 4) as usize).filter(|_| seed % 4 < 2);
        simulation.cut.extend(behind.map(|behind| (silent, behind)));
        simulation.append(silent);
        simulation.run_for(20);
        simulation.cut.extend(others().flat_map(|other| [(silent, other), (other, silent)]));
        simulation.run_for(2_300);
        let quorums = others().filter_map(|id| simulation.nodes[&id].quorum.as_ref());
        let leaders: Vec<_> = quorums.filter(|quorum| quorum.is_leader()).collect();
        assert_eq!(leaders.len(), 1, "seed {seed}");
        assert_eq!(leaders[0].last_leader().map(|(node, _)| node), Some(NodeId(silent)), "seed {seed}");
    }
}
