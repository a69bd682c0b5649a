//! Fuzz targets for schemas, schema-encoded data, and Schema Registry requests and records.

use crate::heap::with_heap_limit;
use crate::input::FuzzInput;
use schema_formats::avro::JsonForm;
use schema_formats::registry::RegistryState;
use schema_formats::rest::{Request, RouteOutcome, route_request};
use schema_formats::{ReaderWriterLabels, Schema, SchemaType};
use std::sync::LazyLock;
use types::Timestamp;

const SCHEMA_TYPES: [SchemaType; 3] = [SchemaType::Avro, SchemaType::Json, SchemaType::Protobuf];
/// The memory allowance per byte of schema text.
const MEMORY_PER_SCHEMA_BYTE: usize = 1024;

fn parse(kind: u8, text: &str) -> Option<Schema> {
    let kind = SCHEMA_TYPES[usize::from(kind) % SCHEMA_TYPES.len()];
    with_heap_limit(text.len(), MEMORY_PER_SCHEMA_BYTE * text.len(), || {
        Schema::parse(kind, text, &[])
    })
    .ok()
}

/// Fuzzes schema parsing. The input is a byte that selects the format, followed by the schema text. If the schema
/// parses, the text that the registry would store must parse to an equivalent, backward-compatible schema.
pub fn fuzz_schema(data: &[u8]) {
    let mut take = FuzzInput(data);
    let kind = take.read_u8();
    let Ok(text) = std::str::from_utf8(take.0) else {
        return;
    };
    let Some(schema) = parse(kind, text) else {
        return;
    };
    let stored = schema.text();
    let again = parse(kind, &stored)
        .unwrap_or_else(|| panic!("the stored schema does not parse: {stored}"));
    assert_eq!(again.text(), stored);
    assert_eq!(
        schema.find_incompatibilities(&again, ReaderWriterLabels::BACKWARD),
        Some(Vec::new()),
        "{stored}"
    );
    drop(schema.normalized_text());
}

/// The memory allowance for decoded values that take no bytes when encoded, such as nulls. An encoded array of nulls
/// takes only a few bytes regardless of its length, and the decoder accepts up to 65,536 such values.
const EMPTY_VALUES: usize = 16 << 20;

/// Schemas that cover every type, including a recursive one.
static SCHEMAS: LazyLock<Vec<Schema>> = LazyLock::new(|| {
    let avro = r#"{"type": "record", "name": "R", "fields": [
        {"name": "a", "type": ["null", "int", "R", {"type": "map", "values": "string"}]},
        {"name": "b", "type": {"type": "array", "items": ["null", "double", "float", "boolean", "long"]}},
        {"name": "c", "type": {"type": "enum", "name": "E", "symbols": ["X", "Y"]}},
        {"name": "d", "type": {"type": "fixed", "name": "F", "size": 3}},
        {"name": "e", "type": {"type": "bytes", "logicalType": "decimal", "precision": 4, "scale": 2}}]}"#;
    let protobuf = "syntax = \"proto3\"; message A { A a = 1; repeated int32 b = 2; map<string, B> c = 3; \
                    oneof d { string e = 4; bytes f = 5; } message B { double g = 1; E h = 2; } enum E { X = 0; } }";
    let parsed = |kind, text| Schema::parse(kind, text, &[]).expect("the schema should parse");
    vec![
        parsed(SchemaType::Avro, avro),
        parsed(SchemaType::Avro, r#"{"type": "array", "items": "null"}"#),
        parsed(SchemaType::Json, r#"{"type": "object"}"#),
        parsed(SchemaType::Protobuf, protobuf),
    ]
});

/// Fuzzes data for one of a few schemas. A decoded value must round-trip.
pub fn fuzz_schema_data(data: &[u8]) {
    let mut take = FuzzInput(data);
    let schema = &SCHEMAS[usize::from(take.read_u8()) % SCHEMAS.len()];
    let bytes = take.0;
    let Ok(json) = with_heap_limit(bytes.len(), EMPTY_VALUES + 1024 * bytes.len(), || {
        schema.decode(bytes, JsonForm::HumanReadableTagged)
    }) else {
        return;
    };
    let Ok(written) = schema.encode(&json, JsonForm::HumanReadableTagged) else {
        return;
    };
    let again = schema
        .decode(&written, JsonForm::HumanReadableTagged)
        .expect("an encoded value should decode");
    assert_eq!(again.to_string(), json.to_string());
}

/// Fuzzes the Schema Registry. The input is `_schemas` records as alternating length-prefixed keys and values, followed
/// by a request.
pub fn fuzz_registry(data: &[u8]) {
    let mut take = FuzzInput(data);
    let mut state = RegistryState::default();
    for _ in 0..take.read_u8() {
        let (key, value) = (take.read_prefixed(), take.read_prefixed());
        let input = key.len() + value.len();
        with_heap_limit(input, 256 * input, || {
            state.apply(key, (!value.is_empty()).then_some(value), Timestamp(1))
        });
    }
    let method = ["GET", "POST", "PUT", "DELETE"][usize::from(take.read_u8()) % 4];
    let address = String::from_utf8_lossy(take.read_prefixed());
    let (path, query) = address.split_once('?').unwrap_or((&address, ""));
    let request = Request {
        method,
        path,
        query,
        body: take.0,
        ..Request::default()
    };
    if let RouteOutcome::Change(change, pending) = route_request(&state, "cluster", &request) {
        let decided = state.plan_change(&change);
        for record in decided.iter().flat_map(|decision| &decision.records) {
            state.apply(
                record.key.as_bytes(),
                record.value.as_deref().map(str::as_bytes),
                Timestamp(2),
            );
        }
        let response = pending.finish(decided.map(|decision| decision.response));
        assert!((200..600).contains(&response.status));
    }
}
