//! Errors of a streams application. Each error message is a single sentence that gives the cause and the fix.

use crate::task_id::TaskId;
use client::Discontinuity;
use streams_dsl::{Invalid, QueryError, TaskError};
use types::ErrorCode;

/// An error of an application.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// The topology is invalid.
    #[error(transparent)]
    Topology(#[from] Invalid),
    /// The cluster rejected a request or is unreachable.
    #[error(transparent)]
    Client(#[from] client::Error),
    /// A record cannot be decoded, and the error policy is to stop.
    #[error("{topic}-{partition} at offset {offset}: {message}")]
    Record {
        /// The topic of the record.
        topic: String,
        /// The partition of the record.
        partition: i32,
        /// The offset of the record.
        offset: i64,
        /// The reason.
        message: String,
    },
    /// A task cannot continue, for example because a stored row cannot be decoded.
    #[error("task {task}: {cause}")]
    Task {
        /// The task.
        task: TaskId,
        /// The reason.
        cause: TaskError,
    },
    /// An operator panicked, and the application could not skip the record.
    #[error("task {task}: an operator panicked: {message}")]
    Panic {
        /// The task.
        task: TaskId,
        /// The panic's message.
        message: String,
    },
    /// The queried rows belong to a task that runs in another process or is not assigned yet.
    #[error("task {task} is running in another process or is being migrated")]
    TaskNotLocal {
        /// The task that owns the rows.
        task: TaskId,
    },
    /// A range or window query is invalid.
    #[error(transparent)]
    Query(#[from] QueryError),
    /// The state on disk cannot be read or written.
    #[error("{0}")]
    State(String),
    /// The partition counts of the input topics do not match each other or the application's state.
    #[error("{problem}; {remedy}")]
    Partitioning {
        /// The mismatch.
        problem: String,
        /// The fix for an application that uses this library directly.
        remedy: &'static str,
    },
    /// A source topic was deleted and created again after the application had started to read it.
    #[error(
        "source topic {topic} was deleted and created again, and the application's state and results come from the old \
         topic; reset the application or use a different application ID"
    )]
    SourceRecreated {
        /// The topic.
        topic: String,
    },
    /// An input partition no longer has the records at the application's position, for example because of retention.
    #[error(
        "records were deleted before the application read them ({0}); to continue without them, set auto.offset.reset \
         or reset the group's offsets"
    )]
    RecordsLost(client::Error),
    /// An unclean election has removed records that the application had read.
    #[error(
        "{topic}-{partition} has lost the records from offset {end_offset} on, which the application had already \
         processed; reset the application, or continue by setting auto.offset.reset or resetting the group's offsets"
    )]
    SourceTruncated {
        /// The topic.
        topic: String,
        /// The partition.
        partition: i32,
        /// The first offset at which the log differs from what was read.
        end_offset: i64,
    },
    /// The topics that the application writes do not match its committed offsets. See
    /// [`StreamsOptions::output_check`](crate::StreamsOptions::output_check).
    #[error("{0}; reset the application")]
    OutputMismatch(String),
    /// The cluster's topics do not match the topology, or the configuration is invalid.
    #[error("{0}")]
    Invalid(String),
}

impl Error {
    /// Creates the error for state that is no longer partitioned like the application's input.
    pub(crate) fn partitions_changed(problem: String) -> Error {
        Error::Partitioning {
            problem,
            remedy: "reset the application or use a different application ID",
        }
    }

    pub(crate) fn source_recreated(topic: &str) -> Error {
        Error::SourceRecreated {
            topic: topic.to_owned(),
        }
    }

    /// Converts an error of a consumer that reads input topics.
    pub(crate) fn from_poll(error: client::Error) -> Error {
        match error {
            client::Error::PositionLost {
                topic,
                cause: Discontinuity::TopicRecreated { .. },
                ..
            } => Error::SourceRecreated { topic },
            client::Error::PositionLost {
                topic,
                partition,
                cause: Discontinuity::Truncated { end_offset, .. },
            } => Error::SourceTruncated {
                topic,
                partition,
                end_offset,
            },
            error if error.code() == Some(ErrorCode::OffsetOutOfRange) => Error::RecordsLost(error),
            error => Error::Client(error),
        }
    }

    /// Returns whether skipping a single record may resolve this error.
    pub(crate) fn is_record_error(&self) -> bool {
        use ErrorCode::{InvalidRecord, InvalidTimestamp, MessageTooLarge, RecordListTooLarge};
        match self {
            Error::Panic { .. }
            | Error::Task {
                cause: TaskError::Result(_),
                ..
            } => true,
            Error::Client(error) => {
                matches!(
                    error.code(),
                    Some(InvalidRecord | InvalidTimestamp | MessageTooLarge | RecordListTooLarge)
                )
            }
            _ => false,
        }
    }

    pub(crate) fn is_serde_outage(&self) -> bool {
        matches!(
            self,
            Error::Task {
                cause: TaskError::SerdeUnavailable(_),
                ..
            }
        )
    }

    /// Returns whether the application can recover from this error by resuming from its last commit. That is the case
    /// if the application was fenced, its transaction was aborted, or a broker or a serde timed out.
    pub(crate) fn is_recoverable(&self) -> bool {
        use ErrorCode::{
            FencedInstanceId, FencedMemberEpoch, IllegalGeneration, InvalidProducerEpoch,
            InvalidProducerIdMapping, InvalidTxnState, OutOfOrderSequenceNumber, ProducerFenced,
            RebalanceInProgress, StaleMemberEpoch, TransactionAbortable,
            TransactionCoordinatorFenced, UnknownMemberId, UnknownProducerId,
        };

        let Error::Client(error) = self else {
            return self.is_serde_outage();
        };

        let is_replaced = matches!(
            error.code(),
            Some(
                TransactionCoordinatorFenced
                    | FencedInstanceId
                    | FencedMemberEpoch
                    | IllegalGeneration
                    | InvalidProducerEpoch
                    | InvalidProducerIdMapping
                    | InvalidTxnState
                    | OutOfOrderSequenceNumber
                    | ProducerFenced
                    | RebalanceInProgress
                    | StaleMemberEpoch
                    | TransactionAbortable
                    | UnknownMemberId
                    | UnknownProducerId
            )
        );

        is_replaced || error.is_retriable() || matches!(error, client::Error::Deadline { .. })
    }
}
