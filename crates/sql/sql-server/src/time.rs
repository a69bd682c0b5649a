//! The wall clock.

/// Returns the current time in milliseconds since the Unix epoch.
#[expect(
    clippy::disallowed_methods,
    reason = "record timestamps need the wall clock"
)]
pub(crate) fn now_millis() -> i64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    since.map_or(0, |since| {
        i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
    })
}
