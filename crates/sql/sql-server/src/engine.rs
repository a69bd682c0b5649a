//! The SQL engine of a node: runs the cluster's persistent queries and materializes tables for key lookups.

use crate::copies::MaterializedTables;
use crate::error::Error;
use crate::feed::Patience;
use crate::kept::StoredQuery;
use crate::permissions::Authorizer;
use crate::registered::Registered;
use crate::running::Queries;
use crate::session::{EngineLink, Session};
use crate::shared::{EngineRequest, Shared};
use crate::statements::CommandTopic;
use crate::threads::QueryThreadPool;
use crate::time::now_millis;
use client::Client;
use parking_lot::Mutex;
use schema_registry::Cluster;
use sql_planner::{Catalog, Steer};
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use streams::{Home, Options};
use tokio::sync::{mpsc, watch};

/// Maximum number of queued statements.
const ASKING_MAX: usize = 100;
/// Timeouts for a transient query that is waiting for a topic's records.
const PATIENCE: Patience = Patience { silence_max: Duration::from_secs(30), following: None };

/// A running SQL engine. Dropping it stops the engine.
pub struct Engine {
    shared: Arc<Shared>,
    asks: mpsc::Sender<EngineRequest>,
    /// The worker threads, which are joined on drop.
    _threads: QueryThreadPool,
}

/// A handle for creating engine sessions on any thread.
#[derive(Clone)]
pub struct Entry {
    shared: Arc<Shared>,
    asks: mpsc::Sender<EngineRequest>,
}

impl Engine {
    /// Starts running a cluster's persistent queries. The cluster need not be up yet. `folder` stores state that is
    /// reused after a restart. Without an `authorizer`, every user has the permissions of the `cluster` connection.
    ///
    /// # Errors
    ///
    /// Fails if the state directory cannot be used or a thread cannot be spawned.
    pub fn start(cluster: Cluster, folder: &Path, authorizer: Option<Arc<dyn Authorizer>>) -> Result<Engine, Error> {
        let home = Home::open(folder)?;
        let count = std::thread::available_parallelism().map_or(1, usize::from);
        let threads = QueryThreadPool::start(count, &cluster).map_err(Error::said)?;
        let mut options = Options::at(&cluster.bootstrap);
        options.client.channel.security = cluster.security.clone();
        options.home = Some(home.clone());
        let queries = Queries::of_engine(threads.spawner(), options);
        let shared = Arc::new(Shared {
            copies: MaterializedTables::new(home, threads.spawner(), threads.stopped())?,
            registered: Arc::new(Registered::new(cluster.clone())),
            authorizer,
            cluster,
            kept: watch::Sender::new(None),
            states: Mutex::default(),
        });
        let (asks, asked) = mpsc::channel(ASKING_MAX);
        let (seen, stopped) = (Arc::clone(&shared), threads.stopped());
        threads.spawner().try_spawn(move |client| keep(client, seen, queries, asked, stopped));
        Ok(Engine { shared, asks, _threads: threads })
    }

    /// Returns a handle for creating sessions on other threads.
    #[must_use]
    pub fn entry(&self) -> Entry {
        Entry { shared: Arc::clone(&self.shared), asks: self.asks.clone() }
    }
}

impl Entry {
    /// Creates a session that uses `client`.
    #[must_use]
    pub fn session(&self, client: Client) -> Session {
        let catalog = Catalog::new(now_millis).with_schemas(self.shared.schemas());
        let (shared, asks) = (Arc::clone(&self.shared), self.asks.clone());
        Session::of_engine(client, catalog, PATIENCE, EngineLink { shared, asks, known: None, version: 0 })
    }

    /// Returns whether the command topic has been loaded.
    #[must_use]
    pub fn is_read(&self) -> bool {
        self.shared.kept.borrow().is_some()
    }

    /// Returns the cluster that the engine is connected to.
    #[must_use]
    pub fn cluster(&self) -> &Cluster {
        &self.shared.cluster
    }
}

/// Keeps the running queries in sync with the command topic, and handles statements that change it.
async fn keep(
    client: Client,
    shared: Arc<Shared>,
    mut queries: Queries,
    mut asks: mpsc::Receiver<EngineRequest>,
    mut stopped: watch::Receiver<bool>,
) {
    let statements = CommandTopic::new(client, Arc::clone(&shared));
    let mut positions = statements.positions();
    let mut running = BTreeMap::new();
    let work = async {
        let following = tokio::task::spawn_local(Rc::clone(&statements).follow());
        loop {
            tokio::select! {
                moved = positions.changed() => if moved.is_err() { break },
                ask = asks.recv() => {
                    let Some(ask) = ask else { break };
                    let changed = statements.change(&ask).await;
                    if changed.is_ok() {
                        adjust(&shared, &mut queries, &mut running).await;
                    }
                    // Ignore the error if the client has disconnected.
                    drop(ask.reply.send(changed));
                    continue;
                }
            }
            if *positions.borrow_and_update() >= 0 {
                adjust(&shared, &mut queries, &mut running).await;
            }
        }
        following.abort();
    };
    tokio::select! {
        () = work => {}
        _ = stopped.wait_for(|stopped| *stopped) => {}
    }
    if let Err(error) = queries.end().await {
        tracing::info!(%error, "queries stopped with an error");
    }
}

/// Starts, pauses, resumes and terminates queries to match the stored ones. `running` holds the definitions that were
/// last applied.
async fn adjust(shared: &Shared, queries: &mut Queries, running: &mut BTreeMap<String, Arc<StoredQuery>>) {
    let kept = shared.kept().await;
    let gone: Vec<String> = running.keys().filter(|id| !kept.queries.contains_key(*id)).cloned().collect();
    for id in gone {
        running.remove(&id);
        queries.forget(&id).await;
    }
    for (id, query) in &kept.queries {
        let known = running.get(id);
        if known.is_some_and(|known| Arc::ptr_eq(known, query) || **known == **query) {
            continue;
        }
        let is_steered = known.is_some_and(|known| known.paused(query.is_paused) == **query);
        if is_steered && queries.has(id) {
            let what = if query.is_paused { Steer::Pause } else { Steer::Resume };
            if let Err(error) = queries.steer(what, Some(id)).await {
                tracing::warn!(%error, "failed to pause or resume query {id}");
            }
        } else {
            // The new version of a query keeps the offsets and the state of the old one.
            queries.stop(id).await;
            match query.plan(&shared.schemas()) {
                Ok(plan) => {
                    let author = query.author.clone().and_then(|author| shared.permissions(author));
                    queries.start_as(author, id, &query.application, plan, query.is_paused).await;
                }
                Err(error) => queries.refuse(id, &query.application, &error),
            }
        }
        running.insert(id.clone(), Arc::clone(query));
    }
    *shared.states.lock() = queries.states();
}
