//! Object compatibility. A content model is open if undeclared properties are allowed, closed if they are not, and
//! partially open if they must match a schema.

use super::case::Case;
use super::evaluated::{Conditional, Evaluated};
use super::{CompatibilityChecker, child_path, nested_path};
use crate::incompatibility::ReaderWriterLabels;
use crate::json::graph::{Node, NodeId, text_size};
use crate::json::types::Types;
use serde_json::Value as Json;
use std::collections::BTreeSet;

/// The subschemas of a case, as far as they constrain the values of properties.
pub(super) struct WrittenObject<'a>(Vec<WrittenPart<'a>>);

struct WrittenPart<'a> {
    node: &'a Node,
    /// The subschema of `unevaluatedProperties` and the properties that it may spare, if it applies to any.
    unevaluated: Option<(NodeId, Evaluated<'a>)>,
}

impl<'a> WrittenObject<'a> {
    fn declares(&self, name: &str) -> bool {
        self.0
            .iter()
            .any(|part| part.node.named("properties").contains_key(name))
    }

    /// Returns the names that get another treatment than undeclared ones.
    fn names(&self) -> BTreeSet<&'a str> {
        let mut names = BTreeSet::new();

        for part in &self.0 {
            names.extend(part.node.named("properties").keys().map(String::as_str));
            if let Some((_, evaluated)) = &part.unevaluated {
                names.extend(&evaluated.names);
            }
        }
        names
    }
}

impl WrittenPart<'_> {
    /// Returns subschemas of which one applies to each undeclared property that matches none of the patterns `ignored`.
    /// Returns `None` if such a property may have any value.
    fn undeclared(&self, ignored: &BTreeSet<&str>) -> Option<Vec<NodeId>> {
        let patterns = self.node.named("patternProperties");

        let rest = match &self.unevaluated {
            None => self.node.one("additionalProperties")?,
            Some((id, evaluated)) => {
                let is_known =
                    |pattern: &&str| ignored.contains(pattern) || patterns.contains_key(*pattern);
                evaluated.patterns.iter().all(is_known).then_some(*id)?
            }
        };

        let matched = patterns
            .iter()
            .filter(|(pattern, _)| !ignored.contains(pattern.as_str()));
        Some(matched.map(|(_, id)| *id).chain([rest]).collect())
    }
}

impl<'a> CompatibilityChecker<'a> {
    /// Checks that `reader` accepts every value of `case`, which has only objects.
    pub(super) fn check_object(&mut self, reader: NodeId, case: &Case, path: &str) {
        let node = self.graph.node(reader);
        let written = self.written_object(case, &BTreeSet::new());

        self.check_required(node, case, &written, path);
        self.check_dependencies(node, case, &written, path);
        self.check_property_names(node, case, path);

        self.check_properties(node, &written, path);
        for (pattern, id) in node.named("patternProperties") {
            self.check_pattern(pattern, *id, &written, path);
        }

        if let Some(id) = node.one("additionalProperties") {
            let declared = Evaluated {
                names: node
                    .named("properties")
                    .keys()
                    .map(String::as_str)
                    .collect(),
                patterns: node
                    .named("patternProperties")
                    .keys()
                    .map(String::as_str)
                    .collect(),
                ..Evaluated::default()
            };
            self.check_other_properties("additionalProperties", id, &declared, &written, path);
        } else if let Some(id) = node.one("unevaluatedProperties") {
            let evaluated = self.always_evaluated(reader);
            if !evaluated.has_all_names {
                // What a conditional subschema of both schemas evaluates is spared by both.
                let written = self.written_object(case, &evaluated.skipped);
                self.check_other_properties(
                    "unevaluatedProperties",
                    id,
                    &evaluated,
                    &written,
                    path,
                );
            }
        }
    }

    /// Describes the properties of `case` that none of the conditional subschemas in `skipped` evaluates.
    pub(super) fn written_object(
        &mut self,
        case: &Case,
        skipped: &BTreeSet<Conditional<'a>>,
    ) -> WrittenObject<'a> {
        let mut parts = Vec::new();

        for id in case.ids() {
            let node = self.graph.node(id);
            let unevaluated = node
                .one("unevaluatedProperties")
                .map(|rest| (rest, self.possibly_evaluated(id, skipped)))
                .filter(|(_, evaluated)| !evaluated.has_all_names);
            parts.push(WrittenPart { node, unevaluated });
        }

        WrittenObject(parts)
    }

    /// Returns the values that the property `name` may have.
    pub(super) fn written_property(&mut self, written: &WrittenObject<'a>, name: &str) -> Case {
        self.spend(written.0.len() as u64);
        let mut ids = Vec::new();

        for WrittenPart { node, unevaluated } in &written.0 {
            let declared = node.named("properties").get(name);
            let mut is_additional = declared.is_none();
            ids.extend(declared);

            for (pattern, id) in node.named("patternProperties") {
                let is_match = self.is_match(pattern, name);
                is_additional &= is_match == Some(false);
                if is_match == Some(true) {
                    ids.push(*id);
                }
            }
            if is_additional {
                ids.extend(node.one("additionalProperties"));
            }

            if let Some((id, evaluated)) = unevaluated
                && !evaluated.names.contains(name)
                && evaluated
                    .patterns
                    .iter()
                    .all(|pattern| self.is_match(pattern, name) == Some(false))
            {
                ids.push(*id);
            }
        }

        Case::of(self.graph, ids)
    }

    fn is_match(&mut self, pattern: &str, name: &str) -> Option<bool> {
        if !self.spend(1 + text_size(name)) {
            return None;
        }

        self.patterns.is_match(pattern, name)
    }

    fn check_properties(&mut self, reader: &Node, written: &WrittenObject<'a>, path: &str) {
        for (name, id) in reader.named("properties") {
            let path = nested_path(path, "properties", name);
            let values = self.written_property(written, name);

            // Old data may already have a property of this name, with any value.
            let is_added_to_open_model = values.is_unconstrained() && !written.declares(name);
            if !is_added_to_open_model {
                self.check(*id, &values, &path);
            } else if !self.holds(*id, &values) {
                self.report_added_to_open_model(&path);
            }
        }
    }

    fn report_added_to_open_model(&mut self, path: &str) {
        let reason = "OPTIONAL_PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL";

        self.add_described(reason, path, |ReaderWriterLabels { reader, writer }| {
            format!(
                "The {reader} schema has an open content model and has a property or item at path \
                 '{path}' which is missing in the {writer} schema"
            )
        });
    }

    /// Checks the subschema `id` for the properties that match `pattern`.
    fn check_pattern(
        &mut self,
        pattern: &str,
        id: NodeId,
        written: &WrittenObject<'a>,
        path: &str,
    ) {
        let path = nested_path(path, "patternProperties", pattern);

        let same_pattern = written
            .0
            .iter()
            .filter_map(|part| part.node.named("patternProperties").get(pattern));
        let values = Case::of(self.graph, same_pattern.copied());
        if !values.is_unconstrained() {
            return self.check(id, &values, &path);
        }

        for name in self.written_names(written) {
            if self.is_match(pattern, name) != Some(false) {
                let values = self.written_property(written, name);
                self.check(id, &values, &path);
            }
        }
        if !self.holds_for_undeclared(id, &BTreeSet::new(), written) {
            self.add_incompatibility(
                "ADDITIONAL_PROPERTIES_NARROWED",
                &path,
                "has a narrower content model",
            );
        }
    }

    /// Checks the subschema `id` of `keyword`, which applies to all properties except those that are `spared`.
    fn check_other_properties(
        &mut self,
        keyword: &str,
        id: NodeId,
        spared: &Evaluated<'a>,
        written: &WrittenObject<'a>,
        path: &str,
    ) {
        let is_closed = self.graph.node(id).is_false();

        for name in self.written_names(written).difference(&spared.names) {
            if spared
                .patterns
                .iter()
                .any(|pattern| self.is_match(pattern, name) == Some(true))
            {
                continue;
            }

            let path = nested_path(path, "properties", name);
            let values = self.written_property(written, name);
            if !is_closed {
                self.check(id, &values, &path);
            } else if !self.holds(id, &values) {
                let detail =
                    format!("has a closed content model ({keyword}) and lacks the property");
                self.add_incompatibility(
                    "PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL",
                    &path,
                    &detail,
                );
            }
        }

        if self.holds_for_undeclared(id, &spared.patterns, written) {
            return;
        }
        let path = child_path(path, keyword);
        if is_closed {
            self.add_incompatibility(
                "ADDITIONAL_PROPERTIES_REMOVED",
                &path,
                "has a closed content model",
            );
        } else {
            self.add_incompatibility(
                "ADDITIONAL_PROPERTIES_NARROWED",
                &path,
                "has a narrower content model",
            );
        }
    }

    fn written_names(&mut self, written: &WrittenObject<'a>) -> BTreeSet<&'a str> {
        if self.steps_left == 0 {
            return BTreeSet::new();
        }

        let names = written.names();
        self.spend(names.len() as u64);
        names
    }

    /// Returns whether `id` accepts every undeclared property that matches none of the patterns `ignored`.
    fn holds_for_undeclared(
        &mut self,
        id: NodeId,
        ignored: &BTreeSet<&str>,
        written: &WrittenObject<'a>,
    ) -> bool {
        let graph = self.graph;
        let mut bounds = written.0.iter().filter_map(|part| part.undeclared(ignored));

        bounds.any(|alternatives| {
            alternatives
                .into_iter()
                .all(|one| self.holds(id, &Case::of(graph, [one])))
        }) || self.holds(id, &Case::of(graph, []))
    }

    /// Reports each property that only the reader requires and that has no default.
    fn check_required(
        &mut self,
        reader: &Node,
        case: &Case,
        written: &WrittenObject<'a>,
        path: &str,
    ) {
        for name in &reader.required {
            self.spend(case.size());
            if case.requires(self.graph, name)
                || (self.fills_defaults && reader.defaulted.contains(name))
            {
                continue;
            }

            let is_added = reader.named("properties").contains_key(name) && !written.declares(name);
            let (reason, keyword) = if is_added {
                (
                    "REQUIRED_PROPERTY_ADDED_TO_UNOPEN_CONTENT_MODEL",
                    "properties",
                )
            } else {
                ("REQUIRED_ATTRIBUTE_ADDED", "required")
            };
            self.add_incompatibility(
                reason,
                &nested_path(path, keyword, name),
                "has a new required property",
            );
        }
    }

    /// Checks `dependentRequired` and `dependentSchemas`, which do not apply if the writer cannot have the property.
    fn check_dependencies(
        &mut self,
        reader: &Node,
        case: &Case,
        written: &WrittenObject<'a>,
        path: &str,
    ) {
        let graph = self.graph;

        let lists = reader
            .assertions
            .get("dependentRequired")
            .and_then(Json::as_object);
        for (name, needed) in lists.into_iter().flatten() {
            if !self.written_property(written, name).is_empty() {
                self.check_dependency_array(
                    name,
                    needed,
                    case,
                    &nested_path(path, "dependentRequired", name),
                );
            }
        }

        for (name, id) in reader.named("dependentSchemas") {
            if self.written_property(written, name).is_empty() {
                continue;
            }

            let path = nested_path(path, "dependentSchemas", name);
            let earlier = Vec::from_iter(
                case.nodes(graph)
                    .filter_map(|node| node.named("dependentSchemas").get(name)),
            );
            if !earlier.is_empty() {
                self.check(*id, &case.and(graph, earlier.into_iter().copied()), &path);
            } else if !self.holds(*id, case) {
                self.add_incompatibility("DEPENDENCY_SCHEMA_ADDED", &path, "has a new dependency");
            }
        }
    }

    fn check_dependency_array(&mut self, name: &str, needed: &Json, case: &Case, path: &str) {
        let graph = self.graph;
        let lists = case
            .assertions(graph, "dependentRequired")
            .filter_map(|lists| lists[name].as_array());
        let earlier: BTreeSet<&str> = lists.flatten().filter_map(Json::as_str).collect();

        let needed = Vec::from_iter(
            needed
                .as_array()
                .into_iter()
                .flatten()
                .filter_map(Json::as_str),
        );
        self.spend((earlier.len() + needed.len()) as u64);
        if needed
            .iter()
            .all(|other| *other == name || earlier.contains(other) || case.requires(graph, other))
        {
            return;
        }

        if earlier.is_empty() {
            self.add_incompatibility("DEPENDENCY_ARRAY_ADDED", path, "has a new dependency");
        } else {
            self.add_incompatibility(
                "DEPENDENCY_ARRAY_EXTENDED",
                path,
                "has an extended dependency array",
            );
        }
    }

    fn check_property_names(&mut self, reader: &Node, case: &Case, path: &str) {
        let Some(id) = reader.one("propertyNames") else {
            return;
        };

        let earlier = case
            .nodes(self.graph)
            .filter_map(|node| node.one("propertyNames"));
        let names = Case::of(self.graph, earlier).of_types(Types::STRING);
        self.check(id, &names, &child_path(path, "propertyNames"));
    }
}
