//! The tree that describes a schema, and its conversion to SQL types.

use crate::decimal::MAX_PRECISION;
use crate::types::Type;

#[derive(Debug)]
pub(crate) enum SchemaShape {
    /// A scalar type.
    Scalar(Type),
    Array(Box<SchemaShape>),
    /// A map, with the type of its keys and the structure of its values.
    Map(Type, Box<SchemaShape>),
    Record(Vec<Field>),
    /// Data that has no equivalent SQL type. It is read into a `STRING` column as JSON text.
    Json,
}

#[derive(Debug)]
pub(crate) struct Field {
    pub(crate) name: String,
    pub(crate) shape: SchemaShape,
    /// Whether `NULL` is written as JSON null. If false, the field is omitted.
    pub(crate) is_nullable: bool,
    /// Whether the field is optional or has a default, so that it can be omitted if no column matches its name.
    pub(crate) has_default: bool,
}

/// How field names are converted to column names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NameCase {
    /// Converted to uppercase, so that statements need not quote them.
    Upper,
    /// Spelled exactly as in the schema.
    Exact,
}

impl SchemaShape {
    /// Returns whether this is a string, bytes, or a nested shape.
    pub(crate) fn may_contain_text_or_bytes(&self) -> bool {
        match self {
            SchemaShape::Scalar(ty) => matches!(ty, Type::String | Type::Bytes),
            _ => true,
        }
    }

    /// Returns the SQL column type for this shape.
    pub(crate) fn to_type(&self, case: NameCase) -> Type {
        match self {
            SchemaShape::Scalar(ty) => ty.clone(),
            SchemaShape::Array(item) => Type::array(item.to_type(case)),
            SchemaShape::Map(key, value) => Type::map(key.clone(), value.to_type(case)),
            SchemaShape::Record(fields) => Type::Struct(fields_to_columns(fields, case).into()),
            SchemaShape::Json => Type::String,
        }
    }
}

/// Converts fields to columns. If two field names differ only in case, they are not converted to uppercase, so that the
/// column names stay unique.
pub(super) fn fields_to_columns(fields: &[Field], case: NameCase) -> Vec<(String, Type)> {
    let mut columns = Vec::with_capacity(fields.len());
    for field in fields {
        let same_name_count = fields
            .iter()
            .filter(|other| other.name.eq_ignore_ascii_case(&field.name))
            .count();
        let name = if case == NameCase::Upper && same_name_count == 1 {
            field.name.to_ascii_uppercase()
        } else {
            field.name.clone()
        };
        columns.push((name, field.shape.to_type(case)));
    }

    columns
}

/// Returns the `SchemaShape` for a decimal field. The schema may declare a higher precision than SQL supports, but a
/// value that actually exceeds SQL's precision cannot be read.
pub(super) fn decimal_shape(precision: Option<u32>, scale: u32) -> SchemaShape {
    if scale > MAX_PRECISION {
        return SchemaShape::Json;
    }
    SchemaShape::Scalar(crate::types::decimal(
        precision.unwrap_or(MAX_PRECISION),
        scale,
    ))
}
