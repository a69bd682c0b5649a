//! Incompatibilities between two schemas, each with its path.

/// The labels for the reader and writer in messages. One is the new schema and the other is the old one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReaderWriterLabels {
    /// The schema that data is read with.
    pub reader: &'static str,
    /// The schema that data was written with.
    pub writer: &'static str,
}

impl ReaderWriterLabels {
    /// The new schema reads what the old one wrote.
    pub const BACKWARD: ReaderWriterLabels = ReaderWriterLabels { reader: "new", writer: "old" };
    /// The old schema reads what the new one writes.
    pub const FORWARD: ReaderWriterLabels = ReaderWriterLabels { reader: "old", writer: "new" };
}

/// One reason why a reader's schema cannot read all that a writer's schema allows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The error type used by Confluent Schema Registry, such as `TYPE_MISMATCH`.
    pub reason: &'static str,
    /// The path within the schema.
    pub path: String,
    /// A human-readable description that includes the path.
    pub description: String,
    /// The mismatched values, where useful.
    pub detail: Option<String>,
}

/// Uses Confluent Schema Registry's format, because some tools search this text for the error type.
impl std::fmt::Display for Difference {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.detail {
            Some(detail) => write!(
                f,
                "{{errorType:'{}', description:'{}', additionalInfo:'{detail}'}}",
                self.reason, self.description
            ),
            None => write!(f, "{{errorType:\"{}\", description:\"{}\"}}", self.reason, self.description),
        }
    }
}
