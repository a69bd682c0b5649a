//! `thalweg produce`: sends lines as records.
//!
//! One thread reads blocks of complete lines while the client's event loop sends them. They are connected by a bounded
//! queue, so input of any length is processed in constant memory.

mod creation_notice;
mod input;
mod json;
mod producer_options;
mod tombstones;
mod topic_writer;

use crate::cmd::schema::records::{EncodeArgs, Field, FieldInput, RecordEncoder};
use crate::invalid_value::InvalidValue;
use clap::Args;
use cli_common::examples;
use cli_common::options::{ConnectionArgs, OutputFormat};
use cli_common::output::{self, Failure, ProgressReporter};
use cli_common::signals::ShutdownSignals;
use cli_common::time::now_ms;
use client::{FailurePolicy, Producer, ProducerOptions, ProducerRecord, TransactionOptions};
pub(crate) use creation_notice::CreationNotice;
use input::InputFormat;
pub(crate) use json::is_hex_object;
pub(crate) use producer_options::ProducerArgs;
use record::Header;
use serde_json::json;
use std::borrow::Cow;
use std::io::{self, IsTerminal};
use std::path::PathBuf;
use tokio::time::Duration;
use topic_writer::TopicWriter;

/// Default batch size in bytes, before compression.
const BATCH_BYTES: usize = 128 * 1024;
/// The longest transaction timeout that brokers allow by default (`transaction.max.timeout.ms`).
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(900);

#[derive(Args)]
#[command(after_help = examples!(
    "seq 1 1000 | thalweg produce orders",
    "echo 17 | thalweg produce orders -k berlin",
    "echo 'berlin:17' | thalweg produce orders -K : -H source=meter -z zstd",
    "thalweg consume orders -o json | thalweg produce copy -i json -p same",
    "echo '{\"city\":\"berlin\"}' | thalweg produce users --value-schema ride.avsc",
))]
pub(crate) struct ProduceArgs {
    /// The topic
    topic: String,
    /// Input file, with one record per line; `-` for standard input
    #[arg(default_value = "-")]
    file: PathBuf,
    /// Input format
    #[arg(long, short, value_enum, default_value_t = InputFormat::Text)]
    input: InputFormat,
    /// Key for every record; with --key-separator, for the lines without the separator
    #[arg(long, short, value_name = "TEXT", allow_negative_numbers = true)]
    key: Option<String>,
    /// Split each line into key and value at this separator (`\t` for a tab)
    #[arg(long, short = 'K', value_name = "TEXT")]
    key_separator: Option<String>,
    /// Header to append to every record, as NAME=VALUE or NAME:VALUE; may be repeated
    #[arg(long, short = 'H', value_name = "NAME=VALUE", value_parser = parse_header)]
    header: Vec<(String, String)>,
    /// Send all records to this partition; with --input json, `same` keeps each record's original partition [default:
    /// by key]
    #[arg(long, short, value_name = "N|same", value_parser = parse_target_partition)]
    partition: Option<TargetPartition>,
    #[command(flatten)]
    encoding: EncodeArgs,
    #[command(flatten)]
    producer_args: ProducerArgs,
    /// Send empty values as null (tombstones), and empty keys too. Without --partition, a compacted topic is read
    /// first, to delete each key in every partition that has it
    #[arg(long, short = 'Z', alias = "tombstone")]
    tombstones: bool,
    /// Send all records in one transaction, so read_committed consumers see all or none
    #[arg(long)]
    transaction: bool,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

/// The target partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TargetPartition {
    Fixed(i32),
    FromInput,
}

fn parse_target_partition(text: &str) -> Result<TargetPartition, InvalidValue> {
    match text {
        "same" => Ok(TargetPartition::FromInput),
        number => number
            .parse()
            .map(TargetPartition::Fixed)
            .map_err(|_| InvalidValue::TargetPartition),
    }
}

/// Parses a header as kcat (`NAME=VALUE`) or rpk (`NAME:VALUE`) writes it. Rejects text that they split differently,
/// unless `=` comes first.
fn parse_header(text: &str) -> Result<(String, String), InvalidValue> {
    let Some((name, value)) = text.split_once('=').or_else(|| text.split_once(':')) else {
        return Err(InvalidValue::Header);
    };
    if name.contains(':') {
        return Err(InvalidValue::AmbiguousHeader);
    }

    match name.trim() {
        "" => Err(InvalidValue::Header),
        name => Ok((name.to_owned(), value.to_owned())),
    }
}

impl ProduceArgs {
    /// Rejects options that have no meaning for the input format.
    fn check_input_options(&self) -> Result<(), Failure> {
        let has_text_option = self.key_separator.is_some() || self.key.is_some() || self.tombstones;
        if self.input == InputFormat::Json && has_text_option {
            return Err(Failure::msg(
                "--key, --key-separator and --tombstones cannot be used with --input json, where each record has its \
                 own key and value",
            ));
        }

        if self.input == InputFormat::Whole && self.key_separator.is_some() {
            return Err(Failure::msg(
                "--key-separator cannot be used with --input whole: use --key",
            ));
        }

        let keeps_partitions = self.partition == Some(TargetPartition::FromInput);
        if keeps_partitions && self.input != InputFormat::Json {
            return Err(Failure::msg(
                "keeping each record's original partition requires --input json",
            ));
        }

        if self.key_separator.as_deref() == Some("") {
            return Err(Failure::msg("the key separator is empty"));
        }
        Ok(())
    }

    /// Returns the partition to send a record to, or `None` to select it by key.
    fn target_partition(&self, input_partition: Option<i32>) -> Option<i32> {
        match self.partition? {
            TargetPartition::Fixed(partition) => Some(partition),
            TargetPartition::FromInput => input_partition,
        }
    }

    /// Returns the headers that are added to every record.
    fn headers(&self) -> Vec<Header<'_>> {
        self.header
            .iter()
            .map(|(key, value)| Header {
                key,
                value: Some(value.as_bytes()),
            })
            .collect()
    }
}

/// Sends the input to the topic, in one transaction with `--transaction`. With JSON output, prints the totals.
pub(crate) async fn run(command: ProduceArgs) -> Result<(), Failure> {
    command.check_input_options()?;
    let options = command
        .producer_args
        .producer_options(BATCH_BYTES, command.connection.timeout())?;

    let client = command.connection.connect().await?;
    let options = ProducerOptions {
        transactional: command.transaction.then(unique_transaction_options),
        // A failed batch must not leave a gap, so no later line is sent after it.
        on_failure: FailurePolicy::Stop,
        ..options
    };
    let encoder = command
        .encoding
        .build_encoder(&command.connection, &client, &command.topic)
        .await?;
    let creation_notice = CreationNotice::prepare(&client, &command.topic).await?;
    let producer = Producer::new(client.clone(), options).await?;

    // Progress output would mix with the lines that the user is typing.
    let is_interactive = command.file.as_os_str() == "-" && io::stdin().is_terminal();
    let mut progress = ProgressReporter::new("sent", !is_interactive);
    let separator = command.key_separator.as_deref().map(unescape);
    let mut sender = LineSender {
        command: &command,
        writer: TopicWriter::new(
            &client,
            &producer,
            &command.topic,
            command.connection.timeout(),
        ),
        encoder,
        creation_notice,
        separator: separator.as_deref(),
        headers: command.headers(),
        line_number: 0,
    };

    let sending = sender.send_all(&mut progress);
    if command.transaction {
        run_in_transaction(&producer, sending).await?;
    } else {
        sending.await?;
    }
    progress.finish();

    if command.connection.output == OutputFormat::Json {
        output::print_json_line(
            &json!({"topic": command.topic, "records": progress.records, "bytes": progress.bytes}),
        )?;
    }
    Ok(())
}

/// Runs the future `sending` in a transaction, and commits if it succeeds. If it fails, the transaction is aborted,
/// because an open transaction would block `read_committed` consumers until it times out.
///
/// A shutdown signal interrupts `sending`. Once all records are sent, a signal no longer prevents the commit.
async fn run_in_transaction(
    producer: &Producer,
    sending: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    let mut signals = ShutdownSignals::new()?;
    producer.begin_transaction()?;

    let sent = tokio::select! {
        sent = sending => sent,
        () = signals.next() => Err(Failure::msg("interrupted by a signal; the transaction was not committed")),
    };
    let outcome = match sent {
        Ok(()) => producer.commit().await.map_err(Failure::from),
        Err(failure) => Err(failure),
    };

    if outcome.is_err() {
        abort_transaction(producer, &mut signals).await;
    }
    outcome
}

/// Aborts the open transaction, unless another signal arrives first. Logs a failure.
async fn abort_transaction(producer: &Producer, signals: &mut ShutdownSignals) {
    let error = tokio::select! {
        aborted = producer.abort() => match aborted {
            Ok(()) => return,
            Err(error) => error.to_string(),
        },
        () = signals.next() => "interrupted by another signal".to_owned(),
    };
    tracing::warn!(%error, "failed to abort the transaction; it may stay open until it times out");
}

/// Returns a transactional ID unique to this process, so that concurrent commands do not fence each other.
fn unique_transaction_options() -> TransactionOptions {
    let id = format!("thalweg-produce-{}-{}", now_ms(), std::process::id());
    TransactionOptions {
        id,
        timeout: TRANSACTION_TIMEOUT,
    }
}

struct LineSender<'a> {
    command: &'a ProduceArgs,
    writer: TopicWriter<'a>,
    encoder: RecordEncoder,
    creation_notice: CreationNotice,
    separator: Option<&'a [u8]>,
    /// Headers added to every record.
    headers: Vec<Header<'a>>,
    /// The 1-based number of the last line read.
    line_number: u64,
}

impl<'a> LineSender<'a> {
    /// Sends all input lines and waits until they are appended.
    async fn send_all(&mut self, progress: &mut ProgressReporter) -> Result<(), Failure> {
        let file = &self.command.file;
        let mut blocks = input::spawn_reader(file, self.command.input)?;

        while let Some(block) = blocks.recv().await {
            let block = block.map_err(|error| {
                Failure::msg(format!("cannot read {}: {error}", file.display()))
            })?;
            let lines = input::lines(&block, self.command.input);
            let records = match self.command.input {
                InputFormat::Text | InputFormat::Binary => self.send_text(lines).await,
                InputFormat::Json => self.send_json(lines).await,
                InputFormat::Whole => self.send_text(std::iter::once(&block[..])).await,
            };
            self.creation_notice.print_if_created();

            match records {
                Ok(records) => progress.add(records, block.len() as u64),
                Err(SendError::Failed(failure)) => return Err(failure),
                Err(SendError::InvalidLine(reason)) => {
                    // Wait for the earlier lines, so that the user knows where to resume.
                    self.writer.flush().await?;
                    return Err(self.invalid_line_failure(&reason));
                }
            }
        }

        self.writer.flush().await
    }

    /// Describes why the current line was not sent, and what became of the lines before it.
    fn invalid_line_failure(&self, reason: &str) -> Failure {
        let line_number = self.line_number;
        let earlier = if line_number == 1 {
            ""
        } else if self.command.transaction {
            " (the transaction is aborted)"
        } else {
            " (the lines before it were)"
        };
        Failure::msg(format!(
            "line {line_number} was not sent{earlier}: {reason}"
        ))
    }

    /// Sends each line as a value, or as a key and a value. Returns the number of records sent.
    async fn send_text<'b>(
        &mut self,
        lines: impl Iterator<Item = &'b [u8]>,
    ) -> Result<u64, SendError> {
        let now = now_ms();
        let partition = self.command.target_partition(None);

        let mut records = 0;
        for line in lines {
            self.line_number += 1;
            if self.skips(line) {
                continue;
            }

            let (key, value) = self.split_key_and_value(line)?;
            let key = match key {
                Some(key) => self.encode_text(Field::Key, key)?,
                None => None,
            };
            let value = self.encode_text(Field::Value, value)?;

            let record = ProducerRecord {
                partition,
                key: key.as_deref(),
                value: value.as_deref(),
                headers: &self.headers,
                timestamp_ms: Some(now),
            };
            self.writer.send(&record).await.map_err(SendError::Failed)?;
            records += 1;
        }
        Ok(records)
    }

    /// Returns whether a line is blank and cannot be a record. Any other blank line is sent.
    fn skips(&self, line: &[u8]) -> bool {
        if self.command.input == InputFormat::Whole || !line.trim_ascii().is_empty() {
            return false;
        }

        match self.separator {
            Some(_) => line.is_empty(),
            None => self.encode_text(Field::Value, line).is_err(),
        }
    }

    /// Splits a line at the key separator. A line that is not split gets the key from `--key`, which is required if a
    /// separator was given.
    fn split_key_and_value<'l>(
        &self,
        line: &'l [u8],
    ) -> Result<(Option<&'l [u8]>, &'l [u8]), SendError>
    where
        'a: 'l,
    {
        let default_key = self.command.key.as_deref().map(str::as_bytes);
        let Some(separator) = self.separator else {
            return Ok((default_key, line));
        };

        match split_once(line, separator) {
            Some((key, value)) => Ok((Some(key), value)),
            None if default_key.is_some() => Ok((default_key, line)),
            None => {
                let separator = self.command.key_separator.as_deref().unwrap_or_default();
                let fix = "add it, or pass --key to give such lines a key";
                Err(SendError::InvalidLine(format!(
                    "it has no key separator `{separator}`; {fix}"
                )))
            }
        }
    }

    /// Encodes a key or a value. With `--tombstones`, empty text becomes null.
    fn encode_text<'t>(
        &self,
        field: Field,
        text: &'t [u8],
    ) -> Result<Option<Cow<'t, [u8]>>, SendError> {
        if self.command.tombstones && text.is_empty() {
            return Ok(None);
        }

        let encoded = self.encoder.encode_text(field, text);
        encoded
            .map(Some)
            .map_err(|error| SendError::InvalidLine(error.to_string()))
    }

    /// Sends the record that each line describes, skipping blank lines. Returns the number of records sent.
    async fn send_json<'b>(
        &mut self,
        lines: impl Iterator<Item = &'b [u8]>,
    ) -> Result<u64, SendError> {
        let mut records = 0;
        for line in lines {
            self.line_number += 1;
            if line.trim_ascii().is_empty() {
                continue;
            }

            let input = json::parse_json_record(line)
                .map_err(|error| SendError::InvalidLine(error.to_string()))?;
            let mut headers: Vec<Header<'_>> = input
                .headers
                .iter()
                .map(|(key, value)| Header {
                    key,
                    value: value.as_deref(),
                })
                .collect();
            let key = self
                .encode_json_field(Field::Key, input.key, &mut headers)
                .await?;
            let value = self
                .encode_json_field(Field::Value, input.value, &mut headers)
                .await?;
            headers.extend(&self.headers);

            let record = ProducerRecord {
                partition: self.command.target_partition(input.partition),
                key: key.as_deref(),
                value: value.as_deref(),
                headers: &headers,
                timestamp_ms: input.timestamp_ms,
            };
            self.writer.send(&record).await.map_err(SendError::Failed)?;
            if let Some(timestamp_ms) = record.timestamp_ms {
                self.writer.warn_if_expired(timestamp_ms).await;
            }
            records += 1;
        }
        Ok(records)
    }

    /// Encodes the key or the value of a JSON record. Removes the field's schema header if the encoder discards it.
    async fn encode_json_field(
        &mut self,
        field: Field,
        input: FieldInput<'_>,
        headers: &mut Vec<Header<'_>>,
    ) -> Result<Option<Vec<u8>>, SendError> {
        let name = field.schema_header();
        let original = headers
            .iter()
            .find(|header| header.key == name)
            .and_then(|header| header.value);

        let mut schema_header = original;
        let encoded = self
            .encoder
            .encode_input(field, input, &mut schema_header)
            .await
            .map_err(|error| SendError::InvalidLine(error.to_string()))?;

        if schema_header != original {
            headers.retain(|header| header.key != name);
        }
        Ok(encoded)
    }
}

/// The reason why the current line was not sent.
enum SendError {
    InvalidLine(String),
    Failed(Failure),
}

fn split_once<'a>(line: &'a [u8], separator: &[u8]) -> Option<(&'a [u8], &'a [u8])> {
    let start = line
        .windows(separator.len())
        .position(|window| window == separator)?;
    Some((&line[..start], &line[start + separator.len()..]))
}

/// Expands `\t`, `\n`, `\r`, `\0`, `\xNN` and `\\`, since these characters are hard to type in a shell.
pub(crate) fn unescape(text: &str) -> Vec<u8> {
    let mut out = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();

    loop {
        let (byte, length) = match *rest {
            [] => return out,
            [b'\\', b't', ..] => (b'\t', 2),
            [b'\\', b'n', ..] => (b'\n', 2),
            [b'\\', b'r', ..] => (b'\r', 2),
            [b'\\', b'0', ..] => (0, 2),
            [b'\\', b'x', high, low, ..] => match json::hex_byte(high, low) {
                Some(byte) => (byte, 4),
                None => (b'x', 2),
            },
            [b'\\', other, ..] => (other, 2),
            [other, ..] => (other, 1),
        };
        out.push(byte);
        rest = &rest[length..];
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_are_accepted_as_kcat_and_rpk_write_them() {
        for (text, name, value) in [
            ("a=b", "a", "b"),
            ("a:b:c", "a", "b:c"),
            ("url=http://h", "url", "http://h"),
        ] {
            assert_eq!(parse_header(text), Ok((name.to_owned(), value.to_owned())));
        }
        assert!(
            ["a", "=b", "token:YQ=="]
                .iter()
                .all(|text| parse_header(text).is_err())
        );
    }

    #[test]
    fn key_separator_supports_backslash_escapes() {
        assert_eq!(unescape(r"\t\x1f\xff"), b"\t\x1f\xff");
        assert_eq!(unescape(r"a\\b\0"), b"a\\b\0");
        assert_eq!(
            split_once(b"k::v::w", b"::"),
            Some((&b"k"[..], &b"v::w"[..]))
        );
        assert_eq!(split_once(b"k", b"::"), None);
    }
}
