//! Rewrites the expressions of one query: ksqlDB's aggregates and constructors, system information functions such as
//! `current_user`, and references to the columns of `USING`.

use super::VERSION;
use super::scope::Scope;
use super::template::{expression, placeholders};
use crate::columns::{PSEUDOCOLUMNS, quoted};
use crate::error::{BatchError, Result};
use crate::functions::TIME_COLUMNS;
use crate::resolve::qualifiers::{DATABASE, SCHEMA};
use crate::syntax::{self, column_name, function_name};
use datafusion::sql::sqlparser::ast::{
    DuplicateTreatment, Expr, Function, FunctionArg, FunctionArgExpr, FunctionArgumentList,
    FunctionArguments, Ident, ObjectName, Query, Value, VisitMut, VisitorMut,
};
use sql_planner::ScalarFunction;
use std::ops::ControlFlow;

/// Rewrites the expressions in `node`, but not those in its subqueries, which have their own scopes.
pub(super) fn rewrite(node: &mut impl VisitMut, scope: &Scope, user: &str) -> Result<()> {
    syntax::visit(
        node,
        &mut Rewriter {
            scope,
            user,
            subquery_depth: 0,
        },
    )
}

struct Rewriter<'a> {
    scope: &'a Scope,
    user: &'a str,
    subquery_depth: usize,
}

impl VisitorMut for Rewriter<'_> {
    type Break = BatchError;

    fn pre_visit_query(&mut self, _: &mut Query) -> ControlFlow<BatchError> {
        self.subquery_depth += 1;
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, _: &mut Query) -> ControlFlow<BatchError> {
        self.subquery_depth -= 1;
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<BatchError> {
        if self.subquery_depth > 0 {
            return ControlFlow::Continue(());
        }

        match self.replacement(expr) {
            Ok(Some(replacement)) => *expr = replacement,
            Ok(None) => {}
            Err(error) => return ControlFlow::Break(error),
        }
        ControlFlow::Continue(())
    }
}

impl Rewriter<'_> {
    /// Changes `expr` in place, or returns the expression that replaces it.
    fn replacement(&self, expr: &mut Expr) -> Result<Option<Expr>> {
        match expr {
            // The parser does not know that this function needs no parentheses.
            Expr::Identifier(name)
                if name.value == "current_schema"
                    && name.quote_style.is_none()
                    && !self.scope.has_column(&name.value) =>
            {
                Ok(Some(text_literal(SCHEMA)))
            }
            Expr::Identifier(name) => Ok(self.scope.merged_column(&name.value).cloned()),

            // Only comparison operators convert a time to milliseconds.
            Expr::Between {
                expr: value,
                negated,
                low,
                high,
            } if column_name(value).is_some_and(|name| TIME_COLUMNS.contains(&name)) => {
                let text = if *negated {
                    "($1 < $2 OR $1 > $3)"
                } else {
                    "($1 >= $2 AND $1 <= $3)"
                };
                expression(text, &[&**value, &**low, &**high]).map(Some)
            }

            Expr::Function(function) => self.rewrite_call(function),
            _ => Ok(None),
        }
    }

    /// Changes `function` in place, or returns the expression that replaces it.
    fn rewrite_call(&self, function: &mut Function) -> Result<Option<Expr>> {
        let Some(name) = function_name(function).map(str::to_owned) else {
            return Ok(None);
        };
        if matches!(function.args, FunctionArguments::None) {
            return Ok(self.session_value(&name));
        }

        adjust_call(function, &name)?;
        self.expand_call(function, &name)
    }

    fn session_value(&self, name: &str) -> Option<Expr> {
        match name {
            // USER is not reserved in continuous queries, and is a common name for a column.
            "user" if self.scope.has_column(name) => Some(
                self.scope
                    .merged_column(name)
                    .cloned()
                    .unwrap_or_else(|| Expr::Identifier(quoted(name))),
            ),
            "user" | "current_user" | "session_user" => Some(text_literal(self.user)),
            "current_catalog" => Some(text_literal(DATABASE)),
            _ => None,
        }
    }

    /// Returns the standard expression for a call that has no standard counterpart.
    fn expand_call(&self, function: &Function, name: &str) -> Result<Option<Expr>> {
        let FunctionArguments::List(list) = &function.args else {
            return Ok(None);
        };
        let positional_arguments: Option<Vec<&Expr>> = list.args.iter().map(positional).collect();
        let Some(mut arguments) = positional_arguments else {
            return constructor(name, &list.args);
        };

        let position: Option<Vec<Expr>> = PSEUDOCOLUMNS
            .iter()
            .map(|name| self.scope.first_column(name))
            .collect();
        let Some(text) = call_template(name, arguments.len(), position.as_deref())? else {
            return Ok(None);
        };

        if has_modifier(function, list) {
            return Err(BatchError::unsupported(&format!(
                "{name} with DISTINCT, ORDER BY, FILTER or OVER"
            )));
        }

        arguments.extend(position.iter().flatten());
        expression(&text, &arguments).map(Some)
    }
}

/// Returns whether a call with the argument list `list` has a clause that only aggregates and window functions accept.
fn has_modifier(function: &Function, list: &FunctionArgumentList) -> bool {
    list.duplicate_treatment.is_some()
        || !list.clauses.is_empty()
        || function.filter.is_some()
        || function.over.is_some()
        || function.null_treatment.is_some()
        || !function.within_group.is_empty()
}

/// Returns the standard SQL for a call of `name`, or `None` if the call needs no expansion. The placeholders stand for
/// the arguments and then for `position`: the columns `rowtime`, `rowpartition` and `rowoffset`, if all are in scope.
fn call_template(
    name: &str,
    argument_count: usize,
    position: Option<&[Expr]>,
) -> Result<Option<String>> {
    let not_null = "FILTER (WHERE $1 IS NOT NULL)";

    let text = match (name, argument_count, position) {
        ("version", 0, _) => format!("'{VERSION}'"),
        ("current_database", 0, _) => format!("'{DATABASE}'"),
        ("current_schema", 0, _) => format!("'{SCHEMA}'"),
        ("unix_timestamp", 0, _) => "unix_timestamp(now())".to_owned(),
        ("unix_date", 0, _) => "unix_date(CAST(now() AS DATE))".to_owned(),
        ("collect_list", 1, Some(_)) => "array_agg($1 ORDER BY $3, $4)".to_owned(),
        ("collect_list", 1, None) => "array_agg($1)".to_owned(),
        ("collect_set", 1, _) => "array_agg(DISTINCT $1 ORDER BY $1)".to_owned(),
        ("topk", 2, _) => {
            format!("array_slice(array_agg($1 ORDER BY $1 DESC) {not_null}, 1, $2)")
        }
        ("topkdistinct", 2, _) => {
            format!("array_slice(array_agg(DISTINCT $1 ORDER BY $1 DESC) {not_null}, 1, $2)")
        }
        // Offsets order the records of one partition only, so a group that spans partitions is ordered by time.
        ("earliest_by_offset" | "latest_by_offset", 1, Some(_)) => {
            let pick = if name == "latest_by_offset" {
                "last_value"
            } else {
                "first_value"
            };
            format!(
                "CASE WHEN min($3) = max($3) THEN {pick}($1 ORDER BY $4) {not_null} \
                     ELSE {pick}($1 ORDER BY $2, $3, $4) {not_null} END"
            )
        }
        ("earliest_by_offset" | "latest_by_offset", 1, None) => {
            let message = format!(
                "{name} needs ROWTIME, ROWPARTITION and ROWOFFSET; select them in the subquery"
            );
            return Err(BatchError::new("42703", message));
        }
        ("earliest_by_offset" | "latest_by_offset" | "topk" | "topkdistinct", count, _) => {
            return Err(BatchError::unsupported(&format!(
                "{name} with {count} arguments"
            )));
        }
        _ => return Ok(None),
    };

    Ok(Some(text))
}

/// Renames a function that has a standard counterpart, and converts arguments that are written in a special way.
fn adjust_call(function: &mut Function, name: &str) -> Result<()> {
    let FunctionArguments::List(list) = &mut function.args else {
        return Ok(());
    };

    let standard_name = match name {
        "count_distinct" => {
            list.duplicate_treatment = Some(DuplicateTreatment::Distinct);
            "count"
        }
        "stddev_sample" => "stddev_samp",
        "correlation" => "corr",
        "explode" => "unnest",
        _ => return quote_time_unit(name, &mut list.args),
    };

    function.name = ObjectName::from(vec![Ident::new(standard_name)]);
    Ok(())
}

/// Converts the bare time unit in a call such as `TIMESTAMPADD(DAYS, ..)` to a string literal.
fn quote_time_unit(name: &str, arguments: &mut [FunctionArg]) -> Result<()> {
    let Some(FunctionArg::Unnamed(FunctionArgExpr::Expr(first))) = arguments.first_mut() else {
        return Ok(());
    };
    let Expr::Identifier(unit) = &*first else {
        return Ok(());
    };
    if !ScalarFunction::find(name).is_some_and(ScalarFunction::takes_time_unit) {
        return Ok(());
    }

    if sql_planner::duration_ms("1", &unit.value).is_none() {
        let message = format!(
            "{} is not a time unit; use one such as DAYS or HOURS",
            unit.value
        );
        return Err(BatchError::new("22023", message));
    }

    *first = text_literal(&unit.value.to_uppercase());
    Ok(())
}

/// Rewrites `STRUCT(name := value, ..)` and `MAP(key := value, ..)`.
fn constructor(name: &str, arguments: &[FunctionArg]) -> Result<Option<Expr>> {
    let mut flattened = Vec::new();
    for argument in arguments {
        let FunctionArg::ExprNamed {
            name: key,
            arg: FunctionArgExpr::Expr(value),
            ..
        } = argument
        else {
            return Ok(None);
        };

        match (name, key) {
            ("struct", Expr::Identifier(field)) => {
                flattened.extend([text_literal(&field.value), value.clone()])
            }
            ("map", _) => flattened.extend([key.clone(), value.clone()]),
            _ => return Ok(None),
        }
    }

    let function = if name == "map" {
        "make_map"
    } else {
        "named_struct"
    };
    let text = format!("{function}({})", placeholders(1, flattened.len()));
    expression(&text, &flattened.iter().collect::<Vec<_>>()).map(Some)
}

fn positional(argument: &FunctionArg) -> Option<&Expr> {
    if let FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) = argument {
        Some(expr)
    } else {
        None
    }
}

fn text_literal(text: &str) -> Expr {
    Expr::value(Value::SingleQuotedString(text.to_owned()))
}
