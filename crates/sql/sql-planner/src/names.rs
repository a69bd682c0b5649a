//! Unresolved object and type names, as written in a statement.

/// An identifier and its byte offset in the statement.
#[derive(Clone, Debug)]
pub(crate) struct Identifier {
    pub(crate) text: String,
    pub(crate) position: usize,
}

/// An unresolved type, which may refer to a user-defined type.
#[derive(Clone, Debug)]
pub(crate) enum TypeName {
    Named(Identifier),
    Decimal(Identifier, u32, u32),
    Array(Box<TypeName>),
    Map(Box<TypeName>, Box<TypeName>),
    Struct(Vec<(String, TypeName)>),
}
