//! Builds and sends the requests of a consumer.

use super::options::ConsumerOptions;
use crate::client::{Client, PoolId};
use crate::error::Error;
use crate::fetch_types::Isolation;
use channel::ResponseFrame;
use protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::time::Duration;
use types::{TopicPartition, Uuid};

/// First Fetch version that returns record batches (format v2).
const RECORD_BATCH_MIN_VERSION: i16 = 4;
/// Last Fetch version that identifies topics by name (KIP-516).
const TOPIC_NAMES_MAX_VERSION: i16 = 12;
/// First OffsetForLeaderEpoch version that a consumer is authorized to send (KIP-320).
const CONSUMER_EPOCHS_MIN_VERSION: i16 = 3;
const CONSUMER_REPLICA_ID: i32 = -1;

pub(super) type FetchFrame = ResponseFrame<FetchRequest<'static>>;

/// What a fetch asks of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct FetchTarget {
    pub(super) key: TopicPartition,
    pub(super) topic_id: Uuid,
    pub(super) leader_epoch: i32,
    pub(super) offset: i64,
}

impl FetchTarget {
    pub(super) fn has_topic_id(&self) -> bool {
        self.topic_id != Uuid::ZERO
    }
}

/// Asks the leader of `leader_epoch` where `epoch` ends in its log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct EpochQuery {
    pub(super) key: TopicPartition,
    pub(super) leader_epoch: i32,
    pub(super) epoch: i32,
}

/// The latest epoch of a log that is not above the requested one, and the offset after its last record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EpochEnd {
    pub(super) epoch: i32,
    pub(super) end_offset: i64,
}

/// The answer to each [`EpochQuery`], which is `None` if the leader cannot tell.
pub(super) type EpochEnds = BTreeMap<TopicPartition, Result<Option<EpochEnd>, Error>>;

/// Builds a fetch without a session. `targets` must be sorted by topic.
pub(super) fn fetch_request(
    options: &ConsumerOptions,
    targets: &[FetchTarget],
) -> FetchRequest<'static> {
    let to_partition = |target: &FetchTarget| FetchPartition {
        partition: target.key.partition.0,
        current_leader_epoch: target.leader_epoch,
        fetch_offset: target.offset,
        partition_max_bytes: options.partition_bytes,
        ..FetchPartition::default()
    };

    let to_topic = |same_topic: &[FetchTarget]| FetchTopic {
        topic: Cow::Owned(same_topic[0].key.topic.to_string()),
        topic_id: same_topic[0].topic_id,
        partitions: same_topic.iter().map(to_partition).collect(),
        ..FetchTopic::default()
    };

    FetchRequest {
        max_wait_ms: i32::try_from(options.max_wait.as_millis()).unwrap_or(i32::MAX),
        min_bytes: options.min_bytes,
        max_bytes: options.max_bytes,
        isolation_level: i8::from(options.isolation == Isolation::ReadCommitted),
        topics: targets.chunk_by(is_same_topic).map(to_topic).collect(),
        rack_id: Cow::Owned(options.rack.clone().unwrap_or_default()),
        ..FetchRequest::default()
    }
}

/// Returns whether two targets have the same topic. Its ID differs while only one has noticed that it was recreated.
pub(super) fn is_same_topic(a: &FetchTarget, b: &FetchTarget) -> bool {
    a.topic_id == b.topic_id && a.key.topic == b.key.topic
}

/// Sends a fetch. `has_topic_ids` says whether all of its topics, and those of its session, have a known ID.
pub(super) async fn send_fetch(
    client: &Client,
    pool: PoolId,
    broker: i32,
    request: FetchRequest<'static>,
    has_topic_ids: bool,
) -> Result<FetchFrame, Error> {
    let channel = client.channel(pool, broker).await?;

    let newest = if has_topic_ids {
        i16::MAX
    } else {
        TOPIC_NAMES_MAX_VERSION
    };
    let version =
        channel.negotiate_version::<FetchRequest<'_>>(RECORD_BATCH_MIN_VERSION..=newest)?;

    // The broker may hold the request for `max_wait`, which must not count toward the timeout.
    let max_wait = Duration::from_millis(request.max_wait_ms.unsigned_abs().into());
    let timeout = client.options().channel.request_timeout + max_wait;

    Ok(channel
        .send_with_timeout(&request, version, timeout)
        .await?)
}

/// Sends `queries`, which must be sorted by topic, to their leader.
pub(super) async fn request_epoch_ends(
    client: &Client,
    leader: i32,
    queries: &[EpochQuery],
) -> Result<EpochEnds, Error> {
    // The consumer's own connection may be waiting for a fetch.
    let channel = client.channel(PoolId::SHARED, leader).await?;

    let versions = CONSUMER_EPOCHS_MIN_VERSION..=i16::MAX;
    // An older broker does not let a consumer ask, which is treated like a leader that cannot tell.
    let Ok(version) = channel.negotiate_version::<OffsetForLeaderEpochRequest<'_>>(versions) else {
        return Ok(queries
            .iter()
            .map(|query| (query.key.clone(), Ok(None)))
            .collect());
    };

    let frame = channel.send(&epoch_request(queries), version).await?;

    let mut ends = EpochEnds::new();
    for topic in &frame.decode()?.topics {
        let name: Arc<str> = Arc::from(&*topic.topic);

        for answer in &topic.partitions {
            let context = format!("cannot check {name}-{} for truncation", answer.partition);
            let end = EpochEnd {
                epoch: answer.leader_epoch,
                end_offset: answer.end_offset,
            };

            let result = match Error::check_error_code(context, answer.error_code, None) {
                Ok(()) if end.end_offset >= 0 => Ok(Some(end)),
                Ok(()) => Ok(None),
                Err(error) => Err(error),
            };
            ends.insert(
                TopicPartition::new(Arc::clone(&name), answer.partition),
                result,
            );
        }
    }

    Ok(ends)
}

fn epoch_request(queries: &[EpochQuery]) -> OffsetForLeaderEpochRequest<'_> {
    let to_partition = |query: &EpochQuery| OffsetForLeaderPartition {
        partition: query.key.partition.0,
        current_leader_epoch: query.leader_epoch,
        leader_epoch: query.epoch,
        ..OffsetForLeaderPartition::default()
    };

    let mut topics = Vec::new();
    for same_topic in queries.chunk_by(|a, b| a.key.topic == b.key.topic) {
        topics.push(OffsetForLeaderTopic {
            topic: Cow::Borrowed(&same_topic[0].key.topic),
            partitions: same_topic.iter().map(to_partition).collect(),
            ..OffsetForLeaderTopic::default()
        });
    }

    OffsetForLeaderEpochRequest {
        replica_id: CONSUMER_REPLICA_ID,
        topics,
        ..OffsetForLeaderEpochRequest::default()
    }
}
