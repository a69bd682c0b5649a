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
mod spill_quota;
mod windows;

pub(crate) use attempt::{Attempt, PlanOptions, await_release};
pub use calls::{limit_values, without_limit};
pub(crate) use checkpoint::{add_checkpoints, is_checkpoint_line};
pub(crate) use interrupt::{Interrupt, InterruptOnDrop};
pub use memory::shared_memory_message;
pub(crate) use planning::limit_planning;
pub(crate) use sizes::{batch_bytes, split_batch};
pub use sizes::{columns_bytes, widest_row_bytes};
pub(crate) use windows::limit_windows;

use datafusion::error::Result;
use datafusion::execution::disk_manager::{DiskManager, DiskManagerMode};
use datafusion::execution::runtime_env::{RuntimeEnv, RuntimeEnvBuilder};
use fair_share::{Account, Budget, Limits};
use memory::StatementPool;
use spill::SpillDirectory;
use spill_quota::ChargedFiles;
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
    memory: Budget,
    /// The bytes in spill files.
    spill: Budget,
    shared_env: Arc<RuntimeEnv>,
    spill_directory: Option<SpillDirectory>,
    max_spill_bytes: u64,
}

impl Budgets {
    /// Creates the budgets that all statements share. Spilling is disabled if `max_spill_bytes` is 0, or if no spill
    /// directory can be created.
    pub(crate) fn new(
        memory: Budget,
        spill_dir: Option<&Path>,
        max_spill_bytes: u64,
    ) -> Result<Budgets> {
        let directory = if max_spill_bytes > 0 {
            create_spill_directory(spill_dir)
        } else {
            None
        };

        let mode = match &directory {
            Some(directory) => DiskManagerMode::Directories(vec![directory.path.clone()]),
            None => DiskManagerMode::Disabled,
        };
        let disk = DiskManager::builder()
            .with_mode(mode)
            .with_max_temp_directory_size(max_spill_bytes);
        let shared_env = RuntimeEnvBuilder::new()
            .with_disk_manager_builder(disk)
            .build_arc()?;

        Ok(Budgets {
            memory,
            spill: Budget::new(spill_limits(max_spill_bytes)),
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
        self.spill
            .set_limits(spill_limits(limit_bytes.min(self.max_spill_bytes)));
    }

    /// Returns the memory limit of a statement that asks for `requested_bytes`.
    pub(crate) fn statement_limit(&self, account: &Account, requested_bytes: usize) -> usize {
        requested_bytes.min(self.memory.limit_of(account))
    }

    /// Returns the environment of one statement.
    pub(crate) fn runtime_env(
        &self,
        account: &Account,
        limit_bytes: usize,
    ) -> Result<Arc<RuntimeEnv>> {
        let pool = StatementPool::new(limit_bytes, self.memory.reservation(account));

        let mode = match self.spill_directory {
            Some(_) => DiskManagerMode::Custom(Arc::new(ChargedFiles {
                disk: Arc::clone(&self.shared_env.disk_manager),
                budget: self.spill.clone(),
                account: account.clone(),
            })),
            None => DiskManagerMode::Disabled,
        };
        let disk = DiskManager::builder()
            .with_mode(mode)
            .with_max_spill_merge_fan_in(MAX_MERGE_FAN_IN);

        let mut env = RuntimeEnv::clone(&self.shared_env);
        env.memory_pool = Arc::new(pool);
        env.disk_manager = Arc::new(disk.build()?);
        Ok(Arc::new(env))
    }
}

/// Creates a private directory in `spill_dir`, or else in the system's temporary directory. Logs a failure.
fn create_spill_directory(spill_dir: Option<&Path>) -> Option<SpillDirectory> {
    let parent = spill_dir.map_or_else(std::env::temp_dir, Path::to_path_buf);

    match SpillDirectory::create(&parent) {
        Ok(directory) => Some(directory),
        Err(error) => {
            let parent = parent.display();
            tracing::warn!(%parent, %error, "failed to create a spill directory; queries must fit in memory");
            None
        }
    }
}

fn spill_limits(total_bytes: u64) -> Limits {
    Limits::half_per_user(usize::try_from(total_bytes).unwrap_or(usize::MAX))
}

#[cfg(test)]
mod tests {
    use super::{Account, Budget, Budgets, Limits};
    use datafusion::execution::SpillFile;
    use datafusion::execution::memory_pool::MemoryConsumer;
    use std::io::Write;
    use std::sync::Arc;
    use test_util::TempDir;

    /// Returns budgets of 1,000 bytes of memory and 1,000 bytes of spill space.
    fn small_budgets(directory: &TempDir) -> Budgets {
        let memory = Budget::new(Limits::half_per_user(1_000));

        Budgets::new(memory, Some(directory), 1_000).unwrap()
    }

    /// Writes a spill file in a new statement. Returns `None` if the file exceeds a limit.
    fn spill(budgets: &Budgets, user: &str, bytes: usize) -> Option<Arc<dyn SpillFile>> {
        let statement = budgets
            .runtime_env(&Account::of_principal(user), 100)
            .unwrap();
        let file = statement.disk_manager.create_tmp_file("test").unwrap();

        file.open_writer()
            .unwrap()
            .write_all(&vec![0; bytes])
            .ok()?;
        Some(file)
    }

    #[test]
    fn spill_limit_follows_the_free_disk_space_up_to_its_maximum() {
        let directory = TempDir::new("spill-limit");
        let budgets = small_budgets(&directory);

        for (available_bytes, limit_bytes) in [(10, 10), (0, 0), (u64::MAX, 1_000)] {
            budgets.limit_disk_space(available_bytes);

            assert!(spill(&budgets, "ANONYMOUS", limit_bytes).is_some());
            assert!(spill(&budgets, "ANONYMOUS", limit_bytes + 1).is_none());
        }
    }

    #[test]
    fn statements_of_one_user_share_half_of_the_spill_space() {
        let directory = TempDir::new("spill-share");
        let budgets = small_budgets(&directory);

        let file = spill(&budgets, "alice", 500).unwrap();
        assert!(spill(&budgets, "alice", 1).is_none());
        assert!(spill(&budgets, "bob", 500).is_some());

        drop(file);
        assert!(spill(&budgets, "alice", 500).is_some());
    }

    #[test]
    fn statements_of_one_user_share_half_of_the_memory() {
        let directory = TempDir::new("memory-share");
        let budgets = small_budgets(&directory);
        let reserve = |user: &str, bytes: usize| {
            let statement = budgets
                .runtime_env(&Account::of_principal(user), 500)
                .unwrap();
            let reservation = MemoryConsumer::new("test").register(&statement.memory_pool);

            reservation.try_grow(bytes).ok().map(|()| reservation)
        };

        let reservation = reserve("alice", 500).unwrap();
        assert!(reserve("alice", 1).is_none());
        assert!(reserve("bob", 500).is_some());

        drop(reservation);
        assert!(reserve("alice", 500).is_some());
    }
}
