//! DescribeTopicPartitions (KIP-966): describes topics and their partitions, ordered by topic name. The results are
//! paginated with a cursor.

use crate::Broker;
use crate::request::caller::Caller;
use crate::request::liveness::{has_suspect_brokers, reply_without_suspects};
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
use types::ErrorCode;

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

fn build_reply(
    broker: &Broker,
    caller: &Caller,
    request: &DescribeTopicPartitionsRequest<'_>,
) -> Reply {
    let image = broker.context.image();
    let from = request.cursor.as_ref().map_or((String::new(), 0), |c| {
        (c.topic_name.to_string(), c.partition_index)
    });
    let all: BTreeSet<String> = if request.topics.is_empty() {
        image.topics().names().map(str::to_owned).collect()
    } else {
        request
            .topics
            .iter()
            .map(|topic| topic.name.to_string())
            .collect()
    };
    // An unauthorized topic gets an error if it was requested by name, and is omitted otherwise.
    let is_named = !request.topics.is_empty();
    let (all, denied): (BTreeSet<String>, BTreeSet<String>) =
        all.into_iter().partition(|name| match is_named {
            true => caller
                .check(Operation::Describe, Resource::topic(name))
                .is_ok(),
            false => caller.is_authorized(Operation::Describe, Resource::topic(name)),
        });
    if from.1 < 0
        || (request.cursor.is_some() && !request.topics.is_empty() && !all.contains(&from.0))
    {
        return caller.reply_now(&invalid_cursor_response(request));
    }
    let limit = request.response_partition_limit.clamp(
        1,
        broker
            .context
            .config
            .max_request_partition_size_limit
            .max(1),
    );
    let mut page = ResponsePage {
        remaining_partitions: usize::try_from(limit).unwrap_or(1),
        response: DescribeTopicPartitionsResponse::default(),
    };
    for name in all.range(from.0.clone()..) {
        let first = if *name == from.0 { from.1 } else { 0 };
        if page.is_full(name, first) {
            break;
        }
        match image.topics().by_name(name) {
            Some(topic) => page.add_topic(broker, &image, topic, first),
            // Skip a missing topic when listing all topics. A missing topic that the client requested by name gets an
            // error instead.
            None if request.topics.is_empty() => {}
            None => page.add_unknown(name),
        }
        if page.response.next_cursor.is_some() {
            break;
        }
    }
    if is_named && request.cursor.is_none() {
        page.response.topics.extend(denied.into_iter().map(|name| {
            DescribeTopicPartitionsResponseTopic {
                error_code: ErrorCode::TopicAuthorizationFailed.code(),
                is_internal: metadata::is_internal_topic(&name),
                name: Some(Cow::Owned(name)),
                ..DescribeTopicPartitionsResponseTopic::default()
            }
        }));
    }
    let allowed = page.response.topics.iter_mut();
    for topic in
        allowed.filter(|topic| topic.error_code != ErrorCode::TopicAuthorizationFailed.code())
    {
        let name = topic.name.as_deref().unwrap_or_default();
        topic.topic_authorized_operations = caller.authorized_operations(Resource::topic(name));
    }
    caller.reply_now(&page.response)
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
    fn is_full(&mut self, name: &str, partition_index: i32) -> bool {
        if self.remaining_partitions == 0 {
            self.response.next_cursor = Some(Cursor {
                topic_name: Cow::Owned(name.to_owned()),
                partition_index,
                ..Cursor::default()
            });
        }
        self.remaining_partitions == 0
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

    fn add_topic(
        &mut self,
        broker: &Broker,
        image: &MetadataImage,
        topic: &TopicImage,
        first: i32,
    ) {
        let mut partitions = Vec::new();
        for (index, partition) in topic.partitions_from(first) {
            if self.is_full(topic.name(), index) {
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

fn describe_partition(
    image: &MetadataImage,
    index: i32,
    partition: &PartitionRegistration,
) -> DescribeTopicPartitionsResponsePartition {
    let leaderless = !image.is_alive(partition.leader);
    let code = if leaderless {
        ErrorCode::LeaderNotAvailable
    } else {
        ErrorCode::None
    };
    let ids = |nodes: &[types::NodeId]| nodes.iter().map(|node| node.0).collect::<Vec<_>>();
    DescribeTopicPartitionsResponsePartition {
        error_code: code.code(),
        partition_index: index,
        leader_id: partition.leader.0,
        leader_epoch: partition.leader_epoch.0,
        replica_nodes: ids(&partition.replicas),
        isr_nodes: ids(&partition.isr),
        eligible_leader_replicas: Some(ids(&partition.elr)),
        last_known_elr: Some(ids(&partition.last_known_elr)),
        offline_replicas: image
            .offline_replicas(partition)
            .into_iter()
            .map(|node| node.0)
            .collect(),
        ..DescribeTopicPartitionsResponsePartition::default()
    }
}
