//! The applications of a run with the real clients. Each runs until it is killed, or returns a violation.

use super::journal::{Journal, SharedJournal};
use crate::application::retry_until_ok;
use crate::clock::START_TIME_MS;
use crate::negative_controls::InjectedBug;
use crate::options::Options;
use client::{
    Client, Consumer, ConsumerOptions, Error, GroupConsumer, GroupConsumerOptions, GroupProtocol,
    OffsetResetPolicy, PartitionRecords, Producer, ProducerOptions, ProducerRecord, Start,
};
use std::ops::ControlFlow;
use std::rc::Rc;
use tokio::time::{Duration, sleep, timeout};
use types::SeededRng;

pub(super) const TOPIC: &str = "events";

/// The longest pause between two sends, in milliseconds.
const SEND_PAUSE_MS_MAX: u64 = 30;
/// How often the consumer compares its assignment with the partition count.
const POLL_TIMEOUT: Duration = Duration::from_millis(300);
const ERROR_BACKOFF: Duration = Duration::from_millis(50);

pub(super) struct Application {
    pub(super) options: Options,
    pub(super) rng: SeededRng,
    pub(super) journal: SharedJournal,
}

impl Application {
    pub(super) async fn produce(mut self, client: Client) -> String {
        let options = self.producer_options();
        let producer =
            retry_until_ok(async || Producer::new(client.clone(), options.clone()).await).await;

        loop {
            sleep(Duration::from_millis(self.rng.below(SEND_PAUSE_MS_MAX))).await;

            let id = self.journal.borrow_mut().add_record();
            let record = ProducerRecord {
                partition: self.forced_partition(id),
                key: Journal::record_key(id),
                value: Some(&Journal::record_value(id)),
                timestamp_ms: Some(START_TIME_MS),
                ..ProducerRecord::default()
            };
            let sent = producer.send(TOPIC, &record).await;

            let journal = Rc::clone(&self.journal);
            tokio::task::spawn_local(async move {
                let outcome = async { sent?.wait().await }.await;
                journal.borrow_mut().on_outcome(id, outcome);
            });
        }
    }

    fn producer_options(&mut self) -> ProducerOptions {
        let mut options = ProducerOptions {
            linger: Duration::from_millis(self.rng.below(20)),
            batch_bytes: 400,
            // The short timeout makes batches expire in an outage, and the long one outlasts most.
            delivery_timeout: Duration::from_secs([2, 20][self.rng.below(2) as usize]),
            metadata_max_age: Duration::from_millis(500),
            ..ProducerOptions::default()
        };

        match self.options.control {
            Some(InjectedBug::ProducerNotIdempotent) => options.idempotent = false,
            Some(InjectedBug::PartitionCountKept) => options.metadata_max_age = Duration::MAX,
            _ => {}
        }
        options
    }

    fn forced_partition(&self, id: usize) -> Option<i32> {
        let is_forced = self.options.control == Some(InjectedBug::OfflinePartitionChosen)
            && Journal::record_key(id).is_none();

        is_forced.then(|| (id / 2 % self.journal.borrow().partition_count()) as i32)
    }

    /// Reads all partitions. In half of the runs, a discontinuity is an error, after which the partition is read again.
    pub(super) async fn consume(mut self, client: Client) -> String {
        let policies = [OffsetResetPolicy::Earliest, OffsetResetPolicy::Fail];
        let options = ConsumerOptions {
            offset_reset: policies[self.rng.below(2) as usize],
            ..ConsumerOptions::default()
        };

        let mut consumer = Consumer::new(client, options);
        let mut highest_count = 0;

        loop {
            let count = self.journal.borrow().partition_count() as i32;
            highest_count = highest_count.max(count);

            for partition in count..highest_count {
                consumer.unassign(TOPIC, partition);
            }
            for partition in 0..count {
                self.assign_if_missing(&mut consumer, partition).await;
            }

            match timeout(POLL_TIMEOUT, consumer.poll()).await {
                Ok(Ok(polled)) => {
                    if let Err(violation) = polled.iter().try_for_each(|one| self.take(one)) {
                        return violation;
                    }
                }
                Ok(Err(error)) => self.on_consumer_error(&mut consumer, error).await,
                Err(_elapsed) => {}
            }
        }
    }

    async fn assign_if_missing(&self, consumer: &mut Consumer, partition: i32) {
        if consumer.position(TOPIC, partition).is_some() {
            return;
        }

        match consumer.assign(TOPIC, partition, Start::Earliest).await {
            Ok(_) => self.journal.borrow_mut().on_assigned(partition),
            Err(error) => self.journal.borrow_mut().last_consumer_error = Some(error),
        }
    }

    fn take(&self, records: &PartitionRecords) -> Result<(), String> {
        let mut journal = self.journal.borrow_mut();
        if let Some(cause) = records.discontinuity {
            journal.on_discontinuity(records.partition, cause);
        }

        let mut read = Vec::new();
        let decoded = records.for_each(&mut |record| {
            read.push((record.offset.0, Journal::record_id(record.value)));
            ControlFlow::Continue(())
        });
        decoded.map_err(|error| error.to_string())?;

        read.into_iter()
            .try_for_each(|(offset, id)| journal.on_consumed(records.partition, offset, id))
    }

    async fn on_consumer_error(&self, consumer: &mut Consumer, error: Error) {
        if let Error::PositionLost {
            partition, cause, ..
        } = error
        {
            self.journal.borrow_mut().on_discontinuity(partition, cause);
            consumer.unassign(TOPIC, partition);
        }

        self.journal.borrow_mut().last_consumer_error = Some(error);
        sleep(ERROR_BACKOFF).await;
    }

    pub(super) async fn consume_in_group(mut self, client: Client) -> String {
        let options = GroupConsumerOptions {
            group: "readers".to_owned(),
            topics: vec![TOPIC.to_owned()],
            protocol: self.options.group_protocol(),
            auto_commit_interval: Some(Duration::from_millis(300)),
            session_timeout: Duration::from_secs(2),
            max_poll_interval: Duration::from_secs(4),
            member_id_seed: Some(self.rng.next_u64()),
            consumer: ConsumerOptions {
                offset_reset: OffsetResetPolicy::Earliest,
                ..ConsumerOptions::default()
            },
            ..GroupConsumerOptions::default()
        };
        let mut consumer = GroupConsumer::new(client, options);

        loop {
            match consumer.next_record().await {
                Ok(record) => {
                    let id = Journal::record_id(record.value.as_deref());
                    self.journal.borrow_mut().on_consumed_by_group(id);
                }
                Err(error) => {
                    self.journal.borrow_mut().last_group_error = Some(error);
                    sleep(ERROR_BACKOFF).await;
                }
            }
        }
    }
}

impl Options {
    fn group_protocol(&self) -> GroupProtocol {
        match self.seed % 4 {
            0 | 1 => GroupProtocol::Consumer,
            2 => GroupProtocol::ClassicCooperative,
            _ => GroupProtocol::ClassicEager,
        }
    }

    pub(super) fn has_classic_group(&self) -> bool {
        self.group_protocol() != GroupProtocol::Consumer
    }
}
