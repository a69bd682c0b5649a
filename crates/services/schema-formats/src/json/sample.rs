//! Generates a sample value for a JSON Schema.

use super::Schema;
use crate::sample_budget::SampleBudget;
use serde_json::{Value as Json, json};

pub(crate) fn sample(schema: &Schema, budget: &mut SampleBudget) -> Option<Json> {
    sample_node(schema, schema.resolve_reference(0, "#")?, budget)
}

/// Generates a value for `node`, which is part of the document with the index `document`.
fn sample_node(
    schema: &Schema,
    (document, node): (usize, &Json),
    budget: &mut SampleBudget,
) -> Option<Json> {
    budget.generate(format!("{node:p}"), |budget| {
        if let Some(reference) = node["$ref"].as_str() {
            return sample_node(
                schema,
                schema.resolve_reference(document, reference)?,
                budget,
            );
        }
        let given = [
            &node["const"],
            &node["examples"][0],
            &node["default"],
            &node["enum"][0],
        ];
        if let Some(value) = given.into_iter().find(|value| !value.is_null()) {
            return Some(value.clone());
        }
        let mut inner = |node| sample_node(schema, (document, node), budget);
        let types = node["type"]
            .as_array()
            .map_or(std::slice::from_ref(&node["type"]), Vec::as_slice);
        let kind = types
            .iter()
            .filter_map(Json::as_str)
            .find(|kind| *kind != "null");
        Some(match kind.or(node.get("properties").map(|_| "object")) {
            Some("object") => {
                let properties = node["properties"].as_object().into_iter().flatten();
                properties
                    .filter_map(|(name, property)| Some((name.as_str(), inner(property)?)))
                    .collect()
            }
            Some("array") => node.get("items").and_then(inner).into_iter().collect(),
            Some("string") => json!(""),
            Some("integer" | "number") => node.get("minimum").cloned().unwrap_or(json!(0)),
            Some("boolean") => json!(false),
            _ => {
                let branches = ["oneOf", "anyOf", "allOf"]
                    .into_iter()
                    .filter_map(|name| node[name].as_array());
                branches
                    .flatten()
                    .filter_map(inner)
                    .find(|one| !one.is_null())
                    .unwrap_or_default()
            }
        })
    })
}
