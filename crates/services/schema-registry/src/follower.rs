//! A local cache of a cluster's schemas, for callers that cannot wait, such as a broker that validates each record. A
//! dedicated thread, started on first use, keeps it up to date.

use crate::topic::Topic;
use crate::topic::writer::PATIENCE;
use crate::{Cluster, connect};
use schema_formats::registry::{Refusal, State};
use schema_formats::{Judge, judge};
use std::rc::Rc;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use tokio::sync::{mpsc, oneshot};
use tokio::task::LocalSet;

/// Maximum number of requests waiting for the cache to catch up.
const ASKING_MAX: usize = 1_000;

type Reply = oneshot::Sender<Result<(), Refusal>>;

/// The schema cache.
pub struct Follower {
    cluster: Cluster,
    running: OnceLock<Running>,
}

struct Running {
    state: Arc<Mutex<State>>,
    /// The request queue. Dropping it stops the thread.
    asks: mpsc::Sender<Reply>,
}

impl Follower {
    /// Creates the cache. It does not connect until first use.
    #[must_use]
    pub fn new(cluster: Cluster) -> Follower {
        Follower { cluster, running: OnceLock::new() }
    }

    fn running(&self) -> &Running {
        self.running.get_or_init(|| {
            let (asks, asked) = mpsc::channel(ASKING_MAX);
            let (state, cluster) = (Arc::<Mutex<State>>::default(), self.cluster.clone());
            let copy = Arc::clone(&state);
            let started = std::thread::Builder::new().name("schemas".to_owned()).spawn(|| run(cluster, copy, asked));
            if let Err(error) = started {
                // Every request will then fail with an error.
                tracing::error!(%error, "failed to spawn the schema reader thread");
            }
            Running { state, asks }
        })
    }

    /// Returns a validator for a topic whose keys, values or both must reference a schema.
    pub fn judge(&self, topic: &str, parts: (bool, bool)) -> Judge {
        let state = self.running().state.lock().unwrap_or_else(PoisonError::into_inner).clone();
        judge(state, topic, parts)
    }

    /// Returns the current schemas, blocking the calling thread until the cache has caught up.
    ///
    /// # Errors
    /// Returns an error if the schemas cannot be read.
    pub fn read(&self) -> Result<State, String> {
        let (asks, (reply, answer)) = (&self.running().asks, oneshot::channel());
        asks.try_send(reply).map_err(|_| "too many pending schema reads".to_owned())?;
        // Wait on another thread, because the caller may be in an async runtime, which forbids blocking.
        let waited = std::thread::scope(|scope| scope.spawn(|| answer.blocking_recv()).join());
        match waited {
            Ok(Ok(read)) => read.map_err(|refusal| refusal.message)?,
            _ => return Err("the schema reader is not running".to_owned()),
        }
        Ok(self.running().state.lock().unwrap_or_else(PoisonError::into_inner).clone())
    }

    /// Waits until the cache has every schema that was registered before this call.
    pub fn catch_up(&self) -> impl Future<Output = Result<(), String>> + 'static {
        let asks = self.running().asks.clone();
        async move {
            let (reply, answer) = oneshot::channel();
            let asked = async {
                // If the thread has exited, the request is dropped and the receiver reports it.
                drop(asks.send(reply).await);
                answer.await
            };
            match tokio::time::timeout(PATIENCE, asked).await {
                Ok(Ok(read)) => read.map_err(|refusal| refusal.message),
                Ok(Err(_)) => Err("the schema reader is not running".to_owned()),
                Err(_) => Err("timed out reading schemas".to_owned()),
            }
        }
    }
}

fn run(cluster: Cluster, copy: Arc<Mutex<State>>, asked: mpsc::Receiver<Reply>) {
    match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => LocalSet::new().block_on(&runtime, follow(cluster, copy, asked)),
        Err(error) => tracing::error!(%error, "failed to start the schema reader's runtime"),
    }
}

async fn follow(cluster: Cluster, copy: Arc<Mutex<State>>, mut asked: mpsc::Receiver<Reply>) {
    let topic = Topic::open(connect(cluster, "thalweg-schemas").await);
    let publish = |topic: &Rc<Topic>| *copy.lock().unwrap_or_else(PoisonError::into_inner) = topic.state();
    let mut positions = topic.positions();
    loop {
        tokio::select! {
            ask = asked.recv() => {
                let Some(first) = ask else { return };
                let mut waiting = vec![first];
                waiting.extend(std::iter::from_fn(|| asked.try_recv().ok()));
                let read = async { topic.wait_until_read().await?; topic.catch_up().await }.await;
                publish(&topic);
                // Some callers may have timed out.
                waiting.into_iter().for_each(|reply| drop(reply.send(read.clone())));
            }
            moved = positions.changed() => match moved {
                Ok(()) => publish(&topic),
                Err(_) => return,
            }
        }
    }
}
