//! The keyword that limits the work of a validation.
//!
//! Every subschema starts with a step, which pays for it. Once the budget is spent, every step fails, so the validation
//! ends quickly, and its result is discarded.

use super::{Unchecked, evaluated_subschemas};
use crate::json::graph::{Graph, NodeId, text_size, value_size};
use crate::json::patterns::Patterns;
use serde_json::Value as Json;
use std::cell::RefCell;

/// The units of [`value_size`] that one step scans.
const SIZE_PER_STEP: u64 = 16;

thread_local! {
    /// The steps that remain for this thread's validation, or why it has stopped. The library passes no state of ours
    /// to a keyword, and threads share a validator.
    static BUDGET: RefCell<Result<u64, Unchecked>> = const { RefCell::new(Ok(0)) };
}

/// Runs a validation, and subtracts its steps from `steps_left`. Fails if a step has stopped it.
pub(super) fn metered<T>(
    steps_left: &mut u64,
    validation: impl FnOnce() -> T,
) -> Result<T, Unchecked> {
    BUDGET.set(Ok(*steps_left));
    let result = validation();

    let remaining = BUDGET.replace(Ok(0));
    *steps_left = *remaining.as_ref().unwrap_or(&0);
    remaining.map(|_| result)
}

/// The keyword that pays for applying one subschema.
#[derive(Clone)]
pub(super) struct Step {
    /// The size of the subschema's own lists that each value is compared with.
    own_size: u64,
    /// How often the subschema may scan the value's text, names or items.
    scans: u64,
    compares_items: bool,
    /// A pattern that cannot be compiled makes only those values fail that it would apply to.
    unsupported_string_pattern: Option<String>,
    unsupported_name_pattern: Option<String>,
}

impl Step {
    /// Creates the step for a node, and removes the unsupported patterns from its `schema`.
    pub(super) fn new(
        graph: &Graph,
        id: NodeId,
        schema: &mut Json,
        patterns: &mut Patterns,
    ) -> Step {
        let node = graph.node(id);

        let string_pattern = node.assertions.get("pattern").and_then(Json::as_str);
        let unsupported_string_pattern =
            string_pattern.filter(|pattern| !patterns.is_supported(pattern));
        let name_patterns = node.named("patternProperties");
        let unsupported_name_pattern = name_patterns
            .keys()
            .find(|pattern| !patterns.is_supported(pattern));

        if let Json::Object(schema) = schema {
            schema.retain(|keyword, _| match keyword.as_str() {
                "pattern" => unsupported_string_pattern.is_none(),
                "patternProperties" => unsupported_name_pattern.is_none(),
                _ => true,
            });
        }

        // The library looks up a value in a list of only strings by its hash.
        let scanned_values = node
            .values()
            .filter(|values| !values.iter().all(Json::is_string));
        let lists =
            ["required", "dependentRequired", "dependentSchemas"].map(|keyword| &schema[keyword]);

        Step {
            own_size: scanned_values
                .into_iter()
                .flatten()
                .chain(lists)
                .map(value_size)
                .sum(),
            scans: evaluated_subschemas(graph, id).saturating_add(1 + name_patterns.len() as u64),
            compares_items: node.assertions.contains_key("uniqueItems"),
            unsupported_string_pattern: unsupported_string_pattern.map(str::to_owned),
            unsupported_name_pattern: unsupported_name_pattern.cloned(),
        }
    }

    /// Returns the steps that remain after the subschema is applied to `value`.
    fn pay(&self, steps_left: u64, value: &Json) -> Result<u64, Unchecked> {
        let unsupported_pattern = match value {
            Json::String(_) => self.unsupported_string_pattern.as_ref(),
            Json::Object(entries) if !entries.is_empty() => self.unsupported_name_pattern.as_ref(),
            _ => None,
        };
        if let Some(pattern) = unsupported_pattern {
            return Err(Unchecked::Pattern(Json::from(pattern.as_str()).to_string()));
        }

        let scanned = match value {
            Json::Array(_) if self.compares_items => value_size(value),
            Json::Array(items) => items.len() as u64,
            Json::Object(entries) => entries.keys().map(|name| 1 + text_size(name)).sum(),
            Json::String(text) => text_size(text),
            Json::Null | Json::Bool(_) | Json::Number(_) => 0,
        };
        let size = self.own_size + self.scans * (1 + scanned);

        steps_left
            .checked_sub(1 + size / SIZE_PER_STEP)
            .ok_or(Unchecked::TooManySteps)
    }
}

impl<'i> jsonschema::Keyword<'i> for Step {
    fn validate(&self, value: &'i Json) -> Result<(), jsonschema::ValidationError<'i>> {
        if self.is_valid(value) {
            Ok(())
        } else {
            Err(jsonschema::ValidationError::custom(
                "validation has stopped",
            ))
        }
    }

    fn is_valid(&self, value: &'i Json) -> bool {
        BUDGET.with_borrow_mut(|budget| {
            if let Ok(steps_left) = *budget {
                *budget = self.pay(steps_left, value);
            }
            budget.is_ok()
        })
    }
}
