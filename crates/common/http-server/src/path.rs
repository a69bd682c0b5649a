//! Rewrites paths before routing, because axum matches them byte for byte.

use crate::response::Response;
use axum::Router;
use axum::extract::Request;
use axum::middleware::map_request;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// The characters that are percent-encoded in a normalized path. The fixed part of a route must not contain them.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b':');

/// Returns a router that matches its routes against the result of `rewrite` for each request's path. An empty result
/// stands for `/`. [`crate::Request::path`] still returns the path that the client sent.
pub fn route_by(rewrite: fn(&str) -> String, router: Router) -> Router {
    let rewrite_uri = move |request: Request| std::future::ready(rewrite_uri(rewrite, request));

    // A layer runs after its own router has selected a route, so `router` must be behind a second one.
    Router::new()
        .fallback_service(router.with_state(()))
        .layer(map_request(rewrite_uri))
}

/// Removes empty segments, and gives equivalent percent-encodings one spelling (RFC 3986, section 6.2.2). Invalid UTF-8
/// becomes U+FFFD, so extracting a path parameter as a string cannot fail.
#[must_use]
pub fn normalize_path(path: &str) -> String {
    let mut normalized = String::with_capacity(path.len());

    for segment in path.split('/').filter(|segment| !segment.is_empty()) {
        let decoded = percent_decode_str(segment).decode_utf8_lossy();
        normalized.push('/');
        normalized.extend(utf8_percent_encode(&decoded, ENCODED));
    }

    normalized
}

fn rewrite_uri(rewrite: fn(&str) -> String, mut request: Request) -> Result<Request, Response> {
    let mut target = rewrite(request.uri().path());
    if target.is_empty() {
        target.push('/');
    }

    if let Some(query) = request.uri().query() {
        target.extend(["?", query]);
    }

    // Percent-encoding can push a URI over its maximum length.
    let uri = target
        .try_into()
        .map_err(|_| Response::text(414, "the request's path is too long"))?;

    *request.uri_mut() = uri;
    Ok(request)
}
