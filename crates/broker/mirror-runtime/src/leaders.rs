//! The mirrored partitions that this node leads. Everything here runs on one thread.
//!
//! For each mirror, `routing` finds a partition's source broker, `alignment` compares the two logs, and `fetcher`
//! appends the batches. Any error sends the partition back to routing.

mod alignment;
mod cutover;
mod fetcher;
mod leader;
mod removal;
mod routing;

use crate::{LOCAL_TIMEOUT, MirrorManager, TICK, TaskGuard};
use config::MirrorConfig;
use leader::{Leaders, MirrorLeader};
use metadata::{MetadataImage, Mirror};
use protocol::messages::alter_mirror_topics_request::{
    AlterMirrorTopicsRequest, MirrorPartitionEpoch, MirrorTopicChange,
};
use protocol::messages::sync_mirror_replicas_request::SyncMirrorReplicasRequest;
use protocol::messages::sync_mirror_replicas_response::MirrorLeaderStatus;
use protocol::mirror::MirrorTopicAction;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};
use types::{Offset, Uuid};

/// What the operator can do about a partition that cannot continue.
const COPY_AGAIN_ADVICE: &str = "Save the records that you need first, because this may be their only copy. Deleting \
                                 the topic on this cluster then destroys them, and mirrors it again";

/// The number of partitions in one request to raise leader epochs, whose records must fit in one metadata batch.
const MAX_RAISED_PARTITIONS: usize = 5_000;

pub(crate) type SyncRequest = (
    SyncMirrorReplicasRequest,
    oneshot::Sender<Vec<MirrorLeaderStatus<'static>>>,
);

/// One mirror's partitions on this node.
struct LocalMirror {
    definition: Mirror,
    /// The parsed settings, or `None` if they are invalid, which routing reports.
    config: Option<MirrorConfig>,
    leaders: Leaders,
    routing: Option<TaskGuard>,
    epoch_request: Option<TaskGuard>,
}

pub(crate) async fn run(manager: Arc<MirrorManager>, mut requests: mpsc::Receiver<SyncRequest>) {
    let mut mirrors: BTreeMap<Uuid, LocalMirror> = BTreeMap::new();
    let mut applied = None;
    loop {
        let request = tokio::time::timeout(TICK, requests.recv())
            .await
            .ok()
            .flatten();
        let image = manager.replicas.context.image();
        // A request is also the occasion to pick up logs that were opened after the last metadata change.
        if manager.replicas.context.is_ready()
            && (applied.replace(image.provenance()) != Some(image.provenance())
                || request.is_some())
        {
            let mut before = std::mem::take(&mut mirrors);
            for definition in image.mirrors().filter(|mirror| !mirror.state.is_finished()) {
                let mut mirror = before
                    .remove(&definition.id)
                    .unwrap_or_else(|| LocalMirror::new(definition.clone()));
                mirror.apply(&manager, &image, definition);
                mirrors.insert(mirror.definition.id, mirror);
            }
        }
        if let Some((request, response)) = request
            && let Some(mirror) = mirrors.get(&request.mirror_id)
        {
            // The coordinator may have stopped waiting.
            drop(response.send(mirror.sync(&manager, &request).await));
        }
        mirrors
            .values_mut()
            .for_each(|mirror| mirror.request_epochs(&manager));
    }
}

impl LocalMirror {
    fn new(definition: Mirror) -> Self {
        Self {
            config: MirrorConfig::parse(&definition.settings).ok(),
            definition,
            leaders: Leaders::default(),
            routing: None,
            epoch_request: None,
        }
    }

    fn apply(&mut self, manager: &Arc<MirrorManager>, image: &MetadataImage, definition: Mirror) {
        if self.routing.is_some()
            && (!definition.has_fetching_topics()
                || definition.settings != self.definition.settings)
        {
            self.stop_fetching();
        }
        let (mut before, node) = (self.leaders.take(), manager.replicas.context.node_id);
        for (topic, link) in image.mirrored_topics(&definition.name) {
            for (index, registration) in topic
                .partitions_from(0)
                .filter(|(_, one)| one.leader == node)
            {
                let (key, epoch) = ((topic.id(), index), registration.leader_epoch);
                let Some(partition) = manager.replicas.partitions.get(key.0, index) else {
                    continue;
                };
                let leader = match before.remove(&key) {
                    Some(known)
                        if known.epoch == epoch && Arc::ptr_eq(&known.partition, &partition) =>
                    {
                        known
                    }
                    previous => Rc::new(MirrorLeader::new(
                        partition,
                        epoch,
                        link.clone(),
                        previous.as_deref(),
                    )),
                };
                leader.set_mirror_state(definition.state_of(topic.name()));
                self.leaders.borrow_mut().insert(key, leader);
            }
        }
        before.values().for_each(|leader| leader.unassign());
        if definition.has_fetching_topics() && self.routing.is_none() {
            let task = routing::run(
                Arc::clone(manager),
                definition.clone(),
                Rc::clone(&self.leaders),
            );
            self.routing = Some(TaskGuard(manager.spawn(task)));
        }
        if definition.settings != self.definition.settings {
            self.config = MirrorConfig::parse(&definition.settings).ok();
        }
        self.definition = definition;
    }

    fn stop_fetching(&mut self) {
        self.routing = None;
        self.leaders
            .borrow()
            .values()
            .for_each(|leader| leader.unassign());
    }

    async fn sync(
        &self,
        manager: &MirrorManager,
        request: &SyncMirrorReplicasRequest,
    ) -> Vec<MirrorLeaderStatus<'static>> {
        let mut led = Vec::new();
        for directive in &request.replicas {
            let key = (directive.topic_id, directive.partition_index);
            // In a cutover, the offset is above records that may be aborted, so compaction keeps its earlier limit.
            if let Some(partition) = manager
                .replicas
                .partitions
                .get(key.0, key.1)
                .filter(|_| directive.cutover.is_none())
            {
                partition.set_rollback_offset(
                    Offset(directive.rollback_offset),
                    directive.has_transactions,
                );
            }
            led.extend(
                self.leaders
                    .borrow()
                    .get(&key)
                    .map(|leader| (Rc::clone(leader), directive)),
            );
        }
        if let Some(config) = &self.config {
            for (leader, directive) in &led {
                leader.follow_log_start(config, Offset(directive.log_start_offset));
            }
        }
        cutover::advance(manager, &self.definition, &led).await;
        led.iter()
            .filter_map(|(leader, directive)| leader.sync(directive))
            .collect()
    }

    /// Asks the controller for the new leader epochs that partitions are waiting for.
    fn request_epochs(&mut self, manager: &MirrorManager) {
        if self
            .epoch_request
            .as_ref()
            .is_some_and(|request| !request.0.is_finished())
        {
            return;
        }
        let (leaders, mut topics) = (
            self.leaders.borrow(),
            BTreeMap::<Uuid, MirrorTopicChange<'static>>::new(),
        );
        let waiting = leaders
            .iter()
            .filter_map(|(key, leader)| Some((*key, leader, leader.awaited_epoch()?)));
        for ((topic_id, partition_index), leader, source_epoch) in
            waiting.take(MAX_RAISED_PARTITIONS)
        {
            let (name, action) = (
                leader.partition.tp.topic.to_string().into(),
                MirrorTopicAction::RaiseEpochs.name().into(),
            );
            let topic = topics.entry(topic_id).or_insert(MirrorTopicChange {
                name,
                action,
                topic_id,
                ..Default::default()
            });
            topic.source_leader_epoch = topic.source_leader_epoch.max(source_epoch.0);
            topic.partitions.push(MirrorPartitionEpoch {
                partition_index,
                leader_epoch: leader.epoch.0,
                ..Default::default()
            });
        }
        if topics.is_empty() {
            return;
        }
        let request = AlterMirrorTopicsRequest {
            mirror: self.definition.name.clone().into(),
            mirror_id: self.definition.id,
            mirror_version: self.definition.version,
            topics: topics.into_values().collect(),
            ..AlterMirrorTopicsRequest::default()
        };
        let context = Arc::clone(&manager.replicas.context);
        self.epoch_request = Some(TaskGuard(manager.spawn(async move {
            let error = match context.controller.send_request(0, &request, LOCAL_TIMEOUT).await {
                Ok(mut response) => response.failures.pop().map(|failure| failure.reason).or(response.error_message),
                Err(error) => Some(error.message),
            };
            if let Some(error) = error {
                tracing::warn!(mirror = %request.mirror, %error, "failed to raise leader epochs; retrying");
            }
        })));
    }
}

impl Drop for LocalMirror {
    fn drop(&mut self) {
        self.stop_fetching();
    }
}
