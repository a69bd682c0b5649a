//! The schema in the body of a request.

use super::RegistryError;
use super::metadata::SchemaMetadata;
use super::reference::Reference;
use super::rules::RuleSet;
use serde_json::Value as Json;

/// A schema in a request.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NewSchema {
    /// The schema text. If it is empty, the text of the subject's latest version is used.
    pub text: String,
    /// The schema type; Avro by default.
    pub kind: Option<String>,
    /// The schema's references.
    pub references: Vec<Reference>,
    /// The schema's metadata.
    pub metadata: Option<SchemaMetadata>,
    /// The schema's rules. With `None`, a new version keeps the rules of the subject's latest version.
    pub rules: Option<RuleSet>,
    /// The version number that the schema must be registered as, if the request specifies one.
    pub version: Option<i32>,
    /// The ID that the schema already has in another registry, if the schema is being imported.
    pub id: Option<i32>,
}

impl NewSchema {
    /// Parses a request body.
    ///
    /// # Errors
    /// Returns an error if a field has the wrong type or is not supported.
    pub fn from_json(json: &Json) -> Result<NewSchema, RegistryError> {
        reject_fields(
            json,
            &["schemaTagsToAdd", "schemaTagsToRemove"],
            "put the tags in the schema's text or metadata",
        )?;

        let references = parse_references(json)?;
        let text = string_field(json, "schema")?;
        let kind = string_field(json, "schemaType")?;
        let metadata = parse_metadata(json)?;
        let rules = non_null_field(json, "ruleSet")
            .map(|rules| RuleSet::from_request("ruleSet", rules))
            .transpose()?;
        let version = int_field(json, "version")?;
        let id = int_field(json, "id")?;

        Ok(NewSchema {
            text: text.unwrap_or_default(),
            kind,
            references,
            metadata,
            rules,
            version: version.filter(|version| *version > 0),
            id: id.filter(|id| *id >= 0),
        })
    }
}

/// Rejects a request that has entries in one of these lists. Ignoring them could leave a field unencrypted.
pub(super) fn reject_fields(json: &Json, names: &[&str], fix: &str) -> Result<(), RegistryError> {
    for name in names {
        if json[name].as_array().is_some_and(|list| !list.is_empty()) {
            let reason = format!("`{name}` is not supported: {fix}");
            return Err(RegistryError::invalid_schema(reason));
        }
    }

    Ok(())
}

fn parse_metadata(json: &Json) -> Result<Option<SchemaMetadata>, RegistryError> {
    match non_null_field(json, "metadata") {
        None => Ok(None),
        Some(metadata @ Json::Object(_)) => Ok(SchemaMetadata::from_json(metadata)),
        Some(_) => Err(type_error("metadata")),
    }
}

fn parse_references(json: &Json) -> Result<Vec<Reference>, RegistryError> {
    let Some(value) = non_null_field(json, "references") else {
        return Ok(Vec::new());
    };

    let items = value.as_array().ok_or_else(|| type_error("references"))?;
    items
        .iter()
        .map(|item| Reference::from_json(item).ok_or_else(|| type_error("references")))
        .collect()
}

fn string_field(json: &Json, name: &str) -> Result<Option<String>, RegistryError> {
    match non_null_field(json, name) {
        None => Ok(None),
        Some(Json::String(text)) => Ok(Some(text.clone())),
        Some(_) => Err(type_error(name)),
    }
}

fn int_field(json: &Json, name: &str) -> Result<Option<i32>, RegistryError> {
    let Some(value) = non_null_field(json, name) else {
        return Ok(None);
    };

    let number = value.as_i64().ok_or_else(|| type_error(name))?;
    i32::try_from(number)
        .map(Some)
        .map_err(|_| type_error(name))
}

fn non_null_field<'a>(json: &'a Json, name: &str) -> Option<&'a Json> {
    json.get(name).filter(|value| !value.is_null())
}

fn type_error(name: &str) -> RegistryError {
    RegistryError::new(400, format!("`{name}` has a value of the wrong type"))
}
