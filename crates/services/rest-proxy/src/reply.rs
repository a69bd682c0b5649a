//! Responses and error codes.

use axum::extract::rejection::PathRejection;
use axum::response::IntoResponse;
use client::Error;
use http_server::{Body, Response};
use schema_formats::registry::RegistryError;
use serde_json::{Value, json};
use types::ErrorCode;

pub(crate) const JSON_CONTENT_TYPE: &str = "application/json";
pub(crate) const V2_CONTENT_TYPE: &str = "application/vnd.kafka.v2+json";

/// The API's error codes for errors of the Kafka client.
const BAD_REQUEST_CODE: u32 = 40002;
const NOT_AUTHORIZED_CODE: u32 = 40301;
const INVALID_TOPIC_CODE: u32 = 42206;
const KAFKA_ERROR_CODE: u32 = 50002;
const RETRIABLE_KAFKA_ERROR_CODE: u32 = 50003;

/// A complete response.
pub(crate) struct Reply {
    pub(crate) status: u16,
    pub(crate) content_type: &'static str,
    /// The body; `null` for a response without one.
    pub(crate) json: Value,
}

impl Reply {
    pub(crate) fn ok(json: Value) -> Reply {
        Reply {
            status: 200,
            content_type: JSON_CONTENT_TYPE,
            json,
        }
    }

    /// Creates a successful response of the v2 API.
    pub(crate) fn v2(json: Value) -> Reply {
        Reply {
            content_type: V2_CONTENT_TYPE,
            ..Reply::ok(json)
        }
    }

    pub(crate) fn no_content() -> Reply {
        Reply {
            status: 204,
            content_type: JSON_CONTENT_TYPE,
            json: Value::Null,
        }
    }
}

impl IntoResponse for Reply {
    fn into_response(self) -> axum::response::Response {
        let (content_type, body) = match &self.json {
            Value::Null => (None, String::new()),
            json => (Some(self.content_type.to_owned()), json.to_string()),
        };
        Response {
            status: self.status,
            content_type,
            body: Body::from(body),
        }
        .into_response()
    }
}

impl From<ProxyError> for Reply {
    fn from(failure: ProxyError) -> Reply {
        Reply {
            status: failure.status(),
            content_type: JSON_CONTENT_TYPE,
            json: failure.json(),
        }
    }
}

/// An API error. The first three digits of its code are the HTTP status.
#[derive(Clone, Debug)]
pub(crate) struct ProxyError(RegistryError);

impl ProxyError {
    pub(crate) fn new(code: u32, message: impl Into<String>) -> ProxyError {
        ProxyError(RegistryError::new(code, message))
    }

    pub(crate) fn not_found() -> ProxyError {
        ProxyError::new(404, "HTTP 404 Not Found")
    }

    pub(crate) fn method_not_allowed() -> ProxyError {
        ProxyError::new(405, "HTTP 405 Method Not Allowed")
    }

    pub(crate) fn code(&self) -> u32 {
        self.0.code
    }

    pub(crate) fn message(&self) -> &str {
        &self.0.message
    }

    pub(crate) fn status(&self) -> u16 {
        self.0.status()
    }

    pub(crate) fn json(&self) -> Value {
        json!({"error_code": self.0.code, "message": self.0.message})
    }
}

impl IntoResponse for ProxyError {
    fn into_response(self) -> axum::response::Response {
        Reply::from(self).into_response()
    }
}

/// An error of the v2 API, which has its own content type.
pub(crate) struct V2Error(ProxyError);

pub(crate) type V2Result = Result<Reply, V2Error>;

impl<E: Into<ProxyError>> From<E> for V2Error {
    fn from(error: E) -> V2Error {
        V2Error(error.into())
    }
}

impl IntoResponse for V2Error {
    fn into_response(self) -> axum::response::Response {
        let reply = Reply {
            content_type: V2_CONTENT_TYPE,
            ..Reply::from(self.0)
        };
        reply.into_response()
    }
}

impl From<PathRejection> for ProxyError {
    fn from(rejection: PathRejection) -> ProxyError {
        ProxyError::new(rejection.status().as_u16().into(), rejection.body_text())
    }
}

impl From<RegistryError> for ProxyError {
    fn from(error: RegistryError) -> ProxyError {
        ProxyError(error)
    }
}

impl From<Error> for ProxyError {
    fn from(error: Error) -> ProxyError {
        let code = match error.code() {
            Some(ErrorCode::UnknownTopicOrPartition) => {
                return ProxyError::new(40403, "This server does not host this topic-partition.");
            }
            Some(ErrorCode::TopicAlreadyExists) => BAD_REQUEST_CODE,
            Some(ErrorCode::InvalidTopicException) => INVALID_TOPIC_CODE,
            Some(
                ErrorCode::TopicAuthorizationFailed
                | ErrorCode::GroupAuthorizationFailed
                | ErrorCode::ClusterAuthorizationFailed,
            ) => NOT_AUTHORIZED_CODE,
            Some(code) if code.is_retriable() => RETRIABLE_KAFKA_ERROR_CODE,
            Some(_) => BAD_REQUEST_CODE,
            None if error.is_invalid_call() => BAD_REQUEST_CODE,
            None => KAFKA_ERROR_CODE,
        };

        match error {
            Error::Broker {
                message: Some(message),
                ..
            } if !message.is_empty() => ProxyError::new(code, message),
            error => ProxyError::new(code, error.to_string()),
        }
    }
}

/// Checks that `json` is an object with only the `known` fields. Unknown fields are rejected instead of being silently
/// ignored.
pub(crate) fn check_known_fields(json: &Value, known: &[&str]) -> Result<(), ProxyError> {
    let fields = json
        .as_object()
        .ok_or_else(|| ProxyError::new(400, format!("{json} is not an object")))?;
    match fields.keys().find(|name| !known.contains(&name.as_str())) {
        Some(name) => Err(ProxyError::new(
            400,
            format!("Unrecognized field \"{name}\", not marked as ignorable"),
        )),
        None => Ok(()),
    }
}

/// Converts a setting given as a string, number or boolean to a string.
pub(crate) fn scalar_to_string(value: &Value) -> Option<String> {
    match value {
        Value::Null => None,
        Value::String(text) => Some(text.clone()),
        other => Some(other.to_string()),
    }
}

/// Returns a JSON integer, or `None` if the value is no integer or is out of range.
pub(crate) fn as_i32(value: &Value) -> Option<i32> {
    i32::try_from(value.as_i64()?).ok()
}

/// Returns the elements of the array `name` in `object`. Anything but an array has none.
pub(crate) fn array_field<'a>(object: &'a Value, name: &str) -> &'a [Value] {
    match object.get(name) {
        Some(Value::Array(elements)) => elements,
        _ => &[],
    }
}

/// Returns the first value of the parameter `name` in a query string, without decoding it.
pub(crate) fn query_param<'a>(query: &'a str, name: &str) -> Option<&'a str> {
    query
        .split('&')
        .find_map(|part| part.strip_prefix(name)?.strip_prefix('='))
}

/// Parses a numeric query parameter.
pub(crate) fn parse_number_param<T: std::str::FromStr>(
    name: &str,
    value: Option<&str>,
) -> Result<Option<T>, ProxyError> {
    let number = value.map(str::parse).transpose();
    number.map_err(|_| {
        ProxyError::new(
            400,
            format!(
                "`{name}` must be a number, not {}",
                value.unwrap_or_default()
            ),
        )
    })
}
