//! A randomized test harness that every coordinator state machine must pass. It runs random operations on a shard with
//! an in-memory log, interleaved with appends, commits, clock advances and restarts.
//!
//! It checks that:
//!
//! - A request gets at most one response, and only after all records produced before that response are committed.
//! - No due timer is left unfired.
//! - Replaying the log produces the same state as the running state machine has.

use crate::{
    BatchKind, CurrentTime, Effects, PendingRequestId, RecordOrigin, Shard, StagedBatch,
    StateMachine,
};
use std::collections::BTreeMap;
use types::{MonotonicTime, Offset, SeededRng, Timestamp};

/// Drives a state machine in the test harness.
pub trait TestDriver {
    /// The machine under test.
    type Machine: StateMachine;

    /// Creates a machine with empty state.
    fn new_machine(&mut self) -> Self::Machine;

    /// Runs a randomly chosen request against `machine`. The response must use `ticket` as its request ID.
    fn send_random_request(
        &mut self,
        rng: &mut SeededRng,
        machine: &mut Self::Machine,
        now: CurrentTime,
        ticket: PendingRequestId,
        effects: &mut Effects<Self::Machine>,
    );

    /// Receives a response.
    fn on_response(
        &mut self,
        ticket: PendingRequestId,
        reply: Result<<Self::Machine as StateMachine>::Reply, types::ApiError>,
    );

    /// Receives a post-commit action. All records produced before the action was requested are committed by now.
    fn on_action(&mut self, action: <Self::Machine as StateMachine>::PostCommitAction);

    /// Called after a simulated restart, once the state machine has been reloaded from its log. By then, all waiting
    /// requests have failed and all sessions have been reset.
    fn on_restart(&mut self);

    /// Checks that a machine replayed from the log has the same state as the live one.
    ///
    /// # Errors
    ///
    /// Returns a description of the difference.
    fn check_same_state(&self, live: &Self::Machine, folded: &Self::Machine) -> Result<(), String>;
}

struct InMemoryLog<R> {
    /// The log's entries, each with the kind of its batch. The record is `None` for a transaction marker.
    entries: Vec<(Option<R>, BatchKind)>,
    committed: usize,
}

impl<R> InMemoryLog<R> {
    fn append(&mut self, batch: StagedBatch<R>) {
        let StagedBatch { records, kind } = batch;
        match kind {
            BatchKind::End(_) => self.entries.push((None, kind)),
            _ => self
                .entries
                .extend(records.into_iter().map(|record| (Some(record), kind))),
        }
    }
}

/// Runs the randomized test with the given seed for `steps` iterations, each of which performs one random action.
///
/// # Panics
///
/// Panics if a check fails. The message includes the seed and the iteration number.
pub fn run_random_steps<S: TestDriver>(script: &mut S, seed: u64, steps: usize) {
    let mut rng = SeededRng::new(seed);
    let mut log = InMemoryLog {
        entries: Vec::new(),
        committed: 0,
    };
    let mut now = CurrentTime {
        monotonic: MonotonicTime(0),
        wall: Timestamp(1_700_000_000_000),
        correction: crate::ClockCorrection::NONE,
    };
    let mut shard = Shard::new(script.new_machine());
    shard.finish_loading(now, Offset::ZERO, Offset::ZERO);
    // For each pending request, the number of records that the state machine had produced before the request arrived.
    let mut open: BTreeMap<PendingRequestId, usize> = BTreeMap::new();
    for step in 0..steps {
        let context = || format!("seed {seed}, step {step}");
        match rng.below(100) {
            0..70 => {
                let ticket = PendingRequestId(step as u64);
                open.insert(ticket, log.entries.len() + shard.unappended_change_count());
                shard.run_operation(|machine, effects| {
                    script.send_random_request(&mut rng, machine, now, ticket, effects)
                });
            }
            70..90 => {
                log.committed = log.entries.len();
                shard.on_high_watermark(count_to_offset(log.committed));
            }
            90..98 => {
                let ms = 1 << rng.below(16);
                now = CurrentTime {
                    monotonic: now.monotonic.plus_millis(ms),
                    wall: now.wall.plus_millis(ms),
                    correction: crate::ClockCorrection::NONE,
                };
                shard.tick(now);
                assert!(
                    shard.next_deadline().is_none_or(|at| at > now.monotonic),
                    "{}: a due timer was not fired",
                    context()
                );
            }
            _ => {
                append_all(&mut shard, &mut log);
                let folded = replay_log(script, &log, now);
                if let Err(reason) =
                    script.check_same_state(shard.state_machine(), folded.state_machine())
                {
                    panic!(
                        "{}: the replayed state differs from the live state: {reason}",
                        context()
                    );
                }
                shard = folded;
                open.clear();
                script.on_restart();
            }
        }
        if let Some(batch) = shard.take_batch() {
            log.append(batch);
            shard.on_appended(count_to_offset(log.entries.len()));
        }
        for release in shard.take_ready_responses() {
            let decided = open.remove(&release.request_id);
            let decided = decided.unwrap_or_else(|| {
                panic!("{}: {:?} got two responses", context(), release.request_id)
            });
            assert!(
                decided <= log.committed,
                "{}: {:?} got its response before the commit",
                context(),
                release.request_id
            );
            script.on_response(release.request_id, release.reply);
        }
        shard
            .take_actions()
            .into_iter()
            .for_each(|action| script.on_action(action));
    }
}

fn count_to_offset(count: usize) -> Offset {
    Offset(i64::try_from(count).expect("the record count should fit in an i64"))
}

fn append_all<M: StateMachine>(shard: &mut Shard<M>, log: &mut InMemoryLog<M::Record>) {
    while shard.unappended_change_count() > 0 {
        shard.on_high_watermark(count_to_offset(log.entries.len()));
        let batch = shard
            .take_batch()
            .expect("a staged batch should be available once everything is committed");
        log.append(batch);
        shard.on_appended(count_to_offset(log.entries.len()));
    }
    log.committed = log.entries.len();
}

fn replay_log<S: TestDriver>(
    script: &mut S,
    log: &InMemoryLog<<S::Machine as StateMachine>::Record>,
    now: CurrentTime,
) -> Shard<S::Machine> {
    let mut shard = Shard::new(script.new_machine());
    for (at, (record, kind)) in log.entries.iter().enumerate() {
        match (record, *kind) {
            (_, BatchKind::End(end)) => shard.load_transaction_end(end.transaction.0, end.outcome),
            (Some(record), BatchKind::InTransaction(transaction)) => {
                shard.replay_record(
                    record,
                    RecordOrigin::Replayed {
                        offset: count_to_offset(at),
                        transaction: Some(transaction),
                    },
                );
            }
            (Some(record), BatchKind::NonTransactional) => {
                shard.replay_record(
                    record,
                    RecordOrigin::Replayed {
                        offset: count_to_offset(at),
                        transaction: None,
                    },
                );
            }
            (None, _) => unreachable!("only a transaction marker has no record"),
        }
    }
    shard.finish_loading(
        now,
        count_to_offset(log.entries.len()),
        count_to_offset(log.entries.len()),
    );
    shard
}
