//! Scenario errors: a failure, or a skip because a required peer is unavailable.

use std::fmt;

/// The reason why a scenario did not succeed.
#[derive(Debug)]
pub enum Fault {
    /// The node or a peer behaved unexpectedly.
    Failed(String),
    /// A dependency is missing on this machine. With `CI=true`, the caller treats this as a failure.
    Skipped(String),
}

impl Fault {
    /// Prefixes a failure message with the operation that failed.
    pub fn during(self, what: impl fmt::Display) -> Fault {
        match self {
            Fault::Failed(why) => Fault::Failed(format!("{what}: {why}")),
            skipped @ Fault::Skipped(_) => skipped,
        }
    }
}

impl From<std::io::Error> for Fault {
    fn from(error: std::io::Error) -> Fault {
        Fault::Failed(error.to_string())
    }
}

impl From<rustix::io::Errno> for Fault {
    fn from(error: rustix::io::Errno) -> Fault {
        Fault::from(std::io::Error::from(error))
    }
}

/// Returns a failure with the given message.
pub fn fail<T>(why: impl Into<String>) -> Result<T, Fault> {
    Err(Fault::Failed(why.into()))
}

/// Fails with the message from `otherwise` unless `holds` is true.
pub fn ensure(holds: bool, otherwise: impl FnOnce() -> String) -> Result<(), Fault> {
    if holds { Ok(()) } else { Err(Fault::Failed(otherwise())) }
}

/// Adds context to errors.
pub trait ErrorContext<T> {
    /// Prefixes the error with `what`, the operation that failed.
    fn during(self, what: impl fmt::Display) -> Result<T, Fault>;
}

impl<T, E: Into<Fault>> ErrorContext<T> for Result<T, E> {
    fn during(self, what: impl fmt::Display) -> Result<T, Fault> {
        self.map_err(|error| error.into().during(what))
    }
}
