//! Rejects statements that are too deep, that write, or that have a clause which DataFusion's planner would ignore.

use crate::error::{BatchError, Result};
use crate::syntax::visitor::flow;
use datafusion::execution::SessionState;
use datafusion::sql::sqlparser::ast::{
    Expr, Function, FunctionArgumentClause, FunctionArguments, GroupByExpr, JoinConstraint,
    JoinOperator, Query, Select, SelectItem, SetExpr, SetQuantifier, Statement, TableAlias,
    TableFactor, TableWithJoins, Visit, Visitor, WildcardAdditionalOptions, visit_expressions,
};
use std::ops::ControlFlow;

/// Maximum depth of an expression. Each operator of a chain such as `a OR b OR c` adds one level.
const MAX_DEPTH: usize = 1000;

/// Maximum number of tables, subqueries and set operations in a statement.
pub(crate) const MAX_RELATIONS: usize = 1000;

/// Maximum number of elements in `CUBE`, as in PostgreSQL, and in `ROLLUP`. DataFusion lists all their grouping sets
/// before it checks their number.
const MAX_CUBE_ELEMENTS: usize = 12;
const MAX_ROLLUP_ELEMENTS: usize = 64;

pub(super) fn check_query(query: &Query) -> Result<()> {
    query
        .visit(&mut Checker {
            depth: 0,
            relations: 0,
        })
        .break_value()
        .map_or(Ok(()), Err)
}

/// Rejects clauses of aggregate and window calls on functions that would ignore them.
pub(crate) fn check_call_modifiers(statement: &Statement, state: &SessionState) -> Result<()> {
    let outcome = visit_expressions(statement, |expr| match expr {
        Expr::Function(function) => flow(check_call(function, state)),
        _ => ControlFlow::Continue(()),
    });
    outcome.break_value().map_or(Ok(()), Err)
}

/// Applies [`check_call_modifiers`] to one call.
fn check_call(function: &Function, state: &SessionState) -> Result<()> {
    let last_part = function.name.0.last().and_then(|part| part.as_ident());
    let name = last_part.map_or("", |name| name.value.as_str());
    let (is_distinct, clauses) = match &function.args {
        FunctionArguments::List(list) => {
            (list.duplicate_treatment.is_some(), list.clauses.as_slice())
        }
        _ => (false, [].as_slice()),
    };

    let has_modifier = is_distinct
        || !clauses.is_empty()
        || !function.within_group.is_empty()
        || function.filter.is_some()
        || function.null_treatment.is_some()
        || function.over.is_some();
    let is_scalar = state.scalar_functions().contains_key(name)
        || state.higher_order_functions().contains_key(name);
    if has_modifier && (is_scalar || name == "unnest") {
        let message = format!(
            "{name} is not an aggregate function; remove DISTINCT, ORDER BY, FILTER or OVER"
        );
        return Err(BatchError::new("42809", message));
    }

    let is_ordered = clauses
        .iter()
        .any(|clause| matches!(clause, FunctionArgumentClause::OrderBy(_)));
    reject(&[(
        is_ordered && function.over.is_some(),
        "ORDER BY among the arguments of a window function",
    )])
}

/// Fails with the first clause that is present.
fn reject(clauses: &[(bool, &str)]) -> Result<()> {
    clauses
        .iter()
        .find(|(is_present, _)| *is_present)
        .map_or(Ok(()), |(_, name)| Err(BatchError::unsupported(name)))
}

struct Checker {
    depth: usize,
    relations: usize,
}

impl Checker {
    fn count_relation(&mut self) -> Result<()> {
        self.relations += 1;
        if self.relations > MAX_RELATIONS {
            return Err(BatchError::too_complex(
                "tables and subqueries",
                MAX_RELATIONS,
            ));
        }
        Ok(())
    }

    /// Counts the set operations and common table expressions of `query`, and rejects its unsupported clauses.
    fn check_clauses(&mut self, query: &Query) -> Result<()> {
        self.check_set_operations(&query.body)?;

        for cte in query.with.iter().flat_map(|with| &with.cte_tables) {
            self.count_relation()?;
            check_alias(Some(&cte.alias))?;
            reject(&[(cte.from.is_some(), "FROM after a common table expression")])?;
        }

        let has_interpolate = query
            .order_by
            .as_ref()
            .is_some_and(|order| order.interpolate.is_some());
        reject(&[
            (
                !query.locks.is_empty(),
                "row locking with FOR UPDATE or FOR SHARE",
            ),
            (
                query.for_clause.is_some(),
                "FOR XML, FOR JSON or FOR BROWSE",
            ),
            (query.settings.is_some(), "SETTINGS"),
            (query.format_clause.is_some(), "FORMAT"),
            (!query.pipe_operators.is_empty(), "the pipe operator"),
            (has_interpolate, "INTERPOLATE"),
        ])
    }

    /// Counts the set operations in `body`, and rejects `BY NAME`. Does not recurse, because a chain can be long.
    fn check_set_operations(&mut self, body: &SetExpr) -> Result<()> {
        let mut pending = vec![body];
        while let Some(body) = pending.pop() {
            let SetExpr::SetOperation {
                left,
                right,
                set_quantifier,
                ..
            } = body
            else {
                continue;
            };

            self.count_relation()?;
            let is_standard = matches!(
                set_quantifier,
                SetQuantifier::All | SetQuantifier::Distinct | SetQuantifier::None
            );
            reject(&[(!is_standard, "BY NAME")])?;
            pending.extend([&**left, &**right]);
        }
        Ok(())
    }
}

impl Visitor for Checker {
    type Break = BatchError;

    fn pre_visit_statement(&mut self, _: &Statement) -> ControlFlow<BatchError> {
        ControlFlow::Break(BatchError::unsupported("INSERT, UPDATE, DELETE or MERGE"))
    }

    fn pre_visit_query(&mut self, query: &Query) -> ControlFlow<BatchError> {
        flow(self.check_clauses(query))
    }

    fn pre_visit_select(&mut self, select: &Select) -> ControlFlow<BatchError> {
        flow(check_select(select))
    }

    fn pre_visit_table_factor(&mut self, factor: &TableFactor) -> ControlFlow<BatchError> {
        flow(
            self.count_relation()
                .and_then(|()| check_table_factor(factor)),
        )
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<BatchError> {
        self.depth += 1;
        let fields = match expr {
            Expr::CompoundIdentifier(parts) => parts.len(),
            Expr::CompoundFieldAccess { access_chain, .. } => access_chain.len(),
            _ => 0,
        };
        if self.depth + fields > MAX_DEPTH {
            return ControlFlow::Break(BatchError::too_complex("levels of operators", MAX_DEPTH));
        }

        flow(check_expression(expr))
    }

    fn post_visit_expr(&mut self, _: &Expr) -> ControlFlow<BatchError> {
        self.depth -= 1;
        ControlFlow::Continue(())
    }
}

fn check_expression(expr: &Expr) -> Result<()> {
    match expr {
        Expr::Cube(elements) if elements.len() > MAX_CUBE_ELEMENTS => Err(BatchError::too_complex(
            "elements in CUBE",
            MAX_CUBE_ELEMENTS,
        )),
        Expr::Rollup(elements) if elements.len() > MAX_ROLLUP_ELEMENTS => Err(
            BatchError::too_complex("elements in ROLLUP", MAX_ROLLUP_ELEMENTS),
        ),
        Expr::Function(function) => reject(&[(
            !matches!(function.parameters, FunctionArguments::None),
            "a second argument list",
        )]),
        _ => Ok(()),
    }
}

/// Rejects the unsupported joins and clauses of a `SELECT`.
fn check_select(select: &Select) -> Result<()> {
    select.from.iter().try_for_each(check_joins)?;

    let (GroupByExpr::All(modifiers) | GroupByExpr::Expressions(_, modifiers)) = &select.group_by;
    let has_wildcard_option = select.projection.iter().any(|item| match item {
        SelectItem::Wildcard(options) | SelectItem::QualifiedWildcard(_, options) => {
            *options != WildcardAdditionalOptions::default()
        }
        _ => false,
    });

    reject(&[
        (select.into.is_some(), "SELECT INTO"),
        (select.select_modifiers.is_some(), "a SELECT modifier"),
        (select.exclude.is_some(), "EXCLUDE"),
        (select.prewhere.is_some(), "PREWHERE"),
        (!select.connect_by.is_empty(), "CONNECT BY"),
        (!select.distribute_by.is_empty(), "DISTRIBUTE BY"),
        (select.value_table_mode.is_some(), "SELECT AS VALUE"),
        (!modifiers.is_empty(), "a modifier after GROUP BY"),
        (has_wildcard_option, "an option or alias after *"),
    ])
}

/// Accepts only inner and outer joins with a condition, and cross joins without one.
fn check_joins(tables: &TableWithJoins) -> Result<()> {
    for join in &tables.joins {
        reject(&[(join.global, "GLOBAL JOIN")])?;

        match &join.join_operator {
            JoinOperator::CrossJoin(JoinConstraint::None) => {}
            JoinOperator::Join(constraint)
            | JoinOperator::Inner(constraint)
            | JoinOperator::Left(constraint)
            | JoinOperator::LeftOuter(constraint)
            | JoinOperator::Right(constraint)
            | JoinOperator::RightOuter(constraint)
            | JoinOperator::FullOuter(constraint) => {
                if matches!(constraint, JoinConstraint::None) {
                    return Err(BatchError::new(
                        "42601",
                        "JOIN requires ON or USING; otherwise write CROSS JOIN",
                    ));
                }
            }
            _ => {
                return Err(BatchError::unsupported(
                    "a join other than INNER, LEFT, RIGHT, FULL or CROSS",
                ));
            }
        }
    }

    Ok(())
}

/// Rejects the clauses of a `FROM` item that DataFusion would ignore.
fn check_table_factor(factor: &TableFactor) -> Result<()> {
    match factor {
        TableFactor::Table {
            name: _,
            alias,
            args,
            with_hints,
            version,
            with_ordinality,
            partitions,
            json_path,
            sample,
            index_hints,
        } => {
            check_alias(alias.as_ref())?;

            let has_settings = args.as_ref().is_some_and(|args| args.settings.is_some());
            let has_hint = !with_hints.is_empty() || !index_hints.is_empty();
            reject(&[
                (has_settings, "SETTINGS"),
                (has_hint, "a table hint"),
                (version.is_some(), "a table version"),
                (*with_ordinality, "WITH ORDINALITY"),
                (!partitions.is_empty(), "PARTITION"),
                (json_path.is_some(), "a path after a table name"),
                (sample.is_some(), "TABLESAMPLE"),
            ])
        }
        TableFactor::Derived { alias, sample, .. } => {
            check_alias(alias.as_ref())?;
            reject(&[(sample.is_some(), "TABLESAMPLE")])
        }
        TableFactor::Function {
            alias,
            with_ordinality,
            ..
        }
        | TableFactor::UNNEST {
            alias,
            with_ordinality,
            ..
        } => {
            check_alias(alias.as_ref())?;
            reject(&[(*with_ordinality, "WITH ORDINALITY")])
        }
        TableFactor::NestedJoin {
            table_with_joins,
            alias,
        } => {
            check_joins(table_with_joins)?;
            reject(&[(alias.is_some(), "an alias for a join in parentheses")])
        }
        // `resolve` rejects all other kinds.
        _ => Ok(()),
    }
}

fn check_alias(alias: Option<&TableAlias>) -> Result<()> {
    let Some(alias) = alias else { return Ok(()) };

    let has_type = alias
        .columns
        .iter()
        .any(|column| column.data_type.is_some());
    reject(&[
        (alias.at.is_some(), "AT after an alias"),
        (has_type, "a type in a list of column aliases"),
    ])
}
