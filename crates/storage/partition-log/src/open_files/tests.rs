use super::FileLimitedDisk;
use crate::{
    DelayedDeletion, Disk, DiskFile, DiskFileWrapper, DiskWrapper, FaultyMemDisk, Log, LogConfig,
    LogOptions, OpenMode, PendingLogSync, SyncMethod, WriteAheadLog, commit_pending_syncs,
};
use record::{BatchBuilder, BatchOptions, NewRecord, ValidBatch};
use std::io;
use std::path::Path;
use std::sync::Arc;
use types::{LeaderEpoch, Offset, SeededRng, Timestamp, Uuid};

const LOG_DIR: &str = "/d";
const LOG_COUNT: usize = 100;
const FILES_MAX: usize = 8;

/// A disk that counts its open files, and fails like the operating system once `open_max` are open.
#[derive(Debug)]
struct CountingDisk {
    inner: FaultyMemDisk,
    open: Arc<()>,
    open_max: usize,
}

#[derive(Debug)]
struct CountedFile {
    inner: Arc<dyn DiskFile>,
    _open: Arc<()>,
}

impl DiskFileWrapper for CountedFile {
    fn inner_file(&self) -> &dyn DiskFile {
        self.inner.as_ref()
    }
}

impl DiskWrapper for CountingDisk {
    fn inner_disk(&self) -> &dyn Disk {
        &self.inner
    }
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        if Arc::strong_count(&self.open) - 2 >= self.open_max {
            return Err(rustix::io::Errno::MFILE.into());
        }
        Ok(Arc::new(CountedFile {
            inner: self.inner.open(path, mode)?,
            _open: Arc::clone(&self.open),
        }))
    }
}

struct ManyLogsFixture {
    mem_disk: FaultyMemDisk,
    disk: Arc<dyn Disk>,
    open: Arc<()>,
    wal: Arc<WriteAheadLog>,
    logs: Vec<Log>,
}

fn log_options(at: usize) -> LogOptions {
    LogOptions {
        partition_dir: Path::new(LOG_DIR).join(format!("t-{at}")).into(),
        config: LogConfig::default().into(),
        recovery_point: Offset::ZERO,
        synced_offset: Offset::ZERO,
        log_start: Offset::ZERO,
        first_dirty_offset: Offset::ZERO,
        had_clean_shutdown: false,
    }
}

fn append_record(log: &mut Log) {
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.append(&NewRecord {
        value: Some(b"value"),
        ..NewRecord::default()
    });
    let bytes = builder.build();
    let batch = ValidBatch::from_internal_batch(&bytes).unwrap();
    log.append(Timestamp(1), &batch, LeaderEpoch(0)).unwrap();
}

impl ManyLogsFixture {
    fn new(files_max: usize) -> ManyLogsFixture {
        ManyLogsFixture::with_descriptor_limit(files_max, usize::MAX)
    }

    fn with_descriptor_limit(files_max: usize, open_max: usize) -> ManyLogsFixture {
        let (mem_disk, open) = (FaultyMemDisk::new(1), Arc::new(()));
        let root = Path::new(LOG_DIR);
        mem_disk.create_dir(root).unwrap();
        let counting = CountingDisk {
            inner: mem_disk.clone(),
            open: Arc::clone(&open),
            open_max,
        };
        let disk: Arc<dyn Disk> = Arc::new(FileLimitedDisk::new(Arc::new(counting), files_max));
        let wal = Arc::new(WriteAheadLog::new(
            Arc::clone(&disk),
            root,
            &mut SeededRng::new(7),
        ));
        let create_log = |at: usize| {
            let mut log = Log::create(Arc::clone(&disk), log_options(at)).unwrap();
            log.write_topic_id(Uuid(at as u128 + 1)).unwrap();
            log.attach_wal(Arc::clone(&wal), Uuid(at as u128 + 1));
            log
        };
        let mut many = ManyLogsFixture {
            logs: (0..LOG_COUNT).map(create_log).collect(),
            mem_disk,
            disk,
            open,
            wal,
        };
        many.pending_syncs();
        many.mem_disk.sync_filesystem(root).unwrap();
        many
    }

    /// Returns the number of open files, including the write-ahead file once it has been written.
    fn open_file_count(&self) -> usize {
        Arc::strong_count(&self.open) - 2
    }

    fn append_to_each(&mut self) {
        self.logs.iter_mut().for_each(append_record);
    }

    fn pending_syncs(&mut self) -> Vec<PendingLogSync> {
        self.logs
            .iter_mut()
            .filter_map(|log| log.prepare_sync().unwrap())
            .collect()
    }
}

#[test]
fn segments_closed_because_of_the_limit_are_counted() {
    for (files_max, is_limited) in [(FILES_MAX, true), (10 * LOG_COUNT, false)] {
        let mut many = ManyLogsFixture::new(files_max);
        many.append_to_each();
        assert_eq!(many.disk.take_segment_evictions() > 0, is_limited);
        assert_eq!(many.disk.take_segment_evictions(), 0);
    }
}

#[test]
fn briefly_opened_segments_do_not_evict_those_of_other_logs() {
    let mut many = ManyLogsFixture::new(FILES_MAX);
    let (active, others) = many.logs.split_at_mut(FILES_MAX - 1);
    active.iter_mut().for_each(append_record);
    for log in others {
        append_record(log);
        log.prepare_sync().unwrap();
        log.release_files();
    }
    assert_eq!(
        (many.open_file_count(), many.disk.take_segment_evictions()),
        (FILES_MAX - 1, 0)
    );
}

#[test]
fn many_logs_are_written_and_read_with_few_files_open() {
    let mut many = ManyLogsFixture::new(FILES_MAX);
    for end in 1..=3 {
        many.append_to_each();
        assert!(
            many.open_file_count() <= FILES_MAX,
            "{} files are open",
            many.open_file_count()
        );
        assert!(many.logs.iter().all(|log| log.log_end() == Offset(end)));
    }
    for log in &mut many.logs {
        let slice = log.read(Offset::ZERO, Offset(3), 1 << 20, true).unwrap();
        assert_eq!(
            record::Batches::new(&log.read_slice(&slice).unwrap()).count(),
            3
        );
    }
    assert!(
        many.open_file_count() <= FILES_MAX,
        "{} files are open",
        many.open_file_count()
    );
    // To show that the test is meaningful, check that each log keeps one file open when the limit is high.
    let mut many = ManyLogsFixture::new(10 * LOG_COUNT);
    many.append_to_each();
    assert_eq!(many.open_file_count(), LOG_COUNT);
}

#[test]
fn commit_of_many_logs_is_durable_and_respects_open_file_limit() {
    let mut many = ManyLogsFixture::new(FILES_MAX);
    many.append_to_each();
    let tickets = many.pending_syncs();
    assert_eq!(tickets.len(), LOG_COUNT);
    assert!(
        many.open_file_count() <= FILES_MAX,
        "{} files are open",
        many.open_file_count()
    );
    let committed = commit_pending_syncs(
        many.disk.as_ref(),
        Path::new(LOG_DIR),
        Some(&many.wal),
        &tickets,
    )
    .unwrap();
    assert_eq!(committed, SyncMethod::WalSynced);

    // The write-ahead file has one descriptor for its blocks and one for its control record.
    assert!(
        many.open_file_count() <= FILES_MAX + 2,
        "{} files are open",
        many.open_file_count()
    );
    let left: Arc<dyn Disk> = Arc::new(many.mem_disk.crash());
    crate::replay(left.as_ref(), Path::new(LOG_DIR)).unwrap();
    for at in 0..LOG_COUNT {
        let (log, _) = Log::open(Arc::clone(&left), log_options(at)).unwrap();
        assert_eq!(log.log_end(), Offset(1), "log {at}");
    }
}

#[test]
fn commit_reopens_closed_segment_files_to_sync_them() {
    let mut many = ManyLogsFixture::new(1);
    many.append_to_each();
    let mut tickets = many.pending_syncs();
    tickets.truncate(2);
    assert!(
        tickets
            .iter()
            .all(|ticket| ticket.writes[0].file.file_if_open().unwrap().is_none())
    );
    let committed = commit_pending_syncs(
        many.disk.as_ref(),
        Path::new(LOG_DIR),
        Some(&many.wal),
        &tickets,
    )
    .unwrap();
    assert_eq!(committed, SyncMethod::Files);
    let left: Arc<dyn Disk> = Arc::new(many.mem_disk.crash());
    for at in 0..2 {
        let (log, _) = Log::open(Arc::clone(&left), log_options(at)).unwrap();
        assert_eq!(log.log_end(), Offset(1), "log {at}");
    }
}

#[test]
fn concurrently_deleted_log_does_not_fail_commit() {
    let mut many = ManyLogsFixture::new(1);
    many.append_to_each();
    let tickets = many.pending_syncs();
    many.disk
        .rename(
            &log_options(0).partition_dir.path(),
            &Path::new(LOG_DIR).join("t-0.gone-delete"),
        )
        .unwrap();
    for tickets in [&tickets[..1], &tickets[..]] {
        commit_pending_syncs(
            many.disk.as_ref(),
            Path::new(LOG_DIR),
            Some(&many.wal),
            tickets,
        )
        .unwrap();
    }
}

#[test]
fn idle_log_holds_no_open_file() {
    let mut many = ManyLogsFixture::new(FILES_MAX);
    many.append_to_each();
    many.pending_syncs();
    many.logs.iter_mut().for_each(Log::release_files);
    assert_eq!(many.open_file_count(), 0);
    many.append_to_each();
    assert!(
        many.open_file_count() <= FILES_MAX,
        "released files should not count toward the limit"
    );
}

/// With `log.durability=pagecache`, a log is flushed periodically but takes no part in group commits.
#[test]
fn idle_log_that_is_only_flushed_holds_no_open_file() {
    let mut many = ManyLogsFixture::new(FILES_MAX);
    append_record(&mut many.logs[0]);
    many.logs[0].release_files();
    assert_eq!(
        many.open_file_count(),
        1,
        "a file with unsynced data should stay open"
    );
    many.logs[0].flush().unwrap();
    many.logs[0].release_files();
    assert_eq!(many.open_file_count(), 0);
}

/// Creates a log with five open segments.
fn log_with_five_segments() -> (ManyLogsFixture, Log) {
    let mut many = ManyLogsFixture::new(10 * LOG_COUNT);
    many.append_to_each();
    let mut log = many.logs.swap_remove(0);
    many.logs.clear();
    for _ in 0..4 {
        log.roll().unwrap();
        append_record(&mut log);
    }
    log.prepare_sync().unwrap();
    assert_eq!((many.open_file_count(), log.log_end()), (5, Offset(5)));
    (many, log)
}

#[test]
fn removed_segment_file_is_closed_even_if_recently_used() {
    let (many, mut log) = log_with_five_segments();
    log.delete_records(Offset(3), Offset(5)).unwrap();
    let deletion = log.drop_deleted().unwrap().unwrap();
    assert!(!deletion.is_read());
    let marked = |many: &ManyLogsFixture| {
        let names = many
            .disk
            .list_names(&log_options(0).partition_dir.path())
            .unwrap();
        names
            .iter()
            .filter(|(name, _)| name.ends_with(".deleted") && name != crate::SEGMENT_LIST_FILE)
            .count()
    };
    assert_eq!(
        (marked(&many), deletion.paths.len()),
        (11, 11),
        "three segments of four files, the first without a snapshot"
    );
    deletion.remove(many.disk.as_ref()).unwrap();
    assert_eq!(
        many.open_file_count(),
        2,
        "only the remaining segments should be open"
    );
    assert_eq!(marked(&many), 0);
}

/// Removal must close a segment even while it is being read, because a slow or paused consumer may take minutes to
/// finish reading a response.
#[test]
fn deleted_segment_stays_readable_until_its_file_is_removed() {
    let (many, mut log) = log_with_five_segments();
    let slice = log.read(Offset(0), Offset(5), 1 << 20, true).unwrap();
    log.delete_records(Offset(1), Offset(5)).unwrap();
    let deletion = log.drop_deleted().unwrap().unwrap();
    log.release_files();
    assert!(deletion.is_read());
    assert_eq!(
        (
            many.open_file_count(),
            log.read_slice(&slice).unwrap().len()
        ),
        (1, slice.len)
    );
    deletion.remove(many.disk.as_ref()).unwrap();
    assert!(log.read_slice(&slice).is_err());
    assert_eq!(many.open_file_count(), 0);
}

#[test]
fn deleted_log_releases_its_files() {
    let (many, mut log) = log_with_five_segments();
    let slice = log.read(Offset(4), Offset(5), 1 << 20, true).unwrap();
    let released = log.release_for_deletion();
    let renamed = Path::new(LOG_DIR).join("t-0.gone-delete");
    many.disk
        .rename(&log_options(0).partition_dir.path(), &renamed)
        .unwrap();
    let deletion = DelayedDeletion::for_dir(
        renamed.clone(),
        released,
        0,
        crate::RemovalReason::TopicDeleted,
    );
    assert!(deletion.is_read() && log.read_slice(&slice).is_ok());
    deletion.remove(many.disk.as_ref()).unwrap();
    assert!(many.disk.list_names(&renamed).is_err());
    assert_eq!(
        many.open_file_count(),
        0,
        "the files should be closed even though the log and reader still exist"
    );
}

#[test]
fn truncated_segments_are_closed_despite_readers() {
    let (many, mut log) = log_with_five_segments();
    let slices = [0, 3].map(|from| log.read(Offset(from), Offset(5), 1 << 20, true).unwrap());
    log.truncate_to(Offset(2)).unwrap();
    log.release_files();
    assert!(log.read_slice(&slices[0]).is_ok() && log.read_slice(&slices[1]).is_err());
    assert_eq!(many.open_file_count(), 1);
    log.truncate_fully(Offset(9)).unwrap();
    log.release_files();
    assert!(log.read_slice(&slices[0]).is_err());
    assert_eq!(many.open_file_count(), 0);
}

/// Unlike Thalweg, Kafka keeps the active segment, so deleting all records of a Kafka partition may free no disk space.
#[test]
fn deleting_all_records_removes_active_segment_only_if_it_is_large() {
    let (many, mut log) = log_with_five_segments();
    log.delete_records(Offset(5), Offset(5)).unwrap();
    log.drop_deleted()
        .unwrap()
        .unwrap()
        .remove(many.disk.as_ref())
        .unwrap();
    assert_eq!((log.segment_count(), log.log_end()), (1, Offset(5)));
    assert!(
        log.size_bytes() > 0 && log.drop_deleted().unwrap().is_none(),
        "a few bytes are not worth a new segment"
    );
    let mut builder = BatchBuilder::new(BatchOptions::default());
    builder.append(&NewRecord {
        value: Some(&vec![7; 2 << 20]),
        ..NewRecord::default()
    });
    log.append(
        Timestamp(1),
        &ValidBatch::from_internal_batch(&builder.build()).unwrap(),
        LeaderEpoch(0),
    )
    .unwrap();
    log.delete_records(Offset(6), Offset(6)).unwrap();
    log.drop_deleted()
        .unwrap()
        .unwrap()
        .remove(many.disk.as_ref())
        .unwrap();
    assert_eq!(
        (log.size_bytes(), log.log_start(), log.log_end()),
        (0, Offset(6), Offset(6))
    );
    append_record(&mut log);
    assert_eq!(log.log_end(), Offset(7));
}

#[test]
fn logs_keep_working_when_descriptors_run_out_below_the_segment_limit() {
    let mut many = ManyLogsFixture::with_descriptor_limit(LOG_COUNT, FILES_MAX);
    many.append_to_each();
    many.pending_syncs();
    many.disk
        .replace_atomically(Path::new("/d/checkpoint"), b"0")
        .unwrap();
    assert!(many.logs.iter().all(|log| log.log_end() == Offset(1)));
}

#[test]
fn spare_descriptor_is_used_when_no_segment_can_be_closed() {
    let (inner, open, spare) = (FaultyMemDisk::new(1), Arc::new(()), Path::new("/spare"));
    inner.replace_atomically(spare, b"").unwrap();
    let counting = CountingDisk {
        inner,
        open: Arc::clone(&open),
        open_max: 2,
    };
    let disk: &dyn Disk =
        &FileLimitedDisk::new(Arc::new(counting), 1).with_spare_descriptors(spare.into(), |_| {});
    assert_eq!(
        Arc::strong_count(&open) - 2,
        2,
        "the spares should hold all descriptors"
    );
    disk.replace_atomically(Path::new("/checkpoint"), b"0")
        .unwrap();
    disk.sync_dir(Path::new("/")).unwrap();
    assert_eq!(
        Arc::strong_count(&open) - 2,
        2,
        "the next operation should reopen the spare"
    );
}
