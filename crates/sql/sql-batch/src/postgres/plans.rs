//! Corrections of logical plans: set operations, and the order of intervals and floats.

use super::datetime::{INTERVAL, interval_length};
use super::kernel::Typed;
use super::numbers::merge_zeros;
use super::operators::exactly;
use super::types::unify;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode};
use datafusion::common::{Column, DFSchema, NullEquality, Result};
use datafusion::functions_window::row_number::row_number_udwf;
use datafusion::logical_expr::expr::WindowFunction;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::planner::{PlannedRelation, RelationPlanner, RelationPlannerContext, RelationPlanning};
use datafusion::logical_expr::{
    Aggregate, Distinct, Expr, ExprSchemable, Join, JoinType, LogicalPlan, LogicalPlanBuilder, Window,
};
use datafusion::optimizer::AnalyzerRule;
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
                let plan = plan.transform_up(unify_operands)?.data;
                Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(plan, None))))
            }
            other => Ok(RelationPlanning::Original(Box::new(other))),
        }
    }
}

fn unify_operands(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    Ok(match plan {
        LogicalPlan::Union(union) if union.inputs.len() == 2 => {
            let [left, right] = unify_columns([&*union.inputs[0], &*union.inputs[1]])?;
            Transformed::yes(LogicalPlanBuilder::new(left).union(right)?.build()?)
        }
        LogicalPlan::Join(join) if is_set_operation(&join) => {
            let [left, right] = unify_columns([&*join.left, &*join.right])?;
            Transformed::yes(rejoin(join, left, right)?)
        }
        other => Transformed::no(other),
    })
}

/// Converts the corresponding columns of two operands to their common types.
fn unify_columns(operands: [&LogicalPlan; 2]) -> Result<[LogicalPlan; 2]> {
    let columns = |plan: &LogicalPlan| -> Vec<Typed> {
        let columns = plan.schema().columns().into_iter().zip(plan.schema().fields().iter());
        columns.map(|(column, field)| Typed { expr: Expr::Column(column), ty: field.data_type().clone() }).collect()
    };
    let (mut left, mut right) = (Vec::new(), Vec::new());
    for (a, b) in columns(operands[0]).into_iter().zip(columns(operands[1])) {
        let [a, b]: [Typed; 2] = if a.ty == b.ty { [a, b] } else { exactly(unify(vec![a, b])?)? };
        left.push(a.expr);
        right.push(b.expr);
    }
    Ok([replace_columns(operands[0], left)?, replace_columns(operands[1], right)?])
}

/// Replaces the columns of `plan` with `values`, and keeps their names.
fn replace_columns(plan: &LogicalPlan, values: Vec<Expr>) -> Result<LogicalPlan> {
    if values.iter().all(|value| matches!(value, Expr::Column(_))) {
        return Ok(plan.clone());
    }
    let named = values.into_iter().zip(plan.schema().columns()).map(|(value, column)| match value {
        Expr::Column(_) => value,
        _ => value.alias_qualified(column.relation, column.name),
    });
    LogicalPlanBuilder::new(plan.clone()).project(named)?.build()
}

fn rejoin(join: Join, left: LogicalPlan, right: LogicalPlan) -> Result<LogicalPlan> {
    let Join { on, filter, join_type, join_constraint, null_equality, .. } = join;
    Join::try_new(Arc::new(left), Arc::new(right), on, filter, join_type, join_constraint, null_equality, false)
        .map(LogicalPlan::Join)
}

/// Makes `INTERSECT ALL` and `EXCEPT ALL` count duplicates, sorts intervals by their length, and makes the two zeros
/// of a float equal in sort keys.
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
                    merge_zeros(&mut key.expr, sort.input.schema());
                }
                Ok(Transformed::yes(LogicalPlan::Sort(sort)))
            }
            LogicalPlan::Distinct(Distinct::On(mut distinct)) => {
                let order = distinct.sort_expr.iter_mut().flatten().map(|key| &mut key.expr);
                distinct.on_expr.iter_mut().chain(order).for_each(|key| merge_zeros(key, distinct.input.schema()));
                Ok(Transformed::yes(LogicalPlan::Distinct(Distinct::On(distinct))))
            }
            LogicalPlan::Window(Window { ref input, .. }) | LogicalPlan::Aggregate(Aggregate { ref input, .. }) => {
                let (schema, names) = (Arc::clone(input.schema()), NamePreserver::new(&plan));
                plan.map_expressions(|expr| {
                    let name = names.save(&expr);
                    let merged = expr.transform_up(|call| Ok(merge_zeros_in_call(call, &schema)))?;
                    Ok(merged.update_data(|expr| name.restore(expr)))
                })
            }
            other => Ok(Transformed::no(other)),
        })?;
        Ok(corrected.data)
    }
}

/// Applies [`merge_zeros`] to the keys of a window function or an ordered or distinct aggregate.
fn merge_zeros_in_call(mut call: Expr, schema: &DFSchema) -> Transformed<Expr> {
    match &mut call {
        Expr::WindowFunction(window) => {
            let order = window.params.order_by.iter_mut().map(|key| &mut key.expr);
            window.params.partition_by.iter_mut().chain(order).for_each(|key| merge_zeros(key, schema));
        }
        Expr::AggregateFunction(aggregate) if aggregate.params.distinct => {
            let order = aggregate.params.order_by.iter_mut().map(|key| &mut key.expr);
            aggregate.params.args.iter_mut().chain(order).for_each(|key| merge_zeros(key, schema));
        }
        // A single key leaves the order of equal values open.
        Expr::AggregateFunction(aggregate) if aggregate.params.order_by.len() > 1 => {
            aggregate.params.order_by.iter_mut().for_each(|key| merge_zeros(&mut key.expr, schema));
        }
        _ => return Transformed::no(call),
    }
    Transformed::yes(call)
}

/// Returns whether DataFusion planned this join for `INTERSECT` or `EXCEPT`. Before optimization, only they treat NULLs
/// as equal.
fn is_set_operation(join: &Join) -> bool {
    matches!(join.join_type, JoinType::LeftSemi | JoinType::LeftAnti)
        && join.null_equality == NullEquality::NullEqualsNull
}

/// Returns whether this set operation can have duplicates on the left. A window there means that it is corrected.
fn ignores_duplicates(join: &Join) -> bool {
    is_set_operation(join)
        && !matches!(join.left.as_ref(), LogicalPlan::Distinct(Distinct::All(_)) | LogicalPlan::Window(_))
}

/// Numbers the occurrences of each row on both sides, and adds that number to the join key.
fn match_occurrences(mut join: Join) -> Result<LogicalPlan> {
    let columns: Vec<Expr> = join.left.schema().columns().into_iter().map(Expr::Column).collect();
    let (left_keys, right_keys): (Vec<Expr>, Vec<Expr>) = join.on.iter().cloned().unzip();
    let numbered = |input: &LogicalPlan, keys: Vec<Expr>, name: &str| -> Result<LogicalPlan> {
        let mut number = WindowFunction::new(row_number_udwf(), Vec::new());
        number.params.partition_by = keys;
        LogicalPlanBuilder::new(input.clone()).window(vec![Expr::WindowFunction(Box::new(number)).alias(name)])?.build()
    };
    let (left_name, right_name) = ("left occurrence", "right occurrence");
    let (left, right) = (numbered(&join.left, left_keys, left_name)?, numbered(&join.right, right_keys, right_name)?);
    join.on.push((Expr::Column(Column::from_name(left_name)), Expr::Column(Column::from_name(right_name))));
    LogicalPlanBuilder::new(rejoin(join, left, right)?).project(columns)?.build()
}
