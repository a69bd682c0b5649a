//! The database and the schema that can qualify a name.

use crate::error::{BatchError, Result};
use datafusion::sql::sqlparser::ast::{Ident, ObjectName};

/// The name of the only database.
pub const DATABASE: &str = "thalweg";

/// The name of the schema that holds all streams and tables.
pub(crate) const SCHEMA: &str = "public";

/// Fails unless `name` is `[[thalweg.]public.]name`.
pub(super) fn check_qualifiers(name: &ObjectName) -> Result<()> {
    let qualifiers = name.0.iter().rev().skip(1);
    let is_known = qualifiers
        .zip([SCHEMA, DATABASE])
        .all(|(part, expected)| part.as_ident().is_some_and(|part| part.value == expected));

    if name.0.len() > 3 || !is_known {
        let message = format!(
            "relation {name} does not exist; streams and tables are in the schema {SCHEMA}"
        );
        return Err(BatchError::new("42P01", message));
    }
    Ok(())
}

pub(super) fn last_part(name: &ObjectName) -> Result<&Ident> {
    name.0
        .last()
        .and_then(|part| part.as_ident())
        .ok_or_else(|| BatchError::unsupported("a computed table name"))
}
