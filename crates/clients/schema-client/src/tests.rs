//! Tests of the serdes. The expected bytes are those of Confluent's serializers, as recorded in `wire.jsonl` in the
//! test data of `schema-formats`.

use crate::registry::{CACHE_ENTRIES_MAX, Cache};
use crate::{AvroSerde, JsonSchemaSerde, Protobuf, ProtobufSerde, SchemaRegistry};
use config::Properties;
use serde::{Deserialize, Serialize};
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener};
use streams_dsl::{
    Headers, RecordPart, Serde, SerdeContext, SerdeError, TestDriver, TestRecord, Timestamp,
    Topology,
};

const AVRO: &str = r#"{"type":"record","name":"R","fields":[{"name":"a","type":"int"}]}"#;
const JSON: &str =
    r#"{"type":"object","title":"T","properties":{"a":{"type":"integer","maximum":9}}}"#;
const PROTO: &str = r#"syntax = "proto3";
message A { string name = 1; }
message B { string x = 1; message C { string y = 1; } message D { string z = 1; } }
"#;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Count {
    a: i64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Text {
    #[prost(string, tag = "1")]
    text: String,
}

fn context(headers: &mut Headers) -> SerdeContext<'_> {
    SerdeContext {
        topic: "topic",
        part: RecordPart::Value,
        headers,
    }
}

fn write<T>(serde: &impl Serde<T>, data: &T) -> Result<Vec<u8>, SerdeError> {
    serde.serialize(context(&mut Headers::default()), data)
}

fn read<T>(serde: &impl Serde<T>, bytes: &[u8]) -> Result<T, SerdeError> {
    serde.deserialize(context(&mut Headers::default()), bytes)
}

fn assert_invalid<T: std::fmt::Debug>(outcome: Result<T, SerdeError>, reason: &str) {
    let has_reason =
        matches!(&outcome, Err(SerdeError::InvalidData(message)) if message.contains(reason));

    assert!(has_reason, "{outcome:?}");
}

#[test]
fn avro_is_resolved_to_the_schema_of_the_reader() {
    let registry = SchemaRegistry::in_memory();
    let old = AvroSerde::new(&registry, AVRO).unwrap();
    let bytes = write(&old, &Count { a: 5 }).unwrap();
    assert_eq!(bytes, [0, 0, 0, 0, 1, 0x0a]);

    let new = r#"{"type":"record","name":"R","fields":[
        {"name":"b","type":["null","string"],"default":null},{"name":"a","type":"long"}]}"#;
    let new = AvroSerde::new(&registry, new).unwrap();
    assert_eq!(
        read(&new, &bytes),
        Ok(serde_json::json!({"b": null, "a": 5}))
    );

    assert_invalid(write(&old, &Count { a: i64::MAX }), "expected int");
    assert_invalid(read::<Count>(&old, &bytes[..5]), "unexpected end");
    assert_invalid(read::<Count>(&old, b"{\"a\":5}"), "schema ID");
    assert_invalid(
        read::<Count>(&old, &[0, 0, 0, 0, 9, 0x0a]),
        "schema 9 is not registered",
    );

    let incompatible = AvroSerde::new(&registry, r#""string""#).unwrap();
    let text = "ab".to_owned();
    assert!(matches!(
        write(&incompatible, &text),
        Err(SerdeError::Misconfigured(_))
    ));
    assert_eq!(
        write(&incompatible.with_subject("other"), &text).unwrap(),
        b"\0\0\0\0\x02\x04ab"
    );
}

#[test]
fn protobuf_names_its_message_type() {
    let registry = SchemaRegistry::in_memory();
    let first = ProtobufSerde::new(&registry, PROTO, "A").unwrap();
    let nested = ProtobufSerde::new(&registry, PROTO, "B.D").unwrap();
    let message = Protobuf(Text {
        text: "a".to_owned(),
    });

    assert_eq!(write(&first, &message).unwrap(), b"\0\0\0\0\x01\0\x0a\x01a");
    let bytes = write(&nested, &message).unwrap();
    assert_eq!(bytes, b"\0\0\0\0\x01\x04\x02\x02\x0a\x01a");

    assert_eq!(read(&nested, &bytes), Ok(message));
    assert_invalid(read::<Protobuf<Text>>(&first, &bytes), "is B.D, not A");
    assert!(ProtobufSerde::new(&registry, PROTO, "E").is_err());
}

#[test]
fn json_is_validated_when_it_is_written() {
    let registry = SchemaRegistry::in_memory();
    let json = JsonSchemaSerde::new(&registry, JSON).unwrap();

    let bytes = write(&json, &Count { a: 1 }).unwrap();
    assert_eq!(bytes, b"\0\0\0\0\x01{\"a\":1}");
    assert_eq!(read(&json, &bytes), Ok(Count { a: 1 }));
    assert_invalid(write(&json, &Count { a: 10 }), "does not match the schema");

    let avro = AvroSerde::new(&registry, AVRO).unwrap();
    assert_invalid(read::<Count>(&avro, &bytes), "type JSON, not AVRO");
}

#[test]
fn schema_header_is_read_and_does_not_reach_the_output() {
    let registry = SchemaRegistry::in_memory();
    let text = AvroSerde::new(&registry, r#""string""#).unwrap();
    write(&text, &String::new()).unwrap();

    let topology = Topology::build("app", |builder| {
        let source = builder.source::<String, String>("in");
        source.key_serde(text).stream().to("out");
    });
    let mut driver = TestDriver::new(&topology.unwrap());

    let guid = [
        &[1][..],
        &0x095d71cf12556b9d5e330ad575b3df5d_u128.to_be_bytes(),
    ]
    .concat();
    let trace = ("trace".to_owned(), None);
    let input = TestRecord {
        key: Some(b"\x02k".to_vec()),
        value: Some(b"v".to_vec()),
        timestamp: Timestamp(0),
        headers: Headers(vec![
            ("__key_schema_id".to_owned(), Some(guid)),
            trace.clone(),
        ]),
    };
    driver.pipe_record("in", input.clone()).unwrap();

    let output = TestRecord {
        key: Some(b"k".to_vec()),
        headers: Headers(vec![trace]),
        ..input
    };
    assert_eq!(driver.read_records("out"), [output]);
}

/// Runs `test` with a registry that sends `responses` in order and then closes its port. Returns the request lines.
fn with_responses(
    properties: &str,
    responses: &[(u16, &str)],
    test: impl FnOnce(&SchemaRegistry),
) -> Vec<String> {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port should be free");
    let address = listener.local_addr().expect("the listener is bound");
    let properties = Properties::parse(&format!(
        "schema.registry.url=http://{address}\n{properties}"
    ));
    let registry =
        SchemaRegistry::from_properties(&properties).expect("the properties should be valid");

    let respond = move |(status, body): &(u16, &str)| -> std::io::Result<String> {
        let (mut stream, _) = listener.accept()?;
        let mut request = vec![0];
        stream.read_exact(&mut request)?;

        write!(
            stream,
            "HTTP/1.1 {status} X\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        )?;
        stream.shutdown(Shutdown::Write)?;
        stream.read_to_end(&mut request)?;

        let request = String::from_utf8_lossy(&request);
        Ok(request.lines().next().unwrap_or_default().to_owned())
    };

    // Not scoped, because a failed test must not wait for requests that never come.
    let responses = Vec::from_iter(
        responses
            .iter()
            .map(|(status, body)| (*status, (*body).to_owned())),
    );
    let server = std::thread::Builder::new().spawn(move || {
        let requests = responses
            .iter()
            .map(|(status, body)| respond(&(*status, body)));
        requests.collect::<std::io::Result<Vec<String>>>()
    });
    test(&registry);

    let requests = server
        .expect("the server should start")
        .join()
        .expect("the server should not panic");
    requests.expect("the server should respond")
}

#[test]
fn only_the_registry_itself_can_say_that_a_schema_is_missing() {
    let responses = [
        (503, "busy"),
        (404, "<html>no backend</html>"),
        (404, r#"{"error_code":404,"message":"HTTP 404 Not Found"}"#),
        (200, "<html>sign in</html>"),
        (401, r#"{"error_code":401,"message":"Unauthorized"}"#),
        (200, r#"{"schema":"\"no such type\""}"#),
        (404, r#"{"error_code":40403,"message":"Schema not found"}"#),
        (200, r#"{"schema":"\"int\""}"#),
    ];

    with_responses("", &responses, |registry| {
        let serde = AvroSerde::new(registry, r#""long""#).unwrap();
        let read_with_id = |id| read::<i64>(&serde, &[0, 0, 0, 0, id, 0x0a]);

        for _ in 0..4 {
            assert!(matches!(read_with_id(7), Err(SerdeError::Unavailable(_))));
        }
        assert!(matches!(read_with_id(7), Err(SerdeError::Misconfigured(_))));
        assert_invalid(read_with_id(7), "no such type");
        assert_invalid(read_with_id(7), "not registered");
        assert_eq!(read_with_id(7), Ok(5));

        // The registry is down now.
        assert_eq!(read_with_id(7), Ok(5));
        assert!(matches!(read_with_id(8), Err(SerdeError::Unavailable(_))));
    });
}

#[test]
fn schema_is_only_looked_up_if_registration_is_disabled() {
    let responses = [
        (404, "<html>no backend</html>"),
        (404, r#"{"error_code":40401,"message":"Subject not found"}"#),
        (200, r#"{"id":7,"schema":"\"long\""}"#),
    ];

    let requests = with_responses("auto.register.schemas=false", &responses, |registry| {
        let serde = AvroSerde::new(registry, r#""long""#).unwrap();

        assert!(matches!(write(&serde, &5), Err(SerdeError::Unavailable(_))));
        assert!(matches!(
            write(&serde, &5),
            Err(SerdeError::Misconfigured(_))
        ));
        for _ in 0..2 {
            assert_eq!(write(&serde, &5).unwrap(), [0, 0, 0, 0, 7, 0x0a]);
        }
    });

    assert_eq!(requests, ["POST /subjects/topic-value HTTP/1.1"; 3]);
}

#[test]
fn schema_with_a_write_rule_is_refused() {
    let version =
        r#"{"id":7,"schema":"\"long\"","ruleSet":{"domainRules":[{"name":"encrypt-pii"}]}}"#;
    let responses = [(200, version), (200, r#"{"id":7}"#), (200, version)];

    with_responses("", &responses, |registry| {
        let serde = AvroSerde::new(registry, r#""long""#).unwrap();

        for _ in 0..2 {
            let outcome = write(&serde, &5);
            let names_rule =
                matches!(&outcome, Err(SerdeError::Misconfigured(text)) if text.contains("pii"));
            assert!(names_rule, "{outcome:?}");
        }
    });
}

#[test]
fn cache_is_bounded() {
    let cache = Cache::new();
    let load = |key, value| cache.get_or_load(key, |_| Ok::<_, ()>(value));

    for key in 0..CACHE_ENTRIES_MAX {
        load(key, "first").unwrap();
    }
    assert_eq!(load(0, "second"), Ok("first"));

    load(CACHE_ENTRIES_MAX, "first").unwrap();
    assert_eq!(load(0, "second"), Ok("second"));
}
