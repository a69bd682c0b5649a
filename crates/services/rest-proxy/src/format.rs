//! The formats in which keys and values are embedded in JSON, and owned copies of them.

use crate::reply::ProxyError;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use record::RecordView;
use schema_formats::{SchemaType, wire_format};
use serde_json::Value;

/// How record data is embedded in JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    Binary,
    Text,
    Json,
    Schema(SchemaType),
}

impl Format {
    /// Parses a format name from v3 (uppercase) or v2.
    pub(crate) fn parse(name: &str) -> Option<Format> {
        Some(match name.to_ascii_uppercase().as_str() {
            "BINARY" => Format::Binary,
            "STRING" => Format::Text,
            "JSON" => Format::Json,
            "AVRO" => Format::Schema(SchemaType::Avro),
            "JSONSCHEMA" => Format::Schema(SchemaType::Json),
            "PROTOBUF" => Format::Schema(SchemaType::Protobuf),
            _ => return None,
        })
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Format::Binary => "BINARY",
            Format::Text => "STRING",
            Format::Json => "JSON",
            Format::Schema(SchemaType::Json) => "JSONSCHEMA",
            Format::Schema(kind) => kind.name(),
        }
    }

    /// Encodes JSON `data` as key or value bytes in this format, which must be one that needs no schema. Returns `None`
    /// for JSON `null`.
    pub(crate) fn encode(self, data: &Value) -> Result<Option<Vec<u8>>, ProxyError> {
        let invalid = |description: &str| {
            ProxyError::new(
                400,
                format!("Bad Request: data={data} is not {description}."),
            )
        };

        if data.is_null() {
            return Ok(None);
        }

        let bytes = match self {
            Format::Json => data.to_string().into_bytes(),
            Format::Text => match data.as_str() {
                Some(text) => text.as_bytes().to_vec(),
                None => data.to_string().into_bytes(),
            },
            Format::Binary | Format::Schema(_) => {
                let text = data.as_str().ok_or_else(|| invalid("a base64 string"))?;
                BASE64_STANDARD
                    .decode(text)
                    .map_err(|_| invalid("a valid base64 string"))?
            }
        };
        Ok(Some(bytes))
    }
}

/// An owned copy of a record's key or value.
pub(crate) struct KeyOrValue {
    pub(crate) data: Option<Vec<u8>>,
    /// The record header that may identify the schema of `data`.
    pub(crate) schema_header: Option<Vec<u8>>,
}

impl KeyOrValue {
    pub(crate) fn key_of(record: &RecordView<'_>) -> KeyOrValue {
        KeyOrValue::copy(record, record.key, wire_format::KEY_HEADER)
    }

    pub(crate) fn value_of(record: &RecordView<'_>) -> KeyOrValue {
        KeyOrValue::copy(record, record.value, wire_format::VALUE_HEADER)
    }

    pub(crate) fn data_bytes(&self) -> usize {
        self.data.as_ref().map_or(0, Vec::len)
    }

    /// Returns the size of the data and the header, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.data_bytes() + self.schema_header.as_ref().map_or(0, Vec::len)
    }

    fn copy(record: &RecordView<'_>, data: Option<&[u8]>, header_name: &str) -> KeyOrValue {
        let header = record.headers().find(|(name, _)| name == header_name);

        KeyOrValue {
            data: data.map(<[u8]>::to_vec),
            schema_header: header.and_then(|(_, value)| value.map(<[u8]>::to_vec)),
        }
    }
}
