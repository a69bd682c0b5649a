use super::{DecodedRecord, Headers, RecordField, RecordFilter};
use std::borrow::Cow;

fn filter_matches(expression: &str) -> bool {
    let headers = || -> Headers {
        vec![
            ("trace-id".to_owned(), Some(b"abc".to_vec())),
            ("tag".to_owned(), None),
            ("tag".to_owned(), Some(b"two".to_vec())),
            ("kafka.part".to_owned(), Some(vec![0, 0, 0, 7])),
        ]
    };
    let value =
        br#"{"price":1.10,"id":9007199254740993,"who":{"name":"Zo\u00eb"},"items":[{"n":1},{"n":5}],"gone":null}"#;
    let record = DecodedRecord {
        partition: 3,
        offset: 42,
        timestamp: 1_795_514_400_000,
        size: 120,
        key: Some(Cow::Owned(77_i64.to_be_bytes().to_vec())),
        value: Some(Cow::Borrowed(value)),
        headers: &headers,
    };
    RecordFilter::parse(expression)
        .expect(expression)
        .matches(&record)
}

#[test]
fn expressions_match_record_contents() {
    for yes in [
        "value.price = 1.1",
        "value.price >= 1.10 and value.price < 2",
        "value.id = 9007199254740993",
        "value.who.name = 'Zoë'",
        "value.items.n = 5",
        "value.items[1].n = 5",
        "value['price'] > 1",
        "value contains '\"price\"'",
        "value matches 'pri.e'",
        "value ~ '^\\{'",
        "value.gone = null and value.nothing = null",
        "value.price != null",
        "value.nothing != 5",
        "key = 77",
        "key > 70 && key < 80",
        "header['trace-id'] = 'abc'",
        "header.tag = 'two'",
        "header.tag = null",
        "header.none = null",
        "header.kafka.part = 7",
        "partition = 3 and offset > 41 and size < 200 and timestamp > 1795514399999",
        "anywhere contains 'trace'",
        "not (partition = 1 or partition = 2)",
        "partition = 1 or partition = 3 and offset = 42",
        "NOT value.price = 2",
    ] {
        assert!(filter_matches(yes), "{yes}");
    }
    for no in [
        "value.id = 9007199254740992",
        "value.price = '1.1x'",
        "value.items[0].n = 5",
        "value = null",
        "key = null",
        "value.nothing > 0",
        "header.none contains 'x'",
        "(partition = 1 or partition = 3) and offset = 41",
    ] {
        assert!(!filter_matches(no), "{no}");
    }
}

/// A tombstone has no value, whereas the text `null` is a value.
#[test]
fn tombstone_differs_from_the_text_null() {
    let matches = |value: Option<&'static [u8]>, expression: &str| {
        let none = Headers::new;
        let (partition, offset, timestamp, size, key) = (0, 0, 0, 0, None);
        let record = DecodedRecord {
            partition,
            offset,
            timestamp,
            size,
            key,
            value: value.map(Cow::Borrowed),
            headers: &none,
        };
        RecordFilter::parse(expression)
            .expect(expression)
            .matches(&record)
    };
    assert!(matches(None, "value = null") && !matches(Some(b"null"), "value = null"));
    assert!(matches(Some(b"null"), "value = 'null'") && !matches(None, "value = 'null'"));
}

#[test]
fn syntax_error_reports_its_position() {
    for (text, at, reason) in [
        ("", 0, "one of value"),
        ("price > 1", 0, "value.price"),
        ("value.price", 11, "one of ="),
        ("value.price > ", 14, "a number"),
        ("value.price > abc", 14, "in quotes"),
        ("value = 'abc", 8, "unterminated string"),
        ("(key = 1", 8, "`)` is missing"),
        ("key = 1 key = 2", 8, "`and` or `or`"),
        ("value ~ '('", 8, "pattern"),
        ("value[x] = 1", 6, "a number in brackets"),
        ("key = 1 § 2", 8, "§"),
        ("value > null", 12, "can only be compared"),
    ] {
        let error = RecordFilter::parse(text).expect_err(text);
        assert!(
            error.position == at && error.message.contains(reason),
            "{text}: {error:?}"
        );
    }
    let deep = "(".repeat(100_000);
    assert!(
        RecordFilter::parse(&deep)
            .expect_err("excessive nesting should be rejected")
            .message
            .contains("more than 64 levels")
    );
}

#[test]
fn key_filter_matches_exactly_and_text_filter_matches_substrings() {
    let none = Headers::new;
    let record = DecodedRecord {
        partition: 0,
        offset: 0,
        timestamp: 0,
        size: 0,
        key: Some(Cow::Borrowed(b"lagos-7")),
        value: None,
        headers: &none,
    };
    let all = RecordFilter::all_of(vec![
        RecordFilter::with_key("lagos-7"),
        RecordFilter::containing("gos"),
    ]);
    assert!(all.matches(&record));
    assert!(
        !RecordFilter::with_key("lagos").matches(&record)
            && !RecordFilter::containing("Lagos").matches(&record)
    );
}

#[test]
fn paths_may_leave_out_the_payload_of_a_connect_envelope() {
    let value = br#"{"schema":{"type":"struct"},"payload":{"after":{"city":"Oslo"}}}"#;
    let record = DecodedRecord {
        partition: 0,
        offset: 0,
        timestamp: 0,
        size: 0,
        key: None,
        value: Some(Cow::Borrowed(value)),
        headers: &Headers::new,
    };

    for (expression, expected) in [
        ("value.after.city = 'Oslo'", true),
        ("value.payload.after.city = 'Oslo'", true),
        ("value.schema.type = 'struct'", true),
        ("value.after.city = null", false),
        ("value.before.city = null", true),
    ] {
        let filter = RecordFilter::parse(expression).expect(expression);
        assert_eq!(filter.matches(&record), expected, "{expression}");
    }
}

#[test]
fn field_is_a_path_in_the_key_or_the_value() {
    for valid in ["key.id", "value['a b'][0].c"] {
        assert!(RecordField::parse(valid).is_ok(), "{valid}");
    }
    for invalid in ["", "value", "offset", "city", "value.a = 1"] {
        assert!(RecordField::parse(invalid).is_err(), "{invalid}");
    }
}

/// Regression test: `timestamp < '2020-01-01'` compared digits as text, and matched every record.
#[test]
fn numeric_attributes_are_never_compared_as_text() {
    assert!(!filter_matches("timestamp < '2020-01-01'"));
    assert!(filter_matches("timestamp = '2026-11-24 11:00 +0100'"));
    assert!(filter_matches("size < '1KiB' and offset = '42'"));

    for expression in [
        "timestamp > 'yesterday'",
        "timestamp > '10:00'",
        "size > '1,000'",
        "offset < 'end'",
        "partition = true",
    ] {
        let error = RecordFilter::parse(expression).unwrap_err();
        assert_eq!(Some(error.position - 1), expression.rfind(' '), "{error}");
    }
}
