//! Schema-based decoding for `consume` and encoding for `produce`.

mod decode;
mod encode;
mod source;

pub(crate) use decode::{DecodeArgs, DecodedField, RecordDecoder};
pub(crate) use encode::{EncodeArgs, FieldInput, RecordEncoder};
use record::RecordView;
use schema_formats::avro::JsonForm;
use schema_formats::registry::Guid;
use schema_formats::{Schema, ValidationError, wire_format};
use std::fmt;

/// The key or the value of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Field {
    Key,
    Value,
}

impl Field {
    pub(crate) const BOTH: [Field; 2] = [Field::Key, Field::Value];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Field::Key => "key",
            Field::Value => "value",
        }
    }

    /// Returns the name of the header that can identify this field's schema.
    pub(crate) fn schema_header(self) -> &'static str {
        match self {
            Field::Key => wire_format::KEY_HEADER,
            Field::Value => wire_format::VALUE_HEADER,
        }
    }

    /// Returns this field's bytes, and the value of its schema header.
    fn of<'r>(self, record: &RecordView<'r>) -> (Option<&'r [u8]>, Option<&'r [u8]>) {
        let header = record
            .headers()
            .find(|(name, _)| name == self.schema_header())
            .and_then(|(_, value)| value);
        (
            if self == Field::Key {
                record.key
            } else {
                record.value
            },
            header,
        )
    }
}

/// How a key or value identifies its schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SchemaId {
    /// A GUID in a record header.
    Header(Guid),
    /// An ID in the first five bytes.
    Prefix(i32),
}

impl SchemaId {
    /// Returns the schema that `bytes` or their schema header appear to reference. Binary data without a schema can
    /// also start like a prefix, so only a registry can confirm the result.
    fn detect(bytes: &[u8], header: Option<&[u8]>) -> Option<SchemaId> {
        match header.and_then(wire_format::split_header_guid) {
            Some((guid, _)) => Some(SchemaId::Header(guid)),
            None => wire_format::split_schema_id(bytes)
                .filter(|(id, _)| *id > 0)
                .map(|(id, _)| SchemaId::Prefix(id)),
        }
    }
}

impl fmt::Display for SchemaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SchemaId::Header(guid) => guid.fmt(f),
            SchemaId::Prefix(id) => id.fmt(f),
        }
    }
}

/// Decodes a key or value that references `schema`, by its prefix or by `header`, to one line of JSON.
fn decode_to_json(
    schema: &Schema,
    bytes: &[u8],
    header: Option<&[u8]>,
) -> Result<Vec<u8>, ValidationError> {
    match header.and_then(wire_format::split_header_guid) {
        Some((_, message_indexes)) => payload_to_json(schema, &[message_indexes, bytes].concat()),
        None => payload_to_json(
            schema,
            wire_format::split_schema_id(bytes).map_or(bytes, |(_, payload)| payload),
        ),
    }
}

/// Decodes data without a schema ID. For Protobuf, `payload` starts with the message indexes.
fn payload_to_json(schema: &Schema, payload: &[u8]) -> Result<Vec<u8>, ValidationError> {
    match schema {
        // Keep the text of JSON data, because parsing it could round its numbers.
        Schema::Json(_) if record_filter::json::is_valid(payload) => {
            Ok(record_filter::json::to_single_line(payload).into_owned())
        }
        _ => Ok(schema
            .decode(payload, JsonForm::HumanReadable)?
            .to_string()
            .into_bytes()),
    }
}

/// Encodes JSON text as a key or value that references `schema` by `id`. `header` is the record's schema header.
fn encode_json(
    schema: &Schema,
    id: SchemaId,
    text: &[u8],
    header: Option<&[u8]>,
) -> Result<Vec<u8>, String> {
    let payload = || schema.encode_json_text(text, &[0]);
    let encoded = match id {
        SchemaId::Prefix(id) => {
            payload().map(|payload| wire_format::prefix_with_schema_id(id, &payload))
        }
        SchemaId::Header(guid) => {
            let header = header
                .and_then(wire_format::split_header_guid)
                .filter(|(found, _)| *found == guid);
            let (_, indexes) = header.ok_or("the record has no header with this schema's GUID")?;
            match (schema, wire_format::read_message_indexes(indexes)) {
                // The header holds the message indexes, so remove them from the data.
                (Schema::Protobuf(_), Some((indexes, _))) => {
                    schema.encode_json_text(text, &indexes).map(|data| {
                        data[wire_format::encode_message_indexes(&indexes).len()..].to_vec()
                    })
                }
                _ => payload(),
            }
        }
    };
    encoded.map_err(|reason| reason.0)
}
