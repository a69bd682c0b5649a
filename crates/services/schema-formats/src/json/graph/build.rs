//! Converts the text of any draft to the nodes of a graph.
//!
//! A keyword whose value has the wrong type is ignored, because registries store such schemas. The target of
//! `$dynamicRef` depends on the path to it, so a subschema gets one node for each dynamic scope that it is reached in.

use super::{Applied, Node, NodeId, value_size};
use crate::json::draft::{APPLICATORS, Holds};
use crate::json::references::{
    MAX_REF_CHAIN, Resolver, Subschema, address, keyword, split_fragment,
};
use crate::json::schema::Schema;
use crate::json::types::Types;
use crate::json::well_formed::{SIZE_LIMIT_KEYWORDS, is_count};
use crate::parsing::ValidationError;
use jsonschema::json::cmp::equal;
use serde_json::{Map, Value as Json};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Maximum size of all nodes, in units of [`value_size`]. Dynamic scopes can multiply the size of a schema's text.
const MAX_SIZE: u64 = 2_000_000;
/// The size of a node without keywords.
const NODE_SIZE: u64 = 10;

const REFERENCE_KEYWORDS: [&str; 3] = ["$ref", "$dynamicRef", "$recursiveRef"];

/// The keywords that validate on their own next to `$ref`, except for applicators and limits on sizes.
const OTHER_VALIDATION_KEYWORDS: [&str; 14] = [
    "$dynamicRef",
    "$recursiveRef",
    "type",
    "enum",
    "const",
    "required",
    "dependentRequired",
    "minimum",
    "maximum",
    "exclusiveMinimum",
    "exclusiveMaximum",
    "multipleOf",
    "pattern",
    "uniqueItems",
];

/// Returns the nodes of a schema, with consecutive IDs. The first is its root, and has the ID `root`.
pub(super) fn nodes(schema: &Schema, root: NodeId) -> Result<Vec<Node>, ValidationError> {
    let mut builder = Builder {
        resolver: Resolver::new(schema),
        first_id: root,
        ids: BTreeMap::new(),
        pending: VecDeque::new(),
        scopes: vec![Scope::new()],
        entered: BTreeMap::new(),
        size: 0,
    };

    let subschema = builder.resolver.documents()[0];
    let start = builder.enter(0, subschema)?;
    builder.id_of(start)?;

    let mut nodes = Vec::new();
    while let Some(site) = builder.pending.pop_front() {
        nodes.push(builder.node(site)?);
    }
    Ok(nodes)
}

/// The outermost subschema for each dynamic anchor.
type Scope<'a> = BTreeMap<&'a str, Subschema<'a>>;

/// A subschema, with the index of the dynamic scope in which it is reached.
#[derive(Clone, Copy)]
struct Site<'a> {
    subschema: Subschema<'a>,
    scope: usize,
}

struct Builder<'a> {
    resolver: Resolver<'a>,
    first_id: NodeId,
    /// The ID of each site, by the address of its subschema and its scope.
    ids: BTreeMap<(usize, usize), NodeId>,
    /// The sites that have an ID but no node yet, in the order of their IDs.
    pending: VecDeque<Site<'a>>,
    scopes: Vec<Scope<'a>>,
    /// The scope that results from a scope and a resource.
    entered: BTreeMap<(usize, usize), usize>,
    size: u64,
}

impl<'a> Builder<'a> {
    fn node(&mut self, site: Site<'a>) -> Result<Node, ValidationError> {
        let mut node = match site.subschema.json {
            Json::Bool(false) => return Ok(Node::of_types(Types::NONE)),
            Json::Bool(true) | Json::Object(_) => Node::of_types(Types::ALL),
            other => {
                let reason = format!("a schema must be an object, true or false, not {other}");
                return Err(ValidationError(reason));
            }
        };

        if let Some(names) = self.get(site, "type") {
            node.types = Types::parse(names)
                .ok_or_else(|| ValidationError(format!("unknown type {names}")))?;
        }
        self.add_required(site, &mut node);
        self.add_values(site, &mut node)?;
        self.add_limits(site, &mut node.assertions);

        self.add_applicators(site, &mut node)?;
        self.add_tuple(site, &mut node)?;
        self.add_dependencies(site, &mut node)?;
        self.add_references(site, &mut node)?;

        let is_empty_list = |name| {
            self.get(site, name)
                .and_then(Json::as_array)
                .is_some_and(Vec::is_empty)
        };
        if is_empty_list("anyOf") || is_empty_list("oneOf") {
            node.types = Types::NONE;
        }

        self.grow(NODE_SIZE + value_size(&node.to_json(|_, _| Json::Null)))?;
        Ok(node)
    }

    fn get(&self, site: Site<'a>, name: &str) -> Option<&'a Json> {
        let draft = self.resolver.resource(site.subschema).draft;

        keyword(draft, site.subschema.json, name)
    }

    fn add_required(&self, site: Site<'a>, node: &mut Node) {
        node.required = names_in(self.get(site, "required"));

        let properties = self.get(site, "properties").unwrap_or(&Json::Null);
        for name in &node.required {
            if properties[name].get("default").is_some() {
                node.defaulted.insert(name.clone());
            }
        }
    }

    fn add_values(&mut self, site: Site<'a>, node: &mut Node) -> Result<(), ValidationError> {
        let listed = self.get(site, "enum").and_then(Json::as_array);

        let values = match (self.get(site, "const"), listed) {
            (None, None) => return Ok(()),
            (None, Some(listed)) => listed.clone(),
            (Some(constant), None) => vec![constant.clone()],
            (Some(constant), Some(listed)) => {
                self.grow(listed.len() as u64)?;
                Vec::from_iter(listed.iter().find(|value| equal(value, constant)).cloned())
            }
        };

        if values.is_empty() {
            node.types = Types::NONE;
        }
        node.value_types = values.iter().map(Types::of).fold(Types::NONE, Types::or);
        node.assertions
            .insert("enum".to_owned(), Json::Array(values));
        Ok(())
    }

    fn add_limits(&self, site: Site<'a>, assertions: &mut Map<String, Json>) {
        let mut copy = |name: &str, target: &str, is_valid: fn(&Json) -> bool| {
            if let Some(value) = self.get(site, name).filter(|value| is_valid(value)) {
                assertions.insert(target.to_owned(), value.clone());
            }
        };

        for name in SIZE_LIMIT_KEYWORDS
            .into_iter()
            .chain(["minContains", "maxContains"])
        {
            copy(name, name, is_count);
        }

        for (inclusive, exclusive) in [
            ("minimum", "exclusiveMinimum"),
            ("maximum", "exclusiveMaximum"),
        ] {
            // In draft 4, the exclusive keyword is a boolean that modifies the other.
            let is_modified = self.get(site, exclusive) == Some(&Json::Bool(true));
            copy(
                inclusive,
                if is_modified { exclusive } else { inclusive },
                Json::is_number,
            );
            copy(exclusive, exclusive, Json::is_number);
        }

        copy("multipleOf", "multipleOf", |factor| {
            factor.as_f64() > Some(0.0)
        });
        copy("pattern", "pattern", Json::is_string);
        copy("uniqueItems", "uniqueItems", |is_unique| is_unique == true);
    }

    fn add_applicators(&mut self, site: Site<'a>, node: &mut Node) -> Result<(), ValidationError> {
        for (name, holds) in APPLICATORS {
            let applied = match (holds, self.get(site, name)) {
                (Holds::One, Some(one)) if is_schema(one) => Applied::One(self.child(site, one)?),
                (Holds::List, Some(Json::Array(list))) if !list.is_empty() => {
                    self.list(site, list)?
                }
                (Holds::Named, Some(Json::Object(named))) if !named.is_empty() => {
                    Applied::Named(self.named(site, named)?)
                }
                _ => continue,
            };
            node.applicators.insert(name, applied);
        }

        if node.one("if").is_none() {
            node.applicators.remove("then");
            node.applicators.remove("else");
        }
        Ok(())
    }

    /// Converts a tuple of the drafts before 2020-12: a list in `items`, followed by `additionalItems`.
    fn add_tuple(&mut self, site: Site<'a>, node: &mut Node) -> Result<(), ValidationError> {
        let Some(Json::Array(leading)) = self.get(site, "items") else {
            return Ok(());
        };

        if !leading.is_empty() {
            node.applicators
                .insert("prefixItems", self.list(site, leading)?);
        }
        if let Some(rest) = self
            .get(site, "additionalItems")
            .filter(|rest| is_schema(rest))
        {
            node.applicators
                .insert("items", Applied::One(self.child(site, rest)?));
        }
        Ok(())
    }

    /// Adds `dependentRequired`, and splits the earlier drafts' `dependencies` between it and `dependentSchemas`.
    fn add_dependencies(&mut self, site: Site<'a>, node: &mut Node) -> Result<(), ValidationError> {
        let mut required: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
        for name in ["dependencies", "dependentRequired"] {
            let entries = self.get(site, name).and_then(Json::as_object);
            for (trigger, names) in entries
                .into_iter()
                .flatten()
                .filter(|(_, names)| names.is_array())
            {
                required
                    .entry(trigger)
                    .or_default()
                    .extend(names_in(Some(names)));
            }
        }
        if !required.is_empty() {
            node.assertions
                .insert("dependentRequired".to_owned(), serde_json::json!(required));
        }

        if let Some(Json::Object(dependencies)) = self.get(site, "dependencies") {
            let mut schemas = self.named(site, dependencies)?;
            schemas.extend(node.named("dependentSchemas").clone());
            if !schemas.is_empty() {
                node.applicators
                    .insert("dependentSchemas", Applied::Named(schemas));
            }
        }
        Ok(())
    }

    fn add_references(&mut self, site: Site<'a>, node: &mut Node) -> Result<(), ValidationError> {
        let mut parts = node.list("allOf").to_vec();

        for name in REFERENCE_KEYWORDS {
            if let Some(Json::String(reference)) = self.get(site, name) {
                let target = self.resolve(site, name, reference)?;
                parts.push(self.id_of(target)?);
            }
        }

        if !parts.is_empty() {
            node.applicators.insert("allOf", Applied::List(parts));
        }
        Ok(())
    }

    fn list(&mut self, site: Site<'a>, list: &'a [Json]) -> Result<Applied, ValidationError> {
        let ids = list.iter().map(|json| self.child(site, json));

        Ok(Applied::List(ids.collect::<Result<_, _>>()?))
    }

    fn named(
        &mut self,
        site: Site<'a>,
        named: &'a Map<String, Json>,
    ) -> Result<BTreeMap<String, NodeId>, ValidationError> {
        let mut ids = BTreeMap::new();

        for (name, json) in named.iter().filter(|(_, json)| is_schema(json)) {
            ids.insert(name.clone(), self.child(site, json)?);
        }
        Ok(ids)
    }

    fn child(&mut self, parent: Site<'a>, json: &'a Json) -> Result<NodeId, ValidationError> {
        let subschema = self.resolver.locate(parent.subschema.resource, json);
        let site = self.enter(parent.scope, subschema)?;

        self.id_of(site)
    }

    /// Returns the ID of a site. A subschema that only refers to another has the ID of that one.
    fn id_of(&mut self, mut site: Site<'a>) -> Result<NodeId, ValidationError> {
        for _ in 0..MAX_REF_CHAIN {
            let Some(reference) = self.lone_reference(site) else {
                break;
            };
            site = self.resolve(site, "$ref", reference)?;
        }

        let next = NodeId(self.first_id.0 + self.ids.len());
        let key = (address(site.subschema.json), site.scope);
        let id = *self.ids.entry(key).or_insert(next);
        if id == next {
            self.pending.push_back(site);
        }
        Ok(id)
    }

    /// Returns the value of `$ref` if no other keyword of the subschema affects validation.
    fn lone_reference(&self, site: Site<'a>) -> Option<&'a str> {
        let reference = self.get(site, "$ref")?.as_str()?;

        let applicators = APPLICATORS.iter().map(|(name, _)| name);
        let mut others = applicators
            .chain(&SIZE_LIMIT_KEYWORDS)
            .chain(&OTHER_VALIDATION_KEYWORDS);
        others
            .all(|name| self.get(site, name).is_none())
            .then_some(reference)
    }

    /// Resolves `reference`, which is the value of the keyword `name`.
    fn resolve(
        &mut self,
        from: Site<'a>,
        name: &str,
        reference: &str,
    ) -> Result<Site<'a>, ValidationError> {
        self.grow(1)?;
        let mut target = self.resolver.resolve(from.subschema, reference)?;

        let (_, anchor) = split_fragment(reference);
        let is_dynamic = name != "$ref"
            && self
                .resolver
                .resource(target)
                .dynamic_anchors
                .contains_key(anchor);
        if is_dynamic && let Some(outermost) = self.scopes[from.scope].get(anchor) {
            target = *outermost;
        }

        self.enter(from.scope, target)
    }

    /// Returns the site of a subschema that is reached in `scope`, to which its resource adds its dynamic anchors.
    fn enter(
        &mut self,
        scope: usize,
        subschema: Subschema<'a>,
    ) -> Result<Site<'a>, ValidationError> {
        let key = (scope, subschema.resource);
        if let Some(&scope) = self.entered.get(&key) {
            return Ok(Site { subschema, scope });
        }

        let mut extended = self.scopes[scope].clone();
        for (&name, &json) in &self.resolver.resource(subschema).dynamic_anchors {
            extended
                .entry(name)
                .or_insert(Subschema { json, ..subschema });
        }
        self.grow(extended.len() as u64)?;

        let mut entered = scope;
        if extended.len() > self.scopes[scope].len() {
            entered = self.scopes.len();
            self.scopes.push(extended);
        }
        self.entered.insert(key, entered);
        Ok(Site {
            subschema,
            scope: entered,
        })
    }

    fn grow(&mut self, size: u64) -> Result<(), ValidationError> {
        self.size += size;
        if self.size > MAX_SIZE {
            let reason = "the schema is too large once its references are resolved";
            return Err(ValidationError(reason.to_owned()));
        }

        Ok(())
    }
}

fn is_schema(json: &Json) -> bool {
    json.is_object() || json.is_boolean()
}

fn names_in(list: Option<&Json>) -> BTreeSet<String> {
    let items = list.and_then(Json::as_array).into_iter().flatten();

    items.filter_map(Json::as_str).map(str::to_owned).collect()
}
