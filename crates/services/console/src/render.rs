//! Formats keys, values and headers for display. Numbers in the data are copied as text and never parsed, so they keep
//! every digit.

use crate::dead_letters;
use crate::masking::TopicMasks;
use crate::redrive_history::DeadLetterId;
use crate::response::{HttpError, JsonInteger};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use client::PartitionRecords;
use parking_lot::Mutex;
use record::RecordView;
use record_filter::filter::{DecodedRecord, Headers, RecordField, decode_integer};
use record_filter::json;
use schema_formats::avro::JsonForm;
use schema_formats::data::SchemaRecordDecoder;
use schema_formats::{Schema, SchemaType, wire_format};
use schema_registry::User;
use serde::Serialize;
use serde_json::Value;
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt::Write;
use std::ops::ControlFlow;

/// Maximum bytes of a key or value in a record list.
const PREVIEW_BYTES: usize = 600;
/// Maximum bytes of a field that a record list shows as a column.
const COLUMN_BYTES: usize = 200;
/// Maximum bytes of a value in the full record view.
pub(crate) const MAX_FULL_VIEW_BYTES: usize = 2 << 20;

/// A key, value or header after decoding and masking.
#[derive(Clone, Debug)]
pub(crate) struct DecodedField<'a> {
    /// The raw bytes, or the decoded text if the record references a schema.
    pub(crate) bytes: Cow<'a, [u8]>,
    /// The type of the schema used for decoding.
    schema: Option<SchemaType>,
}

/// A key, value or header as the console shows it.
#[derive(Serialize)]
pub(crate) struct FieldView {
    format: &'static str,
    text: String,
    /// The size before truncation.
    bytes: usize,
    is_truncated: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    base64: Option<String>,
}

impl FieldView {
    pub(crate) fn is_decoded_with_schema(&self) -> bool {
        matches!(self.format, "avro" | "protobuf" | "json schema")
    }
}

/// A key, value or header in the form that `thalweg produce` accepts.
#[derive(Serialize)]
#[serde(untagged)]
pub(crate) enum ExportedField {
    Text(String),
    Binary { hex: String },
}

/// One row of the console's record list.
#[derive(Serialize)]
pub(crate) struct RecordRow {
    partition: i32,
    offset: JsonInteger,
    timestamp: JsonInteger,
    key: Option<FieldView>,
    value: Option<FieldView>,
    /// The label of a well-known payload.
    kind: Option<&'static str>,
    is_dead_letter: bool,
    headers: usize,
    bytes: usize,
    /// The text of each requested column, or `None` where the record lacks the field.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    columns: Vec<Option<String>>,
}

impl RecordRow {
    /// Returns the ID of this record of `topic`, if it is a dead letter.
    pub(crate) fn dead_letter_id(&self, topic: &str) -> Option<DeadLetterId> {
        self.is_dead_letter.then(|| DeadLetterId {
            topic: topic.to_owned(),
            partition: self.partition,
            offset: self.offset.0,
            timestamp: self.timestamp.0,
        })
    }
}

impl<'a> DecodedField<'a> {
    pub(crate) fn without_schema(bytes: Cow<'a, [u8]>) -> DecodedField<'a> {
        DecodedField {
            bytes,
            schema: None,
        }
    }

    /// Returns the name of the likely data format.
    pub(crate) fn format(&self) -> &'static str {
        match self.schema {
            Some(SchemaType::Avro) => "avro",
            Some(SchemaType::Json) => "json schema",
            Some(SchemaType::Protobuf) => "protobuf",
            None => guess_format(&self.bytes),
        }
    }

    /// Returns a truncated preview for record lists. It leaves out Kafka Connect's envelope, whose schema would fill
    /// the preview and is the same in every record.
    pub(crate) fn preview(&self) -> FieldView {
        self.payload_view(PREVIEW_BYTES)
            .unwrap_or_else(|| self.truncated_view(PREVIEW_BYTES))
    }

    /// Returns up to `bytes_max` bytes of the payload, if this is Kafka Connect's JSON envelope.
    pub(crate) fn payload_view(&self, bytes_max: usize) -> Option<FieldView> {
        let payload = json::connect_payload(&self.bytes)?;
        // `connect_payload` does not validate the text.
        if self.format() != "json" {
            return None;
        }

        Some(FieldView {
            format: "json",
            text: utf8_prefix(payload, bytes_max).into_owned(),
            bytes: payload.len(),
            is_truncated: payload.len() > bytes_max,
            base64: None,
        })
    }

    fn truncated_view(&self, bytes_max: usize) -> FieldView {
        let format = self.format();
        let text = match format {
            "binary" => to_hex(&self.bytes[..self.bytes.len().min(bytes_max / 2)]),
            "integer" => decode_integer(&self.bytes).unwrap_or_default().to_string(),
            _ => utf8_prefix(&self.bytes, bytes_max).into_owned(),
        };

        FieldView {
            format,
            text,
            bytes: self.bytes.len(),
            is_truncated: self.bytes.len() > bytes_max,
            base64: None,
        }
    }

    /// Returns this key, value or header for the record detail view. If `raw` is given and within the size limit, the
    /// view also includes those bytes in base64.
    pub(crate) fn full_view(&self, raw: Option<&[u8]>) -> FieldView {
        let mut view = self.truncated_view(MAX_FULL_VIEW_BYTES);
        if let Some(raw) = raw
            && raw.len() <= MAX_FULL_VIEW_BYTES
        {
            view.base64 = Some(BASE64_STANDARD.encode(raw));
        }
        view
    }

    /// Returns the data as text if it is valid UTF-8, and in hexadecimal otherwise.
    pub(crate) fn export(&self) -> ExportedField {
        match std::str::from_utf8(&self.bytes) {
            Ok(text) => ExportedField::Text(text.to_owned()),
            Err(_) => ExportedField::Binary {
                hex: to_hex(&self.bytes),
            },
        }
    }
}

/// Guesses the format of bytes that have no schema.
fn guess_format(bytes: &[u8]) -> &'static str {
    if decode_integer(bytes).is_some() {
        return "integer";
    }

    let Ok(text) = std::str::from_utf8(bytes) else {
        return "binary";
    };
    if text.contains(|c: char| c.is_control() && !c.is_whitespace()) {
        return "binary";
    }

    let is_json =
        text.trim_start().starts_with(['{', '[']) && serde_json::from_slice::<Value>(bytes).is_ok();
    if is_json { "json" } else { "text" }
}

/// Returns the longest prefix of at most `bytes_max` bytes that ends on a character boundary.
fn utf8_prefix(bytes: &[u8], bytes_max: usize) -> Cow<'_, str> {
    let is_continuation_byte = |byte: u8| byte & 0xC0 == 0x80;

    let mut end = bytes.len().min(bytes_max);
    while end > 0 && end < bytes.len() && is_continuation_byte(bytes[end]) {
        end -= 1;
    }
    String::from_utf8_lossy(&bytes[..end])
}

pub(crate) fn to_hex(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len() * 2);
    for byte in bytes {
        // Writing to a string cannot fail.
        let _ = write!(text, "{byte:02x}");
    }
    text
}

/// Recognizes well-known payloads, such as Debezium events, by their fields and returns a label.
pub(crate) fn payload_label(part: &DecodedField<'_>) -> Option<&'static str> {
    let value = &*part.bytes;
    if value == b"null" && part.schema.is_none() {
        return Some("the literal string \"null\" (not a tombstone)");
    }
    if matches!(part.format(), "text" | "binary") {
        return None;
    }

    let connect_payload = json::connect_payload(value);
    let payload = connect_payload.unwrap_or(value);
    let has = |name: &str| json::find_field(payload, name).is_some();

    if has("op") && has("source") {
        Some(debezium_label(payload))
    } else if has("specversion") && has("source") && has("type") {
        Some("CloudEvents")
    } else if has("__faust") {
        Some("Faust")
    } else if connect_payload.is_some() {
        Some("Kafka Connect JSON with schema")
    } else {
        None
    }
}

fn debezium_label(event: &[u8]) -> &'static str {
    match json::find_field(event, "op").map(json::unquote).as_deref() {
        Some("c") => "Debezium: row inserted",
        Some("u") => "Debezium: row updated",
        Some("d") => "Debezium: row deleted",
        Some("r") => "Debezium: snapshot row",
        Some("t") => "Debezium: table truncated",
        _ => "Debezium",
    }
}

/// Decodes one topic's records for display, applying schemas and masks.
pub(crate) struct RecordRenderer<'a> {
    pub(crate) masks: TopicMasks,
    pub(crate) reader: &'a Mutex<SchemaRecordDecoder>,
    user: &'a User,
    readable: ReadableSchemas,
}

/// The schemas with which a renderer decodes records. It shows any other record as bytes.
enum ReadableSchemas {
    /// The user has the console's own permissions.
    All,
    Only(BTreeSet<i32>),
}

impl<'a> RecordRenderer<'a> {
    /// Creates a renderer for `user`. Call [`RecordRenderer::authorize_schemas`] before you render fetched records.
    pub(crate) fn new(
        masks: TopicMasks,
        reader: &'a Mutex<SchemaRecordDecoder>,
        user: &'a User,
    ) -> RecordRenderer<'a> {
        let readable = match user.client() {
            Some(_) => ReadableSchemas::Only(BTreeSet::new()),
            None => ReadableSchemas::All,
        };

        RecordRenderer {
            masks,
            reader,
            user,
            readable,
        }
    }

    /// Returns the IDs of the registered schemas that the key and the value of `record` reference.
    pub(crate) fn schema_ids(&self, record: &RecordView<'_>) -> [Option<i32>; 2] {
        let id =
            |bytes: Option<&[u8]>, name| self.reader.lock().schema_id(bytes?, header(record, name));

        [
            id(record.key, wire_format::KEY_HEADER),
            id(record.value, wire_format::VALUE_HEADER),
        ]
    }

    /// Checks which of the schemas in `records` the user may read.
    pub(crate) async fn authorize_schemas(
        &mut self,
        records: &PartitionRecords,
    ) -> Result<(), HttpError> {
        let is_unrestricted = matches!(self.readable, ReadableSchemas::All);
        if is_unrestricted || self.reader.lock().state().is_empty() {
            return Ok(());
        }

        let mut ids = BTreeSet::new();
        // The pass that renders the records reports a damaged batch.
        drop(records.for_each(&mut |record| {
            ids.extend(self.schema_ids(record).into_iter().flatten());
            ControlFlow::Continue(())
        }));

        self.authorize_schema_ids(ids).await?;
        Ok(())
    }

    /// Checks which of the schemas `ids` the user may read. Returns whether that changes how records are rendered.
    pub(crate) async fn authorize_schema_ids(
        &mut self,
        ids: BTreeSet<i32>,
    ) -> Result<bool, HttpError> {
        let ReadableSchemas::Only(readable) = &mut self.readable else {
            return Ok(false);
        };
        let state = self.reader.lock().state().clone();

        let mut allowed = BTreeSet::new();
        for id in ids {
            if self.user.may_read_schema(&state, id).await? {
                allowed.insert(id);
            }
        }

        let has_changed = allowed != *readable;
        *readable = allowed;
        Ok(has_changed)
    }

    /// Returns whether the user may read the schema that a key or value references. True if it references none.
    pub(crate) fn may_decode(&self, bytes: &[u8], header: Option<&[u8]>) -> bool {
        let ReadableSchemas::Only(readable) = &self.readable else {
            return true;
        };

        let id = self.reader.lock().schema_id(bytes, header);
        id.is_none_or(|id| readable.contains(&id))
    }

    pub(crate) fn key<'r>(&self, record: &RecordView<'r>) -> Option<DecodedField<'r>> {
        let part = self.decode_field(record.key?, header(record, wire_format::KEY_HEADER));
        Some(DecodedField {
            bytes: self.masks.mask_key(part.bytes),
            schema: part.schema,
        })
    }

    pub(crate) fn value<'r>(&self, record: &RecordView<'r>) -> Option<DecodedField<'r>> {
        let part = self.decode_field(record.value?, header(record, wire_format::VALUE_HEADER));
        Some(DecodedField {
            bytes: self.masks.mask_value(part.bytes),
            schema: part.schema,
        })
    }

    pub(crate) fn headers(&self, record: &RecordView<'_>) -> Headers {
        let mask = |(name, value): (Cow<'_, str>, Option<&[u8]>)| {
            let value = value.map(|value| self.masks.mask_header(&name, value).into_owned());
            (name.into_owned(), value)
        };
        record.headers().map(mask).collect()
    }

    /// Returns whether the key or value references a schema that is not loaded yet.
    pub(crate) fn lacks_schema(&self, record: &RecordView<'_>) -> bool {
        self.is_schema_missing(record.key, header(record, wire_format::KEY_HEADER))
            || self.is_schema_missing(record.value, header(record, wire_format::VALUE_HEADER))
    }

    fn is_schema_missing(&self, bytes: Option<&[u8]>, header: Option<&[u8]>) -> bool {
        let Some(bytes) = bytes else {
            return false;
        };
        if !may_name_schema(bytes, header) {
            return false;
        }

        let schema_and_payload = self.reader.lock().split_schema_and_payload(bytes, header);
        !matches!(schema_and_payload, Ok(Some(_)))
    }

    /// Decodes a key or value if it references a schema that the user may read. Otherwise returns its bytes unchanged.
    fn decode_field<'r>(&self, bytes: &'r [u8], header: Option<&[u8]>) -> DecodedField<'r> {
        if may_name_schema(bytes, header)
            && self.may_decode(bytes, header)
            && let Some(decoded) = self.decode_with_schema(bytes, header)
        {
            return decoded;
        }

        DecodedField::without_schema(Cow::Borrowed(bytes))
    }

    /// Converts a key or value to JSON text. Returns `None` if its schema is unknown or does not match it.
    fn decode_with_schema(
        &self,
        bytes: &[u8],
        header: Option<&[u8]>,
    ) -> Option<DecodedField<'static>> {
        let (schema, data) = self
            .reader
            .lock()
            .split_schema_and_payload(bytes, header)
            .ok()??;

        let text = match &*schema {
            // Data with a JSON schema is already JSON. Return it unchanged, because parsing it could round its numbers.
            Schema::Json(_) => data,
            Schema::Avro(_) | Schema::Protobuf(_) => {
                let json = schema.decode(&data, JsonForm::HumanReadable).ok()?;
                json.to_string().into_bytes()
            }
        };

        Some(DecodedField {
            bytes: Cow::Owned(text),
            schema: Some(schema.kind()),
        })
    }

    /// Calls `visit` with the decoded and masked record.
    pub(crate) fn with_decoded_record<T>(
        &self,
        partition: i32,
        record: &RecordView<'_>,
        visit: impl FnOnce(&DecodedRecord<'_>) -> T,
    ) -> T {
        // A schema is referenced either by an ID prefix or by a header.
        let is_framed = |part: Option<&[u8]>| part.and_then(wire_format::split_schema_id).is_some();
        let may_name_schema =
            is_framed(record.key) || is_framed(record.value) || record.headers().next().is_some();

        // Skip decoding if the record cannot reference a schema and no masks apply. This is the common case, and it
        // must be fast because a search scans millions of records per second.
        let (key, value) = if may_name_schema || !self.masks.is_empty() {
            let key = self.key(record).map(|part| part.bytes);
            let value = self.value(record).map(|part| part.bytes);
            (key, value)
        } else {
            (
                record.key.map(Cow::Borrowed),
                record.value.map(Cow::Borrowed),
            )
        };

        visit(&DecodedRecord {
            partition,
            offset: record.offset.0,
            timestamp: record.timestamp.0,
            size: record.size(),
            key,
            value,
            headers: &|| self.headers(record),
        })
    }

    /// Formats a record as one row of the console's record list, with the fields in `columns`.
    pub(crate) fn to_list_row(
        &self,
        partition: i32,
        record: &RecordView<'_>,
        columns: &[RecordField],
    ) -> RecordRow {
        let key = self.key(record);
        let value = self.value(record);

        let header_count = record.headers().count();
        let is_dead_letter =
            header_count > 0 && dead_letters::parse_origin(&self.headers(record)).is_some();

        RecordRow {
            partition,
            offset: JsonInteger(record.offset.0),
            timestamp: JsonInteger(record.timestamp.0),
            key: key.as_ref().map(DecodedField::preview),
            value: value.as_ref().map(DecodedField::preview),
            kind: value.as_ref().and_then(payload_label),
            is_dead_letter,
            headers: header_count,
            bytes: record.size(),
            columns: self.column_texts(partition, record, columns),
        }
    }

    /// Returns the text of each of `columns`, after decoding and masking.
    fn column_texts(
        &self,
        partition: i32,
        record: &RecordView<'_>,
        columns: &[RecordField],
    ) -> Vec<Option<String>> {
        if columns.is_empty() {
            return Vec::new();
        }

        self.with_decoded_record(partition, record, |decoded| {
            columns
                .iter()
                .map(|field| column_text(field, decoded))
                .collect()
        })
    }
}

/// Returns the text of a field, truncated to [`COLUMN_BYTES`], or `None` if the record lacks it. The values from the
/// elements of an array are separated by commas.
fn column_text(field: &RecordField, record: &DecodedRecord<'_>) -> Option<String> {
    let mut joined: Option<String> = None;
    field.visit(record, &mut |value| match &mut joined {
        None => joined = Some(json::unquote(value).into_owned()),
        Some(text) if text.len() <= COLUMN_BYTES => {
            text.push_str(", ");
            text.push_str(&json::unquote(value));
        }
        Some(_) => {}
    });

    let text = joined?;
    if text.len() <= COLUMN_BYTES {
        return Some(text);
    }
    Some(format!("{}…", utf8_prefix(text.as_bytes(), COLUMN_BYTES)))
}

/// Returns whether a key or value has a schema header, or starts like a schema ID.
fn may_name_schema(bytes: &[u8], header: Option<&[u8]>) -> bool {
    header.is_some() || wire_format::split_schema_id(bytes).is_some()
}

/// Returns the value of the first header with this name.
pub(crate) fn header<'r>(record: &RecordView<'r>, name: &str) -> Option<&'r [u8]> {
    record
        .headers()
        .find(|(header_name, _)| header_name == name)
        .and_then(|(_, value)| value)
}

#[cfg(test)]
mod tests {
    use super::{COLUMN_BYTES, DecodedField, column_text, payload_label};
    use record_filter::filter::{DecodedRecord, Headers, RecordField};
    use std::borrow::Cow;

    fn decoded_field(bytes: &[u8]) -> DecodedField<'_> {
        DecodedField::without_schema(Cow::Borrowed(bytes))
    }

    #[test]
    fn format_is_guessed_from_the_bytes() {
        for (bytes, format) in [
            (&br#"{"a":1}"#[..], "json"),
            (b" [1, 2] ", "json"),
            (b"{a", "text"),
            (b"12", "text"),
            (b"", "text"),
            ("Zo\u{eb}\n".as_bytes(), "text"),
            (&[0, 0, 0, 7], "integer"),
            (b"abcd", "text"),
            (&[0, 0, 1, 155, 0, 0, 0, 7], "integer"),
            (&[0, 159, 146, 150, 7], "binary"),
            (b"a\0b", "binary"),
        ] {
            assert_eq!(decoded_field(bytes).format(), format, "{bytes:?}");
        }
        assert_eq!(decoded_field(&[0, 0, 0, 7]).preview().text, "7");
    }

    #[test]
    fn preview_ends_on_a_character_boundary() {
        let text = "\u{eb}".repeat(1_000);
        let view = serde_json::json!(decoded_field(text.as_bytes()).preview());
        assert_eq!(view["text"].as_str().map(str::len), Some(600));
        assert_eq!(
            (view["bytes"].as_u64(), view["is_truncated"].as_bool()),
            (Some(2_000), Some(true))
        );
        let odd = format!("a{text}");
        assert!(
            !decoded_field(odd.as_bytes())
                .preview()
                .text
                .contains('\u{fffd}')
        );
    }

    #[test]
    fn preview_of_a_connect_envelope_is_its_payload() {
        let envelope = format!(
            r#"{{"schema":{{"name":"{}"}},"payload":{{"id":7}}}}"#,
            "n".repeat(1_000)
        );

        let preview = decoded_field(envelope.as_bytes()).preview();
        assert_eq!(preview.text, r#"{"id":7}"#);
        assert!(!preview.is_truncated);
    }

    #[test]
    fn columns_have_the_exact_and_bounded_text_of_their_fields() {
        let long = "x".repeat(COLUMN_BYTES);
        let payload = format!(
            r#"{{"id":9007199254740993,"items":[{{"n":"a"}},{{"n":2}}],"long":"{long}y"}}"#
        );
        let value = format!(r#"{{"schema":null,"payload":{payload}}}"#);
        let record = DecodedRecord {
            partition: 0,
            offset: 0,
            timestamp: 0,
            size: 0,
            key: None,
            value: Some(Cow::Borrowed(value.as_bytes())),
            headers: &Headers::new,
        };

        let truncated = format!("{long}…");
        for (name, expected) in [
            ("value.id", Some("9007199254740993")),
            ("value.items.n", Some("a, 2")),
            ("value.long", Some(truncated.as_str())),
            ("value.missing", None),
            ("key.id", None),
        ] {
            let field = RecordField::parse(name).unwrap();
            assert_eq!(column_text(&field, &record).as_deref(), expected, "{name}");
        }
    }

    #[test]
    fn well_known_payloads_are_labeled() {
        for (value, name) in [
            (
                r#"{"before":null,"after":{"id":1},"source":{},"op":"c"}"#,
                Some("Debezium: row inserted"),
            ),
            (
                r#"{"schema":{},"payload":{"op":"d","source":{}}}"#,
                Some("Debezium: row deleted"),
            ),
            (
                r#"{"schema":{},"payload":{"a":1}}"#,
                Some("Kafka Connect JSON with schema"),
            ),
            (
                r#"{"id":"1","source":"/a","specversion":"1.0","type":"t"}"#,
                Some("CloudEvents"),
            ),
            (
                "null",
                Some("the literal string \"null\" (not a tombstone)"),
            ),
            (r#"{"a":1}"#, None),
            ("hello", None),
        ] {
            assert_eq!(
                payload_label(&decoded_field(value.as_bytes())),
                name,
                "{value}"
            );
        }
    }
}
