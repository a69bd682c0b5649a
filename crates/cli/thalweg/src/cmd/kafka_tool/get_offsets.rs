//! `kafka-get-offsets`.

use crate::names::parse_pattern;
use clap::Args;
use cli_common::output::{Failure, print_line};
use client::{Admin, Isolation};
use regex::Regex;
use std::ops::Range;

const ALL_PARTITIONS: Range<i32> = 0..i32::MAX;

#[derive(Args)]
pub(super) struct GetOffsetsArgs {
    /// A topic name or pattern [default: all]
    #[arg(long, default_value = ".*", value_parser = parse_pattern)]
    topic: Regex,
    /// Only these partitions
    #[arg(long, value_delimiter = ',')]
    partitions: Vec<i32>,
    /// Topic patterns with optional partitions, such as orders:1,rides.*:0-4; a range excludes its end
    #[arg(long, value_delimiter = ',', value_parser = parse_selection, conflicts_with_all = ["topic", "partitions"])]
    topic_partitions: Vec<Selection>,
    /// latest or -1, earliest or -2, max-timestamp or -3, or milliseconds since the Unix epoch
    #[arg(long, default_value = "latest", value_parser = parse_time, allow_negative_numbers = true)]
    time: i64,
    /// Omit internal topics
    #[arg(long)]
    exclude_internal_topics: bool,
}

#[derive(Clone)]
struct Selection {
    topics: Regex,
    partitions: Range<i32>,
}

#[derive(Debug, thiserror::Error)]
enum InvalidArgument {
    #[error(transparent)]
    Pattern(#[from] regex::Error),
    #[error("invalid partition number: {0}")]
    Partition(#[from] std::num::ParseIntError),
    #[error("expected latest, earliest, max-timestamp or a timestamp")]
    Time,
}

/// Parses `PATTERN`, `PATTERN:N` or `PATTERN:FROM-TO`. The pattern and each end of a range may be empty.
fn parse_selection(text: &str) -> Result<Selection, InvalidArgument> {
    let (pattern, numbers) = text.split_once(':').unwrap_or((text, "-"));
    let parse_or = |number: &str, default: i32| match number {
        "" => Ok(default),
        number => number.parse(),
    };

    let partitions = match numbers.split_once('-') {
        Some((from, to)) => {
            parse_or(from, ALL_PARTITIONS.start)?..parse_or(to, ALL_PARTITIONS.end)?
        }
        None => {
            let partition: i32 = numbers.parse()?;
            partition..partition.saturating_add(1)
        }
    };

    let topics = parse_pattern(if pattern.is_empty() { ".*" } else { pattern })?;
    Ok(Selection { topics, partitions })
}

/// Returns the timestamp for a ListOffsets request.
fn parse_time(text: &str) -> Result<i64, InvalidArgument> {
    match (text, text.parse()) {
        ("latest", _) => Ok(-1),
        ("earliest", _) => Ok(-2),
        ("max-timestamp", _) => Ok(-3),
        (_, Ok(timestamp @ -3..)) => Ok(timestamp),
        _ => Err(InvalidArgument::Time),
    }
}

impl GetOffsetsArgs {
    fn selects(&self, topic: &str, partition: i32) -> bool {
        if self.topic_partitions.is_empty() {
            let has_partition = self.partitions.is_empty() || self.partitions.contains(&partition);
            return has_partition && self.topic.is_match(topic);
        }

        self.topic_partitions.iter().any(|selection| {
            selection.topics.is_match(topic) && selection.partitions.contains(&partition)
        })
    }
}

pub(super) async fn run(admin: &Admin, args: &GetOffsetsArgs) -> Result<(), Failure> {
    let mut topics = admin.list_topics().await?;
    if args.exclude_internal_topics {
        topics.retain(|topic| !topic.internal);
    }

    let mut partitions = Vec::new();
    for topic in &topics {
        for partition in &topic.partitions {
            if args.selects(&topic.name, partition.partition) {
                partitions.push((topic.name.as_str(), partition.partition));
            }
        }
    }
    if partitions.is_empty() {
        return Err(Failure::msg(
            "Could not match any topic-partitions with the specified filters",
        ));
    }

    let offsets = admin
        .client()
        .list_offsets(&partitions, args.time, Isolation::ReadUncommitted)
        .await?;
    for ((topic, partition), offset) in offsets {
        // The offset is -1 if the partition has no record at or after the time.
        if offset >= 0 {
            print_line(format_args!("{topic}:{partition}:{offset}"))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::{ALL_PARTITIONS, parse_selection};

    #[test]
    fn partition_range_excludes_its_end() {
        for (text, partitions) in [
            ("t", ALL_PARTITIONS),
            ("t:2", 2..3),
            ("t:1-3", 1..3),
            (":-3", 0..3),
            ("t.*:1-", 1..i32::MAX),
        ] {
            let selection = parse_selection(text).unwrap();
            assert!(selection.topics.is_match("t"), "{text}");
            assert_eq!(selection.partitions, partitions, "{text}");
        }
        assert!(parse_selection("t:one").is_err());
    }
}
