//! The types of columns and expressions.

use crate::decimal::MAX_PRECISION;
use crate::error::{Result, error_at};
use crate::names::{Identifier, TypeName};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// A SQL data type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Type {
    /// `true` or `false`.
    Boolean,
    /// A 32-bit signed integer.
    Int,
    /// A 64-bit signed integer.
    BigInt,
    /// A decimal with the given precision and scale.
    Decimal(u32, u32),
    /// A 64-bit floating-point number.
    Double,
    /// A character string.
    String,
    /// A byte string.
    Bytes,
    /// A calendar date.
    Date,
    /// A time of day.
    Time,
    /// A timestamp with millisecond precision.
    Timestamp,
    /// An array with the given element type.
    Array(Arc<Type>),
    /// A map with the given key and value types.
    Map(Arc<Type>, Arc<Type>),
    /// A struct with named fields.
    Struct(Arc<[(String, Type)]>),
    /// The type of an untyped `NULL` literal.
    Null,
}

impl Type {
    pub(crate) fn array(ty: Type) -> Type {
        Type::Array(Arc::new(ty))
    }

    pub(crate) fn map(key: Type, value: Type) -> Type {
        Type::Map(Arc::new(key), Arc::new(value))
    }

    /// Returns the type `STRUCT<key, value>`, which is the element type when a map is encoded as an array of entries.
    pub(crate) fn map_entry(key: &Type, value: &Type) -> Type {
        Type::Struct(
            [
                ("key".to_owned(), key.clone()),
                ("value".to_owned(), value.clone()),
            ]
            .into(),
        )
    }

    pub(crate) fn is_number(&self) -> bool {
        matches!(
            self,
            Type::Int | Type::BigInt | Type::Decimal(..) | Type::Double
        )
    }

    pub(crate) fn is_time(&self) -> bool {
        matches!(self, Type::Date | Type::Time | Type::Timestamp)
    }

    /// Returns the precision and scale of a decimal or integer type.
    pub(crate) fn precision_and_scale(&self) -> Option<(u32, u32)> {
        match self {
            Type::Int => Some((10, 0)),
            Type::BigInt => Some((19, 0)),
            Type::Decimal(precision, scale) => Some((*precision, *scale)),
            _ => None,
        }
    }

    /// Returns the common supertype of both types, if there is one.
    pub(crate) fn common_supertype(&self, other: &Type) -> Option<Type> {
        let supertype = match (self, other) {
            (a, b) if a == b => a.clone(),
            (Type::Null, ty) | (ty, Type::Null) => ty.clone(),
            (Type::Double, ty) | (ty, Type::Double) if ty.is_number() => Type::Double,
            (Type::Int, Type::BigInt) | (Type::BigInt, Type::Int) => Type::BigInt,
            (a, b) if a.is_number() && b.is_number() => common_decimal(a, b)?,
            (Type::Array(a), Type::Array(b)) => Type::array(a.common_supertype(b)?),
            (Type::Map(a_key, a_value), Type::Map(b_key, b_value)) => Type::map(
                a_key.common_supertype(b_key)?,
                a_value.common_supertype(b_value)?,
            ),
            (Type::Struct(a), Type::Struct(b)) => common_struct(a, b)?,
            _ => return None,
        };

        Some(supertype)
    }

    /// Resolves a type name. `user_types` contains the user-defined types.
    pub(crate) fn resolve(name: &TypeName, user_types: &BTreeMap<String, Type>) -> Result<Type> {
        match name {
            TypeName::Named(name) => Type::resolve_named(name, user_types),
            TypeName::Decimal(name, precision, scale) => {
                if *precision == 0 || *precision > MAX_PRECISION || scale > precision {
                    let rule = "DECIMAL precision must be 1 to 38, and scale must not exceed it: DECIMAL(10, 2)";
                    return error_at(name.position, rule);
                }
                Ok(Type::Decimal(*precision, *scale))
            }
            TypeName::Array(item) => Type::resolve(item, user_types).map(Type::array),
            TypeName::Map(key, value) => {
                let key = Type::resolve(key, user_types)?;
                let value = Type::resolve(value, user_types)?;
                Ok(Type::map(key, value))
            }
            TypeName::Struct(fields) => {
                let mut resolved = Vec::new();
                for (name, ty) in fields {
                    resolved.push((name.clone(), Type::resolve(ty, user_types)?));
                }

                Ok(Type::Struct(resolved.into()))
            }
        }
    }

    /// Returns whether `name` refers to a type without any `CREATE TYPE`.
    pub(crate) fn is_built_in(name: &Identifier) -> bool {
        let needs_precision = matches!(name.text.as_str(), "DECIMAL" | "NUMERIC");

        needs_precision || Type::resolve_named(name, &BTreeMap::new()).is_ok()
    }

    /// Returns the type with the given name in PostgreSQL. A type of the same name that an earlier version let a user
    /// define takes precedence.
    fn from_postgres_name(name: &str) -> Option<Type> {
        Some(match name {
            "BOOL" => Type::Boolean,
            "INT4" => Type::Int,
            "INT8" => Type::BigInt,
            "FLOAT" | "FLOAT8" => Type::Double,
            "TEXT" => Type::String,
            "BYTEA" => Type::Bytes,
            "TIMESTAMPTZ" => Type::Timestamp,
            _ => return None,
        })
    }

    fn resolve_named(name: &Identifier, user_types: &BTreeMap<String, Type>) -> Result<Type> {
        let ty = match name.text.as_str() {
            "BOOLEAN" => Type::Boolean,
            "INT" | "INTEGER" => Type::Int,
            "BIGINT" => Type::BigInt,
            "DOUBLE" => Type::Double,
            "STRING" | "VARCHAR" => Type::String,
            "BYTES" => Type::Bytes,
            "DATE" => Type::Date,
            "TIME" => Type::Time,
            "TIMESTAMP" => Type::Timestamp,
            "DECIMAL" => {
                return error_at(
                    name.position,
                    "DECIMAL requires a precision, for example DECIMAL(10, 2)",
                );
            }
            _ => return Type::resolve_alias(name, user_types),
        };

        Ok(ty)
    }

    /// Resolves the name of a user-defined type, or else PostgreSQL's name for a built-in type.
    fn resolve_alias(name: &Identifier, user_types: &BTreeMap<String, Type>) -> Result<Type> {
        let text = name.text.as_str();
        if let Some(ty) = user_types.get(text) {
            return Ok(ty.clone());
        }
        if let Some(ty) = Type::from_postgres_name(text) {
            return Ok(ty);
        }

        let message = if text == "NUMERIC" {
            "NUMERIC requires a precision, for example NUMERIC(10, 2)".to_owned()
        } else {
            format!("unknown type {text}; create it with CREATE TYPE {text} AS ..")
        };
        error_at(name.position, message)
    }
}

/// Returns a decimal type with the integer digits and the decimal places of both exact numeric types.
fn common_decimal(a: &Type, b: &Type) -> Option<Type> {
    let (a_precision, a_scale) = a.precision_and_scale()?;
    let (b_precision, b_scale) = b.precision_and_scale()?;

    let integer_digits = (a_precision - a_scale).max(b_precision - b_scale);
    let scale = a_scale.max(b_scale);
    Some(decimal(integer_digits + scale, scale))
}

/// Returns a struct with the fields of `b`, followed by those that only `a` has.
fn common_struct(a: &[(String, Type)], b: &[(String, Type)]) -> Option<Type> {
    let mut fields = b.to_vec();
    for (name, a_type) in a {
        match fields.iter_mut().find(|(field, _)| field == name) {
            Some((_, field_type)) => *field_type = a_type.common_supertype(field_type)?,
            None => fields.push((name.clone(), a_type.clone())),
        }
    }

    Some(Type::Struct(fields.into()))
}

/// Returns a decimal type with the given precision and scale. A precision above the maximum is reduced to the maximum
/// without changing the scale.
pub(crate) fn decimal(precision: u32, scale: u32) -> Type {
    let scale = scale.min(MAX_PRECISION);
    Type::Decimal(precision.clamp(scale.max(1), MAX_PRECISION), scale)
}

impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Type::Boolean => write!(f, "BOOLEAN"),
            Type::Int => write!(f, "INTEGER"),
            Type::BigInt => write!(f, "BIGINT"),
            Type::Decimal(precision, scale) => write!(f, "DECIMAL({precision}, {scale})"),
            Type::Double => write!(f, "DOUBLE"),
            Type::String => write!(f, "STRING"),
            Type::Bytes => write!(f, "BYTES"),
            Type::Date => write!(f, "DATE"),
            Type::Time => write!(f, "TIME"),
            Type::Timestamp => write!(f, "TIMESTAMP"),
            Type::Array(ty) => write!(f, "ARRAY<{ty}>"),
            Type::Map(key, value) => write!(f, "MAP<{key}, {value}>"),
            Type::Struct(fields) => write_struct_type(fields, f),
            Type::Null => write!(f, "NULL"),
        }
    }
}

fn write_struct_type(fields: &[(String, Type)], f: &mut fmt::Formatter<'_>) -> fmt::Result {
    write!(f, "STRUCT<")?;
    for (index, (name, ty)) in fields.iter().enumerate() {
        if index > 0 {
            write!(f, ", ")?;
        }
        write!(f, "{} {ty}", quote_identifier(name))?;
    }
    write!(f, ">")
}

/// Quotes an identifier, so that its case is preserved.
pub(crate) fn quote_identifier(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}
