//! A coordinator shard, the only writer of one partition. It stages the state machine's records for appending, and
//! holds back responses until the records they depend on are committed.

use crate::deadlines::Deadlines;
use crate::state_machine::{
    CurrentTime, Effects, LogChange, ProducerIdAndEpoch, ReadyResponse, RecordOrigin, StateMachine,
    TransactionEnd, TransactionOutcome,
};
use std::collections::VecDeque;
use std::fmt;
use types::{MonotonicTime, Offset, ProducerId};

/// Maximum bytes of records per batch. Further records go into the next batch, unless they must be written atomically.
const BATCH_BYTES_MAX: usize = 512 * 1024;

/// The kind of records in a batch of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchKind {
    /// Non-transactional records, which take effect immediately.
    NonTransactional,
    /// Records of a transaction.
    InTransaction(ProducerIdAndEpoch),
    /// The marker that ends a transaction.
    End(TransactionEnd),
}

/// Records to append as one batch, in order.
#[derive(Debug)]
pub struct StagedBatch<R> {
    /// The records. Empty for a transaction marker, otherwise at least one.
    pub records: Vec<R>,
    /// The kind of batch.
    pub kind: BatchKind,
}

/// The condition under which a deferred response can be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ReleaseCondition {
    /// The response can be sent once this many records, counted from when the `Shard` was created, have been appended
    /// to the log and committed.
    CommittedChangeCount(u64),
    /// This offset must be committed.
    Committed(Offset),
}

/// A change that has been applied but not yet appended.
struct StagedChange<R> {
    /// `None` for a transaction marker.
    record: Option<R>,
    kind: BatchKind,
    /// Whether a batch may end after this change, because it is the last of a group of changes that must be written
    /// atomically.
    allows_split_after: bool,
}

/// A response or action that is held back until the records that it depends on are committed.
enum DeferredEvent<M: StateMachine> {
    Reply(ReadyResponse<M::Reply>),
    Action(M::PostCommitAction),
}

/// The coordinator for one partition: a state machine, along with its records that have not been appended yet, its
/// responses that wait for records to be committed, and its timers.
pub struct Shard<M: StateMachine> {
    state_machine: M,
    timers: Deadlines<M::Timer>,
    staged_changes: VecDeque<StagedChange<M::Record>>,
    /// The total number of changes that have been queued for appending since this `Shard` was created. `appended_count`
    /// is the number of those changes that have been appended to the log.
    staged_count: u64,
    appended_count: u64,
    /// While `appended_count` is below this value, queued changes are appended immediately, without waiting for the
    /// previous batch to be committed.
    immediate_append_limit: u64,
    /// The number of changes in the batch that `take_batch` has returned but that has not yet been reported to
    /// `on_appended`.
    in_flight_change_count: u64,
    /// The responses and actions that wait for records to be committed, ordered by the log position that they wait for.
    deferred_events: VecDeque<(ReleaseCondition, DeferredEvent<M>)>,
    ready: Vec<ReadyResponse<M::Reply>>,
    ready_actions: Vec<M::PostCommitAction>,
    log_end: Offset,
    high_watermark: Offset,
}

/// The staged changes that go into the next batch.
struct NextBatch {
    count: usize,
    /// Whether the size limit has been reached.
    is_full: bool,
}

impl<M: StateMachine> Shard<M> {
    /// Creates a shard that has not replayed any records.
    pub fn new(state_machine: M) -> Self {
        Self {
            state_machine,
            timers: Deadlines::default(),
            staged_changes: VecDeque::new(),
            staged_count: 0,
            appended_count: 0,
            immediate_append_limit: 0,
            in_flight_change_count: 0,
            deferred_events: VecDeque::new(),
            ready: Vec::new(),
            ready_actions: Vec::new(),
            log_end: Offset::ZERO,
            high_watermark: Offset::ZERO,
        }
    }

    /// Replays a record from the log while loading.
    pub fn replay_record(&mut self, record: &M::Record, origin: RecordOrigin) {
        self.state_machine.apply(record, origin);
    }

    /// Replays a transaction marker from the log while loading.
    pub fn load_transaction_end(&mut self, producer: ProducerId, outcome: TransactionOutcome) {
        self.state_machine.end_transaction(producer, outcome);
    }

    /// Finishes loading the log, which ends at `log_end`. Must be called before the first operation.
    pub fn finish_loading(&mut self, now: CurrentTime, log_end: Offset, high_watermark: Offset) {
        self.log_end = log_end;
        self.high_watermark = high_watermark;
        let mut effects = Effects::default();
        self.state_machine.on_loaded(now, &mut effects);
        self.apply_effects(effects);
    }

    /// Returns the state machine for inspection. Its state may include uncommitted changes, so any response based on it
    /// must be sent with [`Effects::reply`], which waits for the commit.
    pub fn state_machine(&self) -> &M {
        &self.state_machine
    }

    /// Runs the operation `decide` on the state machine, then applies the records that the operation produced and
    /// stages them for appending.
    pub fn run_operation<T>(&mut self, decide: impl FnOnce(&mut M, &mut Effects<M>) -> T) -> T {
        let mut effects = Effects::default();
        let result = decide(&mut self.state_machine, &mut effects);
        self.apply_effects(effects);
        result
    }

    fn apply_effects(&mut self, effects: Effects<M>) {
        self.stage_changes(effects.log_changes, &effects.batch_split_points);

        for (timer, deadline) in effects.timers {
            self.timers.schedule(timer, deadline);
        }

        for reply in effects.replies {
            self.release_or_defer(DeferredEvent::Reply(reply));
        }
        for action in effects.post_commit_actions {
            self.release_or_defer(DeferredEvent::Action(action));
        }
    }

    /// Applies an operation's changes and queues them for appending. `split_points` holds the ascending indexes of the
    /// changes with which a new batch may begin.
    fn stage_changes(&mut self, changes: Vec<LogChange<M::Record>>, split_points: &[usize]) {
        let change_count = changes.len();

        for (index, change) in changes.into_iter().enumerate() {
            let (record, kind) = self.apply_change(change);

            let next_index = index + 1;
            let allows_split_after =
                next_index == change_count || split_points.binary_search(&next_index).is_ok();
            self.staged_changes.push_back(StagedChange {
                record,
                kind,
                allows_split_after,
            });
            self.staged_count += 1;

            // Transactional changes must reach the log promptly, because a transaction's state is looked up in the
            // partition's log rather than in the coordinator's memory. Allow all changes queued so far to be appended
            // without waiting for the previous batch to be committed.
            if kind != BatchKind::NonTransactional {
                self.immediate_append_limit = self.staged_count;
            }
        }
    }

    /// Releases `event` if all changes so far are committed, and otherwise defers it until they are.
    fn release_or_defer(&mut self, event: DeferredEvent<M>) {
        if self.staged_count > self.appended_count {
            let condition = ReleaseCondition::CommittedChangeCount(self.staged_count);
            self.deferred_events.push_back((condition, event));
        } else if self.log_end > self.high_watermark {
            let condition = ReleaseCondition::Committed(self.log_end);
            self.deferred_events.push_back((condition, event));
        } else {
            self.release_deferred_event(event);
        }
    }

    /// Applies a change to the state machine. Returns its record, if it has one, and the kind of batch that it needs.
    fn apply_change(&mut self, change: LogChange<M::Record>) -> (Option<M::Record>, BatchKind) {
        match change {
            LogChange::Record {
                record,
                is_applied,
                transaction,
            } => {
                if !is_applied {
                    self.state_machine
                        .apply(&record, RecordOrigin::Live { transaction });
                }

                let kind = match transaction {
                    Some(transaction) => BatchKind::InTransaction(transaction),
                    None => BatchKind::NonTransactional,
                };
                (Some(record), kind)
            }
            LogChange::End(end) => {
                let (producer_id, _) = end.transaction;
                self.state_machine.end_transaction(producer_id, end.outcome);
                (None, BatchKind::End(end))
            }
        }
    }

    fn release_deferred_event(&mut self, event: DeferredEvent<M>) {
        match event {
            DeferredEvent::Reply(release) => self.ready.push(release),
            DeferredEvent::Action(action) => self.ready_actions.push(action),
        }
    }

    /// Fires all timers that are due.
    pub fn tick(&mut self, now: CurrentTime) {
        while let Some(timer) = self.timers.pop_due(now.monotonic) {
            let mut effects = Effects::default();
            self.state_machine.on_timer(now, &timer, &mut effects);
            self.apply_effects(effects);
        }
    }

    /// Returns when [`Shard::tick`] must next be called.
    pub fn next_deadline(&self) -> Option<MonotonicTime> {
        self.timers.earliest()
    }

    /// Returns the next batch to append, if any.
    ///
    /// While an earlier batch is still uncommitted, a new batch is returned only if it is full. As a result, under load
    /// each batch carries the records of many requests, while an idle coordinator appends without delay. Transactional
    /// records are always returned immediately.
    ///
    /// Records that must be written atomically are never split across batches, because only a single batch is written
    /// atomically.
    pub fn take_batch(&mut self) -> Option<StagedBatch<M::Record>> {
        if self.in_flight_change_count > 0 {
            return None;
        }
        let kind = self.staged_changes.front()?.kind;
        let NextBatch { count, is_full } = self.measure_next_batch(kind);

        // With no batch awaiting its commit, nothing that is staged has a reason to wait.
        if self.log_end <= self.high_watermark {
            self.immediate_append_limit = self.staged_count;
        }
        let may_append_immediately = self.appended_count < self.immediate_append_limit;
        if !is_full && !may_append_immediately {
            return None;
        }

        self.in_flight_change_count = count as u64;
        let records = self
            .staged_changes
            .drain(..count)
            .filter_map(|staged| staged.record)
            .collect();
        Some(StagedBatch { records, kind })
    }

    /// Measures the next batch, whose changes are of this `kind`. It ends before the first change that cannot share it,
    /// or else at the last split point within the size limit. Records that must be written atomically and exceed the
    /// limit by themselves get a batch of their own.
    fn measure_next_batch(&self, kind: BatchKind) -> NextBatch {
        let mut bytes = 0;
        // `count` is the number of changes before the latest split point.
        let mut batch = NextBatch {
            count: 0,
            is_full: false,
        };

        for (index, staged) in self.staged_changes.iter().enumerate() {
            // A batch holds changes of only one kind, and a transaction marker needs a control batch of its own.
            let is_marker = staged.record.is_none();
            if index > 0 && (staged.kind != kind || is_marker) {
                batch.count = index;
                break;
            }

            if let Some(record) = &staged.record {
                bytes += M::record_bytes(record);
            }
            batch.is_full = bytes > BATCH_BYTES_MAX;
            let has_split_point = batch.count > 0;
            if batch.is_full && has_split_point {
                break;
            }

            if staged.allows_split_after {
                batch.count = index + 1;
            }
        }

        batch
    }

    /// Reports that the last taken batch was appended and the log now ends at `log_end`.
    pub fn on_appended(&mut self, log_end: Offset) {
        self.appended_count += self.in_flight_change_count;
        self.in_flight_change_count = 0;
        self.log_end = log_end;

        for (condition, _) in &mut self.deferred_events {
            match *condition {
                ReleaseCondition::CommittedChangeCount(count) if count <= self.appended_count => {
                    *condition = ReleaseCondition::Committed(log_end)
                }
                ReleaseCondition::CommittedChangeCount(_) => break,
                ReleaseCondition::Committed(_) => {}
            }
        }
    }

    /// Reports that the log is committed below `high_watermark`.
    pub fn on_high_watermark(&mut self, high_watermark: Offset) {
        self.high_watermark = self.high_watermark.max(high_watermark);

        while let Some((ReleaseCondition::Committed(offset), _)) = self.deferred_events.front() {
            if *offset > self.high_watermark {
                break;
            }
            if let Some((_, event)) = self.deferred_events.pop_front() {
                self.release_deferred_event(event);
            }
        }
    }

    /// Takes the responses that are ready to be sent.
    pub fn take_ready_responses(&mut self) -> Vec<ReadyResponse<M::Reply>> {
        std::mem::take(&mut self.ready)
    }

    /// Takes the post-commit actions that are ready to run.
    pub fn take_actions(&mut self) -> Vec<M::PostCommitAction> {
        std::mem::take(&mut self.ready_actions)
    }

    /// Returns the number of changes that are applied but not yet in the log.
    pub fn unappended_change_count(&self) -> usize {
        self.staged_changes.len()
            + usize::try_from(self.in_flight_change_count).unwrap_or(usize::MAX)
    }

    /// Returns the number of responses and actions that are waiting for records to be committed.
    pub fn deferred_event_count(&self) -> usize {
        self.deferred_events.len()
    }
}

impl<M: StateMachine> fmt::Debug for Shard<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shard")
            .field("staged", &self.staged_changes.len())
            .field("held", &self.deferred_events.len())
            .field("log_end", &self.log_end)
            .field("high_watermark", &self.high_watermark)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests;
