//! Test fixture: a group coordinator for one `__consumer_offsets` partition, with an in-memory log that commits records
//! immediately. Includes helpers that send requests and return the responses.

use crate::{GroupShardState, Record, Reply, RequestContext, Settings};
use coordinator_core::{CurrentTime, Effects, PendingRequestId, RecordOrigin, Shard};
use metadata::MetadataImage;
use protocol::messages as m;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use types::{ApiError, ErrorCode, MonotonicTime, Offset, SeededRng, Timestamp, Uuid};

/// A group coordinator under test, for one `__consumer_offsets` partition with an in-memory log.
pub(crate) struct Harness {
    pub(crate) shard: Shard<GroupShardState>,
    pub(crate) now: CurrentTime,
    pub(crate) log: Vec<Record>,
    replies: BTreeMap<u64, Result<Reply, ApiError>>,
    next_request_id: u64,
    settings: Arc<Settings>,
    image: MetadataImage,
}

/// A simplified ConsumerGroupHeartbeat request.
#[derive(Clone, Debug)]
pub(crate) struct TestHeartbeat {
    pub(crate) group: &'static str,
    pub(crate) member: String,
    pub(crate) epoch: i32,
    pub(crate) instance: Option<&'static str>,
    pub(crate) rack: Option<&'static str>,
    pub(crate) rebalance_ms: i32,
    pub(crate) topics: Option<Vec<&'static str>>,
    pub(crate) regex: Option<&'static str>,
    pub(crate) assignor: Option<&'static str>,
    pub(crate) owned: Option<Vec<(Uuid, Vec<i32>)>>,
    pub(crate) version: i16,
}

/// Builds the heartbeat with which a member joins group `g` and subscribes to topic `t`.
pub(crate) fn join_heartbeat(member: &str) -> TestHeartbeat {
    TestHeartbeat {
        group: "g",
        member: member.to_owned(),
        epoch: 0,
        instance: None,
        rack: None,
        rebalance_ms: 60_000,
        topics: Some(vec!["t"]),
        regex: None,
        assignor: None,
        owned: Some(Vec::new()),
        version: 1,
    }
}

/// Builds a routine heartbeat that reports no change to the member's subscription or owned partitions.
pub(crate) fn plain_heartbeat(member: &str, epoch: i32) -> TestHeartbeat {
    TestHeartbeat {
        epoch,
        rebalance_ms: -1,
        topics: None,
        owned: None,
        ..join_heartbeat(member)
    }
}

/// A simplified JoinGroup request.
#[derive(Clone, Debug)]
pub(crate) struct TestJoin {
    pub(crate) group: &'static str,
    pub(crate) member: String,
    pub(crate) instance: Option<&'static str>,
    pub(crate) protocols: Vec<(&'static str, &'static [u8])>,
    pub(crate) protocol_type: &'static str,
    pub(crate) version: i16,
    pub(crate) session_ms: i32,
    pub(crate) rebalance_ms: i32,
}

/// Builds a JoinGroup for group `g` with one protocol, a 10 s session timeout and a 60 s rebalance timeout.
pub(crate) fn join_request(member: &str) -> TestJoin {
    TestJoin {
        group: "g",
        member: member.to_owned(),
        instance: None,
        protocols: vec![("range", b"r")],
        protocol_type: "consumer",
        version: 9,
        session_ms: 10_000,
        rebalance_ms: 60_000,
    }
}

impl Harness {
    pub(crate) fn new(settings: Settings) -> Self {
        Self::with_image(settings, MetadataImage::default())
    }

    pub(crate) fn with_image(settings: Settings, image: MetadataImage) -> Self {
        let settings = Arc::new(settings);
        let groups = GroupShardState::new(Arc::clone(&settings), image.clone(), SeededRng::new(7));
        let mut shard = Shard::new(groups);
        let now = CurrentTime {
            monotonic: MonotonicTime(1),
            wall: Timestamp(1_000_000),
            correction: coordinator_core::ClockCorrection::NONE,
        };
        shard.finish_loading(now, Offset::ZERO, Offset::ZERO);
        Self {
            shard,
            now,
            log: Vec::new(),
            replies: BTreeMap::new(),
            next_request_id: 1,
            settings,
            image,
        }
    }

    /// Applies `change` to the metadata image and publishes the result to the coordinator. `topics` lists the topics
    /// that were created, changed or deleted.
    pub(crate) fn publish_metadata(
        &mut self,
        change: impl FnOnce(&mut MetadataImage),
        topics: &[Uuid],
    ) {
        change(&mut self.image);
        let offset = Offset(self.image.provenance().offset.0 + 1);
        self.image.set_provenance(metadata::MetadataProvenance {
            offset,
            ..self.image.provenance()
        });
        let (now, image) = (self.now, self.image.clone());
        self.shard
            .run_operation(|groups, effects| groups.on_metadata(now, image, topics, effects));
        self.commit_staged_batches();
    }

    /// Sends a ConsumerGroupHeartbeat and returns the response.
    pub(crate) fn consumer_heartbeat(
        &mut self,
        heartbeat: &TestHeartbeat,
    ) -> Result<
        m::consumer_group_heartbeat_response::ConsumerGroupHeartbeatResponse<'static>,
        ApiError,
    > {
        use m::consumer_group_heartbeat_request::{ConsumerGroupHeartbeatRequest, TopicPartitions};
        let owned = heartbeat.owned.as_ref().map(|owned| {
            let topics = owned.iter().map(|(topic_id, partitions)| TopicPartitions {
                topic_id: *topic_id,
                partitions: partitions.clone(),
                ..Default::default()
            });
            topics.collect()
        });
        let request = ConsumerGroupHeartbeatRequest {
            group_id: Cow::Borrowed(heartbeat.group),
            member_id: Cow::Borrowed(&heartbeat.member),
            member_epoch: heartbeat.epoch,
            instance_id: heartbeat.instance.map(Cow::Borrowed),
            rack_id: heartbeat.rack.map(Cow::Borrowed),
            rebalance_timeout_ms: heartbeat.rebalance_ms,
            subscribed_topic_names: heartbeat
                .topics
                .as_ref()
                .map(|names| names.iter().map(|n| Cow::Borrowed(*n)).collect()),
            subscribed_topic_regex: heartbeat.regex.map(Cow::Borrowed),
            server_assignor: heartbeat.assignor.map(Cow::Borrowed),
            topic_partitions: owned,
            ..Default::default()
        };
        let ticket = self.send_request(heartbeat.version, |groups, cx, effects| {
            groups.consumer_heartbeat(cx, &request, effects)
        });
        match self.take_reply(ticket) {
            Some(Ok(Reply::ConsumerHeartbeat(response))) => Ok(response),
            Some(Err(error)) => Err(error),
            other => panic!("expected a heartbeat response, got {other:?}"),
        }
    }

    /// Sends a request to the coordinator and returns the request ID. Pass the ID to [`Harness::take_reply`] to get the
    /// response.
    pub(crate) fn send_request(
        &mut self,
        version: i16,
        decide: impl FnOnce(&mut GroupShardState, RequestContext<'_>, &mut Effects<GroupShardState>),
    ) -> u64 {
        let ticket = self.next_request_id;
        self.next_request_id += 1;
        let cx = RequestContext {
            now: self.now,
            request_id: PendingRequestId(ticket),
            version,
            client_id: "client",
            client_host: "/127.0.0.1",
        };
        self.shard
            .run_operation(|groups, effects| decide(groups, cx, effects));
        self.commit_staged_batches();
        ticket
    }

    pub(crate) fn commit_staged_batches(&mut self) {
        while let Some(batch) = self.shard.take_batch() {
            self.log.extend(batch.records);
            let end = Offset(i64::try_from(self.log.len()).expect("few"));
            self.shard.on_appended(end);
            self.shard.on_high_watermark(end);
        }
        for release in self.shard.take_ready_responses() {
            let again = self.replies.insert(release.request_id.0, release.reply);
            assert!(
                again.is_none(),
                "{:?} got two responses",
                release.request_id
            );
        }
    }

    /// Advances the clock, firing timers as they become due.
    pub(crate) fn advance_ms(&mut self, ms: i64) {
        let end = self.now.monotonic.plus_millis(ms);
        let start = self.now;
        loop {
            let next = self
                .shard
                .next_deadline()
                .filter(|at| *at <= end)
                .unwrap_or(end);
            let passed = next.since(start.monotonic).as_millis();
            let wall = start
                .wall
                .plus_millis(i64::try_from(passed).expect("short"));
            self.now = CurrentTime {
                monotonic: next.max(self.now.monotonic),
                wall,
                correction: coordinator_core::ClockCorrection::NONE,
            };
            self.shard.tick(self.now);
            self.commit_staged_batches();
            if next >= end {
                return;
            }
        }
    }

    /// Removes and returns the response to the request with ID `ticket`, or `None` if there is no response yet.
    pub(crate) fn take_reply(&mut self, ticket: u64) -> Option<Result<Reply, ApiError>> {
        self.replies.remove(&ticket)
    }

    pub(crate) fn is_pending(&self, ticket: u64) -> bool {
        !self.replies.contains_key(&ticket)
    }

    /// Replaces the coordinator with a new one that loads its state from the log.
    pub(crate) fn reload(&mut self) {
        let groups = GroupShardState::new(
            Arc::clone(&self.settings),
            self.image.clone(),
            // Member IDs must not repeat after a reload.
            SeededRng::new(7 + self.next_request_id),
        );
        let mut shard = Shard::new(groups);
        for (at, record) in self.log.iter().enumerate() {
            let (key, value) = record.encode();
            let record =
                Record::decode(&key, value.as_deref()).expect("the encoded record should decode");
            let offset = Offset(i64::try_from(at).expect("few"));
            shard.replay_record(
                &record,
                RecordOrigin::Replayed {
                    offset,
                    transaction: None,
                },
            );
        }
        let end = Offset(i64::try_from(self.log.len()).expect("few"));
        shard.finish_loading(self.now, end, end);
        self.shard = shard;
        self.replies.clear();
        self.commit_staged_batches();
    }

    pub(crate) fn join(&mut self, joining: &TestJoin) -> u64 {
        let protocols = joining.protocols.iter().map(|(name, metadata)| {
            m::join_group_request::JoinGroupRequestProtocol {
                name: Cow::Borrowed(*name),
                metadata: Cow::Borrowed(*metadata),
                ..Default::default()
            }
        });
        let request = m::join_group_request::JoinGroupRequest {
            group_id: Cow::Borrowed(joining.group),
            session_timeout_ms: joining.session_ms,
            rebalance_timeout_ms: joining.rebalance_ms,
            member_id: Cow::Borrowed(&joining.member),
            group_instance_id: joining.instance.map(Cow::Borrowed),
            protocol_type: Cow::Borrowed(joining.protocol_type),
            protocols: protocols.collect(),
            ..Default::default()
        };
        self.send_request(joining.version, |groups, cx, effects| {
            groups.join(cx, &request, effects)
        })
    }

    /// Removes and returns the JoinGroup response to the request with ID `ticket`. Panics if there is none.
    pub(crate) fn join_response(
        &mut self,
        ticket: u64,
    ) -> m::join_group_response::JoinGroupResponse<'static> {
        match self.take_reply(ticket) {
            Some(Ok(Reply::Join(response))) => response,
            other => panic!("expected a JoinGroup response, got {other:?}"),
        }
    }

    /// Sends JoinGroup twice, as a new member must (KIP-394): first to obtain a member ID, then with that ID. Returns
    /// the member ID and the request ID of the second request.
    pub(crate) fn join_new(&mut self, joining: &TestJoin) -> (String, u64) {
        let first = self.join(joining);
        let first = self.join_response(first);
        assert_eq!(to_error_code(first.error_code), ErrorCode::MemberIdRequired);
        let with_id = TestJoin {
            member: first.member_id.to_string(),
            ..joining.clone()
        };
        let ticket = self.join(&with_id);
        (with_id.member, ticket)
    }

    /// Sends LeaveGroup version 2, which removes a single member.
    pub(crate) fn leave_v2(&mut self, member: &str) -> ErrorCode {
        let request = m::leave_group_request::LeaveGroupRequest {
            group_id: "g".into(),
            member_id: member.into(),
            ..Default::default()
        };
        let ticket =
            self.send_request(2, |groups, cx, effects| groups.leave(cx, &request, effects));
        match self.take_reply(ticket) {
            Some(Ok(Reply::Leave(response))) => to_error_code(response.error_code),
            other => panic!("expected a LeaveGroup response, got {other:?}"),
        }
    }

    pub(crate) fn sync(
        &mut self,
        member: &str,
        generation: i32,
        assignments: &[(&str, &[u8])],
    ) -> u64 {
        let assignments = assignments.iter().map(|(id, bytes)| {
            m::sync_group_request::SyncGroupRequestAssignment {
                member_id: Cow::Borrowed(*id),
                assignment: Cow::Borrowed(*bytes),
                ..Default::default()
            }
        });
        let request = m::sync_group_request::SyncGroupRequest {
            group_id: Cow::Borrowed("g"),
            generation_id: generation,
            member_id: Cow::Borrowed(member),
            assignments: assignments.collect(),
            ..Default::default()
        };
        self.send_request(5, |groups, cx, effects| groups.sync(cx, &request, effects))
    }

    /// Removes the SyncGroup response to the request with ID `ticket`, and returns its error code and assignment.
    /// Panics if there is no response.
    pub(crate) fn sync_response(&mut self, ticket: u64) -> (ErrorCode, Vec<u8>) {
        match self.take_reply(ticket) {
            Some(Ok(Reply::Sync(response))) => (
                to_error_code(response.error_code),
                response.assignment.to_vec(),
            ),
            other => panic!("expected a SyncGroup response, got {other:?}"),
        }
    }

    pub(crate) fn heartbeat(
        &mut self,
        member: &str,
        instance: Option<&str>,
        generation: i32,
    ) -> ErrorCode {
        let request = m::heartbeat_request::HeartbeatRequest {
            group_id: Cow::Borrowed("g"),
            generation_id: generation,
            member_id: Cow::Borrowed(member),
            group_instance_id: instance.map(Cow::Borrowed),
            ..Default::default()
        };
        let ticket = self.send_request(4, |groups, cx, effects| {
            groups.heartbeat(cx, &request, effects)
        });
        match self.take_reply(ticket) {
            Some(Ok(Reply::Heartbeat(response))) => to_error_code(response.error_code),
            other => panic!("expected a heartbeat response, got {other:?}"),
        }
    }

    /// Sends LeaveGroup and returns each member's error code.
    pub(crate) fn leave(&mut self, members: &[(&str, Option<&str>)]) -> Vec<ErrorCode> {
        let members = members
            .iter()
            .map(|(id, instance)| m::leave_group_request::MemberIdentity {
                member_id: Cow::Borrowed(*id),
                group_instance_id: instance.map(Cow::Borrowed),
                ..Default::default()
            });
        let request = m::leave_group_request::LeaveGroupRequest {
            group_id: Cow::Borrowed("g"),
            members: members.collect(),
            ..Default::default()
        };
        let ticket =
            self.send_request(5, |groups, cx, effects| groups.leave(cx, &request, effects));
        match self.take_reply(ticket) {
            Some(Ok(Reply::Leave(response))) => response
                .members
                .iter()
                .map(|member| to_error_code(member.error_code))
                .collect(),
            other => panic!("expected a LeaveGroup response, got {other:?}"),
        }
    }

    /// Commits one offset of topic `t` and returns the error code.
    pub(crate) fn commit_offset(
        &mut self,
        member: &str,
        generation: i32,
        partition: i32,
        offset: i64,
    ) -> ErrorCode {
        self.commit_offset_v(9, member, generation, partition, offset)
    }

    /// Like `commit_offset`, with the given OffsetCommit version.
    pub(crate) fn commit_offset_v(
        &mut self,
        version: i16,
        member: &str,
        generation: i32,
        partition: i32,
        offset: i64,
    ) -> ErrorCode {
        self.commit_offset_with_instance(version, member, None, generation, partition, offset)
    }

    /// Like `commit_offset_v`, with an optional instance ID.
    pub(crate) fn commit_offset_with_instance(
        &mut self,
        version: i16,
        member: &str,
        instance: Option<&str>,
        generation: i32,
        partition: i32,
        offset: i64,
    ) -> ErrorCode {
        use m::offset_commit_request::{
            OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
        };
        let request = OffsetCommitRequest {
            group_id: Cow::Borrowed("g"),
            generation_id_or_member_epoch: generation,
            member_id: Cow::Borrowed(member),
            group_instance_id: instance.map(Cow::Borrowed),
            retention_time_ms: -1,
            topics: vec![OffsetCommitRequestTopic {
                name: Cow::Borrowed("t"),
                topic_id: self
                    .image
                    .topics()
                    .by_name("t")
                    .map_or(Uuid::ZERO, |topic| topic.id()),
                partitions: vec![OffsetCommitRequestPartition {
                    partition_index: partition,
                    committed_offset: offset,
                    ..Default::default()
                }],
                ..Default::default()
            }],
            ..Default::default()
        };
        let ticket = self.send_request(version, |groups, cx, effects| {
            groups.commit_offsets(cx, &request, effects)
        });
        match self.take_reply(ticket) {
            Some(Ok(Reply::OffsetCommit(response))) => {
                to_error_code(response.topics[0].partitions[0].error_code)
            }
            Some(Err(error)) => error.code,
            other => panic!("expected an OffsetCommit response, got {other:?}"),
        }
    }

    /// Fetches all offsets and returns the error code.
    pub(crate) fn fetch_offsets(&mut self, member: Option<&str>, epoch: i32) -> ErrorCode {
        let request = m::offset_fetch_request::OffsetFetchRequestGroup {
            group_id: Cow::Borrowed("g"),
            member_id: member.map(Cow::Borrowed),
            member_epoch: epoch,
            topics: None,
            ..Default::default()
        };
        let ticket = self.send_request(9, |groups, cx, effects| {
            groups.fetch_offsets(cx, &request, true, effects)
        });
        match self.take_reply(ticket) {
            Some(Ok(Reply::OffsetFetch(response))) => to_error_code(response.error_code),
            Some(Err(error)) => error.code,
            other => panic!("expected an OffsetFetch response, got {other:?}"),
        }
    }

    /// Deletes a group and returns the error code.
    pub(crate) fn delete(&mut self, group: &str) -> ErrorCode {
        let ticket = self.send_request(2, |groups, cx, effects| {
            groups.delete(cx, &[group], effects)
        });
        match self.take_reply(ticket) {
            Some(Ok(Reply::Delete(results))) => to_error_code(results[0].error_code),
            other => panic!("expected a DeleteGroups response, got {other:?}"),
        }
    }

    /// Describes a group with ConsumerGroupDescribe.
    pub(crate) fn describe_consumer(
        &mut self,
        group: &str,
    ) -> m::consumer_group_describe_response::DescribedGroup<'static> {
        let ticket = self.send_request(1, |groups, cx, effects| {
            groups.describe_consumer_groups(cx, &[group], false, effects)
        });
        match self.take_reply(ticket) {
            Some(Ok(Reply::ConsumerDescribe(mut described))) => described.remove(0),
            other => panic!("expected a ConsumerGroupDescribe response, got {other:?}"),
        }
    }

    /// Sets a config. `kind` is the resource type: 4 for a broker, 32 for a group.
    pub(crate) fn set_config(&mut self, kind: i8, resource: &str, name: &str, value: &str) {
        let record = m::config_record::ConfigRecord {
            resource_type: kind,
            resource_name: Cow::Owned(resource.to_owned()),
            name: Cow::Owned(name.to_owned()),
            value: Some(Cow::Owned(value.to_owned())),
            ..Default::default()
        };
        self.publish_metadata(
            |image| image.apply(&record.into(), &mut metadata::MetadataChanges::default()),
            &[],
        );
    }
}

pub(crate) fn to_error_code(code: i16) -> ErrorCode {
    ErrorCode::from_code(code).expect("the error code should be known")
}
