//! Graceful shutdown: stop accepting, finish in-flight responses until a deadline, and close.

use tokio::sync::watch;
use tokio::time::{Duration, Instant};

/// Starts a graceful shutdown. Dropping it starts a shutdown with no grace period.
#[derive(Debug)]
pub struct ShutdownTrigger(watch::Sender<Option<Instant>>);

/// The shutdown signal for connections and listeners. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Shutdown(watch::Receiver<Option<Instant>>);

impl ShutdownTrigger {
    /// Creates a trigger and its signal.
    #[must_use]
    pub fn new() -> (ShutdownTrigger, Shutdown) {
        let (sender, receiver) = watch::channel(None);
        (ShutdownTrigger(sender), Shutdown(receiver))
    }

    /// Stops accepting and reading. In-flight responses have `grace` to be sent.
    pub fn start(&self, grace: Duration) {
        self.0.send_replace(Some(Instant::now() + grace));
    }
}

impl Shutdown {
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
        self.is_newly_started() || self.0.borrow().is_some()
    }

    /// Returns whether shutdown has started but [`Shutdown::wait_started`] has not yet returned for this clone of the
    /// signal. This check takes no lock.
    pub(crate) fn is_newly_started(&self) -> bool {
        self.0.has_changed().unwrap_or(true)
    }
}
