//! The one rule of views: at rest, a view has the rows, types and column names of its query.

use crate::fixture::{Fixture, RandomChanges};

/// Compares each view with its query: without records, after changes, and after a restart and more changes.
fn assert_views_equal_queries(queries: &[&str]) {
    let mut fixture = Fixture::new();
    for (number, query) in queries.iter().enumerate() {
        fixture.create(&format!("v{number} AS {query}"));
    }

    let mut changes = RandomChanges(queries.len() as u64);
    for change_count in [0, 30, 30] {
        fixture.restart();
        changes.write(&mut fixture, change_count);

        for (number, query) in queries.iter().enumerate() {
            assert_eq!(
                fixture.select(&format!("SELECT * FROM v{number}")),
                fixture.select(query),
                "{query}"
            );
        }
    }
}

#[test]
fn columns_keep_their_order_names_and_types() {
    assert_views_equal_queries(&[
        "SELECT n AS \"Mixed\", id, n + 1, n + 2, NULL AS nothing, rowtime, x / 0.5 AS half FROM t",
        "SELECT at + INTERVAL '1 second' / 3 AS late, at - TIMESTAMPTZ '1970-01-01' AS age, at::timestamp, \
         n::smallint, ARRAY[at] AS times, CASE WHEN n = 1 THEN 'NaN'::float8 ELSE '-Infinity' END AS odd FROM t",
        "SELECT g, unnest(tags) AS tag FROM e UNION ALL SELECT n, s FROM e",
        "SELECT g FROM t WHERE false",
    ]);
}

#[test]
fn joins_follow_changes_of_both_sides() {
    assert_views_equal_queries(&[
        "SELECT e.n, v.*, t.s FROM e LEFT JOIN t FOR SYSTEM_TIME AS OF e.rowtime AS v ON e.g = v.id JOIN t ON t.id = 1",
        "SELECT t.id, u.d FROM t JOIN u FOR SYSTEM_TIME AS OF t.at USING (id)",
        "SELECT t.n, u.d FROM t FULL JOIN u ON t.g = u.g AND t.id < u.id",
        "SELECT e.s, u.id FROM u RIGHT JOIN e ON e.g = u.g",
        "SELECT a.n, b.s FROM e a JOIN e b ON a.g = b.n",
        "SELECT g, n FROM t EXCEPT ALL SELECT g, n FROM e",
    ]);
}

#[test]
fn subqueries_follow_three_valued_logic() {
    assert_views_equal_queries(&[
        "SELECT id FROM t WHERE n NOT IN (SELECT g FROM u WHERE d > 2)",
        "SELECT id FROM t WHERE n NOT IN (SELECT g FROM u WHERE u.id > t.id) OR x > 1",
        "SELECT id, (SELECT count(*) FROM e WHERE e.g = t.g) FROM t WHERE n >= (SELECT avg(n) FROM e)",
    ]);
}

#[test]
fn aggregates_follow_updates_and_deletions() {
    assert_views_equal_queries(&[
        "SELECT g, count(*), sum(x), avg(n), min(s), max(at), count(DISTINCT n), sum(n) FILTER (WHERE x > 0), \
         round(stddev(x)::numeric, 6), string_agg(s, ',' ORDER BY id), bool_or(n > 0) FROM t GROUP BY g",
        "SELECT g, s, count(*), max(n), count(DISTINCT n), grouping(g) FROM e GROUP BY ROLLUP (g, s)",
        "SELECT sum(d), 100.0 * sum(g) / sum(d) FROM u",
        "SELECT g, windowstart, count(*) FROM e WINDOW HOPPING (SIZE 9 SECONDS, ADVANCE BY 3 SECONDS) GROUP BY g",
    ]);
}

#[test]
fn ordered_results_follow_changes() {
    assert_views_equal_queries(&[
        "SELECT id, s FROM t ORDER BY s DESC, id LIMIT 3 OFFSET 1",
        "SELECT * FROM (SELECT g, n, row_number() OVER (PARTITION BY g ORDER BY n) AS r FROM e) q WHERE r <= 2",
        "SELECT id, rank() OVER (ORDER BY n), sum(x) OVER (PARTITION BY g ORDER BY id ROWS 1 PRECEDING) FROM t",
        "SELECT lag(n, 2) OVER w, sum(n / 4::float8) OVER w, max(s) OVER w FROM e \
         WINDOW w AS (ORDER BY rowtime ROWS BETWEEN 1 PRECEDING AND 1 FOLLOWING)",
        "SELECT sum(n) OVER (ORDER BY id ROWS 2 PRECEDING) AS a, \
         sum(n) OVER (ORDER BY id ROWS BETWEEN CURRENT ROW AND 2 FOLLOWING) AS b FROM t",
        "SELECT DISTINCT ON (g) g, id FROM t ORDER BY g, n DESC, id",
        "SELECT g, windowend, count(*) FROM e WINDOW SESSION (4 SECONDS) GROUP BY g",
    ]);
}

#[test]
fn view_can_read_another_view() {
    assert_views_equal_queries(&[
        "SELECT at + INTERVAL '1 second' / 3 AS late, count(*) AS n FROM t GROUP BY 1",
        "WITH unused AS (SELECT * FROM u) SELECT named_struct('a', id, 'A', n) FROM t",
        "SELECT n, max(late) FROM v0 GROUP BY n",
    ]);
}

#[test]
fn float_sum_forgets_a_corrected_outlier() {
    let mut fixture = Fixture::new();
    fixture.create("v AS SELECT sum(x) FROM t");

    for (key, row) in [
        ("1", r#"{"x": 20}"#),
        ("2", r#"{"x": 3.4e38}"#),
        ("2", r#"{"x": 22}"#),
    ] {
        fixture.write("t", key, Some(row));
    }

    assert_eq!(fixture.select("SELECT * FROM v").rows, ["42.0"]);
}

#[test]
fn rows_enter_and_expire_with_the_clock() {
    let mut fixture = Fixture::new();
    fixture
        .create("v AS SELECT id FROM t WHERE at BETWEEN now() - INTERVAL '10 seconds' AND now()");
    for (key, at_ms) in [("1", 0), ("2", 5_000), ("3", 30_000), ("4", 6_000)] {
        fixture.write("t", key, Some(&format!(r#"{{"at": {at_ms}}}"#)));
    }

    let rows_after = |fixture: &mut Fixture, seconds: u64| {
        fixture
            .view("V")
            .driver
            .advance_wall_clock(std::time::Duration::from_secs(seconds))
            .unwrap();
        fixture.restart();
        fixture.select("SELECT * FROM v").rows
    };
    assert_eq!(rows_after(&mut fixture, 0), ["1"]);
    assert_eq!(rows_after(&mut fixture, 10), ["1", "2", "4"]);

    fixture.write("t", "4", None);
    assert_eq!(rows_after(&mut fixture, 1), ["2"]);

    // The row has expired before it is deleted.
    fixture.write("t", "1", None);
    assert_eq!(rows_after(&mut fixture, 19), ["3"]);
}

#[test]
fn rows_that_expire_together_leave_in_several_batches() {
    let mut fixture = Fixture::new();
    fixture.create("v AS SELECT count(s) FROM e WHERE to_timestamp(n) >= now()");

    let wide_text = "x".repeat(7_000_000);
    for index in 0..6 {
        let row = format!(r#"{{"s": "{index}{wide_text}", "n": 0}}"#);
        fixture.write("e", "0", Some(&row));
    }

    for remaining in ["1", "0"] {
        let driver = &mut fixture.view("V").driver;
        driver
            .advance_wall_clock(std::time::Duration::from_secs(1))
            .unwrap();
        fixture.collect_results();

        assert_eq!(fixture.select("SELECT * FROM v").rows, [remaining]);
    }
}

#[test]
fn temporal_join_uses_the_version_that_was_valid_at_the_event() {
    const QUERY: &str =
        "SELECT e.n, t.s FROM e LEFT JOIN t FOR SYSTEM_TIME AS OF e.ROWTIME ON e.g = t.id";
    let mut fixture = Fixture::new();
    fixture.create(&format!("v AS {QUERY}"));

    let versions = [
        Some(r#"{"s": "a"}"#),
        Some(r#"{"s": "b"}"#),
        None,
        Some(r#"{"s": "c"}"#),
    ];
    for (index, version) in versions.into_iter().enumerate() {
        fixture.write("e", "0", Some(&format!(r#"{{"g": 1, "n": {index}}}"#)));
        fixture.write("t", "1", version);
    }

    for query in [QUERY, "SELECT * FROM v"] {
        assert_eq!(
            fixture.select(query).rows,
            ["0|NULL", "1|a", "2|b", "3|NULL"]
        );
    }
}
