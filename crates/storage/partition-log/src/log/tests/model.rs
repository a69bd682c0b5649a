//! Model-based test of a log under random appends, rolls, truncations, retention, faults, crashes and restarts.
//!
//! Invariants: no durable record is lost, no record is fabricated, and offsets are contiguous. Lookups by offset and
//! timestamp match the model, and producer state and leader epochs match the surviving batches. proptest prints the
//! seed and steps of a failing run.

use super::PARTITION_DIR;
use crate::{AppendError, Disk, FaultyMemDisk, Log, LogConfig, LogOptions, commit_pending_syncs};
use proptest::prelude::*;
use record::{BatchBuilder, BatchOptions, Batches, Codec, Compression, NewRecord, ValidBatch};
use std::path::Path;
use std::sync::Arc;
use types::{LeaderEpoch, Offset, ProducerEpoch, ProducerId, Timestamp};

/// A batch that the test expects the log to contain.
#[derive(Clone, Debug, PartialEq)]
struct ModelBatch {
    base_offset: i64,
    /// The unique value and the timestamp of each record.
    records: Vec<(u64, i64)>,
    epoch: i32,
    /// Producer ID and base sequence.
    producer: Option<(i64, i32)>,
}

impl ModelBatch {
    fn end_offset(&self) -> i64 {
        self.base_offset + self.records.len() as i64
    }

    fn encode(&self, size: usize) -> Vec<u8> {
        let (id, sequence) = self.producer.unwrap_or((-1, -1));
        let codec = if self.base_offset % 3 == 0 {
            Codec::Lz4
        } else {
            Codec::None
        };
        let mut builder = BatchBuilder::new(BatchOptions {
            producer_id: ProducerId(id),
            producer_epoch: ProducerEpoch(if id < 0 { -1 } else { 0 }),
            base_sequence: sequence,
            compression: Compression { codec, level: None },
            ..BatchOptions::default()
        });
        for (value, timestamp) in &self.records {
            let value = format!("{value:0>size$}");
            let timestamp = Timestamp(*timestamp);
            builder.append(&NewRecord {
                timestamp,
                value: Some(value.as_bytes()),
                ..NewRecord::default()
            });
        }
        builder.build()
    }
}

struct LogModelTester {
    disk: FaultyMemDisk,
    log: Log,
    /// All batches that were not truncated, including those below the log start offset.
    batches: Vec<ModelBatch>,
    /// A batch whose append failed. It may appear after a restart.
    failed_batch: Option<ModelBatch>,
    start: i64,
    /// The highest log start offset that the log may have after a crash. Set when retention fails partway, because an
    /// unknown number of segments were deleted.
    start_max: i64,
    durable_end: i64,
    /// The offset stored in the recovery point checkpoint.
    checkpoint: Offset,
    epoch: i32,
    next_value: u64,
    clock: i64,
}

fn small_segment_config() -> LogConfig {
    LogConfig {
        segment_bytes: 1_500,
        index_interval_bytes: 150,
        segment_index_bytes: 96,
        retention_bytes: 4_000,
        retention_ms: -1,
        ..LogConfig::default()
    }
}

fn open_log(
    disk: &FaultyMemDisk,
    recovery_point: Offset,
    had_clean_shutdown: bool,
) -> Result<Log, crate::LogError> {
    let options = LogOptions {
        partition_dir: Path::new(PARTITION_DIR).into(),
        config: small_segment_config().into(),
        recovery_point,
        synced_offset: Offset::ZERO,
        log_start: Offset::ZERO,
        first_dirty_offset: Offset::ZERO,
        had_clean_shutdown,
    };
    Log::open(Arc::new(disk.clone()), options).map(|(log, _)| log)
}

impl LogModelTester {
    fn new(seed: u64) -> LogModelTester {
        let disk = FaultyMemDisk::new(seed);
        disk.create_dir(Path::new(PARTITION_DIR)).unwrap();
        let log = open_log(&disk, Offset::ZERO, false).unwrap();
        disk.sync_dir(Path::new("/d")).unwrap();
        LogModelTester {
            disk,
            log,
            batches: Vec::new(),
            failed_batch: None,
            start: 0,
            start_max: 0,
            durable_end: 0,
            checkpoint: Offset::ZERO,
            epoch: 0,
            next_value: 0,
            clock: 1_000,
        }
    }

    fn end_offset(&self) -> i64 {
        self.batches.last().map_or(0, ModelBatch::end_offset)
    }

    fn next_sequence(&self, id: i64) -> i32 {
        let last = self
            .batches
            .iter()
            .rev()
            .find_map(|batch| batch.producer.filter(|p| p.0 == id).map(|p| (batch, p)));
        last.map_or(0, |(batch, (_, first))| first + batch.records.len() as i32)
    }

    fn append(&mut self, arg: u16) -> Result<(), AppendError> {
        let producer = i64::from(arg % 3);
        self.clock += i64::from(arg % 7) - 1;
        let records = (0..1 + i64::from(arg % 4)).map(|i| {
            self.next_value += 1;
            (self.next_value, self.clock + (i * i64::from(arg % 5) - 3))
        });
        let records = records.collect();
        let batch = ModelBatch {
            base_offset: self.end_offset(),
            records,
            epoch: self.epoch,
            producer: (producer > 0).then(|| (producer, self.next_sequence(producer))),
        };
        let bytes = batch.encode(usize::from(arg % 90));
        let valid = ValidBatch::from_internal_batch(&bytes).unwrap();
        let append = if arg % 11 < 6 {
            Log::append_buffered
        } else {
            Log::append
        };
        match append(
            &mut self.log,
            Timestamp(self.clock),
            &valid,
            LeaderEpoch(self.epoch),
        ) {
            Ok(appended) => {
                assert!(!appended.is_duplicate);
                assert_eq!(
                    (appended.first_offset.0, appended.last_offset.0 + 1),
                    (batch.base_offset, batch.end_offset())
                );
                self.batches.push(batch);
                Ok(())
            }
            Err(error) => {
                self.failed_batch = Some(batch);
                Err(error)
            }
        }
    }

    /// Checks that a retry of one of a producer's last five batches is deduplicated.
    fn check_retry_deduplicated(&mut self, arg: u16) {
        let id = 1 + i64::from(arg % 2);
        let producer_batches: Vec<_> = self
            .batches
            .iter()
            .filter(|b| b.producer.is_some_and(|p| p.0 == id))
            .cloned()
            .collect();
        let last = producer_batches
            .iter()
            .rev()
            .take(5)
            .filter(|batch| batch.base_offset >= self.start)
            .nth(usize::from(arg / 2 % 5));
        let Some(batch) = last else { return };
        let bytes = batch.encode(10);
        let valid = ValidBatch::from_internal_batch(&bytes).unwrap();
        let again = self
            .log
            .append(Timestamp(self.clock), &valid, LeaderEpoch(self.epoch))
            .unwrap();
        assert_eq!(
            (again.is_duplicate, again.first_offset.0),
            (true, batch.base_offset)
        );
    }

    fn sync(&mut self) -> Result<(), crate::DiskError> {
        if let Some(ticket) = self.log.prepare_sync()? {
            commit_pending_syncs(
                &self.disk,
                Path::new("/d"),
                None,
                std::slice::from_ref(&ticket),
            )?;
            self.durable_end = ticket.end_offset.0;
        }
        Ok(())
    }

    fn truncate(&mut self, arg: u16) {
        let to = self.start.max(self.end_offset() - i64::from(arg % 40));
        self.log.truncate_to(Offset(to)).unwrap();
        self.batches.retain(|batch| batch.end_offset() <= to);
        self.durable_end = self.durable_end.min(self.end_offset());
        // A node writes the checkpoint right after truncating, as Kafka does.
        self.checkpoint = self.checkpoint.min(self.log.recovery_point());
        assert_eq!(self.log.log_end().0, self.end_offset());
        // Truncation removes whole batches, so the log end offset can fall below the log start offset. Lower the start
        // offset to match.
        self.start = self.start.min(self.end_offset());
    }

    fn apply_retention(&mut self) -> Result<(), crate::ReadError> {
        let now = Timestamp(self.clock);
        let high_watermark = Offset(self.durable_end);

        let mut unlisting = None;
        if self.end_offset() % 2 == 0 {
            let role = crate::RetentionRole::Leader;
            unlisting = self.log.prepare_retention(role, now, high_watermark)?;
        }
        if let Some(unlisting) = &unlisting {
            unlisting.sync()?;
        }

        let deletion = self
            .log
            .apply_retention(now, high_watermark)
            .inspect_err(|_| {
                // Retention failed partway, so some segments may already have been deleted.
                self.start_max = self.durable_end.max(self.start);
            })?;
        assert!(
            self.log.log_start().0 <= self.durable_end.max(self.start),
            "R27"
        );
        self.start = self.log.log_start().0;
        for file in deletion.into_iter().flat_map(|deletion| deletion.paths) {
            self.disk
                .remove_file(&file)
                .map_err(crate::DiskError::context("remove", &file))?;
        }
        Ok(())
    }

    /// Simulates a power loss, sometimes followed by another during recovery.
    fn crash(&mut self, arg: u16) {
        self.disk = self.disk.crash();
        if arg.is_multiple_of(3) {
            self.disk.fail_after_operations(Some(u64::from(arg % 32)));
            drop(open_log(&self.disk, self.checkpoint, false));
            self.disk = self.disk.crash();
        }
        self.log = open_log(&self.disk, self.checkpoint, false).expect("recovery should succeed");
        self.batches.extend(self.failed_batch.take());
        let end = self.log.log_end().0;
        assert!(
            end >= self.durable_end,
            "durable up to {}, found up to {end}",
            self.durable_end
        );
        assert!(
            end <= self.end_offset(),
            "written up to {}, found up to {end}",
            self.end_offset()
        );
        let start_max = std::mem::take(&mut self.start_max).max(self.start);
        assert!(
            self.log.log_start().0 <= start_max,
            "an uncheckpointed log start offset may move back, but never forward"
        );
        self.start = self.log.log_start().0;
        self.batches.retain(|batch| batch.end_offset() <= end);
        assert_eq!(
            self.end_offset().max(self.start),
            end,
            "the log should end at a batch boundary"
        );
        self.durable_end = self.durable_end.min(end);
        self.disk.fail_after_operations(None);
        self.log.start_epoch(LeaderEpoch(self.epoch));
    }

    fn restart(&mut self) {
        self.log.close().unwrap();
        self.log = open_log(&self.disk, self.checkpoint, true).unwrap();
        self.log
            .delete_records(Offset(self.start), self.log.log_end())
            .unwrap();
        self.durable_end = self.end_offset();
        self.checkpoint = self.log.recovery_point();
    }

    /// Runs a log operation during which the disk fails, and then simulates a crash.
    fn inject_fault(&mut self, arg: u16) {
        self.disk.fail_after_operations(Some(u64::from(arg % 9)));
        let failed = match arg % 4 {
            0 => self.sync().is_err(),
            1 => self.log.roll().is_err(),
            2 => self.apply_retention().is_err(),
            _ => self.append(arg).is_err(),
        };
        if failed && arg % 4 == 3 {
            let again = self.append(arg);
            assert!(
                matches!(again, Err(AppendError::Offline(_))),
                "R21: no append should be accepted after an error"
            );
            self.failed_batch.take();
            // Of the two failed appends, only the first may have reached the disk. `failed_batch` describes the second,
            // so it cannot be used to check the recovered log.
            return self.crash_and_drop_failed_batch(arg);
        }
        self.crash(arg);
    }

    /// Simulates a crash and reopens the log. If the batch whose append failed was recovered, truncates it so that the
    /// log matches the model.
    fn crash_and_drop_failed_batch(&mut self, arg: u16) {
        let end = self.end_offset();
        self.disk = self.disk.crash();
        self.log = open_log(&self.disk, self.checkpoint, false).expect("recovery should succeed");
        if self.log.log_end().0 > end {
            self.log.truncate_to(Offset(end)).unwrap();
        }
        self.checkpoint = self.checkpoint.min(self.log.recovery_point());
        self.sync().unwrap();
        self.durable_end = self.durable_end.min(self.log.log_end().0);
        self.batches
            .retain(|batch| batch.end_offset() <= self.log.log_end().0);
        self.start = self.log.log_start().0;
        self.crash(arg);
    }

    fn step(&mut self, kind: u8, arg: u16) {
        match kind % 24 {
            0..=9 => self.append(arg).unwrap(),
            10..=12 => self.sync().unwrap(),
            13 => self.log.roll().unwrap(),
            14 => self.truncate(arg),
            15 => {
                let to = Offset(
                    (self.start + i64::from(arg % 20)).min(self.durable_end.max(self.start)),
                );
                self.start = self
                    .log
                    .delete_records(to, Offset(self.durable_end).max(to))
                    .unwrap()
                    .0;
            }
            16 => self.apply_retention().unwrap(),
            17 => self.crash(arg),
            18 => self.restart(),
            19 => self.check_retry_deduplicated(arg),
            20 => {
                self.epoch += 1;
                self.log.start_epoch(LeaderEpoch(self.epoch));
            }
            21 => {
                self.log.flush().unwrap();
                // Update only the recovery point checkpoint. A flush makes all records durable, but this test counts
                // records as durable only after a group commit (disk sync) has covered them.
                self.checkpoint = self.log.recovery_point();
            }
            22 => self.inject_fault(arg),
            _ => self.log.release_files(),
        }
    }

    fn check_invariants(&mut self) {
        let (start, end) = (self.start, self.end_offset());
        assert_eq!(
            (self.log.log_start().0, self.log.log_end().0),
            (start, end.max(start))
        );
        let records: Vec<(i64, u64, i64, i32)> = self
            .batches
            .iter()
            .flat_map(|b| {
                b.records
                    .iter()
                    .enumerate()
                    .map(|(i, r)| (b.base_offset + i as i64, r.0, r.1, b.epoch))
            })
            .filter(|record| record.0 >= start)
            .collect();
        for from in [start, start + (end - start) / 3, end - 1] {
            if (start..end).contains(&from) {
                let expected: Vec<_> = records
                    .iter()
                    .filter(|record| record.0 >= from)
                    .copied()
                    .collect();
                assert_eq!(self.read(from), expected);
            }
        }
        for time in [
            0,
            self.clock - 9,
            self.clock - 4,
            self.clock - 1,
            self.clock,
            self.clock + 99,
        ] {
            let found = self
                .log
                .offset_for_timestamp(Timestamp(time))
                .unwrap()
                .map(|f| (f.offset.0, f.timestamp.0));
            let expected = records
                .iter()
                .find(|record| record.2 >= time)
                .map(|record| (record.0, record.2));
            assert_eq!(found, expected, "first record at {time}");
        }
        for record in &records {
            assert_eq!(
                self.log.epochs().epoch_for_offset(Offset(record.0)),
                Some(LeaderEpoch(record.3)),
                "{}",
                record.0
            );
        }
        for id in [1, 2] {
            let last = self
                .batches
                .iter()
                .rev()
                .find(|batch| batch.producer.is_some_and(|p| p.0 == id));
            let found = self.log.producers().iter().find(|(known, _)| known.0 == id);
            let found = found.and_then(|(_, entry)| {
                entry
                    .batches
                    .back()
                    .map(|b| (b.last_sequence, b.last_offset.0))
            });
            let expected = last.map(|batch| (self.next_sequence(id) - 1, batch.end_offset() - 1));
            // The log may have forgotten a producer whose batches were all deleted by retention.
            if found.is_some() || last.is_some_and(|batch| batch.base_offset >= start) {
                assert_eq!(found, expected, "producer {id}");
            }
        }
    }

    /// Returns the offset, value, timestamp and leader epoch of each record.
    fn read(&mut self, from: i64) -> Vec<(i64, u64, i64, i32)> {
        let (mut at, mut found) = (Offset(from), Vec::new());
        while at < self.log.log_end() {
            let slice = self.log.read(at, self.log.log_end(), 400, true).unwrap();
            let bytes = self.log.read_slice(&slice).unwrap();
            let before = at;
            for batch in Batches::new(&bytes).map_while(Result::ok) {
                let mut scratch = Vec::new();
                for record in batch.records(&mut scratch, 1 << 20).unwrap() {
                    let record = record.unwrap();
                    if record.offset.0 >= from {
                        let value = std::str::from_utf8(record.value.unwrap())
                            .unwrap()
                            .parse()
                            .unwrap();
                        found.push((
                            record.offset.0,
                            value,
                            record.timestamp.0,
                            batch.header.leader_epoch.0,
                        ));
                    }
                }
                at = batch.header.next_offset();
            }
            assert!(
                at > before,
                "no records found at {at}, but the log ends at {}",
                self.log.log_end()
            );
        }
        found
    }
}

#[test]
fn indexes_rebuilt_at_startup_survive_a_power_loss() {
    for seed in 0..200 {
        let mut run = LogModelTester::new(seed);
        run.append(14_515).unwrap();
        run.append(50_525).unwrap();
        run.log.flush().unwrap();
        run.checkpoint = run.log.recovery_point();
        // The second of these batches has the largest timestamp, and no offset index entry.
        for arg in [5_931, 5_719, 10_880] {
            run.append(arg).unwrap();
        }
        // The log ends above its checkpoint, so the restart rebuilds its indexes.
        run.restart();
        run.clock += 1;
        run.crash(1);
        run.check_invariants();
    }
}

#[test]
fn interrupted_index_rebuild_is_repeated() {
    for (seed, operations) in
        (0..40).flat_map(|seed| (0..40).map(move |operations| (seed, operations)))
    {
        let (is_rolled, had_clean_shutdown) = (seed % 2 == 0, seed % 4 < 2);
        let mut run = LogModelTester::new(seed);
        // Only the time index shows that the largest timestamp is in the middle of the segment.
        for time in [2_000, 2_000, 2_000, 3_000, 1_000, 1_000, 1_000, 1_000] {
            run.clock = time;
            run.append(60).unwrap();
        }
        if is_rolled {
            run.log.roll().unwrap();
            run.append(60).unwrap();
        }
        run.restart();
        run.disk
            .remove_file(&Path::new(PARTITION_DIR).join("00000000000000000000.timeindex"))
            .unwrap();
        run.disk.sync_dir(Path::new(PARTITION_DIR)).unwrap();

        run.disk.fail_after_operations(Some(operations));
        drop(open_log(&run.disk, run.checkpoint, had_clean_shutdown));
        run.crash(1);
        run.clock = 3_000;
        run.check_invariants();
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, max_shrink_iters: 3_000, ..ProptestConfig::with_cases(300) })]

    #[test]
    fn log_matches_model(seed in any::<u64>(), steps in proptest::collection::vec((any::<u8>(), any::<u16>()), 1..120)) {
        let mut run = LogModelTester::new(seed);
        for (kind, arg) in steps {
            run.step(kind, arg);
            run.check_invariants();
        }
        run.crash(1);
        run.check_invariants();
    }
}
