//! Generates a sample value for an Avro schema, in the human-readable JSON form.

use super::logical_type::{LogicalType, TimeKind};
use super::{NamedTypeBody, Schema, TypeKind, TypeNode};
use crate::sample_budget::SampleBudget;
use serde_json::{Map, Value as Json, json};

/// The size in bytes of the largest `fixed` type that gets a sample.
const MAX_FIXED_BYTES: usize = 256;

pub(crate) fn sample(schema: &Schema, budget: &mut SampleBudget) -> Option<Json> {
    sample_node(schema, &schema.root, budget)
}

fn sample_node(schema: &Schema, node: &TypeNode, budget: &mut SampleBudget) -> Option<Json> {
    let id = if let TypeKind::Named(index) = node.kind {
        index.to_string()
    } else {
        format!("{node:p}")
    };

    budget.generate(id, |budget| match LogicalType::from_node(schema, node) {
        LogicalType::Plain => sample_plain(schema, node, budget),
        LogicalType::Date => Some(json!("2025-01-01")),
        LogicalType::Time { kind, .. } => Some(match kind {
            TimeKind::TimeOfDay => json!("12:00:00"),
            TimeKind::Instant => json!("2025-01-01T12:00:00Z"),
            TimeKind::Local => json!("2025-01-01T12:00:00"),
        }),
        LogicalType::Decimal { .. } => Some(json!("0")),
        LogicalType::Uuid => Some(json!("00000000-0000-0000-0000-000000000000")),
    })
}

/// Generates a value of a type that has no logical type. An array or map gets one element, if the budget allows.
fn sample_plain(schema: &Schema, node: &TypeNode, budget: &mut SampleBudget) -> Option<Json> {
    let mut sample_child = |child| sample_node(schema, child, budget);

    Some(match &node.kind {
        TypeKind::Null => Json::Null,
        TypeKind::Boolean => json!(false),
        TypeKind::Int | TypeKind::Long => json!(0),
        TypeKind::Float | TypeKind::Double => json!(0.0),
        TypeKind::Bytes | TypeKind::String => json!(""),
        TypeKind::Array(item) => Json::Array(Vec::from_iter(sample_child(item))),
        TypeKind::Map(value) => match sample_child(value) {
            Some(value) => Json::from_iter([("key", value)]),
            None => json!({}),
        },
        TypeKind::Union(branches) => {
            let mut samples = branches.iter().filter_map(sample_child);
            samples.find(|sample| !sample.is_null()).unwrap_or_default()
        }
        TypeKind::Named(index) => match &schema.names[*index].body {
            NamedTypeBody::Record { fields, .. } => {
                let mut record = Map::new();
                for field in fields {
                    let Some(value) = sample_child(&field.node) else {
                        break;
                    };
                    record.insert(field.name.clone(), value);
                }
                Json::Object(record)
            }
            NamedTypeBody::Enum { symbols, .. } => json!(symbols.first()?),
            NamedTypeBody::Fixed { size } if *size > MAX_FIXED_BYTES => return None,
            NamedTypeBody::Fixed { size } => json!("0".repeat(*size)),
        },
    })
}
