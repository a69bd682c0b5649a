//! Runs the fetchers of all leaders on a pool of threads.
//!
//! Each leader has `num.replica.fetchers` fetchers, each with its own connection. They take turns among as many threads
//! as there are fetchers per leader, or half as many as the machine has cores, whichever is more. The first thread is
//! the one that runs the [`crate::ReplicaFetcherManager`], and the others start when they get their first fetcher.

use crate::context::ReplicationContext;
use crate::disk_sync::{FetcherCommitState, FollowerSyncMode};
use crate::fetcher::Fetcher;
use crate::mailbox::{FetcherMailbox, LeaderMailboxes, PartitionChanges};
use crate::manager::MAX_FETCHERS_PER_LEADER;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::JoinHandle;
use tokio::sync::{mpsc, oneshot};
use types::NodeId;

/// A fetcher to start.
struct FetcherJob {
    leader: NodeId,
    /// The fetcher's position among those of its leader.
    index: usize,
    mailbox: Arc<FetcherMailbox>,
    /// Receives the fetcher's partitions when it stops.
    on_stop: oneshot::Sender<PartitionChanges>,
}

impl FetcherJob {
    /// Starts the fetcher as a task of the calling thread.
    fn spawn(
        self,
        deps: &Arc<ReplicationContext>,
        commit_state: &Rc<FetcherCommitState>,
        is_first_thread: bool,
    ) {
        let shared = &deps.replicas.peers;

        // The shared transport runs on the first thread's event loop, so only a fetcher there uses it.
        let fetches = if is_first_thread && self.index == 0 {
            Arc::clone(shared)
        } else {
            shared
                .new_connection_pool(self.index)
                .unwrap_or_else(|| Arc::clone(shared))
        };
        // Pools that send to the same leader need distinct indexes, and the lower ones are taken by fetches.
        let stream = shared.new_connection_pool(MAX_FETCHERS_PER_LEADER + self.index);

        let fetcher = Fetcher::new(
            Arc::clone(deps),
            self.leader,
            (fetches, stream),
            self.mailbox,
            Rc::clone(commit_state),
        );

        // The receiver is gone only if the node is stopping.
        tokio::task::spawn_local(async move { drop(self.on_stop.send(fetcher.run().await)) });
    }
}

struct Worker {
    jobs: mpsc::Sender<FetcherJob>,
    /// Stops the thread when dropped.
    stop: oneshot::Sender<()>,
    thread: JoinHandle<()>,
}

impl Worker {
    /// Starts a thread that runs fetchers, and waits until it has its event loop.
    fn start(
        number: usize,
        deps: Arc<ReplicationContext>,
        syncs: FollowerSyncMode,
    ) -> std::io::Result<Worker> {
        let (jobs, job_receiver) = mpsc::channel(1);
        let (stop, stopped) = oneshot::channel();
        let (error_sender, startup_error) = std::sync::mpsc::sync_channel(1);

        let thread_name = format!("replicas-{number}");
        let loop_name = thread_name.clone();
        let body = move || {
            let _panic_guard = deps.context.halt.panic_guard("a replication thread");
            match deps.context.new_event_loop(&loop_name) {
                Ok(runtime) => {
                    drop(error_sender);
                    let serve = serve_jobs(&deps, syncs, job_receiver, stopped);
                    tokio::task::LocalSet::new().block_on(&runtime, serve);
                }
                Err(error) => drop(error_sender.send(error)),
            }
        };
        let thread = std::thread::Builder::new().name(thread_name).spawn(body)?;

        // The thread closes the channel without a message once it has started.
        match startup_error.recv() {
            Ok(error) => Err(error),
            Err(_) => Ok(Worker { jobs, stop, thread }),
        }
    }
}

/// Starts each of `jobs` on the calling thread, until that channel is closed or `stopped` completes.
async fn serve_jobs(
    deps: &Arc<ReplicationContext>,
    syncs: FollowerSyncMode,
    mut jobs: mpsc::Receiver<FetcherJob>,
    stopped: oneshot::Receiver<()>,
) {
    let commit_state = Rc::new(FetcherCommitState::new(syncs));
    let serve = async {
        while let Some(job) = jobs.recv().await {
            job.spawn(deps, &commit_state, false);
        }
    };

    tokio::select! {
        () = serve => {}
        _ = stopped => {}
    }
}

/// The threads that run fetchers. Dropping it stops them, and waits until they have exited.
pub(crate) struct FetcherThreads {
    deps: Arc<ReplicationContext>,
    syncs: FollowerSyncMode,
    /// The number of cores; `None` if all fetchers must run on the first thread.
    cores: Option<usize>,
    first_thread_state: Rc<FetcherCommitState>,
    workers: RefCell<BTreeMap<usize, Worker>>,
    started_fetchers: Cell<usize>,
}

impl FetcherThreads {
    pub(crate) fn new(
        deps: Arc<ReplicationContext>,
        syncs: FollowerSyncMode,
        cores: Option<usize>,
    ) -> Self {
        Self {
            deps,
            syncs,
            cores,
            first_thread_state: Rc::new(FetcherCommitState::new(syncs)),
            workers: RefCell::default(),
            started_fetchers: Cell::new(0),
        }
    }

    /// Runs the fetchers of one leader, and replaces them whenever `num.replica.fetchers` changes.
    pub(crate) async fn run_fetchers(
        self: Rc<Self>,
        leader: NodeId,
        mailboxes: Arc<LeaderMailboxes>,
    ) {
        let mut configured = self.deps.replicas.fetchers_per_leader.subscribe();

        loop {
            let current = mailboxes.all();
            let fetchers = self.start_fetchers(leader, &current).await;

            let new_count = match configured.wait_for(|count| *count != current.len()).await {
                Ok(count) => *count,
                Err(_) => return,
            };

            for mailbox in &current {
                mailbox.stop();
            }

            let mut partitions = PartitionChanges::new();
            for stopped in fetchers {
                // A fetcher that returns nothing has panicked, which halts the node.
                let Ok(returned) = stopped.await else { return };
                partitions.extend(returned);
            }
            mailboxes.resize(new_count, partitions);
        }
    }

    /// Starts one fetcher for each mailbox. Returns the channels on which they hand their partitions back.
    async fn start_fetchers(
        &self,
        leader: NodeId,
        mailboxes: &[Arc<FetcherMailbox>],
    ) -> Vec<oneshot::Receiver<PartitionChanges>> {
        let mut fetchers = Vec::new();

        for (index, mailbox) in mailboxes.iter().cloned().enumerate() {
            let (on_stop, stopped) = oneshot::channel();
            let job = FetcherJob {
                leader,
                index,
                mailbox,
                on_stop,
            };
            self.start(job, mailboxes.len()).await;
            fetchers.push(stopped);
        }

        fetchers
    }

    /// Starts a fetcher on the next thread in round-robin order.
    async fn start(&self, job: FetcherJob, fetchers_per_leader: usize) {
        let threads = match self.cores {
            Some(cores) => fetchers_per_leader.max(cores / 2),
            None => 1,
        };

        let started_fetchers = self.started_fetchers.get();
        self.started_fetchers.set(started_fetchers + 1);
        let number = started_fetchers % threads;

        match self.worker_queue(number) {
            // Sending fails only if the thread has panicked, which halts the node.
            Some(jobs) => drop(jobs.send(job).await),
            None => job.spawn(&self.deps, &self.first_thread_state, true),
        }
    }

    /// Returns the queue of a thread, starting the thread if necessary. Returns `None` to use the first thread.
    fn worker_queue(&self, number: usize) -> Option<mpsc::Sender<FetcherJob>> {
        match self.workers.borrow_mut().entry(number) {
            Entry::Occupied(running) => Some(running.get().jobs.clone()),
            Entry::Vacant(_) if number == 0 => None,
            Entry::Vacant(missing) => {
                match Worker::start(number, Arc::clone(&self.deps), self.syncs) {
                    Ok(worker) => Some(missing.insert(worker).jobs.clone()),
                    Err(error) => {
                        tracing::warn!(%error, "failed to start a replication thread; continuing with fewer threads");
                        None
                    }
                }
            }
        }
    }
}

impl Drop for FetcherThreads {
    fn drop(&mut self) {
        for Worker { stop, thread, .. } in self.workers.take().into_values() {
            drop(stop);
            // A panic has already halted the node.
            drop(thread.join());
        }
    }
}
