//! Task assignor: distributes an application's tasks evenly among the group members, preferring a member that already
//! has a task's state.
//!
//! Other processes may keep standby replicas of the state for immediate failover.
//!
//! Each member sends the group leader its process ID and the offsets of its local task state. The encoding is not
//! compatible with Kafka Streams. The assignor name also differs, so the coordinator rejects a group that mixes Thalweg
//! and Kafka Streams members.

use crate::resolved_topology::ResolvedTopology;
use crate::task_id::TaskId;
use client::{Assignment, Assignor, Subscription};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::{CollectMap, Uuid};

const SUBSCRIPTION_INFO_VERSION: u8 = 1;
/// Size of one encoded entry: subtopology, partition and offset.
const ENTRY_BYTES: usize = 4 + 4 + 8;

/// For each task, the sum of the changelog offsets that its local stores have reached. A higher sum means more
/// up-to-date state.
pub(crate) type TaskOffsetSums = BTreeMap<TaskId, i64>;

pub(crate) struct TaskAssignor {
    /// The source topics of each subtopology that has tasks.
    source_topics: BTreeMap<usize, Vec<Arc<str>>>,
    /// The sub-topologies with state.
    stateful_subtopologies: BTreeSet<usize>,
    /// The number of standby replicas per stateful task.
    num_standby_replicas: usize,
    subscription: SubscriptionInfo,
}

/// The subscription data that a member sends to the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SubscriptionInfo {
    pub(crate) process: Uuid,
    pub(crate) stored: TaskOffsetSums,
}

impl TaskAssignor {
    pub(crate) fn new(
        layout: &ResolvedTopology,
        names: &[Arc<str>],
        num_standby_replicas: usize,
        subscription: SubscriptionInfo,
    ) -> TaskAssignor {
        let with_tasks = layout
            .subtopologies
            .iter()
            .enumerate()
            .filter(|(_, subtopology)| !subtopology.is_global);
        let stateful_subtopologies = with_tasks
            .clone()
            .filter(|(_, subtopology)| !subtopology.stores.is_empty())
            .map(|(id, _)| id);
        let stateful_subtopologies = stateful_subtopologies.collect();
        let topics = |(id, subtopology): (usize, &streams_dsl::Subtopology)| {
            (
                id,
                subtopology
                    .sources
                    .iter()
                    .map(|&topic| names[topic].clone())
                    .collect(),
            )
        };
        TaskAssignor {
            source_topics: with_tasks.map(topics).collect(),
            stateful_subtopologies,
            num_standby_replicas,
            subscription,
        }
    }

    fn all_task_ids(&self, counts: &BTreeMap<String, i32>) -> Vec<TaskId> {
        let count = |topic: &Arc<str>| counts.get(&**topic).copied().unwrap_or(0);
        let tasks_for = |(&subtopology, topics): (&usize, &Vec<Arc<str>>)| {
            let partitions = topics.iter().map(count).max().unwrap_or(0);
            (0..partitions).map(move |partition| TaskId {
                subtopology,
                partition,
            })
        };
        let mut tasks: Vec<TaskId> = self.source_topics.iter().flat_map(tasks_for).collect();
        // Sort by partition first, so that each subtopology's tasks are spread across the members. This balances the
        // load, because tasks of the same subtopology do similar amounts of work.
        tasks.sort_by_key(|task| (task.partition, task.subtopology));
        tasks
    }
}

/// A member's state during assignment.
struct MemberAssignment<'m> {
    id: &'m str,
    subscription: SubscriptionInfo,
    tasks: Vec<TaskId>,
    standby_tasks: Vec<TaskId>,
}

impl Assignor for TaskAssignor {
    fn name(&self) -> &'static str {
        "thalweg-streams"
    }

    fn user_data(&self) -> Vec<u8> {
        encode_subscription_info(&self.subscription)
    }

    fn assign(
        &self,
        members: &BTreeMap<String, Subscription>,
        counts: &BTreeMap<String, i32>,
    ) -> BTreeMap<String, Assignment> {
        let member = |(id, subscription): (&'_ String, &Subscription)| {
            (
                id.clone(),
                decode_subscription_info(&subscription.user_data),
            )
        };
        let subscription: Vec<(String, SubscriptionInfo)> = members.iter().map(member).collect();
        let members = subscription
            .iter()
            .map(|(id, subscription)| MemberAssignment::new(id, subscription.clone()));
        let tasks = self.all_task_ids(counts);
        let mut shared = distribute_tasks(members.collect(), &tasks);
        for task in tasks
            .iter()
            .filter(|task| self.stateful_subtopologies.contains(&task.subtopology))
        {
            assign_standbys(&mut shared, *task, self.num_standby_replicas);
        }
        let assignment = |member: MemberAssignment<'_>| {
            let mut partitions: BTreeMap<String, Vec<i32>> = BTreeMap::new();
            for TaskId {
                subtopology,
                partition,
            } in member.tasks
            {
                let topics = &self.source_topics[&subtopology];
                let read = topics.iter().filter(|topic| {
                    counts
                        .get(&***topic)
                        .is_some_and(|count| partition < *count)
                });
                read.for_each(|topic| {
                    partitions
                        .entry(topic.to_string())
                        .or_default()
                        .push(partition)
                });
            }
            let standbys = member
                .standby_tasks
                .into_iter()
                .map(|task| (task, 0))
                .collect_map();
            let user_data = encode_subscription_info(&SubscriptionInfo {
                process: Uuid::ZERO,
                stored: standbys,
            });
            (
                member.id.to_owned(),
                Assignment {
                    partitions,
                    user_data,
                },
            )
        };
        shared.into_iter().map(assignment).collect()
    }
}

impl<'m> MemberAssignment<'m> {
    fn new(id: &'m str, subscription: SubscriptionInfo) -> MemberAssignment<'m> {
        MemberAssignment {
            id,
            subscription,
            tasks: Vec::new(),
            standby_tasks: Vec::new(),
        }
    }
}

/// Decodes the standby tasks from an assignment's user data.
pub(crate) fn decode_standby_tasks(user_data: &[u8]) -> BTreeSet<TaskId> {
    decode_subscription_info(user_data)
        .stored
        .into_keys()
        .collect()
}

/// Distributes `tasks` evenly among `members`. Among the members that do not have their full share of tasks yet, each
/// task goes to the one with the most up-to-date state for it. If none of them has any state for the task, it goes to
/// the one with the fewest tasks.
fn distribute_tasks<'m>(
    mut members: Vec<MemberAssignment<'m>>,
    tasks: &[TaskId],
) -> Vec<MemberAssignment<'m>> {
    if members.is_empty() {
        return members;
    }
    let least = tasks.len() / members.len();
    // The tasks may not divide evenly. This is the number of members that get one extra task.
    let mut larger = tasks.len() % members.len();
    let mut rest = Vec::new();
    for task in tasks {
        let has_capacity = |member: &&mut MemberAssignment<'_>| {
            member.subscription.stored.contains_key(task)
                && (member.tasks.len() < least || (member.tasks.len() == least && larger > 0))
        };
        let holder = members.iter_mut().filter(has_capacity);
        match holder.min_by_key(|member| {
            (
                Reverse(member.subscription.stored[task]),
                member.tasks.len(),
            )
        }) {
            Some(member) => {
                larger -= usize::from(member.tasks.len() == least);
                member.tasks.push(*task);
            }
            None => rest.push(*task),
        }
    }
    for task in rest {
        let same_subtopology = |member: &MemberAssignment<'_>| {
            member
                .tasks
                .iter()
                .filter(|has| has.subtopology == task.subtopology)
                .count()
        };
        let fewest = members
            .iter_mut()
            .min_by_key(|member| (member.tasks.len(), same_subtopology(member)));
        fewest
            .expect("the group has at least one member")
            .tasks
            .push(task);
    }
    members
}

/// Assigns a task's standby replicas to processes other than the one that runs the task. Prefers the member with the
/// most up-to-date state, and breaks ties by the fewest standby tasks.
fn assign_standbys(members: &mut [MemberAssignment<'_>], task: TaskId, standbys: usize) {
    let has = |member: &MemberAssignment<'_>| {
        member.tasks.contains(&task) || member.standby_tasks.contains(&task)
    };
    for _ in 0..standbys {
        let used_processes: BTreeSet<Uuid> = members
            .iter()
            .filter(|member| has(member))
            .map(|member| member.subscription.process)
            .collect();
        let others = members
            .iter_mut()
            .filter(|member| !used_processes.contains(&member.subscription.process));
        let stored =
            |member: &MemberAssignment<'_>| Reverse(member.subscription.stored.get(&task).copied());
        let Some(member) = others.min_by_key(|member| (stored(member), member.standby_tasks.len()))
        else {
            return;
        };
        member.standby_tasks.push(task);
    }
}

fn encode_subscription_info(subscription: &SubscriptionInfo) -> Vec<u8> {
    let mut bytes = vec![SUBSCRIPTION_INFO_VERSION];
    bytes.extend_from_slice(&subscription.process.to_bytes());
    for (task, offset) in &subscription.stored {
        let subtopology = i32::try_from(task.subtopology).unwrap_or(i32::MAX);
        bytes.extend_from_slice(&subtopology.to_be_bytes());
        bytes.extend_from_slice(&task.partition.to_be_bytes());
        bytes.extend_from_slice(&offset.to_be_bytes());
    }
    bytes
}

/// Decodes the user data of a member's subscription. If the format is unknown, the member is assumed to have no local
/// state.
fn decode_subscription_info(bytes: &[u8]) -> SubscriptionInfo {
    let Some((&SUBSCRIPTION_INFO_VERSION, rest)) = bytes.split_first() else {
        return SubscriptionInfo::default();
    };
    let Some((process, entries)) = rest.split_first_chunk::<16>() else {
        return SubscriptionInfo::default();
    };
    let (entries, _) = entries.as_chunks::<ENTRY_BYTES>();
    let entry = |entry: &[u8; ENTRY_BYTES]| {
        let number = |at: usize| {
            i32::from_be_bytes([entry[at], entry[at + 1], entry[at + 2], entry[at + 3]])
        };
        let (_, offset) = entry.split_last_chunk::<8>()?;
        let subtopology = usize::try_from(number(0)).ok()?;
        Some((
            TaskId {
                subtopology,
                partition: number(4),
            },
            i64::from_be_bytes(*offset),
        ))
    };
    SubscriptionInfo {
        process: Uuid::from_bytes(*process),
        stored: entries.iter().filter_map(entry).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::{
        MemberAssignment, SubscriptionInfo, TaskId, assign_standbys, decode_subscription_info,
        distribute_tasks, encode_subscription_info,
    };
    use types::Uuid;

    fn task_ids(count: i32) -> Vec<TaskId> {
        (0..count)
            .map(|partition| TaskId {
                subtopology: 0,
                partition,
            })
            .collect()
    }

    fn member_with_state<'m>(id: &'m str, stored: &[(i32, i64)]) -> MemberAssignment<'m> {
        let stored = stored.iter().map(|&(partition, offset)| {
            (
                TaskId {
                    subtopology: 0,
                    partition,
                },
                offset,
            )
        });
        let process = Uuid(id.bytes().map(u128::from).sum());
        MemberAssignment::new(
            id,
            SubscriptionInfo {
                process,
                stored: stored.collect(),
            },
        )
    }

    fn assigned_partitions(members: Vec<MemberAssignment<'_>>, count: i32) -> Vec<Vec<i32>> {
        let shared = distribute_tasks(members, &task_ids(count));
        shared
            .into_iter()
            .map(|member| member.tasks.iter().map(|task| task.partition).collect())
            .collect()
    }

    #[test]
    fn tasks_are_assigned_to_members_with_their_state() {
        let members = vec![
            member_with_state("a", &[(1, 10), (3, 10)]),
            member_with_state("b", &[(0, 10), (2, 10), (3, 5)]),
        ];
        assert_eq!(assigned_partitions(members, 4), [vec![1, 3], vec![0, 2]]);
    }

    #[test]
    fn new_member_causes_minimal_task_movement() {
        let all: Vec<(i32, i64)> = (0..5).map(|partition| (partition, 7)).collect();
        assert_eq!(
            assigned_partitions(
                vec![member_with_state("a", &all), member_with_state("b", &[])],
                5
            ),
            [vec![0, 1, 2], vec![3, 4]]
        );
    }

    #[test]
    fn task_counts_of_any_two_members_differ_by_at_most_one() {
        for (count, members) in [(1, 3), (4, 3), (7, 3), (9, 4)] {
            let all: Vec<(i32, i64)> = (0..count).map(|partition| (partition, 1)).collect();
            let previous = (0..members)
                .map(|id| member_with_state("m", if id == 0 { &all } else { &[] }))
                .collect();
            let lengths: Vec<usize> = assigned_partitions(previous, count)
                .iter()
                .map(Vec::len)
                .collect();
            let (most, least) = (lengths.iter().max().copied(), lengths.iter().min().copied());
            assert!(most <= least.map(|least| least + 1), "{lengths:?}");
            assert_eq!(lengths.iter().sum::<usize>(), count as usize);
        }
    }

    #[test]
    fn standby_goes_to_another_process_with_existing_state() {
        // The four members are threads: two in process a, one in process b and one in process c.
        let mut members = distribute_tasks(
            vec![
                member_with_state("a", &[]),
                member_with_state("a", &[]),
                member_with_state("b", &[]),
                member_with_state("c", &[(0, 5)]),
            ],
            &[],
        );
        members[0].tasks = task_ids(1);
        assign_standbys(&mut members, task_ids(1)[0], 1);
        assert_eq!(
            members
                .iter()
                .map(|member| member.standby_tasks.len())
                .collect::<Vec<_>>(),
            [0, 0, 0, 1]
        );
        assign_standbys(&mut members, task_ids(1)[0], 5);
        assert_eq!(
            members
                .iter()
                .map(|member| member.standby_tasks.len())
                .collect::<Vec<_>>(),
            [0, 0, 1, 1]
        );
    }

    #[test]
    fn subscription_data_in_unknown_format_is_ignored() {
        let subscription = SubscriptionInfo {
            process: Uuid(7),
            stored: [(
                TaskId {
                    subtopology: 2,
                    partition: 7,
                },
                99,
            )]
            .into(),
        };
        assert_eq!(
            decode_subscription_info(&encode_subscription_info(&subscription)),
            subscription
        );
        assert_eq!(
            decode_subscription_info(&encode_subscription_info(&subscription)[..20]),
            SubscriptionInfo {
                process: Uuid(7),
                ..SubscriptionInfo::default()
            }
        );
        for foreign in [
            &[][..],
            &[9, 1, 2, 3],
            &encode_subscription_info(&subscription)[..9],
        ] {
            assert_eq!(
                decode_subscription_info(foreign),
                SubscriptionInfo::default()
            );
        }
    }
}
