//! Collects decoded records into Arrow batches, for scans and for materialized views.

use super::builder::ColumnBuilder;
use super::latest;
use crate::exact_rows::ExactRows;
use crate::scan::columns::{Origin, ScanColumn, SourceColumns, schema_of};
use datafusion::arrow::datatypes::{DataType, SchemaRef};
use datafusion::arrow::error::ArrowError;
use datafusion::arrow::record_batch::{RecordBatch, RecordBatchOptions};
use sql_planner::{RecordDecoder, Source, Type, Value};
use std::sync::Arc;

/// The parts of a record that a [`RecordDecoder`] does not hold.
#[derive(Clone, Copy, Debug)]
pub struct RecordFacts<'a> {
    /// The partition.
    pub partition: i32,
    /// The offset.
    pub offset: i64,
    /// The record timestamp, in milliseconds since the Unix epoch.
    pub timestamp_ms: i64,
    /// The result of [`RecordDecoder::read_value`].
    pub row_time_ms: i64,
    /// The serialized key.
    pub key: Option<&'a [u8]>,
    /// Whether the value is null.
    pub is_tombstone: bool,
    /// The value of the header [`crate::EXACT_ROW_HEADER`].
    pub exact_row: Option<&'a [u8]>,
}

/// The reason why [`SourceBatchBuilder::append`] failed.
#[derive(Debug, thiserror::Error)]
pub enum AppendError {
    /// The row has been appended, but with `NULL` in place of a value.
    #[error("the value of column {column} is out of range for {ty}")]
    OutOfRange {
        /// The column's name.
        column: String,
        /// The column's type.
        ty: Type,
    },
    /// The exact row of a view is damaged. The builder must be discarded.
    #[error(transparent)]
    Damaged(#[from] ArrowError),
}

/// Builds batches with some columns of one stream or table.
pub struct SourceBatchBuilder {
    source: Arc<Source>,
    columns: Vec<ScanColumn>,
    schema: SchemaRef,
    builders: Vec<ColumnBuilder>,
    row_count: usize,
    canonical_key: Vec<u8>,
    /// The types of all columns if the source is a view, and otherwise empty.
    view_types: Vec<DataType>,
    exact_rows: ExactRows,
}

impl SourceBatchBuilder {
    /// Creates a builder for the columns that bounded queries know by these names.
    ///
    /// The batches of a table have five more columns, from which the latest row of each key is found: the key in a
    /// form in which equal keys have equal bytes, the partition, the offset, the record timestamp, and whether the
    /// record is a tombstone.
    ///
    /// # Errors
    ///
    /// Fails if the source has no column with one of the names.
    pub fn new(source: &Arc<Source>, names: &[String]) -> Result<SourceBatchBuilder, ArrowError> {
        let all = SourceColumns::of(source)?;

        let mut columns = Vec::new();
        for name in names {
            let Some(column) = all.columns.iter().find(|column| column.name == *name) else {
                return Err(ArrowError::SchemaError(format!(
                    "{} has no column {name}",
                    source.name
                )));
            };
            columns.push(column.clone());
        }
        if source.is_table {
            columns.extend(latest::extra_columns());
        }

        SourceBatchBuilder::with_columns(source, columns)
    }

    pub(super) fn with_columns(
        source: &Arc<Source>,
        columns: Vec<ScanColumn>,
    ) -> Result<SourceBatchBuilder, ArrowError> {
        let view_types = super::columns::view_types(source)?;

        Ok(SourceBatchBuilder {
            source: Arc::clone(source),
            schema: schema_of(&columns),
            builders: new_builders(&columns),
            columns,
            row_count: 0,
            canonical_key: Vec::new(),
            exact_rows: ExactRows::new(&view_types)?,
            view_types,
        })
    }

    /// Returns a decoder for the builder's columns.
    #[must_use]
    pub fn new_decoder(&self) -> RecordDecoder {
        RecordDecoder::new(Arc::clone(&self.source), |field| self.reads(field))
    }

    /// Returns whether a column comes from this position in [`Source::fields`].
    pub(super) fn reads(&self, field: usize) -> bool {
        let origins = [Origin::Key(field), Origin::Declared(field)];

        self.columns
            .iter()
            .any(|column| origins.contains(&column.origin))
    }

    /// Returns the number of rows in the next batch.
    #[must_use]
    pub fn row_count(&self) -> usize {
        self.row_count
    }

    /// Appends the record that `decoder` has just read.
    ///
    /// # Errors
    ///
    /// See [`AppendError`].
    pub fn append(
        &mut self,
        decoder: &RecordDecoder,
        record: &RecordFacts<'_>,
    ) -> Result<(), AppendError> {
        let mut outcome = Ok(());

        for (column, builder) in self.columns.iter().zip(&mut self.builders) {
            let appended = append_field(
                builder,
                column.origin,
                decoder,
                record,
                &mut self.canonical_key,
            );

            if appended.is_none() {
                // All columns must have the same length, so the row is completed despite the error.
                builder.append_value(&Value::Null);
                outcome = Err(AppendError::OutOfRange {
                    column: column.name.clone(),
                    ty: column.ty.clone(),
                });
            }
        }

        if let Some(header) = record.exact_row
            && !self.view_types.is_empty()
        {
            self.exact_rows.add(self.row_count, header)?;
        }

        self.row_count += 1;
        outcome
    }

    /// Returns the rows that have been appended, and starts a new batch.
    ///
    /// # Errors
    ///
    /// Fails if a nested value, or a value of a view, does not fit its Arrow type.
    pub fn take_batch(&mut self) -> Result<RecordBatch, ArrowError> {
        let builders = std::mem::replace(&mut self.builders, new_builders(&self.columns));
        let row_count = std::mem::take(&mut self.row_count);
        let exact =
            std::mem::replace(&mut self.exact_rows, ExactRows::new(&self.view_types)?).finish()?;

        let mut arrays = Vec::new();
        for (column, builder) in self.columns.iter().zip(builders) {
            let recorded = builder.finish()?;
            arrays.push(match column.view_position {
                Some(position) => exact.restore(position, &recorded)?,
                None => recorded,
            });
        }

        // `COUNT(*)` selects no columns.
        let options = RecordBatchOptions::new().with_row_count(Some(row_count));
        RecordBatch::try_new_with_options(Arc::clone(&self.schema), arrays, &options)
    }
}

fn new_builders(columns: &[ScanColumn]) -> Vec<ColumnBuilder> {
    columns
        .iter()
        .map(|column| ColumnBuilder::new(&column.ty))
        .collect()
}

/// Appends the part of the current record that `origin` selects. Returns `None` if `builder` cannot represent it.
#[inline]
fn append_field(
    builder: &mut ColumnBuilder,
    origin: Origin,
    decoder: &RecordDecoder,
    record: &RecordFacts<'_>,
    key_buffer: &mut Vec<u8>,
) -> Option<()> {
    match origin {
        Origin::Key(field) | Origin::Declared(field) => builder.append(decoder.cell(field)),
        Origin::WindowStart => {
            builder.append_value(&Value::from(decoder.window().map(|(start, _)| start)))
        }
        Origin::WindowEnd => {
            builder.append_value(&Value::from(decoder.window().map(|(_, end)| end)))
        }
        Origin::RowTime => builder.append_value(&Value::BigInt(record.row_time_ms)),
        Origin::Partition => builder.append_value(&Value::Int(record.partition)),
        Origin::Offset => builder.append_value(&Value::BigInt(record.offset)),
        Origin::RecordTimestamp => builder.append_value(&Value::BigInt(record.timestamp_ms)),
        Origin::IsTombstone => builder.append_value(&Value::Boolean(record.is_tombstone)),
        Origin::CanonicalKey => {
            key_buffer.clear();
            decoder.write_canonical_key(record.key.unwrap_or_default(), key_buffer);
            builder.append_bytes(key_buffer)
        }
    }
}
