//! The setup and final phases of a simulation run. Setup creates the topics that exist for the whole run. The final
//! phase repairs all faults, and then checks that every client gets its responses and that all acknowledged data is
//! present.

use super::{Simulation, tiered_storage};
use crate::application::SimStreamsApplication;
use crate::clients::{STATIC_TOPICS, fetch_offsets, parse_records_from, sessionless_fetch};
use crate::connection::SimConnection;
use crate::model::TopicChange;
use crate::options::Options;
use crate::partition_keys::{key_of, partition_key};
use crate::swarm::Factor;
use crate::topics::is_compacted;
use protocol::frame;
use protocol::messages::create_topics_request::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest,
};
use protocol::messages::fetch_request::FetchRequest;
use protocol::messages::find_coordinator_request::FindCoordinatorRequest;
use protocol::messages::offset_fetch_request::OffsetFetchRequest;
use protocol::wire::{Decode, Encode, Reader, Records, Request};
use server::SteppedNode;
use std::borrow::Cow;
use std::collections::BTreeSet;
use types::{ErrorCode, Offset, TopicIdPartition};

/// The index of the client that performs the final verification.
const VERIFIER_CLIENT_INDEX: usize = 99;
/// The number of steps within which all clients must finish once faults have stopped.
const MAX_DRAIN_STEPS: u64 = 40_000;
/// The number of steps within which all clients of a cluster must finish once faults have stopped. It is higher than
/// [`MAX_DRAIN_STEPS`], because a cluster needs more steps for the same amount of simulated time.
const MAX_CLUSTER_DRAIN_STEPS: u64 = 400_000;
/// The number of steps after which a run stops waiting for a partition whose eligible leaders have lost their disks.
const MAX_STRANDED_STEPS: u64 = 60_000;
/// The number of steps between two checks of whether all clients have finished, which are expensive.
const STEPS_PER_POLL: u64 = 64;
/// The maximum number of iterations of the nodes' background work that a cluster may take to elect a controller and
/// become ready.
const MAX_CONVERGE_ITERATIONS: u64 = 20_000;
/// The number of iterations within which an otherwise idle node must respond to a request.
const MAX_REQUEST_ITERATIONS: u64 = 5_000;

impl Simulation {
    /// Creates the topics that exist for the whole run.
    pub(super) async fn create_static_topics(&mut self) {
        if !self.run_until_converged().await {
            return;
        }
        for name in STATIC_TOPICS {
            let partitions = 1 + self.network.below(2) as i32;
            let configs = tiered_storage::topic_configs(self.store.is_some());
            let topic_configs = configs.iter().map(|(name, value)| CreatableTopicConfig {
                name: Cow::Borrowed(name),
                value: Some(Cow::Borrowed(value)),
                ..CreatableTopicConfig::default()
            });
            let topic = CreatableTopic {
                configs: topic_configs.collect(),
                name: Cow::Borrowed(name),
                num_partitions: partitions,
                replication_factor: self.options.max_replicas() as i16,
                ..CreatableTopic::default()
            };
            let request = CreateTopicsRequest {
                topics: vec![topic],
                timeout_ms: 30_000,
                ..Default::default()
            };
            self.model.topics.on_change_sent(TopicChange::Create {
                name: name.to_owned(),
                partitions,
                configs: configs.clone(),
            });
            let created = self
                .send_and_wait(7, &request, |response| {
                    response
                        .topics
                        .first()
                        .map(|topic| (topic.error_code, topic.topic_id))
                })
                .await;
            match created {
                Ok(Some((0, id))) => self.model.topics.on_change_acked(Some(id)),
                other => {
                    return self
                        .model
                        .record_violation(format!("failed to create topic {name}: {other:?}"));
                }
            }
        }
        let request = FindCoordinatorRequest {
            coordinator_keys: vec![Cow::Borrowed("crew")],
            ..Default::default()
        };
        for _ in 0..10 {
            let found = self
                .send_and_wait(4, &request, |response| {
                    response.coordinators.first().map(|one| one.error_code)
                })
                .await;
            match found {
                Ok(Some(0)) => {
                    if self.has_transactional_clients() {
                        self.create_transaction_topics().await;
                    }
                    if self.has_share_clients() {
                        self.configure_share_group().await;
                    }
                    return;
                }
                Ok(_) => self.run_background_once().await,
                Err(reason) => return self.model.record_violation(reason),
            }
        }
        self.model
            .record_violation("no coordinator was found".to_owned());
    }

    /// Runs the nodes until the cluster has converged. Returns `false` if it does not.
    async fn run_until_converged(&mut self) -> bool {
        for _ in 0..MAX_CONVERGE_ITERATIONS {
            if self.unconverged_reason().is_none() {
                return true;
            }
            self.run_background_once().await;
        }
        let unconverged = self.unconverged_reason();
        self.model
            .record_violation(format!("the cluster did not converge: {unconverged:?}"));
        false
    }

    /// Sends a request, runs the nodes' background work until the response arrives, and passes the response to `take`.
    /// The simulated clients do not run in the meantime.
    pub(super) async fn send_and_wait<R: Request + Encode, T>(
        &mut self,
        version: i16,
        request: &R,
        take: impl FnOnce(R::Response<'_>) -> T,
    ) -> Result<T, String> {
        self.send_to_and_wait(None, version, request, take).await
    }

    /// Like [`Simulation::send_and_wait`], but sends the request to the node on machine `to`, if given.
    pub(super) async fn send_to_and_wait<R: Request + Encode, T>(
        &mut self,
        to: Option<usize>,
        version: i16,
        request: &R,
        take: impl FnOnce(R::Response<'_>) -> T,
    ) -> Result<T, String> {
        let frame = frame::encode_request(R::KEY, version, 1, Some("onlooker"), request);
        let frame = frame.map_err(|error| error.to_string())?;
        let mut at = to.or_else(|| self.route_request(VERIFIER_CLIENT_INDEX, &frame));
        // Wait for the cluster to converge again if necessary. Broker sessions can expire after convergence if the
        // clock made a large jump shortly before.
        if at.is_none() && self.run_until_converged().await {
            at = self.route_request(VERIFIER_CLIENT_INDEX, &frame);
        }
        let node = at.and_then(|at| self.machines[at].node.as_mut());
        let Some(node) = node else {
            return Err("the node is down".to_owned());
        };
        let mut link = SimConnection::new(node, VERIFIER_CLIENT_INDEX);
        link.send(frame);
        link.deliver_request(&mut self.trace);
        for _ in 0..MAX_REQUEST_ITERATIONS {
            if link.can_advance() {
                link.advance_response(&mut self.trace);
            }
            if let Some(reply) = link.receive_response() {
                let mut reader = Reader::new(&reply);
                let header = frame::decode_response_header(&mut reader, R::KEY, version);
                header.map_err(|error| error.to_string())?;
                return R::Response::decode(&mut reader, version)
                    .map(take)
                    .map_err(|error| error.to_string());
            }
            self.run_background_once().await;
        }
        Err(format!("no response to {}", R::KEY.name()))
    }

    /// Runs one iteration of all nodes' background work and inter-node messages.
    pub(super) async fn run_background_once(&mut self) {
        let has_tasks = self.has_tasks();
        for at in 0..self.machines.len() {
            for committer in 0..self.machines[at].commit_stages.len() {
                self.advance_group_commit(at, committer);
            }
            if let Some(node) = &mut self.machines[at].node {
                node.publish_metadata();
                node.step_coordinators();
                node.run_cold_read();
                node.run_housekeeping();
                if self.options.nodes > 1 {
                    node.step_quorum();
                }
                if has_tasks {
                    node.run_tasks();
                }
            }
        }
        self.poll_peer_network();
        let mut hops = Vec::new();
        self.peer_network
            .for_each_possible_step(|hop| hops.push(hop));

        for hop in hops {
            self.peer_network.execute_step(hop, &mut self.trace);
        }
        self.advance_by(1).await;
    }

    /// Runs the final phase: stops injecting faults, waits for the clients to finish, and verifies the final state.
    pub(super) async fn run_final_phase(&mut self) {
        self.is_final_phase = true;
        self.trace.record("ending", [0; 4]);
        self.peer_network.heal();
        self.repair_machines();
        self.stop_store_delays();
        self.application
            .iter()
            .for_each(SimStreamsApplication::finish_input);
        self.drain_clients().await;
        self.application = None;
        if self.options.swarm.is_some() {
            self.observe_cluster_state();
        }
        if self.is_finished() || self.model.is_corrupt {
            return;
        }
        self.final_restart().await;
        if self.options.has_factor(Factor::Backups) {
            // Backups add objects to the store and delay deletions, which the checks of the idle day do not expect.
            self.stop_store_faults();
        } else if !self.is_finished() && self.store.is_some() {
            self.simulate_idle_day().await;
        }
        if !self.is_finished() {
            self.verify_final_state().await;
        }
        self.model.event_counts.disk_faults += self
            .machines
            .iter()
            .map(|machine| machine.disk.faults_triggered())
            .sum::<u64>();
    }

    async fn drain_clients(&mut self) {
        let steps = if self.is_cluster() || self.options.streams {
            MAX_CLUSTER_DRAIN_STEPS
        } else {
            MAX_DRAIN_STEPS
        };
        let step_factor = Options::step_factor(self.options.nodes);
        let until = self.trace.step_count() + steps * step_factor;

        let mut stranded_steps = 0;
        while self.trace.step_count() < until
            && stranded_steps < MAX_STRANDED_STEPS * step_factor
            && !self.is_finished()
        {
            self.run_steps(STEPS_PER_POLL - self.trace.step_count() % STEPS_PER_POLL)
                .await;

            if self.pending_work().is_none() && self.unconverged_reason().is_none() {
                return;
            }

            if self.leaderless_partitions().is_empty() {
                stranded_steps = 0;
            } else {
                stranded_steps += STEPS_PER_POLL;
            }
        }

        let stranded = self.leaderless_partitions();
        if !stranded.is_empty() {
            self.finish_leaderless_run(&self.with_dependent_partitions(stranded))
                .await;
        } else if let Some(reason) = self.pending_work().or_else(|| self.unconverged_reason())
            && !self.model.is_corrupt
        {
            self.model
                .record_violation(format!("all faults have stopped, but {reason}"));
        }
    }

    /// Ends a run in which the partitions in `stranded` cannot elect a leader without an operator's help. Clients may
    /// be stuck waiting for those partitions, but all other partitions must converge and contain all acknowledged
    /// records.
    async fn finish_leaderless_run(&mut self, stranded: &BTreeSet<TopicIdPartition>) {
        self.model.event_counts.leaderless_runs += 1;
        self.stop_store_faults();
        for _ in 0..MAX_CONVERGE_ITERATIONS {
            if self.unconverged_reason_except(stranded).is_none() {
                break;
            }
            self.run_background_once().await;
        }
        match self.unconverged_reason_except(stranded) {
            Some(reason) => self
                .model
                .record_violation(format!("apart from the leaderless partitions, {reason}")),
            None => self.verify_partitions(stranded).await,
        }
        self.cannot_continue = true;
    }

    /// Adds the tiered partitions to `stranded` if it has a part of their remote log metadata.
    pub(super) fn with_dependent_partitions(
        &self,
        mut stranded: BTreeSet<TopicIdPartition>,
    ) -> BTreeSet<TopicIdPartition> {
        let Some(image) = self.newest_metadata() else {
            return stranded;
        };

        let metadata_id = image
            .topics()
            .by_name(remote_log::METADATA_TOPIC)
            .map(|topic| topic.id());
        if stranded.iter().any(|key| Some(key.topic_id) == metadata_id) {
            for topic in image
                .topics()
                .iter()
                .filter(|topic| !is_compacted(topic.name()))
            {
                stranded.extend(
                    topic
                        .partitions_from(0)
                        .map(|(index, _)| partition_key(topic.id(), index)),
                );
            }
        }
        stranded
    }

    fn pending_work(&self) -> Option<String> {
        let mut clients = (0..self.clients.len()).filter(|client| self.is_client_enabled(*client));
        clients
            .find_map(|at| self.clients[at].pending_work())
            .or_else(|| self.application.as_ref()?.pending_work())
    }

    /// Restarts all nodes one last time, stopping them in one of the ways that the run's fault options allow.
    /// Acknowledged records must survive the restart.
    async fn final_restart(&mut self) {
        let faults = self.options.faults;
        let kind = self.scheduler_rng.below(3);
        for at in 0..self.machines.len() {
            match kind {
                0 if faults.power_losses => {
                    let left = self.machines[at].disk.crash();
                    self.inject_power_loss(at, left);
                }
                1 if faults.kills => self.kill_node(at),
                _ if faults.restarts => self.stop_node(at),
                _ => return,
            }
        }
        (0..self.machines.len()).for_each(|at| self.start_node(at));
        self.check_invariants(super::AffectedNodes::All);
        if self.is_cluster() {
            self.drain_clients().await;
        }
    }

    async fn verify_final_state(&mut self) {
        self.verify_partitions(&BTreeSet::new()).await;
        let first = self
            .model
            .topics
            .iter()
            .find(|(name, _)| *name == STATIC_TOPICS[0]);
        let partitions = first.map_or(0, |(_, topic)| topic.partitions);
        for group in ["crew", "solo-8"] {
            self.verify_group(group, partitions).await;
        }
        self.verify_last_committed_values().await;
        if self.model.damage.is_some() {
            self.model.record_if_violation(self.check_all_segments());
        }
    }

    /// Reads and validates all partitions except the `spared` ones.
    async fn verify_partitions(&mut self, spared: &BTreeSet<TopicIdPartition>) {
        let topics: Vec<(String, types::Uuid, i32)> = self
            .model
            .topics
            .iter()
            .map(|(name, topic)| (name.to_owned(), topic.id, topic.partitions))
            .collect();
        for (name, id, partitions) in &topics {
            for index in 0..*partitions {
                if !self
                    .model
                    .log_model_mut(partition_key(*id, index))
                    .is_being_deleted
                    && !spared.contains(&partition_key(*id, index))
                {
                    self.verify_partition(partition_key(*id, index)).await;
                    if self.is_cluster() {
                        self.model.record_if_violation(
                            self.match_logs(&format!("{name}-{index}"), Offset(i64::MAX)),
                        );
                    }
                }
            }
        }
    }

    /// Returns the highest log start offset among a partition's replicas.
    fn max_log_start(&self, key: TopicIdPartition) -> i64 {
        let views = self
            .machines
            .iter()
            .filter_map(|machine| machine.node.as_ref())
            .flat_map(SteppedNode::partitions);
        let replicas = views.filter(|view| key_of(view) == key);
        replicas.map(|view| view.log_start.0).max().unwrap_or(0)
    }

    async fn verify_partition(&mut self, key: TopicIdPartition) {
        let views = self
            .machines
            .iter()
            .filter_map(|machine| machine.node.as_ref())
            .flat_map(SteppedNode::partitions);
        let Some(view) = views.into_iter().find(|view| key_of(view) == key) else {
            return self
                .model
                .record_violation(format!("{key:?} no longer exists"));
        };
        let (mut log_start, end) = (view.log_start.0, view.log_end.0);
        let (mut at, mut all) = (log_start, Vec::new());
        let floor = self.model.log_model_mut(key).lower_bounds();
        for _ in 0..MAX_REQUEST_ITERATIONS {
            if at >= end {
                break;
            }
            let request = sessionless_fetch(key, -1, at);
            let fetched = self.send_and_wait::<FetchRequest<'_>, _>(16, &request, |response| {
                let data = response
                    .responses
                    .first()
                    .and_then(|topic| topic.partitions.first())?;
                let records = match &data.records {
                    Records::Bytes(bytes) => parse_records_from(bytes, at),
                    Records::Null | Records::FileRegionLen(_) => Ok(Vec::new()),
                };
                Some((
                    data.error_code,
                    data.high_watermark,
                    data.log_start_offset,
                    records,
                ))
            });
            match fetched.await {
                Ok(Some((0, high_watermark, start, Ok(records)))) => {
                    let found = self.model.log_model_mut(key).check_fetched_records(
                        floor,
                        at,
                        (high_watermark, start),
                        &records,
                    );
                    self.model
                        .record_if_violation(found.map_err(|reason| format!("{key:?}: {reason}")));
                    at = records.last().map_or(at, |(last, _)| last + 1);
                    all.extend(records.iter().copied());
                    if records.is_empty() {
                        // The remaining records are not committed yet, so let the nodes make progress.
                        self.run_background_once().await;
                    }
                }
                // Retention has meanwhile deleted the records at this offset, so resume at the new log start offset.
                // The log start offset itself is validated separately, after each simulation step.
                Ok(Some((code, ..)))
                    if code == ErrorCode::OffsetOutOfRange.code()
                        && self.max_log_start(key) > at =>
                {
                    log_start = self.max_log_start(key);
                    at = log_start;
                    all.clear();
                }
                // A jump of the clock shortly before convergence has made the leader's session expire.
                Ok(Some((code, ..)))
                    if code == ErrorCode::NotLeaderOrFollower.code() && self.is_cluster() =>
                {
                    self.run_background_once().await;
                }
                // Without the idle day, a node that has just started may not know its remote segments yet.
                Ok(Some((code, ..)))
                    if code == ErrorCode::KafkaStorageError.code()
                        && self.options.has_factor(Factor::Backups) =>
                {
                    self.run_background_once().await;
                }
                other => {
                    return self.model.record_violation(format!(
                        "failed to read {key:?} at offset {at}: {other:?}"
                    ));
                }
            }
        }
        if at < end {
            self.model.record_violation(format!(
                "{key:?}: the log ends at {end}, but only offsets below {at} become visible"
            ));
        }
        let found = self
            .model
            .log_model_mut(key)
            .check_full_read(log_start, &all);
        match found.and_then(|()| self.model.log_model_mut(key).check_history(log_start, &all)) {
            Ok(records) => self.model.event_counts.checked_records += records,
            Err(reason) => self.model.record_violation(format!("{key:?}: {reason}")),
        }
    }

    async fn verify_group(&mut self, group: &str, partitions: i32) {
        let sent_step = self.trace.step_count() + 1;
        self.trace.start_step();
        for _ in 0..100 {
            let request = fetch_offsets(group, partitions);
            let fetched =
                self.send_and_wait::<OffsetFetchRequest<'_>, _>(8, &request, |response| {
                    let group = response.groups.first()?;
                    let partitions = group.topics.iter().flat_map(|topic| &topic.partitions);
                    let offsets = partitions.map(|one| {
                        let tag = one.metadata.as_deref().unwrap_or_default().to_owned();
                        (one.partition_index, one.committed_offset, tag)
                    });
                    Some((group.error_code, offsets.collect::<Vec<_>>()))
                });
            match fetched.await {
                Ok(Some((0, offsets))) => {
                    for (index, offset, tag) in offsets {
                        let found = self.model.groups.check_fetched_offset(
                            group,
                            STATIC_TOPICS[0],
                            index,
                            (offset, &tag),
                            sent_step,
                        );
                        self.model.record_if_violation(found);
                    }
                    return;
                }
                // The coordinator is still loading.
                Ok(Some((14..=16, _))) => self.run_background_once().await,
                other => {
                    return self.model.record_violation(format!(
                        "failed to fetch the offsets of {group}: {other:?}"
                    ));
                }
            }
        }
        self.model.record_violation(format!(
            "the coordinator of {group} did not become available"
        ));
    }
}
