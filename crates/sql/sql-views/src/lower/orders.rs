//! Lowers the operators that depend on the order of rows: `ORDER BY .. LIMIT` and window functions.

use super::expressions::Scope;
use super::relation::{Columns, Relation};
use super::{Lowering, types_of};
use crate::error::{PlanResult, unsupported};
use crate::plan::{
    FrameBound, FrameUnits, Literal, Operator, Scalar, SortKey, TopN, Window, WindowCall,
};
use datafusion::arrow::datatypes::DataType;
use datafusion::common::{Column, ScalarValue};
use datafusion::logical_expr::expr::{NullTreatment, WindowFunction};
use datafusion::logical_expr::{
    self, Expr, FetchType, Limit, LogicalPlan, SkipType, Sort, SortExpr, WindowFrameBound,
    WindowFrameUnits, WindowFunctionDefinition,
};

/// The rows that `OFFSET` and `LIMIT` select.
#[derive(Clone, Copy)]
struct Slice {
    offset: usize,
    limit: Option<usize>,
}

impl Slice {
    fn first(count: usize) -> Slice {
        Slice {
            offset: 0,
            limit: Some(count),
        }
    }
}

/// The `PARTITION BY` and `ORDER BY` of window functions, as columns.
#[derive(PartialEq)]
struct Ordering {
    partition: Vec<usize>,
    order: Vec<SortKey>,
}

impl Lowering<'_> {
    pub(super) fn limit(&mut self, limit: &Limit) -> PlanResult<Relation> {
        let SkipType::Literal(offset) = limit.get_skip_type()? else {
            return unsupported("an OFFSET that is not a constant", "use a number");
        };
        let FetchType::Literal(count) = limit.get_fetch_type()? else {
            return unsupported("a LIMIT that is not a constant", "use a number");
        };

        self.slice(
            &limit.input,
            Slice {
                offset,
                limit: count,
            },
        )
    }

    /// The rows of a view have no order, so a sort matters only if it has a limit.
    pub(super) fn sort(&mut self, sort: &Sort) -> PlanResult<Relation> {
        match sort.fetch {
            Some(count) => self.first_rows(&sort.input, &sort.expr, Slice::first(count)),
            None => self.lower(&sort.input),
        }
    }

    /// Takes a slice of `plan`, in the order of the sort that it ends with, if it has one.
    fn slice(&mut self, plan: &LogicalPlan, mut slice: Slice) -> PlanResult<Relation> {
        match plan {
            LogicalPlan::SubqueryAlias(alias) => self.slice(&alias.input, slice),
            LogicalPlan::Projection(projection) => {
                let input = self.slice(&projection.input, slice)?;
                self.projection(input, projection)
            }
            LogicalPlan::Sort(sort) => {
                if let Some(fetch) = sort.fetch {
                    let available = fetch.saturating_sub(slice.offset);
                    slice.limit = Some(slice.limit.unwrap_or(available).min(available));
                }
                self.first_rows(&sort.input, &sort.expr, slice)
            }
            _ => self.first_rows(plan, &[], slice),
        }
    }

    fn first_rows(
        &mut self,
        plan: &LogicalPlan,
        order: &[SortExpr],
        slice: Slice,
    ) -> PlanResult<Relation> {
        let numbered = self.top_n(plan, &[], order, slice)?;

        Ok(self.select(numbered, 0..plan.schema().fields().len()))
    }

    /// Returns a slice of each partition of `plan`, with the position of each row as the last column.
    fn top_n(
        &mut self,
        plan: &LogicalPlan,
        partition: &[Expr],
        order: &[SortExpr],
        slice: Slice,
    ) -> PlanResult<Relation> {
        let mut scope = Scope::of(plan.schema());
        let input = self.lower(plan)?;
        let width = input.width();
        let input = self.attach_subqueries(
            input,
            partition.iter().chain(order.iter().map(|key| &key.expr)),
            &mut scope,
        )?;

        let mut columns = Columns::of(&input);
        let ordering = self.add_ordering(partition, order, &scope, &mut columns)?;
        let input = self.project(input, columns.0);

        // The input's key is preferred, because it does not change when a row moves to another position.
        let position = input.width();
        let key = match (slice.limit, &input.key) {
            // With a limit of 1, each partition has at most one row.
            (Some(1), _) => ordering.partition.clone(),
            (_, Some(key)) => key.clone(),
            (_, None) => [&ordering.partition[..], &[position]].concat(),
        };

        let top_n = TopN {
            partition: ordering.partition,
            order: ordering.order,
            offset: slice.offset,
            limit: slice.limit,
            is_append_only: input.is_append_only,
        };
        let types = [&input.types[..], &[DataType::UInt64]].concat();
        let numbered = self
            .add_node(Operator::TopN(top_n), vec![input], types)
            .with_key(Some(key));

        Ok(self.select(numbered, (0..width).chain([position])))
    }

    fn add_ordering(
        &self,
        partition: &[Expr],
        order: &[SortExpr],
        scope: &Scope,
        columns: &mut Columns,
    ) -> PlanResult<Ordering> {
        let partition = partition
            .iter()
            .map(|key| self.add_column(key, scope, columns));

        Ok(Ordering {
            partition: partition.collect::<PlanResult<_>>()?,
            order: self.add_sort_keys(order, scope, columns)?,
        })
    }

    /// Lowers window functions whose results must then meet `conditions`. If those bound a `row_number()`, the rows
    /// beyond the bound are left out. The caller must still apply the conditions.
    pub(super) fn filtered_window(
        &mut self,
        window: &logical_expr::Window,
        conditions: &[&Expr],
    ) -> PlanResult<Relation> {
        let calls = window_calls(window)?;
        let [call] = &calls[..] else {
            return self.window(window);
        };

        let result = window
            .schema
            .columns()
            .pop()
            .expect("a window should have a result column");
        let bound = conditions
            .iter()
            .filter_map(|condition| upper_bound(condition, &result))
            .min();

        match bound {
            Some(bound) if call.fun.name() == "row_number" => self.top_n(
                &window.input,
                &call.params.partition_by,
                &call.params.order_by,
                Slice::first(bound),
            ),
            _ => self.window(window),
        }
    }

    /// Lowers window functions. The result has the columns of the input, followed by one for each call.
    pub(super) fn window(&mut self, window: &logical_expr::Window) -> PlanResult<Relation> {
        let mut scope = Scope::of(window.input.schema());
        let input = self.lower(&window.input)?;
        let width = input.width();
        let input = self.attach_subqueries(input, &window.window_expr, &mut scope)?;

        let mut columns = Columns::of(&input);
        let mut calls = Vec::new();
        for call in window_calls(window)? {
            let ordering = self.add_ordering(
                &call.params.partition_by,
                &call.params.order_by,
                &scope,
                &mut columns,
            )?;
            calls.push((ordering, self.window_call(&call, &scope, &mut columns)?));
        }

        let mut rows = self.project(input, columns.0);
        let first_result = rows.width();
        let mut result_types = types_of(&window.schema).split_off(width).into_iter();

        // DataFusion puts calls together if one sort serves them all, even if their partitions differ.
        for alike in calls.chunk_by(|(ordering, _), (next, _)| ordering == next) {
            let (ordering, _) = &alike[0];
            let operator = Window {
                partition: ordering.partition.clone(),
                order: ordering.order.clone(),
                calls: alike.iter().map(|(_, call)| call.clone()).collect(),
            };

            let mut types = rows.types.clone();
            types.extend(result_types.by_ref().take(alike.len()));
            let key = rows.key.clone();
            rows = self
                .add_node(Operator::Window(operator), vec![rows], types)
                .with_key(key);
        }

        Ok(self.select(
            rows,
            (0..width).chain(first_result..first_result + calls.len()),
        ))
    }

    /// Lowers one call of a window function, and adds the values that it reads to `columns`.
    fn window_call(
        &self,
        call: &WindowFunction,
        scope: &Scope,
        columns: &mut Columns,
    ) -> PlanResult<WindowCall> {
        let params = &call.params;

        // DataFusion reads parameters, such as the offset of `lag`, from literals.
        let mut arguments = Vec::new();
        for argument in &params.args {
            let scalar = self.scalar(argument, scope)?;
            if scalar.is_literal() {
                arguments.push(scalar);
            } else {
                arguments.push(Scalar::column(self.add_column(argument, scope, columns)?));
            }
        }

        let filter = params
            .filter
            .as_ref()
            .map(|filter| self.add_column(filter, scope, columns));
        let frame = &params.window_frame;

        Ok(WindowCall {
            name: call.fun.name().to_owned(),
            is_aggregate: matches!(call.fun, WindowFunctionDefinition::AggregateUDF(_)),
            arguments,
            filter: filter.transpose()?,
            is_distinct: params.distinct,
            skips_nulls: params.null_treatment == Some(NullTreatment::IgnoreNulls),
            units: match frame.units {
                WindowFrameUnits::Rows => FrameUnits::Rows,
                WindowFrameUnits::Range => FrameUnits::Range,
                WindowFrameUnits::Groups => FrameUnits::Groups,
            },
            start: frame_bound(&frame.start_bound)?,
            end: frame_bound(&frame.end_bound)?,
        })
    }
}

fn window_calls(window: &logical_expr::Window) -> PlanResult<Vec<WindowFunction>> {
    let mut calls = Vec::new();

    for expr in &window.window_expr {
        let Expr::WindowFunction(call) = expr.clone().unalias_nested().data else {
            return unsupported(&format!("the window function {expr}"), "use CREATE VIEW");
        };
        calls.push(*call);
    }
    Ok(calls)
}

fn frame_bound(bound: &WindowFrameBound) -> PlanResult<FrameBound> {
    Ok(match bound {
        WindowFrameBound::Preceding(distance) => FrameBound::Preceding(Literal::new(distance)?),
        WindowFrameBound::CurrentRow => FrameBound::CurrentRow,
        WindowFrameBound::Following(distance) => FrameBound::Following(Literal::new(distance)?),
    })
}

/// Returns the highest value of the integer `column` that `condition` accepts, if it compares that with a constant.
fn upper_bound(condition: &Expr, column: &Column) -> Option<usize> {
    let Expr::BinaryExpr(binary) = condition else {
        return None;
    };
    let Expr::Literal(constant, _) = &*binary.right else {
        return None;
    };
    if !is_column_as_integer(&binary.left, column) || !constant.data_type().is_integer() {
        return None;
    }

    let Ok(ScalarValue::UInt64(Some(constant))) = constant.cast_to(&DataType::UInt64) else {
        return None;
    };
    let constant = usize::try_from(constant).ok()?;

    match binary.op {
        logical_expr::Operator::Eq | logical_expr::Operator::LtEq => Some(constant),
        logical_expr::Operator::Lt => Some(constant.saturating_sub(1)),
        _ => None,
    }
}

fn is_column_as_integer(expr: &Expr, column: &Column) -> bool {
    match expr {
        Expr::Column(found) => found == column,
        Expr::Cast(cast) => {
            cast.field.data_type().is_integer() && is_column_as_integer(&cast.expr, column)
        }
        _ => false,
    }
}
