//! The records that applications pass to the producer.

use record::{Header, NewRecord};
use std::cell::Cell;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::time::Instant;
use types::Timestamp;

const NANOS_PER_MILLI: u32 = 1_000_000;

/// A record to be sent.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProducerRecord<'a> {
    /// The target partition. If `None`, the partition is chosen by key, and records without a key are spread across
    /// partitions.
    pub partition: Option<i32>,
    /// The record key.
    pub key: Option<&'a [u8]>,
    /// The record value.
    pub value: Option<&'a [u8]>,
    /// The record headers.
    pub headers: &'a [Header<'a>],
    /// The record's create time in milliseconds since the Unix epoch. If `None`, it is the time of the send.
    pub timestamp_ms: Option<i64>,
}

impl<'a> ProducerRecord<'a> {
    pub(super) fn to_new_record(self, now: Instant) -> NewRecord<'a> {
        let timestamp = match self.timestamp_ms {
            Some(timestamp_ms) => Timestamp(timestamp_ms),
            None => wall_time(now),
        };

        NewRecord {
            timestamp,
            key: self.key,
            value: self.value,
            headers: self.headers,
        }
    }
}

/// A reading of the wall clock, and the rest of its millisecond.
#[derive(Clone, Copy)]
struct WallTime {
    timestamp: Timestamp,
    read_at: Instant,
    expires_at: Instant,
}

thread_local! {
    static LAST_WALL_TIME: Cell<Option<WallTime>> = const { Cell::new(None) };
}

/// Returns the wall time at `now`. It reads the clock once per millisecond, because that costs a tenth of a send.
fn wall_time(now: Instant) -> Timestamp {
    if let Some(last) = LAST_WALL_TIME.get()
        && (last.read_at..last.expires_at).contains(&now)
    {
        return last.timestamp;
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "simulations give every record a timestamp"
    )]
    let since_epoch = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    let timestamp = Timestamp(i64::try_from(since_epoch.as_millis()).unwrap_or(i64::MAX));

    let nanos_left = NANOS_PER_MILLI - since_epoch.subsec_nanos() % NANOS_PER_MILLI;
    LAST_WALL_TIME.set(Some(WallTime {
        timestamp,
        read_at: now,
        expires_at: now + Duration::new(0, nanos_left),
    }));

    timestamp
}
