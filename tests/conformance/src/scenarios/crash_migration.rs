//! Tests migration between Thalweg and Kafka after a crash, on a broker with two log directories. The running broker is
//! killed under load, and the other implementation starts from its files.
//!
//! Acknowledged records survive the kill: Kafka has written them to its segments, and Thalweg at least to its
//! write-ahead log, which is replayed before Kafka starts. After each migration, the test verifies:
//! - All records acknowledged to a producer.
//! - A compacted topic, in which Kafka's compaction has left offset gaps.
//! - Configs and committed offsets.
//! - The log directory of each partition (KIP-858).

use super::crash::end_load;
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::node::{BrokerKind, LaunchConfig, Node};
use conformance::process::{CLIENT_DEADLINE, now};
use conformance::table_peer::TablePeer;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The number of migrations between the two broker implementations. Two migrations make a round trip.
const MIGRATION_COUNT: usize = 2;
/// The load in records per second. All records are read back at the end.
const RECORDS_PER_SECOND: &str = "3000";
/// The partition count of the topic under load, enough to use both log directories.
const LOAD_PARTITIONS: &str = "6";
/// Configs that make Kafka compact logs promptly and frequently checkpoint its high watermarks and log start offsets.
const FAST_COMPACTION_CONFIGS: [(&str, &str); 4] = [
    ("log.cleaner.backoff.ms", "100"),
    ("log.cleaner.min.cleanable.ratio", "0.01"),
    ("log.segment.bytes", "1048576"),
    ("num.partitions", "1"),
];
/// Commands that create the test data before the first migration, including a group with committed offsets but no
/// members. The records' timestamps are years old, so retention is set long enough to keep them.
const SETUP_COMMANDS: &[&str] = &[
    "create load 6 retention.ms=-1",
    "create configured 3 retention.ms=999999999999 max.message.bytes=7654321",
    "create compacted 2 cleanup.policy=compact segment.ms=100 min.cleanable.dirty.ratio=0.01",
    "fill configured 300 60 codec=zstd",
    "send compacted partition=0;key=a;value=1 partition=0;key=b;value=1 partition=0;key=a;value=2 partition=1;key=c;value=1",
    "reset watchers configured 0 7",
    "reset watchers configured 2 9",
];
/// Queries of the cluster's state. Their results must not change when the data is migrated to the other broker
/// implementation.
const STATE_QUERIES: &[&str] = &[
    "configs configured retention.ms max.message.bytes cleanup.policy",
    "configs compacted retention.ms cleanup.policy min.cleanable.dirty.ratio",
    "digest configured 3",
    "committed watchers configured 3",
    "groups watchers",
    "list made-",
];

/// Repeatedly kills the broker under load and starts the other implementation on the same data, alternating between the
/// broker under test and Kafka. If the broker under test is Kafka, every restart uses Kafka.
pub(super) fn migrates_after_kill_under_load(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let plan = FAST_COMPACTION_CONFIGS.iter().fold(
        context.launch_config()?.with_two_log_dirs(),
        |plan, (key, value)| plan.with_config(key, value),
    );
    plan.format_storage(context, &[])?;
    let mut node = plan.start(context)?;
    let mut java = start_java_client(context, &node)?;
    run_commands(&mut java, SETUP_COMMANDS)?;
    // Allow only one request in flight, to avoid duplicates. After an unclean shutdown, Kafka knows only each
    // producer's last batch. It rejects a retry of an earlier batch as out of order, and the Java producer then resends
    // that batch under a new epoch.
    context.with_shared_jvm(|java| {
        java.run_java_client_command(&[
            "load-start",
            &node.address,
            "load",
            LOAD_PARTITIONS,
            RECORDS_PER_SECOND,
            "1",
        ])
    })?;
    let mut seen = PreMigrationState {
        query_results: query_state(&mut java)?,
        log_dirs: BTreeMap::new(),
    };
    for round in 0..context.repetitions(MIGRATION_COUNT) {
        // Vary the number of acknowledgements, so that the kills occur at different points.
        context.with_shared_jvm(|java| {
            java.run_java_client_command(&["load-await", &(300 + 373 * round).to_string(), "240"])
        })?;
        let killed_kind = node.kind;
        node.kill()?;
        if killed_kind == BrokerKind::Thalweg {
            plan.replay_write_ahead_logs()?;
        }

        seen.check_log_dirs(&plan)?;
        let kind = if round % 2 == 0 {
            BrokerKind::Kafka
        } else {
            context.harness.target
        };
        let migrated = plan.for_broker_kind(kind);
        node = migrated
            .start(context)
            .context(format!("{kind:?} takes over, round {round}"))?;
        java = start_java_client(context, &node)?;
        seen.check_query_results(&mut java, &format!("round {round}, {kind:?}"))?;
        apply_changes(&mut java, round)?;
        if kind == BrokerKind::Kafka {
            await_compacted(&mut java)?;
        }
        seen.query_results = query_state(&mut java)?;
    }
    end_load(context, &node)?;
    node.stop()?;
    seen.check_log_dirs(&plan)?;
    let dirs: BTreeSet<&PathBuf> = seen.log_dirs.values().collect();
    ensure(dirs.len() == 2, || {
        format!("expected both log dirs to be used: {:?}", seen.log_dirs)
    })
}

/// The query results and each partition's log directory, as recorded before the most recent migration.
struct PreMigrationState {
    query_results: Vec<String>,
    /// The log dir of each partition.
    log_dirs: BTreeMap<String, PathBuf>,
}

impl PreMigrationState {
    fn check_query_results(&self, java: &mut TablePeer, when: &str) -> Result<(), TestError> {
        let until = now() + CLIENT_DEADLINE;
        // Retry, because a new coordinator must first load its groups.
        let mut results = query_state(java)?;
        while results != self.query_results && now() < until {
            results = query_state(java)?;
        }
        let mismatch = self
            .query_results
            .iter()
            .zip(&results)
            .find(|(before, after)| before != after);
        ensure(results == self.query_results, || {
            format!("{when}: the state before and after differs: {mismatch:?}")
        })
    }

    /// Checks that each partition is in exactly one log directory and has not moved.
    fn check_log_dirs(&mut self, plan: &LaunchConfig) -> Result<(), TestError> {
        let mut log_dirs = BTreeMap::new();
        for dir in [&plan.data].into_iter().chain(&plan.second_log_dir) {
            for partition in partition_dir_names(dir)? {
                let twice = log_dirs.insert(partition.clone(), dir.clone());
                ensure(twice.is_none(), || {
                    format!("{partition} is in both log dirs")
                })?;
            }
        }
        for (partition, dir) in &self.log_dirs {
            ensure(log_dirs.get(partition) == Some(dir), || {
                format!(
                    "{partition} moved from {} to {:?}",
                    dir.display(),
                    log_dirs.get(partition)
                )
            })?;
        }
        self.log_dirs = log_dirs;
        Ok(())
    }
}

/// Returns the names of the partition directories in a log directory.
fn partition_dir_names(dir: &Path) -> Result<Vec<String>, TestError> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).context(dir.display())? {
        let entry = entry.context(dir.display())?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if entry.path().is_dir()
            && !name.ends_with("-delete")
            && !name.starts_with("__cluster_metadata")
        {
            found.push(name);
        }
    }
    Ok(found)
}

fn start_java_client(context: &ScenarioContext<'_>, node: &Node) -> Result<TablePeer, TestError> {
    TablePeer::start("java", &node.address, &[], &context.dir)
}

/// Runs commands with the Java client, and fails if any returns an error.
fn run_commands(java: &mut TablePeer, commands: &[&str]) -> Result<Vec<String>, TestError> {
    let mut all = Vec::new();
    for command in commands {
        let output = java.run_command(command)?;
        let failed = output
            .iter()
            .any(|line| line.starts_with("error ") || line.starts_with("failed "));
        ensure(!failed, || format!("`{command}`: {output:?}"))?;
        if output == ["created"] {
            crate::table::await_leaders(command, [&java.address])?;
        }
        all.extend(output);
    }
    Ok(all)
}

/// Runs the queries. For the compacted topic, returns only each key's last value, because a broker may compact it at
/// any time.
fn query_state(java: &mut TablePeer) -> Result<Vec<String>, TestError> {
    let mut results = run_commands(java, STATE_QUERIES)?;
    let records = run_commands(java, &["offsets compacted 0"])?;
    let end = records
        .first()
        .and_then(|line| line.rsplit(' ').next())
        .unwrap_or("0")
        .to_owned();
    let mut last = BTreeMap::new();
    for record in run_commands(java, &[&format!("read compacted 0 0 {end}")])? {
        let key = record
            .split(' ')
            .find(|word| word.starts_with("key="))
            .unwrap_or_default()
            .to_owned();
        last.insert(key, record);
    }
    results.push(format!("compacted 0 ends at {end}"));
    results.extend(last.into_values());
    Ok(results)
}

/// Changes the cluster's state between two migrations: creates a topic, alters a config, resets a group offset, and
/// writes new values for existing keys.
fn apply_changes(java: &mut TablePeer, round: usize) -> Result<(), TestError> {
    let commands = [
        format!(
            "create made-{round} 2 retention.ms={}",
            999_999_999_990 + round
        ),
        format!("fill made-{round} 20 60"),
        format!("alter configured max.message.bytes={}", 7_654_322 + round),
        format!("reset watchers configured 0 {}", 10 + round),
        format!(
            "send compacted partition=0;key=a;value=of-{round} partition=0;key=r{round};value=1"
        ),
        format!("send compacted partition=0;key=b;value=of-{round}"),
    ];
    run_commands(java, &commands.each_ref().map(String::as_str)).map(|_| ())
}

/// Waits until compaction has removed an older value of a key, leaving an offset gap.
fn await_compacted(java: &mut TablePeer) -> Result<(), TestError> {
    let until = now() + CLIENT_DEADLINE;
    loop {
        // Append more records to roll the segment, because the active segment is never compacted. The first append
        // after `segment.ms` has elapsed starts a new segment.
        let more = run_commands(
            java,
            &[
                "send compacted partition=0;key=roll;value=x",
                "digest compacted 1",
                "offsets compacted 0",
            ],
        )?;
        let count = |prefix: &str, at: usize| -> Option<u64> {
            more.iter()
                .find(|line| line.starts_with(prefix))?
                .split(' ')
                .nth(at)?
                .parse()
                .ok()
        };
        if count("digest 0 ", 2) < count("offsets 0 ", 3) {
            return Ok(());
        }
        ensure(now() < until, || {
            format!("Kafka has not compacted: {more:?}")
        })?;
    }
}
