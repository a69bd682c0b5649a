use super::ResolvedTopology;
use crate::error::Error;
use crate::task_id::TaskId;
use std::time::Duration;
use streams_dsl::{JoinWindows, StreamsBuilder, TimeWindows, Topology};

fn resolve_internal_topics(
    counts: &[(&str, i32)],
    define: impl FnOnce(&StreamsBuilder),
) -> Result<Vec<(String, i32, String)>, Error> {
    let topology = Topology::build("app", define).expect("the topology should be valid");
    let count = |name: &str| {
        counts
            .iter()
            .find(|(topic, _)| *topic == name)
            .map(|(_, count)| *count)
    };
    let layout = ResolvedTopology::new(&topology, count)?;
    let words = layout.internal.iter().map(|topic| {
        let configs: Vec<String> = topic
            .configs
            .iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        (topic.name.to_string(), topic.partitions, configs.join(" "))
    });
    Ok(words.collect())
}

#[test]
fn internal_topics_match_kafka_streams() {
    let topics = resolve_internal_topics(&[("in", 4)], |builder| {
        let words = builder
            .stream::<String, String>("in")
            .group_by(|_, word| word.clone());
        words.count("all").to_stream().to("out");
        let _windowed = words
            .windowed_by(TimeWindows::of_size(Duration::from_secs(60)))
            .count("minutes");
    });
    let topics = topics.expect("the internal topics should resolve");
    let delete = "cleanup.policy=delete message.timestamp.type=CreateTime retention.ms=-1 segment.bytes=52428800";
    assert!(
        topics
            .iter()
            .filter(|topic| topic.0.ends_with("-repartition"))
            .all(|topic| topic.1 == 4 && topic.2 == delete)
    );
    let find = |name: &str| {
        topics
            .iter()
            .find(|topic| topic.0 == name)
            .expect("the internal topic should exist")
    };
    assert_eq!(
        find("app-all-changelog").2,
        "cleanup.policy=compact message.timestamp.type=CreateTime"
    );
    let windowed = &find("app-minutes-changelog").2;
    assert!(windowed.starts_with(
        "cleanup.policy=compact,delete message.timestamp.type=CreateTime retention.ms="
    ));
}

#[test]
fn joined_topics_must_be_copartitioned() {
    let join = |left_is_rekeyed: bool| {
        move |builder: &StreamsBuilder| {
            let (a, b) = (
                builder.stream::<String, String>("a"),
                builder.stream::<String, String>("b"),
            );
            let a = if left_is_rekeyed {
                a.select_key(|_, value| value.clone())
            } else {
                a
            };
            let windows = JoinWindows::of_time_difference(Duration::from_secs(1));
            a.join(&b, |left, right| format!("{left}{right}"), windows)
                .to("out");
        }
    };
    let error = resolve_internal_topics(&[("a", 2), ("b", 3)], join(false))
        .expect_err("different partition counts should be rejected")
        .to_string();
    assert!(error.contains("a has 2, b has 3"), "{error}");
    let topics = resolve_internal_topics(&[("a", 2), ("b", 3)], join(true))
        .expect("the repartition topic should adopt the partition count");
    assert!(
        topics.iter().all(|(_, partitions, _)| *partitions == 3),
        "{topics:?}"
    );
}

/// Regression test: an application with a foreign-key join never started, because the partition counts of the join's
/// subscription topic and response topic depended on each other.
#[test]
fn foreign_key_join_topics_take_partition_counts_from_tables() {
    let topics = resolve_internal_topics(&[("orders", 2), ("customers", 3)], |builder| {
        let (orders, customers) = (
            builder.table::<String, String>("orders"),
            builder.table::<String, String>("customers"),
        );
        orders
            .join_foreign_key(
                &customers,
                |_, customer| customer.clone(),
                |_, name| name.clone(),
            )
            .to_stream()
            .to("out");
    });
    let topics = topics.expect("the internal topics should resolve");
    let size = |part: &str| {
        topics
            .iter()
            .find(|topic| topic.0.contains(part))
            .expect("the internal topic should exist")
            .1
    };
    assert_eq!(
        (
            size("SUBSCRIPTION-REGISTRATION"),
            size("SUBSCRIPTION-RESPONSE")
        ),
        (3, 2)
    );
}

#[test]
fn error_lists_missing_source_topics() {
    let error = resolve_internal_topics(&[], |builder| {
        builder.stream::<String, String>("rides").to("out")
    })
    .expect_err("a missing source topic should be rejected");
    assert_eq!(
        error.to_string(),
        "the application reads topics that do not exist; create them: rides"
    );
}

#[test]
fn task_id_format_matches_kafka_streams() {
    assert_eq!(
        TaskId {
            subtopology: 1,
            partition: 12
        }
        .to_string(),
        "1_12"
    );
}

#[test]
fn repartition_topic_keeps_its_partitions_if_event_time_is_tracked() {
    for (is_tracked, expected) in [(true, 2), (false, 4)] {
        let topics =
            resolve_internal_topics(&[("in", 4), ("app-moved-repartition", 2)], |builder| {
                if is_tracked {
                    builder.track_event_time(Vec::new());
                }
                let _counts = builder
                    .stream::<String, String>("in")
                    .named("moved")
                    .repartition()
                    .group_by_key()
                    .count("n");
            });
        let counts: Vec<i32> = topics
            .expect("the topics should resolve")
            .iter()
            .map(|topic| topic.1)
            .collect();
        assert_eq!(counts, [expected, expected]);
    }
}
