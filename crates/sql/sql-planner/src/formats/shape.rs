//! Describes a schema's structure in SQL types, uniformly for Avro, JSON Schema and Protobuf.
//!
//! Names keep their spelling from the schema. Anything without a SQL equivalent, such as a union of several types or a
//! recursive record, becomes [`SchemaShape::Json`].

mod avro;
mod json;
mod protobuf;

use crate::decimal::MAX_PRECISION;
use crate::error::FormatError;
use crate::types::Type;
use schema_formats::Schema;

/// Maximum nesting depth. Anything deeper is read as JSON text.
const MAX_DEPTH: usize = 32;
/// Maximum number of nodes in an expanded schema. Larger schemas are rejected, because a few named types that refer to
/// each other can expand to billions of nodes.
const MAX_NODES: usize = 100_000;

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
    /// Describes the structure of `schema` in SQL types. `message` is the index path of a Protobuf message type, and is
    /// ignored for other formats.
    pub(super) fn from_schema(
        schema: &Schema,
        message: &[usize],
    ) -> Result<SchemaShape, FormatError> {
        let parsed = |text: String| serde_json::from_str(&text).map_err(|error| error.to_string());
        let mut walk = SchemaTraversal::default();

        let shape = match schema {
            Schema::Avro(schema) => avro::from_avro(&parsed(schema.to_resolved_text())?, &mut walk),
            Schema::Json(schema) => json::from_json_schema(schema, &mut walk),
            Schema::Protobuf(schema) => {
                let descriptor = schema
                    .find_message(message)
                    .ok_or("the schema does not define the requested message")?;
                protobuf::message_shape(&descriptor, &mut walk)
            }
        };

        if walk.node_count > MAX_NODES {
            Err(format!("the schema expands to more than {MAX_NODES} nodes").into())
        } else {
            Ok(shape)
        }
    }

    /// Returns whether this is a string, bytes, or a nested shape.
    pub(super) fn may_contain_text_or_bytes(&self) -> bool {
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
fn fields_to_columns(fields: &[Field], case: NameCase) -> Vec<(String, Type)> {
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
fn decimal_shape(precision: Option<u32>, scale: u32) -> SchemaShape {
    if scale > MAX_PRECISION {
        return SchemaShape::Json;
    }
    SchemaShape::Scalar(crate::types::decimal(
        precision.unwrap_or(MAX_PRECISION),
        scale,
    ))
}

/// Reads a numeric attribute, which may be quoted.
fn numeric_attribute(attribute: &serde_json::Value, name: &str) -> Option<u32> {
    match attribute.get(name)? {
        serde_json::Value::String(text) => text.parse().ok(),
        number => u32::try_from(number.as_u64()?).ok(),
    }
}

/// Traversal state that limits the depth and size of a schema.
#[derive(Default)]
struct SchemaTraversal {
    /// The ancestors of the current node, each with its type name if it has one.
    ancestors: Vec<Option<String>>,
    node_count: usize,
}

impl SchemaTraversal {
    /// Calls `visit` to convert a nested type of the schema. Returns `SchemaShape::Json` instead if the type is
    /// recursive or the depth or size limit has been reached.
    fn enter(
        &mut self,
        name: Option<&str>,
        visit: impl FnOnce(&mut SchemaTraversal) -> SchemaShape,
    ) -> SchemaShape {
        self.node_count += 1;
        let is_recursive =
            name.is_some() && self.ancestors.iter().any(|outer| outer.as_deref() == name);
        if is_recursive || self.ancestors.len() == MAX_DEPTH || self.node_count > MAX_NODES {
            return SchemaShape::Json;
        }

        self.ancestors.push(name.map(str::to_owned));
        let shape = visit(self);
        self.ancestors.pop();
        shape
    }
}
