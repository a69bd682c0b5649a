//! Handles one connection to the minimal reference broker: splits the stream into frames and serves the few requests
//! that the load generators and librdkafka send.

use super::DiskMode;
use super::log::{Broker, Partition, PendingBatch, Topic};
use crate::wire::batch;
use crate::wire::{Reader, Writer, read_i32_at};
use conformance::error::{TestError, ensure, fail};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// The initial buffer size, enough for a few typical frames. It grows to fit the largest frame.
const INITIAL_BUFFER_BYTES: usize = 1 << 20;
/// The initial buffer size when there are thousands of connections.
const SMALL_BUFFER_BYTES: usize = 4 << 10;
/// The maximum frame size. The load generators never send more.
const FRAME_BYTES_MAX: usize = 64 << 20;
/// The supported APIs as (key, minimum version, maximum version), for ApiVersions.
const SUPPORTED_APIS: [(i16, i16, i16); 8] =
    [(0, 3, 7), (1, 4, 11), (2, 1, 2), (3, 0, 4), (18, 0, 2), (19, 4, 4), (20, 3, 3), (22, 0, 1)];

/// What remains to be done for a request, besides sending the response bytes in [`Session::output`].
pub enum RequestOutcome {
    /// The response is complete in the session's output buffer.
    Done,
    /// A range of a log file that must be sent after the bytes in the session's `output` buffer.
    FileRange {
        /// The partition whose file to read.
        partition: Arc<Partition>,
        /// The position in the file.
        file_position: u64,
        /// The number of bytes.
        length: usize,
    },
    /// A fetch at the end of the log, which has to wait.
    Wait(Fetch),
}

/// A Fetch request for one partition.
pub struct Fetch {
    correlation_id: i32,
    topic: Vec<u8>,
    index: i32,
    /// The partition whose log is read.
    pub partition: Arc<Partition>,
    /// The fetch offset.
    pub offset: i64,
    /// The maximum wait time.
    pub max_wait: Duration,
    max_bytes: u64,
}

/// The state of a connection.
pub struct Session {
    broker: Arc<Broker>,
    buffer: Vec<u8>,
    start: usize,
    end: usize,
    pending_batches: Vec<PendingBatch>,
    cached_topic: Option<(Vec<u8>, Arc<Topic>)>,
    /// Bytes to be sent after [`Session::commit_pending_batches`].
    pub output: Vec<u8>,
}

impl Session {
    /// Creates a session. `many` selects a small buffer, for use with thousands of connections.
    pub fn new(broker: &Arc<Broker>, many: bool) -> Session {
        let buffer = vec![0; if many { SMALL_BUFFER_BYTES } else { INITIAL_BUFFER_BYTES }];
        let broker = Arc::clone(broker);
        Session {
            broker,
            buffer,
            start: 0,
            end: 0,
            pending_batches: Vec::new(),
            cached_topic: None,
            output: Vec::new(),
        }
    }

    /// Returns the free buffer space to receive into.
    pub fn spare_buffer(&mut self) -> &mut [u8] {
        if self.start == self.end {
            (self.start, self.end) = (0, 0);
        }
        if self.end == self.buffer.len() && self.start > 0 {
            self.buffer.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.end - self.start);
        }
        if self.end == self.buffer.len() {
            self.buffer.resize(self.buffer.len() * 2, 0);
        }
        &mut self.buffer[self.end..]
    }

    /// Records that `bytes` bytes were written into [`Session::spare_buffer`].
    pub fn mark_received(&mut self, bytes: usize) {
        self.end += bytes;
    }

    /// Handles the next complete frame, if there is one.
    pub fn handle_next_frame(&mut self) -> Result<Option<RequestOutcome>, TestError> {
        if self.end - self.start < 4 {
            return Ok(None);
        }
        let size = usize::try_from(read_i32_at(&self.buffer, self.start).unwrap_or(-1)).unwrap_or(usize::MAX);
        ensure((8..=FRAME_BYTES_MAX).contains(&size), || format!("invalid frame size: {size} bytes"))?;
        if self.end - self.start < 4 + size {
            return Ok(None);
        }
        let frame = self.start + 4..self.start + 4 + size;
        self.start = frame.end;
        self.handle_request(frame).map(Some)
    }

    /// Stores the received batches, and syncs them if the configured disk mode requires it. Call this before sending
    /// the responses in `output`.
    pub fn commit_pending_batches(&mut self) -> Result<(), TestError> {
        self.broker.commit_batches(&self.buffer, &mut self.pending_batches)
    }

    /// Writes the received batches like [`Session::commit_pending_batches`], but does not sync them. Returns the
    /// encoded responses and the batches, which the caller must sync before sending the responses.
    pub fn write_without_sync(&mut self) -> Result<(Vec<u8>, Vec<PendingBatch>), TestError> {
        self.broker.write_batches(&self.buffer, &self.pending_batches)?;
        Ok((std::mem::take(&mut self.output), std::mem::take(&mut self.pending_batches)))
    }

    /// Returns the number of batches that have a file position but are not written yet.
    pub fn pending_batch_count(&self) -> usize {
        self.pending_batches.len()
    }

    fn handle_request(&mut self, frame: Range<usize>) -> Result<RequestOutcome, TestError> {
        let mut reader = Reader::new(&self.buffer[frame.clone()]);
        let (key, version, correlation_id) = (reader.i16()?, reader.i16()?, reader.i32()?);
        reader.string()?;
        let body = frame.start + reader.position..frame.end;
        match key {
            0 => self.handle_produce(correlation_id, body),
            1 => self.handle_fetch(correlation_id, body),
            _ => self.handle_other_request(key, version, correlation_id, body),
        }
    }

    fn handle_produce(&mut self, correlation_id: i32, body: Range<usize>) -> Result<RequestOutcome, TestError> {
        let start = self.output.len();
        let mut out = Writer(std::mem::take(&mut self.output));
        out.i32(0).i32(correlation_id);
        let mut reader = Reader::new(&self.buffer[body.clone()]);
        reader.string()?; // transactional id
        let (acks, _, topics) = (reader.i16()?, reader.i32()?, reader.array_length()?);
        ensure(topics == 1, || format!("expected one topic in the Produce request, got {topics}"))?;
        let name = reader.string()?.to_vec();
        let (partitions, mut at) = (reader.array_length()?, body.start + reader.position);
        let topic = self.lookup_topic(&name)?;
        out.array_length(1).i16(name.len() as i16).0.extend_from_slice(&name);
        out.array_length(partitions);
        for _ in 0..partitions {
            let index = read_i32_at(&self.buffer, at).unwrap_or(-1);
            let length = usize::try_from(read_i32_at(&self.buffer, at + 4).unwrap_or(-1)).unwrap_or(0);
            let range = at + 8..at + 8 + length;
            ensure(range.end <= body.end, || "a batch extends past the end of its frame".to_owned())?;
            at = range.end;
            let partition = partition_at(&topic, index)?;
            let is_complete = self.broker.disk == DiskMode::Discard
                || batch::first_batch(&self.buffer[range.clone()]).is_some_and(|batch| batch.has_valid_crc());
            ensure(is_complete, || "a batch is incomplete or has an invalid checksum".to_owned())?;
            let (base, pending) = partition.reserve_batch(&mut self.buffer, range)?;
            self.pending_batches.push(pending);
            out.i32(index).i16(0).i64(base).i64(-1).i64(0);
        }
        out.i32(0);
        if acks == 0 {
            out.0.truncate(start);
        }
        self.output = out.0;
        self.write_size_prefix(start, 0);
        Ok(RequestOutcome::Done)
    }

    fn handle_fetch(&mut self, correlation_id: i32, body: Range<usize>) -> Result<RequestOutcome, TestError> {
        let mut reader = Reader::new(&self.buffer[body]);
        reader.i32()?; // replica
        let max_wait = Duration::from_millis(u64::try_from(reader.i32()?).unwrap_or(0));
        reader.position += 4 + 4 + 1 + 4 + 4; // min bytes, max bytes, isolation, session id and epoch
        let topics = reader.array_length()?;
        ensure(topics == 1, || format!("expected one topic in the Fetch request, got {topics}"))?;
        let name = reader.string()?.to_vec();
        let partitions = reader.array_length()?;
        ensure(partitions == 1, || format!("expected one partition in the Fetch request, got {partitions}"))?;
        let (index, _, offset, _) = (reader.i32()?, reader.i32()?, reader.i64()?, reader.i64()?);
        let max_bytes = u64::try_from(reader.i32()?).unwrap_or(0);
        let topic = self.lookup_topic(&name)?;
        let partition = Arc::clone(partition_at(&topic, index)?);
        self.commit_pending_batches()?;
        let fetch = Fetch { correlation_id, topic: name, index, partition, offset, max_wait, max_bytes };
        match self.try_fetch(&fetch, false) {
            Some(response) => Ok(response),
            None => Ok(RequestOutcome::Wait(fetch)),
        }
    }

    /// Responds to a Fetch request if records are available. If `anyhow` is set, responds even if there are no records.
    pub fn try_fetch(&mut self, fetch: &Fetch, anyhow: bool) -> Option<RequestOutcome> {
        let (visible, from, available) = fetch.partition.locate_offset(fetch.offset);
        if available == 0 && !anyhow {
            return None;
        }
        let length = available.min(fetch.max_bytes) as usize;
        let start = self.output.len();
        let mut out = Writer(std::mem::take(&mut self.output));
        out.i32(0).i32(fetch.correlation_id).i32(0).i16(0).i32(0);
        out.array_length(1).i16(fetch.topic.len() as i16).0.extend_from_slice(&fetch.topic);
        out.array_length(1)
            .i32(fetch.index)
            .i16(0)
            .i64(visible)
            .i64(visible)
            .i64(0)
            .i32(-1)
            .i32(-1)
            .array_length(length);
        self.output = out.0;
        self.write_size_prefix(start, length);
        Some(RequestOutcome::FileRange { partition: Arc::clone(&fetch.partition), file_position: from, length })
    }

    /// Handles the requests other than Produce and Fetch. Of these, the benchmark measures only Metadata requests with
    /// an empty topic list.
    fn handle_other_request(
        &mut self,
        key: i16,
        version: i16,
        correlation_id: i32,
        body: Range<usize>,
    ) -> Result<RequestOutcome, TestError> {
        let start = self.output.len();
        let mut out = Writer(std::mem::take(&mut self.output));
        out.i32(0).i32(correlation_id);
        let mut reader = Reader::new(&self.buffer[body]);
        match key {
            3 => handle_metadata(&self.broker, version, &mut reader, &mut out)?,
            18 => {
                out.i16(if version > 2 { 35 } else { 0 }).array_length(SUPPORTED_APIS.len());
                for (key, low, high) in SUPPORTED_APIS {
                    out.i16(key).i16(low).i16(high);
                }
                if (1..=2).contains(&version) {
                    out.i32(0);
                }
            }
            19 | 20 | 37 => {
                reader.array_length()?;
                let name = reader.string()?;
                if key != 20 {
                    self.broker.create_topic(name, reader.i32()?)?
                } else {
                    self.broker.delete_topic(name)?
                }
                out.i32(0).array_length(1).i16(name.len() as i16).0.extend_from_slice(name);
                out.i16(0);
                if key != 20 {
                    out.null_string();
                }
            }
            other => return fail(format!("the ceiling does not support API key {other}")),
        }
        self.output = out.0;
        self.write_size_prefix(start, 0);
        Ok(RequestOutcome::Done)
    }

    /// Writes the size prefix of the response that begins at `start` in the output buffer. The size includes `further`
    /// bytes that will be sent from a file.
    fn write_size_prefix(&mut self, start: usize, further: usize) {
        if let Some(size) = (self.output.len() - start + further).checked_sub(4) {
            let size = i32::try_from(size).unwrap_or(i32::MAX);
            if let Some(size_field) = self.output.get_mut(start..start + 4) {
                size_field.copy_from_slice(&size.to_be_bytes());
            }
        }
    }

    fn lookup_topic(&mut self, name: &[u8]) -> Result<Arc<Topic>, TestError> {
        if let Some((known, topic)) = &self.cached_topic
            && known == name
        {
            return Ok(Arc::clone(topic));
        }
        match self.broker.topic(name) {
            Some(topic) => {
                self.cached_topic = Some((name.to_vec(), Arc::clone(&topic)));
                Ok(topic)
            }
            None => fail(format!("unknown topic {}", String::from_utf8_lossy(name))),
        }
    }
}

fn partition_at(topic: &Topic, index: i32) -> Result<&Arc<Partition>, TestError> {
    let found = usize::try_from(index).ok().and_then(|index| topic.partitions.get(index));
    found.ok_or_else(|| TestError::Failed(format!("unknown partition {index}")))
}

/// Handles Metadata v0 to v4.
fn handle_metadata(broker: &Broker, version: i16, reader: &mut Reader<'_>, out: &mut Writer) -> Result<(), TestError> {
    if version >= 3 {
        out.i32(0);
    }
    out.array_length(1).i32(1).string("127.0.0.1").i32(i32::from(broker.port));
    if version >= 1 {
        out.null_string();
    }
    if version >= 2 {
        out.string("ceiling");
    }
    if version >= 1 {
        out.i32(1);
    }
    let names = reader.array_length()?;
    out.array_length(names);
    for _ in 0..names {
        let name = reader.string()?;
        let partitions = broker.topic(name).map_or(0, |topic| topic.partitions.len());
        out.i16(if partitions > 0 { 0 } else { 3 }).i16(name.len() as i16).0.extend_from_slice(name);
        if version >= 1 {
            out.i8(0);
        }
        out.array_length(partitions);
        for index in 0..partitions {
            out.i16(0).array_length(index).i32(1).array_length(1).i32(1).array_length(1).i32(1);
        }
    }
    Ok(())
}
