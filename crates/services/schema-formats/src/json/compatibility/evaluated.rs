//! Finds the properties that a subschema evaluates, to which its `unevaluatedProperties` does not apply.

use super::CompatibilityChecker;
use super::classes::Class;
use crate::json::graph::{Node, NodeId};
use std::collections::BTreeSet;

/// The properties that a subschema and those nested in it evaluate.
#[derive(Default)]
pub(super) struct Evaluated<'a> {
    pub(super) names: BTreeSet<&'a str>,
    pub(super) patterns: BTreeSet<&'a str>,
    pub(super) has_all_names: bool,
    /// The conditional subschemas whose properties are not included.
    pub(super) skipped: BTreeSet<Conditional<'a>>,
}

/// A subschema that evaluates properties only in some values. Two equal ones evaluate the same properties of a value.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Conditional<'a> {
    /// A branch of `anyOf` or `oneOf`, or the subschema of `if`, which counts if the value matches it.
    Matched(Class),
    Then {
        condition: Class,
        branch: Class,
    },
    Else {
        condition: Class,
        branch: Class,
    },
    Dependent {
        name: &'a str,
        schema: Class,
    },
}

impl<'a> CompatibilityChecker<'a> {
    /// Returns what a subschema evaluates in every valid value.
    pub(super) fn always_evaluated(&mut self, id: NodeId) -> Evaluated<'a> {
        self.evaluated(id, |_| true)
    }

    /// Returns what a subschema may evaluate, apart from what the conditional subschemas in `skipped` do.
    pub(super) fn possibly_evaluated(
        &mut self,
        id: NodeId,
        skipped: &BTreeSet<Conditional<'a>>,
    ) -> Evaluated<'a> {
        self.evaluated(id, |conditional| skipped.contains(conditional))
    }

    fn evaluated(
        &mut self,
        root: NodeId,
        is_skipped: impl Fn(&Conditional<'a>) -> bool,
    ) -> Evaluated<'a> {
        let mut evaluated = Evaluated::default();
        let mut seen = BTreeSet::new();
        let mut pending = vec![root];

        while let Some(id) = pending.pop() {
            if !seen.insert(id) {
                continue;
            }
            let node = self.graph.node(id);
            if !self.spend(1 + node.children().count() as u64) {
                break;
            }

            evaluated
                .names
                .extend(node.named("properties").keys().map(String::as_str));
            evaluated
                .patterns
                .extend(node.named("patternProperties").keys().map(String::as_str));
            evaluated.has_all_names |= node.one("additionalProperties").is_some()
                || (id != root && node.one("unevaluatedProperties").is_some());

            pending.extend(node.list("allOf"));
            for (conditional, id) in self.conditionals(node) {
                if is_skipped(&conditional) {
                    evaluated.skipped.insert(conditional);
                } else {
                    pending.push(id);
                }
            }
        }

        evaluated
    }

    fn conditionals(&self, node: &'a Node) -> Vec<(Conditional<'a>, NodeId)> {
        let class = |id| self.classes.class(id);
        let mut found = Vec::new();

        let branches = node.list("anyOf").iter().chain(node.list("oneOf")).copied();
        for id in branches.chain(node.one("if")) {
            found.push((Conditional::Matched(class(id)), id));
        }

        if let Some(condition) = node.one("if").map(class) {
            if let Some(id) = node.one("then") {
                found.push((
                    Conditional::Then {
                        condition,
                        branch: class(id),
                    },
                    id,
                ));
            }
            if let Some(id) = node.one("else") {
                found.push((
                    Conditional::Else {
                        condition,
                        branch: class(id),
                    },
                    id,
                ));
            }
        }

        for (name, id) in node.named("dependentSchemas") {
            found.push((
                Conditional::Dependent {
                    name,
                    schema: class(*id),
                },
                *id,
            ));
        }
        found
    }
}
