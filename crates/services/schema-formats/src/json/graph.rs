//! A JSON Schema as a graph of subschemas, which both the validator and the compatibility check work on.
//!
//! The graph has only what affects validation, in the keywords of draft 2020-12. References are edges, and annotations
//! and the keywords outside a schema's draft are gone. Every cycle passes through a part of the value, such as a
//! property, so a walk that follows a value ends.

mod build;

use super::draft::IN_PLACE_APPLICATORS;
use super::schema::Schema;
use super::types::Types;
use crate::parsing::ValidationError;
use serde_json::{Map, Value as Json};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum nesting of subschemas that apply to the same value.
const MAX_IN_PLACE_DEPTH: usize = 64;

/// The index of a node in its graph.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NodeId(pub(super) usize);

/// The subschemas of one or more schemas.
#[derive(Default)]
pub(super) struct Graph {
    nodes: Vec<Node>,
    in_place: Vec<Option<InPlaceSize>>,
}

/// A subschema.
pub(super) struct Node {
    /// The types that `type` allows. The schema `false` has none.
    pub(super) types: Types,
    /// The types of the values of `enum`, or all types without that keyword.
    pub(super) value_types: Types,
    pub(super) required: BTreeSet<String>,
    /// The other keywords without subschemas. `const` is an `enum` of one value.
    pub(super) assertions: Map<String, Json>,
    /// The keywords with subschemas. A reference that has other keywords next to it is a part of `allOf`.
    pub(super) applicators: BTreeMap<&'static str, Applied>,
    /// The required properties that have a `default`. This does not affect validation.
    pub(super) defaulted: BTreeSet<String>,
}

/// The subschemas of one keyword.
pub(super) enum Applied {
    One(NodeId),
    List(Vec<NodeId>),
    Named(BTreeMap<String, NodeId>),
}

/// The extent of the subschemas that apply to the same value as a node.
#[derive(Clone, Copy)]
pub(super) struct InPlaceSize {
    /// The length of the longest chain of them, including the node.
    pub(super) depth: usize,
    /// Their number if every reference were replaced by a copy of its target.
    pub(super) expanded: u64,
}

impl Graph {
    /// Adds the subschemas that `schema` can apply, and returns its root.
    pub(super) fn add(&mut self, schema: &Schema) -> Result<NodeId, ValidationError> {
        let root = NodeId(self.nodes.len());
        self.nodes.extend(build::nodes(schema, root)?);

        self.in_place.resize(self.nodes.len(), None);
        for index in root.0..self.nodes.len() {
            self.measure_in_place(NodeId(index), 0)?;
        }
        Ok(root)
    }

    pub(super) fn node(&self, id: NodeId) -> &Node {
        &self.nodes[id.0]
    }

    pub(super) fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    pub(super) fn in_place_size(&self, id: NodeId) -> InPlaceSize {
        self.in_place[id.0].expect("every node is measured when it is added")
    }

    /// Measures a node that is nested in `enclosing` others. The limit on depth also rejects a cycle.
    fn measure_in_place(
        &mut self,
        id: NodeId,
        enclosing: usize,
    ) -> Result<InPlaceSize, ValidationError> {
        let known = self.in_place[id.0];
        if enclosing + known.map_or(1, |size| size.depth) > MAX_IN_PLACE_DEPTH {
            return Err(ValidationError(format!(
                "the schema applies itself to the same value, or nests more than {MAX_IN_PLACE_DEPTH} combinations"
            )));
        }
        if let Some(size) = known {
            return Ok(size);
        }

        let mut size = InPlaceSize {
            depth: 1,
            expanded: 1,
        };
        let children: Vec<NodeId> = self.node(id).in_place_children().collect();
        for child in children {
            let child = self.measure_in_place(child, enclosing + 1)?;
            size.depth = size.depth.max(child.depth + 1);
            size.expanded = size.expanded.saturating_add(child.expanded);
        }

        self.in_place[id.0] = Some(size);
        Ok(size)
    }
}

impl Node {
    fn of_types(types: Types) -> Node {
        Node {
            types,
            value_types: Types::ALL,
            required: BTreeSet::new(),
            assertions: Map::new(),
            applicators: BTreeMap::new(),
            defaulted: BTreeSet::new(),
        }
    }

    /// Returns whether the node has no keyword, so that it accepts every value.
    pub(super) fn is_true(&self) -> bool {
        self.types == Types::ALL
            && self.required.is_empty()
            && self.assertions.is_empty()
            && self.applicators.is_empty()
    }

    pub(super) fn is_false(&self) -> bool {
        self.types == Types::NONE
    }

    /// Returns the values of `enum` or `const`.
    pub(super) fn values(&self) -> Option<&[Json]> {
        self.assertions.get("enum")?.as_array().map(Vec::as_slice)
    }

    pub(super) fn one(&self, keyword: &str) -> Option<NodeId> {
        match self.applicators.get(keyword) {
            Some(Applied::One(id)) => Some(*id),
            _ => None,
        }
    }

    pub(super) fn list(&self, keyword: &str) -> &[NodeId] {
        match self.applicators.get(keyword) {
            Some(Applied::List(ids)) => ids,
            _ => &[],
        }
    }

    pub(super) fn named(&self, keyword: &str) -> &BTreeMap<String, NodeId> {
        static EMPTY: BTreeMap<String, NodeId> = BTreeMap::new();

        match self.applicators.get(keyword) {
            Some(Applied::Named(ids)) => ids,
            _ => &EMPTY,
        }
    }

    pub(super) fn children(&self) -> impl Iterator<Item = NodeId> {
        self.applicators.values().flat_map(Applied::ids)
    }

    /// Returns the subschemas that apply to the same value as this node.
    pub(super) fn in_place_children(&self) -> impl Iterator<Item = NodeId> {
        IN_PLACE_APPLICATORS
            .iter()
            .filter_map(|keyword| self.applicators.get(keyword))
            .flat_map(Applied::ids)
    }

    /// Returns the node as a JSON Schema, in which `child` gives the text of each subschema of a keyword.
    pub(super) fn to_json(&self, child: impl Fn(&str, NodeId) -> Json) -> Json {
        if self.is_false() {
            return Json::Bool(false);
        }

        let mut schema = self.assertions.clone();
        if self.types != Types::ALL {
            schema.insert("type".to_owned(), self.types.to_json());
        }
        if !self.required.is_empty() {
            schema.insert(
                "required".to_owned(),
                self.required.iter().cloned().collect(),
            );
        }

        for (keyword, applied) in &self.applicators {
            let value = match applied {
                Applied::One(id) => child(keyword, *id),
                Applied::List(ids) => ids.iter().map(|id| child(keyword, *id)).collect(),
                Applied::Named(ids) => ids
                    .iter()
                    .map(|(name, id)| (name, child(keyword, *id)))
                    .collect(),
            };
            schema.insert((*keyword).to_owned(), value);
        }

        Json::Object(schema)
    }
}

impl Applied {
    pub(super) fn ids(&self) -> Vec<NodeId> {
        match self {
            Applied::One(id) => vec![*id],
            Applied::List(ids) => ids.clone(),
            Applied::Named(ids) => ids.values().copied().collect(),
        }
    }
}

/// Returns a measure of the memory of a value, and of the work to compare it.
pub(super) fn value_size(value: &Json) -> u64 {
    let parts = match value {
        Json::String(text) => text_size(text),
        Json::Array(items) => items.iter().map(value_size).sum(),
        Json::Object(entries) => entries
            .iter()
            .map(|(name, value)| text_size(name) + value_size(value))
            .sum(),
        Json::Null | Json::Bool(_) | Json::Number(_) => 0,
    };

    1 + parts
}

/// Returns the share of a text in [`value_size`].
pub(super) fn text_size(text: &str) -> u64 {
    text.len() as u64 / 8
}
