//! Reads the arguments of a call to a scalar function.

use crate::value::Value;

/// Returns a string argument, or an empty string if it is missing.
pub(super) fn str_arg(arguments: &[Value], at: usize) -> &str {
    arguments
        .get(at)
        .and_then(Value::as_str)
        .unwrap_or_default()
}

/// Returns the length of a string, bytes or array argument.
pub(super) fn arg_len(arguments: &[Value], at: usize) -> usize {
    match arguments.get(at) {
        Some(Value::Text(text)) => text.len(),
        Some(Value::Bytes(bytes)) => bytes.len(),
        Some(Value::Array(items)) => items.len(),
        _ => 0,
    }
}

/// Returns the total length of all arguments.
pub(super) fn total_len(arguments: &[Value]) -> usize {
    (0..arguments.len()).map(|at| arg_len(arguments, at)).sum()
}

/// Returns an integer argument, if present.
pub(super) fn i64_arg(arguments: &[Value], at: usize) -> Option<i64> {
    arguments.get(at).and_then(Value::as_i64)
}

pub(super) fn f64_arg(arguments: &[Value], at: usize) -> f64 {
    arguments
        .get(at)
        .and_then(Value::as_f64)
        .unwrap_or(f64::NAN)
}
