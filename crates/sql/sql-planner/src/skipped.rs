//! Support for reporting what a continuous query skips.
//!
//! The streams library counts skipped records. Failed expressions are counted here, per thread, because expressions are
//! evaluated inside closures that have no access to their task.

use crate::cast::format_double;
use crate::encoding::encode_base64;
use crate::value::{Row, Value};
use serde_json::Value as Json;
use std::cell::Cell;
use streams_dsl::{SkipCounters, SkipReason};

thread_local! {
    /// The number of expressions that have failed on this thread.
    static FAILED_EXPRESSIONS: Cell<u64> = const { Cell::new(0) };
}

/// Calls `run`, and adds the expressions that fail on this thread in the meantime to `counters`.
pub fn count_failed_expressions<T>(counters: &SkipCounters, run: impl FnOnce() -> T) -> T {
    let before = FAILED_EXPRESSIONS.get();
    let result = run();
    counters.add(
        SkipReason::FailedExpression,
        FAILED_EXPRESSIONS.get() - before,
    );
    result
}

pub(crate) fn report_failed_expression() {
    FAILED_EXPRESSIONS.set(FAILED_EXPRESSIONS.get() + 1);
}

/// Encodes a row as a JSON array.
pub(crate) fn row_to_json(row: &Row) -> Vec<u8> {
    Json::Array(row.0.iter().map(value_to_json).collect())
        .to_string()
        .into_bytes()
}

fn value_to_json(value: &Value) -> Json {
    match value {
        Value::Null => Json::Null,
        Value::Boolean(value) => Json::from(*value),
        Value::Int(number) | Value::Date(number) | Value::Time(number) => Json::from(*number),
        Value::BigInt(number) | Value::Timestamp(number) => Json::from(*number),
        Value::Double(number) if number.is_finite() => Json::from(*number),
        Value::Double(number) => Json::from(format_double(*number)),
        Value::Decimal(number) => Json::from(number.to_string()),
        Value::Text(text) => Json::from(&**text),
        Value::Bytes(bytes) => Json::from(encode_base64(bytes)),
        Value::Array(items) | Value::Struct(items) => items.iter().map(value_to_json).collect(),
        Value::Map(pairs) => pairs
            .iter()
            .map(|(key, value)| Json::Array(vec![value_to_json(key), value_to_json(value)]))
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    use crate::{Catalog, Headers, LocalQueryRunner, SourceRecord, StatementOutcome};

    /// Runs a push query over records with these timestamps and values. Returns its skip counts as text.
    fn run_push_query(select: &str, records: &[(i64, &str)]) -> Result<String, String> {
        let mut catalog = Catalog::new(|| 0);
        let create =
            "CREATE STREAM s (g STRING, n INT) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON')";
        catalog
            .execute(create)
            .expect("the stream should be declared");
        let Ok(StatementOutcome::RunTransientQuery(query)) = catalog.execute(select) else {
            panic!("{select} should be a push query")
        };
        let mut runner = LocalQueryRunner::new(&query).expect("the topology should build");
        let topic = runner
            .topic_index("s")
            .expect("the query should read the topic");
        for (offset, &(timestamp, value)) in (0..).zip(records) {
            let (value, headers) = (Some(value.as_bytes()), Headers::NONE);
            let record = SourceRecord {
                partition: 0,
                offset,
                timestamp,
                key: None,
                value,
                headers,
            };
            runner
                .process_event(topic, &record, &mut drop)
                .map_err(|error| error.to_string())?;
        }
        Ok(query.skipped().to_string())
    }

    #[test]
    fn skipped_records_are_counted_by_reason() {
        let select = "SELECT g, SUM(10 / n) AS total FROM s \
                      WINDOW HOPPING (SIZE 2 SECONDS, ADVANCE BY 1 SECOND, GRACE PERIOD 0 SECONDS) \
                      GROUP BY g EMIT CHANGES";
        let records = [
            (60_000, r#"{"g": "a", "n": 1}"#),
            (60_000, "garbage"),
            (60_000, r#"{"n": 1}"#),
            (60_000, r#"{"n": 2}"#),
            (10_000, r#"{"g": "a", "n": 1}"#),
        ];
        assert_eq!(
            run_push_query(select, &records).as_deref(),
            Ok("unreadable=1 late=1 null_key=2")
        );
    }

    #[test]
    fn null_keys_of_unbounded_joins_and_indexed_table_aggregates_are_counted() {
        let join = "SELECT a.g FROM s a JOIN s b ON a.n = b.n EMIT CHANGES";
        let groups = "SELECT m, MIN(c) AS fewest FROM (SELECT g, MAX(n) AS m, COUNT(*) AS c FROM s GROUP BY g) x \
                      GROUP BY m EMIT CHANGES";
        for select in [join, groups] {
            assert_eq!(
                run_push_query(select, &[(0, r#"{"g": "a"}"#)]).as_deref(),
                Ok("null_key=1"),
                "{select}"
            );
        }
    }

    #[test]
    fn failed_expressions_are_counted_but_null_arguments_are_not() {
        let select = "SELECT 10 / n AS a, CAST(g AS INT) AS b, PARSE_DATE(g, 'yyyy-MM-dd') AS c FROM s EMIT CHANGES";
        assert_eq!(
            run_push_query(select, &[(0, r#"{"g": "x", "n": 0}"#)]).as_deref(),
            Ok("failed_expression=3")
        );
        assert_eq!(run_push_query(select, &[(0, "{}")]).as_deref(), Ok("none"));
    }

    #[test]
    fn oversized_result_row_fails_the_query() {
        let columns: Vec<String> = (0..100).map(|at| format!("g AS g{at}")).collect();
        let select = format!("SELECT {} FROM s EMIT CHANGES", columns.join(", "));
        let record = format!(r#"{{"g": "{}"}}"#, "a".repeat(1 << 20));
        assert!(
            run_push_query(&select, &[(0, &record)])
                .is_err_and(|error| error.contains("larger than 64 MiB"))
        );
    }
}
