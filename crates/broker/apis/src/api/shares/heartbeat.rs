//! ShareGroupHeartbeat. When a group gets partitions that it has never consumed, their state is initialized in the
//! share coordinator before they are assigned to any member.

use super::{check_member, share_protocol};
use crate::Broker;
use crate::api::groups::find_coordinator::{Kind, ensure_topic};
use crate::api::groups::{ask_group_for_good, mismatch};
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use coordinator_runtime::coordinators::GroupCoordinator;
use coordinator_runtime::shares::persister;
use coordinator_runtime::shares::persister::Ask;
use group_coordinator::share::Initialize;
use network::Reply;
use protocol::messages::share_group_heartbeat_request::ShareGroupHeartbeatRequest;
use protocol::messages::share_group_heartbeat_response::ShareGroupHeartbeatResponse;
use protocol::wire::Refusing;
use share_coordinator::Key;
use share_coordinator::coordinator::Initial;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::{Refusal, Uuid};

pub(crate) fn handle(broker: &Arc<Broker>, caller: &Caller, request: &ShareGroupHeartbeatRequest<'_>) -> Reply {
    if let Err(refusal) = check(broker, caller, request) {
        return caller.refuse(request, &refusal);
    }
    let group: Arc<str> = (*request.group_id).into();
    let (of_node, asking) = (caller.of_node(), Arc::clone(broker));
    ask_group_for_good(
        &broker.coordinators,
        caller,
        &request.group_id,
        |groups, cx, effects| groups.share_heartbeat(cx, request, effects),
        move |outcome| match outcome {
            Ok(group_coordinator::Reply::ShareHeartbeat(said)) => {
                if let Some(initialize) = said.initialize {
                    tokio::task::spawn_local(begin_states(asking, of_node, group, initialize));
                }
                said.response
            }
            Ok(_) => ShareGroupHeartbeatResponse::refusing(&mismatch()),
            Err(refusal) => ShareGroupHeartbeatResponse::refusing(&refusal),
        },
    )
}

fn check(broker: &Broker, caller: &Caller, request: &ShareGroupHeartbeatRequest<'_>) -> Result<(), Refusal> {
    share_protocol(&broker.context.quorum.borrowed_image())?;
    caller.check(Operation::Read, Resource::group(&request.group_id))?;
    check_member(&request.member_id)?;
    let mut topics = request.subscribed_topic_names.iter().flatten();
    topics.try_for_each(|topic| caller.check(Operation::Describe, Resource::topic(topic)))
}

/// Initializes the partitions' state in the share coordinator and reports the outcomes to the group.
pub(super) async fn begin_states(broker: Arc<Broker>, of_node: Caller, group: Arc<str>, initialize: Initialize) {
    let state_epoch = initialize.state_epoch;
    let mut outcomes: [BTreeMap<Uuid, BTreeSet<i32>>; 2] = Default::default();
    for (place, outcome) in begin(&broker, &of_node, &group, initialize.topics, state_epoch).await {
        if let Err(refusal) = &outcome {
            tracing::warn!(%group, topic = %place.0, partition = place.1, %refusal, "failed to initialize partition state for a share group");
        }
        outcomes[usize::from(outcome.is_ok())].entry(place.0).or_default().insert(place.1);
    }
    note_states(&broker, &group, &outcomes);
}

/// Reports to the group which states failed to initialize (first element) and which succeeded (second).
pub(super) fn note_states(broker: &Broker, group: &str, outcomes: &[BTreeMap<Uuid, BTreeSet<i32>>; 2]) {
    let Ok(index) = GroupCoordinator::shard_of(&broker.context.image(), group) else { return };
    for (topics, is_there) in outcomes.iter().zip([false, true]).filter(|(topics, _)| !topics.is_empty()) {
        broker
            .coordinators
            .groups
            .step(index, |groups, now, effects| groups.share_begun(now, group, topics, is_there, effects));
    }
}

/// Asks the share coordinator to initialize these states, and returns the outcome of each.
pub(super) async fn begin(
    broker: &Arc<Broker>,
    of_node: &Caller,
    group: &Arc<str>,
    topics: BTreeMap<Uuid, BTreeMap<i32, i64>>,
    state_epoch: i32,
) -> Vec<(share_coordinator::sessions::Place, Result<(), Refusal>)> {
    let places = topics.into_iter().flat_map(|(topic, starts)| starts.into_iter().map(move |start| (topic, start)));
    let made = ensure_topic(broker, Kind::Shares, of_node).await;
    let mut said = Vec::new();
    for (topic, (partition, start)) in places {
        let key = Key { group: Arc::clone(group), topic, partition };
        let ask = Ask::Initialize(Initial { state_epoch, start });
        let outcome = match &made {
            Ok(()) => persister::ask(&broker.coordinators, &key, &ask).await.map(drop),
            Err(refusal) => Err(refusal.clone()),
        };
        said.push(((topic, partition), outcome));
    }
    said
}
