//! Corrections of logical plans: set operations, and the order of intervals.

use super::datetime::{INTERVAL, interval_length};
use super::kernel::Typed;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, NullEquality, Result};
use datafusion::functions_window::row_number::row_number_udwf;
use datafusion::logical_expr::expr::WindowFunction;
use datafusion::logical_expr::planner::{PlannedRelation, RelationPlanner, RelationPlannerContext, RelationPlanning};
use datafusion::logical_expr::{Expr, ExprSchemable, Join, JoinType, LogicalPlan, LogicalPlanBuilder};
use datafusion::optimizer::AnalyzerRule;
use datafusion::optimizer::analyzer::type_coercion::TypeCoercion;
use datafusion::sql::sqlparser::ast::TableFactor;
use std::sync::Arc;

/// The alias that marks a subquery for [`SetOperationTypes`].
pub(super) const SET_OPERATION: &str = "set operation";

/// Resolves the column types of a set operation before the enclosing query is planned. Until its analyzer runs,
/// DataFusion reports the types of the first operand.
#[derive(Debug)]
pub(super) struct SetOperationTypes;

impl RelationPlanner for SetOperationTypes {
    fn plan_relation(
        &self,
        relation: TableFactor,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<RelationPlanning> {
        match relation {
            TableFactor::Derived { lateral, subquery, alias: Some(alias), sample }
                if alias.name.value == SET_OPERATION =>
            {
                let plan = context.plan(TableFactor::Derived { lateral, subquery, alias: None, sample })?;
                let plan = TypeCoercion::new().analyze(plan, context.context_provider().options())?;
                Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(plan, None))))
            }
            other => Ok(RelationPlanning::Original(Box::new(other))),
        }
    }
}

/// Makes `INTERSECT ALL` and `EXCEPT ALL` count duplicates, and sorts intervals by their length.
#[derive(Debug)]
pub(super) struct PostgresPlans;

impl AnalyzerRule for PostgresPlans {
    fn name(&self) -> &str {
        "postgres_plans"
    }

    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        let corrected = plan.transform_up_with_subqueries(|plan| match plan {
            LogicalPlan::Join(join) if ignores_duplicates(&join) => match_occurrences(join).map(Transformed::yes),
            LogicalPlan::Sort(mut sort) => {
                for key in &mut sort.expr {
                    if key.expr.get_type(sort.input.schema().as_ref()).is_ok_and(|ty| ty == INTERVAL) {
                        key.expr = interval_length(Typed { expr: key.expr.clone(), ty: INTERVAL }).expr;
                    }
                }
                Ok(Transformed::yes(LogicalPlan::Sort(sort)))
            }
            other => Ok(Transformed::no(other)),
        })?;
        Ok(corrected.data)
    }
}

/// Returns whether DataFusion planned this join for `INTERSECT ALL` or `EXCEPT ALL`. Before optimization, only set
/// operations treat NULLs as equal. A window as the left input means that the join is already corrected.
fn ignores_duplicates(join: &Join) -> bool {
    matches!(join.join_type, JoinType::LeftSemi | JoinType::LeftAnti)
        && join.null_equality == NullEquality::NullEqualsNull
        && !matches!(join.left.as_ref(), LogicalPlan::Distinct(_) | LogicalPlan::Window(_))
}

/// Numbers the occurrences of each row on both sides, and adds that number to the join key.
fn match_occurrences(join: Join) -> Result<LogicalPlan> {
    let columns: Vec<Expr> = join.left.schema().columns().into_iter().map(Expr::Column).collect();
    let (left_keys, right_keys): (Vec<Expr>, Vec<Expr>) = join.on.iter().cloned().unzip();
    let numbered = |input: Arc<LogicalPlan>, keys: Vec<Expr>, name: &str| -> Result<Arc<LogicalPlan>> {
        let mut number = WindowFunction::new(row_number_udwf(), Vec::new());
        number.params.partition_by = keys;
        let number = Expr::WindowFunction(Box::new(number)).alias(name);
        Ok(Arc::new(LogicalPlanBuilder::new(Arc::unwrap_or_clone(input)).window(vec![number])?.build()?))
    };
    let (left_name, right_name) = ("left occurrence", "right occurrence");
    let (left, right) = (numbered(join.left, left_keys, left_name)?, numbered(join.right, right_keys, right_name)?);
    let mut on = join.on;
    on.push((Expr::Column(Column::from_name(left_name)), Expr::Column(Column::from_name(right_name))));
    let join =
        Join::try_new(left, right, on, join.filter, join.join_type, join.join_constraint, join.null_equality, false)?;
    LogicalPlanBuilder::new(LogicalPlan::Join(join)).project(columns)?.build()
}
