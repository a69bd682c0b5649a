//! This node's logger levels as configs (KIP-412). Changes take effect immediately and do not survive a restart.

use protocol::messages::describe_configs_response::DescribeConfigsResourceResult;
use protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use std::borrow::Cow;
use std::collections::BTreeSet;
use telemetry::{LogLevels, ROOT_LOGGER, change_log_levels};
use types::{ErrorCode, NodeId, Refusal};

/// Kafka's config source code for a dynamic logger config.
const DYNAMIC_LOGGER: i8 = 6;
/// The levels that a client may set. The logging library has further levels that Kafka's tools do not know.
const LEVELS: [&str; 6] = ["DEBUG", "ERROR", "FATAL", "INFO", "TRACE", "WARN"];
/// The config operations allowed on a logger.
const SET: i8 = 0;
const DELETE: i8 = 1;

/// Returns every logger that matches `is_wanted`, with its level.
pub(crate) fn describe(
    node: NodeId,
    name: &str,
    is_wanted: impl Fn(&str) -> bool,
) -> Result<Vec<DescribeConfigsResourceResult<'static>>, Refusal> {
    check_node(node, name)?;
    let levels = change_log_levels(|levels| levels.all());
    let wanted = levels.into_iter().filter(|(logger, _)| is_wanted(logger));
    let described = wanted.map(|(logger, level)| DescribeConfigsResourceResult {
        name: Cow::Owned(logger),
        value: Some(Cow::Borrowed(level)),
        config_source: DYNAMIC_LOGGER,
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
) -> Result<Vec<String>, Refusal> {
    check_node(node, &resource.resource_name)?;
    let names: BTreeSet<&str> = resource.configs.iter().map(|config| &*config.name).collect();
    if names.len() != resource.configs.len() {
        return Err(Refusal::new(ErrorCode::InvalidRequest, "duplicate logger name in the request"));
    }
    change_log_levels(|in_force| {
        let mut levels = in_force.clone();
        resource.configs.iter().try_for_each(|config| change(&mut levels, config))?;
        if validate_only {
            return Ok(Vec::new());
        }
        *in_force = levels;
        let all = in_force.all();
        let level = |name: &&str| all.get(*name).or_else(|| all.get(ROOT_LOGGER)).copied().unwrap_or_default();
        Ok(names.iter().map(|name| format!("the log level of {name} is {} now", level(name))).collect())
    })
}

fn change(levels: &mut LogLevels, config: &AlterableConfig<'_>) -> Result<(), Refusal> {
    let refused = |why: String| Refusal::new(ErrorCode::InvalidRequest, why);
    let invalid = |why: String| Refusal::new(ErrorCode::InvalidConfig, why);
    let logger = &*config.name;
    match (config.config_operation, config.value.as_deref()) {
        (SET, None) => Err(refused(format!("a level for {} is missing", telemetry::shown(logger)))),
        (SET, Some(level)) if LEVELS.contains(&level) => {
            levels.set(logger, level).map_err(|error| invalid(error.into()))
        }
        (SET, Some(level)) => {
            let level = telemetry::shown(level);
            Err(invalid(format!("`{level}` is no log level: valid are {}", LEVELS.join(", "))))
        }
        (DELETE, _) if logger == ROOT_LOGGER => levels.unset(logger).map_err(|error| refused(error.into())),
        (DELETE, _) => levels.unset(logger).map_err(|error| invalid(error.into())),
        (operation, _) => Err(refused(format!("operation {operation} is not for a logger: set or delete its level"))),
    }
}

fn check_node(node: NodeId, name: &str) -> Result<(), Refusal> {
    if name.parse() == Ok(node.0) {
        return Ok(());
    }
    let why = format!("this is broker {node}: ask broker `{}` for its loggers", telemetry::shown(name));
    Err(Refusal::new(ErrorCode::InvalidRequest, why))
}
