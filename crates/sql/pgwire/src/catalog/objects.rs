//! The objects that the system tables describe, and their OIDs.

use crate::types::PgType;

/// The OID of `pg_class` itself.
pub(crate) const PG_CLASS_OID: i64 = 1259;

/// The OID of `pg_rewrite`.
pub(super) const PG_REWRITE_OID: i64 = 2618;

/// OIDs of the built-in Postgres schemas, and of the single user and single database that this server reports.
pub(crate) const PG_CATALOG_OID: i64 = 11;

pub(crate) const PUBLIC_SCHEMA_OID: i64 = 2200;

pub(super) const INFORMATION_SCHEMA: i64 = 13_000;

pub(super) const OWNER_OID: i64 = 10;

pub(super) const DATABASE_OID: i64 = 16_383;

/// OIDs of the built-in access methods.
pub(super) const HEAP_OID: i64 = 2;

pub(super) const BTREE_OID: i64 = 403;

pub(super) const DEFAULT_TABLESPACE_OID: i64 = 1663;

pub(super) const GLOBAL_TABLESPACE_OID: i64 = 1664;

/// The first OID that is assigned to user-defined objects, such as tables.
pub(super) const FIRST_USER_OID: i64 = 16_384;

/// The name of the single user that the system catalogs list.
pub(crate) const USER_NAME: &str = "thalweg";

/// A user table or view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Relation {
    /// The relation name.
    pub name: String,
    /// The columns, with key columns first.
    pub columns: Vec<(String, PgType)>,
    /// The number of primary key columns; 0 if there is no key.
    pub keys: usize,
    /// The definition, if the relation is a view.
    pub view: Option<View>,
}

/// The properties of a [`Relation`] that is a view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    /// The defining query or statement.
    pub definition: String,
    /// Whether the view is listed in `pg_matviews` instead of `pg_views`.
    pub is_materialized: bool,
    /// The names of the relations that the view reads.
    pub inputs: Vec<String>,
}

impl Relation {
    /// Returns the relation's OID. It is derived from the relation's name so that it stays stable, because clients
    /// cache OIDs.
    pub(super) fn oid(&self) -> i64 {
        oid_for_name(&self.name)
    }

    pub(super) fn index_name(&self) -> Option<String> {
        let has_primary_key = self.keys > 0 && self.view.is_none();
        has_primary_key.then(|| format!("{}_pkey", self.name))
    }
}

/// Derives an OID from the FNV-1a hash of `name`.
pub(super) fn oid_for_name(name: &str) -> i64 {
    let hash = name.bytes().fold(0x811c_9dc5_u32, |hash, byte| {
        (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193)
    });
    FIRST_USER_OID + i64::from(hash >> 2)
}
