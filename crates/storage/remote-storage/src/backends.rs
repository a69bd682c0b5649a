//! Opens the storage backends: a local directory, S3, Azure Blob Storage, Google Cloud Storage, and compatible
//! services.

use crate::endpoint;
use crate::http::HttpClientConnector;
use crate::settings::{Backend, GoogleCredentials, StoreSettings};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::list::PaginatedListStore;
use object_store::local::LocalFileSystem;
use object_store::{BackoffConfig, ObjectStore, RetryConfig};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use types::ConfigError;

/// Maximum number of retries after a transient failure.
const MAX_RETRIES: usize = 3;

/// An opened backend.
pub(crate) struct BackendClient {
    pub(crate) objects: Arc<dyn ObjectStore>,
    /// Lists by an arbitrary key prefix, whereas `objects` lists only whole directories. `None` for a local directory.
    pub(crate) prefix_lister: Option<Arc<dyn PaginatedListStore>>,
}

impl BackendClient {
    fn for_service(
        built: object_store::Result<impl ObjectStore + PaginatedListStore>,
    ) -> Result<BackendClient, ConfigError> {
        let client = Arc::new(built.map_err(|error| error.to_string())?);
        Ok(BackendClient {
            objects: Arc::clone(&client) as Arc<dyn ObjectStore>,
            prefix_lister: Some(client),
        })
    }
}

impl std::fmt::Debug for BackendClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}", self.objects)
    }
}

/// Opens a backend without sending any request. `timeout` covers a request and all its retries.
///
/// # Errors
///
/// Fails if the directory cannot be created, the settings are inconsistent, or the CA certificates cannot be read.
pub(crate) fn open(
    settings: &StoreSettings,
    timeout: Duration,
) -> Result<BackendClient, ConfigError> {
    let retry = RetryConfig {
        max_retries: MAX_RETRIES,
        retry_timeout: timeout,
        backoff: BackoffConfig::default(),
    };

    match &settings.backend {
        Backend::FileSystem(path) => Ok(BackendClient {
            objects: open_local_dir(path)?,
            prefix_lister: None,
        }),
        Backend::S3 { .. } => open_s3(settings, retry),
        Backend::Azure { .. } => open_azure(settings, retry),
        Backend::Gcs { .. } => open_gcs(settings, retry),
    }
}

fn open_local_dir(path: &Path) -> Result<Arc<dyn ObjectStore>, ConfigError> {
    std::fs::create_dir_all(path)
        .map_err(|error| format!("failed to create directory {}: {error}", path.display()))?;
    let dir = LocalFileSystem::new_with_prefix(path).map_err(|error| error.to_string())?;
    // Enable fsync, because local segments are deleted after their upload and the uploaded copy must survive a crash.
    Ok(Arc::new(dir.with_fsync(true).with_automatic_cleanup(true)))
}

/// Opens an S3 backend. The configs take precedence over the environment.
fn open_s3(settings: &StoreSettings, retry: RetryConfig) -> Result<BackendClient, ConfigError> {
    let Backend::S3 {
        bucket,
        region,
        endpoint,
        path_style,
        key,
        token,
        checksums,
    } = &settings.backend
    else {
        unreachable!("open_s3 was called with a backend other than S3");
    };

    // Without an explicit key, credentials come from environment variables, a web identity token file, or the container
    // or instance metadata service.
    let mut builder = AmazonS3Builder::from_env()
        .with_bucket_name(bucket)
        .with_virtual_hosted_style_request(!path_style)
        // Compatible services disagree on what DeleteObjects reports for a missing key, but not on DeleteObject.
        .with_disable_bulk_delete(true)
        .with_retry(retry);

    if *checksums {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    if let Some(region) = region {
        builder = builder.with_region(region);
    }
    if let Some((id, secret)) = key {
        builder = builder
            .with_access_key_id(id)
            .with_secret_access_key(&secret.0);
    }
    if let Some(token) = token {
        builder = builder.with_token(&token.0);
    }
    validate_signing_inputs(&builder)?;

    let endpoint = match endpoint {
        Some(configured) => Some(configured.clone()),
        None => s3_endpoint_from_environment(&builder)?,
    };
    if let Some(endpoint) = &endpoint {
        builder = with_s3_endpoint(builder, endpoint, bucket, *path_style)?;
    }

    let connector = HttpClientConnector::new(settings, endpoint.as_deref())?;
    BackendClient::for_service(builder.with_http_connector(connector).build())
}

/// Directs the requests for `bucket` to a custom endpoint.
fn with_s3_endpoint(
    builder: AmazonS3Builder,
    endpoint: &str,
    bucket: &str,
    is_path_style: bool,
) -> Result<AmazonS3Builder, ConfigError> {
    // With a custom endpoint, `object_store` expects a virtual-hosted URL to include the bucket. An IP
    // address cannot, so it falls back to path style.
    let bucket_url = if is_path_style {
        None
    } else {
        endpoint::virtual_hosted_url(endpoint, bucket)?
    };

    Ok(builder
        .with_allow_http(endpoint.starts_with("http://"))
        .with_virtual_hosted_style_request(bucket_url.is_some())
        .with_config(
            AmazonS3ConfigKey::S3Endpoint,
            bucket_url.as_deref().unwrap_or(endpoint),
        ))
}

/// Returns the validated endpoint that `builder` has read from an environment variable, if any.
fn s3_endpoint_from_environment(builder: &AmazonS3Builder) -> Result<Option<String>, ConfigError> {
    for key in [AmazonS3ConfigKey::S3Endpoint, AmazonS3ConfigKey::Endpoint] {
        if let Some(url) = builder.get_config_value(&key) {
            let url = endpoint::validate_url("the environment variable AWS_ENDPOINT_URL", &url)?;
            return Ok(Some(url));
        }
    }
    Ok(None)
}

/// Checks the values that become part of a request's URL or headers, whether they come from a config or from the
/// environment. `object_store` panics on an invalid one when it signs a request.
fn validate_signing_inputs(builder: &AmazonS3Builder) -> Result<(), ConfigError> {
    if let Some(region) = builder.get_config_value(&AmazonS3ConfigKey::Region) {
        endpoint::validate_name("the S3 region", &region)?;
    }

    let header_values = [
        (AmazonS3ConfigKey::AccessKeyId, "access key ID"),
        (AmazonS3ConfigKey::Token, "session token"),
    ];
    for (key, name) in header_values {
        let value = builder.get_config_value(&key).unwrap_or_default();
        if value.chars().any(char::is_control) {
            return Err(format!(
                "the AWS {name} contains a line break or another control character: remove it"
            )
            .into());
        }
    }
    Ok(())
}

fn open_azure(settings: &StoreSettings, retry: RetryConfig) -> Result<BackendClient, ConfigError> {
    let Backend::Azure {
        container,
        account,
        key,
        sas_token,
        endpoint,
    } = &settings.backend
    else {
        unreachable!("open_azure was called with a backend other than Azure");
    };

    let mut builder = MicrosoftAzureBuilder::from_env()
        .with_container_name(container)
        .with_http_connector(HttpClientConnector::new(settings, endpoint.as_deref())?)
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
        builder = builder
            .with_allow_http(endpoint.starts_with("http://"))
            .with_endpoint(endpoint.clone());
    }

    BackendClient::for_service(builder.build())
}

fn open_gcs(settings: &StoreSettings, retry: RetryConfig) -> Result<BackendClient, ConfigError> {
    let Backend::Gcs {
        bucket,
        credentials,
        endpoint,
    } = &settings.backend
    else {
        unreachable!("called only for the Google backend");
    };

    let mut builder = match credentials {
        // Use Application Default Credentials, which come from the environment, the credentials file that `gcloud`
        // writes, or the instance metadata service.
        GoogleCredentials::ApplicationDefault => GoogleCloudStorageBuilder::from_env(),
        GoogleCredentials::Json(text) => gcs_builder_from_json(&text.0)?,
        GoogleCredentials::File(path) => {
            let text = std::fs::File::open(path)
                .and_then(text_file::read_to_string)
                .map_err(|error| format!("{}: {error}", path.display()))?;
            gcs_builder_from_json(&text)?
        }
    };

    builder = builder
        .with_bucket_name(bucket)
        .with_http_connector(HttpClientConnector::new(settings, endpoint.as_deref())?)
        .with_retry(retry);
    if let Some(endpoint) = endpoint {
        builder = builder.with_base_url(endpoint);
    }

    BackendClient::for_service(builder.build())
}

/// Creates a builder from JSON credentials: a service account key or a bare access token.
fn gcs_builder_from_json(text: &str) -> Result<GoogleCloudStorageBuilder, ConfigError> {
    let json: serde_json::Value = serde_json::from_str(text)
        .map_err(|error| format!("the Google credentials are not valid JSON: {error}"))?;

    let builder = GoogleCloudStorageBuilder::new();
    match json.get("access_token").and_then(serde_json::Value::as_str) {
        Some(token) => Ok(builder.with_bearer_token(token)),
        None => Ok(builder.with_service_account_key(text)),
    }
}
