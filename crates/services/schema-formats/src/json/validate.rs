//! Validates a value with the `jsonschema` crate, within a limit on work.
//!
//! Users supply both schemas and values, and the library has no such limit. It therefore gets each subschema as
//! `allOf: [STEP, SUBSCHEMA]`, where the step is a keyword of ours.
//!
//! The library gets a [`Graph`], which has no `format` and no reference to anything outside it.

mod steps;

use super::draft::IN_PLACE_APPLICATORS;
use super::graph::{Graph, NodeId, value_size};
use super::patterns::Patterns;
use super::schema::Schema;
use super::types::Types;
use crate::parsing::ValidationError;
use jsonschema::error::ValidationErrorKind;
use serde_json::{Map, Value as Json, json};
use std::collections::BTreeSet;
use steps::{Step, metered};

/// Maximum number of steps for one value. A step applies one subschema to one small part of the value.
const MAX_STEPS: u64 = 5_000_000;
/// Maximum number of subschemas on the stack: the depth of a value times that of the combinations in its schema.
const MAX_NESTING: usize = 256;
/// Maximum number of subschemas that all `unevaluatedProperties` and `unevaluatedItems` look into. The library compiles
/// them again for each of these keywords.
const MAX_EVALUATED_SUBSCHEMAS: u64 = 100_000;
const STEP_KEYWORD: &str = "thalweg:step";
const MISMATCH_KEYWORD: &str = "thalweg:mismatch";

/// The reason why it is unknown whether a value is valid.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum Unchecked {
    #[error("the schema cannot be applied: {0}")]
    Unusable(String),
    #[error("validation exceeded the limit on steps; simplify the schema or split the value")]
    TooManySteps,
    #[error("the value is nested more than {0} levels deep, which is the limit for this schema")]
    TooDeep(usize),
    #[error(
        "the schema's pattern {0} is invalid or too large, or has a lookaround or a backreference"
    )]
    Pattern(String),
}

/// A compiled subschema.
#[derive(Debug)]
pub(super) struct Validator {
    compiled: jsonschema::Validator,
    max_value_depth: usize,
    /// The size of the compiled schema, in units of [`value_size`].
    pub(super) size: u64,
}

impl Validator {
    pub(super) fn for_schema(schema: &Schema) -> Result<Validator, Unchecked> {
        let mut graph = Graph::default();
        let root = graph
            .add(schema)
            .map_err(|error| Unchecked::Unusable(error.0))?;

        Validator::for_node(&graph, root, &mut Patterns::new(&graph))
    }

    pub(super) fn for_node(
        graph: &Graph,
        root: NodeId,
        patterns: &mut Patterns,
    ) -> Result<Validator, Unchecked> {
        let mut definitions = Map::new();
        let mut steps = Vec::new();
        let mut in_place_depth = 1;
        let mut evaluated: u64 = 0;

        for id in reachable(graph, root) {
            let mut schema = graph
                .node(id)
                .to_json(|keyword, child| subschema(graph, keyword, child));
            wrap_unions(graph, id, &mut schema);
            let step = Step::new(graph, id, &mut schema, patterns);
            definitions.insert(
                id.0.to_string(),
                json!({"allOf": [{STEP_KEYWORD: steps.len()}, schema]}),
            );
            steps.push(step);

            in_place_depth = in_place_depth.max(graph.in_place_size(id).depth);
            evaluated = evaluated.saturating_add(evaluated_subschemas(graph, id));
        }
        if evaluated > MAX_EVALUATED_SUBSCHEMAS {
            return Err(Unchecked::Unusable(format!(
                "unevaluatedProperties and unevaluatedItems depend on more than {MAX_EVALUATED_SUBSCHEMAS} subschemas"
            )));
        }

        let mut document = reference(root);
        document["$defs"] = Json::Object(definitions);
        let options = patterns
            .options()
            .with_keyword(STEP_KEYWORD, move |_, index, _| {
                let index = index.as_u64().expect("the value of a step is its index");
                Ok(Box::new(steps[index as usize].clone()))
            });
        let options = options.with_keyword(MISMATCH_KEYWORD, |_, message, _| {
            Ok(Box::new(Mismatch(
                message.as_str().unwrap_or_default().to_owned(),
            )))
        });

        Ok(Validator {
            compiled: options
                .build(&document)
                .map_err(|error| Unchecked::Unusable(error.to_string()))?,
            max_value_depth: MAX_NESTING / in_place_depth,
            size: value_size(&document),
        })
    }

    /// Validates a value. The error has the path of the invalid part, but not its content.
    pub(super) fn validate(&self, value: &Json) -> Result<(), ValidationError> {
        let mut steps_left = MAX_STEPS;
        if self.is_valid(value, &mut steps_left)? {
            return Ok(());
        }

        let mut steps_left = MAX_STEPS;
        let reason = match metered(&mut steps_left, || self.compiled.validate(value)) {
            Ok(Err(error)) => describe(&error),
            Ok(Ok(())) | Err(_) => "the value is invalid, and too large to say where".to_owned(),
        };
        Err(ValidationError(reason))
    }

    /// Returns whether a value is valid, and subtracts the work from `steps_left`.
    pub(super) fn is_valid(&self, value: &Json, steps_left: &mut u64) -> Result<bool, Unchecked> {
        if is_deeper_than(value, self.max_value_depth) {
            return Err(Unchecked::TooDeep(self.max_value_depth));
        }

        metered(steps_left, || self.compiled.is_valid(value))
    }
}

impl From<Unchecked> for ValidationError {
    fn from(reason: Unchecked) -> ValidationError {
        ValidationError(reason.to_string())
    }
}

fn reachable(graph: &Graph, root: NodeId) -> BTreeSet<NodeId> {
    let mut found = BTreeSet::from([root]);
    let mut pending = vec![root];

    while let Some(id) = pending.pop() {
        pending.extend(
            graph
                .node(id)
                .children()
                .filter(|child| found.insert(*child)),
        );
    }
    found
}

/// Returns the text for a subschema of `keyword`.
fn subschema(graph: &Graph, keyword: &str, id: NodeId) -> Json {
    // The library explains `additionalProperties: false` better than a reference to `false`.
    if graph.node(id).is_false() && !IN_PLACE_APPLICATORS.contains(&keyword) {
        return Json::Bool(false);
    }

    reference(id)
}

/// Moves a node's `anyOf` and `oneOf` into conditions. To explain a union, the library would collect the errors of all
/// its branches, each with a copy of the value.
fn wrap_unions(graph: &Graph, id: NodeId, schema: &mut Json) {
    for (keyword, message) in [
        ("anyOf", "matches no subschema of anyOf"),
        ("oneOf", "matches no subschema of oneOf, or more than one"),
    ] {
        let Some(branches) = schema
            .as_object_mut()
            .and_then(|schema| schema.shift_remove(keyword))
        else {
            continue;
        };

        // If the union only makes a subschema nullable, that subschema explains the mismatch.
        let mut explanations = vec![json!({MISMATCH_KEYWORD: message})];
        let is_not_null = |branch: &&NodeId| graph.node(**branch).types != Types::NULL;
        if let [only] = Vec::from_iter(graph.node(id).list(keyword).iter().filter(is_not_null))[..]
        {
            explanations.insert(0, reference(*only));
        }

        let mut parts = schema["allOf"].as_array().cloned().unwrap_or_default();
        parts.push(json!({"if": {keyword: branches}, "else": {"allOf": explanations}}));
        schema["allOf"] = Json::Array(parts);
    }
}

fn reference(id: NodeId) -> Json {
    json!({"$ref": format!("#/$defs/{}", id.0)})
}

/// Returns the number of subschemas that a node looks into to find the unevaluated parts of a value.
fn evaluated_subschemas(graph: &Graph, id: NodeId) -> u64 {
    let node = graph.node(id);

    match node
        .one("unevaluatedProperties")
        .or(node.one("unevaluatedItems"))
    {
        Some(_) => graph.in_place_size(id).expanded,
        None => 0,
    }
}

fn is_deeper_than(value: &Json, levels: usize) -> bool {
    let is_too_deep = |part| levels == 0 || is_deeper_than(part, levels - 1);

    match value {
        Json::Array(items) => items.iter().any(is_too_deep),
        Json::Object(entries) => entries.values().any(is_too_deep),
        Json::Null | Json::Bool(_) | Json::Number(_) | Json::String(_) => false,
    }
}

/// Describes an error by the path of the invalid part.
fn describe(error: &jsonschema::ValidationError<'_>) -> String {
    let path = error.instance_path().as_str();
    let part = if path.is_empty() { "the value" } else { path };

    match error.kind() {
        ValidationErrorKind::Not { .. } => format!("{part} matches the schema excluded by `not`"),
        ValidationErrorKind::Custom { message, .. } => format!("{part} {message}"),
        _ => match error.masked_with(part).to_string() {
            message if message.contains(path) => message,
            message => format!("{path}: {message}"),
        },
    }
}

/// The keyword that rejects every value with a message.
struct Mismatch(String);

impl<'i> jsonschema::Keyword<'i> for Mismatch {
    fn validate(&self, _: &'i Json) -> Result<(), jsonschema::ValidationError<'i>> {
        Err(jsonschema::ValidationError::custom(self.0.clone()))
    }

    fn is_valid(&self, _: &'i Json) -> bool {
        false
    }
}

#[cfg(test)]
mod tests;
