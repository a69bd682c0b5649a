//! DescribeTopicPartitions (KIP-966): describes topics and their partitions, ordered by topic name. The results are
//! paginated with a cursor.

use crate::Broker;
use crate::api::liveness::{has_suspect_brokers, reply_without_suspects};
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use metadata::{MetadataImage, PartitionRegistration, TopicImage};
use network::Reply;
use protocol::messages::describe_topic_partitions_request::DescribeTopicPartitionsRequest;
use protocol::messages::describe_topic_partitions_response::{
    Cursor, DescribeTopicPartitionsResponse, DescribeTopicPartitionsResponsePartition,
    DescribeTopicPartitionsResponseTopic,
};
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;
use types::{ErrorCode, NodeId};

pub(crate) fn handle(
    broker: &Arc<Broker>,
    caller: &Caller,
    request: DescribeTopicPartitionsRequest<'_>,
) -> Reply {
    if !has_suspect_brokers(broker) {
        return build_reply(broker, caller, &request);
    }

    let request = request.into_owned();
    reply_without_suspects(broker, caller, move |broker, caller| {
        build_reply(broker, caller, &request)
    })
}

/// Responds with one page of the requested topics, or of all topics if the request names none.
fn build_reply(
    broker: &Broker,
    caller: &Caller,
    request: &DescribeTopicPartitionsRequest<'_>,
) -> Reply {
    let image = broker.context.image();
    let names_topics = !request.topics.is_empty();
    let (allowed, denied) = authorize_topics(caller, &image, request);

    let (start_topic, start_partition) = match &request.cursor {
        Some(cursor) => (&*cursor.topic_name, cursor.partition_index),
        None => ("", 0),
    };
    let is_foreign_cursor =
        request.cursor.is_some() && names_topics && !allowed.contains(start_topic);
    if start_partition < 0 || is_foreign_cursor {
        return caller.reply_now(&invalid_cursor_response(request));
    }

    let mut page = ResponsePage::new(broker, request.response_partition_limit);
    let remaining_names = allowed.range(start_topic.to_owned()..);
    page.fill(broker, &image, request, remaining_names);

    let mut response = page.response;
    for topic in &mut response.topics {
        let name = topic.name.as_deref().unwrap_or_default();
        topic.topic_authorized_operations = caller.authorized_operations(Resource::topic(name));
    }

    // An unauthorized topic gets an error on the first page if it was requested by name, and is omitted otherwise.
    if names_topics && request.cursor.is_none() {
        response.topics.extend(denied.into_iter().map(denied_topic));
    }

    caller.reply_now(&response)
}

/// Returns the names of the requested topics that the caller may describe, and the names of the others.
fn authorize_topics(
    caller: &Caller,
    image: &MetadataImage,
    request: &DescribeTopicPartitionsRequest<'_>,
) -> (BTreeSet<String>, BTreeSet<String>) {
    if request.topics.is_empty() {
        let all_names = image.topics().names().map(str::to_owned);
        return all_names.partition(|name| caller.can_describe(name));
    }

    // Unlike `can_describe`, `check` records its decision in the audit log.
    let names: BTreeSet<String> = request
        .topics
        .iter()
        .map(|topic| topic.name.to_string())
        .collect();
    names.into_iter().partition(|name| {
        caller
            .check(Operation::Describe, Resource::topic(name))
            .is_ok()
    })
}

fn denied_topic(name: String) -> DescribeTopicPartitionsResponseTopic<'static> {
    DescribeTopicPartitionsResponseTopic {
        error_code: ErrorCode::TopicAuthorizationFailed.code(),
        is_internal: metadata::is_internal_topic(&name),
        name: Some(Cow::Owned(name)),
        ..DescribeTopicPartitionsResponseTopic::default()
    }
}

/// Builds the response for an invalid cursor, meaning one that does not point to a partition of a requested topic. The
/// response has an error for each requested topic, in request order.
fn invalid_cursor_response<'a>(
    request: &'a DescribeTopicPartitionsRequest<'_>,
) -> DescribeTopicPartitionsResponse<'a> {
    let topics = request
        .topics
        .iter()
        .map(|topic| DescribeTopicPartitionsResponseTopic {
            error_code: ErrorCode::InvalidRequest.code(),
            name: Some(Cow::Borrowed(&*topic.name)),
            ..DescribeTopicPartitionsResponseTopic::default()
        });
    DescribeTopicPartitionsResponse {
        topics: topics.collect(),
        ..DescribeTopicPartitionsResponse::default()
    }
}

struct ResponsePage {
    remaining_partitions: usize,
    response: DescribeTopicPartitionsResponse<'static>,
}

impl ResponsePage {
    /// Creates an empty page with room for `requested_limit` partitions, within the broker's limit, and at least one.
    fn new(broker: &Broker, requested_limit: i32) -> Self {
        let broker_limit = broker.context.config.max_request_partition_size_limit;
        let limit = requested_limit.clamp(1, broker_limit.max(1));

        Self {
            remaining_partitions: usize::try_from(limit).unwrap_or(1),
            response: DescribeTopicPartitionsResponse::default(),
        }
    }

    /// Adds the topics in `names` until the page is full. The topic of the request's cursor starts at its partition.
    fn fill<'n>(
        &mut self,
        broker: &Broker,
        image: &MetadataImage,
        request: &DescribeTopicPartitionsRequest<'_>,
        names: impl Iterator<Item = &'n String>,
    ) {
        let names_topics = !request.topics.is_empty();

        for name in names {
            let first_partition = match &request.cursor {
                Some(cursor) if cursor.topic_name == name.as_str() => cursor.partition_index,
                Some(_) | None => 0,
            };
            if self.is_full() {
                self.set_next_cursor(name, first_partition);
                return;
            }

            match image.topics().by_name(name) {
                Some(topic) => self.add_topic(broker, image, topic, first_partition),
                None if names_topics => self.add_unknown(name),
                None => {}
            }

            let ends_inside_topic = self.response.next_cursor.is_some();
            if ends_inside_topic {
                return;
            }
        }
    }

    fn is_full(&self) -> bool {
        self.remaining_partitions == 0
    }

    /// Ends the page, and names the partition with which the next page starts.
    fn set_next_cursor(&mut self, name: &str, partition_index: i32) {
        self.response.next_cursor = Some(Cursor {
            topic_name: Cow::Owned(name.to_owned()),
            partition_index,
            ..Cursor::default()
        });
    }

    fn add_unknown(&mut self, name: &str) {
        let code = match metadata::check_topic_name(name) {
            Ok(()) => ErrorCode::UnknownTopicOrPartition,
            Err(_) => ErrorCode::InvalidTopicException,
        };

        self.response
            .topics
            .push(DescribeTopicPartitionsResponseTopic {
                error_code: code.code(),
                name: Some(Cow::Owned(name.to_owned())),
                is_internal: metadata::is_internal_topic(name),
                ..DescribeTopicPartitionsResponseTopic::default()
            });
    }

    /// Adds a topic with its partitions from `first_partition` on. Sets the cursor if they do not all fit.
    fn add_topic(
        &mut self,
        broker: &Broker,
        image: &MetadataImage,
        topic: &TopicImage,
        first_partition: i32,
    ) {
        let mut partitions = Vec::new();
        for (index, partition) in topic.partitions_from(first_partition) {
            if self.is_full() {
                self.set_next_cursor(topic.name(), index);
                break;
            }

            partitions.push(describe_partition(image, index, partition));
            self.remaining_partitions -= 1;
        }

        self.response
            .topics
            .push(DescribeTopicPartitionsResponseTopic {
                name: Some(Cow::Owned(topic.name().to_string())),
                topic_id: topic.id(),
                is_internal: broker.context.is_reported_as_internal(topic.name()),
                partitions,
                ..DescribeTopicPartitionsResponseTopic::default()
            });
    }
}

/// Converts a partition's registration to its response entry.
fn describe_partition(
    image: &MetadataImage,
    index: i32,
    partition: &PartitionRegistration,
) -> DescribeTopicPartitionsResponsePartition {
    let code = if image.is_alive(partition.leader) {
        ErrorCode::None
    } else {
        ErrorCode::LeaderNotAvailable
    };

    DescribeTopicPartitionsResponsePartition {
        error_code: code.code(),
        partition_index: index,
        leader_id: partition.leader.0,
        leader_epoch: partition.leader_epoch.0,
        replica_nodes: node_ids(&partition.replicas),
        isr_nodes: node_ids(&partition.isr),
        eligible_leader_replicas: Some(node_ids(&partition.elr)),
        last_known_elr: Some(node_ids(&partition.last_known_elr)),
        offline_replicas: node_ids(&image.offline_replicas(partition)),
        ..DescribeTopicPartitionsResponsePartition::default()
    }
}

fn node_ids(nodes: &[NodeId]) -> Vec<i32> {
    nodes.iter().map(|node| node.0).collect()
}
