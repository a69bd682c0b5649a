//! `thalweg topic offsets`: the equivalent of `kafka-get-offsets`.

use crate::cmd::topic::selection::{resolve_topics, select_partitions};
use crate::invalid_value::InvalidValue;
use crate::json::print_json;
use crate::position::{OffsetPosition, parse_position};
use cli_common::options::OutputFormat;
use cli_common::output::{self, Failure};
use client::{Admin, Client, Isolation, Start};
use serde::Serialize;

/// Special ListOffsets timestamp that selects the record with the largest timestamp (KIP-734).
const MAX_TIMESTAMP: i64 = -3;

/// The position to look up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OffsetSpec {
    Position(OffsetPosition),
    /// The record with the largest timestamp.
    MaxTimestamp,
}

#[derive(Serialize)]
struct PartitionOffsets<'a> {
    topic: &'a str,
    partition: i32,
    #[serde(flatten)]
    offsets: Offsets,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Offsets {
    At { offset: i64 },
    Range { start: i64, end: i64 },
}

/// Parses the value of `--at`: a position in the partition, or one of the special timestamps that `kafka-get-offsets`
/// accepts, such as -1 for the latest offset.
pub(super) fn parse_offset_spec(text: &str) -> Result<OffsetSpec, InvalidValue> {
    match text {
        "newest-time" | "max-timestamp" | "-3" => Ok(OffsetSpec::MaxTimestamp),
        "-1" => Ok(OffsetSpec::Position(OffsetPosition::At(Start::Latest))),
        "-2" => Ok(OffsetSpec::Position(OffsetPosition::At(Start::Earliest))),
        _ => match parse_position(text)? {
            // Treat a plain number as a timestamp in milliseconds instead of an offset, as `kafka-get-offsets` does.
            OffsetPosition::At(Start::Offset(millis)) => Ok(OffsetSpec::Position(
                OffsetPosition::At(Start::Timestamp(millis)),
            )),
            OffsetPosition::BeforeEnd(_) => Err(InvalidValue::OffsetSpec),
            position => Ok(OffsetSpec::Position(position)),
        },
    }
}

/// Prints the offset of each selected partition at the position `at`, or its start and end offsets if none is given.
pub(super) async fn run(
    admin: &Admin,
    names: &[String],
    partitions: &[i32],
    at: Option<OffsetSpec>,
    format: OutputFormat,
) -> Result<(), Failure> {
    let client = admin.client();
    let mut rows = Vec::new();
    for topic in resolve_topics(admin, names).await? {
        let name = &topic.name;
        for partition in select_partitions(&topic, partitions)? {
            let mut row = vec![name.clone(), partition.to_string()];
            let offsets = if let Some(spec) = at {
                let offset = look_up_offset(client, name, partition, spec).await?;
                row.push(offset.to_string());
                Offsets::At { offset }
            } else {
                let (start, end) = client
                    .offset_range(name, partition, Isolation::ReadUncommitted)
                    .await?;
                row.extend([start.to_string(), end.to_string()]);
                Offsets::Range { start, end }
            };

            match format {
                OutputFormat::Json => print_json(&PartitionOffsets {
                    topic: name,
                    partition,
                    offsets,
                })?,
                OutputFormat::Text => rows.push(row),
            }
        }
    }

    match format {
        OutputFormat::Json => Ok(()),
        OutputFormat::Text if at.is_some() => {
            output::print_table(&["TOPIC", "PARTITION", "OFFSET"], &rows)
        }
        OutputFormat::Text => output::print_table(&["TOPIC", "PARTITION", "START", "END"], &rows),
    }
}

async fn look_up_offset(
    client: &Client,
    topic: &str,
    partition: i32,
    spec: OffsetSpec,
) -> Result<i64, Failure> {
    match spec {
        OffsetSpec::Position(position) => position.offset(client, topic, partition).await,
        OffsetSpec::MaxTimestamp => {
            let (offset, _) = client
                .list_offset(topic, partition, MAX_TIMESTAMP, Isolation::ReadUncommitted)
                .await?;
            Ok(offset)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_kafka_get_offsets_special_timestamps() {
        let position = |start| Ok(OffsetSpec::Position(OffsetPosition::At(start)));
        assert_eq!(
            (parse_offset_spec("-1"), parse_offset_spec("latest")),
            (position(Start::Latest), position(Start::Latest))
        );
        assert_eq!(
            (parse_offset_spec("-2"), parse_offset_spec("-3")),
            (position(Start::Earliest), Ok(OffsetSpec::MaxTimestamp))
        );
        assert_eq!(
            parse_offset_spec("1795514400000"),
            position(Start::Timestamp(1_795_514_400_000))
        );
        assert_eq!(
            parse_offset_spec("1h"),
            Ok(OffsetSpec::Position(OffsetPosition::MillisAgo(3_600_000)))
        );
        assert!(parse_offset_spec("-40").is_err() && parse_offset_spec("soon").is_err());
    }
}
