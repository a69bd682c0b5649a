//! Topic storage for the minimal reference broker: one file per partition, with batch positions kept in memory.
//!
//! A connection first reserves a file range for each batch and writes the batch later. These ranges are written in
//! order, because a partition has only one producer at a time.

use super::DiskMode;
use crate::wire::batch;
use conformance::error::{ErrorContext, TestError};
use rustix::io::pwritev;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::IoSlice;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The maximum number of bytes appended in one write. In a VM, larger writes to the page cache cost several times as
/// much.
const APPEND_BYTES_MAX: usize = 64 << 10;
/// The maximum number of buffers in one vectored write (`IOV_MAX`).
const MAX_IO_SLICES: usize = 1024;
/// The size at which the write-ahead file wraps around.
const MAX_WAL_BYTES: u64 = 256 << 20;

/// The state of the minimal reference broker, which holds all topics.
pub struct Broker {
    /// What is done with each batch.
    pub disk: DiskMode,
    /// The port returned in Metadata responses.
    pub port: u16,
    data: PathBuf,
    topics: Mutex<BTreeMap<Vec<u8>, Arc<Topic>>>,
    wal: Mutex<(File, u64)>,
}

/// The partitions of a topic.
pub struct Topic {
    /// The partitions, ordered by index.
    pub partitions: Vec<Arc<Partition>>,
}

/// A partition's log.
pub struct Partition {
    /// The file with all batches, in order.
    pub file: File,
    inner: Mutex<PartitionState>,
    data_available: Condvar,
}

#[derive(Default)]
struct PartitionState {
    /// The number of file bytes reserved for batches, including batches that are not written yet.
    bytes: u64,
    next: i64,
    /// The number of file bytes that have been written and are visible to consumers.
    written_bytes: u64,
    high_watermark: i64,
    /// The first offset and the position of each batch.
    batches: Vec<(i64, u64)>,
}

/// A received batch that has been assigned a position in the log file but is still in the connection's buffer.
pub struct PendingBatch {
    partition: Arc<Partition>,
    position: u64,
    next: i64,
    /// The batch's range in the buffer.
    pub range: Range<usize>,
}

impl Broker {
    /// Creates a broker with no topics.
    pub fn new(disk: DiskMode, port: u16, data: PathBuf) -> Result<Broker, TestError> {
        std::fs::create_dir_all(&data).context(data.display())?;
        let wal = File::options().create(true).truncate(true).write(true).open(data.join("wal")).context("the WAL")?;
        Ok(Broker { disk, port, data, topics: Mutex::default(), wal: Mutex::new((wal, 0)) })
    }

    /// Creates a topic with one log file per partition. If the topic exists, creates only the missing partitions.
    pub fn create_topic(&self, name: &[u8], partitions: i32) -> Result<(), TestError> {
        let text = String::from_utf8_lossy(name);
        let mut topic_partitions = self.topic(name).map(|topic| topic.partitions.clone()).unwrap_or_default();
        for index in topic_partitions.len()..usize::try_from(partitions).unwrap_or(0) {
            let dir = self.data.join(format!("{text}-{index}"));
            std::fs::create_dir_all(&dir).context(dir.display())?;
            let path = dir.join("00000000000000000000.log");
            let file = File::options().create(true).truncate(true).read(true).write(true).open(&path);
            let file = file.context(path.display())?;
            topic_partitions.push(Arc::new(Partition {
                file,
                inner: Mutex::default(),
                data_available: Condvar::new(),
            }));
        }
        lock(&self.topics).insert(name.to_vec(), Arc::new(Topic { partitions: topic_partitions }));
        Ok(())
    }

    /// Removes the topic's files.
    pub fn delete_topic(&self, name: &[u8]) -> Result<(), TestError> {
        let removed = lock(&self.topics).remove(name);
        let text = String::from_utf8_lossy(name);
        for index in 0..removed.map_or(0, |topic| topic.partitions.len()) {
            let dir = self.data.join(format!("{text}-{index}"));
            std::fs::remove_dir_all(&dir).context(dir.display())?;
        }
        Ok(())
    }

    /// Looks up a topic by name.
    pub fn topic(&self, name: &[u8]) -> Option<Arc<Topic>> {
        lock(&self.topics).get(name).map(Arc::clone)
    }

    /// Writes the pending batches, syncs them as configured, and makes them visible to consumers.
    pub fn commit_batches(&self, buffer: &[u8], batches: &mut Vec<PendingBatch>) -> Result<(), TestError> {
        if batches.is_empty() {
            return Ok(());
        }
        self.write_batches(buffer, batches)?;
        if self.disk == DiskMode::Wal {
            self.append_to_wal(buffer, batches)?;
        }
        self.sync_and_publish(batches)
    }

    /// Writes the pending batches without syncing them. When syncing is enabled, this is the first step of
    /// [`Broker::commit_batches`].
    pub fn write_batches(&self, buffer: &[u8], batches: &[PendingBatch]) -> Result<(), TestError> {
        if self.disk == DiskMode::Discard { Ok(()) } else { append_batches(buffer, batches) }
    }

    /// Syncs the written batches, if syncing is enabled, and makes them visible to consumers. Call this after the
    /// batches have been written.
    pub fn sync_and_publish(&self, batches: &mut Vec<PendingBatch>) -> Result<(), TestError> {
        if self.disk == DiskMode::Sync {
            sync_partitions(batches)?;
        }
        for one in batches.drain(..) {
            one.partition.advance_high_watermark(one.position + one.range.len() as u64, one.next);
        }
        Ok(())
    }

    fn append_to_wal(&self, buffer: &[u8], batches: &[PendingBatch]) -> Result<(), TestError> {
        let mut wal = lock(&self.wal);
        if wal.1 > MAX_WAL_BYTES {
            wal.1 = 0;
        }
        for some in batches.chunks(MAX_IO_SLICES) {
            let slices: Vec<IoSlice<'_>> = some.iter().map(|one| IoSlice::new(&buffer[one.range.clone()])).collect();
            wal.1 += write_slices_at(&wal.0, &slices, wal.1)?;
        }
        wal.0.sync_data().context("syncing the WAL")
    }
}

/// Writes batches that are adjacent in a file with one vectored write, up to a size limit.
fn append_batches(buffer: &[u8], batches: &[PendingBatch]) -> Result<(), TestError> {
    let mut slices: Vec<IoSlice<'_>> = Vec::new();
    let mut at = 0;
    while let Some(first) = batches.get(at) {
        let mut bytes = 0;
        while let Some(one) = batches.get(at) {
            let follows =
                Arc::ptr_eq(&one.partition, &first.partition) && one.position == first.position + bytes as u64;
            let full = !slices.is_empty() && bytes + one.range.len() > APPEND_BYTES_MAX;
            if !follows || full || slices.len() == MAX_IO_SLICES {
                break;
            }
            slices.push(IoSlice::new(&buffer[one.range.clone()]));
            bytes += one.range.len();
            at += 1;
        }
        write_slices_at(&first.partition.file, &slices, first.position)?;
        slices.clear();
    }
    Ok(())
}

fn write_slices_at(file: &File, slices: &[IoSlice<'_>], position: u64) -> Result<u64, TestError> {
    let total_bytes: usize = slices.iter().map(|slice| slice.len()).sum();
    let written = pwritev(file, slices, position).map_err(|error| TestError::Failed(format!("pwritev: {error}")))?;
    // A write to a regular file is complete unless the disk is full.
    if written == total_bytes {
        Ok(written as u64)
    } else {
        Err(TestError::Failed(format!("short write: {written} of {total_bytes} bytes")))
    }
}

fn sync_partitions(batches: &[PendingBatch]) -> Result<(), TestError> {
    let mut synced: Vec<&Arc<Partition>> = Vec::new();
    for one in batches {
        if !synced.iter().any(|partition| Arc::ptr_eq(partition, &one.partition)) {
            one.partition.file.sync_data().context("fdatasync")?;
            synced.push(&one.partition);
        }
    }
    Ok(())
}

impl Partition {
    /// Assigns a file position and base offset to the batch at `range` of `buffer`, and writes the offset into it.
    pub fn reserve_batch(
        self: &Arc<Partition>,
        buffer: &mut [u8],
        range: Range<usize>,
    ) -> Result<(i64, PendingBatch), TestError> {
        let batch = &mut buffer[range.clone()];
        let count = batch::first_batch(batch).ok_or_else(|| TestError::Failed("incomplete batch".to_owned()))?.count;
        let mut inner = lock(&self.inner);
        let (position, base) = (inner.bytes, inner.next);
        inner.bytes += batch.len() as u64;
        inner.next += i64::from(count);
        inner.batches.push((base, position));
        let next = inner.next;
        drop(inner);
        batch[..8].copy_from_slice(&base.to_be_bytes());
        Ok((base, PendingBatch { partition: Arc::clone(self), position, next, range }))
    }

    fn advance_high_watermark(&self, written: u64, visible: i64) {
        let mut inner = lock(&self.inner);
        (inner.written_bytes, inner.high_watermark) = (written, visible);
        drop(inner);
        self.data_available.notify_all();
    }

    /// Returns the offset after the last visible record, the position of the batch that contains `offset`, and the
    /// bytes available from there.
    pub fn locate_offset(&self, offset: i64) -> (i64, u64, u64) {
        let inner = lock(&self.inner);
        if offset >= inner.high_watermark {
            return (inner.high_watermark, inner.written_bytes, 0);
        }
        let at = inner.batches.partition_point(|(base, _)| *base <= offset).saturating_sub(1);
        let position = inner.batches.get(at).map_or(0, |(_, position)| *position);
        (inner.high_watermark, position, inner.written_bytes.saturating_sub(position))
    }

    /// Blocks until `offset` is visible or the timeout expires.
    pub fn wait_for_offset(&self, offset: i64, timeout: Duration) {
        let inner = lock(&self.inner);
        // Spurious and early wakeups are fine: the caller checks again, and an empty response is valid.
        drop(self.data_available.wait_timeout_while(inner, timeout, |inner| inner.high_watermark <= offset));
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
