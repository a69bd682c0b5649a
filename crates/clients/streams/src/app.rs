//! A streams application: its topology, its ID, and the setup needed before it runs.

use crate::app_state::AppState;
use crate::error::Error;
use crate::options::{GroupProtocol, StateStorage, StreamsOptions};
use crate::pattern_subscriptions::PatternResolver;
use crate::resolved_topology::ResolvedTopology;
use crate::source_topics::SourceTopicIds;
use crate::state_dir::StateDir;
use crate::stores::StoreManager;
use crate::threads::{run_on_dedicated_threads, run_on_this_thread};
use crate::topics;
use crate::worker::global_tables::GlobalTables;
use crate::worker::handle::Handle;
use crate::worker::query_channel::RemoteQueryChannel;
use crate::worker::shared_state::SharedAppState;
use client::{Admin, Client, ClusterMetadata};
use parking_lot::Mutex;
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use streams_dsl::{StreamsBuilder, Topology};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

/// Runs a topology. Processes with the same application ID share the work.
///
/// # Examples
///
/// ```no_run
/// use thalweg_streams::dsl::StreamsBuilder;
/// use thalweg_streams::{App, StreamsOptions};
///
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// fn errors_only(builder: &StreamsBuilder) {
///     builder.stream::<String, String>("logs").filter(|_, line| line.contains("ERROR")).to("errors");
/// }
///
/// let options = StreamsOptions { threads: 2, ..StreamsOptions::with_bootstrap("localhost:9092") };
/// App::new("error-filter", errors_only, options)?.run().await?;
/// # Ok(())
/// # }
/// ```
pub struct App {
    application: String,
    topology: Arc<Topology>,
    options: StreamsOptions,
    handle: Handle,
}

impl App {
    /// Creates an application with the topology that `define` describes. The application ID names its group and
    /// prefixes its internal topics.
    ///
    /// # Errors
    ///
    /// Fails if the topology or the options are invalid.
    pub fn new(
        application: &str,
        define: impl FnOnce(&StreamsBuilder),
        mut options: StreamsOptions,
    ) -> Result<App, Error> {
        options.validate()?;
        let topology = Topology::build(application, define)?;
        options.group_protocol = options.group_protocol_for(&topology)?;
        Ok(App {
            application: application.to_owned(),
            topology,
            options,
            handle: Handle::new(),
        })
    }

    /// Calls `listener` with the old and the new state whenever the state changes, like `KafkaStreams.StateListener`.
    ///
    /// The calls come in order and one at a time, from the thread that caused the change. That thread waits, so the
    /// listener must not block. It may use a [`Handle`].
    #[must_use]
    pub fn with_state_listener(
        self,
        listener: impl FnMut(AppState, AppState) + Send + 'static,
    ) -> App {
        self.handle.state_tracker.set_listener(Box::new(listener));
        self
    }

    /// Returns a handle for querying and controlling the running application.
    #[must_use]
    pub fn handle(&self) -> Handle {
        self.handle.clone()
    }

    /// Runs until the process receives SIGTERM or Ctrl-C.
    ///
    /// # Errors
    ///
    /// Returns any fatal error. Other instances with the same ID then take over the tasks.
    pub async fn run(self) -> Result<(), Error> {
        let listen = |kind| {
            signal(kind).map_err(|error| {
                Error::State(format!("failed to install signal handlers: {error}"))
            })
        };
        let mut terminate = listen(SignalKind::terminate())?;
        let mut interrupt = listen(SignalKind::interrupt())?;

        self.run_until(async move {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
        })
        .await
    }

    /// Runs until `stop` completes, and then commits the processed records.
    ///
    /// # Errors
    ///
    /// See [`App::run`].
    pub async fn run_until(self, stop: impl Future<Output = ()>) -> Result<(), Error> {
        let guard = self.handle.state_tracker.start(self.options.threads.max(1));

        let connected = Client::connect(&self.options.bootstrap, self.options.client.clone()).await;
        let outcome = match connected {
            Ok(client) => {
                self.run_with_restarts(&client, stop, run_on_dedicated_threads)
                    .await
            }
            Err(error) => Err(error.into()),
        };

        guard.finish(outcome)
    }

    /// Runs on the calling thread until `stop` completes, so that many applications can share one thread. Must be
    /// called inside a `LocalSet` on the runtime that `client` belongs to.
    ///
    /// # Errors
    ///
    /// See [`App::run`].
    pub async fn run_on_current_thread(
        mut self,
        client: Client,
        stop: impl Future<Output = ()>,
    ) -> Result<(), Error> {
        // Prefer the classic protocol when applications share a thread. Its members heartbeat infrequently, so even a
        // thousand of them cost very little.
        if self.options.group_protocol == GroupProtocol::Auto {
            self.options.group_protocol = GroupProtocol::Classic;
        }

        let guard = self.handle.state_tracker.start(1);
        let run =
            async |shared, stopping| run_on_this_thread(shared, client.clone(), stopping).await;
        let outcome = self.run_with_restarts(&client, stop, run).await;

        guard.finish(outcome)
    }

    /// Runs the application by calling `run`. Whenever the set of topics matching the source patterns changes, stops
    /// `run` and calls it again. `run` receives a stop flag as its second argument, and must keep running until that
    /// flag is set.
    async fn run_with_restarts(
        &self,
        client: &Client,
        stop: impl Future<Output = ()>,
        run: impl AsyncFn(Arc<SharedAppState>, watch::Sender<bool>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let handle = &self.handle;
        let patterns = PatternResolver {
            application: &self.application,
            topology: &self.topology,
            options: &self.options,
            client,
        };
        let state = self.open_state()?;
        let mut stop = pin!(stop);

        loop {
            // Box the setup future. It is needed only briefly, but would otherwise enlarge this function's future for
            // as long as the application runs.
            let shared = tokio::select! {
                biased;
                shared = Box::pin(self.prepare_shared_state(&patterns, &state)) => Arc::new(shared?),
                () = &mut stop => return Ok(()),
            };
            handle.mark_started(&shared);

            let running_topology = shared.topology.clone();
            let stopping = watch::Sender::new(false);
            let mut work = pin!(run(shared, stopping.clone()));
            tokio::select! {
                biased;
                outcome = &mut work => return outcome,
                () = &mut stop => {
                    handle.state_tracker.on_shutdown();
                    stopping.send_replace(true);
                    return work.await;
                }
                () = patterns.wait_for_change(&running_topology) => {}
            }

            stopping.send_replace(true);
            work.await?;

            handle.state_tracker.on_restart();
            // Flush the stores before restarting. They are normally flushed when they are closed, but a `Handle` may
            // keep them open a little longer.
            state.stores.flush();
        }
    }

    /// Creates the missing internal topics and builds the shared state.
    async fn prepare_shared_state(
        &self,
        patterns: &PatternResolver<'_>,
        state: &LocalState,
    ) -> Result<SharedAppState, Error> {
        let client = patterns.client;
        let topology = patterns.resolve().await?;
        let metadata = client.refresh_topics(&topic_names(&topology)).await?;
        let resolved_topology = ResolvedTopology::new(&topology, |name| {
            let topic = metadata.topics.get(name)?;
            i32::try_from(topic.partitions.len()).ok()
        })?;
        let options = self.options.clone();
        let source_factor =
            Self::source_replication_factor(&topology, &resolved_topology, &metadata);

        let source_topic_ids = SourceTopicIds::new(&topology, &resolved_topology, &metadata);
        source_topic_ids
            .check_original(
                &options.original_topic_ids,
                &metadata,
                client,
                &self.application,
            )
            .await?;

        let admin = Admin::new(client.clone());
        let internal = topics::ensure_topics(
            &admin,
            &metadata,
            &resolved_topology.internal,
            &options,
            source_factor,
        )
        .await?;
        // A state directory has only one file of topic IDs, so applications that share it cannot use that.
        if options.shared_state_dir.is_none() {
            source_topic_ids.check_and_save(state.state_dir.path(), &internal)?;
        }

        let global_tables = GlobalTables::open(
            client,
            &topology,
            &resolved_topology,
            &state.stores,
            options.isolation(),
        )
        .await?;

        Ok(SharedAppState {
            application: self.application.clone(),
            internal,
            source_topic_ids,
            global_tables,
            topology,
            resolved_topology,
            stores: state.stores.clone(),
            running_tasks: Mutex::default(),
            remote_queries: options.serve_remote_queries.then(RemoteQueryChannel::new),
            options,
            source_factor,
            state_tracker: self.handle.state_tracker.clone(),
            counters: self.handle.counters.clone(),
            paused_rx: self.handle.subscribe_to_pause_state(),
            state_dir: state.state_dir.clone(),
        })
    }

    /// Returns the highest replication factor among the source topics.
    fn source_replication_factor(
        topology: &Topology,
        resolved_topology: &ResolvedTopology,
        metadata: &ClusterMetadata,
    ) -> Option<i16> {
        let source_topics = resolved_topology
            .subtopology_by_source
            .keys()
            .filter(|&&topic| !topology.is_internal(topic))
            .map(|&topic| &*topology.topics()[topic]);

        metadata.replication_factor(source_topics)
    }

    fn open_state(&self) -> Result<LocalState, Error> {
        if let Some(shared_dir) = &self.options.shared_state_dir {
            return Ok(LocalState {
                stores: Arc::new(shared_dir.stores_for_application(&self.application)),
                state_dir: shared_dir.state_dir(),
            });
        }

        let dir = StateDir::lock_first_free(&self.options.state_dir, &self.application)?;
        let stores = match self.options.state_storage {
            StateStorage::Disk => {
                StoreManager::on_disk(&dir.path().join("stores"), self.options.memory_budget())?
            }
            StateStorage::Memory => StoreManager::in_memory(),
        };

        Ok(LocalState {
            stores: Arc::new(stores),
            state_dir: Arc::new(dir),
        })
    }
}

/// Returns the names of a topology's topics, without its placeholders.
fn topic_names(topology: &Topology) -> Vec<&str> {
    (0..topology.topics().len())
        .filter(|&topic| !topology.is_placeholder(topic))
        .map(|topic| &*topology.topics()[topic])
        .collect()
}

/// The local state of an application: its stores and its state directory. The stores are declared first so that they
/// are dropped, and thus closed, before the directory is unlocked.
struct LocalState {
    stores: Arc<StoreManager>,
    state_dir: Arc<StateDir>,
}

#[cfg(test)]
mod tests {
    use super::App;
    use client::Client;
    use std::future::Pending;

    fn future_size_bytes<F: Future>(_: impl FnOnce(App, Client, Pending<()>) -> F) -> usize {
        size_of::<F>()
    }

    /// The future returned by `App::run_on_current_thread` must stay small, because a node that runs SQL queries may
    /// host a thousand idle applications.
    #[test]
    fn embedded_application_future_is_small() {
        let bytes = future_size_bytes(App::run_on_current_thread);
        assert!(bytes <= 4 * 1024, "{bytes} bytes");
    }
}
