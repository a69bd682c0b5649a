//! ConsumerGroupHeartbeat (KIP-848, KIP-1082).

use super::{ask_group, consumer_protocol, mismatch};
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use coordinator_runtime::Coordinators;
use network::Reply;
use protocol::messages::consumer_group_heartbeat_request::ConsumerGroupHeartbeatRequest;
use protocol::messages::consumer_group_heartbeat_response::ConsumerGroupHeartbeatResponse;
use protocol::wire::Refusing;
use types::Refusal;

pub(crate) fn handle(
    coordinators: &Coordinators,
    caller: &Caller,
    request: &ConsumerGroupHeartbeatRequest<'_>,
) -> Reply {
    if let Err(refusal) = consumer_protocol(coordinators) {
        return caller.refuse(request, &refusal);
    }
    if let Err(refusal) = rights(caller, request) {
        return caller.refuse(request, &refusal);
    }
    let sight = caller.sight();
    ask_group(
        coordinators,
        caller,
        &request.group_id,
        |groups, cx, effects| {
            groups.consumer_heartbeat(cx, request, effects);
            sight.into_iter().for_each(|sight| groups.see_as(&request.group_id, sight));
        },
        |outcome| match outcome {
            Ok(group_coordinator::Reply::ConsumerHeartbeat(response)) => response,
            Ok(_) => ConsumerGroupHeartbeatResponse::refusing(&mismatch()),
            Err(refusal) => ConsumerGroupHeartbeatResponse::refusing(&refusal),
        },
    )
}

/// Checks that the member may read the group and describe each subscribed topic. Topics matched by a regular expression
/// are checked when it is resolved.
fn rights(caller: &Caller, request: &ConsumerGroupHeartbeatRequest<'_>) -> Result<(), Refusal> {
    caller.check(Operation::Read, Resource::group(&request.group_id))?;
    let mut topics = request.subscribed_topic_names.iter().flatten();
    topics.try_for_each(|topic| caller.check(Operation::Describe, Resource::topic(topic)))
}
