//! Encodes the rows of Arrow columns.

use super::{
    ELEMENT_MARKER, END_MARKER, ESCAPE_MARKER, Encoding, MINUS_ONE_TAG, NULL_TAG, SIGN_BIT,
    VALUE_TAG, ZERO_TAG,
};
use crate::columns::cast;
use datafusion::arrow::array::{Array, ArrayRef, AsArray, BinaryViewArray};
use datafusion::arrow::buffer::{BooleanBuffer, NullBuffer, OffsetBuffer, ScalarBuffer};
use datafusion::arrow::compute::SortOptions;
use datafusion::arrow::datatypes::{
    DataType, Decimal128Type, Decimal256Type, Float64Type, Int64Type, IntervalMonthDayNano,
    IntervalMonthDayNanoType, i256,
};
use datafusion::arrow::error::ArrowError;

/// The tag of a `NULL` that sorts after all values.
const NULLS_LAST_TAG: u8 = 0xff;

/// Encodes the rows of some columns of equal length.
pub struct RowWriter {
    columns: Vec<ColumnWriter>,
}

struct ColumnWriter {
    nulls: Option<NullBuffer>,
    values: Values,
}

enum Values {
    Null,
    Booleans(BooleanBuffer),
    Integers(ScalarBuffer<i64>),
    Decimals(ScalarBuffer<i128>),
    WideDecimals(ScalarBuffer<i256>),
    Floats(ScalarBuffer<f64>),
    Intervals(ScalarBuffer<IntervalMonthDayNano>),
    Strings(BinaryViewArray),
    Lists(OffsetBuffer<i32>, Box<ColumnWriter>),
    Structs(Vec<ColumnWriter>),
}

impl RowWriter {
    /// Prepares to encode `columns`.
    ///
    /// # Errors
    ///
    /// Fails if the format does not support the type of a column.
    pub fn new<'a>(
        columns: impl IntoIterator<Item = &'a ArrayRef>,
    ) -> Result<RowWriter, ArrowError> {
        let columns = columns
            .into_iter()
            .map(|column| ColumnWriter::new(column.as_ref()));

        Ok(RowWriter {
            columns: columns.collect::<Result<_, _>>()?,
        })
    }

    /// Gives floats that compare as equal, which are the two zeros and all `NaN`s, the same encoding. Floats inside
    /// arrays and structs are not changed.
    #[must_use]
    pub fn for_comparison(mut self) -> RowWriter {
        for column in &mut self.columns {
            if let Values::Floats(floats) = &mut column.values {
                let normalize = |float: &f64| {
                    if float.is_nan() {
                        f64::NAN
                    } else {
                        float + 0.0
                    }
                };
                *floats = floats.iter().map(normalize).collect();
            }
        }
        self
    }

    /// Appends the row at index `row` to `bytes`.
    pub fn write_row(&self, row: usize, bytes: &mut Vec<u8>) {
        for column in &self.columns {
            column.write(row, bytes);
        }
    }

    /// Appends bytes that sort as the row does with one of `options` for each column. They cannot be decoded.
    pub fn write_sort_key(&self, row: usize, options: &[SortOptions], bytes: &mut Vec<u8>) {
        for (column, option) in self.columns.iter().zip(options) {
            if column.is_null(row) {
                bytes.push(if option.nulls_first {
                    NULL_TAG
                } else {
                    NULLS_LAST_TAG
                });
                continue;
            }

            let start = bytes.len();
            column.write(row, bytes);

            if option.descending {
                bytes[start..].iter_mut().for_each(|byte| *byte = !*byte);
            }
        }
    }

    /// Returns whether any column is `NULL` in the row at index `row`.
    #[must_use]
    pub fn has_null(&self, row: usize) -> bool {
        self.columns.iter().any(|column| column.is_null(row))
    }
}

impl ColumnWriter {
    /// Converts `array` to the widest type of its encoding.
    fn new(array: &dyn Array) -> Result<ColumnWriter, ArrowError> {
        let values = match Encoding::of(array.data_type())? {
            Encoding::Null => Values::Null,
            Encoding::Boolean => Values::Booleans(array.as_boolean().values().clone()),
            Encoding::Integer => {
                let integers = cast(array, &DataType::Int64)?;
                Values::Integers(integers.as_primitive::<Int64Type>().values().clone())
            }
            Encoding::Decimal => {
                Values::Decimals(array.as_primitive::<Decimal128Type>().values().clone())
            }
            Encoding::WideDecimal => {
                Values::WideDecimals(array.as_primitive::<Decimal256Type>().values().clone())
            }
            Encoding::Float => {
                let floats = cast(array, &DataType::Float64)?;
                Values::Floats(floats.as_primitive::<Float64Type>().values().clone())
            }
            Encoding::Interval => Values::Intervals(
                array
                    .as_primitive::<IntervalMonthDayNanoType>()
                    .values()
                    .clone(),
            ),
            Encoding::Text => {
                let texts = cast(array, &DataType::Utf8View)?;
                Values::Strings(texts.as_string_view().clone().to_binary_view())
            }
            Encoding::Bytes => {
                Values::Strings(cast(array, &DataType::BinaryView)?.as_binary_view().clone())
            }
            Encoding::List => {
                let lists = array.as_list::<i32>();
                Values::Lists(
                    lists.offsets().clone(),
                    Box::new(ColumnWriter::new(lists.values())?),
                )
            }
            Encoding::Map => {
                let maps = array.as_map();
                Values::Lists(
                    maps.offsets().clone(),
                    Box::new(ColumnWriter::new(maps.entries())?),
                )
            }
            Encoding::Struct => {
                Values::Structs(RowWriter::new(array.as_struct().columns())?.columns)
            }
        };

        Ok(ColumnWriter {
            nulls: array.logical_nulls(),
            values,
        })
    }

    fn is_null(&self, row: usize) -> bool {
        self.nulls.as_ref().is_some_and(|nulls| nulls.is_null(row))
    }

    /// Appends the encoding of the value at position `row`.
    fn write(&self, row: usize, bytes: &mut Vec<u8>) {
        if self.is_null(row) {
            bytes.push(NULL_TAG);
            return;
        }

        match &self.values {
            Values::Null => bytes.push(NULL_TAG),
            Values::Booleans(booleans) => write_integer(i64::from(booleans.value(row)), bytes),
            Values::Integers(integers) => write_integer(integers[row], bytes),
            Values::Decimals(decimals) => write_wide_integer(i256::from_i128(decimals[row]), bytes),
            Values::WideDecimals(decimals) => write_wide_integer(decimals[row], bytes),
            Values::Floats(floats) => write_float(floats[row], bytes),
            Values::Intervals(intervals) => {
                write_integer(i64::from(intervals[row].months), bytes);
                write_integer(i64::from(intervals[row].days), bytes);
                write_integer(intervals[row].nanoseconds, bytes);
            }
            Values::Strings(strings) => write_string(strings.value(row), bytes),
            Values::Lists(offsets, elements) => {
                bytes.push(VALUE_TAG);
                for element in offsets[row]..offsets[row + 1] {
                    bytes.push(ELEMENT_MARKER);
                    elements.write(element as usize, bytes);
                }
                bytes.push(END_MARKER);
            }
            Values::Structs(fields) => {
                bytes.push(VALUE_TAG);
                fields.iter().for_each(|field| field.write(row, bytes));
            }
        }
    }
}

/// Appends the encoding of an integer.
pub fn write_integer(integer: i64, bytes: &mut Vec<u8>) {
    let magnitude = if integer < 0 { !integer } else { integer };
    let redundant_bytes = magnitude.leading_zeros() as usize / 8;

    write_significant_bytes(
        integer < 0,
        &integer.to_be_bytes()[redundant_bytes..],
        bytes,
    );
}

/// Appends the encoding of an integer of up to 256 bits. It does not depend on the width of the integer's type.
pub fn write_wide_integer(integer: i256, bytes: &mut Vec<u8>) {
    if let Some(Ok(narrow)) = integer.to_i128().map(i64::try_from) {
        write_integer(narrow, bytes);
        return;
    }

    let all_bytes = integer.to_be_bytes();
    let sign_byte = if integer.is_negative() { 0xff } else { 0x00 };
    let redundant_bytes = all_bytes
        .iter()
        .take_while(|byte| **byte == sign_byte)
        .count();

    write_significant_bytes(integer.is_negative(), &all_bytes[redundant_bytes..], bytes);
}

#[inline]
fn write_significant_bytes(is_negative: bool, significant: &[u8], bytes: &mut Vec<u8>) {
    let length = significant.len() as u8;

    bytes.push(if is_negative {
        MINUS_ONE_TAG - length
    } else {
        ZERO_TAG + length
    });
    bytes.extend_from_slice(significant);
}

/// Appends the encoding of `NULL`.
pub fn write_null(bytes: &mut Vec<u8>) {
    bytes.push(NULL_TAG);
}

/// Appends the encoding of a float.
pub fn write_float(float: f64, bytes: &mut Vec<u8>) {
    let bits = float.to_bits();
    let sortable = if bits & SIGN_BIT == 0 {
        bits | SIGN_BIT
    } else {
        !bits
    };

    bytes.push(VALUE_TAG);
    bytes.extend_from_slice(&sortable.to_be_bytes());
}

fn write_string(string: &[u8], bytes: &mut Vec<u8>) {
    bytes.push(VALUE_TAG);

    let mut rest = string;
    while let Some(zero) = memchr::memchr(0, rest) {
        bytes.extend_from_slice(&rest[..=zero]);
        bytes.push(ESCAPE_MARKER);
        rest = &rest[zero + 1..];
    }

    bytes.extend_from_slice(rest);
    bytes.extend_from_slice(&[0, END_MARKER]);
}
