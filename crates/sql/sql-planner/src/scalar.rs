//! The scalar functions and time syntax of continuous queries, for use by bounded queries.

mod lambdas;

pub use lambdas::{LambdaCall, Lambdas};

use crate::functions::{self, FUNCTIONS_BY_CATEGORY, Function};
use crate::json::{TimeFormat, write_value};
use crate::limits::value_size_bytes;
use crate::types::Type;
use crate::value::Value;

/// The one scalar function that needs the type of its argument, and therefore has no [`Function`].
const TO_JSON_STRING: &str = "TO_JSON_STRING";

/// The reason why no overload of a scalar function accepts a call.
#[derive(Debug, thiserror::Error)]
pub enum OverloadError {
    /// The function takes exactly one argument, of any type.
    #[error("{function} takes one argument")]
    NotOneArgument {
        /// The function's name.
        function: &'static str,
    },
    /// The arguments match none of the function's overloads.
    #[error("{function} does not accept ({}); usage: {usage}", list_types(.arguments))]
    UnacceptedTypes {
        /// The function's name.
        function: &'static str,
        /// The types of the call's arguments.
        arguments: Vec<Type>,
        /// The forms that the function accepts.
        usage: String,
    },
}

fn list_types(types: &[Type]) -> String {
    let names: Vec<String> = types.iter().map(Type::to_string).collect();
    names.join(", ")
}

/// A built-in scalar function.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ScalarFunction {
    name: &'static str,
}

/// An overload of a [`ScalarFunction`].
#[derive(Clone, Debug)]
pub struct ScalarCall {
    /// The types to which the caller must convert the arguments.
    pub arguments: Vec<Type>,
    /// The type of the result.
    pub result: Type,
    /// `None` for `TO_JSON_STRING`.
    function: Option<&'static Function>,
}

impl ScalarFunction {
    /// Returns all scalar functions. Table functions are not included.
    pub fn all() -> impl Iterator<Item = ScalarFunction> {
        let functions = FUNCTIONS_BY_CATEGORY
            .into_iter()
            .flatten()
            .filter(|function| !function.is_table_function);
        functions
            .map(|function| function.name)
            .chain([TO_JSON_STRING])
            .map(|name| ScalarFunction { name })
    }

    /// Looks up a function by name, ignoring case.
    #[must_use]
    pub fn find(name: &str) -> Option<ScalarFunction> {
        ScalarFunction::all().find(|function| function.name.eq_ignore_ascii_case(name))
    }

    /// Returns the name in uppercase.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.name
    }

    /// Returns whether the first argument is a time unit, which is written without quotes and passed as a string.
    #[must_use]
    pub fn takes_time_unit(self) -> bool {
        functions::find(self.name)
            .is_some_and(|function| function.overload_signatures.starts_with("UNIT"))
    }

    /// Selects the overload for the given argument types.
    ///
    /// # Errors
    ///
    /// Returns [`OverloadError`] if no overload accepts the types.
    pub fn resolve(self, arguments: &[Type]) -> Result<ScalarCall, OverloadError> {
        if self.name == TO_JSON_STRING && arguments.len() == 1 {
            return Ok(ScalarCall {
                arguments: arguments.to_vec(),
                result: Type::String,
                function: None,
            });
        }

        // Only `TO_JSON_STRING` has no `Function`.
        let function = functions::find(self.name).ok_or(OverloadError::NotOneArgument {
            function: self.name,
        })?;
        let Some(signature) = function.signature(arguments) else {
            return Err(OverloadError::UnacceptedTypes {
                function: self.name,
                arguments: arguments.to_vec(),
                usage: function.usage(),
            });
        };

        let result = functions::result_type(self.name, signature.result, arguments.len());
        Ok(ScalarCall {
            arguments: signature.arguments,
            result,
            function: Some(function),
        })
    }
}

impl ScalarCall {
    /// Evaluates the function for one row, and returns the result with its size in bytes. Returns `None` if the result
    /// would be larger than `max_bytes`. As in a continuous query, an invalid argument makes the result `NULL`.
    #[must_use]
    pub fn evaluate(&self, arguments: &[Value], max_bytes: usize) -> Option<(Value, usize)> {
        let value = match self.function {
            Some(function) if !function.accepts_null && arguments.iter().any(Value::is_null) => {
                Value::Null
            }
            Some(function) if (function.result_bytes)(arguments) > max_bytes => return None,
            Some(function) => (function.eval)(arguments, &self.result).unwrap_or_default(),
            None => {
                let mut text = String::new();
                let ty = &self.arguments[0];
                write_value(&arguments[0], ty, TimeFormat::Text, &mut text);
                Value::text(text)
            }
        };

        let bytes = value_size_bytes(&value, &self.result, max_bytes);
        (bytes <= max_bytes).then_some((value, bytes))
    }
}

/// Parses an ISO 8601 timestamp, whose trailing parts may be omitted, to milliseconds since the Unix epoch.
#[must_use]
pub fn parse_timestamp_ms(text: &str) -> Option<i64> {
    crate::time::read_timestamp(text)
}

/// Converts a duration such as `5` `MINUTES` to milliseconds. Returns `None` if it is invalid or too long.
#[must_use]
pub fn duration_ms(count: &str, unit: &str) -> Option<i64> {
    let unit_ms = crate::parser::time_unit_ms(&unit.to_uppercase())?;
    let count: u64 = count.parse().ok()?;
    i64::try_from(count.checked_mul(unit_ms)?).ok()
}
