//! Validates changes to TLS settings, SASL settings and `cordoned.log.dirs` before they are sent to the controller.
//! Only the affected broker can validate these settings, because they refer to its local files and directories.

use super::describe_configs::resource;
use crate::Broker;
use crate::authentication::{dynamic_configs, is_security_config};
use config::{append_or_subtract, list_items};
use protocol::messages::incremental_alter_configs_request::AlterConfigsResource;
use std::collections::BTreeMap;
use std::path::Path;
use types::{ApiError, ErrorCode};

const CORDONED_LOG_DIRS_CONFIG: &str = "cordoned.log.dirs";
/// The wildcard for all log directories.
const ALL_LOG_DIRS: &str = "*";

/// The operation codes of IncrementalAlterConfigs.
pub(super) const OP_TYPE_SET: i8 = 0;
const OP_TYPE_DELETE: i8 = 1;
const OP_TYPE_APPEND: i8 = 2;

/// Validates a resource's new values, if the resource is this broker.
pub(super) fn validate_broker_configs(
    broker: &Broker,
    kind: i8,
    name: &str,
    values: &mut dyn Iterator<Item = (&str, &str)>,
) -> Result<(), ApiError> {
    if kind != resource::BROKER || name != broker.context.node_id.to_string() {
        return Ok(());
    }
    let mut of_connections = BTreeMap::new();
    for (name, value) in values {
        check_cordoned(broker, name, value)?;
        if is_security_config(name) {
            of_connections.insert(name.to_owned(), value.to_owned());
        }
    }
    validate_security_configs(broker, &of_connections)
}

/// Validates the values that result from applying incremental changes to this broker's configs.
pub(super) fn validate_changes(
    broker: &Broker,
    resource: &AlterConfigsResource<'_>,
) -> Result<(), ApiError> {
    if resource.resource_type != resource::BROKER
        || *resource.resource_name != broker.context.node_id.to_string()
    {
        return Ok(());
    }
    let set = resource
        .configs
        .iter()
        .filter(|config| [OP_TYPE_SET, OP_TYPE_APPEND].contains(&config.config_operation));
    for config in set {
        check_cordoned(
            broker,
            &config.name,
            config.value.as_deref().unwrap_or_default(),
        )?;
    }
    if !resource
        .configs
        .iter()
        .any(|config| is_security_config(&config.name))
    {
        return Ok(());
    }
    let mut values = dynamic_configs(&broker.context.config, &broker.context.image());
    for change in resource
        .configs
        .iter()
        .filter(|config| is_security_config(&config.name))
    {
        let (name, value) = (
            change.name.to_string(),
            change.value.as_deref().unwrap_or_default(),
        );
        match change.config_operation {
            OP_TYPE_SET => drop(values.insert(name, value.to_owned())),
            OP_TYPE_DELETE => drop(values.remove(&name)),
            operation => {
                let now = values
                    .get(&name)
                    .map(String::as_str)
                    .or_else(|| broker.context.config.value(&name));
                let changed =
                    append_or_subtract(now.unwrap_or_default(), value, operation == OP_TYPE_APPEND);
                values.insert(name, changed);
            }
        }
    }
    validate_security_configs(broker, &values)
}

/// Rejects unknown directories in `cordoned.log.dirs`. Otherwise a typo would appear to succeed but cordon nothing.
fn check_cordoned(broker: &Broker, name: &str, value: &str) -> Result<(), ApiError> {
    let is_log_dir = |dir: &&str| {
        *dir == ALL_LOG_DIRS
            || broker
                .context
                .config
                .log_dirs
                .iter()
                .any(|known| known == Path::new(dir))
    };
    match list_items(value).find(|dir| !is_log_dir(dir)) {
        Some(dir) if name == CORDONED_LOG_DIRS_CONFIG => {
            let reason = format!(
                "{CORDONED_LOG_DIRS_CONFIG} contains {dir}, which is not in this broker's log.dirs"
            );
            Err(ApiError::new(ErrorCode::InvalidRequest, reason))
        }
        _ => Ok(()),
    }
}

fn validate_security_configs(
    broker: &Broker,
    values: &BTreeMap<String, String>,
) -> Result<(), ApiError> {
    broker
        .authentication
        .validate_config_changes(values)
        .map_err(|reason| ApiError::new(ErrorCode::InvalidRequest, reason))
}
