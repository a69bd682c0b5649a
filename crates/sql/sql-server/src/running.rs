//! Runs persistent queries on a few shared threads. Each query is a streams application with its own consumer group,
//! because queries consume their input independently.

use crate::error::Error;
use crate::permissions::{Permissions, RECHECK_INTERVAL};
use crate::threads::{QueryThreadPool, Spawner};
use client::{Admin, Client};
use schema_registry::Cluster;
use sql_planner::{Persistent, Steer};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use streams::{App, Handle, Options};
use tokio::sync::watch;
use tokio::time::Instant;

/// Initial and maximum backoff before a failed query is restarted.
const PAUSE: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// The state of a persistent query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum State {
    /// The query is running.
    Running,
    /// The query is paused until it is resumed.
    Paused,
    /// The query has failed with this error.
    Failed(String),
}

impl State {
    /// Returns ksqlDB's name for this state.
    #[must_use]
    pub fn word(&self) -> &'static str {
        match self {
            State::Running => "RUNNING",
            State::Paused => "PAUSED",
            State::Failed(_) => "ERROR",
        }
    }
}

/// Summary of a query in this process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// The query ID.
    pub id: String,
    /// The current state.
    pub state: State,
    /// The output stream or table.
    pub into: String,
    /// The output topic.
    pub topic: String,
    /// The consumer group.
    pub group: String,
}

/// The requested state of a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DesiredQueryState {
    Run,
    Pause,
    Stop,
    /// Stop, and delete the query's state, offsets and internal topics.
    Forget,
}

impl DesiredQueryState {
    fn ends(self) -> bool {
        matches!(self, DesiredQueryState::Stop | DesiredQueryState::Forget)
    }
}

struct Running {
    query: Arc<Persistent>,
    application: String,
    wish: watch::Sender<DesiredQueryState>,
    /// The query's state. The channel closes once the query has been asked to stop and has stopped.
    state: watch::Receiver<State>,
}

/// Callback invoked with the query ID and the error when a query fails.
type QueryFailureCallback = Arc<dyn Fn(&str, &Error) + Send + Sync>;

/// The persistent queries of this process.
pub struct Queries {
    running: BTreeMap<String, Running>,
    /// Queries that could not be started, each with its application ID and error.
    refused: BTreeMap<String, (String, watch::Receiver<State>)>,
    options: Options,
    report: QueryFailureCallback,
    /// Whether failed queries are restarted automatically.
    retries: bool,
    spawner: Spawner,
    /// The worker threads, unless an engine owns them. Dropped last, because the queries run on them.
    _threads: Option<QueryThreadPool>,
}

impl Queries {
    /// Creates a query runner for a process without an engine. A failed query is passed to `report` and stays stopped
    /// until it is resumed.
    ///
    /// # Errors
    ///
    /// Fails if a thread cannot be spawned.
    pub fn new(
        cluster: &Cluster,
        options: Options,
        report: impl Fn(&str, &Error) + Send + Sync + 'static,
    ) -> Result<Queries, Error> {
        let threads = QueryThreadPool::start(1, cluster).map_err(Error::said)?;
        let (running, refused, spawner) = (BTreeMap::new(), BTreeMap::new(), threads.spawner());
        let (report, retries, _threads) = (Arc::new(report), false, Some(threads));
        Ok(Queries { running, refused, options, report, retries, spawner, _threads })
    }

    /// Creates a query runner for an engine. Failed queries are restarted until they are terminated.
    pub(crate) fn of_engine(spawner: Spawner, options: Options) -> Queries {
        let report = |id: &str, error: &Error| tracing::warn!(%error, "query {id} failed; will retry");
        let (running, refused) = (BTreeMap::new(), BTreeMap::new());
        Queries { running, refused, options, report: Arc::new(report), retries: true, spawner, _threads: None }
    }

    /// Starts a query, resuming from the committed progress of `application` if there is any.
    pub async fn start(&mut self, id: &str, application: &str, query: Arc<Persistent>, is_paused: bool) {
        self.start_as(None, id, application, query, is_paused).await;
    }

    /// Starts a query that runs only while its `author` has the permissions for it.
    pub(crate) async fn start_as(
        &mut self,
        author: Option<Permissions>,
        id: &str,
        application: &str,
        query: Arc<Persistent>,
        is_paused: bool,
    ) {
        let mut options = self.options.clone();
        options.replication_factor = query.into.topic_settings.replicas.or(options.replication_factor);
        let wish = watch::Sender::new(if is_paused { DesiredQueryState::Pause } else { DesiredQueryState::Run });
        let (state, states) = watch::channel(if is_paused { State::Paused } else { State::Running });
        let work = PersistentQueryTask {
            id: id.to_owned(),
            application: application.to_owned(),
            query: Arc::clone(&query),
            options,
            author,
            report: Arc::clone(&self.report),
            retries: self.retries,
            wish: wish.subscribe(),
            state,
        };
        self.spawner.spawn(move |client| work.run(client)).await;
        let running = Running { query, application: application.to_owned(), wish, state: states };
        self.running.insert(id.to_owned(), running);
    }

    /// Returns whether a query with this ID has been started.
    #[must_use]
    pub fn has(&self, id: &str) -> bool {
        self.running.contains_key(id)
    }

    /// Pauses, resumes or terminates one query, or all queries if `id` is `None`. Returns the affected IDs.
    ///
    /// # Errors
    ///
    /// Fails if there is no query with this ID.
    pub async fn steer(&mut self, what: Steer, id: Option<&str>) -> Result<Vec<String>, Error> {
        let is_meant = |known: &String| id.is_none_or(|id| id.eq_ignore_ascii_case(known));
        let ids: Vec<String> = self.running.keys().filter(|known| is_meant(known)).cloned().collect();
        if let Some(id) = id.filter(|_| ids.is_empty()) {
            return Err(no_query(id));
        }
        for id in &ids {
            let wish = match what {
                Steer::Pause => DesiredQueryState::Pause,
                Steer::Resume => DesiredQueryState::Run,
                Steer::Terminate => {
                    self.forget(id).await;
                    continue;
                }
            };
            self.running[id].wish.send_replace(wish);
        }
        Ok(ids)
    }

    /// Records a query that could not be started.
    pub(crate) fn refuse(&mut self, id: &str, application: &str, error: &Error) {
        tracing::error!(%error, "query {id} stands still");
        let (_, state) = watch::channel(State::Failed(error.to_string()));
        self.refused.insert(id.to_owned(), (application.to_owned(), state));
    }

    /// Terminates a query permanently and deletes its state.
    pub(crate) async fn forget(&mut self, id: &str) {
        if let Some(running) = self.running.remove(id) {
            running.wish.send_replace(DesiredQueryState::Forget);
        }
        if let Some((application, _)) = self.refused.remove(id) {
            let options = self.options.clone();
            self.spawner.spawn(move |client| async move { forget(client, &application, &options).await }).await;
        }
    }

    /// Stops a query that will be resumed or replaced, and waits until it has committed.
    pub(crate) async fn stop(&mut self, id: &str) {
        self.refused.remove(id);
        if let Some(mut running) = self.running.remove(id) {
            running.wish.send_replace(DesiredQueryState::Stop);
            while running.state.changed().await.is_ok() {}
        }
    }

    /// Returns all queries, ordered by ID.
    #[must_use]
    pub fn list(&self) -> Vec<Listed> {
        let listed = |(id, running): (&String, &Running)| Listed {
            id: id.clone(),
            state: running.state.borrow().clone(),
            into: running.query.into.name.clone(),
            topic: running.query.into.topic.clone(),
            group: running.application.clone(),
        };
        self.running.iter().map(listed).collect()
    }

    /// Returns a receiver that watches the state of each query.
    pub(crate) fn states(&self) -> BTreeMap<String, watch::Receiver<State>> {
        let refused = self.refused.iter().map(|(id, (_, state))| (id.clone(), state.clone()));
        self.running.iter().map(|(id, running)| (id.clone(), running.state.clone())).chain(refused).collect()
    }

    /// Describes a query's topology and state stores.
    ///
    /// # Errors
    ///
    /// Fails if there is no query with this ID.
    pub fn explain(&self, id: &str) -> Result<String, Error> {
        let found = self.running.iter().find(|(known, _)| known.eq_ignore_ascii_case(id));
        found.ok_or_else(|| no_query(id))?.1.query.layout().map_err(Error::said)
    }

    /// Waits until each currently running query has stopped, or has failed and will not be restarted.
    pub fn all_ended(&self) -> impl Future<Output = ()> + use<> {
        let states: Vec<_> = self.running.values().map(|running| running.state.clone()).collect();
        let retries = self.retries;
        async move {
            for mut state in states {
                // An error means that the query has stopped.
                let _ = state.wait_for(|state| !retries && matches!(state, State::Failed(_))).await;
            }
        }
    }

    /// Stops all queries and waits until they have committed.
    ///
    /// # Errors
    ///
    /// Fails if any query was in the failed state.
    pub async fn end(&mut self) -> Result<(), Error> {
        for running in self.running.values() {
            running.wish.send_replace(DesiredQueryState::Stop);
        }
        for running in self.running.values_mut() {
            while running.state.changed().await.is_ok() {}
        }
        let has_failed = |running: &&Running| matches!(*running.state.borrow(), State::Failed(_));
        match self.running.values().filter(has_failed).count() {
            0 => Ok(()),
            failed => Err(Error::said(format!("failed queries: {failed}"))),
        }
    }
}

pub(crate) fn no_query(id: &str) -> Error {
    Error::said(format!("there is no query {id}; SHOW QUERIES lists them"))
}

/// The task that runs one query on its worker thread.
struct PersistentQueryTask {
    id: String,
    application: String,
    query: Arc<Persistent>,
    options: Options,
    author: Option<Permissions>,
    report: QueryFailureCallback,
    retries: bool,
    wish: watch::Receiver<DesiredQueryState>,
    state: watch::Sender<State>,
}

impl PersistentQueryTask {
    async fn run(self, client: Client) {
        let (mut pause, mut wish) = (PAUSE, self.wish.clone());
        loop {
            let begun = Instant::now();
            let Err(error) = self.attempt(client.clone()).await else { break };
            (self.report)(&self.id, &error);
            self.state.send_replace(State::Failed(error.to_string()));
            if wish.borrow_and_update().ends() {
                break;
            }
            if begun.elapsed() > PAUSE_MAX {
                pause = PAUSE;
            }
            tokio::select! {
                () = tokio::time::sleep(pause), if self.retries => {}
                // The user may resume the query before the backoff ends.
                wished = wish.changed() => if wished.is_err() { break },
            }
            if wish.borrow_and_update().ends() {
                break;
            }
            pause = (pause * 2).min(PAUSE_MAX);
        }
        if *self.wish.borrow() == DesiredQueryState::Forget {
            Box::pin(forget(client, &self.application, &self.options)).await;
        }
    }

    /// Runs the query until it fails or is asked to stop.
    async fn attempt(&self, client: Client) -> Result<(), Error> {
        self.authorize()?;
        let app = App::new(&self.application, |builder| self.query.define(builder), self.options.clone())?;
        let (handle, mut revoked) = (app.handle(), None);
        let until = async {
            tokio::select! {
                () = self.steer(handle) => {}
                error = self.revocation(), if self.author.is_some() => revoked = Some(error),
            }
        };
        app.run_beside_others(client, until).await?;
        revoked.map_or(Ok(()), Err)
    }

    fn authorize(&self) -> Result<(), Error> {
        self.author.as_ref().map_or(Ok(()), |author| author.require_to_run(&self.query))
    }

    /// Waits until the author has lost a permission that the query needs.
    async fn revocation(&self) -> Error {
        loop {
            tokio::time::sleep(RECHECK_INTERVAL).await;
            if let Err(error) = self.authorize() {
                return error;
            }
        }
    }

    /// Forwards pause and resume requests to the application, and returns when it must stop.
    async fn steer(&self, handle: Handle) {
        let mut wish = self.wish.clone();
        loop {
            let state = match *wish.borrow_and_update() {
                DesiredQueryState::Run => {
                    handle.resume();
                    State::Running
                }
                DesiredQueryState::Pause => {
                    handle.pause();
                    State::Paused
                }
                DesiredQueryState::Stop | DesiredQueryState::Forget => return,
            };
            // A query that fails on every start must not be reported as running between attempts.
            let tell = async {
                handle.begun().await;
                self.state.send_replace(state);
                std::future::pending::<Infallible>().await
            };
            tokio::select! {
                // A dropped sender means that the query has no owner anymore.
                wished = wish.changed() => if wished.is_err() { return },
                never = tell => match never {},
            }
        }
    }
}

/// Deletes the offsets, internal topics and local state of an application.
async fn forget(client: Client, application: &str, options: &Options) {
    // Other processes may still be running the query; the last one to stop does the deletion.
    if let Err(error) = Admin::new(client).reset_streams_application(application).await {
        tracing::debug!(%error, "the topics of {application} were not deleted yet");
    }
    if let Some(Err(error)) = options.home.as_ref().map(|home| home.forget(application)) {
        tracing::warn!(%error, "the state of {application} stays on the disk");
    }
}
