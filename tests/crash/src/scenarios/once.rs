//! Exactly once with real processes: an application reads, works and writes in transactions on three nodes. Any of the
//! four is killed, again and again, or nodes are cut off, stopped, or lose their power.
//!
//! The application is a program of its own with an unmodified client (`tests/conformance/peers/go/mover/main.go`). It
//! writes each number that it reads to the same partition of another topic, and moves money between accounts for it. At
//! the end the output is the input, each record once and in order. Meanwhile no reader of committed records may ever
//! miss any money.

use crate::Options;
use crate::cluster::{Blow, Cluster, Own, POWER_CUTS, Reader};
use crate::rng::Rng;
use crate::wire::messages;
use conformance::fault::{During, Fault, ensure, fail};
use conformance::network::Cut;
use conformance::peers;
use conformance::process::{CLIENT_DEADLINE, Running, now, run, until};
use conformance::rig::Scene;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

/// Kills of a run of the whole suite.
const KILLS: u32 = 3;
/// Records that are sent for each kill: some dozens of transactions.
const ROUND: u64 = 300;
const PARTITIONS: i32 = 3;
/// Its group and its transactional id.
const APPLICATION: &str = "mover";
/// Times that the application may give up one after the other without having written anything. It does so when its
/// client tells of an error that may be final, and is started again, as services are.
const GIVEN_UP_MAX: u32 = 10;

/// The processes that are killed, in turn.
#[derive(Clone, Copy, Debug)]
enum Victim {
    TransactionCoordinator,
    Application,
    Leader,
    GroupCoordinator,
}

const VICTIMS: [Victim; 4] =
    [Victim::TransactionCoordinator, Victim::Application, Victim::Leader, Victim::GroupCoordinator];

/// Blows to nodes on machines of their own, in turn: each kind meets each victim after a while.
const BLOWS: [Blow; 5] = [Blow::Cut(Cut::Whole), Blow::Cut(Cut::Deaf), Blow::Pause, Blow::Cut(Cut::Mute), Blow::Kill];
/// The nodes that they fall on.
const AWAY: [Victim; 3] = [Victim::Leader, Victim::TransactionCoordinator, Victim::GroupCoordinator];
/// Those of a run of the whole suite. A client may take a minute to give up a node that is silent.
const CUTS: u32 = 1;

/// R37, I13.
pub(super) fn whatever_is_killed(scene: &Scene<'_>, options: &Options) -> Result<(), Fault> {
    let kills = options.kills.unwrap_or(KILLS);
    let blows: Vec<(Victim, Blow)> =
        VICTIMS.into_iter().cycle().take(kills as usize).map(|victim| (victim, Blow::Kill)).collect();
    play_once(scene, &blows, Own::Process, options.seed)
}

/// R37, I13.
pub(super) fn whoever_is_cut_off(scene: &Scene<'_>, options: &Options) -> Result<(), Fault> {
    let count = options.kills.unwrap_or(CUTS);
    let blows: Vec<(Victim, Blow)> =
        AWAY.into_iter().cycle().zip(BLOWS.into_iter().cycle()).take(count as usize).collect();
    play_once(scene, &blows, Own::Machine, options.seed)
}

/// R12, I2.
pub(super) fn whoever_loses_power(scene: &Scene<'_>, options: &Options) -> Result<(), Fault> {
    let blows: Vec<(Victim, Blow)> = AWAY
        .into_iter()
        .cycle()
        .zip(POWER_CUTS.into_iter().cycle())
        .take(options.kills.unwrap_or(KILLS) as usize)
        .collect();
    play_once(scene, &blows, Own::Volume, options.seed)
}

fn play_once(scene: &Scene<'_>, blows: &[(Victim, Blow)], own: Own, seed: u64) -> Result<(), Fault> {
    let (figures, difference) = play(scene, "once", blows, own, seed)?;
    difference.map_or(Ok(()), fail)?;
    scene.figure(&format!("{figures}; seed {seed}"));
    Ok(())
}

/// An application that does not commit its offsets in its transactions writes again what it has written.
pub(super) fn offsets_apart(scene: &Scene<'_>, options: &Options) -> Result<(), Fault> {
    let (_, difference) = play(scene, "apart", &[(Victim::Application, Blow::Kill)], Own::Process, options.seed)?;
    let Some(difference) = difference else { return fail("records were written twice, and it was not noticed") };
    ensure(difference.contains("again"), || format!("something else was noticed: {difference}"))
}

/// Plays a whole run; what it was like, and where the output differs from the input.
fn play(
    scene: &Scene<'_>,
    offsets: &str,
    blows: &[(Victim, Blow)],
    own: Own,
    seed: u64,
) -> Result<(String, Option<String>), Fault> {
    let started = now();
    let mut play = Play::begin(scene, offsets, own)?;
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
    let difference = play.end(sent)?;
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
    Ok((figures, difference))
}

struct Play<'a> {
    scene: &'a Scene<'a>,
    cluster: Cluster<'a>,
    program: PathBuf,
    /// How the application commits what it has read.
    offsets: &'a str,
    application: Option<Running>,
    /// How often it has given up, and how often of that since it wrote something.
    given_up: u32,
    in_vain: u32,
    written: Vec<Reader>,
    accounts: Reader,
    /// The money that is on no account, and how often that was looked at.
    missing: i64,
    counts: u64,
}

impl<'a> Play<'a> {
    fn begin(scene: &'a Scene<'a>, offsets: &'a str, own: Own) -> Result<Play<'a>, Fault> {
        let program = peers::go("mover")?;
        let play = Play {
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

    /// Runs another task of the application's program to its end.
    fn mover(&self, words: &[&str]) -> Result<(), Fault> {
        run(&mut self.command(words), CLIENT_DEADLINE).map(drop)
    }

    /// Watches until so many records have been written.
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

    /// Reads what is new, counts the money, and starts the application when it does not run.
    fn look(&mut self) -> Result<(), Fault> {
        if self.application.as_ref().is_some_and(Running::has_ended) {
            self.given_up += 1;
            self.in_vain += 1;
            let said = self.application.take().map(|ended| ended.said()).unwrap_or_default();
            ensure(self.in_vain <= GIVEN_UP_MAX, || format!("the application gives up again and again: {said}"))?;
        }
        if self.application.is_none() {
            let log = self.scene.path("application.log");
            self.application = Some(Running::start(&mut self.command(&["move", self.offsets]), &log)?);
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
            self.missing += missing(&std::mem::take(&mut self.accounts.values))?;
            ensure(self.missing == 0, || format!("{} of the money is on no account", self.missing))?;
        }
        Ok(())
    }

    /// The node that is to be struck; none for the application. One that is down stays so until another one is to be
    /// struck: so the application dies without it, too.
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

    /// Strikes a node, or kills the application.
    fn strike(&mut self, node: Option<i32>, blow: Blow) -> Result<(), Fault> {
        let Some(node) = node else { return self.application.take().map_or(Ok(()), Running::kill) };
        self.written.iter_mut().chain([&mut self.accounts]).for_each(Reader::hang_up);
        self.cluster.strike(node, blow)
    }

    /// Ends the application, reads everything once more, and says where the output is not the input.
    fn end(&mut self, sent: u64) -> Result<Option<String>, Fault> {
        if let Some(application) = self.application.take() {
            let status = application.terminate(CLIENT_DEADLINE)?;
            ensure(status.success(), || format!("SIGTERM ended the application with {status}"))?;
        }
        let (mut read, mut written) = (readers("in"), readers("out"));
        read.iter_mut().try_for_each(|reader| reader.read_all(&self.cluster, 0))?;
        let mut each = written.iter_mut().zip(&self.written);
        each.try_for_each(|(reader, seen)| reader.read_all(&self.cluster, seen.values.len()))?;
        let count: usize = read.iter().map(|reader| reader.values.len()).sum();
        ensure(count as u64 == sent, || format!("{count} records are in the input, {sent} were sent"))?;
        let each = read.iter().zip(&written).zip(&self.written).zip(0..);
        let differences: Vec<String> = each
            .filter_map(|(((read, written), seen), partition)| {
                // A record that was once read as committed is there for ever.
                let until_then = &written.values[..seen.values.len().min(written.values.len())];
                let difference =
                    difference(&seen.values, until_then).or_else(|| difference(&read.values, &written.values));
                difference.map(|difference| format!("partition {partition}: {difference}"))
            })
            .collect();
        Ok((!differences.is_empty()).then(|| differences.join("; ")))
    }
}

fn readers(topic: &'static str) -> Vec<Reader> {
    (0..PARTITIONS).map(|partition| Reader::new(topic, partition)).collect()
}

/// Where `written` is not `read`.
fn difference(read: &[String], written: &[String]) -> Option<String> {
    let at = (0..read.len().max(written.len())).find(|at| read.get(*at) != written.get(*at))?;
    Some(match (read.get(at), written.get(at)) {
        (_, Some(written_here)) if written[..at].contains(written_here) => {
            format!("record {at} is {written_here} again")
        }
        (Some(expected), Some(written_here)) => format!("record {at} is {written_here} instead of {expected}"),
        (Some(expected), None) => format!("{expected} and {} more are missing", read.len() - at - 1),
        (None, written_here) => format!("{written_here:?} was never sent"),
    })
}

/// The money that these changes, `ACCOUNT AMOUNT` each, leave on no account.
fn missing(changes: &[String]) -> Result<i64, Fault> {
    let amount = |change: &String| change.split_once(' ').and_then(|(_, amount)| amount.parse::<i64>().ok());
    let amounts: Option<Vec<i64>> = changes.iter().map(amount).collect();
    let amounts = amounts.ok_or_else(|| Fault::Failed("the accounts hold something else than changes".to_owned()))?;
    Ok(-amounts.iter().sum::<i64>())
}

#[cfg(test)]
mod tests {
    use super::{difference, missing};

    fn texts(texts: &[&str]) -> Vec<String> {
        texts.iter().map(|text| (*text).to_owned()).collect()
    }

    #[test]
    fn each_way_to_differ_is_told() {
        let sent = texts(&["0", "3", "6"]);
        let said = |written: &[&str]| difference(&sent, &texts(written)).unwrap_or_default();
        assert_eq!(said(&["0", "3", "6"]), "");
        assert_eq!(said(&["0", "3", "0", "3", "6"]), "record 2 is 0 again");
        assert_eq!(said(&["0", "3", "6", "6"]), "record 3 is 6 again");
        assert_eq!(said(&["0", "6", "3"]), "record 1 is 6 instead of 3");
        assert_eq!(said(&["0"]), "3 and 1 more are missing");
    }

    #[test]
    fn half_a_transfer_is_missed() {
        assert_eq!(missing(&texts(&["1 -20", "2 20", "3 -5"])).expect("changes"), 5);
        assert_eq!(missing(&texts(&["1 -20", "2 20"])).expect("changes"), 0);
        assert!(missing(&texts(&["twenty"])).is_err());
    }
}
