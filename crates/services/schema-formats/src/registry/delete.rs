//! Two-step deletion. A soft delete hides a version, but data with its ID stays readable. A permanent delete then
//! removes it.

use super::record::{RecordKey, version_record};
use super::settings::Mode;
use super::state::{RegistryState, SchemaVersion, VersionSelector};
use super::{ChangePlan, RegistryError, subject};
use serde_json::{Value as Json, json};
use std::sync::Arc;

impl RegistryState {
    pub(super) fn delete_version(
        &self,
        name: &str,
        which: VersionSelector,
        permanent: bool,
    ) -> Result<ChangePlan, RegistryError> {
        let name = self.resolve_alias(name);
        self.check_deletion(&name)?;
        let version =
            self.find_version(&name, which, which != VersionSelector::Latest || permanent)?;
        let number = version.version;
        let record = match (permanent, version.is_deleted) {
            (true, false) => {
                let message = format!(
                    "Subject '{name}' Version {number} was not deleted first before being permanently deleted"
                );
                return Err(RegistryError::new(40407, message));
            }
            (false, true) => {
                let message = format!(
                    "Subject '{name}' Version {number} was soft deleted.Set permanent=true to delete permanently"
                );
                return Err(RegistryError::new(40406, message));
            }
            (true, true) => RecordKey::Schema {
                subject: name,
                version: number,
            }
            .tombstone(),
            (false, false) => version_record(&SchemaVersion {
                is_deleted: true,
                ..SchemaVersion::clone(version)
            }),
        };
        self.check_not_referenced(version, permanent)?;
        Ok(ChangePlan {
            records: vec![record],
            response: json!(number),
        })
    }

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
        let all: Vec<&Arc<SchemaVersion>> = self.versions(&name).collect();
        let live: Vec<&Arc<SchemaVersion>> = self.live_versions(&name).collect();
        match (all.is_empty(), live.last(), permanent) {
            (true, _, _) => Err(RegistryError::subject_not_found(&name)),
            (_, None, false) => {
                let message = format!(
                    "Subject '{name}' was soft deleted.Set permanent=true to delete permanently"
                );
                Err(RegistryError::new(40404, message))
            }
            (_, Some(_), true) => {
                let message = format!(
                    "Subject '{name}' was not deleted first before being permanently deleted"
                );
                Err(RegistryError::new(40405, message))
            }
            (_, Some(last), false) => {
                live.iter()
                    .try_for_each(|version| self.check_not_referenced(version, false))?;
                let key = RecordKey::DeleteSubject {
                    subject: name.clone(),
                };
                let record = key.to_record(&json!({"subject": name, "version": last.version}));
                Ok(ChangePlan {
                    records: vec![record],
                    response: version_numbers(&live),
                })
            }
            (_, None, true) => {
                all.iter()
                    .try_for_each(|version| self.check_not_referenced(version, true))?;
                let key = |version: &&Arc<SchemaVersion>| RecordKey::Schema {
                    subject: name.clone(),
                    version: version.version,
                };
                // Delete versions from highest to lowest, so that the registry still knows which version numbers are
                // taken if only some of the tombstones are written.
                let records = all
                    .iter()
                    .rev()
                    .map(|version| key(version).tombstone())
                    .collect();
                Ok(ChangePlan {
                    records,
                    response: version_numbers(&all),
                })
            }
        }
    }

    pub(super) fn delete_context(&self, context: &str) -> Result<ChangePlan, RegistryError> {
        let context = context.trim_matches(':');
        if self
            .subjects
            .keys()
            .any(|subject| subject::context_of(subject) == context)
        {
            let context = subject::display_context(context);
            return Err(RegistryError::new(
                42211,
                format!("The specified context '{context}' is not empty."),
            ));
        }
        let is_known = self.contexts.contains(context);
        let records = is_known
            .then(|| {
                RecordKey::Context {
                    context: context.to_owned(),
                }
                .tombstone()
            })
            .into_iter()
            .collect();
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
    fn check_not_referenced(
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

fn version_numbers(versions: &[&Arc<SchemaVersion>]) -> Json {
    versions
        .iter()
        .map(|version| json!(version.version))
        .collect()
}
