//! Decides which requests the producer sends next.
//!
//! A broker gets a request as soon as one of its batches is due. That request also takes the batches that still linger,
//! because a batch costs a broker far less than a request does.

use super::{Accumulator, Lookup, OutgoingBatch};
use crate::client::{INITIAL_BACKOFF, MAX_BACKOFF};
use crate::error::Error;
use crate::producer::batch::Ledger;
use crate::producer::options::ProducerOptions;
use crate::producer::partition_queue::PartitionQueue;
use crate::producer::sequence::{Identity, ProducerIdAndEpoch};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::time::{Duration, Instant};
use types::ErrorCode;

/// `metadata.max.idle.ms`: how long the producer keeps a topic that gets no records.
const TOPIC_IDLE_MAX: Duration = Duration::from_secs(300);

/// The work that a drain asks for. Each request must be answered by a call to the accumulator.
#[derive(Default)]
pub(in crate::producer) struct Work {
    /// The batches of a Produce request for each broker, sorted by topic and partition.
    pub(in crate::producer) requests: Vec<(i32, Vec<OutgoingBatch>)>,
    /// The topics of a Metadata request, if one is needed.
    pub(in crate::producer) topics_to_refresh: Vec<Arc<str>>,
    pub(in crate::producer) needs_producer_id: bool,
    /// Whether a batch has completed, which frees buffer space and may end a flush.
    pub(in crate::producer) has_completions: bool,
    /// When to drain again, unless something happens earlier.
    pub(in crate::producer) wake_at: Option<Instant>,
}

impl Work {
    fn wake_by(&mut self, deadline: Instant) {
        let earliest = self.wake_at.get_or_insert(deadline);
        *earliest = deadline.min(*earliest);
    }
}

/// A partition that could add a batch to the next request for its leader.
struct Candidate {
    topic: Arc<str>,
    index: usize,
    created_at: Instant,
    bytes: usize,
    due_at: Instant,
}

impl Accumulator {
    /// Fails the batches that cannot succeed, and returns the requests to send now. If there are any, drain again.
    pub(in crate::producer) fn drain(&mut self, now: Instant) -> Work {
        let mut work = Work::default();

        self.maintain_queues(now, &mut work);
        self.fail_queued_if_stopped(now);
        self.forget_idle_topics(now);

        for (broker, candidates) in self.find_candidates(now, &mut work) {
            self.fill_request(now, broker, candidates, &mut work);
        }

        self.request_metadata(now, &mut work);
        self.request_producer_id(now, &mut work);

        work.has_completions = std::mem::take(&mut self.ledger.has_completions);
        self.wake_at = work.wake_at;
        work
    }

    /// Prepares each partition that has batches for a drain: fails those that cannot succeed, starts a new epoch if
    /// one is needed, and asks for metadata if only a leader is missing.
    fn maintain_queues(&mut self, now: Instant, work: &mut Work) {
        let window = self.window();

        for (name, topic) in &mut self.topics {
            for (index, queue) in topic.queues.iter_mut().enumerate() {
                if queue.oldest_batch().is_none() {
                    continue;
                }
                let context = || format!("cannot produce to {name}-{index}");

                if index >= topic.partition_count {
                    fail_removed_partition(now, queue, &mut self.ledger, context());
                }

                expire_batches(now, queue, &self.options, &mut self.ledger, context);

                // A transactional producer has stopped at this point, and gets its epoch from the coordinator.
                if queue.needs_new_epoch() && self.ledger.stop_error.is_none() {
                    start_new_epoch(now, queue, &mut self.identity, &mut self.ledger, context());
                }

                queue.shrink_next_batch(topic.batch_bytes, &mut self.ledger);

                let sendable_at = queue.sendable_at(now, window, self.identity);
                let lacks_only_leader = queue.leader().is_none()
                    && sendable_at.is_some_and(|sendable_at| sendable_at <= now);
                if lacks_only_leader {
                    let code = ErrorCode::LeaderNotAvailable.code();
                    queue.back_off(now, Error::broker(context(), code, None));
                    topic.needs_refresh = true;
                }

                if let Some(expires_at) = queue.expires_at(self.options.delivery_timeout) {
                    work.wake_by(expires_at);
                }
            }
        }
    }

    fn fail_queued_if_stopped(&mut self, now: Instant) {
        let Some(error) = self.ledger.stop_error.clone() else {
            return;
        };

        for queue in self.topics.values_mut().flat_map(|topic| &mut topic.queues) {
            queue.fail_queued(now, &error, &mut self.ledger);
        }
    }

    fn forget_idle_topics(&mut self, now: Instant) {
        // Without a new epoch, a partition must continue its sequence, so it cannot be forgotten.
        if matches!(self.identity, Identity::Transactional(_)) {
            return;
        }

        self.topics.retain(|_, topic| {
            if now - topic.last_append_at < TOPIC_IDLE_MAX || topic.has_backlog() {
                return true;
            }

            for queue in &mut topic.queues {
                queue.end_sequence(&mut self.identity);
            }
            false
        });
    }

    /// Returns the partitions that may send a batch now, by leader.
    fn find_candidates(&self, now: Instant, work: &mut Work) -> BTreeMap<i32, Vec<Candidate>> {
        let window = self.window();
        let mut by_leader: BTreeMap<i32, Vec<Candidate>> = BTreeMap::new();

        for (name, topic) in &self.topics {
            for (index, queue) in topic.queues.iter().enumerate() {
                let Some(sendable_at) = queue.sendable_at(now, window, self.identity) else {
                    continue;
                };
                if sendable_at > now {
                    work.wake_by(sendable_at);
                    continue;
                }

                let (Some(leader), Some((batch, _))) = (queue.leader(), queue.next_batch()) else {
                    continue;
                };
                by_leader.entry(leader).or_default().push(Candidate {
                    topic: Arc::clone(name),
                    index,
                    created_at: batch.created_at,
                    bytes: batch.size(),
                    due_at: self.due_at(now, queue, topic.batch_bytes),
                });
            }
        }

        by_leader
    }

    /// Adds a Produce request for a broker to `work`, if the broker has room for one, is not throttled, and one of its
    /// candidates is due.
    fn fill_request(
        &mut self,
        now: Instant,
        broker_id: i32,
        mut candidates: Vec<Candidate>,
        work: &mut Work,
    ) {
        let broker = self.brokers.entry(broker_id).or_default();
        if broker.in_flight_requests >= self.options.max_in_flight {
            return;
        }

        let due_at = candidates.iter().map(|candidate| candidate.due_at).min();
        let due_at = due_at.expect("a broker should have a candidate");

        let send_at = match broker.throttled_until {
            Some(throttled_until) => due_at.max(throttled_until),
            None => due_at,
        };
        if send_at > now {
            work.wake_by(send_at);
            return;
        }
        broker.in_flight_requests += 1;
        self.ledger.totals.requests += 1;

        keep_oldest_that_fit(&mut candidates, self.options.request_bytes_max);

        let mut batches = Vec::with_capacity(candidates.len());
        for candidate in candidates {
            let topic = self.topics.get_mut(&candidate.topic);
            let topic = topic.expect("a candidate's topic should be known");

            batches.push(OutgoingBatch {
                topic: candidate.topic,
                topic_id: topic.id,
                partition: candidate.index as i32,
                batch: topic.queues[candidate.index].take(self.identity),
            });
        }

        work.requests.push((broker_id, batches));
    }

    fn request_metadata(&mut self, now: Instant, work: &mut Work) {
        let is_needed = self.topics.values().any(|topic| topic.needs_refresh);
        if !is_needed {
            return;
        }

        let has_started = self.metadata_lookup.try_start(now, work);
        if !has_started {
            return;
        }

        for (name, topic) in &mut self.topics {
            if topic.needs_refresh {
                topic.needs_refresh = false;
                topic.refresh_requested_at = now;
                work.topics_to_refresh.push(Arc::clone(name));
            }
        }
    }

    /// Ends a Metadata request, and takes the errors of its topics. The client's cache has the rest of the response.
    pub(in crate::producer) fn on_metadata_result(
        &mut self,
        now: Instant,
        errors: &[(String, Error)],
    ) {
        self.metadata_lookup = Lookup::AllowedAt(now + INITIAL_BACKOFF);

        for (name, error) in errors {
            if error.is_retriable() {
                tracing::debug!(%error, "failed to refresh the metadata");
                continue;
            }
            let Some(topic) = self.topics.get_mut(name.as_str()) else {
                continue;
            };

            for queue in &mut topic.queues {
                queue.fail_queued(now, error, &mut self.ledger);
            }
        }
    }

    fn request_producer_id(&mut self, now: Instant, work: &mut Work) {
        let has_batches = self.ledger.oldest_flush_number().is_some();

        if self.identity == Identity::Exhausted && has_batches {
            work.needs_producer_id = self.producer_id_lookup.try_start(now, work);
        }
    }

    /// Ends an InitProducerId request. After a failure, it is repeated until the batches that wait for it expire.
    pub(in crate::producer) fn on_producer_id_result(
        &mut self,
        now: Instant,
        result: Result<ProducerIdAndEpoch, Error>,
    ) {
        assert_eq!(self.identity, Identity::Exhausted);
        self.producer_id_lookup = Lookup::AllowedAt(now + MAX_BACKOFF);

        match result {
            Ok(producer) => self.identity = Identity::Idempotent(producer),
            Err(error) => tracing::warn!(%error, "failed to replace the producer ID; retrying"),
        }
    }
}

impl Lookup {
    /// Returns whether the request may be sent now, and if so, counts it as in flight.
    fn try_start(&mut self, now: Instant, work: &mut Work) -> bool {
        match *self {
            Lookup::InFlight => false,
            Lookup::AllowedAt(allowed_at) if allowed_at > now => {
                work.wake_by(allowed_at);
                false
            }
            Lookup::AllowedAt(_) => {
                *self = Lookup::InFlight;
                true
            }
        }
    }
}

/// Fails the queued batches of a partition that its topic no longer has.
fn fail_removed_partition(
    now: Instant,
    queue: &mut PartitionQueue,
    ledger: &mut Ledger,
    context: String,
) {
    let reason = "the topic was created again with fewer partitions";
    let code = ErrorCode::UnknownTopicOrPartition.code();
    queue.fail_queued(now, &Error::broker(context, code, Some(reason)), ledger);
}

/// Fails the batches whose delivery timeout has passed.
fn expire_batches(
    now: Instant,
    queue: &mut PartitionQueue,
    options: &ProducerOptions,
    ledger: &mut Ledger,
    context: impl Fn() -> String,
) {
    let timeout = options.delivery_timeout;

    while let Some(expires_at) = queue.expires_at(timeout)
        && expires_at <= now
    {
        let error = Error::Deadline {
            context: context(),
            millis: timeout.as_millis(),
            last_error: "the batch was still waiting to be sent".to_owned(),
        };
        queue.expire_oldest(now, error, ledger);
    }
}

/// Moves a partition to new sequence numbers, and fails the batches that this could duplicate.
fn start_new_epoch(
    now: Instant,
    queue: &mut PartitionQueue,
    identity: &mut Identity,
    ledger: &mut Ledger,
    context: String,
) {
    if !queue.has_sequence_gap() {
        tracing::warn!(
            "{context} in sequence, so its leader may have lost acknowledged records; continuing"
        );
    }

    let reason = "the leader cannot tell whether it has appended the batch";
    let code = ErrorCode::OutOfOrderSequenceNumber.code();
    queue.start_new_epoch(
        now,
        &Error::broker(context, code, Some(reason)),
        identity,
        ledger,
    );
}

/// Keeps the oldest candidates that fit into `bytes_max`, and at least one. They stay sorted by topic and partition.
fn keep_oldest_that_fit(candidates: &mut Vec<Candidate>, bytes_max: usize) {
    let total_bytes: usize = candidates.iter().map(|candidate| candidate.bytes).sum();
    if total_bytes <= bytes_max {
        return;
    }

    candidates.sort_by_key(|candidate| candidate.created_at);

    let mut bytes = 0;
    let mut fitting_count = 0;
    for candidate in candidates.iter() {
        bytes += candidate.bytes;
        if bytes > bytes_max {
            break;
        }
        fitting_count += 1;
    }

    candidates.truncate(fitting_count.max(1));
    candidates.sort_by(|a, b| (&a.topic, a.index).cmp(&(&b.topic, b.index)));
}
