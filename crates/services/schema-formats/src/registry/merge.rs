//! Compares two registries, and imports the schemas of one into the other, for a mirror whose clusters both register
//! schemas (`docs/rfcs/0004-mirroring.md`).
//!
//! A merge depends only on the two states, so it can be repeated after any failure. It never changes or removes the
//! meaning of an ID, because records refer to it. Version numbers are local: if both registries have extended a
//! subject, an imported version gets the next free number. Schemas are compared as text, and never parsed.

use super::highest_ids::is_highest_ids_subject;
use super::id_range::ID_RANGE_SUBJECT;
use super::record::{DEFAULT_TENANT, Record, RecordKey, version_record};
use super::reference::Reference;
use super::state::RegistryState;
use super::subject::{DEFAULT_CONTEXT, canonical_name, context_of};
use super::version::SchemaVersion;
use serde_json::json;
use std::sync::Arc;
use types::Timestamp;

/// The cluster whose applications decide which versions a subject has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubjectOwner {
    /// The subject's topic is mirrored. Its configs and soft deletes follow the source.
    Source,
    /// The subject's topic is writable here. A version of the source arrives soft-deleted, so that it decodes records
    /// but does not become the latest version for this cluster's producers.
    Local,
    /// The subject has no topic here, so the applications of both clusters may use it. It only gains versions.
    Both,
}

/// How this registry has a version of another registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VersionMatch {
    /// The subject has the schema with the same ID and version number.
    Same,
    /// The subject has the schema with the same ID, as this other version.
    Renumbered(i32),
    /// The subject lacks the schema, and its ID is free or has the same meaning.
    Missing,
    /// The ID stands for another schema, so records would be decoded with the wrong fields.
    Conflict,
}

impl RegistryState {
    /// Returns how this registry has `version`, which belongs to the registry `other`.
    #[must_use]
    pub fn match_version(&self, other: &RegistryState, version: &SchemaVersion) -> VersionMatch {
        let context = context_of(&version.subject);

        // All uses of an ID are identical.
        let Some(first_use) = self.versions_with_id(context, version.id).next() else {
            return VersionMatch::Missing;
        };
        if !self.is_same_schema(first_use, other, version) {
            return VersionMatch::Conflict;
        }

        let uses = self.uses_of_id(&version.subject, version.id);
        if uses.iter().any(|own| own.version == version.version) {
            return VersionMatch::Same;
        }
        match uses.last() {
            Some(own) => VersionMatch::Renumbered(own.version),
            None => VersionMatch::Missing,
        }
    }

    /// Returns the versions of all subjects in order, including soft-deleted ones.
    pub fn all_versions(&self) -> impl Iterator<Item = &SchemaVersion> {
        let versions = self
            .subjects
            .values()
            .flat_map(|versions| versions.values());

        versions.map(|version| &**version)
    }

    /// Returns the records that import the schemas of `source`, except those whose IDs conflict. The first one gives
    /// this registry an ID range of its own, chosen by `seed`, if it needs one. Every prefix of the records is a valid
    /// change.
    #[must_use]
    pub fn plan_merge(
        &self,
        source: &RegistryState,
        owner_of: &dyn Fn(&str) -> SubjectOwner,
        seed: u128,
    ) -> Vec<Record> {
        let mut merge = Merge {
            source,
            local: self.clone(),
            records: Vec::new(),
        };

        if let Some(range) = self.range_apart_from(source, seed) {
            merge.write(range.to_record());
        }

        for subject in source.configs.keys() {
            merge.import_config(subject, owner_of(subject));
        }

        // A version waits for the versions that it references, which may belong to a later subject.
        let mut waiting: Vec<&Arc<str>> = source.subjects.keys().collect();
        loop {
            let written = merge.records.len();

            waiting.retain(|subject| {
                merge.import_subject(subject, owner_of(subject)) == Import::WaitsForReference
            });

            // If a pass writes nothing, the remaining references can never be resolved.
            if waiting.is_empty() || merge.records.len() == written {
                return merge.records;
            }
        }
    }

    /// Returns whether `own` and the version `theirs` of the registry `other` decode records alike. A reference may
    /// have another version number in each registry.
    fn is_same_schema(
        &self,
        own: &SchemaVersion,
        other: &RegistryState,
        theirs: &SchemaVersion,
    ) -> bool {
        let is_same_reference = |(own, theirs): (&Reference, &Reference)| match (
            self.referenced_version(own),
            other.referenced_version(theirs),
        ) {
            (Some(own_target), Some(their_target)) => {
                own.name == theirs.name && own_target.text == their_target.text
            }
            _ => own == theirs,
        };

        own.kind == theirs.kind
            && own.text == theirs.text
            && own.metadata == theirs.metadata
            && own.rules == theirs.rules
            && own.references.len() == theirs.references.len()
            && std::iter::zip(&own.references, &theirs.references).all(is_same_reference)
    }

    fn referenced_version(&self, reference: &Reference) -> Option<&Arc<SchemaVersion>> {
        let subject = Arc::from(canonical_name(&reference.subject));

        self.version_at(&(subject, reference.version))
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Import {
    Complete,
    WaitsForReference,
}

/// A merge in progress. `local` includes the effect of `records`.
struct Merge<'a> {
    source: &'a RegistryState,
    local: RegistryState,
    records: Vec<Record>,
}

impl Merge<'_> {
    fn write(&mut self, record: Record) {
        let value = record.value.as_deref().map(str::as_bytes);
        self.local.apply(record.key.as_bytes(), value, Timestamp(0));

        self.records.push(record);
    }

    /// Copies a subject's config from the source if the source owns the subject, or if both do and it is new here.
    fn import_config(&mut self, subject: &str, owner: SubjectOwner) {
        let is_global = subject.is_empty();
        if is_global || subject == ID_RANGE_SUBJECT || is_highest_ids_subject(subject) {
            return;
        }

        let config = &self.source.configs[subject];
        let own_config = self.local.configs.get(subject);
        let is_wanted = match owner {
            SubjectOwner::Source => own_config != Some(config),
            SubjectOwner::Local => false,
            SubjectOwner::Both => {
                let is_known = own_config.is_some() || self.local.subjects.contains_key(subject);
                !is_known && self.source.subjects.contains_key(subject)
            }
        };

        if is_wanted {
            self.write(config.to_record(subject));
        }
    }

    /// Imports a subject's versions in order, and stops at the first one whose references are still missing.
    fn import_subject(&mut self, subject: &str, owner: SubjectOwner) -> Import {
        let source = self.source;

        for version in source.versions(subject) {
            let import = match self.local.match_version(source, version) {
                VersionMatch::Conflict => Import::Complete,
                VersionMatch::Missing => self.add_version(version, owner),
                VersionMatch::Same | VersionMatch::Renumbered(_) => match owner {
                    SubjectOwner::Source => self.follow_soft_delete(version),
                    SubjectOwner::Local | SubjectOwner::Both => Import::Complete,
                },
            };

            // The later versions wait too, so that they keep their order.
            if import == Import::WaitsForReference {
                return import;
            }
        }

        Import::Complete
    }

    /// Makes the schema of `version` live in its subject if and only if it is live there at the source.
    fn follow_soft_delete(&mut self, version: &SchemaVersion) -> Import {
        let own_uses = self.local.uses_of_id(&version.subject, version.id);
        let own_uses: Vec<Arc<SchemaVersion>> = own_uses.into_iter().cloned().collect();
        let source_uses = self.source.uses_of_id(&version.subject, version.id);

        if source_uses.iter().all(|one| one.is_deleted) {
            for own in own_uses.iter().filter(|own| !own.is_deleted) {
                self.set_deleted(own, true);
            }
            return Import::Complete;
        }

        let is_live_here = own_uses.iter().any(|own| !own.is_deleted);
        if is_live_here || version.is_deleted {
            return Import::Complete;
        }

        match own_uses.iter().find(|own| own.version == version.version) {
            Some(own) => {
                self.set_deleted(own, false);
                Import::Complete
            }
            // The source has registered the schema again, as its latest version.
            None => self.add_version(version, SubjectOwner::Source),
        }
    }

    fn set_deleted(&mut self, version: &SchemaVersion, is_deleted: bool) {
        self.write(version_record(&SchemaVersion {
            is_deleted,
            ..version.clone()
        }));
    }

    /// Adds a version of the source to the local subject, under a free version number. Adds nothing if there is none.
    fn add_version(&mut self, version: &SchemaVersion, owner: SubjectOwner) -> Import {
        let context = context_of(&version.subject);

        // All uses of an ID must be identical, including the version numbers in their references.
        let earlier_use = self.local.versions_with_id(context, version.id).next();
        let references = match earlier_use {
            Some(earlier) => Some(earlier.references.clone()),
            None => self.local_references(version),
        };
        let Some(references) = references else {
            return Import::WaitsForReference;
        };
        let Some(number) = self.free_version_number(version) else {
            return Import::Complete;
        };

        if context != DEFAULT_CONTEXT && !self.local.contexts.contains(context) {
            let key = RecordKey::Context {
                context: context.to_owned(),
            };
            self.write(key.to_record(&json!({"tenant": DEFAULT_TENANT, "context": context})));
        }

        self.write(version_record(&SchemaVersion {
            version: number,
            // The version must decode mirrored records, but must not become the latest for local producers.
            is_deleted: version.is_deleted || owner == SubjectOwner::Local,
            references,
            ..version.clone()
        }));
        Import::Complete
    }

    /// Returns the source's version number if it is free, and otherwise the next one, if there is one.
    fn free_version_number(&self, version: &SchemaVersion) -> Option<i32> {
        match self.local.subjects.get(&*version.subject) {
            Some(own) if own.contains_key(&version.version) => {
                own.keys().next_back()?.checked_add(1)
            }
            _ => Some(version.version),
        }
    }

    /// Returns the references of a source's version with this registry's version numbers, if it has all their targets.
    fn local_references(&self, version: &SchemaVersion) -> Option<Vec<Reference>> {
        let mut references = version.references.clone();

        for reference in &mut references {
            let Some(target) = self.source.referenced_version(reference) else {
                continue;
            };

            reference.version = match self.local.match_version(self.source, target) {
                VersionMatch::Same => target.version,
                VersionMatch::Renumbered(number) => number,
                VersionMatch::Missing | VersionMatch::Conflict => return None,
            };
        }

        Some(references)
    }
}

#[cfg(test)]
mod tests;
