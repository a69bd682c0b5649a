//! Request parsing and response building.

use crate::registry::Refusal;
use crate::text::decoded;
use serde_json::{Map, Value as Json, json};

pub(super) const V1: &str = "application/vnd.schemaregistry.v1+json";
pub(super) const OLDER: &str = "application/vnd.schemaregistry+json";
pub(super) const JSON: &str = "application/json";
/// The accepted and produced content types.
const TYPES: [&str; 3] = [V1, OLDER, JSON];

/// A raw HTTP request.
#[derive(Clone, Copy, Debug, Default)]
pub struct Request<'a> {
    /// The uppercase HTTP method.
    pub method: &'a str,
    /// The percent-encoded path.
    pub path: &'a str,
    /// The query string.
    pub query: &'a str,
    /// `ContentModel-Type`.
    pub content_type: Option<&'a str>,
    /// `Accept`.
    pub accept: Option<&'a str>,
    /// The body.
    pub body: &'a [u8],
}

/// An HTTP response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    /// The HTTP status.
    pub status: u16,
    /// `ContentModel-Type`.
    pub content_type: Option<&'static str>,
    /// The body.
    pub body: String,
}

impl Response {
    pub(super) fn json(status: u16, content_type: &'static str, json: &Json) -> Response {
        Response { status, content_type: Some(content_type), body: json.to_string() }
    }

    /// Creates an error response with the error code in its body.
    #[must_use]
    pub fn refusal(content_type: &'static str, refusal: &Refusal) -> Response {
        let json = json!({"error_code": refusal.code, "message": refusal.message});
        Response::json(refusal.status(), content_type, &json)
    }

    /// Creates an error response for a request that reached no endpoint.
    pub(super) fn plain(status: u16, message: &str) -> Response {
        let body = json!({"error_code": status, "message": message}).to_string();
        Response { status, content_type: None, body }
    }
}

/// A parsed request.
pub(super) struct ParsedRequest<'a> {
    pub(super) method: &'a str,
    pub(super) path: Vec<String>,
    query: Vec<(String, String)>,
    /// The content type of the response.
    pub(super) content_type: &'static str,
    body: &'a [u8],
}

impl<'a> ParsedRequest<'a> {
    pub(super) fn read(request: &Request<'a>) -> Result<ParsedRequest<'a>, Response> {
        let accept = request.accept.unwrap_or("*/*");
        let content_type = accepted(accept).ok_or_else(|| Response::plain(406, "HTTP 406 Not Acceptable"))?;
        let sent = request.content_type.map(bare).filter(|sent| !sent.is_empty());
        if !request.body.is_empty() && sent.is_some_and(|sent| !TYPES.contains(&sent)) {
            return Err(Response::refusal(content_type, &Refusal::new(415, "HTTP 415 Unsupported Media Type")));
        }
        let pair = |part: &str| {
            let (name, value) = part.split_once('=').unwrap_or((part, ""));
            (decoded(&name.replace('+', " ")), decoded(&value.replace('+', " ")))
        };
        Ok(ParsedRequest {
            method: request.method,
            path: segments(request.path),
            query: request.query.split('&').filter(|part| !part.is_empty()).map(pair).collect(),
            content_type,
            body: request.body,
        })
    }

    pub(super) fn queries(&self, name: &str) -> impl Iterator<Item = &str> {
        self.query.iter().filter(move |(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    pub(super) fn query(&self, name: &str) -> Option<&str> {
        self.queries(name).next().filter(|value| !value.is_empty())
    }

    /// Returns whether a parameter is `true`, ignoring case, because Python clients send `True`.
    pub(super) fn flag(&self, name: &str) -> bool {
        self.query(name).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    /// Parses a non-negative numeric parameter. -1 means unset.
    pub(super) fn number(&self, name: &str) -> Result<Option<usize>, Refusal> {
        match self.query(name) {
            None | Some("-1") => Ok(None),
            Some(text) => text.parse().map(Some).map_err(|_| Refusal::new(400, format!("{name} is no number: {text}"))),
        }
    }

    /// Parses the body as JSON. `what` is Confluent's name for the request, used in the error message.
    pub(super) fn body(&self, what: &str) -> Result<Json, Refusal> {
        if self.body.is_empty() {
            return Err(Refusal::new(422, format!("{what}: the body must not be null (was null)")));
        }
        serde_json::from_slice(self.body).map_err(|error| Refusal::new(400, format!("the body is not JSON: {error}")))
    }

    pub(super) fn object(&self, what: &str) -> Result<Map<String, Json>, Refusal> {
        match self.body(what)? {
            Json::Object(object) => Ok(object),
            other => Err(Refusal::new(400, format!("the body is no JSON object: {other}"))),
        }
    }
}

/// Splits a path into percent-decoded segments.
#[must_use]
pub fn segments(path: &str) -> Vec<String> {
    path.split('/').filter(|part| !part.is_empty()).map(decoded).collect()
}

/// Strips the parameters from a media type.
fn bare(media: &str) -> &str {
    media.split(';').next().unwrap_or_default().trim()
}

/// Returns the first supported content type in an `Accept` header.
fn accepted(accept: &str) -> Option<&'static str> {
    accept.split(',').map(bare).find_map(|wanted| match wanted {
        "*/*" | "application/*" => Some(V1),
        _ => TYPES.into_iter().find(|known| *known == wanted),
    })
}
