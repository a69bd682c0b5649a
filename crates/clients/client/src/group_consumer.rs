//! A member of a group of consumers: reads the partitions that the group gives it, and commits offsets.
//!
//! Its only assignor is `range`, Java's first one. [`GroupConsumer::poll`] sends the heartbeats: without a call for a
//! session's time the member loses its partitions, and the next call says so.

use crate::admin::{Admin, CommittedOffset, Place};
use crate::client::Client;
use crate::consumer::assignor::Range;
use crate::consumer::membership::{Membership, MembershipOptions};
use crate::consumer::{Consumer, ConsumerOptions, PartitionRecords, Start};
use crate::error::Error;
use std::collections::BTreeMap;
use tokio::time::{Duration, Instant};

/// How a member behaves.
#[derive(Clone, Debug)]
pub struct GroupOptions {
    /// `group.id`.
    pub group: String,
    /// The topics that it reads.
    pub topics: Vec<String>,
    /// Where it begins in a partition that the group has committed no offset of.
    pub start: Start,
    /// `session.timeout.ms`.
    pub session_timeout: Duration,
    /// How long other members may take to give up their partitions (`max.poll.interval.ms`).
    pub rebalance_timeout: Duration,
    /// Of its reads.
    pub consumer: ConsumerOptions,
}

impl Default for GroupOptions {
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

/// The news of one poll.
pub enum Polled {
    /// The group has given it these partitions, each with the offset that it begins at.
    Assigned(BTreeMap<Place, i64>),
    /// Records of its partitions.
    Records(Vec<PartitionRecords>),
    /// The group shares its partitions out anew. A commit still counts before the next poll, which joins again.
    Revoked,
}

/// Reads as a member of a group.
pub struct GroupConsumer {
    client: Client,
    options: GroupOptions,
    consumer: Consumer,
    membership: Membership,
    is_joined: bool,
}

impl GroupConsumer {
    /// Over this client, with connections of its own. The first poll joins the group.
    #[must_use]
    pub fn new(client: Client, options: GroupOptions) -> GroupConsumer {
        let membership = MembershipOptions {
            group: options.group.clone(),
            topics: options.topics.clone(),
            instance: None,
            session_timeout: options.session_timeout,
            rebalance_timeout: options.rebalance_timeout,
        };
        GroupConsumer {
            membership: Membership::new(client.clone(), membership, Box::new(Range)),
            consumer: Consumer::new(client.clone(), options.consumer.clone()),
            client,
            options,
            is_joined: false,
        }
    }

    /// Waits for records, or for a change of its partitions. A caller that stops waiting loses no records.
    ///
    /// # Errors
    /// When the group refuses it, or a partition cannot be read.
    pub async fn poll(&mut self) -> Result<Polled, Error> {
        if !self.is_joined {
            let assigned = self.join().await?;
            return Ok(Polled::Assigned(assigned));
        }
        loop {
            if Instant::now() >= self.membership.heartbeat_at() && !self.membership.heartbeat().await? {
                self.is_joined = false;
                self.consumer.unassign_all();
                return Ok(Polled::Revoked);
            }
            tokio::select! {
                polled = self.consumer.poll(), if !self.consumer.is_idle() => return Ok(Polled::Records(polled?)),
                () = tokio::time::sleep_until(self.membership.heartbeat_at()) => {}
            }
        }
    }

    /// Stops reading a partition, which stays this member's.
    pub fn pause(&mut self, topic: &str, partition: i32) {
        self.consumer.unassign(topic, partition);
    }

    /// Commits offsets: of each partition that of the record that comes next.
    ///
    /// # Errors
    /// ILLEGAL_GENERATION, UNKNOWN_MEMBER_ID or REBALANCE_IN_PROGRESS when others have the partitions by now: they read
    /// the records again.
    pub async fn commit(&self, offsets: &BTreeMap<Place, i64>) -> Result<(), Error> {
        let committed = |(place, offset): (&Place, &i64)| {
            (place.clone(), CommittedOffset { offset: *offset, leader_epoch: -1, metadata: String::new() })
        };
        let offsets = offsets.iter().map(committed).collect();
        Admin::new(self.client.clone()).commit_offsets_as(&self.membership.metadata(), &offsets).await
    }

    /// Leaves the group, so that others need not wait for the end of its session.
    ///
    /// # Errors
    /// When the coordinator cannot be reached.
    pub async fn leave(self) -> Result<(), Error> {
        self.membership.leave().await
    }

    /// Joins, and begins to read what it is given.
    async fn join(&mut self) -> Result<BTreeMap<Place, i64>, Error> {
        let assigned = self.membership.join().await?;
        let isolation = self.options.consumer.isolation;
        let committed = Admin::new(self.client.clone()).group_offsets(&self.options.group, isolation).await?;
        let mut begins = BTreeMap::new();
        for (topic, partitions) in assigned.partitions {
            for partition in partitions {
                let place = (topic.clone(), partition);
                let start = committed.get(&place).map_or(self.options.start, |known| Start::Offset(known.offset));
                let offset = self.consumer.assign(&topic, partition, start).await?;
                begins.insert(place, offset);
            }
        }
        self.is_joined = true;
        Ok(begins)
    }
}
