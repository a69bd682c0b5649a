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

/// Timeout for receiving the response headers. It includes the time to send the request, which may be one part of a
/// multipart upload.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// Creates HTTP clients for `object_store`.
#[derive(Clone, Debug)]
pub(crate) struct HttpClientConnector(Option<Arc<TlsClient>>);

impl HttpClientConnector {
    /// Creates a connector that trusts the system's CA certificates. For an `http://` endpoint, no certificates are
    /// loaded.
    pub(crate) fn new(endpoint: Option<&str>) -> Result<HttpClientConnector, ConfigError> {
        if endpoint.is_some_and(|endpoint| endpoint.starts_with("http://")) {
            return Ok(HttpClientConnector(None));
        }
        let settings = TlsSettings::from_configs(&|_| None)?;
        Ok(HttpClientConnector(Some(Arc::new(TlsClient::new(settings)?))))
    }
}

impl HttpConnector for HttpClientConnector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(HttpClientService(network::HttpClient::new(self.0.clone()))))
    }
}

#[derive(Debug)]
struct HttpClientService(network::HttpClient<HttpRequestBody>);

#[async_trait]
impl HttpService for HttpClientService {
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
