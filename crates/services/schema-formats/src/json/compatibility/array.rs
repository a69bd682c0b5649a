//! Compatibility of arrays. An array schema has one subschema for each leading item, and one for all remaining items.

use super::case::Case;
use super::{CompatibilityChecker, child_path, nested_path};
use crate::json::graph::{Node, NodeId};
use serde_json::Value as Json;

/// The keywords, besides those for items, that decide which items `unevaluatedItems` applies to.
const EVALUATING_KEYWORDS: [&str; 7] =
    ["allOf", "anyOf", "oneOf", "if", "then", "else", "contains"];

impl CompatibilityChecker<'_> {
    /// Checks that `reader` accepts every value of `case`, which has only arrays.
    pub(super) fn check_array(&mut self, reader: NodeId, case: &Case, path: &str) {
        let graph = self.graph;
        let node = graph.node(reader);

        let is_unique = case.assertions(graph, "uniqueItems").next().is_some();
        if node.assertions.contains_key("uniqueItems") && !is_unique {
            self.add_incompatibility(
                "UNIQUE_ITEMS_ADDED",
                &child_path(path, "uniqueItems"),
                "requires unique items",
            );
        }

        let leading = node.list("prefixItems");
        for (index, id) in leading.iter().enumerate() {
            self.check_leading_item(*id, index, case, &nested_path(path, "items", index));
        }

        if let Some(id) = node.one("items") {
            self.check_remaining_items(id, leading.len(), case, &child_path(path, "items"));
        } else if let Some(id) = node.one("unevaluatedItems")
            && !self.holds_for_unevaluated_items(reader, id, case)
        {
            self.add_unproven("unevaluatedItems", path);
        }

        if let Some(id) = node.one("contains")
            && !self.holds_for_contains(node, id, case)
        {
            self.add_unproven("contains", path);
        }
    }

    /// Returns the values that the item at `index` may have, or `None` if no array is that long.
    fn written_item(&mut self, case: &Case, index: usize) -> Option<Case> {
        let graph = self.graph;
        self.spend(case.size());

        let mut limits = case.assertions(graph, "maxItems").filter_map(Json::as_f64);
        if limits.any(|limit| limit <= index as f64) {
            return None;
        }

        let subschema = |node: &Node| {
            let evaluates_others = EVALUATING_KEYWORDS
                .iter()
                .any(|keyword| node.applicators.contains_key(keyword));
            let unevaluated = node.one("unevaluatedItems").filter(|_| !evaluates_others);

            node.list("prefixItems")
                .get(index)
                .copied()
                .or(node.one("items"))
                .or(unevaluated)
        };
        Some(Case::of(graph, case.nodes(graph).filter_map(subschema)))
    }

    fn check_leading_item(&mut self, id: NodeId, index: usize, case: &Case, path: &str) {
        let Some(values) = self.written_item(case, index) else {
            return;
        };

        if !values.is_unconstrained() {
            self.check(id, &values, path);
        } else if !self.holds(id, &values) {
            self.add_incompatibility(
                "ITEM_ADDED_TO_OPEN_CONTENT_MODEL",
                path,
                "restricts the type of the array item",
            );
        }
    }

    /// Checks the subschema `id` for the items from the index `first` on.
    fn check_remaining_items(&mut self, id: NodeId, first: usize, case: &Case, path: &str) {
        let is_closed = self.graph.node(id).is_false();
        let written_count = case
            .nodes(self.graph)
            .map(|node| node.list("prefixItems").len())
            .max()
            .unwrap_or(0);

        // The last index stands for all that follow.
        for index in first..=first.max(written_count) {
            let Some(values) = self.written_item(case, index) else {
                return;
            };

            let is_leading = index < written_count;
            let path = if is_leading {
                child_path(path, index)
            } else {
                path.to_owned()
            };
            if !is_closed {
                self.check(id, &values, &path);
            } else if self.holds(id, &values) {
                // No array has this item, so none has a later one.
                return;
            } else if is_leading {
                let detail = "has a closed content model and lacks the item";
                self.add_incompatibility("ITEM_REMOVED_FROM_CLOSED_CONTENT_MODEL", &path, detail);
            } else {
                self.add_incompatibility(
                    "ADDITIONAL_ITEMS_REMOVED",
                    &path,
                    "has a closed content model",
                );
            }
        }
    }

    /// Returns whether `id`, the `unevaluatedItems` of `reader`, accepts all items that it may apply to.
    fn holds_for_unevaluated_items(&mut self, reader: NodeId, id: NodeId, case: &Case) -> bool {
        let graph = self.graph;
        let classes = self.classes;

        let parts = Case::of(graph, [reader]);
        if parts.nodes(graph).any(|node| node.one("items").is_some()) {
            return true;
        }
        let first = parts
            .nodes(graph)
            .map(|node| node.list("prefixItems").len())
            .max()
            .unwrap_or(0);
        if self.probe(|checker| checker.check_remaining_items(id, first, case, "")) {
            return true;
        }

        // A subschema that evaluates no more items than the reader leaves at least the same ones to its own keyword.
        case.ids().any(|written| {
            let node = graph.node(written);
            let is_unchanged = |keyword: &&str| {
                classes.of_keyword(graph, written, keyword)
                    == classes.of_keyword(graph, reader, keyword)
            };

            node.one("unevaluatedItems").is_some_and(|rest| {
                self.spend(node.children().count() as u64)
                    && node.one("items").is_none()
                    && node.list("prefixItems").len() <= first
                    && EVALUATING_KEYWORDS.iter().all(is_unchanged)
                    && self.holds(id, &Case::of(graph, [rest]))
            })
        })
    }

    /// Returns whether the number of items that match `id`, the `contains` of `reader`, is within the reader's limits.
    fn holds_for_contains(&mut self, reader: &Node, id: NodeId, case: &Case) -> bool {
        let graph = self.graph;
        let limit =
            |node: &Node, keyword: &str| node.assertions.get(keyword).and_then(Json::as_f64);
        let min = |node: &Node| limit(node, "minContains").unwrap_or(1.0);
        let max = |node: &Node| limit(node, "maxContains").unwrap_or(f64::INFINITY);
        let written = || {
            case.nodes(graph)
                .filter_map(|node| Some((node, node.one("contains")?)))
        };

        let has_enough = min(reader) == 0.0
            || written().any(|(node, matched)| {
                min(node) >= min(reader)
                    && self.holds_without_defaults(id, &Case::of(graph, [matched]))
            });
        let has_few_enough = max(reader) == f64::INFINITY
            || written().any(|(node, matched)| {
                max(node) <= max(reader)
                    && self.holds_without_defaults(matched, &Case::of(graph, [id]))
            });

        has_enough && has_few_enough
    }
}
