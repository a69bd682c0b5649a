//! Schema registration, lookup and compatibility testing.

use super::compatibility::IncompatibleVersion;
use super::guid::Guid;
use super::metadata::SchemaMetadata;
use super::record::{DEFAULT_TENANT, RecordKey, version_record};
use super::settings::Mode;
use super::state::{Reference, RegistryState, SchemaVersion, VersionSelector};
use super::{ChangePlan, RegistryError, subject};
use crate::schema::{Schema, SchemaType};
use serde_json::{Value as Json, json};
use std::sync::Arc;
use types::Timestamp;

/// The metadata property that records the version number when a registration request specifies the version explicitly.
pub(super) const VERSION_PROPERTY: &str = "confluent:version";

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
    /// The version number that the schema must be registered as, if the request specifies one.
    pub version: Option<i32>,
    /// The ID that the schema already has in another registry, if the schema is being imported.
    pub id: Option<i32>,
}

impl NewSchema {
    /// Parses a request body. Data contract rules are ignored, as in the free edition of Confluent Schema Registry.
    ///
    /// # Errors
    /// Returns an error if a field has the wrong type.
    pub fn from_json(json: &Json) -> Result<NewSchema, RegistryError> {
        let type_error =
            |name: &str| RegistryError::new(400, format!("`{name}` has a value of the wrong type"));
        let part = |name: &str| json.get(name).filter(|value| !value.is_null());
        let text = |name: &str| {
            part(name)
                .map(|v| {
                    v.as_str()
                        .map(str::to_owned)
                        .ok_or_else(|| type_error(name))
                })
                .transpose()
        };
        let number = |name: &str| {
            let as_i32 = |value: &Json| value.as_i64().and_then(|value| i32::try_from(value).ok());
            part(name)
                .map(|value| as_i32(value).ok_or_else(|| type_error(name)))
                .transpose()
        };
        let references = match part("references") {
            None => Vec::new(),
            Some(list) => {
                let list = list.as_array().ok_or_else(|| type_error("references"))?;
                list.iter()
                    .map(|one| Reference::from_json(one).ok_or_else(|| type_error("references")))
                    .collect::<Result<_, _>>()?
            }
        };
        Ok(NewSchema {
            text: text("schema")?.unwrap_or_default(),
            kind: text("schemaType")?,
            references,
            metadata: part("metadata").and_then(SchemaMetadata::from_json),
            version: number("version")?.filter(|version| *version > 0),
            id: number("id")?.filter(|id| *id >= 0),
        })
    }
}

/// A request's schema in the form that the registry would store.
#[derive(Clone, Debug)]
pub struct CanonicalSchema {
    kind: SchemaType,
    schema: Schema,
    text: String,
    references: Vec<Reference>,
    metadata: Option<SchemaMetadata>,
}

impl RegistryState {
    /// Parses the schema in a request and converts it to the form in which it would be stored under the subject `name`.
    fn canonicalize_schema(
        &self,
        name: &str,
        new: &NewSchema,
        normalize: bool,
    ) -> Result<CanonicalSchema, RegistryError> {
        let kind = new.kind.as_deref().unwrap_or("AVRO");
        let kind = SchemaType::from_name(&kind.to_ascii_uppercase())
            .ok_or_else(|| RegistryError::invalid_schema(format!("Invalid schema type {kind}")))?;
        let mut references = new.references.clone();
        for reference in references
            .iter_mut()
            .filter(|reference| reference.version == -1)
        {
            let named = subject::qualify(subject::context_of(name), &reference.subject);
            if let Some(latest) = self.live_versions(&named).next_back() {
                reference.version = latest.version;
            }
        }
        let schema = self.parse_schema(kind, &new.text, &references)?;
        let text = if normalize || self.should_normalize(name) {
            schema.normalized_text()
        } else {
            schema.text()
        };
        let metadata = self.merged_metadata(name, new.metadata.as_ref());
        Ok(CanonicalSchema {
            kind,
            schema,
            text,
            references,
            metadata,
        })
    }

    /// Returns the subject's newest version that is identical to `target`. Metadata is compared only if `target` has
    /// metadata.
    fn find_identical_version(
        &self,
        name: &str,
        target: &CanonicalSchema,
        deleted_too: bool,
    ) -> Option<&Arc<SchemaVersion>> {
        let is_match = |version: &&Arc<SchemaVersion>| {
            (deleted_too || !version.is_deleted)
                && version.kind == target.kind
                && version.references == target.references
                && (target.metadata.is_none() || version.metadata == target.metadata)
        };
        self.versions(name)
            .rev()
            .filter(is_match)
            .find(|version| version.text == target.text)
    }

    /// Returns the newest version that is equivalent to `target` but may be stored with different text, for example
    /// because it was normalized or was written by another registry implementation.
    fn find_equivalent(
        &self,
        name: &str,
        target: &CanonicalSchema,
        deleted_too: bool,
    ) -> Option<&Arc<SchemaVersion>> {
        let normalized = target.schema.normalized_text();
        let is_equivalent = |version: &&Arc<SchemaVersion>| {
            (deleted_too || !version.is_deleted)
                && version.kind == target.kind
                && version.references == target.references
                && (target.metadata.is_none() || version.metadata == target.metadata)
                && (version.text == normalized
                    || self
                        .parse_version_schema(version)
                        .is_ok_and(|schema| schema.text() == target.text))
        };
        self.versions(name).rev().find(is_equivalent)
    }

    pub(super) fn register(
        &self,
        name: &str,
        new: &NewSchema,
        normalize: bool,
    ) -> Result<ChangePlan, RegistryError> {
        let name = self.resolve_alias(name);
        let mode = self.mode(Some(&name));
        let found = |version: &SchemaVersion, with_time| ChangePlan {
            records: Vec::new(),
            response: register_response(version, with_time),
        };
        if new.text.trim().is_empty() {
            let latest = self.live_versions(&name).next_back();
            return latest
                .map(|version| found(version, false))
                .ok_or_else(|| RegistryError::invalid_schema("Empty schema"));
        }
        let mut schema = self.canonicalize_schema(&name, new, normalize)?;
        if let Some(version) = new.version.filter(|_| mode != Mode::Import) {
            let mut metadata = schema.metadata.take().unwrap_or_default();
            metadata
                .properties
                .insert(VERSION_PROPERTY.to_owned(), version.to_string());
            schema.metadata = Some(metadata);
        }
        if new.id.is_none() || mode != Mode::Import {
            if let Some(version) = self.find_identical_version(&name, &schema, false) {
                return Ok(found(version, false));
            }
            if let Some(version) = self.find_equivalent(&name, &schema, false) {
                return Ok(found(version, true));
            }
        }
        match (mode, new.id) {
            (Mode::ReadOnly | Mode::ReadOnlyOverride, _) => {
                return Err(RegistryError::forbidden_by_mode(
                    &name,
                    "is in read-only mode",
                ));
            }
            (Mode::Forward, _) => {
                return Err(RegistryError::forbidden_by_mode(
                    &name,
                    "is in forward mode",
                ));
            }
            (Mode::ReadWrite, Some(_)) => {
                return Err(RegistryError::forbidden_by_mode(
                    &name,
                    "is not in import mode",
                ));
            }
            (Mode::Import, None) => {
                return Err(RegistryError::forbidden_by_mode(
                    &name,
                    "is not in read-write mode",
                ));
            }
            (Mode::ReadWrite, None) | (Mode::Import, Some(_)) => {}
        }
        let highest = self
            .versions(&name)
            .next_back()
            .map_or(0, |version| version.version);
        if mode != Mode::Import {
            if new.version.is_some_and(|version| version != highest + 1) {
                return Err(RegistryError::invalid_schema(
                    "Version is not one more than previous version",
                ));
            }
            self.check_compatibility(&name, &schema)?;
        }
        let version = new.version.unwrap_or(highest + 1);
        self.records_for_new_version(&name, schema, version, new.id)
    }

    fn check_compatibility(
        &self,
        name: &str,
        schema: &CanonicalSchema,
    ) -> Result<(), RegistryError> {
        let Some(conflict) = self.first_conflict(name, &schema.schema, schema.metadata.as_ref())?
        else {
            return Ok(());
        };
        let reasons = conflict.confluent_messages().join(", ");
        let message = "Schema being registered is incompatible with an earlier schema for subject";
        Err(RegistryError::new(
            40901,
            format!("{message} \"{name}\", details: [{reasons}]"),
        ))
    }

    /// Returns the records that add a new version. If an identical version is soft-deleted, the records also delete
    /// that version permanently.
    fn records_for_new_version(
        &self,
        name: &str,
        schema: CanonicalSchema,
        version: i32,
        id: Option<i32>,
    ) -> Result<ChangePlan, RegistryError> {
        let context = subject::context_of(name);
        let guid = Guid::compute(&schema.text, &schema.references, schema.metadata.as_ref());
        if let Some(id) = id
            && self
                .versions_with_id(context, id)
                .any(|other| other.guid != guid)
        {
            let context = subject::display_context(context);
            let message =
                format!("Overwrite new schema with id {id} in context {context} is not permitted.");
            return Err(RegistryError::new(42205, message));
        }
        let id = id
            .or_else(|| self.id_for_guid(context, guid))
            .or_else(|| self.next_id(context));
        let id = id.ok_or_else(|| RegistryError::new(50001, "no schema IDs are left"))?;
        let mut records = Vec::new();
        if context != subject::DEFAULT_CONTEXT && !self.contexts.contains(context) {
            let key = RecordKey::Context {
                context: context.to_owned(),
            };
            records.push(key.to_record(&json!({"tenant": DEFAULT_TENANT, "context": context})));
        }
        if let Some(old) = self
            .find_identical_version(name, &schema, true)
            .filter(|old| old.is_deleted && old.version != version)
        {
            records.push(
                RecordKey::Schema {
                    subject: name.to_owned(),
                    version: old.version,
                }
                .tombstone(),
            );
        }
        let version = SchemaVersion {
            subject: name.to_owned(),
            version,
            id,
            kind: schema.kind,
            references: schema.references,
            metadata: schema.metadata,
            text: schema.text,
            is_deleted: false,
            guid,
            timestamp: Timestamp(0),
        };
        records.push(version_record(&version));
        Ok(ChangePlan {
            records,
            response: register_response(&version, false),
        })
    }

    /// Looks up a schema under a subject.
    ///
    /// # Errors
    /// Returns an error if the schema is invalid or the subject does not have it.
    pub fn lookup_schema(
        &self,
        name: &str,
        new: &NewSchema,
        normalize: bool,
        deleted_too: bool,
    ) -> Result<Json, RegistryError> {
        let name = self.resolve_alias(name);
        if !self
            .versions(&name)
            .any(|version| deleted_too || !version.is_deleted)
        {
            return Err(RegistryError::subject_not_found(&name));
        }
        let schema = self.canonicalize_schema(&name, new, normalize)?;
        let found = self
            .find_identical_version(&name, &schema, deleted_too)
            .or_else(|| self.find_equivalent(&name, &schema, deleted_too));
        let found = found.ok_or_else(RegistryError::schema_not_found)?;
        let mut json = register_response(found, false);
        if let Some(json) = json.as_object_mut() {
            json.insert("subject".to_owned(), json!(found.subject));
        }
        Ok(json)
    }

    /// Tests whether a schema is compatible with the version `which`. If `which` is `None`, tests against all versions
    /// required by the subject's compatibility level. Returns the first incompatible version.
    ///
    /// # Errors
    /// Returns an error if the version does not exist or the schema is invalid.
    pub fn test_compatibility(
        &self,
        name: &str,
        which: Option<VersionSelector>,
        new: &NewSchema,
        normalize: bool,
    ) -> Result<Option<IncompatibleVersion>, RegistryError> {
        let name = self.resolve_alias(name);
        let schema = self.canonicalize_schema(&name, new, normalize)?;
        let version = match which {
            None => return self.first_conflict(&name, &schema.schema, schema.metadata.as_ref()),
            Some(VersionSelector::Latest) => self.live_versions(&name).next_back(),
            Some(VersionSelector::Number(number)) => {
                let found = self
                    .live_versions(&name)
                    .find(|version| version.version == number);
                Some(found.ok_or_else(|| RegistryError::version_not_found(number))?)
            }
        };
        self.find_conflict_in(
            &schema.schema,
            version.into_iter(),
            self.compatibility_level(Some(&name)),
        )
    }
}

/// Returns the response to a registration.
fn register_response(version: &SchemaVersion, with_time: bool) -> Json {
    let mut json = super::view::version_to_json(version, with_time);
    if let Some(json) = json.as_object_mut() {
        json.shift_remove("subject");
    }
    json
}
