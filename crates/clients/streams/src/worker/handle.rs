//! Queries and controls a running application from anywhere in its process.

use crate::app_state::{AppState, StateTracker};
use crate::error::Error;
use crate::metrics::{MetricCounters, Metrics};
use crate::task_id::TaskId;
use crate::worker::output_check::OutputTracker;
use crate::worker::query_channel::RemoteQuery;
use crate::worker::shared_state::SharedAppState;
use client::{Client, partition_for_key};
use parking_lot::Mutex;
use std::borrow::Cow;
use std::ops::{RangeBounds, RangeInclusive};
use std::sync::{Arc, Weak};
use streams_dsl::{Datum, QueryError, QueryPage, QueryableStore, StateStore, Windowed};
use tokio::sync::{oneshot, watch};
use tokio::time::{Duration, Instant};

/// How long to wait before resending a store query that got no response. A query goes unanswered while the task that
/// owns the key is moving to another instance.
const QUERY_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// A handle to a running application. Cheap to clone, and usable from any thread.
///
/// Local queries see only committed state. They run on the calling thread, and may read from disk.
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
    pub(crate) state_tracker: Arc<StateTracker>,
    paused_tx: watch::Sender<bool>,
    started_tx: watch::Sender<bool>,
}

impl Handle {
    pub(crate) fn new() -> Handle {
        Handle {
            running_app: Arc::default(),
            counters: Arc::default(),
            state_tracker: Arc::default(),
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

    /// Returns the application's current state.
    #[must_use]
    pub fn state(&self) -> AppState {
        self.state_tracker.current()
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

    /// Repeats the [output check](crate::StreamsOptions::output_check), which otherwise runs only when tasks are
    /// assigned and records are written. Does nothing if the application has none or is not running.
    ///
    /// # Errors
    ///
    /// Returns [`Error::OutputMismatch`] if the check fails, or the error of a request.
    pub async fn check_output(&self, client: &Client) -> Result<(), Error> {
        if let Some(shared) = self.try_running_app()
            && let Some(sink_writers) = shared.options.output_check
        {
            OutputTracker::audit(client, &shared, sink_writers).await?;
        }

        Ok(())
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

        let row = match shared.global_tables.rows(store) {
            Some(rows) => rows.get(&bytes).map(Cow::into_owned),
            None => read_committed_row(&shared, store, &bytes)?,
        };
        shared.stores.check_disk_error()?;

        decode_row(store, row)
    }

    /// Returns the first `limit` rows of a key-value store whose keys are in `keys`, in the order of their serialized
    /// bytes. Commits continue during the query, so the rows are not a snapshot.
    ///
    /// Only the tasks in this process are read. [`QueryPage::missing_partitions`] lists the others.
    ///
    /// # Errors
    ///
    /// Fails if the application is not running, there is no such key-value store, or a row has a different type.
    pub fn range<K: Datum, V: Datum>(
        &self,
        store: &str,
        keys: impl RangeBounds<K>,
        limit: usize,
    ) -> Result<QueryPage<K, V>, Error> {
        let shared = self.running_app()?;
        let queryable = QueryableStore::find(&shared.topology, store)?;

        let page = match shared.global_tables.rows(store) {
            Some(rows) => queryable.range([rows], keys, limit)?,
            None => range_of_local_tasks(&shared, store, queryable, keys, limit)?,
        };
        shared.stores.check_disk_error()?;

        Ok(page)
    }

    /// Returns the first `limit` windows of `key` that start in `times_ms`, or its first `limit` sessions that overlap
    /// `times_ms`, in time order. Times are in milliseconds since the Unix epoch.
    ///
    /// To query windows that have closed, see [`streams_dsl::Materialized::with_retention`].
    ///
    /// # Errors
    ///
    /// Returns [`Error::TaskNotLocal`] if the key belongs to another process or is not assigned yet. Also fails if the
    /// store does not belong to a windowed aggregation, or a value has a different type.
    pub fn windows<K: Datum, V: Datum>(
        &self,
        store: &str,
        key: &K,
        times_ms: RangeInclusive<i64>,
        limit: usize,
    ) -> Result<QueryPage<Windowed<K>, V>, Error> {
        let shared = self.running_app()?;
        let queryable = QueryableStore::find(&shared.topology, store)?;
        if shared.global_tables.rows(store).is_some() {
            return Err(QueryError::NotWindowed(store.to_owned()).into());
        }

        let subtopology = queryable.subtopology();
        let task_count = shared.resolved_topology.task_count(subtopology);
        let task = TaskId {
            subtopology,
            partition: partition_for_key(&encode_key(key), task_count.unsigned_abs() as usize),
        };
        let rows = local_rows(&shared, task, store).ok_or(Error::TaskNotLocal { task })?;

        let page = queryable.windows(&*rows, key, times_ms, limit)?;
        shared.stores.check_disk_error()?;

        Ok(page)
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
        let deadline = Instant::now() + self.running_app()?.options.client.api_timeout;
        loop {
            match self.get(store, key) {
                Err(Error::TaskNotLocal { .. }) if Instant::now() < deadline => {}
                outcome => return outcome,
            }

            let sender = self.remote_query_sender()?;
            let (response_tx, response_rx) = oneshot::channel();
            let query = RemoteQuery {
                store: store.to_owned(),
                key: encode_key(key),
                response_tx,
            };

            let retry_at = Instant::now() + QUERY_RETRY_INTERVAL;
            let exchange = async {
                sender.send(query).await.ok()?;
                response_rx.await.ok()
            };
            match tokio::time::timeout_at(retry_at, exchange).await {
                Ok(Some(row)) => return decode_row(store, row),
                Ok(None) | Err(_) => tokio::time::sleep_until(retry_at).await,
            }
        }
    }

    fn remote_query_sender(&self) -> Result<tokio::sync::mpsc::Sender<RemoteQuery>, Error> {
        match &self.running_app()?.remote_queries {
            Some(channel) => Ok(channel.sender.clone()),
            None => Err(Error::Invalid(
                "querying other instances requires store.queries.enable=true on all instances"
                    .into(),
            )),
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
    let rows = local_rows(shared, task, store).ok_or(Error::TaskNotLocal { task })?;

    let row = rows.get(key).map(Cow::into_owned);
    shared.stores.check_disk_error().map(|()| row)
}

fn range_of_local_tasks<K: Datum, V: Datum>(
    shared: &SharedAppState,
    store: &str,
    queryable: QueryableStore<'_>,
    keys: impl RangeBounds<K>,
    limit: usize,
) -> Result<QueryPage<K, V>, QueryError> {
    let subtopology = queryable.subtopology();

    let mut local = Vec::new();
    let mut missing_partitions = Vec::new();
    for partition in 0..shared.resolved_topology.task_count(subtopology) {
        let task = TaskId {
            subtopology,
            partition,
        };
        match local_rows(shared, task, store) {
            Some(rows) => local.push(rows),
            None => missing_partitions.push(partition),
        }
    }

    let partitions = local.iter().map(|rows| -> &dyn StateStore { &**rows });
    let mut page = queryable.range(partitions, keys, limit)?;
    page.missing_partitions = missing_partitions;

    Ok(page)
}

/// Returns the committed rows of a task's store, or `None` unless the task is running in this process.
fn local_rows(shared: &SharedAppState, task: TaskId, store: &str) -> Option<Box<dyn StateStore>> {
    // With the lock held, the task cannot be closed and reopened with a store that is still being restored.
    let running_tasks = shared.running_tasks.lock();
    if !running_tasks.contains(&task) {
        return None;
    }

    shared.stores.committed_rows(task, store)
}
