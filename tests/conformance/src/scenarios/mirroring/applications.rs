//! The applications that move from the source to the destination, and the checks of their results.

use super::cluster::{Cluster, retry};
use conformance::error::{TestError, ensure};
use conformance::external_tools;
use conformance::java::{FAST_STARTUP_FLAGS, java_command};
use conformance::process::{CLIENT_DEADLINE, ChildProcess, last_lines};
use conformance::table_peer::TablePeer;
use std::collections::{BTreeMap, BTreeSet};

/// The number of partitions in each topic of `java/MirrorLoad.java`.
pub(super) const PARTITIONS: usize = 3;
/// The number of new records that count as progress.
const PROGRESS_RECORDS: usize = 100;
/// The most records in one `take` command, which has a short timeout.
const MAX_TAKEN_RECORDS: usize = 500;
/// The exit code of a JVM after SIGTERM.
const SIGTERM_EXIT_CODE: i32 = 143;
/// The client library of each consumer group, and the arguments of its `join` command.
const GROUPS: [(&str, &str); 4] = [
    ("java", "java-classic events protocol=classic"),
    ("java", "java-kip-848 events protocol=consumer"),
    ("librdkafka", "librdkafka events"),
    ("go", "franz-go events"),
];

pub(super) fn create_topics(source: &Cluster<'_>) -> Result<(), TestError> {
    let partitions = PARTITIONS.to_string();
    source
        .cli
        .run_for_stdout(&[
            "topic",
            "create",
            "events",
            "counts",
            "transfers",
            "-p",
            &partitions,
        ])
        .map(drop)
}

/// A process that runs workloads of `java/MirrorLoad.java`. Dropping it kills the process.
pub(super) struct Load {
    process: ChildProcess,
    workloads: Vec<&'static str>,
}

impl Load {
    pub(super) fn start(
        cluster: &Cluster<'_>,
        workloads: &[&'static str],
    ) -> Result<Load, TestError> {
        let (jars, data) = (external_tools::kafka_jars()?, &cluster.configs[0].data);
        let mut command = java_command(
            &jars,
            Some(&external_tools::java_peer(&jars)?),
            FAST_STARTUP_FLAGS,
        );
        // Only the failovers of larger clusters need transactions at full speed, to catch their markers in flight.
        if cluster.configs.len() == 1 {
            command.arg("-Dtransaction.open.ms=50");
        }
        command
            .args(["-Xmx256m", "MirrorLoad", &cluster.cli.address])
            .arg(data.with_extension("streams"));

        let log = data.with_extension(format!("{}.log", workloads.join("-")));
        let process = ChildProcess::start(command.args(workloads), &log)?;
        Ok(Load {
            process,
            workloads: workloads.to_vec(),
        })
    }

    /// Waits until `cluster` has new committed records of each workload.
    pub(super) fn await_progress(&self, cluster: &Cluster<'_>) -> Result<(), TestError> {
        self.workloads.iter().try_for_each(|topic| {
            let mut before = None;
            retry(|| {
                let count = cluster.read(topic, "%o")?.len();
                ensure(
                    count >= *before.get_or_insert(count) + PROGRESS_RECORDS,
                    || {
                        format!(
                            "{topic} stays at {count} records; client log: {}",
                            last_lines(&self.process.output_text())
                        )
                    },
                )
            })
        })
    }

    pub(super) fn stop(self) -> Result<(), TestError> {
        let output = self.process.output_text();
        let status = self.process.terminate(CLIENT_DEADLINE)?;
        ensure(status.code() == Some(SIGTERM_EXIT_CODE), || {
            format!("the load failed with {status}: {}", last_lines(&output))
        })
    }
}

/// Returns the visible transactions that were aborted, or that are not in each partition exactly once.
pub(super) fn partial_transfers(
    cluster: &Cluster<'_>,
) -> Result<BTreeMap<String, usize>, TestError> {
    let mut counts = BTreeMap::new();
    cluster
        .read("transfers", "%k %s")?
        .into_iter()
        .for_each(|transfer| *counts.entry(transfer).or_default() += 1);
    counts.retain(|transfer, count| *count != PARTITIONS || !transfer.starts_with("commit "));
    Ok(counts)
}

pub(super) fn check_transfers(cluster: &Cluster<'_>) -> Result<(), TestError> {
    // The markers of the last transactions are written after their producers have exited.
    retry(|| {
        let partial = partial_transfers(cluster)?;
        ensure(partial.is_empty(), || {
            format!("these transactions are visible in part: {partial:?}")
        })
    })
}

/// Runs the Kafka Streams application until it has counted all events. Its counts must continue without a gap. Unless
/// `is_exact`, it may count an event twice.
pub(super) fn check_counts(cluster: &Cluster<'_>, is_exact: bool) -> Result<(), TestError> {
    let (events, application) = (
        BTreeSet::from_iter(cluster.read("events", "%s")?),
        Load::start(cluster, &["counts"])?,
    );
    retry(|| {
        let results = cluster.read("counts", "%s")?;
        let counted: BTreeSet<String> = results
            .iter()
            .filter_map(|one| Some(one.split_once(' ')?.1.to_owned()))
            .collect();
        let difference = events.symmetric_difference(&counted).next();
        ensure(difference.is_none(), || {
            format!(
                "counted {} of {} events; see {difference:?}",
                counted.len(),
                events.len()
            )
        })
    })?;
    application.stop()?;
    let (results, mut counts) = (
        cluster.read("counts", "%k %s")?,
        BTreeMap::<&str, usize>::new(),
    );
    for result in &results {
        let key = result.split(' ').next().unwrap_or_default();
        let count = counts
            .entry(key)
            .and_modify(|count| *count += 1)
            .or_insert(1);
        ensure(result.starts_with(&format!("{key} {count} ")), || {
            format!("result {count} of {key} is `{result}`")
        })?;
    }
    ensure(!is_exact || results.len() == events.len(), || {
        format!("{} results for {} events", results.len(), events.len())
    })
}

/// The records that each of [`GROUPS`] has read at the source.
pub(super) struct ConsumerGroups(Vec<Vec<String>>);

impl ConsumerGroups {
    pub(super) fn read_most_events(source: &Cluster<'_>) -> Result<ConsumerGroups, TestError> {
        let count = source.read("events", "%o")?.len() - PROGRESS_RECORDS / 2;
        GROUPS
            .into_iter()
            .map(|group| consume(source, group, count))
            .collect::<Result<_, _>>()
            .map(ConsumerGroups)
    }

    /// Checks that each group reads exactly the events that it has not read at the source.
    pub(super) fn read_remaining_events(self, destination: &Cluster<'_>) -> Result<(), TestError> {
        let events = BTreeSet::from_iter(
            destination.read("events", "record %p %o key=%k value=%s ts=%T headers=")?,
        );
        for (group, mut records) in GROUPS.into_iter().zip(self.0) {
            records.extend(consume(
                destination,
                group,
                events.len().saturating_sub(records.len()),
            )?);
            // The counts are equal, so a duplicate also leaves an event unread.
            let records = BTreeSet::from_iter(records);
            let difference = events.symmetric_difference(&records).next();
            ensure(difference.is_none(), || {
                format!("group {group:?} has a gap or a duplicate; see {difference:?}")
            })?;
        }
        Ok(())
    }
}

/// Joins a group, reads `count` records, commits and leaves.
fn consume(
    cluster: &Cluster<'_>,
    (library, join): (&'static str, &str),
    count: usize,
) -> Result<Vec<String>, TestError> {
    let mut client = TablePeer::start(
        library,
        &cluster.configs[0].address(),
        &[],
        &cluster.context.dir,
    )?;
    let mut run = |command: &str, prefix: &str| {
        let lines = client.run_command(command)?;
        let is_expected = !lines.is_empty() && lines.iter().all(|line| line.starts_with(prefix));
        ensure(is_expected, || {
            format!("`{command}` in group {join}: {lines:?}")
        })
        .map(|()| lines)
    };
    run(&format!("join member {join}"), "joined")?;
    let mut records = Vec::new();
    while records.len() < count {
        records.extend(run(
            &format!(
                "take member {}",
                MAX_TAKEN_RECORDS.min(count - records.len())
            ),
            "record",
        )?);
    }
    run("commit member", "committed")?;
    run("leave member", "left")?;
    Ok(records)
}
