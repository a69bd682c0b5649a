//! Schema registration, lookup and compatibility testing.

use super::compatibility::IncompatibleVersion;
use super::guid::Guid;
use super::metadata::SchemaMetadata;
use super::mode::Mode;
use super::new_schema::NewSchema;
use super::record::{ChangePlan, DEFAULT_TENANT, RecordKey, version_record};
use super::reference::{LATEST_VERSION, Reference};
use super::rules::{RequestedRules, RuleSet};
use super::state::RegistryState;
use super::version::{PrintedTextDigest, SchemaVersion, VersionSelector};
use super::{RegistryError, subject};
use crate::schema::{Schema, SchemaType};
use serde_json::{Value as Json, json};
use std::sync::Arc;
use types::Timestamp;

/// The metadata property that records the version number when a registration request specifies the version explicitly.
const VERSION_PROPERTY: &str = "confluent:version";

/// A request's schema in the form that the registry would store.
#[derive(Clone, Debug)]
pub struct CanonicalSchema {
    kind: SchemaType,
    schema: Schema,
    text: String,
    references: Vec<Reference>,
    metadata: Option<SchemaMetadata>,
    rules: RequestedRules,
}

/// The metadata and rules of a version.
struct Contract {
    metadata: Option<SchemaMetadata>,
    rules: Option<RuleSet>,
}

impl CanonicalSchema {
    /// Returns whether `version` has this schema's type and references, and its metadata and rules if it has any.
    fn matches_except_text(&self, version: &SchemaVersion) -> bool {
        if version.kind != self.kind || version.references != self.references {
            return false;
        }

        let contract = self.contract_after(Some(version));
        contract.rules == version.rules
            && (self.metadata.is_none() || contract.metadata == version.metadata)
    }

    /// Returns the metadata and rules that this schema gets as the successor of `previous`.
    fn contract_after(&self, previous: Option<&SchemaVersion>) -> Contract {
        let inherited = previous.and_then(|previous| previous.rules.as_ref());
        let rules = self.rules.resolve(inherited);

        // Tags select the fields that a rule applies to, so they stay as long as there are rules.
        let mut metadata = self.metadata.clone().unwrap_or_default();
        if rules.is_some()
            && metadata.tags.is_empty()
            && let Some(earlier) = previous.and_then(|previous| previous.metadata.as_ref())
        {
            metadata.tags.clone_from(&earlier.tags);
        }

        Contract {
            metadata: (metadata != SchemaMetadata::default()).then_some(metadata),
            rules,
        }
    }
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

        let references = self.pin_latest_references(name, &new.references);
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
            rules: self.requested_rules(name, new.rules.as_ref()),
        })
    }

    /// Replaces each reference to the latest version with that version's number. Subjects are looked up in the context
    /// of the subject `name`.
    fn pin_latest_references(&self, name: &str, references: &[Reference]) -> Vec<Reference> {
        let mut references = references.to_vec();

        for reference in &mut references {
            if reference.version != LATEST_VERSION {
                continue;
            }
            let referenced = subject::qualify(subject::context_of(name), &reference.subject);
            if let Some(latest) = self.live_versions(&referenced).next_back() {
                reference.version = latest.version;
            }
        }

        references
    }

    /// Returns the subject's newest version that is identical to `target`. Metadata is compared only if `target` has
    /// metadata.
    fn find_identical_version(
        &self,
        name: &str,
        target: &CanonicalSchema,
        deleted_too: bool,
    ) -> Option<&Arc<SchemaVersion>> {
        self.versions(name)
            .rev()
            .filter(|version| deleted_too || !version.is_deleted)
            .find(|version| version.text == target.text && target.matches_except_text(version))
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
        let digest = md5::compute(&target.text);
        let has_equivalent_text = |version: &SchemaVersion| {
            let print = || Some(self.parse_version_schema(version).ok()?.text());

            version.text == normalized
                || (version.printed_text_digest.get_or_compute(print) == Some(digest)
                    && print().as_ref() == Some(&target.text))
        };

        self.versions(name)
            .rev()
            .filter(|version| deleted_too || !version.is_deleted)
            .filter(|version| version.kind == target.kind)
            .find(|version| has_equivalent_text(version) && target.matches_except_text(version))
    }

    /// Plans the registration of a schema under a subject. If the subject already has the schema, the plan has no
    /// records and responds with the existing version.
    pub(super) fn register(
        &self,
        name: &str,
        new: &NewSchema,
        normalize: bool,
    ) -> Result<ChangePlan, RegistryError> {
        let name = self.resolve_alias(name);
        let mode = self.mode(Some(&name));
        let is_import = mode == Mode::Import;

        if new.text.trim().is_empty() {
            return self.register_with_latest_text(&name, new);
        }

        let mut schema = self.canonicalize_schema(&name, new, normalize)?;
        if !is_import && let Some(version) = new.version {
            let metadata = schema.metadata.get_or_insert_default();
            metadata
                .properties
                .insert(VERSION_PROPERTY.to_owned(), version.to_string());
        }

        // An import must keep its ID, even if the subject already has the schema under another one.
        let imports_id = is_import && new.id.is_some();
        if !imports_id && let Some(existing) = self.plan_existing_version(&name, &schema) {
            return Ok(existing);
        }

        // The mode is checked only now, so that registering an existing schema succeeds in read-only mode.
        check_mode_allows_registration(&name, mode, new.id)?;

        let version = self.check_new_version(&name, &schema, new.version, mode)?;
        let contract = if is_import {
            // An imported ID must keep the rules that it had.
            Contract {
                metadata: schema.metadata.clone(),
                rules: new
                    .rules
                    .clone()
                    .filter(|rules| *rules != RuleSet::default()),
            }
        } else {
            schema.contract_after(self.live_versions(&name).next_back().map(Arc::as_ref))
        };
        self.records_for_new_version(&name, schema, contract, version, new.id)
    }

    /// Plans a registration without schema text, which changes only the metadata or rules of the latest version.
    fn register_with_latest_text(
        &self,
        name: &str,
        new: &NewSchema,
    ) -> Result<ChangePlan, RegistryError> {
        let latest = self.live_versions(name).next_back();
        let Some(latest) = latest.filter(|latest| !latest.text.trim().is_empty()) else {
            return Err(RegistryError::invalid_schema("Empty schema"));
        };

        let metadata = new.metadata.clone().or_else(|| carried_metadata(latest));
        let rules = self.requested_rules(name, new.rules.as_ref());
        let keeps_rules = new.rules.is_none() || rules.resolve(None) == latest.rules;
        if new.metadata.is_none() && keeps_rules {
            return Ok(respond_with_existing(latest, Timestamps::Omit));
        }

        let completed = NewSchema {
            text: latest.text.clone(),
            kind: Some(latest.kind.name().to_owned()),
            references: latest.references.clone(),
            metadata,
            ..new.clone()
        };
        self.register(name, &completed, false)
    }

    /// Returns the plan that responds with a live version of the subject that is identical or equivalent to `schema`.
    fn plan_existing_version(&self, name: &str, schema: &CanonicalSchema) -> Option<ChangePlan> {
        let deleted_too = false;
        if let Some(version) = self.find_identical_version(name, schema, deleted_too) {
            return Some(respond_with_existing(version, Timestamps::Omit));
        }

        let version = self.find_equivalent(name, schema, deleted_too)?;
        Some(respond_with_existing(version, Timestamps::Include))
    }

    /// Returns the number of a subject's new version. Unless it is imported, it must have the next number and a
    /// compatible schema.
    fn check_new_version(
        &self,
        name: &str,
        schema: &CanonicalSchema,
        requested: Option<i32>,
        mode: Mode,
    ) -> Result<i32, RegistryError> {
        // Soft-deleted versions count too, because they keep their numbers.
        let highest = self
            .versions(name)
            .next_back()
            .map_or(0, |version| version.version);
        let version = requested.unwrap_or(highest + 1);
        if mode == Mode::Import {
            return Ok(version);
        }

        if version != highest + 1 {
            return Err(RegistryError::invalid_schema(
                "Version is not one more than previous version",
            ));
        }
        self.check_compatibility(name, schema)?;
        Ok(version)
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
    /// that version permanently, unless old data still needs it.
    fn records_for_new_version(
        &self,
        name: &str,
        schema: CanonicalSchema,
        contract: Contract,
        version: i32,
        id: Option<i32>,
    ) -> Result<ChangePlan, RegistryError> {
        let context = subject::context_of(name);
        let guid = Guid::compute(&schema.text, &schema.references, contract.metadata.as_ref())
            .with_rules(contract.rules.as_ref());
        let id = self.assign_id(context, guid, id)?;

        // An import may replace a version, but that must not change the schemas that reference it.
        if let Some(replaced) = self.version_at(&(Arc::from(name), version))
            && replaced.guid != guid
        {
            self.check_not_referenced(replaced, true)?;
        }

        let mut records = Vec::new();
        if context != subject::DEFAULT_CONTEXT && !self.contexts.contains(context) {
            let key = RecordKey::Context {
                context: context.to_owned(),
            };
            records.push(key.to_record(&json!({"tenant": DEFAULT_TENANT, "context": context})));
        }

        // If the number is the same, the new record has the same key and replaces the old version anyway.
        let deleted_too = true;
        if let Some(old) = self.find_identical_version(name, &schema, deleted_too)
            && old.is_deleted
            && old.version != version
            && old.id == id
            && self.referencing_schema_ids(old, deleted_too).is_empty()
        {
            let key = RecordKey::Schema {
                subject: name.to_owned(),
                version: old.version,
            };
            records.push(key.tombstone());
        }

        let version = SchemaVersion {
            subject: name.to_owned(),
            version,
            id,
            kind: schema.kind,
            references: schema.references,
            metadata: contract.metadata,
            rules: contract.rules,
            text: schema.text,
            is_deleted: false,
            guid,
            // Not part of the record's value. A version gets its record's timestamp when the record is applied.
            timestamp: Timestamp(0),
            printed_text_digest: PrintedTextDigest::default(),
        };
        records.push(version_record(&version));

        Ok(ChangePlan {
            records,
            response: register_response(&version, Timestamps::Omit),
        })
    }

    /// Returns the ID for the schema with `guid`: the requested one, the one that it already has, or a new one.
    fn assign_id(
        &self,
        context: &str,
        guid: Guid,
        requested: Option<i32>,
    ) -> Result<i32, RegistryError> {
        let Some(id) = requested else {
            let id = self
                .id_for_guid(context, guid)
                .or_else(|| self.next_id(context));
            return id.ok_or_else(|| RegistryError::new(50001, "no schema IDs are left"));
        };

        // All uses of an ID are identical.
        let first_use = self.versions_with_id(context, id).next();
        if first_use.is_some_and(|other| other.guid != guid) {
            let context = subject::display_context(context);
            let message =
                format!("Overwrite new schema with id {id} in context {context} is not permitted.");
            return Err(RegistryError::new(42205, message));
        }

        Ok(id)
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
        let has_versions = self
            .versions(&name)
            .any(|version| deleted_too || !version.is_deleted);
        if !has_versions {
            return Err(RegistryError::subject_not_found(&name));
        }

        let schema = self.canonicalize_schema(&name, new, normalize)?;
        let version = self
            .find_identical_version(&name, &schema, deleted_too)
            .or_else(|| self.find_equivalent(&name, &schema, deleted_too));
        let version = version.ok_or_else(RegistryError::schema_not_found)?;

        let mut json = register_response(version, Timestamps::Omit);
        if let Some(json) = json.as_object_mut() {
            json.insert("subject".to_owned(), json!(version.subject));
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
                let version = self
                    .live_versions(&name)
                    .find(|version| version.version == number);
                Some(version.ok_or_else(|| RegistryError::version_not_found(number))?)
            }
        };

        let level = self.compatibility_level(Some(&name));
        self.find_conflict_in(&schema.schema, version.into_iter(), level)
    }
}

/// Returns the metadata of `version` for a successor, which has another version number.
pub(super) fn carried_metadata(version: &SchemaVersion) -> Option<SchemaMetadata> {
    let mut metadata = version.metadata.clone()?;
    metadata.properties.remove(VERSION_PROPERTY);

    Some(metadata)
}

/// Checks that a subject in `mode` accepts a new version. A request must have an ID if and only if it is an import.
fn check_mode_allows_registration(
    name: &str,
    mode: Mode,
    id: Option<i32>,
) -> Result<(), RegistryError> {
    let reason = match mode {
        Mode::ReadOnly | Mode::ReadOnlyOverride => "is in read-only mode",
        Mode::Forward => "is in forward mode",
        Mode::ReadWrite if id.is_some() => "is not in import mode",
        Mode::Import if id.is_none() => "is not in read-write mode",
        Mode::ReadWrite | Mode::Import => return Ok(()),
    };

    Err(RegistryError::forbidden_by_mode(name, reason))
}

/// Whether a response has the version's `ts` and `deleted` fields.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Timestamps {
    Include,
    Omit,
}

/// Returns the plan for a registration that writes nothing.
fn respond_with_existing(version: &SchemaVersion, timestamps: Timestamps) -> ChangePlan {
    ChangePlan {
        records: Vec::new(),
        response: register_response(version, timestamps),
    }
}

/// Returns the response to a registration.
fn register_response(version: &SchemaVersion, timestamps: Timestamps) -> Json {
    let mut json = super::view::version_to_json(version, timestamps == Timestamps::Include);
    if let Some(json) = json.as_object_mut() {
        json.shift_remove("subject");
    }
    json
}
