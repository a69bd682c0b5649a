//! Plans `GROUP BY` and aggregate functions.

use super::{
    GroupByStep, Plan, SelectList, VALUE_INDEX_LAYOUT, VALUE_SETS_LAYOUT, empty_row,
    position_to_index,
};
use crate::aggregates::{self, AggregateCall, ValueIndex};
use crate::ast::{Emit, Expression, ExpressionKind as Written, Select, WindowKind};
use crate::compile::{CallResolver, Column, Compiler};
use crate::error::{Result, SqlError, error_at};
use crate::expr::{ComparisonOp, Expr, ExprKind};
use crate::formats::{Format, SerdeLayout};
use crate::planner::relation::{Relation, SourceResolver};
use crate::source::PSEUDO_COLUMNS;
use crate::types::Type;
use crate::value::{Row, Value};

/// Returns whether an expression contains an aggregate function.
pub(super) fn has_aggregate(written: &Expression) -> bool {
    let mut has = matches!(&written.kind, Written::Call { name, .. } if aggregates::find_aggregate(name).is_some());
    written.for_each_child(&mut |part| has |= has_aggregate(part));
    has
}

impl GroupByStep {
    /// Returns the state of an empty group that has no value index.
    pub(crate) fn initial_state(&self) -> Row {
        let state = |call: &AggregateCall| match self.has_value_sets && call.is_count_distinct() {
            true => Value::Array([].into()),
            false => call.initial_state(),
        };
        Row(self.aggregates.iter().map(state).collect())
    }
}

impl Plan {
    /// Appends a description of the state store contents: columns and aggregate states.
    pub(crate) fn describe_state(&self, text: &mut String) {
        self.relation.describe_state(text);
        if let Some(group) = &self.group {
            let by: Vec<String> = group
                .group_exprs
                .iter()
                .map(|one| one.ty.to_string())
                .collect();
            let calls: Vec<String> = group
                .aggregates
                .iter()
                .map(AggregateCall::describe)
                .collect();
            text.push_str(&format!(
                "groups by {}: {}\n",
                by.join(", "),
                calls.join(", ")
            ));
            if group.has_value_index {
                text.push_str(VALUE_INDEX_LAYOUT);
            }
            if group.has_value_sets {
                text.push_str(VALUE_SETS_LAYOUT);
            }
        }
    }

    /// Returns a fingerprint of the parts of the plan that determine what its state stores contain: the input relation,
    /// grouping expressions, aggregates and window, and how groups are stored. Compare it only with fingerprints
    /// computed in the same process.
    pub(crate) fn state_fingerprint(&self) -> String {
        let group = self.group.as_ref().map(|group| {
            let layout = (
                group.has_value_index,
                group.has_value_sets,
                group.keeps_null_groups,
            );
            (&group.group_exprs, &group.aggregates, &group.window, layout)
        });
        format!("{:?} {group:?}", self.relation)
    }

    /// Returns the row that an ungrouped aggregate such as `SELECT COUNT(*)` yields for empty input.
    pub(crate) fn empty_input_row(&self) -> Option<Vec<Value>> {
        let group = self
            .group
            .as_ref()
            .filter(|group| group.group_exprs.is_empty() && group.window.is_none())?;
        let mut row = empty_row(2);
        row.extend(
            group
                .aggregates
                .iter()
                .map(|call| call.result(&call.initial_state())),
        );
        let passes = group
            .having
            .as_ref()
            .is_none_or(|having| having.is_true(&row));
        passes.then(|| {
            self.output_exprs
                .iter()
                .map(|column| column.eval_or_null(&row))
                .collect()
        })
    }
}

/// Compiles the expressions of a query with `GROUP BY` that are evaluated once per group. They can refer to grouping
/// columns, aggregates and window bounds.
struct GroupCompiler<'a> {
    group_exprs: &'a [Expr],
    aggregates: Vec<AggregateCall>,
    sources: &'a dyn SourceResolver,
    has_window: bool,
    is_table: bool,
}

impl GroupCompiler<'_> {
    /// Returns the index of the first aggregate column in the row that represents a group. That row holds the grouping
    /// columns, then the window start and end, and then the aggregates in the order in which they are compiled.
    fn first_aggregate_index(&self) -> usize {
        self.group_exprs.len() + 2
    }

    fn compile_aggregate(
        &mut self,
        compiler: &mut Compiler<'_>,
        written: &Expression,
        name: &str,
        arguments: &[Expression],
    ) -> Result<Expr> {
        let Some(aggregate) = aggregates::find_aggregate(name) else {
            return error_at(written.pos, "this is not an aggregate function");
        };
        if self.is_table && !aggregate.can_retract {
            let hint = "this aggregate cannot undo a row's contribution when the row is updated";
            return error_at(
                written.pos,
                format!("{name} requires a stream, not a table: {hint}"),
            );
        }
        if arguments.iter().any(has_aggregate) {
            return error_at(
                written.pos,
                format!("the arguments of {name} cannot contain an aggregate"),
            );
        }
        let arguments = arguments
            .iter()
            .map(|argument| compiler.compile(argument))
            .collect::<Result<Vec<_>>>()?;

        let limit = self.collection_limit(written.pos, name)?;
        let call = AggregateCall::new(written.pos, aggregate, arguments, limit)?;
        Ok(self.add_aggregate_column(call))
    }

    /// Returns the maximum number of values that is set for the aggregate `name`, if it collects values.
    fn collection_limit(&self, at: usize, name: &str) -> Result<Option<usize>> {
        let property = format!("ksql.functions.{}.limit", name.to_lowercase());
        let Some(value) = self.sources.setting(&property) else {
            return Ok(None);
        };

        if !name.starts_with("COLLECT_") {
            return error_at(at, format!("{name} has no limit; UNSET '{property}'"));
        }
        match value.parse() {
            Ok(limit) => Ok(Some(limit)),
            Err(_) => error_at(
                at,
                format!("{property} must be a number of values, not '{value}'"),
            ),
        }
    }

    /// Adds `COUNT(*) > 0` to the `HAVING` condition to hide empty groups. If updates move all of a group's rows to
    /// other groups, the empty group remains in the aggregation table, but it must not appear in query results.
    fn exclude_empty_groups(&mut self, at: usize, having: Option<Expr>) -> Result<Expr> {
        let count = AggregateCall::new(at, aggregates::COUNT_AGGREGATE, Vec::new(), None)?;
        let count = self.add_aggregate_column(count);
        let none = Expr::literal(Value::BigInt(0), Type::BigInt);
        let kind = ExprKind::Compare(ComparisonOp::Greater, Box::new(count), Box::new(none));
        let has_rows = Expr {
            kind,
            ty: Type::Boolean,
        };
        Ok(match having {
            Some(having) => Expr {
                kind: ExprKind::And(Box::new(has_rows), Box::new(having)),
                ty: Type::Boolean,
            },
            None => has_rows,
        })
    }

    /// Adds an aggregate call to the row that represents a group, and returns a reference to its column. Identical
    /// calls share one column.
    fn add_aggregate_column(&mut self, call: AggregateCall) -> Expr {
        let call = if self.is_table {
            call.for_table()
        } else {
            call
        };

        let known = self.aggregates.iter().position(|known| *known == call);
        let (at, ty) = (
            known.unwrap_or(self.aggregates.len()),
            call.input_type.clone(),
        );
        if known.is_none() {
            self.aggregates.push(call);
        }
        Expr::column(self.first_aggregate_index() + at, ty)
    }
}

impl CallResolver for GroupCompiler<'_> {
    fn resolve_call(
        &mut self,
        compiler: &mut Compiler<'_>,
        written: &Expression,
    ) -> Result<Option<Expr>> {
        if let Written::Call {
            name, arguments, ..
        } = &written.kind
        {
            if aggregates::find_aggregate(name).is_some() {
                return self
                    .compile_aggregate(compiler, written, name, arguments)
                    .map(Some);
            }
            if crate::functions::find(name).is_some_and(|function| function.is_table_function) {
                return error_at(
                    written.pos,
                    format!(
                        "table function {name} cannot be applied to the result of GROUP BY; apply it in a separate query"
                    ),
                );
            }
        }
        // If the same expression appears in `GROUP BY`, compile it as a reference to that grouping column, even if the
        // expression is a literal.
        if let Ok(found) = compiler.compile(written) {
            if let Some(at) = self.group_exprs.iter().position(|by| *by == found) {
                return Ok(Some(Expr::column(at, found.ty)));
            }
            let mut is_constant = true;
            found.for_each_column(&mut |_| is_constant = false);
            if let ExprKind::Local(_) = found.kind {
                return Ok(Some(found));
            }
            if is_constant && !matches!(written.kind, Written::Column { .. }) {
                return Ok(None);
            }
        }
        let Written::Column { name, .. } = &written.kind else {
            return Ok(None);
        };
        if let Some(at) = PSEUDO_COLUMNS[3..].iter().position(|window| window == name)
            && self.has_window
        {
            return Ok(Some(Expr::column(
                self.group_exprs.len() + at,
                Type::BigInt,
            )));
        }
        compiler.compile(written)?;
        error_at(
            written.pos,
            format!(
                "column {name} is neither grouped nor aggregated; add it to GROUP BY, or use an aggregate such as LATEST_BY_OFFSET({name})"
            ),
        )
    }
}

/// Compiles aggregate calls over `columns`, for an operator that never retracts a row. Returns the aggregates to
/// compute, and for each call its value in terms of a row that holds the results of those aggregates.
pub(crate) fn compile_aggregates(
    sources: &dyn SourceResolver,
    columns: &[Column],
    calls: &[Expression],
) -> Result<(Vec<AggregateCall>, Vec<Expr>)> {
    let mut grouping = GroupCompiler {
        group_exprs: &[],
        aggregates: Vec::new(),
        sources,
        has_window: false,
        is_table: false,
    };
    let mut values = Vec::new();
    for call in calls {
        let mut compiler = Compiler::new(columns, sources.types(), sources.clock());
        compiler.call_resolver = Some(&mut grouping);
        let mut value = compiler.compile(call)?;
        value.remove_leading_columns(grouping.first_aggregate_index());
        values.push(value);
    }
    Ok((grouping.aggregates, values))
}

/// Compiles the grouping expressions.
fn compile_group_by(
    sources: &dyn SourceResolver,
    select: &Select,
    relation: &Relation,
    items: &SelectList,
    is_persistent: bool,
) -> Result<Vec<Expr>> {
    let mut by: Vec<Expr> = Vec::new();
    // `DISTINCT` is planned as a grouping by all selected columns.
    let all = items
        .0
        .iter()
        .map(|(_, _, written)| written)
        .filter(|_| select.distinct);
    for one in select.group_by.iter().chain(all) {
        let one = resolve_select_item(items, relation, one, is_persistent)?;
        if has_aggregate(one) {
            return error_at(one.pos, "aggregate functions are not allowed in GROUP BY");
        }
        let found =
            Compiler::new(&relation.columns, sources.types(), sources.clock()).compile(one)?;
        if by.contains(&found) {
            return error_at(one.pos, "duplicate grouping expression");
        }
        by.push(found);
    }
    Ok(by)
}

/// Resolves a `GROUP BY` item that refers to a selected column by its 1-based position or its alias. An input column
/// takes precedence over an alias. Under ksqlDB's rules, a number is a constant and aliases are unknown.
fn resolve_select_item<'a>(
    items: &'a SelectList,
    relation: &Relation,
    one: &'a Expression,
    has_ksqldb_rules: bool,
) -> Result<&'a Expression> {
    Ok(match &one.kind {
        _ if has_ksqldb_rules => one,
        Written::Int(number) => &items.0[position_to_index(one.pos, *number, items.0.len())?].2,
        Written::Column { table: None, name }
            if relation.columns.iter().all(|column| column.name != *name) =>
        {
            items
                .0
                .iter()
                .find(|(_, alias, _)| alias.as_ref() == Some(name))
                .map_or(one, |(_, _, value)| value)
        }
        _ => one,
    })
}

/// Returns whether the records are already keyed by the grouping expressions.
fn is_keyed_by(relation: &Relation, by: &[Expr]) -> bool {
    let is_key = |(equal, one): (&Vec<Expr>, &Expr)| equal.contains(one);
    relation.window.is_none()
        && !relation.is_table
        && !by.is_empty()
        && relation.keys.len() == by.len()
        && relation.keys.iter().zip(by).all(is_key)
}

/// Returns the serialization layout of the `GROUP BY` key. Uses the input's key format if that format can represent the
/// grouping columns, and JSON otherwise.
fn group_key_layout(at: usize, format: Format, by: &[Expr]) -> Result<SerdeLayout> {
    let columns = by
        .iter()
        .enumerate()
        .map(|(at, one)| (format!("K{at}"), one.ty.clone()))
        .collect();
    let mut key = SerdeLayout::for_keys(format, columns);
    if key.format == Format::None || key.check_columns_supported(at, true).is_err() {
        key.format = Format::Json;
    }
    key.check_columns_supported(at, true)?;
    Ok(key)
}

/// Chooses the key and the operators of a grouping.
fn plan_group_step(
    sources: &dyn SourceResolver,
    select: &Select,
    relation: &Relation,
    group_exprs: Vec<Expr>,
    aggregates: Vec<AggregateCall>,
    having: Option<Expr>,
) -> Result<GroupByStep> {
    // A row belongs to several hopping windows, and sessions merge, so these windows use value sets instead.
    let can_index = select
        .window
        .as_ref()
        .is_none_or(|window| matches!(window.window_kind, WindowKind::Tumbling(_)));
    let mut indexes = aggregates
        .iter()
        .filter_map(|call| call.value_index(relation.is_table));
    let needs_index =
        indexes.any(|index| index != ValueIndex::Distinct || sources.indexes_distinct_values());
    let has_value_index = can_index && needs_index;
    let keeps_null_groups = select.distinct && select.group_by.is_empty();
    let format = if keeps_null_groups {
        Format::Json
    } else {
        relation.key.format
    };
    Ok(GroupByStep {
        is_keyed_by_group: !keeps_null_groups
            && !has_value_index
            && is_keyed_by(relation, &group_exprs),
        keeps_null_groups,
        key: group_key_layout(select.pos, format, &group_exprs)?,
        has_value_index,
        has_value_sets: !can_index
            && sources.has_value_sets()
            && aggregates.iter().any(AggregateCall::is_count_distinct),
        window: select.window.clone(),
        emits_final: select.emit == Some(Emit::Final),
        group_exprs,
        aggregates,
        having,
    })
}

/// Plans a query with grouping or aggregates.
pub(super) fn plan_grouped(
    sources: &dyn SourceResolver,
    select: &Select,
    relation: Relation,
    filter: Option<Expr>,
    items: SelectList,
    is_persistent: bool,
) -> Result<Plan> {
    if let Some(one) = select.partition_by.first() {
        let message = "PARTITION BY cannot be used in a grouped query, whose key is its grouping columns; remove PARTITION BY";
        return error_at(one.pos, message);
    }
    let group_exprs = compile_group_by(sources, select, &relation, &items, is_persistent)?;
    if select.emit == Some(Emit::Final) && select.window.is_none() {
        return error_at(
            select.pos,
            "EMIT FINAL requires a window, for example WINDOW TUMBLING (SIZE 1 HOUR)",
        );
    }
    let (has_window, is_table) = (select.window.is_some(), relation.is_table);
    if has_window && is_table {
        return Err(SqlError::requires_stream(select.pos, "WINDOW"));
    }
    let mut grouping = GroupCompiler {
        group_exprs: &group_exprs,
        aggregates: Vec::new(),
        sources,
        has_window,
        is_table,
    };
    let columns = items.compile(&relation.columns, &mut grouping, is_persistent)?;
    let mut over_groups = |written: &Expression, is_condition: bool| {
        let mut compiler = Compiler::new(&relation.columns, sources.types(), sources.clock());
        compiler.call_resolver = Some(&mut grouping);
        if is_condition {
            compiler.compile_condition(written)
        } else {
            compiler.compile(written)
        }
    };
    let having = select
        .having
        .as_ref()
        .map(|having| over_groups(having, true))
        .transpose()?;
    let having =
        match is_table && !is_persistent && select.emit.is_none() && !group_exprs.is_empty() {
            true => Some(grouping.exclude_empty_groups(select.pos, having)?),
            false => having,
        };
    let aggregates = std::mem::take(&mut grouping.aggregates);
    if aggregates.is_empty() && is_persistent {
        let message =
            "GROUP BY requires an aggregate such as COUNT(*); to change the key, use PARTITION BY";
        return error_at(select.pos, message);
    }
    let keys = group_exprs
        .iter()
        .enumerate()
        .map(|(at, one)| vec![Expr::column(at, one.ty.clone())])
        .collect();
    let group = plan_group_step(sources, select, &relation, group_exprs, aggregates, having)?;
    let (rows, output_exprs, skipped_record_count) = (Vec::new(), Vec::new(), Default::default());
    Ok(Plan {
        relation,
        filter,
        rows,
        group: Some(group),
        partition: None,
        columns,
        keys,
        limit: select.limit,
        output_exprs,
        skipped_record_count,
    })
}
