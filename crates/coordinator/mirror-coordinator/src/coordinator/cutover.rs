//! The conditions on which a promotion or failover advances.

use super::MirrorCoordinator;
use crate::sample::SourceSample;
use crate::stored::{PartitionName, RecoveryPoint};
use metadata::TopicImage;
use protocol::messages::alter_mirror_topics_request::{MirrorPartitionEpoch, MirrorTopicChange};
use protocol::messages::sync_mirror_replicas_response::MirrorLeaderStatus;
use protocol::mirror::{CutoverKind, MirrorPartitionState, MirrorTopicAction};

/// How long the source must have had no writes and no offset commits before a promotion.
const REQUIRED_IDLE_MS: i64 = 2_000;
/// The most that the recovery point of a default failover may be older than the newest mirrored record.
const MAX_DEFAULT_ROLLBACK_MS: i64 = 5_000;

/// Describes one difference between two consecutive samples.
pub(super) fn find_change(
    previous: Option<&SourceSample>,
    sample: &SourceSample,
) -> Option<String> {
    let Some(previous) = previous else {
        return Some("the source has not been idle for long enough".to_owned());
    };
    let written = sample
        .partitions
        .iter()
        .find(|(name, now)| previous.partitions.get(*name).map(|was| was.end()) != Some(now.end()));
    let committed = || {
        sample
            .groups
            .iter()
            .find(|(id, now)| previous.groups.get(*id) != Some(now))
    };
    written
        .map(|((topic, index), _)| {
            format!("{topic}-{index} is still receiving records at the source; stop its producers")
        })
        .or_else(|| {
            committed().map(|(id, _)| {
                format!("group {id} is still committing offsets at the source; stop its consumers")
            })
        })
}

impl MirrorCoordinator {
    /// Returns the reasons why a promotion now could leave records behind.
    #[must_use]
    pub fn promotion_blockers(&self) -> Vec<String> {
        let Some(sample) = &self.latest else {
            return vec!["the source does not respond".to_owned()];
        };
        let mut blockers = Vec::new();
        if (0..REQUIRED_IDLE_MS).contains(&(sample.time - self.last_change.0)) {
            blockers.push(self.last_change.1.clone());
        }
        for (name @ (topic, index), sampled) in &sample.partitions {
            match (
                self.leader_in_state(name, MirrorPartitionState::Mirroring),
                sampled.end(),
            ) {
                (Err(reason), _) => blockers.push(reason),
                (Ok(_), None) => {
                    blockers.push(format!("{topic}-{index} is unavailable at the source"))
                }
                (Ok(leader), Some(end))
                    if (leader.mirrored_end_offset, leader.log_end_offset) != (end, end) =>
                {
                    blockers.push(format!(
                        "{topic}-{index} is at offset {} of {end}",
                        leader.mirrored_end_offset
                    ));
                }
                (Ok(_), end) if sampled.stable_end != end => {
                    blockers.push(format!(
                        "{topic}-{index} has an open transaction at the source"
                    ));
                }
                (Ok(_), _) => {}
            }
        }
        if blockers.is_empty()
            && self
                .stored
                .recovery_point
                .as_ref()
                .is_none_or(|point| point.time != sample.time)
        {
            blockers.push("the source's offsets have not been confirmed yet".to_owned());
        }
        blockers
    }

    /// Returns why a failover of this kind needs another decision by the operator, if it does.
    pub(super) fn failover_refusal(&self, kind: CutoverKind) -> Option<String> {
        if !kind.uses_recovery_point() || !self.has_transactions() {
            return None;
        }

        let Some(point) = &self.stored.recovery_point else {
            return Some(
                "the mirror has transactions but no recovery point. Choose --transactions keep-all, which removes \
                 nothing but may leave transactions incomplete, or discard-all, which removes everything from the \
                 first committed transaction on"
                    .to_owned(),
            );
        };
        if kind != CutoverKind::RecentRecoveryPoint {
            return None;
        }

        let reason = match self.rollback_span_ms(point) {
            _ if point.is_from_mirror => {
                "the source is itself a mirror, so transactions may be incomplete even at the recovery point".to_owned()
            }
            Some(..=MAX_DEFAULT_ROLLBACK_MS) => return None,
            Some(span_ms) => format!(
                "the recovery point is {:.1} s older than the newest mirrored record",
                span_ms as f64 / 1_000.0
            ),
            None => "a partition's leader is new or offline, so it is unknown how much a rollback would remove".to_owned(),
        };
        Some(format!(
            "{reason}. Choose --transactions keep-all, which removes nothing but may leave transactions incomplete, or \
             recovery-point, which removes the transactions that were mirrored after that point"
        ))
    }

    /// Returns the time from the recovery point to the newest record that a rollback may remove, if it is known.
    fn rollback_span_ms(&self, point: &RecoveryPoint) -> Option<i64> {
        let mut span_ms = 0;
        for (name, partition) in &self.stored.partitions {
            if !partition.has_transactions {
                continue;
            }
            // A leader that does not report may have continued to fetch.
            if !self.leaders.contains_key(name) {
                return None;
            }

            let rollback_offset = partition
                .recovery
                .as_ref()
                .map_or(0, |recovery| recovery.offset);
            if partition.mirrored_end > rollback_offset {
                span_ms = span_ms.max(partition.last_append_time? - point.time);
            }
        }
        Some(span_ms)
    }

    /// Returns the reasons why a failover cannot start.
    #[must_use]
    pub fn failover_blockers(&self, kind: CutoverKind) -> Vec<String> {
        if let Some(refusal) = self.failover_refusal(kind) {
            return vec![refusal];
        }
        if !kind.uses_recovery_point() || self.stored.recovery_point.is_some() {
            return Vec::new();
        }

        // Without a recovery point, every leader must confirm that it has no transactions.
        let partitions = self.stored.partitions.keys();
        partitions
            .filter_map(|name| {
                self.leader_in_state(name, MirrorPartitionState::Paused)
                    .err()
            })
            .collect()
    }

    /// Returns the change that makes a topic writable.
    ///
    /// # Errors
    ///
    /// Describes a partition whose cutover is not complete.
    pub fn release(&self, topic: &TopicImage) -> Result<MirrorTopicChange<'static>, String> {
        let stopped = |(partition_index, _)| {
            let leader = self.leader_in_state(
                &(topic.name().to_string(), partition_index),
                MirrorPartitionState::Stopped,
            )?;
            Ok(MirrorPartitionEpoch {
                partition_index,
                leader_epoch: leader.leader_epoch,
                ..Default::default()
            })
        };
        Ok(MirrorTopicChange {
            name: topic.name().to_string().into(),
            action: MirrorTopicAction::Release.name().into(),
            topic_id: topic.id(),
            partitions: topic
                .partitions_from(0)
                .map(stopped)
                .collect::<Result<_, String>>()?,
            ..MirrorTopicChange::default()
        })
    }

    fn leader_in_state(
        &self,
        name: &PartitionName,
        state: MirrorPartitionState,
    ) -> Result<&MirrorLeaderStatus<'static>, String> {
        let (topic, index) = name;
        match self.leaders.get(name) {
            Some(leader) if leader.state == state.name() => Ok(leader),
            Some(leader) if leader.reason.is_empty() => {
                Err(format!("{topic}-{index} is still {}", leader.state))
            }
            Some(leader) => Err(format!("{topic}-{index}: {}", leader.reason)),
            None => Err(format!("{topic}-{index} has no leader on this cluster")),
        }
    }
}
