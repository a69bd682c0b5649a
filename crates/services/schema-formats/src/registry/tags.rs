//! Tags on Avro records and fields. Changing them registers a new version of the schema.

use super::register::{NewSchema, VERSION_PROPERTY};
use super::state::{RegistryState, VersionSelector};
use super::{ChangePlan, RegistryError};
use crate::schema::SchemaType;
use serde_json::{Map, Value as Json};

/// The Avro schema attribute from which Confluent's clients read tags.
const TAGS_ATTRIBUTE: &str = "confluent:tags";

impl RegistryState {
    pub(super) fn update_tags(
        &self,
        name: &str,
        which: VersionSelector,
        request: &Map<String, Json>,
    ) -> Result<ChangePlan, RegistryError> {
        let version = self.find_version(name, which, false)?;
        if version.kind != SchemaType::Avro {
            let message = format!(
                "inline tags are supported only in Avro schemas, not {}: put the tags in the schema's metadata instead",
                version.kind.name()
            );
            return Err(RegistryError::invalid_schema(message));
        }
        let unreadable =
            |error: serde_json::Error| RegistryError::invalid_schema(error.to_string());
        let mut json: Json = serde_json::from_str(&version.text).map_err(unreadable)?;
        for (list, is_added) in [("tagsToRemove", false), ("tagsToAdd", true)] {
            for change in request
                .get(list)
                .and_then(Json::as_array)
                .into_iter()
                .flatten()
            {
                let path = change
                    .pointer("/schemaEntity/entityPath")
                    .and_then(Json::as_str)
                    .unwrap_or_default();
                let entity = find_record_or_field(&mut json, "", path).ok_or_else(|| {
                    RegistryError::invalid_schema(format!("path '{path}' not found in the schema"))
                })?;
                let tags = change
                    .get("tags")
                    .and_then(Json::as_array)
                    .cloned()
                    .unwrap_or_default();
                add_or_remove_tags(entity, &tags, is_added);
            }
        }
        let next = self
            .versions(&version.subject)
            .next_back()
            .map_or(1, |last| last.version + 1);
        let mut metadata = version.metadata.clone().unwrap_or_default();
        metadata.properties.remove(VERSION_PROPERTY);
        let new = NewSchema {
            text: json.to_string(),
            kind: Some(version.kind.name().to_owned()),
            references: version.references.clone(),
            metadata: Some(metadata),
            version: Some(next),
            id: None,
        };
        self.register(&version.subject, &new, false)
    }
}

fn add_or_remove_tags(entity: &mut Map<String, Json>, tags: &[Json], is_added: bool) {
    let mut known = entity
        .get(TAGS_ATTRIBUTE)
        .and_then(Json::as_array)
        .cloned()
        .unwrap_or_default();
    known.retain(|tag| !tags.contains(tag));
    if is_added {
        known.extend(tags.iter().cloned());
    }
    match known.is_empty() {
        true => drop(entity.shift_remove(TAGS_ATTRIBUTE)),
        false => drop(entity.insert(TAGS_ATTRIBUTE.to_owned(), Json::Array(known))),
    }
}

/// Finds the record or field at a path such as `ns.Order.total`.
fn find_record_or_field<'a>(
    json: &'a mut Json,
    space: &str,
    path: &str,
) -> Option<&'a mut Map<String, Json>> {
    match json {
        Json::Array(branches) => branches
            .iter_mut()
            .find_map(|branch| find_record_or_field(branch, space, path)),
        Json::Object(object) => {
            let text = |name: &str| {
                object
                    .get(name)
                    .and_then(Json::as_str)
                    .unwrap_or_default()
                    .to_owned()
            };
            let (name, own_space) = (text("name"), text("namespace"));
            let space = if own_space.is_empty() {
                space.to_owned()
            } else {
                own_space
            };
            let full = if space.is_empty() || name.contains('.') {
                name
            } else {
                format!("{space}.{name}")
            };
            if full == path && !full.is_empty() {
                return Some(object);
            }
            let field_name = path
                .strip_prefix(&full)
                .and_then(|rest| rest.strip_prefix('.'))
                .map(str::to_owned);
            for inner in ["items", "values", "type"] {
                if object.get(inner).is_some_and(|inner| {
                    find_record_or_field(&mut inner.clone(), &space, path).is_some()
                }) {
                    return find_record_or_field(object.get_mut(inner)?, &space, path);
                }
            }
            let fields = object.get_mut("fields")?.as_array_mut()?;
            for field in fields {
                let is_match = field
                    .get("name")
                    .and_then(Json::as_str)
                    .is_some_and(|name| Some(name) == field_name.as_deref());
                if is_match {
                    return field.as_object_mut();
                }
                if field.get("type").is_some_and(|inner| {
                    find_record_or_field(&mut inner.clone(), &space, path).is_some()
                }) {
                    return find_record_or_field(field.get_mut("type")?, &space, path);
                }
            }
            None
        }
        _ => None,
    }
}
