//! Threads of an application: the workers, the global table reader, and the server for queries from other instances.
//!
//! If any of them fails, all stop, since its tasks would fail elsewhere too.

use crate::error::Error;
use crate::worker::{Shared, Worker, globals, questions, stopped};
use client::Client;
use std::sync::Arc;
use std::thread::JoinHandle;
use tokio::sync::{mpsc, watch};

#[derive(Clone, Copy)]
enum ThreadRole {
    Worker(usize),
    /// Global tables and remote queries, which are mostly idle.
    Background,
}

/// Runs each part on its own thread and runtime, so that a long computation blocks nothing else.
pub(crate) async fn on_own_threads(shared: Arc<Shared>, stopping: watch::Sender<bool>) -> Result<(), Error> {
    let workers = (0..shared.options.threads.max(1)).map(ThreadRole::Worker);
    let parts: Vec<ThreadRole> = workers.chain(has_background(&shared).then_some(ThreadRole::Background)).collect();
    let (ended, mut ends) = mpsc::channel(parts.len());
    let start = |part| start_thread(part, shared.clone(), stopping.subscribe(), ended.clone());
    let threads: Vec<JoinHandle<()>> = parts.into_iter().map(start).collect::<Result<_, _>>()?;
    drop(ended);
    let mut outcome = Ok(());
    while let Some(end) = ends.recv().await {
        outcome = outcome.and(end);
        stopping.send_replace(true);
    }
    let has_panicked = threads.into_iter().any(|thread| thread.join().is_err());
    outcome.and(if has_panicked { Err(Error::State("a thread panicked".to_owned())) } else { Ok(()) })
}

/// Runs one worker and the background work on the calling thread.
pub(crate) async fn on_this_thread(
    shared: Arc<Shared>,
    client: Client,
    stopping: watch::Sender<bool>,
) -> Result<(), Error> {
    let work = async {
        let end = work(&shared, 0, client.clone(), stopping.subscribe()).await;
        stopping.send_replace(true);
        end
    };
    let follow = async {
        if !has_background(&shared) {
            return Ok(());
        }
        let end = Box::pin(background(&shared, client.clone(), stopping.subscribe())).await;
        stopping.send_replace(true);
        end
    };
    let (worked, followed) = tokio::join!(biased; work, follow);
    worked.and(followed)
}

fn start_thread(
    part: ThreadRole,
    shared: Arc<Shared>,
    stop: watch::Receiver<bool>,
    ended: mpsc::Sender<Result<(), Error>>,
) -> Result<JoinHandle<()>, Error> {
    let failed = |error: std::io::Error| Error::State(format!("cannot start a thread: {error}"));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(failed)?;
    let name = match part {
        ThreadRole::Worker(number) => format!("streams-{number}"),
        ThreadRole::Background => "streams-global".to_owned(),
    };
    let run = move || {
        let mut report = ThreadExitGuard { ended, end: Err(Error::State("a thread panicked".to_owned())) };
        report.end = tokio::task::LocalSet::new().block_on(&runtime, async move {
            // Connections belong to the runtime of their thread.
            let client = Client::connect(&shared.options.bootstrap, shared.options.client.clone()).await?;
            match part {
                ThreadRole::Worker(number) => work(&shared, number, client, stop).await,
                ThreadRole::Background => background(&shared, client, stop).await,
            }
        });
    };
    std::thread::Builder::new().name(name).spawn(run).map_err(failed)
}

/// Reports a thread's exit, even after a panic, so that the other threads stop too.
struct ThreadExitGuard {
    ended: mpsc::Sender<Result<(), Error>>,
    end: Result<(), Error>,
}

impl Drop for ThreadExitGuard {
    fn drop(&mut self) {
        // The channel has capacity for one message per thread.
        if self.ended.try_send(self.end.clone()).is_err() {
            tracing::debug!("the application has ended before one of its threads");
        }
    }
}

async fn work(
    shared: &Arc<Shared>,
    number: usize,
    client: Client,
    mut stop: watch::Receiver<bool>,
) -> Result<(), Error> {
    let worker = tokio::select! {
        biased;
        worker = Box::pin(Worker::new(shared.clone(), number, client)) => worker?,
        () = stopped(&mut stop) => return Ok(()),
    };
    worker.run(stop).await
}

fn has_background(shared: &Shared) -> bool {
    !shared.globals.is_empty() || shared.questions.is_some()
}

async fn background(shared: &Shared, client: Client, mut stop: watch::Receiver<bool>) -> Result<(), Error> {
    let answer = async {
        match &shared.questions {
            Some(asked) => questions::serve(shared, asked, client.clone()).await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        biased;
        () = stopped(&mut stop) => Ok(()),
        never = globals::follow(shared, client.clone()), if !shared.globals.is_empty() => match never? {},
        never = answer => match never {},
    }
}
