//! Metadata: returns the brokers, topics and partitions, using the endpoints of the listener that the client connected
//! to. Creates missing topics if both the node and the client allow it.

use super::create_topics::{AutoCreateResult, auto_create_topics};
use crate::Broker;
use crate::api::liveness::{has_suspect_brokers, reply_without_suspects};
use crate::request::caller::Caller;
use crate::request::recently_fenced::is_librdkafka;
use ::metadata::{MetadataImage, PartitionRegistration, TopicImage};
use authorizer::{Operation, Resource};
use network::{ClientSoftware, Reply};
use node_context::YieldBudget;
use protocol::messages::metadata_request::MetadataRequest;
use protocol::messages::metadata_response::{
    MetadataResponse, MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::oneshot;
use types::{CollectMap, ErrorCode, NodeId, Uuid};

/// A response for all topics is built in time slices if the cluster has more partitions than this.
const SMALL_CLUSTER_PARTITIONS_MAX: usize = 10_000;
/// The number of partitions that are described between two checks of the time slice.
const PARTITIONS_PER_STEP: usize = 256;
/// The first version whose clients understand LISTENER_NOT_FOUND.
const LISTENER_NOT_FOUND_MIN_VERSION: i16 = 6;
/// The first version in which topics can be requested by ID.
const TOPIC_IDS_MIN_VERSION: i16 = 12;

/// The topics that the client requested.
enum RequestedTopics {
    All,
    Names(BTreeSet<String>),
    Ids(BTreeSet<Uuid>),
}

/// The brokers that a response lists.
#[derive(Clone, Copy, PartialEq, Eq)]
enum BrokerVisibility {
    Unfenced,
    /// Unfenced brokers and recently fenced ones: see [`crate::request::recently_fenced`].
    WithRecentlyFenced,
}

/// Responds with the cluster's metadata. The response waits while a broker seems to have died but is not fenced yet.
pub(crate) fn handle(
    broker: &Arc<Broker>,
    caller: &Caller,
    software: Option<&ClientSoftware>,
    request: MetadataRequest<'_>,
) -> Reply {
    // List recently fenced brokers only for librdkafka producers and consumers, which request specific topics. All
    // other requests get only unfenced brokers.
    let names_topics = request
        .topics
        .as_ref()
        .is_some_and(|topics| !topics.is_empty());
    let visibility = if names_topics && software.is_some_and(is_librdkafka) {
        BrokerVisibility::WithRecentlyFenced
    } else {
        BrokerVisibility::Unfenced
    };

    if !has_suspect_brokers(broker) {
        return build_reply(broker, caller, &request, visibility);
    }

    let request = request.into_owned();
    reply_without_suspects(broker, caller, move |broker, caller| {
        build_reply(broker, caller, &request, visibility)
    })
}

/// Responds with the requested topics. Creates the missing ones first if both the client and this broker allow it.
fn build_reply(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: &MetadataRequest<'_>,
    visibility: BrokerVisibility,
) -> Reply {
    let topic_count = request.topics.as_ref().map_or(0, Vec::len);
    if let Err(reason) =
        crate::request::item_limit::check_item_count(&broker.context.metrics.limits, topic_count)
    {
        return Reply::Close(reason.into());
    }

    let Some(mut requested) = requested_topics(caller.version(), request) else {
        return caller.reply_now(&reject_topic_id_lookup(request));
    };
    let include_ops = IncludeAuthorizedOps::from(request);

    let image = broker.context.image();
    if matches!(requested, RequestedTopics::All) && is_large_cluster(&image) {
        return reply_in_slices(broker, caller, include_ops);
    }

    let denied = remove_unauthorized(caller, &image, &mut requested);
    let missing = missing_topics(&image, &requested);

    let may_create =
        request.allow_auto_topic_creation && broker.context.config.auto_create_topics_enable;
    let reply = TopicsReply {
        requested,
        denied,
        visibility,
        include_ops,
    };
    if missing.is_empty() || !may_create {
        return caller.reply_now(&reply.build(broker, &image, caller, &[]));
    }

    let broker = Arc::clone(broker);
    let caller = caller.clone();

    Reply::Deferred(Box::pin(async move {
        let created = auto_create_topics(&broker, &caller, &missing).await;

        let image = broker.context.image();
        caller.encode_delayed(&reply.build(&broker, &image, &caller, &created))
    }))
}

/// What the response to an authorized Metadata request must contain.
struct TopicsReply {
    requested: RequestedTopics,
    /// The errors of the topics that the caller may not describe.
    denied: Vec<MetadataResponseTopic<'static>>,
    visibility: BrokerVisibility,
    include_ops: IncludeAuthorizedOps,
}

impl TopicsReply {
    /// Builds the response from `image`. `created` has the results of automatic topic creation, if any.
    fn build(
        self,
        broker: &Broker,
        image: &MetadataImage,
        caller: &Caller,
        created: &[AutoCreateResult],
    ) -> MetadataResponse<'static> {
        let mut response = build_response(
            broker,
            image,
            caller,
            &self.requested,
            self.visibility,
            created,
        );
        add_authorized_operations(caller, self.include_ops, &mut response);
        response.topics.extend(self.denied);
        response
    }
}

fn is_large_cluster(image: &MetadataImage) -> bool {
    let mut partition_count = 0;

    for topic in image.topics().iter() {
        partition_count += topic.partition_count();
        if partition_count > SMALL_CLUSTER_PARTITIONS_MAX {
            return true;
        }
    }

    false
}

/// Responds with all topics, and lets the event loop serve other connections in the meantime.
fn reply_in_slices(
    broker: &Arc<Broker>,
    caller: &Caller,
    include_ops: IncludeAuthorizedOps,
) -> Reply {
    let broker = Arc::clone(broker);
    let caller = caller.clone();

    // Block the connection, so that a client that pipelines such requests cannot exceed its limit on unsent responses.
    Reply::Blocking(Box::pin(async move {
        let (sender, receiver) = oneshot::channel();

        // The lock is held by a task of its own, so that its release does not depend on the connection.
        tokio::task::spawn_local(async move {
            let _panic_guard = broker.context.halt.panic_guard("a large Metadata response");
            let _building = broker.large_metadata_lock.lock().await;
            if sender.is_closed() {
                return;
            }

            let response = describe_all_topics(&broker, &caller, include_ops).await;
            // Sending fails only if the connection has closed.
            drop(sender.send(caller.encode_delayed(&response)));
        });

        match receiver.await {
            Ok(Some(response)) => Reply::Ready(response),
            Ok(None) | Err(_) => Reply::Close("a response was abandoned".to_owned()),
        }
    }))
}

/// Builds the response with all topics that the caller may describe, in time slices.
async fn describe_all_topics(
    broker: &Broker,
    caller: &Caller,
    include_ops: IncludeAuthorizedOps,
) -> MetadataResponse<'static> {
    let image = broker.context.image();

    let no_topics = RequestedTopics::Names(BTreeSet::new());
    let visibility = BrokerVisibility::Unfenced;
    let mut response = build_response(broker, &image, caller, &no_topics, visibility, &[]);
    if include_ops.cluster {
        response.cluster_authorized_operations = caller.cluster_operations();
    }

    let mut budget = YieldBudget::new(&broker.context.clock);
    for topic in image.topics().iter() {
        budget.yield_if_needed().await;
        if !caller.can_describe(topic.name()) {
            continue;
        }

        let described =
            describe_topic_in_steps(broker, &image, caller, topic, include_ops, &mut budget).await;
        response.topics.push(described);
    }

    response
}

/// Describes one topic with all of its partitions, and yields between groups of partitions if `budget` has run out.
async fn describe_topic_in_steps(
    broker: &Broker,
    image: &MetadataImage,
    caller: &Caller,
    topic: &TopicImage,
    include_ops: IncludeAuthorizedOps,
    budget: &mut YieldBudget,
) -> MetadataResponseTopic<'static> {
    let mut described = topic_metadata(broker, topic, Vec::with_capacity(topic.partition_count()));
    if include_ops.topics {
        described.topic_authorized_operations =
            caller.authorized_operations(Resource::topic(topic.name()));
    }

    for (index, partition) in topic.partitions_from(0) {
        described
            .partitions
            .push(describe_partition(image, caller, index, partition));

        let described_count = described.partitions.len();
        if described_count.is_multiple_of(PARTITIONS_PER_STEP) {
            budget.yield_if_needed().await;
        }
    }

    described
}

/// Whether the client wants its authorized operations on the cluster and on each topic (KIP-430).
#[derive(Clone, Copy)]
struct IncludeAuthorizedOps {
    cluster: bool,
    topics: bool,
}

impl From<&MetadataRequest<'_>> for IncludeAuthorizedOps {
    fn from(request: &MetadataRequest<'_>) -> Self {
        Self {
            cluster: request.include_cluster_authorized_operations,
            topics: request.include_topic_authorized_operations,
        }
    }
}

/// Sets the caller's authorized operations on the cluster and on each topic, as far as `include_ops` asks for them.
fn add_authorized_operations(
    caller: &Caller,
    include_ops: IncludeAuthorizedOps,
    response: &mut MetadataResponse<'static>,
) {
    if include_ops.cluster {
        response.cluster_authorized_operations = caller.cluster_operations();
    }

    if !include_ops.topics {
        return;
    }

    for topic in &mut response.topics {
        let is_denied = topic.error_code == ErrorCode::TopicAuthorizationFailed.code();
        if !is_denied && let Some(name) = &topic.name {
            topic.topic_authorized_operations = caller.authorized_operations(Resource::topic(name));
        }
    }
}

/// Removes the topics that the caller may not describe, and returns an error for each of them that was requested
/// explicitly. The errors reveal neither whether a topic exists nor which name belongs to a topic ID.
fn remove_unauthorized(
    caller: &Caller,
    image: &MetadataImage,
    requested: &mut RequestedTopics,
) -> Vec<MetadataResponseTopic<'static>> {
    if !caller.has_authorizer() {
        return Vec::new();
    }

    match requested {
        RequestedTopics::All => {
            let all_names = image.topics().iter().map(|topic| topic.name());
            let allowed = all_names.filter(|name| caller.can_describe(name));

            *requested = RequestedTopics::Names(allowed.map(|name| name.to_string()).collect());
            Vec::new()
        }
        RequestedTopics::Names(names) => {
            let denied = names.extract_if(.., |name| {
                caller
                    .check(Operation::Describe, Resource::topic(name))
                    .is_err()
            });
            denied
                .map(|name| denied_topic(Some(name), Uuid::ZERO))
                .collect()
        }
        RequestedTopics::Ids(ids) => {
            let denied = ids.extract_if(.., |id| {
                caller
                    .check_topic_id(Operation::Describe, image, *id)
                    .is_err()
            });
            denied.map(|id| denied_topic(None, id)).collect()
        }
    }
}

fn denied_topic(name: Option<String>, topic_id: Uuid) -> MetadataResponseTopic<'static> {
    MetadataResponseTopic {
        error_code: ErrorCode::TopicAuthorizationFailed.code(),
        is_internal: name.as_deref().is_some_and(::metadata::is_internal_topic),
        name: name.map(Cow::Owned),
        topic_id,
        ..MetadataResponseTopic::default()
    }
}

/// Builds the error response for a lookup by topic ID in Metadata version 10 or 11. These versions have a topic ID
/// field, but no broker ever supported lookups by ID in them. The response contains only the topic errors.
fn reject_topic_id_lookup(request: &MetadataRequest<'_>) -> MetadataResponse<'static> {
    let topics = request
        .topics
        .iter()
        .flatten()
        .map(|topic| MetadataResponseTopic {
            error_code: ErrorCode::InvalidRequest.code(),
            name: Some(Cow::Owned(
                topic.name.as_deref().unwrap_or_default().to_owned(),
            )),
            topic_id: topic.topic_id,
            ..MetadataResponseTopic::default()
        });
    MetadataResponse {
        topics: topics.collect(),
        ..MetadataResponse::default()
    }
}

/// Returns the requested topics, or `None` if one is requested by ID in a version before 12.
fn requested_topics(version: i16, request: &MetadataRequest<'_>) -> Option<RequestedTopics> {
    let Some(topics) = &request.topics else {
        return Some(RequestedTopics::All);
    };

    // In version 0, the list cannot be null, so an empty one stands for all topics.
    if version == 0 && topics.is_empty() {
        return Some(RequestedTopics::All);
    }

    let ids: BTreeSet<Uuid> = topics
        .iter()
        .map(|topic| topic.topic_id)
        .filter(|id| *id != Uuid::ZERO)
        .collect();
    let has_unnamed_topic = topics.iter().any(|topic| topic.name.is_none());
    if version < TOPIC_IDS_MIN_VERSION && (!ids.is_empty() || has_unnamed_topic) {
        return None;
    }

    // As in Kafka, the names are ignored if the request has any topic ID.
    if !ids.is_empty() {
        return Some(RequestedTopics::Ids(ids));
    }

    let names = topics.iter().filter_map(|topic| topic.name.as_deref());
    Some(RequestedTopics::Names(names.map(str::to_owned).collect()))
}

fn missing_topics(image: &MetadataImage, requested: &RequestedTopics) -> Vec<String> {
    match requested {
        RequestedTopics::Names(names) => names
            .iter()
            .filter(|name| image.topics().by_name(name).is_none())
            .cloned()
            .collect(),
        RequestedTopics::All | RequestedTopics::Ids(_) => Vec::new(),
    }
}

/// Builds the response for the `requested` topics. `created` has the results of their automatic creation, if any.
fn build_response(
    broker: &Broker,
    image: &MetadataImage,
    caller: &Caller,
    requested: &RequestedTopics,
    visibility: BrokerVisibility,
    created: &[AutoCreateResult],
) -> MetadataResponse<'static> {
    let creation_codes: BTreeMap<&str, ErrorCode> = created
        .iter()
        .map(|topic| (&*topic.name, topic.code))
        .collect_map();

    let topics = match requested {
        RequestedTopics::All => image
            .topics()
            .iter()
            .map(|topic| existing_topic_metadata(broker, image, caller, topic))
            .collect(),
        RequestedTopics::Ids(ids) => ids
            .iter()
            .map(|id| match image.topics().by_id(*id) {
                Some(topic) => existing_topic_metadata(broker, image, caller, topic),
                None => unknown_id(*id),
            })
            .collect(),
        RequestedTopics::Names(names) => names
            .iter()
            .map(|name| match image.topics().by_name(name) {
                Some(topic) => existing_topic_metadata(broker, image, caller, topic),
                None => unknown_name(name, creation_codes.get(name.as_str()).copied()),
            })
            .collect(),
    };

    MetadataResponse {
        brokers: listed_brokers(broker, image, caller.listener(), visibility),
        cluster_id: Some(Cow::Owned(broker.context.cluster_id.clone())),
        controller_id: broker.context.any_alive_broker(image).0,
        topics,
        ..MetadataResponse::default()
    }
}

/// Returns the endpoints on `listener` of the brokers that a response lists.
fn listed_brokers(
    broker: &Broker,
    image: &MetadataImage,
    listener: &str,
    visibility: BrokerVisibility,
) -> Vec<MetadataResponseBroker<'static>> {
    let include_fenced = visibility == BrokerVisibility::WithRecentlyFenced;
    let endpoints = broker.context.endpoints(image, listener, include_fenced);

    endpoints
        .into_iter()
        .filter(|endpoint| {
            !endpoint.fenced || broker.recently_fenced_brokers.is_listed(endpoint.node)
        })
        .map(|endpoint| MetadataResponseBroker {
            node_id: endpoint.node.0,
            host: Cow::Owned(endpoint.host),
            port: endpoint.port,
            rack: endpoint.rack.map(Cow::Owned),
            ..MetadataResponseBroker::default()
        })
        .collect()
}

fn unknown_id(topic_id: Uuid) -> MetadataResponseTopic<'static> {
    MetadataResponseTopic {
        error_code: ErrorCode::UnknownTopicId.code(),
        topic_id,
        name: None,
        ..MetadataResponseTopic::default()
    }
}

/// Returns the result for an unknown topic name. `created` is the outcome of auto-creation, if attempted.
fn unknown_name(name: &str, created: Option<ErrorCode>) -> MetadataResponseTopic<'static> {
    let code = match created {
        // The topic was created, but is not in this node's metadata image yet. LEADER_NOT_AVAILABLE makes the client
        // retry.
        Some(ErrorCode::None | ErrorCode::TopicAlreadyExists) => ErrorCode::LeaderNotAvailable,
        Some(creation_error) => creation_error,
        None if ::metadata::check_topic_name(name).is_err() => ErrorCode::InvalidTopicException,
        None => ErrorCode::UnknownTopicOrPartition,
    };

    MetadataResponseTopic {
        error_code: code.code(),
        name: Some(Cow::Owned(name.to_owned())),
        is_internal: ::metadata::is_internal_topic(name),
        ..MetadataResponseTopic::default()
    }
}

fn existing_topic_metadata(
    broker: &Broker,
    image: &MetadataImage,
    caller: &Caller,
    topic: &TopicImage,
) -> MetadataResponseTopic<'static> {
    let partitions = topic
        .partitions_from(0)
        .map(|(index, partition)| describe_partition(image, caller, index, partition));
    topic_metadata(broker, topic, partitions.collect())
}

fn topic_metadata(
    broker: &Broker,
    topic: &TopicImage,
    partitions: Vec<MetadataResponsePartition>,
) -> MetadataResponseTopic<'static> {
    MetadataResponseTopic {
        name: Some(Cow::Owned(topic.name().to_string())),
        topic_id: topic.id(),
        is_internal: broker.context.is_reported_as_internal(topic.name()),
        partitions,
        ..MetadataResponseTopic::default()
    }
}

/// Converts a partition's registration to its response entry for the caller's listener and request version.
fn describe_partition(
    image: &MetadataImage,
    caller: &Caller,
    index: i32,
    partition: &PartitionRegistration,
) -> MetadataResponsePartition {
    let offline_replicas = image.offline_replicas(partition);
    let is_leader_alive = image.is_alive(partition.leader);

    let code = if !is_leader_alive {
        ErrorCode::LeaderNotAvailable
    } else if !has_listener(image, partition.leader, caller.listener()) {
        // LISTENER_NOT_FOUND helps diagnose the misconfiguration.
        if caller.version() >= LISTENER_NOT_FOUND_MIN_VERSION {
            ErrorCode::ListenerNotFound
        } else {
            ErrorCode::LeaderNotAvailable
        }
    } else if caller.version() == 0 && !offline_replicas.is_empty() {
        // Version 0 has no `offline_replicas` field.
        ErrorCode::ReplicaNotAvailable
    } else {
        ErrorCode::None
    };

    let leader = if is_leader_alive {
        partition.leader
    } else {
        NodeId::NONE
    };

    let mut replica_nodes = node_ids(&partition.replicas);
    let mut isr_nodes = node_ids(&partition.isr);
    if caller.version() == 0 {
        // A client of version 0 expects to find each replica among the brokers of the response.
        let is_listed = |id: &i32| {
            image.is_alive(NodeId(*id)) && has_listener(image, NodeId(*id), caller.listener())
        };
        replica_nodes.retain(is_listed);
        isr_nodes.retain(is_listed);
    }

    MetadataResponsePartition {
        error_code: code.code(),
        partition_index: index,
        leader_id: leader.0,
        leader_epoch: partition.leader_epoch.0,
        replica_nodes,
        isr_nodes,
        offline_replicas: node_ids(&offline_replicas),
        ..MetadataResponsePartition::default()
    }
}

fn has_listener(image: &MetadataImage, node: NodeId, listener: &str) -> bool {
    image
        .broker(node)
        .is_some_and(|broker| broker.endpoint(listener).is_some())
}

fn node_ids(nodes: &[NodeId]) -> Vec<i32> {
    nodes.iter().map(|node| node.0).collect()
}
