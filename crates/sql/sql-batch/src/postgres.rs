//! Makes DataFusion return PostgreSQL's results, or an error where it cannot.
//!
//! The corrections apply in three stages:
//!
//! 1. [`rewrite_statement`] rewrites the syntax tree, and names the result columns.
//! 2. Expression planners choose operators, casts and functions from the operand types. Comparisons remain
//!    DataFusion's own expressions, so that filter pushdown and hash joins still apply.
//! 3. An analyzer rule corrects the plans of set operations, and the keys of groups, sorts and windows.
//!
//! `docs/book/sql-semantics.md` lists the remaining differences. `cargo xtask sql-diff` compares the results with those
//! of a PostgreSQL server.

mod aggregates;
mod arrays;
mod casts;
mod datetime;
mod error;
mod expressions;
mod functions;
mod intervals;
mod kernel;
mod numbers;
mod operators;
mod patterns;
mod percentiles;
mod plans;
mod rewrite;
mod series;
mod strings;
mod subqueries;
mod types;

pub(crate) use error::sqlstate;
pub use percentiles::percentile_functions;
pub(crate) use rewrite::rewrite_statement;

use datafusion::execution::SessionStateBuilder;
use std::sync::Arc;

/// Applies PostgreSQL's semantics to a builder that already has its configuration and DataFusion's default features.
///
/// Removes the scalar functions that are not known to behave as PostgreSQL's do, so add other functions afterward.
pub(crate) fn configure(mut builder: SessionStateBuilder) -> SessionStateBuilder {
    let options = builder.config().get_or_insert_default().options_mut();
    // In PostgreSQL, a literal such as `0.1` is an exact `numeric`.
    options.sql_parser.parse_float_as_decimal = true;
    options.execution.time_zone = Some(
        datetime::UTC
            .parse()
            .expect("the offset of UTC should be a time zone"),
    );

    let scalar_functions = builder.scalar_functions().get_or_insert_default();
    scalar_functions.retain(|function| functions::is_allowed(function.name()));
    let internal = [expressions::RESOLVE, arrays::ANY, arrays::ALL];
    scalar_functions.extend(
        functions::IMPLEMENTED
            .split(' ')
            .chain(internal)
            .map(kernel::declare),
    );

    // A later function replaces an earlier one with the same name.
    builder
        .aggregate_functions()
        .get_or_insert_default()
        .extend(percentile_functions());
    let series = series::function();
    builder
        .table_functions()
        .get_or_insert_default()
        .insert(series.name().to_owned(), series);

    // The first planner that accepts an expression decides, so this one precedes DataFusion's own.
    builder
        .expr_planners()
        .get_or_insert_default()
        .insert(0, Arc::new(expressions::PostgresExpressions));
    builder
        .relation_planners()
        .get_or_insert_default()
        .push(Arc::new(plans::SetOperationTypes));
    builder
        .with_type_planner(Arc::new(types::PostgresTypes))
        .with_analyzer_rule(Arc::new(plans::PostgresPlans))
}
