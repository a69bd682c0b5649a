//! This node's logger levels as configs (KIP-412). Changes take effect immediately and do not survive a restart.

use protocol::messages::describe_configs_response::DescribeConfigsResourceResult;
use protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use std::borrow::Cow;
use std::collections::BTreeSet;
use telemetry::{LogLevels, ROOT_LOGGER, change_log_levels};
use types::{ApiError, ErrorCode, NodeId};

/// Kafka's config source code for a dynamic logger config.
const DYNAMIC_BROKER_LOGGER_CONFIG: i8 = 6;
/// The levels that a client may set. The logging library has further levels that Kafka's tools do not know.
const VALID_LOG_LEVELS: [&str; 6] = ["DEBUG", "ERROR", "FATAL", "INFO", "TRACE", "WARN"];
/// The config operations allowed on a logger.
const OP_TYPE_SET: i8 = 0;
const OP_TYPE_DELETE: i8 = 1;

/// Returns every logger that matches `is_requested`, with its level.
pub(crate) fn describe(
    node: NodeId,
    name: &str,
    is_requested: impl Fn(&str) -> bool,
) -> Result<Vec<DescribeConfigsResourceResult<'static>>, ApiError> {
    check_node(node, name)?;

    let levels = change_log_levels(|levels| levels.effective_levels());
    let requested = levels
        .into_iter()
        .filter(|(logger, _)| is_requested(logger));
    let described = requested.map(|(logger, level)| DescribeConfigsResourceResult {
        name: Cow::Owned(logger),
        value: Some(Cow::Borrowed(level)),
        config_source: DYNAMIC_BROKER_LOGGER_CONFIG,
        documentation: Some(Cow::Borrowed("")),
        ..DescribeConfigsResourceResult::default()
    });
    Ok(described.collect())
}

/// Atomically changes all levels listed in a resource, and returns messages to log.
pub(crate) fn alter(
    node: NodeId,
    resource: &AlterConfigsResource<'_>,
    validate_only: bool,
) -> Result<Vec<String>, ApiError> {
    check_node(node, &resource.resource_name)?;

    let names: BTreeSet<&str> = resource
        .configs
        .iter()
        .map(|config| &*config.name)
        .collect();
    if names.len() != resource.configs.len() {
        return Err(ApiError::new(
            ErrorCode::InvalidRequest,
            "duplicate logger name in the request",
        ));
    }

    // An unsupported operation makes the request invalid, whether or not its loggers exist.
    for config in &resource.configs {
        let operation = config.config_operation;
        if !matches!(operation, OP_TYPE_SET | OP_TYPE_DELETE) {
            let reason =
                format!("operation {operation} is not supported for loggers; use SET or DELETE");
            return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
        }
    }

    change_log_levels(|current_levels| {
        let mut new_levels = current_levels.clone();
        for config in &resource.configs {
            apply_level_change(&mut new_levels, config)?;
        }

        if validate_only {
            return Ok(Vec::new());
        }

        *current_levels = new_levels;
        Ok(describe_level_changes(current_levels, &names))
    })
}

/// Returns one message for each of the changed `loggers`, with the level that now applies to it.
fn describe_level_changes(levels: &LogLevels, loggers: &BTreeSet<&str>) -> Vec<String> {
    let effective_levels = levels.effective_levels();
    let root_level = effective_levels
        .get(ROOT_LOGGER)
        .copied()
        .unwrap_or_default();

    let mut messages = Vec::new();
    for &logger in loggers {
        let level = effective_levels.get(logger).copied().unwrap_or(root_level);
        messages.push(format!("set the log level of {logger} to {level}"));
    }

    messages
}

/// Applies one change, whose operation is SET or DELETE.
fn apply_level_change(
    levels: &mut LogLevels,
    config: &AlterableConfig<'_>,
) -> Result<(), ApiError> {
    let logger = &*config.name;

    if config.config_operation == OP_TYPE_DELETE {
        let code = if logger == ROOT_LOGGER {
            ErrorCode::InvalidRequest
        } else {
            ErrorCode::InvalidConfig
        };
        return levels
            .unset(logger)
            .map_err(|error| ApiError::new(code, String::from(error)));
    }

    let Some(level) = config.value.as_deref() else {
        let logger = telemetry::truncate_and_escape(logger);
        let reason = format!("no log level given for logger {logger}");
        return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
    };

    if !VALID_LOG_LEVELS.contains(&level) {
        let level = telemetry::truncate_and_escape(level);
        let valid_levels = VALID_LOG_LEVELS.join(", ");
        let reason = format!("invalid log level `{level}`; valid levels are {valid_levels}");
        return Err(ApiError::new(ErrorCode::InvalidConfig, reason));
    }

    levels
        .set(logger, level)
        .map_err(|error| ApiError::new(ErrorCode::InvalidConfig, String::from(error)))
}

fn check_node(node: NodeId, name: &str) -> Result<(), ApiError> {
    if name.parse() == Ok(node.0) {
        return Ok(());
    }

    let reason = format!(
        "this is broker {node}; send the request for the loggers of broker `{}` to that broker",
        telemetry::truncate_and_escape(name)
    );
    Err(ApiError::new(ErrorCode::InvalidRequest, reason))
}

#[cfg(test)]
mod tests {
    use super::{AlterConfigsResource, AlterableConfig, ErrorCode, NodeId, alter};

    #[test]
    fn unsupported_operation_is_reported_before_an_unknown_logger() {
        let change = |name: &'static str, config_operation| AlterableConfig {
            name: name.into(),
            config_operation,
            value: Some("INFO".into()),
            ..AlterableConfig::default()
        };
        let configs = vec![change("kafka.server", 0), change("kafka.network", 2)];
        let resource = AlterConfigsResource {
            resource_name: "1".into(),
            configs,
            ..AlterConfigsResource::default()
        };
        assert_eq!(
            alter(NodeId(1), &resource, true).map_err(|error| error.code),
            Err(ErrorCode::InvalidRequest)
        );
    }
}
