//! A thread's membership in a streams group (KIP-1071), where the coordinator assigns the tasks.
//!
//! The member ID is derived from the thread and its process. A killed process therefore restarts as the same member and
//! gets its tasks back immediately.

use super::membership::ThreadAssignment;
use super::{REBALANCE_TIMEOUT, Worker};
use crate::error::Error;
use crate::options::{GroupProtocol, StreamsOptions};
use crate::resolved_topology::ResolvedTopology;
use crate::task_id::TaskId;
use crate::worker::shared_state::SharedAppState;
use client::{StreamsAssignment, StreamsMembership, StreamsMembershipOptions, StreamsTask};
use protocol::messages::streams_group_heartbeat_request as wire;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use streams_dsl::{Subtopology, Topology};
use types::{CollectMap, ErrorCode};

impl Worker {
    /// Joins the streams group and returns the thread's tasks, or `None` if it must use a classic group instead.
    pub(super) async fn join_streams_group(&mut self) -> Result<Option<ThreadAssignment>, Error> {
        let assigned = match self.request_assignment().await {
            Err(Error::Client(error)) if is_streams_group_rejected(&error) => {
                return self.fall_back_to_classic(&error);
            }
            assigned => assigned?,
        };

        let is_delayed = self
            .membership
            .streams
            .as_ref()
            .is_some_and(|member| member.is_assignment_delayed());
        let is_first_join = std::mem::take(&mut self.membership.is_new);
        // The coordinator delays the first assignment of a new group. A thread that is the only member runs all
        // tasks in the meantime.
        if is_first_join
            && is_delayed
            && let Some(producer) = self
                .shared
                .sole_member_producer(&self.client, self.thread_index)
                .await
        {
            self.producer = producer;
            self.membership.is_sole_streams_member = true;
            return Ok(Some(ThreadAssignment::All));
        }

        // The sole member's transactional ID is fenced when the assigned tasks are opened.
        if self.membership.is_sole_streams_member {
            self.renew_producer().await?;
        }

        let standbys = assigned.standby.union(&assigned.warmup);
        Ok(Some(ThreadAssignment::Tasks {
            active: self.task_ids(assigned.active.iter())?,
            standbys: self.task_ids(standbys)?,
        }))
    }

    /// Joins the streams group, reporting how much state this process has stored for each task.
    async fn request_assignment(&mut self) -> Result<StreamsAssignment, Error> {
        let mut stored: BTreeMap<StreamsTask, i64> = BTreeMap::new();
        for (task, offset_sum) in self.shared.stores.task_offset_sums()? {
            if self.shared.resolved_topology.has_state(task) {
                stored.insert((task.subtopology.to_string(), task.partition), offset_sum);
            }
        }

        let member = self.membership.streams.get_or_insert_with(|| {
            let options = self.shared.membership_options(self.thread_index);
            Box::new(StreamsMembership::new(self.client.clone(), options))
        });

        match member.join(&stored).await {
            // The coordinator rejects a join if another member has a different topology. The other member may be this
            // process's own earlier run, which was killed and had the same member ID. Leave the group to remove that
            // member, and try again.
            Err(error) if error.code() == Some(ErrorCode::InvalidRequest) => {
                member.leave().await?;
                Ok(member.join(&stored).await?)
            }
            joined => Ok(joined?),
        }
    }

    fn fall_back_to_classic(
        &mut self,
        error: &client::Error,
    ) -> Result<Option<ThreadAssignment>, Error> {
        self.membership.streams = None;
        if self.shared.options.group_protocol == GroupProtocol::Streams {
            return Err(Error::Invalid(format!(
                "{error}; a streams group requires Kafka 4.2 or later and the same topology on all members: stop the \
                 other instances, or unset group.protocol"
            )));
        }
        tracing::info!(
            "thread {} is falling back to a classic group: {error}",
            self.thread_index
        );
        Ok(None)
    }

    fn task_ids<'t>(
        &self,
        tasks: impl Iterator<Item = &'t StreamsTask>,
    ) -> Result<BTreeSet<TaskId>, Error> {
        let mut ids = BTreeSet::new();
        for (name, partition) in tasks {
            ids.insert(TaskId {
                subtopology: self.parse_subtopology(name)?,
                partition: *partition,
            });
        }
        Ok(ids)
    }

    fn parse_subtopology(&self, name: &str) -> Result<usize, Error> {
        if let Ok(id) = name.parse::<usize>()
            && id < self.shared.resolved_topology.subtopologies.len()
        {
            return Ok(id);
        }

        let group = &self.shared.application;
        Err(Error::Invalid(format!(
            "group {group} assigned a task of subtopology {name}, which does not exist in this application's \
             topology; run the earlier topology, or use a new application ID. Resetting the group instead \
             discards its offsets and state"
        )))
    }
}

/// Returns whether `error` means that the broker does not support streams groups, or that this member cannot join its
/// group with the streams protocol.
fn is_streams_group_rejected(error: &client::Error) -> bool {
    use ErrorCode::{GroupIdNotFound, InvalidRequest, StreamsInvalidTopology, UnsupportedVersion};
    error.is_unsupported()
        || matches!(
            error.code(),
            Some(UnsupportedVersion | GroupIdNotFound | InvalidRequest | StreamsInvalidTopology)
        )
}

impl SharedAppState {
    fn membership_options(&self, number: usize) -> StreamsMembershipOptions {
        StreamsMembershipOptions {
            group: self.application.clone(),
            member: self.thread_id(number),
            process: self.state_dir.process_id().to_string(),
            topology: TopologyDescriber {
                topology: &self.topology,
                resolved_topology: &self.resolved_topology,
                options: &self.options,
                source_factor: self.source_factor,
            }
            .describe_topology(),
            rebalance_timeout: REBALANCE_TIMEOUT,
        }
    }
}

/// Converts a topology to the description that is sent to the group coordinator. The format and order match Kafka
/// Streams exactly, because Kafka rejects a member whose description differs from the group's in any way.
struct TopologyDescriber<'a> {
    topology: &'a Topology,
    resolved_topology: &'a ResolvedTopology,
    options: &'a StreamsOptions,
    source_factor: Option<i16>,
}

impl TopologyDescriber<'_> {
    fn describe_topology(&self) -> wire::Topology<'static> {
        let with_tasks = self
            .resolved_topology
            .subtopologies
            .iter()
            .enumerate()
            .filter(|(_, part)| !part.is_global);
        let subtopologies = with_tasks
            .map(|(id, part)| self.describe_subtopology(id, part))
            .collect();
        wire::Topology {
            epoch: 0,
            subtopologies,
            ..wire::Topology::default()
        }
    }

    /// Describes a subtopology for the coordinator. A co-partition group refers to its topics by their indexes in the
    /// two lists of source topics.
    fn describe_subtopology(&self, id: usize, part: &Subtopology) -> wire::Subtopology<'static> {
        let (internal, external): (Vec<usize>, Vec<usize>) = self
            .sorted_by_name(part.sources.iter().copied())
            .partition(|&topic| self.topology.is_internal(topic));
        let sinks = self
            .sorted_by_name(part.sinks.iter().copied())
            .filter(|&topic| self.topology.is_internal(topic));
        let changelogs = self.sorted_by_name(part.stores.iter().map(|store| store.changelog));

        let mut copartition_groups = Vec::new();
        for topics in &part.copartitioned {
            copartition_groups.push(wire::CopartitionGroup {
                source_topics: indexes_of_selected(&external, topics),
                repartition_source_topics: indexes_of_selected(&internal, topics),
                ..wire::CopartitionGroup::default()
            });
        }

        wire::Subtopology {
            subtopology_id: Cow::Owned(id.to_string()),
            source_topics: external
                .iter()
                .map(|&topic| self.topic_name(topic))
                .collect(),
            state_changelog_topics: changelogs
                .map(|topic| self.describe_internal_topic(topic))
                .collect(),
            repartition_sink_topics: sinks.map(|topic| self.topic_name(topic)).collect(),
            repartition_source_topics: internal
                .iter()
                .map(|&topic| self.describe_internal_topic(topic))
                .collect(),
            copartition_groups,
            ..wire::Subtopology::default()
        }
    }

    /// Describes an internal topic. The partition count is left to the coordinator, which checks it against the
    /// existing topics.
    ///
    /// If the topology tracks event time, a repartition topic has a fixed count instead. The coordinator would derive
    /// it from the source topics, and would stop assigning tasks when partitions are added to one of them.
    fn describe_internal_topic(&self, topic: usize) -> wire::TopicInfo<'static> {
        let name = self.topic_name(topic);
        let internal = self
            .resolved_topology
            .internal
            .iter()
            .find(|internal| *internal.name == *name);
        let internal = internal.expect("the resolved topology should list every internal topic");

        let is_repartition_topic = self
            .resolved_topology
            .subtopology_by_source
            .contains_key(&topic);
        let is_fixed = self.topology.has_single_partition(topic)
            || (is_repartition_topic && self.topology.tracks_event_time());

        let mut topic_configs = Vec::new();
        for (key, value) in internal.configs_with_overrides(&self.options.topic_configs) {
            topic_configs.push(wire::KeyValue {
                key: Cow::Owned(key),
                value: Cow::Owned(value),
                ..wire::KeyValue::default()
            });
        }

        wire::TopicInfo {
            name,
            partitions: if is_fixed { internal.partitions } else { 0 },
            replication_factor: self
                .options
                .replication_factor
                .or(self.source_factor)
                .unwrap_or(-1),
            topic_configs,
            ..wire::TopicInfo::default()
        }
    }

    fn topic_name(&self, topic: usize) -> Cow<'static, str> {
        Cow::Owned(self.topology.topics()[topic].to_string())
    }

    fn sorted_by_name(&self, topics: impl Iterator<Item = usize>) -> impl Iterator<Item = usize> {
        topics
            .map(|topic| (self.topic_name(topic), topic))
            .collect_map()
            .into_values()
    }
}

/// Returns the positions of those elements of `topics` that also occur in `selected`.
fn indexes_of_selected(topics: &[usize], selected: &[usize]) -> Vec<i16> {
    (0..)
        .zip(topics)
        .filter(|(_, topic)| selected.contains(topic))
        .map(|(index, _)| index)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::{ResolvedTopology, StreamsOptions, Topology, TopologyDescriber};

    #[test]
    fn repartition_topic_keeps_its_partition_count_after_a_source_grows() {
        let topology = Topology::build("app", |builder| {
            builder.track_event_time(Vec::new());
            let _counts = builder
                .stream::<String, String>("events")
                .group_by(|_, value| value.clone())
                .count("counts");
        });
        let topology = topology.expect("the topology should be valid");
        let count = |topic: &str| Some(if topic == "events" { 6 } else { 2 });
        let layout = ResolvedTopology::new(&topology, count).expect("the topology should resolve");
        let described = TopologyDescriber {
            topology: &topology,
            resolved_topology: &layout,
            options: &StreamsOptions::default(),
            source_factor: None,
        }
        .describe_topology();
        let [_, counts] = &described.subtopologies[..] else {
            panic!("{described:?}")
        };
        assert_eq!(counts.repartition_source_topics[0].partitions, 2);
        // A coordinator rejects a changelog topic that has a partition count.
        assert_eq!(counts.state_changelog_topics[0].partitions, 0);
    }

    #[test]
    fn join_topology_is_described_to_coordinator_with_internal_topics() {
        let topology = Topology::build("app", |builder| {
            let rows = builder.materialized_table::<String, String>("rows", "kept");
            let events = builder
                .stream::<String, String>("events")
                .select_key(|_, value| value.clone());
            events
                .join_table(&rows, |event, row| format!("{event}{row}"))
                .to("out");
        });
        let topology = topology.expect("the topology should be valid");
        let layout =
            ResolvedTopology::new(&topology, |_| Some(2)).expect("the topology should resolve");
        let described = TopologyDescriber {
            topology: &topology,
            resolved_topology: &layout,
            options: &StreamsOptions::default(),
            source_factor: None,
        }
        .describe_topology();
        let [join, select] = &described.subtopologies[..] else {
            panic!("{described:?}")
        };
        assert_eq!(
            (&*join.source_topics[0], &*select.source_topics[0]),
            ("rows", "events")
        );
        assert_eq!(
            select.repartition_sink_topics,
            [join.repartition_source_topics[0].name.clone()]
        );
        let (together, changelog) = (&join.copartition_groups[0], &join.state_changelog_topics[0]);
        assert_eq!(
            (
                &together.source_topics[..],
                &together.repartition_source_topics[..]
            ),
            (&[0][..], &[0][..])
        );
        assert_eq!(
            (
                &*changelog.name,
                changelog.partitions,
                changelog.replication_factor
            ),
            ("app-kept-changelog", 0, -1)
        );
        let configs: Vec<_> = changelog
            .topic_configs
            .iter()
            .map(|config| (&*config.key, &*config.value))
            .collect();
        assert_eq!(
            configs,
            [
                ("cleanup.policy", "compact"),
                ("message.timestamp.type", "CreateTime")
            ]
        );
    }
}
