//! Request parsing and response building.

use crate::registry::RegistryError;
use crate::text::percent_decode;
use serde_json::{Map, Value as Json, json};

pub(super) const V1_MEDIA_TYPE: &str = "application/vnd.schemaregistry.v1+json";
pub(super) const UNVERSIONED_MEDIA_TYPE: &str = "application/vnd.schemaregistry+json";
pub(super) const JSON_MEDIA_TYPE: &str = "application/json";
/// The accepted and produced content types.
const SUPPORTED_MEDIA_TYPES: [&str; 3] = [V1_MEDIA_TYPE, UNVERSIONED_MEDIA_TYPE, JSON_MEDIA_TYPE];

/// A raw HTTP request.
#[derive(Clone, Copy, Debug, Default)]
pub struct Request<'a> {
    /// The uppercase HTTP method.
    pub method: &'a str,
    /// The percent-encoded path.
    pub path: &'a str,
    /// The query string.
    pub query: &'a str,
    /// The `Content-Type` header.
    pub content_type: Option<&'a str>,
    /// The `Accept` header.
    pub accept: Option<&'a str>,
    /// The body.
    pub body: &'a [u8],
}

/// An HTTP response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    /// The HTTP status.
    pub status: u16,
    /// The `Content-Type` header.
    pub content_type: Option<&'static str>,
    /// The body.
    pub body: String,
}

impl Response {
    pub(super) fn json(status: u16, content_type: &'static str, json: &Json) -> Response {
        Response {
            status,
            content_type: Some(content_type),
            body: json.to_string(),
        }
    }

    /// Creates an error response with the error code in its body.
    #[must_use]
    pub fn from_error(content_type: &'static str, error: &RegistryError) -> Response {
        let json = json!({"error_code": error.code, "message": error.message});
        Response::json(error.status(), content_type, &json)
    }

    /// Creates an error response for a request that was rejected before it reached an endpoint.
    pub(super) fn http_error(status: u16, message: &str) -> Response {
        let body = json!({"error_code": status, "message": message}).to_string();
        Response {
            status,
            content_type: None,
            body,
        }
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
    /// Parses a request. Returns the error response if its `Accept` or `Content-Type` header is unsupported.
    pub(super) fn parse(request: &Request<'a>) -> Result<ParsedRequest<'a>, Response> {
        let accept = request.accept.unwrap_or("*/*");
        let content_type = negotiate_content_type(accept)
            .ok_or_else(|| Response::http_error(406, "HTTP 406 Not Acceptable"))?;

        let body_type = strip_media_params(request.content_type.unwrap_or_default());
        let is_supported = body_type.is_empty() || SUPPORTED_MEDIA_TYPES.contains(&body_type);
        if !request.body.is_empty() && !is_supported {
            return Err(Response::from_error(
                content_type,
                &RegistryError::new(415, "HTTP 415 Unsupported Media Type"),
            ));
        }

        Ok(ParsedRequest {
            method: request.method,
            path: path_segments(request.path),
            query: parse_query(request.query),
            content_type,
            body: request.body,
        })
    }

    pub(super) fn query_values(&self, name: &str) -> impl Iterator<Item = &str> {
        self.query
            .iter()
            .filter(move |(known, _)| known == name)
            .map(|(_, value)| value.as_str())
    }

    pub(super) fn query_param(&self, name: &str) -> Option<&str> {
        self.query_values(name)
            .next()
            .filter(|value| !value.is_empty())
    }

    /// Returns whether a parameter is `true`, ignoring case, because Python clients send `True`.
    pub(super) fn bool_param(&self, name: &str) -> bool {
        self.query_param(name)
            .is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    /// Parses a non-negative numeric parameter. -1 means unset.
    pub(super) fn number_param(&self, name: &str) -> Result<Option<usize>, RegistryError> {
        match self.query_param(name) {
            None | Some("-1") => Ok(None),
            Some(text) => text.parse().map(Some).map_err(|_| {
                RegistryError::new(400, format!("{name} must be a number, not {text}"))
            }),
        }
    }

    /// Parses the body as JSON. `description` is Confluent's name for the request, used in the error message.
    pub(super) fn body_as_json(&self, description: &str) -> Result<Json, RegistryError> {
        if self.body.is_empty() {
            return Err(RegistryError::new(
                422,
                format!("{description}: the body must not be null (was null)"),
            ));
        }
        serde_json::from_slice(self.body).map_err(|error| {
            RegistryError::new(400, format!("the request body is not valid JSON: {error}"))
        })
    }

    pub(super) fn body_as_object(
        &self,
        description: &str,
    ) -> Result<Map<String, Json>, RegistryError> {
        match self.body_as_json(description)? {
            Json::Object(object) => Ok(object),
            other => Err(RegistryError::new(
                400,
                format!("the request body must be a JSON object, not {other}"),
            )),
        }
    }
}

/// Splits a path into percent-decoded segments.
#[must_use]
pub fn path_segments(path: &str) -> Vec<String> {
    path.split('/')
        .filter(|part| !part.is_empty())
        .map(percent_decode)
        .collect()
}

/// Splits a query string into decoded names and values.
fn parse_query(query: &str) -> Vec<(String, String)> {
    let decode = |text: &str| percent_decode(&text.replace('+', " "));

    let mut params = Vec::new();
    for param in query.split('&').filter(|param| !param.is_empty()) {
        let (name, value) = param.split_once('=').unwrap_or((param, ""));
        params.push((decode(name), decode(value)));
    }

    params
}

/// Strips the parameters from a media type.
fn strip_media_params(media: &str) -> &str {
    media.split(';').next().unwrap_or_default().trim()
}

/// Returns the first supported content type in an `Accept` header.
fn negotiate_content_type(accept: &str) -> Option<&'static str> {
    accept
        .split(',')
        .map(strip_media_params)
        .find_map(|media| match media {
            "*/*" | "application/*" => Some(V1_MEDIA_TYPE),
            _ => SUPPORTED_MEDIA_TYPES
                .into_iter()
                .find(|known| *known == media),
        })
}
