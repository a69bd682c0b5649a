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
use types::{ErrorCode, Uuid};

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
        let checked = match self.groups.get(group) {
            Some(Group::Consumer(known, _)) => {
                known.check_fetch(group, request.member_id.as_deref(), request.member_epoch)
            }
            Some(Group::Streams(known, _)) => {
                known.check_fetch(group, request.member_id.as_deref(), request.member_epoch)
            }
            Some(Group::Share(..)) => Err(not_consumer_group_error(group)),
            Some(Group::Classic(_)) | None => Ok(()),
        };
        if let Err(error) = checked {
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

    fn mark_mirrored_offsets(&self, response: &mut OffsetFetchResponseGroup<'_>) {
        response.unknown_tags.push(MIRRORED_OFFSET_TAG, Vec::new());

        for topic in &mut response.topics {
            for partition in &mut topic.partitions {
                let index = partition.partition_index;
                let known = self.offsets.get(&response.group_id, &topic.name, index);

                if known.is_some_and(|known| known.is_mirrored) {
                    partition.unknown_tags.push(MIRRORED_OFFSET_TAG, Vec::new());
                }
            }
        }
    }

    fn fetch_topic(
        &self,
        group: &str,
        topic: &OffsetFetchRequestTopics<'_>,
        require_stable: bool,
    ) -> OffsetFetchResponseTopics<'static> {
        let partitions = topic.partition_indexes.iter().map(|partition| {
            let is_its = |known: &&CommittedOffset| {
                known.topic_id == topic.topic_id
                    || known.topic_id == Uuid::ZERO
                    || topic.topic_id == Uuid::ZERO
            };
            let known = self
                .offsets
                .get(group, &topic.name, *partition)
                .filter(is_its);
            self.fetch_partition_offset(group, &topic.name, *partition, known, require_stable)
        });
        OffsetFetchResponseTopics {
            name: Cow::Owned(topic.name.to_string()),
            topic_id: topic.topic_id,
            partitions: partitions.collect(),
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
            let known = self.offsets.get(group, topic, partition);
            if known.is_none() && !require_stable {
                continue;
            }
            let fetched =
                self.fetch_partition_offset(group, topic, partition, known, require_stable);
            match topics.last_mut().filter(|last| last.name == *topic) {
                Some(last) => last.partitions.push(fetched),
                None => topics.push(OffsetFetchResponseTopics {
                    name: Cow::Owned(topic.to_owned()),
                    partitions: vec![fetched],
                    ..OffsetFetchResponseTopics::default()
                }),
            }
        }
        topics
    }

    fn fetch_partition_offset(
        &self,
        group: &str,
        topic: &str,
        partition: i32,
        known: Option<&CommittedOffset>,
        require_stable: bool,
    ) -> OffsetFetchResponsePartitions<'static> {
        let none = OffsetFetchResponsePartitions {
            partition_index: partition,
            committed_offset: -1,
            committed_leader_epoch: -1,
            metadata: Some(Cow::Borrowed("")),
            ..OffsetFetchResponsePartitions::default()
        };
        if require_stable && self.offsets.is_unstable(group, topic, partition) {
            return OffsetFetchResponsePartitions {
                error_code: ErrorCode::UnstableOffsetCommit.code(),
                ..none
            };
        }
        match known {
            Some(known) => OffsetFetchResponsePartitions {
                committed_offset: known.offset,
                committed_leader_epoch: known.leader_epoch,
                metadata: Some(Cow::Owned(known.metadata.to_string())),
                ..none
            },
            None => none,
        }
    }
}
