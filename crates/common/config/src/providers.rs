//! Config providers (KIP-297, KIP-421): placeholders of the form `${provider:[path:]key}` in a properties file.
//!
//! Supports Kafka's `EnvVarConfigProvider` (KIP-887), `FileConfigProvider` and `DirectoryConfigProvider` (KIP-632),
//! with their `allowlist.pattern` and `allowed.paths` (KIP-993) parameters. Kafka leaves an unresolvable placeholder as
//! literal text, so the placeholder itself can end up being used as a password. Thalweg reports an error instead.

use crate::listener_configs::prefixed_config_def;
use crate::{ConfigType, Properties, decode_properties, list_items, node_row};
use regex::Regex;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fmt, io};

/// The config that lists the config providers. It is also the prefix of each provider's own settings.
const PROVIDERS_CONFIG: &str = "config.providers";
const PROVIDER_JAVA_PACKAGE: &str = "org.apache.kafka.common.config.provider.";

/// Access to the environment variables and files that providers read.
pub trait EnvAndFileAccess {
    /// Returns the value of an environment variable, or `None` if it is not set.
    fn env_var(&self, name: &str) -> Option<String>;

    /// Returns the content of a file.
    ///
    /// # Errors
    /// Returns the I/O error if the file cannot be read.
    fn read_file(&self, path: &Path) -> io::Result<Vec<u8>>;
}

/// The error for a misconfigured provider or an unresolvable placeholder. The message never contains a resolved value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProviderError {
    config: String,
    reason: String,
}

impl fmt::Display for ProviderError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.config, self.reason)
    }
}

impl std::error::Error for ProviderError {}

/// The error for a placeholder that has no value.
#[derive(Debug, thiserror::Error)]
#[error("cannot resolve `{placeholder}`: {cause}")]
struct UnresolvedPlaceholder {
    placeholder: String,
    cause: LookupError,
}

/// The reason why a provider has no value for a placeholder.
#[derive(Debug, thiserror::Error)]
enum LookupError {
    #[error("provider `{0}` is not listed in {PROVIDERS_CONFIG}")]
    UnknownProvider(String),
    #[error("an environment variable placeholder cannot have a path")]
    UnexpectedPath,
    #[error("the variable does not match allowlist.pattern")]
    VariableNotAllowed,
    #[error("the variable is not set")]
    VariableNotSet,
    #[error("the placeholder must include a path")]
    MissingPath,
    #[error("the file has no such key")]
    MissingKey,
    #[error("the key must be a file name")]
    KeyIsPath,
    #[error("the path is not in allowed.paths")]
    PathNotAllowed,
    #[error("failed to read {}: {error}", path.display())]
    Unreadable { path: PathBuf, error: io::Error },
}

enum ConfigProvider {
    Env { allowlist: Option<Regex> },
    File(AllowedPaths),
    Directory(AllowedPaths),
}

/// The files and directories that a provider may read. Empty allows all.
struct AllowedPaths(Vec<PathBuf>);

/// Returns `properties` with every placeholder replaced by its value. See [`Properties::hide_resolved_values`].
///
/// # Errors
/// Returns an error if `config.providers` names an unsupported provider, or a placeholder cannot be resolved.
pub fn resolve_placeholders(
    properties: &Properties,
    sources: &dyn EnvAndFileAccess,
) -> Result<Properties, ProviderError> {
    let providers = parse_providers(properties)?;
    let mut resolved = properties.clone();

    for (key, value) in properties.iter() {
        if is_provider_config(key) {
            continue;
        }

        let text = substitute(value, &providers, sources)
            .map_err(|error| provider_error(key, error.to_string()))?;
        check_resolved(key, &text)?;
        if text != value {
            resolved.set_resolved(key, text);
        }
    }

    Ok(resolved)
}

/// Replaces the placeholders in one value. Text in the form `${NAME}` names no provider, and stays as it is.
fn substitute(
    value: &str,
    providers: &BTreeMap<&str, ConfigProvider>,
    sources: &dyn EnvAndFileAccess,
) -> Result<String, UnresolvedPlaceholder> {
    let mut text = String::new();
    let mut rest = value;

    while let Some((before, inner, after)) = next_placeholder(rest) {
        text.push_str(before);
        rest = after;

        let placeholder = format!("${{{inner}}}");
        let Some((name, location)) = inner.split_once(':') else {
            text.push_str(&placeholder);
            continue;
        };

        let result = match providers.get(name) {
            Some(provider) => provider.get(location, sources),
            None => Err(LookupError::UnknownProvider(name.to_owned())),
        };
        let replacement = result.map_err(|cause| UnresolvedPlaceholder { placeholder, cause })?;
        text.push_str(&replacement);
    }

    text.push_str(rest);
    Ok(text)
}

/// Checks that a config value contains no unresolved placeholder.
///
/// In a password config, the shell-style form `${NAME}` is also rejected. It is allowed in other configs, where it can
/// refer to a capture group of a regular expression.
///
/// # Errors
///
/// Returns an error that names the config, but not its value.
pub fn check_resolved(key: &str, value: &str) -> Result<(), ProviderError> {
    let row = node_row(key).or_else(|| prefixed_config_def(key));
    let is_secret =
        row.is_some_and(|row| row.config_type == ConfigType::Password) || key.contains("secret");

    let mut rest = value;
    while let Some((_, inner, after)) = next_placeholder(rest) {
        if is_secret || inner.contains(':') {
            let reason = format!(
                "the value contains an unresolved placeholder. Placeholders work only in properties files, in the form \
                 ${{provider:[path:]key}} with a provider from {PROVIDERS_CONFIG}"
            );
            return Err(provider_error(key, reason));
        }
        rest = after;
    }

    Ok(())
}

/// Returns the properties that list and configure providers.
pub(crate) fn provider_configs(properties: &Properties) -> Properties {
    let mut providers = Properties::default();
    for (key, value) in properties.iter() {
        if is_provider_config(key) {
            providers.set(key, value);
        }
    }

    providers
}

/// Returns whether `key` lists or configures providers.
pub(crate) fn is_provider_config(key: &str) -> bool {
    key.strip_prefix(PROVIDERS_CONFIG)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

/// Finds the first `${...}` placeholder in `text`. Returns the text before it, the text inside the braces, and the text
/// after it.
fn next_placeholder(text: &str) -> Option<(&str, &str, &str)> {
    let (before, rest) = text.split_once("${")?;
    let (inner, after) = rest.split_once('}')?;
    Some((before, inner, after))
}

fn provider_error(config: &str, reason: String) -> ProviderError {
    ProviderError {
        config: config.to_owned(),
        reason,
    }
}

/// Builds the providers that `config.providers` lists. Fails on any provider setting that none of them reads.
fn parse_providers(
    properties: &Properties,
) -> Result<BTreeMap<&str, ConfigProvider>, ProviderError> {
    let mut providers = BTreeMap::new();
    let mut used_keys = vec![PROVIDERS_CONFIG.to_owned()];
    for name in list_items(properties.get(PROVIDERS_CONFIG).unwrap_or_default()) {
        providers.insert(name, parse_provider(properties, name, &mut used_keys)?);
    }

    for (key, _) in properties.iter() {
        if is_provider_config(key) && !used_keys.iter().any(|used| used == key) {
            let reason =
                format!("this config is not a setting of any provider in {PROVIDERS_CONFIG}");
            return Err(provider_error(key, reason));
        }
    }

    Ok(providers)
}

/// Builds the provider called `name`, and adds the keys of its settings to `used_keys`.
fn parse_provider(
    properties: &Properties,
    name: &str,
    used_keys: &mut Vec<String>,
) -> Result<ConfigProvider, ProviderError> {
    let class_key = format!("{PROVIDERS_CONFIG}.{name}.class");
    let pattern_key = format!("{PROVIDERS_CONFIG}.{name}.param.allowlist.pattern");
    let paths_key = format!("{PROVIDERS_CONFIG}.{name}.param.allowed.paths");

    let class = properties.get(&class_key).unwrap_or_default().trim();
    let (provider, parameter_key) = match class.strip_prefix(PROVIDER_JAVA_PACKAGE) {
        Some("EnvVarConfigProvider") => {
            let allowlist = parse_allowlist(properties, &pattern_key)?;
            (ConfigProvider::Env { allowlist }, pattern_key)
        }
        Some("FileConfigProvider") => {
            let allowed = AllowedPaths::parse(properties, &paths_key)?;
            (ConfigProvider::File(allowed), paths_key)
        }
        Some("DirectoryConfigProvider") => {
            let allowed = AllowedPaths::parse(properties, &paths_key)?;
            (ConfigProvider::Directory(allowed), paths_key)
        }
        _ => {
            let reason = format!(
                "must be {PROVIDER_JAVA_PACKAGE}EnvVarConfigProvider, FileConfigProvider or DirectoryConfigProvider. \
                 Other providers are Java plugins, which Thalweg cannot load"
            );
            return Err(provider_error(&class_key, reason));
        }
    };

    used_keys.extend([class_key, parameter_key]);
    Ok(provider)
}

/// Compiles the pattern in the config `key`, which must match the whole name of an environment variable.
fn parse_allowlist(properties: &Properties, key: &str) -> Result<Option<Regex>, ProviderError> {
    let Some(pattern) = properties.get(key) else {
        return Ok(None);
    };

    match Regex::new(&format!("^(?:{})$", pattern.trim())) {
        Ok(regex) => Ok(Some(regex)),
        Err(error) => Err(provider_error(key, error.to_string())),
    }
}

impl ConfigProvider {
    /// Returns the value for `location`, which is `[path:]key`.
    fn get(&self, location: &str, sources: &dyn EnvAndFileAccess) -> Result<String, LookupError> {
        let (path, key) = location.split_once(':').unwrap_or(("", location));

        match self {
            ConfigProvider::Env { .. } if !path.is_empty() => Err(LookupError::UnexpectedPath),
            ConfigProvider::Env { allowlist } => {
                if allowlist
                    .as_ref()
                    .is_some_and(|allowlist| !allowlist.is_match(key))
                {
                    return Err(LookupError::VariableNotAllowed);
                }
                sources.env_var(key).ok_or(LookupError::VariableNotSet)
            }

            ConfigProvider::File(_) | ConfigProvider::Directory(_) if path.is_empty() => {
                Err(LookupError::MissingPath)
            }
            ConfigProvider::File(allowed) => {
                let text = allowed.read(Path::new(path), sources, decode_properties)?;
                Properties::parse(&text)
                    .get(key)
                    .map(str::to_owned)
                    .ok_or(LookupError::MissingKey)
            }
            // A key with a slash could name a file outside the directory.
            ConfigProvider::Directory(_) if key.contains('/') => Err(LookupError::KeyIsPath),
            ConfigProvider::Directory(allowed) => {
                allowed.read(&Path::new(path).join(key), sources, text_file::decode)
            }
        }
    }
}

impl AllowedPaths {
    fn parse(properties: &Properties, key: &str) -> Result<AllowedPaths, ProviderError> {
        let paths: Vec<PathBuf> = list_items(properties.get(key).unwrap_or_default())
            .map(PathBuf::from)
            .collect();

        if let Some(path) = paths.iter().find(|path| !path.is_absolute()) {
            let reason = format!("{} is not an absolute path", path.display());
            return Err(provider_error(key, reason));
        }

        Ok(AllowedPaths(paths))
    }

    fn read<E: Into<io::Error>>(
        &self,
        path: &Path,
        sources: &dyn EnvAndFileAccess,
        decode: fn(&[u8]) -> Result<String, E>,
    ) -> Result<String, LookupError> {
        let has_parent_dir = path
            .components()
            .any(|component| component == std::path::Component::ParentDir);
        let is_listed = !has_parent_dir && self.0.iter().any(|allowed| path.starts_with(allowed));
        let allows_all = self.0.is_empty();
        if !allows_all && !is_listed {
            return Err(LookupError::PathNotAllowed);
        }

        sources
            .read_file(path)
            .and_then(|bytes| decode(&bytes).map_err(E::into))
            .map_err(|error| LookupError::Unreadable {
                path: path.to_owned(),
                error,
            })
    }
}

#[cfg(test)]
mod tests {
    use super::{EnvAndFileAccess, Path, Properties, io, resolve_placeholders};
    use crate::NodeConfig;

    const ALL_PROVIDERS_PROPERTIES: &str = "config.providers=env,file,dir\n\
        config.providers.env.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider\n\
        config.providers.file.class=org.apache.kafka.common.config.provider.FileConfigProvider\n\
        config.providers.dir.class=org.apache.kafka.common.config.provider.DirectoryConfigProvider\n";

    struct FakeEnvAndFiles;

    impl EnvAndFileAccess for FakeEnvAndFiles {
        fn env_var(&self, name: &str) -> Option<String> {
            (name == "PASSWORD").then(|| "from-env".to_owned())
        }

        fn read_file(&self, path: &Path) -> io::Result<Vec<u8>> {
            match path.to_str() {
                Some("/secrets/all.properties") => Ok("\u{feff}password=from-file\r\n".into()),
                Some("/secrets/password") => Ok("\u{feff}from-directory".into()),
                _ => Err(io::ErrorKind::NotFound.into()),
            }
        }
    }

    fn resolve_config_value(providers: &str, key: &str, value: &str) -> Result<String, String> {
        let properties = Properties::parse(&format!("{providers}\n{key}={value}"));
        let resolved = resolve_placeholders(&properties, &FakeEnvAndFiles)
            .map_err(|error| error.to_string())?;
        Ok(resolved
            .get(key)
            .expect("the key should still be present")
            .to_owned())
    }

    #[test]
    fn env_file_and_directory_providers_resolve_placeholders() {
        let value =
            "a ${env:PASSWORD} ${file:/secrets/all.properties:password} ${dir:/secrets:password} z";
        assert_eq!(
            resolve_config_value(ALL_PROVIDERS_PROPERTIES, "sasl.jaas.config", value).as_deref(),
            Ok("a from-env from-file from-directory z")
        );
        let rule = "RULE:^CN=(?<name>.*)$/${name}/";
        assert_eq!(
            resolve_config_value(
                ALL_PROVIDERS_PROPERTIES,
                "ssl.principal.mapping.rules",
                rule
            )
            .as_deref(),
            Ok(rule)
        );
    }

    #[test]
    fn resolved_value_is_in_no_error_or_debug_output() {
        let resolve = |lines: &str| {
            let node =
                "process.roles=broker,controller\nnode.id=1\nlisteners=PLAINTEXT://127.0.0.1:9092";
            let file = Properties::parse(&format!("{ALL_PROVIDERS_PROPERTIES}{node}\n{lines}"));
            resolve_placeholders(&file, &FakeEnvAndFiles).unwrap()
        };

        let valid = resolve("ssl.key.password=${env:PASSWORD}");
        let config = NodeConfig::from_properties(&valid).unwrap();
        assert!(!format!("{valid:?} {config:?}").contains("from-env"));

        for line in [
            "num.partitions=${env:PASSWORD}",
            "log.cleanup.policy=delete,${env:PASSWORD}",
            "listeners=${env:PASSWORD}",
        ] {
            let errors = NodeConfig::from_properties(&resolve(line))
                .unwrap_err()
                .join("; ");
            assert!(
                errors.contains("[hidden]") && !errors.contains("from-env"),
                "{errors}"
            );
        }
    }

    #[test]
    fn unresolvable_placeholder_is_an_error() {
        let only_x =
            format!("{ALL_PROVIDERS_PROPERTIES}config.providers.env.param.allowlist.pattern=PASS");
        let only_etc =
            format!("{ALL_PROVIDERS_PROPERTIES}config.providers.dir.param.allowed.paths=/etc");
        let misspelled =
            format!("{ALL_PROVIDERS_PROPERTIES}config.providers.dir.param.allowed.path=/etc");
        for (providers, value, expected) in [
            ("", "${env:PASSWORD}", "provider `env` is not listed"),
            (
                ALL_PROVIDERS_PROPERTIES,
                "${env:OTHER}",
                "the variable is not set",
            ),
            (
                ALL_PROVIDERS_PROPERTIES,
                "${file:/secrets/all.properties:other}",
                "no such key",
            ),
            (
                ALL_PROVIDERS_PROPERTIES,
                "${dir:/secrets:other}",
                "failed to read /secrets/other",
            ),
            (
                ALL_PROVIDERS_PROPERTIES,
                "${dir:/:secrets/password}",
                "must be a file name",
            ),
            (
                ALL_PROVIDERS_PROPERTIES,
                "${PASSWORD}",
                "unresolved placeholder",
            ),
            (&only_x, "${env:PASSWORD}", "allowlist.pattern"),
            (&only_etc, "${dir:/secrets:password}", "allowed.paths"),
            (
                &only_etc,
                "${dir:/etc/../secrets:password}",
                "allowed.paths",
            ),
            (&misspelled, "plain", "not a setting of any provider"),
            (
                "config.providers=vault\nconfig.providers.vault.class=com.example.Vault",
                "plain",
                "cannot load",
            ),
        ] {
            let error =
                resolve_config_value(providers, "ssl.keystore.password", value).expect_err(value);
            assert!(error.contains(expected), "{value}: {error}");
        }
    }

    #[test]
    fn node_config_rejects_unresolved_placeholder() {
        let node =
            "process.roles=broker,controller\nnode.id=1\nlisteners=PLAINTEXT://127.0.0.1:9092\n";
        let config = NodeConfig::from_properties(&Properties::parse(node))
            .expect("the config should be valid")
            .config;
        let (key, value) = (
            "listener.name.plaintext.plain.sasl.jaas.config",
            "M required user_a=\"${env:A}\";",
        );
        let in_file =
            NodeConfig::from_properties(&Properties::parse(&format!("{node}{key}={value}"))).err();
        for errors in [
            in_file,
            config
                .with_dynamic_configs([(key, value)].into_iter())
                .err(),
        ] {
            assert!(
                errors.expect("the placeholder should be rejected")[0]
                    .contains("unresolved placeholder")
            );
        }
    }
}
