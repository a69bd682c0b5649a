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
use tokio::time::Instant;

const RESPONSE_BYTES_MAX: usize = 16 << 20;
/// The time limit for one request to one worker, even if its response keeps arriving.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a request is repeated while the workers rebalance, which they do after every change of a connector.
const REBALANCE_TIMEOUT: Duration = Duration::from_secs(10);
const REBALANCE_BACKOFF: Duration = Duration::from_millis(200);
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

/// The reason that the settings of Kafka Connect workers are invalid. It quotes no value, which could be a secret.
#[derive(Debug, thiserror::Error)]
pub enum ConnectWorkersError {
    /// A URL contains a user name or password.
    #[error("a URL must not contain credentials; use --console-connect-credentials")]
    CredentialsInUrl,
    /// There is no URL, or one is not a plain HTTP or HTTPS URL.
    #[error("expected URLs such as http://HOST:8083 or https://HOST:8083")]
    InvalidUrl,
    /// The credentials have no colon.
    #[error("the credentials must have the form USER:PASSWORD")]
    InvalidCredentials,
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
    ) -> Result<ConnectWorkers, ConnectWorkersError> {
        // Error messages quote the URLs, so they would reveal such credentials to the console's users.
        if urls.iter().any(|url| url.contains('@')) {
            return Err(ConnectWorkersError::CredentialsInUrl);
        }

        let is_http =
            |url: Uri| matches!(url.scheme_str(), Some("http" | "https")) && url.query().is_none();
        if urls.is_empty() || !urls.iter().all(|url| url.parse().is_ok_and(is_http)) {
            return Err(ConnectWorkersError::InvalidUrl);
        }

        if user_info.is_some_and(|user_info| !user_info.contains(':')) {
            return Err(ConnectWorkersError::InvalidCredentials);
        }

        let urls = urls.iter().map(|url| url.trim_end_matches('/').to_owned());
        let authorization =
            user_info.map(|login| Secret::new(format!("Basic {}", BASE64_STANDARD.encode(login))));

        Ok(ConnectWorkers {
            urls: urls.collect(),
            preferred: AtomicUsize::new(0),
            tls: tls.map(Arc::new),
            authorization,
        })
    }

    pub(crate) async fn get(&self, path: &str) -> Result<Value, HttpError> {
        self.send(Method::GET, path, None).await
    }

    /// Sends a request, and returns the response's JSON, or null if it has no body. A request that is refused because
    /// of a rebalance is repeated. An error may quote the worker's message, which can contain secrets.
    pub(crate) async fn send(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Value, HttpError> {
        let deadline = Instant::now() + REBALANCE_TIMEOUT;

        loop {
            let (url, response) = self.send_to_any(&method, path, body).await?;

            let status = response.status().as_u16();
            if !is_refused_for_rebalance(status, response.body()) {
                return parse_response(url, status, response.body());
            }

            if Instant::now() >= deadline {
                let message = "Kafka Connect is rebalancing its connectors; try again later";
                return Err(HttpError::new(503, message));
            }

            tokio::time::sleep(REBALANCE_BACKOFF).await;
        }
    }

    /// Sends a request to the first worker that can be reached, and returns that worker's URL and response.
    async fn send_to_any(
        &self,
        method: &Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<(&str, Response<hyper::body::Bytes>), HttpError> {
        let first = self.preferred.load(Ordering::Relaxed);
        let mut failures = Vec::new();

        for index in (first..self.urls.len()).chain(0..first) {
            let url = &self.urls[index];
            let error = match self.send_to(url, method.clone(), path, body).await {
                Ok(response) => {
                    self.preferred.store(index, Ordering::Relaxed);
                    return Ok((url, response));
                }
                Err(error) => error,
            };

            // A change that reached the worker must not be repeated on another.
            let was_sent = !matches!(error, network::HttpError::Connect(_));
            if was_sent && method != Method::GET {
                let advice =
                    "The change may still take effect; check the connector before you retry";
                let message = format!("no response from Kafka Connect at {url}: {error}. {advice}");
                return Err(HttpError::new(504, message));
            }

            failures.push(format!("{url}: {error}"));
        }

        let failures = failures.join("; ");
        let advice = "Check that a worker is running, and the URLs in --console-connect";
        let message = format!("cannot reach Kafka Connect at {failures}. {advice}");
        Err(HttpError::new(502, message))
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

/// Returns whether a worker has refused a request, without acting on it, because a rebalance is pending.
///
/// Only the message identifies this: most endpoints use status 409, which also means that a name is taken, and those
/// that read a connector's config use status 500.
fn is_refused_for_rebalance(status: u16, body: &[u8]) -> bool {
    let expected_start = match status {
        409 => "Cannot complete request momentarily",
        500 => "Request cannot be completed because a rebalance is expected",
        _ => return false,
    };

    let Ok(json) = serde_json::from_slice::<Value>(body) else {
        return false;
    };

    let message = json["message"].as_str().unwrap_or_default();
    message.starts_with(expected_start)
}

/// Returns the JSON of a successful response from the worker at `url`, or the error to show to the console's user.
fn parse_response(url: &str, status: u16, body: &[u8]) -> Result<Value, HttpError> {
    let json = if body.is_empty() {
        Some(Value::Null)
    } else {
        serde_json::from_slice(body).ok()
    };

    if (200..300).contains(&status)
        && let Some(json) = json
    {
        return Ok(json);
    }

    let worker_message = json.as_ref().and_then(|json| json["message"].as_str());
    let error = match (status, worker_message) {
        // The worker's 401 is not passed on, because it would ask the console's user to log in.
        (401, _) => {
            let advice = "check --console-connect-credentials";
            let message =
                format!("Kafka Connect at {url} rejected the console's credentials; {advice}");
            HttpError::new(502, message)
        }
        (403 | 404 | 409, Some(message)) => {
            HttpError::new(status, format!("Kafka Connect: {message}"))
        }
        (400.., Some(message)) => HttpError::new(422, format!("Kafka Connect: {message}")),
        _ => {
            let advice = "check that it is a Kafka Connect worker";
            let message = format!("unexpected response with status {status} from {url}; {advice}");
            HttpError::new(502, message)
        }
    };
    Err(error)
}

/// Encodes the name of a connector or plugin as one path segment.
pub(crate) fn path_segment(name: &str) -> Result<String, HttpError> {
    // Some servers and proxies decode a path before they resolve its dot segments.
    let has_dot_segment = name
        .split(['/', '\\', ';'])
        .any(|part| matches!(part, "." | ".."));
    let has_valid_length = (1..=NAME_BYTES_MAX).contains(&name.len());

    if !has_valid_length || has_dot_segment || name.contains(char::is_control) {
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
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;

    /// Returns a client of a worker that answers each request with the next status and message of `responses`.
    async fn worker_with(responses: Vec<(u16, &'static str)>) -> ConnectWorkers {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());

        tokio::spawn(async move {
            for (status, message) in responses {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut request_lines = BufReader::new(&mut stream).lines();
                while !request_lines.next_line().await.unwrap().unwrap().is_empty() {}

                let body = serde_json::json!({ "message": message }).to_string();
                let head = format!("HTTP/1.1 {status} -\r\nContent-Length: {}", body.len());
                let response = format!("{head}\r\n\r\n{body}");
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        });

        ConnectWorkers::new(&[&url], None, None).unwrap()
    }

    #[tokio::test]
    async fn only_requests_that_meet_a_rebalance_are_repeated() {
        let workers = worker_with(vec![
            (
                500,
                "Request cannot be completed because a rebalance is expected",
            ),
            (
                409,
                "Cannot complete request momentarily due to stale configuration",
            ),
            (409, "Connector orders already exists"),
        ])
        .await;

        let error = workers.get("/connectors/orders/config").await.unwrap_err();

        assert_eq!(error.status(), 409);
        assert_eq!(
            error.message(),
            "Kafka Connect: Connector orders already exists"
        );
    }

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
