//! Converts a JSON Schema to a `SchemaShape`, which describes its structure in SQL types. Honors the type and field
//! order hints that Kafka Connect adds.

use super::{Field, SchemaShape, SchemaTraversal, decimal_shape, numeric_attribute};
use crate::types::Type;
use serde_json::{Map, Value as Json};

pub(super) fn from_json_schema(schema: &Json, walk: &mut SchemaTraversal) -> SchemaShape {
    subschema_shape(schema, schema, walk)
}

/// Converts a JSON subschema to a `SchemaShape`. Does not follow references to other schemas.
fn subschema_shape(root: &Json, node: &Json, walk: &mut SchemaTraversal) -> SchemaShape {
    if let Some(reference) = node["$ref"].as_str() {
        let target = reference.strip_prefix('#').and_then(|pointer| root.pointer(pointer));
        return walk
            .enter(Some(reference), |walk| target.map_or(SchemaShape::Json, |node| subschema_shape(root, node, walk)));
    }
    walk.enter(None, |walk| match union_branches(node) {
        Some(choices) => exactly_one(choices.iter().filter(|node| !is_null(node)))
            .map_or(SchemaShape::Json, |node| subschema_shape(root, node, walk)),
        None => shape_from_type(root, node, walk),
    })
}

fn shape_from_type(root: &Json, node: &Json, walk: &mut SchemaTraversal) -> SchemaShape {
    let kind = match &node["type"] {
        Json::Array(kinds) => exactly_one(kinds.iter().filter(|kind| *kind != "null")),
        kind => Some(kind),
    };
    let logical = node["title"].as_str().and_then(|title| title.strip_prefix("org.apache.kafka.connect.data."));
    SchemaShape::Scalar(match (kind.and_then(Json::as_str), logical, node["connect.type"].as_str()) {
        (_, Some("Decimal"), _) => {
            let parameters = &node["connect.parameters"];
            return decimal_shape(
                numeric_attribute(parameters, "connect.decimal.precision"),
                numeric_attribute(parameters, "scale").unwrap_or(0),
            );
        }
        (_, Some("Date"), _) => Type::Date,
        (_, Some("Time"), _) => Type::Time,
        (_, Some("Timestamp"), _) => Type::Timestamp,
        (Some("boolean"), ..) => Type::Boolean,
        (Some("integer"), _, Some("int8" | "int16" | "int32")) => Type::Int,
        (Some("integer"), ..) => Type::BigInt,
        (Some("number"), ..) => Type::Double,
        (Some("string"), _, Some("bytes")) => Type::Bytes,
        (Some("string"), ..) => Type::String,
        (Some("array"), ..) => return SchemaShape::Array(Box::new(subschema_shape(root, &node["items"], walk))),
        (Some("object"), ..) => {
            return match node["properties"].as_object() {
                Some(properties) => object_shape(root, properties, &node["required"], walk),
                None => {
                    SchemaShape::Map(Type::String, Box::new(subschema_shape(root, &node["additionalProperties"], walk)))
                }
            };
        }
        _ => return SchemaShape::Json,
    })
}

fn object_shape(
    root: &Json,
    properties: &Map<String, Json>,
    required: &Json,
    walk: &mut SchemaTraversal,
) -> SchemaShape {
    let mut properties: Vec<(&String, &Json)> = properties.iter().collect();
    properties.sort_by_key(|(_, node)| node["connect.index"].as_u64());
    let field = |(name, node): (&String, &Json)| Field {
        name: name.clone(),
        shape: subschema_shape(root, node, walk),
        is_nullable: is_nullable(node),
        has_default: !required.as_array().is_some_and(|required| required.iter().any(|one| one == name)),
    };
    SchemaShape::Record(properties.into_iter().map(field).collect())
}

fn union_branches(node: &Json) -> Option<&Vec<Json>> {
    node["oneOf"].as_array().or_else(|| node["anyOf"].as_array())
}

fn is_null(node: &Json) -> bool {
    node["type"] == "null"
}

fn is_nullable(node: &Json) -> bool {
    let is_among_types = node["type"].as_array().is_some_and(|kinds| kinds.iter().any(|kind| kind == "null"));
    is_null(node) || is_among_types || union_branches(node).is_some_and(|choices| choices.iter().any(is_null))
}

/// Returns the item if there is exactly one.
fn exactly_one<T>(mut items: impl Iterator<Item = T>) -> Option<T> {
    items.next().filter(|_| items.next().is_none())
}
