//! Word count as Kafka Streams describes it, and members of it, for the tests of this folder.

use crate::testing::World;
use crate::{Reply, Settings};
use protocol::messages::streams_group_heartbeat_request as m;
use protocol::messages::streams_group_heartbeat_response::StreamsGroupHeartbeatResponse;
use std::borrow::Cow;
use types::Refusal;

/// A repartition topic or changelog without a size of its own.
pub(crate) fn topic(name: &'static str, partitions: i32) -> m::TopicInfo<'static> {
    m::TopicInfo { name: name.into(), partitions, replication_factor: -1, ..m::TopicInfo::default() }
}

/// `text` is read, repartitioned by word, and counted.
pub(crate) fn word_count() -> m::Topology<'static> {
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
    m::Topology { epoch: 0, subtopologies: vec![reads, counts], ..m::Topology::default() }
}

/// The first heartbeat of a member of group `g`, a thread of `process`.
pub(crate) fn first_beat(member: &str, process: &str) -> m::StreamsGroupHeartbeatRequest<'static> {
    m::StreamsGroupHeartbeatRequest {
        group_id: "g".into(),
        member_id: Cow::Owned(member.to_owned()),
        rebalance_timeout_ms: 60_000,
        endpoint_information_epoch: -1,
        topology: Some(word_count()),
        active_tasks: Some(vec![]),
        standby_tasks: Some(vec![]),
        warmup_tasks: Some(vec![]),
        process_id: Some(Cow::Owned(process.to_owned())),
        client_tags: Some(vec![]),
        ..m::StreamsGroupHeartbeatRequest::default()
    }
}

/// A heartbeat that says nothing new.
pub(crate) fn beats(member: &str, member_epoch: i32) -> m::StreamsGroupHeartbeatRequest<'static> {
    m::StreamsGroupHeartbeatRequest {
        group_id: "g".into(),
        member_id: Cow::Owned(member.to_owned()),
        member_epoch,
        ..m::StreamsGroupHeartbeatRequest::default()
    }
}

/// The same with the active tasks that the member has: `0:0,1;1:0`, and nothing for none.
pub(crate) fn has(member: &str, epoch: i32, active: &str) -> m::StreamsGroupHeartbeatRequest<'static> {
    let tasks = active.split(';').filter(|of| !of.is_empty()).map(|of| {
        let (subtopology, partitions) = of.split_once(':').expect("a subtopology and its partitions");
        m::TaskIds {
            subtopology_id: Cow::Owned(subtopology.to_owned()),
            partitions: partitions.split(',').map(|one| one.parse().expect("a partition")).collect(),
            ..m::TaskIds::default()
        }
    });
    m::StreamsGroupHeartbeatRequest {
        active_tasks: Some(tasks.collect()),
        standby_tasks: Some(vec![]),
        warmup_tasks: Some(vec![]),
        ..beats(member, epoch)
    }
}

/// A broker whose streams groups assign at every change.
pub(crate) fn at_once() -> Settings {
    let mut settings = Settings::default();
    settings.streams.assignment_interval.default_ms = 0;
    settings.streams.initial_rebalance_delay_ms = 0;
    settings
}

impl World {
    /// A StreamsGroupHeartbeat, with its answer and the topics to be made.
    pub(crate) fn streams(
        &mut self,
        request: &m::StreamsGroupHeartbeatRequest<'_>,
    ) -> Result<(StreamsGroupHeartbeatResponse<'static>, Vec<(String, i32)>), Refusal> {
        let ticket = self.ask(1, |groups, cx, effects| groups.streams_heartbeat(cx, request, effects));
        match self.reply(ticket) {
            Some(Ok(Reply::StreamsHeartbeat(said))) => {
                let missing = said.missing.iter().map(|topic| (topic.name.to_string(), topic.num_partitions));
                Ok((said.response, missing.collect()))
            }
            Some(Err(refusal)) => Err(refusal),
            other => panic!("no answer to a heartbeat: {other:?}"),
        }
    }

    /// The answer in short: epoch, active tasks where they are told, and the codes of the status.
    pub(crate) fn told(&mut self, request: &m::StreamsGroupHeartbeatRequest<'_>) -> String {
        let response = match self.streams(request) {
            Ok((response, _)) => response,
            Err(refusal) => return format!("{:?}", refusal.code),
        };
        let tasks = response.active_tasks.map(|tasks| {
            let of = tasks.into_iter().map(|of| {
                let partitions: Vec<String> = of.partitions.iter().map(ToString::to_string).collect();
                format!("{}:{}", of.subtopology_id, partitions.join(","))
            });
            of.collect::<Vec<_>>().join(";")
        });
        let codes: Vec<String> =
            response.status.iter().flatten().map(|status| status.status_code.to_string()).collect();
        format!("{} [{}] {}", response.member_epoch, tasks.as_deref().unwrap_or("-"), codes.join(","))
    }
}
