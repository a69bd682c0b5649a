//! Closes a connection from any thread.

use std::sync::{Arc, OnceLock};
use std::task::Waker;

/// A handle that closes one connection at once, whether it is idle, throttled or waiting for a response. The connection
/// handles no further request, and drops the responses that it has not sent.
#[derive(Clone, Debug, Default)]
pub struct ConnectionCloser(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    reason: OnceLock<String>,
    task: OnceLock<Waker>,
}

impl ConnectionCloser {
    /// Makes [`ConnectionCloser::close`] wake the connection's task. Call it before the handle is shared.
    pub(crate) fn register_task(&self, waker: &Waker) {
        self.0.task.get_or_init(|| waker.clone());
    }

    /// Closes the connection, which logs `reason`. Only the first call has an effect.
    pub fn close(&self, reason: String) {
        if self.0.reason.set(reason).is_ok()
            && let Some(task) = self.0.task.get()
        {
            task.wake_by_ref();
        }
    }

    /// Returns the reason, once the connection must close.
    #[inline]
    #[must_use]
    pub fn reason(&self) -> Option<&str> {
        self.0.reason.get().map(String::as_str)
    }
}
