//! The proxy's routes and OpenAPI document.

use crate::consumers::handlers as instances;
use crate::reply::{JSON_CONTENT_TYPE, ProxyError, Reply, V2_CONTENT_TYPE, V2Error};
use crate::v2::{self, V2Request};
use crate::v3::V3Request;
use crate::{events, partition_read, produce};
use axum::Router;
use axum::http::Uri;
use axum::response::{IntoResponse, Response};
use schema_formats::openapi::{Endpoint, build_document as describe};
use schema_registry::DocumentedRouter;
use serde_json::{Value, json};

const V2_JSON: &[&str] = &[V2_CONTENT_TYPE];
const V3_JSON: &[&str] = &[JSON_CONTENT_TYPE];
/// Content types of the v2 API. Each selects the format in which both keys and values are embedded in the JSON body.
const EMBEDDED_CONTENT_TYPES: &[&str] = &[
    "application/vnd.kafka.binary.v2+json",
    "application/vnd.kafka.json.v2+json",
    "application/vnd.kafka.avro.v2+json",
    "application/vnd.kafka.jsonschema.v2+json",
    "application/vnd.kafka.protobuf.v2+json",
];

/// The attributes of an ACL.
const ACL_ATTRIBUTES: &[&str] = &[
    "resource_type",
    "resource_name",
    "pattern_type",
    "principal",
    "host",
    "operation",
    "permission",
];

/// Returns the router of both APIs.
pub(crate) fn router() -> Router {
    let wrong_method = async |uri: Uri| routing_error(&uri, ProxyError::method_not_allowed());
    let not_found = async |uri: Uri| routing_error(&uri, ProxyError::not_found());

    routes().into_router(wrong_method).fallback(not_found)
}

/// Returns `error` with the content type of the API that `uri` belongs to.
fn routing_error(uri: &Uri, error: ProxyError) -> Response {
    match uri.path().split('/').nth(1) {
        Some("v3") => error.into_response(),
        _ => V2Error::from(error).into_response(),
    }
}

#[rustfmt::skip] // one endpoint per line
fn routes() -> DocumentedRouter {
    DocumentedRouter::default()
        .route(v2::check_running, Endpoint::new("GET", "/", "Checks that the proxy is running").with_response("Anything", V2_JSON))
        .route(V2Request::list_brokers, Endpoint::new("GET", "/brokers", "Lists broker IDs").with_response("Anything", V2_JSON))
        .route(V2Request::list_topics, Endpoint::new("GET", "/topics", "Lists topics").with_response("Names", V2_JSON))
        .route(V2Request::get_topic, Endpoint::new("GET", "/topics/{topic}", "Shows a topic").with_response("Anything", V2_JSON))
        .route(V2Request::produce_to_topic, Endpoint::new("POST", "/topics/{topic}", "Produces records").with_request_body("Records", EMBEDDED_CONTENT_TYPES).with_response("Offsets", V2_JSON))
        .route(V2Request::list_partitions, Endpoint::new("GET", "/topics/{topic}/partitions", "Lists partitions").with_response("Anything", V2_JSON))
        .route(V2Request::get_partition, Endpoint::new("GET", "/topics/{topic}/partitions/{partition}", "Shows a partition").with_response("Anything", V2_JSON))
        .route(V2Request::produce_to_partition, Endpoint::new("POST", "/topics/{topic}/partitions/{partition}", "Produces records to one partition").with_request_body("Records", EMBEDDED_CONTENT_TYPES).with_response("Offsets", V2_JSON))
        .route(V2Request::get_offsets, Endpoint::new("GET", "/topics/{topic}/partitions/{partition}/offsets", "Shows a partition's start and end offsets").with_response("Anything", V2_JSON))
        .route(partition_read::read_records, Endpoint::new("GET", "/topics/{topic}/partitions/{partition}/records", "Reads records from an offset or a timestamp, without a consumer instance").with_query_params(&["offset", "timestamp:integer", "count:integer", "max_bytes:integer", "timeout:integer", "isolation_level", "format"]).with_response("RecordPage", EMBEDDED_CONTENT_TYPES))
        .route(instances::create, Endpoint::new("POST", "/consumers/{group}", "Creates a consumer instance").with_request_body("Consumer", V2_JSON).with_response("Anything", V2_JSON))
        .route(instances::delete, Endpoint::new("DELETE", "/consumers/{group}/instances/{instance}", "Deletes a consumer instance"))
        .route(instances::get_records, Endpoint::new("GET", "/consumers/{group}/instances/{instance}/records", "Fetches records").with_query_params(&["timeout:integer", "max_bytes:integer"]).with_response("Anything", EMBEDDED_CONTENT_TYPES))
        .route(instances::get_subscription, Endpoint::new("GET", "/consumers/{group}/instances/{instance}/subscription", "Shows the subscribed topics").with_response("Anything", V2_JSON))
        .route(instances::subscribe, Endpoint::new("POST", "/consumers/{group}/instances/{instance}/subscription", "Subscribes to topics").with_request_body("Subscription", V2_JSON))
        .route(instances::unsubscribe, Endpoint::new("DELETE", "/consumers/{group}/instances/{instance}/subscription", "Unsubscribes from all topics"))
        .route(instances::get_assignments, Endpoint::new("GET", "/consumers/{group}/instances/{instance}/assignments", "Shows the assigned partitions").with_response("Partitions", V2_JSON))
        .route(instances::assign, Endpoint::new("POST", "/consumers/{group}/instances/{instance}/assignments", "Assigns partitions to the consumer").with_request_body("Partitions", V2_JSON))
        .route(instances::seek, Endpoint::new("POST", "/consumers/{group}/instances/{instance}/positions", "Seeks to the given offsets").with_request_body("Places", V2_JSON))
        .route(instances::seek_to_beginning, Endpoint::new("POST", "/consumers/{group}/instances/{instance}/positions/beginning", "Seeks to the beginning of partitions").with_request_body("Partitions", V2_JSON))
        .route(instances::seek_to_end, Endpoint::new("POST", "/consumers/{group}/instances/{instance}/positions/end", "Seeks to the end of partitions").with_request_body("Partitions", V2_JSON))
        .route(instances::get_offsets, Endpoint::new("GET", "/consumers/{group}/instances/{instance}/offsets", "Shows committed offsets").with_response("Places", V2_JSON))
        .route(instances::commit, Endpoint::new("POST", "/consumers/{group}/instances/{instance}/offsets", "Commits the given offsets, or all consumed offsets if there is no body").with_request_body("Places", V2_JSON).with_response("Anything", V2_JSON))
        .route(V3Request::list_clusters, Endpoint::new("GET", "/v3/clusters", "Lists clusters (always one)").with_response("Resource", V3_JSON))
        .route(V3Request::get_cluster, Endpoint::new("GET", "/v3/clusters/{cluster}", "Shows the cluster").with_response("Resource", V3_JSON))
        .route(V3Request::list_brokers, Endpoint::new("GET", "/v3/clusters/{cluster}/brokers", "Lists brokers").with_response("Resource", V3_JSON))
        .route(V3Request::get_broker, Endpoint::new("GET", "/v3/clusters/{cluster}/brokers/{broker}", "Shows a broker").with_response("Resource", V3_JSON))
        .route(V3Request::list_configs, Endpoint::new("GET", "/v3/clusters/{cluster}/brokers/{broker}/configs", "Lists the configs of a broker").with_response("Resource", V3_JSON))
        .route(V3Request::get_config, Endpoint::new("GET", "/v3/clusters/{cluster}/brokers/{broker}/configs/{name}", "Shows a config of a broker").with_response("Resource", V3_JSON))
        .route(V3Request::set_config, Endpoint::new("PUT", "/v3/clusters/{cluster}/brokers/{broker}/configs/{name}", "Sets a config of a broker").with_request_body("Value", V3_JSON))
        .route(V3Request::reset_config, Endpoint::new("DELETE", "/v3/clusters/{cluster}/brokers/{broker}/configs/{name}", "Resets a broker config to its default"))
        .route(V3Request::list_broker_replicas, Endpoint::new("GET", "/v3/clusters/{cluster}/brokers/{broker}/partition-replicas", "Lists the replicas of a broker").with_response("Resource", V3_JSON))
        .route(V3Request::list_configs, Endpoint::new("GET", "/v3/clusters/{cluster}/broker-configs", "Lists cluster-wide broker configs").with_response("Resource", V3_JSON))
        .route(V3Request::alter_configs, Endpoint::new("POST", "/v3/clusters/{cluster}/broker-configs:alter", "Alters cluster-wide broker configs in a batch").with_request_body("Anything", V3_JSON))
        .route(V3Request::get_config, Endpoint::new("GET", "/v3/clusters/{cluster}/broker-configs/{name}", "Shows a cluster-wide broker config").with_response("Resource", V3_JSON))
        .route(V3Request::set_config, Endpoint::new("PUT", "/v3/clusters/{cluster}/broker-configs/{name}", "Sets a cluster-wide broker config").with_request_body("Value", V3_JSON))
        .route(V3Request::reset_config, Endpoint::new("DELETE", "/v3/clusters/{cluster}/broker-configs/{name}", "Resets a cluster-wide broker config to its default"))
        .route(V3Request::list_acls, Endpoint::new("GET", "/v3/clusters/{cluster}/acls", "Lists ACLs").with_query_params(ACL_ATTRIBUTES).with_response("Resource", V3_JSON))
        .route(V3Request::create_acl, Endpoint::new("POST", "/v3/clusters/{cluster}/acls", "Adds an ACL").with_request_body("Acl", V3_JSON))
        .route(V3Request::delete_acls, Endpoint::new("DELETE", "/v3/clusters/{cluster}/acls", "Deletes the ACLs that match the given attributes").with_query_params(ACL_ATTRIBUTES).with_response("Resource", V3_JSON))
        .route(V3Request::list_topics, Endpoint::new("GET", "/v3/clusters/{cluster}/topics", "Lists topics").with_response("Resource", V3_JSON))
        .route(V3Request::create_topic, Endpoint::new("POST", "/v3/clusters/{cluster}/topics", "Creates a topic").with_request_body("Topic", V3_JSON).with_response("Resource", V3_JSON))
        .route(V3Request::get_topic, Endpoint::new("GET", "/v3/clusters/{cluster}/topics/{topic}", "Shows a topic").with_response("Resource", V3_JSON))
        .route(V3Request::add_partitions, Endpoint::new("PATCH", "/v3/clusters/{cluster}/topics/{topic}", "Adds more partitions to a topic").with_request_body("Topic", V3_JSON).with_response("Resource", V3_JSON))
        .route(V3Request::delete_topic, Endpoint::new("DELETE", "/v3/clusters/{cluster}/topics/{topic}", "Deletes a topic"))
        .route(events::stream_topic, Endpoint::new("GET", "/v3/clusters/{cluster}/topics/{topic}/records", "Streams a topic as server-sent events, one per record").with_query_params(&["from", "partition:integer"]).with_response("Event", &[http_server::EVENT_STREAM_CONTENT_TYPE]))
        .route(produce::stream_produce_responses, Endpoint::new("POST", "/v3/clusters/{cluster}/topics/{topic}/records", "Produces records from a streamed request body, one JSON object per record").with_request_body("Record", V3_JSON).with_response("Resource", V3_JSON))
        .route(V3Request::list_configs, Endpoint::new("GET", "/v3/clusters/{cluster}/topics/{topic}/configs", "Lists the configs of a topic").with_response("Resource", V3_JSON))
        .route(V3Request::alter_configs, Endpoint::new("POST", "/v3/clusters/{cluster}/topics/{topic}/configs:alter", "Alters topic configs in a batch").with_request_body("Anything", V3_JSON))
        .route(V3Request::get_config, Endpoint::new("GET", "/v3/clusters/{cluster}/topics/{topic}/configs/{name}", "Shows a config of a topic").with_response("Resource", V3_JSON))
        .route(V3Request::set_config, Endpoint::new("PUT", "/v3/clusters/{cluster}/topics/{topic}/configs/{name}", "Sets a config of a topic").with_request_body("Value", V3_JSON))
        .route(V3Request::reset_config, Endpoint::new("DELETE", "/v3/clusters/{cluster}/topics/{topic}/configs/{name}", "Resets a topic config to its default"))
        .route(V3Request::list_partitions, Endpoint::new("GET", "/v3/clusters/{cluster}/topics/{topic}/partitions", "Lists partitions").with_response("Resource", V3_JSON))
        .route(V3Request::get_partition, Endpoint::new("GET", "/v3/clusters/{cluster}/topics/{topic}/partitions/{partition}", "Shows a partition").with_response("Resource", V3_JSON))
        .route(V3Request::list_replicas, Endpoint::new("GET", "/v3/clusters/{cluster}/topics/{topic}/partitions/{partition}/replicas", "Lists replicas").with_response("Resource", V3_JSON))
        .route(V3Request::get_replica, Endpoint::new("GET", "/v3/clusters/{cluster}/topics/{topic}/partitions/{partition}/replicas/{broker}", "Shows a replica").with_response("Resource", V3_JSON))
        .route(V3Request::list_reassignments, Endpoint::new("GET", "/v3/clusters/{cluster}/topics/{topic}/partitions/{partition}/reassignment", "Shows replica reassignments; use `-` for all topics or all partitions").with_response("Resource", V3_JSON))
        .route(V3Request::list_groups, Endpoint::new("GET", "/v3/clusters/{cluster}/consumer-groups", "Lists groups").with_response("Resource", V3_JSON))
        .route(V3Request::get_group, Endpoint::new("GET", "/v3/clusters/{cluster}/consumer-groups/{group}", "Shows a group").with_response("Resource", V3_JSON))
        .route(V3Request::list_lags, Endpoint::new("GET", "/v3/clusters/{cluster}/consumer-groups/{group}/lags", "Lists a consumer group's lag").with_response("Resource", V3_JSON))
        .route(V3Request::get_lag, Endpoint::new("GET", "/v3/clusters/{cluster}/consumer-groups/{group}/lags/{topic}/partitions/{partition}", "Shows a consumer group's lag for a partition").with_response("Resource", V3_JSON))
        .route(V3Request::get_lag_summary, Endpoint::new("GET", "/v3/clusters/{cluster}/consumer-groups/{group}/lag-summary", "Shows a consumer group's maximum and total lag").with_response("Resource", V3_JSON))
        .route(V3Request::list_consumers, Endpoint::new("GET", "/v3/clusters/{cluster}/consumer-groups/{group}/consumers", "Lists the members of a group").with_response("Resource", V3_JSON))
        .route(V3Request::get_consumer, Endpoint::new("GET", "/v3/clusters/{cluster}/consumer-groups/{group}/consumers/{consumer}", "Shows a member of a group").with_response("Resource", V3_JSON))
        .route(V3Request::list_assignments, Endpoint::new("GET", "/v3/clusters/{cluster}/consumer-groups/{group}/consumers/{consumer}/assignments", "Lists the partitions assigned to a member").with_response("Resource", V3_JSON))
        .route(get_openapi_document, Endpoint::new("GET", "/openapi.json", "Shows this document").with_response("Anything", V3_JSON))
}

async fn get_openapi_document() -> Reply {
    let description = "Access the records, topics and groups of a Kafka cluster through the Confluent REST Proxy API, v2 and v3.";

    Reply::ok(describe(
        "Thalweg REST proxy",
        description,
        routes().endpoints(),
        &body_schemas(),
    ))
}

/// Returns the JSON schemas of the request and response bodies, by the names that the routes use.
fn body_schemas() -> Value {
    let text = json!({"type": "string"});
    let number = json!({"type": "integer"});
    let flag = json!({"type": "boolean"});
    let object = |fields: Value| json!({"type": "object", "properties": fields});
    let list = |items: Value| json!({"type": "array", "items": items});

    let topic_partition = object(json!({"topic": text, "partition": number}));
    let position =
        object(json!({"topic": text, "partition": number, "offset": number, "metadata": text}));
    let entity = object(json!({
        "type": {"type": "string", "enum": ["BINARY", "STRING", "JSON", "AVRO", "JSONSCHEMA", "PROTOBUF"]}, "data": {},
        "subject": text, "schema": text, "schema_id": number, "schema_version": number,
    }));
    let header = object(json!({"name": text, "value": {"type": "string", "format": "byte"}}));

    json!({
        "Anything": {},
        "Names": list(text.clone()),
        "Records": object(json!({
            "records": list(object(json!({"key": {}, "value": {}, "partition": number}))),
            "key_schema": text, "key_schema_id": number, "value_schema": text, "value_schema_id": number,
        })),
        "Offsets": object(json!({
            "offsets": list(object(json!({"partition": number, "offset": number, "error_code": number, "error": text}))),
            "key_schema_id": number, "value_schema_id": number,
        })),
        "RecordPage": object(json!({
            "records": list(object(json!({
                "topic": text, "key": {}, "value": {}, "partition": number, "offset": number, "timestamp": number,
                "headers": list(header.clone()),
            }))),
            "next_offset": number, "beginning_offset": number, "end_offset": number,
        })),
        "Consumer": object(json!({
            "name": text, "format": text, "auto.offset.reset": text, "auto.commit.enable": {}, "fetch.min.bytes": {},
            "consumer.request.timeout.ms": {},
        })),
        "Subscription": object(json!({"topics": list(text.clone())})),
        "Acl": object(ACL_ATTRIBUTES.iter().map(|name| ((*name).to_owned(), text.clone())).collect()),
        "Partitions": object(json!({"partitions": list(topic_partition)})),
        "Places": object(json!({"offsets": list(position)})),
        "Resource": object(json!({"kind": text, "metadata": {"type": "object"}, "data": list(json!({"type": "object"}))})),
        "Value": object(json!({"value": text})),
        "Topic": object(json!({
            "topic_name": text, "partitions_count": number, "replication_factor": number, "validate_only": flag,
            "configs": list(object(json!({"name": text, "value": text}))),
        })),
        "Record": object(json!({
            "partition_id": number, "headers": list(header), "key": entity, "value": entity, "timestamp": {},
        })),
        "Event": {"type": "string", "description": "A stream of server-sent events. The data of each event is an object with the fields partition_id, offset, timestamp, key and value."},
        "Error": object(json!({"error_code": number, "message": text})),
    })
}
