//! Checks a new schema against a subject's versions, and describes the conflicts.

use super::compatibility_level::CompatibilityLevel;
use super::metadata::SchemaMetadata;
use super::state::RegistryState;
use super::version::SchemaVersion;
use super::{Reference, RegistryError};
use crate::incompatibility::{Incompatibility, ReaderWriterLabels};
use crate::schema::{Schema, SchemaType};
use std::sync::Arc;

impl RegistryState {
    /// Parses a version's schema, including its references and rules.
    ///
    /// # Errors
    /// Returns an error if a reference no longer exists or the text cannot be parsed.
    pub fn parse_version_schema(&self, version: &SchemaVersion) -> Result<Schema, RegistryError> {
        let schema = self.parse_schema(version.kind, &version.text, &version.references)?;

        Ok(schema.with_rules(version.rules.as_ref()))
    }

    /// Parses a schema whose references are versions in this registry.
    ///
    /// # Errors
    /// Returns an error if the text is invalid or a reference is missing.
    pub fn parse_schema(
        &self,
        kind: SchemaType,
        text: &str,
        references: &[Reference],
    ) -> Result<Schema, RegistryError> {
        let imports = self.resolve_imports(references)?;
        Schema::parse(kind, text, &imports).map_err(|reason| {
            RegistryError::invalid_schema(format!(
                "Invalid schema of type {}, details: {reason}",
                kind.name()
            ))
        })
    }

    /// Checks a new schema against the subject's existing versions, as required by the subject's compatibility level.
    /// Returns the newest version that is incompatible, if any.
    pub(super) fn first_conflict(
        &self,
        subject: &str,
        schema: &Schema,
        metadata: Option<&SchemaMetadata>,
    ) -> Result<Option<IncompatibleVersion>, RegistryError> {
        let level = self.compatibility_level(Some(subject));
        let group = self.compatibility_group(subject);

        // With a compatibility group, only versions that have the same value of that property are compared.
        let earlier = self
            .live_versions(subject)
            .rev()
            .filter(|version| match &group {
                Some(group) => {
                    property(version.metadata.as_ref(), group) == property(metadata, group)
                }
                None => true,
            });

        let count = if level.is_transitive() { usize::MAX } else { 1 };
        self.find_conflict_in(schema, earlier.take(count), level)
    }

    /// Checks a schema against `versions` and returns the first conflict.
    pub(super) fn find_conflict_in<'a>(
        &self,
        schema: &Schema,
        versions: impl Iterator<Item = &'a Arc<SchemaVersion>>,
        level: CompatibilityLevel,
    ) -> Result<Option<IncompatibleVersion>, RegistryError> {
        if level == CompatibilityLevel::None {
            return Ok(None);
        }

        for version in versions {
            let old = self.parse_version_schema(version)?;
            let differences = find_differences(schema, &old, level);

            // `None` means that the schema types differ, which is never compatible.
            let is_compatible = differences.as_ref().is_some_and(Vec::is_empty);
            if !is_compatible {
                return Ok(Some(IncompatibleVersion {
                    version: Arc::clone(version),
                    level,
                    differences,
                }));
            }
        }

        Ok(None)
    }
}

fn property<'a>(metadata: Option<&'a SchemaMetadata>, name: &str) -> Option<&'a String> {
    metadata?.properties.get(name)
}

/// Returns the incompatibilities in the directions that `level` checks, or `None` if the schema types differ.
fn find_differences(
    new: &Schema,
    old: &Schema,
    level: CompatibilityLevel,
) -> Option<Vec<Incompatibility>> {
    let mut differences = Vec::new();

    for roles in level.directions_to_check() {
        let in_direction = if *roles == ReaderWriterLabels::BACKWARD {
            new.find_incompatibilities(old, *roles)?
        } else {
            old.find_incompatibilities(new, *roles)?
        };
        differences.extend(in_direction);
    }

    Some(differences)
}

/// An existing version that a new schema is incompatible with.
#[derive(Clone, Debug, PartialEq)]
pub struct IncompatibleVersion {
    /// The version.
    pub version: Arc<SchemaVersion>,
    /// The subject's compatibility level.
    pub level: CompatibilityLevel,
    /// The incompatibilities. `None` if the new schema and this version have different schema types.
    pub differences: Option<Vec<Incompatibility>>,
}

const TYPE_MISMATCH_MESSAGE: &str = "Incompatible because of different schema type";

impl IncompatibleVersion {
    /// Returns the incompatibilities as human-readable sentences.
    #[must_use]
    pub fn readable_messages(&self) -> Vec<String> {
        let sentence = |difference: &Incompatibility| match &difference.detail {
            Some(detail) if !difference.description.contains(detail) => {
                format!("{} ({detail})", difference.description)
            }
            _ => difference.description.clone(),
        };
        match &self.differences {
            Some(differences) => differences.iter().map(sentence).collect(),
            None => vec![TYPE_MISMATCH_MESSAGE.to_owned()],
        }
    }

    /// Returns the incompatibilities and the old schema in Confluent Schema Registry's format.
    #[must_use]
    pub fn confluent_messages(&self) -> Vec<String> {
        let settings = format!(
            "{{validateFields: 'false', compatibility: '{}'}}",
            self.level.name()
        );
        let Some(differences) = &self.differences else {
            return vec![TYPE_MISMATCH_MESSAGE.to_owned(), settings];
        };
        let mut messages: Vec<String> = differences.iter().map(ToString::to_string).collect();
        messages.push(format!("{{oldSchemaVersion: {}}}", self.version.version));
        messages.push(format!("{{oldSchema: '{}'}}", self.version.text));
        messages.push(settings);
        messages
    }
}
