//! Dead-letter queue (KIP-1191). Records that a share group gives up on are written to the group's dead-letter topic,
//! with headers that identify their source. The writes run on the coordinator thread, so no client waits for them.
//! A record may be dead-lettered twice if the leader fails before the share coordinator learns of the write. A record
//! that the dead-letter topic rejects is lost, as in Kafka. Thalweg reports the loss in its log and in a metric.
//! Each write is authorized as the user who configured the dead-letter topic. If this broker leads the destination
//! partition, it appends directly, because a standalone node has no credentials with which to connect to itself.

use super::{HostedSharePartition, persister};
use crate::Coordinators;
use authorizer::{Action, Operation, Principal, Resource};
use config::NodeConfig;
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
use share_coordinator::DeadLetterRange;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use types::{
    ApiError, AwaitedOffset, ErrorCode, LeaderEpoch, MonotonicTime, NodeId, Offset, Timestamp,
};

/// The Produce version used for dead-letter writes. It identifies topics by name and does not implicitly add partitions
/// to a transaction.
const PRODUCE_VERSION: i16 = 11;
const PRODUCE_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of write attempts while the dead-letter topic's leader is changing.
const MAX_ATTEMPTS: u32 = 10;
const RETRY_BACKOFF_MS: i64 = 1000;
/// How often (ms) to check whether a dead-letter batch appended to a local partition has been committed.
const COMMIT_CHECK_MS: i64 = 10;
/// The maximum number of dead-letter records per request.
const MAX_RECORDS_PER_REQUEST: i64 = 500;
/// The maximum size of a source record, or of its batch, that can be copied to the dead-letter topic.
const MAX_DEAD_LETTER_BYTES: usize = 64 << 20;
/// The bytes reserved for a record's headers in addition to its key and value.
const HEADER_BYTES: usize = 1024;

/// A group's dead-letter topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetterTarget {
    pub topic: Arc<str>,
    /// Whether dead-letter records include the original key and value.
    pub(crate) copies_payload: bool,
}

struct PendingDeadLetter {
    share_partition: Arc<HostedSharePartition>,
    range: DeadLetterRange,
    attempts: u32,
    next_attempt: MonotonicTime,
    /// The local append that is not committed yet.
    pending_append: Option<(Arc<Partition>, AwaitedOffset)>,
}

/// The dead-letter records waiting to be written.
#[derive(Default)]
pub(crate) struct DeadLetterWriteQueue(Mutex<Vec<PendingDeadLetter>>);

/// The key and value of a record.
type DeadLetterPayload = (Option<Vec<u8>>, Option<Vec<u8>>);

impl DeadLetterWriteQueue {
    /// Queues dead-letter records for writing.
    pub(super) fn add(
        &self,
        coordinators: &Coordinators,
        share_partition: &Arc<HostedSharePartition>,
        range: impl IntoIterator<Item = DeadLetterRange>,
    ) {
        let next_attempt = coordinators.context.clock.monotonic();
        let dead_letter = |range: DeadLetterRange| PendingDeadLetter {
            share_partition: Arc::clone(share_partition),
            range,
            attempts: 0,
            next_attempt,
            pending_append: None,
        };
        let dead_letters: Vec<PendingDeadLetter> = range
            .into_iter()
            .flat_map(split_range)
            .map(dead_letter)
            .collect();
        if !dead_letters.is_empty() {
            self.0.lock().extend(dead_letters);
            coordinators.waker.wake_now();
        }
    }

    /// Writes the queued dead-letter records that are due. Returns the time at which the next queued write is due.
    pub(super) fn write_due(&self, coordinators: &Arc<Coordinators>) -> Option<MonotonicTime> {
        let now = coordinators.context.clock.monotonic();
        let due: Vec<PendingDeadLetter> = self
            .0
            .lock()
            .extract_if(.., |dead_letter| dead_letter.next_attempt <= now)
            .collect();
        due.into_iter()
            .for_each(|dead_letter| dead_letter.write(coordinators));
        self.0
            .lock()
            .iter()
            .map(|dead_letter| dead_letter.next_attempt)
            .min()
    }
}

/// Splits a range into parts that each fit in one request.
fn split_range(dead: DeadLetterRange) -> impl Iterator<Item = DeadLetterRange> {
    let firsts = std::iter::successors(Some(dead.first_offset), |first_offset| {
        Some(first_offset + MAX_RECORDS_PER_REQUEST)
    });
    let firsts = firsts.take_while(move |first_offset| *first_offset <= dead.last_offset);
    firsts.map(move |first_offset| DeadLetterRange {
        first_offset,
        last_offset: dead
            .last_offset
            .min(first_offset + MAX_RECORDS_PER_REQUEST - 1),
        ..dead
    })
}

/// Returns the reason that `topic` cannot be used as a dead-letter topic, if any.
pub(super) fn topic_rejection_reason(
    config: &NodeConfig,
    image: &MetadataImage,
    topic: &str,
) -> Option<String> {
    let prefix = "errors.deadletterqueue.topic.name.prefix";
    let starts_with = DynamicConfig::new(config, image).dead_letter_topic_prefix();
    if !topic.starts_with(&*starts_with) || topic.starts_with("__") {
        return Some(format!(
            "the topic name must start with `{starts_with}` (set by {prefix}) and must not start with `__`"
        ));
    }
    if image.topics().by_name(topic).is_none() {
        return Some("the topic does not exist".to_owned());
    }
    if image.configs(2, topic).any(|(name, value)| {
        name.ends_with(".schema.validation") && value.trim().eq_ignore_ascii_case("true")
    }) {
        return Some(
            "the topic has schema validation enabled, which could reject dead-letter records"
                .to_owned(),
        );
    }
    let allows = "errors.deadletterqueue.group.enable";
    let is_allowed = image
        .configs(2, topic)
        .any(|(name, value)| name == allows && value.trim().eq_ignore_ascii_case("true"));
    (!is_allowed).then(|| format!("the topic's {allows} config is not set to true"))
}

impl PendingDeadLetter {
    fn write(mut self, coordinators: &Arc<Coordinators>) {
        if let Some((partition, awaited)) = self.pending_append.take() {
            return self.await_commit(coordinators, partition, awaited);
        }
        let image = coordinators.context.image();
        let Some(target) = coordinators
            .share_partitions
            .settings(&image, &self.share_partition.key.group)
            .dead_letter_target
        else {
            return self.abandon(coordinators, "the group no longer has a dead-letter topic");
        };
        if let Some(reason) =
            topic_rejection_reason(&coordinators.context.config, &image, &target.topic)
        {
            return self.abandon(
                coordinators,
                &format!(
                    "{} cannot be used as a dead-letter topic: {reason}",
                    target.topic
                ),
            );
        }
        if let Err(reason) = self.authorize(coordinators, &image, &target) {
            return self.abandon(coordinators, &reason);
        }
        let Some((index, leader)) = self.destination(&image, &target.topic) else {
            return self.retry(coordinators);
        };
        let batch = self.build_batch(coordinators, &image, &target);
        if leader != coordinators.context.node_id {
            return self.send(coordinators, leader, &target.topic, index, batch);
        }
        match append(coordinators, &target.topic, index, &batch) {
            Ok((partition, Some(awaited))) => self.await_commit(coordinators, partition, awaited),
            Ok((_, None)) => self.complete(coordinators, true),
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
    ) -> Result<(), String> {
        let Some(author) = DeadLetterAuthor::for_group(image, &self.share_partition.key.group)
        else {
            return Ok(());
        };
        let principal = Principal::parse(&author.principal)
            .ok_or("the principal recorded for the user who configured the group's dead-letter topic is invalid")?;
        let copied = target
            .copies_payload
            .then_some((Operation::Read, &*self.share_partition.partition.tp.topic));
        for (operation, topic) in [(Operation::Write, &*target.topic)]
            .into_iter()
            .chain(copied)
        {
            let action = Action {
                principal,
                host: author.host,
                operation,
                resource: Resource::topic(topic),
            };
            if !(coordinators.dead_letter_authorizer)(&action) {
                return Err(format!(
                    "{principal}, who configured the dead-letter topic, is not authorized to {operation} topic {topic}"
                ));
            }
        }
        Ok(())
    }

    /// Returns the index and leader of the dead-letter topic partition that the records must be written to.
    fn destination(&self, image: &MetadataImage, topic: &str) -> Option<(i32, NodeId)> {
        let topic = image.topics().by_name(topic)?;
        let index = self
            .share_partition
            .key
            .partition
            .checked_rem(i32::try_from(topic.partition_count()).ok()?)?;
        Some((index, topic.partition(index)?.leader))
    }

    fn send(
        self,
        coordinators: &Arc<Coordinators>,
        leader: NodeId,
        topic: &str,
        index: i32,
        batch: Vec<u8>,
    ) {
        let Some(address) = coordinators.context.broker_address(leader) else {
            return self.retry(coordinators);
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
            timeout_ms: 5_000,
            topic_data: vec![topic],
            ..Default::default()
        };
        let outbound = match PeerRequest::new(&request, PRODUCE_VERSION, PRODUCE_TIMEOUT) {
            Ok(outbound) => outbound,
            Err(error) => return self.abandon(coordinators, &error.to_string()),
        };
        let sender = Arc::clone(coordinators);
        let on_response = move |response: Result<network::ResponseBody, network::PeerError>| {
            match response {
                Ok(body) => self.on_outcome(&sender, parse_error_code(&body)),
                Err(error) => {
                    tracing::warn!(share = %self.share_partition.key, %error, "failed to send dead-letter records");
                    self.retry(&sender);
                }
            }
        };
        coordinators
            .context
            .peers
            .share_state
            .send(&address, outbound, Box::new(on_response));
    }

    fn await_commit(
        mut self,
        coordinators: &Arc<Coordinators>,
        partition: Arc<Partition>,
        awaited: AwaitedOffset,
    ) {
        match partition.is_committed(awaited) {
            Ok(true) => self.complete(coordinators, true),
            Ok(false) => {
                self.pending_append = Some((partition, awaited));
                self.schedule(coordinators, COMMIT_CHECK_MS);
            }
            Err(error) => self.on_outcome(coordinators, error.code),
        }
    }

    fn on_outcome(self, coordinators: &Arc<Coordinators>, code: ErrorCode) {
        let DeadLetterRange {
            first_offset,
            last_offset,
            ..
        } = self.range;
        match code {
            ErrorCode::None => self.complete(coordinators, true),
            ErrorCode::NotLeaderOrFollower
            | ErrorCode::UnknownTopicOrPartition
            | ErrorCode::NotEnoughReplicas
            | ErrorCode::NotEnoughReplicasAfterAppend
            | ErrorCode::KafkaStorageError
            | ErrorCode::RequestTimedOut => self.retry(coordinators),
            ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge
                if first_offset < last_offset =>
            {
                let middle = first_offset + (last_offset - first_offset) / 2;
                let halves = [
                    DeadLetterRange {
                        last_offset: middle,
                        ..self.range
                    },
                    DeadLetterRange {
                        first_offset: middle + 1,
                        ..self.range
                    },
                ];
                coordinators.share_partitions.dead_letter_queue.add(
                    coordinators,
                    &self.share_partition,
                    halves,
                );
            }
            code => self.abandon(
                coordinators,
                &format!(
                    "the dead-letter topic rejected the records with {}",
                    code.name()
                ),
            ),
        }
    }

    fn build_batch(
        &self,
        coordinators: &Coordinators,
        image: &MetadataImage,
        target: &DeadLetterTarget,
    ) -> Vec<u8> {
        let (key, dead) = (&self.share_partition.key, &self.range);
        let mut copied = if target.copies_payload {
            self.read_payloads(coordinators)
        } else {
            BTreeMap::new()
        };
        let source = image.topics().by_id(key.topic).map_or_else(
            || key.topic.to_string(),
            |topic_image| topic_image.name().to_string(),
        );
        let reason = match dead.is_rejected {
            true => "Offset rejected by client.",
            false => "Offset delivery count exceeded the threshold.",
        };
        let (partition, count) = (key.partition.to_string(), dead.count.to_string());
        let mut batch = BatchBuilder::new(BatchOptions::default());
        for offset in dead.first_offset..=dead.last_offset {
            let at = offset.to_string();
            let headers = [
                ("__dlq.errors.topic", source.as_str()),
                ("__dlq.errors.partition", &partition),
                ("__dlq.errors.offset", &at),
                ("__dlq.errors.group", &key.group),
                ("__dlq.errors.delivery.count", &count),
                ("__dlq.errors.message", reason),
            ];
            let headers = headers.map(|(key, value)| Header {
                key,
                value: Some(value.as_bytes()),
            });
            let (key, value) = copied.remove(&offset).unwrap_or_default();
            let timestamp = Timestamp(coordinators.context.clock.wall_time().0);
            batch.append(&NewRecord {
                timestamp,
                key: key.as_deref(),
                value: value.as_deref(),
                headers: &headers,
            });
        }
        batch.build()
    }

    /// Reads the keys and values of the original records that are still in the log.
    fn read_payloads(&self, coordinators: &Coordinators) -> BTreeMap<i64, DeadLetterPayload> {
        let (mut copied, mut at, mut scratch) =
            (BTreeMap::new(), self.range.first_offset, Vec::new());
        let mut left = coordinators.context.config.request_bytes_max / 2;
        while at <= self.range.last_offset {
            let Some(bytes) = self.read_source_batches(at) else {
                break;
            };
            let mut rest = &*bytes;
            let before = at;
            while let Ok((batch, after)) = BatchView::parse(rest) {
                rest = after;
                at = batch.header.next_offset().0;
                let Ok(records) = batch.records(&mut scratch, MAX_DEAD_LETTER_BYTES) else {
                    continue;
                };
                for record in records
                    .filter_map(Result::ok)
                    .filter(|_| !batch.header.is_control())
                {
                    let size = record.key.map_or(0, <[u8]>::len)
                        + record.value.map_or(0, <[u8]>::len)
                        + HEADER_BYTES;
                    if (self.range.first_offset..=self.range.last_offset).contains(&record.offset.0)
                        && size <= left
                    {
                        left -= size;
                        let to_vec = |bytes: Option<&[u8]>| bytes.map(<[u8]>::to_vec);
                        copied.insert(record.offset.0, (to_vec(record.key), to_vec(record.value)));
                    }
                }
                if at > self.range.last_offset {
                    break;
                }
            }
            if at == before {
                break;
            }
        }
        copied
    }

    fn read_source_batches(&self, from: i64) -> Option<Vec<u8>> {
        let read = self.share_partition.partition.read(&ReadRequest {
            offset: Offset(from),
            bytes_max: 1 << 20,
            min_one_batch: true,
            isolation: Isolation::ReadUncommitted,
            current_leader_epoch: LeaderEpoch(-1),
            last_fetched_epoch: LeaderEpoch(-1),
            follower: None,
            leader_only: true,
        });
        let slice = read.ok()?.slice.filter(|slice| slice.len > 0)?;
        let mut bytes = vec![0; slice.len];
        let got = slice.file.read_at(&mut bytes, slice.position).ok()?;
        bytes.truncate(got);
        Some(bytes)
    }

    fn retry(mut self, coordinators: &Arc<Coordinators>) {
        self.attempts += 1;
        if self.attempts >= MAX_ATTEMPTS {
            return self.abandon(
                coordinators,
                "the dead-letter topic's leader is unreachable",
            );
        }
        self.schedule(coordinators, RETRY_BACKOFF_MS);
    }

    fn schedule(mut self, coordinators: &Coordinators, delay_ms: i64) {
        self.next_attempt = coordinators.context.clock.monotonic().plus_millis(delay_ms);
        let due = self.next_attempt;
        coordinators
            .share_partitions
            .dead_letter_queue
            .0
            .lock()
            .push(self);
        coordinators.waker.wake_no_later_than(Some(due));
    }

    fn abandon(self, coordinators: &Arc<Coordinators>, reason: &str) {
        let DeadLetterRange {
            first_offset,
            last_offset,
            ..
        } = self.range;
        tracing::error!(share = %self.share_partition.key, first_offset, last_offset, "dropped dead-letter records: {reason}");
        self.complete(coordinators, false);
    }

    /// Archives the source records in the share partition, whether or not they were successfully written to the
    /// dead-letter topic.
    fn complete(self, coordinators: &Arc<Coordinators>, is_written: bool) {
        let metrics = &coordinators.context.metrics.share_groups;
        let count = if is_written {
            &metrics.dead_letters_written
        } else {
            &metrics.dead_letters_lost
        };
        count.add(self.range.last_offset.abs_diff(self.range.first_offset) + 1);
        // Ignore the error if this node no longer leads the partition. The new leader writes the dead-letter records
        // again.
        let buried = self.share_partition.with_state(coordinators, |share| {
            (share.archive_dead_letters(&self.range), true)
        });
        if let Some(write) = buried.ok().flatten().flatten() {
            persister::send_update_detached(
                coordinators,
                &self.share_partition.key,
                self.share_partition.build_state_update(&write),
            );
        }
        coordinators
            .share_partitions
            .evict_if_unused(coordinators, &self.share_partition);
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
    let policy = partition.produce_policy(coordinators.context.clock.wall_time());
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
    let mut codes = response
        .responses
        .iter()
        .flat_map(|topic| &topic.partition_responses)
        .map(|one| one.error_code);
    let failed = codes.find(|code| *code != 0);
    failed.map_or(ErrorCode::None, |code| {
        ErrorCode::from_code(code).unwrap_or(ErrorCode::UnknownServerError)
    })
}
