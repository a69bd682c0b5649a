//! Row sources: tables, functions, joins, `UNION`, `VALUES` and `WITH`.

use super::functions::as_array_items;
use super::names::{schema_name, unqualified_name};
use super::select::{COLUMNS_MAX, CommonTableExpr, Compiler, ROWS_MAX, Scope, normalize_ident};
use super::{
    CompiledExpr, EvalContext, ExecutionData, PlanNode, Result, Row, Rows, RowsFn, ScopeColumn,
    query_error, unsupported_error,
};
use crate::datum::{Datum, cmp_nulls_last};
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
        let by = self
            .0
            .iter()
            .zip(other.0)
            .map(|(a, b)| cmp_nulls_last(a, b));
        by.fold(std::cmp::Ordering::Equal, std::cmp::Ordering::then)
    }
}

/// Returns one flag per row, which is true if no earlier row is equal to that row.
pub(super) fn first_occurrence_flags<'r>(rows: impl Iterator<Item = &'r Row>) -> Vec<bool> {
    let mut seen = BTreeSet::new();
    rows.map(|row| seen.insert(RowSetKey(row))).collect()
}

/// Applies a table alias and its column names.
fn apply_alias(
    mut columns: Vec<ScopeColumn>,
    alias: Option<&TableAlias>,
    otherwise: &str,
) -> Vec<ScopeColumn> {
    let table = alias.map_or_else(
        || otherwise.to_owned(),
        |alias| normalize_ident(&alias.name),
    );
    columns
        .iter_mut()
        .for_each(|column| column.table.clone_from(&table));
    for (column, name) in columns
        .iter_mut()
        .zip(alias.iter().flat_map(|alias| &alias.columns))
    {
        column.name = normalize_ident(&name.name);
    }
    columns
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
        self.compile_nested(
            from.iter().map(|table| 1 + table.joins.len()).sum(),
            |this| {
                let mut all = PlanNode {
                    columns: Vec::new(),
                    rows_fn: Rc::new(|_| Ok(Rc::new(vec![Row::new()]))),
                };
                for table in from {
                    all = this.compile_join(all, &table.relation, None, outer)?;
                    for join in &table.joins {
                        all = this.compile_join(
                            all,
                            &join.relation,
                            Some(&join.join_operator),
                            outer,
                        )?;
                    }
                    all = this.push_down_filters(all, tests)?;
                }
                Ok(all)
            },
        )
    }

    /// Filters the rows of `node` by the conditions in `tests` that refer only to the node's columns, and removes those
    /// conditions from `tests`.
    fn push_down_filters(&mut self, node: PlanNode, tests: &mut Vec<&Expr>) -> Result<PlanNode> {
        let mut ready = Vec::new();
        tests.retain(|test| {
            let windows = self.windows.len();
            if let Ok(code) = self.compile_expr(test, &Scope::new(&node.columns, None)) {
                ready.push(code);
                return false;
            }
            self.windows.truncate(windows);
            true
        });
        if ready.is_empty() {
            return Ok(node);
        }
        let (columns, run) = (node.columns, node.rows_fn);
        let run = move |env: &EvalContext<'_>| {
            let mut retained = Vec::new();
            for row in run(env)?.iter() {
                let inner = env.with_row(row);
                if ready
                    .iter()
                    .try_fold(true, |all, test| Ok(all && test.is_true(&inner)?))?
                {
                    env.data.budget.charge_rows(1, row.len())?;
                    retained.push(row.clone());
                }
            }
            Ok(Rc::new(retained))
        };
        Ok(PlanNode {
            columns,
            rows_fn: Rc::new(run),
        })
    }

    fn compile_join(
        &mut self,
        left: PlanNode,
        right: &TableFactor,
        join_operator: Option<&JoinOperator>,
        outer: Option<&Scope<'_>>,
    ) -> Result<PlanNode> {
        let (keeps_left, keeps_right, constraint) = match join_operator {
            None | Some(JoinOperator::CrossJoin(_)) => (false, false, &JoinConstraint::None),
            Some(JoinOperator::Join(on) | JoinOperator::Inner(on)) => (false, false, on),
            Some(JoinOperator::Left(on) | JoinOperator::LeftOuter(on)) => (true, false, on),
            Some(JoinOperator::Right(on) | JoinOperator::RightOuter(on)) => (false, true, on),
            Some(JoinOperator::FullOuter(on)) => (true, true, on),
            Some(other) => return unsupported_error(format!("unsupported join type: {other:?}")),
        };
        let around = Scope::new(&left.columns, outer);
        let right = self.compile_table_factor(right, &around)?;
        let is_lateral = around.is_referenced.get();
        let columns = [&left.columns[..], &right.columns[..]].concat();
        self.charge_columns(&right.columns)?;
        if columns.len() > COLUMNS_MAX {
            return query_error(
                "54011",
                format!("a join can have at most {COLUMNS_MAX} columns"),
            );
        }
        let on = self.compile_join_constraint(
            constraint,
            &left.columns,
            &right.columns,
            &columns,
            outer,
        )?;
        let widths = (left.columns.len(), right.columns.len());
        let (left, right) = (left.rows_fn, right.rows_fn);
        let run = move |env: &EvalContext<'_>| {
            let lefts = left(env)?;
            let once = if is_lateral {
                None
            } else {
                Some(right(&env.subquery_context())?)
            };
            let mut rows = Vec::new();
            let mut matched = vec![false; once.as_ref().map_or(0, |rows| rows.len())];
            for one in lefts.iter() {
                let right_rows: Rows = match &once {
                    Some(rows) => rows.clone(),
                    None => right(&env.with_row(one).subquery_context())?,
                };
                let mut has_match = false;
                for (at, other) in right_rows.iter().enumerate() {
                    let row = [&one[..], &other[..]].concat();
                    env.data.budget.charge(1 + row.len())?;
                    if on.iter().try_fold(true, |all, test| {
                        Ok(all && test.is_true(&env.with_row(&row))?)
                    })? {
                        has_match = true;
                        matched
                            .get_mut(at)
                            .into_iter()
                            .for_each(|matched| *matched = true);
                        env.data.budget.charge_rows(1, row.len())?;
                        rows.push(row);
                    }
                }
                if keeps_left && !has_match {
                    env.data.budget.charge_rows(1, widths.0 + widths.1)?;
                    rows.push([&one[..], &vec![Datum::Null; widths.1]].concat());
                }
                if rows.len() > ROWS_MAX {
                    return query_error(
                        "54000",
                        "this join produces more than 5,000,000 rows; add a condition",
                    );
                }
            }
            if let (true, Some(right_rows)) = (keeps_right, &once) {
                env.data
                    .budget
                    .charge_rows(right_rows.len(), widths.0 + widths.1)?;
                let unmatched = right_rows
                    .iter()
                    .zip(&matched)
                    .filter(|(_, matched)| !**matched);
                rows.extend(
                    unmatched.map(|(other, _)| [&vec![Datum::Null; widths.0][..], other].concat()),
                );
            }
            Ok(Rc::new(rows))
        };
        Ok(PlanNode {
            columns,
            rows_fn: Rc::new(run),
        })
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
        let same = |name: &str| -> Result<CompiledExpr> {
            let index_of =
                |columns: &[ScopeColumn]| columns.iter().position(|column| column.name == name);
            let (Some(a), Some(b)) = (index_of(left), index_of(right)) else {
                return query_error(
                    "42703",
                    format!("column \"{name}\" must exist on both sides of the join"),
                );
            };
            let b = left.len() + b;
            Ok(CompiledExpr::new(PgType::BOOL, move |env| {
                Ok(Datum::Bool(
                    env.row[a].compare(&env.row[b]).is_some_and(|o| o.is_eq()),
                ))
            }))
        };
        match constraint {
            JoinConstraint::None => Ok(Vec::new()),
            JoinConstraint::On(test) => {
                Ok(vec![self.compile_expr(test, &Scope::new(both, outer))?])
            }
            JoinConstraint::Using(names) => names
                .iter()
                .map(|name| same(&unqualified_name(name)))
                .collect(),
            JoinConstraint::Natural => unsupported_error("write JOIN .. ON .."),
        }
    }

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
            } => {
                let sets = array_exprs
                    .iter()
                    .map(|array| self.compile_expr(array, around))
                    .collect::<Result<Vec<CompiledExpr>>>()?;
                let item = |code: &CompiledExpr| {
                    (code.ty.element_type().unwrap_or(PgType::TEXT), code.clone())
                };
                Ok(set_rows(
                    "unnest",
                    sets.iter().map(item).collect(),
                    alias.as_ref(),
                    *with_ordinality,
                ))
            }
            TableFactor::Derived {
                subquery, alias, ..
            } => {
                let node = self.compile_query(subquery, Some(around))?;
                Ok(PlanNode {
                    columns: apply_alias(node.columns, alias.as_ref(), ""),
                    rows_fn: node.rows_fn,
                })
            }
            TableFactor::NestedJoin {
                table_with_joins,
                alias,
            } => {
                let node = self.compile_from(
                    std::slice::from_ref(table_with_joins),
                    &mut Vec::new(),
                    Some(around),
                )?;
                let columns = match alias {
                    Some(_) => apply_alias(node.columns, alias.as_ref(), ""),
                    None => node.columns,
                };
                Ok(PlanNode {
                    columns,
                    rows_fn: node.rows_fn,
                })
            }
            other => unsupported_error(format!("{other} is not supported as a row source")),
        }
    }

    fn compile_table(&mut self, name: &ObjectName, alias: Option<&TableAlias>) -> Result<PlanNode> {
        let (schema, name) = (schema_name(name), unqualified_name(name));
        let known = self
            .ctes
            .iter()
            .rposition(|(known, ..)| schema.is_none() && *known == name);
        if let Some(at) = known {
            return self.compile_cte_reference(at, alias, &name);
        }
        let named = |(column, ty): &(String, PgType)| ScopeColumn {
            table: String::new(),
            name: column.clone(),
            ty: *ty,
        };
        let Some(table) = self.catalog.find_system_table(schema.as_deref(), &name) else {
            if self.catalog.is_user_relation(schema.as_deref(), &name) {
                return unsupported_error(format!(
                    "a query cannot read both the system catalogs and \"{name}\"; use separate queries"
                ));
            }
            let name = schema.map_or_else(|| name.clone(), |schema| format!("{schema}.{name}"));
            return query_error("42P01", format!("relation \"{name}\" does not exist"));
        };
        let columns = apply_alias(table.columns.iter().map(named).collect(), alias, &name);
        self.add_compiled_size(table.rows.len())?;
        self.budget
            .charge_memory(table.rows.len() * table.columns.len() * size_of::<Datum>())?;
        let rows = Rc::new(table.rows.clone());
        Ok(PlanNode {
            columns,
            rows_fn: Rc::new(move |_| Ok(rows.clone())),
        })
    }

    /// Compiles a reference to the CTE at index `at`.
    fn compile_cte_reference(
        &mut self,
        at: usize,
        alias: Option<&TableAlias>,
        name: &str,
    ) -> Result<PlanNode> {
        let (_, names, common) = self.ctes[at].clone();
        let mut node = match common {
            CommonTableExpr::Rows {
                columns,
                rows_fn,
                depth,
            } => self.compile_nested(depth, |_| Ok(PlanNode { columns, rows_fn }))?,
            CommonTableExpr::Query(query) => {
                // A CTE sees only the CTEs defined before it.
                let later = self.ctes.split_off(at);
                let node = self.compile_query(&query, None);
                self.ctes.extend(later);
                node?
            }
        };
        node.columns
            .iter_mut()
            .zip(names)
            .for_each(|(column, name)| column.name = name);
        Ok(PlanNode {
            columns: apply_alias(node.columns, alias, name),
            rows_fn: node.rows_fn,
        })
    }

    /// Registers a CTE, compiling it now if it is recursive.
    pub(super) fn register_cte(&mut self, table: &Cte, may_recur: bool) -> Result<()> {
        let name = normalize_ident(&table.alias.name);
        let names: Vec<String> = table
            .alias
            .columns
            .iter()
            .map(|column| normalize_ident(&column.name))
            .collect();
        let recurs = may_recur
            && table
                .query
                .to_string()
                .to_lowercase()
                .matches(&name)
                .count()
                > 0;
        let SetExpr::SetOperation {
            left,
            op: SetOperator::Union,
            right,
            set_quantifier,
        } = &*table.query.body
        else {
            self.ctes.push((
                name,
                names,
                CommonTableExpr::Query(Rc::new((*table.query).clone())),
            ));
            return Ok(());
        };
        if !recurs {
            self.ctes.push((
                name,
                names,
                CommonTableExpr::Query(Rc::new((*table.query).clone())),
            ));
            return Ok(());
        }

        let outer_max_depth = std::mem::replace(&mut self.max_depth, self.depth);
        let mut first = self.compile_set_expr(left, None)?;
        first
            .columns
            .iter_mut()
            .zip(&names)
            .for_each(|(column, name)| column.name.clone_from(name));
        let number = self.recursive_cte_count;
        self.recursive_cte_count += 1;
        let columns = first.columns.clone();
        let last: RowsFn = Rc::new(move |env| Ok(env.data.working_tables.borrow()[number].clone()));
        self.ctes.push((
            name.clone(),
            Vec::new(),
            CommonTableExpr::Rows {
                columns: columns.clone(),
                rows_fn: last,
                depth: 0,
            },
        ));
        let next = self.compile_set_expr(right, None)?;
        self.ctes.pop();
        if next.columns.len() != columns.len() {
            return query_error(
                "42601",
                "each UNION query must have the same number of columns",
            );
        }
        let is_all = matches!(set_quantifier, SetQuantifier::All);
        let all: RowsFn =
            Rc::new(move |env| eval_recursive_cte(env, &first, &next, number, is_all));

        let depth = self.max_depth - self.depth;
        self.max_depth = self.max_depth.max(outer_max_depth);

        self.ctes.push((
            name,
            Vec::new(),
            CommonTableExpr::Rows {
                columns,
                rows_fn: all,
                depth,
            },
        ));
        Ok(())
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
                    Ok((
                        this.compile_set_expr(left, outer)?,
                        this.compile_set_expr(right, outer)?,
                    ))
                })?;
                if left.columns.len() != right.columns.len() {
                    return query_error(
                        "42601",
                        "each UNION query must have the same number of columns",
                    );
                }
                let ty = |(a, b): (&ScopeColumn, &ScopeColumn)| ScopeColumn {
                    ty: if a.ty == PgType::UNKNOWN { b.ty } else { a.ty },
                    ..a.clone()
                };
                let columns: Vec<ScopeColumn> =
                    left.columns.iter().zip(&right.columns).map(ty).collect();
                let is_all = matches!(set_quantifier, SetQuantifier::All);
                let (left, right, width) = (left.rows_fn, right.rows_fn, columns.len());
                let run = move |env: &EvalContext<'_>| {
                    let (a, b) = (left(env)?, right(env)?);
                    env.data.budget.charge_rows(a.len() + b.len(), width)?;
                    let mut rows: Vec<Row> = a.iter().chain(b.iter()).cloned().collect();
                    if !is_all {
                        let mut is_first = first_occurrence_flags(rows.iter()).into_iter();
                        rows.retain(|_| is_first.next().unwrap_or(true));
                    }
                    Ok(Rc::new(rows))
                };
                Ok(PlanNode {
                    columns,
                    rows_fn: Rc::new(run),
                })
            }
            other => unsupported_error(format!("{other} is not supported as a row source")),
        }
    }

    fn compile_values(&mut self, values: &Values, outer: Option<&Scope<'_>>) -> Result<PlanNode> {
        let scope = Scope::new(&[], outer);
        let row = |row: &Vec<Expr>| {
            row.iter()
                .map(|value| self.compile_expr(value, &scope))
                .collect::<Result<Vec<CompiledExpr>>>()
        };
        let rows = values
            .rows
            .iter()
            .map(|one| &one.content)
            .map(row)
            .collect::<Result<Vec<_>>>()?;
        let width = rows.first().map_or(0, Vec::len);
        if width == 0 || rows.iter().any(|row| row.len() != width) {
            return query_error("42601", "VALUES lists must all be the same length");
        }
        let ty = |at: usize| {
            rows.iter()
                .map(|row| row[at].ty)
                .find(|ty| *ty != PgType::UNKNOWN)
                .unwrap_or(PgType::TEXT)
        };
        let column = |at| ScopeColumn {
            table: String::new(),
            name: format!("column{}", at + 1),
            ty: ty(at),
        };
        let columns = (0..width).map(column).collect();
        let run = move |env: &EvalContext<'_>| {
            let row = |row: &Vec<CompiledExpr>| {
                row.iter()
                    .map(|value| value.evaluate(env))
                    .collect::<Result<Row>>()
            };

            env.data.budget.charge_rows(rows.len(), width)?;
            Ok(Rc::new(rows.iter().map(row).collect::<Result<Vec<Row>>>()?))
        };
        Ok(PlanNode {
            columns,
            rows_fn: Rc::new(run),
        })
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
        let code = self.compile_named_call(name, arguments, around)?;
        if let Some(columns) = super::functions::record_columns(&unqualified_name(name)) {
            let columns: Vec<ScopeColumn> = columns
                .iter()
                .map(|(name, ty)| ScopeColumn {
                    table: String::new(),
                    name: (*name).to_owned(),
                    ty: *ty,
                })
                .collect();
            let columns = apply_alias(columns, alias, &unqualified_name(name));
            let run = move |env: &EvalContext<'_>| {
                let Datum::Array(items) = code.evaluate(lateral_eval_context(env))? else {
                    return Ok(Rows::default());
                };
                let row = |item: &Datum| match item {
                    Datum::Record(fields) => {
                        fields.iter().map(|(_, value)| value.clone()).collect()
                    }
                    other => vec![other.clone()],
                };
                Ok(Rc::new(items.iter().map(row).collect()))
            };
            return Ok(PlanNode {
                columns,
                rows_fn: Rc::new(run),
            });
        }
        let one = match code.is_set {
            true => code,
            false => {
                let (ty, run) = (code.ty, code.eval_fn);
                CompiledExpr {
                    is_set: true,
                    ..CompiledExpr::new(ty, move |env| Ok(Datum::Array([run(env)?].into())))
                }
            }
        };
        Ok(set_rows(
            &unqualified_name(name),
            vec![(one.ty, one)],
            alias,
            with_ordinality,
        ))
    }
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
    let table_name = alias.map_or_else(|| name.to_owned(), |alias| normalize_ident(&alias.name));
    let column = |(ty, _): &(PgType, CompiledExpr)| ScopeColumn {
        table: String::new(),
        name: table_name.clone(),
        ty: *ty,
    };
    let mut columns: Vec<ScopeColumn> = sets.iter().map(column).collect();
    if with_ordinality {
        columns.push(ScopeColumn {
            table: String::new(),
            name: "ordinality".to_owned(),
            ty: PgType::INT8,
        });
    }
    let run = move |env: &EvalContext<'_>| {
        let sets = sets
            .iter()
            .map(|(_, set)| set.evaluate(lateral_eval_context(env)))
            .collect::<Result<Vec<Datum>>>()?;
        let sets: Vec<&[Datum]> = sets
            .iter()
            .map(|set| as_array_items(set).unwrap_or_default())
            .collect();
        let count = sets.iter().map(|set| set.len()).max().unwrap_or(0);
        env.data.budget.charge_rows(count, sets.len())?;
        let row = |at: usize| {
            let mut row: Row = sets
                .iter()
                .map(|set| set.get(at).cloned().unwrap_or_default())
                .collect();
            if with_ordinality {
                row.push(Datum::Int(at as i64 + 1));
            }
            row
        };
        Ok(Rc::new((0..count).map(row).collect()))
    };
    PlanNode {
        columns: apply_alias(columns, alias, name),
        rows_fn: Rc::new(run),
    }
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

/// Evaluates a recursive CTE: runs `next` on the previous iteration's rows until it yields none.
fn eval_recursive_cte(
    env: &EvalContext<'_>,
    first: &PlanNode,
    next: &PlanNode,
    number: usize,
    is_all: bool,
) -> Result<Rows> {
    let set = |data: &ExecutionData<'_>, rows: Rows| {
        let mut working = data.working_tables.borrow_mut();
        if working.len() <= number {
            working.resize(number + 1, Rows::default());
        }
        working[number] = rows;
    };
    let mut all = (first.rows_fn)(env)?.to_vec();
    let mut last = Rc::new(all.clone());
    for _ in 0..MAX_RECURSION_ITERATIONS {
        if last.is_empty() {
            set(env.data, Rows::default());
            return Ok(Rc::new(all));
        }
        set(env.data, last);
        let mut found = (next.rows_fn)(env)?.to_vec();
        if !is_all {
            env.data.budget.charge_rows(all.len(), 0)?;
            let mut is_new = first_occurrence_flags(all.iter().chain(&found))
                .split_off(all.len())
                .into_iter();
            found.retain(|_| is_new.next().unwrap_or(true));
        }
        env.data
            .budget
            .charge_rows(found.len(), first.columns.len())?;
        all.extend(found.iter().cloned());
        last = Rc::new(found);
    }
    query_error("54001", "the recursive query exceeded the iteration limit")
}
