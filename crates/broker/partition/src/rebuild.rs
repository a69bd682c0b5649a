//! Rebuilds the replicas that cannot be patched. See `docs/rfcs/0003-damaged-replicas.md`.
//!
//! The first damaged segment and all later ones are quarantined in a stray directory, and the replica fetches their
//! records from the leader. This happens only while another replica is the leader and this one is in neither the ISR
//! nor the ELR. The quarantine is deleted when the replica has rejoined the ISR with the records that the old log was
//! known to have.
//!
//! A rebuild never fills the disk. If a second copy of the damaged files does not fit beside those of the other
//! rebuilds, the files are deleted first, provided that two other replicas are in sync. Otherwise the rebuild waits.

use crate::keys::{id_and_index, partition_key};
use crate::lifecycle::{
    KnownEnd, PromisedSpace, Quarantine, Released, ReplicaEvent, ReplicaState, UnopenableLog,
};
use crate::partition::Partition;
use crate::placement::UnopenedPartition;
use crate::strays::StrayRetention;
use crate::unsynced_renames::UnsyncedRenames;
use crate::{FoundPartitionDir, PartitionRegistry};
use config::NodeConfig;
use controller::{LogCondition, LogReport};
use log_dirs::DiskWriter;
use metadata::{MetadataChanges, MetadataImage, PartitionRegistration};
use partition_log::{
    DamagedSuffix, DelayedDeletion, LeaderEpochs, LogError, ReleasedFiles, RemovalReason,
    checkpoint_name,
};
use std::path::PathBuf;
use types::{LeaderEpoch, NodeId, Offset, TopicIdPartition, TopicPartition, Uuid};

/// The number of other in-sync replicas without which damaged files are not deleted before their repair.
const MIN_COPIES_FOR_EARLY_DELETION: usize = 2;

/// How a rebuild gets the disk space for the records that it fetches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RepairSpace {
    /// They fit beside the damaged files.
    Available,
    /// They fit only after the damaged files are deleted, which is safe.
    AfterDeletion,
    /// They do not fit, and the damaged files must be kept.
    Lacking,
}

impl PartitionRegistry {
    /// Asks the controller to remove a corrupt replica from the ISR, so that it can be rebuilt. The controller declines
    /// if no other in-sync replica is available. A follower does not ask while the rebuild would not fit on the disk,
    /// because it is more useful as it is. A leader always asks, so that consumers reach an intact replica.
    pub fn request_rebuild(
        &self,
        topic_id: Uuid,
        partition: &Partition,
        registration: &PartitionRegistration,
    ) {
        let Some(bytes) = bytes_to_rebuild(partition) else {
            return;
        };

        let space = self.repair_space(
            &partition.tp,
            partition.log_dir_index(),
            bytes,
            registration,
        );
        if space == RepairSpace::Lacking && !partition.is_leader() {
            tracing::warn!(partition = %partition.tp, bytes, "cannot rebuild the damaged replica until its disk has space for these bytes, or two other replicas are in sync");
            return;
        }

        if partition.set_needs_rebuild() {
            tracing::warn!(partition = %partition.tp, "cannot repair the corrupt batch in place; asking the controller to remove this replica from the ISR so that it can be rebuilt");
        }
        self.log_reports.send_once(LogReport {
            condition: LogCondition::NeedsRebuild,
            ..partition.log_report(topic_id)
        });
    }

    /// Decides how the rebuild of `tp` gets `bytes` of space in log directory `dir`, beside the other rebuilds.
    fn repair_space(
        &self,
        tp: &TopicPartition,
        dir: usize,
        bytes: u64,
        registration: &PartitionRegistration,
    ) -> RepairSpace {
        let other_copies = registration
            .isr
            .iter()
            .filter(|node| **node != self.node)
            .count();

        let promised_bytes = self.lifecycle.lock().promised_bytes(dir, Some(tp));
        let budget = &self.dirs[dir].space_budget;

        if bytes == 0 || budget.has_space(DiskWriter::Follower, promised_bytes + bytes) {
            RepairSpace::Available
        } else if other_copies >= MIN_COPIES_FOR_EARLY_DELETION {
            RepairSpace::AfterDeletion
        } else {
            RepairSpace::Lacking
        }
    }

    /// Closes an open, corrupt log if the controller has approved its rebuild, and returns whether it did. Call this
    /// before `registration` is applied to the partition.
    pub(crate) fn close_if_rebuild_is_approved(
        &self,
        key: TopicIdPartition,
        partition: &Partition,
        registration: &PartitionRegistration,
    ) -> bool {
        if !self.is_spare_replica(registration) {
            return false;
        }
        let Some(error) = partition.damage_to_rebuild_before(registration.leader_epoch) else {
            return false;
        };

        // A former leader whose rebuild does not fit follows with the log that it has. A closed log could neither
        // rejoin the ISR nor shrink.
        let bytes = bytes_to_rebuild(partition).unwrap_or(0);
        let space = self.repair_space(
            &partition.tp,
            partition.log_dir_index(),
            bytes,
            registration,
        );
        if space == RepairSpace::Lacking {
            return false;
        }

        self.close_damaged_log(key, partition, error);
        true
    }

    /// Takes a damaged partition offline. [`PartitionRegistry::review_unopened_logs`] decides what happens next.
    pub(crate) fn close_damaged_log(
        &self,
        key: TopicIdPartition,
        partition: &Partition,
        error: LogError,
    ) {
        let offsets = partition.checkpoints();
        let found = FoundPartitionDir {
            dir: partition.log_dir_index(),
            recovery_point: offsets.recovery_point,
            synced_offset: offsets.synced_offset,
            high_watermark: offsets.high_watermark,
            log_start: offsets.log_start,
            cleaner_offset: offsets.cleaner_offset,
            is_clean_shutdown: false,
        };
        let log = UnopenableLog {
            topic_id: key.topic_id,
            found,
            error,
            known_end: partition.known_end(),
            rebuild: None,
        };

        // The lifecycle takes over the checkpointed offsets before the partition leaves the registry.
        self.on_replica_event(&partition.tp, ReplicaEvent::OpenFailed(Box::new(log)));
        self.by_id.write().remove(&key);
        self.allow_cleaning(partition);
        drop(self.close_partition(partition));
    }

    /// Handles the changed partitions whose logs failed to open. Prepares and returns those that can be rebuilt now,
    /// and reports the others to the controller. A log that is the only replica is left untouched.
    pub(crate) fn review_unopened_logs<'i>(
        &self,
        config: &NodeConfig,
        image: &'i MetadataImage,
        changes: &MetadataChanges,
    ) -> Vec<UnopenedPartition<'i>> {
        let mut rebuilt = Vec::new();

        for (tp, log) in self.changed_unopenable_logs(changes) {
            self.log_reports
                .clear_leaderless(partition_key(log.topic_id, tp.partition.0));

            let topic = image.topics().by_id(log.topic_id);
            let Some(registration) = topic.and_then(|topic| topic.partition(tp.partition.0)) else {
                continue;
            };
            if registration.replicas.len() == 1 || !registration.replicas.contains(&self.node) {
                continue;
            }

            if !self.is_spare_replica(registration) {
                self.report_unopenable_log(&tp, &log, registration);
                continue;
            }

            let settings = self.resolve_config(config, image, &tp.topic);
            let is_prepared = self.prepare_rebuild(&tp, &log, &settings.topic, image, registration);
            if is_prepared {
                rebuilt.push(UnopenedPartition {
                    id: log.topic_id,
                    registration,
                    settings,
                    tp,
                });
            }
        }

        rebuilt
    }

    /// Sets the damaged part of a log aside, so that the replica can be opened and rebuilt. Returns false if that has
    /// failed or must wait for disk space.
    fn prepare_rebuild(
        &self,
        tp: &TopicPartition,
        log: &UnopenableLog,
        topic_config: &config::TopicConfig,
        image: &MetadataImage,
        registration: &PartitionRegistration,
    ) -> bool {
        let first_damaged = first_segment_to_replace(log, topic_config, image, registration);
        let event = match self.set_damage_aside(tp, log, first_damaged, registration) {
            Ok(Some(event)) => event,
            Ok(None) => return false,
            Err(error) => {
                tracing::error!(partition = %tp, %error, "failed to quarantine the damaged log");
                return false;
            }
        };
        self.on_replica_event(tp, event);

        // Override the report that the replica is lost, which may still be on its way to the controller.
        let assigned = registration.directory_of(self.node);
        if !assigned.is_reserved_dir() {
            self.assignments
                .add(partition_key(log.topic_id, tp.partition.0), assigned);
        }
        true
    }

    fn changed_unopenable_logs(
        &self,
        changes: &MetadataChanges,
    ) -> Vec<(TopicPartition, UnopenableLog)> {
        let mut logs = Vec::new();
        for (tp, state) in self.lifecycle.lock().unsettled() {
            if let ReplicaState::Unopenable(log) = state
                && changes.has_partition(log.topic_id, tp.partition.0)
                && !self.dirs[log.found.dir].is_offline()
            {
                logs.push((tp.clone(), (**log).clone()));
            }
        }
        logs
    }

    /// Tells the controller that a replica which it still relies on is offline, and if need be, that it is unreadable.
    fn report_unopenable_log(
        &self,
        tp: &TopicPartition,
        log: &UnopenableLog,
        registration: &PartitionRegistration,
    ) {
        let key = partition_key(log.topic_id, tp.partition.0);
        let has_crashed = !log.found.is_clean_shutdown;
        // The last records of such a log may be newer than its checkpoints and exist nowhere else, so it must
        // never be deleted automatically.
        if has_crashed && is_only_eligible_replica(self.node, registration) {
            self.lifecycle.lock().set_known_end(tp, KnownEnd::SoleCopy);
        }

        // Any controller, including Kafka's, treats a replica in the lost directory as offline (KIP-858).
        if registration.directory_of(self.node) != Uuid::LOST_DIR {
            self.assignments.add(key, Uuid::LOST_DIR);
        }

        // A log whose records may be intact stays eligible to lead after a restart. After a crash it gives that up if
        // another replica leads, because it cannot be rebuilt while it is eligible.
        let may_be_intact = matches!(log.error, LogError::Disk(_) | LogError::LegacyFormat { .. });
        let has_other_leader =
            self.is_metadata_current() && ![NodeId::NONE, self.node].contains(&registration.leader);
        let gives_up_eligibility = !may_be_intact || (has_crashed && has_other_leader);
        if gives_up_eligibility {
            self.report_unreadable(key, log, registration);
        }
    }

    /// Reports a log as unreadable, unless the controller has no use for that.
    fn report_unreadable(
        &self,
        key: TopicIdPartition,
        log: &UnopenableLog,
        registration: &PartitionRegistration,
    ) {
        let report = LogReport {
            high_watermark: log.found.high_watermark,
            ..LogReport::without_log(
                id_and_index(key),
                registration.leader_epoch,
                LogCondition::Unreadable,
            )
        };

        // Every new controller needs the report of a leaderless partition for its election. With a leader, the
        // report only serves to remove this replica from the ISR and the ELR.
        if registration.leader == NodeId::NONE {
            self.log_reports.set_leaderless(report);
        } else if registration.isr.contains(&self.node) || registration.elr.contains(&self.node) {
            self.log_reports.send_once(report);
        }
    }

    /// Quarantines the segments of a log from base offset `first_damaged` onward. Returns the resulting event, or
    /// `None` if the rebuild must wait for disk space. A disk error takes the log directory offline.
    fn set_damage_aside(
        &self,
        tp: &TopicPartition,
        log: &UnopenableLog,
        first_damaged: Offset,
        registration: &PartitionRegistration,
    ) -> Result<Option<ReplicaEvent>, LogError> {
        let dir = log.found.dir;

        // Exhausted resources are not damage, so the same files get another try.
        if matches!(&log.error, LogError::Disk(error) if error.is_resource_shortage()) {
            let kept = Some(log.found.clone());
            return Ok(Some(ReplicaEvent::SetAside {
                quarantine: None,
                kept,
                space: PromisedSpace { dir, bytes: 0 },
            }));
        }

        let suffix = self.damaged_suffix(tp, log, first_damaged)?;
        let known_end = self.known_end_of(tp, log);
        let mut space = self.repair_space(tp, dir, suffix.bytes, registration);
        // Never make space by deleting what may be the only copy of acknowledged records.
        if space == RepairSpace::AfterDeletion
            && log.may_have_unique_records(known_end, registration.leader_epoch)
        {
            space = RepairSpace::Lacking;
        }
        if space == RepairSpace::Lacking {
            tracing::warn!(partition = %tp, bytes = suffix.bytes, "cannot rebuild the damaged replica until its disk has space for these bytes, or two other replicas are in sync");
            self.postpone_until_space(log.topic_id, dir, DiskWriter::Follower, suffix.bytes);
            return Ok(None);
        }

        let moved = self.move_to_quarantine(tp, log, &suffix);
        let (path, kept) = self.dirs[dir].mark_offline_on_disk_error(moved)?;
        tracing::warn!(partition = %tp, dir = %path.display(), from = %suffix.from, reason = %log.error, "quarantined the damaged log; rebuilding the replica from the leader");
        let quarantine = Quarantine {
            dir,
            path,
            from: suffix.from,
            known_end,
        };

        let is_expendable =
            space == RepairSpace::AfterDeletion || has_only_fetched_records(log, suffix.from);
        let quarantine = if is_expendable {
            self.delete_quarantine(quarantine, RemovalReason::SpaceForRepair);
            None
        } else {
            Some(quarantine)
        };

        let space = PromisedSpace {
            dir,
            bytes: suffix.bytes,
        };
        Ok(Some(ReplicaEvent::SetAside {
            quarantine,
            kept,
            space,
        }))
    }

    /// Returns the part of a damaged log that must be fetched again.
    fn damaged_suffix(
        &self,
        tp: &TopicPartition,
        log: &UnopenableLog,
        first_damaged: Offset,
    ) -> Result<DamagedSuffix, LogError> {
        let handle = &self.dirs[log.found.dir];
        let path = handle.dir.partition_dir(tp).path();
        let find = |from| DamagedSuffix::find(handle.dir.disk().as_ref(), &path, from);

        let suffix = handle.mark_offline_on_disk_error(find(first_damaged))?;
        let keeps_readable_records = suffix
            .last_intact_segment
            .is_some_and(|base| base >= log.found.log_start);
        if keeps_readable_records {
            return Ok(suffix);
        }

        handle.mark_offline_on_disk_error(find(Offset::ZERO))
    }

    /// Returns the leader epoch of the last record that a damaged log is known to have had, and the offset after it.
    pub(crate) fn known_end_of(
        &self,
        tp: &TopicPartition,
        log: &UnopenableLog,
    ) -> Option<(LeaderEpoch, Offset)> {
        match log.known_end {
            KnownEnd::Committed { epoch, offset } => Some((epoch, offset)),
            KnownEnd::SoleCopy => None,
            KnownEnd::Checkpointed => {
                let dir = &self.dirs[log.found.dir].dir;
                let synced_end = log.found.recovery_point.max(log.found.synced_offset);
                let end = log.found.high_watermark.max(synced_end);

                // Without the epochs nothing can be compared, so the quarantine is kept.
                let epochs =
                    LeaderEpochs::load(dir.disk().as_ref(), &dir.partition_dir(tp).path()).ok()?;
                let epoch = epochs.epoch_for_offset(end.plus(-1))?;
                Some((epoch, end))
            }
        }
    }

    /// Moves `suffix` to a stray directory. Returns that directory, and the offsets of what remains of the log.
    fn move_to_quarantine(
        &self,
        tp: &TopicPartition,
        log: &UnopenableLog,
        suffix: &DamagedSuffix,
    ) -> Result<(PathBuf, Option<FoundPartitionDir>), LogError> {
        let handle = &self.dirs[log.found.dir];

        let Some(last_intact) = suffix.last_intact_segment else {
            let mut renamed = UnsyncedRenames::default();
            let path = self.rename_with_suffix(tp, log.found.dir, "stray", &mut renamed)?;
            self.sync_renamed_dirs(&renamed);
            handle.invalidate_wal(tp, log.topic_id)?;
            return Ok((path, None));
        };

        // The checkpoints are lowered last. If a crash comes first, the log fails to open again instead of being
        // truncated by recovery.
        let path = handle
            .dir
            .suffixed_path(tp, Uuid::random(&mut self.rng.lock()), "stray");
        handle.invalidate_wal_from(tp, log.topic_id, suffix.from)?;
        suffix.move_to(
            handle.dir.disk().as_ref(),
            &handle.dir.partition_dir(tp).path(),
            &path,
        )?;

        let kept = FoundPartitionDir {
            recovery_point: log.found.recovery_point.min(last_intact),
            synced_offset: Offset::ZERO,
            high_watermark: log.found.high_watermark.min(last_intact),
            cleaner_offset: log.found.cleaner_offset.min(suffix.from),
            is_clean_shutdown: false,
            ..log.found
        };
        Ok((path, Some(kept)))
    }

    /// Writes the lowered offsets of a shortened log to the checkpoint files. Call this before the log is opened.
    pub(crate) fn lower_checkpoints(
        &self,
        tp: &TopicPartition,
        kept: &FoundPartitionDir,
    ) -> Result<(), LogError> {
        let handle = &self.dirs[kept.dir];
        let offsets = [
            (
                checkpoint_name::RECOVERY_POINT_CHECKPOINT_FILE,
                kept.recovery_point,
            ),
            (checkpoint_name::HIGH_WATERMARK, kept.high_watermark),
            (
                checkpoint_name::CLEANER_CHECKPOINT_FILE,
                kept.cleaner_offset,
            ),
        ];

        for (name, offset) in offsets {
            handle.mark_offline_on_disk_error(handle.lower_checkpoint(name, tp, offset))?;
        }
        Ok(())
    }

    /// Ends the rebuild of a replica that has rejoined the ISR.
    pub(crate) fn finish_rebuild_if_in_sync(
        &self,
        key: TopicIdPartition,
        partition: &Partition,
        registration: &PartitionRegistration,
    ) {
        // Metadata from before this process registered may show the replica leave and rejoin the ISR before the loss.
        if !self.is_metadata_current() {
            return;
        }

        let has_left_isr = match self.lifecycle.lock().state(&partition.tp) {
            ReplicaState::CatchingUp(rebuild) => rebuild.has_left_isr,
            _ => return,
        };
        if !registration.isr.contains(&self.node) {
            return self.on_replica_event(&partition.tp, ReplicaEvent::LeftIsr);
        }
        // An ISR from before the controller learned of the loss says nothing about this log.
        if !has_left_isr && self.log_reports.has_unsent_loss(Some(key)) {
            return;
        }

        self.finish_rebuild(partition);
    }

    /// Records that a rebuild is complete, and disposes of its quarantines.
    fn finish_rebuild(&self, partition: &Partition) {
        let released = self
            .lifecycle
            .lock()
            .apply(&partition.tp, ReplicaEvent::InSync);
        let Released::Quarantines(quarantines) = released else {
            unreachable!("the end of a rebuild releases its quarantines");
        };

        partition.set_rebuilding(None);
        self.preloader.metrics().replicas.repairs.add(1);
        tracing::info!(partition = %partition.tp, "the damaged replica has been rebuilt and is in sync");

        // Keep a quarantine unless the rebuilt log provably has all the records that the old one was known to have.
        for quarantine in quarantines {
            let is_redundant = quarantine
                .known_end
                .is_some_and(|end| partition.has_records_up_to(end));
            if is_redundant {
                self.delete_quarantine(quarantine, RemovalReason::Repaired);
            } else {
                self.keep_damaged_dir(&partition.tp, quarantine.path, quarantine.dir);
            }
        }
    }

    /// Keeps damaged files as a stray directory that only the operator deletes.
    pub(crate) fn keep_damaged_dir(&self, tp: &TopicPartition, path: PathBuf, dir: usize) {
        tracing::warn!(partition = %tp, dir = %path.display(), "keeping the damaged log as a stray directory, because it may have records that the leader lacks");
        self.strays.add(path, dir, StrayRetention::Indefinite);
    }

    fn delete_quarantine(&self, quarantine: Quarantine, reason: RemovalReason) {
        let deletion =
            DelayedDeletion::for_dir(quarantine.path, ReleasedFiles::default(), 0, reason);
        self.dirs[quarantine.dir].deletions.add(deletion);
    }
}

/// Returns whether all records of a damaged log from offset `from` onward were fetched by an unfinished rebuild. The
/// log has not been in the ISR since its earlier quarantine, so it has no records of its own beyond that.
fn has_only_fetched_records(log: &UnopenableLog, from: Offset) -> bool {
    let Some(rebuild) = &log.rebuild else {
        return false;
    };

    rebuild
        .quarantines
        .last()
        .is_some_and(|earlier| earlier.from <= from)
}

/// Returns the base offset from which the segments of a damaged log must be replaced. Zero means all of them.
fn first_segment_to_replace(
    log: &UnopenableLog,
    topic_config: &config::TopicConfig,
    image: &MetadataImage,
    registration: &PartitionRegistration,
) -> Offset {
    // A Kafka leader does not report which tombstones it has removed, so the records that they deleted could
    // survive in the intact segments.
    let has_thalweg_leader = image
        .broker(registration.leader)
        .is_some_and(|leader| metadata::is_thalweg_incarnation(leader.record.incarnation_id));
    if topic_config.is_compacted && !has_thalweg_leader {
        return Offset::ZERO;
    }

    // If the rest of an earlier repair is damaged too, the whole log is suspect.
    if log.rebuild.is_some() {
        return Offset::ZERO;
    }

    log.error.corrupt_segment().unwrap_or(Offset::ZERO)
}
/// Returns the size of the segments that a rebuild would fetch again, or `None` if the log is not damaged.
fn bytes_to_rebuild(partition: &Partition) -> Option<u64> {
    let first = partition.corruptions().into_iter().next()?;
    Some(partition.size_bytes_from(first.segment))
}

/// Returns whether no replica but `node` is known to have all committed records.
fn is_only_eligible_replica(node: NodeId, registration: &PartitionRegistration) -> bool {
    let eligible = [
        &registration.isr,
        &registration.elr,
        &registration.last_known_elr,
    ];
    let mut eligible = eligible.into_iter().flatten().peekable();
    eligible.peek().is_some() && eligible.all(|other| *other == node)
}
