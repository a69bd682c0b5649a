//! Array, map and `NULL`-handling functions.

use crate::functions::arguments::{i64_arg, str_arg};
use crate::functions::definition::Function;
use crate::types::Type;
use crate::value::Value;
use std::collections::BTreeSet;

/// Maximum number of steps from the first to the last number of `GENERATE_SERIES`.
const MAX_SERIES_STEPS: i64 = 1_000_000;
/// Maximum number of rows that `CUBE_EXPLODE` produces from one array.
const MAX_CUBE_ROWS: usize = 4096;

pub(super) const COLLECTION_FUNCTIONS: &[Function] = &[
    Function::new("AS_VALUE", "T -> T", "copies a key column into the record value", |a, _| a.first().cloned())
        .accepting_null(),
    Function::new("COALESCE", "T, T.. -> T", "the first non-NULL argument", |a, _| {
        a.iter().find(|value| !value.is_null()).cloned()
    })
    .accepting_null(),
    Function::new("IFNULL", "T, T -> T", "the first argument, or the second if the first is NULL", |a, _| {
        a.iter().find(|value| !value.is_null()).cloned()
    })
    .accepting_null(),
    Function::new("NULLIF", "T, T -> T", "NULL if the arguments are equal, otherwise the first", |a, _| {
        a.first().filter(|first| **first != a[1]).cloned()
    })
    .accepting_null(),
    Function::new("ARRAY_LENGTH", "ARRAY<T> -> INT", "the number of elements", |a, _| {
        Some(Value::Int(as_array_items(&a[0])?.len() as i32))
    }),
    Function::new("ARRAY_CONTAINS", "ARRAY<T>, T -> BOOLEAN", "whether the array contains the value", |a, _| {
        Some(as_array_items(&a[0])?.contains(&a[1]).into())
    })
    .accepting_null(),
    Function::new("ARRAY_DISTINCT", "ARRAY<T> -> ARRAY<T>", "the distinct elements", |a, _| {
        Some(to_distinct_array(as_array_items(&a[0])?.iter()))
    }),
    Function::new(
        "ARRAY_EXCEPT",
        "ARRAY<T>, ARRAY<T> -> ARRAY<T>",
        "the distinct elements of the first array that are not in the second",
        |a, _| {
            let other: BTreeSet<&Value> = as_array_items(&a[1])?.iter().collect();
            Some(to_distinct_array(as_array_items(&a[0])?.iter().filter(|item| !other.contains(item))))
        },
    ),
    Function::new(
        "ARRAY_INTERSECT",
        "ARRAY<T>, ARRAY<T> -> ARRAY<T>",
        "the distinct elements that are in both arrays",
        |a, _| {
            let other: BTreeSet<&Value> = as_array_items(&a[1])?.iter().collect();
            Some(to_distinct_array(as_array_items(&a[0])?.iter().filter(|item| other.contains(item))))
        },
    ),
    Function::new(
        "ARRAY_UNION",
        "ARRAY<T>, ARRAY<T> -> ARRAY<T>",
        "the distinct elements that are in either array",
        |a, _| Some(to_distinct_array(as_array_items(&a[0])?.iter().chain(as_array_items(&a[1])?))),
    ),
    Function::new("ARRAY_CONCAT", "ARRAY<T>, ARRAY<T> -> ARRAY<T>", "the concatenation of both arrays", |a, _| {
        let all: Vec<Value> = a.iter().filter_map(as_array_items).flatten().cloned().collect();
        if a.iter().all(Value::is_null) { None } else { Some(all.into()) }
    })
    .accepting_null(),
    Function::new(
        "ARRAY_REMOVE",
        "ARRAY<T>, T -> ARRAY<T>",
        "the array without the elements equal to the value",
        |a, _| Some(as_array_items(&a[0])?.iter().filter(|item| **item != a[1]).cloned().collect::<Vec<_>>().into()),
    )
    .accepting_null(),
    Function::new("ARRAY_MAX", "ARRAY<T> -> T", "the largest element", |a, _| {
        as_array_items(&a[0])?.iter().filter(|item| !item.is_null()).max().cloned()
    }),
    Function::new("ARRAY_MIN", "ARRAY<T> -> T", "the smallest element", |a, _| {
        as_array_items(&a[0])?.iter().filter(|item| !item.is_null()).min().cloned()
    }),
    Function::new(
        "ARRAY_SORT",
        "ARRAY<T>, STRING? -> ARRAY<T>",
        "the elements in ascending order, or descending with 'DESC'",
        |a, _| {
            let (mut nulls, mut sorted): (Vec<Value>, Vec<Value>) =
                as_array_items(&a[0])?.iter().cloned().partition(Value::is_null);
            sorted.sort();
            if str_arg(a, 1).to_ascii_uppercase().starts_with("DESC") {
                sorted.reverse();
            }
            sorted.append(&mut nulls);
            Some(sorted.into())
        },
    ),
    Function::new(
        "SLICE",
        "ARRAY<T>, INT, INT -> ARRAY<T>",
        "the elements between two positions, counted from 1",
        |a, _| {
            let items = as_array_items(&a[0])?;
            let place = |at: usize| Some(usize::try_from(i64_arg(a, at)?).unwrap_or(0).min(items.len()));
                let from = place(1)?.saturating_sub(1);
                let to = place(2)?;
            Some(items.get(from..to).unwrap_or_default().to_vec().into())
        },
    ),
    Function::new(
        "GENERATE_SERIES",
        "INT, INT, INT? -> ARRAY<INT>; BIGINT, BIGINT, INT? -> ARRAY<BIGINT>",
        "the numbers from start to end, with an optional step",
        generate_series,
    ),
    Function::new("MAP_KEYS", "MAP<K, V> -> ARRAY<K>", "the keys", |a, _| {
        Some(map_entries(&a[0])?.iter().map(|(key, _)| key.clone()).collect::<Vec<_>>().into())
    }),
    Function::new("MAP_VALUES", "MAP<K, V> -> ARRAY<V>", "the values", |a, _| {
        Some(map_entries(&a[0])?.iter().map(|(_, value)| value.clone()).collect::<Vec<_>>().into())
    }),
    Function::new(
        "MAP_UNION",
        "MAP<K, V>, MAP<K, V> -> MAP<K, V>",
        "the entries of both maps; the second wins for duplicate keys",
        |a, _| {
            if a.iter().all(Value::is_null) {
                return None;
            }
            Some(Value::map(a.iter().filter_map(map_entries).flatten().cloned()))
        },
    )
    .accepting_null(),
    Function::new("AS_MAP", "ARRAY<K>, ARRAY<V> -> MAP<K, V>", "a map built from arrays of keys and values", |a, _| {
        Some(Value::map(as_array_items(&a[0])?.iter().cloned().zip(as_array_items(&a[1])?.iter().cloned())))
    }),
    Function::new(
        "ENTRIES",
        "MAP<K, V>, BOOLEAN -> ARRAY<STRUCT<K K, V V>>",
        "an array of the map's key-value pairs",
        |a, _| {
            let entry = |(key, value): &(Value, Value)| Value::Struct(vec![key.clone(), value.clone()].into());
            Some(map_entries(&a[0])?.iter().map(entry).collect::<Vec<_>>().into())
        },
    ),
    Function::new("EXPLODE", "ARRAY<T> -> T", "one row per element", |a, _| a.first().cloned()).into_table_function(),
    Function::new(
        "CUBE_EXPLODE",
        "ARRAY<T> -> ARRAY<T>",
        "one row for each subset of the array's elements, with the omitted elements replaced by NULL",
        cube_combinations,
    )
    .with_size_estimator(estimate_cube_bytes)
    .into_table_function(),
];

fn as_array_items(value: &Value) -> Option<&[Value]> {
    match value {
        Value::Array(items) => Some(items),
        _ => None,
    }
}

fn map_entries(value: &Value) -> Option<&[(Value, Value)]> {
    match value {
        Value::Map(pairs) => Some(pairs),
        _ => None,
    }
}

fn to_distinct_array<'a>(items: impl Iterator<Item = &'a Value>) -> Value {
    let mut seen = BTreeSet::new();
    let mut distinct = Vec::new();
    for item in items {
        let is_new = seen.insert(item);
        if is_new {
            distinct.push(item.clone());
        }
    }

    distinct.into()
}

/// Returns the numbers from the first argument to the second, inclusive, in steps of the optional third. Returns `None`
/// if the steps never reach the end, or if there are too many.
fn generate_series(arguments: &[Value], ty: &Type) -> Option<Value> {
    let from = i64_arg(arguments, 0)?;
    let to = i64_arg(arguments, 1)?;
    let step = if arguments.len() > 2 {
        i64_arg(arguments, 2)?
    } else if from <= to {
        1
    } else {
        -1
    };

    let distance = to.checked_sub(from)?;
    let steps_away_from_end = distance.signum() == -step.signum();
    if steps_away_from_end {
        return None;
    }
    // Also rejects a step of zero.
    let step_count = distance.checked_div(step)?;
    if step_count > MAX_SERIES_STEPS {
        return None;
    }

    let numbers = (0..=step_count).map(|index| from + index * step);
    let series: Vec<Value> = if *ty == Type::array(Type::Int) {
        numbers.map(|number| Value::Int(number as i32)).collect()
    } else {
        numbers.map(Value::BigInt).collect()
    };
    Some(series.into())
}

fn estimate_cube_bytes(arguments: &[Value]) -> usize {
    let items = as_array_items(&arguments[0]).unwrap_or_default();
    let choices = items.iter().filter(|item| !item.is_null()).count();
    size_of_val(items) << choices.min(13)
}

/// Returns all combinations of the input array in which each item is either kept or replaced with `NULL`. An item that
/// is already `NULL` does not cause duplicate combinations.
fn cube_combinations(arguments: &[Value], _: &Type) -> Option<Value> {
    let items = as_array_items(&arguments[0])?;

    let mut rows: Vec<Vec<Value>> = vec![Vec::new()];
    for item in items {
        let mut longer_rows = Vec::new();
        for row in &rows {
            longer_rows.push([row.as_slice(), &[Value::Null]].concat());
            if !item.is_null() {
                longer_rows.push([row.as_slice(), std::slice::from_ref(item)].concat());
            }
        }

        if longer_rows.len() > MAX_CUBE_ROWS {
            return None;
        }
        rows = longer_rows;
    }

    Some(rows.into_iter().map(Value::from).collect::<Vec<_>>().into())
}
