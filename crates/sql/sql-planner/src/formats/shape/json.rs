//! Converts a JSON Schema to a `SchemaShape`, which describes its structure in SQL types. Honors the type and field
//! order hints that Kafka Connect adds.

use super::{Field, SchemaShape, SchemaTraversal, decimal_shape, numeric_attribute};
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
    let root = schema.resolve_reference(0, "#");
    root.map_or(SchemaShape::Json, |(index, node)| {
        subschema_shape(Document { schema, index }, node, walk)
    })
}

/// Converts a JSON subschema to a `SchemaShape`, combining its own keywords with those of `$ref` and `allOf`.
fn subschema_shape(root: Document<'_>, node: &Json, walk: &mut SchemaTraversal) -> SchemaShape {
    let referenced = node["$ref"]
        .as_str()
        .map(|reference| referenced_shape(root, reference, walk));
    let own = walk.enter(None, |walk| {
        let mut shape = SchemaShape::Json;
        for part in node["allOf"].as_array().into_iter().flatten() {
            shape = intersect(shape, subschema_shape(root, part, walk));
        }
        let choice = union_branches(node)
            .and_then(|choices| exactly_one(choices.iter().filter(|node| !is_null(node))));
        let adds_properties =
            |branch: &Json| branch["properties"].is_object() || branch["$ref"].is_string();
        if let Some(choice) = choice {
            shape = intersect(shape, subschema_shape(root, choice, walk));
        } else if union_branches(node).is_some_and(|choices| choices.iter().any(adds_properties)) {
            // A struct of only the common properties would lose those of the branches.
            return SchemaShape::Json;
        }
        intersect(shape, shape_from_type(root, node, walk))
    });
    intersect(referenced.unwrap_or(SchemaShape::Json), own)
}

fn referenced_shape(
    root: Document<'_>,
    reference: &str,
    walk: &mut SchemaTraversal,
) -> SchemaShape {
    let Some((index, target)) = root.schema.resolve_reference(root.index, reference) else {
        return SchemaShape::Json;
    };
    let name = format!(
        "{index}#{}",
        reference
            .split_once('#')
            .map_or("", |(_, fragment)| fragment)
    );
    walk.enter(Some(&name), |walk| {
        subschema_shape(Document { index, ..root }, target, walk)
    })
}

/// Returns the shape of values that match two subschemas. `SchemaShape::Json` stands for an unknown type.
fn intersect(first: SchemaShape, second: SchemaShape) -> SchemaShape {
    match (first, second) {
        (SchemaShape::Record(mut fields), SchemaShape::Record(more)) => {
            for field in more {
                match fields.iter().position(|known| known.name == field.name) {
                    Some(at) => {
                        let known = &mut fields[at];
                        known.shape = intersect(
                            std::mem::replace(&mut known.shape, SchemaShape::Json),
                            field.shape,
                        );
                        known.is_nullable &= field.is_nullable;
                        known.has_default &= field.has_default;
                    }
                    None => fields.push(field),
                }
            }
            SchemaShape::Record(fields)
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

fn shape_from_type(root: Document<'_>, node: &Json, walk: &mut SchemaTraversal) -> SchemaShape {
    let kind = match &node["type"] {
        Json::Array(kinds) => {
            exactly_one(kinds.iter().filter(|kind| *kind != "null")).and_then(Json::as_str)
        }
        Json::Null if node["properties"].is_object() => Some("object"),
        kind => kind.as_str(),
    };
    let logical = node["title"]
        .as_str()
        .and_then(|title| title.strip_prefix("org.apache.kafka.connect.data."));
    SchemaShape::Scalar(match (kind, logical, node["connect.type"].as_str()) {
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
        (Some("array"), ..) => {
            return SchemaShape::Array(Box::new(subschema_shape(root, &node["items"], walk)));
        }
        // The branches of a union may give the properties different types.
        (Some("object"), ..)
            if union_branches(node).is_some() && !node["properties"].is_object() =>
        {
            return SchemaShape::Json;
        }
        (Some("object"), ..) => {
            return match node["properties"].as_object() {
                Some(properties) => object_shape(root, properties, &node["required"], walk),
                None => SchemaShape::Map(
                    Type::String,
                    Box::new(subschema_shape(root, &node["additionalProperties"], walk)),
                ),
            };
        }
        _ => return SchemaShape::Json,
    })
}

fn object_shape(
    root: Document<'_>,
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
        has_default: !required
            .as_array()
            .is_some_and(|required| required.iter().any(|one| one == name)),
    };
    SchemaShape::Record(properties.into_iter().map(field).collect())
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
    items.next().filter(|_| items.next().is_none())
}
