//! `thalweg topic offsets`: the equivalent of `kafka-get-offsets`.

use super::{chosen, wanted};
use crate::position::{FORMS, Position, position};
use cli_common::options::Format;
use cli_common::output::{self, Failure};
use client::{Admin, Isolation, Start};
use serde_json::json;

/// Special ListOffsets timestamp that selects the record with the largest timestamp (KIP-734).
const NEWEST_TIME: i64 = -3;

/// The position to look up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum At {
    Position(Position),
    /// The record with the largest timestamp.
    NewestTime,
}

/// Parses a position, or one of the special timestamps of Kafka's tool.
pub(super) fn at(text: &str) -> Result<At, String> {
    match text {
        "newest-time" | "max-timestamp" | "-3" => Ok(At::NewestTime),
        "-1" => Ok(At::Position(Position::At(Start::Latest))),
        "-2" => Ok(At::Position(Position::At(Start::Earliest))),
        _ => match position(text)? {
            // Kafka's tool interprets a plain number as milliseconds.
            Position::At(Start::Offset(millis)) => Ok(At::Position(Position::At(Start::Timestamp(millis)))),
            Position::Last(_) => Err(format!("expected one of: newest-time, {FORMS}")),
            place => Ok(At::Position(place)),
        },
    }
}

pub(super) async fn run(
    admin: &Admin,
    names: &[String],
    partitions: &[i32],
    at: Option<At>,
    format: Format,
) -> Result<(), Failure> {
    let (client, isolation) = (admin.client(), Isolation::ReadUncommitted);
    let mut rows = Vec::new();
    for topic in wanted(admin, names).await? {
        for partition in chosen(&topic, partitions)? {
            let name = &topic.name;
            let offsets = match at {
                None => {
                    let (start, end) = client.offset_range(name, partition, isolation).await?;
                    vec![start, end]
                }
                Some(At::Position(place)) => vec![place.offset(client, name, partition).await?],
                Some(At::NewestTime) => vec![client.list_offset(name, partition, NEWEST_TIME, isolation).await?.0],
            };
            match (format, offsets.as_slice()) {
                (Format::Json, [start, end]) => {
                    output::json(&json!({"topic": name, "partition": partition, "start": start, "end": end}))?;
                }
                (Format::Json, offsets) => {
                    output::json(&json!({"topic": name, "partition": partition, "offset": offsets.first()}))?;
                }
                (Format::Text, offsets) => {
                    let mut row = vec![name.clone(), partition.to_string()];
                    row.extend(offsets.iter().map(i64::to_string));
                    rows.push(row);
                }
            }
        }
    }
    let headings = ["TOPIC", "PARTITION", "START", "END"];
    match (format, at) {
        (Format::Json, _) => Ok(()),
        (Format::Text, None) => output::table(&headings, &rows),
        (Format::Text, Some(_)) => output::table(&[headings[0], headings[1], "OFFSET"], &rows),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_kafka_get_offsets_special_timestamps() {
        let position = |start| Ok(At::Position(Position::At(start)));
        assert_eq!((at("-1"), at("latest")), (position(Start::Latest), position(Start::Latest)));
        assert_eq!((at("-2"), at("-3")), (position(Start::Earliest), Ok(At::NewestTime)));
        assert_eq!(at("1795514400000"), position(Start::Timestamp(1_795_514_400_000)));
        assert_eq!(at("1h"), Ok(At::Position(Position::Ago(3_600_000))));
        assert!(at("-40").is_err() && at("soon").is_err());
    }
}
