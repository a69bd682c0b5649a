//! Connector configs: their plugins' definitions, validation, and changes.

use super::secrets::{Config, SecretRules, restore_secrets};
use crate::connect_workers::{ConnectWorkers, path_segment};
use crate::json_fields::array_items;
use crate::response::HttpError;
use hyper::Method;
use serde::Serialize;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The maximum number of plugins of one connector that are looked up. The configs of further ones are hidden.
const PLUGIN_LOOKUPS_MAX: usize = 32;
const CONFIGS_MAX: usize = 2_000;

/// A connector's config in cleartext, and the rules that hide its secrets.
#[derive(Default)]
pub(super) struct ConnectorConfig {
    pub(super) values: Config,
    rules: SecretRules,
    /// The names of the configs whose secrets a request has left hidden, and which therefore have their stored values.
    kept_secrets: BTreeSet<String>,
}

#[derive(Serialize)]
pub(super) struct Validation {
    errors: Vec<ConfigError>,
    changes: Vec<ConfigChange>,
}

#[derive(Serialize)]
struct ConfigError {
    /// The config's name, as the worker reported it.
    name: Value,
    message: String,
}

/// A config's stored and new value, without secrets.
#[derive(Serialize)]
struct ConfigChange {
    name: String,
    from: Option<String>,
    to: Option<String>,
}

impl ConnectorConfig {
    pub(super) async fn load(
        workers: &ConnectWorkers,
        name: &str,
    ) -> Result<ConnectorConfig, HttpError> {
        let config = workers
            .get(&format!("/connectors/{}/config", path_segment(name)?))
            .await?;

        ConnectorConfig::with_rules(workers, text_values(&config)).await
    }

    /// Removes the secrets of this config, and those of `task_config`, from a trace. A task keeps its earlier
    /// config, and its trace, until the changed connector has started.
    pub(super) fn redact_trace(&self, task_config: &Value, trace: &str) -> String {
        self.rules
            .redact_text(&[&self.values, &text_values(task_config)], trace)
    }

    /// Reads the `config` of a request. Secrets that it leaves hidden are taken from `stored`.
    pub(super) async fn from_request(
        workers: &ConnectWorkers,
        name: &str,
        body: &Value,
        stored: &ConnectorConfig,
    ) -> Result<ConnectorConfig, HttpError> {
        let mut edited =
            ConnectorConfig::with_rules(workers, parse_config(name, &body["config"])?).await?;
        edited.kept_secrets = restore_secrets(
            (&stored.values, &stored.rules),
            (&mut edited.values, &edited.rules),
        )?;
        Ok(edited)
    }

    /// Looks up the plugins that `values` selects, to learn which of its configs are passwords.
    async fn with_rules(
        workers: &ConnectWorkers,
        values: Config,
    ) -> Result<ConnectorConfig, HttpError> {
        let mut rules = SecretRules::default();
        let mut plugin_count = 0;

        for (name, class) in &values {
            let Some(prefix) = plugin_prefix(name) else {
                continue;
            };

            plugin_count += 1;
            let definitions = if plugin_count <= PLUGIN_LOOKUPS_MAX {
                plugin_definitions(workers, class).await?
            } else {
                None
            };

            match definitions {
                Some(definitions) => rules
                    .passwords
                    .extend(password_names(&prefix, &definitions)),
                // Any config of an unknown plugin could be a password, so all of them are hidden.
                None => rules.unknown_prefixes.push(prefix),
            }
        }

        Ok(ConnectorConfig {
            values,
            rules,
            kept_secrets: BTreeSet::new(),
        })
    }

    pub(super) fn redacted_value(&self, name: &str) -> Option<String> {
        self.values
            .get(name)
            .map(|value| self.rules.redact_value(name, value))
    }

    pub(super) fn redacted(&self) -> Config {
        self.values
            .iter()
            .map(|(name, value)| (name.clone(), self.rules.redact_value(name, value)))
            .collect()
    }

    pub(super) fn redact_text(&self, text: &str) -> String {
        self.rules.redact_text(&[&self.values], text)
    }

    /// Sends a request about this connector, and removes the config's secrets from any error.
    pub(super) async fn send(
        &self,
        workers: &ConnectWorkers,
        (method, path): (Method, &str),
        body: Option<&Value>,
    ) -> Result<Value, HttpError> {
        let response = workers.send(method, path, body).await;
        response.map_err(|error| HttpError::new(error.status(), self.redact_text(error.message())))
    }

    /// Returns the errors that Kafka Connect finds in this config, and how it differs from `stored`.
    pub(super) async fn validate(
        &self,
        workers: &ConnectWorkers,
        stored: &ConnectorConfig,
    ) -> Result<Validation, HttpError> {
        let class = self
            .values
            .get("connector.class")
            .map_or("", String::as_str);
        let path = format!(
            "/connector-plugins/{}/config/validate",
            path_segment(class)?
        );
        let result = self
            .send(workers, (Method::PUT, &path), Some(&json!(self.values)))
            .await?;

        let mut errors = Vec::new();
        for config in array_items(&result["configs"]) {
            let value = &config["value"];
            for message in array_items(&value["errors"]).filter_map(Value::as_str) {
                errors.push(ConfigError {
                    name: value["name"].clone(),
                    message: self.redact_text(message),
                });
            }
        }

        Ok(Validation {
            errors,
            changes: self.changes(stored),
        })
    }

    /// Lists the differences from `stored` as the user sees it. A secret that was typed in always counts as a change,
    /// because comparing it with the stored secret would confirm a guess.
    fn changes(&self, stored: &ConnectorConfig) -> Vec<ConfigChange> {
        let names: BTreeSet<&String> = stored.values.keys().chain(self.values.keys()).collect();

        let mut changes = Vec::new();
        for name in names {
            if self.kept_secrets.contains(name) {
                continue;
            }

            let shown = stored.redacted_value(name);
            if shown.as_ref() != self.values.get(name) {
                changes.push(ConfigChange {
                    name: name.clone(),
                    from: shown,
                    to: self.redacted_value(name),
                });
            }
        }
        changes
    }
}

/// Returns the names of a plugin's configs of type `PASSWORD`, each with the plugin's `prefix`.
fn password_names(prefix: &str, definitions: &[Value]) -> impl Iterator<Item = String> {
    definitions
        .iter()
        .filter(|definition| definition["type"] == "PASSWORD")
        .filter_map(|definition| definition["name"].as_str())
        .map(move |name| format!("{prefix}{name}"))
}

fn text_values(config: &Value) -> Config {
    let entries = config.as_object().into_iter().flatten();

    entries
        .filter_map(|(name, value)| Some((name.clone(), value.as_str()?.to_owned())))
        .collect()
}

/// Returns the prefix of a plugin's configs, if the config `name` selects a plugin.
fn plugin_prefix(name: &str) -> Option<String> {
    match name {
        "connector.class" => Some(String::new()),
        "key.converter" | "value.converter" | "header.converter" => Some(format!("{name}.")),
        _ => {
            let (kind, alias) = name.strip_suffix(".type")?.split_once('.')?;
            let is_plugin = matches!(kind, "transforms" | "predicates") && !alias.contains('.');
            is_plugin.then(|| format!("{kind}.{alias}."))
        }
    }
}

/// Returns the config definitions of a plugin (KIP-769), or `None` if the worker cannot describe it.
pub(super) async fn plugin_definitions(
    workers: &ConnectWorkers,
    class: &str,
) -> Result<Option<Vec<Value>>, HttpError> {
    let Ok(class) = path_segment(class.trim()) else {
        return Ok(None);
    };

    match workers
        .get(&format!("/connector-plugins/{class}/config"))
        .await
    {
        Ok(Value::Array(definitions)) => Ok(Some(definitions)),
        Err(error) if error.status() >= 500 => Err(error),
        _ => Ok(None),
    }
}

fn parse_config(connector: &str, config: &Value) -> Result<Config, HttpError> {
    let object = config
        .as_object()
        .filter(|object| object.len() <= CONFIGS_MAX)
        .ok_or_else(|| {
            HttpError::bad_request(format!(
                "`config` must be a JSON object with at most {CONFIGS_MAX} entries"
            ))
        })?;

    let mut values = Config::new();
    for (name, value) in object {
        let text = match value {
            Value::String(text) => text.clone(),
            Value::Bool(_) | Value::Number(_) => value.to_string(),
            _ => {
                let message = format!("the value of {name} must be a string, number or boolean");
                return Err(HttpError::bad_request(message));
            }
        };
        values.insert(name.clone(), text);
    }

    let requested_name = values.insert("name".to_owned(), connector.to_owned());
    if requested_name.is_some_and(|name| name != connector) {
        return Err(HttpError::bad_request(format!(
            "`name` must be {connector}; a connector cannot be renamed"
        )));
    }

    if !values.contains_key("connector.class") {
        return Err(HttpError::bad_request("the config needs a connector.class"));
    }
    Ok(values)
}

#[cfg(test)]
mod tests {
    use super::{Config, ConnectorConfig, restore_secrets};
    use serde_json::json;

    #[test]
    fn list_of_changes_does_not_confirm_a_guessed_secret() {
        let config = |password: &str, url_password: &str| {
            let values = [
                ("password", password.to_owned()),
                ("url", format!("db://app:{url_password}@db")),
            ];
            let values = Config::from(values.map(|(name, value)| (name.to_owned(), value)));
            ConnectorConfig {
                values,
                ..ConnectorConfig::default()
            }
        };
        let stored = config("right", "right");
        let changes = |guess: &str| {
            let mut edited = config(guess, guess);
            edited.kept_secrets = restore_secrets(
                (&stored.values, &stored.rules),
                (&mut edited.values, &edited.rules),
            )
            .unwrap();
            json!(edited.changes(&stored))
        };
        assert_eq!(changes("right"), changes("wrong"));
        assert_eq!(changes("right").as_array().unwrap().len(), 2);
        assert_eq!(changes("********"), json!([]));
    }
}
