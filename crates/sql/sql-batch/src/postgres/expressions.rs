//! Plans expressions with PostgreSQL's types.
//!
//! DataFusion passes the schema to an expression planner only for operators and function calls. The syntax rewrite
//! therefore wraps the other expressions that depend on types in a call of [`RESOLVE`], which is replaced here.

use super::arrays::Quantifier;
use super::error::unsupported;
use super::kernel::Typed;
use super::operators::{self, compare, exactly};
use super::types::{Kind, TEXT, comparable, unify};
use super::{aggregates, arrays, functions, numbers, strings, subqueries};
use datafusion::arrow::datatypes::DataType;
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::expr::InList;
use datafusion::logical_expr::planner::{
    ExprPlanner, PlannerResult, RawBinaryExpr, RawFieldAccessExpr, RawScalarExpr,
};
use datafusion::logical_expr::{Between, Case, Expr, Like, Operator};

/// The function that marks an expression for [`PostgresExpressions`].
pub(super) const RESOLVE: &str = "resolve_types";

#[derive(Debug)]
pub(super) struct PostgresExpressions;

impl ExprPlanner for PostgresExpressions {
    fn plan_binary_op(
        &self,
        raw: RawBinaryExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawBinaryExpr>> {
        operators::plan(raw, schema)
    }

    fn plan_field_access(
        &self,
        raw: RawFieldAccessExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawFieldAccessExpr>> {
        arrays::plan_subscript(raw, schema)
    }

    /// Plans the calls that the syntax rewrite has inserted, and those of the functions with PostgreSQL's semantics.
    fn plan_scalar(
        &self,
        raw: RawScalarExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawScalarExpr>> {
        let planned = match raw.func.name() {
            RESOLVE => {
                let [expr]: [Expr; 1] = exactly(raw.args)?;
                resolve(expr.unalias(), schema)?
            }
            name @ (arrays::ANY | arrays::ALL) if raw.args.len() == 3 => {
                let quantifier = if name == arrays::ALL {
                    Quantifier::All
                } else {
                    Quantifier::Any
                };
                let args = raw.args.into_iter().map(|arg| Typed::of(arg, schema));
                arrays::compare_elements(quantifier, args.collect::<Result<_>>()?, schema)?
            }
            name if functions::is_planned(name) => functions::plan(&raw.func, raw.args, schema)?,
            _ => return Ok(PlannerResult::Original(raw)),
        };

        Ok(PlannerResult::Planned(planned))
    }
}

/// Plans an expression that the syntax rewrite has marked, with the types of its operands.
fn resolve(expr: Expr, schema: &DFSchema) -> Result<Expr> {
    let typed = |expr: Expr| Typed::of(expr, schema);

    Ok(match expr {
        Expr::Literal(value, _) => number(value)?,
        Expr::Cast(cast) => arrays::cast(typed(*cast.expr)?, cast.field.data_type(), schema)?.expr,
        Expr::Negative(value) => {
            let mut value = typed(*value)?;
            if value.kind() == Kind::Unknown {
                value = value.cast(&DataType::Int32)?;
            }
            numbers::negate(value).expr
        }
        Expr::BinaryExpr(binary)
            if matches!(
                binary.op,
                Operator::IsDistinctFrom | Operator::IsNotDistinctFrom
            ) =>
        {
            compare(typed(*binary.left)?, binary.op, typed(*binary.right)?)?
        }
        Expr::Between(between) => resolve_between(between, schema)?,
        Expr::InList(list) => resolve_in_list(list, schema)?,
        Expr::InSubquery(mut search) => {
            subqueries::plan_comparison(&mut search.expr, &mut search.subquery, schema)?;
            Expr::InSubquery(search)
        }
        Expr::SetComparison(mut test) => {
            subqueries::plan_comparison(&mut test.expr, &mut test.subquery, schema)?;
            Expr::SetComparison(test)
        }
        Expr::ScalarSubquery(subquery) => subqueries::plan_scalar(subquery, schema)?,
        Expr::Case(case) => resolve_case(case, schema)?,
        Expr::Like(like) => resolve_like(like, schema)?,
        Expr::AggregateFunction(ref call) => {
            aggregates::plan(expr.clone(), call.func.name(), &call.params.args, schema)?
        }
        Expr::WindowFunction(ref call) => {
            aggregates::plan(expr.clone(), call.fun.name(), &call.params.args, schema)?
        }
        other => other,
    })
}

fn resolve_between(between: Between, schema: &DFSchema) -> Result<Expr> {
    let value = Typed::of(*between.expr, schema)?;
    let low = Typed::of(*between.low, schema)?;
    let high = Typed::of(*between.high, schema)?;

    let [value, low, high] = exactly(comparable(vec![value, low, high])?)?;
    Ok(Expr::Between(Between::new(
        Box::new(value),
        between.negated,
        Box::new(low),
        Box::new(high),
    )))
}

fn resolve_in_list(list: InList, schema: &DFSchema) -> Result<Expr> {
    let values = std::iter::once(*list.expr)
        .chain(list.list)
        .map(|value| Typed::of(value, schema))
        .collect::<Result<Vec<_>>>()?;

    let mut values = comparable(values)?;
    let value = values.remove(0);
    Ok(Expr::InList(InList::new(
        Box::new(value),
        values,
        list.negated,
    )))
}

/// Types a number literal as `integer` if it fits, then as `bigint`, and otherwise as `numeric`.
fn number(value: ScalarValue) -> Result<Expr> {
    let text = match value {
        ScalarValue::Int64(Some(number)) => {
            let narrow = match i32::try_from(number) {
                Ok(integer) => ScalarValue::Int32(Some(integer)),
                Err(_) => value,
            };
            return Ok(Expr::Literal(narrow, None));
        }
        ScalarValue::UInt64(Some(number)) => number.to_string(),
        ScalarValue::Decimal128(Some(number), _, scale) if scale < 0 => {
            format!("{number}e{}", scale.unsigned_abs())
        }
        ScalarValue::Decimal256(..) => {
            return unsupported(
                "a number with more than 38 digits",
                "Quote it and cast it to double precision.",
            );
        }
        other => return Ok(Expr::Literal(other, None)),
    };

    Ok(strings::text_literal(&text).into_numeric()?.expr)
}

/// Converts the results of a `CASE` to their common type, and its tests to booleans or to the type of its operand.
fn resolve_case(case: Case, schema: &DFSchema) -> Result<Expr> {
    let mut tests = Vec::new();
    let mut results = Vec::new();
    for (test, result) in case.when_then_expr {
        tests.push(Typed::of(*test, schema)?);
        results.push(Typed::of(*result, schema)?);
    }
    if let Some(otherwise) = case.else_expr {
        results.push(Typed::of(*otherwise, schema)?);
    }

    let (operand, tests) = match case.expr {
        Some(operand) => {
            let (operand, tests) =
                comparable_with_operand(Typed::of(*operand, schema)?, tests, schema)?;
            (Some(Box::new(operand)), tests)
        }
        None => {
            let conditions = tests
                .into_iter()
                .map(|test| Ok(test.coerce(&DataType::Boolean)?.expr));
            (None, conditions.collect::<Result<Vec<Expr>>>()?)
        }
    };

    let mut results = unify(results)?
        .into_iter()
        .map(|result| Box::new(result.expr));
    let branches = tests
        .into_iter()
        .map(Box::new)
        .zip(results.by_ref())
        .collect();
    // One result is left over only if the `CASE` has an `ELSE`.
    let otherwise = results.next();
    Ok(Expr::Case(Case::new(operand, branches, otherwise)))
}

/// Converts the operand of a `CASE` and its `WHEN` values, so that they compare as in PostgreSQL.
fn comparable_with_operand(
    operand: Typed,
    mut values: Vec<Typed>,
    schema: &DFSchema,
) -> Result<(Expr, Vec<Expr>)> {
    values.push(operand);
    let mut converted = comparable(values)?;
    for value in &mut converted {
        numbers::merge_zeros(value, schema);
    }

    let operand = converted
        .pop()
        .expect("the operand should be the last value");
    Ok((operand, converted))
}

/// Converts the operands of `LIKE` to text, and its pattern to one that escapes with a backslash.
fn resolve_like(like: Like, schema: &DFSchema) -> Result<Expr> {
    let value = Typed::of(*like.expr, schema)?.coerce(&TEXT)?;
    let pattern = Typed::of(*like.pattern, schema)?.coerce(&TEXT)?;

    let pattern = match (pattern.as_str(), like.escape_char.unwrap_or('\\')) {
        (Some(text), escape) => strings::like_pattern(text, escape)?,
        (None, '\\') => pattern.clone(),
        (None, _) => {
            return unsupported("ESCAPE with a variable pattern", "Escape with a backslash.");
        }
    };

    Ok(Expr::Like(Like::new(
        like.negated,
        Box::new(value.expr),
        Box::new(pattern.expr),
        None,
        like.case_insensitive,
    )))
}
