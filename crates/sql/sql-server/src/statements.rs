//! The topic of statements: reading it, and writing what a statement changes.
//!
//! Every engine that reads the topic knows the same, and there is no leader among them. One that writes takes over a
//! transactional id, which ends the writes of all others, and reads the topic to its end before it decides: so each
//! decision knows all earlier ones, as in the schema registry.

mod decide;

use crate::error::Error;
use crate::kept::{Kept, KeptQuery, Record, TOPIC};
use crate::shared::{Ask, Changed, Shared};
use crate::time::now_millis;
use client::{
    Admin, Client, Fold, PartitionRecords, Producer, ProducerOptions, StateTopic, ToSend, Transactional, read_state,
};
use decide::Decision;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// A statement is answered within this time, whatever the cluster does.
const PATIENCE: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_millis(100);
/// All engines of a cluster share it.
const TRANSACTIONAL_ID: &str = "thalweg-sql";

/// Why a change was not made.
enum Failed {
    /// For good.
    Refused(Error),
    /// Another engine has written, or the cluster was not there.
    Interrupted(Error),
}

impl<E: Into<Error>> From<E> for Failed {
    fn from(error: E) -> Failed {
        Failed::Refused(error.into())
    }
}

pub(crate) struct Statements {
    log: StateTopic,
    shared: Arc<Shared>,
    state: RefCell<Kept>,
    /// Held as long as no other engine has written.
    producer: RefCell<Option<Rc<Producer>>>,
}

impl Statements {
    pub(crate) fn new(client: Client, shared: Arc<Shared>) -> Rc<Statements> {
        Rc::new(Statements {
            state: RefCell::new(Kept::new(shared.schemas())),
            log: StateTopic::new(client, TOPIC),
            shared,
            producer: RefCell::default(),
        })
    }

    /// Changes with the state.
    pub(crate) fn positions(&self) -> watch::Receiver<i64> {
        self.log.positions()
    }

    /// Reads the topic for ever.
    pub(crate) async fn follow(self: Rc<Self>) {
        self.log.follow(&*self).await;
    }

    async fn wait_for(&self, end: i64) -> Result<(), Failed> {
        let late = || Failed::Refused(Error::said(format!("{TOPIC} cannot be read: check the log and try again")));
        self.log.wait_for(end, PATIENCE).await.then_some(()).ok_or_else(late)
    }

    /// Makes the change of a statement.
    pub(crate) async fn change(&self, ask: &Ask) -> Result<Changed, Error> {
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

    /// `unsure` is the offset of a record whose commit was not answered, with its reply.
    async fn attempt(&self, ask: &Ask, unsure: &mut Option<(i64, Changed)>) -> Result<Changed, Failed> {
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
        let Decision { records, changed, topic_gone } = self.decide(&kept, ask, end).await?;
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
        let transactional = Transactional { id: TRANSACTIONAL_ID.to_owned(), timeout: PATIENCE };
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

impl Fold for Statements {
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

/// Writes records in one transaction; returns the offset of the last one, which `sent` hears before the commit.
async fn write(producer: &Producer, records: &[Record], sent: impl FnOnce(i64)) -> Result<i64, client::Error> {
    producer.begin()?;
    let mut last = None;
    for (key, value) in records {
        let record = ToSend {
            partition: Some(0),
            key: Some(key.as_bytes()),
            value: value.as_deref().map(str::as_bytes),
            timestamp_ms: now_millis(),
            ..ToSend::default()
        };
        last = Some(producer.send(TOPIC, &record).await?);
    }
    producer.flush().await?;
    let last = last.expect("there are records").wait().await?.offset;
    sent(last);
    producer.commit().await?;
    Ok(last)
}

/// The queries that engines of a cluster run, as its topic of statements has them; none where there is no such topic.
///
/// # Errors
/// When the topic cannot be read.
pub async fn kept_queries(client: &Client) -> Result<Vec<KeptQuery>, client::Error> {
    let mut queries = BTreeMap::new();
    let mut take = |records: &PartitionRecords| {
        records.for_each(&mut |record| {
            if let Some(key) = record.key.filter(|key| key.starts_with(b"query/")) {
                match record.value.and_then(|value| serde_json::from_slice::<KeptQuery>(value).ok()) {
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
