//! Compares the results of Thalweg's assignors with test vectors recorded from Kafka's assignors.
//! `testdata/AssignorVectors.java` explains how the vectors were generated and describes their format.

use super::{Member, TestGroup};
use crate::assignor::{AssignorKind, GroupAssignment, TopicPartitions};
use std::collections::{BTreeMap, BTreeSet};
use types::Uuid;

const KAFKA_TEST_VECTORS: &str = include_str!("../../../testdata/kafka-assignors.txt");

/// One step of a test scenario recorded from Kafka: the group's members and topics at that point, and the assignment
/// that Kafka computed for them.
struct ScenarioStep<'a> {
    location: String,
    kind: AssignorKind,
    /// Whether Kafka's result depends on the iteration order of a hash set. If so, the test compares only how many
    /// partitions each member gets and how many it keeps from its previous assignment.
    is_order_dependent: bool,
    topics: Vec<(Uuid, i32)>,
    members: Vec<(&'a str, Option<&'a str>, Member)>,
    expected: GroupAssignment,
}

fn parse_topic_id(text: &str) -> Uuid {
    if text.len() == 22 {
        text.parse().expect("the topic ID should parse")
    } else {
        Uuid(text.parse().expect("the numeric topic ID should parse"))
    }
}

fn parse_partitions(text: &str) -> BTreeSet<i32> {
    let ranges = text.split(',').map(|range| {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        first.parse::<i32>().expect("the partition should parse")
            ..=last.parse().expect("the partition should parse")
    });
    ranges.flatten().collect()
}

fn parse_scenarios() -> Vec<Vec<ScenarioStep<'static>>> {
    let mut scenarios: Vec<Vec<ScenarioStep<'_>>> = Vec::new();
    let mut lines = KAFKA_TEST_VECTORS.lines();
    while let Some(line) = lines.next() {
        let words: Vec<&str> = line.split(' ').collect();
        match words[..] {
            ["scenario", _] => scenarios.push(Vec::new()),
            ["step", name, ref loose @ ..] => {
                let location = format!(
                    "scenario {}, step {}",
                    scenarios.len() - 1,
                    scenarios.last().map_or(0, Vec::len)
                );
                let topics = lines
                    .next()
                    .expect("a line of topics should follow")
                    .split(' ')
                    .map(|word| {
                        let (id, count) = word
                            .split_once(':')
                            .expect("the entry should be topic:count");
                        (
                            parse_topic_id(id),
                            count.parse().expect("the partition count should parse"),
                        )
                    });
                scenarios
                    .last_mut()
                    .expect("a scenario should precede the step")
                    .push(ScenarioStep {
                        location,
                        kind: AssignorKind::from_name(name).expect("the assignor should be known"),
                        is_order_dependent: !loose.is_empty(),
                        topics: topics.collect(),
                        members: Vec::new(),
                        expected: GroupAssignment::new(),
                    });
            }
            _ => parse_member_line(
                scenarios
                    .last_mut()
                    .and_then(|steps| steps.last_mut())
                    .expect("a step should precede the member"),
                &words,
            ),
        }
    }
    scenarios
}

/// Parses a line of the test vectors that describes one member. The line has the form `id[<replaced] instance|-
/// topic,.. = [topic:partitions ..]`. Its parts are the member ID, optionally the ID of the member that it replaces,
/// the instance ID (`-` for none), the subscribed topics and the expected assignment.
fn parse_member_line(step: &mut ScenarioStep<'static>, words: &[&'static str]) {
    let &[id, instance, topics, "=", ref expected @ ..] = words else {
        panic!("{}: {words:?}", step.location)
    };
    let (id, replaced) = id
        .split_once('<')
        .map_or((id, None), |(id, old)| (id, Some(old)));
    let topic_id =
        |text: &str| step.topics[text.parse::<usize>().expect("the topic index should parse")].0;
    let expected = expected.iter().map(|word| {
        let (at, list) = word
            .split_once(':')
            .expect("the entry should be topic:partitions");
        (topic_id(at), parse_partitions(list))
    });
    step.expected.insert(id.to_owned(), expected.collect());
    let member = Member {
        instance: (instance != "-").then(|| instance.to_owned()),
        topics: topics
            .split(',')
            .filter(|text| !text.is_empty())
            .map(topic_id)
            .collect(),
        assigned: TopicPartitions::new(),
    };
    step.members.push((id, replaced, member));
}

/// Returns two counts for each member: the partitions it has in `assignment`, and how many of those it already had in
/// its previous assignment.
fn assignment_sizes(
    world: &TestGroup,
    assignment: &GroupAssignment,
) -> BTreeMap<String, (usize, usize)> {
    let one = |(id, member): (&String, &Member)| {
        let none = TopicPartitions::new();
        let now = assignment.get(id).unwrap_or(&none);
        let retained = now.iter().map(|(topic, now)| {
            member
                .assigned
                .get(topic)
                .map_or(0, |old| old.intersection(now).count())
        });
        (
            id.clone(),
            (now.values().map(BTreeSet::len).sum(), retained.sum()),
        )
    };
    world.members.iter().map(one).collect()
}

/// Drops members without partitions, which an assignment may either list or omit.
fn without_empty_members(assignment: &GroupAssignment) -> BTreeMap<&str, &TopicPartitions> {
    assignment
        .iter()
        .filter(|(_, topics)| !topics.is_empty())
        .map(|(id, topics)| (id.as_str(), topics))
        .collect()
}

#[test]
fn assignments_match_kafka_assignors() {
    let (mut exact, mut loose) = (0, 0);
    for steps in parse_scenarios() {
        let mut before = GroupAssignment::new();
        for step in steps {
            let mut world = TestGroup {
                partition_counts: step.topics.iter().copied().collect(),
                ..TestGroup::default()
            };
            for (id, replaced, member) in step.members {
                let assigned = before
                    .get(replaced.unwrap_or(id))
                    .cloned()
                    .unwrap_or_default();
                world
                    .members
                    .insert(id.to_owned(), Member { assigned, ..member });
            }
            let ours = world.assign(step.kind);
            world.check_complete(&ours, &step.location);
            if step.is_order_dependent {
                assert_eq!(
                    assignment_sizes(&world, &ours),
                    assignment_sizes(&world, &step.expected),
                    "{}",
                    step.location
                );
                loose += 1;
            } else {
                assert_eq!(
                    without_empty_members(&ours),
                    without_empty_members(&step.expected),
                    "{}: {world:?}",
                    step.location
                );
                exact += 1;
            }
            before = step.expected;
        }
    }
    assert!(
        exact > 1_000 && loose > 50,
        "too few steps in the file: {exact} exact, {loose} order-dependent"
    );
}
