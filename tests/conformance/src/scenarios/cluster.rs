//! Scenarios with a three-node cluster and unmodified clients.

use super::commands::{Cli, program};
use super::observe::{get, sample};
use conformance::fault::{ErrorContext, Fault, ensure};
use conformance::node::{Kind, Plan};
use conformance::peers;
use conformance::process::{CLIENT_DEADLINE, Running, run};
use conformance::rig::ScenarioContext;
use std::path::Path;
use std::process::Command;

const NODES: usize = 3;
const RECORDS: usize = 5_000;
/// The number of unread records per partition for the group.
const UNREAD: usize = 100;

/// A consumer with `client.rack` fetches from the replica in its rack, even if that is a follower (KIP-392).
pub(super) fn reads_by_rack(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    let (program, kcat) = (program(scene)?, peers::kcat()?);
    let watched: Vec<String> = (0..NODES).map(|_| format!("127.0.0.1:{}", scene.port())).collect();
    let plan = |(number, metrics): (usize, &String)| {
        let plan = scene.plan_of(Kind::Thalweg)?.with("broker.rack", &format!("rack{number}"));
        let plan = plan.with("replica.selector.class", "org.apache.kafka.common.replica.RackAwareReplicaSelector");
        Ok(plan.with("thalweg.metrics.listen", metrics))
    };
    let plans: Result<Vec<Plan>, Fault> = watched.iter().enumerate().map(plan).collect();
    let (plans, running) = Plan::start_together(plans?, scene)?;
    let cli = Cli { program, address: plans.iter().map(Plan::address).collect::<Vec<_>>().join(",") };
    cli.text(&["topic", "create", "rides", "--partitions", "1", "--replication-factor", "3"])?;
    let lines = scene.path("lines.txt");
    std::fs::write(&lines, "a ride\n".repeat(RECORDS)).during(lines.display())?;
    cli.fed(&["produce", "rides"], &lines)?;
    let compared = cli.text(&["topic", "verify", "rides"])?;
    ensure(compared.matches("has what the leader has").count() == 2, || format!("replicas differ: {compared}"))?;
    let sent = || -> Result<Vec<f64>, Fault> {
        watched
            .iter()
            .map(|metrics| Ok(sample(&get(metrics, "/metrics")?.1, &["thalweg_fetched_bytes_total"])))
            .collect()
    };
    for at in 0..NODES {
        let before = sent()?;
        let mut command = Command::new(&kcat);
        command.args(["-b", &cli.address, "-t", "rides", "-C", "-e", "-q", "-o", "beginning"]);
        command.args(["-X", &format!("client.rack=rack{at}")]);
        let read = run(&mut command, CLIENT_DEADLINE)?.text().lines().count();
        ensure(read == RECORDS, || format!("{read} of {RECORDS} records came"))?;
        let grew: Vec<bool> = sent()?.iter().zip(&before).map(|(now, before)| now > before).collect();
        let expected: Vec<bool> = (0..NODES).map(|other| other == at).collect();
        ensure(grew == expected, || format!("a consumer in rack{at} was served by {grew:?}"))?;
    }
    std::fs::write(&lines, "a ride\n".repeat(UNREAD)).during(lines.display())?;
    lag_is_told_once(&cli, &lines, &watched)?;
    running.into_iter().try_for_each(Running::kill)
}

/// Checks that a group's coordinator reports lag for partitions led by other nodes. The transaction markers in each
/// partition must not count.
fn lag_is_told_once(cli: &Cli, lines: &Path, watched: &[String]) -> Result<(), Fault> {
    cli.text(&["topic", "create", "spread", "--partitions", "6", "--replication-factor", "3"])?;
    for partition in 0..6 {
        let partition = partition.to_string();
        cli.fed(&["produce", "spread", "--partition", &partition, "--transaction"], lines)?;
    }
    cli.text(&["group", "reset-offsets", "g", "--topic", "spread", "--to-earliest", "--execute"])?;
    let all: Result<Vec<String>, Fault> = watched.iter().map(|metrics| Ok(get(metrics, "/metrics")?.1)).collect();
    let text = all?.concat();
    for (name, wanted) in [("kafka_consumergroup_lag{", 6 * UNREAD), ("kafka_consumergroup_lag_sum{", 6 * UNREAD)] {
        let told = sample(&text, &[name, "topic=\"spread\""]);
        ensure(told == wanted as f64, || format!("{name}..}} is {told} and not {wanted}"))?;
    }
    let partitions = sample(&text, &["kafka_topic_partitions{", "spread"]);
    ensure(partitions == 6.0, || format!("{partitions} partitions are told of"))
}
