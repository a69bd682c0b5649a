//! Differential tests: sends valid and hostile requests for every stable version of every supported API, and compares
//! the responses line by line with those of Apache Kafka 4.4.0.
//!
//! `kafka-4.4.0.txt` is Kafka's transcript. Expected differences are listed only in `differences.rs`. Thalweg's
//! responses for those steps are pinned in `thalweg.txt`, so that each reason covers exactly one response.
//!
//! - To record Kafka again: `THALWEG_DIFFERENTIAL_RECORD=1 THALWEG_CONFORMANCE_TARGET=kafka cargo run -p conformance --
//!   every_api`. Without the first variable, Kafka is compared with the recording.
//! - `THALWEG_DIFFERENTIAL_TARGET=HOST:PORT` tests a fresh node running at that address.
//! - With `THALWEG_DIFFERENTIAL_PAGE=FILE`, that node is compared with the live Kafka at `THALWEG_DIFFERENTIAL_KAFKA`,
//!   as `cargo xtask diff` does. `book.rs` checks that the resulting page is up to date.

#![expect(
    clippy::type_complexity,
    reason = "tables of cases read better with their columns' types than with a name for each"
)]

mod acls;
mod batches;
mod book;
mod canon;
mod cluster;
mod configs;
mod controller;
mod differences;
mod frames;
mod groups;
mod heard;
mod impostors;
mod limits;
mod moves;
mod node;
mod pinned;
mod produce;
mod quotas;
mod read;
mod report;
mod restart;
mod rights;
mod script;
mod shares;
mod streams;
mod telemetry;
mod tokens;
mod topics;
mod transactions;
mod users;
mod values;
mod wire;

use script::{Script, parse, transcript};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

const LINES: &str = "kafka-4.4.0.txt";
const HEARD: &str = "kafka-4.4.0-heard.txt";
const HEADER: &str =
    "# What Apache Kafka 4.4.0 answers to the steps in this folder; recorded as main.rs says, not written.\n";

/// All responses from one broker.
struct BrokerResponses {
    lines: report::Lines,
    heard: heard::All,
}

impl BrokerResponses {
    fn of(address: &str) -> BrokerResponses {
        let script = played(address);
        BrokerResponses { lines: parse(&transcript(&script.lines)), heard: script.heard }
    }

    fn recorded() -> BrokerResponses {
        let read = |name| std::fs::read_to_string(golden(name)).expect("Kafka's answers are checked in");
        BrokerResponses { lines: parse(&read(LINES)), heard: heard::recorded(&read(HEARD)) }
    }
}

fn record(kafka: &str) {
    let script = played(kafka);
    for (name, text) in [(LINES, transcript(&script.lines)), (HEARD, heard::recording(&script.heard))] {
        std::fs::write(golden(name), HEADER.to_owned() + &text).expect("Kafka's answers are written");
    }
}

fn played(address: &str) -> Script {
    let mut script = Script::new(address);
    cluster::empty_cluster(&mut script);
    cluster::api_versions(&mut script);
    topics::create_topics(&mut script);
    topics::delete_topics(&mut script);
    topics::create_partitions(&mut script);
    cluster::metadata(&mut script);
    cluster::describe_topic_partitions(&mut script);
    cluster::describe_cluster(&mut script);
    cluster::describe_quorum(&mut script);
    produce::produce(&mut script);
    produce::init_producer_id(&mut script);
    read::fetches(&mut script);
    read::list_offsets(&mut script);
    read::leader_epochs(&mut script);
    read::delete_records(&mut script);
    cluster::describe_log_dirs(&mut script);
    groups::groups(&mut script);
    streams::streams_groups(&mut script);
    configs::describe_configs(&mut script);
    configs::alter_configs(&mut script);
    configs::incremental_alter_configs(&mut script);
    values::values(&mut script);
    acls::acls(&mut script);
    quotas::quotas(&mut script);
    users::users(&mut script);
    tokens::tokens(&mut script);
    moves::moves(&mut script);
    cluster::update_features(&mut script);
    controller::controller(&mut script);
    frames::frames(&mut script);
    groups::other_coordinators(&mut script);
    transactions::transactions(&mut script);
    telemetry::telemetry(&mut script);
    // Run last, because these steps create a topic that Kafka would then list.
    shares::shares(&mut script);
    script
}

fn golden(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/differential").join(name)
}

#[test]
fn every_api_and_version_answers_as_kafka_does() {
    if let Ok(kafka) = std::env::var("THALWEG_DIFFERENTIAL_RECORD") {
        return record(&kafka);
    }
    if let Ok(page) = std::env::var("THALWEG_DIFFERENTIAL_PAGE") {
        return live(&page);
    }
    let kafka = BrokerResponses::recorded();
    if let Ok(address) = std::env::var("THALWEG_DIFFERENTIAL_KAFKA") {
        assert!(kafka.lines == BrokerResponses::of(&address).lines, "Kafka does not answer as it was recorded");
        return;
    }
    let ask = |address: &str| (BrokerResponses::of(address), report::served(address));
    let (ours, we_serve) = match std::env::var("THALWEG_DIFFERENTIAL_TARGET") {
        Ok(address) => ask(&address),
        Err(_) => ask(&node::ThalwegTestNode::start("differential").address()),
    };
    if std::env::var_os("THALWEG_DIFFERENTIAL_RENEW").is_some() {
        pinned::renew(&compare(&kafka.lines, &ours.lines).wanted);
    }
    judge(&kafka, &ours);
    book::check(&kafka, &ours, &we_serve);
}

/// Compares two live brokers and writes the differences page. Needs an idle machine, because a late response also
/// fails.
fn live(page: &str) {
    let address = |name: &str| std::env::var(name).expect("the address of a fresh broker");
    let (kafka, target) = (address("THALWEG_DIFFERENTIAL_KAFKA"), address("THALWEG_DIFFERENTIAL_TARGET"));
    let (theirs, ours) = (BrokerResponses::of(&kafka), BrokerResponses::of(&target));
    let text = report::page(&theirs.lines, &ours.lines, &report::served(&kafka), &report::served(&target))
        + &heard::page(&theirs.heard, &ours.heard);
    std::fs::write(page, text).expect("the page is written");
    judge(&theirs, &ours);
    let late = heard::only_waited_for_by(&ours.heard, &theirs.heard);
    assert!(late.is_empty(), "Kafka answers these at once: {late:?}");
}

/// Asserts that there are no unexpected differences, and that every expected difference occurs and matches its pinned
/// response.
fn judge(kafka: &BrokerResponses, ours: &BrokerResponses) {
    let ResponseComparison { found, used, wanted } = compare(&kafka.lines, &ours.lines);
    let stale: Vec<_> = (0..differences::WANTED.len()).filter(|at| !used.contains(at)).collect();
    let stale: Vec<_> = stale.iter().map(|at| differences::WANTED[*at].0).collect();
    assert!(found.is_empty(), "{} steps differ:\n{}", found.len(), found.join("\n"));
    assert!(stale.is_empty(), "these differences are no more, take them off the list: {stale:?}");
    pinned::check(&wanted);
    let too_soon = heard::too_soon(&kafka.heard, &ours.heard);
    assert!(too_soon.is_empty(), "Kafka holds these answers back: {too_soon:?}");
}

/// Returns whether our line equals Kafka's except for an error message where Kafka returns only a code. Such messages
/// help anyone reading a client's log.
fn explains_more(theirs: &str, ours: &str) -> bool {
    let same = |(theirs, ours): (&str, &str)| {
        let wordless = ["error_message=null", "error_message=\"\""];
        theirs == ours || wordless.iter().any(|field| theirs.replacen(field, "error_message=<text>", 1) == ours)
    };
    let (theirs, ours): (Vec<_>, Vec<_>) = (theirs.split(' ').collect(), ours.split(' ').collect());
    theirs.len() == ours.len() && theirs.into_iter().zip(ours).all(same)
}

/// Supported APIs whose Kafka responses are not recorded yet. `tests/recovery/moves.rs` tests this one with two log
/// directories.
const UNRECORDED: [protocol::ApiKey; 1] = [protocol::ApiKey::AlterReplicaLogDirs];

#[test]
fn every_version_of_every_api_has_steps() {
    let kafka = BrokerResponses::recorded().lines;
    for (key, versions) in thalweg_server::served_apis().into_iter().filter(|(key, _)| !UNRECORDED.contains(key)) {
        let (named, frames) = (format!("{}.", key.name()), format!("{}.frame.", key.name()));
        let is_of = |label: &str| label.starts_with(&named) && !label.starts_with(&frames);
        for version in versions {
            let steps = kafka.keys().filter(|(label, of)| *of == version && is_of(label)).count();
            assert!(steps > 0, "{} v{version} has no step", key.name());
        }
    }
}

/// The result of comparing our responses with Kafka's.
struct ResponseComparison {
    /// Unexpected differences.
    found: Vec<String>,
    /// Indexes of the expected differences that occurred.
    used: BTreeSet<usize>,
    /// Our responses for the expected differences.
    wanted: BTreeMap<(String, i16), String>,
}

fn compare(kafka: &BTreeMap<(String, i16), String>, ours: &BTreeMap<(String, i16), String>) -> ResponseComparison {
    let mut compared = ResponseComparison { found: Vec::new(), used: BTreeSet::new(), wanted: BTreeMap::new() };
    let keys: BTreeSet<_> = kafka.keys().chain(ours.keys()).collect();
    for key in keys {
        let (theirs, own) = (kafka.get(key), ours.get(key));
        if theirs == own || theirs.zip(own).is_some_and(|(theirs, own)| explains_more(theirs, own)) {
            continue;
        }
        let said = |line: Option<&String>| line.map_or("nothing", String::as_str).to_owned();
        match differences::reason(&key.0) {
            Some((at, _)) => {
                compared.used.insert(at);
                compared.wanted.insert(key.clone(), said(own));
            }
            None => {
                compared.found.push(format!("{} v{}\n  kafka {}\n  ours  {}", key.0, key.1, said(theirs), said(own)));
            }
        }
    }
    compared
}
