//! Checks whether every value that the writer schema allows is valid under the reader schema.
//!
//! The check looks for a proof, and reports an incompatibility wherever it finds none. Each keyword of the reader must
//! follow from a [`Case`], which is what is known about the writer's values. If that fails and the writer has a union,
//! each of its branches is tried as a case of its own.
//!
//! There is one exception, as in Confluent Schema Registry: the reader may require a property that has a `default`.

mod array;
mod case;
mod classes;
mod combinations;
mod evaluated;
mod limits;
mod object;

use super::graph::{Graph, NodeId, text_size, value_size};
use super::patterns::Patterns;
use super::schema::Schema;
use super::types::Types;
use super::validate::Validator;
use crate::incompatibility::{Incompatibility, ReaderWriterLabels};
use crate::parsing::ValidationError;
use case::Case;
use classes::Classes;
use serde_json::Value as Json;
use std::collections::BTreeMap;

/// Maximum comparison depth. References allow a small schema to nest very deeply.
const MAX_DEPTH: usize = 150;
/// Maximum work of a check. A step is about one comparison of two keywords, and unions multiply their number.
const MAX_STEPS: u64 = 10_000_000;
/// The steps for comparing two subschemas, whose result stays in memory.
const STEPS_PER_COMPARISON: u64 = 20;
/// The steps for compiling a validator, for each unit of its size.
const STEPS_PER_COMPILED_UNIT: u64 = 10;
const MAX_DIFFERENCES: usize = 50;

pub(crate) fn find_incompatibilities(
    reader: &Schema,
    writer: &Schema,
    role_labels: ReaderWriterLabels,
) -> Vec<Incompatibility> {
    if reader.documents == writer.documents {
        return Vec::new();
    }

    compare(reader, writer, role_labels).unwrap_or_else(|reason| {
        vec![Incompatibility {
            reason: "TOO_LARGE_TO_COMPARE",
            path: "#/".to_owned(),
            description: format!("The schemas cannot be compared: {reason}"),
            detail: None,
        }]
    })
}

fn compare(
    reader: &Schema,
    writer: &Schema,
    role_labels: ReaderWriterLabels,
) -> Result<Vec<Incompatibility>, ValidationError> {
    let too_large =
        || ValidationError("they are nested too deeply or have too many combinations".to_owned());

    let mut graph = Graph::default();
    let reader = graph.add(reader)?;
    let writer = graph.add(writer)?;
    let classes = Classes::of(&graph).ok_or_else(too_large)?;

    let mut checker = CompatibilityChecker {
        graph: &graph,
        classes: &classes,
        patterns: Patterns::new(&graph),
        validators: BTreeMap::new(),
        results: BTreeMap::new(),
        provisional: Vec::new(),
        depth: 0,
        steps_left: MAX_STEPS,
        fills_defaults: true,
        is_probing: false,
        failures: 0,
        role_labels,
        incompatibilities: Vec::new(),
    };
    checker.check(reader, &Case::of(&graph, [writer]), "#/");

    if checker.steps_left == 0 {
        return Err(too_large());
    }
    assert_eq!(
        checker.failures == 0,
        checker.incompatibilities.is_empty(),
        "a failure should be reported"
    );
    Ok(checker.incompatibilities)
}

struct CompatibilityChecker<'a> {
    graph: &'a Graph,
    classes: &'a Classes,
    patterns: Patterns,
    validators: BTreeMap<NodeId, Option<Validator>>,

    results: BTreeMap<Comparison, Outcome>,
    /// The comparisons that hold if those in progress do, in the order in which they began.
    provisional: Vec<Comparison>,
    depth: usize,
    /// Once this is zero, the results mean nothing.
    steps_left: u64,

    /// Whether a `default` stands in for a missing property. It does not where a subschema is only tested.
    fills_defaults: bool,
    /// Whether failures are only counted, because there may be another proof.
    is_probing: bool,
    failures: u64,
    role_labels: ReaderWriterLabels,
    incompatibilities: Vec<Incompatibility>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Comparison {
    reader: NodeId,
    case: Case,
    fills_defaults: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Holds,
    Fails,
    /// The comparison fails, and its incompatibilities are reported.
    Reported,
}

impl CompatibilityChecker<'_> {
    /// Checks that `reader` accepts every value of `case`.
    fn check(&mut self, reader: NodeId, case: &Case, path: &str) {
        if !self.spend(1 + case.size() + text_size(path)) {
            self.failures += 1;
            return;
        }
        let is_unchanged = case.ids().any(|id| self.classes.are_same(id, reader));
        if is_unchanged || case.is_empty() || self.graph.node(reader).is_true() {
            return;
        }

        let comparison = Comparison {
            reader,
            case: case.clone(),
            fills_defaults: self.fills_defaults,
        };
        match self.results.get(&comparison) {
            Some(Outcome::Holds) => {}
            Some(Outcome::Reported) => self.failures += 1,
            Some(Outcome::Fails) if self.is_probing => self.failures += 1,
            Some(Outcome::Fails) | None => self.check_and_remember(comparison, path),
        }
    }

    fn check_and_remember(&mut self, comparison: Comparison, path: &str) {
        if self.depth == MAX_DEPTH {
            return self.add_incompatibility("TOO_LARGE_TO_COMPARE", path, "is nested too deeply");
        }
        self.spend(STEPS_PER_COMPARISON);

        // A recursive schema comes back to this comparison only for a part of the value, so it may be assumed to hold.
        let first_dependent = self.provisional.len();
        self.results.insert(comparison.clone(), Outcome::Holds);
        self.provisional.push(comparison.clone());

        let failures_before = self.failures;
        self.depth += 1;
        self.check_by_cases(comparison.reader, &comparison.case, path);
        self.depth -= 1;
        if self.failures == failures_before {
            return;
        }

        for dependent in self.provisional.drain(first_dependent..) {
            self.results.remove(&dependent);
        }
        let outcome = if self.is_probing {
            Outcome::Fails
        } else {
            Outcome::Reported
        };
        self.results.insert(comparison, outcome);
    }

    fn check_by_cases(&mut self, reader: NodeId, case: &Case, path: &str) {
        if let Some(values) = case.values(self.graph) {
            return self.check_values(reader, case, values, path);
        }

        let Some(union) = self.union_to_split(reader, case) else {
            return self.check_keywords(reader, case, path);
        };
        if self.probe(|checker| checker.check_keywords(reader, case, path)) {
            return;
        }

        let failures_before = self.failures;
        for branch in 0..union.branches(self.graph).len() {
            self.check(reader, &case.with_branch(self.graph, union, branch), path);
            if self.failures > failures_before {
                return;
            }
        }
    }

    fn check_keywords(&mut self, reader: NodeId, case: &Case, path: &str) {
        let node = self.graph.node(reader);

        let rejected = case.types().without(node.types);
        if rejected == Types::FRACTION && node.types.contains(Types::INTEGER) {
            return self.add_incompatibility("TYPE_NARROWED", path, "has a narrower type");
        }
        if rejected != Types::NONE {
            return self.add_incompatibility("TYPE_CHANGED", path, "has a different type");
        }
        if node.values().is_some() {
            return self.add_incompatibility(
                "TYPE_CHANGED",
                path,
                "allows only the values of an enum or const",
            );
        }

        self.check_limits(node, case, path);
        if case.types().contains(Types::OBJECT) {
            self.check_object(reader, &case.of_types(Types::OBJECT), path);
        }
        if case.types().contains(Types::ARRAY) {
            self.check_array(reader, &case.of_types(Types::ARRAY), path);
        }
        self.check_combinations(node, case, path);
    }

    /// Checks a case that has no other values than `values`, by validating each.
    fn check_values(&mut self, reader: NodeId, case: &Case, values: &[Json], path: &str) {
        let mut lost = values.iter().filter(|value| {
            case.types().contains(Types::of(value))
                && self.accepts(reader, value) != Some(true)
                && case.ids().all(|id| self.accepts(id, value) != Some(false))
        });
        let Some(lost) = lost.next() else {
            return;
        };

        let reason = match self.graph.node(reader).values() {
            Some(kept) if self.accepts_all(case, kept) => "ENUM_ARRAY_NARROWED",
            Some(_) => "ENUM_ARRAY_CHANGED",
            None => "TYPE_CHANGED",
        };
        self.add_incompatibility(reason, path, &format!("rejects the value {lost}"));
    }

    fn accepts_all(&mut self, case: &Case, values: &[Json]) -> bool {
        values
            .iter()
            .all(|value| case.ids().all(|id| self.accepts(id, value) == Some(true)))
    }

    /// Returns whether a subschema accepts a value, or `None` if that is unknown.
    fn accepts(&mut self, id: NodeId, value: &Json) -> Option<bool> {
        if !self.spend(value_size(value)) {
            return None;
        }

        let validator = match self.validators.remove(&id) {
            Some(known) => known,
            None => self.compile(id),
        };

        // A validation that stops early spends all the steps that it is given, so it gets only a share.
        let share = self.steps_left.min(MAX_STEPS / 100);
        let mut unspent = share;
        let is_valid = validator
            .as_ref()
            .and_then(|validator| validator.is_valid(value, &mut unspent).ok());
        self.spend(share - unspent);

        self.validators.insert(id, validator);
        is_valid
    }

    fn compile(&mut self, id: NodeId) -> Option<Validator> {
        let validator = Validator::for_node(self.graph, id, &mut self.patterns).ok();

        // A failure may have looked at the whole graph.
        let size = validator
            .as_ref()
            .map_or(self.graph.nodes().len() as u64, |validator| validator.size);
        self.spend(STEPS_PER_COMPILED_UNIT * size);
        validator
    }

    /// Returns whether `checks` find no incompatibility, without reporting any.
    fn probe(&mut self, checks: impl FnOnce(&mut Self)) -> bool {
        let failures_before = self.failures;
        let was_probing = std::mem::replace(&mut self.is_probing, true);

        checks(self);

        self.is_probing = was_probing;
        std::mem::replace(&mut self.failures, failures_before) == failures_before
    }

    /// Returns whether `reader` accepts every value of `case`, without reporting anything.
    fn holds(&mut self, reader: NodeId, case: &Case) -> bool {
        self.probe(|checker| checker.check(reader, case, ""))
    }

    /// Like [`Self::holds`], for a subschema that is tested on the value as it was written.
    fn holds_without_defaults(&mut self, reader: NodeId, case: &Case) -> bool {
        let filled_defaults = std::mem::replace(&mut self.fills_defaults, false);
        let holds = self.holds(reader, case);

        self.fills_defaults = filled_defaults;
        holds
    }

    /// Subtracts work from the budget, and returns whether any is left.
    fn spend(&mut self, steps: u64) -> bool {
        self.steps_left = self.steps_left.saturating_sub(steps);
        self.steps_left > 0
    }

    fn add_incompatibility(&mut self, reason: &'static str, path: &str, detail: &str) {
        self.add_described(reason, path, |ReaderWriterLabels { reader, writer }| {
            let is_comparative = [
                "has more ",
                "has a narrower ",
                "has fewer ",
                "excludes more ",
            ]
            .iter()
            .any(|start| detail.starts_with(start));

            if is_comparative {
                format!("The {reader} schema {detail} at path '{path}' than the {writer} schema")
            } else {
                format!("The {reader} schema {detail} at path '{path}', unlike the {writer} schema")
            }
        });
    }

    /// Reports a keyword that has changed in a way that may or may not be compatible.
    fn add_unproven(&mut self, keyword: &str, path: &str) {
        let path = child_path(path, keyword);

        self.add_described("KEYWORD_CHANGED", &path, |ReaderWriterLabels { reader, writer }| {
            format!(
                "The keyword '{keyword}' at path '{path}' of the {reader} schema may reject values that the {writer} \
                 schema allows"
            )
        });
    }

    fn add_described(
        &mut self,
        reason: &'static str,
        path: &str,
        describe: impl FnOnce(ReaderWriterLabels) -> String,
    ) {
        self.failures += 1;
        if self.is_probing || self.incompatibilities.len() == MAX_DIFFERENCES {
            return;
        }

        self.incompatibilities.push(Incompatibility {
            reason,
            path: path.to_owned(),
            description: describe(self.role_labels),
            detail: None,
        });
    }
}

fn child_path(path: &str, part: impl std::fmt::Display) -> String {
    format!("{}/{part}", path.trim_end_matches('/'))
}

fn nested_path(path: &str, keyword: &str, name: impl std::fmt::Display) -> String {
    child_path(&child_path(path, keyword), name)
}

#[cfg(test)]
mod generated_tests;
#[cfg(test)]
mod tests;
