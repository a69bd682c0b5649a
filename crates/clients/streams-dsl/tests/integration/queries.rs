//! Tests of range and window queries on state stores.

use std::ops::{Bound, RangeInclusive};
use std::time::Duration;
use thalweg_streams_dsl::{
    Materialized, QueryError, SessionWindows, StreamsBuilder, TestDriver, TimeWindows, Topology,
};

const TEN_MS: Duration = Duration::from_millis(10);

fn driver(define: impl FnOnce(&StreamsBuilder)) -> TestDriver {
    let topology = Topology::build("app", define).expect("the topology should be valid");

    TestDriver::with_partitions(&topology, 3)
}

fn retained(retention_ms: u64) -> Materialized {
    Materialized::from("counts").with_retention(Duration::from_millis(retention_ms))
}

fn count_windows(builder: &StreamsBuilder, store: Materialized) {
    let clicks = builder.stream::<String, String>("clicks").group_by_key();
    let _counts = clicks
        .windowed_by(TimeWindows::of_size(TEN_MS))
        .count(store);
}

/// Sends a click of user `m` at each time, and clicks of users who sort before and after it.
fn click(driver: &mut TestDriver, times_ms: &[i64]) {
    for &time_ms in times_ms {
        for user in ["a", "b", "c", "m", "x", "y", "z", "mm"] {
            driver.pipe_input::<String, String>("clicks", user, "/home", time_ms);
        }
    }
}

/// Returns the start, end and count of the windows of user `m`, and whether there are more.
fn windows(
    driver: &TestDriver,
    times_ms: RangeInclusive<i64>,
    limit: usize,
) -> (Vec<(i64, i64, i64)>, bool) {
    let page = driver.windows::<String, i64>("counts", &"m".to_owned(), times_ms, limit);
    let page = page.expect("the store should have windows");

    let rows = page
        .rows
        .iter()
        .map(|(window, count)| (window.start.0, window.end.0, *count));
    (rows.collect(), page.has_more)
}

#[test]
fn range_query_merges_partitions_in_key_order() {
    let mut driver = driver(|builder| {
        let _local = builder.materialized_table::<i64, i64>("local", "local");
        let _global = builder.materialized_global_table::<i64, i64>("global", "global");
    });

    for store in ["local", "global"] {
        for key in (0..20_i64).rev() {
            driver.pipe_input::<i64, i64>(store, key, key * 10, 0);
        }
        driver.pipe_input::<i64, Option<i64>>(store, 5, None, 0);

        let page = driver.range::<i64, i64>(store, 3..9, 3).unwrap();
        assert_eq!(page.rows, [(3, 30), (4, 40), (6, 60)]);
        assert!(page.has_more);

        let rest = (Bound::Excluded(6), Bound::Excluded(9));
        let page = driver.range::<i64, i64>(store, rest, 2).unwrap();
        assert_eq!(page.rows, [(7, 70), (8, 80)]);
        assert!(!page.has_more);

        let page = driver.range::<i64, i64>(store, ..=1, usize::MAX).unwrap();
        assert_eq!(page.rows, [(0, 0), (1, 10)]);
    }
}

#[test]
fn window_query_returns_the_retained_windows_that_start_in_the_range() {
    let mut driver = driver(|builder| count_windows(builder, retained(1_000)));
    click(&mut driver, &[1, 2, 15, 500, 905]);

    let all = vec![(0, 10, 2), (10, 20, 1), (500, 510, 1), (900, 910, 1)];
    assert_eq!(
        windows(&driver, i64::MIN..=i64::MAX, 4),
        (all.clone(), false)
    );
    assert_eq!(windows(&driver, 0..=i64::MAX, 3), (all[..3].to_vec(), true));
    assert_eq!(windows(&driver, 1..=500, 9), (all[1..3].to_vec(), false));
    assert_eq!(windows(&driver, 11..=499, 9), (Vec::new(), false));
    assert_eq!(
        windows(&driver, i64::MAX..=i64::MAX, 9),
        (Vec::new(), false)
    );

    driver.restart().unwrap();
    assert_eq!(windows(&driver, 0..=i64::MAX, 9).0, all);

    // A retained window is still closed.
    click(&mut driver, &[905, 501, 1_200]);
    let later = [(500, 510, 1), (900, 910, 2), (1_200, 1_210, 1)];
    assert_eq!(windows(&driver, 0..=i64::MAX, 9).0, later);
}

#[test]
fn session_query_returns_the_sessions_that_overlap_the_range() {
    let mut driver = driver(|builder| {
        let clicks = builder.stream::<String, String>("clicks").group_by_key();
        let sessions = SessionWindows::of_inactivity_gap(TEN_MS);
        let _counts = clicks.windowed_by_session(sessions).count(retained(1_000));
    });
    click(&mut driver, &[0, 8, 100, 109, 118, 300]);

    assert_eq!(
        windows(&driver, 8..=100, 9),
        (vec![(0, 8, 2), (100, 118, 3)], false)
    );
    assert_eq!(windows(&driver, 105..=106, 9), (vec![(100, 118, 3)], false));
    assert_eq!(windows(&driver, 9..=300, 1), (vec![(100, 118, 3)], true));
    assert_eq!(windows(&driver, 9..=99, 9), (Vec::new(), false));
}

#[test]
fn query_of_the_wrong_store_or_type_fails() {
    let mut driver = driver(|builder| {
        count_windows(builder, "counts".into());
        let _names = builder.materialized_table::<String, String>("names", "names");
    });
    driver.pipe_input::<String, String>("names", "a", "Ada", 0);

    let range = |store| driver.range::<String, i64>(store, .., 1).unwrap_err();
    assert!(matches!(range("other"), QueryError::UnknownStore(_)));
    assert!(matches!(range("counts"), QueryError::NotKeyValue(_)));
    assert!(matches!(range("names"), QueryError::Type { .. }));

    let windows = driver.windows::<String, i64>("names", &"a".to_owned(), 0..=1, 1);
    assert!(matches!(windows, Err(QueryError::NotWindowed(_))));
}

#[test]
fn retention_must_fit_the_store() {
    let too_short = Topology::build("app", |builder| count_windows(builder, retained(9)));
    assert!(too_short.is_err_and(|error| error.0.contains("increase the retention")));

    let without_windows = Topology::build("app", |builder| {
        let _names = builder.materialized_table::<String, String>("names", retained(10));
    });
    assert!(without_windows.is_err_and(|error| error.0.contains("no windows")));
}

#[test]
fn retention_does_not_reopen_a_closed_session() {
    let counts = |store: Materialized| {
        let topology = Topology::build("app", |builder| {
            let clicks = builder.stream::<String, String>("clicks").group_by_key();
            let sessions = clicks.windowed_by_session(SessionWindows::of_inactivity_gap(TEN_MS));
            let counts = sessions.count(store).to_stream();
            counts.select_key(|_, _| Some(String::new())).to("counts");
        });

        let mut driver = TestDriver::new(&topology.unwrap());
        for (user, time_ms) in [("a", 0), ("b", 15), ("a", 8)] {
            driver.pipe_input::<String, String>("clicks", user, "/home", time_ms);
        }
        driver.read_records("counts")
    };

    assert_eq!(counts(retained(1_000)), counts("counts".into()));
}
