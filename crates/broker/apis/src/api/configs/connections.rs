//! Validates changed TLS and SASL settings on the broker that they apply to, before the controller accepts them,
//! because they refer to files on that broker. The same goes for the log directories in `cordoned.log.dirs`.

use super::describe_configs::resource;
use crate::Broker;
use crate::authentication::{dynamic_configs, is_of_connections};
use config::{changed_list, words};
use protocol::messages::incremental_alter_configs_request::AlterConfigsResource;
use std::collections::BTreeMap;
use std::path::Path;
use types::{ErrorCode, Refusal};

const CORDONED: &str = "cordoned.log.dirs";
/// The wildcard for all log directories.
const ALL_DIRS: &str = "*";

/// Operations of IncrementalAlterConfigs.
pub(super) const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;

/// Validates a resource's new values, if the resource is this broker.
pub(super) fn check(
    broker: &Broker,
    kind: i8,
    name: &str,
    values: &mut dyn Iterator<Item = (&str, &str)>,
) -> Result<(), Refusal> {
    if kind != resource::BROKER || name != broker.context.node_id.to_string() {
        return Ok(());
    }
    let mut of_connections = BTreeMap::new();
    for (name, value) in values {
        check_cordoned(broker, name, value)?;
        if is_of_connections(name) {
            of_connections.insert(name.to_owned(), value.to_owned());
        }
    }
    tried(broker, &of_connections)
}

/// Validates the values that result from applying incremental changes to this broker's configs.
pub(super) fn check_changes(broker: &Broker, asked: &AlterConfigsResource<'_>) -> Result<(), Refusal> {
    if asked.resource_type != resource::BROKER || *asked.resource_name != broker.context.node_id.to_string() {
        return Ok(());
    }
    let set = asked.configs.iter().filter(|config| [SET, APPEND].contains(&config.config_operation));
    for config in set {
        check_cordoned(broker, &config.name, config.value.as_deref().unwrap_or_default())?;
    }
    if !asked.configs.iter().any(|config| is_of_connections(&config.name)) {
        return Ok(());
    }
    let mut values = dynamic_configs(&broker.context.config, &broker.context.image());
    for change in asked.configs.iter().filter(|config| is_of_connections(&config.name)) {
        let (name, value) = (change.name.to_string(), change.value.as_deref().unwrap_or_default());
        match change.config_operation {
            SET => drop(values.insert(name, value.to_owned())),
            DELETE => drop(values.remove(&name)),
            operation => {
                let now = values.get(&name).map(String::as_str).or_else(|| broker.context.config.value(&name));
                let changed = changed_list(now.unwrap_or_default(), value, operation == APPEND);
                values.insert(name, changed);
            }
        }
    }
    tried(broker, &values)
}

/// Rejects unknown directories in `cordoned.log.dirs`. Otherwise a typo would appear to succeed but cordon nothing.
fn check_cordoned(broker: &Broker, name: &str, value: &str) -> Result<(), Refusal> {
    let is_there =
        |dir: &&str| *dir == ALL_DIRS || broker.context.config.log_dirs.iter().any(|known| known == Path::new(dir));
    match words(value).find(|dir| !is_there(dir)) {
        Some(dir) if name == CORDONED => {
            let why = format!("{CORDONED} contains {dir}, which is not in this broker's log.dirs");
            Err(Refusal::new(ErrorCode::InvalidRequest, why))
        }
        _ => Ok(()),
    }
}

fn tried(broker: &Broker, values: &BTreeMap<String, String>) -> Result<(), Refusal> {
    broker.authentication.check(values).map_err(|why| Refusal::new(ErrorCode::InvalidRequest, why))
}
