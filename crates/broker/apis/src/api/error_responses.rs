//! Builds error responses for the APIs in which Kafka repeats the top-level error for each requested item. Kafka's
//! tools read the reason from these per-item entries.

use protocol::messages::alter_partition_reassignments_request::AlterPartitionReassignmentsRequest;
use protocol::messages::alter_partition_reassignments_response::{
    AlterPartitionReassignmentsResponse, ReassignablePartitionResponse, ReassignableTopicResponse,
};
use protocol::messages::describe_client_quotas_request::DescribeClientQuotasRequest;
use protocol::messages::describe_client_quotas_response::DescribeClientQuotasResponse;
use protocol::messages::describe_user_scram_credentials_request::DescribeUserScramCredentialsRequest;
use protocol::messages::describe_user_scram_credentials_response::{
    DescribeUserScramCredentialsResponse, DescribeUserScramCredentialsResult,
};
use protocol::messages::elect_leaders_request::ElectLeadersRequest;
use protocol::messages::elect_leaders_response::ElectLeadersResponse;
use protocol::wire::Request;
use std::borrow::Cow;
use types::ApiError;

pub(super) fn elect_leaders(
    request: &ElectLeadersRequest<'_>,
    version: i16,
    error: &ApiError,
) -> ElectLeadersResponse<'static> {
    // Version 0 has no top-level error code, only per-partition ones.
    let error_code = if version > 0 { error.code.code() } else { 0 };
    ElectLeadersResponse {
        error_code,
        ..request.error_response(0, error)
    }
}

/// Builds an AlterPartitionReassignments error response that repeats the error for each requested partition.
pub(super) fn alter_reassignments(
    request: &AlterPartitionReassignmentsRequest<'_>,
    error: &ApiError,
) -> AlterPartitionReassignmentsResponse<'static> {
    let error_code = error.code.code();
    let error_message = Some(error.message.clone());

    let mut responses = Vec::new();
    for topic in &request.topics {
        let partitions = topic
            .partitions
            .iter()
            .map(|partition| ReassignablePartitionResponse {
                partition_index: partition.partition_index,
                error_code,
                error_message: error_message.clone(),
                ..ReassignablePartitionResponse::default()
            });

        responses.push(ReassignableTopicResponse {
            name: Cow::Owned(topic.name.to_string()),
            partitions: partitions.collect(),
            ..ReassignableTopicResponse::default()
        });
    }

    AlterPartitionReassignmentsResponse {
        responses,
        error_code,
        error_message,
        ..AlterPartitionReassignmentsResponse::default()
    }
}

/// Builds a DescribeUserScramCredentials error response. It has one error result per requested user, and omits the user
/// names.
pub(super) fn describe_scram(
    request: &DescribeUserScramCredentialsRequest<'_>,
    error: &ApiError,
) -> DescribeUserScramCredentialsResponse<'static> {
    let error_code = error.code.code();
    let error_message = Some(error.message.clone());

    let user_count = request.users.as_ref().map_or(0, Vec::len);
    let user_result = DescribeUserScramCredentialsResult {
        error_code,
        error_message: error_message.clone(),
        ..DescribeUserScramCredentialsResult::default()
    };

    DescribeUserScramCredentialsResponse {
        results: vec![user_result; user_count],
        error_code,
        error_message,
        ..DescribeUserScramCredentialsResponse::default()
    }
}

/// Builds a DescribeClientQuotas error response. Its `entries` field is null, because an empty list would mean that no
/// quotas exist.
pub(super) fn describe_quotas(
    request: &DescribeClientQuotasRequest<'_>,
    error: &ApiError,
) -> DescribeClientQuotasResponse<'static> {
    DescribeClientQuotasResponse {
        entries: None,
        ..request.error_response(1, error)
    }
}
