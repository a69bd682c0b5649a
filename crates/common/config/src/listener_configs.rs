//! Configs of one listener: `listener.name.LISTENER.CONFIG`, and of one of its SASL mechanisms,
//! `listener.name.LISTENER.MECHANISM.CONFIG`. They stand before the same config without a prefix.
//!
//! Kafka also takes others with such a prefix, shows them as in force, and never heeds them. Here they are refused.

use crate::list::words;
use crate::listeners::Listener;
use crate::node_row;
use crate::properties::Properties;
use crate::row::{Honoured, Kind, Row};
use crate::values::Values;
use std::collections::BTreeMap;
use types::ConfigError;

const PREFIX: &str = "listener.name.";

/// Configs with their prefix, which is in lower case.
pub(crate) type ListenerConfigs = BTreeMap<String, String>;

/// Whether a key is one of these.
#[must_use]
pub fn has_prefix(key: &str) -> bool {
    key.starts_with(PREFIX)
}

/// Reads them. A broker alone may have some for the listener of its controllers.
pub(crate) fn read(
    properties: &Properties,
    listeners: &[Listener],
    values: &Values<'_>,
    errors: &mut Vec<String>,
) -> ListenerConfigs {
    let controllers = words(values.given("controller.listener.names").unwrap_or_default());
    let mut names: Vec<String> = listeners.iter().map(|listener| listener.name.clone()).collect();
    names.extend(controllers.map(str::to_ascii_uppercase));
    // A listener's name may begin with another's and a dot.
    names.sort_by_key(|name| std::cmp::Reverse(name.len()));
    let mut configs = BTreeMap::new();
    for (key, value) in properties.iter().filter(|(key, _)| has_prefix(key)) {
        match check(key, value, &names) {
            Ok(key) => drop(configs.insert(key, value.trim().to_owned())),
            Err(why) => errors.push(why.into()),
        }
    }
    configs
}

/// Whether a config does something with a listener's name before it.
fn is_heeded(name: &str) -> bool {
    name.starts_with("ssl.") || name.starts_with("sasl.") || name == "connections.max.reauth.ms"
}

/// The row of a config with a listener's name, whichever listener that is.
pub(crate) fn row_behind_prefix(key: &str) -> Option<&'static Row> {
    let rest = key.strip_prefix(PREFIX)?;
    rest.match_indices('.').map(|(at, _)| &rest[at + 1..]).find(|name| is_heeded(name)).and_then(node_row)
}

/// Checks a config with a listener's name, of a node that has these listeners.
///
/// # Errors
/// When it is for no such listener, has no effect, or has a wrong value.
pub fn check_listener_config(key: &str, value: &str, listeners: &[String]) -> Result<(), ConfigError> {
    check(key, value, listeners).map(drop)
}

/// Checks one, and returns its key as it is looked up.
fn check(key: &str, value: &str, listeners: &[String]) -> Result<String, ConfigError> {
    let rest = &key[PREFIX.len()..];
    let after = |listener: &String| {
        let (name, config) = rest.split_at_checked(listener.len())?;
        name.eq_ignore_ascii_case(listener).then(|| config.strip_prefix('.'))?
    };
    let config =
        listeners.iter().find_map(after).ok_or_else(|| format!("{key} does not match any configured listener"))?;
    // A mechanism's name comes in between, and has no dot.
    let name = match config.split_once('.') {
        Some((_, name)) if !is_heeded(config) && !name.starts_with("ssl.") => name,
        _ => config,
    };
    let Some(row) = node_row(name).filter(|_| is_heeded(name)) else {
        return Err(format!(
            "{key} has no effect: with a listener's name there are ssl.*, sasl.* and connections.max.reauth.ms"
        )
        .into());
    };
    row.check(value)?;
    if row.honoured == Honoured::Protects {
        check_protection(key, row, value)?;
    }
    Ok(lookup_key(&key[PREFIX.len()..key.len() - name.len() - 1], name))
}

/// The key of a config under `prefix`, a listener's name and maybe a mechanism's.
pub(crate) fn lookup_key(prefix: &str, name: &str) -> String {
    format!("{}.{name}", prefix.to_ascii_lowercase())
}

/// Refuses a protection that the node does not have.
pub(crate) fn check_protection(key: &str, row: &Row, value: &str) -> Result<(), ConfigError> {
    let value = value.trim();
    let is_kafkas = value.starts_with("org.apache.kafka.");
    let is_known =
        KNOWN_CLASSES.iter().any(|(config, class)| *config == row.name && is_kafkas && value.ends_with(class));
    if value.is_empty() || Some(value) == row.default || value == "none" || is_known {
        return Ok(());
    }
    if row.kind == Kind::Class {
        return Err(format!(
            "{key} is set to {value}, but this node cannot load Java classes and would run without that plugin"
        )
        .into());
    }
    Err(format!("{key} is a security setting that this version does not support yet; refusing to run without it")
        .into())
}

/// Java classes by the ends of their names that do what this node does anyway.
pub(crate) const KNOWN_CLASSES: &[(&str, &str)] = &[
    ("sasl.client.callback.handler.class", ".SaslClientCallbackHandler"),
    ("sasl.login.callback.handler.class", ".OAuthBearerLoginCallbackHandler"),
    ("sasl.login.class", ".DefaultLogin"),
    ("sasl.oauthbearer.jwt.validator.class", ".BrokerJwtValidator"),
    ("sasl.server.callback.handler.class", ".OAuthBearerValidatorCallbackHandler"),
    ("sasl.server.callback.handler.class", ".PlainServerCallbackHandler"),
];
