//! DescribeCluster (KIP-700, KIP-919, KIP-1073): the cluster ID, and either the brokers' endpoints on this listener or
//! the controllers.

use crate::Broker;
use crate::request::authorization::SQL_TOPIC;
use crate::request::caller::Caller;
use authorizer::{Operation, Resource};
use network::Reply;
use protocol::custom_tagged_fields::{BROKER_HISTORY_TAG, NODE_VERSION_TAG, SQL_SERVER_TAG};
use protocol::messages::describe_cluster_request::DescribeClusterRequest;
use protocol::messages::describe_cluster_response::{
    DescribeClusterBroker, DescribeClusterResponse,
};
use protocol::wire::UnknownTags;
use std::borrow::Cow;
use types::{ApiError, ErrorCode};

const ENDPOINT_TYPE_BROKER: i8 = 1;
const ENDPOINT_TYPE_CONTROLLER: i8 = 2;

pub(crate) fn handle(broker: &Broker, caller: &Caller, request: &DescribeClusterRequest) -> Reply {
    let context = &broker.context;
    let endpoint_type = if caller.is_on_controller_listener() {
        ENDPOINT_TYPE_CONTROLLER
    } else {
        ENDPOINT_TYPE_BROKER
    };
    if request.endpoint_type != endpoint_type {
        let (code, reason) = match request.endpoint_type {
            ENDPOINT_TYPE_BROKER | ENDPOINT_TYPE_CONTROLLER => (
                // Version 0 has no endpoint type field, so it reports the wrong endpoint type as INVALID_REQUEST
                // instead of MISMATCHED_ENDPOINT_TYPE.
                if caller.version() == 0 { ErrorCode::InvalidRequest } else { ErrorCode::MismatchedEndpointType },
                "mismatched endpoint type: ask a broker to describe brokers, and a controller to describe controllers"
                    .to_owned(),
            ),
            other => (
                ErrorCode::UnsupportedEndpointType,
                format!("endpoint type {other} is neither 1 (brokers) nor 2 (controllers)"),
            ),
        };
        return caller.reply_error(request, &ApiError::new(code, reason));
    }
    let image = context.image();
    let brokers = if endpoint_type == ENDPOINT_TYPE_BROKER {
        context.endpoints(&image, caller.listener(), request.include_fenced_brokers)
    } else {
        context.controller_endpoints()
    };
    let controller_id = if endpoint_type == ENDPOINT_TYPE_BROKER {
        context.any_alive_broker(&image)
    } else {
        context.quorum_leader()
    };
    caller.reply_now(&DescribeClusterResponse {
        endpoint_type,
        cluster_id: Cow::Owned(context.cluster_id.clone()),
        controller_id: controller_id.0,
        cluster_authorized_operations: if request.include_cluster_authorized_operations {
            caller.cluster_operations()
        } else {
            i32::MIN
        },
        brokers: brokers
            .into_iter()
            .map(|endpoint| DescribeClusterBroker {
                broker_id: endpoint.node.0,
                host: Cow::Owned(endpoint.host),
                port: endpoint.port,
                rack: endpoint.rack.map(Cow::Owned),
                is_fenced: endpoint.fenced,
                ..DescribeClusterBroker::default()
            })
            .collect(),
        unknown_tags: requested_tags(broker, caller, request),
        ..DescribeClusterResponse::default()
    })
}

fn requested_tags(
    broker: &Broker,
    caller: &Caller,
    request: &DescribeClusterRequest,
) -> UnknownTags {
    let mut tags = UnknownTags::default();
    if request.unknown_tags.get(SQL_SERVER_TAG).is_some() {
        let mut value = vec![u8::from(
            broker.context.image().topics().by_name(SQL_TOPIC).is_some(),
        )];
        value.extend_from_slice(
            broker
                .sql_server_url
                .get()
                .map_or("", String::as_str)
                .as_bytes(),
        );
        tags.push(SQL_SERVER_TAG, value);
    }
    if request.unknown_tags.get(NODE_VERSION_TAG).is_some() {
        tags.push(NODE_VERSION_TAG, env!("CARGO_PKG_VERSION").into());
    }
    if let Some(period_ms) = request
        .unknown_tags
        .get(BROKER_HISTORY_TAG)
        .and_then(<[u8]>::first_chunk)
    {
        let is_allowed = caller.is_authorized(Operation::Describe, Resource::CLUSTER);
        let history = is_allowed.then(|| {
            broker
                .sample_history
                .last(i64::from_be_bytes(*period_ms))
                .encode()
        });
        tags.push(BROKER_HISTORY_TAG, history.unwrap_or_default());
    }
    tags
}
