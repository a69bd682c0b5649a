//! Model-based test of a log directory with several logs and a write-ahead file, with power loss at any operation,
//! including during recovery.
//!
//! Invariants after any crash:
//!
//! - Every acknowledged record is present at its offset.
//! - Every present record was the last one written at its offset, and was not truncated, deleted or written to another
//!   topic.
//! - A record that survived one recovery survives all later ones.

use super::{build_batch, log_options, read_values};
use crate::write_ahead::{WRITE_AHEAD_FILE, WriteAheadLog, remove_wal_file, replay};
use crate::{
    BulkSync, Disk, DiskFile, DiskFileWrapper, DiskWrapper, FaultyMemDisk, Log, OpenMode,
    PendingLogFlush, PendingLogSync, commit_pending_syncs, flush_files, flush_names,
};
use proptest::prelude::*;
use record::ValidBatch;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use types::{LeaderEpoch, Offset, SeededRng, Timestamp, Uuid};

const ROOT: &str = "/d";
const LOG_COUNT: usize = 5;
/// The time between two steps of a paced retirement, which then has three steps.
const RETIREMENT_STEP_MS: i64 = 1_000;

/// A durability mechanism that is deliberately disabled, to check that the model test detects its absence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DisabledMechanism {
    Nothing,
    /// The write-ahead file is never synced.
    NoSync,
    /// The write-ahead file is discarded without replay.
    NoReplay,
    /// Truncations are not recorded.
    NoTruncationRecords,
    /// Segments are not synced before the space is reused.
    NoSegmentSyncOnRetire,
    /// Tails are not written to their segments before the space is reused.
    NoTailWriteOnRetire,
    /// A batch goes to the journal even if earlier ones are neither there nor synced.
    NoCheckOfEarlierBatches,
}

/// A disk that silently skips syncing some files.
#[derive(Debug)]
struct SyncSkippingDisk {
    inner: FaultyMemDisk,
    disabled: DisabledMechanism,
}

#[derive(Debug)]
struct SyncSkippingFile {
    inner: Arc<dyn DiskFile>,
    should_sync: bool,
}

impl DiskFileWrapper for SyncSkippingFile {
    fn inner_file(&self) -> &dyn DiskFile {
        self.inner.as_ref()
    }
    fn sync_data(&self) -> io::Result<()> {
        if self.should_sync {
            self.inner.sync_data()
        } else {
            Ok(())
        }
    }
}

impl DiskWrapper for SyncSkippingDisk {
    fn inner_disk(&self) -> &dyn Disk {
        &self.inner
    }
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let should_sync =
            self.disabled != DisabledMechanism::NoSync || !path.ends_with(WRITE_AHEAD_FILE);
        Ok(Arc::new(SyncSkippingFile {
            inner: self.inner.open(path, mode)?,
            should_sync,
        }))
    }
}

/// The expected state of one partition.
struct ModelPartition {
    dir_name: String,
    id: Uuid,
    log: Option<Log>,
    /// The value at each offset.
    values: Vec<i64>,
    /// The values at each offset before the current test step. A crash during the step may restore them.
    previous_values: Vec<i64>,
    /// Number of records, counting from offset 0, that have been acknowledged.
    acked_count: usize,
    start: i64,
    checkpoint: Offset,
    /// The value to which the recovery point checkpoint was lowered, if the current test operation truncated the log.
    lowered_checkpoint: Offset,
}

struct ModelRun {
    disk: FaultyMemDisk,
    disabled: DisabledMechanism,
    wal: Arc<WriteAheadLog>,
    /// A second write-ahead file that is never replayed. Truncations are recorded here when the test deliberately
    /// disables truncation records.
    dummy_wal: Arc<WriteAheadLog>,
    logs: Vec<ModelPartition>,
    rng: SeededRng,
    next_value: i64,
    now: types::MonotonicTime,
    uses_journal: bool,
    /// The round of the journal that a commit has taken, and not written yet.
    round: Option<PendingLogSync>,
}

type CheckResult = Result<(), String>;

impl ModelRun {
    fn new(seed: u64, disabled: DisabledMechanism) -> ModelRun {
        let disk = FaultyMemDisk::new(seed);
        disk.create_dir(Path::new(ROOT)).unwrap();
        disk.sync_dir(Path::new("/")).unwrap();
        let mut rng = SeededRng::new(seed);
        let wal = new_wal(&disk, disabled, &mut rng);
        let mut run = ModelRun {
            dummy_wal: Arc::clone(&wal),
            disk,
            disabled,
            wal,
            logs: Vec::new(),
            rng,
            next_value: 0,
            now: types::MonotonicTime::default(),
            uses_journal: false,
            round: None,
        };
        run.dummy_wal = new_wal(&run.disk, disabled, &mut run.rng);
        for at in 0..LOG_COUNT {
            let (dir_name, id) = (format!("t-{at}"), Uuid::random(&mut run.rng));
            run.logs.push(ModelPartition {
                dir_name,
                id,
                log: None,
                values: Vec::new(),
                previous_values: Vec::new(),
                acked_count: 0,
                start: 0,
                checkpoint: Offset::ZERO,
                lowered_checkpoint: Offset(i64::MAX),
            });
            run.create_log(at);
        }
        run
    }

    fn faulty_disk(&self) -> Arc<dyn Disk> {
        Arc::new(SyncSkippingDisk {
            inner: self.disk.clone(),
            disabled: self.disabled,
        })
    }

    fn dir(&self, at: usize) -> PathBuf {
        Path::new(ROOT).join(&self.logs[at].dir_name)
    }

    fn attach_wal(&self, log: &mut Log, id: Uuid) {
        let wal = if self.disabled == DisabledMechanism::NoTruncationRecords {
            &self.dummy_wal
        } else {
            &self.wal
        };
        log.attach_wal(Arc::clone(wal), id);
    }

    fn create_log(&mut self, at: usize) {
        let (disk, id) = (self.faulty_disk(), self.logs[at].id);
        let mut log = Log::create(disk, log_options(self.dir(at), Offset::ZERO, false)).unwrap();
        log.write_topic_id(id).unwrap();
        self.attach_wal(&mut log, id);
        let known = &mut self.logs[at];
        (
            known.values,
            known.acked_count,
            known.start,
            known.checkpoint,
        ) = (Vec::new(), 0, 0, Offset::ZERO);
        known.log = Some(log);
    }

    fn log(&mut self, at: usize) -> &mut Log {
        self.logs[at].log.as_mut().unwrap()
    }

    fn append(&mut self, at: usize, arg: u16) {
        let count = 1 + i64::from(arg % 3);
        let first = self.next_value;
        self.next_value += count;
        let bytes = build_batch(first, count, usize::from(arg % 300));
        let valid = ValidBatch::from_internal_batch(&bytes).unwrap();
        let append = if arg % 7 < 4 {
            Log::append_buffered
        } else {
            Log::append
        };
        append(self.log(at), Timestamp(1_000), &valid, LeaderEpoch(0)).unwrap();

        let known = &mut self.logs[at];
        let durable_count = match self.disabled {
            DisabledMechanism::NoCheckOfEarlierBatches => known.values.len(),
            _ => known.acked_count,
        };
        known.values.extend(first..first + count);

        if self.uses_journal && arg % 11 < 9 {
            self.log(at).journal(Offset(durable_count as i64), || None);
        }
    }

    /// Takes the journal's round, or commits the one that has been taken. Other operations thus happen in between.
    fn advance_round(&mut self) {
        let Some(ticket) = self.round.take() else {
            self.round = self
                .wal
                .journal()
                .take_round()
                .map(PendingLogSync::for_round);
            return;
        };

        self.commit(&[ticket]);
        for known in &mut self.logs {
            if let Some(end) = known.log.as_ref().unwrap().journaled_durable_end() {
                known.acked_count = known.acked_count.max(end.0 as usize);
            }
        }
    }

    fn commit(&self, tickets: &[PendingLogSync]) {
        // Report each group commit (shared disk sync) four times, so that the log directory counts as busy after only
        // four of them. A busy directory uses the write-ahead file even when only a few segments have new data.
        (0..4).for_each(|_| self.wal.on_commit_start(types::MonotonicTime::default()));
        let disk = self.faulty_disk();
        commit_pending_syncs(disk.as_ref(), Path::new(ROOT), Some(&self.wal), tickets).unwrap();

        for round in tickets.iter().filter_map(|ticket| ticket.round.as_ref()) {
            round.finish(self.wal.journal(), |_, _| ());
        }
    }

    fn commit_all(&mut self) {
        let mut tickets = Vec::from_iter(self.round.take());
        for known in &mut self.logs {
            tickets.extend(known.log.as_mut().unwrap().prepare_sync().unwrap());
        }
        self.commit(&tickets);
        for known in &mut self.logs {
            known.acked_count = known.values.len();
        }
    }

    fn retire_wal_region(&mut self) {
        if self.disabled == DisabledMechanism::NoSegmentSyncOnRetire {
            self.wal.assume_segments_synced();
        }
        if self.disabled == DisabledMechanism::NoTailWriteOnRetire {
            self.wal.assume_tails_written();
        }
        self.wal.sync_and_retire_region().unwrap();
    }

    /// Performs one step of a paced retirement, so that other operations and crashes happen between its steps.
    fn advance_retirement(&mut self) {
        self.now = self.now.plus_millis(RETIREMENT_STEP_MS);

        if self.wal.on_retirement_interval() || self.wal.is_retiring() {
            self.wal.advance_retirement(self.now).unwrap();
        }
        self.wal.advance_erasure().unwrap();
    }

    fn write_and_expire_tails(&self) {
        let cache = self.wal.tail_cache();

        cache.expire();
        cache.write_all().unwrap();
    }

    fn flush(&mut self, closes: bool) {
        let disk = self.faulty_disk();
        let mut tickets: Vec<PendingLogFlush> = Vec::new();
        let mut log_indexes = Vec::new();
        for (at, known) in self.logs.iter_mut().enumerate() {
            let log = known.log.as_mut().unwrap();
            let ticket = if closes {
                log.start_close()
            } else {
                log.start_flush()
            };
            if let Some(ticket) = ticket.unwrap() {
                tickets.push(ticket);
                log_indexes.push(at);
            }
        }
        flush_files(disk.as_ref(), BulkSync::Sequential, &tickets).unwrap();
        log_indexes
            .iter()
            .zip(&tickets)
            .for_each(|(at, ticket)| self.log(*at).rename_flushed_files(ticket).unwrap());
        flush_names(disk.as_ref(), BulkSync::Sequential, &tickets).unwrap();
        log_indexes
            .iter()
            .zip(&tickets)
            .for_each(|(at, ticket)| self.log(*at).on_flushed(ticket).unwrap());
    }

    fn truncate(&mut self, at: usize, arg: u16) {
        let known = &mut self.logs[at];
        let to = known
            .values
            .len()
            .saturating_sub(usize::from(arg % 12))
            .max(known.start as usize);
        let log = known.log.as_mut().unwrap();
        let fully = arg.is_multiple_of(5) && to as i64 == known.start;
        // A node lowers the checkpoint before it truncates a log.
        let lowered = if fully {
            Offset::ZERO
        } else {
            log.recovery_point_for_truncation(Offset(to as i64))
        };
        known.checkpoint = known.checkpoint.min(lowered);
        known.lowered_checkpoint = known.checkpoint;
        if to as i64 == known.start {
            // Truncating to the log start offset briefly leaves no segment, so a crash can lose the start offset. A
            // real node restores the start offset from a checkpoint. This test has no such checkpoint, so it does not
            // require any records to survive.
            known.acked_count = 0;
        }
        if fully {
            log.truncate_fully(Offset(known.start)).unwrap();
        } else {
            log.truncate_to(Offset(to as i64)).unwrap();
        }
        known.values.truncate(log.log_end().0 as usize);
        known.acked_count = known.acked_count.min(known.values.len());
        known.start = known.start.min(log.log_end().0);
        known.checkpoint = known.checkpoint.min(log.recovery_point());
    }

    /// Deletes a topic and recreates it with the same name.
    fn recreate_topic(&mut self, at: usize) {
        let from = self.dir(at);
        let renamed = from.with_extension(format!("{:032x}-delete", Uuid::random(&mut self.rng).0));
        self.disk.rename(&from, &renamed).unwrap();
        self.disk.sync_dir(Path::new(ROOT)).unwrap();
        self.logs[at].id = Uuid::random(&mut self.rng);
        self.create_log(at);
    }

    fn run_retention(&mut self, at: usize, arg: u16) {
        let known = &mut self.logs[at];
        let log = known.log.as_mut().unwrap();
        let high_watermark = Offset(known.acked_count as i64);
        let to = Offset((known.start + i64::from(arg % 20)).min(high_watermark.0.max(known.start)));
        if to <= high_watermark {
            log.delete_records(to, high_watermark).unwrap();
        }
        if let Some(deletion) = log.apply_retention(Timestamp(0), high_watermark).unwrap() {
            deletion
                .paths
                .iter()
                .for_each(|path| self.disk.remove_file(path).unwrap());
        }
        known.start = log.log_start().0;
    }

    fn restart(&mut self) {
        self.commit_all();
        self.flush(true);
        self.wal.remove().unwrap();
        assert!(
            self.disk
                .read(&Path::new(ROOT).join(WRITE_AHEAD_FILE))
                .unwrap()
                .is_none()
        );
        for at in 0..LOG_COUNT {
            let (disk, id, point) = (
                self.faulty_disk(),
                self.logs[at].id,
                self.log(at).recovery_point(),
            );
            let (mut log, _) = Log::open(disk, log_options(self.dir(at), point, true)).unwrap();
            self.attach_wal(&mut log, id);
            log.delete_records(Offset(self.logs[at].start), log.log_end())
                .unwrap();
            let known = &mut self.logs[at];
            known.checkpoint = point;
            known.log = Some(log);
        }
    }

    /// Recovers and checks the state that a crash left on `disk`. The recovery may itself be interrupted by a power
    /// loss.
    fn recover(&mut self, disk: FaultyMemDisk, arg: u16) -> CheckResult {
        let logs = self.logs.iter_mut().map(|known| known.log.take());
        self.disk.kill_process(Vec::from_iter(logs));

        self.round = None;
        self.disk = disk;
        for attempt in 0..2 {
            if attempt == 0 && arg.is_multiple_of(3) {
                self.disk.schedule_power_loss(u64::from(arg % 40));
            }
            self.open_all()
                .map_err(|error| format!("recovery failed: {error}"))?;
            let crashed = self.disk.take_crashed_disk();
            match crashed {
                Some(crashed) if attempt == 0 => self.disk = crashed,
                _ => break,
            }
        }
        self.wal = new_wal(&self.disk, self.disabled, &mut self.rng);
        (0..LOG_COUNT).try_for_each(|at| self.check_recovered(at))
    }

    fn open_all(&mut self) -> Result<(), crate::LogError> {
        let disk = self.faulty_disk();
        // Sync first, as opening a log directory does.
        disk.sync_filesystem(Path::new(ROOT)).unwrap();
        if self.disabled == DisabledMechanism::NoReplay {
            remove_wal_file(disk.as_ref(), Path::new(ROOT))?;
        } else {
            replay(disk.as_ref(), Path::new(ROOT))?;
        }
        for at in 0..LOG_COUNT {
            let known = &self.logs[at];
            let dir = self.dir(at);
            // As a node does, create a missing directory and rename one that belongs to another topic.
            let id = crate::topic_id::topic_id(disk.as_ref(), &dir)
                .ok()
                .flatten();
            let log = if id == Some(known.id) {
                Log::open(Arc::clone(&disk), log_options(dir, known.checkpoint, false))?.0
            } else {
                if disk.list_entries(&dir).is_ok() {
                    let renamed =
                        dir.with_extension(format!("{:032x}-stray", Uuid::random(&mut self.rng).0));
                    disk.rename(&dir, &renamed).unwrap();
                    disk.sync_dir(Path::new(ROOT)).unwrap();
                }
                let mut log =
                    Log::create(Arc::clone(&disk), log_options(dir, Offset::ZERO, false))?;
                log.write_topic_id(known.id)?;
                log
            };
            self.logs[at].log = Some(log);
        }
        Ok(())
    }

    fn check_recovered(&mut self, at: usize) -> CheckResult {
        let id = self.logs[at].id;
        let mut log = self.logs[at].log.take().unwrap();
        self.attach_wal(&mut log, id);
        let known = &mut self.logs[at];
        let (start, end) = (log.log_start().0 as usize, log.log_end().0 as usize);
        let dir = &known.dir_name;
        if end < known.acked_count {
            return Err(format!(
                "{dir}: acknowledged up to {}, found up to {end}",
                known.acked_count
            ));
        }
        let found = read_values(&mut log);
        let is = |written: &[i64]| end <= written.len() && found == written[start.min(end)..end];
        let is_before = is(&known.previous_values);
        if !is(&known.values) && !is_before {
            return Err(format!(
                "{dir}: found {found:?} from offset {start}, but wrote {:?}",
                known.values
            ));
        }
        if !is(&known.values) {
            known.values = known.previous_values.clone();
        }
        known.values.truncate(end);
        // Recovery has synced all surviving records, so from now on they must survive like acknowledged ones.
        known.acked_count = end;
        known.start = start as i64;
        known.checkpoint = known.checkpoint.min(log.recovery_point());
        known.log = Some(log);
        Ok(())
    }

    fn step(&mut self, kind: u8, arg: u16) -> CheckResult {
        let at = usize::from(arg) % LOG_COUNT;
        let before: Vec<_> = self
            .logs
            .iter()
            .map(|known| (known.acked_count, known.checkpoint))
            .collect();
        let ids: Vec<Uuid> = self.logs.iter().map(|known| known.id).collect();
        for known in &mut self.logs {
            (known.previous_values, known.lowered_checkpoint) =
                (known.values.clone(), Offset(i64::MAX));
        }
        match kind % 32 {
            // Restarts are rare, because a log uses the journal only after a few commits.
            16..=18 | 26..=30 if self.uses_journal && arg % 8 < 6 => self.advance_round(),
            0..=9 => self.append(at, arg / 5),
            10..=11 => self.advance_retirement(),
            12 => (0..LOG_COUNT).for_each(|at| self.append(at, arg)),
            13..=18 => self.commit_all(),
            19 => self.retire_wal_region(),
            20 => {
                self.flush(false);
                self.logs.iter_mut().for_each(|known| {
                    known.checkpoint = known.log.as_ref().unwrap().recovery_point()
                });
            }
            21 if arg % 4 == 1 => self.write_and_expire_tails(),
            21 if arg % 4 == 3 => self.log(at).release_files(),
            21 => self.log(at).roll().unwrap(),
            22..=23 => self.truncate(at, arg / 5),
            24 => self.recreate_topic(at),
            25 => self.run_retention(at, arg / 5),
            26 => self.restart(),
            // Simulate a killed process, which leaves the page cache intact.
            27 => return self.recover(self.disk.clone(), arg),
            28 => return self.recover(self.disk.crash(), arg),
            _ => self.disk.schedule_power_loss(u64::from(arg % 60)),
        }
        let Some(crashed) = self.disk.take_crashed_disk() else {
            return Ok(());
        };
        // Power was lost during this test operation, so only records that were acknowledged before the operation must
        // survive.
        for (known, (confirmed, checkpoint)) in self.logs.iter_mut().zip(before) {
            known.acked_count = known.acked_count.min(confirmed);
            known.checkpoint = checkpoint.min(known.lowered_checkpoint);
        }
        for (known, id) in self.logs.iter_mut().zip(ids) {
            // If this test operation recreated the topic, a crash cannot bring back the old records. A real node writes
            // the deletion to the cluster metadata before it changes the directory.
            if known.id != id {
                (known.previous_values, known.checkpoint) = (Vec::new(), Offset::ZERO);
            }
        }
        self.recover(crashed, arg)
    }
}

fn new_wal(
    disk: &FaultyMemDisk,
    disabled: DisabledMechanism,
    rng: &mut SeededRng,
) -> Arc<WriteAheadLog> {
    let disk = Arc::new(SyncSkippingDisk {
        inner: disk.clone(),
        disabled,
    });
    Arc::new(WriteAheadLog::with_region_bytes(
        disk,
        Path::new(ROOT),
        rng,
        128 << 10,
    ))
}

pub(super) fn run(seed: u64, broken: DisabledMechanism, steps: &[(u8, u16)]) -> CheckResult {
    run_steps(ModelRun::new(seed, broken), steps)
}

fn run_with_journal(seed: u64, broken: DisabledMechanism, steps: &[(u8, u16)]) -> CheckResult {
    let mut run = ModelRun::new(seed, broken);
    run.uses_journal = true;
    run_steps(run, steps)
}

fn run_steps(mut run: ModelRun, steps: &[(u8, u16)]) -> CheckResult {
    for (kind, arg) in steps {
        run.step(*kind, *arg)?;
    }
    run.recover(run.disk.crash(), 1)
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, max_shrink_iters: 2_000, ..ProptestConfig::with_cases(300) })]

    #[test]
    fn log_dir_matches_model(seed in any::<u64>(), steps in proptest::collection::vec((any::<u8>(), any::<u16>()), 1..100)) {
        let found = run(seed, DisabledMechanism::Nothing, &steps);
        prop_assert!(found.is_ok(), "{}", found.unwrap_err());
    }

    #[test]
    fn log_dir_with_journal_matches_model(seed in any::<u64>(), steps in proptest::collection::vec((any::<u8>(), any::<u16>()), 1..200)) {
        let found = run_with_journal(seed, DisabledMechanism::Nothing, &steps);
        prop_assert!(found.is_ok(), "{}", found.unwrap_err());
    }
}

/// Returns whether any of a few thousand random test runs fails when the mechanism `broken` is disabled.
fn is_defect_detected(broken: DisabledMechanism) -> bool {
    (0..3_000).any(|seed| {
        let mut rng = SeededRng::new(seed);
        let steps: Vec<_> = (0..60)
            .map(|_| (rng.next_u64() as u8, rng.next_u64() as u16))
            .collect();
        let run = match broken {
            DisabledMechanism::NoCheckOfEarlierBatches => run_with_journal,
            _ => run,
        };
        std::panic::catch_unwind(|| run(seed, broken, &steps)).map_or(true, |found| found.is_err())
    })
}

#[test]
fn model_test_detects_each_disabled_durability_mechanism() {
    for broken in [
        DisabledMechanism::NoSync,
        DisabledMechanism::NoReplay,
        DisabledMechanism::NoSegmentSyncOnRetire,
        DisabledMechanism::NoTailWriteOnRetire,
        DisabledMechanism::NoTruncationRecords,
        DisabledMechanism::NoCheckOfEarlierBatches,
    ] {
        assert!(
            is_defect_detected(broken),
            "the model test does not detect {broken:?}"
        );
    }
}

#[test]
fn power_loss_during_truncation_causes_no_corruption() {
    let steps = [
        (236, 9347),
        (122, 0),
        (252, 55062),
        (44, 0),
        (90, 0),
        (180, 0),
        (214, 6),
        (0, 0),
        (29, 0),
        (251, 10017),
        (22, 44590),
    ];
    let found = run(2204265603973510484, DisabledMechanism::Nothing, &steps);
    assert!(found.is_ok(), "{}", found.unwrap_err());
}

#[test]
fn torn_base_offset_is_not_mistaken_for_write_by_another_program() {
    let steps = [
        (248, 47611),
        (45, 0),
        (204, 112),
        (93, 55140),
        (0, 17655),
        (182, 17302),
        (156, 1),
        (32, 7476),
        (27, 1),
        (0, 0),
        (156, 11692),
        (0, 7484),
        (0, 2868),
        (89, 0),
        (252, 13),
        (160, 13212),
        (90, 0),
        (32, 17435),
        (29, 16268),
        (160, 38162),
        (64, 7074),
        (141, 0),
        (19, 13869),
        (116, 7),
        (0, 0),
        (192, 43457),
        (181, 26),
        (96, 11418),
        (0, 10992),
        (205, 0),
        (61, 0),
        (93, 61322),
        (0, 9067),
        (51, 0),
    ];
    let found = run(8498923182695280589, DisabledMechanism::Nothing, &steps);
    assert!(found.is_ok(), "{}", found.unwrap_err());
}

#[test]
fn power_loss_during_full_truncation_is_safe_with_nonzero_log_start_offset() {
    let steps = [
        (0, 0),
        (0, 0),
        (0, 0),
        (0, 0),
        (108, 0),
        (0, 0),
        (0, 0),
        (0, 0),
        (58, 0),
        (27, 0),
        (0, 16103),
        (124, 106),
        (88, 11544),
        (57, 23427),
        (182, 28627),
        (0, 3300),
        (173, 0),
        (27, 4),
        (32, 7367),
        (160, 3458),
        (29, 40114),
        (141, 0),
        (116, 0),
        (32, 24823),
        (0, 0),
        (0, 0),
        (213, 21408),
        (118, 38372),
    ];
    let found = run(14930579256827757987, DisabledMechanism::Nothing, &steps);
    assert!(found.is_ok(), "{}", found.unwrap_err());
}
