//! The state that the threads of an engine share, and the requests to change it.

use crate::bounded::BoundedResources;
use crate::error::Error;
use crate::materialized::MaterializedTables;
use crate::permissions::{Authorizer, Permissions, User};
use crate::query_runner::{LocalQueryStatus, QueryState};
use crate::query_status::ClusterQueryStatus;
use crate::registry::BuiltInRegistry;
use crate::stored_state::{COMMAND_TOPIC, PlanningServices, StoredQuery, StoredState};
use crate::time::now_millis;
use fair_share::Turn;
use parking_lot::Mutex;
use sql_planner::{Catalog, SchemaLookup};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, oneshot, watch};

/// How long a statement waits for its engine to read the changes of other engines.
pub(crate) const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// The progress of an engine's reads to the end of the command topic. Concurrent statements share one read.
#[derive(Default)]
pub(crate) struct CatchUpRequests {
    pub(crate) requested: Notify,
    /// The number of requests so far.
    pub(crate) request_count: AtomicU64,
    /// The number of requests that were made before the last finished read started.
    pub(crate) served_count: watch::Sender<u64>,
}

/// A statement submitted to the engine, with the channel for its response.
pub(crate) struct EngineRequest {
    pub(crate) command: Command,
    /// The catalog of the session that submitted the statement. It supplies the session's settings.
    pub(crate) session: Catalog,
    pub(crate) user: User,
    /// Keeps the user's next change out of the queue, even if the client disconnects.
    pub(crate) _turn: Turn,
    pub(crate) reply: oneshot::Sender<Result<CommandResult, Error>>,
}

/// What an [`EngineRequest`] changes.
pub(crate) enum Command {
    Statement(String),
    /// Computes the view with this query ID again. Only an engine requests that.
    RebuildView(String),
}

/// The result of a statement that changed the cluster's SQL state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandResult {
    /// The command ID in ksqlDB's format, such as `stream/RIDES/create`.
    pub command: String,
    /// A status message for the user.
    pub message: String,
    /// The ID of the query that was started, if any.
    pub query: Option<String>,
    /// The command sequence number, which increases with each change.
    pub sequence_number: i64,
}

/// Engine state shared by all threads.
pub(crate) struct SharedEngineState {
    pub(crate) bounded: Arc<BoundedResources>,
    pub(crate) materialized_tables: MaterializedTables,
    pub(crate) registry: Arc<BuiltInRegistry>,
    pub(crate) authorizer: Option<Arc<dyn Authorizer>>,
    /// The SQL state built by replaying the command topic. `None` until the topic has been loaded.
    pub(crate) stored_state: watch::Sender<Option<Arc<StoredState>>>,
    pub(crate) catch_up_requests: CatchUpRequests,
    /// The status of each persistent query in this process. `None` until the queries have been started.
    pub(crate) states: Mutex<Option<BTreeMap<String, LocalQueryStatus>>>,
    /// The status that all engines have reported.
    pub(crate) cluster_status: ClusterQueryStatus,
}

impl SharedEngineState {
    pub(crate) fn schemas(&self) -> Arc<dyn SchemaLookup> {
        Arc::clone(&self.registry) as Arc<dyn SchemaLookup>
    }

    /// Returns the permissions of `user`, or `None` if the cluster has no authorizer.
    pub(crate) fn permissions(&self, user: User) -> Option<Permissions> {
        Some(Permissions {
            user,
            authorizer: self.authorizer.clone()?,
            schemas: Arc::clone(&self.registry),
        })
    }

    /// Returns the schemas that `user` may read.
    pub(crate) fn schemas_of(&self, user: User) -> Arc<dyn SchemaLookup> {
        match self.permissions(user) {
            Some(permissions) => permissions.schema_lookup(),
            None => self.schemas(),
        }
    }

    pub(crate) fn planning_services(&self, user: &User) -> PlanningServices {
        PlanningServices {
            schemas: self.schemas_of(user.clone()),
            view_planner: self.bounded.view_planner(user.name(), user.account()),
        }
    }

    pub(crate) fn publish_state(&self, stored: &StoredState) {
        self.materialized_tables.retain(|declaration| {
            stored
                .catalog
                .sources()
                .any(|source| source.to_create_statement() == declaration)
        });
        self.stored_state
            .send_replace(Some(Arc::new(stored.clone())));
    }

    /// Returns the SQL state built from the command topic, waiting until the topic has been loaded.
    pub(crate) async fn stored_state(&self) -> Arc<StoredState> {
        let mut stored = self.stored_state.subscribe();
        let read = stored
            .wait_for(Option::is_some)
            .await
            .map(|stored| stored.clone());
        read.ok()
            .flatten()
            .expect("the sender is alive and the awaited value is set")
    }

    /// Waits until the SQL state includes every change that any engine has acknowledged. If the command topic is
    /// unavailable, logs a warning and returns, so that statements such as `SHOW QUERIES` still work.
    pub(crate) async fn catch_up(&self) {
        let requests = &self.catch_up_requests;
        let request_number = requests.request_count.fetch_add(1, Ordering::SeqCst) + 1;
        requests.requested.notify_one();

        let mut served_count = requests.served_count.subscribe();
        let served = served_count.wait_for(|count| *count >= request_number);
        if tokio::time::timeout(CATCH_UP_TIMEOUT, served)
            .await
            .is_err()
        {
            tracing::warn!(
                "timed out reading {COMMAND_TOPIC}; using the last known streams, tables and queries"
            );
        }
    }

    /// Returns the persistent queries, each with its state in the cluster.
    pub(crate) async fn queries(&self) -> Vec<(Arc<StoredQuery>, QueryState)> {
        let stored = self.stored_state().await;
        let now_ms = now_millis();

        let with_state =
            |query: &Arc<StoredQuery>| (Arc::clone(query), self.own_state(query, now_ms));
        let mut queries = Vec::from_iter(stored.queries.values().map(with_state));

        if queries
            .iter()
            .any(|(_, state)| matches!(state, QueryState::Failed(_)))
        {
            for (query, state) in &mut queries {
                if let Some(error) = self.error_of(&stored, query, now_ms) {
                    *state = QueryState::Failed(error);
                }
            }
        }

        queries
    }

    /// Fails if one of `topics` holds the result of a query that has failed.
    pub(crate) async fn check_results_are_current(&self, topics: &[String]) -> Result<(), Error> {
        let stored = self.stored_state().await;
        let now_ms = now_millis();

        for query in topics.iter().flat_map(|topic| creators_of(&stored, topic)) {
            if let Some(error) = self.error_of(&stored, query, now_ms) {
                let StoredQuery { into, id, .. } = query;
                let message =
                    format!("{into} is out of date, because query {id} has failed: {error}");
                return Err(Error::query("55000", message));
            }
        }

        Ok(())
    }

    /// Returns the error of a query that has failed, or reads the result of one that has.
    fn error_of(&self, stored: &StoredState, query: &StoredQuery, now_ms: i64) -> Option<String> {
        if let QueryState::Failed(error) = self.own_state(query, now_ms) {
            return Some(error);
        }

        // The failed query is not named, because the user may not be allowed to see it.
        let mut visited = BTreeSet::from([query.topic.as_str()]);
        for source in query.topic_ids.keys() {
            let mut pending = vec![source.as_str()];

            while let Some(topic) = pending.pop() {
                if !visited.insert(topic) {
                    continue;
                }

                for upstream in creators_of(stored, topic) {
                    if matches!(self.own_state(upstream, now_ms), QueryState::Failed(_)) {
                        return Some(format!(
                            "source topic {source} comes from a query that has failed; see SHOW QUERIES"
                        ));
                    }
                    pending.extend(upstream.topic_ids.keys().map(String::as_str));
                }
            }
        }

        None
    }

    fn own_state(&self, query: &StoredQuery, now_ms: i64) -> QueryState {
        if let Some(error) = self.cluster_status.error(&query.id, now_ms) {
            return QueryState::Failed(error);
        }

        // This engine may have failed to report its own error, for example because the brokers are unreachable.
        let local = self
            .states
            .lock()
            .as_ref()
            .and_then(|states| states.get(&query.id).cloned());
        match local.map(|local| local.state.borrow().clone()) {
            Some(state @ (QueryState::Failed(_) | QueryState::ReadOnly(_))) => state,
            _ if query.is_paused => QueryState::Paused,
            _ => QueryState::Running,
        }
    }
}

/// Returns the queries that have created a stream, table or view on `topic`.
fn creators_of<'a>(
    stored: &'a StoredState,
    topic: &'a str,
) -> impl Iterator<Item = &'a StoredQuery> {
    let queries = stored.queries.values().map(Arc::as_ref);

    queries.filter(move |query| query.topic == topic && query.is_creator())
}
