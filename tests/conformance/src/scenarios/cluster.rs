//! Scenarios with a three-node cluster and unmodified clients.

use super::cli_commands::{Cli, thalweg_binary};
use super::metrics::{http_get, sum_samples};
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::external_tools;
use conformance::harness::ScenarioContext;
use conformance::node::{BrokerKind, LaunchConfig};
use conformance::process::{CLIENT_DEADLINE, ChildProcess, run};
use conformance::table_peer::TablePeer;
use std::path::Path;
use std::process::Command;

const NODE_COUNT: usize = 3;
const RECORD_COUNT: usize = 5_000;
/// The number of records written to each partition. The consumer group reads none of them, so its lag on each partition
/// equals this number.
const LAG_PER_PARTITION: usize = 100;

/// Reads the topic as a consumer in the given rack, and returns the number of records.
type ReadInRack<'a> = &'a dyn Fn(&str) -> Result<usize, TestError>;

/// A consumer with `client.rack` fetches from the replica in its rack, even if that is a follower (KIP-392).
pub(super) fn fetches_from_same_rack_replica(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let (exe, kcat) = (thalweg_binary(context)?, external_tools::kcat_binary()?);
    let watched: Vec<String> = (0..NODE_COUNT)
        .map(|_| format!("127.0.0.1:{}", context.reserve_port()))
        .collect();
    let plan = |(number, metrics): (usize, &String)| {
        let plan = context
            .launch_config_for(BrokerKind::Thalweg)?
            .with_config("broker.rack", &format!("rack{number}"));
        let plan = plan.with_config(
            "replica.selector.class",
            "org.apache.kafka.common.replica.RackAwareReplicaSelector",
        );
        Ok(plan.with_config("thalweg.metrics.listen", metrics))
    };
    let plans: Result<Vec<LaunchConfig>, TestError> =
        watched.iter().enumerate().map(plan).collect();
    let (plans, running) = LaunchConfig::start_cluster(plans?, context)?;
    let cli = Cli {
        binary: exe,
        address: plans
            .iter()
            .map(LaunchConfig::address)
            .collect::<Vec<_>>()
            .join(","),
    };
    cli.run_for_stdout(&[
        "topic",
        "create",
        "rides",
        "--partitions",
        "1",
        "--replication-factor",
        "3",
    ])?;
    let lines = context.path("lines.txt");
    std::fs::write(&lines, "a ride\n".repeat(RECORD_COUNT)).context(lines.display())?;
    cli.run_with_stdin(&["produce", "rides"], &lines)?;
    let compared = cli.run_for_stdout(&["topic", "verify", "rides"])?;
    ensure(compared.matches("matches the leader").count() == 2, || {
        format!("replicas differ: {compared}")
    })?;
    let sent = || -> Result<Vec<f64>, TestError> {
        watched
            .iter()
            .map(|metrics| {
                Ok(sum_samples(
                    &http_get(metrics, "/metrics")?.1,
                    &["thalweg_fetched_bytes_total"],
                ))
            })
            .collect()
    };
    let read_with_kcat = |rack: &str| {
        let mut command = Command::new(&kcat);
        command.args(["-b", &cli.address, "-t", "rides"]);
        command.args(["-C", "-e", "-q", "-o", "beginning"]);
        command.args(["-X", &format!("client.rack={rack}")]);

        Ok(run(&mut command, CLIENT_DEADLINE)?
            .stdout_text()
            .lines()
            .count())
    };
    let read_with_rust = |rack: &str| {
        let option = format!("rack={rack}");
        let mut driver = TablePeer::start("rust", &cli.address, &[&option], &context.dir)?;

        Ok(driver
            .run_command(&format!("read rides 0 0 {RECORD_COUNT}"))?
            .len())
    };
    let clients: [(&str, ReadInRack<'_>); 2] =
        [("kcat", &read_with_kcat), ("rust", &read_with_rust)];

    for (client, read) in clients {
        for at in 0..NODE_COUNT {
            let before = sent()?;

            let count = read(&format!("rack{at}"))?;
            ensure(count == RECORD_COUNT, || {
                format!("{client} received {count} of {RECORD_COUNT} records")
            })?;

            let grew: Vec<bool> = sent()?
                .iter()
                .zip(&before)
                .map(|(now, before)| now > before)
                .collect();
            let expected: Vec<bool> = (0..NODE_COUNT).map(|other| other == at).collect();
            ensure(grew == expected, || {
                format!("{client} in rack{at} was served by {grew:?}")
            })?;
        }
    }

    std::fs::write(&lines, "a ride\n".repeat(LAG_PER_PARTITION)).context(lines.display())?;
    check_lag_reported_once(&cli, &lines, &watched)?;
    running.into_iter().try_for_each(ChildProcess::kill)
}

/// Checks that each partition's lag appears exactly once across the metrics of all nodes, even if the partition's
/// leader is not the group's coordinator. Transaction markers must not count toward the lag.
fn check_lag_reported_once(cli: &Cli, lines: &Path, watched: &[String]) -> Result<(), TestError> {
    cli.run_for_stdout(&[
        "topic",
        "create",
        "spread",
        "--partitions",
        "6",
        "--replication-factor",
        "3",
    ])?;
    for partition in 0..6 {
        let partition = partition.to_string();
        cli.run_with_stdin(
            &[
                "produce",
                "spread",
                "--partition",
                &partition,
                "--transaction",
            ],
            lines,
        )?;
    }
    cli.run_for_stdout(&[
        "group",
        "reset-offsets",
        "g",
        "--topic",
        "spread",
        "--to-earliest",
        "--execute",
    ])?;
    let all: Result<Vec<String>, TestError> = watched
        .iter()
        .map(|metrics| Ok(http_get(metrics, "/metrics")?.1))
        .collect();
    let text = all?.concat();
    for (name, expected) in [
        ("kafka_consumergroup_lag{", 6 * LAG_PER_PARTITION),
        ("kafka_consumergroup_lag_sum{", 6 * LAG_PER_PARTITION),
    ] {
        let reported = sum_samples(&text, &[name, "topic=\"spread\""]);
        ensure(reported == expected as f64, || {
            format!("{name}..}} is {reported}, expected {expected}")
        })?;
    }
    let partitions = sum_samples(&text, &["kafka_topic_partitions{", "spread"]);
    ensure(partitions == 6.0, || {
        format!("the metrics report {partitions} partitions, expected 6")
    })
}
