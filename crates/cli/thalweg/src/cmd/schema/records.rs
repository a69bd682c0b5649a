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

/// The Protobuf message indexes that select the first message type of a schema.
const FIRST_MESSAGE: &[usize] = &[0];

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
        let bytes = match self {
            Field::Key => record.key,
            Field::Value => record.value,
        };

        (bytes, header)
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
        if let Some((guid, _)) = header.and_then(wire_format::split_header_guid) {
            return Some(SchemaId::Header(guid));
        }

        match wire_format::split_schema_id(bytes)? {
            (id @ 1.., _) => Some(SchemaId::Prefix(id)),
            _ => None,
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
) -> Result<Vec<u8>, ValidationError> {
    let guid = match id {
        SchemaId::Header(guid) => guid,
        SchemaId::Prefix(id) => {
            let payload = schema.encode_json_text(text, FIRST_MESSAGE)?;
            return Ok(wire_format::prefix_with_schema_id(id, &payload));
        }
    };

    let encoded_indexes = match header.and_then(wire_format::split_header_guid) {
        Some((header_guid, indexes)) if header_guid == guid => indexes,
        _ => {
            let reason = "the record has no header with this schema's GUID";
            return Err(ValidationError(reason.to_owned()));
        }
    };

    if let Schema::Protobuf(_) = schema
        && let Some((indexes, _)) = wire_format::read_message_indexes(encoded_indexes)
    {
        // The header holds the message indexes, so remove them from the data.
        let data = schema.encode_json_text(text, &indexes)?;
        let indexes_length = wire_format::encode_message_indexes(&indexes).len();
        return Ok(data[indexes_length..].to_vec());
    }

    schema.encode_json_text(text, FIRST_MESSAGE)
}
