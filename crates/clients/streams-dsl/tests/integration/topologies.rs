//! Tests the errors for invalid topologies and the description of valid ones.

use std::time::Duration;
use thalweg_streams_dsl::{Invalid, StoreKind, StreamsBuilder, Topology};

fn topology_build_error(define: impl FnOnce(&StreamsBuilder)) -> String {
    let Err(Invalid(reason)) = Topology::build("app", define) else {
        panic!("the topology should be rejected")
    };
    reason
}

#[test]
fn topic_cannot_be_both_stream_and_table() {
    let reason = topology_build_error(|builder| {
        builder.stream::<String, String>("rides").to("out");
        builder
            .table::<String, String>("rides")
            .to_stream()
            .to("rows");
    });
    assert_eq!(
        reason,
        "topic rides is read as both a stream and a table, as two tables, or with different serdes; read it once and \
         reuse the result"
    );
}

#[test]
fn duplicate_store_name_is_rejected() {
    let reason = topology_build_error(|builder| {
        let rides = builder.stream::<String, String>("rides").group_by_key();
        rides.count("rides").to_stream().to("a");
        rides.count("rides").to_stream().to("b");
    });
    assert_eq!(reason, "two stores are named rides; rename one of them");
}

#[test]
fn processor_with_unknown_store_is_rejected() {
    struct NoopProcessor;
    impl thalweg_streams_dsl::Processor<String, String> for NoopProcessor {
        type Key = String;
        type Value = String;
        fn process(
            &mut self,
            _: &mut thalweg_streams_dsl::ProcessorContext<'_, '_, String, String>,
            _: thalweg_streams_dsl::Record<'_, String, String>,
        ) -> Result<(), thalweg_streams_dsl::TaskError> {
            Ok(())
        }
    }
    let reason = topology_build_error(|builder| {
        builder
            .stream::<String, String>("rides")
            .process(&["seen"], || NoopProcessor)
            .to("out")
    });
    assert_eq!(
        reason,
        "KSTREAM-PROCESSOR-0000000001 uses state store seen, which does not exist; create it first"
    );
}

#[test]
fn join_grace_period_requires_versioned_table() {
    let reason = topology_build_error(|builder| {
        let table = builder.table::<String, String>("drivers");
        let rides = builder.stream::<String, String>("rides");
        rides
            .join_table(table.grace(Duration::from_secs(1)), |ride, driver| {
                format!("{ride}{driver}")
            })
            .to("out");
    });
    assert!(
        reason.ends_with(
            "a join grace period requires a versioned table whose history is at least as long"
        ),
        "{reason}"
    );
}

#[test]
fn subtopology_lists_sources_sinks_and_stores() {
    let topology = Topology::build("app", |builder| {
        let rides = builder.stream::<String, String>("rides");
        rides
            .group_by(|_, cell| cell.clone())
            .count("demand")
            .to_stream()
            .to("counts");
    });
    let topology = topology.expect("the topology should be valid");
    let names = |topics: &[usize]| {
        topics
            .iter()
            .map(|&topic| topology.topics()[topic].to_string())
            .collect::<Vec<_>>()
    };
    let parts = topology.subtopologies();
    assert_eq!(parts.len(), 2);
    assert_eq!(
        (names(&parts[0].sources), names(&parts[0].sinks)),
        (vec!["rides".into()], vec!["app-demand-repartition".into()])
    );
    assert_eq!(
        (names(&parts[1].sources), names(&parts[1].sinks)),
        (vec!["app-demand-repartition".into()], vec!["counts".into()])
    );
    assert_eq!(parts[1].stores[0].kind, StoreKind::KeyValue);
    assert_eq!(
        names(&[parts[1].stores[0].changelog]),
        ["app-demand-changelog"]
    );
}

#[test]
fn pattern_subscription_excludes_explicitly_named_topics() {
    let topology = Topology::build("app", |builder| {
        builder
            .stream_matching::<String, String>("clicks-.*")
            .group_by_key()
            .count("counts")
            .to_stream()
            .to("clicks-all");
    });
    let names = ["clicks-de", "old-clicks-de", "clicks-all", "clicks-fr"];
    let topology = topology
        .expect("the topology should be valid")
        .with_matching_topics(names);
    let read: Vec<&str> = topology.subtopologies()[0]
        .sources
        .iter()
        .map(|&topic| &*topology.topics()[topic])
        .collect();
    assert_eq!(read, ["clicks-de", "clicks-fr"]);
    assert_eq!(
        ["clicks-it", "views"].map(|topic| topology.subtopology_matching(topic)),
        [Some(0), None]
    );
    assert!(
        topology
            .to_string()
            .contains("Source: KSTREAM-SOURCE-0000000000 (topics: clicks-.*)\n"),
        "{topology}"
    );
    let mut driver = thalweg_streams_dsl::TestDriver::new(&topology);
    read.iter()
        .for_each(|topic| driver.pipe_input::<String, String>(topic, "ann", "home", 0));
    assert_eq!(
        driver.read::<String, i64>("clicks-all"),
        [("ann".to_owned(), 1), ("ann".to_owned(), 2)]
    );
}

#[test]
fn invalid_topic_pattern_is_rejected() {
    let built = Topology::build("app", |builder| {
        builder.stream_matching::<String, String>("a)(b").to("out")
    });
    assert!(built.is_err_and(|reason| reason.0.contains("not a valid regular expression")));
}

#[test]
fn timestamp_extractor_takes_time_from_value() {
    let topology = Topology::build("app", |builder| {
        builder.timestamp_extractor("times-.*", |seconds: &i64, record_time| {
            seconds * 1_000 + record_time
        });
        builder
            .stream_matching::<String, Option<i64>>("times-.*")
            .to("out");
    });
    let mut driver = thalweg_streams_dsl::TestDriver::new(
        &topology
            .expect("the topology should be valid")
            .with_matching_topics(["times-1"]),
    );
    driver.pipe_input::<String, Option<i64>>("times-1", "a", 7, 1);
    driver.pipe_input::<String, Option<i64>>("times-1", "a", None, 2);
    assert_eq!(
        driver
            .read_records("out")
            .iter()
            .map(|record| record.timestamp.0)
            .collect::<Vec<_>>(),
        [7_001, 2]
    );
    for value in [vec![1], (-1_i64).to_be_bytes().to_vec()] {
        let record = thalweg_streams_dsl::TestRecord {
            value: Some(value),
            ..thalweg_streams_dsl::TestRecord::default()
        };
        assert!(matches!(
            driver.pipe_record("times-1", record),
            Err(thalweg_streams_dsl::TaskError::Record(_))
        ));
    }
}

#[test]
fn timestamp_extractor_is_rejected_if_its_topic_is_not_a_source() {
    let built = Topology::build("app", |builder| {
        builder.timestamp_extractor("out", |millis: &i64, _| *millis);
        builder.stream::<String, i64>("in").to("out");
    });
    assert!(built.is_err_and(|reason| reason.0.contains("out has a timestamp extractor")));
}
