//! DescribeProducers (KIP-664): the producer state that a partition retains.

use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use network::Reply;
use partition::ReplicaManager;
use protocol::messages::describe_producers_request::{DescribeProducersRequest, TopicRequest};
use protocol::messages::describe_producers_response::{
    DescribeProducersResponse, PartitionResponse, ProducerState, TopicResponse,
};
use std::borrow::Cow;
use types::{ApiError, ErrorCode};

pub(crate) fn handle(
    manager: &ReplicaManager,
    caller: &Caller,
    request: &DescribeProducersRequest<'_>,
) -> Reply {
    let topics = request
        .topics
        .iter()
        .map(|topic| describe_topic(manager, caller, topic));

    caller.reply_now(&DescribeProducersResponse {
        topics: topics.collect(),
        ..DescribeProducersResponse::default()
    })
}

/// Describes the active producers of each requested partition. An error of the topic is repeated for each partition.
fn describe_topic<'r>(
    manager: &ReplicaManager,
    caller: &Caller,
    topic: &'r TopicRequest<'_>,
) -> TopicResponse<'r> {
    let topic_check = check_topic(caller, &topic.name);

    let partitions = topic.partition_indexes.iter().map(|&index| {
        let partition = topic_check
            .clone()
            .and_then(|()| manager.partition_by_name(&topic.name, index));
        partition_response(
            index,
            partition.map(|partition| partition.active_producers()),
        )
    });

    TopicResponse {
        name: Cow::Borrowed(&topic.name),
        partitions: partitions.collect(),
        ..TopicResponse::default()
    }
}

/// Checks that the caller may read the topic, and that its name is valid.
fn check_topic(caller: &Caller, name: &str) -> Result<(), ApiError> {
    caller.check(Operation::Read, Resource::topic(name))?;
    metadata::check_topic_name(name)
        .map_err(|error| ApiError::new(ErrorCode::InvalidTopicException, error.to_string()))
}

fn partition_response(
    partition_index: i32,
    producers: Result<Vec<ProducerState>, ApiError>,
) -> PartitionResponse<'static> {
    match producers {
        Ok(active_producers) => PartitionResponse {
            partition_index,
            active_producers,
            ..PartitionResponse::default()
        },
        Err(error) => PartitionResponse {
            partition_index,
            error_code: error.code.code(),
            error_message: Some(error.message),
            ..PartitionResponse::default()
        },
    }
}
