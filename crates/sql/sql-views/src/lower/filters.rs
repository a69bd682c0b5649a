//! Lowers `WHERE` and `HAVING`, including their comparisons with scalar subqueries and with the current time.

use super::Lowering;
use super::expressions::{Scope, contains, is_clock, misplaced_clock, subqueries_in};
use super::relation::{Columns, Relation};
use crate::dataflow::is_monotonic;
use crate::error::PlanResult;
use crate::plan::{Comparison, Join, JoinKind, Operator, Scalar, TimeFilter};
use datafusion::common::DFSchemaRef;
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{self, Expr, Filter, LogicalPlan};

impl Lowering<'_> {
    pub(super) fn filter(&mut self, filter: &Filter) -> PlanResult<Relation> {
        let conditions = split_conjunction(&filter.predicate);

        let input = match &*filter.input {
            LogicalPlan::Window(window) => self.filtered_window(window, &conditions)?,
            input => self.lower(input)?,
        };
        self.apply_conditions(input, &conditions, filter.input.schema())
    }

    /// Keeps the rows of `input`, which has the columns of `schema`, for which all `conditions` are true.
    pub(super) fn apply_conditions(
        &mut self,
        mut input: Relation,
        conditions: &[&Expr],
        schema: &DFSchemaRef,
    ) -> PlanResult<Relation> {
        let mut plain = Vec::new();
        let mut on_time = Vec::new();
        let mut on_subqueries = Vec::new();
        for &condition in conditions {
            if contains(condition, is_clock) {
                on_time.push(condition);
            } else if contains(condition, |part| matches!(part, Expr::ScalarSubquery(_))) {
                on_subqueries.push(condition);
            } else {
                plain.push(condition);
            }
        }

        // The other two kinds store the rows that reach them, so the plain conditions come first.
        if let Some(condition) = self.conjunction(&plain, &Scope::of(schema))? {
            input = self.keep_if(input, condition);
        }
        for condition in on_time {
            input = self.time_filter(input, condition, schema)?;
        }
        self.subquery_filter(input, &on_subqueries, schema)
    }

    /// Returns the `AND` of `conditions`, or `None` if there are none.
    pub(super) fn conjunction(
        &self,
        conditions: &[&Expr],
        scope: &Scope,
    ) -> PlanResult<Option<Scalar>> {
        let all = logical_expr::utils::conjunction(conditions.iter().copied().cloned());

        all.map(|all| self.scalar(&all, scope)).transpose()
    }

    /// Uses a semi join, so that a change of a subquery's result affects only the rows whose outcome changes.
    fn subquery_filter(
        &mut self,
        input: Relation,
        conditions: &[&Expr],
        schema: &DFSchemaRef,
    ) -> PlanResult<Relation> {
        let mut scope = Scope::of(schema);

        let mut values: Option<Relation> = None;
        for (index, subquery) in subqueries_in(conditions.iter().copied())?
            .into_iter()
            .enumerate()
        {
            let value = self.scalar_subquery(&subquery)?;

            scope.subqueries.push((subquery, input.width() + index));
            values = Some(match values {
                Some(earlier) => {
                    self.add_join(earlier, value, Join::without_keys(JoinKind::Inner, None))
                }
                None => value,
            });
        }

        let Some(values) = values else {
            return Ok(input);
        };
        let condition = self.conjunction(conditions, &scope)?;
        Ok(self.add_join(input, values, Join::without_keys(JoinKind::Semi, condition)))
    }

    /// Keeps the rows of `input` that satisfy `condition`, a comparison with a time that is derived from `now()`.
    fn time_filter(
        &mut self,
        input: Relation,
        condition: &Expr,
        schema: &DFSchemaRef,
    ) -> PlanResult<Relation> {
        let Some(parts) = TimeComparison::parse(condition) else {
            return misplaced_clock();
        };

        let clock_scope = Scope {
            clock: Some(0),
            ..Scope::of(schema)
        };
        let threshold = self.scalar(parts.threshold, &clock_scope)?;
        let is_monotonic = is_monotonic(&threshold, self.functions)?;

        let width = input.width();
        let mut columns = Columns::of(&input);
        let column = self.add_column(parts.value, &Scope::of(schema), &mut columns)?;
        let mut rows = self.project(input, columns.0);

        for comparison in parts.comparisons {
            let filter = TimeFilter {
                column,
                comparison: *comparison,
                threshold: threshold.clone(),
                is_monotonic,
            };
            // The rows keep their key, but are not append-only, because time can remove them.
            let types = rows.types.clone();
            let key = rows.key.clone();
            rows = self
                .add_node(Operator::TimeFilter(filter), vec![rows], types)
                .with_key(key);
        }

        Ok(self.select(rows, 0..width))
    }
}

/// A comparison of a value from the row with a threshold that depends only on the current time.
struct TimeComparison<'a> {
    value: &'a Expr,
    /// All of these must hold.
    comparisons: &'static [Comparison],
    threshold: &'a Expr,
}

impl<'a> TimeComparison<'a> {
    fn parse(condition: &'a Expr) -> Option<TimeComparison<'a>> {
        let Expr::BinaryExpr(binary) = condition else {
            return None;
        };

        if contains(&binary.right, is_clock) {
            TimeComparison::new(&binary.left, binary.op, &binary.right)
        } else {
            TimeComparison::new(&binary.right, binary.op.swap()?, &binary.left)
        }
    }

    /// Describes `value operator threshold`. Returns `None` if `value` reads the clock, if `threshold` reads a column,
    /// or if `operator` is not a supported comparison.
    fn new(
        value: &'a Expr,
        operator: logical_expr::Operator,
        threshold: &'a Expr,
    ) -> Option<TimeComparison<'a>> {
        if contains(value, is_clock) || threshold.any_column_refs() {
            return None;
        }

        let comparisons: &[Comparison] = match operator {
            logical_expr::Operator::Lt => &[Comparison::Less],
            logical_expr::Operator::LtEq => &[Comparison::LessOrEqual],
            logical_expr::Operator::Eq => &[Comparison::GreaterOrEqual, Comparison::LessOrEqual],
            logical_expr::Operator::GtEq => &[Comparison::GreaterOrEqual],
            logical_expr::Operator::Gt => &[Comparison::Greater],
            _ => return None,
        };

        Some(TimeComparison {
            value,
            comparisons,
            threshold,
        })
    }
}
