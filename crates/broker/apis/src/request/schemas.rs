//! The schemas of records. A node itself knows none, and asks the part of its process that reads the registry.

use record::RecordView;
use std::fmt::Debug;
use std::pin::Pin;

/// Says of a record why it is refused; `None` for one that names a schema of its topic.
pub type Judge = Box<dyn FnMut(&RecordView<'_>) -> Option<String>>;

/// The schemas that a cluster's registry has, as far as they are known here.
pub trait RecordSchemas: Debug + Send + Sync {
    /// For the records of one batch. `parts` says whether keys, and whether values, have to name a schema.
    fn judge(&self, topic: &str, parts: (bool, bool)) -> Judge;

    /// Learns all that was registered until now. Fails with a sentence when that cannot be had.
    fn catch_up(&self) -> Pin<Box<dyn Future<Output = Result<(), String>>>>;
}
