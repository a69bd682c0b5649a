//! Scans of streams and tables: decoding, filter pushdown, the latest row of each key, and unreadable records.

use crate::fixture::Fixture;
use client::Timestamp;
use record::{Codec, Compression, Header, NewRecord};
use schema_formats::Schema;
use sql_planner::{Catalog, FormatError, SchemaLookup, SchemaToRegister, Type, Value};
use std::sync::Arc;
use thalweg_sql_batch::arrow::array::{
    Array, DurationMillisecondArray, Float32Array, IntervalMonthDayNanoArray, UInt64Array,
};
use thalweg_sql_batch::arrow::datatypes::IntervalMonthDayNano;
use thalweg_sql_batch::{StatementContext, array_to_values, arrow_type, sql_type, values_to_array};

const STREAM: &str = "CREATE STREAM s (k STRING KEY, n INT, v STRING) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON')";
const TABLE: &str =
    "CREATE TABLE t (k STRING PRIMARY KEY, n INT) WITH (KAFKA_TOPIC = 't', VALUE_FORMAT = 'JSON')";

/// Appends a record. An empty `value` is a tombstone.
fn push(fixture: &Fixture, topic: &str, partition: i32, timestamp_ms: i64, key: &str, value: &str) {
    let value = (!value.is_empty()).then_some(value.as_bytes());
    fixture
        .reader
        .push(topic, partition, timestamp_ms, Some(key.as_bytes()), value);
}

/// Appends records with `n` from 0 to `count - 1` and the key `n % key_count`, in compressed batches.
fn push_numbers(fixture: &Fixture, topic: &str, partition: i32, count: usize, key_count: usize) {
    let texts: Vec<_> = (0..count)
        .map(|n| ((n % key_count).to_string(), format!(r#"{{"n":{n}}}"#)))
        .collect();
    for texts in texts.chunks(10_000) {
        let mut records = Vec::new();
        for (key, value) in texts {
            let (key, value) = (Some(key.as_bytes()), Some(value.as_bytes()));
            records.push(NewRecord {
                timestamp: Timestamp(0),
                key,
                value,
                headers: &[],
            });
        }
        fixture
            .reader
            .push_batch(topic, partition, Compression::new(Codec::Snappy), &records);
    }
}

/// Returns the rows of a query and the number of records that it fetched.
fn rows_and_fetched(fixture: &Fixture, sql: &str) -> (Vec<String>, i64) {
    let before = fixture.reader.fetched_record_count();
    let rows = fixture.rows(sql);
    (rows, fixture.reader.fetched_record_count() - before)
}

#[test]
fn json_columns_of_every_type_are_decoded() {
    let fixture = Fixture::new(&[
        "CREATE STREAM e (b BOOLEAN, l BIGINT, f DOUBLE, m DECIMAL(5, 2), s STRING, y BYTES, \
         d DATE, t TIME, ts TIMESTAMP, a ARRAY<INT>, p MAP<STRING, INT>, r STRUCT<x INT>) \
         WITH (KAFKA_TOPIC = 'e', VALUE_FORMAT = 'JSON')",
    ]);
    let value = r#"{"l": 1, "r": {"x": 4}, "b": true, "l": -9, "other": [{}], "f": 1.5, "m": 2.5, "s": "a\"b",
        "y": "AP8=", "d": "2026-02-14", "t": "10:30:00", "ts": "2026-02-14T05:00:00.250+01:00", "a": [1, null],
        "p": {"z": 3}}"#;
    push(&fixture, "e", 0, 0, "", value);
    push(&fixture, "e", 0, 0, "", "{}");
    let expected =
        r#"true|-9|1.5|2.50|a"b|00ff|2026-02-14|10:30:00|2026-02-14T04:00:00.250Z|[1, NULL]|{z: 3}|{x: 4}"#.to_owned();
    assert_eq!(
        fixture.rows("SELECT * FROM e ORDER BY rowoffset"),
        [expected, ["NULL"; 12].join("|")]
    );
}

#[test]
fn parallel_scan_reads_each_record_once() {
    let fixture = Fixture::new(&[STREAM]);
    push_numbers(&fixture, "s", 0, 20_000, 7);
    for partition in 1..200 {
        push_numbers(&fixture, "s", partition, 10, 7);
    }
    assert_eq!(fixture.rows("SELECT count(*) FROM s"), ["21990"]);
    assert_eq!(
        fixture.rows("SELECT sum(n), count(DISTINCT rowpartition) FROM s"),
        ["199998955|200"]
    );
}

#[test]
fn unreadable_records_are_skipped_and_reported_whichever_columns_are_selected() {
    let fixture = Fixture::new(&[STREAM]);
    for value in [
        r#"{"n": 1, "v": "a"}"#,
        r#"{"v": "b", "n": "many"}"#,
        "{",
        "",
        r#"{"n": 2}"#,
    ] {
        push(&fixture, "s", 3, 0, "k", value);
    }
    let warning = "skipped 2 unreadable records of S; the first is in topic s, partition 3, offset 1: \
                   column N in the JSON value is not a valid INTEGER";
    for (sql, expected) in [
        ("SELECT count(*) FROM s", vec!["2"]),
        ("SELECT v FROM s ORDER BY rowoffset", vec!["a", "NULL"]),
        ("SELECT count(*) FROM s a JOIN s b ON a.k = b.k", vec!["4"]),
    ] {
        let output = fixture.run(sql).expect(sql);
        assert_eq!(output.rows(), expected, "{sql}");
        assert_eq!(output.warnings, [warning], "{sql}");
    }
}

#[test]
fn filters_on_partition_offset_and_time_narrow_the_read() {
    let fixture = Fixture::new(&[STREAM]);
    for partition in 0..2 {
        for (n, timestamp_ms) in [10, 20, 50, 30, 60].into_iter().enumerate() {
            push(
                &fixture,
                "s",
                partition,
                timestamp_ms,
                "k",
                &format!(r#"{{"n": {n}}}"#),
            );
        }
    }
    for (condition, expected, fetched) in [
        ("rowpartition = 1", "0 1 2 3 4", 5),
        (
            "rowpartition IN (1, 5) AND rowoffset BETWEEN 1 AND 2",
            "1 2",
            2,
        ),
        ("rowpartition = 0 AND rowtime >= 40", "2 4", 3),
        ("rowpartition = 0 AND rowtime < 40", "0 1 3", 5),
        ("rowtime > 60", "", 0),
        ("rowoffset = 4 OR rowpartition = 9", "4 4", 10),
    ] {
        let (rows, count) = rows_and_fetched(
            &fixture,
            &format!("SELECT n FROM s WHERE {condition} ORDER BY n"),
        );
        assert_eq!(
            (rows.join(" ").as_str(), count),
            (expected, fetched),
            "{condition}"
        );
    }
}

#[test]
fn key_filter_skips_the_values_of_other_keys_in_every_partition() {
    let fixture = Fixture::new(&[STREAM]);
    push(&fixture, "s", 0, 0, "a", r#"{"n": 1}"#);
    push(&fixture, "s", 0, 0, "c", "not JSON");
    push(&fixture, "s", 1, 0, "a", r#"{"n": 2}"#);
    let output = fixture
        .run("SELECT n FROM s WHERE k IN ('a', 'b') ORDER BY n")
        .expect("the query should succeed");
    assert_eq!(output.rows(), ["1", "2"]);
    assert_eq!(output.warnings, Vec::<String>::new());
    let plan = fixture
        .rows("EXPLAIN SELECT n FROM s WHERE k = 'a'")
        .join("\n");
    assert!(
        ["topic=s", "columns=[k, n]", "filters=[k"]
            .iter()
            .all(|part| plan.contains(part)),
        "{plan}"
    );
}

#[test]
fn timestamp_column_sets_rowtime_and_is_not_used_to_seek() {
    let fixture = Fixture::new(&[
        "CREATE STREAM e (ms BIGINT) WITH (KAFKA_TOPIC = 'e', VALUE_FORMAT = 'JSON', TIMESTAMP = 'ms')",
    ]);
    push(&fixture, "e", 0, 1, "", r#"{"ms": 500}"#);
    push(&fixture, "e", 0, 900, "", r#"{"ms": 2}"#);
    assert_eq!(
        fixture.rows("SELECT rowtime FROM e WHERE rowtime > 100"),
        ["500"]
    );
}

#[test]
fn limit_stops_the_read() {
    let fixture = Fixture::new(&[STREAM]);
    push_numbers(&fixture, "s", 0, 100_000, 100_000);
    let (rows, fetched) = rows_and_fetched(&fixture, "SELECT n FROM s LIMIT 2");
    assert_eq!(rows, ["0", "1"]);
    assert!(fetched < 100_000, "{fetched}");
}

#[test]
fn table_has_the_latest_readable_row_of_each_key() {
    let fixture = Fixture::new(&[TABLE]);
    for (partition, timestamp_ms, key, value) in [
        (0, 9, "offset", r#"{"n": 1}"#),
        (0, 1, "offset", r#"{"n": 2}"#),
        (0, 0, "deleted", r#"{"n": 1}"#),
        (0, 0, "deleted", ""),
        (0, 0, "unreadable", r#"{"n": 3}"#),
        (0, 0, "unreadable", "{"),
        (0, 7, "time", r#"{"n": 4}"#),
        (1, 6, "time", r#"{"n": 1}"#),
        (0, 5, "tie", r#"{"n": 1}"#),
        (1, 5, "tie", r#"{"n": 5}"#),
        (0, 1, "moved", r#"{"n": 1}"#),
        (1, 2, "moved", ""),
    ] {
        push(&fixture, "t", partition, timestamp_ms, key, value);
    }
    fixture.reader.push("t", 0, 0, None, Some(br#"{"n": 1}"#));
    assert_eq!(
        fixture.rows("SELECT * FROM t ORDER BY n"),
        ["offset|2", "unreadable|3", "time|4", "tie|5"]
    );
    assert_eq!(fixture.rows("SELECT count(*) FROM t"), ["4"]);
    assert_eq!(fixture.rows("SELECT n FROM t WHERE k = 'time'"), ["4"]);
    for condition in [
        "n = 1",
        "rowoffset = 0",
        "rowtime = 9",
        "rowpartition = 0 AND k = 'tie'",
    ] {
        assert_eq!(
            fixture.rows(&format!("SELECT count(*) FROM t WHERE {condition}")),
            ["0"],
            "{condition}"
        );
    }
}

#[test]
fn table_keys_are_compared_by_value() {
    let fixture = Fixture::new(&[
        "CREATE TABLE t (a INT PRIMARY KEY, b INT PRIMARY KEY, n INT) WITH (KAFKA_TOPIC = 't', FORMAT = 'JSON')",
    ]);
    push(&fixture, "t", 0, 0, r#"{"a":1,"b":2}"#, r#"{"n": 1}"#);
    push(&fixture, "t", 0, 0, r#"{ "B": 2, "A": 1 }"#, r#"{"n": 2}"#);
    assert_eq!(fixture.rows("SELECT * FROM t"), ["1|2|2"]);
}

#[test]
fn table_that_spans_many_batches_and_partitions_has_one_row_per_key() {
    let fixture = Fixture::new(&[TABLE]);
    push_numbers(&fixture, "t", 0, 15_000, 5000);
    push_numbers(&fixture, "t", 1, 9000, 3000);
    // Keys below 3000 have the row 6000 + key from partition 1, and the others 10000 + key from partition 0.
    assert_eq!(
        fixture.rows("SELECT count(*), sum(n) FROM t"),
        ["5000|50497500"]
    );
}

#[test]
fn windowed_table_has_a_row_for_each_window() {
    let fixture = Fixture::new(&[
        "CREATE TABLE w (k STRING PRIMARY KEY, n INT) WITH (KAFKA_TOPIC = 'w', \
         VALUE_FORMAT = 'JSON', WINDOW_TYPE = 'TUMBLING', WINDOW_SIZE = '1 SECONDS')",
    ]);
    for (start, value) in [
        (0i64, r#"{"n": 1}"#),
        (1000, r#"{"n": 2}"#),
        (0, r#"{"n": 3}"#),
    ] {
        let key = [b"a".as_slice(), start.to_be_bytes().as_slice()].concat();
        fixture
            .reader
            .push("w", 0, 0, Some(&key), Some(value.as_bytes()));
    }
    assert_eq!(
        fixture.rows("SELECT * FROM w WHERE k = 'a' ORDER BY windowstart"),
        ["a|0|1000|3", "a|1000|2000|2"]
    );
}

#[test]
fn header_column_has_the_last_header_with_its_name() {
    let fixture = Fixture::new(&[
        "CREATE STREAM e (h BYTES HEADER('h'), n INT) WITH (KAFKA_TOPIC = 'e', VALUE_FORMAT = 'JSON')",
    ]);
    let headers = [
        Header {
            key: "h",
            value: Some(&[1]),
        },
        Header {
            key: "h",
            value: Some(&[2]),
        },
    ];
    let record = NewRecord {
        timestamp: Timestamp(0),
        key: None,
        value: Some(br#"{"n": 7}"#),
        headers: &headers,
    };
    fixture
        .reader
        .push_batch("e", 0, Compression::NONE, &[record]);
    push(&fixture, "e", 0, 0, "", r#"{"n": 8}"#);
    assert_eq!(
        fixture.rows("SELECT * FROM e ORDER BY n"),
        ["7|02", "8|NULL"]
    );
}

#[test]
fn highly_compressed_batch_counts_against_the_memory_limit() {
    let fixture = Fixture::new(&[STREAM]);
    let value = format!(r#"{{"n": 1, "v": "{}"}}"#, "x".repeat(9 << 20));
    let record = NewRecord {
        timestamp: Timestamp(0),
        key: None,
        value: Some(value.as_bytes()),
        headers: &[],
    };
    fixture
        .reader
        .push_batch("s", 0, Compression::new(Codec::Zstd), &[record]);
    let context = StatementContext {
        memory_limit_bytes: 16 << 20,
        ..fixture.context()
    };
    let error = fixture
        .run_with("SELECT n FROM s", context)
        .expect_err("the batch should exceed the limit");
    assert_eq!(error.sqlstate, "53200", "{error:?}");
    assert_eq!(fixture.rows("SELECT n FROM s"), ["1"]);
}

#[test]
fn schema_is_found_by_the_guid_in_a_header() {
    let registry = Arc::new(sql_planner::TestRegistry::default());
    let mut catalog = Catalog::new(|| 0).with_schema_lookup(registry.clone());
    catalog
        .execute("CREATE STREAM e (n INT) WITH (KAFKA_TOPIC = 'e', VALUE_FORMAT = 'AVRO')")
        .unwrap();
    registry
        .register_if_absent(catalog.source("E").unwrap())
        .unwrap();
    let fixture = Fixture {
        catalog,
        ..Fixture::new(&[])
    };

    // The second schema is not registered.
    for guid in [1_u128, 2] {
        let header = [&[1][..], &guid.to_be_bytes()].concat();
        let record = NewRecord {
            timestamp: Timestamp(0),
            key: None,
            value: Some(&[2, 14]),
            headers: &[Header {
                key: "__value_schema_id",
                value: Some(&header),
            }],
        };
        fixture
            .reader
            .push_batch("e", 0, Compression::NONE, &[record]);
    }

    let output = fixture.run("SELECT n FROM e").unwrap();
    assert_eq!(output.rows(), ["7"]);
    assert!(output.warnings[0].contains("its schema is unknown"));
}

struct UnavailableRegistry;

impl SchemaLookup for UnavailableRegistry {
    fn schema_by_id(&self, _id: i32) -> Result<Option<Arc<Schema>>, FormatError> {
        Err("the registry is down".into())
    }

    fn schema_by_guid(
        &self,
        _guid: schema_formats::registry::Guid,
    ) -> Result<Option<Arc<Schema>>, FormatError> {
        Err("the registry is down".into())
    }

    fn latest_id(&self, _subject: &str) -> Result<Option<i32>, FormatError> {
        Ok(None)
    }

    fn lookup_id(&self, _schema: &SchemaToRegister) -> Result<Option<i32>, FormatError> {
        Ok(None)
    }
}

#[test]
fn unavailable_schema_registry_fails_the_query() {
    let mut catalog = Catalog::new(|| 0).with_schema_lookup(Arc::new(UnavailableRegistry));
    let declaration = "CREATE STREAM e (n INT) WITH (KAFKA_TOPIC = 'e', VALUE_FORMAT = 'AVRO')";
    catalog
        .execute(declaration)
        .expect("the declaration should be valid");
    let fixture = Fixture {
        catalog,
        ..Fixture::new(&[])
    };
    fixture
        .reader
        .push("e", 0, 0, None, Some(&[0, 0, 0, 0, 1, 2, 2]));
    let error = fixture.error("SELECT count(*) FROM e");
    assert!(error.message.contains("the registry is down"), "{error:?}");
}

#[test]
fn values_round_trip_through_arrow() {
    let pair = Type::Struct(
        vec![
            ("AT".to_owned(), Type::Timestamp),
            ("SUM".to_owned(), Type::Decimal(5, 2)),
        ]
        .into(),
    );
    let ty = Type::Map(
        Arc::new(Type::String),
        Arc::new(Type::Array(Arc::new(pair))),
    );
    let item = Value::Struct(vec![Value::Timestamp(-1), Value::from_unscaled(150, 2)].into());
    let values = [
        Value::Null,
        Value::map([(Value::from("a"), Value::from(vec![item, Value::Null]))]),
    ];
    let array = values_to_array(&values, &ty).expect("the values should convert");
    assert_eq!(
        (array.data_type(), sql_type(array.data_type())),
        (&arrow_type(&ty), ty.clone())
    );
    assert_eq!(
        array_to_values(array.as_ref()).expect("the array should convert"),
        values
    );
    assert!(values_to_array(&[Value::Timestamp(i64::MAX)], &Type::Timestamp).is_err());
}

#[test]
fn arrow_types_without_an_equivalent_are_widened_or_formatted() {
    let first = |array: &dyn Array| array_to_values(array).ok().map(|values| values[0].clone());
    let interval =
        IntervalMonthDayNanoArray::from(vec![IntervalMonthDayNano::new(14, -3, 3_661_500_000_000)]);
    assert_eq!(
        first(&interval),
        Some(Value::from("1 year 2 mons -3 days +01:01:01.5"))
    );
    assert_eq!(
        first(&DurationMillisecondArray::from(vec![90_000_000])),
        Some(Value::from("1 day 01:00:00"))
    );
    assert_eq!(
        first(&Float32Array::from(vec![0.1])),
        Some(Value::Double(0.1))
    );
    assert_eq!(first(&UInt64Array::from(vec![u64::MAX])), None);
}
