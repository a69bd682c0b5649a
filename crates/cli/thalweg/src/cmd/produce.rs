//! `thalweg produce`: sends lines as records.
//!
//! One thread reads blocks of complete lines while the client's event loop sends them. They are connected by a bounded
//! queue, so input of any length is processed in constant memory.

mod json;
mod producer_options;

use crate::cmd::schema::records::{EncodeArgs, RecordEncoder};
use clap::{Args, ValueEnum};
use cli_common::examples;
use cli_common::options::{ConnectionArgs, OutputFormat, parse_name_value};
use cli_common::output::{self, Failure, ProgressReporter};
use cli_common::signals::ShutdownSignals;
use cli_common::time::now_ms;
use client::{Producer, ProducerOptions, ProducerRecord, TransactionOptions};
pub(crate) use producer_options::ProducerArgs;
use record::Header;
use serde_json::json;
use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::path::PathBuf;
use tokio::sync::mpsc;
use tokio::time::Duration;

/// Default batch size in bytes, before compression.
const BATCH_BYTES: usize = 128 * 1024;
/// Number of bytes per read of the input.
const BLOCK_BYTES: usize = 256 * 1024;
/// Maximum number of blocks queued for the sender.
const MAX_QUEUED_LINE_BLOCKS: usize = 16;
/// The longest transaction timeout that brokers allow by default (`transaction.max.timeout.ms`).
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(900);
/// Maximum line length. No broker would accept a larger record.
const MAX_LINE_BYTES: usize = 256 * 1024 * 1024;

#[derive(Args)]
#[command(after_help = examples!(
    "seq 1 1000 | thalweg produce rides",
    "echo 'berlin:17' | thalweg produce rides -k : -H source=meter -z zstd",
    "thalweg consume rides -o json | thalweg produce copy -i json -p same",
    "echo '{\"city\":\"berlin\"}' | thalweg produce users --value-schema ride.avsc",
))]
pub(crate) struct ProduceArgs {
    /// The topic
    topic: String,
    /// Input file; `-` for standard input
    #[arg(default_value = "-")]
    file: PathBuf,
    /// Input format
    #[arg(long, short, value_enum, default_value_t = InputFormat::Text)]
    input: InputFormat,
    /// Separator between key and value (`\t` for a tab); a line without it has no key
    #[arg(long, short, value_name = "TEXT")]
    key_separator: Option<String>,
    /// Key for every record
    #[arg(long, value_name = "TEXT", conflicts_with = "key_separator")]
    key: Option<String>,
    /// Header to append to every record; may be repeated
    #[arg(long, short = 'H', value_name = "NAME=VALUE", value_parser = parse_name_value)]
    header: Vec<(String, String)>,
    /// Send all records to this partition; with --input json, `same` keeps each record's original partition [default:
    /// by key]
    #[arg(long, short, value_name = "N|same", value_parser = parse_target_partition)]
    partition: Option<TargetPartition>,
    #[command(flatten)]
    encoding: EncodeArgs,
    #[command(flatten)]
    producer_args: ProducerArgs,
    /// An empty value becomes a tombstone (with --key-separator)
    #[arg(long)]
    tombstones: bool,
    /// Send all records in one transaction, so read_committed consumers see all or none
    #[arg(long)]
    transaction: bool,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

/// The input line format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum InputFormat {
    /// A value, or a key and a value
    Text,
    /// A JSON object with key, value, headers and timestamp, as printed by `thalweg consume --output json`
    Json,
}

/// The target partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TargetPartition {
    Fixed(i32),
    FromInput,
}

fn parse_target_partition(text: &str) -> Result<TargetPartition, String> {
    match text {
        "same" => Ok(TargetPartition::FromInput),
        number => {
            number.parse().map(TargetPartition::Fixed).map_err(|_| "expected a partition number or `same`".to_owned())
        }
    }
}

pub(crate) async fn run(command: ProduceArgs) -> Result<(), Failure> {
    let separator = command.key_separator.as_deref().map(unescape);
    if separator.as_ref().is_some_and(String::is_empty) {
        return Err(Failure::msg("the key separator is empty"));
    }
    if command.input == InputFormat::Json && (command.key_separator.is_some() || command.key.is_some()) {
        return Err(Failure::msg(
            "--key and --key-separator cannot be used with --input json, where each record has its own key",
        ));
    }
    if command.input == InputFormat::Text && command.partition == Some(TargetPartition::FromInput) {
        return Err(Failure::msg("keeping each record's original partition requires --input json"));
    }
    let options = command.producer_args.producer_options(BATCH_BYTES, command.connection.timeout())?;
    let client = command.connection.connect().await?;
    let options = ProducerOptions { transactional: command.transaction.then(unique_transaction_options), ..options };
    let encoder = command.encoding.build_encoder(&client, &command.topic).await?;
    let producer = Producer::new(client, options).await?;
    let interactive = command.file.as_os_str() == "-" && io::stdin().is_terminal();
    let mut progress = ProgressReporter::new("sent", !interactive);
    let headers = command.header.iter().map(|(key, value)| Header { key, value: Some(value.as_bytes()) }).collect();
    let separator = separator.as_deref().map(str::as_bytes);
    let mut lines = LineSender { command: &command, encoder, separator, headers, line_number: 0 };
    let sending = lines.send_all(&producer, &mut progress);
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
    let mut endings = ShutdownSignals::new()?;
    producer.begin_transaction()?;
    let sent = tokio::select! {
        sent = sending => sent,
        () = endings.next() => Err(Failure::msg("interrupted by a signal; the transaction was not committed")),
    };
    let committed = match &sent {
        Ok(()) => producer.commit().await.map_err(Failure::from),
        Err(_) => sent,
    };
    if committed.is_err() {
        let aborted = tokio::select! {
            aborted = producer.abort() => aborted.map_err(|error| error.to_string()),
            () = endings.next() => Err("interrupted by another signal".to_owned()),
        };
        if let Err(error) = aborted {
            tracing::warn!(%error, "failed to abort the transaction; it may stay open until it times out");
        }
    }
    committed
}

/// Returns a transactional ID unique to this process, so that concurrent commands do not fence each other.
fn unique_transaction_options() -> TransactionOptions {
    let id = format!("thalweg-produce-{}-{}", now_ms(), std::process::id());
    TransactionOptions { id, timeout: TRANSACTION_TIMEOUT }
}

struct LineSender<'a> {
    command: &'a ProduceArgs,
    encoder: RecordEncoder,
    separator: Option<&'a [u8]>,
    /// Headers added to every record.
    headers: Vec<Header<'a>>,
    /// The 1-based number of the last line read.
    line_number: u64,
}

impl LineSender<'_> {
    /// Sends all input lines and waits until they are appended.
    async fn send_all(&mut self, producer: &Producer, progress: &mut ProgressReporter) -> Result<(), Failure> {
        let file = &self.command.file;
        let mut blocks = spawn_reader(file)?;
        while let Some(block) = blocks.recv().await {
            let block = block.map_err(|error| Failure::msg(format!("cannot read {}: {error}", file.display())))?;
            let lines = block.strip_suffix(b"\n").unwrap_or(&block).split(|byte| *byte == b'\n');
            let records = match self.command.input {
                InputFormat::Text => self.send_text(producer, lines).await?,
                InputFormat::Json => self.send_json(producer, lines).await?,
            };
            progress.add(records, block.len() as u64);
        }
        Ok(producer.flush().await?)
    }

    async fn send_text<'b>(
        &mut self,
        producer: &Producer,
        lines: impl Iterator<Item = &'b [u8]>,
    ) -> Result<u64, Failure> {
        let now = now_ms();
        let partition = match self.command.partition {
            Some(TargetPartition::Fixed(partition)) => Some(partition),
            Some(TargetPartition::FromInput) | None => None,
        };
        let every_key = self.command.key.as_deref().map(str::as_bytes);
        let mut records = 0;
        for line in lines {
            let (key, value) = match self.separator.and_then(|separator| split_once(line, separator)) {
                Some((key, value)) => (Some(key), value),
                None => (every_key, line),
            };
            let tombstone = self.command.tombstones && key.is_some() && value.is_empty();
            let value = (!tombstone).then_some(value);
            let written = (self.encoder.encode_key(key)?, self.encoder.encode_value(value)?);
            let (key, value) = (written.0.as_deref().or(key), written.1.as_deref().or(value));
            let record = ProducerRecord { partition, key, value, headers: &self.headers, timestamp_ms: now };
            producer.send(&self.command.topic, &record).await?;
            records += 1;
        }
        Ok(records)
    }

    async fn send_json<'b>(
        &mut self,
        producer: &Producer,
        lines: impl Iterator<Item = &'b [u8]>,
    ) -> Result<u64, Failure> {
        let mut records = 0;
        for line in lines {
            self.line_number += 1;
            if line.trim_ascii().is_empty() {
                continue;
            }
            let line_error = |reason| Failure::msg(format!("line {} was not sent: {reason}", self.line_number));
            let read = json::parse_json_record(line).map_err(line_error)?;
            let (key, value) = (read.key.as_deref(), read.value.as_deref());
            let written = (self.encoder.encode_key(key)?, self.encoder.encode_value(value)?);
            let headers: Vec<Header<'_>> = read.headers().chain(self.headers.iter().copied()).collect();
            let record = ProducerRecord {
                partition: match self.command.partition {
                    Some(TargetPartition::Fixed(partition)) => Some(partition),
                    Some(TargetPartition::FromInput) => read.partition,
                    None => None,
                },
                key: written.0.as_deref().or(key),
                value: written.1.as_deref().or(value),
                headers: &headers,
                timestamp_ms: read.timestamp_ms.unwrap_or_else(now_ms),
            };
            producer.send(&self.command.topic, &record).await?;
            records += 1;
        }
        Ok(records)
    }
}

fn split_once<'a>(line: &'a [u8], separator: &[u8]) -> Option<(&'a [u8], &'a [u8])> {
    let at = line.windows(separator.len()).position(|window| window == separator)?;
    Some((&line[..at], &line[at + separator.len()..]))
}

/// Expands `\t`, `\n`, `\r`, `\0` and `\\`, since these characters are hard to type in a shell.
pub(crate) fn unescape(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match (c, c == '\\') {
            (_, true) => match chars.next() {
                Some('t') => out.push('\t'),
                Some('n') => out.push('\n'),
                Some('r') => out.push('\r'),
                Some('0') => out.push('\0'),
                Some(other) => out.push(other),
                None => out.push('\\'),
            },
            (c, false) => out.push(c),
        }
    }
    out
}

type LineBlockResult = io::Result<Vec<u8>>;

/// Starts a thread that reads blocks of complete lines.
fn spawn_reader(file: &PathBuf) -> Result<mpsc::Receiver<LineBlockResult>, Failure> {
    let input: Box<dyn Read + Send> = if file.as_os_str() == "-" {
        Box::new(io::stdin())
    } else {
        Box::new(File::open(file).map_err(|error| Failure::msg(format!("cannot open {}: {error}", file.display())))?)
    };
    let (sender, receiver) = mpsc::channel(MAX_QUEUED_LINE_BLOCKS);
    std::thread::Builder::new()
        .name("input".to_owned())
        .spawn(move || read_line_blocks(input, |block| sender.blocking_send(block).is_ok()))
        .map_err(|error| Failure::msg(format!("cannot start a thread: {error}")))?;
    Ok(receiver)
}

/// Splits the input into blocks at line ends. The last block may lack a trailing newline.
fn read_line_blocks(mut input: impl Read, mut send: impl FnMut(LineBlockResult) -> bool) {
    let mut buffer: Vec<u8> = Vec::with_capacity(BLOCK_BYTES);
    let mut chunk = vec![0; BLOCK_BYTES];
    loop {
        let read = match input.read(&mut chunk) {
            Ok(0) => break,
            Ok(read) => read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => {
                send(Err(error));
                return;
            }
        };
        match chunk[..read].iter().rposition(|byte| *byte == b'\n') {
            Some(end) => {
                buffer.extend_from_slice(&chunk[..=end]);
                let rest = chunk[end + 1..read].to_vec();
                if !send(Ok(std::mem::replace(&mut buffer, rest))) {
                    return;
                }
            }
            None if buffer.len() + read > MAX_LINE_BYTES => {
                send(Err(io::Error::other(format!("a line is longer than {MAX_LINE_BYTES} bytes"))));
                return;
            }
            None => buffer.extend_from_slice(&chunk[..read]),
        }
    }
    if !buffer.is_empty() {
        send(Ok(buffer));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A reader that returns its bytes in fixed-size chunks.
    struct ChunkedReader<'a>(&'a [u8], usize);

    impl Read for ChunkedReader<'_> {
        fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
            let len = self.1.min(self.0.len()).min(buf.len());
            buf[..len].copy_from_slice(&self.0[..len]);
            self.0 = &self.0[len..];
            Ok(len)
        }
    }

    #[test]
    fn blocks_contain_complete_lines_for_any_read_size() {
        let text = b"one\n\ntwo and more\nlast without an end";
        for chunk_size in 1..=text.len() {
            let mut blocks = Vec::new();
            read_line_blocks(ChunkedReader(text, chunk_size), |block| {
                blocks.push(block.expect("reads"));
                true
            });
            assert_eq!(blocks.concat(), text);
            let (last, others) = blocks.split_last().expect("there should be at least one block");
            assert!(others.iter().all(|block| block.ends_with(b"\n")));
            assert_eq!(*last, b"last without an end");
        }
    }

    #[test]
    fn key_separator_supports_backslash_escapes() {
        assert_eq!(unescape(r"\t"), "\t");
        assert_eq!(unescape(r"a\\b\0"), "a\\b\0");
        assert_eq!(split_once(b"k::v::w", b"::"), Some((&b"k"[..], &b"v::w"[..])));
        assert_eq!(split_once(b"k", b"::"), None);
    }
}
