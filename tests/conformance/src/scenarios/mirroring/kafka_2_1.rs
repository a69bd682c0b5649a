//! The oldest supported source: Apache Kafka 2.1, which uses ZooKeeper and has no topic IDs.

use super::applications::{Load, PARTITIONS, check_transfers};
use super::cluster::{Cluster, KafkaRelease, retry};
use super::mirror::Mirror;
use crate::scenarios::cli_commands::ensure_contains;
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::process::{CLIENT_DEADLINE, ChildProcess, run};

pub(crate) fn promotion(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let zookeeper_port = context.reserve_port();
    let (_zookeeper, mut source) = start_source(context, zookeeper_port)?;
    let mut destination = Cluster::thalweg(context, 1)?;
    source.cli.run_for_stdout(&[
        "topic",
        "create",
        "events",
        "transfers",
        "-p",
        &PARTITIONS.to_string(),
        "-r",
        "1",
    ])?;
    let load = Load::start(&source, &["events", "transfers"])?;
    let mirror = Mirror::create(&destination, &["--source", &source.cli.address])?;
    load.await_progress(&destination)?;
    source.restart_as(Some(KafkaRelease::V2_1))?;
    load.await_progress(&destination)?;
    destination.kill_and_restart(0)?;
    load.await_progress(&destination)?;
    mirror.await_new_recovery_point()?;
    load.stop()?;
    check_recreated_topic(&source, &destination, &mirror)?;
    check_old_message_format(
        &source,
        &destination,
        &mirror,
        &format!("127.0.0.1:{zookeeper_port}"),
    )?;

    let consume = |cluster: &Cluster<'_>| {
        cluster.kcat(&[
            "-G",
            "billing",
            "-X",
            "auto.offset.reset=earliest",
            "-e",
            "old",
        ])
    };
    ensure_contains(&consume(&source)?, &["v2"])?;
    source.produce("old", "key:unread")?;
    ensure_contains(
        &mirror.run("promote", &[])?,
        &["1 group", "nothing missing"],
    )?;
    source.compare_batches(&destination, "events", PARTITIONS)?;
    source.compare_batches(&destination, "transfers", PARTITIONS)?;
    let remaining = consume(&destination)?;
    ensure(remaining == "unread\n", || {
        format!("the group continued with {remaining:?}")
    })?;
    check_transfers(&destination)
}

/// Starts ZooKeeper on `port`, and a broker.
fn start_source<'a>(
    context: &'a ScenarioContext<'a>,
    port: u16,
) -> Result<(ChildProcess, Cluster<'a>), TestError> {
    let (file, data) = (context.path("zoo.cfg"), context.path("zookeeper"));
    let settings = format!(
        "clientPortAddress=127.0.0.1\nclientPort={port}\nadmin.enableServer=false\ndataDir={}\n",
        data.display()
    );
    std::fs::write(&file, settings).context(file.display())?;
    let mut command =
        KafkaRelease::V2_1.command("org.apache.zookeeper.server.ZooKeeperServerMain")?;
    let zookeeper = ChildProcess::start(command.arg(file), &context.path("zookeeper.log"))?;
    let source = Cluster::start(context, Some(KafkaRelease::V2_1), 1, |config| {
        let listeners = format!("PLAINTEXT://{}", config.address());
        config
            .with_config("listeners", &listeners)
            .with_config("zookeeper.connect", &format!("127.0.0.1:{port}"))
            .with_config("zookeeper.session.timeout.ms", "60000")
    })?;
    Ok((zookeeper, source))
}

fn create_topic(source: &Cluster<'_>, args: &[&str]) -> Result<String, TestError> {
    // A deleted topic keeps its name until the broker has removed it.
    retry(|| {
        source
            .cli
            .run_for_stdout(&[&["topic", "create", "-p", "1", "-r", "1"], args].concat())
    })
}

/// Recreates topics with fewer and with more records than the mirror has, while it is running and while it is paused.
fn check_recreated_topic(
    source: &Cluster<'_>,
    destination: &Cluster<'_>,
    mirror: &Mirror,
) -> Result<(), TestError> {
    for (topic, values, is_paused) in [
        ("shorter", &["new"][..], false),
        ("longer", &["new"; 3], true),
    ] {
        create_topic(source, &[topic])?;
        (0..2).try_for_each(|_| source.produce(topic, "key:old"))?;
        destination.await_values(topic, &["old"; 2])?;
        if is_paused {
            mirror.run("pause", &[])?;
            mirror.await_partitions(topic, "paused")?;
        }
        source
            .cli
            .run_for_stdout(&["topic", "delete", topic, "--yes"])?;
        create_topic(source, &[topic])?;
        values
            .iter()
            .try_for_each(|value| source.produce(topic, &format!("key:{value}")))?;
        if is_paused {
            mirror.run("resume", &[])?;
        }
        ensure_contains(
            &mirror.await_partitions(topic, "failed")?,
            &["recreated the topic", "Save the records"],
        )?;
        destination.await_values(topic, &["old"; 2])?;
        destination
            .cli
            .run_for_stdout(&["topic", "delete", topic, "--yes"])?;
        destination.await_values(topic, values)?;
    }
    Ok(())
}

/// Checks that a record in an old format stops its partition until the source deletes it. The record is smaller than
/// the header of a current batch.
fn check_old_message_format(
    source: &Cluster<'_>,
    destination: &Cluster<'_>,
    mirror: &Mirror,
    zookeeper: &str,
) -> Result<(), TestError> {
    create_topic(source, &["old", "-c", "message.format.version=0.10.2"])?;
    let file = source.context.path("old.txt").display().to_string();
    std::fs::write(&file, "v1").context(&file)?;
    source.kcat(&["-P", "-t", "old", &file])?;
    ensure_contains(
        &mirror.await_partitions("old", "failed")?,
        &["offset 0 in message format v1"],
    )?;
    let mut upgrade = KafkaRelease::V2_1.command("kafka.admin.ConfigCommand")?;
    upgrade.args([
        "--zookeeper",
        zookeeper,
        "--entity-type",
        "topics",
        "--entity-name",
        "old",
    ]);
    run(
        upgrade.args(["--alter", "--delete-config", "message.format.version"]),
        CLIENT_DEADLINE,
    )?;
    // An idempotent producer is rejected until the broker has applied the new format.
    retry(|| source.produce("old", "key:v2"))?;
    source
        .cli
        .run_for_stdout(&["topic", "trim", "old", "--before", "1", "--yes"])?;
    destination.await_values("old", &["v2"])
}
