//! A randomized test harness that every machine must pass. It runs random decisions on a shard with an in-memory log,
//! interleaved with appends, commits, clock advances and restarts.
//!
//! It checks that:
//!
//! - A request gets at most one response, and only after everything decided before it is committed.
//! - No due timer is left unfired.
//! - Replaying the log produces the live machine's state.

use crate::{BatchKind, Effects, Machine, Now, Origin, PendingRequestId, Shard, StagedBatch};
use std::collections::BTreeMap;
use types::{Monotonic, Offset, SeededRng, Timestamp};

/// Drives a machine in the test harness.
pub trait Script {
    /// The machine under test.
    type Machine: Machine;

    /// Creates a machine with empty state.
    fn machine(&mut self) -> Self::Machine;

    /// Makes a random request, whose response must go to `ticket`.
    fn act(
        &mut self,
        rng: &mut SeededRng,
        machine: &mut Self::Machine,
        now: Now,
        ticket: PendingRequestId,
        effects: &mut Effects<Self::Machine>,
    );

    /// Receives a response.
    fn hear(&mut self, ticket: PendingRequestId, reply: Result<<Self::Machine as Machine>::Reply, types::Refusal>);

    /// Receives a post-commit action. Everything decided before it is committed.
    fn carry_out(&mut self, errand: <Self::Machine as Machine>::Errand);

    /// Called after the shard is reloaded from its log. Waiting requests have failed and sessions start over.
    fn restarted(&mut self);

    /// Checks that a machine replayed from the log has the same state as the live one.
    ///
    /// # Errors
    ///
    /// Returns a description of the difference.
    fn compare(&self, live: &Self::Machine, folded: &Self::Machine) -> Result<(), String>;
}

struct Log<R> {
    /// `None` for a marker.
    entries: Vec<(Option<R>, BatchKind)>,
    committed: usize,
}

impl<R> Log<R> {
    fn append(&mut self, batch: StagedBatch<R>) {
        let StagedBatch { records, kind } = batch;
        match kind {
            BatchKind::End(_) => self.entries.push((None, kind)),
            _ => self.entries.extend(records.into_iter().map(|record| (Some(record), kind))),
        }
    }
}

/// Runs `steps` random steps with the given seed.
///
/// # Panics
///
/// Panics if a check fails. The message includes the seed and the step.
pub fn play<S: Script>(script: &mut S, seed: u64, steps: usize) {
    let mut rng = SeededRng::new(seed);
    let mut log = Log { entries: Vec::new(), committed: 0 };
    let mut now = Now { mono: Monotonic(0), wall: Timestamp(1_700_000_000_000) };
    let mut shard = Shard::new(script.machine());
    shard.open(now, Offset::ZERO, Offset::ZERO);
    // For each pending request, the number of records decided before it arrived.
    let mut open: BTreeMap<PendingRequestId, usize> = BTreeMap::new();
    for step in 0..steps {
        let place = || format!("seed {seed}, step {step}");
        match rng.below(100) {
            0..70 => {
                let ticket = PendingRequestId(step as u64);
                open.insert(ticket, log.entries.len() + shard.staged());
                shard.decide(|machine, effects| script.act(&mut rng, machine, now, ticket, effects));
            }
            70..90 => {
                log.committed = log.entries.len();
                shard.on_high_watermark(offset(log.committed));
            }
            90..98 => {
                let ms = 1 << rng.below(16);
                now = Now { mono: now.mono.plus_millis(ms), wall: now.wall.plus_millis(ms) };
                shard.tick(now);
                assert!(shard.next_deadline().is_none_or(|at| at > now.mono), "{}: a deadline is left behind", place());
            }
            _ => {
                append_all(&mut shard, &mut log);
                let folded = fold(script, &log, now);
                if let Err(why) = script.compare(shard.machine(), folded.machine()) {
                    panic!("{}: the log tells another state: {why}", place());
                }
                shard = folded;
                open.clear();
                script.restarted();
            }
        }
        if let Some(batch) = shard.take_batch() {
            log.append(batch);
            shard.on_appended(offset(log.entries.len()));
        }
        for release in shard.take_releases() {
            let decided = open.remove(&release.ticket);
            let decided = decided.unwrap_or_else(|| panic!("{}: {:?} is answered twice", place(), release.ticket));
            assert!(decided <= log.committed, "{}: {:?} is answered before its time", place(), release.ticket);
            script.hear(release.ticket, release.reply);
        }
        shard.take_errands().into_iter().for_each(|errand| script.carry_out(errand));
    }
}

fn offset(count: usize) -> Offset {
    Offset(i64::try_from(count).expect("few records"))
}

fn append_all<M: Machine>(shard: &mut Shard<M>, log: &mut Log<M::Record>) {
    while shard.staged() > 0 {
        shard.on_high_watermark(offset(log.entries.len()));
        let batch = shard.take_batch().expect("what is staged can be taken when everything is committed");
        log.append(batch);
        shard.on_appended(offset(log.entries.len()));
    }
    log.committed = log.entries.len();
}

fn fold<S: Script>(script: &mut S, log: &Log<<S::Machine as Machine>::Record>, now: Now) -> Shard<S::Machine> {
    let mut shard = Shard::new(script.machine());
    for (at, (record, kind)) in log.entries.iter().enumerate() {
        match (record, *kind) {
            (_, BatchKind::End(end)) => shard.load_transaction_end(end.transaction.0, end.outcome),
            (Some(record), BatchKind::InTransaction(transaction)) => {
                shard.load(record, Origin::Loaded { offset: offset(at), transaction: Some(transaction) });
            }
            (Some(record), BatchKind::Plain) => {
                shard.load(record, Origin::Loaded { offset: offset(at), transaction: None });
            }
            (None, _) => unreachable!("only a marker has no record"),
        }
    }
    shard.open(now, offset(log.entries.len()), offset(log.entries.len()));
    shard
}
