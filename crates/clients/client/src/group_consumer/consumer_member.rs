//! A member of a group with the consumer protocol (KIP-848).
//!
//! Every heartbeat has the whole subscription and all owned partitions, so a lost request or response needs no special
//! treatment. The coordinator learns that a partition is free when a heartbeat no longer lists it.

use super::handoff::{Handoff, Partitions, SharedHandoff, wait_until};
use super::options::GroupConsumerOptions;
use crate::client::{Client, PoolId, backoff_after};
use crate::consumer::GroupMetadata;
use crate::coordinator::CoordinatorKind;
use crate::error::Error;
use protocol::messages::consumer_group_heartbeat_request::{
    ConsumerGroupHeartbeatRequest, TopicPartitions,
};
use protocol::messages::consumer_group_heartbeat_response::Assignment;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use tokio::time::{Duration, Instant};
use types::{ErrorCode, SeededRng, Uuid};

/// First version with patterns, and with member IDs that the client chooses (KIP-1082).
const HEARTBEAT_MIN_VERSION: i16 = 1;

const JOIN_EPOCH: i32 = 0;
const LEAVE_EPOCH: i32 = -1;
/// The epoch with which a static member leaves but keeps its partitions.
const STATIC_LEAVE_EPOCH: i32 = -2;

/// The parts of a response that the member needs.
struct Heartbeat {
    epoch: i32,
    interval: Duration,
    assignment: Option<Assignment>,
}

pub(super) struct ConsumerMember {
    client: Client,
    options: Arc<GroupConsumerOptions>,
    id: String,
    epoch: i32,
    coordinator: Option<i32>,
    /// The ID of each topic in which the member has had partitions.
    topic_ids: BTreeMap<String, Uuid>,
    /// The last assignment that was handed to the application.
    assigned: Option<Partitions>,
}

impl ConsumerMember {
    pub(super) fn new(client: Client, options: Arc<GroupConsumerOptions>) -> ConsumerMember {
        let seed = match options.member_id_seed {
            // The pool number gives each membership of the consumer another ID.
            Some(seed) => seed ^ (u64::from(client.new_pool().number()) << 32),
            // A member ID only needs to be unique, and the operating system seeds `RandomState`.
            None => RandomState::new().hash_one(()),
        };

        ConsumerMember {
            client,
            options,
            id: Uuid::random(&mut SeededRng::new(seed)).to_string(),
            epoch: JOIN_EPOCH,
            coordinator: None,
            topic_ids: BTreeMap::new(),
            assigned: None,
        }
    }

    /// Returns whether `error` shows that the member cannot use this protocol, but may be able to use the classic one.
    pub(super) fn is_refused(&self, error: &Error) -> bool {
        // GROUP_ID_NOT_FOUND is the answer of a classic group that cannot be converted.
        let is_refusal = matches!(
            error.code(),
            Some(ErrorCode::UnsupportedVersion | ErrorCode::GroupIdNotFound)
        );

        self.epoch == JOIN_EPOCH && (is_refusal || error.is_unsupported())
    }

    /// Takes part in the group until the coordinator removes the member.
    pub(super) async fn run(&mut self, handoff: &SharedHandoff) -> Result<(), Error> {
        loop {
            let owned = handoff.borrow().owned();

            let Some(heartbeat) = self.heartbeat(&owned).await? else {
                return Ok(());
            };
            let next_heartbeat_at = Instant::now() + heartbeat.interval;

            self.epoch = heartbeat.epoch;
            handoff.send_modify(|handoff| handoff.member = self.metadata());

            if let Some(assignment) = &heartbeat.assignment {
                self.hand_over(assignment, handoff).await?;
            }

            // Another member may be waiting for a partition, so report its release at once.
            let is_reportable =
                |handoff: &Handoff| handoff.is_released() && handoff.owned() != owned;
            let _ = tokio::time::timeout_at(next_heartbeat_at, wait_until(handoff, is_reportable))
                .await;
        }
    }

    fn metadata(&self) -> GroupMetadata {
        GroupMetadata {
            group: self.options.group.clone(),
            member: self.id.clone(),
            generation: self.epoch,
            instance: self.options.instance.clone(),
        }
    }

    /// Passes an assignment to the application. A topic whose name is not known yet follows with a later heartbeat.
    async fn hand_over(
        &mut self,
        assignment: &Assignment,
        handoff: &SharedHandoff,
    ) -> Result<(), Error> {
        let is_known = |id| self.topic_ids.values().any(|known_id| *known_id == id);
        let knows_all_topics = assignment
            .topic_partitions
            .iter()
            .all(|topic| is_known(topic.topic_id));
        if !knows_all_topics {
            self.learn_topic_ids(assignment).await?;
        }

        let mut assigned = Partitions::new();
        for (name, id) in &self.topic_ids {
            let topics = assignment
                .topic_partitions
                .iter()
                .filter(|topic| topic.topic_id == *id);

            for partition in topics.flat_map(|topic| &topic.partitions) {
                assigned.insert((name.clone(), *partition));
            }
        }

        if self.assigned.as_ref() != Some(&assigned) {
            self.assigned = Some(assigned.clone());
            handoff.send_modify(|handoff| handoff.assign(assigned));
        }
        Ok(())
    }

    async fn learn_topic_ids(&mut self, assignment: &Assignment) -> Result<(), Error> {
        let metadata = if self.options.pattern.is_some() {
            self.client.refresh_all().await?
        } else {
            let names = Vec::from_iter(self.options.topics.iter().map(String::as_str));
            self.client.refresh_topics(&names).await?
        };

        for topic in &assignment.topic_partitions {
            if let Some(name) = metadata.topic_name(topic.topic_id) {
                self.topic_ids.insert(name.to_owned(), topic.topic_id);
            }
        }
        Ok(())
    }

    /// Sends a heartbeat. Returns `None` if the coordinator has removed the member, or is silent for long enough to.
    async fn heartbeat(&mut self, owned: &Partitions) -> Result<Option<Heartbeat>, Error> {
        if self.epoch == JOIN_EPOCH {
            let timeout = self.client.options().api_timeout;
            return self.send_with_retries(owned, timeout).await.map(Some);
        }

        let session_timeout = self.options.session_timeout;
        let request = self.send_with_retries(owned, Duration::MAX);

        match tokio::time::timeout(session_timeout, request).await {
            Ok(Ok(heartbeat)) => Ok(Some(heartbeat)),
            Ok(Err(error)) if !is_removal(&error) => Err(error),
            Ok(Err(_)) | Err(_) => Ok(None),
        }
    }

    async fn send_with_retries(
        &mut self,
        owned: &Partitions,
        timeout: Duration,
    ) -> Result<Heartbeat, Error> {
        let started_at = Instant::now();

        loop {
            let error = match self.send(self.epoch, owned).await {
                Ok(heartbeat) => return Ok(heartbeat),
                Err(error) => error,
            };
            if !error.is_retriable() || started_at.elapsed() > timeout {
                return Err(error);
            }

            tracing::debug!(%error, "heartbeat failed; retrying");
            tokio::time::sleep(backoff_after(started_at.elapsed())).await;
        }
    }

    /// Sends one heartbeat that reports `owned` at `epoch`, after looking up the coordinator if necessary.
    async fn send(&mut self, epoch: i32, owned: &Partitions) -> Result<Heartbeat, Error> {
        let group = &self.options.group;

        // The coordinator is remembered only once it has answered.
        let coordinator = match self.coordinator.take() {
            Some(coordinator) => coordinator,
            None => {
                self.client
                    .find_coordinator(CoordinatorKind::Group, group)
                    .await?
            }
        };
        let channel = self.client.channel(PoolId::HEARTBEATS, coordinator).await?;
        let version = channel.negotiate_version::<ConsumerGroupHeartbeatRequest<'_>>(
            HEARTBEAT_MIN_VERSION..=i16::MAX,
        )?;

        let frame = channel.send(&self.request(epoch, owned), version).await?;
        let response = frame.decode()?;

        let context = format!("cannot take part in group {group}");
        Error::check_error_code(
            context,
            response.error_code,
            response.error_message.as_deref(),
        )?;

        let heartbeat = Heartbeat {
            epoch: response.member_epoch,
            interval: Duration::from_millis(response.heartbeat_interval_ms.unsigned_abs().into()),
            assignment: response.assignment,
        };

        self.coordinator = Some(coordinator);
        Ok(heartbeat)
    }

    /// Builds a heartbeat with all fields set. Every topic of `owned` must have a known ID.
    fn request(&self, epoch: i32, owned: &Partitions) -> ConsumerGroupHeartbeatRequest<'_> {
        let options = &*self.options;

        let mut by_topic: BTreeMap<Uuid, Vec<i32>> = BTreeMap::new();
        for (topic, partition) in owned {
            by_topic
                .entry(self.topic_ids[topic])
                .or_default()
                .push(*partition);
        }
        let to_topic = |(topic_id, partitions)| TopicPartitions {
            topic_id,
            partitions,
            ..TopicPartitions::default()
        };

        ConsumerGroupHeartbeatRequest {
            group_id: Cow::Borrowed(&options.group),
            member_id: Cow::Borrowed(&self.id),
            member_epoch: epoch,
            instance_id: options.instance.as_deref().map(Cow::Borrowed),
            rack_id: options.consumer.rack.as_deref().map(Cow::Borrowed),
            rebalance_timeout_ms: i32::try_from(options.max_poll_interval.as_millis())
                .unwrap_or(i32::MAX),
            subscribed_topic_names: Some(
                options
                    .topics
                    .iter()
                    .map(|topic| Cow::Borrowed(&**topic))
                    .collect(),
            ),
            // Null would keep the pattern of a static member's predecessor.
            subscribed_topic_regex: Some(Cow::Borrowed(
                options.pattern.as_deref().unwrap_or_default(),
            )),
            topic_partitions: Some(by_topic.into_iter().map(to_topic).collect()),
            ..ConsumerGroupHeartbeatRequest::default()
        }
    }

    /// Leaves the group. A static member keeps its partitions until its session ends, so that it can return.
    pub(super) async fn leave(mut self) -> Result<(), Error> {
        let epoch = if self.options.instance.is_some() {
            STATIC_LEAVE_EPOCH
        } else {
            LEAVE_EPOCH
        };

        match self.send(epoch, &Partitions::new()).await {
            Err(error) if !is_removal(&error) && !self.is_refused(&error) => Err(error),
            _ => Ok(()),
        }
    }
}

/// Returns whether an error says that the group does not have this member, or not in its epoch.
fn is_removal(error: &Error) -> bool {
    matches!(
        error.code(),
        Some(
            ErrorCode::UnknownMemberId | ErrorCode::FencedMemberEpoch | ErrorCode::GroupIdNotFound
        )
    )
}
