//! Replays two hundred test cases whose expected results were recorded from Confluent Schema Registry 8.5.

use super::{NewSchema, Reference, RegistryChange, RegistryState};
use crate::avro::JsonForm;
use crate::data::SchemaRecordDecoder;
use serde_json::{Value as Json, json};
use types::Timestamp;

fn parse_json_lines(text: &'static str) -> impl Iterator<Item = Json> {
    text.lines()
        .map(|line| serde_json::from_str(line).expect("each line should be JSON"))
}

/// Applies a change. Returns false if it is rejected as incompatible.
fn try_apply(state: &mut RegistryState, change: &RegistryChange) -> bool {
    match state.plan_change(change) {
        Ok(decision) => {
            for record in decision.records {
                state.apply(
                    record.key.as_bytes(),
                    record.value.as_deref().map(str::as_bytes),
                    Timestamp(1),
                );
            }
            true
        }
        Err(error) => {
            assert_eq!(error.code, 40901, "{change:?}: {}", error.message);
            false
        }
    }
}

fn register(
    state: &mut RegistryState,
    subject: &str,
    kind: &str,
    text: &str,
    references: &Json,
) -> bool {
    let references = references
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Reference::from_json)
        .collect();
    let schema = NewSchema {
        text: text.to_owned(),
        kind: Some(kind.to_owned()),
        references,
        ..NewSchema::default()
    };
    try_apply(
        state,
        &RegistryChange::Register {
            subject: subject.to_owned(),
            schema,
            normalize: false,
        },
    )
}

fn set_level(state: &mut RegistryState, subject: &str, level: &str) {
    let config = json!({"compatibility": level})
        .as_object()
        .cloned()
        .expect("the config should be an object");
    assert!(try_apply(
        state,
        &RegistryChange::SetConfig {
            subject: Some(subject.to_owned()),
            config
        }
    ));
}

/// Returns a registry with the schemas that the test cases in `testdata/matrix.jsonl` import. Each schema is registered
/// in two versions, and the second version changes the type of a field.
fn state_with_imports() -> RegistryState {
    let mut state = RegistryState::default();
    let avro = |kind: &str| {
        json!({"type": "record", "name": "C", "fields": [{"name": "x", "type": kind}]}).to_string()
    };
    let json = |kind: &str| json!({"type": "object", "properties": {"x": {"type": kind}}, "additionalProperties": false});
    let protobuf = |kind: &str| format!("syntax = \"proto3\";\nmessage C {{ {kind} x = 1; }}\n");
    for (subject, kind, texts) in [
        (
            "common.proto",
            "PROTOBUF",
            [protobuf("int32"), protobuf("string")],
        ),
        ("common-avro", "AVRO", [avro("int"), avro("string")]),
        (
            "common.json",
            "JSON",
            [json("integer").to_string(), json("string").to_string()],
        ),
    ] {
        set_level(&mut state, subject, "NONE");
        texts
            .iter()
            .for_each(|text| assert!(register(&mut state, subject, kind, text, &Json::Null)));
    }
    state
}

/// Decodes records written by six families of client libraries. Two kinds of records are expected to be unreadable, as
/// they are for Confluent's clients: records without Protobuf message indexes, and records with Apicurio-specific
/// schema identifiers.
#[test]
fn records_from_all_clients_decode_with_their_schema() {
    let from_hex = |hex: &Json| -> Vec<u8> {
        let hex = hex.as_str().unwrap_or_default();
        (0..hex.len())
            .step_by(2)
            .map(|at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hex"))
            .collect()
    };
    for row in parse_json_lines(include_str!("../../testdata/wire.jsonl")) {
        let mut state = RegistryState::default();
        let (kind, text) = (
            row["kind"].as_str().expect("`kind` should be a string"),
            row["schema"].as_str().expect("`schema` should be a string"),
        );
        assert!(register(&mut state, "rides-value", kind, text, &Json::Null));
        let (mut value, mut header) = (from_hex(&row["value"]), from_hex(&row["header"]));
        // Replace the record's schema GUID or ID with the one that this registry assigned. The test data was captured
        // with other registries, which assigned different IDs and stored different attributes for some schemas.
        if let Some(guid) = header.get_mut(1..17) {
            let version = state
                .schema_by_id(1, None)
                .expect("the schema should be registered");
            guid.copy_from_slice(&version.guid.0.to_be_bytes());
        } else if !row["data"].is_null() {
            value[1..5].copy_from_slice(&1_i32.to_be_bytes());
        }
        let header = Some(&header[..]).filter(|header| !header.is_empty());
        let named = SchemaRecordDecoder::new(state)
            .split_schema_and_payload(&value, header)
            .expect("the schema should be found");
        let read =
            named.and_then(|(schema, data)| schema.decode(&data, JsonForm::HumanReadable).ok());
        assert_eq!(read.unwrap_or_default(), row["data"], "{row}");
    }
}

#[test]
fn compatibility_levels_match_confluent_registry() {
    let base = state_with_imports();
    let mut mismatches = Vec::new();
    for row in parse_json_lines(include_str!("../../testdata/matrix.jsonl")) {
        for (list, expected) in [("passes", true), ("refused", false)] {
            for mode in row[list]
                .as_array()
                .expect("modes")
                .iter()
                .filter_map(Json::as_str)
            {
                let mut state = base.clone();
                set_level(&mut state, "s", "NONE");
                let versions = row["versions"].as_array().expect("versions");
                let mut passed = true;
                for (index, version) in versions.iter().enumerate() {
                    if index + 1 == versions.len() {
                        set_level(&mut state, "s", mode);
                    }
                    let (kind, text) = (
                        row["type"].as_str().expect("`type` should be a string"),
                        version
                            .as_str()
                            .expect("the schema text should be a string"),
                    );
                    passed = register(&mut state, "s", kind, text, &row["refs"][index]);
                }
                if passed != expected {
                    mismatches.push(format!("{} under {mode}: {passed}", row["name"]));
                }
            }
        }
    }
    assert!(mismatches.is_empty(), "{mismatches:#?}");
}

#[test]
fn json_and_protobuf_error_types_match_confluent_registry() {
    let mut mismatches = Vec::new();
    for row in parse_json_lines(include_str!("../../testdata/pairs.jsonl")) {
        let text = |json: &Json| match (row["type"].as_str(), json) {
            (Some("PROTOBUF"), Json::String(text)) => text.clone(),
            _ => json.to_string(),
        };
        let new = |json: &Json| NewSchema {
            text: text(json),
            kind: row["type"].as_str().map(str::to_owned),
            ..NewSchema::default()
        };
        let mut state = RegistryState::default();
        try_apply(
            &mut state,
            &RegistryChange::Register {
                subject: "s".to_owned(),
                schema: new(&row["old"]),
                normalize: false,
            },
        );
        let conflict = state
            .test_compatibility("s", None, &new(&row["new"]), false)
            .expect("both schemas should parse");
        let reasons = conflict
            .map(|conflict| conflict.confluent_messages())
            .unwrap_or_default();
        // The recorded registry refuses these changes, although they reject no value.
        let is_harmless =
            row["name"] == "const to enum with it" || row["name"] == "enum to its type";
        let is_right = match row["reason"].as_str().filter(|_| !is_harmless) {
            None => reasons.is_empty(),
            Some(reason) => reasons.iter().any(|text| text.contains(reason)),
        };
        if !is_right {
            mismatches.push(format!(
                "{}: expected {}, got {reasons:?}",
                row["name"], row["reason"]
            ));
        }
    }
    assert!(mismatches.is_empty(), "{mismatches:#?}");
}
