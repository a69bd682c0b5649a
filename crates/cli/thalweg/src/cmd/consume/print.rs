//! Formats records for stdout.

use crate::cmd::schema::records::RecordDecoder;
use cli_common::output::bytes_to_json;
use record::RecordView;
use serde_json::{Value, json};

enum FormatPart {
    Literal(Vec<u8>),
    Topic,
    Partition,
    Offset,
    Key,
    Value,
    Timestamp,
    Headers,
}

/// The fields printed before the value.
pub(super) struct LinePrefixOptions<'a> {
    pub(super) show_headers: bool,
    pub(super) key: bool,
    /// Separator printed after each field.
    pub(super) separator: &'a str,
}

/// Prints records in a fixed format.
pub(super) struct RecordPrinter {
    json: bool,
    parts: Vec<FormatPart>,
    decoder: Option<RecordDecoder>,
}

impl RecordPrinter {
    pub(super) fn for_lines(line: &LinePrefixOptions<'_>) -> RecordPrinter {
        let separator = || FormatPart::Literal(line.separator.as_bytes().to_vec());
        let mut parts = Vec::new();
        if line.show_headers {
            parts.extend([FormatPart::Headers, separator()]);
        }
        if line.key {
            parts.extend([FormatPart::Key, separator()]);
        }
        parts.extend([FormatPart::Value, FormatPart::Literal(b"\n".to_vec())]);
        RecordPrinter { json: false, parts, decoder: None }
    }

    pub(super) fn json() -> RecordPrinter {
        RecordPrinter { json: true, parts: Vec::new(), decoder: None }
    }

    /// Sets the decoder for keys and values that have a schema.
    pub(super) fn with_decoder(self, decoder: Option<RecordDecoder>) -> RecordPrinter {
        RecordPrinter { decoder, ..self }
    }

    /// Parses a format such as `%k %s\n`.
    pub(super) fn from_format(format: &str) -> Result<RecordPrinter, String> {
        let mut parts = Vec::new();
        let mut literal = String::new();
        let mut chars = format.chars();
        while let Some(c) = chars.next() {
            if c == '\\' {
                // Pass the backslash and the character after it to `unescape`, so that escape sequences are interpreted
                // in only one place.
                literal.push_str(&crate::cmd::produce::unescape(&format!("\\{}", chars.next().unwrap_or('\\'))));
                continue;
            }
            if c != '%' {
                literal.push(c);
                continue;
            }
            let part = match chars.next() {
                Some('t') => FormatPart::Topic,
                Some('p') => FormatPart::Partition,
                Some('o') => FormatPart::Offset,
                Some('k') => FormatPart::Key,
                Some('s') => FormatPart::Value,
                Some('T') => FormatPart::Timestamp,
                Some('h') => FormatPart::Headers,
                Some('%') => {
                    literal.push('%');
                    continue;
                }
                other => {
                    return Err(format!("unknown format specifier %{}", other.map(String::from).unwrap_or_default()));
                }
            };
            if !literal.is_empty() {
                parts.push(FormatPart::Literal(std::mem::take(&mut literal).into_bytes()));
            }
            parts.push(part);
        }
        if !literal.is_empty() {
            parts.push(FormatPart::Literal(literal.into_bytes()));
        }
        Ok(RecordPrinter { json: false, parts, decoder: None })
    }

    pub(super) fn print(&self, topic: &str, partition: i32, record: &RecordView<'_>, out: &mut Vec<u8>) {
        match &self.decoder {
            Some(decoder) => decoder
                .with_decoded((topic, partition), record, |decoded| self.write_record(topic, partition, decoded, out)),
            None => self.write_record(topic, partition, record, out),
        }
    }

    fn write_record(&self, topic: &str, partition: i32, record: &RecordView<'_>, out: &mut Vec<u8>) {
        if self.json {
            out.extend_from_slice(record_to_json(topic, partition, record).to_string().as_bytes());
            out.push(b'\n');
            return;
        }
        for part in &self.parts {
            match part {
                FormatPart::Literal(text) => out.extend_from_slice(text),
                FormatPart::Topic => out.extend_from_slice(topic.as_bytes()),
                FormatPart::Partition => out.extend_from_slice(partition.to_string().as_bytes()),
                FormatPart::Offset => out.extend_from_slice(record.offset.to_string().as_bytes()),
                FormatPart::Key => out.extend_from_slice(record.key.unwrap_or_default()),
                FormatPart::Value => out.extend_from_slice(record.value.unwrap_or_default()),
                FormatPart::Timestamp => out.extend_from_slice(record.timestamp.0.to_string().as_bytes()),
                FormatPart::Headers => write_headers(record, out),
            }
        }
    }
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

fn record_to_json(topic: &str, partition: i32, record: &RecordView<'_>) -> Value {
    let headers: Vec<Value> =
        record.headers().map(|(key, value)| json!({"key": key, "value": bytes_to_json(value)})).collect();
    json!({
        "topic": topic, "partition": partition, "offset": record.offset.0, "timestamp": record.timestamp.0,
        "key": bytes_to_json(record.key), "value": bytes_to_json(record.value), "headers": headers,
    })
}
