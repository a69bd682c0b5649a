//! The arguments of `thalweg consume`.

use crate::cmd::consume::print::Layout;
use crate::cmd::consume::until::{Until, parse_until};
use crate::cmd::schema::records::DecodeArgs;
use crate::invalid_value::InvalidValue;
use crate::position::{OffsetPosition, parse_position};
use clap::{Args, ValueEnum};
use cli_common::examples;
use cli_common::options::{ConnectionArgs, OutputFormat};
use cli_common::output::Failure;
use client::Isolation;
use record_filter::filter::RecordFilter;
use std::sync::Arc;
use tokio::time::Duration;

#[derive(Args)]
#[command(after_help = examples!(
    "thalweg consume rides",
    "thalweg consume rides orders --from 1h -n 10",
    "thalweg consume 'ri.*' -p 0 --from -5 --format '%t %o %k %s\\n'",
    "thalweg consume rides -g billing",
    "thalweg consume rides --share workers",
    "thalweg consume rides --from 2h --until 1h",
    "thalweg consume rides --filter 'value.km >= 5 and key != null' -n 10 -o json",
    "thalweg consume rides --raw -o json -n 3 | thalweg produce copy -i json",
))]
pub(crate) struct ConsumeArgs {
    /// Topic names or patterns, such as 'rides.*'
    #[arg(required = true)]
    pub(super) topic: Vec<String>,
    /// Only these partitions; may be repeated [default: all]
    #[arg(long, short, alias = "partitions", value_delimiter = ',')]
    pub(super) partition: Vec<i32>,
    /// Where to start: earliest, latest, an offset, -N for the last N of each partition, a duration ago such as 1h, or
    /// a time such as 2026-11-24T10:00Z or @1795514400000
    #[arg(long, alias = "offset", default_value = "earliest", value_parser = parse_position, allow_hyphen_values = true)]
    pub(super) from: OffsetPosition,
    /// Where to stop in each partition, without printing the record there: end, an offset, -N, a duration ago, a time,
    /// or a duration from now such as +30s. Add --follow to wait for an offset or a time that is not reached yet
    #[arg(long, value_name = "POSITION", value_parser = parse_until, allow_hyphen_values = true)]
    pub(super) until: Option<Until>,
    /// Print only the records that match, such as "value.km > 5 and key contains 'la'". --count counts the matches, and
    /// a group also commits the records that did not match
    #[arg(long, alias = "where", value_name = "EXPRESSION", value_parser = parse_filter)]
    pub(super) filter: Option<Arc<RecordFilter>>,
    /// Consume as a member of this group: resume from its committed offsets, and commit the offsets of printed records.
    /// --from applies only to partitions with no committed offset
    #[arg(long, short, short_alias = 'G', conflicts_with = "partition")]
    pub(super) group: Option<String>,
    /// Consume as a member of this share group: each record goes to one member and is acknowledged once printed. A new
    /// group starts at its share.auto.offset.reset
    #[arg(long, value_name = "GROUP", conflicts_with_all = ["group", "partition", "from", "isolation"])]
    pub(super) share: Option<String>,
    /// Stop after this many records
    #[arg(long, short = 'n', short_alias = 'c', aliases = ["num", "max-messages"], value_parser = parse_count)]
    pub(super) count: Option<u64>,
    /// Keep waiting for new records; with --timeout, stop when none arrive within the timeout [default: stop at the
    /// current end offsets]
    #[arg(long, short = 'F')]
    pub(super) follow: bool,
    /// Output format: %t topic, %p partition, %o offset, %k key, %s or %v value, %K and %S their sizes, %T or %d
    /// timestamp, %h headers, %% and \n \t [default: %s\n]
    #[arg(long, short, value_name = "TEXT", conflicts_with_all = ["print_key", "print_headers", "key_separator"])]
    pub(super) format: Option<String>,
    /// Print the key before the value
    #[arg(long, short = 'k')]
    pub(super) print_key: bool,
    /// Print the headers first, as NAME=VALUE,NAME=VALUE
    #[arg(long, short = 'H')]
    pub(super) print_headers: bool,
    /// Separator between headers, key and value; implies --print-key unless --print-headers is given [default: \t]
    #[arg(long, short = 'K', value_name = "TEXT")]
    pub(super) key_separator: Option<String>,
    /// Whether to show records of open and aborted transactions [default: read_uncommitted; read_committed with
    /// --output json, so that a copy does not commit aborted records]
    #[arg(long, alias = "isolation-level", value_enum)]
    pub(super) isolation: Option<IsolationArg>,
    #[command(flatten)]
    pub(super) decoding: DecodeArgs,
    #[command(flatten)]
    pub(crate) connection: ConnectionArgs,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum IsolationArg {
    /// Show all records
    #[value(name = "read_uncommitted")]
    ReadUncommitted,
    /// Hide records of open and aborted transactions
    #[value(name = "read_committed")]
    ReadCommitted,
}

pub(super) fn parse_filter(text: &str) -> Result<Arc<RecordFilter>, InvalidValue> {
    RecordFilter::parse(text)
        .map(Arc::new)
        .map_err(InvalidValue::Filter)
}

/// Parses a record count. Zero is rejected, because it means no limit in rpk.
pub(super) fn parse_count(text: &str) -> Result<u64, InvalidValue> {
    match text.parse() {
        Ok(count @ 1..) => Ok(count),
        _ => Err(InvalidValue::RecordCount),
    }
}

impl ConsumeArgs {
    pub(super) fn isolation(&self) -> Isolation {
        match self.isolation {
            Some(IsolationArg::ReadCommitted) => Isolation::ReadCommitted,
            None if self.connection.output == OutputFormat::Json => Isolation::ReadCommitted,
            Some(IsolationArg::ReadUncommitted) | None => Isolation::ReadUncommitted,
        }
    }

    /// Returns how long to wait for records. With `--follow`, there is no limit unless `--timeout` is given.
    pub(super) fn idle_timeout(&self) -> Option<Duration> {
        if self.follow {
            self.connection.explicit_timeout()
        } else {
            Some(self.connection.timeout())
        }
    }

    /// Returns the layout that the output options select. Fails if they conflict, or if `--format` is invalid.
    pub(super) fn layout(&self) -> Result<Layout, Failure> {
        let separator = self.key_separator.as_deref();
        let has_text_option =
            self.format.is_some() || self.print_key || self.print_headers || separator.is_some();

        if self.connection.output == OutputFormat::Json {
            if has_text_option {
                return Err(Failure::msg(
                    "--output json always prints keys and headers: omit --format, --print-key, --print-headers and \
                 --key-separator",
                ));
            }
            return Ok(Layout::Json {
                nests_values: !self.decoding.raw,
            });
        }

        if let Some(format) = &self.format {
            return Layout::from_format(format);
        }

        let has_key = self.print_key || (separator.is_some() && !self.print_headers);
        Ok(Layout::for_lines(
            self.print_headers,
            has_key,
            separator.unwrap_or("\t"),
        ))
    }
}
