//! HTTP responses.

use crate::body::Body;
use crate::limit_error::LimitError;
use hyper::header::{
    ACCESS_CONTROL_ALLOW_ORIGIN, CACHE_CONTROL, CONTENT_TYPE, HeaderName, HeaderValue, RETRY_AFTER,
    VARY, WWW_AUTHENTICATE,
};

/// The content type of server-sent events. Responses of this type allow cross-origin access from web pages served by
/// this machine.
pub const EVENT_STREAM_CONTENT_TYPE: &str = "text/event-stream";

impl From<LimitError> for Response {
    fn from(rejected: LimitError) -> Response {
        Response::text(rejected.status, &rejected.message)
    }
}

/// An HTTP response.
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

    fn into_hyper(self, origin: Option<HeaderValue>) -> hyper::Response<Body> {
        let mut response = hyper::Response::new(self.body);
        *response.status_mut() = hyper::StatusCode::from_u16(self.status).unwrap_or_default();
        let headers = response.headers_mut();
        if self.status == 401 {
            headers.insert(
                WWW_AUTHENTICATE,
                HeaderValue::from_static("Basic realm=\"Kafka\""),
            );
        }
        if matches!(self.status, 429 | 503) {
            headers.insert(RETRY_AFTER, HeaderValue::from_static("1"));
        }
        if self.content_type.as_deref() == Some(EVENT_STREAM_CONTENT_TYPE) {
            headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
            headers.insert(VARY, HeaderValue::from_static("origin"));
            // Add a CORS header, because a browser treats a page from another port on this machine as a different
            // origin.
            headers.extend(origin.map(|origin| (ACCESS_CONTROL_ALLOW_ORIGIN, origin)));
        }
        if let Some(value) = self
            .content_type
            .and_then(|value| HeaderValue::try_from(value).ok())
        {
            headers.insert(CONTENT_TYPE, value);
        }
        response
    }
}

/// A response with custom headers. Each overrides the default header of the same name.
pub struct ResponseWithHeaders {
    /// The status and body.
    pub response: Response,
    /// Lowercase header names and their values. Headers with invalid values are omitted.
    pub headers: Vec<(&'static str, String)>,
}

impl From<Response> for ResponseWithHeaders {
    fn from(response: Response) -> ResponseWithHeaders {
        ResponseWithHeaders {
            response,
            headers: Vec::new(),
        }
    }
}

impl ResponseWithHeaders {
    pub(crate) fn into_hyper(self, origin: Option<HeaderValue>) -> hyper::Response<Body> {
        let mut response = self.response.into_hyper(origin);
        for (name, value) in self.headers {
            if let Ok(value) = HeaderValue::try_from(value) {
                response
                    .headers_mut()
                    .insert(HeaderName::from_static(name), value);
            }
        }
        response
    }
}
