//! Compares two things that the main comparison with Kafka ignores: response timing and the text of error messages.
//!
//! `kafka-4.4.0-heard.txt` holds Kafka's results and must be recorded on an idle machine. If Kafka delays a response,
//! Thalweg must delay it too. This check is reliable on a busy machine, because load can only make Thalweg's response
//! later. Error messages that differ from Kafka's are listed in `docs/book/differences.md`, so that page must be
//! regenerated when a message changes.

use crate::canonicalize::{DebugValue, mask_version_suffix, parse_debug};
use crate::differences::FASTER_THAN_KAFKA;
use crate::script::{format_transcript, parse_transcript};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A response faster than this counts as immediate.
const IMMEDIATE_THRESHOLD: Duration = Duration::from_millis(100);
/// A response slower than this counts as delayed.
const DELAYED_THRESHOLD: Duration = Duration::from_millis(300);

/// The latency and error messages of one response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ResponseDetails {
    latency: Duration,
    /// The response's error messages, in order.
    error_messages: Vec<String>,
}

impl ResponseDetails {
    pub(crate) fn new(debug: &str, version: i16, latency: Duration) -> ResponseDetails {
        let mut texts = Vec::new();
        collect_error_messages(&parse_debug(debug), &mut texts);
        ResponseDetails {
            latency,
            error_messages: texts
                .iter()
                .map(|text| mask_version_suffix(text, version))
                .collect(),
        }
    }
}

/// The latency and error messages of each response, keyed by the test request's label and API version.
pub(crate) type DetailsByStep = BTreeMap<(String, i16), ResponseDetails>;

fn collect_error_messages(value: &DebugValue, found: &mut Vec<String>) {
    match value {
        DebugValue::Struct(fields) => {
            for (name, value) in fields {
                match value {
                    DebugValue::Tuple(some, text) if name == "error_message" && some == "Some" => {
                        found.extend(text.iter().filter_map(|text| match text {
                            DebugValue::Text(text) => Some(text.clone()),
                            _ => None,
                        }));
                    }
                    value => collect_error_messages(value, found),
                }
            }
        }
        DebugValue::Tuple(_, values) | DebugValue::List(values) => values
            .iter()
            .for_each(|value| collect_error_messages(value, found)),
        DebugValue::Text(_) | DebugValue::Atom(_) => {}
    }
}

/// Formats the responses that were delayed or have error messages, in the format of `kafka-4.4.0-heard.txt`. Messages
/// are separated by tabs.
pub(crate) fn format_recording(all: &DetailsByStep) -> String {
    let has_text =
        |details: &ResponseDetails| details.error_messages.iter().any(|text| !text.is_empty());
    let notable = all
        .iter()
        .filter(|(_, details)| details.latency > DELAYED_THRESHOLD || has_text(details));
    let lines = notable.map(|((label, version), details)| {
        let when = if details.latency > DELAYED_THRESHOLD {
            "waited"
        } else {
            "at-once"
        };
        (
            label.clone(),
            *version,
            details
                .error_messages
                .iter()
                .fold(when.to_owned(), |line, text| line + "\t" + text),
        )
    });
    format_transcript(&lines.collect::<Vec<_>>())
}

/// Parses the output of [`format_recording`].
pub(crate) fn parse_recording(text: &str) -> DetailsByStep {
    let details = |line: String| {
        let mut cells = line.split('\t');
        let latency = if cells.next() == Some("waited") {
            2 * DELAYED_THRESHOLD
        } else {
            Duration::ZERO
        };
        ResponseDetails {
            latency,
            error_messages: cells.map(str::to_owned).collect(),
        }
    };
    parse_transcript(text)
        .into_iter()
        .map(|(step, line)| (step, details(line)))
        .collect()
}

/// Returns the labels of the test requests whose response was delayed in `slow` but immediate in `quick`.
pub(crate) fn steps_delayed_only_by<'a>(
    slow: &'a DetailsByStep,
    quick: &DetailsByStep,
) -> BTreeSet<&'a str> {
    let is_quick = |step| {
        quick
            .get(step)
            .is_some_and(|details| details.latency < IMMEDIATE_THRESHOLD)
    };
    let steps = slow
        .iter()
        .filter(|(step, details)| details.latency > DELAYED_THRESHOLD && is_quick(step));
    steps.map(|((label, _), _)| label.as_str()).collect()
}

/// Returns the labels of the test requests for which Kafka delays its response but Thalweg responds immediately.
/// Requests listed in `FASTER_THAN_KAFKA` are left out.
pub(crate) fn unexpectedly_fast_steps<'a>(
    kafka: &'a DetailsByStep,
    ours: &DetailsByStep,
) -> Vec<&'a str> {
    let has_reason = |label: &&str| FASTER_THAN_KAFKA.iter().any(|(step, _)| step == label);
    steps_delayed_only_by(kafka, ours)
        .into_iter()
        .filter(|label| !has_reason(label))
        .collect()
}

/// Renders the sections of `docs/book/differences.md` on response timing and error messages.
pub(crate) fn render_detail_sections(kafka: &DetailsByStep, ours: &DetailsByStep) -> String {
    let mut out = "\n### Response timing\n\nIf Kafka delays a response by more than 300 ms, Thalweg does too, \
        except for these requests.\n\n| request | reason |\n|---|---|\n"
        .to_owned();
    out.extend(
        FASTER_THAN_KAFKA
            .iter()
            .map(|(label, reason)| format!("| `{label}` | {reason} |\n")),
    );
    let both = kafka.iter().filter_map(|(step, theirs)| {
        Some(
            theirs
                .error_messages
                .iter()
                .zip(&ours.get(step)?.error_messages),
        )
    });
    let texts: BTreeSet<_> = both
        .flatten()
        .filter(|(theirs, our_text)| theirs != our_text && !theirs.is_empty())
        .collect();
    out.push_str(&format!(
        "\n### Error messages\n\n{} messages differ. Clients display the message but act on the error code.\n\n\
         | Kafka | Thalweg |\n|---|---|\n",
        texts.len()
    ));
    let cell = |text: &str| {
        text.replace('|', "\\|")
            .replace("\\n", " ")
            .replace("\\\"", "\"")
    };
    out.extend(
        texts
            .iter()
            .map(|(theirs, our_text)| format!("| {} | {} |\n", cell(theirs), cell(our_text))),
    );
    out
}

/// Checks the comparison itself: it must detect both a response that arrives too early and a changed error message.
#[test]
fn early_response_or_changed_error_message_is_detected() {
    let details = |text: &str, millis: u64| {
        let debug = format!("R {{ responses: [P {{ error_message: Some({text:?}) }}] }}");
        DetailsByStep::from([(
            ("Fetch.deleted-topic".to_owned(), 13),
            ResponseDetails::new(&debug, 13, Duration::from_millis(millis)),
        )])
    };
    let kafka = parse_recording(&format_recording(&details("No such topic.", 505)));
    let (same, other) = (details("No such topic.", 502), details("topic is gone", 1));
    assert_eq!(
        [
            unexpectedly_fast_steps(&kafka, &same),
            unexpectedly_fast_steps(&kafka, &other)
        ],
        [vec![], vec!["Fetch.deleted-topic"]]
    );
    assert!(render_detail_sections(&kafka, &same).contains("0 messages differ"));
    assert!(render_detail_sections(&kafka, &other).contains("| No such topic. | topic is gone |"));
}
