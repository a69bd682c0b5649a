//! FindCoordinator (KIP-699): finds the coordinator of a group or transactional ID. The internal topic that stores
//! their state is created on the first lookup.

use crate::Broker;
use crate::api::forwarding::send_to_controller;
use crate::api::liveness::{has_suspect_brokers, reply_without_suspects};
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use config::{Key, keys};
use coordinator_runtime::coordinators::{
    CoordinatorStateMachine, GroupCoordinator, ShareCoordinator, TransactionCoordinator,
};
use group_coordinator::GroupShardState;
use metadata::MetadataImage;
use network::Reply;
use node_context::{CREATE_TOPICS_VERSION, NodeEndpoint};
use protocol::messages::create_topics_request::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use protocol::messages::find_coordinator_request::FindCoordinatorRequest;
use protocol::messages::find_coordinator_response::{Coordinator, FindCoordinatorResponse};
use share_coordinator::{SharePartitionKey, ShareStates};
use std::borrow::Cow;
use std::sync::Arc;
use txn_coordinator::TransactionShardState;
use types::{ApiError, ErrorCode, NodeId};

/// The coordinator key types in a FindCoordinator request.
const KEY_TYPE_GROUP: i8 = 0;
const KEY_TYPE_TRANSACTION: i8 = 1;
const KEY_TYPE_SHARE: i8 = 2;
/// The first version that supports share coordinators.
const SHARE_MIN_VERSION: i16 = 6;
/// The first version that supports multiple keys per request.
const BATCHED_MIN_VERSION: i16 = 4;
/// The timeout for creating the internal topic.
const CREATE_TIMEOUT_MS: i32 = 5_000;
/// The sentinel for the port of a coordinator that was not found.
const NO_PORT: i32 = -1;

type CoordinatorResult = Result<NodeEndpoint, ApiError>;

/// A coordinator type.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CoordinatorType {
    Groups,
    Transactions,
    Share,
}

/// The broker configs that define a coordinator's internal topic.
struct InternalTopicKeys {
    partitions: Key<i64>,
    replication_factor: Key<i64>,
    segment_bytes: Key<i64>,
}

impl CoordinatorType {
    /// Returns the type of coordinator that a request of this version asks for, if the version supports it.
    fn from_key_type(key_type: i8, version: i16) -> Option<CoordinatorType> {
        match key_type {
            KEY_TYPE_GROUP => Some(CoordinatorType::Groups),
            KEY_TYPE_TRANSACTION => Some(CoordinatorType::Transactions),
            KEY_TYPE_SHARE if version >= SHARE_MIN_VERSION => Some(CoordinatorType::Share),
            _ => None,
        }
    }

    /// Returns the type of coordinator that stores its state in `topic`.
    pub(crate) fn of_topic(topic: &str) -> Option<CoordinatorType> {
        let all = [
            CoordinatorType::Groups,
            CoordinatorType::Transactions,
            CoordinatorType::Share,
        ];
        all.into_iter().find(|kind| kind.topic() == topic)
    }

    /// Returns the internal topic that stores the coordinator's state.
    fn topic(self) -> &'static str {
        match self {
            CoordinatorType::Groups => GroupShardState::TOPIC,
            CoordinatorType::Transactions => TransactionShardState::TOPIC,
            CoordinatorType::Share => ShareStates::TOPIC,
        }
    }

    /// Checks that the caller may look up the coordinator for a key of this type.
    fn authorize_lookup(self, caller: &Caller, key: &str) -> Result<(), ApiError> {
        match self {
            CoordinatorType::Groups => caller.check(Operation::Describe, Resource::group(key)),
            CoordinatorType::Transactions => {
                caller.check(Operation::Describe, Resource::transactional_id(key))
            }
            CoordinatorType::Share => caller.check(Operation::ClusterAction, Resource::CLUSTER),
        }
    }

    fn config_keys(self) -> InternalTopicKeys {
        match self {
            CoordinatorType::Groups => InternalTopicKeys {
                partitions: keys::OFFSETS_TOPIC_NUM_PARTITIONS,
                replication_factor: keys::OFFSETS_TOPIC_REPLICATION_FACTOR,
                segment_bytes: keys::OFFSETS_TOPIC_SEGMENT_BYTES,
            },
            CoordinatorType::Transactions => InternalTopicKeys {
                partitions: keys::TRANSACTION_STATE_LOG_NUM_PARTITIONS,
                replication_factor: keys::TRANSACTION_STATE_LOG_REPLICATION_FACTOR,
                segment_bytes: keys::TRANSACTION_STATE_LOG_SEGMENT_BYTES,
            },
            CoordinatorType::Share => InternalTopicKeys {
                partitions: keys::SHARE_COORDINATOR_STATE_TOPIC_NUM_PARTITIONS,
                replication_factor: keys::SHARE_COORDINATOR_STATE_TOPIC_REPLICATION_FACTOR,
                segment_bytes: keys::SHARE_COORDINATOR_STATE_TOPIC_SEGMENT_BYTES,
            },
        }
    }

    fn partition_for(self, image: &MetadataImage, key: &str) -> Result<i32, ApiError> {
        match self {
            CoordinatorType::Groups => GroupCoordinator::partition_for(image, key),
            CoordinatorType::Transactions => TransactionCoordinator::partition_for(image, key),
            CoordinatorType::Share => ShareCoordinator::partition_for(image, key),
        }
    }
}

pub(crate) fn handle(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: FindCoordinatorRequest<'_>,
) -> Reply {
    if !has_suspect_brokers(broker) {
        return build_reply(broker, caller, &request);
    }

    let request = request.into_owned();
    reply_without_suspects(broker, caller, move |broker, caller| {
        build_reply(broker, caller, &request)
    })
}

/// Responds with the coordinator of each requested key. Creates the coordinator's topic first if it is missing.
fn build_reply(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: &FindCoordinatorRequest<'_>,
) -> Reply {
    let version = caller.version();
    let keys = requested_keys(request, version);

    let Some(kind) = CoordinatorType::from_key_type(request.key_type, version) else {
        let reason = "the coordinator key type is not supported by this request version";
        let results = keys
            .into_iter()
            .map(|key| (key, Err(ApiError::new(ErrorCode::InvalidRequest, reason))));
        return caller.reply_now(&build_response(version, results.collect()));
    };

    let mut results = Vec::new();
    let mut valid_keys = Vec::new();
    for key in keys {
        match check_key(caller, kind, &key) {
            Ok(()) => valid_keys.push(key),
            Err(error) => results.push((key, Err(error))),
        }
    }

    if valid_keys.is_empty() || has_internal_topic(broker, kind) {
        results.extend(find_coordinators(broker, caller, kind, valid_keys, None));
        return caller.reply_now(&build_response(version, results));
    }

    let broker = Arc::clone(broker);
    let caller = caller.clone();

    Reply::Deferred(Box::pin(async move {
        let creation_error = create_topic(&broker, kind, &caller).await.err();
        if let Some(error) = &creation_error {
            tracing::warn!(%error, "failed to create {}; its coordinators are unavailable", kind.topic());
        }

        let coordinators =
            find_coordinators(&broker, &caller, kind, valid_keys, creation_error.as_ref());
        results.extend(coordinators);
        caller.encode_delayed(&build_response(version, results))
    }))
}

fn requested_keys(request: &FindCoordinatorRequest<'_>, version: i16) -> Vec<String> {
    if version < BATCHED_MIN_VERSION {
        return vec![request.key.to_string()];
    }

    request
        .coordinator_keys
        .iter()
        .map(ToString::to_string)
        .collect()
}

/// Checks that the caller may look up `key`, and that the key is well-formed.
fn check_key(caller: &Caller, kind: CoordinatorType, key: &str) -> Result<(), ApiError> {
    kind.authorize_lookup(caller, key)?;

    if kind == CoordinatorType::Share && SharePartitionKey::parse(key).is_none() {
        let reason = format!("invalid key `{key}`: expected GROUP:TOPIC-ID:PARTITION");
        return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
    }

    Ok(())
}

fn has_internal_topic(broker: &Broker, kind: CoordinatorType) -> bool {
    let image = broker.context.image();
    image.topics().by_name(kind.topic()).is_some()
}

/// Returns the error for a coordinator whose internal topic does not exist. If creating the topic failed, the message
/// includes the reason, because a retrying client has no other way to learn it.
fn missing_topic_error(kind: CoordinatorType, creation_error: Option<&ApiError>) -> ApiError {
    let reason = match creation_error {
        Some(error) => format!("failed to create {}: {}", kind.topic(), error.message),
        None => format!("{} does not exist", kind.topic()),
    };
    ApiError::new(ErrorCode::CoordinatorNotAvailable, reason)
}

/// Returns each key with its coordinator's endpoint on the caller's listener. `creation_error` is the reason why the
/// coordinator's topic could not be created, if that was attempted and failed.
fn find_coordinators(
    broker: &Broker,
    caller: &Caller,
    kind: CoordinatorType,
    keys: Vec<String>,
    creation_error: Option<&ApiError>,
) -> Vec<(String, CoordinatorResult)> {
    let image = broker.context.image();

    let mut results = Vec::with_capacity(keys.len());
    for key in keys {
        let coordinator = match kind.partition_for(&image, &key) {
            Ok(index) => leader_endpoint(broker, &image, caller.listener(), kind.topic(), index),
            Err(_) => Err(missing_topic_error(kind, creation_error)),
        };
        results.push((key, coordinator));
    }

    results
}

/// Returns the endpoint on `listener` of the unfenced broker that leads a partition of a coordinator's topic.
fn leader_endpoint(
    broker: &Broker,
    image: &MetadataImage,
    listener: &str,
    topic: &str,
    index: i32,
) -> CoordinatorResult {
    let unavailable = || {
        let reason = "the coordinator's partition has no leader that is reachable on this listener";
        ApiError::new(ErrorCode::CoordinatorNotAvailable, reason)
    };

    let topic = image.topics().by_name(topic).ok_or_else(unavailable)?;
    let partition = topic.partition(index).ok_or_else(unavailable)?;

    let include_fenced = false;
    let endpoints = broker.context.endpoints(image, listener, include_fenced);
    endpoints
        .into_iter()
        .find(|endpoint| endpoint.node == partition.leader)
        .ok_or_else(unavailable)
}

/// Creates the internal topic of a coordinator, unless it exists.
///
/// # Errors
/// Returns the controller's error if the topic cannot be created.
pub(crate) async fn ensure_internal_topic(
    broker: &Arc<Broker>,
    kind: CoordinatorType,
    caller: &Caller,
) -> Result<(), ApiError> {
    if has_internal_topic(broker, kind) {
        return Ok(());
    }

    create_topic(broker, kind, caller).await
}

/// Creates the internal topic with the configured partition count and replication factor, and the same topic configs as
/// Kafka.
async fn create_topic(
    broker: &Arc<Broker>,
    kind: CoordinatorType,
    caller: &Caller,
) -> Result<(), ApiError> {
    let request = CreateTopicsRequest {
        topics: vec![topic_definition(broker, kind)],
        ..CreateTopicsRequest::default()
    };

    // Create the topic with the node's own identity, so that a client does not need permission to create topics in
    // order to find its coordinator.
    let response = send_to_controller(
        &broker.context,
        &caller.with_node_privileges(),
        CREATE_TIMEOUT_MS,
        CREATE_TOPICS_VERSION,
        &request,
    )
    .await?;

    let (code, message) = match response.topics.first() {
        Some(topic) => (
            ErrorCode::from_code(topic.error_code).unwrap_or(ErrorCode::UnknownServerError),
            topic.error_message.as_deref().unwrap_or_default(),
        ),
        None => (ErrorCode::UnknownServerError, ""),
    };

    // Another request may have created it first.
    if matches!(code, ErrorCode::None | ErrorCode::TopicAlreadyExists) {
        return Ok(());
    }

    let config_name = kind.config_keys().replication_factor.name();
    let reason = format!("{message} (the replication factor is set by {config_name})");
    Err(ApiError::new(code, reason))
}

/// Returns the definition of a coordinator's topic, from the broker configs with that coordinator's prefix.
fn topic_definition(broker: &Broker, kind: CoordinatorType) -> CreatableTopic<'static> {
    let topic_keys = kind.config_keys();
    let setting = |key: Key<i64>| broker.context.config.get(key);

    let mut configs = vec![topic_config(
        "segment.bytes",
        setting(topic_keys.segment_bytes),
    )];
    match kind {
        CoordinatorType::Groups => configs.extend([
            topic_config("cleanup.policy", "compact"),
            topic_config("compression.type", "producer"),
        ]),
        CoordinatorType::Transactions => configs.extend([
            topic_config("cleanup.policy", "compact"),
            topic_config("compression.type", "uncompressed"),
            topic_config(
                "min.insync.replicas",
                setting(keys::TRANSACTION_STATE_LOG_MIN_ISR),
            ),
            topic_config("unclean.leader.election.enable", "false"),
        ]),
        // The share coordinator's topic is not compacted, because that coordinator deletes obsolete records itself.
        CoordinatorType::Share => configs.extend([
            topic_config("cleanup.policy", "delete"),
            topic_config("compression.type", "producer"),
            topic_config(
                "min.insync.replicas",
                setting(keys::SHARE_COORDINATOR_STATE_TOPIC_MIN_ISR),
            ),
            topic_config("retention.ms", "-1"),
        ]),
    }

    CreatableTopic {
        name: Cow::Borrowed(kind.topic()),
        num_partitions: i32::try_from(setting(topic_keys.partitions)).unwrap_or(i32::MAX),
        replication_factor: i16::try_from(setting(topic_keys.replication_factor))
            .unwrap_or(i16::MAX),
        configs,
        ..CreatableTopic::default()
    }
}

fn topic_config(name: &'static str, value: impl ToString) -> CreatableTopicConfig<'static> {
    CreatableTopicConfig {
        name: Cow::Borrowed(name),
        value: Some(Cow::Owned(value.to_string())),
        ..CreatableTopicConfig::default()
    }
}

/// Builds the response. Versions that look up a single key have its result in top-level fields.
fn build_response(
    version: i16,
    results: Vec<(String, CoordinatorResult)>,
) -> FindCoordinatorResponse<'static> {
    let mut coordinators: Vec<_> = results
        .into_iter()
        .map(|(key, result)| coordinator_entry(key, result))
        .collect();

    if version >= BATCHED_MIN_VERSION {
        return FindCoordinatorResponse {
            coordinators,
            ..FindCoordinatorResponse::default()
        };
    }

    let coordinator = coordinators.pop().unwrap_or_default();

    // Match Kafka, which sets the error message to "NONE" on success in the versions that look up a single key.
    let error_message = if coordinator.error_code == ErrorCode::None.code() {
        Some(Cow::Borrowed("NONE"))
    } else {
        coordinator.error_message
    };

    FindCoordinatorResponse {
        error_code: coordinator.error_code,
        error_message,
        node_id: coordinator.node_id,
        host: coordinator.host,
        port: coordinator.port,
        ..FindCoordinatorResponse::default()
    }
}

fn coordinator_entry(key: String, result: CoordinatorResult) -> Coordinator<'static> {
    match result {
        Ok(endpoint) => Coordinator {
            key: Cow::Owned(key),
            node_id: endpoint.node.0,
            host: Cow::Owned(endpoint.host),
            port: endpoint.port,
            ..Coordinator::default()
        },
        Err(error) => Coordinator {
            key: Cow::Owned(key),
            node_id: NodeId::NONE.0,
            port: NO_PORT,
            error_code: error.code.code(),
            error_message: Some(error.message),
            ..Coordinator::default()
        },
    }
}

#[cfg(test)]
mod tests {
    use super::CoordinatorType;
    use super::missing_topic_error;
    use types::{ApiError, ErrorCode};

    #[test]
    fn coordinator_not_available_error_includes_why_topic_creation_failed() {
        let failed = ApiError::new(
            ErrorCode::InvalidReplicationFactor,
            "3 replicas need 3 brokers",
        );
        let error = missing_topic_error(CoordinatorType::Groups, Some(&failed));
        assert_eq!(
            error.code,
            ErrorCode::CoordinatorNotAvailable,
            "the error should be retriable"
        );
        assert!(
            error.message.contains("3 replicas need 3 brokers"),
            "{error}"
        );
    }
}
