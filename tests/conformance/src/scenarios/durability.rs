//! Tests the topic config `durability` and the broker config `log.durability`: how they are described, and whether
//! acks=all waits for fsync.

use super::admin::{ensure_contains, expect_tool_failure, run_admin_tool};
use super::attacks::requests::{now_ms, produce};
use super::metrics::{http_get, reserve_address, sum_samples};
use conformance::batch_builder::{HandcraftedBatch, encode_record};
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::java::JvmProcess;
use conformance::node::BrokerKind;
use conformance::wire::connect;

/// The number of sequential acks=all requests.
const REQUEST_COUNT: u32 = 60;

/// Sends acks=all requests to `topic`, and returns how many group commits (batched fsyncs) the node performed
/// meanwhile. The count includes a few that were caused by the node's own internal records.
fn count_group_commits(address: &str, metrics: &str, topic: &str) -> Result<f64, TestError> {
    let so_far = || {
        Ok::<_, TestError>(sum_samples(
            &http_get(metrics, "/metrics")?.1,
            &["thalweg_commits_total"],
        ))
    };
    let before = so_far()?;
    let mut stream = connect(address)?;
    for _ in 0..REQUEST_COUNT {
        let batch = HandcraftedBatch::new(now_ms(), &[encode_record(0, None, Some(b"v"))]).encode();
        let (code, _) = produce(&mut stream, topic, -1, &batch)?;
        ensure(code == 0, || {
            format!("a record for {topic} was rejected with error {code}")
        })?;
    }
    Ok(so_far()? - before)
}

/// Checks for each topic whether acks=all waits for fsync.
fn check_fsync_behavior(
    address: &str,
    metrics: &str,
    topics: &[(&str, bool)],
) -> Result<(), TestError> {
    for (topic, waits) in topics {
        let rounds = count_group_commits(address, metrics, topic)?;
        let each = rounds >= f64::from(REQUEST_COUNT);
        let few = rounds < f64::from(REQUEST_COUNT / 2);
        ensure(if *waits { each } else { few }, || {
            format!(
                "{REQUEST_COUNT} requests to {topic} took {rounds} group commits; expected to wait for fsync: {waits}"
            )
        })?;
    }
    Ok(())
}

/// Returns all configs of a topic as printed by `kafka-configs`.
fn describe_topic_configs(
    java: &mut JvmProcess,
    at: &str,
    topic: &str,
) -> Result<String, TestError> {
    run_admin_tool(
        java,
        at,
        "ConfigCommand",
        &[
            "--entity-type",
            "topics",
            "--entity-name",
            topic,
            "--describe",
            "--all",
        ],
    )
}

fn alter_topic_configs(
    java: &mut JvmProcess,
    at: &str,
    topic: &str,
    words: &[&str],
) -> Result<(), TestError> {
    let entity = ["--entity-type", "topics", "--entity-name", topic, "--alter"];
    run_admin_tool(java, at, "ConfigCommand", &[&entity[..], words].concat()).map(drop)
}

pub(super) fn durability_config_is_enforced(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    if context.harness.target == BrokerKind::Kafka {
        return Err(TestError::Skipped(
            "Kafka has no `durability` config".to_owned(),
        ));
    }
    let free = reserve_address(context)?;
    let plan = context
        .launch_config()?
        .with_config("thalweg.metrics.listen", &free);
    // Start the node without setting `log.durability`, which defaults to `fsync`.
    let node = plan.start(context)?;
    let at = node.address.clone();
    context.with_shared_jvm(|java| {
        java.run_java_client_command(&["create", &at, "plain", "1", "1"])?;
        java.run_java_client_command(&["create", &at, "kept", "1", "1", "durability=fsync"])?;
        java.run_java_client_command(&["create", &at, "cached", "1", "1", "durability=pagecache"])?;
        ensure_contains(
            &describe_topic_configs(java, &at, "plain")?,
            &["durability=fsync", "DEFAULT_CONFIG:log.durability=fsync"],
        )?;
        ensure_contains(
            &describe_topic_configs(java, &at, "cached")?,
            &[
                "durability=pagecache",
                "DYNAMIC_TOPIC_CONFIG:durability=pagecache",
            ],
        )?;
        let invalid = [
            "--entity-type",
            "topics",
            "--entity-name",
            "plain",
            "--alter",
            "--add-config",
            "durability=never",
        ];
        expect_tool_failure(
            java,
            &at,
            "ConfigCommand",
            &invalid,
            &["InvalidConfigurationException", "durability"],
        )
    })?;
    check_fsync_behavior(
        &at,
        &free,
        &[("plain", true), ("kept", true), ("cached", false)],
    )
    .context("after creating the topics")?;
    context.with_shared_jvm(|java| {
        alter_topic_configs(
            java,
            &at,
            "plain",
            &["--add-config", "durability=pagecache"],
        )?;
        alter_topic_configs(java, &at, "cached", &["--delete-config", "durability"])
    })?;
    check_fsync_behavior(
        &at,
        &free,
        &[("plain", false), ("kept", true), ("cached", true)],
    )
    .context("after altering the configs")?;
    context.with_shared_jvm(|java| {
        alter_topic_configs(java, &at, "plain", &["--delete-config", "durability"])
    })?;
    node.stop()?;
    let node = plan
        .with_config("log.durability", "pagecache")
        .start(context)?;
    let at = node.address.clone();
    context.with_shared_jvm(|java| {
        ensure_contains(
            &describe_topic_configs(java, &at, "plain")?,
            &[
                "durability=pagecache",
                "STATIC_BROKER_CONFIG:log.durability=pagecache",
            ],
        )?;
        let broker = [
            "--entity-type",
            "brokers",
            "--entity-name",
            "1",
            "--describe",
            "--all",
        ];
        ensure_contains(
            &run_admin_tool(java, &at, "ConfigCommand", &broker)?,
            &["log.durability=pagecache"],
        )
    })?;
    check_fsync_behavior(
        &at,
        &free,
        &[("plain", false), ("kept", true), ("cached", false)],
    )
    .context("with the node's default")?;
    node.stop()
}
