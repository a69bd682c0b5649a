//! Compatibility of the keywords that apply subschemas to the same value: `allOf`, `anyOf`, `oneOf`, `not` and `if`.

use super::case::{Case, Union};
use super::classes::Class;
use super::{CompatibilityChecker, child_path, nested_path};
use crate::json::graph::{Node, NodeId};
use crate::json::types::Types;
use jsonschema::json::cmp::equal;
use std::collections::BTreeSet;

/// Maximum number of nested properties and unions that are searched for a difference between two cases.
const MAX_DISJOINT_DEPTH: usize = 4;

impl CompatibilityChecker<'_> {
    pub(super) fn check_combinations(&mut self, reader: &Node, case: &Case, path: &str) {
        self.check_all_of(reader.list("allOf"), case, path);
        for keyword in ["anyOf", "oneOf"] {
            self.check_union(keyword, reader.list(keyword), case, path);
        }

        if let Some(excluded) = reader.one("not") {
            self.check_not(excluded, case, path);
        }
        if let Some(condition) = reader.one("if") {
            self.check_condition(reader, condition, case, path);
        }
    }

    /// Returns the writer's union that most resembles one of the reader.
    pub(super) fn union_to_split(&mut self, reader: NodeId, case: &Case) -> Option<Union> {
        let graph = self.graph;
        let node = graph.node(reader);
        let own = self.class_set(node.list("anyOf").iter().chain(node.list("oneOf")));

        case.open_unions(graph).max_by_key(|union| {
            self.class_set(union.branches(graph))
                .intersection(&own)
                .count()
        })
    }

    fn class_set<'i>(&mut self, ids: impl IntoIterator<Item = &'i NodeId>) -> BTreeSet<Class> {
        let classes: Vec<Class> = ids.into_iter().map(|id| self.classes.class(*id)).collect();

        self.spend(classes.len() as u64 / 4);
        BTreeSet::from_iter(classes)
    }

    fn check_all_of(&mut self, parts: &[NodeId], case: &Case, path: &str) {
        let failures_before = self.failures;
        for (index, part) in parts.iter().enumerate() {
            self.check(*part, case, &nested_path(path, "allOf", index));
        }

        let old_count = case
            .nodes(self.graph)
            .map(|node| node.list("allOf").len())
            .max();
        if self.failures > failures_before
            && old_count.is_some_and(|old| (1..parts.len()).contains(&old))
        {
            self.add_incompatibility("PRODUCT_TYPE_EXTENDED", path, "has more allOf constraints");
        }
    }

    /// Checks that the values of each type match one branch, and for `oneOf`, no other.
    fn check_union(&mut self, keyword: &str, branches: &[NodeId], case: &Case, path: &str) {
        if branches.is_empty() || self.has_same_union(keyword, branches, case) {
            return;
        }

        for types in case.types().each() {
            let case = case.of_types(types);
            let found = self.find_branch(branches, &case);
            let Some(index) =
                found.or_else(|| self.explain_missing_branch(keyword, branches, &case, path))
            else {
                return;
            };

            if keyword == "oneOf" && !self.matches_no_other(branches, index, &case) {
                return self.add_unproven(keyword, path);
            }
        }
    }

    fn has_same_union(&self, keyword: &str, branches: &[NodeId], case: &Case) -> bool {
        let classes = self.classes;

        case.nodes(self.graph).any(|node| {
            let written = node.list(keyword);
            written.len() == branches.len()
                && std::iter::zip(written, branches)
                    .all(|(one, other)| classes.are_same(*one, *other))
        })
    }

    /// Returns the index of a branch that accepts every value of `case`.
    fn find_branch(&mut self, branches: &[NodeId], case: &Case) -> Option<usize> {
        self.spend(branches.len() as u64 / 4);

        let written: BTreeSet<Class> = case.ids().map(|id| self.classes.class(id)).collect();
        let unchanged = branches
            .iter()
            .position(|branch| written.contains(&self.classes.class(*branch)));

        // It is much cheaper to rule a branch out than to compare it.
        unchanged.or_else(|| {
            branches
                .iter()
                .position(|branch| !self.rejects_all(*branch, case) && self.holds(*branch, case))
        })
    }

    fn matches_no_other(&mut self, branches: &[NodeId], matched: usize, case: &Case) -> bool {
        let excluded = self.class_set(&case.excluded(self.graph));

        branches.iter().enumerate().all(|(index, branch)| {
            index == matched
                || excluded.contains(&self.classes.class(*branch))
                || self.rejects_all(*branch, case)
        })
    }

    /// Reports that no branch accepts all values. If only one branch accepts any, reports what it rejects.
    ///
    /// Returns that branch if it fails only through a comparison that is in progress, and so reports the cause itself.
    fn explain_missing_branch(
        &mut self,
        keyword: &str,
        branches: &[NodeId],
        case: &Case,
        path: &str,
    ) -> Option<usize> {
        if self.is_probing {
            self.failures += 1;
            return None;
        }

        let mut candidates = Vec::from_iter(branches.iter().enumerate());
        candidates.retain(|(_, branch)| !self.rejects_all(**branch, case));

        if let [(index, branch)] = candidates[..] {
            let failures_before = self.failures;
            self.check(*branch, case, &nested_path(path, keyword, index));
            return (self.failures == failures_before).then_some(index);
        }

        let old_count = case
            .nodes(self.graph)
            .map(|node| node.list("anyOf").len().max(node.list("oneOf").len()))
            .max();
        let path = child_path(path, keyword);
        match old_count.unwrap_or(0) {
            0 => self.add_incompatibility(
                "TYPE_CHANGED",
                &path,
                "has no branch for all values of a type",
            ),
            old if old > branches.len() => {
                self.add_incompatibility("SUM_TYPE_NARROWED", &path, "has fewer branches")
            }
            _ => self.add_incompatibility(
                "COMBINED_TYPE_SUBSCHEMAS_CHANGED",
                &path,
                "has no branch for all values of an earlier one",
            ),
        }
        None
    }

    /// Checks the reader's `not`. The roles are swapped: the writer must exclude all that the reader excludes.
    fn check_not(&mut self, excluded: NodeId, case: &Case, path: &str) {
        if !self.matches_none(excluded, case) {
            self.add_incompatibility(
                "NOT_TYPE_EXTENDED",
                &child_path(path, "not"),
                "excludes more values",
            );
        }
    }

    /// Returns whether it is certain that no value of `case` matches `id`, also by what the case excludes.
    fn matches_none(&mut self, id: NodeId, case: &Case) -> bool {
        let matching = Case::of(self.graph, [id]);

        self.rejects_all(id, case)
            || case
                .excluded(self.graph)
                .into_iter()
                .any(|excluded| self.holds_without_defaults(excluded, &matching))
    }

    /// Checks `then` for the values that may meet the condition, and `else` for those that may not.
    fn check_condition(&mut self, reader: &Node, condition: NodeId, case: &Case, path: &str) {
        let graph = self.graph;
        let classes = self.classes;
        let has_condition = |node: &&Node| {
            node.one("if")
                .is_some_and(|id| classes.are_same(id, condition))
        };
        let written: Vec<&Node> = case.nodes(graph).filter(has_condition).collect();

        for keyword in ["then", "else"] {
            let Some(branch) = reader.one(keyword) else {
                continue;
            };

            let mut values = case.and(graph, written.iter().filter_map(|node| node.one(keyword)));
            let is_never_taken = if keyword == "then" {
                values = values.and(graph, [condition]);
                self.matches_none(condition, case)
            } else {
                self.holds_without_defaults(condition, case)
            };
            if is_never_taken {
                continue;
            }

            if !written.is_empty() {
                self.check(branch, &values, &child_path(path, keyword));
            } else if !self.holds(branch, &values) {
                return self.add_unproven("if", path);
            }
        }
    }

    /// Returns whether it is certain that `id` accepts no value of `case`.
    fn rejects_all(&mut self, id: NodeId, case: &Case) -> bool {
        self.are_disjoint(&Case::of(self.graph, [id]), case, MAX_DISJOINT_DEPTH)
    }

    /// Returns whether two cases differ in their types, in their listed values, or in a property that one requires.
    fn are_disjoint(&mut self, one: &Case, other: &Case, depth: usize) -> bool {
        let graph = self.graph;
        let common = one.types().and(other.types());
        if common == Types::NONE {
            return true;
        }
        if depth == 0 || !self.spend(1 + one.size() + other.size()) {
            return false;
        }

        if let (Some(ones), Some(others)) = (one.values(graph), other.values(graph)) {
            return self.spend((ones.len() * others.len()) as u64 / 4)
                && !ones
                    .iter()
                    .any(|one| others.iter().any(|other| equal(one, other)));
        }
        if common == Types::OBJECT && self.differ_in_property(one, other, depth) {
            return true;
        }

        [(one, other), (other, one)]
            .into_iter()
            .any(|(split, whole)| {
                split.open_unions(graph).any(|union| {
                    (0..union.branches(graph).len()).all(|index| {
                        self.are_disjoint(&split.with_branch(graph, union, index), whole, depth - 1)
                    })
                })
            })
    }

    fn differ_in_property(&mut self, one: &Case, other: &Case, depth: usize) -> bool {
        let graph = self.graph;
        let ones = self.written_object(one, &BTreeSet::new());
        let others = self.written_object(other, &BTreeSet::new());

        let mut required = one
            .nodes(graph)
            .chain(other.nodes(graph))
            .flat_map(|node| &node.required);
        required.any(|name| {
            let one = self.written_property(&ones, name);
            let other = self.written_property(&others, name);
            self.are_disjoint(&one, &other, depth - 1)
        })
    }
}
