//! The schema registry state, and how each record of the `_schemas` topic changes it.
//!
//! The state is cheap to clone, so a reader can keep a consistent copy while later records are applied. Records are
//! untrusted input, and a malformed record is skipped, as in Confluent Schema Registry.

use super::config::Config;
use super::guid::Guid;
use super::highest_ids::{is_highest_ids_subject, stored_ids};
use super::id_range::IdRange;
use super::metadata::SchemaMetadata;
use super::mode::Mode;
use super::record::{AssociationKey, RecordKey, is_lost_write};
use super::reference::{Reference, SubjectVersion};
use super::rules::RuleSet;
use super::stored_association::Association;
use super::version::{PrintedTextDigest, SchemaVersion};
use super::{RegistryError, subject};
use crate::parsing::ReferencedSchema;
use crate::schema::SchemaType;
use imbl::{OrdMap, OrdSet};
use record::RecordView;
use serde_json::Value as Json;
use std::collections::BTreeSet;
use std::sync::Arc;
use types::Timestamp;

/// Maximum number of direct and transitive references of a schema.
const MAX_IMPORTS: usize = 1000;

/// The complete state of a registry.
#[derive(Clone, Debug, Default)]
pub struct RegistryState {
    pub(super) subjects: OrdMap<Arc<str>, OrdMap<i32, Arc<SchemaVersion>>>,
    /// The versions that use each ID, keyed by context and ID.
    pub(super) ids: OrdMap<(Arc<str>, i32), OrdSet<SubjectVersion>>,
    /// The schema IDs assigned to each GUID, keyed by context and GUID. When an identical schema is registered again,
    /// it gets the last ID in the list.
    ids_by_guid: OrdMap<(Arc<str>, Guid), Vec<i32>>,
    /// The highest ID seen in each context. IDs are never reassigned.
    pub(super) max_ids: OrdMap<Arc<str>, i32>,
    /// The highest ID seen in each range and context.
    pub(super) max_ids_by_range: OrdMap<(IdRange, Arc<str>), i32>,
    /// Configs by subject or context. The empty name holds the global configs.
    pub(super) configs: OrdMap<Arc<str>, Arc<Config>>,
    pub(super) modes: OrdMap<Arc<str>, Mode>,
    pub(super) contexts: OrdSet<Arc<str>>,
    pub(super) associations: OrdMap<AssociationKey, Arc<Association>>,
}

impl RegistryState {
    /// Returns whether no schema is registered, in any context.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ids.is_empty()
    }

    /// Applies a record that was read from the topic.
    pub fn replay(&mut self, record: &RecordView<'_>) {
        let Some(key) = record.key else {
            return;
        };

        if is_lost_write(record) {
            // Records also look lost in a copy of the topic with other offsets, and data may have their IDs.
            self.reserve_schema_id(key, record.value.unwrap_or_default());
        } else {
            self.apply(key, record.value, record.timestamp);
        }
    }

    /// Applies a record that has no offset, such as one that is about to be written.
    pub fn apply(&mut self, key: &[u8], value: Option<&[u8]>, written: Timestamp) {
        let Some(key) = RecordKey::parse(key) else {
            return;
        };
        let value: Option<Json> = value.and_then(|value| serde_json::from_slice(value).ok());

        match (key, value) {
            (RecordKey::Schema { subject, version }, None) => {
                self.remove_version(&subject, version)
            }
            (RecordKey::Schema { subject, version }, Some(value)) => {
                if let Some(version) = read_version(subject, version, &value, written) {
                    self.put_version(version);
                }
            }
            (RecordKey::Config { subject }, value) => self.apply_config(subject, value.as_ref()),
            (RecordKey::Mode { subject }, value) => self.apply_mode(subject, value.as_ref()),
            (RecordKey::DeleteSubject { subject }, Some(value)) => {
                let up_to = value.get("version").and_then(Json::as_i64).unwrap_or(0);
                self.mark_deleted(&subject, up_to);
            }
            (RecordKey::ClearSubject { subject }, Some(_)) => self.clear_subject(&subject),
            (RecordKey::Context { context }, Some(_)) => {
                self.contexts.insert(Arc::from(context));
            }
            (RecordKey::Context { context }, None) => {
                self.contexts.remove(&*context);
            }
            (RecordKey::Association(key), Some(value)) => {
                self.put_association(key, &value, written)
            }
            (RecordKey::Association(key), None) => {
                self.associations.remove(&key);
            }
            (RecordKey::DeleteSubject { .. } | RecordKey::ClearSubject { .. }, None) => {}
        }
    }

    fn apply_config(&mut self, subject: Option<String>, value: Option<&Json>) {
        let name: Arc<str> = Arc::from(subject.unwrap_or_default());
        let Some(config) = value.map(Config::from_stored) else {
            self.configs.remove(&name);
            return;
        };

        if is_highest_ids_subject(&name) {
            let context = Arc::from(subject::context_of(&name));
            for id in stored_ids(&config) {
                self.mark_id_used(&context, id);
            }
        }

        self.configs.insert(name, Arc::new(config));
    }

    fn apply_mode(&mut self, subject: Option<String>, value: Option<&Json>) {
        let name = Arc::from(subject.unwrap_or_default());
        let mode_name = value.and_then(|value| value["mode"].as_str());

        match mode_name.and_then(Mode::parse) {
            Some(mode) => self.modes.insert(name, mode),
            None => self.modes.remove(&name),
        };
    }

    fn clear_subject(&mut self, subject: &str) {
        let versions: Vec<i32> = self
            .versions(subject)
            .map(|version| version.version)
            .collect();

        for version in versions {
            self.remove_version(subject, version);
        }
    }

    /// Reserves the schema ID found in a `_schemas` record whose transaction was never committed, so that the ID is not
    /// assigned to another schema.
    pub fn reserve_schema_id(&mut self, key: &[u8], value: &[u8]) {
        let Some(RecordKey::Schema { subject, .. }) = RecordKey::parse(key) else {
            return;
        };

        let value: Option<Json> = serde_json::from_slice(value).ok();
        let id = value
            .and_then(|value| value.get("id")?.as_i64())
            .and_then(|id| i32::try_from(id).ok());
        if let Some(id) = id {
            self.mark_id_used(&Arc::from(subject::context_of(&subject)), id);
        }
    }

    /// Adds or replaces a version, and indexes it by ID and by GUID.
    fn put_version(&mut self, mut version: SchemaVersion) {
        let context: Arc<str> = Arc::from(subject::context_of(&version.subject));
        let subject: Arc<str> = Arc::from(&*version.subject);

        // A registry that does not know rules omits them when it writes another record for an ID that has some.
        if let Some(first_use) = self.versions_with_id(&context, version.id).next()
            && version.guid.with_rules(first_use.rules.as_ref()) == first_use.guid
        {
            version.rules.clone_from(&first_use.rules);
            version.guid = first_use.guid;
        }

        // If the ID already belongs to a different schema, keep the earlier schema. Replacing it would make existing
        // data with that ID unreadable.
        if self.is_id_taken(&context, &version) {
            return;
        }

        self.remove_version(&subject, version.version);
        self.mark_id_used(&context, version.id);

        let uses = self
            .ids
            .entry((Arc::clone(&context), version.id))
            .or_default();
        uses.insert((Arc::clone(&subject), version.version));

        let ids = self.ids_by_guid.entry((context, version.guid)).or_default();
        // Move the ID to the end, because an identical schema that is registered later gets the last one.
        ids.retain(|id| *id != version.id);
        ids.push(version.id);

        let versions = self.subjects.entry(subject).or_default();
        versions.insert(version.version, Arc::new(version));
    }

    /// Returns whether another version uses the ID of `version` for a different schema.
    fn is_id_taken(&self, context: &str, version: &SchemaVersion) -> bool {
        // All uses of an ID are identical, so it is enough to compare one.
        self.versions_with_id(context, version.id)
            .find(|other| other.subject != version.subject || other.version != version.version)
            .is_some_and(|other| other.guid != version.guid)
    }

    /// Removes a version, and its subject and ID if nothing else uses them.
    fn remove_version(&mut self, subject: &str, version: i32) {
        let Some(versions) = self.subjects.get_mut(subject) else {
            return;
        };
        let Some(removed) = versions.remove(&version) else {
            return;
        };

        if versions.is_empty() {
            self.subjects.remove(subject);
        }

        self.release_id(subject, version, &removed);
    }

    /// Removes one use of a schema's ID. If it was the last one, removes the ID from both indexes.
    fn release_id(&mut self, subject: &str, version: i32, removed: &SchemaVersion) {
        let context: Arc<str> = Arc::from(subject::context_of(subject));
        let id_key = (Arc::clone(&context), removed.id);
        let Some(uses) = self.ids.get_mut(&id_key) else {
            return;
        };
        uses.remove(&(Arc::from(subject), version));
        if !uses.is_empty() {
            return;
        }
        self.ids.remove(&id_key);

        let guid_key = (context, removed.guid);
        let ids = self.ids_by_guid.entry(guid_key.clone()).or_default();
        ids.retain(|id| *id != removed.id);
        if ids.is_empty() {
            self.ids_by_guid.remove(&guid_key);
        }
    }

    fn mark_deleted(&mut self, subject: &str, up_to: i64) {
        let Some(versions) = self.subjects.get_mut(subject) else {
            return;
        };
        let live: Vec<i32> = versions
            .keys()
            .copied()
            .filter(|version| i64::from(*version) <= up_to)
            .collect();
        for version in live {
            if let Some(version) = versions.get_mut(&version) {
                Arc::make_mut(version).is_deleted = true;
            }
        }
    }

    pub(super) fn version_at(
        &self,
        (subject, version): &SubjectVersion,
    ) -> Option<&Arc<SchemaVersion>> {
        self.subjects.get(subject)?.get(version)
    }

    /// Returns all versions of a subject in order, including soft-deleted ones.
    pub fn versions(&self, subject: &str) -> impl DoubleEndedIterator<Item = &Arc<SchemaVersion>> {
        self.subjects
            .get(subject)
            .into_iter()
            .flat_map(|versions| versions.values())
    }

    /// Returns the versions of a subject that are not deleted.
    pub fn live_versions(
        &self,
        subject: &str,
    ) -> impl DoubleEndedIterator<Item = &Arc<SchemaVersion>> {
        self.versions(subject).filter(|version| !version.is_deleted)
    }

    /// Returns the ID of the schema with this GUID in a context, if any.
    pub(super) fn id_for_guid(&self, context: &str, guid: Guid) -> Option<i32> {
        self.ids_by_guid
            .get(&(Arc::from(context), guid))?
            .last()
            .copied()
    }

    /// Returns the versions that use an ID, ordered by subject.
    pub(super) fn versions_with_id(
        &self,
        context: &str,
        id: i32,
    ) -> impl Iterator<Item = &Arc<SchemaVersion>> {
        self.ids
            .get(&(Arc::from(context), id))
            .into_iter()
            .flatten()
            .filter_map(|version_key| self.version_at(version_key))
    }

    /// Returns the versions of a subject that have this ID, in order.
    pub(super) fn uses_of_id(&self, subject: &str, id: i32) -> Vec<&Arc<SchemaVersion>> {
        let Some(uses) = self.ids.get(&(Arc::from(subject::context_of(subject)), id)) else {
            return Vec::new();
        };

        let subject: Arc<str> = Arc::from(subject);
        uses.range((Arc::clone(&subject), i32::MIN)..=(subject, i32::MAX))
            .filter_map(|key| self.version_at(key))
            .collect()
    }

    /// Returns the subjects that `version` references, directly or indirectly.
    #[must_use]
    pub fn referenced_subjects(&self, version: &SchemaVersion) -> BTreeSet<Arc<str>> {
        let mut seen = BTreeSet::new();
        let mut stack: Vec<&Reference> = version.references.iter().collect();

        while let Some(reference) = stack.pop() {
            let key = reference.version_key();
            let referenced = self.version_at(&key);

            let is_new = seen.insert(key);
            if is_new && let Some(referenced) = referenced {
                stack.extend(&referenced.references);
            }
        }

        seen.into_iter().map(|(subject, _)| subject).collect()
    }

    /// Returns the schemas that `references` lead to, in dependency order.
    ///
    /// # Errors
    /// Returns an error if a reference is missing or there are too many.
    pub fn resolve_imports(
        &self,
        references: &[Reference],
    ) -> Result<Vec<ReferencedSchema>, RegistryError> {
        let mut imports = Vec::new();
        let mut seen = BTreeSet::new();
        let mut stack: Vec<ImportStep<'_>> =
            references.iter().rev().map(ImportStep::Expand).collect();

        while let Some(step) = stack.pop() {
            let reference = match step {
                ImportStep::Expand(reference) => reference,
                ImportStep::Emit(reference, version) => {
                    imports.push(ReferencedSchema {
                        name: reference.name.clone(),
                        text: version.text.clone(),
                    });
                    continue;
                }
            };

            let key = reference.version_key();
            let version = self
                .version_at(&key)
                .ok_or_else(|| missing_reference_error(reference))?;
            let is_new = seen.insert(key);
            if !is_new {
                continue;
            }
            if seen.len() > MAX_IMPORTS {
                return Err(RegistryError::invalid_schema(format!(
                    "the schema references more than {MAX_IMPORTS} other schemas"
                )));
            }

            // The schema's own references are above it on the stack, so they are emitted first.
            stack.push(ImportStep::Emit(reference, version));
            stack.extend(version.references.iter().rev().map(ImportStep::Expand));
        }

        Ok(imports)
    }
}

/// A step of the depth-first search in [`RegistryState::resolve_imports`].
enum ImportStep<'a> {
    /// Pushes the references of the referenced schema.
    Expand(&'a Reference),
    /// Adds the referenced schema to the result.
    Emit(&'a Reference, &'a SchemaVersion),
}

fn missing_reference_error(reference: &Reference) -> RegistryError {
    let Reference {
        name,
        subject,
        version,
    } = reference;
    RegistryError::invalid_schema(format!(
        "No schema reference found for subject \"{subject}\" and version {version} ({name})"
    ))
}

/// Parses the value of a schema record. Returns `None` if it is malformed.
fn read_version(
    subject: String,
    version: i32,
    value: &Json,
    timestamp: Timestamp,
) -> Option<SchemaVersion> {
    let text = value["schema"].as_str()?.to_owned();
    let id = i32::try_from(value["id"].as_i64()?).ok()?;
    let kind = match value["schemaType"].as_str() {
        Some(name) => SchemaType::from_name(name)?,
        None => SchemaType::Avro,
    };

    let references: Vec<Reference> = match &value["references"] {
        Json::Array(items) => items.iter().filter_map(Reference::from_json).collect(),
        _ => Vec::new(),
    };
    let metadata = value.get("metadata").and_then(SchemaMetadata::from_json);
    let rules = RuleSet::from_json(&value["ruleSet"]);

    Some(SchemaVersion {
        subject,
        version,
        id,
        kind,
        guid: Guid::compute(&text, &references, metadata.as_ref()).with_rules(rules.as_ref()),
        references,
        metadata,
        rules,
        text,
        is_deleted: value["deleted"].as_bool().unwrap_or(false),
        timestamp,
        printed_text_digest: PrintedTextDigest::default(),
    })
}
