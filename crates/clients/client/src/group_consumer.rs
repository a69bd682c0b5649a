//! Group consumer: reads the partitions assigned by a consumer group and commits offsets.
//!
//! The only supported assignor is `range`, which the Java client also prefers by default. There is no background
//! heartbeat: heartbeats are sent from [`GroupConsumer::poll`], so you must call it at least once per session timeout.
//! Otherwise the member loses its partitions, and the next poll reports the loss.

use crate::admin::{Admin, CommittedOffset, TopicPartition};
use crate::client::Client;
use crate::consumer::assignor::RangeAssignor;
use crate::consumer::membership::{Membership, MembershipOptions};
use crate::consumer::{Consumer, ConsumerOptions, PartitionRecords, Start};
use crate::error::Error;
use std::collections::BTreeMap;
use tokio::time::{Duration, Instant};

/// Configuration of a group consumer.
#[derive(Clone, Debug)]
pub struct GroupConsumerOptions {
    /// `group.id`.
    pub group: String,
    /// The subscribed topics.
    pub topics: Vec<String>,
    /// Where to start in a partition that has no committed offset.
    pub start: Start,
    /// `session.timeout.ms`.
    pub session_timeout: Duration,
    /// How long members may take to revoke their partitions in a rebalance (`max.poll.interval.ms`).
    pub rebalance_timeout: Duration,
    /// Fetch options.
    pub consumer: ConsumerOptions,
}

impl Default for GroupConsumerOptions {
    fn default() -> Self {
        Self {
            group: String::new(),
            topics: Vec::new(),
            start: Start::Earliest,
            session_timeout: Duration::from_secs(45),
            rebalance_timeout: Duration::from_secs(60),
            consumer: ConsumerOptions::default(),
        }
    }
}

/// The result of one poll.
pub enum GroupConsumerEvent {
    /// These partitions were assigned, each with its starting offset.
    Assigned(BTreeMap<TopicPartition, i64>),
    /// Records from the assigned partitions.
    Records(Vec<PartitionRecords>),
    /// The group is rebalancing. The next poll rejoins the group; until then, offsets can still be committed.
    Revoked,
}

/// A consumer that reads as a member of a group.
///
/// # Examples
///
/// Commit offsets after processing, so that each record is processed at least once:
///
/// ```no_run
/// use std::collections::BTreeMap;
/// use std::ops::ControlFlow;
/// use thalweg_client::{GroupConsumer, GroupConsumerEvent, GroupConsumerOptions};
///
/// # async fn example(client: thalweg_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// let options = GroupConsumerOptions { group: "billing".into(), topics: vec!["orders".into()], ..Default::default() };
/// let mut consumer = GroupConsumer::new(client, options);
/// loop {
///     let GroupConsumerEvent::Records(partitions) = consumer.poll().await? else { continue };
///     let mut offsets = BTreeMap::new();
///     for records in partitions {
///         records.for_each(&mut |record| {
///             println!("{}", String::from_utf8_lossy(record.value.unwrap_or_default()));
///             ControlFlow::Continue(())
///         })?;
///         offsets.insert((records.topic.to_string(), records.partition), records.next_offset());
///     }
///     if let Err(error) = consumer.commit(&offsets).await {
///         eprintln!("commit failed, so these records may be read again: {error}");
///     }
/// }
/// # }
/// ```
pub struct GroupConsumer {
    client: Client,
    options: GroupConsumerOptions,
    consumer: Consumer,
    membership: Membership,
    is_joined: bool,
}

impl GroupConsumer {
    /// Creates a consumer with dedicated connections on `client`. The first poll joins the group.
    #[must_use]
    pub fn new(client: Client, options: GroupConsumerOptions) -> GroupConsumer {
        let membership = MembershipOptions {
            group: options.group.clone(),
            topics: options.topics.clone(),
            instance: None,
            session_timeout: options.session_timeout,
            rebalance_timeout: options.rebalance_timeout,
        };
        GroupConsumer {
            membership: Membership::new(client.clone(), membership, Box::new(RangeAssignor)),
            consumer: Consumer::new(client.clone(), options.consumer.clone()),
            client,
            options,
            is_joined: false,
        }
    }

    /// Waits for records or an assignment change. Canceling the future loses no records.
    ///
    /// # Errors
    ///
    /// Fails if the coordinator rejects the member or a partition cannot be read.
    pub async fn poll(&mut self) -> Result<GroupConsumerEvent, Error> {
        if !self.is_joined {
            let assigned = self.join().await?;
            return Ok(GroupConsumerEvent::Assigned(assigned));
        }
        loop {
            if Instant::now() >= self.membership.next_heartbeat_at()
                && !self.membership.heartbeat().await?
            {
                self.is_joined = false;
                self.consumer.unassign_all();
                return Ok(GroupConsumerEvent::Revoked);
            }
            tokio::select! {
                polled = self.consumer.poll(), if !self.consumer.is_idle() => return Ok(GroupConsumerEvent::Records(polled?)),
                () = tokio::time::sleep_until(self.membership.next_heartbeat_at()) => {}
            }
        }
    }

    /// Returns no more records of a partition until it is resumed or assigned again. It stays assigned to this member.
    pub fn pause(&mut self, topic: &str, partition: i32) {
        // Seeking discards the fetch that is in flight.
        if let Some(position) = self.consumer.position(topic, partition) {
            self.consumer.rewind(topic, partition, position);
        }

        self.consumer.set_paused(topic, partition, true);
    }

    /// Continues a paused partition after the last record that was returned.
    pub fn resume(&mut self, topic: &str, partition: i32) {
        self.consumer.set_paused(topic, partition, false);
    }

    /// Commits offsets. Each is the offset of the next record to read in its partition.
    ///
    /// # Errors
    ///
    /// Returns ILLEGAL_GENERATION, UNKNOWN_MEMBER_ID or REBALANCE_IN_PROGRESS if the partitions have been reassigned.
    /// Their new owners read the records again.
    pub async fn commit(&self, offsets: &BTreeMap<TopicPartition, i64>) -> Result<(), Error> {
        let committed = |(tp, offset): (&TopicPartition, &i64)| {
            (
                tp.clone(),
                CommittedOffset {
                    offset: *offset,
                    leader_epoch: -1,
                    metadata: String::new(),
                },
            )
        };
        let offsets = offsets.iter().map(committed).collect();
        Admin::new(self.client.clone())
            .commit_member_offsets(&self.membership.metadata(), &offsets)
            .await
    }

    /// Leaves the group, so that other members need not wait for the session timeout.
    ///
    /// # Errors
    ///
    /// Fails if the coordinator cannot be reached.
    pub async fn leave(self) -> Result<(), Error> {
        self.membership.leave().await
    }

    /// Joins the group and starts reading the assigned partitions.
    async fn join(&mut self) -> Result<BTreeMap<TopicPartition, i64>, Error> {
        let assigned = self.membership.join().await?;
        let isolation = self.options.consumer.isolation;
        let committed = Admin::new(self.client.clone())
            .group_offsets(&self.options.group, isolation)
            .await?;
        let mut start_positions = BTreeMap::new();
        for (topic, partitions) in assigned.partitions {
            for partition in partitions {
                let tp = (topic.clone(), partition);
                let start = committed
                    .get(&tp)
                    .map_or(self.options.start, |known| Start::Offset(known.offset));
                let offset = self.consumer.assign(&topic, partition, start).await?;
                start_positions.insert(tp, offset);
            }
        }
        self.is_joined = true;
        Ok(start_positions)
    }
}
