//! The built-in SQL functions, each listed with its argument and result types.

mod arguments;
pub(crate) mod calendar;
mod definition;
pub(crate) mod overloads;

use crate::types::Type;
pub(crate) use definition::Function;

mod collections;
mod dates;
mod json;
mod math;
mod pattern_cache;
mod text;
mod url;

/// All functions, grouped by category.
pub(crate) const FUNCTIONS_BY_CATEGORY: [&[Function]; 7] = [
    text::TEXT_FUNCTIONS,
    math::MATH_FUNCTIONS,
    collections::COLLECTION_FUNCTIONS,
    dates::DATE_FUNCTIONS,
    calendar::CALENDAR_FUNCTIONS,
    json::JSON_FUNCTIONS,
    url::URL_FUNCTIONS,
];

/// Looks up a function by name.
pub(crate) fn find(name: &str) -> Option<&'static Function> {
    FUNCTIONS_BY_CATEGORY
        .iter()
        .flat_map(|group| group.iter())
        .find(|function| function.name == name)
}

/// Adjusts a call's result type based on its number of arguments. When `ROUND` or `TRUNC` is called on a decimal
/// without the number of decimal places, the result has scale 0.
pub(crate) fn result_type(name: &str, result: Type, arguments: usize) -> Type {
    match result {
        Type::Decimal(precision, scale) if arguments == 1 && matches!(name, "ROUND" | "TRUNC") => {
            crate::types::decimal(precision - scale, 0)
        }
        result => result,
    }
}

/// If the call returns the current time, as `NOW()` does, returns its result type. Returns `None` for any other call.
pub(crate) fn current_time_type(name: &str, arguments: usize) -> Option<Type> {
    match (name, arguments) {
        ("UNIX_TIMESTAMP", 0) => Some(Type::BigInt),
        ("UNIX_DATE", 0) => Some(Type::Int),
        ("NOW" | "CURRENT_TIMESTAMP", 0) => Some(Type::Timestamp),
        _ => None,
    }
}
