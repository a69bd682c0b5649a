//! `thalweg quota`.

use crate::invalid_value::InvalidValue;
use clap::{Args, Subcommand};
use cli_common::examples;
use cli_common::options::{ConnectionArgs, OutputFormat};
use cli_common::output::{self, Failure};
use cli_common::units::{annotate_config_value, parse_config};
use client::{Admin, QuotaEntity};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use user_input::rules::check_quota_entity;

/// The name that selects the default quota entity. A default quota applies to every client that has no quota of its
/// own.
const DEFAULT_ENTITY_NAME: &str = "default";
/// The way to write the user or client ID whose name is `default`.
const QUOTED_DEFAULT: &str = "\"default\"";

#[derive(Subcommand)]
pub(crate) enum QuotaCommand {
    /// Show all quotas
    #[command(aliases = ["ls", "describe", "show", "get"], after_help = examples!("thalweg quota list"))]
    List {
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Set quotas: producer_byte_rate, consumer_byte_rate, request_percentage, controller_mutation_rate, and
    /// connection_creation_rate for an IP address
    #[command(alias = "alter", after_help = examples!(
        "thalweg quota set --user alice producer_byte_rate=1MiB consumer_byte_rate=5MB",
        "thalweg quota set --user default --client-id default request_percentage=50",
        "thalweg quota set --ip 10.0.0.1 connection_creation_rate=5",
        "thalweg quota set --user alice --unset producer_byte_rate",
    ))]
    Set {
        #[command(flatten)]
        entity: QuotaEntityArgs,
        /// Quotas to set, as per-second rates; byte rates take units, such as 10MiB
        #[arg(value_name = "NAME=VALUE", value_parser = parse_name_number)]
        set: Vec<(String, f64)>,
        /// Remove a quota; may be repeated
        #[arg(long, value_name = "NAME")]
        unset: Vec<String>,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
}

/// The clients that a quota applies to. The name `default` means every client that has no quota of its own.
#[derive(Args)]
#[group(required = true, multiple = true)]
pub(crate) struct QuotaEntityArgs {
    /// Apply to this user
    #[arg(long, value_name = "NAME|default")]
    user: Option<String>,
    /// Apply to this client ID
    #[arg(long, value_name = "ID|default")]
    client_id: Option<String>,
    /// Apply to this IP address
    #[arg(long, value_name = "ADDRESS|default", conflicts_with_all = ["user", "client_id"])]
    ip: Option<String>,
}

/// Returns the entity with these parts, in which the name `default` selects the default entity.
pub(super) fn quota_entity(
    user: Option<String>,
    client_id: Option<String>,
    ip: Option<String>,
) -> QuotaEntity {
    let mut entity = Vec::new();
    for (kind, name) in [("user", user), ("client-id", client_id), ("ip", ip)] {
        match name {
            Some(name) if name == DEFAULT_ENTITY_NAME => entity.push((kind.to_owned(), None)),
            Some(name) if name == QUOTED_DEFAULT => {
                entity.push((kind.to_owned(), Some(DEFAULT_ENTITY_NAME.to_owned())))
            }
            Some(name) => entity.push((kind.to_owned(), Some(name))),
            None => {}
        }
    }
    entity
}

fn parse_name_number(text: &str) -> Result<(String, f64), InvalidValue> {
    let (name, value) = parse_config(text)?;
    let value = value.trim().parse().map_err(|_| InvalidValue::Quota {
        text: text.to_owned(),
    })?;
    Ok((name, value))
}

impl QuotaCommand {
    pub(crate) fn connection(&self) -> &ConnectionArgs {
        match self {
            QuotaCommand::List { connection } | QuotaCommand::Set { connection, .. } => connection,
        }
    }
}

pub(crate) async fn run(command: QuotaCommand) -> Result<(), Failure> {
    let format = command.connection().output;
    let admin = Admin::new(command.connection().connect().await?);

    match command {
        QuotaCommand::List { .. } => list_quotas(&admin, format).await,
        QuotaCommand::Set {
            entity, set, unset, ..
        } => {
            let changes = super::config::config_changes(set, unset);
            let entity = quota_entity(entity.user, entity.client_id, entity.ip);
            set_quotas(&admin, &entity, &changes, format).await
        }
    }
}

async fn set_quotas(
    admin: &Admin,
    entity: &QuotaEntity,
    changes: &BTreeMap<String, Option<f64>>,
    format: OutputFormat,
) -> Result<(), Failure> {
    if changes.is_empty() {
        return Err(Failure::msg(
            "nothing to change: specify NAME=VALUE or --unset NAME",
        ));
    }

    // A stored quota that cannot match must remain removable.
    if changes.values().any(Option::is_some) {
        check_quota_entity(entity)
            .map_err(|error| Failure::msg(format!("the quota would never apply: {error}")))?;
    }

    let absent = absent_removals(admin, entity, changes).await;
    admin.alter_quotas(entity, changes).await?;
    for name in &absent {
        output::print_warning(format!("{name} was not set for {}", format_entity(entity)));
    }

    let changed = changes.len() - absent.len();
    match format {
        OutputFormat::Json => output::print_json_line(&json!({ "changed": changed })),
        OutputFormat::Text => output::print_line(format_args!(
            "changed {changed} quotas for {}",
            format_entity(entity)
        )),
    }
}

/// Returns the names of the quotas that `changes` removes although `entity` does not have them.
async fn absent_removals<'c>(
    admin: &Admin,
    entity: &QuotaEntity,
    changes: &'c BTreeMap<String, Option<f64>>,
) -> Vec<&'c String> {
    if changes.values().all(Option::is_some) {
        return Vec::new();
    }
    // A user may have the permission to alter quotas without that to describe them.
    let Ok(quotas) = admin.quotas().await else {
        return Vec::new();
    };

    let is_set = |name: &String| {
        quotas.iter().any(|(other, values)| {
            let is_same =
                other.len() == entity.len() && other.iter().all(|part| entity.contains(part));
            is_same && values.contains_key(name)
        })
    };
    changes
        .iter()
        .filter(|(name, value)| value.is_none() && !is_set(name))
        .map(|(name, _)| name)
        .collect()
}

pub(super) fn format_entity(entity: &QuotaEntity) -> String {
    let part = |(kind, name): &(String, Option<String>)| match name.as_deref() {
        None => format!("{kind} {DEFAULT_ENTITY_NAME}"),
        Some(DEFAULT_ENTITY_NAME) => format!("{kind} {QUOTED_DEFAULT}"),
        Some(name) => format!("{kind} {name}"),
    };
    entity.iter().map(part).collect::<Vec<_>>().join(", ")
}

async fn list_quotas(admin: &Admin, format: OutputFormat) -> Result<(), Failure> {
    let quotas = admin.quotas().await?;

    if format == OutputFormat::Json {
        for (entity, values) in &quotas {
            let entity_json: Map<String, Value> = entity
                .iter()
                .map(|(kind, name)| (kind.clone(), json!(name)))
                .collect();
            output::print_json_line(&json!({ "entity": entity_json, "quotas": values }))?;
        }
        return Ok(());
    }

    if quotas.is_empty() {
        output::print_empty_notice(format, "no quotas are set");
        return Ok(());
    }

    let mut rows = Vec::new();
    for (entity, values) in &quotas {
        for (name, value) in values {
            let value = annotate_config_value(name, &value.to_string());
            rows.push(vec![format_entity(entity), name.clone(), value]);
        }
    }
    output::print_table(&["ENTITY", "QUOTA", "PER SECOND"], &rows)
}

#[cfg(test)]
mod tests {
    use super::{format_entity, quota_entity};

    #[test]
    fn user_named_default_differs_from_the_default() {
        for (written, name) in [("default", None), ("\"default\"", Some("default"))] {
            let entity = quota_entity(Some(written.to_owned()), None, None);

            assert_eq!(entity[0].1.as_deref(), name);
            assert_eq!(format_entity(&entity), format!("user {written}"));
        }
    }
}
