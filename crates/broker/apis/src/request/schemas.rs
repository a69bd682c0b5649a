//! Record schema validation. The broker does not store schemas itself. It gets them from the schema registry component
//! that runs in the same process.

use record::RecordView;
use std::error::Error;
use std::fmt::Debug;
use std::pin::Pin;

/// A function that validates one record. Returns `None` if the record references a schema registered for its topic, or
/// else the reason to reject the record.
pub type RecordValidator = Box<dyn FnMut(&RecordView<'_>) -> Option<String>>;

/// A load of the latest schemas. The error is that of the schema registry.
pub type SchemaRefresh = Pin<Box<dyn Future<Output = Result<(), Box<dyn Error>>>>>;

/// This node's view of the schemas in the cluster's schema registry.
pub trait RecordSchemas: Debug + Send + Sync {
    /// Returns a validator for the records of one batch. `parts.0` is whether keys must reference a schema, and
    /// `parts.1` is whether values must.
    fn record_validator(&self, topic: &str, parts: (bool, bool)) -> RecordValidator;

    /// Loads all schemas registered so far. Fails with the registry's error if they cannot be read.
    fn refresh(&self) -> SchemaRefresh;
}
