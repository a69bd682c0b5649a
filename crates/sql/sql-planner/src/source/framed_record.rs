//! Prepares the records of a stream or table for decoding, whichever way their producer has named their schemas.

use super::Source;
use crate::formats::{KeyOrValue, SerdeLayout, frame, last_header};
use std::borrow::Cow;
use streams_dsl::Headers;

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
