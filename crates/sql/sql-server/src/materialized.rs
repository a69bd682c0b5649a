//! Local materialized copies of tables, for key lookups. The first lookup in a table creates its copy, which is then
//! kept up to date.

use crate::error::Error;
use crate::threads::JobSpawner;
use client::Client;
use parking_lot::Mutex;
use sql_planner::Source;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;
use streams::{SharedStateDir, TableReplica};
use tokio::sync::watch;

/// Maximum number of materialized tables. Once the limit is reached, lookups in any other table read that table's topic
/// instead.
const MAX_MATERIALIZED_TABLES: usize = 100;
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

type MaterializeResult = Option<Result<Arc<TableReplica>, Error>>;

/// The local copies of tables that this process keeps for key lookups, keyed by the statement that declares each table.
pub(crate) struct MaterializedTables {
    state_dir: SharedStateDir,
    spawner: JobSpawner,
    /// The local copy of each materialized table. A copy stops updating once the last receiver of its watch channel is
    /// dropped.
    tables: Mutex<BTreeMap<String, watch::Receiver<MaterializeResult>>>,
    stopped: watch::Receiver<bool>,
}

/// Subdirectory of the state directory that stores the local copies of materialized tables.
const TABLE_COPIES_SUBDIR: &str = "copies";

impl MaterializedTables {
    /// Creates an empty set of materialized tables, and deletes any local table copies left on disk by an earlier
    /// process.
    pub(crate) fn new(
        state_dir: SharedStateDir,
        spawner: JobSpawner,
        stopped: watch::Receiver<bool>,
    ) -> Result<MaterializedTables, Error> {
        state_dir.delete_state(TABLE_COPIES_SUBDIR)?;
        Ok(MaterializedTables {
            state_dir,
            spawner,
            tables: Mutex::default(),
            stopped,
        })
    }

    /// Returns the local copy of a table, creating the copy if this is the first lookup in the table. Waits until the
    /// copy contains all rows that existed when it was created. Returns `None` if the table must be read from its topic
    /// instead.
    pub(crate) async fn get_or_materialize(
        &self,
        table: &Arc<Source>,
    ) -> Result<Option<Arc<TableReplica>>, Error> {
        let name = table.to_create_statement();
        let (ready, new_sender) = {
            let mut known = self.tables.lock();
            match known.get(&name) {
                // A closed channel means that the copy is no longer updated, so it is created again.
                Some(ready) if ready.has_changed().is_ok() => (ready.clone(), None),
                None if known.len() >= MAX_MATERIALIZED_TABLES => return Ok(None),
                _ => {
                    let (sender, ready) = watch::channel(None);
                    known.insert(name.clone(), ready.clone());
                    (ready, Some(sender))
                }
            }
        };
        if let Some(sender) = new_sender {
            let (state_dir, table, stopped) = (
                self.state_dir.clone(),
                Arc::clone(table),
                self.stopped.clone(),
            );
            self.spawner
                .spawn(move |client| materialize(state_dir, table, client, sender, stopped))
                .await;
        }
        let mut waiting = ready.clone();
        let ready = waiting
            .wait_for(Option::is_some)
            .await
            .map(|ready| ready.clone());
        match ready {
            Ok(Some(Ok(copy))) => {
                copy.wait_until_caught_up().await;
                Ok(Some(copy))
            }
            Ok(Some(Err(error))) => {
                // Remove the failed entry, so that the next lookup tries to materialize the table again.
                self.tables.lock().remove(&name);
                Err(error)
            }
            Ok(None) | Err(_) => Err(Error::other("the process is shutting down")),
        }
    }

    /// Stops maintaining the local copies of tables for which `exists` returns false.
    pub(crate) fn retain(&self, exists: impl Fn(&str) -> bool) {
        self.tables
            .lock()
            .retain(|declaration, _| exists(declaration));
    }
}

/// Loads a table into a local copy, and keeps the copy up to date until nothing references it or partitions
/// are added to its topic.
async fn materialize(
    state_dir: SharedStateDir,
    table: Arc<Source>,
    client: Client,
    ready: watch::Sender<MaterializeResult>,
    mut stopped: watch::Receiver<bool>,
) {
    let mut hasher = DefaultHasher::new();
    table.to_create_statement().hash(&mut hasher);
    let (name, form) = (
        format!("{TABLE_COPIES_SUBDIR}/{:016x}", hasher.finish()),
        Arc::clone(&table),
    );
    let copy = TableReplica::new(&state_dir, &name, &client, &table.topic, move |key| {
        form.canonical_key(key)
    })
    .await;
    let copy = match copy {
        Ok(copy) => Arc::new(copy),
        Err(error) => {
            ready.send_replace(Some(Err(error.into())));
            return;
        }
    };
    ready.send_replace(Some(Ok(Arc::clone(&copy))));
    let follow = async {
        loop {
            let Err(error) = copy.replicate(&client).await;
            tracing::warn!(%error, "failed to update the local copy of table {}; will retry", table.name);
            tokio::time::sleep(RETRY_BACKOFF).await;
        }
    };
    tokio::select! {
        () = follow => {}
        () = ready.closed() => {}
        () = copy.wait_for_added_partitions(&client) => {}
        _ = stopped.wait_for(|stopped| *stopped) => return,
    }
    drop(copy);
    if let Err(error) = state_dir.delete_state(&name) {
        tracing::warn!(%error, "failed to delete the local copy of table {} from disk", table.name);
    }
}
