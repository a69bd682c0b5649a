//! `_schemas`: made when it is missing, and read for as long as the registry runs.

pub(crate) mod writer;

use crate::answers::Answers;
use crate::topic::writer::{Ask, PATIENCE};
use client::{Client, Error, Fold, PartitionRecords, StateTopic, read_state};
use schema_formats::registry::{Change, Refusal, State};
use serde_json::Value as Json;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::rc::Rc;
use tokio::sync::{mpsc, oneshot, watch};
use types::Timestamp;

/// Confluent's name for it, so that either registry goes on where the other one ended.
pub(crate) const TOPIC: &str = "_schemas";
/// Changes that wait to be written.
const CHANGES_MAX: usize = 1024;

/// Reads all schemas of a cluster once; none where there is no registry yet.
///
/// # Errors
/// When the topic cannot be read.
pub async fn load(client: &Client) -> Result<State, Error> {
    let mut state = State::default();
    read_state(client, TOPIC, &mut |records| apply(records, &mut state).map(drop)).await?;
    Ok(state)
}

/// Takes committed records in; returns their offsets.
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

/// The answer to a change that waits in the queue.
pub(crate) type Answer = oneshot::Receiver<Result<Json, Refusal>>;

pub(crate) async fn answered(answer: Answer) -> Result<Json, Refusal> {
    answer.await.unwrap_or_else(|_| Err(Refusal::new(50001, "the registry is stopping")))
}

pub(crate) struct Topic {
    log: StateTopic,
    state: RefCell<State>,
    /// Of this very state.
    pub(crate) answers: Answers,
    changes: mpsc::Sender<Ask>,
}

impl Topic {
    /// Begins to read the topic, and to write what is asked for.
    pub(crate) fn open(client: Client) -> Rc<Topic> {
        let (changes, asks) = mpsc::channel(CHANGES_MAX);
        let topic = Rc::new(Topic {
            log: StateTopic::new(client, TOPIC),
            state: RefCell::default(),
            answers: Answers::default(),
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

    /// The state as far as it was read. A clone costs nothing.
    pub(crate) fn state(&self) -> State {
        self.state.borrow().clone()
    }

    /// Changes with the state.
    pub(crate) fn positions(&self) -> watch::Receiver<i64> {
        self.log.positions()
    }

    /// Whether the record at this offset was committed.
    pub(crate) fn has(&self, offset: i64) -> bool {
        self.log.has(offset)
    }

    /// Waits until the topic was read to its end once.
    pub(crate) async fn wait_until_read(&self) -> Result<(), Refusal> {
        self.wait_for(0).await
    }

    /// Waits until all before `end` is in the state.
    pub(crate) async fn wait_for(&self, end: i64) -> Result<(), Refusal> {
        let late = || Refusal::new(50003, format!("{TOPIC} cannot be read: check the registry's log and try again"));
        self.log.wait_for(end, PATIENCE).await.then_some(()).ok_or_else(late)
    }

    /// Waits until all that any registry has written is in the state.
    pub(crate) async fn catch_up(&self) -> Result<(), Refusal> {
        let end = self.log.end().await;
        let end = end.map_err(|error| Refusal::new(50003, format!("{TOPIC} cannot be read: {error}")))?;
        self.wait_for(end).await
    }

    /// Decides on a change, and has it written.
    pub(crate) async fn change(&self, change: Change) -> Result<Json, Refusal> {
        answered(self.ask(change).await).await
    }

    /// Puts a change into the queue of the writer.
    pub(crate) async fn ask(&self, change: Change) -> Answer {
        let (reply, answer) = oneshot::channel();
        // A writer that is gone drops the sender with the change, which the answer tells.
        drop(self.changes.send(Ask { change, reply }).await);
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

/// Notes the ids of records that a registry wrote and never committed. Confluent's registry reads those too, and would
/// take another schema with one of their ids for a mistake.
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
