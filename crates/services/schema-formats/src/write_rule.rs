//! The part of a schema's rules that a writer needs to know.

use crate::parsing::ValidationError;

/// A rule that a serializer must run before it writes a record.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the schema has the write rule {0}, which Thalweg does not run; produce with a serializer that runs rules"
)]
pub struct WriteRule(pub(crate) Box<str>);

impl From<WriteRule> for ValidationError {
    fn from(rule: WriteRule) -> ValidationError {
        ValidationError(rule.to_string())
    }
}
