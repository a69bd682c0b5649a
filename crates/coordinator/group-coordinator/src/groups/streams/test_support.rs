//! Test helpers: the word count topology as Kafka Streams describes it, and heartbeats of its members.

use crate::testing::Harness;
use crate::{Reply, Settings};
use protocol::messages::streams_group_heartbeat_request as m;
use protocol::messages::streams_group_heartbeat_response::StreamsGroupHeartbeatResponse;
use std::borrow::Cow;
use types::ApiError;

/// Describes a repartition or changelog topic. A partition count of 0 means unspecified.
pub(crate) fn topic(name: &'static str, partitions: i32) -> m::TopicInfo<'static> {
    m::TopicInfo {
        name: name.into(),
        partitions,
        replication_factor: -1,
        ..m::TopicInfo::default()
    }
}

/// Returns a word count topology. It reads the topic `text`, repartitions the records by word and counts the words.
pub(crate) fn word_count_topology() -> m::Topology<'static> {
    let reads = m::Subtopology {
        subtopology_id: "0".into(),
        source_topics: vec!["text".into()],
        repartition_sink_topics: vec!["by-word".into()],
        ..m::Subtopology::default()
    };
    let counts = m::Subtopology {
        subtopology_id: "1".into(),
        repartition_source_topics: vec![topic("by-word", 0)],
        state_changelog_topics: vec![topic("counts", 0)],
        ..m::Subtopology::default()
    };
    m::Topology {
        epoch: 0,
        subtopologies: vec![reads, counts],
        ..m::Topology::default()
    }
}

/// Builds the first heartbeat of a member of group `g` that runs in `process`.
pub(crate) fn join_heartbeat(
    member: &str,
    process: &str,
) -> m::StreamsGroupHeartbeatRequest<'static> {
    m::StreamsGroupHeartbeatRequest {
        group_id: "g".into(),
        member_id: Cow::Owned(member.to_owned()),
        rebalance_timeout_ms: 60_000,
        endpoint_information_epoch: -1,
        topology: Some(word_count_topology()),
        active_tasks: Some(vec![]),
        standby_tasks: Some(vec![]),
        warmup_tasks: Some(vec![]),
        process_id: Some(Cow::Owned(process.to_owned())),
        client_tags: Some(vec![]),
        ..m::StreamsGroupHeartbeatRequest::default()
    }
}

/// Builds a heartbeat that carries only the group ID, member ID and member epoch, and so reports no changes.
pub(crate) fn plain_heartbeat(
    member: &str,
    member_epoch: i32,
) -> m::StreamsGroupHeartbeatRequest<'static> {
    m::StreamsGroupHeartbeatRequest {
        group_id: "g".into(),
        member_id: Cow::Owned(member.to_owned()),
        member_epoch,
        ..m::StreamsGroupHeartbeatRequest::default()
    }
}

/// Builds a heartbeat that reports the given active tasks. `active` is a semicolon-separated list of
/// `subtopology:partitions` entries, such as `0:0,1;1:0`. An empty string means no tasks.
pub(crate) fn heartbeat_with_active_tasks(
    member: &str,
    epoch: i32,
    active: &str,
) -> m::StreamsGroupHeartbeatRequest<'static> {
    let tasks = active
        .split(';')
        .filter(|entry| !entry.is_empty())
        .map(|entry| {
            let (subtopology, partitions) = entry
                .split_once(':')
                .expect("the entry should be subtopology:partitions");
            m::TaskIds {
                subtopology_id: Cow::Owned(subtopology.to_owned()),
                partitions: partitions
                    .split(',')
                    .map(|one| one.parse().expect("the partition should parse"))
                    .collect(),
                ..m::TaskIds::default()
            }
        });
    m::StreamsGroupHeartbeatRequest {
        active_tasks: Some(tasks.collect()),
        standby_tasks: Some(vec![]),
        warmup_tasks: Some(vec![]),
        ..plain_heartbeat(member, epoch)
    }
}

/// Returns settings without an assignment interval or initial delay.
pub(crate) fn no_delay_settings() -> Settings {
    let mut settings = Settings::default();
    settings.streams.assignment_interval.default_ms = 0;
    settings.streams.initial_rebalance_delay_ms = 0;
    settings
}

impl Harness {
    /// Sends a StreamsGroupHeartbeat. Returns the response and the topics to create.
    pub(crate) fn streams_heartbeat(
        &mut self,
        request: &m::StreamsGroupHeartbeatRequest<'_>,
    ) -> Result<(StreamsGroupHeartbeatResponse<'static>, Vec<(String, i32)>), ApiError> {
        let ticket = self.send_request(1, |groups, cx, effects| {
            groups.streams_heartbeat(cx, request, effects)
        });
        match self.take_reply(ticket) {
            Some(Ok(Reply::StreamsHeartbeat(response))) => {
                let missing = response
                    .topics_to_create
                    .iter()
                    .map(|topic| (topic.name.to_string(), topic.num_partitions));
                Ok((response.response, missing.collect()))
            }
            Some(Err(error)) => Err(error),
            other => panic!("expected a heartbeat response, got {other:?}"),
        }
    }

    /// Sends a heartbeat and summarizes the response: the epoch, the active tasks if present, and the status codes.
    pub(crate) fn heartbeat_summary(
        &mut self,
        request: &m::StreamsGroupHeartbeatRequest<'_>,
    ) -> String {
        let response = match self.streams_heartbeat(request) {
            Ok((response, _)) => response,
            Err(error) => return format!("{:?}", error.code),
        };
        let tasks = response.active_tasks.map(|tasks| {
            let formatted = tasks.into_iter().map(|formatted| {
                let partitions: Vec<String> = formatted
                    .partitions
                    .iter()
                    .map(ToString::to_string)
                    .collect();
                format!("{}:{}", formatted.subtopology_id, partitions.join(","))
            });
            formatted.collect::<Vec<_>>().join(";")
        });
        let codes: Vec<String> = response
            .status
            .iter()
            .flatten()
            .map(|status| status.status_code.to_string())
            .collect();
        format!(
            "{} [{}] {}",
            response.member_epoch,
            tasks.as_deref().unwrap_or("-"),
            codes.join(",")
        )
    }
}
