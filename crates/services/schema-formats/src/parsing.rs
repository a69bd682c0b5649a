//! The inputs and errors that the parsers of all formats share.

/// A schema that another one refers to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReferencedSchema {
    /// The name that it is referred to by: an Avro type's full name, a `$ref`, or the path of a Protobuf import.
    pub name: String,
    /// The schema text.
    pub text: String,
}

/// The reason that a schema or value is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ValidationError(pub String);
