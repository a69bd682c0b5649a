//! The threads that plan and execute bounded queries.

use crate::error::{BatchError, Result};
use tokio::runtime::{Handle, Runtime};
use tokio::task::JoinError;
use tokio::time::Instant;

/// The stack size of the engine's threads. It suffices for the deepest statement that `syntax` accepts, also in an
/// unoptimized build. Only the pages that a statement touches use memory.
const STACK_BYTES: usize = 128 << 20;

/// Maximum number of threads that plan statements, read spill files, or run operators that do not yield.
const MAX_BLOCKING_THREADS: usize = 256;

/// The engine's runtime. The engine and its queries keep it running.
pub(crate) struct Threads {
    pub(crate) handle: Handle,
    runtime: Option<Runtime>,
}

impl Threads {
    pub(crate) fn start(count: usize) -> Result<Threads> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(count.max(1))
            .max_blocking_threads(MAX_BLOCKING_THREADS)
            .thread_name("sql-batch")
            .thread_stack_size(STACK_BYTES)
            .enable_time()
            .build()
            .map_err(|error| {
                BatchError::new(
                    "53000",
                    format!("failed to start the threads for queries: {error}"),
                )
            })?;
        Ok(Threads {
            handle: runtime.handle().clone(),
            runtime: Some(runtime),
        })
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        // Dropping the runtime would wait for its threads, which asynchronous code must not do.
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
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
