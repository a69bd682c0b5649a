//! Compares the CPU cost of a heartbeat with that of the smallest request, with a thousand classic groups and a
//! thousand KIP-848 groups.

use super::super::attacks::connections;
use super::consumer_protocol;
use super::{
    API_VERSIONS, CPU_TICK_MICROS, HEARTBEAT_API_KEY, JOIN_GROUP, ResponseReader, SYNC_GROUP,
    await_coordinator, cpu_ticks, encode_bytes, encode_string,
};
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::harness::ScenarioContext;
use conformance::node;
use conformance::process::now;
use conformance::wire::{connect, read_frame, request_frame};
use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;

/// The number of groups. Each has [`MEMBERS_PER_GROUP`] members.
const GROUP_COUNT: usize = 1_000;
const MEMBERS_PER_GROUP: usize = 10;
/// The number of heartbeats that each member would send in a minute.
const HEARTBEATS_PER_MEMBER: usize = 20;
/// The heartbeat interval: the Java consumer's default for the classic protocol.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(3);
/// The number of connections that all members share. Sharing does not change the coordinator's cost per heartbeat. If
/// the test sends heartbeats in real time, each member has its own connection instead.
const CONNECTIONS: usize = 100;
/// The classic session timeout in milliseconds, longer than any phase of the scenario.
const SESSION_MS: i32 = 1_000_000;

/// The number of slices that the measurement is split into. Each slice measures every request kind in turn, so that
/// changes in machine speed affect all kinds equally.
const MEASUREMENT_INTERVAL_COUNT: u32 = 5;

/// How requests are sent.
#[derive(Clone, Copy)]
enum RequestSchedule {
    /// A fixed number of rounds, as fast as possible.
    Rounds(usize),
    /// For the given duration, each member sends one request per [`HEARTBEAT_INTERVAL`] on its own connection. The
    /// members' send times are spread across the interval.
    RealTime(Duration),
}

impl RequestSchedule {
    /// Returns the schedule on which each kind of request is sent. If `THALWEG_CONFORMANCE_HEARTBEAT_SECONDS` is set,
    /// requests are sent in real time for that many seconds. Otherwise a fixed number of rounds is sent as fast as
    /// possible.
    fn from_env() -> RequestSchedule {
        let seconds = std::env::var("THALWEG_CONFORMANCE_HEARTBEAT_SECONDS").ok();
        let seconds = seconds
            .and_then(|seconds| seconds.parse().ok())
            .map(Duration::from_secs);
        seconds.map_or(
            RequestSchedule::Rounds(HEARTBEATS_PER_MEMBER),
            RequestSchedule::RealTime,
        )
    }

    /// Divides this schedule into [`MEASUREMENT_INTERVAL_COUNT`] equal parts, and returns one part.
    fn per_measurement_interval(self) -> RequestSchedule {
        match self {
            RequestSchedule::Rounds(rounds) => {
                RequestSchedule::Rounds(rounds / MEASUREMENT_INTERVAL_COUNT as usize)
            }
            RequestSchedule::RealTime(lasts) => {
                RequestSchedule::RealTime(lasts / MEASUREMENT_INTERVAL_COUNT)
            }
        }
    }

    fn connection_count(self) -> usize {
        match self {
            RequestSchedule::Rounds(_) => CONNECTIONS,
            RequestSchedule::RealTime(_) => GROUP_COUNT * MEMBERS_PER_GROUP,
        }
    }
}

/// A member of one of many groups.
struct LoadTestMember {
    connection: usize,
    group: String,
    id: String,
    epoch: i32,
}

/// Creates the members of all groups.
fn create_members(prefix: &str, connections: usize) -> Vec<LoadTestMember> {
    let all = GROUP_COUNT * MEMBERS_PER_GROUP;
    let member = |number| LoadTestMember {
        connection: number * connections / all,
        group: format!("{prefix}-{}", number / MEMBERS_PER_GROUP),
        id: String::new(),
        epoch: 0,
    };
    (0..all).map(member).collect()
}

/// A kind of request.
struct RequestKind {
    encode: MemberRequestEncoder,
    on_response: ResponseHandler,
}

impl RequestKind {
    /// Sends one request for each member, then reads all responses.
    fn send_round(
        &self,
        members: &mut [LoadTestMember],
        connections: &mut [TcpStream],
    ) -> Result<(), TestError> {
        let mut requests = vec![Vec::new(); connections.len()];
        for (number, member) in members.iter().enumerate() {
            requests[member.connection].extend((self.encode)(number, member));
        }
        for (connection, requests) in connections.iter_mut().zip(&requests) {
            connection.write_all(requests).context("sending")?;
        }
        for member in members {
            let reply = read_frame(&mut connections[member.connection])?;
            (self.on_response)(member, ResponseReader(&reply[4..]))?;
        }
        Ok(())
    }

    /// Sends one request per member in every [`HEARTBEAT_INTERVAL`], with the members' send times spread across the
    /// interval. Returns the number of requests sent.
    fn send_in_real_time(
        &self,
        members: &mut [LoadTestMember],
        connections: &mut [TcpStream],
        lasts: Duration,
    ) -> Result<usize, TestError> {
        let gap = HEARTBEAT_INTERVAL / u32::try_from(members.len()).unwrap_or(1);
        let start = now();
        for step in 0.. {
            let at = gap * step;
            if at >= lasts {
                return Ok(usize::try_from(step).unwrap_or(0));
            }
            while let Some(left) = (start + at)
                .checked_duration_since(now())
                .filter(|left| !left.is_zero())
            {
                // This is a plain sleep for pacing: nothing unparks this thread.
                std::thread::park_timeout(left);
            }
            let number = usize::try_from(step).unwrap_or(0) % members.len();
            let member = &mut members[number];
            let connection = &mut connections[member.connection];
            connection
                .write_all(&(self.encode)(number, member))
                .context("sending")?;
            let reply = read_frame(connection)?;
            (self.on_response)(member, ResponseReader(&reply[4..]))?;
        }
        Ok(0)
    }
}

/// The node's CPU cost for the requests of one kind.
#[derive(Default)]
struct CpuCost {
    requests: usize,
    cpu_ticks: u64,
}

impl CpuCost {
    /// Sends the requests of one kind for one measurement interval, and adds the CPU time that the node spent on them
    /// to the total.
    fn measure_and_add(
        &mut self,
        pid: u32,
        schedule: RequestSchedule,
        kind: &RequestKind,
        members: &mut [LoadTestMember],
        connections: &mut [TcpStream],
    ) -> Result<(), TestError> {
        let before = cpu_ticks(pid)?;
        self.requests += match schedule {
            RequestSchedule::Rounds(rounds) => {
                (0..rounds).try_for_each(|_| kind.send_round(members, connections))?;
                rounds * members.len()
            }
            RequestSchedule::RealTime(lasts) => {
                kind.send_in_real_time(members, connections, lasts)?
            }
        };
        self.cpu_ticks += cpu_ticks(pid)? - before;
        Ok(())
    }

    /// Returns the CPU time per request, in microseconds.
    fn per_request_us(&self) -> f64 {
        self.cpu_ticks as f64 * CPU_TICK_MICROS / self.requests as f64
    }
}

const BASELINE_REQUEST: RequestKind = RequestKind {
    encode: api_versions,
    on_response: |_, _| Ok(()),
};
const CLASSIC_JOIN: RequestKind = RequestKind {
    encode: classic_join,
    on_response: handle_join_response,
};
const CLASSIC_SYNC: RequestKind = RequestKind {
    encode: classic_sync,
    on_response: expect_no_error,
};
const CLASSIC_HEARTBEAT: RequestKind = RequestKind {
    encode: classic_heartbeat,
    on_response: expect_no_error,
};
const CONSUMER_HEARTBEAT: RequestKind = RequestKind {
    encode: consumer_heartbeat,
    on_response: handle_consumer_heartbeat,
};

/// Encodes a request for the member with the given index.
type MemberRequestEncoder = fn(usize, &LoadTestMember) -> Vec<u8>;
/// Handles a member's response.
type ResponseHandler = fn(&mut LoadTestMember, ResponseReader<'_>) -> Result<(), TestError>;

fn consumer_heartbeat(number: usize, member: &LoadTestMember) -> Vec<u8> {
    consumer_protocol::consumer_heartbeat_request(
        &member.group,
        &format!("member-{number}"),
        member.epoch,
        "t",
        None,
    )
}

fn handle_consumer_heartbeat(
    member: &mut LoadTestMember,
    reply: ResponseReader<'_>,
) -> Result<(), TestError> {
    member.epoch = consumer_protocol::parse_heartbeat_response(reply)?.epoch;
    Ok(())
}

fn api_versions(_: usize, _: &LoadTestMember) -> Vec<u8> {
    request_frame(API_VERSIONS, 0, 4, &[])
}

/// Encodes a classic JoinGroup in an old, non-flexible version.
fn classic_join(_: usize, member: &LoadTestMember) -> Vec<u8> {
    let timeouts = [SESSION_MS.to_be_bytes(), 60_000_i32.to_be_bytes()].concat();
    let subscription = [
        &[0, 0, 0, 0, 0, 1][..],
        &encode_string("t"),
        &encode_bytes(&[]),
    ]
    .concat();
    let protocol = [
        &1_i32.to_be_bytes()[..],
        &encode_string("range"),
        &encode_bytes(&subscription),
    ]
    .concat();
    let body = [
        encode_string(&member.group),
        timeouts,
        encode_string(&member.id),
        encode_string("consumer"),
        protocol,
    ]
    .concat();
    request_frame(JOIN_GROUP, 2, 1, &body)
}

fn handle_join_response(
    member: &mut LoadTestMember,
    mut reply: ResponseReader<'_>,
) -> Result<(), TestError> {
    let (_throttle, code) = (reply.read_i32()?, reply.read_i16()?);
    ensure(code == 0, || format!("JoinGroup answered {code}"))?;
    member.epoch = reply.read_i32()?;
    let (_protocol, _leader) = (reply.read_string()?, reply.read_string()?);
    member.id = reply.read_string()?;
    Ok(())
}

fn classic_sync(_: usize, member: &LoadTestMember) -> Vec<u8> {
    // The leader assigns no partitions.
    let none = 0_i32.to_be_bytes();
    let body = [
        &encode_string(&member.group)[..],
        &member.epoch.to_be_bytes(),
        &encode_string(&member.id),
        &none,
    ]
    .concat();
    request_frame(SYNC_GROUP, 1, 2, &body)
}

fn classic_heartbeat(_: usize, member: &LoadTestMember) -> Vec<u8> {
    let body = [
        &encode_string(&member.group)[..],
        &member.epoch.to_be_bytes(),
        &encode_string(&member.id),
    ]
    .concat();
    request_frame(HEARTBEAT_API_KEY, 1, 3, &body)
}

fn expect_no_error(_: &mut LoadTestMember, mut reply: ResponseReader<'_>) -> Result<(), TestError> {
    let (_throttle, code) = (reply.read_i32()?, reply.read_i16()?);
    ensure(code == 0, || format!("answered {code}"))
}

/// With 1,000 groups of ten members for each protocol, a heartbeat costs at most twice as much as the smallest request.
pub(in super::super) fn benchmark_many_groups(
    context: &ScenarioContext<'_>,
) -> Result<(), TestError> {
    let schedule = RequestSchedule::from_env();
    let plan = super::super::groups::fast_rebalance_config(context)?
        .with_config("socket.listen.backlog.size", "1024");
    // Delay the first rebalance so that all members join the first generation. Their JoinGroup requests use separate
    // connections, so they do not arrive together.
    let plan = plan.with_config("group.initial.rebalance.delay.ms", "3000");
    // Use a session timeout that survives a slow machine, and compute target assignments without delay.
    let plan = plan.with_config("group.consumer.session.timeout.ms", "60000");
    let node = plan
        .with_config("group.consumer.assignment.interval.ms", "0")
        .start(context)?;
    await_coordinator(&node)?;
    let pid = node.child.pid();
    let fit = connections::raise_fd_limit(context, schedule.connection_count() as u64)?;
    let mut connections: Vec<TcpStream> = (0..fit)
        .map(|_| connect(&node.address))
        .collect::<Result<_, _>>()?;
    let mut classic = create_members("classic", connections.len());
    CLASSIC_JOIN
        .send_round(&mut classic, &mut connections)
        .context("joins")?;
    CLASSIC_SYNC
        .send_round(&mut classic, &mut connections)
        .context("syncs")?;
    let mut modern = create_members("modern", connections.len());
    // Run several rounds: each join bumps the group epoch, so the members that joined first only reach the final epoch
    // with their second heartbeat.
    (0..3)
        .try_for_each(|_| CONSUMER_HEARTBEAT.send_round(&mut modern, &mut connections))
        .context("joining the KIP-848 groups")?;
    let [mut smallest, mut classics, mut moderns] =
        [CpuCost::default(), CpuCost::default(), CpuCost::default()];
    for _ in 0..MEASUREMENT_INTERVAL_COUNT {
        let per_alternation = schedule.per_measurement_interval();
        smallest
            .measure_and_add(
                pid,
                per_alternation,
                &BASELINE_REQUEST,
                &mut classic,
                &mut connections,
            )
            .context("ApiVersions")?;
        classics
            .measure_and_add(
                pid,
                per_alternation,
                &CLASSIC_HEARTBEAT,
                &mut classic,
                &mut connections,
            )
            .context("Heartbeat")?;
        moderns
            .measure_and_add(
                pid,
                per_alternation,
                &CONSUMER_HEARTBEAT,
                &mut modern,
                &mut connections,
            )
            .context("ConsumerGroupHeartbeat")?;
    }
    let [smallest, classics, moderns] = [
        smallest.per_request_us(),
        classics.per_request_us(),
        moderns.per_request_us(),
    ];
    let mode = match schedule {
        RequestSchedule::Rounds(rounds) => {
            format!(
                "{rounds} rounds in {MEASUREMENT_INTERVAL_COUNT} alternations over {CONNECTIONS} connections"
            )
        }
        RequestSchedule::RealTime(lasts) => {
            format!(
                "{} s each in {MEASUREMENT_INTERVAL_COUNT} alternations, every member on its own schedule and connection",
                lasts.as_secs()
            )
        }
    };
    context.report_measurement(&format!(
        "CPU for {GROUP_COUNT} groups of {MEMBERS_PER_GROUP}, {mode}: {classics:.2} us per Heartbeat, {moderns:.2} us per \
         ConsumerGroupHeartbeat, {smallest:.2} us per ApiVersions"
    ));
    // CPU time is measured in clock ticks, so allow an error of one tick for each measurement interval.
    let grain = f64::from(MEASUREMENT_INTERVAL_COUNT) * CPU_TICK_MICROS
        / (HEARTBEATS_PER_MEMBER * GROUP_COUNT * MEMBERS_PER_GROUP) as f64;
    ensure(
        classics.max(moderns) <= 2.0 * smallest + grain || node.kind == node::BrokerKind::Kafka,
        || {
            format!(
                "{classics:.2} and {moderns:.2} us for heartbeats, {smallest:.2} us for an ApiVersions"
            )
        },
    )?;
    node.stop()
}
