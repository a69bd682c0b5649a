//! Sends records to the topic of `thalweg produce`, so that they have the effect that the user meant.

use super::tombstones::MisplacedKeys;
use admin_tools::TopicCleanup;
use cli_common::output::{self, Failure};
use cli_common::time::now_ms;
use client::{Admin, Client, Producer, ProducerRecord};
use tokio::time::Duration;

/// Sends records to one topic.
pub(super) struct TopicWriter<'a> {
    client: &'a Client,
    producer: &'a Producer,
    topic: &'a str,
    timeout: Duration,
    /// Read at the first tombstone that has no partition.
    misplaced_keys: Option<MisplacedKeys>,
    expiry_check: ExpiryCheck,
}

enum ExpiryCheck {
    /// No record has had a timestamp of its own yet.
    Unneeded,
    Active(TopicCleanup),
    /// The warning was printed, or the topic's configs are not available.
    Finished,
}

impl<'a> TopicWriter<'a> {
    pub(super) fn new(
        client: &'a Client,
        producer: &'a Producer,
        topic: &'a str,
        timeout: Duration,
    ) -> Self {
        TopicWriter {
            client,
            producer,
            topic,
            timeout,
            misplaced_keys: None,
            expiry_check: ExpiryCheck::Unneeded,
        }
    }

    /// Passes a record to the producer. A tombstone without a partition also goes to every other partition of a
    /// compacted topic that has its key.
    pub(super) async fn send(&mut self, record: &ProducerRecord<'_>) -> Result<(), Failure> {
        // This comes first, because it may create the topic.
        self.producer.send(self.topic, record).await?;

        let (Some(key), None, None) = (record.key, record.value, record.partition) else {
            return Ok(());
        };
        let misplaced_keys = match &mut self.misplaced_keys {
            Some(keys) => keys,
            unknown => {
                unknown.insert(MisplacedKeys::find(self.client, self.topic, self.timeout).await?)
            }
        };

        for partition in misplaced_keys.partitions_of(key) {
            let tombstone = ProducerRecord {
                partition: Some(partition),
                ..*record
            };
            self.producer.send(self.topic, &tombstone).await?;
        }
        Ok(())
    }

    /// Warns, once, if retention may delete a record that was just sent with `timestamp_ms`.
    pub(super) async fn warn_if_expired(&mut self, timestamp_ms: i64) {
        if let ExpiryCheck::Unneeded = self.expiry_check {
            // A user who may only write to the topic cannot read its retention.
            let cleanup =
                TopicCleanup::of_topic(&Admin::new(self.client.clone()), self.topic).await;
            self.expiry_check = cleanup.map_or(ExpiryCheck::Finished, ExpiryCheck::Active);
        }

        if let ExpiryCheck::Active(cleanup) = self.expiry_check
            && cleanup.has_expired(timestamp_ms, now_ms())
        {
            let topic = self.topic;
            output::print_warning(format_args!(
                "some records are older than the retention of {topic}, and may be deleted within minutes; raise its \
                 retention.ms, or remove `timestamp` from the input"
            ));
            self.expiry_check = ExpiryCheck::Finished;
        }
    }

    /// Waits until all records are appended.
    pub(super) async fn flush(&self) -> Result<(), Failure> {
        Ok(self.producer.flush().await?)
    }
}
