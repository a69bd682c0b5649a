//! Measures the round trips and time that 500 KIP-848 members of one group need to reach their target assignment, using
//! hand-encoded ConsumerGroupHeartbeat requests.

use super::{
    CONSUMER_GROUP_HEARTBEAT, MEMBER_COUNT, ResponseReader, await_coordinator, encode_string,
};
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::node::BrokerKind;
use conformance::process::now;
use conformance::wire::{connect, read_frame, request_frame};
use std::collections::BTreeSet;
use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;

const GROUP: &str = "modern-500";
const TOPIC: &str = "shared";
/// The topic's initial partition count. The test later increases it to [`EXPANDED_PARTITIONS`].
const PARTITIONS: i32 = 1_000;
const EXPANDED_PARTITIONS: i32 = 1_500;
/// API key and version.
const CREATE_TOPICS: (i16, i16) = (19, 2);
const CREATE_PARTITIONS: (i16, i16) = (37, 0);
/// The maximum number of heartbeat rounds (one heartbeat from every member) that a rebalance may take, regardless of
/// the order in which heartbeats arrive. In these rounds a new member joins, an existing member is told to revoke
/// partitions, that member revokes them, and the new member acquires them.
const MAX_HEARTBEAT_ROUNDS: usize = 5;

/// Encodes an unsigned varint.
fn encode_uvarint(mut value: usize) -> Vec<u8> {
    let mut out = Vec::new();
    while value >= 0x80 {
        out.push((value & 0x7f) as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
    out
}

impl ResponseReader<'_> {
    fn read_uvarint(&mut self) -> Result<usize, TestError> {
        let mut value = 0;
        for shift in [0, 7, 14, 21] {
            let byte = usize::from(self.take(1)?[0]);
            value |= (byte & 0x7f) << shift;
            if byte < 0x80 {
                break;
            }
        }
        Ok(value)
    }

    /// Skips a compact string.
    fn skip_string(&mut self) -> Result<(), TestError> {
        let len = self.read_uvarint()?;
        self.take(len.saturating_sub(1)).map(|_| ())
    }
}

/// Encodes a compact string.
fn compact_string(text: &str) -> Vec<u8> {
    [&encode_uvarint(text.len() + 1), text.as_bytes()].concat()
}

/// A topic ID and some of its partitions.
pub(super) type OwnedPartitions = ([u8; 16], Vec<i32>);

/// A heartbeat response.
pub(super) struct HeartbeatResponse {
    pub(super) epoch: i32,
    /// The member's new assignment, or `None` if the response has none.
    assignment: Option<OwnedPartitions>,
}

/// Encodes a ConsumerGroupHeartbeat request. When the member is joining, the request has all fields. Otherwise it has
/// only the required fields, plus the owned partitions if they have changed.
pub(super) fn consumer_heartbeat_request(
    group: &str,
    member: &str,
    epoch: i32,
    topic: &str,
    owned: Option<&OwnedPartitions>,
) -> Vec<u8> {
    let head = [
        &[0][..],
        &compact_string(group),
        &compact_string(member),
        &epoch.to_be_bytes(),
    ]
    .concat();
    let (no_instance_and_rack, no_regex_and_assignor) = ([0, 0], [0, 0]);
    let body = match epoch {
        0 => [
            &60_000_i32.to_be_bytes()[..],
            &[2],
            &compact_string(topic),
            &no_regex_and_assignor,
        ]
        .concat(),
        _ => [&(-1_i32).to_be_bytes()[..], &[0], &no_regex_and_assignor].concat(),
    };
    let has = match owned {
        Some((_, partitions)) if partitions.is_empty() => vec![1],
        Some((topic, partitions)) => {
            let partitions: Vec<u8> = [
                encode_uvarint(partitions.len() + 1),
                partitions
                    .iter()
                    .flat_map(|one| one.to_be_bytes())
                    .collect(),
            ]
            .concat();
            [&[2][..], topic, &partitions, &[0]].concat()
        }
        None => vec![u8::from(epoch == 0)],
    };
    request_frame(
        CONSUMER_GROUP_HEARTBEAT,
        1,
        5,
        &[&head[..], &no_instance_and_rack, &body, &has, &[0]].concat(),
    )
}

/// Parses the response to [`consumer_heartbeat_request`].
pub(super) fn parse_heartbeat_response(
    mut reply: ResponseReader<'_>,
) -> Result<HeartbeatResponse, TestError> {
    reply.take(1)?;
    let (_throttle, code) = (reply.read_i32()?, reply.read_i16()?);
    ensure(code == 0, || {
        format!("ConsumerGroupHeartbeat answered {code}")
    })?;
    reply.skip_string()?;
    reply.skip_string()?;
    let (epoch, _interval_ms) = (reply.read_i32()?, reply.read_i32()?);
    let mut assignment = None;
    if reply.take(1)?[0] == 1 {
        let mut owned: OwnedPartitions = ([0; 16], Vec::new());
        for _ in 1..reply.read_uvarint()? {
            owned.0.copy_from_slice(reply.take(16)?);
            for _ in 1..reply.read_uvarint()? {
                owned.1.push(reply.read_i32()?);
            }
            reply.take(1)?;
        }
        assignment = Some(owned);
    }
    Ok(HeartbeatResponse { epoch, assignment })
}

/// A member that applies each new assignment immediately.
struct Member {
    stream: TcpStream,
    id: String,
    epoch: i32,
    owned: OwnedPartitions,
    /// Whether the owned partitions differ from those last reported.
    owned_partitions_changed: bool,
}

impl Member {
    fn new(address: &str, number: usize) -> Result<Member, TestError> {
        let (stream, id) = (connect(address)?, format!("member-{number:03}"));
        Ok(Member {
            stream,
            id,
            epoch: 0,
            owned: ([0; 16], Vec::new()),
            owned_partitions_changed: false,
        })
    }

    fn send_heartbeat(&mut self, epoch: i32) -> Result<(), TestError> {
        let changed_partitions = self.owned_partitions_changed.then_some(&self.owned);
        let request = consumer_heartbeat_request(GROUP, &self.id, epoch, TOPIC, changed_partitions);
        self.stream.write_all(&request).context("sending")
    }

    fn read_response(&mut self) -> Result<(), TestError> {
        let response =
            parse_heartbeat_response(ResponseReader(&read_frame(&mut self.stream)?[4..]))?;
        self.epoch = response.epoch;
        self.owned_partitions_changed = response
            .assignment
            .as_ref()
            .is_some_and(|assignment| *assignment != self.owned);
        self.owned = response
            .assignment
            .unwrap_or_else(|| std::mem::take(&mut self.owned));
        Ok(())
    }
}

/// Sends one heartbeat for each member, then reads all responses.
fn heartbeat_all(members: &mut [Member]) -> Result<(), TestError> {
    members
        .iter_mut()
        .try_for_each(|member| member.send_heartbeat(member.epoch))?;
    members.iter_mut().try_for_each(Member::read_response)
}

/// Returns whether all members are in the same epoch, every partition has exactly one owner, and all members own the
/// same number of partitions.
fn has_converged(members: &[Member], partitions: i32) -> bool {
    let all: BTreeSet<i32> = members
        .iter()
        .flat_map(|member| member.owned.1.iter().copied())
        .collect();
    let share = usize::try_from(partitions).unwrap_or(0) / members.len();
    members
        .iter()
        .all(|member| member.epoch == members[0].epoch && member.owned.1.len() == share)
        && all.into_iter().eq(0..partitions)
}

/// Heartbeats until the group has converged. Returns the number of rounds and the elapsed time.
fn await_convergence(
    members: &mut [Member],
    partitions: i32,
) -> Result<(usize, Duration), TestError> {
    let start = now();
    for rounds in 1..=MAX_HEARTBEAT_ROUNDS {
        heartbeat_all(members)?;
        if has_converged(members, partitions) {
            return Ok((rounds, now() - start));
        }
    }
    let sizes: BTreeSet<usize> = members.iter().map(|member| member.owned.1.len()).collect();
    Err(TestError::Failed(format!(
        "after {MAX_HEARTBEAT_ROUNDS} heartbeat rounds, the members have {sizes:?} partitions"
    )))
}

/// Sends an admin request for one topic. Its response must start with the throttle time, topic name and error code.
fn send_admin_request(
    address: &str,
    (api, version): (i16, i16),
    body: &[u8],
) -> Result<(), TestError> {
    let mut stream = connect(address)?;
    stream
        .write_all(&request_frame(api, version, 1, body))
        .context("sending an admin request")?;
    let reply = read_frame(&mut stream)?;
    let mut reply = ResponseReader(&reply[4..]);
    let (_throttle, _topics, _name, code) = (
        reply.read_i32()?,
        reply.read_i32()?,
        reply.read_string()?,
        reply.read_i16()?,
    );
    ensure(code == 0, || format!("API {api} answered {code}"))
}

fn create_topic(address: &str) -> Result<(), TestError> {
    let (one, none, timeout) = (
        1_i32.to_be_bytes(),
        0_i32.to_be_bytes(),
        30_000_i32.to_be_bytes(),
    );
    let topic = [
        &encode_string(TOPIC)[..],
        &PARTITIONS.to_be_bytes(),
        &1_i16.to_be_bytes(),
        &none,
        &none,
    ]
    .concat();
    send_admin_request(
        address,
        CREATE_TOPICS,
        &[&one[..], &topic, &timeout, &[0]].concat(),
    )
}

fn add_partitions(address: &str) -> Result<(), TestError> {
    let (one, null, timeout) = (
        1_i32.to_be_bytes(),
        (-1_i32).to_be_bytes(),
        30_000_i32.to_be_bytes(),
    );
    let topic = [
        &encode_string(TOPIC)[..],
        &EXPANDED_PARTITIONS.to_be_bytes(),
        &null,
    ]
    .concat();
    send_admin_request(
        address,
        CREATE_PARTITIONS,
        &[&one[..], &topic, &timeout, &[0]].concat(),
    )
}

/// Sends heartbeats for the first member until its member epoch changes. Returns the latency of the heartbeat whose
/// response carried the new epoch.
fn await_epoch_change(members: &mut [Member]) -> Result<Duration, TestError> {
    let (old, until) = (
        members[0].epoch,
        now() + conformance::process::CLIENT_DEADLINE,
    );
    loop {
        let start = now();
        members[0].send_heartbeat(old)?;
        members[0].read_response()?;
        if members[0].epoch != old {
            return Ok(now() - start);
        }
        ensure(now() < until, || format!("the epoch is still {old}"))?;
    }
}

/// Checks how fast a large KIP-848 group reaches its target assignment. It must take one round trip per member if no
/// partition is revoked, and only a few round trips if partitions move between members.
pub(in super::super) fn benchmark_large_kip848_group(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let plan = super::super::groups::fast_rebalance_config(context)?
        .with_config("socket.listen.backlog.size", "1024");
    // Use a session timeout that survives a slow machine, and compute target assignments without delay.
    let plan = plan.with_config("group.consumer.session.timeout.ms", "60000");
    let node = plan
        .with_config("group.consumer.assignment.interval.ms", "0")
        .start(context)?;
    await_coordinator(&node)?;
    create_topic(&node.address)?;
    let mut members: Vec<Member> = (0..MEMBER_COUNT)
        .map(|number| Member::new(&node.address, number))
        .collect::<Result<_, _>>()?;
    let show = |label: &str, (rounds, elapsed): (usize, Duration)| {
        context.report_measurement(&format!(
            "{label}: {rounds} round trips each, {} ms",
            elapsed.as_millis()
        ));
    };
    show(
        &format!("{MEMBER_COUNT} KIP-848 members join"),
        await_convergence(&mut members, PARTITIONS).context("joining the group")?,
    );

    add_partitions(&node.address)?;
    let first = await_epoch_change(&mut members)?;
    let (rounds, elapsed) =
        await_convergence(&mut members, EXPANDED_PARTITIONS).context("expanding the topic")?;
    let prefix = format!(
        "the topic is expanded, {} ms until the new target assignment, {MEMBER_COUNT} members gain partitions",
        first.as_millis()
    );
    show(&prefix, (rounds, elapsed));
    ensure(rounds == 1 || node.kind == BrokerKind::Kafka, || {
        format!("convergence took {rounds} rounds although no partition was revoked")
    })?;

    let mut leaving = members.split_off(MEMBER_COUNT / 2);
    leaving
        .iter_mut()
        .try_for_each(|member| member.send_heartbeat(-1))?;
    leaving.iter_mut().try_for_each(Member::read_response)?;
    let (rounds, elapsed) = await_convergence(&mut members, EXPANDED_PARTITIONS)
        .context("removing half of the members")?;
    show(
        &format!(
            "{} members leave, the others take over their partitions",
            leaving.len()
        ),
        (rounds, elapsed),
    );
    ensure(rounds == 1 || node.kind == BrokerKind::Kafka, || {
        format!("convergence took {rounds} rounds although no partition was revoked")
    })?;

    for member in &mut leaving {
        (member.epoch, member.owned_partitions_changed) = (0, false);
        member.owned.1.clear();
    }
    members.append(&mut leaving);
    show(
        &format!(
            "{} members rejoin, the others revoke half of their partitions",
            MEMBER_COUNT / 2
        ),
        await_convergence(&mut members, EXPANDED_PARTITIONS).context("rejoining the group")?,
    );
    node.stop()
}
