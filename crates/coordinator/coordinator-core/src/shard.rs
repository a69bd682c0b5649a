//! The only writer of one partition: stages what the machine decides, holds replies until what they rest on is
//! committed.

use crate::{Change, Deadlines, Effects, Machine, Now, Origin, Outcome, Ticket, Transaction, TransactionEnd};
use std::collections::VecDeque;
use std::fmt;
use types::{Monotonic, Offset, ProducerId, Refusal};

/// Bytes of records that are taken into one batch. More wait for the next, unless they belong together.
const BATCH_BYTES_MAX: usize = 512 * 1024;

/// A reply that may be given.
#[derive(Debug)]
pub struct Release<R> {
    /// The request.
    pub ticket: Ticket,
    /// Its reply.
    pub reply: Result<R, Refusal>,
}

/// The kind of records in a batch of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchKind {
    /// Records that count at once.
    Plain,
    /// Records of a transaction.
    InTransaction(Transaction),
    /// The marker that ends a transaction.
    End(TransactionEnd),
}

/// Records to append as one batch, in order.
#[derive(Debug)]
pub struct StagedBatch<R> {
    /// None for the end of a transaction, else at least one.
    pub records: Vec<R>,
    /// The kind of its records.
    pub kind: BatchKind,
}

/// The event that a held reply waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Hold {
    /// This many records, counted since the shard opened, must have been appended, and then committed.
    Staged(u64),
    /// This offset must be committed.
    Until(Offset),
}

/// A change that is decided and applied, not appended.
struct Staged<R> {
    /// `None` for the end of a transaction.
    record: Option<R>,
    kind: BatchKind,
    /// A batch may end here: those before it that belong to it have come.
    ends_part: bool,
}

/// Something that waits for a commit.
enum Held<M: Machine> {
    Reply(Release<M::Reply>),
    Errand(M::Errand),
}

/// A machine and what is between it and its log.
pub struct Shard<M: Machine> {
    machine: M,
    timers: Deadlines<M::Timer>,
    staged: VecDeque<Staged<M::Record>>,
    /// How many changes were staged, and how many of those appended, since the shard opened.
    staged_count: u64,
    appended_count: u64,
    /// So many of the staged ones need not wait for a commit before they are appended.
    released_count: u64,
    /// Records of a batch that was taken and not yet reported.
    taken: u64,
    /// In order of what they wait for.
    held: VecDeque<(Hold, Held<M>)>,
    ready: Vec<Release<M::Reply>>,
    errands: Vec<M::Errand>,
    log_end: Offset,
    high_watermark: Offset,
}

impl<M: Machine> Shard<M> {
    /// A shard that has folded nothing in yet.
    pub fn new(machine: M) -> Self {
        Self {
            machine,
            timers: Deadlines::default(),
            staged: VecDeque::new(),
            staged_count: 0,
            appended_count: 0,
            released_count: 0,
            taken: 0,
            held: VecDeque::new(),
            ready: Vec::new(),
            errands: Vec::new(),
            log_end: Offset::ZERO,
            high_watermark: Offset::ZERO,
        }
    }

    /// Folds in a record of the log, while loading.
    pub fn load(&mut self, record: &M::Record, origin: Origin) {
        self.machine.apply(record, origin);
    }

    /// Folds in a transaction's end of the log, while loading.
    pub fn load_transaction_end(&mut self, producer: ProducerId, outcome: Outcome) {
        self.machine.end_transaction(producer, outcome);
    }

    /// Loading is done up to `log_end`. Call before the first decision.
    pub fn open(&mut self, now: Now, log_end: Offset, high_watermark: Offset) {
        self.log_end = log_end;
        self.high_watermark = high_watermark;
        let mut effects = Effects::default();
        self.machine.on_loaded(now, &mut effects);
        self.carry_out(effects);
    }

    /// The machine, to look at. Its state may be uncommitted: replies go through [`Effects::reply`].
    pub fn machine(&self) -> &M {
        &self.machine
    }

    /// Lets the machine decide, applies what it decided and stages it.
    pub fn decide<T>(&mut self, decide: impl FnOnce(&mut M, &mut Effects<M>) -> T) -> T {
        let mut effects = Effects::default();
        let said = decide(&mut self.machine, &mut effects);
        self.carry_out(effects);
        said
    }

    fn carry_out(&mut self, effects: Effects<M>) {
        let Effects { changes, parts, replies, timers, errands } = effects;
        let count = changes.len();
        let mut parts = parts.into_iter().chain([count]).peekable();
        for (at, change) in changes.into_iter().enumerate() {
            let (record, kind) = self.apply(change);
            while parts.next_if(|end| *end <= at).is_some() {}
            self.staged.push_back(Staged { record, kind, ends_part: parts.peek() == Some(&(at + 1)) });
            self.staged_count += 1;
            // The partition answers questions about transactions, so all that was decided has to stand in it.
            if kind != BatchKind::Plain {
                self.released_count = self.staged_count;
            }
        }
        for (timer, at) in timers {
            self.timers.wake(timer, at);
        }
        let hold = if self.staged_count > self.appended_count {
            Hold::Staged(self.staged_count)
        } else {
            Hold::Until(self.log_end)
        };
        let all = replies.into_iter().map(Held::Reply).chain(errands.into_iter().map(Held::Errand));
        for held in all {
            if hold == Hold::Until(self.log_end) && self.log_end <= self.high_watermark {
                self.release(held);
            } else {
                self.held.push_back((hold, held));
            }
        }
    }

    fn apply(&mut self, change: Change<M::Record>) -> (Option<M::Record>, BatchKind) {
        match change {
            Change::Record { record, is_applied, transaction } => {
                if !is_applied {
                    self.machine.apply(&record, Origin::Decided { transaction });
                }
                (Some(record), transaction.map_or(BatchKind::Plain, BatchKind::InTransaction))
            }
            Change::End(end) => {
                self.machine.end_transaction(end.transaction.0, end.outcome);
                (None, BatchKind::End(end))
            }
        }
    }

    fn release(&mut self, held: Held<M>) {
        match held {
            Held::Reply(release) => self.ready.push(release),
            Held::Errand(errand) => self.errands.push(errand),
        }
    }

    /// Wakes the machine for every deadline that has come.
    pub fn tick(&mut self, now: Now) {
        while let Some(timer) = self.timers.pop_due(now.mono) {
            let mut effects = Effects::default();
            self.machine.on_timer(now, &timer, &mut effects);
            self.carry_out(effects);
        }
    }

    /// When [`Shard::tick`] is due.
    pub fn next_deadline(&self) -> Option<Monotonic> {
        self.timers.next()
    }

    /// The next batch to append. While an earlier batch is not committed only a full one is given, so that under load
    /// one batch carries many requests, and an idle shard waits for nothing. Records of transactions do not
    /// wait. A batch is in the log with all of its records or not at all, so none ends within a part of a decision.
    pub fn take_batch(&mut self) -> Option<StagedBatch<M::Record>> {
        if self.taken > 0 {
            return None;
        }
        let kind = self.staged.front()?.kind;
        let (mut bytes, mut count) = (0, 0);
        for (at, staged) in self.staged.iter().enumerate() {
            if at > 0 && (staged.kind != kind || staged.record.is_none()) {
                count = at;
                break;
            }
            bytes += staged.record.as_ref().map_or(0, M::record_bytes);
            // A part that is larger than a batch travels alone.
            if bytes > BATCH_BYTES_MAX && count > 0 {
                break;
            }
            if staged.ends_part {
                count = at + 1;
            }
        }
        if self.log_end <= self.high_watermark {
            self.released_count = self.staged_count;
        }
        if bytes <= BATCH_BYTES_MAX && self.appended_count >= self.released_count {
            return None;
        }
        self.taken = count as u64;
        let records = self.staged.drain(..count).filter_map(|staged| staged.record).collect();
        Some(StagedBatch { records, kind })
    }

    /// The batch that was taken is in the log, which now ends at `log_end`.
    pub fn on_appended(&mut self, log_end: Offset) {
        self.appended_count += self.taken;
        self.taken = 0;
        self.log_end = log_end;
        for (hold, _) in &mut self.held {
            match *hold {
                Hold::Staged(count) if count <= self.appended_count => *hold = Hold::Until(log_end),
                Hold::Staged(_) => break,
                Hold::Until(_) => {}
            }
        }
    }

    /// The log is committed below `high_watermark`.
    pub fn on_high_watermark(&mut self, high_watermark: Offset) {
        self.high_watermark = self.high_watermark.max(high_watermark);
        while let Some((Hold::Until(offset), _)) = self.held.front() {
            if *offset > self.high_watermark {
                break;
            }
            if let Some((_, held)) = self.held.pop_front() {
                self.release(held);
            }
        }
    }

    /// Replies that may be given now.
    pub fn take_releases(&mut self) -> Vec<Release<M::Reply>> {
        std::mem::take(&mut self.ready)
    }

    /// Errands that may be done now.
    pub fn take_errands(&mut self) -> Vec<M::Errand> {
        std::mem::take(&mut self.errands)
    }

    /// Changes that are decided and not in the log yet.
    pub fn staged(&self) -> usize {
        self.staged.len() + usize::try_from(self.taken).unwrap_or(usize::MAX)
    }

    /// Replies that wait for a commit.
    pub fn held(&self) -> usize {
        self.held.len()
    }
}

impl<M: Machine> fmt::Debug for Shard<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shard")
            .field("staged", &self.staged.len())
            .field("held", &self.held.len())
            .field("log_end", &self.log_end)
            .field("high_watermark", &self.high_watermark)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
