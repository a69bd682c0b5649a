//! Reads the command topic and writes the changes that statements make.
//!
//! All engines replay the same topic, and there is no leader. Before writing, an engine takes over a shared
//! transactional ID, which fences all other writers, and reads the topic to its end. Each statement is therefore
//! validated against all earlier ones, as in the schema registry.

mod decide;

use crate::error::Error;
use crate::kept::{Kept, Record, StoredQuery, TOPIC};
use crate::shared::{Changed, EngineRequest, Shared};
use crate::time::now_millis;
use client::{
    Admin, Client, Fold, PartitionRecords, Producer, ProducerOptions, ProducerRecord, StateTopic, TransactionOptions,
    read_state,
};
use decide::PlannedChange;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// Timeout for a statement, regardless of the cluster's health.
const PATIENCE: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_millis(100);
/// Transactional ID shared by all engines of a cluster.
const TRANSACTIONAL_ID: &str = "thalweg-sql";

/// The reason why a change was not applied.
enum Failed {
    /// A permanent failure.
    Refused(Error),
    /// A retriable failure: another engine fenced this one, or the cluster was unavailable.
    Interrupted(Error),
}

impl<E: Into<Error>> From<E> for Failed {
    fn from(error: E) -> Failed {
        Failed::Refused(error.into())
    }
}

pub(crate) struct CommandTopic {
    log: StateTopic,
    shared: Arc<Shared>,
    state: RefCell<Kept>,
    /// The transactional producer, reused until another engine fences it.
    producer: RefCell<Option<Rc<Producer>>>,
}

impl CommandTopic {
    pub(crate) fn new(client: Client, shared: Arc<Shared>) -> Rc<CommandTopic> {
        Rc::new(CommandTopic {
            state: RefCell::new(Kept::new(shared.schemas())),
            log: StateTopic::new(client, TOPIC),
            shared,
            producer: RefCell::default(),
        })
    }

    /// Returns a receiver for the read position, which changes whenever the state does.
    pub(crate) fn positions(&self) -> watch::Receiver<i64> {
        self.log.positions()
    }

    /// Consumes the command topic indefinitely.
    pub(crate) async fn follow(self: Rc<Self>) {
        self.log.follow(&*self).await;
    }

    async fn wait_for(&self, end: i64) -> Result<(), Failed> {
        let late = || Failed::Refused(Error::said(format!("{TOPIC} cannot be read: check the log and try again")));
        self.log.wait_for(end, PATIENCE).await.then_some(()).ok_or_else(late)
    }

    /// Applies a statement, retrying until the timeout if it is interrupted.
    pub(crate) async fn change(&self, ask: &EngineRequest) -> Result<Changed, Error> {
        let deadline = Instant::now() + PATIENCE;
        let mut unsure = None;
        loop {
            match self.attempt(ask, &mut unsure).await {
                Ok(changed) => return Ok(changed),
                Err(Failed::Interrupted(error)) if Instant::now() < deadline => {
                    tracing::debug!(%error, "statement interrupted; retrying");
                    self.producer.replace(None);
                    tokio::time::sleep(PAUSE).await;
                }
                Err(Failed::Refused(error) | Failed::Interrupted(error)) => return Err(error),
            }
        }
    }

    /// Makes one attempt to apply a statement. `unsure` holds the offset and response of an earlier write whose commit
    /// was not acknowledged.
    async fn attempt(&self, ask: &EngineRequest, unsure: &mut Option<(i64, Changed)>) -> Result<Changed, Failed> {
        self.wait_for(0).await?;
        let producer = self.take_over().await.map_err(|error| Failed::Interrupted(error.into()))?;
        let end = self.log.end().await.map_err(|error| Failed::Interrupted(error.into()))?;
        self.wait_for(end).await?;
        if let Some((offset, changed)) = unsure.take()
            && self.log.has(offset)
        {
            return Ok(changed);
        }
        let kept = self.state.borrow().clone();
        let PlannedChange { records, changed, topic_gone } = self.decide(&kept, ask, end).await?;
        if !records.is_empty() {
            let written = write(&producer, &records, |offset| *unsure = Some((offset, changed.clone()))).await;
            let last = written.map_err(|error| Failed::Interrupted(error.into()))?;
            self.wait_for(last + 1).await?;
        }
        if let Some(topic) = topic_gone {
            Admin::new(self.log.client().clone()).delete_topic(&topic).await?;
        }
        Ok(changed)
    }

    async fn take_over(&self) -> Result<Rc<Producer>, client::Error> {
        if let Some(producer) = &*self.producer.borrow() {
            return Ok(Rc::clone(producer));
        }
        let transactional = TransactionOptions { id: TRANSACTIONAL_ID.to_owned(), timeout: PATIENCE };
        let options = ProducerOptions {
            linger: Duration::ZERO,
            delivery_timeout: PATIENCE,
            transactional: Some(transactional),
            ..ProducerOptions::default()
        };
        let producer = Rc::new(Producer::new(self.log.client().clone(), options).await?);
        self.producer.replace(Some(Rc::clone(&producer)));
        Ok(producer)
    }
}

impl Fold for CommandTopic {
    fn begin_anew(&self) {
        *self.state.borrow_mut() = Kept::new(self.shared.schemas());
    }

    fn take(&self, records: &PartitionRecords) -> Result<BTreeSet<i64>, client::Error> {
        let (mut state, mut committed) = (self.state.borrow_mut(), BTreeSet::new());
        records.for_each(&mut |record| {
            if let Some(key) = record.key {
                state.apply(key, record.value);
            }
            committed.insert(record.offset.0);
            ControlFlow::Continue(())
        })?;
        Ok(committed)
    }

    fn on_read(&self) {
        self.shared.publish(&self.state.borrow());
    }
}

/// Writes records in one transaction and returns the offset of the last one. Calls `sent` with that offset before
/// committing.
async fn write(producer: &Producer, records: &[Record], sent: impl FnOnce(i64)) -> Result<i64, client::Error> {
    producer.begin()?;
    let mut last = None;
    for (key, value) in records {
        let record = ProducerRecord {
            partition: Some(0),
            key: Some(key.as_bytes()),
            value: value.as_deref().map(str::as_bytes),
            timestamp_ms: now_millis(),
            ..ProducerRecord::default()
        };
        last = Some(producer.send(TOPIC, &record).await?);
    }
    producer.flush().await?;
    let last = last.expect("there are records").wait().await?.offset;
    sent(last);
    producer.commit().await?;
    Ok(last)
}

/// Reads a cluster's persistent queries from its command topic. Returns an empty list if the topic does not exist.
///
/// # Errors
///
/// Fails if the topic cannot be read.
pub async fn kept_queries(client: &Client) -> Result<Vec<StoredQuery>, client::Error> {
    let mut queries = BTreeMap::new();
    let mut take = |records: &PartitionRecords| {
        records.for_each(&mut |record| {
            if let Some(key) = record.key.filter(|key| key.starts_with(b"query/")) {
                match record.value.and_then(|value| serde_json::from_slice::<StoredQuery>(value).ok()) {
                    Some(query) => drop(queries.insert(key.to_vec(), query)),
                    None => drop(queries.remove(key)),
                }
            }
            ControlFlow::Continue(())
        })
    };
    read_state(client, TOPIC, &mut take).await?;
    Ok(queries.into_values().collect())
}
