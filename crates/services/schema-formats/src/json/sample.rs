//! Generates a sample value for a JSON Schema.

use super::schema::Schema;
use crate::sample_budget::SampleBudget;
use serde_json::{Map, Value as Json, json};

pub(crate) fn sample(schema: &Schema, budget: &mut SampleBudget) -> Option<Json> {
    sample_node(schema, schema.resolve_reference(0, "#")?, budget)
}

/// Generates a value for `node`, which is part of the document with the index `document`.
fn sample_node(
    schema: &Schema,
    (document, node): (usize, &Json),
    budget: &mut SampleBudget,
) -> Option<Json> {
    // The node's address identifies it, so that the budget detects a schema that contains itself.
    budget.generate(format!("{node:p}"), |budget| {
        if let Some(reference) = node["$ref"].as_str() {
            return sample_node(
                schema,
                schema.resolve_reference(document, reference)?,
                budget,
            );
        }

        if let Some(value) = suggested_value(node) {
            return Some(value.clone());
        }

        Some(sample_by_type(schema, document, node, budget))
    })
}

/// Generates a value of the node's type. Properties and items without a sample are left out. A node without a type
/// gets the first non-null sample of its branches.
fn sample_by_type(
    schema: &Schema,
    document: usize,
    node: &Json,
    budget: &mut SampleBudget,
) -> Json {
    let mut sample_child = |child| sample_node(schema, (document, child), budget);

    match sampled_type(node) {
        Some("object") => {
            let mut object = Map::new();
            for (name, property) in node["properties"].as_object().into_iter().flatten() {
                if let Some(value) = sample_child(property) {
                    object.insert(name.clone(), value);
                }
            }
            Json::Object(object)
        }
        Some("array") => match node.get("items").and_then(sample_child) {
            Some(item) => json!([item]),
            None => json!([]),
        },
        Some("string") => json!(""),
        Some("integer" | "number") => node.get("minimum").cloned().unwrap_or(json!(0)),
        Some("boolean") => json!(false),
        _ => {
            let mut samples = branches(node).filter_map(sample_child);
            samples.find(|sample| !sample.is_null()).unwrap_or_default()
        }
    }
}

/// Returns the first non-null value that the schema itself gives.
fn suggested_value(node: &Json) -> Option<&Json> {
    let given = [
        &node["const"],
        &node["examples"][0],
        &node["default"],
        &node["enum"][0],
    ];
    given.into_iter().find(|value| !value.is_null())
}

/// Returns the schema's first type other than `null`. Without one, a schema that has properties is an object.
fn sampled_type(node: &Json) -> Option<&str> {
    let types = match &node["type"] {
        Json::Array(types) => types.as_slice(),
        single => std::slice::from_ref(single),
    };

    let declared = types
        .iter()
        .filter_map(Json::as_str)
        .find(|kind| *kind != "null");
    if declared.is_none() && node.get("properties").is_some() {
        return Some("object");
    }
    declared
}

/// Returns the subschemas of `oneOf`, `anyOf` and `allOf`.
fn branches(node: &Json) -> impl Iterator<Item = &Json> {
    ["oneOf", "anyOf", "allOf"]
        .into_iter()
        .filter_map(|keyword| node[keyword].as_array())
        .flatten()
}
