//! Samples the lag of each group that this node coordinates once a minute, and writes the samples to the lag history
//! topic.
//! Sample times are staggered across the minute, so that a thousand groups do not cause a load spike. A new history
//! record overwrites the previous record with the same key. The stored history for a `__consumer_offsets` partition
//! must therefore be loaded before any of that partition's groups is sampled.

use super::count::GroupPartitionLag;
use super::{count, log};
use crate::Coordinators;
use crate::error::InternalTopicError;
use consumer_lag::history::{MINUTE_MS, history_tombstones};
use consumer_lag::{GroupLagHistory, LagHistoryChunk, LagHistoryRecord, PartitionLag};
use group_coordinator::{GroupLagView, GroupShardState};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use types::Timestamp;

/// How often the sampler checks which groups are due.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of groups sampled per iteration. Any other groups that are due wait for the next iteration, one
/// second later.
const MAX_GROUPS_PER_ITERATION: usize = 500;
/// The maximum number of failed attempts to load the stored lag history for a `__consumer_offsets` partition. After
/// that, the partition's groups are sampled as if they had no history.
const MAX_READ_ATTEMPTS: u32 = 60;
/// The maximum number of lag history records that are buffered while their partitions are unavailable. The oldest are
/// dropped first.
const MAX_BUFFERED_RECORDS: usize = 10_000;
/// The time allowed for flushing buffered records on shutdown.
const FLUSH_MAX: Duration = Duration::from_secs(2);
/// The window at the start of each minute over which the groups' sample times are spread. The remaining 10 seconds are
/// a margin, so that a delayed sample still falls within the same minute.
const STAGGER_WINDOW_MS: i64 = 50_000;
/// The parameters of the 64-bit FNV-1a hash.
const FNV_OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x100_0000_01b3;

/// The histories of the groups that this node coordinates.
#[derive(Default)]
pub struct GroupLagHistories(Mutex<SamplerState>);

#[derive(Default)]
struct SamplerState {
    /// The lag histories, keyed by the index of each `__consumer_offsets` partition that this node leads.
    shards: BTreeMap<i32, ShardLagHistories>,
    /// The records that are not in the history topic yet, each with its partition. A record stays here while it is
    /// being written, so that a lag report finds it in one of the two places, and a canceled write does not lose it.
    buffered_records: VecDeque<(i32, LagHistoryRecord)>,
}

#[derive(Default)]
struct ShardLagHistories {
    groups: BTreeMap<Arc<str>, GroupLagHistory>,
    /// Whether the stored lag history for this `__consumer_offsets` partition has been loaded. Its groups are not
    /// sampled until then.
    is_read: bool,
    /// The number of failed attempts to read the log.
    read_failures: u32,
}

/// The lag of each partition that a group consumes, by topic.
type LagByTopic = BTreeMap<Arc<str>, Vec<PartitionLag>>;

/// A group that is due to be sampled.
struct GroupToSample {
    shard: i32,
    id: Arc<str>,
    lag_view: GroupLagView,
}

impl GroupLagHistories {
    /// Returns the total lag, in records, in the latest samples of the groups that this node coordinates.
    pub fn total_records(&self) -> u64 {
        let state = self.0.lock();
        let groups = state
            .shards
            .values()
            .flat_map(|shard| shard.groups.values());
        let topics = groups.flat_map(|history| history.last_sample().topics.values());
        topics
            .filter_map(|topic| topic.lag.records)
            .fold(0, u64::saturating_add)
    }

    /// Calls `see` with a group's history, if this node has one.
    pub(super) fn with_history<T>(
        &self,
        group: &str,
        see: impl FnOnce(&GroupLagHistory) -> T,
    ) -> Option<T> {
        let state = self.0.lock();
        state
            .shards
            .values()
            .find_map(|shard| shard.groups.get(group))
            .map(see)
    }

    /// Returns the chunks of a group's history that may be missing from the history topic. Call this before reading
    /// the topic, because a chunk moves from here to there.
    pub(super) fn unstored_chunks(&self, group: &str) -> Vec<LagHistoryChunk> {
        let state = self.0.lock();
        let mut chunks = Vec::new();

        for shard in state.shards.values() {
            if let Some(history) = shard.groups.get(group) {
                chunks.extend_from_slice(history.open_chunks());
            }
        }

        for (_, record) in &state.buffered_records {
            if let Some(chunk) =
                log::decode_if_of_group(group, &record.key, record.value.as_deref())
            {
                chunks.extend(chunk);
            }
        }

        chunks
    }
}

/// Samples group lag until shutdown, then writes any lag history records that are still buffered.
pub async fn run(coordinators: Arc<Coordinators>, ended: oneshot::Receiver<()>) {
    let sampling = async {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            sample_due_groups(&coordinators).await;
        }
    };
    tokio::select! {
        () = sampling => {}
        _ = ended => {}
    }

    // Flush only if the history topic already exists. It is not worth creating the topic during shutdown for a few
    // minutes of history.
    if !log::topic_exists(&coordinators.context.image()) {
        return;
    }

    coordinators.lag_histories.0.lock().close_shards(|_| true);
    let flushed = tokio::time::timeout(FLUSH_MAX, write_buffered_records(&coordinators)).await;
    if flushed.is_err() {
        tracing::warn!("timed out writing the last minutes of group lag history during shutdown");
    }
}

/// Samples the lag of the groups that are due, and writes any history chunks that are full to the history topic.
async fn sample_due_groups(coordinators: &Arc<Coordinators>) {
    let now = coordinators.context.cluster_time().stamp;
    let GroupLagHistories(state) = &coordinators.lag_histories;

    let (due, unread_shards) = state.lock().find_due(coordinators, now);
    for shard in unread_shards {
        load_history(coordinators, shard, now).await;
    }

    let mut entries: Vec<GroupPartitionLag> = due
        .iter()
        .flat_map(|group| count::consumed_partitions(&group.id, &group.lag_view))
        .collect();
    let needs_exact_timestamp = false;
    count::compute_lag(coordinators, &mut entries, needs_exact_timestamp).await;

    let mut lag_by_group: BTreeMap<Arc<str>, LagByTopic> = BTreeMap::new();
    for entry in entries {
        let topics = lag_by_group.entry(entry.group).or_default();
        topics.entry(entry.topic).or_default().push(entry.count);
    }

    {
        let mut state = state.lock();
        for group in &due {
            let topics = lag_by_group.remove(&group.id).unwrap_or_default();
            state.sample(group, now, &topics);
        }
    }

    write_buffered_records(coordinators).await;
}

/// Returns whether a group needs a sample: it has none since its last scheduled time, or the clock has moved back.
fn is_sample_due(id: &str, history: Option<&GroupLagHistory>, now: Timestamp) -> bool {
    let Some(history) = history else {
        return true;
    };

    let sampled_at = history.last_sample().sampled_at;
    sampled_at.0 < last_sample_time(id, now) || sampled_at > now
}

/// Returns a group's most recent scheduled sample time. Groups are spread over the minute by a hash of their ID.
fn last_sample_time(id: &str, now: Timestamp) -> i64 {
    // Use FNV-1a, which gives well-separated hashes even for group IDs that differ only in their last characters.
    let mut hash = FNV_OFFSET_BASIS;
    for byte in id.bytes() {
        hash = (hash ^ u64::from(byte)).wrapping_mul(FNV_PRIME);
    }

    let offset_ms = (hash % STAGGER_WINDOW_MS.unsigned_abs()).cast_signed();
    (now.0 - offset_ms).div_euclid(MINUTE_MS) * MINUTE_MS + offset_ms
}

impl SamplerState {
    /// Returns the groups that are due for a lag sample, and the `__consumer_offsets` partitions whose stored lag
    /// history must be loaded. Also stops tracking the groups and partitions that this node no longer coordinates.
    fn find_due(
        &mut self,
        coordinators: &Coordinators,
        now: Timestamp,
    ) -> (Vec<GroupToSample>, Vec<i32>) {
        let mut due = Vec::new();
        let mut loaded_shards = BTreeSet::new();
        coordinators.groups.for_each_shard(|index, groups| {
            loaded_shards.insert(index);
            self.remove_deleted_groups(index, groups);
            self.add_due_groups(index, groups, now, &mut due);
        });
        self.close_shards(|index| !loaded_shards.contains(&index));

        let unread = self
            .shards
            .iter()
            .filter(|(_, shard)| !shard.is_read)
            .map(|(index, _)| *index);
        (due, unread.collect())
    }

    /// Stops tracking the groups of shard `index` that no longer exist, and queues tombstones for their history.
    fn remove_deleted_groups(&mut self, index: i32, groups: &GroupShardState) {
        let shard = self.shards.entry(index).or_default();
        let deleted = shard
            .groups
            .extract_if(.., |id, _| groups.group(id).is_none());

        for (id, _) in deleted {
            for tombstone in history_tombstones(&id) {
                self.buffered_records.push_back((index, tombstone));
            }
        }
    }

    /// Adds the groups of shard `index` that need a sample to `due`, up to [`MAX_GROUPS_PER_ITERATION`] in total.
    fn add_due_groups(
        &mut self,
        index: i32,
        groups: &GroupShardState,
        now: Timestamp,
        due: &mut Vec<GroupToSample>,
    ) {
        let shard = self.shards.entry(index).or_default();

        for id in groups.group_ids() {
            if due.len() >= MAX_GROUPS_PER_ITERATION {
                return;
            }

            if is_sample_due(id, shard.groups.get(id), now)
                && let Some(lag_view) = groups.lag_view(id)
            {
                due.push(GroupToSample {
                    shard: index,
                    id: Arc::clone(id),
                    lag_view,
                });
            }
        }
    }

    /// Stops tracking the `__consumer_offsets` partitions for which `is_over` returns true. Any lag history of their
    /// groups that has not been written yet is queued for writing.
    fn close_shards(&mut self, is_over: impl Fn(i32) -> bool) {
        for (index, shard) in self.shards.extract_if(.., |index, _| is_over(*index)) {
            for (id, history) in shard.groups {
                for chunk in history.open_chunks() {
                    self.buffered_records
                        .push_back((index, chunk.to_record(&id)));
                }
            }
        }
    }

    /// Adds a sample to a group's history, and queues the chunks that it completes for writing.
    fn sample(&mut self, group: &GroupToSample, now: Timestamp, topics: &LagByTopic) {
        let Some(shard) = self.shards.get_mut(&group.shard) else {
            return;
        };
        // Skip the sample if the stored lag history has not been loaded yet, because the sample would overwrite it.
        if !shard.is_read {
            return;
        }

        let history = shard.groups.entry(Arc::clone(&group.id)).or_default();
        let has_members = group.lag_view.members > 0;
        for chunk in &history.record_sample(now, topics, has_members) {
            let record = chunk.to_record(&group.id);
            self.buffered_records.push_back((group.shard, record));
        }
    }

    /// Counts a failed attempt to load the history of shard `index`. After too many, the shard starts a new history.
    fn on_read_failure(&mut self, index: i32, reason: &InternalTopicError) {
        let Some(shard) = self.shards.get_mut(&index) else {
            return;
        };

        shard.read_failures += 1;
        if shard.read_failures >= MAX_READ_ATTEMPTS {
            tracing::warn!(index, %reason, "failed to read group lag history; starting a new history");
            shard.is_read = true;
        }
    }

    /// Restores the histories of shard `index` from their stored chunks. `group_ids` are the groups that exist.
    fn restore(
        &mut self,
        index: i32,
        chunks_by_group: BTreeMap<&str, Vec<LagHistoryChunk>>,
        group_ids: &BTreeSet<Arc<str>>,
        now: Timestamp,
    ) {
        let Some(shard) = self.shards.get_mut(&index) else {
            return;
        };
        shard.is_read = true;

        for (id, chunks) in chunks_by_group {
            if let Some(id) = group_ids.get(id) {
                let history = shard.groups.entry(Arc::clone(id)).or_default();
                history.restore_from_chunks(&chunks, now);
            } else {
                // Delete the group's stored lag history, because the group was deleted while no node was sampling it.
                let tombstones = history_tombstones(id).map(|record| (index, record));
                self.buffered_records.extend(tombstones);
            }
        }
    }
}

/// Loads the stored lag history of the groups in `__consumer_offsets` partition `index`, so that new samples extend it.
async fn load_history(coordinators: &Coordinators, index: i32, now: Timestamp) {
    let GroupLagHistories(state) = &coordinators.lag_histories;
    let records = match read_latest_records(coordinators, index).await {
        Ok(records) => records,
        Err(reason) => {
            tracing::debug!(index, %reason, "failed to read group lag history");
            state.lock().on_read_failure(index, &reason);
            return;
        }
    };
    let chunks_by_group = decode_recent_chunks(&records, now);

    let mut group_ids: Option<BTreeSet<Arc<str>>> = None;
    coordinators.groups.with_shard(index, |groups| {
        group_ids = Some(groups.group_ids().cloned().collect());
    });
    // If the coordinator moved to another node while the lag history was being read, the list of its groups is
    // unavailable. Return early, so that the groups are not mistaken for deleted ones.
    let Some(group_ids) = group_ids else {
        return;
    };

    state
        .lock()
        .restore(index, chunks_by_group, &group_ids, now);
}

/// The latest value of each key in a partition of the history topic; `None` for a tombstone.
type LatestRecords = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// Reads partition `index` of the history topic. Returns no records if the topic does not exist.
async fn read_latest_records(
    coordinators: &Coordinators,
    index: i32,
) -> Result<LatestRecords, InternalTopicError> {
    let mut records = LatestRecords::new();
    if !log::topic_exists(&coordinators.context.quorum.committed_image()) {
        return Ok(records);
    }

    let mut keep_latest = |key: &[u8], value: Option<&[u8]>| {
        records.insert(key.to_vec(), value.map(<[u8]>::to_vec));
    };
    log::read(coordinators, index, &mut keep_latest).await?;
    Ok(records)
}

/// Returns the current and previous chunks of each group. A group that has only older chunks gets an empty list.
fn decode_recent_chunks(
    records: &LatestRecords,
    now: Timestamp,
) -> BTreeMap<&str, Vec<LagHistoryChunk>> {
    let mut chunks_by_group: BTreeMap<&str, Vec<LagHistoryChunk>> = BTreeMap::new();
    for (key, value) in records.iter().filter(|(_, value)| value.is_some()) {
        let Some((group, chunk)) = LagHistoryChunk::decode_record(key, value.as_deref()) else {
            continue;
        };

        let chunks = chunks_by_group.entry(group).or_default();
        if let Some(chunk) = chunk
            && chunk.is_current_or_previous(now)
        {
            chunks.push(chunk);
        }
    }
    chunks_by_group
}

/// Writes the buffered records to the lag history topic. Records that a partition rejects are retried in the next
/// iteration.
async fn write_buffered_records(coordinators: &Coordinators) {
    let histories = &coordinators.lag_histories.0;

    let mut by_shard: BTreeMap<i32, Vec<LagHistoryRecord>> = BTreeMap::new();
    for (shard, record) in &histories.lock().buffered_records {
        by_shard.entry(*shard).or_default().push(record.clone());
    }

    if !log::topic_exists(&coordinators.context.image()) {
        let has_samples = by_shard
            .values()
            .flatten()
            .any(|record| record.value.is_some());
        if !has_samples {
            // Tombstones have nothing to delete in a topic that does not exist.
            histories.lock().buffered_records.clear();
            return;
        }

        create_history_topic(coordinators).await;
    }

    for (shard, records) in by_shard {
        match log::write(coordinators, shard, &records).await {
            Ok(()) => {
                // Only this task adds records, so the shard has no others than those in `records`.
                histories
                    .lock()
                    .buffered_records
                    .retain(|(index, _)| *index != shard);
            }
            Err(reason) => on_write_failure(&mut histories.lock().buffered_records, shard, &reason),
        }
    }
}

/// Logs a failed write, and drops the oldest of the `buffered` records if there are too many to keep for a retry.
fn on_write_failure(
    buffered: &mut VecDeque<(i32, LagHistoryRecord)>,
    shard: i32,
    reason: &InternalTopicError,
) {
    tracing::debug!(shard, %reason, "failed to write group lag history");

    let excess = buffered.len().saturating_sub(MAX_BUFFERED_RECORDS);
    if excess > 0 {
        buffered.drain(..excess);
        tracing::warn!(
            shard, %reason, records = excess,
            "failed to write group lag history; dropped the oldest samples"
        );
    }
}

async fn create_history_topic(coordinators: &Coordinators) {
    let Err(reason) = log::create_history_topic(coordinators).await else {
        return;
    };

    let image = coordinators.context.image();
    let is_cluster_stopping = image.brokers().all(|broker| broker.is_shutting_down());
    if !is_cluster_stopping {
        tracing::warn!(%reason, "failed to create the group lag history topic");
    }
}

#[cfg(test)]
mod tests {
    use super::{GroupLagHistories, STAGGER_WINDOW_MS, Timestamp, last_sample_time};
    use consumer_lag::GroupLagHistory;
    use std::collections::{BTreeMap, BTreeSet};

    #[test]
    fn chunk_that_awaits_its_write_is_part_of_the_history() {
        let mut history = GroupLagHistory::default();
        history.record_sample(Timestamp(0), &BTreeMap::new(), true);
        let closed = history.record_sample(Timestamp(11 * 60_000), &BTreeMap::new(), true);
        assert!(!closed.is_empty());

        let histories = GroupLagHistories::default();
        let records = closed.iter().map(|chunk| (0, chunk.to_record("orders")));
        histories.0.lock().buffered_records.extend(records);

        assert_eq!(histories.unstored_chunks("orders"), closed);
        assert_eq!(histories.unstored_chunks("ders"), []);
    }

    #[test]
    fn lag_sample_times_are_spread_over_the_minute_and_repeat_every_minute() {
        let now = 1_766_448_000_000;
        let ids: Vec<String> = (0..1_000).map(|at| format!("group-{at}")).collect();
        let seconds: BTreeSet<i64> = ids
            .iter()
            .map(|id| last_sample_time(id, Timestamp(now)).rem_euclid(60_000) / 1_000)
            .collect();
        assert!(
            seconds.len() > 40
                && seconds
                    .iter()
                    .all(|second| *second < STAGGER_WINDOW_MS / 1_000),
            "{seconds:?}"
        );
        for id in &ids {
            let sample_times: BTreeSet<i64> = (0..600)
                .map(|second| last_sample_time(id, Timestamp(now + second * 1_000)))
                .collect();
            assert_eq!(sample_times.len(), 11, "{id}");
        }
    }
}
