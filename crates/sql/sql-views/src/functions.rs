//! Finds the functions that a stored plan names.
//!
//! PostgreSQL's operators and casts are closures that the SQL front end creates for the types at hand, so they have no
//! registry. They are collected from the view's query instead, before it is optimized. A stored plan therefore depends
//! on their names and types, but not on any choice of DataFusion's optimizer.

use crate::error::PlanResult;
use crate::plan::{ColumnType, FunctionName};
use datafusion::arrow::array::AsArray;
use datafusion::arrow::datatypes::{DataType, Int64Type};
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::error::DataFusionError;
use datafusion::execution::SessionStateDefaults;
use datafusion::logical_expr::{
    AggregateUDF, ColumnarValue, Expr, LogicalPlan, ScalarUDF, TypeSignature, Volatility,
    WindowUDF, create_udf,
};
use sql_batch::{BatchError, percentile_functions, without_limit};
use std::sync::{Arc, LazyLock};

/// The functions that the optimizer or the lowering can add to a plan.
static ADDED_FUNCTIONS: LazyLock<Vec<NamedFunction>> = LazyLock::new(|| {
    let functions = SessionStateDefaults::default_scalar_functions().into_iter();

    functions
        .chain([at_most_one_row()])
        .map(NamedFunction::new)
        .collect()
});

/// The scalar functions of one query.
#[derive(Debug)]
pub(crate) struct Functions(Vec<NamedFunction>);

#[derive(Debug)]
struct NamedFunction {
    name: FunctionName,
    function: Arc<ScalarUDF>,
}

impl NamedFunction {
    fn new(function: Arc<ScalarUDF>) -> NamedFunction {
        NamedFunction {
            name: name_of(&function),
            function,
        }
    }
}

impl Functions {
    /// Collects the functions of an analyzed plan.
    pub(crate) fn of(plan: &LogicalPlan) -> PlanResult<Functions> {
        let mut functions: Vec<NamedFunction> = Vec::new();

        let mut collect = |expr: &Expr| {
            if let Expr::ScalarFunction(call) = expr {
                let found = NamedFunction::new(Arc::clone(without_limit(&call.func)));
                if !functions.iter().any(|known| known.name == found.name) {
                    functions.push(found);
                }
            }
            Ok(TreeNodeRecursion::Continue)
        };
        plan.apply_with_subqueries(|node| node.apply_expressions(|expr| expr.apply(&mut collect)))?;

        Ok(Functions(functions))
    }

    pub(crate) fn find(&self, name: &FunctionName) -> PlanResult<&Arc<ScalarUDF>> {
        let mut all = self.0.iter().chain(ADDED_FUNCTIONS.iter());

        match all.find(|known| known.name == *name) {
            Some(known) => Ok(&known.function),
            None => Err(unknown_function(&name.name)),
        }
    }
}

pub(crate) fn name_of(function: &ScalarUDF) -> FunctionName {
    let mut signature = Vec::new();

    if let TypeSignature::Exact(arguments) = &function.signature().type_signature
        && let Ok(result) = function.return_type(arguments)
    {
        signature.extend(arguments.iter().cloned().chain([result]).map(ColumnType));
    }

    FunctionName {
        name: function.name().to_owned(),
        signature,
    }
}

pub(crate) fn aggregate_function(name: &str) -> PlanResult<Arc<AggregateUDF>> {
    let mut all = percentile_functions()
        .into_iter()
        .chain(SessionStateDefaults::default_aggregate_functions());

    all.find(|function| function.name() == name)
        .ok_or_else(|| unknown_function(name))
}

pub(crate) fn window_function(name: &str) -> PlanResult<Arc<WindowUDF>> {
    let mut all = SessionStateDefaults::default_window_functions().into_iter();

    all.find(|function| function.name() == name)
        .ok_or_else(|| unknown_function(name))
}

fn unknown_function(name: &str) -> BatchError {
    BatchError::new(
        "42883",
        format!("function {name} is not available to materialized views"),
    )
}

/// Returns a function that takes the row count of a scalar subquery. It is true, or fails if there are several rows.
pub(crate) fn at_most_one_row() -> Arc<ScalarUDF> {
    let check = |arguments: &[ColumnarValue]| {
        let counts = arguments[0].to_array(1)?;
        let counts = counts.as_primitive::<Int64Type>();

        if counts.values().iter().any(|count| *count > 1) {
            let message = "more than one row returned by a subquery used as an expression";
            return Err(DataFusionError::from(BatchError::new("21000", message)));
        }
        Ok(ColumnarValue::Scalar(true.into()))
    };

    let arguments = vec![DataType::Int64];
    Arc::new(create_udf(
        "at_most_one_row",
        arguments,
        DataType::Boolean,
        Volatility::Immutable,
        Arc::new(check),
    ))
}
