//! What is known about the values that a writer may have written at one place.

use crate::json::graph::{Graph, Node, NodeId};
use crate::json::types::Types;
use serde_json::Value as Json;
use std::collections::{BTreeMap, BTreeSet};

/// The values of some types that match all of some subschemas.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Case {
    types: Types,
    /// The subschemas, including the parts of their `allOf`.
    ids: BTreeSet<NodeId>,
    /// The index of the branch that the values match, for each union that has been split.
    chosen: BTreeMap<Union, usize>,
}

/// The `anyOf` or `oneOf` of a subschema.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Union {
    id: NodeId,
    keyword: &'static str,
}

impl Union {
    pub(super) fn branches(self, graph: &Graph) -> &[NodeId] {
        graph.node(self.id).list(self.keyword)
    }
}

impl Case {
    pub(super) fn of(graph: &Graph, ids: impl IntoIterator<Item = NodeId>) -> Case {
        let any = Case {
            types: Types::ALL,
            ids: BTreeSet::new(),
            chosen: BTreeMap::new(),
        };

        any.and(graph, ids)
    }

    /// Returns the values of this case that also match `ids`.
    pub(super) fn and(&self, graph: &Graph, ids: impl IntoIterator<Item = NodeId>) -> Case {
        let mut case = self.clone();
        let mut pending = Vec::from_iter(ids);

        while let Some(id) = pending.pop() {
            let node = graph.node(id);
            if !node.is_true() && case.ids.insert(id) {
                case.types = case.types.and(node.types).and(node.value_types);
                pending.extend(node.list("allOf"));
            }
        }
        case
    }

    pub(super) fn of_types(&self, types: Types) -> Case {
        Case {
            types: self.types.and(types),
            ..self.clone()
        }
    }

    /// Returns the values of this case that match the branch of `union` with this index.
    pub(super) fn with_branch(&self, graph: &Graph, union: Union, index: usize) -> Case {
        let mut case = self.and(graph, [union.branches(graph)[index]]);

        case.chosen.insert(union, index);
        case
    }

    pub(super) fn types(&self) -> Types {
        self.types
    }

    /// Returns whether the case is known to have no value.
    pub(super) fn is_empty(&self) -> bool {
        self.types == Types::NONE
    }

    /// Returns whether no subschema constrains the values.
    pub(super) fn is_unconstrained(&self) -> bool {
        self.ids.is_empty()
    }

    pub(super) fn size(&self) -> u64 {
        (self.ids.len() + self.chosen.len()) as u64
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = NodeId> {
        self.ids.iter().copied()
    }

    pub(super) fn nodes<'a>(&self, graph: &'a Graph) -> impl Iterator<Item = &'a Node> {
        self.ids().map(move |id| graph.node(id))
    }

    /// Returns the value that each subschema has for a keyword without subschemas.
    pub(super) fn assertions<'a>(
        &self,
        graph: &'a Graph,
        keyword: &str,
    ) -> impl Iterator<Item = &'a Json> {
        self.nodes(graph)
            .filter_map(move |node| node.assertions.get(keyword))
    }

    pub(super) fn requires(&self, graph: &Graph, name: &str) -> bool {
        self.nodes(graph).any(|node| node.required.contains(name))
    }

    /// Returns a list that includes all values of the case, if there is one.
    pub(super) fn values<'a>(&self, graph: &'a Graph) -> Option<&'a [Json]> {
        static CONSTANTS: [Json; 3] = [Json::Null, Json::Bool(false), Json::Bool(true)];

        let listed = self
            .nodes(graph)
            .filter_map(Node::values)
            .min_by_key(|values| values.len());
        let has_only_constants = Types::NULL.or(Types::BOOLEAN).contains(self.types);
        listed.or(has_only_constants.then_some(CONSTANTS.as_slice()))
    }

    /// Returns the unions of which no branch has been chosen.
    pub(super) fn open_unions(&self, graph: &Graph) -> impl Iterator<Item = Union> {
        self.ids()
            .flat_map(|id| ["anyOf", "oneOf"].map(|keyword| Union { id, keyword }))
            .filter(move |union| {
                !union.branches(graph).is_empty() && !self.chosen.contains_key(union)
            })
    }

    /// Returns the subschemas that no value matches: those of `not`, and the other branches of a `oneOf`.
    pub(super) fn excluded(&self, graph: &Graph) -> Vec<NodeId> {
        let mut excluded: Vec<NodeId> = self
            .nodes(graph)
            .filter_map(|node| node.one("not"))
            .collect();

        for (union, index) in self
            .chosen
            .iter()
            .filter(|(union, _)| union.keyword == "oneOf")
        {
            let branches = union.branches(graph);
            excluded.extend(&branches[..*index]);
            excluded.extend(&branches[index + 1..]);
        }
        excluded
    }
}
