//! FindCoordinator (KIP-699): finds the coordinator of a group or transactional ID. The internal topic that stores
//! their state is created on the first lookup.

use crate::Broker;
use crate::request::caller::Caller;
use crate::request::liveness::{has_suspect_brokers, reply_without_suspects};
use authorizer::{Operation, Resource};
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
use share_coordinator::ShareStates;
use std::borrow::Cow;
use std::sync::Arc;
use txn_coordinator::TransactionShardState;
use types::{ApiError, ErrorCode};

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

type CoordinatorResult = Result<NodeEndpoint, ApiError>;

/// A coordinator type.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CoordinatorType {
    Groups,
    Transactions,
    Share,
}

impl CoordinatorType {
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

    /// Returns the prefix of the broker configs that define the internal topic.
    fn config_prefix(self) -> &'static str {
        match self {
            CoordinatorType::Groups => "offsets.topic",
            CoordinatorType::Transactions => "transaction.state.log",
            CoordinatorType::Share => "share.coordinator.state.topic",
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

fn build_reply(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: &FindCoordinatorRequest<'_>,
) -> Reply {
    let keys: Vec<String> = if caller.version() < BATCHED_MIN_VERSION {
        vec![request.key.to_string()]
    } else {
        request
            .coordinator_keys
            .iter()
            .map(ToString::to_string)
            .collect()
    };
    let kind = match request.key_type {
        KEY_TYPE_GROUP => Ok(CoordinatorType::Groups),
        KEY_TYPE_TRANSACTION => Ok(CoordinatorType::Transactions),
        KEY_TYPE_SHARE if caller.version() >= SHARE_MIN_VERSION => Ok(CoordinatorType::Share),
        _ => Err("the coordinator key type is not supported by this request version"),
    };
    let kind = match kind {
        Ok(kind) => kind,
        Err(reason) => {
            let found = keys
                .into_iter()
                .map(|key| (key, Err(ApiError::new(ErrorCode::InvalidRequest, reason))));
            return caller.reply_now(&build_response(caller.version(), found.collect()));
        }
    };
    let listener = caller.listener().to_owned();
    let check = |key: String| match kind.authorize_lookup(caller, &key) {
        Ok(())
            if kind == CoordinatorType::Share
                && share_coordinator::SharePartitionKey::parse(&key).is_none() =>
        {
            let reason = format!("invalid key `{key}`: expected GROUP:TOPIC-ID:PARTITION");
            Err((key, Err(ApiError::new(ErrorCode::InvalidRequest, reason))))
        }
        Ok(()) => Ok(key),
        Err(error) => Err((key, Err(error))),
    };
    let (mut allowed, mut denied) = (Vec::new(), Vec::new());
    keys.into_iter()
        .map(check)
        .for_each(|checked| match checked {
            Ok(key) => allowed.push(key),
            Err(rejected) => denied.push(rejected),
        });
    if allowed.is_empty()
        || broker
            .context
            .image()
            .topics()
            .by_name(kind.topic())
            .is_some()
    {
        denied.extend(find_coordinator_node(
            broker, kind, &listener, allowed, None,
        ));
        return caller.reply_now(&build_response(caller.version(), denied));
    }
    let (broker, caller) = (Arc::clone(broker), caller.clone());
    Reply::Deferred(Box::pin(async move {
        let failed = create_topic(&broker, kind, &caller).await.err();
        if let Some(error) = &failed {
            tracing::warn!(%error, "failed to create {}; its coordinators are unavailable", kind.topic());
        }
        denied.extend(find_coordinator_node(
            &broker,
            kind,
            &listener,
            allowed,
            failed.as_ref(),
        ));
        caller.encode_delayed(&build_response(caller.version(), denied))
    }))
}

/// Returns the error for a coordinator whose internal topic does not exist. If creating the topic failed, the message
/// includes the reason, because a retrying client has no other way to learn it.
fn missing_topic_error(kind: CoordinatorType, failed: Option<&ApiError>) -> ApiError {
    let reason = match failed {
        Some(failed) => format!("failed to create {}: {}", kind.topic(), failed.message),
        None => format!("{} does not exist", kind.topic()),
    };
    ApiError::new(ErrorCode::CoordinatorNotAvailable, reason)
}

fn find_coordinator_node(
    broker: &Broker,
    kind: CoordinatorType,
    listener: &str,
    keys: Vec<String>,
    failed: Option<&ApiError>,
) -> Vec<(String, CoordinatorResult)> {
    let image = broker.context.image();
    let unavailable =
        |reason: &'static str| ApiError::new(ErrorCode::CoordinatorNotAvailable, reason);
    let find_one = |key: &str| {
        let index = kind
            .partition_for(&image, key)
            .map_err(|_| missing_topic_error(kind, failed))?;
        let topic = image.topics().by_name(kind.topic());
        let partition = topic.and_then(|topic| topic.partition(index));
        let leader = partition.map(|partition| partition.leader);
        let endpoints = broker.context.endpoints(&image, listener, false);
        let found = endpoints
            .into_iter()
            .find(|endpoint| Some(endpoint.node) == leader);
        found.ok_or_else(|| {
            unavailable(
                "the coordinator's partition has no leader that is reachable on this listener",
            )
        })
    };
    keys.into_iter()
        .map(|key| {
            let found = find_one(&key);
            (key, found)
        })
        .collect()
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
    if broker
        .context
        .image()
        .topics()
        .by_name(kind.topic())
        .is_some()
    {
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
    let replicas = format!("{}.replication.factor", kind.config_prefix());
    let number = |name: &str| {
        broker
            .context
            .config
            .get_i64(&format!("{}.{name}", kind.config_prefix()))
    };
    let mut configs = vec![("segment.bytes", number("segment.bytes").to_string())];
    // The share coordinator's topic is not compacted, because that coordinator deletes obsolete records itself.
    configs.push((
        "cleanup.policy",
        if kind == CoordinatorType::Share {
            "delete"
        } else {
            "compact"
        }
        .to_owned(),
    ));
    configs.extend(match kind {
        CoordinatorType::Groups => vec![("compression.type", "producer".to_owned())],
        CoordinatorType::Transactions => vec![
            ("compression.type", "uncompressed".to_owned()),
            ("min.insync.replicas", number("min.isr").to_string()),
            ("unclean.leader.election.enable", "false".to_owned()),
        ],
        CoordinatorType::Share => vec![
            ("compression.type", "producer".to_owned()),
            ("min.insync.replicas", number("min.isr").to_string()),
            ("retention.ms", "-1".to_owned()),
        ],
    });
    let topic = CreatableTopic {
        name: Cow::Borrowed(kind.topic()),
        num_partitions: i32::try_from(number("num.partitions")).unwrap_or(i32::MAX),
        replication_factor: i16::try_from(broker.context.config.get_i64(&replicas))
            .unwrap_or(i16::MAX),
        configs: configs
            .into_iter()
            .map(|(name, value)| CreatableTopicConfig {
                name: Cow::Borrowed(name),
                value: Some(Cow::Owned(value)),
                ..CreatableTopicConfig::default()
            })
            .collect(),
        ..CreatableTopic::default()
    };
    let request = CreateTopicsRequest {
        topics: vec![topic],
        ..CreateTopicsRequest::default()
    };
    // Create the topic with the node's own identity, so that a client does not need permission to create topics in
    // order to find its coordinator.
    let response = crate::api::forwarding::send_to_controller(
        &broker.context,
        &caller.with_node_privileges(),
        CREATE_TIMEOUT_MS,
        CREATE_TOPICS_VERSION,
        &request,
    )
    .await?;
    let code = response
        .topics
        .first()
        .and_then(|topic| ErrorCode::from_code(topic.error_code));
    match code.unwrap_or(ErrorCode::UnknownServerError) {
        // Another request may have created it first.
        ErrorCode::None | ErrorCode::TopicAlreadyExists => Ok(()),
        code => {
            let reason = response
                .topics
                .first()
                .and_then(|topic| topic.error_message.as_deref())
                .unwrap_or_default();
            Err(ApiError::new(
                code,
                format!("{reason} (the replication factor is set by {replicas})"),
            ))
        }
    }
}

fn build_response(
    version: i16,
    found: Vec<(String, CoordinatorResult)>,
) -> FindCoordinatorResponse<'static> {
    let coordinators = found.into_iter().map(|(key, found)| match found {
        Ok(endpoint) => Coordinator {
            key: Cow::Owned(key),
            node_id: endpoint.node.0,
            host: Cow::Owned(endpoint.host),
            port: endpoint.port,
            ..Coordinator::default()
        },
        Err(error) => Coordinator {
            key: Cow::Owned(key),
            node_id: -1,
            port: -1,
            error_code: error.code.code(),
            error_message: Some(error.message),
            ..Coordinator::default()
        },
    });
    let mut coordinators: Vec<Coordinator<'static>> = coordinators.collect();
    if version >= BATCHED_MIN_VERSION {
        return FindCoordinatorResponse {
            coordinators,
            ..FindCoordinatorResponse::default()
        };
    }
    let one = coordinators.pop().unwrap_or_default();
    FindCoordinatorResponse {
        error_code: one.error_code,
        // Match Kafka, which sets the error message to "NONE" on success in the versions that look up a single key.
        error_message: if one.error_code == 0 {
            Some(Cow::Borrowed("NONE"))
        } else {
            one.error_message
        },
        node_id: one.node_id,
        host: one.host,
        port: one.port,
        ..FindCoordinatorResponse::default()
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
