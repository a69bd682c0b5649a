//! Object compatibility. A content model is open if undeclared properties are allowed, closed if they are not, and
//! partially open if they must match a schema.

use super::limits::{OBJECT_LOWER, OBJECT_UPPER};
use super::{Check, Place, Shape, inside};
use crate::difference::Roles;
use serde_json::{Map, Value as Json};

type Object = Map<String, Json>;

/// The values that an object allows for an undeclared property.
pub(super) enum ContentModel<'a> {
    Open,
    Closed,
    Partly(Vec<Place<'a>>),
}

impl<'a> Check<'a> {
    pub(super) fn object(&mut self, new: (Place<'a>, &'a Object), old: (Place<'a>, &'a Object), path: &str) {
        self.limits(OBJECT_LOWER, OBJECT_UPPER, new.1, old.1, path);
        self.required(new.1, old.1, path);
        self.dependencies(new, old, path);
        let keywords = ["ADDITIONAL_PROPERTIES_REMOVED", "ADDITIONAL_PROPERTIES_NARROWED"];
        let at = inside(path, "additionalProperties");
        self.additional(
            new.0,
            new.1.get("additionalProperties"),
            old.0,
            old.1.get("additionalProperties"),
            keywords,
            &at,
        );
        let (readers, writers) = (part(new.1, "properties"), part(old.1, "properties"));
        for (name, reader) in readers.into_iter().flatten() {
            let at = inside(&inside(path, "properties"), name);
            match writers.and_then(|writers| writers.get(name)) {
                Some(writer) => self.places(new.0.inside(reader), old.0.inside(writer), &at),
                None => self.added(name, new.0.inside(reader), new.1, old, &at),
            }
        }
        for (name, writer) in writers.into_iter().flatten() {
            if readers.is_none_or(|readers| !readers.contains_key(name)) {
                let at = inside(&inside(path, "properties"), name);
                self.removed(name, old.0.inside(writer), new, &at);
            }
        }
    }

    /// Checks a property that only the reader declares.
    fn added(&mut self, name: &str, property: Place<'a>, new: &Object, old: (Place<'a>, &'a Object), path: &str) {
        let is_demanded = is_required(new, name) && !has_default(property.json);
        let Roles { reader, writer } = self.roles;
        match content(old, name) {
            ContentModel::Open if !matches!(self.reader.shape(property), Shape::Any) => {
                let description = format!(
                    "The {reader} schema has an open content model and has a property or item at path '{path}' which is missing in the {writer} schema"
                );
                self.add_described("OPTIONAL_PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL", path, description);
            }
            ContentModel::Open => {}
            ContentModel::Partly(allowed) => {
                allowed.into_iter().for_each(|allowed| self.places(property, allowed, path));
            }
            ContentModel::Closed => {}
        }
        if is_demanded {
            self.add("REQUIRED_PROPERTY_ADDED_TO_UNOPEN_CONTENT_MODEL", path, "has a new required property");
        }
    }

    /// Checks a property that only the writer declares.
    fn removed(&mut self, name: &str, property: Place<'a>, new: (Place<'a>, &'a Object), path: &str) {
        match content(new, name) {
            ContentModel::Open => {}
            ContentModel::Closed if matches!(self.writer.shape(property), Shape::Never) => {}
            ContentModel::Closed => {
                self.add(
                    "PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL",
                    path,
                    "has a closed content model and lacks the property",
                );
            }
            ContentModel::Partly(allowed) => {
                allowed.into_iter().for_each(|allowed| self.places(allowed, property, path));
            }
        }
    }

    fn required(&mut self, new: &Object, old: &Object, path: &str) {
        let Some(Json::Array(names)) = new.get("required") else { return };
        for name in names.iter().filter_map(Json::as_str) {
            let property = part(new, "properties").and_then(|properties| properties.get(name));
            let was_named = part(old, "properties").is_some_and(|properties| properties.contains_key(name));
            // A required property that is also new is reported as an added property.
            let is_told = property.is_some() && !was_named;
            if !is_required(old, name) && !is_told && !property.is_some_and(has_default) {
                self.add(
                    "REQUIRED_ATTRIBUTE_ADDED",
                    &inside(&inside(path, "required"), name),
                    "has a new required property",
                );
            }
        }
    }

    /// Checks `dependencies` and the keywords that replaced it in draft 2019-09.
    fn dependencies(&mut self, new: (Place<'a>, &'a Object), old: (Place<'a>, &'a Object), path: &str) {
        for keyword in ["dependencies", "dependentRequired", "dependentSchemas"] {
            for (name, reader) in part(new.1, keyword).into_iter().flatten() {
                let at = inside(&inside(path, keyword), name);
                match (reader, part(old.1, keyword).and_then(|old| old.get(name))) {
                    (Json::Array(_), None) => self.add("DEPENDENCY_ARRAY_ADDED", &at, "has a new dependency"),
                    (_, None) => self.add("DEPENDENCY_SCHEMA_ADDED", &at, "has a new dependency"),
                    (Json::Array(new), Some(Json::Array(old))) => {
                        if !new.iter().all(|name| old.contains(name)) {
                            self.add("DEPENDENCY_ARRAY_EXTENDED", &at, "has an extended dependency array");
                        }
                    }
                    (Json::Array(_), Some(_)) | (_, Some(Json::Array(_))) => {
                        self.add("DEPENDENCY_ARRAY_CHANGED", &at, "has a different dependency");
                    }
                    (reader, Some(writer)) => self.places(new.0.inside(reader), old.0.inside(writer), &at),
                }
            }
        }
    }

    /// Checks `additionalProperties` or `additionalItems`. A missing or `true` value means an open content model.
    pub(super) fn additional(
        &mut self,
        new_at: Place<'a>,
        new: Option<&'a Json>,
        old_at: Place<'a>,
        old: Option<&'a Json>,
        [removed, narrowed]: [&'static str; 2],
        path: &str,
    ) {
        match (new.unwrap_or(&Json::Bool(true)), old.unwrap_or(&Json::Bool(true))) {
            (Json::Bool(true), _) | (_, Json::Bool(false)) => {}
            (Json::Bool(false), _) => self.add(removed, path, "has a closed content model"),
            (_, Json::Bool(true)) => self.add(narrowed, path, "has a narrower content model"),
            (_, _) => {
                if let (Some(new), Some(old)) = (new, old) {
                    self.places(new_at.inside(new), old_at.inside(old), path);
                }
            }
        }
    }
}

fn content<'a>((place, object): (Place<'a>, &'a Object), name: &str) -> ContentModel<'a> {
    let is_match = |pattern: &str| regex::Regex::new(pattern).is_ok_and(|pattern| pattern.is_match(name));
    let patterns = part(object, "patternProperties").into_iter().flatten();
    let matched: Vec<Place<'a>> =
        patterns.filter(|(pattern, _)| is_match(pattern)).map(|(_, json)| place.inside(json)).collect();
    if !matched.is_empty() {
        return ContentModel::Partly(matched);
    }
    match object.get("additionalProperties") {
        None | Some(Json::Bool(true)) => ContentModel::Open,
        Some(Json::Bool(false)) => ContentModel::Closed,
        Some(schema) => ContentModel::Partly(vec![place.inside(schema)]),
    }
}

fn part<'a>(object: &'a Object, keyword: &str) -> Option<&'a Object> {
    object.get(keyword).and_then(Json::as_object)
}

fn is_required(object: &Object, name: &str) -> bool {
    object.get("required").and_then(Json::as_array).is_some_and(|names| names.iter().any(|known| known == name))
}

fn has_default(property: &Json) -> bool {
    property.get("default").is_some()
}
