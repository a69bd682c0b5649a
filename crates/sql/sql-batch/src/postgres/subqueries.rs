//! Plans subqueries in expressions.

use super::error::{CARDINALITY_VIOLATION, sql_error};
use super::intervals;
use super::kernel::{Typed, call, map_rows};
use super::operators::exactly;
use super::types::unify;
use datafusion::arrow::array::{ArrayRef, AsArray, UInt64Array};
use datafusion::arrow::compute::take;
use datafusion::arrow::datatypes::DataType;
use datafusion::common::tree_node::TreeNode;
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::functions_aggregate::expr_fn::array_agg;
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, Subquery};
use std::sync::Arc;

/// Converts the value or the row on the left of `IN`, `ANY` or `ALL`, and the columns of the subquery on the right, to
/// the types that they are compared as.
pub(super) fn plan_comparison(
    left: &mut Expr,
    subquery: &mut Subquery,
    schema: &DFSchema,
) -> Result<()> {
    let plan = Arc::clone(&subquery.subquery);
    let fields = plan.schema().fields();
    let values = match left {
        Expr::ScalarFunction(row) if row.name() == "struct" && fields.len() > 1 => {
            row.args.as_mut_slice()
        }
        value => std::slice::from_mut(value),
    };

    let mut columns: Vec<Expr> = plan
        .schema()
        .columns()
        .into_iter()
        .map(Expr::Column)
        .collect();
    for (position, (value, field)) in values.iter_mut().zip(fields).enumerate() {
        let converted = convert_for_column(value.clone(), field.data_type(), schema)?;
        *value = converted.expr;

        if intervals::compares_by_length(&converted.ty)? {
            let column =
                Typed::of(columns[position].clone(), plan.schema())?.coerce(&converted.ty)?;
            columns[position] =
                intervals::length(column.expr).alias(format!("interval length {position}"));
            *value = intervals::length(std::mem::take(value));
        }
    }

    let has_converted_column = columns
        .iter()
        .any(|column| !matches!(column, Expr::Column(_)));
    if has_converted_column {
        subquery.subquery = Arc::new(LogicalPlanBuilder::from(plan).project(columns)?.build()?);
    }
    Ok(())
}

/// Converts `value` to the type that it has in common with a column of type `column_type`.
fn convert_for_column(value: Expr, column_type: &DataType, schema: &DFSchema) -> Result<Typed> {
    // A NULL stands in for the column.
    let null = ScalarValue::try_from(column_type)?;
    let item = Typed::of(Expr::Literal(null, None), schema)?;
    let [converted, _] = exactly(unify(vec![Typed::of(value, schema)?, item])?)?;
    Ok(converted)
}

/// Plans a scalar subquery. DataFusion converts a correlated one to a join only if it is aggregated, so the rows of any
/// other are collected in an array, which must not have more than one element.
pub(super) fn plan_scalar(mut subquery: Subquery, schema: &DFSchema) -> Result<Expr> {
    let plan = Arc::clone(&subquery.subquery);
    if subquery.outer_ref_columns.is_empty()
        || plan.max_rows().is_some_and(|rows| rows <= 1)
        || plan.exists(|node| Ok(matches!(node, LogicalPlan::Aggregate(_))))?
    {
        return Ok(Expr::ScalarSubquery(subquery));
    }

    let [column] = exactly(plan.schema().columns())?;
    let ty = plan.schema().field(0).data_type().clone();
    let collected = LogicalPlanBuilder::from(plan)
        .aggregate(Vec::<Expr>::new(), [array_agg(Expr::Column(column))])?;
    subquery.subquery = Arc::new(collected.build()?);

    let rows = Typed::of(Expr::ScalarSubquery(subquery), schema)?;
    Ok(call("single_row", vec![rows], ty, single_element).expr)
}

/// Returns the only element of each array in `args[0]`. Fails if an array has another length.
fn single_element(args: &[ArrayRef]) -> Result<ArrayRef> {
    let arrays = args[0].as_list::<i32>();
    let positions = map_rows::<UInt64Array, u64>(args, |row| match arrays.value_length(row) {
        1 => Ok(arrays.offsets()[row] as u64),
        _ => Err(sql_error(
            CARDINALITY_VIOLATION,
            "more than one row returned by a subquery used as an expression",
        )),
    })?;

    Ok(take(arrays.values(), &positions, None)?)
}
