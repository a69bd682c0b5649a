//! The streaming produce endpoint of the v3 API. The request body is a stream of JSON objects, one per record. The
//! proxy writes one JSON object to the response for each record, once the record has been appended.
//!
//! The HTTP status is always 200. Each record's outcome is in its own response object.

use crate::UserProxy;
use crate::entity::{Format, ResolvedSchema, SchemaSelector};
use crate::reply::{JSON_CONTENT_TYPE, ProxyError, check_known_fields};
use crate::v3::ClusterProxy;
use axum::extract::Path;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use client::{Delivery, ProducerRecord};
use http_server::{Body, BodySender, Request, Response};
use record::Header;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use std::net::IpAddr;

/// Maximum size of one JSON object, in bytes.
const OBJECT_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Maximum number of records with a pending response.
const MAX_PENDING_RECORDS: usize = 1000;
/// The attributes of a record.
const RECORD_ATTRIBUTES: [&str; 5] = ["partition_id", "headers", "key", "value", "timestamp"];
/// The attributes of a key or a value.
const KEY_OR_VALUE_ATTRIBUTES: [&str; 6] = [
    "type",
    "data",
    "subject",
    "schema",
    "schema_id",
    "schema_version",
];

/// Starts streaming responses while the request body is still arriving.
pub(crate) async fn stream_produce_responses(
    ClusterProxy(proxy): ClusterProxy,
    Path((_cluster, topic)): Path<(String, String)>,
    request: Request,
) -> Response {
    let (responses, body) = Body::streamed();
    fair_share::spawn(proxy.user.account(), async move {
        let (schemas, pending) = (BTreeMap::new(), Vec::new());
        let mut stream = ProduceStream {
            proxy: &proxy,
            client_ip: request.client_ip(),
            topic: &topic,
            schemas,
            pending,
            responses,
        };
        stream.run(&request).await;
    });
    Response {
        status: 200,
        content_type: Some(JSON_CONTENT_TYPE.to_owned()),
        body,
    }
}

/// A record that was sent to the producer and is awaiting delivery, with the response fields known so far.
struct PendingProduce {
    delivery: Result<Delivery, ProxyError>,
    response: Map<String, Value>,
}

struct ProduceStream<'a> {
    proxy: &'a UserProxy,
    client_ip: IpAddr,
    topic: &'a str,
    /// Cache of the schemas resolved so far, keyed by the request fields that selected each schema.
    schemas: BTreeMap<String, ResolvedSchema>,
    pending: Vec<PendingProduce>,
    responses: BodySender,
}

impl ProduceStream<'_> {
    /// Processes the body to its end. Returns `None` if the client disconnects.
    async fn run(&mut self, request: &Request) -> Option<()> {
        let mut buffer: Vec<u8> = Vec::new();
        loop {
            let chunk = match request.next_chunk().await {
                Ok(chunk) => chunk,
                Err(rejected) => {
                    return self
                        .send_response(
                            ProxyError::new(rejected.status.into(), rejected.message).json(),
                        )
                        .await;
                }
            };
            let is_end = chunk.is_none();
            let chunk = chunk.unwrap_or_default();
            buffer.extend_from_slice(&chunk);
            // A chunk without a closing brace cannot complete a JSON object. Skip parsing, so that a large object is
            // not reparsed for every chunk.
            if !is_end && !chunk.contains(&b'}') && buffer.len() < OBJECT_BYTES_MAX {
                continue;
            }
            let (objects, consumed, error) = parse_complete_objects(&buffer, is_end);
            buffer.drain(..consumed);
            for object in objects {
                self.process_object(&object).await?;
            }
            if let Some(reason) = error {
                self.flush().await?;
                return self
                    .send_response(
                        ProxyError::new(
                            400,
                            format!("the request body is not valid JSON: {reason}"),
                        )
                        .json(),
                    )
                    .await;
            }
            self.flush().await?;
            request.release_chunk_memory(&buffer);
            if is_end {
                return Some(());
            }
        }
    }

    async fn process_object(&mut self, object: &Value) -> Option<()> {
        let sent = self
            .send(object)
            .await
            .unwrap_or_else(|failure| PendingProduce {
                delivery: Err(failure),
                response: Map::new(),
            });
        self.pending.push(sent);
        if self.pending.len() >= MAX_PENDING_RECORDS {
            self.flush().await
        } else {
            Some(())
        }
    }

    async fn send(&mut self, object: &Value) -> Result<PendingProduce, ProxyError> {
        check_known_fields(object, &RECORD_ATTRIBUTES)?;
        let partition = match object.get("partition_id") {
            None | Some(Value::Null) => None,
            Some(number) => Some(
                number
                    .as_i64()
                    .and_then(|n| i32::try_from(n).ok())
                    .ok_or_else(|| wrong_type_error("partition_id"))?,
            ),
        };
        let time = match object.get("timestamp") {
            None | Some(Value::Null) => now(),
            Some(Value::String(text)) => text
                .parse::<prost_types::Timestamp>()
                .map_err(|_| wrong_type_error("timestamp"))?,
            Some(other) => {
                let millis = other
                    .as_i64()
                    .ok_or_else(|| wrong_type_error("timestamp"))?;
                prost_types::Timestamp {
                    seconds: millis.div_euclid(1000),
                    nanos: (millis.rem_euclid(1000) * 1_000_000) as i32,
                }
            }
        };
        let mut response = Map::new();
        response.insert("timestamp".to_owned(), json!(time.to_string()));
        let key = self.encode(object, "key", &mut response).await?;
        let value = self.encode(object, "value", &mut response).await?;
        let headers = parse_headers(object)?;
        let headers: Vec<Header<'_>> = headers
            .iter()
            .map(|(key, value)| Header {
                key,
                value: value.as_deref(),
            })
            .collect();
        let record = ProducerRecord {
            partition,
            key: key.as_deref(),
            value: value.as_deref(),
            headers: &headers,
            timestamp_ms: Some(time.seconds * 1000 + i64::from(time.nanos / 1_000_000)),
        };
        let delivery = self.proxy.producer().await?.send(self.topic, &record).await;
        let unknown = |error: client::Error| match &error {
            client::Error::UnknownPartition { .. } => ProxyError::new(40401, error.to_string()),
            _ => ProxyError::from(error),
        };
        Ok(PendingProduce {
            delivery: delivery.map_err(unknown),
            response,
        })
    }

    /// Encodes a record's key or value, as selected by `part`, and adds the fields that describe it to `response`.
    async fn encode(
        &mut self,
        object: &Value,
        part: &str,
        response: &mut Map<String, Value>,
    ) -> Result<Option<Vec<u8>>, ProxyError> {
        let Some(entity) = object.get(part).filter(|entity| !entity.is_null()) else {
            return Ok(None);
        };
        check_known_fields(entity, &KEY_OR_VALUE_ATTRIBUTES)?;
        let text = |name: &str| entity.get(name).and_then(Value::as_str);
        let number = |name: &str| {
            entity
                .get(name)
                .and_then(Value::as_i64)
                .and_then(|number| i32::try_from(number).ok())
        };
        let format = match text("type") {
            Some(name) => Some(Format::parse(name).ok_or_else(|| {
                let all = "BINARY, AVRO, JSON, JSONSCHEMA, PROTOBUF, STRING";
                ProxyError::new(400, format!("unknown type {name}: expected one of [{all}]"))
            })?),
            None => None,
        };
        let data = entity.get("data").unwrap_or(&Value::Null);
        let (bytes, mut info) = match format {
            Some(format @ (Format::Binary | Format::Text | Format::Json)) => {
                (format.encode(data)?, json!({"type": format.name()}))
            }
            // The data needs a schema. If the request does not identify one, the topic's latest schema is used.
            None | Some(Format::Schema(_)) => {
                let kind = if let Some(Format::Schema(kind)) = format {
                    Some(kind)
                } else {
                    None
                };
                let mut named = entity.clone();
                if let Some(fields) = named.as_object_mut() {
                    fields.remove("data");
                }
                let named = format!("{part}{named}");
                if !self.schemas.contains_key(&named) {
                    let selector = SchemaSelector {
                        kind,
                        subject: text("subject"),
                        text: text("schema"),
                        id: number("schema_id"),
                        version: number("schema_version"),
                    };
                    let known = self
                        .proxy
                        .resolve_schema(
                            self.client_ip,
                            &format!("{}-{part}", self.topic),
                            &selector,
                        )
                        .await?;
                    self.schemas.insert(named.clone(), known);
                }
                let known = &self.schemas[&named];
                let format = Format::Schema(known.kind);
                let info = json!({"type": format.name(), "subject": known.subject, "schema_id": known.id, "schema_version": known.version});
                (known.encode(data)?, info)
            }
        };
        info["size"] = json!(bytes.as_ref().map_or(0, Vec::len));
        response.insert(part.to_owned(), info);
        Ok(bytes)
    }

    /// Sends the pending responses in record order.
    async fn flush(&mut self) -> Option<()> {
        for sent in std::mem::take(&mut self.pending) {
            let result = match sent.delivery {
                Ok(delivery) => delivery.wait().await.map_err(ProxyError::from),
                Err(failure) => Err(failure),
            };
            let response = match result {
                Err(failure) => failure.json(),
                Ok(metadata) => {
                    let mut response = json!({"error_code": 200, "cluster_id": self.proxy.cluster_id(), "topic_name": self.topic,
                        "partition_id": metadata.partition, "offset": metadata.offset});
                    if let Some(fields) = response.as_object_mut() {
                        fields.extend(sent.response);
                    }
                    response
                }
            };
            self.send_response(response).await?;
        }
        Some(())
    }

    async fn send_response(&mut self, response: Value) -> Option<()> {
        self.responses
            .send(format!("{response}\r\n").into())
            .await
            .ok()
    }
}

/// Parses the complete JSON objects at the start of `buffer`. Returns the objects, the number of bytes consumed, and
/// any syntax error. An incomplete object at the end is an error only if `is_end` is set or the object is too large.
fn parse_complete_objects(buffer: &[u8], is_end: bool) -> (Vec<Value>, usize, Option<String>) {
    let mut objects = serde_json::Deserializer::from_slice(buffer).into_iter::<Value>();
    let (mut read, mut consumed) = (Vec::new(), 0);
    loop {
        match objects.next() {
            Some(Ok(object)) => {
                consumed = objects.byte_offset();
                read.push(object);
            }
            Some(Err(error))
                if error.is_eof() && !is_end && buffer.len() - consumed < OBJECT_BYTES_MAX =>
            {
                return (read, consumed, None);
            }
            Some(Err(error)) => return (read, consumed, Some(error.to_string())),
            None => return (read, consumed, None),
        }
    }
}

fn wrong_type_error(name: &str) -> ProxyError {
    ProxyError::new(400, format!("`{name}` has a value of the wrong type"))
}

type Headers = Vec<(String, Option<Vec<u8>>)>;

fn parse_headers(object: &Value) -> Result<Headers, ProxyError> {
    let header = |header: &Value| {
        let name = header
            .get("name")
            .and_then(Value::as_str)
            .ok_or_else(|| wrong_type_error("headers"))?;
        let value = match header.get("value") {
            None | Some(Value::Null) => None,
            Some(text) => {
                let decoded = text
                    .as_str()
                    .and_then(|text| BASE64_STANDARD.decode(text).ok());
                Some(decoded.ok_or_else(|| wrong_type_error("headers"))?)
            }
        };
        Ok((name.to_owned(), value))
    };
    object
        .get("headers")
        .and_then(Value::as_array)
        .into_iter()
        .flatten()
        .map(header)
        .collect()
}

#[expect(
    clippy::disallowed_methods,
    reason = "the proxy is not simulated; a record without a timestamp gets the current time"
)]
pub(crate) fn now() -> prost_types::Timestamp {
    let now = prost_types::Timestamp::from(std::time::SystemTime::now());
    // Kafka timestamps have millisecond precision.
    prost_types::Timestamp {
        nanos: now.nanos / 1_000_000 * 1_000_000,
        ..now
    }
}

#[cfg(test)]
mod tests {
    use super::parse_complete_objects;
    use serde_json::json;

    #[test]
    fn objects_are_parsed_as_soon_as_they_are_complete() {
        let buffer = br#"{"a": 1}{"a": 2} {"a": "#;
        assert_eq!(
            parse_complete_objects(buffer, false),
            (vec![json!({"a": 1}), json!({"a": 2})], 16, None)
        );
        let (objects, consumed, error) = parse_complete_objects(buffer, true);
        assert_eq!(
            (objects.len(), consumed, error.is_some()),
            (2, 16, true),
            "the body ended inside an object"
        );
        let (objects, _, error) = parse_complete_objects(br#"{"a": 1} x {"a": 2}"#, false);
        assert_eq!(
            (objects.len(), error.is_some()),
            (1, true),
            "nothing should be parsed after a syntax error"
        );
    }
}
