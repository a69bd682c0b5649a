//! Converts a response of the registry's REST API to an HTTP response.

use http_server::Response;
use schema_formats::rest::{self};

pub(crate) fn to_http_response(response: rest::Response) -> Response {
    Response {
        status: response.status,
        content_type: response.content_type.map(str::to_owned),
        body: http_server::Body::from(response.body),
    }
}
