//! Compares this implementation with Avro's Java library 1.12.2 and Confluent Schema Registry 8.5.

use super::{JsonForm, Schema, Value};
use crate::incompatibility::ReaderWriterLabels;
use serde_json::{Value as Json, json};

fn parse_test_cases(text: &'static str) -> impl Iterator<Item = (String, Json)> {
    text.lines().map(|line| {
        let json: Json = serde_json::from_str(line).expect("each line should be JSON");
        (
            json["name"]
                .as_str()
                .expect("each case should have a name")
                .to_owned(),
            json,
        )
    })
}

fn schema(json: &Json) -> Schema {
    Schema::parse(&json.to_string(), &[]).expect("the schema should parse")
}

fn from_hex(hex: &str) -> Vec<u8> {
    (0..hex.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hex"))
        .collect()
}

/// Test cases whose results deliberately differ from Avro's Java library, with the results expected here. Times and
/// decimals are converted to the reader's unit or scale instead of being silently reinterpreted, and a float keeps its
/// shortest decimal representation.
const KNOWN_DIFFERENCES: [(&str, &str); 5] = [
    ("new field, default: float 0.1", r#"{"a":1,"b":0.1}"#),
    (
        "timestamp-millis to timestamp-micros",
        r#"{"t":1767323045123000}"#,
    ),
    (
        "date to timestamp-millis (int to long)",
        r#"{"t":1767312000000}"#,
    ),
    (
        "time-millis to time-micros (int to long)",
        r#"{"t":11045123000}"#,
    ),
    ("long 2^53+1 to double", "9007199254740992.0"),
];

/// Normalizes JSON so that expected and actual values can be compared: `{"hex": ..}` becomes a string with one
/// character per byte, and all numbers become doubles.
fn normalize_json(json: &Json) -> Json {
    match json {
        Json::Object(object) if object.len() == 1 && object.contains_key("hex") => {
            let bytes = from_hex(object["hex"].as_str().expect("hex"));
            bytes.into_iter().map(char::from).collect::<String>().into()
        }
        Json::Object(object) => Json::Object(
            object
                .iter()
                .map(|(k, v)| (k.clone(), normalize_json(v)))
                .collect(),
        ),
        Json::Array(items) => items.iter().map(normalize_json).collect(),
        Json::Number(number) => json!(number.as_f64()),
        other => other.clone(),
    }
}

#[test]
fn values_are_decoded_as_in_the_java_library() {
    let mut mismatches = Vec::new();
    for (name, row) in parse_test_cases(include_str!("../../testdata/avro-pairs.jsonl")) {
        let (writer, reader) = (schema(&row["writer"]), schema(&row["reader"]));
        let bytes = from_hex(row["bytes"].as_str().expect("bytes"));
        let read = writer
            .decode(&bytes)
            .and_then(|value| reader.resolve(&writer, value));
        let read = read.map_or_else(
            |_| json!("error"),
            |value| reader.to_json(&value, JsonForm::Plain),
        );
        let expected = KNOWN_DIFFERENCES.iter().find(|(known, _)| *known == name);
        let expected = expected.map_or(row["read"].clone(), |(_, text)| {
            serde_json::from_str(text).expect("JSON")
        });
        if normalize_json(&read) != normalize_json(&expected) {
            mismatches.push(format!("{name}: {read} instead of {expected}"));
        }
    }
    assert!(mismatches.is_empty(), "{mismatches:#?}");
}

#[test]
fn compatibility_results_match_confluent_registry() {
    let mut mismatches = Vec::new();
    for (name, row) in parse_test_cases(include_str!("../../testdata/avro-pairs.jsonl")) {
        let found = super::find_incompatibilities(
            &schema(&row["reader"]),
            &schema(&row["writer"]),
            ReaderWriterLabels::BACKWARD,
        );
        if found.is_empty()
            != row["compatible"]
                .as_bool()
                .expect("`compatible` should be a boolean")
        {
            mismatches.push(format!("{name}: {found:?}"));
        }
    }
    assert!(mismatches.is_empty(), "{mismatches:#?}");
}

#[test]
fn schemas_are_printed_as_in_the_java_library() {
    for (name, row) in parse_test_cases(include_str!("../../testdata/avro-texts.jsonl")) {
        let parsed = Schema::parse(&row["schema"].to_string(), &[]);
        assert_eq!(
            parsed.ok().map(|schema| schema.to_text()).as_deref(),
            row["text"].as_str(),
            "{name}"
        );
    }
}

/// Encoding deliberately differs from the Java library in two ways: a value that fits several union branches uses the
/// first branch, and an out-of-range number is rejected.
#[test]
fn values_are_encoded_as_in_the_java_library() {
    let otherwise = [
        ("int 2^31", "error"),
        ("[long,int] 5", "000a"),
        ("[float,double] 0.1", "00cdcccc3d"),
        ("[float,double] 0.5", "000000003f"),
        ("[A{x},B{x,y=9}] {x:1,y:2}", "020204"),
        ("[B{x,y=9},A{x}] {x:1}", "000212"),
        ("[map,A] {x:1}", "000202780200"),
        ("[A,map] {x:1}", "0002"),
        ("[A,map] {z:1}", "0202027a0200"),
        // JSON has no bytes type, so Avro's JSON encoding uses a string of characters up to U+00FF.
        ("bytes given a string", "02e9"),
        ("string given bytes", "046162"),
        ("[string,bytes] bytes", "00046162"),
        // A value that does not fit is rejected instead of truncated, and a UUID string is written exactly as given.
        ("long from 5.7", "error"),
        ("fixed(2) given 3 bytes", "error"),
        (
            "uuid as string",
            "4831323365343536372d453839422d313264332d613435362d343236363134313734303030",
        ),
    ];
    let mut mismatches = Vec::new();
    for (name, row) in parse_test_cases(include_str!("../../testdata/avro-writes.jsonl")) {
        let written = schema(&row["schema"]).encode(&row["value"], JsonForm::HumanReadable);
        let written = written.map_or("error".to_owned(), |bytes| {
            bytes.iter().map(|byte| format!("{byte:02x}")).collect()
        });
        let expected = otherwise
            .iter()
            .find(|(known, _)| *known == name)
            .map(|(_, hex)| *hex);
        let expected = expected.or(row["bytes"].as_str()).expect("bytes");
        if written != expected {
            mismatches.push(format!("{name}: {written} instead of {expected}"));
        }
    }
    assert!(mismatches.is_empty(), "{mismatches:#?}");
}

/// The human-readable JSON form of a logical type must encode back to the original bytes.
#[test]
fn logical_types_round_trip_in_human_readable_form() {
    let logical = |kind: &str, name: &str| json!({"type": kind, "logicalType": name});
    let fixed =
        |name: &str, size| json!({"type": "fixed", "name": "F", "size": size, "logicalType": name});
    for (schema_json, bytes, readable) in [
        (
            json!({"type": "bytes", "logicalType": "decimal", "precision": 10, "scale": 2}),
            "0404d2",
            json!("12.34"),
        ),
        (
            json!({"type": "bytes", "logicalType": "decimal", "precision": 4}),
            "0280",
            json!("-128"),
        ),
        (
            fixed("uuid", 16),
            "123e4567e89b12d3a456426614174000",
            json!("123e4567-e89b-12d3-a456-426614174000"),
        ),
        (
            logical("long", "timestamp-millis"),
            "86b4cccaef66",
            json!("2026-01-02T03:04:05.123Z"),
        ),
        (
            logical("long", "local-timestamp-millis"),
            "86b4cccaef66",
            json!("2026-01-02T03:04:05.123"),
        ),
        (logical("int", "date"), "01", json!("1969-12-31")),
        (
            logical("int", "time-millis"),
            "86a4c40a",
            json!("03:04:05.123"),
        ),
        // Out-of-range times are shown as plain numbers.
        (logical("int", "time-millis"), "01", json!(-1)),
        (
            logical("long", "timestamp-millis"),
            "feffffffffffffffff01",
            json!(i64::MAX),
        ),
    ] {
        let (schema, bytes) = (schema(&schema_json), from_hex(bytes));
        let read = schema.to_json(
            &schema.decode(&bytes).expect("data"),
            JsonForm::HumanReadable,
        );
        assert_eq!(read, readable, "{schema_json}");
        assert_eq!(
            schema
                .encode(&read, JsonForm::HumanReadable)
                .expect("the decoded value should encode again"),
            bytes,
            "{schema_json}"
        );
    }
}

#[test]
fn decimal_is_converted_to_reader_scale_unless_digits_would_be_lost() {
    let decimal = |scale: u32| {
        schema(&json!({"type": "bytes", "logicalType": "decimal", "precision": 20, "scale": scale}))
    };
    let read =
        |bytes: &[u8], from, to| decimal(to).resolve(&decimal(from), Value::Bytes(bytes.to_vec()));
    assert_eq!(
        read(&[0x04, 0xd2], 2, 3),
        Ok(Value::Bytes(vec![0x30, 0x34])),
        "12.34 is 12.340"
    );
    assert_eq!(
        read(&[0x80], 2, 3),
        Ok(Value::Bytes(vec![0xfb, 0x00])),
        "-1.28 is -1.280"
    );
    assert_eq!(
        read(&[0x0a], 1, 0),
        Ok(Value::Bytes(vec![0x01])),
        "1.0 is 1"
    );
    assert!(read(&[0x0b], 1, 0).is_err(), "1.1 is not an integer");
}

#[test]
fn writer_field_with_two_aliases_goes_to_the_last_reader_field() {
    let record = |fields: Json| schema(&json!({"type": "record", "name": "R", "fields": fields}));
    let writer = record(json!([{"name": "x", "type": "int"}]));
    let read = |first: Json| {
        let reader = record(json!([first, {"name": "b", "type": "int", "aliases": ["x"]}]));
        reader.resolve(&writer, Value::Record(vec![Value::Int(7)]))
    };

    assert_eq!(
        read(json!({"name": "a", "type": "int", "aliases": ["x"], "default": 1})),
        Ok(Value::Record(vec![Value::Int(1), Value::Int(7)]))
    );
    assert!(read(json!({"name": "a", "type": "int", "aliases": ["x"]})).is_err());
}

#[test]
fn avro_decoder_rejects_excessive_nesting_and_invalid_lengths() {
    let list = schema(
        &json!({"type": "record", "name": "L", "fields": [{"name": "next", "type": ["null", "L"]}]}),
    );
    assert!(
        list.decode(&[2; 100_000]).is_err(),
        "a value nested 100,000 levels deep should be rejected"
    );
    let nulls = schema(&json!({"type": "array", "items": "null"}));
    assert!(
        nulls
            .decode(&[0xfe, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f, 0])
            .is_err(),
        "a huge count of nulls should be rejected"
    );
    let text = schema(&json!("string"));
    assert!(
        text.decode(&[0xfe, 0xff, 0xff, 0xff, 0x0f, b'x']).is_err(),
        "a length past the end of the input should be rejected"
    );
    assert!(
        text.decode(&[1, b'x']).is_err(),
        "a negative length should be rejected"
    );
}

/// A record whose field defaults to the record itself would recurse forever.
#[test]
fn recursive_defaults_are_rejected() {
    let record = json!({"type": "record", "name": "R", "fields": [{"name": "r", "type": "R", "default": {}}]});
    assert!(schema(&record).encode(&json!({}), JsonForm::Plain).is_err());
}

#[test]
fn data_that_expands_beyond_memory_limit_is_rejected() {
    let item = json!({"type": "record", "name": "R", "fields": [{"name": "n".repeat(100_000), "type": "null"}]});
    let text = json!({"type": "array", "items": item}).to_string();
    let schema =
        crate::Schema::parse(crate::SchemaType::Avro, &text, &[]).expect("the schema should parse");
    assert!(schema.decode(&[2, 0], JsonForm::Plain).is_ok());
    let two_thousand_items = [0xa0, 0x1f, 0];
    let error = schema
        .decode(&two_thousand_items, JsonForm::Plain)
        .expect_err("the data should be rejected");
    assert!(error.to_string().contains("MiB of memory"), "{error}");
}

/// The encoding of a block count of 70,000, which exceeds the allowance for values that take zero bytes.
const COUNT_70_000: [u8; 3] = [0xe0, 0xc5, 0x08];

#[test]
fn long_array_decodes_if_each_item_takes_a_byte() {
    let optional = json!(["null", "double"]);
    let record = json!({"type": "record", "name": "R", "fields": [{"name": "a", "type": "int"}]});
    let bytes = [&COUNT_70_000[..], &vec![0; 70_000], &[0]].concat();

    for items in [optional, record] {
        let schema = schema(&json!({"type": "array", "items": items}));

        let decoded = schema.decode(&bytes).unwrap();

        assert!(matches!(decoded, Value::Array(values) if values.len() == 70_000));
    }
}

#[test]
fn limit_on_nulls_does_not_depend_on_the_number_of_blocks() {
    let schema = schema(&json!({"type": "array", "items": "null"}));
    let one_block = [&COUNT_70_000[..], &[0]].concat();
    let blocks_of_ten = [vec![20; 7_000], vec![0]].concat();

    for bytes in [one_block, blocks_of_ten] {
        let error = schema.decode(&bytes).map(drop).unwrap_err();

        assert!(error.0.contains("take zero bytes"), "{error}");
    }
}
