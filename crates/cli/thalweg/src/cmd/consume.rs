//! `thalweg consume`: records become lines.

mod print;
mod reading;
mod sharing;

use crate::cmd::produce::unescape;
use crate::cmd::schema::records::Decoding;
use crate::position::{Position, position};
use clap::{Args, ValueEnum};
use cli_common::examples;
use cli_common::options::{Connection, Format};
use cli_common::output::Failure;
use client::Isolation;
use print::{Line, Printer};
use reading::Reading;

/// Output gathered before it is written.
const OUT_BYTES: usize = 256 * 1024;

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
pub(crate) struct Consume {
    /// Topics, or patterns of their names such as 'rides.*'
    #[arg(required = true)]
    topic: Vec<String>,
    /// Only these partitions; may be repeated [default: all]
    #[arg(long, short, alias = "partitions", value_delimiter = ',')]
    partition: Vec<i32>,
    /// Where to begin: earliest, latest, an offset, -N for the last N of each partition, a duration back such as 1h, or
    /// a time such as 2026-11-24T10:00Z or @1795514400000
    #[arg(long, short, alias = "offset", default_value = "earliest", value_parser = position, allow_hyphen_values = true)]
    from: Position,
    /// Read as a member of this group: go on where it has committed, and commit what was printed. Where it has not,
    /// --from counts
    #[arg(long, short, conflicts_with = "partition")]
    group: Option<String>,
    /// Read as a member of this share group: each record goes to one of its members, and is done with when it is
    /// printed. Where a new group begins is its config share.auto.offset.reset
    #[arg(long, value_name = "GROUP", conflicts_with_all = ["group", "partition", "from", "isolation"])]
    share: Option<String>,
    /// Stop after this many records
    #[arg(long, short = 'n', aliases = ["num", "max-messages"])]
    count: Option<u64>,
    /// Go on at the end and wait for more; with --timeout, until nothing has come for so long
    /// [default: stop at the end that the topics have now]
    #[arg(long, short = 'F')]
    follow: bool,
    /// How a record is printed, with %t topic, %p partition, %o offset, %k key, %s value, %T timestamp, %h headers, %%
    /// and \n \t [default: %s\n]
    #[arg(long, value_name = "TEXT", conflicts_with_all = ["print_key", "print_headers"])]
    format: Option<String>,
    /// Print the key before the value
    #[arg(long, short = 'k')]
    print_key: bool,
    /// Print the headers first, as NAME=VALUE,NAME=VALUE
    #[arg(long, short = 'H')]
    print_headers: bool,
    /// The text between headers, key and value
    #[arg(long, default_value = "\\t", value_name = "TEXT")]
    key_separator: String,
    /// Whether records of open and aborted transactions are seen
    #[arg(long, alias = "isolation-level", value_enum, default_value_t = IsolationArg::ReadUncommitted)]
    isolation: IsolationArg,
    #[command(flatten)]
    decoding: Decoding,
    #[command(flatten)]
    pub(crate) connection: Connection,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum IsolationArg {
    /// They are
    #[value(name = "read_uncommitted")]
    ReadUncommitted,
    /// They are not
    #[value(name = "read_committed")]
    ReadCommitted,
}

impl Consume {
    fn isolation(&self) -> Isolation {
        match self.isolation {
            IsolationArg::ReadUncommitted => Isolation::ReadUncommitted,
            IsolationArg::ReadCommitted => Isolation::ReadCommitted,
        }
    }

    fn printer(&self) -> Result<Printer, Failure> {
        match (self.connection.output, &self.format) {
            (Format::Json, _) => Ok(Printer::json()),
            (Format::Text, Some(format)) => Printer::parse(format).map_err(Failure::said),
            (Format::Text, None) => Ok(Printer::line(&Line {
                headers: self.print_headers,
                key: self.print_key,
                separator: &unescape(&self.key_separator),
            })),
        }
    }
}

pub(crate) async fn run(command: Consume) -> Result<(), Failure> {
    let client = command.connection.connect().await?;
    let printer = command.printer()?.with(command.decoding.begin(&client).await?);
    match &command.share {
        Some(group) => sharing::run(&client, &command, group, &printer).await,
        None => Reading::begin(&client, &command).await?.run(&printer).await,
    }
}
