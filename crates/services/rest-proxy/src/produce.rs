//! The streaming produce endpoint of the v3 API. The request body is a stream of JSON objects, one per record. The
//! proxy writes one JSON object to the response for each record, once the record has been appended.
//!
//! The HTTP status is always 200. Each record's outcome is in its own response object.

mod nesting;

use crate::clock::{now, to_millis};
use crate::entity::{ResolvedSchema, SchemaSelector};
use crate::format::Format;
use crate::reply::{JSON_CONTENT_TYPE, ProxyError, array_field, as_i32, check_known_fields};
use crate::user_proxy::UserProxy;
use crate::v3::ClusterProxy;
use axum::extract::Path;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use client::{Delivery, ProducerRecord};
use http_server::{Body, BodySender, Request, Response};
use nesting::Nesting;
use record::Header;
use schema_formats::SchemaType;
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
        let mut stream = ProduceStream {
            proxy: &proxy,
            client_ip: request.client_ip(),
            topic: &topic,
            schemas: BTreeMap::new(),
            pending: Vec::new(),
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
    /// Processes the body to its end. Returns `None` if the client disconnects or the body is not valid JSON.
    async fn run(&mut self, request: &Request) -> Option<()> {
        let mut buffer: Vec<u8> = Vec::new();
        let mut nesting = Nesting::default();

        loop {
            let chunk = match request.next_chunk().await {
                Ok(chunk) => chunk,
                Err(rejected) => {
                    let error = ProxyError::new(rejected.status.into(), rejected.message);
                    return self.send_response(error.json()).await;
                }
            };
            let is_end = chunk.is_none();
            let chunk = chunk.unwrap_or_default();
            buffer.extend_from_slice(&chunk);

            // Parsing a large object again for each of its chunks would take quadratic time.
            let may_end_object = nesting.reaches_top_level(&chunk);
            if may_end_object || is_end {
                self.produce_complete_objects(&mut buffer, is_end).await?;
            }

            if buffer.len() >= OBJECT_BYTES_MAX {
                let message =
                    format!("a record is larger than the limit of {OBJECT_BYTES_MAX} bytes");
                return self
                    .send_response(ProxyError::new(413, message).json())
                    .await;
            }
            if !may_end_object && !is_end {
                continue;
            }

            request.release_chunk_memory(&buffer);
            if is_end {
                return Some(());
            }
        }
    }

    /// Produces the complete objects at the start of `buffer`, and removes them from it. Returns `None` if the stream
    /// must end, because the client has disconnected or has been sent a syntax error.
    async fn produce_complete_objects(&mut self, buffer: &mut Vec<u8>, is_end: bool) -> Option<()> {
        let parsed = parse_complete_objects(buffer, is_end);
        buffer.drain(..parsed.consumed_bytes);
        for object in parsed.objects {
            self.process_object(&object).await?;
        }
        self.flush().await?;

        if let Some(reason) = parsed.syntax_error {
            let message = format!("the request body is not valid JSON: {reason}");
            self.send_response(ProxyError::new(400, message).json())
                .await?;
            return None;
        }
        Some(())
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

    /// Encodes one record and passes it to the producer.
    async fn send(&mut self, object: &Value) -> Result<PendingProduce, ProxyError> {
        check_known_fields(object, &RECORD_ATTRIBUTES)?;
        let partition = match object.get("partition_id") {
            None | Some(Value::Null) => None,
            Some(number) => Some(as_i32(number).ok_or_else(|| wrong_type_error("partition_id"))?),
        };
        let time = parse_timestamp(&object["timestamp"])?;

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
            timestamp_ms: Some(to_millis(time)),
        };

        let delivery = match self.proxy.producer().await?.send(self.topic, &record).await {
            Ok(delivery) => Ok(delivery),
            Err(error @ client::Error::UnknownPartition { .. }) => {
                Err(ProxyError::new(40401, error.to_string()))
            }
            Err(error) => Err(ProxyError::from(error)),
        };
        Ok(PendingProduce { delivery, response })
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

        let format = entity["type"].as_str().map(parse_format).transpose()?;
        let data = &entity["data"];
        let (bytes, mut info) = match format {
            Some(format @ (Format::Binary | Format::Text | Format::Json)) => {
                (format.encode(data)?, json!({"type": format.name()}))
            }
            // The data needs a schema. If the request does not identify one, the topic's latest schema is used.
            Some(Format::Schema(kind)) => self.encode_with_schema(entity, part, Some(kind)).await?,
            None => self.encode_with_schema(entity, part, None).await?,
        };

        info["size"] = json!(bytes.as_ref().map_or(0, Vec::len));
        response.insert(part.to_owned(), info);
        Ok(bytes)
    }

    /// Encodes the data of `entity` with the schema that its other fields select. Returns the bytes, and the response
    /// fields that describe the schema.
    async fn encode_with_schema(
        &mut self,
        entity: &Value,
        part: &str,
        kind: Option<SchemaType>,
    ) -> Result<(Option<Vec<u8>>, Value), ProxyError> {
        let cache_key = schema_cache_key(entity, part);
        if !self.schemas.contains_key(&cache_key) {
            let selector = SchemaSelector {
                kind,
                subject: entity["subject"].as_str(),
                text: entity["schema"].as_str(),
                id: as_i32(&entity["schema_id"]),
                version: as_i32(&entity["schema_version"]),
            };
            let default_subject = format!("{}-{part}", self.topic);
            let schema = self
                .proxy
                .resolve_schema(self.client_ip, &default_subject, &selector)
                .await?;
            self.schemas.insert(cache_key.clone(), schema);
        }

        let schema = &self.schemas[&cache_key];
        let info = json!({
            "type": Format::Schema(schema.kind).name(),
            "subject": schema.subject,
            "schema_id": schema.id,
            "schema_version": schema.version,
        });
        Ok((schema.encode(&entity["data"])?, info))
    }

    /// Sends the pending responses in record order.
    async fn flush(&mut self) -> Option<()> {
        for sent in std::mem::take(&mut self.pending) {
            let response = match self.await_delivery(sent).await {
                Ok(response) => response,
                Err(failure) => failure.json(),
            };
            self.send_response(response).await?;
        }

        Some(())
    }

    /// Waits until a record has been appended, and returns its response.
    async fn await_delivery(&mut self, sent: PendingProduce) -> Result<Value, ProxyError> {
        let metadata = sent.delivery?.wait().await?;

        let mut response = json!({
            "error_code": 200,
            "cluster_id": self.proxy.cluster_id(),
            "topic_name": self.topic,
            "partition_id": metadata.partition,
            "offset": metadata.offset,
        });
        if let Some(fields) = response.as_object_mut() {
            fields.extend(sent.response);
        }

        Ok(response)
    }

    async fn send_response(&mut self, response: Value) -> Option<()> {
        self.responses
            .send(format!("{response}\r\n").into())
            .await
            .ok()
    }
}

/// Returns the fields of `entity` that select its schema, as text.
fn schema_cache_key(entity: &Value, part: &str) -> String {
    let mut selector = entity.clone();
    if let Some(fields) = selector.as_object_mut() {
        fields.remove("data");
    }

    format!("{part}{selector}")
}

fn parse_format(name: &str) -> Result<Format, ProxyError> {
    Format::parse(name).ok_or_else(|| {
        let all = "BINARY, AVRO, JSON, JSONSCHEMA, PROTOBUF, STRING";
        ProxyError::new(400, format!("unknown type {name}: expected one of [{all}]"))
    })
}

/// Parses a record's timestamp, which is RFC 3339 text or milliseconds since the Unix epoch. `null` means now.
fn parse_timestamp(value: &Value) -> Result<prost_types::Timestamp, ProxyError> {
    match value {
        Value::Null => Ok(now()),
        Value::String(text) => text.parse().map_err(|_| wrong_type_error("timestamp")),
        other => {
            let millis = other
                .as_i64()
                .ok_or_else(|| wrong_type_error("timestamp"))?;
            Ok(prost_types::Timestamp {
                seconds: millis.div_euclid(1000),
                nanos: (millis.rem_euclid(1000) * 1_000_000) as i32,
            })
        }
    }
}

/// The complete JSON objects at the start of a buffer.
#[derive(Default)]
struct ParsedObjects {
    objects: Vec<Value>,
    consumed_bytes: usize,
    /// The reason why the text after `objects` is invalid.
    syntax_error: Option<serde_json::Error>,
}

/// Parses the complete JSON objects at the start of `buffer`. An incomplete object at the end is an error only if
/// `is_end` is set.
fn parse_complete_objects(buffer: &[u8], is_end: bool) -> ParsedObjects {
    let mut stream = serde_json::Deserializer::from_slice(buffer).into_iter::<Value>();
    let mut parsed = ParsedObjects::default();

    while let Some(result) = stream.next() {
        match result {
            Ok(object) => {
                parsed.consumed_bytes = stream.byte_offset();
                parsed.objects.push(object);
            }
            Err(error) => {
                let may_be_completed = error.is_eof() && !is_end;
                if !may_be_completed {
                    parsed.syntax_error = Some(error);
                }
                break;
            }
        }
    }

    parsed
}

fn wrong_type_error(name: &str) -> ProxyError {
    ProxyError::new(400, format!("`{name}` has a value of the wrong type"))
}

type Headers = Vec<(String, Option<Vec<u8>>)>;

fn parse_headers(object: &Value) -> Result<Headers, ProxyError> {
    let invalid = || wrong_type_error("headers");

    let mut headers = Vec::new();
    for header in array_field(object, "headers") {
        let name = header["name"].as_str().ok_or_else(invalid)?;
        let value = match &header["value"] {
            Value::Null => None,
            Value::String(text) => Some(BASE64_STANDARD.decode(text).map_err(|_| invalid())?),
            _ => return Err(invalid()),
        };
        headers.push((name.to_owned(), value));
    }

    Ok(headers)
}

#[cfg(test)]
mod tests {
    use super::parse_complete_objects;
    use serde_json::json;

    fn parse(buffer: &[u8], is_end: bool) -> (Vec<serde_json::Value>, usize, Option<String>) {
        let parsed = parse_complete_objects(buffer, is_end);
        let error = parsed.syntax_error.map(|error| error.to_string());

        (parsed.objects, parsed.consumed_bytes, error)
    }

    #[test]
    fn objects_are_parsed_as_soon_as_they_are_complete() {
        let buffer = br#"{"a": 1}{"a": 2} {"a": "#;
        assert_eq!(
            parse(buffer, false),
            (vec![json!({"a": 1}), json!({"a": 2})], 16, None)
        );
        let (objects, consumed, error) = parse(buffer, true);
        assert_eq!(
            (objects.len(), consumed, error.is_some()),
            (2, 16, true),
            "the body ended inside an object"
        );
        let (objects, _, error) = parse(br#"{"a": 1} x {"a": 2}"#, false);
        assert_eq!(
            (objects.len(), error.is_some()),
            (1, true),
            "nothing should be parsed after a syntax error"
        );
    }
}
