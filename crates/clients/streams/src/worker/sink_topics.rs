//! Looks up the topics of sinks with a partitioner or with dynamic topics.

use crate::error::Error;
use crate::worker::shared_state::SharedAppState;
use client::Client;
use std::collections::BTreeMap;
use std::sync::Arc;
use streams_dsl::SinkTopic;
use tokio::time::Instant;
use types::ErrorCode;

/// The number of topics whose partition counts a thread caches.
const CACHED_TOPICS_MAX: usize = 10_000;

/// The partition counts of existing topics.
#[derive(Default)]
pub(super) struct SinkTopics {
    topics: BTreeMap<Arc<str>, CachedTopic>,
}

struct CachedTopic {
    partition_count: i32,
    fetched_at: Instant,
}

impl SinkTopics {
    /// Returns a partition count that is at most `metadata_max_age` old, or `None` if no record can go to the topic.
    pub(super) async fn partition_count(
        &mut self,
        client: &Client,
        shared: &SharedAppState,
        topic: &SinkTopic,
    ) -> Result<Option<i32>, Error> {
        if let Some(cached) = self.topics.get(&topic.name)
            && cached.fetched_at.elapsed() < shared.options.metadata_max_age
        {
            return Ok(Some(cached.partition_count));
        }

        // If records choose their topics, auto-creation would let the input decide how many there are.
        let may_create = !shared.topology.has_dynamic_sink();
        let metadata = match client.refresh_topic(&topic.name, may_create).await {
            Ok(metadata) if metadata.internal => return Ok(None),
            Ok(metadata) => metadata,
            Err(error) if is_missing(topic, &error) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        let partition_count = i32::try_from(metadata.partitions.len())
            .expect("a response has fewer than 2^31 partitions");

        if self.topics.len() == CACHED_TOPICS_MAX {
            self.topics.pop_first();
        }
        let cached = CachedTopic {
            partition_count,
            fetched_at: Instant::now(),
        };
        self.topics.insert(Arc::clone(&topic.name), cached);

        Ok(Some(partition_count))
    }
}

/// Returns whether `error`, which a lookup of `topic` returned, means that the topic does not exist.
fn is_missing(topic: &SinkTopic, error: &client::Error) -> bool {
    match error.code() {
        Some(ErrorCode::UnknownTopicOrPartition) => true,
        // With ACLs, a broker does not reveal whether a name that a record has made up exists.
        Some(ErrorCode::TopicAuthorizationFailed | ErrorCode::InvalidTopicException) => {
            topic.is_dynamic
        }
        _ => false,
    }
}
