//! v2 API: topics, batch produce and consumers. The content type determines how records are embedded in the body.

use crate::UserProxy;
use crate::entity::{Format, ResolvedSchema, SchemaSelector};
use crate::reply::{ProxyError, Reply, V2_CONTENT_TYPE, V2Result, check_known_fields};
use axum::body::Bytes;
use axum::extract::{FromRequestParts, Path};
use axum::http::request::Parts;
use client::{ConfigResource, Delivery, Isolation, PartitionMetadata, ProducerRecord};
use http_server::Request;
use schema_formats::SchemaType;
use serde_json::{Map, Value, json};
use std::sync::Arc;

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

/// The extractor for a request to the v2 API. It reads the body and checks its content type.
pub(crate) struct V2Request {
    pub(crate) proxy: Arc<UserProxy>,
    pub(crate) http: Request,
    /// The format of the keys and values in the request body.
    body_format: Option<Format>,
    pub(crate) body: Bytes,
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

impl<S: Sync> FromRequestParts<S> for V2Request {
    type Rejection = ProxyError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<V2Request, ProxyError> {
        let Ok(http) = Request::from_request_parts(parts, state).await;
        let body = http
            .read_body()
            .await
            .map_err(|rejected| ProxyError::new(rejected.status.into(), rejected.message))?;

        let content_type = http.content_type().unwrap_or_default();
        let media_type = content_type.split(';').next().unwrap_or_default().trim();
        let body_format = EMBEDDED_FORMATS
            .iter()
            .find(|(known, _)| *known == media_type)
            .map(|(_, format)| *format);

        let is_supported = body_format.is_some() || matches!(media_type, "" | V2_CONTENT_TYPE);
        if !body.is_empty() && !is_supported {
            return Err(ProxyError::new(415, "HTTP 415 Unsupported Media Type"));
        }

        Ok(V2Request {
            proxy: UserProxy::of_request(parts),
            http,
            body_format,
            body,
        })
    }
}

pub(crate) async fn check_running(_: V2Request) -> Reply {
    Reply::v2(json!({}))
}

impl V2Request {
    pub(crate) async fn list_brokers(self) -> V2Result {
        let brokers = self.proxy.brokers().await?;
        let ids: Vec<i32> = brokers.iter().map(|broker| broker.id).collect();

        Ok(Reply::v2(json!({"brokers": ids})))
    }

    pub(crate) async fn list_topics(self) -> V2Result {
        let topics = self.proxy.admin.list_topics().await?;

        Ok(Reply::v2(
            topics.into_iter().map(|topic| topic.name).collect(),
        ))
    }

    pub(crate) async fn get_topic(self, Path(name): Path<String>) -> V2Result {
        let topic = self.proxy.admin.describe_topic(&name).await?;
        let resource = ConfigResource::Topic(name.clone());
        let configs = self.proxy.admin.describe_configs(&resource).await?;

        let configs: Map<String, Value> = configs
            .into_iter()
            .map(|entry| (entry.name, json!(entry.value.unwrap_or_default())))
            .collect();
        let partitions: Vec<Value> = topic.partitions.iter().map(partition_json).collect();

        Ok(Reply::v2(
            json!({"name": name, "configs": configs, "partitions": partitions}),
        ))
    }

    pub(crate) async fn list_partitions(self, Path(topic): Path<String>) -> V2Result {
        let topic = self.proxy.admin.describe_topic(&topic).await?;

        Ok(Reply::v2(
            topic.partitions.iter().map(partition_json).collect(),
        ))
    }

    pub(crate) async fn get_partition(
        self,
        Path((topic, partition)): Path<(String, String)>,
    ) -> V2Result {
        let partition = find_partition(&self.proxy, &topic, &partition).await?;

        Ok(Reply::v2(partition_json(&partition)))
    }

    pub(crate) async fn get_offsets(
        self,
        Path((topic, partition)): Path<(String, String)>,
    ) -> V2Result {
        let partition = find_partition(&self.proxy, &topic, &partition).await?;
        let (start, end) = self
            .proxy
            .client
            .offset_range(&topic, partition.partition, Isolation::ReadUncommitted)
            .await?;

        Ok(Reply::v2(
            json!({"beginning_offset": start, "end_offset": end}),
        ))
    }

    pub(crate) async fn produce_to_topic(self, Path(topic): Path<String>) -> V2Result {
        self.produce(&topic, None).await
    }

    pub(crate) async fn produce_to_partition(
        self,
        Path((topic, partition)): Path<(String, String)>,
    ) -> V2Result {
        let partition = partition.parse().map_err(|_| ProxyError::not_found())?;

        self.produce(&topic, Some(partition)).await
    }

    pub(crate) fn parse_json_body(&self) -> Result<Value, ProxyError> {
        if self.body.is_empty() {
            return Err(ProxyError::new(422, "the body must not be null (was null)"));
        }
        serde_json::from_slice(&self.body).map_err(|error| {
            ProxyError::new(400, format!("the request body is not valid JSON: {error}"))
        })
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
                    .resolve_schema(self.http.client_ip(), &format!("{topic}-{part}"), &selector)
                    .await
                    .map(Some)
            }
        }
    }

    async fn produce(&self, topic: &str, partition: Option<i32>) -> V2Result {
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
        Ok(Reply::v2(
            json!({"offsets": offsets, "key_schema_id": id(key), "value_schema_id": id(value)}),
        ))
    }
}

/// Returns the partition whose number is written as `number` in a path.
pub(crate) async fn find_partition(
    proxy: &UserProxy,
    topic: &str,
    number: &str,
) -> Result<PartitionMetadata, ProxyError> {
    let topic = proxy.admin.describe_topic(topic).await?;

    topic
        .partitions
        .iter()
        .find(|partition| partition.partition.to_string() == number)
        .cloned()
        .ok_or_else(|| ProxyError::new(40402, "Partition not found."))
}

fn partition_json(partition: &PartitionMetadata) -> Value {
    let replica = |broker: &i32| json!({"broker": broker, "leader": *broker == partition.leader, "in_sync": partition.isr.contains(broker)});
    let replicas: Vec<Value> = partition.replicas.iter().map(replica).collect();
    json!({"partition": partition.partition, "leader": partition.leader, "replicas": replicas})
}
