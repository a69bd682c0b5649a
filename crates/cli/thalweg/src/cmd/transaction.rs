//! `thalweg transaction`.

use crate::cmd::group::parse_one_of;
use crate::invalid_value::InvalidValue;
use clap::Subcommand;
use cli_common::examples;
use cli_common::options::{ConnectionArgs, OutputFormat};
use cli_common::output::{self, Failure};
use cli_common::time::{format_millis, now_ms, parse_duration_millis};
use client::{Admin, HangingTransaction, ProducerDescription, TransactionDescription};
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

fn parse_transaction_state(text: &str) -> Result<String, InvalidValue> {
    parse_one_of(&TRANSACTION_STATES, text)
}

fn parse_duration_arg(text: &str) -> Result<i64, InvalidValue> {
    parse_duration_millis(text).ok_or(InvalidValue::Duration { examples: "20m" })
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
    let transactions = admin.list_transactions(states).await?;

    if format == OutputFormat::Json {
        for transaction in &transactions {
            output::print_json_line(&json!({
                "transactional_id": transaction.id, "state": transaction.state,
                "producer_id": transaction.producer_id, "coordinator": transaction.coordinator,
            }))?;
        }
        return Ok(());
    }

    if transactions.is_empty() {
        output::print_empty_notice(format, "no matching transactional IDs");
        return Ok(());
    }

    let mut rows = Vec::new();
    for transaction in transactions {
        rows.push(vec![
            transaction.id,
            transaction.state,
            transaction.producer_id.to_string(),
            transaction.coordinator.to_string(),
        ]);
    }
    output::print_table(
        &["TRANSACTIONAL ID", "STATE", "PRODUCER", "COORDINATOR"],
        &rows,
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
    let transaction = admin
        .describe_transaction(id)
        .await
        .map_err(|error| transaction_failure(id, error))?;
    match format {
        OutputFormat::Json => output::print_json_line(&transaction_to_json(id, &transaction)),
        OutputFormat::Text => print_transaction_text(id, &transaction),
    }
}

fn transaction_to_json(id: &str, transaction: &TransactionDescription) -> Value {
    let started_ms = (transaction.started_ms >= 0).then_some(transaction.started_ms);
    let partitions: Vec<Value> = transaction
        .partitions
        .iter()
        .map(|(topic, partition)| json!({"topic": topic, "partition": partition}))
        .collect();

    json!({
        "transactional_id": id, "state": transaction.state, "producer_id": transaction.producer_id,
        "producer_epoch": transaction.producer_epoch, "coordinator": transaction.coordinator,
        "timeout_ms": transaction.timeout_ms, "started_ms": started_ms, "partitions": partitions,
    })
}

fn print_transaction_text(id: &str, transaction: &TransactionDescription) -> Result<(), Failure> {
    output::print_line(format_args!(
        "transactional id  {}",
        output::sanitize_for_terminal(id)
    ))?;
    output::print_line(format_args!("state             {}", transaction.state))?;
    output::print_line(format_args!(
        "producer          {} with epoch {}",
        transaction.producer_id, transaction.producer_epoch
    ))?;
    output::print_line(format_args!(
        "coordinator       node {}",
        transaction.coordinator
    ))?;
    output::print_line(format_args!(
        "timeout           {} ms",
        transaction.timeout_ms
    ))?;
    // The start time is -1 if no transaction is in progress.
    if transaction.started_ms >= 0 {
        let started = format_millis(transaction.started_ms);
        output::print_line(format_args!("started           {started}"))?;
    }

    if transaction.partitions.is_empty() {
        return Ok(());
    }
    let rows: Vec<_> = transaction
        .partitions
        .iter()
        .map(|(topic, partition)| vec![topic.clone(), partition.to_string()])
        .collect();
    output::print_table(&["TOPIC", "PARTITION"], &rows)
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
        for producer in &producers {
            output::print_json_line(&producer_to_json(producer))?;
        }
        return Ok(());
    }

    if producers.is_empty() {
        output::print_empty_notice(
            format,
            "the partition has no idempotent or transactional producer state",
        );
        return Ok(());
    }

    let headings = [
        "PRODUCER",
        "EPOCH",
        "LAST SEQUENCE",
        "LAST WRITE",
        "TRANSACTION START OFFSET",
    ];
    let rows: Vec<Vec<String>> = producers.iter().map(producer_row).collect();
    output::print_table(&headings, &rows)
}

fn producer_to_json(producer: &ProducerDescription) -> Value {
    json!({
        "producer_id": producer.producer_id, "producer_epoch": producer.producer_epoch,
        "last_sequence": producer.last_sequence, "last_write_ms": producer.last_timestamp_ms,
        "coordinator_epoch": producer.coordinator_epoch, "open_transaction": open_transaction_offset(producer),
    })
}

fn producer_row(producer: &ProducerDescription) -> Vec<String> {
    let transaction_start = match open_transaction_offset(producer) {
        Some(offset) => offset.to_string(),
        None => "-".to_owned(),
    };
    vec![
        producer.producer_id.to_string(),
        producer.producer_epoch.to_string(),
        producer.last_sequence.to_string(),
        format_millis(producer.last_timestamp_ms),
        transaction_start,
    ]
}

/// Returns the first offset of the producer's open transaction, if it has one.
fn open_transaction_offset(producer: &ProducerDescription) -> Option<i64> {
    let offset = producer.transaction_start_offset;
    (offset >= 0).then_some(offset)
}

/// Prints the hanging transactions that have had no write for `idle_ms`. With `abort`, aborts them first.
async fn find_hanging_transactions(
    admin: &Admin,
    topic: Option<&str>,
    idle_ms: i64,
    abort: bool,
    format: OutputFormat,
) -> Result<(), Failure> {
    let partitions = partitions_to_search(admin, topic).await?;
    let transactions = admin
        .find_hanging_transactions(&partitions, now_ms() - idle_ms)
        .await?;

    if abort {
        for transaction in &transactions {
            admin.abort_in_partition(transaction).await?;
        }
    }

    if format == OutputFormat::Json {
        for transaction in &transactions {
            output::print_json_line(&hanging_to_json(transaction, abort))?;
        }
        return Ok(());
    }

    if transactions.is_empty() {
        return output::print_line("no hanging transactions found");
    }

    let headings = [
        "TOPIC",
        "PARTITION",
        "PRODUCER",
        "EPOCH",
        "FIRST OFFSET",
        "LAST WRITE",
    ];
    let rows: Vec<Vec<String>> = transactions.iter().map(hanging_row).collect();
    output::print_table(&headings, &rows)?;
    if abort {
        output::print_line("aborted")
    } else {
        output::print_line("run with --abort to abort these transactions")
    }
}

/// Returns the partitions of `only_topic`, or of all topics if it is `None`.
async fn partitions_to_search(
    admin: &Admin,
    only_topic: Option<&str>,
) -> Result<Vec<(String, i32)>, Failure> {
    let metadata = admin.client().refresh_all().await?;
    if let Some(topic) = only_topic
        && !metadata.topics.contains_key(topic)
    {
        return Err(Failure::msg(format_args!("topic {topic} does not exist")));
    }

    let mut partitions = Vec::new();
    for (name, topic) in &metadata.topics {
        let is_selected = only_topic.is_none_or(|only_topic| only_topic == name);
        if is_selected {
            for partition in &topic.partitions {
                partitions.push((name.clone(), partition.partition));
            }
        }
    }
    Ok(partitions)
}

fn hanging_to_json(transaction: &HangingTransaction, aborted: bool) -> Value {
    let producer = &transaction.producer;
    json!({
        "topic": transaction.topic, "partition": transaction.partition, "producer_id": producer.producer_id,
        "producer_epoch": producer.producer_epoch, "first_offset": producer.transaction_start_offset,
        "last_write_ms": producer.last_timestamp_ms, "aborted": aborted,
    })
}

fn hanging_row(transaction: &HangingTransaction) -> Vec<String> {
    let producer = &transaction.producer;
    vec![
        transaction.topic.clone(),
        transaction.partition.to_string(),
        producer.producer_id.to_string(),
        producer.producer_epoch.to_string(),
        producer.transaction_start_offset.to_string(),
        format_millis(producer.last_timestamp_ms),
    ]
}
