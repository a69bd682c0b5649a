//! A few threads for all queries: one that rests costs no thread.

use client::Client;
use network::ChannelOptions;
use schema_registry::Cluster;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinSet, LocalSet};

/// Work that waits for its thread to be connected.
const WAITING_MAX: usize = 1_000;
const IDLE_MAX: Duration = Duration::from_secs(10);
/// So long may work take to come to an end when the program stops.
const ENDING_MAX: Duration = Duration::from_secs(5);

type Job = Box<dyn FnOnce(Client) -> Pin<Box<dyn Future<Output = ()>>> + Send>;

/// Gives work to the threads.
#[derive(Clone)]
pub(crate) struct Spawner(Arc<Vec<Queue>>);

struct Queue {
    jobs: mpsc::Sender<Job>,
    /// How much it has to do.
    count: Arc<AtomicUsize>,
}

impl Spawner {
    /// Runs a future on the thread with the least to do. Its client belongs to that thread.
    pub(crate) async fn spawn<F: Future<Output = ()> + 'static>(&self, job: impl FnOnce(Client) -> F + Send + 'static) {
        let (jobs, job) = self.queue(job);
        // When the threads are ending, new work means nothing.
        let _ = jobs.send(job).await;
    }

    /// The same for the first work of new threads, which have room.
    pub(crate) fn try_spawn<F: Future<Output = ()> + 'static>(&self, job: impl FnOnce(Client) -> F + Send + 'static) {
        let (jobs, job) = self.queue(job);
        if jobs.try_send(job).is_err() {
            tracing::error!("failed to submit an initial job: the query thread's queue is full");
        }
    }

    fn queue<F: Future<Output = ()> + 'static>(
        &self,
        job: impl FnOnce(Client) -> F + Send + 'static,
    ) -> (&mpsc::Sender<Job>, Job) {
        let least = self.0.iter().min_by_key(|queue| queue.count.load(Ordering::Relaxed));
        let Queue { jobs, count } = least.expect("there is at least one thread");
        count.fetch_add(1, Ordering::Relaxed);
        let done = Done(Arc::clone(count));
        let job = move |client: Client| -> Pin<Box<dyn Future<Output = ()>>> {
            Box::pin(async move {
                job(client).await;
                drop(done);
            })
        };
        (jobs, Box::new(job))
    }
}

/// Counts a job as done, also when it is given up.
struct Done(Arc<AtomicUsize>);

impl Drop for Done {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The threads. They end with it.
pub(crate) struct Threads {
    spawner: Spawner,
    stop: watch::Sender<bool>,
    threads: Vec<JoinHandle<()>>,
}

impl Threads {
    pub(crate) fn start(count: usize, cluster: &Cluster) -> std::io::Result<Threads> {
        let stop = watch::Sender::new(false);
        let (mut queues, mut threads) = (Vec::new(), Vec::new());
        for _ in 0..count.max(1) {
            let (jobs, waiting) = mpsc::channel(WAITING_MAX);
            queues.push(Queue { jobs, count: Arc::default() });
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let (cluster, stopped) = (cluster.clone(), stop.subscribe());
            let work = move || LocalSet::new().block_on(&runtime, run(cluster, waiting, stopped));
            threads.push(std::thread::Builder::new().name("queries".to_owned()).spawn(work)?);
        }
        Ok(Threads { spawner: Spawner(Arc::new(queues)), stop, threads })
    }

    pub(crate) fn spawner(&self) -> Spawner {
        self.spawner.clone()
    }

    /// Becomes true when the threads are to end.
    pub(crate) fn stopped(&self) -> watch::Receiver<bool> {
        self.stop.subscribe()
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.stop.send_replace(true);
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                tracing::error!("a query thread panicked");
            }
        }
    }
}

/// Connections to brokers are closed when the queries that use them rest.
fn channel() -> ChannelOptions {
    ChannelOptions { client_id: "thalweg-sql".to_owned(), idle_max: Some(IDLE_MAX), ..ChannelOptions::default() }
}

async fn run(cluster: Cluster, mut jobs: mpsc::Receiver<Job>, mut stop: watch::Receiver<bool>) {
    let client = tokio::select! {
        client = schema_registry::connect_with(cluster, channel()) => client,
        _ = stop.wait_for(|stop| *stop) => return,
    };
    let mut working = JoinSet::new();
    loop {
        tokio::select! {
            job = jobs.recv() => match job {
                Some(job) => drop(working.spawn_local(job(client.clone()))),
                None => break,
            },
            Some(ended) = working.join_next() => report(ended),
            _ = stop.wait_for(|stop| *stop) => break,
        }
    }
    let rest = async {
        while let Some(ended) = working.join_next().await {
            report(ended);
        }
    };
    if tokio::time::timeout(ENDING_MAX, rest).await.is_err() {
        tracing::warn!("timed out stopping queries; other instances resume from the last commit");
    }
}

fn report(ended: Result<(), tokio::task::JoinError>) {
    if let Err(error) = ended {
        tracing::error!(%error, "a query broke an invariant");
    }
}
