//! Generates a sample value for an Avro schema, in the human-readable JSON form.

use super::logical_type::{LogicalType, TimeKind};
use super::schema::{NamedTypeBody, Schema, TypeKind, TypeNode};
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

/// Generates a value of a type that has no logical type. Returns `None` if the type has no sample. A child without a
/// sample is left out, which leaves an array or map empty and a union null.
fn sample_plain(schema: &Schema, node: &TypeNode, budget: &mut SampleBudget) -> Option<Json> {
    Some(match &node.kind {
        TypeKind::Null => Json::Null,
        TypeKind::Boolean => json!(false),
        TypeKind::Int | TypeKind::Long => json!(0),
        TypeKind::Float | TypeKind::Double => json!(0.0),
        TypeKind::Bytes | TypeKind::String => json!(""),
        TypeKind::Array(item_type) => match sample_node(schema, item_type, budget) {
            Some(item) => json!([item]),
            None => json!([]),
        },
        TypeKind::Map(value_type) => match sample_node(schema, value_type, budget) {
            Some(value) => json!({"key": value}),
            None => json!({}),
        },
        TypeKind::Union(branches) => sample_union(schema, branches, budget),
        TypeKind::Named(index) => sample_named(schema, &schema.names[*index].body, budget)?,
    })
}

/// Returns the first sample of a branch that is not null, or else null.
fn sample_union(schema: &Schema, branches: &[TypeNode], budget: &mut SampleBudget) -> Json {
    for branch in branches {
        if let Some(sample) = sample_node(schema, branch, budget)
            && !sample.is_null()
        {
            return sample;
        }
    }
    Json::Null
}

/// Generates a record, enum or fixed value. A record ends before its first field that has no sample.
fn sample_named(schema: &Schema, body: &NamedTypeBody, budget: &mut SampleBudget) -> Option<Json> {
    match body {
        NamedTypeBody::Record { fields, .. } => {
            let mut record = Map::new();
            for field in fields {
                let Some(value) = sample_node(schema, &field.node, budget) else {
                    break;
                };
                record.insert(field.name.clone(), value);
            }
            Some(Json::Object(record))
        }
        NamedTypeBody::Enum { symbols, .. } => symbols.first().map(|symbol| json!(symbol)),
        NamedTypeBody::Fixed { size } if *size > MAX_FIXED_BYTES => None,
        NamedTypeBody::Fixed { size } => Some(json!("0".repeat(*size))),
    }
}
