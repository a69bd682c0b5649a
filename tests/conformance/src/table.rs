//! The scenario table: test cases (rows) that list commands and the output that every client must produce against any
//! broker.
//!
//! A row in `tests/conformance/table` has this format:
//!
//! ```text
//! ## name
//! needs 68                     run only if the broker supports this API key
//! shared                       every other client must read the same digest from the row's topic
//! also sarama kafkajs          extra clients to run; they skip rows that do not list them
//! - node: why                  a client that does not support the row, and the reason
//! - node<java: why             in a shared row: a client that cannot read what another one wrote
//! > command                    followed by the expected output, line by line
//! >? command                   retried until the output matches, because brokers apply changes with a delay
//! ! check                      checked against the log on disk instead of by a client
//! ```
//!
//! `$t` is the row's own topic and `$g` its own group. Expectations are recorded from Apache Kafka with its Java
//! client. Timestamps from the current run are shown as `now`.

use conformance::batches::Batch;
use conformance::error::{TestError, ensure, fail};
use conformance::process::{now, poll_until};
use conformance::table_peer::{CLIENT_LIBRARIES, TablePeer};
use conformance::wire;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How long a command marked `>?` in a test case is retried while its output differs from the expected output.
const STEP_RETRY_TIMEOUT: Duration = Duration::from_secs(60);
/// How many consecutive times a retried command (marked `>?`) must give the same output before that output is recorded
/// as the expected one.
const STABLE_OUTPUT_COUNT: usize = 20;
/// Timestamps at or above this value are assumed to have been generated during the current test run. The timestamps
/// that test cases set explicitly are lower, in November 2023.
const CURRENT_RUN_MIN_TIMESTAMP_MS: u64 = 1_701_000_000_000;

/// The files in `tests/conformance/table` that contain the test cases, in execution order.
pub(crate) const TABLE_FILES: &[&str] = &[
    "topics.txt",
    "produce.txt",
    "consume.txt",
    "groups.txt",
    "transactions.txt",
    "shares.txt",
];

/// A command or check, with its expected output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Step {
    pub(crate) kind: StepKind,
    pub(crate) command: String,
    pub(crate) expected: Vec<String>,
}

/// How a step is executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StepKind {
    /// A client command that runs once.
    Once,
    /// A client command that is retried until its output matches.
    RetryUntilMatch,
    /// A check of the log on disk by the harness.
    Check,
}

/// One test case in the scenario table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ScenarioRow {
    pub(crate) name: String,
    pub(crate) required_api_key: Option<i16>,
    pub(crate) is_cross_client: bool,
    /// The clients that run this test case in addition to the standard ones.
    pub(crate) extra_clients: Vec<String>,
    /// The clients that do not support this test case, each with a reason. An entry of the form `reader<writer` means
    /// that one client cannot read what the other wrote.
    pub(crate) limits: Vec<(String, String)>,
    pub(crate) steps: Vec<Step>,
}

/// The nodes that the test cases run against. Test cases are written for a single node; in a cluster, each topic gets a
/// replica on every node.
#[derive(Clone, Debug)]
pub(crate) struct TargetNodes {
    /// The log directory of one of the nodes.
    pub(crate) data: PathBuf,
    /// The addresses of all nodes except the one that the test clients bootstrap from.
    pub(crate) other_addresses: Vec<String>,
}

impl TargetNodes {
    pub(crate) fn single_node(data: &Path) -> TargetNodes {
        TargetNodes {
            data: data.to_owned(),
            other_addresses: Vec::new(),
        }
    }

    /// Sets the replication factor of a `create` command in a multi-node cluster, so that the topic has a replica on
    /// every node.
    ///
    /// A command only specifies its own replication factor to test that a value that is too large is rejected. Such a
    /// value is replaced with the number of nodes plus one, so that it is still too large.
    fn with_replication_factor(&self, command: String) -> String {
        let nodes = 1 + self.other_addresses.len();
        match command.split_once(" replicas=") {
            _ if nodes == 1 || !command.starts_with("create ") => command,
            Some((before, _)) => format!("{before} replicas={}", nodes + 1),
            None => format!("{command} replicas={nodes}"),
        }
    }

    /// Rewrites an output line from a cluster to match the expected output for a single node: a fully replicated
    /// partition is shown with one replica.
    fn normalize_line(&self, line: String) -> String {
        let fully_replicated = format!(" replicas={0} isr={0}", 1 + self.other_addresses.len());
        match line.split_once(" leader=") {
            Some((partition, rest))
                if !self.other_addresses.is_empty()
                    && rest.ends_with(&fully_replicated)
                    && !rest.starts_with('-') =>
            {
                format!("{partition} leader=1 replicas=1 isr=1")
            }
            _ => line,
        }
    }
}

/// Parses the test cases in one file from `tests/conformance/table`.
pub(crate) fn parse(text: &str) -> Result<Vec<ScenarioRow>, TestError> {
    let mut rows: Vec<ScenarioRow> = Vec::new();
    for line in text.lines().filter(|line| !line.is_empty()) {
        if let Some(name) = line.strip_prefix("## ") {
            let (extra_clients, limits, steps) = (Vec::new(), Vec::new(), Vec::new());
            rows.push(ScenarioRow {
                name: name.to_owned(),
                required_api_key: None,
                is_cross_client: false,
                extra_clients,
                limits,
                steps,
            });
            continue;
        }
        let Some(row) = rows.last_mut() else {
            return fail(format!("`{line}` appears before the first row"));
        };
        let step = |kind, command: &str| Step {
            kind,
            command: command.to_owned(),
            expected: Vec::new(),
        };
        if let Some(command) = line.strip_prefix(">? ") {
            row.steps.push(step(StepKind::RetryUntilMatch, command));
        } else if let Some(command) = line.strip_prefix("> ") {
            row.steps.push(step(StepKind::Once, command));
        } else if let Some(command) = line.strip_prefix("! ") {
            row.steps.push(step(StepKind::Check, command));
        } else if let Some(step) = row.steps.last_mut() {
            step.expected.push(line.to_owned());
        } else if let Some(key) = line.strip_prefix("needs ") {
            row.required_api_key = key.parse().ok();
        } else if line == "shared" {
            row.is_cross_client = true;
        } else if let Some(families) = line.strip_prefix("also ") {
            row.extra_clients = families.split(' ').map(str::to_owned).collect();
        } else if let Some((client, reason)) = line
            .strip_prefix("- ")
            .and_then(|limit| limit.split_once(": "))
        {
            row.limits.push((client.to_owned(), reason.to_owned()));
        } else {
            return fail(format!("row {}: unrecognized line `{line}`", row.name));
        }
    }
    Ok(rows)
}

/// Serializes test cases to their file format, so that newly recorded expected output can be saved.
pub(crate) fn serialize_rows(rows: &[ScenarioRow]) -> String {
    let mut out = String::new();
    for row in rows {
        let between = if out.is_empty() { "" } else { "\n" };
        out.push_str(&format!("{between}## {}\n", row.name));
        out.extend(row.required_api_key.map(|key| format!("needs {key}\n")));
        out.push_str(if row.is_cross_client { "shared\n" } else { "" });
        if !row.extra_clients.is_empty() {
            out.push_str(&format!("also {}\n", row.extra_clients.join(" ")));
        }
        out.extend(
            row.limits
                .iter()
                .map(|(client, reason)| format!("- {client}: {reason}\n")),
        );
        for step in &row.steps {
            let prefix = match step.kind {
                StepKind::Once => ">",
                StepKind::RetryUntilMatch => ">?",
                StepKind::Check => "!",
            };
            out.push_str(&format!("{prefix} {}\n", step.command));
            out.extend(step.expected.iter().map(|line| format!("{line}\n")));
        }
    }
    out
}

impl ScenarioRow {
    /// Returns whether the given client library runs this test case.
    pub(crate) fn applies_to(&self, family: &str) -> bool {
        CLIENT_LIBRARIES.contains(&family) || self.extra_clients.iter().any(|also| also == family)
    }

    /// Returns why `client` skips this test case, if it does. `client` is a client library name or a `reader<writer`
    /// pair of names.
    pub(crate) fn skip_reason(&self, client: &str) -> Option<&str> {
        self.limits
            .iter()
            .find(|(limited, _)| limited == client)
            .map(|(_, reason)| reason.as_str())
    }

    /// Returns the name of this test case's topic for the given client library. The name replaces `$t` in the commands.
    fn topic(&self, family: &str) -> String {
        format!("{family}-{}", self.name)
    }

    /// Runs all steps with one client. A failure names the step and the actual and expected output.
    pub(crate) fn run(&self, peer: &mut TablePeer, site: &TargetNodes) -> Result<(), TestError> {
        let family = peer.client_library.to_owned();
        for step in &self.steps {
            let actual = self.run_step(step, peer, &family, site)?;
            ensure(actual == step.expected, || describe_mismatch(step, &actual))?;
        }
        Ok(())
    }

    /// Like [`ScenarioRow::run`], but records the actual output as the expectation.
    pub(crate) fn record_expectations(
        &mut self,
        peer: &mut TablePeer,
        site: &TargetNodes,
    ) -> Result<(), TestError> {
        let family = peer.client_library.to_owned();
        for at in 0..self.steps.len() {
            if self.steps[at].kind == StepKind::Check {
                continue;
            }
            // Treat the output of a retried step as final once it has been the same several times in a row.
            let mut same = 0;
            while same
                < if self.steps[at].kind == StepKind::RetryUntilMatch {
                    STABLE_OUTPUT_COUNT
                } else {
                    1
                }
            {
                let once = Step {
                    kind: StepKind::Once,
                    ..self.steps[at].clone()
                };
                let actual = self.run_step(&once, peer, &family, site)?;
                same = if actual == self.steps[at].expected {
                    same + 1
                } else {
                    1
                };
                self.steps[at].expected = actual;
            }
        }
        Ok(())
    }

    /// Checks that the client `reader` can read the topic that the client `writer` wrote in this test case, by
    /// comparing digests of the records with the expected ones. Used for test cases marked `shared`.
    pub(crate) fn check_readable_by_other_client(
        &self,
        reader: &mut TablePeer,
        writer: &str,
        site: &TargetNodes,
    ) -> Result<(), TestError> {
        for step in self
            .steps
            .iter()
            .filter(|step| step.command.starts_with("digest "))
        {
            let actual = self.run_step(step, reader, writer, site)?;
            ensure(actual == step.expected, || describe_mismatch(step, &actual))?;
        }
        Ok(())
    }

    fn run_step(
        &self,
        step: &Step,
        peer: &mut TablePeer,
        family: &str,
        site: &TargetNodes,
    ) -> Result<Vec<String>, TestError> {
        let topic = self.topic(family);
        let group = format!("{topic}-group");
        let command =
            site.with_replication_factor(step.command.replace("$t", &topic).replace("$g", &group));
        let until = now() + STEP_RETRY_TIMEOUT;
        loop {
            let actual = match step.kind {
                StepKind::Check => await_stored_batches(&command, site).map(|()| Vec::new())?,
                _ => peer.run_command(&command)?,
            };
            if actual == ["created"] {
                await_leaders(
                    &command,
                    [&peer.address].into_iter().chain(&site.other_addresses),
                )?;
            }
            let nameless = actual
                .iter()
                .map(|line| line.replace(&group, "$g").replace(&topic, "$t"));
            let actual: Vec<String> = nameless
                .map(|line| site.normalize_line(normalize_timestamps(&line)))
                .collect();
            if step.kind != StepKind::RetryUntilMatch || actual == step.expected || now() > until {
                return Ok(actual);
            }
        }
    }
}

/// Runs a check of the segment files until it passes. Thalweg writes small batches to their segments up to a second
/// after it has acknowledged them.
fn await_stored_batches(command: &str, site: &TargetNodes) -> Result<(), TestError> {
    let check = || check_stored_batches(command, &site.data);

    // After the timeout, check once more, for the message that says what is wrong.
    poll_until(STEP_RETRY_TIMEOUT, String::new, || Ok(check().ok())).or_else(|_| check())
}

/// Waits until all partitions of a new topic have a leader. Partitions become available one at a time. If an idempotent
/// producer's first batch arrives before its partition is ready, Kafka may accept the second batch and then reject
/// every retry of the first.
pub(crate) fn await_leaders<'a>(
    create: &str,
    nodes: impl IntoIterator<Item = &'a String>,
) -> Result<(), TestError> {
    let until = now() + STEP_RETRY_TIMEOUT;
    let mut words = create.split(' ').skip(1);
    let (topic, count) = (
        words.next().unwrap_or_default(),
        words.next().and_then(|count| count.parse().ok()),
    );
    let mut streams = nodes
        .into_iter()
        .map(|node| wire::connect(node))
        .collect::<Result<Vec<_>, _>>()?;
    for partition in 0..count.unwrap_or(0) {
        for at in (0..streams.len()).cycle() {
            if wire::is_leader(&mut streams[at], topic, partition)? {
                break;
            }
            ensure(now() < until, || {
                format!("{topic}-{partition} has no leader")
            })?;
        }
    }
    Ok(())
}

fn describe_mismatch(step: &Step, actual: &[String]) -> String {
    let at = actual
        .iter()
        .zip(&step.expected)
        .position(|(one, other)| one != other);
    let at = at.unwrap_or(actual.len().min(step.expected.len()));
    let line = |lines: &[String]| {
        lines
            .get(at)
            .map_or("nothing".to_owned(), |line| format!("`{line}`"))
    };
    format!(
        "`{}`, line {}: {} where {} is expected",
        step.command,
        at + 1,
        line(actual),
        line(&step.expected)
    )
}

/// The errors for a producer that was fenced or timed out. Which one a client reports depends on the request that it
/// sent first.
const FENCING_ERRORS: [&str; 3] = [
    "error PRODUCER_FENCED",
    "error INVALID_PRODUCER_EPOCH",
    "error INVALID_TXN_STATE",
];

/// Normalizes the parts of an output line that vary between runs. A timestamp from the current run becomes `now`, and
/// the equivalent producer fencing errors are all mapped to one of them.
fn normalize_timestamps(line: &str) -> String {
    if FENCING_ERRORS.contains(&line) {
        return FENCING_ERRORS[0].to_owned();
    }
    let Some((before, rest)) = line.split_once(" ts=") else {
        return line.to_owned();
    };
    let end = rest.find(' ').unwrap_or(rest.len());
    match rest[..end].parse::<u64>() {
        Ok(ms) if ms >= CURRENT_RUN_MIN_TIMESTAMP_MS => format!("{before} ts=now{}", &rest[end..]),
        _ => line.to_owned(),
    }
}

/// Checks the stored batches with one of three commands:
/// - `codecs TOPIC PARTITIONS CODEC`: at least one batch uses the codec and the rest are uncompressed, because clients
///   skip compression that saves nothing.
/// - `batches TOPIC PARTITION MAX`: the records are in at most `MAX` batches.
/// - `idempotent TOPIC PARTITION yes|no`: all batches, or none, have a producer ID.
fn check_stored_batches(command: &str, data: &Path) -> Result<(), TestError> {
    let words: Vec<&str> = command.split(' ').collect();
    match words[..] {
        ["codecs", topic, partitions, codec] => {
            let mut found = Vec::new();
            for partition in 0..partitions.parse::<u32>().unwrap_or(0) {
                found.extend(read_batch_codecs(data, topic, partition)?);
            }
            let matches =
                found.contains(&codec) && found.iter().all(|one| *one == codec || *one == "none");
            ensure(matches, || {
                format!("`{command}`: the batches are stored as {found:?}")
            })
        }
        ["batches", topic, partition, max] => {
            let count = read_first_segment_batches(data, topic, partition)?.len();
            let matches = (1..=max.parse().unwrap_or(0)).contains(&count);
            ensure(matches, || {
                format!("`{command}`: there are {count} batches")
            })
        }
        ["idempotent", topic, partition, expected @ ("yes" | "no")] => {
            let batches = read_first_segment_batches(data, topic, partition)?;
            let matches = !batches.is_empty()
                && batches
                    .iter()
                    .all(|batch| batch.has_producer() == (expected == "yes"));
            ensure(matches, || format!("`{command}`: {batches:?}"))
        }
        _ => fail(format!("`{command}` is not a known check")),
    }
}

/// Returns the codec of each batch in a partition's first segment.
fn read_batch_codecs(
    data: &Path,
    topic: &str,
    partition: impl Display,
) -> Result<Vec<&'static str>, TestError> {
    const CODEC_NAMES: [&str; 5] = ["none", "gzip", "snappy", "lz4", "zstd"];
    let batches = read_first_segment_batches(data, topic, partition)?;
    Ok(batches
        .iter()
        .map(|batch| CODEC_NAMES.get(batch.codec()).copied().unwrap_or("?"))
        .collect())
}

/// Returns the batches in a partition's first segment.
fn read_first_segment_batches(
    data: &Path,
    topic: &str,
    partition: impl Display,
) -> Result<Vec<Batch>, TestError> {
    let path = data
        .join(format!("{topic}-{partition}"))
        .join("00000000000000000000.log");
    let bytes = std::fs::read(&path)
        .map_err(|error| TestError::Failed(format!("{}: {error}", path.display())))?;
    Ok(conformance::batches::split_batches(&bytes).0)
}

#[cfg(test)]
mod tests {
    use super::{StepKind, TABLE_FILES, normalize_timestamps, parse, serialize_rows};

    const SAMPLE_TABLE: &str = "## one\nneeds 68\nshared\nalso sarama kafkajs\n- node: it cannot\n> create $t 1\ncreated\n>? list $t\n! batches $t 0 5\n\n## two\n> x\n";

    #[test]
    fn table_round_trips_through_parse_and_write() {
        let rows = parse(SAMPLE_TABLE).expect("well-formed");
        assert_eq!(
            (
                rows.len(),
                rows[0].required_api_key,
                rows[0].is_cross_client
            ),
            (2, Some(68), true)
        );
        assert_eq!(rows[0].skip_reason("node"), Some("it cannot"));
        assert!(
            rows[0].applies_to("sarama")
                && !rows[1].applies_to("sarama")
                && rows[1].applies_to("node")
        );
        assert_eq!(rows[0].steps[0].expected, ["created"]);
        assert_eq!(
            rows[0]
                .steps
                .iter()
                .map(|step| step.kind)
                .collect::<Vec<_>>(),
            [StepKind::Once, StepKind::RetryUntilMatch, StepKind::Check]
        );
        assert_eq!(serialize_rows(&rows), SAMPLE_TABLE);
        assert!(parse("> a step before any row").is_err());
    }

    #[test]
    fn every_step_of_the_table_has_an_expectation() {
        for file in TABLE_FILES {
            let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR"))
                .join("table")
                .join(file);
            let rows = parse(&std::fs::read_to_string(&path).expect("the table file should exist"))
                .expect("well-formed");
            for row in &rows {
                let bare = |step: &&super::Step| {
                    step.kind == StepKind::Once
                        && step.expected.is_empty()
                        && !step.command.starts_with("list ")
                };
                assert_eq!(row.steps.iter().find(bare), None, "{file}, {}", row.name);
                let failed = row
                    .steps
                    .iter()
                    .flat_map(|step| &step.expected)
                    .find(|line| line.starts_with("failed "));
                assert_eq!(
                    failed, None,
                    "{file}, {}: a broker error should be recorded by its name",
                    row.name
                );
            }
        }
    }

    #[test]
    fn timestamps_of_current_run_are_normalized() {
        assert_eq!(
            normalize_timestamps("record 0 1 key=~ ts=1795000000000 headers="),
            "record 0 1 key=~ ts=now headers="
        );
        assert_eq!(
            normalize_timestamps("record 0 1 key=~ ts=1700000000001 headers="),
            "record 0 1 key=~ ts=1700000000001 headers="
        );
    }
}
