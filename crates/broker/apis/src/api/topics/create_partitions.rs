//! CreatePartitions (KIP-195): increases a topic's partition count. The count cannot be decreased.

use crate::api::forward_accepted_items;
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use network::Reply;
use node_context::NodeContext;
use protocol::messages::create_partitions_request::CreatePartitionsRequest;
use protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use std::borrow::Cow;
use std::sync::Arc;

pub(crate) fn handle(
    context: &Arc<NodeContext>,
    caller: &Caller,
    request: CreatePartitionsRequest<'_>,
) -> Reply {
    let mut request = request.into_owned();
    let mut denied = Vec::new();
    request.topics.retain(|topic| {
        match caller.check(Operation::Alter, Resource::topic(&topic.name)) {
            Ok(()) => true,
            Err(error) => {
                denied.push(CreatePartitionsTopicResult {
                    name: Cow::Owned(topic.name.to_string()),
                    error_code: error.code.code(),
                    error_message: Some(error.message),
                    ..CreatePartitionsTopicResult::default()
                });
                false
            }
        }
    });
    let (timeout_ms, is_left) = (
        request.timeout_ms,
        denied.is_empty() || !request.topics.is_empty(),
    );
    forward_accepted_items(
        context,
        caller,
        timeout_ms,
        (request, is_left),
        |_, response| {
            response.results.extend(denied);
        },
    )
}
