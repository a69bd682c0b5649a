//! The resources that the bounded queries of a process share: threads, memory, disk space and the export store.

use crate::error::Error;
use remote_storage::ExportStore;
use sql_batch::{BatchEngine, EngineOptions};
use std::path::{Path, PathBuf};

/// Bounded queries together use at most the process's memory divided by this number. The rest is for persistent queries
/// and for buffers that DataFusion does not account for.
const PROCESS_MEMORY_DIVISOR: usize = 3;

/// The cursors and portals of all Postgres sessions use at most the process's memory divided by this number.
const CURSOR_MEMORY_DIVISOR: usize = 4;

/// Limits for bounded queries, and the destination of exports.
#[derive(Clone, Debug)]
pub struct QueryOptions {
    /// The memory limit of the process, in bytes. Bounded queries together use at most a third of it.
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
    pub(crate) engine: BatchEngine,
    /// The highest memory limit that a statement can have, in bytes.
    pub(crate) statement_memory_bytes: usize,
    /// The memory limit for the cursors and portals of all Postgres sessions together, in bytes.
    pub(crate) cursor_memory_bytes: usize,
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
        let emptied = if spill_dir.exists() {
            std::fs::remove_dir_all(&spill_dir)
        } else {
            Ok(())
        };
        emptied
            .and_then(|()| std::fs::create_dir_all(&spill_dir))
            .map_err(|error| {
                Error::other(format!(
                    "failed to prepare the spill directory {}: {error}",
                    spill_dir.display()
                ))
            })?;
        let export_store = options
            .export_config_file
            .as_deref()
            .map(open_export_store)
            .transpose()?;
        Ok(BoundedResources::new(options, spill_dir, export_store))
    }

    fn new(
        options: &QueryOptions,
        spill_dir: PathBuf,
        export_store: Option<ExportStore>,
    ) -> BoundedResources {
        let memory_limit_bytes = options.process_memory_bytes / PROCESS_MEMORY_DIVISOR;
        let engine = BatchEngine::new(EngineOptions {
            threads: std::thread::available_parallelism().map_or(1, usize::from),
            memory_limit_bytes,
            spill_dir: Some(spill_dir),
            max_spill_bytes: options.max_spill_bytes,
        });
        BoundedResources {
            engine,
            statement_memory_bytes: options.statement_memory_bytes.min(memory_limit_bytes),
            cursor_memory_bytes: options.process_memory_bytes / CURSOR_MEMORY_DIVISOR,
            export_store,
        }
    }
}

fn open_export_store(file: &Path) -> Result<ExportStore, Error> {
    let failed = |reason: String| {
        Error::other(format!(
            "failed to open the export store that {} describes: {reason}",
            file.display()
        ))
    };
    let text = std::fs::read_to_string(file).map_err(|error| failed(error.to_string()))?;
    let properties = config::Properties::parse(&text);
    let configs = properties
        .iter()
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect();
    ExportStore::open(&configs).map_err(|error| failed(error.to_string()))
}
