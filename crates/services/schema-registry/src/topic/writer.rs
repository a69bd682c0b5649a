//! Writes changes to the `_schemas` topic, one transaction at a time. All registry instances share one transactional
//! ID, so the first write by an instance fences all the others. A fenced instance reacquires the ID, reads the records
//! that it missed, and validates its changes again.

use crate::topic::{ChangeResult, QueuedChange, REQUEST_TIMEOUT};
use crate::topic::{SCHEMAS_TOPIC, SchemasTopic};
use client::{Error, ErrorCode, Producer, ProducerOptions, ProducerRecord, TransactionOptions};
use fair_share::Account;
use schema_formats::registry::{
    Record, RegistryChange, RegistryError, RegistryState, TRANSACTIONAL_ID,
};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::Instant;
use types::{SeededRng, Timestamp};

/// Maximum number of changes waiting to be written.
const MAX_QUEUED_CHANGES: usize = 1024;
/// Maximum number of changes in one transaction.
const MAX_CHANGES_PER_TXN: usize = 100;
/// Initial upper bound, in ms, of the random backoff before a fenced registry instance reacquires the transactional ID.
/// The bound doubles after each failed attempt, so that one of several competing instances eventually makes progress.
const INITIAL_BACKOFF_MS: u64 = 100;
/// Maximum backoff, in ms.
const MAX_BACKOFF_MS: u64 = 1_600;

/// The reason that an attempt to write changes must be retried.
#[derive(Debug, thiserror::Error)]
enum WriteError {
    #[error(transparent)]
    Produce(#[from] Error),
    #[error("{}", .0.message)]
    Read(RegistryError),
}

/// A record exceeds the size limit of the producer or the topic, so that a retry would fail too.
struct TooLarge(Error);

impl TooLarge {
    fn into_reply(self) -> ChangeResult {
        let message = format!(
            "the change is too large to store in {SCHEMAS_TOPIC}: {}. Split a large schema into several that \
             reference each other",
            self.0
        );

        Err(RegistryError::new(42209, message))
    }
}

/// Starts the tasks that consume the topic and write changes.
pub(crate) fn open_topic(client: client::Client) -> Arc<SchemasTopic> {
    let (change_sender, change_rx) = mpsc::channel(MAX_QUEUED_CHANGES);
    let topic = SchemasTopic::follow(client, change_sender);

    tokio::spawn(run(Arc::clone(&topic), change_rx));
    topic
}

/// Writes queued changes until all senders are dropped.
async fn run(topic: Arc<SchemasTopic>, mut queue: mpsc::Receiver<QueuedChange>) {
    let mut writer = Writer {
        topic,
        producer: None,
        in_doubt_commit: None,
        rng: SeededRng::new(now().0.unsigned_abs()),
    };

    while let Some(first) = queue.recv().await {
        let batch = drain_batch(first, &mut queue);
        let changes: Vec<RegistryChange> =
            batch.iter().map(|queued| queued.change.clone()).collect();

        let replies = writer.write_changes(&changes).await;
        for (queued, reply) in batch.into_iter().zip(replies) {
            // Ignore the error if the client has disconnected.
            drop(queued.reply.send(reply));
        }
    }
}

/// Batches `first` with the changes that are already queued, up to the transaction limit. The rest stay in the queue.
fn drain_batch<T>(first: T, queue: &mut mpsc::Receiver<T>) -> Vec<T> {
    let mut batch = vec![first];
    while batch.len() < MAX_CHANGES_PER_TXN
        && let Ok(next) = queue.try_recv()
    {
        batch.push(next);
    }

    batch
}

struct Writer {
    topic: Arc<SchemasTopic>,
    /// The transactional producer. It is reused until another registry instance fences it.
    producer: Option<Producer>,
    /// Set when the outcome of a transaction commit is unknown. Holds the transaction's last offset, and the responses
    /// to send if the transaction turns out to have committed.
    in_doubt_commit: Option<(i64, Vec<ChangeResult>)>,
    rng: SeededRng,
}

impl Writer {
    /// Writes changes in one transaction. If one of them is too large, writes each on its own, so that only it fails.
    async fn write_changes(&mut self, changes: &[RegistryChange]) -> Vec<ChangeResult> {
        if changes.len() > 1
            && let Ok(replies) = self.write_with_retries(changes).await
        {
            return replies;
        }

        let mut replies = Vec::with_capacity(changes.len());
        for change in changes.chunks(1) {
            match self.write_with_retries(change).await {
                Ok(reply) => replies.extend(reply),
                Err(too_large) => replies.push(too_large.into_reply()),
            }
        }
        replies
    }

    /// Writes changes, and retries with a new producer until [`REQUEST_TIMEOUT`] has passed.
    async fn write_with_retries(
        &mut self,
        changes: &[RegistryChange],
    ) -> Result<Vec<ChangeResult>, TooLarge> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let mut longest_pause_ms = INITIAL_BACKOFF_MS;

        loop {
            let reason = match self.try_write(changes).await {
                Ok(replies) => return Ok(replies),
                Err(WriteError::Produce(error)) if is_too_large(&error) => {
                    self.abort_transaction().await;
                    return Err(TooLarge(error));
                }
                Err(reason) => reason,
            };

            // Another instance may have fenced the producer. A new one reacquires the transactional ID.
            self.producer = None;
            if Instant::now() >= deadline {
                self.in_doubt_commit = None;
                let error = RegistryError::new(
                    50001,
                    format!("failed to write the change to {SCHEMAS_TOPIC}: {reason}"),
                );
                return Ok(vec![Err(error); changes.len()]);
            }

            tracing::debug!(
                reason = reason.to_string(),
                "retrying schema registry changes"
            );
            // The backoff is random, so that competing instances do not keep fencing each other.
            let pause_ms = self.rng.next_u64() % longest_pause_ms;
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
            longest_pause_ms = MAX_BACKOFF_MS.min(2 * longest_pause_ms);
        }
    }

    /// Aborts the open transaction, which would hold back the topic's readers until it times out.
    async fn abort_transaction(&mut self) {
        if let Some(producer) = &self.producer
            && producer.abort().await.is_err()
        {
            // The next producer aborts the transaction when it acquires the transactional ID.
            self.producer = None;
        }
    }

    /// Validates and writes changes once. Returns the response to each, or the reason why a retry is needed.
    async fn try_write(
        &mut self,
        changes: &[RegistryChange],
    ) -> Result<Vec<ChangeResult>, WriteError> {
        // Fence the other instances before catching up, so that none can commit after the state is read.
        if self.producer.is_none() {
            self.producer = Some(create_producer(self.topic.client().clone()).await?);
        }

        // If the previous attempt has committed after all, its changes must not be applied again.
        self.topic.catch_up().await.map_err(WriteError::Read)?;
        if let Some((offset, replies)) = self.in_doubt_commit.take()
            && self.topic.is_offset_committed(offset)
        {
            return Ok(replies);
        }

        // Compiling schemas on this thread would delay the requests that only read.
        let state = self.topic.state();
        let to_plan = changes.to_vec();
        let planning = async move { plan_changes(state, &to_plan) };
        let (records, replies) = fair_share::run(Account::Anonymous, planning).await;
        if records.is_empty() {
            return Ok(replies);
        }

        let last_offset = match self.write_in_transaction(&records, &replies).await {
            // A mirror keeps the topic read-only, so a retry would fail too.
            Err(error) if error.code() == Some(ErrorCode::PolicyViolation) => {
                self.producer = None;
                return Ok(reject_writes(&self.topic.state(), changes, &error));
            }
            written => written?,
        };

        // Respond only when this instance has read the records, so that the client can read its own write.
        self.topic
            .wait_for_offset(last_offset + 1)
            .await
            .map_err(WriteError::Read)?;
        self.in_doubt_commit = None;
        Ok(replies)
    }

    /// Writes records in one transaction and returns the last offset.
    async fn write_in_transaction(
        &mut self,
        records: &[Record],
        replies: &[ChangeResult],
    ) -> Result<i64, Error> {
        let producer = self
            .producer
            .as_ref()
            .expect("the producer should be initialized before writing");
        producer.begin_transaction()?;

        let mut last_delivery = None;
        for record in records {
            let record = ProducerRecord {
                partition: Some(0),
                key: Some(record.key.as_bytes()),
                value: record.value.as_deref().map(str::as_bytes),
                timestamp_ms: Some(now().0),
                ..ProducerRecord::default()
            };
            last_delivery = Some(producer.send(SCHEMAS_TOPIC, &record).await?);
        }
        producer.flush().await?;

        let last_delivery = last_delivery.expect("there should be at least one record");
        let last_offset = last_delivery.wait().await?.offset;

        // The commit can take effect even if it returns an error.
        self.in_doubt_commit = Some((last_offset, replies.to_vec()));
        producer.commit().await?;
        Ok(last_offset)
    }
}

fn is_too_large(error: &Error) -> bool {
    matches!(
        error.code(),
        Some(ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge)
    )
}

/// Creates the transactional producer, which fences all other registry instances.
async fn create_producer(client: client::Client) -> Result<Producer, Error> {
    let transactional = TransactionOptions {
        id: TRANSACTIONAL_ID.to_owned(),
        timeout: REQUEST_TIMEOUT,
    };
    let options = ProducerOptions {
        linger: Duration::ZERO,
        delivery_timeout: REQUEST_TIMEOUT,
        transactional: Some(transactional),
        ..ProducerOptions::default()
    };

    Producer::new(client, options).await
}

/// Validates each change against the state that results from the previous changes. Returns the records to write and the
/// response to each change.
fn plan_changes(
    mut state: RegistryState,
    changes: &[RegistryChange],
) -> (Vec<Record>, Vec<ChangeResult>) {
    let mut records = Vec::new();
    let mut replies = Vec::with_capacity(changes.len());

    for change in changes {
        let decision = match state.plan_change(change) {
            Ok(decision) => decision,
            Err(error) => {
                replies.push(Err(error));
                continue;
            }
        };

        for record in &decision.records {
            let value = record.value.as_deref().map(str::as_bytes);
            state.apply(record.key.as_bytes(), value, now());
        }
        records.extend(decision.records);
        replies.push(Ok(decision.response));
    }

    (records, replies)
}

/// Rejects the changes that need a write. The others, such as registering a known schema, still succeed.
fn reject_writes(
    state: &RegistryState,
    changes: &[RegistryChange],
    cause: &Error,
) -> Vec<ChangeResult> {
    let reply = |change| match state.plan_change(change)? {
        decision if decision.records.is_empty() => Ok(decision.response),
        _ => Err(RegistryError::new(
            42205,
            format!("the registry is read-only: {cause}"),
        )),
    };
    changes.iter().map(reply).collect()
}

#[expect(
    clippy::disallowed_methods,
    reason = "the registry is not simulated; records carry the wall-clock time of the write"
)]
fn now() -> Timestamp {
    let since = std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .unwrap_or_default();
    Timestamp(i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests {
    use super::{MAX_CHANGES_PER_TXN, drain_batch};
    use tokio::sync::mpsc;

    /// Regression test: when a transaction reached its limit on changes, the next change was removed from the queue and
    /// lost. This made an import of 34 subjects fail.
    #[test]
    fn changes_beyond_transaction_limit_stay_queued_for_next_transaction() {
        let (sender, mut queue) = mpsc::channel(1000);
        (1..250).for_each(|number| {
            sender
                .try_send(number)
                .expect("the queue should have capacity")
        });
        let first = drain_batch(0, &mut queue);
        assert_eq!(first, (0..MAX_CHANGES_PER_TXN).collect::<Vec<_>>());
        let next = queue.try_recv().expect("more changes should be queued");
        assert_eq!(
            drain_batch(next, &mut queue),
            (MAX_CHANGES_PER_TXN..2 * MAX_CHANGES_PER_TXN).collect::<Vec<_>>()
        );
    }
}
