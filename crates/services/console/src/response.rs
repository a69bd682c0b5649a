//! API responses and errors.

use axum::http::header::WWW_AUTHENTICATE;
use axum::response::IntoResponse;
use client::Error;
use http_server::{Body, Response};
use schema_formats::registry::RegistryError;
use serde::{Serialize, Serializer};
use serde_json::Value;
use types::ErrorCode;

pub(crate) const JSON_CONTENT_TYPE: &str = "application/json";
/// Content type for streamed responses, with one JSON object per line.
pub(crate) const NDJSON_CONTENT_TYPE: &str = "application/x-ndjson";

/// The largest integer that every JSON parser represents exactly. Browsers parse numbers as doubles.
const MAX_SAFE_INTEGER: i64 = (1 << 53) - 1;

/// An API error: an HTTP status and a human-readable message.
#[derive(Clone, Debug)]
pub(crate) struct HttpError {
    status: u16,
    message: String,
}

pub(crate) type HandlerResult = Result<Response, HttpError>;

impl HttpError {
    pub(crate) fn new(status: u16, message: impl Into<String>) -> HttpError {
        HttpError {
            status,
            message: message.into(),
        }
    }

    /// Creates a 400 Bad Request error.
    pub(crate) fn bad_request(message: impl Into<String>) -> HttpError {
        HttpError::new(400, message)
    }

    pub(crate) fn status(&self) -> u16 {
        self.status
    }

    pub(crate) fn message(&self) -> &str {
        &self.message
    }
}

impl IntoResponse for HttpError {
    fn into_response(self) -> axum::response::Response {
        let response = Response {
            status: self.status,
            ..ok_json_response(&ErrorBody {
                error: &self.message,
            })
        };

        // Name a custom authentication scheme, because a standard scheme such as `Basic` would make the browser show
        // its own login dialog.
        let challenge =
            (self.status == 401).then_some([(WWW_AUTHENTICATE, "Session realm=\"Kafka\"")]);
        (challenge, response).into_response()
    }
}

impl From<http_server::LimitError> for HttpError {
    fn from(rejected: http_server::LimitError) -> HttpError {
        HttpError::new(rejected.status, rejected.message)
    }
}

impl From<Error> for HttpError {
    fn from(error: Error) -> HttpError {
        let status = match error.code() {
            Some(ErrorCode::UnknownTopicOrPartition | ErrorCode::GroupIdNotFound) => 404,
            Some(
                ErrorCode::TopicAuthorizationFailed
                | ErrorCode::GroupAuthorizationFailed
                | ErrorCode::ClusterAuthorizationFailed
                | ErrorCode::TransactionalIdAuthorizationFailed,
            ) => 403,
            Some(code) if code.is_retriable() => 503,
            Some(_) => 422,
            None if error.is_unsupported() => 501,
            None if error.is_invalid_call() => 422,
            None => 503,
        };
        HttpError::new(status, error.to_string())
    }
}

impl From<RegistryError> for HttpError {
    fn from(error: RegistryError) -> HttpError {
        HttpError::new(error.status(), error.message)
    }
}

/// The body of a failed request.
#[derive(Serialize)]
pub(crate) struct ErrorBody<'a> {
    pub(crate) error: &'a str,
}

/// One section of a response. If it could not be loaded, for example because the user is not authorized to see it, the
/// response has the error message in its place.
#[derive(Serialize)]
#[serde(untagged)]
pub(crate) enum Section<T> {
    Loaded(T),
    Failed { error_message: String },
}

impl<T> Section<T> {
    pub(crate) fn failed(message: impl Into<String>) -> Section<T> {
        Section::Failed {
            error_message: message.into(),
        }
    }
}

impl<T> From<Result<T, Error>> for Section<T> {
    fn from(result: Result<T, Error>) -> Section<T> {
        match result {
            Ok(section) => Section::Loaded(section),
            Err(error) => Section::failed(error.to_string()),
        }
    }
}

/// An integer that is serialized as by [`json_integer`].
#[derive(Clone, Copy)]
pub(crate) struct JsonInteger(pub(crate) i64);

impl Serialize for JsonInteger {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        json_integer(self.0).serialize(serializer)
    }
}

/// Creates a 200 response with a JSON body.
pub(crate) fn ok_json_response(body: &impl Serialize) -> Response {
    Response {
        status: 200,
        content_type: Some(JSON_CONTENT_TYPE.to_owned()),
        body: Body::from(to_json_text(body)),
    }
}

/// Creates a 200 response whose body is `{}`.
pub(crate) fn ok_empty_response() -> Response {
    ok_json_response(&serde_json::Map::new())
}

pub(crate) fn to_json_text(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("all map keys are strings")
}

/// Formats one line of a streamed response, with its line break.
pub(crate) fn to_json_line(value: &impl Serialize) -> String {
    to_json_text(value) + "\n"
}

pub(crate) fn to_json_value(value: &impl Serialize) -> Value {
    serde_json::to_value(value).expect("all map keys are strings")
}

/// Encodes an integer as a JSON number if every parser can represent it exactly, and as a string otherwise.
pub(crate) fn json_integer(number: i64) -> Value {
    if (-MAX_SAFE_INTEGER..=MAX_SAFE_INTEGER).contains(&number) {
        Value::from(number)
    } else {
        Value::from(number.to_string())
    }
}
