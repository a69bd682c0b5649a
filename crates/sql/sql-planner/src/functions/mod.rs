//! The function library: a table of rows, each with the types that it takes and gives.

pub(crate) mod forms;

use crate::types::Type;
use crate::value::Value;

mod collections;
mod dates;
mod json;
mod math;
mod text;
mod url;

/// A function. Its forms are written as `STRING, INT? -> STRING`; see [`forms`].
pub(crate) struct Function {
    pub(crate) name: &'static str,
    pub(crate) forms: &'static str,
    /// Its purpose, for those who ask.
    pub(crate) what: &'static str,
    /// Called with `NULL`, too. The others are `NULL` where an argument is.
    pub(crate) takes_null: bool,
    /// Gives an array, of which each item becomes a row.
    pub(crate) makes_rows: bool,
    /// Takes the arguments and the type of the result. `None` is `NULL`.
    pub(crate) run: fn(&[Value], &Type) -> Option<Value>,
    /// Estimates the size of the result before it is allocated. 0 if it is at most a small multiple of one argument.
    pub(crate) result_bytes: fn(&[Value]) -> usize,
}

impl Function {
    const fn new(
        name: &'static str,
        forms: &'static str,
        what: &'static str,
        run: fn(&[Value], &Type) -> Option<Value>,
    ) -> Function {
        Function { name, forms, what, takes_null: false, makes_rows: false, run, result_bytes: |_| 0 }
    }

    const fn growing(self, result_bytes: fn(&[Value]) -> usize) -> Function {
        Function { result_bytes, ..self }
    }

    const fn with_null(self) -> Function {
        Function { takes_null: true, ..self }
    }

    const fn rows(self) -> Function {
        Function { makes_rows: true, takes_null: true, ..self }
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

/// All functions, by what they are about.
pub(crate) const ALL: [&[Function]; 6] = [text::ALL, math::ALL, collections::ALL, dates::ALL, json::ALL, url::ALL];

/// A function by its name.
pub(crate) fn find(name: &str) -> Option<&'static Function> {
    ALL.iter().flat_map(|group| group.iter()).find(|function| function.name == name)
}

/// The type of a call where it depends on how many arguments there are.
pub(crate) fn result_type(name: &str, result: Type, arguments: usize) -> Type {
    match result {
        Type::Decimal(precision, scale) if arguments == 1 && matches!(name, "ROUND" | "TRUNC") => {
            crate::types::decimal(precision - scale, 0)
        }
        result => result,
    }
}

/// The type of a call that asks for the time.
pub(crate) fn is_now(name: &str, arguments: usize) -> Option<Type> {
    match (name, arguments) {
        ("UNIX_TIMESTAMP", 0) => Some(Type::BigInt),
        ("UNIX_DATE", 0) => Some(Type::Int),
        ("NOW" | "CURRENT_TIMESTAMP", 0) => Some(Type::Timestamp),
        _ => None,
    }
}

/// The types that a call takes and gives.
pub(crate) struct Signature {
    pub(crate) arguments: Vec<Type>,
    pub(crate) result: Type,
}

impl Function {
    /// The form that fits these arguments best.
    pub(crate) fn signature(&self, arguments: &[Type]) -> Option<Signature> {
        forms::best(self.forms, arguments)
    }

    /// How it is called, for those who called it otherwise.
    pub(crate) fn usage(&self) -> String {
        let forms = self.forms.split(';').map(|form| {
            let (takes, _) = form.split_once("->").unwrap_or((form, ""));
            format!("{}({})", self.name, takes.trim())
        });
        forms.collect::<Vec<_>>().join(" or ")
    }
}

/// The text of an argument.
fn str_at(arguments: &[Value], at: usize) -> &str {
    arguments.get(at).and_then(Value::as_str).unwrap_or_default()
}

/// Returns the length of a text or of bytes, or the number of items of an array.
fn len_at(arguments: &[Value], at: usize) -> usize {
    match arguments.get(at) {
        Some(Value::Text(text)) => text.len(),
        Some(Value::Bytes(bytes)) => bytes.len(),
        Some(Value::Array(items)) => items.len(),
        _ => 0,
    }
}

/// Returns the total length of all arguments.
fn total_len(arguments: &[Value]) -> usize {
    (0..arguments.len()).map(|at| len_at(arguments, at)).sum()
}

/// A whole number, if it is there.
fn i64_at(arguments: &[Value], at: usize) -> Option<i64> {
    arguments.get(at).and_then(Value::as_i64)
}

fn f64_at(arguments: &[Value], at: usize) -> f64 {
    arguments.get(at).and_then(Value::as_f64).unwrap_or(f64::NAN)
}
