//! Emulates the parts of the Postgres system catalogs that client tools read.
// tidy: table, because each system table's columns are listed here once

mod views;

pub use views::View;

use crate::datum::Datum;
use crate::settings::DEFAULT_SETTINGS;
use crate::types::{ALL_TYPES, PgType};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The OID of `pg_class` itself.
pub(crate) const PG_CLASS_OID: i64 = 1259;
/// The OID of `pg_rewrite`.
const PG_REWRITE_OID: i64 = 2618;

/// Each system table's name and columns, with abbreviated types. Numbers: `i` is `int4`, `h` is `int2`, `l` is `int8`,
/// `f` is `float4`, `o` is `oid`, `x` is `xid`. Strings: `n` is `name`, `t` is `text`, `v` is `varchar`, `c` is
/// `"char"`, `e` is `pg_node_tree`. Also, `b` is `bool`, `p` is `regproc` and `z` is `timestamptz`. Other types are
/// spelled out.
const SYSTEM_TABLES: &[(&str, &str)] = &[
    (
        "pg_class",
        "oid:o relname:n relnamespace:o reltype:o reloftype:o relowner:o relam:o relfilenode:o reltablespace:o relpages:i reltuples:f relallvisible:i reltoastrelid:o relhasindex:b relisshared:b relpersistence:c relkind:c relnatts:h relchecks:h relhasrules:b relhastriggers:b relhassubclass:b relrowsecurity:b relforcerowsecurity:b relispopulated:b relreplident:c relispartition:b relrewrite:o relfrozenxid:x relminmxid:x relacl:aclitem[] reloptions:text[] relpartbound:e",
    ),
    (
        "pg_attribute",
        "attrelid:o attname:n atttypid:o attstattarget:i attlen:h attnum:h attndims:i attcacheoff:i atttypmod:i attbyval:b attalign:c attstorage:c attcompression:c attnotnull:b atthasdef:b atthasmissing:b attidentity:c attgenerated:c attisdropped:b attislocal:b attinhcount:i attcollation:o attacl:aclitem[] attoptions:text[] attfdwoptions:text[] attmissingval:anyarray",
    ),
    (
        "pg_type",
        "oid:o typname:n typnamespace:o typowner:o typlen:h typbyval:b typtype:c typcategory:c typispreferred:b typisdefined:b typdelim:c typrelid:o typsubscript:p typelem:o typarray:o typinput:p typoutput:p typreceive:p typsend:p typmodin:p typmodout:p typanalyze:p typalign:c typstorage:c typnotnull:b typbasetype:o typtypmod:i typndims:i typcollation:o typdefaultbin:e typdefault:t typacl:aclitem[]",
    ),
    (
        "pg_namespace",
        "oid:o nspname:n nspowner:o nspacl:aclitem[]",
    ),
    (
        "pg_constraint",
        "oid:o conname:n connamespace:o contype:c condeferrable:b condeferred:b convalidated:b conrelid:o contypid:o conindid:o conparentid:o confrelid:o confupdtype:c confdeltype:c confmatchtype:c conislocal:b coninhcount:i connoinherit:b conkey:int2[] confkey:int2[] conpfeqop:oid[] conppeqop:oid[] conffeqop:oid[] confdelsetcols:int2[] conexclop:oid[] conbin:e",
    ),
    (
        "pg_index",
        "indexrelid:o indrelid:o indnatts:h indnkeyatts:h indisunique:b indnullsnotdistinct:b indisprimary:b indisexclusion:b indimmediate:b indisclustered:b indisvalid:b indcheckxmin:b indisready:b indislive:b indisreplident:b indkey:int2vector indcollation:oidvector indclass:oidvector indoption:int2vector indexprs:e indpred:e",
    ),
    ("pg_attrdef", "oid:o adrelid:o adnum:h adbin:e"),
    (
        "pg_database",
        "oid:o datname:n datdba:o encoding:i datlocprovider:c datistemplate:b datallowconn:b datconnlimit:i datfrozenxid:x datminmxid:x dattablespace:o datcollate:t datctype:t daticulocale:t datcollversion:t datacl:aclitem[]",
    ),
    ("pg_am", "oid:o amname:n amhandler:p amtype:c"),
    (
        "pg_description",
        "objoid:o classoid:o objsubid:i description:t",
    ),
    ("pg_shdescription", "objoid:o classoid:o description:t"),
    (
        "pg_collation",
        "oid:o collname:n collnamespace:o collowner:o collprovider:c collisdeterministic:b collencoding:i collcollate:t collctype:t colliculocale:t collversion:t",
    ),
    (
        "pg_inherits",
        "inhrelid:o inhparent:o inhseqno:i inhdetachpending:b",
    ),
    (
        "pg_proc",
        "oid:o proname:n pronamespace:o proowner:o prolang:o procost:f prorows:f provariadic:o prosupport:p prokind:c prosecdef:b proleakproof:b proisstrict:b proretset:b provolatile:c proparallel:c pronargs:h pronargdefaults:h prorettype:o proargtypes:oidvector proallargtypes:oid[] proargmodes:char[] proargnames:text[] proargdefaults:e protrftypes:oid[] prosrc:t probin:t prosqlbody:e proconfig:text[] proacl:aclitem[]",
    ),
    (
        "pg_roles",
        "rolname:n rolsuper:b rolinherit:b rolcreaterole:b rolcreatedb:b rolcanlogin:b rolreplication:b rolconnlimit:i rolpassword:t rolvaliduntil:z rolbypassrls:b rolconfig:text[] oid:o",
    ),
    (
        "pg_user",
        "usename:n usesysid:o usecreatedb:b usesuper:b userepl:b usebypassrls:b passwd:t valuntil:z useconfig:text[]",
    ),
    (
        "pg_settings",
        "name:t setting:t unit:t category:t short_desc:t extra_desc:t context:t vartype:t source:t min_val:t max_val:t enumvals:text[] boot_val:t reset_val:t sourcefile:t sourceline:i pending_restart:b",
    ),
    (
        "pg_tablespace",
        "oid:o spcname:n spcowner:o spcacl:aclitem[] spcoptions:text[]",
    ),
    ("pg_enum", "oid:o enumtypid:o enumsortorder:f enumlabel:n"),
    (
        "pg_range",
        "rngtypid:o rngsubtype:o rngmultitypid:o rngcollation:o rngsubopc:o rngcanonical:p rngsubdiff:p",
    ),
    (
        "pg_rewrite",
        "oid:o rulename:n ev_class:o ev_type:c ev_enabled:c is_instead:b ev_qual:e ev_action:e",
    ),
    (
        "pg_sequence",
        "seqrelid:o seqtypid:o seqstart:l seqincrement:l seqmax:l seqmin:l seqcache:l seqcycle:b",
    ),
    (
        "pg_auth_members",
        "roleid:o member:o grantor:o admin_option:b",
    ),
    (
        "pg_depend",
        "classid:o objid:o objsubid:i refclassid:o refobjid:o refobjsubid:i deptype:c",
    ),
    (
        "pg_opclass",
        "oid:o opcmethod:o opcname:n opcnamespace:o opcowner:o opcfamily:o opcintype:o opcdefault:b opckeytype:o",
    ),
    (
        "pg_policy",
        "oid:o polname:n polrelid:o polcmd:c polpermissive:b polroles:oid[] polqual:e polwithcheck:e",
    ),
    (
        "pg_publication",
        "oid:o pubname:n pubowner:o puballtables:b pubinsert:b pubupdate:b pubdelete:b pubtruncate:b pubviaroot:b",
    ),
    ("pg_publication_namespace", "oid:o pnpubid:o pnnspid:o"),
    (
        "pg_publication_rel",
        "oid:o prpubid:o prrelid:o prqual:e prattrs:int2vector",
    ),
    (
        "pg_statistic_ext",
        "oid:o stxrelid:o stxname:n stxnamespace:o stxowner:o stxstattarget:i stxkeys:int2vector stxkind:char[] stxexprs:e",
    ),
    (
        "pg_extension",
        "oid:o extname:n extowner:o extnamespace:o extrelocatable:b extversion:t extconfig:oid[] extcondition:text[]",
    ),
    (
        "pg_indexes",
        "schemaname:n tablename:n indexname:n tablespace:n indexdef:t",
    ),
    (
        "pg_tables",
        "schemaname:n tablename:n tableowner:n tablespace:n hasindexes:b hasrules:b hastriggers:b rowsecurity:b",
    ),
    (
        "pg_views",
        "schemaname:n viewname:n viewowner:n definition:t",
    ),
    (
        "pg_matviews",
        "schemaname:n matviewname:n matviewowner:n tablespace:n hasindexes:b ispopulated:b definition:t",
    ),
    (
        "pg_locks",
        "locktype:t database:o relation:o page:i tuple:h virtualxid:t transactionid:x classid:o objid:o objsubid:h virtualtransaction:t pid:i mode:t granted:b fastpath:b waitstart:z",
    ),
    (
        "pg_stat_activity",
        "datid:o datname:n pid:i leader_pid:i usesysid:o usename:n application_name:t client_hostname:t client_port:i backend_start:z xact_start:z query_start:z state_change:z wait_event_type:t wait_event:t state:t backend_xid:x backend_xmin:x query_id:l query:t backend_type:t",
    ),
    (
        "pg_stat_user_tables",
        "relid:o schemaname:n relname:n seq_scan:l seq_tup_read:l idx_scan:l idx_tup_fetch:l n_live_tup:l n_dead_tup:l",
    ),
    (
        "pg_trigger",
        "oid:o tgrelid:o tgparentid:o tgname:n tgfoid:o tgtype:h tgenabled:c tgisinternal:b tgconstrrelid:o tgconstrindid:o tgconstraint:o tgdeferrable:b tginitdeferred:b tgnargs:h tgattr:int2vector tgargs:bytea tgqual:e tgoldtable:n tgnewtable:n",
    ),
    (
        "pg_cursors",
        "name:t statement:t is_holdable:b is_binary:b is_scrollable:b creation_time:z",
    ),
    ("pg_foreign_table", "ftrelid:o ftserver:o ftoptions:text[]"),
    (
        "pg_foreign_server",
        "oid:o srvname:n srvowner:o srvfdw:o srvtype:t srvversion:t srvacl:aclitem[] srvoptions:text[]",
    ),
    (
        "pg_language",
        "oid:o lanname:n lanowner:o lanispl:b lanpltrusted:b lanplcallfoid:o laninline:o lanvalidator:o lanacl:aclitem[]",
    ),
    (
        "pg_operator",
        "oid:o oprname:n oprnamespace:o oprowner:o oprkind:c oprcanmerge:b oprcanhash:b oprleft:o oprright:o oprresult:o oprcom:o oprnegate:o oprcode:p oprrest:p oprjoin:p",
    ),
    (
        "pg_event_trigger",
        "oid:o evtname:n evtevent:n evtowner:o evtfoid:o evtenabled:c evttags:text[]",
    ),
    ("pg_aggregate", "aggfnoid:p aggkind:c aggnumdirectargs:h"),
    (
        "pg_cast",
        "oid:o castsource:o casttarget:o castfunc:o castcontext:c castmethod:c",
    ),
    (
        "pg_shdepend",
        "dbid:o classid:o objid:o objsubid:i refclassid:o refobjid:o deptype:c",
    ),
    (
        "information_schema.schemata",
        "catalog_name:n schema_name:n schema_owner:n default_character_set_catalog:n default_character_set_schema:n default_character_set_name:n sql_path:v",
    ),
    (
        "information_schema.tables",
        "table_catalog:n table_schema:n table_name:n table_type:v self_referencing_column_name:n reference_generation:v user_defined_type_catalog:n user_defined_type_schema:n user_defined_type_name:n is_insertable_into:v is_typed:v commit_action:v",
    ),
    (
        "information_schema.views",
        "table_catalog:n table_schema:n table_name:n view_definition:v check_option:v is_updatable:v is_insertable_into:v",
    ),
    (
        "information_schema.columns",
        "table_catalog:n table_schema:n table_name:n column_name:n ordinal_position:i column_default:v is_nullable:v data_type:v character_maximum_length:i character_octet_length:i numeric_precision:i numeric_precision_radix:i numeric_scale:i datetime_precision:i interval_type:v interval_precision:i character_set_catalog:n character_set_schema:n character_set_name:n collation_catalog:n collation_schema:n collation_name:n domain_catalog:n domain_schema:n domain_name:n udt_catalog:n udt_schema:n udt_name:n scope_catalog:n scope_schema:n scope_name:n maximum_cardinality:i dtd_identifier:n is_self_referencing:v is_identity:v identity_generation:v identity_start:v identity_increment:v identity_maximum:v identity_minimum:v identity_cycle:v is_generated:v generation_expression:v is_updatable:v",
    ),
    (
        "information_schema.table_constraints",
        "constraint_catalog:n constraint_schema:n constraint_name:n table_catalog:n table_schema:n table_name:n constraint_type:v is_deferrable:v initially_deferred:v enforced:v nulls_distinct:v",
    ),
    (
        "information_schema.key_column_usage",
        "constraint_catalog:n constraint_schema:n constraint_name:n table_catalog:n table_schema:n table_name:n column_name:n ordinal_position:i position_in_unique_constraint:i",
    ),
    (
        "information_schema.constraint_column_usage",
        "table_catalog:n table_schema:n table_name:n column_name:n constraint_catalog:n constraint_schema:n constraint_name:n",
    ),
    (
        "information_schema.referential_constraints",
        "constraint_catalog:n constraint_schema:n constraint_name:n unique_constraint_catalog:n unique_constraint_schema:n unique_constraint_name:n match_option:v update_rule:v delete_rule:v",
    ),
    (
        "information_schema.routines",
        "specific_catalog:n specific_schema:n specific_name:n routine_catalog:n routine_schema:n routine_name:n routine_type:v data_type:v",
    ),
    (
        "information_schema.character_sets",
        "character_set_catalog:n character_set_schema:n character_set_name:n character_repertoire:n form_of_use:n default_collate_catalog:n default_collate_schema:n default_collate_name:n",
    ),
];

/// Returns whether `name`, in lowercase, is a table or view in `pg_catalog`.
#[must_use]
pub fn is_system_table(name: &str) -> bool {
    SYSTEM_TABLES.iter().any(|(known, _)| *known == name)
}

/// OIDs of the built-in Postgres schemas, and of the single user and single database that this server reports.
pub(crate) const PG_CATALOG_OID: i64 = 11;
pub(crate) const PUBLIC_SCHEMA_OID: i64 = 2200;
const INFORMATION_SCHEMA: i64 = 13_000;
const OWNER_OID: i64 = 10;
const DATABASE_OID: i64 = 16_383;
/// The first OID that is assigned to user-defined objects, such as tables.
const FIRST_USER_OID: i64 = 16_384;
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

impl Relation {
    /// Returns the relation's OID. It is derived from the relation's name so that it stays stable, because clients
    /// cache OIDs.
    fn oid(&self) -> i64 {
        oid_for_name(&self.name)
    }

    fn index_name(&self) -> Option<String> {
        (self.keys > 0 && self.view.is_none()).then(|| format!("{}_pkey", self.name))
    }
}

fn oid_for_name(name: &str) -> i64 {
    let hash = name.bytes().fold(0x811c_9dc5_u32, |hash, byte| {
        (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193)
    });
    FIRST_USER_OID + i64::from(hash >> 2)
}

/// Rows with named columns.
#[derive(Clone, Debug, Default)]
pub(crate) struct Table {
    pub(crate) columns: Vec<(String, PgType)>,
    pub(crate) rows: Vec<Vec<Datum>>,
}

/// A server's user relations, and the system tables that describe them.
#[derive(Debug)]
pub struct Catalog {
    pub(crate) relations: Vec<Relation>,
    pub(crate) database: String,
    pub(crate) version: String,
    tables: BTreeMap<&'static str, Arc<Table>>,
}

fn type_from_abbreviation(short: &str) -> PgType {
    match short {
        "i" => PgType::INT4,
        "h" => PgType::INT2,
        "o" => PgType::OID,
        "b" => PgType::BOOL,
        "c" => PgType::CHAR,
        "n" => PgType::NAME,
        "t" => PgType::TEXT,
        "v" => PgType::VARCHAR,
        "e" => PgType::NODE_TREE,
        "p" => PgType::REGPROC,
        "x" => PgType::XID,
        "l" => PgType::INT8,
        "f" => PgType::FLOAT4,
        "z" => PgType::TIMESTAMPTZ,
        other => PgType::from_name(other).unwrap_or(PgType::TEXT),
    }
}

impl Table {
    /// Adds a row. Columns that are not in `values` get a default for their type, such as 0 or false.
    fn add_row(&mut self, values: &[(&str, Datum)]) {
        let value =
            |(name, ty): &(String, PgType)| match values.iter().find(|(known, _)| known == name) {
                Some((_, value)) => value.clone(),
                None => match *ty {
                    PgType::BOOL => Datum::Bool(false),
                    PgType::CHAR => Datum::text(""),
                    PgType::REGPROC => Datum::NamedOid(0, "-".into()),
                    ty if ty.is_number() => Datum::Int(0),
                    _ => Datum::Null,
                },
            };
        let row = self.columns.iter().map(value).collect();
        self.rows.push(row);
    }
}

fn int_datum(number: impl Into<i64>) -> Datum {
    Datum::Int(number.into())
}

fn text_datum(text: &str) -> Datum {
    Datum::text(text)
}

impl Catalog {
    /// Creates a catalog that describes these relations.
    #[must_use]
    pub fn new(relations: Vec<Relation>, database: &str, version: &str) -> Catalog {
        let table = |(name, columns): &(&'static str, &str)| {
            let column = |column: &str| {
                let (name, ty) = column.split_once(':').expect("each column has a type");
                (name.to_owned(), type_from_abbreviation(ty))
            };
            (
                *name,
                Table {
                    columns: columns.split(' ').map(column).collect(),
                    rows: Vec::new(),
                },
            )
        };
        let mut tables: BTreeMap<&'static str, Table> = SYSTEM_TABLES.iter().map(table).collect();
        let mut fill = SystemTableBuilder {
            tables: &mut tables,
            database,
        };
        fill.add_server_rows();
        fill.add_types();
        relations
            .iter()
            .for_each(|relation| fill.add_relation(relation));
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
        let (table, name, number) = match ty {
            PgType::REGCLASS => ("pg_class", "relname", "oid"),
            PgType::REGNAMESPACE => ("pg_namespace", "nspname", "oid"),
            PgType::REGTYPE => ("pg_type", "typname", "oid"),
            _ => {
                return Some(match value {
                    Datum::Text(name) => {
                        Datum::NamedOid(0, name.rsplit('.').next().unwrap_or(name).into())
                    }
                    Datum::Int(number) => Datum::NamedOid(
                        *number,
                        if *number == 0 {
                            "-".into()
                        } else {
                            number.to_string().into()
                        },
                    ),
                    other => other.clone(),
                });
            }
        };
        let table = &self.tables[table];
        let column_index = |target: &str| {
            table
                .columns
                .iter()
                .position(|(name, _)| name == target)
                .expect("it is in the table")
        };
        let (name, number) = (column_index(name), column_index(number));
        let target = match value {
            Datum::Text(text) => match text.parse() {
                Ok(number) => Datum::Int(number),
                Err(_) => {
                    let last = text.rsplit('.').next().unwrap_or(text).trim_matches('"');
                    let known = if ty == PgType::REGTYPE {
                        PgType::from_name(last)
                            .and_then(PgType::type_info)
                            .map(|row| row.1)
                    } else {
                        None
                    };
                    name_datum(known.unwrap_or(last))
                }
            },
            Datum::NamedOid(number, _) => Datum::Int(*number),
            other => other.clone(),
        };
        let is_match = |row: &&Vec<Datum>| {
            row[if matches!(target, Datum::Int(_)) {
                number
            } else {
                name
            }] == target
        };
        let found = table.rows.iter().find(is_match);
        match (found, &target) {
            (Some(row), _) => {
                let oid = row[number].as_int()?;
                let name = if ty == PgType::REGTYPE {
                    PgType(u32::try_from(oid).ok()?).name()
                } else {
                    row[name].to_text()
                };
                Some(Datum::NamedOid(oid, name.into()))
            }
            // An OID that matches no object is displayed as its number, except that 0 is displayed as `-`.
            (None, Datum::Int(0)) => Some(Datum::NamedOid(0, "-".into())),
            (None, Datum::Int(number)) => Some(Datum::NamedOid(*number, number.to_string().into())),
            // `pg_class` lists no system tables, but `pg_depend` refers to these two.
            (None, Datum::Text(name)) if ty == PgType::REGCLASS => match &**name {
                "pg_class" => Some(Datum::NamedOid(PG_CLASS_OID, name.clone())),
                "pg_rewrite" => Some(Datum::NamedOid(PG_REWRITE_OID, name.clone())),
                _ => None,
            },
            (None, _) => None,
        }
    }
}

fn name_datum(name: &str) -> Datum {
    Datum::text(name)
}

/// Populates the system tables.
struct SystemTableBuilder<'a> {
    tables: &'a mut BTreeMap<&'static str, Table>,
    database: &'a str,
}

impl SystemTableBuilder<'_> {
    fn add_row(&mut self, table: &str, values: &[(&str, Datum)]) {
        self.tables
            .get_mut(table)
            .expect("it is in the list")
            .add_row(values);
    }

    fn add_server_rows(&mut self) {
        let database = text_datum(self.database);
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
                ("catalog_name", database.clone()),
                ("schema_name", text_datum(name)),
                ("schema_owner", text_datum(USER_NAME)),
            ];
            self.add_row("information_schema.schemata", &names);
        }
        let collation = [
            ("datcollate", text_datum("C.UTF-8")),
            ("datctype", text_datum("C.UTF-8")),
            ("datlocprovider", text_datum("c")),
        ];
        let named = [
            ("oid", int_datum(DATABASE_OID + 1)),
            ("datname", database),
            ("datdba", int_datum(OWNER_OID)),
            ("encoding", int_datum(6)),
        ];
        let open = [
            ("datallowconn", Datum::Bool(true)),
            ("datconnlimit", int_datum(-1)),
            ("dattablespace", int_datum(1663)),
        ];
        self.add_row("pg_database", &[&named[..], &collation, &open].concat());
        for (oid, name, kind) in [(2, "heap", "t"), (403, "btree", "i")] {
            self.add_row(
                "pg_am",
                &[
                    ("oid", int_datum(oid)),
                    ("amname", text_datum(name)),
                    ("amtype", text_datum(kind)),
                ],
            );
        }
        for (oid, name) in [(1663, "pg_default"), (1664, "pg_global")] {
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
        let role_flags = ["rolinherit", "rolcanlogin"].map(|name| (name, Datum::Bool(true)));
        let role = [
            ("rolname", text_datum(USER_NAME)),
            ("oid", int_datum(OWNER_OID)),
            ("rolconnlimit", int_datum(-1)),
        ];
        self.add_row("pg_roles", &[&role[..], &role_flags].concat());
        self.add_row(
            "pg_user",
            &[
                ("usename", text_datum(USER_NAME)),
                ("usesysid", int_datum(OWNER_OID)),
            ],
        );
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

    fn add_types(&mut self) {
        for (oid, name, size, array, category, _) in ALL_TYPES.iter().copied() {
            let pseudo = category == 'P' || category == 'X';
            let procedure =
                |suffix: &str| Datum::NamedOid(i64::from(oid), format!("{name}{suffix}").into());
            let common = |size: i16, kind: &str, category: char| {
                vec![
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
                ]
            };
            let mut fields = common(size, if pseudo { "p" } else { "b" }, category);
            fields.extend([
                ("oid", int_datum(oid)),
                ("typname", text_datum(name)),
                ("typarray", int_datum(array)),
            ]);
            fields.extend([
                ("typinput", procedure("in")),
                ("typoutput", procedure("out")),
            ]);
            fields.extend([
                ("typreceive", procedure("recv")),
                ("typsend", procedure("send")),
            ]);
            self.add_row("pg_type", &fields);
            if array != 0 {
                let mut fields = common(-1, "b", 'A');
                fields.extend([
                    ("oid", int_datum(array)),
                    ("typname", text_datum(&format!("_{name}"))),
                    ("typelem", int_datum(oid)),
                ]);
                let procedure = |name: &str| Datum::NamedOid(750, name.into());
                fields.extend([
                    ("typinput", procedure("array_in")),
                    ("typoutput", procedure("array_out")),
                ]);
                fields.extend([
                    ("typreceive", procedure("array_recv")),
                    ("typsend", procedure("array_send")),
                ]);
                self.add_row("pg_type", &fields);
            }
        }
    }

    fn add_relation(&mut self, relation: &Relation) {
        let (oid, name) = (relation.oid(), relation.name.as_str());
        let (is_view, index) = (relation.view.is_some(), relation.index_name());
        let class = |oid: i64, name: &str, kind: &str, columns: usize| {
            vec![
                ("oid", int_datum(oid)),
                ("relname", text_datum(name)),
                ("relnamespace", int_datum(PUBLIC_SCHEMA_OID)),
                ("relowner", int_datum(OWNER_OID)),
                (
                    "relam",
                    int_datum(if kind == "i" {
                        403
                    } else if kind == "r" {
                        2
                    } else {
                        0
                    }),
                ),
                ("reltuples", Datum::Float(-1.0)),
                ("relpersistence", text_datum("p")),
                ("relkind", text_datum(kind)),
                ("relnatts", int_datum(columns as i64)),
                ("relispopulated", Datum::Bool(true)),
                ("relreplident", text_datum("d")),
            ]
        };
        let kind = match &relation.view {
            Some(view) if view.is_materialized => "m",
            Some(_) => "v",
            None => "r",
        };
        let mut fields = class(oid, name, kind, relation.columns.len());
        fields.extend([
            ("relhasindex", Datum::Bool(index.is_some())),
            ("relhasrules", Datum::Bool(is_view)),
        ]);
        self.add_row("pg_class", &fields);
        if let Some(index) = &index {
            self.add_row(
                "pg_class",
                &class(oid_for_name(index), index, "i", relation.keys),
            );
            self.add_primary_key(relation, index);
        }
        let table = [
            ("table_catalog", text_datum(self.database)),
            ("table_schema", text_datum("public")),
            ("table_name", text_datum(name)),
        ];
        let kind = [
            (
                "table_type",
                text_datum(if is_view { "VIEW" } else { "BASE TABLE" }),
            ),
            ("is_insertable_into", text_datum("NO")),
            ("is_typed", text_datum("NO")),
        ];
        self.add_row("information_schema.tables", &[&table[..], &kind].concat());
        if let Some(view) = &relation.view {
            self.add_view(relation, view, &table);
        } else {
            self.add_row(
                "pg_tables",
                &[
                    ("schemaname", text_datum("public")),
                    ("tablename", text_datum(name)),
                    ("tableowner", text_datum(USER_NAME)),
                ],
            );
            self.add_row(
                "pg_stat_user_tables",
                &[
                    ("relid", int_datum(oid)),
                    ("schemaname", text_datum("public")),
                    ("relname", text_datum(name)),
                ],
            );
        }
        for (at, (column, ty)) in (1_i64..).zip(&relation.columns) {
            let is_key = index.is_some() && at <= relation.keys as i64;
            self.add_column(relation, at, column, *ty, is_key, &table);
        }
    }

    fn add_column(
        &mut self,
        relation: &Relation,
        at: i64,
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
                ("attnum", int_datum(at)),
                ("atttypmod", int_datum(-1)),
                ("attnotnull", Datum::Bool(is_key)),
                ("attislocal", Datum::Bool(true)),
                ("attstorage", text_datum("p")),
            ],
        );
        let yes_or_no = |yes: bool| text_datum(if yes { "YES" } else { "NO" });
        let fields = [
            ("column_name", text_datum(column)),
            ("ordinal_position", int_datum(at)),
            ("is_nullable", yes_or_no(!is_key)),
            ("data_type", text_datum(&ty.name())),
            ("udt_catalog", text_datum(self.database)),
            ("udt_schema", text_datum("pg_catalog")),
            (
                "udt_name",
                text_datum(ty.type_info().map_or("text", |row| row.1)),
            ),
            ("dtd_identifier", text_datum(&at.to_string())),
            ("is_self_referencing", text_datum("NO")),
            ("is_identity", text_datum("NO")),
            ("identity_cycle", text_datum("NO")),
            ("is_generated", text_datum("NEVER")),
            ("is_updatable", text_datum("NO")),
        ];
        let size = |bits: i32| {
            [
                ("numeric_precision", int_datum(bits)),
                ("numeric_precision_radix", int_datum(2)),
                ("numeric_scale", int_datum(0)),
            ]
        };
        let precision = match ty {
            PgType::INT2 => Some(size(16)),
            PgType::INT4 => Some(size(32)),
            PgType::INT8 => Some(size(64)),
            _ => None,
        };
        let precision: Vec<(&str, Datum)> = precision.into_iter().flatten().collect();
        self.add_row(
            "information_schema.columns",
            &[table, &fields, &precision].concat(),
        );
    }

    /// Adds the rows that describe a table's primary key.
    fn add_primary_key(&mut self, relation: &Relation, index: &str) {
        let (oid, index_oid) = (relation.oid(), oid_for_name(index));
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
        let names =
            ["constraint_catalog", "table_catalog"].map(|name| (name, text_datum(self.database)));
        let schemas =
            ["constraint_schema", "table_schema"].map(|name| (name, text_datum("public")));
        let fields = [
            ("constraint_name", text_datum(index)),
            ("table_name", text_datum(&relation.name)),
        ];
        let common = [&names[..], &schemas, &fields].concat();
        let kind = [
            ("constraint_type", text_datum("PRIMARY KEY")),
            ("is_deferrable", text_datum("NO")),
            ("enforced", text_datum("YES")),
        ];
        self.add_row(
            "information_schema.table_constraints",
            &[&common[..], &kind].concat(),
        );
        for (at, (column, _)) in (1_i64..).zip(relation.columns.iter().take(relation.keys)) {
            let column = [
                ("column_name", text_datum(column)),
                ("ordinal_position", int_datum(at)),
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
        let index_row = [
            ("schemaname", text_datum("public")),
            ("tablename", text_datum(&relation.name)),
            ("indexname", text_datum(index)),
        ];
        self.add_row("pg_indexes", &index_row);
    }
}
