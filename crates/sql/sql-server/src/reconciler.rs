//! Starts, pauses, resumes and terminates an engine's queries, so that they match the definitions in the command topic
//! and run only while no mirror is copying their topics.

use crate::cutover::{Clearance, TopicOrigins};
use crate::permissions::User;
use crate::query_runner::{QueryIdentity, QueryOrigin, QueryRunner, QuerySettings, QueryState};
use crate::shared_state::SharedEngineState;
use crate::stored_state::{StoredQuery, StoredState};
use client::Client;
use sql_planner::QueryControl;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How often to look for topics that a mirror has taken over or released. A promotion takes at least twice as long, so
/// a query has left its group before a failback sets the group's last offsets.
pub(crate) const RECONCILE_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait for the description of the queries' topics. Statements wait meanwhile.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a query's topic must be missing before the query fails. A broker may not know a new topic yet.
const DELETION_DELAY: Duration = Duration::from_secs(3);

/// The definition and the clearance with which a query was last started or held.
struct AppliedQuery {
    query: Arc<StoredQuery>,
    clearance: Clearance,
    /// See [`TopicOrigins::result_leaderships`].
    result_leaderships: i64,
}

/// Applies the stored queries to a [`QueryRunner`].
pub(crate) struct Reconciler {
    pub(crate) queries: QueryRunner,
    shared: Arc<SharedEngineState>,
    /// Has the server's identity.
    client: Client,
    applied: BTreeMap<String, AppliedQuery>,
    /// Since when each query has lacked one of its topics.
    lacks_topic_since: BTreeMap<String, Instant>,
    /// The views that were held at the last reconciliation, and have a new result topic.
    views_to_rebuild: Vec<Arc<StoredQuery>>,
    /// The last logged reason why the topics could not be described.
    describe_problem: Option<String>,
}

impl Reconciler {
    pub(crate) fn new(
        queries: QueryRunner,
        shared: Arc<SharedEngineState>,
        client: Client,
    ) -> Reconciler {
        Reconciler {
            queries,
            shared,
            client,
            applied: BTreeMap::new(),
            lacks_topic_since: BTreeMap::new(),
            views_to_rebuild: Vec::new(),
            describe_problem: None,
        }
    }

    /// Applies the current SQL state, which must have been loaded. Changes nothing while the cluster is unavailable.
    pub(crate) async fn reconcile(&mut self) {
        let stored = self.shared.stored_state().await;

        self.views_to_rebuild.clear();

        let has_queries = !stored.queries.is_empty() || !self.applied.is_empty();
        if has_queries {
            let Some(origins) = self.describe_topics(&stored).await else {
                return;
            };

            self.remove_terminated(&stored, &origins).await;
            for query in stored.queries.values() {
                let clearance = self.clearance(query, &origins);
                let has_failed = matches!(clearance, Clearance::Incomplete(_));
                if has_failed && query.is_view() && origins.has_new_result(query) {
                    self.views_to_rebuild.push(Arc::clone(query));
                }

                self.apply(query, clearance, &stored).await;
                self.check_result_after_election(query, &origins);
            }
        }

        *self.shared.states.lock() = Some(self.queries.states());
    }

    /// Returns the views that have stopped because their topics were created again.
    pub(crate) fn views_to_rebuild(&self) -> &[Arc<StoredQuery>] {
        &self.views_to_rebuild
    }

    /// Describes the topics of the stored and the applied queries. Returns `None` on failure, which is logged unless it
    /// repeats the previous one.
    async fn describe_topics(&mut self, stored: &StoredState) -> Option<TopicOrigins> {
        let applied = self.applied.values().map(|applied| &*applied.query);
        let queries: Vec<&StoredQuery> = stored
            .queries
            .values()
            .map(Arc::as_ref)
            .chain(applied)
            .collect();

        let describe = TopicOrigins::describe(&self.client, &queries);
        let problem = match tokio::time::timeout(DESCRIBE_TIMEOUT, describe).await {
            Ok(Ok(origins)) => {
                self.describe_problem = None;
                return Some(origins);
            }
            Ok(Err(error)) => error.to_string(),
            Err(_) => "timed out".to_owned(),
        };

        if self.describe_problem.as_ref() != Some(&problem) {
            tracing::warn!(%problem, "cannot start or stop queries: failed to describe their topics");
            self.describe_problem = Some(problem);
        }
        None
    }

    /// Returns whether a query may run, given the mirrors and the topics that have been deleted.
    fn clearance(&mut self, query: &StoredQuery, origins: &TopicOrigins) -> Clearance {
        let clearance = origins.clearance(query);

        if matches!(clearance, Clearance::Run(_))
            && let Some(error) = origins.find_deleted_topic(query)
        {
            let since = self.lacks_topic_since.entry(query.id.clone());
            let is_certain = since.or_insert_with(Instant::now).elapsed() >= DELETION_DELAY;

            return if is_certain {
                Clearance::Incomplete(error)
            } else {
                clearance
            };
        }

        self.lacks_topic_since.remove(&query.id);
        clearance
    }

    /// Makes a query check its result if that has a new leader, which may lack records. An idle one would not notice.
    fn check_result_after_election(&mut self, query: &StoredQuery, origins: &TopicOrigins) {
        let applied = self
            .applied
            .get_mut(&query.id)
            .expect("the query should have been applied");
        let current = origins.result_leaderships(query);

        if std::mem::replace(&mut applied.result_leaderships, current) != current {
            self.queries.check_output(&query.id);
        }
    }

    async fn remove_terminated(&mut self, stored: &StoredState, origins: &TopicOrigins) {
        let is_terminated = |id: &String, _: &mut AppliedQuery| !stored.queries.contains_key(id);
        let terminated: Vec<_> = self.applied.extract_if(.., is_terminated).collect();

        for (id, applied) in terminated {
            self.lacks_topic_since.remove(&id);

            // The query still exists, and servers of a later release continue from its state.
            if stored.newer_queries.contains(&id) {
                self.queries.stop(&id);
                continue;
            }

            match origins.clearance(&applied.query) {
                // A mirror never passes on a deletion, because its copy may be all that remains after a mistake.
                Clearance::ReadOnly(_) => self.queries.stop(&id),
                Clearance::Run(_) | Clearance::Incomplete(_) => {
                    self.queries.terminate_and_purge(&id).await;
                }
            }
        }
    }

    /// Brings one query into line with its definition and `clearance`. It is restarted unless nothing has changed, or
    /// it has only been renamed, paused or resumed.
    async fn apply(
        &mut self,
        query: &Arc<StoredQuery>,
        clearance: Clearance,
        stored: &StoredState,
    ) {
        let id = &query.id;
        let before = match self.applied.get(id) {
            Some(applied) if applied.clearance == clearance => Some(&applied.query),
            _ => None,
        };
        if before.is_some_and(|before| Arc::ptr_eq(before, query) || before == query) {
            return;
        }

        // A view that is computed again no longer needs its earlier group and internal topics.
        let old = self.applied.get(id);
        if old.is_some_and(|old| old.query.application != query.application)
            && matches!(clearance, Clearance::Run(_))
        {
            self.queries.terminate_and_purge(id).await;
        }

        let can_continue = before.is_some_and(|before| before.runs_like(query));
        if can_continue && self.queries.contains_query(id) {
            self.pause_or_resume(query).await;
        } else {
            // The offsets and state remain, because the new version of the query resumes from them.
            self.queries.stop(id);
            self.start_or_hold(query, &clearance, stored).await;
        }

        let applied = AppliedQuery {
            query: Arc::clone(query),
            clearance,
            result_leaderships: self.applied.get(id).map_or(0, |old| old.result_leaderships),
        };
        self.applied.insert(id.clone(), applied);
    }

    async fn pause_or_resume(&mut self, query: &StoredQuery) {
        let id = &query.id;
        let action = if query.is_paused {
            QueryControl::Pause
        } else {
            QueryControl::Resume
        };

        if let Err(error) = self.queries.apply_control_action(action, Some(id)).await {
            tracing::warn!(%error, "failed to pause or resume query {id}");
        }
    }

    /// Starts a query if it has clearance to run, and otherwise lists it with the reason that it does not run.
    async fn start_or_hold(
        &mut self,
        query: &StoredQuery,
        clearance: &Clearance,
        stored: &StoredState,
    ) {
        let identity = QueryIdentity {
            id: query.id.clone(),
            application: query.application.clone(),
            // A query from before the cluster had ACLs gets no more than any other client from that time.
            user: query.author.clone().unwrap_or_else(User::anonymous),
        };

        match clearance {
            Clearance::Run(generations) => {
                let origin = if query.has_moved(generations.catalog) {
                    QueryOrigin::OtherCluster
                } else {
                    QueryOrigin::ThisCluster
                };
                self.start(identity, query, origin, stored).await;
            }
            Clearance::ReadOnly(reason) => {
                self.queries
                    .hold(identity, QueryState::ReadOnly(reason.clone()));
            }
            Clearance::Incomplete(reason) => {
                self.queries
                    .hold(identity, QueryState::Failed(reason.clone()));
            }
        }
    }

    /// Plans and starts a query. A query that cannot be planned is listed as failed.
    async fn start(
        &mut self,
        identity: QueryIdentity,
        query: &StoredQuery,
        origin: QueryOrigin,
        stored: &StoredState,
    ) {
        let plan = match query.plan(&self.shared.planning_services(&identity.user)) {
            Ok(plan) => plan,
            Err(error) => {
                return self
                    .queries
                    .hold(identity, QueryState::Failed(error.to_string()));
            }
        };

        // With ACLs, a copy of a record needs the consent of the query's author.
        let has_known_acls = self.shared.authorizer.is_some();
        let copies_dead_letters = query
            .copies_dead_letters()
            .or(has_known_acls.then_some(false));
        let writes_too =
            |other: &Arc<StoredQuery>| other.topic == query.topic && other.id != query.id;

        let settings = QuerySettings {
            shares_result: stored.queries.values().any(writes_too),
            permissions: self.shared.permissions(identity.user.clone()),
            is_paused: query.is_paused,
            copies_dead_letters,
            original_topic_ids: query.original_topic_ids(),
            origin,
        };

        self.queries.start_as_user(identity, plan, settings).await;
    }
}
