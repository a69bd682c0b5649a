//! HTTP responses.

use crate::body::Body;
use crate::limit_error::LimitError;
use axum::response::IntoResponse;
use hyper::StatusCode;
use hyper::header::{CONTENT_TYPE, HeaderValue};

/// The content type of server-sent events. Responses of this type allow cross-origin access from web pages served by
/// this machine.
pub const EVENT_STREAM_CONTENT_TYPE: &str = "text/event-stream";

impl From<LimitError> for Response {
    fn from(rejected: LimitError) -> Response {
        Response::text(rejected.status, &rejected.message)
    }
}

/// An HTTP response. To add headers, return it in a tuple: `([(name, value)], response)`.
pub struct Response {
    /// The HTTP status.
    pub status: u16,
    /// `Content-Type`; none for an empty body.
    pub content_type: Option<String>,
    /// The body.
    pub body: Body,
}

impl Response {
    /// Creates a plain text response.
    #[must_use]
    pub fn text(status: u16, sentence: &str) -> Response {
        Response {
            status,
            content_type: Some("text/plain".to_owned()),
            body: Body::from(format!("{sentence}\n")),
        }
    }
}

impl IntoResponse for Response {
    fn into_response(self) -> axum::response::Response {
        let status = StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let mut response = (status, axum::body::Body::new(self.body)).into_response();

        let content_type = self.content_type.map(HeaderValue::try_from);
        if let Some(Ok(content_type)) = content_type {
            response.headers_mut().insert(CONTENT_TYPE, content_type);
        }

        response
    }
}
