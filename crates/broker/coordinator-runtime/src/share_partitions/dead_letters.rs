//! Dead-letter queue (KIP-1191). Records that a share group gives up on are written to the group's dead-letter topic,
//! with headers that identify their source. The writes run on the coordinator thread, so no client waits for them.
//! A record may be dead-lettered twice if the leader fails before the share coordinator learns of the write.
//!
//! Unlike in Kafka, a record is not archived until its dead letter is written. A write is retried whatever made it
//! fail, and without the copy if that is too large. It is given up only if the group no longer has a dead-letter topic,
//! or if the record has been deleted.
//!
//! Each write is authorized as the user who configured the dead-letter topic. If this broker leads the destination
//! partition, it appends directly, because a standalone node has no credentials with which to connect to itself.

use super::settings::DeadLetterTarget;
use super::{HostedSharePartition, persister};
use crate::Coordinators;
use authorizer::{Action, Operation, Principal, Resource};
use config::{NodeConfig, topic_keys};
use controller::DeadLetterAuthor;
use metadata::MetadataImage;
use network::PeerRequest;
use node_context::DynamicConfig;
use parking_lot::Mutex;
use partition::partition::{Isolation, Partition, ReadRequest};
use protocol::messages::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};
use protocol::messages::produce_response::ProduceResponse;
use protocol::wire::{Decode, Reader, Records};
use record::{BatchBuilder, BatchOptions, BatchView, CompressionScratch, Header, NewRecord};
use share_coordinator::{DeadLetterRange, SharePartitionKey};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;
use types::{ApiError, AwaitedOffset, ErrorCode, LeaderEpoch, MonotonicTime, NodeId, Offset};

/// The Produce version used for dead-letter writes. It identifies topics by name and does not implicitly add partitions
/// to a transaction.
const PRODUCE_VERSION: i16 = 11;
const PRODUCE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long (ms) the leader of the dead-letter topic may wait for its followers.
const REPLICATION_TIMEOUT_MS: i32 = 5_000;
/// The delay (ms) before a retry grows by this much with each attempt, up to the maximum.
const RETRY_BACKOFF_MS: i64 = 500;
const MAX_RETRY_BACKOFF_MS: i64 = 30_000;
/// The least time between two log messages about the failed writes of one share partition.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);
/// How often (ms) to check whether a dead-letter batch appended to a local partition has been committed.
const COMMIT_CHECK_MS: i64 = 10;
/// The maximum number of dead-letter records per request.
const MAX_RECORDS_PER_REQUEST: i64 = 500;
/// The maximum size of a source record, or of its batch, that can be copied to the dead-letter topic.
const MAX_DEAD_LETTER_BYTES: usize = 64 << 20;
/// The bytes reserved for the headers that identify a record's source.
const HEADER_BYTES: usize = 1024;
/// The number of bytes per read of the source partition.
const READ_BYTES: usize = 1 << 20;

types::message_error! {
    /// The user who configured a dead-letter topic is not allowed to use it.
    struct NotAuthorized
}

struct PendingDeadLetter {
    share_partition: Arc<HostedSharePartition>,
    range: DeadLetterRange,
    attempts: u32,
    /// Whether the dead-letter topic has rejected the copy of the only record as too large.
    is_too_large: bool,
    next_attempt: MonotonicTime,
    /// The local append that is not committed yet.
    pending_append: Option<(Arc<Partition>, AwaitedOffset)>,
}

/// The dead-letter records waiting to be written.
#[derive(Default)]
pub(crate) struct DeadLetterWriteQueue {
    pending: Mutex<Vec<PendingDeadLetter>>,
    /// When a failed write was last logged, for each share partition that has had one recently.
    reported_at: Mutex<BTreeMap<SharePartitionKey, MonotonicTime>>,
}

/// A header's key and value.
type OwnedHeader = (String, Option<Vec<u8>>);

/// The key, value and headers of a record.
#[derive(Default)]
struct DeadLetterPayload {
    key: Option<Vec<u8>>,
    value: Option<Vec<u8>>,
    headers: Vec<OwnedHeader>,
}

impl DeadLetterPayload {
    /// Returns the record's own headers, followed by `source`. Those of an earlier dead-lettering are replaced.
    fn headers_with<'a>(&'a self, source: &[Header<'a>]) -> Vec<Header<'a>> {
        let own = self.headers.iter().map(|(key, value)| Header {
            key,
            value: value.as_deref(),
        });
        let kept = own.filter(|own| source.iter().all(|added| added.key != own.key));
        kept.chain(source.iter().copied()).collect()
    }
}

/// Copies the keys, values and headers of a range of source records, up to a total size.
struct PayloadCollector {
    offsets: RangeInclusive<i64>,
    remaining_bytes: usize,
    payloads: BTreeMap<i64, DeadLetterPayload>,
    scratch: Vec<u8>,
}

impl PayloadCollector {
    /// Copies from the complete batches in `bytes`, which were read at `offset`, until the end of the range. Returns
    /// the offset that follows the last of these batches.
    fn add_batches(&mut self, mut bytes: &[u8], mut offset: i64) -> i64 {
        while offset <= *self.offsets.end()
            && let Ok((batch, rest)) = BatchView::parse(bytes)
        {
            self.add_batch(&batch);
            offset = batch.header.next_offset().0;
            bytes = rest;
        }

        offset
    }

    /// Copies the records of `batch` that are in the range and still fit. Skips records that cannot be decoded.
    fn add_batch(&mut self, batch: &BatchView<'_>) {
        if batch.header.is_control() {
            return;
        }
        let Ok(records) = batch.records(&mut self.scratch, MAX_DEAD_LETTER_BYTES) else {
            return;
        };

        for record in records.flatten() {
            if !self.offsets.contains(&record.offset.0) {
                continue;
            }

            // An empty header takes two bytes in the log, but far more in memory.
            let overhead = record.headers().count() * size_of::<OwnedHeader>();
            let size = record.size() + overhead + HEADER_BYTES;
            if size > self.remaining_bytes {
                continue;
            }

            self.remaining_bytes -= size;
            let headers = record
                .headers()
                .map(|(key, value)| (key.into_owned(), value.map(<[u8]>::to_vec)));
            let payload = DeadLetterPayload {
                key: record.key.map(<[u8]>::to_vec),
                value: record.value.map(<[u8]>::to_vec),
                headers: headers.collect(),
            };
            self.payloads.insert(record.offset.0, payload);
        }
    }
}

impl DeadLetterWriteQueue {
    /// Queues dead-letter records for writing.
    pub(super) fn add(
        &self,
        coordinators: &Coordinators,
        share_partition: &Arc<HostedSharePartition>,
        ranges: impl IntoIterator<Item = DeadLetterRange>,
    ) {
        let next_attempt = coordinators.context.clock.monotonic();
        let mut dead_letters = Vec::new();
        for range in ranges.into_iter().flat_map(split_range) {
            dead_letters.push(PendingDeadLetter {
                share_partition: Arc::clone(share_partition),
                range,
                attempts: 0,
                is_too_large: false,
                next_attempt,
                pending_append: None,
            });
        }

        if !dead_letters.is_empty() {
            self.pending.lock().extend(dead_letters);
            coordinators.waker.wake_now();
        }
    }

    /// Writes the queued dead-letter records that are due. Returns the time at which the next queued write is due.
    pub(super) fn write_due(&self, coordinators: &Arc<Coordinators>) -> Option<MonotonicTime> {
        let now = coordinators.context.clock.monotonic();
        let due: Vec<PendingDeadLetter> = self
            .pending
            .lock()
            .extract_if(.., |dead_letter| dead_letter.next_attempt <= now)
            .collect();

        for dead_letter in due {
            dead_letter.write(coordinators);
        }

        let queue = self.pending.lock();
        queue
            .iter()
            .map(|dead_letter| dead_letter.next_attempt)
            .min()
    }

    /// Returns whether a failed write of this share partition is logged, and if so, notes that it was.
    fn should_report(&self, key: &SharePartitionKey, now: MonotonicTime) -> bool {
        let is_recent = |at: &MonotonicTime| now.since(*at) < REPORT_INTERVAL;

        let mut reported_at = self.reported_at.lock();
        if reported_at.get(key).is_some_and(is_recent) {
            return false;
        }

        reported_at.retain(|_, at| is_recent(at));
        reported_at.insert(key.clone(), now);
        true
    }
}

/// Splits a range into parts that each fit in one request.
fn split_range(range: DeadLetterRange) -> impl Iterator<Item = DeadLetterRange> {
    let first_offsets =
        (range.first_offset..=range.last_offset).step_by(MAX_RECORDS_PER_REQUEST as usize);

    first_offsets.map(move |first_offset| {
        let last_that_fits = first_offset + MAX_RECORDS_PER_REQUEST - 1;
        DeadLetterRange {
            first_offset,
            last_offset: range.last_offset.min(last_that_fits),
            ..range
        }
    })
}

/// Returns the reason that `topic` cannot be used as a dead-letter topic, if any.
pub(super) fn topic_rejection_reason(
    config: &NodeConfig,
    image: &MetadataImage,
    topic: &str,
) -> Option<String> {
    let prefix_config = "errors.deadletterqueue.topic.name.prefix";
    let prefix = DynamicConfig::new(config, image).dead_letter_topic_prefix();
    if !topic.starts_with(&*prefix) || topic.starts_with("__") {
        return Some(format!(
            "the topic name must start with `{prefix}` (set by {prefix_config}) and must not start with `__`"
        ));
    }

    if image.topics().by_name(topic).is_none() {
        return Some("the topic does not exist".to_owned());
    }

    let configs = image.topic_configs(topic);
    let validates_schemas = configs.is_true(topic_keys::CONFLUENT_KEY_SCHEMA_VALIDATION)
        || configs.is_true(topic_keys::CONFLUENT_VALUE_SCHEMA_VALIDATION);
    if validates_schemas {
        let reason =
            "the topic has schema validation enabled, which could reject dead-letter records";
        return Some(reason.to_owned());
    }

    if !configs.is_true(topic_keys::ERRORS_DEADLETTERQUEUE_GROUP_ENABLE) {
        let enable_config = topic_keys::ERRORS_DEADLETTERQUEUE_GROUP_ENABLE.name();
        return Some(format!(
            "the topic's {enable_config} config is not set to true"
        ));
    }

    None
}

impl PendingDeadLetter {
    /// Makes one attempt to write the records, or checks whether the previous attempt has been committed.
    fn write(mut self, coordinators: &Arc<Coordinators>) {
        if let Some((partition, awaited)) = self.pending_append.take() {
            return self.await_commit(coordinators, partition, awaited);
        }

        // The share partition's next leader writes the records again.
        let is_closed = || {
            self.share_partition
                .with_state(coordinators, |_| ((), false))
                .is_err()
        };
        if self.attempts > 0 && is_closed() {
            return;
        }

        let image = coordinators.context.image();
        let group = &self.share_partition.key.group;
        let settings = coordinators.share_partitions.settings(&image, group);
        let Some(target) = settings.dead_letter_target else {
            return self.abandon(coordinators, "the group no longer has a dead-letter topic");
        };

        let topic = &target.topic;
        if let Some(reason) = topic_rejection_reason(&coordinators.context.config, &image, topic) {
            let reason = format!("{topic} cannot be used as a dead-letter topic: {reason}");
            return self.retry(coordinators, &reason);
        }
        if let Err(reason) = self.authorize(coordinators, &image, &target) {
            return self.retry(coordinators, &reason);
        }

        let Some((index, leader)) = self.destination(&image, topic) else {
            return self.retry(coordinators, &format!("{topic} has no partitions"));
        };
        let batch = self.build_batch(coordinators, &image, &target);
        if leader != coordinators.context.node_id {
            return self.send(coordinators, leader, topic, index, batch);
        }

        match append(coordinators, topic, index, &batch) {
            Ok((partition, Some(awaited))) => self.await_commit(coordinators, partition, awaited),
            Ok((_, None)) => self.complete(coordinators),
            Err(error) => self.on_outcome(coordinators, error.code),
        }
    }

    /// Checks that the user who configured the dead-letter topic may write to it. If records are copied into it, also
    /// checks that the user may read the source topic.
    fn authorize(
        &self,
        coordinators: &Coordinators,
        image: &MetadataImage,
        target: &DeadLetterTarget,
    ) -> Result<(), NotAuthorized> {
        // No user is recorded if the configs were set without an authorizer, or by Apache Kafka.
        let Some(author) = DeadLetterAuthor::for_group(image, &self.share_partition.key.group)
        else {
            return Ok(());
        };
        let principal = Principal::parse(&author.principal)
            .ok_or("the principal recorded for the user who configured the group's dead-letter topic is invalid")?;

        let mut required = vec![(Operation::Write, &*target.topic)];
        if target.copies_payload {
            required.push((Operation::Read, &*self.share_partition.partition.tp.topic));
        }

        for (operation, topic) in required {
            let action = Action {
                principal,
                host: author.host,
                operation,
                resource: Resource::topic(topic),
            };
            if !(coordinators.dead_letter_authorizer)(&action) {
                let reason = format!(
                    "{principal}, who configured the dead-letter topic, is not authorized to {operation} topic {topic}"
                );
                return Err(reason.into());
            }
        }
        Ok(())
    }

    /// Returns the index and leader of the dead-letter topic partition that the records must be written to.
    fn destination(&self, image: &MetadataImage, topic: &str) -> Option<(i32, NodeId)> {
        let topic = image.topics().by_name(topic)?;
        let partition_count = i32::try_from(topic.partition_count()).ok()?;
        let source_index = self.share_partition.key.partition;

        let index = source_index.checked_rem(partition_count)?;
        Some((index, topic.partition(index)?.leader))
    }

    /// Sends the batch to the leader of the dead-letter topic partition, which is another broker.
    fn send(
        self,
        coordinators: &Arc<Coordinators>,
        leader: NodeId,
        topic: &str,
        index: i32,
        batch: Vec<u8>,
    ) {
        let Some(address) = coordinators.context.broker_address(leader) else {
            return self.retry(coordinators, &format!("{topic}-{index} has no leader"));
        };

        let partition = PartitionProduceData {
            index,
            records: Records::Bytes(batch.into()),
            ..Default::default()
        };
        let topic = TopicProduceData {
            name: topic.into(),
            partition_data: vec![partition],
            ..Default::default()
        };
        let request = ProduceRequest {
            acks: -1,
            timeout_ms: REPLICATION_TIMEOUT_MS,
            topic_data: vec![topic],
            ..Default::default()
        };

        let outbound = match PeerRequest::new(&request, PRODUCE_VERSION, PRODUCE_TIMEOUT) {
            Ok(outbound) => outbound,
            Err(error) => return self.retry(coordinators, &error.to_string()),
        };

        let owner = Arc::clone(coordinators);
        let on_response = Box::new(move |response| self.on_response(&owner, response));
        let transport = &coordinators.context.peers.share_state;
        transport.send(&address, outbound, on_response);
    }

    fn on_response(
        self,
        coordinators: &Arc<Coordinators>,
        response: Result<network::ResponseBody, network::PeerError>,
    ) {
        match response {
            Ok(body) => self.on_outcome(coordinators, parse_error_code(&body)),
            Err(error) => self.retry(coordinators, &format!("the request failed: {error}")),
        }
    }

    /// Finishes the write if the local append has been committed. Otherwise schedules another check.
    fn await_commit(
        mut self,
        coordinators: &Arc<Coordinators>,
        partition: Arc<Partition>,
        awaited: AwaitedOffset,
    ) {
        match partition.is_committed(awaited) {
            Ok(true) => self.complete(coordinators),
            Ok(false) => {
                self.pending_append = Some((partition, awaited));
                self.schedule(coordinators, COMMIT_CHECK_MS);
            }
            Err(error) => self.on_outcome(coordinators, error.code),
        }
    }

    /// Handles the result of a write: finishes, retries, or shrinks a batch that is too large.
    fn on_outcome(mut self, coordinators: &Arc<Coordinators>, code: ErrorCode) {
        let can_split = self.range.first_offset < self.range.last_offset;

        match code {
            ErrorCode::None => self.complete(coordinators),
            ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge if can_split => {
                self.retry_in_halves(coordinators);
            }
            ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge if !self.is_too_large => {
                self.is_too_large = true;
                self.schedule(coordinators, 0);
            }
            code => {
                // The copy may fit once the operator has corrected the topic.
                self.is_too_large = false;
                let reason = format!("the write failed with {}", code.name());
                self.retry(coordinators, &reason);
            }
        }
    }

    /// Queues each half of the range as a separate write.
    fn retry_in_halves(self, coordinators: &Coordinators) {
        let range = &self.range;
        let middle = range.first_offset + (range.last_offset - range.first_offset) / 2;
        let halves = [
            DeadLetterRange {
                last_offset: middle,
                ..*range
            },
            DeadLetterRange {
                first_offset: middle + 1,
                ..*range
            },
        ];

        let queue = &coordinators.share_partitions.dead_letter_queue;
        queue.add(coordinators, &self.share_partition, halves);
    }

    /// Builds a batch with one dead-letter record for each offset of the range.
    fn build_batch(
        &self,
        coordinators: &Coordinators,
        image: &MetadataImage,
        target: &DeadLetterTarget,
    ) -> Vec<u8> {
        let key = &self.share_partition.key;
        let mut payloads = if target.copies_payload && !self.is_too_large {
            self.read_payloads(coordinators)
        } else {
            BTreeMap::new()
        };

        let source_topic = match image.topics().by_id(key.topic) {
            Some(topic) => topic.name().to_string(),
            None => key.topic.to_string(),
        };
        let source_partition = key.partition.to_string();
        let delivery_count = self.range.count.to_string();
        let reason = if self.range.is_rejected {
            "Offset rejected by client."
        } else {
            "Offset delivery count exceeded the threshold."
        };

        let mut batch = BatchBuilder::new(BatchOptions::default());
        for offset in self.range.first_offset..=self.range.last_offset {
            let source_offset = offset.to_string();
            let headers = [
                ("__dlq.errors.topic", source_topic.as_str()),
                ("__dlq.errors.partition", &source_partition),
                ("__dlq.errors.offset", &source_offset),
                ("__dlq.errors.group", &key.group),
                ("__dlq.errors.delivery.count", &delivery_count),
                ("__dlq.errors.message", reason),
            ];
            let headers = headers.map(|(name, value)| Header {
                key: name,
                value: Some(value.as_bytes()),
            });

            let payload = payloads.remove(&offset).unwrap_or_default();
            batch.append(&NewRecord {
                timestamp: coordinators.context.cluster_time().stamp,
                key: payload.key.as_deref(),
                value: payload.value.as_deref(),
                headers: &payload.headers_with(&headers),
            });
        }
        batch.build()
    }

    /// Reads the keys, values and headers of the original records that are still in the log.
    fn read_payloads(&self, coordinators: &Coordinators) -> BTreeMap<i64, DeadLetterPayload> {
        let last_offset = self.range.last_offset;
        let mut collector = PayloadCollector {
            offsets: self.range.first_offset..=last_offset,
            // The copies are sent in one Produce request, so stay well below the request size limit.
            remaining_bytes: coordinators.context.config.request_bytes_max / 2,
            payloads: BTreeMap::new(),
            scratch: Vec::new(),
        };

        let mut offset = self.range.first_offset;
        while offset <= last_offset {
            let Some(bytes) = self.read_source_batches(offset) else {
                break;
            };

            let next_offset = collector.add_batches(&bytes, offset);
            if next_offset == offset {
                break;
            }
            offset = next_offset;
        }

        collector.payloads
    }

    /// Reads batches of the source partition, starting at offset `from`. Returns `None` if there are none, or on an
    /// error.
    fn read_source_batches(&self, from: i64) -> Option<Vec<u8>> {
        let request = ReadRequest {
            offset: Offset(from),
            bytes_max: READ_BYTES,
            min_one_batch: true,
            isolation: Isolation::ReadUncommitted,
            current_leader_epoch: LeaderEpoch::NONE,
            last_fetched_epoch: LeaderEpoch::NONE,
            follower: None,
            leader_only: true,
        };
        let slice = self.share_partition.partition.read(&request).ok()?.slice?;
        if slice.len == 0 {
            return None;
        }

        let mut bytes = vec![0; slice.len];
        let read_len = slice.file.read_at(&mut bytes, slice.position).ok()?;
        bytes.truncate(read_len);
        Some(bytes)
    }

    /// Schedules another attempt. The records stay in flight until one succeeds, so the share partition's limit on such
    /// records bounds the queue.
    fn retry(mut self, coordinators: &Arc<Coordinators>, reason: &str) {
        let start_offset = self
            .share_partition
            .with_state(coordinators, |share| (share.start_offset(), false));
        // Deleted records no longer count toward that limit.
        if matches!(start_offset, Ok(Some(start)) if start > self.range.last_offset) {
            let reason = format!("the records were deleted while they waited: {reason}");
            return self.abandon(coordinators, &reason);
        }

        let metrics = &coordinators.context.metrics.share_groups;
        metrics.dead_letters_failed.add(self.record_count());

        let key = &self.share_partition.key;
        let queue = &coordinators.share_partitions.dead_letter_queue;
        if queue.should_report(key, coordinators.context.clock.monotonic()) {
            tracing::warn!(share = %key, "records are waiting for the dead-letter topic: {reason}");
        }

        self.attempts = self.attempts.saturating_add(1);
        let delay_ms = RETRY_BACKOFF_MS * i64::from(self.attempts);
        self.schedule(coordinators, delay_ms.min(MAX_RETRY_BACKOFF_MS));
    }

    fn schedule(mut self, coordinators: &Coordinators, delay_ms: i64) {
        let due = coordinators.context.clock.monotonic().plus_millis(delay_ms);
        self.next_attempt = due;

        let queue = &coordinators.share_partitions.dead_letter_queue;
        queue.pending.lock().push(self);
        coordinators.waker.wake_no_later_than(Some(due));
    }

    fn abandon(self, coordinators: &Arc<Coordinators>, reason: &str) {
        let DeadLetterRange {
            first_offset,
            last_offset,
            ..
        } = self.range;
        tracing::error!(share = %self.share_partition.key, first_offset, last_offset, "dropped dead-letter records: {reason}");

        let metrics = &coordinators.context.metrics.share_groups;
        metrics.dead_letters_lost.add(self.record_count());
        self.archive(coordinators);
    }

    fn complete(self, coordinators: &Arc<Coordinators>) {
        let metrics = &coordinators.context.metrics.share_groups;
        metrics.dead_letters_written.add(self.record_count());
        self.archive(coordinators);
    }

    fn record_count(&self) -> u64 {
        self.range.last_offset.abs_diff(self.range.first_offset) + 1
    }

    /// Archives the source records in the share partition.
    fn archive(self, coordinators: &Arc<Coordinators>) {
        let share_partition = &self.share_partition;
        let archived = share_partition.with_state(coordinators, |share| {
            let wakes_waiters = true;
            (share.archive_dead_letters(&self.range), wakes_waiters)
        });

        // Ignore the error if this node no longer leads the partition. The new leader writes the dead-letter records
        // again.
        if let Ok(Some(Some(write))) = archived {
            let update = share_partition.build_state_update(&write);
            persister::send_update_detached(coordinators, &share_partition.key, update);
        }

        let manager = &coordinators.share_partitions;
        manager.evict_if_unused(coordinators, share_partition);
    }
}

/// Validates a batch and appends it to a partition that this broker leads. Returns the partition and, if the batch is
/// still above the high watermark, the offset to wait for.
fn append(
    coordinators: &Coordinators,
    topic: &str,
    index: i32,
    batch: &[u8],
) -> Result<(Arc<Partition>, Option<AwaitedOffset>), ApiError> {
    let partition = coordinators
        .replica_manager
        .partition_by_name(topic, index)?;

    let policy = partition.produce_policy(coordinators.context.cluster_time().stamp);
    let mut scratch = CompressionScratch::default();
    let batch = record::validate(batch, &policy, &mut scratch);
    let batch = batch.map_err(|rejection| ApiError::new(rejection.code, rejection.message))?;

    let written = partition.append_and_commit(&batch, policy.now)?;
    Ok((partition, written.required_offset))
}

fn parse_error_code(body: &[u8]) -> ErrorCode {
    let Ok(response) = ProduceResponse::decode(&mut Reader::new(body), PRODUCE_VERSION) else {
        return ErrorCode::UnknownServerError;
    };

    for topic in &response.responses {
        for partition in &topic.partition_responses {
            let code =
                ErrorCode::from_code(partition.error_code).unwrap_or(ErrorCode::UnknownServerError);
            if code != ErrorCode::None {
                return code;
            }
        }
    }
    ErrorCode::None
}
