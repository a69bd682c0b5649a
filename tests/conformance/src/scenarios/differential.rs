//! Runs the steps of `crates/broker/server/tests/differential` against a broker process. When the target is Kafka, its
//! responses must match the checked-in transcript. Setting `THALWEG_DIFFERENTIAL_RECORD` regenerates the transcript.

use conformance::fault::Fault;
use conformance::node::{Kind, Node};
use conformance::process::run;
use conformance::rig::{ScenarioContext, workspace};
use std::process::Command;
use std::time::Duration;

/// The name of the test that runs the steps.
const TEST: &str = "every_api_and_version_answers_as_kafka_does";
/// The timeout. Kafka never responds to some requests, and the test may need to be compiled.
const DEADLINE: Duration = Duration::from_secs(900);

pub(super) fn every_api(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    let node = fresh(scene, scene.rig.target)?;
    let records = std::env::var_os("THALWEG_DIFFERENTIAL_RECORD").is_some();
    let variable = match node.kind {
        Kind::Kafka if records => "THALWEG_DIFFERENTIAL_RECORD",
        Kind::Kafka => "THALWEG_DIFFERENTIAL_KAFKA",
        Kind::Thalweg => "THALWEG_DIFFERENTIAL_TARGET",
    };
    run(test().env_remove("THALWEG_DIFFERENTIAL_RECORD").env(variable, &node.address), DEADLINE)?;
    node.stop()
}

/// Runs the steps against both brokers. Returns the page's requests section, and an error if there are unexplained
/// differences.
pub(crate) fn both(scene: &ScenarioContext<'_>) -> Result<(String, Result<(), Fault>), Fault> {
    let (kafka, ours) = (fresh(scene, Kind::Kafka)?, fresh(scene, Kind::Thalweg)?);
    let page = scene.path("requests.md");
    let mut command = test();
    command.env("THALWEG_DIFFERENTIAL_KAFKA", &kafka.address).env("THALWEG_DIFFERENTIAL_TARGET", &ours.address);
    let verdict = run(command.env("THALWEG_DIFFERENTIAL_PAGE", &page), DEADLINE).map(|_| ());
    kafka.stop()?;
    ours.stop()?;
    let text = std::fs::read_to_string(&page);
    match (text, verdict) {
        (Ok(text), verdict) => Ok((text, verdict)),
        (Err(_), Err(fault)) => Err(fault),
        (Err(error), Ok(())) => Err(Fault::from(error).during(page.display())),
    }
}

fn test() -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    // Make the output end with the test's message rather than a backtrace.
    command.current_dir(workspace()).env("RUST_BACKTRACE", "0");
    // Use the same packages as `cargo xtask test`. Otherwise the features differ and the server is recompiled.
    command.args(["test", "--quiet", "--workspace", "--exclude", "thalweg-simulator", "--exclude", "fuzz"]);
    command.args(["--test", "differential", "--", "--exact", TEST]);
    command
}

/// Starts a newly formatted broker.
fn fresh(scene: &ScenarioContext<'_>, kind: Kind) -> Result<Node, Fault> {
    let plan = scene.plan_of(kind)?.configured().with_default_retention().with("group.initial.rebalance.delay.ms", "0");
    // The checked-in Kafka responses came from a cluster without ELR.
    plan.format(scene, &["--feature", "eligible.leader.replicas.version=0"])?;
    plan.start(scene)
}
