//! The binary format of the rows that materialized views store and exchange.
//!
//! Arrow's own row format may change with any release, but this one is on disk, so it must never change. It does not
//! include the types: a reader must know them. Each value starts with a tag:
//!
//! | value | encoding |
//! |---|---|
//! | `NULL` | `00` |
//! | boolean, integer, decimal, date, time | `80 + n` if not negative, else `7f - n`; then the `n` significant bytes |
//! | float | `01`, then the 8 bytes of a double, changed so that they sort as numbers |
//! | interval | months, days and nanoseconds as three integers |
//! | text, bytes | `01`, the bytes with `00` written as `00 ff`, then `00 00` |
//! | array, map | `01`, each element after a `01`, then `00` |
//! | struct | `01`, then its fields |
//!
//! No encoding is a prefix of another, and values of one type sort as their encodings do.

mod reader;
mod writer;

pub use reader::{RowReader, read_integer, read_wide_integer};
pub use writer::{RowWriter, write_float, write_integer, write_null, write_wide_integer};

use datafusion::arrow::datatypes::{DataType, IntervalUnit, TimeUnit};
use datafusion::arrow::error::ArrowError;

const NULL_TAG: u8 = 0x00;
const VALUE_TAG: u8 = 0x01;
const ZERO_TAG: u8 = 0x80;
const MINUS_ONE_TAG: u8 = 0x7f;
/// Precedes each element of an array.
const ELEMENT_MARKER: u8 = 0x01;
/// Follows the last element of an array.
const END_MARKER: u8 = 0x00;
/// Follows a zero byte that is part of a string.
const ESCAPE_MARKER: u8 = 0xff;

const SIGN_BIT: u64 = 1 << 63;

/// How the values of an Arrow type are encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Encoding {
    Null,
    Boolean,
    Integer,
    Decimal,
    WideDecimal,
    Float,
    Interval,
    Text,
    Bytes,
    List,
    Map,
    Struct,
}

impl Encoding {
    /// Returns the encoding of values of type `ty`. Fails if a view cannot store them.
    fn of(ty: &DataType) -> Result<Encoding, ArrowError> {
        Ok(match ty {
            DataType::Null => Encoding::Null,
            DataType::Boolean => Encoding::Boolean,
            _ if ty.is_integer() => Encoding::Integer,
            DataType::Date32
            | DataType::Date64
            | DataType::Time64(TimeUnit::Microsecond | TimeUnit::Nanosecond)
            | DataType::Timestamp(..)
            | DataType::Duration(_) => Encoding::Integer,
            DataType::Decimal128(..) => Encoding::Decimal,
            DataType::Decimal256(..) => Encoding::WideDecimal,
            DataType::Float32 | DataType::Float64 => Encoding::Float,
            DataType::Interval(IntervalUnit::MonthDayNano) => Encoding::Interval,
            DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View => Encoding::Text,
            DataType::Binary | DataType::LargeBinary | DataType::BinaryView => Encoding::Bytes,
            DataType::List(_) => Encoding::List,
            DataType::Map(..) => Encoding::Map,
            DataType::Struct(_) => Encoding::Struct,
            _ => {
                return Err(ArrowError::NotYetImplemented(format!(
                    "a view cannot store values of type {ty}"
                )));
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{RowReader, RowWriter};
    use datafusion::arrow::array::{
        ArrayRef, BooleanArray, Decimal128Array, Float64Array, Int64Array, ListArray,
        StringViewArray,
    };
    use datafusion::arrow::datatypes::Int32Type;
    use std::sync::Arc;

    /// Returns columns whose values are in ascending order.
    fn sorted_columns() -> Vec<ArrayRef> {
        let lists = [
            None,
            Some(vec![]),
            Some(vec![None]),
            Some(vec![Some(1)]),
            Some(vec![Some(1), Some(0)]),
        ];
        let floats = [
            f64::NEG_INFINITY,
            -1.5,
            -0.0,
            0.0,
            5e-324,
            f64::INFINITY,
            f64::NAN,
        ];

        vec![
            Arc::new(BooleanArray::from(vec![None, Some(false), Some(true)])),
            Arc::new(Int64Array::from(vec![
                i64::MIN,
                -257,
                -256,
                -2,
                -1,
                0,
                1,
                255,
                256,
                i64::MAX,
            ])),
            Arc::new(Decimal128Array::from(vec![
                -(1 << 100),
                -129,
                0,
                128,
                1 << 100,
            ])),
            Arc::new(Float64Array::from(floats.to_vec())),
            Arc::new(StringViewArray::from(vec![
                None,
                Some(""),
                Some("\0"),
                Some("\0a"),
                Some("a"),
                Some("é"),
            ])),
            Arc::new(ListArray::from_iter_primitive::<Int32Type, _, _>(lists)),
        ]
    }

    fn encode(column: &ArrayRef) -> Vec<Vec<u8>> {
        let writer = RowWriter::new(std::slice::from_ref(column)).unwrap();

        let mut rows = vec![Vec::new(); column.len()];
        for (row, bytes) in rows.iter_mut().enumerate() {
            writer.write_row(row, bytes);
        }
        rows
    }

    #[test]
    fn values_sort_as_their_encodings_and_are_read_back() {
        for column in sorted_columns() {
            let rows = encode(&column);
            assert!(rows.is_sorted_by(|a, b| a < b), "{column:?}");

            let mut reader = RowReader::new([column.data_type()]).unwrap();
            for row in &rows {
                reader.read_row(row).unwrap();
            }
            assert_eq!(reader.finish().unwrap(), [column]);
        }
    }

    #[test]
    fn truncated_row_is_an_error() {
        for column in sorted_columns() {
            for row in encode(&column) {
                let mut reader = RowReader::new([column.data_type()]).unwrap();
                assert!(reader.read_row(&row[..row.len() - 1]).is_err(), "{row:?}");
            }
        }
    }

    #[test]
    fn format_is_stable() {
        let last_rows: Vec<Vec<u8>> = sorted_columns()
            .iter()
            .filter_map(|column| encode(column).pop())
            .collect();

        let expected: [&[u8]; 6] = [
            b"\x81\x01",
            b"\x88\x7f\xff\xff\xff\xff\xff\xff\xff",
            b"\x8d\x10\0\0\0\0\0\0\0\0\0\0\0\0",
            b"\x01\xff\xf8\0\0\0\0\0\0",
            b"\x01\xc3\xa9\0\0",
            b"\x01\x01\x81\x01\x01\x80\0",
        ];
        assert_eq!(last_rows, expected);
    }
}
