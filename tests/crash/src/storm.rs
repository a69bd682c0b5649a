//! Injects a series of faults into one node under load, and checks the surviving data after each.
//!
//! The series is split into rounds of several faults on the same data. Each round ends with all batches acknowledged, a
//! clean shutdown, a full verification and one more start. This module only injects faults; the history checker
//! validates the result.

use crate::load::{At, Cast, Load, read_log};
use crate::node::{Node, Plan};
use crate::rng::Rng;
use crate::volume::{Cut, Volume};
use conformance::fault::{ErrorContext, Fault, fail};
use conformance::process::{CLIENT_DEADLINE, now};
use history_checker::{Event, Span, Verdict, check};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The number of faults per round. More would only give a longer history to check.
const BLOWS_OF_A_LIFE: u32 = 6;
/// The maximum number of file ranges written back before a power loss.
const RANGES_MAX: u64 = 12;

/// A fault injected into the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Blow {
    /// A power loss. Unless it is `stopped`, the node first sees its disk fail.
    Cut {
        /// The effect on the file system journal.
        cut: Cut,
        /// Whether to send SIGSTOP first.
        stopped: bool,
        /// Whether some unsynced data reaches the disk through write-back.
        written_back: bool,
    },
    /// SIGKILL, optionally after SIGSTOP. The page cache survives.
    Kill {
        /// Whether to send SIGSTOP first.
        stopped: bool,
    },
    /// SIGKILL, a restart, a full read, and then an immediate power loss. Whatever a recovered log exposes must also be
    /// on disk.
    KillThenCut,
}

/// The kind of faults to inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Power losses, on a dedicated volume.
    Cuts,
    /// SIGKILL.
    Kills,
}

/// A series of faults under load.
pub struct Storm<'a> {
    /// The directory for all files.
    pub folder: &'a Path,
    /// The kind of faults.
    pub kind: Kind,
    /// The number of faults.
    pub blows: u32,
    /// The seed for all random choices.
    pub seed: u64,
    /// The client configuration.
    pub cast: Cast,
    /// A wrapper command that runs the node.
    pub through: Vec<PathBuf>,
}

/// The statistics of a series of faults.
#[derive(Debug, Default)]
pub struct Figures {
    /// The number of faults injected.
    pub blows: u32,
    /// Records acknowledged with acks=all.
    pub acked_all: u64,
    /// Records acknowledged with acks=1.
    pub acked_leader: u64,
    /// Acknowledged records that were lost.
    pub lost: u64,
    /// Duplicated records.
    pub duplicated: u64,
    /// Records with acks=1 that were lost in a power loss, which is allowed.
    pub given_up: u64,
    /// Acknowledged offset commits.
    pub commits: u64,
    /// The slowest startup after a fault.
    pub slowest_start: Duration,
    /// The total duration.
    pub took: Duration,
    /// The anomalies, each with the seed of its round.
    pub anomalies: Vec<String>,
}

impl Figures {
    fn add(&mut self, verdict: &Verdict, what: &str) {
        self.acked_all += verdict.acked_all;
        self.acked_leader += verdict.acked_leader;
        self.lost += verdict.lost;
        self.duplicated += verdict.duplicated;
        self.given_up += verdict.given_up;
        self.commits += verdict.commits;
        self.anomalies.extend(verdict.anomalies.iter().map(|anomaly| format!("{what}: {anomaly}")));
    }

    /// Formats a one-line summary.
    pub fn line(&self) -> String {
        format!(
            "{} blows, {} records acked with acks=all and {} with acks=1, {} commits: {} lost, {} duplicated, {} of acks=1 given up to \
             power cuts; {} ms per round, slowest start {} ms",
            self.blows,
            self.acked_all,
            self.acked_leader,
            self.commits,
            self.lost,
            self.duplicated,
            self.given_up,
            self.took.as_millis() / u128::from(self.blows.max(1)),
            self.slowest_start.as_millis(),
        )
    }
}

impl Storm<'_> {
    /// Runs until all faults have been injected or a round has an anomaly.
    pub fn run(&self) -> Result<Figures, Fault> {
        let started = now();
        let mut figures = Figures::default();
        let mut rng = Rng::new(self.seed);
        while figures.blows < self.blows && figures.anomalies.is_empty() {
            let seed = rng.next();
            let blows = (self.blows - figures.blows).min(BLOWS_OF_A_LIFE);
            Life::new(self, seed)?.run(blows, &mut figures).during(format!("a life with seed {seed}"))?;
        }
        figures.took = now() - started;
        Ok(figures)
    }
}

/// One round: a node's data from its creation to its last clean shutdown.
struct Life {
    seed: u64,
    rng: Rng,
    kind: Kind,
    // Declared before the volume, so that the node has exited when the volume is unmounted.
    node: Option<Node>,
    load: Load,
    plan: Plan,
    volume: Option<Volume>,
    data: PathBuf,
}

impl Life {
    fn new(storm: &Storm<'_>, seed: u64) -> Result<Life, Fault> {
        let mut rng = Rng::new(seed);
        // In writeback mode a file may have grown over blocks that were never written.
        let options = if rng.one_in(3) { ",data=writeback,nodelalloc" } else { "" };
        let volume = match Volume::ext4(storm.folder, "volume", 1024, options) {
            // A kill preserves the page cache, so any file system will do.
            Err(Fault::Skipped(_)) if storm.kind == Kind::Kills => None,
            volume => Some(volume?),
        };
        let data = volume.as_ref().map_or(storm.folder, |volume| &volume.mounted).join("data");
        if data.exists() {
            std::fs::remove_dir_all(&data).during(data.display())?;
        }
        let mut plan = Plan::new(std::slice::from_ref(&data), &storm.folder.join("node.log"))
            .with("log.flush.offset.checkpoint.interval.ms", if rng.one_in(2) { 300 } else { 60_000 })
            .with("replica.high.watermark.checkpoint.interval.ms", 500);
        let load = Load::start(storm.cast, seed)?;
        let node = plan.start()?;
        // A full index rolls the segment, so a small index gives segments below the minimum of `segment.bytes`.
        let index = [48, 240, 2_400, 10_485_760][usize::try_from(rng.below(4)).unwrap_or(0)].to_string();
        load.create_topic(&node.address, &[("segment.index.bytes", &index), ("retention.ms", "-1")])?;
        let node = if storm.through.is_empty() {
            node
        } else {
            // Get the formatted log directory's files on disk first, because the faults target records.
            node.stop()?;
            plan.through.clone_from(&storm.through);
            plan.start()?
        };
        Ok(Life { seed, rng, kind: storm.kind, node: Some(node), load, plan, volume, data })
    }

    fn run(mut self, blows: u32, figures: &mut Figures) -> Result<(), Fault> {
        for _ in 0..blows {
            let blow = self.draw();
            self.strike(blow).during(format!("{blow:?}"))?;
            figures.blows += 1;
            let node = self.start()?;
            figures.slowest_start = figures.slowest_start.max(node.ready_in);
            self.node = Some(node);
            self.look().during(format!("after {blow:?}"))?;
            let verdict = check(self.load.history());
            if !verdict.anomalies.is_empty() {
                figures.add(&verdict, &format!("seed {}, after {blow:?}", self.seed));
                return Ok(());
            }
        }
        self.open();
        self.load.drain()?;
        self.node.take().map_or(Ok(()), Node::stop)?;
        self.plan.verify()?;
        self.node = Some(self.start()?);
        self.look()?;
        figures.add(&check(self.load.history()), &format!("seed {}, at the end", self.seed));
        self.node.take().map_or(Ok(()), Node::stop)
    }

    fn draw(&mut self) -> Blow {
        let stopped = self.rng.one_in(3);
        match self.kind {
            Kind::Kills => Blow::Kill { stopped },
            Kind::Cuts if self.rng.one_in(6) => Blow::KillThenCut,
            Kind::Cuts => {
                let cut = if self.rng.one_in(2) { Cut::JournalKept } else { Cut::JournalLost };
                Blow::Cut { cut, stopped, written_back: self.rng.one_in(2) }
            }
        }
    }

    fn open(&self) {
        if let Some(node) = &self.node {
            self.load.open(&node.address);
        }
    }

    /// Runs the load and injects a fault. On return, the node is down and its file system is remounted.
    fn strike(&mut self, blow: Blow) -> Result<(), Fault> {
        self.open();
        let more = 200 + self.rng.below(6_000);
        self.load.await_acks(more, CLIENT_DEADLINE)?;
        match blow {
            Blow::Kill { stopped } => self.kill(stopped)?,
            Blow::Cut { cut, stopped, written_back } => {
                let ranges = if written_back { self.ranges()? } else { Vec::new() };
                if stopped && let Some(node) = &self.node {
                    node.running.pause()?;
                }
                self.cut(cut, &ranges)?;
            }
            Blow::KillThenCut => {
                self.kill(false)?;
                self.load.close()?;
                self.node = Some(self.start()?);
                self.look()?;
                self.cut(Cut::JournalLost, &[])?;
            }
        }
        self.load.close()?;
        match &self.volume {
            Some(volume) => volume.remount(),
            None => Ok(()),
        }
    }

    fn kill(&mut self, stopped: bool) -> Result<(), Fault> {
        let Some(node) = self.node.take() else { return fail("no node to kill") };
        if stopped {
            node.running.pause()?;
        }
        node.kill()
    }

    fn cut(&mut self, cut: Cut, ranges: &[(PathBuf, u64, u64)]) -> Result<(), Fault> {
        let Some(volume) = &self.volume else { return fail("a power cut needs a volume") };
        self.load.deafen();
        let invoked = self.load.world.tick();
        volume.cut(cut, ranges)?;
        self.kill(false)?;
        // Wait until the responses that were in flight at the power loss have been read.
        self.load.close()?;
        self.load.hear();
        let span = Span { invoked, completed: self.load.world.tick() };
        self.load.note(Event::PowerCut(span));
        Ok(())
    }

    /// Picks random ranges of the data files. They are small, because the kernel merges adjacent ones into large
    /// writes.
    fn ranges(&mut self) -> Result<Vec<(PathBuf, u64, u64)>, Fault> {
        let mut files = Vec::new();
        for folder in std::fs::read_dir(&self.data).during(self.data.display())? {
            let folder = folder.during(self.data.display())?.path();
            // Directories and files are created and deleted under the load.
            let Ok(inside) = std::fs::read_dir(&folder) else { continue };
            files.extend(inside.flatten().map(|entry| entry.path()));
        }
        files.sort();
        let mut ranges = Vec::new();
        for _ in 0..1 + self.rng.below(RANGES_MAX) {
            let at = usize::try_from(self.rng.below(files.len().max(1) as u64)).unwrap_or(0);
            let Some(path) = files.get(at) else { continue };
            let len = path.metadata().map_or(0, |meta| meta.len()).max(4096);
            let from = self.rng.below(len) / 4096 * 4096;
            ranges.push((path.clone(), from, 4096 * (1 + self.rng.below(4))));
        }
        Ok(ranges)
    }

    fn start(&self) -> Result<Node, Fault> {
        self.plan.start()
    }

    fn look(&mut self) -> Result<(), Fault> {
        let Some(node) = &self.node else { return fail("no node to look at") };
        read_log(&mut self.load, &node.address, At::Start)
    }
}
