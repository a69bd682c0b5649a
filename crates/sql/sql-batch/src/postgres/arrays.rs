//! Array literals, subscripts, and comparisons with the elements of an array (`ANY` and `ALL`).

use super::error::{DATATYPE_MISMATCH, INVALID_TEXT, sql_error, unsupported};
use super::kernel::{Typed, call};
use super::operators::{compare, exactly};
use super::types::{Kind, TEXT, comparable, type_name, unify};
use datafusion::arrow::array::{Array, ArrayRef, AsArray, BooleanArray, UInt64Array};
use datafusion::arrow::compute::take;
use datafusion::arrow::datatypes::{DataType, Int64Type};
use datafusion::common::{DFSchema, DataFusionError, Result, ScalarValue};
use datafusion::functions_nested::expr_fn::{array_element, array_slice, make_array};
use datafusion::logical_expr::planner::{PlannerResult, RawFieldAccessExpr};
use datafusion::logical_expr::{ColumnarValue, Expr, GetFieldAccess, Operator, lit};
use datafusion::physical_expr_common::datum::apply_cmp;
use std::iter::Peekable;
use std::str::Chars;
use std::sync::Arc;

/// The function for `value operator ANY (array)`. It takes the operator as text, the value and the array.
pub(super) const ANY: &str = "compare_any";
/// The function for `value operator ALL (array)`, with the arguments of [`ANY`].
pub(super) const ALL: &str = "compare_all";

const COMPARISONS: [(&str, Operator); 6] = [
    ("=", Operator::Eq),
    ("<>", Operator::NotEq),
    ("<", Operator::Lt),
    ("<=", Operator::LtEq),
    (">", Operator::Gt),
    (">=", Operator::GtEq),
];

/// Whether a comparison must hold for some element of an array or for every element.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Quantifier {
    Any,
    All,
}

/// Returns the elements of a literal such as `'{1,2}'` or of `ARRAY[..]`, or `None` for any other expression.
fn elements(array: &Typed, schema: &DFSchema) -> Result<Option<Vec<Typed>>> {
    if let Some(text) = array.as_str()
        && array.kind() == Kind::Unknown
    {
        let literals = parse(text)?.into_iter().map(|element| match element {
            Some(element) => Typed::literal(ScalarValue::from(element)),
            None => Typed::literal(ScalarValue::Null),
        });
        return Ok(Some(literals.collect()));
    }

    match &array.expr {
        Expr::ScalarFunction(function) if function.name() == "make_array" => {
            let elements = function
                .args
                .iter()
                .map(|element| Typed::of(element.clone(), schema));
            Ok(Some(elements.collect::<Result<_>>()?))
        }
        _ => Ok(None),
    }
}

/// Splits the text form of an array of one dimension, such as `{a, "b c", NULL}`, into its elements.
fn parse(text: &str) -> Result<Vec<Option<String>>> {
    let inner = text
        .trim_ascii()
        .strip_prefix('{')
        .and_then(|rest| rest.strip_suffix('}'))
        .ok_or_else(|| malformed(text))?;
    let mut characters = inner.trim_ascii_start().chars().peekable();

    let mut elements = Vec::new();
    let mut has_more = characters.peek().is_some();
    while has_more {
        skip_whitespace(&mut characters);
        let element = if characters.next_if_eq(&'"').is_some() {
            Some(take_quoted_element(&mut characters, text)?)
        } else {
            take_bare_element(&mut characters, text)?
        };
        elements.push(element);

        has_more = match characters.next() {
            Some(',') => true,
            Some(_) => return Err(malformed(text)),
            None => false,
        };
    }

    Ok(elements)
}

/// Reads an element after its opening quote, up to and including the white space after its closing quote.
fn take_quoted_element(characters: &mut Peekable<Chars<'_>>, literal: &str) -> Result<String> {
    let mut element = String::new();
    loop {
        match characters.next() {
            Some('"') => break,
            Some('\\') => element.push(characters.next().ok_or_else(|| malformed(literal))?),
            Some(other) => element.push(other),
            None => return Err(malformed(literal)),
        }
    }

    skip_whitespace(characters);
    Ok(element)
}

/// Reads an unquoted element, and stops before the next comma. Returns `None` for `NULL`.
fn take_bare_element(
    characters: &mut Peekable<Chars<'_>>,
    literal: &str,
) -> Result<Option<String>> {
    let mut element = String::new();
    // Escaped white space is part of the element, so trimming must stop at the last escaped character.
    let mut last_escape_end = None;
    while let Some(character) = characters.next_if(|next| *next != ',') {
        match character {
            '\\' => {
                element.push(characters.next().ok_or_else(|| malformed(literal))?);
                last_escape_end = Some(element.len());
            }
            '{' => return unsupported("a nested array literal", "Use ARRAY[..]."),
            '}' | '"' => return Err(malformed(literal)),
            other => element.push(other),
        }
    }

    let trimmed_end = element.trim_ascii_end().len();
    if let Some(escape_end) = last_escape_end {
        // An element with an escape is neither empty nor `NULL`.
        element.truncate(trimmed_end.max(escape_end));
        return Ok(Some(element));
    }

    element.truncate(trimmed_end);
    if element.is_empty() {
        return Err(malformed(literal));
    }
    if element.eq_ignore_ascii_case("null") {
        return Ok(None);
    }
    Ok(Some(element))
}

fn skip_whitespace(characters: &mut Peekable<Chars<'_>>) {
    while characters.next_if(char::is_ascii_whitespace).is_some() {}
}

fn malformed(literal: &str) -> DataFusionError {
    let message = format!("malformed array literal: \"{literal}\". Use a form such as {{1,2}}.");
    sql_error(INVALID_TEXT, message)
}

/// Applies an explicit cast. The elements of a literal or of `ARRAY[..]` are cast one by one.
pub(super) fn cast(value: Typed, to: &DataType, schema: &DFSchema) -> Result<Typed> {
    let DataType::List(field) = to else {
        return value.cast(to);
    };
    let Some(elements) = elements(&value, schema)? else {
        return value.cast(to);
    };

    let elements = elements
        .into_iter()
        .map(|element| Ok(cast(element, field.data_type(), schema)?.expr));
    let array = make_array(elements.collect::<Result<_>>()?);
    Ok(Typed::of(array, schema)?.arrow_cast(to))
}

/// Plans `array[index]` and `array[start:stop]`. DataFusion would count a negative subscript from the end.
pub(super) fn plan_subscript(
    raw: RawFieldAccessExpr,
    schema: &DFSchema,
) -> Result<PlannerResult<RawFieldAccessExpr>> {
    let planned = match raw.field_access {
        GetFieldAccess::ListIndex { key } => {
            array_element(raw.expr, clamp_subscript(*key, schema)?)
        }
        GetFieldAccess::ListRange {
            start,
            stop,
            stride,
        } => {
            let start = clamp_subscript(*start, schema)?;
            let stop = clamp_subscript(*stop, schema)?;
            array_slice(raw.expr, start, stop, Some(*stride))
        }
        GetFieldAccess::NamedStructField { .. } => return Ok(PlannerResult::Original(raw)),
    };

    Ok(PlannerResult::Planned(planned))
}

/// Limits a subscript to the range from 0 to `i32::MAX`.
fn clamp_subscript(subscript: Expr, schema: &DFSchema) -> Result<Expr> {
    let subscript = Typed::of(subscript, schema)?.coerce(&DataType::Int64)?;

    let clamped = call("subscript", vec![subscript], DataType::Int64, |args| {
        let clamp = |subscript: i64| subscript.clamp(0, i32::MAX.into());
        let subscripts = args[0].as_primitive::<Int64Type>();
        Ok(Arc::new(subscripts.unary::<_, Int64Type>(clamp)))
    });
    Ok(clamped.expr)
}

/// Plans a call of [`ANY`] or [`ALL`]. Unlike DataFusion's, the result is NULL if it depends on a NULL element.
pub(super) fn compare_elements(
    quantifier: Quantifier,
    args: Vec<Typed>,
    schema: &DFSchema,
) -> Result<Expr> {
    let [symbol, value, array] = exactly(args)?;
    let comparison = COMPARISONS
        .iter()
        .find(|(spelling, _)| symbol.as_str() == Some(*spelling));
    let Some(&(_, operator)) = comparison else {
        return unsupported(
            "ANY or ALL with this operator",
            "Combine the conditions with OR or AND.",
        );
    };

    let Some(elements) = elements(&array, schema)? else {
        return compare_column(quantifier, value, operator, array);
    };

    // `= ANY` is `IN`, and `<> ALL` is `NOT IN`.
    let is_in = quantifier == Quantifier::Any && operator == Operator::Eq;
    let is_not_in = quantifier == Quantifier::All && operator == Operator::NotEq;
    if (is_in || is_not_in) && !elements.is_empty() {
        let mut values = comparable(std::iter::once(value).chain(elements).collect())?;
        let value = values.remove(0);
        return Ok(value.in_list(values, is_not_in));
    }

    let tests = elements
        .into_iter()
        .map(|element| compare(value.clone(), operator, element));
    Ok(combine(quantifier, tests.collect::<Result<_>>()?))
}

/// Joins conditions with `AND` or `OR` in a balanced tree, whose depth is logarithmic.
fn combine(quantifier: Quantifier, mut tests: Vec<Expr>) -> Expr {
    if tests.len() < 2 {
        return tests
            .pop()
            .unwrap_or_else(|| lit(quantifier == Quantifier::All));
    }

    let right = combine(quantifier, tests.split_off(tests.len() / 2));
    let left = combine(quantifier, tests);
    match quantifier {
        Quantifier::Any => left.or(right),
        Quantifier::All => left.and(right),
    }
}

/// Compares a value with an array whose elements are not known until the query runs.
fn compare_column(
    quantifier: Quantifier,
    value: Typed,
    operator: Operator,
    array: Typed,
) -> Result<Expr> {
    let element = element_type(&array)?;

    // A NULL of the element type stands in for the elements, to convert `value` to the common type.
    let null_element = Typed::literal(ScalarValue::try_from(&element)?);
    let [value, _] = exactly(unify(vec![value, null_element])?)?;
    if matches!(value.kind(), Kind::Interval | Kind::Other) {
        return unsupported(
            &format!("ANY or ALL with an array of {}", type_name(&element)),
            "Use unnest.",
        );
    }

    let array = array.cast(&DataType::new_list(value.ty.clone(), true))?;
    let name = match quantifier {
        Quantifier::Any => format!("{operator} any"),
        Quantifier::All => format!("{operator} all"),
    };
    let result = call(&name, vec![value, array], DataType::Boolean, move |args| {
        compare_rows(quantifier, operator, args)
    });
    Ok(result.expr)
}

/// Returns the type of the elements of the operand of `ANY` or `ALL`. Fails if it is not an array.
fn element_type(array: &Typed) -> Result<DataType> {
    Ok(match &array.ty {
        DataType::List(field) if *field.data_type() == DataType::Utf8 => TEXT,
        DataType::List(field) => field.data_type().clone(),
        DataType::Null => DataType::Null,
        other => {
            let message = format!(
                "ANY and ALL require an array or a subquery, but found {}",
                type_name(other)
            );
            return Err(sql_error(DATATYPE_MISMATCH, message));
        }
    })
}

/// Compares each value in `args[0]` with the elements of the array in the same row of `args[1]`.
fn compare_rows(quantifier: Quantifier, operator: Operator, args: &[ArrayRef]) -> Result<ArrayRef> {
    let arrays = args[1].as_list::<i32>();
    let lengths = || arrays.offsets().lengths().enumerate();

    // Each value is repeated for every element of its array, so that one kernel call makes all comparisons.
    let rows = UInt64Array::from_iter_values(
        lengths().flat_map(|(row, length)| std::iter::repeat_n(row as u64, length)),
    );
    let values = ColumnarValue::Array(take(&args[0], &rows, None)?);
    let first_element = arrays.offsets()[0] as usize;
    let elements = ColumnarValue::Array(arrays.values().slice(first_element, rows.len()));
    let tests = apply_cmp(operator, &values, &elements)?.into_array(rows.len())?;

    let mut tests = tests.as_boolean().iter();
    let mut results = Vec::with_capacity(arrays.len());
    for (row, length) in lengths() {
        // A NULL array can have elements too, whose tests must be consumed.
        let result = reduce_tests(quantifier, tests.by_ref().take(length));
        results.push(if arrays.is_valid(row) { result } else { None });
    }
    Ok(Arc::new(BooleanArray::from(results)))
}

/// Joins the comparisons of one row with SQL's `OR` or `AND`, in which `None` is NULL. Consumes all of `tests`.
fn reduce_tests(quantifier: Quantifier, tests: impl Iterator<Item = Option<bool>>) -> Option<bool> {
    // One true decides `ANY`, and one false decides `ALL`.
    let decisive = quantifier == Quantifier::Any;

    let mut result = Some(!decisive);
    for test in tests {
        if test == Some(decisive) {
            result = test;
        } else if test.is_none() && result != Some(decisive) {
            result = None;
        }
    }
    result
}
