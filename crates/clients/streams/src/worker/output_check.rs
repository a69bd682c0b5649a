//! Checks that the topics that an application writes match its committed offsets.
//!
//! A transaction keeps both in step. An unclean election, a restore, a failover or the deletion of a topic does not:
//!
//! ```text
//!                      commit 1     commit 2     commit 3
//! committed offsets    ─────────────────────►
//! an output topic      ────────►                             lacks the results of commit 2 for good
//! another one          ──────────────────────────────────►   would get the results of commit 3 twice
//! ```
//!
//! Each commit therefore stores a [`Receipt`] with one of its offsets. A thread starts from the receipts of all
//! offsets, so its own receipt includes any that it overwrites.

use crate::error::Error;
use crate::offset_metadata;
use crate::options::SinkWriters;
use crate::worker::shared_state::SharedAppState;
use client::{
    Admin, Client, ClusterMetadata, CommittedOffset, Consumer, ConsumerOptions, Delivery,
    Isolation, OffsetResetPolicy, PartitionRecords, Start, TopicPartition,
};
use record::{BatchHeader, Batches};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use streams_dsl::StoreKind;
use tokio::time::{Duration, Instant};

/// The ListOffsets timestamps for the start and the end of a log.
const EARLIEST_TIMESTAMP: i64 = -2;
const LATEST_TIMESTAMP: i64 = -1;

/// The length of an offset's metadata above which a commit has no receipt. This is the default of the brokers'
/// `offset.metadata.max.bytes`, and suffices for about 300 output partitions.
const METADATA_BYTES_MAX: usize = 4_096;

/// The fetch size for one partition. Usually only its last batch and a marker are needed.
const FETCH_BYTES: i32 = 16 << 10;

/// How long a broker may take to learn of a topic that has just been created.
const NEW_TOPIC_TIMEOUT: Duration = Duration::from_secs(5);
const NEW_TOPIC_BACKOFF: Duration = Duration::from_millis(100);

type CommittedOffsets = BTreeMap<TopicPartition, CommittedOffset>;

/// An offset for each partition of some topics. An omitted one is 0.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct PartitionOffsets(BTreeMap<String, Vec<i64>>);

/// How far the committed transactions of an application have written to its topics.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Receipt {
    /// The offset after the last record.
    ends: PartitionOffsets,
    /// The offset below which records may come from other writers, or from commits without a receipt.
    unknown_below: PartitionOffsets,
    /// The sum of the topics' generations, which grows with each restore or cutover.
    generation: u32,
}

/// A thread's receipt, and the records of its open transaction.
pub(crate) struct OutputTracker {
    receipt: Receipt,
    /// Whether the committed offsets lack this receipt, although no record may arrive to cause a commit.
    needs_commit: bool,
    /// The first and the last record of each partition, by the index of its topic.
    sent: BTreeMap<(usize, i32), (Delivery, Delivery)>,
}

/// One partition of a topic that the application writes.
struct OutputPartition<'a> {
    topic: &'a str,
    partition: i32,
    role: TopicRole,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum TopicRole {
    Sink(SinkWriters),
    /// An internal topic whose old records the application deletes.
    Purged,
    /// A changelog that keeps the last record of each key.
    Compacted,
}

/// The offsets of a partition that an audit has looked up.
#[derive(Clone, Copy)]
struct LogRange {
    start: i64,
    /// The last stable offset from before the committed offsets were read.
    stable_end: i64,
    /// The high watermark from after they were read.
    end: i64,
}

/// What an audit has yet to read in a partition.
struct PendingScan {
    /// The offset at which the application's last record must be.
    last_record: Option<i64>,
    /// The offset from which no committed transaction may follow.
    unwritten_from: Option<i64>,
    end: i64,
}

impl OutputTracker {
    /// Compares the application's topics with its committed offsets. Other threads may commit meanwhile.
    ///
    /// # Errors
    ///
    /// Returns [`Error::OutputMismatch`] if they do not match.
    pub(crate) async fn audit(
        client: &Client,
        shared: &SharedAppState,
        sink_writers: SinkWriters,
    ) -> Result<OutputTracker, Error> {
        let roles = output_topics(shared, sink_writers);
        let metadata = describe_existing(client, &Vec::from_iter(roles.keys().copied())).await?;
        let outputs = output_partitions(&roles, &metadata);

        // A transaction below the last stable offset has ended, so the offsets that are read later include it. One
        // that those offsets include is below the high watermark that is read last.
        let keys = Vec::from_iter(outputs.iter().map(OutputPartition::key));
        let list = |timestamp, isolation| client.list_offsets(&keys, timestamp, isolation);
        let stable_ends = list(LATEST_TIMESTAMP, Isolation::ReadCommitted).await?;
        let committed = Admin::new(client.clone())
            .group_offsets(&shared.application, Isolation::ReadCommitted)
            .await?;
        let starts = list(EARLIEST_TIMESTAMP, Isolation::ReadUncommitted).await?;
        let ends = list(LATEST_TIMESTAMP, Isolation::ReadUncommitted).await?;

        let stored = Receipt::read(&committed)?;
        let is_known = stored.is_some();
        let mut receipt = stored.unwrap_or_default();

        let topics = roles.keys().map(|name| &metadata.topics[*name]);
        let generation: u32 = topics.map(client::TopicMetadata::generation).sum();
        let has_moved = !committed.is_empty() && generation > receipt.generation;
        receipt.generation = receipt.generation.max(generation);

        let mut scans = BTreeMap::new();
        for output in &outputs {
            let key = output.key();
            let log = LogRange {
                start: starts[&key],
                stable_end: stable_ends[&key],
                end: ends[&key],
            };

            if !is_known || !output.role.is_sole_writer(has_moved) {
                receipt.unknown_below.raise(key, log.end);
            }
            if let Some(scan) = receipt.plan_scan(output, log, has_moved)? {
                scans.insert(key, scan);
            }
        }
        run_scans(client, scans).await?;

        Ok(OutputTracker {
            receipt,
            needs_commit: !is_known || has_moved,
            sent: BTreeMap::new(),
        })
    }

    /// Returns whether the thread's tasks must commit even if they process nothing.
    pub(crate) fn needs_commit(&self) -> bool {
        self.needs_commit
    }

    /// Notes a record of the open transaction. `topic` is an index into the topology's topics.
    pub(crate) fn on_sent(&mut self, topic: usize, delivery: &Delivery) {
        match self.sent.entry((topic, delivery.partition())) {
            Entry::Vacant(entry) => drop(entry.insert((delivery.clone(), delivery.clone()))),
            Entry::Occupied(mut entry) => entry.get_mut().1 = delivery.clone(),
        }
    }

    /// Adds the receipt to the offsets of the open transaction, whose records must have been acknowledged.
    ///
    /// # Errors
    ///
    /// Returns [`Error::OutputMismatch`] if a record has got the offset of an earlier one.
    pub(crate) fn add_receipt(
        &mut self,
        topics: &[Arc<str>],
        offsets: &mut CommittedOffsets,
    ) -> Result<(), Error> {
        for ((topic, partition), (first, last)) in std::mem::take(&mut self.sent) {
            let key = (&*topics[topic], partition);

            if offset_of(&first).is_some_and(|offset| offset < self.receipt.ends.get(key)) {
                return Err(lost_records(key));
            }
            if let Some(offset) = offset_of(&last) {
                self.receipt.ends.raise(key, offset + 1);
            }
        }

        self.receipt.write(offsets);
        Ok(())
    }
}

impl Receipt {
    /// Combines the receipts of all offsets. Returns `None` if they may not cover all commits, because an earlier
    /// release or an operator has committed one of the offsets. Fails if a restore or a failover has changed one.
    fn read(committed: &CommittedOffsets) -> Result<Option<Receipt>, Error> {
        let mut total = Receipt::default();
        let mut is_complete = true;

        for ((topic, partition), commit) in committed {
            let Some((offset, text)) = offset_metadata::decode_receipt(&commit.metadata) else {
                is_complete = false;
                continue;
            };
            if offset != commit.offset {
                return Err(Error::OutputMismatch(format!(
                    "{topic}-{partition} was read up to offset {offset}, but a restore or a failover has moved the \
                     group to offset {}",
                    commit.offset
                )));
            }

            match serde_json::from_str::<Receipt>(&text) {
                Ok(receipt) => total.merge(&receipt),
                Err(_) => is_complete = false,
            }
        }

        Ok(is_complete.then_some(total))
    }

    /// Stores this receipt with the first of `offsets`, and an empty one with the others. Stores none if it is too
    /// large.
    fn write(&self, offsets: &mut CommittedOffsets) {
        let mut text = serde_json::to_string(self).expect("numbers should serialize to JSON");

        for commit in offsets.values_mut() {
            let metadata = offset_metadata::with_receipt(&commit.metadata, commit.offset, &text);
            if metadata.len() > METADATA_BYTES_MAX {
                return;
            }

            commit.metadata = metadata;
            "{}".clone_into(&mut text);
        }
    }

    fn merge(&mut self, other: &Receipt) {
        self.ends.merge(&other.ends);
        self.unknown_below.merge(&other.unknown_below);
        self.generation = self.generation.max(other.generation);
    }

    /// Returns the records that must be read to tell whether a partition matches, if any. Fails if its offsets show
    /// that it does not.
    fn plan_scan(
        &self,
        output: &OutputPartition<'_>,
        log: LogRange,
        has_moved: bool,
    ) -> Result<Option<PendingScan>, Error> {
        let written_end = self.ends.get(output.key());

        // A restore gives a topic whose records were not backed up an empty log at its old end offset.
        let is_emptied = (1..=log.start).contains(&written_end);
        let was_not_restored = is_emptied && has_moved && output.role == TopicRole::Compacted;
        if log.end < written_end || was_not_restored {
            return Err(lost_records(output.key()));
        }

        let readable = log.start..log.stable_end;
        let if_readable = |offset: i64| readable.contains(&offset).then_some(offset);
        let last_record = if_readable(written_end - 1);

        let known_end = written_end.max(self.unknown_below.get(output.key()));
        let unwritten_from = if_readable(known_end.max(log.start));

        let end = match (last_record, unwritten_from) {
            (_, Some(_)) => log.stable_end,
            (Some(_), None) => written_end,
            (None, None) => return Ok(None),
        };
        Ok(Some(PendingScan {
            last_record,
            unwritten_from,
            end,
        }))
    }
}

impl PartitionOffsets {
    fn get(&self, (topic, partition): (&str, i32)) -> i64 {
        let offsets = self.0.get(topic);
        let offset = offsets.and_then(|offsets| offsets.get(partition.unsigned_abs() as usize));

        offset.copied().unwrap_or(0)
    }

    fn raise(&mut self, key @ (topic, partition): (&str, i32), offset: i64) {
        if offset <= self.get(key) {
            return;
        }

        let index = partition.unsigned_abs() as usize;
        let offsets = self.0.entry(topic.to_owned()).or_default();
        offsets.resize(offsets.len().max(index + 1), 0);
        offsets[index] = offset;
    }

    fn merge(&mut self, other: &PartitionOffsets) {
        for (topic, offsets) in &other.0 {
            for (partition, offset) in (0..).zip(offsets) {
                self.raise((topic, partition), *offset);
            }
        }
    }
}

impl<'a> OutputPartition<'a> {
    fn key(&self) -> (&'a str, i32) {
        (self.topic, self.partition)
    }
}

impl TopicRole {
    /// Returns whether every transaction in the topic is taken to be the application's.
    fn is_sole_writer(self, has_moved: bool) -> bool {
        match self {
            TopicRole::Sink(SinkWriters::Several) => false,
            TopicRole::Sink(SinkWriters::NoneKnown) => has_moved,
            TopicRole::Sink(SinkWriters::None) | TopicRole::Purged | TopicRole::Compacted => true,
        }
    }
}

impl PendingScan {
    fn check(&self, records: &PartitionRecords) -> Result<(), Error> {
        let key @ (topic, partition) = (&*records.topic, records.partition);
        let committed = records.copy_data_batches()?;

        // Compaction may have removed the last record, but only a truncation lets another kind of batch take its place.
        if let Some(offset) = self.last_record {
            let has_offset = |header: BatchHeader| {
                (header.base_offset.0..header.next_offset().0).contains(&offset)
            };
            if headers(records.bytes()).any(has_offset) && !headers(&committed).any(has_offset) {
                return Err(lost_records(key));
            }
        }

        let unwritten = self.unwritten_from.unwrap_or(self.end)..self.end;
        let is_unknown = |header: BatchHeader| {
            header.is_transactional() && unwritten.contains(&header.base_offset.0)
        };
        if headers(&committed).any(is_unknown) {
            return Err(Error::OutputMismatch(format!(
                "{topic}-{partition} has results that are newer than the committed offsets, as after a restore or a \
                 failover, so input would be counted twice"
            )));
        }

        Ok(())
    }
}

/// Reads the partitions of `scans`, and fails if one does not match.
async fn run_scans(
    client: &Client,
    scans: BTreeMap<(&str, i32), PendingScan>,
) -> Result<(), Error> {
    let options = ConsumerOptions {
        isolation: Isolation::ReadCommitted,
        // A purge may overtake the scan.
        offset_reset: OffsetResetPolicy::Earliest,
        partition_bytes: FETCH_BYTES,
        ..ConsumerOptions::default()
    };
    let mut consumer = Consumer::new(client.clone(), options);

    let mut pending = BTreeMap::new();
    for ((topic, partition), scan) in scans {
        let first = scan.last_record.or(scan.unwritten_from);
        let start = Start::Offset(first.expect("a scan should look for something"));

        consumer.assign(topic, partition, start).await?;
        pending.insert((Arc::<str>::from(topic), partition), scan);
    }

    while !pending.is_empty() {
        for records in consumer.poll().await? {
            let key = (Arc::clone(&records.topic), records.partition);
            let Some(scan) = pending.get(&key) else {
                continue;
            };
            scan.check(&records)?;

            let end = consumer.reachable_end(&records.topic, records.partition, scan.end);
            if records.next_offset() >= end.await? {
                consumer.unassign(&records.topic, records.partition);
                pending.remove(&key);
            }
        }
    }

    Ok(())
}

/// Returns the sinks, repartition topics and changelogs of the application.
fn output_topics(shared: &SharedAppState, sink_writers: SinkWriters) -> BTreeMap<&str, TopicRole> {
    let names = shared.topology.topics();
    let mut roles = BTreeMap::new();

    let subtopologies = shared.resolved_topology.subtopologies.iter();
    for subtopology in subtopologies.filter(|subtopology| !subtopology.is_global) {
        for &sink in &subtopology.sinks {
            let role = if shared.topology.is_internal(sink) {
                TopicRole::Purged
            } else {
                TopicRole::Sink(sink_writers)
            };
            roles.insert(&*names[sink], role);
        }

        for store in &subtopology.stores {
            let role = match store.kind {
                StoreKind::Windowed { .. } => TopicRole::Purged,
                StoreKind::KeyValue | StoreKind::Suppressed | StoreKind::Versioned { .. } => {
                    TopicRole::Compacted
                }
            };
            roles.insert(&*names[store.changelog], role);
        }
    }

    roles
}

/// Describes `topics`, and fails if one has been deleted.
async fn describe_existing(
    client: &Client,
    topics: &[&str],
) -> Result<Arc<ClusterMetadata>, Error> {
    let deadline = Instant::now() + NEW_TOPIC_TIMEOUT;

    loop {
        let metadata = client.refresh_topics(topics).await?;
        let Some(missing) = topics
            .iter()
            .find(|name| !metadata.topics.contains_key(**name))
        else {
            return Ok(metadata);
        };

        if Instant::now() >= deadline {
            return Err(Error::OutputMismatch(format!(
                "topic {missing} was deleted"
            )));
        }
        tokio::time::sleep(NEW_TOPIC_BACKOFF).await;
    }
}

fn output_partitions<'a>(
    roles: &BTreeMap<&'a str, TopicRole>,
    metadata: &ClusterMetadata,
) -> Vec<OutputPartition<'a>> {
    let mut outputs = Vec::new();

    for (&topic, &role) in roles {
        let count = metadata.topics[topic].partitions.len();

        outputs.extend((0..).take(count).map(|partition| OutputPartition {
            topic,
            partition,
            role,
        }));
    }

    outputs
}

fn headers(batches: &[u8]) -> impl Iterator<Item = BatchHeader> {
    Batches::new(batches).map_while(|batch| Some(batch.ok()?.header))
}

/// Returns the offset of an acknowledged record, unless the broker has reported it as a duplicate.
fn offset_of(delivery: &Delivery) -> Option<i64> {
    let (written, _) = delivery.try_result()?;
    let offset = written.ok()?.offset;

    (offset >= 0).then_some(offset)
}

fn lost_records((topic, partition): (&str, i32)) -> Error {
    Error::OutputMismatch(format!(
        "{topic}-{partition} has lost records that were written to it, as after an unclean election, a restore or \
         the deletion of the topic"
    ))
}

#[cfg(test)]
mod tests {
    use super::{CommittedOffset, CommittedOffsets, Error, Receipt};
    use crate::offset_metadata::{decode_clocks, encode_clocks};

    fn offsets(partitions: std::ops::Range<i32>, receipt: &Receipt) -> CommittedOffsets {
        let commit = CommittedOffset {
            offset: 7,
            leader_epoch: 0,
            metadata: encode_clocks(&[1_000, 42]),
        };
        let keys = partitions.map(|partition| ("in".to_owned(), partition));
        let mut offsets = keys.map(|key| (key, commit.clone())).collect();

        receipt.write(&mut offsets);
        offsets
    }

    fn receipt(ends: &[i64]) -> Receipt {
        let mut receipt = Receipt::default();
        for (partition, end) in (0..).zip(ends) {
            receipt.ends.raise(("out", partition), *end);
        }
        receipt
    }

    #[test]
    fn receipts_of_all_threads_are_combined_and_keep_the_clocks() {
        let mut committed = offsets(0..2, &receipt(&[5, 1]));
        committed.extend(offsets(2..4, &receipt(&[3, 9, 2])));

        let read = Receipt::read(&committed).unwrap();
        assert_eq!(read, Some(receipt(&[5, 9, 2])));

        for commit in committed.values() {
            assert_eq!(decode_clocks(&commit.metadata, 2), [1_000, 42]);
        }
    }

    #[test]
    fn offset_that_a_restore_has_moved_fails_and_one_that_an_operator_has_reset_does_not() {
        let mut committed = offsets(0..2, &receipt(&[5]));
        let key = ("in".to_owned(), 1);

        committed.get_mut(&key).unwrap().offset = 6;
        let read = Receipt::read(&committed);
        assert!(matches!(read, Err(Error::OutputMismatch(_))), "{read:?}");

        committed.get_mut(&key).unwrap().metadata.clear();
        assert_eq!(Receipt::read(&committed).unwrap(), None);
    }

    #[test]
    fn receipt_that_a_broker_would_reject_is_left_out() {
        let committed = offsets(0..2, &receipt(&[1_000_000; 1_000]));

        assert_eq!(Receipt::read(&committed).unwrap(), None);
    }
}
