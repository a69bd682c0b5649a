//! The resources that the statements of a process share, and the part of each that one user can take.

use crate::error::Error;
use fair_share::{Account, Budget, Exhausted, Limits, Reservation, Turns};
use remote_storage::ExportStore;
use sql_batch::{BatchEngine, EngineOptions};
use sql_planner::ViewPlanner;
use sql_views::ViewEngine;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Bounded queries, push queries and catalog queries together use at most the process's memory divided by this number.
/// The rest is for persistent queries and for buffers that no budget accounts for.
const PROCESS_MEMORY_DIVISOR: usize = 3;

/// The cursors and portals of all Postgres sessions use at most the process's memory divided by this number.
const CURSOR_MEMORY_DIVISOR: usize = 4;

/// A user can run one query for each multiple of this size in the process's memory. This bounds the fetch buffers.
const PROCESS_BYTES_PER_QUERY: usize = 32 << 20;
/// The number of queries that a user can run, however small the process is.
const MIN_QUERIES_PER_USER: usize = 16;
/// All users together can run this many times as many queries as one user.
const TOTAL_QUERIES_FACTOR: usize = 4;

/// Limits for bounded queries, and the destination of exports.
#[derive(Clone, Debug)]
pub struct QueryOptions {
    /// The memory limit of the process, in bytes. Statements together use at most a third of it.
    pub process_memory_bytes: usize,
    /// The memory limit of one statement, in bytes. A session can lower it.
    pub statement_memory_bytes: usize,
    /// The most disk space that statements can use when they exceed their memory limit, in bytes.
    pub max_spill_bytes: u64,
    /// A properties file that describes the object store to which `COPY .. TO 'name'` writes.
    pub export_config_file: Option<PathBuf>,
}

impl Default for QueryOptions {
    fn default() -> QueryOptions {
        QueryOptions {
            process_memory_bytes: usize::try_from(telemetry::memory_limit_bytes())
                .unwrap_or(usize::MAX),
            statement_memory_bytes: 256 << 20,
            max_spill_bytes: 10 << 30,
            export_config_file: None,
        }
    }
}

pub(crate) struct BoundedResources {
    pub(crate) engine: Arc<BatchEngine>,
    /// The highest memory limit that a statement can have, in bytes.
    statement_memory_bytes: usize,
    /// The memory of bounded queries, push queries and catalog queries, in bytes.
    pub(crate) memory: Budget,
    /// The memory of the cursors and portals of Postgres sessions, in bytes.
    pub(crate) cursor_memory: Budget,
    /// The number of bounded queries and push queries that are planned or running.
    queries: Budget,
    /// Admits one change of each user at a time to the engine, which applies changes one after another.
    pub(crate) change_turns: Turns,
    pub(crate) export_store: Option<ExportStore>,
}

impl BoundedResources {
    /// Creates the resources of a standalone session. It has no export store, and spills to the temporary directory.
    pub(crate) fn standalone() -> BoundedResources {
        let options = QueryOptions {
            statement_memory_bytes: usize::MAX,
            ..QueryOptions::default()
        };
        BoundedResources::new(&options, std::env::temp_dir(), None)
    }

    /// Creates the resources of a server. Deletes what an earlier process left in `spill_dir`.
    pub(crate) fn for_server(
        options: &QueryOptions,
        spill_dir: PathBuf,
    ) -> Result<BoundedResources, Error> {
        recreate_dir(&spill_dir).map_err(|error| {
            Error::other(format!(
                "failed to prepare the spill directory {}: {error}",
                spill_dir.display()
            ))
        })?;

        let export_store = match &options.export_config_file {
            Some(file) => Some(open_export_store(file)?),
            None => None,
        };
        Ok(BoundedResources::new(options, spill_dir, export_store))
    }

    fn new(
        options: &QueryOptions,
        spill_dir: PathBuf,
        export_store: Option<ExportStore>,
    ) -> BoundedResources {
        let process_bytes = options.process_memory_bytes;
        let memory = Budget::new(Limits::half_per_user(
            process_bytes / PROCESS_MEMORY_DIVISOR,
        ));
        let queries_per_user = (process_bytes / PROCESS_BYTES_PER_QUERY).max(MIN_QUERIES_PER_USER);

        let engine = BatchEngine::new(EngineOptions {
            threads: std::thread::available_parallelism().map_or(1, usize::from),
            memory: memory.clone(),
            spill_dir: Some(spill_dir),
            max_spill_bytes: options.max_spill_bytes,
        });

        BoundedResources {
            engine: Arc::new(engine),
            statement_memory_bytes: options.statement_memory_bytes,
            memory,
            cursor_memory: Budget::new(Limits::half_per_user(
                process_bytes / CURSOR_MEMORY_DIVISOR,
            )),
            queries: Budget::new(Limits {
                total: queries_per_user * TOTAL_QUERIES_FACTOR,
                per_user: queries_per_user,
            }),
            change_turns: Turns::new(1),
            export_store,
        }
    }

    /// Returns the planner of materialized views for the user with this name, who uses the threads of `account`.
    pub(crate) fn view_planner(&self, user_name: &str, account: Account) -> Arc<dyn ViewPlanner> {
        Arc::new(ViewEngine::new(
            Arc::clone(&self.engine),
            user_name,
            account,
        ))
    }

    /// Returns the highest memory limit that a statement of `account` can have, in bytes.
    pub(crate) fn max_statement_bytes(&self, account: &Account) -> usize {
        self.statement_memory_bytes
            .min(self.memory.limit_of(account))
    }

    /// Counts a query of `account` until the result is dropped, or fails with SQLSTATE 53400.
    pub(crate) fn admit_query(&self, account: &Account) -> Result<Reservation, Error> {
        self.queries.try_reserve(account, 1).map_err(|exhausted| {
            let message = match exhausted {
                Exhausted::User(count) => {
                    format!("you are already running {count} queries; end one and try again")
                }
                Exhausted::Total(count) => {
                    format!("the server is already running {count} queries; try again later")
                }
            };
            Error::query("53400", message)
        })
    }
}

/// Creates an empty directory, and deletes the existing one first.
fn recreate_dir(dir: &Path) -> std::io::Result<()> {
    if dir.exists() {
        std::fs::remove_dir_all(dir)?;
    }
    std::fs::create_dir_all(dir)
}

fn open_export_store(file: &Path) -> Result<ExportStore, Error> {
    let failed = |reason: String| {
        Error::other(format!(
            "failed to open the export store that {} describes: {reason}",
            file.display()
        ))
    };

    let text = std::fs::read(file)
        .and_then(|bytes| Ok(config::decode_properties(&bytes)?))
        .map_err(|error| failed(error.to_string()))?;
    let properties = config::Properties::parse(&text);
    let configs = properties
        .iter()
        .map(|(name, value)| (name.to_owned(), value.trim().to_owned()))
        .collect();
    ExportStore::open(&configs).map_err(|error| failed(error.to_string()))
}
