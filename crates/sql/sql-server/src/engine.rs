//! The SQL engine of a node: runs the cluster's persistent queries and materializes tables for key lookups.

use crate::bounded::{BoundedResources, QueryOptions};
use crate::error::Error;
use crate::materialized::MaterializedTables;
use crate::permissions::Authorizer;
use crate::query_feed::QueryTimeouts;
use crate::query_runner::{QueryRunner, QueryState};
use crate::query_status::{ClusterQueryStatus, StatusReporter};
use crate::registry::BuiltInRegistry;
use crate::session::{EngineHandle, Session};
use crate::shared_state::{CatchUpRequests, EngineRequest, SharedEngineState};
use crate::statements::CommandTopic;
use crate::stored_state::StoredQuery;
use crate::threads::QueryThreadPool;
use crate::time::now_millis;
use client::Client;
use parking_lot::Mutex;
use schema_registry::ClusterConnectionConfig;
use sql_planner::{Catalog, QueryControl};
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use streams::{SharedStateDir, StreamsOptions};
use tokio::sync::{mpsc, watch};

/// Maximum number of queued statements.
const MAX_QUEUED_STATEMENTS: usize = 100;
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
    /// The worker threads, which are joined when the engine is dropped.
    _threads: QueryThreadPool,
}

/// A handle for creating engine sessions on any thread.
#[derive(Clone)]
pub struct SessionFactory {
    shared: Arc<SharedEngineState>,
    requests: mpsc::Sender<EngineRequest>,
}

impl Engine {
    /// Starts the engine, which runs the cluster's persistent queries. The cluster does not have to be available yet.
    /// Local state is stored in `dir` and reused after a restart. If there is no `authorizer`, every user has the same
    /// permissions as the engine's own connection, `cluster`.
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
        let threads = QueryThreadPool::start(count, &cluster).map_err(Error::other)?;
        let mut options = StreamsOptions::with_bootstrap(&cluster.bootstrap);
        options.client.channel.security = cluster.security.clone();
        // Give each query at most a sixteenth of the memory, so that several queries fit in a small container.
        let memory_share =
            usize::try_from(telemetry::memory_limit_bytes() / 16).unwrap_or(usize::MAX);
        options.memory_bytes_max = options
            .memory_bytes_max
            .min(memory_share.max(MIN_QUERY_MEMORY_BYTES));
        options.shared_state_dir = Some(state_dir.clone());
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
            cluster,
            stored_state: watch::Sender::new(None),
            catch_up_requests: CatchUpRequests::default(),
            states: Mutex::default(),
            cluster_status: ClusterQueryStatus::default(),
        });
        let (requests, request_rx) = mpsc::channel(MAX_QUEUED_STATEMENTS);
        let (seen, stopped) = (Arc::clone(&shared), threads.stop_signal());
        threads
            .spawner()
            .try_spawn(move |client| run_engine_loop(client, seen, queries, request_rx, stopped));
        let (seen, stopped) = (Arc::clone(&shared), threads.stop_signal());
        threads
            .spawner()
            .try_spawn(move |client| report_status(client, seen, reporter, stopped));
        Ok(Engine {
            shared,
            requests,
            state_dir,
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

    /// Returns a handle for creating sessions on other threads.
    #[must_use]
    pub fn session_factory(&self) -> SessionFactory {
        SessionFactory {
            shared: Arc::clone(&self.shared),
            requests: self.requests.clone(),
        }
    }
}

impl SessionFactory {
    /// Creates a session that uses `client`.
    #[must_use]
    pub fn session(&self, client: Client) -> Session {
        let catalog = Catalog::new(now_millis).with_schema_lookup(self.shared.schemas());
        let (shared, request_tx) = (Arc::clone(&self.shared), self.requests.clone());
        Session::for_engine(
            client,
            catalog,
            QUERY_TIMEOUTS,
            EngineHandle {
                shared,
                request_tx,
                cached_state: None,
                version: 0,
            },
        )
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

    /// Returns the cluster that the engine is connected to.
    #[must_use]
    pub fn cluster(&self) -> &ClusterConnectionConfig {
        &self.shared.cluster
    }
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

/// Keeps the running queries in sync with the command topic, and executes the statements that write to that topic.
async fn run_engine_loop(
    client: Client,
    shared: Arc<SharedEngineState>,
    mut queries: QueryRunner,
    mut requests: mpsc::Receiver<EngineRequest>,
    mut stopped: watch::Receiver<bool>,
) {
    let statements = CommandTopic::new(client, Arc::clone(&shared));
    let mut positions = statements.watch_position();
    let mut running = BTreeMap::new();
    let work = async {
        let following = tokio::task::spawn_local(Rc::clone(&statements).consume());
        loop {
            tokio::select! {
                moved = positions.changed() => if moved.is_err() { break },
                request = requests.recv() => {
                    let Some(request) = request else { break };
                    let changed = statements.apply_statement(&request).await;
                    if changed.is_ok() {
                        reconcile_queries(&shared, &mut queries, &mut running).await;
                    }
                    // Ignore the error if the client has disconnected.
                    drop(request.reply.send(changed));
                    continue;
                }
            }
            if *positions.borrow_and_update() >= 0 {
                reconcile_queries(&shared, &mut queries, &mut running).await;
            }
        }
        following.abort();
    };
    tokio::select! {
        () = work => {}
        _ = stopped.wait_for(|stopped| *stopped) => {}
    }
    if let Err(error) = queries.stop_all().await {
        tracing::info!(%error, "some queries were in a failed state when the engine stopped");
    }
}

/// Starts, pauses, resumes and terminates queries so that they match the definitions stored in the command topic.
/// `running` holds the definitions that were last applied.
async fn reconcile_queries(
    shared: &SharedEngineState,
    queries: &mut QueryRunner,
    running: &mut BTreeMap<String, Arc<StoredQuery>>,
) {
    let stored = shared.stored_state().await;
    let removed: Vec<String> = running
        .keys()
        .filter(|id| !stored.queries.contains_key(*id))
        .cloned()
        .collect();
    for id in removed {
        running.remove(&id);
        queries.terminate_and_purge(&id).await;
    }
    for (id, query) in &stored.queries {
        let known = running.get(id);
        if known.is_some_and(|known| Arc::ptr_eq(known, query) || **known == **query) {
            continue;
        }
        let is_steered = known.is_some_and(|known| known.with_paused(query.is_paused) == **query);
        if is_steered && queries.contains_query(id) {
            let action = if query.is_paused {
                QueryControl::Pause
            } else {
                QueryControl::Resume
            };
            if let Err(error) = queries.apply_control_action(action, Some(id)).await {
                tracing::warn!(%error, "failed to pause or resume query {id}");
            }
        } else {
            // Stop the query that is being replaced, but do not delete its offsets or state, because the new version of
            // the query resumes from them.
            queries.stop(id).await;
            match query.plan(&shared.schemas()) {
                Ok(plan) => {
                    let author = query
                        .author
                        .clone()
                        .and_then(|author| shared.permissions(author));
                    // With ACLs, a user may be allowed to read the dead-letter topic but not the sources.
                    let copies = query
                        .copies_dead_letters()
                        .unwrap_or(shared.authorizer.is_none());
                    queries
                        .start_as_user(
                            author,
                            id,
                            &query.application,
                            plan,
                            query.is_paused,
                            copies,
                        )
                        .await;
                }
                Err(error) => queries.record_start_failure(id, &query.application, &error),
            }
        }
        running.insert(id.clone(), Arc::clone(query));
    }
    *shared.states.lock() = Some(queries.states());
}
