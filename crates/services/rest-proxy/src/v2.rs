//! v2 API: topics, batch produce and consumers. The content type determines how records are embedded in the body.

use crate::UserProxy;
use crate::api::V2_CONTENT_TYPE;
use crate::consumers::CreateConsumerRequest;
use crate::entity::{Format, ResolvedSchema, SchemaSelector};
use crate::reply::{JSON_CONTENT_TYPE, ProxyError, Reply, check_known_fields};
use client::{Delivery, Isolation, PartitionMetadata, ProducerRecord, TopicMetadata};
use http_server::Request;
use schema_formats::SchemaType;
use serde_json::{Map, Value, json};
use std::net::IpAddr;

/// The content types that a body containing records can have, each with the key and value format that it selects.
const EMBEDDED_FORMATS: [(&str, Format); 5] = [
    ("application/vnd.kafka.binary.v2+json", Format::Binary),
    ("application/vnd.kafka.json.v2+json", Format::Json),
    (
        "application/vnd.kafka.avro.v2+json",
        Format::Schema(SchemaType::Avro),
    ),
    (
        "application/vnd.kafka.jsonschema.v2+json",
        Format::Schema(SchemaType::Json),
    ),
    (
        "application/vnd.kafka.protobuf.v2+json",
        Format::Schema(SchemaType::Protobuf),
    ),
];
/// The fields of a produce request.
const PRODUCE_REQUEST_FIELDS: [&str; 5] = [
    "records",
    "key_schema",
    "key_schema_id",
    "value_schema",
    "value_schema_id",
];

/// The attributes of a record.
const RECORD_ATTRIBUTES: [&str; 3] = ["key", "value", "partition"];

type HandlerResult = Result<Reply, ProxyError>;

/// A request, with its body.
struct V2Request<'a> {
    proxy: &'a UserProxy,
    base: String,
    client_ip: IpAddr,
    method: String,
    query: String,
    /// The format of the keys and values in the request body.
    body_format: Option<Format>,
    /// The content type and record format that the client requested in its `Accept` header.
    accepted_format: Option<(&'static str, Format)>,
    body: Vec<u8>,
}

/// Returns the first content type in an `Accept` header that selects a record format, and that format.
pub(crate) fn accepted_format(accept: &str) -> Option<(&'static str, Format)> {
    let mut names = accept
        .split(',')
        .map(|name| name.split(';').next().unwrap_or_default().trim());
    names.find_map(|name| {
        EMBEDDED_FORMATS
            .iter()
            .find(|(known, _)| *known == name)
            .copied()
    })
}

pub(crate) async fn handle_request(
    proxy: &UserProxy,
    path: &[&str],
    mut request: Request,
) -> Reply {
    let bare = |text: Option<&str>| {
        text.and_then(|text| text.split(';').next())
            .unwrap_or_default()
            .trim()
            .to_owned()
    };
    let (sent, accept) = (
        bare(request.content_type()),
        request.accept_header().unwrap_or_default().to_owned(),
    );
    let embedded = |name: &str| {
        EMBEDDED_FORMATS
            .iter()
            .find(|(known, _)| *known == name)
            .copied()
    };
    let (base, client_ip) = (proxy.base_url(&request), request.client_ip);
    let body = match request.read_body().await {
        Ok(body) => body.to_vec(),
        Err(rejected) => return ProxyError::new(rejected.status.into(), rejected.message).into(),
    };
    if !body.is_empty() && !sent.is_empty() && sent != V2_CONTENT_TYPE && embedded(&sent).is_none()
    {
        return ProxyError::new(415, "HTTP 415 Unsupported Media Type").into();
    }
    let call = V2Request {
        proxy,
        base,
        client_ip,
        method: request.method.clone(),
        query: request.query.clone(),
        body_format: embedded(&sent).map(|(_, format)| format),
        accepted_format: accepted_format(&accept),
        body,
    };
    let reads_records = matches!(path, ["consumers", _, "instances", _, "records"]);
    let content_type = call
        .accepted_format
        .filter(|_| reads_records)
        .map_or(V2_CONTENT_TYPE, |(name, _)| name);
    let mut reply = call.route(path).await.unwrap_or_else(Reply::from);
    if reply.content_type == JSON_CONTENT_TYPE {
        reply.content_type = content_type;
    }
    reply
}

impl V2Request<'_> {
    async fn route(&self, path: &[&str]) -> HandlerResult {
        let admin = &self.proxy.admin;
        match (self.method.as_str(), path) {
            ("GET", []) => Ok(Reply::ok(json!({}))),
            ("GET", ["brokers"]) => {
                let ids: Vec<i32> = self
                    .proxy
                    .brokers()
                    .await?
                    .iter()
                    .map(|broker| broker.id)
                    .collect();
                Ok(Reply::ok(json!({"brokers": ids})))
            }
            ("GET", ["topics"]) => {
                let names: Vec<String> = admin
                    .list_topics()
                    .await?
                    .into_iter()
                    .map(|topic| topic.name)
                    .collect();
                Ok(Reply::ok(json!(names)))
            }
            ("GET", ["topics", name]) => {
                let topic = admin.describe_topic(name).await?;
                let configs = admin
                    .describe_configs(&client::ConfigResource::Topic((*name).to_owned()))
                    .await?;
                let configs: Map<String, Value> = configs
                    .into_iter()
                    .map(|entry| (entry.name, json!(entry.value.unwrap_or_default())))
                    .collect();
                let partitions: Vec<Value> = topic.partitions.iter().map(partition_json).collect();
                Ok(Reply::ok(
                    json!({"name": name, "configs": configs, "partitions": partitions}),
                ))
            }
            ("GET", ["topics", name, "partitions", rest @ ..]) => {
                self.route_partitions(&admin.describe_topic(name).await?, rest)
                    .await
            }
            ("POST", ["topics", name]) => self.produce(name, None).await,
            ("POST", ["topics", name, "partitions", number]) => {
                self.produce(
                    name,
                    Some(number.parse().map_err(|_| ProxyError::not_found())?),
                )
                .await
            }
            ("POST", ["consumers", group]) => {
                let new = CreateConsumerRequest::from_json(&self.parse_json_body()?)?;
                let name = self.proxy.consumers.create(group, &new)?;
                let uri = format!("{}/consumers/{group}/instances/{name}", self.base);
                Ok(Reply::ok(json!({"instance_id": name, "base_uri": uri})))
            }
            (method, ["consumers", group, "instances", name, rest @ ..]) => {
                let body = if self.body.is_empty() {
                    Value::Null
                } else {
                    self.parse_json_body()?
                };
                let request = crate::consumers::InstanceRequest {
                    method,
                    path: rest,
                    query: &self.query,
                    body: &body,
                    accept_format: self.accepted_format.map(|(_, format)| format),
                };
                self.proxy
                    .consumers
                    .handle_request(self.proxy, group, name, &request)
                    .await
            }
            (_, [] | ["brokers" | "topics"] | ["topics", _] | ["consumers", _]) => {
                Err(ProxyError::method_not_allowed())
            }
            _ => Err(ProxyError::not_found()),
        }
    }

    fn parse_json_body(&self) -> Result<Value, ProxyError> {
        if self.body.is_empty() {
            return Err(ProxyError::new(422, "the body must not be null (was null)"));
        }
        serde_json::from_slice(&self.body).map_err(|error| {
            ProxyError::new(400, format!("the request body is not valid JSON: {error}"))
        })
    }

    async fn route_partitions(&self, topic: &TopicMetadata, path: &[&str]) -> HandlerResult {
        let find = |number: &str| {
            let found = topic
                .partitions
                .iter()
                .find(|partition| partition.partition.to_string() == number);
            found.ok_or_else(|| ProxyError::new(40402, "Partition not found."))
        };
        Ok(Reply::ok(match path {
            [] => topic.partitions.iter().map(partition_json).collect(),
            [number] => partition_json(find(number)?),
            [number, "offsets"] => {
                let number = find(number)?.partition;
                let range = self
                    .proxy
                    .client
                    .offset_range(&topic.name, number, Isolation::ReadUncommitted)
                    .await?;
                json!({"beginning_offset": range.0, "end_offset": range.1})
            }
            _ => return Err(ProxyError::not_found()),
        }))
    }

    /// Resolves the key or value schema, if the format needs one.
    async fn resolve_schema(
        &self,
        body: &Value,
        topic: &str,
        part: &str,
    ) -> Result<Option<ResolvedSchema>, ProxyError> {
        let Some(Format::Schema(kind)) = self.body_format else {
            return Ok(None);
        };
        let mut records = body["records"].as_array().into_iter().flatten();
        let is_needed = records.any(|record| record.get(part).is_some_and(|data| !data.is_null()));
        let text = body.get(format!("{part}_schema")).and_then(Value::as_str);
        let id = body
            .get(format!("{part}_schema_id"))
            .and_then(Value::as_i64)
            .and_then(|id| i32::try_from(id).ok());
        match (text, id) {
            (None, None) if is_needed => {
                let code = if part == "key" { 42201 } else { 42202 };
                Err(ProxyError::new(
                    code,
                    format!("Request includes {part}s but does not include {part} schema"),
                ))
            }
            (None, None) => Ok(None),
            _ => {
                let selector = SchemaSelector {
                    kind: Some(kind),
                    text,
                    id,
                    ..SchemaSelector::default()
                };
                self.proxy
                    .resolve_schema(self.client_ip, &format!("{topic}-{part}"), &selector)
                    .await
                    .map(Some)
            }
        }
    }

    async fn produce(&self, topic: &str, partition: Option<i32>) -> HandlerResult {
        let body = self.parse_json_body()?;
        check_known_fields(&body, &PRODUCE_REQUEST_FIELDS)?;
        let records = body["records"]
            .as_array()
            .filter(|records| !records.is_empty());
        let records =
            records.ok_or_else(|| ProxyError::new(422, "records must not be empty (was [])"))?;
        let (key, value) = (
            self.resolve_schema(&body, topic, "key").await?,
            self.resolve_schema(&body, topic, "value").await?,
        );
        let encode = |schema: &Option<ResolvedSchema>, data: &Value| match (
            schema,
            self.body_format.unwrap_or(Format::Binary),
        ) {
            (Some(schema), _) => schema.encode(data),
            (None, Format::Schema(_)) => Ok(None),
            (None, format) => format.encode(data),
        };
        // Encode all records before sending any, so that one invalid record fails the whole request.
        let mut ready = Vec::with_capacity(records.len());
        for record in records {
            check_known_fields(record, &RECORD_ATTRIBUTES)?;
            let field = |name: &str| record.get(name).unwrap_or(&Value::Null);
            let record_partition = match field("partition") {
                Value::Null => None,
                number => Some(
                    number
                        .as_i64()
                        .and_then(|number| i32::try_from(number).ok())
                        .ok_or_else(|| {
                            ProxyError::new(
                                400,
                                format!("{number} is not a valid partition number"),
                            )
                        })?,
                ),
            };
            ready.push((
                partition.or(record_partition),
                encode(&key, field("key"))?,
                encode(&value, field("value"))?,
            ));
        }
        let producer = self.proxy.producer().await?;
        let now = crate::produce::now();
        let mut sent: Vec<Result<Delivery, ProxyError>> = Vec::with_capacity(ready.len());
        for (partition, key, value) in &ready {
            let record = ProducerRecord {
                partition: *partition,
                key: key.as_deref(),
                value: value.as_deref(),
                timestamp_ms: Some(now.seconds * 1000 + i64::from(now.nanos / 1_000_000)),
                ..ProducerRecord::default()
            };
            sent.push(
                producer
                    .send(topic, &record)
                    .await
                    .map_err(ProxyError::from),
            );
        }
        let mut offsets = Vec::with_capacity(sent.len());
        for delivery in sent {
            let result = match delivery {
                Ok(delivery) => delivery.wait().await.map_err(ProxyError::from),
                Err(failure) => Err(failure),
            };
            offsets.push(match result {
                Ok(metadata) => json!({"partition": metadata.partition, "offset": metadata.offset, "error_code": null, "error": null}),
                Err(failure) => {
                    let json = failure.json();
                    json!({"partition": null, "offset": null, "error_code": json["error_code"], "error": json["message"]})
                }
            });
        }
        let id = |schema: Option<ResolvedSchema>| schema.map(|schema| schema.id);
        Ok(Reply::ok(
            json!({"offsets": offsets, "key_schema_id": id(key), "value_schema_id": id(value)}),
        ))
    }
}

fn partition_json(partition: &PartitionMetadata) -> Value {
    let replica = |broker: &i32| json!({"broker": broker, "leader": *broker == partition.leader, "in_sync": partition.isr.contains(broker)});
    let replicas: Vec<Value> = partition.replicas.iter().map(replica).collect();
    json!({"partition": partition.partition, "leader": partition.leader, "replicas": replicas})
}
