//! A common interface over the consumer group members of all clients, and a checker for their event logs.
//!
//! A member is a thread in the shared JVM or a separate process. It prints a line for each assignment, read and commit,
//! in its own order (see `java/Members.java`). The checker needs no shared clock: offsets alone determine which records
//! a group may read twice.

use conformance::fault::{ErrorContext, Fault, ensure, fail};
use conformance::peers;
use conformance::process::{CLIENT_DEADLINE, Running, now, tail};
use conformance::rig::ScenarioContext;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

/// How long each poll waits for a member's next line.
const LINE_WAIT_SECONDS: u64 = 5;

/// The end offset of each partition.
pub(crate) type PartitionEndOffsets = BTreeMap<u32, u64>;

/// How a member is run.
#[derive(Clone)]
enum MemberLauncher {
    /// In the shared JVM.
    Java,
    /// confluent-kafka or kafka-python.
    Python { interpreter: PathBuf, client: &'static str },
    /// @platformatic/kafka.
    Node(PathBuf),
}

/// A client library and the configuration of its members.
#[derive(Clone)]
pub(crate) struct ClientVariant {
    /// The name used for this client's groups.
    pub(crate) name: &'static str,
    /// Whether a member only commits partitions that it owns. The Node client retries a rejected commit in the next
    /// generation.
    pub(crate) commits_its_own: bool,
    how: MemberLauncher,
    options: &'static [&'static str],
}

const JAVA: &[&str] = &["heartbeat.interval.ms=200", "session.timeout.ms=6000", "fetch.max.wait.ms=50"];
const JAVA_COOPERATIVE: &[&str] = &[
    "heartbeat.interval.ms=200",
    "session.timeout.ms=6000",
    "fetch.max.wait.ms=50",
    "partition.assignment.strategy=org.apache.kafka.clients.consumer.CooperativeStickyAssignor",
];
const JAVA_CONSUMER: &[&str] = &["group.protocol=consumer", "fetch.max.wait.ms=50"];
const CONFLUENT: &[&str] = &["heartbeat.interval.ms=200", "session.timeout.ms=6000"];
const CONFLUENT_CONSUMER: &[&str] = &["group.protocol=consumer"];
const PURE: &[&str] = &["heartbeat_interval_ms=200", "session_timeout_ms=6000"];
const NODE: &[&str] = &["heartbeatInterval=200", "sessionTimeout=6000"];

/// Returns the Java client for a rebalance protocol: eager, cooperative or KIP-848.
pub(crate) fn java(name: &'static str) -> ClientVariant {
    let options = match name {
        "java-cooperative" => JAVA_COOPERATIVE,
        "java-consumer" => JAVA_CONSUMER,
        _ => JAVA,
    };
    ClientVariant { name, how: MemberLauncher::Java, options, commits_its_own: true }
}

/// Returns all available clients. KIP-848 clients are included only if the broker supports that protocol.
pub(crate) fn flavours(
    scene: &ScenarioContext<'_>,
    serves_consumer_protocol: bool,
) -> Result<Vec<ClientVariant>, Fault> {
    let mut all = Vec::new();
    if scene.peer("java", peers::kafka_jars())?.is_some() {
        all.extend([java("java-range"), java("java-cooperative")]);
        all.extend(serves_consumer_protocol.then(|| java("java-consumer")));
    }
    if let Some(interpreter) = scene.peer("python", peers::python())? {
        let python = |name, client, options| {
            let how = MemberLauncher::Python { interpreter: interpreter.clone(), client };
            ClientVariant { name, how, options, commits_its_own: true }
        };
        all.push(python("confluent-kafka", "confluent", CONFLUENT));
        all.extend(serves_consumer_protocol.then(|| python("confluent-consumer", "confluent", CONFLUENT_CONSUMER)));
        all.push(python("kafka-python", "pure", PURE));
    }
    if let Some(script) = scene.peer("node", peers::node_script("member.mjs"))? {
        all.push(ClientVariant {
            name: "node",
            how: MemberLauncher::Node(script),
            options: NODE,
            commits_its_own: false,
        });
    }
    Ok(all)
}

enum MemberRuntime {
    Java,
    Process(Running),
}

/// A running or finished group member.
pub(crate) struct Member {
    name: String,
    body: RefCell<Option<MemberRuntime>>,
    lines: RefCell<Vec<String>>,
}

impl Member {
    /// Starts a member with the given client. `further` holds additional settings.
    pub(crate) fn start(
        scene: &ScenarioContext<'_>,
        flavour: &ClientVariant,
        at: (&str, &str, &str),
        number: u32,
        further: &[&str],
    ) -> Result<Member, Fault> {
        let (address, group, topic) = at;
        let name = format!("{group}-{number}");
        let options = [flavour.options, further].concat();
        let mut command = match &flavour.how {
            MemberLauncher::Java => {
                let words = [&["member-start", name.as_str(), address, group, topic], &options[..]].concat();
                scene.java(|java| java.peer(&words))?;
                return Ok(Member { name, body: RefCell::new(Some(MemberRuntime::Java)), lines: RefCell::default() });
            }
            MemberLauncher::Python { interpreter, client } => {
                let mut command = Command::new(interpreter);
                command.arg(peers::manifests().join("python_member.py")).arg(client);
                command
            }
            MemberLauncher::Node(script) => {
                let mut command = Command::new("node");
                command.arg(script);
                command
            }
        };
        let running =
            Running::start(command.args([address, group, topic]).args(options), &scene.path(&format!("{name}.log")))?;
        Ok(Member { name, body: RefCell::new(Some(MemberRuntime::Process(running))), lines: RefCell::default() })
    }

    /// Returns the number of lines that the member has printed so far.
    pub(crate) fn mark(&self, scene: &ScenarioContext<'_>) -> Result<usize, Fault> {
        self.pull(scene, 0)?;
        Ok(self.lines.borrow().len())
    }

    /// Waits until `pick` returns a value for the lines printed so far.
    pub(crate) fn until<T>(
        &self,
        scene: &ScenarioContext<'_>,
        what: &str,
        pick: impl Fn(&[String]) -> Option<T>,
    ) -> Result<T, Fault> {
        let until = now() + CLIENT_DEADLINE;
        loop {
            if let Some(found) = pick(&self.lines.borrow()) {
                return Ok(found);
            }
            let said = || tail(&self.lines.borrow().join("\n"));
            ensure(now() < until, || format!("{}: no {what} in {CLIENT_DEADLINE:?}; it said: {}", self.name, said()))?;
            self.pull(scene, LINE_WAIT_SECONDS)?;
        }
    }

    /// Collects new output lines, waiting up to `seconds` for the first.
    fn pull(&self, scene: &ScenarioContext<'_>, seconds: u64) -> Result<(), Fault> {
        let known = self.lines.borrow().len();
        let more: Vec<String> = match &*self.body.borrow() {
            Some(MemberRuntime::Java) => {
                let (from, seconds) = (known.to_string(), seconds.to_string());
                let said = scene.java(|java| java.peer(&["member-lines", &self.name, &from, &seconds]))?;
                said.lines().map(str::to_owned).collect()
            }
            Some(MemberRuntime::Process(running)) => {
                let more = running.lines_from(known, Duration::from_secs(seconds));
                ensure(!more.is_empty() || seconds == 0 || !running.has_ended(), || {
                    format!("{} ended: {}", self.name, tail(&running.said()))
                })?;
                more
            }
            None => return fail(format!("{} is gone and was asked", self.name)),
        };
        if let Some(failed) = more.iter().find(|line| line.starts_with("failed ")) {
            return fail(format!("{}: {failed}", self.name));
        }
        self.lines.borrow_mut().extend(more);
        Ok(())
    }

    /// Leaves the group gracefully.
    pub(crate) fn leave(&self, scene: &ScenarioContext<'_>) -> Result<(), Fault> {
        match self.body.borrow().as_ref() {
            Some(MemberRuntime::Java) => drop(scene.java(|java| java.peer(&["member-stop", &self.name, "leave"]))?),
            Some(MemberRuntime::Process(running)) => running.ask_to_end()?,
            None => return fail(format!("{} is gone already", self.name)),
        }
        self.until(scene, "end", |lines| lines.iter().any(|line| line == "end").then_some(()))?;
        self.end(scene)
    }

    /// Stops the member without leaving the group.
    pub(crate) fn vanish(&self, scene: &ScenarioContext<'_>) -> Result<(), Fault> {
        if matches!(self.body.borrow().as_ref(), Some(MemberRuntime::Java)) {
            scene.java(|java| java.peer(&["member-stop", &self.name, "vanish"]))?;
        }
        if let Some(MemberRuntime::Process(running)) = self.body.borrow().as_ref() {
            running.strike()?;
        }
        self.end(scene)
    }

    /// Collects the remaining output and releases the member's thread or process.
    fn end(&self, scene: &ScenarioContext<'_>) -> Result<(), Fault> {
        if let Some(MemberRuntime::Process(running)) = self.body.borrow().as_ref() {
            running.await_end(CLIENT_DEADLINE)?;
        }
        self.pull(scene, 0)?;
        *self.body.borrow_mut() = None;
        Ok(())
    }

    /// Returns all lines collected so far.
    pub(crate) fn lines(&self) -> Vec<String> {
        self.lines.borrow().clone()
    }
}

/// Returns the number of distinct partitions read in these lines.
pub(crate) fn partitions_read(lines: &[String]) -> usize {
    let mut partitions: Vec<&str> =
        lines.iter().filter_map(|line| line.strip_prefix("read ")?.split(' ').next()).collect();
    partitions.sort_unstable();
    partitions.dedup();
    partitions.len()
}

/// Returns whether these lines show a commit at or beyond each partition's end offset.
pub(crate) fn has_reached(lines: &[String], ends: &PartitionEndOffsets) -> bool {
    let reaches = |partition: u32, end: u64| {
        lines.iter().any(|line| match Event::parse(line) {
            Some(Event::Committed(of, offset)) => of == partition && offset >= end,
            _ => false,
        })
    };
    ends.iter().all(|(partition, end)| reaches(*partition, *end))
}

enum Event {
    Assigned(u32),
    Read(u32, u64, u64),
    Committed(u32, u64),
    Gone(u32),
}

impl Event {
    /// Parses an event. Returns `None` for client log output and other lines that are irrelevant to the check.
    fn parse(line: &str) -> Option<Event> {
        let mut words = line.split(' ');
        let word = words.next()?;
        let mut number = || words.next()?.parse::<u64>().ok();
        let partition = u32::try_from(number()?).ok()?;
        match word {
            "assigned" => Some(Event::Assigned(partition)),
            "read" => Some(Event::Read(partition, number()?, number()?)),
            "committed" => Some(Event::Committed(partition, number()?)),
            "revoked" | "lost" => Some(Event::Gone(partition)),
            _ => None,
        }
    }
}

/// One period in which a member owned a partition.
#[derive(Clone, Debug)]
struct OwnershipPeriod {
    member: String,
    from: u64,
    to: u64,
    /// The last acknowledged commit offset.
    committed: Option<u64>,
}

impl OwnershipPeriod {
    fn shown(&self) -> String {
        let committed = self.committed.map_or("nothing".to_owned(), |offset| offset.to_string());
        format!("{} read {} to {} and committed {committed}", self.member, self.from, self.to)
    }
}

/// The result of checking a group's event logs.
pub(crate) struct GroupCheckResult {
    /// The highest acknowledged commit offset of each partition.
    pub(crate) committed: PartitionEndOffsets,
    /// The number of records read more than once.
    pub(crate) again: u64,
}

/// Checks that every record up to `ends` was read, and that no member started below an offset committed by an earlier
/// one. Therefore only records after a departed member's last commit are reread, and committed offsets never go
/// backward.
pub(crate) fn judge(
    group: &str,
    lines: &[(String, Vec<String>)],
    ends: &PartitionEndOffsets,
    commits_its_own: bool,
) -> Result<GroupCheckResult, Fault> {
    let mut sessions: BTreeMap<u32, Vec<OwnershipPeriod>> = BTreeMap::new();
    for (member, lines) in lines {
        sessions_of(member, lines, &mut sessions).during(group)?;
    }
    let mut verdict = GroupCheckResult { committed: PartitionEndOffsets::new(), again: 0 };
    for (partition, end) in ends {
        let of = sessions.remove(partition).unwrap_or_default();
        let where_ = format!("group {group}, partition {partition}");
        let (again, committed) = judge_partition(of, *end, commits_its_own).during(where_)?;
        verdict.again += again;
        verdict.committed.insert(*partition, committed);
    }
    Ok(verdict)
}

fn sessions_of(member: &str, lines: &[String], into: &mut BTreeMap<u32, Vec<OwnershipPeriod>>) -> Result<(), Fault> {
    let mut open: BTreeMap<u32, Option<OwnershipPeriod>> = BTreeMap::new();
    let mut close =
        |partition: u32, session: Option<OwnershipPeriod>| into.entry(partition).or_default().extend(session);
    for line in lines {
        match Event::parse(line) {
            Some(Event::Assigned(partition)) => {
                let before = open.insert(partition, None).flatten();
                close(partition, before);
            }
            Some(Event::Gone(partition)) => {
                let before = open.remove(&partition).flatten();
                close(partition, before);
            }
            Some(Event::Read(partition, from, to)) => {
                let session = open.get_mut(&partition);
                let session = session
                    .ok_or_else(|| Fault::Failed(format!("{member} has not been assigned what it reads: {line}")))?;
                let session = session.get_or_insert(OwnershipPeriod {
                    member: member.to_owned(),
                    from,
                    to: from,
                    committed: None,
                });
                ensure(session.to == from, || format!("{member} goes on at {from} after {}", session.to))?;
                session.to = to;
            }
            Some(Event::Committed(partition, offset)) => {
                let session = open.get_mut(&partition).and_then(Option::as_mut);
                let session =
                    session.ok_or_else(|| Fault::Failed(format!("{member} commits what it has not read: {line}")))?;
                session.committed = Some(offset);
            }
            None => {}
        }
    }
    open.into_iter().for_each(|(partition, session)| close(partition, session));
    Ok(())
}

/// Checks one partition. Returns the number of reread records and the highest acknowledged commit.
fn judge_partition(mut sessions: Vec<OwnershipPeriod>, end: u64, commits_its_own: bool) -> Result<(u64, u64), Fault> {
    // Of two sessions that start at the same offset, the one that committed nothing came first.
    sessions.sort_by_key(|session| (session.from, session.committed.unwrap_or(session.from)));
    let all = || sessions.iter().map(OwnershipPeriod::shown).collect::<Vec<_>>().join("; ");
    let (mut covered, mut committed, mut again) = (0, 0, 0);
    for session in &sessions {
        ensure(session.from <= covered, || {
            format!("records {covered} to {} were read by nobody: {}", session.from, all())
        })?;
        ensure(session.from >= committed || !commits_its_own, || {
            format!("{} began at {}, but {committed} was committed: {}", session.member, session.from, all())
        })?;
        again += covered.min(session.to).saturating_sub(session.from);
        covered = covered.max(session.to);
        committed = committed.max(session.committed.unwrap_or(0));
    }
    ensure(covered == end, || format!("read up to {covered} of {end}: {}", all()))?;
    Ok((again, committed))
}

#[cfg(test)]
mod tests {
    use super::{PartitionEndOffsets, judge};

    fn group(members: &[(&str, &str)]) -> Vec<(String, Vec<String>)> {
        members
            .iter()
            .map(|(name, lines)| ((*name).to_owned(), lines.split("; ").map(str::to_owned).collect()))
            .collect()
    }

    fn again(members: &[(&str, &str)]) -> Result<u64, String> {
        let verdict = judge("g", &group(members), &PartitionEndOffsets::from([(0, 10)]), true);
        verdict.map(|verdict| verdict.again).map_err(|fault| format!("{fault:?}"))
    }

    const FIRST: &str = "assigned 0; read 0 0 4; committed 0 4; read 0 4 6";

    #[test]
    fn uncommitted_records_may_be_reread() {
        assert_eq!(again(&[("a", FIRST), ("b", "assigned 0; read 0 4 10")]), Ok(2));
        assert_eq!(again(&[("b", "assigned 0; read 0 6 10; committed 0 10"), ("a", FIRST)]), Ok(0));
        assert_eq!(again(&[("a", "assigned 0; read 0 0 4"), ("b", "assigned 0; read 0 0 10; committed 0 10")]), Ok(4));
    }

    #[test]
    fn committed_records_must_not_be_reread() {
        let why = again(&[("a", FIRST), ("b", "assigned 0; read 0 3 10")]).expect_err("4 was committed");
        assert!(why.contains("began at 3"), "{why}");
    }

    #[test]
    fn skipped_record_is_detected() {
        let why = again(&[("a", FIRST), ("b", "assigned 0; read 0 7 10")]).expect_err("6 is missing");
        assert!(why.contains("records 6 to 7"), "{why}");
        assert!(again(&[("a", FIRST)]).is_err_and(|why| why.contains("up to 6 of 10")));
        assert!(again(&[("a", "assigned 0; read 0 0 3; read 0 4 10")]).is_err_and(|why| why.contains("goes on at 4")));
        assert!(again(&[("a", "read 0 0 10")]).is_err_and(|why| why.contains("not been assigned")));
    }
}
