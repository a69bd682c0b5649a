//! Runs blocking library calls on other threads, so that a slow disk or KDC does not stall an event loop.

use crate::error::KerberosError;
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};

/// The maximum number of calls that run concurrently.
const MAX_THREADS: usize = 4;
/// The maximum number of calls that run or wait. Further calls fail immediately.
const MAX_PENDING_CALLS: usize = 1024;
/// How long a caller waits. A call that takes longer keeps its thread until it returns.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

/// A bounded queue of blocking calls. Each call gets its own thread, so an idle queue has none.
pub(crate) struct BlockingCalls {
    pending: Semaphore,
    threads: Semaphore,
}

impl BlockingCalls {
    pub(crate) const fn new() -> BlockingCalls {
        BlockingCalls { pending: Semaphore::const_new(MAX_PENDING_CALLS), threads: Semaphore::const_new(MAX_THREADS) }
    }

    /// Runs `call` and returns its result. If the future is dropped while the call is queued, the call never runs.
    pub(crate) async fn run<T: Send + 'static>(
        &'static self,
        call: impl FnOnce() -> Result<T, KerberosError> + Send + 'static,
    ) -> Result<T, KerberosError> {
        let _pending = self.pending.try_acquire().map_err(|_| {
            KerberosError::retriable(format!("{MAX_PENDING_CALLS} Kerberos authentications are already in progress"))
        })?;
        let result = async {
            let permit = self.threads.acquire().await.expect("the semaphore is never closed");
            let (sender, receiver) = oneshot::channel();
            let spawned = std::thread::Builder::new().name("kerberos".to_owned()).spawn(move || {
                // Sending fails only if the caller has stopped waiting.
                drop(sender.send(call()));
                drop(permit);
            });
            spawned.map_err(|error| KerberosError::retriable(format!("failed to start a Kerberos thread: {error}")))?;
            receiver.await.map_err(|_| KerberosError::permanent("a Kerberos thread panicked"))?
        };
        tokio::time::timeout(CALL_TIMEOUT, result).await.map_err(|_| {
            let seconds = CALL_TIMEOUT.as_secs();
            KerberosError::retriable(format!("Kerberos timed out after {seconds} s; check the KDC, DNS and the disk"))
        })?
    }
}

#[cfg(test)]
mod tests {
    use super::{BlockingCalls, MAX_PENDING_CALLS, MAX_THREADS};
    use std::sync::Arc;
    use tokio::sync::RwLock;

    #[tokio::test]
    async fn blocked_calls_are_bounded_and_do_not_block_the_event_loop() {
        static CALLS: BlockingCalls = BlockingCalls::new();
        let gate = Arc::new(RwLock::new(()));
        let closed = gate.write().await;
        let start = |gate: Arc<RwLock<()>>| {
            tokio::spawn(CALLS.run(move || {
                drop(gate.blocking_read());
                Ok(())
            }))
        };
        let calls: Vec<_> = (0..MAX_PENDING_CALLS).map(|_| start(Arc::clone(&gate))).collect();
        while CALLS.pending.available_permits() > 0 {
            tokio::task::yield_now().await;
        }
        assert_eq!(CALLS.threads.available_permits(), 0, "all {MAX_THREADS} threads should be in use");
        assert!(CALLS.run(|| Ok(())).await.unwrap_err().is_retriable);
        calls[MAX_THREADS..].iter().for_each(tokio::task::JoinHandle::abort);
        drop(closed);
        for call in calls.into_iter().take(MAX_THREADS) {
            assert_eq!(call.await.unwrap(), Ok(()));
        }
    }
}
