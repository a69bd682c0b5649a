//! A small thread pool shared by all queries, so that an idle query does not occupy a thread.
//!
//! The first thread is reserved for the engine's own jobs, because every statement waits for them.

use crate::user_clients::UserClients;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinSet, LocalSet};

/// The Kafka client ID of the pool's clients.
pub(crate) const CLIENT_ID: &str = "thalweg-sql";
/// Maximum number of jobs that can be queued for a worker thread.
const MAX_QUEUED_JOBS: usize = 1_000;
/// Maximum time for jobs to finish at shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

type Job = Box<dyn FnOnce(Rc<UserClients>) -> Pin<Box<dyn Future<Output = ()>>> + Send>;

/// Spawns jobs on the thread pool.
#[derive(Clone)]
pub(crate) struct JobSpawner(Arc<Vec<WorkerQueue>>);

struct WorkerQueue {
    jobs: mpsc::Sender<Job>,
    /// Number of unfinished jobs on this thread.
    count: Arc<AtomicUsize>,
}

impl JobSpawner {
    /// Runs a future on the least loaded thread, passing it that thread's clients.
    pub(crate) async fn spawn<F: Future<Output = ()> + 'static>(
        &self,
        job: impl FnOnce(Rc<UserClients>) -> F + Send + 'static,
    ) {
        let (jobs, job) = Self::prepare_job(&self.0[1..], job);
        // Sending fails only during shutdown, when it is fine to drop the job.
        let _ = jobs.send(job).await;
    }

    /// Spawns one of the engine's own jobs on the reserved thread, without waiting for space in its queue.
    pub(crate) fn try_spawn<F: Future<Output = ()> + 'static>(
        &self,
        job: impl FnOnce(Rc<UserClients>) -> F + Send + 'static,
    ) {
        let (jobs, job) = Self::prepare_job(&self.0[..1], job);
        if jobs.try_send(job).is_err() {
            tracing::error!("failed to submit an initial job: the query thread's queue is full");
        }
    }

    fn prepare_job<F: Future<Output = ()> + 'static>(
        queues: &[WorkerQueue],
        job: impl FnOnce(Rc<UserClients>) -> F + Send + 'static,
    ) -> (&mpsc::Sender<Job>, Job) {
        let least = queues
            .iter()
            .min_by_key(|queue| queue.count.load(Ordering::Relaxed));
        let WorkerQueue { jobs, count } = least.expect("there is at least one thread");
        count.fetch_add(1, Ordering::Relaxed);
        let done = JobCountGuard(Arc::clone(count));
        let job = move |clients: Rc<UserClients>| -> Pin<Box<dyn Future<Output = ()>>> {
            Box::pin(async move {
                job(clients).await;
                drop(done);
            })
        };
        (jobs, Box::new(job))
    }
}

/// Guard that decrements the job count when a job finishes or is canceled.
struct JobCountGuard(Arc<AtomicUsize>);

impl Drop for JobCountGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The thread pool. Dropping it stops and joins the threads.
pub(crate) struct QueryThreadPool {
    spawner: JobSpawner,
    stop_tx: watch::Sender<bool>,
    threads: Vec<JoinHandle<()>>,
}

impl QueryThreadPool {
    pub(crate) fn start(count: usize, clients: &UserClients) -> std::io::Result<QueryThreadPool> {
        let stop_tx = watch::Sender::new(false);
        let (mut queues, mut threads) = (Vec::new(), Vec::new());
        for _ in 0..=count.max(1) {
            let (jobs, waiting) = mpsc::channel(MAX_QUEUED_JOBS);
            queues.push(WorkerQueue {
                jobs,
                count: Arc::default(),
            });
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?;
            let clients = clients.for_another_runtime(CLIENT_ID);
            let stopped = stop_tx.subscribe();
            let work =
                move || LocalSet::new().block_on(&runtime, run_worker(clients, waiting, stopped));
            threads.push(
                std::thread::Builder::new()
                    .name("queries".to_owned())
                    .spawn(work)?,
            );
        }
        Ok(QueryThreadPool {
            spawner: JobSpawner(Arc::new(queues)),
            stop_tx,
            threads,
        })
    }

    pub(crate) fn spawner(&self) -> JobSpawner {
        self.spawner.clone()
    }

    /// Returns a receiver that becomes true when the threads must stop.
    pub(crate) fn stop_signal(&self) -> watch::Receiver<bool> {
        self.stop_tx.subscribe()
    }
}

impl Drop for QueryThreadPool {
    fn drop(&mut self) {
        self.stop_tx.send_replace(true);
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                tracing::error!("a query thread panicked");
            }
        }
    }
}

async fn run_worker(
    clients: UserClients,
    mut jobs: mpsc::Receiver<Job>,
    mut stop: watch::Receiver<bool>,
) {
    let clients = Rc::new(clients);
    let mut working = JoinSet::new();
    loop {
        tokio::select! {
            job = jobs.recv() => match job {
                Some(job) => drop(working.spawn_local(job(Rc::clone(&clients)))),
                None => break,
            },
            Some(ended) = working.join_next() => log_job_failure(ended),
            _ = stop.wait_for(|stop| *stop) => break,
        }
    }
    let rest = async {
        while let Some(ended) = working.join_next().await {
            log_job_failure(ended);
        }
    };
    if tokio::time::timeout(SHUTDOWN_TIMEOUT, rest).await.is_err() {
        tracing::warn!(
            "timed out waiting for queries to stop; other instances will resume them from their last commit"
        );
    }
}

fn log_job_failure(ended: Result<(), tokio::task::JoinError>) {
    if let Err(error) = ended {
        tracing::error!(%error, "a query task panicked");
    }
}
