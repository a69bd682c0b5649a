//! `TRANSFORM`, `FILTER` and `REDUCE`, which evaluate their lambdas as a continuous query does.
//!
//! The tokenizer replaces the lambdas of a call with their text, followed by the columns that they capture.

use super::adapter::{argument_type, evaluate_rows};
use crate::columns::arrow_type;
use crate::functions::adapter::MAX_RESULT_BYTES;
use datafusion::arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::{ScalarValue, internal_err, plan_err};
use datafusion::error::{DataFusionError, Result};
use datafusion::logical_expr::{
    ColumnarValue, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDFImpl, Signature, Volatility,
};
use sql_planner::{LambdaCall, Lambdas, Type};
use std::sync::Arc;

/// The name of each function, and the number of arguments before its lambdas.
pub(super) const LAMBDA_FUNCTIONS: [(&str, usize); 3] =
    [("transform", 1), ("filter", 1), ("reduce", 2)];

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct LambdaFunction {
    name: &'static str,
    /// The index of the argument that holds the text of the lambdas.
    text_index: usize,
    signature: Signature,
    max_result_bytes: usize,
}

impl LambdaFunction {
    pub(super) fn new(name: &'static str, text_index: usize) -> LambdaFunction {
        let signature = Signature::variadic_any(Volatility::Immutable);
        LambdaFunction {
            name,
            text_index,
            signature,
            max_result_bytes: MAX_RESULT_BYTES,
        }
    }

    pub(super) fn with_result_limit(&self, max_result_bytes: usize) -> LambdaFunction {
        LambdaFunction {
            max_result_bytes,
            ..self.clone()
        }
    }

    fn compile(&self, text: Option<&ScalarValue>, fields: &[FieldRef]) -> Result<LambdaCall> {
        let Some(text) = text.and_then(ScalarValue::try_as_str).flatten() else {
            return plan_err!(
                "{} requires a lambda, such as x => x + 1, as argument {}",
                self.name,
                self.text_index + 1
            );
        };

        let mut types: Vec<Type> = fields
            .iter()
            .map(|field| argument_type(field.data_type()))
            .collect();
        types.remove(self.text_index);

        let call = Lambdas::parse(text).and_then(|lambdas| lambdas.compile(self.name, &types));
        call.map_err(|error| DataFusionError::Plan(error.message))
    }
}

impl ScalarUDFImpl for LambdaFunction {
    fn name(&self) -> &str {
        self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        internal_err!("the type of {} depends on its lambda", self.name)
    }

    fn return_field_from_args(&self, args: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        let call = self.compile(
            args.scalar_arguments
                .get(self.text_index)
                .copied()
                .flatten(),
            args.arg_fields,
        )?;
        Ok(Arc::new(Field::new(
            self.name,
            arrow_type(call.result_type()),
            true,
        )))
    }

    fn invoke_with_args(&self, mut args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let text = match args.args.remove(self.text_index) {
            ColumnarValue::Scalar(text) => text,
            ColumnarValue::Array(texts) => ScalarValue::try_from_array(texts.as_ref(), 0)?,
        };
        let call = self.compile(Some(&text), &args.arg_fields)?;
        evaluate_rows(
            self.name,
            &args,
            call.result_type(),
            self.max_result_bytes,
            |values, max_bytes| call.evaluate(values, max_bytes),
        )
    }
}
