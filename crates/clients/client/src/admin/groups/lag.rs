//! Computes consumer group lag, both in records and in time.
//!
//! Time lag is exact instead of estimated, because this module fetches the first unread record and uses that record's
//! timestamp.

use super::super::Admin;
use super::TopicPartition;
use crate::consumer::{
    Consumer, ConsumerOptions, EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, OffsetResetPolicy, Start,
};
use crate::error::Error;
use crate::fetch_types::Isolation;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use types::ErrorCode;

/// The number of bytes to fetch per partition when reading the first unread record. One batch is enough, so this is
/// about the size of a typical batch. If the first batch is larger, the broker returns it anyway.
const BATCH_BYTES: i32 = 64 << 10;

/// The record that a group reads next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NextRecord {
    /// The group has read all records.
    CaughtUp,
    /// The next record exists.
    Available {
        /// The record's offset: the committed offset, or a later one if that record was removed by compaction.
        offset: i64,
        /// The record's timestamp in milliseconds since the Unix epoch.
        timestamp_ms: i64,
    },
    /// The next record was deleted, so its age is unknown.
    Deleted {
        /// The log start offset.
        log_start_offset: i64,
    },
    /// The partition has no leader.
    Unreachable,
    /// The user may not read the topic. If the user may not describe it either, its offsets are unknown too.
    Unauthorized,
}

/// Whether a partition is online, has no leader, has been deleted, or is hidden from the user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PartitionAvailability {
    Online,
    Leaderless,
    Deleted,
    Hidden,
}

/// A group's position and lag in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupLag {
    /// The committed offset.
    pub committed: Option<i64>,
    /// The log start offset, or -1 if the partition no longer exists or has no leader.
    pub log_start: i64,
    /// The high watermark, or -1 if the partition no longer exists or has no leader.
    pub log_end: i64,
    /// The next record to consume. [`NextRecord::CaughtUp`] is also used if there is no committed offset.
    pub next: NextRecord,
}

impl GroupLag {
    /// Returns the lag as a number of offsets, not counting offsets below the log start offset. Returns `None` if there
    /// is no committed offset or the partition is unavailable.
    ///
    /// The result can exceed the number of unread records, because not every offset holds a record. To get an exact
    /// count, request it from the broker with [`super::DescribeGroupOptions`].
    #[must_use]
    pub fn records(&self) -> Option<i64> {
        (self.log_end >= 0).then_some(())?;
        Some((self.log_end - self.committed?.max(self.log_start)).max(0))
    }

    /// Returns the committed offset if the log holds it.
    fn unread_offset(&self) -> Option<i64> {
        self.committed
            .filter(|offset| (self.log_start..self.log_end).contains(offset))
    }

    /// Applies a newly fetched log start offset. If the committed offset is below `log_start`, marks the next record as
    /// deleted.
    fn with_log_start(self, log_start: i64) -> GroupLag {
        match self.committed {
            Some(offset) if offset < log_start => GroupLag {
                log_start,
                next: NextRecord::Deleted {
                    log_start_offset: log_start,
                },
                ..self
            },
            _ => self,
        }
    }
}

fn is_unauthorized(error: &Error) -> bool {
    error.code() == Some(ErrorCode::TopicAuthorizationFailed)
}

impl Admin {
    /// Returns a group's lag in each partition, given its committed offsets. In `committed`, use `None` for a partition
    /// that has no committed offset.
    ///
    /// # Errors
    /// Fails if a partition cannot be read.
    pub async fn group_lag(
        &self,
        committed: &BTreeMap<TopicPartition, Option<i64>>,
    ) -> Result<BTreeMap<TopicPartition, GroupLag>, Error> {
        let (mut known, mut unavailable) = (Vec::<(&str, i32)>::new(), BTreeMap::new());
        for tp in committed.keys() {
            match self.partition_availability(tp).await? {
                PartitionAvailability::Online => known.push((&tp.0, tp.1)),
                PartitionAvailability::Leaderless => {
                    _ = unavailable.insert(tp, NextRecord::Unreachable)
                }
                PartitionAvailability::Hidden => {
                    _ = unavailable.insert(tp, NextRecord::Unauthorized)
                }
                PartitionAvailability::Deleted => {}
            }
        }
        let starts = self
            .client
            .list_offsets(&known, EARLIEST_TIMESTAMP, Isolation::ReadUncommitted)
            .await?;
        let ends = self
            .client
            .list_offsets(&known, LATEST_TIMESTAMP, Isolation::ReadUncommitted)
            .await?;
        let lag = |(tp, committed): (&TopicPartition, &Option<i64>)| {
            let offset_in = |offsets: &BTreeMap<(&str, i32), i64>| {
                offsets.get(&(tp.0.as_str(), tp.1)).copied().unwrap_or(-1)
            };
            let (log_start, log_end) = (offset_in(&starts), offset_in(&ends));
            let next = unavailable.get(tp).copied().unwrap_or(NextRecord::CaughtUp);
            let lag = GroupLag {
                committed: *committed,
                log_start,
                log_end,
                next,
            };
            (tp.clone(), lag.with_log_start(log_start))
        };
        let mut lags: BTreeMap<TopicPartition, GroupLag> = committed.iter().map(lag).collect();
        let within = self.client.options().api_timeout;
        let read = tokio::time::timeout(within, self.read_next_where_authorized(&mut lags)).await;
        read.unwrap_or_else(|_| {
            let context = "cannot fetch the group's next unread records".to_owned();
            Err(Error::Deadline {
                context,
                millis: within.as_millis(),
                last_error: "no response".to_owned(),
            })
        })?;
        for ((topic, partition), lag) in &mut lags {
            // The first fetched record has a higher offset than the committed offset, so the record at the committed
            // offset is gone. Either compaction removed it, or the log start offset has just moved past it. Look up the
            // log start offset again to tell which.
            if matches!(lag.next, NextRecord::Available { offset, .. } if Some(offset) != lag.committed)
            {
                let log_start = self
                    .client
                    .list_offset(
                        topic,
                        *partition,
                        EARLIEST_TIMESTAMP,
                        Isolation::ReadUncommitted,
                    )
                    .await?
                    .0;
                *lag = lag.with_log_start(log_start);
            }
        }
        Ok(lags)
    }

    /// Returns whether a partition is online, has no leader or was deleted. Does not wait for a leader, so that one
    /// offline partition does not prevent reporting the lag of the group's other partitions.
    async fn partition_availability(
        &self,
        tp: &TopicPartition,
    ) -> Result<PartitionAvailability, Error> {
        if self
            .client
            .metadata()
            .partition(&tp.0, tp.1)
            .is_some_and(|known| known.leader >= 0)
        {
            return Ok(PartitionAvailability::Online);
        }
        match self.client.refresh_topic(&tp.0, false).await {
            Ok(topic) => Ok(
                match topic
                    .partitions
                    .iter()
                    .find(|known| known.partition == tp.1)
                {
                    Some(known) if known.leader >= 0 => PartitionAvailability::Online,
                    Some(_) => PartitionAvailability::Leaderless,
                    None => PartitionAvailability::Deleted,
                },
            ),
            Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {
                Ok(PartitionAvailability::Deleted)
            }
            Err(error) if is_unauthorized(&error) => Ok(PartitionAvailability::Hidden),
            Err(error) => Err(error),
        }
    }

    /// Fetches the next records of all topics together, or topic by topic if the user may not read some of them.
    async fn read_next_where_authorized(
        &self,
        lags: &mut BTreeMap<TopicPartition, GroupLag>,
    ) -> Result<(), Error> {
        match self.read_next(lags, None).await {
            Err(error) if is_unauthorized(&error) => {}
            read => return read,
        }
        for topic in lags
            .keys()
            .map(|(topic, _)| topic.clone())
            .collect::<BTreeSet<_>>()
        {
            match self.read_next(lags, Some(&topic)).await {
                Err(error) if is_unauthorized(&error) => {
                    let unread = lags
                        .iter_mut()
                        .filter(|(tp, lag)| tp.0 == topic && lag.unread_offset().is_some());
                    unread.for_each(|(_, lag)| lag.next = NextRecord::Unauthorized);
                }
                read => read?,
            }
        }
        Ok(())
    }

    /// Fetches the next record of each partition that has lag, in `only_topic` or else in all topics.
    async fn read_next(
        &self,
        lags: &mut BTreeMap<TopicPartition, GroupLag>,
        only_topic: Option<&str>,
    ) -> Result<(), Error> {
        let options = ConsumerOptions {
            partition_bytes: BATCH_BYTES,
            offset_reset: OffsetResetPolicy::Earliest,
            ..ConsumerOptions::default()
        };
        let mut consumer = Consumer::new(self.client.clone(), options);
        for ((topic, partition), lag) in &*lags {
            if let Some(offset) = lag
                .unread_offset()
                .filter(|_| only_topic.is_none_or(|only| only == topic))
            {
                consumer
                    .assign(topic, *partition, Start::Offset(offset))
                    .await?;
            }
        }
        while !consumer.is_idle() {
            for records in consumer.poll().await? {
                let tp = (records.topic.to_string(), records.partition);
                let Some(lag) = lags.get_mut(&tp) else {
                    continue;
                };
                records.for_each(&mut |record| {
                    lag.next = NextRecord::Available {
                        offset: record.offset.0,
                        timestamp_ms: record.timestamp.0,
                    };
                    ControlFlow::Break(())
                })?;
                // Stop fetching once a record was found or the position has reached the end offset. The second case
                // occurs if the log was reset between listing the offsets and fetching.
                let position = consumer.position(&tp.0, tp.1).unwrap_or(i64::MAX);
                if lag.next != NextRecord::CaughtUp || position >= lag.log_end {
                    consumer.unassign(&tp.0, tp.1);
                }
            }
        }
        Ok(())
    }
}
