//! Tracks the progress of a connection, so that a request times out when its transfer stalls and not when it is slow.
//!
//! Progress is the arrival of response bytes, or the peer's acknowledgment of bytes of the oldest in-flight request.
//! Writing to the socket is not progress, because the kernel buffers megabytes. Neither is the acknowledgment of later
//! requests, because the kernel of a frozen process still acknowledges them.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;
use tokio::net::TcpStream;
use tokio::time::{Duration, Sleep};

/// The interval at which progress is checked or reported during a long transfer.
pub(super) const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// The size below which the upload of a request is not monitored. Such a request fits in TCP's initial window.
const MIN_MONITORED_BYTES: u64 = 8 * 1024;

/// A callback that is called about every 100 ms while part of a response has arrived and more bytes keep arriving. It
/// must not block.
#[derive(Clone)]
pub struct ProgressCallback(Arc<dyn Fn() + Send + Sync>);

impl ProgressCallback {
    /// Wraps `callback`.
    pub fn new(callback: impl Fn() + Send + Sync + 'static) -> Self {
        Self(Arc::new(callback))
    }

    /// Calls the callback.
    pub fn report(&self) {
        (self.0)();
    }
}

impl fmt::Debug for ProgressCallback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ProgressCallback")
    }
}

/// Monitors how much of a connection's outgoing byte stream the peer has acknowledged.
#[derive(Default)]
pub(super) struct UploadMonitor {
    /// The stream position up to which the peer is known to have received everything.
    acknowledged: u64,
    /// Whether the last check found the oldest request incomplete.
    is_uploading: bool,
    next_check: Option<Pin<Box<Sleep>>>,
}

impl UploadMonitor {
    /// Records the response to the request that ends at stream position `end`.
    pub(super) fn on_response(&mut self, end: u64) {
        self.acknowledged = self.acknowledged.max(end);
        self.is_uploading = false;
    }

    /// Returns whether the peer has acknowledged more of the oldest in-flight request, which ends at stream position
    /// `end`. `written` is the number of bytes written to `socket` so far.
    pub(super) fn poll_progress(
        &mut self,
        cx: &mut Context<'_>,
        socket: &TcpStream,
        written: u64,
        end: u64,
    ) -> bool {
        let mut has_progressed = false;

        // A small request fits in TCP's initial window, so it needs no timer. Once a check has found an upload
        // incomplete, it is followed to its end.
        while self.is_uploading || end > self.acknowledged + MIN_MONITORED_BYTES {
            let timer = self
                .next_check
                .get_or_insert_with(|| Box::pin(tokio::time::sleep(PROGRESS_INTERVAL)));
            if timer.as_mut().poll(cx).is_pending() {
                break;
            }
            self.next_check = None;

            // With TLS the position is approximate, because the kernel counts encrypted bytes.
            let position = written.saturating_sub(unacknowledged_bytes(socket));
            if position > self.acknowledged {
                self.acknowledged = position;
                has_progressed = true;
            }
            self.is_uploading = position < end;
        }

        has_progressed
    }
}

/// Returns the number of bytes in the socket's send buffer, or 0 if the kernel does not report it.
#[cfg(unix)]
pub(super) fn unacknowledged_bytes(socket: &TcpStream) -> u64 {
    platform::unacknowledged_bytes(std::os::fd::AsFd::as_fd(socket))
}

/// Returns 0, so that a byte counts as acknowledged once it is written to the socket.
#[cfg(not(unix))]
pub(super) fn unacknowledged_bytes(_socket: &TcpStream) -> u64 {
    0
}
