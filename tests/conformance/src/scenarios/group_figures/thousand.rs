//! Measures the cost of a heartbeat relative to the smallest request, with a thousand groups of each protocol.

use super::super::attacks::crowds;
use super::modern;
use super::{
    API_VERSIONS, Fields, HEARTBEAT, JOIN_GROUP, SYNC_GROUP, TICK_US, await_coordinator, bytes, cpu_ticks, string,
};
use conformance::fault::{ErrorContext, Fault, ensure};
use conformance::node;
use conformance::process::now;
use conformance::rig::ScenarioContext;
use conformance::wire::{connect, frame, read_frame};
use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;

/// The number of groups. The next constant is the number of members in each.
const GROUPS: usize = 1_000;
const MEMBERS_OF_EACH: usize = 10;
/// The number of heartbeats that each member would send in a minute.
const GROUP_ROUNDS: usize = 20;
/// The heartbeat interval: the Java consumer's default for the classic protocol.
const INTERVAL: Duration = Duration::from_secs(3);
/// The number of connections that members share when not heartbeating in real time. The coordinator's cost per
/// heartbeat is the same as on separate connections.
const CONNECTIONS: usize = 100;
/// The classic session timeout in milliseconds, longer than any phase of the scenario.
const SESSION_MS: i32 = 1_000_000;

/// The number of times that the request kinds alternate, so that changes in machine speed affect them all equally.
const TURNS: u32 = 5;

/// How requests are sent.
#[derive(Clone, Copy)]
enum RequestSchedule {
    /// A fixed number of rounds, as fast as possible.
    Rounds(usize),
    /// For this duration, each member sends once per [`INTERVAL`] at its own offset, on its own connection.
    Real(Duration),
}

impl RequestSchedule {
    /// Returns the pace for each request kind: real time for `THALWEG_CONFORMANCE_HEARTBEAT_SECONDS` if set, or else a
    /// fixed number of rounds.
    fn wanted() -> RequestSchedule {
        let seconds = std::env::var("THALWEG_CONFORMANCE_HEARTBEAT_SECONDS").ok();
        let seconds = seconds.and_then(|seconds| seconds.parse().ok()).map(Duration::from_secs);
        seconds.map_or(RequestSchedule::Rounds(GROUP_ROUNDS), RequestSchedule::Real)
    }

    /// Returns the share of this pace for one alternation.
    fn turn(self) -> RequestSchedule {
        match self {
            RequestSchedule::Rounds(rounds) => RequestSchedule::Rounds(rounds / TURNS as usize),
            RequestSchedule::Real(lasts) => RequestSchedule::Real(lasts / TURNS),
        }
    }

    fn connections(self) -> usize {
        match self {
            RequestSchedule::Rounds(_) => CONNECTIONS,
            RequestSchedule::Real(_) => GROUPS * MEMBERS_OF_EACH,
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
fn members(prefix: &str, connections: usize) -> Vec<LoadTestMember> {
    let all = GROUPS * MEMBERS_OF_EACH;
    let member = |number| LoadTestMember {
        connection: number * connections / all,
        group: format!("{prefix}-{}", number / MEMBERS_OF_EACH),
        id: String::new(),
        epoch: 0,
    };
    (0..all).map(member).collect()
}

/// A kind of request.
struct Kind {
    ask: MemberRequestEncoder,
    answer: Answer,
}

impl Kind {
    /// Sends one request for each member, then reads all responses.
    fn round(&self, members: &mut [LoadTestMember], connections: &mut [TcpStream]) -> Result<(), Fault> {
        let mut requests = vec![Vec::new(); connections.len()];
        for (number, member) in members.iter().enumerate() {
            requests[member.connection].extend((self.ask)(number, member));
        }
        for (connection, requests) in connections.iter_mut().zip(&requests) {
            connection.write_all(requests).during("sending")?;
        }
        for member in members {
            let reply = read_frame(&mut connections[member.connection])?;
            (self.answer)(member, Fields(&reply[4..]))?;
        }
        Ok(())
    }

    /// Sends each member's request at its own offset in every interval. Returns the number of requests.
    fn in_real_time(
        &self,
        members: &mut [LoadTestMember],
        connections: &mut [TcpStream],
        lasts: Duration,
    ) -> Result<usize, Fault> {
        let gap = INTERVAL / u32::try_from(members.len()).unwrap_or(1);
        let began = now();
        for turn in 0.. {
            let at = gap * turn;
            if at >= lasts {
                return Ok(usize::try_from(turn).unwrap_or(0));
            }
            while let Some(left) = (began + at).checked_duration_since(now()).filter(|left| !left.is_zero()) {
                // This is a plain sleep for pacing: nothing unparks this thread.
                std::thread::park_timeout(left);
            }
            let number = usize::try_from(turn).unwrap_or(0) % members.len();
            let member = &mut members[number];
            let connection = &mut connections[member.connection];
            connection.write_all(&(self.ask)(number, member)).during("sending")?;
            let reply = read_frame(connection)?;
            (self.answer)(member, Fields(&reply[4..]))?;
        }
        Ok(0)
    }
}

/// The node's cost of the requests of one kind.
#[derive(Default)]
struct Cost {
    requests: usize,
    ticks: u64,
}

impl Cost {
    /// Sends one share of requests of a kind and adds their cost.
    fn add(
        &mut self,
        pid: u32,
        pace: RequestSchedule,
        kind: &Kind,
        members: &mut [LoadTestMember],
        connections: &mut [TcpStream],
    ) -> Result<(), Fault> {
        let before = cpu_ticks(pid)?;
        self.requests += match pace {
            RequestSchedule::Rounds(rounds) => {
                (0..rounds).try_for_each(|_| kind.round(members, connections))?;
                rounds * members.len()
            }
            RequestSchedule::Real(lasts) => kind.in_real_time(members, connections, lasts)?,
        };
        self.ticks += cpu_ticks(pid)? - before;
        Ok(())
    }

    /// Returns the CPU time per request, in microseconds.
    fn us(&self) -> f64 {
        self.ticks as f64 * TICK_US / self.requests as f64
    }
}

const SMALLEST: Kind = Kind { ask: api_versions, answer: |_, _| Ok(()) };
const CLASSIC_JOIN: Kind = Kind { ask: classic_join, answer: classic_joined };
const CLASSIC_SYNC: Kind = Kind { ask: classic_sync, answer: fine };
const CLASSIC: Kind = Kind { ask: classic_heartbeat, answer: fine };
const MODERN: Kind = Kind { ask: modern_heartbeat, answer: modern_answer };

/// Encodes a request for the member with the given index.
type MemberRequestEncoder = fn(usize, &LoadTestMember) -> Vec<u8>;
/// Handles a member's response.
type Answer = fn(&mut LoadTestMember, Fields<'_>) -> Result<(), Fault>;

fn modern_heartbeat(number: usize, member: &LoadTestMember) -> Vec<u8> {
    modern::heartbeat(&member.group, &format!("member-{number}"), member.epoch, "t", None)
}

fn modern_answer(member: &mut LoadTestMember, reply: Fields<'_>) -> Result<(), Fault> {
    member.epoch = modern::answer(reply)?.epoch;
    Ok(())
}

fn api_versions(_: usize, _: &LoadTestMember) -> Vec<u8> {
    frame(API_VERSIONS, 0, 4, &[])
}

/// Encodes a classic JoinGroup in an old, non-flexible version.
fn classic_join(_: usize, member: &LoadTestMember) -> Vec<u8> {
    let timeouts = [SESSION_MS.to_be_bytes(), 60_000_i32.to_be_bytes()].concat();
    let subscription = [&[0, 0, 0, 0, 0, 1][..], &string("t"), &bytes(&[])].concat();
    let protocol = [&1_i32.to_be_bytes()[..], &string("range"), &bytes(&subscription)].concat();
    let body = [string(&member.group), timeouts, string(&member.id), string("consumer"), protocol].concat();
    frame(JOIN_GROUP, 2, 1, &body)
}

fn classic_joined(member: &mut LoadTestMember, mut reply: Fields<'_>) -> Result<(), Fault> {
    let (_throttle, code) = (reply.i32()?, reply.i16()?);
    ensure(code == 0, || format!("JoinGroup answered {code}"))?;
    member.epoch = reply.i32()?;
    let (_protocol, _leader) = (reply.string()?, reply.string()?);
    member.id = reply.string()?;
    Ok(())
}

fn classic_sync(_: usize, member: &LoadTestMember) -> Vec<u8> {
    // The leader assigns no partitions.
    let none = 0_i32.to_be_bytes();
    let body = [&string(&member.group)[..], &member.epoch.to_be_bytes(), &string(&member.id), &none].concat();
    frame(SYNC_GROUP, 1, 2, &body)
}

fn classic_heartbeat(_: usize, member: &LoadTestMember) -> Vec<u8> {
    let body = [&string(&member.group)[..], &member.epoch.to_be_bytes(), &string(&member.id)].concat();
    frame(HEARTBEAT, 1, 3, &body)
}

fn fine(_: &mut LoadTestMember, mut reply: Fields<'_>) -> Result<(), Fault> {
    let (_throttle, code) = (reply.i32()?, reply.i16()?);
    ensure(code == 0, || format!("answered {code}"))
}

/// With 1,000 groups of ten members for each protocol, a heartbeat costs at most twice as much as the smallest request.
pub(in super::super) fn many_groups(scene: &ScenarioContext<'_>) -> Result<(), Fault> {
    let pace = RequestSchedule::wanted();
    let plan = super::super::groups::plan(scene)?.with("socket.listen.backlog.size", "1024");
    // On separate connections, a group's joins do not arrive back to back, but all members must join the first
    // generation.
    let plan = plan.with("group.initial.rebalance.delay.ms", "3000");
    // Use a session timeout that survives a slow machine, and compute target assignments without delay.
    let plan = plan.with("group.consumer.session.timeout.ms", "60000");
    let node = plan.with("group.consumer.assignment.interval.ms", "0").start(scene)?;
    await_coordinator(&node)?;
    let pid = node.running.pid();
    let fit = crowds::raise_files(scene, pace.connections() as u64)?;
    let mut connections: Vec<TcpStream> = (0..fit).map(|_| connect(&node.address)).collect::<Result<_, _>>()?;
    let mut classic = members("classic", connections.len());
    CLASSIC_JOIN.round(&mut classic, &mut connections).during("joins")?;
    CLASSIC_SYNC.round(&mut classic, &mut connections).during("syncs")?;
    let mut modern = members("modern", connections.len());
    // Each join bumps the group epoch, so the first members only converge on their second heartbeat.
    (0..3).try_for_each(|_| MODERN.round(&mut modern, &mut connections)).during("joins of KIP-848")?;
    let [mut smallest, mut classics, mut moderns] = [Cost::default(), Cost::default(), Cost::default()];
    for _ in 0..TURNS {
        let turn = pace.turn();
        smallest.add(pid, turn, &SMALLEST, &mut classic, &mut connections).during("ApiVersions")?;
        classics.add(pid, turn, &CLASSIC, &mut classic, &mut connections).during("Heartbeat")?;
        moderns.add(pid, turn, &MODERN, &mut modern, &mut connections).during("ConsumerGroupHeartbeat")?;
    }
    let [smallest, classics, moderns] = [smallest.us(), classics.us(), moderns.us()];
    let how = match pace {
        RequestSchedule::Rounds(rounds) => format!("{rounds} rounds in {TURNS} turns over {CONNECTIONS} connections"),
        RequestSchedule::Real(lasts) => {
            format!("{} s each in {TURNS} turns, every member at its own time on its own connection", lasts.as_secs())
        }
    };
    scene.figure(&format!(
        "CPU of {GROUPS} groups of {MEMBERS_OF_EACH}, {how}: {classics:.2} us a Heartbeat, {moderns:.2} us a \
         ConsumerGroupHeartbeat, {smallest:.2} us an ApiVersions"
    ));
    // Allow one CPU clock tick of measurement error per alternation.
    let grain = f64::from(TURNS) * TICK_US / (GROUP_ROUNDS * GROUPS * MEMBERS_OF_EACH) as f64;
    ensure(classics.max(moderns) <= 2.0 * smallest + grain || node.kind == node::Kind::Kafka, || {
        format!("{classics:.2} and {moderns:.2} us for heartbeats, {smallest:.2} us for an ApiVersions")
    })?;
    node.stop()
}
