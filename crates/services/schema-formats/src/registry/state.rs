//! The schema registry state, and how each record of the `_schemas` topic changes it.
//!
//! The state is cheap to clone, so a reader can keep a consistent copy while later records are applied. Records are
//! untrusted input, and a malformed record is skipped, as in Confluent Schema Registry.

use super::associations::{Association, AssociationKey};
use super::guid::Guid;
use super::id_range::IdRange;
use super::metadata::SchemaMetadata;
use super::record::RecordKey;
use super::settings::{Config, Mode};
use super::{RegistryError, subject};
use crate::parsing::ReferencedSchema;
use crate::schema::SchemaType;
use imbl::{OrdMap, OrdSet};
use serde_json::{Value as Json, json};
use std::collections::BTreeSet;
use std::sync::Arc;
use types::Timestamp;

/// Maximum number of direct and transitive references of a schema.
const MAX_IMPORTS: usize = 1000;

/// A version of a subject.
#[derive(Clone, Debug, PartialEq)]
pub struct SchemaVersion {
    /// The subject name. It has a context prefix unless the subject is in the default context.
    pub subject: String,
    /// The version number, starting at 1.
    pub version: i32,
    /// The schema ID, unique within the context.
    pub id: i32,
    /// The schema type.
    pub kind: SchemaType,
    /// The schema's references.
    pub references: Vec<Reference>,
    /// The schema's metadata.
    pub metadata: Option<SchemaMetadata>,
    /// The schema text.
    pub text: String,
    /// Whether the version is soft-deleted.
    pub is_deleted: bool,
    /// The hash of the schema's content.
    pub guid: Guid,
    /// The timestamp of the version's record.
    pub timestamp: Timestamp,
}

/// A schema that another one refers to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reference {
    /// The name that the schema text uses for the reference.
    pub name: String,
    /// The referenced subject.
    pub subject: String,
    /// The referenced version; -1 in a request means the latest.
    pub version: i32,
}

impl Reference {
    /// Parses a reference from JSON.
    #[must_use]
    pub fn from_json(json: &Json) -> Option<Reference> {
        let text = |name: &str| json.get(name).and_then(Json::as_str).map(str::to_owned);
        let version = json.get("version").map_or(Some(-1), Json::as_i64)?;
        Some(Reference {
            name: text("name")?,
            subject: text("subject")?,
            version: i32::try_from(version).ok()?,
        })
    }

    /// Converts the reference to JSON.
    #[must_use]
    pub fn to_json(&self) -> Json {
        json!({"name": self.name, "subject": self.subject, "version": self.version})
    }
}

/// A version selector in a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VersionSelector {
    /// The highest version that is not deleted.
    Latest,
    /// A specific version number.
    Number(i32),
}

impl VersionSelector {
    /// Parses `latest`, -1 or a positive number.
    ///
    /// # Errors
    /// Returns an error for anything else.
    pub fn parse(text: &str) -> Result<VersionSelector, RegistryError> {
        match text.parse() {
            _ if text == "latest" => Ok(VersionSelector::Latest),
            Ok(-1) => Ok(VersionSelector::Latest),
            Ok(number @ 1..) => Ok(VersionSelector::Number(number)),
            _ => Err(RegistryError::new(
                42202,
                format!(
                    "The specified version '{text}' is not a valid version id. Allowed values are between [1, 2^31-1] and the string \"latest\""
                ),
            )),
        }
    }
}

/// A subject and a version number.
type SubjectVersion = (Arc<str>, i32);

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

    /// Applies a record from the topic.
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
            (RecordKey::Config { subject }, value) => {
                let name = Arc::from(subject.unwrap_or_default());
                match value {
                    Some(value) => self
                        .configs
                        .insert(name, Arc::new(Config::from_stored(&value))),
                    None => self.configs.remove(&name),
                };
            }
            (RecordKey::Mode { subject }, value) => {
                let name = Arc::from(subject.unwrap_or_default());
                match value
                    .as_ref()
                    .and_then(|value| Mode::parse(value.get("mode")?.as_str()?))
                {
                    Some(mode) => self.modes.insert(name, mode),
                    None => self.modes.remove(&name),
                };
            }
            (RecordKey::DeleteSubject { subject }, Some(value)) => {
                let up_to = value.get("version").and_then(Json::as_i64).unwrap_or(0);
                self.mark_deleted(&subject, up_to);
            }
            (RecordKey::ClearSubject { subject }, Some(_)) => {
                let versions: Vec<i32> = self
                    .versions(&subject)
                    .map(|version| version.version)
                    .collect();
                versions
                    .into_iter()
                    .for_each(|version| self.remove_version(&subject, version));
            }
            (RecordKey::Context { context }, Some(_)) => {
                self.contexts.insert(Arc::from(context));
            }
            (RecordKey::Context { context }, None) => drop(self.contexts.remove(&*context)),
            (RecordKey::Association(key), value) => match value {
                Some(value) => self.put_association(key, &value, written),
                None => drop(self.associations.remove(&key)),
            },
            (RecordKey::DeleteSubject { .. } | RecordKey::ClearSubject { .. }, None) => {}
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

    fn put_version(&mut self, version: SchemaVersion) {
        let context: Arc<str> = Arc::from(subject::context_of(&version.subject));
        let version_key = (Arc::from(&*version.subject), version.version);
        let used = self.ids.get(&(Arc::clone(&context), version.id));
        // If the ID already belongs to a different schema, keep the earlier schema. Replacing it would make existing
        // data with that ID unreadable.
        let id_in_use = used.is_some_and(|version_keys| {
            version_keys.iter().any(|used| {
                *used != version_key
                    && self
                        .version_at(used)
                        .is_some_and(|other| other.guid != version.guid)
            })
        });
        if id_in_use {
            return;
        }
        self.remove_version(&version_key.0, version_key.1);
        self.mark_id_used(&context, version.id);
        self.ids
            .entry((Arc::clone(&context), version.id))
            .or_default()
            .insert(version_key.clone());
        let ids = self.ids_by_guid.entry((context, version.guid)).or_default();
        ids.retain(|id| *id != version.id);
        ids.push(version.id);
        self.subjects
            .entry(version_key.0)
            .or_default()
            .insert(version_key.1, Arc::new(version));
    }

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
        let context: Arc<str> = Arc::from(subject::context_of(subject));
        let key = (Arc::clone(&context), removed.id);
        let Some(version_keys) = self.ids.get_mut(&key) else {
            return;
        };
        version_keys.remove(&(Arc::from(subject), version));
        if version_keys.is_empty() {
            self.ids.remove(&key);
            let key = (context, removed.guid);
            let ids = self.ids_by_guid.entry(key.clone()).or_default();
            ids.retain(|id| *id != removed.id);
            if ids.is_empty() {
                self.ids_by_guid.remove(&key);
            }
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

    /// Returns the subjects that `version` references, directly or indirectly.
    #[must_use]
    pub fn referenced_subjects(&self, version: &SchemaVersion) -> BTreeSet<Arc<str>> {
        let (mut seen, mut stack) = (
            BTreeSet::new(),
            version.references.iter().collect::<Vec<_>>(),
        );
        while let Some(reference) = stack.pop() {
            let key = (
                Arc::from(subject::canonical_name(&reference.subject)),
                reference.version,
            );
            let references = self
                .version_at(&key)
                .into_iter()
                .flat_map(|version| &version.references);
            if seen.insert(key) {
                stack.extend(references);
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
        let mut found = Vec::new();
        let mut seen = BTreeSet::new();
        // Each reference is popped from the stack twice. The first time, the references of its own schema are pushed.
        // The second time, its schema is added to the result.
        let mut stack: Vec<(&Reference, bool)> = references
            .iter()
            .rev()
            .map(|reference| (reference, false))
            .collect();
        while let Some((reference, is_ready)) = stack.pop() {
            let version_key = (
                Arc::from(subject::canonical_name(&reference.subject)),
                reference.version,
            );
            let version = self.version_at(&version_key).ok_or_else(|| {
                let Reference { name, subject, version } = reference;
                RegistryError::invalid_schema(format!(
                    "No schema reference found for subject \"{subject}\" and version {version} ({name})"
                ))
            })?;
            if is_ready {
                found.push(ReferencedSchema {
                    name: reference.name.clone(),
                    text: version.text.clone(),
                });
            } else if seen.insert(version_key) {
                if seen.len() > MAX_IMPORTS {
                    return Err(RegistryError::invalid_schema(format!(
                        "the schema references more than {MAX_IMPORTS} other schemas"
                    )));
                }
                stack.push((reference, true));
                stack.extend(
                    version
                        .references
                        .iter()
                        .rev()
                        .map(|reference| (reference, false)),
                );
            }
        }
        Ok(found)
    }
}

fn read_version(
    subject: String,
    version: i32,
    value: &Json,
    timestamp: Timestamp,
) -> Option<SchemaVersion> {
    let references = value
        .get("references")
        .and_then(Json::as_array)
        .into_iter()
        .flatten();
    let references: Vec<Reference> = references.filter_map(Reference::from_json).collect();
    let metadata = value.get("metadata").and_then(SchemaMetadata::from_json);
    let text = value.get("schema")?.as_str()?.to_owned();
    let kind = value
        .get("schemaType")
        .and_then(Json::as_str)
        .map_or(Some(SchemaType::Avro), SchemaType::from_name)?;
    Some(SchemaVersion {
        subject,
        version,
        id: i32::try_from(value.get("id")?.as_i64()?).ok()?,
        kind,
        guid: Guid::compute(&text, &references, metadata.as_ref()),
        references,
        metadata,
        text,
        is_deleted: value
            .get("deleted")
            .and_then(Json::as_bool)
            .unwrap_or(false),
        timestamp,
    })
}
