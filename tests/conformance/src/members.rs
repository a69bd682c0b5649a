//! A common interface to consumer group members from all client libraries, and a checker for their event logs.
//!
//! A member runs either as a thread in the JVM that all tests share or as a separate process. It prints one line for
//! each assignment, read and commit, in the order in which they happen (see `java/Members.java`). The checker does not
//! need to compare times between members, because the offsets in the logs are enough to decide which records a group
//! may read twice.

use conformance::error::{ErrorContext, TestError, ensure, fail};
use conformance::external_tools;
use conformance::harness::ScenarioContext;
use conformance::process::{CLIENT_DEADLINE, ChildProcess, last_lines, now};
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
    /// Runs the member as a thread in the JVM that all tests share.
    Java,
    /// confluent-kafka or kafka-python.
    Python {
        interpreter: PathBuf,
        client: &'static str,
    },
    /// @platformatic/kafka.
    Node(PathBuf),
    /// `thalweg-client`.
    Rust,
}

/// A client library and the configuration of its members.
#[derive(Clone)]
pub(crate) struct ClientVariant {
    /// The name used for this client's groups.
    pub(crate) name: &'static str,
    /// Whether this client only commits offsets for partitions that it currently owns. This is `false` for the Node
    /// client, which retries a rejected commit in the next generation.
    pub(crate) commits_only_owned_partitions: bool,
    launcher: MemberLauncher,
    options: &'static [&'static str],
}

const JAVA_OPTIONS: &[&str] = &[
    "heartbeat.interval.ms=200",
    "session.timeout.ms=6000",
    "fetch.max.wait.ms=50",
];
const JAVA_COOPERATIVE_OPTIONS: &[&str] = &[
    "heartbeat.interval.ms=200",
    "session.timeout.ms=6000",
    "fetch.max.wait.ms=50",
    "partition.assignment.strategy=org.apache.kafka.clients.consumer.CooperativeStickyAssignor",
];
const JAVA_CONSUMER: &[&str] = &["group.protocol=consumer", "fetch.max.wait.ms=50"];
const CONFLUENT_OPTIONS: &[&str] = &["heartbeat.interval.ms=200", "session.timeout.ms=6000"];
const CONFLUENT_COOPERATIVE_OPTIONS: &[&str] = &[
    "heartbeat.interval.ms=200",
    "session.timeout.ms=6000",
    "partition.assignment.strategy=cooperative-sticky",
];
const CONFLUENT_KIP848_OPTIONS: &[&str] = &["group.protocol=consumer"];
const KAFKA_PYTHON_OPTIONS: &[&str] = &["heartbeat_interval_ms=200", "session_timeout_ms=6000"];
const NODE_JS_OPTIONS: &[&str] = &["heartbeatInterval=200", "sessionTimeout=6000"];

/// Returns the Java client for a rebalance protocol: eager, cooperative or KIP-848.
pub(crate) fn java_variant(name: &'static str) -> ClientVariant {
    let options = match name {
        "java-cooperative" => JAVA_COOPERATIVE_OPTIONS,
        "java-consumer" => JAVA_CONSUMER,
        _ => JAVA_OPTIONS,
    };
    ClientVariant {
        name,
        launcher: MemberLauncher::Java,
        options,
        commits_only_owned_partitions: true,
    }
}

/// How the members of a group agree on their partitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GroupProtocol {
    /// The classic protocol with the `range` assignor.
    Eager,
    /// The classic protocol with the `cooperative-sticky` assignor (KIP-429).
    Cooperative,
    /// The consumer protocol (KIP-848).
    Consumer,
}

impl GroupProtocol {
    /// Returns the protocols that a broker supports.
    pub(crate) fn supported(serves_consumer_protocol: bool) -> Vec<GroupProtocol> {
        let mut protocols = vec![GroupProtocol::Eager, GroupProtocol::Cooperative];

        protocols.extend(serves_consumer_protocol.then_some(GroupProtocol::Consumer));
        protocols
    }

    /// Returns the option with which the Rust client's driver selects this protocol.
    pub(crate) fn rust_option(self) -> &'static str {
        rust_variant(self).options[0]
    }

    /// Returns the Rust client, the Java client and librdkafka with this protocol.
    pub(crate) fn interoperating_clients(self) -> Result<[ClientVariant; 3], TestError> {
        let java = java_variant(match self {
            GroupProtocol::Eager => "java-range",
            GroupProtocol::Cooperative => "java-cooperative",
            GroupProtocol::Consumer => "java-consumer",
        });
        let librdkafka = librdkafka_variant(external_tools::python_with_clients()?, self);

        Ok([rust_variant(self), java, librdkafka])
    }
}

/// Returns the Rust client with a protocol.
pub(crate) fn rust_variant(protocol: GroupProtocol) -> ClientVariant {
    let (name, options): (_, &[&str]) = match protocol {
        GroupProtocol::Eager => ("rust-range", &["assignor=range"]),
        GroupProtocol::Cooperative => ("rust-cooperative", &["assignor=cooperative"]),
        GroupProtocol::Consumer => ("rust-consumer", &["protocol=consumer"]),
    };

    ClientVariant {
        name,
        launcher: MemberLauncher::Rust,
        options,
        commits_only_owned_partitions: true,
    }
}

fn librdkafka_variant(interpreter: PathBuf, protocol: GroupProtocol) -> ClientVariant {
    let (name, options) = match protocol {
        GroupProtocol::Eager => ("confluent-kafka", CONFLUENT_OPTIONS),
        GroupProtocol::Cooperative => ("confluent-cooperative", CONFLUENT_COOPERATIVE_OPTIONS),
        GroupProtocol::Consumer => ("confluent-consumer", CONFLUENT_KIP848_OPTIONS),
    };

    ClientVariant {
        name,
        launcher: MemberLauncher::Python {
            interpreter,
            client: "confluent",
        },
        options,
        commits_only_owned_partitions: true,
    }
}

/// Returns all available clients. KIP-848 clients are included only if the broker supports that protocol.
pub(crate) fn client_variants(
    context: &ScenarioContext<'_>,
    serves_consumer_protocol: bool,
) -> Result<Vec<ClientVariant>, TestError> {
    let protocols = GroupProtocol::supported(serves_consumer_protocol);
    let mut all = Vec::from_iter(protocols.into_iter().map(rust_variant));

    if context
        .tool_or_skip("java", external_tools::kafka_jars())?
        .is_some()
    {
        all.extend([java_variant("java-range"), java_variant("java-cooperative")]);
        all.extend(serves_consumer_protocol.then(|| java_variant("java-consumer")));
    }
    if let Some(interpreter) =
        context.tool_or_skip("python", external_tools::python_with_clients())?
    {
        let librdkafka = |protocol| librdkafka_variant(interpreter.clone(), protocol);
        all.push(librdkafka(GroupProtocol::Eager));
        all.extend(serves_consumer_protocol.then(|| librdkafka(GroupProtocol::Consumer)));

        all.push(ClientVariant {
            name: "kafka-python",
            launcher: MemberLauncher::Python {
                interpreter,
                client: "pure",
            },
            options: KAFKA_PYTHON_OPTIONS,
            commits_only_owned_partitions: true,
        });
    }
    if let Some(script) =
        context.tool_or_skip("node", external_tools::nodejs_client_script("member.mjs"))?
    {
        all.push(ClientVariant {
            name: "node",
            launcher: MemberLauncher::Node(script),
            options: NODE_JS_OPTIONS,
            commits_only_owned_partitions: false,
        });
    }
    Ok(all)
}

enum MemberRuntime {
    Java,
    Process(ChildProcess),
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
        context: &ScenarioContext<'_>,
        flavour: &ClientVariant,
        at: (&str, &str, &str),
        number: u32,
        further: &[&str],
    ) -> Result<Member, TestError> {
        let (address, group, topic) = at;
        let name = format!("{group}-{number}");
        let options = [flavour.options, further].concat();
        let mut command = match &flavour.launcher {
            MemberLauncher::Java => {
                let words = [
                    &["member-start", name.as_str(), address, group, topic],
                    &options[..],
                ]
                .concat();
                context.with_shared_jvm(|java| java.run_java_client_command(&words))?;
                return Ok(Member {
                    name,
                    body: RefCell::new(Some(MemberRuntime::Java)),
                    lines: RefCell::default(),
                });
            }
            MemberLauncher::Python {
                interpreter,
                client,
            } => {
                let mut command = Command::new(interpreter);
                command
                    .arg(external_tools::manifests_dir().join("python_member.py"))
                    .arg(client);
                command
            }
            MemberLauncher::Node(script) => {
                let mut command = Command::new("node");
                command.arg(script);
                command
            }
            MemberLauncher::Rust => {
                let mut command = Command::new(external_tools::client_driver()?);
                command.arg("member");
                command
            }
        };
        let running = ChildProcess::start(
            command.args([address, group, topic]).args(options),
            &context.path(&format!("{name}.log")),
        )?;
        Ok(Member {
            name,
            body: RefCell::new(Some(MemberRuntime::Process(running))),
            lines: RefCell::default(),
        })
    }

    /// Returns the number of lines that the member has printed so far.
    pub(crate) fn line_count(&self, context: &ScenarioContext<'_>) -> Result<usize, TestError> {
        self.poll_lines(context, 0)?;
        Ok(self.lines.borrow().len())
    }

    /// Waits until `pick` returns `Some` for the lines that the member has printed so far, and returns that value.
    pub(crate) fn wait_until<T>(
        &self,
        context: &ScenarioContext<'_>,
        description: &str,
        pick: impl Fn(&[String]) -> Option<T>,
    ) -> Result<T, TestError> {
        let until = now() + CLIENT_DEADLINE;
        loop {
            if let Some(found) = pick(&self.lines.borrow()) {
                return Ok(found);
            }
            let output = || last_lines(&self.lines.borrow().join("\n"));
            ensure(now() < until, || {
                format!(
                    "{}: timed out waiting for {description} after {CLIENT_DEADLINE:?}; output: {}",
                    self.name,
                    output()
                )
            })?;
            self.poll_lines(context, LINE_WAIT_SECONDS)?;
        }
    }

    /// Collects new output lines, waiting up to `seconds` for the first.
    fn poll_lines(&self, context: &ScenarioContext<'_>, seconds: u64) -> Result<(), TestError> {
        let known = self.lines.borrow().len();
        let more: Vec<String> = match &*self.body.borrow() {
            Some(MemberRuntime::Java) => {
                let (from, seconds) = (known.to_string(), seconds.to_string());
                let output = context.with_shared_jvm(|java| {
                    java.run_java_client_command(&["member-lines", &self.name, &from, &seconds])
                })?;
                output.lines().map(str::to_owned).collect()
            }
            Some(MemberRuntime::Process(running)) => {
                let more = running.lines_from(known, Duration::from_secs(seconds));
                ensure(
                    !more.is_empty() || seconds == 0 || !running.has_exited(),
                    || {
                        format!(
                            "{} ended: {}",
                            self.name,
                            last_lines(&running.output_text())
                        )
                    },
                )?;
                more
            }
            None => return fail(format!("cannot poll {}: it has already stopped", self.name)),
        };
        if let Some(failed) = more.iter().find(|line| line.starts_with("failed ")) {
            return fail(format!("{}: {failed}", self.name));
        }
        self.lines.borrow_mut().extend(more);
        Ok(())
    }

    /// Leaves the group gracefully.
    pub(crate) fn leave(&self, context: &ScenarioContext<'_>) -> Result<(), TestError> {
        match self.body.borrow().as_ref() {
            Some(MemberRuntime::Java) => drop(context.with_shared_jvm(|java| {
                java.run_java_client_command(&["member-stop", &self.name, "leave"])
            })?),
            Some(MemberRuntime::Process(running)) => running.send_sigterm()?,
            None => return fail(format!("{} has already stopped", self.name)),
        }
        self.wait_until(context, "end", |lines| {
            lines.iter().any(|line| line == "end").then_some(())
        })?;
        self.await_exit_and_clean_up(context)
    }

    /// Stops the member without leaving the group.
    pub(crate) fn stop_without_leaving(
        &self,
        context: &ScenarioContext<'_>,
    ) -> Result<(), TestError> {
        if matches!(self.body.borrow().as_ref(), Some(MemberRuntime::Java)) {
            context.with_shared_jvm(|java| {
                java.run_java_client_command(&["member-stop", &self.name, "vanish"])
            })?;
        }
        if let Some(MemberRuntime::Process(running)) = self.body.borrow().as_ref() {
            running.send_sigkill()?;
        }
        self.await_exit_and_clean_up(context)
    }

    /// Collects the remaining output and releases the member's thread or process.
    fn await_exit_and_clean_up(&self, context: &ScenarioContext<'_>) -> Result<(), TestError> {
        if let Some(MemberRuntime::Process(running)) = self.body.borrow().as_ref() {
            running.await_exit(CLIENT_DEADLINE)?;
        }
        self.poll_lines(context, 0)?;
        *self.body.borrow_mut() = None;
        Ok(())
    }

    /// Returns all lines collected so far.
    pub(crate) fn lines(&self) -> Vec<String> {
        self.lines.borrow().clone()
    }
}

/// Returns the number of distinct partitions that a member read from, according to its output `lines`.
pub(crate) fn partitions_read(lines: &[String]) -> usize {
    let mut partitions: Vec<&str> = lines
        .iter()
        .filter_map(|line| line.strip_prefix("read ")?.split(' ').next())
        .collect();
    partitions.sort_unstable();
    partitions.dedup();
    partitions.len()
}

/// Returns whether a member's output `lines` show a commit at or beyond each partition's end offset.
pub(crate) fn has_committed_to_end(lines: &[String], ends: &PartitionEndOffsets) -> bool {
    let reaches = |partition: u32, end: u64| {
        lines.iter().any(|line| match MemberEvent::parse(line) {
            Some(MemberEvent::Committed(committed_partition, offset)) => {
                committed_partition == partition && offset >= end
            }
            _ => false,
        })
    };
    ends.iter()
        .all(|(partition, end)| reaches(*partition, *end))
}

enum MemberEvent {
    Assigned(u32),
    Read(u32, u64, u64),
    Committed(u32, u64),
    Unassigned(u32),
}

impl MemberEvent {
    /// Parses an event. Returns `None` for client log output and other lines that are irrelevant to the check.
    fn parse(line: &str) -> Option<MemberEvent> {
        let mut words = line.split(' ');
        let word = words.next()?;
        let mut number = || words.next()?.parse::<u64>().ok();
        let partition = u32::try_from(number()?).ok()?;
        match word {
            "assigned" => Some(MemberEvent::Assigned(partition)),
            "read" => Some(MemberEvent::Read(partition, number()?, number()?)),
            "committed" => Some(MemberEvent::Committed(partition, number()?)),
            "revoked" | "lost" => Some(MemberEvent::Unassigned(partition)),
            _ => None,
        }
    }
}

/// One period in which a member owned a partition.
#[derive(Clone, Debug)]
struct OwnershipPeriod {
    member: String,
    start_offset: u64,
    end_offset: u64,
    /// The last acknowledged commit offset.
    committed: Option<u64>,
}

impl OwnershipPeriod {
    fn describe(&self) -> String {
        let committed = self
            .committed
            .map_or("nothing".to_owned(), |offset| offset.to_string());
        format!(
            "{} read {} to {} and committed {committed}",
            self.member, self.start_offset, self.end_offset
        )
    }
}

/// The result of checking a group's event logs.
pub(crate) struct GroupCheckResult {
    /// The highest acknowledged commit offset of each partition.
    pub(crate) committed: PartitionEndOffsets,
    /// The number of records read more than once.
    pub(crate) reread_count: u64,
}

/// Checks two things about a consumer group's event logs:
/// - The group read every record up to the end offsets in `ends`.
/// - No member started reading below an offset that an earlier owner of the partition had committed.
///
/// Together, these checks ensure that committed offsets never go backward, and that a record is only reread if its
/// previous reader left without committing it.
pub(crate) fn check_group(
    group: &str,
    lines: &[(String, Vec<String>)],
    ends: &PartitionEndOffsets,
    commits_its_own: bool,
) -> Result<GroupCheckResult, TestError> {
    let mut sessions: BTreeMap<u32, Vec<OwnershipPeriod>> = BTreeMap::new();
    for (member, lines) in lines {
        collect_ownership_periods(member, lines, &mut sessions).context(group)?;
    }
    let mut result = GroupCheckResult {
        committed: PartitionEndOffsets::new(),
        reread_count: 0,
    };
    for (partition, end) in ends {
        let periods = sessions.remove(partition).unwrap_or_default();
        let where_ = format!("group {group}, partition {partition}");
        let (again, committed) = check_partition(periods, *end, commits_its_own).context(where_)?;
        result.reread_count += again;
        result.committed.insert(*partition, committed);
    }
    Ok(result)
}

fn collect_ownership_periods(
    member: &str,
    lines: &[String],
    into: &mut BTreeMap<u32, Vec<OwnershipPeriod>>,
) -> Result<(), TestError> {
    let mut open: BTreeMap<u32, Option<OwnershipPeriod>> = BTreeMap::new();
    let mut close = |partition: u32, session: Option<OwnershipPeriod>| {
        into.entry(partition).or_default().extend(session)
    };
    for line in lines {
        match MemberEvent::parse(line) {
            Some(MemberEvent::Assigned(partition)) => {
                let before = open.insert(partition, None).flatten();
                close(partition, before);
            }
            Some(MemberEvent::Unassigned(partition)) => {
                let before = open.remove(&partition).flatten();
                close(partition, before);
            }
            Some(MemberEvent::Read(partition, start_offset, to)) => {
                let session = open.get_mut(&partition);
                let session = session.ok_or_else(|| {
                    TestError::Failed(format!(
                        "{member} read a partition that it has not been assigned: {line}"
                    ))
                })?;
                let session = session.get_or_insert(OwnershipPeriod {
                    member: member.to_owned(),
                    start_offset,
                    end_offset: start_offset,
                    committed: None,
                });
                ensure(session.end_offset == start_offset, || {
                    format!(
                        "{member} resumes at {start_offset} after {}",
                        session.end_offset
                    )
                })?;
                session.end_offset = to;
            }
            Some(MemberEvent::Committed(partition, offset)) => {
                let session = open.get_mut(&partition).and_then(Option::as_mut);
                let session = session.ok_or_else(|| {
                    TestError::Failed(format!(
                        "{member} committed records that it has not read: {line}"
                    ))
                })?;
                session.committed = Some(offset);
            }
            None => {}
        }
    }
    open.into_iter()
        .for_each(|(partition, session)| close(partition, session));
    Ok(())
}

/// Checks one partition. Returns the number of reread records and the highest acknowledged commit.
fn check_partition(
    mut sessions: Vec<OwnershipPeriod>,
    end: u64,
    commits_its_own: bool,
) -> Result<(u64, u64), TestError> {
    // If two members started reading the partition at the same offset, the one that committed nothing must have owned
    // the partition first. Had the first owner committed, the second would have started at a later offset.
    sessions.sort_by_key(|session| {
        (
            session.start_offset,
            session.committed.unwrap_or(session.start_offset),
        )
    });
    let all = || {
        sessions
            .iter()
            .map(OwnershipPeriod::describe)
            .collect::<Vec<_>>()
            .join("; ")
    };
    let (mut covered, mut committed, mut again) = (0, 0, 0);
    for session in &sessions {
        ensure(session.start_offset <= covered, || {
            format!(
                "records {covered} to {} were not read by any member: {}",
                session.start_offset,
                all()
            )
        })?;
        ensure(
            session.start_offset >= committed || !commits_its_own,
            || {
                format!(
                    "{} began at {}, but {committed} was committed: {}",
                    session.member,
                    session.start_offset,
                    all()
                )
            },
        )?;
        again += covered
            .min(session.end_offset)
            .saturating_sub(session.start_offset);
        covered = covered.max(session.end_offset);
        committed = committed.max(session.committed.unwrap_or(0));
    }
    ensure(covered == end, || {
        format!("read up to {covered} of {end}: {}", all())
    })?;
    Ok((again, committed))
}

#[cfg(test)]
mod tests {
    use super::{PartitionEndOffsets, check_group};

    fn member_logs(members: &[(&str, &str)]) -> Vec<(String, Vec<String>)> {
        members
            .iter()
            .map(|(name, lines)| {
                (
                    (*name).to_owned(),
                    lines.split("; ").map(str::to_owned).collect(),
                )
            })
            .collect()
    }

    fn reread_count(members: &[(&str, &str)]) -> Result<u64, String> {
        let result = check_group(
            "g",
            &member_logs(members),
            &PartitionEndOffsets::from([(0, 10)]),
            true,
        );
        result
            .map(|result| result.reread_count)
            .map_err(|error| format!("{error:?}"))
    }

    const FIRST_MEMBER_LOG: &str = "assigned 0; read 0 0 4; committed 0 4; read 0 4 6";

    #[test]
    fn group_check_allows_rereading_records_after_last_commit() {
        assert_eq!(
            reread_count(&[("a", FIRST_MEMBER_LOG), ("b", "assigned 0; read 0 4 10")]),
            Ok(2)
        );
        assert_eq!(
            reread_count(&[
                ("b", "assigned 0; read 0 6 10; committed 0 10"),
                ("a", FIRST_MEMBER_LOG)
            ]),
            Ok(0)
        );
        assert_eq!(
            reread_count(&[
                ("a", "assigned 0; read 0 0 4"),
                ("b", "assigned 0; read 0 0 10; committed 0 10")
            ]),
            Ok(4)
        );
    }

    #[test]
    fn committed_records_must_not_be_reread() {
        let reason = reread_count(&[("a", FIRST_MEMBER_LOG), ("b", "assigned 0; read 0 3 10")])
            .expect_err("rereading below committed offset 4 should fail");
        assert!(reason.contains("began at 3"), "{reason}");
    }

    #[test]
    fn skipped_record_is_detected() {
        let reason = reread_count(&[("a", FIRST_MEMBER_LOG), ("b", "assigned 0; read 0 7 10")])
            .expect_err("skipping offset 6 should fail");
        assert!(reason.contains("records 6 to 7"), "{reason}");
        assert!(
            reread_count(&[("a", FIRST_MEMBER_LOG)])
                .is_err_and(|reason| reason.contains("up to 6 of 10"))
        );
        assert!(
            reread_count(&[("a", "assigned 0; read 0 0 3; read 0 4 10")])
                .is_err_and(|reason| reason.contains("resumes at 4"))
        );
        assert!(
            reread_count(&[("a", "read 0 0 10")])
                .is_err_and(|reason| reason.contains("not been assigned"))
        );
    }
}
