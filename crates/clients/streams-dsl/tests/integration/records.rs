//! Invalid records are rejected without affecting later records.

use std::time::Duration;
use thalweg_streams_dsl::{
    DeserializationError, StreamsBuilder, TaskError, TestDriver, TestRecord, TimeWindows, Topology,
};
use types::Timestamp;

fn sum_topology(builder: &StreamsBuilder) {
    // Use the largest possible grace period to check that it does not cause an arithmetic overflow.
    let windows = TimeWindows::of_size(Duration::from_secs(1)).grace(Duration::MAX);
    let amounts = builder.stream::<String, i64>("amounts").group_by_key();
    amounts
        .windowed_by(windows)
        .reduce(|sum, amount| sum + amount, "sums")
        .to_stream()
        .to("out");
}

fn pipe_raw_value(
    driver: &mut TestDriver,
    value: Option<&[u8]>,
    timestamp: i64,
) -> Result<(), String> {
    let (key, value) = (Some(b"key".to_vec()), value.map(<[u8]>::to_vec));
    let record = TestRecord {
        key,
        value,
        timestamp: Timestamp(timestamp),
        ..TestRecord::default()
    };
    driver
        .pipe_record("amounts", record)
        .map_err(|error| match error {
            TaskError::Record(DeserializationError(reason)) => reason,
            other => panic!("expected a record error, got: {other}"),
        })
}

#[test]
fn undecodable_record_is_rejected_without_side_effects() {
    let mut driver = TestDriver::new(
        &Topology::build("app", sum_topology).expect("the topology should be valid"),
    );
    let five = 5_i64.to_be_bytes();
    assert_eq!(pipe_raw_value(&mut driver, Some(&five), 10), Ok(()));
    assert_eq!(
        pipe_raw_value(&mut driver, Some(b"five"), 5000),
        Err("i64 requires 8 bytes, got 4".to_owned())
    );
    let null = "the value is null; use an Option value type to read nulls from the topic";
    assert_eq!(
        pipe_raw_value(&mut driver, None, 5000),
        Err(null.to_owned())
    );
    for timestamp in [-1, i64::MAX] {
        let reason =
            format!("invalid timestamp {timestamp}: expected milliseconds since the Unix epoch");
        assert_eq!(
            pipe_raw_value(&mut driver, Some(&five), timestamp),
            Err(reason)
        );
    }
    assert_eq!(pipe_raw_value(&mut driver, Some(&five), 11), Ok(()));
    let results = driver.read_windowed::<String, i64>("out", Duration::from_secs(1));
    assert_eq!(
        results.iter().map(|(_, sum)| *sum).collect::<Vec<_>>(),
        [5, 10]
    );
}

#[test]
fn rejected_version_is_not_restored() {
    let topology = Topology::build("app", |builder| {
        let history = Duration::from_millis(10);
        let prices = builder.versioned_table::<String, String>("prices", "versions", history);
        let orders = builder.stream::<String, String>("orders");
        orders
            .join_table(&prices, |_, price| price.clone())
            .to("out");
    });
    let mut driver = TestDriver::new(&topology.expect("the topology should be valid"));
    driver.pipe_input::<String, String>("prices", "tea", "valid", 10);
    driver.pipe_input::<String, String>("prices", "coffee", "advances the time", 100);
    driver.pipe_input::<String, String>("prices", "tea", "too late", 50);

    driver.restart().expect("the changelog should be readable");
    driver.pipe_input::<String, String>("orders", "tea", "order", 100);

    assert_eq!(
        driver.read::<String, String>("out"),
        [("tea".to_owned(), "valid".to_owned())]
    );
}
