//! `thalweg group`.

mod describe;
mod lag;
mod list;
mod messages;
mod rebalance_history;
pub(super) mod reset;

use crate::broker_queries::BrokerQueries;
use crate::invalid_value::InvalidValue;
use crate::names;
use clap::Subcommand;
use cli_common::confirm::ConfirmArgs;
use cli_common::examples;
use cli_common::options::{ConnectionArgs, OutputFormat};
use cli_common::output::{self, Failure};
use client::Admin;
use messages::explain_group_error;
use serde_json::json;
use std::collections::BTreeSet;
use types::ErrorCode;

#[derive(Subcommand)]
pub(crate) enum GroupCommand {
    /// List groups with their type, state, members and lag
    #[command(alias = "ls", after_help = examples!("thalweg group list", "thalweg group list --state stable,empty --names"))]
    List {
        /// Only groups in these states, such as stable or empty; may be repeated
        #[arg(long, alias = "states", value_name = "STATE", value_delimiter = ',', value_parser = parse_group_state)]
        state: Vec<String>,
        /// Only groups of these types, such as classic or consumer; may be repeated
        #[arg(long = "type", value_name = "TYPE", value_delimiter = ',', value_parser = group_type)]
        types: Vec<String>,
        /// Print only the names, one per line
        #[arg(long)]
        names: bool,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Describe groups: members and their partitions, offsets, lag in records and in seconds
    #[command(visible_alias = "info", aliases = ["desc", "show"], after_help = examples!(
        "thalweg group describe",
        "thalweg group describe billing --why",
    ))]
    Describe {
        /// Group names [default: all]
        group: Vec<String>,
        /// Also show recent rebalances, newest first: which members joined, left or were fenced and why, how long each
        /// rebalance took, and which partitions moved
        #[arg(long)]
        why: bool,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Show a group's lag, time lag and trend
    #[command(after_help = examples!(
        "thalweg group lag billing",
        "thalweg group lag billing --since 7d --topic rides",
    ))]
    Lag(lag::LagArgs),
    /// Reset the offsets of a group that has no members
    #[command(alias = "seek", after_help = examples!(
        "thalweg group reset-offsets billing --all-topics --to earliest",
        "thalweg group reset-offsets billing --topic rides:0 --to 1h --execute",
    ))]
    ResetOffsets(Box<reset::ResetOffsetsArgs>),
    /// Delete a group's offsets for topics that no member subscribes to
    #[command(aliases = ["offset-delete", "delete-offset"], after_help = examples!(
        "thalweg group delete-offsets billing --topic rides",
    ))]
    DeleteOffsets {
        /// The group
        group: String,
        /// A topic, or some of its partitions; may be repeated
        #[arg(long, short, required = true, value_name = "TOPIC[:P,P..]", value_parser = reset::parse_topic_selection)]
        topic: Vec<reset::TopicSelection>,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Delete groups that have no members, and their offsets
    #[command(aliases = ["rm", "remove"], after_help = examples!(
        "thalweg group delete billing --if-exists",
        "thalweg group delete --regex 'bill.*' --yes",
    ))]
    Delete {
        /// Group names
        #[arg(required = true)]
        group: Vec<String>,
        /// Succeed even if a group does not exist
        #[arg(long)]
        if_exists: bool,
        /// Treat the names as regular expressions, such as 'test-.*', and ask for confirmation
        #[arg(long, short)]
        regex: bool,
        #[command(flatten)]
        confirm: ConfirmArgs,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
}

/// Group states across all group types and Kafka versions. Validated here because a broker returns an empty list for an
/// unknown state, which would hide a typo.
const GROUP_STATES: [&str; 8] = [
    "Empty",
    "PreparingRebalance",
    "CompletingRebalance",
    "Stable",
    "Assigning",
    "Reconciling",
    "NotReady",
    "Dead",
];
const GROUP_TYPES: [&str; 4] = ["classic", "consumer", "share", "streams"];

/// Returns the name in `choices` that matches `text`, ignoring case.
pub(crate) fn parse_one_of(
    choices: &'static [&'static str],
    text: &str,
) -> Result<String, InvalidValue> {
    match choices
        .iter()
        .find(|name| name.eq_ignore_ascii_case(text.trim()))
    {
        Some(name) => Ok((*name).to_owned()),
        None => Err(InvalidValue::Choice { choices }),
    }
}

fn parse_group_state(text: &str) -> Result<String, InvalidValue> {
    parse_one_of(&GROUP_STATES, text)
}

fn group_type(text: &str) -> Result<String, InvalidValue> {
    parse_one_of(&GROUP_TYPES, text)
}

impl GroupCommand {
    pub(crate) fn connection(&self) -> &ConnectionArgs {
        match self {
            GroupCommand::List { connection, .. }
            | GroupCommand::Describe { connection, .. }
            | GroupCommand::DeleteOffsets { connection, .. }
            | GroupCommand::Delete { connection, .. } => connection,
            GroupCommand::Lag(lag) => &lag.connection,
            GroupCommand::ResetOffsets(reset) => &reset.connection,
        }
    }
}

pub(crate) async fn run(command: GroupCommand) -> Result<(), Failure> {
    let format = command.connection().output;
    let admin = Admin::new(command.connection().connect().await?);

    match command {
        GroupCommand::List {
            state,
            types,
            names: true,
            ..
        } => list_group_names(&admin, &state, &types, format).await,
        GroupCommand::List {
            state,
            types,
            connection,
            ..
        } => {
            let queries = BrokerQueries::new(admin.client(), connection.explicit_timeout());
            list::run(&queries, &state, &types, format).await
        }
        GroupCommand::Describe { group, why, .. } => {
            describe::run(&admin, &group, why, format).await
        }
        GroupCommand::Lag(args) => lag::run(&admin, &args, format).await,
        GroupCommand::ResetOffsets(reset) => reset::run(&admin, &reset, format).await,
        GroupCommand::DeleteOffsets { group, topic, .. } => {
            delete_offsets(&admin, &group, &topic, format).await
        }
        GroupCommand::Delete {
            group,
            if_exists,
            regex: true,
            confirm,
            ..
        } => {
            let groups = groups_matching(&admin, &group, if_exists).await?;
            confirm.ask("delete", "group", &groups)?;
            delete_groups(&admin, &groups, if_exists, format).await
        }
        GroupCommand::Delete {
            group, if_exists, ..
        } => delete_groups(&admin, &group, if_exists, format).await,
    }
}

async fn list_group_names(
    admin: &Admin,
    states: &[String],
    types: &[String],
    format: OutputFormat,
) -> Result<(), Failure> {
    for group in admin.list_groups(states, types).await? {
        let name = output::sanitize_for_terminal(&group.id);
        output::print_result(format, json!({"group": group.id}), name)?;
    }
    Ok(())
}

/// Returns the sorted names of the groups that match any of `patterns`. A pattern that matches no group is an error
/// unless `if_exists` is true.
async fn groups_matching(
    admin: &Admin,
    patterns: &[String],
    if_exists: bool,
) -> Result<Vec<String>, Failure> {
    let groups = admin.list_groups(&[], &[]).await?;

    let mut matching_ids = BTreeSet::new();
    for pattern in patterns {
        let escaped = pattern.escape_debug();
        let Ok(regex) = names::parse_pattern(pattern) else {
            return Err(Failure::msg(format!(
                "`{escaped}` is not a valid regular expression"
            )));
        };

        let ids: Vec<String> = groups
            .iter()
            .filter(|group| regex.is_match(&group.id))
            .map(|group| group.id.clone())
            .collect();
        if ids.is_empty() && !if_exists {
            return Err(Failure::msg(format!(
                "no group matches the regular expression `{escaped}`"
            )));
        }
        matching_ids.extend(ids);
    }

    Ok(matching_ids.into_iter().collect())
}

async fn delete_offsets(
    admin: &Admin,
    group: &str,
    topics: &[reset::TopicSelection],
    format: OutputFormat,
) -> Result<(), Failure> {
    if reset::is_share(admin, group).await? {
        return delete_share_offsets(admin, group, topics, format).await;
    }

    let partitions = Vec::from_iter(reset::resolve_partitions(admin, topics).await?);
    match admin.delete_group_offsets(group, &partitions).await {
        Ok(()) => {}
        Err(error) if error.code() == Some(ErrorCode::GroupSubscribedToTopic) => {
            return Err(Failure::msg(format_args!(
                "group {group} has members subscribed to the topic: stop them first, or wait for their sessions to \
                 expire"
            )));
        }
        Err(error) => return Err(explain_group_error(group, error)),
    }

    match format {
        OutputFormat::Json => {
            output::print_json_line(&json!({"group": group, "deleted_offsets": partitions.len()}))
        }
        OutputFormat::Text => output::print_line(format_args!(
            "deleted the offsets of {}",
            output::format_count(partitions.len(), "partition")
        )),
    }
}

/// Deletes a share group's offsets, which is possible only for whole topics.
async fn delete_share_offsets(
    admin: &Admin,
    group: &str,
    topics: &[reset::TopicSelection],
    format: OutputFormat,
) -> Result<(), Failure> {
    let mut names = BTreeSet::new();
    for topic in topics {
        let Some(name) = topic.name_if_all_partitions() else {
            return Err(Failure::msg(format_args!(
                "{group} is a share group: offsets can only be deleted for whole topics, not partitions"
            )));
        };
        names.insert(name);
    }

    admin
        .delete_share_offsets(group, &names)
        .await
        .map_err(|error| explain_group_error(group, error))?;

    match format {
        OutputFormat::Json => {
            output::print_json_line(&json!({"group": group, "deleted_topics": names.len()}))
        }
        OutputFormat::Text => output::print_line(format_args!(
            "deleted the offsets of {}",
            output::format_count(names.len(), "topic")
        )),
    }
}

async fn delete_groups(
    admin: &Admin,
    groups: &[String],
    if_exists: bool,
    format: OutputFormat,
) -> Result<(), Failure> {
    for group in groups {
        let deleted = match admin.delete_group(group).await {
            Ok(()) => true,
            Err(error) if if_exists && error.code() == Some(ErrorCode::GroupIdNotFound) => false,
            Err(error) => return Err(explain_group_error(group, error)),
        };

        let name = output::sanitize_for_terminal(group);
        let text = if deleted {
            format!("deleted group {name}")
        } else {
            format!("group {name} does not exist")
        };
        match format {
            OutputFormat::Json => {
                output::print_json_line(&json!({"group": group, "deleted": deleted}))?
            }
            OutputFormat::Text => output::print_line(text)?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{group_type, parse_group_state};

    #[test]
    fn unknown_state_or_type_is_rejected() {
        assert_eq!(
            (parse_group_state("stable"), group_type("Consumer")),
            (Ok("Stable".to_owned()), Ok("consumer".to_owned()))
        );
        assert!(
            parse_group_state("stabel").is_err_and(|reason| reason.to_string().contains("Stable"))
        );
        assert!(group_type("clasic").is_err_and(|reason| reason.to_string().contains("classic")));
    }
}
