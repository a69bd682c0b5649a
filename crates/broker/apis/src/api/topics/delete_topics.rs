//! DeleteTopics (KIP-516): by name, or by id since version 6.

use crate::api::forwarding::forward_accepted_items;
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

/// Rejects the topics that the caller may not delete, and sends the others to the controller.
pub(crate) fn handle(
    context: &Arc<NodeContext>,
    caller: &Caller,
    request: DeleteTopicsRequest<'_>,
) -> Reply {
    let mut request = request.into_owned();
    let timeout_ms = request.timeout_ms;

    // DELETE permission on the cluster covers all topics. `is_authorized` does not write to the audit log, so `check`
    // is called as well to record an allowed deletion.
    let may_delete_all = caller.is_authorized(Operation::Delete, Resource::CLUSTER)
        && caller.check(Operation::Delete, Resource::CLUSTER).is_ok();
    let denied = if may_delete_all {
        Vec::new()
    } else {
        remove_unauthorized(caller, &context.image(), &mut request)
    };

    let has_topics = !request.topics.is_empty() || !request.topic_names.is_empty();
    let is_all_denied = !has_topics && !denied.is_empty();
    let accepted = if is_all_denied { None } else { Some(request) };

    forward_accepted_items(context, caller, timeout_ms, accepted, |_, response| {
        response.responses.extend(denied)
    })
}

/// Removes the topics that the caller may not delete from the request, and returns their errors.
fn remove_unauthorized(
    caller: &Caller,
    image: &MetadataImage,
    request: &mut DeleteTopicsRequest<'_>,
) -> Vec<DeletableTopicResult<'static>> {
    let mut denied = Vec::new();

    for name in std::mem::take(&mut request.topic_names) {
        match authorize_deletion(caller, image, Some(&name), Uuid::ZERO) {
            Ok(()) => request.topic_names.push(name),
            Err(result) => denied.push(*result),
        }
    }

    for topic in std::mem::take(&mut request.topics) {
        match authorize_deletion(caller, image, topic.name.as_deref(), topic.topic_id) {
            Ok(()) => request.topics.push(topic),
            Err(result) => denied.push(*result),
        }
    }

    denied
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
    let name = match (name, topic) {
        (Some(name), _) => name,
        (None, Some(topic)) => &**topic.name(),
        // Skip the authorization of an unknown topic ID, and let the controller report the error.
        (None, None) => return Ok(()),
    };

    if let Err(error) = caller.check(Operation::Describe, Resource::topic(name)) {
        let is_requested_by_id = topic_id != Uuid::ZERO;
        let revealed_name = if is_requested_by_id { None } else { Some(name) };
        return Err(denied_result(revealed_name, topic_id, error));
    }

    // The controller reports that the topic does not exist.
    if topic.is_none() {
        return Ok(());
    }

    caller
        .check(Operation::Delete, Resource::topic(name))
        .map_err(|error| denied_result(Some(name), topic_id, error))
}

fn denied_result(
    name: Option<&str>,
    topic_id: Uuid,
    error: ApiError,
) -> Box<DeletableTopicResult<'static>> {
    Box::new(DeletableTopicResult {
        name: name.map(|name| Cow::Owned(name.to_owned())),
        topic_id,
        error_code: error.code.code(),
        error_message: Some(error.message),
        ..DeletableTopicResult::default()
    })
}
