//! Measures the per-record cost of the streams operators, without any I/O.
//!
//! Usage: `time cargo run --release --example throughput -p thalweg-streams-dsl -- count 1000000`
//!
//! The arguments are the operation and the number of records. The operation is `pass`, `count`, `window` (count by key
//! in 10 s windows) or `join` (with a table that has all keys). One task processes 100-byte records with 100,000
//! distinct keys, and commits every 10,000 records.

use std::time::Duration;
use thalweg_streams_dsl::{
    GlobalStores, Headers, InputRecord, MemoryStore, StateStore, StreamsBuilder, Task, TimeWindows,
    Topology,
};
use types::{Offset, PartitionId, Timestamp};

const DISTINCT_KEY_COUNT: u64 = 100_000;

fn build_topology(builder: &StreamsBuilder, operation: &str) {
    let events = builder.stream::<String, Vec<u8>>("events");
    match operation {
        "pass" => events.to("out"),
        "count" => events.group_by_key().count("counts").to_stream().to("out"),
        "window" => {
            let windows = TimeWindows::of_size(Duration::from_secs(10));
            events
                .group_by_key()
                .windowed_by(windows)
                .count("counts")
                .to_stream()
                .to("out");
        }
        "join" => {
            let table = builder.table::<String, Vec<u8>>("table");
            events
                .join_table(&table, |event, row| [&event[..50], &row[..50]].concat())
                .to("out");
        }
        other => panic!("unknown operation {other}: expected pass, count, window or join"),
    }
}

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [operation, records] = &arguments[..] else {
        panic!("usage: throughput OPERATION RECORDS")
    };
    let records: u64 = records.parse().expect("RECORDS should be a number");
    let topology = Topology::build("app", |builder| build_topology(builder, operation))
        .expect("the topology should be valid");
    let topic = |name: &str| topology.topics().iter().position(|topic| **topic == *name);
    let open = |_: &str| Box::new(MemoryStore::default()) as Box<dyn StateStore>;
    let globals = GlobalStores::new(&topology, open);
    let mut task = Task::new(&topology, 0, PartitionId(0), &[], open);
    let value = [b'x'; 100];
    let mut written = 0;
    let mut feed = |topic: usize, number: u64| {
        // Multiplying by a number that is coprime to the key count visits every key, in a scrambled order.
        let key = format!("key-{:06}", number * 77_773 % DISTINCT_KEY_COUNT);
        let timestamp =
            Timestamp(i64::try_from(number / 100).expect("the timestamp should fit in an i64"));
        let (key, value, headers) = (Some(key.as_bytes()), Some(&value[..]), Headers::NONE);
        let incoming = InputRecord {
            offset: Offset::ZERO,
            timestamp,
            key,
            value,
            headers,
        };
        task.process(&globals, topic, incoming, timestamp)
            .expect("the record should decode");
        if number % 10_000 == 9_999 {
            task.flush(&globals, timestamp)
                .expect("the stored rows should decode");
            written += task.output().records().len();
            task.output().clear();
            task.commit(|_| Offset::ZERO);
        }
    };
    if let Some(table) = topic("table") {
        (0..DISTINCT_KEY_COUNT).for_each(|number| feed(table, number));
    }
    let events = topic("events").expect("the topology should read the topic");
    (0..records).for_each(|number| feed(events, number));
    println!("{records} records in, {written} out (including changelog records)");
}
