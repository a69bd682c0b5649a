//! Per-listener configs (`listener.name.LISTENER.CONFIG`) and per-mechanism SASL configs
//! (`listener.name.LISTENER.MECHANISM.CONFIG`). They take precedence over the same config without a prefix.
//!
//! Only some configs can be set per listener. If any other config has a listener prefix, Thalweg rejects it. Kafka
//! silently ignores it instead, yet still reports its value as effective.

use crate::definitions::{broker_row, node_row};
use crate::listeners::Listener;
use crate::properties::Properties;
use crate::row::{ConfigDef, ConfigSupport, ConfigType};
use crate::values::RawConfigValues;
use std::collections::BTreeMap;
use types::ConfigError;

const LISTENER_CONFIG_PREFIX: &str = "listener.name.";

/// Per-listener config values. A key consists of the listener name in lowercase, optionally a SASL mechanism name, and
/// the config name, joined by dots.
pub(crate) type ListenerConfigs = BTreeMap<String, String>;

/// Returns whether `key` has the listener prefix.
#[must_use]
pub fn has_prefix(key: &str) -> bool {
    key.starts_with(LISTENER_CONFIG_PREFIX)
}

/// Returns whether `name` is a TLS, SASL or per-listener config of a node.
#[must_use]
pub fn is_security_config(name: &str) -> bool {
    name.starts_with("ssl.") || name.starts_with("sasl.") || has_prefix(name)
}

/// Reads the per-listener configs. On a broker-only node, configs for the controller listener are accepted too, because
/// the node connects to that listener even though it does not bind it.
pub(crate) fn parse_listener_configs(
    properties: &Properties,
    listeners: &[Listener],
    values: &RawConfigValues<'_>,
    errors: &mut Vec<String>,
) -> ListenerConfigs {
    let controllers = values.explicit_items("controller.listener.names");
    let mut names: Vec<String> = listeners
        .iter()
        .map(|listener| listener.name.clone())
        .collect();
    names.extend(controllers.map(str::to_ascii_uppercase));

    // Try the longest listener names first, because a name may contain dots: listener `A` would otherwise match the
    // configs of listener `A.B`.
    names.sort_by_key(|name| std::cmp::Reverse(name.len()));

    let mut configs = BTreeMap::new();
    for (key, value) in properties.iter().filter(|(key, _)| has_prefix(key)) {
        match validate_listener_config(key, value, &names) {
            Ok(key) => drop(configs.insert(key, value.trim().to_owned())),
            Err(reason) => errors.push(reason.into()),
        }
    }

    configs
}

/// Returns whether a config has any effect with a listener prefix.
fn supports_listener_prefix(name: &str) -> bool {
    name.starts_with("ssl.") || name.starts_with("sasl.") || name == "connections.max.reauth.ms"
}

/// Returns the definition of a broker config whose name may have a listener prefix.
#[must_use]
pub fn broker_config_def(name: &str) -> Option<&'static ConfigDef> {
    broker_row(name).or_else(|| prefixed_config_def(name))
}

/// Returns whether a broker config's value must be hidden. Unknown configs are treated as sensitive.
#[must_use]
pub fn is_sensitive(name: &str) -> bool {
    broker_config_def(name).is_none_or(|row| row.config_type == ConfigType::Password)
}

/// Returns the definition of a listener-prefixed config, for any listener name.
pub(crate) fn prefixed_config_def(key: &str) -> Option<&'static ConfigDef> {
    let rest = key.strip_prefix(LISTENER_CONFIG_PREFIX)?;
    rest.match_indices('.')
        .map(|(dot, _)| &rest[dot + 1..])
        .find(|name| supports_listener_prefix(name))
        .and_then(node_row)
}

/// Validates a listener-prefixed config for a node with the given listeners.
///
/// # Errors
///
/// Fails if the listener does not exist, the config has no effect per listener, or the value is invalid.
pub fn check_listener_config(
    key: &str,
    value: &str,
    listeners: &[String],
) -> Result<(), ConfigError> {
    validate_listener_config(key, value, listeners).map(drop)
}

/// Validates a config that has a listener prefix, and returns the key under which it is stored in `ListenerConfigs`.
fn validate_listener_config(
    key: &str,
    value: &str,
    listeners: &[String],
) -> Result<String, ConfigError> {
    let rest = &key[LISTENER_CONFIG_PREFIX.len()..];
    let config = listeners
        .iter()
        .find_map(|listener| strip_listener_name(rest, listener))
        .ok_or_else(|| format!("{key} does not match any configured listener"))?;

    // The key has the form `<prefix><listener>.[<mechanism>.]<name>`, and a mechanism contains no dot. The first word
    // is a mechanism unless it already starts a config's name. A mechanism never precedes a TLS config.
    let name = match config.split_once('.') {
        Some((_, name)) if !supports_listener_prefix(config) && !name.starts_with("ssl.") => name,
        _ => config,
    };

    let Some(row) = node_row(name).filter(|_| supports_listener_prefix(name)) else {
        return Err(format!(
            "{key} has no effect: only ssl.*, sasl.* and connections.max.reauth.ms can be set per listener"
        )
        .into());
    };

    row.validate_value(value)?;
    if row.support == ConfigSupport::UnsafeToIgnore {
        check_security_config(key, row, value)?;
    }

    let listener_and_mechanism = &rest[..rest.len() - name.len() - ".".len()];
    Ok(lookup_key(listener_and_mechanism, name))
}

/// Returns the text after `LISTENER.`, if `text` starts with that in any case.
fn strip_listener_name<'a>(text: &'a str, listener: &str) -> Option<&'a str> {
    let (name, rest) = text.split_at_checked(listener.len())?;
    if !name.eq_ignore_ascii_case(listener) {
        return None;
    }

    rest.strip_prefix('.')
}

/// Returns the key under which the config `name` is stored in `ListenerConfigs`. `prefix` is a listener name,
/// optionally followed by a SASL mechanism name.
pub(crate) fn lookup_key(prefix: &str, name: &str) -> String {
    format!("{}.{name}", prefix.to_ascii_lowercase())
}

/// Rejects a security setting that this node does not implement.
pub(crate) fn check_security_config(
    key: &str,
    row: &ConfigDef,
    value: &str,
) -> Result<(), ConfigError> {
    let value = value.trim();
    let is_unset = value.is_empty() || Some(value) == row.default || value == "none";
    let is_built_in = value.starts_with("org.apache.kafka.")
        && BUILT_IN_CLASSES
            .iter()
            .any(|(config, class)| *config == row.name && value.ends_with(class));
    if is_unset || is_built_in {
        return Ok(());
    }

    if row.name.ends_with(".policy.class.name") {
        return Err(format!(
            "{key} is set to {value}, but this node cannot load Java classes: replace it with the limits in \
             thalweg.topic.policy.*"
        )
        .into());
    }
    if row.config_type == ConfigType::Class || row.name.ends_with(".class.name") {
        return Err(format!(
            "{key} is set to {value}, but this node cannot load Java classes and would run without that plugin"
        )
        .into());
    }

    Err(format!("{key} is a security setting that this version does not support yet; refusing to run without it")
        .into())
}

/// The Kafka plugin classes whose behavior is built into Thalweg. Each entry pairs a config name with the end of a
/// Kafka class name that the config may be set to.
#[rustfmt::skip]
pub(crate) const BUILT_IN_CLASSES: &[(&str, &str)] = &[
    ("sasl.client.callback.handler.class", ".SaslClientCallbackHandler"),
    ("sasl.login.callback.handler.class", ".OAuthBearerLoginCallbackHandler"),
    ("sasl.login.class", ".DefaultLogin"),
    ("sasl.oauthbearer.jwt.retriever.class", ".ClientCredentialsJwtRetriever"),
    ("sasl.oauthbearer.jwt.retriever.class", ".FileJwtRetriever"),
    ("sasl.oauthbearer.jwt.validator.class", ".BrokerJwtValidator"),
    ("sasl.server.callback.handler.class", ".OAuthBearerValidatorCallbackHandler"),
    ("sasl.server.callback.handler.class", ".PlainServerCallbackHandler"),
];
