//! v2 API: topics, batch produce and consumers. The content type determines how records are embedded in the body.

use crate::clock::{now, to_millis};
use crate::entity::{ResolvedSchema, SchemaSelector};
use crate::format::Format;
use crate::reply::{
    ProxyError, Reply, V2_CONTENT_TYPE, V2Result, array_field, as_i32, check_known_fields,
};
use crate::user_proxy::UserProxy;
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
    accept.split(',').map(media_type).find_map(embedded_format)
}

/// Returns a content type without its parameters.
fn media_type(content_type: &str) -> &str {
    content_type.split(';').next().unwrap_or_default().trim()
}

fn embedded_format(media_type: &str) -> Option<(&'static str, Format)> {
    EMBEDDED_FORMATS
        .into_iter()
        .find(|(name, _)| *name == media_type)
}

impl<S: Sync> FromRequestParts<S> for V2Request {
    type Rejection = ProxyError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<V2Request, ProxyError> {
        let Ok(http) = Request::from_request_parts(parts, state).await;
        let body = http
            .read_body()
            .await
            .map_err(|rejected| ProxyError::new(rejected.status.into(), rejected.message))?;

        let media_type = media_type(http.content_type().unwrap_or_default());
        let body_format = embedded_format(media_type).map(|(_, format)| format);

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

        let text = body[format!("{part}_schema")].as_str();
        let id = as_i32(&body[format!("{part}_schema_id")]);
        if text.is_none() && id.is_none() {
            let is_needed = array_field(body, "records")
                .iter()
                .any(|record| !record[part].is_null());
            if !is_needed {
                return Ok(None);
            }

            let code = if part == "key" { 42201 } else { 42202 };
            let message = format!("Request includes {part}s but does not include {part} schema");
            return Err(ProxyError::new(code, message));
        }

        let selector = SchemaSelector {
            kind: Some(kind),
            text,
            id,
            ..SchemaSelector::default()
        };
        let subject = format!("{topic}-{part}");
        let schema = self
            .proxy
            .resolve_schema(self.http.client_ip(), &subject, &selector)
            .await?;
        Ok(Some(schema))
    }

    /// Produces the records in the body. `partition` overrides the partition of each record.
    async fn produce(&self, topic: &str, partition: Option<i32>) -> V2Result {
        let body = self.parse_json_body()?;
        check_known_fields(&body, &PRODUCE_REQUEST_FIELDS)?;
        let records = array_field(&body, "records");
        if records.is_empty() {
            return Err(ProxyError::new(422, "records must not be empty (was [])").into());
        }

        let key_schema = self.resolve_schema(&body, topic, "key").await?;
        let value_schema = self.resolve_schema(&body, topic, "value").await?;

        // Encode all records before sending any, so that one invalid record fails the whole request.
        let mut encoded = Vec::with_capacity(records.len());
        for record in records {
            check_known_fields(record, &RECORD_ATTRIBUTES)?;
            let record_partition = parse_partition(&record["partition"])?;
            encoded.push(EncodedRecord {
                partition: partition.or(record_partition),
                key: self.encode(key_schema.as_ref(), &record["key"])?,
                value: self.encode(value_schema.as_ref(), &record["value"])?,
            });
        }

        // The response is a tree of about the same size, and the request has reserved memory for only one.
        drop(body);

        let offsets = self.send_records(topic, &encoded).await?;
        let mut response = json!({
            "offsets": null,
            "key_schema_id": key_schema.map(|schema| schema.id),
            "value_schema_id": value_schema.map(|schema| schema.id),
        });
        // `json!` would copy them.
        response["offsets"] = Value::Array(offsets);
        Ok(Reply::v2(response))
    }

    /// Encodes a key or value in the format of the request body.
    fn encode(
        &self,
        schema: Option<&ResolvedSchema>,
        data: &Value,
    ) -> Result<Option<Vec<u8>>, ProxyError> {
        match (schema, self.body_format.unwrap_or(Format::Binary)) {
            (Some(schema), _) => schema.encode(data),
            (None, Format::Schema(_)) => Ok(None),
            (None, format) => format.encode(data),
        }
    }

    /// Sends all records before waiting for any, and returns the outcome of each.
    async fn send_records(
        &self,
        topic: &str,
        records: &[EncodedRecord],
    ) -> Result<Vec<Value>, ProxyError> {
        let producer = self.proxy.producer().await?;
        let timestamp_ms = to_millis(now());

        let mut deliveries = Vec::with_capacity(records.len());
        for EncodedRecord {
            partition,
            key,
            value,
        } in records
        {
            let record = ProducerRecord {
                partition: *partition,
                key: key.as_deref(),
                value: value.as_deref(),
                timestamp_ms: Some(timestamp_ms),
                ..ProducerRecord::default()
            };
            deliveries.push(
                producer
                    .send(topic, &record)
                    .await
                    .map_err(ProxyError::from),
            );
        }

        let mut outcomes = Vec::with_capacity(deliveries.len());
        for delivery in deliveries {
            outcomes.push(await_outcome(delivery).await);
        }
        Ok(outcomes)
    }
}

struct EncodedRecord {
    partition: Option<i32>,
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
}

fn parse_partition(value: &Value) -> Result<Option<i32>, ProxyError> {
    match as_i32(value) {
        Some(partition) => Ok(Some(partition)),
        None if value.is_null() => Ok(None),
        None => Err(ProxyError::new(
            400,
            format!("{value} is not a valid partition number"),
        )),
    }
}

/// Waits until a record has been appended or has failed, and returns its entry in the response.
async fn await_outcome(delivery: Result<Delivery, ProxyError>) -> Value {
    let result = match delivery {
        Ok(delivery) => delivery.wait().await.map_err(ProxyError::from),
        Err(failure) => Err(failure),
    };

    match result {
        Ok(metadata) => json!({
            "partition": metadata.partition, "offset": metadata.offset, "error_code": null, "error": null,
        }),
        Err(failure) => json!({
            "partition": null, "offset": null, "error_code": failure.code(), "error": failure.message(),
        }),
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
    let replica = |broker: &i32| {
        let in_sync = partition.isr.contains(broker);
        json!({"broker": broker, "leader": *broker == partition.leader, "in_sync": in_sync})
    };
    let replicas: Vec<Value> = partition.replicas.iter().map(replica).collect();

    json!({"partition": partition.partition, "leader": partition.leader, "replicas": replicas})
}
