//! Runs the blocking calls of a login on other threads, so that a slow disk, a slow KDC or password hashing does not
//! stall an event loop. Unauthenticated clients cause these calls, so their number and their threads are bounded.

use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};

/// The maximum number of calls that run concurrently.
const MAX_THREADS: usize = 4;
/// The maximum number of calls that run or wait. Further calls fail immediately.
const MAX_PENDING_CALLS: usize = 1024;
/// How long a caller waits. A call that takes longer keeps its thread until it returns.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The reason why a call has no result.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The queue is full.
    #[error("{MAX_PENDING_CALLS} logins are already in progress")]
    QueueFull,
    /// The operating system refused to start a thread.
    #[error("failed to start a thread: {0}")]
    Spawn(std::io::Error),
    /// The call did not return in time. The time in the queue counts.
    #[error("timed out after {} s", CALL_TIMEOUT.as_secs())]
    TimedOut,
    /// The call panicked.
    #[error("a thread panicked")]
    Panicked,
}

/// A bounded queue of blocking calls. Each call gets its own thread, so an idle queue has none.
#[derive(Debug)]
pub struct BlockingCalls {
    thread_name: &'static str,
    pending: Semaphore,
    threads: Semaphore,
}

impl BlockingCalls {
    /// Creates an empty queue whose threads are named `thread_name`.
    #[must_use]
    pub const fn new(thread_name: &'static str) -> BlockingCalls {
        BlockingCalls {
            thread_name,
            pending: Semaphore::const_new(MAX_PENDING_CALLS),
            threads: Semaphore::const_new(MAX_THREADS),
        }
    }

    /// Runs `call` and returns its result. If the future is dropped while the call is queued, the call never runs. The
    /// future needs a Tokio runtime with timers.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn run<T: Send + 'static>(
        &'static self,
        call: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, CallError> {
        let _pending = self
            .pending
            .try_acquire()
            .map_err(|_| CallError::QueueFull)?;

        tokio::time::timeout(CALL_TIMEOUT, self.run_on_thread(call))
            .await
            .map_err(|_| CallError::TimedOut)?
    }

    /// Waits until another thread may start, and runs `call` on it.
    async fn run_on_thread<T: Send + 'static>(
        &'static self,
        call: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, CallError> {
        let permit = self
            .threads
            .acquire()
            .await
            .expect("the semaphore is never closed");

        let (sender, receiver) = oneshot::channel();
        std::thread::Builder::new()
            .name(self.thread_name.to_owned())
            .spawn(move || {
                // Sending fails only if the caller has stopped waiting.
                drop(sender.send(call()));
                drop(permit);
            })
            .map_err(CallError::Spawn)?;

        receiver.await.map_err(|_| CallError::Panicked)
    }
}

#[cfg(test)]
mod tests {
    use super::{BlockingCalls, CallError, MAX_PENDING_CALLS, MAX_THREADS};
    use std::sync::Arc;
    use tokio::sync::RwLock;

    #[tokio::test]
    async fn blocked_calls_are_bounded_and_do_not_block_the_event_loop() {
        static CALLS: BlockingCalls = BlockingCalls::new("test");
        let gate = Arc::new(RwLock::new(()));
        let closed = gate.write().await;
        let start =
            |gate: Arc<RwLock<()>>| tokio::spawn(CALLS.run(move || drop(gate.blocking_read())));
        let calls: Vec<_> = (0..MAX_PENDING_CALLS)
            .map(|_| start(Arc::clone(&gate)))
            .collect();
        while CALLS.pending.available_permits() > 0 {
            tokio::task::yield_now().await;
        }
        assert_eq!(
            CALLS.threads.available_permits(),
            0,
            "all {MAX_THREADS} threads should be in use"
        );
        assert!(matches!(CALLS.run(|| ()).await, Err(CallError::QueueFull)));
        calls[MAX_THREADS..]
            .iter()
            .for_each(tokio::task::JoinHandle::abort);
        drop(closed);
        for call in calls.into_iter().take(MAX_THREADS) {
            assert!(call.await.unwrap().is_ok());
        }
    }
}
