//! Runs the test cases in `testdata`. Each test case has SQL statements, input records and expected output.
//!
//! A test case starts with `# name`, followed by its statements. Other lines have these meanings:
//!
//! - `< topic key value` is an input record.
//! - `> topic key value` is a record that a query must write.
//! - `? row` is the next expected row of the preceding `SELECT .. EMIT CHANGES`. If the result is a table, these lines
//!   hold the last row of each key, in any order.
//! - `! text` means that the preceding statement must fail with an error that contains `text`.
//! - `= subject AVRO text` registers a schema. The type can also be `JSON` or `PROTOBUF`. Schema IDs start at 1.
//! - `: name columns` asserts the columns of a stream or table.
//!
//! Keys and values are written as JSON, and a key must not contain spaces. A trailing `@1000` sets the record
//! timestamp.

use std::collections::BTreeMap;
use std::sync::Arc;
use streams_dsl::{TaskError, TestDriver, TestRecord};
use thalweg_sql_planner::{
    Catalog, DecodeError, KeyWindowType, LayoutVersion, PersistentQuery, RecordDecoder,
    SampleRecord, SchemaToRegister, StatementOutcome, TestRegistry, TransientQuery,
};

/// A record in a test case: topic, key, value and timestamp.
#[derive(Clone, Debug, PartialEq)]
struct CaseRecord(String, String, String, i64);

impl CaseRecord {
    fn parse(text: &str) -> CaseRecord {
        let (text, time) = match text.rsplit_once(" @") {
            Some((text, time)) => (
                text,
                time.parse().expect("the timestamp should be a number"),
            ),
            None => (text, 0),
        };
        let mut parts = text.trim().splitn(3, ' ');
        let mut part = || {
            parts
                .next()
                .expect("a record should have a topic, a key and a value")
                .trim()
                .to_owned()
        };
        CaseRecord(part(), part(), part(), time)
    }
}

#[derive(Default)]
struct Case {
    queries: Vec<Arc<PersistentQuery>>,
    transient_query: Option<Arc<TransientQuery>>,
    input: Vec<CaseRecord>,
    expected: Vec<CaseRecord>,
    rows: Vec<String>,
}

fn json_or_null(text: Option<String>) -> String {
    text.unwrap_or_else(|| "null".to_owned())
}

fn register_schema(registry: &TestRegistry, line: &str) {
    let mut parts = line.splitn(3, ' ').map(str::to_owned);
    let mut part = || {
        parts
            .next()
            .expect("a schema should have a subject, a format and a definition")
    };
    let (subject, kind) = (
        part(),
        schema_formats::SchemaType::from_name(&part()).expect("the schema format should be known"),
    );
    registry
        .register(
            &SchemaToRegister {
                subject,
                kind,
                text: part(),
            },
            None,
        )
        .expect("the schema should register");
}

impl Case {
    /// Runs one test case. `text` is the body of the test case, without its `# name` line.
    fn run(name: &str, text: &str) {
        let registry = Arc::new(TestRegistry::default());
        let mut catalog = Catalog::new(|| 0).with_schema_lookup(registry.clone());
        let (mut case, mut statement, mut rejection) =
            (Case::default(), String::new(), None::<String>);
        for line in text.lines().chain([""]) {
            match line.split_at_checked(2) {
                Some(("< ", rest)) => case.input.push(CaseRecord::parse(rest)),
                Some(("> ", rest)) => case.expected.push(CaseRecord::parse(rest)),
                Some(("? ", rest)) => case.rows.push(rest.to_owned()),
                Some(("= ", rest)) => register_schema(&registry, rest),
                Some((": ", rest)) => {
                    let (source, columns) = rest
                        .split_once(' ')
                        .expect("the line should have a name and columns");
                    assert_eq!(
                        catalog
                            .source(source)
                            .map(|source| source.format_columns())
                            .as_deref(),
                        Some(columns),
                        "{name}"
                    );
                }
                Some(("! ", rest)) => {
                    let found = rejection.take().unwrap_or_else(|| {
                        panic!("{name}: expected error {rest:?}, but the statement succeeded")
                    });
                    assert!(
                        found.contains(rest),
                        "{name}: {found:?} does not contain {rest:?}"
                    );
                }
                _ => statement = format!("{statement}{line}\n"),
            }
            if statement.trim_end().ends_with(';') {
                assert_eq!(rejection, None, "{name}: refused");
                match catalog.execute(&statement) {
                    Ok(StatementOutcome::StartPersistentQuery(query)) => case.queries.push(query),
                    Ok(StatementOutcome::RunTransientQuery(transient)) => {
                        case.transient_query = Some(transient)
                    }
                    Ok(_) => {}
                    Err(error) => {
                        rejection = Some(error.with_statement_text(&statement).to_string())
                    }
                }
                catalog.sources().for_each(|source| {
                    registry
                        .register_if_absent(source)
                        .expect("the schema should register")
                });
                statement.clear();
            }
        }
        assert_eq!(rejection, None, "{name}: refused");
        case.check(name, &catalog);
    }

    fn check(self, name: &str, catalog: &Catalog) {
        for source in catalog.sources() {
            let declaration = source.to_create_statement();
            let mut again =
                Catalog::new(|| 0).with_schema_lookup(Arc::new(TestRegistry::default()));
            again.restore(&declaration).unwrap_or_else(|reason| {
                panic!("{name}: {}", reason.with_statement_text(&declaration))
            });
            let again = again.source(&source.name).map(|again| format!("{again:?}"));
            assert_eq!(again, Some(format!("{source:?}")), "{name}: {declaration}");
        }
        let source = |topic: &str| {
            let found = catalog.sources().find(|source| source.topic == topic);
            found.unwrap_or_else(|| panic!("{name}: no stream or table uses topic {topic}"))
        };
        let record = |CaseRecord(topic, key, value, time): &CaseRecord| TestRecord {
            key: source(topic).key_from_json(key).filter(|_| key != "null"),
            value: source(topic)
                .value_from_json(value)
                .filter(|_| value != "null"),
            timestamp: types::Timestamp(*time),
            ..TestRecord::default()
        };
        // A query's input includes both the case's input records and the records that earlier queries wrote.
        let mut topics: Vec<(String, TestRecord)> = self
            .input
            .iter()
            .map(|line| (line.0.clone(), record(line)))
            .collect();
        let mut written: BTreeMap<String, Vec<CaseRecord>> = BTreeMap::new();
        for query in &self.queries {
            let (into, mut produced) = (&query.into, Vec::new());
            let mut driver =
                TestDriver::new(&query.topology("case").expect("the topology should build"));
            for (topic, record) in topics
                .iter()
                .filter(|(topic, _)| query.topics().contains(topic))
            {
                driver
                    .pipe_record(topic, record.clone())
                    .expect("the query should process the record");
                produced.extend(driver.read_records(&into.topic));
            }
            for record in produced {
                // Strip the window suffix from the key.
                let window = match into.windowing() {
                    Some(KeyWindowType::Session) => 16,
                    Some(KeyWindowType::Time(_)) => 8,
                    None => 0,
                };
                let key = record.key.as_deref().map(|key| &key[..key.len() - window]);
                let key = json_or_null(key.and_then(|key| into.key_to_json(key)));
                let value = json_or_null(
                    record
                        .value
                        .as_deref()
                        .and_then(|value| into.value_to_json(value)),
                );
                let line = CaseRecord(into.topic.clone(), key, value, record.timestamp.0);
                written.entry(into.topic.clone()).or_default().push(line);
                topics.push((into.topic.clone(), record));
            }
        }
        let mut expected: BTreeMap<String, Vec<CaseRecord>> = BTreeMap::new();
        self.expected
            .into_iter()
            .for_each(|line| expected.entry(line.0.clone()).or_default().push(line));
        written.retain(|topic, _| expected.contains_key(topic));
        assert_eq!(written, expected, "{name}");
        if let Some(transient) = self.transient_query {
            let (mut found, mut expected) = (formatted_result_rows(&transient, &topics), self.rows);
            if transient.is_table() {
                found.sort();
                expected.sort();
            }
            assert_eq!(found, expected, "{name}");
        }
    }
}

fn formatted_result_rows(
    transient: &TransientQuery,
    topics: &[(String, TestRecord)],
) -> Vec<String> {
    let format_row = |row: Vec<thalweg_sql_planner::Value>| {
        let cells = transient
            .columns
            .iter()
            .zip(&row)
            .map(|((_, ty), value)| thalweg_sql_planner::to_json(value, ty));
        cells.collect::<Vec<_>>().join(" ")
    };
    run_transient_query(transient, topics)
        .into_iter()
        .map(format_row)
        .collect()
}

fn run_transient_query(
    transient: &TransientQuery,
    topics: &[(String, TestRecord)],
) -> Vec<Vec<thalweg_sql_planner::Value>> {
    let mut driver = TestDriver::new(&transient.topology().expect("the topology should build"));
    for (topic, record) in topics
        .iter()
        .filter(|(topic, _)| transient.topics().contains(topic))
    {
        driver
            .pipe_record(topic, record.clone())
            .expect("the query should process the record");
    }
    let found = driver
        .read_records(TransientQuery::OUTPUT_TOPIC)
        .into_iter();
    let found = found.filter_map(
        |TestRecord {
             key,
             value,
             timestamp,
             ..
         }| {
            transient.decode_output_record(
                TransientQuery::OUTPUT_TOPIC,
                key.as_deref(),
                value.as_deref(),
                timestamp,
            )
        },
    );
    let rows = found.filter_map(|update| Some((update.key, update.row?.0)));
    match transient.is_table() {
        true => rows.collect::<BTreeMap<_, _>>().into_values().collect(),
        false => rows.map(|(_, row)| row).collect(),
    }
}

#[test]
fn testdata_cases_produce_expected_output() {
    let files = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/testdata"))
        .expect("the testdata directory should exist");
    let (mut count, mut failed) = (0, Vec::new());
    for file in files.map(|file| {
        file.expect("the testdata directory should be readable")
            .path()
    }) {
        if file.extension().is_none_or(|extension| extension != "sql") {
            continue;
        }
        let text =
            std::fs::read_to_string(&file).expect("the case file should be readable as text");
        for case in text.split("\n# ").skip(1) {
            let (name, text) = case
                .split_once('\n')
                .expect("a case should have lines after its name");
            if std::panic::catch_unwind(|| Case::run(name, text)).is_err() {
                failed.push(name.to_owned());
            }
            count += 1;
        }
    }
    assert!(failed.is_empty(), "failed cases: {failed:#?}");
    assert!(count > 20, "only {count} cases were found");
}

/// Runs a persistent query over the JSON values of the topic `s`, and returns its last result.
fn last_result(
    catalog: &mut Catalog,
    statement: &str,
    values: &[String],
) -> Result<String, TaskError> {
    let Ok(StatementOutcome::StartPersistentQuery(query)) = catalog.execute(statement) else {
        panic!("{statement} should start a query")
    };
    let mut driver = TestDriver::new(&query.topology("case").expect("the topology should build"));

    for value in values {
        let record = TestRecord {
            value: Some(value.clone().into_bytes()),
            ..TestRecord::default()
        };
        driver.pipe_record("s", record)?;
    }

    let last = driver.read_records(&query.into.topic).pop();
    let value = last.and_then(|record| query.into.value_to_json(&record.value?));
    Ok(json_or_null(value))
}

fn catalog_with_stream(columns: &str) -> Catalog {
    let mut catalog = Catalog::new(|| 0);
    let create =
        format!("CREATE STREAM s ({columns}) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON')");

    catalog
        .execute(&create)
        .expect("the stream should be declared");
    catalog
}

#[test]
fn decimal_sum_that_outgrows_its_type_stops_the_query() {
    let mut catalog = catalog_with_stream("g INT, price DECIMAL(8, 2)");
    let values = vec![r#"{"g": 1, "price": 600000}"#.to_owned(); 2];

    let narrow = "CREATE TABLE a AS SELECT g, SUM(price) AS total FROM s GROUP BY g";
    let error = last_result(&mut catalog, narrow, &values).unwrap_err();
    assert!(
        error
            .to_string()
            .contains("TOTAL is out of range for DECIMAL(8, 2)"),
        "{error}"
    );

    let wide =
        "CREATE TABLE b AS SELECT g, SUM(CAST(price AS DECIMAL(38, 2))) AS total FROM s GROUP BY g";
    let total = last_result(&mut catalog, wide, &values).unwrap();
    assert_eq!(total, r#"{"TOTAL":1200000.00}"#);
}

#[test]
fn stored_sum_of_int_keeps_its_type_and_stops_the_query_on_overflow() {
    let values = vec![r#"{"g": 1, "n": 2000000000}"#.to_owned(); 2];

    for select in [
        "SELECT g, SUM(n) AS total FROM s GROUP BY g",
        "SELECT g, SUM_LIST(ARRAY[n]) AS total FROM s GROUP BY g",
        "SELECT g, SUM(n) + 0 AS total FROM s GROUP BY g HAVING COUNT(DISTINCT n) = 1",
        "SELECT g, SUM(n) AS total FROM s WINDOW SESSION (1 HOUR) GROUP BY g",
        "SELECT g, MAX(t) AS total FROM (SELECT g, SUM(n) AS t FROM s GROUP BY g) q GROUP BY g",
    ] {
        let statement = format!("CREATE TABLE a AS {select}");
        let mut new = catalog_with_stream("g INT, n INT");
        let mut stored = new.clone();
        stored.set_layout_version(LayoutVersion::ValueSets);

        let total = last_result(&mut new, &statement, &values).unwrap();
        let error = last_result(&mut stored, &statement, &values).unwrap_err();

        assert_eq!(total, r#"{"TOTAL":4000000000}"#, "{select}");
        assert!(
            error.to_string().contains("out of range for INTEGER"),
            "{select}: {error}"
        );
        let columns = stored.source("A").unwrap().format_columns();
        assert_eq!(columns, "`G` INTEGER KEY, `TOTAL` INTEGER", "{select}");
    }
}

#[test]
fn sum_stops_the_query_on_overflow_even_if_it_is_not_selected() {
    for (ty, digits) in [("BIGINT", 19), ("DECIMAL(38, 0)", 38)] {
        let mut catalog = catalog_with_stream(&format!("g INT, n {ty}"));
        let values = vec![format!(r#"{{"g": 1, "n": {:0<digits$}}}"#, 9); 2];

        let statement =
            "CREATE TABLE a AS SELECT g, COUNT(*) AS c FROM s GROUP BY g HAVING SUM(n) IS NOT NULL";
        let error = last_result(&mut catalog, statement, &values).unwrap_err();

        let expected = format!("SUM is out of range for {ty}");
        assert!(error.to_string().contains(&expected), "{error}");
    }
}

/// A release without layout versions can run a new query exactly if it describes the same state.
#[test]
fn description_differs_between_layout_versions_only_if_the_state_does() {
    let describe = |version: LayoutVersion, call: &str| {
        let mut catalog = catalog_with_stream("g INT, n INT, b BIGINT");
        catalog.set_layout_version(version);
        let statement = format!("CREATE TABLE a AS SELECT g, {call} AS x FROM s GROUP BY g");
        let Ok(StatementOutcome::StartPersistentQuery(query)) = catalog.execute(&statement) else {
            panic!("{statement} should start a query")
        };
        (query.describe_state_layout().unwrap(), query.id.clone())
    };

    for (call, released, is_same) in [
        ("SUM(n)", "SUM(INTEGER)\n", false),
        ("SUM(b)", "SUM(BIGINT)\n", true),
        (
            "STDDEV_SAMP(n)",
            "STDDEV_SAMP(INTEGER) with exact sums\n",
            true,
        ),
        (
            "STDDEV_SAMPLE(n)",
            "STDDEV_SAMPLE(INTEGER) with exact sums\n",
            true,
        ),
    ] {
        let old = describe(LayoutVersion::ValueSets, call);
        let new = describe(LayoutVersion::LATEST, call);

        assert!(old.0.ends_with(released), "{}", old.0);
        assert_eq!(
            (old.0 == new.0, old.1 == new.1),
            (is_same, is_same),
            "{call}"
        );
        for planned in [old, new] {
            let recognized = LayoutVersion::from_description(&planned.0);
            assert_eq!(describe(recognized, call), planned);
        }
    }
}

#[test]
fn collected_values_are_limited_only_by_a_setting() {
    let mut catalog = catalog_with_stream("g INT, n INT");
    catalog.set_property("ksql.functions.collect_set.limit", "3");
    let values: Vec<String> = (0..1001)
        .map(|n| format!(r#"{{"g": 1, "n": {n}}}"#))
        .collect();

    let statement = "CREATE TABLE o AS SELECT g, ARRAY_LENGTH(COLLECT_LIST(n)) AS a, ARRAY_LENGTH(COLLECT_SET(n)) AS b \
                     FROM s GROUP BY g";
    let lengths = last_result(&mut catalog, statement, &values).unwrap();

    assert_eq!(lengths, r#"{"A":1001,"B":3}"#);
}

#[test]
fn record_that_does_not_fit_an_inferred_type_fails_the_queries_that_use_the_column() {
    let mut session = Catalog::new(|| 0);
    let sample = br#"{"g": 1, "n": 1}"#;
    session
        .infer_stream("S", "s", &[SampleRecord::new(None, Some(sample))])
        .unwrap();

    // A persistent query is planned from the stored declaration.
    let mut catalog = Catalog::new(|| 0);
    let declaration = session.source("S").unwrap().to_create_statement();
    catalog.restore(&declaration).unwrap();
    let values = ["garbage", r#"{"g": 1, "n": 99.5}"#].map(str::to_owned);

    let count = "CREATE TABLE a AS SELECT g, COUNT(*) AS n FROM s GROUP BY g";
    assert_eq!(
        last_result(&mut catalog, count, &values).unwrap(),
        r#"{"N":1}"#
    );

    let sum = "CREATE TABLE b AS SELECT g, SUM(n) AS n FROM s GROUP BY g";
    let error = last_result(&mut catalog, sum, &values)
        .unwrap_err()
        .to_string();
    assert!(
        error.starts_with("column N in the JSON value is not a valid BIGINT"),
        "{error}"
    );

    let mut decoder = RecordDecoder::new(Arc::clone(catalog.source("S").unwrap()), |_| true);
    let decoded = values.map(|value| decoder.read_value(Some(value.as_bytes()), 0));
    assert_eq!(
        decoded,
        [
            Err(DecodeError::Unreadable),
            Err(DecodeError::TypeMismatch(error))
        ]
    );
}

#[test]
fn stored_insert_with_options_is_restored() {
    let mut catalog = Catalog::new(|| 0);
    for name in ["s", "t"] {
        let options = format!("KAFKA_TOPIC = '{name}', VALUE_FORMAT = 'JSON'");
        catalog
            .execute(&format!("CREATE STREAM {name} (v INT) WITH ({options})"))
            .unwrap();
    }

    let insert = "INSERT INTO t WITH (QUERY_ID = 'copy') SELECT v FROM s";
    assert!(catalog.execute(insert).is_err());
    assert!(matches!(
        catalog.restore(insert),
        Ok(StatementOutcome::StartPersistentQuery(_))
    ));
}

/// Without a nesting limit, any user who may run queries could crash the node by overflowing a thread's small stack.
#[test]
fn deeply_nested_statements_are_rejected() {
    const STATEMENT_BYTES: usize = 20_000;
    let mut catalog = Catalog::new(|| 0);
    let columns = "(a INT, m MAP<STRING, INT>) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON')";
    catalog
        .execute(&format!("CREATE STREAM s {columns}"))
        .expect("the stream should be declared");
    let chain = format!("1{}", "+1".repeat(190));
    for (before, part, after) in [
        ("SELECT 1", "+1", " FROM s"),
        ("SELECT 1", " IS NULL", " FROM s"),
        ("SELECT ", "(", "1"),
        ("SELECT ", "- ", "1 FROM s"),
        ("SELECT ", "NOT ", "TRUE FROM s"),
        ("SELECT m", "['a']", " FROM s"),
        ("SELECT 1", "::INT", " FROM s"),
        ("SELECT ", &format!("({chain})*("), "1"),
        ("SELECT a FROM ", "(SELECT a FROM ", "s"),
        ("SELECT a FROM s ", "JOIN (SELECT a FROM s ", ""),
        ("SELECT a FROM s", ", (SELECT a FROM s", ""),
        ("", "WITH q AS (", "SELECT 1"),
        ("SELECT a FROM s ", "JOIN s ON 1 = 1 ", ""),
        ("CREATE TYPE t AS ", "ARRAY<", "INT"),
        ("", "EXPLAIN ", "SELECT 1"),
    ] {
        let error = catalog.execute(&format!(
            "{before}{}{after}",
            part.repeat(STATEMENT_BYTES / part.len())
        ));
        let message = error.map(drop).expect_err(part).message;
        assert!(
            !message.contains("add EMIT CHANGES"),
            "{before}{part}.. passed the limits"
        );
    }
    let nested = format!(
        "SELECT a FROM {}s{}",
        "(SELECT a FROM ".repeat(90),
        ")".repeat(90)
    );
    let conditions = format!("SELECT a FROM s WHERE a = 0{}", " OR a = 1".repeat(5_000));
    for allowed in [nested, conditions, format!("SELECT {chain} FROM s")] {
        catalog
            .execute(&format!("{allowed} EMIT CHANGES"))
            .unwrap_or_else(|reason| panic!("{reason}"));
    }
}
