//! Corrections of logical plans: set operations, and the order of intervals and floats.

use super::error::unsupported;
use super::intervals::{self, is_interval_key, use_length};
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
use datafusion::logical_expr::planner::{
    PlannedRelation, RelationPlanner, RelationPlannerContext, RelationPlanning,
};
use datafusion::logical_expr::{
    Aggregate, Distinct, Expr, Join, JoinType, LogicalPlan, LogicalPlanBuilder, Window,
};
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
    /// Plans a subquery that is marked as a set operation, and converts its operands to common types.
    fn plan_relation(
        &self,
        relation: TableFactor,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<RelationPlanning> {
        match relation {
            TableFactor::Derived {
                lateral,
                subquery,
                alias: Some(alias),
                sample,
            } if alias.name.value == SET_OPERATION => {
                let plan = context.plan(TableFactor::Derived {
                    lateral,
                    subquery,
                    alias: None,
                    sample,
                })?;

                let plan = plan.transform_up(unify_operands)?.data;
                let planned = PlannedRelation::new(plan, None);
                Ok(RelationPlanning::Planned(Box::new(planned)))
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
    let [left, right] = operands;

    let mut left_values = Vec::new();
    let mut right_values = Vec::new();
    for (left_column, right_column) in typed_columns(left).into_iter().zip(typed_columns(right)) {
        let [left_value, right_value]: [Typed; 2] = if left_column.ty == right_column.ty {
            [left_column, right_column]
        } else {
            exactly(unify(vec![left_column, right_column])?)?
        };
        left_values.push(left_value.expr);
        right_values.push(right_value.expr);
    }

    Ok([
        replace_columns(left, left_values)?,
        replace_columns(right, right_values)?,
    ])
}

fn typed_columns(plan: &LogicalPlan) -> Vec<Typed> {
    let columns = plan
        .schema()
        .columns()
        .into_iter()
        .zip(plan.schema().fields().iter());
    columns
        .map(|(column, field)| Typed {
            expr: Expr::Column(column),
            ty: field.data_type().clone(),
        })
        .collect()
}

fn column_exprs(plan: &LogicalPlan) -> Vec<Expr> {
    let columns = plan.schema().columns();
    columns.into_iter().map(Expr::Column).collect()
}

/// Replaces the columns of `plan` with `values`, and keeps their names.
fn replace_columns(plan: &LogicalPlan, values: Vec<Expr>) -> Result<LogicalPlan> {
    if values.iter().all(|value| matches!(value, Expr::Column(_))) {
        return Ok(plan.clone());
    }

    let named =
        values
            .into_iter()
            .zip(plan.schema().columns())
            .map(|(value, column)| match value {
                Expr::Column(_) => value,
                _ => value.alias_qualified(column.relation, column.name),
            });

    LogicalPlanBuilder::new(plan.clone())
        .project(named)?
        .build()
}

/// Returns `join` with other inputs, and the schema that follows from them.
fn rejoin(join: Join, left: LogicalPlan, right: LogicalPlan) -> Result<LogicalPlan> {
    let Join {
        on,
        filter,
        join_type,
        join_constraint,
        null_equality,
        ..
    } = join;
    Join::try_new(
        Arc::new(left),
        Arc::new(right),
        on,
        filter,
        join_type,
        join_constraint,
        null_equality,
        false,
    )
    .map(LogicalPlan::Join)
}

/// Makes `INTERSECT ALL` and `EXCEPT ALL` count duplicates, compares keys that are intervals by their length, and makes
/// the two zeros of a float equal in sort keys.
#[derive(Debug)]
pub(super) struct PostgresPlans;

impl AnalyzerRule for PostgresPlans {
    fn name(&self) -> &str {
        "postgres_plans"
    }

    fn analyze(&self, plan: LogicalPlan, config: &ConfigOptions) -> Result<LogicalPlan> {
        let regrouped = plan.transform_up_with_subqueries(group_intervals)?;
        // The new keys are nullable, so the schemas of the operators above them must be derived again.
        let plan = if regrouped.transformed {
            TypeCoercion::new().analyze(regrouped.data, config)?
        } else {
            regrouped.data
        };
        Ok(plan.transform_up_with_subqueries(correct_keys)?.data)
    }
}

/// Corrects the operators that merge rows with equal intervals.
fn group_intervals(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    match plan {
        LogicalPlan::Aggregate(aggregate) => intervals::group_by_length(aggregate),
        LogicalPlan::Distinct(Distinct::All(input)) if has_intervals(&input)? => {
            let columns = column_exprs(&input);
            intervals::group_by_length(Aggregate::try_new(input, columns, Vec::new())?)
        }
        LogicalPlan::RecursiveQuery(ref query) if query.is_distinct && has_intervals(&plan)? => {
            unsupported("a recursive UNION of intervals", "Use UNION ALL.")
        }
        other => Ok(Transformed::no(other)),
    }
}

fn has_intervals(plan: &LogicalPlan) -> Result<bool> {
    let fields = plan.schema().fields();
    intervals::any_compares_by_length(fields.iter().map(|field| field.data_type()))
}

/// Converts the keys by which one operator sorts or matches rows, so that they compare as in PostgreSQL.
fn correct_keys(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    match plan {
        LogicalPlan::Join(mut join) if is_set_operation(&join) => {
            for (left, right) in &mut join.on {
                use_length(left, join.left.schema())?;
                use_length(right, join.right.schema())?;
            }

            // `INTERSECT ALL` and `EXCEPT ALL` must count duplicates, which DataFusion's join does not.
            if ignores_duplicates(&join) {
                Ok(Transformed::yes(match_occurrences(join)?))
            } else {
                Ok(Transformed::yes(LogicalPlan::Join(join)))
            }
        }
        LogicalPlan::Sort(mut sort) => {
            for key in &mut sort.expr {
                correct_key(&mut key.expr, sort.input.schema())?;
            }
            Ok(Transformed::yes(LogicalPlan::Sort(sort)))
        }
        LogicalPlan::Distinct(Distinct::On(mut distinct)) => {
            for key in &mut distinct.on_expr {
                correct_key(key, distinct.input.schema())?;
            }
            for key in distinct.sort_expr.iter_mut().flatten() {
                correct_key(&mut key.expr, distinct.input.schema())?;
            }
            Ok(Transformed::yes(LogicalPlan::Distinct(Distinct::On(
                distinct,
            ))))
        }
        LogicalPlan::Window(Window { ref input, .. })
        | LogicalPlan::Aggregate(Aggregate { ref input, .. }) => {
            let schema = Arc::clone(input.schema());
            correct_calls(plan, &schema)
        }
        other => Ok(Transformed::no(other)),
    }
}

/// Corrects the keys of every call in a window or aggregate operator, and keeps the names of its results.
fn correct_calls(plan: LogicalPlan, input_schema: &DFSchema) -> Result<Transformed<LogicalPlan>> {
    let names = NamePreserver::new(&plan);
    // The calls of one window operator must have equal keys. When DataFusion extracts a common subexpression
    // from the keys, it adds an alias only in the calls that have none, so all calls get one here.
    let needs_aliases =
        matches!(&plan, LogicalPlan::Window(window) if window.window_expr.len() > 1);

    plan.map_expressions(|expr| {
        let name = names.save(&expr);
        let corrected = expr.transform_up(|call| correct_call(call, input_schema))?;
        let corrected = name.restore(corrected.data);

        if needs_aliases && matches!(corrected, Expr::WindowFunction(_)) {
            let alias = corrected.schema_name().to_string();
            return Ok(Transformed::yes(corrected.alias(alias)));
        }
        Ok(Transformed::yes(corrected))
    })
}

/// Converts `key` so that Arrow sorts and hashes it as PostgreSQL does.
fn correct_key(key: &mut Expr, schema: &DFSchema) -> Result<()> {
    merge_zeros(key, schema);
    use_length(key, schema)
}

/// Corrects the keys of a window function or an ordered or distinct aggregate.
fn correct_call(mut call: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    match &mut call {
        Expr::WindowFunction(window) => {
            let params = &mut window.params;
            if params.distinct {
                correct_distinct_arguments(window.fun.name(), &mut params.args, schema)?;
            }

            for key in &mut params.partition_by {
                correct_key(key, schema)?;
            }
            for key in &mut params.order_by {
                correct_key(&mut key.expr, schema)?;
            }
        }
        Expr::AggregateFunction(aggregate) => {
            let params = &mut aggregate.params;
            if params.distinct {
                correct_distinct_arguments(aggregate.func.name(), &mut params.args, schema)?;
            }

            // A single key leaves the order of equal values open, so its zeros need not be merged.
            let merges_zeros = params.distinct || params.order_by.len() > 1;
            for key in &mut params.order_by {
                if merges_zeros {
                    correct_key(&mut key.expr, schema)?;
                } else {
                    use_length(&mut key.expr, schema)?;
                }
            }
        }
        _ => return Ok(Transformed::no(call)),
    }

    Ok(Transformed::yes(call))
}

fn correct_distinct_arguments(function: &str, args: &mut [Expr], schema: &DFSchema) -> Result<()> {
    for arg in args {
        if function != "count" && is_interval_key(arg, schema)? {
            return unsupported(
                "DISTINCT intervals in this aggregate",
                "Use SELECT DISTINCT in a subquery.",
            );
        }
        correct_key(arg, schema)?;
    }
    Ok(())
}

/// Returns whether DataFusion planned this join for `INTERSECT` or `EXCEPT`. Before optimization, only they treat NULLs
/// as equal.
fn is_set_operation(join: &Join) -> bool {
    matches!(join.join_type, JoinType::LeftSemi | JoinType::LeftAnti)
        && join.null_equality == NullEquality::NullEqualsNull
}

/// Returns whether this set operation can have duplicates on the left. A window there means that it is corrected.
fn ignores_duplicates(join: &Join) -> bool {
    !matches!(
        join.left.as_ref(),
        LogicalPlan::Distinct(Distinct::All(_)) | LogicalPlan::Window(_)
    )
}

/// Numbers the occurrences of each row on both sides, and adds that number to the join key.
fn match_occurrences(mut join: Join) -> Result<LogicalPlan> {
    const LEFT_NUMBER: &str = "left occurrence";
    const RIGHT_NUMBER: &str = "right occurrence";

    let columns = column_exprs(&join.left);
    let (left_keys, right_keys): (Vec<Expr>, Vec<Expr>) = join.on.iter().cloned().unzip();
    let left = number_occurrences(&join.left, left_keys, LEFT_NUMBER)?;
    let right = number_occurrences(&join.right, right_keys, RIGHT_NUMBER)?;

    join.on.push((
        Expr::Column(Column::from_name(LEFT_NUMBER)),
        Expr::Column(Column::from_name(RIGHT_NUMBER)),
    ));
    LogicalPlanBuilder::new(rejoin(join, left, right)?)
        .project(columns)?
        .build()
}

/// Adds the column `name`, which numbers the rows that have equal `keys`.
fn number_occurrences(input: &LogicalPlan, keys: Vec<Expr>, name: &str) -> Result<LogicalPlan> {
    let mut number = WindowFunction::new(row_number_udwf(), Vec::new());
    number.params.partition_by = keys;
    LogicalPlanBuilder::new(input.clone())
        .window(vec![Expr::WindowFunction(Box::new(number)).alias(name)])?
        .build()
}
