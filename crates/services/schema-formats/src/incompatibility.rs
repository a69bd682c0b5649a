//! Incompatibilities between two schemas, each with its path.

/// The labels that incompatibility messages use for the reader and writer schemas. One label is "new" and the other is
/// "old", depending on the direction of the check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReaderWriterLabels {
    /// The schema that data is read with.
    pub reader: &'static str,
    /// The schema that data was written with.
    pub writer: &'static str,
}

impl ReaderWriterLabels {
    /// Labels for a backward compatibility check, in which the new schema reads data written with the old schema.
    pub const BACKWARD: ReaderWriterLabels = ReaderWriterLabels {
        reader: "new",
        writer: "old",
    };
    /// Labels for a forward compatibility check, in which the old schema reads data written with the new schema.
    pub const FORWARD: ReaderWriterLabels = ReaderWriterLabels {
        reader: "old",
        writer: "new",
    };
}

/// One reason why the reader schema cannot read some data that is valid under the writer schema.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Incompatibility {
    /// The error type used by Confluent Schema Registry, such as `TYPE_MISMATCH`.
    pub reason: &'static str,
    /// The path within the schema.
    pub path: String,
    /// A human-readable description that includes the path.
    pub description: String,
    /// The values that do not match, if including them makes the message clearer.
    pub detail: Option<String>,
}

/// Formats the incompatibility as Confluent Schema Registry does, because some tools search this text for the error
/// type.
impl std::fmt::Display for Incompatibility {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.detail {
            Some(detail) => write!(
                f,
                "{{errorType:'{}', description:'{}', additionalInfo:'{detail}'}}",
                self.reason, self.description
            ),
            None => write!(
                f,
                "{{errorType:\"{}\", description:\"{}\"}}",
                self.reason, self.description
            ),
        }
    }
}
