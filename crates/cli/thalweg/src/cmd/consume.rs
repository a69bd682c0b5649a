//! `thalweg consume`: prints records as lines.

mod consume_loop;
mod print;
mod share_group;

use crate::cmd::produce::unescape;
use crate::cmd::schema::records::DecodeArgs;
use crate::position::{OffsetPosition, parse_position};
use clap::{Args, ValueEnum};
use cli_common::examples;
use cli_common::options::{ConnectionArgs, OutputFormat};
use cli_common::output::Failure;
use client::Isolation;
use consume_loop::ConsumeLoop;
use print::{LinePrefixOptions, RecordPrinter};

/// Number of output bytes buffered before writing.
const OUTPUT_BUFFER_BYTES: usize = 256 * 1024;

#[derive(Args)]
#[command(after_help = examples!(
    "thalweg consume rides",
    "thalweg consume rides orders --from 1h -n 10",
    "thalweg consume 'ri.*' -p 0 --from -5 --format '%t %o %k %s\\n'",
    "thalweg consume rides -g billing",
    "thalweg consume rides --share workers",
    "thalweg consume rides --decode -n 10",
    "thalweg consume rides -o json -n 3 | thalweg produce copy -i json",
))]
pub(crate) struct ConsumeArgs {
    /// Topic names or patterns, such as 'rides.*'
    #[arg(required = true)]
    topic: Vec<String>,
    /// Only these partitions; may be repeated [default: all]
    #[arg(long, short, alias = "partitions", value_delimiter = ',')]
    partition: Vec<i32>,
    /// Where to start: earliest, latest, an offset, -N for the last N of each partition, a duration ago such as 1h, or
    /// a time such as 2026-11-24T10:00Z or @1795514400000
    #[arg(long, short, alias = "offset", default_value = "earliest", value_parser = parse_position, allow_hyphen_values = true)]
    from: OffsetPosition,
    /// Consume as a member of this group: resume from its committed offsets, and commit the offsets of printed records.
    /// --from applies only to partitions with no committed offset
    #[arg(long, short, conflicts_with = "partition")]
    group: Option<String>,
    /// Consume as a member of this share group: each record goes to one member and is acknowledged once printed. A new
    /// group starts at its share.auto.offset.reset
    #[arg(long, value_name = "GROUP", conflicts_with_all = ["group", "partition", "from", "isolation"])]
    share: Option<String>,
    /// Stop after this many records
    #[arg(long, short = 'n', aliases = ["num", "max-messages"])]
    count: Option<u64>,
    /// Keep waiting for new records; with --timeout, stop when none arrive within the timeout [default: stop at the
    /// current end offsets]
    #[arg(long, short = 'F')]
    follow: bool,
    /// Output format: %t topic, %p partition, %o offset, %k key, %s value, %T timestamp, %h headers, %% and \n \t
    /// [default: %s\n]
    #[arg(long, value_name = "TEXT", conflicts_with_all = ["print_key", "print_headers"])]
    format: Option<String>,
    /// Print the key before the value
    #[arg(long, short = 'k')]
    print_key: bool,
    /// Print the headers first, as NAME=VALUE,NAME=VALUE
    #[arg(long, short = 'H')]
    print_headers: bool,
    /// Separator between headers, key and value
    #[arg(long, default_value = "\\t", value_name = "TEXT")]
    key_separator: String,
    /// Whether to show records of open and aborted transactions
    #[arg(long, alias = "isolation-level", value_enum, default_value_t = IsolationArg::ReadUncommitted)]
    isolation: IsolationArg,
    #[command(flatten)]
    decoding: DecodeArgs,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum IsolationArg {
    /// Show all records
    #[value(name = "read_uncommitted")]
    ReadUncommitted,
    /// Hide records of open and aborted transactions
    #[value(name = "read_committed")]
    ReadCommitted,
}

impl ConsumeArgs {
    fn isolation(&self) -> Isolation {
        match self.isolation {
            IsolationArg::ReadUncommitted => Isolation::ReadUncommitted,
            IsolationArg::ReadCommitted => Isolation::ReadCommitted,
        }
    }

    fn printer(&self) -> Result<RecordPrinter, Failure> {
        match (self.connection.output, &self.format) {
            (OutputFormat::Json, _) => Ok(RecordPrinter::json()),
            (OutputFormat::Text, Some(format)) => RecordPrinter::from_format(format).map_err(Failure::msg),
            (OutputFormat::Text, None) => Ok(RecordPrinter::for_lines(&LinePrefixOptions {
                show_headers: self.print_headers,
                key: self.print_key,
                separator: &unescape(&self.key_separator),
            })),
        }
    }
}

pub(crate) async fn run(command: ConsumeArgs) -> Result<(), Failure> {
    let client = command.connection.connect().await?;
    let printer = command.printer()?.with_decoder(command.decoding.build_decoder(&client).await?);
    match &command.share {
        Some(group) => share_group::run(&client, &command, group, &printer).await,
        None => ConsumeLoop::start(&client, &command).await?.run(&printer).await,
    }
}
