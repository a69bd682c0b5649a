//! Apache Kafka opens the directories of a cluster whose mirror was promoted or has failed over.

use super::cluster::{Cluster, KafkaRelease, retry};
use super::mirror::Mirror;
use crate::scenarios::cli_commands::ensure_contains;
use crate::scenarios::disk::find_partition_files;
use conformance::error::{TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::process::{CLIENT_DEADLINE, run_unchecked};
use std::path::PathBuf;

const PREFLIGHT: [&str; 4] = ["migrate", "--rollback", "--check", "--allow-downtime"];

/// Runs Kafka and then Thalweg on the cluster's directories. Each must serve `topics` and accept idempotent writes.
pub(super) fn run_kafka_and_return(
    cluster: &mut Cluster<'_>,
    topics: &[&str],
) -> Result<(), TestError> {
    let read = |cluster: &Cluster<'_>, topic: &str| cluster.read(topic, "%p %o %T %k %s");
    let mut contents = topics
        .iter()
        .map(|topic| read(cluster, topic))
        .collect::<Result<Vec<_>, _>>()?;
    for (name, release) in [("Kafka", Some(KafkaRelease::V4_4)), ("Thalweg", None)] {
        if cluster.release != release {
            cluster.restart_as(release)?;
        }
        for (topic, before) in topics.iter().zip(&mut contents) {
            cluster.produce(topic, &format!("broker:{name}"))?;
            *before = retry(|| {
                let after = read(cluster, topic)?;
                let is_intact = after
                    .iter()
                    .filter(|record| !record.ends_with(name))
                    .eq(&*before);
                ensure(is_intact && after.len() == before.len() + 1, || {
                    format!(
                        "{name} serves {} records of {topic}, not the {} old ones and a new one",
                        after.len(),
                        before.len()
                    )
                })?;
                Ok(after)
            })?;
        }
        let log: String = cluster
            .processes
            .iter()
            .map(|process| process.output_text())
            .collect();
        let fault = log.lines().find(|line| line.contains("FaultHandler"));
        ensure(fault.is_none(), || {
            format!("{name} could not load the metadata: {fault:?}")
        })?;
    }
    Ok(())
}

/// Starts Kafka from a metadata snapshot, directly after a cutover. Kafka must continue in the destination's own range
/// of producer IDs, or its first producer would get the ID of the source's.
pub(crate) fn directly_after_cutover(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let source = Cluster::kafka(context, KafkaRelease::V4_4, 1)?;
    source.cli.run_for_stdout(&["topic", "create", "orders"])?;
    source.produce("orders", "broker:source")?;
    for (cutover, options) in [("promote", &[][..]), ("failover", &["--yes"])] {
        let mut destination = Cluster::start(context, None, 3, |config| {
            config.with_config("metadata.log.max.record.bytes.between.snapshots", "1")
        })?;
        let mirror = Mirror::create(&destination, &["--source", &source.cli.address])?;
        destination.await_values("orders", &["source"])?;
        let refused = run_unchecked(
            &mut destination.cli.build_command(&PREFLIGHT),
            CLIENT_DEADLINE,
        )?;
        ensure(!refused.status.success(), || {
            "the rollback preflight accepts an unfinished mirror".to_owned()
        })?;
        ensure_contains(
            &refused.stdout_text(),
            &["mirror legacy", "thalweg mirror promote legacy"],
        )?;
        mirror.run(cutover, options)?;
        for config in &destination.configs {
            retry(|| {
                destination
                    .cli
                    .run_for_stdout(&[&PREFLIGHT[..], &["-b", &config.address()]].concat())
            })?;
        }
        await_snapshot_with_mirror(&destination)?;
        check_producer_snapshots(&mut destination)?;
        destination.restart_as(Some(KafkaRelease::V4_4))?;
        destination.await_values("orders", &["source"])?;
        run_kafka_and_return(&mut destination, &["orders"])?;
        let dump = destination.dump(&destination.configs[0], "orders-0")?;
        let of_source_producer = dump
            .iter()
            .filter(|line| line.contains("lastSequence: 0 producerId: 0 producerEpoch: 0 "));
        ensure(of_source_producer.count() == 1, || {
            format!("the source's producer ID was given out again: {dump:?}")
        })?;
    }
    Ok(())
}

/// Checks that no replica tracks the source's producer, because Kafka may elect any of them.
fn check_producer_snapshots(cluster: &mut Cluster<'_>) -> Result<(), TestError> {
    cluster.stop()?;
    for config in &cluster.configs {
        let dump = dump_newest(
            cluster.context,
            find_partition_files(&config.data, "orders-0", ".snapshot")?,
        )?;
        ensure(!dump.contains("producerId"), || {
            format!("a replica tracks the source's producer: {dump}")
        })?;
    }
    Ok(())
}

fn dump_newest(
    context: &ScenarioContext<'_>,
    mut files: Vec<PathBuf>,
) -> Result<String, TestError> {
    let newest = files
        .pop()
        .ok_or_else(|| TestError::Failed("the partition has no snapshot".to_owned()))?;
    let args = [
        "--cluster-metadata-decoder",
        "--files",
        &newest.display().to_string(),
    ];
    context.with_shared_jvm(|java| java.run_tool("DumpLogSegments", &args))
}

fn await_snapshot_with_mirror(cluster: &Cluster<'_>) -> Result<(), TestError> {
    retry(|| {
        let snapshots = find_partition_files(
            &cluster.configs[0].data,
            "__cluster_metadata-0",
            ".checkpoint",
        )?;
        let dump = dump_newest(cluster.context, snapshots)?;
        ensure_contains(&dump, &["\"resourceType\":100", "\"resourceType\":101"])
    })
}
