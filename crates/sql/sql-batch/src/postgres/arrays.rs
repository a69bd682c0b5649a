//! Array literals, subscripts, and comparisons with the elements of an array (`ANY` and `ALL`).

use super::error::{DATATYPE_MISMATCH, INVALID_TEXT, sql_error, unsupported};
use super::kernel::{Typed, call};
use super::operators::{compare, exactly};
use super::types::{Kind, TEXT, comparable, type_name, unify};
use datafusion::arrow::array::{Array, ArrayRef, AsArray, BooleanArray, UInt64Array};
use datafusion::arrow::compute::take;
use datafusion::arrow::datatypes::{DataType, Int64Type};
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::functions_nested::expr_fn::{array_element, array_slice, make_array};
use datafusion::logical_expr::planner::{PlannerResult, RawFieldAccessExpr};
use datafusion::logical_expr::{ColumnarValue, Expr, GetFieldAccess, Operator, lit};
use datafusion::physical_expr_common::datum::apply_cmp;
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

/// Returns the elements of a literal such as `'{1,2}'` or of `ARRAY[..]`, or `None` for any other expression.
fn elements(array: &Typed, schema: &DFSchema) -> Result<Option<Vec<Typed>>> {
    if let (Some(text), Kind::Unknown) = (array.as_str(), array.kind()) {
        let literal = |text: Option<String>| text.map_or(ScalarValue::Null, ScalarValue::from);
        return Ok(Some(
            parse(text)?
                .into_iter()
                .map(|text| Typed::literal(literal(text)))
                .collect(),
        ));
    }
    match &array.expr {
        Expr::ScalarFunction(function) if function.name() == "make_array" => function
            .args
            .iter()
            .map(|element| Typed::of(element.clone(), schema))
            .collect::<Result<_>>()
            .map(Some),
        _ => Ok(None),
    }
}

/// Splits the text form of an array of one dimension, such as `{a, "b c", NULL}`, into its elements.
fn parse(text: &str) -> Result<Vec<Option<String>>> {
    let malformed = || {
        sql_error(
            INVALID_TEXT,
            format!("malformed array literal: \"{text}\". Use a form such as {{1,2}}."),
        )
    };
    let inner = text
        .trim_ascii()
        .strip_prefix('{')
        .and_then(|rest| rest.strip_suffix('}'))
        .ok_or_else(malformed)?;
    let (mut characters, mut elements) = (inner.trim_ascii_start().chars().peekable(), Vec::new());
    let mut has_more = characters.peek().is_some();
    while has_more {
        while characters.next_if(char::is_ascii_whitespace).is_some() {}
        let is_quoted = characters.next_if_eq(&'"').is_some();
        // White space is trimmed only after the first `escaped_bytes` bytes.
        let (mut element, mut escaped_bytes) = (String::new(), 0);
        while let Some(character) =
            characters.next_if(|next| *next != if is_quoted { '"' } else { ',' })
        {
            match character {
                '\\' => {
                    element.push(characters.next().ok_or_else(malformed)?);
                    escaped_bytes = element.len();
                }
                '{' if !is_quoted => {
                    return unsupported("a nested array literal", "Use ARRAY[..].");
                }
                '}' | '"' if !is_quoted => return Err(malformed()),
                other => element.push(other),
            }
        }
        if is_quoted {
            characters.next().ok_or_else(malformed)?;
            while characters.next_if(char::is_ascii_whitespace).is_some() {}
        } else {
            element.truncate(element.trim_ascii_end().len().max(escaped_bytes));
        }
        has_more = characters.next_if_eq(&',').is_some();
        if (!is_quoted && element.is_empty()) || (!has_more && characters.peek().is_some()) {
            return Err(malformed());
        }
        let is_null = !is_quoted && escaped_bytes == 0 && element.eq_ignore_ascii_case("null");
        elements.push((!is_null).then_some(element));
    }
    Ok(elements)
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
    Ok(Typed::of(make_array(elements.collect::<Result<_>>()?), schema)?.arrow_cast(to))
}

/// Plans `array[index]` and `array[start:stop]`. DataFusion would count a negative subscript from the end.
pub(super) fn plan_subscript(
    raw: RawFieldAccessExpr,
    schema: &DFSchema,
) -> Result<PlannerResult<RawFieldAccessExpr>> {
    let position = |subscript: Expr| -> Result<Expr> {
        let subscript = Typed::of(subscript, schema)?.coerce(&DataType::Int64)?;
        let clamped = call("subscript", vec![subscript], DataType::Int64, |args| {
            let clamp = |subscript: i64| subscript.clamp(0, i32::MAX.into());
            Ok(Arc::new(
                args[0]
                    .as_primitive::<Int64Type>()
                    .unary::<_, Int64Type>(clamp),
            ))
        });
        Ok(clamped.expr)
    };
    Ok(match raw.field_access {
        GetFieldAccess::ListIndex { key } => {
            PlannerResult::Planned(array_element(raw.expr, position(*key)?))
        }
        GetFieldAccess::ListRange {
            start,
            stop,
            stride,
        } => PlannerResult::Planned(array_slice(
            raw.expr,
            position(*start)?,
            position(*stop)?,
            Some(*stride),
        )),
        GetFieldAccess::NamedStructField { .. } => PlannerResult::Original(raw),
    })
}

/// Plans a call of [`ANY`] or [`ALL`]. Unlike DataFusion's, the result is NULL if it depends on a NULL element.
pub(super) fn compare_elements(is_all: bool, args: Vec<Typed>, schema: &DFSchema) -> Result<Expr> {
    let [symbol, value, array] = exactly(args)?;
    let Some(&(_, operator)) = COMPARISONS
        .iter()
        .find(|(known, _)| symbol.as_str() == Some(*known))
    else {
        return unsupported(
            "ANY or ALL with this operator",
            "Combine the conditions with OR or AND.",
        );
    };
    let Some(elements) = elements(&array, schema)? else {
        return compare_column(is_all, value, operator, array);
    };
    if !elements.is_empty()
        && operator
            == if is_all {
                Operator::NotEq
            } else {
                Operator::Eq
            }
    {
        let mut values = comparable(std::iter::once(value).chain(elements).collect())?;
        return Ok(values.remove(0).in_list(values, is_all));
    }
    let tests = elements
        .into_iter()
        .map(|element| compare(value.clone(), operator, element));
    Ok(combine(is_all, tests.collect::<Result<_>>()?))
}

/// Joins conditions with `AND` or `OR` in a balanced tree, whose depth is logarithmic.
fn combine(is_all: bool, mut tests: Vec<Expr>) -> Expr {
    if tests.len() < 2 {
        return tests.pop().unwrap_or_else(|| lit(is_all));
    }
    let right = combine(is_all, tests.split_off(tests.len() / 2));
    let left = combine(is_all, tests);
    if is_all {
        left.and(right)
    } else {
        left.or(right)
    }
}

/// Compares a value with an array whose elements are not known until the query runs.
fn compare_column(is_all: bool, value: Typed, operator: Operator, array: Typed) -> Result<Expr> {
    let element = match &array.ty {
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
    };
    let [value, _] = exactly(unify(vec![
        value,
        Typed::literal(ScalarValue::try_from(&element)?),
    ])?)?;
    if matches!(value.kind(), Kind::Interval | Kind::Other) {
        return unsupported(
            &format!("ANY or ALL with an array of {}", type_name(&element)),
            "Use unnest.",
        );
    }
    let array = array.cast(&DataType::new_list(value.ty.clone(), true))?;
    let name = format!("{operator} {}", if is_all { "all" } else { "any" });
    Ok(
        call(&name, vec![value, array], DataType::Boolean, move |args| {
            compare_rows(is_all, operator, args)
        })
        .expr,
    )
}

fn compare_rows(is_all: bool, operator: Operator, args: &[ArrayRef]) -> Result<ArrayRef> {
    let arrays = args[1].as_list::<i32>();
    let lengths = || arrays.offsets().lengths().enumerate();
    let rows = UInt64Array::from_iter_values(
        lengths().flat_map(|(row, length)| std::iter::repeat_n(row as u64, length)),
    );
    let values = ColumnarValue::Array(take(&args[0], &rows, None)?);
    let elements = ColumnarValue::Array(
        arrays
            .values()
            .slice(arrays.offsets()[0] as usize, rows.len()),
    );
    let tests = apply_cmp(operator, &values, &elements)?.into_array(rows.len())?;
    let mut tests = tests.as_boolean().iter();
    let results = lengths().map(|(row, length)| {
        let mut result = Some(is_all);
        for test in tests.by_ref().take(length) {
            result = match (result, test) {
                (Some(decided), _) | (_, Some(decided)) if decided != is_all => Some(decided),
                _ => result.and(test),
            };
        }
        result.filter(|_| arrays.is_valid(row))
    });
    Ok(Arc::new(results.collect::<BooleanArray>()))
}
