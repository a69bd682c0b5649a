//! Turns samples of the source into recovery points, once the local partitions have reached them.

use super::MirrorCoordinator;
use super::pending_sample::{Cut, NoCut, PendingSample};
use crate::earlier_offsets::{EarlierOffsets, GroupSnapshot};
use crate::sample::SourceSample;
use crate::stored::RecoveryPoint;
use protocol::messages::sync_mirror_replicas_response::TransactionFragment;
use protocol::mirror::is_exempt_from_rollback;
use types::{CollectMap, TopicPartition};

const MAX_PENDING_SAMPLES: usize = 16;
/// How long a recovery point or a sample may hold back compaction and tiering while the mirror is running.
pub(super) const EXPIRATION_MS: i64 = 3_600_000;
/// The longest `sync.interval.ms`. A larger step of the wall clock does not age the recovery point any further.
const MAX_SAMPLE_INTERVAL_MS: i64 = 300_000;
/// A recovery point with exact group offsets is preferred to a later one without, for as long as it will be replaced
/// before it reaches this age.
const MAX_EXACT_POINT_AGE_MS: i64 = 2_000;
/// How long after a partition's first transaction other partitions are expected to get theirs.
const SPREADING_TRANSACTIONS_MS: i64 = 60_000;
/// The age from which users are told why the recovery point does not advance.
pub(super) const STALE_AFTER_MS: i64 = 10_000;

impl MirrorCoordinator {
    /// Returns whether the source still knows every producer that has written since the recovery point.
    pub(super) fn has_recent_recovery_point(&self, now: i64) -> bool {
        let point = self.stored.recovery_point.as_ref();

        point.is_some_and(|point| now - point.time < EXPIRATION_MS)
    }

    /// Returns whether the inner rounds of a sample must also list the partitions that have had no transaction yet.
    ///
    /// A first transaction in a partition without inner rounds spoils the sample. A producer that keeps reaching new
    /// partitions would therefore prevent every recovery point.
    #[must_use]
    pub fn expects_first_transactions(&self, now: i64) -> bool {
        self.first_transaction_time
            .is_some_and(|time| now - time < SPREADING_TRANSACTIONS_MS)
    }

    /// Returns whether to ask the source if a partition has transactional producers. If it has none, its lag need not
    /// delay the recovery point.
    #[must_use]
    pub fn should_check_producers(&self, now: i64, name: &TopicPartition) -> bool {
        let Some(partition) = self.stored.partitions.get(name) else {
            return false;
        };

        let had_no_transactions = partition.recovery.is_some() && !partition.has_transactions;
        had_no_transactions
            && self.lag_targets.contains_key(name)
            && self.has_recent_recovery_point(now)
    }

    /// Counts the time between two consecutive samples toward the recovery point's expiration.
    pub(super) fn age_recovery_point(&mut self, elapsed_ms: i64) {
        if let Some(point) = &mut self.stored.recovery_point {
            point.outdated_ms += elapsed_ms.clamp(0, MAX_SAMPLE_INTERVAL_MS);
            if point.outdated_ms > EXPIRATION_MS {
                self.stored.recovery_point = None;
            }
        }

        self.clear_discarded_offsets();
    }

    /// Discards the recovery point and the pending samples, unless they are older than `time`.
    pub(super) fn discard_recovery_points_from(&mut self, time: i64) {
        self.pending.retain(|pending| pending.sample.time < time);
        self.stored
            .recovery_point
            .take_if(|point| point.time >= time);
    }

    /// Returns a partition's log start offset in the oldest pending sample.
    pub(super) fn oldest_pending_start(&self, name: &TopicPartition) -> Option<i64> {
        self.pending
            .iter()
            .find_map(|pending| pending.sample.partitions.get(name)?.start)
    }

    /// Removes the partitions' offsets of a recovery point that has been discarded.
    pub(super) fn clear_discarded_offsets(&mut self) {
        if self.stored.recovery_point.is_none() {
            for partition in self.stored.partitions.values_mut() {
                partition.recovery = None;
            }
        }
    }

    /// Drops the expired pending samples, and adds `sample` if it is consistent.
    pub(super) fn add_pending_sample(&mut self, sample: &SourceSample) {
        self.pending
            .retain(|pending| sample.time - pending.sample.time <= EXPIRATION_MS);
        if !sample.is_consistent {
            return;
        }

        // The sample need not wait for the partitions that a failover never rolls back.
        let exempt = sample.partitions.iter().filter(|(name, partition)| {
            partition.has_no_transactions || is_exempt_from_rollback(&name.topic)
        });
        let fragments = exempt
            .map(|(name, _)| (name.clone(), Vec::new()))
            .collect_map();
        self.pending.push(PendingSample {
            sample: sample.clone(),
            fragments,
        });

        if self.pending.len() > MAX_PENDING_SAMPLES {
            self.remove_most_crowded_sample();
        }
    }

    /// Removes the pending sample whose neighbors are closest in time. That keeps the samples evenly spaced, so that a
    /// mirror with a steady lag reaches one regularly.
    fn remove_most_crowded_sample(&mut self) {
        let gap_without = |index: &usize| {
            self.pending[index + 1].sample.time - self.pending[index - 1].sample.time
        };
        let closest = (1..MAX_PENDING_SAMPLES)
            .min_by_key(gap_without)
            .expect("the range is not empty");
        self.pending.remove(closest);
    }

    /// Returns a partition's lowest offset in the pending samples that it has not reached.
    pub(super) fn oldest_unreached_offset(&self, name: &TopicPartition) -> Option<i64> {
        self.pending
            .iter()
            .filter(|pending| !pending.fragments.contains_key(name))
            .filter_map(|pending| pending.first_round_end(name))
            .min()
    }

    /// Returns the offset below which no future recovery point changes a record of the partition.
    pub(super) fn next_stable_offset(&self, name: &TopicPartition) -> i64 {
        let Some(leader) = self.leaders.get(name) else {
            return 0;
        };

        let first_round_ends = self
            .pending
            .iter()
            .filter_map(|pending| pending.first_round_end(name));
        let mut stable_offset = first_round_ends.min().unwrap_or(leader.mirrored_end_offset);

        for pending in &self.pending {
            if let Some(offset) = pending.first_unstable_offset(name) {
                stable_offset = stable_offset.min(offset);
            }
        }
        for fragment in &leader.transactions {
            stable_offset = stable_offset.min(fragment.first_offset);
        }

        stable_offset
    }

    /// Moves the recovery point to the latest pending sample that all partitions have reached and that proves a cut.
    pub(super) fn advance_recovery_point(&mut self) {
        if let Some(point) = &mut self.stored.recovery_point {
            let partitions = &self.stored.partitions;
            point
                .earlier_offsets
                .advance(|name| Some(partitions.get(name)?.mirrored_end));
        }

        for mut pending in std::mem::take(&mut self.pending) {
            if let Err(reason) = self.collect_fragments(&mut pending) {
                self.undecided = Some(reason);
                continue;
            }
            if pending.lagging_partition().is_some() {
                self.pending.push(pending);
                continue;
            }

            // The samples that are still pending are older than this one.
            self.pending.clear();
            match pending.cut() {
                Ok(cut) => self.set_recovery_point(pending, cut),
                Err(reason) => self.undecided = Some(reason),
            }
        }
    }

    /// Takes the fragments of the partitions that have reached a sample. Fails if some are no longer known.
    fn collect_fragments(&self, pending: &mut PendingSample) -> Result<(), NoCut> {
        for (name, sampled) in &pending.sample.partitions {
            let (Some(first_end), Some(last_end)) = (sampled.ends.first().copied(), sampled.end())
            else {
                return Err(NoCut::UnknownTransactions(name.clone()));
            };
            let Some(leader) = self.leaders.get(name) else {
                continue;
            };

            let has_reached = leader.is_verified && leader.mirrored_end_offset >= last_end;
            if !has_reached || pending.fragments.contains_key(name) {
                continue;
            }
            if leader.has_transactions && leader.transactions_from > first_end {
                return Err(NoCut::UnknownTransactions(name.clone()));
            }

            let fragments = leader
                .transactions
                .iter()
                .filter(|fragment| overlaps(fragment, first_end, last_end));
            pending
                .fragments
                .insert(name.clone(), fragments.cloned().collect());
        }

        Ok(())
    }

    /// Returns whether to keep the recovery point, because its group offsets are exact and those of `cut` are not.
    fn prefers_exact_point(&self, sample: &SourceSample, cut: &Cut) -> bool {
        let Some(point) = &self.stored.recovery_point else {
            return false;
        };
        if cut.has_exact_groups || !point.has_exact_groups || !self.has_transactions() {
            return false;
        }

        // The next sample starts after one interval, and takes less than another.
        let age_ms = sample.time - point.time;
        age_ms >= 0 && age_ms + 2 * self.sample_interval_ms < MAX_EXACT_POINT_AGE_MS
    }

    /// Makes a sample and its cut the recovery point, unless the current one is preferred for its exact group offsets.
    fn set_recovery_point(&mut self, pending: PendingSample, mut cut: Cut) {
        let sample = &pending.sample;
        self.undecided = None;
        if self.prefers_exact_point(sample, &cut) {
            return;
        }

        let mut earlier_offsets = self.retire_recovery_point();
        for (name, partition) in &mut self.stored.partitions {
            partition.recovery =
                pending.partition_recovery_point(name, partition.mirrored_end, &mut cut);
        }
        if self.ends_missing_at_point().is_empty() {
            earlier_offsets = EarlierOffsets::default();
        }

        let SourceSample {
            time,
            groups,
            is_from_mirror,
            ..
        } = pending.sample;
        self.stored.recovery_point = Some(RecoveryPoint {
            time,
            outdated_ms: 0,
            groups,
            has_exact_groups: cut.has_exact_groups,
            is_from_mirror,
            earlier_offsets,
        });
    }

    /// Removes the recovery point, and returns the group offsets that its successor may have to fall back to.
    fn retire_recovery_point(&mut self) -> EarlierOffsets {
        let Some(point) = self.stored.recovery_point.take() else {
            return EarlierOffsets::default();
        };

        let snapshot = GroupSnapshot {
            time: point.time,
            groups: point.groups,
        };
        let mut earlier_offsets = point.earlier_offsets;
        earlier_offsets.add(snapshot, self.ends_missing_at_point());
        earlier_offsets
    }

    /// Returns a warning if a mirror with transactions has had no new recovery point for some time.
    pub(super) fn stale_recovery_point_reason(&self) -> Option<String> {
        let now = self.latest.as_ref()?.time;
        let point = self.stored.recovery_point.as_ref();

        let is_recent = point.is_some_and(|point| now - point.time < STALE_AFTER_MS);
        if is_recent || !self.has_transactions() {
            return None;
        }

        Some(format!(
            "the recovery point cannot advance: {}",
            self.stall_reason()?
        ))
    }

    /// Returns why the last samples have not become the recovery point, if that is known.
    #[must_use]
    pub fn stall_reason(&self) -> Option<String> {
        if let Some(sample) = &self.latest
            && !sample.is_consistent
        {
            return Some(
                "a broker or partition of the source is unavailable, or its topics are changing"
                    .to_owned(),
            );
        }
        if let Some(reason) = &self.undecided {
            return Some(reason.to_string());
        }

        let name = self.pending.first()?.lagging_partition()?;
        Some(format!("{name} is behind"))
    }
}

/// Returns whether a transaction was open in a partition at any time while its end offset grew from `first_end` to
/// `last_end`.
fn overlaps(fragment: &TransactionFragment, first_end: i64, last_end: i64) -> bool {
    // An open transaction has a negative marker offset, so it does not count as ended.
    let had_ended = (0..first_end).contains(&fragment.marker_offset);
    fragment.first_offset < last_end && !had_ended
}
