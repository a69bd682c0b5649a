//! A consumer of the consumer protocol (KIP-848).

use crate::config::{Config, Partitions, REBALANCE_TIMEOUT_MS, Topics, by_topic};
use crate::messages::{Request, Response};
use protocol::messages::consumer_group_heartbeat_request::{
    ConsumerGroupHeartbeatRequest, TopicPartitions,
};
use protocol::messages::consumer_group_heartbeat_response::Assignment;
use std::borrow::Cow;
use types::{ErrorCode, SeededRng};

const VERSION: i16 = 1;
const JOIN_EPOCH: i32 = 0;
const LEAVE_EPOCH: i32 = -1;
const STATIC_LEAVE_EPOCH: i32 = -2;

#[derive(Debug, Default)]
pub(crate) struct ModernConsumer {
    member_id: String,
    epoch: i32,
    pub(crate) owned: Partitions,
    /// The last assignment received. Revoking takes a while, so `owned` may have more.
    assigned: Partitions,
    /// Whether the coordinator has answered a heartbeat with the current subscription and partitions.
    is_reported: bool,
    /// Whether the request in flight has all fields and is still accurate.
    is_reporting: bool,
}

impl ModernConsumer {
    pub(crate) fn new(rng: &mut SeededRng) -> Self {
        Self {
            member_id: format!("{:016x}", rng.next_u64()),
            ..Self::default()
        }
    }

    pub(crate) fn is_stable(&self) -> bool {
        self.is_reported && self.owned == self.assigned
    }

    /// Makes the next heartbeat carry all fields.
    pub(crate) fn report_again(&mut self) {
        self.is_reported = false;
        self.is_reporting = false;
    }

    pub(crate) fn next_request(
        &mut self,
        config: &Config,
        topics: &Topics,
        rng: &mut SeededRng,
    ) -> (i16, Request) {
        let must_revoke = !self.owned.is_subset(&self.assigned);
        if self.owned != self.assigned && (!must_revoke || rng.below(3) == 0) {
            self.owned.clone_from(&self.assigned);
            self.report_again();
        }

        let mut request = self.heartbeat(config, self.epoch);
        if !self.is_reported {
            self.add_all_fields(&mut request, config, topics);
            self.is_reporting = true;
        }
        (VERSION, Request::ConsumerHeartbeat(request))
    }

    pub(crate) fn leave_request(&self, config: &Config) -> (i16, Request) {
        let epoch = if config.instance.is_some() {
            STATIC_LEAVE_EPOCH
        } else {
            LEAVE_EPOCH
        };
        (
            VERSION,
            Request::ConsumerHeartbeat(self.heartbeat(config, epoch)),
        )
    }

    /// Handles a response. Fails with an error that Java's consumer throws from `poll`.
    pub(crate) fn on_response(
        &mut self,
        topics: &Topics,
        response: &Response<'_>,
    ) -> Result<(), ErrorCode> {
        match (response.code(), response) {
            (ErrorCode::None, Response::ConsumerHeartbeat(response)) => {
                self.epoch = response.member_epoch;
                self.is_reported |= self.is_reporting;
                if let Some(assignment) = &response.assignment {
                    self.assigned = named_partitions(assignment, topics);
                }
            }
            (
                ErrorCode::NotCoordinator
                | ErrorCode::CoordinatorNotAvailable
                | ErrorCode::CoordinatorLoadInProgress,
                _,
            ) => self.report_again(),
            (ErrorCode::FencedMemberEpoch | ErrorCode::UnknownMemberId, _) => {
                *self = Self {
                    member_id: std::mem::take(&mut self.member_id),
                    ..Self::default()
                };
            }
            (fatal, _) => return Err(fatal),
        }
        Ok(())
    }

    fn heartbeat(&self, config: &Config, epoch: i32) -> ConsumerGroupHeartbeatRequest<'static> {
        ConsumerGroupHeartbeatRequest {
            group_id: config.group.into(),
            member_id: self.member_id.clone().into(),
            member_epoch: epoch,
            instance_id: config.instance.clone().map(Cow::Owned),
            ..ConsumerGroupHeartbeatRequest::default()
        }
    }

    fn add_all_fields(
        &self,
        request: &mut ConsumerGroupHeartbeatRequest<'static>,
        config: &Config,
        topics: &Topics,
    ) {
        request.rebalance_timeout_ms = REBALANCE_TIMEOUT_MS;

        let names = config.topics.iter().cloned();
        if config.has_pattern {
            let alternatives: Vec<String> = names.chain(["missing".to_owned()]).collect();
            request.subscribed_topic_names = Some(Vec::new());
            request.subscribed_topic_regex = Some(alternatives.join("|").into());
        } else {
            request.subscribed_topic_names = Some(names.map(Cow::Owned).collect());
            // Java clears a pattern that it has sent, but omits the field when it joins.
            request.subscribed_topic_regex = (self.epoch != JOIN_EPOCH).then_some("".into());
        }

        let owned = by_topic(&self.owned).into_iter();
        let owned = owned.map(|(topic, partitions)| TopicPartitions {
            topic_id: topics[&topic].id,
            partitions,
            ..TopicPartitions::default()
        });
        request.topic_partitions = Some(owned.collect());
    }
}

fn named_partitions(assignment: &Assignment, topics: &Topics) -> Partitions {
    let mut named = Partitions::new();
    for assigned in &assignment.topic_partitions {
        let (name, _) = topics
            .iter()
            .find(|(_, topic)| topic.id == assigned.topic_id)
            .expect("only subscribed topics should be assigned");
        named.extend(
            assigned
                .partitions
                .iter()
                .map(|index| (name.clone(), *index)),
        );
    }
    named
}
