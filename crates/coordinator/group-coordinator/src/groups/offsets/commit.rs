//! Handles OffsetCommit, OffsetDelete and offset expiration.

use super::{CommittedOffset, tombstone};
use crate::errors::error_from_code;
use crate::group_id::GroupId;
use crate::groups::share::not_consumer_group_error;
use crate::groups::{Group, GroupShardState, Reply, RequestContext, Timer};
use crate::{ClassicGroup, Record};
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
use protocol::messages::offset_delete_request::{OffsetDeleteRequest, OffsetDeleteRequestTopic};
use protocol::messages::offset_delete_response::{
    OffsetDeleteResponse, OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use protocol::mirror::OffsetCommitMode;
use std::borrow::Cow;
use types::{ApiError, ErrorCode};

/// First OffsetCommit version that returns GROUP_ID_NOT_FOUND for an unknown group.
const GROUP_ID_NOT_FOUND_MIN_VERSION: i16 = 9;
/// The retention time of a commit, and the expiration time of its offsets, if the broker's retention period applies.
const DEFAULT_RETENTION: i64 = -1;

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
        request_id: PendingRequestId,
        end: TransactionEnd,
        effects: &mut Effects<GroupShardState>,
    ) {
        effects.end_transaction(end);
        effects.reply(request_id, Ok(Reply::Done));
    }

    /// Appends the offsets of a commit and responds to it. If `checked` is an error, only responds with that error.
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

        let mut response = OffsetCommitResponse::default();
        for topic in &request.topics {
            let mut partitions = Vec::with_capacity(topic.partitions.len());
            for partition in &topic.partitions {
                let code = match self.offset_record(request, topic, partition, cx.now) {
                    Ok(Some(record)) => {
                        self.append_offset(record, transaction, effects);
                        ErrorCode::None
                    }
                    Ok(None) => ErrorCode::None,
                    Err(code) => code,
                };
                partitions.push(OffsetCommitResponsePartition {
                    partition_index: partition.partition_index,
                    error_code: code.code(),
                    ..OffsetCommitResponsePartition::default()
                });
            }

            response.topics.push(OffsetCommitResponseTopic {
                name: Cow::Owned(topic.name.to_string()),
                topic_id: topic.topic_id,
                partitions,
                ..OffsetCommitResponseTopic::default()
            });
        }

        effects.reply(cx.request_id, Ok(Reply::OffsetCommit(response)));
    }

    /// Appends the record of one offset commit, as part of the `transaction` if there is one.
    fn append_offset(
        &mut self,
        record: Record,
        transaction: Option<ProducerIdAndEpoch>,
        effects: &mut Effects<GroupShardState>,
    ) {
        match transaction {
            Some(transaction) => effects.append_in_transaction(record, transaction),
            None => effects.append(record),
        }
        self.counters.offset_commits += 1;
    }

    /// Validates the sender of an offset commit. Creates a simple group for a commit that needs no membership.
    fn check_commit(
        &mut self,
        id: &GroupId,
        cx: RequestContext<'_>,
        request: &OffsetCommitRequest<'_>,
        effects: &mut Effects<GroupShardState>,
    ) -> Result<(), ApiError> {
        let member = &*request.member_id;
        let instance = request.group_instance_id.as_deref();
        let generation = request.generation_id_or_member_epoch;

        if !self.groups.contains_key(id) {
            self.create_simple_group(id, generation, cx.version)?;
        }

        match self.groups.get(id) {
            Some(Group::Consumer(group, _)) => {
                // The caller checks the individual partitions afterward, in `check_partitions`.
                group.check_commit(id, member, generation, cx.version)?;
                Ok(())
            }
            Some(Group::Streams(group, _)) => {
                group.check_commit(id, member, generation, cx.version, partitions_of(request))
            }
            Some(Group::Share(..)) => Err(not_consumer_group_error(id)),
            Some(Group::Classic(_)) | None => {
                let Some((group, mut operation)) = self.classic_context(id, cx.now, effects) else {
                    return Err(error_from_code(ErrorCode::GroupIdNotFound));
                };
                group.check_commit(&mut operation, member, instance, generation)
            }
        }
    }

    /// Creates the group of an offset commit. Only a commit without a generation may do so. Such a commit comes from an
    /// admin client or from a consumer with manually assigned partitions.
    fn create_simple_group(
        &mut self,
        id: &GroupId,
        generation: i32,
        version: i16,
    ) -> Result<(), ApiError> {
        if generation >= 0 {
            let code = if version >= GROUP_ID_NOT_FOUND_MIN_VERSION {
                ErrorCode::GroupIdNotFound
            } else {
                ErrorCode::IllegalGeneration
            };
            return Err(error_from_code(code));
        }

        let group = Group::Classic(ClassicGroup::new_simple());
        self.groups.insert(GroupId::clone(id), group);
        Ok(())
    }

    /// Validates a transactional offset commit. The member ID is optional because older clients omit it. If a member ID
    /// is given, that member must belong to the group.
    fn check_commit_in_transaction(
        &self,
        request: &OffsetCommitRequest<'_>,
    ) -> Result<(), ApiError> {
        let id = &*request.group_id;
        let member = &*request.member_id;
        let instance = request.group_instance_id.as_deref();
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
            // `i16::MAX` skips the check of the OffsetCommit version, which does not apply to TxnOffsetCommit.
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
            for partition in &topic.partitions {
                if !self.is_metadata_too_large(partition) {
                    check.check_partition(topic.topic_id, partition.partition_index)?;
                }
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
        request: &OffsetCommitRequest<'_>,
        topic: &OffsetCommitRequestTopic<'_>,
        partition: &OffsetCommitRequestPartition<'_>,
        now: CurrentTime,
    ) -> Result<Option<Record>, ErrorCode> {
        let group = &*request.group_id;
        if self.is_metadata_too_large(partition) {
            return Err(ErrorCode::OffsetMetadataTooLarge);
        }

        let mode = commit_mode(partition)?;
        if mode == OffsetCommitMode::Follow {
            let index = partition.partition_index;
            let current = self.offsets.get(group, &topic.name, index);
            if current.is_some_and(|current| !current.is_mirrored) {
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
        let mut value = offset_value(request, topic, partition, now);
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

        let mut response = OffsetDeleteResponse::default();
        for topic in &request.topics {
            let result = self.delete_topic_offsets(&request.group_id, topic, effects);
            response.topics.push(result);
        }

        effects.reply(cx.request_id, Ok(Reply::OffsetDelete(response)));
    }

    /// Deletes a group's offsets for the requested partitions of a topic, unless the group subscribes to the topic.
    fn delete_topic_offsets(
        &mut self,
        group: &str,
        topic: &OffsetDeleteRequestTopic<'_>,
        effects: &mut Effects<GroupShardState>,
    ) -> OffsetDeleteResponseTopic<'static> {
        let is_subscribed = self.is_subscribed(group, &topic.name);

        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for partition in &topic.partitions {
            let index = partition.partition_index;
            if is_subscribed {
                partitions.push(offset_delete_result(
                    index,
                    ErrorCode::GroupSubscribedToTopic,
                ));
                continue;
            }

            // A tombstone also deletes an offset that is pending in an open transaction.
            let has_offset = self.offsets.get(group, &topic.name, index).is_some()
                || self.offsets.is_unstable(group, &topic.name, index);
            if has_offset {
                effects.append(tombstone(group, &topic.name, index));
                self.counters.offset_deletions += 1;
            }
            partitions.push(offset_delete_result(index, ErrorCode::None));
        }

        OffsetDeleteResponseTopic {
            name: Cow::Owned(topic.name.to_string()),
            partitions,
        }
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
        for (id, group) in &self.groups {
            let expired = self.expired_offset_tombstones(id, group, now);
            let topics = self.offsets.for_group(id).into_iter().flatten();
            let offset_count: usize = topics.map(|(_, partitions)| partitions.len()).sum();
            let has_offsets_left =
                expired.len() != offset_count || self.offsets.has_open_transaction(id);

            self.counters.offset_expirations += expired.len() as u64;
            for record in expired {
                effects.append(record);
                effects.allow_batch_split();
            }

            // No batch split is allowed between the group's tombstones, so that it is deleted atomically.
            if !has_offsets_left {
                for record in expired_group_tombstones(id, group) {
                    effects.append(record);
                }
            }
            effects.allow_batch_split();
        }
    }

    /// Returns tombstones for the group's expired offsets. Offsets of subscribed topics do not expire, nor do those
    /// that an open transaction is replacing.
    fn expired_offset_tombstones(&self, id: &str, group: &Group, now: CurrentTime) -> Vec<Record> {
        let mut records = Vec::new();
        for (topic, partitions) in self.offsets.for_group(id).into_iter().flatten() {
            if self.is_subscribed(id, topic) {
                continue;
            }

            for (partition, committed) in partitions {
                if self.is_expired(group, committed, now)
                    && !self.offsets.is_unstable(id, topic, *partition)
                {
                    records.push(tombstone(id, topic, *partition));
                }
            }
        }

        records
    }

    /// Returns whether an offset has passed its explicit expiration time or, without one, the retention period.
    fn is_expired(&self, group: &Group, committed: &CommittedOffset, now: CurrentTime) -> bool {
        let retention_start = match group {
            Group::Classic(group) => group.offset_retention_start(committed.commit_timestamp),
            Group::Consumer(..) | Group::Streams(..) | Group::Share(..) => {
                Some(committed.commit_timestamp)
            }
        };
        let Some(retention_start) = retention_start else {
            return false;
        };

        let now_ms = now.cluster().expiry.0;
        if committed.expire_timestamp == DEFAULT_RETENTION {
            now_ms.saturating_sub(retention_start) >= self.settings.offsets_retention_ms
        } else {
            now_ms >= committed.expire_timestamp
        }
    }
}

/// Returns the record value that stores a partition's committed offset.
fn offset_value(
    request: &OffsetCommitRequest<'_>,
    topic: &OffsetCommitRequestTopic<'_>,
    partition: &OffsetCommitRequestPartition<'_>,
    now: CurrentTime,
) -> OffsetCommitValue<'static> {
    let metadata = partition.committed_metadata.as_deref().unwrap_or_default();
    let expire_timestamp = match request.retention_time_ms {
        DEFAULT_RETENTION => DEFAULT_RETENTION,
        retention_ms => now.cluster().stamp.plus_millis(retention_ms).0,
    };

    OffsetCommitValue {
        offset: partition.committed_offset,
        leader_epoch: partition.committed_leader_epoch,
        metadata: Cow::Owned(metadata.to_owned()),
        commit_timestamp: now.cluster().stamp.0,
        expire_timestamp,
        // A commit with an explicit expiry time is stored in an older record version, which has no topic ID field.
        topic_id: if expire_timestamp == DEFAULT_RETENTION {
            topic.topic_id
        } else {
            types::Uuid::ZERO
        },
        ..OffsetCommitValue::default()
    }
}

/// Returns the tombstones that delete a group that has no offsets left, or nothing if the group must stay.
fn expired_group_tombstones(id: &str, group: &Group) -> Vec<Record> {
    match group {
        Group::Classic(group) if group.is_empty() => vec![ClassicGroup::tombstone(id)],
        Group::Consumer(group, _) if group.is_empty() => group.tombstones(id),
        Group::Streams(group, _) if group.is_empty() => group.tombstones(id),
        // As in Kafka, a share group never expires and must be deleted explicitly, because the group
        // coordinator does not store its offsets.
        Group::Classic(_) | Group::Consumer(..) | Group::Streams(..) | Group::Share(..) => {
            Vec::new()
        }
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
