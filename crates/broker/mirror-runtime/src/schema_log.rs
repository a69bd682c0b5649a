//! Reads the `_schemas` topic of either cluster.

use crate::cluster::LATEST_TIMESTAMP;
use client::{
    Client, Consumer, ConsumerOptions, Error, Isolation, OffsetResetPolicy, PartitionRecords, Start,
};
use protocol::mirror::SCHEMAS_TOPIC;
use schema_formats::registry::RegistryState;
use std::ops::ControlFlow;
use tokio::time::Duration;
use types::{ErrorCode, Uuid};

/// The most bytes of keys and values in a topic. All of them may stay in memory.
const MAX_TOPIC_BYTES: usize = 256 << 20;
/// How long a fetch may make no progress.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

/// The committed records of a `_schemas` topic, as far as they have been read.
#[derive(Default)]
pub(crate) struct SchemaLog {
    pub(crate) state: RegistryState,
    topic_id: Uuid,
    /// The offset after the last record that was read.
    position: i64,
    read_bytes: usize,
}

impl SchemaLog {
    /// Returns a value that changes whenever `state` may have.
    pub(crate) fn version(&self) -> (Uuid, i64) {
        (self.topic_id, self.position)
    }

    /// Returns whether the topic has ever had a record.
    pub(crate) fn has_records(&self) -> bool {
        self.position > 0
    }

    /// Reads the topic up to its last stable offset. A topic that does not exist is empty.
    pub(crate) async fn catch_up(&mut self, client: &Client) -> Result<(), Error> {
        let topic = match client.refresh_topic(SCHEMAS_TOPIC, false).await {
            Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {
                *self = SchemaLog::default();
                return Ok(());
            }
            described => described?,
        };

        let (end, _) = client
            .list_offset(SCHEMAS_TOPIC, 0, LATEST_TIMESTAMP, Isolation::ReadCommitted)
            .await?;

        // A topic that has grown too large since it was first read may have been compacted meanwhile.
        let is_replaced = topic.id != self.topic_id || end < self.position;
        if is_replaced || self.read_bytes > MAX_TOPIC_BYTES {
            *self = SchemaLog {
                topic_id: topic.id,
                ..SchemaLog::default()
            };
        }
        if self.position == end {
            return Ok(());
        }

        let read = self.read_until(client, end).await;
        if let Err(error) = &read
            && error.code() == Some(ErrorCode::OffsetOutOfRange)
        {
            *self = SchemaLog::default();
        }
        read
    }

    /// Applies the committed records from the current position until it reaches `end`.
    async fn read_until(&mut self, client: &Client, end: i64) -> Result<(), Error> {
        let options = ConsumerOptions {
            isolation: Isolation::ReadCommitted,
            offset_reset: OffsetResetPolicy::Fail,
            ..ConsumerOptions::default()
        };
        let mut consumer = Consumer::new(client.clone(), options);

        let start = match self.position {
            0 => Start::Earliest,
            position => Start::Offset(position),
        };
        self.position = consumer.assign(SCHEMAS_TOPIC, 0, start).await?;

        while self.position < end {
            let Ok(polled) = consumer.poll_with_timeout(FETCH_TIMEOUT).await else {
                return Err(Error::Invalid(format!("timed out reading {SCHEMAS_TOPIC}")));
            };

            for records in polled? {
                self.apply(&records)?;
            }
        }

        Ok(())
    }

    /// Applies fetched records and advances the position. Fails once more than `MAX_TOPIC_BYTES` have been read.
    fn apply(&mut self, records: &PartitionRecords) -> Result<(), Error> {
        records.for_each(&mut |record| {
            let Some(key) = record.key else {
                return ControlFlow::Continue(());
            };

            self.read_bytes += key.len() + record.value.map_or(0, <[u8]>::len);
            if self.read_bytes > MAX_TOPIC_BYTES {
                return ControlFlow::Break(());
            }

            self.state.replay(record);
            ControlFlow::Continue(())
        })?;

        if self.read_bytes > MAX_TOPIC_BYTES {
            let limit_mib = MAX_TOPIC_BYTES >> 20;
            let reason = format!("{SCHEMAS_TOPIC} is larger than {limit_mib} MiB");
            return Err(Error::Invalid(reason));
        }

        self.position = self.position.max(records.next_offset());
        Ok(())
    }
}
