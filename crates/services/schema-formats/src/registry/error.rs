//! REST API errors. Error codes and messages are the same as in Confluent Schema Registry, because clients match on the
//! code and some also match on the message.

use super::subject;

/// An error for the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegistryError {
    /// Confluent's error code: an HTTP status, optionally followed by two more digits.
    pub code: u32,
    /// The error message.
    pub message: String,
}

impl RegistryError {
    /// Creates an error with this code.
    #[must_use]
    pub fn new(code: u32, message: impl Into<String>) -> RegistryError {
        RegistryError {
            code,
            message: message.into(),
        }
    }

    /// Returns the HTTP status.
    #[must_use]
    pub fn status(&self) -> u16 {
        let status = if self.code >= 1000 {
            self.code / 100
        } else {
            self.code
        };
        u16::try_from(status).unwrap_or(500)
    }

    pub(super) fn subject_not_found(subject: &str) -> RegistryError {
        RegistryError::new(40401, format!("Subject '{subject}' not found."))
    }

    pub(super) fn version_not_found(version: i32) -> RegistryError {
        RegistryError::new(40402, format!("Version {version} not found."))
    }

    pub(super) fn schema_not_found() -> RegistryError {
        RegistryError::new(40403, "Schema not found")
    }

    pub(super) fn invalid_schema(reason: impl Into<String>) -> RegistryError {
        RegistryError::new(42201, reason)
    }

    /// Creates the error for an operation that the subject's mode forbids. `detail` completes the sentence, as in
    /// `is in read-only mode`.
    pub(super) fn forbidden_by_mode(name: &str, detail: &str) -> RegistryError {
        let context = subject::display_context(subject::context_of(name));
        RegistryError::new(
            42205,
            format!("Subject {name} in context {context} {detail}"),
        )
    }
}
