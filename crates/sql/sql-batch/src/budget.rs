//! The limits of a statement on memory, disk space and uninterrupted CPU time.
//!
//! DataFusion reserves memory only for the rows that an operator retains. Three modules bound the batches in flight:
//! `inputs` splits a batch before an operator makes it larger, `calls` reserves memory for the results of functions,
//! and `attempt` runs a query again if a different plan needs less memory.

mod attempt;
mod calls;
mod checkpoint;
mod coalesce;
mod estimates;
mod inputs;
mod interrupt;
mod joins;
mod memory;
mod planning;
mod sizes;
mod spill;
mod windows;

pub(crate) use attempt::{Attempt, PlanOptions, await_release};
pub(crate) use checkpoint::{add_checkpoints, is_checkpoint_line};
pub(crate) use interrupt::{Interrupt, InterruptOnDrop};
pub(crate) use planning::limit_planning;
pub(crate) use sizes::{batch_bytes, split_batch};
pub(crate) use windows::limit_windows;

use datafusion::error::Result;
use datafusion::execution::disk_manager::{DiskManager, DiskManagerMode};
use datafusion::execution::runtime_env::{RuntimeEnv, RuntimeEnvBuilder};
use memory::{SharedMemory, StatementPool};
use spill::SpillDirectory;
use std::path::Path;
use std::sync::Arc;

/// A statement gets one parallel partition for each multiple of this size in its memory limit.
pub(crate) const MIN_PARTITION_BYTES: usize = 32 << 20;

/// The size of the values that an operator or a function should compute in one step, unless one row needs more.
const MAX_STEP_BYTES: usize = 4 << 20;

/// Maximum number of spill files that one operator merges at a time. A merge without this limit takes all free memory,
/// and leaves none for the operator that consumes its output.
const MAX_MERGE_FAN_IN: usize = 8;

/// The memory and spill space that all statements share.
pub(crate) struct Budgets {
    memory: Arc<SharedMemory>,
    shared_env: Arc<RuntimeEnv>,
    spill_directory: Option<SpillDirectory>,
    max_spill_bytes: u64,
}

impl Budgets {
    pub(crate) fn new(
        memory_limit_bytes: usize,
        spill_dir: Option<&Path>,
        max_spill_bytes: u64,
    ) -> Result<Budgets> {
        let parent = spill_dir.map_or_else(std::env::temp_dir, Path::to_path_buf);
        let directory = match (max_spill_bytes > 0).then(|| SpillDirectory::create(&parent)) {
            Some(Ok(directory)) => Some(directory),
            Some(Err(error)) => {
                let parent = parent.display();
                tracing::warn!(%parent, %error, "failed to create a spill directory; queries must fit in memory");
                None
            }
            None => None,
        };
        let mode = match &directory {
            Some(directory) => DiskManagerMode::Directories(vec![directory.path.clone()]),
            None => DiskManagerMode::Disabled,
        };
        let disk = DiskManager::builder()
            .with_mode(mode)
            .with_max_temp_directory_size(max_spill_bytes)
            .with_max_spill_merge_fan_in(MAX_MERGE_FAN_IN);
        let shared_env = RuntimeEnvBuilder::new()
            .with_disk_manager_builder(disk)
            .build_arc()?;
        Ok(Budgets {
            memory: Arc::new(SharedMemory::new(memory_limit_bytes)),
            shared_env,
            spill_directory: directory,
            max_spill_bytes,
        })
    }

    /// Lets the spill files grow by at most `available_bytes`, and never beyond their configured limit.
    pub(crate) fn limit_disk_space(&self, available_bytes: u64) {
        if self.spill_directory.is_none() {
            return;
        }

        let disk = &self.shared_env.disk_manager;
        let limit_bytes = disk.used_disk_space().saturating_add(available_bytes);
        disk.set_max_temp_directory_size(limit_bytes.min(self.max_spill_bytes))
            .expect("a disk manager with a directory should accept any limit");
    }

    /// Returns the memory limit of a statement that asks for `requested_bytes`.
    pub(crate) fn statement_limit(&self, requested_bytes: usize) -> usize {
        requested_bytes.min(self.memory.limit_bytes)
    }

    /// Returns the environment of one statement.
    pub(crate) fn runtime_env(&self, limit_bytes: usize) -> Result<Arc<RuntimeEnv>> {
        let pool = StatementPool::new(limit_bytes, Arc::clone(&self.memory));
        RuntimeEnvBuilder::from_runtime_env(&self.shared_env)
            .with_memory_pool(Arc::new(pool))
            .build_arc()
    }
}

#[cfg(test)]
mod tests {
    use super::Budgets;
    use test_util::TempDir;

    #[test]
    fn spill_limit_follows_the_free_disk_space_up_to_its_maximum() {
        let directory = TempDir::new("spill-limit");
        let budgets = Budgets::new(1 << 20, Some(&directory), 1_000).unwrap();
        let statement = budgets.runtime_env(1 << 20).unwrap();

        for (available_bytes, limit_bytes) in [(10, 10), (0, 0), (u64::MAX, 1_000)] {
            budgets.limit_disk_space(available_bytes);
            assert_eq!(
                statement.disk_manager.max_temp_directory_size(),
                limit_bytes
            );
        }
    }
}
