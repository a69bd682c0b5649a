//! Best-effort requests to all brokers, for commands that summarize a cluster.
//!
//! Each query sends a fixed number of requests to each broker, concurrently, however many topics or groups there are.
//! A failure leaves values unknown and produces a warning. A broker that does not respond is not queried again.

use cli_common::output::print_warning;
use client::{Channel, Client, Error, PoolId, TopicPartition};
use futures_util::future::join_all;
use protocol::messages::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use types::ErrorCode;

/// How long a broker may take to answer one query, unless `--timeout` is given.
const DEFAULT_QUERY_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Special ListOffsets timestamps.
const EARLIEST_TIMESTAMP: i64 = -2;
const LATEST_TIMESTAMP: i64 = -1;
/// The replica ID of a request from a client.
const CLIENT_REPLICA_ID: i32 = -1;

pub(crate) struct BrokerQueries<'c> {
    pub(crate) client: &'c Client,
    timeout: Duration,
    unreachable: RefCell<BTreeSet<i32>>,
    /// The first failure for each subject.
    warnings: RefCell<BTreeMap<&'static str, String>>,
}

impl<'c> BrokerQueries<'c> {
    pub(crate) fn new(client: &'c Client, timeout: Option<Duration>) -> BrokerQueries<'c> {
        let timeout = timeout.unwrap_or(DEFAULT_QUERY_TIMEOUT);
        BrokerQueries {
            client,
            timeout,
            unreachable: RefCell::default(),
            warnings: RefCell::default(),
        }
    }

    /// Runs `query` on each of `brokers`, and returns the results of those that succeeded. `subject` is a plural noun
    /// for the warning, such as `sizes`.
    pub(crate) async fn on_each<T>(
        &self,
        subject: &'static str,
        brokers: impl Iterator<Item = i32>,
        query: impl AsyncFn(i32, &Channel) -> Result<T, Error>,
    ) -> BTreeMap<i32, T> {
        // Skip brokers that did not respond to an earlier query, so that each costs at most one timeout.
        let brokers: Vec<i32> = brokers
            .filter(|broker| !self.unreachable.borrow().contains(broker))
            .collect();
        let outcomes = brokers
            .iter()
            .map(|broker| tokio::time::timeout(self.timeout, self.on_one(*broker, &query)));
        let outcomes = join_all(outcomes).await;

        let mut results = BTreeMap::new();
        for (broker, outcome) in brokers.into_iter().zip(outcomes) {
            match outcome {
                Ok(Ok(result)) => {
                    results.insert(broker, result);
                }
                Ok(Err(error)) => {
                    let has_responded = error.code().is_some() || error.is_unsupported();
                    if !has_responded {
                        self.unreachable.borrow_mut().insert(broker);
                    }
                    self.warn(subject, format!("broker {broker}: {error}"));
                }
                Err(_elapsed) => {
                    self.unreachable.borrow_mut().insert(broker);
                    let timeout = self.timeout;
                    self.warn(
                        subject,
                        format!("broker {broker}: no response within {timeout:?}"),
                    );
                }
            }
        }
        results
    }

    /// Retries while a coordinator is loading. Other failures are final, so that a stopped broker causes no delay.
    async fn on_one<T>(
        &self,
        broker: i32,
        query: &impl AsyncFn(i32, &Channel) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let channel = self.client.channel(PoolId::SHARED, broker).await?;
        loop {
            match query(broker, &channel).await {
                Err(error) if error.code() == Some(ErrorCode::CoordinatorLoadInProgress) => {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                result => return result,
            }
        }
    }

    /// Returns whether an entry of a response succeeded, and records a warning about `name` if it did not.
    pub(crate) fn is_ok(&self, subject: &'static str, name: &str, error_code: i16) -> bool {
        if let Err(error) = check_code(name, error_code) {
            self.warn(subject, error.to_string());
        }
        error_code == 0
    }

    fn warn(&self, subject: &'static str, reason: String) {
        self.warnings.borrow_mut().entry(subject).or_insert(reason);
    }

    pub(crate) fn print_warnings(&self) {
        for (subject, reason) in self.warnings.take() {
            let reason = cli_common::output::sanitize_for_terminal(&reason);
            print_warning(format_args!("some {subject} are unknown: {reason}"));
        }
    }

    /// Returns the log start offset and the high watermark of each partition whose leader reported them. Takes the
    /// leaders from the client's cached metadata.
    pub(crate) async fn offset_ranges(
        &self,
        partitions: &BTreeSet<TopicPartition>,
    ) -> BTreeMap<TopicPartition, (i64, i64)> {
        let metadata = self.client.metadata();
        let mut by_leader: BTreeMap<i32, BTreeMap<&str, Vec<i32>>> = BTreeMap::new();
        for (topic, partition) in partitions {
            if let Some(state) = metadata.partition(topic, *partition)
                && state.leader >= 0
            {
                let topics = by_leader.entry(state.leader).or_default();
                topics.entry(topic).or_default().push(*partition);
            }
        }

        let query = async |broker: i32, channel: &Channel| {
            self.leader_offset_ranges(channel, &by_leader[&broker])
                .await
        };
        let ranges_by_leader = self
            .on_each("offsets", by_leader.keys().copied(), query)
            .await;
        ranges_by_leader.into_values().flatten().collect()
    }

    /// Returns the start and end offsets of those `partitions` for which their leader reports both.
    async fn leader_offset_ranges(
        &self,
        channel: &Channel,
        partitions: &BTreeMap<&str, Vec<i32>>,
    ) -> Result<Vec<(TopicPartition, (i64, i64))>, Error> {
        let starts = self
            .list_offsets(channel, partitions, EARLIEST_TIMESTAMP)
            .await?;
        let ends = self
            .list_offsets(channel, partitions, LATEST_TIMESTAMP)
            .await?;

        let mut ranges = Vec::new();
        for (partition, end) in ends {
            if let Some(start) = starts.get(&partition) {
                ranges.push((partition, (*start, end)));
            }
        }
        Ok(ranges)
    }

    /// Returns the offset for `timestamp` in each of `partitions`, which the broker at `channel` leads.
    async fn list_offsets(
        &self,
        channel: &Channel,
        partitions: &BTreeMap<&str, Vec<i32>>,
        timestamp: i64,
    ) -> Result<BTreeMap<TopicPartition, i64>, Error> {
        let partition = |index: &i32| ListOffsetsPartition {
            partition_index: *index,
            timestamp,
            ..Default::default()
        };
        let topics = partitions.iter().map(|(name, indexes)| ListOffsetsTopic {
            name: Cow::Borrowed(*name),
            partitions: indexes.iter().map(partition).collect(),
            ..Default::default()
        });

        let timeout_ms = i32::try_from(self.timeout.as_millis()).unwrap_or(i32::MAX);
        let request = ListOffsetsRequest {
            replica_id: CLIENT_REPLICA_ID,
            topics: topics.collect(),
            timeout_ms,
            ..Default::default()
        };
        let frame = self.client.send(channel, &request).await?;

        let mut offsets = BTreeMap::new();
        for topic in frame.decode()?.topics {
            for partition in &topic.partitions {
                // A failed partition is left out, and becomes a warning.
                let is_ok = self.is_ok("offsets", &topic.name, partition.error_code);
                if is_ok {
                    let key = (topic.name.to_string(), partition.partition_index);
                    offsets.insert(key, partition.offset);
                }
            }
        }

        Ok(offsets)
    }
}

/// Converts the error code of a response to a result.
pub(crate) fn check_code(context: &str, error_code: i16) -> Result<(), Error> {
    match ErrorCode::from_code(error_code).unwrap_or(ErrorCode::UnknownServerError) {
        ErrorCode::None => Ok(()),
        code => Err(Error::Broker {
            context: context.to_owned(),
            code,
            message: None,
        }),
    }
}
