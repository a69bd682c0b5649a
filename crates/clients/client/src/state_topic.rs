//! A state that is a fold over a compacted topic of one partition, which many programs read and write: each reads it
//! to its end before it decides on a change, so that a decision knows all earlier ones. Writers fence each other by a
//! transactional id that they share; that is up to them.

use crate::{
    Admin, Client, ConfigResource, Consumer, ConsumerOptions, Error, Isolation, NewTopic, OutOfRange, PartitionRecords,
    Start,
};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::watch;
use types::ErrorCode;

/// The broker config that gives the replication factor of a new state topic. Writers use transactions, so they depend
/// on that many brokers anyway. The number of live brokers would be too low while the cluster is starting.
const REPLICATION_FACTOR: &str = "transaction.state.log.replication.factor";
/// The replication factor for a client that may not read broker configs, if the cluster has that many brokers.
const FALLBACK_REPLICATION_FACTOR: usize = 3;
/// The pause after an error.
const PAUSE: Duration = Duration::from_millis(500);
/// ListOffsets' number for the end of a partition.
const LATEST: i64 = -1;
/// So many offsets are remembered, to find out whether a record whose answer was lost is in the topic.
const RECENT_MAX: usize = 4096;

/// The state that is made of the records.
pub trait Fold {
    /// Forgets everything: somebody has made the topic anew.
    fn begin_anew(&self);

    /// Takes committed records in; returns their offsets.
    ///
    /// # Errors
    /// When they cannot be read.
    fn take(&self, records: &PartitionRecords) -> Result<BTreeSet<i64>, Error>;

    /// Everything that was in the topic is in the state. Said again with whatever comes later.
    fn on_read(&self) {}
}

/// Such a topic, as far as this program has read it.
pub struct StateTopic {
    client: Client,
    name: &'static str,
    /// The offset after the last record that is in the state; -1 until the topic was read to its end once.
    position: watch::Sender<i64>,
    recent: RefCell<BTreeSet<i64>>,
}

impl StateTopic {
    /// Nothing is read before [`StateTopic::follow`].
    #[must_use]
    pub fn new(client: Client, name: &'static str) -> StateTopic {
        StateTopic { client, name, position: watch::Sender::new(-1), recent: RefCell::default() }
    }

    /// The client that it is read with.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Changes with the state: the offset after its last record.
    #[must_use]
    pub fn positions(&self) -> watch::Receiver<i64> {
        self.position.subscribe()
    }

    /// Whether the record at this offset was committed, of the last few thousand.
    #[must_use]
    pub fn has(&self, offset: i64) -> bool {
        self.recent.borrow().contains(&offset)
    }

    /// The end of the topic, for committed records.
    ///
    /// # Errors
    /// When its leader does not say.
    pub async fn end(&self) -> Result<i64, Error> {
        Ok(self.client.list_offset(self.name, 0, LATEST, Isolation::ReadCommitted).await?.0)
    }

    /// Waits until all before `end` is in the state, with 0 until the topic was read to its end once. False when that
    /// takes longer than `patience`.
    pub async fn wait_for(&self, end: i64, patience: Duration) -> bool {
        let mut position = self.position.subscribe();
        tokio::time::timeout(patience, position.wait_for(|position| *position >= end)).await.is_ok()
    }

    /// Makes the topic where it is missing, and reads it for ever.
    pub async fn follow(&self, state: &impl Fold) {
        let mut logged = String::new();
        loop {
            let Err(error) = self.read(state).await;
            if error.code() == Some(ErrorCode::OffsetOutOfRange) {
                tracing::warn!("{} does not go on where it ended: it is read again from its beginning", self.name);
                state.begin_anew();
                self.position.send_replace(-1);
            } else if error.to_string() != logged {
                tracing::warn!(topic = self.name, %error, "failed to create or read the topic; retrying");
                logged = error.to_string();
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn read(&self, state: &impl Fold) -> Result<Infallible, Error> {
        self.make().await?;
        let (isolation, out_of_range) = (Isolation::ReadCommitted, OutOfRange::Fail);
        let options = ConsumerOptions { isolation, out_of_range, ..ConsumerOptions::default() };
        let mut consumer = Consumer::new(self.client.clone(), options);
        let known = *self.position.borrow();
        let start = if known < 0 { Start::Earliest } else { Start::Offset(known) };
        let mut position = consumer.assign(self.name, 0, start).await?;
        let end = self.end().await?;
        loop {
            if position >= end {
                state.on_read();
                self.position.send_replace(position);
            }
            for records in consumer.poll().await? {
                let mut committed = state.take(&records)?;
                position = position.max(records.next_offset());
                let mut recent = self.recent.borrow_mut();
                recent.append(&mut committed);
                while recent.len() > RECENT_MAX {
                    recent.pop_first();
                }
            }
        }
    }

    /// Makes the topic unless it is there.
    async fn make(&self) -> Result<(), Error> {
        let admin = Admin::new(self.client.clone());
        match admin.describe_topic(self.name).await {
            Ok(topic) if topic.partitions.len() == 1 => return Ok(()),
            Ok(topic) => {
                let (name, count) = (self.name, topic.partitions.len());
                return Err(Error::Invalid(format!("topic {name} must have exactly one partition, but has {count}")));
            }
            Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {}
            Err(error) => return Err(error),
        }
        let new = NewTopic {
            name: self.name.to_owned(),
            partitions: Some(1),
            replication_factor: Some(self.replication_factor(&admin).await?),
            configs: BTreeMap::from([("cleanup.policy".to_owned(), "compact".to_owned())]),
            ..NewTopic::default()
        };
        match admin.create_topic(&new, false).await {
            Err(error) if error.code() != Some(ErrorCode::TopicAlreadyExists) => Err(error),
            _ => admin.describe_topic(self.name).await.map(drop),
        }
    }

    async fn replication_factor(&self, admin: &Admin) -> Result<i16, Error> {
        let cluster = self.client.metadata();
        let broker = ConfigResource::Broker(cluster.brokers.keys().next().copied());
        let configs = match admin.describe_configs(&broker).await {
            Err(error) if error.code() == Some(ErrorCode::ClusterAuthorizationFailed) => Vec::new(),
            described => described?,
        };
        let configured = configs.iter().find(|entry| entry.name == REPLICATION_FACTOR);
        Ok(configured.and_then(|entry| entry.value.as_deref()?.parse().ok()).unwrap_or_else(|| {
            let replicas = cluster.brokers.len().clamp(1, FALLBACK_REPLICATION_FACTOR) as i16;
            let topic = self.name;
            tracing::warn!(topic, replicas, "cannot read {REPLICATION_FACTOR}; counting the live brokers instead");
            replicas
        }))
    }
}

/// Shows all committed records of such a topic once; none where there is no topic.
///
/// # Errors
/// When it cannot be read, and those of `take`.
pub async fn read_state(
    client: &Client,
    topic: &str,
    take: &mut dyn FnMut(&PartitionRecords) -> Result<(), Error>,
) -> Result<(), Error> {
    match client.refresh_topic(topic, false).await {
        Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => return Ok(()),
        described => described?,
    };
    read_to_end(client, (topic, 0), Isolation::ReadCommitted, take).await
}

/// Shows all records that a partition has now.
///
/// # Errors
/// When it cannot be read, and those of `take`.
pub async fn read_to_end(
    client: &Client,
    (topic, partition): (&str, i32),
    isolation: Isolation,
    take: &mut dyn FnMut(&PartitionRecords) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut consumer = Consumer::new(client.clone(), ConsumerOptions { isolation, ..ConsumerOptions::default() });
    let mut position = consumer.assign(topic, partition, Start::Earliest).await?;
    let end = client.list_offset(topic, partition, LATEST, isolation).await?.0;
    while position < end {
        for records in consumer.poll().await? {
            take(&records)?;
            position = position.max(records.next_offset());
        }
    }
    Ok(())
}
