//! Asking and steering an application while it runs, from anywhere in its program.

use crate::error::Error;
use crate::metrics::{Counters, Metrics};
use crate::task_id::TaskId;
use crate::worker::Shared;
use client::partition_for_key;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use streams_dsl::Datum;
use tokio::sync::{oneshot, watch};
use tokio::time::{Duration, Instant};

/// A question without an answer is repeated after this time: its task may have been on its way to another instance.
const ASK_AGAIN: Duration = Duration::from_secs(1);

/// An application while it runs. Cheap to clone.
#[derive(Clone)]
pub struct Handle {
    /// Weak, so that state is closed when the application ends.
    running: Arc<Mutex<Weak<Shared>>>,
    pub(crate) counters: Arc<Counters>,
    is_paused: watch::Sender<bool>,
    has_begun: watch::Sender<bool>,
}

impl Handle {
    pub(crate) fn new() -> Handle {
        Handle {
            running: Arc::default(),
            counters: Arc::default(),
            is_paused: watch::Sender::new(false),
            has_begun: watch::Sender::new(false),
        }
    }

    pub(crate) fn begin(&self, shared: &Arc<Shared>) {
        *self.running.lock() = Arc::downgrade(shared);
        self.has_begun.send_replace(true);
    }

    pub(crate) fn is_paused(&self) -> watch::Receiver<bool> {
        self.is_paused.subscribe()
    }

    /// Waits until the application has all the topics that it needs, and its state.
    pub async fn begun(&self) {
        let mut has_begun = self.has_begun.subscribe();
        has_begun.wait_for(|has_begun| *has_begun).await.expect("self owns the sender");
    }

    /// Reads no more records until [`Handle::resume`]. The process keeps its place in the group, and its tasks.
    pub fn pause(&self) {
        self.is_paused.send_replace(true);
    }

    /// Goes on after [`Handle::pause`].
    pub fn resume(&self) {
        self.is_paused.send_replace(false);
    }

    /// How many changes of state this process has read from changelogs: for its tasks when they began, and for the
    /// copies that it keeps of others. The records of global tables count, too.
    #[must_use]
    pub fn restored(&self) -> u64 {
        self.counters.restored.get()
    }

    /// The counts of its work in this process. They can still be read when it has ended.
    #[must_use]
    pub fn metrics(&self) -> Metrics {
        self.counters.read(self.shared().map_or(0, |shared| shared.running.lock().len()))
    }

    fn shared(&self) -> Option<Arc<Shared>> {
        self.running.lock().upgrade()
    }

    /// The committed row of a key in a table, global table, count or aggregation with this store.
    ///
    /// # Errors
    /// [`Error::Elsewhere`] when another process has the key, or none has taken it over yet. Also when there is no such
    /// store of rows by key, or the row is of another type.
    pub fn get<K: Datum, V: Datum>(&self, store: &str, key: &K) -> Result<Option<V>, Error> {
        let shared = self.running()?;
        let bytes = encoded(key);
        let row = match shared.globals.read(store, &bytes) {
            Some(row) => shared.stores.check().map(|()| row)?,
            None => read_of_task(&shared, store, &bytes)?,
        };
        decoded(store, row)
    }

    /// As [`Handle::get`], for any key: the instance that has it is asked through the cluster. All instances need
    /// [`crate::Options::answers_questions`]. An instance that has lost a task answers with its old rows until it
    /// hears of that.
    ///
    /// # Errors
    /// [`Error::Elsewhere`] when no instance has answered within the client's `api_timeout`. Also as [`Handle::get`].
    pub async fn ask<K: Datum, V: Datum>(&self, store: &str, key: &K) -> Result<Option<V>, Error> {
        let until = Instant::now() + self.running()?.options.client.api_timeout;
        loop {
            match self.get(store, key) {
                Err(Error::Elsewhere { .. }) if Instant::now() < until => {}
                known => return known,
            }
            let sender = self.running()?.questions.as_ref().map(|questions| questions.sender.clone());
            let off = || {
                Error::Invalid("querying other instances requires store.questions.enable=true on all instances".into())
            };
            let (sender, (answer, answered)) = (sender.ok_or_else(off)?, oneshot::channel());
            let question = Question { store: store.to_owned(), key: encoded(key), answer };
            let again = Instant::now() + ASK_AGAIN;
            let exchange = async { sender.send(question).await.ok().and(answered.await.ok()) };
            match tokio::time::timeout_at(again, exchange).await {
                Ok(Some(row)) => return decoded(store, row),
                _ => tokio::time::sleep_until(again).await,
            }
        }
    }

    fn running(&self) -> Result<Arc<Shared>, Error> {
        self.shared().ok_or_else(|| Error::State("the application does not run".to_owned()))
    }
}

fn encoded(key: &impl Datum) -> Vec<u8> {
    let mut bytes = Vec::new();
    key.encode(&mut bytes);
    bytes
}

fn decoded<V: Datum>(store: &str, row: Option<Vec<u8>>) -> Result<Option<V>, Error> {
    // Rows stand after their time.
    let value = row.as_ref().and_then(|row| row.get(8..)).map(V::decode).transpose();
    value.map_err(|why| Error::Invalid(format!("the row in store {store} has a different type: {why}")))
}

/// A committed row of the task that has this key.
pub(crate) fn read_of_task(shared: &Shared, store: &str, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
    let (subtopology, partitions) = shared
        .layout
        .find_store(store)
        .ok_or_else(|| Error::Invalid(format!("the application has no key-value store named {store}")))?;
    let task = TaskId { subtopology, partition: partition_for_key(key, partitions) };
    if !shared.running.lock().contains(&task) {
        return Err(Error::Elsewhere { task });
    }
    let row = shared.stores.read(task, store, key);
    shared.stores.check().map(|()| row)
}

/// A question of this process.
pub(crate) struct Question {
    pub(crate) store: String,
    pub(crate) key: Vec<u8>,
    pub(crate) answer: oneshot::Sender<Row>,
}

/// A row with its time before it, if there is one.
pub(crate) type Row = Option<Vec<u8>>;
