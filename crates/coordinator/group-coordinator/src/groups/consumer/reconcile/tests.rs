//! Compares reconciliation steps with Kafka's (`testdata/ConsumerVectors.java`), and simulates groups of well-behaved
//! members to check that no partition has two owners and that all members reach their targets.

use super::Reconciliation;
use crate::Record;
use crate::assignor::TopicPartitions;
use crate::groups::consumer::test_support::parse_owned_partitions;
use crate::groups::consumer::{ConsumerGroup, Member, MemberState, OwnedPartitions, records};
use crate::groups::operation_context::ReplayableGroup;
use std::collections::{BTreeMap, BTreeSet};
use types::{ErrorCode, SeededRng, Uuid};

const KAFKA_TEST_VECTORS: &str = include_str!("../../../../testdata/kafka-consumer.txt");

fn without_epochs(owned: &OwnedPartitions) -> TopicPartitions {
    owned
        .iter()
        .map(|(topic, partitions)| (*topic, partitions.keys().copied().collect()))
        .collect()
}

fn parse_member_state(name: &str) -> MemberState {
    match name {
        "STABLE" => MemberState::Stable,
        "UNREVOKED_PARTITIONS" => MemberState::UnrevokedPartitions,
        "UNRELEASED_PARTITIONS" => MemberState::UnreleasedPartitions,
        _ => MemberState::Unknown,
    }
}

fn parse_member(words: &[&str]) -> Member {
    let [name, epoch, previous, assigned, revoking] = *words else {
        panic!("{words:?} is not a valid member")
    };
    Member {
        state: parse_member_state(name),
        epoch: epoch.parse().expect("the epoch should parse"),
        previous_epoch: previous.parse().expect("the epoch should parse"),
        assigned: parse_owned_partitions(assigned),
        pending_revocation: parse_owned_partitions(revoking),
        ..Member::default()
    }
}

#[test]
fn reconciliation_steps_match_kafka() {
    let mut count = 0;
    for line in KAFKA_TEST_VECTORS
        .lines()
        .filter_map(|line| line.strip_prefix("step "))
    {
        let (input, expected) = line
            .split_once(" = ")
            .expect("the line should be `step = result`");
        let parts: Vec<Vec<&str>> = input
            .split(" | ")
            .map(|part| part.split(' ').collect())
            .collect();
        let [before, request, owners] = &parts[..] else {
            panic!("{line}")
        };
        let [target_epoch, target, changed, subscribed, has] = request[..] else {
            panic!("{line}")
        };
        let owners = parse_owned_partitions(owners[0]);
        let owners = owners.iter().flat_map(|(topic, partitions)| {
            partitions
                .iter()
                .map(|(partition, at)| ((*topic, *partition), *at))
        });
        let group = ConsumerGroup {
            owners: owners.collect(),
            ..ConsumerGroup::default()
        };
        let subscribed = subscribed
            .split(',')
            .filter(|id| *id != "-")
            .map(|id| Uuid(id.parse().expect("the topic ID should parse")));
        let (target, subscribed) = (
            without_epochs(&parse_owned_partitions(target)),
            subscribed.collect(),
        );
        let has = (has != "~").then(|| without_epochs(&parse_owned_partitions(has)));
        let step = Reconciliation {
            group: &group,
            target_epoch: target_epoch.parse().expect("the epoch should parse"),
            target: &target,
            subscribed: &subscribed,
            has_subscription_changed: changed == "true",
            owned: has.as_ref(),
        };
        match (step.reconcile_once(&parse_member(before)), expected) {
            (Err(error), "fenced") => assert_eq!(error.code, ErrorCode::FencedMemberEpoch),
            (got, _) => {
                let words: Vec<&str> = expected.split(' ').collect();
                assert_eq!(got, Ok(parse_member(&words)), "{line}");
            }
        }
        count += 1;
    }
    assert!(count >= 2_000, "{count}");
}

/// A well-behaved consumer that applies its assignments with a delay.
#[derive(Clone, Debug, Default)]
struct Client {
    epoch: i32,
    /// The partitions that the client is consuming.
    has: TopicPartitions,
    /// The last assignment received from the coordinator.
    last_assignment: TopicPartitions,
    subscribed: BTreeSet<Uuid>,
}

struct Simulation {
    rng: SeededRng,
    group: ConsumerGroup,
    replayed_group: ConsumerGroup,
    clients: BTreeMap<String, Client>,
}

const TOPIC_COUNT: u128 = 3;
const PARTITIONS_PER_TOPIC: i32 = 4;

impl Simulation {
    fn append(&mut self, record: &Record) {
        self.group.apply(record);
        let (key, value) = record.encode();
        self.replayed_group.apply(
            &Record::decode(&key, value.as_deref()).expect("the encoded record should decode"),
        );
    }

    fn one_in(&mut self, one_in: u64) -> bool {
        self.rng.below(one_in) == 0
    }

    /// Bumps the epoch and computes a random target for the current members.
    fn assign(&mut self) {
        let ids: Vec<String> = self.clients.keys().cloned().collect();
        let mut targets: BTreeMap<String, TopicPartitions> = ids
            .iter()
            .map(|id| (id.clone(), TopicPartitions::new()))
            .collect();
        for topic in 1..=TOPIC_COUNT {
            for partition in 0..PARTITIONS_PER_TOPIC {
                let subscribers: Vec<&String> = ids
                    .iter()
                    .filter(|id| self.clients[*id].subscribed.contains(&Uuid(topic)))
                    .collect();
                if subscribers.is_empty() {
                    continue;
                }
                let at = usize::try_from(self.rng.below(subscribers.len() as u64)).expect("few");
                let target = targets
                    .get_mut(subscribers[at])
                    .expect("the member should exist");
                target.entry(Uuid(topic)).or_default().insert(partition);
            }
        }
        let epoch = self.group.epoch() + 1;
        self.append(&records::epoch_record("g", epoch, 0));
        for (id, target) in &targets {
            self.append(&records::target_record("g", id, target));
        }
        self.append(&records::target_epoch("g", epoch, 0));
    }

    fn join(&mut self, id: &str) {
        let all = (1..=TOPIC_COUNT).map(Uuid);
        let subscribed: BTreeSet<Uuid> = all.filter(|_| self.rng.below(3) > 0).collect();
        self.clients.insert(
            id.to_owned(),
            Client {
                subscribed,
                ..Client::default()
            },
        );
        self.append(&records::member_record("g", id, &Member::default()));
        self.assign();
    }

    /// Removes a member that left or was fenced. Its partitions are released immediately.
    fn leave(&mut self, id: &str) {
        self.clients.remove(id);
        for record in [
            records::current_assignment_tombstone("g", id),
            records::target_assignment_tombstone("g", id),
            records::member_tombstone("g", id),
        ] {
            self.append(&record);
        }
        self.assign();
    }

    fn heartbeat(&mut self, id: &str, has_subscription_changed: bool) {
        let client = self.clients[id].clone();
        let is_full = has_subscription_changed || self.rng.below(3) > 0;
        let member = self.group.members()[id].clone();
        let none = TopicPartitions::new();
        let next = Reconciliation {
            group: &self.group,
            target_epoch: self.group.target_epoch(),
            target: self.group.target_assignment(id).unwrap_or(&none),
            subscribed: &client.subscribed,
            has_subscription_changed,
            owned: is_full.then_some(&client.has),
        };
        let next = next
            .reconcile_once(&member)
            .expect("the member's state should be known");
        if next != member {
            self.append(&records::current_assignment_record("g", id, &next));
        }
        if is_full {
            // Once a client has reported that it does not own a partition, it must not start consuming that partition
            // until the partition is assigned to it again. The coordinator may have given the partition to another
            // member in the meantime.
            let client = self.clients.get_mut(id).expect("the member should exist");
            let has = client.has.clone();
            client.last_assignment.retain(|topic, partitions| {
                partitions
                    .retain(|partition| has.get(topic).is_some_and(|has| has.contains(partition)));
                !partitions.is_empty()
            });
        }
        // The response may be lost, in which case the member retries.
        if self.one_in(5) {
            return;
        }
        let client = self.clients.get_mut(id).expect("the member should exist");
        (client.epoch, client.last_assignment) = (next.epoch, without_epochs(&next.assigned));
    }

    /// Applies the last assignment. A client revokes partitions first and only then takes new ones.
    fn apply_assignment(&mut self, id: &str) {
        let client = self.clients.get_mut(id).expect("the member should exist");
        let is_retained = |topic: &Uuid, partition: &i32| {
            client
                .last_assignment
                .get(topic)
                .is_some_and(|assigned| assigned.contains(partition))
        };
        let has_more = client.has.iter().any(|(topic, partitions)| {
            partitions
                .iter()
                .any(|partition| !is_retained(topic, partition))
        });
        if has_more {
            let assigned = client.last_assignment.clone();
            client.has.retain(|topic, partitions| {
                partitions.retain(|partition| {
                    assigned
                        .get(topic)
                        .is_some_and(|assigned| assigned.contains(partition))
                });
                !partitions.is_empty()
            });
        } else {
            client.has.clone_from(&client.last_assignment);
        }
    }

    fn check_invariants(&self) {
        let mut owners: BTreeMap<(Uuid, i32), &str> = BTreeMap::new();
        for (id, client) in &self.clients {
            for (topic, partitions) in &client.has {
                for partition in partitions {
                    let other = owners.insert((*topic, *partition), id);
                    assert_eq!(
                        other, None,
                        "{topic}-{partition} is also consumed by {id}: {:#?}",
                        self.group
                    );
                }
            }
        }
        let mut owner_by_partition: BTreeMap<(Uuid, i32), &str> = BTreeMap::new();
        for (id, member) in self.group.members() {
            for topic_partition in member.all_partitions() {
                assert_eq!(
                    owner_by_partition.insert(topic_partition, id),
                    None,
                    "{topic_partition:?} is also assigned to {id}"
                );
                assert_eq!(
                    self.group.owner_epoch(topic_partition.0, topic_partition.1),
                    member.epoch
                );
            }
        }
        assert_eq!(
            owner_by_partition.len(),
            self.group.owners.len(),
            "the owner map has stale entries"
        );
        assert_eq!(
            self.group, self.replayed_group,
            "the replayed state differs from the live state"
        );
    }
}

fn run_simulation(seed: u64) {
    let (group, replayed_group) = Default::default();
    let mut play = Simulation {
        rng: SeededRng::new(seed),
        group,
        replayed_group,
        clients: BTreeMap::new(),
    };
    for at in 0..300 {
        let id = format!("m{}", play.rng.below(5));
        match (play.clients.contains_key(&id), play.rng.below(20)) {
            (false, 0..10) => play.join(&id),
            (false, _) => continue,
            (true, 0) => play.leave(&id),
            (true, 1) => {
                let topic = Uuid(1 + u128::from(play.rng.below(3)));
                let client = play.clients.get_mut(&id).expect("the member should exist");
                if !client.subscribed.remove(&topic) {
                    client.subscribed.insert(topic);
                }
                // Compute a new target only half of the time. This simulates the stale target that
                // `group.consumer.assignment.interval.ms` can cause.
                if at % 2 == 0 {
                    play.assign();
                }
                play.heartbeat(&id, true);
            }
            (true, 2..10) => play.apply_assignment(&id),
            (true, _) => play.heartbeat(&id, false),
        }
        play.check_invariants();
    }
    play.assign();
    for _ in 0..60 {
        let ids: Vec<String> = play.clients.keys().cloned().collect();
        for id in ids {
            play.heartbeat(&id, false);
            play.apply_assignment(&id);
            play.apply_assignment(&id);
            play.check_invariants();
        }
    }
    let epoch = play.group.target_epoch();
    for (id, client) in &play.clients {
        assert!(
            play.group.members()[id].is_reconciled_to(epoch),
            "seed {seed}: {id} has not reached its target: {:#?}",
            play.group
        );
        assert_eq!(
            play.group.target_assignment(id),
            Some(&client.has),
            "seed {seed}: the partitions of {id} differ from its target"
        );
    }
}

#[test]
fn simulated_groups_converge_and_no_partition_has_two_owners() {
    for seed in 0..300 {
        run_simulation(seed);
    }
}
