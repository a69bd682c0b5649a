//! A consumer of the classic protocol.

use crate::config::{
    Config, Partitions, Protocol, REBALANCE_TIMEOUT_MS, SESSION_TIMEOUT_MS, Topics, by_topic,
};
use crate::messages::{Request, Response};
use protocol::consumer_protocol;
use protocol::messages::consumer_protocol_assignment::{
    self as assignment, ConsumerProtocolAssignment,
};
use protocol::messages::consumer_protocol_subscription::{
    self as subscription, ConsumerProtocolSubscription,
};
use protocol::messages::heartbeat_request::HeartbeatRequest;
use protocol::messages::join_group_request::{JoinGroupRequest, JoinGroupRequestProtocol};
use protocol::messages::join_group_response::JoinGroupResponse;
use protocol::messages::leave_group_request::{LeaveGroupRequest, MemberIdentity};
use protocol::messages::sync_group_request::{SyncGroupRequest, SyncGroupRequestAssignment};
use std::borrow::Cow;
use types::ErrorCode;

const PROTOCOL_TYPE: &str = "consumer";
const STICKY: &str = "cooperative-sticky";
const EMBEDDED_VERSION: i16 = 3;

#[derive(Debug, Default)]
enum Next {
    #[default]
    Join,
    Sync(SyncGroupRequest<'static>),
    Heartbeat,
}

#[derive(Debug, Default)]
pub(crate) struct ClassicConsumer {
    member_id: String,
    generation: i32,
    next: Next,
    pub(crate) owned: Partitions,
    /// The topics as they were when this consumer last became the leader. Other members do not watch them.
    watched: Option<Topics>,
}

impl ClassicConsumer {
    pub(crate) fn is_stable(&self) -> bool {
        matches!(self.next, Next::Heartbeat)
    }

    pub(crate) fn rejoin(&mut self) {
        self.next = Next::Join;
    }

    pub(crate) fn next_request(&mut self, config: &Config, topics: &Topics) -> (i16, Request) {
        if self.is_stable()
            && self
                .watched
                .as_ref()
                .is_some_and(|watched| watched != topics)
        {
            self.rejoin();
        }

        // A member whose SyncGroup request fails or is lost joins again.
        match std::mem::take(&mut self.next) {
            Next::Join => self.join(config),
            Next::Sync(request) => (5, Request::Sync(request)),
            Next::Heartbeat => {
                self.next = Next::Heartbeat;
                let request = HeartbeatRequest {
                    group_id: config.group.into(),
                    generation_id: self.generation,
                    member_id: self.member_id.clone().into(),
                    group_instance_id: config.instance.clone().map(Cow::Owned),
                    ..HeartbeatRequest::default()
                };
                (4, Request::Heartbeat(request))
            }
        }
    }

    /// Returns the request with which the consumer leaves when it is closed. A static member sends none.
    pub(crate) fn leave_request(&self, config: &Config) -> Option<(i16, Request)> {
        if config.instance.is_some() || self.member_id.is_empty() {
            return None;
        }

        let member = MemberIdentity {
            member_id: self.member_id.clone().into(),
            ..MemberIdentity::default()
        };
        let request = LeaveGroupRequest {
            group_id: config.group.into(),
            members: vec![member],
            ..LeaveGroupRequest::default()
        };
        Some((5, Request::Leave(request)))
    }

    /// Handles a response. Fails with an error that Java's consumer throws from `poll`.
    pub(crate) fn on_response(
        &mut self,
        config: &Config,
        topics: &Topics,
        response: &Response<'_>,
    ) -> Result<(), ErrorCode> {
        match (response.code(), response) {
            (ErrorCode::None, Response::Join(joined)) => self.on_joined(config, topics, joined),
            (ErrorCode::None, Response::Sync(synced)) => self.on_synced(&synced.assignment),
            (ErrorCode::MemberIdRequired, Response::Join(joined)) => {
                self.member_id = joined.member_id.to_string();
            }
            (
                ErrorCode::None | ErrorCode::NotCoordinator | ErrorCode::CoordinatorNotAvailable,
                _,
            )
            | (ErrorCode::CoordinatorLoadInProgress, Response::Join(_)) => {}
            (ErrorCode::RebalanceInProgress, _) => self.rejoin(),
            (ErrorCode::IllegalGeneration, _) => {
                self.owned.clear();
                self.rejoin();
            }
            (ErrorCode::UnknownMemberId, _) => *self = ClassicConsumer::default(),
            (fatal, _) => return Err(fatal),
        }
        Ok(())
    }

    fn join(&mut self, config: &Config) -> (i16, Request) {
        let is_eager = config.protocol == Protocol::Eager;
        self.owned
            .retain(|(topic, _)| !is_eager && config.topics.contains(topic));

        let owned = by_topic(&self.owned).into_iter();
        let value = ConsumerProtocolSubscription {
            topics: config.topics.iter().cloned().map(Cow::Owned).collect(),
            owned_partitions: owned
                .map(|(topic, partitions)| subscription::TopicPartition {
                    topic: topic.into(),
                    partitions,
                })
                .collect(),
            ..ConsumerProtocolSubscription::default()
        };
        let metadata = consumer_protocol::subscription_bytes(&value, EMBEDDED_VERSION)
            .expect("the subscription should encode");

        // The preferences differ, so that the group's protocol is not every member's first.
        let names = if is_eager {
            ["range", STICKY]
        } else {
            [STICKY, "range"]
        };
        let protocols = names.map(|name| JoinGroupRequestProtocol {
            name: name.into(),
            metadata: metadata.clone().into(),
            ..JoinGroupRequestProtocol::default()
        });

        let request = JoinGroupRequest {
            group_id: config.group.into(),
            session_timeout_ms: SESSION_TIMEOUT_MS,
            rebalance_timeout_ms: REBALANCE_TIMEOUT_MS,
            member_id: self.member_id.clone().into(),
            group_instance_id: config.instance.clone().map(Cow::Owned),
            protocol_type: PROTOCOL_TYPE.into(),
            protocols: protocols.into(),
            ..JoinGroupRequest::default()
        };
        let version = if config.protocol == Protocol::Librdkafka {
            5
        } else {
            9
        };
        (version, Request::Join(request))
    }

    fn on_joined(&mut self, config: &Config, topics: &Topics, joined: &JoinGroupResponse<'_>) {
        self.member_id = joined.member_id.to_string();
        self.generation = joined.generation_id;

        let is_leader = joined.leader == joined.member_id;
        self.watched = is_leader.then(|| topics.clone());
        let assignments = if is_leader && !joined.skip_assignment {
            assign(config, topics, joined)
        } else {
            Vec::new()
        };

        self.next = Next::Sync(SyncGroupRequest {
            group_id: config.group.into(),
            generation_id: self.generation,
            member_id: self.member_id.clone().into(),
            group_instance_id: config.instance.clone().map(Cow::Owned),
            protocol_type: Some(PROTOCOL_TYPE.into()),
            protocol_name: joined
                .protocol_name
                .as_deref()
                .map(|name| name.to_owned().into()),
            assignments,
            ..SyncGroupRequest::default()
        });
    }

    fn on_synced(&mut self, bytes: &[u8]) {
        let topics =
            consumer_protocol::assigned_partitions(bytes).expect("the assignment should decode");
        let mut assigned = Partitions::new();
        for (topic, partitions) in topics {
            assigned.extend(partitions.into_iter().map(|index| (topic.clone(), index)));
        }

        // KIP-429: a second rebalance gives the revoked partitions to their new owners.
        let has_revoked = !self.owned.is_subset(&assigned);
        self.next = if has_revoked {
            Next::Join
        } else {
            Next::Heartbeat
        };
        self.owned = assigned;
    }
}

/// Deals the partitions of each topic to its subscribers. Leaves out those that another member must revoke first.
fn assign(
    config: &Config,
    topics: &Topics,
    joined: &JoinGroupResponse<'_>,
) -> Vec<SyncGroupRequestAssignment<'static>> {
    let subscriptions: Vec<ConsumerProtocolSubscription<'_>> = joined
        .members
        .iter()
        .map(|member| consumer_protocol::subscription(&member.metadata))
        .collect::<Result<_, _>>()
        .expect("the subscriptions should decode");
    let members = 0..subscriptions.len();

    let mut shares = vec![Partitions::new(); subscriptions.len()];
    for (name, topic) in topics {
        let subscribers = members.clone().filter(|member| {
            subscriptions[*member]
                .topics
                .iter()
                .any(|topic| topic == name)
        });

        for (index, member) in (0..topic.partitions).zip(subscribers.cycle()) {
            let mut others = members.clone().filter(|other| *other != member);
            if !others.any(|other| owns(&subscriptions[other], name, index)) {
                shares[member].insert((name.clone(), index));
            }
        }
    }

    let has_user_data =
        config.protocol == Protocol::Librdkafka && joined.protocol_name.as_deref() == Some(STICKY);
    let assignments = joined.members.iter().zip(&shares);
    assignments
        .map(|(member, share)| SyncGroupRequestAssignment {
            member_id: member.member_id.to_string().into(),
            assignment: encode_assignment(share, has_user_data).into(),
            ..SyncGroupRequestAssignment::default()
        })
        .collect()
}

fn owns(subscription: &ConsumerProtocolSubscription<'_>, topic: &str, index: i32) -> bool {
    let mut owned = subscription.owned_partitions.iter();
    owned.any(|owned| owned.topic == topic && owned.partitions.contains(&index))
}

fn encode_assignment(partitions: &Partitions, has_user_data: bool) -> Vec<u8> {
    let topics = by_topic(partitions).into_iter();
    let value = ConsumerProtocolAssignment {
        assigned_partitions: topics
            .map(|(topic, partitions)| assignment::TopicPartition {
                topic: topic.into(),
                partitions,
            })
            .collect(),
        user_data: has_user_data.then(|| vec![0; 8].into()),
    };
    consumer_protocol::assignment_bytes(&value, EMBEDDED_VERSION)
        .expect("the assignment should encode")
}
