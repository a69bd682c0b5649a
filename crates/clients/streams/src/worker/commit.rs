//! Produces the tasks' output, and commits results, state changes and consumed offsets together.
//!
//! Changes are written to the local stores only after the commit has succeeded on the cluster. A store therefore never
//! contains uncommitted data, and a store that falls behind catches up by replaying its changelog.

use super::Worker;
use crate::dead_letters::{DeadLetter, ErrorPolicy, FailureKind};
use crate::error::Error;
use crate::options::ProcessingGuarantee;
use crate::task_id::TaskId;
use crate::worker::shared_state::SharedAppState;
use crate::{offset_metadata, time, topics};
use client::{
    Admin, Client, CommittedOffset, FailurePolicy, Producer, ProducerOptions, ProducerRecord,
    TopicPartition, TransactionOptions,
};
use record::Header;
use std::collections::BTreeMap;
use std::sync::Arc;
use streams_dsl::TaskError;
use tokio::time::{Duration, Instant};
use types::Timestamp;

/// The producer's `transaction.timeout.ms`, which has the same value as in Kafka Streams. If a thread dies in the
/// middle of a transaction and never restarts, that transaction blocks other clients for at most this long.
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(10);
/// The shortest commit interval while a task that works in batches is behind its input. A commit ends each batch.
const CATCH_UP_COMMIT_INTERVAL: Duration = Duration::from_secs(1);

impl SharedAppState {
    /// Creates a producer with this transactional ID, fencing the previous one.
    pub(super) async fn new_producer(
        &self,
        client: &Client,
        id: String,
    ) -> Result<Producer, Error> {
        let transactional = match self.options.guarantee {
            ProcessingGuarantee::ExactlyOnce => Some(TransactionOptions {
                id,
                timeout: TRANSACTION_TIMEOUT,
            }),
            ProcessingGuarantee::AtLeastOnce => None,
        };

        let buffer_bytes = self.options.memory_budget().producer_bytes();
        // If records choose their topics, auto-creation would let the input decide how many there are.
        let options = ProducerOptions {
            transactional,
            buffer_bytes,
            request_bytes_max: self.options.request_bytes_max,
            on_failure: FailurePolicy::Stop,
            auto_create_topics: !self.topology.has_dynamic_sink()
                && self.options.output_check.is_none(),
            ..ProducerOptions::default()
        };
        Ok(Producer::new(client.clone(), options).await?)
    }

    /// Applies `DeadLetterOptions::format_internal_value` if the record was read from an internal topic.
    fn with_readable_value(&self, mut dead_letter: DeadLetter) -> DeadLetter {
        if dead_letter.kind != FailureKind::Rejected
            && self.internal.contains_key(dead_letter.topic.as_str())
            && let Some(format) = self.options.dead_letters.format_internal_value
            && let Some(readable) = dead_letter.value.as_deref().and_then(format)
        {
            dead_letter.value = Some(readable);
        }
        dead_letter
    }
}

impl Worker {
    /// Sends a task's pending output.
    pub(super) async fn send_task_output(&mut self, id: TaskId) -> Result<(), Error> {
        let Some(task) = self.tasks.get_mut(&id) else {
            return Ok(());
        };

        task.count_deferred_skips();
        task.collect_rejected_rows(time::now());
        if task.task.output().records().len() == 0 && task.dead_letters.is_empty() {
            return Ok(());
        }

        // Check for disk errors before sending, because the output may have been computed from a failed store read.
        self.shared.stores.check_disk_error()?;
        self.route_task_output(id).await?;
        self.begin_txn_if_needed()?;
        self.send_dead_letters(id).await?;

        self.send_output_records(id).await
    }

    /// Completes the destinations of a task's output. It runs before any of that output is sent, so that a record
    /// without a valid destination causes no duplicates.
    async fn route_task_output(&mut self, id: TaskId) -> Result<(), Error> {
        let Some(task) = self.tasks.get_mut(&id) else {
            return Ok(());
        };

        let mut counts = BTreeMap::new();
        for topic in task.task.unrouted_topics() {
            // Boxed, because few applications need this large future.
            let lookup = Box::pin(self.sink_topics.partition_count(
                &self.client,
                &self.shared,
                &topic,
            ));

            // One missing topic fails the whole output, so the rest need no requests.
            let Some(count) = lookup.await? else {
                let reason = format!(
                    "topic {} does not exist, or this application may not use it",
                    topic.name
                );
                return Err(task.task_error(TaskError::Result(reason)));
            };
            counts.insert(topic.name, count);
        }

        self.failure_tracker.catch_panic(id, || {
            let routed = task.task.route_output(|topic| counts[topic]);
            routed.map_err(|error| task.task_error(error))
        })
    }

    /// Produces a task's output records, and remembers the last delivery to each changelog.
    async fn send_output_records(&mut self, id: TaskId) -> Result<(), Error> {
        let Some(task) = self.tasks.get_mut(&id) else {
            return Ok(());
        };
        let topics = self.shared.topology.topics();
        let changelogs = &self.shared.resolved_topology.subtopology_by_changelog;
        let now = time::now();

        for record in task.task.output().records() {
            let topic = record.dynamic_topic.unwrap_or(&topics[record.topic]);
            let headers = record.headers.0.iter().map(|(key, value)| Header {
                key,
                value: value.as_deref(),
            });
            let headers: Vec<Header<'_>> = headers.collect();
            let timestamp = match record.timestamp {
                // A record without a timestamp, such as that of a buffer's changelog, gets the current time.
                Timestamp(..0) => now,
                // The topic may reject a timestamp that is too far ahead.
                ahead if ahead > now && self.shared.options.accepts_future_timestamps => {
                    Box::pin(self.timestamp_limits.apply(&self.client, topic, ahead, now)).await
                }
                timestamp => timestamp,
            };

            let to_send = ProducerRecord {
                partition: record.partition.map(|partition| partition.0),
                key: record.key,
                value: record.value,
                headers: &headers,
                timestamp_ms: Some(timestamp.0),
            };
            let delivery = self.producer.send(topic, &to_send).await?;

            if let Some(output) = &mut self.output
                && record.dynamic_topic.is_none()
            {
                output.on_sent(record.topic, &delivery);
            }

            // After the commit, the offset of this delivery tells the store how far its changelog reaches.
            if changelogs.contains_key(&record.topic) {
                task.last_changelog_deliveries
                    .insert(record.topic, delivery);
            }
        }

        task.task.output().clear();
        task.is_dirty = true;
        Ok(())
    }

    /// Flushes a task's cached changes and sends them.
    pub(super) async fn flush_task(&mut self, id: TaskId) -> Result<(), Error> {
        let Some(task) = self.tasks.get_mut(&id) else {
            return Ok(());
        };

        let dropped = task.task.dropped_records();
        self.failure_tracker.catch_panic(id, || {
            task.task
                .flush(&self.global_stores, time::now())
                .map_err(|error| task.task_error(error))
        })?;

        self.shared
            .counters
            .dropped
            .add(task.task.dropped_records() - dropped);
        self.send_task_output(id).await
    }

    /// Begins a transaction if exactly-once is enabled and none is open.
    fn begin_txn_if_needed(&mut self) -> Result<(), Error> {
        if self.txn_opened_at.is_none()
            && self.shared.options.guarantee == ProcessingGuarantee::ExactlyOnce
        {
            self.producer.begin_transaction()?;
            self.txn_opened_at = Some(Instant::now());
        }
        Ok(())
    }

    /// Makes the next transactions smaller if the open one has used half of its timeout beyond the commit interval.
    pub(super) fn limit_next_txn_if_slow(&mut self) {
        let slow_after = self.shared.options.commit_interval + TRANSACTION_TIMEOUT / 2;

        if self
            .txn_opened_at
            .is_some_and(|opened_at| opened_at.elapsed() >= slow_after)
        {
            self.failure_tracker.on_slow_transaction();
        }
    }

    /// Applies the error policy to a task's records that were late or could not be decoded or processed.
    async fn send_dead_letters(&mut self, id: TaskId) -> Result<(), Error> {
        let Some(task) = self.tasks.get_mut(&id) else {
            return Ok(());
        };

        let shared = Arc::clone(&self.shared);
        let SharedAppState {
            application,
            options,
            counters,
            ..
        } = &*shared;
        for dead_letter in std::mem::take(&mut task.dead_letters) {
            let policy = match dead_letter.kind {
                FailureKind::Decoding => {
                    counters.decode_errors.add(1);
                    &options.on_decode_error
                }
                FailureKind::Processing => {
                    counters.failed.add(1);
                    &options.failed
                }
                FailureKind::Rejected => &options.on_decode_error,
                FailureKind::Late => options
                    .on_late_record
                    .as_ref()
                    .unwrap_or(&ErrorPolicy::Skip),
            };

            self.apply_error_policy(policy, application, dead_letter)
                .await?;
        }
        Ok(())
    }

    /// Stops the application, skips the record or sends it to a dead-letter topic, as `policy` requires.
    async fn apply_error_policy(
        &mut self,
        policy: &ErrorPolicy,
        application: &str,
        dead_letter: DeadLetter,
    ) -> Result<(), Error> {
        let DeadLetter {
            topic,
            partition,
            offset,
            reason: message,
            ..
        } = &dead_letter;
        if *policy == ErrorPolicy::Stop {
            return Err(Error::Record {
                topic: topic.clone(),
                partition: *partition,
                offset: *offset,
                message: message.clone(),
            });
        }

        let destination = match policy.dead_letter_topic(application) {
            Some(name) => self.ensure_dead_letter_topic(&name).await?.then_some(name),
            None => None,
        };
        let Some(name) = destination else {
            tracing::warn!(
                "skipping the record in {topic}-{partition} at offset {offset}: {message}"
            );
            return Ok(());
        };

        tracing::warn!(
            "sending the record in {topic}-{partition} at offset {offset} to dead-letter topic {name}: {message}"
        );
        let copies_record = self.shared.options.dead_letters.copies_records;
        let dead_letter = self.shared.with_readable_value(dead_letter);
        dead_letter.send(&self.producer, &name, copies_record).await
    }

    /// Creates a dead-letter topic on first use. Returns `false` if the topic is optional and the cluster refused to
    /// create it.
    async fn ensure_dead_letter_topic(&mut self, name: &str) -> Result<bool, Error> {
        if let Some(exists) = self.dead_letter_topics.get(name) {
            return Ok(*exists);
        }

        let options = &self.shared.options;
        let configs = &options.dead_letters.topic_configs;
        let source_factor = self.shared.source_factor;
        let created = topics::ensure_single_partition_topic(
            &self.client,
            name,
            configs,
            options,
            source_factor,
        )
        .await;
        let exists = match created {
            Ok(()) => true,
            Err(error) if options.dead_letters.is_topic_optional && !error.is_recoverable() => {
                tracing::warn!(%error, "failed to create dead-letter topic {name}; skipped records are only logged");
                false
            }
            Err(error) => return Err(error),
        };

        self.dead_letter_topics.insert(name.to_owned(), exists);
        Ok(exists)
    }

    /// Returns whether there is something to commit and either the commit interval has elapsed or a limit on
    /// uncommitted work is reached.
    pub(super) fn is_commit_due(&self) -> bool {
        let mut interval = self.shared.options.commit_interval;
        if self.tasks.values().any(|task| task.is_filling_batch()) {
            interval = interval.max(CATCH_UP_COMMIT_INTERVAL);
        }

        let bytes: usize = self
            .tasks
            .values()
            .map(|task| task.task.uncommitted_bytes())
            .sum();
        let is_full = bytes > self.shared.options.memory_budget().max_uncommitted_bytes()
            || self.failure_tracker.records_left_before_commit() == 0;
        let has_interval_elapsed = self
            .last_committed_at
            .is_none_or(|committed_at| committed_at.elapsed() >= interval);

        (is_full || has_interval_elapsed) && self.tasks.values().any(|task| task.is_dirty)
    }

    /// Commits all processed records, first in the cluster and then in the local stores.
    pub(super) async fn commit(&mut self) -> Result<(), Error> {
        let dirty: Vec<TaskId> = self
            .tasks
            .values()
            .filter(|task| task.is_dirty)
            .map(|task| task.id)
            .collect();
        if dirty.is_empty() {
            return Ok(());
        }

        for &id in &dirty {
            self.flush_task(id).await?;
        }
        // After a disk error, results may have been computed from wrong values, and must not be committed.
        self.shared.stores.check_disk_error()?;

        self.commit_to_cluster(&dirty).await?;

        // The local stores change only now, so they never contain uncommitted data.
        for task in self.tasks.values_mut().filter(|task| task.is_dirty) {
            task.commit_local_state();
        }
        // Skips are counted only after a commit, so that a rollback does not count a record twice.
        if let Some(counters) = &self.shared.options.skip_counters {
            for task in self.tasks.values_mut() {
                counters.merge(&task.take_skip_counts());
            }
        }

        self.failure_tracker.on_commit(&self.tasks);
        self.shared.counters.commits.add(1);
        self.last_committed_at = Some(Instant::now());
        // Committing the local state may have flushed a store to disk.
        self.shared.stores.check_disk_error()
    }

    /// Commits the input offsets of `tasks`, atomically with their output or after it, as the guarantee requires.
    async fn commit_to_cluster(&mut self, tasks: &[TaskId]) -> Result<(), Error> {
        let mut offsets = self.offsets_to_commit(tasks);
        let member = self.membership.metadata(&self.shared);

        match self.shared.options.guarantee {
            ProcessingGuarantee::ExactlyOnce => {
                // A task that has sent no output has not opened a transaction, but its offsets need one.
                self.begin_txn_if_needed()?;

                if let Some(output) = &mut self.output {
                    self.producer.flush().await?;
                    output.add_receipt(self.shared.topology.topics(), &mut offsets)?;
                }

                self.producer.commit_offsets(&member, &offsets).await?;
                self.producer.commit().await?;
                self.limit_next_txn_if_slow();
                self.txn_opened_at = None;
            }
            ProcessingGuarantee::AtLeastOnce => {
                // The output must be acknowledged before the offsets are committed, or a crash could lose it.
                self.producer.flush().await?;
                Admin::new(self.client.clone())
                    .commit_member_offsets(&member, &offsets)
                    .await?;
            }
        }
        Ok(())
    }

    /// Returns the offsets to commit for the tasks. The metadata of each offset holds the timestamps that the task's
    /// operators track, such as the stream time.
    fn offsets_to_commit(&mut self, tasks: &[TaskId]) -> BTreeMap<TopicPartition, CommittedOffset> {
        let mut offsets = BTreeMap::new();
        for task in tasks.iter().filter_map(|id| self.tasks.get(id)) {
            let metadata = offset_metadata::encode_clocks(task.task.clocks());
            for input in &task.inputs {
                // The consumer may have read on into a later epoch, whose end also reveals a truncation (KIP-320).
                let read = self.consumer.read_position(&input.name, task.id.partition);

                let committed = CommittedOffset {
                    offset: input.committable_offset(),
                    leader_epoch: read.map_or(-1, |read| read.leader_epoch),
                    metadata: metadata.clone(),
                };
                offsets.insert((input.name.to_string(), task.id.partition), committed);
            }
        }
        offsets
    }
}
