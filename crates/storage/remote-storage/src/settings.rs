//! Object store configuration. Uses the config names of Aiven's plugin for Apache Kafka, so that an existing cluster's
//! configuration file works unchanged.

mod unused;

use crate::endpoint;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use types::ConfigError;

/// Default `chunk.size`, as recommended by the documentation of Aiven's tiered storage plugin.
const CHUNK_BYTES: u64 = 4 << 20;
/// Default `fetch.chunk.cache.size`.
const CACHE_BYTES: usize = 48 << 20;
/// Default `fetch.chunk.cache.prefetch.max.size`.
const DEFAULT_READ_AHEAD_BYTES: u64 = 8 << 20;
/// Default part size of a multipart upload. S3 enforces a minimum size for every part except the last.
const DEFAULT_UPLOAD_PART_BYTES: u64 = 8 << 20;
const MIN_UPLOAD_PART_BYTES: u64 = 5 << 20;
/// The largest value of a config that is parsed by [`parse_bytes`].
const MAX_CONFIG_BYTES: u64 = (1 << 30) - 1;

/// The type and location of an object store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Backend {
    /// A directory, which must be shared by all nodes of the cluster.
    FileSystem(PathBuf),
    /// Amazon S3 or a compatible service.
    S3 {
        /// The bucket.
        bucket: String,
        /// The bucket's region.
        region: Option<String>,
        /// Custom endpoint URL, for a service other than AWS.
        endpoint: Option<String>,
        /// Whether to use path-style URLs instead of putting the bucket in the host name.
        path_style: bool,
        /// The access key ID and secret. If absent, the default credential sources are used.
        key: Option<(String, Secret)>,
        /// The session token.
        token: Option<Secret>,
        /// Whether uploads carry a SHA-256 checksum header, which not every compatible service accepts.
        checksums: bool,
    },
    /// Azure Blob Storage.
    Azure {
        /// The container.
        container: String,
        /// The storage account name.
        account: Option<String>,
        /// The account key. If both this and the SAS token are absent, the default credential sources are used.
        key: Option<Secret>,
        /// A SAS token.
        sas_token: Option<Secret>,
        /// Custom endpoint URL, for a service other than Azure.
        endpoint: Option<String>,
    },
    /// Google Cloud Storage.
    Gcs {
        /// The bucket.
        bucket: String,
        /// The credentials to authenticate with.
        credentials: GoogleCredentials,
        /// Custom endpoint URL, for a service other than Google's.
        endpoint: Option<String>,
    },
}

/// Source of the credentials for Google Cloud Storage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GoogleCredentials {
    /// Application Default Credentials, which come from the environment, the credentials file that `gcloud` writes, or
    /// the instance metadata service.
    ApplicationDefault,
    /// A service account key, or a JSON object with an `access_token`.
    Json(Secret),
    /// A file that contains a service account key or an access token.
    File(PathBuf),
}

/// The key pairs used to encrypt the data keys of remote segments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EncryptionSettings {
    /// ID of the key pair for new uploads, or `None` if they are not encrypted.
    pub active: Option<String>,
    /// All key pairs of this node, including those needed to read older segments.
    pub key_pairs: Vec<KeyFiles>,
}

/// The PEM files of an RSA key pair.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyFiles {
    /// The key pair ID, which manifests refer to.
    pub id: String,
    /// Path of the public key, in X.509 format.
    pub public_key_path: PathBuf,
    /// Path of the private key, in PKCS#8 format.
    pub private_key_path: PathBuf,
}

/// A file with the CA certificates that the store's TLS certificate is verified against.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Truststore {
    /// The path of the file.
    pub location: String,
    /// `PEM`, `PKCS12` or `JKS`.
    pub file_type: String,
    /// The password of a PKCS12 or JKS file.
    pub password: Option<Secret>,
}

/// A string that is redacted in debug output.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub(crate) String);

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("***")
    }
}

/// The configuration of an object store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreSettings {
    /// The storage backend.
    pub backend: Backend,
    /// `key.prefix`: prepended verbatim to every object key.
    pub prefix: String,
    /// `chunk.size`.
    pub chunk_bytes: u64,
    /// `compression.enabled`.
    pub compression_enabled: bool,
    /// `compression.heuristic.enabled`: skips compression if the producer has already compressed the records.
    pub skip_if_compressed: bool,
    /// `storage.s3.multipart.upload.part.size`, or the equivalent config of another backend.
    pub upload_part_bytes: u64,
    /// `encryption.enabled` and the key pairs.
    pub encryption: Option<EncryptionSettings>,
    /// `fetch.chunk.cache.size`.
    pub cache_bytes: usize,
    /// `fetch.chunk.cache.prefetch.max.size`.
    pub read_ahead_bytes: u64,
    /// `upload.rate.limit.bytes.per.second`, or `u64::MAX` if it is not set.
    pub upload_bytes_per_second: u64,
    /// `storage.ssl.truststore.*`. If absent, the environment or the system provides the CA certificates.
    pub truststore: Option<Truststore>,
    /// One message for each config that is accepted but has no effect.
    pub warnings: Vec<String>,
}

impl StoreSettings {
    /// Returns the default settings for a directory backend.
    #[must_use]
    pub fn for_dir(path: impl Into<PathBuf>) -> StoreSettings {
        StoreSettings {
            backend: Backend::FileSystem(path.into()),
            prefix: String::new(),
            chunk_bytes: CHUNK_BYTES,
            compression_enabled: false,
            skip_if_compressed: false,
            upload_part_bytes: DEFAULT_UPLOAD_PART_BYTES,
            encryption: None,
            cache_bytes: CACHE_BYTES,
            read_ahead_bytes: DEFAULT_READ_AHEAD_BYTES,
            upload_bytes_per_second: u64::MAX,
            truststore: None,
            warnings: Vec::new(),
        }
    }

    /// Parses the object store configuration. The names in `configs` lack the prefix that they have in the node's
    /// configuration file.
    ///
    /// # Errors
    ///
    /// Returns the name of the missing, invalid, unknown or unsupported config and what to do about it.
    pub fn from_config(configs: &BTreeMap<String, String>) -> Result<StoreSettings, ConfigError> {
        let used_names = RefCell::new(BTreeSet::new());
        let lookup = |name: &str| {
            used_names.borrow_mut().insert(name.to_owned());
            let text = configs.get(name)?.trim();
            if text.is_empty() {
                None
            } else {
                Some(text.to_owned())
            }
        };
        let mut settings = StoreSettings::parse(&lookup)?;
        let used_names = used_names.into_inner();

        for (name, text) in configs {
            let text = text.trim();
            if used_names.contains(name) || text.is_empty() {
                continue;
            }

            if let Some(warning) = unused::check_unused_config(name, text, &used_names)? {
                settings.warnings.push(warning);
            }
        }
        Ok(settings)
    }

    fn parse(value: &ConfigLookup<'_>) -> Result<StoreSettings, ConfigError> {
        let backend = parse_backend(value)?;
        let part_config = match &backend {
            Backend::Azure { .. } => "storage.azure.upload.block.size",
            Backend::Gcs { .. } => "storage.gcs.resumable.upload.chunk.size",
            Backend::FileSystem(_) | Backend::S3 { .. } => "storage.s3.multipart.upload.part.size",
        };
        let cache_bytes = parse_cache_bytes(value)?;
        let prefix = parse_key_prefix(value)?;
        let truststore = if matches!(backend, Backend::FileSystem(_)) {
            None
        } else {
            parse_truststore(value)
        };

        Ok(StoreSettings {
            backend,
            prefix,
            chunk_bytes: parse_bytes(value, "chunk.size", 1)?.unwrap_or(CHUNK_BYTES),
            compression_enabled: parse_bool(value, "compression.enabled")?,
            skip_if_compressed: parse_bool(value, "compression.heuristic.enabled")?,
            upload_part_bytes: parse_bytes(value, part_config, MIN_UPLOAD_PART_BYTES)?
                .unwrap_or(DEFAULT_UPLOAD_PART_BYTES),
            encryption: parse_encryption(value)?,
            cache_bytes,
            read_ahead_bytes: parse_bytes(value, "fetch.chunk.cache.prefetch.max.size", 0)?
                .unwrap_or(DEFAULT_READ_AHEAD_BYTES),
            upload_bytes_per_second: parse_bytes(value, "upload.rate.limit.bytes.per.second", 1)?
                .unwrap_or(u64::MAX),
            truststore,
            warnings: Vec::new(),
        })
    }
}

type ConfigLookup<'v> = dyn Fn(&str) -> Option<String> + 'v;

/// Parses a number of bytes from `min` to [`MAX_CONFIG_BYTES`]. Returns `None` if the config is not set.
fn parse_bytes(value: &ConfigLookup<'_>, name: &str, min: u64) -> Result<Option<u64>, ConfigError> {
    let Some(text) = value(name) else {
        return Ok(None);
    };

    match text.parse() {
        Ok(bytes) if (min..=MAX_CONFIG_BYTES).contains(&bytes) => Ok(Some(bytes)),
        _ => Err(format!(
            "{name}={text} is not a number of bytes between {min} and {MAX_CONFIG_BYTES}"
        )
        .into()),
    }
}

fn parse_cache_bytes(value: &ConfigLookup<'_>) -> Result<usize, ConfigError> {
    match value("fetch.chunk.cache.size").as_deref() {
        // A size of -1 requests an unbounded cache. Use the default size instead, because an unbounded cache would
        // take memory that the node needs.
        Some("-1") | None => Ok(CACHE_BYTES),
        Some(text) => text
            .parse()
            .map_err(|_| format!("fetch.chunk.cache.size={text} is not a number of bytes").into()),
    }
}

fn parse_key_prefix(value: &ConfigLookup<'_>) -> Result<String, ConfigError> {
    let prefix = value("key.prefix").unwrap_or_default();
    if let Err(error) = object_store::path::Path::parse(format!("{prefix}topic")) {
        return Err(format!("key.prefix={prefix} does not form valid object keys: {error}").into());
    }
    Ok(prefix)
}

fn parse_bool(value: &ConfigLookup<'_>, name: &str) -> Result<bool, ConfigError> {
    match value(name).map(|text| text.to_ascii_lowercase()).as_deref() {
        None | Some("false") => Ok(false),
        Some("true") => Ok(true),
        Some(other) => Err(format!("{name}={other} is invalid; expected true or false").into()),
    }
}

fn parse_truststore(value: &ConfigLookup<'_>) -> Option<Truststore> {
    Some(Truststore {
        location: value("storage.ssl.truststore.location")?,
        file_type: value("storage.ssl.truststore.type").unwrap_or_else(|| "PEM".to_owned()),
        password: value("storage.ssl.truststore.password").map(Secret),
    })
}

fn parse_endpoint(value: &ConfigLookup<'_>, name: &str) -> Result<Option<String>, ConfigError> {
    match value(name) {
        Some(url) => Ok(Some(endpoint::validate_url(name, &url)?)),
        None => Ok(None),
    }
}

/// Parses a config whose value becomes part of a URL.
fn parse_name(value: &ConfigLookup<'_>, name: &str) -> Result<Option<String>, ConfigError> {
    let Some(text) = value(name) else {
        return Ok(None);
    };

    endpoint::validate_name(name, &text)?;
    Ok(Some(text))
}

/// Parses the name of a bucket or container, which is required.
fn parse_bucket(value: &ConfigLookup<'_>, name: &str) -> Result<String, ConfigError> {
    required(name, parse_name(value, name)?)
}

fn required<T>(name: &str, value: Option<T>) -> Result<T, ConfigError> {
    value.ok_or_else(|| format!("{name} is required for remote storage").into())
}

fn parse_backend(value: &ConfigLookup<'_>) -> Result<Backend, ConfigError> {
    let class = required("storage.backend.class", value("storage.backend.class"))?;
    let class_name = class.rsplit('.').next().unwrap_or_default();

    match class_name {
        "FileSystemStorage" => {
            let root = required("storage.root", value("storage.root"))?;
            Ok(Backend::FileSystem(root.into()))
        }
        "S3Storage" => parse_s3(value),
        "AzureBlobStorage" => parse_azure(value),
        "GcsStorage" => parse_gcs(value),
        _ => Err(format!(
            "storage.backend.class={class} is not supported; use S3Storage, AzureBlobStorage, \
             GcsStorage or FileSystemStorage"
        )
        .into()),
    }
}

fn parse_s3(value: &ConfigLookup<'_>) -> Result<Backend, ConfigError> {
    let key_id = value("storage.aws.access.key.id");
    let secret = value("storage.aws.secret.access.key");
    let key = match (key_id, secret) {
        (Some(id), Some(secret)) => Some((id, Secret(secret))),
        (None, None) => None,
        _ => {
            let reason =
                "storage.aws.access.key.id and storage.aws.secret.access.key must be set together";
            return Err(reason.into());
        }
    };

    Ok(Backend::S3 {
        bucket: parse_bucket(value, "storage.s3.bucket.name")?,
        region: parse_name(value, "storage.s3.region")?,
        endpoint: parse_endpoint(value, "storage.s3.endpoint.url")?,
        path_style: parse_bool(value, "storage.s3.path.style.access.enabled")?,
        key,
        token: value("storage.aws.session.token").map(Secret),
        checksums: parse_bool(value, "storage.aws.checksum.check.enabled")?,
    })
}

fn parse_gcs(value: &ConfigLookup<'_>) -> Result<Backend, ConfigError> {
    let json = value("storage.gcs.credentials.json");
    let path = value("storage.gcs.credentials.path");
    let uses_default = parse_bool(value, "storage.gcs.credentials.default")?;

    let credentials = match (json, path) {
        (None, None) => GoogleCredentials::ApplicationDefault,
        (Some(json), None) if !uses_default => GoogleCredentials::Json(Secret(json)),
        (None, Some(path)) if !uses_default => GoogleCredentials::File(path.into()),
        _ => {
            let reason = "only one of storage.gcs.credentials.json, .path and .default can be set";
            return Err(reason.into());
        }
    };

    Ok(Backend::Gcs {
        bucket: parse_bucket(value, "storage.gcs.bucket.name")?,
        credentials,
        endpoint: parse_endpoint(value, "storage.gcs.endpoint.url")?,
    })
}

/// Parses the Azure configs. A connection string replaces the separate configs for the account, key and endpoint.
fn parse_azure(value: &ConfigLookup<'_>) -> Result<Backend, ConfigError> {
    let container = parse_bucket(value, "storage.azure.container.name")?;
    let mut account = parse_name(value, "storage.azure.account.name")?;
    let mut endpoint = parse_endpoint(value, "storage.azure.endpoint.url")?;
    let mut key = value("storage.azure.account.key");
    let mut sas_token = value("storage.azure.sas.token");

    if let Some(connection) = value("storage.azure.connection.string") {
        if account.is_some() || key.is_some() || endpoint.is_some() {
            let reason = "it already specifies the account, key and endpoint";
            return Err(format!(
                "storage.azure.connection.string cannot be combined with other connection configs: {reason}"
            )
            .into());
        }

        let field = |name: &str| connection_string_field(&connection, name);
        let in_connection_string =
            |error: ConfigError| format!("storage.azure.connection.string: {error}");
        account = parse_name(&field, "AccountName").map_err(in_connection_string)?;
        endpoint = parse_endpoint(&field, "BlobEndpoint").map_err(in_connection_string)?;
        key = field("AccountKey");
        sas_token = field("SharedAccessSignature").or(sas_token);
    }

    Ok(Backend::Azure {
        container,
        account,
        key: key.map(Secret),
        sas_token: sas_token.map(Secret),
        endpoint,
    })
}

/// Returns the first value for `name` in an Azure connection string, which has the form `NAME=VALUE;NAME=VALUE`.
fn connection_string_field(connection: &str, name: &str) -> Option<String> {
    for field in connection.split(';') {
        if let Some((field_name, value)) = field.split_once('=')
            && field_name.trim().eq_ignore_ascii_case(name)
        {
            return Some(value.to_owned());
        }
    }
    None
}

/// Parses the key pairs. They can be configured without `encryption.enabled`, to read segments that were encrypted
/// earlier.
fn parse_encryption(value: &ConfigLookup<'_>) -> Result<Option<EncryptionSettings>, ConfigError> {
    let is_enabled = parse_bool(value, "encryption.enabled")?;
    let key_pairs = parse_key_pairs(value)?;

    // Look the ID up even if encryption is disabled, so that it does not count as an unknown config.
    let active_id = value("encryption.key.pair.id");
    let active = if is_enabled {
        Some(validate_active_key_pair(active_id, &key_pairs)?)
    } else {
        None
    };

    if key_pairs.is_empty() {
        return Ok(None);
    }
    Ok(Some(EncryptionSettings { active, key_pairs }))
}

fn parse_key_pairs(value: &ConfigLookup<'_>) -> Result<Vec<KeyFiles>, ConfigError> {
    let ids = value("encryption.key.pairs").unwrap_or_default();

    let mut key_pairs = Vec::new();
    for id in ids.split(',').map(str::trim).filter(|id| !id.is_empty()) {
        key_pairs.push(KeyFiles {
            id: id.to_owned(),
            public_key_path: parse_key_file(value, id, "public")?,
            private_key_path: parse_key_file(value, id, "private")?,
        });
    }
    Ok(key_pairs)
}

/// Returns the path of one key of the pair `id`. `kind` is `public` or `private`.
fn parse_key_file(value: &ConfigLookup<'_>, id: &str, kind: &str) -> Result<PathBuf, ConfigError> {
    let name = format!("encryption.key.pairs.{id}.{kind}.key.file");
    match value(&name) {
        Some(path) => Ok(PathBuf::from(path)),
        None => Err(format!("{name} is missing: set it to the path of the key file").into()),
    }
}

/// Returns the `id` of the key pair to encrypt with, if it is set and among `key_pairs`.
fn validate_active_key_pair(
    id: Option<String>,
    key_pairs: &[KeyFiles],
) -> Result<String, ConfigError> {
    let Some(id) = id else {
        let reason =
            "encryption.key.pair.id is missing: set it to the ID of the key pair to encrypt with";
        return Err(reason.into());
    };

    if !key_pairs.iter().any(|pair| pair.id == id) {
        return Err(
            format!("encryption.key.pair.id={id} is not listed in encryption.key.pairs").into(),
        );
    }
    Ok(id)
}

#[cfg(test)]
mod tests {
    use super::{Backend, StoreSettings};
    use std::path::Path;

    fn parse_settings(text: &str) -> Result<StoreSettings, String> {
        let pairs = text
            .split_whitespace()
            .filter_map(|pair| pair.split_once('='));
        Ok(StoreSettings::from_config(
            &pairs
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .collect(),
        )?)
    }

    #[test]
    fn plugin_configs_without_effect_cause_a_warning() {
        let settings = parse_settings(
            "storage.backend.class=S3Storage storage.s3.bucket.name=b fetch.chunk.cache.class=a.DiskChunkCache \
             storage.aws.certificate.check.enabled=false storage.s3.storage.class=STANDARD segment.format=kafka \
             storage.aws.credentials.provider.class=a.DefaultCredentialsProvider upload.rate.limit.bytes.per.second=9",
        )
        .unwrap();
        let [cache, certificate, provider] = &settings.warnings[..] else {
            panic!("{:?}", settings.warnings)
        };
        assert!(
            cache.starts_with("fetch.chunk.cache.class has no effect"),
            "{cache}"
        );
        assert!(
            certificate.contains("storage.ssl.truststore.location"),
            "{certificate}"
        );
        assert!(
            provider.contains("default credential sources"),
            "{provider}"
        );
        assert_eq!(settings.upload_bytes_per_second, 9);
    }

    #[test]
    fn aiven_plugin_config_names_are_accepted() {
        let s3 = parse_settings(
            "storage.backend.class=io.aiven.kafka.tieredstorage.storage.s3.S3Storage storage.s3.bucket.name=b chunk.size=4194304 \
             storage.s3.region=eu-north-1 storage.s3.path.style.access.enabled=true key.prefix=tiers/ storage.aws.access.key.id=id \
             storage.aws.secret.access.key=hush fetch.chunk.cache.size=1000000",
        )
        .unwrap();
        assert_eq!(
            (s3.prefix.as_str(), s3.chunk_bytes, s3.cache_bytes),
            ("tiers/", 4 << 20, 1_000_000)
        );
        assert!(
            matches!(&s3.backend, Backend::S3 { bucket, path_style: true, .. } if bucket == "b")
        );
        assert!(!format!("{s3:?}").contains("hush"));
        let azure = parse_settings(
            "storage.backend.class=a.AzureBlobStorage storage.azure.container.name=c \
             storage.azure.connection.string=AccountName=me;AccountKey=aHVzaA==;BlobEndpoint=http://127.0.0.1:1/me",
        )
        .unwrap();
        let Backend::Azure {
            account,
            key,
            endpoint,
            ..
        } = azure.backend
        else {
            panic!("{azure:?}")
        };
        assert_eq!(
            (account.as_deref(), endpoint.as_deref()),
            (Some("me"), Some("http://127.0.0.1:1/me"))
        );
        assert_eq!(key, Some(super::Secret("aHVzaA==".to_owned())));
        let google = parse_settings(
            "storage.backend.class=GcsStorage storage.gcs.bucket.name=b storage.gcs.credentials.path=/k",
        )
        .unwrap();
        assert!(matches!(
            google.backend,
            Backend::Gcs {
                credentials: super::GoogleCredentials::File(_),
                ..
            }
        ));
        let dir =
            parse_settings("storage.backend.class=FileSystemStorage storage.root=/tiers").unwrap();
        assert_eq!(dir, StoreSettings::for_dir(Path::new("/tiers")));
    }

    #[test]
    fn invalid_config_error_names_the_config() {
        let dir = "storage.backend.class=FileSystemStorage storage.root=/t";
        let s3 = "storage.backend.class=S3Storage storage.s3.bucket.name=b";
        for (text, named) in [
            ("", "storage.backend.class"),
            ("storage.backend.class=a.B", "a.B"),
            ("storage.backend.class=S3Storage", "storage.s3.bucket.name"),
            (
                "storage.backend.class=S3Storage storage.s3.bucket.name=b storage.aws.access.key.id=i",
                "secret",
            ),
            (
                &format!("{dir} encryption.enabled=true"),
                "encryption.key.pair.id",
            ),
            (
                &format!("{dir} encryption.enabled=true encryption.key.pair.id=k"),
                "is not listed in",
            ),
            (
                &format!("{dir} encryption.key.pairs=k"),
                "encryption.key.pairs.k.public.key.file",
            ),
            (
                "storage.backend.class=AzureBlobStorage",
                "storage.azure.container.name",
            ),
            (
                "storage.backend.class=GcsStorage",
                "storage.gcs.bucket.name",
            ),
            (&format!("{dir} chunk.size=0"), "chunk.size"),
            (&format!("{dir} compression.enabled=maybe"), "maybe"),
            (&format!("{dir} key.prefix=a//b"), "key.prefix"),
            (
                &format!("{dir} storage.s3.region=eu-north-1"),
                "storage.s3.region is unknown or does not apply",
            ),
            (&format!("{dir} structure.provider.class=a.B"), "Iceberg"),
            (
                &format!("{s3} storage.s3.endpoint=http://store"),
                "did you mean storage.s3.endpoint.url?",
            ),
            (
                &format!("{s3} storage.key.prefix=tiers/"),
                "did you mean key.prefix?",
            ),
            (
                &format!("{s3} storage.s3.endpoint.url=127.0.0.1:9000"),
                "storage.s3.endpoint.url",
            ),
            (
                &format!("{s3} storage.s3.region=eu/north"),
                "storage.s3.region",
            ),
            (
                &format!("{s3} storage.s3.storage.class=GLACIER"),
                "lifecycle rule",
            ),
            (
                &format!("{s3} storage.proxy.host=proxy"),
                "storage.proxy.host is not supported",
            ),
            (
                &format!("{s3} storage.aws.credentials.provider.class=a.Vault"),
                "is not supported",
            ),
            (
                "storage.backend.class=S3Storage storage.s3.bucket.name=s3://b",
                "storage.s3.bucket.name",
            ),
            (
                "storage.backend.class=GcsStorage storage.gcs.bucket.name=b storage.gcs.endpoint.url=store",
                "endpoint",
            ),
            (
                "storage.backend.class=AzureBlobStorage storage.azure.container.name=c \
                 storage.azure.connection.string=BlobEndpoint=store:1",
                "storage.azure.connection.string: BlobEndpoint",
            ),
        ] {
            let reason = parse_settings(text).unwrap_err();
            assert!(reason.contains(named), "{text}: {reason}");
        }
    }
}
