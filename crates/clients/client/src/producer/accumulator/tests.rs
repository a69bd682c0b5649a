//! Runs the accumulator against a model of a leader, without I/O or a real clock.

use super::*;
use crate::metadata::PartitionMetadata;
use crate::producer::sequence::LAST_EPOCH;
use channel::ChannelError;
use record::BatchView;
use std::collections::VecDeque;
use types::{ProducerEpoch, ProducerId};

const TOPIC: &str = "t";
const BROKER: i32 = 1;
/// The value of a record that the leader rejects.
const INVALID_VALUE: u32 = u32::MAX;

#[derive(Clone)]
struct StoredBatch {
    producer: ProducerIdAndEpoch,
    sequence: i32,
    values: Vec<u32>,
}

/// A partition's leader, with Kafka's checks of sequence numbers.
#[derive(Default)]
struct Leader {
    log: Vec<StoredBatch>,
    /// The number of batches at the start of the log that are no longer recognized as duplicates.
    forgotten_count: usize,
    batch_bytes_max: Option<usize>,
    too_large_count: usize,
}

impl Leader {
    fn append(&mut self, bytes: &[u8]) -> Result<i64, ErrorCode> {
        let batch = decode(bytes);

        if self.batch_bytes_max.is_some_and(|max| bytes.len() > max) {
            self.too_large_count += 1;
            return Err(ErrorCode::MessageTooLarge);
        }
        if batch.values.contains(&INVALID_VALUE) {
            return Err(ErrorCode::InvalidRecord);
        }

        if let Some(index) = self.find_duplicate(&batch) {
            return Ok(self.offset_of(index));
        }
        self.check_sequence(&batch)?;

        self.log.push(batch);
        Ok(self.offset_of(self.log.len() - 1))
    }

    fn find_duplicate(&self, batch: &StoredBatch) -> Option<usize> {
        let first_remembered = self.forgotten_count.max(self.log.len().saturating_sub(5));

        (first_remembered..self.log.len()).find(|index| {
            let stored = &self.log[*index];

            stored.producer == batch.producer
                && stored.sequence == batch.sequence
                && stored.values.len() == batch.values.len()
        })
    }

    fn check_sequence(&self, batch: &StoredBatch) -> Result<(), ErrorCode> {
        let (id, epoch) = batch.producer;
        let Some(last) = self.log.iter().rfind(|stored| stored.producer.0 == id) else {
            return Ok(());
        };

        let expected = match epoch.0.cmp(&last.producer.1.0) {
            std::cmp::Ordering::Less => return Err(ErrorCode::InvalidProducerEpoch),
            std::cmp::Ordering::Equal => last.sequence + last.values.len() as i32,
            std::cmp::Ordering::Greater => 0,
        };

        if batch.sequence == expected {
            Ok(())
        } else {
            Err(ErrorCode::OutOfOrderSequenceNumber)
        }
    }

    fn offset_of(&self, index: usize) -> i64 {
        self.log[..index]
            .iter()
            .map(|batch| batch.values.len() as i64)
            .sum()
    }

    /// Restarts like Kafka, whose snapshot has only a producer's last batch.
    fn restart(&mut self) {
        self.forgotten_count = self.log.len().saturating_sub(1);
    }

    fn values(&self) -> Vec<u32> {
        self.log
            .iter()
            .flat_map(|batch| batch.values.clone())
            .collect()
    }
}

fn decode(bytes: &[u8]) -> StoredBatch {
    let (batch, _) = BatchView::parse(bytes).unwrap();

    let mut values = Vec::new();
    for record in batch.records(&mut Vec::new(), 1 << 20).unwrap() {
        let value = record.unwrap().value.unwrap();
        values.push(u32::from_be_bytes(value.try_into().unwrap()));
    }

    StoredBatch {
        producer: (batch.header.producer_id, batch.header.producer_epoch),
        sequence: batch.header.base_sequence,
        values,
    }
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    None,
    LoseRequest,
    LoseResponse,
    Reject(ErrorCode),
}

struct Cluster {
    now: Instant,
    accumulator: Accumulator,
    topic_id: Uuid,
    leaders: Vec<Leader>,
    in_flight: VecDeque<Vec<OutgoingBatch>>,
    refresh_count: u64,
    next_producer_id: i64,
}

impl Cluster {
    /// Creates a topic and a producer whose batches have at most `batch_bytes` bytes.
    fn new(partition_count: usize, batch_bytes: usize, epoch: ProducerEpoch) -> Cluster {
        let now = Instant::now();
        let options = ProducerOptions {
            batch_bytes,
            ..ProducerOptions::default()
        };
        let identity = Identity::Idempotent((ProducerId(7), epoch));

        let mut cluster = Cluster {
            now,
            accumulator: Accumulator::new(now, options, identity, 1),
            topic_id: Uuid::ZERO,
            leaders: Vec::new(),
            in_flight: VecDeque::new(),
            refresh_count: 0,
            next_producer_id: 8,
        };
        cluster.create_topic(1, partition_count);
        cluster.refresh();

        cluster
    }

    /// Creates a producer with one record in each batch, whose first record the leader has acknowledged.
    fn after_first_record() -> Cluster {
        let mut cluster = Cluster::new(1, 1, ProducerEpoch(0));

        cluster.send(0);
        cluster.finish();
        cluster
    }

    fn create_topic(&mut self, id: u8, partition_count: usize) {
        self.topic_id = Uuid::from_bytes([id; 16]);

        self.leaders.clear();
        self.leaders.resize_with(partition_count, Leader::default);
    }

    fn refresh(&mut self) {
        let partition = |index| PartitionMetadata {
            partition: index as i32,
            leader: BROKER,
            leader_epoch: 0,
            replicas: vec![BROKER],
            isr: vec![BROKER],
            offline: Vec::new(),
        };
        let metadata = TopicMetadata {
            name: TOPIC.to_owned(),
            id: self.topic_id,
            internal: false,
            partitions: (0..self.leaders.len()).map(partition).collect(),
        };

        self.refresh_count += 1;
        let refresh = Refresh {
            number: self.refresh_count,
            received_at: self.now,
        };
        self.accumulator.add_topic(&metadata, refresh);
    }

    fn try_send(&mut self, partition: Option<i32>, value: u32) -> Option<Delivery> {
        let value = value.to_be_bytes();
        let record = NewRecord {
            key: Some(&value),
            value: Some(&value),
            ..NewRecord::default()
        };

        match self
            .accumulator
            .append(self.now, TOPIC, partition, &record)
            .unwrap()
        {
            Append::Accepted { delivery, .. } => Some(delivery),
            Append::BufferFull | Append::NeedsMetadata => None,
        }
    }

    fn send(&mut self, value: u32) -> Delivery {
        self.try_send(Some(0), value).unwrap()
    }

    /// Drains until there is nothing to do, and returns when to drain next.
    fn drain(&mut self) -> Option<Instant> {
        loop {
            let work = self.accumulator.drain(self.now);
            let needs_metadata = !work.topics_to_refresh.is_empty();

            if work.requests.is_empty() && !needs_metadata && !work.needs_producer_id {
                return work.wake_at;
            }

            if needs_metadata {
                self.refresh();
                self.accumulator.on_metadata_result(self.now, &[]);
            }
            if work.needs_producer_id {
                let producer = (ProducerId(self.next_producer_id), ProducerEpoch(0));
                self.next_producer_id += 1;
                self.accumulator
                    .on_producer_id_result(self.now, Ok(producer));
            }

            self.in_flight
                .extend(work.requests.into_iter().map(|(_, batches)| batches));
        }
    }

    /// Ends the oldest request in flight.
    fn respond(&mut self, fault: Fault) {
        let batches = self.in_flight.pop_front().unwrap();

        let mut results = Vec::new();
        for sent in batches {
            let attempt = self.attempt(&sent, fault);
            results.push(BatchResult {
                sent,
                attempt,
                leader_hint: None,
            });
        }

        self.accumulator
            .on_produce_result(self.now, BROKER, Duration::ZERO, results);
    }

    fn attempt(&mut self, sent: &OutgoingBatch, fault: Fault) -> Attempt {
        let rejected =
            |code: ErrorCode| Attempt::Failed(Error::broker("produce", code.code(), None));
        let disconnected = Attempt::Failed(Error::Channel(ChannelError::Closed {
            address: ([127, 0, 0, 1], 1).into(),
            reason: "injected".into(),
        }));

        let appended = match fault {
            Fault::LoseRequest => return disconnected,
            Fault::Reject(code) => return rejected(code),
            _ if sent.topic_id != self.topic_id => Err(ErrorCode::UnknownTopicId),
            _ => self.leaders[sent.partition as usize].append(&sent.batch.builder.build()),
        };

        match (fault, appended) {
            (Fault::LoseResponse, _) => disconnected,
            (_, Ok(base_offset)) => Attempt::Appended { base_offset },
            (_, Err(code)) => rejected(code),
        }
    }

    /// Runs without faults until every batch has completed. Relies on the wake times, as the sender does.
    fn finish(&mut self) {
        self.finish_with(Fault::None);
    }

    fn finish_with(&mut self, fault: Fault) {
        loop {
            let wake_at = self.drain();

            if !self.in_flight.is_empty() {
                self.respond(fault);
            } else if self.accumulator.ledger.oldest_flush_number().is_some() {
                self.now = wake_at.expect("a pending batch should have a wake time");
            } else {
                assert_eq!(self.accumulator.ledger.buffered_bytes, 0);
                return;
            }
        }
    }
}

fn offset(delivery: &Delivery) -> Result<i64, Option<ErrorCode>> {
    let (result, _) = delivery
        .try_result()
        .expect("the record should have an outcome");

    result
        .map(|metadata| metadata.offset)
        .map_err(|error| error.code())
}

#[test]
fn rejected_batch_fails_alone() {
    let mut cluster = Cluster::after_first_record();

    let deliveries = [1, INVALID_VALUE, 2, 3].map(|value| cluster.send(value));
    cluster.finish();

    let rejected = Err(Some(ErrorCode::InvalidRecord));
    assert_eq!(
        deliveries.each_ref().map(offset),
        [Ok(1), rejected, Ok(2), Ok(3)]
    );
    assert_eq!(cluster.leaders[0].values(), [0, 1, 2, 3]);
}

#[test]
fn batch_cannot_overtake_another_at_a_leader_that_does_not_know_the_producer() {
    let mut cluster = Cluster::new(1, 1, ProducerEpoch(0));

    cluster.send(0);
    cluster.send(1);
    cluster.drain();
    cluster.respond(Fault::Reject(ErrorCode::NotEnoughReplicas));
    cluster.finish();

    assert_eq!(cluster.leaders[0].values(), [0, 1]);
}

#[test]
fn new_leader_gets_no_batch_while_the_former_one_has_any() {
    let mut cluster = Cluster::after_first_record();
    cluster.send(1);
    cluster.send(2);
    cluster.drain();

    let topic = cluster.accumulator.topics.get_mut(TOPIC).unwrap();
    topic.queues[0].on_leader_hint(BROKER + 1, 1);
    cluster.respond(Fault::None);
    cluster.send(3);
    cluster.drain();

    assert_eq!(cluster.in_flight.len(), 1);
}

#[test]
fn callers_are_woken_only_after_a_batch_has_completed() {
    let mut cluster = Cluster::after_first_record();

    cluster.send(1);
    cluster.drain();
    assert!(!cluster.accumulator.drain(cluster.now).has_completions);

    cluster.respond(Fault::None);
    assert!(cluster.accumulator.drain(cluster.now).has_completions);
}

#[test]
fn large_batch_is_split_and_later_batches_are_smaller() {
    let mut cluster = Cluster::new(1, 4_000, ProducerEpoch(0));
    cluster.leaders[0].batch_bytes_max = Some(500);

    let deliveries = Vec::from_iter((0..200).map(|value| cluster.send(value)));
    cluster.finish();

    assert!(deliveries.iter().map(offset).eq((0..200).map(Ok)));
    assert_eq!(cluster.leaders[0].values(), Vec::from_iter(0..200));
    assert!(cluster.accumulator.topics[TOPIC].batch_bytes <= 500);
}

#[test]
fn waiting_batches_are_split_before_the_leader_has_to_reject_them() {
    let mut cluster = Cluster::new(1, 400, ProducerEpoch(0));
    cluster.leaders[0].batch_bytes_max = Some(300);

    let deliveries = Vec::from_iter((0..200).map(|value| cluster.send(value)));
    cluster.finish();

    assert!(deliveries.iter().map(offset).eq((0..200).map(Ok)));
    assert_eq!(cluster.leaders[0].too_large_count, 1);
}

#[test]
fn batches_in_flight_during_an_unclean_election_are_appended_once() {
    let mut cluster = Cluster::after_first_record();
    cluster.send(100);
    cluster.finish();

    let deliveries = [1, 2, 3].map(|value| cluster.send(value));
    cluster.drain();
    (0..3).for_each(|_| cluster.respond(Fault::LoseResponse));
    cluster.leaders[0].log.truncate(1);
    cluster.finish();

    assert_eq!(deliveries.each_ref().map(offset), [Ok(1), Ok(2), Ok(3)]);
    assert_eq!(cluster.leaders[0].values(), [0, 1, 2, 3]);
}

#[test]
fn batch_that_a_restarted_leader_does_not_recognize_is_not_appended_twice() {
    let mut cluster = Cluster::after_first_record();

    let deliveries = [1, 2].map(|value| cluster.send(value));
    cluster.drain();
    (0..2).for_each(|_| cluster.respond(Fault::LoseResponse));
    cluster.leaders[0].restart();
    cluster.send(3);
    cluster.finish();

    let unknown = Err(Some(ErrorCode::OutOfOrderSequenceNumber));
    assert_eq!(deliveries.each_ref().map(offset), [unknown, Ok(2)]);
    assert_eq!(cluster.leaders[0].values(), [0, 1, 2, 3]);
}

#[test]
fn batch_expires_with_its_last_error_and_the_producer_continues() {
    for code in [
        ErrorCode::NotEnoughReplicas,
        ErrorCode::OutOfOrderSequenceNumber,
    ] {
        let mut cluster = Cluster::after_first_record();
        let started_at = cluster.now;

        let expired = cluster.send(100);
        cluster.finish_with(Fault::Reject(code));

        assert_eq!(offset(&expired), Err(Some(code)));
        assert_eq!(
            cluster.now - started_at,
            ProducerOptions::default().delivery_timeout
        );

        cluster.send(1);
        cluster.finish();
        assert_eq!(cluster.leaders[0].values(), [0, 1]);
    }
}

#[test]
fn producer_gets_a_new_id_after_its_last_epoch() {
    let mut cluster = Cluster::new(1, 1, LAST_EPOCH);

    for value in [0, INVALID_VALUE, 1] {
        cluster.send(value);
    }
    cluster.finish();

    let producer_ids = cluster.leaders[0]
        .log
        .iter()
        .map(|batch| batch.producer.0.0);
    assert_eq!(Vec::from_iter(producer_ids), [7, 8]);
}

#[test]
fn topic_that_was_forgotten_does_not_reuse_sequence_numbers() {
    let mut cluster = Cluster::after_first_record();

    cluster.now += Duration::from_secs(3_600);
    cluster.drain();
    assert!(cluster.accumulator.topics.is_empty());

    cluster.refresh();
    cluster.send(1);
    cluster.finish();
    assert_eq!(cluster.leaders[0].values(), [0, 1]);
}

#[test]
fn added_partitions_are_used_once_the_metadata_has_aged() {
    let mut cluster = Cluster::after_first_record();
    cluster.leaders.resize_with(4, Leader::default);

    cluster.now += ProducerOptions::default().metadata_max_age;
    cluster.try_send(None, 1).unwrap();
    cluster.finish();
    assert_eq!(cluster.accumulator.topics[TOPIC].partition_count, 4);

    cluster.now += Duration::from_secs(60);
    assert!(
        cluster.try_send(None, 2).is_none(),
        "a key should not be placed by an old count"
    );
}

#[test]
fn recreated_topic_gets_the_records_of_the_partitions_that_it_still_has() {
    let mut cluster = Cluster::new(2, 1, ProducerEpoch(0));
    cluster.send(100);
    cluster.finish();

    cluster.create_topic(2, 1);
    let deliveries = [0, 1].map(|partition| cluster.try_send(Some(partition), 0).unwrap());
    cluster.finish();

    let missing = Err(Some(ErrorCode::UnknownTopicOrPartition));
    assert_eq!(deliveries.each_ref().map(offset), [Ok(0), missing]);
}

#[test]
fn flush_does_not_wait_for_later_records() {
    let mut cluster = Cluster::new(1, 1_000, ProducerEpoch(0));

    cluster.send(0);
    let flush_number = cluster.accumulator.begin_flush();
    let later = cluster.send(1);

    cluster.drain();
    assert!(!cluster.accumulator.is_flushed(flush_number));

    cluster.respond(Fault::None);
    assert!(cluster.accumulator.is_flushed(flush_number));
    assert!(later.try_result().is_none());
}

#[test]
fn random_faults_never_duplicate_reorder_or_silently_lose_a_record() {
    for seed in 0..300 {
        let mut rng = SeededRng::new(seed);
        let mut cluster = Cluster::new(2, 150, ProducerEpoch(LAST_EPOCH.0 - 3));
        let mut sent = Vec::new();

        for value in 0..300 {
            let value = if rng.below(40) == 0 {
                INVALID_VALUE
            } else {
                value
            };
            let partition = rng.below(2) as usize;

            let delivery = cluster.try_send(Some(partition as i32), value).unwrap();
            sent.push((partition, value, delivery));

            take_random_step(&mut cluster, &mut rng);
        }
        cluster.finish();

        let logs = Vec::from_iter(cluster.leaders.iter().map(Leader::values));
        for log in &logs {
            assert!(log.is_sorted_by(|a, b| a < b), "seed {seed}: {log:?}");
        }

        for (partition, value, delivery) in sent {
            if let Ok(offset) = offset(&delivery) {
                assert_eq!(logs[partition][offset as usize], value, "seed {seed}");
            }
        }
    }
}

fn take_random_step(cluster: &mut Cluster, rng: &mut SeededRng) {
    cluster.now += Duration::from_millis(rng.below(30));

    let leader = &mut cluster.leaders[rng.below(2) as usize];
    match rng.below(100) {
        0..5 => leader.restart(),
        5..8 => leader.batch_bytes_max = Some(100),
        8..12 => leader.batch_bytes_max = None,
        12 => cluster.now += Duration::from_secs(50),
        _ => {}
    }

    if rng.below(2) == 0 {
        cluster.drain();
    }

    if !cluster.in_flight.is_empty() && rng.below(2) == 0 {
        cluster.respond(match rng.below(12) {
            0 => Fault::LoseRequest,
            1 | 2 => Fault::LoseResponse,
            3 => Fault::Reject(ErrorCode::NotLeaderOrFollower),
            _ => Fault::None,
        });
    }
}
