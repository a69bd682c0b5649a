//! Compiles and runs `SELECT`: sources, joins, filters, grouping and ordering.

use super::compiler::{COLUMNS_MAX, Compiler, ROWS_MAX, Scope, WindowSpec};
use super::functions::{GROUPING_ERROR_SQLSTATE, as_array_items};
use super::names::{default_column_name, normalize_ident, unqualified_name};
use super::plan::{
    CompiledExpr, EvalContext, PlanNode, Row, ScopeColumn, are_all_true, evaluate_all,
};
use super::row_sources::{first_occurrence_flags, retain_flagged};
use super::sorting::{SortOrder, compare_sort_keys};
use crate::datum::Datum;
use crate::error::{Result, query_error, unsupported_error};
use crate::types::PgType;
use sqlparser::ast::{
    BinaryOperator, Distinct, Expr, GroupByExpr, Ident, LimitClause, OrderByExpr, OrderByKind,
    Query, Select, SelectItem, SelectItemQualifiedWildcardKind, SetExpr,
};
use std::rc::Rc;

/// The number of levels that a nested query counts toward the nesting depth limit. By comparison, a nested expression
/// counts as one level.
const DEPTH_PER_NESTED_QUERY: usize = 4;

/// A result row with its sort keys.
type RowWithSortKeys = (Row, Vec<Datum>);

type RowsWithSortKeysFn = Rc<dyn Fn(&EvalContext<'_>) -> Result<Vec<RowWithSortKeys>>>;

/// The source of one sort key of a `SELECT`.
enum SortKeySource {
    Expr(CompiledExpr),
    /// The result column at this index.
    ResultColumn(usize),
}

/// A compiled `SELECT`, before sorting.
struct CompiledSelect {
    columns: Vec<ScopeColumn>,
    rows_fn: RowsWithSortKeysFn,
}

impl Compiler<'_> {
    pub(crate) fn compile_query(
        &mut self,
        query: &Query,
        outer: Option<&Scope<'_>>,
    ) -> Result<PlanNode> {
        let outer_cte_count = self.ctes.len();
        if let Some(with) = &query.with {
            for table in &with.cte_tables {
                self.compile_nested(1, |this| this.register_cte(table, with.recursive))?;
            }
        }

        let output = self.compile_nested(DEPTH_PER_NESTED_QUERY, |this| {
            this.compile_ordered_query(query, outer)
        });

        self.ctes.truncate(outer_cte_count);
        output
    }

    /// Compiles a query's body, and applies its `ORDER BY`, `OFFSET` and `LIMIT` to the rows.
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

        let order_by: &[OrderByExpr] = match query.order_by.as_ref().map(|order| &order.kind) {
            Some(OrderByKind::Expressions(keys)) => keys,
            Some(OrderByKind::All(_)) => {
                return unsupported_error("ORDER BY ALL is not supported; list the columns");
            }
            None => &[],
        };
        let orders: Vec<SortOrder> = order_by.iter().map(SortOrder::of).collect();

        let (limit, offset) = self.compile_limit_and_offset(query, outer)?;
        let CompiledSelect { columns, rows_fn } = match &*query.body {
            SetExpr::Select(select) => self.compile_select(select, order_by, outer)?,
            body => {
                let node = self.compile_set_expr(body, outer)?;
                self.add_sort_keys(node, order_by)?
            }
        };

        Ok(PlanNode::new(columns, move |env| {
            let mut rows = rows_fn(env)?;
            if !orders.is_empty() {
                rows.sort_by(|(_, left), (_, right)| compare_sort_keys(left, right, &orders));
            }

            let offset = eval_row_count(offset.as_ref(), env)?.unwrap_or(0);
            let limit = eval_row_count(limit.as_ref(), env)?.unwrap_or(usize::MAX);
            let page = rows.into_iter().skip(offset).take(limit);
            Ok(Rc::new(page.map(|(row, _)| row).collect()))
        }))
    }

    /// Compiles `LIMIT` and `OFFSET`.
    fn compile_limit_and_offset(
        &mut self,
        query: &Query,
        outer: Option<&Scope<'_>>,
    ) -> Result<(Option<CompiledExpr>, Option<CompiledExpr>)> {
        let (limit, offset) = match &query.limit_clause {
            Some(LimitClause::LimitOffset { limit, offset, .. }) => (limit, offset),
            Some(LimitClause::OffsetCommaLimit { .. }) => {
                return unsupported_error("write LIMIT .. OFFSET ..");
            }
            None => return Ok((None, None)),
        };
        let scope = Scope::new(&[], outer);

        let limit = self.compile_optional(limit.as_ref(), &scope)?;
        let limit = limit.map(|count| count.cast(PgType::INT8));

        let offset = self.compile_optional(offset.as_ref().map(|offset| &offset.value), &scope)?;
        let offset = offset.map(|count| count.cast(PgType::INT8));

        Ok((limit, offset))
    }

    /// Pairs each row of `node` with its sort keys.
    fn add_sort_keys(
        &mut self,
        node: PlanNode,
        order_by: &[OrderByExpr],
    ) -> Result<CompiledSelect> {
        let PlanNode { columns, rows_fn } = node;
        let keys = self.compile_sort_keys(order_by, &columns)?;

        let keyed_rows_fn = move |env: &EvalContext<'_>| {
            let rows = rows_fn(env)?;
            let width = rows.first().map_or(0, Vec::len) + keys.len();
            env.data.budget.charge_rows(rows.len(), width)?;

            rows.iter()
                .map(|row| Ok((row.clone(), evaluate_all(&keys, &env.with_row(row))?)))
                .collect()
        };
        Ok(CompiledSelect {
            columns,
            rows_fn: Rc::new(keyed_rows_fn),
        })
    }

    /// Compiles the sort keys. Each is a result column, by position or name, or an arbitrary expression.
    fn compile_sort_keys(
        &mut self,
        order_by: &[OrderByExpr],
        result: &[ScopeColumn],
    ) -> Result<Vec<CompiledExpr>> {
        let scope = Scope::new(result, None);

        let mut keys = Vec::new();
        for key in order_by {
            keys.push(match self.result_column(&key.expr, result)? {
                Some(index) => {
                    CompiledExpr::new(result[index].ty, move |env| Ok(env.row[index].clone()))
                }
                None => self.compile_expr(&key.expr, &scope)?,
            });
        }

        Ok(keys)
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

    /// Compiles a `SELECT`. Its rows are not sorted yet, but each has its keys for `order_by`.
    fn compile_select(
        &mut self,
        select: &Select,
        order_by: &[OrderByExpr],
        outer: Option<&Scope<'_>>,
    ) -> Result<CompiledSelect> {
        reject_unsupported_clauses(select)?;

        let (from, tests) = self.compile_from_and_where(select, outer)?;
        let row_scope = Scope::new(&from.columns, outer);

        let GroupByExpr::Expressions(group_by, _) = &select.group_by else {
            return unsupported_error("GROUP BY ALL is not supported; list the columns");
        };
        let mut scope = Scope::new(&from.columns, outer);
        scope.is_grouped = !group_by.is_empty() || select.having.is_some();
        let items = expand_select_list(&select.projection, &from.columns)?;

        // Each `SELECT` collects only its own window functions.
        let outer_windows = std::mem::take(&mut self.windows);
        let outputs = self.compile_select_list(&items, &mut scope)?;
        let windows = std::mem::replace(&mut self.windows, outer_windows);

        let mut columns = Vec::new();
        for ((name, _), output) in items.iter().zip(&outputs) {
            columns.push(ScopeColumn::unqualified(name.clone(), output.ty));
        }

        let steps = SelectSteps {
            groups: self.compile_group_keys(group_by, &items, &columns, &row_scope)?,
            having: self.compile_optional(select.having.as_ref(), &scope)?,
            keys: self.compile_sort_key_sources(order_by, &columns, &scope)?,
            is_distinct: is_distinct(select)?,
            is_grouped: scope.is_grouped,
            from,
            tests,
            outputs,
            windows,
        };
        Ok(CompiledSelect {
            columns,
            rows_fn: Rc::new(move |env| steps.run(env)),
        })
    }

    /// Compiles `FROM`, and returns it with those conditions of `WHERE` that could not be pushed down into it.
    fn compile_from_and_where(
        &mut self,
        select: &Select,
        outer: Option<&Scope<'_>>,
    ) -> Result<(PlanNode, Vec<CompiledExpr>)> {
        let mut tests = Vec::new();
        if let Some(condition) = &select.selection {
            collect_conjuncts(condition, &mut tests);
        }

        let from = self.compile_from(&select.from, &mut tests, outer)?;
        let tests = self.compile_exprs(tests, &Scope::new(&from.columns, outer))?;
        Ok((from, tests))
    }

    /// Compiles the select list. Marks `scope` as grouped if the list has an aggregate.
    fn compile_select_list(
        &mut self,
        items: &[(String, Expr)],
        scope: &mut Scope<'_>,
    ) -> Result<Vec<CompiledExpr>> {
        let exprs = || items.iter().map(|(_, expr)| expr);

        match self.compile_exprs(exprs(), scope) {
            Err(error) if error.code == GROUPING_ERROR_SQLSTATE => {
                // An aggregate without `GROUP BY` makes all rows one group.
                scope.is_grouped = true;
                self.windows.clear();
                self.compile_exprs(exprs(), scope)
            }
            compiled => compiled,
        }
    }

    /// Compiles `GROUP BY`. A key that refers to a result column is replaced by that column's item in the select list.
    fn compile_group_keys(
        &mut self,
        group_by: &[Expr],
        items: &[(String, Expr)],
        result: &[ScopeColumn],
        row_scope: &Scope<'_>,
    ) -> Result<Vec<CompiledExpr>> {
        let mut keys = Vec::new();

        for key in group_by {
            let expr = match self.result_column(key, result) {
                Ok(Some(index)) => {
                    // A name that matches both an input column and a result column refers to the input column.
                    let is_input_column = matches!(key, Expr::Identifier(_))
                        && self.compile_expr(key, row_scope).is_ok();
                    let (_, item_expr) = &items[index];
                    if is_input_column { key } else { item_expr }
                }
                Ok(None) | Err(_) => key,
            };

            keys.push(self.compile_expr(expr, row_scope)?);
        }

        Ok(keys)
    }

    fn compile_sort_key_sources(
        &mut self,
        order_by: &[OrderByExpr],
        result: &[ScopeColumn],
        scope: &Scope<'_>,
    ) -> Result<Vec<SortKeySource>> {
        let mut sources = Vec::new();
        for key in order_by {
            sources.push(match self.result_column(&key.expr, result)? {
                Some(index) => SortKeySource::ResultColumn(index),
                None => SortKeySource::Expr(self.compile_expr(&key.expr, scope)?),
            });
        }

        Ok(sources)
    }
}

fn is_distinct(select: &Select) -> Result<bool> {
    match &select.distinct {
        None | Some(Distinct::All) => Ok(false),
        Some(Distinct::Distinct) => Ok(true),
        Some(Distinct::On(_)) => unsupported_error("DISTINCT ON is not supported; use DISTINCT"),
    }
}

/// Evaluates `LIMIT` or `OFFSET`. Returns `None` if it is absent or `NULL`. A negative count is taken as 0.
fn eval_row_count(count: Option<&CompiledExpr>, env: &EvalContext<'_>) -> Result<Option<usize>> {
    let Some(count) = count else {
        return Ok(None);
    };

    let count = count.evaluate(env)?.as_int();
    Ok(count.map(|count| usize::try_from(count).unwrap_or(0)))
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
fn collect_conjuncts<'e>(test: &'e Expr, terms: &mut Vec<&'e Expr>) {
    match test {
        Expr::BinaryOp {
            left,
            op: BinaryOperator::And,
            right,
        } => {
            collect_conjuncts(left, terms);
            collect_conjuncts(right, terms);
        }
        Expr::Nested(inner) => collect_conjuncts(inner, terms),
        other => terms.push(other),
    }
}

/// Expands a select list into named expressions, replacing `*` with all columns.
fn expand_select_list(
    items: &[SelectItem],
    columns: &[ScopeColumn],
) -> Result<Vec<(String, Expr)>> {
    let mut expanded = Vec::new();

    for item in items {
        match item {
            SelectItem::Wildcard(_) => expanded.extend(columns.iter().map(select_item_for)),
            SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(name), _) => {
                let table = unqualified_name(name);
                let table_columns = columns.iter().filter(|column| column.table == table);
                expanded.extend(table_columns.map(select_item_for));
            }
            SelectItem::ExprWithAlias { expr, alias } => {
                expanded.push((normalize_ident(alias), expr.clone()))
            }
            SelectItem::UnnamedExpr(expr) => {
                expanded.push((default_column_name(expr), expr.clone()))
            }
            other => return unsupported_error(format!("unsupported select item: {other}")),
        }

        if expanded.len() > COLUMNS_MAX {
            return query_error(
                "54011",
                format!("a query can return at most {COLUMNS_MAX} columns"),
            );
        }
    }

    Ok(expanded)
}

/// Returns the name of a column, and an expression that refers to it.
fn select_item_for(column: &ScopeColumn) -> (String, Expr) {
    let quoted = |name: &str| Ident::with_quote('"', name);
    let expr = if column.table.is_empty() {
        Expr::Identifier(quoted(&column.name))
    } else {
        Expr::CompoundIdentifier(vec![quoted(&column.table), quoted(&column.name)])
    };

    (column.name.clone(), expr)
}

/// The execution steps of a `SELECT`.
struct SelectSteps {
    from: PlanNode,
    tests: Vec<CompiledExpr>,
    groups: Vec<CompiledExpr>,
    is_grouped: bool,
    having: Option<CompiledExpr>,
    /// The select list.
    outputs: Vec<CompiledExpr>,
    keys: Vec<SortKeySource>,
    is_distinct: bool,
    windows: Vec<WindowSpec>,
}

impl SelectSteps {
    fn run(&self, env: &EvalContext<'_>) -> Result<Vec<RowWithSortKeys>> {
        let rows = (self.from.rows_fn)(env)?;
        let filtered = self.filter_rows(env, &rows)?;

        let mut output = if self.is_grouped {
            self.select_groups(env, filtered)?
        } else {
            self.select_rows(env, &filtered)?
        };

        if self.is_distinct {
            let is_first = first_occurrence_flags(output.iter().map(|(row, _)| row));
            retain_flagged(&mut output, is_first);
        }
        Ok(output)
    }

    /// Applies `WHERE`. Each retained row is also charged for the group and window keys that later steps add to it.
    fn filter_rows(&self, env: &EvalContext<'_>, rows: &[Row]) -> Result<Vec<Row>> {
        let mut key_count = self.groups.len();
        for window in &self.windows {
            key_count += 1 + window.partition_by.len() + window.order_by.len();
        }

        let mut filtered = Vec::new();
        for row in rows {
            if are_all_true(&self.tests, &env.with_row(row))? {
                env.data.budget.charge_rows(1, row.len() + key_count)?;
                filtered.push(row.clone());
            }
        }

        Ok(filtered)
    }

    /// Evaluates the select list for each group that passes `HAVING`.
    fn select_groups(&self, env: &EvalContext<'_>, rows: Vec<Row>) -> Result<Vec<RowWithSortKeys>> {
        let null_row = vec![Datum::Null; self.from.columns.len()];
        let mut output = Vec::new();

        for group in self.group_rows(env, rows)? {
            // Outside an aggregate, a column has the value of the group's first row.
            let first_row = group.first().unwrap_or(&null_row);
            let group_env = EvalContext {
                group: Some(&group),
                ..env.with_row(first_row)
            };

            if let Some(having) = &self.having
                && !having.is_true(&group_env)?
            {
                continue;
            }
            self.eval_select_list(&group_env, &mut output)?;
        }

        Ok(output)
    }

    /// Evaluates the select list for each row, with the row's window function values.
    fn select_rows(&self, env: &EvalContext<'_>, rows: &[Row]) -> Result<Vec<RowWithSortKeys>> {
        let mut numbers_by_window = Vec::new();
        for window in &self.windows {
            numbers_by_window.push(window_row_numbers(window, env, rows)?);
        }

        let mut output = Vec::new();
        for (index, row) in rows.iter().enumerate() {
            let window_values: Vec<i64> = numbers_by_window
                .iter()
                .map(|numbers| numbers[index])
                .collect();
            let row_env = EvalContext {
                window_values: &window_values,
                ..env.with_row(row)
            };
            self.eval_select_list(&row_env, &mut output)?;
        }

        Ok(output)
    }

    /// Splits the rows by their `GROUP BY` keys. Without keys, there is one group, even if it is empty.
    fn group_rows(&self, env: &EvalContext<'_>, rows: Vec<Row>) -> Result<Vec<Vec<Row>>> {
        if self.groups.is_empty() {
            return Ok(vec![rows]);
        }

        let mut keyed: Vec<(Vec<Datum>, Row)> = Vec::with_capacity(rows.len());
        for row in rows {
            let key = evaluate_all(&self.groups, &env.with_row(&row))?;
            keyed.push((key, row));
        }
        let orders = vec![SortOrder::default(); self.groups.len()];
        keyed.sort_by(|(left, _), (right, _)| compare_sort_keys(left, right, &orders));

        let mut groups: Vec<(Vec<Datum>, Vec<Row>)> = Vec::new();
        for (key, row) in keyed {
            match groups.last_mut() {
                Some((group_key, group)) if compare_sort_keys(group_key, &key, &orders).is_eq() => {
                    group.push(row)
                }
                _ => groups.push((key, vec![row])),
            }
        }

        Ok(groups.into_iter().map(|(_, group)| group).collect())
    }

    /// Evaluates the select list for one input row. Set-returning functions yield several rows.
    fn eval_select_list(
        &self,
        env: &EvalContext<'_>,
        output: &mut Vec<RowWithSortKeys>,
    ) -> Result<()> {
        let values = evaluate_all(&self.outputs, env)?;
        if output.len() > ROWS_MAX {
            return query_error(
                "54000",
                "the query produces more than 5,000,000 rows; add a condition",
            );
        }

        if !self.outputs.iter().any(|expr| expr.is_set) {
            output.push(self.with_sort_keys(env, values)?);
            return Ok(());
        }

        for index in 0..self.longest_set_length(&values) {
            let row = self.row_of_sets(&values, index);
            output.push(self.with_sort_keys(env, row)?);
        }
        Ok(())
    }

    /// Returns the length of the longest set among the values of the select list.
    fn longest_set_length(&self, values: &[Datum]) -> usize {
        let mut longest = 0;
        for (value, expr) in values.iter().zip(&self.outputs) {
            if expr.is_set
                && let Some(items) = as_array_items(value)
            {
                longest = longest.max(items.len());
            }
        }

        longest
    }

    /// Replaces each set among the values of the select list by its element at `index`, or by `NULL` if it has none.
    fn row_of_sets(&self, values: &[Datum], index: usize) -> Row {
        let cell = |(value, expr): (&Datum, &CompiledExpr)| match value {
            _ if !expr.is_set => value.clone(),
            Datum::Array(items) => items.get(index).cloned().unwrap_or_default(),
            _ => Datum::Null,
        };

        values.iter().zip(&self.outputs).map(cell).collect()
    }

    /// Charges the budget for a result row, and pairs the row with its sort keys.
    fn with_sort_keys(&self, env: &EvalContext<'_>, row: Row) -> Result<RowWithSortKeys> {
        env.data
            .budget
            .charge_rows(1, row.len() + self.keys.len())?;

        let mut keys = Vec::with_capacity(self.keys.len());
        for source in &self.keys {
            keys.push(match source {
                SortKeySource::Expr(expr) => expr.evaluate(env)?,
                SortKeySource::ResultColumn(index) => row[*index].clone(),
            });
        }

        Ok((row, keys))
    }
}

/// Returns the number of every row within its window partition, counted from 1, in the order of `rows`.
fn window_row_numbers(
    window: &WindowSpec,
    env: &EvalContext<'_>,
    rows: &[Row],
) -> Result<Vec<i64>> {
    let partition_by = &window.partition_by;
    let keyed = sort_for_window(window, env, rows)?;

    let mut numbers = vec![0; rows.len()];
    let partitions = keyed.chunk_by(|(left, _), (right, _)| {
        left[..partition_by.len()] == right[..partition_by.len()]
    });
    for partition in partitions {
        for (number, (_, row_index)) in (1..).zip(partition) {
            numbers[*row_index] = number;
        }
    }

    Ok(numbers)
}

/// Returns the partition keys and order keys of each row with its index in `rows`, sorted by those keys. The rows of
/// each partition are therefore adjacent.
fn sort_for_window(
    window: &WindowSpec,
    env: &EvalContext<'_>,
    rows: &[Row],
) -> Result<Vec<(Vec<Datum>, usize)>> {
    let WindowSpec {
        partition_by,
        order_by,
    } = window;

    let mut keyed = Vec::new();
    for (row_index, row) in rows.iter().enumerate() {
        let row_env = env.with_row(row);
        let mut keys = evaluate_all(partition_by, &row_env)?;
        for key in order_by {
            keys.push(key.expr.evaluate(&row_env)?);
        }
        keyed.push((keys, row_index));
    }

    let mut orders = vec![SortOrder::default(); partition_by.len()];
    orders.extend(order_by.iter().map(|key| key.order));
    keyed.sort_by(|(left, _), (right, _)| compare_sort_keys(left, right, &orders));
    Ok(keyed)
}
