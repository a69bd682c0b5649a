//! Votes of a node that is catching up, and the detection of lost metadata (RFC 0007).

use super::*;
use crate::SnapshotId;
use record::{BatchBuilder, BatchOptions, NewRecord};

fn position(epoch: i32, end: i64) -> EpochEnd {
    EpochEnd {
        epoch: LeaderEpoch(epoch),
        end: Offset(end),
    }
}

/// Node 1 of a static quorum.
struct TestNode {
    quorum: Quorum,
    now: MonotonicTime,
}

impl TestNode {
    /// Starts a node whose log has one epoch and ends at `log_end`.
    fn start(voters: i32, log_end: EpochEnd, committed: EpochEnd) -> TestNode {
        let settings = settings(voters, false);
        let history = VoterHistory::new(Offset::NONE, settings.voters.clone());
        let log = LogEpochs::new(
            EpochEnd::EMPTY,
            [(log_end.epoch, Offset::ZERO)],
            log_end.end,
        );

        let mut quorum = Quorum::new(settings, ElectionState::unattached(vec![]), log, history);
        quorum.restore_committed_position(committed);

        let mut node = TestNode {
            quorum,
            now: MonotonicTime(0),
        };
        node.step(RaftInput::LogDurableUpTo(log_end.end));
        node
    }

    fn catching_up(voters: i32, log_end: EpochEnd, committed: EpochEnd) -> TestNode {
        let mut node = TestNode::start(voters, log_end, committed);
        node.quorum.start_catching_up();
        node
    }

    fn step(&mut self, input: RaftInput) -> Vec<RaftOutput> {
        let mut out = Vec::new();
        self.quorum.step(self.now, Timestamp(0), input, &mut out);
        out
    }

    fn request(&mut self, from: i32, request: Request) -> Vec<RaftOutput> {
        self.step(RaftInput::Request {
            from: NodeId(from),
            id: RequestId(1),
            request,
        })
    }

    fn vote_request(&self, log_end: EpochEnd) -> VoteRequest {
        VoteRequest {
            epoch: LeaderEpoch(self.quorum.epoch().0.max(9) + 1),
            directory_id: Uuid(7),
            voter_directory_id: Uuid::ZERO,
            log_end,
            pre_vote: false,
        }
    }

    fn grants_vote(&mut self, from: i32, log_end: EpochEnd) -> bool {
        let out = self.request(from, Request::Vote(self.vote_request(log_end)));
        out.iter().any(|output| {
            matches!(output, RaftOutput::Respond { response: Response::Vote(vote), .. } if vote.granted)
        })
    }

    fn receive_pre_vote(&mut self, from: i32, log_end: EpochEnd) -> Vec<RaftOutput> {
        let request = VoteRequest {
            pre_vote: true,
            ..self.vote_request(log_end)
        };
        self.request(from, Request::Vote(request))
    }

    /// Starts a node with an empty disk in `epoch`, whose pre-vote voter 2 has granted.
    fn empty_with_majority(epoch: i32) -> TestNode {
        let mut node = TestNode::catching_up(3, EpochEnd::EMPTY, EpochEnd::EMPTY);
        node.quorum
            .become_unattached(LeaderEpoch(epoch), &mut Vec::new());
        node.tick_at_next_deadline();
        node.answer_pre_vote(2, true);
        node
    }

    fn tick_at_next_deadline(&mut self) {
        self.now = self.quorum.next_deadline().unwrap();
        self.step(RaftInput::Tick);
    }

    fn answer_pre_vote(&mut self, from: i32, granted: bool) {
        let response = Response::Vote(VoteResponse {
            epoch: self.quorum.epoch(),
            leader: None,
            granted,
            pre_vote: true,
        });
        let from = NodeId(from);
        self.step(RaftInput::Response { from, response });
    }

    fn follow(&mut self, epoch: i32) {
        let epoch = LeaderEpoch(epoch);
        self.request(2, Request::BeginQuorumEpoch { epoch });
    }

    /// Returns an empty response from leader 2 to the latest fetch.
    fn response(&self) -> FetchResponse {
        FetchResponse {
            correlation: self.quorum.correlation,
            epoch: self.quorum.epoch(),
            leader: Some(NodeId(2)),
            high_watermark: Offset::NONE,
            diverging: None,
            snapshot: None,
            records: Vec::new(),
        }
    }

    fn receive(&mut self, response: FetchResponse) -> Vec<RaftOutput> {
        self.step(RaftInput::Response {
            from: NodeId(2),
            response: Response::Fetch(response),
        })
    }

    /// Fetches and syncs the records up to `end`.
    fn fetch(&mut self, end: EpochEnd, high_watermark: i64) -> Vec<RaftOutput> {
        let base_offset = self.quorum.log_end();
        let mut batch = BatchBuilder::new(BatchOptions {
            base_offset,
            leader_epoch: end.epoch,
            ..BatchOptions::default()
        });
        for _ in base_offset.0..end.end.0 {
            batch.append(&NewRecord::default());
        }

        let mut out = self.receive(FetchResponse {
            high_watermark: Offset(high_watermark),
            records: batch.build(),
            ..self.response()
        });
        out.extend(self.step(RaftInput::LogDurableUpTo(end.end)));
        out
    }
}

#[test]
fn empty_voter_waits_for_the_logs_of_all_other_voters() {
    let stale = position(1, 5);
    let complete = position(1, 9);
    let mut unrestricted = TestNode::start(3, EpochEnd::EMPTY, EpochEnd::EMPTY);
    assert!(unrestricted.grants_vote(2, stale));

    let mut node = TestNode::catching_up(3, EpochEnd::EMPTY, EpochEnd::EMPTY);
    node.receive_pre_vote(2, stale);
    assert!(!node.grants_vote(2, stale));
    assert!(
        !node.grants_vote(3, EpochEnd::EMPTY),
        "the cluster is not new"
    );

    node.receive_pre_vote(3, complete);
    assert!(!node.grants_vote(2, stale));
    assert!(node.grants_vote(3, complete));
}

#[test]
fn two_empty_voters_do_not_form_a_cluster_beside_a_voter_that_has_one() {
    let mut node = TestNode::empty_with_majority(7);
    node.answer_pre_vote(3, false);

    for _ in 0..10 {
        assert_eq!(node.quorum.epoch(), LeaderEpoch(7));
        node.tick_at_next_deadline();
    }
}

#[test]
fn new_cluster_forms_once_the_third_voter_is_empty_or_unreachable() {
    let outcomes: [fn(&mut TestNode); 5] = [
        |node| node.answer_pre_vote(3, true),
        |node| node.answer_pre_vote(3, false),
        |node| drop(node.step(RaftInput::RequestFailed(NodeId(3)))),
        |node| drop(node.step(RaftInput::PeerExited(NodeId(3)))),
        TestNode::tick_at_next_deadline,
    ];

    for outcome in outcomes {
        let mut node = TestNode::empty_with_majority(0);
        assert_eq!(node.quorum.role().name(), "prospective");

        outcome(&mut node);
        assert_eq!(node.quorum.role().name(), "candidate");
    }
}

#[test]
fn voter_of_the_first_election_reelects_a_leader_that_crashed_after_its_first_append() {
    let mut node = TestNode::catching_up(3, EpochEnd::EMPTY, EpochEnd::EMPTY);

    assert!(node.grants_vote(2, EpochEnd::EMPTY));
    assert!(node.grants_vote(2, position(10, 1)));
}

#[test]
fn voter_with_part_of_the_log_does_not_vote_until_it_has_caught_up() {
    let mut node = TestNode::catching_up(3, EpochEnd::EMPTY, EpochEnd::EMPTY);
    node.follow(1);
    assert!(
        !node
            .fetch(position(1, 4), 9)
            .contains(&RaftOutput::CaughtUp)
    );

    let mut interrupted = TestNode {
        quorum: node.quorum.clone(),
        now: node.now,
    };
    assert!(!interrupted.grants_vote(3, position(1, 5)));

    assert!(
        node.fetch(position(1, 9), 9)
            .contains(&RaftOutput::CaughtUp)
    );
    assert!(node.grants_vote(3, position(1, 9)));
}

#[test]
fn voter_with_part_of_the_log_does_not_count_its_own_vote() {
    let mut node = TestNode::catching_up(3, position(1, 4), EpochEnd::EMPTY);
    node.step(RaftInput::Tick);
    node.now = node.quorum.next_deadline().unwrap();
    node.step(RaftInput::Tick);

    let epoch = node.quorum.epoch();
    let mut epoch_after_grant = |from| {
        let response = Response::Vote(VoteResponse {
            epoch,
            leader: None,
            granted: true,
            pre_vote: true,
        });
        node.step(RaftInput::Response { from, response });
        node.quorum.epoch()
    };

    assert_eq!(epoch_after_grant(NodeId(2)), epoch);
    assert!(epoch_after_grant(NodeId(3)) > epoch);
}

#[test]
fn loss_is_reported_if_no_voter_has_the_committed_records() {
    let committed = position(2, 9);
    let lost = RaftOutput::MetadataLost(committed);

    let mut sole_voter = TestNode::start(1, position(1, 5), committed);
    assert!(sole_voter.step(RaftInput::Tick).contains(&lost));
    assert!(!sole_voter.quorum.is_leader());

    let mut node = TestNode::catching_up(3, EpochEnd::EMPTY, committed);
    assert!(!node.grants_vote(2, EpochEnd::EMPTY));
    assert!(!node.receive_pre_vote(2, position(1, 5)).contains(&lost));
    assert!(node.receive_pre_vote(3, position(1, 5)).contains(&lost));
}

#[test]
fn restarted_node_does_not_truncate_committed_records() {
    let committed = position(1, 7);
    for (end, expected) in [
        (5, RaftOutput::MetadataLost(committed)),
        (7, RaftOutput::Truncate(Offset(7))),
    ] {
        let mut node = TestNode::start(3, position(1, 9), committed);
        node.follow(2);

        let out = node.receive(FetchResponse {
            diverging: Some(position(1, end)),
            ..node.response()
        });
        assert_eq!(out[0], expected);
    }
}

#[test]
fn snapshot_must_be_able_to_include_the_committed_records() {
    let committed = position(1, 9);
    for (snapshot, is_lost) in [(position(2, 8), true), (position(2, 10), false)] {
        let mut node = TestNode::start(3, committed, committed);
        node.follow(2);

        let out = node.receive(FetchResponse {
            snapshot: Some(SnapshotId::from(snapshot)),
            ..node.response()
        });
        assert_eq!(
            out == [RaftOutput::MetadataLost(committed)],
            is_lost,
            "{out:?}"
        );
    }
}

#[test]
fn snapshot_of_a_previous_leader_does_not_replace_the_log() {
    let log_end = position(1, 9);
    let snapshot = SnapshotId::from(position(2, 20));
    for (leader_changes, expected_end) in [(false, Offset(20)), (true, log_end.end)] {
        let mut node = TestNode::start(3, log_end, log_end);
        node.follow(2);
        node.receive(FetchResponse {
            snapshot: Some(snapshot),
            ..node.response()
        });
        if leader_changes {
            node.follow(3);
        }

        node.step(RaftInput::SnapshotLoaded {
            snapshot,
            voters: None,
        });
        assert_eq!(node.quorum.log_end(), expected_end);
    }
}

#[test]
fn fetched_batch_must_start_at_the_log_end() {
    let log_end = position(1, 9);
    for (base_offset, expected_end) in [(8, 9), (9, 11), (10, 9)] {
        let mut node = TestNode::start(3, log_end, log_end);
        node.follow(1);
        let mut batch = BatchBuilder::new(BatchOptions {
            base_offset: Offset(base_offset),
            leader_epoch: log_end.epoch,
            ..BatchOptions::default()
        });
        batch.append(&NewRecord::default());
        batch.append(&NewRecord::default());

        node.receive(FetchResponse {
            records: batch.build(),
            ..node.response()
        });
        assert_eq!(node.quorum.log_end(), Offset(expected_end), "{base_offset}");
    }
}

#[test]
fn log_that_is_fetched_again_must_have_the_committed_records() {
    let committed = position(1, 9);
    let lost = RaftOutput::MetadataLost(committed);
    for (first_epoch_end, is_lost) in [(5, true), (9, false)] {
        let mut node = TestNode::catching_up(3, EpochEnd::EMPTY, committed);
        node.follow(2);

        assert!(!node.fetch(position(1, first_epoch_end), 12).contains(&lost));
        assert_eq!(node.fetch(position(2, 12), 12).contains(&lost), is_lost);
    }
}

#[test]
fn leader_whose_log_ends_before_the_committed_records_has_lost_metadata() {
    let committed = position(2, 9);
    for (fetched, high_watermark, is_lost) in [
        (position(2, 5), 5, true),
        // The leader has more records to send.
        (position(2, 5), 9, false),
        // The leader has not committed a record of its own epoch, so its high watermark may be out of date.
        (position(1, 5), 5, false),
    ] {
        let mut node = TestNode::catching_up(3, EpochEnd::EMPTY, committed);
        node.follow(2);

        let out = node.fetch(fetched, high_watermark);
        let is_reported = out.contains(&RaftOutput::MetadataLost(committed));
        assert_eq!(is_reported, is_lost, "{fetched:?}, {high_watermark}");
    }
}

#[test]
fn leader_that_stays_in_an_older_epoch_has_lost_metadata() {
    let committed = position(5, 9);
    let mut node = TestNode::start(3, committed, committed);
    node.follow(5);

    let mut is_lost = Vec::new();
    for _ in 0..13 {
        let out = node.receive(FetchResponse {
            epoch: LeaderEpoch(1),
            ..node.response()
        });
        is_lost.push(out.contains(&RaftOutput::MetadataLost(committed)));
        node.now = node.now.plus_millis(1_000);
    }

    assert_eq!(is_lost.iter().position(|lost| *lost), Some(12));
    assert_eq!(node.quorum.leader(), None);
}
