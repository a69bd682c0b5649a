use super::*;

const START: Timestamp = Timestamp(1_790_000_000_000);
const HOUR_MS: i64 = 3_600_000;
const DAY_MS: i64 = 24 * HOUR_MS;
const MONTH_MS: i64 = 30 * DAY_MS;

/// A node whose clock is `error_ms` ahead of the true time.
struct Node {
    votes: ClockVotes,
    others: OtherNodes,
    now: MonotonicTime,
    error_ms: i64,
}

impl Node {
    /// Starts a node that has been down for `downtime_ms`.
    fn boot(error_ms: i64, downtime_ms: i64, others: OtherNodes) -> Node {
        let now = MonotonicTime(0);
        let last_stored = Some(START.plus_millis(-downtime_ms));
        let mut node = Node {
            votes: ClockVotes::new(now, START.plus_millis(error_ms), last_stored),
            others,
            now,
            error_ms,
        };

        node.wait(0);
        node
    }

    fn true_time(&self) -> Timestamp {
        START.plus_millis(millis(self.now))
    }

    fn wall(&self) -> Timestamp {
        self.true_time().plus_millis(self.error_ms)
    }

    fn wait(&mut self, duration_ms: i64) {
        self.now = self.now.plus_millis(duration_ms);
        self.votes.update(self.now, self.wall(), self.others);
    }

    /// Hears nodes 2, 3 and so on, whose clocks have these errors.
    fn hear(&mut self, errors_ms: &[i64]) {
        for (id, error_ms) in (2..).zip(errors_ms) {
            let time = self.true_time().plus_millis(*error_ms);
            self.votes.on_heard(NodeId(id), time, self.now);
        }
        self.wait(0);
    }

    fn time(&self) -> ClusterTime {
        self.votes.bounds().time_at(self.now, self.wall())
    }

    /// Returns the errors of the expiry time and of the stamp.
    fn errors_ms(&self) -> (i64, i64) {
        let error_ms = |time: Timestamp| time.millis_since(self.true_time());
        (error_ms(self.time().expiry), error_ms(self.time().stamp))
    }

    fn problem(&self) -> Option<ClockProblem> {
        self.votes.problem(self.now, self.wall())
    }
}

#[test]
fn one_wrong_clock_among_three_or_more_has_no_effect() {
    for count in 3..=6 {
        for wrong in 0..count {
            for error_ms in [MONTH_MS, -MONTH_MS] {
                let mut errors_ms = vec![0; count];
                errors_ms[wrong] = error_ms;

                let mut node = Node::boot(errors_ms[0], 0, OtherNodes::Expected);
                node.hear(&errors_ms[1..]);

                let outvoted = ClockProblem::Outvoted { ahead_ms: error_ms };
                assert_eq!(node.errors_ms(), (0, 0), "{errors_ms:?}");
                assert_eq!(node.problem(), (wrong == 0).then_some(outvoted));
            }
        }
    }
}

#[test]
fn two_clocks_expire_by_the_earlier_and_stamp_with_the_later() {
    for (own, other) in [(MONTH_MS, 0), (0, MONTH_MS), (-MONTH_MS, 0), (0, -MONTH_MS)] {
        let mut node = Node::boot(own, 0, OtherNodes::Expected);
        node.hear(&[other]);
        node.wait(10 * DAY_MS);

        let ahead_ms = own - other;
        assert_eq!(node.errors_ms(), (own.min(other), own.max(other)));
        assert_eq!(node.problem(), Some(ClockProblem::Disputed { ahead_ms }));
    }
}

#[test]
fn clock_that_agrees_with_the_others_is_used_unchanged() {
    let mut node = Node::boot(700, 0, OtherNodes::Expected);
    node.hear(&[-2_000, 0]);

    assert_eq!((node.errors_ms(), node.problem()), ((700, 700), None));
}

#[test]
fn node_that_boots_first_expires_nothing_until_it_hears_another() {
    let mut node = Node::boot(MONTH_MS, 0, OtherNodes::Expected);
    assert_eq!((node.time().expiry, node.problem()), (Timestamp(0), None));

    node.wait(10 * DAY_MS);
    assert_eq!(node.time().expiry, Timestamp(0));
    assert_eq!(node.problem(), Some(ClockProblem::Unconfirmed));

    node.hear(&[0]);
    assert_eq!(node.time().expiry, node.true_time());
}

#[test]
fn slow_node_that_boots_first_stamps_no_earlier_than_its_metadata() {
    let node = Node::boot(-MONTH_MS, HOUR_MS, OtherNodes::Expected);

    assert_eq!(node.errors_ms().1, -HOUR_MS);
}

#[test]
fn jump_has_no_effect_before_the_next_update() {
    for others in [OtherNodes::Absent, OtherNodes::Expected] {
        let mut node = Node::boot(0, 0, others);
        node.hear(&[0]);

        node.error_ms = MONTH_MS;
        assert_eq!(node.errors_ms().0, 0);

        node.error_ms = -MONTH_MS;
        assert_eq!(node.errors_ms().1, 0);
    }
}

#[test]
fn reading_of_a_node_that_has_left_loses_its_vote() {
    let mut node = Node::boot(0, 0, OtherNodes::Expected);
    node.hear(&[0, MONTH_MS]);
    node.wait(60_000);
    node.hear(&[MONTH_MS]);

    assert_eq!(node.errors_ms().0, 0, "node 3 must not confirm node 2");
}

#[test]
fn lone_node_trusts_its_clock_at_startup_and_holds_back_for_a_day_after_a_jump() {
    let mut node = Node::boot(0, MONTH_MS, OtherNodes::Absent);
    assert_eq!((node.errors_ms(), node.problem()), ((0, 0), None));

    node.error_ms = MONTH_MS;
    node.wait(0);
    node.wait(DAY_MS - 1);
    let jumped = ClockProblem::Jumped { ahead_ms: MONTH_MS };
    assert_eq!(node.errors_ms(), (0, MONTH_MS));
    assert_eq!(node.problem(), Some(jumped));

    node.wait(1);
    assert_eq!(node.errors_ms(), (MONTH_MS, MONTH_MS));
    assert_eq!(node.problem(), None);
}

#[test]
fn correcting_a_jump_ends_the_hold() {
    for error_ms in [MONTH_MS, -MONTH_MS] {
        let mut node = Node::boot(0, 0, OtherNodes::Absent);
        node.error_ms = error_ms;
        node.wait(HOUR_MS);

        node.error_ms = 0;
        assert_eq!((node.errors_ms(), node.problem()), ((0, 0), None));
    }
}

#[test]
fn node_among_silent_ones_expires_data_but_takes_a_long_downtime_for_a_jump() {
    let restarted = Node::boot(0, HOUR_MS - 1, OtherNodes::Silent);
    assert_eq!((restarted.errors_ms(), restarted.problem()), ((0, 0), None));

    let mut wrong = Node::boot(MONTH_MS, 0, OtherNodes::Silent);
    wrong.wait(DAY_MS - 1);
    assert_eq!(wrong.errors_ms().0, 0);

    wrong.wait(1);
    assert_eq!(wrong.errors_ms().0, MONTH_MS);
}
