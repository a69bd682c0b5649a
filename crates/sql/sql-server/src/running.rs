//! Queries that write topics, at work: each an application of the streams library with a group of its own, since what
//! one has read says nothing about another. They share a few threads.

use crate::error::Error;
use crate::permissions::{Permissions, RECHECK_INTERVAL};
use crate::threads::{Spawner, Threads};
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

/// The pauses before a query that could not go on is begun again.
const PAUSE: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// How a query is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum State {
    /// It is at work.
    Running,
    /// It rests until it is resumed.
    Paused,
    /// It cannot go on, for this reason.
    Failed(String),
}

impl State {
    /// The word for it, as ksqlDB has it.
    #[must_use]
    pub fn word(&self) -> &'static str {
        match self {
            State::Running => "RUNNING",
            State::Paused => "PAUSED",
            State::Failed(_) => "ERROR",
        }
    }
}

/// A query of this process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// Its id.
    pub id: String,
    /// How it is.
    pub state: State,
    /// The stream or table that it writes.
    pub into: String,
    /// The topic of that.
    pub topic: String,
    /// Its group of consumers.
    pub group: String,
}

/// The things that a query is told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wish {
    Run,
    Pause,
    Stop,
    /// Its state, offsets and internal topics go away, too.
    Forget,
}

impl Wish {
    fn ends(self) -> bool {
        matches!(self, Wish::Stop | Wish::Forget)
    }
}

struct Running {
    query: Arc<Persistent>,
    application: String,
    wish: watch::Sender<Wish>,
    /// Closed when the query was told to end, and has.
    state: watch::Receiver<State>,
}

/// Is told when a query stops, with its id.
type Report = Arc<dyn Fn(&str, &Error) + Send + Sync>;

/// The queries of a process.
pub struct Queries {
    running: BTreeMap<String, Running>,
    /// Queries that cannot run: the application id of each, and why.
    refused: BTreeMap<String, (String, watch::Receiver<State>)>,
    options: Options,
    report: Report,
    /// Whether a query that cannot go on is begun again.
    retries: bool,
    spawner: Spawner,
    /// The threads, where this program has no engine that owns them. Dropped last: queries run on them.
    _threads: Option<Threads>,
}

impl Queries {
    /// For a program of its own. A query that cannot go on rests until it is resumed, and `report` hears why.
    ///
    /// # Errors
    /// When the system gives no thread.
    pub fn new(
        cluster: &Cluster,
        options: Options,
        report: impl Fn(&str, &Error) + Send + Sync + 'static,
    ) -> Result<Queries, Error> {
        let threads = Threads::start(1, cluster).map_err(Error::said)?;
        let (running, refused, spawner) = (BTreeMap::new(), BTreeMap::new(), threads.spawner());
        let (report, retries, _threads) = (Arc::new(report), false, Some(threads));
        Ok(Queries { running, refused, options, report, retries, spawner, _threads })
    }

    /// For an engine, which begins queries again for as long as they are wanted.
    pub(crate) fn of_engine(spawner: Spawner, options: Options) -> Queries {
        let report = |id: &str, error: &Error| tracing::warn!(%error, "query {id} failed; will retry");
        let (running, refused) = (BTreeMap::new(), BTreeMap::new());
        Queries { running, refused, options, report: Arc::new(report), retries: true, spawner, _threads: None }
    }

    /// Begins a query, or goes on where the last one with its application ended.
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
        let wish = watch::Sender::new(if is_paused { Wish::Pause } else { Wish::Run });
        let (state, states) = watch::channel(if is_paused { State::Paused } else { State::Running });
        let work = Work {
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

    /// Whether a query of this id was begun.
    #[must_use]
    pub fn has(&self, id: &str) -> bool {
        self.running.contains_key(id)
    }

    /// Does something to a query, or to all with `None`. Gives their ids.
    ///
    /// # Errors
    /// When there is none of this id.
    pub async fn steer(&mut self, what: Steer, id: Option<&str>) -> Result<Vec<String>, Error> {
        let is_meant = |known: &String| id.is_none_or(|id| id.eq_ignore_ascii_case(known));
        let ids: Vec<String> = self.running.keys().filter(|known| is_meant(known)).cloned().collect();
        if let Some(id) = id.filter(|_| ids.is_empty()) {
            return Err(no_query(id));
        }
        for id in &ids {
            let wish = match what {
                Steer::Pause => Wish::Pause,
                Steer::Resume => Wish::Run,
                Steer::Terminate => {
                    self.forget(id).await;
                    continue;
                }
            };
            self.running[id].wish.send_replace(wish);
        }
        Ok(ids)
    }

    /// Notes a query that cannot be begun.
    pub(crate) fn refuse(&mut self, id: &str, application: &str, error: &Error) {
        tracing::error!(%error, "query {id} stands still");
        let (_, state) = watch::channel(State::Failed(error.to_string()));
        self.refused.insert(id.to_owned(), (application.to_owned(), state));
    }

    /// Ends a query for good.
    pub(crate) async fn forget(&mut self, id: &str) {
        if let Some(running) = self.running.remove(id) {
            running.wish.send_replace(Wish::Forget);
        }
        if let Some((application, _)) = self.refused.remove(id) {
            let options = self.options.clone();
            self.spawner.spawn(move |client| async move { forget(client, &application, &options).await }).await;
        }
    }

    /// Ends a query that goes on later, or as another one. Waits until it has committed.
    pub(crate) async fn stop(&mut self, id: &str) {
        self.refused.remove(id);
        if let Some(mut running) = self.running.remove(id) {
            running.wish.send_replace(Wish::Stop);
            while running.state.changed().await.is_ok() {}
        }
    }

    /// All queries, by their ids.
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

    /// How each query is, also later.
    pub(crate) fn states(&self) -> BTreeMap<String, watch::Receiver<State>> {
        let refused = self.refused.iter().map(|(id, (_, state))| (id.clone(), state.clone()));
        self.running.iter().map(|(id, running)| (id.clone(), running.state.clone())).chain(refused).collect()
    }

    /// The steps of a query.
    ///
    /// # Errors
    /// When there is none of this id.
    pub fn explain(&self, id: &str) -> Result<String, Error> {
        let found = self.running.iter().find(|(known, _)| known.eq_ignore_ascii_case(id));
        found.ok_or_else(|| no_query(id))?.1.query.layout().map_err(Error::said)
    }

    /// Waits until each of those that run now has ended, or cannot go on by itself.
    pub fn all_ended(&self) -> impl Future<Output = ()> + use<> {
        let states: Vec<_> = self.running.values().map(|running| running.state.clone()).collect();
        let retries = self.retries;
        async move {
            for mut state in states {
                // It fails when the query has ended.
                let _ = state.wait_for(|state| !retries && matches!(state, State::Failed(_))).await;
            }
        }
    }

    /// Ends all, and waits until they have committed.
    ///
    /// # Errors
    /// When some could not go on before.
    pub async fn end(&mut self) -> Result<(), Error> {
        for running in self.running.values() {
            running.wish.send_replace(Wish::Stop);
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

/// A query on its thread.
struct Work {
    id: String,
    application: String,
    query: Arc<Persistent>,
    options: Options,
    author: Option<Permissions>,
    report: Report,
    retries: bool,
    wish: watch::Receiver<Wish>,
    state: watch::Sender<State>,
}

impl Work {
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
                // Its user may resume it before.
                wished = wish.changed() => if wished.is_err() { break },
            }
            if wish.borrow_and_update().ends() {
                break;
            }
            pause = (pause * 2).min(PAUSE_MAX);
        }
        if *self.wish.borrow() == Wish::Forget {
            Box::pin(forget(client, &self.application, &self.options)).await;
        }
    }

    /// Runs it until it is told to end.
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

    /// Tells the application what is wished, and returns when it is to end.
    async fn steer(&self, handle: Handle) {
        let mut wish = self.wish.clone();
        loop {
            let state = match *wish.borrow_and_update() {
                Wish::Run => {
                    handle.resume();
                    State::Running
                }
                Wish::Pause => {
                    handle.pause();
                    State::Paused
                }
                Wish::Stop | Wish::Forget => return,
            };
            // A query that fails at each start must not be told as running between two attempts.
            let tell = async {
                handle.begun().await;
                self.state.send_replace(state);
                std::future::pending::<Infallible>().await
            };
            tokio::select! {
                // The sender is gone when nobody waits for the query any more.
                wished = wish.changed() => if wished.is_err() { return },
                never = tell => match never {},
            }
        }
    }
}

/// Deletes what an application has left.
async fn forget(client: Client, application: &str, options: &Options) {
    // Other processes may still be at work; the last one deletes.
    if let Err(error) = Admin::new(client).reset_streams_application(application).await {
        tracing::debug!(%error, "the topics of {application} were not deleted yet");
    }
    if let Some(Err(error)) = options.home.as_ref().map(|home| home.forget(application)) {
        tracing::warn!(%error, "the state of {application} stays on the disk");
    }
}
