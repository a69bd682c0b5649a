//! The functions and operators of continuous queries that standard SQL lacks, and limits on DataFusion's own functions.

mod adapter;
mod lambdas;
mod limited;
mod operators;

pub(crate) use operators::TIME_COLUMNS;

use adapter::Adapter;
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::{FunctionRegistry, SessionState, SessionStateBuilder};
use datafusion::logical_expr::ScalarUDF;
use lambdas::{LAMBDA_FUNCTIONS, LambdaFunction};
use limited::{ESTIMATORS, Limited};
use operators::Operators;
use sql_planner::ScalarFunction;
use std::sync::Arc;

/// A function that returns an array in continuous queries, but rows in PostgreSQL. It is available only in `FROM`.
const OMITTED: &str = "generate_series";

/// A name that PostgreSQL lacks, and that has more overloads in continuous queries than in DataFusion.
const OVERRIDDEN: &str = "instr";

/// Maximum size in bytes of the results of one function for one batch of rows.
const MAX_RESULT_BYTES: usize = 256 << 20;

/// Builds the session, and adds the functions whose names are still free.
pub(crate) fn register(mut builder: SessionStateBuilder) -> Result<SessionState> {
    builder.expr_planners().get_or_insert_default().insert(0, Arc::new(Operators));
    let mut state = builder.build();
    for function in ScalarFunction::all() {
        let name = function.name().to_lowercase();
        if name == OVERRIDDEN || (name != OMITTED && !state.scalar_functions().contains_key(&name)) {
            state.register_udf(Arc::new(ScalarUDF::new_from_impl(Adapter::new(name, function))))?;
        }
    }
    for (name, text_index) in LAMBDA_FUNCTIONS {
        state.register_udf(Arc::new(ScalarUDF::new_from_impl(LambdaFunction::new(name, text_index))))?;
    }
    for (name, _) in ESTIMATORS {
        let inner = state.udf(name)?;
        state.register_udf(Arc::new(ScalarUDF::new_from_impl(Limited { name, inner })))?;
    }
    Ok(state)
}

fn result_too_large(function: &str) -> DataFusionError {
    let message = format!("the results of {function} would exceed {MAX_RESULT_BYTES} bytes; request shorter values");
    DataFusionError::ResourcesExhausted(message)
}
