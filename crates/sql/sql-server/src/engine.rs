//! The SQL of a node: it runs the queries that the cluster keeps, and has copies of tables for those who ask.

use crate::copies::Copies;
use crate::error::Error;
use crate::feed::Patience;
use crate::kept::KeptQuery;
use crate::permissions::Authorizer;
use crate::registered::Registered;
use crate::running::Queries;
use crate::session::{OfEngine, Session};
use crate::shared::{Ask, Shared};
use crate::statements::Statements;
use crate::threads::Threads;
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

/// Statements that wait for those before them.
const ASKING_MAX: usize = 100;
/// How long an answer waits for records that a topic has.
const PATIENCE: Patience = Patience { silence_max: Duration::from_secs(30), following: None };

/// An engine at work. It ends with it.
pub struct Engine {
    shared: Arc<Shared>,
    asks: mpsc::Sender<Ask>,
    /// They end before it is gone.
    _threads: Threads,
}

/// Makes sessions on the thread that it is taken to.
#[derive(Clone)]
pub struct Entry {
    shared: Arc<Shared>,
    asks: mpsc::Sender<Ask>,
}

impl Engine {
    /// Begins to run the queries of a cluster, which may come up later. `folder` is for state that a restart goes on
    /// with. Without an `authorizer`, every user has the permissions of the `cluster` connection.
    ///
    /// # Errors
    /// When nothing can be kept there, or the system gives no thread.
    pub fn start(cluster: Cluster, folder: &Path, authorizer: Option<Arc<dyn Authorizer>>) -> Result<Engine, Error> {
        let home = Home::open(folder)?;
        let count = std::thread::available_parallelism().map_or(1, usize::from);
        let threads = Threads::start(count, &cluster).map_err(Error::said)?;
        let mut options = Options::at(&cluster.bootstrap);
        options.client.channel.security = cluster.security.clone();
        options.home = Some(home.clone());
        let queries = Queries::of_engine(threads.spawner(), options);
        let shared = Arc::new(Shared {
            copies: Copies::new(home, threads.spawner(), threads.stopped())?,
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

    /// For sessions on other threads.
    #[must_use]
    pub fn entry(&self) -> Entry {
        Entry { shared: Arc::clone(&self.shared), asks: self.asks.clone() }
    }
}

impl Entry {
    /// A session with these connections.
    #[must_use]
    pub fn session(&self, client: Client) -> Session {
        let catalog = Catalog::new(now_millis).with_schemas(self.shared.schemas());
        let (shared, asks) = (Arc::clone(&self.shared), self.asks.clone());
        Session::of_engine(client, catalog, PATIENCE, OfEngine { shared, asks, known: None, version: 0 })
    }

    /// Whether it is known what the cluster keeps.
    #[must_use]
    pub fn is_read(&self) -> bool {
        self.shared.kept.borrow().is_some()
    }

    /// The cluster that the engine works on.
    #[must_use]
    pub fn cluster(&self) -> &Cluster {
        &self.shared.cluster
    }
}

/// Keeps the running queries as the topic of statements wants them, and answers those who change it.
async fn keep(
    client: Client,
    shared: Arc<Shared>,
    mut queries: Queries,
    mut asks: mpsc::Receiver<Ask>,
    mut stopped: watch::Receiver<bool>,
) {
    let statements = Statements::new(client, Arc::clone(&shared));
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
                    // A client that has gone away needs no answer.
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

/// Begins, steers and ends queries until they are those that are kept. `running` has them as they were begun.
async fn adjust(shared: &Shared, queries: &mut Queries, running: &mut BTreeMap<String, Arc<KeptQuery>>) {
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
