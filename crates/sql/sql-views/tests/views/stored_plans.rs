//! Views that an earlier build created must keep running.
//!
//! `testdata/stored_views.jsonl` holds plans and state as they were written. Never regenerate a line of it: if this
//! test fails, an upgrade would stop the views of users. Add a line when an operator or a function is added.

use crate::fixture::{Fixture, RandomChanges};
use serde_json::Value;
use std::sync::Arc;

const STORED_VIEWS: &str = include_str!("../../testdata/stored_views.jsonl");

fn stored_views() -> Vec<Value> {
    STORED_VIEWS
        .lines()
        .map(|line| serde_json::from_str(line).expect("each line should be JSON"))
        .collect()
}

fn restore(
    fixture: &mut Fixture,
    stored: &Value,
    plan: &str,
) -> Result<sql_planner::PersistentQuery, sql_planner::SqlError> {
    let statement = format!(
        "CREATE MATERIALIZED VIEW v AS {}",
        stored["select"]
            .as_str()
            .expect("a view should have a query")
    );

    fixture.catalog.restore_view(
        &statement,
        stored["declaration"]
            .as_str()
            .expect("a view should have a declaration"),
        plan,
    )
}

/// Returns a checksum of the keys and values that view `V` has written to its changelog. This is FNV-1a.
fn state_checksum(fixture: &mut Fixture) -> String {
    let mut checksum = 0xcbf2_9ce4_8422_2325_u64;

    for record in fixture.view("V").driver.read_records("app-state-changelog") {
        for byte in record.key.iter().chain(&record.value).flatten() {
            checksum = (checksum ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }
    format!("{checksum:016x}")
}

#[test]
fn stored_plan_runs_and_writes_the_same_state() {
    let views = stored_views();
    assert!(!views.is_empty());

    for stored in views {
        let select = stored["select"].as_str().unwrap();
        let mut fixture = Fixture::new();
        let query = restore(&mut fixture, &stored, &stored["plan"].to_string()).unwrap();

        fixture.start(Arc::new(query));
        RandomChanges(1).write(&mut fixture, 25);

        assert_eq!(
            fixture.select("SELECT * FROM v"),
            fixture.select(select),
            "{select}"
        );
        assert_eq!(state_checksum(&mut fixture), stored["state"], "{select}");
    }
}

/// The same query now has `double precision` columns, so its functions have other argument types than the stored ones.
#[test]
fn stored_percentiles_of_decimals_keep_their_types() {
    let stored: Value =
        serde_json::from_str(include_str!("../../testdata/stored_percentiles.json")).unwrap();
    let mut fixture = Fixture::new();
    let query = restore(&mut fixture, &stored, &stored["plan"].to_string()).unwrap();

    fixture.start(Arc::new(query));
    fixture.write("u", "1", Some(r#"{"g": 1, "d": 1.00}"#));
    fixture.write("u", "2", Some(r#"{"g": 1, "d": 2.00}"#));

    assert_eq!(fixture.select("SELECT * FROM v").rows, ["1|1.50|3.0"]);
}

#[test]
fn plan_of_a_later_version_is_refused() {
    let error = restore(&mut Fixture::new(), &stored_views()[0], r#"{"version": 2}"#).unwrap_err();

    assert!(error.message.contains("version 2"), "{error}");
}
