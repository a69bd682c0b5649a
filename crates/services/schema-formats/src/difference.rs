//! The reasons why two schemas are incompatible, each with its place.

/// How the two sides of a comparison are called in a sentence: one of them is the new schema, the other the old one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Roles {
    /// The schema that data is read with.
    pub reader: &'static str,
    /// The schema that data was written with.
    pub writer: &'static str,
}

impl Roles {
    /// The new schema reads what the old one wrote.
    pub const BACKWARD: Roles = Roles { reader: "new", writer: "old" };
    /// The old schema reads what the new one writes.
    pub const FORWARD: Roles = Roles { reader: "old", writer: "new" };
}

/// One reason why a reader's schema cannot read all that a writer's schema allows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Difference {
    /// The reason's name in Confluent's registry, such as `TYPE_MISMATCH`.
    pub reason: &'static str,
    /// Its place in the schema.
    pub path: String,
    /// The reason as a sentence that names the place.
    pub description: String,
    /// The two values that do not fit, where that helps.
    pub detail: Option<String>,
}

/// As Confluent's registry writes it: some tools search this text for the reason's name.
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
