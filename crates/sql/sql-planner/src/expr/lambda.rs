//! `TRANSFORM`, `FILTER` and `REDUCE`, which call a lambda for each item of an array or each pair of a map.

use crate::expr::{EvalScope, Expr, HigherOrderFn};
use crate::value::Value;

/// Evaluates a higher-order function. `values` holds the collection and, for `REDUCE`, the initial value.
pub(crate) fn eval_higher_order(
    function: HigherOrderFn,
    values: &[Value],
    lambdas: &[Expr],
    scope: EvalScope<'_>,
) -> Value {
    match (function, values, lambdas) {
        (HigherOrderFn::Transform, [collection], [_, ..]) => transform(collection, lambdas, scope),
        (HigherOrderFn::Filter, [collection], [predicate, ..]) => {
            filter(collection, predicate, scope)
        }
        (HigherOrderFn::Reduce, [collection, initial], [reducer, ..]) => {
            reduce(collection, initial, reducer, scope)
        }
        _ => Value::Null,
    }
}

/// Maps each element. `lambdas` has one lambda for an array, or one for the keys and one for the values of a map.
fn transform(collection: &Value, lambdas: &[Expr], scope: EvalScope<'_>) -> Value {
    match collection {
        Value::Array(items) => {
            let transformed = items.iter().map(|item| call(&lambdas[0], &[item], scope));
            Value::Array(transformed.collect())
        }
        Value::Map(pairs) => Value::map(pairs.iter().map(|(key, value)| {
            let new_key = call(&lambdas[0], &[key, value], scope);
            let new_value = call(&lambdas[1], &[key, value], scope);
            (new_key, new_value)
        })),
        _ => Value::Null,
    }
}

fn filter(collection: &Value, predicate: &Expr, scope: EvalScope<'_>) -> Value {
    match collection {
        Value::Array(items) => {
            let kept = items
                .iter()
                .filter(|item| call(predicate, &[item], scope).is_true());
            Value::Array(kept.cloned().collect())
        }
        Value::Map(pairs) => {
            let kept = pairs
                .iter()
                .filter(|(key, value)| call(predicate, &[key, value], scope).is_true());
            Value::Map(kept.cloned().collect())
        }
        _ => Value::Null,
    }
}

/// Folds the elements into `initial`. A `NULL` collection counts as empty.
fn reduce(collection: &Value, initial: &Value, reducer: &Expr, scope: EvalScope<'_>) -> Value {
    let budget = scope.budget;
    let mut state = initial.clone();

    match collection {
        Value::Null => {}
        Value::Array(items) => {
            for item in items.iter() {
                state = budget.with_scoped_memory(|| call(reducer, &[&state, item], scope));
            }
        }
        Value::Map(pairs) => {
            for (key, value) in pairs.iter() {
                state = budget.with_scoped_memory(|| call(reducer, &[&state, key, value], scope));
            }
        }
        _ => return Value::Null,
    }

    state
}

/// Evaluates a lambda's body, with `arguments` after the arguments of the enclosing lambdas.
fn call(lambda: &Expr, arguments: &[&Value], scope: EvalScope<'_>) -> Value {
    let mut locals = scope.lambda_arguments.to_vec();
    locals.extend(arguments.iter().map(|value| (*value).clone()));
    let lambda_scope = EvalScope {
        lambda_arguments: &locals,
        ..scope
    };

    scope
        .budget
        .create_value(&lambda.ty, || lambda.eval(lambda_scope).into_owned())
}
