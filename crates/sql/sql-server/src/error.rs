//! User-facing errors of statements and queries.

use sql_batch::BatchError;
use sql_batch::arrow::error::ArrowError;
use sql_planner::SqlError;
use types::ErrorCode;

/// What to do about a query whose result cannot become right again.
pub(crate) const RECREATE_QUERY_FIX: &str = "DROP its result with DELETE TOPIC (or TERMINATE an INSERT INTO query), \
                                             and create it again";

/// An error of a statement or a query.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// The statement is invalid at some position in its text.
    #[error(transparent)]
    InvalidStatement(#[from] SqlError),
    /// A statement failed with one of PostgreSQL's error codes.
    #[error("{message}")]
    Query {
        /// The SQLSTATE code.
        sqlstate: &'static str,
        /// The error message.
        message: String,
    },
    /// The cluster returned an error or is unreachable.
    #[error(transparent)]
    Client(client::Error),
    /// A persistent query failed.
    #[error(transparent)]
    Streams(streams::Error),
    /// The user lacks a permission.
    #[error("{0}")]
    Forbidden(String),
    /// Any other error, with its message.
    #[error("{0}")]
    Other(String),
    /// The client has disconnected.
    #[error("the client disconnected before reading all rows")]
    Disconnected,
}

impl Error {
    pub(crate) fn query(sqlstate: &'static str, message: impl Into<String>) -> Error {
        Error::Query {
            sqlstate,
            message: message.into(),
        }
    }

    pub(crate) fn canceled() -> Error {
        Error::query("57014", "canceling statement due to user request")
    }

    pub(crate) fn other(sentence: impl ToString) -> Error {
        Error::Other(sentence.to_string())
    }
}

impl From<client::Error> for Error {
    fn from(error: client::Error) -> Error {
        match error.code() {
            Some(
                ErrorCode::TopicAuthorizationFailed
                | ErrorCode::GroupAuthorizationFailed
                | ErrorCode::ClusterAuthorizationFailed
                | ErrorCode::TransactionalIdAuthorizationFailed,
            ) => Error::Forbidden(error.to_string()),
            _ => Error::Client(error),
        }
    }
}

impl From<streams::Error> for Error {
    fn from(error: streams::Error) -> Error {
        match error {
            streams::Error::Partitioning { problem, .. } => Error::Other(format!(
                "{problem}; create the query again under another name, so that it repartitions its input. You can then \
                 DROP this one's stream or table (or TERMINATE an INSERT INTO query), which discards its state"
            )),
            streams::Error::SourceRecreated { topic } => Error::Other(format!(
                "source topic {topic} was deleted and created again, and the query's results come from the old topic; \
                 {RECREATE_QUERY_FIX}"
            )),
            streams::Error::SourceTruncated {
                topic,
                partition,
                end_offset,
            } => Error::Other(format!(
                "{topic}-{partition} has lost the records from offset {end_offset} on, which the query had already \
                 processed, as after an unclean election; {RECREATE_QUERY_FIX}"
            )),
            streams::Error::OutputMismatch(problem) => {
                Error::Other(format!("{problem}; {RECREATE_QUERY_FIX}"))
            }
            streams::Error::RecordsLost(cause) => Error::Other(format!(
                "source records were deleted before the query read them ({cause}); drop the query's result and create \
                 it again, or continue without those records by moving the offset of that partition with `thalweg \
                 group reset-offsets`"
            )),
            streams::Error::Client(error) => error.into(),
            error => Error::Streams(error),
        }
    }
}

impl From<sql_planner::FormatError> for Error {
    fn from(error: sql_planner::FormatError) -> Error {
        Error::other(error)
    }
}

impl From<BatchError> for Error {
    fn from(error: BatchError) -> Error {
        Error::query(error.sqlstate, error.message)
    }
}

impl From<pgwire::PgError> for Error {
    fn from(error: pgwire::PgError) -> Error {
        Error::query(error.code, error.message)
    }
}

impl From<ArrowError> for Error {
    fn from(error: ArrowError) -> Error {
        Error::query(
            "22000",
            format!("failed to convert a result value: {error}"),
        )
    }
}
