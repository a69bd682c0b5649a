//! StreamsGroupHeartbeat (KIP-1071). An application's missing internal topics are created here, on behalf of the
//! requesting member.

use super::{
    await_submitted_reply, check_streams_protocol_enabled, submit_to_group, unexpected_reply_error,
};
use crate::api::forwarding::send_to_controller;
use crate::api::topics::create_topics::authorize_topic;
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use coordinator_runtime::Coordinators;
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

/// Passes a heartbeat to the group's coordinator shard, and creates the internal topics that the shard finds missing.
pub(crate) fn handle(
    coordinators: &Arc<Coordinators>,
    caller: &Caller,
    request: &StreamsGroupHeartbeatRequest<'_>,
) -> Reply {
    if let Err(error) = check_streams_protocol_enabled(coordinators) {
        return caller.reply_error(request, &error);
    }
    if let Err(error) = authorize(caller, request) {
        return caller.reply_error(request, &error);
    }

    let submitted = submit_to_group(
        coordinators,
        caller,
        &request.group_id,
        |groups, cx, effects| groups.streams_heartbeat(cx, request, effects),
    );

    let coordinators = Arc::clone(coordinators);
    let caller = caller.clone();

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

    let Some(topology) = &request.topology else {
        return Ok(());
    };

    for subtopology in &topology.subtopologies {
        let sources = subtopology.source_topics.iter();
        let repartition_sinks = &subtopology.repartition_sink_topics;
        for name in sources.chain(repartition_sinks) {
            caller.check(Operation::Describe, Resource::topic(name))?;
        }

        let changelogs = subtopology.state_changelog_topics.iter();
        let repartition_sources = &subtopology.repartition_source_topics;
        for topic in changelogs.chain(repartition_sources) {
            caller.check(Operation::Describe, Resource::topic(&topic.name))?;
        }
    }

    Ok(())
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
        topics_to_create,
    } = heartbeat;

    let mut allowed = Vec::new();
    let mut denied = Vec::new();
    for topic in topics_to_create {
        match authorize_topic(caller, &topic) {
            Ok(()) => allowed.push(topic),
            // The audit log has no room for the change. The next heartbeat tries again.
            Err(error) if error.code == ErrorCode::RequestTimedOut => {}
            Err(_) => denied.push(topic.name.to_string()),
        }
    }

    let mut failures = Vec::new();
    if !denied.is_empty() {
        failures.push(format!(
            "Unauthorized to CREATE on topics {}",
            denied.join(", ")
        ));
    }
    if !allowed.is_empty() {
        let creation_failures = create_internal_topics(coordinators, caller, allowed).await;
        failures.extend(creation_failures);
    }

    if !failures.is_empty() {
        report_creation_failure(&mut response, &failures.join("; "));
    }
    response
}

/// Logs why topics could not be created, and appends the reason to the response's status for missing topics.
fn report_creation_failure(response: &mut StreamsGroupHeartbeatResponse<'static>, failure: &str) {
    tracing::warn!(
        group_member = %response.member_id,
        %failure,
        "failed to create internal topics for a streams group"
    );

    let mut statuses = response.status.iter_mut().flatten();
    if let Some(status) = statuses.find(|status| status.status_code == MISSING_INTERNAL_TOPICS) {
        status.status_detail =
            format!("{}; Creation failed: {failure}.", status.status_detail).into();
    }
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
    let result = send_to_controller(
        &coordinators.context,
        caller,
        CREATE_TIMEOUT_MS,
        CREATE_TOPICS_VERSION,
        &request,
    )
    .await;

    match result {
        Ok(response) => describe_creation_failures(&response),
        Err(error) => {
            let first_topic = request.topics.first().map_or("", |topic| &*topic.name);
            Some(format!("{first_topic} ({error})"))
        }
    }
}

/// Describes the topics that could not be created, each with its reason. A topic that another member created first is
/// not a failure.
fn describe_creation_failures(response: &CreateTopicsResponse<'_>) -> Option<String> {
    let mut failures = Vec::new();

    for topic in &response.topics {
        let code = ErrorCode::from_code(topic.error_code).unwrap_or(ErrorCode::UnknownServerError);
        if matches!(code, ErrorCode::None | ErrorCode::TopicAlreadyExists) {
            continue;
        }

        let reason = topic.error_message.as_deref().unwrap_or(code.name());
        failures.push(format!("{} ({reason})", topic.name));
    }

    if failures.is_empty() {
        return None;
    }
    Some(failures.join(", "))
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
