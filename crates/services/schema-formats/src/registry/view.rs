//! Responses to the REST API's read requests.

use super::state::RegistryState;
use super::version::{SchemaVersion, VersionSelector};
use super::{ALL_CONTEXTS, DEFAULT_CONTEXT, Guid, RegistryError, subject};
use crate::schema::Schema;
use serde::ser::{Serialize, SerializeMap, Serializer};
use serde_json::{Value as Json, json};
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The requested format of a schema's text.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SchemaTextFormat {
    /// The stored text.
    #[default]
    Stored,
    /// An Avro schema with its referenced types inlined.
    Resolved,
    /// A Protobuf schema as a binary descriptor in base64.
    Serialized,
}

/// The filter and pagination parameters of a request that lists versions or subjects.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListFilter {
    /// The subject prefix. `:.team:` selects one context, and `:*:` selects all.
    pub prefix: Option<String>,
    /// Whether to include soft-deleted entries.
    pub deleted: bool,
    /// Whether to return only soft-deleted entries.
    pub deleted_only: bool,
    /// Only the latest version of each subject.
    pub latest_only: bool,
    /// Only the versions that have a rule of this type.
    pub rule_type: Option<String>,
    /// The number of results to skip.
    pub offset: usize,
    /// The maximum number of results.
    pub limit: Option<usize>,
}

impl ListFilter {
    fn matches_version(&self, version: &SchemaVersion) -> bool {
        if self.deleted_only {
            version.is_deleted
        } else {
            self.deleted || !version.is_deleted
        }
    }

    fn matches_rules(&self, version: &SchemaVersion) -> bool {
        let Some(rule_type) = &self.rule_type else {
            return true;
        };

        version
            .rules
            .as_ref()
            .is_some_and(|rules| rules.has_type(rule_type))
    }

    fn matches_subject(&self, subject: &str) -> bool {
        let prefix = self.prefix.as_deref().unwrap_or(ALL_CONTEXTS);
        match prefix.strip_prefix(ALL_CONTEXTS) {
            Some(name_prefix) => {
                let (_, name) = subject::split_context_and_name(subject);
                name.starts_with(name_prefix)
            }
            None if prefix.starts_with(":.") => {
                let (prefix_context, name_prefix) = subject::split_context_and_name(prefix);
                let (context, name) = subject::split_context_and_name(subject);
                context == prefix_context && name.starts_with(name_prefix)
            }
            None => subject.starts_with(prefix),
        }
    }

    fn paginate<T>(&self, all: impl Iterator<Item = T>) -> Vec<T> {
        all.skip(self.offset)
            .take(self.limit.unwrap_or(usize::MAX))
            .collect()
    }
}

/// A schema version as it appears in responses. It can be serialized straight to JSON text, which is how lookups by ID,
/// the most common request, are answered.
struct VersionResponse<'a> {
    version: &'a SchemaVersion,
    text: &'a str,
    /// The fields to omit.
    omitted_fields: &'a [&'a str],
    include_timestamp: bool,
}

impl Serialize for VersionResponse<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let VersionResponse {
            version,
            text,
            omitted_fields,
            include_timestamp,
        } = self;
        let mut map = serializer.serialize_map(None)?;

        if !omitted_fields.contains(&"subject") {
            map.serialize_entry("subject", &version.subject)?;
        }
        if !omitted_fields.contains(&"version") {
            map.serialize_entry("version", &version.version)?;
        }
        if !omitted_fields.contains(&"id") {
            map.serialize_entry("id", &version.id)?;
        }

        map.serialize_entry("guid", &format_args!("{}", version.guid))?;
        map.serialize_entry("schemaType", version.kind.name())?;
        if !version.references.is_empty() {
            let references: Json = version
                .references
                .iter()
                .map(super::Reference::to_json)
                .collect();
            map.serialize_entry("references", &references)?;
        }
        if let Some(metadata) = &version.metadata {
            map.serialize_entry("metadata", &metadata.to_json())?;
        }
        if let Some(rules) = &version.rules {
            map.serialize_entry("ruleSet", &rules.to_json())?;
        }

        map.serialize_entry("schema", text)?;
        if *include_timestamp {
            map.serialize_entry("ts", &version.timestamp.0)?;
            map.serialize_entry("deleted", &version.is_deleted)?;
        }

        map.end()
    }
}

/// Converts a version to JSON.
pub(super) fn version_to_json(version: &SchemaVersion, include_timestamp: bool) -> Json {
    to_json_value(&VersionResponse {
        version,
        text: &version.text,
        omitted_fields: &[],
        include_timestamp,
    })
}

fn to_json_value(response: &VersionResponse<'_>) -> Json {
    serde_json::to_value(response).expect("a version response should serialize to JSON")
}

/// A schema, with the ID that it has in each context where it is registered.
pub type SchemaWithIds<'a> = (&'a Arc<SchemaVersion>, Vec<(String, i32)>);

impl RegistryState {
    /// Returns the subjects that have a version matching `selection`.
    #[must_use]
    pub fn subjects_json(&self, selection: &ListFilter) -> Json {
        let is_match = |subject: &&Arc<str>| {
            selection.matches_subject(subject)
                && self
                    .versions(subject)
                    .any(|version| selection.matches_version(version))
        };

        let subjects = self.subjects.keys().filter(is_match);
        json!(selection.paginate(subjects.map(|subject| subject.to_string())))
    }

    /// Returns all contexts.
    #[must_use]
    pub fn contexts_json(&self) -> Json {
        let others = self
            .contexts
            .iter()
            .map(|context| context.to_string())
            .filter(|name| name != DEFAULT_CONTEXT);
        json!(
            std::iter::once(DEFAULT_CONTEXT.to_owned())
                .chain(others)
                .collect::<Vec<_>>()
        )
    }

    /// Returns the versions of all subjects that match `selection`.
    #[must_use]
    pub fn schemas_json(&self, selection: &ListFilter) -> Json {
        let versions = self
            .subjects
            .keys()
            .filter(|subject| selection.matches_subject(subject))
            .flat_map(|subject| self.selected_versions(subject, selection))
            .filter(|version| selection.matches_rules(version));

        Json::Array(selection.paginate(versions.map(|version| version_to_json(version, true))))
    }

    /// Returns the versions of a subject that match `selection`, in order.
    fn selected_versions(&self, subject: &str, selection: &ListFilter) -> Vec<&Arc<SchemaVersion>> {
        let mut selected = self
            .versions(subject)
            .filter(|version| selection.matches_version(version));

        if selection.latest_only {
            selected.next_back().into_iter().collect()
        } else {
            selected.collect()
        }
    }

    /// Returns a subject's version numbers.
    ///
    /// # Errors
    /// Returns an error if no version matches.
    pub fn versions_json(&self, name: &str, selection: &ListFilter) -> Result<Json, RegistryError> {
        let name = self.resolve_alias(name);
        let selected: Vec<i32> = self
            .versions(&name)
            .filter(|version| selection.matches_version(version))
            .map(|version| version.version)
            .collect();
        if selected.is_empty() {
            return Err(RegistryError::subject_not_found(&name));
        }

        Ok(json!(selection.paginate(selected.into_iter())))
    }

    /// Returns one version of a subject.
    ///
    /// # Errors
    /// Returns an error if the subject or version does not exist.
    pub fn find_version(
        &self,
        name: &str,
        which: VersionSelector,
        deleted_too: bool,
    ) -> Result<&Arc<SchemaVersion>, RegistryError> {
        let name = self.resolve_alias(name);
        let mut versions = self
            .versions(&name)
            .filter(|version| deleted_too || !version.is_deleted)
            .peekable();
        if versions.peek().is_none() {
            return Err(RegistryError::subject_not_found(&name));
        }

        match which {
            VersionSelector::Latest => versions
                .next_back()
                .ok_or_else(|| RegistryError::subject_not_found(&name)),
            VersionSelector::Number(number) => versions
                .find(|version| version.version == number)
                .ok_or_else(|| RegistryError::version_not_found(number)),
        }
    }

    /// Converts a version to JSON.
    ///
    /// # Errors
    /// Returns an error if its text cannot be converted to `format`.
    pub fn version_json(
        &self,
        version: &SchemaVersion,
        format: SchemaTextFormat,
    ) -> Result<Json, RegistryError> {
        Ok(to_json_value(&VersionResponse {
            version,
            text: &self.text_in_format(version, format)?,
            omitted_fields: &[],
            include_timestamp: true,
        }))
    }

    /// Serializes a version to JSON text, omitting the fields in `omitted_fields`.
    ///
    /// # Errors
    /// See [`RegistryState::version_json`].
    pub fn serialize_version(
        &self,
        version: &SchemaVersion,
        format: SchemaTextFormat,
        omitted_fields: &[&str],
    ) -> Result<String, RegistryError> {
        let response = VersionResponse {
            version,
            text: &self.text_in_format(version, format)?,
            omitted_fields,
            include_timestamp: true,
        };
        Ok(serde_json::to_string(&response).expect("a version response should serialize to JSON"))
    }

    /// Returns a version's text in `format`, or the stored text if the format does not apply to its schema type.
    ///
    /// # Errors
    /// Returns an error if its references no longer exist.
    pub fn text_in_format<'v>(
        &self,
        version: &'v SchemaVersion,
        format: SchemaTextFormat,
    ) -> Result<Cow<'v, str>, RegistryError> {
        if format == SchemaTextFormat::Stored {
            return Ok(Cow::Borrowed(&version.text));
        }
        Ok(match (self.parse_version_schema(version)?, format) {
            (Schema::Avro(schema), SchemaTextFormat::Resolved) => {
                Cow::Owned(schema.to_resolved_text())
            }
            (Schema::Protobuf(schema), SchemaTextFormat::Serialized) => {
                Cow::Owned(schema.to_base64_descriptor())
            }
            _ => Cow::Borrowed(&version.text),
        })
    }

    /// Returns the schema with the given ID.
    ///
    /// If the subject `name` is given, the ID is looked up in that subject's context. If several versions use the ID, a
    /// version of that subject is preferred. If `name` has no context prefix, subjects with the same name in other
    /// contexts are also searched.
    ///
    /// # Errors
    /// Returns an error if there is no such schema.
    pub fn schema_by_id(
        &self,
        id: i32,
        name: Option<&str>,
    ) -> Result<&Arc<SchemaVersion>, RegistryError> {
        let context = name.map_or(DEFAULT_CONTEXT, subject::context_of);

        if let Some(name) = name {
            if let Some(version) = self.version_with_id(context, name, id) {
                return Ok(version);
            }

            if context == DEFAULT_CONTEXT {
                for other_context in &self.contexts {
                    if let Some(version) = self.version_with_id(other_context, name, id) {
                        return Ok(version);
                    }
                }
            }
        }

        self.versions_with_id(context, id)
            .next()
            .ok_or_else(|| RegistryError::new(40403, format!("Schema {id} not found")))
    }

    /// Returns the first version with this ID of the subject `name` in `context`.
    fn version_with_id(&self, context: &str, name: &str, id: i32) -> Option<&Arc<SchemaVersion>> {
        let name = subject::qualify(context, name);
        self.uses_of_id(&name, id).first().copied()
    }

    /// Returns whether a subject has a non-deleted version with this ID.
    #[must_use]
    pub fn subject_has_id(&self, subject: &str, id: i32) -> bool {
        let uses = self.uses_of_id(subject, id);
        uses.iter().any(|version| !version.is_deleted)
    }

    /// Returns the highest schema ID in the context that the subject `name` belongs to, or in the default context if
    /// `name` is `None`.
    #[must_use]
    pub fn highest_id(&self, name: Option<&str>) -> i32 {
        self.max_ids
            .get(name.map_or(DEFAULT_CONTEXT, subject::context_of))
            .copied()
            .unwrap_or(0)
    }

    /// Returns the subject and version number of each version that uses an ID.
    ///
    /// # Errors
    /// Returns an error if the ID does not exist.
    pub fn subject_versions_with_id(
        &self,
        id: i32,
        name: Option<&str>,
        deleted_too: bool,
    ) -> Result<Vec<(String, i32)>, RegistryError> {
        let context = name.map_or(DEFAULT_CONTEXT, subject::context_of);
        let mut all = self.versions_with_id(context, id).peekable();
        if all.peek().is_none() {
            return Err(RegistryError::schema_not_found());
        }
        let live = all.filter(|version| deleted_too || !version.is_deleted);
        Ok(live
            .map(|version| (version.subject.clone(), version.version))
            .collect())
    }

    /// Returns the subjects that use the schema found by [`RegistryState::schema_by_id`].
    #[must_use]
    pub fn subjects_with_id(&self, id: i32, name: Option<&str>) -> BTreeSet<String> {
        let Ok(found) = self.schema_by_id(id, name) else {
            return BTreeSet::new();
        };
        self.versions_with_id(subject::context_of(&found.subject), id)
            .map(|version| version.subject.clone())
            .collect()
    }

    /// Returns the subjects, in any context, that use the schema with a GUID.
    #[must_use]
    pub fn subjects_with_guid(&self, guid: &str) -> BTreeSet<String> {
        let ids = self
            .schema_by_guid(guid)
            .map(|(_, ids)| ids)
            .unwrap_or_default();
        let subjects = ids
            .iter()
            .flat_map(|(context, id)| self.versions_with_id(context, *id));
        subjects.map(|version| version.subject.clone()).collect()
    }

    /// Returns the schema with a GUID, and its ID in each context that has it.
    ///
    /// # Errors
    /// Returns an error if there is no such schema.
    pub fn schema_by_guid(&self, guid: &str) -> Result<SchemaWithIds<'_>, RegistryError> {
        let unknown = || RegistryError::new(40403, format!("Schema {guid} not found"));
        let target = Guid::parse(guid).ok_or_else(unknown)?;

        let mut ids: Vec<(String, i32)> = Vec::new();
        let mut first_version = None;
        let other_contexts = self.contexts.iter().map(AsRef::as_ref);
        for context in std::iter::once(DEFAULT_CONTEXT).chain(other_contexts) {
            let Some(id) = self.id_for_guid(context, target) else {
                continue;
            };

            if first_version.is_none() {
                first_version = self.versions_with_id(context, id).next();
            }
            if !ids.iter().any(|(listed, _)| listed == context) {
                ids.push((context.to_owned(), id));
            }
        }

        let version = first_version.ok_or_else(unknown)?;
        Ok((version, ids))
    }

    /// Returns the newest version whose metadata has all the `target` properties. A property given without a value
    /// matches any value.
    ///
    /// # Errors
    /// Returns an error if no version matches.
    pub fn latest_with_metadata(
        &self,
        name: &str,
        target: &[(String, Option<String>)],
        deleted_too: bool,
    ) -> Result<&Arc<SchemaVersion>, RegistryError> {
        // This fails with a more specific error if the subject does not exist.
        self.find_version(name, VersionSelector::Latest, deleted_too)?;

        let name = self.resolve_alias(name);
        let mut versions = self
            .versions(&name)
            .rev()
            .filter(|version| deleted_too || !version.is_deleted);
        versions
            .find(|version| {
                target
                    .iter()
                    .all(|(key, value)| has_property(version, key, value.as_deref()))
            })
            .ok_or_else(RegistryError::schema_not_found)
    }

    /// Returns the names of all subjects in order, including those whose versions are all soft-deleted.
    pub fn subject_names(&self) -> impl Iterator<Item = &str> {
        self.subjects.keys().map(AsRef::as_ref)
    }

    /// Returns each version that references the subject `name`, with the version number that it references.
    #[must_use]
    pub fn versions_referencing(&self, name: &str) -> Vec<(&SchemaVersion, i32)> {
        let mut referencing = Vec::new();
        for version in self.all_versions() {
            for reference in &version.references {
                if subject::canonical_name(&reference.subject) == name {
                    referencing.push((version, reference.version));
                }
            }
        }

        referencing
    }

    /// Returns the IDs of the schemas that reference a version.
    #[must_use]
    pub fn referencing_schema_ids(&self, version: &SchemaVersion, deleted_too: bool) -> Vec<i32> {
        let is_target = |reference: &super::Reference| {
            reference.version == version.version
                && subject::canonical_name(&reference.subject) == version.subject
        };

        let mut ids = BTreeSet::new();
        for other in self.all_versions() {
            let is_visible = deleted_too || !other.is_deleted;
            if is_visible && other.references.iter().any(is_target) {
                ids.insert(other.id);
            }
        }

        ids.into_iter().collect()
    }
}

/// Returns whether a version's metadata has the property `key`, with the value `expected` if that is given.
fn has_property(version: &SchemaVersion, key: &str, expected: Option<&str>) -> bool {
    let Some(metadata) = &version.metadata else {
        return false;
    };
    let Some(value) = metadata.properties.get(key) else {
        return false;
    };

    expected.is_none_or(|expected| expected == value)
}
