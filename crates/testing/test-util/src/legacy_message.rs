//! A record in the message format of Kafka 0.10.

/// The bytes that follow the offset: length, CRC-32, magic 1, attributes, timestamp, no key, and the value `old`.
const AFTER_OFFSET: [u8; 29] = [
    0, 0, 0, 25, 22, 134, 232, 219, 1, 0, 0, 0, 1, 139, 207, 229, 104, 0, 255, 255, 255, 255, 0, 0,
    0, 3, 111, 108, 100,
];

/// Returns an intact message in format v1 with this offset.
#[must_use]
pub fn legacy_message(offset: i64) -> Vec<u8> {
    [&offset.to_be_bytes()[..], &AFTER_OFFSET].concat()
}
