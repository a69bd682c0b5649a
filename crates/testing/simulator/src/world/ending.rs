//! The setup and final phases of a run. Setup creates the permanent topics. The final phase heals all faults; every
//! client must then get its responses, and all acknowledged data must be present.

use super::{World, tiers};
use crate::application::Application;
use crate::clients::{STATIC_TOPICS, fetch_offsets, plain_fetch, read};
use crate::link::SimConnection;
use crate::model::{Change, Key};
use protocol::frame;
use protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig, CreateTopicsRequest};
use protocol::messages::fetch_request::FetchRequest;
use protocol::messages::find_coordinator_request::FindCoordinatorRequest;
use protocol::messages::offset_fetch_request::OffsetFetchRequest;
use protocol::wire::{Decode, Encode, Reader, Records, Request};
use server::SteppedNode;
use std::borrow::Cow;
use std::collections::BTreeSet;
use types::ErrorCode;

/// The index of the client that performs the final verification.
const ONLOOKER: usize = 99;
/// The number of steps within which all clients must finish once faults have stopped.
const SETTLE_STEPS: u64 = 40_000;
/// The corresponding step limit for a cluster, which needs more steps for the same amount of time.
const CLUSTER_SETTLE_STEPS: u64 = 400_000;
/// The number of iterations within which a cluster must elect a controller and become ready.
const GATHER_TURNS: u64 = 20_000;
/// The number of iterations within which an otherwise idle node must respond to a request.
const ASK_TURNS: u64 = 5_000;

impl World {
    /// Creates the topics that exist for the whole run.
    pub(super) async fn prepare(&mut self) {
        if !self.gather().await {
            return;
        }
        for name in STATIC_TOPICS {
            let partitions = 1 + self.network.below(2) as i32;
            let configs = tiers::configs_of(self.store.is_some());
            let given = configs.iter().map(|(name, value)| CreatableTopicConfig {
                name: Cow::Borrowed(name),
                value: Some(Cow::Borrowed(value)),
                ..CreatableTopicConfig::default()
            });
            let topic = CreatableTopic {
                configs: given.collect(),
                name: Cow::Borrowed(name),
                num_partitions: partitions,
                replication_factor: self.options.brokers().len() as i16,
                ..CreatableTopic::default()
            };
            let request = CreateTopicsRequest { topics: vec![topic], timeout_ms: 30_000, ..Default::default() };
            self.model.topics.ask(Change::Create { name: name.to_owned(), partitions, configs: configs.clone() });
            let made = self
                .ask(7, &request, |answer| answer.topics.first().map(|topic| (topic.error_code, topic.topic_id)))
                .await;
            match made {
                Ok(Some((0, id))) => self.model.topics.confirmed(Some(id)),
                other => return self.model.breach(format!("topic {name} cannot be made: {other:?}")),
            }
        }
        let request = FindCoordinatorRequest { coordinator_keys: vec![Cow::Borrowed("crew")], ..Default::default() };
        for _ in 0..10 {
            let found = self.ask(4, &request, |answer| answer.coordinators.first().map(|one| one.error_code)).await;
            match found {
                Ok(Some(0)) => {
                    if self.keeps_books() {
                        self.open_books().await;
                    }
                    if self.shares_records() {
                        self.open_shares().await;
                    }
                    return;
                }
                Ok(_) => self.turn().await,
                Err(what) => return self.model.breach(what),
            }
        }
        self.model.breach("no coordinator is found".to_owned());
    }

    /// Runs the nodes until the cluster has converged. Returns `false` if it does not.
    async fn gather(&mut self) -> bool {
        for _ in 0..GATHER_TURNS {
            if self.lacks().is_none() {
                return true;
            }
            self.turn().await;
        }
        let lacks = self.lacks();
        self.model.breach(format!("the nodes do not come together: {lacks:?}"));
        false
    }

    /// Sends a request while only the nodes' background work runs, and applies `take` to the response.
    pub(super) async fn ask<R: Request + Encode, T>(
        &mut self,
        version: i16,
        request: &R,
        take: impl FnOnce(R::Response<'_>) -> T,
    ) -> Result<T, String> {
        let frame = frame::encode_request(R::KEY, version, 1, Some("onlooker"), request);
        let frame = frame.map_err(|error| error.to_string())?;
        let mut at = self.node_for(ONLOOKER, &frame);
        // A large time jump just before the cluster converged may only now expire broker sessions.
        if at.is_none() && self.gather().await {
            at = self.node_for(ONLOOKER, &frame);
        }
        let node = at.and_then(|at| self.machines[at].node.as_mut());
        let Some(node) = node else { return Err("the node is down".to_owned()) };
        let mut link = SimConnection::new(node, ONLOOKER);
        link.send(frame);
        link.deliver(&mut self.trace);
        for _ in 0..ASK_TURNS {
            if link.can_settle() {
                link.settle(&mut self.trace);
            }
            if let Some(reply) = link.receive() {
                let mut reader = Reader::new(&reply);
                let header = frame::decode_response_header(&mut reader, R::KEY, version);
                header.map_err(|error| error.to_string())?;
                return R::Response::decode(&mut reader, version).map(take).map_err(|error| error.to_string());
            }
            self.turn().await;
        }
        Err(format!("{} was not answered", R::KEY.name()))
    }

    /// Runs one iteration of all nodes' background work and inter-node messages.
    pub(super) async fn turn(&mut self) {
        let has_tasks = self.has_tasks();
        for at in 0..self.machines.len() {
            for dir in 0..self.machines[at].stages.len() {
                self.commit(at, dir);
            }
            if let Some(node) = &mut self.machines[at].node {
                node.publish();
                node.coordinate();
                node.read_cold();
                node.housekeep();
                if self.options.nodes > 1 {
                    node.take_quorum_turn();
                }
                if has_tasks {
                    node.run_tasks();
                }
            }
        }
        self.carry_messages();
        for hop in self.between.hops().collect::<Vec<_>>() {
            self.between.carry(hop, &mut self.trace);
        }
        self.pass(1).await;
    }

    /// Runs the final phase: stops injecting faults, waits for the clients to finish, and verifies the final state.
    pub(super) async fn end(&mut self) {
        self.is_ending = true;
        self.trace.note("ending", [0; 4]);
        self.between.heal();
        for at in 0..self.machines.len() {
            let machine = &self.machines[at];
            machine.disk.clear_faults();
            machine.disk.limit_room(None);
            machine.disk.cut_power_after(u64::MAX >> 1);
            if machine.is_without_dir || machine.is_troubled() {
                self.kill(at);
            }
        }
        self.hurry_store();
        self.application.iter().for_each(Application::finish_input);
        self.settle().await;
        self.application = None;
        if self.is_finished() || self.model.is_damaged {
            return;
        }
        self.last_restart().await;
        if !self.is_finished() && self.store.is_some() {
            self.rest_a_day().await;
        }
        if !self.is_finished() {
            self.inspect().await;
        }
        self.model.seen.disk_faults += self.machines.iter().map(|machine| machine.disk.faults_struck()).sum::<u64>();
    }

    async fn settle(&mut self) {
        let steps = if self.is_cluster() || self.options.streams { CLUSTER_SETTLE_STEPS } else { SETTLE_STEPS };
        let until = self.trace.steps() + steps;
        while self.trace.steps() < until && !self.is_finished() {
            self.step().await;
            // Checking all clients and nodes in every step would dominate the run time.
            if self.trace.steps().is_multiple_of(64) && self.waits_for().or_else(|| self.lacks()).is_none() {
                return;
            }
        }
        let stranded = self.stranded();
        if !stranded.is_empty() {
            self.end_stranded(&stranded).await;
        } else if let Some(what) = self.waits_for().or_else(|| self.lacks())
            && !self.model.is_damaged
        {
            self.model.breach(format!("nothing goes wrong any more, and yet {what}"));
        }
    }

    /// Ends a run in which some partitions need an operator, which may block any client. All other partitions must
    /// converge and contain all acknowledged records.
    async fn end_stranded(&mut self, stranded: &BTreeSet<Key>) {
        self.model.seen.stranded += 1;
        for _ in 0..GATHER_TURNS {
            if self.lacks_but_for(stranded).is_none() {
                break;
            }
            self.turn().await;
        }
        match self.lacks_but_for(stranded) {
            Some(what) => self.model.breach(format!("beside the stranded partitions, {what}")),
            None => self.inspect_partitions(stranded).await,
        }
        self.is_over = true;
    }

    fn waits_for(&self) -> Option<String> {
        let mut clients = (0..self.clients.len()).filter(|client| self.takes_part(*client));
        clients.find_map(|at| self.clients[at].waits_for()).or_else(|| self.application.as_ref()?.waits_for())
    }

    /// Restarts all nodes once more, using a kind of exit that the run allows. Acknowledged records must survive this.
    async fn last_restart(&mut self) {
        let faults = self.options.faults;
        let kind = self.scheduler.below(3);
        for at in 0..self.machines.len() {
            match kind {
                0 if faults.power_cuts => {
                    let left = self.machines[at].disk.crash();
                    self.power_cut(at, left);
                }
                1 if faults.kills => self.kill(at),
                _ if faults.restarts => self.stop(at),
                _ => return,
            }
        }
        (0..self.machines.len()).for_each(|at| self.start(at));
        self.look();
        if self.is_cluster() {
            self.settle().await;
        }
    }

    async fn inspect(&mut self) {
        self.inspect_partitions(&BTreeSet::new()).await;
        let first = self.model.topics.iter().find(|(name, _)| *name == STATIC_TOPICS[0]);
        let partitions = first.map_or(0, |(_, topic)| topic.partitions);
        for group in ["crew", "solo-8"] {
            self.inspect_group(group, partitions).await;
        }
        self.close_books().await;
    }

    /// Reads and validates all partitions except the `spared` ones.
    async fn inspect_partitions(&mut self, spared: &BTreeSet<Key>) {
        let topics: Vec<(String, types::Uuid, i32)> =
            self.model.topics.iter().map(|(name, topic)| (name.to_owned(), topic.id, topic.partitions)).collect();
        for (name, id, partitions) in &topics {
            for index in 0..*partitions {
                if !self.model.log((*id, index)).is_doomed && !spared.contains(&(*id, index)) {
                    self.inspect_partition((*id, index)).await;
                    if self.is_cluster() {
                        self.model.check(self.match_logs(&format!("{name}-{index}")));
                    }
                }
            }
        }
    }

    /// Returns the highest log start offset among a partition's replicas.
    fn latest_start(&self, key: Key) -> i64 {
        let views = self.machines.iter().filter_map(|machine| machine.node.as_ref()).flat_map(SteppedNode::partitions);
        let replicas = views.filter(|view| (view.topic_id, view.partition.partition.0) == key);
        replicas.map(|view| view.log_start.0).max().unwrap_or(0)
    }

    async fn inspect_partition(&mut self, key: Key) {
        let views = self.machines.iter().filter_map(|machine| machine.node.as_ref()).flat_map(SteppedNode::partitions);
        let Some(view) = views.into_iter().find(|view| (view.topic_id, view.partition.partition.0) == key) else {
            return self.model.breach(format!("{key:?} is not there any more"));
        };
        let (mut log_start, end) = (view.log_start.0, view.log_end.0);
        let (mut at, mut all) = (log_start, Vec::new());
        let floor = self.model.log(key).floor();
        for _ in 0..ASK_TURNS {
            if at >= end {
                break;
            }
            let request = plain_fetch(key, -1, at);
            let fetched = self.ask::<FetchRequest<'_>, _>(16, &request, |answer| {
                let data = answer.responses.first().and_then(|topic| topic.partitions.first())?;
                let records = match &data.records {
                    Records::Bytes(bytes) => read(bytes, at),
                    Records::Null | Records::Spliced(_) => Ok(Vec::new()),
                };
                Some((data.error_code, data.high_watermark, data.log_start_offset, records))
            });
            match fetched.await {
                Ok(Some((0, high_watermark, start, Ok(records)))) => {
                    let found = self.model.log(key).read(floor, at, (high_watermark, start), &records);
                    self.model.check(found.map_err(|what| format!("{key:?}: {what}")));
                    at = records.last().map_or(at, |(last, _)| last + 1);
                    all.extend(records.iter().copied());
                    if records.is_empty() {
                        // Not committed yet.
                        self.turn().await;
                    }
                }
                // Retention has advanced in the meantime. The log start offset is validated after each step.
                Ok(Some((code, ..))) if code == ErrorCode::OffsetOutOfRange.code() && self.latest_start(key) > at => {
                    log_start = self.latest_start(key);
                    at = log_start;
                    all.clear();
                }
                other => return self.model.breach(format!("{key:?} cannot be read at {at}: {other:?}")),
            }
        }
        if at < end {
            self.model.breach(format!("{key:?}: the log ends at {end}, and only what is before {at} is ever visible"));
        }
        let found = self.model.log(key).read_whole(log_start, &all);
        match found.and_then(|()| self.model.log(key).judge(log_start, &all)) {
            Ok(records) => self.model.seen.judged += records,
            Err(what) => self.model.breach(format!("{key:?}: {what}")),
        }
    }

    async fn inspect_group(&mut self, group: &str, partitions: i32) {
        let asked = self.trace.steps() + 1;
        self.trace.step();
        for _ in 0..100 {
            let request = fetch_offsets(group, partitions);
            let looked = self.ask::<OffsetFetchRequest<'_>, _>(8, &request, |answer| {
                let group = answer.groups.first()?;
                let partitions = group.topics.iter().flat_map(|topic| &topic.partitions);
                let offsets = partitions.map(|one| {
                    let tag = one.metadata.as_deref().unwrap_or_default().to_owned();
                    (one.partition_index, one.committed_offset, tag)
                });
                Some((group.error_code, offsets.collect::<Vec<_>>()))
            });
            match looked.await {
                Ok(Some((0, offsets))) => {
                    for (index, offset, tag) in offsets {
                        let found = self.model.groups.read(group, STATIC_TOPICS[0], index, (offset, &tag), asked);
                        self.model.check(found);
                    }
                    return;
                }
                // The coordinator is still loading.
                Ok(Some((14..=16, _))) => self.turn().await,
                other => return self.model.breach(format!("the offsets of {group} cannot be read: {other:?}")),
            }
        }
        self.model.breach(format!("the coordinator of {group} does not come up"));
    }
}
