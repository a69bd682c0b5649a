//! Runs Kafka's own command-line tools against the node, covering an operator's basic tasks.

use conformance::error::{ErrorContext, TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::java::JvmProcess;
use conformance::process::CLIENT_DEADLINE;

/// The main class of `kafka-consumer-groups.sh`.
pub(super) const GROUPS_TOOL: &str = "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand";

pub(super) fn ensure_contains(text: &str, parts: &[&str]) -> Result<(), TestError> {
    for part in parts {
        ensure(text.contains(part), || format!("no `{part}` in:\n{text}"))?;
    }
    Ok(())
}

/// Runs a tool with `--bootstrap-server` and returns its stdout.
pub(super) fn run_admin_tool(
    java: &mut JvmProcess,
    address: &str,
    class: &str,
    args: &[&str],
) -> Result<String, TestError> {
    java.run_tool(class, &[&["--bootstrap-server", address], args].concat())
}

/// Runs a tool that must fail and print all of `words`.
pub(super) fn expect_tool_failure(
    java: &mut JvmProcess,
    address: &str,
    class: &str,
    args: &[&str],
    words: &[&str],
) -> Result<(), TestError> {
    let result = java.run_tool_unchecked(
        class,
        None,
        &[&["--bootstrap-server", address], args].concat(),
    )?;
    let output = format!("{}\n{}", result.stdout, result.stderr);
    ensure(result.code != 0, || {
        format!("{class} {} should have failed: {output}", args.join(" "))
    })?;
    ensure_contains(&output, words)
}

pub(super) fn topics_tool(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let node = context.launch_config()?.start(context)?;
    let at = node.address.as_str();
    let tool = "TopicCommand";
    context.with_shared_jvm(|java| {
        run_admin_tool(
            java,
            at,
            tool,
            &[
                "--create",
                "--topic",
                "rides",
                "--partitions",
                "3",
                "--replication-factor",
                "1",
                "--config",
                "cleanup.policy=compact",
            ],
        )?;
        run_admin_tool(java, at, tool, &["--create", "--topic", "fares"])?;
        ensure_contains(
            &run_admin_tool(java, at, tool, &["--list"])?,
            &["rides", "fares"],
        )?;
        let described = run_admin_tool(java, at, tool, &["--describe", "--topic", "rides"])?;
        ensure_contains(
            &described,
            &[
                "PartitionCount: 3",
                "ReplicationFactor: 1",
                "cleanup.policy=compact",
                "Partition: 2",
                "TopicId: ",
            ],
        )?;
        run_admin_tool(
            java,
            at,
            tool,
            &["--alter", "--topic", "rides", "--partitions", "5"],
        )?;
        ensure_contains(
            &run_admin_tool(java, at, tool, &["--describe", "--topic", "rides"])?,
            &["PartitionCount: 5", "Partition: 4"],
        )?;
        run_admin_tool(
            java,
            at,
            tool,
            &["--create", "--if-not-exists", "--topic", "rides"],
        )?;
        expect_tool_failure(
            java,
            at,
            tool,
            &["--create", "--topic", "rides"],
            &["TopicExistsException"],
        )?;
        expect_tool_failure(
            java,
            at,
            tool,
            &["--create", "--topic", "no/slash"],
            &["InvalidTopicException"],
        )?;
        expect_tool_failure(
            java,
            at,
            tool,
            &["--create", "--topic", "wide", "--replication-factor", "3"],
            &["InvalidReplicationFactorException"],
        )?;
        // `kafka-topics` rejects invalid configs on the client side, so use the admin client to send them to the
        // broker.
        for config in ["retention.ms=soon", "no.such.key=1", "cleanup.policy=shred"] {
            let result =
                java.run_command(&["create", at, "odd", "1", "1", config], CLIENT_DEADLINE)?;
            ensure(
                result.code != 0 && result.stderr.contains("InvalidConfigurationException"),
                || format!("{config}: {result:?}"),
            )?;
        }
        expect_tool_failure(
            java,
            at,
            tool,
            &["--alter", "--topic", "rides", "--partitions", "2"],
            &["InvalidPartitionsException"],
        )?;
        expect_tool_failure(
            java,
            at,
            tool,
            &["--delete", "--topic", "absent"],
            &["does not exist"],
        )?;
        run_admin_tool(java, at, tool, &["--delete", "--topic", "fares"])?;
        let left = run_admin_tool(java, at, tool, &["--list"])?;
        ensure(!left.contains("fares"), || {
            format!("a deleted topic is listed: {left}")
        })
    })?;
    node.stop()
}

pub(super) fn configs_tool(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let plan = context.launch_config()?;
    let node = plan.start(context)?;
    let at = node.address.clone();
    let tool = "ConfigCommand";
    let topic = ["--entity-type", "topics", "--entity-name", "rides"];
    let alter = |java: &mut JvmProcess, at: &str, args: &[&str]| {
        run_admin_tool(java, at, tool, &[&topic[..], &["--alter"], args].concat())
    };
    context.with_shared_jvm(|java| {
        run_admin_tool(java, &at, "TopicCommand", &["--create", "--topic", "rides"])?;
        alter(
            java,
            &at,
            &[
                "--add-config",
                "retention.ms=3600000,cleanup.policy=[compact,delete]",
            ],
        )?;
        let described = run_admin_tool(java, &at, tool, &[&topic[..], &["--describe"]].concat())?;
        ensure_contains(
            &described,
            &[
                "retention.ms=3600000",
                "cleanup.policy=compact,delete",
                "DYNAMIC_TOPIC_CONFIG",
            ],
        )?;
        let all = run_admin_tool(
            java,
            &at,
            tool,
            &[&topic[..], &["--describe", "--all"]].concat(),
        )?;
        ensure_contains(
            &all,
            &[
                "retention.ms=3600000",
                "segment.bytes=1073741824",
                "DEFAULT_CONFIG:log.segment.bytes",
                "min.insync.replicas=1",
            ],
        )?;
        alter(java, &at, &["--delete-config", "retention.ms"])?;
        let described = run_admin_tool(java, &at, tool, &[&topic[..], &["--describe"]].concat())?;
        ensure(!described.contains("retention.ms=3600000"), || {
            format!("a deleted config is still there: {described}")
        })?;
        let bad = [&topic[..], &["--alter", "--add-config", "segment.bytes=-5"]].concat();
        expect_tool_failure(java, &at, tool, &bad, &["InvalidConfigurationException"])?;
        let broker = run_admin_tool(
            java,
            &at,
            tool,
            &[
                "--entity-type",
                "brokers",
                "--entity-name",
                "1",
                "--describe",
                "--all",
            ],
        )?;
        ensure_contains(
            &broker,
            &["node.id=1", "log.retention.hours=168", "num.partitions=1"],
        )?;
        let set = [
            "--entity-type",
            "brokers",
            "--entity-name",
            "1",
            "--alter",
            "--add-config",
            "log.cleaner.backoff.ms=15001",
        ];
        run_admin_tool(java, &at, tool, &set)?;
        let broker = run_admin_tool(
            java,
            &at,
            tool,
            &[
                "--entity-type",
                "brokers",
                "--entity-name",
                "1",
                "--describe",
            ],
        )?;
        ensure_contains(&broker, &["log.cleaner.backoff.ms=15001"])
    })?;
    node.stop()?;
    let node = plan.start(context)?;
    let described = context.with_shared_jvm(|java| {
        run_admin_tool(
            java,
            &node.address,
            tool,
            &[&topic[..], &["--describe"]].concat(),
        )
    })?;
    ensure_contains(&described, &["cleanup.policy=compact,delete"]).context("after a restart")?;
    node.stop()
}

pub(super) fn offset_tools(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let plan = context.launch_config()?;
    let node = plan.start(context)?;
    let at = node.address.clone();
    let offsets_file = context.path("cut.json");
    let json = r#"{"partitions": [{"topic": "t", "partition": 0, "offset": 250}, {"topic": "t", "partition": 1, "offset": -1}], "version": 1}"#;
    std::fs::write(&offsets_file, json).context(offsets_file.display())?;
    context.with_shared_jvm(|java| {
        run_admin_tool(
            java,
            &at,
            "TopicCommand",
            &["--create", "--topic", "t", "--partitions", "2"],
        )?;
        java.run_java_client_command(&["produce-rich", &at, "t", "2", "1000", "gzip"])?;
        let shell = |java: &mut JvmProcess, time: &str| {
            run_admin_tool(
                java,
                &at,
                "GetOffsetShell",
                &["--topic", "t", "--time", time],
            )
        };
        ensure_contains(&shell(java, "latest")?, &["t:0:500", "t:1:500"])?;
        ensure_contains(&shell(java, "earliest")?, &["t:0:0", "t:1:0"])?;
        ensure_contains(&shell(java, "max-timestamp")?, &["t:0:499", "t:1:499"])?;
        // Record `i` is at offset `i / 2` and has timestamp `1700000000000 + 10 * i`.
        ensure_contains(&shell(java, "1700000002005")?, &["t:0:101", "t:1:100"])?;
        ensure_contains(&shell(java, "1700000002000")?, &["t:0:100", "t:1:100"])?;
        let deleted = run_admin_tool(
            java,
            &at,
            "DeleteRecordsCommand",
            &["--offset-json-file", &offsets_file.display().to_string()],
        )?;
        ensure_contains(&deleted, &["low_watermark: 250", "low_watermark: 500"])?;
        ensure_contains(&shell(java, "earliest")?, &["t:0:250", "t:1:500"])
    })?;
    node.stop()?;
    let node = plan.start(context)?;
    context.with_shared_jvm(|java| {
        let earliest = run_admin_tool(
            java,
            &node.address,
            "GetOffsetShell",
            &["--topic", "t", "--time", "earliest"],
        )?;
        ensure_contains(&earliest, &["t:0:250", "t:1:500"]).context("after a restart")
    })?;
    node.stop()
}

pub(super) fn cluster_tools(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let node = context.launch_config()?.start(context)?;
    let at = node.address.as_str();
    context.with_shared_jvm(|java| {
        run_admin_tool(
            java,
            at,
            "TopicCommand",
            &["--create", "--topic", "t", "--partitions", "2"],
        )?;
        java.run_java_client_command(&["produce-rich", at, "t", "2", "1000", "none"])?;
        ensure_contains(
            &run_admin_tool(java, at, "LogDirsCommand", &["--describe"])?,
            &[
                "\"logDirs\"",
                "\"t-1\"",
                "\"error\":null",
                "\"offsetLag\":0",
            ],
        )?;
        let status = run_admin_tool(java, at, "MetadataQuorumCommand", &["describe", "--status"])?;
        ensure_contains(
            &status,
            &[
                "LeaderId:",
                "HighWatermark:",
                "CurrentVoters:",
                "MaxFollowerLag:",
            ],
        )?;
        ensure_contains(
            &run_admin_tool(
                java,
                at,
                "MetadataQuorumCommand",
                &["describe", "--replication"],
            )?,
            &["Leader", "LogEndOffset"],
        )?;
        ensure_contains(
            &run_admin_tool(java, at, "FeatureCommand", &["describe"])?,
            &["metadata.version", "FinalizedVersionLevel"],
        )?;
        ensure_contains(
            &run_admin_tool(java, at, "BrokerApiVersionsCommand", &[])?,
            &["Produce(0): 0 to 13", "Fetch(1): 4 to", "ApiVersions(18):"],
        )?;
        ensure_contains(
            &java.run_tool("ClusterTool", &["cluster-id", "--bootstrap-server", at])?,
            &["Cluster ID: "],
        )?;
        Ok(())
    })?;
    let command = [
        "--bootstrap-server",
        at,
        "describe-producers",
        "--topic",
        "t",
        "--partition",
        "0",
    ];
    let described =
        context.with_temporary_jvm(|java| java.run_tool("TransactionsCommand", &command))?;
    ensure_contains(&described, &["ProducerId", "LastSequence"])?;
    ensure(described.trim().lines().count() == 2, || {
        format!("expected exactly one idempotent producer for t-0: {described}")
    })?;
    node.stop()
}
