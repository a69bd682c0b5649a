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
use crate::formats::{Format, SerdeLayout};
use crate::json::ColumnSink;
use crate::planner::build::SerializedKey;
use crate::planner::local::PACKED_OFFSET_BITS;
use crate::planner::plan::empty_row;
use crate::planner::relation::Relation;
use crate::source::{KeyWindowType, PSEUDO_COLUMNS, Source, TimeColumn};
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
    let time = |bytes: &[u8]| Some(i64::from_be_bytes(bytes.try_into().ok()?));
    Some(match windowing {
        None => (key, None),
        Some(KeyWindowType::Time(size)) => {
            let (key, start) = key.split_at_checked(key.len().checked_sub(8)?)?;
            let start = time(start)?;
            (
                key,
                Some((
                    start,
                    start.saturating_add(i64::try_from(size.as_millis()).unwrap_or(i64::MAX)),
                )),
            )
        }
        Some(KeyWindowType::Session) => {
            let (key, times) = key.split_at_checked(key.len().checked_sub(16)?)?;
            (key, Some((time(&times[8..])?, time(&times[..8])?)))
        }
    })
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
        if let Some(at) = time {
            used_columns[at] = true;
        }
        let keys = source.key_column_count();
        let is_nested = |ty: &Type| matches!(ty, Type::Struct(_) | Type::Array(_));
        let rewrites_key = match source.key.format {
            Format::Delimited(_) => true,
            Format::Json => {
                source.is_table
                    || keys != 1
                    || source.key.columns.iter().any(|(_, ty)| is_nested(ty))
            }
            Format::SchemaBased(_) => true,
            Format::Kafka | Format::None => false,
        };
        used_columns[..keys]
            .iter_mut()
            .for_each(|is_used| *is_used |= rewrites_key);
        SourceReader::with_columns(source, &used_columns, time, rewrites_key)
    }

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

    /// Fetches the schemas that a record refers to, so that a registry failure is not mistaken for a malformed record.
    pub(crate) fn fetch_schemas(&self, raw: &RawEvent<'_>) -> Result<(), FormatError> {
        self.source
            .key
            .fetch_schema(raw.key.filter(|_| self.source.key_column_count() > 0))?;
        self.source
            .value
            .fetch_schema(raw.value.filter(|_| !self.source.value.columns.is_empty()))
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
        let mut key = raw
            .key
            .filter(|_| source.key_column_count() > 0)
            .map(<[u8]>::to_vec);
        let (mut window, mut nested_values_left) = (None, crate::limits::NESTED_VALUES_MAX);
        if let Some(bytes) = raw.key.filter(|_| source.key_column_count() > 0) {
            let (bare, found) = split_window_suffix(bytes, source.window)?;
            window = found;
            self.key.decode(bare, &mut row, &mut nested_values_left)?;
            if self.rewrites_key {
                let mut written = self
                    .canonical_key_layout
                    .encode_without_schema(&row[..source.key_column_count()]);
                if let (Some(written), Some(_)) = (&mut written, found) {
                    written.extend_from_slice(&bytes[bare.len()..]);
                }
                key = written;
            }
        }
        if let Some(value) = raw.value {
            self.value
                .decode(value, &mut row, &mut nested_values_left)?;
        }
        self.read_headers(raw.headers, &mut row);
        let timestamp = match (
            self.time,
            raw.value.is_some() || self.time.is_some_and(|at| at < source.key_column_count()),
        ) {
            (Some(at), true) => Timestamp(
                extract_timestamp(&row[at], source.time.as_ref()?).filter(|time| *time >= 0)?,
            ),
            _ => raw.timestamp,
        };
        if raw.value.is_none() || !self.uses_any_column {
            return Some((key, raw.value.map(|_| Row(row)), timestamp));
        }
        let pseudo = source.columns.len();
        row[pseudo] = Value::BigInt(timestamp.0);
        // Recover the record's partition. When a single task processes all partitions of a topic, the real partition
        // number is stored in the high bits of the offset.
        row[pseudo + 1] = Value::Int(raw.partition.0 + (raw.offset.0 >> PACKED_OFFSET_BITS) as i32);
        row[pseudo + 2] = Value::BigInt(raw.offset.0 & ((1 << PACKED_OFFSET_BITS) - 1));
        if let Some((start, end)) = window {
            (row[pseudo + 3], row[pseudo + 4]) = (Value::BigInt(start), Value::BigInt(end));
        }
        Some((key, Some(Row(row)), timestamp))
    }

    /// Explains why [`SourceReader::read`] rejected a record with this key and value. The reason names the column and
    /// its type, but does not quote the record.
    pub(crate) fn unreadable_reason(&self, key: Option<&[u8]>, value: Option<&[u8]>) -> String {
        let source = &*self.source;
        if let Some(key) = key.filter(|_| source.key_column_count() > 0) {
            let Some((bare, _)) = split_window_suffix(key, source.window) else {
                return "the key is too short to contain a window".to_owned();
            };
            if let Some(reason) = self.key.diagnose(bare, "key") {
                return reason;
            }
        }
        match (
            value.and_then(|value| self.value.diagnose(value, "value")),
            &source.time,
        ) {
            (Some(reason), _) => reason,
            (None, Some(time)) => {
                format!(
                    "the TIMESTAMP column {} is NULL, negative or not in the declared format",
                    time.name
                )
            }
            (None, None) => "the record does not match the declared formats".to_owned(),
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

    fn read_headers(&self, headers: &Headers, row: &mut impl ColumnSink) {
        let bytes = |value: &Option<Vec<u8>>| {
            value
                .as_ref()
                .map_or(Value::Null, |value| Value::Bytes(value.as_slice().into()))
        };
        for &at in &self.header_columns {
            let value = if let DeclaredColumnRole::Header(name) = &self.source.columns[at].role {
                // If several headers have the same name, the last one wins.
                headers
                    .0
                    .iter()
                    .rfind(|(known, _)| known == name)
                    .map_or(Value::Null, |(_, value)| bytes(value))
            } else {
                let pair = |(name, value): &(String, Option<Vec<u8>>)| {
                    Value::Struct(vec![name.as_str().into(), bytes(value)].into())
                };
                headers.0.iter().map(pair).collect::<Vec<_>>().into()
            };
            row.put_value(at, value);
        }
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
        if let (Some(at), Some((start, end))) = (self.window_start_index, window) {
            (row[at], row[at + 1]) = (Value::BigInt(start), Value::BigInt(end));
        }
        self.key.decode(
            bare,
            |_| true,
            |at, value| {
                self.key_indexes[at]
                    .iter()
                    .for_each(|index| row[*index] = value.clone())
            },
        )?;
        Some(row)
    }
}
