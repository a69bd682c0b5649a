//! Makes the local log a prefix of the source's before a partition fetches.
//!
//! Leader epochs locate a divergence (KIP-279), after an unclean election at the source or in a failback. The local log
//! may be the only copy, so the batches around that point are compared before anything is truncated. The comparison
//! also detects a recreated topic at a source that has no topic IDs.

use super::fetcher::{fetch_partition, fetch_topic, fetch_version, records_of};
use super::leader::{
    Assignment, COPY_AGAIN_ADVICE, Incident, MAX_OFFSET, MirrorLeader, Problem, is_in_range,
};
use super::removal::{Removal, remove_all};
use crate::cluster::{
    CONSUMER_REPLICA_ID, OffsetKind, PartitionsByTopic, check_code, list_offsets_request, send,
};
use crate::manager::MirrorManager;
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
/// How long the source may delay the fetch of a single batch. It gives the source time to read from tiered storage.
const FETCH_WAIT_MS: i32 = 500;
const EMPTY_RESPONSE: &str = "the source's response does not include the partition";
const BELOW_MIRRORED_RECORDS: &str = "the source's high watermark is below the mirrored records";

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

/// What the source returns for a fetch at one offset.
enum SourceBatch {
    /// The batch that contains the offset, or else the next one.
    Present(BatchHeader),
    /// The offset is past the end of the source's log.
    PastLogEnd,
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

    /// Returns the truncation that makes the local log a prefix of the source's, or `None` if it already is one.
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
            return Ok(Some(remove_unverifiable_records(log, source_start)));
        }

        if end < source_start {
            return Ok(Some(skip_deleted_offsets(end, source_start)));
        }

        let has_nothing_to_compare = log.epochs.latest().is_none() || end == Offset::ZERO;
        if has_nothing_to_compare {
            let needs_restart = end != source_start;
            return Ok(needs_restart.then(|| Removal::restart_at(source_start)));
        }

        if let Some(common_end) = self.find_divergence(log, source_start).await? {
            self.check_may_remove(log, source_start, common_end)?;
            return self.plan_removal(log, source_start, common_end).map(Some);
        }

        if self.has_transaction_unknown_to_source(last_epoch, source_start) {
            return Ok(Some(Removal::restart_at(source_start)));
        }

        if is_unverifiable {
            report_unverified_records(leader, log);
        }
        Ok(None)
    }

    /// Returns whether this is a failback with an open transaction that lies entirely below the source's log. The
    /// source's cutover cannot have ended a transaction whose records it never had.
    fn has_transaction_unknown_to_source(
        &self,
        last_epoch: Option<LeaderEpoch>,
        source_start: Offset,
    ) -> bool {
        let Assignment { leader, source } = self.assignment;
        let has_source_cut_over =
            last_epoch.is_some_and(|epoch| source.epoch.is_past_cluster_gap(epoch));
        if !leader.link.is_failback || !has_source_cut_over {
            return false;
        }

        let open_transactions = leader.partition.open_transactions();
        open_transactions
            .iter()
            .any(|transaction| transaction.last_offset < source_start.0)
    }

    fn is_compacted(&self) -> bool {
        let (config, _) = self.assignment.leader.partition.configs();
        config.is_compacted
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

        // A failback is meant to remove the records that its source lacks, so the remaining limits do not apply.
        if self.is_taking_over()? {
            return Ok(());
        }

        // A source that has lost much of its log is the disaster that the mirror is for.
        if common_end.max(source_start) <= log.log_start && log.log_start < end {
            return Err(mismatch("at every offset"));
        }
        if common_end < log.cleaner_offset && self.is_compacted() {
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

    /// Plans the removal of the records from `common_end`. If no common record remains on both clusters, the log
    /// restarts at `source_start` instead of being truncated.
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

        let has_common_records = common_end > source_start.max(log.log_start);
        if !has_common_records {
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

        check_tiered_truncation(log, common_end)?;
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

        let has_compacted_transactions =
            self.is_compacted() && log.has_transactions && log.log_start < log.cleaner_offset;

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
        let retained_end = source_start.min(log.log_end);

        let removes_all = match target {
            TruncationTarget::Restart(_) => true,
            // A failback copies a log again if compaction has processed the records that it removes.
            TruncationTarget::Divergence(_, offset) | TruncationTarget::Rollback(offset) => {
                offset < log.cleaner_offset && self.is_compacted()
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

        let (config, _) = partition.configs();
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

        let end_by_epochs = self.common_end_by_epochs(log).await?;
        // Matching epochs are enough only if an earlier alignment has verified this log. A recreated topic can have the
        // same epochs, and only its ID or its batches reveal it.
        let is_verified = leader.state.borrow().is_verified;
        if end_by_epochs == Some(log.log_end) && is_same_topic && is_verified {
            return Ok(None);
        }

        let last_batch = self.compare_before(log, log.log_end, source_start).await?;
        if last_batch == Comparison::Same {
            return Ok(None);
        }

        let Some(common_end) = end_by_epochs.filter(|offset| *offset < log.log_end) else {
            // The epochs show no divergence, so there is no offset to which the log could be truncated.
            return match last_batch {
                Comparison::Same | Comparison::Unknown => Ok(None),
                Comparison::Uncommitted => Err(BELOW_MIRRORED_RECORDS.into()),
                Comparison::Different => {
                    Err(mismatch(&format!("at offset {}", log.log_end.plus(-1))))
                }
            };
        };

        self.confirm_common_end(log, common_end, source_start, is_same_topic)
            .await?;
        Ok(Some(common_end))
    }

    /// Fails unless the logs agree before `common_end`, where their leader epochs diverge. `is_same_topic` says whether
    /// the source has the topic ID from which this log was mirrored.
    async fn confirm_common_end(
        &self,
        log: &MirroredLog,
        common_end: Offset,
        source_start: Offset,
        is_same_topic: bool,
    ) -> Result<(), Problem> {
        // The logs diverged in records that this one has deleted, so the source may not even reach `common_end`.
        if is_same_topic && common_end <= log.log_start {
            return Ok(());
        }

        match self.compare_before(log, common_end, source_start).await? {
            Comparison::Same => Ok(()),
            // Without a batch to compare, only the topic ID shows that the epochs describe the same history.
            Comparison::Unknown if is_same_topic => Ok(()),
            Comparison::Uncommitted => Err(BELOW_MIRRORED_RECORDS.into()),
            Comparison::Unknown | Comparison::Different => {
                Err(mismatch(&format!("at or before offset {common_end}")))
            }
        }
    }

    /// Returns the end of the last leader epoch that both logs have, or `None` if the source cannot say.
    async fn common_end_by_epochs(&self, log: &MirroredLog) -> Result<Option<Offset>, Problem> {
        // The highest epoch that both logs can have. Each response from the source lowers it.
        let mut max_common_epoch = self.assignment.source.epoch;
        if max_common_epoch.0 < 0 {
            return Ok(None);
        }

        let entries = log.epochs.entries();
        for (index, entry) in entries.iter().enumerate().rev() {
            if entry.epoch > max_common_epoch {
                continue;
            }

            let Some((source_epoch, source_end)) = self.source_epoch_end(entry.epoch).await? else {
                return Ok(None);
            };
            if source_epoch >= entry.epoch {
                let local_end = entries
                    .get(index + 1)
                    .map_or(log.log_end, |next| next.start);
                return Ok(Some(source_end.min(local_end)));
            }
            max_common_epoch = source_epoch;
        }

        // The logs have no epoch in common. The result is below the log end offset even if the log is empty.
        Ok(Some(log.log_start.min(log.log_end.plus(-1))))
    }

    /// Returns the source's last epoch that is at most `epoch`, and its end offset, or `None` if the source cannot say.
    async fn source_epoch_end(
        &self,
        epoch: LeaderEpoch,
    ) -> Result<Option<(LeaderEpoch, Offset)>, Problem> {
        let Ok(version) = self
            .channel
            .negotiate_version::<OffsetForLeaderEpochRequest<'_>>(0..=i16::MAX)
        else {
            return Ok(None);
        };

        let request = self.epoch_end_request(epoch);
        let frame = self.channel.send(&request, version).await?;
        let mut response = frame.decode()?;
        let mut topic = response.topics.pop().ok_or(EMPTY_RESPONSE)?;
        let result = topic.partitions.pop().ok_or(EMPTY_RESPONSE)?;

        // Before Kafka 2.3, this request needs the ClusterAction permission.
        if result.error_code == ErrorCode::ClusterAuthorizationFailed.code() {
            return Ok(None);
        }
        check_code("OffsetForLeaderEpoch", result.error_code)?;

        if result.leader_epoch < 0 || result.end_offset < 0 {
            return Ok(None);
        }
        Ok(Some((
            LeaderEpoch(result.leader_epoch),
            Offset(result.end_offset),
        )))
    }

    fn epoch_end_request(&self, epoch: LeaderEpoch) -> OffsetForLeaderEpochRequest<'_> {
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

        OffsetForLeaderEpochRequest {
            replica_id: CONSUMER_REPLICA_ID,
            topics: vec![topic],
            ..Default::default()
        }
    }

    async fn source_log_start(&self) -> Result<Offset, Problem> {
        let tp = &self.assignment.leader.partition.tp;
        let partitions = vec![(tp.partition.0, self.assignment.source.epoch.0)];
        let topics = PartitionsByTopic::from([(&*tp.topic, partitions)]);
        let request = list_offsets_request(&topics, OffsetKind::LogStart);

        let frame = send(self.channel, &request).await?;
        let mut response = frame.decode()?;
        let mut topic = response.topics.pop().ok_or(EMPTY_RESPONSE)?;
        let result = topic.partitions.pop().ok_or(EMPTY_RESPONSE)?;
        check_code("ListOffsets", result.error_code)?;

        if !(0..MAX_OFFSET).contains(&result.offset) {
            return Err("the source has no log start offset".into());
        }
        Ok(Offset(result.offset))
    }

    /// Compares the batches that contain the offset before `end`.
    async fn compare_before(
        &self,
        log: &MirroredLog,
        end: Offset,
        source_start: Offset,
    ) -> Result<Comparison, Problem> {
        let offset = end.plus(-1);
        if offset < source_start {
            return Ok(Comparison::Unknown);
        }

        let source_batch = match self.fetch_source_batch(offset).await? {
            SourceBatch::Present(header) => header,
            SourceBatch::PastLogEnd => return Ok(Comparison::Different),
            SourceBatch::Uncommitted => return Ok(Comparison::Uncommitted),
        };

        if offset < log.local_start {
            return Ok(Comparison::Unknown);
        }
        let local_bytes = self.assignment.leader.partition.read_internal(offset, 1)?;
        let Some(local_batch) = first_batch_from(&local_bytes, offset) else {
            return Ok(Comparison::Unknown);
        };

        // Compaction has removed the offset from a log whose batch starts after it.
        if local_batch.base_offset > offset || source_batch.base_offset > offset {
            return Ok(Comparison::Unknown);
        }
        Ok(compare_batches(&local_batch, &source_batch))
    }

    /// Fetches the single batch at `offset` from the source.
    async fn fetch_source_batch(&self, offset: Offset) -> Result<SourceBatch, Problem> {
        let mut topic = fetch_topic(self.assignment);
        topic
            .partitions
            .push(fetch_partition(self.assignment, offset, 1));
        let request = FetchRequest {
            max_wait_ms: FETCH_WAIT_MS,
            min_bytes: 1,
            max_bytes: 1,
            topics: vec![topic],
            ..Default::default()
        };

        let has_topic_id = self.assignment.source.topic_id != Uuid::ZERO;
        let version = fetch_version(self.channel, has_topic_id)?;
        let frame = self.channel.send(&request, version).await?;
        let mut response = frame.decode()?;
        check_code("Fetch", response.error_code)?;

        let mut fetched_topic = response.responses.pop().ok_or(EMPTY_RESPONSE)?;
        let data = fetched_topic.partitions.pop().ok_or(EMPTY_RESPONSE)?;

        // The offset is also out of range if retention has just deleted it.
        if data.error_code == ErrorCode::OffsetOutOfRange.code()
            && self.source_log_start().await? <= offset
        {
            return Ok(SourceBatch::PastLogEnd);
        }
        check_code("Fetch", data.error_code)?;

        match first_batch_from(records_of(&data), offset) {
            Some(header) => Ok(SourceBatch::Present(header)),
            None => Ok(SourceBatch::Uncommitted),
        }
    }
}

/// Reports that a log keeps its records although the source has none left to compare them with.
fn report_unverified_records(leader: &MirrorLeader, log: &MirroredLog) {
    let description = format!(
        "kept offsets {} to {} without comparing them, because the source has deleted its own",
        log.log_start,
        log.log_end.plus(-1)
    );
    leader.report_incident(Incident {
        description,
        truncation_offset: Offset::NONE,
    });
}

/// Fails unless a truncation to `common_end` keeps the earlier records in tiered storage readable.
fn check_tiered_truncation(log: &MirroredLog, common_end: Offset) -> Result<(), Problem> {
    let limit = log
        .truncation_limit
        .ok_or("waiting for the remote log metadata")?;

    // A remote segment that contains the truncation offset must be uploaded again, which needs its earlier records
    // in the local log.
    if common_end <= log.local_start || common_end < limit {
        return Err(Problem::Failure(format!(
            "the source lacks the records from offset {common_end}, and removing them would make earlier records \
             in tiered storage unreadable. {COPY_AGAIN_ADVICE}"
        )));
    }
    Ok(())
}

/// Plans the removal of a whole log that lies below the source's log start offset.
fn remove_unverifiable_records(log: &MirroredLog, source_start: Offset) -> Removal {
    let description = format!(
        "removed offsets {} to {}, which the source has deleted or never had",
        log.log_start,
        log.log_end.plus(-1)
    );
    Removal {
        description: Some(description),
        set_aside_from: Some(log.log_start),
        ..Removal::restart_at(source_start)
    }
}

/// Plans the restart of a log that ends below the source's log start offset. For a new log, that is no incident.
fn skip_deleted_offsets(end: Offset, source_start: Offset) -> Removal {
    let description = format!(
        "skipped offsets {end} to {}, which the source had already deleted",
        source_start.plus(-1)
    );
    Removal {
        description: (end > Offset::ZERO).then_some(description),
        ..Removal::restart_at(source_start)
    }
}

/// Compares the headers of two batches that contain the same offset.
fn compare_batches(local: &BatchHeader, source: &BatchHeader) -> Comparison {
    // Compaction changes none of these fields.
    let has_same_identity = local.base_offset == source.base_offset
        && local.last_offset_delta == source.last_offset_delta
        && local.producer_id == source.producer_id
        && local.base_sequence == source.base_sequence;
    // A local epoch can be above the source's, because `check_batches` raises some, but never below it.
    if !has_same_identity || source.leader_epoch > local.leader_epoch {
        return Comparison::Different;
    }

    if local.crc == source.crc {
        // A producer's retry can put the same batch at the same offset of two logs that have diverged.
        let has_older_source_epoch = (0..local.leader_epoch.0).contains(&source.leader_epoch.0);
        return if has_older_source_epoch {
            Comparison::Unknown
        } else {
            Comparison::Same
        };
    }

    // Compaction changes the CRC when it removes records or sets a delete horizon.
    let may_be_compacted = local.record_count != source.record_count
        || local.attributes != source.attributes
        || local.has_delete_horizon()
        || local.record_count <= local.last_offset_delta;
    if may_be_compacted {
        Comparison::Unknown
    } else {
        Comparison::Different
    }
}

/// Returns the header of the first valid batch in `bytes` that ends at or after `offset`.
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
