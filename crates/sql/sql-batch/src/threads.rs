//! The threads that plan and execute bounded queries. Each user has a separate pool.

use crate::error::{BatchError, Result};
use fair_share::{ThreadOptions, UserThreads};
use tokio::task::JoinError;
use tokio::time::Instant;

/// The stack size of the engine's threads. It suffices for the deepest statement that `syntax` accepts, also in an
/// unoptimized build. Only the pages that a statement touches use memory.
const STACK_BYTES: usize = 128 << 20;

/// Maximum number of one user's threads that plan statements, read spill files, or run operators that do not yield.
const MAX_BLOCKING_THREADS: usize = 256;

/// Returns thread pools in which `count` threads execute each user's queries.
pub(crate) fn user_threads(count: usize) -> UserThreads {
    UserThreads::new(ThreadOptions {
        name: "sql-batch",
        workers: count.max(1),
        max_blocking_threads: MAX_BLOCKING_THREADS,
        stack_bytes: STACK_BYTES,
    })
}

/// Runs `work`, and drops it when the deadline passes. Must run on the engine's threads, which have a timer.
pub(crate) async fn until<T>(
    deadline: Option<Instant>,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    let Some(deadline) = deadline else {
        return work.await;
    };
    let outcome = tokio::time::timeout_at(deadline, work).await;
    outcome.unwrap_or_else(|_| Err(BatchError::timed_out()))
}

impl From<JoinError> for BatchError {
    fn from(error: JoinError) -> BatchError {
        BatchError::new(
            "XX000",
            format!("the statement failed with an internal error: {error}"),
        )
    }
}
