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
/// The log start or end offset of a partition that is not online.
const UNKNOWN_OFFSET: i64 = -1;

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
        if self.log_end < 0 {
            return None;
        }

        let next_offset = self.committed?.max(self.log_start);
        Some((self.log_end - next_offset).max(0))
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

/// Marks the next record as unauthorized in each partition of a topic that has lag.
fn mark_unauthorized(lags: &mut BTreeMap<TopicPartition, GroupLag>, denied_topic: &str) {
    for ((topic, _), lag) in lags {
        if topic == denied_topic && lag.unread_offset().is_some() {
            lag.next = NextRecord::Unauthorized;
        }
    }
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
        let mut lags = self.offset_lags(committed).await?;

        let timeout = self.client.options().api_timeout;
        match tokio::time::timeout(timeout, self.read_next_where_authorized(&mut lags)).await {
            Ok(result) => result?,
            Err(_timed_out) => {
                return Err(Error::Deadline {
                    context: "cannot fetch the group's next unread records".to_owned(),
                    millis: timeout.as_millis(),
                    last_error: "no response".to_owned(),
                });
            }
        }

        self.refresh_log_starts_of_gaps(&mut lags).await?;
        Ok(lags)
    }

    /// Looks up the log start offset again for each partition whose next record is not at its committed offset.
    ///
    /// The record at the committed offset is then gone. Either compaction removed it, or the log start offset has just
    /// moved past it. The current log start offset tells which.
    async fn refresh_log_starts_of_gaps(
        &self,
        lags: &mut BTreeMap<TopicPartition, GroupLag>,
    ) -> Result<(), Error> {
        for ((topic, partition), lag) in lags {
            let NextRecord::Available { offset, .. } = lag.next else {
                continue;
            };
            if lag.committed == Some(offset) {
                continue;
            }

            let (log_start, _) = self
                .client
                .list_offset(
                    topic,
                    *partition,
                    EARLIEST_TIMESTAMP,
                    Isolation::ReadUncommitted,
                )
                .await?;
            *lag = lag.with_log_start(log_start);
        }

        Ok(())
    }

    /// Returns the lag of each partition as far as its log start and end offsets show it, without fetching records.
    async fn offset_lags(
        &self,
        committed: &BTreeMap<TopicPartition, Option<i64>>,
    ) -> Result<BTreeMap<TopicPartition, GroupLag>, Error> {
        let mut online = Vec::new();
        let mut unavailable = BTreeMap::new();
        for key @ (topic, partition) in committed.keys() {
            match self.partition_availability(topic, *partition).await? {
                PartitionAvailability::Online => online.push((topic.as_str(), *partition)),
                PartitionAvailability::Leaderless => {
                    unavailable.insert(key, NextRecord::Unreachable);
                }
                PartitionAvailability::Hidden => {
                    unavailable.insert(key, NextRecord::Unauthorized);
                }
                PartitionAvailability::Deleted => {}
            }
        }

        let starts = self
            .client
            .list_offsets(&online, EARLIEST_TIMESTAMP, Isolation::ReadUncommitted)
            .await?;
        let ends = self
            .client
            .list_offsets(&online, LATEST_TIMESTAMP, Isolation::ReadUncommitted)
            .await?;

        let mut lags = BTreeMap::new();
        for (key @ (topic, partition), committed_offset) in committed {
            let borrowed_key = (topic.as_str(), *partition);
            let lag = GroupLag {
                committed: *committed_offset,
                log_start: starts.get(&borrowed_key).copied().unwrap_or(UNKNOWN_OFFSET),
                log_end: ends.get(&borrowed_key).copied().unwrap_or(UNKNOWN_OFFSET),
                next: unavailable
                    .get(key)
                    .copied()
                    .unwrap_or(NextRecord::CaughtUp),
            };
            lags.insert(key.clone(), lag.with_log_start(lag.log_start));
        }
        Ok(lags)
    }

    /// Returns whether a partition is online, has no leader or was deleted. Does not wait for a leader, so that one
    /// offline partition does not prevent reporting the lag of the group's other partitions.
    async fn partition_availability(
        &self,
        topic: &str,
        partition: i32,
    ) -> Result<PartitionAvailability, Error> {
        if let Some(cached) = self.client.metadata().partition(topic, partition)
            && cached.leader >= 0
        {
            return Ok(PartitionAvailability::Online);
        }

        let partitions = match self.client.refresh_topic(topic, false).await {
            Ok(metadata) => metadata.partitions,
            Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {
                return Ok(PartitionAvailability::Deleted);
            }
            Err(error) if is_unauthorized(&error) => return Ok(PartitionAvailability::Hidden),
            Err(error) => return Err(error),
        };

        match partitions
            .iter()
            .find(|metadata| metadata.partition == partition)
        {
            Some(metadata) if metadata.leader >= 0 => Ok(PartitionAvailability::Online),
            Some(_) => Ok(PartitionAvailability::Leaderless),
            None => Ok(PartitionAvailability::Deleted),
        }
    }

    /// Fetches the next records of all topics together, or topic by topic if the user may not read some of them.
    async fn read_next_where_authorized(
        &self,
        lags: &mut BTreeMap<TopicPartition, GroupLag>,
    ) -> Result<(), Error> {
        match self.read_next(lags, None).await {
            Err(error) if is_unauthorized(&error) => {}
            result => return result,
        }

        let topics: BTreeSet<String> = lags.keys().map(|(topic, _)| topic.clone()).collect();
        for topic in topics {
            match self.read_next(lags, Some(&topic)).await {
                Err(error) if is_unauthorized(&error) => mark_unauthorized(lags, &topic),
                result => result?,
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
            let is_selected = only_topic.is_none_or(|only| only == topic);
            if is_selected && let Some(offset) = lag.unread_offset() {
                consumer
                    .assign(topic, *partition, Start::Offset(offset))
                    .await?;
            }
        }

        read_first_records(&mut consumer, lags).await
    }
}

/// Polls until each assigned partition has yielded one record, which becomes its lag's next record, or has none.
async fn read_first_records(
    consumer: &mut Consumer,
    lags: &mut BTreeMap<TopicPartition, GroupLag>,
) -> Result<(), Error> {
    while !consumer.is_idle() {
        for records in consumer.poll().await? {
            let key = (records.topic.to_string(), records.partition);
            let Some(lag) = lags.get_mut(&key) else {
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
            let position = consumer.position(&records.topic, records.partition);
            let is_at_end = position.is_none_or(|position| position >= lag.log_end);
            if lag.next != NextRecord::CaughtUp || is_at_end {
                consumer.unassign(&records.topic, records.partition);
            }
        }
    }

    Ok(())
}
