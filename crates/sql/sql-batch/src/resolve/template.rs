//! Builds syntax trees from SQL text in which `$1`, `$2` and so on stand for given expressions.
//!
//! The expressions are inserted as trees. User input never becomes part of the text.

use crate::columns::quoted;
use crate::error::{BatchError, Result};
use datafusion::sql::sqlparser::ast::{
    Expr, SetExpr, TableAlias, TableFactor, Value, VisitMut, visit_expressions,
    visit_expressions_mut,
};
use datafusion::sql::sqlparser::dialect::PostgreSqlDialect;
use datafusion::sql::sqlparser::parser::Parser;
use std::ops::ControlFlow;

/// Maximum number of nodes in an argument that is inserted more than once. Without it, nested rewrites would grow
/// exponentially.
const MAX_REPEATED_NODES: usize = 10_000;

pub(super) fn expression(text: &str, arguments: &[&Expr]) -> Result<Expr> {
    let mut expr = Parser::new(&PostgreSqlDialect {})
        .try_with_sql(text)?
        .parse_expr()?;
    fill(&mut expr, arguments)?;
    Ok(expr)
}

/// Replaces `factor` with the subquery `text`, named `name`. The last `FROM` item of `text` stands for `factor`.
pub(super) fn wrap(
    factor: &mut TableFactor,
    name: &str,
    text: &str,
    arguments: &[&Expr],
) -> Result<()> {
    let mut subquery = Parser::new(&PostgreSqlDialect {})
        .try_with_sql(text)?
        .parse_query()?;
    fill(&mut *subquery, arguments)?;

    let SetExpr::Select(select) = &mut *subquery.body else {
        unreachable!("the template should be a SELECT: {text}")
    };
    let input = select
        .from
        .last_mut()
        .expect("the template should have a FROM clause");

    std::mem::swap(&mut input.relation, factor);
    *factor = TableFactor::Derived {
        lateral: false,
        subquery,
        alias: Some(alias(name)),
        sample: None,
    };
    Ok(())
}

pub(super) fn alias(name: &str) -> TableAlias {
    TableAlias {
        explicit: true,
        name: quoted(name),
        columns: Vec::new(),
        at: None,
    }
}

/// Returns `$first, ..` with `count` placeholders.
pub(super) fn placeholders(first: usize, count: usize) -> String {
    (first..first + count)
        .map(|number| format!("${number}"))
        .collect::<Vec<_>>()
        .join(", ")
}

/// Replaces the placeholders in `template` with copies of `arguments`. Fails if it would repeat a large argument.
fn fill(template: &mut impl VisitMut, arguments: &[&Expr]) -> Result<()> {
    let mut is_used = vec![false; arguments.len()];
    let outcome = visit_expressions_mut(template, |expr| {
        let Expr::Value(value) = &*expr else {
            return ControlFlow::Continue(());
        };
        let Value::Placeholder(name) = &value.value else {
            return ControlFlow::Continue(());
        };
        let number: usize = name[1..]
            .parse()
            .expect("a template should have numbered placeholders");
        let index = number - 1;

        // Templates can be nested, so repeating an argument could grow the statement exponentially.
        if is_used[index] && is_large(arguments[index]) {
            return ControlFlow::Break(BatchError::too_complex(
                "operators in one argument",
                MAX_REPEATED_NODES,
            ));
        }
        is_used[index] = true;

        *expr = match arguments[index] {
            binary @ Expr::BinaryOp { .. } => Expr::Nested(Box::new(binary.clone())),
            other => other.clone(),
        };
        ControlFlow::Continue(())
    });

    outcome.break_value().map_or(Ok(()), Err)
}

fn is_large(expr: &Expr) -> bool {
    let mut nodes = 0;
    let outcome = visit_expressions(expr, |_| {
        nodes += 1;
        if nodes > MAX_REPEATED_NODES {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    });
    outcome.is_break()
}
