//! Connects `object_store` to the node's HTTP client. `object_store` signs requests, parses responses and retries.

use crate::settings::{Backend, StoreSettings, Truststore};
use async_trait::async_trait;
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::StatusCode;
use hyper::header::{CONTENT_RANGE, RANGE};
use network::{TlsClient, TlsSettings};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody,
    HttpResponse, HttpResponseBody, HttpService,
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
    /// Creates a connector that trusts the configured CA certificates, or else the system's. For an `http://` endpoint,
    /// no certificates are loaded.
    pub(crate) fn new(
        settings: &StoreSettings,
        endpoint: Option<&str>,
    ) -> Result<HttpClientConnector, ConfigError> {
        if endpoint.is_some_and(|endpoint| endpoint.starts_with("http://")) {
            return Ok(HttpClientConnector(None));
        }
        let (source, truststore) =
            select_truststore(settings, &|name| std::env::var(name).ok()).unzip();
        let value = |name: &str| {
            let Truststore {
                location,
                file_type,
                password,
            } = truststore.clone()?;
            match name {
                "ssl.truststore.location" => Some(location),
                "ssl.truststore.type" => Some(file_type),
                "ssl.truststore.password" => password.map(|password| password.0),
                _ => None,
            }
        };
        let tls = TlsSettings::from_configs(&value)
            .and_then(TlsClient::new)
            .map_err(|error| {
                format!(
                    "failed to load the store's CA certificates from {}: {error}",
                    source.unwrap_or("the system")
                )
            })?;
        Ok(HttpClientConnector(Some(Arc::new(tls))))
    }
}

/// Returns the truststore and the name of the config or environment variable that specifies it. Returns `None` if the
/// system's CA certificates apply.
fn select_truststore(
    settings: &StoreSettings,
    environment: &dyn Fn(&str) -> Option<String>,
) -> Option<(&'static str, Truststore)> {
    let from_variable = |name: &'static str| {
        let location = environment(name).filter(|path| !path.is_empty())?;
        Some((
            name,
            Truststore {
                location,
                file_type: "PEM".to_owned(),
                password: None,
            },
        ))
    };
    let configured = settings
        .truststore
        .clone()
        .map(|truststore| ("storage.ssl.truststore.location", truststore));
    configured
        .or_else(|| {
            from_variable("AWS_CA_BUNDLE")
                .filter(|_| matches!(settings.backend, Backend::S3 { .. }))
        })
        .or_else(|| from_variable("SSL_CERT_FILE"))
}

impl HttpConnector for HttpClientConnector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(HttpClientService {
            client: network::HttpClient::new(self.0.clone()),
            tls: self.0.clone(),
        }))
    }
}

#[derive(Debug)]
struct HttpClientService {
    client: network::HttpClient<HttpRequestBody>,
    tls: Option<Arc<TlsClient>>,
}

#[async_trait]
impl HttpService for HttpClientService {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let is_ranged = request.headers().contains_key(RANGE);
        let response = tokio::time::timeout(RESPONSE_TIMEOUT, self.client.send(request)).await;
        let response =
            response.map_err(|elapsed| HttpError::new(HttpErrorKind::Timeout, elapsed))?;
        if let (Err(network::HttpError::Connect(_)), Some(tls)) = (&response, &self.tls) {
            // The store may have a certificate from a new CA. If the truststore was updated, the retry uses it.
            tls.reload_if_changed();
        }
        let (mut head, body) = response
            .map_err(|error| match error {
                network::HttpError::Connect(_) => HttpError::new(HttpErrorKind::Connect, error),
                // The server may close a pooled connection while a request is being sent. Report the error as
                // `HttpErrorKind::Request` so that `object_store` retries it. Retrying is safe, because all requests
                // made here are idempotent.
                _ => HttpError::new(HttpErrorKind::Request, error),
            })?
            .into_parts();
        // rclone 1.73 returns the requested range with status 200. Accepting it is safe, because the caller verifies
        // both the range in the header and the length of the body.
        if is_ranged && head.status == StatusCode::OK && head.headers.contains_key(CONTENT_RANGE) {
            head.status = StatusCode::PARTIAL_CONTENT;
        }
        let body = body
            .map_err(|error| HttpError::new(HttpErrorKind::Interrupted, error))
            .map_frame(|frame| frame.map_data(Bytes::from));
        Ok(HttpResponse::from_parts(head, HttpResponseBody::new(body)))
    }
}

#[cfg(test)]
mod tests {
    use super::select_truststore;
    use crate::StoreSettings;

    #[test]
    fn truststore_config_takes_precedence_over_the_environment() {
        let s3 = "storage.backend.class=S3Storage storage.s3.bucket.name=b";
        let both = ["AWS_CA_BUNDLE", "SSL_CERT_FILE"];
        for (configs, variables, expected) in [
            (
                &*format!("{s3} storage.ssl.truststore.location=ca.pem"),
                &both[..],
                Some("ca.pem"),
            ),
            (s3, &both[..], Some("AWS_CA_BUNDLE")),
            (s3, &both[1..], Some("SSL_CERT_FILE")),
            (s3, &both[..0], None),
            (
                "storage.backend.class=GcsStorage storage.gcs.bucket.name=b",
                &both[..],
                Some("SSL_CERT_FILE"),
            ),
        ] {
            let pairs = configs.split(' ').filter_map(|pair| pair.split_once('='));
            let settings = StoreSettings::from_config(
                &pairs
                    .map(|(name, text)| (name.into(), text.into()))
                    .collect(),
            );
            // Each variable names a file that has the variable's own name.
            let environment = |name: &str| variables.contains(&name).then(|| name.to_owned());
            let selected = select_truststore(&settings.unwrap(), &environment);
            assert_eq!(
                selected
                    .map(|(_, truststore)| truststore.location)
                    .as_deref(),
                expected,
                "{configs}"
            );
        }
    }
}
