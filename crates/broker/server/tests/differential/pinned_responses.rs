//! Checks Thalweg's responses that intentionally differ from Kafka's against the copies saved ("pinned") in
//! `thalweg.txt`.
//!
//! An entry in `differences.rs` allows the response to a test request to differ in any way. This module checks, for
//! each API version, that the actual difference is still the intended one.

use crate::report::ResponseLines;
use crate::script::{format_transcript, parse_transcript};
use std::collections::BTreeSet;
use std::path::PathBuf;

const PINNED_FILE_HEADER: &str = "\
    # Thalweg's responses where it intentionally differs from Kafka. Review the diff when you regenerate it with:\n\
    # `THALWEG_DIFFERENTIAL_UPDATE=1 cargo test -p thalweg-server --test differential`\n";

fn pinned_file_path() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/differential/thalweg.txt")
}

/// Saves `actual` in `thalweg.txt` as the expected responses for the requests where Thalweg intentionally differs from
/// Kafka.
pub(crate) fn rewrite_pinned_responses(actual: &ResponseLines) {
    let lines: Vec<_> = actual
        .iter()
        .map(|((label, version), line)| (label.clone(), *version, line.clone()))
        .collect();
    std::fs::write(
        pinned_file_path(),
        PINNED_FILE_HEADER.to_owned() + &format_transcript(&lines),
    )
    .expect("the pinned responses should be written");
}

/// Checks the responses that differ from Kafka's against those saved in `thalweg.txt`. Fails if a response has changed,
/// or if a saved response no longer differs from Kafka's.
pub(crate) fn check_pinned_responses(actual: &ResponseLines) {
    let pinned = parse_transcript(
        &std::fs::read_to_string(pinned_file_path())
            .expect("the pinned responses should be readable"),
    );
    let changed = changed_responses(&pinned, actual);
    assert!(
        changed.is_empty(),
        "responses that differ from Kafka's no longer match the pinned ones:\n{}",
        changed.join("\n")
    );
}

fn changed_responses(pinned: &ResponseLines, actual: &ResponseLines) -> Vec<String> {
    let keys: BTreeSet<_> = pinned.keys().chain(actual.keys()).collect();
    let differing = keys
        .into_iter()
        .filter(|key| pinned.get(*key) != actual.get(*key));
    let format_line = |line: Option<&String>| line.map_or("Kafka's", String::as_str).to_owned();
    let formatted = differing.map(|key| {
        format!(
            "{} v{}\n  was {}\n  is  {}",
            key.0,
            key.1,
            format_line(pinned.get(key)),
            format_line(actual.get(key))
        )
    });
    formatted.collect()
}

/// Checks the comparison itself. It must fail if a response that is allowed to differ from Kafka's changes, or if that
/// response starts to match Kafka's in some version.
#[test]
fn changed_response_is_detected_even_if_it_may_differ_from_kafka() {
    let lines = |lines: &[(&str, i16, &str)]| -> ResponseLines {
        lines
            .iter()
            .map(|(label, version, line)| (((*label).to_owned(), *version), (*line).to_owned()))
            .collect()
    };
    let pinned = lines(&[("Produce.null", 8, "x"), ("Produce.null", 9, "x")]);
    assert!(changed_responses(&pinned, &pinned).is_empty());
    assert_eq!(
        changed_responses(
            &pinned,
            &lines(&[("Produce.null", 8, "x"), ("Produce.null", 9, "closed")])
        )
        .len(),
        1
    );
    assert_eq!(
        changed_responses(&pinned, &lines(&[("Produce.null", 9, "x")])),
        ["Produce.null v8\n  was x\n  is  Kafka's"]
    );
    assert_eq!(
        changed_responses(
            &pinned,
            &lines(&[
                ("Produce.null", 7, "x"),
                ("Produce.null", 8, "x"),
                ("Produce.null", 9, "x")
            ])
        )
        .len(),
        1
    );
}
