//! Opens the kinds of stores: a folder, S3, Azure, Google, and what speaks as they do.

use crate::http::Connector;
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

/// Attempts of a request that failed for a reason that may pass.
const RETRIES: usize = 3;

/// Opens a store. Nothing is asked of it yet. `timeout` is for a request with all its attempts.
///
/// # Errors
/// When the folder cannot be made, or the settings contradict each other.
pub(crate) fn open(backend: &Backend, timeout: Duration) -> Result<Arc<dyn ObjectStore>, ConfigError> {
    let retry = RetryConfig { max_retries: RETRIES, retry_timeout: timeout, backoff: BackoffConfig::default() };
    match backend {
        Backend::Folder(path) => folder(path),
        Backend::S3 { .. } => s3(backend, retry),
        Backend::Azure { .. } => azure(backend, retry),
        Backend::Google { .. } => google(backend, retry),
    }
}

fn folder(path: &Path) -> Result<Arc<dyn ObjectStore>, ConfigError> {
    std::fs::create_dir_all(path).map_err(|error| format!("{} cannot be made: {error}", path.display()))?;
    let folder = LocalFileSystem::new_with_prefix(path).map_err(|error| error.to_string())?;
    // Local segments are removed once their copy is there, so the copy has to be on disk.
    Ok(Arc::new(folder.with_fsync(true).with_automatic_cleanup(true)))
}

fn s3(backend: &Backend, retry: RetryConfig) -> Result<Arc<dyn ObjectStore>, ConfigError> {
    let Backend::S3 { bucket, region, endpoint, path_style, key, token } = backend else {
        unreachable!("called only for the S3 backend");
    };
    // The environment, a file of a web identity, the container or the machine: the usual places.
    let mut builder = AmazonS3Builder::from_env()
        .with_bucket_name(bucket)
        .with_virtual_hosted_style_request(!path_style)
        .with_checksum_algorithm(Checksum::CRC64NVME)
        .with_http_connector(Connector::new(endpoint.as_deref())?)
        .with_retry(retry);
    if let Some(region) = region {
        builder = builder.with_region(region);
    }
    if let Some(endpoint) = endpoint {
        // As in the plug-in, the bucket stands before the host, unless it is to be in the path.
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

fn azure(backend: &Backend, retry: RetryConfig) -> Result<Arc<dyn ObjectStore>, ConfigError> {
    let Backend::Azure { container, account, key, sas, endpoint } = backend else {
        unreachable!("called only for the Azure backend");
    };
    let mut builder = MicrosoftAzureBuilder::from_env()
        .with_container_name(container)
        .with_http_connector(Connector::new(endpoint.as_deref())?)
        .with_retry(retry);
    if let Some(account) = account {
        builder = builder.with_account(account);
    }
    if let Some(key) = key {
        builder = builder.with_access_key(&key.0);
    }
    if let Some(sas) = sas {
        builder = builder.with_config(AzureConfigKey::SasKey, &sas.0);
    }
    if let Some(endpoint) = endpoint {
        builder = builder.with_allow_http(endpoint.starts_with("http://")).with_endpoint(endpoint.clone());
    }
    Ok(Arc::new(builder.build().map_err(|error| error.to_string())?))
}

fn google(backend: &Backend, retry: RetryConfig) -> Result<Arc<dyn ObjectStore>, ConfigError> {
    let Backend::Google { bucket, credentials, endpoint } = backend else {
        unreachable!("called only for the Google backend");
    };
    let mut builder = match credentials {
        // The environment, the file of Google's own tools, or the machine.
        GoogleCredentials::Usual => GoogleCloudStorageBuilder::from_env(),
        GoogleCredentials::Json(text) => with_json(&text.0)?,
        GoogleCredentials::File(path) => {
            let text = std::fs::read_to_string(path).map_err(|error| format!("{}: {error}", path.display()))?;
            with_json(&text)?
        }
    };
    builder =
        builder.with_bucket_name(bucket).with_http_connector(Connector::new(endpoint.as_deref())?).with_retry(retry);
    if let Some(endpoint) = endpoint {
        builder = builder.with_base_url(endpoint);
    }
    Ok(Arc::new(builder.build().map_err(|error| error.to_string())?))
}

/// The key of a service account, or a token with nothing beside it.
fn with_json(text: &str) -> Result<GoogleCloudStorageBuilder, ConfigError> {
    let json: serde_json::Value =
        serde_json::from_str(text).map_err(|error| format!("the Google credentials are not valid JSON: {error}"))?;
    let builder = GoogleCloudStorageBuilder::new();
    Ok(match json.get("access_token").and_then(serde_json::Value::as_str) {
        Some(token) => builder.with_bearer_token(token),
        None => builder.with_service_account_key(text),
    })
}
