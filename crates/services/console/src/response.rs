//! API responses and errors.

use axum::http::header::WWW_AUTHENTICATE;
use axum::response::IntoResponse;
use client::Error;
use http_server::{Body, Response};
use schema_formats::registry::RegistryError;
use serde_json::{Value, json};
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
            ..ok_json_response(&json!({"error": self.message}))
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

/// Creates a 200 response with a JSON body.
pub(crate) fn ok_json_response(json: &Value) -> Response {
    Response {
        status: 200,
        content_type: Some(JSON_CONTENT_TYPE.to_owned()),
        body: Body::from(json.to_string()),
    }
}

/// Encodes an integer as a JSON number if every parser can represent it exactly, and as a string otherwise.
pub(crate) fn json_integer(number: i64) -> Value {
    if (-MAX_SAFE_INTEGER..=MAX_SAFE_INTEGER).contains(&number) {
        json!(number)
    } else {
        json!(number.to_string())
    }
}
