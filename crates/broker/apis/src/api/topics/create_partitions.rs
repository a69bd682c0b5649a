//! CreatePartitions (KIP-195): increases a topic's partition count. The count cannot be decreased.

use crate::api::forwarding::forward_accepted_items;
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use network::Reply;
use node_context::NodeContext;
use protocol::messages::create_partitions_request::CreatePartitionsRequest;
use protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use std::sync::Arc;

/// Rejects the topics that the caller may not alter, and sends the others to the controller.
pub(crate) fn handle(
    context: &Arc<NodeContext>,
    caller: &Caller,
    request: CreatePartitionsRequest<'_>,
) -> Reply {
    let mut request = request.into_owned();
    let timeout_ms = request.timeout_ms;

    let mut denied = Vec::new();
    for topic in std::mem::take(&mut request.topics) {
        match caller.check(Operation::Alter, Resource::topic(&topic.name)) {
            Ok(()) => request.topics.push(topic),
            Err(error) => denied.push(CreatePartitionsTopicResult {
                name: topic.name,
                error_code: error.code.code(),
                error_message: Some(error.message),
                ..CreatePartitionsTopicResult::default()
            }),
        }
    }

    let is_all_denied = request.topics.is_empty() && !denied.is_empty();
    let accepted = if is_all_denied { None } else { Some(request) };

    forward_accepted_items(context, caller, timeout_ms, accepted, |_, response| {
        response.results.extend(denied)
    })
}
