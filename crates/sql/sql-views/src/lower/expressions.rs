//! Converts DataFusion's expressions to their stored form, and joins the scalar subqueries that they contain.

use super::Lowering;
use super::relation::{Columns, Relation};
use crate::error::{PlanResult, unsupported};
use crate::functions::{at_most_one_row, name_of};
use crate::plan::{
    Aggregate, AggregateCall, ColumnType, Encoded, Join, JoinKind, Literal, Method, Operator,
    Scalar, SortKey, Term, Unary,
};
use datafusion::arrow::datatypes::DataType;
use datafusion::common::DFSchemaRef;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::logical_expr::expr::ScalarFunction;
use datafusion::logical_expr::{
    Expr, ExprSchemable, Like, LogicalPlan, SortExpr, Subquery, Volatility,
};
use sql_batch::{BatchError, without_limit};
use std::sync::Arc;

/// The maximum nesting of an expression. A view evaluates it recursively, on a thread with an ordinary stack.
const DEPTH_MAX: usize = 200;

/// Tells where the values that an expression refers to are.
pub(super) struct Scope {
    pub(super) schema: DFSchemaRef,
    /// The position of each column of `schema`.
    pub(super) positions: Vec<usize>,
    /// The positions of the results of scalar subqueries.
    pub(super) subqueries: Vec<(Subquery, usize)>,
    /// The position of the current time, if the expression may depend on it.
    pub(super) clock: Option<usize>,
}

impl Scope {
    /// Returns the scope of a relation that starts with the columns of `schema`.
    pub(super) fn of(schema: &DFSchemaRef) -> Scope {
        Scope {
            schema: Arc::clone(schema),
            positions: (0..schema.fields().len()).collect(),
            subqueries: Vec::new(),
            clock: None,
        }
    }
}

pub(super) fn is_clock(expr: &Expr) -> bool {
    matches!(expr, Expr::ScalarFunction(call) if matches!(call.name(), "now" | "current_date"))
}

pub(super) fn is_volatile(expr: &Expr) -> bool {
    matches!(expr, Expr::ScalarFunction(call) if call.func.signature().volatility == Volatility::Volatile)
}

/// Returns whether `test` is true for `expr` or any part of it, apart from its subqueries.
pub(super) fn contains(expr: &Expr, test: fn(&Expr) -> bool) -> bool {
    expr.exists(|part| Ok(test(part)))
        .expect("the test should not fail")
}

/// Returns whether `test` is true for any part of any expression in `plan` and its subqueries.
pub(super) fn any_expression(plan: &LogicalPlan, test: fn(&Expr) -> bool) -> PlanResult<bool> {
    let mut is_found = false;

    plan.apply_with_subqueries(|node| {
        node.apply_expressions(|expr| {
            is_found |= contains(expr, test);
            Ok(TreeNodeRecursion::Continue)
        })
    })?;

    Ok(is_found)
}

pub(super) fn misplaced_clock<T>() -> PlanResult<T> {
    unsupported(
        "now() in this place, where it would change every row all the time",
        "compare a column with it in WHERE, as in WHERE at > now() - INTERVAL '1 hour'",
    )
}

/// Returns the distinct scalar subqueries in `exprs`.
pub(super) fn subqueries_in<'a>(
    exprs: impl IntoIterator<Item = &'a Expr>,
) -> PlanResult<Vec<Subquery>> {
    let mut subqueries = Vec::new();

    for expr in exprs {
        expr.apply(|part| {
            if let Expr::ScalarSubquery(subquery) = part
                && !subqueries.contains(subquery)
            {
                subqueries.push(subquery.clone());
            }
            Ok(TreeNodeRecursion::Continue)
        })?;
    }

    Ok(subqueries)
}

impl Lowering<'_> {
    pub(super) fn scalar(&self, expr: &Expr, scope: &Scope) -> PlanResult<Scalar> {
        let mut terms = Vec::new();
        self.append_terms(expr, scope, DEPTH_MAX, &mut terms)?;

        Ok(Scalar(terms))
    }

    /// Adds a column for `expr` to `columns`, and returns its position.
    pub(super) fn add_column(
        &self,
        expr: &Expr,
        scope: &Scope,
        columns: &mut Columns,
    ) -> PlanResult<usize> {
        Ok(columns.add(self.scalar(expr, scope)?, expr.get_type(&scope.schema)?))
    }

    /// Adds a column for each of `keys` to `columns`.
    pub(super) fn add_sort_keys(
        &self,
        keys: &[SortExpr],
        scope: &Scope,
        columns: &mut Columns,
    ) -> PlanResult<Vec<SortKey>> {
        let mut order = Vec::new();

        for key in keys {
            order.push(SortKey {
                column: self.add_column(&key.expr, scope, columns)?,
                is_descending: !key.asc,
                nulls_first: key.nulls_first,
            });
        }
        Ok(order)
    }

    /// Appends the terms of `expr` in postfix order. Fails if it has more than `levels` levels.
    fn append_terms(
        &self,
        expr: &Expr,
        scope: &Scope,
        levels: usize,
        terms: &mut Vec<Term>,
    ) -> PlanResult<()> {
        let Some(levels) = levels.checked_sub(1) else {
            return unsupported(
                &format!("an expression with more than {DEPTH_MAX} levels"),
                "split it",
            );
        };

        if let Expr::Alias(alias) = expr {
            return self.append_terms(&alias.expr, scope, levels, terms);
        }
        if is_clock(expr) {
            let Some(position) = scope.clock else {
                return misplaced_clock();
            };
            terms.extend([
                Term::Column(position),
                Term::Cast(ColumnType(expr.get_type(&scope.schema)?)),
            ]);
            return Ok(());
        }

        let term = self.term(expr, scope)?;

        // DataFusion visits the operands in the order in which they are written, which is the order that `Term` needs.
        expr.apply_children(|operand| {
            self.append_terms(operand, scope, levels, terms)?;
            Ok(TreeNodeRecursion::Continue)
        })?;

        terms.push(term);
        Ok(())
    }

    /// Returns the term for the root of `expr`.
    fn term(&self, expr: &Expr, scope: &Scope) -> PlanResult<Term> {
        Ok(match expr {
            Expr::Column(column) => {
                let index = scope.schema.index_of_column(column)?;
                Term::Column(scope.positions[index])
            }
            Expr::Literal(value, _) => Term::Literal(Literal::new(value)?),
            Expr::BinaryExpr(binary) => match Term::binary(binary.op) {
                Some(term) => term,
                None => {
                    return unsupported(
                        &format!("the operator {}", binary.op),
                        "use a function instead",
                    );
                }
            },

            Expr::Not(_) => Term::Unary(Unary::Not),
            Expr::Negative(_) => Term::Unary(Unary::Negative),
            Expr::IsNull(_) | Expr::IsUnknown(_) => Term::Unary(Unary::IsNull),
            Expr::IsNotNull(_) | Expr::IsNotUnknown(_) => Term::Unary(Unary::IsNotNull),
            Expr::IsTrue(_) => Term::Unary(Unary::IsTrue),
            Expr::IsNotTrue(_) => Term::Unary(Unary::IsNotTrue),
            Expr::IsFalse(_) => Term::Unary(Unary::IsFalse),
            Expr::IsNotFalse(_) => Term::Unary(Unary::IsNotFalse),

            Expr::Like(like) | Expr::SimilarTo(like) => like_term(expr, like),
            Expr::Between(between) => Term::Between {
                is_negated: between.negated,
            },
            Expr::InList(list) => Term::InList {
                is_negated: list.negated,
                length: list.list.len(),
            },
            Expr::Case(case) => Term::Case {
                has_value: case.expr.is_some(),
                branches: case.when_then_expr.len(),
                has_default: case.else_expr.is_some(),
            },
            Expr::Cast(cast) => Term::Cast(ColumnType(cast.field.data_type().clone())),
            Expr::TryCast(cast) => Term::TryCast(ColumnType(cast.field.data_type().clone())),
            Expr::ScalarFunction(call) => self.call_term(call)?,

            Expr::ScalarSubquery(subquery) => {
                match scope
                    .subqueries
                    .iter()
                    .find(|(joined, _)| joined == subquery)
                {
                    Some((_, position)) => Term::Column(*position),
                    None => return unconverted_subquery(),
                }
            }
            Expr::Exists(_)
            | Expr::InSubquery(_)
            | Expr::SetComparison(_)
            | Expr::OuterReferenceColumn(..) => {
                return unconverted_subquery();
            }

            other => {
                return unsupported(
                    &format!("the expression {other}"),
                    "rewrite it, or use CREATE VIEW",
                );
            }
        })
    }

    fn call_term(&self, call: &ScalarFunction) -> PlanResult<Term> {
        let function = without_limit(&call.func);
        let name = name_of(function);

        if self.functions.find(&name)? != function {
            let message = format!("the query has two different functions named {}", name.name);
            return Err(BatchError::new("XX000", message));
        }

        Ok(Term::Call {
            function: name,
            arguments: call.args.len(),
        })
    }

    /// Appends the result of each scalar subquery in `exprs` to the columns of `input`, and adds it to `scope`.
    pub(super) fn attach_subqueries<'e>(
        &mut self,
        mut input: Relation,
        exprs: impl IntoIterator<Item = &'e Expr>,
        scope: &mut Scope,
    ) -> PlanResult<Relation> {
        for subquery in subqueries_in(exprs)? {
            let value = self.scalar_subquery(&subquery)?;

            scope.subqueries.push((subquery, input.width()));
            input = self.add_join(input, value, Join::without_keys(JoinKind::Inner, None));
        }

        Ok(input)
    }

    /// Returns a relation with one column and one row. It has no row while the subquery has several, which is an error.
    pub(super) fn scalar_subquery(&mut self, subquery: &Subquery) -> PlanResult<Relation> {
        const COUNT_COLUMN: usize = 1;

        if !subquery.outer_ref_columns.is_empty() {
            return unconverted_subquery();
        }
        let rows = self.lower(&subquery.subquery)?;

        let call = |method: Method, columns: Vec<usize>| AggregateCall {
            method,
            columns,
            filter: None,
            is_distinct: false,
        };
        let any_value = Method::First {
            order: Vec::new(),
            skips_nulls: false,
        };
        let aggregate = Aggregate {
            keys: Vec::new(),
            calls: vec![call(any_value, vec![0]), call(Method::Count, Vec::new())],
            permanent_groups: vec![Encoded::default()],
            is_append_only: rows.is_append_only,
        };
        let types = vec![rows.types[0].clone(), DataType::Int64];
        let counted = self
            .add_node(Operator::Aggregate(aggregate), vec![rows], types)
            .with_key(Some(Vec::new()));

        let check = Term::Call {
            function: name_of(&at_most_one_row()),
            arguments: 1,
        };
        let checked = self.keep_if(
            counted,
            Scalar::apply(check, [Scalar::column(COUNT_COLUMN)]),
        );
        Ok(self.select(checked, [0]))
    }
}

fn like_term(expr: &Expr, like: &Like) -> Term {
    Term::Like {
        is_similar_to: matches!(expr, Expr::SimilarTo(_)),
        is_negated: like.negated,
        ignores_case: like.case_insensitive,
        escape: like.escape_char,
    }
}

fn unconverted_subquery<T>() -> PlanResult<T> {
    unsupported(
        "this subquery, which cannot be converted to a join",
        "rewrite it with a join or a window function",
    )
}
