//! Row sources: tables, functions, joins, `UNION`, `VALUES` and `WITH`.

use super::compiler::{COLUMNS_MAX, CommonTableExpr, Compiler, NamedCte, ROWS_MAX, Scope};
use super::functions::{as_array_items, record_columns};
use super::names::{normalize_ident, schema_name, unqualified_name};
use super::plan::{
    CompiledExpr, EvalContext, ExecutionData, PlanNode, Row, Rows, RowsFn, ScopeColumn,
    are_all_true, evaluate_all,
};
use crate::datum::{Datum, cmp_nulls_last};
use crate::error::{Result, query_error, unsupported_error};
use crate::types::PgType;
use sqlparser::ast::{
    Cte, Expr, FunctionArg, JoinConstraint, JoinOperator, ObjectName, Query, SetExpr, SetOperator,
    SetQuantifier, TableAlias, TableFactor, TableWithJoins, Values,
};
use std::collections::BTreeSet;
use std::rc::Rc;

/// Maximum number of iterations of a recursive query.
const MAX_RECURSION_ITERATIONS: usize = 10_000;

/// Wraps a row so that it can be stored in an ordered set to detect duplicates.
#[derive(PartialEq)]
struct RowSetKey<'r>(&'r Row);

impl Eq for RowSetKey<'_> {}

impl PartialOrd for RowSetKey<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for RowSetKey<'_> {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        let orders = self
            .0
            .iter()
            .zip(other.0)
            .map(|(left, right)| cmp_nulls_last(left, right));
        orders.fold(std::cmp::Ordering::Equal, std::cmp::Ordering::then)
    }
}

/// Returns one flag per row, which is true if no earlier row is equal to that row.
pub(super) fn first_occurrence_flags<'r>(rows: impl Iterator<Item = &'r Row>) -> Vec<bool> {
    let mut seen = BTreeSet::new();
    rows.map(|row| seen.insert(RowSetKey(row))).collect()
}

/// Retains the items whose flag is true.
pub(super) fn retain_flagged<T>(items: &mut Vec<T>, flags: Vec<bool>) {
    let mut flags = flags.into_iter();
    items.retain(|_| flags.next().unwrap_or(true));
}

/// Applies a table alias and its column names. Without an alias, the table is named `default_name`.
fn apply_alias(
    mut columns: Vec<ScopeColumn>,
    alias: Option<&TableAlias>,
    default_name: &str,
) -> Vec<ScopeColumn> {
    let table = aliased_name(alias, default_name);
    for column in &mut columns {
        column.table.clone_from(&table);
    }

    if let Some(alias) = alias {
        rename_columns(&mut columns, &aliased_column_names(alias));
    }

    columns
}

fn aliased_name(alias: Option<&TableAlias>, default_name: &str) -> String {
    match alias {
        Some(alias) => normalize_ident(&alias.name),
        None => default_name.to_owned(),
    }
}

fn aliased_column_names(alias: &TableAlias) -> Vec<String> {
    alias
        .columns
        .iter()
        .map(|column| normalize_ident(&column.name))
        .collect()
}

/// Renames as many of the leading columns as there are `names`.
fn rename_columns(columns: &mut [ScopeColumn], names: &[String]) {
    for (column, name) in columns.iter_mut().zip(names) {
        column.name.clone_from(name);
    }
}

impl Compiler<'_> {
    /// Compiles the `FROM` clause. `tests` holds the filter conditions of the query. Conditions that can be pushed down
    /// to a row source are applied there and removed from `tests`.
    pub(super) fn compile_from(
        &mut self,
        from: &[TableWithJoins],
        tests: &mut Vec<&Expr>,
        outer: Option<&Scope<'_>>,
    ) -> Result<PlanNode> {
        // Count each table and each join as one level of nesting, because at run time the evaluation of a join recurses
        // into its left input.
        let levels = from.iter().map(|table| 1 + table.joins.len()).sum();

        self.compile_nested(levels, |this| {
            // A single row without columns is the identity of the cross join.
            let mut node = PlanNode::new(Vec::new(), |_| Ok(Rc::new(vec![Row::new()])));

            for table in from {
                node = this.compile_join(node, &table.relation, None, outer)?;
                for join in &table.joins {
                    node =
                        this.compile_join(node, &join.relation, Some(&join.join_operator), outer)?;
                }
                node = this.push_down_filters(node, tests)?;
            }

            Ok(node)
        })
    }

    /// Filters the rows of `node` by the conditions in `tests` that refer only to the node's columns, and removes those
    /// conditions from `tests`.
    fn push_down_filters(&mut self, node: PlanNode, tests: &mut Vec<&Expr>) -> Result<PlanNode> {
        let mut filters = Vec::new();
        for test in std::mem::take(tests) {
            let window_count = self.windows.len();
            match self.compile_expr(test, &Scope::new(&node.columns, None)) {
                Ok(filter) => filters.push(filter),
                Err(_) => {
                    // The condition may need a later source or an outer query. If it is invalid, it fails again when
                    // the caller compiles it. Window functions from this attempt must not stay registered.
                    self.windows.truncate(window_count);
                    tests.push(test);
                }
            }
        }
        if filters.is_empty() {
            return Ok(node);
        }

        let PlanNode { columns, rows_fn } = node;
        Ok(PlanNode::new(columns, move |env| {
            let mut retained = Vec::new();
            for row in rows_fn(env)?.iter() {
                if are_all_true(&filters, &env.with_row(row))? {
                    env.data.budget.charge_rows(1, row.len())?;
                    retained.push(row.clone());
                }
            }
            Ok(Rc::new(retained))
        }))
    }

    /// Joins `left` with the table `right`, which may refer to its columns. Without an operator, this is a cross join.
    fn compile_join(
        &mut self,
        left: PlanNode,
        right: &TableFactor,
        join_operator: Option<&JoinOperator>,
        outer: Option<&Scope<'_>>,
    ) -> Result<PlanNode> {
        let (kind, constraint) = join_kind_and_constraint(join_operator)?;

        let left_scope = Scope::new(&left.columns, outer);
        let right = self.compile_table_factor(right, &left_scope)?;
        let is_lateral = left_scope.is_referenced.get();
        if is_lateral && matches!(kind, JoinKind::Right | JoinKind::Full) {
            return query_error(
                "42P10",
                "the join type must be INNER or LEFT for a lateral reference",
            );
        }

        let columns = [&left.columns[..], &right.columns[..]].concat();
        self.charge_columns(&right.columns)?;
        if columns.len() > COLUMNS_MAX {
            return query_error(
                "54011",
                format!("a join can have at most {COLUMNS_MAX} columns"),
            );
        }

        let conditions = self.compile_join_constraint(
            constraint,
            &left.columns,
            &right.columns,
            &columns,
            outer,
        )?;
        let join = NestedLoopJoin {
            kind,
            left_width: left.columns.len(),
            right_width: right.columns.len(),
            left: left.rows_fn,
            right: right.rows_fn,
            is_lateral,
            conditions,
        };
        Ok(PlanNode::new(columns, move |env| join.run(env)))
    }

    /// Counts the memory of the column list of a row source, which a short alias can make large.
    fn charge_columns(&self, columns: &[ScopeColumn]) -> Result<()> {
        let bytes = |column: &ScopeColumn| {
            size_of::<ScopeColumn>() + column.table.len() + column.name.len()
        };

        self.budget.charge_memory(columns.iter().map(bytes).sum())
    }

    fn compile_join_constraint(
        &mut self,
        constraint: &JoinConstraint,
        left: &[ScopeColumn],
        right: &[ScopeColumn],
        both: &[ScopeColumn],
        outer: Option<&Scope<'_>>,
    ) -> Result<Vec<CompiledExpr>> {
        match constraint {
            JoinConstraint::None => Ok(Vec::new()),
            JoinConstraint::On(test) => {
                Ok(vec![self.compile_expr(test, &Scope::new(both, outer))?])
            }
            JoinConstraint::Using(names) => names
                .iter()
                .map(|name| using_condition(&unqualified_name(name), left, right))
                .collect(),
            JoinConstraint::Natural => unsupported_error("write JOIN .. ON .."),
        }
    }

    /// Compiles one item of a `FROM` clause. `around` has the columns to which a lateral reference can refer.
    fn compile_table_factor(
        &mut self,
        factor: &TableFactor,
        around: &Scope<'_>,
    ) -> Result<PlanNode> {
        match factor {
            TableFactor::Table {
                name,
                alias,
                args: None,
                ..
            } => self.compile_table(name, alias.as_ref()),
            TableFactor::Table {
                name,
                alias,
                args: Some(args),
                with_ordinality,
                ..
            } => self.compile_table_function(
                name,
                &args.args,
                alias.as_ref(),
                *with_ordinality,
                around,
            ),
            TableFactor::Function {
                name,
                args,
                alias,
                with_ordinality,
                ..
            } => self.compile_table_function(name, args, alias.as_ref(), *with_ordinality, around),
            TableFactor::UNNEST {
                alias,
                array_exprs,
                with_ordinality,
                ..
            } => self.compile_unnest_factor(array_exprs, alias.as_ref(), *with_ordinality, around),
            TableFactor::Derived {
                subquery, alias, ..
            } => {
                let mut node = self.compile_query(subquery, Some(around))?;
                node.columns = apply_alias(node.columns, alias.as_ref(), "");

                Ok(node)
            }
            TableFactor::NestedJoin {
                table_with_joins,
                alias,
            } => {
                let tables = std::slice::from_ref(&**table_with_joins);
                let mut node = self.compile_from(tables, &mut Vec::new(), Some(around))?;
                // Without an alias, the joined tables keep their own names.
                if alias.is_some() {
                    node.columns = apply_alias(node.columns, alias.as_ref(), "");
                }

                Ok(node)
            }
            other => unsupported_error(format!("{other} is not supported as a row source")),
        }
    }

    /// Compiles `UNNEST(arrays)`, which has one column per array.
    fn compile_unnest_factor(
        &mut self,
        array_exprs: &[Expr],
        alias: Option<&TableAlias>,
        with_ordinality: bool,
        around: &Scope<'_>,
    ) -> Result<PlanNode> {
        let mut sets = Vec::new();
        for array in self.compile_exprs(array_exprs, around)? {
            sets.push((array.ty.element_type().unwrap_or(PgType::TEXT), array));
        }

        Ok(set_rows("unnest", sets, alias, with_ordinality))
    }

    /// Compiles a reference to a CTE or, if there is none of that name, to a system table.
    fn compile_table(&mut self, name: &ObjectName, alias: Option<&TableAlias>) -> Result<PlanNode> {
        let schema = schema_name(name);
        let name = unqualified_name(name);

        if schema.is_none()
            && let Some(cte_index) = self.ctes.iter().rposition(|cte| cte.name == name)
        {
            return self.compile_cte_reference(cte_index, alias, &name);
        }

        let Some(table) = self.catalog.find_system_table(schema.as_deref(), &name) else {
            if self.catalog.is_user_relation(schema.as_deref(), &name) {
                return unsupported_error(format!(
                    "a query cannot read both the system catalogs and \"{name}\"; use separate queries"
                ));
            }
            let name = schema.map_or_else(|| name.clone(), |schema| format!("{schema}.{name}"));
            return query_error("42P01", format!("relation \"{name}\" does not exist"));
        };

        let columns = table
            .columns
            .iter()
            .map(|(name, ty)| ScopeColumn::unqualified(name.clone(), *ty));
        let columns = apply_alias(columns.collect(), alias, &name);

        self.add_compiled_size(table.rows.len())?;
        self.budget
            .charge_memory(table.rows.len() * table.columns.len() * size_of::<Datum>())?;
        let rows = Rc::new(table.rows.clone());

        Ok(PlanNode::new(columns, move |_| Ok(rows.clone())))
    }

    /// Compiles a reference to the CTE at `cte_index`.
    fn compile_cte_reference(
        &mut self,
        cte_index: usize,
        alias: Option<&TableAlias>,
        name: &str,
    ) -> Result<PlanNode> {
        let cte = self.ctes[cte_index].clone();
        let mut node = match cte.definition {
            CommonTableExpr::Rows {
                columns,
                rows_fn,
                depth,
            } => self.compile_nested(depth, |_| Ok(PlanNode { columns, rows_fn }))?,
            CommonTableExpr::Query(query) => {
                // A CTE sees only the CTEs defined before it.
                let later = self.ctes.split_off(cte_index);
                let node = self.compile_query(&query, None);
                self.ctes.extend(later);
                node?
            }
        };

        rename_columns(&mut node.columns, &cte.column_names);
        node.columns = apply_alias(node.columns, alias, name);

        Ok(node)
    }

    /// Registers a CTE, compiling it now if it is recursive.
    pub(super) fn register_cte(&mut self, table: &Cte, may_recur: bool) -> Result<()> {
        let name = normalize_ident(&table.alias.name);
        let column_names = aliased_column_names(&table.alias);
        // `WITH RECURSIVE` applies to the whole list, but only a CTE that mentions its own name is recursive.
        let may_read_itself = may_recur && table.query.to_string().to_lowercase().contains(&name);

        let cte = match &*table.query.body {
            SetExpr::SetOperation {
                left,
                op: SetOperator::Union,
                right,
                set_quantifier,
            } if may_read_itself => {
                self.compile_recursive_cte(name, &column_names, left, right, set_quantifier)?
            }
            _ => NamedCte {
                name,
                column_names,
                definition: CommonTableExpr::Query(Rc::new((*table.query).clone())),
            },
        };

        self.ctes.push(cte);
        Ok(())
    }

    /// Compiles the CTE `initial UNION recursive`.
    fn compile_recursive_cte(
        &mut self,
        name: String,
        column_names: &[String],
        initial: &SetExpr,
        recursive: &SetExpr,
        quantifier: &SetQuantifier,
    ) -> Result<NamedCte> {
        // Measure how deep this CTE nests, because that depth counts again wherever it is read.
        let outer_max_depth = std::mem::replace(&mut self.max_depth, self.depth);

        let mut initial = self.compile_set_expr(initial, None)?;
        rename_columns(&mut initial.columns, column_names);
        let columns = initial.columns.clone();

        let table_index = self.recursive_cte_count;
        self.recursive_cte_count += 1;
        let recursive = self.compile_recursive_term(recursive, &name, &columns, table_index)?;
        check_same_width(&initial, &recursive)?;

        let depth = self.max_depth - self.depth;
        self.max_depth = self.max_depth.max(outer_max_depth);

        let is_all = matches!(quantifier, SetQuantifier::All);
        let node = PlanNode::new(columns, move |env| {
            eval_recursive_cte(env, &initial, &recursive, table_index, is_all)
        });
        Ok(NamedCte::compiled(name, node, depth))
    }

    /// Compiles the recursive term of the CTE `name`. In it, that name refers to the working table at `table_index`,
    /// which holds the rows of the previous iteration.
    fn compile_recursive_term(
        &mut self,
        term: &SetExpr,
        name: &str,
        columns: &[ScopeColumn],
        table_index: usize,
    ) -> Result<PlanNode> {
        let working_table = PlanNode::new(columns.to_vec(), move |env| {
            Ok(env.data.working_tables.borrow()[table_index].clone())
        });

        self.ctes
            .push(NamedCte::compiled(name.to_owned(), working_table, 0));
        let node = self.compile_set_expr(term, None)?;
        self.ctes.pop();
        Ok(node)
    }

    /// Compiles a set operation, a `VALUES` list or a parenthesized query.
    pub(super) fn compile_set_expr(
        &mut self,
        body: &SetExpr,
        outer: Option<&Scope<'_>>,
    ) -> Result<PlanNode> {
        match body {
            SetExpr::Query(query) => self.compile_query(query, outer),
            SetExpr::Select(_) => self.compile_query(&wrap_in_query(body.clone()), outer),
            SetExpr::Values(values) => self.compile_values(values, outer),
            SetExpr::SetOperation {
                left,
                op: SetOperator::Union,
                set_quantifier,
                right,
            } => {
                let (left, right) = self.compile_nested(1, |this| {
                    let left = this.compile_set_expr(left, outer)?;
                    let right = this.compile_set_expr(right, outer)?;
                    Ok((left, right))
                })?;

                union(left, right, set_quantifier)
            }
            other => unsupported_error(format!("{other} is not supported as a row source")),
        }
    }

    fn compile_values(&mut self, values: &Values, outer: Option<&Scope<'_>>) -> Result<PlanNode> {
        let scope = Scope::new(&[], outer);
        let mut rows = Vec::new();
        for row in &values.rows {
            rows.push(self.compile_exprs(&row.content, &scope)?);
        }

        let width = rows.first().map_or(0, Vec::len);
        if width == 0 || rows.iter().any(|row| row.len() != width) {
            return query_error("42601", "VALUES lists must all be the same length");
        }

        let mut columns = Vec::new();
        for index in 0..width {
            let ty = PgType::first_known(rows.iter().map(|row| row[index].ty));
            columns.push(ScopeColumn::unqualified(format!("column{}", index + 1), ty));
        }

        Ok(PlanNode::new(columns, move |env| {
            env.data.budget.charge_rows(rows.len(), width)?;
            let values: Result<Vec<Row>> = rows.iter().map(|row| evaluate_all(row, env)).collect();
            Ok(Rc::new(values?))
        }))
    }

    /// Compiles a function call in `FROM`. A set-returning function produces one row per element, and any other
    /// function produces a single row.
    fn compile_table_function(
        &mut self,
        name: &ObjectName,
        arguments: &[FunctionArg],
        alias: Option<&TableAlias>,
        with_ordinality: bool,
        around: &Scope<'_>,
    ) -> Result<PlanNode> {
        let call = self.compile_named_call(name, arguments, around)?;
        let name = unqualified_name(name);

        if let Some(fields) = record_columns(&name) {
            let columns = fields
                .iter()
                .map(|(field, ty)| ScopeColumn::unqualified((*field).to_owned(), *ty));
            return Ok(record_rows(
                call,
                apply_alias(columns.collect(), alias, &name),
            ));
        }

        let set = if call.is_set {
            call
        } else {
            let eval_call = call.eval_fn;
            CompiledExpr::set_returning(call.ty, move |env| {
                Ok(Datum::Array([eval_call(env)?].into()))
            })
        };
        Ok(set_rows(&name, vec![(set.ty, set)], alias, with_ordinality))
    }
}

#[derive(Clone, Copy)]
enum JoinKind {
    Inner,
    Left,
    Right,
    Full,
}

fn join_kind_and_constraint(
    operator: Option<&JoinOperator>,
) -> Result<(JoinKind, &JoinConstraint)> {
    Ok(match operator {
        None | Some(JoinOperator::CrossJoin(_)) => (JoinKind::Inner, &JoinConstraint::None),
        Some(JoinOperator::Join(on) | JoinOperator::Inner(on)) => (JoinKind::Inner, on),
        Some(JoinOperator::Left(on) | JoinOperator::LeftOuter(on)) => (JoinKind::Left, on),
        Some(JoinOperator::Right(on) | JoinOperator::RightOuter(on)) => (JoinKind::Right, on),
        Some(JoinOperator::FullOuter(on)) => (JoinKind::Full, on),
        Some(other) => return unsupported_error(format!("unsupported join type: {other:?}")),
    })
}

/// A compiled join.
struct NestedLoopJoin {
    kind: JoinKind,
    left: RowsFn,
    left_width: usize,
    right: RowsFn,
    right_width: usize,
    /// Whether the right input refers to the left row, so that it must be evaluated again for each one.
    /// Never set for a right or full join.
    is_lateral: bool,
    conditions: Vec<CompiledExpr>,
}

impl NestedLoopJoin {
    /// Returns the pairs of rows that meet the conditions. An outer join adds its unmatched rows, padded with `NULL`.
    fn run(&self, env: &EvalContext<'_>) -> Result<Rows> {
        let left_rows = (self.left)(env)?;
        // A right input that does not refer to the left row is evaluated only once.
        let fixed_right_rows = if self.is_lateral {
            None
        } else {
            Some((self.right)(&env.subquery_context())?)
        };

        let mut joined = Vec::new();
        let mut is_right_matched =
            vec![false; fixed_right_rows.as_ref().map_or(0, |rows| rows.len())];
        for left_row in left_rows.iter() {
            let right_rows = match &fixed_right_rows {
                Some(rows) => rows.clone(),
                None => (self.right)(&env.with_row(left_row).subquery_context())?,
            };
            self.join_left_row(
                env,
                left_row,
                &right_rows,
                &mut is_right_matched,
                &mut joined,
            )?;

            if joined.len() > ROWS_MAX {
                return query_error(
                    "54000",
                    "this join produces more than 5,000,000 rows; add a condition",
                );
            }
        }

        let keeps_right = matches!(self.kind, JoinKind::Right | JoinKind::Full);
        if keeps_right && let Some(right_rows) = &fixed_right_rows {
            self.add_unmatched_right_rows(env, right_rows, &is_right_matched, &mut joined)?;
        }

        Ok(Rc::new(joined))
    }

    /// Appends the right rows that no left row has matched, padded with `NULL`.
    fn add_unmatched_right_rows(
        &self,
        env: &EvalContext<'_>,
        right_rows: &[Row],
        is_right_matched: &[bool],
        joined: &mut Vec<Row>,
    ) -> Result<()> {
        env.data
            .budget
            .charge_rows(right_rows.len(), self.left_width + self.right_width)?;

        for (right_row, is_matched) in right_rows.iter().zip(is_right_matched) {
            if !is_matched {
                joined.push([&vec![Datum::Null; self.left_width][..], right_row].concat());
            }
        }
        Ok(())
    }

    /// Appends the result rows for one left row, and marks the right rows that match it.
    fn join_left_row(
        &self,
        env: &EvalContext<'_>,
        left_row: &[Datum],
        right_rows: &[Row],
        is_right_matched: &mut [bool],
        joined: &mut Vec<Row>,
    ) -> Result<()> {
        let mut has_match = false;
        for (index, right_row) in right_rows.iter().enumerate() {
            let row = [left_row, &right_row[..]].concat();
            env.data.budget.charge(1 + row.len())?;
            if !are_all_true(&self.conditions, &env.with_row(&row))? {
                continue;
            }

            has_match = true;
            // A lateral join has no flags.
            if let Some(is_matched) = is_right_matched.get_mut(index) {
                *is_matched = true;
            }
            env.data.budget.charge_rows(1, row.len())?;
            joined.push(row);
        }

        let keeps_left = matches!(self.kind, JoinKind::Left | JoinKind::Full);
        if keeps_left && !has_match {
            env.data
                .budget
                .charge_rows(1, self.left_width + self.right_width)?;
            joined.push([left_row, &vec![Datum::Null; self.right_width]].concat());
        }

        Ok(())
    }
}

/// Returns the condition of `USING (name)`, for a joined row that has the `left` columns and then the `right` ones.
fn using_condition(
    name: &str,
    left: &[ScopeColumn],
    right: &[ScopeColumn],
) -> Result<CompiledExpr> {
    let index_of = |columns: &[ScopeColumn]| columns.iter().position(|column| column.name == name);
    let (Some(left_index), Some(right_index)) = (index_of(left), index_of(right)) else {
        return query_error(
            "42703",
            format!("column \"{name}\" must exist on both sides of the join"),
        );
    };
    let right_index = left.len() + right_index;

    Ok(CompiledExpr::new(PgType::BOOL, move |env| {
        let order = env.row[left_index].compare(&env.row[right_index]);
        Ok(Datum::Bool(order == Some(std::cmp::Ordering::Equal)))
    }))
}

fn check_same_width(left: &PlanNode, right: &PlanNode) -> Result<()> {
    if left.columns.len() != right.columns.len() {
        return query_error(
            "42601",
            "each UNION query must have the same number of columns",
        );
    }

    Ok(())
}

/// Returns the plan node of `left UNION right`. Its columns have the left names, and the left types where known.
fn union(left: PlanNode, right: PlanNode, quantifier: &SetQuantifier) -> Result<PlanNode> {
    check_same_width(&left, &right)?;

    let mut columns = left.columns;
    for (column, right_column) in columns.iter_mut().zip(&right.columns) {
        if column.ty == PgType::UNKNOWN {
            column.ty = right_column.ty;
        }
    }

    let width = columns.len();
    let keeps_duplicates = matches!(quantifier, SetQuantifier::All);
    Ok(PlanNode::new(columns, move |env| {
        let left_rows = (left.rows_fn)(env)?;
        let right_rows = (right.rows_fn)(env)?;
        env.data
            .budget
            .charge_rows(left_rows.len() + right_rows.len(), width)?;

        let mut rows: Vec<Row> = left_rows.iter().chain(right_rows.iter()).cloned().collect();
        if !keeps_duplicates {
            let is_first = first_occurrence_flags(rows.iter());
            retain_flagged(&mut rows, is_first);
        }
        Ok(Rc::new(rows))
    }))
}

/// Returns a plan node with one row for each record that `call` returns.
fn record_rows(call: CompiledExpr, columns: Vec<ScopeColumn>) -> PlanNode {
    PlanNode::new(columns, move |env| {
        let Datum::Array(items) = call.evaluate(lateral_eval_context(env))? else {
            return Ok(Rows::default());
        };

        let row = |item: &Datum| match item {
            Datum::Record(fields) => fields.iter().map(|(_, value)| value.clone()).collect(),
            other => vec![other.clone()],
        };
        Ok(Rc::new(items.iter().map(row).collect()))
    })
}

/// Returns the context in which the arguments of a function in `FROM` are evaluated. The arguments can refer to the
/// current row of the sources listed before the function.
fn lateral_eval_context<'e>(env: &'e EvalContext<'_>) -> &'e EvalContext<'e> {
    env.outer.unwrap_or(env)
}

/// Returns a plan node that combines several set-returning expressions into rows, with one column per expression. Row N
/// holds the Nth element that each expression returns.
fn set_rows(
    name: &str,
    sets: Vec<(PgType, CompiledExpr)>,
    alias: Option<&TableAlias>,
    with_ordinality: bool,
) -> PlanNode {
    // The function's result column is named after the table alias, or after the function if there is no alias.
    let column_name = aliased_name(alias, name);
    let mut columns: Vec<ScopeColumn> = sets
        .iter()
        .map(|(ty, _)| ScopeColumn::unqualified(column_name.clone(), *ty))
        .collect();
    if with_ordinality {
        columns.push(ScopeColumn::unqualified(
            "ordinality".to_owned(),
            PgType::INT8,
        ));
    }

    let sets: Vec<CompiledExpr> = sets.into_iter().map(|(_, set)| set).collect();
    PlanNode::new(apply_alias(columns, alias, name), move |env| {
        let arrays = evaluate_all(&sets, lateral_eval_context(env))?;
        zip_arrays(env, &arrays, with_ordinality)
    })
}

/// Returns one row per position in the longest array. Shorter arrays are padded with `NULL`.
fn zip_arrays(env: &EvalContext<'_>, arrays: &[Datum], with_ordinality: bool) -> Result<Rows> {
    let columns: Vec<&[Datum]> = arrays
        .iter()
        .map(|array| as_array_items(array).unwrap_or_default())
        .collect();
    let row_count = columns.iter().map(|items| items.len()).max().unwrap_or(0);
    env.data.budget.charge_rows(row_count, columns.len())?;

    let mut rows = Vec::with_capacity(row_count);
    for index in 0..row_count {
        let mut row: Row = columns
            .iter()
            .map(|items| items.get(index).cloned().unwrap_or_default())
            .collect();
        if with_ordinality {
            row.push(Datum::Int(index as i64 + 1));
        }
        rows.push(row);
    }

    Ok(Rc::new(rows))
}

/// Wraps a `SELECT` in a query without `ORDER BY`.
fn wrap_in_query(body: SetExpr) -> Query {
    Query {
        with: None,
        body: Box::new(body),
        order_by: None,
        limit_clause: None,
        fetch: None,
        locks: Vec::new(),
        for_clause: None,
        settings: None,
        format_clause: None,
        pipe_operators: Vec::new(),
    }
}

/// Evaluates a recursive CTE: runs `next` on the previous iteration's rows until it yields none. Unless `is_all` is
/// true, a row that equals an earlier one is discarded.
fn eval_recursive_cte(
    env: &EvalContext<'_>,
    first: &PlanNode,
    next: &PlanNode,
    table_index: usize,
    is_all: bool,
) -> Result<Rows> {
    let mut all_rows = (first.rows_fn)(env)?.to_vec();
    if !is_all {
        let is_first = first_occurrence_flags(all_rows.iter());
        retain_flagged(&mut all_rows, is_first);
    }
    let mut previous_rows = Rc::new(all_rows.clone());

    for _ in 0..MAX_RECURSION_ITERATIONS {
        if previous_rows.is_empty() {
            set_working_table(env.data, table_index, Rows::default());
            return Ok(Rc::new(all_rows));
        }

        set_working_table(env.data, table_index, previous_rows);
        let mut new_rows = (next.rows_fn)(env)?.to_vec();

        if !is_all {
            env.data.budget.charge_rows(all_rows.len(), 0)?;
            let mut is_first = first_occurrence_flags(all_rows.iter().chain(&new_rows));
            let is_new = is_first.split_off(all_rows.len());
            retain_flagged(&mut new_rows, is_new);
        }

        env.data
            .budget
            .charge_rows(new_rows.len(), first.columns.len())?;
        all_rows.extend(new_rows.iter().cloned());
        previous_rows = Rc::new(new_rows);
    }

    query_error("54001", "the recursive query exceeded the iteration limit")
}

fn set_working_table(data: &ExecutionData<'_>, table_index: usize, rows: Rows) {
    let mut tables = data.working_tables.borrow_mut();
    if tables.len() <= table_index {
        tables.resize(table_index + 1, Rows::default());
    }

    tables[table_index] = rows;
}
