//! The records of a view, as a Kafka consumer sees them.

use crate::fixture::Fixture;
use std::time::Duration;
use streams_dsl::{PartitionId, TestRecord, Timestamp};

/// Returns `key=value` for each record of the view, with a `+` after it if it has a header.
fn records_of(statement: &str, writes: &[(&str, &str, Option<&str>)]) -> Vec<String> {
    let mut fixture = Fixture::new();
    fixture.create(statement);
    for (topic, key, value) in writes {
        fixture.write(topic, key, *value);
    }

    let text = |bytes: &Option<Vec<u8>>| {
        String::from_utf8(bytes.clone().unwrap_or(b"-".to_vec())).expect("a record should be text")
    };
    let records = fixture.view("V").records.iter();
    records
        .map(|record| {
            format!(
                "{}={}{}",
                text(&record.key),
                text(&record.value),
                "+".repeat(record.headers.0.len())
            )
        })
        .collect()
}

#[test]
fn selected_key_is_the_record_key_and_unchanged_rows_are_not_written() {
    let writes = [
        ("t", "1", Some(r#"{"g": 7, "n": 1}"#)),
        ("t", "2", Some(r#"{"g": 7, "n": 0}"#)),
        ("t", "1", None),
        ("t", "2", None),
    ];

    let records = records_of("v AS SELECT max(n) AS top, g FROM t GROUP BY g", &writes);
    assert_eq!(records, [r#"7={"TOP":1}"#, r#"7={"TOP":0}"#, "7=-"]);
}

#[test]
fn key_that_is_not_selected_still_identifies_a_row() {
    let writes = [
        ("e", "0", Some(r#"{"g": 7}"#)),
        ("e", "0", Some(r#"{"g": 7}"#)),
    ];

    let records = records_of("v AS SELECT count(*) FROM e GROUP BY g", &writes);
    assert_eq!(
        records,
        [r##""#gQc"={"COUNT":1}"##, r##""#gQc"={"COUNT":2}"##]
    );
}

#[test]
fn only_a_row_that_its_columns_cannot_hold_has_a_header() {
    let writes = [
        ("e", "0", Some(r#"{"s": "1970-01-01 00:00:00.002Z"}"#)),
        ("e", "0", Some(r#"{"s": "1970-01-01 00:00:00.0025Z"}"#)),
    ];

    let records = records_of("v AS SELECT s::timestamptz AS at FROM e", &writes);
    assert_eq!(records, [r#"-={"AT":2}"#, r#"-={"AT":2}+"#]);
}

#[test]
fn older_record_of_another_partition_never_revives_a_deleted_key() {
    let mut fixture = Fixture::new();
    fixture.create("v AS SELECT id, n FROM t");
    let driver = &mut fixture.view("V").driver;

    let record = |timestamp_ms, key: &str, value: Option<&str>| TestRecord {
        timestamp: Timestamp(timestamp_ms),
        key: Some(key.into()),
        value: value.map(Vec::from),
        ..TestRecord::default()
    };
    let row = Some(r#"{"n": 1}"#);

    for (partition, record) in [
        (0, record(20, "1", None)),
        (0, record(30, "2", row)),
        (1, record(10, "1", row)),
    ] {
        driver
            .pipe_record_to("t", PartitionId(partition), record)
            .unwrap();
        driver.advance_wall_clock(Duration::from_hours(72)).unwrap();
    }

    let keys = driver
        .read_records("V")
        .into_iter()
        .map(|record| record.key);
    assert_eq!(Vec::from_iter(keys), [Some(b"2".to_vec())]);
}
