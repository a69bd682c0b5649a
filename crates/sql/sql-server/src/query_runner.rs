//! Runs persistent queries on a few shared threads. Each query is a streams application with its own consumer group,
//! because queries consume their input independently.

use crate::broker_acls::BrokerAcls;
use crate::cutover::check_progress_is_complete;
use crate::error::Error;
use crate::permissions::{Permissions, RECHECK_INTERVAL, User};
use crate::query_resources::{
    DEAD_LETTER_POLICY, dead_letter_topic, derived_from_config, derived_from_sources_config,
};
use crate::threads::{CLIENT_ID, JobSpawner, QueryThreadPool};
use crate::user_clients::{BrokerIdentity, UserClients};
use client::{Admin, Client};
use schema_registry::ClusterConnectionConfig;
use sql_planner::{PersistentQuery, QueryControl};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;
use streams::{
    App, AppState, DeadLetterOptions, Handle, ProcessingGuarantee, SinkWriters, StreamsOptions,
};
use streams_dsl::{SkipCounters, SkipCounts};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use types::{ErrorCode, Uuid};

/// Initial backoff before a failed query is restarted. The backoff grows up to `MAX_BACKOFF`.
const INITIAL_BACKOFF: Duration = Duration::from_millis(250);
const MAX_BACKOFF: Duration = Duration::from_secs(30);
/// How long a restarted query must run before its error is withdrawn. Most causes recur with its first records.
const PROBATION: Duration = Duration::from_secs(2);
const PROBATION_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How long to keep trying to delete the group and topics of a terminated query. The group cannot be deleted while it
/// has members, and a member whose process has exited stays in it until its session expires.
const PURGE_TIMEOUT: Duration = Duration::from_secs(600);
/// The maximum size in bytes of the results that one input record may produce, if memory allows.
const RESULTS_BYTES_MAX: u64 = 512 << 20;

/// The `max.message.bytes` of a view's internal topics. The rows inside a view can be larger than those of its result.
const VIEW_INTERNAL_RECORD_BYTES_MAX: usize = 32 << 20;

/// The configs of a dead-letter topic. It uses the append time, because the timestamp of a skipped record may be so old
/// that the record would expire immediately, or so far ahead that the broker would reject it.
const DEAD_LETTER_TOPIC_CONFIGS: [(&str, &str); 6] = [
    ("cleanup.policy", "delete"),
    ("max.message.bytes", "2097152"),
    ("message.timestamp.type", "LogAppendTime"),
    ("retention.bytes", "268435456"),
    ("retention.ms", "604800000"),
    ("segment.bytes", "67108864"),
];

/// The state of a persistent query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QueryState {
    /// The query is running.
    Running,
    /// The query is paused until it is resumed.
    Paused,
    /// The query waits for a cutover, because a mirror keeps one of its topics read-only. The text names both.
    ReadOnly(String),
    /// The query has failed with this error.
    Failed(String),
}

impl QueryState {
    /// Returns ksqlDB's name for this state.
    #[must_use]
    pub fn ksql_name(&self) -> &'static str {
        match self {
            QueryState::Running => "RUNNING",
            QueryState::Paused | QueryState::ReadOnly(_) => "PAUSED",
            QueryState::Failed(_) => "ERROR",
        }
    }

    /// Returns why the query does not run, unless a user has paused it.
    pub(crate) fn reason(&self) -> Option<&str> {
        match self {
            QueryState::Running | QueryState::Paused => None,
            QueryState::ReadOnly(reason) | QueryState::Failed(reason) => Some(reason),
        }
    }
}

/// Summary of a query in this process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuerySummary {
    /// The query ID.
    pub id: String,
    /// The current state.
    pub state: QueryState,
    /// The output stream or table.
    pub into: String,
    /// The output topic.
    pub topic: String,
    /// The consumer group.
    pub group: String,
    /// The records that the query has skipped in this process.
    pub skipped: SkipCounts,
}

/// The live status of a query in this process.
#[derive(Clone)]
pub(crate) struct LocalQueryStatus {
    pub(crate) state: watch::Receiver<QueryState>,
    pub(crate) skipped: Arc<SkipCounters>,
    /// Whether the query has yet to show that an error of an earlier process or version no longer occurs.
    pub(crate) is_on_probation: Arc<AtomicBool>,
}

/// The requested state of a query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DesiredQueryState {
    Run,
    Pause,
    Stop,
    /// Stop, and delete the query's state, offsets and internal topics.
    Terminate,
}

impl DesiredQueryState {
    fn is_terminal(self) -> bool {
        matches!(self, DesiredQueryState::Stop | DesiredQueryState::Terminate)
    }
}

/// The names of a query, and the user as whom it runs.
#[derive(Clone)]
pub(crate) struct QueryIdentity {
    pub(crate) id: String,
    pub(crate) application: String,
    pub(crate) user: User,
}

/// How a query starts.
pub(crate) struct QuerySettings {
    /// The permissions of the query's user, if the cluster has ACLs. The query fails while they are insufficient.
    pub(crate) permissions: Option<Permissions>,
    pub(crate) is_paused: bool,
    /// Whether dead-letter records contain the original records, or only their positions. `None` if that depends on
    /// whether the brokers have ACLs.
    pub(crate) copies_dead_letters: Option<bool>,
    /// The IDs that the query's topics had when it was created, if they were stored.
    pub(crate) original_topic_ids: BTreeMap<String, Uuid>,
    pub(crate) origin: QueryOrigin,
    /// Whether another query may write to the result topic.
    pub(crate) shares_result: bool,
}

/// Where a query was created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QueryOrigin {
    ThisCluster,
    /// A mirror or a restore has copied the query, and may have omitted some of its progress.
    OtherCluster,
}

struct RunningQuery {
    query: Arc<PersistentQuery>,
    application: String,
    desired_state: watch::Sender<DesiredQueryState>,
    /// Watches the query's state. The channel is closed when the query has finished stopping after a stop request.
    state: watch::Receiver<QueryState>,
    skipped: Arc<SkipCounters>,
    is_on_probation: Arc<AtomicBool>,
    output_check_requested: Arc<Notify>,
}

/// Callback invoked with the query ID and the error when a query fails.
type QueryFailureCallback = Arc<dyn Fn(&str, &Error) + Send + Sync>;

/// The persistent queries of this process.
pub struct QueryRunner {
    running: BTreeMap<String, RunningQuery>,
    /// Queries that cannot be started, each with a state that gives the reason.
    held: BTreeMap<String, (QueryIdentity, LocalQueryStatus)>,
    /// The states of the stopped queries that may still be committing. Each channel closes when its query has finished.
    stopping: BTreeMap<String, watch::Receiver<QueryState>>,
    options: StreamsOptions,
    report: QueryFailureCallback,
    /// Whether failed queries are restarted automatically.
    auto_restart: bool,
    spawner: JobSpawner,
    /// The worker threads, if this runner owns them. `None` if they belong to an `Engine`. This field is dropped last,
    /// because the queries run on these threads.
    _threads: Option<QueryThreadPool>,
}

impl QueryRunner {
    /// Creates a query runner for a process that does not run an `Engine`. When a query fails, `on_failure` is called,
    /// and the query stays stopped until it is resumed.
    ///
    /// # Errors
    ///
    /// Fails if a thread cannot be spawned.
    pub fn new(
        cluster: &ClusterConnectionConfig,
        options: StreamsOptions,
        on_failure: impl Fn(&str, &Error) + Send + Sync + 'static,
    ) -> Result<QueryRunner, Error> {
        let clients = UserClients::new(cluster.clone(), BrokerIdentity::Server, CLIENT_ID);
        let threads = QueryThreadPool::start(1, &clients).map_err(Error::other)?;

        Ok(QueryRunner {
            running: BTreeMap::new(),
            held: BTreeMap::new(),
            stopping: BTreeMap::new(),
            options,
            report: Arc::new(on_failure),
            auto_restart: false,
            spawner: threads.spawner(),
            _threads: Some(threads),
        })
    }

    /// Creates the query runner used by an `Engine`. A failed query is restarted automatically, unless it has been
    /// terminated.
    pub(crate) fn for_engine(spawner: JobSpawner, options: StreamsOptions) -> QueryRunner {
        let on_failure =
            |id: &str, error: &Error| tracing::warn!(%error, "query {id} failed; will retry");
        QueryRunner {
            running: BTreeMap::new(),
            held: BTreeMap::new(),
            stopping: BTreeMap::new(),
            options,
            report: Arc::new(on_failure),
            auto_restart: true,
            spawner,
            _threads: None,
        }
    }

    /// Starts a query as the streams application `application`, resuming from that application's committed offsets if
    /// it has any.
    pub async fn start(
        &mut self,
        id: &str,
        application: &str,
        query: Arc<PersistentQuery>,
        is_paused: bool,
    ) {
        let identity = QueryIdentity {
            id: id.to_owned(),
            application: application.to_owned(),
            user: User::anonymous(),
        };
        let settings = QuerySettings {
            permissions: None,
            is_paused,
            copies_dead_letters: None,
            original_topic_ids: BTreeMap::new(),
            origin: QueryOrigin::ThisCluster,
            shares_result: true,
        };
        self.start_as_user(identity, query, settings).await;
    }

    /// Starts a query that reads and writes with the client of `identity.user`.
    pub(crate) async fn start_as_user(
        &mut self,
        identity: QueryIdentity,
        query: Arc<PersistentQuery>,
        settings: QuerySettings,
    ) {
        let QuerySettings {
            permissions,
            is_paused,
            copies_dead_letters,
            original_topic_ids,
            origin,
            shares_result,
        } = settings;

        let skipped = Arc::new(SkipCounters::default());
        let mut options = self.options_for(&query, &skipped);
        options.original_topic_ids = original_topic_ids;
        if options.guarantee == ProcessingGuarantee::ExactlyOnce {
            options.output_check = Some(result_writers(&query, shares_result));
        }

        let (desired_state, initial_state) = if is_paused {
            (DesiredQueryState::Pause, QueryState::Paused)
        } else {
            (DesiredQueryState::Run, QueryState::Running)
        };
        let desired_state = watch::Sender::new(desired_state);
        let (state_tx, state_rx) = watch::channel(initial_state);

        let work = PersistentQueryTask {
            identity: identity.clone(),
            query: Arc::clone(&query),
            options,
            copies_dead_letters,
            permissions,
            origin,
            report: Arc::clone(&self.report),
            auto_restart: self.auto_restart,
            desired_state: desired_state.subscribe(),
            state: state_tx,
            skipped: Arc::clone(&skipped),
            is_on_probation: Arc::new(AtomicBool::new(true)),
            output_check_requested: Arc::default(),
        };
        let is_on_probation = Arc::clone(&work.is_on_probation);
        let output_check_requested = Arc::clone(&work.output_check_requested);

        // The previous version must commit its offsets first. That can take long, so the new task waits for
        // it instead of the engine.
        let predecessor = self.wait_for_predecessor(&identity.id);
        let run = move |clients| async move {
            predecessor.await;
            work.run(clients).await;
        };
        self.spawner.spawn(&identity.user.account(), run).await;

        let running = RunningQuery {
            query,
            application: identity.application,
            desired_state,
            state: state_rx,
            skipped,
            is_on_probation,
            output_check_requested,
        };
        self.running.insert(identity.id, running);
    }

    fn options_for(&self, query: &PersistentQuery, skipped: &Arc<SkipCounters>) -> StreamsOptions {
        let results_bytes_max = RESULTS_BYTES_MAX.min(telemetry::memory_limit_bytes() / 4);
        let replicas = query.into.topic_settings.replicas;

        let mut topic_configs = self.options.topic_configs.clone();
        let mut request_bytes_max = self.options.request_bytes_max;
        // The rows in a view's internal topics can be larger than those of its result.
        if query.into.is_view {
            request_bytes_max = request_bytes_max.max(VIEW_INTERNAL_RECORD_BYTES_MAX);
            topic_configs.insert(
                "max.message.bytes".to_owned(),
                VIEW_INTERNAL_RECORD_BYTES_MAX.to_string(),
            );
        }

        StreamsOptions {
            topic_configs,
            request_bytes_max,
            on_decode_error: DEAD_LETTER_POLICY,
            on_late_record: Some(DEAD_LETTER_POLICY),
            dead_letters: DeadLetterOptions {
                topic_configs: DEAD_LETTER_TOPIC_CONFIGS.to_vec(),
                is_topic_optional: true,
                format_internal_value: Some(sql_planner::internal_row_to_json),
                ..DeadLetterOptions::default()
            },
            skip_counters: Some(Arc::clone(skipped)),
            results_bytes_max: usize::try_from(results_bytes_max).ok(),
            replication_factor: replicas.or(self.options.replication_factor),
            accepts_future_timestamps: true,
            ..self.options.clone()
        }
    }

    /// Returns whether a query with this ID has been started.
    #[must_use]
    pub fn contains_query(&self, id: &str) -> bool {
        self.running.contains_key(id)
    }

    /// Pauses, resumes or terminates one query, or all queries if `id` is `None`. Returns the affected IDs. Waits until
    /// the offsets and internal topics of a terminated query have been deleted.
    ///
    /// # Errors
    ///
    /// Fails if there is no query with this ID.
    pub async fn apply_control_action(
        &mut self,
        action: QueryControl,
        id: Option<&str>,
    ) -> Result<Vec<String>, Error> {
        let mut ids: Vec<String> = self.running.keys().cloned().collect();
        if let Some(requested) = id {
            ids.retain(|id| id.eq_ignore_ascii_case(requested));
            if ids.is_empty() {
                return Err(query_not_found(requested));
            }
        }

        for id in &ids {
            match action {
                QueryControl::Pause => {
                    self.running[id]
                        .desired_state
                        .send_replace(DesiredQueryState::Pause);
                }
                QueryControl::Resume => {
                    self.running[id]
                        .desired_state
                        .send_replace(DesiredQueryState::Run);
                }
                QueryControl::Terminate => {
                    let mut state = self.running[id].state.clone();
                    self.terminate_and_purge(id).await;
                    // The channel closes when the query has finished.
                    while state.changed().await.is_ok() {}
                }
            }
        }
        Ok(ids)
    }

    /// Makes a running query compare its topics with its committed offsets, and fail if they do not match.
    pub(crate) fn check_output(&self, id: &str) {
        if let Some(running) = self.running.get(id) {
            running.output_check_requested.notify_one();
        }
    }

    /// Records a query that cannot be started. `state` gives the reason.
    pub(crate) fn hold(&mut self, identity: QueryIdentity, state: QueryState) {
        let id = &identity.id;
        let reason = state.reason().expect("a held query should have a reason");
        if matches!(state, QueryState::Failed(_)) {
            tracing::error!(error = %reason, "failed to start query {id}");
        } else {
            tracing::info!(%reason, "query {id} does not run");
        }

        let (_, state) = watch::channel(state);
        let status = LocalQueryStatus {
            state,
            skipped: Arc::default(),
            is_on_probation: Arc::default(),
        };
        self.held.insert(identity.id.clone(), (identity, status));
    }

    /// Terminates a query permanently and deletes its state.
    pub(crate) async fn terminate_and_purge(&mut self, id: &str) {
        if let Some(running) = self.running.remove(id) {
            running
                .desired_state
                .send_replace(DesiredQueryState::Terminate);
        }

        if let Some((identity, _)) = self.held.remove(id) {
            let options = self.options.clone();
            let account = identity.user.account();
            self.spawner
                .spawn(&account, move |clients| async move {
                    purge_application(&clients, &identity, &options).await
                })
                .await;
        }
    }

    /// Asks a query to stop without deleting its state, so that it can be replaced. Its successor waits for it.
    pub(crate) fn stop(&mut self, id: &str) {
        self.held.remove(id);
        self.stopping.retain(|_, state| state.has_changed().is_ok());

        if let Some(running) = self.running.remove(id) {
            running.desired_state.send_replace(DesiredQueryState::Stop);
            self.stopping.insert(id.to_owned(), running.state);
        }
    }

    /// Waits until the last stopped version of a query has committed its offsets. That takes long if its author is
    /// throttled, so the engine itself must not wait.
    pub(crate) fn wait_for_predecessor(&self, id: &str) -> impl Future<Output = ()> + Send + use<> {
        let state = self.stopping.get(id).cloned();

        async move {
            if let Some(mut state) = state {
                while state.changed().await.is_ok() {}
            }
        }
    }

    /// Returns all queries, ordered by ID.
    #[must_use]
    pub fn list(&self) -> Vec<QuerySummary> {
        let listed = |(id, running): (&String, &RunningQuery)| QuerySummary {
            id: id.clone(),
            state: running.state.borrow().clone(),
            into: running.query.into.name.clone(),
            topic: running.query.into.topic.clone(),
            group: running.application.clone(),
            skipped: running.skipped.counts(),
        };
        self.running.iter().map(listed).collect()
    }

    /// Returns the live status of each query.
    pub(crate) fn states(&self) -> BTreeMap<String, LocalQueryStatus> {
        let mut states = BTreeMap::new();
        for (id, running) in &self.running {
            let status = LocalQueryStatus {
                state: running.state.clone(),
                skipped: Arc::clone(&running.skipped),
                is_on_probation: Arc::clone(&running.is_on_probation),
            };
            states.insert(id.clone(), status);
        }
        for (id, (_, status)) in &self.held {
            states.insert(id.clone(), status.clone());
        }
        states
    }

    /// Describes a query's plan, topology and state stores.
    ///
    /// # Errors
    ///
    /// Fails if there is no query with this ID.
    pub fn explain(&self, id: &str) -> Result<String, Error> {
        let (_, running) = self
            .running
            .iter()
            .find(|(running_id, _)| running_id.eq_ignore_ascii_case(id))
            .ok_or_else(|| query_not_found(id))?;

        let plan = running.query.describe_plan();
        let layout = running
            .query
            .describe_state_layout()
            .map_err(Error::other)?;
        Ok(format!("{plan}\n{layout}"))
    }

    /// Waits until each currently running query has stopped, or has failed and will not be restarted.
    pub fn wait_until_all_stopped(&self) -> impl Future<Output = ()> + use<> {
        let states: Vec<_> = self
            .running
            .values()
            .map(|running| running.state.clone())
            .collect();
        let retries = self.auto_restart;

        async move {
            for mut state in states {
                // Ignore the error. `wait_for` fails only if the state channel is closed, which means that the query
                // has stopped.
                let _ = state
                    .wait_for(|state| !retries && matches!(state, QueryState::Failed(_)))
                    .await;
            }
        }
    }

    /// Stops all queries and waits until they have committed.
    ///
    /// # Errors
    ///
    /// Fails if any query was in the failed state.
    pub async fn stop_all(&mut self) -> Result<(), Error> {
        for running in self.running.values() {
            running.desired_state.send_replace(DesiredQueryState::Stop);
        }
        for running in self.running.values_mut() {
            while running.state.changed().await.is_ok() {}
        }

        let has_failed =
            |running: &&RunningQuery| matches!(*running.state.borrow(), QueryState::Failed(_));
        match self.running.values().filter(has_failed).count() {
            0 => Ok(()),
            failed => Err(Error::other(format!("failed queries: {failed}"))),
        }
    }
}

fn result_writers(query: &PersistentQuery, shares_result: bool) -> SinkWriters {
    if query.into.owns_topic && query.view_dataflow().is_some() {
        SinkWriters::None
    } else if shares_result || query.kind == "INSERTQUERY" {
        SinkWriters::Several
    } else {
        SinkWriters::NoneKnown
    }
}

pub(crate) fn query_not_found(id: &str) -> Error {
    Error::other(format!(
        "query {id} does not exist; use SHOW QUERIES to list queries"
    ))
}

/// Why a query's application has ended without an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RunEnd {
    Stopped,
    SettingsOutdated,
}

/// The task that runs one query on its worker thread.
struct PersistentQueryTask {
    identity: QueryIdentity,
    query: Arc<PersistentQuery>,
    options: StreamsOptions,
    copies_dead_letters: Option<bool>,
    permissions: Option<Permissions>,
    origin: QueryOrigin,
    report: QueryFailureCallback,
    auto_restart: bool,
    desired_state: watch::Receiver<DesiredQueryState>,
    state: watch::Sender<QueryState>,
    skipped: Arc<SkipCounters>,
    is_on_probation: Arc<AtomicBool>,
    output_check_requested: Arc<Notify>,
}

impl PersistentQueryTask {
    async fn run(self, clients: Rc<UserClients>) {
        self.run_with_restarts(&clients).await;

        if *self.desired_state.borrow() == DesiredQueryState::Terminate {
            Box::pin(purge_application(&clients, &self.identity, &self.options)).await;
        }
    }

    /// Runs the query until it is asked to stop, and restarts it after each failure.
    async fn run_with_restarts(&self, clients: &UserClients) {
        let mut desired = self.desired_state.clone();
        let mut backoff = INITIAL_BACKOFF;

        loop {
            let started = Instant::now();
            let Err(error) = self.run_once(clients).await else {
                return;
            };

            (self.report)(&self.identity.id, &error);
            self.state
                .send_replace(QueryState::Failed(error.to_string()));
            if desired.borrow_and_update().is_terminal() {
                return;
            }

            // A run that lasted this long is not part of a series of failures.
            if started.elapsed() > MAX_BACKOFF {
                backoff = INITIAL_BACKOFF;
            }
            tokio::select! {
                () = tokio::time::sleep(backoff), if self.auto_restart => {}
                // Also wake up if the desired state changes, for example because the user resumes the query before the
                // backoff ends.
                changed = desired.changed() => if changed.is_err() { return },
            }
            if desired.borrow_and_update().is_terminal() {
                return;
            }
            backoff = (backoff * 2).min(MAX_BACKOFF);
        }
    }

    /// Runs the query until it fails or is asked to stop.
    async fn run_once(&self, clients: &UserClients) -> Result<(), Error> {
        self.authorize()?;
        let client = clients.get(&self.identity.user).await?;

        if self.origin == QueryOrigin::OtherCluster {
            let check =
                check_progress_is_complete(&client, &self.query, &self.identity.application);
            Box::pin(check).await?;
        }

        while self.run_application(&client).await? == RunEnd::SettingsOutdated {}
        Ok(())
    }

    async fn run_application(&self, client: &Client) -> Result<RunEnd, Error> {
        let acls = match self.permissions {
            Some(_) => BrokerAcls::enabled(client),
            None => BrokerAcls::ask(client).await,
        };

        let protection = self.topic_protection(&acls).await;
        let mut options = self.options.clone();
        options.enforced_topic_configs.extend(protection);
        options.dead_letters.copies_records =
            self.copies_dead_letters.unwrap_or(!acls.may_be_enabled());

        let app = App::new(
            &self.identity.application,
            |builder| self.query.define_topology(builder),
            options,
        )?;

        let handle = app.handle();
        let mut end = Ok(RunEnd::Stopped);
        let stop = async {
            tokio::select! {
                () = self.forward_control_requests(&handle) => {}
                error = self.check_output_on_request(&handle, client) => end = Err(error),
                () = acls.wait_until_outdated() => end = Ok(RunEnd::SettingsOutdated),
                error = self.wait_for_revocation(), if self.permissions.is_some() => end = Err(error),
            }
        };
        let application = app.run_on_current_thread(client.clone(), stop);
        supervise(application, &self.skipped).await?;

        end
    }

    /// Returns the config that hides the query's own topics from users who may not read its sources, if it needs one.
    async fn topic_protection(&self, acls: &BrokerAcls) -> Option<(String, String)> {
        if self.permissions.is_some() {
            return Some(derived_from_config(&self.query));
        }
        if !acls.may_be_enabled() {
            return None;
        }

        let application = &self.identity.application;
        if !acls.can_protect_topics_of(application).await {
            tracing::warn!(
                "these brokers cannot extend the ACLs of a query's sources to its own topics; restrict access to the \
                 topics {application}-*"
            );
            return None;
        }
        Some(derived_from_sources_config(&self.query))
    }

    fn authorize(&self) -> Result<(), Error> {
        match &self.permissions {
            Some(author) => author.require_to_run(&self.query),
            None => Ok(()),
        }
    }

    /// Waits until the user who created the query loses a permission that the query needs, and returns the resulting
    /// error.
    async fn wait_for_revocation(&self) -> Error {
        loop {
            tokio::time::sleep(RECHECK_INTERVAL).await;
            if let Err(error) = self.authorize() {
                return error;
            }
        }
    }

    /// Checks the query's output whenever [`QueryRunner::check_output`] is called, and returns the first mismatch.
    async fn check_output_on_request(&self, handle: &Handle, client: &Client) -> Error {
        loop {
            self.output_check_requested.notified().await;

            match Box::pin(handle.check_output(client)).await {
                Ok(()) => {}
                Err(error @ streams::Error::OutputMismatch(_)) => return error.into(),
                // The next leader of an offline partition causes another check.
                Err(error) => {
                    tracing::warn!(%error, "failed to check the topics of query {}", self.identity.id)
                }
            }
        }
    }

    /// Reports `state` once the application has started or, after a failure, has passed its probation. Otherwise a
    /// query that fails on every attempt would appear to be running in between.
    async fn report_when_started(&self, handle: &Handle, state: QueryState) -> Infallible {
        handle.wait_until_started().await;

        let has_failed = matches!(*self.state.borrow(), QueryState::Failed(_));
        if !has_failed || !self.auto_restart {
            self.state.send_replace(state.clone());
        }

        let mut unsettled_at = Instant::now();
        while unsettled_at.elapsed() < PROBATION {
            tokio::time::sleep(PROBATION_POLL_INTERVAL).await;
            if handle.state() != AppState::Running {
                unsettled_at = Instant::now();
            }
        }

        self.is_on_probation.store(false, Ordering::Relaxed);
        self.state.send_replace(state);
        std::future::pending().await
    }

    /// Forwards pause and resume requests to the query's streams application. Returns when the query is asked to stop
    /// or terminate.
    async fn forward_control_requests(&self, handle: &Handle) {
        let mut desired = self.desired_state.clone();
        loop {
            let state = match *desired.borrow_and_update() {
                DesiredQueryState::Run => {
                    handle.resume();
                    QueryState::Running
                }
                DesiredQueryState::Pause => {
                    handle.pause();
                    QueryState::Paused
                }
                DesiredQueryState::Stop | DesiredQueryState::Terminate => return,
            };

            tokio::select! {
                // If the sender of the desired state was dropped, nothing controls the query anymore, so stop it.
                changed = desired.changed() => if changed.is_err() { return },
                never = self.report_when_started(handle, state) => match never {},
            }
        }
    }
}

/// Runs a query's application. Adds its failed expressions to `skipped`, and turns a panic into an error, so that the
/// query is reported as failed and can be restarted.
async fn supervise(
    application: impl Future<Output = Result<(), streams::Error>>,
    skipped: &SkipCounters,
) -> Result<(), Error> {
    let mut application = pin!(application);
    std::future::poll_fn(|context| {
        let poll = AssertUnwindSafe(|| application.as_mut().poll(context));
        match sql_planner::count_failed_expressions(skipped, || catch_unwind(poll)) {
            Ok(polled) => polled.map_err(Error::from),
            Err(_) => Poll::Ready(Err(Error::other(
                "internal error: the query panicked; see the server log",
            ))),
        }
    })
    .await
}

/// Deletes the local state, offsets, internal topics and dead-letter topic of an application.
async fn purge_application(clients: &UserClients, query: &QueryIdentity, options: &StreamsOptions) {
    let application = &query.application;

    if let Some(state_dir) = &options.shared_state_dir
        && let Err(error) = state_dir.delete_state(application)
    {
        tracing::warn!(%error, "failed to delete the local state of {application}");
    }

    let started = Instant::now();
    let mut backoff = INITIAL_BACKOFF;
    while let Err(error) = delete_group_and_topics(clients, query).await {
        let is_denied = matches!(error, Error::Forbidden(_));
        if is_denied || started.elapsed() >= PURGE_TIMEOUT {
            tracing::warn!(%error, "failed to delete the group {application} and its topics; delete them manually");
            return;
        }
        tokio::time::sleep(backoff).await;
        backoff = (backoff * 2).min(MAX_BACKOFF);
    }
}

async fn delete_group_and_topics(
    clients: &UserClients,
    query: &QueryIdentity,
) -> Result<(), Error> {
    let client = clients.get(&query.user).await?;
    let admin = Admin::new((*client).clone());

    admin.reset_streams_application(&query.application).await?;

    match admin
        .delete_topic(&dead_letter_topic(&query.application))
        .await
    {
        Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => Ok(()),
        deleted => Ok(deleted?),
    }
}
