//! StreamsGroupHeartbeat (KIP-1071). An application's missing internal topics are created here, on behalf of the
//! requesting member.

use super::{await_submitted_reply, streams_protocol, unexpected_reply_error};
use crate::api::topics::create_topics::authorize_topic;
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use coordinator_runtime::Coordinators;
use coordinator_runtime::coordinators::GroupCoordinator;
use group_coordinator::streams::StreamsHeartbeatResult;
use network::Reply;
use node_context::CREATE_TOPICS_VERSION;
use protocol::messages::create_topics_request::{CreatableTopic, CreateTopicsRequest};
use protocol::messages::create_topics_response::CreateTopicsResponse;
use protocol::messages::streams_group_heartbeat_request::StreamsGroupHeartbeatRequest;
use protocol::messages::streams_group_heartbeat_response::StreamsGroupHeartbeatResponse;
use protocol::wire::FromApiError;
use std::sync::Arc;
use types::{ApiError, ErrorCode};

/// The timeout for creating the topics. The member's next heartbeat triggers a retry.
const CREATE_TIMEOUT_MS: i32 = 5_000;
/// The status code for a member whose application lacks internal topics.
const MISSING_INTERNAL_TOPICS: i8 = 3;

pub(crate) fn handle(
    coordinators: &Arc<Coordinators>,
    caller: &Caller,
    request: &StreamsGroupHeartbeatRequest<'_>,
) -> Reply {
    if let Err(error) = streams_protocol(coordinators) {
        return caller.reply_error(request, &error);
    }
    if let Err(error) = authorize(caller, request) {
        return caller.reply_error(request, &error);
    }
    let submitted =
        GroupCoordinator::partition_for(&coordinators.context.image(), &request.group_id).and_then(
            |index| {
                coordinators
                    .groups
                    .submit(index, |groups, now, ticket, effects| {
                        groups.streams_heartbeat(
                            caller.group_request_context(now, ticket),
                            request,
                            effects,
                        );
                    })
            },
        );
    let (coordinators, caller) = (Arc::clone(coordinators), caller.clone());
    Reply::Deferred(Box::pin(async move {
        let response = match await_submitted_reply(submitted).await {
            Ok(group_coordinator::Reply::StreamsHeartbeat(heartbeat))
                if heartbeat.topics_to_create.is_empty() =>
            {
                heartbeat.response
            }
            Ok(group_coordinator::Reply::StreamsHeartbeat(heartbeat)) => {
                create_topics_and_respond(&coordinators, &caller, *heartbeat).await
            }
            Ok(_) => StreamsGroupHeartbeatResponse::from_error(&unexpected_reply_error()),
            Err(error) => StreamsGroupHeartbeatResponse::from_error(&error),
        };
        caller.encode_delayed(&response)
    }))
}

/// Checks that the member may read the group and describe each topic in its topology.
fn authorize(caller: &Caller, request: &StreamsGroupHeartbeatRequest<'_>) -> Result<(), ApiError> {
    caller.check(Operation::Read, Resource::group(&request.group_id))?;
    let parts = request
        .topology
        .iter()
        .flat_map(|topology| &topology.subtopologies);
    let mut topics = parts.flat_map(|part| {
        let internal_topics = part
            .state_changelog_topics
            .iter()
            .chain(&part.repartition_source_topics)
            .map(|topic| &topic.name);
        part.source_topics
            .iter()
            .chain(&part.repartition_sink_topics)
            .chain(internal_topics)
    });
    topics.try_for_each(|topic| caller.check(Operation::Describe, Resource::topic(topic)))
}

/// Creates the application's missing internal topics and then responds, so that the member's next heartbeat can return
/// its tasks. If creation fails, the response includes the reason, because the application has no other way to learn
/// it.
async fn create_topics_and_respond(
    coordinators: &Arc<Coordinators>,
    caller: &Caller,
    heartbeat: StreamsHeartbeatResult,
) -> StreamsGroupHeartbeatResponse<'static> {
    let StreamsHeartbeatResult {
        mut response,
        mut topics_to_create,
    } = heartbeat;

    let mut denied = Vec::new();
    topics_to_create.retain(|topic| match authorize_topic(caller, topic) {
        Ok(()) => true,
        // The audit log has no room for the change. The next heartbeat tries again.
        Err(error) if error.code == ErrorCode::RequestTimedOut => false,
        Err(_) => {
            denied.push(topic.name.to_string());
            false
        }
    });

    let unauthorized = (!denied.is_empty())
        .then(|| format!("Unauthorized to CREATE on topics {}", denied.join(", ")));
    let creation_failures = if topics_to_create.is_empty() {
        None
    } else {
        create_internal_topics(coordinators, caller, topics_to_create).await
    };
    let failures: Vec<String> = unauthorized.into_iter().chain(creation_failures).collect();
    if !failures.is_empty() {
        let failure = failures.join("; ");
        tracing::warn!(group_member = %response.member_id, %failure, "failed to create internal topics for a streams group");
        let status = response
            .status
            .iter_mut()
            .flatten()
            .find(|status| status.status_code == MISSING_INTERNAL_TOPICS);
        status.into_iter().for_each(|status| {
            status.status_detail =
                format!("{}; Creation failed: {failure}.", status.status_detail).into();
        });
    }
    response
}

/// Creates the topics. Returns a description of the failures, if any.
async fn create_internal_topics(
    coordinators: &Arc<Coordinators>,
    caller: &Caller,
    topics: Vec<CreatableTopic<'static>>,
) -> Option<String> {
    let request = CreateTopicsRequest {
        topics,
        ..CreateTopicsRequest::default()
    };
    match crate::api::forwarding::send_to_controller(
        &coordinators.context,
        caller,
        CREATE_TIMEOUT_MS,
        CREATE_TOPICS_VERSION,
        &request,
    )
    .await
    {
        Ok(response) => describe_creation_failures(&response),
        Err(error) => {
            let first = request.topics.first().map_or("", |topic| &*topic.name);
            Some(format!("{first} ({error})"))
        }
    }
}

/// Describes the topics that could not be created, each with its reason. A topic that another member created first is
/// not a failure.
fn describe_creation_failures(response: &CreateTopicsResponse<'_>) -> Option<String> {
    let success_codes = [ErrorCode::None.code(), ErrorCode::TopicAlreadyExists.code()];
    let failed = response
        .topics
        .iter()
        .filter(|topic| !success_codes.contains(&topic.error_code))
        .map(|topic| {
            let code =
                ErrorCode::from_code(topic.error_code).unwrap_or(ErrorCode::UnknownServerError);
            format!(
                "{} ({})",
                topic.name,
                topic.error_message.as_deref().unwrap_or(code.name())
            )
        });
    let failed: Vec<String> = failed.collect();
    (!failed.is_empty()).then(|| failed.join(", "))
}

#[cfg(test)]
mod tests {
    use super::describe_creation_failures;
    use protocol::messages::create_topics_response::{CreatableTopicResult, CreateTopicsResponse};
    use types::ErrorCode;

    #[test]
    fn topic_creation_failures_are_reported_with_reasons() {
        let topic = |name: &'static str, code: ErrorCode, reason: Option<&'static str>| {
            CreatableTopicResult {
                name: name.into(),
                error_code: code.code(),
                error_message: reason.map(Into::into),
                ..CreatableTopicResult::default()
            }
        };
        let response = |topics| CreateTopicsResponse {
            topics,
            ..CreateTopicsResponse::default()
        };
        let fine = [
            topic("a", ErrorCode::None, None),
            topic("b", ErrorCode::TopicAlreadyExists, Some("it exists")),
        ];
        assert_eq!(describe_creation_failures(&response(fine.to_vec())), None);
        let denied = topic(
            "c",
            ErrorCode::TopicAuthorizationFailed,
            Some("no right to create"),
        );
        assert_eq!(
            describe_creation_failures(&response([&fine[..], &[denied]].concat())).as_deref(),
            Some("c (no right to create)")
        );
    }
}
