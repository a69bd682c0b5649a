//! Offset lookup by timestamp or by one of Kafka's special timestamp values.

use super::options::Start;
use crate::client::{Client, PoolId};
use crate::error::Error;
use crate::fetch_types::Isolation;
use protocol::messages::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use std::borrow::Cow;
use std::collections::BTreeMap;

/// Special timestamp for the log start offset.
pub(crate) const EARLIEST_TIMESTAMP: i64 = -2;
/// Special timestamp for the high watermark, or the last stable offset under `read_committed`.
pub(crate) const LATEST_TIMESTAMP: i64 = -1;

impl Client {
    /// Returns the offset at which to start reading a partition.
    pub(crate) async fn resolve_start(
        &self,
        topic: &str,
        partition: i32,
        start: Start,
        isolation: Isolation,
    ) -> Result<i64, Error> {
        let timestamp = match start {
            Start::Offset(offset) if offset >= 0 => return Ok(offset),
            Start::Offset(offset) => {
                return Err(Error::Invalid(format!("{offset} is not a valid offset")));
            }
            Start::Earliest => EARLIEST_TIMESTAMP,
            Start::Latest => LATEST_TIMESTAMP,
            Start::Timestamp(millis) => millis,
        };

        let (offset, _) = self
            .list_offset(topic, partition, timestamp, isolation)
            .await?;
        if offset >= 0 {
            return Ok(offset);
        }

        // No record is that late.
        let (end, _) = self
            .list_offset(topic, partition, LATEST_TIMESTAMP, isolation)
            .await?;
        Ok(end)
    }

    /// Returns the offset for `timestamp` in a partition, and the timestamp of that record. `timestamp` is in
    /// milliseconds since the Unix epoch, or one of Kafka's special values: -1 latest, -2 earliest, -3 the record with
    /// the largest timestamp (KIP-734). The offset is -1 if no record matches.
    ///
    /// # Errors
    ///
    /// Fails if the partition does not exist or its leader rejects the request.
    pub async fn list_offset(
        &self,
        topic: &str,
        partition: i32,
        timestamp: i64,
        isolation: Isolation,
    ) -> Result<(i64, i64), Error> {
        let context = format!("cannot look up an offset of {topic}-{partition}");

        let partitions = vec![ListOffsetsPartition {
            partition_index: partition,
            timestamp,
            ..ListOffsetsPartition::default()
        }];
        let topics = vec![ListOffsetsTopic {
            name: Cow::Borrowed(topic),
            partitions,
            ..ListOffsetsTopic::default()
        }];
        let request = self.list_offsets_request(topics, isolation);

        let send = async |channel| {
            let frame = self.send(&channel, &request).await?;
            let response = frame.decode()?;

            let result = response
                .topics
                .first()
                .and_then(|topic| topic.partitions.first());
            let result = result.ok_or_else(|| Error::empty_response(&context))?;
            Error::check_error_code(&*context, result.error_code, None)?;
            Ok((result.offset, result.timestamp))
        };

        self.send_to_leader(&context, topic, partition, send).await
    }

    /// Looks up offsets like [`Client::list_offset`] for many partitions, with one request per leader. A partition that
    /// fails or is missing from the response is retried individually.
    ///
    /// # Errors
    ///
    /// Fails if a partition does not exist or its leader rejects the request.
    pub async fn list_offsets<'p>(
        &self,
        partitions: &[(&'p str, i32)],
        timestamp: i64,
        isolation: Isolation,
    ) -> Result<BTreeMap<(&'p str, i32), i64>, Error> {
        let mut by_leader: BTreeMap<i32, Vec<(&'p str, i32)>> = BTreeMap::new();
        for &(topic, partition) in partitions {
            let leader = self.leader(topic, partition).await?;
            by_leader
                .entry(leader)
                .or_default()
                .push((topic, partition));
        }

        let mut offsets = BTreeMap::new();
        for (node, mut topic_partitions) in by_leader {
            topic_partitions.sort_unstable();
            match self
                .request_offsets(node, &topic_partitions, timestamp, isolation)
                .await
            {
                Ok(leader_offsets) => offsets.extend(leader_offsets),
                Err(error) if error.is_retriable() => {
                    tracing::debug!(%error, "batched offset lookup failed; retrying per partition")
                }
                Err(error) => return Err(error),
            }
        }

        for &(topic, partition) in partitions {
            if offsets.contains_key(&(topic, partition)) {
                continue;
            }

            let (offset, _) = self
                .list_offset(topic, partition, timestamp, isolation)
                .await?;
            offsets.insert((topic, partition), offset);
        }

        Ok(offsets)
    }

    /// Requests the offsets of `topic_partitions`, which must be sorted, from one leader. Partitions with errors are
    /// omitted.
    async fn request_offsets<'p>(
        &self,
        node: i32,
        topic_partitions: &[(&'p str, i32)],
        timestamp: i64,
        isolation: Isolation,
    ) -> Result<Vec<((&'p str, i32), i64)>, Error> {
        let topics = list_offsets_topics(topic_partitions, timestamp);
        let request = self.list_offsets_request(topics, isolation);

        let channel = self.channel(PoolId::SHARED, node).await?;
        let frame = self.send(&channel, &request).await?;
        let response = frame.decode()?;

        let mut offsets = Vec::new();
        for topic in &response.topics {
            for result in &topic.partitions {
                if result.error_code != 0 {
                    continue;
                }

                // The result must borrow the topic name from the caller, not from the response.
                let key = (&*topic.name, result.partition_index);
                if let Ok(index) =
                    topic_partitions.binary_search_by(|requested| requested.cmp(&key))
                {
                    offsets.push((topic_partitions[index], result.offset));
                }
            }
        }
        Ok(offsets)
    }

    fn list_offsets_request<'t>(
        &self,
        topics: Vec<ListOffsetsTopic<'t>>,
        isolation: Isolation,
    ) -> ListOffsetsRequest<'t> {
        ListOffsetsRequest {
            replica_id: -1,
            isolation_level: i8::from(isolation == Isolation::ReadCommitted),
            topics,
            timeout_ms: i32::try_from(self.options().channel.request_timeout.as_millis())
                .unwrap_or(i32::MAX),
            ..ListOffsetsRequest::default()
        }
    }

    /// Returns the start and end offsets of a partition under the given isolation level.
    ///
    /// # Errors
    ///
    /// See [`Client::list_offset`].
    pub async fn offset_range(
        &self,
        topic: &str,
        partition: i32,
        isolation: Isolation,
    ) -> Result<(i64, i64), Error> {
        let (start, _) = self
            .list_offset(topic, partition, EARLIEST_TIMESTAMP, isolation)
            .await?;
        let (end, _) = self
            .list_offset(topic, partition, LATEST_TIMESTAMP, isolation)
            .await?;

        Ok((start, end))
    }
}

/// Groups `topic_partitions`, which must be sorted, by topic.
fn list_offsets_topics<'p>(
    topic_partitions: &[(&'p str, i32)],
    timestamp: i64,
) -> Vec<ListOffsetsTopic<'p>> {
    let mut topics: Vec<ListOffsetsTopic<'_>> = Vec::new();

    for (topic, partition) in topic_partitions {
        let request_partition = ListOffsetsPartition {
            partition_index: *partition,
            timestamp,
            ..ListOffsetsPartition::default()
        };

        match topics.last_mut() {
            Some(last) if last.name == *topic => last.partitions.push(request_partition),
            _ => topics.push(ListOffsetsTopic {
                name: Cow::Borrowed(topic),
                partitions: vec![request_partition],
                ..ListOffsetsTopic::default()
            }),
        }
    }

    topics
}
