//! Builds the fetcher's requests: fetches, acknowledgements and nudges.

use super::{Fetcher, send_and_forget, throttle_delay};
use crate::THROTTLED_FETCH_BYTES_MAX;
use crate::disk_sync::{self, FollowerSyncMode};
use network::PeerAddress;
use partition::partition::FetchPosition;
use protocol::custom_tagged_fields::FETCH_PURPOSE_TAG;
use protocol::messages::fetch_request::{
    FetchPartition, FetchRequest, FetchTopic, ForgottenTopic, ReplicaState,
};
use protocol::wire::UnknownTags;
use replication::{FetchMode, READ_AHEAD_DEPTH};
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
            Some(partition) if throttle_delay(&self.deps, partition).is_some() => {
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

    /// Returns a request within the session that changes no partition.
    pub(super) fn session_request(
        &self,
        mode: FetchMode,
        epoch: i32,
        max_wait: Duration,
    ) -> FetchRequest<'static> {
        // The fetches that a series has in flight share the size limit of one response.
        let bytes_max = match mode.read_ahead {
            Some(_) => self.response_limit.bytes().div_ceil(READ_AHEAD_DEPTH),
            None => self.response_limit.bytes(),
        };

        // In a full fetch, the tag asks the leader which modes it supports.
        let unknown_tags = if epoch == 0 || mode != FetchMode::STANDARD {
            UnknownTags::single(FETCH_PURPOSE_TAG, mode.to_bytes())
        } else {
            UnknownTags::default()
        };

        FetchRequest {
            max_wait_ms: i32::try_from(max_wait.as_millis()).unwrap_or(i32::MAX),
            min_bytes: self.bytes_min,
            max_bytes: i32::try_from(bytes_max).unwrap_or(i32::MAX),
            session_id: self.session.id,
            session_epoch: epoch,
            unknown_tags,
            ..self.sessionless_request()
        }
    }

    /// Returns the session's next request, which lists `to_fetch` and the forgotten partitions.
    pub(super) fn build_request(
        &mut self,
        to_fetch: &[(TopicIdPartition, FetchPosition)],
        mode: FetchMode,
    ) -> FetchRequest<'static> {
        // Do not wait at the leader while other partitions need the next request to join the session.
        let max_wait = if self.has_more_to_add {
            Duration::ZERO
        } else {
            self.max_wait
        };

        let mut request = self.session_request(mode, self.session.epoch, max_wait);
        request.topics = self.fetch_topics(to_fetch);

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

    /// Syncs partitions whose next records have already been requested, and acknowledges their records.
    pub(super) async fn sync_and_acknowledge<'k>(
        &self,
        leader: &PeerAddress,
        keys: impl Iterator<Item = &'k TopicIdPartition> + Clone,
    ) {
        // This thread must stay free to send the fetch and receive its response.
        let unsynced = self.unsynced_partitions(keys.clone());
        disk_sync::wait_until_synced(&self.deps, &unsynced, FollowerSyncMode::CommittersOnly).await;

        let with_position = |key: &TopicIdPartition| {
            let position = self.partitions.get(key)?.partition.fetch_position()?;
            Some((*key, position))
        };
        let positions = Vec::from_iter(keys.filter_map(with_position));

        // A request without partitions would be a nudge.
        if positions.is_empty() {
            return;
        }

        let request = FetchRequest {
            topics: self.fetch_topics(&positions),
            unknown_tags: UnknownTags::single(
                FETCH_PURPOSE_TAG,
                FetchMode::ACKNOWLEDGEMENT.to_bytes(),
            ),
            ..self.sessionless_request()
        };

        let timeout = self.max_wait + self.request_timeout;
        send_and_forget(&*self.acknowledgements, leader, &request, timeout);
    }
}
