//! Compiles and runs `SELECT`: sources, joins, filters, grouping and ordering.

use super::functions::GROUPING_ERROR_SQLSTATE;
use super::limits::WorkBudget;
use super::row_sources::first_occurrence_flags;
use super::{
    CompiledExpr, EvalContext, PlanNode, Result, Row, RowsFn, ScopeColumn, query_error,
    unsupported_error,
};
use crate::catalog::Catalog;
use crate::datum::{Datum, cmp_nulls_last};
use crate::types::PgType;
use sqlparser::ast::{
    BinaryOperator, Distinct, Expr, GroupByExpr, Ident, LimitClause, OrderByExpr, OrderByKind,
    OrderBySort, Query, Select, SelectItem, SelectItemQualifiedWildcardKind, SetExpr,
};
use std::cell::Cell;
use std::cmp::Ordering;
use std::rc::Rc;

/// Maximum number of rows that a query may hold at a time.
pub(super) const ROWS_MAX: usize = 5_000_000;

/// Maximum number of columns in a result or a join, as in Postgres.
pub(super) const COLUMNS_MAX: usize = 1664;

/// The number of levels that a nested query counts toward the nesting depth limit. By comparison, a nested expression
/// counts as one level.
const DEPTH_PER_NESTED_QUERY: usize = 4;

/// The columns in scope, including those of enclosing queries.
pub(crate) struct Scope<'a> {
    pub(crate) columns: &'a [ScopeColumn],
    /// Whether aggregates are allowed here.
    pub(crate) is_grouped: bool,
    /// Set to true when an expression refers to a column of this scope.
    pub(crate) is_referenced: Cell<bool>,
    pub(crate) outer: Option<&'a Scope<'a>>,
}

impl<'a> Scope<'a> {
    pub(crate) fn new(columns: &'a [ScopeColumn], outer: Option<&'a Scope<'a>>) -> Scope<'a> {
        Scope {
            columns,
            is_grouped: false,
            is_referenced: Cell::new(false),
            outer,
        }
    }
}

/// A common table expression (CTE).
#[derive(Clone)]
pub(super) enum CommonTableExpr {
    Query(Rc<Query>),
    /// A recursive CTE, which is compiled only once.
    Rows {
        columns: Vec<ScopeColumn>,
        rows_fn: RowsFn,
        /// The nesting depth of `rows_fn`, which counts again wherever the CTE is read.
        depth: usize,
    },
}

pub(crate) struct Compiler<'c> {
    pub(crate) catalog: &'c Catalog,
    pub(super) budget: &'c WorkBudget<'c>,
    pub(super) ctes: Vec<(String, Vec<String>, CommonTableExpr)>,
    pub(super) recursive_cte_count: usize,
    /// The types of the query's parameters. Used only while the compiler is inferring them.
    pub(super) parameter_types: Vec<Rc<Cell<PgType>>>,
    /// The partition and order keys of the current `SELECT`'s window functions.
    pub(crate) windows: Vec<WindowSpec>,
    /// The current nesting depth of the query being compiled. [`Compiler::compile_nested`] enforces the limit on it.
    pub(super) depth: usize,
    /// The highest value of `depth` since the current recursive CTE began.
    pub(super) max_depth: usize,
    pub(super) size: usize,
}

/// Returns an identifier's name, lowercased unless it is quoted.
pub(crate) fn normalize_ident(ident: &Ident) -> String {
    if ident.quote_style.is_some() {
        ident.value.clone()
    } else {
        ident.value.to_lowercase()
    }
}

/// A result row with its sort keys.
type RowWithSortKeys = (Row, Vec<Datum>);

type RowsWithSortKeysFn = Rc<dyn Fn(&EvalContext<'_>) -> Result<Vec<RowWithSortKeys>>>;

/// A window function's partition keys and sort keys. The flag is true for descending order.
pub(crate) type WindowSpec = (Vec<CompiledExpr>, Vec<(CompiledExpr, bool)>);

/// A compiled `SELECT`, before sorting.
struct CompiledSelect {
    columns: Vec<ScopeColumn>,
    rows_fn: RowsWithSortKeysFn,
}

impl<'c> Compiler<'c> {
    pub(crate) fn new(catalog: &'c Catalog, budget: &'c WorkBudget<'c>) -> Compiler<'c> {
        Compiler {
            catalog,
            budget,
            ctes: Vec::new(),
            recursive_cte_count: 0,
            parameter_types: Vec::new(),
            windows: Vec::new(),
            depth: 0,
            max_depth: 0,
            size: 0,
        }
    }

    pub(crate) fn compile_query(
        &mut self,
        query: &Query,
        outer: Option<&Scope<'_>>,
    ) -> Result<PlanNode> {
        let known = self.ctes.len();
        if let Some(with) = &query.with {
            for table in &with.cte_tables {
                self.compile_nested(1, |this| this.register_cte(table, with.recursive))?;
            }
        }
        let output = self.compile_nested(DEPTH_PER_NESTED_QUERY, |this| {
            this.compile_ordered_query(query, outer)
        });
        self.ctes.truncate(known);
        output
    }

    fn compile_ordered_query(
        &mut self,
        query: &Query,
        outer: Option<&Scope<'_>>,
    ) -> Result<PlanNode> {
        if query.fetch.is_some() || !query.locks.is_empty() || query.for_clause.is_some() {
            return unsupported_error(
                "FETCH FIRST and FOR UPDATE are not supported on the system catalogs",
            );
        }
        let by: &[OrderByExpr] = match query.order_by.as_ref().map(|order| &order.kind) {
            Some(OrderByKind::Expressions(by)) => by,
            Some(OrderByKind::All(_)) => {
                return unsupported_error("ORDER BY ALL is not supported; list the columns");
            }
            None => &[],
        };
        let directions: Vec<(bool, Option<bool>)> = by
            .iter()
            .map(|one| {
                (
                    matches!(one.options.sort, Some(OrderBySort::Desc)),
                    one.options.nulls_first,
                )
            })
            .collect();
        let (limit, offset) = self.compile_limit_and_offset(query, outer)?;
        let selected = match &*query.body {
            SetExpr::Select(select) => self.compile_select(select, by, outer)?,
            body => {
                let node = self.compile_set_expr(body, outer)?;
                let keys = self.compile_sort_keys(by, &node.columns, &node.columns)?;
                let (columns, run) = (node.columns, node.rows_fn);
                let run = move |env: &EvalContext<'_>| {
                    let keyed = |row: &Row| {
                        let inner = env.with_row(row);
                        Ok((
                            row.clone(),
                            keys.iter()
                                .map(|key| key.evaluate(&inner))
                                .collect::<Result<_>>()?,
                        ))
                    };
                    let rows = run(env)?;
                    env.data
                        .budget
                        .charge_rows(rows.len(), rows.first().map_or(0, Vec::len) + keys.len())?;
                    rows.iter().map(keyed).collect()
                };
                CompiledSelect {
                    columns,
                    rows_fn: Rc::new(run),
                }
            }
        };
        let run = move |env: &EvalContext<'_>| {
            let mut rows = (selected.rows_fn)(env)?;
            if !directions.is_empty() {
                rows.sort_by(|(_, a), (_, b)| compare_sort_keys(a, b, &directions));
            }
            let count = |code: &Option<CompiledExpr>| -> Result<Option<usize>> {
                let value = code.as_ref().map(|code| code.evaluate(env)).transpose()?;
                Ok(value
                    .and_then(|value| value.as_int())
                    .map(|count| usize::try_from(count).unwrap_or(0)))
            };
            let (from, most) = (
                count(&offset)?.unwrap_or(0),
                count(&limit)?.unwrap_or(usize::MAX),
            );
            Ok(Rc::new(
                rows.into_iter()
                    .skip(from)
                    .take(most)
                    .map(|(row, _)| row)
                    .collect::<Vec<Row>>(),
            ))
        };
        Ok(PlanNode {
            columns: selected.columns,
            rows_fn: Rc::new(run),
        })
    }

    /// Compiles `LIMIT` and `OFFSET`.
    fn compile_limit_and_offset(
        &mut self,
        query: &Query,
        outer: Option<&Scope<'_>>,
    ) -> Result<(Option<CompiledExpr>, Option<CompiledExpr>)> {
        let scope = Scope::new(&[], outer);
        let mut code = |expr: Option<&Expr>| {
            expr.map(|expr| Ok(self.compile_expr(expr, &scope)?.cast(PgType::INT8)))
                .transpose()
        };
        match &query.limit_clause {
            Some(LimitClause::LimitOffset { limit, offset, .. }) => Ok((
                code(limit.as_ref())?,
                code(offset.as_ref().map(|offset| &offset.value))?,
            )),
            Some(LimitClause::OffsetCommaLimit { .. }) => {
                unsupported_error("write LIMIT .. OFFSET ..")
            }
            None => Ok((None, None)),
        }
    }

    /// Compiles the sort keys. Each is a result column, by position or name, or an arbitrary expression.
    fn compile_sort_keys(
        &mut self,
        by: &[OrderByExpr],
        result: &[ScopeColumn],
        input: &[ScopeColumn],
    ) -> Result<Vec<CompiledExpr>> {
        let scope = Scope::new(input, None);
        by.iter()
            .map(|one| match self.result_column(&one.expr, result)? {
                Some(at) => Ok(CompiledExpr::new(result[at].ty, move |env| {
                    Ok(env.row[at].clone())
                })),
                None => self.compile_expr(&one.expr, &scope),
            })
            .collect()
    }

    /// Returns the result column that an `ORDER BY` or `GROUP BY` expression refers to.
    fn result_column(&self, expr: &Expr, result: &[ScopeColumn]) -> Result<Option<usize>> {
        match expr {
            Expr::Value(value) => match value.value.to_string().parse::<usize>() {
                Ok(number) if (1..=result.len()).contains(&number) => Ok(Some(number - 1)),
                Ok(number) => query_error(
                    "42P10",
                    format!("ORDER BY position {number} is not in select list"),
                ),
                Err(_) => Ok(None),
            },
            Expr::Identifier(ident) => Ok(result
                .iter()
                .position(|column| column.name == normalize_ident(ident))),
            _ => Ok(None),
        }
    }

    fn compile_select(
        &mut self,
        select: &Select,
        by: &[OrderByExpr],
        outer: Option<&Scope<'_>>,
    ) -> Result<CompiledSelect> {
        reject_unsupported_clauses(select)?;
        let mut tests = Vec::new();
        select
            .selection
            .iter()
            .for_each(|test| collect_conjuncts(test, &mut tests));
        let from = self.compile_from(&select.from, &mut tests, outer)?;
        let plain = Scope::new(&from.columns, outer);
        let tests = tests
            .into_iter()
            .map(|test| self.compile_expr(test, &plain))
            .collect::<Result<Vec<CompiledExpr>>>()?;
        let GroupByExpr::Expressions(group_by, _) = &select.group_by else {
            return unsupported_error("GROUP BY ALL is not supported; list the columns");
        };
        let items = expand_select_list(&select.projection, &from.columns)?;
        let windows = std::mem::take(&mut self.windows);
        let mut scope = Scope::new(&from.columns, outer);
        scope.is_grouped = !group_by.is_empty() || select.having.is_some();
        let mut codes = items
            .iter()
            .map(|(_, expr)| self.compile_expr(expr, &scope))
            .collect::<Result<Vec<CompiledExpr>>>();
        if codes
            .as_ref()
            .is_err_and(|error| error.code == GROUPING_ERROR_SQLSTATE)
        {
            // An aggregate without `GROUP BY` makes all rows one group.
            scope.is_grouped = true;
            self.windows.clear();
            codes = items
                .iter()
                .map(|(_, expr)| self.compile_expr(expr, &scope))
                .collect();
        }
        let (codes, is_grouped) = (codes?, scope.is_grouped);
        let windows = std::mem::replace(&mut self.windows, windows);
        let columns: Vec<ScopeColumn> = items
            .iter()
            .zip(&codes)
            .map(|((name, _), code)| ScopeColumn {
                table: String::new(),
                name: name.clone(),
                ty: code.ty,
            })
            .collect();
        let groups = group_by
            .iter()
            .map(|one| match self.result_column(one, &columns) {
                // In `GROUP BY`, a name that matches both an input column and a result column refers to the input
                // column.
                Ok(Some(at))
                    if !matches!(one, Expr::Identifier(_))
                        || self.compile_expr(one, &plain).is_err() =>
                {
                    self.compile_expr(&items[at].1, &plain)
                }
                _ => self.compile_expr(one, &plain),
            })
            .collect::<Result<Vec<CompiledExpr>>>()?;
        let having = select
            .having
            .as_ref()
            .map(|having| self.compile_expr(having, &scope))
            .transpose()?;
        let keys = by
            .iter()
            .map(|one| match self.result_column(&one.expr, &columns)? {
                Some(at) => Ok(Err(at)),
                None => self.compile_expr(&one.expr, &scope).map(Ok),
            })
            .collect::<Result<Vec<std::result::Result<CompiledExpr, usize>>>>()?;
        let is_distinct = match &select.distinct {
            None | Some(Distinct::All) => false,
            Some(Distinct::Distinct) => true,
            Some(Distinct::On(_)) => {
                return unsupported_error("DISTINCT ON is not supported; use DISTINCT");
            }
        };
        let steps = SelectSteps {
            from,
            tests,
            groups,
            is_grouped,
            having,
            codes,
            keys,
            is_distinct,
            windows,
        };
        Ok(CompiledSelect {
            columns,
            rows_fn: Rc::new(move |env| steps.run(env)),
        })
    }
}

fn reject_unsupported_clauses(select: &Select) -> Result<()> {
    let has_modifiers =
        matches!(&select.group_by, GroupByExpr::Expressions(_, modifiers) if !modifiers.is_empty());
    if select.into.is_some()
        || select.top.is_some()
        || select.qualify.is_some()
        || !select.named_window.is_empty()
        || has_modifiers
    {
        return unsupported_error(
            "INTO, TOP, QUALIFY, WINDOW and ROLLUP are not supported on the system catalogs",
        );
    }
    Ok(())
}

/// Splits a condition into its `AND` terms.
fn collect_conjuncts<'e>(test: &'e Expr, found: &mut Vec<&'e Expr>) {
    match test {
        Expr::BinaryOp {
            left,
            op: BinaryOperator::And,
            right,
        } => {
            collect_conjuncts(left, found);
            collect_conjuncts(right, found);
        }
        Expr::Nested(inner) => collect_conjuncts(inner, found),
        other => found.push(other),
    }
}

/// Expands a select list into named expressions, replacing `*` with all columns.
fn expand_select_list(
    items: &[SelectItem],
    columns: &[ScopeColumn],
) -> Result<Vec<(String, Expr)>> {
    let column = |column: &ScopeColumn| {
        let quoted = |name: &str| Ident::with_quote('"', name);
        let path = vec![quoted(&column.table), quoted(&column.name)];
        let expr = if column.table.is_empty() {
            Expr::Identifier(quoted(&column.name))
        } else {
            Expr::CompoundIdentifier(path)
        };
        (column.name.clone(), expr)
    };
    let mut found = Vec::new();
    for item in items {
        match item {
            SelectItem::Wildcard(_) => found.extend(columns.iter().map(column)),
            SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(name), _) => {
                let table = super::names::unqualified_name(name);
                found.extend(
                    columns
                        .iter()
                        .filter(|column| column.table == table)
                        .map(column),
                );
            }
            SelectItem::ExprWithAlias { expr, alias } => {
                found.push((normalize_ident(alias), expr.clone()))
            }
            SelectItem::UnnamedExpr(expr) => {
                found.push((super::names::default_column_name(expr), expr.clone()))
            }
            other => return unsupported_error(format!("unsupported select item: {other}")),
        }
        if found.len() > COLUMNS_MAX {
            return query_error(
                "54011",
                format!("a query can return at most {COLUMNS_MAX} columns"),
            );
        }
    }
    Ok(found)
}

fn compare_sort_keys(a: &[Datum], b: &[Datum], directions: &[(bool, Option<bool>)]) -> Ordering {
    let by = a
        .iter()
        .zip(b)
        .zip(directions)
        .map(
            |((a, b), (descends, nulls_first))| match (a.is_null(), b.is_null(), nulls_first) {
                (false, false, _) | (true, true, _) | (_, _, None) => {
                    if *descends {
                        cmp_nulls_last(b, a)
                    } else {
                        cmp_nulls_last(a, b)
                    }
                }
                (a, b, Some(nulls_first)) => {
                    if *nulls_first {
                        b.cmp(&a)
                    } else {
                        a.cmp(&b)
                    }
                }
            },
        );
    by.fold(Ordering::Equal, Ordering::then)
}

/// The execution steps of a `SELECT`.
struct SelectSteps {
    from: PlanNode,
    tests: Vec<CompiledExpr>,
    groups: Vec<CompiledExpr>,
    is_grouped: bool,
    having: Option<CompiledExpr>,
    codes: Vec<CompiledExpr>,
    /// The sort keys. Each is either an expression (`Ok`) or the index of a result column (`Err`).
    keys: Vec<std::result::Result<CompiledExpr, usize>>,
    is_distinct: bool,
    windows: Vec<WindowSpec>,
}

impl SelectSteps {
    fn run(&self, env: &EvalContext<'_>) -> Result<Vec<RowWithSortKeys>> {
        let rows = (self.from.rows_fn)(env)?;
        let passes = |row: &&Row| -> Result<bool> {
            let inner = env.with_row(row);
            self.tests
                .iter()
                .try_fold(true, |all, test| Ok(all && test.is_true(&inner)?))
        };
        let mut filtered: Vec<Row> = Vec::new();
        let keys = self.groups.len()
            + self
                .windows
                .iter()
                .map(|(parts, by)| 1 + parts.len() + by.len())
                .sum::<usize>();
        for row in rows.iter() {
            if passes(&row)? {
                env.data.budget.charge_rows(1, row.len() + keys)?;
                filtered.push(row.clone());
            }
        }
        let mut output = Vec::new();
        if self.is_grouped {
            for group in self.group_rows(env, filtered)? {
                let nothing = vec![Datum::Null; self.from.columns.len()];
                let first = group.first().unwrap_or(&nothing);
                let inner = EvalContext {
                    group: Some(&group),
                    ..env.with_row(first)
                };
                if self
                    .having
                    .as_ref()
                    .map_or(Ok(true), |having| having.is_true(&inner))?
                {
                    self.eval_select_list(&inner, &mut output)?;
                }
            }
        } else {
            let numbers = self.window_row_numbers(env, &filtered)?;
            for (at, row) in filtered.iter().enumerate() {
                let numbers: Vec<i64> = numbers.iter().map(|numbers| numbers[at]).collect();
                self.eval_select_list(
                    &EvalContext {
                        window_values: &numbers,
                        ..env.with_row(row)
                    },
                    &mut output,
                )?;
            }
        }
        if self.is_distinct {
            let rows = first_occurrence_flags(output.iter().map(|(row, _)| row));
            let mut seen = rows.into_iter();
            output.retain(|_| seen.next().unwrap_or(true));
        }
        Ok(output)
    }

    fn group_rows(&self, env: &EvalContext<'_>, rows: Vec<Row>) -> Result<Vec<Vec<Row>>> {
        if self.groups.is_empty() {
            return Ok(vec![rows]);
        }
        let mut keyed: Vec<(Vec<Datum>, Row)> = Vec::with_capacity(rows.len());
        for row in rows {
            let key = self
                .groups
                .iter()
                .map(|group| group.evaluate(&env.with_row(&row)))
                .collect::<Result<_>>()?;
            keyed.push((key, row));
        }
        let directions = vec![(false, None); self.groups.len()];
        keyed.sort_by(|(a, _), (b, _)| compare_sort_keys(a, b, &directions));
        let mut groups: Vec<Vec<Row>> = Vec::new();
        let mut last: Option<Vec<Datum>> = None;
        for (key, row) in keyed {
            if last
                .as_ref()
                .is_none_or(|last| compare_sort_keys(last, &key, &directions).is_ne())
            {
                groups.push(Vec::new());
                last = Some(key);
            }
            groups
                .last_mut()
                .expect("there should be at least one group")
                .push(row);
        }
        Ok(groups)
    }

    /// Evaluates the select list for one input row. Set-returning functions yield several rows.
    fn eval_select_list(
        &self,
        env: &EvalContext<'_>,
        output: &mut Vec<RowWithSortKeys>,
    ) -> Result<()> {
        let row = self
            .codes
            .iter()
            .map(|code| code.evaluate(env))
            .collect::<Result<Row>>()?;
        let keys = |row: &Row| {
            env.data
                .budget
                .charge_rows(1, row.len() + self.keys.len())?;
            let key = |key: &std::result::Result<CompiledExpr, usize>| match key {
                Ok(code) => code.evaluate(env),
                Err(at) => Ok(row[*at].clone()),
            };
            self.keys.iter().map(key).collect::<Result<Vec<Datum>>>()
        };
        if output.len() > ROWS_MAX {
            return query_error(
                "54000",
                "the query produces more than 5,000,000 rows; add a condition",
            );
        }
        if !self.codes.iter().any(|code| code.is_set) {
            let keys = keys(&row)?;
            output.push((row, keys));
            return Ok(());
        }
        let items = |value: &Datum| {
            if let Datum::Array(items) = value {
                items.len()
            } else {
                0
            }
        };
        let count = row
            .iter()
            .zip(&self.codes)
            .filter(|(_, code)| code.is_set)
            .map(|(set, _)| items(set))
            .max();
        for at in 0..count.unwrap_or(0) {
            let one = |(value, code): (&Datum, &CompiledExpr)| match value {
                Datum::Array(items) if code.is_set => items.get(at).cloned().unwrap_or_default(),
                _ if code.is_set => Datum::Null,
                other => other.clone(),
            };
            let row: Row = row.iter().zip(&self.codes).map(one).collect();
            let keys = keys(&row)?;
            output.push((row, keys));
        }
        Ok(())
    }

    /// For each window function, computes the row number of every row within its window partition.
    fn window_row_numbers(&self, env: &EvalContext<'_>, rows: &[Row]) -> Result<Vec<Vec<i64>>> {
        let mut all = Vec::new();
        for (parts, by) in &self.windows {
            let mut keyed = Vec::new();
            for (at, row) in rows.iter().enumerate() {
                let inner = env.with_row(row);
                let codes = parts.iter().chain(by.iter().map(|(code, _)| code));
                keyed.push((
                    codes
                        .map(|code| code.evaluate(&inner))
                        .collect::<Result<Vec<Datum>>>()?,
                    at,
                ));
            }
            let mut directions = vec![(false, None); parts.len()];
            directions.extend(by.iter().map(|(_, descends)| (*descends, None)));
            keyed.sort_by(|(a, _), (b, _)| compare_sort_keys(a, b, &directions));
            let (mut numbers, mut last, mut number) = (vec![0; rows.len()], None, 0);
            for (key, at) in &keyed {
                let part = &key[..parts.len()];
                number = if last == Some(part) { number + 1 } else { 1 };
                last = Some(part);
                numbers[*at] = number;
            }
            all.push(numbers);
        }
        Ok(all)
    }
}
