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
    let mut operations = resource
        .configs
        .iter()
        .map(|config| config.config_operation);
    if let Some(operation) =
        operations.find(|operation| ![OP_TYPE_SET, OP_TYPE_DELETE].contains(operation))
    {
        let reason =
            format!("operation {operation} is not supported for loggers; use SET or DELETE");
        return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
    }
    change_log_levels(|in_force| {
        let mut levels = in_force.clone();
        resource
            .configs
            .iter()
            .try_for_each(|config| apply_level_change(&mut levels, config))?;
        if validate_only {
            return Ok(Vec::new());
        }
        *in_force = levels;
        let all = in_force.effective_levels();
        let level = |name: &&str| {
            all.get(*name)
                .or_else(|| all.get(ROOT_LOGGER))
                .copied()
                .unwrap_or_default()
        };
        Ok(names
            .iter()
            .map(|name| format!("set the log level of {name} to {}", level(name)))
            .collect())
    })
}

/// Applies one change, whose operation is SET or DELETE.
fn apply_level_change(
    levels: &mut LogLevels,
    config: &AlterableConfig<'_>,
) -> Result<(), ApiError> {
    let invalid_request = |reason: String| ApiError::new(ErrorCode::InvalidRequest, reason);
    let invalid = |reason: String| ApiError::new(ErrorCode::InvalidConfig, reason);
    let logger = &*config.name;
    match (config.config_operation, config.value.as_deref()) {
        (OP_TYPE_SET, None) => Err(invalid_request(format!(
            "no log level given for logger {}",
            telemetry::truncate_and_escape(logger)
        ))),
        (OP_TYPE_SET, Some(level)) if VALID_LOG_LEVELS.contains(&level) => levels
            .set(logger, level)
            .map_err(|error| invalid(error.into())),
        (OP_TYPE_SET, Some(level)) => {
            let level = telemetry::truncate_and_escape(level);
            Err(invalid(format!(
                "invalid log level `{level}`; valid levels are {}",
                VALID_LOG_LEVELS.join(", ")
            )))
        }
        _ if logger == ROOT_LOGGER => levels
            .unset(logger)
            .map_err(|error| invalid_request(error.into())),
        _ => levels.unset(logger).map_err(|error| invalid(error.into())),
    }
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
