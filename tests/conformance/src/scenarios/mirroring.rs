//! Mirroring from real Apache Kafka clusters: promotion and failover under load.

mod applications;
pub(super) mod clients;
pub(super) mod cluster;
pub(super) mod distant;
pub(super) mod kafka_2_1;
pub(super) mod migration;
pub(super) mod mirror;
mod python_client;
pub(super) mod rollback;
pub(super) mod security;

use super::cli_commands::ensure_contains;
use applications::{
    ConsumerGroups, Load, PARTITIONS, check_counts, check_transfers, partial_transfers,
};
use cluster::Cluster;
pub(super) use cluster::KafkaRelease;
use conformance::error::{TestError, ensure, fail};
use conformance::harness::ScenarioContext;
use conformance::process::{CLIENT_DEADLINE, now, poll_until};
use mirror::Mirror;

const ALL_WORKLOADS: [&str; 3] = ["events", "counts", "transfers"];
/// The warning that the Kafka Streams application has deleted repartition records before they were mirrored.
const MISSING_INPUT: &str = "the recovery point lacks input of group counter";
/// The number of failovers of which at least one must report exact group offsets.
const MAX_FAILOVERS: usize = 5;

/// Kills each node of both clusters under load, promotes the mirror, and moves all applications.
pub(super) fn promotion(
    context: &ScenarioContext<'_>,
    release: KafkaRelease,
    nodes: usize,
) -> Result<(), TestError> {
    let (mut source, mut destination) = (
        Cluster::kafka(context, release, nodes)?,
        Cluster::thalweg(context, nodes)?,
    );
    applications::create_topics(&source)?;
    create_compacted_topic(&source)?;
    let events = Load::start(&source, &["events"])?;
    let mirror = Mirror::create(&destination, &["--source", &source.cli.address])?;
    events.await_progress(&destination)?;

    // Kafka 4.4.0 drops the transaction markers of a partition that has no leader, so that the next transaction can
    // commit aborted records (`findings/abort-becomes-commit.sh`). Its only node must restart before there are any.
    let source_keeps_leaders = nodes > 1;
    if !source_keeps_leaders {
        source.kill_and_restart(0)?;
    }

    let transactions = Load::start(&source, &["counts", "transfers"])?;
    let await_progress = |destination: &Cluster<'_>| {
        events.await_progress(destination)?;
        transactions.await_progress(destination)
    };
    await_progress(&destination)?;

    for node in 0..nodes {
        destination.kill_and_restart(node)?;
        await_progress(&destination)?;

        if source_keeps_leaders {
            source.kill_and_restart(node)?;
            await_progress(&destination)?;
        }
    }

    events.stop()?;
    transactions.stop()?;
    let groups = ConsumerGroups::read_most_events(&source)?;
    ensure_contains(&mirror.run("promote", &[])?, &["nothing missing"])?;

    let compare = |topic, partitions| source.compare_batches(&destination, topic, partitions);
    ensure_contains(
        &compare("events", PARTITIONS)?,
        &[
            "codec: none",
            "codec: gzip",
            "codec: snappy",
            "codec: lz4",
            "codec: zstd",
        ],
    )?;
    ensure_contains(
        &compare("transfers", PARTITIONS)?,
        &["endTxnMarker: COMMIT", "endTxnMarker: ABORT"],
    )?;
    compare("counts", PARTITIONS)?;
    compare("counter-totals-changelog", PARTITIONS)?;
    compare("profiles", 1)?;
    source.kill()?;

    continue_applications(&destination, &ALL_WORKLOADS, true)?;
    groups.read_remaining_events(&destination)?;
    rollback::run_kafka_and_return(&mut destination, &ALL_WORKLOADS)
}

/// Creates a topic in which compaction has removed records at the start, between batches and within batches.
fn create_compacted_topic(source: &Cluster<'_>) -> Result<(), TestError> {
    let configs = [
        "-c",
        "cleanup.policy=compact",
        "-c",
        "segment.ms=1",
        "-c",
        "min.cleanable.dirty.ratio=0",
    ];
    source
        .cli
        .run_for_stdout(&[&["topic", "create", "profiles"], &configs[..]].concat())?;
    for batch in ["a:1", "b:1\nc:1\nd:1\ne:1", "a:2", "a:3\nc:2\ne:2", "f:1"] {
        source.produce("profiles", batch)?;
    }
    let is_compacted =
        || Ok((source.read("profiles", "%o")? == ["1", "3", "6", "7", "8", "9"]).then_some(()));
    poll_until(
        CLIENT_DEADLINE,
        || "the source has not compacted the topic".to_owned(),
        is_compacted,
    )
}

/// Runs the workloads on the destination, and checks their results from both clusters.
fn continue_applications(
    destination: &Cluster<'_>,
    workloads: &[&'static str],
    is_exact: bool,
) -> Result<(), TestError> {
    let producers: Vec<&str> = workloads
        .iter()
        .copied()
        .filter(|name| *name != "counts")
        .collect();
    let load = Load::start(destination, &producers)?;
    load.await_progress(destination)?;
    load.stop()?;
    if workloads.contains(&"transfers") {
        check_transfers(destination)?;
    }
    if workloads.contains(&"counts") {
        check_counts(destination, is_exact)?;
    }
    Ok(())
}

/// A Kafka Streams application has exact results after a failover that reports exact group offsets.
pub(super) fn streams_failover(
    context: &ScenarioContext<'_>,
    release: KafkaRelease,
) -> Result<(), TestError> {
    for _ in 0..MAX_FAILOVERS {
        if fail_over(
            context,
            release,
            &["events", "counts"],
            report_recovery_point_age,
        )? {
            return Ok(());
        }
    }
    fail(format!(
        "none of {MAX_FAILOVERS} failovers reported exact group offsets"
    ))
}

/// No transaction is visible in part after the source is killed.
pub(super) fn transactions_failover(
    context: &ScenarioContext<'_>,
    release: KafkaRelease,
) -> Result<(), TestError> {
    fail_over(context, release, &["transfers"], report_recovery_point_age).map(drop)
}

/// Fails over a mirror that is known to have partial transactions, which a kill alone does not always leave. It is also
/// too far behind for the Kafka Streams application, and must say so.
pub(super) fn lagging_failover(
    context: &ScenarioContext<'_>,
    release: KafkaRelease,
) -> Result<(), TestError> {
    let pause_within_transaction = |mirror: &Mirror, destination: &Cluster<'_>| {
        mirror.run("alter", &["--throttle", "1KiB"])?;
        mirror.await_description(MISSING_INPUT)?;
        let attempt = || {
            mirror.await_partitions("transfers", "mirroring")?;
            mirror.run("pause", &[])?;
            mirror.await_partitions("transfers", "paused")?;
            if partial_transfers(destination)?.is_empty() {
                mirror.run("resume", &[]).map(|_| None)
            } else {
                Ok(Some(()))
            }
        };
        poll_until(
            CLIENT_DEADLINE,
            || "the mirror never had a partial transaction".to_owned(),
            attempt,
        )
    };
    fail_over(context, release, &ALL_WORKLOADS, pause_within_transaction).map(drop)
}

fn report_recovery_point_age(mirror: &Mirror, destination: &Cluster<'_>) -> Result<(), TestError> {
    let count_transfers = || {
        destination
            .read("transfers", "%o")
            .map(|records| records.len() / PARTITIONS)
    };
    let (before, started) = (count_transfers()?, now());
    let summary = mirror.measure_recovery_point_age()?;
    let rate = (count_transfers()? - before) as f64 / (now() - started).as_secs_f64();
    destination.context.report_measurement(&format!(
        "{summary}; {rate:.0} transfers committed per second"
    ));
    Ok(())
}

/// Kills the source under load, fails over, and moves the applications. Returns whether the group offsets were exact.
fn fail_over(
    context: &ScenarioContext<'_>,
    release: KafkaRelease,
    workloads: &[&'static str],
    before_kill: impl FnOnce(&Mirror, &Cluster<'_>) -> Result<(), TestError>,
) -> Result<bool, TestError> {
    let (mut source, mut destination) = (
        Cluster::kafka(context, release, 3)?,
        Cluster::thalweg(context, 3)?,
    );
    applications::create_topics(&source)?;
    let load = Load::start(&source, workloads)?;
    let mirror = Mirror::create(&destination, &["--source", &source.cli.address])?;
    load.await_progress(&destination)?;
    let read_all = || {
        workloads
            .iter()
            .map(|topic| destination.read(topic, "%p %o %s"))
            .collect::<Result<Vec<_>, _>>()
    };
    let protected = read_all()?;
    mirror.await_new_recovery_point()?;
    before_kill(&mirror, &destination)?;
    source.kill()?;
    drop(load);

    // The default would refuse a lagging mirror, and any mirror on a machine that has just stalled.
    let report =
        mirror.run_for_progress("failover", &["--yes", "--transactions=recovery-point"])?;
    let is_exact = report["has_exact_group_offsets"] == true;
    for (before, after) in protected.iter().zip(read_all()?) {
        let lost = before.iter().find(|record| !after.contains(record));
        ensure(lost.is_none(), || {
            format!("the failover removed {lost:?}, which is older than the recovery point")
        })?;
    }
    let lacks_input = !is_exact && report["notes"].to_string().contains(MISSING_INPUT);
    let complete: Vec<&str> = workloads
        .iter()
        .copied()
        .filter(|name| !(lacks_input && *name == "counts"))
        .collect();
    continue_applications(&destination, &complete, is_exact)?;
    rollback::run_kafka_and_return(&mut destination, workloads)?;
    Ok(is_exact)
}
