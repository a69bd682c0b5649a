//! Runs of the simulation: random faults from many seeds, a few known histories step by step, and the negative
//! controls, in which an injected fault must be found.

use super::{CALM, Chaos, STORM, Simulation, TestFault, members};
use crate::message::VoterOutcome;
use std::panic::{AssertUnwindSafe, catch_unwind};
use types::NodeId;

/// Returns how many snapshots were copied.
fn storm(seed: u64, fault: Option<TestFault>) -> usize {
    let voters = [3, 3, 5, 4, 2][(seed % 5) as usize];
    let mut simulation = Simulation::new(seed, voters, (seed % 2) as i32, fault);
    simulation.chaos = STORM;
    simulation.run(1_200);
    simulation.heal();
    simulation.seen.loaded
}

/// Voters come and go, and lose their disks, under the same faults. Returns how many changes were confirmed.
fn comings_and_goings(seed: u64, fault: Option<TestFault>) -> usize {
    let (voters, others) = [(3, 2), (1, 4), (4, 1), (3, 3), (5, 0)][(seed % 5) as usize];
    let mut simulation = Simulation::with(seed, members::dynamic(voters), others, fault);
    simulation.chaos = Chaos { crash: 2, cut: 3, ..STORM };
    simulation.run(2_500);
    simulation.heal();
    simulation.seen.changes.iter().filter(|outcome| **outcome == VoterOutcome::Done).count()
}

/// Elections that overlap, because messages take as long as the election timeout, while one voter keeps restarting.
fn contested_elections(seed: u64, fault: Option<TestFault>) {
    let mut simulation = Simulation::new(seed, 3, 0, fault);
    simulation.chaos = Chaos { repeated: 300, delay_ns_max: 900_000_000, ..CALM };
    for _ in 0..400 {
        if simulation.chance(100) {
            simulation.crash(3);
            simulation.start(3);
        }
        simulation.advance();
    }
}

/// Leaders that crash soon after their election, while their logs are copied batch by batch.
fn falling_leaders(seed: u64, fault: Option<TestFault>) {
    let mut simulation = Simulation::new(seed, 3, 0, fault);
    simulation.chaos = Chaos { crash: 40, delay_ns_max: 300_000_000, batches_max: 1, ..CALM };
    simulation.run(800);
}

/// Cuts a node off from the others, gives it time to sync its log, and crashes it.
fn isolate(simulation: &mut Simulation, id: i32) {
    simulation.cut.extend((1..=3).flat_map(|other| [(id, other), (other, id)]));
    simulation.run_for(100);
    simulation.crash(id);
}

/// Figure 8 of the Raft paper:
/// 1. A leader appends a batch in its epoch and crashes before any follower has it.
/// 2. A second leader is elected, appends batches of its own and crashes as well.
/// 3. The first leader is elected again and copies its old batch to a majority. Then it crashes.
/// 4. The second leader is elected again and replaces that batch. So the batch must not have been committed in step 3.
fn figure_8(seed: u64, fault: Option<TestFault>) {
    let mut simulation = Simulation::new(seed, 3, 0, fault);
    simulation.chaos = Chaos { batches_max: 1, ..CALM };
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
    // Runs until the old batch is committed, which is the fault, or the third node holds it together with a later
    // batch.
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

/// Injects a fault and tries seeds until a run panics; returns the text of the panic.
fn found<T>(fault: TestFault, run: impl Fn(u64, Option<TestFault>) -> T) -> Option<String> {
    (0..1_000).find_map(|seed| {
        let failure = catch_unwind(AssertUnwindSafe(|| run(seed, Some(fault)))).err()?;
        Some(failure.downcast_ref::<String>().cloned().unwrap_or_else(|| "no text".into()))
    })
}

/// Asserts that the fault is found, and that the panic names one of the invariants `said`.
fn finds<T>(fault: TestFault, run: impl Fn(u64, Option<TestFault>) -> T, said: &[&str]) {
    let text = found(fault, run).unwrap_or_else(|| panic!("{fault:?} was not found"));
    assert!(said.iter().any(|said| text.contains(said)), "{fault:?} was found by something else: {text}");
}

#[test]
fn safety_holds_in_storms_and_healed_quorums_go_on() {
    let loaded: usize = (0..150).map(|seed| storm(seed, None)).sum();
    assert!(loaded > 10, "followers were to load snapshots, and only {loaded} were loaded");
}

#[test]
fn kip_853_safety_holds_while_voters_come_and_go() {
    let changes: usize = (0..150).map(|seed| comings_and_goings(seed, None)).sum();
    assert!(changes > 300, "voters were to change, and did so only {changes} times");
}

#[test]
fn safety_holds_in_contested_elections_and_when_leaders_fall() {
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

/// One follower and the leader cannot reach each other, and both reach the third node. Without pre-votes the follower
/// would depose the leader.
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
fn kip_996_a_leader_that_a_majority_hears_is_not_deposed() {
    for seed in 0..20 {
        half_cut_follower(seed, None);
    }
}

#[test]
fn a_leader_without_a_majority_resigns_and_the_others_elect_another() {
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
fn r15_a_vote_that_is_not_persisted_is_found() {
    finds(
        TestFault::VoteNotPersisted,
        contested_elections,
        &["two leaders in epoch", "epoch went back", "log matching"],
    );
}

#[test]
fn r19_commits_of_earlier_epochs_by_counting_are_found() {
    finds(
        TestFault::CommitOfEarlierEpochs,
        figure_8,
        &["leader completeness", "a committed batch changed", "committed records cut"],
    );
}

#[test]
fn counting_what_is_not_durable_is_found() {
    finds(TestFault::UnsyncedCounts, storm, &["have it on disk"]);
}

#[test]
fn pre_votes_despite_a_leader_are_found() {
    finds(TestFault::PreVoteDespiteLeader, half_cut_follower, &["was deposed"]);
}

#[test]
fn a_divergence_that_is_not_cut_is_found() {
    finds(
        TestFault::DivergenceIgnored,
        storm,
        &["log matching", "state machine safety", "leader completeness", "liveness", "after epoch"],
    );
}

#[test]
fn kip_853_changes_of_voters_that_overlap_are_found() {
    let said = ["leader completeness", "a committed batch changed", "committed records cut", "two leaders in epoch"];
    finds(TestFault::ChangesOverlap, comings_and_goings, &said);
}

#[test]
fn kip_853_a_voter_that_votes_without_its_disk_is_found() {
    let said = ["leader completeness", "a committed batch changed", "committed records cut", "two leaders in epoch"];
    finds(TestFault::NewDiskVotes, comings_and_goings, &said);
}

/// The flaw that single changes of voters had when they were first described:
/// 1. A leader of four voters adds a fifth, and crashes before anybody has the record.
/// 2. The next leader removes that one. With the three that are left, two have the record, and it is committed.
/// 3. The first leader is elected again by the fifth voter and the one that has heard of neither. So the second leader
///    must not have begun before a record of its own epoch was committed, which takes all three.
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
fn kip_853_a_leader_changes_no_voters_before_its_epoch_is_committed() {
    (0..20).for_each(|seed| forgotten_change(seed, None));
    let said = ["leader completeness", "a committed batch changed", "committed records cut"];
    finds(TestFault::EarlyChange, forgotten_change, &said);
}

/// The only node with the record that takes it out of the voters has to lead until that is committed, also when a
/// restart has made it forget what is committed. False when another node was elected first.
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
fn kip_853_a_removed_leader_that_restarts_finishes_its_removal() {
    assert!((0..40).filter(|seed| removed_leader_restarts(*seed)).count() > 5);
}

/// Only an observer can lead:
/// 1. A leader of three voters adds the observer, and is cut off before anybody has the record.
/// 2. The next leader begins an epoch. Only the observer has its first record when it loses its disk.
/// 3. The first leader counts on the observer's vote, and lacks that record. The last voter's log is behind both.
///
/// False when the observer has not found the second leader in time.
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
    // Only its answers are lost: a leader that no majority asks would resign.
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
fn kip_853_an_observer_leads_when_only_it_can() {
    assert!((0..40).filter(|seed| newest_log_of_an_observer(*seed)).count() > 5);
}

/// Both followers had their last response at the same moment. They used to stand for election together, and then each
/// waited a whole election timeout for the vote of the silent leader.
#[test]
fn a_silent_leader_is_replaced_soon_after_the_fetch_timeout() {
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
