//! Copies the repartition topics of streams applications, which delete their records while the backup runs.
//!
//! A deleted record has been processed, so the backup may lack it if it has the record's results instead. Those can be
//! in another repartition topic. Every copy must therefore end later than any copy starts:
//!
//! ```text
//! pass 1   find each log's start, and copy from there
//! pass 2   extend each copy to the log's present end
//! ```
//!
//! If a log no longer has the records that its copy needs next, the copy starts again, and another pass follows.

use super::{BackupJob, MAX_CONCURRENT_COPIES, PartitionTask};
use crate::error::BackupError;
use backup::{BackupName, LogCopy};
use futures_util::{StreamExt, stream};
use std::ops::Range;
use tokio::time::Instant;
use types::ErrorCode;

/// The number of passes after which a backup reports the logs that keep overtaking their copies.
const MAX_PASSES: usize = 6;

/// A partition of a repartition topic.
struct RepartitionLog<'t, 'b> {
    task: &'t mut PartitionTask<'b>,
    progress: Progress,
}

/// The result of a partition's last pass.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Progress {
    /// This backup has no usable copy yet.
    Missing,
    /// The copy has these offsets, and its start is new.
    Started(Range<i64>),
    /// The copy has these offsets, and its start is that of an earlier pass.
    Extended(Range<i64>),
    /// The partition has a problem that another pass would not solve.
    Failed,
}

impl Progress {
    fn needs_another_pass(&self) -> bool {
        match self {
            Progress::Missing | Progress::Started(_) => true,
            Progress::Extended(_) | Progress::Failed => false,
        }
    }

    /// Returns the offsets of the copy, if a log that now starts at `log_start` continues it without a gap.
    fn extendable_offsets(&self, log_start: i64) -> Option<Range<i64>> {
        let (Progress::Started(offsets) | Progress::Extended(offsets)) = self else {
            return None;
        };

        (log_start <= offsets.end).then(|| offsets.clone())
    }
}

impl BackupJob<'_> {
    /// Copies the partitions of repartition topics. A partition has a problem afterward if that did not succeed.
    pub(super) async fn copy_repartition_logs(
        &self,
        name: BackupName,
        tasks: &mut [PartitionTask<'_>],
    ) {
        let deadline = Instant::now() + self.copy_timeout;

        let mut logs = Vec::new();
        for task in tasks {
            let progress = Progress::Missing;
            logs.push(RepartitionLog { task, progress });
        }

        for _ in 0..MAX_PASSES {
            self.describe_again(&mut logs).await;

            let copy = async |log: &mut RepartitionLog<'_, '_>| {
                log.progress = self
                    .copy_pass(name, log.task, &log.progress, deadline)
                    .await;
            };
            stream::iter(&mut logs)
                .for_each_concurrent(MAX_CONCURRENT_COPIES, copy)
                .await;

            logs.retain(|log| log.progress != Progress::Failed);
            if !logs.iter().any(|log| log.progress.needs_another_pass()) {
                return;
            }
        }

        for log in logs {
            if log.progress.needs_another_pass() {
                let reason = "the application deletes records faster than they can be copied; raise its \
                              repartition.purge.interval.ms";
                log.task.backup.problem = Some(reason.to_owned());
            }
        }
    }

    /// Updates the partitions with the present start and end of their logs.
    async fn describe_again(&self, logs: &mut [RepartitionLog<'_, '_>]) {
        let mut tasks = Vec::new();
        for log in logs {
            // A partition that has been described would keep its earlier end.
            log.task.local_bytes = None;
            tasks.push(&mut *log.task);
        }

        self.prepare_partitions(tasks).await;
    }

    /// Extends or starts the copy of a partition that has just been described.
    async fn copy_pass(
        &self,
        name: BackupName,
        task: &mut PartitionTask<'_>,
        before: &Progress,
        deadline: Instant,
    ) -> Progress {
        if task.backup.problem.is_some() {
            return Progress::Failed;
        }

        let result = match before.extendable_offsets(task.backup.log_start) {
            Some(offsets) => self.extend_copy(name, task, offsets).await,
            None => self.start_copy(name, task, deadline).await,
        };

        // The earlier copy stays in the backup, but not with records that the log has since lost.
        if result.is_err() {
            task.backup.drop_truncated_chunks();
        }

        match result {
            Ok(progress) => progress,
            // The application has deleted the records in the meantime, so the next pass starts the copy again.
            Err(BackupError::Cluster(error))
                if error.code() == Some(ErrorCode::OffsetOutOfRange) =>
            {
                Progress::Missing
            }
            Err(error) => {
                task.backup.problem = Some(error.to_string());
                Progress::Failed
            }
        }
    }

    async fn start_copy(
        &self,
        name: BackupName,
        task: &mut PartitionTask<'_>,
        deadline: Instant,
    ) -> Result<Progress, BackupError> {
        task.backup.copy = self.copy_log(name, task, deadline).await?;

        let start = task.backup.log_start;
        Ok(Progress::Started(start..end_of(&task.backup.copy, start)))
    }

    /// Appends the records that follow `offsets`, the range that the copy has so far.
    async fn extend_copy(
        &self,
        name: BackupName,
        task: &mut PartitionTask<'_>,
        offsets: Range<i64>,
    ) -> Result<Progress, BackupError> {
        // After an unclean election, the log may no longer continue the copy.
        if !task.backup.is_copy_in_log() {
            task.backup.drop_truncated_chunks();
            return Ok(Progress::Missing);
        }

        // The records that were deleted since the copy started must be restored, because the other copies may lack
        // their results.
        task.backup.log_start = offsets.start;

        let chunks = self.copy_from(name, task, offsets.end).await?;
        task.backup.copy.chunks.extend(chunks);

        let end = end_of(&task.backup.copy, offsets.start);
        Ok(Progress::Extended(offsets.start..end))
    }
}

/// Returns the offset after the last record of a copy that starts at `start`.
fn end_of(copy: &LogCopy, start: i64) -> i64 {
    match copy.chunks.last() {
        Some(chunk) => chunk.end_offset.max(start),
        None => start,
    }
}

#[cfg(test)]
mod tests {
    use super::Progress;

    #[test]
    fn copy_that_the_log_start_has_overtaken_starts_again_and_needs_another_pass() {
        let started = Progress::Started(10..20);

        assert_eq!(started.extendable_offsets(20), Some(10..20));
        assert_eq!(started.extendable_offsets(21), None);
        assert!(started.needs_another_pass());
        assert!(!Progress::Extended(10..20).needs_another_pass());
    }
}
