//! The reference from a key or value to its schema: an ID before the data, or a GUID in a record header.
//!
//! A header holds a version byte, the GUID and Protobuf's message indexes. Putting it before the data *frames* the key
//! or value, so that decoders need only its bytes, whichever way the producer has named the schema.

use super::{KeyOrValue, SerdeLayout};
use crate::source::Source;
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

/// A record's key and value, each preceded by the reference to its schema if its format needs one.
#[derive(Debug)]
pub struct FramedRecord<'a> {
    key: Option<Cow<'a, [u8]>>,
    value: Option<Cow<'a, [u8]>>,
}

impl FramedRecord<'_> {
    /// Returns the key, or `None` if it is null.
    #[must_use]
    #[inline]
    pub fn key(&self) -> Option<&[u8]> {
        self.key.as_deref()
    }

    /// Returns the value, or `None` if it is null.
    #[must_use]
    #[inline]
    pub fn value(&self) -> Option<&[u8]> {
        self.value.as_deref()
    }
}

impl Source {
    /// Returns whether the key or the value is decoded with a schema from the registry.
    #[must_use]
    #[inline]
    pub fn uses_registry(&self) -> bool {
        self.key.format.needs_registry() || self.value.format.needs_registry()
    }

    /// Prepares a record for decoding. `last_header` returns the value of the record's last header with a given name.
    #[inline]
    pub fn frame<'a, 'h>(
        &self,
        key: Option<&'a [u8]>,
        value: Option<&'a [u8]>,
        last_header: impl Fn(&str) -> Option<&'h [u8]>,
    ) -> FramedRecord<'a> {
        let frame_side = |layout: &SerdeLayout, side: KeyOrValue, data: &'a [u8]| {
            if layout.format.needs_registry() {
                frame(data, last_header(side.schema_header()))
            } else {
                Cow::Borrowed(data)
            }
        };

        FramedRecord {
            key: key.map(|key| frame_side(&self.key, KeyOrValue::Key, key)),
            value: value.map(|value| frame_side(&self.value, KeyOrValue::Value, value)),
        }
    }

    /// Like [`Source::frame`], for a record whose headers are parsed.
    #[must_use]
    #[inline]
    pub fn frame_with_headers<'a>(
        &self,
        key: Option<&'a [u8]>,
        value: Option<&'a [u8]>,
        headers: &Headers,
    ) -> FramedRecord<'a> {
        self.frame(key, value, |name| last_header(headers, name))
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
