//! Exactly-once processing with real processes: a transactional consume-transform-produce application on three nodes.
//! Any of the four processes is killed repeatedly, or nodes are partitioned, suspended or lose power.
//!
//! The application is a separate program with an unmodified client (`tests/conformance/peers/go/mover/main.go`). It
//! writes each number that it reads to the same partition of another topic, and transfers money between accounts for
//! it. At the end, the output must equal the input, each record once and in order. Throughout, a `read_committed`
//! consumer must never see money missing, and the history checker must find no aborted read or torn transaction.

use crate::Options;
use crate::cluster::{Blow, Cluster, Own, POWER_CUTS, Reader};
use crate::rng::Rng;
use crate::wire::messages;
use conformance::fault::{ErrorContext, Fault, ensure};
use conformance::network::Cut;
use conformance::peers;
use conformance::process::{CLIENT_DEADLINE, Running, now, run, until};
use conformance::rig::ScenarioContext;
use history_checker::{Kind, ObservedTxnOutcome, Transaction, TransactionHistory, Visible, check_transactions};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

/// The default number of kills.
const KILLS: u32 = 3;
/// The number of records sent per kill: a few dozen transactions.
const ROUND: u64 = 300;
const PARTITIONS: i32 = 3;
/// The application's group ID and transactional ID.
const APPLICATION: &str = "mover";
/// The number of consecutive times that the application may exit without writing anything. It exits when its client
/// reports a possibly fatal error, and is restarted like a service.
const GIVEN_UP_MAX: u32 = 10;

/// The processes that are killed in turn.
#[derive(Clone, Copy, Debug)]
enum Victim {
    TransactionCoordinator,
    Application,
    Leader,
    GroupCoordinator,
}

const VICTIMS: [Victim; 4] =
    [Victim::TransactionCoordinator, Victim::Application, Victim::Leader, Victim::GroupCoordinator];

/// The faults for nodes with their own network namespace, in turn. Eventually each kind hits each victim.
const BLOWS: [Blow; 5] = [Blow::Cut(Cut::Whole), Blow::Cut(Cut::Deaf), Blow::Pause, Blow::Cut(Cut::Mute), Blow::Kill];
/// The nodes that those faults target.
const AWAY: [Victim; 3] = [Victim::Leader, Victim::TransactionCoordinator, Victim::GroupCoordinator];
/// The default number of such faults. A client may take a minute to time out on an unresponsive node.
const CUTS: u32 = 1;

/// Checks exactly-once processing (I13) while processes are killed.
pub(super) fn whatever_is_killed(scene: &ScenarioContext<'_>, options: &Options) -> Result<(), Fault> {
    let kills = options.kills.unwrap_or(KILLS);
    let blows: Vec<(Victim, Blow)> =
        VICTIMS.into_iter().cycle().take(kills as usize).map(|victim| (victim, Blow::Kill)).collect();
    play_once(scene, &blows, Own::Process, options.seed)
}

/// Checks exactly-once processing (I13) under network partitions and pauses.
pub(super) fn whoever_is_cut_off(scene: &ScenarioContext<'_>, options: &Options) -> Result<(), Fault> {
    let count = options.kills.unwrap_or(CUTS);
    let blows: Vec<(Victim, Blow)> =
        AWAY.into_iter().cycle().zip(BLOWS.into_iter().cycle()).take(count as usize).collect();
    play_once(scene, &blows, Own::Machine, options.seed)
}

/// Checks that committed records are durable on enough replicas to survive power losses (I2).
pub(super) fn whoever_loses_power(scene: &ScenarioContext<'_>, options: &Options) -> Result<(), Fault> {
    let blows: Vec<(Victim, Blow)> = AWAY
        .into_iter()
        .cycle()
        .zip(POWER_CUTS.into_iter().cycle())
        .take(options.kills.unwrap_or(KILLS) as usize)
        .collect();
    play_once(scene, &blows, Own::Volume, options.seed)
}

fn play_once(scene: &ScenarioContext<'_>, blows: &[(Victim, Blow)], own: Own, seed: u64) -> Result<(), Fault> {
    let (figures, history) = play(scene, "once", blows, own, seed, false)?;
    let anomalies: Vec<String> = check_transactions(&history).anomalies.iter().map(ToString::to_string).collect();
    ensure(anomalies.is_empty(), || anomalies.join("; "))?;
    scene.figure(&format!("{figures}; {} transactions checked; seed {seed}", history.transactions.len()));
    Ok(())
}

fn expect(history: &TransactionHistory, kind: Kind) -> Result<(), Fault> {
    let verdict = check_transactions(history);
    ensure(verdict.has(kind), || format!("the checker reports {:?} instead of {kind:?}", verdict.anomalies))
}

/// Negative control: an application that commits offsets outside its transactions writes duplicates. Removing one
/// record of a committed transaction from that history must show a torn transaction.
pub(super) fn offsets_apart(scene: &ScenarioContext<'_>, options: &Options) -> Result<(), Fault> {
    let (_, mut history) =
        play(scene, "apart", &[(Victim::Application, Blow::Kill)], Own::Process, options.seed, false)?;
    expect(&history, Kind::Duplicate)?;
    history.outputs.get_mut("accounts-0").and_then(Vec::pop);
    expect(&history, Kind::Torn)
}

/// A consumer that ignores the aborted transactions of a Fetch response receives aborted records.
pub(super) fn aborts_ignored(scene: &ScenarioContext<'_>, options: &Options) -> Result<(), Fault> {
    let (_, history) = play(scene, "once", &[(Victim::Application, Blow::Kill)], Own::Process, options.seed, true)?;
    expect(&history, Kind::AbortedRead)
}

/// Executes a complete run, and returns its statistics and history.
fn play(
    scene: &ScenarioContext<'_>,
    offsets: &str,
    blows: &[(Victim, Blow)],
    own: Own,
    seed: u64,
    ignores_aborts: bool,
) -> Result<(String, TransactionHistory), Fault> {
    let started = now();
    let mut play = ExactlyOnceRun::begin(scene, offsets, own)?;
    let (mut rng, mut sent, mut longest) = (Rng::new(seed), 0, (Duration::ZERO, String::new()));
    for (victim, blow) in blows {
        let node = play.find(*victim).during(format!("{victim:?}"))?;
        play.mover(&["fill", &sent.to_string(), &(sent + ROUND).to_string()])?;
        play.await_written(sent + 1 + rng.below(ROUND - 1))?;
        let struck = now();
        play.strike(node, *blow).during(format!("{victim:?}, {blow:?}"))?;
        if matches!(blow, Blow::Outage(_)) {
            play.cluster.revive().during("after an outage")?;
        }
        play.await_written(sent + ROUND).during(format!("after {victim:?}, {blow:?}"))?;
        longest = longest.max((now() - struck, format!("{victim:?}, {blow:?}")));
        sent += ROUND;
    }
    play.cluster.revive()?;
    let history = play.end(sent, ignores_aborts)?;
    let partitions = (0..PARTITIONS).flat_map(|index| [("in", index), ("out", index)]).chain([("accounts", 0)]);
    let equal: usize =
        partitions.map(|(topic, index)| play.cluster.await_equal_logs(topic, index)).sum::<Result<_, _>>()?;
    let figures = format!(
        "{} blows, {sent} records written once; {equal} bytes alike on all replicas; {} committed reads of the accounts, \
         none with money missing; {} records of aborted transactions; the application gave up {} times; {} s, slowest \
         round {} ms, after {}",
        blows.len(),
        play.counts,
        play.accounts.aborted + play.written.iter().map(|reader| reader.aborted).sum::<usize>(),
        play.given_up,
        (now() - started).as_secs(),
        longest.0.as_millis(),
        longest.1,
    );
    play.cluster.stop()?;
    Ok((figures, history))
}

struct ExactlyOnceRun<'a> {
    scene: &'a ScenarioContext<'a>,
    cluster: Cluster<'a>,
    program: PathBuf,
    /// How the application commits its consumed offsets.
    offsets: &'a str,
    application: Option<Running>,
    /// The number of times that the application has exited on its own. The next field counts those since its last
    /// write.
    given_up: u32,
    in_vain: u32,
    written: Vec<Reader>,
    accounts: Reader,
    /// The amount of money missing from the accounts.
    missing: i64,
    /// The number of account changes included in `missing`.
    counted: usize,
    counts: u64,
}

impl<'a> ExactlyOnceRun<'a> {
    fn begin(scene: &'a ScenarioContext<'a>, offsets: &'a str, own: Own) -> Result<ExactlyOnceRun<'a>, Fault> {
        let program = peers::go("mover")?;
        let play = ExactlyOnceRun {
            scene,
            cluster: Cluster::start(scene, own)?,
            program,
            offsets,
            application: None,
            given_up: 0,
            in_vain: 0,
            written: readers("out"),
            accounts: Reader::new("accounts", 0),
            missing: 0,
            counted: 0,
            counts: 0,
        };
        play.mover(&["make"])?;
        Ok(play)
    }

    fn command(&self, words: &[&str]) -> Command {
        let mut command = Command::new(&self.program);
        command.arg(self.cluster.bootstrap()).args(words);
        command
    }

    /// Runs another subcommand of the application's program to completion.
    fn mover(&self, words: &[&str]) -> Result<(), Fault> {
        run(&mut self.command(words), CLIENT_DEADLINE).map(drop)
    }

    /// Polls until `count` records have been written.
    fn await_written(&mut self, count: u64) -> Result<(), Fault> {
        let until_then = until(CLIENT_DEADLINE, String::new, || {
            self.look()?;
            Ok((self.written() >= count).then_some(()))
        });
        until_then.during(format!("{} records of {count} are written", self.written()))
    }

    fn written(&self) -> u64 {
        self.written.iter().map(|reader| reader.values.len() as u64).sum()
    }

    /// Reads new records, checks the account total, and restarts the application if it is not running.
    fn look(&mut self) -> Result<(), Fault> {
        if self.application.as_ref().is_some_and(Running::has_ended) {
            self.given_up += 1;
            self.in_vain += 1;
            let said = self.application.take().map(|ended| ended.said()).unwrap_or_default();
            ensure(self.in_vain <= GIVEN_UP_MAX, || format!("the application gives up again and again: {said}"))?;
        }
        if self.application.is_none() {
            let log = self.scene.path("application.log");
            let mut command = self.command(&["move", self.offsets]);
            self.application = Some(Running::start(command.arg(self.scene.path("transactions")), &log)?);
        }
        let written = self.written();
        for reader in &mut self.written {
            reader.read(&self.cluster)?;
        }
        if self.written() > written {
            self.in_vain = 0;
        }
        if self.accounts.read(&self.cluster)? {
            self.counts += 1;
            self.missing +=
                missing(&self.accounts.values[std::mem::replace(&mut self.counted, self.accounts.values.len())..])?;
            ensure(self.missing == 0, || format!("{} of the money is on no account", self.missing))?;
        }
        Ok(())
    }

    /// Returns the node to inject a fault into, or `None` for the application. A failed node stays down until the next
    /// node is targeted, so the application is also killed while a node is down.
    fn find(&mut self, victim: Victim) -> Result<Option<i32>, Fault> {
        let coordinator = match victim {
            Victim::Application => return Ok(None),
            Victim::Leader => None,
            Victim::TransactionCoordinator => Some(messages::find_transaction_coordinator(APPLICATION)),
            Victim::GroupCoordinator => Some(messages::find_coordinator(APPLICATION)),
        };
        self.cluster.revive()?;
        match coordinator {
            Some(request) => self.cluster.coordinator(&request).map(Some),
            None => self.cluster.leader("accounts", 0).map(Some),
        }
    }

    /// Injects a fault into a node, or kills the application.
    fn strike(&mut self, node: Option<i32>, blow: Blow) -> Result<(), Fault> {
        let Some(node) = node else { return self.application.take().map_or(Ok(()), Running::kill) };
        self.written.iter_mut().chain([&mut self.accounts]).for_each(Reader::hang_up);
        self.cluster.strike(node, blow)
    }

    /// Stops the application, rereads everything, and returns the history.
    fn end(&mut self, sent: u64, ignores_aborts: bool) -> Result<TransactionHistory, Fault> {
        if let Some(application) = self.application.take() {
            let status = application.terminate(CLIENT_DEADLINE)?;
            ensure(status.success(), || format!("SIGTERM ended the application with {status}"))?;
        }
        let log = std::fs::read_to_string(self.scene.path("transactions")).during("the application's transactions")?;
        let mut history = TransactionHistory { transactions: transactions(&log), ..TransactionHistory::default() };
        for (partition, mut input) in readers("in").into_iter().enumerate() {
            input.read_all(&self.cluster, 0)?;
            history.inputs.insert(format!("out-{partition}"), input.values);
        }
        let count: usize = history.inputs.values().map(Vec::len).sum();
        ensure(count as u64 == sent, || format!("{count} records are in the input, {sent} were sent"))?;
        let outputs = (0..).zip(&self.written).map(|(partition, seen)| ("out", partition, seen));
        for (topic, partition, seen) in outputs.chain([("accounts", 0, &self.accounts)]) {
            let mut reader = Reader::new(topic, partition);
            reader.ignores_aborts = ignores_aborts;
            // Each input record causes two account changes.
            reader.read_all(&self.cluster, if topic == "out" { seen.keys.len() } else { 2 * count })?;
            let is_stable =
                ignores_aborts || reader.keys.starts_with(&seen.keys) && reader.values.starts_with(&seen.values);
            ensure(is_stable, || format!("records of {topic}-{partition} changed after they were read as committed"))?;
            let visible = reader.keys.into_iter().zip(reader.values);
            let visible = visible.map(|(transaction, value)| Visible { transaction, value });
            history.outputs.insert(format!("{topic}-{partition}"), visible.collect());
        }
        Ok(history)
    }
}

/// Parses the application's log: `ID RECORDS` when a transaction begins, `ID OUTCOME` when it has ended.
fn transactions(log: &str) -> BTreeMap<String, Transaction> {
    let mut all = BTreeMap::new();
    for (id, word) in log.lines().filter_map(|line| line.split_once(' ')) {
        let begun = Transaction { records: word.parse().unwrap_or(0), ending: ObservedTxnOutcome::Unknown };
        all.entry(id.to_owned()).or_insert(begun).ending = match word {
            "committed" => ObservedTxnOutcome::Committed,
            "aborted" => ObservedTxnOutcome::Aborted,
            _ => ObservedTxnOutcome::Unknown,
        };
    }
    all
}

fn readers(topic: &'static str) -> Vec<Reader> {
    (0..PARTITIONS).map(|partition| Reader::new(topic, partition)).collect()
}

/// Returns the amount of money missing after these changes, each of the form `ACCOUNT AMOUNT`.
fn missing(changes: &[String]) -> Result<i64, Fault> {
    let amount = |change: &String| change.split_once(' ').and_then(|(_, amount)| amount.parse::<i64>().ok());
    let amounts: Option<Vec<i64>> = changes.iter().map(amount).collect();
    let amounts = amounts.ok_or_else(|| Fault::Failed("the accounts hold something else than changes".to_owned()))?;
    Ok(-amounts.iter().sum::<i64>())
}

#[cfg(test)]
mod tests {
    use super::missing;

    fn texts(texts: &[&str]) -> Vec<String> {
        texts.iter().map(|text| (*text).to_owned()).collect()
    }

    #[test]
    fn partial_transfer_is_detected() {
        assert_eq!(missing(&texts(&["1 -20", "2 20", "3 -5"])).expect("changes"), 5);
        assert_eq!(missing(&texts(&["1 -20", "2 20"])).expect("changes"), 0);
        assert!(missing(&texts(&["twenty"])).is_err());
    }
}
