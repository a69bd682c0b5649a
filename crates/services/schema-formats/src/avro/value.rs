//! A value of Avro data, and its JSON.

use super::logical::Logical;
use super::{Body, Kind, Node, Schema};
use serde_json::{Map, Value as Json};

/// A value as its bytes hold it. A logical type, such as a time, is the number or the bytes that carry it.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// Nothing.
    Null,
    /// True or false.
    Boolean(bool),
    /// 32 bits.
    Int(i32),
    /// 64 bits.
    Long(i64),
    /// 32 bits.
    Float(f32),
    /// 64 bits.
    Double(f64),
    /// Bytes of any length, or of the length that the schema says.
    Bytes(Vec<u8>),
    /// Text.
    String(String),
    /// The name of a symbol.
    Enum(String),
    /// Items.
    Array(Vec<Value>),
    /// Values by their keys, in the order in which they were written.
    Map(Vec<(String, Value)>),
    /// The fields, in the order of the schema.
    Record(Vec<Value>),
    /// The place of the branch, and its value.
    Union(usize, Box<Value>),
}

/// How values stand in JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// Avro's JSON encoding: `{"string": "x"}` for the value of a union, so that no type is lost.
    Avro,
    /// The same with `"x"` for the value of a union.
    Plain,
    /// As people read and write it: besides, decimals, times, dates and UUIDs are texts such as `"12.50"` and
    /// `"2026-01-31T12:00:00Z"`. Read back, they give the same data.
    People,
    /// The same with the type of a union's value, as in [`Form::Avro`].
    Exact,
}

impl Form {
    pub(super) fn is_for_people(self) -> bool {
        matches!(self, Form::People | Form::Exact)
    }
}

pub(super) fn to_json(schema: &Schema, node: &Node, value: &Value, form: Form) -> Json {
    if form.is_for_people()
        && let Some(text) = Logical::of(schema, node).shown(value)
    {
        return Json::String(text);
    }
    match (value, &node.kind) {
        (Value::Null, _) => Json::Null,
        (Value::Boolean(value), _) => Json::Bool(*value),
        (Value::Int(value), _) => Json::from(*value),
        (Value::Long(value), _) => Json::from(*value),
        (Value::Float(value), _) => float(f64::from(*value), || value.to_string().parse().unwrap_or_default()),
        (Value::Double(value), _) => float(*value, || *value),
        (Value::String(value) | Value::Enum(value), _) => Json::String(value.clone()),
        // Avro's JSON encoding writes each byte as the character of this number.
        (Value::Bytes(value), _) => Json::String(value.iter().copied().map(char::from).collect()),
        (Value::Array(items), Kind::Array(inner)) => {
            items.iter().map(|item| to_json(schema, inner, item, form)).collect()
        }
        (Value::Map(entries), Kind::Map(inner)) => {
            Json::Object(entries.iter().map(|(k, v)| (k.clone(), to_json(schema, inner, v, form))).collect())
        }
        (Value::Record(values), Kind::Named(place)) => match &schema.names[*place].body {
            Body::Record { fields, .. } => {
                let entry = |(field, value): (&super::Field, &Value)| {
                    (field.name.clone(), to_json(schema, &field.node, value, form))
                };
                Json::Object(fields.iter().zip(values).map(entry).collect())
            }
            Body::Enum { .. } | Body::Fixed { .. } => unreachable!("a record value has a record schema"),
        },
        (Value::Union(branch, inner), Kind::Union(branches)) => {
            let node = &branches[*branch];
            let json = to_json(schema, node, inner, form);
            match (form, &node.kind) {
                (Form::Plain | Form::People, _) | (_, Kind::Null) => json,
                (Form::Avro | Form::Exact, _) => Json::Object(Map::from_iter([(node.name(schema), json)])),
            }
        }
        (Value::Array(_) | Value::Map(_) | Value::Record(_) | Value::Union(..), _) => {
            unreachable!("a value is formatted with the schema that it was read with")
        }
    }
}

/// JSON has no infinity and no NaN: they are texts, as in Avro's own encoding. A float keeps its short digits.
fn float(value: f64, short: impl FnOnce() -> f64) -> Json {
    match value {
        value if value.is_nan() => Json::from("NaN"),
        value if value.is_infinite() => Json::from(if value > 0.0 { "Infinity" } else { "-Infinity" }),
        _ => Json::from(short()),
    }
}
