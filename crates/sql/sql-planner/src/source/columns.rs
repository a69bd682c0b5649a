//! A source's declared columns and its pseudocolumns.

use crate::ast::DeclaredColumnRole;
use crate::types::Type;

/// Names of the pseudo columns that the engine provides.
pub(crate) const PSEUDO_COLUMNS: [&str; 5] = [
    "ROWTIME",
    "ROWPARTITION",
    "ROWOFFSET",
    "WINDOWSTART",
    "WINDOWEND",
];

/// A declared column.
#[derive(Clone, Debug)]
pub(crate) struct DeclaredColumn {
    pub(crate) name: String,
    pub(crate) data_type: Type,
    pub(crate) role: DeclaredColumnRole,
}

impl DeclaredColumn {
    pub(super) fn is_key(&self) -> bool {
        matches!(
            self.role,
            DeclaredColumnRole::Key | DeclaredColumnRole::PrimaryKey
        )
    }
}
