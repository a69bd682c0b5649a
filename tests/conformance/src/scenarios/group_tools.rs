//! Compares the records in `__consumer_offsets` with Kafka's, and runs `kafka-consumer-groups`.

use super::admin::GROUPS_TOOL;
use super::{disk, groups};
use crate::members::{Member, java_variant};
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::java::JvmProcess;
use conformance::node::{BrokerKind, LaunchConfig};

pub(super) fn ensure_contains(text: &str, parts: &[&str]) -> Result<(), TestError> {
    parts
        .iter()
        .try_for_each(|part| ensure(text.contains(part), || format!("no `{part}` in:\n{text}")))
}

/// Runs the same sequence of consumer group operations on Kafka and on Thalweg. Kafka's decoder must print the same
/// `__consumer_offsets` records for both, apart from timestamps, IDs and batching.
pub(super) fn offsets_records_match_kafka(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let mut output = Vec::new();
    for kind in [BrokerKind::Kafka, context.harness.target] {
        let plan = context
            .launch_config_for(kind)?
            .with_config("group.initial.rebalance.delay.ms", "100")
            .with_config("offsets.topic.num.partitions", "1")
            .with_config("group.consumer.min.heartbeat.interval.ms", "100")
            .with_config("group.consumer.heartbeat.interval.ms", "100")
            // Compute each target assignment immediately, so that the records written do not depend on timing.
            .with_config("group.consumer.assignment.interval.ms", "0");
        let node = plan.start(context)?;
        context.with_shared_jvm(|java| {
            java.run_java_client_command(&["group-script", &node.address])
        })?;
        node.stop()?;
        output.push(decode_offsets_topic(context, &plan)?);
    }
    let [kafkas, ours] = &output[..] else {
        return Err(TestError::Failed("expected two dumps".to_owned()));
    };
    for (number, (kafkas, ours)) in kafkas.iter().zip(ours).enumerate() {
        ensure(kafkas == ours, || {
            format!("record {number}: Kafka writes\n    {kafkas}\n  and the node\n    {ours}")
        })?;
    }
    let dump = || {
        format!(
            "Kafka:\n{}\nthe node:\n{}",
            kafkas.join("\n"),
            ours.join("\n")
        )
    };
    ensure(kafkas.len() == ours.len(), || {
        format!(
            "Kafka wrote {} records and the node {}; {}",
            kafkas.len(),
            ours.len(),
            dump()
        )
    })?;
    let all = kafkas.join("\n");
    ensure(kafkas.len() >= 15, dump)?;
    ensure_contains(
        &all,
        &[
            "<DELETE>",
            "static-one",
            "\"first\"",
            "\"classicMemberMetadata\":{",
        ],
    )?;
    // Expect group metadata, offsets, and every consumer group record type that is currently written.
    for kind in ["1", "2", "3", "5", "6", "7", "8", "16"] {
        ensure_contains(&all, &[&format!("{{\"type\":\"{kind}\"")])?;
    }
    context.report_measurement(&format!("{} records match", ours.len()));
    Ok(())
}

/// Returns the records of `__consumer_offsets` as printed by Kafka's decoder, with run-specific values masked.
fn decode_offsets_topic(
    context: &ScenarioContext<'_>,
    plan: &LaunchConfig,
) -> Result<Vec<String>, TestError> {
    let logs = disk::find_partition_files(&plan.data, "__consumer_offsets-", ".log")?;
    let mut records: Vec<String> = Vec::new();
    for log in logs {
        let log = log.display().to_string();
        let dumped = context.with_shared_jvm(|java| {
            java.run_tool("DumpLogSegments", &["--offsets-decoder", "--files", &log])
        })?;
        disk::ensure_no_dump_errors(&log, &dumped)?;
        // Drop the `sequence` field, which here is just the record's position in its batch. Kafka prints it even though
        // these batches have no producer ID.
        let lines = dumped
            .lines()
            .filter_map(|line| line.strip_prefix("| offset: ")?.split_once(" headerKeys: "));
        records.extend(lines.map(|(head, record)| {
            let head = head.split_once(' ').map_or("", |(_offset, head)| head);
            normalize_dumped_record(&format!(
                "{} {record}",
                head.split(" sequence: ").next().unwrap_or_default()
            ))
        }));
    }
    records.retain(|line| !is_repeated_waiting_heartbeat(line));
    // Remove two timing-dependent effects from the comparison:
    // - In the group that migrates between protocols, heartbeats can arrive in any order. Only compare the order of
    //   records
    //   within each record type.
    // - While a member waits for another member to release partitions, a record is only written if the waiting member
    //   happens to heartbeat. Drop those records.
    let (mut migration, mut records): (Vec<String>, Vec<String>) = records
        .into_iter()
        .partition(|line| line.contains(MIGRATING_GROUP_KEY_PATTERN));
    migration.retain(|line| !line.contains(UNRELEASED_PARTITIONS_JSON));
    migration.sort_by(|a, b| record_type(a).cmp(&record_type(b)));
    records.append(&mut migration);
    // Target assignments and member removals are written per member, in hash map order.
    let is_one_kind = |a: &String, b: &String| {
        record_type(a).is_some_and(|found| MEMBER_RECORD_TYPES.contains(&found))
            && record_type(a) == record_type(b)
    };
    records
        .chunk_by_mut(is_one_kind)
        .for_each(<[String]>::sort_unstable);
    Ok(records)
}

/// A substring that identifies the record keys of the group named `migrating`. It omits the field name, because the
/// group ID field has different names in different record types.
const MIGRATING_GROUP_KEY_PATTERN: &str = ":\"migrating\"";

/// `UNRELEASED_PARTITIONS` in a member's current assignment.
const UNRELEASED_PARTITIONS_JSON: &str = "\"state\":2";

/// Returns whether a record was written for a repeated heartbeat of a member that is waiting for another member to
/// release partitions. The first such heartbeat always writes a record, but the number of repeats depends on timing.
fn is_repeated_waiting_heartbeat(line: &str) -> bool {
    let epoch = line
        .split_once("\"memberEpoch\":")
        .and_then(|(_, rest)| rest.split(',').next());
    epoch.is_some_and(|epoch| {
        line.contains(&format!(
            "\"previousMemberEpoch\":{epoch},{UNRELEASED_PARTITIONS_JSON}"
        ))
    })
}

/// The record types for which the coordinator writes one record per member, consecutively: subscription, target
/// assignment and current assignment.
const MEMBER_RECORD_TYPES: [&str; 3] = ["5", "7", "8"];

/// Returns the record type from a decoded key.
fn record_type(line: &str) -> Option<&str> {
    line.split_once("key: {\"type\":\"")?.1.split('"').next()
}

/// Replaces timestamps with T and IDs with I, and sorts a group's members, which Kafka writes in hash map order.
fn normalize_dumped_record(line: &str) -> String {
    let mut out = String::new();
    let mut rest = line;
    while let Some(at) = find_timestamp_or_id(rest) {
        let (before, after) = rest.split_at(at.0);
        out.push_str(before);
        out.push_str(at.2);
        rest = &after[at.1..];
    }
    out.push_str(rest);
    let Some((head, tail)) = out.split_once("\"members\":[") else {
        return out;
    };
    let (mut members, tail) = split_json_array(tail);
    members.sort_unstable();
    format!("{head}\"members\":[{}{tail}", members.join(","))
}

/// Splits a JSON array into its elements. `text` must start just after the opening bracket. Also returns the rest of
/// `text`, starting at the closing bracket. Assumes that no string contains a bracket, which is true of these records.
fn split_json_array(text: &str) -> (Vec<&str>, &str) {
    let (mut elements, mut from, mut depth) = (Vec::new(), 0, 0);
    for (at, byte) in text.bytes().enumerate() {
        match byte {
            b'{' | b'[' => depth += 1,
            b']' if depth == 0 => {
                elements.extend((at > from).then(|| &text[from..at]));
                return (elements, &text[at..]);
            }
            b'}' | b']' => depth -= 1,
            b',' if depth == 0 => {
                elements.push(&text[from..at]);
                from = at + 1;
            }
            _ => {}
        }
    }
    (elements, "")
}

/// Returns the position, length and replacement of the next timestamp or ID.
fn find_timestamp_or_id(text: &str) -> Option<(usize, usize, &'static str)> {
    // Include a leading minus sign in the match, because a hash may be negative in one run and positive in the next. An
    // absent timestamp (-1) is still not masked, because it has too few digits to match.
    let number = |at: usize| {
        let sign = usize::from(text[at..].starts_with('-'));
        sign + text[at + sign..]
            .bytes()
            .take_while(u8::is_ascii_digit)
            .count()
    };
    // Timestamps, hashes of topic IDs, and metadata log offsets.
    let numbers = [
        ("CreateTime: ", 3),
        ("imestamp\":", 3),
        ("\"metadataHash\":", 3),
        ("\"version\":", 1),
    ];
    let times = numbers.into_iter().filter_map(|(name, digits)| {
        let found = text
            .match_indices(name)
            .map(|(at, _)| at + name.len())
            .find(|at| number(*at) >= digits)?;
        Some((found, number(found), "T"))
    });
    let uuid =
        (0..text.len().saturating_sub(35)).find(|at| is_uuid(&text.as_bytes()[*at..*at + 36]));
    let topic = "\"topicId\":\"";
    let topic_id = text
        .match_indices(topic)
        .map(|(at, _)| at + topic.len())
        .find(|at| !text[*at..].starts_with("I\""));
    let topic_id = topic_id.map(|at| (at, text[at..].find('"').unwrap_or(0), "I"));
    // Recognize KIP-848 member IDs by their length of 22 characters, because they are not in the dashed UUID format.
    let member = "\"memberId\":\"";
    let quoted = |at: usize| text[at..].find('"').unwrap_or(0);
    let member_id = text
        .match_indices(member)
        .map(|(at, _)| at + member.len())
        .find(|at| quoted(*at) == 22);
    let member_id = member_id.map(|at| (at, 22, "I"));
    times
        .chain(uuid.map(|at| (at, 36, "I")))
        .chain(topic_id)
        .chain(member_id)
        .min()
}

fn is_uuid(bytes: &[u8]) -> bool {
    bytes.iter().enumerate().all(|(at, byte)| match at {
        8 | 13 | 18 | 23 => *byte == b'-',
        _ => byte.is_ascii_hexdigit(),
    })
}

fn run_groups_tool(
    java: &mut JvmProcess,
    address: &str,
    args: &[&str],
) -> Result<String, TestError> {
    java.run_tool(
        GROUPS_TOOL,
        &[&["--bootstrap-server", address], args].concat(),
    )
}

/// Tests `kafka-consumer-groups`: list, describe, reset-offsets, delete-offsets and delete.
pub(super) fn consumer_groups_tool(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let node = groups::fast_rebalance_config(context)?.start(context)?;
    context.with_shared_jvm(|java| {
        java.run_java_client_command(&["create", &node.address, "t", "2", "1"])?;
        java.run_java_client_command(&["produce-rich", &node.address, "t", "2", "1000", "none"])
    })?;
    for (flavour, group_type, assignor) in [
        ("java-range", "Classic", "range"),
        ("java-consumer", "Consumer", "uniform"),
    ] {
        check_tool_with_client(context, &node.address, flavour, [group_type, assignor])
            .context(flavour)?;
    }
    node.stop()
}

/// Runs the tool on the group `readers` with a member of the given client, and finally deletes the group.
fn check_tool_with_client(
    context: &ScenarioContext<'_>,
    at: &str,
    flavour: &'static str,
    kind: [&str; 2],
) -> Result<(), TestError> {
    let [group_type, assignor] = kind;
    let member = Member::start(
        context,
        &java_variant(flavour),
        (at, "readers", "t"),
        1,
        &[],
    )?;
    let ends = [(0, 500), (1, 500)].into();
    member.wait_until(context, "a commit of the end offsets", |lines| {
        crate::members::has_committed_to_end(lines, &ends).then_some(())
    })?;
    context.with_shared_jvm(|java| {
        let listed = run_groups_tool(java, at, &["--list", "--state", "--type"])?;
        ensure(
            listed
                .lines()
                .any(|line| split_words(line) == ["readers", group_type, "Stable"]),
            || listed.clone(),
        )?;
        ensure(
            run_groups_tool(java, at, &["--list", "--state", "Empty"])?
                .lines()
                .all(|line| !line.contains("readers")),
            || "a group with members is listed as empty".to_owned(),
        )?;
        let described = run_groups_tool(java, at, &["--describe", "--group", "readers"])?;
        let row = described
            .lines()
            .map(split_words)
            .find(|row| row.get(1..3) == Some(&["t", "1"]));
        let row = row.ok_or_else(|| TestError::Failed(described.clone()))?;
        ensure(row[3..6] == ["500", "500", "0"], || described.clone())?;
        let members = run_groups_tool(
            java,
            at,
            &["--describe", "--group", "readers", "--members", "--verbose"],
        )?;
        ensure_contains(&members, &["readers-1", "/127.0.0.1", "t:0,1"])
            .or_else(|_| ensure_contains(&members, &["t(0,1)"]))?;
        let state = run_groups_tool(java, at, &["--describe", "--group", "readers", "--state"])?;
        ensure_contains(&state, &[assignor, "Stable"])?;
        expect_tool_failure(
            java,
            at,
            &["--delete", "--group", "readers"],
            "GroupNotEmptyException",
        )?;
        let reset = [
            "--reset-offsets",
            "--group",
            "readers",
            "--topic",
            "t",
            "--to-earliest",
            "--execute",
        ];
        let output = java.run_tool_unchecked(
            GROUPS_TOOL,
            None,
            &[&["--bootstrap-server", at], &reset[..]].concat(),
        )?;
        ensure_contains(
            &format!("{}{}", output.stdout, output.stderr),
            &["is inactive", "Stable"],
        )
    })?;
    member.leave(context)?;
    context.with_shared_jvm(|java| check_offset_resets(java, at))
}

pub(super) fn split_words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

fn expect_tool_failure(
    java: &mut JvmProcess,
    address: &str,
    args: &[&str],
    reason: &str,
) -> Result<(), TestError> {
    let output = java.run_tool_unchecked(
        GROUPS_TOOL,
        None,
        &[&["--bootstrap-server", address], args].concat(),
    )?;
    ensure_contains(&format!("{}{}", output.stdout, output.stderr), &[reason])
        .context(args.join(" "))
}

/// Resets an empty group's offsets with each strategy, deletes them, and then deletes the group.
fn check_offset_resets(java: &mut JvmProcess, at: &str) -> Result<(), TestError> {
    let reset = |java: &mut JvmProcess, strategy: &[&str], expected: &str| {
        let args = [
            &[
                "--reset-offsets",
                "--group",
                "readers",
                "--topic",
                "t:0",
                "--execute",
            ],
            strategy,
        ]
        .concat();
        let output = run_groups_tool(java, at, &args)?;
        let moved = output
            .lines()
            .any(|line| split_words(line) == ["readers", "t", "0", expected]);
        ensure(moved, || format!("{strategy:?} to {expected}: {output}"))?;
        let described =
            run_groups_tool(java, at, &["--describe", "--group", "readers", "--offsets"])?;
        let found = described
            .lines()
            .any(|line| split_words(line).get(..4) == Some(&["readers", "t", "0", expected]));
        ensure(found, || format!("after {strategy:?}: {described}"))
    };
    reset(java, &["--to-earliest"], "0")?;
    reset(java, &["--to-latest"], "500")?;
    reset(java, &["--shift-by", "-40"], "460")?;
    reset(java, &["--to-offset", "17"], "17")?;
    // Reset to the timestamp of record 200. Record `i` has timestamp `1700000000000 + 10 * i`, and the records in
    // partition 0 are at offset `i / 2`.
    reset(
        java,
        &["--to-datetime", "2023-11-14T22:13:22.000+00:00"],
        "100",
    )?;
    let deleted = run_groups_tool(
        java,
        at,
        &["--delete-offsets", "--group", "readers", "--topic", "t:1"],
    )?;
    ensure_contains(&deleted, &["Successful"])?;
    let described = run_groups_tool(java, at, &["--describe", "--group", "readers", "--offsets"])?;
    let still = described.lines().any(|line| {
        split_words(line).get(..3) == Some(&["readers", "t", "1"]) && split_words(line)[3] != "-"
    });
    ensure(!still, || {
        format!("a deleted offset is still listed: {described}")
    })?;
    run_groups_tool(java, at, &["--delete", "--group", "readers"])?;
    let left = run_groups_tool(java, at, &["--list"])?;
    ensure(!left.contains("readers"), || {
        format!("a deleted group is listed: {left}")
    })
}

#[cfg(test)]
mod tests {
    use super::{is_repeated_waiting_heartbeat, normalize_dumped_record};

    #[test]
    fn normalize_masks_timestamps_and_ids_in_decoded_records() {
        let line = r#"0 CreateTime: 1790 key: {"group":"g"} payload: {"commitTimestamp":1790,"expireTimestamp":-1,"topicId":"abc_-1"}"#;
        let expected = r#"0 CreateTime: T key: {"group":"g"} payload: {"commitTimestamp":T,"expireTimestamp":-1,"topicId":"I"}"#;
        assert_eq!(normalize_dumped_record(line), expected);
        // An ID must be masked in full even if it starts with `I`, the letter that replaces IDs.
        assert_eq!(
            normalize_dumped_record(r#"{"topicId":"I042W2uEToKgiPnbgu9xAA"}"#),
            r#"{"topicId":"I"}"#
        );
        let ids =
            "one-0b1f7f2e-1111-2222-3333-444455556666 two-0b1f7f2e-1111-2222-3333-444455556666";
        assert_eq!(normalize_dumped_record(ids), "one-I two-I");
        let modern = r#"{"memberId":"abcdefghijklmnopqrstuv","metadataHash":-12345,"version":"0","data":{"version":7}}"#;
        assert_eq!(
            normalize_dumped_record(modern),
            r#"{"memberId":"I","metadataHash":T,"version":"0","data":{"version":T}}"#
        );
        assert_eq!(
            super::record_type(r#"x key: {"type":"16","data":{}}"#),
            Some("16")
        );
        let members =
            |order: &str| normalize_dumped_record(&format!(r#"{{"members":[{order}],"x":1}}"#));
        assert_eq!(
            members(r#"{"b":[1,[2]]},{"a":{"c":[]}}"#),
            r#"{"members":[{"a":{"c":[]}},{"b":[1,[2]]}],"x":1}"#
        );
        assert_eq!(members(""), r#"{"members":[],"x":1}"#);
    }

    #[test]
    fn only_repeated_heartbeats_of_waiting_member_are_ignored() {
        let line = |previous: i32, state: i32| {
            format!(
                r#"payload: {{"memberEpoch":3,"previousMemberEpoch":{previous},"state":{state},"assignedPartitions":[]}}"#
            )
        };
        let retained = [line(0, 2), line(3, 0), line(30, 2), "key: {}".to_owned()];
        assert!(
            is_repeated_waiting_heartbeat(&line(3, 2))
                && !retained
                    .iter()
                    .any(|line| is_repeated_waiting_heartbeat(line))
        );
    }
}
