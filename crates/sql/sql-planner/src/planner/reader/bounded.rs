//! Decodes records for bounded queries, which copy the columns into their own representation.
//!
//! A record is decoded into buffers that are reused for the next record. The caller therefore sees only complete,
//! readable rows, and numbers and strings need no allocation.

use super::{SourceReader, extract_timestamp, split_window_suffix};
use crate::ast::DeclaredColumnRole;
use crate::decimal::Decimal;
use crate::error::FormatError;
use crate::formats::{Format, SchemaReference, SerdeLayout};
use crate::json::ColumnSink;
use crate::source::Source;
use crate::value::Value;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use streams_dsl::Headers;

/// Maximum number of array elements, map entries and struct fields that are materialized for one JSON record. An empty
/// object of three bytes expands to all fields of its struct, so the size of the record is not a sufficient bound.
const MAX_NESTED_VALUES: usize = 4_000_000;
/// Maximum number of schema IDs that a decoder remembers.
const MAX_SCHEMA_IDS: usize = 10_000;

/// The value of one column of the current record.
#[derive(Clone, Copy, Debug)]
pub enum Cell<'a> {
    /// A string.
    Text(&'a str),
    /// A decimal, multiplied by ten to the power of its column's scale.
    Decimal(i128),
    /// A value of any type, including strings and decimals, or `NULL`.
    Value(&'a Value),
}

/// The reason why a record was not decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The record does not match the source's declaration. [`RecordDecoder::unreadable_reason`] explains why.
    #[error("the record is unreadable")]
    Unreadable,
    /// The record is valid, but a selected column does not fit the type that was inferred for it, or that was declared
    /// with `ON_TYPE_MISMATCH = 'FAIL'`. The query or view must fail with this message, and must not skip the record.
    #[error("{0}")]
    TypeMismatch(String),
    /// The selected columns of the record have too many nested values.
    #[error(
        "the record has too many nested values (the limit is {}); select fewer columns",
        MAX_NESTED_VALUES
    )]
    TooLarge,
    /// The schema registry cannot be queried, so it is unknown whether the record is readable.
    #[error("{0}")]
    RegistryUnavailable(FormatError),
}

impl DecodeError {
    /// Turns an unreadable record into a type mismatch if `mismatch` returns a message.
    fn or_type_mismatch(self, mismatch: impl FnOnce() -> Option<String>) -> DecodeError {
        match self {
            DecodeError::Unreadable => mismatch().map_or(self, DecodeError::TypeMismatch),
            other => other,
        }
    }
}

/// Decodes the records of one stream or table, one at a time, with the same rules as a continuous query.
///
/// For each record, call [`RecordDecoder::read_key`] and then [`RecordDecoder::read_value`], with the key and the value
/// that [`Source::frame`] returns. Columns are numbered as in [`Source::fields`].
pub struct RecordDecoder {
    reader: SourceReader,
    row: RowBuffer,
    /// The columns that are materialized.
    used_columns: Vec<usize>,
    window: Option<(i64, i64)>,
    nested_values_left: usize,
    schema_ids: BTreeSet<SchemaReference>,
}

#[derive(Clone)]
enum Slot {
    Value(Value),
    /// A range of [`RowBuffer::text`].
    Text(Range<usize>),
    Decimal(Decimal),
}

struct RowBuffer {
    slots: Vec<Slot>,
    text: String,
}

impl Source {
    /// Returns whether the keys end with a window.
    #[must_use]
    pub fn is_windowed(&self) -> bool {
        self.window.is_some()
    }

    /// Returns whether the column at this position in [`Source::fields`] is read from the record's headers.
    #[must_use]
    pub fn is_header_column(&self, column: usize) -> bool {
        let role = self.columns.get(column).map(|column| &column.role);
        matches!(
            role,
            Some(DeclaredColumnRole::Headers | DeclaredColumnRole::Header(_))
        )
    }

    /// Returns whether `ROWTIME` comes from a column instead of the record timestamp.
    #[must_use]
    pub fn has_timestamp_column(&self) -> bool {
        self.time.is_some()
    }
}

impl RecordDecoder {
    /// Creates a decoder that materializes the columns for which `is_selected` returns true.
    #[must_use]
    pub fn new(source: Arc<Source>, is_selected: impl Fn(usize) -> bool) -> RecordDecoder {
        let time = source
            .time
            .as_ref()
            .and_then(|time| source.fields().position(|(name, ..)| name == time.name));
        let rewrites_key =
            source.is_table && !matches!(source.key.format, Format::Kafka | Format::None);

        // The timestamp column and the columns of a rewritten key are needed even if they are not selected.
        let is_used = |index: usize| {
            let is_rewritten_key = rewrites_key && index < source.key_column_count();
            is_selected(index) || time == Some(index) || is_rewritten_key
        };
        let used: Vec<bool> = (0..source.columns.len()).map(is_used).collect();

        RecordDecoder {
            row: RowBuffer {
                slots: vec![Slot::Value(Value::Null); used.len()],
                text: String::new(),
            },
            used_columns: (0..used.len()).filter(|index| used[*index]).collect(),
            reader: SourceReader::with_columns(source, &used, time, rewrites_key),
            window: None,
            nested_values_left: MAX_NESTED_VALUES,
            schema_ids: BTreeSet::new(),
        }
    }

    /// Returns whether a record is the first that this decoder sees with one of its schema IDs. Decoding such a record
    /// can block the thread until the schema registry responds.
    #[inline]
    pub fn has_new_schema(&mut self, key: Option<&[u8]>, value: Option<&[u8]>) -> bool {
        let source = &*self.reader.source;
        let mut is_new = false;
        for (layout, bytes) in [(&source.key, key), (&source.value, value)] {
            if layout.format.needs_registry()
                && let Some((id, _)) = bytes.and_then(SchemaReference::split)
                && self.schema_ids.len() < MAX_SCHEMA_IDS
            {
                is_new |= self.schema_ids.insert(id);
            }
        }
        is_new
    }

    /// Starts a new record and decodes its key.
    ///
    /// # Errors
    ///
    /// Returns a [`DecodeError`] if the key cannot be decoded.
    #[inline]
    pub fn read_key(&mut self, key: Option<&[u8]>) -> Result<(), DecodeError> {
        self.start_record();

        let reader = &self.reader;
        let Some(key) = reader.declared_key(key) else {
            return Ok(());
        };
        let (bare, window) =
            split_window_suffix(key, reader.source.window).ok_or(DecodeError::Unreadable)?;
        self.window = window;

        let decode = |values_left: &mut usize| reader.key.decode(bare, &mut self.row, values_left);
        decode_or_classify(
            &reader.source.key,
            bare,
            &mut self.nested_values_left,
            decode,
        )
        .map_err(|error| error.or_type_mismatch(|| reader.type_mismatch(Some(key), None)))
    }

    /// Discards what was decoded from the previous record.
    #[inline]
    fn start_record(&mut self) {
        for index in &self.used_columns {
            self.row.slots[*index] = Slot::Value(Value::Null);
        }
        self.row.text.clear();
        self.window = None;
        self.nested_values_left = MAX_NESTED_VALUES;
    }

    /// Decodes the value of the current record, and returns its `ROWTIME` in milliseconds since the Unix epoch.
    /// `timestamp_ms` is the record timestamp.
    ///
    /// # Errors
    ///
    /// Returns a [`DecodeError`] if the value cannot be decoded or the `TIMESTAMP` column has no valid time.
    #[inline]
    pub fn read_value(
        &mut self,
        value: Option<&[u8]>,
        timestamp_ms: i64,
    ) -> Result<i64, DecodeError> {
        let reader = &self.reader;
        let source = &*reader.source;

        if let Some(value) = value {
            let decode =
                |values_left: &mut usize| reader.value.decode(value, &mut self.row, values_left);
            decode_or_classify(&source.value, value, &mut self.nested_values_left, decode)
                .map_err(|error| {
                    error.or_type_mismatch(|| reader.type_mismatch(None, Some(value)))
                })?;
        }

        let (Some(index), Some(time_column)) = (reader.time, &source.time) else {
            return Ok(timestamp_ms);
        };
        // A record without a value has only its key columns.
        let has_time_column = value.is_some() || index < source.key_column_count();
        if !has_time_column {
            return Ok(timestamp_ms);
        }

        match extract_timestamp(&self.row.value(index), time_column) {
            Some(time) if time >= 0 => Ok(time),
            _ => Err(DecodeError::Unreadable),
        }
    }

    /// Fills the selected header columns of the current record. Calls `headers` only if there are any.
    pub fn read_headers(&mut self, headers: impl FnOnce() -> Headers) {
        if !self.reader.header_columns.is_empty() {
            self.reader.read_headers(&headers(), &mut self.row);
        }
    }

    /// Returns a selected column of the current record.
    ///
    /// # Panics
    ///
    /// Panics if the source has no such column.
    #[inline]
    #[must_use]
    pub fn cell(&self, column: usize) -> Cell<'_> {
        match &self.row.slots[column] {
            Slot::Value(value) => Cell::Value(value),
            Slot::Text(range) => Cell::Text(&self.row.text[range.clone()]),
            Slot::Decimal(number) => Cell::Decimal(number.unscaled),
        }
    }

    /// Returns the start and end of the current record's window, in milliseconds since the Unix epoch.
    #[must_use]
    #[inline]
    pub fn window(&self) -> Option<(i64, i64)> {
        self.window
    }

    /// Returns the number of array elements, map entries and struct fields that were materialized for the current
    /// record. Only the `JSON` format counts them.
    #[must_use]
    #[inline]
    pub fn nested_value_count(&self) -> usize {
        MAX_NESTED_VALUES - self.nested_values_left
    }

    /// Appends the current table record's key to `to`, in a form in which equal keys have equal bytes. `key` must be
    /// the key that was passed to [`RecordDecoder::read_key`].
    pub fn write_canonical_key(&self, key: &[u8], to: &mut Vec<u8>) {
        let source = &*self.reader.source;
        if !self.reader.rewrites_key || source.key_column_count() == 0 {
            return to.extend_from_slice(key);
        }

        let values: Vec<Value> = (0..source.key_column_count())
            .map(|at| self.row.value(at))
            .collect();
        to.extend(
            self.reader
                .canonical_key_layout
                .encode_without_schema(&values)
                .unwrap_or_default(),
        );

        if let Some((start, end)) = self.window {
            to.extend([start.to_be_bytes(), end.to_be_bytes()].as_flattened());
        }
    }

    /// Explains why a record is unreadable. The reason names the column and its type.
    #[must_use]
    pub fn unreadable_reason(&self, key: Option<&[u8]>, value: Option<&[u8]>) -> String {
        self.reader.unreadable_reason(key, value)
    }
}

/// Calls `decode`, and finds the cause if it fails.
#[inline]
fn decode_or_classify(
    layout: &SerdeLayout,
    bytes: &[u8],
    nested_values_left: &mut usize,
    mut decode: impl FnMut(&mut usize) -> Option<()>,
) -> Result<(), DecodeError> {
    if decode(nested_values_left).is_some() {
        return Ok(());
    }

    if *nested_values_left == 0 {
        return Err(DecodeError::TooLarge);
    }
    if !layout.format.needs_registry() {
        return Err(DecodeError::Unreadable);
    }

    // A decoder cannot tell a failed schema lookup from malformed data. Look the schema up again, which either reports
    // the failure or caches the schema for a second attempt.
    layout
        .fetch_schema(Some(bytes))
        .map_err(DecodeError::RegistryUnavailable)?;
    decode(nested_values_left).ok_or(DecodeError::Unreadable)
}

impl RowBuffer {
    fn value(&self, column: usize) -> Value {
        match &self.slots[column] {
            Slot::Value(value) => value.clone(),
            Slot::Text(range) => Value::text(&self.text[range.clone()]),
            Slot::Decimal(number) => Value::decimal(*number),
        }
    }
}

impl ColumnSink for RowBuffer {
    #[inline]
    fn put_value(&mut self, column: usize, value: Value) {
        self.slots[column] = Slot::Value(value);
    }

    #[inline]
    fn put_text(&mut self, column: usize, text: &str) {
        let start = self.text.len();
        self.text.push_str(text);
        self.slots[column] = Slot::Text(start..self.text.len());
    }

    #[inline]
    fn put_decimal(&mut self, column: usize, number: Decimal) {
        self.slots[column] = Slot::Decimal(number);
    }
}
