//! Decodes rows into Arrow columns. The bytes can come from any writer to a topic, so nothing about them is assumed.

use super::{
    ELEMENT_MARKER, END_MARKER, ESCAPE_MARKER, Encoding, MINUS_ONE_TAG, NULL_TAG, SIGN_BIT,
    VALUE_TAG, ZERO_TAG,
};
use crate::columns::cast;
use datafusion::arrow::array::{
    ArrayRef, AsArray, BinaryArray, BooleanArray, Decimal128Array, Decimal256Array, Float64Array,
    Int64Array, IntervalMonthDayNanoArray, ListArray, MapArray, NullArray, NullBufferBuilder,
    StringArray, StructArray,
};
use datafusion::arrow::buffer::{NullBuffer, OffsetBuffer};
use datafusion::arrow::datatypes::{DataType, IntervalMonthDayNano, i256};
use datafusion::arrow::error::ArrowError;
use std::sync::Arc;

/// Collects encoded rows into columns. After an error, it must be discarded.
pub struct RowReader {
    columns: Vec<ColumnReader>,
}

struct ColumnReader {
    ty: DataType,
    nulls: NullBufferBuilder,
    values: Values,
}

enum Values {
    Null,
    Booleans(Vec<bool>),
    Integers(Vec<i64>),
    Decimals(Vec<i128>),
    WideDecimals(Vec<i256>),
    Floats(Vec<f64>),
    Intervals(Vec<IntervalMonthDayNano>),
    Strings {
        ends: Vec<usize>,
        bytes: Vec<u8>,
    },
    Lists {
        ends: Vec<usize>,
        elements: Box<ColumnReader>,
    },
    Structs(Vec<ColumnReader>),
}

impl RowReader {
    /// Prepares to decode rows whose columns have these types.
    ///
    /// # Errors
    ///
    /// Fails if the format does not support one of the types.
    pub fn new<'a>(types: impl IntoIterator<Item = &'a DataType>) -> Result<RowReader, ArrowError> {
        let columns = types.into_iter().map(ColumnReader::new);

        Ok(RowReader {
            columns: columns.collect::<Result<_, _>>()?,
        })
    }

    /// Appends the row at the start of `bytes`, and returns the bytes after it.
    ///
    /// # Errors
    ///
    /// Fails if `bytes` does not start with a row of the expected types.
    pub fn read_row<'a>(&mut self, mut bytes: &'a [u8]) -> Result<&'a [u8], ArrowError> {
        for column in &mut self.columns {
            column.read(&mut bytes).ok_or_else(damaged)?;
        }
        Ok(bytes)
    }

    /// Returns the columns of all rows.
    ///
    /// # Errors
    ///
    /// Fails if a value does not fit the type of its column.
    pub fn finish(self) -> Result<Vec<ArrayRef>, ArrowError> {
        self.columns.into_iter().map(ColumnReader::finish).collect()
    }
}

fn damaged() -> ArrowError {
    ArrowError::ParseError("an encoded row is damaged".to_owned())
}

impl ColumnReader {
    /// Creates an empty reader for values of type `ty`.
    fn new(ty: &DataType) -> Result<ColumnReader, ArrowError> {
        let values = match ty {
            DataType::List(element) | DataType::Map(element, _) => Values::Lists {
                ends: Vec::new(),
                elements: Box::new(ColumnReader::new(element.data_type())?),
            },
            DataType::Struct(fields) => Values::Structs(
                RowReader::new(fields.iter().map(|field| field.data_type()))?.columns,
            ),
            _ => match Encoding::of(ty)? {
                Encoding::Null => Values::Null,
                Encoding::Boolean => Values::Booleans(Vec::new()),
                Encoding::Integer => Values::Integers(Vec::new()),
                Encoding::Decimal => Values::Decimals(Vec::new()),
                Encoding::WideDecimal => Values::WideDecimals(Vec::new()),
                Encoding::Float => Values::Floats(Vec::new()),
                Encoding::Interval => Values::Intervals(Vec::new()),
                Encoding::Text | Encoding::Bytes => Values::Strings {
                    ends: Vec::new(),
                    bytes: Vec::new(),
                },
                Encoding::List | Encoding::Map | Encoding::Struct => {
                    unreachable!("nested types are handled above")
                }
            },
        };

        Ok(ColumnReader {
            ty: ty.clone(),
            nulls: NullBufferBuilder::new(0),
            values,
        })
    }

    /// Consumes one encoded value from `input`. Returns `None` if it is damaged.
    fn read(&mut self, input: &mut &[u8]) -> Option<()> {
        if *input.first()? == NULL_TAG {
            *input = &input[1..];
            self.append_null();
            return Some(());
        }

        match &mut self.values {
            Values::Null => return None,
            Values::Booleans(booleans) => booleans.push(read_integer(input)? != 0),
            Values::Integers(integers) => integers.push(read_integer(input)?),
            Values::Decimals(decimals) => decimals.push(read_wide_integer(input)?.to_i128()?),
            Values::WideDecimals(decimals) => decimals.push(read_wide_integer(input)?),
            Values::Floats(floats) => floats.push(read_float(input)?),
            Values::Intervals(intervals) => {
                let months = i32::try_from(read_integer(input)?).ok()?;
                let days = i32::try_from(read_integer(input)?).ok()?;
                let nanoseconds = read_integer(input)?;
                intervals.push(IntervalMonthDayNano::new(months, days, nanoseconds));
            }
            Values::Strings { ends, bytes } => {
                read_string(input, bytes)?;
                ends.push(bytes.len());
            }
            Values::Lists { ends, elements } => {
                expect(input, VALUE_TAG)?;
                while *input.first()? == ELEMENT_MARKER {
                    *input = &input[1..];
                    elements.read(input)?;
                }
                expect(input, END_MARKER)?;
                ends.push(elements.nulls.len());
            }
            Values::Structs(fields) => {
                expect(input, VALUE_TAG)?;
                for field in fields {
                    field.read(input)?;
                }
            }
        }

        self.nulls.append_non_null();
        Some(())
    }

    fn append_null(&mut self) {
        self.nulls.append_null();

        match &mut self.values {
            Values::Null => {}
            Values::Booleans(booleans) => booleans.push(false),
            Values::Integers(integers) => integers.push(0),
            Values::Decimals(decimals) => decimals.push(0),
            Values::WideDecimals(decimals) => decimals.push(i256::ZERO),
            Values::Floats(floats) => floats.push(0.0),
            Values::Intervals(intervals) => intervals.push(IntervalMonthDayNano::ZERO),
            Values::Strings { ends, bytes } => ends.push(bytes.len()),
            Values::Lists { ends, elements } => ends.push(elements.nulls.len()),
            Values::Structs(fields) => fields.iter_mut().for_each(ColumnReader::append_null),
        }
    }

    /// Returns the values that have been read as an array of the column's type.
    fn finish(mut self) -> Result<ArrayRef, ArrowError> {
        let length = self.nulls.len();
        let nulls = self.nulls.finish();
        let ty = self.ty;

        let array: ArrayRef = match self.values {
            Values::Null => Arc::new(NullArray::new(length)),
            Values::Booleans(booleans) => Arc::new(BooleanArray::new(booleans.into(), nulls)),
            Values::Integers(integers) => cast(&Int64Array::new(integers.into(), nulls), &ty)?,
            Values::Decimals(decimals) => {
                Arc::new(Decimal128Array::new(decimals.into(), nulls).with_data_type(ty))
            }
            Values::WideDecimals(decimals) => {
                Arc::new(Decimal256Array::new(decimals.into(), nulls).with_data_type(ty))
            }
            Values::Floats(floats) => cast(&Float64Array::new(floats.into(), nulls), &ty)?,
            Values::Intervals(intervals) => {
                Arc::new(IntervalMonthDayNanoArray::new(intervals.into(), nulls))
            }
            Values::Strings { ends, bytes } => string_array(&ty, &ends, bytes, nulls)?,
            Values::Lists { ends, elements } => list_array(ty, &ends, elements.finish()?, nulls)?,
            Values::Structs(columns) => {
                let DataType::Struct(fields) = ty else {
                    unreachable!("only structs are read as structs");
                };
                let columns = RowReader { columns }.finish()?;
                Arc::new(StructArray::try_new_with_length(
                    fields, columns, nulls, length,
                )?)
            }
        };

        Ok(array)
    }
}

/// Builds an array of text or bytes of type `ty`, whose values end at the positions `ends` in `bytes`.
fn string_array(
    ty: &DataType,
    ends: &[usize],
    bytes: Vec<u8>,
    nulls: Option<NullBuffer>,
) -> Result<ArrayRef, ArrowError> {
    if Encoding::of(ty)? == Encoding::Text {
        let texts = StringArray::try_new(offsets(ends)?, bytes.into(), nulls)?;
        cast(&texts, ty)
    } else {
        let binaries = BinaryArray::try_new(offsets(ends)?, bytes.into(), nulls)?;
        cast(&binaries, ty)
    }
}

/// Builds an array of lists or maps of type `ty`, whose values end at the positions `ends` in `elements`.
fn list_array(
    ty: DataType,
    ends: &[usize],
    elements: ArrayRef,
    nulls: Option<NullBuffer>,
) -> Result<ArrayRef, ArrowError> {
    match ty {
        DataType::List(field) => {
            let lists = ListArray::try_new(field, offsets(ends)?, elements, nulls)?;
            Ok(Arc::new(lists))
        }
        DataType::Map(field, is_sorted) => {
            let entries = elements.as_struct_opt().ok_or_else(damaged)?.clone();
            let maps = MapArray::try_new(field, offsets(ends)?, entries, nulls, is_sorted)?;
            Ok(Arc::new(maps))
        }
        _ => unreachable!("only arrays and maps are read as lists"),
    }
}

fn offsets(ends: &[usize]) -> Result<OffsetBuffer<i32>, ArrowError> {
    let total = ends.last().copied().unwrap_or(0);
    if i32::try_from(total).is_err() {
        return Err(ArrowError::OffsetOverflowError(total));
    }

    let offsets = std::iter::once(0).chain(ends.iter().map(|end| *end as i32));
    Ok(OffsetBuffer::new(offsets.collect()))
}

fn expect(input: &mut &[u8], byte: u8) -> Option<()> {
    (*input.split_off_first()? == byte).then_some(())
}

/// Consumes an integer that [`write_integer`](super::write_integer) wrote. Returns `None` if there is none.
pub fn read_integer(input: &mut &[u8]) -> Option<i64> {
    let (sign_byte, significant) = read_significant_bytes(input)?;
    if significant.len() > size_of::<i64>() {
        return None;
    }

    let mut integer = i64::from(sign_byte as i8);
    for byte in significant {
        integer = integer << 8 | i64::from(*byte);
    }
    Some(integer)
}

/// Consumes an integer of up to 256 bits. Returns `None` if there is none.
pub fn read_wide_integer(input: &mut &[u8]) -> Option<i256> {
    let (sign_byte, significant) = read_significant_bytes(input)?;

    let mut bytes = [sign_byte; size_of::<i256>()];
    let start = bytes.len().checked_sub(significant.len())?;
    bytes[start..].copy_from_slice(significant);

    Some(i256::from_be_bytes(bytes))
}

/// Consumes an integer. Returns the byte that extends its sign, and its significant bytes.
#[inline]
fn read_significant_bytes<'a>(input: &mut &'a [u8]) -> Option<(u8, &'a [u8])> {
    let tag = *input.split_off_first()?;

    if tag >= ZERO_TAG {
        Some((0x00, input.split_off(..usize::from(tag - ZERO_TAG))?))
    } else {
        Some((0xff, input.split_off(..usize::from(MINUS_ONE_TAG - tag))?))
    }
}

fn read_float(input: &mut &[u8]) -> Option<f64> {
    expect(input, VALUE_TAG)?;

    let sortable = u64::from_be_bytes(input.split_off(..size_of::<u64>())?.try_into().ok()?);
    let bits = if sortable & SIGN_BIT == 0 {
        !sortable
    } else {
        sortable ^ SIGN_BIT
    };
    Some(f64::from_bits(bits))
}

fn read_string(input: &mut &[u8], string: &mut Vec<u8>) -> Option<()> {
    expect(input, VALUE_TAG)?;

    loop {
        let zero = memchr::memchr(0, input)?;
        string.extend_from_slice(&input[..zero]);

        let marker = *input.get(zero + 1)?;
        *input = &input[zero + 2..];

        match marker {
            END_MARKER => return Some(()),
            ESCAPE_MARKER => string.push(0),
            _ => return None,
        }
    }
}
