//! Tests of PostgreSQL's semantics. The expected rows and error codes are those of PostgreSQL 15.

use crate::fixture::Fixture;
use thalweg_sql_batch::arrow::datatypes::DataType;

fn fixture() -> Fixture {
    let fixture = Fixture::new(&[
        "CREATE STREAM t (id INT, k STRING, n INT, big BIGINT, p DECIMAL(10, 2), \
                                  ts TIMESTAMP) WITH (KAFKA_TOPIC = 't', VALUE_FORMAT = 'JSON');",
    ]);
    for value in [
        r#"{"id":1,"k":"a","n":2000000000,"big":9000000000000000000,"p":179.95,"ts":1771070400000}"#,
        r#"{"id":2,"k":"a","n":2000000000,"big":9000000000000000000,"p":1.25}"#,
        r#"{"id":3}"#,
    ] {
        fixture.reader.push("t", 0, 0, None, Some(value.as_bytes()));
    }
    fixture
}

#[test]
fn integers_have_postgres_types_and_do_not_wrap() {
    let fixture = fixture();
    assert_eq!(
        fixture.rows("SELECT 7 / 2, -7 % 3, mod(7, 4), -2 ^ 2 = 4, -2147483648"),
        ["3|-1|3|true|-2147483648"]
    );
    assert_eq!(
        fixture.rows("SELECT sum(n), sum(big), avg(big) = 9000000000000000000 FROM t"),
        ["4000000000|18000000000000000000|true"]
    );
    assert_eq!(fixture.error("SELECT n * 8 FROM t").sqlstate, "22003");
    assert_eq!(fixture.error("SELECT n + n FROM t").sqlstate, "22003");
    assert_eq!(fixture.error("SELECT big * 2 FROM t").sqlstate, "22003");
    assert_eq!(
        fixture.error("SELECT id / (id - 1) FROM t").sqlstate,
        "22012"
    );
    assert_eq!(
        fixture.error("SELECT id::float8 / 0 FROM t").sqlstate,
        "22012"
    );
    assert_eq!(
        &fixture.error("SELECT sqrt(-id) FROM t").sqlstate[..2],
        "22"
    );
}

#[test]
fn percentiles_are_interpolated_in_double_precision() {
    let fixture = fixture();

    for (call, expected) in [
        ("percentile_cont(0.95) WITHIN GROUP (ORDER BY n)", "880.0"),
        (
            "percentile_cont(0.05) WITHIN GROUP (ORDER BY n DESC)",
            "880.0",
        ),
        ("percentile_cont(1) WITHIN GROUP (ORDER BY n)", "1000.0"),
        (
            "percentile_cont(0.1234567) WITHIN GROUP (ORDER BY n)",
            "137.03701",
        ),
        ("percentile_cont(0.5) WITHIN GROUP (ORDER BY p)", "1.005"),
        ("median(p)", "1.005"),
        ("median(DISTINCT n / 300)", "1.5"),
        (
            "percentile_cont(0.5) WITHIN GROUP (ORDER BY n) FILTER (WHERE n < 0)",
            "NULL",
        ),
    ] {
        let values = "VALUES (100, 1.00), (200, 1.01), (200, NULL), (1000, NULL), (NULL, NULL)";
        let sql = format!("SELECT round({call}, 9) FROM ({values}) v (n, p)");
        assert_eq!(fixture.rows(&sql), [expected], "{call}");
    }

    assert_eq!(
        fixture.rows("SELECT median(id) OVER (ORDER BY id ROWS 1 PRECEDING) FROM t ORDER BY id"),
        ["1.0", "1.5", "2.5"]
    );
    assert_eq!(
        fixture.rows(
            "SELECT percentile_cont(0.25) WITHIN GROUP (ORDER BY n) FROM generate_series(1, 20000) n \
             GROUP BY n % 2 ORDER BY 1"
        ),
        ["5000.5", "5001.5"]
    );
    let outside = "SELECT percentile_cont(1.5) WITHIN GROUP (ORDER BY id) FROM t";
    assert_eq!(fixture.error(outside).sqlstate, "22003");
}

#[test]
fn series_can_depend_on_the_time_of_the_statement() {
    let fixture = fixture();

    assert_eq!(
        fixture.rows(
            "SELECT count(*), max(g) = now() \
             FROM generate_series(now() - interval '2 minutes', now(), interval '1 minute') g"
        ),
        ["3|true"]
    );
    for bounds in [
        "current_date - 6, current_date",
        "date_trunc('day', now()) - interval '6 days', current_timestamp",
        "current_date - interval '6 days', now()",
        "current_date - 6, now()",
    ] {
        let sql = format!("SELECT count(*) FROM generate_series({bounds}, interval '1 day') g");
        assert_eq!(fixture.rows(&sql), ["7"], "{bounds}");
    }
}

#[test]
fn decimals_round_half_away_from_zero() {
    let fixture = fixture();
    assert_eq!(
        fixture.rows(
            "SELECT round(p, 1), trunc(p, 1), round(p, -1), p::int, ceil(-p), p * 1.19 FROM t WHERE id < 3 ORDER BY id"
        ),
        ["180.0|179.9|180|180|-179|214.1405", "1.3|1.2|0|1|-1|1.4875"]
    );
    assert_eq!(
        fixture.rows(
            "SELECT 2 / 3.0, 2.5::int, 2.5::float8::int, 1e3, (0.1::float8 + 0.2)::numeric(20, 17)"
        ),
        ["0.66666666666666666667|3|2|1000|0.30000000000000000"]
    );
    assert_eq!(
        fixture.rows("SELECT round(avg(p), 10), round(avg(id), 3), round(variance(id), 2) FROM t"),
        ["90.6000000000|2.000|1.00"]
    );
    assert!(
        fixture
            .rows("SELECT id FROM t WHERE p = '1.254'")
            .is_empty()
    );
    assert_eq!(
        fixture.error("SELECT p::numeric(4, 2) FROM t").sqlstate,
        "22003"
    );
}

#[test]
fn casts_use_postgres_text_formats() {
    let fixture = fixture();
    assert_eq!(
        fixture.rows(
            "SELECT ts::text, (ts - '2026-02-16')::text, (id > 0)::text, concat(id > 0, NULL, 1.50) FROM t WHERE id = 1"
        ),
        ["2026-02-14 12:00:00+00|-1 days -12:00:00|true|t1.50"]
    );
    assert_eq!(
        fixture.rows("SELECT 100::float8::text, 0.00001::float8::text, 1e15::float8::text"),
        ["100|1e-05|1e+15"]
    );
    assert_eq!(
        fixture.rows("SELECT 'abc'::varchar(2), ' 12 '::int, 'y'::bool"),
        ["ab|12|true"]
    );
    assert_eq!(fixture.error("SELECT k::int FROM t").sqlstate, "22P02");
}

#[test]
fn date_arithmetic_follows_the_calendar() {
    let fixture = fixture();
    assert_eq!(
        fixture.rows("SELECT (DATE '2026-03-01' - INTERVAL '7 days')::text, DATE '2026-03-01' - DATE '2026-02-01'"),
        ["2026-02-22 00:00:00|28"]
    );
    assert_eq!(
        fixture.rows(
            "SELECT (DATE '2026-01-31' + INTERVAL '1 month')::text, (INTERVAL '1 month' / 4)::text"
        ),
        ["2026-02-28 00:00:00|7 days 12:00:00"]
    );
    assert_eq!(
        fixture.rows(
            "SELECT (ts AT TIME ZONE 'America/New_York')::text, date_trunc('week', ts)::date FROM t WHERE id = 1"
        ),
        ["2026-02-14 07:00:00|2026-02-09"]
    );
    assert_eq!(
        fixture.rows("SELECT (TIMESTAMP '2026-11-01 01:30' AT TIME ZONE 'America/New_York')::text"),
        ["2026-11-01 06:30:00+00"]
    );
    assert_eq!(
        fixture.rows(
            "SELECT EXTRACT(epoch FROM ts), EXTRACT(dow FROM ts), age(ts, '2024-12-31')::text FROM t WHERE id = 1"
        ),
        ["1771070400.000000|6|1 year 1 mon 14 days 12:00:00"]
    );
    assert_eq!(
        fixture.rows(r#"SELECT to_char(ts, 'YYYY-MM-DD HH12am FMDay "Q"Q') FROM t WHERE id = 1"#),
        ["2026-02-14 12pm Saturday Q1"]
    );
    assert_eq!(
        fixture.rows("SELECT to_date('3 feb 2026', 'DD Mon YYYY')"),
        ["2026-02-03"]
    );
    assert_eq!(
        fixture.rows("SELECT INTERVAL '25 hours' > INTERVAL '1 day', now() - INTERVAL '1 day' < current_timestamp"),
        ["true|true"]
    );
    assert_eq!(
        fixture.rows("SELECT i::text AS s FROM (VALUES (INTERVAL '25:00'), (INTERVAL '1 day')) v (i) ORDER BY i"),
        ["1 day", "25:00:00"]
    );
}

#[test]
fn patterns_use_postgres_syntax() {
    let fixture = fixture();
    assert_eq!(
        fixture.rows(
            r"SELECT substring('foobar' FROM 'o(b.)'), regexp_replace('ab', 'b', '$[\&]'), '5%' LIKE '_!%' ESCAPE '!'"
        ),
        ["ba|a$[b]|true"]
    );
    assert_eq!(
        fixture.rows("SELECT lpad('hi', 5, 'xy'), rpad('hello', 2), repeat('ab', 2), substring('hello' FROM 0 FOR 3)"),
        ["xyxhi|he|abab|he"]
    );
}

#[test]
fn set_operations_count_duplicates_and_unify_types() {
    let fixture = fixture();
    assert_eq!(
        fixture.rows("SELECT k FROM t EXCEPT ALL SELECT 'a' ORDER BY 1"),
        ["a", "NULL"]
    );
    assert_eq!(
        fixture.rows("SELECT k FROM t INTERSECT ALL SELECT 'a'"),
        ["a"]
    );
    assert_eq!(
        fixture.rows("SELECT (x * 4)::int FROM (SELECT 1 AS x UNION SELECT 1.25) s ORDER BY 1"),
        ["4", "5"]
    );
    assert_eq!(
        fixture
            .error("SELECT id FROM t UNION SELECT k FROM t")
            .sqlstate,
        "42804"
    );
}

#[test]
fn except_all_counts_the_duplicates_that_distinct_on_leaves() {
    assert_eq!(
        fixture().rows("(SELECT DISTINCT ON (id) k FROM t) EXCEPT ALL SELECT 'a' ORDER BY 1"),
        ["a", "NULL"]
    );
}

#[test]
fn minus_negates_every_field_of_an_interval() {
    let sql = "SELECT (-INTERVAL '1 day 2 hours')::text, (-INTERVAL '-3 hours')::text";
    assert_eq!(fixture().rows(sql), ["-1 days -02:00:00|03:00:00"]);
}

#[test]
fn any_and_all_are_null_if_they_depend_on_a_null_element() {
    let fixture = fixture();
    let column = |test: &str| {
        let sql = format!(
            "SELECT {test} FROM t, (SELECT ARRAY[2, NULL] AS a, ARRAY[2] AS b) v ORDER BY id"
        );
        fixture.rows(&sql).join(" ")
    };
    for array in ["ARRAY[2, NULL]", "'{2,NULL}'", "'{2,null}'::bigint[]", "a"] {
        assert_eq!(
            column(&format!("id = ANY({array})")),
            "NULL true NULL",
            "{array}"
        );
        assert_eq!(
            column(&format!("id > ANY({array})")),
            "NULL NULL true",
            "{array}"
        );
        assert_eq!(
            column(&format!("id <> ALL({array})")),
            "NULL false NULL",
            "{array}"
        );
        assert_eq!(
            column(&format!("id >= ALL({array})")),
            "false NULL NULL",
            "{array}"
        );
    }
    assert_eq!(column("id < ALL(b)"), "true false false");
    assert_eq!(column("n = ANY('{}')"), "false false false");
    assert_eq!(column("n = ALL('{}')"), "true true true");
    assert_eq!(column("id = ANY(NULL)"), "NULL NULL NULL");
}

#[test]
fn array_literals_use_postgres_syntax() {
    let fixture = fixture();
    let sql = r#"SELECT array_to_string('{ a b , "c,\"" ,NULL,"NULL",""}'::text[], '/', '*'), ARRAY[1.5]::int[]"#;
    assert_eq!(fixture.rows(sql), [r#"a b/c,"/*/NULL/|[2]"#]);
    assert_eq!(
        fixture.rows("SELECT 1e-12 = ANY('{1e-12}'::numeric[])"),
        ["true"]
    );
    assert_eq!(
        fixture
            .run("SELECT '{1}'::int[]")
            .expect("the query should run")
            .columns[0]
            .name,
        "int4"
    );
    for text in ["a", "{a,}", "{,a}", r#"{"a}"#, r#"{"a"b}"#, "{a}}"] {
        assert_eq!(
            fixture.error(&format!("SELECT '{text}'::text[]")).sqlstate,
            "22P02",
            "{text}"
        );
    }
}

#[test]
fn correlated_scalar_subquery_returns_at_most_one_row() {
    let fixture = fixture();
    let sql = "SELECT (SELECT s.p FROM t s WHERE s.id = t.id + 1) FROM t ORDER BY id";
    assert_eq!(fixture.rows(sql), ["1.25", "NULL", "NULL"]);
    assert_eq!(
        fixture
            .error("SELECT (SELECT s.p FROM t s WHERE s.k = t.k) FROM t")
            .sqlstate,
        "21000"
    );
    assert_eq!(
        fixture.rows("SELECT (SELECT s.p FROM t s WHERE s.k = t.k) FROM t WHERE id = 3"),
        ["NULL"]
    );
    let error =
        fixture.error("SELECT (SELECT s.p FROM t s WHERE s.k = t.k ORDER BY s.id LIMIT 1) FROM t");
    assert!(
        error
            .message
            .starts_with("this correlated subquery is not supported"),
        "{error}"
    );
}

#[test]
fn negative_zero_equals_zero() {
    let fixture = fixture();
    // `z` is 0 in the first two rows, and -0 in the third.
    let rows = |query: &str| {
        fixture.rows(&format!(
            "WITH v AS (SELECT id, (2 - id) * 0::float8 AS z FROM t) {query}"
        ))
    };
    assert_eq!(rows("SELECT count(nullif(z, 0)) FROM v"), ["0"]);
    assert_eq!(
        rows(
            "SELECT count(CASE z WHEN 0 THEN 1 END), count(DISTINCT z), count(DISTINCT id) FROM v"
        ),
        ["3|1|3"]
    );
    assert_eq!(
        rows("SELECT DISTINCT ON (z) id FROM v ORDER BY z, id"),
        ["1"]
    );
    assert_eq!(rows("SELECT id FROM v ORDER BY z, id"), ["1", "2", "3"]);
    assert_eq!(
        rows("SELECT row_number() OVER (ORDER BY z, id) FROM v ORDER BY id"),
        ["1", "2", "3"]
    );
    assert_eq!(
        rows("SELECT count(*) OVER (PARTITION BY z) FROM v"),
        ["3", "3", "3"]
    );
    assert_eq!(
        rows("SELECT string_agg(id::text, '' ORDER BY z, id) FROM v"),
        ["123"]
    );
    assert_eq!(
        rows("SELECT DISTINCT ON (id > 0) id FROM v ORDER BY id > 0, z, id"),
        ["1"]
    );
}

#[test]
fn item_of_rollup_can_start_with_a_parenthesis() {
    let fixture = fixture();
    let groups = |items: &str| {
        fixture
            .rows(&format!("SELECT count(*) FROM t GROUP BY ROLLUP ({items})"))
            .len()
    };
    assert_eq!(groups("(id + 1) * 2"), 4);
    assert_eq!(groups("(id)::text, (k), (n) = ANY (ARRAY[1, 2])"), 10);
}

#[test]
fn greatest_and_least_compare_the_lengths_of_intervals() {
    let sql = "SELECT greatest(INTERVAL '1 month', NULL, '40 days')::text, least(INTERVAL '25:00', '1 day')::text";
    assert_eq!(fixture().rows(sql), ["40 days|1 day"]);
}

#[test]
fn row_is_searched_in_a_subquery() {
    assert_eq!(
        fixture().rows("SELECT id FROM t WHERE (id, k) IN (SELECT id + 1.0, k FROM t)"),
        ["2"]
    );
}

#[test]
fn clauses_are_not_ignored() {
    let fixture = fixture();
    assert_eq!(
        fixture.rows("SELECT id FROM t ORDER BY id OFFSET 1 ROWS FETCH FIRST 1 ROWS ONLY"),
        ["2"]
    );
    assert_eq!(
        fixture.rows("SELECT k, count(*) FROM t GROUP BY 1 ORDER BY 2"),
        ["NULL|1", "a|2"]
    );
    assert!(
        fixture
            .rows("SELECT id FROM t WHERE id NOT IN (SELECT n FROM t)")
            .is_empty()
    );
    assert_eq!(
        fixture.rows("SELECT -id AS id FROM t ORDER BY -id"),
        ["-3", "-2", "-1"]
    );
    assert_eq!(
        fixture.rows("SELECT sum(id) OVER (ORDER BY id ROWS 1 PRECEDING) FROM t ORDER BY id"),
        ["1", "3", "5"]
    );
}

#[test]
fn text_is_not_implicitly_a_number() {
    let fixture = fixture();
    assert_eq!(
        &fixture.error("SELECT id FROM t WHERE k = id").sqlstate[..2],
        "42"
    );
    assert_eq!(
        fixture.error("SELECT coalesce(k, id) FROM t").sqlstate,
        "42804"
    );
    assert_eq!(&fixture.error("SELECT k + 1 FROM t").sqlstate[..2], "42");
}

#[test]
fn result_columns_have_postgres_names_and_types() {
    let sql = "SELECT 1, length(k), id::bigint, 2::float8, row_number() OVER (), CASE WHEN id = 1 THEN 1 END FROM t";
    let columns = fixture().run(sql).expect("the query should run").columns;
    let names: Vec<&str> = columns.iter().map(|column| column.name.as_str()).collect();
    assert_eq!(
        names,
        ["?column?", "length", "id", "float8", "row_number", "case"]
    );
    let types: Vec<DataType> = columns.into_iter().map(|column| column.data_type).collect();
    assert_eq!(
        types,
        [
            DataType::Int32,
            DataType::Int32,
            DataType::Int64,
            DataType::Float64,
            DataType::Int64,
            DataType::Int32
        ]
    );
}

#[test]
fn constructs_that_would_differ_from_postgres_are_rejected() {
    let fixture = fixture();
    for sql in [
        "SELECT k::char(3) FROM t",
        "SELECT to_char(ts, 'J') FROM t",
        "SELECT id FROM t ORDER BY k FETCH FIRST 1 ROWS WITH TIES",
    ] {
        assert_eq!(fixture.error(sql).sqlstate, "0A000", "{sql}");
    }
}

#[test]
fn equality_of_different_integer_types_is_an_equijoin() {
    let plan = fixture()
        .rows("EXPLAIN VERBOSE SELECT a.id FROM t a JOIN t b ON a.id + 1 = b.big")
        .join("\n");
    assert!(
        plan.contains("HashJoinExec") || plan.contains("SortMergeJoinExec"),
        "{plan}"
    );
}

/// Runs each query after `prefix`, and compares its rows or its error code with the expected text.
#[track_caller]
fn assert_results(prefix: &str, cases: &[(&str, &str)]) {
    let fixture = fixture();
    let mismatch = |(sql, expected): &(&str, &str)| {
        let (found, detail) = match fixture.run(&format!("{prefix}{sql}")) {
            Ok(output) => (output.rows().join(", "), String::new()),
            Err(error) => (format!("error {}", error.sqlstate), error.message),
        };
        (found != *expected)
            .then(|| format!("{sql}\n  expected {expected}\n  found {found} {detail}"))
    };
    let mismatches: Vec<String> = cases.iter().filter_map(mismatch).collect();
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}

/// Rows 1 and 2 are equal, as are rows 3 and 4. Row 5 is the longest and row 6 the shortest.
const INTERVALS: &str = "WITH v (id, i) AS (VALUES (1, INTERVAL '1 day'), (2, INTERVAL '24 hours'), \
                         (3, INTERVAL '1 month'), (4, INTERVAL '30 days'), (5, INTERVAL '1000 hours'), \
                         (6, INTERVAL '-1 month 31 days -1 hour'), (7, NULL)) ";

#[test]
fn equal_intervals_form_one_group() {
    let cases = [
        (
            "SELECT EXTRACT(epoch FROM i)::int / 3600, count(*) FROM v GROUP BY i ORDER BY i",
            "23|1, 24|2, 720|2, 1000|1, NULL|1",
        ),
        (
            "SELECT i::text AS s, min(id) FROM v GROUP BY i HAVING i > '31 days'",
            "1000:00:00|5",
        ),
        (
            "SELECT i IS NULL, grouping(i), count(*) FROM v WHERE id < 3 GROUP BY ROLLUP (i) ORDER BY 2",
            "false|0|2, true|1|2",
        ),
        (
            "SELECT count(*) FROM v GROUP BY i * 2, id > 3 ORDER BY 1",
            "1, 1, 1, 1, 1, 2",
        ),
        (
            "SELECT EXTRACT(epoch FROM i)::int / 3600 FROM (SELECT DISTINCT i FROM v) d ORDER BY i",
            "23, 24, 720, 1000, NULL",
        ),
        (
            "SELECT DISTINCT ON (i) id FROM v ORDER BY i, id DESC",
            "6, 2, 4, 5, 7",
        ),
        ("SELECT count(DISTINCT i), count(DISTINCT id) FROM v", "4|7"),
        (
            "SELECT count(DISTINCT i) FROM (SELECT DISTINCT INTERVAL '1 day' AS i UNION ALL SELECT INTERVAL '24:00') d",
            "1",
        ),
    ];
    assert_results(INTERVALS, &cases);
}

#[test]
fn set_operations_compare_the_lengths_of_intervals() {
    let cases = [
        (
            "SELECT count(*) FROM (SELECT i FROM v UNION SELECT INTERVAL '720 hours') s",
            "5",
        ),
        (
            "SELECT count(*) FROM (SELECT i FROM v INTERSECT SELECT INTERVAL '720 hours') s",
            "1",
        ),
        (
            "SELECT count(*) FROM (SELECT i FROM v EXCEPT SELECT INTERVAL '720 hours') s",
            "4",
        ),
        (
            "SELECT count(*) FROM (SELECT i FROM v EXCEPT ALL SELECT INTERVAL '720 hours') s",
            "6",
        ),
        (
            "SELECT count(*) FROM (SELECT i FROM v INTERSECT ALL SELECT i * 30 FROM v) s",
            "3",
        ),
    ];
    assert_results(INTERVALS, &cases);
}

#[test]
fn subqueries_and_joins_compare_the_lengths_of_intervals() {
    let cases = [
        (
            "SELECT id FROM v WHERE i IN (SELECT INTERVAL '720 hours') ORDER BY id",
            "3, 4",
        ),
        (
            "SELECT id FROM v WHERE i NOT IN (SELECT i FROM v WHERE id IN (1, 3)) ORDER BY id",
            "5, 6",
        ),
        (
            "SELECT id FROM v WHERE (id, i) IN (SELECT id + 1, i FROM v) ORDER BY id",
            "2, 4",
        ),
        (
            "SELECT id FROM v WHERE i IN (SELECT s.i FROM v s WHERE s.id = v.id + 1) ORDER BY id",
            "1, 3",
        ),
        (
            "SELECT id FROM v WHERE i > ALL (SELECT i FROM v WHERE id < 5)",
            "5",
        ),
        (
            "SELECT id FROM v WHERE i = ANY (SELECT i FROM v WHERE id = 2) ORDER BY id",
            "1, 2",
        ),
        ("SELECT count(*) FROM v a JOIN v b USING (i)", "10"),
    ];
    assert_results(INTERVALS, &cases);
}

#[test]
fn aggregates_and_windows_order_intervals_by_length() {
    let cases = [
        (
            "SELECT min(i)::text, max(i)::text, (max(-i) FILTER (WHERE id > 4))::text, min(-i)::text FROM v",
            "-1 mons +31 days -01:00:00|1000:00:00|1 mon -31 days +01:00:00|-1000:00:00",
        ),
        ("SELECT max(i)::text FROM v WHERE id > 6", "NULL"),
        (
            "SELECT string_agg(id::text, '' ORDER BY i) FROM v WHERE id NOT IN (2, 4)",
            "61357",
        ),
        (
            "SELECT rank() OVER (ORDER BY i), count(*) OVER (PARTITION BY i) FROM v ORDER BY id",
            "2|2, 2|2, 4|2, 4|2, 6|1, 1|1, 7|1",
        ),
        (
            "SELECT count(*) OVER (ORDER BY i GROUPS 1 PRECEDING) FROM v ORDER BY id",
            "3, 3, 4, 4, 3, 1, 2",
        ),
        (
            "SELECT (max(i) OVER (ORDER BY id ROWS 1 PRECEDING))::text FROM v WHERE id NOT IN (2, 4) ORDER BY id",
            "1 day, 1 mon, 1000:00:00, 1000:00:00, -1 mons +31 days -01:00:00",
        ),
        (
            "SELECT nullif(i, '720 hours')::text FROM v WHERE id BETWEEN 2 AND 4 ORDER BY id",
            "24:00:00, NULL, NULL",
        ),
    ];
    assert_results(INTERVALS, &cases);
}

#[test]
fn order_by_expression_reads_input_columns() {
    let cases = [
        ("SELECT -id AS id FROM t ORDER BY id + 1", "-1, -2, -3"),
        ("SELECT -id AS id FROM t ORDER BY t.id", "-1, -2, -3"),
        ("SELECT -id AS id FROM t ORDER BY (id)", "-3, -2, -1"),
        ("SELECT -id AS id FROM t ORDER BY id / 3, id", "-2, -1, -3"),
        ("SELECT id AS p FROM t ORDER BY p + 1", "2, 1, 3"),
        (
            "(SELECT (-id)::text AS id FROM t ORDER BY id * -1 LIMIT 2)",
            "-3, -2",
        ),
        (
            "SELECT s.id FROM (SELECT -id AS id FROM t ORDER BY id + 1 LIMIT 1) s",
            "-1",
        ),
        (
            "(SELECT -id AS id FROM t ORDER BY id + 1 LIMIT 1) UNION SELECT 5 ORDER BY id",
            "-1, 5",
        ),
        (
            "SELECT k, sum(id) AS id FROM t GROUP BY k ORDER BY max(id) DESC",
            "NULL|3, a|3",
        ),
        (
            "SELECT DISTINCT ON (p * 2 > 2.2) round(p) AS p FROM t WHERE id < 3 ORDER BY p * 2 > 2.2, id",
            "180",
        ),
        (
            "SELECT DISTINCT -id AS id FROM t ORDER BY -id",
            "-3, -2, -1",
        ),
        ("SELECT DISTINCT id / 2 FROM t ORDER BY id / 2 DESC", "1, 0"),
        (
            "SELECT id AS total FROM t ORDER BY total + 1",
            "error 42703",
        ),
    ];
    assert_results("", &cases);
}

#[test]
fn subscripts_below_one_are_outside_the_array() {
    let cases = [
        (
            "SELECT (ARRAY[7, 8])[id - 2], (ARRAY[7, 8])[-1], (ARRAY[7, 8])[NULL] FROM t ORDER BY id",
            "NULL|NULL|NULL, NULL|NULL|NULL, 7|NULL|NULL",
        ),
        (
            "SELECT (ARRAY[7, 8, 9])[-1:2], (ARRAY[7, 8, 9])[1:-1], (ARRAY[7, 8, 9])[2:5]",
            "[7, 8]|[]|[8, 9]",
        ),
        (
            "SELECT (array_agg(id ORDER BY id))[-1], (array_agg(id ORDER BY id))[2] FROM t",
            "NULL|2",
        ),
    ];
    assert_results("", &cases);
}

#[test]
fn window_calls_can_share_a_computed_key() {
    let cases = [
        (
            "SELECT avg(2) OVER (PARTITION BY id % 2)::int FROM t",
            "2, 2, 2",
        ),
        (
            "SELECT sum(1 + 1) OVER (ORDER BY id % 2), count(k) OVER (ORDER BY id % 2) FROM t ORDER BY id",
            "6|2, 2|1, 6|2",
        ),
    ];
    assert_results("", &cases);
}

#[test]
fn left_operand_of_and_or_guards_the_right_operand() {
    let cases = [
        ("SELECT id FROM t WHERE id <> 1 AND 4 / (id - 1) > 2", "2"),
        (
            "SELECT id FROM t WHERE id - 1 = 0 OR 4 / (id - 1) > 2 ORDER BY id",
            "1, 2",
        ),
        (
            "SELECT id <> 1 AND 4 / (id - 1) > 2, id = 1 OR 4 / (id - 1) > 2 FROM t ORDER BY id",
            "false|true, true|true, false|false",
        ),
        (
            "SELECT id FROM t WHERE id <> 1 AND 4 / (id - 1) > 2 AND 4 / (id - 1) < 9",
            "2",
        ),
        (
            "SELECT id FROM t GROUP BY id HAVING count(k) <> 0 AND 1 / count(k) = 1 ORDER BY id",
            "1, 2",
        ),
        (
            "SELECT a.id FROM t a JOIN t b ON a.k = b.k AND a.id <> b.id AND 1 / (a.id - b.id) > 0",
            "2",
        ),
        (
            "SELECT id FROM t WHERE id <> 2 AND 4 / (id - 1) > 2",
            "error 22012",
        ),
    ];
    assert_results("", &cases);
}

#[test]
fn floats_do_not_overflow_or_underflow_silently() {
    let cases = [
        ("SELECT sum('1e308'::float8) FROM t", "error 22003"),
        ("SELECT avg('1e308'::float8) OVER () FROM t", "error 22003"),
        ("SELECT stddev(id * '1e200'::float8) FROM t", "error 22003"),
        (
            "SELECT sum(id * 'inf'::float8)::text, sum(id::float8)::text, sum(NULL::float8) FROM t",
            "Infinity|6|NULL",
        ),
        ("SELECT '1e-200'::float8 * '1e-200'::float8", "error 22003"),
        ("SELECT '1e-200'::float8 / '1e200'::float8", "error 22003"),
        ("SELECT exp(-1000 * id) FROM t", "error 22003"),
        ("SELECT '1e-400'::float8", "error 22003"),
        ("SELECT '1e-60'::float8::real", "error 22003"),
        ("SELECT '1e60'::real", "error 22003"),
        (
            "SELECT exp(-1000.0) < 0.1, 1 / 'inf'::float8 = 0, 2 * 0::float8 = '0e-5', 0 ^ 2 = 0",
            "true|true|true|true",
        ),
    ];
    assert_results("", &cases);
}

#[test]
fn letters_follow_unicode_one_character_at_a_time() {
    let cases = [
        (
            "SELECT upper('straße ᾳé'), lower('İΟΔΟΣ'), initcap('ßa éCOLE-x1y'), upper(k) FROM t WHERE id = 3",
            "STRAßE ᾼÉ|iοδοσ|ßa École-X1y|NULL",
        ),
        (
            "SELECT 'é' ~ '^[[:alpha:]]$', 'É' ~ '[[:lower:]]', 'é' ~ '[^[:alnum:]]', '«' ~ '[[:punct:]]'",
            "true|false|false|true",
        ),
        (
            "SELECT 'é' ~ '[[:digit:][:alpha:]]', 'é' ~ '[][:alpha:]]', 'é' ~ '[x][:alpha:]', '1' ~ '[[:alpha:]]'",
            "true|true|false|false",
        ),
    ];
    assert_results("", &cases);
}

#[test]
fn intervals_that_cannot_be_compared_by_length_are_rejected() {
    let queries = [
        "SELECT sum(DISTINCT i) FROM v",
        "SELECT DISTINCT ARRAY[i] FROM v",
        "SELECT ARRAY[i] = ARRAY[i * 2] FROM v",
        "SELECT * FROM (WITH RECURSIVE r (i) AS (SELECT i FROM v UNION SELECT i FROM r) SELECT i FROM r) s",
    ];
    assert_results(INTERVALS, &queries.map(|sql| (sql, "error 0A000")));
    let sql = "SELECT count(*) OVER (ORDER BY i RANGE INTERVAL '1 hour' PRECEDING) FROM v";
    assert_results(INTERVALS, &[(sql, "error 42000")]);
}

#[test]
fn result_column_keeps_the_name_of_a_sorted_input_column() {
    let columns = fixture()
        .run("SELECT id::text FROM t ORDER BY -id")
        .expect("the query should run")
        .columns;
    assert_eq!(
        (columns[0].name.as_str(), columns[0].stored_name.as_str()),
        ("id", "ID")
    );
}
