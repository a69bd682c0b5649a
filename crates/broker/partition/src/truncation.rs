//! Truncates the logs of followers and of mirrored leaders, with the checkpoints that make a truncation crash-safe.
//!
//! A checkpoint file lists every replica of its log directory. The logs are therefore truncated in batches:
//!
//! 1. Lower their recovery points, and write that checkpoint once per log directory.
//! 2. Truncate the logs.
//! 3. Write the checkpoints of the other offsets that have decreased, once per log directory. Otherwise a restart would
//!    apply the old values to newly appended records. This is rare, except after an unclean election. A tiered log also
//!    needs the checkpoint of a log start offset that has increased.

use crate::ReplicaManager;
use crate::flush::write_offset_checkpoint;
use crate::partition::{CheckpointOffsets, Partition};
use partition_log::DiskError;
use partition_log::checkpoint_name::{
    CLEANER_CHECKPOINT_FILE, HIGH_WATERMARK, LOG_START, RECOVERY_POINT_CHECKPOINT_FILE,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use types::{ApiError, ErrorCode, LeaderEpoch, Offset};

/// The point to which a follower's log is truncated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TruncationTarget {
    /// The point at which the log diverges from the leader's. The values are the latest leader epoch that both logs may
    /// contain, and that epoch's end offset on the leader.
    Divergence(LeaderEpoch, Offset),
    /// The offset to which a failover rolls a mirrored leader back. The earlier records may be the only copy.
    Rollback(Offset),
    /// Removes all records, and restarts the log at this offset.
    Restart(Offset),
}

/// A request to truncate one follower's log.
#[derive(Clone)]
pub struct Truncation {
    /// The follower.
    pub partition: Arc<Partition>,
    /// The leader epoch in which the need to truncate was found.
    pub leader_epoch: LeaderEpoch,
    /// The point to truncate to.
    pub target: TruncationTarget,
}

/// Truncates the logs of followers, and returns one result for each of `truncations`, in order. Blocks on the disk, but
/// does not wait for the flusher's flushes. A partition must not be listed twice.
///
/// A result is an error if its leader epoch is stale, a corrupt batch must be repaired first, a concurrent flush got in
/// the way, or the disk failed. The caller should back off and fetch again.
pub fn truncate_all(
    manager: &ReplicaManager,
    truncations: &[Truncation],
) -> Vec<Result<(), ApiError>> {
    truncate_with(truncations, &|dir, name| {
        write_offset_checkpoint(manager, dir, name)
    })
}

/// Makes it safe to remove all records of a follower's log.
///
/// # Errors
/// Returns NOT_LEADER_OR_FOLLOWER if `epoch` is stale, or a storage error.
pub fn prepare_restart(
    manager: &ReplicaManager,
    partition: &Partition,
    epoch: LeaderEpoch,
) -> Result<(), ApiError> {
    let (_, names) = prepare(partition, epoch, TruncationTarget::Restart(Offset::ZERO))?;
    let dir = partition.log_dir_index();

    for name in names {
        write_offset_checkpoint(manager, dir, name).map_err(checkpoint_error)?;
    }
    Ok(())
}

/// Writes the recovery point checkpoint of a partition's log directory.
///
/// # Errors
/// Returns a storage error.
pub fn checkpoint_recovery_point(
    manager: &ReplicaManager,
    partition: &Partition,
) -> Result<(), ApiError> {
    write_offset_checkpoint(
        manager,
        partition.log_dir_index(),
        RECOVERY_POINT_CHECKPOINT_FILE,
    )
    .map_err(checkpoint_error)
}

/// Makes the log start offset of a tiered log durable after the log was restarted. Its local segments do not show it.
///
/// # Errors
/// Returns a storage error.
pub fn checkpoint_log_start(
    manager: &ReplicaManager,
    partition: &Partition,
) -> Result<(), ApiError> {
    if partition.checkpoints().log_start == Offset::ZERO {
        return Ok(());
    }

    write_offset_checkpoint(manager, partition.log_dir_index(), LOG_START).map_err(checkpoint_error)
}

/// Writes a checkpoint file, given the index of its log directory and its name.
type CheckpointWriter<'w> = &'w dyn Fn(usize, &str) -> Result<(), DiskError>;

/// The result of a step for one log, and the checkpoints that must be written before the next step.
type Step<T> = Result<(T, Vec<&'static str>), ApiError>;

/// Implements [`truncate_all`]: prepares all logs, and then truncates them. Each of the two steps is followed by the
/// checkpoints that it needs. A log that fails takes no part in what follows.
pub(crate) fn truncate_with(
    truncations: &[Truncation],
    write: CheckpointWriter<'_>,
) -> Vec<Result<(), ApiError>> {
    let prepared: Vec<Step<Offset>> = truncations
        .iter()
        .map(|truncation| {
            prepare(
                &truncation.partition,
                truncation.leader_epoch,
                truncation.target,
            )
        })
        .collect();
    let offsets = write_checkpoints(truncations, prepared, write);

    let truncated: Vec<Step<()>> = truncations
        .iter()
        .zip(offsets)
        .map(|(truncation, offset)| truncate(truncation, offset?, write))
        .collect();
    write_checkpoints(truncations, truncated, write)
}

/// Lowers a log's recovery point, and returns the offset to truncate to.
fn prepare(partition: &Partition, epoch: LeaderEpoch, target: TruncationTarget) -> Step<Offset> {
    // The checkpoint has no recovery point to lower for a log that has never had a record, such as a new replica.
    let mut names = Vec::new();
    if partition.log_end() > Offset::ZERO {
        names.push(RECOVERY_POINT_CHECKPOINT_FILE);
    }

    let offset = match target {
        TruncationTarget::Divergence(shared_epoch, end) => {
            partition.prepare_truncation(epoch, (shared_epoch, end))?
        }
        TruncationTarget::Rollback(end) => {
            partition.prepare_truncation(epoch, (LeaderEpoch::NONE, end))?
        }
        TruncationTarget::Restart(start) => {
            partition.prepare_truncation(epoch, (LeaderEpoch::NONE, Offset::ZERO))?;

            // A stale cleaner offset would mark the records that are replicated next as compacted after a restart.
            let was_cleaned = partition.reset_cleaner_offset();
            if was_cleaned {
                names.push(CLEANER_CHECKPOINT_FILE);
            }
            start
        }
    };

    Ok((offset, names))
}

/// Truncates a prepared log to `offset`, and returns the checkpoints that must be written afterward.
fn truncate(truncation: &Truncation, offset: Offset, write: CheckpointWriter<'_>) -> Step<()> {
    let Truncation {
        partition,
        leader_epoch,
        target,
    } = truncation;
    let before = partition.checkpoints();

    // Compaction may have removed records in favor of those that a failback discards, or whose transaction it reopens.
    // Only a new copy brings them back.
    let compacted_end = partition.cleaner_offset_before_failback(*leader_epoch, offset);

    match target {
        TruncationTarget::Divergence(..) => {
            if offset < compacted_end {
                return restart_from_zero(truncation, write);
            }
            partition.truncate_to(*leader_epoch, offset)?;

            let reopens_compacted_transaction = partition
                .open_transactions()
                .iter()
                .any(|open| open.first_offset < compacted_end.0);
            if reopens_compacted_transaction {
                return restart_from_zero(truncation, write);
            }
        }
        TruncationTarget::Rollback(_) => partition.truncate_to(*leader_epoch, offset)?,
        TruncationTarget::Restart(_) => {
            partition.truncate_fully_and_start_at(*leader_epoch, offset)?
        }
    }

    checkpoints_after_truncation(partition, &before, write)
}

/// Returns the checkpoints that a truncation has outdated, given the offsets `before` it. Writes that of a lowered log
/// start offset at once.
fn checkpoints_after_truncation(
    partition: &Partition,
    before: &CheckpointOffsets,
    write: CheckpointWriter<'_>,
) -> Step<()> {
    let after = partition.checkpoints();
    if after.log_start < before.log_start {
        // This checkpoint cannot wait for the rest of the batch. The replica could be elected in the meantime, and a
        // restart would then delete its new records.
        write(partition.log_dir_index(), LOG_START).map_err(checkpoint_error)?;
    }

    let mut names = Vec::new();
    // Without its checkpoint, a tiered log starts at its oldest remote segment, which would revive deleted records.
    if after.log_start > before.log_start && partition.is_tiered() {
        names.push(LOG_START);
    }
    // A restart would apply the old, higher offsets to the records that are appended next.
    if after.high_watermark < before.high_watermark {
        names.push(HIGH_WATERMARK);
    }
    if after.cleaner_offset < before.cleaner_offset {
        names.push(CLEANER_CHECKPOINT_FILE);
    }

    Ok(((), names))
}

/// Removes all records of a log instead of truncating it, and writes the checkpoints for that immediately.
fn restart_from_zero(truncation: &Truncation, write: CheckpointWriter<'_>) -> Step<()> {
    let restart = Truncation {
        target: TruncationTarget::Restart(Offset::ZERO),
        ..truncation.clone()
    };
    truncate_with(&[restart], write).remove(0)?;

    Ok(((), Vec::new()))
}

/// Writes each checkpoint that `steps` need once, and fails the steps whose checkpoint could not be written.
fn write_checkpoints<T>(
    truncations: &[Truncation],
    steps: Vec<Step<T>>,
    write: CheckpointWriter<'_>,
) -> Vec<Result<T, ApiError>> {
    let mut written: BTreeMap<(usize, &str), Result<(), ApiError>> = BTreeMap::new();

    let finish_step = |(truncation, step): (&Truncation, Step<T>)| -> Result<T, ApiError> {
        let (value, names) = step?;
        let dir = truncation.partition.log_dir_index();

        for name in names {
            let result = written
                .entry((dir, name))
                .or_insert_with(|| write(dir, name).map_err(checkpoint_error));
            if let Err(error) = result {
                return Err(error.clone());
            }
        }
        Ok(value)
    };

    truncations.iter().zip(steps).map(finish_step).collect()
}

fn checkpoint_error(error: DiskError) -> ApiError {
    ApiError::new(
        ErrorCode::KafkaStorageError,
        format!("failed to write a checkpoint: {error}"),
    )
}

#[cfg(test)]
mod tests {
    use super::{
        HIGH_WATERMARK, LOG_START, RECOVERY_POINT_CHECKPOINT_FILE, Truncation, TruncationTarget,
        truncate_with,
    };
    use crate::partition::FlushReason;
    use crate::partition::testing::{
        drain_commits, elect_leader, new_leader_partition, new_leader_with_configs, sample_batch,
    };
    use log_dirs::Committer;
    use partition_log::{Disk, DiskError, FaultyMemDisk};
    use std::cell::RefCell;
    use std::path::Path;
    use std::sync::Arc;
    use test_util::ManualClock;
    use types::{ErrorCode, LeaderEpoch, Offset, Timestamp};

    const DIVERGED: TruncationTarget = TruncationTarget::Divergence(LeaderEpoch(0), Offset(1));

    /// Returns truncations to `target` for `count` followers, each with `records` committed records.
    fn followers(count: i32, records: usize, target: TruncationTarget) -> Vec<Truncation> {
        let disk = FaultyMemDisk::new(1);
        disk.create_dir(Path::new("/d")).unwrap();
        let committer = Arc::new(Committer::new(Arc::new(ManualClock::default())));
        let all: Vec<_> = (0..count)
            .map(|index| new_leader_partition(&disk, &committer, index))
            .collect();
        for partition in all
            .iter()
            .flat_map(|partition| std::iter::repeat_n(partition, records))
        {
            partition
                .append_internal(&sample_batch(), Timestamp(0))
                .unwrap();
        }
        drain_commits(&disk, &committer, &all);
        all.iter()
            .for_each(|partition| elect_leader(partition, 2, 1, (2, 2)));
        all.into_iter()
            .map(|partition| Truncation {
                partition,
                leader_epoch: LeaderEpoch(1),
                target,
            })
            .collect()
    }

    #[test]
    fn truncating_500_logs_writes_one_checkpoint_before_and_one_after() {
        let (truncations, written) = (followers(500, 2, DIVERGED), RefCell::new(Vec::new()));
        let results = truncate_with(&truncations, &|_, name| {
            let truncated = truncations
                .iter()
                .filter(|one| one.partition.log_end() == Offset(1))
                .count();
            written.borrow_mut().push((name.to_owned(), truncated));
            Ok(())
        });
        assert!(results.iter().all(Result::is_ok));
        let expected = [
            (RECOVERY_POINT_CHECKPOINT_FILE.to_owned(), 0),
            (HIGH_WATERMARK.to_owned(), 500),
        ];
        assert_eq!(written.into_inner(), expected);
    }

    #[test]
    fn new_replica_restarts_without_a_checkpoint() {
        let truncations = followers(1, 0, TruncationTarget::Restart(Offset(7)));
        assert_eq!(
            truncate_with(&truncations, &|_, name| panic!("{name} was written")),
            [Ok(())]
        );
        assert_eq!(truncations[0].partition.log_end(), Offset(7));
    }

    /// Regression test: after a crash, the log started before records that had been deleted.
    #[test]
    fn tiered_replica_checkpoints_the_offset_at_which_it_restarts() {
        let disk = FaultyMemDisk::new(1);
        disk.create_dir(Path::new("/d")).unwrap();
        let committer = Arc::new(Committer::new(Arc::new(ManualClock::default())));
        let configs = [("remote.storage.enable".to_owned(), "true".to_owned())].into();
        let partition = new_leader_with_configs(&disk, &committer, 0, &configs);
        elect_leader(&partition, 2, 1, (2, 1));

        let restart = Truncation {
            partition: Arc::clone(&partition),
            leader_epoch: LeaderEpoch(1),
            target: TruncationTarget::Restart(Offset(7)),
        };
        let written = RefCell::new(Vec::new());
        let results = truncate_with(&[restart], &|_, name| {
            written
                .borrow_mut()
                .push((name.to_owned(), partition.checkpoints().log_start));
            Ok(())
        });

        assert_eq!(results, [Ok(())]);
        assert_eq!(written.into_inner(), [(LOG_START.to_owned(), Offset(7))]);
    }

    #[test]
    fn log_is_not_truncated_if_its_recovery_point_is_not_checkpointed() {
        let truncations = followers(2, 2, DIVERGED);
        let fail = |_: usize, _: &str| -> Result<(), DiskError> {
            Err(DiskError::context("write", Path::new("/d"))(
                std::io::Error::other("input/output error"),
            ))
        };
        for (one, result) in truncations.iter().zip(truncate_with(&truncations, &fail)) {
            assert_eq!(
                (result.unwrap_err().code, one.partition.log_end()),
                (ErrorCode::KafkaStorageError, Offset(2))
            );
        }
    }

    #[test]
    fn log_is_not_truncated_if_a_flush_has_raised_its_recovery_point_again() {
        for target in [DIVERGED, TruncationTarget::Restart(Offset(7))] {
            let truncations = followers(1, 2, target);
            let partition = &truncations[0].partition;
            let flush = |_: usize, _: &str| -> Result<(), DiskError> {
                partition
                    .prepare_flush(0, FlushReason::CheckpointInterval)?
                    .map_or(Ok(()), |ticket| partition.on_flushed(&ticket))
            };
            let error = truncate_with(&truncations, &flush).remove(0).unwrap_err();
            assert_eq!(
                (error.code, partition.log_end()),
                (ErrorCode::OperationNotAttempted, Offset(2))
            );
            assert_eq!(
                truncate_with(&truncations, &|_, _| Ok(())),
                [Ok(())],
                "the next attempt should succeed"
            );
        }
    }
}
