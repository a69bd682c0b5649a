//! ShareGroupHeartbeat. When a group gets partitions that it has never consumed, their state is initialized in the
//! share coordinator before they are assigned to any member.

use super::{check_member, share_protocol};
use crate::Broker;
use crate::api::groups::find_coordinator::{CoordinatorType, ensure_internal_topic};
use crate::api::groups::{run_on_group_detached, unexpected_reply_error};
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use coordinator_runtime::coordinators::GroupCoordinator;
use coordinator_runtime::share_partitions::persister;
use coordinator_runtime::share_partitions::persister::ShareStateRequest;
use group_coordinator::share::InitializeStateRequest;
use network::Reply;
use protocol::messages::share_group_heartbeat_request::ShareGroupHeartbeatRequest;
use protocol::messages::share_group_heartbeat_response::ShareGroupHeartbeatResponse;
use protocol::wire::FromApiError;
use share_coordinator::SharePartitionKey;
use share_coordinator::coordinator::InitialState;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::{ApiError, Uuid};

pub(crate) fn handle(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: &ShareGroupHeartbeatRequest<'_>,
) -> Reply {
    if let Err(error) = validate_request(broker, caller, request) {
        return caller.reply_error(request, &error);
    }
    let group: Arc<str> = (*request.group_id).into();
    let (of_node, task_broker) = (caller.with_node_privileges(), Arc::clone(broker));
    run_on_group_detached(
        &broker.coordinators,
        caller,
        &request.group_id,
        |groups, cx, effects| groups.share_heartbeat(cx, request, effects),
        move |outcome| match outcome {
            Ok(group_coordinator::Reply::ShareHeartbeat(heartbeat)) => {
                if let Some(initialize) = heartbeat.initialize {
                    tokio::task::spawn_local(initialize_share_state(
                        task_broker,
                        of_node,
                        group,
                        initialize,
                    ));
                }
                heartbeat.response
            }
            Ok(_) => ShareGroupHeartbeatResponse::from_error(&unexpected_reply_error()),
            Err(error) => ShareGroupHeartbeatResponse::from_error(&error),
        },
    )
}

fn validate_request(
    broker: &Broker,
    caller: &Caller,
    request: &ShareGroupHeartbeatRequest<'_>,
) -> Result<(), ApiError> {
    share_protocol(&broker.context.quorum.borrow_image())?;
    caller.check(Operation::Read, Resource::group(&request.group_id))?;
    check_member(&request.member_id)?;
    let mut topics = request.subscribed_topic_names.iter().flatten();
    topics.try_for_each(|topic| caller.check(Operation::Describe, Resource::topic(topic)))
}

/// Initializes the partitions' state in the share coordinator and reports the outcomes to the group.
pub(super) async fn initialize_share_state(
    broker: Arc<Broker>,
    of_node: Caller,
    group: Arc<str>,
    initialize: InitializeStateRequest,
) {
    let mut outcomes: [BTreeMap<Uuid, BTreeSet<i32>>; 2] = Default::default();
    for (tp, outcome) in initialize_states(&broker, &of_node, &group, initialize).await {
        if let Err(error) = &outcome {
            tracing::warn!(%group, topic = %tp.0, partition = tp.1, %error, "failed to initialize partition state for a share group");
        }
        outcomes[usize::from(outcome.is_ok())]
            .entry(tp.0)
            .or_default()
            .insert(tp.1);
    }
    report_initialized(&broker, &group, &outcomes);
}

/// Tells the group coordinator which partitions now have share state. `outcomes[0]` lists the partitions whose
/// initialization failed, and `outcomes[1]` lists those that were initialized.
pub(super) fn report_initialized(
    broker: &Broker,
    group: &str,
    outcomes: &[BTreeMap<Uuid, BTreeSet<i32>>; 2],
) {
    let Ok(index) = GroupCoordinator::partition_for(&broker.context.image(), group) else {
        return;
    };
    for (topics, is_initialized) in outcomes
        .iter()
        .zip([false, true])
        .filter(|(topics, _)| !topics.is_empty())
    {
        broker
            .coordinators
            .groups
            .run_operation(index, |groups, now, effects| {
                groups.on_share_state_initialized(now, group, topics, is_initialized, effects)
            });
    }
}

/// Asks the share coordinator to initialize these states, and returns the outcome of each.
pub(super) async fn initialize_states(
    broker: &Arc<Broker>,
    of_node: &Caller,
    group: &Arc<str>,
    initialize: InitializeStateRequest,
) -> Vec<(
    share_coordinator::sessions::TopicIdPartition,
    Result<(), ApiError>,
)> {
    let InitializeStateRequest {
        state_epoch,
        topics,
        replaces_existing,
    } = initialize;
    let partitions = topics
        .into_iter()
        .flat_map(|(topic, starts)| starts.into_iter().map(move |start| (topic, start)));
    let created = ensure_internal_topic(broker, CoordinatorType::Share, of_node).await;
    let mut outcomes = Vec::new();
    for (topic, (partition, start)) in partitions {
        let key = SharePartitionKey {
            group: Arc::clone(group),
            topic,
            partition,
        };
        let request = ShareStateRequest::Initialize(InitialState {
            state_epoch,
            start,
            replaces_existing,
        });
        let outcome = match &created {
            Ok(()) => persister::send_with_retry(&broker.coordinators, &key, &request)
                .await
                .map(drop),
            Err(error) => Err(error.clone()),
        };
        outcomes.push(((topic, partition), outcome));
    }
    outcomes
}
