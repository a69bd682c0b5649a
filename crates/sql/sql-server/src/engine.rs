//! The SQL engine of a node: runs the cluster's persistent queries and materializes tables for key lookups.

use crate::bounded::{BoundedResources, QueryOptions};
use crate::error::Error;
use crate::materialized::MaterializedTables;
use crate::permissions::{Authorizer, User};
use crate::query_feed::QueryTimeouts;
use crate::query_runner::{QueryRunner, QueryState};
use crate::query_status::{ClusterQueryStatus, StatusReporter};
use crate::reconciler::{RECONCILE_INTERVAL, Reconciler};
use crate::registry::BuiltInRegistry;
use crate::session::{EngineHandle, Session};
use crate::shared_state::{CatchUpRequests, CommandResult, EngineRequest, SharedEngineState};
use crate::statements::CommandTopic;
use crate::stored_state::StoredQuery;
use crate::threads::{CLIENT_ID, QueryThreadPool};
use crate::time::now_millis;
use crate::user_clients::{BrokerIdentity, UserClient, UserClients, channel_options};
use client::{Admin, Client};
use parking_lot::Mutex;
use schema_registry::ClusterConnectionConfig;
use sql_planner::Catalog;
use std::collections::BTreeSet;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use streams::{GroupProtocol, SharedStateDir, StreamsOptions};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

/// Maximum number of queued statements, and of statements in progress.
const MAX_QUEUED_STATEMENTS: usize = 100;
/// How long the tasks of a crashed engine stay unassigned, and their results stale. It exceeds the timeout of a query's
/// transactions, so a thread that is busy for this long could not commit anyway.
const SESSION_TIMEOUT: Duration = Duration::from_secs(15);

/// How long a stopping engine waits for the others to take over its tasks. They notice within a heartbeat interval.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(6);
const HANDOVER_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The time between two attempts to compute a view again whose topic has been created again.
const REBUILD_INTERVAL: Duration = Duration::from_secs(5);

/// The smallest memory budget of a persistent query, in bytes.
const MIN_QUERY_MEMORY_BYTES: usize = 16 << 20;
/// Timeouts for a transient query that is waiting for a topic's records.
const QUERY_TIMEOUTS: QueryTimeouts = QueryTimeouts {
    stall_timeout: Duration::from_secs(30),
    push_idle_timeout: None,
};

/// A running SQL engine. Dropping it stops the engine.
pub struct Engine {
    shared: Arc<SharedEngineState>,
    requests: mpsc::Sender<EngineRequest>,
    state_dir: SharedStateDir,
    clients: UserClients,
    /// The worker threads, which are joined when the engine is dropped.
    _threads: QueryThreadPool,
}

/// A handle for creating engine sessions. It must be used on only one async runtime, to which its clients belong.
#[derive(Clone)]
pub struct SessionFactory {
    clients: Arc<UserClients>,
    shared: Arc<SharedEngineState>,
    requests: mpsc::Sender<EngineRequest>,
}

impl Engine {
    /// Starts the engine, which runs the cluster's persistent queries. The cluster does not have to be available yet.
    /// Local state is stored in `dir` and reused after a restart.
    ///
    /// With an `authorizer`, the engine impersonates each user, which the brokers must allow to the principal of
    /// `cluster`. Without one, every user has the same permissions as that principal.
    ///
    /// # Errors
    ///
    /// Fails if the state directory or the export store cannot be used, or a thread cannot be spawned.
    pub fn start(
        cluster: ClusterConnectionConfig,
        dir: &Path,
        authorizer: Option<Arc<dyn Authorizer>>,
        query_options: &QueryOptions,
    ) -> Result<Engine, Error> {
        let state_dir = SharedStateDir::open(dir)?;
        let bounded = Arc::new(BoundedResources::for_server(
            query_options,
            state_dir.path().join("spill"),
        )?);

        let count = std::thread::available_parallelism().map_or(1, usize::from);
        let identity = match authorizer {
            Some(_) => BrokerIdentity::User,
            None => BrokerIdentity::Server,
        };
        let clients = UserClients::new(cluster.clone(), identity, CLIENT_ID);
        let threads = QueryThreadPool::start(count, &clients).map_err(Error::other)?;

        let options = persistent_query_options(&cluster, &state_dir);
        let queries = QueryRunner::for_engine(threads.spawner(), options);
        let reporter = StatusReporter::new(state_dir.process_id());

        let shared = Arc::new(SharedEngineState {
            materialized_tables: MaterializedTables::new(
                state_dir.clone(),
                threads.spawner(),
                threads.stop_signal(),
            )?,
            registry: Arc::new(BuiltInRegistry::new(cluster.clone())),
            authorizer,
            bounded,
            stored_state: watch::Sender::new(None),
            catch_up_requests: CatchUpRequests::default(),
            states: Mutex::default(),
            cluster_status: ClusterQueryStatus::default(),
        });
        let (requests, request_rx) = mpsc::channel(MAX_QUEUED_STATEMENTS);

        let engine_state = Arc::clone(&shared);
        let stopped = threads.stop_signal();
        spawn_as_server(&threads, &cluster, move |clients| {
            run_engine_loop(clients, engine_state, queries, request_rx, stopped)
        });

        let reporter_state = Arc::clone(&shared);
        let stopped = threads.stop_signal();
        spawn_as_server(&threads, &cluster, move |clients| {
            report_status(clients.server, reporter_state, reporter, stopped)
        });

        Ok(Engine {
            shared,
            requests,
            state_dir,
            clients,
            _threads: threads,
        })
    }

    /// Returns a function that sets how many more bytes the state of queries and the spill files may each take on disk.
    /// A query or statement that needs more fails. Call it periodically with a new measurement.
    pub fn disk_space_limiter(&self) -> impl Fn(u64) + Send + use<> {
        let state_dir = self.state_dir.clone();
        let bounded = Arc::clone(&self.shared.bounded);

        move |available_bytes| {
            state_dir.limit_disk_space(available_bytes);
            bounded.engine.limit_disk_space(available_bytes);
        }
    }

    /// Returns a handle for creating sessions on another thread. `client_id` is the Kafka client ID of its sessions.
    #[must_use]
    pub fn session_factory(&self, client_id: &'static str) -> SessionFactory {
        SessionFactory {
            clients: Arc::new(self.clients.for_another_runtime(client_id)),
            shared: Arc::clone(&self.shared),
            requests: self.requests.clone(),
        }
    }
}

impl SessionFactory {
    /// Opens a session that acts as `user`.
    ///
    /// # Errors
    ///
    /// Fails if no broker is reachable, or if the brokers do not let the engine impersonate the user.
    pub async fn open(&self, user: User) -> Result<Session, Error> {
        let client = self.clients.get(&user).await?;

        Ok(self.open_with_client(user, &client))
    }

    /// Opens a session for a user who already has a client.
    pub(crate) fn open_with_client(&self, user: User, client: &UserClient) -> Session {
        let catalog =
            Catalog::new(now_millis).with_schema_lookup(self.shared.schemas_of(user.clone()));

        let engine = EngineHandle {
            shared: Arc::clone(&self.shared),
            request_tx: self.requests.clone(),
            user,
            cached_state: None,
            version: 0,
        };
        Session::for_engine(client, catalog, QUERY_TIMEOUTS, engine)
    }

    /// Waits until a broker accepts connections.
    pub(crate) async fn wait_for_cluster(&self) {
        self.clients.wait_for_cluster().await;
    }

    /// Returns whether the command topic has been loaded.
    #[must_use]
    pub fn is_read(&self) -> bool {
        self.shared.stored_state.borrow().is_some()
    }

    /// Returns the number of persistent queries that have failed on any node.
    pub(crate) async fn failed_query_count(&self) -> usize {
        if !self.is_read() {
            return 0;
        }
        self.shared
            .queries()
            .await
            .iter()
            .filter(|(_, state)| matches!(state, QueryState::Failed(_)))
            .count()
    }
}

/// The clients of a job that does the engine's own work.
struct EngineClients {
    /// Has the server's identity. It is only for the engine's own topics, never for a user's data.
    server: Client,
    users: Rc<UserClients>,
}

/// Runs `job` once the cluster is reachable, unless the engine stops first.
fn spawn_as_server<F: Future<Output = ()> + 'static>(
    threads: &QueryThreadPool,
    cluster: &ClusterConnectionConfig,
    job: impl FnOnce(EngineClients) -> F + Send + 'static,
) {
    let cluster = cluster.clone();
    let mut stopped = threads.stop_signal();

    threads.spawner().try_spawn(move |users| async move {
        let server = tokio::select! {
            client = schema_registry::connect_with_options(cluster, channel_options(CLIENT_ID)) => client,
            _ = stopped.wait_for(|stopped| *stopped) => return,
        };

        job(EngineClients { server, users }).await;
    });
}

/// Exchanges the status of queries with the other engines until the engine stops.
async fn report_status(
    client: Client,
    shared: Arc<SharedEngineState>,
    reporter: StatusReporter,
    mut stopped: watch::Receiver<bool>,
) {
    tokio::select! {
        () = reporter.run(client, &shared.cluster_status, || shared.states.lock().clone()) => {}
        _ = stopped.wait_for(|stopped| *stopped) => {}
    }
}

/// Returns the options of persistent queries. They have no credentials, because each query gets the client of its
/// author.
fn persistent_query_options(
    cluster: &ClusterConnectionConfig,
    state_dir: &SharedStateDir,
) -> StreamsOptions {
    let mut options = StreamsOptions::with_bootstrap(&cluster.bootstrap);
    options.shared_state_dir = Some(state_dir.clone());
    options.group_protocol = GroupProtocol::Classic;
    options.session_timeout = SESSION_TIMEOUT;

    // Give each query at most a sixteenth of the memory, so that several queries fit in a small container.
    let memory_share = usize::try_from(telemetry::memory_limit_bytes() / 16).unwrap_or(usize::MAX);
    options.memory_bytes_max = options
        .memory_bytes_max
        .min(memory_share.max(MIN_QUERY_MEMORY_BYTES));
    options
}

/// Keeps the running queries in sync with the command topic, and executes the statements that write to that topic.
async fn run_engine_loop(
    clients: EngineClients,
    shared: Arc<SharedEngineState>,
    queries: QueryRunner,
    mut requests: mpsc::Receiver<EngineRequest>,
    mut stopped: watch::Receiver<bool>,
) {
    let mut reconciler = Reconciler::new(queries, Arc::clone(&shared), clients.server.clone());
    let admin = Admin::new(clients.server.clone());
    let statements = CommandTopic::new(clients.server, clients.users, shared);
    let work = execute_and_reconcile(&statements, &mut reconciler, &mut requests);

    tokio::select! {
        () = work => {}
        _ = stopped.wait_for(|stopped| *stopped) => {}
    }
    if let Err(error) = reconciler.queries.stop_all().await {
        tracing::info!(%error, "some queries were in a failed state when the engine stopped");
    }

    let groups = reconciler
        .queries
        .list()
        .into_iter()
        .map(|query| query.group);
    let handover = wait_for_handover(&admin, groups.collect());
    if !matches!(
        tokio::time::timeout(HANDOVER_TIMEOUT, handover).await,
        Ok(Ok(()))
    ) {
        tracing::warn!("stopping before the other SQL servers have taken over all queries");
    }
}

/// Waits until `groups` have finished the rebalances that this engine has started by leaving them.
///
/// A coordinator stores a classic group only when a rebalance ends. If the broker of this node stopped earlier, the
/// next coordinator would load the group with this engine's member, and wait a whole session timeout for it.
async fn wait_for_handover(admin: &Admin, groups: BTreeSet<String>) -> Result<(), client::Error> {
    if groups.is_empty() {
        return Ok(());
    }

    let states = ["PreparingRebalance", "CompletingRebalance"].map(str::to_owned);
    loop {
        let rebalancing = admin.list_groups(&states, &[]).await?;
        if !rebalancing.iter().any(|group| groups.contains(&group.id)) {
            return Ok(());
        }

        tokio::time::sleep(HANDOVER_POLL_INTERVAL).await;
    }
}

/// Executes `requests`, and reconciles the queries after each statement, after each change of the command topic, and
/// at intervals. Returns when all senders of requests have been dropped.
async fn execute_and_reconcile(
    statements: &Rc<CommandTopic>,
    reconciler: &mut Reconciler,
    requests: &mut mpsc::Receiver<EngineRequest>,
) {
    // The position is negative until the command topic has been loaded.
    let mut positions = statements.watch_position();
    let following = tokio::task::spawn_local(Rc::clone(statements).consume());
    let mut applying = JoinSet::new();
    let mut rebuilding = JoinSet::new();
    let mut reconcile_at = Instant::now() + RECONCILE_INTERVAL;

    loop {
        tokio::select! {
            () = tokio::time::sleep_until(reconcile_at) => {
                let is_loaded = *positions.borrow() >= 0;
                if is_loaded {
                    reconciler.reconcile().await;
                }
                reconcile_at = Instant::now() + RECONCILE_INTERVAL;

                rebuilding.try_join_next();
                let views = reconciler.views_to_rebuild();
                if rebuilding.is_empty() && !views.is_empty() {
                    rebuilding.spawn_local(rebuild_views(Rc::clone(statements), views.to_vec()));
                }
            }
            moved = positions.changed() => {
                if moved.is_err() {
                    break;
                }
                let is_loaded = *positions.borrow_and_update() >= 0;
                if is_loaded {
                    reconciler.reconcile().await;
                }
            }
            request = requests.recv(), if applying.len() < MAX_QUEUED_STATEMENTS => {
                let Some(request) = request else { break };

                let statements = Rc::clone(statements);
                applying.spawn_local(async move {
                    let outcome = statements.apply_statement(&request).await;
                    (request, outcome)
                });
            }
            Some(applied) = applying.join_next() => match applied {
                Ok((request, outcome)) => {
                    // Reconcile first, so that the response can wait for a replaced query to stop.
                    if outcome.is_ok() {
                        reconciler.reconcile().await;
                    }
                    respond(&reconciler.queries, request, outcome);
                }
                Err(error) => tracing::error!(%error, "a statement panicked"),
            },
        }
    }

    following.abort();
}

/// Tries to compute `views` again, and waits until the next attempt is due. They stay failed unless it succeeds.
async fn rebuild_views(statements: Rc<CommandTopic>, views: Vec<Arc<StoredQuery>>) {
    for view in views {
        let name = &view.into;
        match statements.rebuild_view(&view).await {
            Ok(()) => {
                tracing::info!("computing view {name} again, because its topic was created again")
            }
            Err(error) => tracing::debug!(%error, "cannot compute view {name} again"),
        }
    }

    tokio::time::sleep(REBUILD_INTERVAL).await;
}

/// Responds to a statement once the query that it has replaced, if any, no longer processes records.
fn respond(queries: &QueryRunner, request: EngineRequest, outcome: Result<CommandResult, Error>) {
    let started = outcome
        .as_ref()
        .ok()
        .and_then(|result| result.query.as_deref());
    let predecessor = started.map(|id| queries.wait_for_predecessor(id));

    tokio::task::spawn_local(async move {
        if let Some(predecessor) = predecessor {
            predecessor.await;
        }

        // Ignore the error if the client has disconnected.
        drop(request.reply.send(outcome));
    });
}
