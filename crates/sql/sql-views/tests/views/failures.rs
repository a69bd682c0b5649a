//! Statements that are refused, and rows that are rejected.

use crate::fixture::Fixture;

#[test]
fn view_that_could_differ_from_its_query_is_refused() {
    let mut fixture = Fixture::new();

    for (rest, reason) in [
        ("v AS SELECT id, random() FROM t", "random()"),
        ("v AS SELECT id, now() FROM t", "now() in this place"),
        (
            "v AS SELECT id FROM t WHERE at > now() OR n = 1",
            "now() in this place",
        ),
        ("v AS SELECT 1", "reads no stream or table"),
        (
            "v AS SELECT count(*) FROM e WINDOW TUMBLING (SIZE 1 HOUR, GRACE PERIOD 1 HOUR)",
            "GRACE PERIOD",
        ),
        (
            "v AS SELECT count(*) FROM e WINDOW TUMBLING (SIZE 1 HOUR, RETENTION 2 HOURS)",
            "RETENTION",
        ),
        (
            "v AS WITH RECURSIVE r AS (SELECT id FROM t UNION SELECT id + 1 FROM r WHERE id < 3) TABLE r",
            "recursive",
        ),
        (
            "v WITH (TIMESTAMP = 'at') AS SELECT id, at FROM t",
            "TIMESTAMP does not apply",
        ),
        (
            "v WITH (VALUE_FORMAT = 'KAFKA') AS SELECT n FROM e",
            "cannot tell NULL",
        ),
        (
            "v WITH (KAFKA_TOPIC = 'e') AS SELECT n FROM e",
            "which it reads",
        ),
        (
            "v WITH (KEY_FORMAT = 'DELIMITED') AS SELECT s, count(*) FROM e GROUP BY s",
            "cannot tell NULL",
        ),
        ("other.v AS SELECT n FROM e", "schema other does not exist"),
        ("\"t\" AS SELECT n FROM e", "already exists"),
    ] {
        let error = fixture.try_create(rest).expect_err(rest);
        assert!(error.message.contains(reason), "{rest}: {error}");
    }
}

#[test]
fn only_its_query_changes_a_view() {
    let mut fixture = Fixture::new();
    fixture.create("thalweg.public.v (k) AS (SELECT id, n FROM public.t) WITH DATA");

    for statement in [
        "INSERT INTO v VALUES (1, 2)",
        "ALTER TABLE v ADD COLUMN more INT",
        "CREATE OR REPLACE TABLE v AS SELECT id AS k, n FROM t",
        "CREATE OR REPLACE MATERIALIZED VIEW v AS SELECT id AS k, n FROM t WHERE n > 1",
    ] {
        let error = fixture.catalog.execute(statement).expect_err(statement);
        assert!(
            error.message.contains("materialized view"),
            "{statement}: {error}"
        );
    }
}

#[test]
fn bad_row_is_rejected_alone_and_returns_when_it_is_corrected() {
    let mut fixture = Fixture::new();
    fixture.create("v AS SELECT t.id, 10 / (t.n - u.g) AS q FROM t, u");
    for key in 0..5 {
        fixture.write("t", &key.to_string(), Some(&format!(r#"{{"n": {key}}}"#)));
    }

    // This record is paired with all five rows in one batch.
    fixture.write("u", "1", Some(r#"{"g": 2}"#));
    assert_eq!(
        fixture.select("SELECT * FROM v").rows,
        ["0|-5", "1|-10", "3|10", "4|5"]
    );

    fixture.write("t", "2", Some(r#"{"n": 12}"#));
    assert_eq!(fixture.select("SELECT q FROM v WHERE id = 2").rows, ["1"]);

    let rejected = fixture.view("V").driver.read_rejected_rows();
    assert_eq!(rejected.len(), 1, "{rejected:?}");
    assert!(rejected[0].reason.ends_with("22012"), "{rejected:?}");
}

#[test]
fn bad_event_is_reported_with_the_position_of_its_record() {
    let mut fixture = Fixture::new();
    fixture.create("v AS SELECT s::int FROM e");

    for row in [r#"{"s": "1"}"#, r#"{"s": "secret"}"#] {
        fixture.write("e", "0", Some(row));
    }

    let rejected = fixture.view("V").driver.read_rejected_rows().remove(0);
    assert_eq!((&rejected.topic[..], rejected.offset.0), ("e", 1));
    assert!(
        !rejected.reason.contains("secret")
            && String::from_utf8(rejected.value)
                .unwrap()
                .contains("secret")
    );
}

#[test]
fn row_that_is_too_large_for_a_record_replaces_the_previous_one_with_none() {
    let mut fixture = Fixture::new();
    fixture.create("v AS SELECT id, repeat('x', n) FROM t");

    for row in [r#"{"n": 1}"#, r#"{"n": 1000000}"#] {
        fixture.write("t", "1", Some(row));
    }

    assert_eq!(fixture.select("SELECT count(*) FROM v").rows, ["0"]);
    assert_eq!(fixture.view("V").driver.read_rejected_rows().len(), 1);
}

#[test]
fn row_that_is_too_large_for_the_state_is_rejected() {
    let mut fixture = Fixture::new();
    fixture.create("v AS SELECT count(DISTINCT repeat('x', n)) FROM t");

    fixture.write("t", "1", Some(r#"{"n": 1}"#));
    fixture.write("t", "2", Some(r#"{"n": 9000000}"#));

    assert_eq!(fixture.select("SELECT * FROM v").rows, ["1"]);
    assert_eq!(fixture.view("V").driver.read_rejected_rows().len(), 1);
}

#[test]
fn rows_are_left_out_while_their_scalar_subquery_has_several_rows() {
    let mut fixture = Fixture::new();
    fixture.create("v AS SELECT id, (SELECT g FROM u) FROM t");
    fixture.write("t", "1", Some("{}"));

    for key in ["1", "2"] {
        fixture.write("u", key, Some(r#"{"g": 7}"#));
    }
    assert_eq!(fixture.select("SELECT count(*) FROM v").rows, ["0"]);

    fixture.write("u", "2", None);
    assert_eq!(fixture.select("SELECT * FROM v").rows, ["1|7"]);
}

#[test]
fn moving_aggregate_fails_only_for_the_frames_that_overflow() {
    let mut fixture = Fixture::new();
    fixture.create(
        "v AS SELECT id, sum(s::numeric(38, 0)) OVER (ORDER BY id ROWS 1 PRECEDING) FROM t",
    );
    let row_with = |digits: &str| format!(r#"{{"s": "{digits}"}}"#);
    let large = "9".repeat(38);

    for (key, digits) in [
        ("1", "0"),
        ("2", &large),
        ("3", &large),
        ("4", "0"),
        ("5", "1"),
    ] {
        fixture.write("t", key, Some(&row_with(digits)));
    }
    assert_eq!(
        fixture.select("SELECT id FROM v").rows,
        ["1", "2", "4", "5"]
    );

    fixture.write("t", "2", Some(&row_with("0")));
    assert_eq!(fixture.select("SELECT count(*) FROM v").rows, ["5"]);
}
