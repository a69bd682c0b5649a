//! Lets a join be interrupted while it compares rows, and replaces hash joins with joins that can spill to disk.
//!
//! A join compares one batch with all candidate rows of its other side before it polls an input again. If no pair
//! matches, it produces no batch either, so only its filter runs often enough to notice that the statement has ended.

use super::Interrupt;
use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::compute::SortOptions;
use datafusion::arrow::datatypes::{FieldRef, Schema};
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::error::Result;
use datafusion::logical_expr::ColumnarValue;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::joins::utils::JoinFilter;
use datafusion::physical_plan::joins::{
    HashJoinExec, NestedLoopJoinExec, NestedLoopJoinExecBuilder, SortMergeJoinExec,
};
use datafusion::physical_plan::{ExecutionPlan, PhysicalExpr};
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// Returns a copy of `plan` whose filter checks `interrupt`, or `None` unless `plan` is a join with a filter.
pub(super) fn interruptible_join(
    plan: &Arc<dyn ExecutionPlan>,
    interrupt: &Interrupt,
) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    let wrap = |filter: &JoinFilter| {
        let condition = Interruptible {
            condition: Arc::clone(filter.expression()),
            interrupt: interrupt.clone(),
        };
        Some(JoinFilter::new(
            Arc::new(condition),
            filter.column_indices().to_vec(),
            Arc::clone(filter.schema()),
        ))
    };

    if let Some(join) = plan.downcast_ref::<NestedLoopJoinExec>()
        && let Some(filter) = join.filter()
    {
        let builder = NestedLoopJoinExecBuilder::from(join).with_filter(wrap(filter));
        return Ok(Some(Arc::new(builder.build()?)));
    }

    if let Some(join) = plan.downcast_ref::<HashJoinExec>()
        && let Some(filter) = join.filter()
    {
        let builder = join.builder().with_filter(wrap(filter));
        return Ok(Some(builder.build_exec()?));
    }

    if let Some(join) = plan.downcast_ref::<SortMergeJoinExec>()
        && let Some(filter) = join.filter()
    {
        let mut join = join.with_projection(join.projection.clone())?;
        join.filter = wrap(filter);
        return Ok(Some(Arc::new(join)));
    }

    Ok(None)
}

/// Returns `plan` if a sort-merge join can replace it. Only a hash join implements the rules of `NOT IN` for `NULL`.
fn replaceable_join(plan: &Arc<dyn ExecutionPlan>) -> Option<&HashJoinExec> {
    plan.downcast_ref::<HashJoinExec>()
        .filter(|join| !join.null_aware)
}

/// Returns whether [`UseSortMergeJoins`] would change the plan.
pub(super) fn has_replaceable_join(plan: &Arc<dyn ExecutionPlan>) -> Result<bool> {
    plan.exists(|plan| Ok(replaceable_join(plan).is_some()))
}

/// Replaces hash joins with sort-merge joins. Must precede the rules that sort and partition the inputs of operators.
/// DataFusion's own setting for this has no effect on a plan with one partition.
#[derive(Debug)]
pub(super) struct UseSortMergeJoins;

impl PhysicalOptimizerRule for UseSortMergeJoins {
    fn name(&self) -> &str {
        "use_sort_merge_joins"
    }

    fn schema_check(&self) -> bool {
        true
    }

    /// Replaces each join that [`replaceable_join`] accepts with an equivalent sort-merge join.
    fn optimize(
        &self,
        plan: Arc<dyn ExecutionPlan>,
        _: &ConfigOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let replaced = plan.transform_up(|plan| {
            let Some(join) = replaceable_join(&plan) else {
                return Ok(Transformed::no(plan));
            };

            let merge = SortMergeJoinExec::try_new(
                Arc::clone(join.left()),
                Arc::clone(join.right()),
                join.on().to_vec(),
                join.filter().cloned(),
                *join.join_type(),
                vec![SortOptions::default(); join.on().len()],
                join.null_equality(),
            )?;
            let merge = merge.with_projection(join.projection.as_deref().map(<[usize]>::to_vec))?;
            Ok(Transformed::yes(Arc::new(merge) as Arc<dyn ExecutionPlan>))
        })?;

        Ok(replaced.data)
    }
}

#[derive(Debug, Eq)]
struct Interruptible {
    condition: Arc<dyn PhysicalExpr>,
    interrupt: Interrupt,
}

impl PartialEq for Interruptible {
    fn eq(&self, other: &Interruptible) -> bool {
        self.condition.eq(&other.condition) && self.interrupt == other.interrupt
    }
}

impl Hash for Interruptible {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.condition.hash(state);
    }
}

impl fmt::Display for Interruptible {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.condition, f)
    }
}

impl PhysicalExpr for Interruptible {
    fn evaluate(&self, batch: &RecordBatch) -> Result<ColumnarValue> {
        self.interrupt.check()?;
        self.condition.evaluate(batch)
    }

    fn return_field(&self, schema: &Schema) -> Result<FieldRef> {
        self.condition.return_field(schema)
    }

    fn children(&self) -> Vec<&Arc<dyn PhysicalExpr>> {
        vec![&self.condition]
    }

    fn with_new_children(
        self: Arc<Self>,
        mut children: Vec<Arc<dyn PhysicalExpr>>,
    ) -> Result<Arc<dyn PhysicalExpr>> {
        Ok(Arc::new(Interruptible {
            condition: children.swap_remove(0),
            interrupt: self.interrupt.clone(),
        }))
    }

    fn fmt_sql(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.condition.fmt_sql(f)
    }
}
