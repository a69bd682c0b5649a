//! Decodes, filters and formats records for stdout.

use crate::cmd::produce::{is_hex_object, unescape};
use crate::cmd::schema::records::{DecodedField, Field, RecordDecoder, SchemaId};
use cli_common::output::{Failure, bytes_to_hex_json, bytes_to_json, escape_for_terminal};
use record::RecordView;
use record_filter::filter::{DecodedRecord, RecordFilter};
use record_filter::json as json_text;
use serde_json::{Value, json};
use std::borrow::Cow;
use std::sync::Arc;

pub(super) enum FormatPart {
    Literal(Vec<u8>),
    Topic,
    Partition,
    Offset,
    Field(Field),
    /// The number of bytes that `Field` prints, or -1 for null.
    Size(Field),
    Timestamp,
    Headers,
}

/// The output format.
pub(super) enum Layout {
    Text(Vec<FormatPart>),
    /// One object per record. With `nests_values`, a key or value that is JSON is nested instead of quoted.
    Json {
        nests_values: bool,
    },
}

/// Prints records in a fixed format.
pub(super) struct RecordPrinter {
    pub(super) layout: Layout,
    /// The decoder, unless `--raw` is given.
    pub(super) decoder: Option<RecordDecoder>,
    pub(super) filter: Option<Arc<RecordFilter>>,
    /// Whether a failed schema lookup ends the command. A filter would skip the records that were not decoded, and a
    /// group would commit them.
    pub(super) requires_registry: bool,
    /// Whether the output is a terminal, which must not act on the contents of records.
    pub(super) is_terminal: bool,
}

impl Layout {
    /// Returns a layout with one line per record. `separator` follows the headers and the key.
    pub(super) fn for_lines(has_headers: bool, has_key: bool, separator: &str) -> Layout {
        let separator = || FormatPart::Literal(unescape(separator));
        let mut parts = Vec::new();
        if has_headers {
            parts.extend([FormatPart::Headers, separator()]);
        }
        if has_key {
            parts.extend([FormatPart::Field(Field::Key), separator()]);
        }
        parts.extend([
            FormatPart::Field(Field::Value),
            FormatPart::Literal(b"\n".to_vec()),
        ]);
        Layout::Text(parts)
    }

    /// Parses a format such as `%k %s\n`. The specifiers are those of kcat, and those of rpk that do not conflict.
    pub(super) fn from_format(format: &str) -> Result<Layout, Failure> {
        let mut parts = Vec::new();
        let mut rest = format;
        while let Some((literal, after)) = rest.split_once('%') {
            let mut chars = after.chars();
            let specifier = chars.next();
            rest = chars.as_str();

            parts.push(FormatPart::Literal(unescape(literal)));
            parts.push(parse_specifier(specifier, rest)?);
        }

        if parts.is_empty() {
            return Err(Failure::msg(format!(
                "the format `{format}` prints no part of a record: use a format such as '%k %s\\n', --output json for \
                 JSON, or --from for the start position"
            )));
        }

        parts.push(FormatPart::Literal(unescape(rest)));
        Ok(Layout::Text(parts))
    }
}

/// Parses the character after a `%`, which is `None` at the end of the format. `rest` is the text that follows it.
fn parse_specifier(specifier: Option<char>, rest: &str) -> Result<FormatPart, Failure> {
    // `{"` starts a JSON object in the literal text.
    let has_modifier = rest.starts_with('{') && !rest.starts_with("{\"");

    let part = match specifier {
        Some('%') => FormatPart::Literal(b"%".to_vec()),
        Some(_) if has_modifier => {
            return Err(Failure::msg(
                "--format does not support modifiers such as %v{hex}: use --output json",
            ));
        }
        Some('t') => FormatPart::Topic,
        Some('p') => FormatPart::Partition,
        Some('o') => FormatPart::Offset,
        Some('k') => FormatPart::Field(Field::Key),
        Some('s' | 'v') => FormatPart::Field(Field::Value),
        Some('K') => FormatPart::Size(Field::Key),
        Some('S' | 'V') => FormatPart::Size(Field::Value),
        Some('T' | 'd') => FormatPart::Timestamp,
        Some('h') => FormatPart::Headers,
        other => {
            let specifier = other.map(String::from).unwrap_or_default();
            return Err(Failure::msg(format!(
                "unknown format specifier %{specifier}: see `thalweg consume --help`"
            )));
        }
    };
    Ok(part)
}

impl RecordPrinter {
    /// Prepares for the records of another fetch.
    pub(super) fn start_fetch(&mut self) {
        if let Some(decoder) = &mut self.decoder {
            decoder.expire_lookups();
        }
    }

    /// Queues the schemas that the record needs, and returns whether `load_schemas` must be called before printing it.
    pub(super) fn request_schemas(&mut self, record: &RecordView<'_>) -> bool {
        match &mut self.decoder {
            Some(decoder) => decoder.request_schemas(record),
            None => false,
        }
    }

    pub(super) async fn load_schemas(&mut self) -> Result<(), Failure> {
        let Some(decoder) = &mut self.decoder else {
            return Ok(());
        };

        match decoder.load_schemas().await {
            Ok(()) => {}
            Err(reason) if self.requires_registry => {
                let fix = "Stopping, so that the group does not skip records. Pass --raw to filter the stored bytes";
                return Err(Failure::msg(format!(
                    "cannot decode records for --filter: {reason}. {fix}"
                )));
            }
            Err(reason) => decoder.warn_about_registry(&reason),
        }
        Ok(())
    }

    /// Appends the record to `out` if it matches the filter, and returns whether it does.
    pub(super) fn print(
        &mut self,
        topic_partition: (&str, i32),
        record: &RecordView<'_>,
        out: &mut Vec<u8>,
    ) -> bool {
        let fields = match &mut self.decoder {
            Some(decoder) => {
                Field::BOTH.map(|field| decoder.decode(topic_partition, record, field))
            }
            None => [record.key, record.value].map(DecodedField::unchanged),
        };

        let (_, partition) = topic_partition;
        if let Some(filter) = &self.filter
            && !matches_filter(filter, partition, record, &fields)
        {
            return false;
        }

        match &self.layout {
            Layout::Text(parts) => {
                for part in parts {
                    let start = out.len();
                    write_part(part, topic_partition, record, &fields, out);
                    // The user's own format may contain escape sequences on purpose.
                    if self.is_terminal && !matches!(part, FormatPart::Literal(_)) {
                        escape_from(start, out);
                    }
                }
            }
            Layout::Json { nests_values } => {
                let start = out.len();
                write_json(topic_partition, record, &fields, *nests_values, out);
                if self.is_terminal {
                    escape_from(start, out);
                }
            }
        }
        true
    }
}

/// Escapes the end of `out`, from the index `start`, for a terminal.
fn escape_from(start: usize, out: &mut Vec<u8>) {
    if let Cow::Owned(escaped) = escape_for_terminal(&out[start..]) {
        out.truncate(start);
        out.extend_from_slice(escaped.as_bytes());
    }
}

/// Returns the stored size of a record's key and value.
pub(super) fn key_and_value_bytes(record: &RecordView<'_>) -> u64 {
    let key = record.key.unwrap_or_default();
    let value = record.value.unwrap_or_default();
    (key.len() + value.len()) as u64
}

/// The key and the value, indexed by [`Field`].
type Fields<'r> = [DecodedField<'r>; 2];

fn matches_filter(
    filter: &RecordFilter,
    partition: i32,
    record: &RecordView<'_>,
    [key, value]: &Fields<'_>,
) -> bool {
    filter.matches(&DecodedRecord {
        partition,
        offset: record.offset.0,
        timestamp: record.timestamp.0,
        size: record.size(),
        key: key.bytes().map(Cow::Borrowed),
        value: value.bytes().map(Cow::Borrowed),
        headers: &|| {
            record
                .headers()
                .map(|(name, value)| (name.into_owned(), value.map(<[u8]>::to_vec)))
                .collect()
        },
    })
}

fn write_part(
    part: &FormatPart,
    (topic, partition): (&str, i32),
    record: &RecordView<'_>,
    fields: &Fields<'_>,
    out: &mut Vec<u8>,
) {
    match part {
        FormatPart::Literal(text) => out.extend_from_slice(text),
        FormatPart::Topic => out.extend_from_slice(topic.as_bytes()),
        FormatPart::Partition => write_text(partition, out),
        FormatPart::Offset => write_text(record.offset, out),
        FormatPart::Field(field) => {
            out.extend_from_slice(fields[*field as usize].bytes().unwrap_or_default())
        }
        FormatPart::Size(field) => match fields[*field as usize].bytes() {
            Some(bytes) => write_text(bytes.len(), out),
            None => write_text(-1, out),
        },
        FormatPart::Timestamp => write_text(record.timestamp.0, out),
        FormatPart::Headers => write_headers(record, out),
    }
}

fn write_text(text: impl ToString, out: &mut Vec<u8>) {
    out.extend_from_slice(text.to_string().as_bytes());
}

fn write_headers(record: &RecordView<'_>, out: &mut Vec<u8>) {
    for (i, (key, value)) in record.headers().enumerate() {
        if i > 0 {
            out.push(b',');
        }
        out.extend_from_slice(key.as_bytes());
        out.push(b'=');
        out.extend_from_slice(value.unwrap_or(b"NULL"));
    }
}

/// Writes a record as one line of JSON, in the form that `produce --input json` reads.
fn write_json(
    (topic, partition): (&str, i32),
    record: &RecordView<'_>,
    fields: &Fields<'_>,
    nests_values: bool,
    out: &mut Vec<u8>,
) {
    let topic = json!(topic);
    let offset = record.offset.0;
    let timestamp = record.timestamp.0;
    write_text(
        format_args!(
            r#"{{"topic":{topic},"partition":{partition},"offset":{offset},"timestamp":{timestamp}"#
        ),
        out,
    );

    for field in Field::BOTH {
        write_json_field(field, &fields[field as usize], nests_values, out);
    }

    let headers: Value = record
        .headers()
        .map(|(key, value)| json!({"key": key, "value": bytes_to_json(value)}))
        .collect();
    write_text(format_args!(",\"headers\":{headers}}}\n"), out);
}

/// Writes the key or value, so that `produce --input json` restores the stored bytes. If the JSON and the schema ID do
/// not determine those bytes, they are added in hexadecimal.
fn write_json_field(field: Field, data: &DecodedField<'_>, nests_values: bool, out: &mut Vec<u8>) {
    let name = field.name();
    write_text(format_args!(",\"{name}\":"), out);

    let Some(stored) = data.stored else {
        return out.extend_from_slice(b"null");
    };

    if let Some(json) = &data.json {
        out.extend_from_slice(json);
        write_restore_fields(name, data, data.is_lossy(), out);
    } else if nests_values && can_be_nested(field, stored) {
        let line = json_text::to_single_line(stored);
        out.extend_from_slice(&line);
        // Joining the lines only removes whitespace, so the same length means the same bytes.
        let is_lossy = line.len() != stored.len();
        write_restore_fields(name, data, is_lossy, out);
    } else if stored.starts_with(&[0]) {
        // Data that starts like a schema ID is not text, even if it is valid UTF-8.
        write_text(bytes_to_hex_json(stored), out);
    } else {
        write_text(bytes_to_json(Some(stored)), out);
    }
}

/// Writes `NAME_schema_id` if the field has a schema, and its stored bytes as `NAME_hex` if its JSON `is_lossy`.
fn write_restore_fields(name: &str, data: &DecodedField<'_>, is_lossy: bool, out: &mut Vec<u8>) {
    match data.schema_id() {
        Some(SchemaId::Prefix(id)) => write_text(format_args!(",\"{name}_schema_id\":{id}"), out),
        Some(SchemaId::Header(guid)) => {
            write_text(format_args!(",\"{name}_schema_id\":\"{guid}\""), out)
        }
        None => {}
    }

    if is_lossy && let Some(stored) = data.stored {
        write_text(
            format_args!(",\"{name}_hex\":{}", bytes_to_hex_json(stored)["hex"]),
            out,
        );
    }
}

/// Returns whether bytes without a schema are JSON that can be nested unambiguously. A JSON string, `null` and
/// `{"hex": ..}` cannot, because they stand for text, a missing value and binary data. A key that looks like a number
/// stays a string, like the other keys of its topic.
fn can_be_nested(field: Field, bytes: &[u8]) -> bool {
    match bytes.trim_ascii_start().first() {
        Some(b'{' | b'[') => json_text::is_valid(bytes) && !is_hex_object(bytes),
        Some(b'"' | b'n') | None => false,
        Some(_) => {
            field == Field::Value && bytes.trim_ascii() == bytes && json_text::is_valid(bytes)
        }
    }
}
