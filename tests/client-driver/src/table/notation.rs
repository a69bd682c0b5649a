//! The notation of bytes and records in the client table.

use crate::arguments::parse_number;
use crate::failure::Failure;
use client::{ConsumerRecord, Discontinuity, PartitionRecords};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use std::ops::ControlFlow;

/// The output of a command.
pub(super) type Lines = Vec<String>;

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'.').remove(b'_').remove(b'-');
/// Longer values are shown as their length and a digest.
const SHOWN_BYTES_MAX: usize = 64;

/// A record that a consumer has returned.
pub(super) struct Record {
    pub(super) partition: i32,
    pub(super) offset: i64,
    /// The value, in the table's notation.
    pub(super) value: String,
    pub(super) discontinuity: Option<Discontinuity>,
    /// The whole record, in the table's notation.
    pub(super) line: String,
}

/// The fields that the client's borrowed and owned records have in common.
struct Fields<'a> {
    partition: i32,
    offset: i64,
    timestamp_ms: i64,
    key: Option<&'a [u8]>,
    value: Option<&'a [u8]>,
    headers: Vec<String>,
}

impl Record {
    /// Decodes the records of one poll of a partition.
    pub(super) fn decode_all(records: &PartitionRecords) -> Result<Vec<Record>, Failure> {
        let mut decoded = Vec::new();

        records.for_each(&mut |record| {
            let headers = record.headers();

            decoded.push(Record::from(Fields {
                partition: records.partition,
                offset: record.offset.0,
                timestamp_ms: record.timestamp.0,
                key: record.key,
                value: record.value,
                headers: headers
                    .map(|(key, value)| format_header(&key, value))
                    .collect(),
            }));
            ControlFlow::Continue(())
        })?;

        Ok(decoded)
    }
}

impl From<ConsumerRecord> for Record {
    fn from(record: ConsumerRecord) -> Record {
        let headers = record.headers.iter();

        let fields = Fields {
            partition: record.partition,
            offset: record.offset,
            timestamp_ms: record.timestamp_ms,
            key: record.key.as_deref(),
            value: record.value.as_deref(),
            headers: headers
                .map(|(key, value)| format_header(key, value.as_deref()))
                .collect(),
        };

        Record {
            discontinuity: record.discontinuity,
            ..Record::from(fields)
        }
    }
}

impl From<Fields<'_>> for Record {
    fn from(fields: Fields<'_>) -> Record {
        let Fields {
            partition,
            offset,
            timestamp_ms,
            ..
        } = fields;
        let key = format_bytes(fields.key);
        let value = format_bytes(fields.value);
        let headers = fields.headers.join(",");

        Record {
            partition,
            offset,
            line: format!(
                "record {partition} {offset} key={key} value={value} ts={timestamp_ms} headers={headers}"
            ),
            value,
            discontinuity: None,
        }
    }
}

/// Returns the output of a command that prints one line.
pub(super) fn reply(line: impl Into<String>) -> Result<Lines, Failure> {
    Ok(vec![line.into()])
}

/// Decodes a word in which `%XX` is a byte. `~` is null, and `*N` is the letter x repeated N times.
pub(super) fn parse_bytes(word: &str) -> Result<Option<Vec<u8>>, Failure> {
    if word == "~" {
        return Ok(None);
    }

    match word.strip_prefix('*') {
        Some(count) => Ok(Some(vec![b'x'; parse_number(count)?])),
        None => Ok(Some(percent_decode_str(word).collect())),
    }
}

pub(super) fn parse_text(word: &str) -> String {
    percent_decode_str(word).decode_utf8_lossy().into_owned()
}

fn format_header(key: &str, value: Option<&[u8]>) -> String {
    format!(
        "{}:{}",
        format_bytes(Some(key.as_bytes())),
        format_bytes(value)
    )
}

fn format_bytes(bytes: Option<&[u8]>) -> String {
    match bytes {
        None => "~".to_owned(),
        Some(long) if long.len() > SHOWN_BYTES_MAX => {
            format!("*{}:{}", long.len(), &sha256_hex(long)[..8])
        }
        Some(short) => percent_encode(short, ESCAPED).to_string(),
    }
}

pub(super) fn sha256_hex(bytes: &[u8]) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, bytes);
    let digits = digest.as_ref().iter().map(|byte| format!("{byte:02x}"));

    Vec::from_iter(digits).concat()
}
