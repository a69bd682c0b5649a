//! Group membership with the classic protocol: join, heartbeat and leave. An [`Assignor`] distributes the partitions;
//! processing them is up to the caller.
//!
//! Every Kafka version supports this protocol, and its members can share a group with KIP-848 members.

use super::assignor::{Assignment, Assignor, Subscription};
use crate::client::{Client, INITIAL_BACKOFF, OwnedConnectionPool, PoolId};
use crate::coordinator::CoordinatorKind;
use crate::error::Error;
use channel::Channel;
use protocol::consumer_protocol;
use protocol::messages::consumer_protocol_assignment::{
    ConsumerProtocolAssignment, TopicPartition,
};
use protocol::messages::consumer_protocol_subscription::{self, ConsumerProtocolSubscription};
use protocol::messages::heartbeat_request::HeartbeatRequest;
use protocol::messages::join_group_request::{JoinGroupRequest, JoinGroupRequestProtocol};
use protocol::messages::join_group_response::JoinGroupResponse;
use protocol::messages::leave_group_request::{LeaveGroupRequest, MemberIdentity};
use protocol::messages::sync_group_request::{SyncGroupRequest, SyncGroupRequestAssignment};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::{Duration, Instant};
use types::ErrorCode;

const PROTOCOL_TYPE: &str = "consumer";
/// The consumer protocol version used to encode subscriptions and assignments. Every client can read version 0.
const CONSUMER_PROTOCOL_VERSION: i16 = 0;
/// First consumer protocol version whose subscriptions have the owned partitions and their generation (KIP-792).
const OWNED_PARTITIONS_VERSION: i16 = 2;
/// First LeaveGroup version that takes a list of members (KIP-345).
const BATCH_LEAVE_MIN_VERSION: i16 = 3;
/// The shortest interval at which a group leader checks whether a subscribed topic has been created.
const MISSING_TOPIC_REFRESH_INTERVAL: Duration = Duration::from_secs(1);

/// Configuration of a group member.
#[derive(Clone, Debug)]
pub struct MembershipOptions {
    /// `group.id`.
    pub group: String,
    /// The subscribed topics.
    pub topics: Vec<String>,
    /// `group.instance.id`: a process that restarts with the same ID gets its assignment back immediately, without a
    /// rebalance (KIP-345).
    pub instance: Option<String>,
    /// `session.timeout.ms`.
    pub session_timeout: Duration,
    /// How long members may take to revoke their partitions in a rebalance (`max.poll.interval.ms`).
    pub rebalance_timeout: Duration,
}

/// Identifies a member in offset commits, so that the coordinator can reject commits from a member it has removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupMetadata {
    /// `group.id`.
    pub group: String,
    /// The member ID, or empty for a non-member.
    pub member: String,
    /// The group generation, or -1 for a non-member.
    pub generation: i32,
    /// `group.instance.id`.
    pub instance: Option<String>,
}

impl GroupMetadata {
    /// Creates metadata for committing offsets to a group that has no active members.
    #[must_use]
    pub fn without_members(group: impl Into<String>) -> GroupMetadata {
        GroupMetadata {
            group: group.into(),
            member: String::new(),
            generation: -1,
            instance: None,
        }
    }
}

/// A member of a group that uses the classic protocol.
pub struct Membership {
    client: Client,
    pool: OwnedConnectionPool,
    options: MembershipOptions,
    assignor: Box<dyn Assignor>,
    /// The cached node ID of the coordinator. Cleared when a request to it fails.
    coordinator: Option<i32>,
    member: String,
    /// Whether this member has sent a JoinGroup request. If so, the coordinator may have registered it even if no
    /// response has arrived.
    has_sent_join: bool,
    generation: i32,
    /// The partitions that a cooperative member keeps reading while it rejoins, by topic.
    claim: Option<BTreeMap<String, Vec<i32>>>,
    /// When the coordinator last showed that it has this member.
    confirmed_at: Instant,
    /// When the next heartbeat is due.
    next_heartbeat_at: Instant,
    last_heartbeat_at: Instant,
    _counted: MemberCountGuard,
    /// Set on the group leader: the partition count of each subscribed topic, and when the counts were last refreshed.
    subscribed_partition_counts: Option<(BTreeMap<String, i32>, Instant)>,
}

impl Membership {
    /// Creates a member with dedicated connections on `client`. Call [`Membership::join`] first.
    #[must_use]
    pub fn new(
        client: Client,
        options: MembershipOptions,
        assignor: Box<dyn Assignor>,
    ) -> Membership {
        let now = Instant::now();
        Membership {
            pool: client.new_pool(),
            _counted: MemberCountGuard::new(client.clone()),
            client,
            options,
            assignor,
            coordinator: None,
            member: String::new(),
            has_sent_join: false,
            generation: -1,
            claim: None,
            confirmed_at: now,
            next_heartbeat_at: now,
            last_heartbeat_at: now,
            subscribed_partition_counts: None,
        }
    }

    /// Returns the identity to use in this member's offset commits.
    #[must_use]
    pub fn metadata(&self) -> GroupMetadata {
        GroupMetadata {
            group: self.options.group.clone(),
            member: self.member.clone(),
            generation: self.generation,
            instance: self.options.instance.clone(),
        }
    }

    /// Returns when [`Membership::heartbeat`] must be called next.
    #[must_use]
    pub fn next_heartbeat_at(&self) -> Instant {
        self.client.heartbeat_scheduler().heartbeat_due_at(
            self.next_heartbeat_at,
            self.last_heartbeat_at,
            self.options.session_timeout,
        )
    }

    /// Sleeps until `wake` or until the next heartbeat is due, whichever comes first. Also returns early if another
    /// member on the same client sees a rebalance.
    pub async fn sleep_until_due(&self, wake: Instant) {
        let rebalance = self.client.heartbeat_scheduler().wait_for_rebalance();
        tokio::select! {
            biased;
            () = tokio::time::sleep_until(wake.min(self.next_heartbeat_at())) => {}
            () = rebalance => {}
        }
    }

    /// Clears the member ID, so that the next JoinGroup joins as a new member. For a static member, the coordinator
    /// then replaces the existing member that has the same instance ID.
    pub fn reset_member_id(&mut self) {
        self.member.clear();
    }

    /// Replaces the assignor that the next join uses. Call this when the user data in the member's subscription has
    /// changed.
    pub fn set_assignor(&mut self, assignor: Box<dyn Assignor>) {
        self.assignor = assignor;
    }

    /// Replaces the topics that the next join subscribes to.
    pub(crate) fn set_topics(&mut self, topics: Vec<String>) {
        self.options.topics = topics;
    }

    /// Sets the topic and number of each partition that the next join claims to own (KIP-429).
    pub(crate) fn claim_partitions(&mut self, owned: &BTreeSet<(String, i32)>) {
        let mut partitions: BTreeMap<String, Vec<i32>> = BTreeMap::new();
        for (topic, partition) in owned {
            partitions
                .entry(topic.clone())
                .or_default()
                .push(*partition);
        }

        self.claim = Some(partitions);
    }

    /// Returns whether the coordinator has not confirmed the membership for a whole session timeout.
    pub(crate) fn has_session_expired(&self) -> bool {
        self.confirmed_at.elapsed() >= self.options.session_timeout
    }

    /// Joins the group, retrying across rebalances, and returns this member's assignment.
    ///
    /// # Errors
    ///
    /// Fails if the coordinator rejects the member.
    pub async fn join(&mut self) -> Result<Assignment, Error> {
        let started = Instant::now();
        let assigned = loop {
            match self.try_join().await {
                Ok(assigned) => break assigned,
                Err(error) => self.handle_join_error(started, error).await?,
            }
        };

        self.confirmed_at = Instant::now();
        self.plan_heartbeat();
        Ok(assigned)
    }

    fn plan_heartbeat(&mut self) {
        self.last_heartbeat_at = Instant::now();
        self.next_heartbeat_at = self
            .client
            .heartbeat_scheduler()
            .schedule_next_heartbeat(self.last_heartbeat_at, self.options.session_timeout);
    }

    /// Sends a heartbeat. Returns `false` if the member must rejoin the group. The member can still commit offsets
    /// before it rejoins.
    ///
    /// # Errors
    ///
    /// Fails if the coordinator rejects the member.
    pub async fn heartbeat(&mut self) -> Result<bool, Error> {
        self.plan_heartbeat();
        // The coordinator of a classic group does not notice added partitions, so the group leader must start the
        // rebalance by rejoining.
        if self.has_partition_count_changed().await? {
            return Ok(false);
        }

        let Err(error) = self.try_heartbeat().await else {
            self.confirmed_at = Instant::now();
            return Ok(true);
        };

        match error.code() {
            Some(ErrorCode::RebalanceInProgress) => {
                self.confirmed_at = Instant::now();
                self.client.heartbeat_scheduler().notify_rebalance();
                Ok(false)
            }
            Some(ErrorCode::UnknownMemberId | ErrorCode::IllegalGeneration) => {
                self.member.clear();
                Ok(false)
            }
            // Such an error does not show that the member was removed, so it keeps its partitions.
            _ if error.is_retriable() => {
                tracing::debug!(%error, "heartbeat failed; retrying");
                self.coordinator = None;
                self.next_heartbeat_at = Instant::now() + INITIAL_BACKOFF;
                Ok(true)
            }
            _ => Err(error),
        }
    }

    /// Leaves the group, so that other members need not wait for the session timeout.
    ///
    /// # Errors
    ///
    /// Fails if the coordinator cannot be reached.
    pub async fn leave(mut self) -> Result<(), Error> {
        // A member without a member ID has not joined, so it does not need to send LeaveGroup. The exception is a
        // static member whose JoinGroup was canceled, because the coordinator knows it by its instance ID.
        let is_known_by_instance_id = self.has_sent_join && self.options.instance.is_some();
        if self.member.is_empty() && !is_known_by_instance_id {
            return Ok(());
        }

        let channel = self.coordinator_channel(PoolId::HEARTBEATS).await?;
        let version = channel.negotiate_version::<LeaveGroupRequest<'_>>(0..=i16::MAX)?;

        let mut request = LeaveGroupRequest {
            group_id: Cow::Borrowed(&self.options.group),
            ..LeaveGroupRequest::default()
        };
        if version >= BATCH_LEAVE_MIN_VERSION {
            request.members.push(MemberIdentity {
                member_id: Cow::Borrowed(&self.member),
                group_instance_id: self.group_instance_id(),
                ..MemberIdentity::default()
            });
        } else {
            request.member_id = Cow::Borrowed(&self.member);
        }

        let frame = channel.send(&request, version).await?;
        let response = frame.decode()?;
        let code = match response.members.first() {
            Some(member) => member.error_code,
            None => response.error_code,
        };

        match ErrorCode::from_code(code) {
            // The member's session has already expired, so it is no longer in the group.
            Some(ErrorCode::UnknownMemberId) => Ok(()),
            _ => Error::check_error_code(self.error_context("leave"), code, None),
        }
    }

    fn group_instance_id(&self) -> Option<Cow<'static, str>> {
        self.options.instance.clone().map(Cow::Owned)
    }

    fn error_context(&self, action: &str) -> String {
        format!("cannot {action} group {}", self.options.group)
    }

    /// Returns a connection to the coordinator.
    async fn coordinator_channel(&mut self, pool: PoolId) -> Result<Channel, Error> {
        // Take the coordinator out of the cache, and put it back only after connecting to it. If the connection fails,
        // the next call looks the coordinator up again.
        let node = match self.coordinator.take() {
            Some(node) => node,
            None => {
                self.client
                    .find_coordinator(CoordinatorKind::Group, &self.options.group)
                    .await?
            }
        };
        let channel = self.client.channel(pool, node).await?;
        self.coordinator = Some(node);
        Ok(channel)
    }

    /// Prepares for the next join attempt after a failure.
    ///
    /// # Errors
    ///
    /// Returns `error` if retrying cannot help.
    async fn handle_join_error(&mut self, started: Instant, error: Error) -> Result<(), Error> {
        self.coordinator = None;
        match error.code() {
            // Retry immediately: the error response carried the member ID (KIP-394), or another rebalance has started.
            Some(ErrorCode::MemberIdRequired | ErrorCode::RebalanceInProgress) => return Ok(()),
            Some(ErrorCode::UnknownMemberId | ErrorCode::IllegalGeneration) => {
                self.member.clear();

                // Others may have the claimed partitions by now, which the caller must learn at once.
                let has_claimed = self.claim.take().is_some_and(|claim| !claim.is_empty());
                return if has_claimed { Err(error) } else { Ok(()) };
            }
            _ => {}
        }

        if !error.is_retriable() || started.elapsed() > self.client.options().api_timeout {
            return Err(error);
        }

        tracing::debug!(%error, "rejoining the group");
        tokio::time::sleep(INITIAL_BACKOFF).await;
        Ok(())
    }

    /// Encodes the member's topics for JoinGroup. A member with a claim also sends its partitions and generation.
    fn encode_subscription(&self) -> Result<Vec<u8>, Error> {
        let topics = self.options.topics.iter();
        let user_data = self.assignor.user_data();

        let mut version = CONSUMER_PROTOCOL_VERSION;
        let mut subscription = ConsumerProtocolSubscription {
            topics: topics.map(|topic| Cow::Borrowed(topic.as_str())).collect(),
            user_data: (!user_data.is_empty()).then_some(Cow::Owned(user_data)),
            ..ConsumerProtocolSubscription::default()
        };

        if let Some(claim) = &self.claim {
            version = OWNED_PARTITIONS_VERSION;
            subscription.generation_id = self.generation;

            // Before KIP-792, the cooperative assignor of Java's group leader looks for the generation here.
            subscription.user_data = Some(Cow::Owned(self.generation.to_be_bytes().to_vec()));

            for (topic, partitions) in claim {
                subscription.owned_partitions.push(
                    consumer_protocol_subscription::TopicPartition {
                        topic: Cow::Borrowed(topic),
                        partitions: partitions.clone(),
                    },
                );
            }
        }

        consumer_protocol::subscription_bytes(&subscription, version)
            .map_err(|error| Error::Invalid(format!("{}: {error}", self.error_context("join"))))
    }

    fn join_request(&self) -> Result<JoinGroupRequest<'static>, Error> {
        let metadata = self.encode_subscription()?;
        let millis = |duration: Duration| i32::try_from(duration.as_millis()).unwrap_or(i32::MAX);

        Ok(JoinGroupRequest {
            group_id: Cow::Owned(self.options.group.clone()),
            session_timeout_ms: millis(self.options.session_timeout),
            rebalance_timeout_ms: millis(self.options.rebalance_timeout),
            member_id: Cow::Owned(self.member.clone()),
            group_instance_id: self.group_instance_id(),
            protocol_type: Cow::Borrowed(PROTOCOL_TYPE),
            protocols: vec![JoinGroupRequestProtocol {
                name: Cow::Borrowed(self.assignor.name()),
                metadata: Cow::Owned(metadata),
                ..JoinGroupRequestProtocol::default()
            }],
            ..JoinGroupRequest::default()
        })
    }

    /// Takes part in one rebalance: sends JoinGroup, assigns the partitions if elected leader, and sends SyncGroup.
    async fn try_join(&mut self) -> Result<Assignment, Error> {
        // Send JoinGroup on this member's dedicated connection. The response arrives only when the rebalance completes,
        // so it would delay other requests on a shared connection.
        let channel = self.coordinator_channel(*self.pool).await?;
        let request = self.join_request()?;
        self.has_sent_join = true;

        let version = channel.negotiate_version::<JoinGroupRequest<'_>>(1..=i16::MAX)?;
        // The coordinator responds only after all other members have joined.
        let timeout =
            self.client.options().channel.request_timeout + self.options.rebalance_timeout;
        let frame = channel
            .send_with_timeout(&request, version, timeout)
            .await?;
        let response = frame.decode()?;

        // An error response can carry the member ID too (KIP-394).
        if !response.member_id.is_empty() {
            self.member = response.member_id.to_string();
        }
        Error::check_error_code(self.error_context("join"), response.error_code, None)?;
        self.generation = response.generation_id;

        let assignments = if response.leader == self.member {
            self.perform_assignment(&response).await?
        } else {
            self.subscribed_partition_counts = None;
            Vec::new()
        };
        self.sync_group(&channel, assignments).await
    }

    async fn sync_group(
        &self,
        channel: &Channel,
        assignments: Vec<SyncGroupRequestAssignment<'_>>,
    ) -> Result<Assignment, Error> {
        let request = SyncGroupRequest {
            group_id: Cow::Borrowed(&self.options.group),
            generation_id: self.generation,
            member_id: Cow::Borrowed(&self.member),
            group_instance_id: self.group_instance_id(),
            protocol_type: Some(Cow::Borrowed(PROTOCOL_TYPE)),
            protocol_name: Some(Cow::Borrowed(self.assignor.name())),
            assignments,
            ..SyncGroupRequest::default()
        };

        let version = channel.negotiate_version::<SyncGroupRequest<'_>>(0..=i16::MAX)?;
        // A follower gets its response only after the group leader has sent the assignments.
        let timeout =
            self.client.options().channel.request_timeout + self.options.rebalance_timeout;
        let frame = channel
            .send_with_timeout(&request, version, timeout)
            .await?;
        let response = frame.decode()?;
        Error::check_error_code(self.error_context("join"), response.error_code, None)?;

        self.decode_assignment(&response.assignment)
    }

    fn decode_assignment(&self, bytes: &[u8]) -> Result<Assignment, Error> {
        if bytes.is_empty() {
            return Ok(Assignment::default());
        }

        let assigned = consumer_protocol::assignment(bytes).map_err(|error| {
            Error::malformed(
                self.error_context("join"),
                format!("failed to decode the group leader's assignment: {error}"),
            )
        })?;

        let partitions = assigned
            .assigned_partitions
            .into_iter()
            .map(|topic| (topic.topic.into_owned(), topic.partitions));
        let user_data = assigned.user_data.map(Cow::into_owned).unwrap_or_default();
        Ok(Assignment {
            partitions: partitions.collect(),
            user_data,
        })
    }

    /// Runs the assignor over the partitions of all subscribed topics. Called on the group leader.
    async fn perform_assignment(
        &mut self,
        response: &JoinGroupResponse<'_>,
    ) -> Result<Vec<SyncGroupRequestAssignment<'static>>, Error> {
        let members = self.decode_subscriptions(response)?;
        let topics: BTreeSet<String> = members
            .values()
            .flat_map(|member| &member.topics)
            .cloned()
            .collect();
        let counts = self.count_partitions(topics).await?;

        // The coordinator tells a restarted static leader to skip the assignment (KIP-814). The leader then keeps the
        // current assignment, but still records the partition counts so that it notices new partitions.
        let assignments = if response.skip_assignment {
            BTreeMap::new()
        } else {
            self.assignor.assign(&members, &counts)
        };
        self.subscribed_partition_counts = Some((counts, Instant::now()));

        let mut encoded = Vec::new();
        for (member, assignment) in assignments {
            encoded.push(encode_member_assignment(member, assignment)?);
        }
        Ok(encoded)
    }

    /// Decodes the subscriptions of all members.
    fn decode_subscriptions(
        &self,
        response: &JoinGroupResponse<'_>,
    ) -> Result<BTreeMap<String, Subscription>, Error> {
        let mut members = BTreeMap::new();

        for member in &response.members {
            let subscription =
                consumer_protocol::subscription(&member.metadata).map_err(|error| {
                    let id = &member.member_id;
                    Error::malformed(
                        self.error_context("join"),
                        format!("failed to decode the subscription of member {id}: {error}"),
                    )
                })?;

            members.insert(member.member_id.to_string(), to_subscription(subscription));
        }

        Ok(members)
    }

    /// Returns the partition count of each topic, with 0 for a topic that does not exist.
    async fn count_partitions(
        &self,
        topics: impl IntoIterator<Item = String>,
    ) -> Result<BTreeMap<String, i32>, Error> {
        let mut counts = BTreeMap::new();
        for topic in topics {
            let count = match self.client.refresh_topic(&topic, false).await {
                Ok(metadata) => i32::try_from(metadata.partitions.len()).unwrap_or(i32::MAX),
                Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => 0,
                Err(error) => return Err(error),
            };
            counts.insert(topic, count);
        }
        Ok(counts)
    }

    async fn try_heartbeat(&mut self) -> Result<(), Error> {
        let channel = self.coordinator_channel(PoolId::HEARTBEATS).await?;
        let request = HeartbeatRequest {
            group_id: Cow::Borrowed(&self.options.group),
            generation_id: self.generation,
            member_id: Cow::Borrowed(&self.member),
            group_instance_id: self.group_instance_id(),
            ..HeartbeatRequest::default()
        };

        let frame = self.client.send(&channel, &request).await?;
        Error::check_error_code(
            self.error_context("send a heartbeat to"),
            frame.decode()?.error_code,
            None,
        )
    }

    /// Returns whether a topic's partition count has changed since the assignment. Only the group leader checks.
    async fn has_partition_count_changed(&mut self) -> Result<bool, Error> {
        let Some((counts, refreshed_at)) = &self.subscribed_partition_counts else {
            return Ok(false);
        };

        let lacks_topic = counts.values().any(|count| *count == 0);
        let interval = if lacks_topic {
            MISSING_TOPIC_REFRESH_INTERVAL
        } else {
            self.client
                .heartbeat_scheduler()
                .metadata_refresh_interval()
        };
        if refreshed_at.elapsed() < interval {
            return Ok(false);
        }

        let current_counts = self.count_partitions(counts.keys().cloned()).await?;
        let has_changed = current_counts != *counts;
        self.subscribed_partition_counts = Some((current_counts, Instant::now()));
        Ok(has_changed)
    }
}

/// Includes one group member in the client's member count until this guard is dropped.
struct MemberCountGuard(Client);

impl MemberCountGuard {
    fn new(client: Client) -> MemberCountGuard {
        client.heartbeat_scheduler().add_member();
        MemberCountGuard(client)
    }
}

impl Drop for MemberCountGuard {
    fn drop(&mut self) {
        self.0.heartbeat_scheduler().remove_member();
    }
}

fn to_subscription(decoded: ConsumerProtocolSubscription<'_>) -> Subscription {
    let mut owned = Vec::new();
    for topic in decoded.owned_partitions {
        for partition in topic.partitions {
            owned.push((topic.topic.to_string(), partition));
        }
    }

    Subscription {
        topics: decoded.topics.into_iter().map(Cow::into_owned).collect(),
        user_data: decoded.user_data.map(Cow::into_owned).unwrap_or_default(),
        owned,
        generation: decoded.generation_id,
    }
}

/// Encodes a member's assignment for SyncGroup.
fn encode_member_assignment(
    member: String,
    assignment: Assignment,
) -> Result<SyncGroupRequestAssignment<'static>, Error> {
    let mut message = ConsumerProtocolAssignment {
        assigned_partitions: Vec::new(),
        user_data: None,
    };
    for (topic, partitions) in assignment.partitions {
        message.assigned_partitions.push(TopicPartition {
            topic: Cow::Owned(topic),
            partitions,
        });
    }
    if !assignment.user_data.is_empty() {
        message.user_data = Some(Cow::Owned(assignment.user_data));
    }

    let encoded = consumer_protocol::assignment_bytes(&message, CONSUMER_PROTOCOL_VERSION);
    let bytes = encoded.map_err(|error| {
        Error::Invalid(format!(
            "failed to encode the assignment of member {member}: {error}"
        ))
    })?;

    Ok(SyncGroupRequestAssignment {
        member_id: Cow::Owned(member),
        assignment: Cow::Owned(bytes),
        ..SyncGroupRequestAssignment::default()
    })
}
