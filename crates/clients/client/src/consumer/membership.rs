//! A place in a group of the classic protocol: joining, heartbeats, leaving. Which work its members do is the matter of
//! an [`Assignor`], and how they do it is their own.
//!
//! Every Kafka has this protocol, and it can share a group with members of KIP-848.

use super::assignor::{Assignment, Assignor, Subscription};
use crate::client::members::Counted;
use crate::client::{BACKOFF, Client, Lane, OwnLane};
use crate::coordinator::Coordinated;
use crate::error::Error;
use group_coordinator::embedded;
use network::Channel;
use protocol::messages::consumer_protocol_assignment::{ConsumerProtocolAssignment, TopicPartition};
use protocol::messages::consumer_protocol_subscription::ConsumerProtocolSubscription;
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
/// The version of subscriptions and assignments that every client reads.
const EMBEDDED_VERSION: i16 = 0;
/// From this version on LeaveGroup names several members (KIP-345).
const LEAVE_MEMBERS_FROM: i16 = 3;

/// How a member takes part.
#[derive(Clone, Debug)]
pub struct MembershipOptions {
    /// `group.id`.
    pub group: String,
    /// The topics that it reads.
    pub topics: Vec<String>,
    /// `group.instance.id`: a process that begins again with the same one takes its own place again at once, without
    /// a rebalance (KIP-345).
    pub instance: Option<String>,
    /// `session.timeout.ms`.
    pub session_timeout: Duration,
    /// How long other members may take to give up their partitions (`max.poll.interval.ms`).
    pub rebalance_timeout: Duration,
}

/// A member as its commits name it, so that a group refuses those of one that it has given up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupMetadata {
    /// `group.id`.
    pub group: String,
    /// Its id; empty for one that is no member.
    pub member: String,
    /// The generation that it belongs to, -1 for one that is no member.
    pub generation: i32,
    /// `group.instance.id`.
    pub instance: Option<String>,
}

impl GroupMetadata {
    /// For commits to a group that has no members of its own.
    #[must_use]
    pub fn without_members(group: impl Into<String>) -> GroupMetadata {
        GroupMetadata { group: group.into(), member: String::new(), generation: -1, instance: None }
    }
}

/// A place in a group.
pub struct Membership {
    client: Client,
    lane: OwnLane,
    options: MembershipOptions,
    assignor: Box<dyn Assignor>,
    /// The coordinator's node, as long as it answers.
    coordinator: Option<i32>,
    member: String,
    /// Whether the group may know of it.
    has_asked: bool,
    generation: i32,
    /// When the next heartbeat is planned, and when the last one was sent.
    heartbeat_at: Instant,
    last_heartbeat: Instant,
    _counted: Counted,
    /// As the leader: the partitions of all topics of the group, and when they were last looked up.
    led: Option<(BTreeMap<String, i32>, Instant)>,
}

impl Membership {
    /// Over this client, with connections of its own. It begins with [`Membership::join`].
    #[must_use]
    pub fn new(client: Client, options: MembershipOptions, assignor: Box<dyn Assignor>) -> Membership {
        let now = Instant::now();
        Membership {
            lane: client.new_lane(),
            _counted: Counted::new(client.clone()),
            client,
            options,
            assignor,
            coordinator: None,
            member: String::new(),
            has_asked: false,
            generation: -1,
            heartbeat_at: now,
            last_heartbeat: now,
            led: None,
        }
    }

    /// The member as its commits name it.
    #[must_use]
    pub fn metadata(&self) -> GroupMetadata {
        GroupMetadata {
            group: self.options.group.clone(),
            member: self.member.clone(),
            generation: self.generation,
            instance: self.options.instance.clone(),
        }
    }

    /// When [`Membership::heartbeat`] is to be called next.
    #[must_use]
    pub fn heartbeat_at(&self) -> Instant {
        self.client.members().due(self.heartbeat_at, self.last_heartbeat, self.options.session_timeout)
    }

    /// Returns at `wake`, or when a heartbeat may be due before it.
    pub async fn rest_until(&self, wake: Instant) {
        let rebalance = self.client.members().rebalance();
        tokio::select! {
            biased;
            () = tokio::time::sleep_until(wake.min(self.heartbeat_at())) => {}
            () = rebalance => {}
        }
    }

    /// Makes the next join that of a new member. A static one then replaces the member that has its instance id.
    pub fn forget_id(&mut self) {
        self.member.clear();
    }

    /// Another assignor for the next time that it joins, where the words for the leader have changed.
    pub fn set_assignor(&mut self, assignor: Box<dyn Assignor>) {
        self.assignor = assignor;
    }

    /// Joins, however many rebalances that takes, and gives what the member is to do.
    ///
    /// # Errors
    /// When the group refuses it.
    pub async fn join(&mut self) -> Result<Assignment, Error> {
        let begun = Instant::now();
        let assigned = loop {
            match self.try_join().await {
                Ok(assigned) => break assigned,
                Err(error) => self.after_refusal(begun, error).await?,
            }
        };
        self.plan_heartbeat();
        Ok(assigned)
    }

    fn plan_heartbeat(&mut self) {
        self.last_heartbeat = Instant::now();
        self.heartbeat_at = self.client.members().plan(self.last_heartbeat, self.options.session_timeout);
    }

    /// Tells the coordinator that it lives; false when it has to join again. A commit still counts before it does.
    ///
    /// # Errors
    /// When the group refuses it.
    pub async fn heartbeat(&mut self) -> Result<bool, Error> {
        self.plan_heartbeat();
        if self.has_grown().await? {
            return Ok(false);
        }
        match self.try_heartbeat().await {
            Ok(()) => Ok(true),
            Err(error) => match error.code() {
                Some(ErrorCode::RebalanceInProgress) => {
                    self.client.members().tell_of_rebalance();
                    Ok(false)
                }
                Some(ErrorCode::UnknownMemberId | ErrorCode::IllegalGeneration) => {
                    self.member.clear();
                    Ok(false)
                }
                _ if error.is_retriable() => {
                    tracing::debug!(%error, "heartbeat failed; retrying");
                    self.coordinator = None;
                    self.heartbeat_at = Instant::now() + BACKOFF;
                    Ok(true)
                }
                _ => Err(error),
            },
        }
    }

    /// Leaves the group, so that others need not wait for the end of its session.
    ///
    /// # Errors
    /// When the coordinator cannot be reached.
    pub async fn leave(mut self) -> Result<(), Error> {
        // An instance whose JoinGroup was given up is known by its name.
        if self.member.is_empty() && !(self.has_asked && self.options.instance.is_some()) {
            return Ok(());
        }
        let channel = self.coordinator(Lane::HEARTBEATS).await?;
        let version = channel.negotiate::<LeaveGroupRequest<'_>>(0..=i16::MAX)?;
        let mut request =
            LeaveGroupRequest { group_id: Cow::Borrowed(&self.options.group), ..LeaveGroupRequest::default() };
        if version >= LEAVE_MEMBERS_FROM {
            request.members.push(MemberIdentity {
                member_id: Cow::Borrowed(&self.member),
                group_instance_id: self.instance(),
                ..MemberIdentity::default()
            });
        } else {
            request.member_id = Cow::Borrowed(&self.member);
        }
        let frame = channel.send(&request, version).await?;
        let response = frame.decode()?;
        let code = response.members.first().map_or(response.error_code, |member| member.error_code);
        match ErrorCode::from_code(code) {
            // Its session has ended before.
            Some(ErrorCode::UnknownMemberId) => Ok(()),
            _ => Error::check(self.what("leave"), code, None),
        }
    }

    fn instance(&self) -> Option<Cow<'static, str>> {
        self.options.instance.clone().map(Cow::Owned)
    }

    fn what(&self, what: &str) -> String {
        format!("cannot {what} group {}", self.options.group)
    }

    /// A connection to the coordinator.
    async fn coordinator(&mut self, lane: Lane) -> Result<Channel, Error> {
        // Kept only if it can be reached.
        let node = match self.coordinator.take() {
            Some(node) => node,
            None => self.client.coordinator(Coordinated::Group, &self.options.group).await?,
        };
        let channel = self.client.channel(lane, node).await?;
        self.coordinator = Some(node);
        Ok(channel)
    }

    /// Makes ready for the next attempt to join.
    ///
    /// # Errors
    /// `error` itself when there is no use in one.
    async fn after_refusal(&mut self, begun: Instant, error: Error) -> Result<(), Error> {
        self.coordinator = None;
        match error.code() {
            // Its id comes with the refusal (KIP-394), and another rebalance begins at once.
            Some(ErrorCode::MemberIdRequired | ErrorCode::RebalanceInProgress) => return Ok(()),
            Some(ErrorCode::UnknownMemberId | ErrorCode::IllegalGeneration) => {
                self.member.clear();
                return Ok(());
            }
            _ => {}
        }
        if !error.is_retriable() || begun.elapsed() > self.client.options().api_timeout {
            return Err(error);
        }
        tracing::debug!(%error, "the group is being rejoined");
        tokio::time::sleep(BACKOFF).await;
        Ok(())
    }

    fn join_request(&self) -> Result<JoinGroupRequest<'static>, Error> {
        let topics = self.options.topics.iter().map(|topic| Cow::Borrowed(topic.as_str())).collect();
        let user_data = Some(self.assignor.user_data()).filter(|bytes| !bytes.is_empty()).map(Cow::Owned);
        let subscription =
            ConsumerProtocolSubscription { topics, user_data, ..ConsumerProtocolSubscription::default() };
        let metadata = embedded::subscription_bytes(&subscription, EMBEDDED_VERSION)
            .map_err(|error| Error::Invalid(format!("{}: {error}", self.what("join"))))?;
        let millis = |duration: Duration| i32::try_from(duration.as_millis()).unwrap_or(i32::MAX);
        Ok(JoinGroupRequest {
            group_id: Cow::Owned(self.options.group.clone()),
            session_timeout_ms: millis(self.options.session_timeout),
            rebalance_timeout_ms: millis(self.options.rebalance_timeout),
            member_id: Cow::Owned(self.member.clone()),
            group_instance_id: self.instance(),
            protocol_type: Cow::Borrowed(PROTOCOL_TYPE),
            protocols: vec![JoinGroupRequestProtocol {
                name: Cow::Borrowed(self.assignor.name()),
                metadata: Cow::Owned(metadata),
                ..JoinGroupRequestProtocol::default()
            }],
            ..JoinGroupRequest::default()
        })
    }

    async fn try_join(&mut self) -> Result<Assignment, Error> {
        // A JoinGroup that waits must not stand before anything else.
        let channel = self.coordinator(*self.lane).await?;
        let request = self.join_request()?;
        self.has_asked = true;
        let version = channel.negotiate::<JoinGroupRequest<'_>>(1..=i16::MAX)?;
        // The answer waits for all other members.
        let patience = self.client.options().channel.request_timeout + self.options.rebalance_timeout;
        let frame = channel.send_within(&request, version, patience).await?;
        let response = frame.decode()?;
        if !response.member_id.is_empty() {
            self.member = response.member_id.to_string();
        }
        Error::check(self.what("join"), response.error_code, None)?;
        self.generation = response.generation_id;
        let assignments = match response.leader == self.member {
            true => self.lead(&response).await?,
            false => {
                self.led = None;
                Vec::new()
            }
        };
        self.sync(&channel, assignments).await
    }

    async fn sync(
        &self,
        channel: &Channel,
        assignments: Vec<SyncGroupRequestAssignment<'_>>,
    ) -> Result<Assignment, Error> {
        let request = SyncGroupRequest {
            group_id: Cow::Borrowed(&self.options.group),
            generation_id: self.generation,
            member_id: Cow::Borrowed(&self.member),
            group_instance_id: self.instance(),
            protocol_type: Some(Cow::Borrowed(PROTOCOL_TYPE)),
            protocol_name: Some(Cow::Borrowed(self.assignor.name())),
            assignments,
            ..SyncGroupRequest::default()
        };
        let version = channel.negotiate::<SyncGroupRequest<'_>>(0..=i16::MAX)?;
        let patience = self.client.options().channel.request_timeout + self.options.rebalance_timeout;
        let frame = channel.send_within(&request, version, patience).await?;
        let response = frame.decode()?;
        Error::check(self.what("join"), response.error_code, None)?;
        if response.assignment.is_empty() {
            return Ok(Assignment::default());
        }
        let assigned = embedded::assignment(&response.assignment).map_err(|error| {
            Error::Invalid(format!("{}: the group leader's assignment is damaged: {error}", self.what("join")))
        })?;
        let partitions = assigned.assigned_partitions.into_iter().map(|of| (of.topic.into_owned(), of.partitions));
        let user_data = assigned.user_data.map(Cow::into_owned).unwrap_or_default();
        Ok(Assignment { partitions: partitions.collect(), user_data })
    }

    /// As the group's leader: has the assignor share the partitions of all topics out.
    async fn lead(
        &mut self,
        response: &JoinGroupResponse<'_>,
    ) -> Result<Vec<SyncGroupRequestAssignment<'static>>, Error> {
        let members = self.subscriptions(response)?;
        let topics: BTreeSet<String> = members.values().flat_map(|member| &member.topics).cloned().collect();
        let counts = self.count_partitions(topics).await?;
        // A leader that was restarted leaves things as they are, and looks out for new partitions again (KIP-814).
        let shares = match response.skip_assignment {
            true => BTreeMap::new(),
            false => self.assignor.assign(&members, &counts),
        };
        self.led = Some((counts, Instant::now()));
        shares.into_iter().map(assignment).collect()
    }

    /// The words of all members for the leader.
    fn subscriptions(&self, response: &JoinGroupResponse<'_>) -> Result<BTreeMap<String, Subscription>, Error> {
        let mut members = BTreeMap::new();
        for member in &response.members {
            let subscription = embedded::subscription(&member.metadata).map_err(|error| {
                let id = &member.member_id;
                Error::Invalid(format!("{}: the subscription of {id} is damaged: {error}", self.what("join")))
            })?;
            let topics = subscription.topics.into_iter().map(Cow::into_owned).collect();
            let user_data = subscription.user_data.map(Cow::into_owned).unwrap_or_default();
            members.insert(member.member_id.to_string(), Subscription { topics, user_data });
        }
        Ok(members)
    }

    /// How many partitions these topics have; one that does not exist has none.
    async fn count_partitions(&self, topics: impl IntoIterator<Item = String>) -> Result<BTreeMap<String, i32>, Error> {
        let mut counts = BTreeMap::new();
        for topic in topics {
            let count = match self.client.refresh_topic(&topic, false).await {
                Ok(found) => i32::try_from(found.partitions.len()).unwrap_or(i32::MAX),
                Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => 0,
                Err(error) => return Err(error),
            };
            counts.insert(topic, count);
        }
        Ok(counts)
    }

    async fn try_heartbeat(&mut self) -> Result<(), Error> {
        let channel = self.coordinator(Lane::HEARTBEATS).await?;
        let request = HeartbeatRequest {
            group_id: Cow::Borrowed(&self.options.group),
            generation_id: self.generation,
            member_id: Cow::Borrowed(&self.member),
            group_instance_id: self.instance(),
            ..HeartbeatRequest::default()
        };
        let frame = self.client.send(&channel, &request).await?;
        Error::check(self.what("stay in"), frame.decode()?.error_code, None)
    }

    /// Whether a topic of a group that it leads has other partitions than were shared out.
    async fn has_grown(&mut self) -> Result<bool, Error> {
        let Some((counts, at)) = &self.led else { return Ok(false) };
        if at.elapsed() < self.client.members().metadata_age() {
            return Ok(false);
        }
        let found = self.count_partitions(counts.keys().cloned()).await?;
        let has_grown = found != *counts;
        self.led = Some((found, Instant::now()));
        Ok(has_grown)
    }
}

/// A member's share as the coordinator passes it on.
fn assignment((member, share): (String, Assignment)) -> Result<SyncGroupRequestAssignment<'static>, Error> {
    let of = |(topic, partitions)| TopicPartition { topic: Cow::Owned(topic), partitions };
    let assigned_partitions = share.partitions.into_iter().map(of).collect();
    let user_data = Some(share.user_data).filter(|bytes| !bytes.is_empty()).map(Cow::Owned);
    let value = ConsumerProtocolAssignment { assigned_partitions, user_data };
    let bytes = embedded::assignment_bytes(&value, EMBEDDED_VERSION)
        .map_err(|error| Error::Invalid(format!("the assignment of {member} cannot be written: {error}")))?;
    Ok(SyncGroupRequestAssignment {
        member_id: Cow::Owned(member),
        assignment: Cow::Owned(bytes),
        ..SyncGroupRequestAssignment::default()
    })
}
