//! Tags on Avro records and fields. Changing them registers a new version of the schema.

use super::RegistryError;
use super::new_schema::{NewSchema, reject_fields};
use super::record::ChangePlan;
use super::register::carried_metadata;
use super::state::RegistryState;
use super::version::VersionSelector;
use crate::schema::SchemaType;
use serde_json::{Map, Value as Json};

/// The Avro schema attribute from which Confluent's clients read tags.
const TAGS_ATTRIBUTE: &str = "confluent:tags";

#[derive(Clone, Copy, PartialEq, Eq)]
enum TagChange {
    Add,
    Remove,
}

impl RegistryState {
    /// Plans a new version that is the version `which` with the request's tags removed and added.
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

        let mut json: Json = serde_json::from_str(&version.text)
            .map_err(|error| RegistryError::invalid_schema(error.to_string()))?;
        change_tags(&mut json, request.get("tagsToRemove"), TagChange::Remove)?;
        change_tags(&mut json, request.get("tagsToAdd"), TagChange::Add)?;

        let next = self
            .versions(&version.subject)
            .next_back()
            .map_or(1, |last| last.version + 1);

        let request = Json::Object(request.clone());
        let fix = "send the whole `ruleSet`";
        reject_fields(&request, &["rulesToMerge", "rulesToRemove"], fix)?;
        let requested = NewSchema::from_json(&request)?;

        let new = NewSchema {
            text: json.to_string(),
            kind: Some(version.kind.name().to_owned()),
            references: version.references.clone(),
            metadata: requested.metadata.or_else(|| carried_metadata(version)),
            rules: requested.rules.or_else(|| version.rules.clone()),
            version: Some(next),
            id: None,
        };
        self.register(&version.subject, &new, false)
    }
}

/// Applies one list of a request to the schema. Each entry names a record or field, and the tags to add or remove.
fn change_tags(
    schema: &mut Json,
    entries: Option<&Json>,
    change: TagChange,
) -> Result<(), RegistryError> {
    let Some(Json::Array(entries)) = entries else {
        return Ok(());
    };

    for entry in entries {
        let path = entry
            .pointer("/schemaEntity/entityPath")
            .and_then(Json::as_str)
            .unwrap_or_default();
        let Some(entity) = find_record_or_field(schema, path) else {
            return Err(RegistryError::invalid_schema(format!(
                "path '{path}' not found in the schema"
            )));
        };

        add_or_remove_tags(entity, &tag_list(entry.get("tags")), change);
    }

    Ok(())
}

fn add_or_remove_tags(entity: &mut Map<String, Json>, tags: &[Json], change: TagChange) {
    let mut entity_tags = tag_list(entity.get(TAGS_ATTRIBUTE));
    entity_tags.retain(|tag| !tags.contains(tag));
    if change == TagChange::Add {
        entity_tags.extend(tags.iter().cloned());
    }

    if entity_tags.is_empty() {
        entity.shift_remove(TAGS_ATTRIBUTE);
    } else {
        entity.insert(TAGS_ATTRIBUTE.to_owned(), Json::Array(entity_tags));
    }
}

fn tag_list(json: Option<&Json>) -> Vec<Json> {
    json.and_then(Json::as_array).cloned().unwrap_or_default()
}

/// Finds the record or field at a path such as `ns.Order.total`.
fn find_record_or_field<'a>(schema: &'a mut Json, path: &str) -> Option<&'a mut Map<String, Json>> {
    let pointer = pointer_in_type(schema, "", path)?;
    schema.pointer_mut(&pointer)?.as_object_mut()
}

/// Returns the JSON pointer from a type in the namespace `space` to the record or field at `path`.
fn pointer_in_type(json: &Json, space: &str, path: &str) -> Option<String> {
    match json {
        Json::Object(object) => pointer_in_object(object, space, path),
        Json::Array(branches) => branches.iter().enumerate().find_map(|(index, branch)| {
            let rest = pointer_in_type(branch, space, path)?;
            Some(format!("/{index}{rest}"))
        }),
        _ => None,
    }
}

/// Returns the JSON pointer from a type that is written as an object to the record or field at `path`.
fn pointer_in_object(object: &Map<String, Json>, enclosing: &str, path: &str) -> Option<String> {
    let (space, full_name) = namespace_and_full_name(object, enclosing);
    if full_name == path && !full_name.is_empty() {
        return Some(String::new());
    }

    for keyword in ["items", "values", "type"] {
        if let Some(inner) = object.get(keyword)
            && let Some(rest) = pointer_in_type(inner, &space, path)
        {
            return Some(format!("/{keyword}{rest}"));
        }
    }

    // The path of one of this record's fields is the record's full name, a dot and the field's name.
    let field_name = path
        .strip_prefix(&full_name)
        .and_then(|rest| rest.strip_prefix('.'));
    for (index, field) in object.get("fields")?.as_array()?.iter().enumerate() {
        if let Some(field_name) = field_name
            && field["name"] == field_name
        {
            return Some(format!("/fields/{index}"));
        }
        if let Some(rest) = pointer_in_type(&field["type"], &space, path) {
            return Some(format!("/fields/{index}/type{rest}"));
        }
    }

    None
}

/// Returns the namespace and the full name of a type that is defined within the namespace `enclosing`.
fn namespace_and_full_name(object: &Map<String, Json>, enclosing: &str) -> (String, String) {
    let name = object
        .get("name")
        .and_then(Json::as_str)
        .unwrap_or_default();
    let space = match object.get("namespace").and_then(Json::as_str) {
        None | Some("") => enclosing,
        Some(space) => space,
    };

    let full_name = if space.is_empty() || name.contains('.') {
        name.to_owned()
    } else {
        format!("{space}.{name}")
    };
    (space.to_owned(), full_name)
}

#[cfg(test)]
mod tests {
    use super::find_record_or_field;
    use serde_json::json;

    #[test]
    fn deeply_nested_field_is_found_in_one_pass() {
        let field = json!({"name": "total", "type": "int"});
        let order = json!({"type": "record", "name": "Order", "fields": [field]});
        let mut nested = json!(["null", order]);
        for _ in 0..60 {
            nested = json!({"type": "array", "items": nested});
        }
        let fields = json!([{"name": "orders", "type": nested}]);
        let mut schema =
            json!({"type": "record", "name": "R", "namespace": "ns", "fields": fields});

        let total = find_record_or_field(&mut schema, "ns.Order.total").cloned();
        assert_eq!(total.as_ref(), field.as_object());
        assert!(find_record_or_field(&mut schema, "ns.Order.tax").is_none());
    }
}
