//! The interface between a coordinator's state machine and its shard: the inputs of an operation, and its effects.

use std::fmt;
use types::{ApiError, ClusterTime, MonotonicTime, Offset, ProducerEpoch, ProducerId, Timestamp};

/// Identifies a request that is waiting for its response. The coordinator runtime assigns the ID, which is unique
/// within one partition's `Shard`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct PendingRequestId(pub u64);

/// A response that is ready to be sent.
#[derive(Debug)]
pub struct ReadyResponse<R> {
    /// The ID of the request that this response answers.
    pub request_id: PendingRequestId,
    /// The response.
    pub reply: Result<R, ApiError>,
}

/// The monotonic and wall-clock time. Both clocks are read once for each operation or timer tick of a state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CurrentTime {
    /// Monotonic time, for deadlines.
    pub monotonic: MonotonicTime,
    /// The node's own wall-clock time. Stored state ages by [`CurrentTime::cluster`] instead.
    pub wall: Timestamp,
    /// How the cluster's time differs from `wall`.
    pub correction: ClockCorrection,
}

impl CurrentTime {
    /// Returns the time by which stored state ages.
    #[must_use]
    pub fn cluster(self) -> ClusterTime {
        ClusterTime {
            expiry: self.wall.plus_millis(self.correction.expiry_ms),
            stamp: self.wall.plus_millis(self.correction.stamp_ms),
        }
    }
}

/// The difference between a node's wall clock and the [`ClusterTime`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockCorrection {
    expiry_ms: i64,
    stamp_ms: i64,
}

impl ClockCorrection {
    /// The correction of a clock that agrees with the others.
    pub const NONE: ClockCorrection = ClockCorrection {
        expiry_ms: 0,
        stamp_ms: 0,
    };

    /// Returns the correction that turns `wall` into `cluster`.
    #[must_use]
    pub fn between(wall: Timestamp, cluster: ClusterTime) -> ClockCorrection {
        ClockCorrection {
            expiry_ms: cluster.expiry.millis_since(wall),
            stamp_ms: cluster.stamp.millis_since(wall),
        }
    }
}

/// Identifies a transaction within a partition: the producer ID and epoch.
pub type ProducerIdAndEpoch = (ProducerId, ProducerEpoch);

/// The source of a record that is being applied. A transactional record takes effect only when its transaction commits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordOrigin {
    /// The record was just produced by the running state machine, rather than read from the log.
    Live {
        /// The transaction that the record belongs to, if any.
        transaction: Option<ProducerIdAndEpoch>,
    },
    /// The record was read from the log while loading the coordinator partition.
    Replayed {
        /// The record's offset.
        offset: Offset,
        /// The transaction that the record's batch belongs to, if any.
        transaction: Option<ProducerIdAndEpoch>,
    },
}

impl RecordOrigin {
    /// Returns the transaction that the record belongs to, if any.
    #[must_use]
    pub fn transaction(self) -> Option<ProducerIdAndEpoch> {
        match self {
            RecordOrigin::Live { transaction } | RecordOrigin::Replayed { transaction, .. } => {
                transaction
            }
        }
    }
}

/// The result of a transaction, as stored in its marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionOutcome {
    /// The transaction's records take effect.
    Commit,
    /// The transaction's records are discarded.
    Abort,
}

/// A marker that ends a transaction in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionEnd {
    /// The producer ID and the epoch in the marker. The epoch is either the transaction's own epoch or a later epoch
    /// that fences the producer.
    pub transaction: ProducerIdAndEpoch,
    /// Whether the transaction commits or aborts.
    pub outcome: TransactionOutcome,
    /// The epoch of the transaction coordinator that ends the transaction.
    pub coordinator_epoch: i32,
}

/// A coordinator state machine, whose state is built by replaying records.
///
/// [`StateMachine::apply`] is the only way to change durable state. Any other state, such as sessions and waiting
/// members, is lost when the partition is unloaded, so clients must be able to rebuild that state.
pub trait StateMachine {
    /// One state change, as stored in the log.
    type Record: Clone + fmt::Debug;
    /// The response to a waiting request.
    type Reply: fmt::Debug;
    /// Identifies a timer.
    type Timer: Clone + Ord + fmt::Debug;
    /// An external action to run once an operation's records are committed, or [`std::convert::Infallible`] if the
    /// state machine has no such actions. Pending actions are lost when the partition is unloaded, so
    /// [`StateMachine::on_loaded`] must request them again.
    type PostCommitAction: fmt::Debug;

    /// Applies one record to the state. This must not fail, so an invalid record must be rejected earlier: by the
    /// operation that produces the record, or by the code that reads it from the log.
    fn apply(&mut self, record: &Self::Record, origin: RecordOrigin);

    /// Ends a transaction that wrote into this partition.
    fn end_transaction(&mut self, producer: ProducerId, outcome: TransactionOutcome);

    /// Called when the log is fully replayed. Session timers start here.
    fn on_loaded(&mut self, now: CurrentTime, effects: &mut Effects<Self>);

    /// Called when a timer set with [`Effects::schedule_timer`] fires. If the state machine has since extended the
    /// deadline, the timer may still fire at the old one, and the state machine must then schedule it again.
    fn on_timer(&mut self, now: CurrentTime, timer: &Self::Timer, effects: &mut Effects<Self>);

    /// Returns the approximate encoded size of the record, used to limit the batch size.
    fn record_bytes(record: &Self::Record) -> usize;
}

/// The output of one state machine operation: records, responses, timers, and actions to run after the records are
/// committed. The `Shard` processes this output after the operation returns.
pub struct Effects<M: StateMachine + ?Sized> {
    pub(crate) log_changes: Vec<LogChange<M::Record>>,
    /// The indexes in `log_changes` at which a new batch may begin. The changes between two such indexes must be
    /// written atomically, in the same batch. See `allow_batch_split`.
    pub(crate) batch_split_points: Vec<usize>,
    pub(crate) replies: Vec<ReadyResponse<M::Reply>>,
    pub(crate) timers: Vec<(M::Timer, MonotonicTime)>,
    pub(crate) post_commit_actions: Vec<M::PostCommitAction>,
}

/// A record or transaction marker that a state machine operation writes to the log.
pub(crate) enum LogChange<R> {
    Record {
        record: R,
        is_applied: bool,
        transaction: Option<ProducerIdAndEpoch>,
    },
    End(TransactionEnd),
}

impl<R> LogChange<R> {
    fn record(&self) -> Option<&R> {
        match self {
            LogChange::Record { record, .. } => Some(record),
            LogChange::End(_) => None,
        }
    }
}

impl<M: StateMachine + ?Sized> Default for Effects<M> {
    fn default() -> Self {
        Self {
            log_changes: Vec::new(),
            batch_split_points: Vec::new(),
            replies: Vec::new(),
            timers: Vec::new(),
            post_commit_actions: Vec::new(),
        }
    }
}

impl<M: StateMachine + ?Sized> Effects<M> {
    /// Appends a record. It is applied to the state machine as soon as the current operation returns.
    pub fn append(&mut self, record: M::Record) {
        self.log_changes.push(LogChange::Record {
            record,
            is_applied: false,
            transaction: None,
        });
    }

    /// Appends a record that takes effect when `transaction` commits. If the operation also appends other kinds of
    /// records, it must separate them from the transactional ones by calling `allow_batch_split`.
    pub fn append_in_transaction(&mut self, record: M::Record, transaction: ProducerIdAndEpoch) {
        self.log_changes.push(LogChange::Record {
            record,
            is_applied: false,
            transaction: Some(transaction),
        });
    }

    /// Ends a transaction in this partition.
    pub fn end_transaction(&mut self, end: TransactionEnd) {
        self.log_changes.push(LogChange::End(end));
    }

    /// Appends a record for a change that the current operation has already made to the state. The record is written to
    /// the log but not applied again.
    pub fn append_applied(&mut self, record: M::Record) {
        self.log_changes.push(LogChange::Record {
            record,
            is_applied: true,
            transaction: None,
        });
    }

    /// Allows the operation's records to be split into separate batches at this point. Records appended after this call
    /// may go into a later batch, so a crash can lose them while keeping the earlier records. Without this call, all
    /// records of an operation are written atomically in one batch, however large.
    pub fn allow_batch_split(&mut self) {
        self.batch_split_points.push(self.log_changes.len());
    }

    /// Schedules `action` to run once all records produced so far have been written to the log and committed.
    pub fn after_commit(&mut self, action: M::PostCommitAction) {
        self.post_commit_actions.push(action);
    }

    /// Responds to a request once all records produced so far have been written to the log and committed.
    pub fn reply(&mut self, request_id: PendingRequestId, reply: Result<M::Reply, ApiError>) {
        self.replies.push(ReadyResponse { request_id, reply });
    }

    /// Ensures that [`StateMachine::on_timer`] is called for `timer` no later than `at`. If the same timer is scheduled
    /// several times, the earliest deadline is used.
    pub fn schedule_timer(&mut self, timer: M::Timer, at: MonotonicTime) {
        self.timers.push((timer, at));
    }

    /// Returns the records appended so far. Used by tests and by operations that are composed of other operations.
    pub fn records(&self) -> impl Iterator<Item = &M::Record> {
        self.log_changes.iter().filter_map(LogChange::record)
    }

    /// Returns the post-commit actions so far, for tests.
    pub fn actions(&self) -> &[M::PostCommitAction] {
        &self.post_commit_actions
    }

    /// Returns the responses so far, for tests.
    pub fn replies(&self) -> &[ReadyResponse<M::Reply>] {
        &self.replies
    }
}

impl<M: StateMachine + ?Sized> fmt::Debug for Effects<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Effects")
            .field("records", &self.records().collect::<Vec<_>>())
            .field("replies", &self.replies)
            .field("timers", &self.timers)
            .finish()
    }
}
