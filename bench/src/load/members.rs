//! A consumer group load. All members join at once. When every group has all of its members, they send heartbeats and
//! commit offsets as fast as the broker responds.

use crate::connection::Connection;
use crate::wire::{Reader, requests};
use conformance::error::{ErrorContext, TestError, ensure, fail};
use conformance::process::now;
use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The timeout for all members of a group to join.
const STABLE_DEADLINE: Duration = Duration::from_secs(60);
/// The error codes returned while the coordinator's topic is being created.
const COORDINATOR_NOT_READY_ERRORS: [i16; 3] = [14, 15, 16];
/// The REBALANCE_IN_PROGRESS error code: other members are joining the group, so this member must rejoin.
const REBALANCE_IN_PROGRESS: i16 = 27;
/// The ILLEGAL_GENERATION error code: a rebalance has completed since this member last joined the group.
const ILLEGAL_GENERATION: i16 = 22;

/// The size and duration of the consumer group load.
#[derive(Clone, Copy)]
pub struct GroupLoadConfig {
    /// The number of groups.
    pub groups: usize,
    /// The number of members per group.
    pub members: usize,
    /// The duration of the heartbeat phase, and of the commit phase.
    pub phase_duration: Duration,
}

/// The combined measurements of all group members.
#[derive(Default)]
pub struct GroupLoadStats {
    /// The time from the first JoinGroup until every group had all of its members.
    pub stable: Duration,
    /// The number of completed heartbeats and the time they took.
    pub heartbeat_count_and_time: (u64, Duration),
    /// The number of completed commits and the time they took.
    pub commit_count_and_time: (u64, Duration),
}

/// Runs the join, heartbeat and commit phases. Group names start with `prefix`, and offsets are committed for `topic`.
pub fn run_group_load(
    address: &str,
    prefix: &str,
    topic: &str,
    crowd: GroupLoadConfig,
) -> Result<GroupLoadStats, TestError> {
    let total = crowd.groups * crowd.members;
    let (barrier, failed) = (Barrier::new(total), AtomicBool::new(false));
    let mut done = GroupLoadStats::default();
    std::thread::scope(|scope| {
        let mut threads = Vec::new();
        for index in 0..total {
            let (barrier, failed) = (&barrier, &failed);
            let name = format!("{prefix}-{}", index / crowd.members);
            let thread = std::thread::Builder::new().stack_size(256 << 10);
            let member = move || Member::new(address, name).run(topic, crowd, barrier, failed);
            threads.push(thread.spawn_scoped(scope, member).context("starting a member")?);
        }
        let mut first: Option<TestError> = None;
        for thread in threads {
            match thread.join().map_err(|_| TestError::Failed("a member's thread panicked".to_owned())).flatten() {
                Ok(one) => done.merge(one),
                Err(error) => first = first.or(Some(error)),
            }
        }
        first.map_or(Ok(done), Err)
    })
}

impl GroupLoadStats {
    fn merge(&mut self, one: GroupLoadStats) {
        self.stable = self.stable.max(one.stable);
        for (all, one) in [
            (&mut self.heartbeat_count_and_time, one.heartbeat_count_and_time),
            (&mut self.commit_count_and_time, one.commit_count_and_time),
        ] {
            *all = (all.0 + one.0, all.1.max(one.1));
        }
    }
}

/// Repeats FindCoordinator until a coordinator is available for the group.
pub fn await_coordinator(connection: &mut Connection, group: &str) -> Result<(), TestError> {
    let until = now() + STABLE_DEADLINE;
    loop {
        let error_code = Reader::error_code_at(connection.round_trip(&mut requests::find_coordinator(group))?, 8)?;
        if error_code == 0 {
            return Ok(());
        }
        ensure(COORDINATOR_NOT_READY_ERRORS.contains(&error_code) && now() < until, || {
            format!("FindCoordinator returned error {error_code}")
        })?;
    }
}

/// Joins `group` as its only member, runs `work`, and then leaves the group. `work` receives the member's encoded
/// Heartbeat request. Leaving fails if the member's session has expired.
pub fn with_group_member<T>(
    address: &str,
    group: &str,
    work: impl FnOnce(Vec<u8>) -> Result<T, TestError>,
) -> Result<T, TestError> {
    let (mut member, mut connection) = (Member::new(address, group.to_owned()), Connection::open(address)?);
    await_coordinator(&mut connection, group)?;
    member.join_until_complete(&mut connection, 1, now() + STABLE_DEADLINE)?;
    let done = work(requests::heartbeat_request(group, member.generation, &member.id))?;
    member.leave(&mut connection)?;
    Ok(done)
}

struct Member<'a> {
    address: &'a str,
    group: String,
    id: String,
    generation: i32,
}

impl<'a> Member<'a> {
    fn new(address: &'a str, group: String) -> Member<'a> {
        Member { address, group, id: String::new(), generation: -1 }
    }

    /// Runs the join, heartbeat and commit phases for one member. The member enters the barrier between phases even
    /// after a failure, so that the other members are not blocked forever.
    fn run(
        mut self,
        topic: &str,
        crowd: GroupLoadConfig,
        barrier: &Barrier,
        failed: &AtomicBool,
    ) -> Result<GroupLoadStats, TestError> {
        let mut done = GroupLoadStats::default();
        let mut first: Option<TestError> = None;
        let mut record_result = |result: Result<(), TestError>| {
            if let Err(error) = result {
                failed.store(true, Ordering::Relaxed);
                first.get_or_insert(error);
            }
        };
        let mut connection = Connection::open(self.address).and_then(|mut connection| {
            await_coordinator(&mut connection, &self.group)?;
            Ok(connection)
        });
        failed.fetch_or(connection.is_err(), Ordering::Relaxed);
        for part in 0..4 {
            barrier.wait();
            if failed.load(Ordering::Relaxed) {
                continue;
            }
            let result = match &mut connection {
                Ok(connection) => self.run_phases(part, connection, topic, crowd, &mut done),
                Err(_) => Ok(()),
            };
            record_result(result.context(format!("group {}, phase {part}", self.group)));
        }
        record_result(connection.map(|_| ()));
        first.map_or(Ok(done), Err)
    }

    fn run_phases(
        &mut self,
        part: usize,
        connection: &mut Connection,
        topic: &str,
        crowd: GroupLoadConfig,
        done: &mut GroupLoadStats,
    ) -> Result<(), TestError> {
        let started = now();
        match part {
            0 => {
                self.join_until_complete(connection, crowd.members, started + STABLE_DEADLINE)?;
                done.stable = now() - started;
            }
            1 => {
                let mut request = requests::heartbeat_request(&self.group, self.generation, &self.id);
                done.heartbeat_count_and_time =
                    send_repeatedly(connection, &mut request, crowd.phase_duration, |reply| {
                        Reader::error_code_at(reply, 8)
                    })?;
            }
            2 => {
                let mut request = requests::offset_commit(&self.group, self.generation, &self.id, topic, 1);
                // The error code follows the correlation ID, throttle time, topic count, topic name, partition count
                // and partition index.
                let error_at = 4 + 4 + 4 + 2 + topic.len() + 4 + 4;
                done.commit_count_and_time =
                    send_repeatedly(connection, &mut request, crowd.phase_duration, |reply| {
                        Reader::error_code_at(reply, error_at)
                    })?;
            }
            _ => self.leave(connection)?,
        }
        Ok(())
    }

    fn leave(&self, connection: &mut Connection) -> Result<(), TestError> {
        let error_code =
            Reader::error_code_at(connection.round_trip(&mut requests::leave_group(&self.group, &self.id))?, 8)?;
        ensure(error_code == 0, || format!("LeaveGroup returned error {error_code}"))
    }

    /// Rejoins the group until it has `members` members. The group leader reports the current size in each member's
    /// assignment.
    fn join_until_complete(
        &mut self,
        connection: &mut Connection,
        members: usize,
        until: Instant,
    ) -> Result<(), TestError> {
        loop {
            ensure(now() < until, || "timed out waiting for all members to join".to_owned())?;
            let Some(others) = self.join(connection)? else { continue };
            // If this member is the group leader, it sends the group size to every member as that member's assignment.
            let size = (others.len() as u32).to_be_bytes().to_vec();
            let assignments: Vec<_> = others.into_iter().map(|member| (member, size.clone())).collect();
            let request = &mut requests::sync_group(&self.group, self.generation, &self.id, &assignments);
            let reply = connection.round_trip(request)?;
            match Reader::error_code_at(reply, 8)? {
                0 => {}
                REBALANCE_IN_PROGRESS | ILLEGAL_GENERATION => continue,
                error_code => return fail(format!("SyncGroup returned error {error_code}")),
            }
            let mut assignment = Reader::new(reply);
            assignment.position = 10;
            if assignment.bytes()? == (members as u32).to_be_bytes() {
                return Ok(());
            }
            self.await_rebalance(connection, until)?;
        }
    }

    /// Sends one JoinGroup. Returns the IDs of all members if this member is the leader. Other members receive no IDs.
    fn join(&mut self, connection: &mut Connection) -> Result<Option<Vec<String>>, TestError> {
        let mut reply = Reader::new(connection.round_trip(&mut requests::join_group(&self.group, &self.id))?);
        reply.position = 8;
        match reply.i16()? {
            0 => {}
            REBALANCE_IN_PROGRESS => return Ok(None),
            error_code if COORDINATOR_NOT_READY_ERRORS.contains(&error_code) => return Ok(None),
            error_code => return fail(format!("JoinGroup returned error {error_code}")),
        }
        self.generation = reply.i32()?;
        reply.string()?; // protocol
        reply.string()?; // leader
        self.id = String::from_utf8_lossy(reply.string()?).into_owned();
        let mut members = Vec::new();
        for _ in 0..reply.array_length()? {
            members.push(String::from_utf8_lossy(reply.string()?).into_owned());
            reply.bytes()?;
        }
        Ok(Some(members))
    }

    /// Sends heartbeats until a response shows that another member has joined and started a rebalance.
    fn await_rebalance(&self, connection: &mut Connection, until: Instant) -> Result<(), TestError> {
        loop {
            ensure(now() < until, || "timed out waiting for another member to join".to_owned())?;
            let request = &mut requests::heartbeat_request(&self.group, self.generation, &self.id);
            match Reader::error_code_at(connection.round_trip(request)?, 8)? {
                0 => sleep_between_heartbeats(),
                REBALANCE_IN_PROGRESS | ILLEGAL_GENERATION => return Ok(()),
                error_code => return fail(format!("Heartbeat returned error {error_code}")),
            }
        }
    }
}

/// Sleeps between heartbeats while the group is still waiting for members. Otherwise the broker would spend most of its
/// time on heartbeats instead of on the joins being measured.
#[expect(clippy::disallowed_methods, reason = "clients pause between heartbeats in real time")]
fn sleep_between_heartbeats() {
    std::thread::sleep(Duration::from_millis(2));
}

/// Sends a request repeatedly for `time`. Every response must be free of errors.
fn send_repeatedly(
    connection: &mut Connection,
    request: &mut [u8],
    time: Duration,
    parse_error_code: impl Fn(&[u8]) -> Result<i16, TestError>,
) -> Result<(u64, Duration), TestError> {
    let (started, mut count) = (now(), 0);
    while now() - started < time {
        let parse_error_code = parse_error_code(connection.round_trip(request)?)?;
        ensure(parse_error_code == 0, || format!("the broker returned error {parse_error_code}"))?;
        count += 1;
    }
    Ok((count, now() - started))
}
