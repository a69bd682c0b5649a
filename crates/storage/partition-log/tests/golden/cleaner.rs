//! Compares compaction with Apache Kafka's. `golden/cleaned-by-kafka.txt` holds small partitions before and after each
//! compaction by Kafka 4.4.0's own log and cleaner, under a mock clock.

use record::control::{ControlRecord, EndTxnMarker, end_txn_batch};
use record::{BatchBuilder, BatchOptions, Batches, Codec, NewRecord, ValidBatch};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use thalweg_partition_log::{
    CleanedSegment, CleaningPlan, CompactionRun, CompactionThrottle, DelayedDeletion, Disk,
    DiskError, FaultyMemDisk, KeyMapConfig, Log, LogConfig, LogOptions, OpenMode, ReadError,
};
use types::{LeaderEpoch, MonotonicTime, Offset, ProducerEpoch, ProducerId, SeededRng, Timestamp};

const KAFKA_CLEANER_OUTPUT: &str = include_str!("cleaned-by-kafka.txt");
const PARTITION_DIR: &str = "/d/t-0";
/// Start time of the mock clock under which Kafka produced the golden file. Each appended record advances that clock by
/// one millisecond.
const START_TIME_MS: i64 = 1_767_225_600_000;
const DAY_MS: i64 = 86_400_000;

type Files = BTreeMap<String, Vec<u8>>;

struct Case {
    name: &'static str,
    config: &'static str,
    steps: &'static str,
    files_per_stage: Vec<Files>,
}

fn parse_golden_cases() -> Vec<Case> {
    let mut cases: Vec<Case> = Vec::new();
    for line in KAFKA_CLEANER_OUTPUT.lines() {
        if let Some(head) = line.strip_prefix("# ") {
            let fields: Vec<&str> = head.split(" | ").collect();
            let [name, config, steps] = fields[..] else {
                panic!("{line}")
            };
            cases.push(Case {
                name,
                config,
                steps,
                files_per_stage: Vec::new(),
            });
            continue;
        }
        let case = cases.last_mut().expect("a case line should come first");
        match line.strip_prefix("== ") {
            Some(_) => case.files_per_stage.push(Files::new()),
            None => {
                let (name, hex) = line
                    .split_once(' ')
                    .expect("the line should have a name and hex bytes");
                case.files_per_stage
                    .last_mut()
                    .expect("a stage line should come first")
                    .insert(name.to_owned(), decode_hex(hex));
            }
        }
    }
    cases
}

fn decode_hex(hex: &str) -> Vec<u8> {
    (0..hex.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(&hex[at..at + 2], 16).expect("hex"))
        .collect()
}

fn config(case: &Case) -> LogConfig {
    let mut config = LogConfig {
        is_compacted: true,
        delete: false,
        min_cleanable_ratio_ppm: 0,
        ..LogConfig::default()
    };
    for setting in case.config.split(' ') {
        let (name, value) = setting.split_once('=').expect("NAME=VALUE");
        match name {
            "cleanup.policy" => config.delete = value.contains("delete"),
            "delete.retention.ms" => {
                config.delete_retention_ms = value.parse().expect("the value should be a number")
            }
            "retention.ms" => {
                config.retention_ms = value.parse().expect("the value should be a number")
            }
            "internal.segment.bytes" => {
                config.segment_bytes = value.parse().expect("the value should be a number")
            }
            "min.compaction.lag.ms" => {
                config.min_compaction_lag_ms = value.parse().expect("the value should be a number")
            }
            _ => {}
        }
    }
    config
}

fn open(files: &Files, config: &LogConfig) -> (Arc<FaultyMemDisk>, Log) {
    let disk = Arc::new(FaultyMemDisk::new(1));
    disk.create_dir(Path::new(PARTITION_DIR))
        .expect("the in-memory disk should not fail");
    for (name, bytes) in files {
        let file = disk
            .open(&Path::new(PARTITION_DIR).join(name), OpenMode::Truncate)
            .expect("the in-memory disk should not fail");
        file.write_all_at(&[bytes], 0)
            .expect("the in-memory disk should not fail");
    }
    let options = LogOptions {
        partition_dir: Path::new(PARTITION_DIR).into(),
        config: Arc::new(config.clone()),
        recovery_point: Offset::ZERO,
        synced_offset: Offset::ZERO,
        log_start: Offset::ZERO,
        first_dirty_offset: Offset::ZERO,
        had_clean_shutdown: true,
    };
    let (log, _) =
        Log::open(Arc::clone(&disk) as Arc<dyn Disk>, options).expect("the log should open");
    (disk, log)
}

/// Returns all files of the partition directory, sorted by name.
fn read_partition_files(disk: &FaultyMemDisk) -> Files {
    let entries = disk
        .list_entries(Path::new(PARTITION_DIR))
        .expect("the in-memory disk should not fail")
        .into_iter();
    let read = |name: &str| {
        disk.read(&Path::new(PARTITION_DIR).join(name))
            .expect("the in-memory disk should not fail")
            .expect("the file should exist")
    };
    entries
        .map(|entry| (entry.name.clone(), read(&entry.name)))
        .collect()
}

/// Formats segments and transaction indexes for comparison. Compressed batches are compared by their records, because
/// their bytes depend on the compressor.
fn format_files(files: &Files) -> BTreeMap<String, Vec<String>> {
    let is_compared = |name: &&String| name.ends_with(".log") || name.ends_with(".txnindex");
    files
        .keys()
        .filter(is_compared)
        .map(|name| (name.clone(), format_file(name, &files[name])))
        .collect()
}

fn format_file(name: &str, bytes: &[u8]) -> Vec<String> {
    if name.ends_with(".txnindex") {
        return vec![format!("{bytes:?}")];
    }
    let batches = Batches::new(bytes).map(|batch| {
        let batch = batch.expect("the batch should parse");
        batch.verify_crc().expect("the batch CRC should match");
        let mut scratch = Vec::new();
        let records: Vec<String> = batch
            .records(&mut scratch, 1 << 20)
            .expect("records")
            .map(|record| format!("{:?}", record.expect("the record should decode")))
            .collect();
        let mut header = batch.header;
        if header.codec() != Some(Codec::None) {
            (header.crc, header.size) = (0, 0);
        }
        format!("{header:?} {records:?}")
    });
    batches.collect()
}

/// Appends the records that Kafka wrote between two compactions. They are copied from `cleaned`, the files after the
/// second compaction. That compaction did not change these records, because they were all in the active segment.
fn append_new(log: &mut Log, cleaned: &Files) {
    log.roll().expect("the in-memory disk should not fail");
    let end = log.log_end();
    for (_, bytes) in cleaned.iter().filter(|(name, _)| name.ends_with(".log")) {
        let new = Batches::new(bytes)
            .map(Result::unwrap)
            .filter(|batch| batch.header.base_offset >= end);
        for batch in new.collect::<Vec<_>>() {
            log.append_with_gaps(
                Timestamp(0),
                batch.bytes(),
                thalweg_partition_log::WriteMode::Immediate,
            )
            .expect("the in-memory disk should not fail");
        }
    }
}

struct NoThrottle;

impl CompactionThrottle for NoThrottle {
    fn before_disk_io(&self) {}
    fn maybe_throttle(&self, _bytes: u64) {}
}

fn run_cleaner(disk: &Arc<FaultyMemDisk>, log: &mut Log, now: Timestamp) -> bool {
    let end = log.log_end();
    let bound = log.producers().first_unstable_offset(end).unwrap_or(end);
    if log
        .cleanable_stats(now, bound)
        .expect("the in-memory disk should not fail")
        .is_none()
    {
        return false;
    }
    let plan = log
        .plan_cleaning(now, bound, end)
        .expect("the in-memory disk should not fail")
        .expect("the log should have dirty records");
    let limits = KeyMapConfig {
        map_bytes_max: 1 << 16,
        hash_seed: (1, 2),
    };
    let mut cleaning = CompactionRun::start(
        Arc::clone(disk) as Arc<dyn Disk>,
        plan.clone(),
        limits,
        &NoThrottle,
    )
    .expect("the in-memory disk should not fail");
    // Offer so little disk space that each segment is measured first. That dry run must not affect the result.
    while cleaning
        .next_segment_bytes(16_000)
        .expect("the in-memory disk should not fail")
        .is_some()
    {
        let segment = cleaning
            .next_segment()
            .expect("the in-memory disk should not fail");
        let segment = segment.expect("a measured segment should be written");
        let old = swap_in(log, &plan, segment).expect("the in-memory disk should not fail");
        old.remove(disk.as_ref())
            .expect("the in-memory disk should not fail");
    }
    log.set_cleaner_offset(cleaning.cleaned_end_offset());
    true
}

/// Swaps in a segment. Depending on the log's size, either prepares the swap as a node does, or leaves the syncs to it.
fn swap_in(
    log: &mut Log,
    plan: &CleaningPlan,
    segment: CleanedSegment,
) -> Result<DelayedDeletion, DiskError> {
    let end = log.log_end();

    let mut unlisting = None;
    if log.size_bytes().is_multiple_of(2) {
        unlisting = log.prepare_swap(plan, &segment, end)?;
    }
    if let Some(unlisting) = &unlisting {
        unlisting.sync()?;
    }

    let old = log.swap_in_cleaned(plan, segment, end)?;

    if let Some(unlisting) = unlisting {
        unlisting.sync_names()?;
        log.finish_swap(unlisting)?;
    }
    Ok(old.expect("the log should be unchanged since the plan"))
}

/// Returns the number after `name=` in `step`, the golden file's description of one compaction.
fn parse_step_param(step: &str, name: &str) -> i64 {
    let found = step
        .split(' ')
        .find_map(|word| word.strip_prefix(name)?.strip_prefix('='));
    found
        .unwrap_or_else(|| panic!("{name} in {step}"))
        .parse()
        .expect("the value should be a number")
}

#[test]
fn compaction_output_matches_kafka() {
    let mut cleanings = 0;
    for case in parse_golden_cases() {
        let (mut stage, mut waited) = (0, 0);
        for step in case.steps.split("; ") {
            if let Some(ms) = step.strip_prefix("wait ") {
                waited += ms.parse::<i64>().expect("the value should be a number");
            }
            if !step.starts_with("clean ") {
                continue;
            }
            let (before, after) = (
                &case.files_per_stage[stage],
                &case.files_per_stage[stage + 1],
            );
            let config = config(&case);
            let (disk, mut log) = open(before, &config);
            let uncleanable = Offset(parse_step_param(step, "uncleanable"));
            let has_new_records = stage > 0 && !step.ends_with("nothing");
            stage += 1;
            // Skip this compaction if Kafka compacted records that were appended after the previous one. The golden
            // file does not contain the records that Kafka removed, so the input of this compaction cannot be rebuilt.
            if has_new_records && log.log_end() != uncleanable {
                continue;
            }
            if has_new_records {
                append_new(&mut log, after);
            }
            log.set_cleaner_offset(Offset(parse_step_param(step, "dirty")));
            // In the `offset-gap` test case, the log has only three records, so its end offset is not its record count.
            let records = if case.name == "offset-gap" {
                3
            } else {
                log.log_end().0
            };
            if waited >= DAY_MS {
                [0, DAY_MS + 1]
                    .iter()
                    .for_each(|ms| log.expire_producers(MonotonicTime(0).plus_millis(*ms)));
            }
            let now = Timestamp(START_TIME_MS + waited + records);
            let context = format!("{}, cleaning {stage}", case.name);
            assert_eq!(
                run_cleaner(&disk, &mut log, now),
                !step.ends_with("nothing"),
                "{context}"
            );
            if config.delete {
                let end = log.log_end();
                log.apply_retention(now, end)
                    .expect("the in-memory disk should not fail")
                    .iter()
                    .for_each(|old| {
                        old.remove(disk.as_ref())
                            .expect("the in-memory disk should not fail")
                    });
            }
            assert_eq!(
                format_files(&read_partition_files(&disk)),
                format_files(after),
                "{context}"
            );
            cleanings += 1;
        }
    }
    assert!(
        cleanings >= 45,
        "only {cleanings} compactions were compared"
    );
}

/// Creates a log of small segments with plain records and transactions, about half of which are aborted.
fn sample_log(seed: u64) -> (Arc<FaultyMemDisk>, Log, BTreeMap<Vec<u8>, Vec<u8>>) {
    let disk = Arc::new(FaultyMemDisk::new(seed));
    disk.create_dir(Path::new("/d"))
        .expect("the in-memory disk should not fail");
    let mut log = Log::create(
        Arc::clone(&disk) as Arc<dyn Disk>,
        small_segment_options(Offset::ZERO),
    )
    .expect("the in-memory disk should not fail");
    let (mut rng, mut newest) = (SeededRng::new(seed), BTreeMap::new());
    for number in 0..60_i64 {
        let (key, value) = (
            vec![b'a' + rng.below(6) as u8],
            number.to_string().into_bytes(),
        );
        let in_transaction = rng.below(3) == 0;
        let producer = (ProducerId(7), ProducerEpoch(0));
        let options = match in_transaction {
            true => BatchOptions {
                producer_id: producer.0,
                producer_epoch: producer.1,
                transactional: true,
                ..BatchOptions::default()
            },
            false => BatchOptions::default(),
        };
        let mut builder = BatchBuilder::new(options);
        builder.append(&NewRecord {
            timestamp: Timestamp(number),
            key: Some(&key),
            value: Some(&value),
            headers: &[],
        });
        append(&mut log, &builder.build());
        let commits = rng.below(2) == 0;
        if in_transaction {
            let marker = EndTxnMarker {
                coordinator_epoch: 1,
            };
            let record = if commits {
                ControlRecord::Commit(marker)
            } else {
                ControlRecord::Abort(marker)
            };
            append(
                &mut log,
                &end_txn_batch(producer.0, producer.1, Timestamp(number), &record),
            );
        }
        if commits || !in_transaction {
            newest.insert(key, value);
        }
    }
    log.flush().expect("the in-memory disk should not fail");
    (disk, log, newest)
}

fn small_segment_options(recovery_point: Offset) -> LogOptions {
    let config = LogConfig {
        is_compacted: true,
        delete: false,
        segment_bytes: 600,
        ..LogConfig::default()
    };
    LogOptions {
        partition_dir: Path::new(PARTITION_DIR).into(),
        config: Arc::new(LogConfig {
            index_interval_bytes: 100,
            min_cleanable_ratio_ppm: 0,
            ..config
        }),
        recovery_point,
        synced_offset: Offset::ZERO,
        log_start: Offset::ZERO,
        first_dirty_offset: Offset::ZERO,
        had_clean_shutdown: false,
    }
}

fn append(log: &mut Log, batch: &[u8]) {
    log.append(
        Timestamp(0),
        &ValidBatch::from_internal_batch(batch).expect("the batch should parse"),
        LeaderEpoch(0),
    )
    .expect("the in-memory disk should not fail");
}

/// Returns the latest committed value of each key, as a `read_committed` consumer sees it.
fn latest_committed_values(log: &mut Log) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let (mut at, end, mut found) = (log.log_start(), log.log_end(), BTreeMap::new());
    let aborted = log
        .aborted_transactions(at, end)
        .expect("the in-memory disk should not fail");
    while at < end {
        let slice = log
            .read(at, end, 1 << 20, true)
            .expect("the in-memory disk should not fail");
        let bytes = log
            .read_slice(&slice)
            .expect("the in-memory disk should not fail");
        let before = at;
        for batch in Batches::new(&bytes).map_while(Result::ok) {
            batch.verify_crc().expect("the batch CRC should match");
            let (header, mut scratch) = (batch.header, Vec::new());
            at = header.next_offset();
            let is_aborted = header.is_transactional()
                && aborted
                    .iter()
                    .any(|one| (one.first_offset..one.last_offset).contains(&header.base_offset));
            if header.is_control() || is_aborted {
                continue;
            }
            for record in batch
                .records(&mut scratch, 1 << 20)
                .expect("records")
                .map(Result::unwrap)
            {
                found.insert(
                    record.key.expect("the record should have a key").to_vec(),
                    record
                        .value
                        .expect("the record should have a value")
                        .to_vec(),
                );
            }
        }
        if at == before {
            break;
        }
    }
    found
}

/// Regression test, found by the simulator: an in-sync follower's log ended below the high watermark.
#[test]
fn truncation_to_the_end_of_the_compacted_range_keeps_the_log_end_offset() {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.append(&NewRecord::default());
    let keyless = builder.build();

    // Compaction removes the record that ends the range, because it has no key.
    let (disk, mut log, _) = sample_log(1);
    append(&mut log, &keyless);
    log.roll().unwrap();
    log.flush().unwrap();
    let committed_end = log.log_end();
    append(&mut log, &keyless);
    assert!(run_cleaner(&disk, &mut log, Timestamp(100)));

    log.truncate_to(committed_end).unwrap();

    assert_eq!(log.log_end(), committed_end);
}

/// As in Kafka 4.4.0, only dirty records trigger a compaction. If nothing is appended after a tombstone has been
/// compacted once, the tombstone is never removed.
#[test]
fn expired_tombstone_is_removed_only_after_new_records_trigger_compaction() {
    let (disk, mut log, _) = sample_log(1);
    let mut deletion = BatchBuilder::new(BatchOptions::default());
    deletion.append(&NewRecord {
        timestamp: Timestamp(60),
        key: Some(b"a"),
        ..NewRecord::default()
    });
    append(&mut log, &deletion.build());
    (0..20).for_each(|_| append(&mut log, &filler_batch()));
    assert!(run_cleaner(&disk, &mut log, Timestamp(1_000)));
    let much_later = Timestamp(1_000 + 400 * DAY_MS);
    assert!(
        !run_cleaner(&disk, &mut log, much_later),
        "a log without dirty records should not be compacted"
    );
    (0..20).for_each(|_| append(&mut log, &filler_batch()));
    let before = log.size_bytes();
    assert!(run_cleaner(&disk, &mut log, much_later) && log.size_bytes() < before);
}

/// Returns a batch that is used only to fill segments. Its one record has a key that no other test record uses.
fn filler_batch() -> Vec<u8> {
    let mut batch = BatchBuilder::new(BatchOptions::default());
    batch.append(&NewRecord {
        key: Some(b"filler"),
        value: Some(&[b'.'; 200]),
        ..NewRecord::default()
    });
    batch.build()
}

#[test]
fn power_loss_during_compaction_preserves_latest_value_of_each_key() {
    let mut power_losses = 0;
    for seed in 0..6 {
        for operations in 0.. {
            let (disk, mut log, newest) = sample_log(seed);
            let recovery_point = log.recovery_point();
            assert_eq!(
                latest_committed_values(&mut log),
                newest,
                "before compaction"
            );
            disk.schedule_power_loss(operations);
            assert!(run_cleaner(&disk, &mut log, Timestamp(1_000)));
            let before = log.size_bytes();
            assert_eq!(
                latest_committed_values(&mut log),
                newest,
                "seed {seed}: after compaction"
            );
            let Some(left) = disk.take_crashed_disk() else {
                break;
            };
            let left: Arc<dyn Disk> = Arc::new(left);
            let (mut again, _) =
                Log::open(Arc::clone(&left), small_segment_options(recovery_point))
                    .expect("the in-memory disk should not fail");
            assert_eq!(
                latest_committed_values(&mut again),
                newest,
                "seed {seed}, power loss after {operations} operations"
            );
            assert!(
                again.size_bytes() >= before,
                "nothing that compaction retained should be lost"
            );
            power_losses += 1;
        }
    }
    assert!(power_losses > 300, "{power_losses} cuts");
}

fn empty_log() -> (Arc<FaultyMemDisk>, Log) {
    let disk = Arc::new(FaultyMemDisk::new(1));
    disk.create_dir(Path::new("/d"))
        .expect("the in-memory disk should not fail");
    let log = Log::create(
        Arc::clone(&disk) as Arc<dyn Disk>,
        small_segment_options(Offset::ZERO),
    );
    (disk, log.expect("the in-memory disk should not fail"))
}

/// Opens a closed log as if Kafka had left it, so that the log itself cannot notice a corrupt transaction index.
fn reopen_without_checksums(disk: &Arc<FaultyMemDisk>, end: Offset) -> Log {
    disk.remove_file(&Path::new(PARTITION_DIR).join(".thalweg-txnindex-list.deleted"))
        .expect("the log should have a list");

    let options = LogOptions {
        had_clean_shutdown: true,
        ..small_segment_options(end)
    };
    let opened = Log::open(Arc::clone(disk) as Arc<dyn Disk>, options);
    opened.expect("the in-memory disk should not fail").0
}

/// Returns a new replica that has copied all of `source`.
fn replicate(source: &mut Log) -> Log {
    let (_, mut copy) = empty_log();
    while copy.log_end() < source.log_end() {
        let slice = source
            .read(copy.log_end(), source.log_end(), 1 << 20, true)
            .expect("the offset should exist");
        let bytes = source
            .read_slice(&slice)
            .expect("the in-memory disk should not fail");
        copy.append_with_gaps(
            Timestamp(0),
            &bytes,
            thalweg_partition_log::WriteMode::Immediate,
        )
        .expect("the batches should be valid");
    }
    copy
}

/// Closes the active segment, in which a new record is written first, and compacts the log on day `day`.
fn compact_on_day(disk: &Arc<FaultyMemDisk>, log: &mut Log, day: i64) {
    append(log, &filler_batch());
    log.roll().expect("the in-memory disk should not fail");
    assert!(run_cleaner(disk, log, Timestamp(day * DAY_MS)));
}

fn producer_batch(base_sequence: i32, transactional: bool) -> Vec<u8> {
    let (producer_id, producer_epoch) = (ProducerId(7), ProducerEpoch(0));
    let options = BatchOptions {
        producer_id,
        producer_epoch,
        base_sequence,
        transactional,
        ..BatchOptions::default()
    };
    let mut builder = BatchBuilder::new(options);
    builder.append(&NewRecord {
        key: Some(b"filler"),
        value: Some(b"v"),
        ..NewRecord::default()
    });
    builder.build()
}

#[test]
fn replica_of_a_compacted_log_deduplicates_the_last_five_batches() {
    let (disk, mut log) = empty_log();
    (0..7).for_each(|sequence| append(&mut log, &producer_batch(sequence, false)));
    compact_on_day(&disk, &mut log, 0);
    let mut copy = replicate(&mut log);
    let mut retry = |sequence: i32| {
        let batch = producer_batch(sequence, false);
        let batch = ValidBatch::from_internal_batch(&batch).expect("the batch should parse");
        copy.append(Timestamp(0), &batch, LeaderEpoch(0))
            .ok()
            .map(|appended| appended.first_offset.0)
    };
    assert_eq!(
        [1, 2, 3, 4, 5, 6].map(&mut retry),
        [None, Some(2), Some(3), Some(4), Some(5), Some(6)]
    );
}

/// Regression test: the latest value of the key looked older than the others, and was removed.
#[test]
fn log_with_a_corrupt_base_offset_is_not_compacted() {
    let (disk, mut log) = empty_log();
    append(&mut log, &filler_batch());
    append(&mut log, &filler_batch());
    log.roll().unwrap();

    let path = Path::new(PARTITION_DIR).join("00000000000000000000.log");
    let mut bytes = disk.read(&path).unwrap().unwrap();
    bytes[filler_batch().len()..][..8].fill(0);
    disk.overwrite(&path, &bytes);

    assert!(matches!(
        start_cleaning(disk, &mut log),
        Err(ReadError::Corrupt(_))
    ));
}

/// Builds the key map for all of a log's closed segments.
fn start_cleaning(disk: Arc<FaultyMemDisk>, log: &mut Log) -> Result<(), ReadError> {
    let end = log.log_end();
    let plan = log.plan_cleaning(Timestamp(0), end, end)?;
    let plan = plan.expect("the log should have dirty records");

    let limits = KeyMapConfig {
        map_bytes_max: 1 << 16,
        hash_seed: (1, 2),
    };
    CompactionRun::start(disk, plan, limits, &NoThrottle).map(drop)
}

/// Regression test: the aborted value replaced the committed one.
#[test]
fn log_that_has_lost_its_transaction_index_is_not_compacted() {
    let (disk, mut log) = empty_log();
    let abort = ControlRecord::Abort(EndTxnMarker {
        coordinator_epoch: 1,
    });
    append(&mut log, &filler_batch());
    append(&mut log, &producer_batch(0, true));
    append(
        &mut log,
        &end_txn_batch(ProducerId(7), ProducerEpoch(0), Timestamp(0), &abort),
    );
    log.roll().unwrap();
    log.close().unwrap();

    for (name, bytes) in read_partition_files(&disk) {
        if name.ends_with(".txnindex") {
            disk.overwrite(&Path::new(PARTITION_DIR).join(name), &vec![0; bytes.len()]);
        }
    }

    let mut log = reopen_without_checksums(&disk, log.log_end());
    let marker = log.log_end().plus(-1);
    let started = start_cleaning(disk, &mut log);
    assert!(matches!(started, Err(ReadError::TxnIndexMismatch(at)) if at == marker));
}

/// Regression test: compaction removed the committed record, or let the aborted one replace it.
#[test]
fn log_with_a_wrong_first_offset_in_its_transaction_index_is_not_compacted() {
    // The lowest byte of the first offset, after the entry's version and producer ID.
    const FIRST_OFFSET_BYTE: usize = 17;

    let marker = EndTxnMarker {
        coordinator_epoch: 1,
    };
    let end_txn = |record| end_txn_batch(ProducerId(7), ProducerEpoch(0), Timestamp(0), &record);

    // Flipping these bits changes the first offset from 2 to 0 and 3.
    for (bit, contradicting_marker) in [(1, Offset(1)), (0, Offset(4))] {
        let (disk, mut log) = empty_log();
        append(&mut log, &producer_batch(0, true));
        append(&mut log, &end_txn(ControlRecord::Commit(marker)));
        append(&mut log, &producer_batch(1, true));
        append(&mut log, &producer_batch(2, true));
        append(&mut log, &end_txn(ControlRecord::Abort(marker)));
        log.roll().unwrap();

        let index = Path::new(PARTITION_DIR).join("00000000000000000000.txnindex");
        log.close().unwrap();
        disk.flip_bit(&index, FIRST_OFFSET_BYTE, bit);

        let mut log = reopen_without_checksums(&disk, log.log_end());
        let started = start_cleaning(disk, &mut log);
        assert!(
            matches!(started, Err(ReadError::TxnIndexMismatch(at)) if at == contradicting_marker),
            "{started:?}"
        );
    }
}

/// Regression test: a replica took the header of a removed marker for the first batch of a transaction.
#[test]
fn emptied_marker_does_not_open_a_transaction_on_a_new_replica() {
    let (disk, mut log) = empty_log();
    append(&mut log, &producer_batch(0, true));
    let abort = ControlRecord::Abort(EndTxnMarker {
        coordinator_epoch: 1,
    });
    append(
        &mut log,
        &end_txn_batch(ProducerId(7), ProducerEpoch(1), Timestamp(0), &abort),
    );
    [0, 2, 4]
        .into_iter()
        .for_each(|day| compact_on_day(&disk, &mut log, day));
    assert_eq!(
        log.tombstone_removal_offset(),
        Offset(2),
        "the marker should have been removed"
    );
    let copy = replicate(&mut log);
    let epochs: Vec<_> = copy
        .producers()
        .iter()
        .map(|(_, producer)| producer.epoch)
        .collect();
    assert_eq!(
        (
            copy.producers().first_unstable_offset(copy.log_end()),
            epochs
        ),
        (None, vec![ProducerEpoch(1)])
    );
    let (reopened, _) = Log::open(Arc::new(disk.crash()), small_segment_options(Offset::ZERO))
        .expect("the log should open");
    assert_eq!(
        reopened.tombstone_removal_offset(),
        Offset(2),
        "the offset should survive a power loss"
    );
}

/// Regression test for a bug found by the simulator. A failback replaced the abort marker of a failover with the
/// source's commit marker. One replica had already removed the records.
#[test]
fn aborted_records_are_removed_only_once_their_marker_is_compacted() {
    let (disk, mut log) = empty_log();
    let is_open_without_marker = |log: &mut Log| {
        let mut copy = replicate(log);
        copy.truncate_to(Offset(2)).unwrap();
        copy.producers().first_unstable_offset(Offset(2)).is_some()
    };

    let mut other_key = BatchBuilder::new(BatchOptions::default());
    other_key.append(&NewRecord {
        key: Some(b"other"),
        value: Some(b"v"),
        ..NewRecord::default()
    });
    append(&mut log, &producer_batch(0, true));
    append(&mut log, &other_key.build());
    log.roll().unwrap();

    let abort = ControlRecord::Abort(EndTxnMarker {
        coordinator_epoch: 1,
    });
    let marker = end_txn_batch(ProducerId(7), ProducerEpoch(1), Timestamp(0), &abort);
    append(&mut log, &marker);

    assert!(run_cleaner(&disk, &mut log, Timestamp(0)));
    assert!(is_open_without_marker(&mut log));

    log.roll().unwrap();
    assert!(run_cleaner(&disk, &mut log, Timestamp(0)));
    assert!(!is_open_without_marker(&mut log));
}
