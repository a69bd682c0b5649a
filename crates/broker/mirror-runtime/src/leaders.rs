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

use crate::manager::{MirrorManager, SyncRequest};
use crate::task_guard::TaskGuard;
use crate::timing::{LOCAL_TIMEOUT, TICK};
use config::MirrorConfig;
use leader::{Leaders, MirrorLeader};
use metadata::{MetadataImage, Mirror};
use node_context::NodeContext;
use protocol::messages::alter_mirror_topics_request::{
    AlterMirrorTopicsRequest, MirrorPartitionEpoch, MirrorTopicChange,
};
use protocol::messages::sync_mirror_replicas_request::{
    MirrorReplicaDirective, SyncMirrorReplicasRequest,
};
use protocol::messages::sync_mirror_replicas_response::MirrorLeaderStatus;
use protocol::mirror::MirrorTopicAction;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use tokio::sync::mpsc;
use types::{Offset, Uuid};

/// The number of partitions in one request to raise leader epochs, whose records must fit in one metadata batch.
const MAX_RAISED_PARTITIONS: usize = 5_000;

/// One mirror's partitions on this node.
struct LocalMirror {
    definition: Mirror,
    /// The parsed settings, or `None` if they are invalid, which routing reports.
    config: Option<MirrorConfig>,
    leaders: Leaders,
    routing: Option<TaskGuard>,
    epoch_request: Option<TaskGuard>,
}

/// Follows the metadata and handles the coordinator's requests, until the future is dropped.
pub(crate) async fn run(manager: Arc<MirrorManager>, mut requests: mpsc::Receiver<SyncRequest>) {
    let mut mirrors: BTreeMap<Uuid, LocalMirror> = BTreeMap::new();
    let mut applied_provenance = None;

    loop {
        let request = tokio::time::timeout(TICK, requests.recv())
            .await
            .unwrap_or(None);

        let image = manager.replicas.context.image();
        // A request is also the occasion to pick up logs that were opened after the last metadata change.
        let is_update_due = applied_provenance != Some(image.provenance()) || request.is_some();
        if manager.replicas.context.is_ready() && is_update_due {
            applied_provenance = Some(image.provenance());
            update_mirrors(&manager, &image, &mut mirrors);
        }

        if let Some((request, response)) = request
            && let Some(mirror) = mirrors.get(&request.mirror_id)
        {
            let statuses = mirror.sync(&manager, &request).await;
            // The coordinator may have stopped waiting.
            drop(response.send(statuses));
        }

        for mirror in mirrors.values_mut() {
            mirror.request_epochs(&manager);
        }
    }
}

/// Makes `mirrors` match the unfinished mirrors in `image`. Dropping one of the others stops its fetching.
fn update_mirrors(
    manager: &Arc<MirrorManager>,
    image: &MetadataImage,
    mirrors: &mut BTreeMap<Uuid, LocalMirror>,
) {
    let mut previous = std::mem::take(mirrors);

    for definition in image.mirrors().filter(|mirror| !mirror.state.is_finished()) {
        let mut mirror = previous
            .remove(&definition.id)
            .unwrap_or_else(|| LocalMirror::new(definition.clone()));
        mirror.apply(manager, image, definition);
        mirrors.insert(mirror.definition.id, mirror);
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

    /// Applies the mirror's latest `definition`, and starts or stops fetching accordingly.
    fn apply(&mut self, manager: &Arc<MirrorManager>, image: &MetadataImage, definition: Mirror) {
        let should_fetch = definition.has_fetching_topics();
        let has_new_settings = definition.settings != self.definition.settings;
        if self.routing.is_some() && (!should_fetch || has_new_settings) {
            self.stop_fetching();
        }

        self.update_leaders(manager, image, &definition);

        if should_fetch && self.routing.is_none() {
            let task = routing::run(
                Arc::clone(manager),
                definition.clone(),
                Rc::clone(&self.leaders),
            );
            self.routing = Some(TaskGuard(manager.spawn(task)));
        }

        if has_new_settings {
            self.config = MirrorConfig::parse(&definition.settings).ok();
        }
        self.definition = definition;
    }

    /// Makes `leaders` match the mirror's partitions that this node leads. A partition keeps its state for as long as
    /// its leader epoch and its log stay the same.
    fn update_leaders(&self, manager: &MirrorManager, image: &MetadataImage, definition: &Mirror) {
        let local_node = manager.replicas.context.node_id;
        let mut previous_leaders = self.leaders.take();

        for (topic, link) in image.mirrored_topics(&definition.name) {
            for (index, registration) in topic.partitions_from(0) {
                if registration.leader != local_node {
                    continue;
                }
                let Some(partition) = manager.replicas.partitions.get(topic.id(), index) else {
                    continue;
                };

                let key = (topic.id(), index);
                let epoch = registration.leader_epoch;
                let previous = previous_leaders.remove(&key);
                let leader = match previous {
                    Some(leader) if leader.is_for(&partition, epoch) => leader,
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

        for deposed in previous_leaders.values() {
            deposed.unassign();
        }
    }

    fn stop_fetching(&mut self) {
        self.routing = None;
        for leader in self.leaders.borrow().values() {
            leader.unassign();
        }
    }

    /// Applies the coordinator's directives, and returns the status of the partitions that this node leads.
    async fn sync(
        &self,
        manager: &MirrorManager,
        request: &SyncMirrorReplicasRequest,
    ) -> Vec<MirrorLeaderStatus<'static>> {
        let mut led = Vec::new();
        for directive in &request.replicas {
            apply_rollback_offset(manager, directive);

            let key = (directive.topic_id, directive.partition_index);
            if let Some(leader) = self.leaders.borrow().get(&key) {
                led.push((Rc::clone(leader), directive));
            }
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
        let is_in_flight = self
            .epoch_request
            .as_ref()
            .is_some_and(|task| !task.is_finished());
        if is_in_flight {
            return;
        }
        let topics = self.epoch_changes();
        if topics.is_empty() {
            return;
        }

        let request = AlterMirrorTopicsRequest {
            mirror: self.definition.name.clone().into(),
            mirror_id: self.definition.id,
            mirror_version: self.definition.version,
            topics,
            ..AlterMirrorTopicsRequest::default()
        };
        let context = Arc::clone(&manager.replicas.context);
        self.epoch_request = Some(TaskGuard(manager.spawn(raise_epochs(context, request))));
    }

    /// Returns a change for each topic with partitions that are waiting for a new leader epoch.
    fn epoch_changes(&self) -> Vec<MirrorTopicChange<'static>> {
        let mut topics = BTreeMap::new();
        let mut partition_count = 0;

        for (&(topic_id, partition_index), leader) in self.leaders.borrow().iter() {
            let Some(source_epoch) = leader.awaited_epoch() else {
                continue;
            };

            let topic = topics.entry(topic_id).or_insert_with(|| MirrorTopicChange {
                name: leader.partition.tp.topic.to_string().into(),
                action: MirrorTopicAction::RaiseEpochs.name().into(),
                topic_id,
                ..Default::default()
            });
            topic.source_leader_epoch = topic.source_leader_epoch.max(source_epoch.0);
            topic.partitions.push(MirrorPartitionEpoch {
                partition_index,
                leader_epoch: leader.epoch.0,
                ..Default::default()
            });

            partition_count += 1;
            if partition_count == MAX_RAISED_PARTITIONS {
                break;
            }
        }
        topics.into_values().collect()
    }
}

/// Tells the local replica of a partition, if there is one, from which offset a failover may roll it back.
fn apply_rollback_offset(manager: &MirrorManager, directive: &MirrorReplicaDirective) {
    // In a cutover, the offset is above records that may be aborted, so compaction keeps its earlier limit.
    if directive.cutover.is_some() {
        return;
    }

    let partitions = &manager.replicas.partitions;
    if let Some(partition) = partitions.get(directive.topic_id, directive.partition_index) {
        partition.set_rollback_offset(
            Offset(directive.rollback_offset),
            directive.has_transactions,
        );
    }
}

/// Sends a request to raise leader epochs, and logs a failure.
async fn raise_epochs(context: Arc<NodeContext>, request: AlterMirrorTopicsRequest<'static>) {
    let result = context
        .controller
        .send_request(0, &request, LOCAL_TIMEOUT)
        .await;

    let error = match result {
        Ok(mut response) => match response.failures.pop() {
            Some(failure) => Some(failure.reason),
            None => response.error_message,
        },
        Err(error) => Some(error.message),
    };
    if let Some(error) = error {
        tracing::warn!(mirror = %request.mirror, %error, "failed to raise leader epochs; retrying");
    }
}

impl Drop for LocalMirror {
    fn drop(&mut self) {
        self.stop_fetching();
    }
}
