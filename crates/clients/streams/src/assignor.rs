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
        let mut source_topics = BTreeMap::new();
        let mut stateful_subtopologies = BTreeSet::new();
        for (id, subtopology) in layout.subtopologies.iter().enumerate() {
            if subtopology.is_global {
                continue;
            }

            let topics = subtopology
                .sources
                .iter()
                .map(|&topic| names[topic].clone());
            source_topics.insert(id, topics.collect());
            if !subtopology.stores.is_empty() {
                stateful_subtopologies.insert(id);
            }
        }

        TaskAssignor {
            source_topics,
            stateful_subtopologies,
            num_standby_replicas,
            subscription,
        }
    }

    fn all_task_ids(&self, counts: &BTreeMap<String, i32>) -> Vec<TaskId> {
        let mut tasks = Vec::new();
        for (&subtopology, topics) in &self.source_topics {
            let partition_counts = topics
                .iter()
                .map(|topic| counts.get(&**topic).copied().unwrap_or(0));
            for partition in 0..partition_counts.max().unwrap_or(0) {
                tasks.push(TaskId {
                    subtopology,
                    partition,
                });
            }
        }

        // Sort by partition first, so that each subtopology's tasks are spread across the members. This balances the
        // load, because tasks of the same subtopology do similar amounts of work.
        tasks.sort_by_key(|task| (task.partition, task.subtopology));
        tasks
    }

    /// Converts a member's active tasks to their input partitions, and its standby tasks to user data.
    fn to_assignment(
        &self,
        member: &MemberAssignment<'_>,
        counts: &BTreeMap<String, i32>,
    ) -> Assignment {
        let mut partitions: BTreeMap<String, Vec<i32>> = BTreeMap::new();
        for task in &member.tasks {
            for topic in &self.source_topics[&task.subtopology] {
                // A subtopology's source topics can differ in size, so a task may have no partition in some.
                if let Some(&count) = counts.get(&**topic)
                    && task.partition < count
                {
                    partitions
                        .entry(topic.to_string())
                        .or_default()
                        .push(task.partition);
                }
            }
        }

        // The standby tasks reuse the subscription format. Its process ID and offsets are not read.
        let standbys = member.standby_tasks.iter().map(|&task| (task, 0));
        let user_data = encode_subscription_info(&SubscriptionInfo {
            process: Uuid::ZERO,
            stored: standbys.collect_map(),
        });

        Assignment {
            partitions,
            user_data,
        }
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
        let mut unassigned = Vec::new();
        for (id, subscription) in members {
            let subscription = decode_subscription_info(&subscription.user_data);
            unassigned.push(MemberAssignment::new(id, subscription));
        }

        let tasks = self.all_task_ids(counts);
        let mut assigned = distribute_tasks(unassigned, &tasks);
        for task in tasks {
            if self.stateful_subtopologies.contains(&task.subtopology) {
                assign_standbys(&mut assigned, task, self.num_standby_replicas);
            }
        }

        assigned
            .iter()
            .map(|member| (member.id.to_owned(), self.to_assignment(member, counts)))
            .collect()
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

    fn task_count_in(&self, subtopology: usize) -> usize {
        self.tasks
            .iter()
            .filter(|task| task.subtopology == subtopology)
            .count()
    }

    /// Returns the sum of the changelog offsets of the member's local state for `task`, or `None` if it has none.
    fn offset_sum(&self, task: TaskId) -> Option<i64> {
        self.subscription.stored.get(&task).copied()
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

    // The tasks may not divide evenly, so some members get one more than the fair share.
    let fair_share = tasks.len() / members.len();
    let mut extra_tasks = tasks.len() % members.len();

    let mut unassigned = Vec::new();
    for &task in tasks {
        let task_limit = if extra_tasks > 0 {
            fair_share + 1
        } else {
            fair_share
        };
        let Some(member) = most_up_to_date_member(&mut members, task, task_limit) else {
            unassigned.push(task);
            continue;
        };

        member.tasks.push(task);
        if member.tasks.len() > fair_share {
            extra_tasks -= 1;
        }
    }

    // These tasks go last, so that they do not fill up a member that has the state of another task.
    for task in unassigned {
        let least_loaded = members
            .iter_mut()
            .min_by_key(|member| (member.tasks.len(), member.task_count_in(task.subtopology)))
            .expect("the group has at least one member");
        least_loaded.tasks.push(task);
    }

    members
}

/// Returns the member with the most state for `task`, among those that have any and have fewer than `task_limit` tasks.
/// The member with fewer tasks wins a tie.
fn most_up_to_date_member<'a, 'm>(
    members: &'a mut [MemberAssignment<'m>],
    task: TaskId,
    task_limit: usize,
) -> Option<&'a mut MemberAssignment<'m>> {
    members
        .iter_mut()
        .filter(|member| member.offset_sum(task).is_some() && member.tasks.len() < task_limit)
        .min_by_key(|member| (Reverse(member.offset_sum(task)), member.tasks.len()))
}

/// Assigns a task's standby replicas to processes other than the one that runs the task. Prefers the member with the
/// most up-to-date state, and breaks ties by the fewest standby tasks.
fn assign_standbys(members: &mut [MemberAssignment<'_>], task: TaskId, standbys: usize) {
    for _ in 0..standbys {
        let used_processes: BTreeSet<Uuid> = members
            .iter()
            .filter(|member| member.tasks.contains(&task) || member.standby_tasks.contains(&task))
            .map(|member| member.subscription.process)
            .collect();

        let best_candidate = members
            .iter_mut()
            .filter(|member| !used_processes.contains(&member.subscription.process))
            .min_by_key(|member| (Reverse(member.offset_sum(task)), member.standby_tasks.len()));
        let Some(member) = best_candidate else {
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

    SubscriptionInfo {
        process: Uuid::from_bytes(*process),
        stored: entries.iter().filter_map(decode_entry).collect(),
    }
}

/// Decodes a task and its offset sum. Returns `None` if the subtopology is negative.
fn decode_entry(entry: &[u8; ENTRY_BYTES]) -> Option<(TaskId, i64)> {
    let (subtopology, rest) = entry.split_first_chunk::<4>()?;
    let (partition, rest) = rest.split_first_chunk::<4>()?;
    let offset_sum = rest.first_chunk::<8>()?;

    let task = TaskId {
        subtopology: usize::try_from(i32::from_be_bytes(*subtopology)).ok()?,
        partition: i32::from_be_bytes(*partition),
    };
    Some((task, i64::from_be_bytes(*offset_sum)))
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
