//! Compares what the transcript omits: response timing and error message text.
//!
//! `kafka-4.4.0-heard.txt` holds Kafka's results and must be recorded on an idle machine. A response that Kafka delays
//! must be delayed here too; a busy machine can only make ours later. Differing messages are listed on the differences
//! page, so changing one makes that page stale.

use crate::canon::{Value, tree, without_version};
use crate::differences::SOONER_THAN_KAFKA;
use crate::script::{parse, transcript};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A response faster than this counts as immediate.
const AT_ONCE: Duration = Duration::from_millis(100);
/// A response slower than this counts as delayed.
const WAITED: Duration = Duration::from_millis(300);

/// The latency and error messages of one response.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ResponseDetails {
    after: Duration,
    /// The response's error messages, in order.
    texts: Vec<String>,
}

impl ResponseDetails {
    pub(crate) fn of(debug: &str, version: i16, after: Duration) -> ResponseDetails {
        let mut texts = Vec::new();
        find_texts(&tree(debug), &mut texts);
        ResponseDetails { after, texts: texts.iter().map(|text| without_version(text, version)).collect() }
    }
}

/// Observations by step label and version.
pub(crate) type All = BTreeMap<(String, i16), ResponseDetails>;

fn find_texts(value: &Value, found: &mut Vec<String>) {
    match value {
        Value::Struct(fields) => {
            for (name, value) in fields {
                match value {
                    Value::Tuple(some, text) if name == "error_message" && some == "Some" => {
                        found.extend(text.iter().filter_map(|text| match text {
                            Value::Text(text) => Some(text.clone()),
                            _ => None,
                        }));
                    }
                    value => find_texts(value, found),
                }
            }
        }
        Value::Tuple(_, values) | Value::List(values) => values.iter().for_each(|value| find_texts(value, found)),
        Value::Text(_) | Value::Atom(_) => {}
    }
}

/// Formats the responses that were delayed or have error messages, in the committed file format. Messages are separated
/// by tabs.
pub(crate) fn recording(all: &All) -> String {
    let has_text = |heard: &ResponseDetails| heard.texts.iter().any(|text| !text.is_empty());
    let worth_it = all.iter().filter(|(_, heard)| heard.after > WAITED || has_text(heard));
    let lines = worth_it.map(|((label, version), heard)| {
        let when = if heard.after > WAITED { "waited" } else { "at-once" };
        (label.clone(), *version, heard.texts.iter().fold(when.to_owned(), |line, text| line + "\t" + text))
    });
    transcript(&lines.collect::<Vec<_>>())
}

/// Parses a [`recording`].
pub(crate) fn recorded(text: &str) -> All {
    let heard = |line: String| {
        let mut cells = line.split('\t');
        let after = if cells.next() == Some("waited") { 2 * WAITED } else { Duration::ZERO };
        ResponseDetails { after, texts: cells.map(str::to_owned).collect() }
    };
    parse(text).into_iter().map(|(step, line)| (step, heard(line))).collect()
}

/// Returns the steps that `slow` delayed and `quick` responded to immediately.
pub(crate) fn only_waited_for_by<'a>(slow: &'a All, quick: &All) -> BTreeSet<&'a str> {
    let is_quick = |step| quick.get(step).is_some_and(|heard| heard.after < AT_ONCE);
    let steps = slow.iter().filter(|(step, heard)| heard.after > WAITED && is_quick(step));
    steps.map(|((label, _), _)| label.as_str()).collect()
}

/// Returns the steps that Kafka delays and this node responds to immediately, without a listed reason.
pub(crate) fn too_soon<'a>(kafka: &'a All, ours: &All) -> Vec<&'a str> {
    let has_reason = |label: &&str| SOONER_THAN_KAFKA.iter().any(|(step, _)| step == label);
    only_waited_for_by(kafka, ours).into_iter().filter(|label| !has_reason(label)).collect()
}

/// Renders the page's sections on response timing and error messages.
pub(crate) fn page(kafka: &All, ours: &All) -> String {
    let mut out =
        "\n### When answers come\n\nAn answer that Kafka holds back for more than 300 ms is held back here too, \
        except these.\n\n| request | why |\n|---|---|\n"
            .to_owned();
    out.extend(SOONER_THAN_KAFKA.iter().map(|(label, why)| format!("| `{label}` | {why} |\n")));
    let both = kafka.iter().filter_map(|(step, theirs)| Some(theirs.texts.iter().zip(&ours.get(step)?.texts)));
    let texts: BTreeSet<_> = both.flatten().filter(|(theirs, own)| theirs != own && !theirs.is_empty()).collect();
    out.push_str(&format!(
        "\n### What errors say\n\n{} texts differ. Clients show them to people and go by the codes.\n\n\
         | Kafka | Thalweg |\n|---|---|\n",
        texts.len()
    ));
    let cell = |text: &str| text.replace('|', "\\|").replace("\\n", " ").replace("\\\"", "\"");
    out.extend(texts.iter().map(|(theirs, own)| format!("| {} | {} |\n", cell(theirs), cell(own))));
    out
}

/// Negative control.
#[test]
fn early_response_or_changed_error_message_is_detected() {
    let heard = |text: &str, millis: u64| {
        let debug = format!("R {{ responses: [P {{ error_message: Some({text:?}) }}] }}");
        All::from([(
            ("Fetch.deleted-topic".to_owned(), 13),
            ResponseDetails::of(&debug, 13, Duration::from_millis(millis)),
        )])
    };
    let kafka = recorded(&recording(&heard("No such topic.", 505)));
    let (same, other) = (heard("No such topic.", 502), heard("topic is gone", 1));
    assert_eq!([too_soon(&kafka, &same), too_soon(&kafka, &other)], [vec![], vec!["Fetch.deleted-topic"]]);
    assert!(page(&kafka, &same).contains("0 texts differ"));
    assert!(page(&kafka, &other).contains("| No such topic. | topic is gone |"));
}
