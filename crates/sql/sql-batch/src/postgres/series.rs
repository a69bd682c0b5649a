//! `generate_series`, whose bounds may be a date and a timestamp, as in `current_date - 6, now()`.

use super::datetime::UTC;
use super::error::unsupported;
use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::catalog::{TableFunction, TableFunctionArgs, TableFunctionImpl, TableProvider};
use datafusion::common::{Result, ScalarValue};
use datafusion::functions_table::generate_series::GenerateSeriesFunc;
use datafusion::logical_expr::Expr;
use std::sync::Arc;

/// Returns the function that replaces DataFusion's.
pub(super) fn function() -> Arc<TableFunction> {
    Arc::new(TableFunction::new(
        "generate_series".to_owned(),
        Arc::new(Series),
    ))
}

#[derive(Debug)]
struct Series;

impl TableFunctionImpl for Series {
    fn call_with_args(&self, args: TableFunctionArgs<'_, '_>) -> Result<Arc<dyn TableProvider>> {
        let Some(values) = args
            .exprs()
            .iter()
            .map(Expr::as_literal)
            .collect::<Option<Vec<&ScalarValue>>>()
        else {
            return unsupported(
                "generate_series with a variable argument",
                "Use constants. In a materialized view, now() is not one.",
            );
        };

        let has_timestamp = values
            .iter()
            .any(|value| matches!(value.data_type(), DataType::Timestamp(..)));
        let timestamp = DataType::Timestamp(TimeUnit::Microsecond, Some(UTC.into()));

        let mut converted = Vec::new();
        for value in values {
            let value = match value {
                ScalarValue::Date32(_) if has_timestamp => value.cast_to(&timestamp)?,
                _ => value.clone(),
            };
            converted.push(Expr::Literal(value, None));
        }

        GenerateSeriesFunc {}.call_with_args(TableFunctionArgs::new(&converted, args.session()))
    }
}
