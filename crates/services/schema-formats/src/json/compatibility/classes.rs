//! Finds the subschemas that are the same, wherever they are written and however they refer to each other.

use crate::json::graph::{Graph, NodeId};
use crate::text::write_json;
use serde_json::Value as Json;
use std::collections::BTreeMap;

/// Maximum number of edges that all rounds visit. A chain of references needs one round for each link.
const MAX_STEPS: usize = 20_000_000;

/// A set of subschemas that have the same keywords, with subschemas of the same classes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Class(usize);

/// The class of each node of a graph.
pub(super) struct Classes(Vec<Class>);

impl Classes {
    /// Groups the nodes by their own keywords, and splits groups by their subschemas until none can be split. This is
    /// Moore's algorithm for minimizing an automaton. Returns `None` if it takes too long.
    pub(super) fn of(graph: &Graph) -> Option<Classes> {
        let (mut classes, mut count) = group(graph.nodes().iter().map(|node| {
            let is_sorted = true;
            let mut text = String::new();
            write_json(&mut text, &node.to_json(|_, _| Json::Null), is_sorted);
            text
        }));

        let children: Vec<Vec<NodeId>> = graph
            .nodes()
            .iter()
            .map(|node| node.children().collect())
            .collect();
        let steps_per_round: usize = children.iter().map(|children| 1 + children.len()).sum();

        for _ in 0..MAX_STEPS / steps_per_round {
            let (refined, refined_count) =
                group(std::iter::zip(&classes, &children).map(|(own, children)| {
                    (
                        *own,
                        Vec::from_iter(children.iter().map(|child| classes[child.0])),
                    )
                }));
            if refined_count == count {
                return Some(Classes(classes));
            }

            classes = refined;
            count = refined_count;
        }

        None
    }

    pub(super) fn class(&self, id: NodeId) -> Class {
        self.0[id.0]
    }

    pub(super) fn are_same(&self, one: NodeId, other: NodeId) -> bool {
        self.class(one) == self.class(other)
    }

    /// Returns the classes of the subschemas of a node's keyword.
    pub(super) fn of_keyword(&self, graph: &Graph, id: NodeId, keyword: &str) -> Vec<Class> {
        let applied = graph.node(id).applicators.get(keyword);

        applied
            .iter()
            .flat_map(|applied| applied.ids())
            .map(|child| self.class(child))
            .collect()
    }
}

/// Returns a class for each key, which is the same for equal keys, and the number of classes.
fn group<K: Ord>(keys: impl Iterator<Item = K>) -> (Vec<Class>, usize) {
    let mut known = BTreeMap::new();
    let mut classes = Vec::new();

    for key in keys {
        let next = Class(known.len());
        classes.push(*known.entry(key).or_insert(next));
    }
    (classes, known.len())
}
