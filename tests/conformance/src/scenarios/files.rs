//! Runs the same workload on Apache Kafka and on Thalweg, then compares their files: segments, indexes, producer
//! snapshots, checkpoints and the metadata log, decoded by Kafka's own tool. They must match except for IDs, timestamps
//! and the differences in [`KNOWN_DIFFERENCES`].
//!
//! Records are sent one at a time, so that both brokers receive the same batches.

use super::disk::ensure_no_dump_errors;
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::node::{BrokerKind, LaunchConfig};
use conformance::process::{CLIENT_DEADLINE, now};
use conformance::table_peer::TablePeer;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::path::Path;

/// The decoded lines of each file.
type DecodedLinesByFile = BTreeMap<String, Vec<String>>;

const SELF_REGISTRATION_REASON: &str = "a registration lists the node's supported features, which are fewer in Thalweg, and its own host and ports";
const SHARE_LEVEL: &str = "payload: {\"type\":\"FEATURE_LEVEL_RECORD\",\"version\":0,\"data\":{\"name\":\"share.version\"";
const STREAMS_LEVEL: &str = "payload: {\"type\":\"FEATURE_LEVEL_RECORD\",\"version\":0,\"data\":{\"name\":\"streams.version\"";
const PENDING_GROUPS_REASON: &str =
    "share groups and streams groups are not supported yet, so a new cluster does not enable them";
const EPOCH_FILE_DIFFERENCE_REASON: &str = "Kafka records an epoch when it becomes leader; Thalweg records it with the epoch's first batch";
const EMPTY_INDEX_REASON: &str =
    "Thalweg creates no index files for a partition that has never had a record";

/// The intentional differences between Thalweg's and Kafka's files. Each entry has a file name suffix, a line prefix
/// (empty to match the whole file), and the reason. Matching lines are ignored in both brokers' files.
#[rustfmt::skip]
const KNOWN_DIFFERENCES: &[(&str, &str, &str)] = &[
    ("cleaner-offset-checkpoint", "", "nothing has been compacted yet, so there is nothing to checkpoint"),
    (
        "cut-0/leader-epoch-checkpoint",
        "0 ",
        "epochs start at the first segment, because a crash could move the log start offset back to it",
    ),
    ("the metadata's snapshot", "payload: {\"type\":\"REGISTER_BROKER_RECORD\"", SELF_REGISTRATION_REASON),
    ("the metadata's snapshot", "payload: {\"type\":\"REGISTER_CONTROLLER_RECORD\"", SELF_REGISTRATION_REASON),
    ("the metadata's snapshot", SHARE_LEVEL, PENDING_GROUPS_REASON),
    ("the metadata's snapshot", STREAMS_LEVEL, PENDING_GROUPS_REASON),
    ("cut-1/leader-epoch-checkpoint", "", EPOCH_FILE_DIFFERENCE_REASON),
    ("cut-2/leader-epoch-checkpoint", "", EPOCH_FILE_DIFFERENCE_REASON),
    ("cut-1/00000000000000000000.index", "", EMPTY_INDEX_REASON),
    ("cut-1/00000000000000000000.timeindex", "", EMPTY_INDEX_REASON),
    ("cut-2/00000000000000000000.index", "", EMPTY_INDEX_REASON),
    ("cut-2/00000000000000000000.timeindex", "", EMPTY_INDEX_REASON),
];

/// The commands to run against each broker. The topics use small segments and a short index interval, so that there are
/// several segments and index entries to compare.
const WORKLOAD: &[&str] = &[
    "create plain 2 segment.bytes=1048576 index.interval.bytes=1024 retention.ms=-1",
    "create codecs 1 index.interval.bytes=64 retention.ms=-1",
    "create idempotent 1 segment.bytes=1048576 retention.ms=-1",
    "create cut 1 retention.ms=-1",
    "create gone 1",
    "send plain idempotent=false partition=0;value=*300000;ts=1700000001000 partition=0;key=a;value=*300000;ts=1700000003000",
    "send plain idempotent=false partition=0;value=*300000;ts=1700000002000 partition=0;value=*300000;ts=1700000004000",
    "send plain idempotent=false partition=0;value=*300000;ts=1700000005000 partition=0;value=*300000;ts=1700000006000",
    "send plain idempotent=false partition=0;value=*300000;ts=1700000000001 partition=0;value=small;ts=1700000007000;header=h:1",
    "send plain acks=1 partition=1;key=k;value=~;ts=1700000001000 partition=1;value=x;ts=1700000001000",
    "send codecs idempotent=false codec=gzip partition=0;value=*500;ts=1700000001000 partition=0;value=*700;ts=1700000002000",
    "send codecs idempotent=false codec=snappy partition=0;value=*500;ts=1700000003000",
    "send codecs idempotent=false codec=lz4 partition=0;value=*500;ts=1700000004000",
    "send codecs idempotent=false codec=zstd partition=0;value=*500;ts=1700000005000",
    "send idempotent partition=0;value=*600000;ts=1700000001000 partition=0;value=*600000;ts=1700000002000",
    "send idempotent partition=0;value=last;ts=1700000003000",
    "send cut idempotent=false partition=0;value=a;ts=1700000001000 partition=0;value=b;ts=1700000002000",
    "send cut idempotent=false partition=0;value=c;ts=1700000003000",
    "cut cut 0 2",
    "alter plain retention.ms= max.message.bytes=2000000",
    "grow cut 3",
    "delete gone",
];

/// The directory prefixes of the topics that are not deleted.
const TOPIC_DIR_PREFIXES: [&str; 4] = ["plain-", "codecs-", "idempotent-", "cut-"];

pub(super) fn same_workload_writes_same_files(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let (kafkas, ours) = (
        run_workload(context, BrokerKind::Kafka)?,
        run_workload(context, context.harness.target)?,
    );
    let seen = |(file, part, _): &&(&str, &str, &str)| {
        let occurs = |files: &DecodedLinesByFile| {
            files
                .iter()
                .any(|(name, lines)| matches_known_difference(name, lines, file, part))
        };
        occurs(&kafkas) || occurs(&ours)
    };
    let stale: Vec<_> = KNOWN_DIFFERENCES
        .iter()
        .filter(|difference| !seen(difference))
        .map(|(file, _, _)| file)
        .collect();
    ensure(stale.is_empty(), || {
        format!("these known differences no longer occur; remove them from the list: {stale:?}")
    })?;
    let differ = describe_differences(
        &without_known_differences(&kafkas),
        &without_known_differences(&ours),
    );
    ensure(differ.is_empty(), || {
        format!(
            "{} files differ:\n    {}",
            differ.len(),
            differ.join("\n    ")
        )
    })?;
    let lines: usize = ours.values().map(Vec::len).sum();
    // Check that the expected files exist, so that the comparison cannot pass just because both sides are empty.
    for part in [
        "plain-0/00000000000000000003.log",
        ".timeindex",
        "idempotent-0/00000000000000000003.snapshot",
    ] {
        ensure(ours.keys().any(|name| name.contains(part)), || {
            format!("no {part}: {:?}", ours.keys())
        })?;
    }
    context.report_measurement(&format!("{} files with {lines} lines match", ours.len()));
    Ok(())
}

fn matches_known_difference(name: &str, lines: &[String], file: &str, part: &str) -> bool {
    name.ends_with(file) && (part.is_empty() || lines.iter().any(|line| line.starts_with(part)))
}

fn without_known_differences(files: &DecodedLinesByFile) -> DecodedLinesByFile {
    let mut filtered = files.clone();
    for (file, part, _) in KNOWN_DIFFERENCES {
        filtered.retain(|name, _| !(part.is_empty() && name.ends_with(file)));
        for (_, lines) in filtered.iter_mut().filter(|(name, _)| name.ends_with(file)) {
            lines.retain(|line| !line.starts_with(part));
        }
    }
    filtered
}

/// Describes every file that differs, with its first differing line.
fn describe_differences(kafkas: &DecodedLinesByFile, ours: &DecodedLinesByFile) -> Vec<String> {
    let mut differ = Vec::new();
    for name in kafkas.keys().chain(ours.keys()).collect::<BTreeSet<_>>() {
        match (kafkas.get(name), ours.get(name)) {
            (Some(kafkas), Some(ours)) if kafkas == ours => {}
            (Some(kafkas), Some(ours)) => {
                let at = kafkas
                    .iter()
                    .zip(ours)
                    .position(|(one, other)| one != other);
                let at = at.unwrap_or(kafkas.len().min(ours.len()));
                let line = |lines: &[String]| {
                    lines
                        .get(at)
                        .cloned()
                        .unwrap_or_else(|| "nothing".to_owned())
                };
                let (kafkas, ours) = (line(kafkas), line(ours));
                differ.push(format!(
                    "{name}, line {}:\n      Kafka {kafkas}\n      ours  {ours}",
                    at + 1
                ));
            }
            (kafkas, _) => {
                let owner = if kafkas.is_some() {
                    "Kafka"
                } else {
                    "the node"
                };
                differ.push(format!("{name} is only written by {owner}"));
            }
        }
    }
    differ
}

/// Runs the workload on a fresh broker and returns its decoded files.
fn run_workload(
    context: &ScenarioContext<'_>,
    kind: BrokerKind,
) -> Result<DecodedLinesByFile, TestError> {
    let plan = context.launch_config_for(kind)?.with_config_file();
    plan.format_storage(context, &[])?;
    // Take a metadata snapshot after every change.
    let plan = plan.with_config("metadata.log.max.record.bytes.between.snapshots", "1");
    // Thalweg only checks whether a snapshot is due at this interval, which is a minute by default.
    let plan = match kind {
        BrokerKind::Thalweg => plan.with_config("log.flush.offset.checkpoint.interval.ms", "500"),
        BrokerKind::Kafka => plan,
    };
    let started = unix_ms()?;
    let node = plan.start(context)?;
    let mut java = TablePeer::start("java", &node.address, &[], &context.dir)?;
    for command in WORKLOAD {
        let output = java.run_command(command)?;
        let failed = output
            .iter()
            .any(|line| line.starts_with("error ") || line.starts_with("failed "));
        ensure(!failed, || format!("`{command}` on {kind:?}: {output:?}"))?;
        if output == ["created"] {
            crate::table::await_leaders(command, [&node.address])?;
        }
    }
    drop(java);
    // Read the metadata snapshot before stopping the broker, because shutdown changes the partition leaders.
    let snapshot = await_final_snapshot(context, &plan)?;
    node.stop()?;
    let mut files = read_decoded_files(context, &plan)?;
    let time_range = if kind == BrokerKind::Kafka {
        RECORD_TIMESTAMP_RANGE
    } else {
        started..=unix_ms()?
    };
    for (name, lines) in files
        .iter_mut()
        .filter(|(name, _)| name.ends_with(".snapshot"))
    {
        retain_last_entry_per_producer(lines);
        lines
            .iter_mut()
            .try_for_each(|line| mask_timestamps(line, &time_range))
            .context(name)?;
    }
    files.insert("the metadata's snapshot".to_owned(), snapshot);
    Ok(files)
}

/// The range of record timestamps in the workload, in milliseconds.
const RECORD_TIMESTAMP_RANGE: RangeInclusive<u64> = 1_700_000_000_000..=1_700_000_010_000;
/// The labels that precede timestamps in a producer snapshot dump.
const TIMESTAMP_LABELS: [&str; 2] = ["lastTimestamp: ", " timestamp: "];

fn unix_ms() -> Result<u64, TestError> {
    let now = std::time::UNIX_EPOCH
        .elapsed()
        .map_err(|error| TestError::Failed(format!("reading the clock: {error}")))?;
    Ok(u64::try_from(now.as_millis()).unwrap_or(u64::MAX))
}

/// Reduces a producer snapshot dump to the entries that Kafka uses. Thalweg writes an entry for each of a producer's
/// last five batches, and Kafka keeps the last one.
fn retain_last_entry_per_producer(lines: &mut Vec<String>) {
    let producer = |line: &str| {
        Some(
            line.strip_prefix("producerId: ")?
                .split(' ')
                .next()?
                .to_owned(),
        )
    };
    lines.reverse();
    lines.dedup_by(|one, other| producer(one).is_some() && producer(one) == producer(other));
    lines.reverse();
}

/// Checks that each timestamp in a line of a producer snapshot dump is within `time_range`, then masks it.
///
/// The two brokers store different values by design. Kafka stores the timestamp of the producer's last record. Thalweg
/// stores the time at which it received that record, so that old record timestamps do not make a producer expire.
fn mask_timestamps(line: &mut String, time_range: &RangeInclusive<u64>) -> Result<(), TestError> {
    for name in TIMESTAMP_LABELS {
        let Some(at) = line.find(name).map(|at| at + name.len()) else {
            continue;
        };
        let len = line[at..].find(' ').unwrap_or(line.len() - at);
        let time = line[at..at + len].parse::<u64>();
        ensure(
            time.as_ref().is_ok_and(|time| time_range.contains(time)),
            || format!("{time:?} is not in {time_range:?}: {line}"),
        )?;
        line.replace_range(at..at + len, "<time>");
    }
    Ok(())
}

/// Waits for a metadata snapshot that covers the whole workload. The workload's last change is a topic deletion, so the
/// snapshot must reflect that deletion.
fn await_final_snapshot(
    context: &ScenarioContext<'_>,
    plan: &LaunchConfig,
) -> Result<Vec<String>, TestError> {
    let until = now() + CLIENT_DEADLINE;
    loop {
        let contains =
            |needle: &str, records: &[String]| records.iter().any(|record| record.contains(needle));
        let records = newest_snapshot_records(context, plan)?;
        if contains("\"name\":\"cut\"", &records) && !contains("\"name\":\"gone\"", &records) {
            return Ok(records);
        }
        ensure(now() < until, || {
            format!("no metadata snapshot covers the whole workload: {records:?}")
        })?;
    }
}

/// Returns the records of the newest metadata snapshot.
fn newest_snapshot_records(
    context: &ScenarioContext<'_>,
    plan: &LaunchConfig,
) -> Result<Vec<String>, TestError> {
    let snapshots =
        super::disk::find_partition_files(&plan.data, "__cluster_metadata-0", ".checkpoint")?;
    let Some(newest) = snapshots.last() else {
        return Ok(Vec::new());
    };
    let mut records = dump_masked(context, newest, &["--cluster-metadata-decoder"])?;
    records.retain(|line| line.starts_with("payload: "));
    // The order of topics is unspecified.
    records.sort();
    Ok(records)
}

fn read_decoded_files(
    context: &ScenarioContext<'_>,
    plan: &LaunchConfig,
) -> Result<DecodedLinesByFile, TestError> {
    let mut files = DecodedLinesByFile::new();
    for dir in std::fs::read_dir(&plan.data).context(plan.data.display())? {
        let dir = dir.context(plan.data.display())?.path();
        let name = dir
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        if !dir.is_dir() {
            files.extend(read_masked_text(&dir, &name)?.map(|lines| (name, lines)));
        } else if TOPIC_DIR_PREFIXES
            .iter()
            .any(|topic| name.starts_with(topic))
        {
            for file in std::fs::read_dir(&dir).context(dir.display())? {
                let path = file.context(dir.display())?.path();
                let name = format!(
                    "{name}/{}",
                    path.file_name().unwrap_or_default().to_string_lossy()
                );
                let lines = if name.ends_with(".log")
                    || name.ends_with("index")
                    || name.ends_with(".snapshot")
                {
                    Some(dump_masked(context, &path, &["--deep-iteration"])?)
                } else {
                    read_masked_text(&path, &name)?
                };
                files.extend(lines.map(|lines| (name, lines)));
            }
        }
    }
    let metadata = plan
        .data
        .join("__cluster_metadata-0/00000000000000000000.log");
    let records = dump_masked(context, &metadata, &["--cluster-metadata-decoder"])?;
    let of_topics = |line: &&String| {
        [
            "\"TOPIC_RECORD\"",
            "\"PARTITION_RECORD\"",
            "\"CONFIG_RECORD\"",
            "\"REMOVE_TOPIC_RECORD\"",
        ]
        .iter()
        .any(|kind| line.contains(kind))
    };
    let mut of_topics: Vec<String> = records.iter().filter(of_topics).cloned().collect();
    // Kafka writes a topic's configs in hash map order.
    of_topics.sort();
    files.insert("the metadata log's topics".to_owned(), of_topics);
    Ok(files)
}

/// Returns the lines of a text file with IDs masked. Sorts the lines if the broker writes them in hash map order.
/// Returns `None` if the file is not one of the known text files.
fn read_masked_text(path: &Path, name: &str) -> Result<Option<Vec<String>>, TestError> {
    let text_suffixes = [
        "checkpoint",
        "partition.metadata",
        "meta.properties",
        ".kafka_cleanshutdown",
    ];
    if !text_suffixes
        .iter()
        .any(|text_suffixes| name.ends_with(text_suffixes))
    {
        return Ok(None);
    }
    let text = std::fs::read_to_string(path).context(path.display())?;
    let is_map = !name.contains('/');
    // Ignore internal topics in the log directory's checkpoint files, because their end offsets depend on when the
    // broker was stopped.
    let internal = |line: &&str| is_map && line.starts_with("__");
    let mut lines: Vec<String> = text
        .lines()
        .filter(|line| !internal(line))
        .map(mask_ids)
        .collect();
    if is_map {
        lines.retain(|line| !line.starts_with('#') && line.parse::<u32>().is_err());
        lines.sort();
    }
    Ok(Some(lines))
}

/// Returns the DumpLogSegments output for a file, with its path and IDs masked.
fn dump_masked(
    context: &ScenarioContext<'_>,
    path: &Path,
    options: &[&str],
) -> Result<Vec<String>, TestError> {
    let file = path.display().to_string();
    let output = context.with_shared_jvm(|java| {
        java.run_tool("DumpLogSegments", &[options, &["--files", &file]].concat())
    })?;
    ensure_no_dump_errors(&file, &output)?;
    let lines = output
        .lines()
        .filter(|line| !line.starts_with("Dumping ") && !line.is_empty());
    Ok(lines
        .map(|line| mask_ids(&line.replace(&file, "it")))
        .collect())
}

/// The labels of values that vary between runs.
const NONDETERMINISTIC_FIELD_LABELS: &[&str] = &[
    "topic_id: ",
    "\"topicId\":\"",
    "directory.id=",
    "cluster.id=",
    "\"brokerEpoch\":",
    "\"directories\":[\"",
    "\"incarnationId\":\"",
    "\"logDirs\":[\"",
    "\"port\":",
];

fn mask_ids(line: &str) -> String {
    // Drop the offset and append time before a metadata record, which vary between runs.
    let mut out = line
        .find(" payload: ")
        .map_or(line, |at| &line[at + 1..])
        .to_owned();
    for name in NONDETERMINISTIC_FIELD_LABELS {
        if let Some(at) = out.find(name).map(|at| at + name.len()) {
            let len = out[at..]
                .find(['"', ',', '}', ' '])
                .unwrap_or(out.len() - at);
            out.replace_range(at..at + len, "<id>");
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::{
        DecodedLinesByFile, RECORD_TIMESTAMP_RANGE, describe_differences, mask_ids, mask_timestamps,
    };

    #[test]
    fn producer_timestamps_are_validated_before_masking() {
        let line = |time: &str| {
            format!("producerId: 0 lastTimestamp: {time} lastOffset: 0 timestamp: {time}")
        };
        let mut good = line("1700000001000");
        assert!(mask_timestamps(&mut good, &RECORD_TIMESTAMP_RANGE).is_ok());
        assert_eq!(good, line("<time>"));
        assert!(mask_timestamps(&mut line("1800000000000"), &RECORD_TIMESTAMP_RANGE).is_err());
        assert!(mask_timestamps(&mut line("-1"), &RECORD_TIMESTAMP_RANGE).is_err());
    }

    #[test]
    fn file_comparison_detects_changed_line_and_missing_file() {
        let files = |last: &str| -> DecodedLinesByFile {
            [("a", vec!["1", "2"]), (last, vec!["3"])]
                .into_iter()
                .map(|(name, lines)| {
                    (
                        name.to_owned(),
                        lines.into_iter().map(str::to_owned).collect(),
                    )
                })
                .collect()
        };
        assert!(describe_differences(&files("b"), &files("b")).is_empty());
        let mut changed = files("b");
        changed.insert("a".to_owned(), vec!["1".to_owned(), "x".to_owned()]);
        assert_eq!(
            describe_differences(&files("b"), &changed),
            ["a, line 2:\n      Kafka 2\n      ours  x"]
        );
        assert_eq!(
            describe_differences(&files("b"), &files("c")),
            [
                "b is only written by Kafka",
                "c is only written by the node"
            ]
        );
    }

    #[test]
    fn mask_ids_replaces_ids_and_leaves_other_values_unchanged() {
        assert_eq!(mask_ids("topic_id: abc_-1"), "topic_id: <id>");
        assert_eq!(
            mask_ids("| offset: 5 CreateTime: 1 payload: {\"topicId\":\"x\",\"a\":1}"),
            "payload: {\"topicId\":\"<id>\",\"a\":1}"
        );
        assert_eq!(
            mask_ids("baseOffset: 3 lastOffset: 3 crc: 77"),
            "baseOffset: 3 lastOffset: 3 crc: 77"
        );
    }
}
