//! Compares tables with a direct computation over random updates, across aborts and restarts.

use crate::planner::catalog::{Catalog, StatementOutcome};
use crate::planner::query::PersistentQuery;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use streams_dsl::{TestDriver, TestRecord};

/// The columns `g` and `v` of a row.
type InputRow = (Option<i64>, i64);

fn declare_sources() -> Catalog {
    let mut catalog = Catalog::new(|| 0);
    for (kind, name, key) in [
        ("STREAM", "s", "KEY"),
        ("STREAM", "u", "KEY"),
        ("TABLE", "t", "PRIMARY KEY"),
    ] {
        let with = format!("KAFKA_TOPIC = '{name}', FORMAT = 'JSON'");
        let declaration =
            format!("CREATE {kind} {name} (k INT {key}, g BIGINT, v BIGINT) WITH ({with})");
        catalog
            .execute(&declaration)
            .expect("the source should be declared");
    }
    catalog
}

fn start_query(catalog: &mut Catalog, statement: &str) -> Arc<PersistentQuery> {
    match catalog.execute(statement) {
        Ok(StatementOutcome::StartPersistentQuery(query)) => query,
        other => panic!("{statement}: {other:?}"),
    }
}

/// Returns the JSON value of a result whose value columns are `a`, `b` and `c`.
fn result_json(columns: [Option<i64>; 3]) -> String {
    let [a, b, c] = columns.map(|value| value.map_or("null".to_owned(), |value| value.to_string()));
    format!(r#"{{"A":{a},"B":{b},"C":{c}}}"#)
}

/// After each record, checks that the result holds the rows that `expected` computes from the rows of `s` and `t`.
fn check_table(select: &str, expected: impl Fn(&[InputRow], &[InputRow]) -> Vec<[Option<i64>; 3]>) {
    let query = start_query(
        &mut declare_sources(),
        &format!("CREATE TABLE m AS {select}"),
    );
    let mut driver = TestDriver::with_partitions(
        &query.topology("test").expect("the topology should build"),
        3,
    );
    driver.enable_record_cache();
    driver.abort_first_attempts();
    let (mut events, mut table) = (Vec::<InputRow>::new(), BTreeMap::<i64, InputRow>::new());
    let (mut result, mut seed) = (BTreeMap::<Option<Vec<u8>>, Option<Vec<u8>>>::new(), 1_u32);
    let mut random = |bound: u32| {
        seed = seed.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        i64::from((seed >> 16) % bound)
    };
    for step in 0..200 {
        let (key, row) = (
            random(8),
            (Some(random(4)).filter(|group| *group > 0), random(6)),
        );
        let (topic, is_deletion) = if random(4) == 0 {
            ("s", false)
        } else {
            ("t", random(3) == 0)
        };
        if topic == "s" {
            events.push(row);
        } else if is_deletion {
            table.remove(&key);
        } else {
            table.insert(key, row);
        }
        if query.topics().iter().any(|known| known == topic) {
            let value = serde_json::json!({ "g": row.0, "v": row.1 })
                .to_string()
                .into_bytes();
            let (key, value) = (
                Some(key.to_string().into_bytes()),
                (!is_deletion).then_some(value),
            );
            let record = TestRecord {
                key,
                value,
                ..TestRecord::default()
            };
            driver
                .pipe_record(topic, record)
                .expect("the record should be processed");
        }
        result.extend(
            driver
                .read_records("M")
                .into_iter()
                .map(|record| (record.key, record.value)),
        );
        let mut found: Vec<String> = result
            .values()
            .flatten()
            .map(|row| String::from_utf8_lossy(row).into())
            .collect();
        let rows: Vec<InputRow> = table.values().copied().collect();
        let mut wanted: Vec<String> = expected(&events, &rows)
            .into_iter()
            .map(result_json)
            .collect();
        found.sort();
        wanted.sort();
        assert_eq!(found, wanted, "after step {step}");
        if step % 40 == 39 {
            driver.restart().expect("the state should be restored");
        }
    }
}

/// Returns the values of each group, largest first.
fn sorted_groups(rows: &[InputRow]) -> BTreeMap<Option<i64>, Vec<i64>> {
    let mut groups = BTreeMap::<Option<i64>, Vec<i64>>::new();
    rows.iter()
        .for_each(|(group, value)| groups.entry(*group).or_default().push(*value));
    groups
        .values_mut()
        .for_each(|values| values.sort_by_key(|value| -value));
    groups
}

#[test]
fn indexed_aggregates_over_a_table_equal_the_batch_result() {
    check_table(
        "SELECT g, MIN(v) AS a, MAX(v) AS b, COUNT(DISTINCT v) AS c FROM t GROUP BY g HAVING COUNT(*) > 0",
        |_, rows| {
            let aggregate = |values: Vec<i64>| {
                let distinct = values.iter().collect::<BTreeSet<_>>().len();
                [
                    values.last().copied(),
                    values.first().copied(),
                    Some(distinct as i64),
                ]
            };

            let mut groups = sorted_groups(rows);
            groups.remove(&None);
            groups.into_values().map(aggregate).collect()
        },
    );
}

#[test]
fn top_n_of_a_stream_or_table_equals_the_batch_result() {
    for (source, limit) in [("s", 1), ("s", 3), ("t", 1), ("t", 2)] {
        let ranked = format!(
            "SELECT *, ROW_NUMBER() OVER (PARTITION BY g ORDER BY v DESC) AS rn FROM {source}"
        );
        let key = if limit == 1 { "g" } else { "g, rn" };
        let select = format!(
            "SELECT {key}, g + 0 AS a, v AS b, rn + 0 AS c FROM ({ranked}) WHERE rn <= {limit}"
        );
        check_table(&select, |events, rows| {
            let mut top = Vec::new();
            for (group, values) in sorted_groups(if source == "s" { events } else { rows }) {
                top.extend(
                    values
                        .into_iter()
                        .zip(1..=limit)
                        .map(|(value, rank)| [group, Some(value), Some(rank)]),
                );
            }
            top
        });
    }
}

/// Rows that tie in `ORDER BY` are equal here, so the batch result does not depend on their order.
#[test]
fn aggregates_over_frames_equal_the_batch_result() {
    for (source, preceding) in [("s", 0), ("s", 3), ("t", 1), ("t", 2)] {
        let sum =
            format!("SUM(v) OVER (PARTITION BY g ORDER BY v DESC ROWS {preceding} PRECEDING)");
        let max =
            "MAX(v) OVER (PARTITION BY g ORDER BY v DESC ROWS BETWEEN 2 PRECEDING AND CURRENT ROW)";
        let select =
            format!("SELECT g AS a, {sum} AS b, 10 * v + {max} AS c FROM {source} WHERE v <> 3");
        check_table(&select, |events, rows| {
            let mut results = Vec::new();
            for (group, mut values) in sorted_groups(if source == "s" { events } else { rows }) {
                values.retain(|value| *value != 3);
                for (at, value) in values.iter().enumerate() {
                    let sum = values[at.saturating_sub(preceding)..=at]
                        .iter()
                        .sum::<i64>();
                    results.push([
                        group,
                        Some(sum),
                        Some(10 * value + values[at.saturating_sub(2)]),
                    ]);
                }
            }
            results
        });
    }
}

/// The shape of Nexmark's q6: a frame over the first row of each group, whose updates move it within the partition.
#[test]
fn aggregate_over_a_ranking_equals_the_batch_result() {
    let ranked = "SELECT *, ROW_NUMBER() OVER (PARTITION BY g ORDER BY v DESC) AS rn FROM t";
    let sum = "SUM(v) OVER (ORDER BY v, g NULLS FIRST ROWS 1 PRECEDING)";
    check_table(
        &format!("SELECT g AS a, v AS b, {sum} AS c FROM ({ranked}) WHERE rn <= 1"),
        |_, rows| {
            let mut best: Vec<_> = sorted_groups(rows)
                .into_iter()
                .map(|(group, values)| (values[0], group))
                .collect();
            best.sort_unstable();
            let sum = |at: usize| {
                best[at.saturating_sub(1)..=at]
                    .iter()
                    .map(|(value, _)| value)
                    .sum::<i64>()
            };
            best.iter()
                .enumerate()
                .map(|(at, (value, group))| [*group, Some(*value), Some(sum(at))])
                .collect()
        },
    );
}

#[test]
fn row_in_the_middle_of_a_partition_updates_only_the_frames_that_reach_it() {
    let statement =
        "CREATE TABLE m AS SELECT v, SUM(v) OVER (ORDER BY v ROWS 2 PRECEDING) AS n FROM s";
    let topology = start_query(&mut declare_sources(), statement).topology("test");
    let mut driver = TestDriver::new(&topology.expect("the topology should build"));
    let mut insert = |value: i64| {
        let record = TestRecord {
            value: Some(format!(r#"{{"v":{value}}}"#).into_bytes()),
            ..TestRecord::default()
        };
        driver
            .pipe_record("s", record)
            .expect("the record should be processed");
        let values = driver
            .read_records("M")
            .into_iter()
            .filter_map(|record| record.value);
        values
            .map(|value| String::from_utf8_lossy(&value).into_owned())
            .collect::<Vec<_>>()
    };
    (0..20).for_each(|number| assert_eq!(insert(10 * number).len(), 1));
    assert_eq!(
        insert(25),
        [
            r#"{"V":25,"N":55}"#,
            r#"{"V":30,"N":75}"#,
            r#"{"V":40,"N":95}"#
        ]
    );
}

#[test]
fn explain_shows_frames_and_temporal_joins() {
    let statement = "EXPLAIN CREATE TABLE m AS \
        SELECT MAX(t.v) OVER (PARTITION BY s.g ORDER BY s.v DESC ROWS 2 PRECEDING) AS n \
        FROM s JOIN t FOR SYSTEM_TIME AS OF s.ROWTIME ON s.k = t.k WHERE s.v > t.v";
    let Ok(StatementOutcome::Done(text)) = declare_sources().execute(statement) else {
        panic!("{statement} failed")
    };
    let steps: Vec<&str> = text.lines().skip(1).take(3).map(str::trim).collect();
    let frame = "Aggregate over 2 preceding rows: MAX(T.V) AS frame 1 partition by [S.G] order by [S.V DESC] \
        where (S.V > T.V)";
    assert_eq!(
        steps,
        [
            "Project: frame 1 AS N",
            frame,
            "Inner join as of event time: S.K = T.K"
        ]
    );
}

#[test]
fn unbounded_outer_joins_equal_the_batch_result() {
    for (kind, keeps_left, keeps_right) in [
        ("LEFT", true, false),
        ("RIGHT", false, true),
        ("FULL", true, true),
    ] {
        let select = format!(
            "SELECT x.g AS a, x.v AS b, y.v AS c FROM s x {kind} JOIN s y ON x.g = y.g AND x.v < y.v"
        );
        check_table(&select, |events, _| {
            let is_match = |left: &InputRow, right: &InputRow| {
                left.0.is_some() && left.0 == right.0 && left.1 < right.1
            };
            let mut joined = Vec::new();
            for left in events {
                let matches: Vec<&InputRow> = events
                    .iter()
                    .filter(|right| is_match(left, right))
                    .collect();
                joined.extend(
                    matches
                        .iter()
                        .map(|right| [left.0, Some(left.1), Some(right.1)]),
                );
                joined.extend((keeps_left && matches.is_empty()).then_some([
                    left.0,
                    Some(left.1),
                    None,
                ]));
            }
            let unmatched = events
                .iter()
                .filter(|right| keeps_right && !events.iter().any(|left| is_match(left, right)));
            joined.extend(unmatched.map(|right| [None, None, Some(right.1)]));
            joined
        });
    }
}

#[test]
fn unbounded_join_result_has_the_later_timestamp_in_either_order_of_arrival() {
    let statement = "CREATE STREAM m AS SELECT s.v AS a, u.v AS b FROM s JOIN u ON s.g = u.g";
    for inputs in [[("s", 20), ("u", 10)], [("u", 10), ("s", 20)]] {
        let query = start_query(&mut declare_sources(), statement);
        let mut driver =
            TestDriver::new(&query.topology("test").expect("the topology should build"));
        for (topic, millis) in inputs {
            let (key, value) = (Some(b"1".to_vec()), Some(br#"{"g": 1, "v": 2}"#.to_vec()));
            let record = TestRecord {
                key,
                value,
                timestamp: types::Timestamp(millis),
                ..TestRecord::default()
            };
            driver
                .pipe_record(topic, record)
                .expect("the record should be processed");
        }
        let timestamps: Vec<i64> = driver
            .read_records("M")
            .iter()
            .map(|record| record.timestamp.0)
            .collect();
        assert_eq!(timestamps, [20], "{inputs:?}");
    }
}

#[test]
fn count_distinct_keeps_the_state_layout_that_it_was_stored_with() {
    let layout = |stored: Option<&str>| {
        let mut catalog = declare_sources();
        if let Some(stored) = stored {
            catalog.set_layout_version(crate::LayoutVersion::from_description(stored));
        }
        let query = start_query(
            &mut catalog,
            "CREATE TABLE o AS SELECT g, COUNT(DISTINCT v) AS n FROM s GROUP BY g",
        );
        query
            .describe_state_layout()
            .expect("the topology should build")
    };
    let (new, old) = (
        layout(None),
        layout(Some("groups by BIGINT: COUNT_DISTINCT(BIGINT)\n")),
    );
    assert!(new.contains("[values-1]"), "{new}");
    assert!(
        old.contains("[groups-1]") && !old.contains("values-"),
        "{old}"
    );
    assert_eq!(layout(Some(&new)), new);
}

#[test]
fn query_cannot_resume_from_groups_that_are_stored_differently() {
    let plan = |stored: Option<&str>| {
        let mut catalog = declare_sources();
        if let Some(stored) = stored {
            catalog.set_layout_version(crate::LayoutVersion::from_description(stored));
        }

        let statement = "CREATE TABLE o AS SELECT g, COUNT(DISTINCT v) AS n FROM s GROUP BY g";
        start_query(&mut catalog, statement)
    };

    let unindexed = plan(Some(""));
    assert!(!plan(None).can_resume_from(&unindexed));
    assert!(plan(Some("")).can_resume_from(&unindexed));
}

/// `CREATE OR REPLACE` can add a filter. Records that are still in a renamed repartition topic would be lost.
#[test]
fn filter_does_not_rename_the_topics_of_an_indexed_aggregation() {
    let topics = |filter: &str| {
        let statement = format!(
            "CREATE TABLE o AS SELECT g, COUNT(DISTINCT v) AS n FROM s {filter} GROUP BY g"
        );
        let topology = start_query(&mut declare_sources(), &statement).topology("app");
        topology
            .expect("the topology should build")
            .topics()
            .to_vec()
    };
    assert_eq!(topics(""), topics("WHERE v > 0"));
}

#[test]
fn explain_shows_predicates_and_columns() {
    let statement =
        "EXPLAIN CREATE TABLE o AS SELECT g, SUM(v) AS total FROM s WHERE v > g GROUP BY g";
    let Ok(StatementOutcome::Done(text)) = declare_sources().execute(statement) else {
        panic!("{statement} failed")
    };
    let steps: Vec<&str> = text.lines().skip(1).take(4).map(str::trim).collect();
    let expected = [
        "Project: G, SUM(V) AS TOTAL",
        "Aggregate: SUM(V) by [G]",
        "Filter: (V > G)",
        "Read S (topic s): G, V",
    ];
    assert_eq!(steps, expected);
}
