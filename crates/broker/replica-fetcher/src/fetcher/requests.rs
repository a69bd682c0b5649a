//! Builds the fetcher's requests: fetches, acknowledgements and nudges.

use super::{FETCH_VERSION, Fetcher, throttle_delay};
use crate::disk_sync::{self, FollowerSyncMode};
use crate::{PartitionKey, THROTTLED_FETCH_BYTES_MAX};
use network::{PeerAddress, PeerRequest, PeerTransport};
use partition::partition::FetchPosition;
use protocol::custom_tagged_fields::FETCH_PURPOSE_TAG;
use protocol::messages::fetch_request::{
    FetchPartition, FetchRequest, FetchTopic, ForgottenTopic, ReplicaState,
};
use protocol::wire::UnknownTags;
use replication::FetchPurpose;
use std::sync::atomic::Ordering;
use std::time::Duration;

impl Fetcher {
    /// Returns the limit of a partition's records in the next response.
    fn partition_bytes_max(&self, key: PartitionKey) -> i32 {
        let bytes = match self
            .partitions
            .get(&key)
            .map(|followed| &followed.partition)
        {
            Some(partition) if partition.pause_reason().is_some() => 0,
            Some(partition) if throttle_delay(&self.deps, partition).is_some() => {
                THROTTLED_FETCH_BYTES_MAX
            }
            _ => usize::MAX,
        };
        i32::try_from(bytes.min(self.partition_bytes_max)).unwrap_or(i32::MAX)
    }

    fn fetch_topics(
        &self,
        positions: &[(PartitionKey, FetchPosition)],
    ) -> Vec<FetchTopic<'static>> {
        let mut topics: Vec<FetchTopic<'static>> = Vec::new();
        for ((topic_id, index), position) in positions {
            let partition = FetchPartition {
                partition: *index,
                current_leader_epoch: position.leader_epoch.0,
                fetch_offset: position.next.0,
                last_fetched_epoch: position.last_epoch.0,
                log_start_offset: position.log_start.0,
                partition_max_bytes: self.partition_bytes_max((*topic_id, *index)),
                ..FetchPartition::default()
            };
            match topics
                .last_mut()
                .filter(|topic| topic.topic_id == *topic_id)
            {
                Some(topic) => topic.partitions.push(partition),
                None => {
                    let partitions = vec![partition];
                    topics.push(FetchTopic {
                        topic_id: *topic_id,
                        partitions,
                        ..FetchTopic::default()
                    });
                }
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

    pub(super) fn build_request(
        &mut self,
        to_fetch: &[(PartitionKey, FetchPosition)],
        purpose: FetchPurpose,
    ) -> FetchRequest<'static> {
        let forgotten = std::mem::take(&mut self.forgotten_partitions)
            .into_iter()
            .map(|(topic_id, index)| ForgottenTopic {
                topic_id,
                partitions: vec![index],
                ..ForgottenTopic::default()
            });
        let is_full = self.session.epoch == 0;
        FetchRequest {
            max_wait_ms: if self.has_more_to_add {
                0
            } else {
                i32::try_from(self.max_wait.as_millis()).unwrap_or(i32::MAX)
            },
            min_bytes: self.bytes_min,
            max_bytes: i32::try_from(self.response_limit.bytes()).unwrap_or(i32::MAX),
            session_id: self.session.id,
            session_epoch: self.session.epoch,
            forgotten_topics_data: if is_full {
                Vec::new()
            } else {
                forgotten.collect()
            },
            topics: self.fetch_topics(to_fetch),
            unknown_tags: match is_full || purpose != FetchPurpose::Standard {
                true => UnknownTags::single(FETCH_PURPOSE_TAG, purpose.to_bytes()),
                false => UnknownTags::default(),
            },
            ..self.sessionless_request()
        }
    }

    /// Syncs the partitions that a pipelined fetch has listed, and acknowledges their records.
    pub(super) async fn sync_and_acknowledge(
        &self,
        leader: &PeerAddress,
        listed: &[(PartitionKey, FetchPosition)],
    ) {
        let unsynced = self.unsynced_partitions(listed.iter().map(|(key, _)| key));
        // This thread must stay free to send the fetch and receive its response.
        disk_sync::wait_until_synced(&self.deps, &unsynced, FollowerSyncMode::CommittersOnly).await;
        let current = |(key, _): &(PartitionKey, _)| {
            Some((*key, self.partitions.get(key)?.partition.fetch_position()?))
        };
        let request = FetchRequest {
            topics: self.fetch_topics(&listed.iter().filter_map(current).collect::<Vec<_>>()),
            unknown_tags: UnknownTags::single(
                FETCH_PURPOSE_TAG,
                FetchPurpose::AcknowledgementOnly.to_bytes(),
            ),
            ..self.sessionless_request()
        };
        send_and_forget(
            &*self.acknowledgements,
            leader,
            &request,
            self.max_wait + self.request_timeout,
        );
    }
}

/// Sends a nudge or an acknowledgement. If it is lost, the fetch in flight waits out its timeout, and the next one
/// makes up for it.
pub(super) fn send_and_forget(
    peers: &dyn PeerTransport,
    leader: &PeerAddress,
    request: &FetchRequest<'_>,
    timeout: Duration,
) {
    let request = PeerRequest::new(request, FETCH_VERSION, timeout)
        .expect("the request uses only this version's fields");
    peers.send(leader, request, Box::new(drop));
}
