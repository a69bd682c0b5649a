//! Runs test cases through Thalweg's streams library and compares the output, record by record, with that of Kafka
//! Streams 4.4.0. `testdata/README.md` explains where the expected results come from.

#[path = "../../examples/oracle/json_test_case.rs"]
mod json_test_case;
#[path = "../../examples/oracle/named_functions.rs"]
mod named_functions;

use json_test_case::InjectedFault;
use serde_json::Value as Json;
use std::collections::{BTreeMap, BTreeSet};

/// Groups the records by topic, preserving their order.
fn group_by_topic(result: &Json, part: &str) -> BTreeMap<String, Vec<Json>> {
    let mut topics: BTreeMap<String, Vec<Json>> = BTreeMap::new();
    for record in result[part].as_array().into_iter().flatten() {
        let topic = record["t"]
            .as_str()
            .expect("each record should have a topic");
        topics
            .entry(topic.to_owned())
            .or_default()
            .push(record.clone());
    }
    // Kafka Streams flushes a suppression buffer by iterating over a hash set, so the changelog records of one commit
    // have no defined order. Sort them before comparing.
    for (_, records) in topics
        .iter_mut()
        .filter(|(topic, _)| topic.contains("SUPPRESS"))
    {
        records.sort_by_key(|record| {
            (
                record["by"].as_u64(),
                record["kx"].as_str().map(str::to_owned),
            )
        });
    }
    topics
}

/// Parses a topology description into one entry per line. The names listed on a line are collected into a set, so that
/// their order does not affect comparisons.
fn parse_description_names(result: &Json) -> Vec<(String, BTreeSet<String>)> {
    let lines = result["topology"]
        .as_str()
        .unwrap_or_default()
        .lines()
        .map(str::trim);
    let parted = lines.filter(|line| !line.is_empty()).map(|line| {
        let (node, names) = line
            .split_once("(stores: ")
            .or_else(|| line.split_once(' '))
            .unwrap_or((line, ""));
        (
            node.to_owned(),
            names
                .split(", ")
                .map(|name| name.trim_matches(['[', ']', ')']).to_owned())
                .collect(),
        )
    });
    parted.collect()
}

/// Runs every JSON test case in `cases` and compares its output with the expected result. Reports all differences
/// together.
fn check_cases(cases: &str, expected_results: &str, fault: InjectedFault) -> usize {
    let mut differ = Vec::new();
    for (case, result) in cases.lines().zip(expected_results.lines()) {
        let [case, expected]: [Json; 2] = [case, result]
            .map(|line| serde_json::from_str(line).expect("each line should be JSON"));
        assert_eq!(
            case["id"], expected["id"],
            "cases and expected results should be in the same order"
        );
        let got = json_test_case::run_case(&case, fault);
        for part in ["out", "internal"] {
            let (expected, got) = (group_by_topic(&expected, part), group_by_topic(&got, part));
            if expected != got {
                let topic = expected
                    .keys()
                    .chain(got.keys())
                    .find(|topic| expected.get(*topic) != got.get(*topic));
                let topic = topic.expect("unequal maps should differ in some topic");
                let (expected, got) = (expected.get(topic), got.get(topic));
                differ.push(format!(
                    "{}: {topic}\n  expected {expected:?}\n  got      {got:?}",
                    case["id"]
                ));
            }
        }
        if expected["topology"].is_string()
            && parse_description_names(&expected) != parse_description_names(&got)
        {
            differ.push(format!(
                "{}: names\n{}\n{}",
                case["id"], expected["topology"], got["topology"]
            ));
        }
        // A restart resets the count of dropped records, so compare the counts only if no restarts were injected.
        if fault != InjectedFault::RestartAfterEachRecord && expected["dropped"] != got["dropped"] {
            differ.push(format!(
                "{}: dropped {} records, expected {}",
                case["id"], got["dropped"], expected["dropped"]
            ));
        }
    }
    assert!(
        differ.is_empty(),
        "{} differences\n{}",
        differ.len(),
        differ.join("\n")
    );
    assert_eq!(
        cases.lines().count(),
        expected_results.lines().count(),
        "each case should have an expected result"
    );
    cases.lines().count()
}

const CASES_JSONL: &str = include_str!("../../testdata/cases.jsonl");
const EXPECTED_RESULTS_JSONL: &str = include_str!("../../testdata/answers.jsonl");
const RANDOM_CASES_JSONL: &str = include_str!("../../testdata/random.jsonl");
const RANDOM_EXPECTED_RESULTS_JSONL: &str = include_str!("../../testdata/random-answers.jsonl");

#[test]
fn handwritten_cases_match_kafka_streams() {
    assert!(check_cases(CASES_JSONL, EXPECTED_RESULTS_JSONL, InjectedFault::None) >= 70);
}

#[test]
fn random_cases_match_kafka_streams() {
    assert_eq!(
        check_cases(
            RANDOM_CASES_JSONL,
            RANDOM_EXPECTED_RESULTS_JSONL,
            InjectedFault::None
        ),
        300
    );
}

#[test]
fn aborted_transactions_do_not_change_results() {
    check_cases(
        CASES_JSONL,
        EXPECTED_RESULTS_JSONL,
        InjectedFault::AbortFirstAttempt,
    );
    check_cases(
        RANDOM_CASES_JSONL,
        RANDOM_EXPECTED_RESULTS_JSONL,
        InjectedFault::AbortFirstAttempt,
    );
}

#[test]
fn restoring_stores_from_changelogs_does_not_change_results() {
    check_cases(
        CASES_JSONL,
        EXPECTED_RESULTS_JSONL,
        InjectedFault::RestartAfterEachRecord,
    );
    check_cases(
        RANDOM_CASES_JSONL,
        RANDOM_EXPECTED_RESULTS_JSONL,
        InjectedFault::RestartAfterEachRecord,
    );
}
