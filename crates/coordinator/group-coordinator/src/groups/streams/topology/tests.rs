//! Tests of topology resolution. The rules are those of Kafka Streams; the expected numbers were computed by hand.

use super::super::test_support::topic;
use super::*;
use crate::groups::consumer::test_support::image_with_topics;
use std::borrow::Cow;

fn topic_info(name: &'static str, partitions: i32) -> TopicInfo<'static> {
    let base = topic(name, partitions);
    TopicInfo {
        name: base.name,
        partitions: base.partitions,
        replication_factor: 0,
        ..TopicInfo::default()
    }
}

fn subtopology(
    id: &'static str,
    sources: &[&'static str],
    sinks: &[&'static str],
) -> Subtopology<'static> {
    let names = |names: &[&'static str]| names.iter().map(|name| Cow::Borrowed(*name)).collect();
    Subtopology {
        subtopology_id: id.into(),
        source_topics: names(sources),
        repartition_sink_topics: names(sinks),
        ..Subtopology::default()
    }
}

fn topology_of(subtopologies: Vec<Subtopology<'static>>) -> StreamsGroupTopologyValue<'static> {
    StreamsGroupTopologyValue {
        subtopologies,
        ..StreamsGroupTopologyValue::default()
    }
}

fn copartition_group(
    sources: &[i16],
    repartitioned: &[i16],
) -> protocol::messages::streams_group_topology_value::CopartitionGroup {
    protocol::messages::streams_group_topology_value::CopartitionGroup {
        source_topics: sources.to_vec(),
        repartition_source_topics: repartitioned.to_vec(),
        ..Default::default()
    }
}

#[test]
fn repartition_topic_gets_partition_count_of_largest_upstream_topic() {
    let mut counts = subtopology("2", &[], &[]);
    counts.repartition_source_topics = vec![topic_info("second", 0)];
    counts.state_changelog_topics = vec![topic_info("log", 0)];
    let mut middle = subtopology("1", &["b"], &["second"]);
    middle.repartition_source_topics = vec![topic_info("first", 0)];
    let topology = topology_of(vec![counts, middle, subtopology("0", &["a"], &["first"])]);
    let configured =
        configure_topology(&topology, &image_with_topics(&[("a", 6), ("b", 2)])).unwrap();
    let sized =
        [("first", 6), ("log", 6), ("second", 6)].map(|(name, count)| (name.to_owned(), count));
    assert_eq!(configured.internal, BTreeMap::from(sized));
    assert_eq!(configured.topics_to_create[0].replication_factor, -1);
    assert!(
        configured.subtopologies.is_empty(),
        "no subtopology should be ready before the internal topics exist"
    );
    let all = image_with_topics(&[("a", 6), ("b", 2), ("first", 6), ("second", 6), ("log", 6)]);
    let tasks = |configured: &ConfiguredTopology| {
        configured
            .subtopologies
            .values()
            .map(|sub| sub.tasks)
            .collect::<Vec<_>>()
    };
    assert_eq!(
        tasks(&configure_topology(&topology, &all).unwrap()),
        [6, 6, 6]
    );
}

#[test]
fn repartition_topic_in_a_cycle_is_sized_from_the_source_topic() {
    let mut looped = subtopology("0", &["a"], &["again"]);
    looped.repartition_source_topics = vec![topic_info("again", 0)];
    let configured = configure_topology(
        &topology_of(vec![looped.clone()]),
        &image_with_topics(&[("a", 3)]),
    )
    .unwrap();
    assert_eq!(configured.internal["again"], 3);
    looped.source_topics.clear();
    let error =
        configure_topology(&topology_of(vec![looped]), &image_with_topics(&[])).unwrap_err();
    assert_eq!(error.code, ErrorCode::StreamsInvalidTopology);
    assert!(error.message.contains("again"), "{error}");
}

#[test]
fn joined_topics_must_be_copartitioned() {
    let mut joins = subtopology("0", &["a", "b"], &[]);
    joins.copartition_groups = vec![copartition_group(&[0, 1], &[])];
    let problem = |topology, topics: &[(&str, i32)]| {
        configure_topology(&topology, &image_with_topics(topics))
            .unwrap()
            .problem
    };
    let reason =
        "Following topics do not have the same number of partitions: [{a=2, b=3}]".to_owned();
    assert_eq!(
        problem(topology_of(vec![joins.clone()]), &[("a", 2), ("b", 3)]),
        Some(TopologyProblem::IncorrectlyPartitioned(reason))
    );
    assert_eq!(
        problem(topology_of(vec![joins]), &[("a", 2), ("b", 2)]),
        None
    );
    // A repartition topic takes the partition count of the topic it is joined with, not of its upstream topic.
    let mut joins = subtopology("1", &["b"], &[]);
    joins.repartition_source_topics = vec![topic_info("a-again", 0)];
    joins.copartition_groups = vec![copartition_group(&[0], &[0])];
    let topology = topology_of(vec![subtopology("0", &["a"], &["a-again"]), joins]);
    assert_eq!(
        configure_topology(&topology, &image_with_topics(&[("a", 7), ("b", 3)]))
            .unwrap()
            .internal["a-again"],
        3
    );
}

#[test]
fn fixed_repartition_topic_outside_a_join_does_not_size_it() {
    let mut join = subtopology("2", &[], &[]);
    join.repartition_source_topics = vec![
        topic_info("left", 0),
        topic_info("right", 0),
        topic_info("other", 7),
    ];
    join.copartition_groups = vec![copartition_group(&[], &[0, 1])];
    let topology = topology_of(vec![
        subtopology("0", &["a"], &["left", "other"]),
        subtopology("1", &["b"], &["right"]),
        join,
    ]);

    let configured =
        configure_topology(&topology, &image_with_topics(&[("a", 2), ("b", 4)])).unwrap();
    let counts = ["left", "right", "other"].map(|name| configured.internal[name]);
    assert_eq!(counts, [4, 4, 7]);
}

#[test]
fn internal_topic_with_wrong_partition_count_is_reported() {
    let mut counts = subtopology("0", &["a"], &[]);
    counts.state_changelog_topics = vec![topic_info("log", 0)];
    let configured = configure_topology(
        &topology_of(vec![counts]),
        &image_with_topics(&[("a", 3), ("log", 2)]),
    )
    .unwrap();
    let reason =
        "Existing topic log has different number of partitions: expected 3, found 2".to_owned();
    assert_eq!(
        (configured.problem, configured.topics_to_create),
        (
            Some(TopologyProblem::IncorrectlyPartitioned(reason)),
            vec![]
        )
    );
}

#[test]
fn at_most_three_missing_source_topics_are_listed() {
    let configured = configure_topology(
        &topology_of(vec![subtopology("0", &["d", "c", "b", "a", "e"], &[])]),
        &image_with_topics(&[("e", 1)]),
    );
    let reason = "Source topics a, b, c and 1 additional topics are missing.".to_owned();
    assert_eq!(
        configured.unwrap().problem,
        Some(TopologyProblem::MissingSourceTopics(reason))
    );
}

#[test]
fn topology_with_too_many_tasks_is_rejected() {
    let mut wide = subtopology("0", &["a"], &["wide"]);
    wide.repartition_source_topics = vec![topic_info("wide", i32::MAX)];
    let error =
        configure_topology(&topology_of(vec![wide]), &image_with_topics(&[("a", 1)])).unwrap_err();
    assert_eq!(error.code, ErrorCode::StreamsInvalidTopology);
}
