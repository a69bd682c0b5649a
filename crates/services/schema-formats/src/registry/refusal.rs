//! REST API errors. Clients match on the code, and some on the message, so both are the same as Confluent's.

use super::subject;

/// An error for the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// Confluent's error code: an HTTP status, optionally followed by two more digits.
    pub code: u32,
    /// The error message.
    pub message: String,
}

impl Refusal {
    /// Creates an error with this code.
    #[must_use]
    pub fn new(code: u32, message: impl Into<String>) -> Refusal {
        Refusal { code, message: message.into() }
    }

    /// Returns the HTTP status.
    #[must_use]
    pub fn status(&self) -> u16 {
        let status = if self.code >= 1000 { self.code / 100 } else { self.code };
        u16::try_from(status).unwrap_or(500)
    }

    pub(super) fn no_subject(subject: &str) -> Refusal {
        Refusal::new(40401, format!("Subject '{subject}' not found."))
    }

    pub(super) fn no_version(version: i32) -> Refusal {
        Refusal::new(40402, format!("Version {version} not found."))
    }

    pub(super) fn no_schema() -> Refusal {
        Refusal::new(40403, "Schema not found")
    }

    pub(super) fn invalid(why: impl Into<String>) -> Refusal {
        Refusal::new(42201, why)
    }

    /// Creates the error for an operation that the subject's mode forbids. `what` completes the sentence, as in
    /// `is in read-only mode`.
    pub(super) fn mode(name: &str, what: &str) -> Refusal {
        let context = subject::shown(subject::context_of(name));
        Refusal::new(42205, format!("Subject {name} in context {context} {what}"))
    }
}
