//! The current time, and the timestamps that have a special meaning in ListOffsets requests.

/// Kafka's ListOffsets timestamps for the start and end of a log.
pub(crate) const EARLIEST_TIMESTAMP: i64 = -2;
pub(crate) const LATEST_TIMESTAMP: i64 = -1;
/// Kafka's ListOffsets timestamp for the first offset on the leader's disk (KIP-405).
pub(crate) const EARLIEST_LOCAL_TIMESTAMP: i64 = -4;
/// Kafka's ListOffsets timestamp for the last offset in tiered storage (KIP-1005).
pub(crate) const LATEST_TIERED_TIMESTAMP: i64 = -5;

#[expect(
    clippy::disallowed_methods,
    reason = "the console is not simulated; a record without a timestamp gets the current time"
)]
pub(crate) fn now_ms() -> i64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    since.map_or(0, |since| {
        i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
    })
}
