//! References from one schema to another.

use super::subject;
use serde_json::{Value as Json, json};
use std::sync::Arc;

/// The version number that stands for the latest version in a request.
pub(super) const LATEST_VERSION: i32 = -1;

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
        let version = match json.get("version") {
            Some(version) => i32::try_from(version.as_i64()?).ok()?,
            None => LATEST_VERSION,
        };

        Some(Reference {
            name: text("name")?,
            subject: text("subject")?,
            version,
        })
    }

    /// Converts the reference to JSON.
    #[must_use]
    pub fn to_json(&self) -> Json {
        json!({"name": self.name, "subject": self.subject, "version": self.version})
    }

    pub(super) fn version_key(&self) -> SubjectVersion {
        (
            Arc::from(subject::canonical_name(&self.subject)),
            self.version,
        )
    }
}

/// A subject and a version number.
pub(super) type SubjectVersion = (Arc<str>, i32);
