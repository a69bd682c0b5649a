//! The schema registry state, which is built by replaying Confluent's `_schemas` topic, and the changes that requests
//! make to that state.
//!
//! Only [`RegistryState::apply`] modifies the state. [`RegistryState::plan_change`] returns the records that implement
//! a change, and the response to send once they are written. Both functions are deterministic and do no I/O, so every
//! node that has read the topic reaches the same decision.

mod associations;
mod compatibility;
mod compatibility_level;
mod config;
mod delete;
mod diff;
mod error;
mod guid;
mod highest_ids;
mod id_assignment;
mod id_range;
mod merge;
mod metadata;
mod mode;
mod new_schema;
mod record;
mod reference;
mod register;
mod rules;
mod settings;
mod state;
mod stored_association;
mod subject;
mod tags;
mod version;
mod view;

pub use associations::NewAssociation;
pub use compatibility::IncompatibleVersion;
pub use compatibility_level::CompatibilityLevel;
pub use diff::VersionDiff;
pub use error::RegistryError;
pub use guid::Guid;
pub use id_range::IdRange;
pub use merge::{SubjectOwner, VersionMatch};
pub use metadata::SchemaMetadata;
pub use mode::Mode;
pub use new_schema::NewSchema;
pub use record::{ChangePlan, Record, is_lost_write};
pub use reference::Reference;
pub use register::CanonicalSchema;
pub use rules::RuleSet;
pub use state::RegistryState;
pub use subject::{ALL_CONTEXTS, DEFAULT_CONTEXT, context_of, is_context, qualify, topic_of};
pub use version::{SchemaVersion, VersionSelector};
pub use view::{ListFilter, SchemaTextFormat, SchemaWithIds};

use serde_json::{Map, Value as Json};

/// The transactional ID that all writers of a cluster's `_schemas` topic share, so that each fences the others.
pub const TRANSACTIONAL_ID: &str = "thalweg-schema-registry";

/// A mutating request.
#[derive(Clone, Debug)]
pub enum RegistryChange {
    /// Registers a schema, or returns the existing registration.
    Register {
        /// The subject.
        subject: String,
        /// The schema.
        schema: NewSchema,
        /// Whether to normalize the schema first.
        normalize: bool,
    },
    /// Deletes a version.
    DeleteVersion {
        /// The subject.
        subject: String,
        /// The version to delete.
        version: VersionSelector,
        /// Whether to permanently delete a soft-deleted version.
        permanent: bool,
    },
    /// Deletes all versions of a subject.
    DeleteSubject {
        /// The subject.
        subject: String,
        /// Whether to permanently delete the soft-deleted versions.
        permanent: bool,
    },
    /// Sets the configs of a subject or context, or the global configs.
    SetConfig {
        /// The subject or context; `None` for the global level.
        subject: Option<String>,
        /// The configs to set, keyed by their names in the REST API.
        config: Map<String, Json>,
    },
    /// Deletes the configs of a subject or context, or the global configs. A subject or context then inherits its
    /// configs from the enclosing context or the global level.
    DeleteConfig {
        /// The subject or context; `None` for the global level.
        subject: Option<String>,
    },
    /// Sets the mode.
    SetMode {
        /// The subject or context; `None` for the global level.
        subject: Option<String>,
        /// The mode name.
        mode: String,
        /// Whether to allow IMPORT mode even if schemas exist.
        force: bool,
    },
    /// Deletes the mode of a subject or context, or the global mode. A subject or context then inherits its mode from
    /// the enclosing context or the global level.
    DeleteMode {
        /// The subject or context; `None` for the global level.
        subject: Option<String>,
    },
    /// Deletes a context that has no subjects.
    DeleteContext {
        /// The context name, such as `.team`.
        context: String,
    },
    /// Associates subjects with a topic.
    Associate(NewAssociation),
    /// Removes a resource's associations.
    Dissociate {
        /// The id of the topic.
        resource: String,
        /// The resource type to match, if any.
        resource_type: Option<String>,
        /// The association types to remove, `key` or `value`; all if empty.
        association_types: Vec<String>,
    },
    /// Adds or removes a schema's tags, creating a new version.
    Tag {
        /// The subject.
        subject: String,
        /// The version to tag.
        version: VersionSelector,
        /// `tagsToAdd` and `tagsToRemove`, in the REST API's format.
        tags: Map<String, Json>,
    },
}

impl RegistryState {
    /// Validates a change and returns its records and response.
    ///
    /// # Errors
    /// Returns an error if the change is rejected.
    pub fn plan_change(&self, change: &RegistryChange) -> Result<ChangePlan, RegistryError> {
        let mut plan = self.plan_requested_records(change)?;

        if !plan.records.is_empty() {
            let kept_ids = highest_ids::records_to_keep_ids(self, &plan.records);
            plan.records.extend(kept_ids);
        }

        Ok(plan)
    }

    fn plan_requested_records(&self, change: &RegistryChange) -> Result<ChangePlan, RegistryError> {
        match change {
            RegistryChange::Register {
                subject,
                schema,
                normalize,
            } => self.register(subject, schema, *normalize),
            RegistryChange::DeleteVersion {
                subject,
                version,
                permanent,
            } => self.delete_version(subject, *version, *permanent),
            RegistryChange::DeleteSubject { subject, permanent } => {
                self.delete_subject(subject, *permanent)
            }
            RegistryChange::SetConfig { subject, config } => {
                self.set_config(subject.as_deref(), config)
            }
            RegistryChange::DeleteConfig { subject } => self.delete_config(subject.as_deref()),
            RegistryChange::SetMode {
                subject,
                mode,
                force,
            } => self.set_mode(subject.as_deref(), mode, *force),
            RegistryChange::DeleteMode { subject } => self.delete_mode(subject.as_deref()),
            RegistryChange::DeleteContext { context } => self.delete_context(context),
            RegistryChange::Associate(association) => self.associate(association),
            RegistryChange::Dissociate {
                resource,
                resource_type,
                association_types,
            } => Ok(self.dissociate(resource, resource_type.as_deref(), association_types)),
            RegistryChange::Tag {
                subject,
                version,
                tags,
            } => self.update_tags(subject, *version, tags),
        }
    }
}

#[cfg(test)]
mod test_registry;
#[cfg(test)]
mod tests;
