//! A sample of the source that may become a recovery point, and the cut that it proves.

use crate::atomic_cut::{
    PartitionCut, PartitionHistory, Undecided, find_cut, is_idle_in_first_gap,
};
use crate::sample::SourceSample;
use crate::stored::PartitionRecoveryPoint;
use protocol::messages::sync_mirror_replicas_response::TransactionFragment;
use std::collections::BTreeMap;
use std::fmt;
use types::TopicPartition;

#[derive(Debug)]
pub(super) struct PendingSample {
    pub(super) sample: SourceSample,
    /// The fragments that overlap the sample, for each partition that has reached it.
    pub(super) fragments: BTreeMap<TopicPartition, Vec<TransactionFragment>>,
}

/// A state of the source in which no transaction is visible in part.
pub(super) struct Cut {
    /// The partitions that had transactions in progress. Any other is cut at the last round.
    pub(super) partitions: BTreeMap<TopicPartition, PartitionCut>,
    /// Whether the sample's group offsets include every transaction that the cut includes.
    pub(super) has_exact_groups: bool,
}

/// The reason why a sample proves no cut.
#[derive(Debug)]
pub(super) enum NoCut {
    /// A partition with transactions was not in the inner rounds.
    FirstTransaction,
    /// A partition's high watermark was lower than in an earlier round.
    LostRecords(TopicPartition),
    /// The leader does not know all transactions that overlap the sample.
    UnknownTransactions(TopicPartition),
    Undecided(TopicPartition, Undecided),
}

impl fmt::Display for NoCut {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            NoCut::FirstTransaction => write!(
                formatter,
                "a partition has just received its first transaction"
            ),
            NoCut::LostRecords(name) => {
                write!(formatter, "{name} has lost records at the source")
            }
            NoCut::UnknownTransactions(name) => write!(
                formatter,
                "the source has compacted records of {name} before they were mirrored, or that partition has \
                 a new leader here"
            ),
            NoCut::Undecided(name, fragment) => write!(
                formatter,
                "the transaction of producer {} at offset {} of {name} cannot be told apart from the \
                 producer's other transactions",
                fragment.producer_id, fragment.first_offset
            ),
        }
    }
}

impl PendingSample {
    /// Returns a partition that has not reached the sample.
    pub(super) fn lagging_partition(&self) -> Option<&TopicPartition> {
        self.sample
            .partitions
            .keys()
            .find(|name| !self.fragments.contains_key(*name))
    }

    /// Returns a partition's high watermark in the sample's first round.
    pub(super) fn first_round_end(&self, name: &TopicPartition) -> Option<i64> {
        self.sample.partitions.get(name)?.ends.first().copied()
    }

    /// Returns a partition's part of the recovery point, and takes its cut out of `cut`. Returns `None` if the
    /// partition is newer than the sample.
    pub(super) fn partition_recovery_point(
        &self,
        name: &TopicPartition,
        mirrored_end: i64,
        cut: &mut Cut,
    ) -> Option<PartitionRecoveryPoint> {
        let topic = &*name.topic;
        let sampled = self.sample.partitions.get(name);
        if sampled.is_none() && !self.sample.deleted_topics.contains(topic) {
            return None;
        }

        // A partition whose topic was deleted at the source keeps all its records.
        let sampled_end = sampled.and_then(|sampled| sampled.end());
        let PartitionCut { offset, commits } = match cut.partitions.remove(name) {
            Some(partition_cut) => partition_cut,
            None => PartitionCut::at(sampled_end.unwrap_or(mirrored_end)),
        };

        // A rollback may abort a transaction that spans the cut, so its earlier records are not stable either.
        let stable_offset = match self.first_unstable_offset(name) {
            Some(first_unstable) => first_unstable.min(offset),
            None => offset,
        };
        // A replica that started inside a transaction would not know its first offset.
        let source_start = sampled
            .and_then(|sampled| sampled.start)
            .map(|start| start.min(stable_offset));

        Some(PartitionRecoveryPoint {
            offset,
            stable_offset,
            commits,
            source_start,
        })
    }

    /// Returns the first offset of the transactions that overlap the sample in a partition.
    pub(super) fn first_unstable_offset(&self, name: &TopicPartition) -> Option<i64> {
        self.fragments
            .get(name)?
            .iter()
            .map(|fragment| fragment.first_offset)
            .min()
    }

    /// Returns the latest state of the source that this sample proves to have no partly visible transaction.
    pub(super) fn cut(&self) -> Result<Cut, NoCut> {
        let sample = &self.sample;
        let has_stable_groups = sample.has_all_groups && sample.has_stable_groups;
        let (names, mut histories) = self.transactional_histories()?;

        if histories.is_empty() || is_idle_in_first_gap(&histories, &sample.timeline) {
            // The group offsets were read between rounds 0 and 1. No transaction was committing then, so they match
            // a cut at round 1.
            let cuts = histories
                .iter()
                .map(|history| PartitionCut::at(history.ends[1]));
            return Ok(Cut {
                partitions: names.into_iter().zip(cuts).collect(),
                has_exact_groups: has_stable_groups,
            });
        }

        // Start after the group offsets were read, so that the cut includes every transaction that they include.
        for history in &mut histories {
            history.ends = &history.ends[1..];
        }
        let cuts = find_cut(&histories, &sample.timeline.without_first_round())
            .map_err(|fragment| NoCut::Undecided(names[fragment.partition].clone(), fragment))?;

        // The cut may include transactions that committed after the group offsets were read. Those offsets are
        // exact only if no group commits in transactions.
        let has_only_plain_groups = sample.groups.keys().all(|id| sample.is_plain_group(id));
        Ok(Cut {
            partitions: names.into_iter().zip(cuts).collect(),
            has_exact_groups: sample.has_all_groups && has_only_plain_groups,
        })
    }

    /// Returns the name and history of each partition that has fragments, in the same order.
    fn transactional_histories(
        &self,
    ) -> Result<(Vec<TopicPartition>, Vec<PartitionHistory<'_>>), NoCut> {
        let sample = &self.sample;
        let mut names = Vec::new();
        let mut histories = Vec::new();

        for (name, fragments) in &self.fragments {
            if fragments.is_empty() {
                continue;
            }

            let ends = &sample.partitions[name].ends;
            // A partition without known transactions is sampled in only the first and the last round.
            let has_inner_rounds = ends.len() > 2 && ends.len() == sample.timeline.rounds.len();
            if !has_inner_rounds {
                return Err(NoCut::FirstTransaction);
            }
            if !ends.is_sorted() {
                return Err(NoCut::LostRecords(name.clone()));
            }

            names.push(name.clone());
            histories.push(PartitionHistory { ends, fragments });
        }

        Ok((names, histories))
    }
}
