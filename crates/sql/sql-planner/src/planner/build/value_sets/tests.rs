use super::{BATCH_ENTRIES, EXPIRY};
use crate::{Catalog, PersistentQuery, StatementOutcome};
use std::collections::BTreeMap;
use std::sync::Arc;
use streams_dsl::{TestDriver, TestRecord};
use types::Timestamp;

const HOPPING: &str =
    "HOPPING (SIZE 30 MILLISECONDS, ADVANCE BY 10 MILLISECONDS, GRACE PERIOD 20 MILLISECONDS)";
const SESSION: &str = "SESSION (6 MILLISECONDS, GRACE PERIOD 25 MILLISECONDS)";
const SETS_CHANGELOG: &str = "test-sets-2-changelog";

/// Plans a query with the state layout `stored`, or as a new query.
fn plan(window: &str, emit: &str, stored: Option<&str>) -> Arc<PersistentQuery> {
    let mut catalog = Catalog::new(|| 0);
    let source =
        "CREATE STREAM s (k INT KEY, v BIGINT, w STRING) WITH (KAFKA_TOPIC = 's', FORMAT = 'JSON')";
    catalog
        .execute(source)
        .expect("the source should be declared");
    if let Some(stored) = stored {
        catalog.set_layout_version(crate::LayoutVersion::from_description(stored));
    }
    let columns = "k, COUNT(DISTINCT v) AS a, COUNT(v) AS b, COUNT(DISTINCT w) AS c";
    match catalog.execute(&format!(
        "CREATE TABLE o AS SELECT {columns} FROM s WINDOW {window} GROUP BY k {emit}"
    )) {
        Ok(StatementOutcome::StartPersistentQuery(query)) => query,
        other => panic!("{window}: {other:?}"),
    }
}

fn start(window: &str, emit: &str, stored: Option<&str>) -> TestDriver {
    TestDriver::new(
        &plan(window, emit, stored)
            .topology("test")
            .expect("the topology should build"),
    )
}

fn pipe(driver: &mut TestDriver, key: i64, (v, w): (Option<i64>, i64), millis: i64) {
    let value = serde_json::json!({ "v": v, "w": w.to_string() })
        .to_string()
        .into_bytes();
    let (key, value) = (Some(key.to_string().into_bytes()), Some(value));
    let record = TestRecord {
        key,
        value,
        timestamp: Timestamp(millis),
        ..TestRecord::default()
    };
    driver
        .pipe_record("s", record)
        .expect("the record should be processed");
}

/// Returns the bytes that were written to all changelogs since the last call.
fn changelog_bytes(driver: &mut TestDriver) -> usize {
    let topics = driver
        .topics_with_output()
        .into_iter()
        .filter(|topic| topic.ends_with("-changelog"));
    let records = topics.flat_map(|topic| driver.read_records(&topic));
    records
        .flat_map(|record| [record.key, record.value])
        .flatten()
        .map(|bytes| bytes.len())
        .sum()
}

/// The reference is the same query with the earlier layout, in which each window's state holds all of its values.
#[test]
fn results_equal_those_without_value_sets_for_unordered_and_late_records() {
    let no_grace = "SESSION (6 MILLISECONDS, GRACE PERIOD 0 MILLISECONDS)";
    for (window, emit) in [HOPPING, SESSION, no_grace]
        .into_iter()
        .flat_map(|one| [(one, ""), (one, "EMIT FINAL")])
    {
        let (mut driver, mut reference) =
            (start(window, emit, None), start(window, emit, Some("")));
        driver.abort_first_attempts();
        let (mut seed, mut results) = (1_u32, 0);
        let mut random = |bound: u32| {
            seed = seed.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            i64::from((seed >> 16) % bound)
        };
        for step in 0..800 {
            let (key, values) = (random(3), (Some(random(7)).filter(|v| *v > 0), random(12)));
            let millis = step + random(60);
            pipe(&mut driver, key, values, millis);
            pipe(&mut reference, key, values, millis);
            let expected = reference.read_records("O");
            assert_eq!(
                driver.read_records("O"),
                expected,
                "{window} {emit}, step {step}"
            );
            results += expected.len();
            if step % 100 == 99 {
                driver.restart().expect("the state should be restored");
                reference.restart().expect("the state should be restored");
            }
        }
        assert!(results > 20, "{window} {emit} has only {results} results");
    }
}

#[test]
fn bytes_written_for_a_record_do_not_depend_on_the_number_of_values() {
    for window in [HOPPING, SESSION] {
        let growth = |stored: Option<&str>| {
            let mut driver = start(window, "", stored);
            let mut write = |value: i64| {
                pipe(&mut driver, 1, (Some(value), value), 100);
                changelog_bytes(&mut driver)
            };
            let bytes: Vec<usize> = (1000..1400).map(&mut write).collect();
            bytes[399] - bytes[199]
        };
        assert_eq!(growth(None), 0, "{window}");
        assert!(growth(Some("")) > 200, "{window}");
    }
}

#[test]
fn merge_of_sessions_moves_only_the_values_of_the_smaller_one() {
    let large = 3 * BATCH_ENTRIES as i64;
    let small = BATCH_ENTRIES as i64 + 1;
    for (earlier, later) in [(large, small), (small, large)] {
        let mut driver = start(SESSION, "", None);
        (0..earlier).for_each(|value| pipe(&mut driver, 1, (Some(value), 0), 100));
        (0..later).for_each(|value| pipe(&mut driver, 1, (Some(value - 1), 0), 110));
        driver.read_records(SETS_CHANGELOG);
        pipe(&mut driver, 1, (None, 0), 105);
        let result = driver
            .read_records("O")
            .pop()
            .and_then(|record| record.value)
            .expect("there should be a result");
        let distinct = if earlier == large { large + 1 } else { large };
        assert_eq!(
            String::from_utf8_lossy(&result),
            format!(r#"{{"A":{distinct},"B":{},"C":1}}"#, large + small)
        );
        let writes = driver.read_records(SETS_CHANGELOG).len() as i64;
        assert!((small..small + 20).contains(&writes), "{writes} writes");
    }
}

#[test]
fn sets_of_closed_windows_are_deleted() {
    for (window, open_windows) in [(HOPPING, 3), (SESSION, 1)] {
        let mut driver = start(window, "", None);
        // There are more sets, and more values in one set, than fit into a batch.
        for number in 0..=BATCH_ENTRIES as i64 {
            pipe(&mut driver, number + 1, (Some(1), 1), 100);
            pipe(&mut driver, 0, (Some(number), 1), 100);
        }
        for millis in (100..200)
            .step_by(10)
            .flat_map(|millis| [millis + 10, millis + 5])
            .chain([1000, 1000])
        {
            pipe(&mut driver, 0, (Some(1), 1), millis);
        }
        let changes = driver.read_records(SETS_CHANGELOG).into_iter();
        let entries: BTreeMap<_, _> = changes
            .filter_map(|record| Some((record.key?, record.value)))
            .collect();
        let remaining = entries
            .iter()
            .filter(|(key, value)| key[0] >= EXPIRY && value.is_some())
            .count();
        // Each of the two counts has an expiry entry and one value.
        assert_eq!(remaining, open_windows * 4, "{window}");
    }
}

#[test]
fn stored_query_keeps_its_state_layout() {
    for window in [HOPPING, SESSION] {
        let layout = |query: &PersistentQuery| {
            query
                .describe_state_layout()
                .expect("the topology should build")
        };
        // A subquery can have a value index although the windows have no value sets.
        let old = plan(window, "", Some(crate::layout_version::VALUE_INDEX_LAYOUT));
        let new = plan(window, "", None);
        assert!(
            layout(&old).contains("[groups-1]") && !layout(&old).contains("sets"),
            "{}",
            layout(&old)
        );
        assert!(layout(&new).contains("sets-2"), "{}", layout(&new));
        assert_eq!(layout(&plan(window, "", Some(&layout(&new)))), layout(&new));
        assert!(!new.can_resume_from(&old));
        assert_ne!(new.id, old.id);
    }
}
