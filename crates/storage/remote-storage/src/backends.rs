//! Opens the storage backends: a local directory, S3, Azure Blob Storage, Google Cloud Storage, and compatible
//! services.

use crate::http::HttpClientConnector;
use crate::settings::{Backend, GoogleCredentials};
use object_store::aws::{AmazonS3Builder, Checksum};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::local::LocalFileSystem;
use object_store::{BackoffConfig, ObjectStore, RetryConfig};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use types::ConfigError;

/// Maximum number of retries after a transient failure.
const MAX_RETRIES: usize = 3;

/// Opens a backend without sending any request. `timeout` covers a request and all its retries.
///
/// # Errors
///
/// Fails if the directory cannot be created or the settings are inconsistent.
pub(crate) fn open(backend: &Backend, timeout: Duration) -> Result<Arc<dyn ObjectStore>, ConfigError> {
    let retry = RetryConfig { max_retries: MAX_RETRIES, retry_timeout: timeout, backoff: BackoffConfig::default() };
    match backend {
        Backend::FileSystem(path) => open_local_dir(path),
        Backend::S3 { .. } => open_s3(backend, retry),
        Backend::Azure { .. } => open_azure(backend, retry),
        Backend::Gcs { .. } => open_gcs(backend, retry),
    }
}

fn open_local_dir(path: &Path) -> Result<Arc<dyn ObjectStore>, ConfigError> {
    std::fs::create_dir_all(path).map_err(|error| format!("failed to create directory {}: {error}", path.display()))?;
    let dir = LocalFileSystem::new_with_prefix(path).map_err(|error| error.to_string())?;
    // Enable fsync, because local segments are deleted after their upload and the uploaded copy must survive a crash.
    Ok(Arc::new(dir.with_fsync(true).with_automatic_cleanup(true)))
}

fn open_s3(backend: &Backend, retry: RetryConfig) -> Result<Arc<dyn ObjectStore>, ConfigError> {
    let Backend::S3 { bucket, region, endpoint, path_style, key, token } = backend else {
        unreachable!("open_s3 was called with a backend other than S3");
    };
    // Without an explicit key, credentials come from environment variables, a web identity token file, or the container
    // or instance metadata service.
    let mut builder = AmazonS3Builder::from_env()
        .with_bucket_name(bucket)
        .with_virtual_hosted_style_request(!path_style)
        .with_checksum_algorithm(Checksum::CRC64NVME)
        .with_http_connector(HttpClientConnector::new(endpoint.as_deref())?)
        .with_retry(retry);
    if let Some(region) = region {
        builder = builder.with_region(region);
    }
    if let Some(endpoint) = endpoint {
        // Prepend the bucket name to the host name unless path-style access is enabled, as Aiven's tiered storage
        // plugin does.
        let endpoint = match endpoint.split_once("://") {
            Some((scheme, host)) if !path_style => format!("{scheme}://{bucket}.{host}"),
            _ => endpoint.clone(),
        };
        builder = builder.with_allow_http(endpoint.starts_with("http://")).with_endpoint(endpoint);
    }
    if let Some((id, secret)) = key {
        builder = builder.with_access_key_id(id).with_secret_access_key(&secret.0);
    }
    if let Some(token) = token {
        builder = builder.with_token(&token.0);
    }
    Ok(Arc::new(builder.build().map_err(|error| error.to_string())?))
}

fn open_azure(backend: &Backend, retry: RetryConfig) -> Result<Arc<dyn ObjectStore>, ConfigError> {
    let Backend::Azure { container, account, key, sas_token, endpoint } = backend else {
        unreachable!("open_azure was called with a backend other than Azure");
    };
    let mut builder = MicrosoftAzureBuilder::from_env()
        .with_container_name(container)
        .with_http_connector(HttpClientConnector::new(endpoint.as_deref())?)
        .with_retry(retry);
    if let Some(account) = account {
        builder = builder.with_account(account);
    }
    if let Some(key) = key {
        builder = builder.with_access_key(&key.0);
    }
    if let Some(sas_token) = sas_token {
        builder = builder.with_config(AzureConfigKey::SasKey, &sas_token.0);
    }
    if let Some(endpoint) = endpoint {
        builder = builder.with_allow_http(endpoint.starts_with("http://")).with_endpoint(endpoint.clone());
    }
    Ok(Arc::new(builder.build().map_err(|error| error.to_string())?))
}

fn open_gcs(backend: &Backend, retry: RetryConfig) -> Result<Arc<dyn ObjectStore>, ConfigError> {
    let Backend::Gcs { bucket, credentials, endpoint } = backend else {
        unreachable!("called only for the Google backend");
    };
    let mut builder = match credentials {
        // Use Application Default Credentials, which come from the environment, the credentials file that `gcloud`
        // writes, or the instance metadata service.
        GoogleCredentials::ApplicationDefault => GoogleCloudStorageBuilder::from_env(),
        GoogleCredentials::Json(text) => gcs_builder_from_json(&text.0)?,
        GoogleCredentials::File(path) => {
            let text = std::fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))?;
            gcs_builder_from_json(&text)?
        }
    };
    builder = builder
        .with_bucket_name(bucket)
        .with_http_connector(HttpClientConnector::new(endpoint.as_deref())?)
        .with_retry(retry);
    if let Some(endpoint) = endpoint {
        builder = builder.with_base_url(endpoint);
    }
    Ok(Arc::new(builder.build().map_err(|error| error.to_string())?))
}

/// Creates a builder from JSON credentials: a service account key or a bare access token.
fn gcs_builder_from_json(text: &str) -> Result<GoogleCloudStorageBuilder, ConfigError> {
    let json: serde_json::Value =
        serde_json::from_str(text).map_err(|error| format!("the Google credentials are not valid JSON: {error}"))?;
    let builder = GoogleCloudStorageBuilder::new();
    Ok(match json.get("access_token").and_then(serde_json::Value::as_str) {
        Some(token) => builder.with_bearer_token(token),
        None => builder.with_service_account_key(text),
    })
}
