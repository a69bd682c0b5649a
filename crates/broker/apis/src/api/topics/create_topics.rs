//! CreateTopics (KIP-4, KIP-195, KIP-525), and the automatic topic creation triggered by Metadata.

use crate::Broker;
use crate::api::forwarding::forward_accepted_items;
use crate::api::forwarding::send_to_controller;
use crate::api::groups::find_coordinator::{CoordinatorType, ensure_internal_topic};
use crate::request::caller::Caller;
use crate::request::change_authorization::authorize_config_value;
use authorizer::{Operation, Resource};
use config::NodeConfig;
use network::Reply;
use node_context::{CREATE_TOPICS_VERSION, NodeContext, TOPIC_CONFIGS};
use protocol::messages::create_topics_request::{CreatableTopic, CreateTopicsRequest};
use protocol::messages::create_topics_response::CreatableTopicResult;
use std::borrow::Cow;
use std::sync::Arc;
use tokio::time::{Duration, Instant};
use types::{ApiError, ErrorCode};

/// The partition count that leaves the choice to the controller, or that a response withholds.
const NO_NUM_PARTITIONS: i32 = -1;
/// The replication factor that leaves the choice to the controller, or that a response withholds.
const NO_REPLICATION_FACTOR: i16 = -1;

/// Rejects the topics that the caller may not create, and sends the others to the controller.
pub(crate) fn handle(
    context: &Arc<NodeContext>,
    caller: &Caller,
    request: CreateTopicsRequest<'_>,
) -> Reply {
    let mut request = request.into_owned();
    let timeout_ms = request.timeout_ms;

    let mut denied = Vec::new();
    for topic in std::mem::take(&mut request.topics) {
        match authorize_topic(caller, &topic) {
            Ok(()) => request.topics.push(topic),
            Err(error) => denied.push(CreatableTopicResult {
                name: topic.name,
                error_code: error.code.code(),
                error_message: Some(error.message),
                ..CreatableTopicResult::default()
            }),
        }
    }

    let is_all_denied = request.topics.is_empty() && !denied.is_empty();
    let accepted = if is_all_denied { None } else { Some(request) };

    forward_accepted_items(context, caller, timeout_ms, accepted, |caller, response| {
        for topic in &mut response.topics {
            redact_configs(caller, topic);
        }
        response.topics.extend(denied);
    })
}

/// Checks that the caller may create this topic with its configs.
pub(crate) fn authorize_topic(caller: &Caller, topic: &CreatableTopic<'_>) -> Result<(), ApiError> {
    authorize_create(caller, &topic.name)?;

    for config in &topic.configs {
        let value = config.value.as_deref().unwrap_or_default();
        authorize_config_value(caller, TOPIC_CONFIGS, &config.name, value)?;
    }
    Ok(())
}

/// Checks that the caller has CREATE permission on this topic or on the cluster.
///
/// # Errors
/// Returns TOPIC_AUTHORIZATION_FAILED if the caller has neither permission.
pub(crate) fn authorize_create(caller: &Caller, topic: &str) -> Result<(), ApiError> {
    if caller.is_authorized(Operation::Create, Resource::CLUSTER) {
        return Ok(());
    }
    caller.check(Operation::Create, Resource::topic(topic))
}

/// Removes a new topic's configs from the result unless the caller may describe them (KIP-525).
fn redact_configs(caller: &Caller, topic: &mut CreatableTopicResult<'static>) {
    let is_created = topic.error_code == ErrorCode::None.code();
    if is_created && !caller.is_authorized(Operation::DescribeConfigs, Resource::topic(&topic.name))
    {
        topic.topic_config_error_code = ErrorCode::TopicAuthorizationFailed.code();
        topic.num_partitions = NO_NUM_PARTITIONS;
        topic.replication_factor = NO_REPLICATION_FACTOR;
        topic.configs = Some(Vec::new());
    }
}

/// The result of automatically creating a topic.
pub(crate) struct AutoCreateResult {
    pub name: String,
    pub code: ErrorCode,
}

/// Creates the missing topics named in a Metadata request.
pub(crate) async fn auto_create_topics(
    broker: &Arc<Broker>,
    caller: &Caller,
    names: &[String],
) -> Vec<AutoCreateResult> {
    let mut results = Vec::new();
    let mut ordinary_topics = Vec::new();

    for name in names {
        let code = if let Err(error) = authorize_create(caller, name) {
            error.code
        } else if controller::is_internal_topic(name) {
            auto_create_internal_topic(broker, caller, name).await
        } else {
            ordinary_topics.push(name);
            continue;
        };

        results.push(AutoCreateResult {
            name: name.clone(),
            code,
        });
    }

    if !ordinary_topics.is_empty() {
        results.extend(create_with_defaults(&broker.context, caller, &ordinary_topics).await);
    }
    results
}

/// Creates a coordinator's topic as its coordinator would. Any other internal topic is left to its owner. With the
/// defaults for ordinary topics, the cluster's state could end up on a single replica.
async fn auto_create_internal_topic(
    broker: &Arc<Broker>,
    caller: &Caller,
    name: &str,
) -> ErrorCode {
    let Some(kind) = CoordinatorType::of_topic(name) else {
        return ErrorCode::UnknownTopicOrPartition;
    };

    match ensure_internal_topic(broker, kind, caller).await {
        Ok(()) => ErrorCode::None,
        Err(error) => error.code,
    }
}

/// Creates topics with the partition count and replication factor of this broker's properties file, or with the
/// controller's defaults if the file does not set them.
async fn create_with_defaults(
    context: &Arc<NodeContext>,
    caller: &Caller,
    names: &[&String],
) -> Vec<AutoCreateResult> {
    let topics = names
        .iter()
        .map(|name| default_topic(&context.config, name));
    let request = CreateTopicsRequest {
        topics: topics.collect(),
        ..CreateTopicsRequest::default()
    };
    let timeout_ms = request.timeout_ms;

    let result =
        send_to_controller(context, caller, timeout_ms, CREATE_TOPICS_VERSION, &request).await;
    let results = match result {
        Ok(response) => response.topics.iter().map(to_auto_create_result).collect(),
        Err(error) => failed_results(names, error.code),
    };

    wait_for_local_metadata(&results, |name| {
        context.image().topics().by_name(name).is_some()
    })
    .await;

    results
}

fn to_auto_create_result(topic: &CreatableTopicResult<'_>) -> AutoCreateResult {
    AutoCreateResult {
        name: topic.name.to_string(),
        code: ErrorCode::from_code(topic.error_code).unwrap_or(ErrorCode::UnknownServerError),
    }
}

fn failed_results(names: &[&String], code: ErrorCode) -> Vec<AutoCreateResult> {
    names
        .iter()
        .map(|name| AutoCreateResult {
            name: (*name).clone(),
            code,
        })
        .collect()
}

/// Returns the definition of an automatically created topic, with only the settings that the properties file has.
fn default_topic(config: &NodeConfig, name: &str) -> CreatableTopic<'static> {
    let num_partitions = if config.set.contains_key("num.partitions") {
        config.num_partitions
    } else {
        NO_NUM_PARTITIONS
    };
    let replication_factor = if config.set.contains_key("default.replication.factor") {
        config.default_replication_factor
    } else {
        NO_REPLICATION_FACTOR
    };

    CreatableTopic {
        name: Cow::Owned(name.to_owned()),
        num_partitions,
        replication_factor,
        ..CreatableTopic::default()
    }
}

/// Waits briefly until this broker's metadata includes the `created` topics. The controller's response can overtake
/// the metadata log, and a client that gets LEADER_NOT_AVAILABLE backs off for much longer than the log takes.
async fn wait_for_local_metadata(
    created: &[AutoCreateResult],
    is_in_metadata: impl Fn(&str) -> bool,
) {
    const TIMEOUT: Duration = Duration::from_millis(100);
    const POLL_INTERVAL: Duration = Duration::from_millis(1);

    let deadline = Instant::now() + TIMEOUT;
    for topic in created {
        let exists = matches!(topic.code, ErrorCode::None | ErrorCode::TopicAlreadyExists);
        if !exists {
            continue;
        }

        while !is_in_metadata(&topic.name) && Instant::now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{AutoCreateResult, Duration, ErrorCode, Instant, wait_for_local_metadata};

    #[tokio::test(start_paused = true)]
    async fn auto_creation_waits_a_bounded_time_for_the_topic_to_reach_local_metadata() {
        for (code, arrives_ms, waits_ms) in [
            (ErrorCode::None, 0, 0),
            (ErrorCode::None, 30, 30),
            (ErrorCode::TopicAlreadyExists, 30, 30),
            (ErrorCode::None, 60_000, 100),
            (ErrorCode::PolicyViolation, 60_000, 0),
        ] {
            // The topics of one request share the deadline.
            let created = ["a", "b"].map(|name| AutoCreateResult {
                name: name.to_owned(),
                code,
            });
            let start = Instant::now();
            wait_for_local_metadata(&created, |_| {
                start.elapsed() >= Duration::from_millis(arrives_ms)
            })
            .await;
            assert_eq!(
                start.elapsed(),
                Duration::from_millis(waits_ms),
                "{code:?} after {arrives_ms} ms"
            );
        }
    }
}
