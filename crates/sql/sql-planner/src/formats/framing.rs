//! The reference from a key or value to its schema: an ID before the data, or a GUID in a record header.
//!
//! A header holds a version byte, the GUID and Protobuf's message indexes. Putting it before the data *frames* the key
//! or value, so that decoders need only its bytes, whichever way the producer has named the schema.

use schema_formats::registry::Guid;
use schema_formats::wire_format;
use std::borrow::Cow;
use streams_dsl::Headers;

/// The name under which a registry knows a schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum SchemaReference {
    Id(i32),
    Guid(Guid),
}

impl SchemaReference {
    /// Splits a framed key or value into the reference and the rest. Returns `None` if it starts with no reference.
    pub(crate) fn split(framed: &[u8]) -> Option<(SchemaReference, &[u8])> {
        if let Some((id, data)) = wire_format::split_schema_id(framed) {
            return Some((SchemaReference::Id(id), data));
        }

        let (guid, data) = wire_format::split_header_guid(framed)?;
        Some((SchemaReference::Guid(guid), data))
    }
}

/// Puts the schema `header` before `data`. Without a valid header, the data is expected to start with a schema ID.
pub(crate) fn frame<'a>(data: &'a [u8], header: Option<&[u8]>) -> Cow<'a, [u8]> {
    match header {
        Some(header) if wire_format::split_header_guid(header).is_some() => {
            Cow::Owned([header, data].concat())
        }
        _ => Cow::Borrowed(data),
    }
}

/// Returns the value of the last header called `name`, unless it is null.
pub(crate) fn last_header<'h>(headers: &'h Headers, name: &str) -> Option<&'h [u8]> {
    let (_, value) = headers.0.iter().rfind(|(key, _)| key == name)?;
    value.as_deref()
}
