//! The state that the threads of an engine share, and the requests to change it.

use crate::copies::MaterializedTables;
use crate::error::Error;
use crate::kept::{Kept, StoredQuery};
use crate::permissions::{Authorizer, Permissions, User};
use crate::registered::Registered;
use crate::running::State;
use parking_lot::Mutex;
use schema_registry::Cluster;
use sql_planner::{Catalog, Schemas};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::{oneshot, watch};

/// A statement submitted to the engine, with the channel for its response.
pub(crate) struct EngineRequest {
    pub(crate) statement: String,
    /// The submitting session's catalog, which supplies its settings.
    pub(crate) session: Catalog,
    pub(crate) permissions: Option<Permissions>,
    pub(crate) reply: oneshot::Sender<Result<Changed, Error>>,
}

/// The result of a statement that changed the cluster's SQL state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changed {
    /// The command ID in ksqlDB's format, such as `stream/RIDES/create`.
    pub command: String,
    /// A status message for the user.
    pub message: String,
    /// The ID of the query that was started, if any.
    pub query: Option<String>,
    /// The command sequence number, which increases with each change.
    pub number: i64,
}

/// Engine state shared by all threads.
pub(crate) struct Shared {
    pub(crate) cluster: Cluster,
    pub(crate) copies: MaterializedTables,
    pub(crate) registered: Arc<Registered>,
    pub(crate) authorizer: Option<Arc<dyn Authorizer>>,
    /// The replayed command topic. `None` until it has been loaded.
    pub(crate) kept: watch::Sender<Option<Arc<Kept>>>,
    pub(crate) states: Mutex<BTreeMap<String, watch::Receiver<State>>>,
}

impl Shared {
    pub(crate) fn schemas(&self) -> Arc<dyn Schemas> {
        Arc::clone(&self.registered) as Arc<dyn Schemas>
    }

    /// Returns the permissions of `user`, or `None` if the cluster has no authorizer.
    pub(crate) fn permissions(&self, user: User) -> Option<Permissions> {
        Some(Permissions { user, authorizer: self.authorizer.clone()?, schemas: Arc::clone(&self.registered) })
    }

    pub(crate) fn publish(&self, kept: &Kept) {
        self.copies.retain(|declaration| kept.catalog.sources().any(|source| source.declaration() == declaration));
        self.kept.send_replace(Some(Arc::new(kept.clone())));
    }

    /// Returns the replayed command topic, waiting until it has been loaded.
    pub(crate) async fn kept(&self) -> Arc<Kept> {
        let mut kept = self.kept.subscribe();
        let read = kept.wait_for(Option::is_some).await.map(|kept| kept.clone());
        read.ok().flatten().expect("the sender is alive and the awaited value is set")
    }

    /// Returns the persistent queries, each with its state in this process.
    pub(crate) async fn queries(&self) -> Vec<(Arc<StoredQuery>, State)> {
        let kept = self.kept().await;
        let states = self.states.lock();
        let state = |query: &Arc<StoredQuery>| {
            let own = if query.is_paused { State::Paused } else { State::Running };
            states.get(&query.id).map_or(own, |state| state.borrow().clone())
        };
        kept.queries.values().map(|query| (Arc::clone(query), state(query))).collect()
    }
}
