//! Converts Arrow types and values to those of the Postgres protocol.

use crate::error::Error;
use pgwire::{Datum, Interval, PgType};
use sql_batch::arrow::array::{Array, ArrayRef, AsArray, RecordBatch};
use sql_batch::arrow::compute::{CastOptions, cast_with_options};
use sql_batch::arrow::datatypes::{
    ArrowPrimitiveType, DataType, Date32Type, Decimal128Type, DurationMicrosecondType, Field,
    Float32Type, Float64Type, Int64Type, IntervalMonthDayNanoType, IntervalUnit,
    Time64MicrosecondType, TimeUnit, TimestampMicrosecondType,
};
use sql_planner::Value;
use std::sync::Arc;

/// Returns the Postgres type of a column. A list of scalars is an array, and any other nested value is `json`.
pub(crate) fn pg_type_of(ty: &DataType) -> PgType {
    match ty {
        DataType::Boolean => PgType::BOOL,
        DataType::Int8 | DataType::Int16 | DataType::UInt8 => PgType::INT2,
        DataType::Int32 | DataType::UInt16 => PgType::INT4,
        DataType::Int64 | DataType::UInt32 | DataType::UInt64 => PgType::INT8,
        DataType::Float16 | DataType::Float32 => PgType::FLOAT4,
        DataType::Float64 => PgType::FLOAT8,
        DataType::Decimal32(..)
        | DataType::Decimal64(..)
        | DataType::Decimal128(..)
        | DataType::Decimal256(..) => PgType::NUMERIC,
        DataType::Binary
        | DataType::LargeBinary
        | DataType::BinaryView
        | DataType::FixedSizeBinary(_) => PgType::BYTEA,
        DataType::Date32 | DataType::Date64 => PgType::DATE,
        DataType::Time32(_) | DataType::Time64(_) => PgType::TIME,
        DataType::Timestamp(_, None) => PgType::TIMESTAMP,
        DataType::Timestamp(_, Some(_)) => PgType::TIMESTAMPTZ,
        DataType::Interval(_) | DataType::Duration(_) => PgType::INTERVAL,
        DataType::Dictionary(_, value) => pg_type_of(value),
        DataType::List(item) | DataType::LargeList(item) | DataType::FixedSizeList(item, _)
            if !item.data_type().is_nested() =>
        {
            pg_type_of(item.data_type()).array_type()
        }
        nested if nested.is_nested() => PgType::JSON,
        _ => PgType::TEXT,
    }
}

/// Converts a batch to rows whose values have the types that [`pg_type_of`] returns. `is_iso_8601` selects the text
/// format of intervals.
pub(crate) fn batch_to_rows(
    batch: &RecordBatch,
    is_iso_8601: bool,
) -> Result<Vec<Vec<Datum>>, Error> {
    let mut rows: Vec<Vec<Datum>> = (0..batch.num_rows())
        .map(|_| Vec::with_capacity(batch.num_columns()))
        .collect();
    for array in batch.columns() {
        let values = array_to_datums(array.as_ref(), is_iso_8601)?;
        for (row, value) in rows.iter_mut().zip(values) {
            row.push(value);
        }
    }
    Ok(rows)
}

/// Casts an array. A value that does not fit is an error, not a `NULL`.
fn cast(array: &dyn Array, to: &DataType) -> Result<ArrayRef, Error> {
    Ok(cast_with_options(
        array,
        to,
        &CastOptions {
            safe: false,
            ..CastOptions::default()
        },
    )?)
}

fn collect<T>(values: impl Iterator<Item = Option<T>>, convert: impl Fn(T) -> Datum) -> Vec<Datum> {
    values
        .map(|value| value.map_or(Datum::Null, &convert))
        .collect()
}

/// Casts an array to `to`, which must be a type of `T`, and converts each value.
fn primitives<T: ArrowPrimitiveType>(
    array: &dyn Array,
    to: &DataType,
    convert: impl Fn(T::Native) -> Datum,
) -> Result<Vec<Datum>, Error> {
    Ok(collect(
        cast(array, to)?.as_primitive::<T>().iter(),
        convert,
    ))
}

/// Converts an array to values of the type that [`pg_type_of`] returns for it.
fn array_to_datums(array: &dyn Array, is_iso_8601: bool) -> Result<Vec<Datum>, Error> {
    let ty = array.data_type();
    match (ty, pg_type_of(ty)) {
        (DataType::Dictionary(_, value), _) => {
            array_to_datums(cast(array, value)?.as_ref(), is_iso_8601)
        }
        (DataType::Boolean, _) => Ok(collect(array.as_boolean().iter(), Datum::Bool)),
        (_, PgType::INT2 | PgType::INT4 | PgType::INT8) => {
            primitives::<Int64Type>(array, &DataType::Int64, Datum::Int)
        }
        // Widen through the shortest decimal form, so that 0.1 is not printed as 0.10000000149011612.
        (_, PgType::FLOAT4) => primitives::<Float32Type>(array, &DataType::Float32, |number| {
            Datum::Float(number.to_string().parse().unwrap_or(f64::from(number)))
        }),
        (_, PgType::FLOAT8) => primitives::<Float64Type>(array, ty, Datum::Float),
        (DataType::Decimal128(_, scale @ 0..), _) => {
            primitives::<Decimal128Type>(array, ty, |unscaled| {
                Datum::Numeric(unscaled, u32::from(scale.unsigned_abs()))
            })
        }
        // A wider number is passed as its digits, from which both formats of `numeric` are encoded.
        (_, PgType::NUMERIC) => Ok(collect(
            cast(array, &DataType::Utf8)?.as_string::<i32>().iter(),
            Datum::text,
        )),
        (_, PgType::BYTEA) => Ok(collect(
            cast(array, &DataType::Binary)?.as_binary::<i32>().iter(),
            |bytes: &[u8]| Datum::Bytes(bytes.into()),
        )),
        (
            _,
            PgType::DATE
            | PgType::TIME
            | PgType::TIMESTAMP
            | PgType::TIMESTAMPTZ
            | PgType::INTERVAL,
        ) => temporals(array, is_iso_8601),
        (_, PgType::TEXT | PgType::JSON) => texts(array),
        (
            DataType::List(item) | DataType::LargeList(item) | DataType::FixedSizeList(item, _),
            _,
        ) => lists(array, item.data_type(), is_iso_8601),
        _ => Err(unsupported_type(ty)),
    }
}

/// Converts dates, times, timestamps, durations and intervals, with microsecond precision.
fn temporals(array: &dyn Array, is_iso_8601: bool) -> Result<Vec<Datum>, Error> {
    const MICROS: TimeUnit = TimeUnit::Microsecond;
    const MICROS_PER_DAY: i64 = 86_400_000_000;
    let interval = |months, days, micros| {
        Datum::Interval(Interval {
            months,
            days,
            micros,
            is_iso_8601,
        })
    };

    match array.data_type() {
        DataType::Date32 | DataType::Date64 => {
            primitives::<Date32Type>(array, &DataType::Date32, Datum::Date)
        }
        DataType::Time32(_) | DataType::Time64(_) => {
            primitives::<Time64MicrosecondType>(array, &DataType::Time64(MICROS), Datum::Time)
        }
        DataType::Timestamp(_, zone) => {
            let convert: fn(i64) -> Datum = if zone.is_some() {
                Datum::Timestamp
            } else {
                Datum::LocalTimestamp
            };
            let target = DataType::Timestamp(MICROS, zone.clone());
            primitives::<TimestampMicrosecondType>(array, &target, convert)
        }
        DataType::Duration(_) => {
            primitives::<DurationMicrosecondType>(array, &DataType::Duration(MICROS), |micros| {
                interval(0, (micros / MICROS_PER_DAY) as i32, micros % MICROS_PER_DAY)
            })
        }
        DataType::Interval(_) => primitives::<IntervalMonthDayNanoType>(
            array,
            &DataType::Interval(IntervalUnit::MonthDayNano),
            |value| interval(value.months, value.days, value.nanoseconds / 1000),
        ),
        other => Err(unsupported_type(other)),
    }
}

/// Converts lists of scalars to arrays.
fn lists(array: &dyn Array, item_type: &DataType, is_iso_8601: bool) -> Result<Vec<Datum>, Error> {
    let item = Field::new_list_field(item_type.clone(), true);
    let lists = cast(array, &DataType::List(Arc::new(item)))?;

    let mut datums = Vec::with_capacity(lists.len());
    for list in lists.as_list::<i32>().iter() {
        datums.push(match list {
            Some(items) => Datum::Array(array_to_datums(items.as_ref(), is_iso_8601)?.into()),
            None => Datum::Null,
        });
    }
    Ok(datums)
}

fn unsupported_type(ty: &DataType) -> Error {
    Error::query(
        "0A000",
        format!("values of type {ty} cannot be sent; cast them to text"),
    )
}

/// Converts strings to text, and nested values to the JSON that the HTTP endpoints return for them.
fn texts(array: &dyn Array) -> Result<Vec<Datum>, Error> {
    let ty = sql_batch::sql_type(array.data_type());
    let convert = |value: Value| match value {
        Value::Null => Datum::Null,
        Value::Text(text) => Datum::Text(text),
        nested => Datum::text(sql_planner::to_readable_json(&nested, &ty)),
    };
    Ok(sql_batch::array_to_values(array)?
        .into_iter()
        .map(convert)
        .collect())
}

#[cfg(test)]
mod tests {
    use super::{Arc, ArrayRef, Datum, Int64Type, Interval, PgType, array_to_datums, pg_type_of};
    use sql_batch::arrow::array::{
        DurationSecondArray, Float32Array, Int16Array, ListArray, TimestampMillisecondArray,
        UInt64Array,
    };

    #[test]
    fn arrow_values_get_their_postgres_types() {
        let list = ListArray::from_iter_primitive::<Int64Type, _, _>([Some([Some(1_i64), None])]);
        let day_and_second = Interval {
            months: 0,
            days: 1,
            micros: 1_000_000,
            is_iso_8601: false,
        };
        let cases: [(ArrayRef, PgType, Datum); 5] = [
            (
                Arc::new(Int16Array::from(vec![7])),
                PgType::INT2,
                Datum::Int(7),
            ),
            (
                Arc::new(Float32Array::from(vec![0.1])),
                PgType::FLOAT4,
                Datum::Float(0.1),
            ),
            (
                Arc::new(TimestampMillisecondArray::from(vec![2])),
                PgType::TIMESTAMP,
                Datum::LocalTimestamp(2000),
            ),
            (
                Arc::new(DurationSecondArray::from(vec![86_401])),
                PgType::INTERVAL,
                Datum::Interval(day_and_second),
            ),
            (
                Arc::new(list),
                PgType(1016),
                Datum::Array([Datum::Int(1), Datum::Null].into()),
            ),
        ];
        for (array, ty, value) in cases {
            assert_eq!(
                (
                    pg_type_of(array.data_type()),
                    array_to_datums(array.as_ref(), false).unwrap()
                ),
                (ty, vec![value])
            );
        }
        assert!(array_to_datums(&UInt64Array::from(vec![u64::MAX]), false).is_err());
    }
}
