//! The scrubber: verifies the checksums of all local logs in the background, so that a corrupt batch is repaired before
//! a consumer needs it and while other replicas still have it.
//!
//! A pass visits the partitions in the order of topic ID and index. Its position is saved in a file, so that a restart
//! neither repeats nor postpones it. Ranges that reads have found suspicious are verified first, even if periodic
//! passes are disabled.

use crate::keys::{BEFORE_FIRST, partition_key};
use crate::partition::{Partition, VerificationExtent};
use crate::{PartitionRegistry, ReplicaManager};
use config::keys;
use partition_log::SegmentScan;
use std::ops::Bound;
use std::sync::{Arc, Weak};
use std::time::Duration;
use types::{MonotonicTime, Offset, Timestamp, TopicIdPartition};

/// The file, in the metadata log directory, that holds the position of the scrubber.
const CHECKPOINT_FILE: &str = "thalweg.scrub";
/// How often the position is saved during a pass.
const CHECKPOINT_INTERVAL_MS: i64 = 60_000;
/// The time after startup in which no pass runs, so that recovery and catching up have the disks to themselves.
const STARTUP_DELAY_MS: i64 = 600_000;
/// The number of bytes verified in one step.
const STEP_BYTES: u64 = 1 << 20;
/// The minimum number of bytes that a step counts as, which limits the rate at which small files are opened.
const MIN_STEP_COST_BYTES: u64 = 32 << 10;
/// The number of bytes that the end of a job counts as. Logs without records cost no I/O, so they are skipped almost
/// without a pause.
const FINISHED_JOB_COST_BYTES: u64 = MIN_STEP_COST_BYTES / 32;
/// The maximum number of logs without any record that a pass skips in one step.
const MAX_SKIPPED_LOGS: usize = 1_024;

/// The verification of one log, or of a part of it.
struct Job {
    key: TopicIdPartition,
    partition: Weak<Partition>,
    /// The offset up to which the log has been verified.
    next: Offset,
    /// The log end offset when the job started. Without this limit, a job could follow a busy log forever.
    end: Offset,
    /// The number of bytes that remain to be verified after `next` has advanced.
    bytes_left: u64,
    scan: Option<SegmentScan>,
}

impl Job {
    fn new(key: TopicIdPartition, partition: &Arc<Partition>, extent: VerificationExtent) -> Job {
        let (next, bytes_left) = match extent {
            VerificationExtent::Near(offset) => (offset, VerificationExtent::NEAR_BYTES),
            VerificationExtent::From(offset) => (offset, u64::MAX),
        };
        Job {
            key,
            partition: Arc::downgrade(partition),
            next,
            end: partition.log_end(),
            bytes_left,
            scan: None,
        }
    }

    /// Verifies the next bytes and returns how many, or `None` if the job is finished. Reports a corrupt batch, and
    /// skips the rest of its segment.
    fn step(&mut self, manager: &ReplicaManager) -> Option<u64> {
        if self.bytes_left == 0 {
            return None;
        }
        let partition = self.partition.upgrade()?;

        if self.scan.is_none() && self.next < self.end {
            self.scan = start_scan(manager, &partition, self.next);
        }
        let scan = self.scan.as_mut()?;

        let verified_bytes = match scan.verify_next(STEP_BYTES) {
            Ok(bytes) => bytes,
            Err(corruption) => {
                manager
                    .partitions
                    .on_corruption_found(self.key, &partition, &corruption);
                // A client that keeps failing at this batch must not keep the scrubber busy with the batches after it.
                if self.bytes_left <= VerificationExtent::NEAR_BYTES {
                    self.bytes_left = 0;
                }
                0
            }
        };

        let is_segment_done = verified_bytes == 0;
        if is_segment_done {
            self.next = scan.offsets().end;
            self.scan = None;
        } else if scan.next_offset() > self.next {
            // A scan can start before `next`. Those bytes do not count toward the job's limit.
            self.next = scan.next_offset();
            self.bytes_left = self.bytes_left.saturating_sub(verified_bytes);
        }

        let metrics = &manager.context.metrics.replicas;
        metrics.scrubbed_bytes.add(verified_bytes);
        Some(verified_bytes)
    }
}

/// Starts verifying the segment that contains `from`. Returns `None` at the end of the log, or after an error.
fn start_scan(
    manager: &ReplicaManager,
    partition: &Partition,
    from: Offset,
) -> Option<SegmentScan> {
    match partition.start_verification(from) {
        Ok(scan) => scan,
        Err(error) => {
            tracing::warn!(partition = %partition.tp, %error, "failed to scrub the log; skipping it in this pass");
            manager.context.metrics.replicas.scrub_errors.add(1);
            if error.is_not_found() {
                partition.on_file_missing(&error);
            }
            None
        }
    }
}

/// The saved position of the scrubber.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Checkpoint {
    /// When the latest pass started.
    started: Timestamp,
    /// The partition and offset that the pass has reached, or `None` if it is complete.
    position: Option<(TopicIdPartition, Offset)>,
}

impl Checkpoint {
    fn to_text(self) -> String {
        match self.position {
            Some((key, offset)) => format!(
                "{} {} {} {offset}\n",
                self.started.0, key.topic_id, key.partition
            ),
            None => format!("{}\n", self.started.0),
        }
    }

    fn parse(text: &str) -> Option<Checkpoint> {
        let words: Vec<&str> = text.split_whitespace().collect();
        let position = match words.get(1..)? {
            [] => None,
            [id, index, offset] => {
                let key = partition_key(id.parse().ok()?, index.parse().ok()?);
                Some((key, Offset(offset.parse().ok()?)))
            }
            _ => return None,
        };

        Some(Checkpoint {
            started: Timestamp(words[0].parse().ok()?),
            position,
        })
    }
}

/// The state of a node's scrubber.
pub struct Scrubber {
    interval_ms: i64,
    bytes_per_second: u64,
    /// The end of the startup delay, or `None` if periodic passes are disabled.
    first_pass_at: Option<MonotonicTime>,
    /// The position of the periodic pass; `None` until it has been loaded.
    checkpoint: Option<Checkpoint>,
    next_save_at: MonotonicTime,
    /// The verification of a suspicious range, which has the highest priority.
    range_job: Option<Job>,
    /// The verification of a suspicious log.
    log_job: Option<Job>,
    /// The current partition of the periodic pass, which has the lowest priority.
    pass_job: Option<Job>,
}

impl Scrubber {
    /// Creates the scrubber of a node that has just started.
    pub fn new(manager: &ReplicaManager) -> Scrubber {
        let config = &manager.context.config;
        let now = manager.context.clock.monotonic();
        let interval_ms = config.get(keys::THALWEG_LOG_SCRUB_INTERVAL_MS);
        let bytes_per_second = config.get(keys::THALWEG_LOG_SCRUB_BYTES_PER_SECOND);

        let has_periodic_passes = interval_ms > 0 && config.roles.broker;
        let first_pass_at = if has_periodic_passes {
            Some(now.plus_millis(interval_ms.min(STARTUP_DELAY_MS)))
        } else {
            None
        };

        Scrubber {
            interval_ms,
            bytes_per_second: bytes_per_second.unsigned_abs().max(1),
            first_pass_at,
            checkpoint: None,
            next_save_at: now,
            range_job: None,
            log_job: None,
            pass_job: None,
        }
    }

    /// Returns whether the scrubber may have work. Until this first returns true, it needs no thread.
    pub fn is_needed(&self, manager: &ReplicaManager) -> bool {
        self.may_run_pass(manager)
            || manager
                .partitions
                .dir_contexts
                .iter()
                .any(|dir| !dir.verification_requests.is_empty())
    }

    fn may_run_pass(&self, manager: &ReplicaManager) -> bool {
        manager.context.is_ready()
            && self
                .first_pass_at
                .is_some_and(|at| manager.context.clock.monotonic() >= at)
    }

    /// Verifies about one mebibyte. Returns how long to pause to stay within the configured rate, or `None` if there is
    /// nothing to do.
    pub fn step(&mut self, manager: &ReplicaManager) -> Option<Duration> {
        let is_near = |extent| matches!(extent, VerificationExtent::Near(_));
        if self.range_job.is_none() {
            self.range_job = take_request(manager, is_near);
        }
        if self.log_job.is_none() {
            self.log_job = take_request(manager, |extent| !is_near(extent));
        }
        if self.may_run_pass(manager) {
            self.advance_pass(manager);
        }

        let by_priority = [&mut self.range_job, &mut self.log_job, &mut self.pass_job];
        let job = by_priority.into_iter().find(|job| job.is_some())?;

        let cost_bytes = match job.as_mut()?.step(manager) {
            Some(verified_bytes) => verified_bytes.max(MIN_STEP_COST_BYTES),
            None => {
                *job = None;
                FINISHED_JOB_COST_BYTES
            }
        };

        let pause_us = cost_bytes.saturating_mul(1_000_000) / self.bytes_per_second;
        Some(Duration::from_micros(pause_us))
    }

    /// Starts a pass if one is due, moves it to the next partition if the current one is done, and saves its position.
    fn advance_pass(&mut self, manager: &ReplicaManager) {
        let now = manager.context.clock.monotonic();
        let wall = manager.context.clock.wall_time();

        let is_resuming = self.checkpoint.is_none();
        let current_pass = self.current_pass(manager, wall);
        let checkpoint = self.checkpoint.insert(current_pass);
        let Some(position) = checkpoint.position else {
            return;
        };

        if self.pass_job.is_none() {
            self.pass_job = next_pass_job(manager, position, is_resuming);
        }
        checkpoint.position = self.pass_job.as_ref().map(|job| (job.key, job.next));

        let is_complete = checkpoint.position.is_none();
        if is_complete {
            manager.context.metrics.replicas.scrub_passes.add(1);
            tracing::debug!(
                elapsed_ms = wall.millis_since(checkpoint.started),
                "finished scrubbing all logs"
            );
        }

        if is_complete || now >= self.next_save_at {
            self.next_save_at = now.plus_millis(CHECKPOINT_INTERVAL_MS);
            store_checkpoint(manager, *checkpoint);
        }
    }

    /// Returns the latest pass if it is in progress or started less than an interval ago. Otherwise returns a new one.
    fn current_pass(&self, manager: &ReplicaManager, wall: Timestamp) -> Checkpoint {
        if let Some(latest) = self.checkpoint.or_else(|| load_checkpoint(manager)) {
            let is_in_progress = latest.position.is_some();
            // A start time in the future means that the clock was wrong.
            if is_in_progress || (0..self.interval_ms).contains(&wall.millis_since(latest.started))
            {
                return latest;
            }
        }

        Checkpoint {
            started: wall,
            position: Some((BEFORE_FIRST, Offset::ZERO)),
        }
    }
}

impl PartitionRegistry {
    /// Returns the first partition from `from` that has ever had a record, or the one at which the search gives up.
    fn next_to_scrub(
        &self,
        from: Bound<TopicIdPartition>,
    ) -> Option<(TopicIdPartition, Arc<Partition>)> {
        let (mut key, mut partition) = self.first_from(from)?;
        for _ in 0..MAX_SKIPPED_LOGS {
            if partition.log_end() > Offset::ZERO {
                break;
            }
            (key, partition) = self.first_from(Bound::Excluded(key))?;
        }

        Some((key, partition))
    }

    fn first_from(
        &self,
        from: Bound<TopicIdPartition>,
    ) -> Option<(TopicIdPartition, Arc<Partition>)> {
        let by_id = self.by_id.read();
        by_id
            .range((from, Bound::Unbounded))
            .next()
            .map(|(key, partition)| (*key, Arc::clone(partition)))
    }
}

fn take_request(
    manager: &ReplicaManager,
    is_wanted: impl Fn(VerificationExtent) -> bool,
) -> Option<Job> {
    let mut dirs = manager.partitions.dir_contexts.iter();
    let (partition, extent) = dirs.find_map(|dir| dir.verification_requests.take(&is_wanted))?;
    let partition = partition.upgrade()?;

    let key = manager.context.topic_id_partition(&partition.tp).ok()?;
    Some(Job::new(key, &partition, extent))
}

/// Loads the saved position. If the file is missing or unreadable, a new pass starts and replaces it.
fn load_checkpoint(manager: &ReplicaManager) -> Option<Checkpoint> {
    let path = manager
        .context
        .config
        .metadata_log_dir
        .join(CHECKPOINT_FILE);
    let bytes = manager.log_dirs.first()?.dir.disk().read(&path).ok()??;
    Checkpoint::parse(&String::from_utf8_lossy(&bytes))
}

/// Returns the job that continues a pass from its saved position, or `None` if no log is left.
fn next_pass_job(
    manager: &ReplicaManager,
    (key, offset): (TopicIdPartition, Offset),
    is_resuming: bool,
) -> Option<Job> {
    // After a restart, the saved position is in a log that is not finished. Otherwise it is the log whose job
    // has just ended, or it precedes all logs.
    let from = if is_resuming {
        Bound::Included(key)
    } else {
        Bound::Excluded(key)
    };
    let (next_key, partition) = manager.partitions.next_to_scrub(from)?;

    let start = if next_key == key {
        offset
    } else {
        Offset::ZERO
    };
    Some(Job::new(
        next_key,
        &partition,
        VerificationExtent::From(start),
    ))
}

/// Saves the position in the metadata log directory, unless that is offline or full.
fn store_checkpoint(manager: &ReplicaManager, checkpoint: Checkpoint) {
    let root = &manager.context.config.metadata_log_dir;
    let Some(handle) = manager
        .log_dirs
        .iter()
        .find(|handle| handle.dir.path() == root)
    else {
        return;
    };
    if handle.is_offline() || handle.space_budget.is_full() {
        return;
    }

    let path = root.join(CHECKPOINT_FILE);
    let text = checkpoint.to_text();
    if let Err(error) = handle.dir.disk().replace_atomically(&path, text.as_bytes()) {
        tracing::warn!(path = %path.display(), %error, "failed to save the position of the scrub");
        manager.context.metrics.replicas.scrub_errors.add(1);
    }
}

#[cfg(test)]
mod tests {
    use super::{Checkpoint, Offset, Timestamp, partition_key};
    use types::Uuid;

    #[test]
    fn scrub_checkpoint_round_trips_and_rejects_garbage() {
        for position in [None, Some((partition_key(Uuid(77), 3), Offset(900)))] {
            let checkpoint = Checkpoint {
                started: Timestamp(5),
                position,
            };
            assert_eq!(Checkpoint::parse(&checkpoint.to_text()), Some(checkpoint));
        }
        assert_eq!(
            ["", "x", "5 a", "5 a 1 2"].map(Checkpoint::parse),
            [None; 4]
        );
    }
}
