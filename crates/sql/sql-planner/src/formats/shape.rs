//! The structure of a schema's data in SQL's types, the same for Avro, JSON Schema and Protobuf.
//!
//! Names are spelled as in the schema. A part that SQL has no type for, such as a union of several types or a record
//! that contains itself, is [`Shape::Json`].

mod avro;
mod json;
mod protobuf;

use crate::decimal::DIGITS_MAX;
use crate::error::FormatError;
use crate::types::Type;
use schema_formats::Schema;

/// Parts that are nested deeper are read as JSON text.
const DEPTH_MAX: usize = 32;
/// A few named types that use each other can expand to billions of parts. Larger schemas are refused.
const PARTS_MAX: usize = 100_000;

#[derive(Debug)]
pub(crate) enum Shape {
    /// A type without parts.
    Scalar(Type),
    Array(Box<Shape>),
    /// The type of the keys, and the shape of the values.
    Map(Type, Box<Shape>),
    Record(Vec<Field>),
    /// A `STRING` column that holds the JSON of the data.
    Json,
}

#[derive(Debug)]
pub(crate) struct Field {
    pub(crate) name: String,
    pub(crate) shape: Shape,
    /// `NULL` is written as JSON's null. Otherwise the field is left out.
    pub(crate) is_nullable: bool,
    /// The field is left out where no column has its name, since the schema has a default or does not require it.
    pub(crate) has_default: bool,
}

/// How the names of fields become the names of columns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Case {
    /// In capitals, so that statements need no quotes.
    Upper,
    /// As the schema spells them.
    Exact,
}

impl Shape {
    /// `message` is the place of a Protobuf message in its schema; other formats ignore it.
    pub(super) fn of(schema: &Schema, message: &[usize]) -> Result<Shape, FormatError> {
        let parsed = |text: String| serde_json::from_str(&text).map_err(|error| error.to_string());
        let mut walk = Walk::default();
        let shape = match schema {
            Schema::Avro(schema) => avro::shape(&parsed(schema.resolved())?, &mut walk),
            Schema::Json(schema) => json::shape(&parsed(schema.text())?, &mut walk),
            Schema::Protobuf(schema) => {
                let found = schema.message(message).ok_or("the schema has no such message")?;
                protobuf::record(&found, &mut walk)
            }
        };
        if walk.parts > PARTS_MAX {
            Err(format!("the schema has more than {PARTS_MAX} parts").into())
        } else {
            Ok(shape)
        }
    }

    /// The type of a column that holds such data.
    pub(crate) fn to_type(&self, case: Case) -> Type {
        match self {
            Shape::Scalar(of) => of.clone(),
            Shape::Array(item) => Type::array(item.to_type(case)),
            Shape::Map(key, value) => Type::map(key.clone(), value.to_type(case)),
            Shape::Record(fields) => Type::Struct(columns(fields, case).into()),
            Shape::Json => Type::String,
        }
    }
}

/// Fields whose names differ only in case keep their spelling, so that no two columns have one name.
fn columns(fields: &[Field], case: Case) -> Vec<(String, Type)> {
    let column = |field: &Field| {
        let is_unique = fields.iter().filter(|other| other.name.eq_ignore_ascii_case(&field.name)).count() == 1;
        let name = if case == Case::Upper && is_unique { field.name.to_ascii_uppercase() } else { field.name.clone() };
        (name, field.shape.to_type(case))
    };
    fields.iter().map(column).collect()
}

/// A schema may allow more digits than SQL has. A value that really has more cannot be read.
fn decimal(precision: Option<u32>, scale: u32) -> Shape {
    if scale > DIGITS_MAX {
        return Shape::Json;
    }
    Shape::Scalar(crate::types::decimal(precision.unwrap_or(DIGITS_MAX), scale))
}

/// An attribute that is a number, with or without quotes.
fn number(of: &serde_json::Value, name: &str) -> Option<u32> {
    let number = of.get(name)?;
    number.as_u64().and_then(|number| u32::try_from(number).ok()).or_else(|| number.as_str()?.parse().ok())
}

/// Bounds the walk through a schema.
#[derive(Default)]
struct Walk {
    /// The parts that enclose the current one, each with the name of its type if it has one.
    enclosing: Vec<Option<String>>,
    parts: usize,
}

impl Walk {
    /// Visits a part, unless it contains itself or lies beyond a limit.
    fn enter(&mut self, name: Option<&str>, visit: impl FnOnce(&mut Walk) -> Shape) -> Shape {
        self.parts += 1;
        let is_recursive = name.is_some() && self.enclosing.iter().any(|outer| outer.as_deref() == name);
        if is_recursive || self.enclosing.len() == DEPTH_MAX || self.parts > PARTS_MAX {
            return Shape::Json;
        }
        self.enclosing.push(name.map(str::to_owned));
        let shape = visit(self);
        self.enclosing.pop();
        shape
    }
}
