//! Measures the per-record cost of a query: `time cargo run --release --example cost -p thalweg-sql-planner -- count
//! 1000000`.
//!
//! The first argument selects the operation. `pass`, `filter`, `count` and `window` process 100-byte values, and `json`
//! counts JSON objects. The records are the same as in the `throughput` example of `crates/clients/streams-dsl`, which
//! does the same work without SQL.

use streams_dsl::{GlobalStores, InputRecord, MemoryStore, StateStore, Task};
use thalweg_sql_planner::{Catalog, Headers, StatementOutcome};
use types::{Offset, PartitionId, Timestamp};

const KEY_COUNT: u64 = 100_000;

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [operation, records] = &arguments[..] else {
        panic!("usage: cost OPERATION RECORDS")
    };
    let records: u64 = records.parse().expect("RECORDS should be a number");
    let query = match operation.as_str() {
        "pass" => "CREATE STREAM out AS SELECT k, v FROM events",
        "filter" => "CREATE STREAM out AS SELECT k, v FROM events WHERE v > 'y'",
        "count" | "json" => "CREATE TABLE out AS SELECT k, COUNT(*) AS n FROM events GROUP BY k",
        "window" => {
            "CREATE TABLE out AS SELECT k, COUNT(*) AS n FROM events WINDOW TUMBLING (SIZE 10 SECONDS) GROUP BY k"
        }
        other => panic!("unknown operation {other}: expected pass, filter, count, window or json"),
    };
    let format = if operation == "json" { "JSON" } else { "KAFKA" };
    let mut catalog = Catalog::new(|| 0);
    let events = format!(
        "CREATE STREAM events (k STRING KEY, v STRING) WITH (KAFKA_TOPIC = 'events', VALUE_FORMAT = '{format}')"
    );
    catalog
        .execute(&events)
        .expect("the statement should be valid");
    let Ok(StatementOutcome::StartPersistentQuery(query)) = catalog.execute(query) else {
        panic!("the query should be valid")
    };
    let topology = query.topology("app").expect("the topology should build");
    let events = topology
        .topics()
        .iter()
        .position(|topic| **topic == *"events")
        .expect("the query should read the events topic");
    let open = |_: &str| Box::new(MemoryStore::default()) as Box<dyn StateStore>;
    let globals = GlobalStores::new(&topology, open);
    let mut task = Task::new(&topology, 0, PartitionId(0), &[], open);
    let value = if operation == "json" {
        format!("{{\"v\":\"{}\"}}", "x".repeat(92))
    } else {
        "x".repeat(100)
    };
    let mut written = 0;
    for number in 0..records {
        // Multiplying by this odd constant makes the records cycle through all keys in a scrambled order.
        let key = format!("key-{:06}", number * 77_773 % KEY_COUNT);
        let timestamp =
            Timestamp(i64::try_from(number / 100).expect("the timestamp should fit in i64"));
        let (key, value, headers) = (Some(key.as_bytes()), Some(value.as_bytes()), Headers::NONE);
        let incoming = InputRecord {
            offset: Offset::ZERO,
            timestamp,
            key,
            value,
            headers,
        };
        task.process(&globals, events, incoming, timestamp)
            .expect("the record should be processed");
        if number % 10_000 == 9_999 {
            task.flush(&globals, timestamp)
                .expect("the flush should succeed");
            written += task.output().records().len();
            task.output().clear();
            task.commit(|_| Offset::ZERO);
        }
    }
    println!("{records} records in, {written} out (including changelog records)");
}
