//! The calls of the proxy, for its OpenAPI document; what does not stand here is not served.

use schema_formats::openapi::{Call, document as describe};
use serde_json::{Value, json};

pub(crate) const V2: &str = "application/vnd.kafka.v2+json";
const JSON: &str = "application/json";
const V2_JSON: &[&str] = &[V2];
const V3_JSON: &[&str] = &[JSON];
/// Records whose keys and values stand in one format.
const EMBEDDED: &[&str] = &[
    "application/vnd.kafka.binary.v2+json",
    "application/vnd.kafka.json.v2+json",
    "application/vnd.kafka.avro.v2+json",
    "application/vnd.kafka.jsonschema.v2+json",
    "application/vnd.kafka.protobuf.v2+json",
];

/// The attributes of an ACL.
const ACL: &[&str] =
    &["resource_type", "resource_name", "pattern_type", "principal", "host", "operation", "permission"];

const fn v2(method: &'static str, path: &'static str, summary: &'static str) -> Call {
    Call::new(method, path, summary)
}

const fn v3(method: &'static str, path: &'static str, summary: &'static str) -> Call {
    Call::new(method, path, summary)
}

#[rustfmt::skip] // one line a call
pub(crate) const CALLS: &[Call] = &[
    v2("GET", "/", "Says that the proxy runs").answer("Anything", V2_JSON),
    v2("GET", "/brokers", "Lists the ids of brokers").answer("Anything", V2_JSON),
    v2("GET", "/topics", "Lists topics").answer("Names", V2_JSON),
    v2("GET", "/topics/{topic}", "Shows a topic").answer("Anything", V2_JSON),
    v2("POST", "/topics/{topic}", "Writes records").body("Records", EMBEDDED).answer("Offsets", V2_JSON),
    v2("GET", "/topics/{topic}/partitions", "Lists partitions").answer("Anything", V2_JSON),
    v2("GET", "/topics/{topic}/partitions/{partition}", "Shows a partition").answer("Anything", V2_JSON),
    v2("POST", "/topics/{topic}/partitions/{partition}", "Writes records to one partition").body("Records", EMBEDDED).answer("Offsets", V2_JSON),
    v2("GET", "/topics/{topic}/partitions/{partition}/offsets", "Shows the first offset and the end").answer("Anything", V2_JSON),
    v2("POST", "/consumers/{group}", "Makes a consumer").body("Consumer", V2_JSON).answer("Anything", V2_JSON),
    v2("DELETE", "/consumers/{group}/instances/{instance}", "Ends a consumer"),
    v2("GET", "/consumers/{group}/instances/{instance}/records", "Reads records").query(&["timeout:integer", "max_bytes:integer"]).answer("Anything", EMBEDDED),
    v2("GET", "/consumers/{group}/instances/{instance}/subscription", "Shows the topics that are subscribed to").answer("Anything", V2_JSON),
    v2("POST", "/consumers/{group}/instances/{instance}/subscription", "Subscribes to topics").body("Subscription", V2_JSON),
    v2("DELETE", "/consumers/{group}/instances/{instance}/subscription", "Ends the subscription"),
    v2("GET", "/consumers/{group}/instances/{instance}/assignments", "Shows the partitions that are read").answer("Partitions", V2_JSON),
    v2("POST", "/consumers/{group}/instances/{instance}/assignments", "Chooses the partitions that are read").body("Partitions", V2_JSON),
    v2("POST", "/consumers/{group}/instances/{instance}/positions", "Goes on at offsets").body("Places", V2_JSON),
    v2("POST", "/consumers/{group}/instances/{instance}/positions/beginning", "Goes back to the first records").body("Partitions", V2_JSON),
    v2("POST", "/consumers/{group}/instances/{instance}/positions/end", "Goes to the end").body("Partitions", V2_JSON),
    v2("GET", "/consumers/{group}/instances/{instance}/offsets", "Shows committed offsets").answer("Places", V2_JSON),
    v2("POST", "/consumers/{group}/instances/{instance}/offsets", "Commits what was read; without a body all that was").body("Places", V2_JSON).answer("Anything", V2_JSON),
    v3("GET", "/v3/clusters", "Lists the one cluster").answer("Resource", V3_JSON),
    v3("GET", "/v3/clusters/{cluster}", "Shows the cluster").answer("Resource", V3_JSON),
    v3("GET", "/v3/clusters/{cluster}/brokers", "Lists brokers").answer("Resource", V3_JSON),
    v3("GET", "/v3/clusters/{cluster}/brokers/{broker}", "Shows a broker").answer("Resource", V3_JSON),
    v3("GET", "/v3/clusters/{cluster}/brokers/{broker}/configs", "Lists the configs of a broker").answer("Resource", V3_JSON),
    v3("GET", "/v3/clusters/{cluster}/brokers/{broker}/configs/{name}", "Shows a config of a broker").answer("Resource", V3_JSON),
    v3("PUT", "/v3/clusters/{cluster}/brokers/{broker}/configs/{name}", "Sets a config of a broker").body("Value", V3_JSON),
    v3("DELETE", "/v3/clusters/{cluster}/brokers/{broker}/configs/{name}", "Gives a config of a broker its default"),
    v3("GET", "/v3/clusters/{cluster}/brokers/{broker}/partition-replicas", "Lists the replicas of a broker").answer("Resource", V3_JSON),
    v3("GET", "/v3/clusters/{cluster}/broker-configs", "Lists the configs that are set for all brokers").answer("Resource", V3_JSON),
    v3("POST", "/v3/clusters/{cluster}/broker-configs:alter", "Changes configs of all brokers together").body("Anything", V3_JSON),
    v3("GET", "/v3/clusters/{cluster}/broker-configs/{name}", "Shows a config of all brokers").answer("Resource", V3_JSON),
    v3("PUT", "/v3/clusters/{cluster}/broker-configs/{name}", "Sets a config of all brokers").body("Value", V3_JSON),
    v3("DELETE", "/v3/clusters/{cluster}/broker-configs/{name}", "Gives a config of all brokers its default"),
    v3("GET", "/v3/clusters/{cluster}/acls", "Lists ACLs").query(ACL).answer("Resource", V3_JSON),
    v3("POST", "/v3/clusters/{cluster}/acls", "Adds an ACL").body("Acl", V3_JSON),
    v3("DELETE", "/v3/clusters/{cluster}/acls", "Deletes the ACLs that have these attributes").query(ACL).answer("Resource", V3_JSON),
    v3("GET", "/v3/clusters/{cluster}/topics", "Lists topics").answer("Resource", V3_JSON),
    v3("POST", "/v3/clusters/{cluster}/topics", "Makes a topic").body("Topic", V3_JSON).answer("Resource", V3_JSON),
    v3("GET", "/v3/clusters/{cluster}/topics/{topic}", "Shows a topic").answer("Resource", V3_JSON),
    v3("PATCH", "/v3/clusters/{cluster}/topics/{topic}", "Gives a topic more partitions").body("Topic", V3_JSON).answer("Resource", V3_JSON),
    v3("DELETE", "/v3/clusters/{cluster}/topics/{topic}", "Deletes a topic"),
    v3("GET", "/v3/clusters/{cluster}/topics/{topic}/records", "Follows a topic: each event is a record").query(&["from", "partition:integer"]).answer("Event", &[http_server::EVENTS]),
    v3("POST", "/v3/clusters/{cluster}/topics/{topic}/records", "Writes records, one object each, for as long as the body goes on").body("Record", V3_JSON).answer("Resource", V3_JSON),
    v3("GET", "/v3/clusters/{cluster}/topics/{topic}/configs", "Lists the configs of a topic").answer("Resource", V3_JSON),
    v3("POST", "/v3/clusters/{cluster}/topics/{topic}/configs:alter", "Changes configs of a topic together").body("Anything", V3_JSON),
    v3("GET", "/v3/clusters/{cluster}/topics/{topic}/configs/{name}", "Shows a config of a topic").answer("Resource", V3_JSON),
    v3("PUT", "/v3/clusters/{cluster}/topics/{topic}/configs/{name}", "Sets a config of a topic").body("Value", V3_JSON),
    v3("DELETE", "/v3/clusters/{cluster}/topics/{topic}/configs/{name}", "Gives a config of a topic its default"),
    v3("GET", "/v3/clusters/{cluster}/topics/{topic}/partitions", "Lists partitions").answer("Resource", V3_JSON),
    v3("GET", "/v3/clusters/{cluster}/topics/{topic}/partitions/{partition}", "Shows a partition").answer("Resource", V3_JSON),
    v3("GET", "/v3/clusters/{cluster}/topics/{topic}/partitions/{partition}/replicas", "Lists replicas").answer("Resource", V3_JSON),
    v3("GET", "/v3/clusters/{cluster}/topics/{topic}/partitions/{partition}/replicas/{broker}", "Shows a replica").answer("Resource", V3_JSON),
    v3("GET", "/v3/clusters/{cluster}/topics/{topic}/partitions/{partition}/reassignment", "Shows where replicas move to; `-` stands for all topics, or partitions").answer("Resource", V3_JSON),
    v3("GET", "/v3/clusters/{cluster}/consumer-groups", "Lists groups").answer("Resource", V3_JSON),
    v3("GET", "/v3/clusters/{cluster}/consumer-groups/{group}", "Shows a group").answer("Resource", V3_JSON),
    v3("GET", "/v3/clusters/{cluster}/consumer-groups/{group}/lags", "Lists how far a group is behind").answer("Resource", V3_JSON),
    v3("GET", "/v3/clusters/{cluster}/consumer-groups/{group}/lags/{topic}/partitions/{partition}", "Shows how far a group is behind in a partition").answer("Resource", V3_JSON),
    v3("GET", "/v3/clusters/{cluster}/consumer-groups/{group}/lag-summary", "Shows the largest lag of a group, and the sum of all").answer("Resource", V3_JSON),
    v3("GET", "/v3/clusters/{cluster}/consumer-groups/{group}/consumers", "Lists the members of a group").answer("Resource", V3_JSON),
    v3("GET", "/v3/clusters/{cluster}/consumer-groups/{group}/consumers/{consumer}", "Shows a member of a group").answer("Resource", V3_JSON),
    v3("GET", "/v3/clusters/{cluster}/consumer-groups/{group}/consumers/{consumer}/assignments", "Lists the partitions that a member reads").answer("Resource", V3_JSON),
    v3("GET", "/openapi.json", "Shows this document").answer("Anything", V3_JSON),
];

pub(crate) fn document() -> Value {
    let (text, number, flag) = (json!({"type": "string"}), json!({"type": "integer"}), json!({"type": "boolean"}));
    let object = |fields: Value| json!({"type": "object", "properties": fields});
    let list = |of: Value| json!({"type": "array", "items": of});
    let place = object(json!({"topic": text, "partition": number}));
    let placed = object(json!({"topic": text, "partition": number, "offset": number, "metadata": text}));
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
        "Consumer": object(json!({
            "name": text, "format": text, "auto.offset.reset": text, "auto.commit.enable": {}, "fetch.min.bytes": {},
            "consumer.request.timeout.ms": {},
        })),
        "Subscription": object(json!({"topics": list(text.clone())})),
        "Acl": object(ACL.iter().map(|name| ((*name).to_owned(), text.clone())).collect()),
        "Partitions": object(json!({"partitions": list(place)})),
        "Places": object(json!({"offsets": list(placed)})),
        "Resource": object(json!({"kind": text, "metadata": {"type": "object"}, "data": list(json!({"type": "object"}))})),
        "Value": object(json!({"value": text})),
        "Topic": object(json!({
            "topic_name": text, "partitions_count": number, "replication_factor": number, "validate_only": flag,
            "configs": list(object(json!({"name": text, "value": text}))),
        })),
        "Record": object(json!({
            "partition_id": number, "headers": list(header), "key": entity, "value": entity, "timestamp": {},
        })),
        "Event": {"type": "string", "description": "Events whose data is an object with partition_id, offset, timestamp, key and value"},
        "Error": object(json!({"error_code": number, "message": text})),
    });
    let description = "Records, topics and groups of a Kafka cluster: the calls of Confluent's REST proxy, v2 and v3.";
    describe("Thalweg REST proxy", description, CALLS, &schemas)
}
