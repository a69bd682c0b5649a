//! The share group rows of the table. `own.share` has a member subscribed to `own` and `other`, `own.share2` is used to
//! acquire records, and `own.share3` has offsets but no members.

use super::questions::{AuthorizationProbe, World};
use crate::script::Script;
use protocol::messages as m;
use protocol::messages::alter_share_group_offsets_request as alter;
use protocol::messages::describe_share_group_offsets_request as describe;
use protocol::messages::share_acknowledge_request as acknowledge;
use protocol::messages::share_fetch_request as fetch;
use protocol::messages::share_group_heartbeat_request::ShareGroupHeartbeatRequest;
use std::borrow::Cow;

const TOPICS: [&str; 4] = ["own", "own.missing", "other", "other.missing"];
const BOTH: [&str; 2] = ["own", "other"];

/// Shorthand for `Default::default`.
fn d<T: Default>() -> T {
    T::default()
}

fn words(names: &[&'static str]) -> Vec<Cow<'static, str>> {
    names.iter().map(|name| Cow::Borrowed(*name)).collect()
}

/// Creates the share groups.
pub(super) fn made(admin: &mut Script) {
    // Partitions are assigned once the share coordinator has initialized them.
    for group in ["own.share", "own.share2"] {
        let joins = joining(group, "stay", &BOTH);
        let assigned = |response: &m::share_group_heartbeat_response::ShareGroupHeartbeatResponse<'_>| {
            assert_eq!(response.error_code, 0, "{response:?}");
            response.assignment.as_ref().map_or(0, |assignment| assignment.topic_partitions.len())
        };
        while admin.look(1, &joins, assigned) < BOTH.len() {}
    }
    begin_anew(admin);
}

/// Resets `own.share3` to the start of both topics.
pub(super) fn begin_anew(admin: &mut Script) {
    admin.look(0, &altering(&BOTH), |response| {
        let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        assert!(partitions.into_iter().all(|one| one.error_code == 0), "{response:?}");
    });
}

fn joining(group: &'static str, member: &'static str, topics: &[&'static str]) -> ShareGroupHeartbeatRequest<'static> {
    ShareGroupHeartbeatRequest {
        group_id: group.into(),
        member_id: member.into(),
        subscribed_topic_names: Some(words(topics)),
        ..d()
    }
}

fn altering(topics: &[&'static str]) -> alter::AlterShareGroupOffsetsRequest<'static> {
    let partition = alter::AlterShareGroupOffsetsRequestPartition::default();
    let topic = |name: &&'static str| alter::AlterShareGroupOffsetsRequestTopic {
        topic_name: (*name).into(),
        partitions: vec![partition.clone()],
        ..d()
    };
    alter::AlterShareGroupOffsetsRequest {
        group_id: "own.share3".into(),
        topics: topics.iter().map(topic).collect(),
        ..d()
    }
}

fn fetching(world: &World) -> fetch::ShareFetchRequest<'static> {
    let topic = |name: &&str| fetch::FetchTopic { topic_id: world.id(name), partitions: vec![d()], ..d() };
    fetch::ShareFetchRequest {
        group_id: Some("own.share2".into()),
        member_id: Some("taker".into()),
        max_bytes: 1 << 20,
        max_records: 10,
        batch_size: 10,
        topics: BOTH.iter().map(topic).collect(),
        ..d()
    }
}

fn describing(
    group: &'static str,
    topics: Option<&[&'static str]>,
) -> describe::DescribeShareGroupOffsetsRequestGroup<'static> {
    let topic = |name: &&'static str| describe::DescribeShareGroupOffsetsRequestTopic {
        topic_name: (*name).into(),
        partitions: vec![0],
        ..d()
    };
    let topics = topics.map(|topics| topics.iter().map(topic).collect());
    describe::DescribeShareGroupOffsetsRequestGroup { group_id: group.into(), topics, ..d() }
}

/// Returns the request for a table line. Kafka fails on a fetch from an unknown topic, so that request is skipped.
#[rustfmt::skip] // a table reads better with one line a request
pub(super) fn of(api: &str, request: &str) -> Option<AuthorizationProbe> {
    let question: AuthorizationProbe = match (api, request) {
        ("ShareGroupHeartbeat", _) => |w, o| o.ask(w, 1, &joining("own.share2", "taker", &["own"])),
        ("ShareGroupDescribe", _) => |w, o| {
            let group_ids = words(&["own.share", "own.missing", "other"]);
            o.ask(w, 1, &m::share_group_describe_request::ShareGroupDescribeRequest { group_ids, include_authorized_operations: true, ..d() })
        },
        ("ShareFetch", "") => |w, o| o.ask(w, 2, &fetching(o)),
        ("ShareAcknowledge", _) => |w, o| {
            o.ask(w, 2, &fetching(o));
            let batch = acknowledge::AcknowledgementBatch { first_offset: 1 << 40, last_offset: 1 << 40, acknowledge_types: vec![1], ..d() };
            let partition = acknowledge::AcknowledgePartition { acknowledgement_batches: vec![batch], ..d() };
            let topic = |name: &&str| acknowledge::AcknowledgeTopic { topic_id: o.id(name), partitions: vec![partition.clone()], ..d() };
            let (group_id, member_id) = (Some("own.share2".into()), Some("taker".into()));
            let said = o.ask(w, 2, &acknowledge::ShareAcknowledgeRequest { group_id, member_id, share_session_epoch: 1, topics: BOTH.iter().map(topic).collect(), ..d() });
            // Which of the two errors occurs depends on what is in flight, not on ACLs.
            said.replace("INVALID_RECORD_STATE", "INVALID_REQUEST")
        },
        ("DescribeShareGroupOffsets", "by name") => |w, o| {
            let groups = vec![describing("own.share3", Some(&TOPICS)), describing("other", Some(&[]))];
            o.ask(w, 1, &describe::DescribeShareGroupOffsetsRequest { groups, ..d() })
        },
        ("DescribeShareGroupOffsets", _) => |w, o| o.ask(w, 1, &describe::DescribeShareGroupOffsetsRequest { groups: vec![describing("own.share3", None)], ..d() }),
        ("AlterShareGroupOffsets", _) => |w, o| o.ask(w, 0, &altering(&TOPICS)),
        ("DeleteShareGroupOffsets", _) => |w, o| {
            use m::delete_share_group_offsets_request as r;
            let topic = |name: &&'static str| r::DeleteShareGroupOffsetsRequestTopic { topic_name: (*name).into(), ..d() };
            o.ask(w, 0, &r::DeleteShareGroupOffsetsRequest { group_id: "own.share3".into(), topics: TOPICS.iter().map(topic).collect(), ..d() })
        },
        ("InitializeShareGroupState", _) => |w, o| {
            use m::initialize_share_group_state_request as r;
            let topic = r::InitializeStateData { topic_id: o.id("own"), partitions: vec![d()], ..d() };
            o.ask(w, 0, &r::InitializeShareGroupStateRequest { group_id: "own".into(), topics: vec![topic], ..d() })
        },
        ("ReadShareGroupState", _) => |w, o| {
            use m::read_share_group_state_request as r;
            let topic = r::ReadStateData { topic_id: o.id("own"), partitions: vec![d()], ..d() };
            o.ask(w, 0, &r::ReadShareGroupStateRequest { group_id: "own".into(), topics: vec![topic], ..d() })
        },
        ("WriteShareGroupState", _) => |w, o| {
            use m::write_share_group_state_request as r;
            let topic = r::WriteStateData { topic_id: o.id("own"), partitions: vec![d()], ..d() };
            o.ask(w, 1, &r::WriteShareGroupStateRequest { group_id: "own".into(), topics: vec![topic], ..d() })
        },
        ("ReadShareGroupStateSummary", _) => |w, o| {
            use m::read_share_group_state_summary_request as r;
            let topic = r::ReadStateSummaryData { topic_id: o.id("own"), partitions: vec![d()], ..d() };
            o.ask(w, 1, &r::ReadShareGroupStateSummaryRequest { group_id: "own".into(), topics: vec![topic], ..d() })
        },
        ("DeleteShareGroupState", _) => |w, o| {
            use m::delete_share_group_state_request as r;
            let topic = r::DeleteStateData { topic_id: o.id("own"), partitions: vec![d()], ..d() };
            o.ask(w, 0, &r::DeleteShareGroupStateRequest { group_id: "own".into(), topics: vec![topic], ..d() })
        },
        _ => return None,
    };
    Some(question)
}
