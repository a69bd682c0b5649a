//! Compiles stored expressions, and evaluates them so that a bad row does not affect the rest of its batch.

use super::delta::concat_rows;
use super::{Delta, Rejects};
use crate::error::{PlanResult, RunResult};
use crate::functions::Functions;
use crate::plan::{Scalar, SortKey, Term, Unary, binary_operator};
use datafusion::arrow::array::{
    Array, ArrayRef, AsArray, BooleanArray, RecordBatch, RecordBatchOptions, new_null_array,
};
use datafusion::arrow::compute::{CastOptions, cast_with_options};
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use datafusion::arrow::error::ArrowError;
use datafusion::common::{Column, DFSchema};
use datafusion::error::DataFusionError;
use datafusion::logical_expr::execution_props::ExecutionProps;
use datafusion::logical_expr::physical_planning_context::PhysicalPlanningContext;
use datafusion::logical_expr::{Between, BinaryExpr, Case, Cast, Expr, Like, SortExpr, TryCast};
use datafusion::physical_expr::{PhysicalExpr, create_physical_expr};
use sql_batch::{BatchError, limit_values};
use std::ops::Range;
use std::sync::Arc;

/// The limit on the strings and arrays that one expression computes for a batch. A batch that exceeds it is split.
const VALUE_BYTES_MAX: usize = 64 << 20;

/// The columns over which expressions are compiled.
pub(super) struct InputSchema<'a> {
    pub(super) schema: DFSchema,
    functions: &'a Functions,
}

impl<'a> InputSchema<'a> {
    pub(super) fn new(types: &[DataType], functions: &'a Functions) -> PlanResult<InputSchema<'a>> {
        let fields = types
            .iter()
            .enumerate()
            .map(|(position, ty)| Field::new(column_name(position), ty.clone(), true));

        Ok(InputSchema {
            schema: DFSchema::try_from(Schema::new(fields.collect::<Vec<_>>()))?,
            functions,
        })
    }

    pub(super) fn arrow(&self) -> SchemaRef {
        Arc::clone(self.schema.inner())
    }

    /// Converts a stored expression back to DataFusion's form.
    pub(super) fn expr(&self, scalar: &Scalar) -> PlanResult<Expr> {
        let mut operands = Operands(Vec::new());

        for term in &scalar.0 {
            let expr = self.apply_term(term, &mut operands)?;
            operands.0.push(expr);
        }
        Ok(*operands.pop()?)
    }

    /// Builds the expression for `term` from the top of the stack `operands`, where its last operand is uppermost.
    fn apply_term(&self, term: &Term, operands: &mut Operands) -> PlanResult<Expr> {
        Ok(match term {
            Term::Column(position) => column(*position),
            Term::Literal(literal) => Expr::Literal(literal.to_value()?, None),
            Term::Unary(operator) => apply_unary(*operator, operands.pop()?),
            Term::Binary(name) => {
                let right = operands.pop()?;
                let operator = binary_operator(name).ok_or_else(damaged)?;
                Expr::BinaryExpr(BinaryExpr::new(operands.pop()?, operator, right))
            }
            Term::Like {
                is_similar_to,
                is_negated,
                ignores_case,
                escape,
            } => {
                let pattern = operands.pop()?;
                let like = Like::new(
                    *is_negated,
                    operands.pop()?,
                    pattern,
                    *escape,
                    *ignores_case,
                );
                if *is_similar_to {
                    Expr::SimilarTo(like)
                } else {
                    Expr::Like(like)
                }
            }
            Term::Between { is_negated } => {
                let high = operands.pop()?;
                let low = operands.pop()?;
                Expr::Between(Between::new(operands.pop()?, *is_negated, low, high))
            }
            Term::InList { is_negated, length } => {
                let list = operands.pop_many(*length)?;
                operands.pop()?.in_list(list, *is_negated)
            }
            Term::Case {
                has_value,
                branches,
                has_default,
            } => pop_case(operands, *has_value, *branches, *has_default)?,
            Term::Cast(ty) => Expr::Cast(Cast::new(operands.pop()?, ty.0.clone())),
            Term::TryCast(ty) => Expr::TryCast(TryCast::new(operands.pop()?, ty.0.clone())),
            Term::Call {
                function,
                arguments,
            } => self
                .functions
                .find(function)?
                .call(operands.pop_many(*arguments)?),
        })
    }

    /// Compiles expressions whose results have the given types.
    pub(super) fn compile<'s>(
        &self,
        scalars: impl IntoIterator<Item = (&'s Scalar, &'s DataType)>,
    ) -> PlanResult<Expressions> {
        let mut compiled = Vec::new();

        for (scalar, ty) in scalars {
            let expr = limit_values(self.expr(scalar)?, &self.schema, VALUE_BYTES_MAX)?;
            let context = PhysicalPlanningContext::default();
            compiled.push((
                create_physical_expr(&expr, &self.schema, &ExecutionProps::new(), &context)?,
                ty.clone(),
            ));
        }

        Ok(Expressions {
            schema: self.arrow(),
            compiled,
        })
    }

    pub(super) fn compile_condition(&self, condition: &Scalar) -> PlanResult<Expressions> {
        self.compile([(condition, &DataType::Boolean)])
    }
}

fn column_name(position: usize) -> String {
    format!("column {position}")
}

pub(super) fn column(position: usize) -> Expr {
    Expr::Column(Column::new_unqualified(column_name(position)))
}

pub(super) fn sort_exprs(order: &[SortKey]) -> Vec<SortExpr> {
    order
        .iter()
        .map(|key| column(key.column).sort(!key.is_descending, key.nulls_first))
        .collect()
}

fn apply_unary(operator: Unary, operand: Box<Expr>) -> Expr {
    match operator {
        Unary::Not => Expr::Not(operand),
        Unary::Negative => Expr::Negative(operand),
        Unary::IsNull => Expr::IsNull(operand),
        Unary::IsNotNull => Expr::IsNotNull(operand),
        Unary::IsTrue => Expr::IsTrue(operand),
        Unary::IsNotTrue => Expr::IsNotTrue(operand),
        Unary::IsFalse => Expr::IsFalse(operand),
        Unary::IsNotFalse => Expr::IsNotFalse(operand),
    }
}

fn damaged() -> BatchError {
    BatchError::new("XX001", "an expression of the stored plan is damaged")
}

/// The expressions that later terms are applied to.
struct Operands(Vec<Expr>);

impl Operands {
    fn pop(&mut self) -> PlanResult<Box<Expr>> {
        self.0.pop().map(Box::new).ok_or_else(damaged)
    }

    fn pop_many(&mut self, count: usize) -> PlanResult<Vec<Expr>> {
        let start = self.0.len().checked_sub(count).ok_or_else(damaged)?;

        Ok(self.0.split_off(start))
    }
}

/// Expressions over the same columns.
pub(super) struct Expressions {
    schema: SchemaRef,
    compiled: Vec<(Arc<dyn PhysicalExpr>, DataType)>,
}

/// The results of [`Expressions`].
pub(super) struct Evaluated {
    /// One column for each expression. A row that has failed is `NULL` in all of them.
    pub(super) columns: Vec<ArrayRef>,
    pub(super) failed_rows: Vec<usize>,
}

impl Expressions {
    /// Evaluates the expressions for each row of `rows`, and adds the rows for which one fails to `rejects`.
    ///
    /// Only a row that fails on its own counts as failed, so the outcome does not depend on its batch.
    pub(super) fn evaluate(&self, rows: &Delta, rejects: &mut Rejects) -> RunResult<Evaluated> {
        let batch = record_batch(&self.schema, rows.columns.clone(), rows.len())?;

        let mut parts = Vec::new();
        let mut failed_rows = Vec::new();
        let mut pending: Vec<Range<usize>> = Vec::new();
        pending.push(0..rows.len());

        while let Some(range) = pending.pop() {
            match self.evaluate_batch(&batch.slice(range.start, range.len())) {
                Ok(columns) => parts.push(columns),
                // Bisect to find the failing rows. The first half is popped first, which keeps the row order.
                Err(_) if range.len() > 1 => {
                    let middle = range.start + range.len() / 2;
                    pending.extend([middle..range.end, range.start..middle]);
                }
                Err(error) => {
                    rejects.add(rows, range.start, error.into())?;
                    failed_rows.push(range.start);
                    // A row of NULLs keeps the results aligned with `rows`.
                    parts.push(self.null_row());
                }
            }
        }

        let parts: Vec<&[ArrayRef]> = parts.iter().map(Vec::as_slice).collect();
        Ok(Evaluated {
            columns: concat_rows(&parts)?,
            failed_rows,
        })
    }

    fn null_row(&self) -> Vec<ArrayRef> {
        self.compiled
            .iter()
            .map(|(_, ty)| new_null_array(ty, 1))
            .collect()
    }

    /// Evaluates a single condition. It is not true for a row for which it fails.
    pub(super) fn test(&self, rows: &Delta, rejects: &mut Rejects) -> RunResult<BooleanArray> {
        Ok(self.evaluate(rows, rejects)?.columns[0]
            .as_boolean()
            .clone())
    }

    /// Evaluates the expressions for rows none of which may fail.
    pub(super) fn evaluate_all(
        &self,
        columns: Vec<ArrayRef>,
        row_count: usize,
    ) -> Result<Vec<ArrayRef>, DataFusionError> {
        self.evaluate_batch(&record_batch(&self.schema, columns, row_count)?)
    }

    fn evaluate_batch(&self, batch: &RecordBatch) -> Result<Vec<ArrayRef>, DataFusionError> {
        let mut columns = Vec::with_capacity(self.compiled.len());

        for (expr, ty) in &self.compiled {
            if batch.num_rows() == 0 {
                columns.push(new_null_array(ty, 0));
                continue;
            }

            let result = expr.evaluate(batch)?.into_array_of_size(batch.num_rows())?;
            columns.push(conform(result, ty)?);
        }
        Ok(columns)
    }
}

pub(super) fn record_batch(
    schema: &SchemaRef,
    columns: Vec<ArrayRef>,
    row_count: usize,
) -> Result<RecordBatch, ArrowError> {
    let options = RecordBatchOptions::new().with_row_count(Some(row_count));

    RecordBatch::try_new_with_options(Arc::clone(schema), columns, &options)
}

/// Gives a column exactly the type that the plan has for it. A function can return another representation of it.
pub(super) fn conform(column: ArrayRef, ty: &DataType) -> Result<ArrayRef, ArrowError> {
    if column.data_type() == ty {
        return Ok(column);
    }

    let strict = CastOptions {
        safe: false,
        ..CastOptions::default()
    };
    cast_with_options(&column, ty, &strict)
}

/// Builds a `CASE` from the top of `operands`, which holds its value, its branches and its default, in this order.
fn pop_case(
    operands: &mut Operands,
    has_value: bool,
    branches: usize,
    has_default: bool,
) -> PlanResult<Expr> {
    let default = if has_default {
        Some(operands.pop()?)
    } else {
        None
    };

    let mut pairs = Vec::new();
    for _ in 0..branches {
        let result = operands.pop()?;
        let test = operands.pop()?;
        pairs.push((test, result));
    }
    pairs.reverse();

    let value = if has_value {
        Some(operands.pop()?)
    } else {
        None
    };
    Ok(Expr::Case(Case::new(value, pairs, default)))
}
