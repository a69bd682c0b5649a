//! Replays the kinds of statements that dbt's Postgres adapter sends. `tests/dbt` runs real dbt.

/// A script, and the parts that the bodies of the response's messages must contain.
pub(super) type Exchange = (&'static str, &'static [&'static str]);

const LIST_RELATIONS: &str = "select viewname || ':view' from pg_views where schemaname ilike 'public' \
    union all select matviewname || ':materialized' from pg_matviews where schemaname ilike 'public'";

const LIST_DEPENDENCIES: &str = "select distinct reader.relname || '<-' || input.relname from pg_class as reader \
    join pg_depend as own on own.refobjid = reader.oid and own.deptype = 'i' \
        and own.classid = 'pg_rewrite'::regclass and own.refclassid = 'pg_class'::regclass \
    join pg_depend as other on other.objid = own.objid and other.refobjid != own.refobjid \
    join pg_class as input on input.oid = other.refobjid";

const LIST_COLUMNS: &str = "select c.relkind || ':' || a.attname || ':' || format_type(a.atttypid, a.atttypmod) \
    from pg_namespace n join pg_class c on c.relnamespace = n.oid join pg_attribute a on a.attrelid = c.oid \
    where upper(c.relname) in (upper('paid'), upper('totals')) and not pg_is_other_temp_schema(n.oid)";

/// Builds a view and a materialized view that reads it, and then replaces both.
pub(super) const DBT_RUN: &[Exchange] = &[
    (
        "CREATE STREAM sales (shop STRING, n INT) WITH (KAFKA_TOPIC = 'sales', FORMAT = 'JSON', PARTITIONS = 1)",
        &["CREATE STREAM"],
    ),
    (
        "INSERT INTO sales VALUES ('a', 1000), ('a', 'many')",
        &["C42601"],
    ),
    (
        "INSERT INTO thalweg.public.sales VALUES ('a', 400), ('a', 30), ('b', 0)",
        &["INSERT 0 3"],
    ),
    (
        r#"BEGIN; /* {"app": "dbt"} */ create view "thalweg"."public"."paid__dbt_tmp" as (
             select * from "thalweg"."public"."sales" where n > 0
           );
           alter table "thalweg"."public"."paid__dbt_tmp" rename to "paid"; COMMIT;
           drop view if exists "thalweg"."public"."paid__dbt_backup" cascade"#,
        &["CREATE VIEW", "ALTER TABLE", "COMMIT", "DROP VIEW"],
    ),
    (
        r#"BEGIN; create materialized view if not exists "thalweg"."public"."totals" as
             select shop, sum(n) as total from "thalweg"."public"."paid" group by shop;
           refresh materialized view "thalweg"."public"."totals"; COMMIT;
           select 'total=' || total from "thalweg"."public"."totals""#,
        &["COMMIT", "total=430", "SELECT 1"],
    ),
    (LIST_RELATIONS, &["paid:view", "totals:materialized"]),
    (LIST_DEPENDENCIES, &["paid<-sales", "totals<-paid"]),
    (LIST_COLUMNS, &["v:n:integer", "m:total:bigint", "SELECT 4"]),
    (
        "create or replace view paid as select * from sales where n > 100",
        &["C2BP01", "materialized view TOTALS reads it"],
    ),
    // A second run with the same models keeps the state of the materialized view.
    (
        r#"create view "paid__dbt_tmp" as ( select * /* as before */ from "thalweg"."public"."sales" where n > 0 );
           alter table paid rename to "paid__dbt_backup"; alter table "paid__dbt_tmp" rename to "paid";
           drop view if exists "thalweg"."public"."paid__dbt_backup" cascade; select 'total=' || total from totals"#,
        &["kept TOTALS, because PAID is unchanged", "total=430"],
    ),
    // dbt believes that the dependents of the dropped view are gone, so it creates them without making a backup.
    (
        r#"create view "paid__dbt_tmp" as ( select * from "thalweg"."public"."sales" where n > 0 );
           alter table "paid__dbt_tmp" rename to "paid"; drop view if exists "paid__dbt_backup" cascade;
           create materialized view if not exists "thalweg"."public"."totals" as
           select shop, sum(n) as total from "thalweg"."public"."paid" group by shop"#,
        &["kept TOTALS", "TOTALS already exists"],
    ),
    (
        "create materialized view totals as select n from sales",
        &["C42P07", "DROP MATERIALIZED VIEW TOTALS first"],
    ),
    (
        "explain drop view paid cascade",
        &["PAID", "MATERIALIZED VIEW", "TOTALS", "EXPLAIN"],
    ),
    // The materialized view keeps running with the definitions and the topic that it was created with.
    (
        r#"alter stream sales rename to moved; alter table moved rename to sales;
           alter table paid rename to "paid__dbt_backup";
           alter materialized view totals rename to "old_totals";
           INSERT INTO sales VALUES ('a', 2);
           refresh materialized view old_totals; select 'total=' || total from old_totals"#,
        &["total=432"],
    ),
    (
        "create materialized view totals as with unused as (select * from t) \
         select sum(n) as total from sales where n > 100; \
         refresh materialized view totals; select 'total=' || total from totals; SHOW VIEWS",
        &["total=400", "SELECT 1", "TOTALS_2"],
    ),
    (
        "drop view paid__dbt_backup",
        &["add CASCADE to also drop OLD_TOTALS with its topic TOTALS"],
    ),
    (
        r#"drop view if exists "thalweg"."public"."paid__dbt_backup" cascade; select 'total=' || total from totals"#,
        &["OLD_TOTALS with its topic TOTALS", "total=400"],
    ),
    ("PRINT 'TOTALS' LIMIT 0", &["topic TOTALS does not exist"]),
    (
        "drop materialized view totals cascade",
        &["deleted topic TOTALS_2"],
    ),
    (
        "BEGIN; create table t2 as (select 1)",
        &["C25001", "materialized_view"],
    ),
    (
        "create view kept as select 1 as n; SAVEPOINT a; ROLLBACK TO a; ROLLBACK",
        &["SAVEPOINT\0ROLLBACK\0", "C0A000", "cannot undo"],
    ),
    ("BEGIN READ ONLY; drop view kept", &["C25006"]),
    ("ROLLBACK; drop view kept", &["ROLLBACK", "DROP VIEW"]),
];
