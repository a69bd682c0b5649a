//! Queries and controls a running application from anywhere in its process.

use crate::error::Error;
use crate::metrics::{MetricCounters, Metrics};
use crate::task_id::TaskId;
use crate::worker::SharedAppState;
use client::partition_for_key;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};
use streams_dsl::Datum;
use tokio::sync::{oneshot, watch};
use tokio::time::{Duration, Instant};

/// How long to wait before resending a store query that got no response. A query goes unanswered while the task that
/// owns the key is moving to another instance.
const QUERY_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A handle to a running application. Cheap to clone.
///
/// # Examples
///
/// Query a state store while the application runs (an interactive query):
///
/// ```no_run
/// use std::time::Duration;
/// use thalweg_streams::dsl::StreamsBuilder;
/// use thalweg_streams::{App, StreamsOptions};
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// fn count_clicks(builder: &StreamsBuilder) {
///     let _counts = builder.stream::<String, String>("clicks").group_by_key().count("counts");
/// }
///
/// let app = App::new("click-count", count_clicks, StreamsOptions::with_bootstrap("localhost:9092"))?;
/// let handle = app.handle();
/// tokio::spawn(async move {
///     handle.wait_until_started().await;
///     loop {
///         match handle.get::<String, i64>("counts", &"alice".to_owned()) {
///             Ok(count) => println!("alice has {} clicks", count.unwrap_or(0)),
///             Err(error) => eprintln!("query failed: {error}"),
///         }
///         tokio::time::sleep(Duration::from_secs(1)).await;
///     }
/// });
/// app.run().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Handle {
    /// The running application's state. The reference is weak so that a handle does not keep the stores open after the
    /// application stops.
    running_app: Arc<Mutex<Weak<SharedAppState>>>,
    pub(crate) counters: Arc<MetricCounters>,
    paused_tx: watch::Sender<bool>,
    started_tx: watch::Sender<bool>,
}

impl Handle {
    pub(crate) fn new() -> Handle {
        Handle {
            running_app: Arc::default(),
            counters: Arc::default(),
            paused_tx: watch::Sender::new(false),
            started_tx: watch::Sender::new(false),
        }
    }

    pub(crate) fn mark_started(&self, shared: &Arc<SharedAppState>) {
        *self.running_app.lock() = Arc::downgrade(shared);
        self.started_tx.send_replace(true);
    }

    pub(crate) fn subscribe_to_pause_state(&self) -> watch::Receiver<bool> {
        self.paused_tx.subscribe()
    }

    /// Waits until the application has all required topics and has opened its state.
    pub async fn wait_until_started(&self) {
        let mut started_rx = self.started_tx.subscribe();
        started_rx
            .wait_for(|started_rx| *started_rx)
            .await
            .expect("self owns the sender");
    }

    /// Stops processing records until [`Handle::resume`]. The process stays in the group and keeps its tasks.
    pub fn pause(&self) {
        self.paused_tx.send_replace(true);
    }

    /// Resumes processing after [`Handle::pause`].
    pub fn resume(&self) {
        self.paused_tx.send_replace(false);
    }

    /// Returns the number of records that this process has read to restore state. This includes the changelog records
    /// of active and standby tasks, and the records of global tables.
    #[must_use]
    pub fn restored_records(&self) -> u64 {
        self.counters.restored.get()
    }

    /// Returns this process's metrics. They remain available after the application has stopped.
    #[must_use]
    pub fn metrics(&self) -> Metrics {
        self.counters.snapshot(
            self.try_running_app()
                .map_or(0, |shared| shared.running_tasks.lock().len()),
        )
    }

    fn try_running_app(&self) -> Option<Arc<SharedAppState>> {
        self.running_app.lock().upgrade()
    }

    /// Returns the committed value for `key` from the named store of a table, global table, count or aggregation.
    ///
    /// # Errors
    ///
    /// Returns [`Error::TaskNotLocal`] if the key belongs to another process or is not assigned yet. Also fails if
    /// there is no such key-value store or the value has a different type.
    pub fn get<K: Datum, V: Datum>(&self, store: &str, key: &K) -> Result<Option<V>, Error> {
        let shared = self.running_app()?;
        let bytes = encode_key(key);
        let row = match shared.global_tables.read_committed_row(store, &bytes) {
            Some(row) => shared.stores.check_disk_error().map(|()| row)?,
            None => read_committed_row(&shared, store, &bytes)?,
        };
        decode_row(store, row)
    }

    /// Looks up a key like [`Handle::get`], but also works if another instance owns the key. The query is then sent to
    /// that instance through a Kafka topic. All instances must enable [`crate::StreamsOptions::serve_remote_queries`].
    ///
    /// The result can be stale if the task was just reassigned and its previous owner does not know that yet.
    ///
    /// # Errors
    ///
    /// Returns [`Error::TaskNotLocal`] if no instance responds within the client's `api_timeout`. See also
    /// [`Handle::get`].
    pub async fn query<K: Datum, V: Datum>(
        &self,
        store: &str,
        key: &K,
    ) -> Result<Option<V>, Error> {
        let until = Instant::now() + self.running_app()?.options.client.api_timeout;
        loop {
            match self.get(store, key) {
                Err(Error::TaskNotLocal { .. }) if Instant::now() < until => {}
                known => return known,
            }
            let sender = self
                .running_app()?
                .remote_queries
                .as_ref()
                .map(|channel| channel.sender.clone());
            let off = || {
                Error::Invalid(
                    "querying other instances requires store.queries.enable=true on all instances"
                        .into(),
                )
            };
            let (sender, (response_tx, response_rx)) =
                (sender.ok_or_else(off)?, oneshot::channel());
            let question = RemoteQuery {
                store: store.to_owned(),
                key: encode_key(key),
                response_tx,
            };
            let again = Instant::now() + QUERY_RETRY_INTERVAL;
            let exchange = async { sender.send(question).await.ok().and(response_rx.await.ok()) };
            match tokio::time::timeout_at(again, exchange).await {
                Ok(Some(row)) => return decode_row(store, row),
                _ => tokio::time::sleep_until(again).await,
            }
        }
    }

    fn running_app(&self) -> Result<Arc<SharedAppState>, Error> {
        self.try_running_app()
            .ok_or_else(|| Error::State("the application is not running".to_owned()))
    }
}

fn encode_key(key: &impl Datum) -> Vec<u8> {
    let mut bytes = Vec::new();
    key.encode(&mut bytes);
    bytes
}

fn decode_row<V: Datum>(store: &str, row: Option<Vec<u8>>) -> Result<Option<V>, Error> {
    // A stored row starts with its 8-byte timestamp.
    let value = row
        .as_ref()
        .and_then(|row| row.get(8..))
        .map(V::decode)
        .transpose();
    value.map_err(|reason| {
        Error::Invalid(format!(
            "the row in store {store} has a different type: {reason}"
        ))
    })
}

/// Returns the committed value of `key` in the named store, as held by the task that owns the key.
pub(crate) fn read_committed_row(
    shared: &SharedAppState,
    store: &str,
    key: &[u8],
) -> Result<Option<Vec<u8>>, Error> {
    let (subtopology, partitions) =
        shared.resolved_topology.find_store(store).ok_or_else(|| {
            Error::Invalid(format!(
                "the application has no key-value store named {store}"
            ))
        })?;
    let task = TaskId {
        subtopology,
        partition: partition_for_key(key, partitions),
    };
    if !shared.running_tasks.lock().contains(&task) {
        return Err(Error::TaskNotLocal { task });
    }
    let row = shared.stores.read_committed_row(task, store, key);
    shared.stores.check_disk_error().map(|()| row)
}

/// A query from this process to another instance.
pub(crate) struct RemoteQuery {
    pub(crate) store: String,
    pub(crate) key: Vec<u8>,
    pub(crate) response_tx: oneshot::Sender<RawQueryResult>,
}

/// A stored row, prefixed with its timestamp, or `None` if the key is absent.
pub(crate) type RawQueryResult = Option<Vec<u8>>;
