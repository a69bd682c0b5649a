//! Tests the searches that the console builds from plain text.

use super::{DecodedRecord, RecordFilter};

const KEY: &[u8] = br#"{"schema": {"type": "struct"}, "payload": {"id": 29}}"#;
const VALUE: &[u8] = br#" {"name": "M\u00fcller \ud83d\ude00", "url": "a\/b"}"#;

/// Returns whether `filter` matches the sample record. If it does, checks that its prefilter keeps the record.
fn finds(filter: RecordFilter) -> bool {
    let is_match = filter.matches(&DecodedRecord {
        partition: 0,
        offset: 0,
        timestamp: 0,
        size: 0,
        key: Some(KEY.into()),
        value: Some(VALUE.into()),
        headers: &|| vec![("trace".to_owned(), Some(b"t19999=".to_vec()))],
    });

    let stored = [KEY, VALUE, b"trace", b"t19999="].concat();
    let is_ruled_out = filter
        .prefilter()
        .is_some_and(|prefilter| prefilter.rules_out(&stored));
    assert!(!(is_match && is_ruled_out), "{filter:?}");
    is_match
}

#[test]
fn text_is_found_behind_json_escapes() {
    for text in ["Müller 😀", r"M\u00fc", "a/b", r#""name": "Mü"#] {
        assert!(finds(RecordFilter::containing(text)), "{text}");
    }
    for expression in ["value contains 'Müller'", "value matches 'Mü.*😀'"] {
        assert!(finds(RecordFilter::parse(expression).expect(expression)));
    }
    assert!(!finds(RecordFilter::containing("Möller")));
}

#[test]
fn prefilter_is_not_defeated_by_a_stray_backslash() {
    let prefilter = RecordFilter::containing("a/b").prefilter();
    assert_eq!(prefilter.map(|text| text.rules_out(br"a\/b")), Some(false));

    let prefilter = RecordFilter::containing("plain").prefilter();
    assert_eq!(prefilter.map(|text| text.rules_out(br"a\/b")), Some(true));
}

#[test]
fn header_is_found_by_name_or_value() {
    for text in ["trace", "t19999", "trace=199", "999="] {
        assert!(finds(RecordFilter::with_header(text)), "{text}");
    }
    for text in ["name", "other=199", "trace=2"] {
        assert!(!finds(RecordFilter::with_header(text)), "{text}");
    }
}

#[test]
fn connect_key_is_found_by_its_payload() {
    assert!(finds(RecordFilter::with_key(r#"{"id": 29}"#)));
    assert!(finds(RecordFilter::with_key(&String::from_utf8_lossy(KEY))));
    assert!(!finds(RecordFilter::with_key(r#"{"id": 2}"#)));
}
