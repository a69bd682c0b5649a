//! Formats records for stdout.

use crate::cmd::schema::records::Decoder;
use cli_common::output::bytes_as_json;
use record::RecordView;
use serde_json::{Value, json};

enum Part {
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
pub(super) struct Line<'a> {
    pub(super) headers: bool,
    pub(super) key: bool,
    /// Separator printed after each field.
    pub(super) separator: &'a str,
}

/// Prints records in a fixed format.
pub(super) struct Printer {
    json: bool,
    parts: Vec<Part>,
    decoder: Option<Decoder>,
}

impl Printer {
    pub(super) fn line(line: &Line<'_>) -> Printer {
        let separator = || Part::Literal(line.separator.as_bytes().to_vec());
        let mut parts = Vec::new();
        if line.headers {
            parts.extend([Part::Headers, separator()]);
        }
        if line.key {
            parts.extend([Part::Key, separator()]);
        }
        parts.extend([Part::Value, Part::Literal(b"\n".to_vec())]);
        Printer { json: false, parts, decoder: None }
    }

    pub(super) fn json() -> Printer {
        Printer { json: true, parts: Vec::new(), decoder: None }
    }

    /// Sets the decoder for keys and values that have a schema.
    pub(super) fn with(self, decoder: Option<Decoder>) -> Printer {
        Printer { decoder, ..self }
    }

    /// Parses a format such as `%k %s\n`.
    pub(super) fn parse(format: &str) -> Result<Printer, String> {
        let mut parts = Vec::new();
        let mut literal = String::new();
        let mut chars = format.chars();
        while let Some(c) = chars.next() {
            if c == '\\' {
                // An escape is two characters. `unescape` is the only place that interprets them.
                literal.push_str(&crate::cmd::produce::unescape(&format!("\\{}", chars.next().unwrap_or('\\'))));
                continue;
            }
            if c != '%' {
                literal.push(c);
                continue;
            }
            let part = match chars.next() {
                Some('t') => Part::Topic,
                Some('p') => Part::Partition,
                Some('o') => Part::Offset,
                Some('k') => Part::Key,
                Some('s') => Part::Value,
                Some('T') => Part::Timestamp,
                Some('h') => Part::Headers,
                Some('%') => {
                    literal.push('%');
                    continue;
                }
                other => {
                    return Err(format!("unknown format specifier %{}", other.map(String::from).unwrap_or_default()));
                }
            };
            if !literal.is_empty() {
                parts.push(Part::Literal(std::mem::take(&mut literal).into_bytes()));
            }
            parts.push(part);
        }
        if !literal.is_empty() {
            parts.push(Part::Literal(literal.into_bytes()));
        }
        Ok(Printer { json: false, parts, decoder: None })
    }

    pub(super) fn print(&self, topic: &str, partition: i32, record: &RecordView<'_>, out: &mut Vec<u8>) {
        match &self.decoder {
            Some(decoder) => decoder.show((topic, partition), record, |shown| self.put(topic, partition, shown, out)),
            None => self.put(topic, partition, record, out),
        }
    }

    fn put(&self, topic: &str, partition: i32, record: &RecordView<'_>, out: &mut Vec<u8>) {
        if self.json {
            out.extend_from_slice(as_json(topic, partition, record).to_string().as_bytes());
            out.push(b'\n');
            return;
        }
        for part in &self.parts {
            match part {
                Part::Literal(text) => out.extend_from_slice(text),
                Part::Topic => out.extend_from_slice(topic.as_bytes()),
                Part::Partition => out.extend_from_slice(partition.to_string().as_bytes()),
                Part::Offset => out.extend_from_slice(record.offset.to_string().as_bytes()),
                Part::Key => out.extend_from_slice(record.key.unwrap_or_default()),
                Part::Value => out.extend_from_slice(record.value.unwrap_or_default()),
                Part::Timestamp => out.extend_from_slice(record.timestamp.0.to_string().as_bytes()),
                Part::Headers => put_headers(record, out),
            }
        }
    }
}

fn put_headers(record: &RecordView<'_>, out: &mut Vec<u8>) {
    for (i, (key, value)) in record.headers().enumerate() {
        if i > 0 {
            out.push(b',');
        }
        out.extend_from_slice(key.as_bytes());
        out.push(b'=');
        out.extend_from_slice(value.unwrap_or(b"NULL"));
    }
}

fn as_json(topic: &str, partition: i32, record: &RecordView<'_>) -> Value {
    let headers: Vec<Value> =
        record.headers().map(|(key, value)| json!({"key": key, "value": bytes_as_json(value)})).collect();
    json!({
        "topic": topic, "partition": partition, "offset": record.offset.0, "timestamp": record.timestamp.0,
        "key": bytes_as_json(record.key), "value": bytes_as_json(record.value), "headers": headers,
    })
}
