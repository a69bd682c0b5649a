//! Object compatibility. A content model is open if undeclared properties are allowed, closed if they are not, and
//! partially open if they must match a schema.

use super::limits::{OBJECT_LOWER_LIMITS, OBJECT_UPPER_LIMITS};
use super::{CompatibilityChecker, SchemaShape, Subschema, child_path};
use crate::incompatibility::ReaderWriterLabels;
use serde_json::{Map, Value as Json};

type Object = Map<String, Json>;

/// The values that an object allows for an undeclared property.
pub(super) enum ContentModel<'a> {
    Open,
    Closed,
    PartiallyOpen(Vec<Subschema<'a>>),
}

impl<'a> CompatibilityChecker<'a> {
    pub(super) fn check_object(
        &mut self,
        new: (Subschema<'a>, &'a Object),
        old: (Subschema<'a>, &'a Object),
        path: &str,
    ) {
        self.check_limits(OBJECT_LOWER_LIMITS, OBJECT_UPPER_LIMITS, new.1, old.1, path);
        self.check_required(new.1, old.1, path);
        self.check_dependencies(new, old, path);
        let keywords = [
            "ADDITIONAL_PROPERTIES_REMOVED",
            "ADDITIONAL_PROPERTIES_NARROWED",
        ];
        let at = child_path(path, "additionalProperties");
        self.check_additional_keyword(
            new.0,
            new.1.get("additionalProperties"),
            old.0,
            old.1.get("additionalProperties"),
            keywords,
            &at,
        );
        let (readers, writers) = (
            keyword_object(new.1, "properties"),
            keyword_object(old.1, "properties"),
        );
        for (name, reader) in readers.into_iter().flatten() {
            let at = child_path(&child_path(path, "properties"), name);
            match writers.and_then(|writers| writers.get(name)) {
                Some(writer) => {
                    self.compare_subschemas(new.0.child(reader), old.0.child(writer), &at)
                }
                None => self.check_added_property(name, new.0.child(reader), new.1, old, &at),
            }
        }
        for (name, writer) in writers.into_iter().flatten() {
            if readers.is_none_or(|readers| !readers.contains_key(name)) {
                let at = child_path(&child_path(path, "properties"), name);
                self.check_removed_property(name, old.0.child(writer), new, &at);
            }
        }
    }

    /// Checks a property that only the reader declares.
    fn check_added_property(
        &mut self,
        name: &str,
        property: Subschema<'a>,
        new: &Object,
        old: (Subschema<'a>, &'a Object),
        path: &str,
    ) {
        let is_demanded = is_required(new, name) && !has_default(property.json);
        let ReaderWriterLabels { reader, writer } = self.role_labels;
        match content_model(old, name) {
            ContentModel::Open if !matches!(self.reader.shape(property), SchemaShape::Any) => {
                let description = format!(
                    "The {reader} schema has an open content model and has a property or item at path '{path}' which is missing in the {writer} schema"
                );
                self.add_described(
                    "OPTIONAL_PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL",
                    path,
                    description,
                );
            }
            ContentModel::Open => {}
            ContentModel::PartiallyOpen(allowed) => {
                allowed
                    .into_iter()
                    .for_each(|allowed| self.compare_subschemas(property, allowed, path));
            }
            ContentModel::Closed => {}
        }
        if is_demanded {
            self.add_incompatibility(
                "REQUIRED_PROPERTY_ADDED_TO_UNOPEN_CONTENT_MODEL",
                path,
                "has a new required property",
            );
        }
    }

    /// Checks a property that only the writer declares.
    fn check_removed_property(
        &mut self,
        name: &str,
        property: Subschema<'a>,
        new: (Subschema<'a>, &'a Object),
        path: &str,
    ) {
        match content_model(new, name) {
            ContentModel::Open => {}
            ContentModel::Closed if matches!(self.writer.shape(property), SchemaShape::Never) => {}
            ContentModel::Closed => {
                self.add_incompatibility(
                    "PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL",
                    path,
                    "has a closed content model and lacks the property",
                );
            }
            ContentModel::PartiallyOpen(allowed) => {
                allowed
                    .into_iter()
                    .for_each(|allowed| self.compare_subschemas(allowed, property, path));
            }
        }
    }

    fn check_required(&mut self, new: &Object, old: &Object, path: &str) {
        let Some(Json::Array(names)) = new.get("required") else {
            return;
        };
        for name in names.iter().filter_map(Json::as_str) {
            let property =
                keyword_object(new, "properties").and_then(|properties| properties.get(name));
            let was_named = keyword_object(old, "properties")
                .is_some_and(|properties| properties.contains_key(name));
            // Do not report a required property that is new in this schema, because the check for added properties
            // already reports it.
            let is_reported = property.is_some() && !was_named;
            if !is_required(old, name) && !is_reported && !property.is_some_and(has_default) {
                self.add_incompatibility(
                    "REQUIRED_ATTRIBUTE_ADDED",
                    &child_path(&child_path(path, "required"), name),
                    "has a new required property",
                );
            }
        }
    }

    /// Checks `dependencies` and the keywords that replaced it in draft 2019-09.
    fn check_dependencies(
        &mut self,
        new: (Subschema<'a>, &'a Object),
        old: (Subschema<'a>, &'a Object),
        path: &str,
    ) {
        for keyword in ["dependencies", "dependentRequired", "dependentSchemas"] {
            for (name, reader) in keyword_object(new.1, keyword).into_iter().flatten() {
                let at = child_path(&child_path(path, keyword), name);
                match (
                    reader,
                    keyword_object(old.1, keyword).and_then(|old| old.get(name)),
                ) {
                    (Json::Array(_), None) => self.add_incompatibility(
                        "DEPENDENCY_ARRAY_ADDED",
                        &at,
                        "has a new dependency",
                    ),
                    (_, None) => self.add_incompatibility(
                        "DEPENDENCY_SCHEMA_ADDED",
                        &at,
                        "has a new dependency",
                    ),
                    (Json::Array(new), Some(Json::Array(old))) => {
                        if !new.iter().all(|name| old.contains(name)) {
                            self.add_incompatibility(
                                "DEPENDENCY_ARRAY_EXTENDED",
                                &at,
                                "has an extended dependency array",
                            );
                        }
                    }
                    (Json::Array(_), Some(_)) | (_, Some(Json::Array(_))) => {
                        self.add_incompatibility(
                            "DEPENDENCY_ARRAY_CHANGED",
                            &at,
                            "has a different dependency",
                        );
                    }
                    (reader, Some(writer)) => {
                        self.compare_subschemas(new.0.child(reader), old.0.child(writer), &at)
                    }
                }
            }
        }
    }

    /// Checks the compatibility of `additionalProperties` or `additionalItems`. If the keyword is missing or `true`,
    /// any additional property or item is allowed.
    pub(super) fn check_additional_keyword(
        &mut self,
        new_at: Subschema<'a>,
        new: Option<&'a Json>,
        old_at: Subschema<'a>,
        old: Option<&'a Json>,
        [removed, narrowed]: [&'static str; 2],
        path: &str,
    ) {
        match (
            new.unwrap_or(&Json::Bool(true)),
            old.unwrap_or(&Json::Bool(true)),
        ) {
            (Json::Bool(true), _) | (_, Json::Bool(false)) => {}
            (Json::Bool(false), _) => {
                self.add_incompatibility(removed, path, "has a closed content model")
            }
            (_, Json::Bool(true)) => {
                self.add_incompatibility(narrowed, path, "has a narrower content model")
            }
            (_, _) => {
                if let (Some(new), Some(old)) = (new, old) {
                    self.compare_subschemas(new_at.child(new), old_at.child(old), path);
                }
            }
        }
    }
}

fn content_model<'a>(
    (subschema, object): (Subschema<'a>, &'a Object),
    name: &str,
) -> ContentModel<'a> {
    let is_match =
        |pattern: &str| regex::Regex::new(pattern).is_ok_and(|pattern| pattern.is_match(name));
    let patterns = keyword_object(object, "patternProperties")
        .into_iter()
        .flatten();
    let matched: Vec<Subschema<'a>> = patterns
        .filter(|(pattern, _)| is_match(pattern))
        .map(|(_, json)| subschema.child(json))
        .collect();
    if !matched.is_empty() {
        return ContentModel::PartiallyOpen(matched);
    }
    match object.get("additionalProperties") {
        None | Some(Json::Bool(true)) => ContentModel::Open,
        Some(Json::Bool(false)) => ContentModel::Closed,
        Some(schema) => ContentModel::PartiallyOpen(vec![subschema.child(schema)]),
    }
}

fn keyword_object<'a>(object: &'a Object, keyword: &str) -> Option<&'a Object> {
    object.get(keyword).and_then(Json::as_object)
}

fn is_required(object: &Object, name: &str) -> bool {
    object
        .get("required")
        .and_then(Json::as_array)
        .is_some_and(|names| names.iter().any(|known| known == name))
}

fn has_default(property: &Json) -> bool {
    property.get("default").is_some()
}
