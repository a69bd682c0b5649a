//! Lowers `GROUP BY` and `DISTINCT`, and chooses how each aggregate follows changes.

use super::expressions::Scope;
use super::relation::{Columns, Relation};
use super::{Lowering, types_of};
use crate::error::{PlanResult, unsupported};
use crate::plan::{Aggregate, AggregateCall, Encoded, Method, Operator, Scalar, SortKey};
use datafusion::arrow::datatypes::{DataType, IntervalUnit};
use datafusion::logical_expr::expr::{AggregateFunction, NullTreatment};
use datafusion::logical_expr::utils::grouping_set_to_exprlist;
use datafusion::logical_expr::{self, Expr, ExprSchemable, GroupingSet};
use sql_batch::rows::{write_integer, write_null};

/// The maximum number of columns in `ROLLUP`, `CUBE` and `GROUPING SETS`. Each input row is copied for each set.
const GROUPING_COLUMNS_MAX: usize = 10;

impl Lowering<'_> {
    /// Lowers `GROUP BY` to a projection of the keys and the arguments, followed by an aggregation.
    pub(super) fn aggregate(
        &mut self,
        aggregate: &logical_expr::Aggregate,
    ) -> PlanResult<Relation> {
        let mut scope = Scope::of(aggregate.input.schema());
        let input = self.lower(&aggregate.input)?;
        let input = self.attach_subqueries(
            input,
            aggregate.group_expr.iter().chain(&aggregate.aggr_expr),
            &mut scope,
        )?;

        let key_exprs = grouping_set_to_exprlist(&aggregate.group_expr)?;
        let mut columns = Columns::default();
        let mut keys = Vec::new();
        for key in &key_exprs {
            keys.push(self.add_column(key, &scope, &mut columns)?);
        }

        let mut calls = Vec::new();
        for expr in &aggregate.aggr_expr {
            let Expr::AggregateFunction(call) = expr.clone().unalias_nested().data else {
                return unsupported(&format!("the aggregate {expr}"), "use CREATE VIEW");
            };
            calls.push(self.aggregate_call(&call, &scope, &mut columns)?);
        }

        let mut rows = self.project(input, columns.0);
        // Without GROUP BY, the result has one row even if the input has none.
        let permanent_groups = if keys.is_empty() {
            vec![Encoded::default()]
        } else {
            Vec::new()
        };
        let mut operator = Aggregate {
            permanent_groups,
            keys,
            calls,
            is_append_only: rows.is_append_only,
        };

        let types = types_of(&aggregate.schema);
        if let [Expr::GroupingSet(grouping)] = &aggregate.group_expr[..] {
            let sets = grouping_sets(grouping, &key_exprs)?;
            rows = self.copy_for_sets(rows, &sets, &types[key_exprs.len()], &mut operator);
        }

        // A group without aggregates never changes its row.
        let only_adds_groups = operator.is_append_only && operator.calls.is_empty();
        let key = (0..operator.keys.len()).collect();
        Ok(self
            .add_node(Operator::Aggregate(operator), vec![rows], types)
            .append_only_if(only_adds_groups)
            .with_key(Some(key)))
    }

    /// Copies each row for each grouping set, and changes `aggregate` to group by the keys of the copies. Those are
    /// `NULL` where the set lacks them, and end with DataFusion's ID of the set.
    fn copy_for_sets(
        &mut self,
        input: Relation,
        sets: &[Vec<bool>],
        id_type: &DataType,
        aggregate: &mut Aggregate,
    ) -> Relation {
        let key_count = aggregate.keys.len();
        aggregate.permanent_groups.clear();

        let mut rows = Vec::new();
        for (index, set) in sets.iter().enumerate() {
            let id = grouping_id(set, &sets[..index]);
            rows.push(encode_set(set, id));

            // The empty grouping set has a row even if the input has none.
            if !set.contains(&true) {
                aggregate
                    .permanent_groups
                    .push(empty_set_key(set.len(), id));
            }
        }

        // Each copy gets one flag for each key, which says whether its set has the key, and then the ID.
        let flags_start = input.width();
        let mut types = vec![DataType::Boolean; key_count];
        types.push(id_type.clone());
        let copies = self.repeat(input, rows, &types);

        let mut columns = Columns::of(&copies);
        for (index, key) in aggregate.keys.iter_mut().enumerate() {
            let masked = Scalar::column(*key).only_if(Scalar::column(flags_start + index));
            *key = columns.add(masked, copies.types[*key].clone());
        }
        aggregate.keys.push(flags_start + key_count);

        self.project(copies, columns.0)
    }

    /// Lowers one aggregate call, and adds the values that it reads to `columns`.
    fn aggregate_call(
        &self,
        call: &AggregateFunction,
        scope: &Scope,
        columns: &mut Columns,
    ) -> PlanResult<AggregateCall> {
        let params = &call.params;
        let filter = params
            .filter
            .as_ref()
            .map(|filter| self.scalar(filter, scope))
            .transpose()?;

        // An argument must not fail for a row that the filter excludes.
        let mut own_columns = Columns::default();
        let mut add = |expr: &Expr| -> PlanResult<usize> {
            let mut scalar = self.scalar(expr, scope)?;
            if let Some(filter) = &filter
                && scalar.as_column().is_none()
            {
                scalar = scalar.only_if(filter.clone());
            }
            Ok(own_columns.add(scalar, expr.get_type(&scope.schema)?))
        };

        let method = self.choose_method(call, scope, &mut add)?;

        Ok(AggregateCall {
            method,
            columns: own_columns
                .0
                .into_iter()
                .map(|(scalar, ty)| columns.add(scalar, ty))
                .collect(),
            filter: filter.map(|filter| columns.add(filter, DataType::Boolean)),
            is_distinct: params.distinct,
        })
    }

    /// Returns the method that computes `call`. `add` returns the call's column for a value that the method reads.
    fn choose_method(
        &self,
        call: &AggregateFunction,
        scope: &Scope,
        add: &mut dyn FnMut(&Expr) -> PlanResult<usize>,
    ) -> PlanResult<Method> {
        let Some(method) = incremental_method(call, scope)? else {
            return self.ordered_method(call, scope, add);
        };
        if !matches!(method, Method::Count) {
            add(&call.params.args[0])?;
            return Ok(method);
        }

        for argument in &call.params.args {
            // A count reads its arguments only to skip NULLs, so `count(1)` needs no column.
            if !matches!(argument, Expr::Literal(value, _) if !value.is_null()) {
                add(argument)?;
            }
        }
        Ok(method)
    }

    /// Returns the method of a call that may depend on its `ORDER BY`. `add` returns the call's column for a value.
    fn ordered_method(
        &self,
        call: &AggregateFunction,
        scope: &Scope,
        add: &mut dyn FnMut(&Expr) -> PlanResult<usize>,
    ) -> PlanResult<Method> {
        let name = call.func.name();
        let takes_one_row = matches!(name, "first_value" | "last_value") && !call.params.distinct;
        // The last value is the first one in the opposite order.
        let is_reversed = takes_one_row && name == "last_value";

        let mut arguments = Vec::new();
        for argument in &call.params.args {
            // DataFusion reads parameters, such as a delimiter or a percentile, from literals.
            let is_parameter = !arguments.is_empty() && matches!(argument, Expr::Literal(..));
            arguments.push(if is_parameter {
                self.scalar(argument, scope)?
            } else {
                Scalar::column(add(argument)?)
            });
        }

        let mut order = Vec::new();
        for key in &call.params.order_by {
            order.push(SortKey {
                column: add(&key.expr)?,
                is_descending: key.asc == is_reversed,
                nulls_first: key.nulls_first != is_reversed,
            });
        }

        let skips_nulls = call.params.null_treatment == Some(NullTreatment::IgnoreNulls);
        if takes_one_row {
            return Ok(Method::First { order, skips_nulls });
        }

        Ok(Method::Recompute {
            name: name.to_owned(),
            arguments,
            order,
            skips_nulls,
        })
    }
}

/// Returns the method of a call whose result depends on neither the order of its rows nor all of them at once.
fn incremental_method(call: &AggregateFunction, scope: &Scope) -> PlanResult<Option<Method>> {
    let name = call.func.name();
    if name == "count" {
        return Ok(Some(Method::Count));
    }

    let [argument] = &call.params.args[..] else {
        return Ok(None);
    };
    let ty = argument.get_type(&scope.schema)?;

    let is_summable = matches!(
        ty,
        DataType::Int64
            | DataType::Float64
            | DataType::Decimal128(..)
            | DataType::Decimal256(..)
            | DataType::Interval(IntervalUnit::MonthDayNano)
    );

    Ok(match name {
        "sum" if is_summable => Some(Method::Sum),
        "var" | "var_pop" | "stddev" | "stddev_pop" if ty == DataType::Float64 => {
            Some(Method::Variance {
                is_sample: !name.ends_with("_pop"),
                is_standard_deviation: name.starts_with("stddev"),
            })
        }
        // False sorts before true, so `bool_and` is the minimum and `bool_or` the maximum.
        "min" | "max" | "bool_and" | "bool_or" => Some(Method::First {
            order: vec![SortKey {
                column: 0,
                is_descending: matches!(name, "max" | "bool_or"),
                nulls_first: false,
            }],
            skips_nulls: true,
        }),
        _ => None,
    })
}

/// Returns, for each grouping set, whether it has each of `keys`.
fn grouping_sets(grouping: &GroupingSet, keys: &[&Expr]) -> PlanResult<Vec<Vec<bool>>> {
    let too_many = || {
        unsupported(
            &format!("more than {GROUPING_COLUMNS_MAX} columns in grouping sets"),
            "use fewer",
        )
    };
    if keys.len() > GROUPING_COLUMNS_MAX {
        return too_many();
    }

    let sets: Vec<Vec<&Expr>> = match grouping {
        GroupingSet::GroupingSets(sets) => sets.iter().map(|set| set.iter().collect()).collect(),
        GroupingSet::Rollup(items) => (0..=items.len())
            .map(|length| items[..length].iter().collect())
            .collect(),
        GroupingSet::Cube(items) if items.len() > GROUPING_COLUMNS_MAX => return too_many(),
        GroupingSet::Cube(items) => subsets(items),
    };

    Ok(sets
        .iter()
        .map(|set| keys.iter().map(|key| set.contains(key)).collect())
        .collect())
}

/// Returns all subsets of `items`. Bit `n` of a subset's position says whether it has item `n`.
fn subsets(items: &[Expr]) -> Vec<Vec<&Expr>> {
    let mut subsets = vec![Vec::new()];
    for item in items {
        for index in 0..subsets.len() {
            let mut with_item = subsets[index].clone();
            with_item.push(item);
            subsets.push(with_item);
        }
    }
    subsets
}

/// Encodes a row that says whether `set` has each key, followed by the set's `id`.
fn encode_set(set: &[bool], id: i64) -> Encoded {
    let mut row = Vec::new();
    for has_key in set {
        write_integer(i64::from(*has_key), &mut row);
    }
    write_integer(id, &mut row);
    Encoded(row)
}

/// Encodes the key of the only group of an empty grouping set: `NULL` for each key, followed by the set's `id`.
fn empty_set_key(key_count: usize, id: i64) -> Encoded {
    let mut key = Vec::new();
    for _ in 0..key_count {
        write_null(&mut key);
    }
    write_integer(id, &mut key);
    Encoded(key)
}

/// Returns DataFusion's ID of a grouping set: a bit for each key that it lacks, below the number of `earlier` sets that
/// are equal to it.
fn grouping_id(set: &[bool], earlier: &[Vec<bool>]) -> i64 {
    let mut id = earlier.iter().filter(|other| *other == set).count() as i64;

    for has_key in set {
        id = id << 1 | i64::from(!has_key);
    }
    id
}
