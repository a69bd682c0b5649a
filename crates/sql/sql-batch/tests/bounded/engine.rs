//! Parsing, name resolution, Thalweg's own syntax, budgets and file formats.

use crate::fixture::{Fixture, block_on};
use fair_share::{Budget, Limits};
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use std::sync::Arc;
use std::time::Duration;
use test_util::TempDir;
use thalweg_sql_batch::arrow::datatypes::DataType;
use thalweg_sql_batch::{BatchEngine, EngineOptions, FileEncoder, FileFormat, StatementContext};

/// A query that would run for days and needs little memory.
const ENDLESS_JOIN: &str = "SELECT max(a + b + id) FROM orders, generate_series(1, 100000) AS a, generate_series(1, 1000000000) AS b";

/// Groups about 84 MB of distinct keys.
const LARGE_GROUPING: &str = "SELECT count(*), max(copies) FROM (SELECT lpad(CAST(n AS text), 400, '0') AS k, \
                              count(*) AS copies FROM generate_series(1, 210000) AS n GROUP BY 1) AS q";

fn shop() -> Fixture {
    let fixture = Fixture::new(&[
        "CREATE STREAM orders (id INT, item STRING, address STRUCT<city STRING>, tags ARRAY<STRING>) \
         WITH (KAFKA_TOPIC = 'orders', VALUE_FORMAT = 'JSON')",
        "CREATE STREAM payments (amount INT, id INT) WITH (KAFKA_TOPIC = 'payments', VALUE_FORMAT = 'JSON')",
        "CREATE TABLE totals (item STRING PRIMARY KEY, n INT) WITH (KAFKA_TOPIC = 'totals', VALUE_FORMAT = 'JSON', \
         WINDOW_TYPE = 'TUMBLING', WINDOW_SIZE = '1 SECOND')",
    ]);
    for (topic, timestamp_ms, value) in [
        (
            "orders",
            1000,
            r#"{"id": 1, "item": "tea", "address": {"city": "Ulm"}, "tags": ["a", "b"]}"#,
        ),
        ("orders", 9000, r#"{"id": 2, "item": "tea"}"#),
        ("orders", 1500, r#"{"id": 3, "item": "tea"}"#),
        ("orders", 2500, r#"{"id": 4}"#),
        ("payments", 1800, r#"{"id": 1, "amount": 10}"#),
        ("payments", 2000, r#"{"id": 2, "amount": 20}"#),
        ("payments", 2000, r#"{"id": 5, "amount": 50}"#),
    ] {
        fixture
            .reader
            .push(topic, 0, timestamp_ms, None, Some(value.as_bytes()));
    }
    for (start_ms, value) in [(2000_i64, r#"{"n": 2}"#), (1000, r#"{"n": 1}"#)] {
        let key = [b"tea".as_slice(), start_ms.to_be_bytes().as_slice()].concat();
        fixture.reader.push(
            "totals",
            0,
            start_ms,
            Some(key.as_slice()),
            Some(value.as_bytes()),
        );
    }
    fixture
}

fn names(fixture: &Fixture, sql: &str) -> Vec<String> {
    let output = fixture.run(sql).expect("the query should succeed");
    assert!(output.warnings.is_empty(), "{:?}", output.warnings);
    output
        .columns
        .into_iter()
        .map(|column| column.name)
        .collect()
}

#[test]
fn system_information_functions_work_with_other_functions() {
    let (shop, version) = (shop(), thalweg_sql_batch::VERSION);
    let sql = "SELECT now() IS NULL AS n, version(), current_database(), current_catalog, current_schema()";
    assert_eq!(
        shop.rows(sql),
        [format!("false|{version}|thalweg|thalweg|public")]
    );
    assert_eq!(
        names(&shop, sql),
        [
            "n",
            "version",
            "current_database",
            "current_catalog",
            "current_schema"
        ]
    );
    let sql = "SELECT pg_catalog.version(), current_schema FROM orders WHERE id = 1";
    assert_eq!(shop.rows(sql), [format!("{version}|public")]);
    assert_eq!(names(&shop, sql), ["version", "current_schema"]);
}

fn engine(
    threads: usize,
    memory_limit_bytes: usize,
    spill_dir: &TempDir,
    max_spill_bytes: u64,
) -> BatchEngine {
    let spill_dir = Some(spill_dir.to_path_buf());
    BatchEngine::new(EngineOptions {
        threads,
        memory: Budget::new(Limits::half_per_user(memory_limit_bytes)),
        spill_dir,
        max_spill_bytes,
    })
}

#[test]
fn every_spelling_of_a_name_resolves() {
    let shop = shop();
    let sql = r#"SELECT id, "id", "ID", `ID`, id AS "Mixed", id AS "UP", id AS "low" FROM thalweg.public."ORDERS""#;
    let columns = shop.run(sql).unwrap().columns;
    let spellings: Vec<String> = columns
        .iter()
        .map(|c| format!("{} {}", c.name, c.stored_name))
        .collect();
    assert_eq!(
        spellings,
        [
            "id ID",
            "id ID",
            "id ID",
            "id ID",
            "Mixed Mixed",
            "UP UP",
            "low low"
        ]
    );
    assert_eq!(
        shop.rows("SELECT count(*), count(*), current_user FROM public.orders WHERE id>=-1"),
        ["4|4|alice"]
    );
    assert_eq!(shop.rows("TABLE payments ORDER BY 1 LIMIT 1"), ["10|1"]);
    assert_eq!(
        shop.rows("TABLE payments ORDER BY 1 LIMIT '1' OFFSET '0'"),
        ["10|1"]
    );
    assert_eq!(
        shop.error("SELECT * FROM rides").missing_table.as_deref(),
        Some("RIDES")
    );
    assert_eq!(
        shop.error(r#"SELECT * FROM "app-logs""#)
            .missing_table
            .as_deref(),
        Some("app-logs")
    );
    assert_eq!(shop.error("SELECT * FROM other.orders").missing_table, None);
}

#[test]
fn wildcards_hide_pseudocolumns() {
    let shop = shop();
    assert_eq!(
        names(&shop, "SELECT *, rowoffset FROM payments"),
        ["amount", "id", "rowoffset"]
    );
    assert_eq!(
        names(&shop, "SELECT b.*, a.id FROM payments a, payments b"),
        ["amount", "id", "id"]
    );
    assert_eq!(
        names(
            &shop,
            "WITH p AS (TABLE payments) SELECT * FROM (SELECT * FROM p) q"
        ),
        ["amount", "id"]
    );
    let natural = "SELECT * FROM payments NATURAL JOIN orders";
    assert_eq!(
        names(&shop, natural),
        ["id", "amount", "item", "address", "tags"]
    );
    assert_eq!(shop.rows(natural).len(), 2);
}

#[test]
fn using_merges_the_columns_of_both_sides() {
    let sql =
        "SELECT id, amount FROM orders FULL JOIN payments USING (id) WHERE id > 3 ORDER BY amount";
    assert_eq!(shop().rows(sql), ["5|50", "4|NULL"]);
}

#[test]
fn writes_and_ignored_clauses_are_rejected() {
    let shop = shop();
    for sql in [
        "DROP TABLE orders",
        "COPY orders TO '/etc/orders'",
        "EXPLAIN ANALYZE DELETE FROM orders",
        "WITH gone AS (DELETE FROM orders RETURNING id) SELECT * FROM gone",
        "SELECT id INTO copied FROM orders",
        "SELECT id FROM orders FOR UPDATE",
        "SELECT id FROM orders TABLESAMPLE BERNOULLI (10)",
        "SELECT * FROM generate_series(1, 2) WITH ORDINALITY",
        "EXPLAIN (FORMAT JSON) SELECT 1",
    ] {
        assert_eq!(shop.error(sql).sqlstate, "0A000", "{sql}");
    }
    assert_eq!(
        shop.error("SELECT abs(id) FILTER (WHERE id > 1) FROM orders")
            .sqlstate,
        "42809"
    );
    assert_eq!(shop.error("SELECT * FROM '/etc/hosts'").sqlstate, "42P01");
}

#[test]
fn syntax_errors_have_a_position() {
    let shop = shop();
    let message = shop
        .error("SELECT id\nFROM orders WINDOW TUMBLING (SIZE 1 MILE)")
        .message;
    assert_eq!(
        message,
        "syntax error at line 2, column 35: expected a duration such as 5 MINUTES, found 1"
    );
    assert!(
        shop.error("SELECT (1")
            .message
            .starts_with("syntax error at line 1, column 10:")
    );
}

#[test]
fn oversized_statements_are_rejected() {
    let shop = shop();
    let doubling = (0..12).map(|n| format!(", t{} AS (SELECT a.id FROM t{n} a, t{n} b)", n + 1));
    for sql in [
        format!("SELECT 1{}", " + 1".repeat(1001)),
        format!("SELECT 1{}", " UNION SELECT 1".repeat(1001)),
        format!(
            "SELECT {}id{} FROM orders",
            "coalesce(".repeat(18),
            ", id)".repeat(18)
        ),
        format!(
            "SELECT 1 FROM orders GROUP BY CUBE (id{})",
            ", id".repeat(12)
        ),
        format!("SELECT id{} FROM orders", " + id".repeat(300)),
        format!(
            "WITH t0 AS (TABLE payments){} TABLE t12",
            doubling.collect::<String>()
        ),
    ] {
        assert_eq!(shop.error(&sql).sqlstate, "54001");
    }
}

#[test]
fn windows_include_out_of_order_records() {
    let shop = shop();
    let rows = |window: &str| {
        let from = format!("orders WINDOW {window} WHERE item = 'tea'");
        shop.rows(&format!(
            "SELECT WINDOWSTART, WINDOWEND, COUNT(*) FROM {from} GROUP BY item ORDER BY 1"
        ))
    };
    assert_eq!(
        rows("TUMBLING (SIZE 2 SECONDS, GRACE PERIOD 0 SECONDS)"),
        ["0|2000|2", "8000|10000|1"]
    );
    let hopping = rows("HOPPING (SIZE 3 SECONDS, ADVANCE BY 2 SECONDS)");
    assert_eq!(hopping, ["0|3000|2", "8000|11000|1"]);
    let overlapping = rows("HOPPING (SIZE 4 SECONDS, ADVANCE BY 2 SECONDS)");
    assert_eq!(overlapping, ["0|4000|2", "6000|10000|1", "8000|12000|1"]);
    assert_eq!(
        rows("SESSION (500 MILLISECONDS)"),
        ["1000|1500|2", "9000|9000|1"]
    );
}

#[test]
fn within_bounds_a_join_and_latest_selects_one_window() {
    let shop = shop();
    let rows = |within: &str| {
        shop.rows(&format!(
            "SELECT o.id FROM orders o JOIN payments p WITHIN {within} ON o.id = p.id ORDER BY 1"
        ))
    };
    assert_eq!(rows("1 SECOND"), ["1"]);
    assert_eq!(rows("(7 SECONDS, 0 SECONDS)"), ["2"]);
    assert_eq!(shop.rows("SELECT item, n FROM LATEST(totals)"), ["tea|2"]);
    assert_eq!(shop.error("SELECT * FROM LATEST(orders)").sqlstate, "42809");
}

#[test]
fn temporal_join_needs_a_table_on_the_right() {
    let shop = shop();

    for tables in [
        "orders o JOIN totals for system_time as of o.ROWTIME t ON TRUE",
        "orders o JOIN payments FOR SYSTEM_TIME AS OF o.ROWTIME p ON TRUE",
        "totals FOR SYSTEM_TIME AS OF ROWTIME",
    ] {
        let error = shop.error(&format!("SELECT 1 FROM {tables}"));
        assert!(
            error.message.contains("applies only to a table"),
            "{tables}: {error:?}"
        );
    }
}

#[test]
fn rowtime_is_compared_with_times() {
    let shop = shop();
    let ids = |condition: &str| {
        shop.rows(&format!(
            "SELECT id FROM orders WHERE {condition} ORDER BY id"
        ))
    };
    assert_eq!(ids("ROWTIME >= '1970-01-01T00:00:02'"), ["2", "4"]);
    assert_eq!(
        ids("ROWTIME < TIMESTAMP '1970-01-01 00:00:01.5001'"),
        ["1", "3"]
    );
    assert_eq!(
        ids("ROWTIME BETWEEN TIMESTAMP '1970-01-01 00:00:01.0001' AND now()"),
        ["2", "3", "4"]
    );
}

#[test]
fn functions_of_continuous_queries_work() {
    let shop = shop();
    let sql = "SELECT address->city, UCASE(item) + '!', TRANSFORM(tags, t => UCASE(t)), STRUCT(a := id)->a, \
               UNIX_TIMESTAMP(TIMESTAMPADD(SECONDS, 2, FROM_UNIXTIME(ROWTIME))) FROM orders WHERE id = 1";
    assert_eq!(shop.rows(sql), ["Ulm|TEA!|[A, B]|1|3000"]);
    assert_eq!(names(&shop, sql)[0], "city");
    let sql = "SELECT COUNT_DISTINCT(item), LATEST_BY_OFFSET(id), COLLECT_LIST(id), TOPK(id, 2) FROM orders WHERE id < 4";
    assert_eq!(shop.rows(sql), ["1|3|[1, 2, 3]|[3, 2]"]);
}

#[test]
fn lambdas_work_on_arrays_and_maps_and_capture_columns() {
    let shop = shop();
    let sql = "SELECT REDUCE(tags, item, (text, t) => text + '''' + t), FILTER(tags, t => t <> o.item AND t > 'a'), \
               TRANSFORM(MAP('n' := 2), (k, v) => UCASE(k), (k, v) => v + id)['N'] FROM orders AS o WHERE id = 1";
    assert_eq!(shop.rows(sql), ["tea'a'b|[b]|3"]);
    assert!(
        shop.error("SELECT TRANSFORM(tags, t => UNIX_TIMESTAMP()) FROM orders")
            .message
            .contains("cannot call")
    );
}

#[test]
fn map_column_is_subscripted_by_a_literal_or_a_column() {
    let fixture = Fixture::new(&[
        "CREATE STREAM s (k STRING, m MAP<STRING, INT>) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON')",
    ]);
    for value in [
        r#"{"k": "b", "m": {"a": 1, "b": 2}}"#,
        r#"{"k": "c", "m": {"b": 3}}"#,
        r#"{"k": "d"}"#,
    ] {
        fixture.reader.push("s", 0, 0, None, Some(value.as_bytes()));
    }
    let sql = "SELECT coalesce(m['a'], 0), coalesce(m[k], 0) FROM s ORDER BY k";
    assert_eq!(fixture.rows(sql), ["1|2", "0|0", "0|0"]);
}

#[test]
fn structs_can_be_expanded_and_compared() {
    let shop = shop();
    let sql = "SELECT id, o.address->* FROM orders AS o WHERE address = STRUCT(city := 'Ulm')";
    assert_eq!(shop.rows(sql), ["1|Ulm"]);
    assert_eq!(names(&shop, sql)[1], "city");
    assert_eq!(shop.error("SELECT item->* FROM orders").sqlstate, "0A000");
}

#[test]
fn planning_describes_parameters_and_topics() {
    let shop = shop();
    let query = block_on(
        shop.engine
            .plan("SELECT amount FROM payments WHERE id = $2", shop.context()),
    )
    .unwrap();
    assert_eq!(query.parameter_types(), [None, Some(DataType::Int32)]);
    assert_eq!(query.topics(), ["payments"]);
    assert_eq!(
        block_on(query.execute().next_batch()).unwrap_err().sqlstate,
        "42P02"
    );
    assert_eq!(
        shop.rows("EXPLAIN SELECT amount FROM payments")[0],
        "logical plan:"
    );
}

#[test]
fn grouping_and_sorting_spill_ten_times_their_memory_limit() {
    let directory = TempDir::new("large-queries");
    let abandoned = directory.join("thalweg-spill-0123456789abcdef");
    std::fs::create_dir(&abandoned).unwrap();
    let fixture = Fixture {
        engine: engine(2, 1 << 30, &directory, 1 << 30),
        ..Fixture::new(&[])
    };
    let context = StatementContext {
        memory_limit_bytes: 8 << 20,
        ..fixture.context()
    };
    assert_eq!(
        fixture
            .run_with(LARGE_GROUPING, context.clone())
            .unwrap()
            .rows(),
        ["210000|1"]
    );
    let sort = "SELECT n FROM generate_series(1, 210000) AS n ORDER BY lpad(CAST(n AS text), 400, '0') DESC";
    let rows = fixture.run_with(sort, context).unwrap().rows();
    assert!(
        rows.into_iter()
            .eq((1..=210_000).rev().map(|n: i32| n.to_string()))
    );
    assert!(!abandoned.exists());
    drop(fixture);
    assert_eq!(std::fs::read_dir(&*directory).unwrap().count(), 0);
}

#[test]
fn exceeding_a_limit_fails_only_that_statement() {
    let directory = TempDir::new("no-spill");
    let fixture = Fixture {
        engine: engine(2, 8 << 20, &directory, 0),
        ..Fixture::new(&[])
    };
    assert_eq!(fixture.error(LARGE_GROUPING).sqlstate, "53200");
    assert_eq!(
        fixture
            .error("SELECT replace(repeat('a', 20000), 'a', repeat('b', 20000))")
            .sqlstate,
        "53200"
    );
    assert_eq!(
        fixture.rows("SELECT count(DISTINCT n) FROM generate_series(1, 1000) AS n"),
        ["1000"]
    );
}

#[test]
fn timeout_stops_queries_that_do_not_end() {
    let shop = shop();
    let recursive =
        "WITH RECURSIVE t AS (SELECT 1 AS n UNION ALL SELECT n FROM t) SELECT count(*) FROM t";
    for sql in [ENDLESS_JOIN, recursive] {
        // The first statement initializes the engine, which must not use up the timeout.
        shop.rows("SELECT 1");
        let context = StatementContext {
            timeout: Some(Duration::from_millis(200)),
            ..shop.context()
        };
        assert_eq!(shop.run_with(sql, context).unwrap_err().sqlstate, "57014");
    }
}

#[test]
fn a_long_query_shares_its_thread_and_stops_when_dropped() {
    let directory = TempDir::new("cancel");
    let shop = Fixture {
        engine: engine(1, 1 << 30, &directory, 0),
        ..shop()
    };
    // These joins compare many rows without finding a match.
    let join = |condition: &str| {
        format!(
            "WITH unused AS (TABLE orders) \
             SELECT a FROM generate_series(1, 1000000) AS a JOIN generate_series(1, 2000000) AS b ON {condition}"
        )
    };
    for sql in [
        ENDLESS_JOIN.to_owned(),
        join("a + b < 0"),
        join("a % 1 = b % 1 AND a + b < 0"),
    ] {
        let running = block_on(shop.engine.plan(&sql, shop.context()))
            .unwrap()
            .execute();
        // The queries take turns, so the join has read one side by the time this query has read more rows.
        assert_eq!(
            shop.rows("SELECT count(*) FROM generate_series(1, 3000000) AS n WHERE n > 1"),
            ["2999999"]
        );
        assert!(Arc::strong_count(&shop.reader) > 1);
        drop(running);
        let is_released = (0..1000).any(|_| {
            shop.rows("SELECT 1");
            Arc::strong_count(&shop.reader) == 1
        });
        assert!(is_released, "{sql} still holds its reader");
    }
}

#[test]
fn costly_lambda_stops_when_its_query_is_dropped() {
    let shop = shop();
    let sql = "SELECT REDUCE(tags, 0, (a, t) => REDUCE(GENERATE_SERIES(1, 3000), a, (b, x) => \
               REDUCE(GENERATE_SERIES(1, 3000), b, (c, y) => c + 1))) FROM orders";
    let running = block_on(shop.engine.plan(sql, shop.context()))
        .unwrap()
        .execute();

    // Let the lambda start on the other thread.
    shop.rows("SELECT count(*) FROM generate_series(1, 300000) AS n WHERE n > 1");
    drop(running);

    let is_released = (0..1000).any(|_| {
        shop.rows("SELECT 1");
        Arc::strong_count(&shop.reader) == 1
    });
    assert!(is_released, "the query still holds its reader");
}

#[test]
fn window_functions_count_against_the_memory_limit() {
    let fixture = Fixture::new(&[]);
    let run = |function: &str, rows: usize| {
        let sql = format!(
            "SELECT count(w) FROM (SELECT {function} AS w FROM generate_series(1, {rows}) AS n) AS q"
        );
        let context = StatementContext {
            memory_limit_bytes: 1 << 20,
            ..fixture.context()
        };
        fixture
            .run_with(&sql, context)
            .map(|output| output.rows().concat())
            .map_err(|error| error.sqlstate)
    };
    for (function, too_many_rows) in [
        ("max(n) OVER ()", 200_000),
        ("array_agg(n) OVER (ORDER BY n)", 1000),
    ] {
        assert_eq!(run(function, 100).as_deref(), Ok("100"), "{function}");
        assert_eq!(run(function, too_many_rows), Err("53200"), "{function}");
    }
    assert_eq!(
        run("array_agg(n) OVER (ORDER BY n ROWS 2 PRECEDING)", 2000).as_deref(),
        Ok("2000")
    );
}

#[test]
fn batches_of_large_records_stay_small() {
    let shop = shop();
    let value = format!(r#"{{"id": 9, "item": "{}"}}"#, "x".repeat(500_000));
    for _ in 0..24 {
        shop.reader
            .push("orders", 0, 0, None, Some(value.as_bytes()));
    }
    let batches = shop
        .run("SELECT item FROM orders WHERE id > 4")
        .unwrap()
        .batches;
    let rows: Vec<usize> = batches.iter().map(|batch| batch.num_rows()).collect();
    assert!(
        rows.iter().sum::<usize>() == 24 && rows.iter().all(|rows| *rows <= 10),
        "{rows:?}"
    );
}

#[test]
fn reference_to_a_duplicated_column_is_ambiguous() {
    let shop = shop();
    let both = "SELECT * FROM payments JOIN orders ON amount = 10 * orders.id";
    for sql in [
        format!("SELECT id FROM ({both}) AS q"),
        format!("WITH q AS ({both}) SELECT 1 FROM q WHERE q.id = 1"),
        format!("SELECT id FROM (SELECT * FROM ({both}) AS q) AS r"),
        format!("{both} ORDER BY id"),
        "SELECT a FROM (SELECT 1 AS a, 2 AS a UNION SELECT 3, 4) AS q".to_owned(),
    ] {
        assert_eq!(shop.error(&sql).sqlstate, "42702", "{sql}");
    }
    assert_eq!(
        names(&shop, &format!("SELECT * FROM ({both}) AS q"))[..3],
        ["amount", "id", "id"]
    );
    assert_eq!(
        shop.rows(&format!("SELECT sum(amount) FROM ({both}) AS q")),
        ["30"]
    );
    assert_eq!(
        shop.rows("SELECT *, id FROM payments ORDER BY id DESC LIMIT 1"),
        ["50|5|5"]
    );
}

#[test]
fn results_are_encoded_as_files() {
    let sql = r#"SELECT 1 AS n, '' AS blank, CAST(NULL AS text) AS missing, 'a,"b"' AS quoted, ARRAY[1, 2] AS list"#;
    let output = Fixture::new(&[]).run(sql).unwrap();
    let encode = |format: FileFormat| {
        let mut encoder = FileEncoder::new(format, &output.columns).unwrap();
        let batch = &output.batches[0];
        [
            encoder.encode(batch).unwrap(),
            encoder.encode(batch).unwrap(),
            encoder.finish().unwrap(),
        ]
        .concat()
    };
    let line = "1,\"\",,\"a,\"\"b\"\"\",\"[1,2]\"\n";
    let csv = String::from_utf8(encode(FileFormat::Csv {
        header: true,
        delimiter: b',',
    }))
    .unwrap();
    assert_eq!(csv, format!("n,blank,missing,quoted,list\n{line}{line}"));
    let line = r#"{"n":1,"blank":"","missing":null,"quoted":"a,\"b\"","list":[1,2]}"#;
    assert_eq!(
        String::from_utf8(encode(FileFormat::Json)).unwrap(),
        format!("{line}\n{line}\n")
    );
    let file = bytes::Bytes::from(encode(FileFormat::Parquet));
    let batch = ParquetRecordBatchReaderBuilder::try_new(file)
        .unwrap()
        .build()
        .unwrap()
        .next()
        .unwrap()
        .unwrap();
    assert_eq!(batch.num_rows(), 2);
    assert_eq!(batch.slice(1, 1).columns(), output.batches[0].columns());
}

#[test]
fn rows_that_share_a_long_string_arrive_in_small_batches() {
    let fixture = Fixture::new(&[
        "CREATE STREAM notes (body STRING) WITH (KAFKA_TOPIC = 'notes', FORMAT = 'JSON')",
    ]);
    let value = format!(r#"{{"body": "{}"}}"#, "x".repeat(100_000));
    fixture
        .reader
        .push("notes", 0, 0, None, Some(value.as_bytes()));
    let output = fixture
        .run("SELECT body FROM notes, generate_series(1, 400) AS n")
        .unwrap();
    let sizes: Vec<usize> = output
        .batches
        .iter()
        .map(thalweg_sql_batch::arrow::array::RecordBatch::num_rows)
        .collect();
    assert_eq!(sizes.iter().sum::<usize>(), 400);
    assert!(
        sizes.iter().all(|rows| rows * 100_000 <= 16 << 20),
        "{sizes:?}"
    );
}
