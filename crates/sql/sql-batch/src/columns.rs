//! Maps the catalog's column names, types and values to Arrow's, and back.
//!
//! The catalog's times have millisecond precision. Arrow columns use microseconds, as PostgreSQL does.

use datafusion::arrow::array::{
    Array, ArrayRef, ArrowPrimitiveType, AsArray, BinaryArray, BooleanArray, ListArray, MapArray,
    NullArray, PrimitiveArray, StringViewArray, StructArray,
};
use datafusion::arrow::buffer::{NullBuffer, OffsetBuffer};
use datafusion::arrow::compute::{CastOptions, cast_with_options};
use datafusion::arrow::datatypes::{
    DataType, Date32Type, Decimal128Type, Field, FieldRef, Fields, Float32Type, Float64Type,
    Int32Type, Int64Type, IntervalMonthDayNanoType, IntervalUnit, Time64MicrosecondType, TimeUnit,
    TimestampMicrosecondType,
};
use datafusion::arrow::error::ArrowError;
use datafusion::arrow::util::display::{ArrayFormatter, FormatOptions};
use datafusion::sql::sqlparser::ast::Ident;
use sql_planner::{Type, Value};
use std::sync::Arc;

/// Columns that every stream and table has, but that `*` omits.
pub(crate) const PSEUDOCOLUMNS: [&str; 3] = ["rowtime", "rowpartition", "rowoffset"];

/// Separates the name of a column from the number that makes it unique. It starts with a zero-width space.
pub(crate) const DUPLICATE_SEPARATOR: &str = "\u{200b}:";

/// Returns an identifier that DataFusion takes verbatim.
pub(crate) fn quoted(name: &str) -> Ident {
    Ident::with_quote('"', name)
}

/// Returns the name that a column had before it was made unique among the columns of its result.
#[must_use]
pub fn original_name(name: &str) -> &str {
    name.split_once(DUPLICATE_SEPARATOR)
        .map_or(name, |(original, _)| original)
}

const MAX_DECIMAL_PRECISION: u32 = 38;
const MICROS_PER_DAY: i128 = 86_400_000_000;

/// Returns the name by which bounded queries know a stored name: in lowercase if it has no lowercase letter, and
/// otherwise unchanged.
#[must_use]
pub fn batch_name(stored: &str) -> String {
    if stored.chars().any(char::is_lowercase) {
        stored.to_owned()
    } else {
        stored.to_lowercase()
    }
}

/// Returns the Arrow type of a column.
#[must_use]
pub fn arrow_type(ty: &Type) -> DataType {
    match ty {
        Type::Boolean => DataType::Boolean,
        Type::Int => DataType::Int32,
        Type::BigInt => DataType::Int64,
        Type::Double => DataType::Float64,
        Type::Decimal(precision, scale) => DataType::Decimal128(*precision as u8, *scale as i8),
        Type::String => DataType::Utf8View,
        Type::Bytes => DataType::Binary,
        Type::Date => DataType::Date32,
        Type::Time => DataType::Time64(TimeUnit::Microsecond),
        Type::Timestamp => DataType::Timestamp(TimeUnit::Microsecond, Some("+00:00".into())),
        Type::Array(item) => DataType::List(item_field(item)),
        Type::Map(key, value) => DataType::Map(entries_field(entry_fields(key, value)), false),
        Type::Struct(fields) => DataType::Struct(struct_fields(fields)),
        Type::Null => DataType::Null,
    }
}

/// Returns the catalog type that represents an Arrow type. Small and unsigned integers and `Float32` are widened.
/// Intervals and other types without an equivalent are `STRING`. Struct field names that have no uppercase letter are
/// converted to uppercase, which is how the catalog stores unquoted names.
#[must_use]
pub fn sql_type(ty: &DataType) -> Type {
    match ty {
        DataType::Boolean => Type::Boolean,
        DataType::Int8 | DataType::Int16 | DataType::Int32 | DataType::UInt8 | DataType::UInt16 => {
            Type::Int
        }
        DataType::Int64 | DataType::UInt32 | DataType::UInt64 => Type::BigInt,
        DataType::Float16 | DataType::Float32 | DataType::Float64 => Type::Double,
        DataType::Decimal32(precision, scale)
        | DataType::Decimal64(precision, scale)
        | DataType::Decimal128(precision, scale)
        | DataType::Decimal256(precision, scale) => decimal_sql_type(*precision, *scale),
        DataType::Binary
        | DataType::LargeBinary
        | DataType::BinaryView
        | DataType::FixedSizeBinary(_) => Type::Bytes,
        DataType::Date32 | DataType::Date64 => Type::Date,
        DataType::Time32(_) | DataType::Time64(_) => Type::Time,
        DataType::Timestamp(..) => Type::Timestamp,
        DataType::List(item)
        | DataType::LargeList(item)
        | DataType::ListView(item)
        | DataType::LargeListView(item)
        | DataType::FixedSizeList(item, _) => Type::Array(Arc::new(sql_type(item.data_type()))),
        DataType::Map(entries, _) => match entries.data_type() {
            DataType::Struct(pair) if pair.len() == 2 => Type::Map(
                Arc::new(sql_type(pair[0].data_type())),
                Arc::new(sql_type(pair[1].data_type())),
            ),
            _ => Type::String,
        },
        DataType::Struct(fields) => Type::Struct(
            fields
                .iter()
                .map(|field| (stored_name(field.name()), sql_type(field.data_type())))
                .collect(),
        ),
        DataType::Dictionary(_, values) => sql_type(values),
        DataType::RunEndEncoded(_, values) => sql_type(values.data_type()),
        _ => Type::String,
    }
}

/// Returns the catalog's decimal type for an Arrow decimal, or `STRING` if it has too many digits.
fn decimal_sql_type(precision: u8, scale: i8) -> Type {
    // A negative scale adds zeros to the integer part.
    let precision = u32::from(precision) + u32::from(scale.min(0).unsigned_abs());
    let scale = u32::from(scale.max(0).unsigned_abs());

    if precision <= MAX_DECIMAL_PRECISION {
        Type::Decimal(precision, scale)
    } else {
        Type::String
    }
}

/// Converts values of type `ty` to an array of type [`arrow_type`].
///
/// # Errors
///
/// Fails if a value has another type, a timestamp is out of range, or a map has a `NULL` key.
pub fn values_to_array(values: &[Value], ty: &Type) -> Result<ArrayRef, ArrowError> {
    let array: ArrayRef = match ty {
        Type::Null => Arc::new(NullArray::new(values.len())),
        Type::Boolean => Arc::new(BooleanArray::from(extract(values, ty, as_bool)?)),
        Type::Int => to_primitives::<Int32Type>(values, ty, as_i32)?,
        Type::Date => to_primitives::<Date32Type>(values, ty, as_i32)?,
        Type::BigInt => to_primitives::<Int64Type>(values, ty, as_i64)?,
        Type::Time => to_primitives::<Time64MicrosecondType>(values, ty, as_micros)?,
        Type::Timestamp => to_primitives::<TimestampMicrosecondType>(values, ty, as_micros)?,
        Type::Double => to_primitives::<Float64Type>(values, ty, as_f64)?,
        Type::Decimal(_, scale) => {
            to_primitives::<Decimal128Type>(values, ty, |value| value.to_unscaled(*scale))?
        }
        Type::String => Arc::new(StringViewArray::from(extract(values, ty, as_text)?)),
        Type::Bytes => Arc::new(BinaryArray::from(extract(values, ty, as_bytes)?)),
        Type::Array(item) => to_lists(values, ty, item)?,
        Type::Map(key, value) => to_maps(values, ty, key, value)?,
        Type::Struct(fields) => to_structs(values, ty, fields)?,
    };

    Ok(array)
}

/// Converts an array to values of type [`sql_type`]. Times and timestamps are rounded down to milliseconds.
///
/// # Errors
///
/// Fails if a value is out of range for that type.
pub fn array_to_values(array: &dyn Array) -> Result<Vec<Value>, ArrowError> {
    match array.data_type() {
        DataType::Null => Ok(vec![Value::Null; array.len()]),
        DataType::Dictionary(_, values) => array_to_values(cast(array, values)?.as_ref()),
        DataType::RunEndEncoded(_, values) => {
            array_to_values(cast(array, values.data_type())?.as_ref())
        }
        // A cast would turn 0.1 into 0.10000000149011612.
        DataType::Float32 => from_primitives::<Float32Type>(array, &DataType::Float32, |number| {
            Value::Double(number.to_string().parse().unwrap_or(f64::from(number)))
        }),
        DataType::Timestamp(unit, _) => {
            from_primitives::<Int64Type>(array, &DataType::Int64, |time| {
                let millis = to_micros(time, unit).div_euclid(1000);
                Value::Timestamp(millis.clamp(i128::from(i64::MIN), i128::from(i64::MAX)) as i64)
            })
        }
        DataType::Duration(unit) => from_durations(array, unit),
        DataType::Interval(_) => from_intervals(array),
        DataType::List(item)
        | DataType::LargeList(item)
        | DataType::ListView(item)
        | DataType::LargeListView(item)
        | DataType::FixedSizeList(item, _) => from_lists(array, item),
        DataType::Map(..) => from_maps(array.as_map()),
        DataType::Struct(_) => from_structs(array.as_struct()),
        other => from_scalars(array, &sql_type(other)),
    }
}

fn as_bool(value: &Value) -> Option<bool> {
    match value {
        Value::Boolean(value) => Some(*value),
        _ => None,
    }
}

fn as_text(value: &Value) -> Option<&str> {
    match value {
        Value::Text(text) => Some(&**text),
        _ => None,
    }
}

fn as_bytes(value: &Value) -> Option<&[u8]> {
    match value {
        Value::Bytes(bytes) => Some(&**bytes),
        _ => None,
    }
}

pub(crate) fn as_i32(value: &Value) -> Option<i32> {
    match value {
        Value::Int(number) | Value::Date(number) => Some(*number),
        _ => None,
    }
}

pub(crate) fn as_i64(value: &Value) -> Option<i64> {
    match value {
        Value::Int(number) => Some(i64::from(*number)),
        Value::BigInt(number) => Some(*number),
        _ => None,
    }
}

pub(crate) fn as_f64(value: &Value) -> Option<f64> {
    match value {
        Value::Double(number) => Some(*number),
        _ => None,
    }
}

pub(crate) fn as_micros(value: &Value) -> Option<i64> {
    match value {
        Value::Time(millis) => Some(i64::from(*millis) * 1000),
        Value::Timestamp(millis) => millis.checked_mul(1000),
        _ => None,
    }
}

fn stored_name(name: &str) -> String {
    if name.chars().any(char::is_uppercase) {
        name.to_owned()
    } else {
        name.to_uppercase()
    }
}

fn item_field(item: &Type) -> FieldRef {
    Arc::new(Field::new_list_field(arrow_type(item), true))
}

fn entry_fields(key: &Type, value: &Type) -> Fields {
    Fields::from(vec![
        Field::new("key", arrow_type(key), false),
        Field::new("value", arrow_type(value), true),
    ])
}

fn entries_field(pair: Fields) -> FieldRef {
    Arc::new(Field::new("entries", DataType::Struct(pair), false))
}

fn struct_fields(fields: &[(String, Type)]) -> Fields {
    fields
        .iter()
        .map(|(name, ty)| Field::new(batch_name(name), arrow_type(ty), true))
        .collect()
}

/// Applies `get` to each value that is not `NULL`. Fails if `get` rejects one.
fn extract<'v, T>(
    values: &'v [Value],
    ty: &Type,
    get: impl Fn(&'v Value) -> Option<T>,
) -> Result<Vec<Option<T>>, ArrowError> {
    let convert = |value: &'v Value| match value {
        Value::Null => Ok(None),
        _ => get(value)
            .map(Some)
            .ok_or_else(|| ArrowError::CastError(format!("a value does not fit type {ty}"))),
    };
    values.iter().map(convert).collect()
}

fn to_primitives<T: ArrowPrimitiveType>(
    values: &[Value],
    ty: &Type,
    get: impl Fn(&Value) -> Option<T::Native>,
) -> Result<ArrayRef, ArrowError> {
    let array: PrimitiveArray<T> = extract(values, ty, get)?.into_iter().collect();
    Ok(Arc::new(array.with_data_type(arrow_type(ty))))
}

/// Returns which rows are not `NULL`, or `None` if no row is `NULL`.
fn validity<T>(rows: &[Option<T>]) -> Option<NullBuffer> {
    if rows.iter().all(Option::is_some) {
        return None;
    }
    Some(rows.iter().map(Option::is_some).collect())
}

fn offsets<T>(rows: &[Option<&[T]>]) -> Result<OffsetBuffer<i32>, ArrowError> {
    OffsetBuffer::try_from_lengths(rows.iter().map(|row| row.map_or(0, <[T]>::len)))
        .map_err(|_| ArrowError::ComputeError("a column has too many nested values".to_owned()))
}

fn to_lists(values: &[Value], ty: &Type, item: &Type) -> Result<ArrayRef, ArrowError> {
    let rows = extract(values, ty, |value| match value {
        Value::Array(items) => Some(&**items),
        _ => None,
    })?;

    let items: Vec<Value> = rows
        .iter()
        .flatten()
        .flat_map(|items| items.iter().cloned())
        .collect();
    let items = values_to_array(&items, item)?;

    let lists = ListArray::try_new(item_field(item), offsets(&rows)?, items, validity(&rows))?;
    Ok(Arc::new(lists))
}

/// Converts values of the map type `ty` to a map array.
fn to_maps(
    values: &[Value],
    ty: &Type,
    key_type: &Type,
    value_type: &Type,
) -> Result<ArrayRef, ArrowError> {
    let rows = extract(values, ty, |value| match value {
        Value::Map(pairs) => Some(&**pairs),
        _ => None,
    })?;

    let (keys, items): (Vec<Value>, Vec<Value>) = rows
        .iter()
        .flatten()
        .flat_map(|pairs| pairs.iter().cloned())
        .unzip();

    let pair = entry_fields(key_type, value_type);
    let columns = vec![
        values_to_array(&keys, key_type)?,
        values_to_array(&items, value_type)?,
    ];
    let entries = StructArray::try_new(pair.clone(), columns, None)?;

    // The last argument says that the keys of a map are not sorted.
    let maps = MapArray::try_new(
        entries_field(pair),
        offsets(&rows)?,
        entries,
        validity(&rows),
        false,
    )?;
    Ok(Arc::new(maps))
}

/// Converts values of the struct type `ty`, which has these `fields`, to a struct array.
fn to_structs(
    values: &[Value],
    ty: &Type,
    fields: &[(String, Type)],
) -> Result<ArrayRef, ArrowError> {
    let rows = extract(values, ty, |value| match value {
        Value::Struct(items) if items.len() == fields.len() => Some(&**items),
        _ => None,
    })?;

    let mut columns = Vec::with_capacity(fields.len());
    for (index, (_, field_type)) in fields.iter().enumerate() {
        let items: Vec<Value> = rows
            .iter()
            .map(|row| row.map_or(Value::Null, |row| row[index].clone()))
            .collect();
        columns.push(values_to_array(&items, field_type)?);
    }

    let structs = StructArray::try_new_with_length(
        struct_fields(fields),
        columns,
        validity(&rows),
        rows.len(),
    )?;
    Ok(Arc::new(structs))
}

/// Casts an array. A value that does not fit is an error rather than `NULL`.
pub(crate) fn cast(array: &dyn Array, ty: &DataType) -> Result<ArrayRef, ArrowError> {
    cast_with_options(
        array,
        ty,
        &CastOptions {
            safe: false,
            ..CastOptions::default()
        },
    )
}

/// Casts an array to `ty`, which must be a data type of `T`, and converts each value.
fn from_primitives<T: ArrowPrimitiveType>(
    array: &dyn Array,
    ty: &DataType,
    convert: impl Fn(T::Native) -> Value,
) -> Result<Vec<Value>, ArrowError> {
    let array = cast(array, ty)?;
    Ok(array
        .as_primitive::<T>()
        .iter()
        .map(|value| value.map_or(Value::Null, &convert))
        .collect())
}

/// Converts an array that is not nested to values of type `ty`.
fn from_scalars(array: &dyn Array, ty: &Type) -> Result<Vec<Value>, ArrowError> {
    let target = arrow_type(ty);
    let is_text = matches!(
        array.data_type(),
        DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View
    );

    match ty {
        Type::Boolean => Ok(array.as_boolean().iter().map(Value::from).collect()),
        Type::Int => from_primitives::<Int32Type>(array, &target, Value::Int),
        Type::BigInt => from_primitives::<Int64Type>(array, &target, Value::BigInt),
        Type::Double => from_primitives::<Float64Type>(array, &target, Value::Double),
        Type::Date => from_primitives::<Date32Type>(array, &target, Value::Date),
        Type::Time => from_primitives::<Time64MicrosecondType>(array, &target, |micros| {
            Value::Time((micros / 1000) as i32)
        }),
        Type::Decimal(_, scale) => from_primitives::<Decimal128Type>(array, &target, |unscaled| {
            Value::from_unscaled(unscaled, *scale)
        }),
        Type::Bytes => {
            let array = cast(array, &target)?;
            let convert = |bytes: Option<&[u8]>| {
                bytes.map_or(Value::Null, |bytes| Value::Bytes(bytes.into()))
            };
            Ok(array.as_binary::<i32>().iter().map(convert).collect())
        }
        _ if is_text => {
            let array = cast(array, &DataType::Utf8View)?;
            Ok(array.as_string_view().iter().map(Value::from).collect())
        }
        _ => format_values(array),
    }
}

/// Converts each value to the text that Arrow displays for it.
fn format_values(array: &dyn Array) -> Result<Vec<Value>, ArrowError> {
    let options = FormatOptions::default();
    let nulls = array.logical_nulls();
    let formatter = ArrayFormatter::try_new(array, &options)?;

    let convert = |row: usize| match &nulls {
        Some(nulls) if nulls.is_null(row) => Ok(Value::Null),
        _ => formatter.value(row).try_to_string().map(Value::from),
    };
    (0..array.len()).map(convert).collect()
}

/// Converts durations to the text of intervals of days and time.
fn from_durations(array: &dyn Array, unit: &TimeUnit) -> Result<Vec<Value>, ArrowError> {
    from_primitives::<Int64Type>(array, &DataType::Int64, |length| {
        let micros = to_micros(length, unit);
        Value::from(format_interval(
            0,
            micros / MICROS_PER_DAY,
            micros % MICROS_PER_DAY,
        ))
    })
}

/// Converts intervals to their text.
fn from_intervals(array: &dyn Array) -> Result<Vec<Value>, ArrowError> {
    let ty = DataType::Interval(IntervalUnit::MonthDayNano);
    from_primitives::<IntervalMonthDayNanoType>(array, &ty, |interval| {
        let micros = i128::from(interval.nanoseconds / 1000);
        Value::from(format_interval(
            i128::from(interval.months),
            i128::from(interval.days),
            micros,
        ))
    })
}

fn from_lists(array: &dyn Array, item: &FieldRef) -> Result<Vec<Value>, ArrowError> {
    let lists = cast(array, &DataType::List(Arc::clone(item)))?;

    let convert = |items: Option<ArrayRef>| match items {
        Some(items) => array_to_values(items.as_ref()).map(Value::from),
        None => Ok(Value::Null),
    };
    lists.as_list::<i32>().iter().map(convert).collect()
}

fn from_structs(array: &StructArray) -> Result<Vec<Value>, ArrowError> {
    let fields = array
        .columns()
        .iter()
        .map(|field| array_to_values(field.as_ref()));
    let fields = fields.collect::<Result<Vec<_>, _>>()?;

    let convert = |row: usize| {
        if array.is_null(row) {
            return Value::Null;
        }
        Value::Struct(fields.iter().map(|field| field[row].clone()).collect())
    };
    Ok((0..array.len()).map(convert).collect())
}

fn from_maps(array: &MapArray) -> Result<Vec<Value>, ArrowError> {
    let convert = |entries: Option<StructArray>| match entries {
        Some(entries) => from_entries(&entries),
        None => Ok(Value::Null),
    };
    array.iter().map(convert).collect()
}

fn from_entries(entries: &StructArray) -> Result<Value, ArrowError> {
    let keys = array_to_values(entries.column(0).as_ref())?;
    let values = array_to_values(entries.column(1).as_ref())?;
    Ok(Value::map(keys.into_iter().zip(values)))
}

fn to_micros(count: i64, unit: &TimeUnit) -> i128 {
    let count = i128::from(count);
    match unit {
        TimeUnit::Second => count * 1_000_000,
        TimeUnit::Millisecond => count * 1000,
        TimeUnit::Microsecond => count,
        TimeUnit::Nanosecond => count.div_euclid(1000),
    }
}

/// Formats an interval in PostgreSQL's default style, such as `1 year 2 mons -3 days +04:05:06.5`.
fn format_interval(months: i128, days: i128, micros: i128) -> String {
    let mut parts = Vec::new();
    // A positive part gets a plus sign if it follows a negative part.
    let mut plus = "";
    for (count, unit) in [(months / 12, "year"), (months % 12, "mon"), (days, "day")] {
        if count == 0 {
            continue;
        }

        let sign = if count > 0 { plus } else { "" };
        let plural = if count == 1 { "" } else { "s" };
        parts.push(format!("{sign}{count} {unit}{plural}"));
        plus = if count < 0 { "+" } else { "" };
    }

    if micros != 0 || parts.is_empty() {
        let sign = if micros < 0 { "-" } else { plus };
        parts.push(format!("{sign}{}", format_clock(micros.abs())));
    }

    parts.join(" ")
}

/// Formats a non-negative number of microseconds as `HH:MM:SS`, with a fraction if there is one.
fn format_clock(micros: i128) -> String {
    let seconds = micros / 1_000_000;
    let fraction = format!(".{:06}", micros % 1_000_000);
    let fraction = fraction.trim_end_matches('0').trim_end_matches('.');

    format!(
        "{:02}:{:02}:{:02}{fraction}",
        seconds / 3600,
        seconds / 60 % 60,
        seconds % 60
    )
}
