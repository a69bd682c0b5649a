//! The proxy's endpoints and OpenAPI document. Endpoints that are not listed here are not served.

use schema_formats::openapi::{Endpoint, build_document as describe};
use serde_json::{Value, json};

pub(crate) const V2_CONTENT_TYPE: &str = "application/vnd.kafka.v2+json";
const JSON_CONTENT_TYPE: &str = "application/json";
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

const fn v2_endpoint(method: &'static str, path: &'static str, summary: &'static str) -> Endpoint {
    Endpoint::new(method, path, summary)
}

const fn v3_endpoint(method: &'static str, path: &'static str, summary: &'static str) -> Endpoint {
    Endpoint::new(method, path, summary)
}

#[rustfmt::skip] // one endpoint per line
pub(crate) const ENDPOINTS: &[Endpoint] = &[
    v2_endpoint("GET", "/", "Checks that the proxy is running").with_response("Anything", V2_JSON),
    v2_endpoint("GET", "/brokers", "Lists broker IDs").with_response("Anything", V2_JSON),
    v2_endpoint("GET", "/topics", "Lists topics").with_response("Names", V2_JSON),
    v2_endpoint("GET", "/topics/{topic}", "Shows a topic").with_response("Anything", V2_JSON),
    v2_endpoint("POST", "/topics/{topic}", "Produces records").with_request_body("Records", EMBEDDED_CONTENT_TYPES).with_response("Offsets", V2_JSON),
    v2_endpoint("GET", "/topics/{topic}/partitions", "Lists partitions").with_response("Anything", V2_JSON),
    v2_endpoint("GET", "/topics/{topic}/partitions/{partition}", "Shows a partition").with_response("Anything", V2_JSON),
    v2_endpoint("POST", "/topics/{topic}/partitions/{partition}", "Produces records to one partition").with_request_body("Records", EMBEDDED_CONTENT_TYPES).with_response("Offsets", V2_JSON),
    v2_endpoint("GET", "/topics/{topic}/partitions/{partition}/offsets", "Shows a partition's start and end offsets").with_response("Anything", V2_JSON),
    v2_endpoint("GET", "/topics/{topic}/partitions/{partition}/records", "Reads records from an offset or a timestamp, without a consumer instance").with_query_params(&["offset", "timestamp:integer", "count:integer", "max_bytes:integer", "timeout:integer", "isolation_level", "format"]).with_response("RecordPage", EMBEDDED_CONTENT_TYPES),
    v2_endpoint("POST", "/consumers/{group}", "Creates a consumer instance").with_request_body("Consumer", V2_JSON).with_response("Anything", V2_JSON),
    v2_endpoint("DELETE", "/consumers/{group}/instances/{instance}", "Deletes a consumer instance"),
    v2_endpoint("GET", "/consumers/{group}/instances/{instance}/records", "Fetches records").with_query_params(&["timeout:integer", "max_bytes:integer"]).with_response("Anything", EMBEDDED_CONTENT_TYPES),
    v2_endpoint("GET", "/consumers/{group}/instances/{instance}/subscription", "Shows the subscribed topics").with_response("Anything", V2_JSON),
    v2_endpoint("POST", "/consumers/{group}/instances/{instance}/subscription", "Subscribes to topics").with_request_body("Subscription", V2_JSON),
    v2_endpoint("DELETE", "/consumers/{group}/instances/{instance}/subscription", "Unsubscribes from all topics"),
    v2_endpoint("GET", "/consumers/{group}/instances/{instance}/assignments", "Shows the assigned partitions").with_response("Partitions", V2_JSON),
    v2_endpoint("POST", "/consumers/{group}/instances/{instance}/assignments", "Assigns partitions to the consumer").with_request_body("Partitions", V2_JSON),
    v2_endpoint("POST", "/consumers/{group}/instances/{instance}/positions", "Seeks to the given offsets").with_request_body("Places", V2_JSON),
    v2_endpoint("POST", "/consumers/{group}/instances/{instance}/positions/beginning", "Seeks to the beginning of partitions").with_request_body("Partitions", V2_JSON),
    v2_endpoint("POST", "/consumers/{group}/instances/{instance}/positions/end", "Seeks to the end of partitions").with_request_body("Partitions", V2_JSON),
    v2_endpoint("GET", "/consumers/{group}/instances/{instance}/offsets", "Shows committed offsets").with_response("Places", V2_JSON),
    v2_endpoint("POST", "/consumers/{group}/instances/{instance}/offsets", "Commits the given offsets, or all consumed offsets if there is no body").with_request_body("Places", V2_JSON).with_response("Anything", V2_JSON),
    v3_endpoint("GET", "/v3/clusters", "Lists clusters (always one)").with_response("Resource", V3_JSON),
    v3_endpoint("GET", "/v3/clusters/{cluster}", "Shows the cluster").with_response("Resource", V3_JSON),
    v3_endpoint("GET", "/v3/clusters/{cluster}/brokers", "Lists brokers").with_response("Resource", V3_JSON),
    v3_endpoint("GET", "/v3/clusters/{cluster}/brokers/{broker}", "Shows a broker").with_response("Resource", V3_JSON),
    v3_endpoint("GET", "/v3/clusters/{cluster}/brokers/{broker}/configs", "Lists the configs of a broker").with_response("Resource", V3_JSON),
    v3_endpoint("GET", "/v3/clusters/{cluster}/brokers/{broker}/configs/{name}", "Shows a config of a broker").with_response("Resource", V3_JSON),
    v3_endpoint("PUT", "/v3/clusters/{cluster}/brokers/{broker}/configs/{name}", "Sets a config of a broker").with_request_body("Value", V3_JSON),
    v3_endpoint("DELETE", "/v3/clusters/{cluster}/brokers/{broker}/configs/{name}", "Resets a broker config to its default"),
    v3_endpoint("GET", "/v3/clusters/{cluster}/brokers/{broker}/partition-replicas", "Lists the replicas of a broker").with_response("Resource", V3_JSON),
    v3_endpoint("GET", "/v3/clusters/{cluster}/broker-configs", "Lists cluster-wide broker configs").with_response("Resource", V3_JSON),
    v3_endpoint("POST", "/v3/clusters/{cluster}/broker-configs:alter", "Alters cluster-wide broker configs in a batch").with_request_body("Anything", V3_JSON),
    v3_endpoint("GET", "/v3/clusters/{cluster}/broker-configs/{name}", "Shows a cluster-wide broker config").with_response("Resource", V3_JSON),
    v3_endpoint("PUT", "/v3/clusters/{cluster}/broker-configs/{name}", "Sets a cluster-wide broker config").with_request_body("Value", V3_JSON),
    v3_endpoint("DELETE", "/v3/clusters/{cluster}/broker-configs/{name}", "Resets a cluster-wide broker config to its default"),
    v3_endpoint("GET", "/v3/clusters/{cluster}/acls", "Lists ACLs").with_query_params(ACL_ATTRIBUTES).with_response("Resource", V3_JSON),
    v3_endpoint("POST", "/v3/clusters/{cluster}/acls", "Adds an ACL").with_request_body("Acl", V3_JSON),
    v3_endpoint("DELETE", "/v3/clusters/{cluster}/acls", "Deletes the ACLs that match the given attributes").with_query_params(ACL_ATTRIBUTES).with_response("Resource", V3_JSON),
    v3_endpoint("GET", "/v3/clusters/{cluster}/topics", "Lists topics").with_response("Resource", V3_JSON),
    v3_endpoint("POST", "/v3/clusters/{cluster}/topics", "Creates a topic").with_request_body("Topic", V3_JSON).with_response("Resource", V3_JSON),
    v3_endpoint("GET", "/v3/clusters/{cluster}/topics/{topic}", "Shows a topic").with_response("Resource", V3_JSON),
    v3_endpoint("PATCH", "/v3/clusters/{cluster}/topics/{topic}", "Adds more partitions to a topic").with_request_body("Topic", V3_JSON).with_response("Resource", V3_JSON),
    v3_endpoint("DELETE", "/v3/clusters/{cluster}/topics/{topic}", "Deletes a topic"),
    v3_endpoint("GET", "/v3/clusters/{cluster}/topics/{topic}/records", "Streams a topic as server-sent events, one per record").with_query_params(&["from", "partition:integer"]).with_response("Event", &[http_server::EVENT_STREAM_CONTENT_TYPE]),
    v3_endpoint("POST", "/v3/clusters/{cluster}/topics/{topic}/records", "Produces records from a streamed request body, one JSON object per record").with_request_body("Record", V3_JSON).with_response("Resource", V3_JSON),
    v3_endpoint("GET", "/v3/clusters/{cluster}/topics/{topic}/configs", "Lists the configs of a topic").with_response("Resource", V3_JSON),
    v3_endpoint("POST", "/v3/clusters/{cluster}/topics/{topic}/configs:alter", "Alters topic configs in a batch").with_request_body("Anything", V3_JSON),
    v3_endpoint("GET", "/v3/clusters/{cluster}/topics/{topic}/configs/{name}", "Shows a config of a topic").with_response("Resource", V3_JSON),
    v3_endpoint("PUT", "/v3/clusters/{cluster}/topics/{topic}/configs/{name}", "Sets a config of a topic").with_request_body("Value", V3_JSON),
    v3_endpoint("DELETE", "/v3/clusters/{cluster}/topics/{topic}/configs/{name}", "Resets a topic config to its default"),
    v3_endpoint("GET", "/v3/clusters/{cluster}/topics/{topic}/partitions", "Lists partitions").with_response("Resource", V3_JSON),
    v3_endpoint("GET", "/v3/clusters/{cluster}/topics/{topic}/partitions/{partition}", "Shows a partition").with_response("Resource", V3_JSON),
    v3_endpoint("GET", "/v3/clusters/{cluster}/topics/{topic}/partitions/{partition}/replicas", "Lists replicas").with_response("Resource", V3_JSON),
    v3_endpoint("GET", "/v3/clusters/{cluster}/topics/{topic}/partitions/{partition}/replicas/{broker}", "Shows a replica").with_response("Resource", V3_JSON),
    v3_endpoint("GET", "/v3/clusters/{cluster}/topics/{topic}/partitions/{partition}/reassignment", "Shows replica reassignments; use `-` for all topics or all partitions").with_response("Resource", V3_JSON),
    v3_endpoint("GET", "/v3/clusters/{cluster}/consumer-groups", "Lists groups").with_response("Resource", V3_JSON),
    v3_endpoint("GET", "/v3/clusters/{cluster}/consumer-groups/{group}", "Shows a group").with_response("Resource", V3_JSON),
    v3_endpoint("GET", "/v3/clusters/{cluster}/consumer-groups/{group}/lags", "Lists a consumer group's lag").with_response("Resource", V3_JSON),
    v3_endpoint("GET", "/v3/clusters/{cluster}/consumer-groups/{group}/lags/{topic}/partitions/{partition}", "Shows a consumer group's lag for a partition").with_response("Resource", V3_JSON),
    v3_endpoint("GET", "/v3/clusters/{cluster}/consumer-groups/{group}/lag-summary", "Shows a consumer group's maximum and total lag").with_response("Resource", V3_JSON),
    v3_endpoint("GET", "/v3/clusters/{cluster}/consumer-groups/{group}/consumers", "Lists the members of a group").with_response("Resource", V3_JSON),
    v3_endpoint("GET", "/v3/clusters/{cluster}/consumer-groups/{group}/consumers/{consumer}", "Shows a member of a group").with_response("Resource", V3_JSON),
    v3_endpoint("GET", "/v3/clusters/{cluster}/consumer-groups/{group}/consumers/{consumer}/assignments", "Lists the partitions assigned to a member").with_response("Resource", V3_JSON),
    v3_endpoint("GET", "/openapi.json", "Shows this document").with_response("Anything", V3_JSON),
];

pub(crate) fn openapi_document() -> Value {
    let (text, number, flag) = (
        json!({"type": "string"}),
        json!({"type": "integer"}),
        json!({"type": "boolean"}),
    );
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
    let schemas = json!({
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
    });
    let description = "Access the records, topics and groups of a Kafka cluster through the Confluent REST Proxy API, v2 and v3.";
    describe("Thalweg REST proxy", description, ENDPOINTS, &schemas)
}
