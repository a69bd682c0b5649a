//! The events of a test run, as observed by its clients. These events are the checker's only input.
//! Time is measured in ticks of one shared counter, which a client reads just before it sends a request and just after
//! it receives the response. An operation without a response is not treated as rejected: it may or may not have taken
//! effect.

/// Identifies a record value by the test producer that sent it and by its position in that producer's send order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RecordValueId {
    /// The index of the producer in the test harness. Not Kafka's producer ID.
    pub producer: u32,
    /// The zero-based position among the values that this producer sent to this partition.
    pub send_index: u64,
}

/// The producer index for values that no test producer wrote.
pub const UNKNOWN_PRODUCER: u32 = u32::MAX;

/// A run of records at consecutive offsets that come from one producer and have consecutive
/// [`RecordValueId::send_index`] values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordRun {
    /// The offset of the first record.
    pub offset: i64,
    /// The value of the first record.
    pub first_value: RecordValueId,
    /// The number of records.
    pub count: u64,
}

/// A logical timestamp that orders all events of a run.
pub type Tick = u64;

/// The interval in which an operation may have taken effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OperationInterval {
    /// The logical time just before the request was sent.
    pub invoked_at: Tick,
    /// The logical time just after the response was received, or `Tick::MAX` if there was no response.
    pub completed_at: Tick,
}

/// The acknowledgement that a producer waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acks {
    /// acks=0.
    None,
    /// acks=1: written by the leader, but possibly not yet on disk.
    Leader,
    /// acks=all from an idempotent producer, which retries a batch until it gets a response.
    All,
}

/// The outcome of producing a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProduceOutcome {
    /// The broker acknowledged the batch and returned its base offset.
    Acked {
        /// Offset of the first record.
        base: i64,
    },
    /// The batch may or may not have been appended.
    Unknown,
}

/// A client operation or an injected fault.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// A produced batch of `count` values starting at `first_value`. A batch with an unknown outcome may be recorded
    /// again once it is acknowledged.
    Produced {
        /// The interval from the first send attempt to the response.
        span: OperationInterval,
        /// The destination partition.
        partition: i32,
        /// The first value in the batch.
        first_value: RecordValueId,
        /// The number of values in the batch.
        count: u64,
        /// The requested acknowledgement level.
        acks: Acks,
        /// The outcome of the request.
        outcome: ProduceOutcome,
    },
    /// A consumer's fetch.
    Read {
        /// The interval of the request.
        span: OperationInterval,
        /// The fetched partition.
        partition: i32,
        /// The high watermark in the Fetch response.
        high_watermark: i64,
        /// The records that were read.
        runs: Vec<RecordRun>,
    },
    /// The complete log of a partition, read while no producer was writing.
    Log {
        /// The interval of the read.
        span: OperationInterval,
        /// The partition that was read.
        partition: i32,
        /// The log start offset.
        start: i64,
        /// The log end offset (exclusive).
        end: i64,
        /// All records in the log.
        runs: Vec<RecordRun>,
    },
    /// A ListOffsets request for the latest offset.
    LatestOffset {
        /// The interval of the request.
        span: OperationInterval,
        /// The queried partition.
        partition: i32,
        /// The returned offset.
        offset: i64,
    },
    /// An offset commit. Only one client commits offsets for each group, and its offsets increase.
    Commit {
        /// The interval of the request.
        span: OperationInterval,
        /// The index of the group.
        group: u32,
        /// The partition whose offset was committed.
        partition: i32,
        /// The offset that was committed.
        offset: i64,
        /// Whether the commit was acknowledged.
        acked: bool,
    },
    /// A fetch of a group's committed offset.
    Committed {
        /// The interval of the request.
        span: OperationInterval,
        /// The index of the group.
        group: u32,
        /// The queried partition.
        partition: i32,
        /// The returned offset, or -1 if there is none.
        offset: i64,
    },
    /// A topic creation or deletion. Within a run, each topic name is created at most once and deleted at most once.
    Topic {
        /// The interval of the request.
        span: OperationInterval,
        /// The topic name.
        name: String,
        /// `true` for a deletion, `false` for a creation.
        deleted: bool,
        /// Whether the request was acknowledged.
        acked: bool,
    },
    /// A listing of all topics on the node.
    Topics {
        /// The interval of the request.
        span: OperationInterval,
        /// The topic names.
        names: Vec<String>,
    },
    /// An error code that a correct node never returns to a well-behaved client.
    Rejected {
        /// The interval of the request.
        span: OperationInterval,
        /// The affected partition.
        partition: i32,
        /// The request type and the Kafka error code.
        description: String,
    },
    /// A simulated power loss that happened during this interval. Data that was not on disk at the start of the
    /// interval is lost.
    /// Responses received during the interval do not count as acknowledgements: the node kept running after losing its
    /// disk, which cannot happen in a real power loss.
    PowerLoss(OperationInterval),
}
