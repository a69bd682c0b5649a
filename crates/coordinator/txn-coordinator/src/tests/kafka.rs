//! Byte-for-byte comparison with the records that Apache Kafka 4.4.0 wrote for the same operations.

use super::{TxnFixture, producer};
use crate::{ListTransactionsFilter, Record, State, TransactionMetadata, TxnReply};
use coordinator_core::TransactionOutcome;
use protocol::messages::transaction_log_value::TransactionLogValue;
use types::Timestamp;

/// The hex-encoded record key of transactional ID `tx`. `RECORD_VALUES_HEX` holds the values that Kafka wrote for this
/// key, in log order, for these operations: InitProducerId, a committed transaction with two partitions, an aborted
/// transaction, and an open transaction that is aborted by another InitProducerId.
const RECORD_KEY_HEX: &str = "000000027478";
const RECORD_VALUES_HEX: [&str; 11] = [
    "0001000000000000000200000000ea600000000001a28a538760ffffffffffffffff0100080000000000000002",
    "0001000000000000000200000000ea6001020274020000000200000001a28a538a7c000001a28a538a7c020008000000000000000202020002",
    "0001000000000000000200000000ea600102027403000000020000000000000001a28a538aa4000001a28a538a7c020008000000000000000202020002",
    "0001000000000000000200010000ea600202027403000000020000000000000001a28a538ab5000001a28a538a7c020008000000000000000202020002",
    "0001000000000000000200010000ea600401000001a28a538abc000001a28a538a7c020008000000000000000202020002",
    "0001000000000000000200010000ea6001020275020000000000000001a28a53905a000001a28a53905a020008000000000000000202020002",
    "0001000000000000000200020000ea6003020275020000000000000001a28a539066000001a28a53905a020008000000000000000202020002",
    "0001000000000000000200020000ea600501000001a28a539068000001a28a53905a020008000000000000000202020002",
    "0001000000000000000200020000ea6001020275020000000000000001a28a5398ca000001a28a5398ca020008000000000000000202020002",
    "0001000000000000000200030000ea6003020275020000000000000001a28a53a509000001a28a5398ca020008000000000000000202020002",
    "0001000000000000000200030000ea600501000001a28a53a50b000001a28a5398ca020008000000000000000202020002",
];

/// Values written in a cluster with `transaction.version` 0.
const V0_VALUES: [&str; 3] = [
    "0000000000000000000400000000ea6000ffffffff000001a28a53e8c9ffffffffffffffff",
    "0000000000000000000400000000ea6001000000010001750000000100000000000001a28a53e8d8000001a28a53e8d8",
    "0000000000000000000400000000ea600400000000000001a28a53e96a000001a28a53e8d8",
];

fn decode_hex(hex: &str) -> Vec<u8> {
    let digits = hex
        .as_bytes()
        .chunks(2)
        .map(|pair| std::str::from_utf8(pair).expect("ASCII"));
    digits
        .map(|digits| u8::from_str_radix(digits, 16).expect("hex"))
        .collect()
}

fn decode_record(value: &str) -> Record {
    Record::decode(&decode_hex(RECORD_KEY_HEX), Some(&decode_hex(value)))
        .expect("readable")
        .expect("the record type should be known")
}

/// Sorts a record's partitions, which Kafka writes in hash table order.
fn with_sorted_partitions(record: &Record) -> TransactionLogValue<'static> {
    let mut value = record
        .value
        .clone()
        .expect("the record should not be a tombstone");
    value
        .transaction_partitions
        .iter_mut()
        .flatten()
        .for_each(|topic| topic.partition_ids.sort_unstable());
    value
}

#[test]
fn kafka_records_round_trip() {
    for value in RECORD_VALUES_HEX.into_iter().chain(V0_VALUES) {
        let record = decode_record(value);
        assert_eq!(
            record.encode(),
            (decode_hex(RECORD_KEY_HEX), Some(decode_hex(value)))
        );
        let entry = TransactionMetadata::from_record(
            record
                .value
                .as_ref()
                .expect("the record should not be a tombstone"),
        )
        .expect("the state should be known");
        assert_eq!(
            entry.to_record(1),
            with_sorted_partitions(&record),
            "no field should be lost"
        );
    }
    assert_eq!(
        Record::decode(&decode_hex(RECORD_KEY_HEX), None)
            .expect("readable")
            .expect("the record type should be known")
            .value,
        None
    );
}

#[test]
fn same_operations_write_same_records_as_kafka() {
    let mut world = TxnFixture::new(2);
    world
        .init_producer_id("other", None)
        .expect("the first producer should initialize");
    world.log.clear();
    let expected: Vec<_> = RECORD_VALUES_HEX
        .iter()
        .map(|value| with_sorted_partitions(&decode_record(value)))
        .collect();
    let at = |world: &mut TxnFixture, record: usize| {
        world.now.wall = Timestamp(expected[record].transaction_last_update_timestamp_ms);
    };
    at(&mut world, 0);
    world
        .init_producer_id("tx", None)
        .expect("the producer should initialize");
    for (record, partition) in [(1, ("t", 2)), (2, ("t", 0))] {
        at(&mut world, record);
        world
            .add_partitions(producer(2, 0), &[partition])
            .expect("added");
    }
    at(&mut world, 3);
    world
        .end_txn(producer(2, 0), TransactionOutcome::Commit, 2)
        .expect("committed");
    at(&mut world, 4);
    world.ack_all_markers();
    at(&mut world, 5);
    world
        .add_partitions(producer(2, 1), &[("u", 0)])
        .expect("added");
    at(&mut world, 6);
    world
        .end_txn(producer(2, 1), TransactionOutcome::Abort, 2)
        .expect("aborted");
    at(&mut world, 7);
    world.ack_all_markers();
    at(&mut world, 8);
    world
        .add_partitions(producer(2, 2), &[("u", 0)])
        .expect("added");
    at(&mut world, 9);
    world.start_init("tx", None);
    at(&mut world, 10);
    world.ack_all_markers();
    let written: Vec<_> = world
        .log
        .iter()
        .take(expected.len())
        .map(with_sorted_partitions)
        .collect();
    assert_eq!(written, expected);
}

/// Kafka's `testListTransactions` expects the duration filter to match completed transactions too.
#[test]
fn duration_filter_matches_completed_transactions() {
    let mut world = TxnFixture::new(2);
    let producer = world.init_producer_id("tx", None).unwrap();
    let count_listed = |world: &mut TxnFixture| {
        let filter = ListTransactionsFilter {
            states: Vec::new(),
            producers: Vec::new(),
            min_duration_ms: Some(500),
        };
        let ticket = world.send_request(|machine, now, ticket, effects| {
            machine.list(now, ticket, &filter, effects)
        });
        let Some(Ok(TxnReply::Listed(listed))) = world.take_reply(ticket) else {
            panic!("no list")
        };
        listed.len()
    };
    assert_eq!(count_listed(&mut world), 0, "no transaction has started");
    world.add_partitions(producer, &[("t", 0)]).unwrap();
    world
        .end_txn(producer, TransactionOutcome::Commit, 2)
        .unwrap();
    world.ack_all_markers();
    assert_eq!(
        (world.state(), count_listed(&mut world)),
        (State::CompleteCommit, 0)
    );
    world.advance_time(501);
    assert_eq!(count_listed(&mut world), 1);
}
