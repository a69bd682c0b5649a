//! Plans binary operators from the types of their operands.

use super::datetime::{self, DAY_US, INTERVAL, TIMESTAMP};
use super::error::{UNDEFINED_FUNCTION, sql_error};
use super::kernel::Typed;
use super::numbers::{self, Arithmetic};
use super::types::{Kind, TEXT, comparable, type_name, unify};
use super::{intervals, strings};
use datafusion::arrow::datatypes::DataType;
use datafusion::common::{DFSchema, DataFusionError, Result, internal_datafusion_err};
use datafusion::logical_expr::planner::{PlannerResult, RawBinaryExpr};
use datafusion::logical_expr::{Expr, Operator, binary_expr};
use datafusion::sql::sqlparser::ast::BinaryOperator;

/// Plans a binary operator, or returns it unchanged if DataFusion's rules apply.
pub(super) fn plan(raw: RawBinaryExpr, schema: &DFSchema) -> Result<PlannerResult<RawBinaryExpr>> {
    let Some(operator) = planned_operator(&raw.op) else {
        return Ok(PlannerResult::Original(raw));
    };
    let left = Typed::of(raw.left, schema)?;
    let right = Typed::of(raw.right, schema)?;

    let planned = match operator {
        Operator::Plus => arithmetic(Arithmetic::Add, left, right)?.expr,
        Operator::Minus => arithmetic(Arithmetic::Subtract, left, right)?.expr,
        Operator::Multiply => arithmetic(Arithmetic::Multiply, left, right)?.expr,
        Operator::Divide => arithmetic(Arithmetic::Divide, left, right)?.expr,
        Operator::Modulo => arithmetic(Arithmetic::Modulo, left, right)?.expr,
        Operator::StringConcat if left.kind() == Kind::Other || right.kind() == Kind::Other => {
            return Ok(PlannerResult::Original(RawBinaryExpr {
                op: raw.op,
                left: left.expr,
                right: right.expr,
            }));
        }
        Operator::StringConcat => concatenate(left, right)?,
        Operator::RegexMatch
        | Operator::RegexIMatch
        | Operator::RegexNotMatch
        | Operator::RegexNotIMatch => binary_expr(
            left.coerce(&TEXT)?.expr,
            operator,
            strings::regex(right)?.expr,
        ),
        Operator::Eq | Operator::NotEq
            if is_composite_value(&left) && is_composite_value(&right) =>
        {
            // The call only rejects structs that contain intervals.
            intervals::compares_by_length(&left.ty)?;
            binary_expr(left.expr, operator, right.expr)
        }
        _ => compare(left, operator, right)?,
    };

    Ok(PlannerResult::Planned(planned))
}

/// Returns DataFusion's operator for `op` if [`plan`] handles it.
fn planned_operator(op: &BinaryOperator) -> Option<Operator> {
    Some(match op {
        BinaryOperator::Eq => Operator::Eq,
        BinaryOperator::NotEq => Operator::NotEq,
        BinaryOperator::Lt => Operator::Lt,
        BinaryOperator::LtEq => Operator::LtEq,
        BinaryOperator::Gt => Operator::Gt,
        BinaryOperator::GtEq => Operator::GtEq,
        BinaryOperator::Plus => Operator::Plus,
        BinaryOperator::Minus => Operator::Minus,
        BinaryOperator::Multiply => Operator::Multiply,
        BinaryOperator::Divide => Operator::Divide,
        BinaryOperator::Modulo => Operator::Modulo,
        BinaryOperator::StringConcat => Operator::StringConcat,
        BinaryOperator::PGRegexMatch => Operator::RegexMatch,
        BinaryOperator::PGRegexIMatch => Operator::RegexIMatch,
        BinaryOperator::PGRegexNotMatch => Operator::RegexNotMatch,
        BinaryOperator::PGRegexNotIMatch => Operator::RegexNotIMatch,
        _ => return None,
    })
}

/// Plans `left || right` for bytes or text.
fn concatenate(left: Typed, right: Typed) -> Result<Expr> {
    let (left, right) = match (left.kind(), right.kind()) {
        (Kind::Bytes, _) | (_, Kind::Bytes) => (
            left.coerce(&DataType::Binary)?,
            right.coerce(&DataType::Binary)?,
        ),
        (Kind::Text | Kind::Unknown, _) | (_, Kind::Text | Kind::Unknown) => {
            (left.cast(&TEXT)?, right.cast(&TEXT)?)
        }
        _ => return Err(no_operator("concatenate", &left, &right)),
    };

    Ok(binary_expr(left.expr, Operator::StringConcat, right.expr))
}

/// Returns whether `value` is a struct but not a row constructor such as `(a, b)`. PostgreSQL, like Arrow, treats the
/// `NULL` fields of such values as equal.
fn is_composite_value(value: &Typed) -> bool {
    matches!(value.ty, DataType::Struct(_))
        && !matches!(&value.expr, Expr::ScalarFunction(call) if call.name() == "struct")
}

pub(super) fn compare(left: Typed, operator: Operator, right: Typed) -> Result<Expr> {
    let [left, right] = exactly(comparable(vec![left, right])?)?;
    Ok(binary_expr(left, operator, right))
}

/// Converts the result of a function that returns as many values as it was given.
pub(super) fn exactly<T, const N: usize>(values: Vec<T>) -> Result<[T; N]> {
    values
        .try_into()
        .map_err(|_| internal_datafusion_err!("wrong number of operands"))
}

/// Plans `left op right`. Numbers are computed in the wider of their two kinds.
pub(super) fn arithmetic(op: Arithmetic, left: Typed, right: Typed) -> Result<Typed> {
    let can_be_number = |kind: Kind| kind.is_number() || kind == Kind::Unknown;
    if !can_be_number(left.kind()) || !can_be_number(right.kind()) {
        return datetime_arithmetic(op, left, right);
    }

    match left.kind().max(right.kind()) {
        Kind::Integer => {
            let [left, right] = exactly(unify(vec![left, right])?)?;
            let ty = left.ty.clone();
            Ok(numbers::checked(op, left, right, ty))
        }
        Kind::Numeric => Ok(numbers::decimal_arithmetic(
            op,
            left.into_numeric()?,
            right.into_numeric()?,
        )),
        Kind::Float => {
            // In PostgreSQL, the result is a `real` only if both operands are.
            let is_real = left.ty == DataType::Float32 && right.ty == DataType::Float32;
            let left = left.cast(&DataType::Float64)?;
            let right = right.cast(&DataType::Float64)?;

            let result = numbers::float_arithmetic(op, left, right);
            if is_real {
                result.cast(&DataType::Float32)
            } else {
                Ok(result)
            }
        }
        _ => Err(no_operator(op.name(), &left, &right)),
    }
}

/// Plans `left op right` for dates, times, timestamps and intervals. Fails if PostgreSQL has no such operator.
fn datetime_arithmetic(op: Arithmetic, left: Typed, right: Typed) -> Result<Typed> {
    use Arithmetic::{Add, Divide, Multiply, Subtract};
    use Kind::{Date, Float, Integer, Interval, Numeric, Time, Timestamp, Unknown};

    Ok(match (op, left.kind(), right.kind()) {
        // These operations commute, and the arms below handle only the opposite order.
        (Add, Integer | Time, Date)
        | (Add, Interval, Date | Timestamp | Time)
        | (Add, Unknown, Timestamp | Time | Interval)
        | (Multiply, Unknown | Integer | Numeric | Float, Interval) => {
            datetime_arithmetic(op, right, left)?
        }
        (Add, Date, Integer) => {
            datetime::combine("add", [left, right], DataType::Date32, i64::checked_add)
        }
        (Subtract, Date, Integer) => datetime::combine(
            "subtract",
            [left, right],
            DataType::Date32,
            i64::checked_sub,
        ),
        (Subtract, Date, Date | Unknown) | (Subtract, Unknown, Date) => datetime::combine(
            "subtract",
            exactly(unify(vec![left, right])?)?,
            DataType::Int32,
            i64::checked_sub,
        ),
        (Add, Date, Time) => datetime::combine("add", [left, right], TIMESTAMP, |days, micros| {
            days.checked_mul(DAY_US)?.checked_add(micros)
        }),
        (Add | Subtract, Date, Interval) => datetime_arithmetic(op, left.cast(&TIMESTAMP)?, right)?,
        (Add, Timestamp | Time, Interval | Unknown) => {
            datetime::add_interval(left, right.cast(&INTERVAL)?)
        }
        (Subtract, Timestamp | Time, Interval) => {
            datetime::add_interval(left, numbers::negate(right))
        }
        (Subtract, Timestamp, Timestamp | Date | Unknown)
        | (Subtract, Date | Unknown, Timestamp)
        | (Subtract, Time, Time | Unknown) => {
            let [left, right] = exactly(unify(vec![left, right])?)?;
            datetime::difference(left, right)
        }
        (Add | Subtract, Interval, Interval | Unknown) => {
            numbers::checked(op, left, right.cast(&INTERVAL)?, INTERVAL)
        }
        (Multiply | Divide, Interval, Unknown | Integer | Numeric | Float) => {
            datetime::scale_interval(op, left, right.cast(&DataType::Float64)?)
        }
        _ => return Err(no_operator(op.name(), &left, &right)),
    })
}

fn no_operator(verb: &str, left: &Typed, right: &Typed) -> DataFusionError {
    let left = type_name(&left.ty);
    let right = type_name(&right.ty);
    sql_error(
        UNDEFINED_FUNCTION,
        format!("no operator can {verb} {left} and {right}. Add an explicit cast."),
    )
}
