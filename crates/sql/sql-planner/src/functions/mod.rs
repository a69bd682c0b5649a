//! The built-in SQL functions, each listed with its argument and result types.

pub(crate) mod calendar;
pub(crate) mod overloads;

use crate::types::Type;
use crate::value::Value;

mod collections;
mod dates;
mod json;
mod math;
mod pattern_cache;
mod text;
mod url;

/// A built-in function. Overloads are written as `STRING, INT? -> STRING`; see [`overloads`].
pub(crate) struct Function {
    pub(crate) name: &'static str,
    pub(crate) overload_signatures: &'static str,
    /// Description shown by `SHOW FUNCTIONS` and `DESCRIBE FUNCTION`.
    pub(crate) description: &'static str,
    /// Whether the function is called with `NULL` arguments. If false, any `NULL` argument makes the result `NULL`.
    pub(crate) accepts_null: bool,
    /// Whether this is a table function: it returns an array, and each element becomes a row.
    pub(crate) is_table_function: bool,
    /// The implementation. Takes the arguments and the result type, and returns `None` for `NULL`.
    pub(crate) eval: fn(&[Value], &Type) -> Option<Value>,
    /// Estimates the size of the result in bytes before the result is allocated. Returns 0 if the function's result
    /// cannot be much larger than one of its arguments.
    pub(crate) result_bytes: fn(&[Value]) -> usize,
}

impl Function {
    const fn new(
        name: &'static str,
        overload_signatures: &'static str,
        description: &'static str,
        eval: fn(&[Value], &Type) -> Option<Value>,
    ) -> Function {
        Function {
            name,
            overload_signatures,
            description,
            accepts_null: false,
            is_table_function: false,
            eval,
            result_bytes: |_| 0,
        }
    }

    /// Returns whether a `NULL` result for these arguments means that the function failed. This is the case for
    /// conversions and date arithmetic. For other functions, `NULL` is an ordinary result, such as "no match".
    pub(crate) fn is_null_a_failure(&self, arguments: &[Value]) -> bool {
        const PREFIXES: [&str; 8] = [
            "CONVERT_", "DATE", "ENCODE", "FORMAT_", "FROM_", "PARSE_", "STRINGTO", "TIME",
        ];
        let is_conversion = PREFIXES.iter().any(|prefix| self.name.starts_with(prefix))
            || self.name.ends_with("_BYTES")
            || self.name == "URL_DECODE_PARAM";
        is_conversion && !arguments.iter().any(Value::is_null)
    }

    const fn with_size_estimator(self, result_bytes: fn(&[Value]) -> usize) -> Function {
        Function {
            result_bytes,
            ..self
        }
    }

    const fn accepting_null(self) -> Function {
        Function {
            accepts_null: true,
            ..self
        }
    }

    const fn into_table_function(self) -> Function {
        Function {
            is_table_function: true,
            accepts_null: true,
            ..self
        }
    }
}

impl PartialEq for Function {
    fn eq(&self, other: &Function) -> bool {
        self.name == other.name
    }
}

impl std::fmt::Debug for Function {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name)
    }
}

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

/// The argument and result types of a call.
pub(crate) struct Signature {
    pub(crate) arguments: Vec<Type>,
    pub(crate) result: Type,
}

impl Function {
    /// Returns the overload that best matches the argument types.
    pub(crate) fn signature(&self, arguments: &[Type]) -> Option<Signature> {
        overloads::best_overload(self.overload_signatures, arguments)
    }

    /// Returns the function's call syntax, for help and error messages.
    pub(crate) fn usage(&self) -> String {
        let forms = self.overload_signatures.split(';').map(|form| {
            let (takes, _) = form.split_once("->").unwrap_or((form, ""));
            format!("{}({})", self.name, takes.trim())
        });
        forms.collect::<Vec<_>>().join(" or ")
    }
}

/// Returns a string argument, or an empty string if it is missing.
fn str_arg(arguments: &[Value], at: usize) -> &str {
    arguments
        .get(at)
        .and_then(Value::as_str)
        .unwrap_or_default()
}

/// Returns the length of a string, bytes or array argument.
fn arg_len(arguments: &[Value], at: usize) -> usize {
    match arguments.get(at) {
        Some(Value::Text(text)) => text.len(),
        Some(Value::Bytes(bytes)) => bytes.len(),
        Some(Value::Array(items)) => items.len(),
        _ => 0,
    }
}

/// Returns the total length of all arguments.
fn total_len(arguments: &[Value]) -> usize {
    (0..arguments.len()).map(|at| arg_len(arguments, at)).sum()
}

/// Returns an integer argument, if present.
fn i64_arg(arguments: &[Value], at: usize) -> Option<i64> {
    arguments.get(at).and_then(Value::as_i64)
}

fn f64_arg(arguments: &[Value], at: usize) -> f64 {
    arguments
        .get(at)
        .and_then(Value::as_f64)
        .unwrap_or(f64::NAN)
}
