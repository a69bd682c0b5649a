//! The state of `SUM` and `SUM_LIST`, which never wraps around.
//!
//! A total of integers has the type of its result while it fits. Otherwise it is a decimal, so that it stays exact
//! between the retraction of a table's row and the addition of its replacement. A total of decimals that exceeds 128
//! bits becomes `NULL` and stays so. Neither state has a result.

use crate::decimal::Decimal;
use crate::types::Type;
use crate::value::Value;

/// Returns the sum of no values.
pub(super) fn zero(ty: &Type) -> Value {
    match ty {
        Type::Int => Value::Int(0),
        Type::BigInt => Value::BigInt(0),
        Type::Decimal(_, scale) => Value::from_unscaled(0, *scale),
        _ => Value::Double(0.0),
    }
}

/// Adds `value` to a sum of type `ty` if `sign` is 1, and subtracts it if `sign` is -1. `value` may be another state.
pub(super) fn add(state: &mut Value, value: &Value, sign: i64, ty: &Type) {
    if matches!(ty, Type::Int | Type::BigInt) {
        if let (Some(total), Some(number)) = (exact_integer(state), exact_integer(value)) {
            // It takes 2^64 rows to exceed 128 bits.
            *state = integer_state(total + number * i128::from(sign), ty);
        }
        return;
    }

    match (&mut *state, value) {
        (Value::Double(total), Value::Double(number)) => *total += number * sign as f64,
        (Value::Decimal(total), Value::Decimal(number)) => {
            let changed: Option<Decimal> = if sign > 0 {
                total.add(number)
            } else {
                total.subtract(number)
            };

            match changed {
                Some(changed) => **total = changed,
                None => *state = Value::Null,
            }
        }
        _ => {}
    }
}

/// Returns whether `state` has no result of type `ty`.
pub(super) fn has_overflowed(state: &Value, ty: &Type) -> bool {
    match state {
        Value::Null => true,
        Value::Decimal(_) => matches!(ty, Type::Int | Type::BigInt),
        _ => false,
    }
}

fn exact_integer(value: &Value) -> Option<i128> {
    match value {
        Value::Int(number) => Some(i128::from(*number)),
        Value::BigInt(number) => Some(i128::from(*number)),
        Value::Decimal(number) => Some(number.unscaled),
        _ => None,
    }
}

fn integer_state(total: i128, ty: &Type) -> Value {
    let narrow = if *ty == Type::Int {
        i32::try_from(total).map(Value::Int)
    } else {
        i64::try_from(total).map(Value::BigInt)
    };

    narrow.unwrap_or_else(|_| Value::from_unscaled(total, 0))
}
