//! Injects a series of faults into one node under load, and checks the surviving data after each fault.
//!
//! The series is split into rounds, each with several faults on the same data. At the end of a round, the harness waits
//! until all batches are acknowledged, shuts the node down cleanly, verifies all data, and starts the node once more.
//!
//! This module only injects the faults. A separate checker validates the recorded history of client requests and
//! responses.

use crate::load::{LoadGenerator, LoadProfile, NodeState, read_log};
use crate::node::{LaunchConfig, Node};
use crate::rng::Rng;
use crate::volume::{PowerLossMode, Volume};
use conformance::error::{ErrorContext, TestError, fail};
use conformance::process::{CLIENT_DEADLINE, now};
use history_checker::{CheckReport, Event, OperationInterval, check_single_node_history};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The number of faults injected into the same data before the test starts over with an empty node. A higher number
/// would only make the recorded request history longer to check.
const FAULTS_PER_ROUND: u32 = 6;
/// The maximum number of file ranges that the test flushes from the page cache to disk just before a power loss, to
/// simulate the kernel's background write-back.
const MAX_WRITEBACK_RANGES: u64 = 12;

/// A fault injected into the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeFault {
    /// A power loss. With `suspend_first`, the process is suspended before the disk goes away; otherwise the node sees
    /// disk errors before it is killed.
    LosePower {
        /// The effect on the file system journal.
        mode: PowerLossMode,
        /// Whether to send SIGSTOP first.
        suspend_first: bool,
        /// Whether some unsynced data reaches the disk through write-back.
        partial_writeback: bool,
    },
    /// SIGKILL, optionally after SIGSTOP. The page cache survives.
    Kill {
        /// Whether to send SIGSTOP first.
        suspend_first: bool,
    },
    /// Kills the node with SIGKILL, restarts it, reads all records, and then immediately cuts the power. This checks
    /// that every record that a recovered log exposes to consumers is also on disk.
    KillThenPowerLoss,
}

/// The kind of faults to inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultKind {
    /// Power losses, on a dedicated volume.
    PowerLosses,
    /// SIGKILL.
    Kills,
}

/// A series of faults under load.
pub struct FaultSeries<'a> {
    /// The directory for all files.
    pub dir: &'a Path,
    /// The kind of faults.
    pub kind: FaultKind,
    /// The number of faults.
    pub fault_count: u32,
    /// The seed for all random choices.
    pub seed: u64,
    /// The client configuration.
    pub cast: LoadProfile,
    /// A wrapper command that runs the node.
    pub wrapper_command: Vec<PathBuf>,
}

/// The statistics of a series of faults.
#[derive(Debug, Default)]
pub struct FaultStats {
    /// The number of faults injected.
    pub fault_count: u32,
    /// Records acknowledged with acks=all.
    pub acks_all_records: u64,
    /// Records acknowledged with acks=1.
    pub acks_one_records: u64,
    /// Acknowledged records that were lost.
    pub lost_records: u64,
    /// Duplicated records.
    pub duplicated_records: u64,
    /// Records with acks=1 that were lost in a power loss, which is allowed.
    pub lost_acks_one_records: u64,
    /// Acknowledged offset commits.
    pub acked_offset_commits: u64,
    /// The slowest startup after a fault.
    pub slowest_start: Duration,
    /// The total duration.
    pub elapsed: Duration,
    /// The consistency violations that were found, each with the random seed of the round in which it occurred.
    pub anomalies: Vec<String>,
}

impl FaultStats {
    fn add(&mut self, result: &CheckReport, label: &str) {
        self.acks_all_records += result.acks_all_records;
        self.acks_one_records += result.acks_leader_records;
        self.lost_records += result.lost_records;
        self.duplicated_records += result.duplicated_records;
        self.lost_acks_one_records += result.lost_acks_one_records;
        self.acked_offset_commits += result.acked_commits;
        self.anomalies.extend(
            result
                .anomalies
                .iter()
                .map(|anomaly| format!("{label}: {anomaly}")),
        );
    }

    /// Formats a one-line summary.
    pub fn summary(&self) -> String {
        format!(
            "{} faults, {} records acked with acks=all and {} with acks=1, {} commits: {} lost, {} duplicated, {} \
             acks=1 records lost to power losses; {} ms per fault, slowest start {} ms",
            self.fault_count,
            self.acks_all_records,
            self.acks_one_records,
            self.acked_offset_commits,
            self.lost_records,
            self.duplicated_records,
            self.lost_acks_one_records,
            self.elapsed.as_millis() / u128::from(self.fault_count.max(1)),
            self.slowest_start.as_millis(),
        )
    }
}

impl FaultSeries<'_> {
    /// Runs until all faults have been injected, or until a consistency violation is found.
    pub fn run(&self) -> Result<FaultStats, TestError> {
        let started = now();
        let mut stats = FaultStats::default();
        let mut rng = Rng::new(self.seed);
        while stats.fault_count < self.fault_count && stats.anomalies.is_empty() {
            let seed = rng.next();
            let fault_count = (self.fault_count - stats.fault_count).min(FAULTS_PER_ROUND);
            FaultRound::new(self, seed)?
                .run(fault_count, &mut stats)
                .context(format!("round with seed {seed}"))?;
        }
        stats.elapsed = now() - started;
        Ok(stats)
    }
}

/// One round of the fault test. It starts with an empty node, injects several faults, and ends with a clean shutdown.
struct FaultRound {
    seed: u64,
    rng: Rng,
    kind: FaultKind,
    // Declared before the volume, so that the node has exited when the volume is unmounted.
    node: Option<Node>,
    load: LoadGenerator,
    plan: LaunchConfig,
    volume: Option<Volume>,
    data: PathBuf,
}

impl FaultRound {
    fn new(storm: &FaultSeries<'_>, seed: u64) -> Result<FaultRound, TestError> {
        let mut rng = Rng::new(seed);
        // Sometimes mount ext4 with `data=writeback`. In that mode, a power loss can leave a file with its new size but
        // with blocks that were never written.
        let options = if rng.one_in(3) {
            ",data=writeback,nodelalloc"
        } else {
            ""
        };
        let volume = match Volume::ext4(storm.dir, "volume", 1024, options) {
            // A kill preserves the page cache, so any file system will do.
            Err(TestError::Skipped(_)) if storm.kind == FaultKind::Kills => None,
            volume => Some(volume?),
        };
        let data = volume
            .as_ref()
            .map_or(storm.dir, |volume| &volume.mount_point)
            .join("data");
        if data.exists() {
            std::fs::remove_dir_all(&data).context(data.display())?;
        }
        let mut plan = LaunchConfig::new(std::slice::from_ref(&data), &storm.dir.join("node.log"))
            .with_config(
                "log.flush.offset.checkpoint.interval.ms",
                if rng.one_in(2) { 300 } else { 60_000 },
            )
            .with_config("replica.high.watermark.checkpoint.interval.ms", 500);
        let load = LoadGenerator::start(storm.cast, seed)?;
        let node = plan.start()?;
        // Use the index size to control the segment size: a full index rolls the segment, which gives segments smaller
        // than the minimum allowed for `segment.bytes`.
        let index =
            [48, 240, 2_400, 10_485_760][usize::try_from(rng.below(4)).unwrap_or(0)].to_string();
        load.create_topic(
            &node.address,
            &[("segment.index.bytes", &index), ("retention.ms", "-1")],
        )?;
        let node = if storm.wrapper_command.is_empty() {
            node
        } else {
            // Stop the node cleanly once, so that the newly formatted log directory is synced to disk. The faults are
            // meant to test the durability of records, not of the formatting.
            node.stop()?;
            plan.wrapper_command.clone_from(&storm.wrapper_command);
            plan.start()?
        };
        Ok(FaultRound {
            seed,
            rng,
            kind: storm.kind,
            node: Some(node),
            load,
            plan,
            volume,
            data,
        })
    }

    fn run(mut self, fault_count: u32, stats: &mut FaultStats) -> Result<(), TestError> {
        for _ in 0..fault_count {
            let fault = self.random_fault();
            self.inject_node_fault(fault)
                .context(format!("{fault:?}"))?;
            stats.fault_count += 1;
            let node = self.start()?;
            stats.slowest_start = stats.slowest_start.max(node.startup_time);
            self.node = Some(node);
            self.read_logs().context(format!("after {fault:?}"))?;
            let result = check_single_node_history(self.load.history());
            if !result.anomalies.is_empty() {
                stats.add(&result, &format!("seed {}, after {fault:?}", self.seed));
                return Ok(());
            }
        }
        self.resume_load();
        self.load.drain()?;
        self.node.take().map_or(Ok(()), Node::stop)?;
        self.plan.verify_log_dirs()?;
        self.node = Some(self.start()?);
        self.read_logs()?;
        stats.add(
            &check_single_node_history(self.load.history()),
            &format!("seed {}, at the end", self.seed),
        );
        self.node.take().map_or(Ok(()), Node::stop)
    }

    fn random_fault(&mut self) -> NodeFault {
        let suspend_first = self.rng.one_in(3);
        match self.kind {
            FaultKind::Kills => NodeFault::Kill { suspend_first },
            FaultKind::PowerLosses if self.rng.one_in(6) => NodeFault::KillThenPowerLoss,
            FaultKind::PowerLosses => {
                let mode = if self.rng.one_in(2) {
                    PowerLossMode::JournalKept
                } else {
                    PowerLossMode::JournalLost
                };
                NodeFault::LosePower {
                    mode,
                    suspend_first,
                    partial_writeback: self.rng.one_in(2),
                }
            }
        }
    }

    fn resume_load(&self) {
        if let Some(node) = &self.node {
            self.load.resume_clients(&node.address);
        }
    }

    /// Runs the load and injects a fault. On return, the node is down and its file system is remounted.
    fn inject_node_fault(&mut self, fault: NodeFault) -> Result<(), TestError> {
        self.resume_load();
        let more = 200 + self.rng.below(6_000);
        self.load.await_acks(more, CLIENT_DEADLINE)?;
        match fault {
            NodeFault::Kill { suspend_first } => self.kill(suspend_first)?,
            NodeFault::LosePower {
                mode,
                suspend_first,
                partial_writeback,
            } => {
                let ranges = if partial_writeback {
                    self.random_file_ranges()?
                } else {
                    Vec::new()
                };
                if suspend_first && let Some(node) = &self.node {
                    node.process.pause()?;
                }
                self.cut_power(mode, &ranges)?;
            }
            NodeFault::KillThenPowerLoss => {
                self.kill(false)?;
                self.load.pause_clients()?;
                self.node = Some(self.start()?);
                self.read_logs()?;
                self.cut_power(PowerLossMode::JournalLost, &[])?;
            }
        }
        self.load.pause_clients()?;
        match &self.volume {
            Some(volume) => volume.remount(),
            None => Ok(()),
        }
    }

    fn kill(&mut self, stopped: bool) -> Result<(), TestError> {
        let Some(node) = self.node.take() else {
            return fail("no node to kill");
        };
        if stopped {
            node.process.pause()?;
        }
        node.kill()
    }

    fn cut_power(
        &mut self,
        mode: PowerLossMode,
        ranges: &[(PathBuf, u64, u64)],
    ) -> Result<(), TestError> {
        let Some(volume) = &self.volume else {
            return fail("a power loss requires a volume");
        };
        self.load.discard_responses();
        let invoked_at = self.load.shared.next_logical_time();
        volume.cut_power(mode, ranges)?;
        self.kill(false)?;
        // Wait until the responses that were in flight at the power loss have been read.
        self.load.pause_clients()?;
        self.load.accept_responses();
        let span = OperationInterval {
            invoked_at,
            completed_at: self.load.shared.next_logical_time(),
        };
        self.load.record_event(Event::PowerLoss(span));
        Ok(())
    }

    /// Picks random ranges of the data files to write back to disk before a power loss. The ranges are small, because
    /// the kernel merges adjacent ranges into large writes.
    fn random_file_ranges(&mut self) -> Result<Vec<(PathBuf, u64, u64)>, TestError> {
        let mut files = Vec::new();
        for dir in std::fs::read_dir(&self.data).context(self.data.display())? {
            let dir = dir.context(self.data.display())?.path();
            // Skip a directory that cannot be read, because the load creates and deletes directories and files
            // concurrently.
            let Ok(inside) = std::fs::read_dir(&dir) else {
                continue;
            };
            files.extend(inside.flatten().map(|entry| entry.path()));
        }
        files.sort();
        let mut ranges = Vec::new();
        for _ in 0..1 + self.rng.below(MAX_WRITEBACK_RANGES) {
            let Some(path) = self.rng.choose(&files) else {
                continue;
            };
            let len = path.metadata().map_or(0, |meta| meta.len()).max(4096);
            let from = self.rng.below(len) / 4096 * 4096;
            ranges.push((path.clone(), from, 4096 * (1 + self.rng.below(4))));
        }
        Ok(ranges)
    }

    fn start(&self) -> Result<Node, TestError> {
        self.plan.start()
    }

    fn read_logs(&mut self) -> Result<(), TestError> {
        let Some(node) = &self.node else {
            return fail("no node to read from");
        };
        read_log(&mut self.load, &node.address, NodeState::Start)
    }
}
