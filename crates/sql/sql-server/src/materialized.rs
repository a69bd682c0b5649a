//! Local materialized copies of tables, for key lookups. The first lookup in a table creates its copy, which is then
//! kept up to date.
//!
//! With ACLs, each principal has its own copies, which are read with its own client. A copy is therefore charged to
//! that principal's quota, and is deleted when the principal may no longer read the table.

use crate::error::Error;
use crate::permissions::User;
use crate::threads::JobSpawner;
use crate::user_clients::{UserClient, UserClients};
use parking_lot::Mutex;
use sql_planner::Source;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use streams::{SharedStateDir, TableReplica};
use tokio::sync::watch;

/// Maximum number of materialized tables. Once the limit is reached, lookups in any other table read that table's topic
/// instead.
const MAX_MATERIALIZED_TABLES: usize = 100;
/// Maximum number of materialized tables of one principal, if the cluster has ACLs.
const MAX_TABLES_PER_PRINCIPAL: usize = 25;
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

type MaterializeResult = Option<Result<Arc<TableReplica>, Error>>;

/// Identifies a local copy.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct CopyKey {
    /// `None` if the cluster has no ACLs, so that all users share the copy.
    principal: Option<String>,
    /// The statement that declares the table.
    declaration: String,
}

type Copies = BTreeMap<CopyKey, watch::Receiver<MaterializeResult>>;

/// The local copies of tables that this process keeps for key lookups.
pub(crate) struct MaterializedTables {
    state_dir: SharedStateDir,
    spawner: JobSpawner,
    /// The local copy of each materialized table. A copy stops updating once the last receiver of its watch channel is
    /// dropped.
    tables: Mutex<Copies>,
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
    /// instead. `reader` is the user of the lookup, if the cluster has ACLs.
    pub(crate) async fn get_or_materialize(
        &self,
        table: &Arc<Source>,
        reader: Option<&User>,
    ) -> Result<Option<Arc<TableReplica>>, Error> {
        let key = CopyKey {
            principal: reader.map(|user| user.principal.clone()),
            declaration: table.to_create_statement(),
        };

        let Some(mut ready) = self.subscribe(key, table, reader).await else {
            return Ok(None);
        };

        let opened = ready
            .wait_for(Option::is_some)
            .await
            .map(|opened| opened.clone());
        let Ok(Some(opened)) = opened else {
            return Err(Error::other("the process is shutting down"));
        };
        let copy = opened?;

        tokio::select! {
            biased;
            () = copy.wait_until_caught_up() => Ok(Some(copy)),
            // The copy has been given up. Reading the topic reports the cause, if it persists.
            _ = ready.changed() => Ok(None),
        }
    }

    /// Returns the channel on which the copy `key` is published, and starts the copy's task if it has none. Returns
    /// `None` if there is no room for another copy.
    async fn subscribe(
        &self,
        key: CopyKey,
        table: &Arc<Source>,
        reader: Option<&User>,
    ) -> Option<watch::Receiver<MaterializeResult>> {
        let (sender, ready) = {
            let mut copies = self.tables.lock();
            // A closed channel means that the copy is no longer updated, so it is created again.
            copies.retain(|_, ready| ready.has_changed().is_ok());

            if let Some(ready) = copies.get(&key) {
                return Some(ready.clone());
            }
            if !has_room_for(&copies, &key) {
                return None;
            }

            let (sender, ready) = watch::channel(None);
            copies.insert(key.clone(), ready.clone());
            (sender, ready)
        };

        let task = CopyTask {
            state_dir: self.state_dir.clone(),
            store_name: store_name(&key),
            table: Arc::clone(table),
            user: reader.cloned().unwrap_or_else(User::anonymous),
            ready: sender,
            stopped: self.stopped.clone(),
        };
        let account = task.user.account();
        self.spawner
            .spawn(&account, move |clients| task.run(clients))
            .await;
        Some(ready)
    }

    /// Stops maintaining the local copies of tables for which `exists` returns false.
    pub(crate) fn retain(&self, exists: impl Fn(&str) -> bool) {
        self.tables.lock().retain(|key, _| exists(&key.declaration));
    }
}

fn has_room_for(copies: &Copies, key: &CopyKey) -> bool {
    if copies.len() >= MAX_MATERIALIZED_TABLES {
        return false;
    }
    if key.principal.is_none() {
        return true;
    }

    let own = copies
        .keys()
        .filter(|other| other.principal == key.principal);
    own.count() < MAX_TABLES_PER_PRINCIPAL
}

fn store_name(key: &CopyKey) -> String {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);

    format!("{TABLE_COPIES_SUBDIR}/{:016x}", hasher.finish())
}

/// The task that maintains one local copy.
struct CopyTask {
    state_dir: SharedStateDir,
    store_name: String,
    table: Arc<Source>,
    user: User,
    ready: watch::Sender<MaterializeResult>,
    stopped: watch::Receiver<bool>,
}

impl CopyTask {
    /// Loads the table, and keeps the copy up to date until nothing references it, it no longer matches its topic,
    /// or the user may no longer read it.
    async fn run(self, clients: Rc<UserClients>) {
        let (client, copy) = match self.open(&clients).await {
            Ok(opened) => opened,
            Err(error) => {
                self.ready.send_replace(Some(Err(error)));
                return;
            }
        };
        self.ready.send_replace(Some(Ok(Arc::clone(&copy))));

        let mut stopped = self.stopped.clone();
        tokio::select! {
            () = self.replicate_while_possible(&copy, &client) => {}
            () = self.ready.closed() => {}
            () = copy.wait_until_outdated(&client) => {}
            _ = stopped.wait_for(|stopped| *stopped) => return,
        }

        drop(copy);
        if let Err(error) = self.state_dir.delete_state(&self.store_name) {
            tracing::warn!(%error, "failed to delete the local copy of table {} from disk", self.table.name);
        }
    }

    async fn open(&self, clients: &UserClients) -> Result<(UserClient, Arc<TableReplica>), Error> {
        let client = clients.get(&self.user).await?;

        let table = Arc::clone(&self.table);
        let canonical_key = move |key: &[u8]| table.canonical_key(key);
        let topic = &self.table.topic;
        let copy = TableReplica::new(
            &self.state_dir,
            &self.store_name,
            &client,
            topic,
            canonical_key,
        )
        .await?;

        Ok((client, Arc::new(copy)))
    }

    async fn replicate_while_possible(&self, copy: &TableReplica, client: &UserClient) {
        loop {
            let Err(error) = copy.replicate(client).await;

            // Retrying cannot repair the copy. The next lookup creates a new one.
            let is_outdated = matches!(
                error,
                streams::Error::SourceRecreated { .. }
                    | streams::Error::SourceTruncated { .. }
                    | streams::Error::RecordsLost(_)
            );
            if is_outdated {
                tracing::info!(
                    "discarding the local copy of table {}, which no longer matches its topic",
                    self.table.name
                );
                return;
            }

            let error = Error::from(error);
            // The principal may no longer read the table, so its copy must be deleted.
            if matches!(error, Error::Forbidden(_)) {
                return;
            }

            tracing::warn!(%error, "failed to update the local copy of table {}; will retry", self.table.name);
            tokio::time::sleep(RETRY_BACKOFF).await;
        }
    }
}
