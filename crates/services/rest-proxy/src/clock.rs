//! The wall-clock time of produced records.

/// Returns the milliseconds since the Unix epoch.
pub(crate) fn to_millis(time: prost_types::Timestamp) -> i64 {
    time.seconds * 1000 + i64::from(time.nanos / 1_000_000)
}

#[expect(
    clippy::disallowed_methods,
    reason = "the proxy is not simulated; a record without a timestamp gets the current time"
)]
pub(crate) fn now() -> prost_types::Timestamp {
    let now = prost_types::Timestamp::from(std::time::SystemTime::now());
    // Kafka timestamps have millisecond precision.
    prost_types::Timestamp {
        nanos: now.nanos / 1_000_000 * 1_000_000,
        ..now
    }
}
