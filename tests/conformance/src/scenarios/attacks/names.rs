//! Attacks that use malicious topic, group and client names to corrupt logs and metrics (S15) or to reach other files
//! on disk (S46).

use super::monitor::{MAX_RSS_GROWTH_KIB, NodeUnderAttack};
use super::requests::{
    ACKS_ALL, create_topic, encode_array_len, encode_string, now_ms, produce_with_raw_topic_name,
    send_request, try_create_topic,
};
use conformance::batch_builder::{HandcraftedBatch, encode_record};
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::wire::{connect, read_frame};
use std::collections::BTreeSet;
use std::io::Write;
use std::path::Path;

const INVALID_TOPIC: i16 = 17;
/// The acceptable error codes for a Produce request to a topic that does not exist yet or has an invalid name.
const MISSING_TOPIC_ERRORS: [i16; 2] = [3, INVALID_TOPIC];

/// A fake log line that the attack tries to inject.
const FORGED_LOG_LINE: &str = "2031-01-01T00:00:00Z ERROR forged";

/// Returns names that contain control characters. The node must escape them, so that they can neither affect a terminal
/// nor start a new log line.
fn hostile_names() -> Vec<Vec<u8>> {
    let mut names = vec![
        format!("a\n{FORGED_LOG_LINE}\n").into_bytes(),
        b"\x1b[31mred\x1b]0;title\x07".to_vec(),
        b"nul\0nul".to_vec(),
        "\u{202e}txet\u{200f}".as_bytes().to_vec(),
        b"\r\r\r\x08\x08".to_vec(),
        b"label=\"\\\n\"} 1".to_vec(),
    ];
    names.push([&b"long\n"[..], &[b'x'; 32_000]].concat());
    names
}

/// Builds a request frame with the given client ID.
fn frame_with_client_id(client: &[u8], key: i16, version: i16, body: &[u8]) -> Vec<u8> {
    let head = [
        &key.to_be_bytes()[..],
        &version.to_be_bytes(),
        &[0, 0, 0, 1],
        &encode_string(client),
    ]
    .concat();
    let size = i32::try_from(head.len() + body.len()).unwrap_or(i32::MAX);
    [&size.to_be_bytes()[..], &head, body].concat()
}

/// Sends control characters in every client-supplied name: client ID, topic, group, member, config and client software.
pub(in super::super) fn control_characters_in_names(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let target = NodeUnderAttack::start(context, context.launch_config()?)?;
    let address = target.node.address.clone();
    let mut stream = connect(&address)?;
    for name in hostile_names() {
        // Send a truncated body with this client ID. The node closes the connection and logs the reason.
        let mut other = connect(&address)?;
        other
            .write_all(&frame_with_client_id(&name, 3, 1, &[0, 0, 0, 9]))
            .context("sending a truncated Metadata request")?;
        other = connect(&address)?;
        other
            .write_all(&frame_with_client_id(&name, 99, 7, &[]))
            .context("sending an unknown API key")?;
        let error = try_create_topic(&mut stream, &name, &[])?;
        ensure(error == INVALID_TOPIC, || {
            format!("creating {name:?}: error {error}")
        })?;
        let (error, _) = produce_with_raw_topic_name(&mut stream, &name, ACKS_ALL, &valid_batch())?;
        ensure(MISSING_TOPIC_ERRORS.contains(&error), || {
            format!("producing to {name:?}: error {error}")
        })?;
        send_request(
            &mut stream,
            3,
            4,
            &[&encode_array_len(1)[..], &encode_string(&name), &[1]].concat(),
        )
        .context("Metadata")?;
        // FindCoordinator v1 and JoinGroup v1, with the name as the group ID.
        send_request(
            &mut stream,
            10,
            1,
            &[&encode_string(&name)[..], &[0]].concat(),
        )
        .context("FindCoordinator")?;
        let member = [
            &encode_string(&name)[..],
            &encode_array_len(0),
            &encode_string(b"consumer"),
            &encode_array_len(1),
            &encode_string(&name),
            &encode_array_len(0),
        ]
        .concat();
        let group = [
            &encode_string(&name)[..],
            &10_000_i32.to_be_bytes(),
            &10_000_i32.to_be_bytes(),
        ]
        .concat();
        let mut joining = connect(&address)?;
        joining
            .write_all(&frame_with_client_id(
                &name,
                11,
                1,
                &[
                    group,
                    encode_string(b""),
                    member[member.len() - 4..].to_vec(),
                ]
                .concat(),
            ))
            .context("JoinGroup")?;
        // IncrementalAlterConfigs v0 for a topic and a broker, with the name as both config key and value.
        for (kind, resource) in [(2_u8, &b"honest"[..]), (4, b"")] {
            let config = [&encode_string(&name)[..], &[0], &encode_string(&name)].concat();
            let body = [
                &encode_array_len(1)[..],
                &[kind],
                &encode_string(resource),
                &encode_array_len(1),
                &config,
                &[0],
            ]
            .concat();
            send_request(&mut stream, 44, 0, &body).context("IncrementalAlterConfigs")?;
        }
        // ApiVersions v3 with the name as the client software, truncated to fit a one-byte varint length.
        let software = &name[..name.len().min(120)];
        let compact = [&[software.len() as u8 + 1][..], software].concat();
        let mut other = connect(&address)?;
        other
            .write_all(&frame_with_client_id(
                &name,
                18,
                3,
                &[&[0][..], &compact, &compact, &[0]].concat(),
            ))
            .context("ApiVersions")?;
        read_frame(&mut other).context("ApiVersions")?;
    }
    target.await_canary_round_trip()?;
    let output = target.node.child.output_text();
    let raw =
        |c: char| c.is_control() && c != '\n' && c != '\t' || matches!(c, '\u{202e}' | '\u{200f}');
    let bad = output.lines().find(|line| {
        line.starts_with(FORGED_LOG_LINE) || line.chars().any(raw) || line.len() > 2_000
    });
    if let Some(bad) = bad.filter(|_| target.node.kind == conformance::node::BrokerKind::Thalweg) {
        return Err(TestError::Failed(format!(
            "the log contains unescaped client input: {bad:?}"
        )));
    }
    target.finish(context, "control characters in names", MAX_RSS_GROWTH_KIB)
}

fn valid_batch() -> Vec<u8> {
    HandcraftedBatch::new(now_ms(), &[encode_record(0, Some(b"k"), Some(b"v"))]).encode()
}

/// Returns the names of a directory's entries.
fn list_dir(dir: &Path) -> Result<BTreeSet<String>, TestError> {
    let entries = std::fs::read_dir(dir).context(dir.display())?;
    entries
        .map(|entry| {
            Ok(entry
                .context(dir.display())?
                .file_name()
                .to_string_lossy()
                .into_owned())
        })
        .collect()
}

/// Sends topic names that would resolve to another path, another topic's directory, or the node's own files.
pub(in super::super) fn path_traversal_in_topic_names(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let plan = context.launch_config()?;
    let data = plan.data.clone();
    let target = NodeUnderAttack::start(context, plan)?;
    let mut stream = connect(&target.node.address)?;
    create_topic(&mut stream, "dots.and_lines", &[])?;
    let (outside, inside) = (list_dir(&context.dir)?, list_dir(&data)?);
    let long = "x".repeat(250);
    let bad = [
        "..",
        ".",
        "",
        "/",
        "a/b",
        "../../tmp/x",
        "%2f",
        "a\\b",
        "nul\0",
        "ümlaut",
        " ",
        long.as_str(),
        "dots_and.lines",
    ];
    for name in bad {
        let error = try_create_topic(&mut stream, name.as_bytes(), &[])?;
        ensure(error == INVALID_TOPIC, || {
            format!("creating {name:?}: error {error}")
        })?;
        if name != "dots_and.lines" {
            let (error, _) = produce_with_raw_topic_name(
                &mut stream,
                name.as_bytes(),
                ACKS_ALL,
                &valid_batch(),
            )?;
            ensure(MISSING_TOPIC_ERRORS.contains(&error), || {
                format!("producing to {name:?}: error {error}")
            })?;
            send_request(
                &mut stream,
                3,
                4,
                &[
                    &encode_array_len(1)[..],
                    &encode_string(name.as_bytes()),
                    &[1],
                ]
                .concat(),
            )
            .context("Metadata")?;
        }
    }
    // Clients must not be able to produce to the group coordinator's topic.
    send_request(
        &mut stream,
        10,
        1,
        &[&encode_string(b"g")[..], &[0]].concat(),
    )
    .context("FindCoordinator")?;
    let (error, _) =
        produce_with_raw_topic_name(&mut stream, b"__consumer_offsets", ACKS_ALL, &valid_batch())?;
    ensure(MISSING_TOPIC_ERRORS.contains(&error), || {
        format!("producing to __consumer_offsets: error {error}")
    })?;
    for (before, dir) in [(outside, &context.dir), (inside, &data)] {
        let new: Vec<String> = list_dir(dir)?.difference(&before).cloned().collect();
        let is_own = |name: &str| {
            name.starts_with("__consumer_offsets-")
                || name.ends_with(".tmp")
                || name == "thalweg.wal"
                || name == "run-thalweg-storage-replay-wal-before-kafka"
        };
        let strange = new.iter().any(|name| !is_own(name));
        ensure(!strange, || {
            format!("{} has unexpected new entries: {new:?}", dir.display())
        })?;
    }
    target.finish(context, "names that are paths", MAX_RSS_GROWTH_KIB)
}
