//! Handles OffsetCommit, OffsetDelete and offset expiration.

use super::tombstone;
use crate::group_id::GroupId;
use crate::groups::share::not_consumer_group_error;
use crate::groups::{Group, GroupShardState, Reply, RequestContext, Timer};
use crate::{ClassicGroup, Record, error_from_code};
use coordinator_core::{
    CurrentTime, Effects, PendingRequestId, ProducerIdAndEpoch, TransactionEnd,
};
use protocol::custom_tagged_fields::MIRRORED_OFFSET_TAG;
use protocol::messages::offset_commit_key::OffsetCommitKey;
use protocol::messages::offset_commit_request::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use protocol::messages::offset_commit_response::{
    OffsetCommitResponse, OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use protocol::messages::offset_commit_value::OffsetCommitValue;
use protocol::messages::offset_delete_request::OffsetDeleteRequest;
use protocol::messages::offset_delete_response::{
    OffsetDeleteResponse, OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use protocol::mirror::OffsetCommitMode;
use std::borrow::Cow;
use types::{ApiError, ErrorCode};

/// First OffsetCommit version that returns GROUP_ID_NOT_FOUND for an unknown group.
const GROUP_ID_NOT_FOUND_MIN_VERSION: i16 = 9;

impl GroupShardState {
    /// Handles an OffsetCommit request. The caller has checked that the topics exist and resolved their names.
    ///
    /// # Errors
    ///
    /// If the commit is rejected, the response carries one error code that applies to all partitions.
    pub fn commit_offsets(
        &mut self,
        cx: RequestContext<'_>,
        request: &OffsetCommitRequest<'_>,
        effects: &mut Effects<GroupShardState>,
    ) {
        let id = self.intern_group_id(&request.group_id);
        let checked = self
            .check_commit(&id, cx, request, effects)
            .and_then(|()| self.check_partitions(request));
        self.append_offset_commits(checked, cx, request, None, effects);
    }

    /// Like [`GroupShardState::commit_offsets`], but within a transaction whose producer the caller has verified. The
    /// offsets take effect when the transaction commits (KIP-447).
    ///
    /// # Errors
    ///
    /// If the commit is rejected, the response carries one error code that applies to all partitions.
    pub fn commit_txn_offsets(
        &mut self,
        transaction: ProducerIdAndEpoch,
        cx: RequestContext<'_>,
        request: &OffsetCommitRequest<'_>,
        effects: &mut Effects<GroupShardState>,
    ) {
        let checked = self.check_commit_in_transaction(request);
        self.append_offset_commits(checked, cx, request, Some(transaction), effects);
    }

    /// Writes a transaction marker to this `__consumer_offsets` partition, ending a transaction that may have committed
    /// offsets here.
    pub fn write_marker(
        &mut self,
        ticket: PendingRequestId,
        end: TransactionEnd,
        effects: &mut Effects<GroupShardState>,
    ) {
        effects.end_transaction(end);
        effects.reply(ticket, Ok(Reply::Done));
    }

    fn append_offset_commits(
        &mut self,
        checked: Result<(), ApiError>,
        cx: RequestContext<'_>,
        request: &OffsetCommitRequest<'_>,
        transaction: Option<ProducerIdAndEpoch>,
        effects: &mut Effects<GroupShardState>,
    ) {
        if let Err(error) = checked {
            effects.reply(cx.request_id, Err(error));
            return;
        }
        let expire_timestamp = match request.retention_time_ms {
            -1 => -1,
            retention_ms => cx.now.wall.plus_millis(retention_ms).0,
        };
        let mut committed = 0;
        let topics = request.topics.iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|partition| {
                let code = match self.offset_record(
                    &request.group_id,
                    topic,
                    partition,
                    cx.now,
                    expire_timestamp,
                ) {
                    Ok(None) => ErrorCode::None,
                    Ok(Some(record)) => {
                        match transaction {
                            Some(transaction) => effects.append_in_transaction(record, transaction),
                            None => effects.append(record),
                        }
                        committed += 1;
                        ErrorCode::None
                    }
                    Err(code) => code,
                };
                OffsetCommitResponsePartition {
                    partition_index: partition.partition_index,
                    error_code: code.code(),
                    ..OffsetCommitResponsePartition::default()
                }
            });
            OffsetCommitResponseTopic {
                name: Cow::Owned(topic.name.to_string()),
                topic_id: topic.topic_id,
                partitions: partitions.collect(),
                ..OffsetCommitResponseTopic::default()
            }
        });
        let topics = topics.collect();
        self.counters.offset_commits += committed;
        effects.reply(
            cx.request_id,
            Ok(Reply::OffsetCommit(OffsetCommitResponse {
                topics,
                ..OffsetCommitResponse::default()
            })),
        );
    }

    fn check_commit(
        &mut self,
        id: &GroupId,
        cx: RequestContext<'_>,
        request: &OffsetCommitRequest<'_>,
        effects: &mut Effects<GroupShardState>,
    ) -> Result<(), ApiError> {
        if !self.groups.contains_key(id) {
            // Only a commit without a generation may create the group. Such a commit comes from an admin client or from
            // a consumer with manually assigned partitions.
            if request.generation_id_or_member_epoch >= 0 {
                let known = cx.version >= GROUP_ID_NOT_FOUND_MIN_VERSION;
                return Err(error_from_code(if known {
                    ErrorCode::GroupIdNotFound
                } else {
                    ErrorCode::IllegalGeneration
                }));
            }
            self.groups.insert(
                GroupId::clone(id),
                Group::Classic(ClassicGroup::new_simple()),
            );
        }
        let (member, instance) = (&*request.member_id, request.group_instance_id.as_deref());
        let generation = request.generation_id_or_member_epoch;
        match self.groups.get(id) {
            Some(Group::Consumer(group, _)) => {
                return group
                    .check_commit(id, member, generation, cx.version)
                    .map(drop);
            }
            Some(Group::Streams(group, _)) => {
                return group.check_commit(
                    id,
                    member,
                    generation,
                    cx.version,
                    partitions_of(request),
                );
            }
            Some(Group::Share(..)) => return Err(not_consumer_group_error(id)),
            Some(Group::Classic(_)) | None => {}
        }
        match self.classic_context(id, cx.now, effects) {
            Some((group, mut step)) => group.check_commit(&mut step, member, instance, generation),
            None => Err(error_from_code(ErrorCode::GroupIdNotFound)),
        }
    }

    /// Validates a transactional offset commit. The member ID is optional because older clients omit it. If a member ID
    /// is given, that member must belong to the group.
    fn check_commit_in_transaction(
        &self,
        request: &OffsetCommitRequest<'_>,
    ) -> Result<(), ApiError> {
        let (id, member, instance) = (
            &*request.group_id,
            &*request.member_id,
            request.group_instance_id.as_deref(),
        );
        let generation = request.generation_id_or_member_epoch;
        let is_anonymous = generation < 0 && member.is_empty() && instance.is_none();
        match self.groups.get(id) {
            None if generation >= 0 => Err(error_from_code(ErrorCode::IllegalGeneration)),
            None => Ok(()),
            Some(Group::Share(..)) => Err(not_consumer_group_error(id)),
            Some(_) if is_anonymous => Ok(()),
            Some(Group::Classic(group)) => {
                group.validate_offset_committer(member, instance, generation)
            }
            Some(Group::Consumer(..)) => {
                self.check_partitions(request).map_err(to_txn_commit_error)
            }
            Some(Group::Streams(group, _)) => group
                .check_commit(id, member, generation, i16::MAX, partitions_of(request))
                .map_err(to_txn_commit_error),
        }
    }

    /// Checks that a consumer group member may commit offsets for the requested partitions.
    ///
    /// A member with a stale epoch may commit only partitions that it has owned continuously since that epoch.
    /// Including any other partition causes the entire commit to be rejected. A partition whose offset metadata is too
    /// large is not checked, because its commit fails anyway.
    fn check_partitions(&self, request: &OffsetCommitRequest<'_>) -> Result<(), ApiError> {
        let id = &*request.group_id;
        let Some(Group::Consumer(group, _)) = self.groups.get(id) else {
            return Ok(());
        };
        let epoch = request.generation_id_or_member_epoch;
        let check = group.check_commit(id, &request.member_id, epoch, i16::MAX)?;
        for topic in &request.topics {
            for partition in topic
                .partitions
                .iter()
                .filter(|partition| !self.is_metadata_too_large(partition))
            {
                check.check_partition(topic.topic_id, partition.partition_index)?;
            }
        }
        Ok(())
    }

    fn is_metadata_too_large(&self, partition: &OffsetCommitRequestPartition<'_>) -> bool {
        let metadata = partition.committed_metadata.as_deref().unwrap_or_default();
        metadata.encode_utf16().count() > self.settings.offset_metadata_max
    }

    /// Returns the record of one commit, or `None` if it is a mirror's copy and the group has its own offset.
    fn offset_record(
        &self,
        group: &str,
        topic: &OffsetCommitRequestTopic<'_>,
        partition: &OffsetCommitRequestPartition<'_>,
        now: CurrentTime,
        expire_timestamp: i64,
    ) -> Result<Option<Record>, ErrorCode> {
        let metadata = partition.committed_metadata.as_deref().unwrap_or_default();
        if self.is_metadata_too_large(partition) {
            return Err(ErrorCode::OffsetMetadataTooLarge);
        }

        let mode = commit_mode(partition)?;
        if mode == OffsetCommitMode::Follow {
            let index = partition.partition_index;
            let known = self.offsets.get(group, &topic.name, index);
            if known.is_some_and(|known| !known.is_mirrored) {
                return Ok(None);
            }
            // A later record would override the pending offset, which may still become the group's own.
            if self.offsets.is_unstable(group, &topic.name, index) {
                return Err(ErrorCode::UnstableOffsetCommit);
            }
        }

        let key = OffsetCommitKey {
            group: Cow::Owned(group.to_owned()),
            topic: Cow::Owned(topic.name.to_string()),
            partition: partition.partition_index,
        };
        let mut value = OffsetCommitValue {
            offset: partition.committed_offset,
            leader_epoch: partition.committed_leader_epoch,
            metadata: Cow::Owned(metadata.to_owned()),
            commit_timestamp: now.wall.0,
            expire_timestamp,
            // A commit with an explicit expiry time is stored in an older record version, which has no topic ID field.
            topic_id: if expire_timestamp == -1 {
                topic.topic_id
            } else {
                types::Uuid::ZERO
            },
            ..OffsetCommitValue::default()
        };
        if mode != OffsetCommitMode::Own {
            value.unknown_tags.push(MIRRORED_OFFSET_TAG, Vec::new());
        }

        Ok(Some(Record::Offset(key, Some(value))))
    }

    /// Handles an OffsetDelete request.
    pub fn delete_offsets(
        &mut self,
        cx: RequestContext<'_>,
        request: &OffsetDeleteRequest<'_>,
        effects: &mut Effects<GroupShardState>,
    ) {
        let checked = match self.groups.get(&*request.group_id) {
            Some(Group::Classic(group)) => group.check_delete_offsets(),
            Some(Group::Consumer(..) | Group::Streams(..)) => Ok(()),
            Some(Group::Share(..)) => Err(not_consumer_group_error(&request.group_id)),
            None => Err(error_from_code(ErrorCode::GroupIdNotFound)),
        };
        if let Err(error) = checked {
            effects.reply(cx.request_id, Err(error));
            return;
        }
        let mut deletions = 0;
        let topics = request.topics.iter().map(|topic| {
            let is_read = self.is_subscribed(&request.group_id, &topic.name);
            let partitions = topic.partitions.iter().map(|partition| {
                let index = partition.partition_index;
                if is_read {
                    return offset_delete_result(index, ErrorCode::GroupSubscribedToTopic);
                }
                let (group, topic) = (&*request.group_id, &*topic.name);
                if self.offsets.get(group, topic, index).is_some()
                    || self.offsets.is_unstable(group, topic, index)
                {
                    effects.append(tombstone(group, topic, index));
                    deletions += 1;
                }
                offset_delete_result(index, ErrorCode::None)
            });
            OffsetDeleteResponseTopic {
                name: Cow::Owned(topic.name.to_string()),
                partitions: partitions.collect(),
            }
        });
        let topics = topics.collect();
        self.counters.offset_deletions += deletions;
        effects.reply(
            cx.request_id,
            Ok(Reply::OffsetDelete(OffsetDeleteResponse {
                topics,
                ..OffsetDeleteResponse::default()
            })),
        );
    }

    fn is_subscribed(&self, group: &str, topic: &str) -> bool {
        match self.groups.get(group) {
            Some(Group::Classic(group)) => group.is_subscribed_to(topic),
            Some(Group::Consumer(group, _)) => group.is_subscribed_to(topic),
            Some(Group::Streams(group, _)) => group.is_subscribed_to(topic),
            Some(Group::Share(group, _)) => group.is_subscribed_to(topic),
            None => false,
        }
    }

    pub(crate) fn schedule_offset_expiration(
        &self,
        now: CurrentTime,
        effects: &mut Effects<GroupShardState>,
    ) {
        effects.schedule_timer(
            Timer::OffsetRetention,
            now.monotonic
                .plus_millis(self.settings.offsets_retention_check_ms),
        );
    }

    /// Deletes expired offsets, and groups that have neither members nor offsets (KIP-211).
    pub(crate) fn expire_offsets(
        &mut self,
        now: CurrentTime,
        effects: &mut Effects<GroupShardState>,
    ) {
        let mut expirations = 0;
        for (id, group) in &self.groups {
            let expired = self.expired_offset_tombstones(id, group, now);
            let offset_count = self.offsets.for_group(id).map_or(0, |topics| {
                topics
                    .values()
                    .map(|partitions| partitions.len())
                    .sum::<usize>()
            });
            let is_done = expired.len() == offset_count && !self.offsets.has_open_transaction(id);
            expirations += expired.len() as u64;
            for record in expired {
                effects.append(record);
                effects.allow_batch_split();
            }
            match group {
                Group::Classic(group) if is_done && group.is_empty() => {
                    effects.append(ClassicGroup::tombstone(id))
                }
                Group::Consumer(group, _) if is_done && group.is_empty() => {
                    group
                        .tombstones(id)
                        .into_iter()
                        .for_each(|record| effects.append(record));
                }
                Group::Streams(group, _) if is_done && group.is_empty() => {
                    group
                        .tombstones(id)
                        .into_iter()
                        .for_each(|record| effects.append(record));
                }
                // As in Kafka, a share group never expires and must be deleted explicitly, because the group
                // coordinator does not store its offsets.
                Group::Classic(_) | Group::Consumer(..) | Group::Streams(..) | Group::Share(..) => {
                }
            }
            effects.allow_batch_split();
        }
        self.counters.offset_expirations += expirations;
    }

    fn expired_offset_tombstones(&self, id: &str, group: &Group, now: CurrentTime) -> Vec<Record> {
        let age_from = |commit_timestamp: i64| match group {
            Group::Classic(group) => group.offset_retention_start(commit_timestamp),
            Group::Consumer(..) | Group::Streams(..) | Group::Share(..) => Some(commit_timestamp),
        };
        let mut records = Vec::new();
        for (topic, partitions) in self.offsets.for_group(id).into_iter().flatten() {
            if self.is_subscribed(id, topic) {
                continue;
            }
            for (partition, committed) in partitions {
                let Some(from) = age_from(committed.commit_timestamp) else {
                    continue;
                };
                let is_old = if committed.expire_timestamp == -1 {
                    now.wall.0.saturating_sub(from) >= self.settings.offsets_retention_ms
                } else {
                    now.wall.0 >= committed.expire_timestamp
                };
                if is_old && !self.offsets.is_unstable(id, topic, *partition) {
                    records.push(tombstone(id, topic, *partition));
                }
            }
        }
        records
    }
}

/// Returns how to treat the commit of one partition. Only a mirror asks for a mode.
fn commit_mode(
    partition: &OffsetCommitRequestPartition<'_>,
) -> Result<OffsetCommitMode, ErrorCode> {
    let Some(name) = partition.unknown_tags.get(MIRRORED_OFFSET_TAG) else {
        return Ok(OffsetCommitMode::Own);
    };

    OffsetCommitMode::from_name(&String::from_utf8_lossy(name)).ok_or(ErrorCode::InvalidRequest)
}

/// Returns the topic-partitions in a commit request.
fn partitions_of<'a>(request: &'a OffsetCommitRequest<'_>) -> impl Iterator<Item = (&'a str, i32)> {
    let topics = request.topics.iter();
    topics.flat_map(|topic| {
        topic
            .partitions
            .iter()
            .map(|partition| (&*topic.name, partition.partition_index))
    })
}

/// Maps STALE_MEMBER_EPOCH to ILLEGAL_GENERATION, because TxnOffsetCommit has no error for member epochs.
fn to_txn_commit_error(error: ApiError) -> ApiError {
    match error.code {
        ErrorCode::StaleMemberEpoch => ApiError::new(ErrorCode::IllegalGeneration, error.message),
        _ => error,
    }
}

fn offset_delete_result(partition_index: i32, code: ErrorCode) -> OffsetDeleteResponsePartition {
    OffsetDeleteResponsePartition {
        partition_index,
        error_code: code.code(),
    }
}
