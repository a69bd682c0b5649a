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
use types::{ErrorCode, Refusal};

pub(crate) fn handle(manager: &ReplicaManager, caller: &Caller, request: &DescribeProducersRequest<'_>) -> Reply {
    let topics = request.topics.iter().map(|topic| {
        let invalid = |why| Refusal::new(ErrorCode::InvalidTopicException, why);
        let refused = caller
            .check(Operation::Read, Resource::topic(&topic.name))
            .and_then(|()| metadata::check_topic_name(&topic.name).map_err(invalid))
            .err();
        let partitions = topic.partition_indexes.iter().map(|&index| {
            let found = match &refused {
                Some(refusal) => Err(refusal.clone()),
                None => manager.partition_by_name(&topic.name, index).map(|partition| partition.active_producers()),
            };
            partition_answer(index, found)
        });
        TopicResponse { name: Cow::Borrowed(&topic.name), partitions: partitions.collect(), ..TopicResponse::default() }
    });
    caller.now(&DescribeProducersResponse { topics: topics.collect(), ..DescribeProducersResponse::default() })
}

fn partition_answer(partition_index: i32, found: Result<Vec<ProducerState>, Refusal>) -> PartitionResponse<'static> {
    match found {
        Ok(active_producers) => PartitionResponse { partition_index, active_producers, ..PartitionResponse::default() },
        Err(refusal) => PartitionResponse {
            partition_index,
            error_code: refusal.code.code(),
            error_message: Some(refusal.message),
            ..PartitionResponse::default()
        },
    }
}
