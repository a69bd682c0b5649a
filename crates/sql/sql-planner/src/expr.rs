//! Compiled expressions, in which columns are indexes and all types are known.

mod display;
pub(crate) mod lambda;

use crate::cast::cast;
use crate::decimal::Decimal;
use crate::error::{Result, error_at};
use crate::functions::Function;
use crate::limits::{EvalBudget, VALUE_BYTES_MAX, value_size_bytes};
use crate::time::MS_PER_DAY;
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
        let Some(value) = self.eval_within_budget(&[]) else {
            let limit_mib = VALUE_BYTES_MAX >> 20;
            return error_at(
                at,
                format!("this value is too large; the limit is {limit_mib} MiB"),
            );
        };

        Ok(value)
    }

    /// Returns the value for a row, or `None` if it exceeds the [`EvalBudget`].
    pub(crate) fn eval_within_budget(&self, row: &[Value]) -> Option<Value> {
        let budget = EvalBudget::default();
        let scope = EvalScope {
            row,
            lambda_arguments: &[],
            budget: &budget,
        };
        let value = self.eval(scope).into_owned();

        if budget.has_failed() {
            crate::skipped::report_failed_expression();
        }
        if budget.is_exceeded() {
            None
        } else {
            Some(value)
        }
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
        self.shift_columns(by);
        self
    }

    fn shift_columns(&mut self, by: usize) {
        if let ExprKind::Column(at) = &mut self.kind {
            *at += by;
        }
        self.for_each_child_mut(&mut |part| part.shift_columns(by));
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

    /// Evaluates the expression. The result borrows from the row or the expression where it can.
    pub(crate) fn eval<'a>(&'a self, scope: EvalScope<'a>) -> Cow<'a, Value> {
        let value = match &self.kind {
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
            ExprKind::Negate(a) => negate(&a.eval(scope)).unwrap_or_else(|| scope.budget.fail()),
            ExprKind::In(value, list) => {
                let value = value.eval(scope);
                let is_listed = list
                    .iter()
                    .any(|item| compare(ComparisonOp::Equal, &value, &item.eval(scope)));
                Value::Boolean(is_listed)
            }
            ExprKind::Like(value, pattern, escape) => {
                match (&*value.eval(scope), &*pattern.eval(scope)) {
                    (Value::Text(text), Value::Text(pattern)) => {
                        Value::Boolean(matches_like(text, pattern, *escape))
                    }
                    // As in ksqlDB, a comparison with NULL is false rather than NULL.
                    _ => Value::Boolean(false),
                }
            }
            ExprKind::Case(whens, otherwise) => {
                return eval_case(whens, otherwise.as_deref(), scope);
            }
            ExprKind::Field(parent, index) => return struct_field(parent.eval(scope), *index),
            _ => scope
                .budget
                .create_value(&self.ty, || self.eval_owned(scope)),
        };

        Cow::Owned(value)
    }

    /// Evaluates the expression kinds that always create a new value.
    fn eval_owned(&self, scope: EvalScope<'_>) -> Value {
        match &self.kind {
            ExprKind::Concat(a, b) => concat(&a.eval(scope), &b.eval(scope)),
            ExprKind::Cast(operand) => eval_cast(operand, &self.ty, scope),
            ExprKind::Item(array, index) => array_item(&array.eval(scope), &index.eval(scope)),
            ExprKind::Entry(map, key) => map_value(&map.eval(scope), &key.eval(scope)),
            ExprKind::Array(items) => Value::Array(eval_all(items, scope).into()),
            ExprKind::Struct(items) => Value::Struct(eval_all(items, scope).into()),
            ExprKind::Map(pairs) => Value::map(pairs.iter().map(|(key, value)| {
                (key.eval(scope).into_owned(), value.eval(scope).into_owned())
            })),
            ExprKind::Call(function, arguments) => eval_call(function, arguments, &self.ty, scope),
            ExprKind::Now(Clock(now)) => match self.ty {
                Type::Int => Value::Int(now().div_euclid(MS_PER_DAY) as i32),
                Type::Timestamp => Value::Timestamp(now()),
                _ => Value::BigInt(now()),
            },
            ExprKind::Json(operand) => to_json(&operand.eval(scope), &operand.ty),
            ExprKind::HigherOrder(function, values, lambdas) => {
                lambda::eval_higher_order(*function, &eval_all(values, scope), lambdas, scope)
            }
            _ => {
                unreachable!("all other expression kinds should have been evaluated by the caller")
            }
        }
    }
}

/// Wraps an expression in a cast, unless it already has the type.
pub(crate) fn cast_to(value: Expr, to: &Type) -> Expr {
    if value.ty == *to {
        value
    } else {
        Expr {
            kind: ExprKind::Cast(Box::new(value)),
            ty: to.clone(),
        }
    }
}

/// Evaluates the columns of a result row and appends them to `values`. Fails as soon as the row is too large.
pub(crate) fn eval_result_row(
    columns: &[Expr],
    row: &[Value],
    values: &mut Vec<Value>,
) -> std::result::Result<(), streams_dsl::TaskError> {
    values.reserve(columns.len());

    let mut row_bytes = 0;
    for column in columns {
        let value = column.eval_or_null(row);
        row_bytes += value_size_bytes(&value, &column.ty, VALUE_BYTES_MAX);
        if row_bytes > VALUE_BYTES_MAX {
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

/// Evaluates the result of the first branch whose condition is true, or else `otherwise`.
#[inline]
fn eval_case<'a>(
    whens: &'a [(Expr, Expr)],
    otherwise: Option<&'a Expr>,
    scope: EvalScope<'a>,
) -> Cow<'a, Value> {
    for (when, then) in whens {
        if when.eval(scope).is_true() {
            return then.eval(scope);
        }
    }

    match otherwise {
        Some(otherwise) => otherwise.eval(scope),
        None => Cow::Owned(Value::Null),
    }
}

#[inline]
fn eval_cast(operand: &Expr, to: &Type, scope: EvalScope<'_>) -> Value {
    let value = operand.eval(scope);

    // Check the result's size against the evaluation budget before casting. The result can be much larger
    // than the input, because a cast can add fields to every struct in an array.
    let result_bytes = value_size_bytes(&value, to, VALUE_BYTES_MAX);
    let is_within_budget = scope.budget.try_allocate(result_bytes);
    if !is_within_budget {
        return Value::Null;
    }

    cast(&value, &operand.ty, to).unwrap_or_else(|| scope.budget.fail())
}

/// Calls a scalar function. Returns `NULL` without calling it if it rejects `NULL` arguments and has one, or if its
/// result would exceed the budget.
#[inline]
fn eval_call(
    function: &Function,
    arguments: &[Expr],
    result_type: &Type,
    scope: EvalScope<'_>,
) -> Value {
    let arguments: SmallVec<Value, 4> = arguments
        .iter()
        .map(|argument| argument.eval(scope).into_owned())
        .collect();
    if !function.accepts_null && arguments.iter().any(Value::is_null) {
        return Value::Null;
    }

    let result_bytes = (function.result_bytes)(&arguments);
    let is_within_budget = scope.budget.try_allocate(result_bytes);
    if !is_within_budget {
        return Value::Null;
    }

    match (function.eval)(&arguments, result_type) {
        Some(result) => result,
        None if function.is_null_a_failure(&arguments) => scope.budget.fail(),
        None => Value::Null,
    }
}

/// Returns `None` for the lowest value of an integer type, whose negation does not fit.
#[inline]
fn negate(value: &Value) -> Option<Value> {
    Some(match value {
        Value::Int(number) => Value::Int(number.checked_neg()?),
        Value::BigInt(number) => Value::BigInt(number.checked_neg()?),
        Value::Double(number) => Value::Double(-number),
        Value::Decimal(number) => Value::decimal(Decimal {
            unscaled: -number.unscaled,
            scale: number.scale,
        }),
        _ => Value::Null,
    })
}

#[inline]
fn struct_field(parent: Cow<'_, Value>, index: usize) -> Cow<'_, Value> {
    match parent {
        Cow::Borrowed(Value::Struct(fields)) => match fields.get(index) {
            Some(field) => Cow::Borrowed(field),
            None => Cow::Owned(Value::Null),
        },
        Cow::Owned(Value::Struct(fields)) => {
            Cow::Owned(fields.get(index).cloned().unwrap_or_default())
        }
        _ => Cow::Owned(Value::Null),
    }
}

/// Returns the item at `position`, or `NULL` if there is none. Position 1 is the first item, and -1 is the last.
#[inline]
fn array_item(array: &Value, position: &Value) -> Value {
    let (Value::Array(items), Some(position)) = (array, position.as_i64()) else {
        return Value::Null;
    };

    let index = if position < 0 {
        items.len() as i64 + position
    } else {
        position - 1
    };
    match usize::try_from(index) {
        Ok(index) => items.get(index).cloned().unwrap_or_default(),
        Err(_) => Value::Null,
    }
}

#[inline]
fn map_value(map: &Value, key: &Value) -> Value {
    let Value::Map(pairs) = map else {
        return Value::Null;
    };
    let Ok(index) = pairs.binary_search_by(|(entry_key, _)| entry_key.cmp(key)) else {
        return Value::Null;
    };

    let (_, value) = &pairs[index];
    value.clone()
}

fn to_json(value: &Value, ty: &Type) -> Value {
    let mut text = String::new();
    crate::json::write_value(value, ty, crate::json::TimeFormat::Text, &mut text);
    text.into()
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
    if is_decided(&second) {
        return second;
    }

    // Neither operand decides, so the result is NULL if either is, and otherwise their common value.
    if first.is_null() { first } else { second }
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
    // As in ksqlDB, a float divided by zero is infinity or NaN.
    let result = match (a, b) {
        (Value::Int(a), Value::Int(b)) => Value::Int(match operator {
            ArithmeticOp::Add => a.checked_add(*b)?,
            ArithmeticOp::Subtract => a.checked_sub(*b)?,
            ArithmeticOp::Multiply => a.checked_mul(*b)?,
            ArithmeticOp::Divide => a.checked_div(*b)?,
            ArithmeticOp::Remainder if *b != 0 => a.wrapping_rem(*b),
            ArithmeticOp::Remainder => return None,
        }),
        (Value::BigInt(a), Value::BigInt(b)) => Value::BigInt(match operator {
            ArithmeticOp::Add => a.checked_add(*b)?,
            ArithmeticOp::Subtract => a.checked_sub(*b)?,
            ArithmeticOp::Multiply => a.checked_mul(*b)?,
            ArithmeticOp::Divide => a.checked_div(*b)?,
            ArithmeticOp::Remainder if *b != 0 => a.wrapping_rem(*b),
            ArithmeticOp::Remainder => return None,
        }),
        (Value::Double(a), Value::Double(b)) => Value::Double(match operator {
            ArithmeticOp::Add => a + b,
            ArithmeticOp::Subtract => a - b,
            ArithmeticOp::Multiply => a * b,
            ArithmeticOp::Divide => a / b,
            ArithmeticOp::Remainder => a % b,
        }),
        (Value::Null, _) | (_, Value::Null) => Value::Null,
        _ => return eval_decimal_arithmetic(operator, a, b, ty),
    };

    Some(result)
}

/// Evaluates an operator on decimals and rounds to the type `ty`. Returns `None` on division by zero or overflow.
#[inline]
fn eval_decimal_arithmetic(
    operator: ArithmeticOp,
    a: &Value,
    b: &Value,
    ty: &Type,
) -> Option<Value> {
    let Type::Decimal(precision, scale) = *ty else {
        return None;
    };
    let a = crate::cast::to_decimal(a)?;
    let b = crate::cast::to_decimal(b)?;

    let number = match operator {
        ArithmeticOp::Add => a.add(&b),
        ArithmeticOp::Subtract => a.subtract(&b),
        ArithmeticOp::Multiply => a.multiply(&b),
        ArithmeticOp::Divide => a.divide(&b, scale),
        ArithmeticOp::Remainder => a.remainder(&b),
    }?;

    number.round_to_type(precision, scale).map(Value::decimal)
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

/// Evaluates `LIKE`, where `%` matches any string and `_` any character. Returns false if the statement is interrupted.
pub(crate) fn matches_like(text: &str, pattern: &str, escape: Option<char>) -> bool {
    let mut cursor = LikeCursor { text, pattern };
    // Only the last `%` is ever retried, because it can also consume whatever an earlier one could.
    let mut after_wildcard = None;

    loop {
        match cursor.advance(escape) {
            LikeStep::Finished => return true,
            LikeStep::Matched => {}
            LikeStep::Wildcard => after_wildcard = Some(cursor),
            LikeStep::Mismatched => {
                after_wildcard = after_wildcard.and_then(LikeCursor::extend_wildcard);
                match after_wildcard {
                    Some(retry) => cursor = retry,
                    None => return false,
                }
            }
        }
    }
}

/// The parts of a text and of a `LIKE` pattern that remain to be matched.
#[derive(Clone, Copy)]
struct LikeCursor<'a> {
    text: &'a str,
    pattern: &'a str,
}

/// The outcome of matching one element of a `LIKE` pattern.
enum LikeStep {
    /// Both the pattern and the text have ended.
    Finished,
    Matched,
    /// The element is `%`, which has consumed no text yet.
    Wildcard,
    Mismatched,
}

impl<'a> LikeCursor<'a> {
    /// Consumes the next element of the pattern, and the character that it is compared with.
    #[inline]
    fn advance(&mut self, escape: Option<char>) -> LikeStep {
        let is_match = match take_char(&mut self.pattern) {
            None if self.text.is_empty() => return LikeStep::Finished,
            None => false,
            Some(ch) if escape == Some(ch) => {
                // At the end of the pattern, the escape character stands for itself.
                let escaped = take_char(&mut self.pattern).unwrap_or(ch);
                take_char(&mut self.text) == Some(escaped)
            }
            Some('%') => return LikeStep::Wildcard,
            Some('_') => take_char(&mut self.text).is_some(),
            Some(ch) => take_char(&mut self.text) == Some(ch),
        };

        if is_match {
            LikeStep::Matched
        } else {
            LikeStep::Mismatched
        }
    }

    /// Lets the `%` before this cursor consume one more character. Returns `None` if the text has ended or the
    /// statement is interrupted.
    #[inline]
    fn extend_wildcard(mut self) -> Option<LikeCursor<'a>> {
        take_char(&mut self.text)?;

        // The time is the product of the two lengths, so a long match must be interruptible.
        let is_long = self.text.len() >= MIN_INTERRUPTIBLE_LIKE_BYTES;
        if is_long && crate::interrupt::is_interrupted() {
            return None;
        }
        Some(self)
    }
}

#[inline]
fn take_char(text: &mut &str) -> Option<char> {
    let mut chars = text.chars();
    let first = chars.next()?;
    *text = chars.as_str();
    Some(first)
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
