//! Unresolved object and type names, as written in a statement.

use std::borrow::Cow;

/// Returns the stored spelling of a name. Unquoted names are stored in uppercase, but PostgreSQL clients quote them in
/// lowercase. A lowercase name therefore falls back to uppercase if only that spelling `exists`.
pub(crate) fn stored_name(written: &str, exists: impl Fn(&str) -> bool) -> Cow<'_, str> {
    if !written.chars().any(char::is_uppercase) && !exists(written) {
        let upper = written.to_uppercase();
        if exists(&upper) {
            return Cow::Owned(upper);
        }
    }
    Cow::Borrowed(written)
}

/// Returns the spelling under which a name from a PostgreSQL client is stored. A name without uppercase letters is the
/// same as the unquoted name.
pub(crate) fn fold_lowercase(written: &str) -> String {
    let upper = written.to_uppercase();
    if upper.to_lowercase() == written {
        upper
    } else {
        written.to_owned()
    }
}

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
