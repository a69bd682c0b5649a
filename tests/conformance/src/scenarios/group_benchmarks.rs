//! Benchmarks consumer groups with hand-encoded requests. Measures a rebalance of many members, and compares the CPU
//! cost of classic and KIP-848 heartbeats with that of ApiVersions requests.

mod consumer_protocol;
mod many_groups;

pub(super) use consumer_protocol::benchmark_large_kip848_group;
pub(super) use many_groups::benchmark_many_groups;

use conformance::error::{ErrorContext, TestError, ensure, fail};
use conformance::harness::ScenarioContext;
use conformance::node::{BrokerKind, Node};
use conformance::process::now;
use conformance::wire::{connect, read_frame, request_frame};
use std::io::Write;
use std::net::TcpStream;

const MEMBER_COUNT: usize = 500;
const HEARTBEAT_ROUNDS: usize = 40;
/// API keys.
const CONSUMER_GROUP_HEARTBEAT: i16 = 68;
const FIND_COORDINATOR: i16 = 10;
const JOIN_GROUP: i16 = 11;
const HEARTBEAT_API_KEY: i16 = 12;
const SYNC_GROUP: i16 = 14;
const API_VERSIONS: i16 = 18;
/// COORDINATOR_NOT_AVAILABLE and COORDINATOR_LOAD_IN_PROGRESS, returned while the offsets topic is being created.
const COORDINATOR_NOT_READY_CODES: [i16; 2] = [15, 14];

/// The length of one [`cpu_ticks`] tick, in microseconds.
const CPU_TICK_MICROS: f64 = 10_000.0;

struct Member {
    stream: TcpStream,
    id: String,
    generation: i32,
    member_ids: Vec<String>,
}

/// A sequential reader for a response's fields.
struct ResponseReader<'a>(&'a [u8]);

impl ResponseReader<'_> {
    fn take(&mut self, len: usize) -> Result<&[u8], TestError> {
        ensure(self.0.len() >= len, || {
            format!("expected {len} bytes, but only {} remain", self.0.len())
        })?;
        let (head, rest) = self.0.split_at(len);
        self.0 = rest;
        Ok(head)
    }

    fn read_i16(&mut self) -> Result<i16, TestError> {
        self.take(2)
            .map(|bytes| i16::from_be_bytes([bytes[0], bytes[1]]))
    }

    fn read_i32(&mut self) -> Result<i32, TestError> {
        self.take(4)
            .map(|bytes| i32::from_be_bytes([bytes[0], bytes[1], bytes[2], bytes[3]]))
    }

    fn read_string(&mut self) -> Result<String, TestError> {
        let len = usize::try_from(self.read_i16()?).unwrap_or(0);
        self.take(len)
            .map(|bytes| String::from_utf8_lossy(bytes).into_owned())
    }

    fn skip_bytes(&mut self) -> Result<(), TestError> {
        let len = usize::try_from(self.read_i32()?).unwrap_or(0);
        self.take(len).map(|_| ())
    }
}

fn encode_string(text: &str) -> Vec<u8> {
    [
        &u16::try_from(text.len()).unwrap_or(u16::MAX).to_be_bytes(),
        text.as_bytes(),
    ]
    .concat()
}

fn encode_bytes(data: &[u8]) -> Vec<u8> {
    [
        &u32::try_from(data.len()).unwrap_or(u32::MAX).to_be_bytes(),
        data,
    ]
    .concat()
}

/// Sends one request for each member, then reads all responses.
fn send_for_all_members(
    members: &mut [Member],
    encode: impl Fn(&Member) -> Vec<u8>,
    mut on_response: impl FnMut(&mut Member, ResponseReader<'_>) -> Result<(), TestError>,
) -> Result<(), TestError> {
    for member in members.iter_mut() {
        let request = encode(member);
        member.stream.write_all(&request).context("sending")?;
    }
    for member in members {
        let reply = read_frame(&mut member.stream)?;
        on_response(member, ResponseReader(&reply[4..]))?;
    }
    Ok(())
}

fn join_group_request(member: &Member) -> Vec<u8> {
    let timeouts = [30_000_i32.to_be_bytes(), 60_000_i32.to_be_bytes()].concat();
    // Build a subscription to topic `t`. Its user data differs in each generation, so the first JoinGroup request to
    // arrive triggers a rebalance, whichever member sent it.
    let user_data = encode_bytes(&member.generation.to_be_bytes());
    let subscription = [&[0, 0, 0, 0, 0, 1][..], &encode_string("t"), &user_data].concat();
    let protocol = [
        &1_i32.to_be_bytes()[..],
        &encode_string("range"),
        &encode_bytes(&subscription),
    ]
    .concat();
    let body = [
        encode_string("many"),
        timeouts,
        encode_string(&member.id),
        encode_string("consumer"),
        protocol,
    ]
    .concat();
    request_frame(JOIN_GROUP, 2, 1, &body)
}

fn handle_join_response(
    member: &mut Member,
    mut reply: ResponseReader<'_>,
) -> Result<(), TestError> {
    let (_throttle, code) = (reply.read_i32()?, reply.read_i16()?);
    ensure(code == 0, || format!("JoinGroup answered {code}"))?;
    member.generation = reply.read_i32()?;
    let (_protocol, _leader) = (reply.read_string()?, reply.read_string()?);
    member.id = reply.read_string()?;
    member.member_ids.clear();
    for _ in 0..reply.read_i32()? {
        member.member_ids.push(reply.read_string()?);
        reply.skip_bytes()?;
    }
    Ok(())
}

fn sync_group_request(member: &Member) -> Vec<u8> {
    let nothing = encode_bytes(&[0, 0, 0, 0, 0, 0, 0xff, 0xff, 0xff, 0xff]);
    let count = i32::try_from(member.member_ids.len())
        .unwrap_or(0)
        .to_be_bytes();
    let mut body = [
        &encode_string("many")[..],
        &member.generation.to_be_bytes(),
        &encode_string(&member.id),
        &count,
    ]
    .concat();
    for other in &member.member_ids {
        body.extend(encode_string(other));
        body.extend(&nothing);
    }
    request_frame(SYNC_GROUP, 1, 2, &body)
}

fn heartbeat_request(member: &Member) -> Vec<u8> {
    let body = [
        &encode_string("many")[..],
        &member.generation.to_be_bytes(),
        &encode_string(&member.id),
    ]
    .concat();
    request_frame(HEARTBEAT_API_KEY, 1, 3, &body)
}

/// Checks that the error code after the throttle time is 0.
fn expect_no_error(_: &mut Member, mut reply: ResponseReader<'_>) -> Result<(), TestError> {
    let (_throttle, code) = (reply.read_i32()?, reply.read_i16()?);
    ensure(code == 0, || format!("answered {code}"))
}

fn rebalance(members: &mut [Member]) -> Result<(), TestError> {
    send_for_all_members(members, join_group_request, handle_join_response)?;
    ensure(
        members
            .iter()
            .all(|member| member.generation == members[0].generation),
        || "the members are in different generations".to_owned(),
    )?;
    send_for_all_members(members, sync_group_request, expect_no_error)
}

/// Returns a process's CPU time in clock ticks. Linux reports 100 per second.
fn cpu_ticks(pid: u32) -> Result<u64, TestError> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat"))
        .context("reading the process's CPU time")?;
    let fields: Vec<&str> = stat
        .rsplit(") ")
        .next()
        .unwrap_or_default()
        .split(' ')
        .collect();
    let ticks = |at: usize| fields.get(at).and_then(|field| field.parse::<u64>().ok());
    match (ticks(11), ticks(12)) {
        (Some(user), Some(system)) => Ok(user + system),
        _ => fail(format!("no CPU time in {stat}")),
    }
}

/// Waits until the offsets topic exists and a coordinator is available.
fn await_coordinator(node: &Node) -> Result<(), TestError> {
    let mut first = connect(&node.address)?;
    let until = now() + conformance::process::CLIENT_DEADLINE;
    loop {
        first
            .write_all(&request_frame(
                FIND_COORDINATOR,
                0,
                1,
                &encode_string("many"),
            ))
            .context("FindCoordinator")?;
        let code = ResponseReader(&read_frame(&mut first)?[4..]).read_i16()?;
        if code == 0 {
            return Ok(());
        }
        ensure(
            COORDINATOR_NOT_READY_CODES.contains(&code) && now() < until,
            || format!("FindCoordinator answered {code}"),
        )?;
    }
}

/// Benchmarks a classic group with many members. A rebalance must take only two requests per member, with no delay
/// other than waiting for the remaining members. A heartbeat must cost about as much CPU time as ApiVersions, the
/// cheapest request.
pub(super) fn benchmark_large_group(context: &ScenarioContext<'_>) -> Result<(), TestError> {
    // Raise the listen backlog. With Kafka's default of 50, some SYN packets are dropped, and the affected members
    // connect a second late.
    let plan = super::groups::fast_rebalance_config(context)?
        .with_config("socket.listen.backlog.size", "1024");
    let node = plan
        .with_config("group.initial.rebalance.delay.ms", "1000")
        .start(context)?;
    await_coordinator(&node)?;
    let member = |_| {
        Ok(Member {
            stream: connect(&node.address)?,
            id: String::new(),
            generation: 0,
            member_ids: Vec::new(),
        })
    };
    let mut members: Vec<Member> = (0..MEMBER_COUNT)
        .map(member)
        .collect::<Result<_, TestError>>()?;
    rebalance(&mut members).context("the first rebalance")?;
    let start = now();
    rebalance(&mut members).context("the second rebalance")?;
    context.report_measurement(&format!(
        "a rebalance of {MEMBER_COUNT} members: {} ms",
        (now() - start).as_millis()
    ));
    let pid = node.child.pid();
    let ticks = [
        cpu_ticks(pid)?,
        {
            (0..HEARTBEAT_ROUNDS).try_for_each(|_| {
                send_for_all_members(&mut members, heartbeat_request, expect_no_error)
            })?;
            cpu_ticks(pid)?
        },
        {
            let encode = |_: &Member| request_frame(API_VERSIONS, 0, 4, &[]);
            (0..HEARTBEAT_ROUNDS)
                .try_for_each(|_| send_for_all_members(&mut members, encode, |_, _| Ok(())))?;
            cpu_ticks(pid)?
        },
    ];
    let (heartbeats, smallest) = (ticks[1] - ticks[0], ticks[2] - ticks[1]);
    let each =
        |ticks: u64| ticks as f64 * CPU_TICK_MICROS / (HEARTBEAT_ROUNDS * MEMBER_COUNT) as f64;
    context.report_measurement(&format!(
        "CPU: {:.1} us per heartbeat, {:.1} us per ApiVersions request",
        each(heartbeats),
        each(smallest)
    ));
    // Kafka is exempt, because the JVM is still JIT-compiling during the first measurement.
    ensure(
        heartbeats <= 2 * smallest + 5 || node.kind == BrokerKind::Kafka,
        || format!("{heartbeats} ticks for heartbeats, {smallest} for as many ApiVersions"),
    )?;
    node.stop()
}
