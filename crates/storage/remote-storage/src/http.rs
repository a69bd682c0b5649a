//! Connects `object_store` to the node's HTTP client. `object_store` signs requests, parses responses and retries.

use async_trait::async_trait;
use bytes::Bytes;
use http_body_util::BodyExt;
use network::{TlsClient, TlsSettings};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse, HttpResponseBody,
    HttpService,
};
use std::sync::Arc;
use std::time::Duration;
use types::ConfigError;

/// How long the response headers may take. This includes sending one part of an upload.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// Creates HTTP clients for `object_store`.
#[derive(Clone, Debug)]
pub(crate) struct Connector(Option<Arc<TlsClient>>);

impl Connector {
    /// Creates a connector that trusts the system's certificates. An `http://` endpoint needs none.
    pub(crate) fn new(endpoint: Option<&str>) -> Result<Connector, ConfigError> {
        if endpoint.is_some_and(|endpoint| endpoint.starts_with("http://")) {
            return Ok(Connector(None));
        }
        let settings = TlsSettings::read(&|_| None)?;
        Ok(Connector(Some(Arc::new(TlsClient::new(settings)?))))
    }
}

impl HttpConnector for Connector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Service(network::HttpClient::new(self.0.clone()))))
    }
}

#[derive(Debug)]
struct Service(network::HttpClient<HttpRequestBody>);

#[async_trait]
impl HttpService for Service {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let response = tokio::time::timeout(RESPONSE_TIMEOUT, self.0.send(request)).await;
        let response = response.map_err(|elapsed| HttpError::new(HttpErrorKind::Timeout, elapsed))?;
        let (head, body) = response
            .map_err(|error| match error {
                network::HttpError::Connect(_) => HttpError::new(HttpErrorKind::Connect, error),
                // The server may close a pooled connection while a request is being sent. Report the error as
                // `HttpErrorKind::Request` so that `object_store` retries it. Retrying is safe, because all requests
                // made here are idempotent.
                _ => HttpError::new(HttpErrorKind::Request, error),
            })?
            .into_parts();
        let body = body
            .map_err(|error| HttpError::new(HttpErrorKind::Interrupted, error))
            .map_frame(|frame| frame.map_data(Bytes::from));
        Ok(HttpResponse::from_parts(head, HttpResponseBody::new(body)))
    }
}
