//! Tests the expansion of plain views.

use crate::fixture::{Fixture, block_on};
use sql_planner::{PlainView, PlainViewColumn, SqlError, StatementOutcome, ViewInput};

fn fixture() -> Fixture {
    Fixture::new(&["CREATE STREAM s (a INT) WITH (KAFKA_TOPIC = 's', FORMAT = 'JSON')"])
}

fn try_execute(fixture: &mut Fixture, statement: &str) -> Result<(), SqlError> {
    let StatementOutcome::DefineView(definition) = fixture.catalog.execute(statement)? else {
        return Ok(());
    };

    let planned = block_on(fixture.engine.plan(&definition.query, fixture.context()));
    let query = planned.map_err(|error| SqlError::new(0, error.message))?;
    let columns = query.columns().iter().map(|column| PlainViewColumn {
        name: column.stored_name.clone(),
        type_name: column.data_type.to_string(),
    });

    let inputs = query.inputs().to_vec();
    let created = fixture
        .catalog
        .create_plain_view(definition, columns.collect(), inputs);
    created.map(drop)
}

#[track_caller]
fn execute(fixture: &mut Fixture, statements: &[&str]) {
    for statement in statements {
        if let Err(error) = try_execute(fixture, statement) {
            panic!("{statement} failed: {error}");
        }
    }
}

#[track_caller]
fn expect_error(fixture: &mut Fixture, statement: &str, expected: &str) {
    let error = try_execute(fixture, statement).expect_err(statement);
    assert!(error.message.contains(expected), "{statement}: {error}");
}

#[test]
fn view_keeps_the_meaning_that_it_had_when_it_was_created() {
    let mut fixture = fixture();
    execute(
        &mut fixture,
        &[
            "CREATE VIEW base (n) AS VALUES (1), (2)",
            "CREATE VIEW pairs AS SELECT *, public.base.n * 2 AS twice FROM public.base WHERE 'a' ~ $$a$$",
            "CREATE VIEW counted AS SELECT count(*) FROM (SELECT * FROM s UNION SELECT 1) AS u",
            "CREATE OR REPLACE VIEW base (n, more) AS VALUES (1, 0), (3, 0)",
            "ALTER VIEW base RENAME TO old_base",
            "CREATE VIEW base AS SELECT 100 AS n",
            "ALTER STREAM s ADD COLUMN b INT",
            "ALTER STREAM s RENAME TO t",
        ],
    );

    for (query, expected) in [
        ("SELECT * FROM pairs ORDER BY n", &["1|2", "3|6"][..]),
        (
            r#"SELECT "thalweg"."public"."pairs".twice FROM "thalweg"."public"."pairs", base ORDER BY 1"#,
            &["2", "6"],
        ),
        ("SELECT x, twice FROM pairs AS p (x) WHERE x = 3", &["3|6"]),
        ("WITH pairs AS (SELECT 7) SELECT * FROM pairs", &["7"]),
        (
            "WITH base AS (SELECT 7 AS n), old_base AS (SELECT 8 AS n) SELECT max(n) FROM pairs",
            &["3"],
        ),
    ] {
        assert_eq!(fixture.rows(query), expected, "{query}");
    }

    let query = "WITH t AS (SELECT 1, 2), s AS (SELECT 1, 2) SELECT count FROM counted";
    let planned = block_on(fixture.engine.plan(query, fixture.context()));
    assert_eq!(planned.expect("the query should be valid").topics(), ["s"]);
}

#[test]
fn view_does_not_resolve_a_hidden_input_to_a_topic() {
    let mut fixture = fixture();
    execute(&mut fixture, &["CREATE VIEW v AS SELECT a FROM s"]);
    fixture.catalog.remove_source("S");

    let error = fixture.error("SELECT * FROM v");
    assert_eq!((error.sqlstate, error.missing_table), ("42P01", None));
}

#[test]
fn invalid_definitions_are_rejected() {
    let mut fixture = fixture();
    execute(
        &mut fixture,
        &[
            "CREATE VIEW v AS SELECT a FROM s",
            "CREATE VIEW w AS SELECT a FROM v",
        ],
    );

    for (statement, expected) in [
        ("CREATE VIEW \"v\" AS SELECT 1", "V already exists"),
        ("CREATE OR REPLACE VIEW s AS SELECT 1", "is a STREAM"),
        ("CREATE STREAM v AS SELECT * FROM s", "DROP VIEW V first"),
        ("CREATE VIEW x AS SELECT a, a FROM s", "two columns named A"),
        ("CREATE VIEW x (b, c) AS SELECT 1", "more column names"),
        ("CREATE VIEW other.x AS SELECT 1", "schema other does not"),
        ("CREATE OR REPLACE VIEW v AS SELECT 'x' AS a", "only append"),
        ("CREATE OR REPLACE VIEW v AS TABLE w", "depend on itself"),
        ("SELECT * FROM v EMIT CHANGES", "V is a view"),
        ("ALTER VIEW v RENAME TO w", "W already exists"),
        ("DROP TABLE v", "use DROP VIEW V"),
        ("DROP STREAM s RESTRICT", "add CASCADE to also drop V, W"),
    ] {
        expect_error(&mut fixture, statement, expected);
    }

    execute(&mut fixture, &["DROP STREAM s CASCADE"]);
    assert_eq!(fixture.catalog.plain_views().count(), 0);
}

/// Stores a view that selects `value` from `input`, without planning its query.
fn restore_view(fixture: &mut Fixture, name: &str, value: &str, input: &str) {
    let view = PlainView {
        name: name.to_owned(),
        columns: vec![PlainViewColumn {
            name: "A".to_owned(),
            type_name: "integer".to_owned(),
        }],
        inputs: vec![ViewInput {
            written_name: input.to_owned(),
            name: input.to_owned(),
            column_count: 1,
        }],
        query: format!("SELECT {value} FROM {input}"),
    };

    let restored = fixture.catalog.restore(&view.to_create_statement());
    restored.expect("the declaration should be valid");
    assert_eq!(fixture.catalog.plain_view(name), Some(&view.into()));
}

#[test]
fn expansion_is_bounded() {
    let mut fixture = fixture();

    restore_view(&mut fixture, "CYCLE", "length('a')", "CYCLE");
    let error = fixture.error("SELECT * FROM cycle");
    assert!(error.message.contains("in its nested views"), "{error}");

    let commented = format!("/* {} */ a", "-".repeat(600_000));
    restore_view(&mut fixture, "LARGE", &commented, "S");
    let error = fixture.error("SELECT 1 FROM large AS a, large AS b");
    assert!(error.message.contains("queries of its views"), "{error}");
}
