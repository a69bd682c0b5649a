//! The definition of a scalar function.

use crate::functions::overloads::{self, Signature};
use crate::types::Type;
use crate::value::Value;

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
    pub(super) const fn new(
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

    pub(super) const fn with_size_estimator(self, result_bytes: fn(&[Value]) -> usize) -> Function {
        Function {
            result_bytes,
            ..self
        }
    }

    pub(super) const fn accepting_null(self) -> Function {
        Function {
            accepts_null: true,
            ..self
        }
    }

    pub(super) const fn into_table_function(self) -> Function {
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
