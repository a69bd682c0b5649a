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

/// How often to look for topics that a mirror has taken over or released. A promotion takes at least twice as long, so
/// a query has left its group before a failback sets the group's last offsets.
pub(crate) const RECONCILE_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait for the description of the queries' topics. Statements wait meanwhile.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(5);

/// The definition and the clearance with which a query was last started or held.
struct AppliedQuery {
    query: Arc<StoredQuery>,
    clearance: Clearance,
}

/// Applies the stored queries to a [`QueryRunner`].
pub(crate) struct Reconciler {
    pub(crate) queries: QueryRunner,
    shared: Arc<SharedEngineState>,
    /// Has the server's identity.
    client: Client,
    applied: BTreeMap<String, AppliedQuery>,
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
            describe_problem: None,
        }
    }

    /// Applies the current SQL state, which must have been loaded. Changes nothing while the cluster is unavailable.
    pub(crate) async fn reconcile(&mut self) {
        let stored = self.shared.stored_state().await;

        let has_queries = !stored.queries.is_empty() || !self.applied.is_empty();
        if has_queries {
            let Some(origins) = self.describe_topics(&stored).await else {
                return;
            };

            self.remove_terminated(&stored, &origins).await;
            for query in stored.queries.values() {
                self.apply(query, origins.clearance(query)).await;
            }
        }

        *self.shared.states.lock() = Some(self.queries.states());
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

    async fn remove_terminated(&mut self, stored: &StoredState, origins: &TopicOrigins) {
        let is_terminated = |id: &String, _: &mut AppliedQuery| !stored.queries.contains_key(id);
        let terminated: Vec<_> = self.applied.extract_if(.., is_terminated).collect();

        for (id, applied) in terminated {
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
    /// it has only been paused or resumed.
    async fn apply(&mut self, query: &Arc<StoredQuery>, clearance: Clearance) {
        let id = &query.id;
        let before = match self.applied.get(id) {
            Some(applied) if applied.clearance == clearance => Some(&applied.query),
            _ => None,
        };
        if before.is_some_and(|before| Arc::ptr_eq(before, query) || before == query) {
            return;
        }

        let differs_only_in_pause =
            before.is_some_and(|before| before.with_paused(query.is_paused) == **query);
        if differs_only_in_pause && self.queries.contains_query(id) {
            self.pause_or_resume(query).await;
        } else {
            // The offsets and state remain, because the new version of the query resumes from them.
            self.queries.stop(id);
            self.start_or_hold(query, &clearance).await;
        }

        let query = Arc::clone(query);
        self.applied
            .insert(id.clone(), AppliedQuery { query, clearance });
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
    async fn start_or_hold(&mut self, query: &StoredQuery, clearance: &Clearance) {
        let identity = QueryIdentity {
            id: query.id.clone(),
            application: query.application.clone(),
            // A query from before the cluster had ACLs gets no more than any other client from that time.
            user: query.author.clone().unwrap_or_else(User::anonymous),
        };

        match clearance {
            Clearance::Run(generations) if query.has_moved(generations.catalog) => {
                self.start(identity, query, QueryOrigin::OtherCluster).await;
            }
            Clearance::Run(_) => self.start(identity, query, QueryOrigin::ThisCluster).await,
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
    async fn start(&mut self, identity: QueryIdentity, query: &StoredQuery, origin: QueryOrigin) {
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
        let settings = QuerySettings {
            permissions: self.shared.permissions(identity.user.clone()),
            is_paused: query.is_paused,
            copies_dead_letters,
            original_topic_ids: query.original_topic_ids(),
            origin,
        };

        self.queries.start_as_user(identity, plan, settings).await;
    }
}
