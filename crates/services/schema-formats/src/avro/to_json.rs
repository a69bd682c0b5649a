//! Converts decoded Avro values to JSON.

use super::logical_type::LogicalType;
use super::schema::{NamedTypeBody, Schema, TypeKind, TypeNode};
use super::value::{JsonForm, Value};
use serde_json::{Map, Value as Json};

/// Converts a value of the type `node` to JSON.
pub(super) fn to_json(schema: &Schema, node: &TypeNode, value: &Value, form: JsonForm) -> Json {
    if form.is_human_readable()
        && let Some(text) = LogicalType::from_node(schema, node).to_human_readable(value)
    {
        return Json::String(text);
    }

    match (value, &node.kind) {
        (Value::Null, _) => Json::Null,
        (Value::Boolean(value), _) => Json::Bool(*value),
        (Value::Int(value), _) => Json::from(*value),
        (Value::Long(value), _) => Json::from(*value),
        // Convert through decimal text, because widening would print 0.1 as 0.10000000149011612.
        (Value::Float(value), _) => float_to_json(f64::from(*value), || {
            value.to_string().parse().unwrap_or_default()
        }),
        (Value::Double(value), _) => float_to_json(*value, || *value),
        (Value::String(value) | Value::Enum(value), _) => Json::String(value.clone()),
        // Avro's JSON encoding writes each byte as the character with that code point.
        (Value::Bytes(value), _) => Json::String(value.iter().copied().map(char::from).collect()),
        (Value::Array(items), TypeKind::Array(inner)) => items
            .iter()
            .map(|item| to_json(schema, inner, item, form))
            .collect(),
        (Value::Map(entries), TypeKind::Map(inner)) => {
            let entries = entries
                .iter()
                .map(|(key, value)| (key.clone(), to_json(schema, inner, value, form)));
            Json::Object(entries.collect())
        }
        (Value::Record(values), TypeKind::Named(index)) => {
            record_to_json(schema, &schema.names[*index].body, values, form)
        }
        (Value::Union(index, inner), TypeKind::Union(branches)) => {
            let branch = &branches[*index];
            tag_union_value(schema, branch, to_json(schema, branch, inner, form), form)
        }
        (Value::Array(_) | Value::Map(_) | Value::Record(_) | Value::Union(..), _) => {
            unreachable!("a value should be formatted with the schema that it was read with")
        }
    }
}

/// Converts the `values` of the fields of `record` to a JSON object.
fn record_to_json(
    schema: &Schema,
    record: &NamedTypeBody,
    values: &[Value],
    form: JsonForm,
) -> Json {
    let NamedTypeBody::Record { fields, .. } = record else {
        unreachable!("a record value should have a record schema")
    };

    let entries = fields.iter().zip(values).map(|(field, value)| {
        (
            field.name.clone(),
            to_json(schema, &field.node, value, form),
        )
    });
    Json::Object(entries.collect())
}

/// Wraps a union's value in an object that names its branch, if `form` has tags. Null is never tagged.
fn tag_union_value(schema: &Schema, branch: &TypeNode, json: Json, form: JsonForm) -> Json {
    let has_tags = matches!(form, JsonForm::Avro | JsonForm::HumanReadableTagged);
    if !has_tags || matches!(branch.kind, TypeKind::Null) {
        return json;
    }

    Json::Object(Map::from_iter([(branch.name(schema), json)]))
}

/// Converts a floating-point number to JSON. Infinity and NaN become strings, as in Avro's JSON encoding. For finite
/// values, `short` supplies the number to write, so that a 32-bit float keeps its shortest decimal representation.
fn float_to_json(value: f64, short: impl FnOnce() -> f64) -> Json {
    match value {
        value if value.is_nan() => Json::from("NaN"),
        value if value.is_infinite() => {
            Json::from(if value > 0.0 { "Infinity" } else { "-Infinity" })
        }
        _ => Json::from(short()),
    }
}
