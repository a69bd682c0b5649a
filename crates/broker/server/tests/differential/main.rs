//! Differential tests: sends valid and hostile requests for every stable version of every supported API, and compares
//! the responses line by line with those of Apache Kafka 4.4.0.
//!
//! `kafka-4.4.0.txt` holds Kafka's recorded responses. Expected differences are listed only in `differences.rs`. For
//! each of them, `thalweg.txt` holds the exact response that Thalweg must return, so that a listed difference cannot
//! hide other changes.
//!
//! - To record Kafka again: `THALWEG_DIFFERENTIAL_RECORD=1 THALWEG_CONFORMANCE_TARGET=kafka cargo run -p conformance --
//!   every_api`. Without the first variable, Kafka is compared with the recording.
//! - `THALWEG_DIFFERENTIAL_TARGET=HOST:PORT` tests a fresh node running at that address.
//! - With `THALWEG_DIFFERENTIAL_PAGE=FILE`, that node is compared with the live Kafka at `THALWEG_DIFFERENTIAL_KAFKA`,
//!   as `cargo xtask diff` does. `differences_page.rs` checks that the resulting page is up to date.

#![expect(
    clippy::type_complexity,
    reason = "tables of test cases are easier to read with inline column types than with type aliases"
)]

mod acls;
mod authorization;
mod batches;
mod canonicalize;
mod cluster;
mod configs;
mod connection;
mod controller;
mod differences;
mod differences_page;
mod frames;
mod groups;
mod impersonation;
mod limits;
mod log_dir_moves;
mod node;
mod pinned_responses;
mod produce;
mod quotas;
mod read;
mod report;
mod response_details;
mod restart;
mod script;
mod share_groups;
mod streams;
mod telemetry;
mod tokens;
mod topics;
mod transactions;
mod users;
mod values;

use script::{RequestScript, format_transcript, parse_transcript};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

const TRANSCRIPT_FILE: &str = "kafka-4.4.0.txt";
const DETAILS_FILE: &str = "kafka-4.4.0-heard.txt";
const TRANSCRIPT_HEADER: &str = "# Apache Kafka 4.4.0's responses to the steps in this directory. Do not edit; see main.rs to record them.\n";

/// All responses from one broker.
struct BrokerResponses {
    lines: report::ResponseLines,
    details: response_details::DetailsByStep,
}

impl BrokerResponses {
    fn collect_from_broker(address: &str) -> BrokerResponses {
        let script = run_script(address);
        BrokerResponses {
            lines: parse_transcript(&format_transcript(&script.lines)),
            details: script.details,
        }
    }

    fn load_recorded() -> BrokerResponses {
        let read = |name| {
            std::fs::read_to_string(golden_path(name))
                .expect("Kafka's recorded responses should be checked in")
        };
        BrokerResponses {
            lines: parse_transcript(&read(TRANSCRIPT_FILE)),
            details: response_details::parse_recording(&read(DETAILS_FILE)),
        }
    }
}

fn record_kafka_transcript(kafka: &str) {
    let script = run_script(kafka);
    for (name, text) in [
        (TRANSCRIPT_FILE, format_transcript(&script.lines)),
        (
            DETAILS_FILE,
            response_details::format_recording(&script.details),
        ),
    ] {
        std::fs::write(golden_path(name), TRANSCRIPT_HEADER.to_owned() + &text)
            .expect("Kafka's responses should be written");
    }
}

fn run_script(address: &str) -> RequestScript {
    let mut script = RequestScript::new(address);
    cluster::empty_cluster(&mut script);
    cluster::api_versions(&mut script);
    topics::create_topics(&mut script);
    topics::delete_topics(&mut script);
    topics::create_partitions(&mut script);
    cluster::metadata_steps(&mut script);
    cluster::describe_topic_partitions(&mut script);
    cluster::describe_cluster(&mut script);
    cluster::describe_quorum(&mut script);
    produce::produce_steps(&mut script);
    produce::init_producer_id(&mut script);
    read::fetch_steps(&mut script);
    read::list_offsets(&mut script);
    read::leader_epochs(&mut script);
    read::delete_records(&mut script);
    cluster::describe_log_dirs(&mut script);
    groups::group_steps(&mut script);
    streams::streams_groups(&mut script);
    configs::describe_configs(&mut script);
    configs::alter_configs(&mut script);
    configs::incremental_alter_configs(&mut script);
    values::config_value_steps(&mut script);
    acls::acl_steps(&mut script);
    quotas::quota_steps(&mut script);
    users::sasl_and_scram_steps(&mut script);
    tokens::delegation_token_steps(&mut script);
    log_dir_moves::reassignment_steps(&mut script);
    cluster::update_features(&mut script);
    controller::controller_steps(&mut script);
    frames::malformed_frame_steps(&mut script);
    groups::txn_and_share_coordinator_steps(&mut script);
    transactions::transaction_steps(&mut script);
    telemetry::telemetry_steps(&mut script);
    // Send the share group requests last, because they create a topic that would appear in Kafka's responses to any
    // later requests.
    share_groups::share_group_steps(&mut script);
    script
}

fn golden_path(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
        .join("tests/differential")
        .join(name)
}

#[test]
fn every_api_and_version_responds_as_kafka_does() {
    if let Ok(kafka) = std::env::var("THALWEG_DIFFERENTIAL_RECORD") {
        return record_kafka_transcript(&kafka);
    }
    if let Ok(page) = std::env::var("THALWEG_DIFFERENTIAL_PAGE") {
        return compare_live_brokers(&page);
    }
    let kafka = BrokerResponses::load_recorded();
    if let Ok(address) = std::env::var("THALWEG_DIFFERENTIAL_KAFKA") {
        assert!(
            kafka.lines == BrokerResponses::collect_from_broker(&address).lines,
            "Kafka's responses differ from the recording"
        );
        return;
    }
    let query_broker = |address: &str| {
        (
            BrokerResponses::collect_from_broker(address),
            report::query_advertised_apis(address),
        )
    };
    let (ours, we_serve) = match std::env::var("THALWEG_DIFFERENTIAL_TARGET") {
        Ok(address) => query_broker(&address),
        Err(_) => query_broker(&node::ThalwegTestNode::start("differential").address()),
    };
    if std::env::var_os("THALWEG_DIFFERENTIAL_UPDATE").is_some() {
        pinned_responses::rewrite_pinned_responses(
            &compare_responses(&kafka.lines, &ours.lines).expected,
        );
    }
    assert_compatible(&kafka, &ours);
    differences_page::check_or_update_page(&kafka, &ours, &we_serve);
}

/// Compares a running Thalweg node with a running Kafka broker and writes the differences page. Run it on an idle
/// machine, because a response that arrives late also fails the comparison.
fn compare_live_brokers(page: &str) {
    let address = |name: &str| {
        std::env::var(name).expect("the variable should hold the address of a fresh broker")
    };
    let (kafka, target) = (
        address("THALWEG_DIFFERENTIAL_KAFKA"),
        address("THALWEG_DIFFERENTIAL_TARGET"),
    );
    let (theirs, ours) = (
        BrokerResponses::collect_from_broker(&kafka),
        BrokerResponses::collect_from_broker(&target),
    );
    let text = report::render_requests_section(
        &theirs.lines,
        &ours.lines,
        &report::query_advertised_apis(&kafka),
        &report::query_advertised_apis(&target),
    ) + &response_details::render_detail_sections(&theirs.details, &ours.details);
    std::fs::write(page, text).expect("the page should be writable");
    assert_compatible(&theirs, &ours);
    let late = response_details::steps_delayed_only_by(&ours.details, &theirs.details);
    assert!(
        late.is_empty(),
        "these responses are delayed, but Kafka sends them immediately: {late:?}"
    );
}

/// Asserts that Thalweg's responses differ from Kafka's only where expected. Also asserts that every expected
/// difference occurs, with the response saved in `thalweg.txt`.
fn assert_compatible(kafka: &BrokerResponses, ours: &BrokerResponses) {
    let ResponseComparison {
        unexpected,
        matched_difference_indexes,
        expected,
    } = compare_responses(&kafka.lines, &ours.lines);
    let stale: Vec<_> = (0..differences::EXPECTED_DIFFERENCES.len())
        .filter(|at| !matched_difference_indexes.contains(at))
        .collect();
    let stale: Vec<_> = stale
        .iter()
        .map(|at| differences::EXPECTED_DIFFERENCES[*at].0)
        .collect();
    assert!(
        unexpected.is_empty(),
        "{} steps differ:\n{}",
        unexpected.len(),
        unexpected.join("\n")
    );
    assert!(
        stale.is_empty(),
        "these differences no longer occur; remove them from the list: {stale:?}"
    );
    pinned_responses::check_pinned_responses(&expected);
    let too_soon = response_details::unexpectedly_fast_steps(&kafka.details, &ours.details);
    assert!(
        too_soon.is_empty(),
        "these responses are immediate, but Kafka delays them: {too_soon:?}"
    );
}

/// Returns whether Thalweg's response differs from Kafka's only by including an error message where Kafka returns just
/// an error code. That difference is allowed because the message helps anyone reading a client's log.
fn only_adds_error_message(theirs: &str, ours: &str) -> bool {
    let same = |(theirs, ours): (&str, &str)| {
        let wordless = ["error_message=null", "error_message=\"\""];
        theirs == ours
            || wordless
                .iter()
                .any(|field| theirs.replacen(field, "error_message=<text>", 1) == ours)
    };
    let (theirs, ours): (Vec<_>, Vec<_>) = (theirs.split(' ').collect(), ours.split(' ').collect());
    theirs.len() == ours.len() && theirs.into_iter().zip(ours).all(same)
}

/// Supported APIs for which Kafka's responses have not been recorded yet. AlterReplicaLogDirs is tested in
/// `tests/integration/recovery/log_dir_moves.rs` instead, with two log directories.
const UNRECORDED_APIS: [protocol::ApiKey; 1] = [protocol::ApiKey::AlterReplicaLogDirs];

#[test]
fn differential_tests_cover_every_version_of_every_api() {
    let kafka = BrokerResponses::load_recorded().lines;
    for (key, versions) in thalweg_server::supported_apis()
        .into_iter()
        .filter(|(key, _)| !UNRECORDED_APIS.contains(key))
    {
        let (named, frames) = (format!("{}.", key.name()), format!("{}.frame.", key.name()));
        let is_of = |label: &str| label.starts_with(&named) && !label.starts_with(&frames);
        for version in versions {
            let steps = kafka
                .keys()
                .filter(|(label, step_version)| *step_version == version && is_of(label))
                .count();
            assert!(steps > 0, "{} v{version} has no step", key.name());
        }
    }
}

/// The result of comparing our responses with Kafka's.
struct ResponseComparison {
    /// Unexpected differences.
    unexpected: Vec<String>,
    /// The indexes in `EXPECTED_DIFFERENCES` of the differences that actually occurred.
    matched_difference_indexes: BTreeSet<usize>,
    /// Thalweg's responses to the requests for which a difference from Kafka is expected.
    expected: BTreeMap<(String, i16), String>,
}

fn compare_responses(
    kafka: &BTreeMap<(String, i16), String>,
    ours: &BTreeMap<(String, i16), String>,
) -> ResponseComparison {
    let mut compared = ResponseComparison {
        unexpected: Vec::new(),
        matched_difference_indexes: BTreeSet::new(),
        expected: BTreeMap::new(),
    };
    let keys: BTreeSet<_> = kafka.keys().chain(ours.keys()).collect();
    for key in keys {
        let (theirs, our_line) = (kafka.get(key), ours.get(key));
        if theirs == our_line
            || theirs
                .zip(our_line)
                .is_some_and(|(theirs, our_line)| only_adds_error_message(theirs, our_line))
        {
            continue;
        }
        let format_line = |line: Option<&String>| line.map_or("nothing", String::as_str).to_owned();
        match differences::find_expected_difference(&key.0) {
            Some((at, _)) => {
                compared.matched_difference_indexes.insert(at);
                compared.expected.insert(key.clone(), format_line(our_line));
            }
            None => {
                compared.unexpected.push(format!(
                    "{} v{}\n  kafka {}\n  ours  {}",
                    key.0,
                    key.1,
                    format_line(theirs),
                    format_line(our_line)
                ));
            }
        }
    }
    compared
}
