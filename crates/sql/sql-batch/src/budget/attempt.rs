//! One execution of a query.
//!
//! The sizes of rows are unknown during planning. A query that runs out of memory before it has returned a row starts
//! again with a plan that needs less:
//!
//! | cause | next plan |
//! |---|---|
//! | a join receives wide rows | joins produce batches of fewer rows |
//! | the values of expressions are large | all batches have fewer rows |
//! | any other cause, if the plan has a hash join | sort-merge joins, which spill to disk |
//!
//! Each change goes in one direction only, so a query has few attempts.

use super::calls::{Stage, ValueMemory, limit_calls};
use super::joins::{UseSortMergeJoins, has_replaceable_join};
use super::{Interrupt, MAX_STEP_BYTES};
use crate::error::BatchError;
use datafusion::error::Result;
use datafusion::execution::{SessionState, SessionStateBuilder};
use datafusion::logical_expr::LogicalPlan;
use datafusion::physical_plan::ExecutionPlan;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// The SQLSTATE of a statement that has exceeded a memory limit.
const OUT_OF_MEMORY: &str = "53200";

/// The factor by which the number of rows in a batch shrinks from one attempt to the next.
const BATCH_ROWS_DIVISOR: usize = 16;

/// The factor by which batches shrink for sort-merge joins. While one input merges its spill files, it holds several
/// batches of each file, and the other input needs memory to sort.
const SORT_MERGE_ROWS_DIVISOR: usize = 8;

/// How often, and how many times, a query checks whether the tasks of its previous attempt have freed their memory.
const RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(2);
const MAX_RELEASE_POLLS: usize = 5000;

/// The choices that differ between the attempts of a query.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PlanOptions {
    /// Maximum number of rows in a batch.
    pub(super) batch_rows: usize,
    /// Maximum number of rows in a batch that a join produces.
    pub(super) join_rows: usize,
    uses_sort_merge_joins: bool,
}

impl PlanOptions {
    /// Returns the options of the first attempt.
    pub(crate) fn fastest(state: &SessionState) -> PlanOptions {
        let batch_rows = state.config().batch_size();
        PlanOptions {
            batch_rows,
            join_rows: batch_rows,
            uses_sort_merge_joins: false,
        }
    }

    /// Returns `state` with the batch size and the kind of joins that these options select.
    fn apply_to(self, state: SessionState) -> SessionState {
        if self.batch_rows == state.config().batch_size() && !self.uses_sort_merge_joins {
            return state;
        }

        let mut rules = state.physical_optimizers().to_vec();
        if self.uses_sort_merge_joins {
            rules.insert(0, Arc::new(UseSortMergeJoins));
        }

        let config = state.config().clone().with_batch_size(self.batch_rows);
        SessionStateBuilder::new_from_existing(state)
            .with_config(config)
            .with_physical_optimizer_rules(rules)
            .build()
    }

    fn with_sort_merge_joins(self) -> PlanOptions {
        let batch_rows = self.join_rows.div_ceil(SORT_MERGE_ROWS_DIVISOR);
        PlanOptions {
            batch_rows,
            join_rows: batch_rows,
            uses_sort_merge_joins: true,
        }
    }
}

#[derive(Debug, Default)]
struct Progress {
    has_output: bool,
    /// The value of `join_rows` with which a join has asked to restart. Never set together with `has_output`.
    requested_join_rows: Option<usize>,
    can_use_sort_merge_joins: bool,
}

/// The limits and the progress of one attempt.
#[derive(Debug)]
pub(crate) struct Attempt {
    pub(super) plan: PlanOptions,
    pub(super) memory_limit_bytes: usize,
    /// The number of parallel tasks of an operator.
    pub(super) tasks: usize,
    pub(super) interrupt: Interrupt,
    values: Arc<ValueMemory>,
    progress: Mutex<Progress>,
}

impl Attempt {
    pub(crate) fn new(
        state: &SessionState,
        plan: PlanOptions,
        memory_limit_bytes: usize,
        interrupt: Interrupt,
    ) -> Arc<Attempt> {
        let tasks = state.config().target_partitions();
        let unreserved_bytes = 2 * MAX_STEP_BYTES * tasks;
        let values = ValueMemory::new(&state.runtime_env().memory_pool, tasks, unreserved_bytes);

        Arc::new(Attempt {
            plan,
            memory_limit_bytes,
            tasks,
            interrupt,
            values,
            progress: Mutex::default(),
        })
    }

    /// Converts an optimized plan to a physical plan without checkpoints.
    pub(crate) async fn create_plan(
        &self,
        plan: LogicalPlan,
        state: &SessionState,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let state = self.plan.apply_to(state.clone());
        let plan = limit_calls(plan, &self.values, Stage::Execution)?;
        let plan = state
            .query_planner()
            .create_physical_plan(&plan, &state)
            .await?;

        let can_spill = state.runtime_env().disk_manager.tmp_files_enabled();
        self.progress.lock().can_use_sort_merge_joins = can_spill && has_replaceable_join(&plan)?;
        Ok(plan)
    }

    /// Records that the query returns rows, after which it cannot restart. Fails if a join has ended the attempt.
    pub(crate) fn start_output(&self) -> Result<()> {
        let mut progress = self.progress.lock();
        progress.has_output = progress.requested_join_rows.is_none();
        if progress.has_output {
            Ok(())
        } else {
            Err(rows_too_wide().into())
        }
    }

    /// Ends the attempt with an error, unless the query has returned rows.
    pub(super) fn restart_with_join_rows(&self, rows: usize) -> Result<()> {
        let mut progress = self.progress.lock();
        if progress.has_output {
            return Ok(());
        }
        progress.requested_join_rows = Some(rows.min(progress.requested_join_rows.unwrap_or(rows)));
        Err(rows_too_wide().into())
    }

    /// Returns the options with which to run the query again after `error`, or `None` if the error is final.
    pub(crate) fn next_options(&self, error: &BatchError) -> Option<PlanOptions> {
        let progress = self.progress.lock();
        let plan = self.plan;
        // Another attempt would repeat the rows that the client has already received.
        if error.sqlstate != OUT_OF_MEMORY || progress.has_output {
            return None;
        }

        if let Some(join_rows) = progress.requested_join_rows {
            let plan = PlanOptions { join_rows, ..plan };
            // Sort-merge joins need smaller batches, whose size is derived from the new `join_rows`.
            return Some(if plan.uses_sort_merge_joins {
                plan.with_sort_merge_joins()
            } else {
                plan
            });
        }

        if self.values.has_large_batches() && plan.batch_rows > 1 {
            let batch_rows = plan.batch_rows.div_ceil(BATCH_ROWS_DIVISOR);
            return Some(PlanOptions {
                batch_rows,
                join_rows: plan.join_rows.min(batch_rows),
                ..plan
            });
        }

        if progress.can_use_sort_merge_joins && !plan.uses_sort_merge_joins {
            return Some(plan.with_sort_merge_joins());
        }
        None
    }
}

fn rows_too_wide() -> BatchError {
    BatchError::new(
        OUT_OF_MEMORY,
        "the rows of a join are too wide for its batches",
    )
}

/// Waits for the canceled tasks of a dropped attempt to free their memory. If they take too long, the next attempt
/// starts with less memory.
pub(crate) async fn await_release(state: &SessionState) {
    for _ in 0..MAX_RELEASE_POLLS {
        if state.runtime_env().memory_pool.reserved() == 0 {
            return;
        }
        tokio::time::sleep(RELEASE_POLL_INTERVAL).await;
    }
}
