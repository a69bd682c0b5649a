//! `thalweg transaction`.

use crate::cmd::group::parse_one_of;
use clap::Subcommand;
use cli_common::examples;
use cli_common::options::{ConnectionArgs, OutputFormat};
use cli_common::output::{self, Failure};
use cli_common::time::{format_millis, now_ms, parse_duration_millis};
use client::{Admin, HangingTransaction, ProducerDescription};
use serde_json::{Value, json};
use types::ErrorCode;

#[derive(Subcommand)]
pub(crate) enum TransactionCommand {
    /// List transactional IDs and the state of their last transaction
    #[command(alias = "ls", after_help = examples!("thalweg transaction list", "thalweg transaction list --state ongoing"))]
    List {
        /// Only IDs in these states, such as ongoing; may be repeated
        #[arg(long, value_name = "STATE", value_delimiter = ',', value_parser = parse_transaction_state)]
        state: Vec<String>,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Describe a transactional ID: its producer and the partitions of its open transaction
    #[command(visible_alias = "info", after_help = examples!("thalweg transaction describe payments"))]
    Describe {
        /// The transactional ID
        id: String,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Abort the open transaction of a transactional ID and fence its producer
    #[command(aliases = ["force-terminate", "abort"], after_help = examples!("thalweg transaction terminate payments"))]
    Terminate {
        /// The transactional ID
        id: String,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Show a partition's producer state
    #[command(alias = "describe-producers", after_help = examples!("thalweg transaction producers rides 0"))]
    Producers {
        /// The topic
        topic: String,
        /// The partition
        partition: i32,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
    /// Find transactions that are open in a partition but unknown to any coordinator; they block read_committed
    /// consumers forever
    #[command(alias = "find-hanging", after_help = examples!(
        "thalweg transaction hanging",
        "thalweg transaction hanging --topic rides --older-than 1h --abort",
    ))]
    Hanging {
        /// Only this topic
        #[arg(long, short)]
        topic: Option<String>,
        /// Only transactions with no writes for this long
        #[arg(long, default_value = "20m", value_name = "DURATION", value_parser = parse_duration_arg)]
        older_than: i64,
        /// Abort the transactions found
        #[arg(long)]
        abort: bool,
        #[command(flatten)]
        connection: ConnectionArgs,
    },
}

/// The states of a transactional ID. Validated here because a broker returns an empty list for an unknown state, which
/// would hide a typo.
const TRANSACTION_STATES: [&str; 8] = [
    "Empty",
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
    "Dead",
    "PrepareEpochFence",
];

fn parse_transaction_state(text: &str) -> Result<String, String> {
    parse_one_of(&TRANSACTION_STATES, text)
}

fn parse_duration_arg(text: &str) -> Result<i64, String> {
    parse_duration_millis(text).ok_or_else(|| "expected a duration such as 20m".to_owned())
}

impl TransactionCommand {
    pub(crate) fn connection(&self) -> &ConnectionArgs {
        match self {
            TransactionCommand::List { connection, .. }
            | TransactionCommand::Describe { connection, .. }
            | TransactionCommand::Terminate { connection, .. }
            | TransactionCommand::Producers { connection, .. }
            | TransactionCommand::Hanging { connection, .. } => connection,
        }
    }
}

pub(crate) async fn run(command: TransactionCommand) -> Result<(), Failure> {
    let format = command.connection().output;
    let admin = Admin::new(command.connection().connect().await?);
    match command {
        TransactionCommand::List { state, .. } => list_transactions(&admin, &state, format).await,
        TransactionCommand::Describe { id, .. } => print_transaction(&admin, &id, format).await,
        TransactionCommand::Terminate { id, .. } => {
            force_terminate_transaction(&admin, &id, format).await
        }
        TransactionCommand::Producers {
            topic, partition, ..
        } => print_producers(&admin, &topic, partition, format).await,
        TransactionCommand::Hanging {
            topic,
            older_than,
            abort,
            ..
        } => find_hanging_transactions(&admin, topic.as_deref(), older_than, abort, format).await,
    }
}

async fn list_transactions(
    admin: &Admin,
    states: &[String],
    format: OutputFormat,
) -> Result<(), Failure> {
    let listed = admin.list_transactions(states).await?;
    if format == OutputFormat::Json {
        return listed.iter().try_for_each(|one| {
            output::print_json_line(&json!({
                "transactional_id": one.id, "state": one.state, "producer_id": one.producer_id,
                "coordinator": one.coordinator,
            }))
        });
    }
    if listed.is_empty() {
        output::print_empty_notice(format, "no matching transactional IDs");
        return Ok(());
    }
    let row = |one: &client::ListedTransaction| {
        vec![
            one.id.clone(),
            one.state.clone(),
            one.producer_id.to_string(),
            one.coordinator.to_string(),
        ]
    };
    output::print_table(
        &["TRANSACTIONAL ID", "STATE", "PRODUCER", "COORDINATOR"],
        &listed.iter().map(row).collect::<Vec<_>>(),
    )
}

fn transaction_failure(id: &str, error: client::Error) -> Failure {
    match error.code() {
        Some(ErrorCode::TransactionalIdNotFound) => {
            Failure::msg(format_args!("transactional ID {id} does not exist"))
        }
        _ => error.into(),
    }
}

async fn print_transaction(admin: &Admin, id: &str, format: OutputFormat) -> Result<(), Failure> {
    let known = admin
        .describe_transaction(id)
        .await
        .map_err(|error| transaction_failure(id, error))?;
    let started_ms = (known.started_ms >= 0).then_some(known.started_ms);
    if format == OutputFormat::Json {
        let partition =
            |(topic, partition): &(String, i32)| json!({"topic": topic, "partition": partition});
        return output::print_json_line(&json!({
            "transactional_id": id, "state": known.state, "producer_id": known.producer_id,
            "producer_epoch": known.producer_epoch, "coordinator": known.coordinator, "timeout_ms": known.timeout_ms,
            "started_ms": started_ms, "partitions": known.partitions.iter().map(partition).collect::<Vec<Value>>(),
        }));
    }
    output::print_line(format_args!(
        "transactional id  {}",
        output::sanitize_for_terminal(id)
    ))?;
    output::print_line(format_args!("state             {}", known.state))?;
    output::print_line(format_args!(
        "producer          {} with epoch {}",
        known.producer_id, known.producer_epoch
    ))?;
    output::print_line(format_args!("coordinator       node {}", known.coordinator))?;
    output::print_line(format_args!("timeout           {} ms", known.timeout_ms))?;
    if let Some(started_ms) = started_ms {
        output::print_line(format_args!(
            "started           {}",
            format_millis(started_ms)
        ))?;
    }
    let rows: Vec<_> = known
        .partitions
        .iter()
        .map(|(topic, one)| vec![topic.clone(), one.to_string()])
        .collect();
    if rows.is_empty() {
        Ok(())
    } else {
        output::print_table(&["TOPIC", "PARTITION"], &rows)
    }
}

async fn force_terminate_transaction(
    admin: &Admin,
    id: &str,
    format: OutputFormat,
) -> Result<(), Failure> {
    admin
        .terminate_transaction(id)
        .await
        .map_err(|error| transaction_failure(id, error))?;
    match format {
        OutputFormat::Json => {
            output::print_json_line(&json!({"transactional_id": id, "terminated": true}))
        }
        OutputFormat::Text => output::print_line(format_args!(
            "transactional id {} has no open transaction, and its producer is fenced",
            output::sanitize_for_terminal(id)
        )),
    }
}

async fn print_producers(
    admin: &Admin,
    topic: &str,
    partition: i32,
    format: OutputFormat,
) -> Result<(), Failure> {
    let producers = admin.describe_producers(topic, partition).await?;
    if format == OutputFormat::Json {
        return producers.iter().try_for_each(|one| {
            output::print_json_line(&json!({
                "producer_id": one.producer_id, "producer_epoch": one.producer_epoch, "last_sequence": one.last_sequence,
                "last_write_ms": one.last_timestamp_ms, "coordinator_epoch": one.coordinator_epoch,
                "open_transaction": (one.transaction_start_offset >= 0).then_some(one.transaction_start_offset),
            }))
        });
    }
    if producers.is_empty() {
        output::print_empty_notice(
            format,
            "the partition has no idempotent or transactional producer state",
        );
        return Ok(());
    }
    let row = |one: &ProducerDescription| {
        let open = one.transaction_start_offset;
        vec![
            one.producer_id.to_string(),
            one.producer_epoch.to_string(),
            one.last_sequence.to_string(),
            format_millis(one.last_timestamp_ms),
            if open < 0 {
                "-".to_owned()
            } else {
                open.to_string()
            },
        ]
    };
    let headings = [
        "PRODUCER",
        "EPOCH",
        "LAST SEQUENCE",
        "LAST WRITE",
        "TRANSACTION START OFFSET",
    ];
    output::print_table(&headings, &producers.iter().map(row).collect::<Vec<_>>())
}

async fn find_hanging_transactions(
    admin: &Admin,
    topic: Option<&str>,
    older_ms: i64,
    abort: bool,
    format: OutputFormat,
) -> Result<(), Failure> {
    let metadata = admin.client().refresh_all().await?;
    if let Some(topic) = topic.filter(|topic| !metadata.topics.contains_key(*topic)) {
        return Err(Failure::msg(format_args!("topic {topic} does not exist")));
    }
    let topics = metadata
        .topics
        .iter()
        .filter(|(name, _)| topic.is_none_or(|topic| topic == *name));
    let partitions = topics.flat_map(|(name, topic)| {
        topic
            .partitions
            .iter()
            .map(|partition| (name.clone(), partition.partition))
            .collect::<Vec<_>>()
    });
    let partitions: Vec<(String, i32)> = partitions.collect();
    let found = admin
        .find_hanging_transactions(&partitions, now_ms() - older_ms)
        .await?;
    for one in found.iter().filter(|_| abort) {
        admin.abort_in_partition(one).await?;
    }
    if format == OutputFormat::Json {
        return found
            .iter()
            .try_for_each(|one| output::print_json_line(&hanging_to_json(one, abort)));
    }
    if found.is_empty() {
        return output::print_line("no hanging transactions found");
    }
    output::print_table(
        &[
            "TOPIC",
            "PARTITION",
            "PRODUCER",
            "EPOCH",
            "FIRST OFFSET",
            "LAST WRITE",
        ],
        &found.iter().map(hanging_row).collect::<Vec<_>>(),
    )?;
    if abort {
        output::print_line("aborted")
    } else {
        output::print_line("run with --abort to abort these transactions")
    }
}

fn hanging_to_json(one: &HangingTransaction, aborted: bool) -> Value {
    let ProducerDescription {
        producer_id,
        producer_epoch,
        last_timestamp_ms,
        transaction_start_offset,
        ..
    } = &one.producer;
    json!({
        "topic": one.topic, "partition": one.partition, "producer_id": producer_id, "producer_epoch": producer_epoch,
        "first_offset": transaction_start_offset, "last_write_ms": last_timestamp_ms, "aborted": aborted,
    })
}

fn hanging_row(one: &HangingTransaction) -> Vec<String> {
    let producer = &one.producer;
    vec![
        one.topic.clone(),
        one.partition.to_string(),
        producer.producer_id.to_string(),
        producer.producer_epoch.to_string(),
        producer.transaction_start_offset.to_string(),
        format_millis(producer.last_timestamp_ms),
    ]
}
