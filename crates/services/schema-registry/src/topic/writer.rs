//! Writes changes in consecutive transactions. The first write takes over the transactional ID, which fences all other
//! registries. A fenced registry takes the ID back, reads what it missed, and reevaluates its changes.

use crate::topic::{TOPIC, Topic};
use client::{Error, Producer, ProducerOptions, ProducerRecord, TransactionOptions};
use schema_formats::registry::{Change, Record, Refusal, State};
use serde_json::Value as Json;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use types::{SeededRng, Timestamp};

/// Deadline for responding to a request, regardless of the cluster's state.
pub(crate) const PATIENCE: Duration = Duration::from_secs(20);
/// The transactional ID shared by all registries of a cluster.
const TRANSACTIONAL_ID: &str = "thalweg-schema-registry";
/// Maximum number of changes in one transaction.
const TOGETHER_MAX: usize = 100;
/// Initial upper bound of the random backoff before a fenced registry takes over again, in ms. It doubles after each
/// failed attempt, so that one of several competing writers makes progress.
const PAUSE_MS: u64 = 100;
/// Maximum backoff, in ms.
const PAUSE_MAX_MS: u64 = 1_600;

type Reply = Result<Json, Refusal>;

/// A queued change and the channel for its result.
pub(crate) struct QueuedChange {
    pub(crate) change: Change,
    pub(crate) reply: oneshot::Sender<Reply>,
}

/// Writes queued changes until all senders are dropped.
pub(crate) async fn run(topic: Rc<Topic>, mut asks: mpsc::Receiver<QueuedChange>) {
    let mut writer = Writer { topic, producer: None, unsure: None, rng: SeededRng::new(now().0.unsigned_abs()) };
    while let Some(first) = asks.recv().await {
        let together = with_those_that_wait(first, &mut asks);
        let changes: Vec<Change> = together.iter().map(|ask| ask.change.clone()).collect();
        let replies = writer.make(&changes).await;
        for (ask, reply) in together.into_iter().zip(replies) {
            // Ignore the error if the client has disconnected.
            drop(ask.reply.send(reply));
        }
    }
}

/// Batches `first` with the changes that are already queued, up to the transaction limit. The rest stay in the queue.
fn with_those_that_wait<T>(first: T, queue: &mut mpsc::Receiver<T>) -> Vec<T> {
    let mut together = vec![first];
    while together.len() < TOGETHER_MAX
        && let Ok(next) = queue.try_recv()
    {
        together.push(next);
    }
    together
}

struct Writer {
    topic: Rc<Topic>,
    /// The transactional producer, kept until another registry fences it.
    producer: Option<Producer>,
    /// The last offset of a transaction whose commit was not acknowledged, and the responses to send if it did commit.
    unsure: Option<(i64, Vec<Reply>)>,
    rng: SeededRng,
}

impl Writer {
    async fn make(&mut self, changes: &[Change]) -> Vec<Reply> {
        let deadline = Instant::now() + PATIENCE;
        let mut longest_pause_ms = PAUSE_MS;
        loop {
            let why = match self.attempt(changes).await {
                Ok(replies) => return replies,
                Err(why) => why,
            };
            self.producer = None;
            if Instant::now() >= deadline {
                self.unsure = None;
                let refusal = Refusal::new(50001, format!("failed to write the change to {TOPIC}: {why}"));
                return vec![Err(refusal); changes.len()];
            }
            tracing::debug!(why, "retrying schema registry changes");
            tokio::time::sleep(Duration::from_millis(self.rng.next_u64() % longest_pause_ms)).await;
            longest_pause_ms = PAUSE_MAX_MS.min(2 * longest_pause_ms);
        }
    }

    async fn attempt(&mut self, changes: &[Change]) -> Result<Vec<Reply>, String> {
        if self.producer.is_none() {
            let transactional = TransactionOptions { id: TRANSACTIONAL_ID.to_owned(), timeout: PATIENCE };
            let options = ProducerOptions {
                linger: Duration::ZERO,
                delivery_timeout: PATIENCE,
                transactional: Some(transactional),
                ..ProducerOptions::default()
            };
            let producer = Producer::new(self.topic.client().clone(), options).await;
            self.producer = Some(producer.map_err(|error| error.to_string())?);
        }
        self.topic.catch_up().await.map_err(|refusal| refusal.message)?;
        if let Some((offset, replies)) = self.unsure.take()
            && self.topic.has(offset)
        {
            return Ok(replies);
        }
        let (records, replies) = decide(self.topic.state(), changes);
        if records.is_empty() {
            return Ok(replies);
        }
        let last = self.write(&records, &replies).await.map_err(|error| error.to_string())?;
        self.topic.wait_for(last + 1).await.map_err(|refusal| refusal.message)?;
        self.unsure = None;
        Ok(replies)
    }

    /// Writes records in one transaction and returns the last offset.
    async fn write(&mut self, records: &[Record], replies: &[Reply]) -> Result<i64, Error> {
        let producer = self.producer.as_ref().expect("the producer was initialized at takeover");
        producer.begin()?;
        let mut last = None;
        for record in records {
            let record = ProducerRecord {
                partition: Some(0),
                key: Some(record.key.as_bytes()),
                value: record.value.as_deref().map(str::as_bytes),
                timestamp_ms: now().0,
                ..ProducerRecord::default()
            };
            last = Some(producer.send(TOPIC, &record).await?);
        }
        producer.flush().await?;
        let last = last.expect("there are records").wait().await?.offset;
        self.unsure = Some((last, replies.to_vec()));
        producer.commit().await?;
        Ok(last)
    }
}

/// Evaluates changes in order, each against the state left by the previous ones.
fn decide(mut state: State, changes: &[Change]) -> (Vec<Record>, Vec<Reply>) {
    let mut records = Vec::new();
    let mut replies = Vec::with_capacity(changes.len());
    for change in changes {
        let decided = state.decide(change);
        replies.push(decided.map(|decision| {
            for record in &decision.records {
                state.apply(record.key.as_bytes(), record.value.as_deref().map(str::as_bytes), now());
            }
            records.extend(decision.records);
            decision.reply
        }));
    }
    (records, replies)
}

#[expect(clippy::disallowed_methods, reason = "the registry is an edge: records carry the time of their writing")]
fn now() -> Timestamp {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    Timestamp(i64::try_from(since.as_millis()).unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests {
    use super::{TOGETHER_MAX, with_those_that_wait};
    use tokio::sync::mpsc;

    /// Regression test: the first change over the limit was dequeued and lost, which failed an import of 34 subjects.
    #[test]
    fn no_change_is_lost_between_two_transactions() {
        let (sender, mut queue) = mpsc::channel(1000);
        (1..250).for_each(|number| sender.try_send(number).expect("there is room"));
        let first = with_those_that_wait(0, &mut queue);
        assert_eq!(first, (0..TOGETHER_MAX).collect::<Vec<_>>());
        let next = queue.try_recv().expect("there are more");
        assert_eq!(with_those_that_wait(next, &mut queue), (TOGETHER_MAX..2 * TOGETHER_MAX).collect::<Vec<_>>());
    }
}
