//! Aggregate functions.
//!
//! Each aggregate's state is a single value, so a state store can hold it like a row. Some aggregates can retract a
//! row, meaning that they can undo its contribution to the state. Those aggregates also work on tables, where an update
//! replaces an earlier row.

mod moments;
mod sum;

use crate::error::{Result, error_at};
use crate::expr::{Expr, ExprKind as Node, cast_to};
use crate::functions::overloads;
use crate::functions::overloads::Signature;
use crate::layout_version::WIDE_SUM_LAYOUT;
use crate::types::Type;
use crate::value::Value;
use moments::Moments;
use std::cmp::Ordering;
use streams_dsl::TaskError;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AggregateKind {
    Count,
    CountDistinct,
    Sum,
    SumList,
    Average,
    StandardDeviation,
    Correlation,
    Min,
    Max,
    CommonValue,
    Collect { is_set: bool },
    Histogram,
    Earliest,
    Latest,
    TopK { is_distinct: bool },
}

/// An aggregate function.
#[derive(Debug)]
pub(crate) struct Aggregate {
    pub(crate) name: &'static str,
    pub(crate) overload_signatures: &'static str,
    pub(crate) description: &'static str,
    kind: AggregateKind,
    /// Whether the aggregate can undo the contribution of a row that was updated or deleted, if necessary with a
    /// [`ValueIndex`]. Required for aggregating a table.
    pub(crate) can_retract: bool,
}

const fn define_aggregate(
    name: &'static str,
    overload_signatures: &'static str,
    description: &'static str,
    kind: AggregateKind,
    can_retract: bool,
) -> Aggregate {
    Aggregate {
        name,
        overload_signatures,
        description,
        kind,
        can_retract,
    }
}

pub(crate) static ALL_AGGREGATES: &[Aggregate] = &[
    define_aggregate(
        "COUNT",
        "T? -> BIGINT",
        "the number of rows, or of non-NULL values",
        AggregateKind::Count,
        true,
    ),
    define_aggregate(
        "COUNT_DISTINCT",
        "T -> BIGINT",
        "the number of distinct values",
        AggregateKind::CountDistinct,
        true,
    ),
    define_aggregate(
        "SUM",
        "N -> N",
        "the sum; BIGINT for INT values",
        AggregateKind::Sum,
        true,
    ),
    define_aggregate(
        "SUM_LIST",
        "ARRAY<N> -> N",
        "the sum of all array elements",
        AggregateKind::SumList,
        true,
    ),
    define_aggregate(
        "AVG",
        "N -> DOUBLE",
        "the mean",
        AggregateKind::Average,
        true,
    ),
    define_aggregate(
        "STDDEV_SAMP",
        "N -> DOUBLE",
        "the sample standard deviation",
        AggregateKind::StandardDeviation,
        true,
    ),
    define_aggregate(
        "STDDEV_SAMPLE",
        "N -> DOUBLE",
        "the sample standard deviation",
        AggregateKind::StandardDeviation,
        true,
    ),
    define_aggregate(
        "CORRELATION",
        "DOUBLE, DOUBLE -> DOUBLE",
        "the Pearson correlation coefficient",
        AggregateKind::Correlation,
        true,
    ),
    define_aggregate(
        "MIN",
        "T -> T",
        "the smallest value",
        AggregateKind::Min,
        true,
    ),
    define_aggregate(
        "MAX",
        "T -> T",
        "the largest value",
        AggregateKind::Max,
        true,
    ),
    define_aggregate(
        "ATTR",
        "T -> T",
        "the common value, if all values are equal",
        AggregateKind::CommonValue,
        true,
    ),
    define_aggregate(
        "COLLECT_LIST",
        "T -> ARRAY<T>",
        "an array of all values",
        AggregateKind::Collect { is_set: false },
        true,
    ),
    define_aggregate(
        "COLLECT_SET",
        "T -> ARRAY<T>",
        "an array of the distinct values",
        AggregateKind::Collect { is_set: true },
        false,
    ),
    define_aggregate(
        "HISTOGRAM",
        "STRING -> MAP<STRING, BIGINT>",
        "the count of each distinct value",
        AggregateKind::Histogram,
        true,
    ),
    define_aggregate(
        "EARLIEST_BY_OFFSET",
        "T -> T",
        "the first value, or the first N values",
        AggregateKind::Earliest,
        false,
    ),
    define_aggregate(
        "LATEST_BY_OFFSET",
        "T -> T",
        "the last value, or the last N values",
        AggregateKind::Latest,
        false,
    ),
    define_aggregate(
        "TOPK",
        "T, U.. -> ARRAY<T>",
        "the K largest values",
        AggregateKind::TopK { is_distinct: false },
        false,
    ),
    define_aggregate(
        "TOPKDISTINCT",
        "T -> ARRAY<T>",
        "the K largest distinct values",
        AggregateKind::TopK { is_distinct: true },
        false,
    ),
];

/// `COUNT`.
pub(crate) static COUNT_AGGREGATE: &Aggregate = &ALL_AGGREGATES[0];

pub(crate) fn find_aggregate(name: &str) -> Option<&'static Aggregate> {
    ALL_AGGREGATES
        .iter()
        .find(|aggregate| aggregate.name == name)
}

/// Marks an aggregate whose state is [`Moments`] in a state layout.
pub(crate) const EXACT_SUMS_LAYOUT: &str = " with exact sums";

/// A call of an aggregate function.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct AggregateCall {
    /// The name as written. Calls of two synonyms have separate states.
    name: &'static str,
    kind: AggregateKind,
    pub(crate) arguments: Vec<Expr>,
    /// Maximum length of the result array; `None` if the result is a single value or has no limit.
    limit: Option<usize>,
    ignores_null: bool,
    /// Whether the state is [`Moments`].
    is_exact: bool,
    /// Whether this is a sum of `INT` values whose state and result are `BIGINT`.
    is_wide: bool,
    pub(crate) input_type: Type,
}

/// The purpose of an index of a group's values, which is stored apart from the group's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ValueIndex {
    Distinct,
    Min,
    Max,
}

/// Returns the value of a literal argument.
fn literal_value(argument: &Expr) -> Option<&Value> {
    match &argument.kind {
        Node::Literal(value) => Some(value),
        _ => None,
    }
}

/// The settings of a call that are not evaluated for each row.
struct CallOptions {
    limit: Option<usize>,
    ignores_null: bool,
}

/// Removes the trailing literal arguments that configure `aggregate`, and returns their values.
fn take_call_options(
    at: usize,
    aggregate: &Aggregate,
    arguments: &mut Vec<Expr>,
    collection_limit: Option<usize>,
) -> Result<CallOptions> {
    let limit = match aggregate.kind {
        AggregateKind::Earliest | AggregateKind::Latest => {
            return take_by_offset_options(at, aggregate.name, arguments);
        }
        AggregateKind::TopK { .. } => Some(take_top_k_count(at, aggregate.name, arguments)?),
        AggregateKind::Collect { .. } => collection_limit,
        _ => None,
    };

    Ok(CallOptions {
        limit,
        ignores_null: true,
    })
}

/// Removes all arguments of `EARLIEST_BY_OFFSET` or `LATEST_BY_OFFSET` but the first.
fn take_by_offset_options(at: usize, name: &str, arguments: &mut Vec<Expr>) -> Result<CallOptions> {
    let mut options = CallOptions {
        limit: None,
        ignores_null: true,
    };

    while arguments.len() > 1 {
        let argument = arguments.pop();
        match argument.as_ref().and_then(literal_value) {
            Some(Value::Boolean(ignores_null)) => options.ignores_null = *ignores_null,
            Some(Value::Int(count)) if *count > 0 => options.limit = Some(*count as usize),
            _ => {
                let allowed = "a positive count and a boolean that says whether to ignore NULLs";
                return error_at(
                    at,
                    format!("the only optional arguments of {name} are {allowed}"),
                );
            }
        }
    }

    Ok(options)
}

/// Removes the last argument of `TOPK` or `TOPKDISTINCT`, which must not be the only one.
fn take_top_k_count(at: usize, name: &str, arguments: &mut Vec<Expr>) -> Result<usize> {
    let last = arguments.pop();
    match last.as_ref().and_then(literal_value) {
        Some(Value::Int(count)) if *count > 0 && !arguments.is_empty() => Ok(*count as usize),
        _ => error_at(
            at,
            format!("the last argument of {name} must be a positive count: {name}(price, 3)"),
        ),
    }
}

/// Selects the overload of `aggregate` for the argument types.
fn resolve_signature(at: usize, aggregate: &Aggregate, types: &[Type]) -> Result<Signature> {
    let name = aggregate.name;
    let overloads = aggregate.overload_signatures;

    let Some(signature) = overloads::best_overload(overloads, types) else {
        let types: Vec<String> = types.iter().map(Type::to_string).collect();
        let given = types.join(", ");
        let expected = overloads.split("->").next().unwrap_or_default().trim();
        return error_at(
            at,
            format!("{name} does not accept ({given}); expected {expected}"),
        );
    };
    if signature.result == Type::Null {
        return error_at(at, format!("{name} requires a typed value, not NULL"));
    }

    Ok(signature)
}

/// Returns the item type of `TOPK` with several columns: `STRUCT<sort_col, col0, col1, ..>`.
fn top_k_row_type(types: &[Type]) -> Type {
    let mut fields = Vec::new();
    for (index, ty) in types.iter().enumerate() {
        let name = match index {
            0 => "sort_col".to_owned(),
            _ => format!("col{}", index - 1),
        };
        fields.push((name, ty.clone()));
    }

    Type::Struct(fields.into())
}

impl AggregateCall {
    /// Returns whether the result depends on the order in which rows are added.
    pub(crate) fn depends_on_order(&self) -> bool {
        matches!(
            self.kind,
            AggregateKind::Collect { .. } | AggregateKind::Earliest | AggregateKind::Latest
        )
    }

    /// Describes the function and its argument types, which determine the layout of its state.
    pub(crate) fn describe(&self) -> String {
        let name = self.name;
        let arguments: Vec<String> = self
            .arguments
            .iter()
            .map(|argument| argument.ty.to_string())
            .collect();
        let limit = self
            .limit
            .map(|limit| format!(" of {limit}"))
            .unwrap_or_default();
        let exact = if self.is_exact { EXACT_SUMS_LAYOUT } else { "" };
        let wide = if self.is_wide { WIDE_SUM_LAYOUT } else { "" };
        format!("{name}({}){limit}{exact}{wide}", arguments.join(", "))
    }

    /// Returns the call for an input whose rows can be retracted. A running sum of floats would keep the rounding error
    /// of a retracted value, and could never recover from an infinity.
    pub(crate) fn for_table(mut self) -> AggregateCall {
        let is_sum = matches!(
            self.kind,
            AggregateKind::Sum | AggregateKind::SumList | AggregateKind::Average
        );

        if is_sum && self.input_type == Type::Double {
            self.is_exact = true;
        }
        self
    }

    /// Returns the call with a `BIGINT` result if it adds up `INT` values.
    pub(crate) fn with_wide_sum(mut self) -> AggregateCall {
        if self.is_sum() && self.input_type == Type::Int {
            self.input_type = Type::BigInt;
            self.is_wide = true;
        }
        self
    }

    fn is_sum(&self) -> bool {
        matches!(self.kind, AggregateKind::Sum | AggregateKind::SumList)
    }

    /// Formats the call for `EXPLAIN`. `columns` holds the name of each input column.
    pub(crate) fn to_sql(&self, columns: &[String]) -> String {
        let arguments = Expr::list_to_sql(&self.arguments, columns);
        if arguments.is_empty() {
            format!("{}(*)", self.name)
        } else {
            format!("{}({arguments})", self.name)
        }
    }

    pub(crate) fn is_count_distinct(&self) -> bool {
        self.kind == AggregateKind::CountDistinct
    }

    /// Returns the index that the aggregate needs to process a row without reading all values of its group.
    pub(crate) fn value_index(&self, is_table: bool) -> Option<ValueIndex> {
        match self.kind {
            AggregateKind::CountDistinct => Some(ValueIndex::Distinct),
            AggregateKind::Min if is_table => Some(ValueIndex::Min),
            AggregateKind::Max if is_table => Some(ValueIndex::Max),
            _ => None,
        }
    }

    /// Returns the call that runs behind a value index, where the evaluated arguments start at the column `first`.
    /// `COUNT_DISTINCT` becomes `COUNT`, because the index passes on each value only once.
    pub(crate) fn reading_columns_from(&self, first: usize) -> AggregateCall {
        let kind = if self.kind == AggregateKind::CountDistinct {
            AggregateKind::Count
        } else {
            self.kind
        };
        let arguments = (first..)
            .zip(&self.arguments)
            .map(|(index, argument)| Expr::column(index, argument.ty.clone()))
            .collect();
        AggregateCall {
            kind,
            arguments,
            ..self.clone()
        }
    }

    /// Validates the arguments and infers the result type. `collection_limit` is the maximum number of values of
    /// `COLLECT_LIST` and `COLLECT_SET`.
    pub(crate) fn new(
        at: usize,
        aggregate: &'static Aggregate,
        mut arguments: Vec<Expr>,
        collection_limit: Option<usize>,
    ) -> Result<AggregateCall> {
        let CallOptions {
            limit,
            ignores_null,
        } = take_call_options(at, aggregate, &mut arguments, collection_limit)?;

        let types: Vec<Type> = arguments
            .iter()
            .map(|argument| argument.ty.clone())
            .collect();
        let signature = resolve_signature(at, aggregate, &types)?;
        let ty = match aggregate.kind {
            AggregateKind::Earliest | AggregateKind::Latest if limit.is_some() => {
                Type::array(signature.result)
            }
            AggregateKind::TopK { .. } if types.len() > 1 => Type::array(top_k_row_type(&types)),
            _ => signature.result,
        };

        let arguments = arguments
            .into_iter()
            .zip(&signature.arguments)
            .map(|(argument, to)| cast_to(argument, to))
            .collect();
        Ok(AggregateCall {
            name: aggregate.name,
            kind: aggregate.kind,
            arguments,
            limit,
            ignores_null,
            // These subtract sums that can be almost equal, which would leave only their rounding errors.
            is_exact: matches!(
                aggregate.kind,
                AggregateKind::StandardDeviation | AggregateKind::Correlation
            ),
            is_wide: false,
            input_type: ty,
        })
    }

    /// Returns the initial state.
    pub(crate) fn initial_state(&self) -> Value {
        match self.kind {
            _ if self.is_exact => Moments::default().into_state(),
            AggregateKind::Count => Value::BigInt(0),
            AggregateKind::Sum | AggregateKind::SumList => sum::zero(&self.input_type),
            AggregateKind::Average => average_state(0.0, 0.0),
            AggregateKind::StandardDeviation | AggregateKind::Correlation => {
                unreachable!("{} should use exact sums", self.name)
            }
            AggregateKind::Min | AggregateKind::Max => Value::Null,
            AggregateKind::CommonValue
            | AggregateKind::Histogram
            | AggregateKind::CountDistinct => Value::Map([].into()),
            AggregateKind::Collect { .. }
            | AggregateKind::Earliest
            | AggregateKind::Latest
            | AggregateKind::TopK { .. } => Value::Array([].into()),
        }
    }

    /// Adds a row to the state.
    pub(crate) fn add(&self, state: &mut Value, row: &[Value]) {
        self.update_state(state, row, 1);
    }

    /// Retracts a row from the state.
    pub(crate) fn retract(&self, state: &mut Value, row: &[Value]) {
        self.update_state(state, row, -1);
    }

    /// Adds a row to the state if `sign` is 1, and retracts it if `sign` is -1.
    fn update_state(&self, state: &mut Value, row: &[Value], sign: i64) {
        let Some(first) = self.arguments.first() else {
            // Only `COUNT(*)` has no argument.
            if let Value::BigInt(count) = state {
                *count += sign;
            }
            return;
        };

        let value = first.eval_or_null(row);
        if self.is_exact {
            *state = self.update_moments(state, &value, row, sign).into_state();
            return;
        }

        match self.kind {
            AggregateKind::Count => {
                if let Value::BigInt(count) = state
                    && !value.is_null()
                {
                    *count += sign;
                }
            }
            AggregateKind::Sum => sum::add(state, &value, sign, &self.input_type),
            AggregateKind::SumList => {
                if let Value::Array(items) = &value {
                    for item in items.iter() {
                        sum::add(state, item, sign, &self.input_type);
                    }
                }
            }
            AggregateKind::Average => update_average(state, &value, sign),
            AggregateKind::Min => keep_extreme(state, value, Ordering::Less),
            AggregateKind::Max => keep_extreme(state, value, Ordering::Greater),
            // The state refers to a value set, which is updated afterward.
            AggregateKind::CountDistinct if matches!(state, Value::Array(_)) => {}
            AggregateKind::CountDistinct | AggregateKind::Histogram if value.is_null() => {}
            AggregateKind::CommonValue
            | AggregateKind::CountDistinct
            | AggregateKind::Histogram => adjust_value_count(state, value, sign),
            AggregateKind::Collect { .. } if sign < 0 => remove_last_occurrence(state, &value),
            AggregateKind::Collect { .. } => self.add_to_collection(state, value),
            AggregateKind::Earliest | AggregateKind::Latest => self.add_by_offset(state, value),
            AggregateKind::TopK { .. } => self.add_to_top_k(state, value, row),
            // These always use exact sums.
            AggregateKind::StandardDeviation | AggregateKind::Correlation => {}
        }
    }

    fn add_to_collection(&self, state: &mut Value, value: Value) {
        let Value::Array(items) = &*state else { return };

        let is_set = self.kind == AggregateKind::Collect { is_set: true };
        let is_full = self.limit.is_some_and(|limit| items.len() >= limit);
        let is_duplicate = is_set && items.contains(&value);
        if !is_full && !is_duplicate {
            *state = [&items[..], &[value]].concat().into();
        }
    }

    /// Updates the first or the last values of `EARLIEST_BY_OFFSET` or `LATEST_BY_OFFSET`.
    fn add_by_offset(&self, state: &mut Value, value: Value) {
        let Value::Array(items) = &*state else { return };
        if value.is_null() && self.ignores_null {
            return;
        }

        let max_items = self.limit.unwrap_or(1);
        if items.len() < max_items {
            *state = [&items[..], &[value]].concat().into();
        } else if self.kind == AggregateKind::Latest {
            *state = [&items[1..], &[value]].concat().into();
        }
    }

    /// Adds a row to the state of `TOPK`. `sort_value` is the row's value of the first argument.
    fn add_to_top_k(&self, state: &mut Value, sort_value: Value, row: &[Value]) {
        let Value::Array(items) = &*state else { return };
        if sort_value.is_null() {
            return;
        }

        let item = if self.arguments.len() == 1 {
            sort_value
        } else {
            let fields = self
                .arguments
                .iter()
                .map(|argument| argument.eval_or_null(row));
            Value::Struct(fields.collect())
        };
        if let Some(items) = self.insert_top_k(items, item) {
            *state = items.into();
        }
    }

    /// Returns `state` with `row` added `sign` times. `first` is the row's value of the first argument.
    fn update_moments(&self, state: &Value, first: &Value, row: &[Value], sign: i64) -> Moments {
        let mut moments = Moments::from_state(state);

        if let (AggregateKind::SumList, Value::Array(items)) = (self.kind, first) {
            for x in items.iter().filter_map(Value::as_f64) {
                moments.add(x, sign);
            }
            return moments;
        }

        // A row whose argument is NULL does not count.
        let Some(x) = first.as_f64() else {
            return moments;
        };
        match self.kind {
            AggregateKind::StandardDeviation => moments.add_with_square(x, sign),
            AggregateKind::Correlation => {
                if let Some(y) = self.arguments[1].eval_or_null(row).as_f64() {
                    moments.add_pair(x, y, sign);
                }
            }
            _ => moments.add(x, sign),
        }

        moments
    }

    /// Inserts `item` into the current top-K `items` and returns the new list. Returns `None` if `item` is not among
    /// the top K.
    fn insert_top_k(&self, items: &[Value], item: Value) -> Option<Vec<Value>> {
        let rank = |item: &Value| match item {
            Value::Struct(fields) if self.arguments.len() > 1 => fields[0].clone(),
            other => other.clone(),
        };

        let item_rank = rank(&item);
        let index = items.partition_point(|existing| rank(existing) >= item_rank);
        let is_duplicate =
            self.kind == AggregateKind::TopK { is_distinct: true } && items.contains(&item);
        let limit = self.limit.unwrap_or(1);
        if is_duplicate || index >= limit {
            return None;
        }

        let mut items = items.to_vec();
        items.insert(index, item);
        items.truncate(limit);
        Some(items)
    }

    /// Merges two states, as when two session windows merge. `a` is the earlier one.
    pub(crate) fn merge(&self, a: Value, b: Value) -> Value {
        if self.is_exact {
            let mut moments = Moments::from_state(&a);
            moments.merge(&Moments::from_state(&b));
            return moments.into_state();
        }

        match (self.kind, a, b) {
            // The later sum has overflowed.
            (AggregateKind::Sum | AggregateKind::SumList, _, Value::Null) => Value::Null,
            (AggregateKind::Count, Value::BigInt(a), Value::BigInt(b)) => Value::BigInt(a + b),
            (AggregateKind::Sum | AggregateKind::SumList, mut a, b) => {
                sum::add(&mut a, &b, 1, &self.input_type);
                a
            }
            (AggregateKind::Average, a, b) => merge_averages(&a, &b),
            (AggregateKind::Min, a, b) if !a.is_null() && !b.is_null() => a.min(b),
            // `NULL` sorts first, so the maximum is the state that has a value.
            (AggregateKind::Min | AggregateKind::Max, a, b) => a.max(b),
            (
                AggregateKind::CommonValue
                | AggregateKind::Histogram
                | AggregateKind::CountDistinct,
                mut a,
                Value::Map(pairs),
            ) => {
                for (value, times) in pairs.iter() {
                    adjust_value_count(&mut a, value.clone(), times.as_i64().unwrap_or(0));
                }
                a
            }
            // The states refer to value sets in a separate store, which are merged afterward.
            (AggregateKind::CountDistinct, Value::Array(a), Value::Array(b)) => {
                [&a[..], &b[..]].concat().into()
            }
            (AggregateKind::TopK { .. }, Value::Array(a), Value::Array(b)) => {
                self.merge_top_k(&a, &b).into()
            }
            (_, Value::Array(a), Value::Array(b)) => self.merge_lists(&a, &b).into(),
            (_, a, _) => a,
        }
    }

    fn merge_top_k(&self, earlier: &[Value], later: &[Value]) -> Vec<Value> {
        let mut merged = earlier.to_vec();
        for item in later {
            if let Some(with_item) = self.insert_top_k(&merged, item.clone()) {
                merged = with_item;
            }
        }
        merged
    }

    /// Merges the states of an aggregate that keeps values in the order in which they were added.
    fn merge_lists(&self, earlier: &[Value], later: &[Value]) -> Vec<Value> {
        let is_set = self.kind == AggregateKind::Collect { is_set: true };
        let mut merged = earlier.to_vec();
        for item in later {
            let is_duplicate = is_set && earlier.contains(item);
            if !is_duplicate {
                merged.push(item.clone());
            }
        }

        let limit = match self.kind {
            AggregateKind::Collect { .. } => self.limit.unwrap_or(usize::MAX),
            _ => self.limit.unwrap_or(1),
        };
        if self.kind == AggregateKind::Latest {
            // Only this aggregate prefers the later values.
            let excess = merged.len().saturating_sub(limit);
            merged.drain(..excess);
        } else {
            merged.truncate(limit);
        }

        merged
    }

    /// Computes the result from a state. Fails if a sum does not fit its type, which must stop the query.
    pub(crate) fn result(&self, state: &Value) -> std::result::Result<Value, TaskError> {
        if self.is_sum() && sum::has_overflowed(state, &self.input_type) {
            return Err(self.overflow_error());
        }

        Ok(self.value_of(state))
    }

    fn overflow_error(&self) -> TaskError {
        let AggregateCall {
            name, input_type, ..
        } = self;
        let fix = match input_type {
            Type::Int => {
                "drop the query's result and create it again, which makes the sum a BIGINT"
            }
            Type::BigInt => "cast its argument to DECIMAL(38, 0)",
            _ => "cast its argument to DOUBLE",
        };

        TaskError::Processor(format!("a {name} is out of range for {input_type}; {fix}"))
    }

    fn value_of(&self, state: &Value) -> Value {
        if self.is_exact {
            let moments = Moments::from_state(state);

            return Value::Double(match self.kind {
                AggregateKind::Average => moments.mean(),
                AggregateKind::StandardDeviation => moments.variance().sqrt(),
                AggregateKind::Correlation => moments.correlation(),
                _ => moments.sum(),
            });
        }

        match (self.kind, state) {
            (AggregateKind::Average, _) => match read_average_state(state) {
                [count, sum] if count > 0.0 => Value::Double(sum / count),
                // As in ksqlDB, the average of only NULL values is 0.
                _ => Value::Double(0.0),
            },
            (AggregateKind::CommonValue, Value::Map(pairs)) => match &pairs[..] {
                [(value, _)] => value.clone(),
                _ => Value::Null,
            },
            (AggregateKind::CountDistinct, Value::Map(pairs)) => Value::BigInt(pairs.len() as i64),
            // A reference to a value set starts with the size of the set.
            (AggregateKind::CountDistinct, Value::Array(set)) => {
                set.first().cloned().unwrap_or(Value::BigInt(0))
            }
            (AggregateKind::Earliest | AggregateKind::Latest, Value::Array(items))
                if self.limit.is_none() =>
            {
                items.first().cloned().unwrap_or_default()
            }
            _ => state.clone(),
        }
    }
}

/// Replaces the state with a non-null `value` if the state is `NULL` or if `value` compares to it as `order`.
#[inline]
fn keep_extreme(state: &mut Value, value: Value, order: Ordering) {
    if value.is_null() {
        return;
    }
    if state.is_null() || value.cmp(&*state) == order {
        *state = value;
    }
}

fn remove_last_occurrence(state: &mut Value, value: &Value) {
    if let Value::Array(items) = &*state
        && let Some(index) = items.iter().rposition(|item| item == value)
    {
        *state = [&items[..index], &items[index + 1..]].concat().into();
    }
}

fn update_average(state: &mut Value, value: &Value, sign: i64) {
    let Some(number) = value.as_f64() else { return };
    assert_eq!(sign, 1, "an average that retracts should use exact sums");

    let [count, sum] = read_average_state(state);
    *state = average_state(count + 1.0, sum + number);
}

fn average_state(count: f64, sum: f64) -> Value {
    vec![Value::Double(count), Value::Double(sum)].into()
}

/// Returns the count and the sum of an [`average_state`].
fn read_average_state(state: &Value) -> [f64; 2] {
    let Value::Array(parts) = state else {
        unreachable!("the state of an average should be an array")
    };

    [0, 1].map(|index| {
        parts[index]
            .as_f64()
            .expect("an average should store numbers")
    })
}

/// Adds up the counts and the sums of two states of `AVG`.
fn merge_averages(a: &Value, b: &Value) -> Value {
    let [a_count, a_sum] = read_average_state(a);
    let [b_count, b_sum] = read_average_state(b);
    average_state(a_count + b_count, a_sum + b_sum)
}

/// Adds `times` to the count of `value` in `state`, a map from values to counts. Removes the entry if its count reaches
/// zero.
fn adjust_value_count(state: &mut Value, value: Value, times: i64) {
    let Value::Map(pairs) = &*state else { return };
    let mut pairs = pairs.to_vec();

    match pairs.binary_search_by(|(counted, _)| counted.cmp(&value)) {
        Ok(index) => {
            let (_, count) = &mut pairs[index];
            let new_count = count.as_i64().unwrap_or(0) + times;
            if new_count == 0 {
                pairs.remove(index);
            } else {
                *count = Value::BigInt(new_count);
            }
        }
        Err(index) => pairs.insert(index, (value, Value::BigInt(times))),
    }
    *state = Value::Map(pairs.into());
}
