//! Generates a sample value for an Avro schema, in the human-readable JSON form.

use super::logical_type::{LogicalType, TimeKind};
use super::{NamedTypeBody, Schema, TypeKind, TypeNode};
use crate::sample_budget::SampleBudget;
use serde_json::{Value as Json, json};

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
        LogicalType::Time {
            kind: TimeKind::TimeOfDay,
            ..
        } => Some(json!("12:00:00")),
        LogicalType::Time {
            kind: TimeKind::Instant,
            ..
        } => Some(json!("2025-01-01T12:00:00Z")),
        LogicalType::Time {
            kind: TimeKind::Local,
            ..
        } => Some(json!("2025-01-01T12:00:00")),
        LogicalType::Decimal { .. } => Some(json!("0")),
        LogicalType::Uuid => Some(json!("00000000-0000-0000-0000-000000000000")),
    })
}

fn sample_plain(schema: &Schema, node: &TypeNode, budget: &mut SampleBudget) -> Option<Json> {
    let mut inner = |node| sample_node(schema, node, budget);
    Some(match &node.kind {
        TypeKind::Null => Json::Null,
        TypeKind::Boolean => json!(false),
        TypeKind::Int | TypeKind::Long => json!(0),
        TypeKind::Float | TypeKind::Double => json!(0.0),
        TypeKind::Bytes | TypeKind::String => json!(""),
        TypeKind::Array(item) => inner(item).into_iter().collect(),
        TypeKind::Map(value) => inner(value)
            .into_iter()
            .map(|value| ("key", value))
            .collect(),
        TypeKind::Union(branches) => branches
            .iter()
            .filter_map(inner)
            .find(|one| !one.is_null())
            .unwrap_or_default(),
        TypeKind::Named(index) => match &schema.names[*index].body {
            NamedTypeBody::Record { fields, .. } => fields
                .iter()
                .map_while(|field| Some((field.name.as_str(), inner(&field.node)?)))
                .collect(),
            NamedTypeBody::Enum { symbols, .. } => json!(symbols.first()?),
            NamedTypeBody::Fixed { size } => {
                json!((*size <= MAX_FIXED_BYTES).then(|| "0".repeat(*size))?)
            }
        },
    })
}
