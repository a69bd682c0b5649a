//! Graceful shutdown: stop accepting, finish in-flight responses until a deadline, and close.

use tokio::sync::watch;
use tokio::time::{Duration, Instant};

/// Starts a graceful shutdown. Dropping it starts a shutdown with no grace period.
#[derive(Debug)]
pub struct ShutdownTrigger(watch::Sender<Option<Instant>>);

/// The shutdown signal for connections and listeners. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ShutdownSignal(watch::Receiver<Option<Instant>>);

impl ShutdownTrigger {
    /// Creates a trigger and its signal.
    #[must_use]
    pub fn new() -> (ShutdownTrigger, ShutdownSignal) {
        let (sender, receiver) = watch::channel(None);
        (ShutdownTrigger(sender), ShutdownSignal(receiver))
    }

    /// Stops accepting connections and reading requests. In-flight responses must be sent within the `grace` period.
    pub fn start(&self, grace: Duration) {
        self.0.send_replace(Some(Instant::now() + grace));
    }
}

impl ShutdownSignal {
    /// Waits for shutdown to start and returns its deadline.
    pub async fn wait_started(&mut self) -> Instant {
        match self.0.wait_for(Option::is_some).await {
            Ok(deadline) => deadline.unwrap_or_else(Instant::now),
            Err(_) => Instant::now(),
        }
    }

    /// Returns whether shutdown has started.
    #[must_use]
    pub fn has_started(&self) -> bool {
        self.has_unobserved_start() || self.0.borrow().is_some()
    }

    /// Returns whether shutdown has started but [`ShutdownSignal::wait_started`] has not yet returned for this clone of
    /// the signal. This check takes no lock.
    pub(crate) fn has_unobserved_start(&self) -> bool {
        self.0.has_changed().unwrap_or(true)
    }
}
