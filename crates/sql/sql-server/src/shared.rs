//! The state that the threads of an engine share, and the requests to change it.

use crate::copies::Copies;
use crate::error::Error;
use crate::kept::{Kept, KeptQuery};
use crate::permissions::{Authorizer, Permissions, User};
use crate::registered::Registered;
use crate::running::State;
use parking_lot::Mutex;
use schema_registry::Cluster;
use sql_planner::{Catalog, Schemas};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::{oneshot, watch};

/// A statement that somebody waits for.
pub(crate) struct Ask {
    pub(crate) statement: String,
    /// Has the settings of the one who asks.
    pub(crate) session: Catalog,
    pub(crate) permissions: Option<Permissions>,
    pub(crate) reply: oneshot::Sender<Result<Changed, Error>>,
}

/// The answer to a statement that has changed something.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changed {
    /// The change, as ksqlDB names it: `stream/RIDES/create`.
    pub command: String,
    /// A sentence.
    pub message: String,
    /// The query that was begun.
    pub query: Option<String>,
    /// Grows with each change.
    pub number: i64,
}

/// The part of an engine that all threads see.
pub(crate) struct Shared {
    pub(crate) cluster: Cluster,
    pub(crate) copies: Copies,
    pub(crate) registered: Arc<Registered>,
    pub(crate) authorizer: Option<Arc<dyn Authorizer>>,
    /// None until the topic of statements was read once.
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

    /// The statements that the cluster keeps.
    pub(crate) async fn kept(&self) -> Arc<Kept> {
        let mut kept = self.kept.subscribe();
        let read = kept.wait_for(Option::is_some).await.map(|kept| kept.clone());
        read.ok().flatten().expect("the sender is alive and the awaited value is set")
    }

    /// The running queries, each with how it is in this process.
    pub(crate) async fn queries(&self) -> Vec<(Arc<KeptQuery>, State)> {
        let kept = self.kept().await;
        let states = self.states.lock();
        let state = |query: &Arc<KeptQuery>| {
            let own = if query.is_paused { State::Paused } else { State::Running };
            states.get(&query.id).map_or(own, |state| state.borrow().clone())
        };
        kept.queries.values().map(|query| (Arc::clone(query), state(query))).collect()
    }
}
