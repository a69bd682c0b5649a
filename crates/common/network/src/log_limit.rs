//! Rate-limits log messages about misbehaving connections, so that a flood of such connections cannot fill the disk.
//!
//! The process-wide log limiter is not enough here. It formats each line and takes a global lock, which any peer could
//! then trigger at will, and it admits 100 lines at once, because each line has a different remote port.

use parking_lot::Mutex;
use tokio::time::{Duration, Instant};

const LINES_PER_WINDOW: u32 = 10;
const RATE_LIMIT_WINDOW: Duration = Duration::from_secs(1);
/// Maximum number of characters logged from a peer's text.
const MAX_LOGGED_PEER_CHARS: usize = 256;

#[derive(Debug)]
struct RateLimitWindow {
    start: Option<Instant>,
    lines: u32,
    suppressed_lines: u64,
}

/// The log rate limiter of one listener.
#[derive(Debug)]
pub(crate) struct LogRateLimiter(Mutex<RateLimitWindow>);

impl LogRateLimiter {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(RateLimitWindow {
            start: None,
            lines: 0,
            suppressed_lines: 0,
        }))
    }

    /// Decides whether a log line may be written now. Returns `None` if it must be suppressed. Otherwise, returns the
    /// number of lines that were suppressed since the last line was written.
    pub(crate) fn admit(&self, now: Instant) -> Option<u64> {
        let mut window = self.0.lock();
        let is_window_over = window
            .start
            .is_none_or(|start| now.duration_since(start) >= RATE_LIMIT_WINDOW);
        if is_window_over {
            window.start = Some(now);
            window.lines = 0;
        }

        if window.lines >= LINES_PER_WINDOW {
            window.suppressed_lines += 1;
            return None;
        }

        window.lines += 1;
        Some(std::mem::take(&mut window.suppressed_lines))
    }
}

/// Escapes and truncates text that may contain bytes sent by a peer, so that it is safe to log (S15 in
/// docs/internals/attacks.md).
pub(crate) fn sanitize_for_log(text: &str) -> String {
    text.chars()
        .take(MAX_LOGGED_PEER_CHARS)
        .flat_map(char::escape_debug)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Covers attack S14 of `docs/internals/attacks.md`.
    #[test]
    fn rate_limiter_reports_number_of_suppressed_log_lines() {
        let limit = LogRateLimiter::new();
        let start = Instant::now();
        let written = (0..1000).filter(|_| limit.admit(start).is_some()).count();
        assert_eq!(written, 10);
        assert_eq!(limit.admit(start + RATE_LIMIT_WINDOW), Some(990));
    }

    /// Covers attack S15 of `docs/internals/attacks.md`.
    #[test]
    fn peer_text_is_escaped_and_truncated_for_logging() {
        assert_eq!(sanitize_for_log("a\nb\u{1b}[31m\0"), "a\\nb\\u{1b}[31m\\0");
        assert_eq!(
            sanitize_for_log(&"x".repeat(40_000)).len(),
            MAX_LOGGED_PEER_CHARS
        );
    }
}
