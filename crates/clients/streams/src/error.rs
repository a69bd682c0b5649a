//! Why an application cannot start or go on, each as one sentence with the cause and the fix.

use crate::task_id::TaskId;
use streams_dsl::{Fault, Invalid};
use types::ErrorCode;

/// An error of an application.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// The topology cannot run.
    #[error(transparent)]
    Topology(#[from] Invalid),
    /// The cluster refuses something, or cannot be reached.
    #[error(transparent)]
    Client(#[from] client::Error),
    /// A record cannot be read, and the application is told to stop then.
    #[error("{topic}-{partition} at offset {offset}: {why}")]
    Record {
        /// The topic of the record.
        topic: String,
        /// Its partition.
        partition: i32,
        /// Its offset.
        offset: i64,
        /// The reason.
        why: String,
    },
    /// A stored row cannot be read.
    #[error("task {task}: {fault}")]
    Task {
        /// The task.
        task: TaskId,
        /// The reason.
        fault: Fault,
    },
    /// An operator has panicked, and the application could not get past the record.
    #[error("task {task}: an operator panicked: {message}")]
    Panic {
        /// The task.
        task: TaskId,
        /// The panic's message.
        message: String,
    },
    /// Another process has the rows that were asked for, or none has yet.
    #[error("task {task} is running in another process or is being migrated")]
    Elsewhere {
        /// The task that has the rows.
        task: TaskId,
    },
    /// The state on disk cannot be read or written.
    #[error("{0}")]
    State(String),
    /// The topics of the cluster do not fit the topology, or a config is wrong.
    #[error("{0}")]
    Invalid(String),
}

impl Error {
    /// Whether the application may get past it by leaving out one record.
    pub(crate) fn is_caused_by_a_record(&self) -> bool {
        use ErrorCode::{InvalidRecord, InvalidTimestamp, MessageTooLarge, RecordListTooLarge};
        match self {
            Error::Panic { .. } | Error::Task { fault: Fault::Result(_), .. } => true,
            Error::Client(error) => {
                matches!(error.code(), Some(InvalidRecord | InvalidTimestamp | MessageTooLarge | RecordListTooLarge))
            }
            _ => false,
        }
    }

    /// Whether the application goes on after it from its last commit: others took its place, a transaction ended
    /// without it, or a broker did not answer in time.
    pub(crate) fn is_passing(&self) -> bool {
        use ErrorCode::{
            FencedInstanceId, FencedMemberEpoch, IllegalGeneration, InvalidProducerEpoch, InvalidProducerIdMapping,
            InvalidTxnState, OutOfOrderSequenceNumber, ProducerFenced, RebalanceInProgress, StaleMemberEpoch,
            TransactionAbortable, TransactionCoordinatorFenced, UnknownMemberId, UnknownProducerId,
        };
        let Error::Client(error) = self else { return false };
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
