//! Reads remote segments: batches by offset, records by timestamp, and aborted transactions.
//!
//! Chunks and indexes are read through a bounded cache, and each read prefetches the chunks that follow. A download
//! continues even if the fetch that started it has ended, so the client's next fetch finds the data cached.

use crate::cache::{Cache, EvictionPriority};
use crate::store::{RemoteSegmentStore, RemoteStorageError};
use bytes::Bytes;
use parking_lot::Mutex;
use partition_log::TxnEntry;
use record::{BATCH_OVERHEAD, BatchHeader, BatchView, CompressionScratch, TimestampType};
use remote_log::layout::{self, IndexKind, Manifest, ObjectDecodeError};
use remote_log::{RemoteSegment, RemoteTopicPartition};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use tokio::sync::Semaphore;
use types::{LeaderEpoch, Offset, Timestamp, Uuid};

/// Maximum number of cached manifests. Each takes a few hundred bytes, or more if its chunks are compressed.
const MAX_CACHED_MANIFESTS: usize = 1_000;
/// Maximum size of an index. Kafka's `segment.index.bytes` defaults to 10 MiB.
const INDEX_BYTES_MAX: u64 = 256 << 20;
/// Kafka's default of `remote.log.reader.threads`.
const DEFAULT_MAX_DOWNLOADS: usize = 10;
/// Size of an offset index entry: a relative offset and a position, of 4 bytes each.
const OFFSET_ENTRY_BYTES: usize = 8;
/// Size of a time index entry: a timestamp of 8 bytes and a relative offset of 4 bytes.
const TIME_ENTRY_BYTES: usize = 12;

/// A remote segment to read.
#[derive(Clone, Debug)]
pub struct RemoteSegmentRef {
    /// The segment's partition.
    pub topic_partition: Arc<RemoteTopicPartition>,
    /// The segment's metadata.
    pub segment: Arc<RemoteSegment>,
}

impl RemoteSegmentRef {
    fn as_parts(&self) -> (&RemoteTopicPartition, &RemoteSegment) {
        (&self.topic_partition, &self.segment)
    }

    fn chunk_key(&self, chunk: u64) -> (Uuid, SegmentPart) {
        (self.segment.id, SegmentPart::Chunk(chunk))
    }

    fn corruption_error(&self, reason: impl std::fmt::Display) -> RemoteStorageError {
        let key = format!(
            "segment {} of {}-{}",
            self.segment.id, self.topic_partition.topic, self.topic_partition.partition
        );
        RemoteStorageError::Corrupt {
            key,
            source: ObjectDecodeError::Chunk(reason.to_string()),
        }
    }
}

/// Record batches read from a remote segment. As in Kafka, the last batch may be partial.
#[derive(Clone, Debug, Default)]
pub struct RemoteRecords(Vec<Bytes>);

impl RemoteRecords {
    /// Returns the total size in bytes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.iter().map(Bytes::len).sum()
    }

    /// Returns whether there are no bytes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the contiguous bytes that start at `position`, or an empty slice at the end.
    #[must_use]
    pub fn slice_at(&self, mut position: usize) -> &[u8] {
        for slice in &self.0 {
            if position < slice.len() {
                return &slice[position..];
            }
            position -= slice.len();
        }
        &[]
    }

    /// Copies bytes from `position` into `buffer` and returns the number copied.
    #[must_use]
    pub fn read_at(&self, position: usize, buffer: &mut [u8]) -> usize {
        let mut skip = position;
        let mut filled = 0;

        for slice in &self.0 {
            let rest = slice.get(skip..).unwrap_or_default();
            skip = skip.saturating_sub(slice.len());

            let len = rest.len().min(buffer.len() - filled);
            buffer[filled..filled + len].copy_from_slice(&rest[..len]);
            filled += len;
        }
        filled
    }

    /// Keeps the batches whose records all precede the offset `end`.
    pub fn truncate_to_offset(&mut self, end: Offset) {
        let mut kept_bytes = 0;
        while let Some(header) = self.header_at(kept_bytes)
            && header.last_offset() < end
        {
            kept_bytes += header.size;
        }

        for slice in &mut self.0 {
            slice.truncate(kept_bytes);
            kept_bytes -= slice.len();
        }
        self.0.retain(|slice| !slice.is_empty());
    }

    /// Returns the offset after the last whole batch, if there is one.
    #[must_use]
    pub fn end_offset(&self) -> Option<Offset> {
        let len = self.len();
        let mut position = 0;
        let mut end = None;

        while let Some(header) = self.header_at(position)
            && position + header.size <= len
        {
            position += header.size;
            end = end.max(Some(header.next_offset()));
        }
        end
    }

    fn header_at(&self, position: usize) -> Option<BatchHeader> {
        let mut raw = [0; BATCH_OVERHEAD];
        let len = self.read_at(position, &mut raw);
        BatchHeader::parse(&raw[..len]).ok()
    }
}

/// The result of a timestamp lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimestampLookupResult {
    /// The record's timestamp.
    pub timestamp: Timestamp,
    /// The record's offset.
    pub offset: Offset,
    /// The leader epoch in which the record was appended.
    pub epoch: LeaderEpoch,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum SegmentPart {
    Index(IndexKind),
    Chunk(u64),
}

/// A caching reader of remote segments.
#[derive(Debug)]
pub struct RemoteSegmentReader {
    store: Arc<RemoteSegmentStore>,
    manifests: Cache<Uuid, Arc<Manifest>>,
    part_cache: Cache<(Uuid, SegmentPart), Bytes>,
    /// Each download of a chunk holds one permit, which bounds the memory of chunks that do not fit in the cache.
    pub(crate) download_slots: Semaphore,
    /// The total number of permits of `download_slots`.
    max_downloads: Mutex<usize>,
}

impl RemoteSegmentReader {
    /// Creates a reader for `store`, with the cache size from its settings.
    #[must_use]
    pub fn new(store: Arc<RemoteSegmentStore>) -> Arc<RemoteSegmentReader> {
        let part_cache = Cache::new(store.settings().cache_bytes);
        Arc::new(RemoteSegmentReader {
            store,
            manifests: Cache::new(MAX_CACHED_MANIFESTS),
            part_cache,
            download_slots: Semaphore::new(DEFAULT_MAX_DOWNLOADS),
            max_downloads: Mutex::new(DEFAULT_MAX_DOWNLOADS),
        })
    }

    /// Sets the number of chunks that are downloaded concurrently. Reads of cached chunks never wait. Only unused slots
    /// can be removed, so call this repeatedly to lower the number under load.
    pub fn set_max_downloads(&self, count: usize) {
        let mut current = self.max_downloads.lock();
        if count > *current {
            self.download_slots.add_permits(count - *current);
            *current = count;
        } else if count < *current {
            let removed = self.download_slots.forget_permits(*current - count);
            *current -= removed;
        }
    }

    /// Returns the number of bytes that the cache currently holds.
    #[must_use]
    pub fn cached_bytes(&self) -> usize {
        self.part_cache.size_bytes()
    }

    async fn manifest(
        &self,
        source: &RemoteSegmentRef,
    ) -> Result<Arc<Manifest>, RemoteStorageError> {
        let cell = self.manifests.get_or_insert(&source.segment.id, 1);
        let load = || async {
            self.store
                .fetch_manifest(&source.topic_partition, &source.segment)
                .await
                .map(Arc::new)
        };
        cell.get_or_try_init(load).await.cloned()
    }

    /// Returns one of the segment's index files, or empty bytes if it has none of this kind.
    ///
    /// # Errors
    ///
    /// Fails if a request to the object store fails.
    pub async fn read_index(
        &self,
        source: &RemoteSegmentRef,
        kind: IndexKind,
    ) -> Result<Bytes, RemoteStorageError> {
        let manifest = self.manifest(source).await?;
        let Some(range) = manifest.index_range(kind) else {
            return Ok(Bytes::new());
        };

        let len = range.end - range.start;
        if len > INDEX_BYTES_MAX {
            return Err(source.corruption_error(format!("invalid index size: {len} bytes")));
        }

        let key = (source.segment.id, SegmentPart::Index(kind));
        let cell = self
            .part_cache
            .get_or_insert(&key, usize::try_from(len).unwrap_or(usize::MAX));
        let load = || {
            self.store
                .fetch_part(source.as_parts(), &manifest, layout::INDEXES_SUFFIX, range)
        };
        cell.get_or_try_init(load).await.cloned()
    }

    /// Returns a chunk's original bytes, from the cache if possible.
    async fn read_chunk(
        &self,
        source: &RemoteSegmentRef,
        manifest: &Manifest,
        chunk: u64,
    ) -> Result<Bytes, RemoteStorageError> {
        let cell = self
            .part_cache
            .get_or_insert(&source.chunk_key(chunk), chunk_len(manifest, chunk));
        let load = || self.load_chunk(source, manifest, chunk);
        cell.get_or_try_init(load).await.cloned()
    }

    /// Downloads, decrypts and decompresses a chunk, once a download slot is free.
    async fn load_chunk(
        &self,
        source: &RemoteSegmentRef,
        manifest: &Manifest,
        chunk: u64,
    ) -> Result<Bytes, RemoteStorageError> {
        let _slot = self
            .download_slots
            .acquire()
            .await
            .expect("the semaphore is never closed");

        let range = manifest.chunks.stored_range(chunk);
        let stored = self
            .store
            .fetch_part(source.as_parts(), manifest, layout::LOG_SUFFIX, range)
            .await?;
        if !manifest.is_compressed {
            return Ok(stored);
        }

        let len = chunk_len(manifest, chunk);
        let decompressed = self
            .store
            .compute(move || layout::open_chunk(&stored, len))
            .await?;
        match decompressed {
            Ok(bytes) => Ok(Bytes::from(bytes)),
            Err(error) => Err(source.corruption_error(error)),
        }
    }

    /// Prefetches the chunks that follow chunk number `last`, up to the configured prefetch size. Skips chunks for
    /// which the cache has no room.
    fn read_ahead(
        self: &Arc<Self>,
        source: &RemoteSegmentRef,
        manifest: &Arc<Manifest>,
        last: u64,
    ) {
        let read_ahead_bytes = self.store.settings().read_ahead_bytes;
        let prefetch_count = read_ahead_bytes.div_ceil(manifest.chunks.chunk_bytes);
        let later_chunks = last + 1..manifest.chunks.chunk_count();

        for chunk in later_chunks.take(usize::try_from(prefetch_count).unwrap_or(0)) {
            let len = chunk_len(manifest, chunk);
            let Some(cell) = self
                .part_cache
                .reserve_for_prefetch(&source.chunk_key(chunk), len)
            else {
                continue;
            };

            let reader = Arc::clone(self);
            let source = source.clone();
            let manifest = Arc::clone(manifest);
            tokio::spawn(async move {
                let load = || reader.load_chunk(&source, &manifest, chunk);
                if let Err(error) = cell.get_or_try_init(load).await {
                    tracing::debug!(%error, "failed to prefetch a chunk; it will be fetched again when it is needed");
                }
            });
        }
    }

    /// Marks the chunks before the byte range `read` as consumed, so that the cache evicts them first.
    ///
    /// The chunks within `read` are marked only if the range reaches the end of the segment. Otherwise the last batch
    /// in the range may be cut off, and the next fetch will read it again.
    fn mark_consumed(&self, source: &RemoteSegmentRef, manifest: &Manifest, read: Range<u64>) {
        let chunks = &manifest.chunks;
        let previous_read_start = read.start.saturating_sub(read.end - read.start);
        let first = chunks.chunk_at(previous_read_start).saturating_sub(1);
        let end = if read.end == chunks.file_bytes {
            chunks.chunk_count()
        } else {
            chunks.chunk_at(read.start)
        };

        for chunk in first..end {
            self.part_cache
                .lower_priority(&source.chunk_key(chunk), EvictionPriority::Consumed);
        }
    }

    /// Reads `len` bytes of the segment file, or fewer at its end.
    async fn read_bytes(
        &self,
        source: &RemoteSegmentRef,
        manifest: &Manifest,
        position: u64,
        len: usize,
    ) -> Result<RemoteRecords, RemoteStorageError> {
        let mut records = RemoteRecords::default();
        self.read_bytes_into(source, manifest, position, len, &mut records)
            .await?;
        Ok(records)
    }

    /// Like [`RemoteSegmentReader::read_bytes`], but appends the bytes to the given `RemoteRecords`. If a chunk cannot
    /// be read, the bytes before that chunk have still been appended.
    async fn read_bytes_into(
        &self,
        source: &RemoteSegmentRef,
        manifest: &Manifest,
        position: u64,
        len: usize,
        RemoteRecords(parts): &mut RemoteRecords,
    ) -> Result<(), RemoteStorageError> {
        let chunks = &manifest.chunks;
        let end = position.saturating_add(len as u64).min(chunks.file_bytes);

        let mut from = position;
        while from < end {
            let chunk = chunks.chunk_at(from);
            let chunk_range = chunks.original_range(chunk);
            let chunk_bytes = self.read_chunk(source, manifest, chunk).await?;

            let to = end.min(chunk_range.end);
            let start_in_chunk = (from - chunk_range.start) as usize;
            let end_in_chunk = (to - chunk_range.start) as usize;
            parts.push(slice_or_copy(&chunk_bytes, start_in_chunk..end_in_chunk));

            if to == chunk_range.end {
                // The chunk is not consumed yet, because the next fetch may read its last batch again.
                self.part_cache
                    .lower_priority(&source.chunk_key(chunk), EvictionPriority::ReadToEnd);
            }
            from = to;
        }
        Ok(())
    }

    /// Reads the batch header at `position` and checks that the batch ends within the segment. Returns `None` at the
    /// end of the segment.
    async fn read_batch_header(
        &self,
        source: &RemoteSegmentRef,
        manifest: &Manifest,
        position: u64,
    ) -> Result<Option<BatchHeader>, RemoteStorageError> {
        if position >= manifest.chunks.file_bytes {
            return Ok(None);
        }

        let mut raw = [0; BATCH_OVERHEAD];
        let bytes = self
            .read_bytes(source, manifest, position, raw.len())
            .await?;
        let len = bytes.read_at(0, &mut raw);
        let header =
            BatchHeader::parse(&raw[..len]).map_err(|error| source.corruption_error(error))?;

        if position + header.size as u64 > manifest.chunks.file_bytes {
            return Err(source.corruption_error("the last batch is incomplete"));
        }
        Ok(Some(header))
    }

    /// Returns the position in the segment file at which to start scanning for the record at `offset`, according to the
    /// offset index.
    async fn indexed_position_for_offset(
        &self,
        source: &RemoteSegmentRef,
        offset: Offset,
    ) -> Result<u64, RemoteStorageError> {
        let index = self.read_index(source, IndexKind::Offsets).await?;
        let (entries, _) = index.as_chunks::<OFFSET_ENTRY_BYTES>();

        let relative_offset = offset.0.saturating_sub(source.segment.first_offset.0);
        let earlier_count =
            entries.partition_point(|entry| read_big_endian(&entry[..4]) <= relative_offset);
        match entries[..earlier_count].last() {
            Some(entry) => Ok(read_big_endian(&entry[4..]) as u64),
            None => Ok(0),
        }
    }

    /// Returns the offset at which to start scanning for the first record at or after `time`, according to the time
    /// index.
    async fn indexed_offset_for_time(
        &self,
        source: &RemoteSegmentRef,
        time: Timestamp,
    ) -> Result<Offset, RemoteStorageError> {
        let index = self.read_index(source, IndexKind::Timestamp).await?;
        let (entries, _) = index.as_chunks::<TIME_ENTRY_BYTES>();

        let earlier_count = entries.partition_point(|entry| read_big_endian(&entry[..8]) < time.0);
        let relative_offset = match entries[..earlier_count].last() {
            Some(entry) => read_big_endian(&entry[8..]),
            None => 0,
        };
        Ok(Offset(source.segment.first_offset.0 + relative_offset))
    }

    /// Reads up to `bytes_max` bytes of batches, starting with the one that contains `from`. With `at_least_one`, the
    /// first batch is returned even if it exceeds the limit (KIP-74).
    ///
    /// # Errors
    ///
    /// Fails on an object store error or corruption within the first batch. A later failure only shortens the result.
    pub async fn read(
        self: &Arc<Self>,
        source: &RemoteSegmentRef,
        from: Offset,
        bytes_max: usize,
        at_least_one: bool,
    ) -> Result<RemoteRecords, RemoteStorageError> {
        let manifest = self.manifest(source).await?;
        let (position, first_batch) = self.find_batch(source, &manifest, from).await?;

        let len = if first_batch.size <= bytes_max {
            bytes_max
        } else if at_least_one {
            first_batch.size
        } else {
            return Ok(RemoteRecords::default());
        };

        let mut records = RemoteRecords::default();
        let result = self
            .read_bytes_into(source, &manifest, position, len, &mut records)
            .await;
        if let Err(error) = result {
            if records.len() < first_batch.size {
                return Err(error);
            }
            tracing::debug!(%error, "failed to read a chunk of a remote segment; returning the data before it, and retrying on the next read");
        }

        let end = position + records.len() as u64;
        let last_chunk = manifest.chunks.chunk_at(end.saturating_sub(1));
        self.mark_consumed(source, &manifest, position..end);
        self.read_ahead(source, &manifest, last_chunk);
        Ok(records)
    }

    /// Returns the position and header of the first batch that ends at or after `offset`.
    async fn find_batch(
        &self,
        source: &RemoteSegmentRef,
        manifest: &Manifest,
        offset: Offset,
    ) -> Result<(u64, BatchHeader), RemoteStorageError> {
        let mut position = self.indexed_position_for_offset(source, offset).await?;

        while let Some(header) = self.read_batch_header(source, manifest, position).await? {
            if header.last_offset() >= offset {
                return Ok((position, header));
            }
            position += header.size as u64;
        }

        Err(source.corruption_error(format!("the record at offset {offset} is missing")))
    }

    /// Returns the first record with a timestamp at or after `time` and an offset at or after `from`.
    ///
    /// # Errors
    ///
    /// Fails on an object store error or corruption. A record larger than `record_bytes_max` counts as corruption.
    pub async fn find_time(
        &self,
        source: &RemoteSegmentRef,
        time: Timestamp,
        from: Offset,
        record_bytes_max: usize,
    ) -> Result<Option<TimestampLookupResult>, RemoteStorageError> {
        let manifest = self.manifest(source).await?;
        let start = from.max(self.indexed_offset_for_time(source, time).await?);
        let mut position = self.indexed_position_for_offset(source, start).await?;

        while let Some(header) = self.read_batch_header(source, &manifest, position).await? {
            let may_have_record = header.max_timestamp >= time && header.last_offset() >= from;
            if may_have_record {
                let mut batch = vec![0; header.size];
                let bytes = self
                    .read_bytes(source, &manifest, position, header.size)
                    .await?;
                let len = bytes.read_at(0, &mut batch);

                let record = find_record_by_timestamp(&batch[..len], time, from, record_bytes_max)
                    .map_err(|error| source.corruption_error(error))?;
                if record.is_some() {
                    return Ok(record);
                }
            }

            position += header.size as u64;
        }
        Ok(None)
    }

    /// Adds to `found` each aborted transaction whose marker is in this segment and whose offsets overlap the range
    /// from `from` to `upper` (exclusive). Returns true if no later segment can contain another such transaction.
    ///
    /// # Errors
    ///
    /// Fails if a request to the object store fails.
    pub async fn collect_aborted_transactions(
        &self,
        source: &RemoteSegmentRef,
        from: Offset,
        upper: Offset,
        found: &mut Vec<TxnEntry>,
    ) -> Result<bool, RemoteStorageError> {
        if !source.segment.has_aborted {
            return Ok(false);
        }

        let index = self.read_index(source, IndexKind::Aborted).await?;
        for entry in TxnEntry::parse_all(&index) {
            let overlaps = entry.last_offset >= from && entry.first_offset < upper;
            if overlaps {
                found.push(entry);
            }

            // Every transaction that started before `upper` had ended when this marker was written.
            if entry.last_stable_offset >= upper {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn chunk_len(manifest: &Manifest, chunk: u64) -> usize {
    let range = manifest.chunks.original_range(chunk);
    usize::try_from(range.end - range.start).unwrap_or(usize::MAX)
}

/// Returns `range` of a chunk. If the range covers at most half of the chunk, copies it, because a reference would keep
/// the whole chunk in memory until the client has read the response.
fn slice_or_copy(chunk: &Bytes, range: Range<usize>) -> Bytes {
    if range.len() * 2 > chunk.len() {
        chunk.slice(range)
    } else {
        Bytes::copy_from_slice(&chunk[range])
    }
}

fn read_big_endian(bytes: &[u8]) -> i64 {
    bytes
        .iter()
        .fold(0, |number, byte| (number << 8) | i64::from(*byte))
}

/// Returns the first record of a batch with a timestamp at or after `time` and an offset at or after `from`.
fn find_record_by_timestamp(
    batch: &[u8],
    time: Timestamp,
    from: Offset,
    record_bytes_max: usize,
) -> Result<Option<TimestampLookupResult>, record::BatchError> {
    let (view, _) = BatchView::parse(batch)?;
    let header = &view.header;
    let epoch = header.leader_epoch;

    // With log append time, every record has the timestamp of its batch.
    if header.timestamp_type() == TimestampType::LogAppendTime && header.base_offset >= from {
        return Ok(Some(TimestampLookupResult {
            timestamp: header.max_timestamp,
            offset: header.base_offset,
            epoch,
        }));
    }

    let mut first_match = None;
    let mut scratch = CompressionScratch::default();
    view.for_each_timestamp(&mut scratch, record_bytes_max, |timestamp, offset| {
        if timestamp >= time && offset >= from {
            first_match = Some(TimestampLookupResult {
                timestamp,
                offset,
                epoch,
            });
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    })?;
    Ok(first_match)
}
