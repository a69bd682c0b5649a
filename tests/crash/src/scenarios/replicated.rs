//! Injects a series of faults into a three-node cluster while producers keep their pipelines full, and validates the
//! result with the history checker.
//!
//! The load continues while a node is down and while it recovers. After each fault, the replicas must be identical, and
//! the whole log is read.

use crate::Options;
use crate::cluster::{Blow, Cluster, Own, POWER_CUTS};
use crate::load::{At, Cast, Load, TOPIC, read_log};
use crate::rng::Rng;
use crate::volume::Cut::JournalLost;
use conformance::fault::{ErrorContext, Fault, ensure};
use conformance::network::Cut;
use conformance::process::{CLIENT_DEADLINE, now, until};
use conformance::rig::ScenarioContext;
use history_checker::{Verdict, check_cluster};
use std::cell::RefCell;

/// The number of faults per cluster. With more, its log would only take longer to read.
const BLOWS_OF_A_LIFE: usize = 6;
/// The number of records to acknowledge before the next step: a minimum, and a maximum random addition.
const RECORDS: (u64, u64) = (200, 2_000);
const LINKS: [Blow; 4] = [Blow::Cut(Cut::Whole), Blow::Cut(Cut::Deaf), Blow::Cut(Cut::Mute), Blow::Pause];

/// Kills nodes. Checks I1, I5, I6 and I12.
pub(super) fn kills(scene: &ScenarioContext<'_>, options: &Options) -> Result<(), Fault> {
    storm(scene, options, Own::Process, &[Blow::Kill], 2)
}

/// Restarts nodes cleanly. Checks I1, I5, I6 and I12. With `--older`, three restarts upgrade the nodes and three more
/// downgrade them.
pub(super) fn restarts(scene: &ScenarioContext<'_>, options: &Options) -> Result<(), Fault> {
    storm(scene, options, Own::Process, &[Blow::Stop], if options.older.is_some() { 6 } else { 3 })
}

/// Partitions and pauses nodes, which creates stale leaders. Checks I1 and I6.
pub(super) fn cuts(scene: &ScenarioContext<'_>, options: &Options) -> Result<(), Fault> {
    storm(scene, options, Own::Machine, &LINKS, 1)
}

/// Cuts the power, which loses records that are not on disk. Checks I1 and I10.
pub(super) fn power_cuts(scene: &ScenarioContext<'_>, options: &Options) -> Result<(), Fault> {
    storm(scene, options, Own::Volume, &POWER_CUTS, 2)
}

/// Fails disks, starting with the leader's. Checks I1 and I10.
pub(super) fn disk_failures(scene: &ScenarioContext<'_>, options: &Options) -> Result<(), Fault> {
    storm(scene, options, Own::Volume, &[Blow::DiskFailure], 2)
}

/// Negative control: with Kafka's durability, acks=all is acknowledged from the page cache, so the checker must find
/// lost records after a full outage.
pub(super) fn in_memory(scene: &ScenarioContext<'_>, options: &Options) -> Result<(), Fault> {
    let mut life = Life::begin(Cluster::start(scene, Own::Volume)?, "pagecache", options.seed)?;
    let verdict = life.strike(1, Blow::Outage(JournalLost))?;
    scene.figure(&format!("{} of {} acked records lost", verdict.lost, verdict.acked_all));
    ensure(verdict.lost > 0, || "an outage took nothing that was in memory only".to_owned())
}

/// Injects `blows` in turn, as many times as the options specify, or else `usual` times.
fn storm(scene: &ScenarioContext<'_>, options: &Options, own: Own, blows: &[Blow], usual: u32) -> Result<(), Fault> {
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

/// One cluster, from its creation to its shutdown.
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

    /// Injects the faults and returns the number of acknowledged records. Faults whose index has the given `parity`
    /// target the leader, so that each kind hits it in some cluster.
    fn run(mut self, blows: &[Blow], parity: i32) -> Result<u64, Fault> {
        for (turn, blow) in (0..).zip(blows) {
            // Restarts rotate through the nodes.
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

    /// Reads the whole log while the load is idle, and checks the history so far.
    fn look(&mut self) -> Result<Verdict, Fault> {
        // Until the logs match, a recovered node may still act as leader.
        self.cluster.await_equal_logs(TOPIC, 0)?;
        // The leader may change during the read.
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
