//! Decoded Avro values, and the forms in which they are written as JSON.

/// A decoded Avro value. A logical type, such as a time, is represented by its underlying number or bytes.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// Null.
    Null,
    /// True or false.
    Boolean(bool),
    /// A 32-bit integer.
    Int(i32),
    /// A 64-bit integer.
    Long(i64),
    /// A 32-bit float.
    Float(f32),
    /// A 64-bit float.
    Double(f64),
    /// A `bytes` or `fixed` value.
    Bytes(Vec<u8>),
    /// A string.
    String(String),
    /// The name of a symbol.
    Enum(String),
    /// An array.
    Array(Vec<Value>),
    /// Map entries, in the order in which they were written.
    Map(Vec<(String, Value)>),
    /// The fields, in the order of the schema.
    Record(Vec<Value>),
    /// The branch index and its value.
    Union(usize, Box<Value>),
}

/// How values are represented in JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JsonForm {
    /// Avro's JSON encoding. Union values are tagged, as in `{"string": "x"}`, so no type information is lost.
    Avro,
    /// Avro's JSON encoding with bare union values, such as `"x"`.
    Plain,
    /// Human-readable form. Union values are bare, and decimals, times, dates and UUIDs are strings such as `"12.50"`
    /// and `"2026-01-31T12:00:00Z"` that encode back to the same data.
    HumanReadable,
    /// Human-readable form with tagged union values, as in [`JsonForm::Avro`].
    HumanReadableTagged,
}

impl JsonForm {
    pub(super) fn is_human_readable(self) -> bool {
        matches!(
            self,
            JsonForm::HumanReadable | JsonForm::HumanReadableTagged
        )
    }
}
