//! Object compatibility. A content model is open if undeclared properties are allowed, closed if they are not, and
//! partially open if they must match a schema.

use super::limits::{OBJECT_LOWER_LIMITS, OBJECT_UPPER_LIMITS};
use super::{CompatibilityChecker, SchemaShape, Subschema, TypedSchema, child_path};
use crate::incompatibility::ReaderWriterLabels;
use serde_json::{Map, Value as Json};

type Object = Map<String, Json>;

/// The values that an object allows for an undeclared property, or an array for an undeclared item.
pub(super) enum ContentModel<'a> {
    Open,
    Closed,
    PartiallyOpen(Vec<Subschema<'a>>),
}

impl<'a> ContentModel<'a> {
    /// Returns the content model that the value of `additionalProperties` or `additionalItems` defines.
    pub(super) fn of_additional(additional: Option<Subschema<'a>>) -> ContentModel<'a> {
        let Some(subschema) = additional else {
            return ContentModel::Open;
        };

        match subschema.json {
            Json::Bool(true) => ContentModel::Open,
            Json::Bool(false) => ContentModel::Closed,
            _ => ContentModel::PartiallyOpen(vec![subschema]),
        }
    }
}

impl<'a> CompatibilityChecker<'a> {
    /// Checks that the object schema `new` accepts every object that `old` allows.
    pub(super) fn check_object(
        &mut self,
        new: &TypedSchema<'a>,
        old: &TypedSchema<'a>,
        path: &str,
    ) {
        self.check_limits(
            OBJECT_LOWER_LIMITS,
            OBJECT_UPPER_LIMITS,
            new.keywords,
            old.keywords,
            path,
        );
        self.check_required(new.keywords, old.keywords, path);
        self.check_dependencies(new, old, path);

        self.check_additional_keyword(
            new.keyword("additionalProperties"),
            old.keyword("additionalProperties"),
            [
                "ADDITIONAL_PROPERTIES_REMOVED",
                "ADDITIONAL_PROPERTIES_NARROWED",
            ],
            &child_path(path, "additionalProperties"),
        );

        self.check_properties(new, old, path);
    }

    /// Checks each property that either schema declares.
    fn check_properties(&mut self, new: &TypedSchema<'a>, old: &TypedSchema<'a>, path: &str) {
        for (name, reader) in keyword_entries(new.keywords, "properties") {
            let path = nested_path(path, "properties", name);
            match keyword_entry(old.keywords, "properties", name) {
                Some(writer) => {
                    self.compare_subschemas(new.child(reader), old.child(writer), &path)
                }
                None => {
                    self.check_added_property(name, new.child(reader), new.keywords, old, &path)
                }
            }
        }

        for (name, writer) in keyword_entries(old.keywords, "properties") {
            if keyword_entry(new.keywords, "properties", name).is_none() {
                let path = nested_path(path, "properties", name);
                self.check_removed_property(name, old.child(writer), new, &path);
            }
        }
    }

    /// Checks a property that only the reader declares.
    fn check_added_property(
        &mut self,
        name: &str,
        property: Subschema<'a>,
        new: &Object,
        old: &TypedSchema<'a>,
        path: &str,
    ) {
        // Old data may already have a property of this name, with any value that the old schema allows for
        // undeclared properties.
        match content_model(old, name) {
            ContentModel::Open => {
                let restricts_values = !matches!(self.reader.shape(property), SchemaShape::Any);
                if restricts_values {
                    self.report_added_to_open_model(path);
                }
            }
            ContentModel::PartiallyOpen(schemas) => {
                for written in schemas {
                    self.compare_subschemas(property, written, path);
                }
            }
            ContentModel::Closed => {}
        }

        if is_required(new, name) && !has_default(property.json) {
            self.add_incompatibility(
                "REQUIRED_PROPERTY_ADDED_TO_UNOPEN_CONTENT_MODEL",
                path,
                "has a new required property",
            );
        }
    }

    fn report_added_to_open_model(&mut self, path: &str) {
        let ReaderWriterLabels { reader, writer } = self.role_labels;
        let description = format!(
            "The {reader} schema has an open content model and has a property or item at path \
             '{path}' which is missing in the {writer} schema"
        );
        self.add_described(
            "OPTIONAL_PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL",
            path,
            description,
        );
    }

    /// Checks a property that only the writer declares.
    fn check_removed_property(
        &mut self,
        name: &str,
        property: Subschema<'a>,
        new: &TypedSchema<'a>,
        path: &str,
    ) {
        match content_model(new, name) {
            ContentModel::Open => {}
            ContentModel::Closed => {
                let allows_values = !matches!(self.writer.shape(property), SchemaShape::Never);
                if allows_values {
                    self.add_incompatibility(
                        "PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL",
                        path,
                        "has a closed content model and lacks the property",
                    );
                }
            }

            ContentModel::PartiallyOpen(schemas) => {
                for allowed in schemas {
                    self.compare_subschemas(allowed, property, path);
                }
            }
        }
    }

    /// Reports each property that only the reader requires and that has no default.
    fn check_required(&mut self, new: &Object, old: &Object, path: &str) {
        let Some(Json::Array(names)) = new.get("required") else {
            return;
        };

        for name in names.iter().filter_map(Json::as_str) {
            if is_required(old, name) {
                continue;
            }

            if let Some(property) = keyword_entry(new, "properties", name) {
                // Do not report a required property that is new in this schema, because the check for added properties
                // already reports it.
                let is_added = keyword_entry(old, "properties", name).is_none();
                if is_added || has_default(property) {
                    continue;
                }
            }

            self.add_incompatibility(
                "REQUIRED_ATTRIBUTE_ADDED",
                &nested_path(path, "required", name),
                "has a new required property",
            );
        }
    }

    /// Checks `dependencies` and the keywords that replaced it in draft 2019-09.
    fn check_dependencies(&mut self, new: &TypedSchema<'a>, old: &TypedSchema<'a>, path: &str) {
        for keyword in ["dependencies", "dependentRequired", "dependentSchemas"] {
            for (name, reader) in keyword_entries(new.keywords, keyword) {
                let path = nested_path(path, keyword, name);

                match keyword_entry(old.keywords, keyword, name) {
                    None => self.report_added_dependency(reader, &path),
                    Some(writer) if reader.is_array() || writer.is_array() => {
                        self.check_dependency_array(reader, writer, &path)
                    }
                    Some(writer) => {
                        self.compare_subschemas(new.child(reader), old.child(writer), &path)
                    }
                }
            }
        }
    }

    fn report_added_dependency(&mut self, dependency: &Json, path: &str) {
        let reason = if dependency.is_array() {
            "DEPENDENCY_ARRAY_ADDED"
        } else {
            "DEPENDENCY_SCHEMA_ADDED"
        };
        self.add_incompatibility(reason, path, "has a new dependency");
    }

    /// Compares two dependencies of which at least one is an array of property names.
    fn check_dependency_array(&mut self, new: &Json, old: &Json, path: &str) {
        let (Json::Array(new), Json::Array(old)) = (new, old) else {
            return self.add_incompatibility(
                "DEPENDENCY_ARRAY_CHANGED",
                path,
                "has a different dependency",
            );
        };

        if !new.iter().all(|name| old.contains(name)) {
            self.add_incompatibility(
                "DEPENDENCY_ARRAY_EXTENDED",
                path,
                "has an extended dependency array",
            );
        }
    }

    /// Checks the compatibility of `additionalProperties` or `additionalItems`. If the keyword is missing or `true`,
    /// any additional property or item is allowed.
    pub(super) fn check_additional_keyword(
        &mut self,
        new: Option<Subschema<'a>>,
        old: Option<Subschema<'a>>,
        [removed, narrowed]: [&'static str; 2],
        path: &str,
    ) {
        let allow_any = Json::Bool(true);
        let new_json = new.map_or(&allow_any, |new| new.json);
        let old_json = old.map_or(&allow_any, |old| old.json);

        match (new_json, old_json) {
            (Json::Bool(true), _) | (_, Json::Bool(false)) => {}
            (Json::Bool(false), _) => {
                self.add_incompatibility(removed, path, "has a closed content model")
            }
            (_, Json::Bool(true)) => {
                self.add_incompatibility(narrowed, path, "has a narrower content model")
            }
            (_, _) => {
                if let (Some(new), Some(old)) = (new, old) {
                    self.compare_subschemas(new, old, path);
                }
            }
        }
    }
}

/// Returns what an object schema allows for the property `name`, which it does not declare.
fn content_model<'a>(schema: &TypedSchema<'a>, name: &str) -> ContentModel<'a> {
    let mut matched = Vec::new();
    for (pattern, json) in keyword_entries(schema.keywords, "patternProperties") {
        if let Ok(pattern) = regex::Regex::new(pattern)
            && pattern.is_match(name)
        {
            matched.push(schema.child(json));
        }
    }
    if !matched.is_empty() {
        return ContentModel::PartiallyOpen(matched);
    }

    ContentModel::of_additional(schema.keyword("additionalProperties"))
}

/// Returns the entries of a keyword whose value is an object, such as `properties`.
fn keyword_entries<'a>(
    object: &'a Object,
    keyword: &str,
) -> impl Iterator<Item = (&'a String, &'a Json)> {
    object
        .get(keyword)
        .and_then(Json::as_object)
        .into_iter()
        .flatten()
}

fn keyword_entry<'a>(object: &'a Object, keyword: &str, name: &str) -> Option<&'a Json> {
    object.get(keyword)?.get(name)
}

fn nested_path(path: &str, keyword: &str, name: &str) -> String {
    child_path(&child_path(path, keyword), name)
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
