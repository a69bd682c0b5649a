//! The `_schemas` topic: created if it is missing, and consumed for as long as the registry runs.

pub(crate) mod writer;

use crate::answers::ResponseCache;
use crate::topic::writer::{PATIENCE, QueuedChange};
use client::{Client, Error, Fold, PartitionRecords, StateTopic, read_state};
use schema_formats::registry::{Change, Refusal, State};
use serde_json::Value as Json;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::rc::Rc;
use tokio::sync::{mpsc, oneshot, watch};
use types::Timestamp;

/// The topic name that Confluent uses, so that either registry can continue from the other's data.
pub(crate) const TOPIC: &str = "_schemas";
/// Maximum number of changes waiting to be written.
const CHANGES_MAX: usize = 1024;

/// Reads a cluster's schemas once. Returns an empty state if the topic does not exist.
///
/// # Errors
/// Returns an error if the topic cannot be read.
pub async fn load(client: &Client) -> Result<State, Error> {
    let mut state = State::default();
    read_state(client, TOPIC, &mut |records| apply(records, &mut state).map(drop)).await?;
    Ok(state)
}

/// Applies committed records and returns their offsets.
fn apply(records: &PartitionRecords, state: &mut State) -> Result<BTreeSet<i64>, Error> {
    let mut committed = BTreeSet::new();
    records.for_each(&mut |record| {
        if let Some(key) = record.key {
            state.apply(key, record.value, Timestamp(record.timestamp.0));
        }
        committed.insert(record.offset.0);
        ControlFlow::Continue(())
    })?;
    Ok(committed)
}

/// The pending response to a queued change.
pub(crate) type Answer = oneshot::Receiver<Result<Json, Refusal>>;

pub(crate) async fn answered(answer: Answer) -> Result<Json, Refusal> {
    answer.await.unwrap_or_else(|_| Err(Refusal::new(50001, "the registry is stopping")))
}

pub(crate) struct Topic {
    log: StateTopic,
    state: RefCell<State>,
    /// Cached responses for the current state.
    pub(crate) answers: ResponseCache,
    changes: mpsc::Sender<QueuedChange>,
}

impl Topic {
    /// Starts the tasks that consume the topic and write changes.
    pub(crate) fn open(client: Client) -> Rc<Topic> {
        let (changes, asks) = mpsc::channel(CHANGES_MAX);
        let topic = Rc::new(Topic {
            log: StateTopic::new(client, TOPIC),
            state: RefCell::default(),
            answers: ResponseCache::default(),
            changes,
        });
        let followed = Rc::clone(&topic);
        tokio::task::spawn_local(async move { followed.log.follow(&*followed).await });
        tokio::task::spawn_local(writer::run(Rc::clone(&topic), asks));
        topic
    }

    pub(crate) fn client(&self) -> &Client {
        self.log.client()
    }

    pub(crate) fn cluster(&self) -> String {
        self.client().metadata().cluster_id.clone().unwrap_or_default()
    }

    /// Returns a cheap clone of the state read so far.
    pub(crate) fn state(&self) -> State {
        self.state.borrow().clone()
    }

    /// Returns a receiver of the read position, which is notified as the state changes.
    pub(crate) fn positions(&self) -> watch::Receiver<i64> {
        self.log.positions()
    }

    /// Returns whether the record at this offset was committed.
    pub(crate) fn has(&self, offset: i64) -> bool {
        self.log.has(offset)
    }

    /// Waits until the initial read of the topic is complete.
    pub(crate) async fn wait_until_read(&self) -> Result<(), Refusal> {
        self.wait_for(0).await
    }

    /// Waits until all records before `end` are applied.
    pub(crate) async fn wait_for(&self, end: i64) -> Result<(), Refusal> {
        let late = || Refusal::new(50003, format!("{TOPIC} cannot be read: check the registry's log and try again"));
        self.log.wait_for(end, PATIENCE).await.then_some(()).ok_or_else(late)
    }

    /// Waits until everything that any registry has written is applied.
    pub(crate) async fn catch_up(&self) -> Result<(), Refusal> {
        let end = self.log.end().await;
        let end = end.map_err(|error| Refusal::new(50003, format!("{TOPIC} cannot be read: {error}")))?;
        self.wait_for(end).await
    }

    /// Submits a change and waits for its result.
    pub(crate) async fn change(&self, change: Change) -> Result<Json, Refusal> {
        answered(self.ask(change).await).await
    }

    /// Queues a change for the writer.
    pub(crate) async fn ask(&self, change: Change) -> Answer {
        let (reply, answer) = oneshot::channel();
        // If the writer has exited, the change is dropped and the receiver reports it.
        drop(self.changes.send(QueuedChange { change, reply }).await);
        answer
    }
}

impl Fold for Topic {
    fn begin_anew(&self) {
        *self.state.borrow_mut() = State::default();
        self.answers.forget();
    }

    fn take(&self, records: &PartitionRecords) -> Result<BTreeSet<i64>, Error> {
        let mut state = self.state.borrow_mut();
        let committed = apply(records, &mut state)?;
        reserve(records, &committed, &mut state);
        self.answers.forget();
        Ok(committed)
    }
}

/// Reserves the IDs in records that were written but never committed. Confluent Schema Registry reads those records
/// too, and would treat another schema with the same ID as an error.
fn reserve(records: &PartitionRecords, committed: &BTreeSet<i64>, state: &mut State) {
    let mut scratch = Vec::new();
    for batch in record::Batches::new(records.bytes()).map_while(Result::ok) {
        if !batch.header.is_transactional() || batch.header.is_control() {
            continue;
        }
        let Ok(all) = batch.records(&mut scratch, record::DECOMPRESSED_BATCH_BYTES_MAX) else { continue };
        for record in all.flatten().filter(|record| !committed.contains(&record.offset.0)) {
            if let (Some(key), Some(value)) = (record.key, record.value) {
                state.reserve(key, value);
            }
        }
    }
}
