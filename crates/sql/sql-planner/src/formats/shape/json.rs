//! Converts a JSON Schema to a `SchemaShape`, which describes its structure in SQL types. Honors the type and field
//! order hints that Kafka Connect adds.

use crate::formats::shape::traversal::{SchemaTraversal, numeric_attribute};
use crate::formats::shape::tree::{Field, SchemaShape, decimal_shape};
use crate::types::Type;
use schema_formats::json::Schema;
use serde_json::{Map, Value as Json};

/// One of the documents that a schema consists of, against which references are resolved.
#[derive(Clone, Copy)]
struct Document<'a> {
    schema: &'a Schema,
    index: usize,
}

pub(super) fn from_json_schema(schema: &Schema, walk: &mut SchemaTraversal) -> SchemaShape {
    match schema.resolve_reference(0, "#") {
        Some((index, node)) => subschema_shape(Document { schema, index }, node, walk),
        None => SchemaShape::Json,
    }
}

/// Converts a JSON subschema to a `SchemaShape`, combining its own keywords with those of `$ref` and `allOf`.
fn subschema_shape(root: Document<'_>, node: &Json, walk: &mut SchemaTraversal) -> SchemaShape {
    let referenced = match node["$ref"].as_str() {
        Some(reference) => referenced_shape(root, reference, walk),
        None => SchemaShape::Json,
    };
    let inline = walk.enter(None, |walk| inline_shape(root, node, walk));

    intersect(referenced, inline)
}

/// Converts all keywords of a subschema except `$ref`.
fn inline_shape(root: Document<'_>, node: &Json, walk: &mut SchemaTraversal) -> SchemaShape {
    let mut shape = SchemaShape::Json;
    for part in node["allOf"].as_array().into_iter().flatten() {
        shape = intersect(shape, subschema_shape(root, part, walk));
    }

    if let Some(branches) = union_branches(node) {
        let non_null_branches = branches.iter().filter(|branch| !is_null(branch));
        if let Some(only_branch) = exactly_one(non_null_branches) {
            shape = intersect(shape, subschema_shape(root, only_branch, walk));
        } else if branches.iter().any(may_add_properties) {
            // A struct of only the common properties would lose those of the branches.
            return SchemaShape::Json;
        }
    }

    intersect(shape, shape_from_type(root, node, walk))
}

fn may_add_properties(branch: &Json) -> bool {
    branch["properties"].is_object() || branch["$ref"].is_string()
}

fn referenced_shape(
    root: Document<'_>,
    reference: &str,
    walk: &mut SchemaTraversal,
) -> SchemaShape {
    let Some((index, target)) = root.schema.resolve_reference(root.index, reference) else {
        return SchemaShape::Json;
    };

    let (_, fragment) = reference.split_once('#').unwrap_or_default();
    let name = format!("{index}#{fragment}");
    walk.enter(Some(&name), |walk| {
        subschema_shape(Document { index, ..root }, target, walk)
    })
}

/// Returns the shape of values that match two subschemas. `SchemaShape::Json` stands for an unknown type.
fn intersect(first: SchemaShape, second: SchemaShape) -> SchemaShape {
    match (first, second) {
        (SchemaShape::Record(a), SchemaShape::Record(b)) => {
            SchemaShape::Record(intersect_fields(a, b))
        }
        (SchemaShape::Array(a), SchemaShape::Array(b)) => {
            SchemaShape::Array(Box::new(intersect(*a, *b)))
        }
        // An object without listed properties is a map only if no other subschema lists any.
        (SchemaShape::Map(..), shape @ SchemaShape::Record(_))
        | (SchemaShape::Json, shape)
        | (shape, _) => shape,
    }
}

/// Returns the fields of both records. A field that both have must satisfy both definitions.
fn intersect_fields(mut fields: Vec<Field>, other_fields: Vec<Field>) -> Vec<Field> {
    for other in other_fields {
        let Some(field) = fields.iter_mut().find(|field| field.name == other.name) else {
            fields.push(other);
            continue;
        };

        let shape = std::mem::replace(&mut field.shape, SchemaShape::Json);
        field.shape = intersect(shape, other.shape);
        field.is_nullable &= other.is_nullable;
        field.has_default &= other.has_default;
    }

    fields
}

/// Converts the `type` keyword of a subschema, refined by Kafka Connect's hints.
fn shape_from_type(root: Document<'_>, node: &Json, walk: &mut SchemaTraversal) -> SchemaShape {
    if let Some(shape) = connect_logical_shape(node) {
        return shape;
    }

    let connect_type = node["connect.type"].as_str();
    match (declared_type(node), connect_type) {
        (Some("boolean"), _) => SchemaShape::Scalar(Type::Boolean),
        (Some("integer"), Some("int8" | "int16" | "int32")) => SchemaShape::Scalar(Type::Int),
        (Some("integer"), _) => SchemaShape::Scalar(Type::BigInt),
        (Some("number"), _) => SchemaShape::Scalar(Type::Double),
        (Some("string"), Some("bytes")) => SchemaShape::Scalar(Type::Bytes),
        (Some("string"), _) => SchemaShape::Scalar(Type::String),
        (Some("array"), _) => {
            SchemaShape::Array(Box::new(subschema_shape(root, &node["items"], walk)))
        }
        (Some("object"), _) => record_or_map_shape(root, node, walk),
        _ => SchemaShape::Json,
    }
}

/// Returns the only JSON type other than null that a subschema allows.
fn declared_type(node: &Json) -> Option<&str> {
    match &node["type"] {
        Json::Array(kinds) => {
            exactly_one(kinds.iter().filter(|kind| *kind != "null")).and_then(Json::as_str)
        }
        Json::Null if node["properties"].is_object() => Some("object"),
        kind => kind.as_str(),
    }
}

/// Returns the shape of the Kafka Connect logical type that the subschema's title names, if any.
fn connect_logical_shape(node: &Json) -> Option<SchemaShape> {
    let title = node["title"].as_str()?;

    match title.strip_prefix("org.apache.kafka.connect.data.")? {
        "Decimal" => {
            let parameters = &node["connect.parameters"];
            let precision = numeric_attribute(parameters, "connect.decimal.precision");
            let scale = numeric_attribute(parameters, "scale").unwrap_or(0);
            Some(decimal_shape(precision, scale))
        }
        "Date" => Some(SchemaShape::Scalar(Type::Date)),
        "Time" => Some(SchemaShape::Scalar(Type::Time)),
        "Timestamp" => Some(SchemaShape::Scalar(Type::Timestamp)),
        _ => None,
    }
}

/// Converts an object to a record if it lists its properties, and otherwise to a map.
fn record_or_map_shape(root: Document<'_>, node: &Json, walk: &mut SchemaTraversal) -> SchemaShape {
    if let Some(properties) = node["properties"].as_object() {
        return object_shape(root, properties, &node["required"], walk);
    }

    // The branches of a union may give the properties different types.
    if union_branches(node).is_some() {
        return SchemaShape::Json;
    }

    let values = subschema_shape(root, &node["additionalProperties"], walk);
    SchemaShape::Map(Type::String, Box::new(values))
}

/// Converts the `properties` of an object to a record, in the order of Kafka Connect's `connect.index`.
fn object_shape(
    root: Document<'_>,
    properties: &Map<String, Json>,
    required: &Json,
    walk: &mut SchemaTraversal,
) -> SchemaShape {
    let mut properties: Vec<(&String, &Json)> = properties.iter().collect();
    properties.sort_by_key(|(_, node)| node["connect.index"].as_u64());
    let required_names = required.as_array().map_or(&[][..], Vec::as_slice);

    let mut fields = Vec::new();
    for (name, node) in properties {
        let is_required = required_names.iter().any(|required| required == name);
        fields.push(Field {
            name: name.clone(),
            shape: subschema_shape(root, node, walk),
            is_nullable: is_nullable(node),
            has_default: !is_required,
        });
    }

    SchemaShape::Record(fields)
}

fn union_branches(node: &Json) -> Option<&Vec<Json>> {
    node["oneOf"]
        .as_array()
        .or_else(|| node["anyOf"].as_array())
}

fn is_null(node: &Json) -> bool {
    node["type"] == "null"
}

fn is_nullable(node: &Json) -> bool {
    let is_among_types = node["type"]
        .as_array()
        .is_some_and(|kinds| kinds.iter().any(|kind| kind == "null"));
    is_null(node)
        || is_among_types
        || union_branches(node).is_some_and(|choices| choices.iter().any(is_null))
}

/// Returns the item if there is exactly one.
fn exactly_one<T>(mut items: impl Iterator<Item = T>) -> Option<T> {
    match (items.next(), items.next()) {
        (Some(item), None) => Some(item),
        _ => None,
    }
}
