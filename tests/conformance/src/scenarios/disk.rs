//! On-disk compatibility: Kafka's DumpLogSegments reads Thalweg's files, and `thalweg storage dump` reads Kafka's.

use crate::clients::CODECS;
use conformance::error::{ErrorContext, TestError, ensure, fail};
use conformance::external_tools;
use conformance::harness::ScenarioContext;
use conformance::node::{BrokerKind, LaunchConfig};
use conformance::process::{CLIENT_DEADLINE, last_lines, run};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Phrases that DumpLogSegments prints for an invalid file.
const DUMP_ERROR_PHRASES: &[&str] = &[
    "mismatch",
    "non-consecutive",
    "out of order",
    "isvalid: false",
    "exception",
    "could not",
    "corrupt",
    "cannot",
    "unexpected",
];
/// A small segment size, so that the test data spans several segments and index files.
const SEGMENT_BYTES: &str = "segment.bytes=1048576";
const INDEX_INTERVAL_BYTES: &str = "index.interval.bytes=1024";

/// Populates a node's log directory, then stops the node. The data includes a topic for each codec, a topic with
/// deleted records, a topic with added partitions, and consumer groups.
pub(super) fn populate_log_dir(
    context: &ScenarioContext<'_>,
    plan: LaunchConfig,
) -> Result<LaunchConfig, TestError> {
    // Members of the consumer protocol learn of rebalances through heartbeats, so keep those frequent.
    let plan = plan
        .with_config("group.initial.rebalance.delay.ms", "100")
        .with_config("group.consumer.min.heartbeat.interval.ms", "500")
        .with_config("group.consumer.heartbeat.interval.ms", "500");
    let node = plan.start(context)?;
    let server = ["--bootstrap-server", node.address.as_str()];
    let offsets_file = context.path("cut.json");
    let offsets_json =
        r#"{"partitions": [{"topic": "rich-none", "partition": 0, "offset": 100}], "version": 1}"#;
    std::fs::write(&offsets_file, offsets_json).context(offsets_file.display())?;
    context.with_shared_jvm(|java| {
        for codec in CODECS {
            let topic = format!("rich-{codec}");
            let create = [
                "--create",
                "--topic",
                &topic,
                "--partitions",
                "2",
                "--config",
                SEGMENT_BYTES,
                "--config",
                INDEX_INTERVAL_BYTES,
            ];
            java.run_tool("TopicCommand", &[&server[..], &create].concat())?;
            java.run_java_client_command(&[
                "produce-rich",
                &node.address,
                &topic,
                "2",
                "20000",
                codec,
            ])?;
        }
        java.run_tool(
            "TopicCommand",
            &[
                &server[..],
                &["--alter", "--topic", "rich-gzip", "--partitions", "4"],
            ]
            .concat(),
        )?;
        java.run_tool(
            "DeleteRecordsCommand",
            &[
                &server[..],
                &["--offset-json-file", &offsets_file.display().to_string()],
            ]
            .concat(),
        )?;
        java.run_java_client_command(&["group-script", &node.address])
    })?;
    node.stop()?;
    Ok(plan)
}

/// Returns the sorted paths of the files whose names end with `suffix`, in all partition directories whose names start
/// with `dir_prefix`.
pub(super) fn find_partition_files(
    data: &Path,
    dir_prefix: &str,
    suffix: &str,
) -> Result<Vec<PathBuf>, TestError> {
    let mut found = Vec::new();
    for dir in std::fs::read_dir(data).context(data.display())? {
        let dir = dir.context(data.display())?;
        if !dir.file_name().to_string_lossy().starts_with(dir_prefix) || !dir.path().is_dir() {
            continue;
        }
        for file in std::fs::read_dir(dir.path()).context(dir.path().display())? {
            let path = file.context(dir.path().display())?.path();
            if path.to_string_lossy().ends_with(suffix) {
                found.push(path);
            }
        }
    }
    found.sort();
    Ok(found)
}

pub(super) fn join_paths(files: &[PathBuf]) -> String {
    files
        .iter()
        .map(|path| path.display().to_string())
        .collect::<Vec<_>>()
        .join(",")
}

pub(super) fn ensure_no_dump_errors(description: &str, dumped: &str) -> Result<(), TestError> {
    let complaint = dumped.lines().find(|line| {
        let line = line.to_lowercase();
        DUMP_ERROR_PHRASES
            .iter()
            .any(|complaint| line.contains(complaint))
    });
    match complaint {
        None => Ok(()),
        Some(line) => fail(format!(
            "{description}: DumpLogSegments reports: {line}\n    end of output: {}",
            last_lines(dumped)
        )),
    }
}

pub(super) fn kafka_dump_tool_reads_logs(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let plan = populate_log_dir(context, context.launch_config()?)?;
    dump_topic_files(context, &plan.data)?;
    check_bit_flip_detected(
        context,
        &plan.data.join("rich-none-1/00000000000000000000.log"),
    )
}

/// Checks that DumpLogSegments reports an error when one bit of a record value is flipped. This proves that the test
/// would notice a corrupt file.
fn check_bit_flip_detected(context: &ScenarioContext<'_>, log: &Path) -> Result<(), TestError> {
    let mut bytes = std::fs::read(log).context(log.display())?;
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    let copy = context.path("00000000000000000000.log");
    std::fs::write(&copy, bytes).context(copy.display())?;
    let args = ["--deep-iteration", "--files", &copy.display().to_string()];
    let output =
        context.with_shared_jvm(|java| java.run_tool_unchecked("DumpLogSegments", None, &args))?;
    let noticed = output.code != 0
        || ensure_no_dump_errors("a segment with a flipped bit", &output.stdout).is_err();
    ensure(noticed, || {
        "a segment with a flipped bit was accepted as valid".to_owned()
    })
}

/// Runs DumpLogSegments on every kind of file in the partitions of the topics whose names start with `rich-`.
pub(super) fn dump_topic_files(
    context: &ScenarioContext<'_>,
    data: &Path,
) -> Result<(), TestError> {
    let logs = find_partition_files(data, "rich-", ".log")?;
    ensure(logs.len() > 5 * 2, || {
        format!("only {} segments: none has rolled", logs.len())
    })?;
    let dumped = context.with_shared_jvm(|java| {
        java.run_tool(
            "DumpLogSegments",
            &["--deep-iteration", "--files", &join_paths(&logs)],
        )
    })?;
    ensure_no_dump_errors("segments", &dumped)?;
    let records = dumped
        .lines()
        .filter(|line| line.starts_with("| offset:"))
        .count();
    ensure(records > 5 * 19_000 && records <= 5 * 20_000, || {
        format!("{records} records in the dump")
    })?;
    for (suffix, mode) in [
        (".index", "--verify-index-only"),
        (".timeindex", "--verify-index-only"),
        (".index", "--index-sanity-check"),
    ] {
        let indexes = find_partition_files(data, "rich-", suffix)?;
        // A partition that has never had a record has an empty segment without indexes.
        for log in logs
            .iter()
            .filter(|log| !indexes.contains(&log.with_extension(&suffix[1..])))
        {
            let bytes = std::fs::metadata(log).context(log.display())?.len();
            ensure(bytes == 0, || {
                format!("{} has no {suffix} file", log.display())
            })?;
        }
        ensure(indexes.len() <= logs.len(), || {
            format!(
                "{} {suffix} files for {} segments",
                indexes.len(),
                logs.len()
            )
        })?;
        let dumped = context.with_shared_jvm(|java| {
            java.run_tool("DumpLogSegments", &[mode, "--files", &join_paths(&indexes)])
        })?;
        ensure_no_dump_errors(suffix, &dumped)?;
    }
    let snapshots = find_partition_files(data, "rich-", ".snapshot")?;
    ensure(!snapshots.is_empty(), || {
        "no producer snapshot after a clean shutdown".to_owned()
    })?;
    let dumped = context.with_shared_jvm(|java| {
        java.run_tool("DumpLogSegments", &["--files", &join_paths(&snapshots)])
    })?;
    ensure_no_dump_errors("producer snapshots", &dumped)?;
    ensure(dumped.contains("producerId: "), || {
        format!("no producer in the snapshots: {}", last_lines(&dumped))
    })
}

pub(super) fn dump_metadata_log(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let plan = populate_log_dir(context, context.launch_config()?)?;
    let dumped = dump_metadata_files(context, &plan.data)?;
    for word in [
        "TOPIC_RECORD",
        "PARTITION_RECORD",
        "REGISTER_BROKER_RECORD",
        "FEATURE_LEVEL_RECORD",
        "CONFIG_RECORD",
        "LeaderChange",
    ] {
        ensure(dumped.contains(word), || {
            format!("no {word} in the metadata log: {}", last_lines(&dumped))
        })?;
    }
    Ok(())
}

/// Runs DumpLogSegments with the metadata decoder on the metadata log and its snapshots.
pub(super) fn dump_metadata_files(
    context: &ScenarioContext<'_>,
    data: &Path,
) -> Result<String, TestError> {
    let mut logs = find_partition_files(data, "__cluster_metadata-0", ".log")?;
    ensure(!logs.is_empty(), || "no metadata log".to_owned())?;
    logs.extend(find_partition_files(
        data,
        "__cluster_metadata-0",
        ".checkpoint",
    )?);
    let dumped = context.with_shared_jvm(|java| {
        java.run_tool(
            "DumpLogSegments",
            &["--cluster-metadata-decoder", "--files", &join_paths(&logs)],
        )
    })?;
    ensure_no_dump_errors("metadata log", &dumped)?;
    Ok(dumped)
}

/// Checks that `thalweg storage dump` reports the same batches and index entries as Kafka's tool. This tests the CLI,
/// so it runs regardless of the broker under test.
pub(super) fn storage_dump_matches_kafka(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let binary = match external_tools::thalweg_binary() {
        Err(_) if context.harness.target == BrokerKind::Kafka => {
            return Err(TestError::Skipped("`thalweg` is not built".to_owned()));
        }
        binary => binary?,
    };
    let plan = populate_log_dir(context, context.launch_config_for(BrokerKind::Kafka)?)?;
    let dump = |path: &Path| -> Result<String, TestError> {
        run(
            Command::new(&binary)
                .args(["storage", "dump", "--records"])
                .arg(path),
            CLIENT_DEADLINE,
        )
        .map(|output| output.stdout_text())
    };
    for suffix in [".log", ".index", ".timeindex", ".snapshot"] {
        let mut entries = 0;
        for path in find_partition_files(&plan.data, "rich-", suffix)? {
            let ours = dump(&path)?;
            let theirs = context.with_shared_jvm(|java| {
                java.run_tool("DumpLogSegments", &["--files", &path.display().to_string()])
            })?;
            let (ours, theirs) = (
                parse_thalweg_dump(&ours, suffix),
                parse_kafka_dump(&theirs, suffix),
            );
            let differ = ours
                .iter()
                .zip(&theirs)
                .position(|(a, b)| a != b)
                .unwrap_or(ours.len().min(theirs.len()));
            let output = || {
                format!(
                    "{}: entry {differ}: {:?}, but Kafka reports {:?}",
                    path.display(),
                    ours.get(differ),
                    theirs.get(differ)
                )
            };
            ensure(ours == theirs, output)?;
            entries += ours.len();
        }
        ensure(entries > 5, || {
            format!("only {entries} entries in all {suffix} files")
        })?;
    }
    let first = dump(&plan.data.join("rich-zstd-1/00000000000000000000.log"))?;
    ensure(
        first.contains("value 1 ") && first.contains("header "),
        || format!("no record 1 in the dump: {}", last_lines(&first)),
    )?;
    let metadata = find_partition_files(&plan.data, "__cluster_metadata-0", ".log")?
        .first()
        .map_or_else(|| fail("no metadata log"), |path| dump(path))?;
    ensure(metadata.contains("rich-zstd"), || {
        format!(
            "no topic in the dump of the metadata log: {}",
            last_lines(&metadata)
        )
    })?;
    check_verify_detects_corruption(&binary, &plan.data)
}

/// Extracts the identifying numbers of each entry in Thalweg's dump: a batch's position and offsets, an index entry's
/// offset and position, or a producer's state.
fn parse_thalweg_dump(dumped: &str, suffix: &str) -> Vec<Vec<i64>> {
    let start = match suffix {
        ".log" => "batch at ",
        ".index" => "offset ",
        ".timeindex" => "time ",
        _ => "producer ",
    };
    let entry = |line: &str| match suffix {
        ".timeindex" => numbers_after_labels(line, &[" offset "]),
        ".log" => numbers_after_labels(line, &["batch at ", "offsets ", "..", "records, "])
            .into_iter()
            .take(3)
            .collect(),
        ".index" => numbers_after_labels(line, &["offset ", "position "]),
        _ => numbers_after_labels(
            line,
            &["producer ", "epoch ", "last sequence ", "last offset "],
        ),
    };
    dumped
        .lines()
        .filter(|line| line.starts_with(start))
        .map(entry)
        .collect()
}

/// Extracts the same identifying numbers as [`parse_thalweg_dump`] from the output of Kafka's DumpLogSegments.
fn parse_kafka_dump(dumped: &str, suffix: &str) -> Vec<Vec<i64>> {
    let (start, labels): (&str, &[&str]) = match suffix {
        ".log" => (
            "baseOffset: ",
            &[" position: ", "baseOffset: ", "lastOffset: "],
        ),
        ".index" => ("offset: ", &["offset: ", "position: "]),
        ".timeindex" => ("timestamp: ", &[" offset: "]),
        _ => (
            "producerId: ",
            &[
                "producerId: ",
                "producerEpoch: ",
                "lastSequence: ",
                "lastOffset: ",
            ],
        ),
    };
    dumped
        .lines()
        .filter(|line| line.starts_with(start))
        .map(|line| numbers_after_labels(line, labels))
        .collect()
}

/// Parses the number after each label.
fn numbers_after_labels(line: &str, labels: &[&str]) -> Vec<i64> {
    let number = |label: &&str| {
        let (_, rest) = line.split_once(*label)?;
        let end = rest
            .find(|c: char| !c.is_ascii_digit() && c != '-')
            .unwrap_or(rest.len());
        rest[..end].parse().ok()
    };
    labels.iter().filter_map(number).collect()
}

/// Checks that `storage verify` accepts Kafka's files and rejects them after one bit is flipped.
fn check_verify_detects_corruption(binary: &Path, data: &Path) -> Result<(), TestError> {
    let verify = || {
        run(
            Command::new(binary).args(["storage", "verify"]).arg(data),
            CLIENT_DEADLINE,
        )
    };
    verify().context("verifying what Kafka wrote")?;
    let log = data.join("rich-none-1/00000000000000000000.log");
    let mut bytes = std::fs::read(&log).context(log.display())?;
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&log, bytes).context(log.display())?;
    ensure(verify().is_err(), || {
        "a segment with a flipped bit passed verification".to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::{parse_kafka_dump, parse_thalweg_dump};

    #[test]
    fn thalweg_and_kafka_dumps_report_same_offsets_and_positions() {
        let ours = "batch at 174: offsets 3..11, 9 records, 330 bytes, epoch 1, none\n  3 2026: key \"offset 1\"\n";
        let theirs = "Dumping x\nbaseOffset: 3 lastOffset: 11 count: 9 isControl: false position: 174 CreateTime: 1\n";
        assert_eq!(parse_thalweg_dump(ours, ".log"), [[174, 3, 11]]);
        assert_eq!(parse_kafka_dump(theirs, ".log"), [[174, 3, 11]]);
        assert_eq!(
            parse_thalweg_dump("offset 7 position 90\n", ".index"),
            parse_kafka_dump("offset: 7 position: 90\n", ".index")
        );
    }
}
