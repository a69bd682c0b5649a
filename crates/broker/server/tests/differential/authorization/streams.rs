//! The streams group requests of the authorization test. The group `own.streams` has a permanent member that reads the
//! topics `own` and `other`. The other groups have members only while a test case uses them.

use super::requests::AuthorizationProbe;
use crate::script::RequestScript;
use protocol::messages::streams_group_describe_request::StreamsGroupDescribeRequest;
use protocol::messages::streams_group_heartbeat_request::{
    StreamsGroupHeartbeatRequest, Subtopology, TopicInfo, Topology,
};
use protocol::messages::streams_group_topology_description_update_request::StreamsGroupTopologyDescriptionUpdateRequest;

/// Shorthand for `Default::default`.
fn default<T: Default>() -> T {
    T::default()
}

/// Builds a join request with a topology that reads `sources` and stores its state in `changelogs`.
pub(crate) fn join_request(
    group: &'static str,
    member: String,
    sources: &[&'static str],
    changelogs: &[&'static str],
) -> StreamsGroupHeartbeatRequest<'static> {
    let changelog = |name: &&'static str| TopicInfo {
        name: (*name).into(),
        replication_factor: 1,
        ..default()
    };
    let subtopology = Subtopology {
        subtopology_id: "0".into(),
        source_topics: sources.iter().map(|name| (*name).into()).collect(),
        state_changelog_topics: changelogs.iter().map(changelog).collect(),
        ..default()
    };
    StreamsGroupHeartbeatRequest {
        group_id: group.into(),
        member_id: member.into(),
        rebalance_timeout_ms: 600_000,
        topology: Some(Topology {
            epoch: 1,
            subtopologies: vec![subtopology],
            ..default()
        }),
        active_tasks: Some(Vec::new()),
        standby_tasks: Some(Vec::new()),
        warmup_tasks: Some(Vec::new()),
        process_id: Some("p".into()),
        client_tags: Some(Vec::new()),
        ..default()
    }
}

/// Creates the group that has a permanent member.
pub(super) fn create_group(admin: &mut RequestScript) {
    let joins = join_request("own.streams", "stay".to_owned(), &["own", "other"], &[]);
    assert_eq!(
        admin.send_unrecorded(1, &joins, |response| response.error_code),
        0
    );
}

/// Removes the members that a request has added.
pub(super) fn remove_members(admin: &mut RequestScript, member: String) {
    for group in ["own.streams2", "own.streams3"] {
        let leaves = StreamsGroupHeartbeatRequest {
            group_id: group.into(),
            member_id: member.clone().into(),
            member_epoch: -1,
            ..default()
        };
        admin.send_unrecorded(1, &leaves, |_| ());
    }
}

/// Returns the function that sends the request of a test case.
pub(super) fn probe_for(api: &str, request: &str) -> Option<AuthorizationProbe> {
    let question: AuthorizationProbe = match (api, request) {
        ("StreamsGroupHeartbeat", "join, changelog topic is there") => |w, o| {
            o.send(
                w,
                1,
                &join_request(
                    "own.streams2",
                    o.temporary_member_id(),
                    &["own"],
                    &["own.log"],
                ),
            )
        },
        ("StreamsGroupHeartbeat", _) => |w, o| {
            o.send(
                w,
                1,
                &join_request(
                    "own.streams3",
                    o.temporary_member_id(),
                    &["own"],
                    &["own.new"],
                ),
            )
        },
        ("StreamsGroupDescribe", _) => |w, o| {
            let group_ids = ["own.streams", "own.missing", "other"]
                .map(Into::into)
                .into();
            let request = StreamsGroupDescribeRequest {
                group_ids,
                include_authorized_operations: true,
                ..default()
            };
            o.send(w, 1, &request)
        },
        ("StreamsGroupTopologyDescriptionUpdate", _) => |w, o| {
            let request = StreamsGroupTopologyDescriptionUpdateRequest {
                group_id: "own.streams".into(),
                member_id: "nobody".into(),
                topology_epoch: 1,
                ..default()
            };
            // The Kafka broker used for the recording returned UNSUPPORTED_VERSION, because it had no plugin for
            // storing topology descriptions. Map Thalweg's error to that code.
            o.send(w, 0, &request)
                .replace("UNKNOWN_MEMBER_ID", "UNSUPPORTED_VERSION")
        },
        _ => return None,
    };
    Some(question)
}
