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

/// How long a request or the body of its response may make no progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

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
            match select_truststore(settings, &|name| std::env::var(name).ok()) {
                Some((source, truststore)) => (source, Some(truststore)),
                None => ("the system", None),
            };

        let lookup = |name: &str| truststore_config(truststore.as_ref()?, name);
        let tls = TlsSettings::from_configs(&lookup)
            .and_then(TlsClient::new)
            .map_err(|error| {
                format!("failed to load the store's CA certificates from {source}: {error}")
            })?;
        Ok(HttpClientConnector(Some(Arc::new(tls))))
    }
}

/// Returns the value that `truststore` gives to Kafka's TLS config `name`.
fn truststore_config(truststore: &Truststore, name: &str) -> Option<String> {
    match name {
        "ssl.truststore.location" => Some(truststore.location.clone()),
        "ssl.truststore.type" => Some(truststore.file_type.clone()),
        "ssl.truststore.password" => truststore.password.clone().map(|password| password.0),
        _ => None,
    }
}

/// Returns the truststore and the name of the config or environment variable that specifies it. Returns `None` if the
/// system's CA certificates apply.
fn select_truststore(
    settings: &StoreSettings,
    environment: &dyn Fn(&str) -> Option<String>,
) -> Option<(&'static str, Truststore)> {
    if let Some(truststore) = &settings.truststore {
        return Some(("storage.ssl.truststore.location", truststore.clone()));
    }

    let variables: &[&'static str] = if matches!(settings.backend, Backend::S3 { .. }) {
        &["AWS_CA_BUNDLE", "SSL_CERT_FILE"]
    } else {
        &["SSL_CERT_FILE"]
    };

    for &variable in variables {
        if let Some(location) = environment(variable)
            && !location.is_empty()
        {
            let truststore = Truststore {
                location,
                file_type: "PEM".to_owned(),
                password: None,
            };
            return Some((variable, truststore));
        }
    }
    None
}

impl HttpConnector for HttpClientConnector {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(HttpClientService {
            client: network::HttpClient::new(self.0.clone(), Some(STALL_TIMEOUT)),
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

        let (mut head, body) = match self.client.send(request).await {
            Ok(response) => response.into_parts(),
            Err(error @ network::HttpError::Connect(_)) => {
                // The store may have a certificate from a new CA. If the truststore was updated, the retry uses it.
                if let Some(tls) = &self.tls {
                    tls.reload_if_changed();
                }
                return Err(HttpError::new(HttpErrorKind::Connect, error));
            }
            // The server may close a pooled connection while a request is being sent. Report the error as
            // `HttpErrorKind::Request` so that `object_store` retries it. Retrying is safe, because all requests
            // made here are idempotent.
            Err(error) => return Err(HttpError::new(HttpErrorKind::Request, error)),
        };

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
