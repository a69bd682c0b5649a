//! Statements whose expressions and joins produce much more data than they read.

use crate::fixture::Fixture;
use thalweg_sql_batch::StatementContext;

const LIMIT_BYTES: usize = 16 << 20;

/// Returns a fixture whose stream `wide` has `rows` records with a string of 50,000 bytes and 2,000 integers.
fn wide(rows: usize) -> Fixture {
    let fixture = Fixture::new(&[
        "CREATE STREAM wide (id INT, k STRING, items ARRAY<BIGINT>) WITH (KAFKA_TOPIC = 'wide', FORMAT = 'JSON')",
    ]);
    (0..rows).for_each(|id| push(&fixture, id, 50_000, 2000));
    fixture
}

fn push(fixture: &Fixture, id: usize, text_bytes: usize, items: usize) {
    let value = format!(
        r#"{{"id": {id}, "k": "{}", "items": [{}]}}"#,
        "x".repeat(text_bytes),
        list("1", items)
    );
    fixture
        .reader
        .push("wide", 0, 0, None, Some(value.as_bytes()));
}

fn list(item: &str, count: usize) -> String {
    vec![item; count].join(", ")
}

fn limited(fixture: &Fixture, memory_limit_bytes: usize) -> StatementContext {
    StatementContext {
        memory_limit_bytes,
        ..fixture.context()
    }
}

#[track_caller]
fn rows(fixture: &Fixture, sql: &str, limit_bytes: usize) -> Vec<String> {
    match fixture.run_with(sql, limited(fixture, limit_bytes)) {
        Ok(output) => output.rows(),
        Err(error) => panic!("{sql:.200} failed: {error:?}"),
    }
}

#[track_caller]
fn assert_exceeds_limit(fixture: &Fixture, sql: &str) {
    let error = fixture.run_with(sql, limited(fixture, LIMIT_BYTES)).err();
    let is_expected = error
        .as_ref()
        .is_some_and(|e| e.sqlstate == "53200" && e.message.contains("memory limit of"));
    assert!(is_expected, "{sql:.200}: {error:?}");
}

#[test]
fn a_value_that_exceeds_the_memory_limit_fails_its_statement() {
    let fixture = wide(2);
    let distinct: Vec<String> = (0..600).map(|n| format!("k || '{n}'")).collect();
    for value in [
        format!("concat({})", list("k", 1000)),
        format!("concat({})", distinct.join(", ")),
        format!("concat_ws(k, {})", list("'a'", 1000)),
        vec!["k"; 60].join(" || "),
        "repeat(k, 1000)".to_owned(),
        "lpad(k, 50000000)".to_owned(),
        "replace(k, 'x', k)".to_owned(),
        "regexp_replace(k, 'x', k, 'g')".to_owned(),
        "translate(repeat(k, 150), 'x', '𝄞')".to_owned(),
        "encode(CAST(repeat(k, 150) AS bytea), 'hex')".to_owned(),
        "string_to_array(repeat(k, 40), 'x')".to_owned(),
        "array_to_string(items, k)".to_owned(),
        format!("ARRAY[{}]", list("k", 1000)),
        format!("array_cat({})", list("items", 2000)),
        "ARRAY_JOIN(items, k)".to_owned(),
        "TRANSFORM(items, item => k)".to_owned(),
    ] {
        assert_exceeds_limit(&fixture, &format!("SELECT {value} FROM wide"));
    }
    assert_exceeds_limit(
        &fixture,
        &format!("SELECT {} FROM wide", distinct.join(", ")),
    );
    let doubled = (0..12).fold("wide".to_owned(), |from, _| {
        format!("(SELECT k || k AS k FROM {from}) AS q")
    });
    assert_exceeds_limit(&fixture, &format!("SELECT length(k) FROM {doubled}"));
    assert_exceeds_limit(&fixture, "SELECT unnest(items), items FROM wide");
    assert_eq!(
        rows(&fixture, "SELECT count(*) FROM wide", LIMIT_BYTES),
        ["2"]
    );
}

#[test]
fn every_clause_counts_its_values() {
    let (fixture, value) = (wide(2), "length(repeat(a.k, 1000))");
    for sql in [
        format!("SELECT id FROM wide a WHERE {value} > 0"),
        format!("SELECT count(*) FROM wide a GROUP BY ROLLUP ({value})"),
        format!("SELECT id FROM wide a ORDER BY {value}"),
        format!("SELECT sum({value}) OVER () FROM wide a"),
        format!("SELECT a.id FROM wide a JOIN wide b ON {value} = b.id"),
        format!("SELECT a.id FROM wide a JOIN wide b ON {value} > b.id"),
        format!("SELECT (SELECT max({value}) FROM wide a)"),
    ] {
        assert_exceeds_limit(&fixture, &sql);
    }
}

#[test]
fn constants_count_against_the_memory_limit() {
    let fixture = Fixture::new(&[]);
    let huge = format!("length(concat({}))", list("repeat('x', 1000000)", 50));
    assert_exceeds_limit(&fixture, &format!("SELECT {huge}"));
    assert_exceeds_limit(&fixture, &format!("VALUES ({huge})"));
    assert_exceeds_limit(
        &fixture,
        &format!(
            "SELECT length(concat_ws(repeat('x', 1000000), {}))",
            list("'a'", 50)
        ),
    );
    assert_exceeds_limit(
        &fixture,
        &format!("SELECT * FROM generate_series(1, {huge}::int8) LIMIT 1"),
    );
    assert_eq!(
        fixture.rows("SELECT count(*) FROM generate_series(1, length(repeat('x', 3))::int8)"),
        ["3"]
    );
    // The optimizer copies the column of the subquery for each reference.
    let filter = |value: &str| {
        let from = format!("(SELECT {value} AS s, n FROM generate_series(1, 2) AS n) AS q");
        format!(
            "SELECT n FROM {from} WHERE length(concat({}, n)) > 0",
            list("s", 1000)
        )
    };
    assert_exceeds_limit(&fixture, &filter("repeat('x', 100000)"));
    assert_eq!(
        fixture
            .error(&filter(&format!("'{}'", "x".repeat(100_000))))
            .sqlstate,
        "54001"
    );
    // The optimizer does not compute this constant, so each batch does.
    let sql = "SELECT sum(n + length(repeat('x', 5000000))) FROM generate_series(1, 3) AS n";
    assert_eq!(rows(&fixture, sql, LIMIT_BYTES), ["15000006"]);
}

#[test]
fn large_values_are_computed_for_fewer_rows_at_a_time() {
    let fixture = wide(30);
    let concat = format!("concat({})", list("k", 20));
    for (sql, expected) in [
        (
            format!("SELECT sum(octet_length({concat})) FROM wide"),
            "30000000",
        ),
        (
            format!("SELECT count(*) FROM wide WHERE octet_length({concat}) > id"),
            "30",
        ),
        (
            "SELECT sum(octet_length(repeat(k, 20 + id % 1))) FROM wide".to_owned(),
            "30000000",
        ),
        (
            "SELECT id FROM wide ORDER BY octet_length(repeat(k, 20 + id)) DESC LIMIT 1".to_owned(),
            "29",
        ),
        (
            format!(
                "SELECT max(length(regexp_replace(k, 'y', '{}', 'g'))) FROM wide",
                "z".repeat(100)
            ),
            "50000",
        ),
        (
            "SELECT sum(LEN(ARRAY_JOIN(items, left(k, 500)))) FROM wide".to_owned(),
            "30045000",
        ),
    ] {
        assert_eq!(rows(&fixture, &sql, LIMIT_BYTES), [expected], "{sql}");
    }
}

#[test]
fn a_query_that_has_returned_rows_splits_its_batches() {
    let fixture = wide(0);
    (0..2048).for_each(|id| push(&fixture, id, 1, 0));
    (2048..2078).for_each(|id| push(&fixture, id, 50_000, 0));
    let sql = format!("SELECT octet_length(concat({})) FROM wide", list("k", 20));
    assert_eq!(
        rows(&fixture, &sql, LIMIT_BYTES),
        [vec!["20"; 2048], vec!["1000000"; 30]].concat()
    );
}

#[test]
fn repeated_arrays_arrive_in_small_batches() {
    let fixture = wide(1);
    let series = "generate_series(1, 1000) AS n";
    for sql in [
        format!("SELECT (SELECT items FROM wide) FROM {series}"),
        format!("SELECT ARRAY[{}] FROM {series}", list("3000000000", 2000)),
        format!("SELECT items FROM wide, {series}"),
        format!("SELECT items FROM wide JOIN {series} ON id < n"),
        format!("SELECT items FROM wide JOIN {series} ON id = n / 2000"),
        "SELECT items, unnest(ARRAY[1, 2, 3, 4, 5, 6, 7, 8, 9, 10]) FROM wide, generate_series(1, 100)".to_owned(),
    ] {
        let batches = fixture.run_with(&sql, limited(&fixture, LIMIT_BYTES)).unwrap().batches;
        assert_eq!(batches.iter().map(|batch| batch.num_rows()).sum::<usize>(), 1000, "{sql:.80}");
        let largest = batches.iter().map(|batch| batch.get_array_memory_size()).max().unwrap();
        assert!(largest <= LIMIT_BYTES / 2, "{sql:.80} has a batch of {largest} bytes");
    }
}

#[test]
fn wide_rows_fail_a_join_that_has_returned_rows_only_if_it_would_copy_them() {
    let sql =
        "SELECT id, k, items FROM generate_series(1, 1) AS n JOIN wide ON n = 1 + id / 100000";
    let with_last_row = |text_bytes, items| {
        let fixture = wide(0);
        (0..10_000).for_each(|id| push(&fixture, id, 1, 1));
        push(&fixture, 10_000, text_bytes, items);
        fixture
    };
    assert_eq!(
        rows(&with_last_row(100_000, 1), sql, LIMIT_BYTES).len(),
        10_001
    );
    let fixture = with_last_row(1, 10_000);
    assert_exceeds_limit(&fixture, sql);
    let aggregated = format!("SELECT sum(cardinality(items) + id * 0) FROM ({sql}) AS q");
    assert_eq!(rows(&fixture, &aggregated, LIMIT_BYTES), ["20000"]);
}

#[test]
fn equality_joins_spill_if_neither_side_fits_in_memory() {
    let fixture = Fixture::new(&[]);
    // Each side has 6 MB of keys, some of which are duplicates or NULL.
    let side = |first: usize| {
        let key = "CASE WHEN n % 100 > 0 THEN n / 2 || repeat('0', 400) END";
        format!(
            "(SELECT n, {key} AS k FROM generate_series({first}, {}) AS n)",
            first + 14_999
        )
    };
    let tables = format!(
        "WITH a AS {}, b AS {} SELECT count(*), sum(a.n)",
        side(1),
        side(5001)
    );
    for rest in [
        ", sum(b.n) FROM a JOIN b ON a.k = b.k",
        ", sum(b.n) FROM a LEFT JOIN b ON a.k = b.k AND a.n < b.n",
        ", sum(b.n) FROM a FULL JOIN b ON a.k = b.k AND a.n <> b.n",
        " FROM a WHERE NOT EXISTS (SELECT 1 FROM b WHERE a.k = b.k AND a.n < b.n)",
        " FROM a WHERE n < 10 OR EXISTS (SELECT 1 FROM b WHERE a.k = b.k)",
    ] {
        let sql = format!("{tables}{rest}");
        assert_eq!(rows(&fixture, &sql, 4 << 20), fixture.rows(&sql), "{rest}");
    }
    let explain = format!("EXPLAIN ANALYZE {tables} FROM a JOIN b ON a.k = b.k");
    assert!(
        rows(&fixture, &explain, 4 << 20)
            .concat()
            .contains("SortMergeJoin")
    );
    assert!(fixture.rows(&explain).concat().contains("HashJoin"));
}

#[test]
fn a_join_that_spills_compares_keys_as_a_hash_join_does() {
    let fixture = Fixture::new(&[]);
    let side = |zero: &str| {
        let key = format!(
            "CASE n WHEN 1 THEN '{zero}' WHEN 2 THEN 'NaN' WHEN 3 THEN NULL ELSE CAST(n AS text) END"
        );
        let columns = format!("CAST({key} AS float8) AS k, repeat(' ', 400 + n % 2) AS pad");
        format!("(SELECT {columns} FROM generate_series(1, 15000) AS n)")
    };
    let (a, b) = (side("0"), side("-0"));
    for operator in ["=", "IS NOT DISTINCT FROM"] {
        let sql = format!(
            "SELECT count(*), max(a.pad) = max(b.pad) FROM {a} AS a JOIN {b} AS b ON a.k {operator} b.k"
        );
        assert_eq!(
            rows(&fixture, &sql, 4 << 20),
            fixture.rows(&sql),
            "{operator}"
        );
    }
}
