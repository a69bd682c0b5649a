//! `kafka-configs`, for topics, brokers, users and clients.
//!
//! The value of `--add-config` can hold a password, so no error quotes it.

use crate::cmd::config::{alter_configs, config_changes};
use crate::cmd::user::parse_mechanism;
use auth::{ITERATIONS_MIN, ScramHash};
use clap::{ArgGroup, Args, ValueEnum};
use cli_common::output::{Failure, print_line};
use client::{Admin, ConfigEntry, ConfigResource, ErrorCode, QuotaEntity};
use std::collections::BTreeMap;
use std::num::NonZeroU32;

/// The name that `--entity-default` adds to the entity names. Kafka does not allow an empty name.
const DEFAULT_NAME: &str = "";

#[derive(Args)]
#[command(group = ArgGroup::new("action").required(true))]
#[command(group = ArgGroup::new("changes").multiple(true).conflicts_with("describe"))]
pub(super) struct ConfigsArgs {
    /// Change configs
    #[arg(long, group = "action", requires = "changes")]
    alter: bool,
    /// Show configs
    #[arg(long, group = "action")]
    describe: bool,
    /// Include the inherited configs of topics and brokers
    #[arg(long, conflicts_with = "alter")]
    all: bool,
    /// The entity type; repeat it to combine users and clients
    #[arg(long, value_enum, required = true)]
    entity_type: Vec<EntityType>,
    /// The name for each entity type, in the same order; empty for the default entity
    #[arg(long)]
    entity_name: Vec<String>,
    /// Configs to set, as NAME=VALUE,NAME=[VALUE,VALUE]
    #[arg(long, group = "changes")]
    add_config: Option<String>,
    /// Configs to delete
    #[arg(long, group = "changes", value_delimiter = ',')]
    delete_config: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum EntityType {
    Topics,
    Brokers,
    Users,
    Clients,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum InvalidConfigs {
    #[error("--add-config must have the form NAME=VALUE,NAME=[VALUE,VALUE]")]
    Syntax,
    #[error("{0} is in both --add-config and --delete-config")]
    AddedAndDeleted(String),
    #[error(
        "a SCRAM credential must have the form [password=TEXT] or [iterations=N,password=TEXT]"
    )]
    Credential,
    #[error("a SCRAM credential needs one user name, and cannot be altered together with quotas")]
    CredentialEntity,
    #[error("the value of {0} must be a number")]
    Quota(String),
    #[error(
        "specify one entity type, or users and clients, and a name or --entity-default for each"
    )]
    Entity,
}

/// New values by config name, in which `None` deletes a config.
type Changes = BTreeMap<String, Option<String>>;

pub(super) async fn run(admin: &Admin, args: &ConfigsArgs) -> Result<(), Failure> {
    use EntityType::{Brokers, Clients, Topics, Users};

    let types = &args.entity_type[..];
    let names = &args.entity_name[..];
    let is_known = matches!(types, [_] | [Users, Clients] | [Clients, Users]);
    let selects_all = args.describe && names.is_empty();
    if !is_known || (names.len() != types.len() && !selects_all) {
        return Err(InvalidConfigs::Entity.into());
    }

    let has_quotas = !matches!(types, [Topics | Brokers]);
    if !args.alter {
        if has_quotas {
            return describe_quotas_and_credentials(admin, types, names).await;
        }
        for resource in resources(admin, types[0], names.first()).await? {
            describe_resource(admin, &resource, args.all).await?;
        }
        return Ok(());
    }

    let added = args.add_config.as_deref().unwrap_or_default();
    let changes = parse_changes(added, &args.delete_config)?;
    if has_quotas {
        alter_quotas_or_credentials(admin, &quota_entity(types, names), &changes).await?;
    } else {
        alter_configs(admin, &resource(types[0], &names[0])?, &changes).await?;
    }
    print_completed(types[types.len() - 1], &names[names.len() - 1])
}

fn print_completed(entity_type: EntityType, name: &str) -> Result<(), Failure> {
    let noun = match entity_type {
        EntityType::Topics => "topic",
        EntityType::Brokers => "broker",
        EntityType::Users => "user",
        EntityType::Clients => "client",
    };

    if name == DEFAULT_NAME {
        print_line(format_args!(
            "Completed updating default config for {noun}s in the cluster."
        ))
    } else {
        print_line(format_args!("Completed updating config for {noun} {name}."))
    }
}

/// Parses the values of `--add-config` and `--delete-config`.
fn parse_changes(added: &str, deleted: &[String]) -> Result<Changes, InvalidConfigs> {
    let added = parse_configs(added)?;
    let deleted: Vec<String> = deleted.iter().map(|name| name.trim().to_owned()).collect();

    if let Some((name, _)) = added.iter().find(|(name, _)| deleted.contains(name)) {
        return Err(InvalidConfigs::AddedAndDeleted(name.clone()));
    }
    Ok(config_changes(added, deleted))
}

/// Parses `NAME=VALUE,NAME=[VALUE,VALUE]`, and removes the brackets.
fn parse_configs(text: &str) -> Result<Vec<(String, String)>, InvalidConfigs> {
    let mut configs = Vec::new();
    let mut rest = text.trim();
    while !rest.is_empty() {
        let (name, tail) = rest.split_once('=').ok_or(InvalidConfigs::Syntax)?;
        let (value, tail) = match tail.trim_start().strip_prefix('[') {
            Some(list) => split_list(list).ok_or(InvalidConfigs::Syntax)?,
            None => tail.split_once(',').unwrap_or((tail, "")),
        };
        if name.trim().is_empty() || name.contains(',') {
            return Err(InvalidConfigs::Syntax);
        }

        configs.push((name.trim().to_owned(), value.trim().to_owned()));
        rest = tail.trim();
    }
    Ok(configs)
}

/// Splits the text after an opening bracket into the list and the configs that follow it.
fn split_list(text: &str) -> Option<(&str, &str)> {
    match text.split_once("],") {
        Some(parts) => Some(parts),
        None => Some((text.strip_suffix(']')?, "")),
    }
}

/// Parses `password=TEXT` with an optional `iterations=N`.
fn parse_credential(text: &str) -> Result<(&str, NonZeroU32), InvalidConfigs> {
    let mut password = None;
    let mut iterations = NonZeroU32::new(ITERATIONS_MIN.unsigned_abs());
    for part in text.split(',') {
        match part.trim_start().split_once('=') {
            Some(("password", value)) if !value.is_empty() => password = Some(value),
            Some(("iterations", value)) => iterations = value.parse().ok(),
            _ => return Err(InvalidConfigs::Credential),
        }
    }
    password.zip(iterations).ok_or(InvalidConfigs::Credential)
}

fn resource(entity_type: EntityType, name: &str) -> Result<ConfigResource, Failure> {
    if entity_type == EntityType::Topics {
        return Ok(ConfigResource::Topic(name.to_owned()));
    }
    if name == DEFAULT_NAME {
        return Ok(ConfigResource::Broker(None));
    }

    let id = name
        .parse()
        .map_err(|_| Failure::msg(format!("the broker ID {name} is not a number")))?;
    Ok(ConfigResource::Broker(Some(id)))
}

/// Returns the named topic or broker, or all of them.
async fn resources(
    admin: &Admin,
    entity_type: EntityType,
    name: Option<&String>,
) -> Result<Vec<ConfigResource>, Failure> {
    if let Some(name) = name {
        return Ok(vec![resource(entity_type, name)?]);
    }

    if entity_type == EntityType::Topics {
        let topics = admin.list_topics().await?.into_iter();
        return Ok(topics
            .map(|topic| ConfigResource::Topic(topic.name))
            .collect());
    }

    let metadata = admin.client().metadata();
    let ids = metadata.brokers.keys().copied().map(Some);
    Ok(ids.chain([None]).map(ConfigResource::Broker).collect())
}

async fn describe_resource(
    admin: &Admin,
    resource: &ConfigResource,
    includes_inherited: bool,
) -> Result<(), Failure> {
    let entries = match (admin.describe_configs(resource).await, resource) {
        (Err(error), ConfigResource::Topic(name))
            if error.code() == Some(ErrorCode::UnknownTopicOrPartition) =>
        {
            return print_line(format_args!(
                "The topic '{name}' doesn't exist and doesn't have dynamic config."
            ));
        }
        (entries, _) => entries?,
    };

    if *resource == ConfigResource::Broker(None) {
        print_line("Default configs for brokers in the cluster are:")?;
    } else if includes_inherited {
        print_line(format_args!("All configs for {resource} are:"))?;
    } else {
        print_line(format_args!("Dynamic configs for {resource} are:"))?;
    }

    for entry in &entries {
        if includes_inherited || entry.source.is_set_on(resource) {
            print_line(format_entry(entry))?;
        }
    }
    Ok(())
}

fn format_entry(entry: &ConfigEntry) -> String {
    let mut synonyms = Vec::new();
    for synonym in &entry.synonyms {
        let source = synonym.source.name();
        let value = synonym.value.as_deref().unwrap_or("null");
        synonyms.push(format!("{source}:{}={value}", synonym.name));
    }

    format!(
        "  {}={} sensitive={} synonyms={{{}}}",
        entry.name,
        entry.value.as_deref().unwrap_or("null"),
        entry.sensitive,
        synonyms.join(", ")
    )
}

fn quota_entity_type(entity_type: EntityType) -> &'static str {
    if entity_type == EntityType::Users {
        "user"
    } else {
        "client-id"
    }
}

fn quota_entity(types: &[EntityType], names: &[String]) -> QuotaEntity {
    let mut entity = QuotaEntity::new();
    for (entity_type, name) in types.iter().zip(names) {
        let name = (name != DEFAULT_NAME).then(|| name.clone());
        entity.push((quota_entity_type(*entity_type).to_owned(), name));
    }
    entity
}

async fn alter_quotas_or_credentials(
    admin: &Admin,
    entity: &QuotaEntity,
    changes: &Changes,
) -> Result<(), Failure> {
    let mut quotas = BTreeMap::new();
    let mut credentials: Vec<(ScramHash, _)> = Vec::new();
    for (name, value) in changes {
        let value = value.as_deref();
        if let Ok(hash) = parse_mechanism(name) {
            credentials.push((hash, value.map(parse_credential).transpose()?));
        } else {
            let limit = value.map(str::parse::<f64>).transpose();
            let limit = limit.map_err(|_| InvalidConfigs::Quota(name.clone()))?;
            quotas.insert(name.clone(), limit);
        }
    }

    if credentials.is_empty() {
        return Ok(admin.alter_quotas(entity, &quotas).await?);
    }

    let user = match &entity[..] {
        [(kind, Some(user))] if kind == "user" && quotas.is_empty() => user,
        _ => return Err(InvalidConfigs::CredentialEntity.into()),
    };
    for (hash, credential) in credentials {
        match credential {
            Some((password, iterations)) => {
                admin
                    .set_scram_credential(user, hash, password, iterations)
                    .await?;
            }
            None => admin.delete_scram_credential(user, hash).await?,
        }
    }
    Ok(())
}

/// Prints the quotas of the entity with these `names`, or of all entities of these `types` if there are no names. Also
/// prints the credentials of users.
async fn describe_quotas_and_credentials(
    admin: &Admin,
    types: &[EntityType],
    names: &[String],
) -> Result<(), Failure> {
    let named = quota_entity(types, names);
    let is_selected = |entity: &QuotaEntity| {
        let has_type = |wanted: &EntityType| {
            let wanted = quota_entity_type(*wanted);
            entity.iter().any(|(kind, _)| kind == wanted)
        };
        let has_types = entity.len() == types.len() && types.iter().all(has_type);
        has_types && named.iter().all(|part| entity.contains(part))
    };

    for (entity, limits) in admin.quotas().await? {
        if is_selected(&entity) {
            print_line(format_quotas(entity, &limits))?;
        }
    }

    if types != [EntityType::Users] {
        return Ok(());
    }
    for (user, credentials) in admin.scram_iterations().await? {
        if !names.is_empty() && !names.contains(&user) {
            continue;
        }
        let credentials: Vec<String> = credentials
            .iter()
            .map(|(mechanism, iterations)| format!("{mechanism}=iterations={iterations}"))
            .collect();
        print_line(format_args!(
            "SCRAM credential configs for user-principal '{user}' are {}",
            credentials.join(", ")
        ))?;
    }
    Ok(())
}

fn format_quotas(mut entity: QuotaEntity, limits: &BTreeMap<String, f64>) -> String {
    entity.sort_by_key(|(kind, _)| kind != "user");

    let mut parts = Vec::new();
    for (kind, name) in &entity {
        let noun = if kind == "user" {
            "user-principal"
        } else {
            kind
        };
        parts.push(match name {
            Some(name) => format!("{noun} '{name}'"),
            None => format!("the default {noun}"),
        });
    }

    let limits: Vec<String> = limits
        .iter()
        .map(|(name, limit)| format!("{name}={}", format_java_double(*limit)))
        .collect();
    format!(
        "Quota configs for {} are {}",
        parts.join(", "),
        limits.join(", ")
    )
}

/// Formats a positive number as Java's `Double.toString` does.
fn format_java_double(number: f64) -> String {
    if (1e-3..1e7).contains(&number) {
        return format!("{number:?}");
    }

    let text = format!("{number:E}");
    if text.contains('.') {
        text
    } else {
        text.replace('E', ".0E")
    }
}

#[cfg(test)]
mod tests {
    use super::{
        InvalidConfigs, format_java_double, parse_changes, parse_configs, parse_credential,
    };

    #[test]
    fn brackets_keep_lists_and_credentials_together() {
        let text = "a=[x,y], b=1,SCRAM-SHA-256=[iterations=8192,password=p=]q]";
        let configs = parse_configs(text).unwrap();

        let values: Vec<&str> = configs.iter().map(|(_, value)| value.as_str()).collect();
        assert_eq!(values, ["x,y", "1", "iterations=8192,password=p=]q"]);

        let (password, iterations) = parse_credential(values[2]).unwrap();
        assert_eq!((password, iterations.get()), ("p=]q", 8192));

        for text in ["a", "a=[x", "a=x,y,b=1"] {
            assert_eq!(parse_configs(text), Err(InvalidConfigs::Syntax), "{text}");
        }
        for text in ["iterations=4096", "password=", "password=a,salt=b"] {
            assert!(parse_credential(text).is_err(), "{text}");
        }
    }

    #[test]
    fn config_cannot_be_both_added_and_deleted() {
        assert_eq!(
            parse_changes("a=1,b=2", &[" b".to_owned()]),
            Err(InvalidConfigs::AddedAndDeleted("b".to_owned()))
        );
    }

    #[test]
    fn quotas_are_formatted_as_in_java() {
        assert_eq!(
            [1024.0, 12.5, 1e7, 20_971_520.0].map(format_java_double),
            ["1024.0", "12.5", "1.0E7", "2.097152E7"]
        );
    }
}
