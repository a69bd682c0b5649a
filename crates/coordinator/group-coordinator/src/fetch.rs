//! Handles OffsetFetch, one group at a time.

use crate::groups::offsets::CommittedOffset;
use crate::groups::share::not_consumer_group_error;
use crate::groups::{Group, GroupShardState, Reply, RequestContext};
use coordinator_core::Effects;
use protocol::custom_tagged_fields::MIRRORED_OFFSET_TAG;
use protocol::messages::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use protocol::messages::offset_fetch_response::{
    OffsetFetchResponseGroup, OffsetFetchResponsePartitions, OffsetFetchResponseTopics,
};
use std::borrow::Cow;
use types::{ApiError, ErrorCode, Uuid};

impl GroupShardState {
    /// Handles one group of an OffsetFetch request. A null topic list means all topics.
    ///
    /// # Errors
    ///
    /// The response carries an error if a consumer group member is unknown or its epoch does not match.
    pub fn fetch_offsets(
        &mut self,
        cx: RequestContext<'_>,
        request: &OffsetFetchRequestGroup<'_>,
        require_stable: bool,
        effects: &mut Effects<GroupShardState>,
    ) {
        let group = &*request.group_id;
        if let Err(error) = self.check_fetch(request) {
            effects.reply(cx.request_id, Err(error));
            return;
        }

        let topics = match &request.topics {
            Some(topics) => topics
                .iter()
                .map(|topic| self.fetch_topic(group, topic, require_stable))
                .collect(),
            None => self.fetch_all_offsets(group, require_stable),
        };

        let mut response = OffsetFetchResponseGroup {
            group_id: Cow::Owned(group.to_owned()),
            topics,
            ..OffsetFetchResponseGroup::default()
        };
        if request.unknown_tags.get(MIRRORED_OFFSET_TAG).is_some() {
            self.mark_mirrored_offsets(&mut response);
        }

        effects.reply(cx.request_id, Ok(Reply::OffsetFetch(response)));
    }

    /// Checks that the sender may fetch the group's offsets.
    fn check_fetch(&self, request: &OffsetFetchRequestGroup<'_>) -> Result<(), ApiError> {
        let group_id = &*request.group_id;
        let member_id = request.member_id.as_deref();

        match self.groups.get(group_id) {
            Some(Group::Consumer(group, _)) => {
                group.check_fetch(group_id, member_id, request.member_epoch)
            }
            Some(Group::Streams(group, _)) => {
                group.check_fetch(group_id, member_id, request.member_epoch)
            }
            Some(Group::Share(..)) => Err(not_consumer_group_error(group_id)),
            Some(Group::Classic(_)) | None => Ok(()),
        }
    }

    fn mark_mirrored_offsets(&self, response: &mut OffsetFetchResponseGroup<'_>) {
        response.unknown_tags.push(MIRRORED_OFFSET_TAG, Vec::new());

        for topic in &mut response.topics {
            for partition in &mut topic.partitions {
                let index = partition.partition_index;
                let committed = self.offsets.get(&response.group_id, &topic.name, index);

                if committed.is_some_and(|committed| committed.is_mirrored) {
                    partition.unknown_tags.push(MIRRORED_OFFSET_TAG, Vec::new());
                }
            }
        }
    }

    /// Returns the group's committed offsets for the requested partitions of one topic.
    fn fetch_topic(
        &self,
        group: &str,
        topic: &OffsetFetchRequestTopics<'_>,
        require_stable: bool,
    ) -> OffsetFetchResponseTopics<'static> {
        // Older request versions identify a topic by its name alone.
        let accepts_any_topic_id = topic.topic_id == Uuid::ZERO;

        let mut partitions = Vec::with_capacity(topic.partition_indexes.len());
        for &partition in &topic.partition_indexes {
            let committed = self
                .offsets
                .get(group, &topic.name, partition)
                .filter(|committed| accepts_any_topic_id || committed.applies_to(topic.topic_id));
            partitions.push(self.fetch_partition_offset(
                group,
                &topic.name,
                partition,
                committed,
                require_stable,
            ));
        }

        OffsetFetchResponseTopics {
            name: Cow::Owned(topic.name.to_string()),
            topic_id: topic.topic_id,
            partitions,
            ..OffsetFetchResponseTopics::default()
        }
    }

    /// Returns the group's committed offsets for all topics. With `require_stable`, the result also lists partitions
    /// whose only offset commit is part of a transaction that is still open. If those partitions were omitted, a
    /// consumer would assume that nothing is committed and restart from the beginning.
    fn fetch_all_offsets(
        &self,
        group: &str,
        require_stable: bool,
    ) -> Vec<OffsetFetchResponseTopics<'static>> {
        let mut topics: Vec<OffsetFetchResponseTopics<'static>> = Vec::new();
        for (topic, partition) in self.offsets.group_partitions(group) {
            let committed = self.offsets.get(group, topic, partition);
            if committed.is_none() && !require_stable {
                continue;
            }

            let fetched =
                self.fetch_partition_offset(group, topic, partition, committed, require_stable);
            // `group_partitions` is sorted by topic, so the partitions of a topic are adjacent.
            match topics.last_mut() {
                Some(last) if last.name == *topic => last.partitions.push(fetched),
                _ => topics.push(OffsetFetchResponseTopics {
                    name: Cow::Owned(topic.to_owned()),
                    partitions: vec![fetched],
                    ..OffsetFetchResponseTopics::default()
                }),
            }
        }

        topics
    }

    /// Builds the response for one partition. With `require_stable`, an open transaction hides the committed offset.
    fn fetch_partition_offset(
        &self,
        group: &str,
        topic: &str,
        partition: i32,
        committed: Option<&CommittedOffset>,
        require_stable: bool,
    ) -> OffsetFetchResponsePartitions<'static> {
        let mut response = OffsetFetchResponsePartitions {
            partition_index: partition,
            committed_offset: -1,
            committed_leader_epoch: -1,
            metadata: Some(Cow::Borrowed("")),
            ..OffsetFetchResponsePartitions::default()
        };

        if require_stable && self.offsets.is_unstable(group, topic, partition) {
            response.error_code = ErrorCode::UnstableOffsetCommit.code();
        } else if let Some(committed) = committed {
            response.committed_offset = committed.offset;
            response.committed_leader_epoch = committed.leader_epoch;
            response.metadata = Some(Cow::Owned(committed.metadata.to_string()));
        }

        response
    }
}
