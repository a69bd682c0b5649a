//! Local materialized copies of tables, for key lookups. The first lookup in a table creates its copy, which is then
//! kept up to date.

use crate::error::Error;
use crate::threads::Spawner;
use client::Client;
use parking_lot::Mutex;
use sql_planner::Source;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;
use streams::{Home, TableReplica};
use tokio::sync::watch;

/// Maximum number of materialized tables. Further tables are read from their topics.
const COPIES_MAX: usize = 100;
const RETRY: Duration = Duration::from_secs(1);

type MaterializeResult = Option<Result<Arc<TableReplica>, Error>>;

/// The materialized tables of this process, keyed by table declaration.
pub(crate) struct MaterializedTables {
    home: Home,
    spawner: Spawner,
    /// A copy stops updating once its last receiver is dropped.
    known: Mutex<BTreeMap<String, watch::Receiver<MaterializeResult>>>,
    stopped: watch::Receiver<bool>,
}

/// Subdirectory of the state directory that stores the copies.
const FOLDER: &str = "copies";

impl MaterializedTables {
    /// Creates an empty set and deletes any copies left by an earlier process.
    pub(crate) fn new(
        home: Home,
        spawner: Spawner,
        stopped: watch::Receiver<bool>,
    ) -> Result<MaterializedTables, Error> {
        home.forget(FOLDER)?;
        Ok(MaterializedTables { home, spawner, known: Mutex::default(), stopped })
    }

    /// Returns the copy of a table, once it contains everything that the table had at the first lookup. Returns `None`
    /// if the table must be read from its topic.
    pub(crate) async fn of(&self, table: &Arc<Source>) -> Result<Option<Arc<TableReplica>>, Error> {
        let name = table.declaration();
        let (made, begins) = {
            let mut known = self.known.lock();
            match known.get(&name) {
                Some(made) => (made.clone(), None),
                None if known.len() >= COPIES_MAX => return Ok(None),
                None => {
                    let (sender, made) = watch::channel(None);
                    known.insert(name.clone(), made.clone());
                    (made, Some(sender))
                }
            }
        };
        if let Some(sender) = begins {
            let (home, table, stopped) = (self.home.clone(), Arc::clone(table), self.stopped.clone());
            self.spawner.spawn(move |client| keep(home, table, client, sender, stopped)).await;
        }
        let mut waiting = made.clone();
        let made = waiting.wait_for(Option::is_some).await.map(|made| made.clone());
        match made {
            Ok(Some(Ok(copy))) => {
                copy.wait_until_read().await;
                Ok(Some(copy))
            }
            Ok(Some(Err(error))) => {
                // Let the next lookup retry.
                self.known.lock().remove(&name);
                Err(error)
            }
            Ok(None) | Err(_) => Err(Error::said("the process is shutting down")),
        }
    }

    /// Stops the copies of tables that no longer exist.
    pub(crate) fn retain(&self, is_there: impl Fn(&str) -> bool) {
        self.known.lock().retain(|declaration, _| is_there(declaration));
    }
}

/// Creates a copy and keeps it up to date until it is no longer referenced.
async fn keep(
    home: Home,
    table: Arc<Source>,
    client: Client,
    made: watch::Sender<MaterializeResult>,
    mut stopped: watch::Receiver<bool>,
) {
    let mut hasher = DefaultHasher::new();
    table.declaration().hash(&mut hasher);
    let (name, form) = (format!("{FOLDER}/{:016x}", hasher.finish()), Arc::clone(&table));
    let copy = TableReplica::new(&home, &name, &client, &table.topic, move |key| form.plain_key(key)).await;
    let copy = match copy {
        Ok(copy) => Arc::new(copy),
        Err(error) => {
            made.send_replace(Some(Err(error.into())));
            return;
        }
    };
    made.send_replace(Some(Ok(Arc::clone(&copy))));
    let follow = async {
        loop {
            let Err(error) = copy.follow(&client).await;
            tracing::warn!(%error, "failed to update the local copy of table {}; will retry", table.name);
            tokio::time::sleep(RETRY).await;
        }
    };
    tokio::select! {
        () = follow => {}
        () = made.closed() => {}
        _ = stopped.wait_for(|stopped| *stopped) => return,
    }
    drop(copy);
    if let Err(error) = home.forget(&name) {
        tracing::warn!(%error, "failed to delete the local copy of table {} from disk", table.name);
    }
}
