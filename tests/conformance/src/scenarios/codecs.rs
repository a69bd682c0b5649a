//! Cross-client round trips: every client must read every client's records, with every codec, byte for byte.

use crate::clients::{self, CODECS};
use crate::sample_text;
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::process::last_lines;

/// The number of lines, enough for a few batches.
const LINE_COUNT: usize = 1_500;

pub(super) fn uncompressed_round_trip(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    check_all_client_pairs(context, "none")
}

pub(super) fn gzip_round_trip(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    check_all_client_pairs(context, "gzip")
}

pub(super) fn snappy_round_trip(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    check_all_client_pairs(context, "snappy")
}

pub(super) fn lz4_round_trip(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    check_all_client_pairs(context, "lz4")
}

pub(super) fn zstd_round_trip(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    check_all_client_pairs(context, "zstd")
}

fn check_all_client_pairs(context: &ScenarioContext<'_>, codec: &str) -> Result<(), TestError> {
    let plan = context.launch_config()?;
    let node = plan.start(context)?;
    let lines: Vec<String> = sample_text::corpus_lines()?
        .into_iter()
        .step_by(7)
        .take(LINE_COUNT)
        .collect();
    let mut expected = lines.join("\n");
    expected.push('\n');
    let file = context.path("lines.txt");
    std::fs::write(&file, &expected).context(file.display())?;
    let clients = clients::available_clients(context)?;
    for (name, client) in &clients {
        // kcat's topic is auto-created; `kafka-topics` creates the others.
        let topic = format!("{codec}-{name}");
        if *name != "kcat" {
            context.with_shared_jvm(|java| {
                java.run_tool(
                    "TopicCommand",
                    &[
                        "--bootstrap-server",
                        &node.address,
                        "--create",
                        "--topic",
                        &topic,
                    ],
                )
            })?;
        }
        client
            .produce(context, &node.address, &topic, codec, &file)
            .context(format!("{name} produces {codec}"))?;
    }
    let topic = |producer: &str| format!("{codec}-{producer}");
    for (name, client) in &clients {
        let readable = clients
            .iter()
            .filter(|(producer, _)| client.can_read(codec, producer));
        let topics: Vec<String> = readable.map(|(producer, _)| topic(producer)).collect();
        let read = client
            .consume(context, &node.address, &topics, lines.len())
            .context(format!("{name} reads {codec}"))?;
        for (topic, got) in topics.iter().zip(read) {
            ensure(got == expected.as_bytes(), || {
                format!(
                    "{name} reads {topic}: {}",
                    first_difference(&got, expected.as_bytes())
                )
            })?;
        }
    }

    // A clean shutdown completes the segments.
    node.stop()?;

    for topic in clients.iter().map(|(producer, _)| topic(producer)) {
        let log = plan
            .data
            .join(format!("{topic}-0/00000000000000000000.log"))
            .display()
            .to_string();
        let dumped =
            context.with_shared_jvm(|java| java.run_tool("DumpLogSegments", &["--files", &log]))?;
        let stored = format!("compresscodec: {codec}");
        let batches: Vec<&str> = dumped
            .lines()
            .filter(|line| line.starts_with("baseOffset:"))
            .collect();
        // Not every batch has to use the codec: librdkafka sends a batch of one or two records uncompressed if
        // compression saves nothing.
        let preserved = batches.iter().any(|batch| batch.contains(&stored))
            && batches
                .iter()
                .all(|batch| batch.contains(&stored) || batch.contains("compresscodec: none"));
        ensure(preserved, || {
            format!("{topic} is not stored as {codec}: {}", last_lines(&dumped))
        })?;
    }
    Ok(())
}

fn first_difference(got: &[u8], expected: &[u8]) -> String {
    let at = got
        .iter()
        .zip(expected)
        .position(|(a, b)| a != b)
        .unwrap_or(got.len().min(expected.len()));
    let around = |bytes: &[u8]| {
        let excerpt = &bytes[at.saturating_sub(30)..bytes.len().min(at + 50)];
        String::from_utf8_lossy(excerpt).into_owned()
    };
    format!(
        "got {} bytes, expected {}; at byte {at}: got {:?}, expected {:?}",
        got.len(),
        expected.len(),
        around(got),
        around(expected)
    )
}

/// Round-trips keys, null keys, tombstones, headers with null values and explicit timestamps over several partitions.
pub(super) fn keys_headers_and_timestamps(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let node = context.launch_config()?.start(context)?;
    for codec in CODECS {
        let topic = format!("rich-{codec}");
        let create = [
            "--bootstrap-server",
            &node.address,
            "--create",
            "--topic",
            &topic,
            "--partitions",
            "3",
        ];
        context.with_shared_jvm(|java| {
            java.run_tool("TopicCommand", &create)?;
            java.run_java_client_command(&[
                "produce-rich",
                &node.address,
                &topic,
                "3",
                "3000",
                codec,
            ])?;
            java.run_java_client_command(&["check-rich", &node.address, &topic, "3", "3000"])
        })?;
    }
    node.stop()
}
