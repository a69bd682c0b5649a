//! Copies the batches of compacted partitions to the object store, including markers and aborted transactions.

use super::{BackupJob, MAX_CONCURRENT_COPIES, PartitionTask};
use crate::error::BackupError;
use backup::{BackupName, Coverage, LogCopy, RecordChunk, SCHEMAS_TOPIC};
use client::{Consumer, ConsumerOptions, PartitionRecords, Start};
use futures_util::{StreamExt, stream};
use record::Batches;
use tokio::time::{Duration, Instant};

/// The size at which a chunk is written. A chunk exceeds it by at most one fetch.
const CHUNK_BYTES: usize = 2 << 20;
/// How long a copy waits for records before it checks that the log still has them. A new leader's high watermark
/// catches up in less time.
const TRUNCATION_CHECK_INTERVAL: Duration = Duration::from_secs(2);

impl BackupJob<'_> {
    /// Updates the copies of the compacted partitions that their leaders have described.
    pub(super) async fn copy_logs(&self, name: BackupName, tasks: &mut [PartitionTask<'_>]) {
        let mut ready: Vec<_> = tasks
            .iter_mut()
            .filter(|task| task.coverage == Coverage::Copied && task.backup.problem.is_none())
            .collect();
        // If time runs out, the partitions that were skipped go first in the next backup.
        ready.sort_by_key(|task| (task.backup.complete_at_ms, task.local_bytes));

        let deadline = Instant::now() + self.copy_timeout;
        stream::iter(ready)
            .for_each_concurrent(MAX_CONCURRENT_COPIES, |task| {
                self.update_copy(name, task, deadline)
            })
            .await;
    }

    /// Brings a partition's copy up to date. After a failure, keeps what the log still has of the earlier copy.
    async fn update_copy(&self, name: BackupName, task: &mut PartitionTask<'_>, deadline: Instant) {
        match self.copy_log(name, task, deadline).await {
            Ok(copy) => task.backup.copy = copy,
            Err(error) => {
                task.backup.problem = Some(error.to_string());
                task.backup.drop_truncated_chunks();
            }
        }
    }

    /// Returns the partition's copy up to its high watermark. Continues the previous backup's copy if that is possible.
    pub(super) async fn copy_log(
        &self,
        name: BackupName,
        task: &PartitionTask<'_>,
        deadline: Instant,
    ) -> Result<LogCopy, BackupError> {
        if Instant::now() >= deadline {
            let reason = "there was no time left to copy the log; the next backup starts with it";
            return Err(BackupError::Rejected(reason.to_owned()));
        }

        self.check_size(task, task.local_bytes.unwrap_or(0))?;

        // A copy records one key pair for all of its chunks, so a new key pair needs a full copy.
        let encryption = self.store.objects.settings().encryption.as_ref();
        let key_pair = encryption.and_then(|keys| keys.active.clone());
        let has_same_key_pair = task.backup.copy.key_pair == key_pair;

        let resume_offset = task
            .backup
            .copy_resume_offset(self.time_ms, task.delete_retention_ms);
        if has_same_key_pair && let Some(from) = resume_offset {
            let mut copy = task.backup.copy.clone();
            copy.chunks.extend(self.copy_from(name, task, from).await?);
            return Ok(copy);
        }

        let chunks = self.copy_from(name, task, task.backup.log_start).await?;
        Ok(LogCopy {
            started_at_ms: self.time_ms,
            key_pair,
            full_copy_chunks: chunks.len(),
            chunks,
        })
    }

    /// Stores the batches from the offset `from` to the high watermark, and returns their chunks.
    pub(super) async fn copy_from(
        &self,
        name: BackupName,
        task: &PartitionTask<'_>,
        from: i64,
    ) -> Result<Vec<RecordChunk>, BackupError> {
        let mut position = from;
        let mut end = task.backup.high_watermark;
        let mut chunks = Vec::new();
        if position >= end {
            return Ok(chunks);
        }

        let mut consumer = Consumer::new(self.admin.client().clone(), ConsumerOptions::default());
        consumer
            .assign(task.topic, task.index, Start::Offset(from))
            .await?;

        let mut batches = Vec::new();
        let mut total_bytes = 0;
        let mut catch_up_deadline = None;
        while position < end {
            if position >= task.backup.high_watermark {
                self.check_catch_up_time(&mut catch_up_deadline)?;
            }

            for records in self.next_records(&mut consumer, task, position).await? {
                position = records.next_offset();
                // Follow the high watermark. Compaction may have removed a record because of one above the old value.
                end = end.max(records.high_watermark);

                total_bytes += records.bytes().len() as u64;
                self.check_size(task, total_bytes)?;

                batches.extend_from_slice(records.bytes());
                if batches.len() >= CHUNK_BYTES || position >= end {
                    let key = name.chunk_key(task.topic_id, task.index, position);
                    let chunk_batches = std::mem::take(&mut batches);
                    chunks.push(self.write_chunk(key, &chunk_batches).await?);
                }
            }
        }
        Ok(chunks)
    }

    /// Limits the time spent on records that were written during the copy. The first call sets `deadline`. A producer
    /// that is faster than the copy would otherwise keep it running forever.
    fn check_catch_up_time(&self, deadline: &mut Option<Instant>) -> Result<(), BackupError> {
        let now = Instant::now();
        let deadline = *deadline.get_or_insert(now + self.copy_timeout);
        if now >= deadline {
            let reason = "the log grows faster than it can be copied";
            return Err(BackupError::Rejected(reason.to_owned()));
        }

        Ok(())
    }

    /// Waits for the batches from `position`, which the log has had.
    async fn next_records(
        &self,
        consumer: &mut Consumer,
        task: &PartitionTask<'_>,
        position: i64,
    ) -> Result<Vec<PartitionRecords>, BackupError> {
        let started_at = Instant::now();
        let deadline = started_at + self.admin.client().options().api_timeout;

        loop {
            let mut polled = match consumer.poll_with_timeout(TRUNCATION_CHECK_INTERVAL).await {
                Ok(result) => result?,
                Err(_elapsed) => Vec::new(),
            };
            polled.retain(|records| !records.bytes().is_empty());
            if !polled.is_empty() {
                return Ok(polled);
            }

            // The consumer notices only a truncation below its position.
            let log_end = consumer.end(task.topic, task.index);
            let has_waited = started_at.elapsed() >= TRUNCATION_CHECK_INTERVAL;
            let ends_at_or_before_position =
                log_end.is_some_and(|end| (0..=position).contains(&end));
            if has_waited && ends_at_or_before_position {
                return Err(BackupError::Rejected(format!(
                    "the log was truncated to offset {position} while it was being copied"
                )));
            }

            if Instant::now() >= deadline {
                let reason = format!("timed out reading offset {position}");
                return Err(BackupError::Rejected(reason));
            }
        }
    }

    /// Verifies the checksums of `batches`, and stores them under `key`.
    async fn write_chunk(&self, key: String, batches: &[u8]) -> Result<RecordChunk, BackupError> {
        let mut chunk = RecordChunk {
            key,
            bytes: batches.len() as u64,
            ..RecordChunk::default()
        };

        let corrupt = |error| BackupError::Rejected(format!("the log is corrupt: {error}"));
        for batch in Batches::new(batches) {
            let batch = batch.map_err(corrupt)?;
            batch.verify_crc().map_err(corrupt)?;

            chunk.end_offset = batch.header.next_offset().0;
            chunk.last_epoch = batch.header.leader_epoch.0;
            chunk.last_timestamp_ms = batch.header.max_timestamp.0;
        }

        self.store
            .write(&chunk.key, batches, self.bytes_per_second)
            .await?;
        Ok(chunk)
    }

    fn check_size(&self, task: &PartitionTask<'_>, bytes: u64) -> Result<(), BackupError> {
        if bytes > self.compacted_max_bytes && task.topic != SCHEMAS_TOPIC {
            let reason = format!(
                "the log has {bytes} bytes; raise thalweg.backup.compacted.max.bytes to back it up"
            );
            return Err(BackupError::Rejected(reason));
        }
        Ok(())
    }
}
