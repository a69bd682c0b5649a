//! Names of objects and types, as a statement spells them.

/// A name and its place in the text.
#[derive(Clone, Debug)]
pub(crate) struct Name {
    pub(crate) text: String,
    pub(crate) at: usize,
}

/// A type as it was written; it may be a user's own.
#[derive(Clone, Debug)]
pub(crate) enum TypeName {
    Named(Name),
    Decimal(Name, u32, u32),
    Array(Box<TypeName>),
    Map(Box<TypeName>, Box<TypeName>),
    Struct(Vec<(String, TypeName)>),
}
