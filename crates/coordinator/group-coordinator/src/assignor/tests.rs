//! Tests of balance, stickiness and completeness on random groups.

mod kafka;

use super::{AssignError, AssignorKind, GroupAssignment, GroupSpec, MemberSpec, TopicPartitions};
use std::collections::{BTreeMap, BTreeSet};
use types::{SeededRng, Uuid};

#[derive(Clone, Debug, Default)]
struct Member {
    instance: Option<String>,
    topics: BTreeSet<Uuid>,
    assigned: TopicPartitions,
}

#[derive(Clone, Debug, Default)]
struct TestGroup {
    members: BTreeMap<String, Member>,
    partition_counts: BTreeMap<Uuid, i32>,
}

impl TestGroup {
    fn assign(&self, kind: AssignorKind) -> GroupAssignment {
        let members = self.members.iter().map(|(id, member)| {
            let spec = MemberSpec {
                instance_id: member.instance.as_deref(),
                topics: &member.topics,
                assigned: &member.assigned,
            };
            (id.as_str(), spec)
        });
        let spec = GroupSpec {
            members: members.collect(),
            partition_counts: self.partition_counts.clone(),
            is_homogeneous: self.is_homogeneous(),
        };
        kind.assign(&spec).expect("every topic should be known")
    }

    fn is_homogeneous(&self) -> bool {
        let mut subscriptions = self.members.values().map(|member| &member.topics);
        subscriptions
            .next()
            .is_none_or(|first| subscriptions.all(|topics| topics == first))
    }

    fn apply_assignment(&mut self, assignment: &GroupAssignment) {
        for (id, member) in &mut self.members {
            member.assigned = assignment.get(id).cloned().unwrap_or_default();
        }
    }

    /// Asserts that every partition of a subscribed topic has exactly one owner, and that the owner subscribes to it.
    fn check_complete(&self, assignment: &GroupAssignment, context: &str) {
        let mut seen: BTreeSet<(Uuid, i32)> = BTreeSet::new();
        for (id, topics) in assignment {
            for (topic, partitions) in topics {
                assert!(
                    self.members[id].topics.contains(topic),
                    "{context}: {id} does not subscribe to {topic}"
                );
                assert!(
                    !partitions.is_empty(),
                    "{context}: the assignment contains an empty partition set"
                );
                for partition in partitions {
                    assert!(
                        *partition < self.partition_counts[topic],
                        "{context}: {topic} has no partition {partition}"
                    );
                    assert!(
                        seen.insert((*topic, *partition)),
                        "{context}: two members own {topic}-{partition}"
                    );
                }
            }
        }
        let subscribed: BTreeSet<Uuid> = self
            .members
            .values()
            .flat_map(|member| member.topics.clone())
            .collect();
        let expected: i32 = subscribed
            .iter()
            .map(|topic| self.partition_counts[topic])
            .sum();
        assert_eq!(
            i32::try_from(seen.len()),
            Ok(expected),
            "{context}: some partitions are unassigned"
        );
    }

    /// Asserts that moving a partition to another subscriber of its topic cannot improve the balance.
    fn assert_locally_balanced(&self, assignment: &GroupAssignment, context: &str) {
        for (from, topics) in assignment {
            for topic in topics.keys() {
                let takers = self
                    .members
                    .iter()
                    .filter(|(_, member)| member.topics.contains(topic));
                let least = takers
                    .map(|(id, _)| assigned_partition_count(assignment, id))
                    .min()
                    .expect("the owner should subscribe to the topic");
                assert!(
                    assigned_partition_count(assignment, from) <= least + 1,
                    "{context}: a partition of {topic} should have moved away from {from}"
                );
            }
        }
    }
}

fn assigned_partition_count(assignment: &GroupAssignment, id: &str) -> usize {
    assignment
        .get(id)
        .map_or(0, |topics| topics.values().map(BTreeSet::len).sum())
}

fn member_id(number: u64) -> String {
    format!("m{number:03}")
}

fn random_group(rng: &mut SeededRng, is_mixed: bool) -> TestGroup {
    let partition_counts: BTreeMap<Uuid, i32> = (1..=1 + rng.below(6))
        .map(|topic| {
            (
                Uuid(topic.into()),
                i32::try_from(1 + rng.below(20)).expect("few"),
            )
        })
        .collect();
    let mut world = TestGroup {
        members: BTreeMap::new(),
        partition_counts,
    };
    for number in 0..1 + rng.below(12) {
        let member = random_member(rng, &world.partition_counts, is_mixed);
        world.members.insert(member_id(number), member);
    }
    world
}

fn random_member(rng: &mut SeededRng, counts: &BTreeMap<Uuid, i32>, is_mixed: bool) -> Member {
    let mut topics: BTreeSet<Uuid> = counts
        .keys()
        .copied()
        .filter(|_| !is_mixed || rng.below(2) == 0)
        .collect();
    if topics.is_empty() {
        topics.extend(counts.keys().next());
    }
    Member {
        instance: (rng.below(4) == 0).then(|| format!("i{}", rng.below(1_000_000))),
        topics,
        assigned: BTreeMap::new(),
    }
}

/// Applies a random change: a member leaves or joins, or a topic gains a partition.
fn apply_random_change(rng: &mut SeededRng, world: &mut TestGroup, is_mixed: bool) {
    match rng.below(3) {
        0 if world.members.len() > 1 => {
            let at = usize::try_from(rng.below(world.members.len() as u64)).expect("few");
            let leaving = world
                .members
                .keys()
                .nth(at)
                .cloned()
                .expect("the index should be within the member count");
            world.members.remove(&leaving);
        }
        1 => {
            let topic = world
                .partition_counts
                .keys()
                .next()
                .copied()
                .expect("there should be a topic");
            *world
                .partition_counts
                .get_mut(&topic)
                .expect("the topic should exist") += 1;
        }
        _ => {
            let member = random_member(rng, &world.partition_counts, is_mixed);
            world
                .members
                .insert(member_id(100 + rng.below(800)), member);
        }
    }
}

#[test]
fn uniform_assignor_is_balanced_complete_and_sticky() {
    for seed in 0..300 {
        let mut rng = SeededRng::new(seed);
        let mut world = random_group(&mut rng, false);
        for step in 0..8 {
            let context = format!("seed {seed}, step {step}");
            let assignment = world.assign(AssignorKind::Uniform);
            world.check_complete(&assignment, &context);
            let sizes: Vec<usize> = world
                .members
                .keys()
                .map(|id| assigned_partition_count(&assignment, id))
                .collect();
            let (least, most) = (
                sizes.iter().min().expect("one"),
                sizes.iter().max().expect("one"),
            );
            assert!(most - least <= 1, "{context}: {sizes:?}");
            for (id, member) in &world.members {
                let had: usize = member.assigned.values().map(BTreeSet::len).sum();
                let retained: usize = member
                    .assigned
                    .iter()
                    .map(|(topic, old)| {
                        assignment[id]
                            .get(topic)
                            .map_or(0, |new| old.intersection(new).count())
                    })
                    .sum();
                assert!(
                    retained >= had.min(*least),
                    "{context}: {id} had {had} partitions and kept {retained}, but may keep {least}"
                );
            }
            world.apply_assignment(&assignment);
            assert_eq!(
                world.assign(AssignorKind::Uniform),
                assignment,
                "{context}: assigning again should move nothing"
            );
            apply_random_change(&mut rng, &mut world, false);
        }
    }
}

#[test]
fn uniform_assignor_balances_groups_with_different_subscriptions() {
    for seed in 0..300 {
        let mut rng = SeededRng::new(seed);
        let mut world = random_group(&mut rng, true);
        for step in 0..8 {
            let context = format!("seed {seed}, step {step}");
            let assignment = world.assign(AssignorKind::Uniform);
            world.check_complete(&assignment, &context);
            world.assert_locally_balanced(&assignment, &context);
            world.apply_assignment(&assignment);
            assert_eq!(
                world.assign(AssignorKind::Uniform),
                assignment,
                "{context}: assigning again should move nothing"
            );
            apply_random_change(&mut rng, &mut world, true);
        }
    }
}

#[test]
fn range_assignor_copartitions_topics_with_equal_partition_counts() {
    for seed in 0..300 {
        let mut rng = SeededRng::new(seed);
        let is_mixed = seed % 2 == 1;
        let mut world = random_group(&mut rng, is_mixed);
        if !is_mixed {
            world
                .partition_counts
                .values_mut()
                .for_each(|count| *count = 7);
        }
        let assignment = world.assign(AssignorKind::Range);
        world.check_complete(&assignment, &format!("seed {seed}"));
        for topics in assignment.values().filter(|_| !is_mixed) {
            let distinct: BTreeSet<&BTreeSet<i32>> = topics.values().collect();
            assert!(
                distinct.len() <= 1,
                "seed {seed}: topics are not co-partitioned: {topics:?}"
            );
        }
        for partitions in assignment.values().flat_map(BTreeMap::values) {
            let (first, last) = (
                partitions.first().expect("some"),
                partitions.last().expect("some"),
            );
            assert_eq!(
                usize::try_from(last - first + 1),
                Ok(partitions.len()),
                "seed {seed}: the range should be contiguous"
            );
        }
    }
}

#[test]
fn range_orders_static_members_first_by_instance_id() {
    let topic = Uuid(1);
    let member = |instance: Option<&str>| Member {
        instance: instance.map(str::to_owned),
        topics: BTreeSet::from([topic]),
        assigned: BTreeMap::new(),
    };
    let world = TestGroup {
        members: BTreeMap::from([
            ("a".to_owned(), member(None)),
            ("b".to_owned(), member(Some("z"))),
            ("c".to_owned(), member(Some("y"))),
        ]),
        partition_counts: BTreeMap::from([(topic, 7)]),
    };
    let assignment = world.assign(AssignorKind::Range);
    let partitions_of = |id: &str| assignment[id][&topic].iter().copied().collect::<Vec<_>>();
    assert_eq!(
        (partitions_of("c"), partitions_of("b"), partitions_of("a")),
        (vec![0, 1, 2], vec![3, 4], vec![5, 6])
    );
}

#[test]
fn assignors_fail_if_subscribed_topic_is_unknown() {
    let topics = BTreeSet::from([Uuid(1)]);
    let member = MemberSpec {
        instance_id: None,
        topics: &topics,
        assigned: &BTreeMap::new(),
    };
    let spec = GroupSpec {
        members: BTreeMap::from([("a", member)]),
        partition_counts: BTreeMap::new(),
        is_homogeneous: true,
    };
    assert_eq!(
        AssignorKind::Uniform.assign(&spec),
        Err(AssignError::UnknownTopic(Uuid(1)))
    );
    assert_eq!(
        AssignorKind::Range.assign(&spec),
        Err(AssignError::UnknownTopic(Uuid(1)))
    );
}

#[test]
fn five_hundred_members_share_many_partitions_evenly() {
    let partition_counts: BTreeMap<Uuid, i32> = (1..=10).map(|topic| (Uuid(topic), 100)).collect();
    let topics: BTreeSet<Uuid> = partition_counts.keys().copied().collect();
    let member = Member {
        instance: None,
        topics,
        assigned: BTreeMap::new(),
    };
    let mut world = TestGroup {
        members: (0..500)
            .map(|number| (member_id(number), member.clone()))
            .collect(),
        partition_counts,
    };
    let assignment = world.assign(AssignorKind::Uniform);
    assert!(
        world
            .members
            .keys()
            .all(|id| assigned_partition_count(&assignment, id) == 2)
    );
    world.apply_assignment(&assignment);
    world.members.remove(&member_id(7));
    let after = world.assign(AssignorKind::Uniform);
    let moved: usize = world
        .members
        .keys()
        .map(|id| assigned_partition_count(&after, id))
        .sum::<usize>()
        - world
            .members
            .iter()
            .map(|(id, member)| {
                member
                    .assigned
                    .iter()
                    .map(|(topic, old)| old.intersection(&after[id][topic]).count())
                    .sum::<usize>()
            })
            .sum::<usize>();
    assert_eq!(
        moved, 2,
        "only the departed member's partitions should move"
    );
}

/// A consumer group that was upgraded from a classic group can have duplicate or nonexistent partitions in its
/// assignment, because a classic group's leader is free to assign anything.
#[test]
fn duplicate_and_nonexistent_partitions_are_repaired() {
    for seed in 0..200 {
        let mut rng = SeededRng::new(seed);
        let is_mixed = seed % 2 == 1;
        let mut world = random_group(&mut rng, is_mixed);
        let topics: Vec<Uuid> = world.partition_counts.keys().copied().collect();
        for member in world.members.values_mut() {
            for topic in topics.iter().copied().chain([Uuid(99)]) {
                let wild =
                    (0..rng.below(30)).map(|_| i32::try_from(rng.below(40)).expect("few") - 5);
                member
                    .assigned
                    .insert(topic, wild.chain([i32::MIN, i32::MAX]).collect());
            }
        }
        let assignment = world.assign(AssignorKind::Uniform);
        world.check_complete(&assignment, &format!("seed {seed}"));
        world.assert_locally_balanced(&assignment, &format!("seed {seed}"));
    }
}
