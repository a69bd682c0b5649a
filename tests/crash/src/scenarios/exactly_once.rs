//! Tests exactly-once processing with real processes: a transactional consume-transform-produce application runs
//! against three nodes. The application and the nodes are killed repeatedly, or the nodes are partitioned, suspended or
//! powered off, or they are upgraded and rolled back.
//! The application is a separate program with an unmodified client (`tests/conformance/peers/go/mover/main.go`). For
//! each number that it reads, it writes the number to the same partition of another topic and records a money transfer
//! between two accounts. At the end, the output must equal the input, with each record once and in order. Throughout
//! the run, a `read_committed` consumer must never see half of a transfer, and the history checker must find no aborted
//! read or partially visible transaction.

use crate::Options;
use crate::cluster::{
    Cluster, NodeFault, NodeIsolation, POWER_LOSSES, ReadCommittedConsumer, UPGRADE_AND_ROLLBACK,
};
use crate::rng::Rng;
use crate::wire::messages;
use conformance::error::{ErrorContext, TestError, ensure};
use conformance::external_tools;
use conformance::harness::ScenarioContext;
use conformance::network::NetworkPartitionDirection;
use conformance::process::{CLIENT_DEADLINE, ChildProcess, now, poll_until, run};
use history_checker::{
    AnomalyKind, ObservedTxnOutcome, Transaction, TransactionHistory, VisibleRecord,
    check_transactions,
};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// The default number of kills.
const DEFAULT_KILL_COUNT: u32 = 3;
/// The number of input records sent for each kill. Processing them takes a few dozen transactions.
const RECORDS_PER_KILL: u64 = 300;
const PARTITION_COUNT: i32 = 3;
/// The application's group ID and transactional ID.
const APPLICATION_ID: &str = "mover";
/// How many consecutive times the application may exit without having written a record. The application exits whenever
/// its Kafka client reports a possibly fatal error, and the test restarts it, as a service manager would.
const MAX_EXITS_WITHOUT_PROGRESS: u32 = 10;

/// The process that a fault targets. A run cycles through these.
#[derive(Clone, Copy, Debug)]
enum FaultTarget {
    TransactionCoordinator,
    Application,
    Leader,
    GroupCoordinator,
    Node(i32),
}

const KILL_TARGETS: [FaultTarget; 4] = [
    FaultTarget::TransactionCoordinator,
    FaultTarget::Application,
    FaultTarget::Leader,
    FaultTarget::GroupCoordinator,
];

/// The faults that are injected in turn when each node has its own network namespace. In a long enough run, each kind
/// of fault hits each of [`NETWORK_FAULT_TARGETS`].
const NETWORK_FAULTS: [NodeFault; 5] = [
    NodeFault::Isolate(NetworkPartitionDirection::Both),
    NodeFault::Isolate(NetworkPartitionDirection::Inbound),
    NodeFault::Pause,
    NodeFault::Isolate(NetworkPartitionDirection::Outbound),
    NodeFault::Kill,
];
/// The nodes that [`NETWORK_FAULTS`] are injected into, in turn.
const NETWORK_FAULT_TARGETS: [FaultTarget; 3] = [
    FaultTarget::Leader,
    FaultTarget::TransactionCoordinator,
    FaultTarget::GroupCoordinator,
];
/// The default number of network partitions and pauses per run. It is low because a client may take a minute to time
/// out on an unresponsive node.
const DEFAULT_NETWORK_FAULT_COUNT: u32 = 1;

/// Checks exactly-once processing (I13) while processes are killed.
pub(super) fn survives_kills(
    context: &ScenarioContext<'_>,
    options: &Options,
) -> Result<(), TestError> {
    let kills = options.kill_count.unwrap_or(DEFAULT_KILL_COUNT);
    let faults: Vec<(FaultTarget, NodeFault)> = KILL_TARGETS
        .into_iter()
        .cycle()
        .take(kills as usize)
        .map(|victim| (victim, NodeFault::Kill))
        .collect();
    let cluster = Cluster::start(context, NodeIsolation::Process)?;
    run_and_check(context, &faults, cluster, options.seed)
}

/// Checks exactly-once processing (I13) under network partitions and pauses.
pub(super) fn survives_network_partitions(
    context: &ScenarioContext<'_>,
    options: &Options,
) -> Result<(), TestError> {
    let count = options.kill_count.unwrap_or(DEFAULT_NETWORK_FAULT_COUNT);
    let faults: Vec<(FaultTarget, NodeFault)> = NETWORK_FAULT_TARGETS
        .into_iter()
        .cycle()
        .zip(NETWORK_FAULTS.into_iter().cycle())
        .take(count as usize)
        .collect();
    let cluster = Cluster::start(context, NodeIsolation::NetworkNamespace)?;
    run_and_check(context, &faults, cluster, options.seed)
}

/// Checks that committed records are durable on enough replicas to survive power losses (I2).
pub(super) fn survives_power_losses(
    context: &ScenarioContext<'_>,
    options: &Options,
) -> Result<(), TestError> {
    let faults: Vec<(FaultTarget, NodeFault)> = NETWORK_FAULT_TARGETS
        .into_iter()
        .cycle()
        .zip(POWER_LOSSES.into_iter().cycle())
        .take(options.kill_count.unwrap_or(DEFAULT_KILL_COUNT) as usize)
        .collect();
    let cluster = Cluster::start(context, NodeIsolation::Volume)?;
    run_and_check(context, &faults, cluster, options.seed)
}

/// Checks exactly-once processing (I13) during a rolling upgrade from `older` and its rollback.
pub(super) fn survives_upgrade(
    context: &ScenarioContext<'_>,
    older: &Path,
    seed: u64,
) -> Result<(), TestError> {
    let mut faults = Vec::new();
    for node in UPGRADE_AND_ROLLBACK {
        faults.push((FaultTarget::Node(node), NodeFault::Terminate));
        // A running application has its position in memory. Only its successor depends on the committed offsets.
        faults.push((FaultTarget::Application, NodeFault::Kill));
    }

    let cluster = Cluster::start_with_version(context, NodeIsolation::Process, Some(older))?;
    run_and_check(context, &faults, cluster, seed)
}

fn run_and_check(
    context: &ScenarioContext<'_>,
    faults: &[(FaultTarget, NodeFault)],
    cluster: Cluster<'_>,
    seed: u64,
) -> Result<(), TestError> {
    let (stats, history) = run_with_faults(context, "once", faults, cluster, seed, false)?;
    let anomalies: Vec<String> = check_transactions(&history)
        .anomalies
        .iter()
        .map(ToString::to_string)
        .collect();
    ensure(anomalies.is_empty(), || anomalies.join("; "))?;
    context.report_measurement(&format!(
        "{stats}; {} transactions checked; seed {seed}",
        history.transactions.len()
    ));
    Ok(())
}

fn expect_anomaly(history: &TransactionHistory, kind: AnomalyKind) -> Result<(), TestError> {
    let result = check_transactions(history);
    ensure(result.has_anomaly(kind), || {
        format!(
            "the checker reports {:?} instead of {kind:?}",
            result.anomalies
        )
    })
}

/// Checks that the history checker detects violations of exactly-once processing. If the application commits its
/// offsets outside its transactions, the checker must find duplicates. The test then removes one record of a committed
/// transaction from the history, and the checker must report a partial transaction.
pub(super) fn detects_non_transactional_commits(
    context: &ScenarioContext<'_>,
    options: &Options,
) -> Result<(), TestError> {
    let (_, mut history) = run_with_faults(
        context,
        "apart",
        &[(FaultTarget::Application, NodeFault::Kill)],
        Cluster::start(context, NodeIsolation::Process)?,
        options.seed,
        false,
    )?;
    expect_anomaly(&history, AnomalyKind::Duplicate)?;
    history
        .output_records
        .get_mut("accounts-0")
        .and_then(Vec::pop);
    expect_anomaly(&history, AnomalyKind::PartialTransaction)
}

/// Checks that the history checker detects reads of aborted records. To cause such reads, the consumer ignores the list
/// of aborted transactions in Fetch responses.
pub(super) fn detects_aborted_reads(
    context: &ScenarioContext<'_>,
    options: &Options,
) -> Result<(), TestError> {
    let (_, history) = run_with_faults(
        context,
        "once",
        &[(FaultTarget::Application, NodeFault::Kill)],
        Cluster::start(context, NodeIsolation::Process)?,
        options.seed,
        true,
    )?;
    expect_anomaly(&history, AnomalyKind::AbortedRead)
}

/// Executes a complete run, and returns its statistics and history.
fn run_with_faults(
    context: &ScenarioContext<'_>,
    offsets: &str,
    faults: &[(FaultTarget, NodeFault)],
    cluster: Cluster<'_>,
    seed: u64,
    ignores_aborts: bool,
) -> Result<(String, TransactionHistory), TestError> {
    let started = now();
    let mut play = ExactlyOnceRun::start(context, offsets, cluster)?;
    let (mut rng, mut sent, mut longest) = (Rng::new(seed), 0, (Duration::ZERO, String::new()));
    for (victim, fault) in faults {
        let node = play
            .find_target_node(*victim)
            .context(format!("{victim:?}"))?;
        play.run_subcommand(&[
            "fill",
            &sent.to_string(),
            &(sent + RECORDS_PER_KILL).to_string(),
        ])?;
        play.await_written(sent + 1 + rng.below(RECORDS_PER_KILL - 1))?;
        let injected_at = now();
        play.inject_fault(node, *fault)
            .context(format!("{victim:?}, {fault:?}"))?;
        if matches!(fault, NodeFault::ClusterPowerLoss(_)) {
            play.cluster.recover_all().context("after an outage")?;
        }
        play.await_written(sent + RECORDS_PER_KILL)
            .context(format!("after {victim:?}, {fault:?}"))?;
        longest = longest.max((now() - injected_at, format!("{victim:?}, {fault:?}")));
        sent += RECORDS_PER_KILL;
    }
    play.cluster.recover_all()?;

    // The application may have finished its input before the last fault. One more record makes its successor work.
    play.run_subcommand(&["fill", &sent.to_string(), &(sent + 1).to_string()])?;
    sent += 1;
    play.await_written(sent).context("after the last fault")?;

    let history = play.finish_and_read_history(sent, ignores_aborts)?;
    let partitions = (0..PARTITION_COUNT)
        .flat_map(|index| [("in", index), ("out", index)])
        .chain([("accounts", 0)]);
    let equal: usize = partitions
        .map(|(topic, index)| play.cluster.await_equal_logs(topic, index))
        .sum::<Result<_, _>>()?;
    let stats = format!(
        "{} faults, {sent} records written exactly once; {equal} bytes identical on all replicas; {} committed reads \
         of the accounts, none with money missing; {} records in aborted transactions; the application exited {} \
         times; {} s, slowest round {} ms, after {}",
        faults.len(),
        play.balance_checks,
        play.accounts_reader.aborted
            + play
                .output_readers
                .iter()
                .map(|reader| reader.aborted)
                .sum::<usize>(),
        play.exit_count,
        (now() - started).as_secs(),
        longest.0.as_millis(),
        longest.1,
    );
    play.cluster.stop()?;
    Ok((stats, history))
}

struct ExactlyOnceRun<'a> {
    ctx: &'a ScenarioContext<'a>,
    cluster: Cluster<'a>,
    binary: PathBuf,
    /// How the application commits its consumed offsets.
    offsets: &'a str,
    application: Option<ChildProcess>,
    /// The total number of times that the application has exited without being killed. `exits_since_last_write` counts
    /// only the exits since it last wrote a record.
    exit_count: u32,
    exits_since_last_write: u32,
    output_readers: Vec<ReadCommittedConsumer>,
    accounts_reader: ReadCommittedConsumer,
    /// The amount of money that has been debited from one account but not yet credited to another, according to the
    /// records read so far. The application under test writes a debit and a credit for each transfer.
    uncredited_amount: i64,
    /// The number of account changes included in `uncredited_amount`.
    counted: usize,
    balance_checks: u64,
}

impl<'a> ExactlyOnceRun<'a> {
    fn start(
        ctx: &'a ScenarioContext<'a>,
        offsets: &'a str,
        cluster: Cluster<'a>,
    ) -> Result<ExactlyOnceRun<'a>, TestError> {
        let binary = external_tools::go_binary("mover")?;
        let play = ExactlyOnceRun {
            ctx,
            cluster,
            binary,
            offsets,
            application: None,
            exit_count: 0,
            exits_since_last_write: 0,
            output_readers: partition_readers("out"),
            accounts_reader: ReadCommittedConsumer::new("accounts", 0),
            uncredited_amount: 0,
            counted: 0,
            balance_checks: 0,
        };
        play.run_subcommand(&["make"])?;
        Ok(play)
    }

    fn build_command(&self, words: &[&str]) -> Command {
        let mut command = Command::new(&self.binary);
        command.arg(self.cluster.bootstrap_servers()).args(words);
        command
    }

    /// Runs another subcommand of the application's program to completion.
    fn run_subcommand(&self, words: &[&str]) -> Result<(), TestError> {
        run(&mut self.build_command(words), CLIENT_DEADLINE).map(drop)
    }

    /// Polls until `count` records have been written.
    fn await_written(&mut self, count: u64) -> Result<(), TestError> {
        let until_then = poll_until(CLIENT_DEADLINE, String::new, || {
            self.poll()?;
            Ok((self.output_count() >= count).then_some(()))
        });
        until_then.context(format!(
            "{} of {count} records were written",
            self.output_count()
        ))
    }

    fn output_count(&self) -> u64 {
        self.output_readers
            .iter()
            .map(|reader| reader.values.len() as u64)
            .sum()
    }

    /// Reads new records, checks the account total, and restarts the application if it is not running.
    fn poll(&mut self) -> Result<(), TestError> {
        if self
            .application
            .as_ref()
            .is_some_and(ChildProcess::has_exited)
        {
            self.exit_count += 1;
            self.exits_since_last_write += 1;
            let output = self
                .application
                .take()
                .map(|ended| ended.output_text())
                .unwrap_or_default();
            ensure(
                self.exits_since_last_write <= MAX_EXITS_WITHOUT_PROGRESS,
                || format!("the application keeps exiting without progress: {output}"),
            )?;
        }
        if self.application.is_none() {
            let log = self.ctx.path("application.log");
            let mut command = self.build_command(&["move", self.offsets]);
            self.application = Some(ChildProcess::start(
                command.arg(self.ctx.path("transactions")),
                &log,
            )?);
        }
        let written = self.output_count();
        for reader in &mut self.output_readers {
            reader.read(&self.cluster)?;
        }
        if self.output_count() > written {
            self.exits_since_last_write = 0;
        }
        if self.accounts_reader.read(&self.cluster)? {
            self.balance_checks += 1;
            self.uncredited_amount += uncredited_amount(
                &self.accounts_reader.values
                    [std::mem::replace(&mut self.counted, self.accounts_reader.values.len())..],
            )?;
            ensure(self.uncredited_amount == 0, || {
                format!(
                    "an amount of {} is missing from the accounts",
                    self.uncredited_amount
                )
            })?;
        }
        Ok(())
    }

    /// Returns the ID of the node to inject the next fault into, or `None` if `victim` is the application. Nodes that
    /// are down are only recovered before a fault that targets a node. As a result, the application is sometimes killed
    /// while a node is down.
    fn find_target_node(&mut self, victim: FaultTarget) -> Result<Option<i32>, TestError> {
        let coordinator = match victim {
            FaultTarget::Application => return Ok(None),
            FaultTarget::Node(id) => return self.cluster.recover_all().map(|()| Some(id)),
            FaultTarget::Leader => None,
            FaultTarget::TransactionCoordinator => {
                Some(messages::find_transaction_coordinator(APPLICATION_ID))
            }
            FaultTarget::GroupCoordinator => Some(messages::find_coordinator(APPLICATION_ID)),
        };
        self.cluster.recover_all()?;
        match coordinator {
            Some(request) => self.cluster.coordinator(&request).map(Some),
            None => self.cluster.leader("accounts", 0).map(Some),
        }
    }

    /// Injects a fault into a node, or kills the application.
    fn inject_fault(&mut self, node: Option<i32>, fault: NodeFault) -> Result<(), TestError> {
        let Some(node) = node else {
            return self.application.take().map_or(Ok(()), ChildProcess::kill);
        };
        self.output_readers
            .iter_mut()
            .chain([&mut self.accounts_reader])
            .for_each(ReadCommittedConsumer::disconnect);
        self.cluster.inject_fault(node, fault)
    }

    /// Stops the application, rereads everything, and returns the history.
    fn finish_and_read_history(
        &mut self,
        sent: u64,
        ignores_aborts: bool,
    ) -> Result<TransactionHistory, TestError> {
        if let Some(application) = self.application.take() {
            let status = application.terminate(CLIENT_DEADLINE)?;
            ensure(status.success(), || {
                format!("the application exited with {status} after SIGTERM")
            })?;
        }
        let log = std::fs::read_to_string(self.ctx.path("transactions"))
            .context("reading the application's transaction log")?;
        let mut history = TransactionHistory {
            transactions: parse_transaction_log(&log),
            ..TransactionHistory::default()
        };
        for (partition, mut input) in partition_readers("in").into_iter().enumerate() {
            let sent_to_partition = (partition as u64..sent).step_by(PARTITION_COUNT as usize);
            input.read_all(&self.cluster, sent_to_partition.count())?;
            history
                .expected_input_values
                .insert(format!("out-{partition}"), input.values);
        }
        let count: usize = history.expected_input_values.values().map(Vec::len).sum();
        ensure(count as u64 == sent, || {
            format!("the input has {count} records, but {sent} were sent")
        })?;
        let outputs = (0..)
            .zip(&self.output_readers)
            .map(|(partition, seen)| ("out", partition, seen));
        for (topic, partition, seen) in outputs.chain([("accounts", 0, &self.accounts_reader)]) {
            let mut reader = ReadCommittedConsumer::new(topic, partition);
            reader.ignores_aborts = ignores_aborts;
            // For each input record, the application writes two account changes: a debit and a credit.
            reader.read_all(
                &self.cluster,
                if topic == "out" {
                    seen.keys.len()
                } else {
                    2 * count
                },
            )?;
            let is_stable = ignores_aborts
                || reader.keys.starts_with(&seen.keys) && reader.values.starts_with(&seen.values);
            ensure(is_stable, || {
                format!("records of {topic}-{partition} changed after they were read as committed")
            })?;
            let visible = reader.keys.into_iter().zip(reader.values);
            let visible = visible.map(|(transaction, value)| VisibleRecord { transaction, value });
            history
                .output_records
                .insert(format!("{topic}-{partition}"), visible.collect());
        }
        Ok(history)
    }
}

/// Parses the application's log: `ID RECORDS` when a transaction begins, `ID OUTCOME` when it has ended.
fn parse_transaction_log(log: &str) -> BTreeMap<String, Transaction> {
    let mut all = BTreeMap::new();
    for (id, word) in log.lines().filter_map(|line| line.split_once(' ')) {
        let transaction = Transaction {
            records: word.parse().unwrap_or(0),
            outcome: ObservedTxnOutcome::Unknown,
        };
        all.entry(id.to_owned()).or_insert(transaction).outcome = match word {
            "committed" => ObservedTxnOutcome::Committed,
            "aborted" => ObservedTxnOutcome::Aborted,
            _ => ObservedTxnOutcome::Unknown,
        };
    }
    all
}

fn partition_readers(topic: &'static str) -> Vec<ReadCommittedConsumer> {
    (0..PARTITION_COUNT)
        .map(|partition| ReadCommittedConsumer::new(topic, partition))
        .collect()
}

/// Returns the amount of money missing after these changes, each of the form `ACCOUNT AMOUNT`.
fn uncredited_amount(changes: &[String]) -> Result<i64, TestError> {
    let amount = |change: &String| {
        change
            .split_once(' ')
            .and_then(|(_, amount)| amount.parse::<i64>().ok())
    };
    let amounts: Option<Vec<i64>> = changes.iter().map(amount).collect();
    let amounts = amounts.ok_or_else(|| {
        TestError::Failed(
            "the accounts topic has a record that is not an account change".to_owned(),
        )
    })?;
    Ok(-amounts.iter().sum::<i64>())
}

#[cfg(test)]
mod tests {
    use super::uncredited_amount;

    fn to_strings(texts: &[&str]) -> Vec<String> {
        texts.iter().map(|text| (*text).to_owned()).collect()
    }

    #[test]
    fn missing_amount_is_nonzero_when_transfer_is_only_half_visible() {
        assert_eq!(
            uncredited_amount(&to_strings(&["1 -20", "2 20", "3 -5"])).expect("changes"),
            5
        );
        assert_eq!(
            uncredited_amount(&to_strings(&["1 -20", "2 20"])).expect("changes"),
            0
        );
        assert!(uncredited_amount(&to_strings(&["twenty"])).is_err());
    }
}
