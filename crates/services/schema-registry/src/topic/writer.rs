//! Changes are written one transaction after another. The first write takes the transactional id over, which fences
//! every other registry that writes; one that finds itself fenced takes it back, reads what it missed, and decides
//! again.

use crate::topic::{TOPIC, Topic};
use client::{Error, Producer, ProducerOptions, ToSend, Transactional};
use schema_formats::registry::{Change, Record, Refusal, State};
use serde_json::Value as Json;
use std::rc::Rc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use types::{SeededRng, Timestamp};

/// A request is answered within this time, whatever the cluster does.
pub(crate) const PATIENCE: Duration = Duration::from_secs(20);
/// All registries of a cluster share it.
const TRANSACTIONAL_ID: &str = "thalweg-schema-registry";
/// Changes that go into one transaction.
const TOGETHER_MAX: usize = 100;
/// Registries that write at the same time wait for up to this long before they take over again, twice as long after
/// each vain attempt, so that one of them gets on.
const PAUSE_MS: u64 = 100;
/// No registry waits longer than this.
const PAUSE_MAX_MS: u64 = 1_600;

type Reply = Result<Json, Refusal>;

/// A change that somebody waits for.
pub(crate) struct Ask {
    pub(crate) change: Change,
    pub(crate) reply: oneshot::Sender<Reply>,
}

/// Writes what is asked for, until nobody can ask any more.
pub(crate) async fn run(topic: Rc<Topic>, mut asks: mpsc::Receiver<Ask>) {
    let mut writer = Writer { topic, producer: None, unsure: None, rng: SeededRng::new(now().0.unsigned_abs()) };
    while let Some(first) = asks.recv().await {
        let together = with_those_that_wait(first, &mut asks);
        let changes: Vec<Change> = together.iter().map(|ask| ask.change.clone()).collect();
        let replies = writer.make(&changes).await;
        for (ask, reply) in together.into_iter().zip(replies) {
            // A client that has gone away needs no answer.
            drop(ask.reply.send(reply));
        }
    }
}

/// The first change with others that are there already, as many as one transaction takes. The rest stays in the queue.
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
    /// Held as long as no other registry has written.
    producer: Option<Producer>,
    /// The offset of a record whose commit was not answered, with the replies that it was written for.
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
            let transactional = Transactional { id: TRANSACTIONAL_ID.to_owned(), timeout: PATIENCE };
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

    /// Writes records in one transaction; returns the offset of the last one.
    async fn write(&mut self, records: &[Record], replies: &[Reply]) -> Result<i64, Error> {
        let producer = self.producer.as_ref().expect("the producer was initialized at takeover");
        producer.begin()?;
        let mut last = None;
        for record in records {
            let record = ToSend {
                partition: Some(0),
                key: Some(record.key.as_bytes()),
                value: record.value.as_deref().map(str::as_bytes),
                timestamp_ms: now().0,
                ..ToSend::default()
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

/// Decides on changes one after the other, each knowing those before it.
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

    /// The first change over the limit was taken out of the queue and forgotten: an import of 34 subjects failed.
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
