//! The errors of planning a view and of running it.

use datafusion::arrow::error::ArrowError;
use datafusion::error::DataFusionError;
use sql_batch::BatchError;
use sql_planner::FormatError;
use streams_dsl::TaskError;

pub(crate) type PlanResult<T> = Result<T, BatchError>;
pub(crate) type RunResult<T> = Result<T, ViewError>;

/// Rejects a valid query that a view cannot maintain.
pub(crate) fn unsupported<T>(feature: &str, advice: &str) -> PlanResult<T> {
    let message = format!("a materialized view cannot have {feature}; {advice}");

    Err(BatchError::new("0A000", message))
}

/// The reason why a view stops. It has then committed nothing of its current batch.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ViewError {
    #[error(
        "the view's plan cannot be loaded: {0}; run the version that created the view, or create it again"
    )]
    Plan(#[from] BatchError),
    #[error("the view's state is damaged; create the view again")]
    DamagedState,
    #[error("the view's state lacks a row that is being removed; create the view again")]
    MissingRow,
    #[error("the view's internal topic has a record that this version cannot read")]
    UnknownChange,
    #[error(
        "{subject} has more than {rows_max} rows or {bytes_max} bytes; create the view again with a narrower query"
    )]
    TooManyRows {
        subject: &'static str,
        rows_max: usize,
        bytes_max: usize,
    },
    #[error(
        "a join has more than 2^63 copies of a row; create the view again with a narrower query"
    )]
    TooManyCopies,
    #[error(
        "one batch of records changes more than {0} bytes of the view; create it again with a narrower query"
    )]
    BatchTooLarge(usize),
    #[error("failed to write a row of the view: {0}")]
    Format(#[from] FormatError),
    #[error(transparent)]
    Arrow(#[from] ArrowError),
    #[error(transparent)]
    DataFusion(#[from] DataFusionError),
    #[error(transparent)]
    Task(#[from] TaskError),
}

impl From<ViewError> for TaskError {
    fn from(error: ViewError) -> TaskError {
        match error {
            ViewError::Task(error) => error,
            error => TaskError::Processor(error.to_string()),
        }
    }
}
