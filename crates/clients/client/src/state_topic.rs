//! Shared state that is stored in a compacted, single-partition topic and rebuilt by replaying that topic.
//!
//! Many processes read and write the topic. Each process reads to the end of the topic before it decides on a change,
//! so every decision reflects all earlier ones. Writers must fence each other by using the same transactional ID.

use crate::{
    Admin, Client, ConfigResource, Consumer, ConsumerOptions, Error, Isolation, NewTopic,
    OffsetResetPolicy, PartitionRecords, Start,
};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::watch;
use types::ErrorCode;

/// The broker config whose value is used as the replication factor of a new state topic. This value is always
/// achievable, because the topic's writers use transactions and so already need that many brokers. Using the number of
/// live brokers instead would give too low a value while the cluster is starting.
const REPLICATION_FACTOR: &str = "transaction.state.log.replication.factor";
/// The replication factor to use if the client is not authorized to read broker configs. It is capped at the number of
/// brokers.
const FALLBACK_REPLICATION_FACTOR: usize = 3;
/// Backoff after an error.
const RETRY_BACKOFF: Duration = Duration::from_millis(500);
/// The ListOffsets timestamp for the end of a partition.
const LATEST_TIMESTAMP: i64 = -1;
/// The read position until the topic has been read to the end once.
const NOT_CAUGHT_UP: i64 = -1;
/// The number of recently applied records whose offsets are remembered. If a writer does not receive the response to
/// its commit, it looks for its record's offset among them to learn whether the commit succeeded.
const MAX_RECENT_OFFSETS: usize = 4096;

/// State that is built by replaying the topic's records.
pub trait ReplayState {
    /// Clears the state because the topic was re-created.
    fn reset(&self);

    /// Applies committed records and returns their offsets.
    ///
    /// # Errors
    ///
    /// Fails if the records cannot be decoded.
    fn apply(&self, records: &PartitionRecords) -> Result<BTreeSet<i64>, Error>;

    /// Called once the state has caught up with the topic, and again after every later poll.
    fn on_caught_up(&self) {}
}

/// A state topic and this process's read position in it.
pub struct StateTopic {
    client: Client,
    name: &'static str,
    /// The offset after the last applied record, or -1 until the topic has been read to the end once.
    position: watch::Sender<i64>,
    recent_offsets: Mutex<BTreeSet<i64>>,
}

impl StateTopic {
    /// Creates the reader. Nothing is read until [`StateTopic::replay_forever`] is called.
    #[must_use]
    pub fn new(client: Client, name: &'static str) -> StateTopic {
        StateTopic {
            client,
            name,
            position: watch::Sender::new(NOT_CAUGHT_UP),
            recent_offsets: Mutex::default(),
        }
    }

    /// Returns the client used to read the topic.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Returns a receiver for the read position (the offset after the last applied record). Watch it to learn when the
    /// state changes.
    #[must_use]
    pub fn watch_position(&self) -> watch::Receiver<i64> {
        self.position.subscribe()
    }

    /// Returns whether the record at `offset` was committed. Only the offsets of the last few thousand records are
    /// remembered, so older records yield `false`.
    #[must_use]
    pub fn has(&self, offset: i64) -> bool {
        self.recent_offsets.lock().contains(&offset)
    }

    /// Returns the topic's last stable offset.
    ///
    /// # Errors
    ///
    /// Fails if the leader does not return it.
    pub async fn end(&self) -> Result<i64, Error> {
        let (end, _) = self
            .client
            .list_offset(self.name, 0, LATEST_TIMESTAMP, Isolation::ReadCommitted)
            .await?;
        Ok(end)
    }

    /// Waits until all records before `end` are applied. With an `end` of 0, waits until the topic has been read to the
    /// end once. Returns `false` if that takes longer than `timeout`.
    pub async fn wait_until_applied(&self, end: i64, timeout: Duration) -> bool {
        let mut position = self.position.subscribe();
        tokio::time::timeout(timeout, position.wait_for(|position| *position >= end))
            .await
            .is_ok()
    }

    /// Creates the topic if it is missing, and then reads it forever.
    pub async fn replay_forever(&self, state: &impl ReplayState) {
        let mut last_logged_error = String::new();

        loop {
            let Err(error) = self.replay_until_error(state).await;

            if error.code() == Some(ErrorCode::OffsetOutOfRange) {
                tracing::warn!(
                    "read position in topic {} is out of range; replaying the topic from the beginning",
                    self.name
                );
                state.reset();
                self.position.send_replace(NOT_CAUGHT_UP);
            } else if error.to_string() != last_logged_error {
                self.log_replay_error(&error);
                last_logged_error = error.to_string();
            }

            tokio::time::sleep(RETRY_BACKOFF).await;
        }
    }

    fn log_replay_error(&self, error: &Error) {
        if error.code() == Some(ErrorCode::InvalidReplicationFactor) {
            // This is expected until all brokers of a new cluster have started.
            tracing::info!(
                topic = self.name,
                "waiting for more brokers: the topic needs as many as {REPLICATION_FACTOR} specifies"
            );
        } else if error.code() == Some(ErrorCode::UnknownTopicOrPartition)
            && *self.position.borrow() < 0
        {
            tracing::info!(
                topic = self.name,
                "waiting for the new topic to appear in the metadata"
            );
        } else {
            tracing::warn!(topic = self.name, %error, "failed to create or read the topic; retrying");
        }
    }

    /// Applies the topic's records to `state`, resuming after the last published position. Publishes the position only
    /// once it has reached the end offset that the topic had when this call began.
    async fn replay_until_error(&self, state: &impl ReplayState) -> Result<Infallible, Error> {
        self.create_if_missing().await?;

        // If the position is out of range, the state may be from a deleted topic. Failing makes `replay_forever`
        // clear the state before it starts over.
        let options = ConsumerOptions {
            isolation: Isolation::ReadCommitted,
            offset_reset: OffsetResetPolicy::Fail,
            ..ConsumerOptions::default()
        };
        let mut consumer = Consumer::new(self.client.clone(), options);

        let applied_end = *self.position.borrow();
        let start = if applied_end < 0 {
            Start::Earliest
        } else {
            Start::Offset(applied_end)
        };
        let mut position = consumer.assign(self.name, 0, start).await?;
        let mut end = self.end().await?;

        loop {
            if position >= end {
                state.on_caught_up();
                self.position.send_replace(position);
            }

            for records in consumer.poll().await? {
                let committed = state.apply(&records)?;
                position = position.max(records.next_offset());
                self.remember_offsets(committed);
            }

            // If the log was truncated below `end`, the position might never reach it.
            if position < end {
                end = consumer.reachable_end(self.name, 0, end).await?;
            }
        }
    }

    fn remember_offsets(&self, mut committed: BTreeSet<i64>) {
        let mut recent = self.recent_offsets.lock();
        recent.append(&mut committed);
        while recent.len() > MAX_RECENT_OFFSETS {
            recent.pop_first();
        }
    }

    /// Creates the topic unless it exists.
    ///
    /// # Errors
    ///
    /// Fails if the topic cannot be created, or has more than one partition.
    pub async fn create_if_missing(&self) -> Result<(), Error> {
        let admin = Admin::new(self.client.clone());
        match admin.describe_topic(self.name).await {
            Ok(topic) if topic.partitions.len() == 1 => return Ok(()),
            Ok(topic) => {
                let name = self.name;
                let count = topic.partitions.len();
                return Err(Error::Invalid(format!(
                    "topic {name} must have exactly one partition, but has {count}"
                )));
            }
            Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {}
            Err(error) => return Err(error),
        }

        let new_topic = NewTopic {
            name: self.name.to_owned(),
            partitions: Some(1),
            replication_factor: Some(self.replication_factor(&admin).await?),
            configs: BTreeMap::from([("cleanup.policy".to_owned(), "compact".to_owned())]),
            ..NewTopic::default()
        };

        // Another process may have created the topic in the meantime.
        if let Err(error) = admin.create_topic(&new_topic, false).await
            && error.code() != Some(ErrorCode::TopicAlreadyExists)
        {
            return Err(error);
        }

        admin.describe_topic(self.name).await?;
        Ok(())
    }

    /// Returns the brokers' [`REPLICATION_FACTOR`], or a factor that the live brokers can provide if it is unreadable.
    async fn replication_factor(&self, admin: &Admin) -> Result<i16, Error> {
        let cluster = self.client.metadata();
        let broker = ConfigResource::Broker(cluster.brokers.keys().next().copied());
        let configs = match admin.describe_configs(&broker).await {
            Err(error) if error.code() == Some(ErrorCode::ClusterAuthorizationFailed) => Vec::new(),
            described => described?,
        };

        if let Some(entry) = configs
            .iter()
            .find(|entry| entry.name == REPLICATION_FACTOR)
            && let Some(value) = &entry.value
            && let Ok(configured) = value.parse()
        {
            return Ok(configured);
        }

        let replicas = cluster.brokers.len().clamp(1, FALLBACK_REPLICATION_FACTOR) as i16;
        tracing::warn!(
            topic = self.name,
            replicas,
            "cannot read {REPLICATION_FACTOR}; choosing the replication factor from the number of live brokers"
        );
        Ok(replicas)
    }
}

/// Reads a state topic from start to end, passing its committed records to `take`. Does nothing if the topic does not
/// exist.
///
/// # Errors
///
/// Fails if the topic cannot be read or `take` fails.
pub async fn read_state(
    client: &Client,
    topic: &str,
    take: &mut impl FnMut(&PartitionRecords) -> Result<(), Error>,
) -> Result<(), Error> {
    match client.refresh_topic(topic, false).await {
        Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => return Ok(()),
        described => described?,
    };
    read_to_end(client, (topic, 0), Isolation::ReadCommitted, take).await
}

/// Passes all records currently in a partition to `take`.
///
/// # Errors
///
/// Fails if the partition cannot be read or `take` fails.
pub async fn read_to_end(
    client: &Client,
    (topic, partition): (&str, i32),
    isolation: Isolation,
    take: &mut impl FnMut(&PartitionRecords) -> Result<(), Error>,
) -> Result<(), Error> {
    let options = ConsumerOptions {
        isolation,
        ..ConsumerOptions::default()
    };
    let mut consumer = Consumer::new(client.clone(), options);

    let mut position = consumer.assign(topic, partition, Start::Earliest).await?;
    let (mut end, _) = client
        .list_offset(topic, partition, LATEST_TIMESTAMP, isolation)
        .await?;

    while position < end {
        for records in consumer.poll().await? {
            take(&records)?;
            position = position.max(records.next_offset());
        }
        // If the log was truncated below `end`, the position might never reach it.
        end = consumer.reachable_end(topic, partition, end).await?;
    }

    Ok(())
}
