//! Deletion from tiered storage: single remote segments, deleted topics and orphaned objects.

use super::Key;
use super::metadata_topic::leads;
use super::work::{PAUSE_MAX, TieringBackoff, TieringWorker};
use crate::error::TieringError;
use client::{Isolation, read_to_end};
use config::Origin;
use remote_log::{Census, DeletionState, Event, METADATA_TOPIC, Place, RemoteSegment, SegmentState};
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use types::{Timestamp, Uuid};

const TOPIC: i8 = 2;
/// The interval between scans of the entire store for objects left by deleted segments. Each scan lists all objects,
/// which costs one request per thousand.
const SEARCH_EVERY: Duration = Duration::from_hours(6);
/// The delay before the first scan. It is short because a killed node may have left orphans behind.
const FIRST_SEARCH: Duration = Duration::from_mins(10);

impl TieringWorker {
    /// Deletes a remote segment, complete or partial. The deletion is recorded both before and after its objects are
    /// removed.
    pub(super) async fn delete(&self, place: &Place, id: Uuid) -> Result<(), TieringError> {
        let segment = {
            let known = self.tiers.known.lock();
            known.logs.get(&(place.topic_id, place.partition)).and_then(|(_, log)| log.get(id)).cloned()
        };
        let Some(segment) = segment else { return Ok(()) };
        if segment.state < SegmentState::DeleteStarted {
            self.change(place, &segment, SegmentState::DeleteStarted).await?;
        }
        self.tiers.store.delete(place, &segment).await.map_err(|fault| fault.to_string())?;
        self.change(place, &segment, SegmentState::DeleteFinished).await?;
        self.manager.context.metrics.tiers.deleted_segments.add(1);
        Ok(())
    }

    async fn change(&self, place: &Place, segment: &RemoteSegment, state: SegmentState) -> Result<(), TieringError> {
        let (id, broker, at) = (segment.id, self.manager.context.node_id, self.manager.context.clock.wall());
        // Kafka forgets the objects' location unless every record repeats it.
        let custom_metadata = segment.custom_metadata.clone();
        self.write(place, &[Event::Changed { id, broker, at, custom_metadata, state }], None).await
    }

    /// Deletes all remote segments of a partition.
    pub(super) async fn delete_all(&self, key: Key) -> Result<(), TieringError> {
        let all = self.tiers.known.lock().logs.get(&key).map(|(place, log)| {
            let ids: Vec<Uuid> = log.segments().map(|segment| segment.id).collect();
            (Arc::clone(place), ids, log.deleted().is_some())
        });
        let Some((place, ids, is_marked)) = all else { return Ok(()) };
        for id in ids {
            self.delete(&place, id).await?;
        }
        if is_marked {
            self.write(&place, &[self.deletion(DeletionState::Finished)], None).await?;
        }
        Ok(())
    }

    /// Deletes the remote segments of deleted topics once they can no longer be restored. The leader of the
    /// corresponding metadata partition does this. It resumes after any failure or restart, because the metadata
    /// records list what must be deleted.
    pub(super) async fn forget_deleted_topics(&self) {
        let kept_ms = i64::try_from(self.number("thalweg.tiers.deleted.retention.ms")).unwrap_or(i64::MAX);
        for (key, deleted) in self.deleted_partitions() {
            let is_over = deleted.is_some_and(|at| self.manager.context.clock.wall().millis_since(at) > kept_ms);
            let done = match deleted {
                None if kept_ms > 0 => self.mark(key).await,
                Some(_) if !is_over => continue,
                _ => self.delete_all(key).await,
            };
            match done {
                Ok(()) if deleted.is_none() && kept_ms > 0 => {
                    tracing::info!(topic_id = %key.0, partition = key.1, kept_ms, "the copies of a deleted topic are kept for now");
                }
                Ok(()) => {
                    tracing::info!(topic_id = %key.0, partition = key.1, "the copies of a deleted topic are deleted");
                }
                Err(why) => {
                    let until = Instant::now() + PAUSE_MAX;
                    self.paused.borrow_mut().insert(key, TieringBackoff { until, time: PAUSE_MAX });
                    self.manager.context.metrics.tiers.failures.add(1);
                    tracing::warn!(topic_id = %key.0, partition = key.1, %why, "copies of a deleted topic stay for now");
                }
            }
        }
    }

    /// Records when a topic's deletion was noticed. The retention of its remote segments starts then.
    async fn mark(&self, key: Key) -> Result<(), TieringError> {
        let place = self.tiers.known.lock().logs.get(&key).map(|(place, _)| Arc::clone(place));
        let Some(place) = place else { return Ok(()) };
        self.write(&place, &[self.deletion(DeletionState::Marked)], None).await
    }

    /// Returns the partitions of deleted topics that still have remote segments, and when each deletion was recorded.
    fn deleted_partitions(&self) -> Vec<(Key, Option<Timestamp>)> {
        // This node's cluster metadata may not yet include a topic whose first remote segments it already sees.
        let settled_ms = 2 * i64::try_from(self.number("remote.log.manager.task.interval.ms")).unwrap_or(i64::MAX / 2);
        let (now, image) = (self.manager.context.clock.wall(), self.manager.context.image());
        let origins = image.config_resources(TOPIC).filter_map(|topic| {
            let (_, origin) = image.configs(TOPIC, topic).find(|(name, _)| *name == Origin::CONFIG)?;
            Some(origin.parse::<Origin>().ok()?.topic_id)
        });
        let coming_back: BTreeSet<Uuid> = origins.collect();
        let known = self.tiers.known.lock();
        let is_gone = |key: &Key, log: &remote_log::RemoteLog| {
            image.topics().by_id(key.0).is_none()
                && !coming_back.contains(&key.0)
                && log.segments().all(|segment| now.millis_since(segment.changed) > settled_ms)
                && known.is_complete(*key)
                && leads(&self.manager, remote_log::metadata_partition(key.0, key.1, known.partitions))
                && self.is_due(*key)
        };
        let gone = known.logs.iter().filter(|(key, (_, log))| is_gone(key, log));
        gone.map(|(key, (_, log))| (*key, log.deleted())).collect()
    }

    /// Periodically scans the store for objects left by deleted segments. One node does this for the cluster.
    pub(super) async fn search_for_orphans(self: Rc<Self>) {
        let mut pause = FIRST_SEARCH;
        loop {
            tokio::time::sleep(std::mem::replace(&mut pause, SEARCH_EVERY)).await;
            if !leads(&self.manager, 0) {
                continue;
            }
            match self.remove_orphans().await {
                Ok(0) => {}
                Ok(objects) => {
                    tracing::warn!(objects, "removed orphaned objects of deleted segments from tiered storage")
                }
                Err(why) => {
                    tracing::warn!(%why, "failed to scan tiered storage for orphaned objects of deleted segments")
                }
            }
        }
    }

    async fn remove_orphans(&self) -> Result<usize, TieringError> {
        let mut names: Vec<String> = {
            let listed = self.tiers.store.list().await.map_err(|fault| fault.to_string())?;
            listed.into_iter().map(|(name, _)| name).collect()
        };
        // A segment may move to a restored topic while the records are being read. Reading them twice finds it there.
        for _ in 0..2 {
            if !names.is_empty() {
                let census = self.take_census().await.map_err(|error| error.to_string())?;
                names.retain(|name| census.is_orphan(name));
            }
        }
        let count = names.len();
        self.tiers.store.remove(names).await.map_err(|fault| fault.to_string())?;
        Ok(count)
    }

    /// Reads all remote log metadata from the start to the current end.
    async fn take_census(&self) -> Result<Census, client::Error> {
        let mut census = Census::default();
        let count = self.client.refresh_topic(METADATA_TOPIC, false).await?.partitions.len();
        for partition in 0..i32::try_from(count).unwrap_or(i32::MAX) {
            let of = (METADATA_TOPIC, partition);
            read_to_end(&self.client, of, Isolation::ReadUncommitted, &mut |records| {
                records.for_each(&mut |record| {
                    if let Some(Ok((place, event))) = record.value.map(remote_log::decode) {
                        census.apply(&place, &event);
                    }
                    ControlFlow::Continue(())
                })
            })
            .await?;
        }
        Ok(census)
    }
}
