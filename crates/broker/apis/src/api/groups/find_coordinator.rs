//! FindCoordinator (KIP-699): finds the coordinator of a group or transactional ID. The internal topic that stores
//! their state is created on the first lookup.

use crate::Broker;
use crate::request::caller::Caller;
use crate::request::liveness::{has_others, once_settled};
use authorizer::{Operation, Resource};
use coordinator_runtime::coordinators::{
    GroupCoordinator, HostedStateMachine, ShareCoordinator, TransactionCoordinator,
};
use group_coordinator::Groups;
use metadata::MetadataImage;
use network::Reply;
use node_context::{CREATE_TOPICS_VERSION, NodeEndpoint};
use protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig, CreateTopicsRequest};
use protocol::messages::find_coordinator_request::FindCoordinatorRequest;
use protocol::messages::find_coordinator_response::{Coordinator, FindCoordinatorResponse};
use share_coordinator::ShareStates;
use std::borrow::Cow;
use std::sync::Arc;
use txn_coordinator::Transactions;
use types::{ErrorCode, Refusal};

/// Key types of the request.
const GROUP: i8 = 0;
const TRANSACTION: i8 = 1;
const SHARE: i8 = 2;
/// The first version that supports share coordinators.
const SHARE_FROM: i16 = 6;
/// The first version that supports multiple keys per request.
const SEVERAL_FROM: i16 = 4;
/// The timeout for creating the internal topic.
const CREATE_TIMEOUT_MS: i32 = 5_000;

type Found = Result<NodeEndpoint, Refusal>;

/// A coordinator type.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Groups,
    Transactions,
    Shares,
}

impl Kind {
    /// Returns the internal topic that stores the coordinator's state.
    fn topic(self) -> &'static str {
        match self {
            Kind::Groups => Groups::TOPIC,
            Kind::Transactions => Transactions::TOPIC,
            Kind::Shares => ShareStates::TOPIC,
        }
    }

    /// Checks that the caller may look up the coordinator for a key of this type.
    fn check(self, caller: &Caller, key: &str) -> Result<(), Refusal> {
        match self {
            Kind::Groups => caller.check(Operation::Describe, Resource::group(key)),
            Kind::Transactions => caller.check(Operation::Describe, Resource::transactional_id(key)),
            Kind::Shares => caller.check(Operation::ClusterAction, Resource::CLUSTER),
        }
    }

    /// Returns the prefix of the broker configs that define the internal topic.
    fn configs(self) -> &'static str {
        match self {
            Kind::Groups => "offsets.topic",
            Kind::Transactions => "transaction.state.log",
            Kind::Shares => "share.coordinator.state.topic",
        }
    }

    fn shard_of(self, image: &MetadataImage, key: &str) -> Result<i32, Refusal> {
        match self {
            Kind::Groups => GroupCoordinator::shard_of(image, key),
            Kind::Transactions => TransactionCoordinator::shard_of(image, key),
            Kind::Shares => ShareCoordinator::shard_of(image, key),
        }
    }
}

pub(crate) fn handle(broker: &Arc<Broker>, caller: &Caller, request: FindCoordinatorRequest<'_>) -> Reply {
    if !has_others(broker) {
        return answer(broker, caller, &request);
    }
    let request = request.into_owned();
    once_settled(broker, caller, move |broker, caller| answer(broker, caller, &request))
}

fn answer(broker: &Arc<Broker>, caller: &Caller, request: &FindCoordinatorRequest<'_>) -> Reply {
    let keys: Vec<String> = if caller.version() < SEVERAL_FROM {
        vec![request.key.to_string()]
    } else {
        request.coordinator_keys.iter().map(ToString::to_string).collect()
    };
    let kind = match request.key_type {
        GROUP => Ok(Kind::Groups),
        TRANSACTION => Ok(Kind::Transactions),
        SHARE if caller.version() >= SHARE_FROM => Ok(Kind::Shares),
        _ => Err("there is no such kind of coordinator in this version"),
    };
    let kind = match kind {
        Ok(kind) => kind,
        Err(why) => {
            let found = keys.into_iter().map(|key| (key, Err(Refusal::new(ErrorCode::InvalidRequest, why))));
            return caller.now(&response(caller.version(), found.collect()));
        }
    };
    let listener = caller.listener().to_owned();
    let check = |key: String| match kind.check(caller, &key) {
        Ok(()) if kind == Kind::Shares && share_coordinator::Key::parse(&key).is_none() => {
            let why = format!("invalid key `{key}`: expected GROUP:TOPIC-ID:PARTITION");
            Err((key, Err(Refusal::new(ErrorCode::InvalidRequest, why))))
        }
        Ok(()) => Ok(key),
        Err(refusal) => Err((key, Err(refusal))),
    };
    let (mut allowed, mut denied) = (Vec::new(), Vec::new());
    keys.into_iter().map(check).for_each(|checked| match checked {
        Ok(key) => allowed.push(key),
        Err(refused) => denied.push(refused),
    });
    if allowed.is_empty() || broker.context.image().topics().by_name(kind.topic()).is_some() {
        denied.extend(find(broker, kind, &listener, allowed, None));
        return caller.now(&response(caller.version(), denied));
    }
    let (broker, caller) = (Arc::clone(broker), caller.clone());
    Reply::Later(Box::pin(async move {
        let failed = create_topic(&broker, kind, &caller).await.err();
        if let Some(refusal) = &failed {
            tracing::warn!(%refusal, "{} cannot be made: nothing of its kind can be coordinated", kind.topic());
        }
        denied.extend(find(&broker, kind, &listener, allowed, failed.as_ref()));
        caller.later(&response(caller.version(), denied))
    }))
}

/// Returns the error for a missing internal topic. It includes the reason if creation failed, because the client keeps
/// retrying and sees nothing else.
fn no_topic(kind: Kind, failed: Option<&Refusal>) -> Refusal {
    let why = match failed {
        Some(failed) => format!("{} cannot be made: {}", kind.topic(), failed.message),
        None => format!("{} does not exist", kind.topic()),
    };
    Refusal::new(ErrorCode::CoordinatorNotAvailable, why)
}

fn find(
    broker: &Broker,
    kind: Kind,
    listener: &str,
    keys: Vec<String>,
    failed: Option<&Refusal>,
) -> Vec<(String, Found)> {
    let image = broker.context.image();
    let unavailable = |why: &'static str| Refusal::new(ErrorCode::CoordinatorNotAvailable, why);
    let find_one = |key: &str| {
        let index = kind.shard_of(&image, key).map_err(|_| no_topic(kind, failed))?;
        let topic = image.topics().by_name(kind.topic());
        let partition = topic.and_then(|topic| topic.partition(index));
        let leader = partition.map(|partition| partition.leader);
        let endpoints = broker.context.endpoints(&image, listener, false);
        let found = endpoints.into_iter().find(|endpoint| Some(endpoint.node) == leader);
        found.ok_or_else(|| unavailable("the coordinator partition has no leader reachable on this listener"))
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
pub(crate) async fn ensure_topic(broker: &Arc<Broker>, kind: Kind, caller: &Caller) -> Result<(), Refusal> {
    if broker.context.image().topics().by_name(kind.topic()).is_some() {
        return Ok(());
    }
    create_topic(broker, kind, caller).await
}

/// Creates the internal topic with the configured partition count and replication factor, and the same topic configs as
/// Kafka.
async fn create_topic(broker: &Arc<Broker>, kind: Kind, caller: &Caller) -> Result<(), Refusal> {
    let replicas = format!("{}.replication.factor", kind.configs());
    let number = |name: &str| broker.context.config.number(&format!("{}.{name}", kind.configs()));
    let mut configs = vec![("segment.bytes", number("segment.bytes").to_string())];
    // The share coordinator prunes its own log.
    configs.push(("cleanup.policy", if kind == Kind::Shares { "delete" } else { "compact" }.to_owned()));
    configs.extend(match kind {
        Kind::Groups => vec![("compression.type", "producer".to_owned())],
        Kind::Transactions => vec![
            ("compression.type", "uncompressed".to_owned()),
            ("min.insync.replicas", number("min.isr").to_string()),
            ("unclean.leader.election.enable", "false".to_owned()),
        ],
        Kind::Shares => vec![
            ("compression.type", "producer".to_owned()),
            ("min.insync.replicas", number("min.isr").to_string()),
            ("retention.ms", "-1".to_owned()),
        ],
    });
    let topic = CreatableTopic {
        name: Cow::Borrowed(kind.topic()),
        num_partitions: i32::try_from(number("num.partitions")).unwrap_or(i32::MAX),
        replication_factor: i16::try_from(broker.context.config.number(&replicas)).unwrap_or(i16::MAX),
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
    let request = CreateTopicsRequest { topics: vec![topic], ..CreateTopicsRequest::default() };
    // The node creates the topic as itself: a client that looks up a coordinator does not need permission to create
    // topics.
    let response = crate::api::forwarding::ask_controller(
        &broker.context,
        &caller.of_node(),
        CREATE_TIMEOUT_MS,
        CREATE_TOPICS_VERSION,
        &request,
    )
    .await?;
    let code = response.topics.first().and_then(|topic| ErrorCode::from_code(topic.error_code));
    match code.unwrap_or(ErrorCode::UnknownServerError) {
        // Another request may have created it first.
        ErrorCode::None | ErrorCode::TopicAlreadyExists => Ok(()),
        code => {
            let why = response.topics.first().and_then(|topic| topic.error_message.as_deref()).unwrap_or_default();
            Err(Refusal::new(code, format!("{why} (the replication factor is set by {replicas})")))
        }
    }
}

fn response(version: i16, found: Vec<(String, Found)>) -> FindCoordinatorResponse<'static> {
    let coordinators = found.into_iter().map(|(key, found)| match found {
        Ok(endpoint) => Coordinator {
            key: Cow::Owned(key),
            node_id: endpoint.node.0,
            host: Cow::Owned(endpoint.host),
            port: endpoint.port,
            ..Coordinator::default()
        },
        Err(refusal) => Coordinator {
            key: Cow::Owned(key),
            node_id: -1,
            port: -1,
            error_code: refusal.code.code(),
            error_message: Some(refusal.message),
            ..Coordinator::default()
        },
    });
    let mut coordinators: Vec<Coordinator<'static>> = coordinators.collect();
    if version >= SEVERAL_FROM {
        return FindCoordinatorResponse { coordinators, ..FindCoordinatorResponse::default() };
    }
    let one = coordinators.pop().unwrap_or_default();
    FindCoordinatorResponse {
        error_code: one.error_code,
        // In these versions, and only these, Kafka sets the error message to "NONE" on success.
        error_message: if one.error_code == 0 { Some(Cow::Borrowed("NONE")) } else { one.error_message },
        node_id: one.node_id,
        host: one.host,
        port: one.port,
        ..FindCoordinatorResponse::default()
    }
}

#[cfg(test)]
mod tests {
    use super::Kind;
    use super::no_topic;
    use types::{ErrorCode, Refusal};

    #[test]
    fn error_explains_why_coordinator_is_unavailable() {
        let failed = Refusal::new(ErrorCode::InvalidReplicationFactor, "3 replicas need 3 brokers");
        let refusal = no_topic(Kind::Groups, Some(&failed));
        assert_eq!(refusal.code, ErrorCode::CoordinatorNotAvailable, "a client asks again");
        assert!(refusal.message.contains("3 replicas need 3 brokers"), "{refusal}");
    }
}
