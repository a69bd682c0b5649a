//! Operators that continuous queries define and PostgreSQL rejects: `+` on strings, subscripts of maps, and the
//! comparison of a time in milliseconds with a time string, date or timestamp.

use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::DFSchema;
use datafusion::error::Result;
use datafusion::functions_nested::expr_fn::{array_element, map_extract};
use datafusion::logical_expr::planner::{
    ExprPlanner, PlannerResult, RawBinaryExpr, RawFieldAccessExpr,
};
use datafusion::logical_expr::{
    Expr, ExprSchemable, GetFieldAccess, Operator, binary_expr, cast, lit,
};
use datafusion::sql::sqlparser::ast::BinaryOperator;

/// The columns that hold milliseconds since the Unix epoch.
pub(crate) const TIME_COLUMNS: [&str; 4] = ["rowtime", "windowstart", "windowend", "valid until"];

/// About 30,000 years. Added before a division, so that the division also rounds down before 1970.
const SHIFT_MS: i64 = 1_000_000_000_000_000;

#[derive(Debug)]
pub(super) struct Operators;

impl ExprPlanner for Operators {
    /// Plans `+` of two strings as a concatenation, and a comparison of a time column with a time in milliseconds.
    fn plan_binary_op(
        &self,
        expr: RawBinaryExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawBinaryExpr>> {
        let left = &expr.left;
        let right = &expr.right;

        let operator = match expr.op {
            BinaryOperator::Plus if is_string(right, schema) && is_string(left, schema) => {
                let joined = binary_expr(expr.left, Operator::StringConcat, expr.right);
                return Ok(PlannerResult::Planned(joined));
            }
            BinaryOperator::Eq => Operator::Eq,
            BinaryOperator::NotEq => Operator::NotEq,
            BinaryOperator::Lt => Operator::Lt,
            BinaryOperator::LtEq => Operator::LtEq,
            BinaryOperator::Gt => Operator::Gt,
            BinaryOperator::GtEq => Operator::GtEq,
            _ => return Ok(PlannerResult::Original(expr)),
        };

        let planned = compare_time(left, operator, right, schema)
            .or_else(|| compare_time(right, operator.swap()?, left, schema));
        Ok(match planned {
            Some(planned) => PlannerResult::Planned(planned),
            None => PlannerResult::Original(expr),
        })
    }

    /// Plans `map[key]`. DataFusion's own plan does not convert the key to the type of the map's keys.
    fn plan_field_access(
        &self,
        raw: RawFieldAccessExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawFieldAccessExpr>> {
        let is_map = matches!(raw.expr.get_type(schema), Ok(DataType::Map(..)));
        let key = match &raw.field_access {
            GetFieldAccess::NamedStructField { name } if is_map => lit(name.clone()),
            GetFieldAccess::ListIndex { key } if is_map => (**key).clone(),
            _ => return Ok(PlannerResult::Original(raw)),
        };
        Ok(PlannerResult::Planned(array_element(
            map_extract(raw.expr, key),
            lit(1_i64),
        )))
    }
}

/// An expression whose type is invalid is not a string. The analyzer reports its error.
fn is_string(expr: &Expr, schema: &DFSchema) -> bool {
    matches!(
        expr.get_type(schema),
        Ok(DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View)
    )
}

/// Plans `millis operator time` if `millis` is one of [`TIME_COLUMNS`]. The time is converted instead of the column, so
/// that a constant time becomes an integer literal, which a scan can use as a bound.
fn compare_time(millis: &Expr, operator: Operator, time: &Expr, schema: &DFSchema) -> Option<Expr> {
    let Expr::Column(column) = millis else {
        return None;
    };
    if !TIME_COLUMNS.contains(&column.name.as_str())
        || millis.get_type(schema).ok()? != DataType::Int64
    {
        return None;
    }

    if let Expr::Literal(value, _) = time
        && let Some(Some(text)) = value.try_as_str()
        && text.trim().parse::<i64>().is_err()
    {
        let time_ms = sql_planner::parse_timestamp_ms(text)?;
        return Some(binary_expr(millis.clone(), operator, lit(time_ms)));
    }

    match time.get_type(schema).ok()? {
        DataType::Timestamp(..) | DataType::Date32 => {
            Some(compare_timestamp(millis, operator, time))
        }
        _ => None,
    }
}

/// Plans `millis operator time` for a date or a timestamp, which can lie between two milliseconds.
fn compare_timestamp(millis: &Expr, operator: Operator, time: &Expr) -> Expr {
    let utc = DataType::Timestamp(TimeUnit::Microsecond, Some("+00:00".into()));
    let micros = cast(cast(time.clone(), utc), DataType::Int64);

    // For an integer, `>= 1.5` and `< 1.5` compare with 2, but `> 1.5` and `<= 1.5` compare with 1.
    let rounding = match operator {
        Operator::GtEq | Operator::Lt => 999,
        Operator::Gt | Operator::LtEq => 0,
        _ => return binary_expr(millis.clone() * lit(1000_i64), operator, micros),
    };

    let bound = (micros + lit(SHIFT_MS * 1000 + rounding)) / lit(1000_i64) - lit(SHIFT_MS);
    binary_expr(millis.clone(), operator, bound)
}
