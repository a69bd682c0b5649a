//! `thalweg storage dump`.

use super::batch_scan;
use super::files::{FileKind, RecordKind, base_offset, file_kind, infer_content};
use super::schema::MessageSchemas;
use crate::cmd::storage::node_files::path_error;
use cli_common::options::OutputFormat;
use cli_common::output::{Failure, bytes_to_json, print_line, sanitize_for_terminal};
use cli_common::time::format_millis;
use partition_log::{OffsetEntry, ProducerStates, TimeEntry, TxnEntry};
use protocol::wire::DecodeError;
use record::control::ControlType;
use record::{BatchHeader, BatchView, Codec, RecordView};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

/// Batches that decompress to more than this are rejected.
const MAX_DECOMPRESSED_BYTES: usize = 1 << 30;

/// The last offset that is printed for a producer without batches.
const NO_OFFSET: i64 = -1;

/// Prints the contents of `files`, each in the way that its extension selects.
pub(super) fn run(
    files: &[PathBuf],
    records: bool,
    decode_as: Option<RecordKind>,
    format: OutputFormat,
) -> Result<(), Failure> {
    super::write_ahead::warn_if_not_replayed(files);

    let schemas = MessageSchemas::new();
    let has_headings = files.len() > 1 && format == OutputFormat::Text;

    for (index, file) in files.iter().enumerate() {
        if has_headings {
            let separator = if index > 0 { "\n" } else { "" };
            print_line(format_args!("{separator}{}:", file.display()))?;
        }

        let Some(kind) = file_kind(file) else {
            return Err(Failure::msg(format!(
                "unknown file type for {}: the extension is not one that Kafka uses in log directories",
                file.display()
            )));
        };

        match kind {
            FileKind::Segment | FileKind::MetadataSnapshot => {
                let formatter = RecordFormatter {
                    record_kind: decode_as.unwrap_or_else(|| infer_content(file)),
                    schemas: &schemas,
                    format,
                };
                dump_batches(file, records, &formatter)?;
            }
            FileKind::Text => text_lines(&read_file(file)?, format)
                .iter()
                .try_for_each(print_line)?,
            FileKind::OffsetIndex => offset_index(file, format)?,
            FileKind::TimeIndex => time_index(file, format)?,
            FileKind::TxnIndex => txn_index(file, format)?,
            FileKind::ProducerSnapshot => producer_snapshot(file, format)?,
        }
    }

    Ok(())
}

fn read_file(path: &Path) -> Result<Vec<u8>, Failure> {
    std::fs::read(path).map_err(path_error(path))
}

/// Formats each line of a text file as terminal-safe text or as a JSON object.
fn text_lines(bytes: &[u8], format: OutputFormat) -> Vec<String> {
    let text = String::from_utf8_lossy(bytes);
    let format_line = |(line_index, line): (usize, &str)| match format {
        OutputFormat::Text => sanitize_for_terminal(line).into_owned(),
        OutputFormat::Json => parse_line_fields(line_index, line)
            .unwrap_or_else(|| json!({ "line": line }))
            .to_string(),
    };

    text.lines().enumerate().map(format_line).collect()
}

/// Parses one line of a checkpoint, `meta.properties`, `partition.metadata` or JSON file. `line_index` counts from
/// zero. Returns `None` for a comment or a corrupt line, which the caller prints verbatim.
fn parse_line_fields(line_index: usize, line: &str) -> Option<Value> {
    if line.starts_with(['{', '#']) {
        return serde_json::from_str(line).ok();
    }

    if let Some((name, text)) = line.split_once(['=', ':']) {
        let text = text.trim();
        let value = match text.parse::<i64>() {
            Ok(number) => json!(number),
            Err(_) => json!(text),
        };
        return Some(json!({ name.trim(): value }));
    }

    parse_checkpoint_line(line_index, line)
}

/// Parses one line of a checkpoint file, which has its version, its number of entries, and then one entry per line.
fn parse_checkpoint_line(line_index: usize, line: &str) -> Option<Value> {
    let number = |word: &str| word.parse::<i64>().ok();
    let words: Vec<&str> = line.split(' ').collect();

    match words.as_slice() {
        [version] if line_index == 0 => Some(json!({ "version": number(version)? })),
        [entries] if line_index == 1 => Some(json!({ "entries": number(entries)? })),
        [epoch, start] => {
            Some(json!({ "leader_epoch": number(epoch)?, "start_offset": number(start)? }))
        }
        [topic, index, offset] => {
            Some(json!({ "topic": topic, "partition": number(index)?, "offset": number(offset)? }))
        }
        _ => None,
    }
}

/// Fails if the file ends with a partial entry, as a truncated file does.
fn check_no_partial_entry(path: &Path, bytes: &[u8], entry_bytes: usize) -> Result<(), Failure> {
    match bytes.len() % entry_bytes {
        0 => Ok(()),
        left => Err(Failure::msg(format!(
            "{} ends with an incomplete entry: {left} of {entry_bytes} bytes",
            path.display()
        ))),
    }
}

fn print_text_or_json(
    format: OutputFormat,
    text: &str,
    value: impl FnOnce() -> Value,
) -> Result<(), Failure> {
    match format {
        OutputFormat::Text => print_line(text),
        OutputFormat::Json => print_line(value()),
    }
}

/// Prints each batch of a file. The records of the metadata log and of control batches are always printed.
fn dump_batches(
    path: &Path,
    print_records: bool,
    formatter: &RecordFormatter<'_>,
) -> Result<(), Failure> {
    let prints_all_records = print_records || formatter.record_kind == RecordKind::Metadata;
    let mut scratch = Vec::new();

    let scan = batch_scan::for_each_batch(path, |position, batch| {
        print_batch(position, batch, formatter.format)?;
        if prints_all_records || batch.header.is_control() {
            dump_records(path, position, batch, formatter, &mut scratch)?;
        }
        Ok::<(), Failure>(())
    });
    let visited = scan.map_err(path_error(path))?;

    match visited? {
        None => Ok(()),
        Some(broken) => Err(Failure::msg(format!(
            "{} ends with an incomplete batch at position {}: {}",
            path.display(),
            broken.position,
            broken.reason
        ))),
    }
}

fn dump_records(
    path: &Path,
    position: u64,
    batch: &BatchView<'_>,
    formatter: &RecordFormatter<'_>,
    scratch: &mut Vec<u8>,
) -> Result<(), Failure> {
    let error_at = |error| {
        Failure::msg(format!(
            "{} at position {position}: {error}",
            path.display()
        ))
    };

    let records = batch
        .records(scratch, MAX_DECOMPRESSED_BYTES)
        .map_err(error_at)?;
    for record in records {
        let record = record.map_err(error_at)?;
        print_line(formatter.format_record(&record, batch.header.is_control()))?;
    }

    Ok(())
}

/// Prints a batch's header, with its byte `position` and whether its CRC is valid.
fn print_batch(position: u64, batch: &BatchView<'_>, format: OutputFormat) -> Result<(), Failure> {
    let header = &batch.header;
    let codec = header.codec().map_or("unknown", Codec::name);
    let valid = batch.verify_crc().is_ok();

    let producer = if header.has_producer_id() {
        format!(
            ", producer {} epoch {} sequence {}..{}",
            header.producer_id,
            header.producer_epoch,
            header.base_sequence,
            header.last_sequence()
        )
    } else {
        String::new()
    };
    let text = format!(
        "batch at {position}: offsets {}..{}, {} records, {} bytes, epoch {}, {}, max time {}, crc {:08x}{producer}",
        header.base_offset,
        header.last_offset(),
        header.record_count,
        header.size,
        header.leader_epoch,
        batch_flags(header, codec, valid).join(" "),
        format_timestamp(header.max_timestamp.0),
        header.crc,
    );

    print_text_or_json(format, &text, || {
        json!({
            "batch": {
                "position": position, "base_offset": header.base_offset.0, "last_offset": header.last_offset().0,
                "records": header.record_count, "bytes": header.size, "leader_epoch": header.leader_epoch.0, "codec": codec,
                "transactional": header.is_transactional(), "control": header.is_control(),
                "max_timestamp": header.max_timestamp.0, "crc": header.crc, "crc_valid": valid,
                "producer_id": header.producer_id.0, "producer_epoch": header.producer_epoch.0,
                "base_sequence": header.base_sequence,
            }
        })
    })
}

/// Returns the words that describe a batch's compression and attributes, and a CRC that does not match.
fn batch_flags(header: &BatchHeader, codec: &'static str, is_crc_valid: bool) -> Vec<&'static str> {
    let mut flags = vec![codec];

    if header.is_transactional() {
        flags.push("transactional");
    }
    if header.is_control() {
        flags.push("control");
    }
    if header.timestamp_type() == record::TimestampType::LogAppendTime {
        flags.push("append-time");
    }
    if !is_crc_valid {
        flags.push("CRC-MISMATCH");
    }

    flags
}

fn format_timestamp(millis: i64) -> String {
    if millis < 0 {
        "none".to_owned()
    } else {
        format_millis(millis)
    }
}

/// Formats the records of a file.
struct RecordFormatter<'a> {
    record_kind: RecordKind,
    schemas: &'a MessageSchemas,
    format: OutputFormat,
}

impl RecordFormatter<'_> {
    /// Formats a record as one line.
    fn format_record(&self, record: &RecordView<'_>, is_control: bool) -> String {
        let decoded = self.decode_internal(record, is_control);
        if self.format == OutputFormat::Json {
            return json!({ "record": record_to_json(record, decoded) }).to_string();
        }

        let content = match decoded {
            Ok(Some((Value::Null, value))) => {
                sanitize_for_terminal(&value.to_string()).into_owned()
            }
            Ok(Some((key, value))) => {
                sanitize_for_terminal(&format!("key {key} value {value}")).into_owned()
            }
            Ok(None) => format!(
                "key {} value {}{}",
                format_bytes(record.key),
                format_bytes(record.value),
                format_headers(record)
            ),
            Err(reason) => format!(
                "key {} value {} cannot be decoded: {reason}",
                format_bytes(record.key),
                format_bytes(record.value)
            ),
        };

        format!(
            "  {} {}: {content}",
            record.offset,
            format_timestamp(record.timestamp.0)
        )
    }

    /// Decodes the key and value of a Kafka-internal record. Returns `None` for a client record.
    fn decode_internal(
        &self,
        record: &RecordView<'_>,
        is_control: bool,
    ) -> Result<Option<(Value, Value)>, DecodeError> {
        let key = record.key.unwrap_or_default();
        let value = record.value.unwrap_or_default();

        if is_control {
            let kind = ControlType::from_key(key).ok_or(DecodeError::UnknownRecord(-1))?;
            let decoded = self.schemas.control_record(kind, value)?;
            return Ok(Some((Value::Null, decoded)));
        }

        match self.record_kind {
            RecordKind::Plain => Ok(None),
            RecordKind::Metadata => {
                let decoded = self.schemas.metadata_record(value)?;
                Ok(Some((Value::Null, decoded)))
            }
            topic @ (RecordKind::Offsets | RecordKind::Transactions | RecordKind::ShareState) => {
                // Pass the optional value, because coordinator topics have tombstones.
                let decoded = self.schemas.coordinator_record(topic, key, record.value)?;
                Ok(Some(decoded))
            }
        }
    }
}

/// Converts a record to JSON. If a record of an internal topic cannot be decoded, the JSON has its raw bytes and the
/// error.
fn record_to_json(
    record: &RecordView<'_>,
    decoded: Result<Option<(Value, Value)>, DecodeError>,
) -> Value {
    let (decoded, reason) = match decoded {
        Ok(decoded) => (decoded, None),
        Err(reason) => (None, Some(reason)),
    };
    let (key, value) =
        decoded.unwrap_or_else(|| (bytes_to_json(record.key), bytes_to_json(record.value)));
    let headers = record
        .headers()
        .map(|(key, value)| json!({"key": key, "value": bytes_to_json(value)}));

    let mut formatted = json!({
        "offset": record.offset.0, "timestamp": record.timestamp.0, "key": key, "value": value,
        "headers": headers.collect::<Vec<_>>(),
    });
    if let Some(reason) = reason {
        formatted["undecodable"] = json!(reason.to_string());
    }

    formatted
}

fn format_headers(record: &RecordView<'_>) -> String {
    let headers: Vec<String> = record
        .headers()
        .map(|(key, value)| format!("{key}={}", format_bytes(value)))
        .collect();
    if headers.is_empty() {
        String::new()
    } else {
        format!(" headers [{}]", headers.join(", "))
    }
}

/// Formats bytes as escaped, terminal-safe text if they are UTF-8, and as hex otherwise.
fn format_bytes(bytes: Option<&[u8]>) -> String {
    let Some(bytes) = bytes else {
        return "null".to_owned();
    };

    if let Ok(text) = std::str::from_utf8(bytes) {
        return format!("\"{}\"", text.escape_debug());
    }

    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    format!("0x{hex}")
}

fn offset_index(path: &Path, format: OutputFormat) -> Result<(), Failure> {
    let base = base_offset(path);
    let bytes = read_file(path)?;

    for entry in OffsetEntry::parse_all(&bytes) {
        let offset = base + i64::from(entry.relative_offset);
        print_text_or_json(
            format,
            &format!("offset {offset} position {}", entry.position),
            || json!({"offset": offset, "position": entry.position}),
        )?;
    }

    check_no_partial_entry(path, &bytes, OffsetEntry::SIZE_BYTES)
}

fn time_index(path: &Path, format: OutputFormat) -> Result<(), Failure> {
    let base = base_offset(path);
    let bytes = read_file(path)?;

    for entry in TimeEntry::parse_all(&bytes) {
        let offset = base + i64::from(entry.relative_offset);
        print_text_or_json(
            format,
            &format!(
                "time {} offset {offset}",
                format_timestamp(entry.timestamp.0)
            ),
            || json!({"timestamp": entry.timestamp.0, "offset": offset}),
        )?;
    }

    check_no_partial_entry(path, &bytes, TimeEntry::SIZE_BYTES)
}

fn txn_index(path: &Path, format: OutputFormat) -> Result<(), Failure> {
    let bytes = read_file(path)?;
    for entry in TxnEntry::parse_all(&bytes) {
        let text = format!(
            "aborted transaction of producer {}: offsets {}..{}, last stable offset {}",
            entry.producer_id, entry.first_offset, entry.last_offset, entry.last_stable_offset
        );
        print_text_or_json(format, &text, || {
            json!({
                "producer_id": entry.producer_id.0, "first_offset": entry.first_offset.0, "last_offset": entry.last_offset.0,
                "last_stable_offset": entry.last_stable_offset.0,
            })
        })?;
    }

    check_no_partial_entry(path, &bytes, TxnEntry::SIZE)
}

/// Prints one line for each producer in a producer state snapshot.
fn producer_snapshot(path: &Path, format: OutputFormat) -> Result<(), Failure> {
    let states = ProducerStates::from_snapshot(&read_file(path)?).ok_or_else(|| {
        Failure::msg(format!(
            "{} is corrupt: invalid checksum or length",
            path.display()
        ))
    })?;

    for (id, entry) in states.iter() {
        let last = entry
            .batches
            .back()
            .map_or(NO_OFFSET, |batch| batch.last_offset.0);
        let open = match entry.txn_first_offset {
            Some(offset) => offset.to_string(),
            None => "none".to_owned(),
        };

        let text = format!(
            "producer {id} epoch {}: last sequence {}, last offset {last}, last time {}, coordinator epoch {}, open transaction {open}",
            entry.epoch,
            entry.last_sequence(),
            format_timestamp(entry.last_timestamp.0),
            entry.coordinator_epoch,
        );
        print_text_or_json(format, &text, || {
            json!({
                "producer_id": id.0, "producer_epoch": entry.epoch.0, "last_sequence": entry.last_sequence(),
                "last_offset": last, "last_timestamp": entry.last_timestamp.0, "coordinator_epoch": entry.coordinator_epoch,
                "open_transaction": entry.txn_first_offset.map(|offset| offset.0),
            })
        })?;
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_file_lines_become_json_objects() {
        let lines = |bytes: &[u8]| text_lines(bytes, OutputFormat::Json);
        assert_eq!(
            lines(b"0\n1\nrides 0 17\n"),
            [
                r#"{"version":0}"#,
                r#"{"entries":1}"#,
                r#"{"topic":"rides","partition":0,"offset":17}"#
            ]
        );
        assert_eq!(
            lines(b"0\n2\n3 40\n4 x")[2..],
            [
                r#"{"leader_epoch":3,"start_offset":40}"#,
                r#"{"line":"4 x"}"#
            ]
        );
        assert_eq!(
            lines(b"version: 0\ntopic_id: eNvE"),
            [r#"{"version":0}"#, r#"{"topic_id":"eNvE"}"#]
        );
        assert_eq!(
            lines(br#"{"leaderId":2,"data_version":0}"#),
            [r#"{"leaderId":2,"data_version":0}"#]
        );
        assert_eq!(
            lines(b"#\nnode.id=1\xff\n")[1],
            "{\"node.id\":\"1\u{fffd}\"}"
        );
        assert_eq!(lines(b""), Vec::<String>::new());
        assert_eq!(
            text_lines(b"version=1\n\x1b[2Jx", OutputFormat::Text),
            ["version=1", "\\u{1b}[2Jx"]
        );
    }

    #[test]
    fn truncated_index_is_reported() {
        let check = |len: usize| {
            check_no_partial_entry(Path::new("0.index"), &vec![0; len], OffsetEntry::SIZE_BYTES)
        };
        assert!(check(0).is_ok() && check(16).is_ok());
        assert!(
            matches!(check(13), Err(Failure::Message(reason)) if reason.contains("0.index ends with an incomplete entry: 5 of 8 bytes"))
        );
    }
}
