//! ShareGroupHeartbeat. When a group gets partitions that it has never consumed, their state is initialized in the
//! share coordinator before they are assigned to any member.

use super::{check_member, share_partition_key, share_protocol};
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
use partition::keys::partition_key;
use protocol::messages::share_group_heartbeat_request::ShareGroupHeartbeatRequest;
use protocol::messages::share_group_heartbeat_response::ShareGroupHeartbeatResponse;
use protocol::wire::FromApiError;
use share_coordinator::coordinator::InitialState;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::{ApiError, TopicIdPartition, Uuid};

/// Passes a heartbeat to the group's coordinator shard, and initializes the state of partitions that are new to it.
pub(crate) fn handle(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: &ShareGroupHeartbeatRequest<'_>,
) -> Reply {
    if let Err(error) = validate_request(broker, caller, request) {
        return caller.reply_error(request, &error);
    }

    let group: Arc<str> = (*request.group_id).into();
    // The share state topic may have to be created, for which the client needs no permission.
    let node_caller = caller.with_node_privileges();
    let task_broker = Arc::clone(broker);

    let respond = move |outcome| match outcome {
        Ok(group_coordinator::Reply::ShareHeartbeat(heartbeat)) => {
            if let Some(initialize) = heartbeat.initialize {
                let task = initialize_share_state(task_broker, node_caller, group, initialize);
                tokio::task::spawn_local(task);
            }
            heartbeat.response
        }
        Ok(_) => ShareGroupHeartbeatResponse::from_error(&unexpected_reply_error()),
        Err(error) => ShareGroupHeartbeatResponse::from_error(&error),
    };

    // The group's new partitions are not assigned until their state is initialized, so `respond` must run even if the
    // client disconnects.
    run_on_group_detached(
        &broker.coordinators,
        caller,
        &request.group_id,
        |groups, cx, effects| groups.share_heartbeat(cx, request, effects),
        respond,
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

    for topic in request.subscribed_topic_names.iter().flatten() {
        caller.check(Operation::Describe, Resource::topic(topic))?;
    }

    Ok(())
}

/// Initializes the partitions' state in the share coordinator and reports the outcomes to the group.
pub(super) async fn initialize_share_state(
    broker: Arc<Broker>,
    node_caller: Caller,
    group: Arc<str>,
    initialize: InitializeStateRequest,
) {
    let outcomes = initialize_states(&broker, &node_caller, &group, initialize).await;

    for (tp, outcome) in &outcomes {
        if let Err(error) = outcome {
            tracing::warn!(
                %group,
                topic = %tp.topic_id,
                partition = tp.partition.0,
                %error,
                "failed to initialize partition state for a share group"
            );
        }
    }

    report_initialized(&broker, &group, &outcomes);
}

/// Tells the group coordinator which partitions now have share state, and which have failed to get it.
pub(super) fn report_initialized(
    broker: &Broker,
    group: &str,
    outcomes: &[(TopicIdPartition, Result<(), ApiError>)],
) {
    let Ok(index) = GroupCoordinator::partition_for(&broker.context.image(), group) else {
        return;
    };

    let mut failed: BTreeMap<Uuid, BTreeSet<i32>> = BTreeMap::new();
    let mut initialized: BTreeMap<Uuid, BTreeSet<i32>> = BTreeMap::new();
    for (tp, outcome) in outcomes {
        let topics = match outcome {
            Ok(()) => &mut initialized,
            Err(_) => &mut failed,
        };
        topics
            .entry(tp.topic_id)
            .or_default()
            .insert(tp.partition.0);
    }

    let coordinator = &broker.coordinators.groups;
    for (topics, is_initialized) in [(&failed, false), (&initialized, true)] {
        if topics.is_empty() {
            continue;
        }

        coordinator.run_operation(index, |groups, now, effects| {
            groups.on_share_state_initialized(now, group, topics, is_initialized, effects)
        });
    }
}

/// Asks the share coordinator to initialize these states, and returns the outcome of each.
pub(super) async fn initialize_states(
    broker: &Arc<Broker>,
    node_caller: &Caller,
    group: &Arc<str>,
    initialize: InitializeStateRequest,
) -> Vec<(TopicIdPartition, Result<(), ApiError>)> {
    let state_topic = ensure_internal_topic(broker, CoordinatorType::Share, node_caller).await;

    let mut outcomes = Vec::new();
    for (topic, start_offsets) in initialize.topics {
        for (partition, start) in start_offsets {
            let tp = partition_key(topic, partition);
            if let Err(error) = &state_topic {
                outcomes.push((tp, Err(error.clone())));
                continue;
            }

            let key = share_partition_key(group, tp);
            let request = ShareStateRequest::Initialize(InitialState {
                state_epoch: initialize.state_epoch,
                start,
                replaces_existing: initialize.replaces_existing,
            });

            let reply = persister::send_with_retry(&broker.coordinators, &key, &request).await;
            outcomes.push((tp, reply.map(drop)));
        }
    }

    outcomes
}
