//! Compiled expressions and plan nodes, and the context in which they are evaluated.

use super::limits::WorkBudget;
use crate::catalog::Catalog;
use crate::datum::Datum;
use crate::error::{Result, query_error};
use crate::settings::Settings;
use crate::types::PgType;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

/// The data for one execution of a query.
pub(crate) struct ExecutionData<'a> {
    pub(crate) catalog: &'a Catalog,
    pub(crate) settings: RefCell<Settings>,
    /// For each recursive `WITH` query, the rows that it produced in its most recent iteration.
    pub(crate) working_tables: RefCell<Vec<Rows>>,
    pub(crate) budget: WorkBudget<'a>,
}

pub(crate) type Row = Vec<Datum>;

pub(crate) type Rows = Rc<Vec<Row>>;

/// The evaluation context: the current row and the rows of enclosing queries.
pub(crate) struct EvalContext<'a> {
    pub(crate) data: &'a ExecutionData<'a>,
    pub(crate) row: &'a [Datum],
    /// When evaluating an aggregate, the rows of the current `GROUP BY` group.
    pub(crate) group: Option<&'a [Row]>,
    /// The window function values for the current row.
    pub(crate) window_values: &'a [i64],
    pub(crate) outer: Option<&'a EvalContext<'a>>,
}

impl EvalContext<'_> {
    /// Returns a context at the same query level with a different row.
    pub(crate) fn with_row<'b>(&'b self, row: &'b [Datum]) -> EvalContext<'b> {
        EvalContext {
            data: self.data,
            row,
            group: None,
            window_values: &[],
            outer: self.outer,
        }
    }

    /// Returns the context for a subquery, with this row as its outer row.
    pub(crate) fn subquery_context<'b>(&'b self) -> EvalContext<'b> {
        EvalContext {
            data: self.data,
            row: &[],
            group: None,
            window_values: &[],
            outer: Some(self),
        }
    }
}

pub(crate) type EvalFn = Rc<dyn Fn(&EvalContext<'_>) -> Result<Datum>>;

/// A compiled expression.
#[derive(Clone)]
pub(crate) struct CompiledExpr {
    pub(crate) ty: PgType,
    /// The value, if it is constant across rows.
    pub(crate) constant: Option<Datum>,
    /// Whether the expression is set-returning: it yields an array whose elements become rows.
    pub(crate) is_set: bool,
    /// If the expression is a query parameter such as `$1`, the cell in which the parameter's inferred type is stored.
    pub(crate) inferred_parameter_type: Option<Rc<Cell<PgType>>>,
    pub(crate) eval_fn: EvalFn,
}

impl CompiledExpr {
    pub(crate) fn new(
        ty: PgType,
        eval_fn: impl Fn(&EvalContext<'_>) -> Result<Datum> + 'static,
    ) -> CompiledExpr {
        CompiledExpr {
            ty,
            constant: None,
            is_set: false,
            inferred_parameter_type: None,
            eval_fn: Rc::new(eval_fn),
        }
    }

    /// Creates a set-returning expression, for which `eval_fn` returns an array.
    pub(crate) fn set_returning(
        ty: PgType,
        eval_fn: impl Fn(&EvalContext<'_>) -> Result<Datum> + 'static,
    ) -> CompiledExpr {
        CompiledExpr {
            is_set: true,
            ..CompiledExpr::new(ty, eval_fn)
        }
    }

    pub(crate) fn constant(ty: PgType, value: Datum) -> CompiledExpr {
        CompiledExpr {
            constant: Some(value.clone()),
            ..CompiledExpr::new(ty, move |_| Ok(value.clone()))
        }
    }

    pub(crate) fn evaluate(&self, env: &EvalContext<'_>) -> Result<Datum> {
        env.data.budget.charge_evaluation(|| (self.eval_fn)(env))
    }

    pub(crate) fn is_true(&self, env: &EvalContext<'_>) -> Result<bool> {
        Ok(self.evaluate(env)? == Datum::Bool(true))
    }
}

/// Evaluates the expressions in order.
pub(crate) fn evaluate_all(exprs: &[CompiledExpr], env: &EvalContext<'_>) -> Result<Vec<Datum>> {
    exprs.iter().map(|expr| expr.evaluate(env)).collect()
}

/// Returns whether all conditions are true. Stops at the first that is not.
pub(crate) fn are_all_true(conditions: &[CompiledExpr], env: &EvalContext<'_>) -> Result<bool> {
    for condition in conditions {
        if !condition.is_true(env)? {
            return Ok(false);
        }
    }

    Ok(true)
}

/// A column that expressions can refer to.
#[derive(Clone, Debug)]
pub(crate) struct ScopeColumn {
    pub(crate) table: String,
    pub(crate) name: String,
    pub(crate) ty: PgType,
}

impl ScopeColumn {
    /// Creates a column that belongs to no table.
    pub(crate) fn unqualified(name: String, ty: PgType) -> ScopeColumn {
        ScopeColumn {
            table: String::new(),
            name,
            ty,
        }
    }
}

/// A plan node that produces rows.
pub(crate) struct PlanNode {
    pub(crate) columns: Vec<ScopeColumn>,
    pub(crate) rows_fn: RowsFn,
}

impl PlanNode {
    pub(crate) fn new(
        columns: Vec<ScopeColumn>,
        rows_fn: impl Fn(&EvalContext<'_>) -> Result<Rows> + 'static,
    ) -> PlanNode {
        PlanNode {
            columns,
            rows_fn: Rc::new(rows_fn),
        }
    }

    /// Returns an expression that runs this node as a subquery, and yields the value of its only row.
    pub(crate) fn into_scalar(self) -> CompiledExpr {
        CompiledExpr::new(self.first_column_type(), move |env| {
            match &(self.rows_fn)(&env.subquery_context())?[..] {
                [] => Ok(Datum::Null),
                [row] => Ok(row[0].clone()),
                _ => query_error(
                    "21000",
                    "more than one row returned by a subquery used as an expression",
                ),
            }
        })
    }

    /// Returns an expression that runs this node as a subquery, and yields its first column as an array.
    pub(crate) fn into_array(self) -> CompiledExpr {
        CompiledExpr::new(self.first_column_type().array_type(), move |env| {
            let rows = (self.rows_fn)(&env.subquery_context())?;
            Ok(Datum::Array(
                rows.iter().map(|row| row[0].clone()).collect(),
            ))
        })
    }

    pub(super) fn first_column_type(&self) -> PgType {
        self.columns
            .first()
            .map_or(PgType::TEXT, |column| column.ty)
    }
}

pub(crate) type RowsFn = Rc<dyn Fn(&EvalContext<'_>) -> Result<Rows>>;
