//! Cluster support: request routing, network partitions, controlled shutdown, and the convergence checks at the end of
//! a run.

use super::Simulation;
use crate::clients::ADMIN_CLIENT_INDEX;
use crate::machine::Machine;
use crate::model::RiskyScenario;
use crate::options::REPLICA_MOVER_CLIENT_INDEX;
use crate::partition_keys::{key_of, partition_key};
use network::{PeerAddress, PeerRequest};
use protocol::messages::add_raft_voter_request::{AddRaftVoterRequest, Listener};
use protocol::messages::consumer_group_heartbeat_request::ConsumerGroupHeartbeatRequest;
use protocol::messages::delete_records_request::DeleteRecordsRequest;
use protocol::messages::end_txn_request::EndTxnRequest;
use protocol::messages::fetch_request::FetchRequest;
use protocol::messages::heartbeat_request::HeartbeatRequest;
use protocol::messages::init_producer_id_request::InitProducerIdRequest;
use protocol::messages::join_group_request::JoinGroupRequest;
use protocol::messages::leave_group_request::LeaveGroupRequest;
use protocol::messages::list_offsets_request::ListOffsetsRequest;
use protocol::messages::offset_commit_request::OffsetCommitRequest;
use protocol::messages::offset_fetch_request::OffsetFetchRequest;
use protocol::messages::produce_request::ProduceRequest;
use protocol::messages::remove_raft_voter_request::RemoveRaftVoterRequest;
use protocol::messages::share_acknowledge_request::ShareAcknowledgeRequest;
use protocol::messages::share_fetch_request::ShareFetchRequest;
use protocol::messages::share_group_heartbeat_request::ShareGroupHeartbeatRequest;
use protocol::messages::sync_group_request::SyncGroupRequest;
use protocol::wire::{Decode, DecodeError, Reader};
use protocol::{ApiKey, frame};
use server::{PartitionView, SteppedNode};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use types::{Clock, NodeId, Offset, TopicIdPartition, Uuid};

/// The timeout for a controlled shutdown, in milliseconds. Shorter than in production, because runs are short.
const SHUTDOWN_TIMEOUT_MS: i64 = 2_000;

/// The destination of a request.
enum RequestTarget {
    /// The leader of a partition, by topic ID.
    Leader(Uuid, i32),
    /// The leader of a partition, by topic name.
    LeaderOf(String, i32),
    Group(String),
    Transactions(String),
    Any,
}

impl RequestTarget {
    /// Determines the destination from a complete request frame.
    fn from_frame(frame: &[u8]) -> Result<RequestTarget, DecodeError> {
        let mut reader = Reader::new(&frame[4..]);
        let header = frame::decode_request_header(&mut reader)
            .expect("the client's request header should decode");
        let (reader, version) = (&mut reader, header.version);
        Ok(match ApiKey::from_code(header.key) {
            Some(ApiKey::Produce) => {
                let request = ProduceRequest::decode(reader, version)?;
                request
                    .topic_data
                    .first()
                    .map_or(RequestTarget::Any, |topic| {
                        match topic.partition_data[0].index {
                            index if topic.name.is_empty() => {
                                RequestTarget::Leader(topic.topic_id, index)
                            }
                            index => RequestTarget::LeaderOf(topic.name.to_string(), index),
                        }
                    })
            }
            Some(ApiKey::Fetch) => {
                let request = FetchRequest::decode(reader, version)?;
                let topic = request.topics.first();
                topic.map_or(RequestTarget::Any, |topic| {
                    RequestTarget::Leader(topic.topic_id, topic.partitions[0].partition)
                })
            }
            Some(ApiKey::ShareFetch) => {
                let topic = &ShareFetchRequest::decode(reader, version)?.topics[0];
                RequestTarget::Leader(topic.topic_id, topic.partitions[0].partition_index)
            }
            Some(ApiKey::ShareAcknowledge) => {
                let topic = &ShareAcknowledgeRequest::decode(reader, version)?.topics[0];
                RequestTarget::Leader(topic.topic_id, topic.partitions[0].partition_index)
            }
            Some(ApiKey::ShareGroupHeartbeat) => RequestTarget::Group(
                ShareGroupHeartbeatRequest::decode(reader, version)?
                    .group_id
                    .to_string(),
            ),
            Some(ApiKey::ListOffsets) => {
                let request = ListOffsetsRequest::decode(reader, version)?;
                let topic = &request.topics[0];
                RequestTarget::LeaderOf(topic.name.to_string(), topic.partitions[0].partition_index)
            }
            Some(ApiKey::DeleteRecords) => {
                let request = DeleteRecordsRequest::decode(reader, version)?;
                let topic = &request.topics[0];
                RequestTarget::LeaderOf(topic.name.to_string(), topic.partitions[0].partition_index)
            }
            Some(ApiKey::InitProducerId) => {
                let id = InitProducerIdRequest::decode(reader, version)?.transactional_id;
                id.map_or(RequestTarget::Any, |id| {
                    RequestTarget::Transactions(id.to_string())
                })
            }
            Some(ApiKey::EndTxn) => RequestTarget::Transactions(
                EndTxnRequest::decode(reader, version)?
                    .transactional_id
                    .to_string(),
            ),
            Some(ApiKey::ConsumerGroupHeartbeat) => RequestTarget::Group(
                ConsumerGroupHeartbeatRequest::decode(reader, version)?
                    .group_id
                    .to_string(),
            ),
            Some(ApiKey::JoinGroup) => RequestTarget::Group(
                JoinGroupRequest::decode(reader, version)?
                    .group_id
                    .to_string(),
            ),
            Some(ApiKey::SyncGroup) => RequestTarget::Group(
                SyncGroupRequest::decode(reader, version)?
                    .group_id
                    .to_string(),
            ),
            Some(ApiKey::Heartbeat) => RequestTarget::Group(
                HeartbeatRequest::decode(reader, version)?
                    .group_id
                    .to_string(),
            ),
            Some(ApiKey::LeaveGroup) => RequestTarget::Group(
                LeaveGroupRequest::decode(reader, version)?
                    .group_id
                    .to_string(),
            ),
            Some(ApiKey::OffsetCommit) => RequestTarget::Group(
                OffsetCommitRequest::decode(reader, version)?
                    .group_id
                    .to_string(),
            ),
            Some(ApiKey::OffsetFetch) => RequestTarget::Group(
                OffsetFetchRequest::decode(reader, version)?.groups[0]
                    .group_id
                    .to_string(),
            ),
            _ => RequestTarget::Any,
        })
    }

    /// Returns the partition whose leader is the destination, according to the metadata of `broker`.
    fn partition(&self, broker: &SteppedNode) -> Option<TopicIdPartition> {
        match self {
            RequestTarget::Leader(id, index) => Some(partition_key(*id, *index)),
            RequestTarget::LeaderOf(name, index) => {
                let topic_id = broker.metadata().topics().by_name(name)?.id();
                Some(partition_key(topic_id, *index))
            }
            RequestTarget::Group(id) => {
                let (topic_id, index) = broker.coordinator_partition(false, id)?;
                Some(partition_key(topic_id, index))
            }
            RequestTarget::Transactions(id) => {
                let (topic_id, index) = broker.coordinator_partition(true, id)?;
                Some(partition_key(topic_id, index))
            }
            RequestTarget::Any => None,
        }
    }
}

impl Simulation {
    /// Returns the machine to send a client's frame to. Routing uses the metadata of a randomly chosen ready broker,
    /// which may be stale. A client ignores metadata that is older than what it has already seen (KIP-320).
    pub(super) fn route_request(&mut self, client: usize, frame: &[u8]) -> Option<usize> {
        if !self.is_cluster() {
            return Some(0);
        }
        let serves = |at: &usize| {
            self.machines[*at]
                .node
                .as_ref()
                .is_some_and(SteppedNode::is_ready)
        };
        let ready: Vec<usize> = self.options.broker_indexes().filter(serves).collect();
        let at = *ready.get(self.network.below(ready.len().max(1) as u64) as usize)?;
        let broker = self.machines[at].node.as_ref()?;
        let target = RequestTarget::from_frame(frame).expect("the client's request should decode");
        if matches!(target, RequestTarget::Any) {
            return if [ADMIN_CLIENT_INDEX, REPLICA_MOVER_CLIENT_INDEX].contains(&client) {
                self.route_metadata_change(client, at)
            } else {
                Some(at)
            };
        }
        let key = target.partition(broker)?;
        let image = broker.metadata();
        let partition = image
            .topics()
            .by_id(key.topic_id)?
            .partition(key.partition.0)?;
        let reported = (partition.leader_epoch, partition.leader);
        let known = self.known_leaders.entry((client, key)).or_insert(reported);
        *known = reported.max(*known);
        usize::try_from(known.1.0 - 1).ok()
    }

    /// Chooses the machine that receives the next request from a client that changes cluster metadata. `any` is the
    /// default choice.
    fn route_metadata_change(&mut self, client: usize, any: usize) -> Option<usize> {
        let last = self.last_contacted_machines.get(&client).copied();
        // The admin client keeps using the node that it contacted last, because another node may have older metadata.
        let at = last
            .filter(|last| {
                client == ADMIN_CLIENT_INDEX
                    && self.connections[client].connection_to(*last).is_some()
            })
            .unwrap_or(any);
        // Do not switch nodes while the previous node is still forwarding a change to the controller. The new request
        // could overtake that change, and the final state would be ambiguous.
        if last
            .is_some_and(|last| last != at && self.peer_network.has_forwarded_request_pending(last))
        {
            return None;
        }
        self.last_contacted_machines.insert(client, at);
        Some(at)
    }

    /// Sends the nodes' pending requests to each other, and fails those that have timed out.
    pub(super) fn poll_peer_network(&mut self) {
        if self.has_messages() {
            self.peer_network
                .poll(self.clock.monotonic(), &mut self.machines);
            let rejections = std::mem::take(&mut self.peer_network.alter_partition_rejections);
            self.model
                .scenario_detector
                .counts
                .record_if(rejections > 0, RiskyScenario::IsrChangeRejected);
        }
    }

    /// Heals the network if it is partitioned. Otherwise partitions node `at` from one or all other nodes, in one or
    /// both directions.
    pub(super) fn toggle_network_partition(&mut self, at: usize) {
        if self.peer_network.is_partitioned() {
            self.trace.record("heal", [0; 4]);
            return self.peer_network.heal();
        }
        let others = (0..self.machines.len()).filter(|other| *other != at);
        let others: Vec<usize> = others.collect();
        let other = others[self.scheduler_rng.below(others.len() as u64) as usize];
        let kind = self.scheduler_rng.below(4);
        self.trace
            .record("cut", [at as i64, other as i64, kind.cast_signed(), 0]);
        self.model.event_counts.network_partitions += 1;
        match kind {
            0 => self.peer_network.block_link(at, other),
            1 => {
                self.peer_network.block_link(at, other);
                self.peer_network.block_link(other, at);
            }
            2 => others
                .iter()
                .for_each(|other| self.peer_network.block_link(at, *other)),
            _ => others.iter().for_each(|other| {
                self.peer_network.block_link(at, *other);
                self.peer_network.block_link(*other, at);
            }),
        }
    }

    /// Simulates an operator who adds a non-voting controller to the quorum or removes a voter. The response is
    /// discarded.
    pub(super) fn change_voters(&mut self, at: usize) {
        let Some(quorum) = self.machines[at]
            .node
            .as_ref()
            .map(SteppedNode::quorum_status)
        else {
            return;
        };
        let votes = |at: &usize| {
            quorum
                .voters
                .iter()
                .any(|voter| voter.node == NodeId(*at as i32 + 1))
        };
        let outside = self
            .options
            .controller_indexes()
            .find(|at| !votes(at))
            .filter(|_| self.scheduler_rng.below(4) > 0);
        if let Some((outside, leader)) = outside.zip(quorum.leader_address.as_ref()) {
            return self.add_voter(at, outside, leader);
        }
        let any = self.scheduler_rng.below(quorum.voters.len().max(1) as u64) as usize;
        let Some((voter, leader)) = quorum.voters.get(any).zip(quorum.leader_address.as_ref())
        else {
            return;
        };
        self.trace.record(
            "remove voter",
            [i64::from(voter.node.0), i64::from(quorum.leader.0), 0, 0],
        );
        self.model.event_counts.voters_removed += 1;
        let (voter_id, voter_directory_id) = (voter.node.0, voter.directory_id);
        let request = RemoveRaftVoterRequest {
            cluster_id: None,
            voter_id,
            voter_directory_id,
            ..Default::default()
        };
        let outbound = PeerRequest::new(&request, 0, Duration::from_secs(5))
            .expect("the request should encode in this version");
        let in_flight = Arc::clone(&self.episodes.voter_removals);
        self.peer_network
            .peer_connections(at)
            .forwarded_requests
            .send(leader, outbound, Box::new(move |_| drop(in_flight)));
    }

    fn add_voter(&mut self, from: usize, added: usize, leader: &PeerAddress) {
        self.trace.record("add voter", [added as i64, 0, 0, 0]);
        let port = Machine::controller_port(added);
        let request = AddRaftVoterRequest {
            cluster_id: None,
            timeout_ms: 5_000,
            voter_id: added as i32 + 1,
            voter_directory_id: self.machines[added].directory,
            listeners: vec![Listener {
                name: "CONTROLLER".into(),
                host: "127.0.0.1".into(),
                port,
                ..Default::default()
            }],
            ..AddRaftVoterRequest::default()
        };
        let outbound = PeerRequest::new(&request, 0, Duration::from_secs(5))
            .expect("the request should encode in this version");
        self.peer_network
            .peer_connections(from)
            .forwarded_requests
            .send(leader, outbound, Box::new(drop));
    }

    /// Returns whether every controller is a voter with its current directory ID, that voter set is committed, and no
    /// request to remove a voter is in flight.
    pub(super) fn all_controllers_are_voters(&self) -> bool {
        if Arc::strong_count(&self.episodes.voter_removals) > 1 {
            return false;
        }

        let disks = || {
            self.machines[self.options.controller_indexes()]
                .iter()
                .map(|machine| machine.directory)
        };

        // A former leader may not know of the latest change, so ask the node with the newest log.
        let nodes = self.machines.iter().flat_map(|machine| &machine.node);
        let quorums: Vec<_> = nodes.map(SteppedNode::quorum_status).collect();
        let Some(newest) = quorums
            .iter()
            .map(|quorum| (quorum.epoch, quorum.log_end))
            .max()
        else {
            return false;
        };

        quorums.iter().any(|quorum| {
            let is_current = (quorum.epoch, quorum.log_end) == newest;
            let has_all = quorum
                .voters
                .iter()
                .map(|voter| voter.directory_id)
                .eq(disks());
            let is_committed = quorum
                .voters
                .iter()
                .all(|voter| voter.log_end_offset == quorum.high_watermark);

            is_current && has_all && is_committed
        })
    }

    /// Returns the partitions that have no leader because every replica eligible to lead has lost its disk. Only an
    /// unclean election by an operator can recover these partitions.
    pub(super) fn leaderless_partitions(&self) -> BTreeSet<TopicIdPartition> {
        let Some(image) = self
            .running_nodes()
            .find_map(|at| Some(self.machines[at].node.as_ref()?.metadata()))
        else {
            return BTreeSet::new();
        };
        let was_wiped =
            |node: &NodeId| usize::try_from(node.0 - 1).is_ok_and(|at| self.machines[at].was_wiped);
        let mut stranded = BTreeSet::new();
        for topic in image.topics().iter() {
            for (index, partition) in topic.partitions_from(0) {
                let eligible = [&partition.isr, &partition.elr, &partition.last_known_elr];
                let first = eligible.into_iter().find(|nodes| !nodes.is_empty());
                if partition.leader == NodeId::NONE
                    && first.is_some_and(|nodes| nodes.iter().all(was_wiped))
                {
                    stranded.insert(partition_key(topic.id(), index));
                }
            }
        }
        stranded
    }

    /// Starts a controlled shutdown. A standalone node stops immediately.
    pub(super) fn start_shutdown(&mut self, at: usize) {
        if !self.is_cluster() {
            return self.stop_node(at);
        }
        let until = self.clock.monotonic().plus_millis(SHUTDOWN_TIMEOUT_MS);
        let machine = &mut self.machines[at];
        if let Some(node) = machine
            .node
            .as_mut()
            .filter(|_| machine.shutdown_deadline.is_none())
        {
            self.trace.record("leave", [at as i64, 0, 0, 0]);
            node.begin_controlled_shutdown();
            machine.shutdown_deadline = Some(until);
        }
    }

    pub(super) fn is_shutting_down(&self, at: usize) -> bool {
        self.machines[at].shutdown_deadline.is_some()
    }

    /// Stops the node once it no longer leads any partition, or once the shutdown times out.
    pub(super) fn poll_shutdown(&mut self, at: usize) {
        let now = self.clock.monotonic();
        let machine = &mut self.machines[at];
        let Some((node, until)) = machine.node.as_mut().zip(machine.shutdown_deadline) else {
            return;
        };
        if now < until && !node.can_stop() {
            return;
        }
        let leads = node.quorum_status().leader == NodeId(i32::try_from(at + 1).unwrap_or(0));
        if now < until && leads {
            return node.resign_quorum_leadership();
        }
        self.stop_node(at);
    }

    /// Returns the reason why the cluster has not converged yet (a node is not ready, or a replica is behind), or
    /// `None` if it has converged.
    pub(super) fn unconverged_reason(&self) -> Option<String> {
        self.unconverged_reason_except(&BTreeSet::new())
    }

    /// Like [`Simulation::unconverged_reason`], but ignores the partitions listed in `spared`.
    pub(super) fn unconverged_reason_except(
        &self,
        spared: &BTreeSet<TopicIdPartition>,
    ) -> Option<String> {
        if !self.is_cluster() {
            return self.machines[0]
                .node
                .is_none()
                .then(|| "the node is not running".to_owned());
        }
        for (at, machine) in self.machines.iter().enumerate() {
            let Some(node) = &machine.node else {
                return Some(format!("node {} is not running", at + 1));
            };
            if !node.is_ready() {
                return Some(format!("node {} is not ready", at + 1));
            }
            if !node.is_registered() {
                return Some(format!(
                    "node {} has not registered since its last start",
                    at + 1
                ));
            }
            let image = node.metadata();
            for topic in image.topics().iter() {
                for (index, partition) in topic.partitions_from(0) {
                    let is_moving = !partition.adding.is_empty() || !partition.removing.is_empty();
                    let is_short = partition.isr.len() < partition.replicas.len()
                        || partition.leader == NodeId::NONE;
                    let key = partition_key(topic.id(), index);
                    // The balancer may have moved a partition after the last reassignment that a client requested.
                    let is_assigned = self.options.has_balancer()
                        || self.model.replicas.matches_reassignment(key, partition);
                    let is_at_rest = !is_short && !is_moving && is_assigned;
                    if !is_at_rest && !spared.contains(&key) {
                        return Some(format!(
                            "node {} sees {}-{index} as {partition:?}",
                            at + 1,
                            topic.name()
                        ));
                    }
                }
            }
        }
        self.options
            .clusters()
            .find_map(|machines| self.find_replica_mismatch(machines, spared))
    }

    /// Describes the first partition whose replicas differ from each other or from the assignment in the metadata.
    fn find_replica_mismatch(
        &self,
        machines: Range<usize>,
        spared: &BTreeSet<TopicIdPartition>,
    ) -> Option<String> {
        let image = self.machines[machines.start].node.as_ref()?.metadata();
        let mut views: BTreeMap<TopicIdPartition, Vec<(usize, PartitionView)>> = BTreeMap::new();
        for (at, node) in machines.filter_map(|at| Some((at, self.machines[at].node.as_ref()?))) {
            for view in node.partitions() {
                views.entry(key_of(&view)).or_default().push((at, view));
            }
        }
        for (id, topic) in image.topics().iter().map(|topic| (topic.id(), topic)) {
            for (index, partition) in topic.partitions_from(0) {
                let replica_views = views.remove(&partition_key(id, index)).unwrap_or_default();
                let nodes: BTreeSet<i32> =
                    replica_views.iter().map(|(at, _)| *at as i32 + 1).collect();
                let assigned: BTreeSet<i32> =
                    partition.replicas.iter().map(|node| node.0).collect();
                let ends: BTreeSet<Offset> = replica_views
                    .iter()
                    .flat_map(|(_, view)| [view.log_end, view.high_watermark])
                    .collect();
                if (nodes != assigned || ends.len() > 1)
                    && !spared.contains(&partition_key(id, index))
                {
                    return Some(format!(
                        "{}-{index} has metadata {partition:?}, but its replicas are {replica_views:?}",
                        topic.name()
                    ));
                }
            }
        }
        views.first_key_value().map(|(key, replica_views)| {
            format!("{key:?} is not in the metadata, but has replicas {replica_views:?}")
        })
    }
}
