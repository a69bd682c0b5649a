//! Restoring deleted topics from tiered storage.
//!
//! A deleted topic's remote segments are retained for `thalweg.tiers.deleted.retention.ms`, and metadata records hold
//! its definition. The restored topic is a new one that names the old one in its configs. Each of its partitions is
//! offline until its leader has adopted the old segments. They are first recorded under the new topic, which keeps
//! using the same objects, and then removed from the old one. If a node crashes between the two steps, a segment
//! belongs to both topics until the next leader completes the transfer.

use super::Key;
use super::work::TieringWorker;
use crate::error::TieringError;
use config::Origin;
use partition::partition::Partition;
use remote_log::layout::reference;
use remote_log::{DeletionState, Event, Place, RemoteSegment, SegmentState, TopicDefinition};

const TOPIC: i8 = 2;

impl TieringWorker {
    /// Adopts the remote segments of the deleted topic that this one restores. Returns false if it restores none.
    pub(super) async fn take_over(&self, key: Key, partition: &Partition) -> Result<bool, TieringError> {
        let Some(origin) = partition.origin() else { return Ok(false) };
        let from = (origin.topic_id, key.1);
        self.tiers.wait_for(from).await.map_err(|refusal| refusal.to_string())?;
        let found = self.tiers.known.lock().logs.get(&from).map(|(place, log)| {
            let copies: Vec<RemoteSegment> = log.segments().cloned().collect();
            (place.clone(), copies)
        });
        let Some((old, copies)) = found else { return Ok(true) };
        if *old.topic != *partition.tp.topic {
            tracing::error!(partition = %partition.tp, was = %old.topic, "a deleted topic can only be restored under its original name");
            return Ok(false);
        }
        let new = self.place(key, partition);
        let (mut taken, mut left) = (Vec::new(), Vec::new());
        for copy in copies {
            let change = |state, custom_metadata| {
                let (broker, at) = (self.manager.context.node_id, self.manager.context.clock.wall());
                Event::Changed { id: copy.id, broker, at, custom_metadata, state }
            };
            if !self.tiers.has_copy(&new, copy.id) {
                if copy.state != SegmentState::CopyFinished {
                    // A partial upload, which may still be in progress, or a segment whose deletion had started. It is
                    // deleted with the rest of the old topic.
                    continue;
                }
                let there = reference(&old, &copy);
                let (broker, changed) = (self.manager.context.node_id, self.manager.context.clock.wall());
                let custom_metadata = Some(there.clone());
                let state = SegmentState::CopyStarted;
                taken.push(Event::Begun(RemoteSegment { broker, changed, custom_metadata, state, ..copy.clone() }));
                taken.push(change(SegmentState::CopyFinished, Some(there)));
            }
            left.extend([SegmentState::DeleteStarted, SegmentState::DeleteFinished].map(|state| change(state, None)));
        }
        self.write(&new, &taken, None).await?;
        self.write(&old, &left, None).await?;
        Ok(true)
    }

    pub(super) fn deletion(&self, state: DeletionState) -> Event {
        Event::Deleted { broker: self.manager.context.node_id, at: self.manager.context.clock.wall(), state }
    }

    /// Returns the topic's definition if the metadata records do not contain it yet.
    pub(super) fn blueprint_to_tell(&self, place: &Place) -> Option<String> {
        let image = self.manager.context.quorum.borrowed_image();
        let topic = image.topics().by_id(place.topic_id)?;
        let first = topic.partition(0)?;
        let configs = image.configs(TOPIC, topic.name()).filter(|(name, _)| *name != Origin::CONFIG);
        let now = TopicDefinition {
            partitions: i32::try_from(topic.partition_count()).unwrap_or(i32::MAX),
            // Replicas that are being added do not count twice.
            replicas: i16::try_from(first.replicas.len() - first.adding.len()).unwrap_or(i16::MAX),
            configs: configs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
        };
        let (now, known) = (now.to_json(), self.tiers.known.lock());
        let told = known.blueprints.get(&(place.topic_id, place.partition));
        told.is_none_or(|told| **told != *now).then_some(now)
    }

    /// Records the topic's definition once it has a remote segment, and whenever the definition changes.
    pub(super) async fn tell_blueprint(&self, place: &Place) -> Result<(), TieringError> {
        let newest = {
            let known = self.tiers.known.lock();
            known.logs.get(&(place.topic_id, place.partition)).and_then(|(_, log)| log.newest().cloned())
        };
        let Some((newest, blueprint)) = newest.zip(self.blueprint_to_tell(place)) else { return Ok(()) };
        // Write the same state again, which Kafka treats as a retry.
        let RemoteSegment { id, broker, changed: at, custom_metadata, state, .. } = newest;
        self.write(place, &[Event::Changed { id, broker, at, custom_metadata, state }], Some(&blueprint)).await
    }
}
