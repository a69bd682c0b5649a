use super::Schema;
use crate::registry::Guid;
use serde_json::json;

const TWO_MESSAGE_SCHEMA: &str = "syntax = \"proto3\";
message A { string name = 1; }
message B { string x = 1; message C { string y = 1; } message D { string z = 1; } }";

/// The expected GUID comes from a header written by Confluent's Python client. It is the MD5 of the text that the
/// registry stored.
#[test]
fn nested_messages_are_printed_as_in_confluent_registry() {
    let text = Schema::parse(TWO_MESSAGE_SCHEMA, &[])
        .expect("the schema should parse")
        .to_proto_text();
    assert_eq!(
        Guid::compute(&text, &[], None).to_string(),
        "1128000d-1988-93e7-9647-0273270c6ddd",
        "{text}"
    );
}

#[test]
fn printed_protobuf_schema_round_trips() {
    let source = r#"// Of the fleet.
        syntax = "proto2"; package a.b; import "google/protobuf/timestamp.proto"; option java_package = "x";
        // A ride.
        message Ride {
            reserved 7, 9 to 11; reserved "old"; option deprecated = true;
            required string city = 1 [default = "a\"b"]; // Where it began.
            optional int32 km = 2 [deprecated = true, json_name = "KM"]; map<string, Kind> kinds = 3;
            oneof how { int32 a = 4; string b = 5; } extensions 100 to max;
            enum Kind { SHORT = 0; LONG = 1; }
        }
        extend Ride { optional int32 more = 100; }
        service Rides { rpc Go (stream Ride) returns (Ride); }"#;
    let schema = Schema::parse(source, &[]).expect("the schema should parse");
    let again =
        Schema::parse(&schema.to_proto_text(), &[]).expect("the printed schema should parse");
    assert_eq!(again.to_proto_text(), schema.to_proto_text());
    assert_eq!(again.to_normalized_proto(), schema.to_normalized_proto());
    for part in [
        "// A ride.\nmessage Ride {",
        "  // Where it began.\n",
        "reserved 7, 9 to 11;",
        "map<string, Kind> kinds = 3;",
        "extensions 100 to max;",
    ] {
        assert!(
            schema.to_proto_text().contains(part),
            "{part} is missing from\n{}",
            schema.to_proto_text()
        );
    }
}

#[test]
fn protobuf_message_round_trips_through_json() {
    let schema = Schema::parse(TWO_MESSAGE_SCHEMA, &[]).expect("the schema should parse");
    assert_eq!(schema.message_indexes("B.D"), Some(vec![1, 1]));
    assert_eq!(schema.message_indexes("E"), None);
    let bytes = schema.encode(&[1, 1], &json!({"z": "a"})).expect("fits");
    assert_eq!(bytes, [10, 1, b'a']);
    assert_eq!(schema.decode(&[1, 1], &bytes), Ok(json!({"z": "a"})));
    assert!(schema.encode(&[1, 1], &json!({"y": "a"})).is_err());
    assert!(schema.decode(&[2], &bytes).is_err());
}

fn length_delimited(number: u8, payload: &[u8]) -> Vec<u8> {
    let mut bytes = vec![(number << 3) | 2];
    prost::encoding::encode_varint(payload.len() as u64, &mut bytes);
    bytes.extend_from_slice(payload);
    bytes
}

#[test]
fn well_known_types_without_json_form_are_decoded() {
    let text = r#"syntax = "proto3"; import "google/protobuf/any.proto"; import "google/protobuf/struct.proto";
        message Event { google.protobuf.Any data = 1; google.protobuf.Value number = 2; int32 n = 3; }"#;
    let schema = Schema::parse(text, &[]).expect("the schema should parse");
    let decode = |bytes: &[u8]| {
        schema
            .decode(&[0], bytes)
            .expect("the message should be decoded")
    };
    let any = |url: &str, payload: &[u8]| {
        length_delimited(
            1,
            &[
                length_delimited(1, url.as_bytes()),
                length_delimited(2, payload),
            ]
            .concat(),
        )
    };
    assert_eq!(
        decode(&any("x/shop.Order", &[8, 7]))["data"],
        json!({"@type": "x/shop.Order", "value": "CAc="})
    );
    assert_eq!(
        decode(&any("x/Event", &[24, 7]))["data"],
        json!({"@type": "x/Event", "n": 7})
    );
    let not_a_number = [&[0x11][..], &f64::NAN.to_le_bytes()[..]].concat();
    assert_eq!(
        decode(&length_delimited(2, &not_a_number))["number"],
        json!({"number_value": "NaN"})
    );
    let nested = (0..20).fold(Vec::new(), |inner, _| any("x/Event", &inner));
    assert!(
        decode(&nested).to_string().contains(r#""value":"#),
        "the innermost messages should stay packed"
    );
}

#[test]
fn message_that_expands_beyond_memory_limit_is_rejected() {
    let text = "syntax = \"proto3\"; message A { repeated int32 n = 1; }";
    let schema = Schema::parse(text, &[]).expect("the schema should parse");
    assert!(
        schema
            .decode(&[0], &length_delimited(1, &vec![1; 20_000]))
            .is_ok()
    );
    let error = schema
        .decode(&[0], &length_delimited(1, &vec![1; 3_000_000]))
        .expect_err("too large");
    assert!(error.to_string().contains("MiB of memory"), "{error}");
}

#[test]
fn editions_are_rejected_by_name() {
    use base64::Engine;
    use prost::Message;

    let descriptor = prost_types::FileDescriptorProto {
        syntax: Some("editions".to_owned()),
        ..Default::default()
    };
    let serialized = super::STANDARD.encode(descriptor.encode_to_vec());
    let text = "// Orders\nedition = \"2023\";\nmessage Order { int32 id = 1; }";

    for source in [text, &serialized] {
        let error = super::Schema::parse(source, &[]).expect_err("editions are not supported");
        assert_eq!(error.0, super::EDITIONS_UNSUPPORTED);
    }
}
