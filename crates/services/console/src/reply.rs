//! API responses and errors.

use client::Error;
use http_server::{Answer, Body, Response};
use schema_formats::registry::Refusal;
use serde_json::{Value, json};
use types::ErrorCode;

pub(crate) const JSON: &str = "application/json";
/// Content type for streamed responses, with one JSON object per line.
pub(crate) const LINES: &str = "application/x-ndjson";

/// The largest integer that every JSON parser represents exactly. Browsers parse numbers as doubles.
const EXACT_MAX: i64 = (1 << 53) - 1;

/// An API error: an HTTP status and a human-readable message.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    status: u16,
    message: String,
}

pub(crate) type HandlerResult = Result<Answer, Failure>;

impl Failure {
    pub(crate) fn new(status: u16, message: impl Into<String>) -> Failure {
        Failure { status, message: message.into() }
    }

    /// Creates a 400 Bad Request error.
    pub(crate) fn wrong(message: impl Into<String>) -> Failure {
        Failure::new(400, message)
    }

    pub(crate) fn status(&self) -> u16 {
        self.status
    }

    pub(crate) fn message(&self) -> &str {
        &self.message
    }

    pub(crate) fn into_answer(self) -> Answer {
        let mut answer = ok(&json!({"error": self.message}));
        answer.response.status = self.status;
        if self.status == 401 {
            // Use a custom scheme, because a scheme that the browser knows would trigger its own login dialog.
            answer.headers.push(("www-authenticate", "Session realm=\"Kafka\"".to_owned()));
        }
        answer
    }
}

impl From<http_server::Rejected> for Failure {
    fn from(rejected: http_server::Rejected) -> Failure {
        Failure::new(rejected.status, rejected.message)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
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
            None => match error {
                Error::Invalid(_) => 422,
                _ => 503,
            },
        };
        Failure::new(status, error.to_string())
    }
}

impl From<Refusal> for Failure {
    fn from(refusal: Refusal) -> Failure {
        Failure::new(refusal.status(), refusal.message)
    }
}

/// Creates a 200 response with a JSON body.
pub(crate) fn ok(json: &Value) -> Answer {
    Response { status: 200, content_type: Some(JSON.to_owned()), body: Body::from(json.to_string()) }.into()
}

/// Encodes an integer as a JSON number if every parser can represent it exactly, and as a string otherwise.
pub(crate) fn integer(number: i64) -> Value {
    if (-EXACT_MAX..=EXACT_MAX).contains(&number) { json!(number) } else { json!(number.to_string()) }
}
