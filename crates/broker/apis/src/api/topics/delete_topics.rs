//! DeleteTopics (KIP-516): by name, or by id since version 6.

use crate::api::forward_accepted_items;
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use metadata::MetadataImage;
use network::Reply;
use node_context::NodeContext;
use protocol::messages::delete_topics_request::DeleteTopicsRequest;
use protocol::messages::delete_topics_response::DeletableTopicResult;
use std::borrow::Cow;
use std::sync::Arc;
use types::{ApiError, Uuid};

pub(crate) fn handle(
    context: &Arc<NodeContext>,
    caller: &Caller,
    request: DeleteTopicsRequest<'_>,
) -> Reply {
    let mut request = request.into_owned();
    let mut denied = Vec::new();
    // DELETE permission on the cluster covers all topics. `is_authorized` does not write to the audit log, so `check`
    // is called as well to record an allowed deletion.
    let may_delete_all = caller.is_authorized(Operation::Delete, Resource::CLUSTER)
        && caller.check(Operation::Delete, Resource::CLUSTER).is_ok();
    if !may_delete_all {
        let image = context.image();
        let mut is_left =
            |name: Option<&str>, id| match authorize_deletion(caller, &image, name, id) {
                Ok(()) => true,
                Err(result) => {
                    denied.push(*result);
                    false
                }
            };
        request
            .topic_names
            .retain(|name| is_left(Some(name), Uuid::ZERO));
        request
            .topics
            .retain(|topic| is_left(topic.name.as_deref(), topic.topic_id));
    }
    let (timeout_ms, is_empty) = (
        request.timeout_ms,
        request.topics.is_empty() && request.topic_names.is_empty(),
    );
    let is_left = denied.is_empty() || !is_empty;
    forward_accepted_items(
        context,
        caller,
        timeout_ms,
        (request, is_left),
        |_, response| {
            response.responses.extend(denied);
        },
    )
}

/// Authorizes the deletion of one topic. If the caller may not describe the topic, the error reveals neither whether
/// the topic exists nor which name belongs to a topic ID.
fn authorize_deletion(
    caller: &Caller,
    image: &MetadataImage,
    name: Option<&str>,
    topic_id: Uuid,
) -> Result<(), Box<DeletableTopicResult<'static>>> {
    let topic = match name {
        Some(name) => image.topics().by_name(name),
        None => image.topics().by_id(topic_id),
    };
    // Skip the authorization of an unknown topic ID, and let the controller report the error.
    let Some(name) = name.or(topic.map(|topic| &**topic.name())) else {
        return Ok(());
    };
    let denied = |error: ApiError, name: Option<&str>| {
        Box::new(DeletableTopicResult {
            name: name.map(|name| Cow::Owned(name.to_owned())),
            topic_id,
            error_code: error.code.code(),
            error_message: Some(error.message),
            ..DeletableTopicResult::default()
        })
    };
    let by_name = Some(name).filter(|_| topic_id == Uuid::ZERO);
    caller
        .check(Operation::Describe, Resource::topic(name))
        .map_err(|error| denied(error, by_name))?;
    if topic.is_none() {
        return Ok(());
    }
    caller
        .check(Operation::Delete, Resource::topic(name))
        .map_err(|error| denied(error, Some(name)))
}
