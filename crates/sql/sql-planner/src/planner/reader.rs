//! Decodes topic records into rows.
//!
//! A record is unreadable if its key or value is malformed, or if the value of any declared column does not fit the
//! column's type. Columns that a query does not use are validated but not materialized.
//!
//! A source with `ON_TYPE_MISMATCH = 'FAIL'`, such as an undeclared topic, has only its used columns validated. If one
//! of them does not fit, the query fails.

pub(crate) mod bounded;
mod layout;

use crate::ast::DeclaredColumnRole;
use crate::error::FormatError;
use crate::expr::Expr;
use crate::formats::{Format, SerdeLayout, last_header};
use crate::json::ColumnSink;
use crate::planner::build::SerializedKey;
use crate::planner::local::PACKED_OFFSET_BITS;
use crate::planner::plan::empty_row;
use crate::planner::relation::Relation;
use crate::source::{FramedRecord, KeyWindowType, PSEUDO_COLUMNS, Source, TimeColumn};
use crate::types::Type;
use crate::value::{Row, Value};
use jiff::tz::TimeZone;
use layout::LayoutDecoder;
use std::sync::Arc;
use streams_dsl::{Headers, RawEvent};
use types::Timestamp;

/// A key without its window suffix, and the window's start and end.
type SplitWindowedKey<'k> = (&'k [u8], Option<(i64, i64)>);

/// Splits the window suffix off a serialized key.
pub(crate) fn split_window_suffix(
    key: &[u8],
    windowing: Option<KeyWindowType>,
) -> Option<SplitWindowedKey<'_>> {
    match windowing {
        None => Some((key, None)),
        Some(KeyWindowType::Time(size)) => {
            let (bare, start) = split_last_time(key)?;
            let size_ms = i64::try_from(size.as_millis()).unwrap_or(i64::MAX);
            Some((bare, Some((start, start.saturating_add(size_ms)))))
        }
        // A session's suffix holds its end, followed by its start.
        Some(KeyWindowType::Session) => {
            let (rest, start) = split_last_time(key)?;
            let (bare, end) = split_last_time(rest)?;
            Some((bare, Some((start, end))))
        }
    }
}

/// Splits a big-endian timestamp off the end of `bytes`.
fn split_last_time(bytes: &[u8]) -> Option<(&[u8], i64)> {
    let (rest, time) = bytes.split_last_chunk()?;
    Some((rest, i64::from_be_bytes(*time)))
}

/// Returns whether equal keys of `source` can have different bytes in its topic.
fn needs_key_rewrite(source: &Source) -> bool {
    let is_nested = |ty: &Type| matches!(ty, Type::Struct(_) | Type::Array(_));

    match source.key.format {
        Format::Delimited(_) | Format::SchemaBased(_) => true,
        Format::Json => {
            source.is_table
                || source.key_column_count() != 1
                || source.key.columns.iter().any(|(_, ty)| is_nested(ty))
        }
        Format::Kafka | Format::None => false,
    }
}

/// Reads the records of one source.
pub(crate) struct SourceReader {
    source: Arc<Source>,
    /// The number of columns in the decoded row.
    column_count: usize,
    key: LayoutDecoder,
    value: LayoutDecoder,
    /// The positions of the header columns that the query uses.
    header_columns: Vec<usize>,
    /// Whether the query uses any column of this source. If false, records are decoded as empty rows, because the query
    /// only counts them.
    uses_any_column: bool,
    /// The position of the timestamp column in the decoded row.
    time: Option<usize>,
    /// Whether keys are decoded and serialized again in a canonical form. This is needed if equal keys can have
    /// different bytes in the topic.
    rewrites_key: bool,
    canonical_key_layout: SerdeLayout,
}

impl SourceReader {
    pub(crate) fn new(source: Arc<Source>, mut used_columns: Vec<bool>) -> SourceReader {
        let index = |name: &str| source.columns.iter().position(|column| column.name == name);
        let time = source.time.as_ref().and_then(|time| index(&time.name));
        if let Some(time_index) = time {
            used_columns[time_index] = true;
        }

        let rewrites_key = needs_key_rewrite(&source);
        if rewrites_key {
            used_columns[..source.key_column_count()].fill(true);
        }

        SourceReader::with_columns(source, &used_columns, time, rewrites_key)
    }

    /// Creates a reader that materializes the `used` columns. `time` is the index of the timestamp column.
    fn with_columns(
        source: Arc<Source>,
        used: &[bool],
        time: Option<usize>,
        rewrites_key: bool,
    ) -> SourceReader {
        let target = |name: &str| {
            source
                .columns
                .iter()
                .position(|column| column.name == name)
                .filter(|at| used[*at])
        };

        let mut key = LayoutDecoder::new(&source.key, target);
        let mut value = LayoutDecoder::new(&source.value, target);
        // A mismatch must fail only the queries that use the column.
        if source.value.fails_on_type_mismatch {
            key.ignore_unused_columns();
            value.ignore_unused_columns();
        }

        SourceReader {
            column_count: used.len(),
            key,
            value,
            header_columns: (0..source.columns.len())
                .filter(|at| used[*at] && source.is_header_column(*at))
                .collect(),
            uses_any_column: used.contains(&true) || rewrites_key,
            rewrites_key,
            canonical_key_layout: source.key.internal_key_layout(),
            time,
            source,
        }
    }

    /// Returns the key and the value in the form that the other methods take.
    pub(crate) fn frame<'a>(&self, raw: &RawEvent<'a>) -> FramedRecord<'a> {
        self.source
            .frame_with_headers(raw.key, raw.value, raw.headers)
    }

    /// Fetches the schemas that a record refers to, so that a registry failure is not mistaken for a malformed record.
    pub(crate) fn fetch_schemas(&self, raw: &RawEvent<'_>) -> Result<(), FormatError> {
        let source = &*self.source;
        let value = if source.value.columns.is_empty() {
            None
        } else {
            raw.value
        };

        source.key.fetch_schema(self.declared_key(raw.key))?;
        source.value.fetch_schema(value)
    }

    /// Returns the record's key, or `None` if the source has no key columns and therefore ignores it.
    #[inline]
    fn declared_key<'k>(&self, key: Option<&'k [u8]>) -> Option<&'k [u8]> {
        if self.source.key_column_count() > 0 {
            key
        } else {
            None
        }
    }

    /// Decodes a record into its key bytes, row and timestamp. Returns `None` if it is not in the source's format.
    pub(crate) fn read(
        &self,
        raw: &RawEvent<'_>,
    ) -> Option<(Option<SerializedKey>, Option<Row>, Timestamp)> {
        let source = &*self.source;
        let mut row = if self.uses_any_column {
            empty_row(self.column_count)
        } else {
            Vec::new()
        };
        let mut nested_values_left = crate::limits::NESTED_VALUES_MAX;

        let mut key = None;
        let mut window = None;
        if let Some(bytes) = self.declared_key(raw.key) {
            let (bare, key_window) = split_window_suffix(bytes, source.window)?;
            self.key.decode(bare, &mut row, &mut nested_values_left)?;
            key = self.internal_key(bytes, bare.len(), &row);
            window = key_window;
        }

        if let Some(value) = raw.value {
            self.value
                .decode(value, &mut row, &mut nested_values_left)?;
        }
        self.read_headers(raw.headers, &mut row);
        let timestamp = self.event_time(raw, &row)?;

        // Checked last, because a tombstone also needs its key and its event time.
        if raw.value.is_none() {
            return Some((key, None, timestamp));
        }
        if self.uses_any_column {
            let pseudo_columns = &mut row[source.columns.len()..];
            set_pseudo_columns(pseudo_columns, raw, timestamp, window);
        }
        Some((key, Some(Row(row)), timestamp))
    }

    /// Returns the key that a record has inside the topology. `row` holds its decoded key columns, and the window
    /// suffix of `bytes` begins at `suffix_start`.
    fn internal_key(
        &self,
        bytes: &[u8],
        suffix_start: usize,
        row: &[Value],
    ) -> Option<SerializedKey> {
        if !self.rewrites_key {
            return Some(bytes.to_vec());
        }

        let key_columns = &row[..self.source.key_column_count()];
        let mut key = self
            .canonical_key_layout
            .encode_without_schema(key_columns)?;
        key.extend_from_slice(&bytes[suffix_start..]);
        Some(key)
    }

    /// Returns the time of a decoded record, or `None` if its `TIMESTAMP` column has no valid time.
    fn event_time(&self, raw: &RawEvent<'_>, row: &[Value]) -> Option<Timestamp> {
        let Some(index) = self.time else {
            return Some(raw.timestamp);
        };

        // A record without a value has only its key columns.
        let has_time_column = raw.value.is_some() || index < self.source.key_column_count();
        if !has_time_column {
            return Some(raw.timestamp);
        }

        let time = extract_timestamp(&row[index], self.source.time.as_ref()?)?;
        if time >= 0 {
            Some(Timestamp(time))
        } else {
            None
        }
    }

    /// Explains why [`SourceReader::read`] rejected a record with this key and value. The reason names the column and
    /// its type, but does not quote the record.
    pub(crate) fn unreadable_reason(&self, key: Option<&[u8]>, value: Option<&[u8]>) -> String {
        let source = &*self.source;
        if let Some(key) = self.declared_key(key) {
            let Some((bare, _)) = split_window_suffix(key, source.window) else {
                return "the key is too short to contain a window".to_owned();
            };
            if let Some(reason) = self.key.diagnose(bare, "key") {
                return reason;
            }
        }

        if let Some(value) = value
            && let Some(reason) = self.value.diagnose(value, "value")
        {
            return reason;
        }

        match &source.time {
            Some(time) => {
                format!(
                    "the TIMESTAMP column {} is NULL, negative or not in the declared format",
                    time.name
                )
            }
            None => "the record does not match the declared formats".to_owned(),
        }
    }

    /// Returns the message with which the query must fail for a rejected record, or `None` if it is to be skipped. The
    /// message does not quote the record.
    pub(crate) fn type_mismatch(&self, key: Option<&[u8]>, value: Option<&[u8]>) -> Option<String> {
        let source = &*self.source;
        if !source.value.fails_on_type_mismatch {
            return None;
        }

        let diagnose = |decoder: &LayoutDecoder, bytes: Option<&[u8]>, part: &str| {
            let bytes = bytes.filter(|bytes| decoder.is_well_formed(bytes))?;
            decoder.diagnose(bytes, part)
        };
        let bare_key = key.and_then(|key| Some(split_window_suffix(key, source.window)?.0));
        let reason = diagnose(&self.key, bare_key, "key")
            .or_else(|| diagnose(&self.value, value, "value"))?;

        Some(format!(
            "{reason}; the types of an undeclared topic are inferred from its newest records, so declare a stream with \
             types that fit all records: CREATE STREAM name (columns) WITH (KAFKA_TOPIC = '{}', VALUE_FORMAT = '{}')",
            source.topic,
            source.value.format.name()
        ))
    }

    /// Fills the header columns that the query uses.
    fn read_headers(&self, headers: &Headers, row: &mut impl ColumnSink) {
        for &index in &self.header_columns {
            let value = match &self.source.columns[index].role {
                DeclaredColumnRole::Header(name) => bytes_or_null(last_header(headers, name)),
                _ => all_headers(headers),
            };
            row.put_value(index, value);
        }
    }
}

/// Returns an array with a struct of name and value for each header.
fn all_headers(headers: &Headers) -> Value {
    let entries = headers.0.iter().map(|(name, value)| {
        Value::Struct(vec![name.as_str().into(), bytes_or_null(value.as_deref())].into())
    });
    entries.collect::<Vec<_>>().into()
}

fn bytes_or_null(bytes: Option<&[u8]>) -> Value {
    bytes.map_or(Value::Null, |bytes| Value::Bytes(bytes.into()))
}

/// Fills `columns`, the part of a row that holds the [`PSEUDO_COLUMNS`] in their order.
fn set_pseudo_columns(
    columns: &mut [Value],
    raw: &RawEvent<'_>,
    timestamp: Timestamp,
    window: Option<(i64, i64)>,
) {
    // Recover the record's partition. When a single task processes all partitions of a topic, the real partition
    // number is stored in the high bits of the offset.
    let partition = raw.partition.0 + (raw.offset.0 >> PACKED_OFFSET_BITS) as i32;
    let offset = raw.offset.0 & ((1 << PACKED_OFFSET_BITS) - 1);

    columns[0] = Value::BigInt(timestamp.0);
    columns[1] = Value::Int(partition);
    columns[2] = Value::BigInt(offset);
    if let Some((start, end)) = window {
        columns[3] = Value::BigInt(start);
        columns[4] = Value::BigInt(end);
    }
}

/// Extracts a timestamp from a column value.
pub(crate) fn extract_timestamp(value: &Value, column: &TimeColumn) -> Option<i64> {
    match (value, &column.pattern) {
        (Value::Text(text), Some(pattern)) => pattern.parse_timestamp(text, &TimeZone::UTC),
        (value, _) => value.as_i64(),
    }
}

/// Builds a row from a record key alone. The key columns are decoded, and all other columns are `NULL`.
#[derive(Clone, Debug)]
pub(crate) struct KeyRowDecoder {
    pub(crate) key: SerdeLayout,
    pub(crate) window: Option<KeyWindowType>,
    pub(crate) key_indexes: Vec<Vec<usize>>,
    /// The position of the window start column in the decoded row. The window end column follows it.
    pub(crate) window_start_index: Option<usize>,
    pub(crate) column_count: usize,
}

impl KeyRowDecoder {
    pub(crate) fn new(relation: &Relation) -> KeyRowDecoder {
        KeyRowDecoder {
            key: relation.key.clone(),
            window: relation.window,
            key_indexes: relation
                .keys
                .iter()
                .map(|equal| equal.iter().filter_map(Expr::as_column).collect())
                .collect(),
            window_start_index: relation
                .columns
                .iter()
                .position(|column| column.name == PSEUDO_COLUMNS[3]),
            column_count: relation.columns.len(),
        }
    }

    /// Returns whether `expr` reads only the columns that [`KeyRowDecoder::decode_row`] sets.
    pub(crate) fn can_evaluate(&self, expr: &Expr) -> bool {
        let mut is_in_key = true;
        expr.for_each_column(&mut |at| {
            let is_window = self
                .window_start_index
                .is_some_and(|start| at == start || at == start + 1);
            is_in_key &= is_window || self.key_indexes.iter().any(|equal| equal.contains(&at));
        });
        is_in_key
    }

    pub(crate) fn decode_row(&self, key: &SerializedKey) -> Option<Vec<Value>> {
        let mut row = empty_row(self.column_count);
        let (bare, window) = split_window_suffix(key, self.window)?;
        if let (Some(index), Some((start, end))) = (self.window_start_index, window) {
            row[index] = Value::BigInt(start);
            row[index + 1] = Value::BigInt(end);
        }

        let set_key_column = |key_column: usize, value: Value| {
            for index in &self.key_indexes[key_column] {
                row[*index] = value.clone();
            }
        };
        self.key.decode(bare, |_| true, set_key_column)?;

        Some(row)
    }
}
