mod metadata_loss;
mod simulation;

use super::{Quorum, QuorumTimeouts, RaftInput, RaftOutput, RequestId, Settings};
use crate::message::{FetchRequest, FetchResponse, Request, Response, VoteRequest, VoteResponse};
use crate::message::{VoterChange, VoterChangeOutcome};
use crate::{ElectionState, EpochEnd, LogEpochs, VoterHistory, VoterSet};

use record::control::{LeaderChange, Voter, Voters};
use record::{BatchView, Batches};
use types::{LeaderEpoch, MonotonicTime, NodeId, Offset, Timestamp, Uuid};

fn settings(voters: i32, dynamic: bool) -> Settings {
    let voter = |id: i32| Voter {
        node: NodeId(id),
        directory_id: if dynamic {
            Uuid(1_000 + id as u128)
        } else {
            Uuid::ZERO
        },
        endpoints: vec![],
        min_kraft_version: 0,
        max_kraft_version: 1,
    };
    let all = Voters {
        voters: (1..=voters).map(voter).collect(),
    };
    Settings {
        local_replica: Voter {
            directory_id: Uuid(1_001),
            ..voter(1)
        },
        voters: VoterSet {
            kraft_version: i16::from(dynamic),
            ..VoterSet::from_voters_record(all)
        },
        bootstrap: vec![],
        auto_join: false,
        timeouts: QuorumTimeouts::default(),
        seed: 1,
    }
}

fn elected_leader(voters: i32, dynamic: bool, log_end: i64) -> (Quorum, Vec<RaftOutput>) {
    let settings = settings(voters, dynamic);
    let first = VoterHistory::new(Offset::NONE, settings.voters.clone());
    let log = LogEpochs::new(EpochEnd::EMPTY, [], Offset(log_end));
    let mut quorum = Quorum::new(settings, ElectionState::unattached(vec![]), log, first);
    let mut out = Vec::new();
    quorum.start_election(Timestamp(5), &mut out);
    (quorum, out)
}

#[test]
fn vote_is_reported_until_the_epoch_ends() {
    let (mut quorum, mut out) = elected_leader(1, true, 0);
    assert_eq!(quorum.role().name(), "leader");
    assert_eq!(quorum.voted_for(), Some(NodeId(1)));

    quorum.become_unattached(LeaderEpoch(2), &mut out);
    assert_eq!(quorum.role().name(), "unattached");
    assert_eq!(quorum.voted_for(), None);
}

#[test]
fn sole_voter_persists_its_vote_before_leading() {
    let (quorum, out) = elected_leader(1, true, 0);
    let [
        RaftOutput::PersistElectionState(vote),
        RaftOutput::PersistElectionState(leader),
        RaftOutput::Append(batch),
    ] = out.as_slice()
    else {
        panic!("{out:?}")
    };
    assert_eq!(
        (vote.epoch, vote.leader, vote.voted),
        (LeaderEpoch(1), None, Some((NodeId(1), Uuid(1_001))))
    );
    assert_eq!(
        (leader.epoch, leader.leader),
        (LeaderEpoch(1), Some(NodeId(1)))
    );
    let (view, _) = BatchView::parse(batch).unwrap();
    assert!(view.header.is_control());
    assert_eq!(
        (
            view.header.record_count,
            view.header.leader_epoch,
            quorum.log_end()
        ),
        (3, LeaderEpoch(1), Offset(3))
    );
    let mut scratch = Vec::new();
    let change = view
        .records(&mut scratch, 1 << 20)
        .unwrap()
        .next()
        .unwrap()
        .unwrap();
    assert_eq!(
        LeaderChange::decode(change.value.unwrap()).unwrap().version,
        0,
        "Kafka only reads version 0"
    );
}

#[test]
fn one_of_three_voters_cannot_elect_itself() {
    let (quorum, out) = elected_leader(3, false, 0);
    assert!(!quorum.is_leader());
    assert!(matches!(
        out.as_slice(),
        [
            RaftOutput::PersistElectionState(_),
            RaftOutput::SendRequest { .. },
            RaftOutput::SendRequest { .. }
        ]
    ));
}

#[test]
fn old_epoch_records_commit_only_with_a_current_epoch_record() {
    let (mut quorum, mut out) = elected_leader(1, false, 10);
    out.clear();
    quorum.on_log_durable(NodeId(1), Offset(10), &mut out);
    assert_eq!((out.len(), quorum.high_watermark()), (0, Offset::ZERO));
    quorum.on_log_durable(NodeId(1), Offset(11), &mut out);
    assert_eq!(out, [RaftOutput::HighWatermark(Offset(11))]);
}

#[test]
fn high_watermark_counts_only_synced_records_and_never_decreases() {
    let (mut quorum, mut out) = elected_leader(1, false, 0);
    let last = quorum.append(Timestamp(6), &[vec![1], vec![2]], &mut out);
    assert_eq!(
        (last, quorum.log_end(), quorum.high_watermark()),
        (Offset(2), Offset(3), Offset::ZERO)
    );
    quorum.on_log_durable(NodeId(1), Offset(3), &mut out);
    quorum.on_log_durable(NodeId(1), Offset(1), &mut out);
    quorum.on_log_durable(NodeId(9), Offset(99), &mut out);
    assert_eq!(quorum.high_watermark(), Offset(3));
    let batches: Vec<u8> = out
        .iter()
        .filter_map(|output| {
            if let RaftOutput::Append(bytes) = output {
                Some(bytes.clone())
            } else {
                None
            }
        })
        .flatten()
        .collect();
    let bases: Vec<_> = Batches::new(&batches)
        .map(|batch| batch.unwrap().header.base_offset)
        .collect();
    assert_eq!(bases, [Offset(0), Offset(1)]);
}

/// The leader must not report a diverging epoch of -1, because Kafka takes that to mean that the logs have not
/// diverged. Regression test for a bug that occurred when a Thalweg leader had an empty log and an Apache Kafka voter
/// had briefly been leader before it.
#[test]
fn leader_never_reports_a_negative_diverging_epoch() {
    let (mut quorum, mut out) = elected_leader(1, false, 0);
    quorum.step(
        MonotonicTime(0),
        Timestamp(5),
        RaftInput::LogDurableUpTo(Offset(1)),
        &mut out,
    );
    quorum.state.epoch = LeaderEpoch(2);
    quorum.log = LogEpochs::new(EpochEnd::EMPTY, [(LeaderEpoch(2), Offset::ZERO)], Offset(1));
    out.clear();
    let log_end = EpochEnd {
        epoch: LeaderEpoch(1),
        end: Offset(1),
    };
    let request = FetchRequest {
        correlation: 1,
        epoch: LeaderEpoch(2),
        directory_id: Uuid(7),
        log_end,
        high_watermark: Offset::ZERO,
    };
    quorum.on_fetch(NodeId(9), RequestId(1), request, &mut out);
    let [
        RaftOutput::Respond {
            response: Response::Fetch(response),
            ..
        },
    ] = out.as_slice()
    else {
        panic!("{out:?}")
    };
    assert_eq!(
        response.diverging,
        Some(EpochEnd {
            epoch: LeaderEpoch(1),
            end: Offset::ZERO
        })
    );
}

/// Regression test: a newly started leader reported a high watermark of 0 to Apache Kafka voters that already knew a
/// higher one, which made those voters exit.
#[test]
fn new_leader_reports_no_high_watermark_before_its_first_commit() {
    let (mut quorum, mut out) = elected_leader(1, false, 10);
    let mut reported = |quorum: &mut Quorum, end| {
        out.clear();
        let log_end = EpochEnd {
            epoch: quorum.log.epoch_end(LeaderEpoch(1)).epoch,
            end: Offset(end),
        };
        let (epoch, high_watermark) = (LeaderEpoch(1), Offset(7));
        let log_end = if end == 10 {
            EpochEnd {
                epoch: LeaderEpoch::NONE,
                ..log_end
            }
        } else {
            log_end
        };
        let request = FetchRequest {
            correlation: 1,
            epoch,
            directory_id: Uuid(7),
            log_end,
            high_watermark,
        };
        quorum.on_fetch(NodeId(9), RequestId(1), request, &mut out);
        out.iter().find_map(|output| match output {
            RaftOutput::RespondWithRecords { response, .. } => Some(response.high_watermark),
            RaftOutput::Respond {
                response: Response::Fetch(response),
                ..
            } => Some(response.high_watermark),
            _ => None,
        })
    };
    assert_eq!(
        reported(&mut quorum, 10),
        Some(Offset::NONE),
        "the records should still be returned"
    );
    assert_eq!(
        reported(&mut quorum, 11),
        None,
        "the fetch should wait, because nothing has changed"
    );
    quorum.step(
        MonotonicTime(0),
        Timestamp(5),
        RaftInput::LogDurableUpTo(Offset(11)),
        &mut Vec::new(),
    );
    assert_eq!(reported(&mut quorum, 11), Some(Offset(11)));
}

/// Creates a follower with ten records, five of them committed, and sends it a fetch response that reports a diverging
/// epoch ending at offset `end`. Returns the follower's log end offset afterward.
fn log_end_after_divergence(end: i64) -> Offset {
    let (settings, epoch, from) = (settings(3, false), LeaderEpoch(1), NodeId(2));
    let first = VoterHistory::new(Offset::NONE, settings.voters.clone());
    let state = ElectionState {
        epoch,
        leader: Some(from),
        ..ElectionState::unattached(vec![])
    };
    let log = LogEpochs::new(EpochEnd::EMPTY, [(epoch, Offset::ZERO)], Offset(10));
    let (mut follower, mut out) = (Quorum::new(settings, state, log, first), Vec::new());
    (follower.high_watermark, follower.durable_end_offset) = (Offset(5), Offset(10));
    follower.step(MonotonicTime(0), Timestamp(0), RaftInput::Tick, &mut out);
    let Some(RaftOutput::SendRequest {
        request: Request::Fetch(fetch),
        ..
    }) = out.pop()
    else {
        panic!("{out:?}")
    };
    let diverging = Some(EpochEnd {
        epoch,
        end: Offset(end),
    });
    let response = Response::Fetch(FetchResponse {
        diverging,
        ..follower.fetch_response(&fetch)
    });
    follower.step(
        MonotonicTime(0),
        Timestamp(0),
        RaftInput::Response { from, response },
        &mut out,
    );
    follower.log_end()
}

#[test]
fn follower_does_not_truncate_committed_records() {
    assert_eq!(log_end_after_divergence(5), Offset(5));
    assert_eq!(log_end_after_divergence(4), Offset(10));
}

/// Returns the time in ms from the election of a new leader, node 3, until an observer discovers it. The previous
/// leader, node 2, is unresponsive.
fn leader_discovery_ms(seed: u64, elected_at: i64) -> i64 {
    let mut settings = Settings {
        seed,
        ..settings(3, false)
    };
    settings.local_replica.node = NodeId(9);
    let first = VoterHistory::new(Offset::NONE, settings.voters.clone());
    let state = ElectionState {
        epoch: LeaderEpoch(1),
        leader: Some(NodeId(2)),
        ..ElectionState::unattached(vec![])
    };
    let mut observer = Quorum::new(
        settings,
        state,
        LogEpochs::new(EpochEnd::EMPTY, [], Offset::ZERO),
        first,
    );
    let has_found = |millis: &i64| {
        let (now, mut out) = (MonotonicTime(0).plus_millis(*millis), Vec::new());
        let (epoch, leader) = if *millis < elected_at { (1, 2) } else { (2, 3) };
        observer.step(now, Timestamp(0), RaftInput::Tick, &mut out);
        for output in out {
            let RaftOutput::SendRequest {
                to: from @ NodeId(1 | 3),
                request: Request::Fetch(fetch),
            } = output
            else {
                continue;
            };
            let (epoch, leader) = (LeaderEpoch(epoch), Some(NodeId(leader)));
            let response = Response::Fetch(FetchResponse {
                epoch,
                leader,
                ..observer.fetch_response(&fetch)
            });
            observer.step(
                now,
                Timestamp(0),
                RaftInput::Response { from, response },
                &mut Vec::new(),
            );
        }
        observer.leader() == Some(NodeId(3))
    };
    (0..60_000)
        .step_by(10)
        .find(has_found)
        .expect("the observer should find the leader within a minute")
        - elected_at
}

#[test]
fn observer_does_not_spin_while_no_voter_responds() {
    for leader in [None, Some(NodeId(2))] {
        let mut settings = settings(3, false);
        settings.local_replica.node = NodeId(9);
        let voters = VoterHistory::new(Offset::NONE, settings.voters.clone());
        let state = ElectionState {
            leader,
            ..ElectionState::unattached(vec![])
        };
        let epochs = LogEpochs::new(EpochEnd::EMPTY, [], Offset::ZERO);
        let mut observer = Quorum::new(settings, state, epochs, voters);

        let mut now = MonotonicTime(0);
        for _ in 0..100 {
            observer.step(now, Timestamp(0), RaftInput::Tick, &mut Vec::new());
            now = now.max(observer.next_deadline().unwrap());
        }
        assert!(
            now > MonotonicTime(0).plus_millis(5_000),
            "{leader:?}: {now:?}"
        );
    }
}

/// An observer must find a new leader quickly, because the new leader fences any broker that does not reach it within
/// the 3 s session timeout.
#[test]
fn observer_finds_new_leader_within_half_a_session_timeout() {
    for seed in 0..20 {
        for elected_at in (1_500..5_000).step_by(110) {
            let elapsed_ms = leader_discovery_ms(seed, elected_at);
            assert!(
                elapsed_ms <= 1_500,
                "seed {seed}, elected at {elected_at}: {elapsed_ms} ms"
            );
        }
    }
}

/// Regression test: a node used to persist an epoch near `i32::MAX` that another node had sent. The next election then
/// overflowed the epoch, and did so again after every restart.
#[test]
fn peer_cannot_exhaust_the_epoch_range() {
    let log_end = EpochEnd::EMPTY;
    let requests = |epoch| {
        let (directory_id, voter_directory_id) = (Uuid::ZERO, Uuid::ZERO);
        let vote = VoteRequest {
            epoch,
            directory_id,
            voter_directory_id,
            log_end,
            pre_vote: false,
        };
        [Request::Vote(vote), Request::BeginQuorumEpoch { epoch }]
    };
    for request in [i32::MAX, i32::MAX - 1, i32::MAX / 2 + 1]
        .map(LeaderEpoch)
        .into_iter()
        .flat_map(requests)
    {
        let (mut quorum, _) = elected_leader(1, false, 0);
        let (input, mut out) = (
            RaftInput::Request {
                from: NodeId(2),
                id: RequestId(1),
                request,
            },
            Vec::new(),
        );
        quorum.step(MonotonicTime(0), Timestamp(0), input, &mut out);
        assert!(matches!(out[..], [RaftOutput::Respond { .. }]), "{out:?}");
        assert_eq!((quorum.epoch(), quorum.is_leader()), (LeaderEpoch(1), true));
    }
}

fn step_at(quorum: &mut Quorum, millis: i64, input: RaftInput) -> Vec<RaftOutput> {
    let mut out = Vec::new();
    quorum.step(
        MonotonicTime(0).plus_millis(millis),
        Timestamp(0),
        input,
        &mut out,
    );
    out
}

#[test]
fn follower_waits_for_a_slow_response_but_not_for_a_stalled_one() {
    let (settings, leader) = (settings(3, false), NodeId(2));
    let voters = VoterHistory::new(Offset::NONE, settings.voters.clone());
    let state = ElectionState {
        epoch: LeaderEpoch(1),
        leader: Some(leader),
        ..ElectionState::unattached(vec![])
    };
    let mut follower = Quorum::new(
        settings,
        state,
        LogEpochs::new(EpochEnd::EMPTY, [], Offset::ZERO),
        voters,
    );
    follower.durable_end_offset = Offset::ZERO;
    assert_eq!(
        step_at(&mut follower, 0, RaftInput::Tick).len(),
        1,
        "the follower should fetch"
    );
    for millis in (100..=10_000).step_by(100) {
        assert_eq!(
            step_at(&mut follower, millis, RaftInput::Tick),
            [],
            "at {millis} ms"
        );
        step_at(&mut follower, millis, RaftInput::ResponseProgress(leader));
    }
    step_at(
        &mut follower,
        11_000,
        RaftInput::ResponseProgress(NodeId(3)),
    );
    let out = step_at(&mut follower, 12_000, RaftInput::Tick);
    assert!(
        matches!(
            out.last(),
            Some(RaftOutput::SendRequest {
                request: Request::Vote(_),
                ..
            })
        ),
        "{out:?}"
    );
}

#[test]
fn follower_with_a_slow_sync_stays_in_contact_and_reports_only_synced_records() {
    let (settings, from, epoch) = (settings(3, false), NodeId(2), LeaderEpoch(2));
    let voters = VoterHistory::new(Offset::NONE, settings.voters.clone());
    let state = ElectionState {
        epoch,
        leader: Some(from),
        ..ElectionState::unattached(vec![])
    };
    let log = LogEpochs::new(
        EpochEnd::EMPTY,
        [(LeaderEpoch(1), Offset::ZERO), (epoch, Offset(4))],
        Offset(10),
    );
    let mut follower = Quorum::new(settings, state, log, voters);
    follower.durable_end_offset = Offset(4);
    assert_eq!(step_at(&mut follower, 0, RaftInput::Tick), []);
    let sent_fetch = |out: Vec<RaftOutput>| match out[..] {
        [
            RaftOutput::SendRequest {
                request: Request::Fetch(fetch),
                ..
            },
        ] => fetch,
        _ => panic!("{out:?}"),
    };
    for millis in (1_000..=10_000).step_by(1_000) {
        let fetch = sent_fetch(step_at(&mut follower, millis, RaftInput::Tick));
        assert_eq!(
            fetch.log_end,
            EpochEnd {
                epoch: LeaderEpoch(1),
                end: Offset(4)
            }
        );
        let response = Response::Fetch(FetchResponse {
            records: vec![1],
            ..follower.fetch_response(&fetch)
        });
        assert_eq!(
            step_at(
                &mut follower,
                millis,
                RaftInput::Response { from, response }
            ),
            []
        );
    }
    let fetch = sent_fetch(step_at(
        &mut follower,
        10_500,
        RaftInput::LogDurableUpTo(Offset(10)),
    ));
    assert_eq!(
        fetch.log_end,
        EpochEnd {
            epoch,
            end: Offset(10)
        }
    );
}

#[test]
fn leader_allows_a_voter_time_to_receive_records_and_snapshots() {
    let (mut leader, _) = elected_leader(3, false, 0);
    let vote = VoteResponse {
        epoch: LeaderEpoch(1),
        leader: None,
        granted: true,
        pre_vote: false,
    };
    step_at(
        &mut leader,
        0,
        RaftInput::Response {
            from: NodeId(2),
            response: Response::Vote(vote),
        },
    );
    let leads_at = |leader: &mut Quorum, millis| {
        step_at(leader, millis, RaftInput::Tick);
        leader.is_leader()
    };
    leader.on_records_sent(NodeId(2), 10 * 32 * 1024);
    assert!(leads_at(&mut leader, 12_900));
    step_at(
        &mut leader,
        12_900,
        RaftInput::SnapshotChunkSent {
            to: NodeId(2),
            bytes: 32 * 1024,
        },
    );
    assert!(leads_at(&mut leader, 16_800));
    assert!(!leads_at(&mut leader, 16_900));
}

#[test]
fn static_quorum_is_upgraded_only_once_every_voter_supports_it() {
    let (mut leader, mut out) = elected_leader(2, false, 0);
    let from = NodeId(2);
    let epoch = leader.epoch();
    let response = Response::Vote(VoteResponse {
        epoch,
        leader: None,
        granted: true,
        pre_vote: false,
    });
    step_at(&mut leader, 0, RaftInput::Response { from, response });
    for node in [NodeId(1), from] {
        leader.on_log_durable(node, leader.log_end(), &mut out);
    }

    let not_ready = RaftOutput::Respond {
        request: RequestId(2),
        response: Response::ChangeVoters(VoterChangeOutcome::VoterNotReady),
    };
    for max_kraft_version in [0, 1] {
        let voter = Voter {
            max_kraft_version,
            ..settings(2, true).voters.voters[&from].clone()
        };
        let update = VoterChange::Update { epoch, voter };
        leader.on_change_voters(RequestId(1), &update, &mut out);

        out.clear();
        leader.on_change_voters(RequestId(2), &VoterChange::Upgrade, &mut out);
        assert_eq!(out.contains(&not_ready), max_kraft_version == 0);
        assert_eq!(leader.voters.latest().kraft_version, max_kraft_version);
    }
}

#[test]
fn static_voter_reports_its_entry_to_the_leader() {
    let settings = settings(3, false);
    let epoch = LeaderEpoch(1);
    let voter = settings.local_replica.clone();
    let voters = VoterHistory::new(Offset::NONE, settings.voters.clone());
    let state = ElectionState {
        epoch,
        leader: Some(NodeId(2)),
        ..ElectionState::unattached(vec![])
    };
    let log = LogEpochs::new(EpochEnd::EMPTY, [], Offset::ZERO);
    let mut follower = Quorum::new(settings, state, log, voters);
    step_at(&mut follower, 0, RaftInput::Tick);

    let mut out = Vec::new();
    follower.send_voter_change(&mut out);

    let update = RaftOutput::SendRequest {
        to: NodeId(2),
        request: Request::ChangeVoters(VoterChange::Update { epoch, voter }),
    };
    assert_eq!(out, [update]);
}
