//! Runs the same workload on Apache Kafka and on Thalweg, then compares their files: segments, indexes, producer
//! snapshots, checkpoints and the metadata log, decoded by Kafka's own tool. They must match except for IDs, timestamps
//! and the differences in [`WANTED`].
//!
//! Records are sent one at a time, so that both brokers receive the same batches.

use super::disk::without_complaint;
use conformance::fault::{ErrorContext, Fault, ensure};
use conformance::node::{Kind, Plan};
use conformance::process::{CLIENT_DEADLINE, now};
use conformance::rig::ScenarioContext;
use conformance::table_peer::TablePeer;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::path::Path;

/// The decoded lines of each file.
type Files = BTreeMap<String, Vec<String>>;

const ITSELF: &str =
    "who registers tells of the features that it supports, which are fewer, and of its own host and ports";
const SHARE_LEVEL: &str =
    "payload: {\"type\":\"FEATURE_LEVEL_RECORD\",\"version\":0,\"data\":{\"name\":\"share.version\"";
const STREAMS_LEVEL: &str =
    "payload: {\"type\":\"FEATURE_LEVEL_RECORD\",\"version\":0,\"data\":{\"name\":\"streams.version\"";
const GROUPS_TO_COME: &str =
    "share groups and streams groups are not served yet, so a new cluster does not begin with them";
const EPOCH_AT_FIRST_BATCH: &str = "Kafka notes an epoch when it begins to lead, this node with the first batch of it";

/// Intentional differences: a file name suffix, a line prefix (empty for the whole file), and the reason. Matching
/// lines are ignored on both sides.
const WANTED: &[(&str, &str, &str)] = &[
    ("cleaner-offset-checkpoint", "", "nothing is compacted yet, so there is nothing to note about it"),
    (
        "cut-0/leader-epoch-checkpoint",
        "0 ",
        "epochs begin where the first segment does: a crash could take the log's start back to it",
    ),
    ("the metadata's snapshot", "payload: {\"type\":\"REGISTER_BROKER_RECORD\"", ITSELF),
    ("the metadata's snapshot", "payload: {\"type\":\"REGISTER_CONTROLLER_RECORD\"", ITSELF),
    ("the metadata's snapshot", SHARE_LEVEL, GROUPS_TO_COME),
    ("the metadata's snapshot", STREAMS_LEVEL, GROUPS_TO_COME),
    ("cut-1/leader-epoch-checkpoint", "", EPOCH_AT_FIRST_BATCH),
    ("cut-2/leader-epoch-checkpoint", "", EPOCH_AT_FIRST_BATCH),
];

/// Small segments and a dense index, so that there is something to compare.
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
const TOPICS: [&str; 4] = ["plain-", "codecs-", "idempotent-", "cut-"];

pub(super) fn same_workload(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    let (kafkas, ours) = (written(scene, Kind::Kafka)?, written(scene, scene.rig.target)?);
    let seen = |(file, part, _): &&(&str, &str, &str)| {
        let here = |files: &Files| files.iter().any(|(name, lines)| is_wanted_of(name, lines, file, part));
        here(&kafkas) || here(&ours)
    };
    let stale: Vec<_> = WANTED.iter().filter(|wanted| !seen(wanted)).map(|(file, _, _)| file).collect();
    ensure(stale.is_empty(), || format!("these differences are no more, take them off the list: {stale:?}"))?;
    let differ = compared(&without_wanted(&kafkas), &without_wanted(&ours));
    ensure(differ.is_empty(), || format!("{} files differ:\n    {}", differ.len(), differ.join("\n    ")))?;
    let lines: usize = ours.values().map(Vec::len).sum();
    // Guard against a vacuous comparison.
    for part in ["plain-0/00000000000000000003.log", ".timeindex", "idempotent-0/00000000000000000003.snapshot"] {
        ensure(ours.keys().any(|name| name.contains(part)), || format!("no {part}: {:?}", ours.keys()))?;
    }
    scene.figure(&format!("{} files with {lines} lines alike", ours.len()));
    Ok(())
}

fn is_wanted_of(name: &str, lines: &[String], file: &str, part: &str) -> bool {
    name.ends_with(file) && (part.is_empty() || lines.iter().any(|line| line.starts_with(part)))
}

fn without_wanted(files: &Files) -> Files {
    let mut kept = files.clone();
    for (file, part, _) in WANTED {
        kept.retain(|name, _| !(part.is_empty() && name.ends_with(file)));
        for (_, lines) in kept.iter_mut().filter(|(name, _)| name.ends_with(file)) {
            lines.retain(|line| !line.starts_with(part));
        }
    }
    kept
}

/// Describes every file that differs, with its first differing line.
fn compared(kafkas: &Files, ours: &Files) -> Vec<String> {
    let mut differ = Vec::new();
    for name in kafkas.keys().chain(ours.keys()).collect::<BTreeSet<_>>() {
        match (kafkas.get(name), ours.get(name)) {
            (Some(kafkas), Some(ours)) if kafkas == ours => {}
            (Some(kafkas), Some(ours)) => {
                let at = kafkas.iter().zip(ours).position(|(one, other)| one != other);
                let at = at.unwrap_or(kafkas.len().min(ours.len()));
                let line = |lines: &[String]| lines.get(at).cloned().unwrap_or_else(|| "nothing".to_owned());
                let (kafkas, ours) = (line(kafkas), line(ours));
                differ.push(format!("{name}, line {}:\n      Kafka {kafkas}\n      ours  {ours}", at + 1));
            }
            (kafkas, _) => {
                let whose = if kafkas.is_some() { "Kafka" } else { "the node" };
                differ.push(format!("{name} is only written by {whose}"));
            }
        }
    }
    differ
}

/// Runs the workload on a fresh broker and returns its decoded files.
fn written(scene: &ScenarioContext<'_>, kind: Kind) -> Result<Files, Fault> {
    let plan = scene.plan_of(kind)?.configured();
    plan.format(scene, &[])?;
    // Take a metadata snapshot after every change.
    let plan = plan.with("metadata.log.max.record.bytes.between.snapshots", "1");
    let started = unix_ms()?;
    let node = plan.start(scene)?;
    let mut java = TablePeer::start("java", &node.address, &[], &scene.folder)?;
    for command in WORKLOAD {
        let said = java.ask(command)?;
        let refused = said.iter().any(|line| line.starts_with("error ") || line.starts_with("failed "));
        ensure(!refused, || format!("`{command}` on {kind:?}: {said:?}"))?;
        if said == ["created"] {
            crate::table::await_leaders(command, [&node.address])?;
        }
    }
    drop(java);
    // Read the snapshot before stopping, because shutdown changes the leaders.
    let snapshot = whole_snapshot(scene, &plan)?;
    node.stop()?;
    let mut files = files(scene, &plan)?;
    let noted = if kind == Kind::Kafka { RECORDS_DATED } else { started..=unix_ms()? };
    for (name, lines) in files.iter_mut().filter(|(name, _)| name.ends_with(".snapshot")) {
        lines.iter_mut().try_for_each(|line| take_times(line, &noted)).during(name)?;
    }
    files.insert("the metadata's snapshot".to_owned(), snapshot);
    Ok(files)
}

/// The range of record timestamps in the workload, in milliseconds.
const RECORDS_DATED: RangeInclusive<u64> = 1_700_000_000_000..=1_700_000_010_000;
/// The labels that precede timestamps in a producer snapshot dump.
const TIMES: [&str; 2] = ["lastTimestamp: ", " timestamp: "];

fn unix_ms() -> Result<u64, Fault> {
    let now = std::time::UNIX_EPOCH.elapsed().map_err(|error| Fault::Failed(format!("the clock: {error}")))?;
    Ok(u64::try_from(now.as_millis()).unwrap_or(u64::MAX))
}

/// Masks the timestamps in a producer's line, after checking that each is within `noted`. Kafka stores the timestamp of
/// the producer's last record. Thalweg stores the time at which it received that record, so it does not expire
/// producers of old records.
fn take_times(line: &mut String, noted: &RangeInclusive<u64>) -> Result<(), Fault> {
    for name in TIMES {
        let Some(at) = line.find(name).map(|at| at + name.len()) else { continue };
        let len = line[at..].find(' ').unwrap_or(line.len() - at);
        let time = line[at..at + len].parse::<u64>();
        ensure(time.as_ref().is_ok_and(|time| noted.contains(time)), || {
            format!("{time:?} is not in {noted:?}: {line}")
        })?;
        line.replace_range(at..at + len, "<time>");
    }
    Ok(())
}

/// Waits for a snapshot that covers the whole workload, whose last change deletes a topic.
fn whole_snapshot(scene: &ScenarioContext<'_>, plan: &Plan) -> Result<Vec<String>, Fault> {
    let until = now() + CLIENT_DEADLINE;
    loop {
        let holds = |what: &str, records: &[String]| records.iter().any(|record| record.contains(what));
        let records = snapshot(scene, plan)?;
        if holds("\"name\":\"cut\"", &records) && !holds("\"name\":\"gone\"", &records) {
            return Ok(records);
        }
        ensure(now() < until, || format!("no snapshot of the metadata with the whole workload: {records:?}"))?;
    }
}

/// Returns the records of the newest metadata snapshot.
fn snapshot(scene: &ScenarioContext<'_>, plan: &Plan) -> Result<Vec<String>, Fault> {
    let snapshots = super::disk::files(&plan.data, "__cluster_metadata-0", ".checkpoint")?;
    let Some(newest) = snapshots.last() else { return Ok(Vec::new()) };
    let mut records = dumped(scene, newest, &["--cluster-metadata-decoder"])?;
    records.retain(|line| line.starts_with("payload: "));
    // The order of topics is unspecified.
    records.sort();
    Ok(records)
}

fn files(scene: &ScenarioContext<'_>, plan: &Plan) -> Result<Files, Fault> {
    let mut files = Files::new();
    for folder in std::fs::read_dir(&plan.data).during(plan.data.display())? {
        let folder = folder.during(plan.data.display())?.path();
        let name = folder.file_name().unwrap_or_default().to_string_lossy().into_owned();
        if !folder.is_dir() {
            files.extend(text(&folder, &name)?.map(|lines| (name, lines)));
        } else if TOPICS.iter().any(|topic| name.starts_with(topic)) {
            for file in std::fs::read_dir(&folder).during(folder.display())? {
                let path = file.during(folder.display())?.path();
                let name = format!("{name}/{}", path.file_name().unwrap_or_default().to_string_lossy());
                let lines = if name.ends_with(".log") || name.ends_with("index") || name.ends_with(".snapshot") {
                    Some(dumped(scene, &path, &["--deep-iteration"])?)
                } else {
                    text(&path, &name)?
                };
                files.extend(lines.map(|lines| (name, lines)));
            }
        }
    }
    let metadata = plan.data.join("__cluster_metadata-0/00000000000000000000.log");
    let records = dumped(scene, &metadata, &["--cluster-metadata-decoder"])?;
    let of_topics = |line: &&String| {
        ["\"TOPIC_RECORD\"", "\"PARTITION_RECORD\"", "\"CONFIG_RECORD\"", "\"REMOVE_TOPIC_RECORD\""]
            .iter()
            .any(|kind| line.contains(kind))
    };
    let mut of_topics: Vec<String> = records.iter().filter(of_topics).cloned().collect();
    // Kafka writes a topic's configs in hash map order.
    of_topics.sort();
    files.insert("the metadata log's topics".to_owned(), of_topics);
    Ok(files)
}

/// Returns a text file's lines with IDs masked, sorted if their order comes from a map. Returns `None` for other files.
fn text(path: &Path, name: &str) -> Result<Option<Vec<String>>, Fault> {
    let known = ["checkpoint", "partition.metadata", "meta.properties", ".kafka_cleanshutdown"];
    if !known.iter().any(|known| name.ends_with(known)) {
        return Ok(None);
    }
    let text = std::fs::read_to_string(path).during(path.display())?;
    let is_map = !name.contains('/');
    // The log directory's checkpoints also list internal topics, whose end offsets depend on when the broker was
    // stopped.
    let internal = |line: &&str| is_map && line.starts_with("__");
    let mut lines: Vec<String> = text.lines().filter(|line| !internal(line)).map(without_ids).collect();
    if is_map {
        lines.retain(|line| !line.starts_with('#') && line.parse::<u32>().is_err());
        lines.sort();
    }
    Ok(Some(lines))
}

/// Returns the DumpLogSegments output for a file, with its path and IDs masked.
fn dumped(scene: &ScenarioContext<'_>, path: &Path, options: &[&str]) -> Result<Vec<String>, Fault> {
    let file = path.display().to_string();
    let said = scene.java(|java| java.tool("DumpLogSegments", &[options, &["--files", &file]].concat()))?;
    without_complaint(&file, &said)?;
    let lines = said.lines().filter(|line| !line.starts_with("Dumping ") && !line.is_empty());
    Ok(lines.map(|line| without_ids(&line.replace(&file, "it"))).collect())
}

/// The labels of values that vary between runs.
const VARYING: &[&str] = &[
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

fn without_ids(line: &str) -> String {
    // Drop the offset and append time before a metadata record, which vary between runs.
    let mut out = line.find(" payload: ").map_or(line, |at| &line[at + 1..]).to_owned();
    for name in VARYING {
        if let Some(at) = out.find(name).map(|at| at + name.len()) {
            let len = out[at..].find(['"', ',', '}', ' ']).unwrap_or(out.len() - at);
            out.replace_range(at..at + len, "<id>");
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::{Files, RECORDS_DATED, compared, take_times, without_ids};

    #[test]
    fn producer_timestamps_are_validated_before_masking() {
        let line = |time: &str| format!("producerId: 0 lastTimestamp: {time} lastOffset: 0 timestamp: {time}");
        let mut good = line("1700000001000");
        assert!(take_times(&mut good, &RECORDS_DATED).is_ok());
        assert_eq!(good, line("<time>"));
        assert!(take_times(&mut line("1800000000000"), &RECORDS_DATED).is_err());
        assert!(take_times(&mut line("-1"), &RECORDS_DATED).is_err());
    }

    #[test]
    fn changed_line_and_missing_file_are_detected() {
        let files = |last: &str| -> Files {
            [("a", vec!["1", "2"]), (last, vec!["3"])]
                .into_iter()
                .map(|(name, lines)| (name.to_owned(), lines.into_iter().map(str::to_owned).collect()))
                .collect()
        };
        assert!(compared(&files("b"), &files("b")).is_empty());
        let mut changed = files("b");
        changed.insert("a".to_owned(), vec!["1".to_owned(), "x".to_owned()]);
        assert_eq!(compared(&files("b"), &changed), ["a, line 2:\n      Kafka 2\n      ours  x"]);
        assert_eq!(compared(&files("b"), &files("c")), ["b is only written by Kafka", "c is only written by the node"]);
    }

    #[test]
    fn only_ids_are_masked() {
        assert_eq!(without_ids("topic_id: abc_-1"), "topic_id: <id>");
        assert_eq!(
            without_ids("| offset: 5 CreateTime: 1 payload: {\"topicId\":\"x\",\"a\":1}"),
            "payload: {\"topicId\":\"<id>\",\"a\":1}"
        );
        assert_eq!(without_ids("baseOffset: 3 lastOffset: 3 crc: 77"), "baseOffset: 3 lastOffset: 3 crc: 77");
    }
}
