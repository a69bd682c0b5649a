//! Handles the signals that trigger a shutdown. As in Kafka, they are SIGTERM, SIGINT and SIGHUP (sent when the
//! terminal is closed).

use crate::output::Failure;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Shutdown signal handlers. Once they are installed, these signals no longer terminate the process.
pub struct ShutdownSignals {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
}

impl ShutdownSignals {
    /// Installs the signal handlers.
    pub fn new() -> Result<ShutdownSignals, Failure> {
        let listen = |kind| {
            signal(kind).map_err(|error| {
                Failure::msg(format!("failed to install signal handlers: {error}"))
            })
        };
        Ok(ShutdownSignals {
            terminate: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
            hangup: listen(SignalKind::hangup())?,
        })
    }

    /// Waits for the next shutdown signal.
    pub async fn next(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
            _ = self.hangup.recv() => {}
        }
    }
}
