//! Compiled expressions, in which columns are indexes and all types are known.

mod display;
pub(crate) mod lambda;

use crate::cast::cast;
use crate::decimal::Decimal;
use crate::error::{Result, error_at};
use crate::functions::Function;
use crate::limits::{EvalBudget, VALUE_BYTES_MAX, value_size_bytes};
use crate::types::Type;
use crate::value::Value;
use smallvec::SmallVec;
use std::borrow::Cow;
use std::cmp::Ordering;

/// The values in scope for an expression: a row's columns, and the parameters of enclosing lambdas.
#[derive(Clone, Copy)]
pub(crate) struct EvalScope<'a> {
    pub(crate) row: &'a [Value],
    pub(crate) lambda_arguments: &'a [Value],
    pub(crate) budget: &'a EvalBudget,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ComparisonOp {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ArithmeticOp {
    Add,
    Subtract,
    Multiply,
    Divide,
    Remainder,
}

/// A higher-order function over an array or a map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HigherOrderFn {
    Transform,
    Filter,
    Reduce,
}

/// A clock that returns milliseconds since the Unix epoch.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock(pub(crate) fn() -> i64);

impl PartialEq for Clock {
    fn eq(&self, _: &Clock) -> bool {
        true
    }
}

/// An expression and its type.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Expr {
    pub(crate) kind: ExprKind,
    pub(crate) ty: Type,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum ExprKind {
    Literal(Value),
    Column(usize),
    Local(usize),
    Compare(ComparisonOp, Box<Expr>, Box<Expr>),
    /// `IS DISTINCT FROM`: true if the values differ, treating `NULL` as a value.
    IsDistinctFrom(Box<Expr>, Box<Expr>),
    And(Box<Expr>, Box<Expr>),
    Or(Box<Expr>, Box<Expr>),
    Not(Box<Expr>),
    IsNull(Box<Expr>),
    Arithmetic(ArithmeticOp, Box<Expr>, Box<Expr>),
    Negate(Box<Expr>),
    Concat(Box<Expr>, Box<Expr>),
    In(Box<Expr>, Vec<Expr>),
    Like(Box<Expr>, Box<Expr>, Option<char>),
    Case(Vec<(Expr, Expr)>, Option<Box<Expr>>),
    Cast(Box<Expr>),
    Item(Box<Expr>, Box<Expr>),
    Entry(Box<Expr>, Box<Expr>),
    Field(Box<Expr>, usize),
    Array(Vec<Expr>),
    Map(Vec<(Expr, Expr)>),
    Struct(Vec<Expr>),
    Call(&'static Function, Vec<Expr>),
    /// The current wall-clock time from this clock.
    Now(Clock),
    /// A value serialized as JSON.
    Json(Box<Expr>),
    /// A call to a higher-order function. Holds the function, its value arguments (the collection and, for `REDUCE`,
    /// the initial value), and the bodies of its lambdas.
    HigherOrder(HigherOrderFn, Vec<Expr>, Vec<Expr>),
}

/// Calls `$look` on each child expression of `$kind`. The children are borrowed mutably if `$kind` is a mutable
/// reference.
macro_rules! visit_parts {
    ($kind:expr, $look:ident) => {
        match $kind {
            ExprKind::Literal(_) | ExprKind::Column(_) | ExprKind::Local(_) | ExprKind::Now(_) => {}
            ExprKind::Compare(_, a, b)
            | ExprKind::IsDistinctFrom(a, b)
            | ExprKind::And(a, b)
            | ExprKind::Or(a, b)
            | ExprKind::Arithmetic(_, a, b)
            | ExprKind::Concat(a, b)
            | ExprKind::Item(a, b)
            | ExprKind::Entry(a, b)
            | ExprKind::Like(a, b, _) => {
                $look(a);
                $look(b);
            }
            ExprKind::Not(a)
            | ExprKind::IsNull(a)
            | ExprKind::Negate(a)
            | ExprKind::Cast(a)
            | ExprKind::Field(a, _)
            | ExprKind::Json(a) => $look(a),
            ExprKind::In(value, list) => {
                $look(value);
                for item in list {
                    $look(item);
                }
            }
            ExprKind::Case(whens, otherwise) => {
                for (when, then) in whens {
                    $look(when);
                    $look(then);
                }
                if let Some(otherwise) = otherwise {
                    $look(otherwise);
                }
            }
            ExprKind::Array(items) | ExprKind::Struct(items) | ExprKind::Call(_, items) => {
                for item in items {
                    $look(item);
                }
            }
            ExprKind::Map(pairs) => {
                for (key, value) in pairs {
                    $look(key);
                    $look(value);
                }
            }
            ExprKind::HigherOrder(_, values, lambdas) => {
                for value in values {
                    $look(value);
                }
                for lambda in lambdas {
                    $look(lambda);
                }
            }
        }
    };
}

impl Expr {
    pub(crate) fn column(at: usize, ty: Type) -> Expr {
        Expr {
            kind: ExprKind::Column(at),
            ty,
        }
    }

    pub(crate) fn literal(value: Value, ty: Type) -> Expr {
        Expr {
            kind: ExprKind::Literal(value),
            ty,
        }
    }

    /// Returns the column index if the expression is a plain column reference.
    pub(crate) fn as_column(&self) -> Option<usize> {
        match self.kind {
            ExprKind::Column(at) => Some(at),
            _ => None,
        }
    }

    /// Returns the value for a row, or `NULL` if it cannot be computed or exceeds the [`EvalBudget`].
    #[inline]
    pub(crate) fn eval_or_null(&self, row: &[Value]) -> Value {
        match self.kind {
            ExprKind::Column(at) => row[at].clone(),
            _ => self.eval_within_budget(row).unwrap_or_default(),
        }
    }

    /// Returns the value for a row, or `NULL` if it cannot be computed or could not be read back from a record.
    pub(crate) fn eval_storable(&self, row: &[Value]) -> Value {
        self.storable_or_null(self.eval_or_null(row))
    }

    /// Returns this expression's `value` if it is in the range of its type. Otherwise counts a failed expression.
    pub(crate) fn storable_or_null(&self, value: Value) -> Value {
        if value.is_in_range_of(&self.ty) {
            return value;
        }

        crate::skipped::report_failed_expression();
        Value::Null
    }

    /// Evaluates an expression that does not refer to any column. `at` is the position in the statement to report if
    /// evaluation fails.
    pub(crate) fn eval_constant(&self, at: usize) -> Result<Value> {
        let too_large = || {
            error_at(
                at,
                format!(
                    "this value is too large; the limit is {} MiB",
                    VALUE_BYTES_MAX >> 20
                ),
            )
        };
        self.eval_within_budget(&[]).map_or_else(too_large, Ok)
    }

    /// Returns the value for a row, or `None` if it exceeds the [`EvalBudget`].
    pub(crate) fn eval_within_budget(&self, row: &[Value]) -> Option<Value> {
        let budget = EvalBudget::default();
        let value = self
            .eval(EvalScope {
                row,
                lambda_arguments: &[],
                budget: &budget,
            })
            .into_owned();
        if budget.has_failed() {
            crate::skipped::report_failed_expression();
        }
        (!budget.is_exceeded()).then_some(value)
    }

    /// Returns whether the expression is true for a row.
    pub(crate) fn is_true(&self, row: &[Value]) -> bool {
        self.eval_or_null(row).is_true()
    }

    /// Returns the number of operators.
    pub(crate) fn operator_count(&self) -> usize {
        let mut size = 1;
        self.for_each_child(&mut |part| size += part.operator_count());
        size
    }

    /// Calls `visit` with each column that is used.
    pub(crate) fn for_each_column(&self, visit: &mut dyn FnMut(usize)) {
        if let ExprKind::Column(at) = self.kind {
            visit(at);
        }
        self.for_each_child(&mut |part| part.for_each_column(visit));
    }

    fn for_each_child(&self, visit: &mut dyn FnMut(&Expr)) {
        visit_parts!(&self.kind, visit);
    }

    /// Returns the expression with its column indexes shifted by `by`.
    pub(crate) fn with_shifted_columns(mut self, by: usize) -> Expr {
        fn shift_columns(one: &mut Expr, by: usize) {
            if let ExprKind::Column(at) = &mut one.kind {
                *at += by;
            }
            one.for_each_child_mut(&mut |part| shift_columns(part, by));
        }
        shift_columns(&mut self, by);
        self
    }

    /// Subtracts `count` from each column index. The expression must not use the first `count` columns.
    pub(crate) fn remove_leading_columns(&mut self, count: usize) {
        if let ExprKind::Column(at) = &mut self.kind {
            *at -= count;
        }
        self.for_each_child_mut(&mut |part| part.remove_leading_columns(count));
    }

    fn for_each_child_mut(&mut self, visit: &mut dyn FnMut(&mut Expr)) {
        visit_parts!(&mut self.kind, visit);
    }

    pub(crate) fn eval<'a>(&'a self, scope: EvalScope<'a>) -> Cow<'a, Value> {
        Cow::Owned(match &self.kind {
            ExprKind::Literal(value) => return Cow::Borrowed(value),
            ExprKind::Column(at) => return Cow::Borrowed(&scope.row[*at]),
            ExprKind::Local(at) => return Cow::Borrowed(&scope.lambda_arguments[*at]),
            ExprKind::Compare(comparison, a, b) => {
                Value::Boolean(compare(*comparison, &a.eval(scope), &b.eval(scope)))
            }
            ExprKind::IsDistinctFrom(a, b) => Value::Boolean(a.eval(scope) != b.eval(scope)),
            ExprKind::And(a, b) => return eval_and_or(a, b, scope, false),
            ExprKind::Or(a, b) => return eval_and_or(a, b, scope, true),
            ExprKind::Not(a) => match *a.eval(scope) {
                Value::Boolean(value) => Value::Boolean(!value),
                _ => Value::Null,
            },
            ExprKind::IsNull(a) => Value::Boolean(a.eval(scope).is_null()),
            ExprKind::Arithmetic(operator, a, b) => {
                eval_arithmetic(*operator, &a.eval(scope), &b.eval(scope), &self.ty)
                    .unwrap_or_else(|| scope.budget.fail())
            }
            ExprKind::Negate(a) => match &*a.eval(scope) {
                Value::Int(number) => Value::Int(number.wrapping_neg()),
                Value::BigInt(number) => Value::BigInt(number.wrapping_neg()),
                Value::Double(number) => Value::Double(-number),
                Value::Decimal(number) => Value::decimal(Decimal {
                    unscaled: -number.unscaled,
                    scale: number.scale,
                }),
                _ => Value::Null,
            },
            ExprKind::In(value, list) => {
                let value = value.eval(scope);
                Value::Boolean(
                    list.iter()
                        .any(|item| compare(ComparisonOp::Equal, &value, &item.eval(scope))),
                )
            }
            ExprKind::Like(value, pattern, escape) => {
                match (&*value.eval(scope), &*pattern.eval(scope)) {
                    (Value::Text(text), Value::Text(pattern)) => {
                        Value::Boolean(matches_like(text, pattern, *escape))
                    }
                    _ => Value::Boolean(false),
                }
            }
            ExprKind::Case(whens, otherwise) => {
                let found = whens
                    .iter()
                    .find(|(when, _)| when.eval(scope).is_true())
                    .map(|(_, then)| then);
                return found
                    .or(otherwise.as_deref())
                    .map_or(Cow::Owned(Value::Null), |result| result.eval(scope));
            }
            ExprKind::Field(a, at) => match a.eval(scope) {
                Cow::Borrowed(Value::Struct(fields)) => {
                    return fields
                        .get(*at)
                        .map_or(Cow::Owned(Value::Null), Cow::Borrowed);
                }
                Cow::Owned(Value::Struct(fields)) => fields.get(*at).cloned().unwrap_or_default(),
                _ => Value::Null,
            },
            _ => scope
                .budget
                .create_value(&self.ty, || self.eval_owned(scope)),
        })
    }

    /// Evaluates the expression kinds that always create a new value.
    fn eval_owned(&self, scope: EvalScope<'_>) -> Value {
        match &self.kind {
            ExprKind::Concat(a, b) => concat(&a.eval(scope), &b.eval(scope)),
            ExprKind::Cast(a) => match a.eval(scope) {
                // Check the result's size against the evaluation budget before casting. The result can be much larger
                // than the input, because a cast can add fields to every struct in an array.
                value
                    if scope.budget.try_allocate(value_size_bytes(
                        &value,
                        &self.ty,
                        VALUE_BYTES_MAX,
                    )) =>
                {
                    cast(&value, &a.ty, &self.ty).unwrap_or_else(|| scope.budget.fail())
                }
                _ => Value::Null,
            },
            ExprKind::Item(array, index) => match (&*array.eval(scope), index.eval(scope).as_i64())
            {
                (Value::Array(items), Some(index)) => {
                    let at = if index < 0 {
                        items.len() as i64 + index
                    } else {
                        index - 1
                    };
                    usize::try_from(at)
                        .ok()
                        .and_then(|at| items.get(at))
                        .cloned()
                        .unwrap_or_default()
                }
                _ => Value::Null,
            },
            ExprKind::Entry(map, key) => match (&*map.eval(scope), &*key.eval(scope)) {
                (Value::Map(pairs), key) => {
                    let found = pairs.binary_search_by(|(known, _)| known.cmp(key));
                    found.map_or(Value::Null, |at| pairs[at].1.clone())
                }
                _ => Value::Null,
            },
            ExprKind::Array(items) => Value::Array(eval_all(items, scope).into()),
            ExprKind::Struct(items) => Value::Struct(eval_all(items, scope).into()),
            ExprKind::Map(pairs) => Value::map(pairs.iter().map(|(key, value)| {
                (key.eval(scope).into_owned(), value.eval(scope).into_owned())
            })),
            ExprKind::Call(function, arguments) => {
                let arguments: SmallVec<[Value; 4]> = arguments
                    .iter()
                    .map(|one| one.eval(scope).into_owned())
                    .collect();
                let has_null = !function.accepts_null && arguments.iter().any(Value::is_null);
                if has_null
                    || !scope
                        .budget
                        .try_allocate((function.result_bytes)(&arguments))
                {
                    return Value::Null;
                }
                match (function.eval)(&arguments, &self.ty) {
                    None if function.is_null_a_failure(&arguments) => scope.budget.fail(),
                    result => result.unwrap_or_default(),
                }
            }
            ExprKind::Now(Clock(now)) => match self.ty {
                Type::Int => Value::Int(now().div_euclid(86_400_000) as i32),
                Type::Timestamp => Value::Timestamp(now()),
                _ => Value::BigInt(now()),
            },
            ExprKind::Json(a) => {
                let mut text = String::new();
                crate::json::write_value(
                    &a.eval(scope),
                    &a.ty,
                    crate::json::TimeFormat::Text,
                    &mut text,
                );
                text.into()
            }
            ExprKind::HigherOrder(walk, values, lambdas) => crate::expr::lambda::eval_higher_order(
                *walk,
                &eval_all(values, scope),
                lambdas,
                scope,
            ),
            _ => {
                unreachable!("all other expression kinds should have been evaluated by the caller")
            }
        }
    }
}

/// Evaluates the columns of a result row and appends them to `values`. Fails as soon as the row is too large.
pub(crate) fn eval_result_row(
    columns: &[Expr],
    row: &[Value],
    values: &mut Vec<Value>,
) -> std::result::Result<(), streams_dsl::TaskError> {
    let mut size = 0;
    values.reserve(columns.len());
    for column in columns {
        let value = column.eval_or_null(row);
        size += value_size_bytes(&value, &column.ty, VALUE_BYTES_MAX);
        if size > VALUE_BYTES_MAX {
            let limit = VALUE_BYTES_MAX >> 20;
            let reason =
                format!("a result row is larger than {limit} MiB; select fewer or smaller columns");
            return Err(streams_dsl::TaskError::Result(reason));
        }
        values.push(value);
    }
    Ok(())
}

fn eval_all(parts: &[Expr], scope: EvalScope<'_>) -> Vec<Value> {
    parts
        .iter()
        .map(|part| part.eval(scope).into_owned())
        .collect()
}

/// Evaluates `a AND b` or `a OR b` with short-circuiting. `decisive` is the operand value that determines the result by
/// itself: false for `AND` and true for `OR`.
fn eval_and_or<'a>(
    a: &'a Expr,
    b: &'a Expr,
    scope: EvalScope<'a>,
    decisive: bool,
) -> Cow<'a, Value> {
    let is_decided = |value: &Value| matches!(value, Value::Boolean(value) if *value == decisive);
    let first = a.eval(scope);
    if is_decided(&first) {
        return first;
    }
    let second = b.eval(scope);
    if is_decided(&second) || !first.is_null() {
        second
    } else {
        first
    }
}

/// Compares two values of the same type. Every comparison with `NULL` is false.
pub(crate) fn compare(comparison: ComparisonOp, a: &Value, b: &Value) -> bool {
    if a.is_null() || b.is_null() {
        return false;
    }
    if let (Value::Double(a), Value::Double(b)) = (a, b)
        && (a.is_nan() || b.is_nan())
    {
        return comparison == ComparisonOp::NotEqual;
    }
    let order = a.cmp(b);
    match comparison {
        ComparisonOp::Equal => order == Ordering::Equal,
        ComparisonOp::NotEqual => order != Ordering::Equal,
        ComparisonOp::Less => order == Ordering::Less,
        ComparisonOp::LessOrEqual => order != Ordering::Greater,
        ComparisonOp::Greater => order == Ordering::Greater,
        ComparisonOp::GreaterOrEqual => order != Ordering::Less,
    }
}

/// Evaluates an arithmetic operator. Returns `None` on division by zero, or if the result does not fit its type.
fn eval_arithmetic(operator: ArithmeticOp, a: &Value, b: &Value, ty: &Type) -> Option<Value> {
    Some(match (a, b) {
        (Value::Int(a), Value::Int(b)) => Value::Int(match operator {
            ArithmeticOp::Add => a.wrapping_add(*b),
            ArithmeticOp::Subtract => a.wrapping_sub(*b),
            ArithmeticOp::Multiply => a.wrapping_mul(*b),
            ArithmeticOp::Divide if *b != 0 => a.wrapping_div(*b),
            ArithmeticOp::Remainder if *b != 0 => a.wrapping_rem(*b),
            _ => return None,
        }),
        (Value::BigInt(a), Value::BigInt(b)) => Value::BigInt(match operator {
            ArithmeticOp::Add => a.wrapping_add(*b),
            ArithmeticOp::Subtract => a.wrapping_sub(*b),
            ArithmeticOp::Multiply => a.wrapping_mul(*b),
            ArithmeticOp::Divide if *b != 0 => a.wrapping_div(*b),
            ArithmeticOp::Remainder if *b != 0 => a.wrapping_rem(*b),
            _ => return None,
        }),
        (Value::Double(a), Value::Double(b)) => Value::Double(match operator {
            ArithmeticOp::Add => a + b,
            ArithmeticOp::Subtract => a - b,
            ArithmeticOp::Multiply => a * b,
            ArithmeticOp::Divide => a / b,
            ArithmeticOp::Remainder => a % b,
        }),
        (Value::Null, _) | (_, Value::Null) => Value::Null,
        _ => {
            let Type::Decimal(precision, scale) = *ty else {
                return None;
            };
            let (a, b) = (crate::cast::to_decimal(a)?, crate::cast::to_decimal(b)?);
            let number = match operator {
                ArithmeticOp::Add => a.add(&b),
                ArithmeticOp::Subtract => a.subtract(&b),
                ArithmeticOp::Multiply => a.multiply(&b),
                ArithmeticOp::Divide => a.divide(&b, scale),
                ArithmeticOp::Remainder => a.remainder(&b),
            };
            Value::decimal(number?.round_to_type(precision, scale)?)
        }
    })
}

fn concat(a: &Value, b: &Value) -> Value {
    match (a, b) {
        (Value::Text(a), Value::Text(b)) => Value::from([&**a, &**b].concat()),
        (Value::Bytes(a), Value::Bytes(b)) => Value::Bytes([&**a, &**b].concat().into()),
        _ => Value::Null,
    }
}

/// `LIKE` checks for an interrupt only while this many bytes of its text remain.
const MIN_INTERRUPTIBLE_LIKE_BYTES: usize = 1024;

/// Evaluates `LIKE`, where `%` matches any string and `_` any character.
pub(crate) fn matches_like(text: &str, pattern: &str, escape: Option<char>) -> bool {
    let mut pattern = pattern.chars();
    let (mut text, mut retry) = (text.chars(), None);
    loop {
        let before = pattern.clone();
        let matches = match pattern.next() {
            Some('%') if escape != Some('%') => {
                retry = Some((pattern.clone(), text.clone()));
                continue;
            }
            Some('_') if escape != Some('_') => text.next().is_some(),
            Some(ch) => {
                let expected = if escape == Some(ch) {
                    pattern.next().unwrap_or(ch)
                } else {
                    ch
                };
                text.next() == Some(expected)
            }
            None => text.as_str().is_empty(),
        };
        if matches && before.as_str().is_empty() {
            return true;
        }
        if !matches {
            // Backtrack: the last `%` consumes one more character.
            let Some((after, from)) = &mut retry else {
                return false;
            };
            if from.next().is_none() {
                return false;
            }
            // The time is the product of the two lengths, so a long match must be interruptible.
            if from.as_str().len() >= MIN_INTERRUPTIBLE_LIKE_BYTES
                && crate::interrupt::is_interrupted()
            {
                return false;
            }
            (pattern, text) = (after.clone(), from.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::matches_like;

    #[test]
    fn like_pattern_matches_wildcards_and_honors_escape_character() {
        let tests = [
            ("abc", "a%", true),
            ("abc", "%b%", true),
            ("abc", "_b_", true),
            ("abc", "%b", false),
            ("", "%", true),
        ];
        for (text, pattern, expected) in tests {
            assert_eq!(
                matches_like(text, pattern, None),
                expected,
                "{text} LIKE {pattern}"
            );
        }
        assert!(matches_like("50%", "50!%", Some('!')) && !matches_like("500", "50!%", Some('!')));
        assert!(matches_like("aXbXb", "a%Xb", None));
    }
}
