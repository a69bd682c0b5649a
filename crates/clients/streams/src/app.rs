//! A streams application: its topology, its ID, and the setup needed before it runs.

use crate::error::Error;
use crate::layout::ResolvedTopology;
use crate::options::{GroupProtocol, Options, StateOn};
use crate::patterns::PatternResolver;
use crate::state_dir::StateDir;
use crate::stores::Stores;
use crate::threads::{on_own_threads, on_this_thread};
use crate::topics;
use crate::worker::Shared;
use crate::worker::globals::GlobalTables;
use crate::worker::handle::Handle;
use crate::worker::questions::RemoteQueryChannel;
use client::{Admin, Client};
use parking_lot::Mutex;
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use streams_dsl::{StreamsBuilder, Topology};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

/// Runs a topology. Processes with the same application ID share the work.
pub struct App {
    application: String,
    topology: Arc<Topology>,
    options: Options,
    handle: Handle,
}

impl App {
    /// Creates an application with the topology that `define` describes. The application ID names its group and
    /// prefixes its internal topics.
    ///
    /// # Errors
    ///
    /// Fails if the topology or the options are invalid.
    pub fn new(application: &str, define: impl FnOnce(&StreamsBuilder), mut options: Options) -> Result<App, Error> {
        options.check()?;
        let topology = Topology::build(application, define)?;
        options.group_protocol = options.group_protocol_for(&topology)?;
        Ok(App { application: application.to_owned(), topology, options, handle: Handle::new() })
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
        let hear =
            |kind| signal(kind).map_err(|error| Error::State(format!("failed to install signal handlers: {error}")));
        let (mut terminate, mut interrupt) = (hear(SignalKind::terminate())?, hear(SignalKind::interrupt())?);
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
        let client = Client::connect(&self.options.bootstrap, self.options.client.clone()).await?;
        self.run_with(&client, stop, on_own_threads).await
    }

    /// Runs on the calling thread until `stop` completes, so that many applications can share one thread. Must be
    /// called inside a `LocalSet` on the runtime that `client` belongs to.
    ///
    /// # Errors
    ///
    /// See [`App::run`].
    pub async fn run_beside_others(mut self, client: Client, stop: impl Future<Output = ()>) -> Result<(), Error> {
        // Classic group members space out their heartbeats, so even a thousand of them cost very little.
        if self.options.group_protocol == GroupProtocol::Auto {
            self.options.group_protocol = GroupProtocol::Classic;
        }
        let run = async |shared, stopping| on_this_thread(shared, client.clone(), stopping).await;
        self.run_with(&client, stop, run).await
    }

    /// Calls `run`, which works until its second argument becomes true. Restarts it whenever the set of topics matching
    /// the patterns changes.
    async fn run_with(
        &self,
        client: &Client,
        stop: impl Future<Output = ()>,
        run: impl AsyncFn(Arc<Shared>, watch::Sender<bool>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let App { application, topology, options, handle } = self;
        let (patterns, state, mut stop) =
            (PatternResolver { application, topology, options, client }, self.open_state()?, pin!(stop));
        loop {
            // Boxed so that this short-lived setup does not enlarge a future that may stay idle for a long time.
            let shared = tokio::select! {
                biased;
                shared = Box::pin(self.prepare(&patterns, &state)) => Arc::new(shared?),
                () = &mut stop => return Ok(()),
            };
            handle.begin(&shared);
            let (running, stopping) = (shared.topology.clone(), watch::Sender::new(false));
            let mut work = pin!(run(shared, stopping.clone()));
            let is_last = tokio::select! {
                biased;
                end = &mut work => return end,
                () = &mut stop => true,
                () = patterns.changed(&running) => false,
            };
            stopping.send_replace(true);
            work.await?;
            if is_last {
                return Ok(());
            }
            // A handle may keep the old stores open briefly, so they must have no pending writes.
            state.stores.write_out();
        }
    }

    /// Creates the missing internal topics and builds the shared state.
    async fn prepare(&self, patterns: &PatternResolver<'_>, state: &State) -> Result<Shared, Error> {
        let (topology, client) = (patterns.resolve().await?, patterns.client);
        let is_topic = |place: &usize| topology.patterns().all(|pattern| pattern != *place);
        let topics: Vec<&str> =
            (0..topology.topics().len()).filter(is_topic).map(|at| &*topology.topics()[at]).collect();
        let known = client.refresh_topics(&topics).await?;
        let layout = ResolvedTopology::new(&topology, |topic| {
            known.topics.get(topic).and_then(|topic| i32::try_from(topic.partitions.len()).ok())
        })?;
        let sources = layout.readers.keys().filter(|topic| !topology.is_internal(**topic));
        let inherited = known.replication_factor(sources.map(|topic| &*topology.topics()[*topic]));
        let replication_factor = self.options.replication_factor.or(inherited);
        let options = Options { replication_factor, ..self.options.clone() };
        Ok(Shared {
            application: self.application.clone(),
            internal: topics::ensure(&Admin::new(client.clone()), &known, &layout.internal, &options).await?,
            globals: GlobalTables::open(client, &topology, &layout, &state.stores, options.isolation()).await?,
            topology,
            layout,
            stores: state.stores.clone(),
            running: Mutex::default(),
            questions: options.answers_questions.then(RemoteQueryChannel::new),
            options,
            counters: self.handle.counters.clone(),
            is_paused: self.handle.is_paused(),
            folder: state.folder.clone(),
        })
    }

    fn open_state(&self) -> Result<State, Error> {
        if let Some(home) = &self.options.home {
            return Ok(State { stores: Arc::new(home.stores(&self.application)), folder: home.folder() });
        }
        let folder = StateDir::take(&self.options.state_dir, &self.application)?;
        let stores = match self.options.state_on {
            StateOn::Disk => Stores::on_disk(&folder.path().join("stores"), self.options.memory())?,
            StateOn::Memory => Stores::in_memory(),
        };
        Ok(State { stores: Arc::new(stores), folder: Arc::new(folder) })
    }
}

/// The stores are declared first so that they are closed before their directory is unlocked.
struct State {
    stores: Arc<Stores>,
    folder: Arc<StateDir>,
}

#[cfg(test)]
mod tests {
    use super::App;
    use client::Client;
    use std::future::Pending;

    fn size<F: Future>(_: impl FnOnce(App, Client, Pending<()>) -> F) -> usize {
        size_of::<F>()
    }

    /// A node that runs SQL may host a thousand idle applications.
    #[test]
    fn embedded_application_future_is_small() {
        let bytes = size(App::run_beside_others);
        assert!(bytes <= 4 * 1024, "{bytes} bytes");
    }
}
