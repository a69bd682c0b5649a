//! Connector configs: their plugins' definitions, validation, and changes.

use super::secrets::{Config, SecretRules, restore_secrets};
use super::workers::{ConnectWorkers, path_segment};
use crate::response::HttpError;
use hyper::Method;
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

    async fn with_rules(
        workers: &ConnectWorkers,
        values: Config,
    ) -> Result<ConnectorConfig, HttpError> {
        let mut rules = SecretRules::default();
        let plugins = values
            .iter()
            .filter_map(|(name, class)| Some((plugin_prefix(name)?, class)));
        for (index, (prefix, class)) in plugins.enumerate() {
            let found = if index < PLUGIN_LOOKUPS_MAX {
                plugin_definitions(workers, class).await?
            } else {
                None
            };
            let Some(definitions) = found else {
                rules.unknown_prefixes.push(prefix);
                continue;
            };
            let passwords = definitions
                .iter()
                .filter(|definition| definition["type"] == "PASSWORD");
            let names = passwords.filter_map(|definition| definition["name"].as_str());
            rules
                .passwords
                .extend(names.map(|name| format!("{prefix}{name}")));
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

    pub(super) fn redacted(&self) -> Value {
        self.values
            .keys()
            .map(|name| (name.clone(), json!(self.redacted_value(name))))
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
    ) -> Result<Value, HttpError> {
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
        for config in result["configs"]
            .as_array()
            .into_iter()
            .flatten()
            .map(|config| &config["value"])
        {
            let messages = config["errors"]
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(Value::as_str);
            errors
                .extend(messages.map(
                    |text| json!({"name": config["name"], "message": self.redact_text(text)}),
                ));
        }
        Ok(json!({"errors": errors, "changes": self.changes(stored)}))
    }

    /// Lists the differences from `stored` as the user sees it. A secret that was typed in always counts as a change,
    /// because comparing it with the stored secret would confirm a guess.
    fn changes(&self, stored: &ConnectorConfig) -> Value {
        let names: BTreeSet<&String> = stored.values.keys().chain(self.values.keys()).collect();
        let changed = names.into_iter().filter(|name| {
            !self.kept_secrets.contains(*name)
                && stored.redacted_value(name).as_ref() != self.values.get(*name)
        });
        let change = |name: &String| json!({"name": name, "from": stored.redacted_value(name), "to": self.redacted_value(name)});
        changed.map(change).collect()
    }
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
            (matches!(kind, "transforms" | "predicates") && !alias.contains('.'))
                .then(|| format!("{kind}.{alias}."))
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
    let entry = |(name, value): (&String, &Value)| match value {
        Value::String(text) => Ok((name.clone(), text.clone())),
        Value::Bool(_) | Value::Number(_) => Ok((name.clone(), value.to_string())),
        _ => Err(HttpError::bad_request(format!(
            "the value of {name} must be a string, number or boolean"
        ))),
    };
    let mut values = object.iter().map(entry).collect::<Result<Config, _>>()?;
    if values
        .insert("name".to_owned(), connector.to_owned())
        .is_some_and(|name| name != connector)
    {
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
            edited.changes(&stored)
        };
        assert_eq!(changes("right"), changes("wrong"));
        assert_eq!(changes("right").as_array().unwrap().len(), 2);
        assert_eq!(changes("********"), json!([]));
    }
}
