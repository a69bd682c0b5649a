//! Keeps the values of a view that its records' columns cannot hold.
//!
//! A query has more types than the catalog. A record holds an interval as text, and a timestamp in whole milliseconds.
//! If a row loses anything that way, its record also has the whole row in a header, which bounded queries prefer.

use crate::columns::{arrow_type, cast, sql_type};
use crate::rows::{RowReader, RowWriter};
use datafusion::arrow::array::{Array, ArrayRef, AsArray, new_null_array};
use datafusion::arrow::compute::interleave;
use datafusion::arrow::datatypes::{DataType, Field, FieldRef, Int64Type, TimeUnit};
use datafusion::arrow::error::ArrowError;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The name of the header. Its value is a format version, followed by the row in the format of [`crate::rows`].
pub const EXACT_ROW_HEADER: &str = "thalweg.sql.row";

const FORMAT_VERSION: u8 = 1;

/// Which values of a type are the same after a conversion to the catalog's type and back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Preserved {
    All,
    /// Those that are a multiple of this many units, which make a millisecond.
    MultiplesOf(i64),
    OnlyNull,
}

impl Preserved {
    fn of(ty: &DataType) -> Preserved {
        match ty {
            DataType::Timestamp(TimeUnit::Microsecond, _)
            | DataType::Time64(TimeUnit::Microsecond) => Preserved::MultiplesOf(1_000),
            DataType::Timestamp(TimeUnit::Nanosecond, _)
            | DataType::Time64(TimeUnit::Nanosecond) => Preserved::MultiplesOf(1_000_000),
            DataType::Int8 | DataType::Int16 | DataType::Float32 => Preserved::All,
            _ if ty.is_unsigned_integer() => Preserved::All,
            _ if is_plain(ty) => Preserved::All,
            _ => Preserved::OnlyNull,
        }
    }
}

/// Returns whether the catalog has exactly this type, and its values have no time that could be rounded.
fn is_plain(ty: &DataType) -> bool {
    match ty {
        DataType::List(element) => is_plain(element.data_type()),
        DataType::Struct(fields) => {
            // A record's fields are matched regardless of case.
            let names: BTreeSet<String> = fields
                .iter()
                .map(|field| field.name().to_uppercase())
                .collect();
            names.len() == fields.len() && fields.iter().all(|field| is_plain(field.data_type()))
        }
        // The catalog sorts the entries of a map.
        DataType::Map(..) | DataType::Timestamp(..) | DataType::Time64(_) => false,
        _ => arrow_type(&sql_type(ty)) == *ty,
    }
}

/// Returns the type that a view gives to a result of type `ty`. It differs only in ways that clients cannot see.
#[must_use]
pub fn view_column_type(ty: &DataType) -> DataType {
    let nullable = |name: &str, field: &FieldRef| {
        Arc::new(Field::new(name, view_column_type(field.data_type()), true))
    };

    match ty {
        DataType::Null | DataType::Utf8 | DataType::LargeUtf8 => DataType::Utf8View,
        DataType::LargeBinary | DataType::BinaryView => DataType::Binary,
        DataType::List(element) => {
            DataType::List(nullable(Field::LIST_FIELD_DEFAULT_NAME, element))
        }
        DataType::Struct(fields) => DataType::Struct(
            fields
                .iter()
                .map(|field| nullable(field.name(), field))
                .collect(),
        ),
        other => other.clone(),
    }
}

/// Sets `is_lossy` for each row whose value in `column` a record cannot hold exactly.
fn mark_lossy_rows(column: &ArrayRef, is_lossy: &mut [bool]) -> Result<(), ArrowError> {
    match Preserved::of(column.data_type()) {
        Preserved::All => {}
        Preserved::MultiplesOf(unit) => {
            let times = cast(column, &DataType::Int64)?;
            for (row, time) in times.as_primitive::<Int64Type>().iter().enumerate() {
                is_lossy[row] |= time.is_some_and(|time| time % unit != 0);
            }
        }
        Preserved::OnlyNull => {
            for (row, is_lossy) in is_lossy.iter_mut().enumerate() {
                *is_lossy |= column.is_valid(row);
            }
        }
    }
    Ok(())
}

/// Computes the headers of the rows of a view.
pub struct ExactRowWriter {
    rows: RowWriter,
    /// For each row, whether it needs the header.
    is_lossy: Vec<bool>,
}

impl ExactRowWriter {
    /// Prepares the headers of `row_count` rows that are written to the topic of `view`.
    ///
    /// # Errors
    ///
    /// Fails if a view cannot have the type of a column.
    pub fn new(
        view: &sql_planner::Source,
        columns: &[ArrayRef],
        row_count: usize,
    ) -> Result<ExactRowWriter, ArrowError> {
        let mut is_lossy = vec![!view.has_lossless_values(); row_count];

        for column in columns {
            mark_lossy_rows(column, &mut is_lossy)?;
        }

        Ok(ExactRowWriter {
            rows: RowWriter::new(columns)?,
            is_lossy,
        })
    }

    /// Returns the value of [`EXACT_ROW_HEADER`] for a row, or `None` if it needs none.
    #[must_use]
    pub fn header(&self, row: usize) -> Option<Vec<u8>> {
        if !self.is_lossy[row] {
            return None;
        }

        let mut header = vec![FORMAT_VERSION];
        self.rows.write_row(row, &mut header);
        Some(header)
    }
}

/// The rows of a batch that came with the header.
pub(crate) struct ExactRows {
    rows: RowReader,
    /// The position in the batch of each of those rows.
    positions: Vec<usize>,
}

impl ExactRows {
    /// `types` are those of all columns of the view.
    pub(crate) fn new(types: &[DataType]) -> Result<ExactRows, ArrowError> {
        Ok(ExactRows {
            rows: RowReader::new(types)?,
            positions: Vec::new(),
        })
    }

    pub(crate) fn add(&mut self, position: usize, header: &[u8]) -> Result<(), ArrowError> {
        let Some((&FORMAT_VERSION, row)) = header.split_first() else {
            return Err(ArrowError::ParseError(format!(
                "header {EXACT_ROW_HEADER} has an unknown version"
            )));
        };

        self.rows.read_row(row)?;
        self.positions.push(position);
        Ok(())
    }

    pub(crate) fn finish(self) -> Result<ExactColumns, ArrowError> {
        Ok(ExactColumns {
            columns: self.rows.finish()?,
            positions: self.positions,
        })
    }
}

/// The columns of [`ExactRows`].
pub(crate) struct ExactColumns {
    columns: Vec<ArrayRef>,
    positions: Vec<usize>,
}

impl ExactColumns {
    /// Returns the view's column at position `column`, given the values that the batch's records have for it.
    pub(crate) fn restore(
        &self,
        column: usize,
        recorded: &dyn Array,
    ) -> Result<ArrayRef, ArrowError> {
        let exact = &self.columns[column];

        let converted = match Preserved::of(exact.data_type()) {
            Preserved::All | Preserved::MultiplesOf(_) => cast(recorded, exact.data_type())?,
            Preserved::OnlyNull => new_null_array(exact.data_type(), recorded.len()),
        };
        if self.positions.is_empty() {
            return Ok(converted);
        }

        // `interleave` takes pairs of an array's position in its first argument and a row of that array.
        const CONVERTED: usize = 0;
        const EXACT: usize = 1;
        let mut picks: Vec<(usize, usize)> =
            (0..recorded.len()).map(|row| (CONVERTED, row)).collect();
        for (exact_row, position) in self.positions.iter().enumerate() {
            picks[*position] = (EXACT, exact_row);
        }
        interleave(&[converted.as_ref(), exact.as_ref()], &picks)
    }
}
