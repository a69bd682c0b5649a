//! A local cache of a cluster's schemas, for callers that cannot wait, such as a broker that validates each record. A
//! dedicated thread, started on first use, keeps it up to date.

use crate::cluster::{ClusterConnectionConfig, connect};
use crate::topic::REQUEST_TIMEOUT;
use crate::topic::SchemasTopic;
use crate::topic::writer::open_topic;
use schema_formats::registry::{RegistryError, RegistryState};
use schema_formats::{SchemaIdValidator, schema_id_validator};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use tokio::sync::{mpsc, oneshot};
use tokio::task::LocalSet;

/// Maximum number of requests waiting for the cache to catch up.
const MAX_PENDING_REQUESTS: usize = 1_000;

type CatchUpSender = oneshot::Sender<Result<(), RegistryError>>;

/// The reason that the schema cache cannot catch up with the `_schemas` topic.
#[derive(Debug, thiserror::Error)]
pub enum CatchUpError {
    /// The queue of requests is full.
    #[error("too many pending schema reads")]
    TooManyRequests,
    /// The cache's thread has exited, or could not be started.
    #[error("the schema reader is not running")]
    NotRunning,
    /// The cache's thread did not respond in time.
    #[error("timed out reading schemas")]
    TimedOut,
    /// The topic cannot be read.
    #[error("{}", .0.message)]
    Read(RegistryError),
}

/// The schema cache.
pub struct SchemaCache {
    cluster: ClusterConnectionConfig,
    worker: OnceLock<CacheWorker>,
}

struct CacheWorker {
    state: Arc<Mutex<RegistryState>>,
    /// Queue of requests asking the cache thread to catch up with the `_schemas` topic. Dropping this sender stops the
    /// thread.
    requests: mpsc::Sender<CatchUpSender>,
}

impl CacheWorker {
    fn start(cluster: ClusterConnectionConfig) -> CacheWorker {
        let (requests, request_rx) = mpsc::channel(MAX_PENDING_REQUESTS);
        let state = Arc::<Mutex<RegistryState>>::default();

        let copy = Arc::clone(&state);
        let started = std::thread::Builder::new()
            .name("schemas".to_owned())
            .spawn(|| run_cache_thread(cluster, copy, request_rx));
        if let Err(error) = started {
            // Only log the failure. Without the thread, every later request to this cache returns an error.
            tracing::error!(%error, "failed to spawn the schema reader thread");
        }

        CacheWorker { state, requests }
    }
}

impl SchemaCache {
    /// Creates the cache. It does not connect until first use.
    #[must_use]
    pub fn new(cluster: ClusterConnectionConfig) -> SchemaCache {
        SchemaCache {
            cluster,
            worker: OnceLock::new(),
        }
    }

    fn worker(&self) -> &CacheWorker {
        self.worker
            .get_or_init(|| CacheWorker::start(self.cluster.clone()))
    }

    /// Returns the schemas that the cache has read so far.
    fn state(&self) -> RegistryState {
        self.worker()
            .state
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    /// Returns a validator for a topic whose keys, values or both must reference a schema.
    pub fn schema_id_validator(&self, topic: &str, parts: (bool, bool)) -> SchemaIdValidator {
        schema_id_validator(self.state(), topic, parts)
    }

    /// Returns the current schemas, blocking the calling thread until the cache has caught up.
    ///
    /// # Errors
    /// Returns an error if the schemas cannot be read.
    pub fn read_latest_blocking(&self) -> Result<RegistryState, CatchUpError> {
        let (reply, reply_rx) = oneshot::channel();
        if self.worker().requests.try_send(reply).is_err() {
            return Err(CatchUpError::TooManyRequests);
        }

        // Wait on another thread, because the caller may be in an async runtime, which forbids blocking.
        let waited = std::thread::scope(|scope| scope.spawn(|| reply_rx.blocking_recv()).join());
        match waited {
            Ok(Ok(Ok(()))) => Ok(self.state()),
            Ok(Ok(Err(error))) => Err(CatchUpError::Read(error)),
            Ok(Err(_)) | Err(_) => Err(CatchUpError::NotRunning),
        }
    }

    /// Waits until the cache has every schema that was registered before this call.
    pub fn catch_up(&self) -> impl Future<Output = Result<(), CatchUpError>> + 'static {
        let requests = self.worker().requests.clone();
        async move {
            let (reply, reply_rx) = oneshot::channel();
            let round_trip = async {
                // Ignore a send error. If the cache thread has exited, `reply` is dropped and awaiting the reply
                // returns an error.
                drop(requests.send(reply).await);
                reply_rx.await
            };

            match tokio::time::timeout(REQUEST_TIMEOUT, round_trip).await {
                Ok(Ok(read)) => read.map_err(CatchUpError::Read),
                Ok(Err(_)) => Err(CatchUpError::NotRunning),
                Err(_) => Err(CatchUpError::TimedOut),
            }
        }
    }
}

fn run_cache_thread(
    cluster: ClusterConnectionConfig,
    copy: Arc<Mutex<RegistryState>>,
    request_rx: mpsc::Receiver<CatchUpSender>,
) {
    match tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
    {
        Ok(runtime) => {
            LocalSet::new().block_on(&runtime, follow_schemas_topic(cluster, copy, request_rx))
        }
        Err(error) => tracing::error!(%error, "failed to start the schema reader's runtime"),
    }
}

/// Keeps `copy` equal to the topic's schemas, and responds to requests to catch up, until their sender is dropped.
async fn follow_schemas_topic(
    cluster: ClusterConnectionConfig,
    copy: Arc<Mutex<RegistryState>>,
    mut request_rx: mpsc::Receiver<CatchUpSender>,
) {
    let topic = open_topic(connect(cluster, "thalweg-schemas").await);
    let publish = || *copy.lock().unwrap_or_else(PoisonError::into_inner) = topic.state();

    let mut positions = topic.watch_position();
    loop {
        tokio::select! {
            request = request_rx.recv() => {
                let Some(first) = request else { return };

                // One read serves all requests that were queued before it began.
                let mut waiting = vec![first];
                while let Ok(next) = request_rx.try_recv() {
                    waiting.push(next);
                }

                let result = read_to_end(&topic).await;
                publish();

                // Ignore send errors, because some callers may have timed out and stopped waiting.
                for reply in waiting {
                    drop(reply.send(result.clone()));
                }
            }
            moved = positions.changed() => match moved {
                Ok(()) => publish(),
                Err(_) => return,
            }
        }
    }
}

async fn read_to_end(topic: &SchemasTopic) -> Result<(), RegistryError> {
    topic.wait_until_loaded().await?;
    topic.catch_up().await
}
