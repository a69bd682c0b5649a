//! The threads of an application: the workers, the global table reader, and the server for queries from other
//! instances.
//!
//! If any thread fails, all threads stop, because the failed thread's tasks would also fail on another thread.

use crate::error::Error;
use crate::worker::global_table_updates::update_global_tables;
use crate::worker::shared_state::SharedAppState;
use crate::worker::stop_signal::wait_for_stop;
use crate::worker::{Worker, remote_queries};
use client::Client;
use std::sync::Arc;
use std::thread::JoinHandle;
use tokio::sync::{mpsc, watch};

#[derive(Clone, Copy)]
enum ThreadRole {
    Worker(usize),
    /// The thread that updates global tables and answers store queries from other instances. One thread does both jobs,
    /// because both are mostly idle.
    Background,
}

/// Runs each worker on its own thread and runtime, so that a long computation in one worker does not block the others.
/// Global table updates and remote queries get one more thread.
pub(crate) async fn run_on_dedicated_threads(
    shared: Arc<SharedAppState>,
    stopping: watch::Sender<bool>,
) -> Result<(), Error> {
    let mut roles: Vec<ThreadRole> = (0..shared.options.threads.max(1))
        .map(ThreadRole::Worker)
        .collect();
    if has_background_work(&shared) {
        roles.push(ThreadRole::Background);
    }

    let (exit_tx, mut exit_rx) = mpsc::channel(roles.len());
    let mut threads = Vec::new();
    for role in roles {
        let thread = start_thread(role, shared.clone(), stopping.subscribe(), exit_tx.clone())?;
        threads.push(thread);
    }
    drop(exit_tx);

    // The first exit stops the other threads, and the first error is returned.
    let mut outcome = Ok(());
    while let Some(thread_outcome) = exit_rx.recv().await {
        if thread_outcome.is_err() {
            shared.state_tracker.on_shutdown();
        }
        if outcome.is_ok() {
            outcome = thread_outcome;
        }
        stopping.send_replace(true);
    }

    let has_panicked = threads.into_iter().any(|thread| thread.join().is_err());
    if has_panicked && outcome.is_ok() {
        return Err(Error::State("a thread panicked".to_owned()));
    }
    outcome
}

/// Runs one worker on the calling thread, together with the global table updates and remote queries.
pub(crate) async fn run_on_this_thread(
    shared: Arc<SharedAppState>,
    client: Client,
    stopping: watch::Sender<bool>,
) -> Result<(), Error> {
    let worker = async {
        let outcome = run_worker(&shared, 0, client.clone(), stopping.subscribe()).await;
        stopping.send_replace(true);
        outcome
    };

    let background = async {
        if !has_background_work(&shared) {
            return Ok(());
        }
        let outcome = Box::pin(run_background(
            &shared,
            client.clone(),
            stopping.subscribe(),
        ))
        .await;
        stopping.send_replace(true);
        outcome
    };

    let (worker_outcome, background_outcome) = tokio::join!(biased; worker, background);
    worker_outcome.and(background_outcome)
}

fn start_thread(
    role: ThreadRole,
    shared: Arc<SharedAppState>,
    stop: watch::Receiver<bool>,
    exit_tx: mpsc::Sender<Result<(), Error>>,
) -> Result<JoinHandle<()>, Error> {
    let failed = |error: std::io::Error| Error::State(format!("cannot start a thread: {error}"));
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(failed)?;
    let name = match role {
        ThreadRole::Worker(number) => format!("streams-{number}"),
        ThreadRole::Background => "streams-global".to_owned(),
    };

    // The guard reports its `end` when it is dropped, so the initial error stands only if the role panics.
    let run = move || {
        let mut exit_guard = ThreadExitGuard {
            exit_tx,
            end: Err(Error::State("a thread panicked".to_owned())),
        };
        exit_guard.end =
            tokio::task::LocalSet::new().block_on(&runtime, run_role(role, shared, stop));
    };

    std::thread::Builder::new()
        .name(name)
        .spawn(run)
        .map_err(failed)
}

async fn run_role(
    role: ThreadRole,
    shared: Arc<SharedAppState>,
    stop: watch::Receiver<bool>,
) -> Result<(), Error> {
    // Create a separate client on each thread, because a connection is tied to the runtime that opened it.
    let client = Client::connect(&shared.options.bootstrap, shared.options.client.clone()).await?;

    match role {
        ThreadRole::Worker(number) => run_worker(&shared, number, client, stop).await,
        ThreadRole::Background => run_background(&shared, client, stop).await,
    }
}

/// Reports a thread's exit, even after a panic, so that the other threads stop too.
struct ThreadExitGuard {
    exit_tx: mpsc::Sender<Result<(), Error>>,
    end: Result<(), Error>,
}

impl Drop for ThreadExitGuard {
    fn drop(&mut self) {
        // The channel has capacity for one message per thread, so sending fails only if the receiver has been dropped.
        if self.exit_tx.try_send(self.end.clone()).is_err() {
            tracing::debug!(
                "cannot report a thread's exit because the application has already stopped"
            );
        }
    }
}

async fn run_worker(
    shared: &Arc<SharedAppState>,
    number: usize,
    client: Client,
    mut stop: watch::Receiver<bool>,
) -> Result<(), Error> {
    let worker = tokio::select! {
        biased;
        worker = Box::pin(Worker::new(shared.clone(), number, client)) => worker?,
        () = wait_for_stop(&mut stop) => return Ok(()),
    };
    worker.run(stop).await
}

fn has_background_work(shared: &SharedAppState) -> bool {
    !shared.global_tables.is_empty() || shared.remote_queries.is_some()
}

async fn run_background(
    shared: &SharedAppState,
    client: Client,
    mut stop: watch::Receiver<bool>,
) -> Result<(), Error> {
    let serve_queries = async {
        match &shared.remote_queries {
            Some(queries) => {
                remote_queries::serve_remote_queries(shared, queries, client.clone()).await
            }
            None => std::future::pending().await,
        }
    };

    let has_global_tables = !shared.global_tables.is_empty();
    tokio::select! {
        biased;
        () = wait_for_stop(&mut stop) => Ok(()),
        never = update_global_tables(shared, client.clone()), if has_global_tables => match never? {},
        never = serve_queries => match never {},
    }
}
