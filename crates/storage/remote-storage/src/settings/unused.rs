//! Classifies the object store configs that are set but not used.
//!
//! A config of Aiven's plugin that only tunes the plugin causes a warning, so that a migrated cluster starts. Any other
//! config is an error, because ignoring it could store records in the wrong place or with the wrong credentials.

use std::collections::BTreeSet;
use types::ConfigError;

/// Configs of Aiven's plugin that have no counterpart here. A name that ends in a dot stands for all configs under it.
const PLUGIN_TUNING_CONFIGS: [&str; 15] = [
    "custom.metadata.fields.include",
    "fetch.chunk.cache.class",
    "fetch.chunk.cache.get.timeout.ms",
    "fetch.chunk.cache.path",
    "fetch.chunk.cache.retention.ms",
    "fetch.chunk.cache.thread.pool.size",
    "fetch.indexes.cache.",
    "fetch.manifest.cache.",
    "iceberg.",
    "key.prefix.mask",
    "metrics.",
    "storage.overwrite.enabled",
    "storage.s3.api.call.attempt.timeout",
    "storage.s3.api.call.timeout",
    "storage.s3.legacy.md5.plugin.enabled",
];

/// The credential providers of the AWS SDK for Java that the default credential sources cover.
const DEFAULT_CREDENTIAL_PROVIDERS: [&str; 5] = [
    "ContainerCredentialsProvider",
    "DefaultCredentialsProvider",
    "EnvironmentVariableCredentialsProvider",
    "InstanceProfileCredentialsProvider",
    "WebIdentityTokenFileCredentialsProvider",
];

/// Returns the warning for a config that the parser did not read, or `None` if its value matches what the node does
/// anyway. `known` holds the names that the parser looked for.
///
/// # Errors
///
/// Fails if the config is unknown or asks for a feature that is not supported.
pub(super) fn check_unused_config(
    name: &str,
    value: &str,
    known: &BTreeSet<String>,
) -> Result<Option<String>, ConfigError> {
    let no_effect = |reason: &str| Ok(Some(format!("{name} has no effect: {reason}")));
    let unsupported = |advice: &str| Err(format!("{name} is not supported: {advice}").into());

    match (name, &*value.to_ascii_lowercase()) {
        ("segment.format", "kafka")
        | ("storage.s3.storage.class", "standard")
        | ("storage.aws.certificate.check.enabled", "true") => Ok(None),
        ("segment.format" | "structure.provider.class", _) => {
            unsupported("this version cannot store remote segments as Iceberg tables")
        }
        ("storage.s3.storage.class", _) => unsupported(
            "remove it, and use a lifecycle rule of the bucket to change the storage class",
        ),
        ("storage.aws.certificate.check.enabled", _) => no_effect(
            "certificates are always verified. To trust a private CA, set storage.ssl.truststore.location",
        ),
        ("storage.aws.credentials.provider.class", _) if is_default_credential_provider(value) => {
            no_effect("without an access key, the default credential sources are used")
        }
        ("storage.aws.credentials.provider.class" | "storage.aws.credentials.file", _) => {
            unsupported(
                "set storage.aws.access.key.id and storage.aws.secret.access.key instead, or provide credentials through \
             the environment, a web identity, the container or the instance",
            )
        }
        _ if name.starts_with("storage.proxy.") => {
            unsupported("the node must be able to connect to the store directly")
        }
        _ if is_plugin_tuning_config(name) => {
            no_effect("it applies only to Aiven's plugin for Kafka")
        }
        _ => Err(unknown_config_error(name, known)),
    }
}

fn is_default_credential_provider(qualified_class: &str) -> bool {
    let class_name = qualified_class.rsplit('.').next().unwrap_or_default();
    DEFAULT_CREDENTIAL_PROVIDERS.contains(&class_name)
}

fn is_plugin_tuning_config(name: &str) -> bool {
    PLUGIN_TUNING_CONFIGS.iter().any(|config| {
        let is_prefix = config.ends_with('.');
        if is_prefix {
            name.starts_with(config)
        } else {
            name == *config
        }
    })
}

fn unknown_config_error(name: &str, known: &BTreeSet<String>) -> ConfigError {
    let advice = match most_similar(name, known) {
        Some(similar) => format!("did you mean {similar}?"),
        None => "remove it".to_owned(),
    };
    format!("{name} is unknown or does not apply to this store configuration: {advice}").into()
}

/// Returns the known name that differs from `name` in the fewest dot-separated words, if they share enough of them.
fn most_similar<'k>(name: &str, known: &'k BTreeSet<String>) -> Option<&'k String> {
    let words: BTreeSet<&str> = name.split('.').collect();

    let mut similar = Vec::new();
    for candidate in known {
        let candidate_words: BTreeSet<&str> = candidate.split('.').collect();
        let differing_count = words.symmetric_difference(&candidate_words).count();
        let shared_count = words.intersection(&candidate_words).count();
        if differing_count <= shared_count {
            similar.push((differing_count, candidate));
        }
    }

    let (_, closest) = similar.into_iter().min()?;
    Some(closest)
}
