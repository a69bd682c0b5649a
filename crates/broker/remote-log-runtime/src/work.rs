//! The leader's tiering tasks: uploading closed segments, deleting unneeded remote segments and advancing log start
//! offsets.

use super::metadata_topic::{MetadataTopic, follow};
use super::{Key, RemoteLogManager};
use crate::error::TieringError;
use client::{Client, ClientOptions};
use network::{ChannelOptions, ClientSecurity, PeerTransport};
use node_context::broker_config;
use partition::ReplicaManager;
use partition::partition::Partition;
use partition_log::{DiskError, SegmentIndexes, SegmentReader};
use remote_log::layout::Indexes;
use remote_log::{Event, LocalLog, LocalSegment, Place, Plan, RemoteSegment, SegmentState};
use remote_storage::{Copied, Source};
use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use types::Uuid;

/// The number of partitions processed concurrently. Each may hold part of an upload in memory.
const AT_ONCE: usize = 2;
/// The backoff between attempts to connect to the node's own cluster.
const RETRY: Duration = Duration::from_millis(250);
/// A partition's initial backoff after a failure. It doubles with each failure.
const PAUSE_MIN: Duration = Duration::from_secs(1);
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(300);
/// The timeout for the node's requests to its own cluster.
const API_TIMEOUT: Duration = Duration::from_secs(30);

/// The connection settings for the node's own cluster.
pub struct LocalClusterAccess {
    /// The address of the node's inter-broker listener.
    pub bootstrap: String,
    /// The TLS and SASL settings for that listener.
    pub security: Option<Arc<ClientSecurity>>,
    /// In-memory transport used by the simulator. `None` in production.
    pub peers: Option<Arc<dyn PeerTransport>>,
}

/// A partition's backoff after a failure.
pub(super) struct TieringBackoff {
    pub(super) until: Instant,
    pub(super) time: Duration,
}

pub(super) struct TieringWorker {
    pub(super) manager: Arc<ReplicaManager>,
    pub(super) tiers: Arc<RemoteLogManager>,
    pub(super) client: Client,
    topic: MetadataTopic,
    pub(super) paused: RefCell<BTreeMap<Key, TieringBackoff>>,
}

/// Runs the tiering tasks until dropped. Must run where local tasks can be spawned.
pub async fn run(manager: Arc<ReplicaManager>, tiers: Arc<RemoteLogManager>, cluster: LocalClusterAccess) {
    let interval = manager.context.config.number("remote.log.manager.task.interval.ms");
    let interval = Duration::from_millis(u64::try_from(interval).unwrap_or(1));
    // Most nodes with tiered storage enabled have no tiered topics at first.
    while !manager.partitions.all().iter().any(|partition| partition.is_tiered() || partition.gives_tiers_up())
        && manager.context.image().topics().by_name(remote_log::METADATA_TOPIC).is_none()
    {
        tokio::time::sleep(RETRY).await;
    }
    let (client, topic) = open(&manager, &cluster).await;
    tokio::task::spawn_local(follow(Arc::clone(&manager), Arc::clone(&tiers), client.clone(), topic.partitions()));
    let work = Rc::new(TieringWorker { manager, tiers, client, topic, paused: RefCell::default() });
    tokio::task::spawn_local(Rc::clone(&work).search_for_orphans());
    loop {
        let went_on = work.round().await;
        work.measure();
        if !went_on {
            tokio::time::sleep(interval).await;
        }
    }
}

async fn open(manager: &ReplicaManager, cluster: &LocalClusterAccess) -> (Client, MetadataTopic) {
    let client_id = format!("thalweg-tiers-{}", manager.context.node_id);
    let (security, peers) = (cluster.security.clone(), cluster.peers.clone());
    let channel = ChannelOptions { client_id, security, peers, ..ChannelOptions::default() };
    let options = ClientOptions { channel, api_timeout: API_TIMEOUT };
    let mut told = String::new();
    loop {
        let opened = async {
            let client = Client::connect(&cluster.bootstrap, options.clone()).await?;
            let topic = MetadataTopic::open(manager, &client).await?;
            Ok::<_, client::Error>((client, topic))
        };
        match opened.await {
            Ok(opened) => return opened,
            Err(error) => {
                let why = error.to_string();
                if manager.context.is_ready() && why != told {
                    tracing::warn!(%why, "tiered storage is waiting for {}", remote_log::METADATA_TOPIC);
                    told = why;
                }
                tokio::time::sleep(RETRY).await;
            }
        }
    }
}

impl TieringWorker {
    /// Processes every due partition once. Returns whether any has more work to do immediately.
    async fn round(self: &Rc<Self>) -> bool {
        let all = self.manager.partitions.with_keys().into_iter();
        let due = all.filter(|(key, partition)| {
            (partition.is_tiered() || partition.gives_tiers_up()) && self.is_due(*key) && partition.leads()
        });
        let queue = Rc::new(RefCell::new(due.collect::<VecDeque<_>>()));
        let workers: Vec<_> = (0..AT_ONCE)
            .map(|_| {
                let (work, queue) = (Rc::clone(self), Rc::clone(&queue));
                tokio::task::spawn_local(async move {
                    let mut has_more = false;
                    loop {
                        let next = queue.borrow_mut().pop_front();
                        let Some((key, partition)) = next else { return has_more };
                        has_more |= work.look(key, &partition).await;
                    }
                })
            })
            .collect();
        let mut has_more = false;
        for worker in workers {
            has_more |= worker.await.unwrap_or(false);
        }
        self.forget_deleted_topics().await;
        has_more
    }

    pub(super) fn is_due(&self, key: Key) -> bool {
        self.paused.borrow().get(&key).is_none_or(|paused| paused.until <= Instant::now())
    }

    /// Runs one step for a partition, and backs off after a failure.
    async fn look(&self, key: Key, partition: &Arc<Partition>) -> bool {
        match self.step(key, partition).await {
            Ok(has_more) => {
                self.paused.borrow_mut().remove(&key);
                has_more
            }
            Err(why) => {
                let before = self.paused.borrow().get(&key).map(|paused| paused.time);
                let time = before.map_or(PAUSE_MIN, |time| (2 * time).min(PAUSE_MAX));
                self.paused.borrow_mut().insert(key, TieringBackoff { until: Instant::now() + time, time });
                self.manager.context.metrics.tiers.failures.add(1);
                tracing::warn!(partition = %partition.tp, %why, again_in_s = time.as_secs(), "tiered storage lags behind");
                false
            }
        }
    }

    async fn step(&self, key: Key, partition: &Arc<Partition>) -> Result<bool, TieringError> {
        if !self.tiers.known.lock().is_complete(key) {
            return Ok(false);
        }
        if partition.awaits_tiers() {
            return self.restore(key, partition).await.map(|()| true);
        }
        self.tiers.tell(key, partition);
        if partition.gives_tiers_up() {
            return self.delete_all(key).await.map(|()| false);
        }
        let Some((local, policy)) = partition.for_tiers().map_err(|error| error.to_string())? else { return Ok(false) };
        let place = self.place(key, partition);
        let plan = {
            let known = self.tiers.known.lock();
            let none = remote_log::RemoteLog::default();
            let remote = known.logs.get(&key).map_or(&none, |(_, log)| log);
            remote_log::plan(self.manager.context.clock.wall(), self.manager.context.node_id, &policy, &local, remote)
        };
        self.carry_out(&place, partition, &local, plan).await
    }

    /// Restarts a log whose disk was replaced after the records in tiered storage. Apache Kafka 4.4 deletes all remote
    /// segments in this case.
    async fn restore(&self, key: Key, partition: &Partition) -> Result<(), TieringError> {
        let comes_back = self.take_over(key, partition).await?;
        let newest = {
            let known = self.tiers.known.lock();
            known.logs.get(&key).and_then(|(place, log)| {
                let segment = Arc::new(log.newest()?.clone());
                Some(Copied { place: Arc::clone(place), segment })
            })
        };
        let Some(newest) = newest else {
            partition.begin_without_tiers();
            return Ok(());
        };
        let state = self.tiers.state_after(&newest).await.map_err(|fault| fault.to_string())?;
        let end = newest.segment.end();
        let log_start = self.tiers.log_start_before(key, end, &state.epochs);
        partition.restore(end, log_start, &state.epochs, &state.producers).map_err(|refusal| refusal.to_string())?;
        match comes_back {
            true => {
                tracing::info!(partition = %partition.tp, %log_start, %end, "restored the deleted topic's records")
            }
            false => {
                tracing::warn!(partition = %partition.tp, %log_start, %end, "the local disk was empty; resuming the log after tiered storage. Records that were not uploaded \
                     are lost");
            }
        }
        Ok(())
    }

    pub(super) fn place(&self, key: Key, partition: &Partition) -> Arc<Place> {
        let known = self.tiers.known.lock().logs.get(&key).map(|(place, _)| Arc::clone(place));
        known.unwrap_or_else(|| {
            Arc::new(Place { topic: partition.tp.topic.to_string(), topic_id: key.0, partition: key.1 })
        })
    }

    async fn carry_out(
        &self,
        place: &Place,
        partition: &Arc<Partition>,
        local: &LocalLog,
        plan: Plan,
    ) -> Result<bool, TieringError> {
        if plan.log_start > local.log_start {
            partition.want_start(plan.log_start);
            // Persist the log start offset first: after a crash, the log must not start at records that are gone.
            let kept = self.manager.log_dirs[partition.dir()].flusher.want_log_starts().await;
            if kept != Ok(true) || partition.log_start_offset() < plan.log_start {
                return Err(format!("failed to advance the log start offset to {}", plan.log_start).into());
            }
            tracing::info!(partition = %partition.tp, log_start = %plan.log_start, "old records are deleted from all tiers");
            return Ok(true);
        }
        for id in plan.deletions {
            self.delete(place, id).await?;
        }
        let Some(segment) = plan.copy else { return self.tell_blueprint(place).await.map(|()| false) };
        self.copy(place, partition, local, segment).await
    }

    /// Uploads a segment. Returns false if it was deleted in the meantime.
    async fn copy(
        &self,
        place: &Place,
        partition: &Arc<Partition>,
        local: &LocalLog,
        segment: LocalSegment,
    ) -> Result<bool, TieringError> {
        let disk = self.manager.log_dirs[partition.dir()].dir.disk();
        let failed = |error: DiskError| error.to_string();
        let Some(files) = partition.segment_files(segment.first).map_err(failed)? else { return Ok(false) };
        let SegmentIndexes { offsets, times, producers, aborted } = files.read(disk.as_ref()).map_err(failed)?;
        let indexes = Indexes { offsets, times, producers, epochs: files.epochs.into_bytes(), aborted };
        let now = self.manager.context.clock.wall();
        let copy = RemoteSegment {
            id: Uuid::random(&mut self.manager.context.secrets.lock()),
            first: segment.first,
            last: segment.last,
            broker: self.manager.context.node_id,
            max_timestamp: segment.max_timestamp,
            changed: now,
            epochs: local.lineage.between(segment.first, segment.last),
            bytes: u32::try_from(segment.bytes).map_err(|_| "cannot upload a segment larger than 4 GiB")?,
            custom_metadata: None,
            state: SegmentState::CopyStarted,
            has_aborted: indexes.aborted.is_some(),
        };
        self.write(place, &[Event::Begun(copy.clone())], None).await?;
        let pace = self.number("remote.log.manager.copy.max.bytes.per.second") / AT_ONCE as u64;
        let put = self.tiers.store.put((place, &copy), &LogFile(files.log), &indexes, pace).await;
        if let Err(fault) = put {
            // The partial upload's objects are deleted now or in a later pass.
            return Err(match self.delete(place, copy.id).await {
                Ok(()) => fault.to_string().into(),
                Err(also) => format!("{fault}; deleting the segment's objects also failed: {also}").into(),
            });
        }
        let (id, state) = (copy.id, SegmentState::CopyFinished);
        let finished = Event::Changed {
            id,
            broker: copy.broker,
            at: self.manager.context.clock.wall(),
            custom_metadata: None,
            state,
        };
        self.write(place, &[finished], self.blueprint_to_tell(place).as_deref()).await?;
        if !self.tiers.has_copy(place, id) {
            // The deletion is already recorded, so these objects would otherwise remain forever.
            self.tiers.store.delete(place, &copy).await.map_err(|fault| fault.to_string())?;
            return Err("another node abandoned this segment upload while it was in progress".into());
        }
        let metrics = &self.manager.context.metrics.tiers;
        metrics.copied_segments.add(1);
        metrics.copied_bytes.add(segment.bytes);
        tracing::debug!(partition = %partition.tp, first = %segment.first, last = %segment.last, bytes = segment.bytes, "uploaded a segment to tiered storage");
        Ok(true)
    }

    /// Writes a partition's events to the metadata topic.
    pub(super) async fn write(
        &self,
        place: &Place,
        events: &[Event],
        blueprint: Option<&str>,
    ) -> Result<(), TieringError> {
        self.topic.write(&self.tiers, place, events, blueprint, self.manager.context.clock.wall().0).await
    }

    pub(super) fn number(&self, name: &str) -> u64 {
        let value = broker_config(&self.manager.context.config, &self.manager.context.quorum.borrowed_image(), name);
        value.and_then(|value| value.parse().ok()).unwrap_or(u64::MAX)
    }

    fn measure(&self) {
        let (mut bytes, mut waiting) = (0, 0);
        for (key, partition) in self.manager.partitions.with_keys() {
            if let Ok(Some((local, _))) = partition.for_tiers() {
                bytes += self.tiers.size_bytes(key);
                let to = partition.tiered_to();
                waiting += local.segments.iter().filter(|one| one.last >= to).map(|one| one.bytes).sum::<u64>();
            }
        }
        self.manager.context.metrics.tiers.bytes.set(i64::try_from(bytes).unwrap_or(i64::MAX));
        self.manager.context.metrics.tiers.waiting_bytes.set(i64::try_from(waiting).unwrap_or(i64::MAX));
    }
}

/// The log file of a segment being uploaded.
struct LogFile(SegmentReader);

impl Source for LogFile {
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read_at(buffer, position)
    }
}
