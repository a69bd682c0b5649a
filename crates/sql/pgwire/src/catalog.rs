//! Emulates the parts of the Postgres system catalogs that client tools read.

mod builder;
mod objects;
mod tables;
mod views;

use crate::datum::Datum;
use crate::types::PgType;
use builder::SystemTableBuilder;
use objects::PG_REWRITE_OID;
pub(crate) use objects::{PG_CLASS_OID, USER_NAME};
pub use objects::{Relation, View};
use std::collections::BTreeMap;
use std::sync::Arc;
pub use tables::is_system_table;
use tables::{SYSTEM_TABLES, Table};

/// A server's user relations, and the system tables that describe them.
#[derive(Debug)]
pub struct Catalog {
    pub(crate) relations: Vec<Relation>,
    pub(crate) database: String,
    pub(crate) version: String,
    tables: BTreeMap<&'static str, Arc<Table>>,
}

impl Catalog {
    /// Creates a catalog that describes these relations.
    #[must_use]
    pub fn new(relations: Vec<Relation>, database: &str, version: &str) -> Catalog {
        let mut tables: BTreeMap<&'static str, Table> = SYSTEM_TABLES
            .iter()
            .map(|(name, columns)| (*name, Table::with_columns(columns)))
            .collect();

        let mut builder = SystemTableBuilder {
            tables: &mut tables,
            database,
        };
        builder.add_server_rows();
        builder.add_types();
        for relation in &relations {
            builder.add_relation(relation);
        }

        let tables = tables
            .into_iter()
            .map(|(name, table)| (name, Arc::new(table)))
            .collect();
        Catalog {
            relations,
            database: database.to_owned(),
            version: version.to_owned(),
            tables,
        }
    }

    /// Looks up a system table by name, with or without its schema.
    pub(crate) fn find_system_table(&self, schema: Option<&str>, name: &str) -> Option<Arc<Table>> {
        match schema {
            Some("information_schema") => self
                .tables
                .get(format!("information_schema.{name}").as_str())
                .cloned(),
            None | Some("pg_catalog") => self.tables.get(name).cloned(),
            Some(_) => None,
        }
    }

    /// Returns whether a name refers to a user relation.
    pub(crate) fn is_user_relation(&self, schema: Option<&str>, name: &str) -> bool {
        schema.is_none_or(|schema| schema == "public")
            && self.relations.iter().any(|relation| relation.name == name)
    }

    /// Looks up a catalog object by OID or by name, and returns both its OID and its name.
    pub(crate) fn resolve_object(&self, value: &Datum, ty: PgType) -> Option<Datum> {
        let (table_name, name_column) = match ty {
            PgType::REGCLASS => ("pg_class", "relname"),
            PgType::REGNAMESPACE => ("pg_namespace", "nspname"),
            PgType::REGTYPE => ("pg_type", "typname"),
            _ => return Some(resolve_procedure(value)),
        };
        let table = &self.tables[table_name];
        let name_index = table.column_index(name_column);
        let oid_index = table.column_index("oid");

        let key = lookup_key(value, ty);
        let key_index = if matches!(key, Datum::Int(_)) {
            oid_index
        } else {
            name_index
        };
        let Some(row) = table.rows.iter().find(|row| row[key_index] == key) else {
            return resolve_unlisted_object(&key, ty);
        };

        let oid = row[oid_index].as_int()?;
        let name = if ty == PgType::REGTYPE {
            PgType(u32::try_from(oid).ok()?).name()
        } else {
            row[name_index].to_text()
        };
        Some(Datum::NamedOid(oid, name.into()))
    }
}

/// Returns the OID or the unqualified name by which `value` is looked up in a system table.
fn lookup_key(value: &Datum, ty: PgType) -> Datum {
    let text = match value {
        Datum::Text(text) => text,
        Datum::NamedOid(oid, _) => return Datum::Int(*oid),
        other => return other.clone(),
    };
    if let Ok(oid) = text.parse() {
        return Datum::Int(oid);
    }

    let name = text.rsplit('.').next().unwrap_or(text).trim_matches('"');
    if ty == PgType::REGTYPE
        && let Some(catalog_name) = PgType::from_name(name).and_then(PgType::catalog_name)
    {
        return Datum::text(catalog_name);
    }

    Datum::text(name)
}

/// Converts a value to `regproc`, without a lookup.
fn resolve_procedure(value: &Datum) -> Datum {
    match value {
        Datum::Text(name) => Datum::NamedOid(0, name.rsplit('.').next().unwrap_or(name).into()),
        Datum::Int(oid) => unnamed_oid(*oid),
        other => other.clone(),
    }
}

/// Resolves a key that matches no row of its system table.
fn resolve_unlisted_object(key: &Datum, ty: PgType) -> Option<Datum> {
    match key {
        Datum::Int(oid) => Some(unnamed_oid(*oid)),
        // `pg_class` lists no system tables, but `pg_depend` refers to these two.
        Datum::Text(name) if ty == PgType::REGCLASS => match &**name {
            "pg_class" => Some(Datum::NamedOid(PG_CLASS_OID, name.clone())),
            "pg_rewrite" => Some(Datum::NamedOid(PG_REWRITE_OID, name.clone())),
            _ => None,
        },
        _ => None,
    }
}

/// Returns an OID that matches no object. It is displayed as its number, except that 0 is displayed as `-`.
fn unnamed_oid(oid: i64) -> Datum {
    let name = if oid == 0 {
        "-".to_owned()
    } else {
        oid.to_string()
    };
    Datum::NamedOid(oid, name.into())
}
