//! Builds the fetcher's requests: fetches and nudges.

use super::Fetcher;
use crate::THROTTLED_FETCH_BYTES_MAX;
use partition::partition::FetchPosition;
use protocol::custom_tagged_fields::REPLICATION_STREAM_TAG;
use protocol::messages::fetch_request::{
    FetchPartition, FetchRequest, FetchTopic, ForgottenTopic, ReplicaState,
};
use protocol::wire::UnknownTags;
use std::sync::atomic::Ordering;
use std::time::Duration;
use types::TopicIdPartition;

impl Fetcher {
    /// Returns the limit of a partition's records in the next response.
    fn partition_bytes_max(&self, key: TopicIdPartition) -> i32 {
        let partition = self
            .partitions
            .get(&key)
            .map(|followed| &followed.partition);
        let bytes = match partition {
            Some(partition) if partition.pause_reason().is_some() => 0,
            Some(partition) if self.deps.throttle_delay(partition).is_some() => {
                THROTTLED_FETCH_BYTES_MAX
            }
            _ => usize::MAX,
        };
        i32::try_from(bytes.min(self.partition_bytes_max)).unwrap_or(i32::MAX)
    }

    /// Converts fetch positions to the topics of a request. Consecutive partitions of a topic share one entry.
    fn fetch_topics(
        &self,
        positions: &[(TopicIdPartition, FetchPosition)],
    ) -> Vec<FetchTopic<'static>> {
        let mut topics: Vec<FetchTopic<'static>> = Vec::new();
        for (key, position) in positions {
            let partition = FetchPartition {
                partition: key.partition.0,
                current_leader_epoch: position.leader_epoch.0,
                fetch_offset: position.next.0,
                last_fetched_epoch: position.last_epoch.0,
                log_start_offset: position.log_start.0,
                partition_max_bytes: self.partition_bytes_max(*key),
                ..FetchPartition::default()
            };

            match topics.last_mut() {
                Some(topic) if topic.topic_id == key.topic_id => topic.partitions.push(partition),
                Some(_) | None => topics.push(FetchTopic {
                    topic_id: key.topic_id,
                    partitions: vec![partition],
                    ..FetchTopic::default()
                }),
            }
        }

        topics
    }

    /// Returns a Fetch without a session or partitions, which is a nudge.
    pub(super) fn sessionless_request(&self) -> FetchRequest<'static> {
        let replica_state = ReplicaState {
            replica_id: self.deps.context.node_id.0,
            replica_epoch: self.deps.context.epoch.load(Ordering::Acquire),
            ..ReplicaState::default()
        };
        FetchRequest {
            replica_state,
            session_epoch: -1,
            ..FetchRequest::default()
        }
    }

    /// Returns the session's next request, which lists `to_fetch` and the forgotten partitions.
    pub(super) fn build_request(
        &mut self,
        to_fetch: &[(TopicIdPartition, FetchPosition)],
    ) -> FetchRequest<'static> {
        // Do not wait at the leader while other partitions need the next request to join the session.
        let max_wait = if self.has_more_to_add {
            Duration::ZERO
        } else {
            self.max_wait
        };

        let unknown_tags = if self.session.epoch == 0 && self.stream.is_some() {
            UnknownTags::single(REPLICATION_STREAM_TAG, Vec::new())
        } else {
            UnknownTags::default()
        };

        let mut request = FetchRequest {
            max_wait_ms: i32::try_from(max_wait.as_millis()).unwrap_or(i32::MAX),
            min_bytes: self.bytes_min,
            max_bytes: i32::try_from(self.response_limit.bytes()).unwrap_or(i32::MAX),
            session_id: self.session.id,
            session_epoch: self.session.epoch,
            topics: self.fetch_topics(to_fetch),
            unknown_tags,
            ..self.sessionless_request()
        };

        // A full fetch starts a new session, which has nothing to forget.
        let forgotten = std::mem::take(&mut self.forgotten_partitions);
        let is_incremental = self.session.epoch != 0;
        if is_incremental {
            let topics = forgotten.into_iter().map(|key| ForgottenTopic {
                topic_id: key.topic_id,
                partitions: vec![key.partition.0],
                ..ForgottenTopic::default()
            });
            request.forgotten_topics_data = topics.collect();
        }

        request
    }
}
