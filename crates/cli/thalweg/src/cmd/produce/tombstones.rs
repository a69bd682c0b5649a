//! Finds the partitions in which a tombstone must delete its key.
//!
//! Compaction works within a partition. A key is not in the partition that its hash selects if another partitioner has
//! written it, such as librdkafka's default, or if partitions were added since. Only the records show where it is.

use admin_tools::TopicCleanup;
use cli_common::output::{self, Failure};
use cli_common::progress::Progress;
use client::{
    Admin, Client, Consumer, ConsumerOptions, ErrorCode, Isolation, OffsetResetPolicy, Start,
};
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::ControlFlow;
use tokio::time::Duration;

/// The maximum number of misplaced keys. They take about 300 MB.
const MAX_KEYS: usize = 10_000_000;

/// The keys of a topic that have a value outside the partition that `produce` selects for them.
///
/// Keys are stored as hashes. A collision only causes a tombstone for a key that its partition does not have.
#[derive(Default)]
pub(super) struct MisplacedKeys(BTreeSet<(u64, i32)>);

#[derive(Debug, thiserror::Error)]
enum ScanError {
    #[error(transparent)]
    Client(#[from] client::Error),
    #[error("timed out waiting for records")]
    TimedOut,
    #[error("more than {MAX_KEYS} keys were written with another partitioner")]
    TooManyKeys,
}

impl MisplacedKeys {
    /// Reads `topic` if it is compacted and has several partitions. Only warns if the user may not read it.
    pub(super) async fn find(
        client: &Client,
        topic: &str,
        timeout: Duration,
    ) -> Result<MisplacedKeys, Failure> {
        let error = match MisplacedKeys::scan(client, topic, timeout).await {
            Ok(keys) => return Ok(keys),
            Err(error) => error,
        };

        let problem = format!("cannot find the partitions of the keys to delete: {error}");
        match error {
            ScanError::Client(error)
                if error.code() == Some(ErrorCode::TopicAuthorizationFailed) =>
            {
                output::print_warning(format_args!(
                    "{problem}. Tombstones go to the partition that Kafka's Java client selects; if another \
                     client wrote a key, pass --partition"
                ));
                Ok(MisplacedKeys::default())
            }
            // The topic was just created, and another broker does not know it yet.
            ScanError::Client(error)
                if error.code() == Some(ErrorCode::UnknownTopicOrPartition) =>
            {
                Ok(MisplacedKeys::default())
            }
            _ => Err(Failure::msg(format!(
                "{problem}. Pass --partition to skip the search"
            ))),
        }
    }

    /// Returns the partitions that have a value for `key`, except the one that its hash selects.
    pub(super) fn partitions_of(&self, key: &[u8]) -> Vec<i32> {
        let hash = hash_key(key);
        let entries = self.0.range((hash, i32::MIN)..=(hash, i32::MAX));
        entries.map(|(_, partition)| *partition).collect()
    }

    async fn scan(
        client: &Client,
        topic: &str,
        timeout: Duration,
    ) -> Result<MisplacedKeys, ScanError> {
        let mut keys = MisplacedKeys::default();
        let admin = Admin::new(client.clone());

        let partitions = admin.describe_topic(topic).await?.partitions;
        if partitions.len() < 2 || !TopicCleanup::of_topic(&admin, topic).await?.is_compacted {
            return Ok(keys);
        }

        let _progress = Progress::spinner(format!("searching {topic} for the keys to delete"));
        let options = ConsumerOptions {
            offset_reset: OffsetResetPolicy::Earliest,
            ..ConsumerOptions::default()
        };
        let mut consumer = Consumer::new(client.clone(), options);
        let mut ends = BTreeMap::new();
        for partition in partitions.iter().map(|metadata| metadata.partition) {
            let (start, end) = client
                .offset_range(topic, partition, Isolation::ReadUncommitted)
                .await?;
            if start < end {
                consumer
                    .assign(topic, partition, Start::Offset(start))
                    .await?;
                ends.insert(partition, end);
            }
        }

        while !consumer.is_idle() {
            let polled = consumer.poll_with_timeout(timeout).await;
            for records in polled.map_err(|_| ScanError::TimedOut)?? {
                records.for_each(&mut |record| {
                    if let (Some(key), Some(_)) = (record.key, record.value)
                        && client::partition_for_key(key, partitions.len()) != records.partition
                    {
                        keys.0.insert((hash_key(key), records.partition));
                    }
                    ControlFlow::Continue(())
                })?;

                if keys.0.len() > MAX_KEYS {
                    return Err(ScanError::TooManyKeys);
                }
                if records.next_offset() >= ends[&records.partition] {
                    consumer.unassign(topic, records.partition);
                }
            }
        }

        Ok(keys)
    }
}

fn hash_key(key: &[u8]) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(key)
}
