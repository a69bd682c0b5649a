//! The threads that run persistent queries and table copies. Many jobs share a thread, so an idle query costs none.
//!
//! Each user has separate threads, so that a costly query delays only the queries of its author. One more thread is
//! reserved for the engine's own jobs, because every statement waits for them.

use crate::user_clients::UserClients;
use fair_share::Account;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::runtime::Builder;
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinSet, LocalSet};

/// The Kafka client ID of the pool's clients.
pub(crate) const CLIENT_ID: &str = "thalweg-sql";
/// Maximum number of jobs that can be queued for a worker thread.
const MAX_QUEUED_JOBS: usize = 1_000;
/// Maximum number of threads. Beyond it, the jobs of further users run on the threads of anonymous clients.
const MAX_THREADS: usize = 256;
/// Maximum time for jobs to finish at shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

type Job = Box<dyn FnOnce(Rc<UserClients>) -> Pin<Box<dyn Future<Output = ()>>> + Send>;

/// Spawns jobs on the thread pool.
#[derive(Clone)]
pub(crate) struct JobSpawner(Arc<Pool>);

struct Pool {
    threads_per_user: usize,
    engine_queue: WorkerQueue,
    workers: Mutex<Workers>,
}

/// The threads that have been started. A thread runs until the pool stops.
struct Workers {
    /// The template for the clients of each thread.
    clients: UserClients,
    stop_tx: watch::Sender<bool>,
    threads: Vec<JoinHandle<()>>,
    /// Always has a thread for [`Account::Anonymous`].
    queues_by_account: BTreeMap<Account, Vec<WorkerQueue>>,
}

#[derive(Clone)]
struct WorkerQueue {
    jobs: mpsc::Sender<Job>,
    /// Number of unfinished jobs on this thread.
    count: Arc<AtomicUsize>,
}

impl JobSpawner {
    /// Runs a future on the least loaded thread of `account`, passing it that thread's clients.
    pub(crate) async fn spawn<F: Future<Output = ()> + 'static>(
        &self,
        account: &Account,
        job: impl FnOnce(Rc<UserClients>) -> F + Send + 'static,
    ) {
        let queue = self
            .0
            .workers
            .lock()
            .queue_for(account, self.0.threads_per_user);

        // Sending fails only during shutdown, when it is fine to drop the job.
        let _ = queue.jobs.send(queue.counted(job)).await;
    }

    /// Spawns one of the engine's own jobs on the reserved thread, without waiting for space in its queue.
    pub(crate) fn try_spawn<F: Future<Output = ()> + 'static>(
        &self,
        job: impl FnOnce(Rc<UserClients>) -> F + Send + 'static,
    ) {
        let queue = &self.0.engine_queue;

        if queue.jobs.try_send(queue.counted(job)).is_err() {
            tracing::error!("failed to submit an initial job: the query thread's queue is full");
        }
    }
}

impl WorkerQueue {
    fn job_count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// Counts `job` as a job of this thread until it finishes or is dropped.
    fn counted<F: Future<Output = ()> + 'static>(
        &self,
        job: impl FnOnce(Rc<UserClients>) -> F + Send + 'static,
    ) -> Job {
        self.count.fetch_add(1, Ordering::Relaxed);
        let done = JobCountGuard(Arc::clone(&self.count));

        Box::new(move |clients| {
            Box::pin(async move {
                job(clients).await;
                drop(done);
            })
        })
    }
}

impl Workers {
    /// Returns the least loaded thread of `account`, after starting another one if all are in use.
    fn queue_for(&mut self, account: &Account, threads_per_user: usize) -> WorkerQueue {
        let own = self
            .queues_by_account
            .get(account)
            .map_or(&[][..], Vec::as_slice);

        let wants_thread =
            own.len() < threads_per_user && own.iter().all(|queue| queue.job_count() > 0);
        let may_start = self.threads.len() < MAX_THREADS && !*self.stop_tx.borrow();
        if wants_thread
            && may_start
            && let Err(error) = self.add_thread(account.clone())
        {
            tracing::warn!(%error, "failed to start a query thread; sharing an existing one");
        }

        let own = self.queues_by_account.get(account);
        let queues = own.unwrap_or(&self.queues_by_account[&Account::Anonymous]);
        let least_loaded = queues.iter().min_by_key(|queue| queue.job_count());
        least_loaded.expect("a listed account has a thread").clone()
    }

    fn add_thread(&mut self, account: Account) -> io::Result<()> {
        let queue = self.start_thread()?;

        self.queues_by_account
            .entry(account)
            .or_default()
            .push(queue);
        Ok(())
    }

    /// Spawns a worker thread, waits until its runtime has been built, and returns its queue.
    fn start_thread(&mut self) -> io::Result<WorkerQueue> {
        let (jobs, waiting) = mpsc::channel(MAX_QUEUED_JOBS);
        let clients = self.clients.for_another_runtime(CLIENT_ID);
        let stopped = self.stop_tx.subscribe();

        // The thread builds its own runtime, because the caller may be asynchronous, and then must not drop one.
        let (started_tx, started_rx) = std::sync::mpsc::sync_channel(1);
        let work = move || match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => {
                drop(started_tx.send(Ok(())));
                LocalSet::new().block_on(&runtime, run_worker(clients, waiting, stopped));
            }
            Err(error) => drop(started_tx.send(Err(error))),
        };
        let thread = std::thread::Builder::new()
            .name("queries".to_owned())
            .spawn(work)?;
        started_rx.recv().map_err(io::Error::other)??;

        self.threads.push(thread);
        Ok(WorkerQueue {
            jobs,
            count: Arc::default(),
        })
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
pub(crate) struct QueryThreadPool(Arc<Pool>);

impl QueryThreadPool {
    pub(crate) fn start(
        threads_per_user: usize,
        clients: &UserClients,
    ) -> io::Result<QueryThreadPool> {
        let mut workers = Workers {
            clients: clients.for_another_runtime(CLIENT_ID),
            stop_tx: watch::Sender::new(false),
            threads: Vec::new(),
            queues_by_account: BTreeMap::new(),
        };
        let engine_queue = workers.start_thread()?;
        workers.add_thread(Account::Anonymous)?;

        let pool = Pool {
            threads_per_user,
            engine_queue,
            workers: Mutex::new(workers),
        };
        Ok(QueryThreadPool(Arc::new(pool)))
    }

    pub(crate) fn spawner(&self) -> JobSpawner {
        JobSpawner(Arc::clone(&self.0))
    }

    /// Returns a receiver that becomes true when the threads must stop.
    pub(crate) fn stop_signal(&self) -> watch::Receiver<bool> {
        self.0.workers.lock().stop_tx.subscribe()
    }
}

impl Drop for QueryThreadPool {
    fn drop(&mut self) {
        let threads = {
            let mut workers = self.0.workers.lock();
            workers.stop_tx.send_replace(true);
            std::mem::take(&mut workers.threads)
        };

        for thread in threads {
            if thread.join().is_err() {
                tracing::error!("a query thread panicked");
            }
        }
    }
}

/// Runs `jobs` concurrently until `stop` is set or the queue is closed. Then waits up to [`SHUTDOWN_TIMEOUT`] for the
/// running ones to end.
async fn run_worker(
    clients: UserClients,
    mut jobs: mpsc::Receiver<Job>,
    mut stop: watch::Receiver<bool>,
) {
    let clients = Rc::new(clients);
    let mut running = JoinSet::new();
    loop {
        tokio::select! {
            job = jobs.recv() => match job {
                Some(job) => drop(running.spawn_local(job(Rc::clone(&clients)))),
                None => break,
            },
            Some(ended) = running.join_next() => log_job_failure(ended),
            _ = stop.wait_for(|stop| *stop) => break,
        }
    }

    let all_finished = async {
        while let Some(ended) = running.join_next().await {
            log_job_failure(ended);
        }
    };
    if tokio::time::timeout(SHUTDOWN_TIMEOUT, all_finished)
        .await
        .is_err()
    {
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

#[cfg(test)]
mod tests {
    use super::{Account, CLIENT_ID, QueryThreadPool, UserClients};
    use crate::user_clients::BrokerIdentity;
    use schema_registry::ClusterConnectionConfig;
    use tokio::sync::oneshot;

    #[tokio::test]
    async fn job_that_blocks_its_thread_does_not_delay_another_user() {
        let cluster = ClusterConnectionConfig {
            bootstrap: String::new(),
            security: None,
        };
        let clients = UserClients::new(cluster, BrokerIdentity::User, CLIENT_ID);
        let pool = QueryThreadPool::start(1, &clients).unwrap();

        let (release_tx, release_rx) = std::sync::mpsc::sync_channel(1);
        let (done_tx, done_rx) = oneshot::channel();
        let block = move |_| async move { done_tx.send(release_rx.recv()).unwrap() };
        let release = move |_| async move { release_tx.send(()).unwrap() };

        pool.spawner()
            .spawn(&Account::of_principal("alice"), block)
            .await;
        pool.spawner()
            .spawn(&Account::of_principal("bob"), release)
            .await;

        assert_eq!(done_rx.await, Ok(Ok(())));
    }
}
