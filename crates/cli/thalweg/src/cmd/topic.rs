//! `thalweg topic`.

mod describe;
mod list;
mod offsets;
mod remote;
mod selection;
mod trim;
mod undelete;
mod verify;

use crate::broker_queries::BrokerQueries;
use crate::cmd::unimplemented_configs;
use crate::invalid_value::InvalidValue;
use crate::names;
use crate::position::{OffsetPosition, parse_position};
use clap::Subcommand;
use cli_common::confirm::ConfirmArgs;
use cli_common::examples;
use cli_common::options::{ConnectionArgs, OutputFormat};
use cli_common::output::{self, Failure, print_result};
use cli_common::units::parse_config;
use client::{Admin, ConfigResource, NewTopic};
pub(crate) use selection::select_partitions;
use selection::{NO_TOPICS_HINT, resolve_topics};
use serde_json::json;
use std::collections::BTreeMap;
use types::ErrorCode;

#[derive(Subcommand)]
pub(crate) enum TopicCommand {
    /// Create topics
    #[command(alias = "new", after_help = examples!(
        "thalweg topic create rides",
        "thalweg topic create rides orders -p 8 -r 1",
        "thalweg topic create users -c cleanup.policy=compact -c retention.ms=1d",
    ))]
    Create {
        /// Topic names
        #[arg(required = true)]
        topic: Vec<String>,
        /// Number of partitions [default: the broker's]
        #[arg(long, short)]
        partitions: Option<i32>,
        /// Replication factor [default: the cluster's, which is the number of brokers, up to 3, unless it is configured]
        #[arg(long, short, alias = "replicas")]
        replication_factor: Option<i16>,
        /// Brokers for each partition, preferred leader first; replaces --partitions and --replication-factor
        #[arg(long, value_name = "BROKER:BROKER,..", value_parser = parse_assignment, conflicts_with_all = ["partitions", "replication_factor"])]
        replica_assignment: Option<ReplicaAssignmentArg>,
        /// Set a topic config, such as retention.ms=7d or retention.bytes=10GiB; may be repeated
        #[arg(long, short, alias = "topic-config", value_name = "NAME=VALUE", value_parser = parse_config)]
        config: Vec<(String, String)>,
        /// Succeed even if a topic already exists
        #[arg(long)]
        if_not_exists: bool,
        /// Validate the request without creating topics
        #[arg(long, alias = "dry")]
        validate_only: bool,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// List topics with their partitions, replicas, records, size and status
    #[command(alias = "ls", after_help = examples!(
        "thalweg topic list",
        "thalweg topic list 'ri.*' --names",
        "thalweg topic list --internal -o json",
        "thalweg topic list --deleted",
    ))]
    List {
        /// Topic names or patterns, such as 'rides.*' [default: all]
        topic: Vec<String>,
        /// Include internal topics
        #[arg(long, short)]
        internal: bool,
        /// List deleted topics that `thalweg topic undelete` can restore, and when each one expires
        #[arg(long, conflicts_with = "internal")]
        deleted: bool,
        /// Print only the names, one per line
        #[arg(long, conflicts_with = "deleted")]
        names: bool,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Describe topics: partitions, leaders, replicas, offsets, sizes, rates, configs
    #[command(visible_alias = "info", aliases = ["desc", "show", "describe-storage"], after_help = examples!(
        "thalweg topic describe rides",
        "thalweg topic describe 'ri.*' -o json",
        "thalweg topic describe rides --store-price 0.023 --disk-price 0.08",
    ))]
    Describe {
        /// Topic names or patterns, such as 'rides.*' [default: all]
        topic: Vec<String>,
        #[command(flatten)]
        prices: describe::StoragePrices,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Show start and end offsets, or look up offsets by time
    #[command(after_help = examples!(
        "thalweg topic offsets rides",
        "thalweg topic offsets rides --at 1h",
        "thalweg topic offsets rides --at 2026-11-24T10:00Z",
        "thalweg topic offsets rides --at newest-time",
    ))]
    Offsets {
        /// Topic names or patterns, such as 'rides.*' [default: all]
        topic: Vec<String>,
        /// Only this partition; may be repeated
        #[arg(long, short, alias = "partitions", value_delimiter = ',')]
        partition: Vec<i32>,
        /// Find the first record at or after a time, such as 1h (ago), 2026-11-24T10:00Z or @1795514400000; use
        /// `newest-time` to find the record with the largest timestamp
        #[arg(long, alias = "time", value_name = "TIME", value_parser = offsets::parse_offset_spec, allow_hyphen_values = true)]
        at: Option<offsets::OffsetSpec>,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Add partitions to topics or change their configs
    #[command(aliases = ["add-partitions", "alter-config"], after_help = examples!(
        "thalweg topic alter rides -p 16",
        "thalweg topic alter rides -c retention.ms=1h --unset retention.bytes",
    ))]
    Alter {
        /// Topic names or patterns, such as 'rides.*'
        #[arg(required = true)]
        topic: Vec<String>,
        /// New partition count; can only increase
        #[arg(long, short)]
        partitions: Option<i32>,
        /// Set a config, such as retention.ms=7d or retention.bytes=10GiB; may be repeated
        #[arg(long, short, alias = "set", value_name = "NAME=VALUE", value_parser = parse_config)]
        config: Vec<(String, String)>,
        /// Reset a config to its default; may be repeated
        #[arg(long, alias = "delete", value_name = "NAME")]
        unset: Vec<String>,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Delete the oldest records of topics, up to an offset or a time
    #[command(aliases = ["trim-prefix", "delete-records"], after_help = examples!(
        "thalweg topic trim rides --before 7d",
        "thalweg topic trim rides -p 0 --before 100",
        "thalweg topic trim rides --before latest",
    ))]
    Trim {
        /// Topic names or patterns, such as 'rides.*'
        #[arg(required = true)]
        topic: Vec<String>,
        /// Only this partition; may be repeated
        #[arg(long, short, alias = "partitions", value_delimiter = ',')]
        partition: Vec<i32>,
        /// The first record to keep. Accepts an offset, -N (keep the last N records of each partition), an age such as
        /// 7d, a time such as 2026-11-24T10:00Z, or `latest` (keep nothing)
        #[arg(long, alias = "offset", value_name = "WHERE", value_parser = parse_position, allow_hyphen_values = true)]
        before: OffsetPosition,
        #[command(flatten)]
        confirm: ConfirmArgs,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Compare the replicas of topics, batch by batch
    #[command(after_help = examples!("thalweg topic verify rides"))]
    Verify {
        /// Topic names or patterns, such as 'rides.*' [default: all]
        topic: Vec<String>,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Delete topics and all their records
    #[command(aliases = ["rm", "remove"], after_help = examples!(
        "thalweg topic delete rides",
        "thalweg topic delete 'test-.*' --if-exists --yes",
    ))]
    Delete {
        /// Topic names or patterns, such as 'test-.*'; a pattern asks for confirmation
        #[arg(required = true)]
        topic: Vec<String>,
        /// Succeed even if a topic does not exist
        #[arg(long)]
        if_exists: bool,
        #[command(flatten)]
        confirm: ConfirmArgs,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Restore a deleted topic with its configs and its data in tiered storage
    #[command(alias = "restore", after_help = examples!("thalweg topic undelete rides"))]
    Undelete {
        /// The topic name
        topic: String,
        /// The topic ID, if several topics had this name [default: the most recently deleted]
        #[arg(long)]
        id: Option<types::Uuid>,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
}

/// The replica assignment: broker IDs by partition.
#[derive(Clone)]
pub(crate) struct ReplicaAssignmentArg(BTreeMap<i32, Vec<i32>>);

/// Parses `1:2,2:3`: commas separate the partitions, and colons separate the replicas of a partition.
fn parse_assignment(text: &str) -> Result<ReplicaAssignmentArg, InvalidValue> {
    let mut assignment = BTreeMap::new();
    for (partition, replicas) in (0..).zip(text.split(',')) {
        let broker_ids: Result<Vec<i32>, _> =
            replicas.split(':').map(|id| id.trim().parse()).collect();
        let Ok(broker_ids) = broker_ids else {
            return Err(InvalidValue::ReplicaAssignment);
        };
        assignment.insert(partition, broker_ids);
    }
    Ok(ReplicaAssignmentArg(assignment))
}

impl TopicCommand {
    pub(crate) fn connection(&self) -> &ConnectionArgs {
        match self {
            TopicCommand::Create { connection, .. }
            | TopicCommand::List { connection, .. }
            | TopicCommand::Describe { connection, .. }
            | TopicCommand::Offsets { connection, .. }
            | TopicCommand::Alter { connection, .. }
            | TopicCommand::Trim { connection, .. }
            | TopicCommand::Verify { connection, .. }
            | TopicCommand::Delete { connection, .. }
            | TopicCommand::Undelete { connection, .. } => connection,
        }
    }
}

pub(crate) async fn run(command: TopicCommand) -> Result<(), Failure> {
    let format = command.connection().output;
    let admin = Admin::new(command.connection().connect().await?);

    match command {
        TopicCommand::Create {
            topic,
            partitions,
            replication_factor,
            replica_assignment,
            config,
            if_not_exists,
            validate_only,
            ..
        } => {
            let configs: BTreeMap<String, String> = config.into_iter().collect();
            let assignments = replica_assignment
                .map(|ReplicaAssignmentArg(assignments)| assignments)
                .unwrap_or_default();
            for name in topic {
                let new = NewTopic {
                    name,
                    partitions,
                    replication_factor,
                    assignments: assignments.clone(),
                    configs: configs.clone(),
                };
                create_topic(&admin, &new, if_not_exists, validate_only, format).await?;
            }
            Ok(())
        }
        TopicCommand::List {
            topic,
            deleted: true,
            ..
        } => undelete::list_deleted_topics(&admin, &topic, format).await,
        TopicCommand::List {
            topic,
            internal,
            names,
            connection,
            ..
        } => list_topics(&admin, &topic, internal, names, &connection).await,
        TopicCommand::Describe { topic, prices, .. } => {
            describe::run(&admin, &topic, prices, format).await
        }
        TopicCommand::Offsets {
            topic,
            partition,
            at,
            ..
        } => offsets::run(&admin, &topic, &partition, at, format).await,
        TopicCommand::Alter {
            topic,
            partitions,
            config,
            unset,
            ..
        } => {
            let changes = super::config::config_changes(config, unset);
            for topic in names::resolve_topic_args(&admin, &topic).await? {
                alter_topic(&admin, &topic.name, partitions, &changes, format).await?;
            }
            Ok(())
        }
        TopicCommand::Trim {
            topic,
            partition,
            before,
            confirm,
            ..
        } => trim::run(&admin, &topic, &partition, before, confirm, format).await,
        TopicCommand::Verify { topic, .. } => verify::run(&admin, &topic, format).await,
        TopicCommand::Delete {
            topic,
            if_exists,
            confirm,
            ..
        } => {
            let resolved = names::topics_to_delete(&admin, &topic, if_exists).await?;
            // A pattern can match more topics than the user expects, so it needs confirmation.
            let has_pattern = topic.iter().any(|word| !names::is_name(word));
            if has_pattern {
                confirm.ask("delete", "topic", &resolved)?;
            }
            delete_topics(&admin, &resolved, if_exists, format).await
        }
        TopicCommand::Undelete { topic, id, .. } => undelete::run(&admin, &topic, id, format).await,
    }
}

/// Creates a topic, or only validates it, and prints the result. With `if_not_exists`, an existing topic is no error.
async fn create_topic(
    admin: &Admin,
    new: &NewTopic,
    if_not_exists: bool,
    validate_only: bool,
    format: OutputFormat,
) -> Result<(), Failure> {
    let created = match admin.create_topic(new, validate_only).await {
        Ok(created) => created,
        Err(error) if if_not_exists && error.code() == Some(ErrorCode::TopicAlreadyExists) => {
            return print_result(
                format,
                json!({"topic": new.name, "created": false}),
                format!("topic {} already exists", new.name),
            );
        }
        Err(error) => return Err(error.into()),
    };

    if !validate_only {
        warn_about_configs(admin, new).await?;
    }

    let value = json!({
        "topic": new.name, "created": !validate_only, "id": created.id.to_string(),
        "partitions": created.partitions, "replication_factor": created.replication_factor,
    });
    let verb = if validate_only {
        "would create"
    } else {
        "created"
    };
    let mut text = format!("{verb} topic {}", new.name);
    // The count is -1 if the broker does not report it.
    if created.partitions >= 0 {
        text += &format!(
            " with {}, replication factor {}",
            output::format_count(created.partitions, "partition"),
            created.replication_factor
        );
    }

    print_result(format, value, text)
}

/// Prints the topics that `names` select, or all of them, with their statistics unless `only_names` is true.
async fn list_topics(
    admin: &Admin,
    names: &[String],
    include_internal: bool,
    only_names: bool,
    connection: &ConnectionArgs,
) -> Result<(), Failure> {
    let format = connection.output;
    let topics = if include_internal && names.is_empty() {
        admin.list_topics().await?
    } else {
        resolve_topics(admin, names).await?
    };
    if topics.is_empty() {
        output::print_empty_notice(format, NO_TOPICS_HINT);
    }

    if only_names {
        for topic in &topics {
            print_result(format, json!({"topic": topic.name}), &topic.name)?;
        }
        return Ok(());
    }

    let queries = BrokerQueries::new(admin.client(), connection.explicit_timeout());
    list::print_topics(&queries, &topics, format).await
}

/// Warns about each config of a new topic that Thalweg stores but does not implement.
async fn warn_about_configs(admin: &Admin, new: &NewTopic) -> Result<(), Failure> {
    let resource = ConfigResource::Topic(new.name.clone());
    let configs = new
        .configs
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_str()));
    unimplemented_configs::warn_if_unimplemented(admin, &resource, configs).await
}

/// Changes a topic's configs, and then raises its partition count. Fails if neither is requested.
async fn alter_topic(
    admin: &Admin,
    topic: &str,
    partitions: Option<i32>,
    changes: &BTreeMap<String, Option<String>>,
    format: OutputFormat,
) -> Result<(), Failure> {
    if partitions.is_none() && changes.is_empty() {
        return Err(Failure::msg(
            "nothing to change: specify --partitions, --config or --unset",
        ));
    }

    if !changes.is_empty() {
        let resource = ConfigResource::Topic(topic.to_owned());
        super::config::alter_configs(admin, &resource, changes).await?;
    }
    if let Some(count) = partitions {
        admin.create_partitions(topic, count, false).await?;
    }

    print_result(
        format,
        json!({"topic": topic, "altered": true}),
        format!("altered topic {topic}"),
    )
}

async fn delete_topics(
    admin: &Admin,
    topics: &[String],
    if_exists: bool,
    format: OutputFormat,
) -> Result<(), Failure> {
    for topic in topics {
        let deleted = match admin.delete_topic(topic).await {
            Ok(()) => true,
            Err(error) if if_exists && error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {
                false
            }
            Err(error) => return Err(names::explain_unknown_topic(topic, error)),
        };

        let text = if deleted {
            format!("deleted topic {topic}")
        } else {
            format!("topic {topic} does not exist")
        };
        print_result(format, json!({"topic": topic, "deleted": deleted}), text)?;
    }
    Ok(())
}
