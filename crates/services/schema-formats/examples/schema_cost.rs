//! Benchmarks schema handling in a broker and in the registry. Takes a mode and a count: `time cargo run --release
//! --example schema_cost -p thalweg-schema-formats -- check 100000000`.
//!
//! - `check` validates the schema IDs of `count` 100-byte records, as a broker does for a topic with
//!   `confluent.value.schema.validation`.
//! - `check-lz4` and `check-zstd` do the same with compressed batches.
//! - `load` replays `count` schemas, as when reading the `_schemas` topic.
//! - `look-up` serves `count` lookups by ID among 10,000 schemas.

use record::{
    BatchBuilder, BatchOptions, BatchView, Codec, Compression, CompressionScratch, NewRecord,
};
use std::ops::ControlFlow;
use thalweg_schema_formats::registry::{NewSchema, RegistryChange, RegistryState};
use thalweg_schema_formats::rest::{Request, RouteOutcome, route_request};
use thalweg_schema_formats::{schema_id_validator, wire_format};
use types::Timestamp;

/// Records per batch.
const RECORDS_PER_BATCH: usize = 1_000;
const SCHEMA_COUNT: usize = 10_000;

fn main() {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [mode, count] = &arguments[..] else {
        panic!("usage: cost check|check-lz4|check-zstd|load|look-up COUNT")
    };
    let count: usize = count.parse().expect("COUNT should be a number");
    match mode.as_str() {
        "check" => bench_record_check(count, Compression::NONE),
        "check-lz4" => bench_record_check(count, Compression::new(Codec::Lz4)),
        "check-zstd" => bench_record_check(count, Compression::new(Codec::Zstd)),
        "load" => {
            let records = register_subjects(SCHEMA_COUNT.min(count)).1;
            let mut state = RegistryState::default();
            for (key, value) in records.iter().cycle().take(count) {
                state.apply(
                    key.as_bytes(),
                    value.as_deref().map(str::as_bytes),
                    Timestamp(1),
                );
            }
            println!("{count} schemas, {} ids", state.highest_id(None));
        }
        "look-up" => {
            let state = register_subjects(SCHEMA_COUNT).0;
            let mut bytes = 0;
            for number in 0..count {
                let path = format!("/schemas/ids/{}", number * 7 % SCHEMA_COUNT + 1);
                let request = Request {
                    method: "GET",
                    path: &path,
                    ..Request::default()
                };
                let RouteOutcome::Respond(response) = route_request(&state, "cluster", &request)
                else {
                    panic!("a lookup should not change the state")
                };
                assert_eq!(response.status, 200);
                bytes += response.body.len();
            }
            println!("{count} look-ups, {bytes} bytes");
        }
        other => panic!("unknown benchmark mode {other}"),
    }
}

type Records = Vec<(String, Option<String>)>;

/// Registers `count` subjects with one schema each. Returns the state and the resulting records.
fn register_subjects(count: usize) -> (RegistryState, Records) {
    let (mut state, mut records) = (RegistryState::default(), Records::new());
    for number in 0..count {
        let fields: Vec<String> = (0..10)
            .map(|at| format!("{{\"name\":\"f{at}_{number}\",\"type\":[\"null\",\"string\"],\"default\":null}}"))
            .collect();
        let text = format!(
            "{{\"type\":\"record\",\"name\":\"R\",\"fields\":[{}]}}",
            fields.join(",")
        );
        let schema = NewSchema {
            text,
            ..NewSchema::default()
        };
        let change = RegistryChange::Register {
            subject: format!("topic-{number}-value"),
            schema,
            normalize: false,
        };
        for record in state
            .plan_change(&change)
            .expect("the schema should register")
            .records
        {
            state.apply(
                record.key.as_bytes(),
                record.value.as_deref().map(str::as_bytes),
                Timestamp(1),
            );
            records.push((record.key, record.value));
        }
    }
    (state, records)
}

fn bench_record_check(count: usize, compression: Compression) {
    let state = register_subjects(SCHEMA_COUNT).0;
    let mut builder = BatchBuilder::new(BatchOptions {
        compression,
        ..BatchOptions::default()
    });
    let value = wire_format::prefix_with_schema_id(7_001, &[b'x'; 95]);
    for number in 0..RECORDS_PER_BATCH as i64 {
        builder.append(&NewRecord {
            timestamp: Timestamp(number),
            key: None,
            value: Some(&value),
            headers: &[],
        });
    }
    let bytes = builder.build();
    let (batch, _) = BatchView::parse(&bytes).expect("the batch should parse");
    let (mut scratch, mut rejected) = (CompressionScratch::default(), 0);
    for _ in 0..count / RECORDS_PER_BATCH {
        let mut validator = schema_id_validator(state.clone(), "topic-7000", (false, true));
        let visit = |record: &record::RecordView<'_>| {
            rejected += usize::from(validator(record).is_some());
            ControlFlow::Continue(())
        };
        batch
            .for_each_record(&mut scratch, 1 << 20, visit)
            .expect("records");
    }
    println!("{count} records, {rejected} rejected");
}
