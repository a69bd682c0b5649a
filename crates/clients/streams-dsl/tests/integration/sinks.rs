//! Tests of sink partitioners, dynamic sink topics and serdes.

use thalweg_streams_dsl::{
    Serde, SerdeContext, SerdeError, StreamsBuilder, TaskError, TestDriver, TestRecord, Timestamp,
    Topology,
};

fn driver(define: impl FnOnce(&StreamsBuilder)) -> TestDriver {
    let topology = Topology::build("app", define).expect("the topology should be valid");

    TestDriver::with_partitions(&topology, 4)
}

fn pipe(driver: &mut TestDriver, key: &str, value: &str) -> Result<(), TaskError> {
    let record = TestRecord {
        key: Some(key.into()),
        value: Some(value.into()),
        timestamp: Timestamp(0),
        ..TestRecord::default()
    };

    driver.pipe_record("in", record)
}

fn assert_unwritable(outcome: Result<(), TaskError>, reason: &str) {
    let has_reason =
        matches!(&outcome, Err(TaskError::Result(message)) if message.contains(reason));

    assert!(has_reason, "{outcome:?}");
}

#[test]
fn partitioner_chooses_among_the_partitions_of_the_topic() {
    let mut driver = driver(|builder| {
        let sink = builder.stream::<String, String>("in").sink();
        sink.partitioner(|topic, _, value, count| {
            assert_eq!(topic, "out");
            value.parse().ok().map(|from_end: i32| count - from_end)
        })
        .to("out");
    });
    driver.abort_first_attempts();

    assert_unwritable(pipe(&mut driver, "a", "0"), "chose partition 4");
    assert_unwritable(pipe(&mut driver, "a", "5"), "chose partition -1");
    for value in ["1", "4", "by key", "by key"] {
        pipe(&mut driver, "a", value).unwrap();
    }

    let written = driver.read_partitioned::<String, String>("out");
    let partitions = Vec::from_iter(written.iter().map(|(partition, ..)| *partition));
    assert_eq!(partitions, [3, 0, partitions[2], partitions[2]]);
}

#[test]
fn dynamic_sink_writes_only_to_valid_external_topics() {
    let mut driver = driver(|builder| {
        let events = builder.stream::<String, String>("in");
        let _counts = events.group_by_key().count("counts");
        events.sink().to_dynamic(|record| record.value.clone());
        builder.stream::<String, String>("loop").to("after-loop");
        builder
            .stream_matching::<String, String>("logs-.*")
            .to("all-logs");
    });

    for topic in ["", "..", "a b", &"a".repeat(250)] {
        assert_unwritable(pipe(&mut driver, "a", topic), "not a valid topic name");
    }
    assert_unwritable(
        pipe(&mut driver, "a", "app-counts-changelog"),
        "internal topic",
    );

    assert_unwritable(pipe(&mut driver, "a", "logs-web"), "source pattern");

    pipe(&mut driver, "a", "new").unwrap();
    pipe(&mut driver, "a", "loop").unwrap();
    assert_eq!(
        driver.read::<String, String>("new"),
        [("a".into(), "new".into())]
    );
    assert_eq!(
        driver.read::<String, String>("after-loop"),
        [("a".into(), "loop".into())]
    );

    // The failed records left no state behind.
    let counts = driver.range::<String, i64>("counts", .., 9).unwrap();
    assert_eq!(counts.rows, [("a".into(), 2)]);
}

/// Prefixes text with its topic and part. The texts `down` and `bad` cannot be written.
struct Prefixed;

impl Serde<String> for Prefixed {
    fn serialize(&self, context: SerdeContext<'_>, text: &String) -> Result<Vec<u8>, SerdeError> {
        match text.as_str() {
            "down" => Err(SerdeError::Unavailable("down".into())),
            "bad" => Err(SerdeError::InvalidData("bad".into())),
            _ => Ok(format!("{}-{}:{text}", context.topic, context.part).into()),
        }
    }

    fn deserialize(&self, context: SerdeContext<'_>, bytes: &[u8]) -> Result<String, SerdeError> {
        let prefix = format!("{}-{}:", context.topic, context.part);

        match String::from_utf8_lossy(bytes).strip_prefix(&prefix) {
            Some(text) => Ok(text.to_owned()),
            None if bytes == b"down" => Err(SerdeError::Unavailable("down".into())),
            None => Err(SerdeError::InvalidData("no prefix".into())),
        }
    }
}

#[test]
fn serdes_apply_only_at_the_edges_and_outages_are_not_record_errors() {
    let mut driver = driver(|builder| {
        let source = builder.source::<String, String>("in");
        let events = source.key_serde(Prefixed).value_serde(Prefixed).stream();
        events
            .sink()
            .key_serde(Prefixed)
            .value_serde(Prefixed)
            .to("out");
        let _latest = events.named("latest").to_table("latest");
    });

    pipe(&mut driver, "in-key:a", "in-value:b").unwrap();
    assert_eq!(
        driver.read::<String, String>("out"),
        [("out-key:a".into(), "out-value:b".into())]
    );
    assert_eq!(
        driver.read::<String, String>("app-latest-repartition"),
        [("a".into(), "b".into())]
    );

    let mut pipe_value = |value| pipe(&mut driver, "in-key:a", value);
    assert!(matches!(pipe_value("b"), Err(TaskError::Record(_))));
    assert!(matches!(
        pipe_value("down"),
        Err(TaskError::SerdeUnavailable(_))
    ));
    assert!(matches!(
        pipe_value("in-value:down"),
        Err(TaskError::SerdeUnavailable(_))
    ));
    assert_unwritable(pipe_value("in-value:bad"), "bad");
}

#[test]
fn timestamp_extractor_of_a_source_uses_its_serde() {
    let mut driver = driver(|builder| {
        let source = builder.source::<String, String>("in").value_serde(Prefixed);
        let timed = source.timestamp_extractor(|text, _| text.parse().unwrap());
        timed.stream().to("out");
    });

    pipe(&mut driver, "a", "in-value:42").unwrap();
    assert_eq!(driver.read_records("out")[0].timestamp, Timestamp(42));

    let outage = pipe(&mut driver, "a", "down");
    assert!(matches!(outage, Err(TaskError::SerdeUnavailable(_))));

    let bypassing = Topology::build("app", |builder| {
        let source = builder.source::<String, String>("in").value_serde(Prefixed);
        source.stream().to("out");
        builder.timestamp_extractor("in", |_: &String, time_ms| time_ms);
    });
    assert!(bypassing.is_err());
}
