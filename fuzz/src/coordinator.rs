//! Fuzz targets for `__consumer_offsets` records and the embedded consumer protocol of classic groups.

use crate::heap::with_heap_limit;
use crate::input::FuzzInput;
use group_coordinator::Record;
use protocol::consumer_protocol;

/// Fuzzes coordinator records. The input alternates length-prefixed keys and values; a value may be a tombstone.
pub fn fuzz_coordinator_records(data: &[u8]) {
    let mut take = FuzzInput(data);
    while !take.is_empty() {
        let (tombstone, key) = (take.read_u8() & 1 != 0, take.read_prefixed());
        let value = (!tombstone).then(|| take.read_prefixed());
        let input = key.len() + value.map_or(0, <[u8]>::len);
        let Ok(record) = with_heap_limit(input, 0, || Record::decode(key, value)) else {
            continue;
        };
        let (key, value) = record.encode();
        let again =
            Record::decode(&key, value.as_deref()).expect("an encoded record should decode");
        assert_eq!(again.encode(), (key, value));
    }
}

/// Fuzzes consumer protocol subscriptions and assignments. The first byte selects which.
pub fn fuzz_consumer_protocol(data: &[u8]) {
    let mut take = FuzzInput(data);
    let kind = take.read_u8();
    let bytes = take.0;
    if kind & 1 == 0 {
        // The extra heap allowance covers the decoded topic names and the set that is built from them.
        let read = with_heap_limit(bytes.len(), 48 * bytes.len(), || {
            drop(consumer_protocol::subscribed_topics(bytes));
            consumer_protocol::subscription(bytes)
        });
        let (Ok(read), Ok(version)) = (read, consumer_protocol::version(bytes)) else {
            return;
        };
        let written = consumer_protocol::subscription_bytes(&read, version)
            .expect("a decoded subscription should encode");
        assert_eq!(
            consumer_protocol::subscription(&written).as_ref(),
            Ok(&read)
        );
    } else {
        let read = with_heap_limit(bytes.len(), 48 * bytes.len(), || {
            drop(consumer_protocol::assigned_partitions(bytes));
            consumer_protocol::assignment(bytes)
        });
        let (Ok(read), Ok(version)) = (read, consumer_protocol::version(bytes)) else {
            return;
        };
        let written = consumer_protocol::assignment_bytes(&read, version)
            .expect("a decoded subscription should encode");
        assert_eq!(consumer_protocol::assignment(&written).as_ref(), Ok(&read));
    }
}
