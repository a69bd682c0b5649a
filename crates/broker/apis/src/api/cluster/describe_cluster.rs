//! DescribeCluster (KIP-700, KIP-919, KIP-1073): the cluster ID, and either the brokers' endpoints on this listener or
//! the controllers.

use crate::Broker;
use crate::request::authorization::SQL_TOPIC;
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use network::Reply;
use node_context::NodeEndpoint;
use protocol::custom_tagged_fields::{
    BROKER_HISTORY_TAG, NODE_CLOCK_TAG, NODE_VERSION_TAG, SQL_SERVER_TAG,
};
use protocol::messages::describe_cluster_request::DescribeClusterRequest;
use protocol::messages::describe_cluster_response::{
    DescribeClusterBroker, DescribeClusterResponse,
};
use protocol::wire::UnknownTags;
use std::borrow::Cow;
use types::{ApiError, ErrorCode};

const ENDPOINT_TYPE_BROKER: i8 = 1;
const ENDPOINT_TYPE_CONTROLLER: i8 = 2;
/// The sentinel for authorized operations that the client did not ask for.
const AUTHORIZED_OPERATIONS_OMITTED: i32 = i32::MIN;

/// Describes the controllers on a controller listener, and the brokers on any other listener.
pub(crate) fn handle(broker: &Broker, caller: &Caller, request: &DescribeClusterRequest) -> Reply {
    let context = &broker.context;

    let endpoint_type = if caller.is_on_controller_listener() {
        ENDPOINT_TYPE_CONTROLLER
    } else {
        ENDPOINT_TYPE_BROKER
    };
    if request.endpoint_type != endpoint_type {
        let error = endpoint_type_error(request.endpoint_type, caller.version());
        return caller.reply_error(request, &error);
    }

    let image = context.image();
    // Clients cannot reach the controllers through a broker listener. They get a broker as the controller instead,
    // which forwards their requests.
    let (endpoints, controller_id) = if endpoint_type == ENDPOINT_TYPE_BROKER {
        let brokers = context.endpoints(&image, caller.listener(), request.include_fenced_brokers);
        (brokers, context.any_alive_broker(&image))
    } else {
        (context.controller_endpoints(), context.quorum_leader())
    };

    let cluster_authorized_operations = if request.include_cluster_authorized_operations {
        caller.cluster_operations()
    } else {
        AUTHORIZED_OPERATIONS_OMITTED
    };

    caller.reply_now(&DescribeClusterResponse {
        endpoint_type,
        cluster_id: Cow::Owned(context.cluster_id.clone()),
        controller_id: controller_id.0,
        cluster_authorized_operations,
        brokers: endpoints.into_iter().map(describe_endpoint).collect(),
        unknown_tags: requested_tags(broker, caller, request),
        ..DescribeClusterResponse::default()
    })
}

/// Returns the error for a requested endpoint type that this listener does not describe.
fn endpoint_type_error(requested_type: i8, version: i16) -> ApiError {
    if !matches!(
        requested_type,
        ENDPOINT_TYPE_BROKER | ENDPOINT_TYPE_CONTROLLER
    ) {
        let reason =
            format!("endpoint type {requested_type} is neither 1 (brokers) nor 2 (controllers)");
        return ApiError::new(ErrorCode::UnsupportedEndpointType, reason);
    }

    // Version 0 has no endpoint type field, so it reports the wrong endpoint type as INVALID_REQUEST
    // instead of MISMATCHED_ENDPOINT_TYPE.
    let code = if version == 0 {
        ErrorCode::InvalidRequest
    } else {
        ErrorCode::MismatchedEndpointType
    };
    let reason = "mismatched endpoint type: ask a broker to describe brokers, \
                  and a controller to describe controllers";
    ApiError::new(code, reason)
}

fn describe_endpoint(endpoint: NodeEndpoint) -> DescribeClusterBroker<'static> {
    DescribeClusterBroker {
        broker_id: endpoint.node.0,
        host: Cow::Owned(endpoint.host),
        port: endpoint.port,
        rack: endpoint.rack.map(Cow::Owned),
        is_fenced: endpoint.fenced,
        ..DescribeClusterBroker::default()
    }
}

/// Returns the response to each of Thalweg's own tagged fields that the request sets.
fn requested_tags(
    broker: &Broker,
    caller: &Caller,
    request: &DescribeClusterRequest,
) -> UnknownTags {
    let mut tags = UnknownTags::default();

    if request.unknown_tags.get(SQL_SERVER_TAG).is_some() {
        let has_sql_topic = broker.context.image().topics().by_name(SQL_TOPIC).is_some();
        let url = broker.sql_server_url.get().map_or("", String::as_str);

        let mut value = vec![u8::from(has_sql_topic)];
        value.extend_from_slice(url.as_bytes());
        tags.push(SQL_SERVER_TAG, value);
    }

    if request.unknown_tags.get(NODE_VERSION_TAG).is_some() {
        tags.push(NODE_VERSION_TAG, env!("CARGO_PKG_VERSION").into());
    }

    if request.unknown_tags.get(NODE_CLOCK_TAG).is_some() {
        // Not the cluster's time, or a wrong clock could come back to its node as another's vote.
        let own_time = broker.context.clock.wall_time();
        tags.push(NODE_CLOCK_TAG, own_time.0.to_be_bytes().into());
    }

    if let Some(value) = request.unknown_tags.get(BROKER_HISTORY_TAG)
        && let Some(period_bytes) = value.first_chunk()
    {
        let period_ms = i64::from_be_bytes(*period_bytes);
        let history = if caller.is_authorized(Operation::Describe, Resource::CLUSTER) {
            broker.sample_history.last(period_ms).encode()
        } else {
            Vec::new()
        };
        tags.push(BROKER_HISTORY_TAG, history);
    }

    tags
}
