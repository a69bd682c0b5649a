//! StreamsGroupTopologyDescriptionUpdate (KIP-1331): the application's own description of its topology.
//!
//! Kafka stores it only if a plugin does. Here the group coordinator keeps it in memory, and requests it again from a
//! member after the coordinator moves.

use super::{ask_group, mismatch, streams_protocol};
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use coordinator_runtime::Coordinators;
use network::Reply;
use protocol::messages::streams_group_topology_description_update_request::StreamsGroupTopologyDescriptionUpdateRequest;
use protocol::messages::streams_group_topology_description_update_response::StreamsGroupTopologyDescriptionUpdateResponse;
use protocol::wire::Refusing;

pub(crate) fn handle(
    coordinators: &Coordinators,
    caller: &Caller,
    request: &StreamsGroupTopologyDescriptionUpdateRequest<'_>,
) -> Reply {
    if let Err(refusal) = streams_protocol(coordinators) {
        return caller.refuse(request, &refusal);
    }
    if let Err(refusal) = caller.check(Operation::Read, Resource::group(&request.group_id)) {
        return caller.refuse(request, &refusal);
    }
    ask_group(
        coordinators,
        caller,
        &request.group_id,
        |groups, cx, effects| groups.update_topology_description(cx, request, effects),
        |outcome| match outcome {
            Ok(group_coordinator::Reply::Done) => StreamsGroupTopologyDescriptionUpdateResponse::default(),
            Ok(_) => StreamsGroupTopologyDescriptionUpdateResponse::refusing(&mismatch()),
            Err(refusal) => StreamsGroupTopologyDescriptionUpdateResponse::refusing(&refusal),
        },
    )
}
