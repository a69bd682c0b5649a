//! Runs a listener on a dedicated thread, either embedded in a node or standalone.

use crate::listener::Listener;
use std::net::SocketAddr;
use std::thread::JoinHandle;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{LocalSet, spawn_local};

/// The stack size of a service's thread. It matches that of a main thread, because that is the stack size with which
/// the maximum nesting depth of SQL statements has been tested.
const THREAD_STACK_BYTES: usize = 8 << 20;

/// A running service. It stops when dropped.
pub struct RunningService {
    name: &'static str,
    address: SocketAddr,
    url: String,
    /// Sends probes, which the service's thread drops. Closing the channel stops the service.
    probes: Option<mpsc::Sender<oneshot::Sender<()>>>,
    thread: Option<JoinHandle<()>>,
}

impl RunningService {
    /// Runs `serve` on a new thread called `name`. Its tasks need not be `Send`.
    ///
    /// # Errors
    ///
    /// Fails if the thread cannot be spawned.
    pub fn start<F: Future<Output = std::io::Error> + 'static>(
        name: &'static str,
        listener: Listener,
        serve: impl FnOnce(Listener) -> F + Send + 'static,
    ) -> std::io::Result<RunningService> {
        let address = listener.address();
        let url = listener.to_string();

        let (probes, mut received_probes) = mpsc::channel(1);
        let run = move || {
            run_to_completion(name, async move {
                // Dropping a probe answers it. The channel closes when the `RunningService` is dropped.
                let stopped = async { while received_probes.recv().await.is_some() {} };

                tokio::select! {
                    () = stopped => {}
                    error = serve(listener) => tracing::error!(%error, "the {name} stopped"),
                }
            });
        };
        let thread = std::thread::Builder::new()
            .name(name.to_owned())
            .stack_size(THREAD_STACK_BYTES)
            .spawn(run)?;

        Ok(RunningService {
            name,
            address,
            url,
            probes: Some(probes),
            thread: Some(thread),
        })
    }

    /// Returns whether the service's thread has ended, which means that it has failed.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.thread.as_ref().is_none_or(JoinHandle::is_finished)
    }

    /// Waits until the service's thread has run its event loop, or has ended. Never completes while it is blocked.
    pub async fn probe(&self) {
        let probes = self.probes.as_ref().expect("only `drop` takes the sender");
        let (probe, dropped) = oneshot::channel();

        if probes.send(probe).await.is_ok() {
            dropped.await.expect_err("a probe is only ever dropped");
        }
    }

    /// Returns the bound address.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the base URL, such as `https://127.0.0.1:8081`.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }
}

impl Drop for RunningService {
    fn drop(&mut self) {
        drop(self.probes.take());

        let Some(thread) = self.thread.take() else {
            return;
        };
        if thread.join().is_err() {
            tracing::error!("the {} panicked", self.name);
        }
    }
}

/// Runs a service on a new runtime on the calling thread, and logs a failure.
fn run_to_completion(name: &str, service: impl Future<Output = ()> + 'static) {
    let runtime = match tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
    {
        Ok(runtime) => runtime,
        Err(error) => {
            tracing::error!(%error, "the {name} failed to start");
            return;
        }
    };

    // Run the server in a separate task. If it were passed to `block_on` directly, it would be polled whenever any
    // other task wakes up.
    let result = LocalSet::new().block_on(&runtime, async { spawn_local(service).await });
    if let Err(error) = result {
        tracing::error!(%error, "the {name} failed");
    }
}
