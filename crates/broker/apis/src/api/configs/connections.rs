//! Validates changes to TLS settings, SASL settings and `cordoned.log.dirs` before they are sent to the controller.
//! Only the affected broker can validate these settings, because they refer to its local files and directories.

use super::describe_configs::resource;
use crate::Broker;
use crate::authentication::dynamic_configs;
use config::{append_or_subtract, is_security_config, list_items};
use protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use std::collections::BTreeMap;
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
    resource_type: i8,
    resource_name: &str,
    values: &[(&str, &str)],
) -> Result<(), ApiError> {
    if !is_this_broker(broker, resource_type, resource_name) {
        return Ok(());
    }

    let mut security_configs = BTreeMap::new();
    for &(name, value) in values {
        check_cordoned(broker, name, value)?;
        if is_security_config(name) {
            security_configs.insert(name.to_owned(), value.to_owned());
        }
    }

    validate_security_configs(broker, &security_configs)
}

/// Validates the values that result from applying incremental changes to this broker's configs.
pub(super) fn validate_changes(
    broker: &Broker,
    resource: &AlterConfigsResource<'_>,
) -> Result<(), ApiError> {
    if !is_this_broker(broker, resource.resource_type, &resource.resource_name) {
        return Ok(());
    }

    for change in &resource.configs {
        if matches!(change.config_operation, OP_TYPE_SET | OP_TYPE_APPEND) {
            let value = change.value.as_deref().unwrap_or_default();
            check_cordoned(broker, &change.name, value)?;
        }
    }

    let security_changes: Vec<_> = resource
        .configs
        .iter()
        .filter(|change| is_security_config(&change.name))
        .collect();
    if security_changes.is_empty() {
        return Ok(());
    }

    let mut values = dynamic_configs(&broker.context.config, &broker.context.image());
    for change in security_changes {
        apply_change(broker, &mut values, change);
    }

    validate_security_configs(broker, &values)
}

fn is_this_broker(broker: &Broker, resource_type: i8, resource_name: &str) -> bool {
    resource_type == resource::BROKER && resource_name == broker.context.node_id.to_string()
}

/// Applies one change to the dynamic configs in `values`. An append or subtract on a config that has no dynamic value
/// starts from the broker's static value.
fn apply_change(
    broker: &Broker,
    values: &mut BTreeMap<String, String>,
    change: &AlterableConfig<'_>,
) {
    let name = change.name.to_string();
    let value = change.value.as_deref().unwrap_or_default();

    match change.config_operation {
        OP_TYPE_SET => {
            values.insert(name, value.to_owned());
        }
        OP_TYPE_DELETE => {
            values.remove(&name);
        }
        list_operation => {
            let current = match values.get(&name) {
                Some(dynamic_value) => dynamic_value.as_str(),
                None => broker.context.config.value(&name).unwrap_or_default(),
            };

            let is_append = list_operation == OP_TYPE_APPEND;
            let changed = append_or_subtract(current, value, is_append);
            values.insert(name, changed);
        }
    }
}

/// Rejects unknown directories in `cordoned.log.dirs`. Otherwise a typo would appear to succeed but cordon nothing.
fn check_cordoned(broker: &Broker, name: &str, value: &str) -> Result<(), ApiError> {
    if name != CORDONED_LOG_DIRS_CONFIG {
        return Ok(());
    }

    let partitions = &broker.replica_manager.partitions;
    for dir in list_items(value) {
        let is_valid = dir == ALL_LOG_DIRS || partitions.dir_index_by_path(dir).is_some();
        if !is_valid {
            let reason = format!(
                "{CORDONED_LOG_DIRS_CONFIG} contains {dir}, which is not in this broker's log.dirs"
            );
            return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
        }
    }

    Ok(())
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
