//! `thalweg config`.

use crate::cmd::unimplemented_configs;
use crate::invalid_value::InvalidValue;
use clap::{Args, Subcommand};
use cli_common::examples;
use cli_common::options::{ConnectionArgs, OutputFormat};
use cli_common::output::{self, Failure};
use cli_common::units::{annotate_config_value, parse_config};
use client::{Admin, ConfigResource};
use serde_json::json;
use std::collections::BTreeMap;

#[derive(Subcommand)]
pub(crate) enum ConfigCommand {
    /// Show configs
    #[command(aliases = ["describe", "list", "ls", "show"], after_help = examples!(
        "thalweg config get --topic rides",
        "thalweg config get --topic rides retention.ms",
        "thalweg config get --broker 1 --all",
    ))]
    Get {
        #[command(flatten)]
        resource: ConfigResourceArgs,
        /// Config names [default: all that are explicitly set]
        name: Vec<String>,
        /// Include configs that have their default value
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Change configs
    #[command(alias = "alter", after_help = examples!(
        "thalweg config set --topic rides retention.ms=7d retention.bytes=10GiB",
        "thalweg config set --topic rides --unset retention.ms",
        "thalweg config set --broker default log.retention.ms=1d",
        "thalweg config set --broker-loggers 1 thalweg_server=debug",
        "thalweg config set --client-metrics all metrics=org.apache.kafka.consumer. interval.ms=10000",
    ))]
    Set {
        #[command(flatten)]
        resource: ConfigResourceArgs,
        /// Configs and their values; durations and sizes take units, such as 7d and 10GiB
        #[arg(value_name = "NAME=VALUE", value_parser = parse_config)]
        set: Vec<(String, String)>,
        /// Reset a config to its default; may be repeated
        #[arg(long, value_name = "NAME")]
        unset: Vec<String>,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
}

#[derive(Args)]
#[group(required = true, multiple = false)]
pub(crate) struct ConfigResourceArgs {
    /// Configs of this topic
    #[arg(long)]
    topic: Option<String>,
    /// Configs of this broker ID, or `default` for all brokers
    #[arg(long, value_name = "ID|default", value_parser = parse_broker_arg)]
    broker: Option<BrokerIdOrDefault>,
    /// Configs of this group
    #[arg(long)]
    group: Option<String>,
    /// Log levels of this broker ID: each config is a logger, such as root or server, and its value is the level
    #[arg(long, value_name = "ID")]
    broker_loggers: Option<i32>,
    /// Configs of this client metrics subscription: `metrics`, `interval.ms` and `match`
    #[arg(long, value_name = "NAME")]
    client_metrics: Option<String>,
}

#[derive(Clone, Copy)]
struct BrokerIdOrDefault(Option<i32>);

fn parse_broker_arg(text: &str) -> Result<BrokerIdOrDefault, InvalidValue> {
    match text {
        "default" => Ok(BrokerIdOrDefault(None)),
        id => id
            .parse()
            .map(|id| BrokerIdOrDefault(Some(id)))
            .map_err(|_| InvalidValue::Broker {
                text: text.to_owned(),
            }),
    }
}

impl ConfigResourceArgs {
    fn to_config_resource(&self) -> Result<ConfigResource, Failure> {
        let named = [
            self.topic.clone().map(ConfigResource::Topic),
            self.broker
                .map(|BrokerIdOrDefault(id)| ConfigResource::Broker(id)),
            self.group.clone().map(ConfigResource::Group),
            self.broker_loggers.map(ConfigResource::BrokerLoggers),
            self.client_metrics
                .clone()
                .map(ConfigResource::ClientMetrics),
        ];
        named.into_iter().flatten().next().ok_or_else(|| {
            Failure::msg("no resource specified: use --topic, --broker, --group, --broker-loggers or --client-metrics")
        })
    }
}

impl ConfigCommand {
    pub(crate) fn connection(&self) -> &ConnectionArgs {
        match self {
            ConfigCommand::Get { connection, .. } | ConfigCommand::Set { connection, .. } => {
                connection
            }
        }
    }
}

pub(crate) async fn run(command: ConfigCommand) -> Result<(), Failure> {
    let format = command.connection().output;
    let admin = Admin::new(command.connection().connect().await?);

    match command {
        ConfigCommand::Get {
            resource,
            name,
            all,
            ..
        } => print_configs(&admin, &resource.to_config_resource()?, &name, all, format).await,
        ConfigCommand::Set {
            resource,
            set,
            unset,
            ..
        } => {
            let resource = resource.to_config_resource()?;
            set_configs(&admin, &resource, config_changes(set, unset), format).await
        }
    }
}

/// Merges the configs to set and to unset into one map, in which `None` unsets a config. Unsetting takes precedence.
pub(super) fn config_changes<V>(
    set: Vec<(String, V)>,
    unset: Vec<String>,
) -> BTreeMap<String, Option<V>> {
    let mut changes = BTreeMap::new();
    for (name, value) in set {
        changes.insert(name, Some(value));
    }
    for name in unset {
        changes.insert(name, None);
    }
    changes
}

async fn set_configs(
    admin: &Admin,
    resource: &ConfigResource,
    mut changes: BTreeMap<String, Option<String>>,
    format: OutputFormat,
) -> Result<(), Failure> {
    if changes.is_empty() {
        return Err(Failure::msg(
            "nothing to change: specify NAME=VALUE or --unset NAME",
        ));
    }

    // Brokers accept log levels only in uppercase.
    if matches!(resource, ConfigResource::BrokerLoggers(_)) {
        for level in changes.values_mut().flatten() {
            level.make_ascii_uppercase();
        }
    }
    alter_configs(admin, resource, &changes).await?;

    match format {
        OutputFormat::Json => output::print_json_line(
            &json!({"resource": resource.to_string(), "changed": changes.len()}),
        ),
        OutputFormat::Text => output::print_line(format_args!(
            "changed {} of {resource}",
            output::format_count(changes.len(), "config")
        )),
    }
}

/// Alters configs and warns about any that have no effect.
pub(crate) async fn alter_configs(
    admin: &Admin,
    resource: &ConfigResource,
    changes: &BTreeMap<String, Option<String>>,
) -> Result<(), Failure> {
    admin.alter_configs(resource, changes).await?;
    let set = changes
        .iter()
        .filter_map(|(name, value)| Some((&**name, value.as_deref()?)));
    unimplemented_configs::warn_if_unimplemented(admin, resource, set).await
}

/// Prints the named configs. With no names, prints those that differ from the built-in default, or all of them.
async fn print_configs(
    admin: &Admin,
    resource: &ConfigResource,
    names: &[String],
    include_defaults: bool,
    format: OutputFormat,
) -> Result<(), Failure> {
    let mut entries = admin.describe_configs(resource).await?;
    for name in names {
        if !entries.iter().any(|entry| entry.name == *name) {
            return Err(Failure::msg(format!("{resource} has no config {name}")));
        }
    }

    if !names.is_empty() {
        entries.retain(|entry| names.contains(&entry.name));
    } else if !include_defaults {
        entries.retain(|entry| !entry.source.is_default());
    }

    if format == OutputFormat::Json {
        for entry in entries {
            output::print_json_line(&json!({
                "name": entry.name, "value": entry.value, "source": entry.source.name(),
                "read_only": entry.read_only, "sensitive": entry.sensitive,
            }))?;
        }
        return Ok(());
    }

    if entries.is_empty() {
        output::print_empty_notice(
            format,
            &format!("no configs are set for {resource}; use --all to show inherited values"),
        );
        return Ok(());
    }
    let rows: Vec<Vec<String>> = entries.iter().map(config_row).collect();
    output::print_table(&["NAME", "VALUE", "SOURCE"], &rows)
}

fn config_row(entry: &client::ConfigEntry) -> Vec<String> {
    let value = if entry.sensitive {
        "(hidden)"
    } else {
        entry.value.as_deref().unwrap_or("(not set)")
    };
    vec![
        entry.name.clone(),
        annotate_config_value(&entry.name, value),
        entry.source.name().to_owned(),
    ]
}
