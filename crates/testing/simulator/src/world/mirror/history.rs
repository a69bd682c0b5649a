//! Every batch that a cluster has committed, recorded before compaction or a deletion can remove it.

use super::Cluster;
use super::operator::MIRROR_NAME;
use super::workload::UNCLEAN;
use crate::model::EventCounts;
use crate::world::Simulation;
use client::TopicPartition;
use protocol::messages::describe_mirrors_response::MirrorProgress;
use record::{BatchHeader, BatchView, Batches};
use server::PartitionView;
use std::collections::{BTreeMap, BTreeSet};
use types::LeaderEpoch;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) offset: i64,
    pub(super) key: u8,
    /// The index of the record's write in the journal.
    pub(super) write: usize,
}

#[derive(Clone, PartialEq, Eq)]
pub(super) struct Batch {
    pub(super) header: BatchHeader,
    pub(super) bytes: Vec<u8>,
    pub(super) records: Vec<Record>,
    /// For a transaction marker, whether it commits.
    pub(super) commits: Option<bool>,
}

impl Batch {
    fn new(batch: &BatchView<'_>) -> Batch {
        let (mut scratch, mut records) = (Vec::new(), Vec::new());
        let all = batch
            .records(&mut scratch, 1 << 20)
            .expect("a stored batch should be valid");
        for record in all.filter(|_| !batch.header.is_control()) {
            let record = record.expect("a stored record should be valid");
            let (key, number) = record
                .key
                .zip(record.value.and_then(<[u8]>::first_chunk))
                .expect("a mirrored topic should not store the operator's writes");
            records.push(Record {
                offset: record.offset.0,
                key: key[0],
                write: u64::from_be_bytes(*number) as usize,
            });
        }
        let commits = batch.transaction_marker().map(|(_, commits)| commits);
        Batch {
            header: batch.header,
            bytes: batch.bytes().to_vec(),
            records,
            commits,
        }
    }
}

#[derive(Clone, Default)]
pub(super) struct PartitionHistory {
    /// The reported end of the batches that came from the other cluster.
    pub(super) mirrored_end: i64,
    /// The batches by base offset.
    pub(super) batches: BTreeMap<i64, Batch>,
}

impl PartitionHistory {
    pub(super) fn end(&self) -> i64 {
        self.batches
            .last_key_value()
            .map_or(0, |(_, batch)| batch.header.next_offset().0)
            .max(self.mirrored_end)
    }

    /// Returns the records that are not transactional or whose transaction has committed, by offset.
    pub(super) fn visible(&self) -> BTreeMap<i64, Record> {
        let (mut open, mut visible) = (BTreeMap::<_, Vec<&Batch>>::new(), Vec::<&Record>::new());
        for batch in self.batches.values() {
            let producer = batch.header.producer_id;
            match batch.commits {
                Some(commits) => {
                    // A cutover's marker is one gap above its records. A later one is from another cluster's producer.
                    let epoch = LeaderEpoch(batch.header.leader_epoch.0 - LeaderEpoch::CLUSTER_GAP);
                    let ended = open.remove(&producer).into_iter().flatten();
                    let committed = ended.filter(|data| {
                        commits && !epoch.is_past_cluster_gap(data.header.leader_epoch)
                    });
                    visible.extend(committed.flat_map(|data| &data.records));
                }
                None if batch.header.is_transactional() => {
                    open.entry(producer).or_default().push(batch)
                }
                None => visible.extend(&batch.records),
            }
        }
        visible
            .into_iter()
            .map(|record| (record.offset, *record))
            .collect()
    }
}

#[derive(Clone, Default)]
pub(super) struct History {
    pub(super) partitions: BTreeMap<TopicPartition, PartitionHistory>,
    follows_cutover: bool,
}

impl History {
    /// Returns a history that records the batches from the mirrored end offsets of `report`.
    pub(super) fn after_cutover(report: &MirrorProgress<'_>) -> History {
        let partitions = report.partitions().map(|(topic, one)| {
            // After a failover, the source may have lost records that the destination has.
            let is_comparable =
                topic != UNCLEAN || report.state == protocol::mirror::MirrorState::Promoted.name();
            let mirrored_end = if is_comparable {
                one.mirrored_end_offset
            } else {
                0
            };
            (
                (topic.to_owned(), one.partition_index),
                PartitionHistory {
                    mirrored_end,
                    batches: BTreeMap::new(),
                },
            )
        });
        History {
            partitions: partitions.collect(),
            follows_cutover: true,
        }
    }

    /// Adds the batches of `source` that are reported to have been mirrored.
    pub(super) fn inherit(&mut self, source: &History) {
        for (name, history) in &mut self.partitions {
            let batches = source
                .partitions
                .get(name)
                .into_iter()
                .flat_map(|source| &source.batches);
            let mirrored =
                batches.filter(|(_, batch)| batch.header.last_offset().0 < history.mirrored_end);
            history
                .batches
                .extend(mirrored.map(|(offset, batch)| (*offset, batch.clone())));
        }
    }

    pub(super) fn count_events(&self, counts: &mut EventCounts) {
        for PartitionHistory {
            mirrored_end,
            batches,
        } in self.partitions.values()
        {
            let mut epochs = BTreeMap::new();
            for (
                _,
                Batch {
                    header, commits, ..
                },
            ) in batches.range(..mirrored_end)
            {
                let is_same_epoch = epochs.insert(header.producer_id, header.producer_epoch)
                    == Some(header.producer_epoch);
                counts.mirrored_batches += 1;
                counts.mirrored_commits += u64::from(*commits == Some(true));
                counts.mirrored_commits_without_epoch_bump +=
                    u64::from(*commits == Some(true) && is_same_epoch);
            }
            let own = || batches.range(mirrored_end..).map(|(_, batch)| batch);
            for commits in own().map_while(|batch| batch.commits) {
                counts.cutover_commits += u64::from(commits);
                counts.cutover_aborts += u64::from(!commits);
            }
            let producers: BTreeSet<_> = own()
                .filter(|batch| batch.commits.is_none())
                .map(|batch| batch.header.producer_id)
                .collect();
            counts.producer_id_collisions += producers
                .iter()
                .filter(|id| epochs.contains_key(*id))
                .count() as u64;
        }
    }
}

pub(super) fn name_of(view: &PartitionView) -> TopicPartition {
    (view.partition.topic.to_string(), view.partition.partition.0)
}

impl Simulation {
    pub(super) fn history(&self, cluster: Cluster) -> History {
        self.mirror.histories[cluster as usize]
            .clone()
            .expect("the cluster should be writable")
    }

    /// Returns the replicas of the applications' topics, each with its machine.
    pub(super) fn replicas(&self, cluster: Cluster) -> Vec<(usize, PartitionView)> {
        let nodes = cluster
            .machines()
            .filter_map(|at| Some((at, self.machines[at].node.as_ref()?)));
        let replicas = nodes.flat_map(|(at, node)| std::iter::repeat(at).zip(node.partitions()));
        replicas
            .filter(|(_, view)| !view.partition.topic.starts_with("__"))
            .collect()
    }

    /// Reads a replica's committed batches that have offsets at or after `from`.
    pub(super) fn read_batches(&self, at: usize, view: &PartitionView, from: i64) -> Vec<Batch> {
        let segments = self
            .partition_dir(at, view)
            .map(|dir| self.read_segments(at, &dir))
            .unwrap_or_default();
        let batches = segments
            .iter()
            .flat_map(|(_, bytes)| Batches::new(bytes).map_while(Result::ok));
        let selected = batches
            .filter(|batch| (from..view.high_watermark.0).contains(&batch.header.last_offset().0));
        selected.map(|batch| Batch::new(&batch)).collect()
    }

    /// Records the new batches that node `at` has committed in writable topics. The topic with unclean elections is
    /// included only on request, when its logs are final.
    pub(super) fn record_history(&mut self, at: usize, includes_unclean: bool) {
        let Some(node) = &self.machines[at].node else {
            return;
        };
        let Some(mut history) = self.mirror.histories[Cluster::of(at) as usize].take() else {
            return;
        };
        let image = node.metadata();
        for view in node
            .partitions()
            .iter()
            .filter(|view| !view.partition.topic.starts_with("__"))
        {
            let (topic, log) = (
                &*view.partition.topic,
                history.partitions.entry(name_of(view)).or_default(),
            );
            // A follower may not have rolled back yet, unless it has committed a batch from after the cutover.
            let is_own = |epoch| !view.leader_epoch.is_past_cluster_gap(epoch);
            if view.high_watermark.0 > log.end()
                && (view.is_local_leader || view.committed_epoch.is_some_and(is_own))
                && (includes_unclean || topic != UNCLEAN)
                && image.mirror(MIRROR_NAME).is_some() == history.follows_cutover
                && image.mirror_of_topic(topic).is_none()
            {
                let batches = self.read_batches(at, view, log.end());
                log.batches.extend(
                    batches
                        .into_iter()
                        .map(|batch| (batch.header.base_offset.0, batch)),
                );
            }
        }
        self.mirror.histories[Cluster::of(at) as usize] = Some(history);
    }
}
