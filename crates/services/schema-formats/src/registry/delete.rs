//! Two-step deletion. A soft delete hides a version, but data with its ID stays readable. A permanent delete then
//! removes it.

use super::mode::Mode;
use super::record::{ChangePlan, Record, RecordKey, version_record};
use super::state::RegistryState;
use super::version::{SchemaVersion, VersionSelector};
use super::{RegistryError, subject};
use serde_json::{Value as Json, json};
use std::sync::Arc;

impl RegistryState {
    /// Plans a soft delete of a live version, or a permanent delete of a soft-deleted one.
    pub(super) fn delete_version(
        &self,
        name: &str,
        which: VersionSelector,
        permanent: bool,
    ) -> Result<ChangePlan, RegistryError> {
        let name = self.resolve_alias(name);
        self.check_deletion(&name)?;

        // A soft delete of `latest` means the latest live version. A version that is given by number is
        // found even if it is soft-deleted, so that the error below can say so.
        let deleted_too = permanent || which != VersionSelector::Latest;
        let version = self.find_version(&name, which, deleted_too)?;
        let number = version.version;

        if permanent && !version.is_deleted {
            let message = format!(
                "Subject '{name}' Version {number} was not deleted first before being permanently deleted"
            );
            return Err(RegistryError::new(40407, message));
        }
        if !permanent && version.is_deleted {
            let message = format!(
                "Subject '{name}' Version {number} was soft deleted.Set permanent=true to delete permanently"
            );
            return Err(RegistryError::new(40406, message));
        }
        self.check_not_referenced(version, permanent)?;

        let record = if permanent {
            version_tombstone(&name, number)
        } else {
            version_record(&SchemaVersion {
                is_deleted: true,
                ..SchemaVersion::clone(version)
            })
        };
        Ok(ChangePlan {
            records: vec![record],
            response: json!(number),
        })
    }

    /// Plans a soft or permanent delete of all versions of a subject.
    pub(super) fn delete_subject(
        &self,
        name: &str,
        permanent: bool,
    ) -> Result<ChangePlan, RegistryError> {
        let name = self.resolve_alias(name);
        self.check_deletion(&name)?;

        if self
            .associations
            .values()
            .any(|association| association.subject() == name)
        {
            return Err(RegistryError::new(
                40904,
                format!("An association already exists for subject '{name}'"),
            ));
        }

        if self.versions(&name).next().is_none() {
            return Err(RegistryError::subject_not_found(&name));
        }

        if permanent {
            self.delete_subject_permanently(&name)
        } else {
            self.soft_delete_subject(&name)
        }
    }

    fn soft_delete_subject(&self, name: &str) -> Result<ChangePlan, RegistryError> {
        let live: Vec<&Arc<SchemaVersion>> = self.live_versions(name).collect();
        let Some(last) = live.last() else {
            let message = format!(
                "Subject '{name}' was soft deleted.Set permanent=true to delete permanently"
            );
            return Err(RegistryError::new(40404, message));
        };

        for version in &live {
            self.check_not_referenced(version, false)?;
        }

        let key = RecordKey::DeleteSubject {
            subject: name.to_owned(),
        };
        let record = key.to_record(&json!({"subject": name, "version": last.version}));
        Ok(ChangePlan {
            records: vec![record],
            response: version_numbers(&live),
        })
    }

    fn delete_subject_permanently(&self, name: &str) -> Result<ChangePlan, RegistryError> {
        if self.live_versions(name).next().is_some() {
            let message =
                format!("Subject '{name}' was not deleted first before being permanently deleted");
            return Err(RegistryError::new(40405, message));
        }

        let versions: Vec<&Arc<SchemaVersion>> = self.versions(name).collect();
        for version in &versions {
            self.check_not_referenced(version, true)?;
        }

        // Delete versions from highest to lowest, so that the registry still knows which version numbers are
        // taken if only some of the tombstones are written.
        let records = versions
            .iter()
            .rev()
            .map(|version| version_tombstone(name, version.version))
            .collect();
        Ok(ChangePlan {
            records,
            response: version_numbers(&versions),
        })
    }

    /// Plans the deletion of a context that has no subjects. Writes nothing if the context does not exist.
    pub(super) fn delete_context(&self, context: &str) -> Result<ChangePlan, RegistryError> {
        let context = context.trim_matches(':');
        let has_subjects = self
            .subjects
            .keys()
            .any(|subject| subject::context_of(subject) == context);
        if has_subjects {
            let context = subject::display_context(context);
            return Err(RegistryError::new(
                42211,
                format!("The specified context '{context}' is not empty."),
            ));
        }

        let mut records = Vec::new();
        if self.contexts.contains(context) {
            let key = RecordKey::Context {
                context: context.to_owned(),
            };
            records.push(key.tombstone());
        }

        Ok(ChangePlan {
            records,
            response: Json::Null,
        })
    }

    fn check_deletion(&self, name: &str) -> Result<(), RegistryError> {
        match self.mode(Some(name)) {
            Mode::ReadOnly | Mode::ReadOnlyOverride => Err(RegistryError::forbidden_by_mode(
                name,
                "is in read-only mode",
            )),
            Mode::Forward => Err(RegistryError::forbidden_by_mode(name, "is in forward mode")),
            Mode::ReadWrite | Mode::Import => Ok(()),
        }
    }

    /// Rejects the deletion of a schema that another schema references. For a permanent delete, references from
    /// soft-deleted schemas also count, because those schemas must remain readable.
    pub(super) fn check_not_referenced(
        &self,
        version: &SchemaVersion,
        permanent: bool,
    ) -> Result<(), RegistryError> {
        if self.referencing_schema_ids(version, permanent).is_empty() {
            return Ok(());
        }
        let key = format!(
            "{{magic=1,keytype=SCHEMA,subject={},version={}}}",
            version.subject, version.version
        );
        Err(RegistryError::new(
            42206,
            format!("One or more references exist to the schema {key}."),
        ))
    }
}

fn version_tombstone(subject: &str, version: i32) -> Record {
    let key = RecordKey::Schema {
        subject: subject.to_owned(),
        version,
    };
    key.tombstone()
}

fn version_numbers(versions: &[&Arc<SchemaVersion>]) -> Json {
    versions
        .iter()
        .map(|version| json!(version.version))
        .collect()
}
