//! A default failover of a standby that is 70 ms away from a source with busy transactional producers.

use super::MAX_FAILOVERS;
use super::applications::{check_transfers, create_topics};
use super::cluster::{Cluster, KafkaRelease};
use super::mirror::Mirror;
use super::python_client::PythonClient;
use crate::scenarios::cli_commands::ensure_contains;
use conformance::delay_line::DelayLine;
use conformance::error::{TestError, ensure, fail};
use conformance::harness::ScenarioContext;
use conformance::node::LaunchConfig;
use conformance::process::{CLIENT_DEADLINE, run_unchecked};
use serde_json::json;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

const ROUND_TRIP: Duration = Duration::from_millis(70);
const PRODUCERS: [&str; 4] = ["north", "east", "south", "west"];
const NODES: usize = 3;

enum Outcome {
    FailedOver,
    /// The default has refused to fail over, for this reason.
    Refused(String),
}

/// The ports of the listener through which the mirror reaches a node of the source.
struct DistantListener {
    /// The port on which the node listens.
    port: u16,
    /// The port that the node advertises, where a delay line listens.
    advertised_port: u16,
}

/// A transaction whose commit the source has acknowledged.
struct Commit {
    id: String,
    /// The time of the acknowledgement, by the machine's monotonic clock.
    time_seconds: f64,
}

/// The recovery point advances, and the default failover leaves no partial transaction. Reports what it has lost.
pub(crate) fn default_failover(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    // The default must refuse if the machine has stalled just before the source was killed.
    for _ in 0..MAX_FAILOVERS {
        match kill_and_fail_over(context)? {
            Outcome::FailedOver => return Ok(()),
            Outcome::Refused(reason) => context.report_measurement(&reason),
        }
    }

    fail(format!("the default refused all {MAX_FAILOVERS} failovers"))
}

fn kill_and_fail_over(context: &ScenarioContext<'_>) -> Result<Outcome, TestError> {
    let listeners = RefCell::new(Vec::new());
    let mut source = Cluster::start(context, Some(KafkaRelease::V3_9), NODES, |config| {
        let listener = DistantListener::reserve(context);
        let config = listener.add_to(config);

        listeners.borrow_mut().push(listener);
        config
    })?;
    let destination = Cluster::thalweg(context, NODES)?;

    let mut delay_lines = Vec::new();
    let mut distant_addresses = Vec::new();
    for listener in listeners.into_inner() {
        let line = DelayLine::start(listener.advertised_port, listener.port, ROUND_TRIP)?;
        delay_lines.push(line);
        distant_addresses.push(format!("127.0.0.1:{}", listener.advertised_port));
    }

    // The producers start first, so that the mirror never sees an idle source.
    create_topics(&source)?;
    let producers = start_producers(&source)?;
    let mirror = Mirror::create(&destination, &["--source", &distant_addresses.join(",")])?;

    mirror.await_new_recovery_point()?;
    context.report_measurement(&mirror.measure_recovery_point_age()?);

    // A producer that has failed would make the rest easy.
    for producer in &producers {
        producer.await_records(producer.records().len() + 1)?;
    }
    source.kill()?;

    let mut command = destination
        .cli
        .build_command(&["mirror", "failover", "legacy", "--yes"]);
    let output = run_unchecked(&mut command, CLIENT_DEADLINE)?;
    if !output.status.success() {
        let explanation = ["the failover has not started", "recovery point"];
        ensure_contains(&output.stderr, &explanation)?;
        return Ok(Outcome::Refused(output.stderr.trim().to_owned()));
    }

    check_transfers(&destination)?;
    report_loss(&destination, &producers)?;
    Ok(Outcome::FailedOver)
}

fn start_producers(source: &Cluster<'_>) -> Result<Vec<PythonClient>, TestError> {
    let config = json!({ "bootstrap.servers": source.cli.address });

    let mut producers = Vec::new();
    for name in PRODUCERS {
        producers.push(PythonClient::start(source, "transfers", &config, &[name])?);
    }

    for producer in &producers {
        producer.await_records(1)?;
    }
    Ok(producers)
}

/// Checks that each producer has lost only its last commits. Reports the longest time from a producer's last commit
/// that the destination has to the last commit of any producer.
fn report_loss(destination: &Cluster<'_>, producers: &[PythonClient]) -> Result<(), TestError> {
    let visible = BTreeSet::from_iter(destination.read("transfers", "%s")?);

    let mut lost_count = 0;
    let mut total_count = 0;
    let mut complete_until_seconds = f64::MAX;
    let mut last_commit_seconds = f64::MIN;

    for producer in producers {
        let commits = commits_of(producer)?;
        let is_visible = |commit: &&Commit| visible.contains(&commit.id);
        let (kept, lost) = commits.split_at(commits.iter().take_while(is_visible).count());

        let Some(last_kept) = kept.last() else {
            return fail("the failover has lost the first commit of a producer");
        };
        ensure(!lost.iter().any(|commit| is_visible(&commit)), || {
            format!("the destination has a gap after {}", last_kept.id)
        })?;

        let last_commit = lost.last().unwrap_or(last_kept);
        lost_count += lost.len();
        total_count += commits.len();
        complete_until_seconds = complete_until_seconds.min(last_kept.time_seconds);
        last_commit_seconds = last_commit_seconds.max(last_commit.time_seconds);
    }

    destination.context.report_measurement(&format!(
        "the default failover lost {:.2} s of commits (target: at most 2 s), {lost_count} of {total_count} \
         transactions",
        last_commit_seconds - complete_until_seconds
    ));
    Ok(())
}

fn commits_of(producer: &PythonClient) -> Result<Vec<Commit>, TestError> {
    let mut commits = Vec::new();

    for line in producer.records() {
        let (id, time) = line.split_once(' ').unwrap_or_default();
        let Ok(time_seconds) = time.parse() else {
            return fail(format!("expected an ID and a time, but found `{line}`"));
        };

        commits.push(Commit {
            id: id.to_owned(),
            time_seconds,
        });
    }
    Ok(commits)
}

impl DistantListener {
    fn reserve(context: &ScenarioContext<'_>) -> DistantListener {
        DistantListener {
            port: context.reserve_port(),
            advertised_port: context.reserve_port(),
        }
    }

    fn add_to(&self, config: LaunchConfig) -> LaunchConfig {
        let local = format!("PLAINTEXT://{}", config.address());
        let controller = format!("CONTROLLER://127.0.0.1:{}", config.controller_port);

        let listeners = format!("{local},{controller},DISTANT://127.0.0.1:{}", self.port);
        let advertised = format!("{local},DISTANT://127.0.0.1:{}", self.advertised_port);
        let protocols = "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,DISTANT:PLAINTEXT";

        config
            .with_config("listeners", &listeners)
            .with_config("advertised.listeners", &advertised)
            .with_config("listener.security.protocol.map", protocols)
    }
}
