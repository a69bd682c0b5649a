//! Builds one Arrow column from decoded cells.

use crate::columns::{arrow_type, as_f64, as_i32, as_i64, as_micros, values_to_array};
use datafusion::arrow::array::{
    ArrayRef, ArrowPrimitiveType, BinaryBuilder, BooleanBuilder, Date32Builder, Decimal128Builder,
    Float64Builder, Int32Builder, Int64Builder, PrimitiveBuilder, StringViewBuilder,
    Time64MicrosecondBuilder, TimestampMicrosecondBuilder,
};
use datafusion::arrow::error::ArrowError;
use sql_planner::{Cell, Type, Value};
use std::sync::Arc;

pub(super) enum ColumnBuilder {
    Boolean(BooleanBuilder),
    Int(Int32Builder),
    BigInt(Int64Builder),
    Double(Float64Builder),
    /// A builder and the column's scale.
    Decimal(Decimal128Builder, u32),
    String(StringViewBuilder),
    Bytes(BinaryBuilder),
    Date(Date32Builder),
    Time(Time64MicrosecondBuilder),
    Timestamp(TimestampMicrosecondBuilder),
    /// Arrays, maps and structs, which are converted when the batch is complete.
    Nested(Vec<Value>, Type),
}

impl ColumnBuilder {
    pub(super) fn new(ty: &Type) -> ColumnBuilder {
        match ty {
            Type::Boolean => ColumnBuilder::Boolean(BooleanBuilder::new()),
            Type::Int => ColumnBuilder::Int(primitives(ty)),
            Type::BigInt => ColumnBuilder::BigInt(primitives(ty)),
            Type::Double => ColumnBuilder::Double(primitives(ty)),
            Type::Decimal(_, scale) => ColumnBuilder::Decimal(primitives(ty), *scale),
            Type::String => ColumnBuilder::String(StringViewBuilder::with_capacity(0)),
            Type::Bytes => ColumnBuilder::Bytes(BinaryBuilder::with_capacity(0, 0)),
            Type::Date => ColumnBuilder::Date(primitives(ty)),
            Type::Time => ColumnBuilder::Time(primitives(ty)),
            Type::Timestamp => ColumnBuilder::Timestamp(primitives(ty)),
            Type::Array(_) | Type::Map(..) | Type::Struct(_) | Type::Null => {
                ColumnBuilder::Nested(Vec::new(), ty.clone())
            }
        }
    }

    /// Appends a cell. Returns `None` if the column's Arrow type cannot represent it.
    #[inline]
    pub(super) fn append(&mut self, cell: Cell<'_>) -> Option<()> {
        match (self, cell) {
            (builder, Cell::Value(value)) => builder.append_value(value)?,
            (ColumnBuilder::String(builder), Cell::Text(text)) => builder.append_value(text),
            (ColumnBuilder::Decimal(builder, _), Cell::Decimal(unscaled)) => {
                builder.append_value(unscaled)
            }
            (_, Cell::Text(_) | Cell::Decimal(_)) => return None,
        }
        Some(())
    }

    /// Appends a value. Returns `None` if the column's Arrow type cannot represent it.
    #[inline]
    pub(super) fn append_value(&mut self, value: &Value) -> Option<()> {
        match (self, value) {
            (ColumnBuilder::Int(builder), _) => append_primitive(builder, value, as_i32)?,
            (ColumnBuilder::BigInt(builder), _) => append_primitive(builder, value, as_i64)?,
            (ColumnBuilder::Double(builder), _) => append_primitive(builder, value, as_f64)?,
            (ColumnBuilder::Date(builder), _) => append_primitive(builder, value, as_i32)?,
            (ColumnBuilder::Time(builder), _) => append_primitive(builder, value, as_micros)?,
            (ColumnBuilder::Timestamp(builder), _) => append_primitive(builder, value, as_micros)?,
            (ColumnBuilder::Decimal(builder, scale), _) => {
                append_primitive(builder, value, |value| value.to_unscaled(*scale))?;
            }

            (ColumnBuilder::Boolean(builder), Value::Boolean(value)) => {
                builder.append_value(*value)
            }
            (ColumnBuilder::Boolean(builder), Value::Null) => builder.append_null(),
            (ColumnBuilder::String(builder), Value::Text(text)) => builder.append_value(&**text),
            (ColumnBuilder::String(builder), Value::Null) => builder.append_null(),
            (ColumnBuilder::Bytes(builder), Value::Bytes(bytes)) => builder.append_value(&**bytes),
            (ColumnBuilder::Bytes(builder), Value::Null) => builder.append_null(),

            (ColumnBuilder::Nested(values, _), _) => values.push(value.clone()),
            (ColumnBuilder::Boolean(_) | ColumnBuilder::String(_) | ColumnBuilder::Bytes(_), _) => {
                return None;
            }
        }

        Some(())
    }

    /// Appends a byte string. Returns `None` if the column is not `BYTES`.
    pub(super) fn append_bytes(&mut self, bytes: &[u8]) -> Option<()> {
        let ColumnBuilder::Bytes(builder) = self else {
            return None;
        };
        builder.append_value(bytes);
        Some(())
    }

    pub(super) fn finish(self) -> Result<ArrayRef, ArrowError> {
        let array: ArrayRef = match self {
            ColumnBuilder::Boolean(mut builder) => Arc::new(builder.finish()),
            ColumnBuilder::Int(mut builder) => Arc::new(builder.finish()),
            ColumnBuilder::BigInt(mut builder) => Arc::new(builder.finish()),
            ColumnBuilder::Double(mut builder) => Arc::new(builder.finish()),
            ColumnBuilder::Decimal(mut builder, _) => Arc::new(builder.finish()),
            ColumnBuilder::String(mut builder) => Arc::new(builder.finish()),
            ColumnBuilder::Bytes(mut builder) => Arc::new(builder.finish()),
            ColumnBuilder::Date(mut builder) => Arc::new(builder.finish()),
            ColumnBuilder::Time(mut builder) => Arc::new(builder.finish()),
            ColumnBuilder::Timestamp(mut builder) => Arc::new(builder.finish()),
            ColumnBuilder::Nested(values, ty) => values_to_array(&values, &ty)?,
        };
        Ok(array)
    }
}

/// Creates a builder without capacity, because operators count a batch's unused capacity against the memory limit.
fn primitives<T: ArrowPrimitiveType>(ty: &Type) -> PrimitiveBuilder<T> {
    PrimitiveBuilder::<T>::with_capacity(0).with_data_type(arrow_type(ty))
}

#[inline]
fn append_primitive<T: ArrowPrimitiveType>(
    builder: &mut PrimitiveBuilder<T>,
    value: &Value,
    get: impl Fn(&Value) -> Option<T::Native>,
) -> Option<()> {
    match value {
        Value::Null => builder.append_null(),
        _ => builder.append_value(get(value)?),
    }
    Some(())
}
