//! Makes the local log a prefix of the source's before a partition fetches.
//!
//! Leader epochs locate a divergence (KIP-279), after an unclean election at the source or in a failback. The local log
//! may be the only copy, so the batches around that point are compared before anything is truncated. The comparison
//! also detects a recreated topic at a source that has no topic IDs.

use super::COPY_AGAIN_ADVICE;
use super::fetcher::{fetch_partition, fetch_topic, fetch_version, records_of};
use super::leader::{Assignment, MAX_OFFSET, Problem, is_in_range};
use super::removal::{Removal, remove_all};
use crate::MirrorManager;
use crate::cluster::{OffsetKind, check_code, list_offsets_request, send};
use client::Channel;
use config::MirrorConfig;
use futures_util::{StreamExt, stream};
use partition::partition::MirroredLog;
use partition::truncation::TruncationTarget;
use protocol::messages::fetch_request::FetchRequest;
use protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use record::{BatchHeader, Batches};
use std::rc::Rc;
use types::{ErrorCode, LeaderEpoch, Offset, Uuid};

const MAX_CONCURRENT_ALIGNMENTS: usize = 32;

/// The result of comparing a local batch with the source's at the same offset.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Comparison {
    Same,
    Different,
    /// Retention or compaction has changed one of the two, or only their leader epochs differ.
    Unknown,
    /// The offset is above the source's high watermark.
    Uncommitted,
}

/// Aligns partitions with their leader at the source, and returns those that can fetch now.
pub(super) async fn align_all(
    manager: &MirrorManager,
    channel: &Channel,
    assignments: Vec<Assignment>,
    config: &MirrorConfig,
) -> Vec<Assignment> {
    let align = async |assignment: Assignment| {
        let alignment = Alignment {
            channel,
            assignment: &assignment,
            config,
        };
        let repair = alignment.prepare_repair(manager).await;
        (repair, assignment)
    };
    let results: Vec<_> = stream::iter(assignments)
        .map(align)
        .buffered(MAX_CONCURRENT_ALIGNMENTS)
        .collect()
        .await;

    let mut aligned = Vec::new();
    let mut removals = Vec::new();
    for (result, assignment) in results {
        if !assignment.is_current() {
            continue;
        }

        match result {
            Ok(None) => {
                assignment.leader.state.borrow_mut().is_verified = true;
                aligned.push(assignment);
            }
            Ok(Some(removal)) => removals.push((Rc::clone(&assignment.leader), removal)),
            Err(problem) => assignment.retry(problem),
        }
    }

    for (leader, problem) in remove_all(manager, removals) {
        leader.retry(problem);
    }
    aligned
}

struct Alignment<'a> {
    channel: &'a Channel,
    assignment: &'a Assignment,
    config: &'a MirrorConfig,
}

impl Alignment<'_> {
    /// Returns the truncation that the log needs, if any, after setting its records aside.
    async fn prepare_repair(&self, manager: &MirrorManager) -> Result<Option<Removal>, Problem> {
        let leader = &self.assignment.leader;
        let log = leader.partition.mirrored_log(leader.epoch)?;
        let source_start = self.source_log_start().await?;

        let Some(mut removal) = self.find_repair(&log, source_start).await? else {
            return Ok(None);
        };
        self.check_own_retention(manager, &log, source_start, removal.target)?;

        if self.config.sets_records_aside && self.assignment.is_current() {
            removal.set_aside(manager, leader).await?;
        }
        Ok(Some(removal))
    }

    async fn find_repair(
        &self,
        log: &MirroredLog,
        source_start: Offset,
    ) -> Result<Option<Removal>, Problem> {
        let leader = &self.assignment.leader;
        let end = log.log_end;
        let last_epoch = log.epochs.epoch_for_offset(end.plus(-1));
        leader.state.borrow_mut().last_epoch = last_epoch.unwrap_or(LeaderEpoch(0));

        // The source can no longer tell which of these records it had.
        let has_only_deleted_offsets = log.log_start < end && end <= source_start;
        let is_unverifiable = has_only_deleted_offsets && self.is_taking_over()?;

        // If the logs end together, these records conflict with none that the source still has.
        let may_keep_records = self.has_own_retention() && end == source_start;
        if is_unverifiable && !may_keep_records {
            let description = format!(
                "removed offsets {} to {}, which the source has deleted or never had",
                log.log_start,
                end.plus(-1)
            );
            return Ok(Some(Removal {
                description: Some(description),
                set_aside_from: Some(log.log_start),
                ..Removal::restart_at(source_start)
            }));
        }

        if end < source_start {
            let description = format!(
                "skipped offsets {end} to {}, which the source had already deleted",
                source_start.plus(-1)
            );
            return Ok(Some(Removal {
                description: (end > Offset::ZERO).then_some(description),
                ..Removal::restart_at(source_start)
            }));
        }

        if log.epochs.latest().is_none() || end == Offset::ZERO {
            return Ok((end != source_start).then(|| Removal::restart_at(source_start)));
        }

        if let Some(common_end) = self.find_divergence(log, source_start).await? {
            self.check_may_remove(log, source_start, common_end)?;
            return self.plan_removal(log, source_start, common_end).map(Some);
        }

        // In a failback, the source's cutover cannot have ended a transaction whose records it never had.
        let is_failback = leader.link.is_failback
            && last_epoch
                .is_some_and(|last| self.assignment.source.epoch.is_past_cluster_gap(last));
        let has_unknown_transaction = leader
            .partition
            .open_transactions()
            .iter()
            .any(|open| open.last_offset < source_start.0);
        if is_failback && has_unknown_transaction {
            return Ok(Some(Removal::restart_at(source_start)));
        }

        if is_unverifiable {
            let description = format!(
                "kept offsets {} to {} without comparing them, because the source has deleted its own",
                log.log_start,
                end.plus(-1)
            );
            leader.report_incident((description, Offset::NONE));
        }
        Ok(None)
    }

    /// Returns whether `standby.retention.ms` keeps the records that the source deletes.
    fn has_own_retention(&self) -> bool {
        let topic = &self.assignment.leader.partition.tp.topic;

        self.config.standby_retention_ms(topic).is_some()
    }

    /// Returns whether the log may still have records from before a failback.
    fn is_taking_over(&self) -> Result<bool, Problem> {
        let leader = &self.assignment.leader;

        Ok(leader.link.is_failback && leader.state.borrow().caught_up_time()? < 0)
    }

    /// Fails if only the operator may decide to remove the records from `common_end`.
    fn check_may_remove(
        &self,
        log: &MirroredLog,
        source_start: Offset,
        common_end: Offset,
    ) -> Result<(), Problem> {
        let leader = &self.assignment.leader;
        let end = log.log_end;
        let range = format!("offsets {common_end} to {}", end.plus(-1));

        // A cutover raises the leader epoch by more than a recovery of the metadata does.
        let last_epoch = log.epochs.epoch_for_offset(end.plus(-1));
        if last_epoch.is_some_and(|last| last > leader.epoch) {
            return Err(Problem::Failure(format!(
                "{range} were written here after a cutover that the recovered metadata has forgotten, so this is \
                 their only copy. Save them before you change the mirror"
            )));
        }

        if self.is_taking_over()? {
            return Ok(());
        }

        // A source that has lost much of its log is the disaster that the mirror is for.
        if common_end.max(source_start) <= log.log_start && log.log_start < end {
            return Err(mismatch("at every offset"));
        }
        if common_end < log.cleaner_offset && leader.partition.configs().0.is_compacted {
            return Err(Problem::Failure(format!(
                "the source has lost {range}, and compaction here may have removed the earlier values of their \
                 keys. {COPY_AGAIN_ADVICE}"
            )));
        }
        if end.0 - common_end.0 > self.config.max_truncated_records {
            return Err(Problem::Failure(format!(
                "the source has lost {range}, so this cluster may have their only copy. Save them first, or fail \
                 over. Raising the mirror's truncation.max.records removes them here too, and continues mirroring"
            )));
        }
        Ok(())
    }

    /// Plans the removal of the records from `common_end`.
    fn plan_removal(
        &self,
        log: &MirroredLog,
        source_start: Offset,
        common_end: Offset,
    ) -> Result<Removal, Problem> {
        let description = format!(
            "removed offsets {common_end} to {}, which the source does not have",
            log.log_end.plus(-1)
        );
        let mut removal = Removal {
            target: TruncationTarget::Divergence(LeaderEpoch::NONE, common_end),
            description: Some(description),
            rewind_offset: common_end,
            set_aside_from: Some(common_end),
        };

        if common_end <= source_start.max(log.log_start) {
            if source_start == Offset::ZERO {
                self.check_may_become_empty()?;
            }

            removal.target = TruncationTarget::Restart(source_start);
            // The source has forgotten the epochs below its log start offset, so the logs may diverge earlier.
            if self.is_taking_over()? {
                removal.set_aside_from = Some(log.log_start);
            }
            return Ok(removal);
        }

        if self.may_lose_retained_records(log, source_start)? {
            removal.set_aside_from = Some(log.log_start);
        }

        let limit = log
            .truncation_limit
            .ok_or("waiting for the remote log metadata")?;
        if common_end <= log.local_start || common_end < limit {
            return Err(Problem::Failure(format!(
                "the source lacks the records from offset {common_end}, and removing them would make earlier records \
                 in tiered storage unreadable. {COPY_AGAIN_ADVICE}"
            )));
        }
        Ok(removal)
    }

    /// Fails if the log has remote segments. A leader whose log ends at offset 0 assumes that its disk was replaced,
    /// and resumes after those segments, which would bring the removed records back.
    fn check_may_become_empty(&self) -> Result<(), Problem> {
        let leader = &self.assignment.leader;
        if !leader.partition.is_tiered() {
            return Ok(());
        }

        let pending_upload = leader.partition.earliest_pending_upload(leader.epoch)?;
        let is_remote_log_known = pending_upload.offset >= 0;
        if !is_remote_log_known {
            return Err("waiting for the remote log metadata".into());
        }

        let last_tiered = leader.partition.latest_tiered_offset(leader.epoch)?;
        if last_tiered.offset >= 0 {
            return Err(Problem::Failure(format!(
                "the source has none of this partition's records, and those up to offset {} are in tiered storage, \
                 where a mirror cannot remove them. {COPY_AGAIN_ADVICE}",
                last_tiered.offset
            )));
        }
        Ok(())
    }

    /// Returns whether a failback's truncation may also remove older records that only this cluster has. It restarts
    /// the log if it reopens a transaction that compaction has processed, which is not known in advance.
    fn may_lose_retained_records(
        &self,
        log: &MirroredLog,
        source_start: Offset,
    ) -> Result<bool, Problem> {
        let has_retained_records = self.has_own_retention() && log.log_start < source_start;

        let is_compacted = self.assignment.leader.partition.configs().0.is_compacted;
        let has_compacted_transactions =
            is_compacted && log.has_transactions && log.log_start < log.cleaner_offset;

        Ok(has_retained_records && has_compacted_transactions && self.is_taking_over()?)
    }

    /// Fails if a truncation would remove records that the source has deleted, and that this cluster must keep.
    fn check_own_retention(
        &self,
        manager: &MirrorManager,
        log: &MirroredLog,
        source_start: Offset,
        target: TruncationTarget,
    ) -> Result<(), Problem> {
        let partition = &self.assignment.leader.partition;
        let retained_end = source_start.min(log.log_end);

        let removes_all = match target {
            TruncationTarget::Restart(_) => true,
            // A failback copies a log again if compaction has processed the records that it removes.
            TruncationTarget::Divergence(_, offset) | TruncationTarget::Rollback(offset) => {
                offset < log.cleaner_offset && partition.configs().0.is_compacted
            }
        };
        if !removes_all || log.log_start >= retained_end {
            return Ok(());
        }

        let advice = if self.has_own_retention() {
            "despite standby.retention.ms. Save the records that you need. Adding the topic to the mirror's \
             standby.retention.exclude"
        } else if self.awaits_configs(manager) {
            "although the topic's retention is unknown. Save the records that you need. Setting its retention.ms on \
             this cluster"
        } else {
            return Ok(());
        };

        Err(Problem::Failure(format!(
            "the log must restart at the source's first offset, {source_start}, which would remove offsets {} to {} \
             {advice} then destroys them, and continues mirroring",
            log.log_start,
            retained_end.plus(-1)
        )))
    }

    /// Returns whether the source denies DescribeConfigs on the topic, and the operator has not let it lose records.
    fn awaits_configs(&self, manager: &MirrorManager) -> bool {
        let partition = &self.assignment.leader.partition;

        // Kafka Streams deletes these records as soon as it has processed them.
        if config::is_repartition_topic(&partition.tp.topic) {
            return false;
        }

        // The leader's copy of the link does not follow a change of the permission.
        let image = manager.replicas.context.image();
        let link = image.active_mirror_link(&partition.tp.topic);
        let has_unknown_configs = link.is_some_and(|link| link.has_unknown_configs);

        let config = partition.configs().0;
        has_unknown_configs && config.retention_ms < 0 && config.retention_bytes < 0
    }

    /// Returns the offset from which the local records are not the source's, if there is one.
    async fn find_divergence(
        &self,
        log: &MirroredLog,
        source_start: Offset,
    ) -> Result<Option<Offset>, Problem> {
        let Assignment { leader, source } = self.assignment;
        let is_same_topic =
            source.topic_id == leader.link.source_topic_id && source.topic_id != Uuid::ZERO;
        let by_epochs = self.common_end_by_epochs(log).await?;
        if by_epochs == Some(log.log_end) && is_same_topic && leader.state.borrow().is_verified {
            return Ok(None);
        }
        let common_end = by_epochs.filter(|offset| *offset < log.log_end);
        match (
            self.compare_before(log, log.log_end, source_start).await?,
            common_end,
        ) {
            (Comparison::Same, _) | (Comparison::Unknown, None) => Ok(None),
            (Comparison::Uncommitted, None) => {
                Err("the source's high watermark is below the mirrored records".into())
            }
            (Comparison::Different, None) => {
                Err(mismatch(&format!("at offset {}", log.log_end.plus(-1))))
            }
            // The logs diverged in records that this one has deleted, so the source may not even reach `offset`.
            (_, Some(offset)) if is_same_topic && offset <= log.log_start => Ok(Some(offset)),
            (_, Some(offset)) => match self.compare_before(log, offset, source_start).await? {
                Comparison::Same => Ok(Some(offset)),
                Comparison::Unknown if is_same_topic => Ok(Some(offset)),
                Comparison::Uncommitted => {
                    Err("the source's high watermark is below the mirrored records".into())
                }
                Comparison::Unknown | Comparison::Different => {
                    Err(mismatch(&format!("at or before offset {offset}")))
                }
            },
        }
    }

    /// Returns the end of the last leader epoch that both logs have, or `None` if the source cannot say.
    async fn common_end_by_epochs(&self, log: &MirroredLog) -> Result<Option<Offset>, Problem> {
        let mut bound = self.assignment.source.epoch;
        if bound.0 < 0 {
            return Ok(None);
        }
        let entries = log.epochs.entries();
        for (at, entry) in entries.iter().enumerate().rev() {
            if entry.epoch > bound {
                continue;
            }
            let Some((epoch, source_end)) = self.source_epoch_end(entry.epoch).await? else {
                return Ok(None);
            };
            if epoch >= entry.epoch {
                return Ok(Some(
                    source_end.min(entries.get(at + 1).map_or(log.log_end, |next| next.start)),
                ));
            }
            bound = epoch;
        }
        Ok(Some(log.log_start.min(log.log_end.plus(-1))))
    }

    async fn source_epoch_end(
        &self,
        epoch: LeaderEpoch,
    ) -> Result<Option<(LeaderEpoch, Offset)>, Problem> {
        let tp = &self.assignment.leader.partition.tp;
        let partition = OffsetForLeaderPartition {
            partition: tp.partition.0,
            current_leader_epoch: self.assignment.source.epoch.0,
            leader_epoch: epoch.0,
            ..OffsetForLeaderPartition::default()
        };
        let topic = OffsetForLeaderTopic {
            topic: (*tp.topic).into(),
            partitions: vec![partition],
            ..Default::default()
        };
        let request = OffsetForLeaderEpochRequest {
            replica_id: -1,
            topics: vec![topic],
            ..Default::default()
        };
        let Ok(version) = self
            .channel
            .negotiate_version::<OffsetForLeaderEpochRequest<'_>>(0..=i16::MAX)
        else {
            return Ok(None);
        };
        let frame = self.channel.send(&request, version).await?;
        let found = frame
            .decode()?
            .topics
            .pop()
            .and_then(|mut topic| topic.partitions.pop())
            .ok_or(EMPTY_RESPONSE)?;
        // Before Kafka 2.3, this request needs the ClusterAction permission.
        if found.error_code == ErrorCode::ClusterAuthorizationFailed.code() {
            return Ok(None);
        }
        check_code("OffsetForLeaderEpoch", found.error_code)?;
        Ok((found.leader_epoch >= 0 && found.end_offset >= 0)
            .then_some((LeaderEpoch(found.leader_epoch), Offset(found.end_offset))))
    }

    async fn source_log_start(&self) -> Result<Offset, Problem> {
        let tp = &self.assignment.leader.partition.tp;
        let topics = [(
            &*tp.topic,
            vec![(tp.partition.0, self.assignment.source.epoch.0)],
        )]
        .into();
        let frame = send(
            self.channel,
            &list_offsets_request(&topics, OffsetKind::LogStart),
        )
        .await?;
        let found = frame
            .decode()?
            .topics
            .pop()
            .and_then(|mut topic| topic.partitions.pop())
            .ok_or(EMPTY_RESPONSE)?;
        check_code("ListOffsets", found.error_code)?;
        Ok((0..MAX_OFFSET)
            .contains(&found.offset)
            .then_some(Offset(found.offset))
            .ok_or("the source has no log start offset")?)
    }

    /// Compares the batches that contain the offset before `end`.
    async fn compare_before(
        &self,
        log: &MirroredLog,
        end: Offset,
        source_start: Offset,
    ) -> Result<Comparison, Problem> {
        let (offset, partition) = (end.plus(-1), &self.assignment.leader.partition);
        if offset < source_start {
            return Ok(Comparison::Unknown);
        }
        let mut topic = fetch_topic(self.assignment);
        topic
            .partitions
            .push(fetch_partition(self.assignment, offset, 1));
        // The wait gives the source time to read from tiered storage.
        let request = FetchRequest {
            max_wait_ms: 500,
            min_bytes: 1,
            max_bytes: 1,
            topics: vec![topic],
            ..Default::default()
        };
        let frame = self
            .channel
            .send(
                &request,
                fetch_version(self.channel, self.assignment.source.topic_id != Uuid::ZERO)?,
            )
            .await?;
        let mut response = frame.decode()?;
        check_code("Fetch", response.error_code)?;
        let data = response
            .responses
            .pop()
            .and_then(|mut topic| topic.partitions.pop())
            .ok_or(EMPTY_RESPONSE)?;
        if data.error_code == ErrorCode::OffsetOutOfRange.code()
            && self.source_log_start().await? <= offset
        {
            return Ok(Comparison::Different);
        }
        check_code("Fetch", data.error_code)?;
        let Some(theirs) = first_batch_from(records_of(&data), offset) else {
            return Ok(Comparison::Uncommitted);
        };
        let ours = if offset < log.local_start {
            None
        } else {
            first_batch_from(&partition.read_internal(offset, 1)?, offset)
        };
        let Some(ours) = ours.filter(|ours| ours.base_offset.max(theirs.base_offset) <= offset)
        else {
            return Ok(Comparison::Unknown);
        };
        let identity = |one: &BatchHeader| {
            (
                one.base_offset,
                one.last_offset_delta,
                one.producer_id,
                one.base_sequence,
            )
        };
        Ok(
            if identity(&ours) != identity(&theirs) || theirs.leader_epoch > ours.leader_epoch {
                Comparison::Different
            } else if ours.crc == theirs.crc {
                // A producer's retry can put the same batch at the same offset of two logs that have diverged.
                if (0..ours.leader_epoch.0).contains(&theirs.leader_epoch.0) {
                    Comparison::Unknown
                } else {
                    Comparison::Same
                }
            } else if (ours.record_count, ours.attributes)
                != (theirs.record_count, theirs.attributes)
                || ours.has_delete_horizon()
                || ours.record_count <= ours.last_offset_delta
            {
                Comparison::Unknown
            } else {
                Comparison::Different
            },
        )
    }
}

const EMPTY_RESPONSE: &str = "the source's response does not include the partition";

fn first_batch_from(bytes: &[u8], offset: Offset) -> Option<BatchHeader> {
    let headers = Batches::new(bytes)
        .map_while(Result::ok)
        .map(|batch| batch.header);
    headers
        .take_while(is_in_range)
        .find(|header| header.last_offset() >= offset)
}

fn mismatch(location: &str) -> Problem {
    Problem::Failure(format!(
        "the source's records differ from the mirrored ones {location}; the source has lost data or recreated the \
         topic. {COPY_AGAIN_ADVICE}"
    ))
}
