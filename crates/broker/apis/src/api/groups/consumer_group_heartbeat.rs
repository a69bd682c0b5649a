//! ConsumerGroupHeartbeat (KIP-848, KIP-1082).

use super::{check_consumer_protocol_enabled, run_on_group, unexpected_reply_error};
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use coordinator_runtime::Coordinators;
use network::Reply;
use protocol::messages::consumer_group_heartbeat_request::ConsumerGroupHeartbeatRequest;
use protocol::messages::consumer_group_heartbeat_response::ConsumerGroupHeartbeatResponse;
use protocol::wire::FromApiError;
use types::ApiError;

/// Passes a heartbeat to the group's coordinator shard, with a filter for the topics that the caller may describe.
pub(crate) fn handle(
    coordinators: &Coordinators,
    caller: &Caller,
    request: &ConsumerGroupHeartbeatRequest<'_>,
) -> Reply {
    if let Err(error) = check_consumer_protocol_enabled(coordinators) {
        return caller.reply_error(request, &error);
    }
    if let Err(error) = authorize(caller, request) {
        return caller.reply_error(request, &error);
    }

    let topic_filter = caller.topic_filter();
    run_on_group(
        coordinators,
        caller,
        &request.group_id,
        |groups, cx, effects| {
            groups.consumer_heartbeat(cx, request, effects);
            // The filter is set afterward, because the heartbeat may create the group.
            if let Some(topic_filter) = topic_filter {
                groups.set_topic_filter(&request.group_id, topic_filter);
            }
        },
        |outcome| match outcome {
            Ok(group_coordinator::Reply::ConsumerHeartbeat(response)) => response,
            Ok(_) => ConsumerGroupHeartbeatResponse::from_error(&unexpected_reply_error()),
            Err(error) => ConsumerGroupHeartbeatResponse::from_error(&error),
        },
    )
}

/// Checks that the member may read the group and describe each subscribed topic. Topics subscribed to by regular
/// expression are authorized later, when the expression is resolved to topic names.
fn authorize(caller: &Caller, request: &ConsumerGroupHeartbeatRequest<'_>) -> Result<(), ApiError> {
    caller.check(Operation::Read, Resource::group(&request.group_id))?;

    for topic in request.subscribed_topic_names.iter().flatten() {
        caller.check(Operation::Describe, Resource::topic(topic))?;
    }

    Ok(())
}
