//! The error type of this crate.

use blocking_calls::CallError;
use std::fmt;

/// A failed Kerberos operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KerberosError {
    /// A description of the failure, without secrets.
    pub message: String,
    /// Whether a new attempt may succeed with the same credentials, for example because the KDC was unreachable.
    pub is_retriable: bool,
}

impl KerberosError {
    pub(crate) fn permanent(message: impl Into<String>) -> KerberosError {
        KerberosError {
            message: message.into(),
            is_retriable: false,
        }
    }

    /// Prefixes the message with the operation that failed.
    pub(crate) fn context(self, operation: impl fmt::Display) -> KerberosError {
        KerberosError {
            message: format!("{operation}: {}", self.message),
            ..self
        }
    }
}

impl fmt::Display for KerberosError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for KerberosError {}

impl From<CallError> for KerberosError {
    fn from(error: CallError) -> Self {
        let hint = if matches!(error, CallError::TimedOut) {
            "; check the KDC, DNS and the disk"
        } else {
            ""
        };
        let is_retriable = !matches!(error, CallError::Panicked);
        KerberosError {
            message: format!("Kerberos: {error}{hint}"),
            is_retriable,
        }
    }
}

impl From<KerberosError> for types::ConfigError {
    fn from(error: KerberosError) -> Self {
        error.message.into()
    }
}
