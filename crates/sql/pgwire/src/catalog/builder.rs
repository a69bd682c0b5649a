//! Populates the system tables.

use super::objects::{
    BTREE_OID, DATABASE_OID, DEFAULT_TABLESPACE_OID, GLOBAL_TABLESPACE_OID, HEAP_OID,
    INFORMATION_SCHEMA, OWNER_OID, PG_CATALOG_OID, PUBLIC_SCHEMA_OID, Relation, USER_NAME,
    oid_for_name,
};
use super::tables::Table;
use crate::datum::Datum;
use crate::settings::DEFAULT_SETTINGS;
use crate::types::{ALL_TYPES, PgType};
use std::collections::BTreeMap;
use std::sync::Arc;

pub(super) fn int_datum(number: impl Into<i64>) -> Datum {
    Datum::Int(number.into())
}

pub(super) fn text_datum(text: &str) -> Datum {
    Datum::text(text)
}

pub(super) struct SystemTableBuilder<'a> {
    pub(super) tables: &'a mut BTreeMap<&'static str, Table>,
    pub(super) database: &'a str,
}

impl SystemTableBuilder<'_> {
    pub(super) fn add_row(&mut self, table: &str, values: &[(&str, Datum)]) {
        self.tables
            .get_mut(table)
            .expect("it is in the list")
            .add_row(values);
    }

    pub(super) fn add_server_rows(&mut self) {
        self.add_schemas();
        self.add_database();
        self.add_storage_objects();
        self.add_user();
        self.add_settings();
    }

    fn add_schemas(&mut self) {
        for (oid, name) in [
            (PG_CATALOG_OID, "pg_catalog"),
            (PUBLIC_SCHEMA_OID, "public"),
            (INFORMATION_SCHEMA, "information_schema"),
        ] {
            self.add_row(
                "pg_namespace",
                &[
                    ("oid", int_datum(oid)),
                    ("nspname", text_datum(name)),
                    ("nspowner", int_datum(OWNER_OID)),
                ],
            );

            let names = [
                ("catalog_name", text_datum(self.database)),
                ("schema_name", text_datum(name)),
                ("schema_owner", text_datum(USER_NAME)),
            ];
            self.add_row("information_schema.schemata", &names);
        }
    }

    fn add_database(&mut self) {
        const UTF8_ENCODING: i64 = 6;

        let row = [
            ("oid", int_datum(DATABASE_OID + 1)),
            ("datname", text_datum(self.database)),
            ("datdba", int_datum(OWNER_OID)),
            ("encoding", int_datum(UTF8_ENCODING)),
            ("datcollate", text_datum("C.UTF-8")),
            ("datctype", text_datum("C.UTF-8")),
            ("datlocprovider", text_datum("c")),
            ("datallowconn", Datum::Bool(true)),
            ("datconnlimit", int_datum(-1)),
            ("dattablespace", int_datum(DEFAULT_TABLESPACE_OID)),
        ];
        self.add_row("pg_database", &row);
    }

    /// Adds the built-in access methods, tablespaces and collation.
    fn add_storage_objects(&mut self) {
        for (oid, name, kind) in [(HEAP_OID, "heap", "t"), (BTREE_OID, "btree", "i")] {
            self.add_row(
                "pg_am",
                &[
                    ("oid", int_datum(oid)),
                    ("amname", text_datum(name)),
                    ("amtype", text_datum(kind)),
                ],
            );
        }

        for (oid, name) in [
            (DEFAULT_TABLESPACE_OID, "pg_default"),
            (GLOBAL_TABLESPACE_OID, "pg_global"),
        ] {
            self.add_row(
                "pg_tablespace",
                &[
                    ("oid", int_datum(oid)),
                    ("spcname", text_datum(name)),
                    ("spcowner", int_datum(OWNER_OID)),
                ],
            );
        }

        self.add_row(
            "pg_collation",
            &[
                ("oid", int_datum(100)),
                ("collname", text_datum("default")),
                ("collnamespace", int_datum(PG_CATALOG_OID)),
            ],
        );
    }

    fn add_user(&mut self) {
        let role = [
            ("rolname", text_datum(USER_NAME)),
            ("oid", int_datum(OWNER_OID)),
            ("rolconnlimit", int_datum(-1)),
            ("rolinherit", Datum::Bool(true)),
            ("rolcanlogin", Datum::Bool(true)),
        ];
        self.add_row("pg_roles", &role);

        self.add_row(
            "pg_user",
            &[
                ("usename", text_datum(USER_NAME)),
                ("usesysid", int_datum(OWNER_OID)),
            ],
        );
    }

    fn add_settings(&mut self) {
        for (name, value) in DEFAULT_SETTINGS {
            let values = [
                ("name", text_datum(name)),
                ("setting", text_datum(value)),
                ("context", text_datum("user")),
                ("vartype", text_datum("string")),
            ];
            self.add_row("pg_settings", &values);
        }
    }

    pub(super) fn add_types(&mut self) {
        for (oid, name, size, array_oid, category, _) in ALL_TYPES.iter().copied() {
            let procedure =
                |suffix: &str| Datum::NamedOid(i64::from(oid), format!("{name}{suffix}").into());
            let fields = [
                ("oid", int_datum(oid)),
                ("typname", text_datum(name)),
                ("typarray", int_datum(array_oid)),
                ("typinput", procedure("in")),
                ("typoutput", procedure("out")),
                ("typreceive", procedure("recv")),
                ("typsend", procedure("send")),
            ];
            self.add_type(size, category, &fields);

            if array_oid != 0 {
                self.add_array_type(array_oid, oid, name);
            }
        }
    }

    fn add_array_type(&mut self, oid: u32, element_oid: u32, element_name: &str) {
        let procedure = |name: &str| Datum::NamedOid(750, name.into());
        let fields = [
            ("oid", int_datum(oid)),
            ("typname", text_datum(&format!("_{element_name}"))),
            ("typelem", int_datum(element_oid)),
            ("typinput", procedure("array_in")),
            ("typoutput", procedure("array_out")),
            ("typreceive", procedure("array_recv")),
            ("typsend", procedure("array_send")),
        ];

        self.add_type(-1, 'A', &fields);
    }

    /// Adds a row to `pg_type`, with `fields` and the fields that all types have.
    fn add_type(&mut self, size: i16, category: char, fields: &[(&str, Datum)]) {
        let is_pseudo_type = category == 'P' || category == 'X';
        let kind = if is_pseudo_type { "p" } else { "b" };

        let common = [
            ("typnamespace", int_datum(PG_CATALOG_OID)),
            ("typowner", int_datum(OWNER_OID)),
            ("typlen", int_datum(size)),
            ("typtype", text_datum(kind)),
            ("typcategory", text_datum(&category.to_string())),
            ("typisdefined", Datum::Bool(true)),
            ("typdelim", text_datum(",")),
            ("typtypmod", int_datum(-1)),
            ("typalign", text_datum("i")),
            ("typstorage", text_datum("p")),
        ];
        self.add_row("pg_type", &[&common[..], fields].concat());
    }

    /// Adds the rows that describe a table or view, its primary key and its columns.
    pub(super) fn add_relation(&mut self, relation: &Relation) {
        let index_name = relation.index_name();
        self.add_relation_class(relation);
        if let Some(index_name) = &index_name {
            let index_class = class_fields(index_name, "i", relation.keys);
            self.add_row("pg_class", &index_class);
            self.add_primary_key(relation, index_name);
        }

        let table = [
            ("table_catalog", text_datum(self.database)),
            ("table_schema", text_datum("public")),
            ("table_name", text_datum(&relation.name)),
        ];
        let table_type = if relation.view.is_some() {
            "VIEW"
        } else {
            "BASE TABLE"
        };
        let kind = [
            ("table_type", text_datum(table_type)),
            ("is_insertable_into", text_datum("NO")),
            ("is_typed", text_datum("NO")),
        ];
        self.add_row("information_schema.tables", &[&table[..], &kind].concat());

        match &relation.view {
            Some(view) => self.add_view(relation, view, &table),
            None => self.add_table(relation),
        }

        for (position, (column, ty)) in (1_i64..).zip(&relation.columns) {
            let is_key = index_name.is_some() && position <= relation.keys as i64;
            self.add_column(relation, position, column, *ty, is_key, &table);
        }
    }

    /// Adds a relation's row to `pg_class`.
    fn add_relation_class(&mut self, relation: &Relation) {
        let kind = match &relation.view {
            Some(view) if view.is_materialized => "m",
            Some(_) => "v",
            None => "r",
        };

        let mut fields = class_fields(&relation.name, kind, relation.columns.len());
        fields.extend([
            ("relhasindex", Datum::Bool(relation.index_name().is_some())),
            ("relhasrules", Datum::Bool(relation.view.is_some())),
        ]);
        self.add_row("pg_class", &fields);
    }

    /// Adds the rows that only a table has.
    fn add_table(&mut self, relation: &Relation) {
        let table = [
            ("schemaname", text_datum("public")),
            ("tablename", text_datum(&relation.name)),
            ("tableowner", text_datum(USER_NAME)),
        ];
        self.add_row("pg_tables", &table);

        let statistics = [
            ("relid", int_datum(relation.oid())),
            ("schemaname", text_datum("public")),
            ("relname", text_datum(&relation.name)),
        ];
        self.add_row("pg_stat_user_tables", &statistics);
    }

    /// Adds the rows that describe the column at `position`, counted from 1.
    fn add_column(
        &mut self,
        relation: &Relation,
        position: i64,
        column: &str,
        ty: PgType,
        is_key: bool,
        table: &[(&str, Datum)],
    ) {
        self.add_row(
            "pg_attribute",
            &[
                ("attrelid", int_datum(relation.oid())),
                ("attname", text_datum(column)),
                ("atttypid", int_datum(ty.0)),
                ("attstattarget", int_datum(-1)),
                ("attlen", int_datum(ty.size())),
                ("attnum", int_datum(position)),
                ("atttypmod", int_datum(-1)),
                ("attnotnull", Datum::Bool(is_key)),
                ("attislocal", Datum::Bool(true)),
                ("attstorage", text_datum("p")),
            ],
        );

        let fields = [
            ("column_name", text_datum(column)),
            ("ordinal_position", int_datum(position)),
            ("is_nullable", text_datum(if is_key { "NO" } else { "YES" })),
            ("data_type", text_datum(&ty.name())),
            ("udt_catalog", text_datum(self.database)),
            ("udt_schema", text_datum("pg_catalog")),
            ("udt_name", text_datum(ty.catalog_name().unwrap_or("text"))),
            ("dtd_identifier", text_datum(&position.to_string())),
            ("is_self_referencing", text_datum("NO")),
            ("is_identity", text_datum("NO")),
            ("identity_cycle", text_datum("NO")),
            ("is_generated", text_datum("NEVER")),
            ("is_updatable", text_datum("NO")),
        ];
        let row = [table, &fields, &precision_fields(ty)].concat();
        self.add_row("information_schema.columns", &row);
    }

    /// Adds the rows that describe a table's primary key.
    fn add_primary_key(&mut self, relation: &Relation, index: &str) {
        self.add_index(relation, index);
        self.add_information_schema_key(relation, index);

        let index_row = [
            ("schemaname", text_datum("public")),
            ("tablename", text_datum(&relation.name)),
            ("indexname", text_datum(index)),
        ];
        self.add_row("pg_indexes", &index_row);
    }

    /// Adds a primary key's index and constraint to `pg_catalog`.
    fn add_index(&mut self, relation: &Relation, index: &str) {
        let oid = relation.oid();
        let index_oid = oid_for_name(index);
        let key_positions: Arc<[Datum]> = (1..=relation.keys as i64).map(Datum::Int).collect();
        let zeros: Arc<[Datum]> = key_positions.iter().map(|_| Datum::Int(0)).collect();
        let yes = |name| (name, Datum::Bool(true));

        self.add_row(
            "pg_index",
            &[
                ("indexrelid", int_datum(index_oid)),
                ("indrelid", int_datum(oid)),
                ("indnatts", int_datum(relation.keys as i64)),
                ("indnkeyatts", int_datum(relation.keys as i64)),
                ("indkey", Datum::Array(key_positions.clone())),
                ("indoption", Datum::Array(zeros.clone())),
                ("indclass", Datum::Array(zeros.clone())),
                ("indcollation", Datum::Array(zeros)),
                yes("indisunique"),
                yes("indisprimary"),
                yes("indimmediate"),
                yes("indisvalid"),
                yes("indisready"),
                yes("indislive"),
            ],
        );

        self.add_row(
            "pg_constraint",
            &[
                // The constraint has the same name as its index, so the name alone would give it the same OID.
                ("oid", int_datum(index_oid + 1)),
                ("conname", text_datum(index)),
                ("connamespace", int_datum(PUBLIC_SCHEMA_OID)),
                ("contype", text_datum("p")),
                ("conrelid", int_datum(oid)),
                ("conindid", int_datum(index_oid)),
                ("conkey", Datum::Array(key_positions)),
                yes("convalidated"),
                yes("conislocal"),
            ],
        );
    }

    fn add_information_schema_key(&mut self, relation: &Relation, index: &str) {
        let common = [
            ("constraint_catalog", text_datum(self.database)),
            ("constraint_schema", text_datum("public")),
            ("constraint_name", text_datum(index)),
            ("table_catalog", text_datum(self.database)),
            ("table_schema", text_datum("public")),
            ("table_name", text_datum(&relation.name)),
        ];

        let kind = [
            ("constraint_type", text_datum("PRIMARY KEY")),
            ("is_deferrable", text_datum("NO")),
            ("enforced", text_datum("YES")),
        ];
        self.add_row(
            "information_schema.table_constraints",
            &[&common[..], &kind].concat(),
        );

        for (position, (column, _)) in (1_i64..).zip(relation.columns.iter().take(relation.keys)) {
            let column = [
                ("column_name", text_datum(column)),
                ("ordinal_position", int_datum(position)),
            ];
            self.add_row(
                "information_schema.key_column_usage",
                &[&common[..], &column].concat(),
            );
            self.add_row(
                "information_schema.constraint_column_usage",
                &[&common[..], &column].concat(),
            );
        }
    }
}

/// Returns the fields in `pg_class` of a relation or an index. `kind` is its `relkind`.
fn class_fields(name: &str, kind: &str, column_count: usize) -> Vec<(&'static str, Datum)> {
    let access_method_oid = match kind {
        "i" => BTREE_OID,
        "r" => HEAP_OID,
        _ => 0,
    };

    vec![
        ("oid", int_datum(oid_for_name(name))),
        ("relname", text_datum(name)),
        ("relnamespace", int_datum(PUBLIC_SCHEMA_OID)),
        ("relowner", int_datum(OWNER_OID)),
        ("relam", int_datum(access_method_oid)),
        ("reltuples", Datum::Float(-1.0)),
        ("relpersistence", text_datum("p")),
        ("relkind", text_datum(kind)),
        ("relnatts", int_datum(column_count as i64)),
        ("relispopulated", Datum::Bool(true)),
        ("relreplident", text_datum("d")),
    ]
}

/// Returns the fields in `information_schema.columns` that only an integer column has.
fn precision_fields(ty: PgType) -> Vec<(&'static str, Datum)> {
    let bits = match ty {
        PgType::INT2 => 16,
        PgType::INT4 => 32,
        PgType::INT8 => 64,
        _ => return Vec::new(),
    };

    vec![
        ("numeric_precision", int_datum(bits)),
        ("numeric_precision_radix", int_datum(2)),
        ("numeric_scale", int_datum(0)),
    ]
}
