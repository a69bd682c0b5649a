//! Blow after blow on three nodes whose producers have their pipelines full, judged by the history checker.
//!
//! The load goes on while a node is away and while it comes back. After each blow the replicas have to be alike, and
//! the whole log is read.

use crate::Options;
use crate::cluster::{Blow, Cluster, Own, POWER_CUTS};
use crate::load::{At, Cast, Load, TOPIC, read_log};
use crate::rng::Rng;
use crate::volume::Cut::JournalLost;
use conformance::fault::{During, Fault, ensure};
use conformance::network::Cut;
use conformance::process::{CLIENT_DEADLINE, now, until};
use conformance::rig::Scene;
use history_checker::{Verdict, check_cluster};
use std::cell::RefCell;

/// Blows to one cluster. After more of them its log would only take longer to read.
const BLOWS_OF_A_LIFE: usize = 6;
/// Records that are acked before the rig goes on: at least the first number, and up to the second more.
const RECORDS: (u64, u64) = (200, 2_000);
const LINKS: [Blow; 4] = [Blow::Cut(Cut::Whole), Blow::Cut(Cut::Deaf), Blow::Cut(Cut::Mute), Blow::Pause];

/// I1, I5, I6, I12.
pub(super) fn kills(scene: &Scene<'_>, options: &Options) -> Result<(), Fault> {
    storm(scene, options, Own::Process, &[Blow::Kill], 2)
}

/// I1, I5, I6, I12. With `--older` also R48: three restarts upgrade the nodes, and three more take them back.
pub(super) fn restarts(scene: &Scene<'_>, options: &Options) -> Result<(), Fault> {
    storm(scene, options, Own::Process, &[Blow::Stop], if options.older.is_some() { 6 } else { 3 })
}

/// I1, I6, R05.
pub(super) fn cuts(scene: &Scene<'_>, options: &Options) -> Result<(), Fault> {
    storm(scene, options, Own::Machine, &LINKS, 1)
}

/// I1, I10, R12.
pub(super) fn power_cuts(scene: &Scene<'_>, options: &Options) -> Result<(), Fault> {
    storm(scene, options, Own::Volume, &POWER_CUTS, 2)
}

/// I1, I10. The first disk to fail is the leader's.
pub(super) fn disk_failures(scene: &Scene<'_>, options: &Options) -> Result<(), Fault> {
    storm(scene, options, Own::Volume, &[Blow::DiskFailure], 2)
}

/// Under Kafka's rule acks=all is answered from memory. The checker must miss records after an outage then.
pub(super) fn in_memory(scene: &Scene<'_>, options: &Options) -> Result<(), Fault> {
    let mut life = Life::begin(Cluster::start(scene, Own::Volume)?, "pagecache", options.seed)?;
    let verdict = life.strike(1, Blow::Outage(JournalLost))?;
    scene.figure(&format!("{} of {} acked records lost", verdict.lost, verdict.acked_all));
    ensure(verdict.lost > 0, || "an outage took nothing that was in memory only".to_owned())
}

/// Deals `blows` in turn: as many as the options say, or else `usual`.
fn storm(scene: &Scene<'_>, options: &Options, own: Own, blows: &[Blow], usual: u32) -> Result<(), Fault> {
    let blows: Vec<Blow> = blows.iter().copied().cycle().take(options.kills.unwrap_or(usual) as usize).collect();
    let (started, mut rng, mut acked) = (now(), Rng::new(options.seed), 0);
    for (number, blows) in (0..).zip(blows.chunks(BLOWS_OF_A_LIFE)) {
        let older = options.older.as_deref().filter(|_| blows.contains(&Blow::Stop));
        acked += Life::begin(Cluster::start_as(scene, own, older)?, "fsync", rng.next())?.run(blows, number % 2)?;
    }
    let (count, seconds, seed) = (blows.len(), (now() - started).as_secs(), options.seed);
    scene
        .figure(&format!("{count} blows, {acked} records acked, no anomaly, replicas alike; {seconds} s; seed {seed}"));
    Ok(())
}

/// A cluster from its making to its stop.
struct Life<'a> {
    cluster: Cluster<'a>,
    load: Load,
    rng: Rng,
}

impl<'a> Life<'a> {
    fn begin(cluster: Cluster<'a>, durability: &str, seed: u64) -> Result<Life<'a>, Fault> {
        let cast = Cast { partitions: 1, replicas: 3, plain: 0, groups: 0, topics: false, width: 1, ..Cast::default() };
        let load = Load::start(cast, seed)?;
        load.create_topic(&cluster.address(1), &[("retention.ms", "-1"), ("durability", durability)])?;
        let mut life = Life { cluster, load, rng: Rng::new(seed) };
        life.look()?;
        Ok(life)
    }

    /// Returns how many records were acked. The blows whose turns have `parity` are aimed at the leader, so that each
    /// kind of blow meets it in one life or another.
    fn run(mut self, blows: &[Blow], parity: i32) -> Result<u64, Fault> {
        for (turn, blow) in (0..).zip(blows) {
            // Restarts go round.
            let is_aimed = turn % 2 == parity && *blow != Blow::Stop;
            let node = if is_aimed { self.cluster.leader(TOPIC, 0)? } else { 1 + turn % 3 };
            let struck = self.strike(node, *blow).and_then(|verdict| is_sound(&verdict));
            struck.during(format!("{blow:?} of node {node}"))?;
        }
        self.load.open(&self.cluster.bootstrap());
        self.load.drain()?;
        let verdict = self.look()?;
        is_sound(&verdict)?;
        self.cluster.stop()?;
        Ok(verdict.acked_all)
    }

    fn strike(&mut self, node: i32, blow: Blow) -> Result<Verdict, Fault> {
        self.load.open(&self.cluster.bootstrap());
        self.await_acks()?;
        self.cluster.strike(node, blow)?;
        if !matches!(blow, Blow::Outage(_)) {
            self.await_acks().during("while the node is away")?;
            self.cluster.revive()?;
            self.await_acks().during("after the node is back")?;
        }
        self.load.close()?;
        self.cluster.revive()?;
        self.look()
    }

    fn await_acks(&mut self) -> Result<(), Fault> {
        self.load.await_acks(RECORDS.0 + self.rng.below(RECORDS.1), CLIENT_DEADLINE)
    }

    /// Reads the whole log while the load rests, and judges the history so far.
    fn look(&mut self) -> Result<Verdict, Fault> {
        // Until then a node that was away may take itself for the leader.
        self.cluster.await_equal_logs(TOPIC, 0)?;
        // The leader may change while it is read.
        let last_fault = RefCell::new(None);
        let read = || {
            let leader = self.cluster.address(self.cluster.leader(TOPIC, 0)?);
            Ok(read_log(&mut self.load, &leader, At::Start).map_err(|fault| last_fault.replace(Some(fault))).ok())
        };
        until(CLIENT_DEADLINE, || format!("the log cannot be read: {:?}", last_fault.borrow()), read)?;
        Ok(check_cluster(self.load.history()))
    }
}

fn is_sound(verdict: &Verdict) -> Result<(), Fault> {
    let anomalies: Vec<String> = verdict.anomalies.iter().map(ToString::to_string).collect();
    ensure(anomalies.is_empty(), || anomalies.join("\n    "))
}
