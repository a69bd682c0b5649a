//! DescribeProducers (KIP-664): the producer state that a partition retains.

use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use network::Reply;
use partition::ReplicaManager;
use protocol::messages::describe_producers_request::DescribeProducersRequest;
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
    let topics = request.topics.iter().map(|topic| {
        let invalid = |reason| ApiError::new(ErrorCode::InvalidTopicException, reason);
        let auth_error = caller
            .check(Operation::Read, Resource::topic(&topic.name))
            .and_then(|()| metadata::check_topic_name(&topic.name).map_err(invalid))
            .err();
        let partitions = topic.partition_indexes.iter().map(|&index| {
            let found = match &auth_error {
                Some(error) => Err(error.clone()),
                None => manager
                    .partition_by_name(&topic.name, index)
                    .map(|partition| partition.active_producers()),
            };
            partition_response(index, found)
        });
        TopicResponse {
            name: Cow::Borrowed(&topic.name),
            partitions: partitions.collect(),
            ..TopicResponse::default()
        }
    });
    caller.reply_now(&DescribeProducersResponse {
        topics: topics.collect(),
        ..DescribeProducersResponse::default()
    })
}

fn partition_response(
    partition_index: i32,
    found: Result<Vec<ProducerState>, ApiError>,
) -> PartitionResponse<'static> {
    match found {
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
