//! The client for Kafka Connect's REST API.
//!
//! Requests go only to the configured workers. Redirects are not followed, and every name in a path is one encoded
//! segment, so a user cannot choose the URL.

use crate::response::HttpError;
use auth::Secret;
use base64::prelude::{BASE64_STANDARD, Engine};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE};
use hyper::{Method, Request, Response, Uri};
use network::TlsClient;
use schema_formats::rest::percent_encode;
use serde_json::Value;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

const RESPONSE_BYTES_MAX: usize = 16 << 20;
/// The time limit for one request to one worker, even if its response keeps arriving.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
const NAME_BYTES_MAX: usize = 1_000;

/// The workers of one Kafka Connect cluster.
#[derive(Debug)]
pub struct ConnectWorkers {
    /// Base URLs, without a trailing slash.
    urls: Vec<String>,
    /// The index of the worker that responded last, which is tried first.
    preferred: AtomicUsize,
    tls: Option<Arc<TlsClient>>,
    authorization: Option<Secret>,
}

impl ConnectWorkers {
    /// Creates a client without connecting. `user_info` is `USER:PASSWORD` for basic authentication, and `tls` is
    /// required for `https://` URLs.
    ///
    /// # Errors
    /// Fails if a URL or `user_info` is malformed. The message contains neither.
    pub fn new(
        urls: &[&str],
        user_info: Option<&str>,
        tls: Option<TlsClient>,
    ) -> Result<ConnectWorkers, &'static str> {
        if urls.iter().any(|url| url.contains('@')) {
            return Err("a URL must not contain credentials; use --console-connect-credentials");
        }
        let is_http =
            |url: Uri| matches!(url.scheme_str(), Some("http" | "https")) && url.query().is_none();
        if urls.is_empty() || !urls.iter().all(|url| url.parse().is_ok_and(is_http)) {
            return Err("expected URLs such as http://HOST:8083 or https://HOST:8083");
        }
        if user_info.is_some_and(|user_info| !user_info.contains(':')) {
            return Err("the credentials must have the form USER:PASSWORD");
        }
        Ok(ConnectWorkers {
            urls: urls
                .iter()
                .map(|url| url.trim_end_matches('/').to_owned())
                .collect(),
            preferred: AtomicUsize::new(0),
            tls: tls.map(Arc::new),
            authorization: user_info
                .map(|login| Secret::new(format!("Basic {}", BASE64_STANDARD.encode(login)))),
        })
    }

    pub(super) async fn get(&self, path: &str) -> Result<Value, HttpError> {
        self.send(Method::GET, path, None).await
    }

    /// Sends a request to the first worker that can be reached, and returns the response's JSON, or null if it has no
    /// body. An error may quote the worker's message, which can contain secrets.
    pub(super) async fn send(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Value, HttpError> {
        let (first, mut failures) = (self.preferred.load(Ordering::Relaxed), Vec::new());
        for index in (first..self.urls.len()).chain(0..first) {
            let url = &self.urls[index];
            match self.send_to(url, method.clone(), path, body).await {
                Ok(response) => {
                    self.preferred.store(index, Ordering::Relaxed);
                    return parse_response(url, response.status().as_u16(), response.body());
                }
                Err(error)
                    if method == Method::GET || matches!(error, network::HttpError::Connect(_)) =>
                {
                    failures.push(format!("{url}: {error}"));
                }
                // The worker may have applied the change, so it must not be repeated on another.
                Err(error) => {
                    let advice =
                        "The change may still take effect; check the connector before you retry";
                    return Err(HttpError::new(
                        504,
                        format!("no response from Kafka Connect at {url}: {error}. {advice}"),
                    ));
                }
            }
        }
        let advice = "Check that a worker is running, and the URLs in --console-connect";
        Err(HttpError::new(
            502,
            format!(
                "cannot reach Kafka Connect at {}. {advice}",
                failures.join("; ")
            ),
        ))
    }

    async fn send_to(
        &self,
        url: &str,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Response<hyper::body::Bytes>, network::HttpError> {
        let mut request = Request::builder()
            .method(method)
            .uri(format!("{url}{path}"))
            .header(CONTENT_TYPE, "application/json");
        if let Some(authorization) = &self.authorization {
            request = request.header(AUTHORIZATION, authorization.expose_secret());
        }
        let request = request.body(body.map(Value::to_string).unwrap_or_default())?;
        let response = network::fetch(self.tls.clone(), request, RESPONSE_BYTES_MAX);
        let response = tokio::time::timeout(RESPONSE_TIMEOUT, response).await;
        response.map_err(|_| network::HttpError::Timeout(RESPONSE_TIMEOUT))?
    }
}

fn parse_response(url: &str, status: u16, body: &[u8]) -> Result<Value, HttpError> {
    let json = if body.is_empty() {
        Some(Value::Null)
    } else {
        serde_json::from_slice(body).ok()
    };
    let message = json
        .as_ref()
        .and_then(|json| json["message"].as_str())
        .map(str::to_owned);
    match (status, json, message) {
        (200..300, Some(json), _) => Ok(json),
        // The worker's 401 is not passed on, because it would ask the console's user to log in.
        (401, ..) => Err(HttpError::new(
            502,
            format!(
                "Kafka Connect at {url} rejected the console's credentials; check --console-connect-credentials"
            ),
        )),
        (403 | 404 | 409, _, Some(message)) => {
            Err(HttpError::new(status, format!("Kafka Connect: {message}")))
        }
        (400.., _, Some(message)) => Err(HttpError::new(422, format!("Kafka Connect: {message}"))),
        _ => Err(HttpError::new(
            502,
            format!(
                "unexpected response with status {status} from {url}; check that it is a Kafka Connect worker"
            ),
        )),
    }
}

/// Encodes the name of a connector or plugin as one path segment.
pub(super) fn path_segment(name: &str) -> Result<String, HttpError> {
    // Some servers and proxies decode a path before they resolve its dot segments.
    let has_dot_segment = name
        .split(['/', '\\', ';'])
        .any(|part| matches!(part, "." | ".."));
    if name.is_empty()
        || name.len() > NAME_BYTES_MAX
        || has_dot_segment
        || name.contains(char::is_control)
    {
        let rule = format!(
            "it must have 1 to {NAME_BYTES_MAX} bytes, no control characters, and no `.` or `..` segment"
        );
        return Err(HttpError::bad_request(format!(
            "invalid connector or plugin name: {rule}"
        )));
    }
    Ok(percent_encode(name))
}

#[cfg(test)]
mod tests {
    use super::{ConnectWorkers, parse_response, path_segment};

    #[test]
    fn name_cannot_select_another_path() {
        assert_eq!(
            path_segment("a/b?c#d").ok().as_deref(),
            Some("a%2Fb%3Fc%23d")
        );
        for name in ["", ".", "..", "a/../b", "..;", "a\nb"] {
            assert!(path_segment(name).is_err(), "{name:?}");
        }
    }

    #[test]
    fn malformed_urls_and_credentials_are_rejected() {
        assert!(
            ConnectWorkers::new(&["http://a:8083/", "https://b/connect"], Some("u:p"), None)
                .is_ok()
        );
        for url in ["a:8083", "ftp://a", "http://u:p@a", "http://a?b"] {
            assert!(ConnectWorkers::new(&[url], None, None).is_err(), "{url}");
        }
        assert!(ConnectWorkers::new(&["http://a"], Some("password"), None).is_err());
    }

    #[test]
    fn rejected_credentials_and_redirects_are_gateway_errors() {
        for (status, body) in [(401, r#"{"message":"no"}"#), (302, ""), (200, "<html>")] {
            assert_eq!(
                parse_response("u", status, body.as_bytes()).map_err(|error| error.status()),
                Err(502)
            );
        }
    }
}
