//! Calls a scalar function of continuous queries from DataFusion, one row at a time.

use crate::columns::{array_to_values, arrow_type, sql_type, values_to_array};
use datafusion::arrow::datatypes::DataType;
use datafusion::error::{DataFusionError, Result};
use datafusion::logical_expr::{
    ColumnarValue, ScalarFunctionArgs, ScalarUDFImpl, Signature, Volatility,
};
use sql_planner::{ScalarCall, ScalarFunction, Type, Value};

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Adapter {
    name: String,
    function: ScalarFunction,
    signature: Signature,
    max_result_bytes: usize,
}

impl Adapter {
    pub(super) fn new(name: String, function: ScalarFunction) -> Adapter {
        let signature = Signature::user_defined(Volatility::Immutable);
        Adapter {
            name,
            function,
            signature,
            max_result_bytes: MAX_RESULT_BYTES,
        }
    }

    pub(super) fn with_result_limit(&self, max_result_bytes: usize) -> Adapter {
        Adapter {
            max_result_bytes,
            ..self.clone()
        }
    }

    fn resolve(&self, arguments: &[DataType]) -> Result<ScalarCall> {
        let types: Vec<Type> = arguments.iter().map(argument_type).collect();
        // Many integer expressions are BIGINT here and INT in a continuous query. The cast checks for overflow.
        let narrowed: Vec<Type> = types
            .iter()
            .map(|ty| {
                if *ty == Type::BigInt {
                    Type::Int
                } else {
                    ty.clone()
                }
            })
            .collect();
        let call = self
            .function
            .resolve(&types)
            .or_else(|error| self.function.resolve(&narrowed).map_err(|_| error));
        call.map_err(|error| DataFusionError::Plan(error.to_string()))
    }
}

pub(super) fn argument_type(ty: &DataType) -> Type {
    if *ty == DataType::Null {
        Type::Null
    } else {
        sql_type(ty)
    }
}

impl ScalarUDFImpl for Adapter {
    fn name(&self) -> &str {
        &self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn coerce_types(&self, arguments: &[DataType]) -> Result<Vec<DataType>> {
        let call = self.resolve(arguments)?;
        let coerce = |(found, expected): (&DataType, &Type)| {
            if argument_type(found) == *expected {
                found.clone()
            } else {
                arrow_type(expected)
            }
        };
        Ok(arguments.iter().zip(&call.arguments).map(coerce).collect())
    }

    fn return_type(&self, arguments: &[DataType]) -> Result<DataType> {
        Ok(arrow_type(&self.resolve(arguments)?.result))
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let types: Vec<DataType> = args.args.iter().map(ColumnarValue::data_type).collect();
        let call = self.resolve(&types)?;

        evaluate_rows(
            &self.name,
            &args,
            &call.result,
            self.max_result_bytes,
            |values, max_bytes| call.evaluate(values, max_bytes),
        )
    }
}

/// Calls `evaluate` with the arguments of each row and the maximum size of its result in bytes.
pub(super) fn evaluate_rows(
    function: &str,
    args: &ScalarFunctionArgs,
    result_type: &Type,
    max_bytes: usize,
    evaluate: impl Fn(&[Value], usize) -> Option<(Value, usize)>,
) -> Result<ColumnarValue> {
    let mut columns = Vec::new();
    for argument in &args.args {
        // A constant becomes one value, which all rows share.
        columns.push(array_to_values(argument.to_array(1)?.as_ref())?);
    }

    let mut results = Vec::with_capacity(args.number_rows);
    let mut result_bytes = 0_usize;
    for row in 0..args.number_rows {
        let values: Vec<Value> = columns
            .iter()
            .map(|column| column[row.min(column.len() - 1)].clone())
            .collect();
        let Some((value, bytes)) = evaluate(&values, max_bytes.saturating_sub(result_bytes)) else {
            let message = format!("{function} exceeded its memory limit; use smaller values");
            return Err(DataFusionError::ResourcesExhausted(message));
        };

        result_bytes += bytes;
        results.push(value);
    }

    let array = values_to_array(&results, result_type)?;
    Ok(ColumnarValue::Array(array))
}

/// Maximum size in bytes of the results of one call, unless [`super::with_result_limit`] sets another.
pub(super) const MAX_RESULT_BYTES: usize = 4 << 20;
