//! Clean shutdowns and crashes: records acknowledged with acks=all must survive, in order and exactly once.

use conformance::error::{TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::node::Node;
use conformance::process::now;
use std::time::Duration;

/// The default number of kills. `THALWEG_CONFORMANCE_ROUNDS` overrides it.
const DEFAULT_KILL_COUNT: u32 = 8;
const PARTITION_COUNT: &str = "3";

fn kill_count() -> u32 {
    std::env::var("THALWEG_CONFORMANCE_ROUNDS")
        .ok()
        .and_then(|rounds| rounds.parse().ok())
        .unwrap_or(DEFAULT_KILL_COUNT)
}

fn create_topic(
    context: &ScenarioContext<'_>,
    address: &str,
    topic: &str,
) -> Result<(), TestError> {
    let args = [
        "--bootstrap-server",
        address,
        "--create",
        "--topic",
        topic,
        "--partitions",
        PARTITION_COUNT,
    ];
    context
        .with_shared_jvm(|java| java.run_tool("TopicCommand", &args))
        .map(|_| ())
}

/// An idempotent producer keeps running through every kill. Afterward, its acknowledged records are checked against the
/// log.
pub(super) fn kill_9_under_load(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let plan = context
        .launch_config()?
        .with_config("log.segment.bytes", "1048576");
    let mut node = plan.start(context)?;
    create_topic(context, &node.address, "load")?;
    context.with_shared_jvm(|java| {
        java.run_java_client_command(&["load-start", &node.address, "load", PARTITION_COUNT])
    })?;
    let mut back = Vec::new();
    for round in 0..kill_count() {
        // Vary the number of acknowledgements, so that the kills occur at different points.
        let more = (200 + 373 * (round % 7)).to_string();
        context
            .with_shared_jvm(|java| java.run_java_client_command(&["load-await", &more, "240"]))?;
        node.kill()?;
        let killed = now();
        node = plan.start(context)?;
        back.push(now() - killed);
    }
    let output = end_load(context, &node)?;
    let slowest = back.iter().max().copied().unwrap_or(Duration::ZERO);
    context.report_measurement(&format!(
        "{} kills, {}, slowest restart {} ms",
        back.len(),
        output.trim(),
        slowest.as_millis()
    ));
    node.stop()
}

/// Waits for more acknowledgements, stops the producer, and checks that no send failed and that the log contains every
/// record. To test the check itself, also confirms that it fails when a fabricated acknowledgement is added.
pub(super) fn end_load(context: &ScenarioContext<'_>, node: &Node) -> Result<String, TestError> {
    context.with_shared_jvm(|java| {
        java.run_java_client_command(&["load-await", "500", "240"])?;
        let stopped = java.run_java_client_command(&["load-stop"])?;
        ensure(stopped.trim_end().ends_with("failed 0"), || {
            format!("sends failed: {stopped}")
        })?;
        java.run_java_client_command(&["load-control", &node.address])?;
        java.run_java_client_command(&["load-check", &node.address])
    })
}

/// SIGTERM under load must exit with status 0, write the clean shutdown marker, and lose no acknowledged records.
pub(super) fn sigterm_under_load(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let plan = context.launch_config()?;
    let node = plan.start(context)?;
    create_topic(context, &node.address, "load")?;
    context.with_shared_jvm(|java| {
        java.run_java_client_command(&["load-start", &node.address, "load", PARTITION_COUNT])?;
        java.run_java_client_command(&["load-await", "2000", "240"])
    })?;
    let signaled_at = now();
    node.stop()?;
    context.report_measurement(&format!(
        "stopped in {} ms",
        (now() - signaled_at).as_millis()
    ));
    let marker = plan.data.join(".kafka_cleanshutdown");
    ensure(marker.exists(), || {
        format!("a clean shutdown did not write {}", marker.display())
    })?;
    let node = plan.start(context)?;
    ensure(!marker.exists(), || {
        "the clean shutdown marker still exists while the node is running (R20)".to_owned()
    })?;
    context.with_shared_jvm(|java| {
        java.run_java_client_command(&["load-await", "200", "240"])?;
        let stopped = java.run_java_client_command(&["load-stop"])?;
        ensure(stopped.trim_end().ends_with("failed 0"), || {
            format!("sends failed: {stopped}")
        })?;
        java.run_java_client_command(&["load-check", &node.address])
    })?;
    node.stop()
}

/// After a kill, a topic whose creation was acknowledged exists with its configs, and one whose deletion was
/// acknowledged does not.
pub(super) fn topic_changes_survive_crash(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let plan = context.launch_config()?;
    let mut node = plan.start(context)?;
    for round in 0..3 {
        let (retained, deleted) = (format!("kept-{round}"), format!("gone-{round}"));
        let config = format!("retention.ms={}", 100_000 + round);
        context.with_shared_jvm(|java| {
            let server = ["--bootstrap-server", &node.address];
            java.run_tool(
                "TopicCommand",
                &[&server[..], &["--create", "--topic", &deleted]].concat(),
            )?;
            java.run_tool(
                "TopicCommand",
                &[
                    &server[..],
                    &["--create", "--topic", &retained, "--config", &config],
                ]
                .concat(),
            )?;
            java.run_tool(
                "TopicCommand",
                &[&server[..], &["--delete", "--topic", &deleted]].concat(),
            )
        })?;
        node.kill()?;
        node = plan.start(context)?;
        let described = context.with_shared_jvm(|java| {
            java.run_tool(
                "TopicCommand",
                &["--bootstrap-server", &node.address, "--describe"],
            )
        })?;
        for earlier in 0..=round {
            let expected = format!("retention.ms={}", 100_000 + earlier);
            ensure(
                described.contains(&format!("kept-{earlier}")) && described.contains(&expected),
                || described.clone(),
            )?;
            ensure(!described.contains(&format!("gone-{earlier}")), || {
                format!("a deleted topic is back: {described}")
            })?;
        }
    }
    node.stop()
}
