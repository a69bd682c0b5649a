//! Tests schema-based formats against the bytes that other applications write and read. Statement-level tests are in
//! `testdata/schemas.sql`.

use crate::{Catalog, SchemaToRegister, StatementOutcome, TestRegistry};
use schema_formats::SchemaType;
use std::sync::Arc;
use streams_dsl::{TestDriver, TestRecord};

/// Returns a catalog whose registry contains these Avro schemas, with IDs starting at 1.
fn catalog_with_schemas(schemas: &[(&str, &str)]) -> (Catalog, Arc<TestRegistry>) {
    let registry = Arc::new(TestRegistry::default());
    for (subject, text) in schemas {
        let schema = SchemaToRegister {
            subject: (*subject).to_owned(),
            kind: SchemaType::Avro,
            text: (*text).to_owned(),
        };
        registry
            .register(&schema, None)
            .expect("the schema should register");
    }
    (
        Catalog::new(|| 0).with_schema_lookup(registry.clone()),
        registry,
    )
}

fn execute_statement(catalog: &mut Catalog, statement: &str) -> StatementOutcome {
    catalog
        .execute(statement)
        .unwrap_or_else(|reason| panic!("{}", reason.with_statement_text(statement)))
}

const FARE_SCHEMA: &str = r#"{"type": "record", "name": "R", "fields": [
    {"name": "fare", "type": {"type": "bytes", "logicalType": "decimal", "precision": 8, "scale": 2}}]}"#;
/// The Avro-encoded decimal 12.50: schema ID 1, followed by the unscaled value 1250 in two bytes.
const ENCODED_FARE_12_50: [u8; 8] = [0, 0, 0, 0, 1, 4, 0x04, 0xe2];

/// Regression test: the column's scale was used instead of the schema's, which turned 12.50 into 0.1250.
#[test]
fn avro_decimal_is_decoded_with_schema_scale_not_column_scale() {
    let (mut catalog, _) = catalog_with_schemas(&[("r-value", FARE_SCHEMA)]);
    execute_statement(
        &mut catalog,
        "CREATE STREAM r (fare DECIMAL(10, 4)) WITH (KAFKA_TOPIC = 'r', VALUE_FORMAT = 'AVRO')",
    );
    let StatementOutcome::RunTransientQuery(select_query) = execute_statement(
        &mut catalog,
        "SELECT fare FROM r WHERE fare = 12.5 EMIT CHANGES",
    ) else {
        panic!("expected a transient query")
    };
    let mut driver = TestDriver::new(&select_query.topology().expect("the topology should build"));
    driver
        .pipe_record(
            "r",
            TestRecord {
                value: Some(ENCODED_FARE_12_50.to_vec()),
                ..TestRecord::default()
            },
        )
        .expect("read");
    assert_eq!(
        driver
            .read_records(crate::TransientQuery::OUTPUT_TOPIC)
            .len(),
        1
    );
    let StatementOutcome::Insert(written) =
        execute_statement(&mut catalog, "INSERT INTO r VALUES (12.5)")
    else {
        panic!("expected an inserted record")
    };
    assert_eq!(written[0].value.as_deref(), Some(&ENCODED_FARE_12_50[..]));
}

#[test]
fn protobuf_decimals_and_times_use_kafka_connect_messages() {
    let (mut catalog, registry) = catalog_with_schemas(&[]);
    let columns = "d DECIMAL(4, 2), day DATE, t TIME, ts TIMESTAMP";
    execute_statement(
        &mut catalog,
        &format!("CREATE STREAM p ({columns}) WITH (KAFKA_TOPIC = 'p', VALUE_FORMAT = 'PROTOBUF')"),
    );
    registry
        .register_if_absent(catalog.source("P").expect("declared"))
        .expect("the schema should register");
    let insert = "INSERT INTO p VALUES (12.5, '1970-02-03', '04:05:06', '1970-01-01T00:00:07')";
    let StatementOutcome::Insert(written) = execute_statement(&mut catalog, insert) else {
        panic!("expected an inserted record")
    };
    let expected: [&[u8]; 5] = [
        &[0, 0, 0, 0, 1, 0],
        &[0x0a, 8, 0x0a, 2, 0x04, 0xe2, 0x10, 4, 0x18, 2],
        &[0x12, 7, 0x08, 0xb2, 0x0f, 0x10, 2, 0x18, 3],
        &[0x1a, 6, 0x08, 4, 0x10, 5, 0x18, 6],
        &[0x22, 2, 0x08, 7],
    ];
    let value = written[0].value.clone();
    assert_eq!(value, Some(expected.concat()));
    execute_statement(
        &mut catalog,
        "CREATE STREAM again WITH (KAFKA_TOPIC = 'p', VALUE_FORMAT = 'PROTOBUF')",
    );
    assert_eq!(
        catalog.source("AGAIN").expect("declared").format_columns(),
        catalog.source("P").expect("declared").format_columns()
    );
    // Infer a stream from a topic that has Protobuf keys. Each key field must become its own key column, as it would in
    // `CREATE STREAM`. Otherwise, the inferred stream could not be stored as a `CREATE STREAM` statement.
    catalog
        .infer_stream(
            "GUESSED",
            "p",
            &[crate::SampleRecord::new(value.as_deref(), value.as_deref())],
        )
        .expect("the registry lookup should succeed");
    assert!(
        catalog
            .source("GUESSED")
            .expect("guessed")
            .format_columns()
            .starts_with("`D` DECIMAL(4, 2) KEY, `DAY` DATE KEY")
    );
}

#[test]
fn undeclared_topic_infers_columns_from_schemas() {
    let (mut catalog, _) = catalog_with_schemas(&[("r-value", FARE_SCHEMA), ("r-key", "\"int\"")]);
    catalog
        .infer_stream(
            "R",
            "r",
            &[crate::SampleRecord::new(
                Some(&[0, 0, 0, 0, 2, 14]),
                Some(&ENCODED_FARE_12_50),
            )],
        )
        .expect("the registry lookup should succeed");
    assert_eq!(
        catalog.source("R").expect("guessed").format_columns(),
        "`KEY` INTEGER KEY, `FARE` DECIMAL(8, 2)"
    );
    // A stream derived from the inferred stream also uses Avro.
    execute_statement(
        &mut catalog,
        "CREATE STREAM dear AS SELECT * FROM r WHERE fare > 100",
    );
    let written = catalog
        .source("DEAR")
        .expect("made")
        .writer_schemas()
        .last()
        .expect("the schema should register");
    assert_eq!(
        (written.subject.as_str(), written.kind),
        ("DEAR-value", SchemaType::Avro)
    );
}

/// A node restores its stream declarations at every startup. Restoring one must not add columns from a schema that was
/// registered after the stream was declared.
#[test]
fn restored_stream_ignores_schemas_registered_after_it_was_declared() {
    let (mut before, _) = catalog_with_schemas(&[]);
    execute_statement(
        &mut before,
        "CREATE STREAM r (n INT) WITH (KAFKA_TOPIC = 'r', FORMAT = 'AVRO')",
    );
    let (mut later, _) = catalog_with_schemas(&[("r-key", "\"int\"")]);
    later
        .restore(&before.source("R").expect("declared").to_create_statement())
        .expect("the declaration should restore");
    assert_eq!(
        later.source("R").expect("restored").format_columns(),
        "`N` INTEGER"
    );
}

/// Keys must be compared by their decoded value, because another producer may write an equal key with a different
/// schema and therefore different bytes.
#[test]
fn schema_based_keys_are_compared_by_value() {
    let (mut catalog, registry) =
        catalog_with_schemas(&[("t-key", "\"int\""), ("other-key", r#"["null", "int"]"#)]);
    let with = "KAFKA_TOPIC = 't', KEY_FORMAT = 'AVRO', VALUE_FORMAT = 'JSON'";
    execute_statement(
        &mut catalog,
        &format!("CREATE TABLE t (id INT PRIMARY KEY, n INT) WITH ({with})"),
    );
    let keys = [vec![0, 0, 0, 0, 1, 14], vec![0, 0, 0, 0, 2, 2, 14]];
    let table = catalog.source("T").expect("declared");
    assert_eq!(table.canonical_key(&keys[0]), table.canonical_key(&keys[1]));
    assert_eq!(table.canonical_key(b"7"), None);
    let statement = "CREATE TABLE sums AS SELECT id, SUM(n) AS n FROM t GROUP BY id";
    let StatementOutcome::StartPersistentQuery(query) = execute_statement(&mut catalog, statement)
    else {
        panic!("expected a persistent query")
    };
    registry
        .register_if_absent(&query.into)
        .expect("the schema should register");
    let mut driver = TestDriver::new(&query.topology("app").expect("the topology should build"));
    for key in keys {
        let record = TestRecord {
            key: Some(key),
            value: Some(br#"{"N":2}"#.to_vec()),
            ..TestRecord::default()
        };
        driver.pipe_record("t", record).expect("read");
    }
    let last = driver
        .read_records("SUMS")
        .pop()
        .expect("the query should write a result");
    // The two input keys decode to the same value, so the second row has replaced the first.
    assert_eq!(
        (last.key, last.value),
        (Some(vec![0, 0, 0, 0, 3, 14]), Some(br#"{"N":2}"#.to_vec()))
    );
}

/// Regression test: a table with Avro keys was not repartitioned for a join, so it stayed partitioned by the raw key
/// bytes. A stream record could then end up in a different partition than its matching table row, and the join found no
/// match.
#[test]
fn table_with_schema_based_keys_is_repartitioned_for_join() {
    let (mut catalog, _) = catalog_with_schemas(&[]);
    execute_statement(
        &mut catalog,
        "CREATE TABLE t (id INT PRIMARY KEY, n INT) WITH (KAFKA_TOPIC = 't', FORMAT = 'AVRO')",
    );
    execute_statement(
        &mut catalog,
        "CREATE STREAM s (id INT) WITH (KAFKA_TOPIC = 's', VALUE_FORMAT = 'JSON')",
    );
    let statement = "CREATE STREAM o AS SELECT s.id, n FROM s JOIN t ON s.id = t.id";
    let StatementOutcome::StartPersistentQuery(query) = execute_statement(&mut catalog, statement)
    else {
        panic!("expected a persistent query")
    };
    let topology = query.topology("app").expect("the topology should build");
    let join = topology
        .subtopologies()
        .into_iter()
        .find(|part| !part.stores.is_empty())
        .expect("a subtopology should have the table's store");
    assert!(
        join.sources
            .iter()
            .all(|topic| topology.is_internal(*topic)),
        "{topology}"
    );
}

/// Returns a record whose key and value name their schemas, 2 and 1, only in headers.
fn record_with_schema_headers() -> crate::SampleRecord {
    let header = |name: &str, guid: u128| {
        let value = [&[1][..], &guid.to_be_bytes()].concat();
        (name.to_owned(), Some(value))
    };

    crate::SampleRecord {
        key: Some(vec![14]),
        value: Some(ENCODED_FARE_12_50[5..].to_vec()),
        headers: crate::Headers(vec![
            header("__key_schema_id", 2),
            ("trace".to_owned(), None),
            header("__value_schema_id", 1),
        ]),
    }
}

#[test]
fn schemas_that_headers_name_are_read_and_not_passed_on() {
    let (mut catalog, registry) =
        catalog_with_schemas(&[("r-value", FARE_SCHEMA), ("r-key", "\"int\"")]);
    let sample = record_with_schema_headers();
    let stray = crate::SampleRecord::new(None, Some(b"garbage"));
    catalog
        .infer_stream("R", "r", &[stray, sample.clone()])
        .unwrap();

    let statement = "CREATE STREAM o AS SELECT key, fare * 2 AS twice FROM r";
    let StatementOutcome::StartPersistentQuery(query) = execute_statement(&mut catalog, statement)
    else {
        panic!("expected a persistent query")
    };
    registry.register_if_absent(&query.into).unwrap();
    let mut driver = TestDriver::new(&query.topology("app").unwrap());
    let record = TestRecord {
        key: sample.key,
        value: sample.value,
        headers: sample.headers,
        ..TestRecord::default()
    };
    driver.pipe_record("r", record).unwrap();

    let written = driver.read_records("O").remove(0);
    assert_eq!(query.into.key_to_json(&written.key.unwrap()).unwrap(), "7");
    assert_eq!(
        query.into.value_to_json(&written.value.unwrap()).unwrap(),
        r#"{"TWICE":25.00}"#
    );
    assert_eq!(written.headers.0, [("trace".to_owned(), None)]);
}

struct UnreachableRegistry;

impl crate::SchemaLookup for UnreachableRegistry {
    fn schema_by_id(
        &self,
        _: i32,
    ) -> Result<Option<Arc<schema_formats::Schema>>, crate::FormatError> {
        Err("no answer".into())
    }

    fn schema_by_guid(
        &self,
        _: schema_formats::registry::Guid,
    ) -> Result<Option<Arc<schema_formats::Schema>>, crate::FormatError> {
        Err("no answer".into())
    }

    fn latest_id(&self, _: &str) -> Result<Option<i32>, crate::FormatError> {
        Err("no answer".into())
    }

    fn lookup_id(&self, _: &SchemaToRegister) -> Result<Option<i32>, crate::FormatError> {
        Err("no answer".into())
    }
}

/// Regression test: while the schema registry was unreachable, a query skipped records as malformed and committed their
/// offsets.
#[test]
fn query_fails_when_schema_registry_is_unreachable() {
    let mut catalog = Catalog::new(|| 0).with_schema_lookup(Arc::new(UnreachableRegistry));
    execute_statement(
        &mut catalog,
        "CREATE STREAM r (fare DOUBLE) WITH (KAFKA_TOPIC = 'r', VALUE_FORMAT = 'AVRO')",
    );
    let StatementOutcome::StartPersistentQuery(query) =
        execute_statement(&mut catalog, "CREATE STREAM o AS SELECT * FROM r")
    else {
        panic!("expected a persistent query")
    };
    let mut driver = TestDriver::new(&query.topology("app").expect("the topology should build"));
    let piped = driver.pipe_record(
        "r",
        TestRecord {
            value: Some(ENCODED_FARE_12_50.to_vec()),
            ..TestRecord::default()
        },
    );
    assert!(piped.is_err_and(|error| error.to_string().contains("no answer")));
}

#[test]
fn exponentially_expanding_schema_is_rejected() {
    let level = |inner: String, level: u32| {
        let fields = format!(
            r#"{{"name": "a", "type": {inner}}}, {{"name": "b", "type": "R{}"}}"#,
            level - 1
        );
        format!(r#"{{"type": "record", "name": "R{level}", "fields": [{fields}]}}"#)
    };
    let schema = (1..20).fold(
        r#"{"type": "record", "name": "R0", "fields": []}"#.to_owned(),
        level,
    );
    let (mut catalog, _) = catalog_with_schemas(&[("r-value", &schema)]);
    let error = catalog.execute("CREATE STREAM r WITH (KAFKA_TOPIC = 'r', VALUE_FORMAT = 'AVRO')");
    assert!(
        error
            .expect_err("an oversized schema should be rejected")
            .message
            .contains("more than 100000 nodes")
    );
}

/// Returns the values that a record of topic `r` is decoded to.
fn decode_value(catalog: &Catalog, bytes: &[u8]) -> Option<Vec<crate::Value>> {
    let mut values = Vec::new();
    catalog.source("R").expect("declared").value.decode(
        bytes,
        |_| true,
        |_, value| values.push(value),
    )?;
    Some(values)
}

#[test]
fn avro_values_are_promoted_to_column_types() {
    let schema = r#"{"type": "record", "name": "R", "fields": [{"name": "a", "type": "int"},
        {"name": "b", "type": "long"}, {"name": "c", "type": "string"}, {"name": "d", "type": "bytes"}]}"#;
    let (mut catalog, _) = catalog_with_schemas(&[("r-value", schema)]);
    let columns = "a BIGINT, b DOUBLE, c BYTES, d STRING";
    execute_statement(
        &mut catalog,
        &format!("CREATE STREAM r ({columns}) WITH (KAFKA_TOPIC = 'r', VALUE_FORMAT = 'AVRO')"),
    );
    use crate::Value::{BigInt, Bytes, Double, Text};
    let expected = vec![
        BigInt(1),
        Double(2.0),
        Bytes(b"x".to_vec().into()),
        Text("y".into()),
    ];
    assert_eq!(
        decode_value(&catalog, &[0, 0, 0, 0, 1, 2, 4, 2, b'x', 2, b'y']),
        Some(expected)
    );
}

#[test]
fn json_schema_references_to_other_schemas_are_followed() {
    let text =
        r##"{"properties": {"at": {"$ref": "#/$defs/n"}}, "$defs": {"n": {"type": "number"}}}"##
            .to_owned();
    let import = schema_formats::ReferencedSchema {
        name: "point.json".to_owned(),
        text,
    };
    let schema =
        schema_formats::Schema::parse(SchemaType::Json, r#"{"$ref": "point.json"}"#, &[import]);
    let shape = super::SchemaShape::from_schema(&schema.expect("the schema should parse"), &[])
        .expect("a shape");
    let expected = crate::Type::Struct(vec![("AT".to_owned(), crate::Type::Double)].into());
    assert_eq!(shape.to_type(super::NameCase::Upper), expected);
}
