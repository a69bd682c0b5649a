//! The real clock. Threads sleep, instead of using an event loop's timers, which are only accurate to a millisecond.

#![expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]

use std::io;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use types::Timestamp;

/// The longest wait for a cluster.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(crate) fn now() -> Instant {
    Instant::now()
}

pub(crate) fn wall_time() -> Timestamp {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH);
    let ms = since_epoch.unwrap_or_default().as_millis();

    Timestamp(i64::try_from(ms).unwrap_or(i64::MAX))
}

pub(crate) fn sleep_until(deadline: Instant) {
    std::thread::sleep(deadline.saturating_duration_since(now()));
}

/// Repeats `attempt` until it returns a value or an error.
pub(crate) fn wait_for<T>(
    goal: &str,
    mut attempt: impl FnMut() -> io::Result<Option<T>>,
) -> io::Result<T> {
    let deadline = now() + TIMEOUT;

    while now() < deadline {
        if let Some(value) = attempt()? {
            return Ok(value);
        }
        std::thread::sleep(POLL_INTERVAL);
    }

    Err(io::Error::other(format!("timed out waiting for {goal}")))
}
