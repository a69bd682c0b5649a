//! Limits on the size of the types, expressions and values that a SQL statement can create.
//!
//! The limits are needed because a short statement can describe a huge type, expression or value. If each level of
//! nesting uses the inner level twice, the size doubles with every level.

use crate::error::{Result, error_at};
use crate::types::Type;
use crate::value::Value;
use std::cell::Cell;

/// Maximum nesting depth of a type, after named types are resolved.
const MAX_TYPE_DEPTH: usize = 64;
/// Maximum size of a type: its number of nodes plus the bytes of its field names.
const TYPE_SIZE_MAX: usize = 256 << 10;
/// Maximum number of operators that one expression compiles to.
pub(crate) const EXPRESSION_SIZE_MAX: usize = 200_000;
/// Maximum number of bytes that variable substitution adds to a statement.
pub(crate) const MAX_SUBSTITUTED_BYTES: usize = 1 << 20;
/// Maximum size in bytes of the values that one evaluation of an expression holds at a time.
pub(crate) const VALUE_BYTES_MAX: usize = 64 << 20;
/// Maximum combined size in bytes of the key and value of a record that a continuous query reads.
pub(crate) const RECORD_BYTES_MAX: usize = 16 << 20;
/// Maximum number of array elements, map entries and struct fields that are materialized for one record.
pub(crate) const NESTED_VALUES_MAX: usize = 4_000_000;
/// Maximum size in bytes of the results that one input record produces in a push query.
pub(crate) const PUSH_RESULTS_BYTES_MAX: usize = 128 << 20;
/// Maximum total size in bytes of the values that one evaluation creates. Bounds the running time of nested lambdas.
const MAX_TOTAL_ALLOCATED_BYTES: u64 = 4 << 30;
/// Number of bytes added to the size of each created value when it is counted toward `MAX_TOTAL_ALLOCATED_BYTES`.
const VALUE_OVERHEAD_BYTES: u64 = 256;

/// Checks the depth and size of a type. `at` is the position for the error.
pub(crate) fn check_type(at: usize, ty: &Type) -> Result<()> {
    let mut size_left = TYPE_SIZE_MAX;
    if check_nodes(ty, MAX_TYPE_DEPTH, &mut size_left).is_some() {
        return Ok(());
    }

    let limits = format!(
        "{MAX_TYPE_DEPTH} levels of nesting and {} KiB",
        TYPE_SIZE_MAX >> 10
    );
    error_at(
        at,
        format!("this type is too large; the limits are {limits}"),
    )
}

/// Subtracts the size of `ty` from `size_left`. Returns `None` if that is not enough, or if `ty` is too deep.
fn check_nodes(ty: &Type, depth_left: usize, size_left: &mut usize) -> Option<()> {
    *size_left = size_left.checked_sub(1)?;
    let depth_left = depth_left.checked_sub(1)?;

    match ty {
        Type::Array(item) => check_nodes(item, depth_left, size_left)?,
        Type::Map(key, value) => {
            check_nodes(key, depth_left, size_left)?;
            check_nodes(value, depth_left, size_left)?;
        }
        Type::Struct(fields) => {
            for (name, field) in fields.iter() {
                *size_left = size_left.checked_sub(name.len())?;
                check_nodes(field, depth_left, size_left)?;
            }
        }
        _ => {}
    }

    Some(())
}

/// The memory and work that one evaluation of an expression has used.
#[derive(Default)]
pub(crate) struct EvalBudget {
    memory: Cell<usize>,
    total_allocated_bytes: Cell<u64>,
    has_failed: Cell<bool>,
}

impl EvalBudget {
    /// Records that a part of the expression has failed, and returns the `NULL` that replaces its value.
    pub(crate) fn fail(&self) -> Value {
        self.has_failed.set(true);
        Value::Null
    }

    /// Returns whether a part of the expression has failed or the budget is exceeded.
    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed.get() || self.is_exceeded()
    }

    pub(crate) fn is_exceeded(&self) -> bool {
        self.total_allocated_bytes.get() > MAX_TOTAL_ALLOCATED_BYTES
    }

    /// Returns whether a value of size `bytes` fits in the evaluation's budget. If the value does not fit, the budget
    /// is marked as exceeded, so all later allocations fail too.
    pub(crate) fn try_allocate(&self, bytes: usize) -> bool {
        if self.memory.get().saturating_add(bytes) > VALUE_BYTES_MAX {
            self.total_allocated_bytes.set(u64::MAX);
        }
        !self.is_exceeded()
    }

    /// Calls `create` to build a value of type `ty` and counts the value's size against the budget. Returns `NULL` if
    /// the budget is exceeded, or if the statement is interrupted.
    pub(crate) fn create_value(&self, ty: &Type, create: impl FnOnce() -> Value) -> Value {
        if crate::interrupt::is_interrupted() {
            // Exhausting the budget makes the rest of the evaluation return early too.
            self.total_allocated_bytes.set(u64::MAX);
        }
        if self.is_exceeded() {
            return Value::Null;
        }

        let value = self.with_scoped_memory(create);
        let size = value_size_bytes(&value, ty, VALUE_BYTES_MAX);

        let charged_bytes = size as u64 + VALUE_OVERHEAD_BYTES;
        let total_bytes = self
            .total_allocated_bytes
            .get()
            .saturating_add(charged_bytes);
        self.total_allocated_bytes.set(total_bytes);
        if !self.try_allocate(size) {
            return Value::Null;
        }

        self.memory.set(self.memory.get() + size);
        value
    }

    /// Runs `work`, and then resets the budget's memory usage to what it was before `work` ran.
    pub(crate) fn with_scoped_memory<T>(&self, work: impl FnOnce() -> T) -> T {
        let before = self.memory.get();
        let done = work();
        self.memory.set(before);
        done
    }
}

/// Returns the size in bytes of `value`, which has type `ty`. A shared element is counted every time it appears, and
/// field names are counted once per struct value. Counting stops as soon as the total exceeds `limit`.
pub(crate) fn value_size_bytes(value: &Value, ty: &Type, limit: usize) -> usize {
    let mut counter = SizeCounter { total: 0, limit };

    match (value, ty) {
        (Value::Text(text), _) => return text.len(),
        (Value::Bytes(bytes), _) => return bytes.len(),
        (Value::Array(items), Type::Array(item_type)) => {
            for item in items.iter() {
                counter.add_element(0, item, item_type);
                if counter.is_over_limit() {
                    break;
                }
            }
        }
        (Value::Map(pairs), Type::Map(key_type, value_type)) => {
            counter.add_map(pairs, key_type, value_type)
        }
        (Value::Struct(values), Type::Struct(fields)) => counter.add_struct(values, fields),
        _ => {}
    }

    counter.total
}

/// Adds up the sizes of the elements of one array, map or struct.
struct SizeCounter {
    total: usize,
    limit: usize,
}

impl SizeCounter {
    fn is_over_limit(&self) -> bool {
        self.total > self.limit
    }

    fn add_element(&mut self, name_bytes: usize, element: &Value, ty: &Type) {
        let bytes_left = self.limit.saturating_sub(self.total);
        self.total += size_of::<Value>() + name_bytes + value_size_bytes(element, ty, bytes_left);
    }

    fn add_map(&mut self, pairs: &[(Value, Value)], key_type: &Type, value_type: &Type) {
        for (key, value) in pairs {
            self.add_element(0, key, key_type);
            if self.is_over_limit() {
                return;
            }

            self.add_element(0, value, value_type);
            if self.is_over_limit() {
                return;
            }
        }
    }

    fn add_struct(&mut self, values: &[Value], fields: &[(String, Type)]) {
        for (index, (name, ty)) in fields.iter().enumerate() {
            self.add_element(name.len(), values.get(index).unwrap_or(&Value::Null), ty);
            if self.is_over_limit() {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::compile::{Compiler, UserDefinedTypes};
    use crate::expr::Clock;
    use crate::parser::Parser;
    use crate::{Catalog, Interrupt, Value};

    /// Returns `leaf` wrapped `times` times in `pattern`, where `#` stands for the inner text.
    fn nest_in_pattern(pattern: &str, leaf: &str, times: usize) -> String {
        (0..times).fold(leaf.to_owned(), |inner, _| pattern.replace('#', &inner))
    }

    fn eval_select(expression: &str) -> Result<Value, String> {
        let types = UserDefinedTypes::new();
        let written = Parser::new(expression).and_then(|mut parser| parser.parse_expression());
        let compiled =
            written.and_then(|written| Compiler::new(&[], &types, Clock(|| 0)).compile(&written));
        compiled
            .and_then(|compiled| compiled.eval_constant(0))
            .map_err(|error| error.to_string())
    }

    #[test]
    fn type_that_is_too_deep_or_too_large_is_rejected() {
        for (pattern, accepted) in [("ARRAY<#>", 63), ("STRUCT<a #, b #>", 16)] {
            let mut catalog = Catalog::new(|| 0);
            catalog
                .execute("CREATE TYPE t0 AS INT")
                .expect("the type should be created");
            let create = |n: usize| {
                format!(
                    "CREATE TYPE t{n} AS {}",
                    pattern.replace('#', &format!("t{}", n - 1))
                )
            };
            assert_eq!(
                (1..100)
                    .take_while(|n| catalog.execute(&create(*n)).is_ok())
                    .count(),
                accepted
            );
            for (_, declaration) in catalog.types() {
                Catalog::new(|| 0)
                    .restore(&declaration)
                    .expect("a stored type should restore");
            }
        }
    }

    #[test]
    fn variable_that_expands_beyond_size_limit_is_rejected() {
        let mut catalog = Catalog::new(|| 0);
        catalog
            .execute("DEFINE v = 'x'")
            .expect("the variable should be defined");
        assert!((0..24).any(|_| catalog.execute("DEFINE v = '${v}${v}'").is_err()));
    }

    #[test]
    fn expressions_that_exceed_a_limit_are_rejected() {
        let (text, many) = ("LPAD('a', 100000, 'a')", "GENERATE_SERIES(1, 100000)");
        let wide: Vec<String> = (0..2000).map(|n| format!("f{n} INT")).collect();
        for expression in [
            nest_in_pattern("CAST((# BETWEEN 'a' AND 'b') AS STRING)", "'a'", 20),
            nest_in_pattern("LEN(CAST((# IN (1, 1.5)) AS STRING))", "1", 20),
            nest_in_pattern("TRANSFORM(#, x => STRUCT(a := x, b := x))", "ARRAY[1]", 20),
            "LPAD('a', 2000000000, 'a')".to_owned(),
            format!("REPLACE({text}, 'a', {text})"),
            format!("REGEXP_REPLACE({text}, 'a', {text})"),
            format!("REGEXP_REPLACE({text}, '.+', REPLACE({text}, 'a', '$0'))"),
            format!("ARRAY_JOIN({many}, {text})"),
            format!("COALESCE(REDUCE({many}, 'a', (s, x) => s + s), 'hidden')"),
            format!("TRANSFORM({many}, x => {many})"),
            format!(
                "CAST(TRANSFORM({many}, x => STRUCT(f0 := x)) AS ARRAY<STRUCT<{}>>)",
                wide.join(", ")
            ),
        ] {
            let error = eval_select(&expression).map(drop).expect_err(&expression);
            assert!(error.contains("too large"), "{expression}: {error}");
        }
    }

    #[test]
    fn interrupt_stops_the_evaluations_in_its_scope() {
        let expression = "REDUCE(GENERATE_SERIES(1, 10), 0, (s, x) => s + x)";
        let interrupt = Interrupt::default();
        assert_eq!(
            interrupt.scope(|| eval_select(expression)),
            Ok(Value::Int(55))
        );

        interrupt.raise();
        let in_nested_scope = || Interrupt::default().scope(|| eval_select(expression));
        assert!(interrupt.scope(in_nested_scope).is_err());
        assert_eq!(eval_select(expression), Ok(Value::Int(55)));
    }

    #[test]
    fn large_expressions_within_the_limits_are_evaluated() {
        let decimals: Vec<String> = (0..20_000).map(|n| format!("{n}.0")).collect();
        assert_eq!(
            eval_select(&format!("19999 IN ({})", decimals.join(", "))),
            Ok(Value::Boolean(true))
        );
        let many = "GENERATE_SERIES(1, 20000)";
        assert_eq!(
            eval_select(&format!("LEN(REDUCE({many}, '', (s, x) => s + 'a'))")),
            Ok(Value::Int(20_000))
        );
        assert_eq!(
            eval_select(&format!("ARRAY_LENGTH(ARRAY_UNION({many}, {many}))")),
            Ok(Value::Int(20_000))
        );
    }
}
