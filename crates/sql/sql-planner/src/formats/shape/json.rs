//! Maps a JSON Schema to a shape, honoring the type and field order hints that Kafka Connect adds.

use super::{Field, Shape, Walk, decimal, number};
use crate::types::Type;
use serde_json::{Map, Value as Json};

pub(super) fn shape(schema: &Json, walk: &mut Walk) -> Shape {
    part(schema, schema, walk)
}

/// Returns the shape of a subschema. Does not follow references to other schemas.
fn part(root: &Json, of: &Json, walk: &mut Walk) -> Shape {
    if let Some(reference) = of["$ref"].as_str() {
        let target = reference.strip_prefix('#').and_then(|pointer| root.pointer(pointer));
        return walk.enter(Some(reference), |walk| target.map_or(Shape::Json, |of| part(root, of, walk)));
    }
    walk.enter(None, |walk| match choices(of) {
        Some(choices) => only(choices.iter().filter(|of| !is_null(of))).map_or(Shape::Json, |of| part(root, of, walk)),
        None => typed(root, of, walk),
    })
}

fn typed(root: &Json, of: &Json, walk: &mut Walk) -> Shape {
    let kind = match &of["type"] {
        Json::Array(kinds) => only(kinds.iter().filter(|kind| *kind != "null")),
        kind => Some(kind),
    };
    let logical = of["title"].as_str().and_then(|title| title.strip_prefix("org.apache.kafka.connect.data."));
    Shape::Scalar(match (kind.and_then(Json::as_str), logical, of["connect.type"].as_str()) {
        (_, Some("Decimal"), _) => {
            let parameters = &of["connect.parameters"];
            return decimal(number(parameters, "connect.decimal.precision"), number(parameters, "scale").unwrap_or(0));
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
        (Some("array"), ..) => return Shape::Array(Box::new(part(root, &of["items"], walk))),
        (Some("object"), ..) => {
            return match of["properties"].as_object() {
                Some(properties) => record(root, properties, &of["required"], walk),
                None => Shape::Map(Type::String, Box::new(part(root, &of["additionalProperties"], walk))),
            };
        }
        _ => return Shape::Json,
    })
}

fn record(root: &Json, properties: &Map<String, Json>, required: &Json, walk: &mut Walk) -> Shape {
    let mut properties: Vec<(&String, &Json)> = properties.iter().collect();
    properties.sort_by_key(|(_, of)| of["connect.index"].as_u64());
    let field = |(name, of): (&String, &Json)| Field {
        name: name.clone(),
        shape: part(root, of, walk),
        is_nullable: is_nullable(of),
        has_default: !required.as_array().is_some_and(|required| required.iter().any(|one| one == name)),
    };
    Shape::Record(properties.into_iter().map(field).collect())
}

fn choices(of: &Json) -> Option<&Vec<Json>> {
    of["oneOf"].as_array().or_else(|| of["anyOf"].as_array())
}

fn is_null(of: &Json) -> bool {
    of["type"] == "null"
}

fn is_nullable(of: &Json) -> bool {
    let is_among_types = of["type"].as_array().is_some_and(|kinds| kinds.iter().any(|kind| kind == "null"));
    is_null(of) || is_among_types || choices(of).is_some_and(|choices| choices.iter().any(is_null))
}

/// Returns the item if there is exactly one.
fn only<T>(mut items: impl Iterator<Item = T>) -> Option<T> {
    items.next().filter(|_| items.next().is_none())
}
