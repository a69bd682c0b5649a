//! The system tables and their columns.
// tidy: table, because each system table's columns are listed here once

use crate::datum::Datum;
use crate::types::PgType;

/// Each system table's name and columns, with abbreviated types. Numbers: `i` is `int4`, `h` is `int2`, `l` is `int8`,
/// `f` is `float4`, `o` is `oid`, `x` is `xid`. Strings: `n` is `name`, `t` is `text`, `v` is `varchar`, `c` is
/// `"char"`, `e` is `pg_node_tree`. Also, `b` is `bool`, `p` is `regproc` and `z` is `timestamptz`. Other types are
/// spelled out.
pub(super) const SYSTEM_TABLES: &[(&str, &str)] = &[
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
    SYSTEM_TABLES
        .iter()
        .any(|(table_name, _)| *table_name == name)
}

/// Rows with named columns.
#[derive(Clone, Debug, Default)]
pub(crate) struct Table {
    pub(crate) columns: Vec<(String, PgType)>,
    pub(crate) rows: Vec<Vec<Datum>>,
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
    /// Creates an empty table from its column list in `SYSTEM_TABLES`.
    pub(super) fn with_columns(column_list: &str) -> Table {
        let mut columns = Vec::new();
        for column in column_list.split(' ') {
            let (name, ty) = column.split_once(':').expect("each column has a type");
            columns.push((name.to_owned(), type_from_abbreviation(ty)));
        }

        Table {
            columns,
            rows: Vec::new(),
        }
    }

    /// Adds a row. Columns that are not in `values` get a default for their type, such as 0 or false.
    pub(super) fn add_row(&mut self, values: &[(&str, Datum)]) {
        let mut row = Vec::with_capacity(self.columns.len());
        for (column, ty) in &self.columns {
            row.push(match values.iter().find(|(name, _)| name == column) {
                Some((_, value)) => value.clone(),
                None => default_value(*ty),
            });
        }

        self.rows.push(row);
    }

    pub(super) fn column_index(&self, column: &str) -> usize {
        self.columns
            .iter()
            .position(|(name, _)| name == column)
            .expect("it is in the table")
    }
}

fn default_value(ty: PgType) -> Datum {
    match ty {
        PgType::BOOL => Datum::Bool(false),
        PgType::CHAR => Datum::text(""),
        PgType::REGPROC => Datum::NamedOid(0, "-".into()),
        ty if ty.is_number() => Datum::Int(0),
        _ => Datum::Null,
    }
}
