//! The records that applications pass to the producer.

use record::{Header, NewRecord};
use std::time::{SystemTime, UNIX_EPOCH};
use types::Timestamp;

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
    pub(super) fn to_new_record(self) -> NewRecord<'a> {
        NewRecord {
            timestamp: self.timestamp_ms.map_or_else(wall_time, Timestamp),
            key: self.key,
            value: self.value,
            headers: self.headers,
        }
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "simulations give every record a timestamp"
)]
fn wall_time() -> Timestamp {
    let since_epoch = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    Timestamp(i64::try_from(since_epoch.as_millis()).unwrap_or(i64::MAX))
}
