//! `TRANSFORM`, `FILTER` and `REDUCE`, which call a lambda for each item of an array or each pair of a map.

use crate::expr::{EvalScope, Expr, HigherOrderFn};
use crate::value::Value;

/// Evaluates a higher-order function. `values` holds the collection and, for `REDUCE`, the initial value.
pub(crate) fn eval_higher_order(
    walk: HigherOrderFn,
    values: &[Value],
    lambdas: &[Expr],
    scope: EvalScope<'_>,
) -> Value {
    let call = |lambda: &Expr, parameters: &[&Value]| -> Value {
        let mut locals = scope.lambda_arguments.to_vec();
        locals.extend(parameters.iter().map(|value| (*value).clone()));
        scope.budget.create_value(&lambda.ty, || {
            lambda
                .eval(EvalScope {
                    lambda_arguments: &locals,
                    ..scope
                })
                .into_owned()
        })
    };
    let [first, ..] = lambdas else {
        return Value::Null;
    };
    match (walk, values) {
        (HigherOrderFn::Transform, [Value::Array(items)]) => {
            Value::Array(items.iter().map(|item| call(first, &[item])).collect())
        }
        (HigherOrderFn::Transform, [Value::Map(pairs)]) => Value::map(
            pairs
                .iter()
                .map(|(key, value)| (call(first, &[key, value]), call(&lambdas[1], &[key, value]))),
        ),
        (HigherOrderFn::Filter, [Value::Array(items)]) => Value::Array(
            items
                .iter()
                .filter(|item| call(first, &[item]).is_true())
                .cloned()
                .collect(),
        ),
        (HigherOrderFn::Filter, [Value::Map(pairs)]) => Value::Map(
            pairs
                .iter()
                .filter(|(key, value)| call(first, &[key, value]).is_true())
                .cloned()
                .collect(),
        ),
        (HigherOrderFn::Reduce, [Value::Null, start]) => start.clone(),
        (HigherOrderFn::Reduce, [Value::Array(items), start]) => {
            items.iter().fold(start.clone(), |so_far, item| {
                scope
                    .budget
                    .with_scoped_memory(|| call(first, &[&so_far, item]))
            })
        }
        (HigherOrderFn::Reduce, [Value::Map(pairs), start]) => {
            pairs.iter().fold(start.clone(), |so_far, (key, value)| {
                scope
                    .budget
                    .with_scoped_memory(|| call(first, &[&so_far, key, value]))
            })
        }
        _ => Value::Null,
    }
}
