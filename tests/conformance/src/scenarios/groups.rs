//! Consumer group scenarios: members that join, leave and crash under load, broker crashes, and the state that a group
//! retains.

use super::table::{CONSUMER_GROUP_HEARTBEAT, served_api_keys};
use crate::members::{
    ClientVariant, GroupProtocol, Member, PartitionEndOffsets, check_group, client_variants,
    has_committed_to_end, java_variant, partitions_read, rust_variant,
};
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::node::{BrokerKind, LaunchConfig, Node};
use conformance::process::{CLIENT_DEADLINE, now, poll_until};

const TOPIC: &str = "load";
const PARTITION_COUNT: usize = 6;
/// The load in records per second, slow enough for an interpreted client on a busy machine.
const RECORDS_PER_SECOND: &str = "1000";
/// The number of times that the node is killed: before, during and after a rebalance.
const KILL_COUNT: usize = 3;

/// Returns a broker configuration in which groups form quickly, and in which KIP-848 members have the same short
/// session timeout as classic members.
pub(super) fn fast_rebalance_config(
    context: &ScenarioContext<'_>,
) -> Result<LaunchConfig, TestError> {
    Ok(with_fast_rebalances(context.launch_config()?))
}

/// Adds the configs of [`fast_rebalance_config`].
pub(super) fn with_fast_rebalances(plan: LaunchConfig) -> LaunchConfig {
    [
        ("group.initial.rebalance.delay.ms", "100"),
        ("offsets.topic.num.partitions", "5"),
        ("group.consumer.min.session.timeout.ms", "6000"),
        ("group.consumer.session.timeout.ms", "6000"),
        ("group.consumer.min.heartbeat.interval.ms", "200"),
        ("group.consumer.heartbeat.interval.ms", "200"),
    ]
    .into_iter()
    .fold(plan, |plan, (key, value)| plan.with_config(key, value))
}

/// Returns whether the broker supports KIP-848.
pub(super) fn supports_consumer_protocol(address: &str) -> Result<bool, TestError> {
    Ok(served_api_keys(address)?.contains(&CONSUMER_GROUP_HEARTBEAT))
}

fn start_load(context: &ScenarioContext<'_>, address: &str) -> Result<(), TestError> {
    context.with_shared_jvm(|java| {
        java.run_java_client_command(&[
            "create",
            address,
            TOPIC,
            &PARTITION_COUNT.to_string(),
            "1",
        ])?;
        java.run_java_client_command(&[
            "load-start",
            address,
            TOPIC,
            &PARTITION_COUNT.to_string(),
            RECORDS_PER_SECOND,
        ])
        .map(|_| ())
    })
}

/// Stops the load and returns each partition's end offset.
fn end_load(
    context: &ScenarioContext<'_>,
    address: &str,
) -> Result<PartitionEndOffsets, TestError> {
    let output = context.with_shared_jvm(|java| {
        let stopped = java.run_java_client_command(&["load-stop"])?;
        ensure(stopped.trim_end().ends_with("failed 0"), || {
            format!("sends failed: {stopped}")
        })?;
        java.run_tool(
            "GetOffsetShell",
            &[
                "--bootstrap-server",
                address,
                "--topic",
                TOPIC,
                "--time",
                "latest",
            ],
        )
    })?;
    let end = |line: &str| {
        let (partition, end) = line
            .strip_prefix(TOPIC)?
            .strip_prefix(':')?
            .split_once(':')?;
        Some((partition.parse().ok()?, end.parse().ok()?))
    };
    let ends: PartitionEndOffsets = output.lines().filter_map(end).collect();
    ensure(ends.len() == PARTITION_COUNT, || {
        format!("expected the end offsets of {PARTITION_COUNT} partitions: {output}")
    })?;
    Ok(ends)
}

/// A group with its current and former members.
struct Group {
    name: String,
    /// The clients that the members use in turn.
    clients: Vec<ClientVariant>,
    members: Vec<Member>,
}

impl Group {
    fn new(client: ClientVariant) -> Group {
        Group::mixed(vec![client])
    }

    fn mixed(clients: Vec<ClientVariant>) -> Group {
        let names = Vec::from_iter(clients.iter().map(|client| client.name));

        Group {
            name: names.join("."),
            clients,
            members: Vec::new(),
        }
    }

    fn join(&mut self, context: &ScenarioContext<'_>, address: &str) -> Result<(), TestError> {
        let client = self.clients[self.members.len() % self.clients.len()].clone();

        self.join_with(context, address, &client)
    }

    fn join_with(
        &mut self,
        context: &ScenarioContext<'_>,
        address: &str,
        client: &ClientVariant,
    ) -> Result<(), TestError> {
        let number = u32::try_from(self.members.len()).unwrap_or(0) + 1;
        let at = (address, self.name.as_str(), TOPIC);

        self.members
            .push(Member::start(context, client, at, number, &[])?);
        Ok(())
    }

    /// Waits until the member at `index` has read from at least `partitions` partitions. The member's output before
    /// line number `mark` is ignored.
    fn await_reads(
        &self,
        context: &ScenarioContext<'_>,
        index: usize,
        mark: usize,
        partitions: usize,
    ) -> Result<(), TestError> {
        let description = format!("reads from {partitions} partitions");
        self.members[index].wait_until(context, &description, |lines| {
            (partitions_read(&lines[mark..]) >= partitions).then_some(())
        })
    }

    fn check_consumption(
        &self,
        ends: &PartitionEndOffsets,
    ) -> Result<(u64, PartitionEndOffsets), TestError> {
        let lines: Vec<(String, Vec<String>)> = (1..)
            .zip(&self.members)
            .map(|(number, member)| (format!("{}-{number}", self.name), member.lines()))
            .collect();
        let commits_only_owned_partitions = self
            .clients
            .iter()
            .all(|client| client.commits_only_owned_partitions);
        let result = check_group(&self.name, &lines, ends, commits_only_owned_partitions)?;
        Ok((result.reread_count, result.committed))
    }
}

/// Runs [`join_leave_and_crash`] with a group for each client library. In two more groups, the Rust client assigns
/// partitions to Java and librdkafka with a classic protocol.
pub(super) fn members_join_and_leave(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let node = fast_rebalance_config(context)?.start(context)?;
    let flavours = client_variants(context, supports_consumer_protocol(&node.address)?)?;
    let mut groups: Vec<Group> = flavours.into_iter().map(Group::new).collect();

    for protocol in [GroupProtocol::Eager, GroupProtocol::Cooperative] {
        let clients = context.tool_or_skip("mixed", protocol.interoperating_clients())?;
        groups.extend(clients.map(|clients| Group::mixed(clients.into())));
    }

    join_leave_and_crash(context, &node.address, groups)?;
    node.stop()
}

/// Runs [`join_leave_and_crash`] with groups that the Rust client shares with Java and librdkafka. With each protocol,
/// each client is the first member of one group, and so the leader of a classic one.
pub(super) fn mix_clients_in_every_order(
    context: &ScenarioContext<'_>,
    address: &str,
) -> Result<(), TestError> {
    let mut groups = Vec::new();

    for protocol in GroupProtocol::supported(supports_consumer_protocol(address)?) {
        let mut clients = protocol.interoperating_clients()?;

        for _ in 0..clients.len() {
            groups.push(Group::mixed(clients.to_vec()));
            clients.rotate_left(1);
        }
    }

    join_leave_and_crash(context, address, groups)
}

/// Three members join each group one after another; then one member leaves and another crashes. Each group must still
/// read all records.
fn join_leave_and_crash(
    context: &ScenarioContext<'_>,
    address: &str,
    mut groups: Vec<Group>,
) -> Result<(), TestError> {
    start_load(context, address)?;
    for (index, partitions) in [(0, PARTITION_COUNT), (1, 1), (2, 1)] {
        groups
            .iter_mut()
            .try_for_each(|group| group.join(context, address))?;
        groups
            .iter()
            .try_for_each(|group| group.await_reads(context, index, 0, partitions))?;
    }
    groups
        .iter()
        .try_for_each(|group| group.members[0].leave(context))
        .context("the first member leaves")?;
    groups
        .iter()
        .try_for_each(|group| group.members[1].stop_without_leaving(context))
        .context("the second member crashes")?;
    let left_at = now();
    for group in &groups {
        let mark = group.members[2].line_count(context)?;
        group.await_reads(context, 2, mark, PARTITION_COUNT)?;
    }
    let elapsed = now() - left_at;
    let ends = end_load(context, address)?;
    for group in &groups {
        group.members[2].wait_until(context, "a commit of the end offsets", |lines| {
            has_committed_to_end(lines, &ends).then_some(())
        })?;
        group.members[2].leave(context)?;
    }
    let total: u64 = ends.values().sum();
    for group in &groups {
        let (again, committed) = group.check_consumption(&ends)?;
        ensure(committed == ends, || {
            format!(
                "{}: committed {committed:?}, end offsets {ends:?}",
                group.name
            )
        })?;
        context.report_measurement(&format!("{}: {total} records, {again} reread", group.name));
    }
    context.report_measurement(&format!(
        "the last member took over all partitions {} ms after another member crashed",
        elapsed.as_millis()
    ));
    Ok(())
}

/// Kills the node while members join and commit. Groups must continue, and committed offsets must never go backward.
pub(super) fn groups_survive_broker_crash(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let plan = fast_rebalance_config(context)?;
    let mut node = plan.start(context)?;
    let flavours = client_variants(context, supports_consumer_protocol(&node.address)?)?;
    let mut groups: Vec<Group> = flavours.into_iter().map(Group::new).collect();
    start_load(context, &node.address)?;
    let kill_count = context.repetitions(KILL_COUNT);
    for round in 0..kill_count {
        groups
            .iter_mut()
            .try_for_each(|group| group.join(context, &node.address))?;
        // Vary the number of acknowledgements to wait for, so that the kill occurs before, during or after the
        // rebalance that the new member triggered.
        context.with_shared_jvm(|java| {
            java.run_java_client_command(&[
                "load-await",
                &(40 + 130 * (round % 3)).to_string(),
                "240",
            ])
        })?;
        node.kill()?;
        node = plan.start(context)?;
        for group in &groups {
            let mark = group.members[round].line_count(context)?;
            group.await_reads(context, round, mark, 1)?;
        }
    }
    let ends = end_load(context, &node.address)?;
    for group in &groups {
        let leaving = group.members.iter().rev().skip(1);
        leaving
            .into_iter()
            .try_for_each(|member| member.leave(context))?;
        let last = &group.members[kill_count - 1];
        let group_id = group.name.as_str();
        poll_until(
            CLIENT_DEADLINE,
            || format!("{group_id} did not commit the end offsets {ends:?}"),
            || Ok((committed_offsets(context, &node.address, group_id)? == ends).then_some(())),
        )?;
        last.leave(context)?;
        let (again, confirmed) = group.check_consumption(&ends)?;
        ensure(
            confirmed
                .iter()
                .all(|(partition, offset)| ends[partition] >= *offset),
            || format!("{confirmed:?}"),
        )?;
        context.report_measurement(&format!(
            "{group_id}: {} records, {again} reread",
            ends.values().sum::<u64>()
        ));
    }
    node.stop()
}

/// Members from different client libraries, using both the classic and the KIP-848 protocol, share one group under
/// load. The group is upgraded when the first KIP-848 member joins and downgraded when the last one leaves. One member
/// crashes between the upgrade and the downgrade.
pub(super) fn clients_share(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let node = fast_rebalance_config(context)?.start(context)?;
    let all = client_variants(context, true)?;
    let flavour = |name: &str| all.iter().find(|flavour| flavour.name == name).cloned();
    let Some(confluent) = flavour("confluent-consumer") else {
        return Err(TestError::Skipped(
            "confluent-kafka is not available".to_owned(),
        ));
    };
    start_load(context, &node.address)?;
    let mut group = Group::new(java_variant("java-range"));
    group.join(context, &node.address)?;
    group.await_reads(context, 0, 0, PARTITION_COUNT)?;
    for (index, joins) in [(1, java_variant("java-consumer")), (2, confluent)] {
        let mark = group.members[0].line_count(context)?;
        group.join_with(context, &node.address, &joins)?;
        group.await_reads(context, index, 0, 2)?;
        group.await_reads(context, 0, mark, 2)?;
    }

    for protocol in [GroupProtocol::Consumer, GroupProtocol::Eager] {
        group.join_with(context, &node.address, &rust_variant(protocol))?;
    }
    for index in 3..group.members.len() {
        group.await_reads(context, index, 0, 1)?;
    }
    for member in &group.members[3..] {
        member.leave(context).context("a Rust member leaves")?;
    }

    let listed = groups_of_type(context, &node.address, "consumer")?;
    ensure(listed.contains(&group.name), || {
        format!("the group is not listed as a consumer group: {listed}")
    })?;
    let mark = group.members[2].line_count(context)?;
    group.members[1]
        .stop_without_leaving(context)
        .context("the Java KIP-848 member crashes")?;
    group.await_reads(context, 2, mark, 3)?;
    let mark = group.members[0].line_count(context)?;
    group.members[2]
        .leave(context)
        .context("the last KIP-848 member leaves")?;
    group.await_reads(context, 0, mark, PARTITION_COUNT)?;
    let listed = groups_of_type(context, &node.address, "classic")?;
    ensure(listed.contains(&group.name), || {
        format!("the group is not listed as a classic group: {listed}")
    })?;
    let ends = end_load(context, &node.address)?;
    group.members[0].wait_until(context, "a commit of the end offsets", |lines| {
        has_committed_to_end(lines, &ends).then_some(())
    })?;
    group.members[0].leave(context)?;
    let (again, committed) = group.check_consumption(&ends)?;
    ensure(committed == ends, || {
        format!("committed {committed:?}, end offsets {ends:?}")
    })?;
    context.report_measurement(&format!(
        "{} records, {again} reread",
        ends.values().sum::<u64>()
    ));
    node.stop()
}

fn groups_of_type(
    context: &ScenarioContext<'_>,
    address: &str,
    kind: &str,
) -> Result<String, TestError> {
    let args = ["--bootstrap-server", address, "--list", "--type", kind];
    context.with_shared_jvm(|java| java.run_tool(super::admin::GROUPS_TOOL, &args))
}

/// Replaces the broker with Kafka on the same data directory and then switches back, while KIP-848 members are running.
/// Each broker recovers the assignments from the log, so the members must keep their partitions and continue reading.
pub(super) fn brokers_change(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let first = fast_rebalance_config(context)?;
    // Start and stop the node once to format its directory. Later starts use the config file, so that Thalweg and Kafka
    // listen on the same ports.
    first.start(context)?.stop()?;
    let first = first.with_config_file();
    let other = if first.kind == BrokerKind::Thalweg {
        BrokerKind::Kafka
    } else {
        BrokerKind::Thalweg
    };
    let mut node = first.start(context)?;
    start_load(context, &node.address)?;
    let mut group = Group::new(java_variant("java-consumer"));
    for (index, partitions) in [(0, PARTITION_COUNT), (1, 1)] {
        group.join(context, &node.address)?;
        group.await_reads(context, index, 0, partitions)?;
    }
    for kind in [other, first.kind] {
        let marks = [
            group.members[0].line_count(context)?,
            group.members[1].line_count(context)?,
        ];
        node.stop()?;
        node = first
            .for_broker_kind(kind)
            .start(context)
            .context(format!("{kind:?} takes over"))?;
        for (index, mark) in marks.into_iter().enumerate() {
            group.await_reads(context, index, mark, PARTITION_COUNT / 2)?;
            let since = group.members[index].lines().split_off(mark);
            let noticed =
                ["lost", "revoked", "assigned"].map(|kind| lines_of_kind(&since, kind).len());
            ensure(noticed == [0; 3], || {
                format!("after {kind:?} took over, a member's assignment was disrupted: {since:?}")
            })?;
        }
    }
    let ends = end_load(context, &node.address)?;
    for member in &group.members {
        let of_its = |lines: &[String]| {
            let has: Vec<u32> = lines_of_kind(lines, "assigned")
                .iter()
                .filter_map(|line| line[9..].parse().ok())
                .collect();
            let revoked: Vec<u32> = lines_of_kind(lines, "revoked")
                .iter()
                .filter_map(|line| line[8..].parse().ok())
                .collect();
            let its = ends
                .iter()
                .filter(|(partition, _)| has.contains(partition) && !revoked.contains(partition));
            has_committed_to_end(
                lines,
                &its.map(|(partition, end)| (*partition, *end)).collect(),
            )
            .then_some(())
        };
        member.wait_until(context, "a commit of the end offsets", of_its)?;
    }
    group
        .members
        .iter()
        .try_for_each(|member| member.leave(context))?;
    let (again, committed) = group.check_consumption(&ends)?;
    ensure(committed == ends, || {
        format!("committed {committed:?}, end offsets {ends:?}")
    })?;
    context.report_measurement(&format!(
        "{} records, {again} reread",
        ends.values().sum::<u64>()
    ));
    node.stop()
}

/// A static member regains its assignment without a rebalance (KIP-345), a cooperative member revokes only the
/// partitions that move (KIP-429), and every client can seek to a timestamp.
pub(super) fn members_rejoin(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    let node = fast_rebalance_config(context)?.start(context)?;
    context.with_shared_jvm(|java| {
        java.run_java_client_command(&[
            "create",
            &node.address,
            TOPIC,
            &PARTITION_COUNT.to_string(),
            "1",
        ])?;
        java.run_java_client_command(&[
            "produce-rich",
            &node.address,
            TOPIC,
            &PARTITION_COUNT.to_string(),
            "1200",
            "none",
        ])
    })?;
    check_static_member(context, &node)?;
    check_cooperative_member(context, &node)?;
    for flavour in client_variants(context, supports_consumer_protocol(&node.address)?)? {
        // Seek to the timestamp of record 600. Record `i` has timestamp `1700000000000 + 10 * i` and is at offset
        // `i / 6` of partition `i % 6`.
        let group = format!("{}-seeks", flavour.name);
        let at = (node.address.as_str(), group.as_str(), TOPIC);
        let member = Member::start(context, &flavour, at, 1, &["seek=1700000006000"])?;
        let ends: PartitionEndOffsets = (0..6).map(|partition| (partition, 200)).collect();
        member.wait_until(context, "a commit of the end offsets", |lines| {
            has_committed_to_end(lines, &ends).then_some(())
        })?;
        let lines = member.lines();
        for partition in 0..PARTITION_COUNT {
            let first = lines
                .iter()
                .find(|line| line.starts_with(&format!("read {partition} ")));
            ensure(
                first.is_some_and(|line| line.starts_with(&format!("read {partition} 100 "))),
                || {
                    format!(
                        "{}: the first read of partition {partition} is {first:?}, expected offset 100",
                        flavour.name
                    )
                },
            )?;
        }
        member.leave(context)?;
    }
    node.stop()
}

/// Returns the sorted lines of one kind, such as `assigned`, `revoked` or `generation`.
fn lines_of_kind<'a>(lines: &'a [String], kind: &str) -> Vec<&'a str> {
    let mut found: Vec<&str> = lines
        .iter()
        .map(String::as_str)
        .filter(|line| line.starts_with(kind))
        .collect();
    found.sort_unstable();
    found
}

fn check_static_member(context: &ScenarioContext<'_>, node: &Node) -> Result<(), TestError> {
    let at = (node.address.as_str(), "static", TOPIC);
    let start = |number: u32, instance: &str| {
        Member::start(
            context,
            &java_variant("java-range"),
            at,
            number,
            &[instance],
        )
    };
    let has = |member: &Member, mark: usize, count: usize| {
        member.wait_until(context, &format!("{count} partitions"), |lines| {
            (lines_of_kind(&lines[mark..], "assigned").len() == count).then_some(())
        })
    };
    let stays = start(1, "group.instance.id=stays")?;
    has(&stays, 0, PARTITION_COUNT)?;
    let mark = stays.line_count(context)?;
    let leaver = start(2, "group.instance.id=goes")?;
    has(&leaver, 0, PARTITION_COUNT / 2)?;
    has(&stays, mark, PARTITION_COUNT / 2)?;
    let mark = stays.line_count(context)?;
    // The client sends no LeaveGroup for a static member.
    leaver.leave(context)?;
    let back = start(3, "group.instance.id=goes")?;
    has(&back, 0, PARTITION_COUNT / 2)?;
    ensure(
        lines_of_kind(&back.lines(), "assigned") == lines_of_kind(&leaver.lines(), "assigned"),
        || {
            format!(
                "the static member had {:?} and rejoined with {:?}",
                leaver.lines(),
                back.lines()
            )
        },
    )?;
    ensure(
        lines_of_kind(&back.lines(), "generation") == lines_of_kind(&leaver.lines(), "generation"),
        || format!("a static member caused a rebalance: {:?}", back.lines()),
    )?;
    stays.leave(context)?;
    let since = &stays.lines()[mark..];
    ensure(
        lines_of_kind(since, "generation").is_empty() && lines_of_kind(since, "lost").is_empty(),
        || format!("the other member's assignment was disrupted: {since:?}"),
    )?;
    back.leave(context)
}

fn check_cooperative_member(context: &ScenarioContext<'_>, node: &Node) -> Result<(), TestError> {
    let at = (node.address.as_str(), "cooperative", TOPIC);
    let first = Member::start(context, &java_variant("java-cooperative"), at, 1, &[])?;
    let count = |kind: &'static str, expected: usize| {
        move |lines: &[String]| (lines_of_kind(lines, kind).len() == expected).then_some(())
    };
    first.wait_until(
        context,
        "all partitions",
        count("assigned", PARTITION_COUNT),
    )?;
    let second = Member::start(context, &java_variant("java-cooperative"), at, 2, &[])?;
    second.wait_until(
        context,
        "half of the partitions",
        count("assigned", PARTITION_COUNT / 2),
    )?;
    first.wait_until(
        context,
        "half of the partitions to be revoked",
        count("revoked", PARTITION_COUNT / 2),
    )?;
    first.line_count(context)?;
    ensure(
        lines_of_kind(&first.lines(), "assigned").len() == PARTITION_COUNT,
        || format!("{:?}", first.lines()),
    )?;
    second.leave(context)?;
    first.leave(context)
}

/// Returns a group's committed offsets as reported by `kafka-consumer-groups`.
fn committed_offsets(
    context: &ScenarioContext<'_>,
    address: &str,
    group: &str,
) -> Result<PartitionEndOffsets, TestError> {
    let args = [
        "--bootstrap-server",
        address,
        "--describe",
        "--offsets",
        "--group",
        group,
    ];
    let output = context.with_shared_jvm(|java| java.run_tool(super::admin::GROUPS_TOOL, &args))?;
    let offset = |line: &str| {
        let words: Vec<&str> = line.split_whitespace().collect();
        let at = words.iter().position(|word| *word == TOPIC)?;
        Some((
            words.get(at + 1)?.parse().ok()?,
            words.get(at + 2)?.parse().ok()?,
        ))
    };
    Ok(output.lines().filter_map(offset).collect())
}
