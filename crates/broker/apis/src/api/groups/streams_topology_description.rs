//! StreamsGroupTopologyDescriptionUpdate (KIP-1331), with which a Streams application uploads a description of its
//! topology.
//! Kafka stores the description only if a plugin is configured. Thalweg's group coordinator keeps the description in
//! memory. After a coordinator change, the new coordinator asks a member to send it again.

use super::{check_streams_protocol_enabled, run_on_group, unexpected_reply_error};
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use coordinator_runtime::Coordinators;
use network::Reply;
use protocol::messages::streams_group_topology_description_update_request::StreamsGroupTopologyDescriptionUpdateRequest;
use protocol::messages::streams_group_topology_description_update_response::StreamsGroupTopologyDescriptionUpdateResponse;
use protocol::wire::FromApiError;

/// Passes a topology description to the group's coordinator shard.
pub(crate) fn handle(
    coordinators: &Coordinators,
    caller: &Caller,
    request: &StreamsGroupTopologyDescriptionUpdateRequest<'_>,
) -> Reply {
    if let Err(error) = check_streams_protocol_enabled(coordinators) {
        return caller.reply_error(request, &error);
    }
    if let Err(error) = caller.check(Operation::Read, Resource::group(&request.group_id)) {
        return caller.reply_error(request, &error);
    }

    run_on_group(
        coordinators,
        caller,
        &request.group_id,
        |groups, cx, effects| groups.update_topology_description(cx, request, effects),
        |outcome| match outcome {
            Ok(group_coordinator::Reply::Done) => {
                StreamsGroupTopologyDescriptionUpdateResponse::default()
            }
            Ok(_) => {
                StreamsGroupTopologyDescriptionUpdateResponse::from_error(&unexpected_reply_error())
            }
            Err(error) => StreamsGroupTopologyDescriptionUpdateResponse::from_error(&error),
        },
    )
}
