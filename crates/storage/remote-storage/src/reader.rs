//! Reads of copied segments: batches by offset, records by time, aborted transactions.
//!
//! Chunks and indexes come through a bounded cache, and the next chunks are fetched while one is being read. A load
//! goes on when its reader has gone: the client's next fetch finds it.

use crate::cache::{Cache, Need};
use crate::store::{Fault, Store};
use bytes::Bytes;
use partition_log::TxnEntry;
use record::{BATCH_OVERHEAD, BatchHeader, BatchView, Scratch, TimestampType};
use remote_log::layout::{self, BadObject, IndexKind, Manifest};
use remote_log::{Place, RemoteSegment};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use types::{LeaderEpoch, Offset, Timestamp, Uuid};

/// Manifests that are remembered: some hundred bytes each, and more where chunks are compressed.
const MANIFESTS_MAX: usize = 1_000;
/// An index is no larger: Kafka's `segment.index.bytes` is 10 MiB by default.
const INDEX_BYTES_MAX: u64 = 256 << 20;

/// A copied segment, to be read.
#[derive(Clone, Debug)]
pub struct Copied {
    /// Its partition.
    pub place: Arc<Place>,
    /// Its entry in the metadata.
    pub segment: Arc<RemoteSegment>,
}

impl Copied {
    fn of(&self) -> (&Place, &RemoteSegment) {
        (&self.place, &self.segment)
    }

    fn damaged(&self, what: impl std::fmt::Display) -> Fault {
        let key = format!("segment {} of {}-{}", self.segment.id, self.place.topic, self.place.partition);
        Fault::Damaged { key, source: BadObject::Chunk(what.to_string()) }
    }
}

/// Whole batches, of which the last may be cut off, as Kafka's are.
#[derive(Clone, Debug, Default)]
pub struct Records(Vec<Bytes>);

impl Records {
    /// Bytes of all.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.iter().map(Bytes::len).sum()
    }

    /// Whether there is none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The bytes from `position` on that lie side by side; none at the end.
    #[must_use]
    pub fn piece(&self, mut position: usize) -> &[u8] {
        for piece in &self.0 {
            if let Some(rest) = piece.get(position..).filter(|rest| !rest.is_empty()) {
                return rest;
            }
            position -= piece.len();
        }
        &[]
    }

    /// Copies bytes from `position` on into `buffer`; returns how many.
    #[must_use]
    pub fn read_at(&self, position: usize, buffer: &mut [u8]) -> usize {
        let (mut skip, mut filled) = (position, 0);
        for piece in &self.0 {
            let rest = piece.get(skip..).unwrap_or_default();
            skip = skip.saturating_sub(piece.len());
            let len = rest.len().min(buffer.len() - filled);
            buffer[filled..filled + len].copy_from_slice(&rest[..len]);
            filled += len;
        }
        filled
    }
}

/// A record by its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundTime {
    /// The record's timestamp.
    pub timestamp: Timestamp,
    /// Its offset.
    pub offset: Offset,
    /// The epoch that it was appended in.
    pub epoch: LeaderEpoch,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Piece {
    Index(IndexKind),
    Chunk(u64),
}

/// Reads a store through a cache.
#[derive(Debug)]
pub struct Reader {
    store: Arc<Store>,
    manifests: Cache<Uuid, Arc<Manifest>>,
    pieces: Cache<(Uuid, Piece), Bytes>,
}

impl Reader {
    /// Over this store, with the cache that its settings allow.
    #[must_use]
    pub fn new(store: Arc<Store>) -> Arc<Reader> {
        let pieces = Cache::new(store.settings().cache_bytes);
        Arc::new(Reader { store, manifests: Cache::new(MANIFESTS_MAX), pieces })
    }

    /// Bytes in the cache.
    #[must_use]
    pub fn cached_bytes(&self) -> usize {
        self.pieces.bytes()
    }

    async fn manifest(&self, copied: &Copied) -> Result<Arc<Manifest>, Fault> {
        let cell = self.manifests.slot(&copied.segment.id, 1);
        let load = || async { self.store.manifest(&copied.place, &copied.segment).await.map(Arc::new) };
        cell.get_or_try_init(load).await.cloned()
    }

    /// One of the files that stood beside the segment; empty when there is none.
    ///
    /// # Errors
    /// Those of the store.
    pub async fn index(&self, copied: &Copied, kind: IndexKind) -> Result<Bytes, Fault> {
        let manifest = self.manifest(copied).await?;
        let Some(range) = manifest.index(kind) else { return Ok(Bytes::new()) };
        let len = range.end - range.start;
        if len > INDEX_BYTES_MAX {
            return Err(copied.damaged(format!("invalid index size: {len} bytes")));
        }
        let cell =
            self.pieces.slot(&(copied.segment.id, Piece::Index(kind)), usize::try_from(len).unwrap_or(usize::MAX));
        cell.get_or_try_init(|| self.store.part(copied.of(), &manifest, layout::INDEXES, range)).await.cloned()
    }

    async fn chunk(&self, copied: &Copied, manifest: &Manifest, at: u64) -> Result<Bytes, Fault> {
        let cell = self.pieces.slot(&(copied.segment.id, Piece::Chunk(at)), chunk_len(manifest, at));
        cell.get_or_try_init(|| self.load_chunk(copied, manifest, at)).await.cloned()
    }

    async fn load_chunk(&self, copied: &Copied, manifest: &Manifest, at: u64) -> Result<Bytes, Fault> {
        let stored = self.store.part(copied.of(), manifest, layout::LOG, manifest.chunks.stored(at)).await?;
        if !manifest.is_compressed {
            return Ok(stored);
        }
        layout::open_chunk(&stored, chunk_len(manifest, at)).map(Bytes::from).map_err(|error| copied.damaged(error))
    }

    /// Fetches the chunks after one that is being read, as far as the settings say and the cache has room.
    fn read_ahead(self: &Arc<Self>, copied: &Copied, manifest: &Arc<Manifest>, last: u64) {
        let ahead = self.store.settings().read_ahead_bytes.div_ceil(manifest.chunks.chunk_bytes);
        for at in (last + 1..manifest.chunks.count()).take(usize::try_from(ahead).unwrap_or(0)) {
            let key = (copied.segment.id, Piece::Chunk(at));
            let Some(cell) = self.pieces.slot_ahead(&key, chunk_len(manifest, at)) else { continue };
            let (reader, copied, manifest) = (Arc::clone(self), copied.clone(), Arc::clone(manifest));
            tokio::spawn(async move {
                if let Err(error) = cell.get_or_try_init(|| reader.load_chunk(&copied, &manifest, at)).await {
                    tracing::debug!(%error, "a chunk could not be fetched ahead: its reader will try again");
                }
            });
        }
    }

    /// Tells the cache of the chunks that a reader has passed: those of its fetch before this one. The chunks of this
    /// fetch stay, because the next one may begin with a batch that is cut off here, unless the segment ends.
    fn spend(&self, copied: &Copied, manifest: &Manifest, read: Range<u64>) {
        let chunks = &manifest.chunks;
        let first = chunks.at(read.start.saturating_sub(read.end - read.start)).saturating_sub(1);
        let end = if read.end == chunks.file_bytes { chunks.count() } else { chunks.at(read.start) };
        (first..end).for_each(|at| self.pieces.lower(&(copied.segment.id, Piece::Chunk(at)), Need::Spent));
    }

    /// Bytes of the segment file, fewer at its end.
    async fn bytes(&self, copied: &Copied, manifest: &Manifest, position: u64, len: usize) -> Result<Records, Fault> {
        let mut records = Records::default();
        self.append(copied, manifest, position, len, &mut records).await.map(|()| records)
    }

    /// As [`Reader::bytes`]; after an error, `records` has the bytes before the chunk that failed.
    async fn append(
        &self,
        copied: &Copied,
        manifest: &Manifest,
        position: u64,
        len: usize,
        Records(pieces): &mut Records,
    ) -> Result<(), Fault> {
        let end = manifest.chunks.file_bytes.min(position.saturating_add(len as u64));
        let mut from = position;
        while from < end {
            let at = manifest.chunks.at(from);
            let part = manifest.chunks.part(at);
            let chunk = self.chunk(copied, manifest, at).await?;
            let to = end.min(part.end);
            let piece = (from - part.start) as usize..(to - part.start) as usize;
            // A piece keeps its whole chunk in memory, for as long as a client takes to read it. A small one must not.
            let is_large = piece.len() * 2 > chunk.len();
            pieces.push(if is_large { chunk.slice(piece) } else { Bytes::copy_from_slice(&chunk[piece]) });
            if to == part.end {
                self.pieces.lower(&(copied.segment.id, Piece::Chunk(at)), Need::Passed);
            }
            from = to;
        }
        Ok(())
    }

    /// The header of the batch at `position`, which lies whole within the segment; `None` at its end.
    async fn header(&self, copied: &Copied, manifest: &Manifest, position: u64) -> Result<Option<BatchHeader>, Fault> {
        if position >= manifest.chunks.file_bytes {
            return Ok(None);
        }
        let mut raw = [0; BATCH_OVERHEAD];
        let read = self.bytes(copied, manifest, position, raw.len()).await?.read_at(0, &mut raw);
        let header = BatchHeader::parse(&raw[..read]).map_err(|error| copied.damaged(error))?;
        if position + header.size as u64 > manifest.chunks.file_bytes {
            return Err(copied.damaged("its last batch is cut off"));
        }
        Ok(Some(header))
    }

    /// A place in the segment from which on the record at `offset` is found.
    async fn position_before(&self, copied: &Copied, offset: Offset) -> Result<u64, Fault> {
        let index = self.index(copied, IndexKind::Offsets).await?;
        let relative = offset.0.saturating_sub(copied.segment.first.0);
        let (entries, _) = index.as_chunks::<8>();
        let int = |bytes: &[u8]| bytes.iter().fold(0_i64, |number, byte| (number << 8) | i64::from(*byte));
        let after = entries.partition_point(|entry| int(&entry[..4]) <= relative);
        Ok(after.checked_sub(1).map_or(0, |at| int(&entries[at][4..]) as u64))
    }

    /// The batches from the one that holds `from` on, at most `bytes_max` bytes. With `at_least_one` the first batch
    /// comes even when it is larger (KIP-74).
    ///
    /// # Errors
    /// When the store fails, or the segment is damaged, within the first batch. A later fault shortens the result.
    pub async fn read(
        self: &Arc<Self>,
        copied: &Copied,
        from: Offset,
        bytes_max: usize,
        at_least_one: bool,
    ) -> Result<Records, Fault> {
        let manifest = self.manifest(copied).await?;
        let mut position = self.position_before(copied, from).await?;
        let first = loop {
            let header = self.header(copied, &manifest, position).await?;
            let header = header.ok_or_else(|| copied.damaged(format!("it lacks the record at offset {from}")))?;
            if header.last_offset() >= from {
                break header;
            }
            position += header.size as u64;
        };
        let len = if first.size <= bytes_max || !at_least_one { bytes_max } else { first.size };
        if first.size > len {
            return Ok(Records::default());
        }
        let mut records = Records::default();
        match self.append(copied, &manifest, position, len, &mut records).await {
            Err(fault) if records.len() < first.size => return Err(fault),
            Err(fault) => tracing::debug!(%fault, "remote read ended early; the next read retries the chunk"),
            Ok(()) => {}
        }
        let last = (position + records.len() as u64).saturating_sub(1);
        self.spend(copied, &manifest, position..position + records.len() as u64);
        self.read_ahead(copied, &manifest, manifest.chunks.at(last));
        Ok(records)
    }

    /// The first record at or after `time`, and not below `from`.
    ///
    /// # Errors
    /// Those of the store; damage, which a record of more than `record_bytes_max` bytes counts as.
    pub async fn find_time(
        &self,
        copied: &Copied,
        time: Timestamp,
        from: Offset,
        record_bytes_max: usize,
    ) -> Result<Option<FoundTime>, Fault> {
        let manifest = self.manifest(copied).await?;
        let times = self.index(copied, IndexKind::Times).await?;
        let (entries, _) = times.as_chunks::<12>();
        let long = |bytes: &[u8]| bytes.iter().fold(0_i64, |number, byte| (number << 8) | i64::from(*byte));
        let after = entries.partition_point(|entry| long(&entry[..8]) < time.0);
        let before = after.checked_sub(1).map_or(0, |at| long(&entries[at][8..]));
        let start = from.max(Offset(copied.segment.first.0 + before));
        let mut position = self.position_before(copied, start).await?;
        while let Some(header) = self.header(copied, &manifest, position).await? {
            if header.max_timestamp >= time && header.last_offset() >= from {
                let mut batch = vec![0; header.size];
                let read = self.bytes(copied, &manifest, position, header.size).await?.read_at(0, &mut batch);
                let found = first_at(&batch[..read], time, from, record_bytes_max);
                if let Some(found) = found.map_err(|error| copied.damaged(error))? {
                    return Ok(Some(found));
                }
            }
            position += header.size as u64;
        }
        Ok(None)
    }

    /// Adds the transactions that were aborted and overlap the offsets from `from` to `upper` (exclusive), as far as
    /// their markers lie in this segment. Returns whether none can follow in later segments.
    ///
    /// # Errors
    /// Those of the store.
    pub async fn aborted(
        &self,
        copied: &Copied,
        from: Offset,
        upper: Offset,
        found: &mut Vec<TxnEntry>,
    ) -> Result<bool, Fault> {
        if !copied.segment.has_aborted {
            return Ok(false);
        }
        let index = self.index(copied, IndexKind::Aborted).await?;
        for entry in TxnEntry::all(&index) {
            if entry.last_offset >= from && entry.first_offset < upper {
                found.push(entry);
            }
            if entry.last_stable_offset >= upper {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

fn chunk_len(manifest: &Manifest, at: u64) -> usize {
    let part = manifest.chunks.part(at);
    usize::try_from(part.end - part.start).unwrap_or(usize::MAX)
}

/// The first record of a batch at or after `time`, and not below `from`.
fn first_at(
    batch: &[u8],
    time: Timestamp,
    from: Offset,
    record_bytes_max: usize,
) -> Result<Option<FoundTime>, record::BatchError> {
    let (view, _) = BatchView::parse(batch)?;
    let header = &view.header;
    let epoch = header.leader_epoch;
    if header.timestamp_type() == TimestampType::LogAppendTime && header.base_offset >= from {
        return Ok(Some(FoundTime { timestamp: header.max_timestamp, offset: header.base_offset, epoch }));
    }
    let mut found = None;
    view.for_each_time(&mut Scratch::default(), record_bytes_max, |timestamp, offset| {
        if timestamp >= time && offset >= from {
            found = Some(FoundTime { timestamp, offset, epoch });
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    })?;
    Ok(found)
}
