//! The functions and operators of continuous queries that standard SQL lacks.

mod adapter;
mod lambdas;
mod operators;

pub(crate) use operators::TIME_COLUMNS;

use adapter::Adapter;
use datafusion::error::Result;
use datafusion::execution::{FunctionRegistry, SessionState, SessionStateBuilder};
use datafusion::logical_expr::ScalarUDF;
use lambdas::{LAMBDA_FUNCTIONS, LambdaFunction};
use operators::Operators;
use sql_planner::ScalarFunction;
use std::sync::Arc;

/// A function that returns an array in continuous queries, but rows in PostgreSQL. It is available only in `FROM`.
const OMITTED: &str = "generate_series";

/// A name that PostgreSQL lacks, and that has more overloads in continuous queries than in DataFusion.
const OVERRIDDEN: &str = "instr";

/// Builds the session, and adds the functions whose names are still free.
pub(crate) fn register(mut builder: SessionStateBuilder) -> Result<SessionState> {
    builder
        .expr_planners()
        .get_or_insert_default()
        .insert(0, Arc::new(Operators));
    let mut state = builder.build();

    for function in ScalarFunction::all() {
        let name = function.name().to_lowercase();
        let is_free = name != OMITTED && !state.scalar_functions().contains_key(&name);
        if is_free || name == OVERRIDDEN {
            let adapter = Adapter::new(name, function);
            state.register_udf(Arc::new(ScalarUDF::new_from_impl(adapter)))?;
        }
    }

    for (name, text_index) in LAMBDA_FUNCTIONS {
        let function = LambdaFunction::new(name, text_index);
        state.register_udf(Arc::new(ScalarUDF::new_from_impl(function)))?;
    }

    Ok(state)
}

/// Returns a copy of `function` that fails with `ResourcesExhausted` before the results of one call exceed `max_bytes`.
/// Returns `None` unless `function` is a function of continuous queries.
pub(crate) fn with_result_limit(function: &ScalarUDF, max_bytes: usize) -> Option<ScalarUDF> {
    if let Some(adapter) = function.inner().downcast_ref::<Adapter>() {
        return Some(ScalarUDF::new_from_impl(
            adapter.with_result_limit(max_bytes),
        ));
    }
    let lambda = function.inner().downcast_ref::<LambdaFunction>()?;
    Some(ScalarUDF::new_from_impl(
        lambda.with_result_limit(max_bytes),
    ))
}
