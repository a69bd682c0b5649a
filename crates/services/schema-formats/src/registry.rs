//! The state of a schema registry: a fold over the records of Confluent's `_schemas` topic, and what each request
//! changes.
//!
//! [`State::apply`] is the only mutation. [`State::decide`] answers a change with the records that make it, and the
//! reply for the time when they are written. All of it is pure, so any node that has read the topic decides alike.

mod associations;
mod compatibility;
mod delete;
mod guid;
mod metadata;
mod record;
mod refusal;
mod register;
mod settings;
mod state;
mod subject;
mod tags;
mod view;

pub use associations::NewAssociation;
pub use compatibility::{Conflict, Level};
pub use guid::Guid;
pub use metadata::Metadata;
pub use record::Record;
pub use refusal::Refusal;
pub use register::{NewSchema, Registered};
pub use settings::Mode;
pub use state::{Reference, State, Version, WhichVersion};
pub use subject::{ALL_CONTEXTS, DEFAULT_CONTEXT, context_of, in_context, is_context, topic_of};
pub use view::{Format, Named, Selection};

use serde_json::{Map, Value as Json};

/// A request that changes something.
#[derive(Clone, Debug)]
pub enum Change {
    /// Registers a schema, or finds it.
    Register {
        /// The subject.
        subject: String,
        /// The schema.
        schema: NewSchema,
        /// Whether it is normalised first.
        normalize: bool,
    },
    /// Deletes a version.
    DeleteVersion {
        /// The subject.
        subject: String,
        /// Which one.
        version: WhichVersion,
        /// Whether one that was deleted before goes for good.
        permanent: bool,
    },
    /// Deletes all versions of a subject.
    DeleteSubject {
        /// The subject.
        subject: String,
        /// Whether those that were deleted before go for good.
        permanent: bool,
    },
    /// Sets configs of a subject, of a context, or of all with `None`.
    SetConfig {
        /// Where.
        subject: Option<String>,
        /// The configs as the REST API names them.
        config: Map<String, Json>,
    },
    /// Goes back to the configs of the level above.
    DeleteConfig {
        /// Where.
        subject: Option<String>,
    },
    /// Sets the mode.
    SetMode {
        /// Where.
        subject: Option<String>,
        /// Its name.
        mode: String,
        /// Whether IMPORT may be set where there are schemas.
        force: bool,
    },
    /// Goes back to the mode of the level above.
    DeleteMode {
        /// Where.
        subject: Option<String>,
    },
    /// Forgets a context that has no subjects.
    DeleteContext {
        /// Its name, such as `.team`.
        context: String,
    },
    /// Names the subjects of a topic.
    Associate(NewAssociation),
    /// Takes that back.
    Dissociate {
        /// The id of the topic.
        resource: String,
        /// Only this type of resource.
        resource_type: Option<String>,
        /// Only these associations, `key` or `value`; all when there are none.
        kinds: Vec<String>,
    },
    /// Adds tags to a schema, or removes them, as a new version.
    Tag {
        /// The subject.
        subject: String,
        /// Which version is tagged.
        version: WhichVersion,
        /// `tagsToAdd` and `tagsToRemove` as the REST API has them.
        tags: Map<String, Json>,
    },
}

/// The records that make a change, and its reply once they are written.
#[derive(Clone, Debug, PartialEq)]
pub struct Decision {
    /// To be written together; none when nothing changes.
    pub records: Vec<Record>,
    /// The answer of the REST API; `null` for an answer without a body.
    pub reply: Json,
}

impl State {
    /// Decides on a change.
    ///
    /// # Errors
    /// When it is refused.
    pub fn decide(&self, change: &Change) -> Result<Decision, Refusal> {
        match change {
            Change::Register { subject, schema, normalize } => self.register(subject, schema, *normalize),
            Change::DeleteVersion { subject, version, permanent } => self.delete_version(subject, *version, *permanent),
            Change::DeleteSubject { subject, permanent } => self.delete_subject(subject, *permanent),
            Change::SetConfig { subject, config } => self.set_config(subject.as_deref(), config),
            Change::DeleteConfig { subject } => self.delete_config(subject.as_deref()),
            Change::SetMode { subject, mode, force } => self.set_mode(subject.as_deref(), mode, *force),
            Change::DeleteMode { subject } => self.delete_mode(subject.as_deref()),
            Change::DeleteContext { context } => self.delete_context(context),
            Change::Associate(association) => self.associate(association),
            Change::Dissociate { resource, resource_type, kinds } => {
                Ok(self.dissociate(resource, resource_type.as_deref(), kinds))
            }
            Change::Tag { subject, version, tags } => self.tag(subject, *version, tags),
        }
    }
}

#[cfg(test)]
mod tests;
